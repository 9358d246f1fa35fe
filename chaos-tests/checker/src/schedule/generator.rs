//! Generates random schedules from a seed, limited to faults that the backend supports and the cluster should survive.

use super::{FaultSchedule, FaultStep};
use crate::fault::{Fault, FaultKind};
use crate::names::{GroupName, MemberName};
use crate::target::FaultTarget;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

/// The constraints within which random schedules are generated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FaultSpace {
    /// The fault kinds to draw from. A kind listed twice is drawn twice as often.
    pub kinds: Vec<FaultKind>,
    /// The minimum number of steps to aim for.
    pub steps_min: u32,
    /// The maximum number of steps.
    pub steps_max: u32,
    /// The maximum number of faults that are active at the same time.
    pub concurrent_faults_max: u32,
    /// Minimum duration of a fault.
    pub fault_ms_min: u64,
    /// Maximum duration of a fault.
    pub fault_ms_max: u64,
    /// The length of the schedule. Every fault starts and ends within it.
    pub length_ms: u64,
    /// The number of nodes in the cluster.
    pub nodes: u32,
    /// The number of coordinators in the cluster.
    pub coordinators: u32,
    /// If true, faults may take down so many nodes or coordinators at once that no majority remains.
    pub may_lose_majority: bool,
    /// The number of user shards, for faults that name a shard.
    pub user_shards: u16,
    pub item_shards: u16,
}

impl Default for FaultSpace {
    fn default() -> FaultSpace {
        FaultSpace {
            kinds: vec![FaultKind::Kill, FaultKind::Pause, FaultKind::Partition, FaultKind::OneWay, FaultKind::Restart],
            steps_min: 1,
            steps_max: 6,
            concurrent_faults_max: 2,
            fault_ms_min: 500,
            fault_ms_max: 5_000,
            length_ms: 20_000,
            nodes: 3,
            coordinators: 3,
            may_lose_majority: false,
            user_shards: 8,
            item_shards: 4,
        }
    }
}

/// An invalid [`FaultSpace`], from which no schedule can be generated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("space.{field} {reason}")]
pub struct FaultSpaceError {
    pub field: &'static str,
    pub reason: String,
}

impl FaultSpace {
    /// Checks that all limits are in range and consistent with each other.
    ///
    /// # Errors
    /// Returns the first invalid field and the reason.
    pub fn validate(&self) -> Result<(), FaultSpaceError> {
        let rules = [
            (self.kinds.is_empty(), "kinds", "must list at least one fault"),
            (self.steps_min > self.steps_max, "steps_min", "must not exceed steps_max"),
            (self.steps_max > 1_000, "steps_max", "must not exceed 1000"),
            (self.concurrent_faults_max == 0, "concurrent_faults_max", "must be at least 1"),
            (self.fault_ms_min == 0, "fault_ms_min", "must be at least 1"),
            (self.fault_ms_min > self.fault_ms_max, "fault_ms_min", "must not exceed fault_ms_max"),
            (self.fault_ms_max > self.length_ms, "fault_ms_max", "must not exceed length_ms"),
            (self.nodes == 0, "nodes", "must be at least 1"),
            (self.user_shards == 0, "user_shards", "must be at least 1"),
            (self.item_shards == 0, "item_shards", "must be at least 1"),
        ];
        match rules.into_iter().find(|(is_broken, ..)| *is_broken) {
            Some((_, field, reason)) => Err(FaultSpaceError { field, reason: reason.to_owned() }),
            None => Ok(()),
        }
    }

    /// Generates a schedule, deterministically for `seed`.
    ///
    /// The schedule can have fewer than `steps_min` steps if no more fit within the limits on concurrent faults.
    ///
    /// # Errors
    /// Fails if the space is invalid; see [`FaultSpace::validate`].
    pub fn generate(&self, seed: u64) -> Result<FaultSchedule, FaultSpaceError> {
        self.validate()?;
        let mut rng = ScheduleRng(ChaCha8Rng::seed_from_u64(seed));
        let step_count = rng.between(u64::from(self.steps_min), u64::from(self.steps_max)) as usize;
        let mut schedule = FaultSchedule { seed, steps: Vec::new() };
        // Rejection sampling: discard steps that break the limits, and bound the attempts in case no step fits.
        for _ in 0..step_count * 20 {
            if schedule.steps.len() == step_count {
                break;
            }
            let mut candidate = schedule.clone();
            candidate.steps.push(self.random_step(&mut rng));
            if self.allows(&candidate) {
                schedule = candidate;
            }
        }
        Ok(FaultSchedule::new(seed, schedule.steps))
    }

    /// Returns true if a schedule respects the limit on concurrent faults and, unless `may_lose_majority` is set,
    /// always leaves a majority of nodes and of coordinators running.
    pub fn allows(&self, schedule: &FaultSchedule) -> bool {
        // The number of active faults only grows when a step starts, so checking the start times is enough.
        schedule.steps.iter().all(|step| self.allows_at(schedule, step.at_ms))
    }

    /// Returns true if the faults that are active at `at_ms` respect the limits.
    fn allows_at(&self, schedule: &FaultSchedule, at_ms: u64) -> bool {
        let mut active_count = 0;
        let mut nodes_down = 0;
        let mut coordinators_down = 0;
        for step in &schedule.steps {
            let is_active = step.at_ms <= at_ms && at_ms < step.end_ms().unwrap_or(u64::MAX);
            if !is_active {
                continue;
            }
            active_count += 1;
            if step.fault.kind().takes_down() {
                let (nodes, coordinators) = self.max_members_down(&step.fault);
                nodes_down += nodes;
                coordinators_down += coordinators;
            }
        }

        let keeps_majority =
            nodes_down <= (self.nodes.max(1) - 1) / 2 && coordinators_down <= (self.coordinators.max(1) - 1) / 2;
        active_count <= self.concurrent_faults_max && (self.may_lose_majority || keeps_majority)
    }

    /// Returns the maximum numbers of nodes and coordinators that a fault takes down.
    fn max_members_down(&self, fault: &Fault) -> (u32, u32) {
        fault.target().map_or((0, 0), |target| self.max_targeted_members(target))
    }

    fn max_targeted_members(&self, target: &FaultTarget) -> (u32, u32) {
        match target {
            FaultTarget::Member(member) if member.role == crate::names::MemberKind::Node => (1, 0),
            FaultTarget::Member(_) | FaultTarget::CoordinatorLeader | FaultTarget::CoordinatorFollower => (0, 1),
            FaultTarget::LeaderOf(GroupName::Metadata) | FaultTarget::FollowerOf(GroupName::Metadata) => (0, 1),
            FaultTarget::CoordinatorMajority | FaultTarget::MajorityOf(GroupName::Metadata) => {
                (0, self.coordinators / 2 + 1)
            }
            FaultTarget::MajorityOf(_) => (self.nodes / 2 + 1, 0),
            FaultTarget::Random(count) => (*count, 0),
            FaultTarget::AllNodes => (self.nodes, 0),
            FaultTarget::AllCoordinators => (0, self.coordinators),
            // A zone may contain any members, so a scenario that targets one must set `may_lose_majority`.
            FaultTarget::All | FaultTarget::Rest | FaultTarget::Zone(_) => (self.nodes, self.coordinators),
            FaultTarget::Many(targets) => targets
                .iter()
                .map(|target| self.max_targeted_members(target))
                .fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1)),
            _ => (1, 0),
        }
    }

    fn random_step(&self, rng: &mut ScheduleRng) -> FaultStep {
        let fault = self.random_fault(rng);
        let duration_ms = rng.between(self.fault_ms_min, self.fault_ms_max);
        let at_ms = rng.between(0, self.length_ms - duration_ms);
        FaultStep { at_ms, duration_ms: Some(duration_ms), trigger: None, fault }
    }

    fn random_fault(&self, rng: &mut ScheduleRng) -> Fault {
        let on = self.random_target(rng);
        match rng.pick(&self.kinds).copied().unwrap_or(FaultKind::Kill) {
            FaultKind::Kill => Fault::Kill(on),
            FaultKind::Pause => Fault::Pause(on),
            FaultKind::Continue => Fault::Continue(on),
            FaultKind::Restart => Fault::Restart(on),
            FaultKind::Wipe => Fault::Wipe(on),
            FaultKind::KillPermanently => Fault::KillPermanently(self.random_node(rng)),
            FaultKind::PowerLoss => Fault::PowerLoss(on),
            FaultKind::Partition => Fault::Partition { side: on, from: FaultTarget::Rest },
            FaultKind::OneWay if rng.between(0, 1) == 0 => Fault::OneWay { from: on, to: FaultTarget::Rest },
            FaultKind::OneWay => Fault::OneWay { from: FaultTarget::Rest, to: on },
            FaultKind::Bridge => self.random_bridge(rng),
            FaultKind::Loss => Fault::Loss { on, percent: rng.between(1, 40) as u8 },
            FaultKind::Delay => Fault::Delay { on, ms: rng.between(1, 300) as u32 },
            FaultKind::Jitter => Fault::Jitter { on, ms: rng.between(1, 200) as u32 },
            FaultKind::Reorder => Fault::Reorder { on, percent: rng.between(1, 50) as u8 },
            FaultKind::Duplicate => Fault::Duplicate { on, percent: rng.between(1, 50) as u8 },
            FaultKind::Reset => Fault::Reset(on),
            FaultKind::Refuse => Fault::Refuse(on),
            FaultKind::Bandwidth => Fault::Bandwidth { on, kbit: rng.between(100, 10_000) as u32 },
            FaultKind::DiskFull => Fault::DiskFull(on),
            FaultKind::DiskReadOnly => Fault::DiskReadOnly(on),
            FaultKind::SyncError => Fault::SyncError(on),
            FaultKind::SlowSync => Fault::SlowSync { on, ms: rng.between(5, 500) as u32 },
            FaultKind::TornWrite => Fault::TornWrite(on),
            FaultKind::LostWrites => Fault::LostWrites(on),
            FaultKind::BitRot => Fault::BitRot { on, bits: rng.between(1, 4) as u32 },
            FaultKind::CopyDisk => Fault::CopyDisk(on),
            FaultKind::RestoreDisk => Fault::RestoreDisk(on),
            FaultKind::ClockJump => Fault::ClockJump { on, ms: rng.between(0, 7_200_000) as i64 - 3_600_000 },
            FaultKind::ClockDrift => Fault::ClockDrift { on, ppm: rng.between(0, 100_000) as i32 - 50_000 },
            FaultKind::Cpu => Fault::Cpu { on, percent: rng.between(5, 50) as u8 },
            FaultKind::Memory => Fault::Memory { on, mib: rng.between(128, 512) as u32 },
            FaultKind::Join => Fault::Join { zone: None },
            FaultKind::Drain => Fault::Drain(self.random_node(rng)),
            FaultKind::Resume => Fault::Resume(self.random_node(rng)),
            FaultKind::Remove => Fault::Remove(self.random_node(rng)),
            FaultKind::Replace => Fault::Replace(self.random_node(rng)),
            FaultKind::LosePermanently => Fault::LosePermanently(self.random_node(rng)),
            FaultKind::RecoverCoordinators => Fault::RecoverCoordinators(FaultTarget::CoordinatorLeader),
            FaultKind::MoveShard => Fault::MoveShard {
                shard: self.random_shard(rng),
                from: self.random_node(rng),
                to: self.random_node(rng),
            },
            FaultKind::TransferLeader => {
                Fault::TransferLeader { group: self.random_shard(rng), to: self.random_node(rng) }
            }
            FaultKind::SplitShard => Fault::SplitShard(self.random_shard(rng)),
            FaultKind::CancelSplit => Fault::CancelSplit(self.random_shard(rng)),
            FaultKind::Train => Fault::Train,
            FaultKind::ImportVectors => Fault::ImportVectors,
            FaultKind::ImportRanker => Fault::ImportRanker,
            FaultKind::Activate => Fault::Activate { version: None },
            FaultKind::RollBack => Fault::RollBack,
            FaultKind::RestartWith => Fault::RestartWith { on, version: "previous".to_owned() },
            FaultKind::Heal => Fault::Heal { on, layer: crate::fault::FaultLayer::Everything },
        }
    }

    /// Partitions two nodes from each other, while all other members can reach both.
    fn random_bridge(&self, rng: &mut ScheduleRng) -> Fault {
        let first = rng.between(1, u64::from(self.nodes)) as u32;
        let second = first % self.nodes + 1;
        Fault::Bridge {
            side: MemberName::node(first).into(),
            from: MemberName::node(second).into(),
            through: FaultTarget::Rest,
        }
    }

    fn random_node(&self, rng: &mut ScheduleRng) -> FaultTarget {
        MemberName::node(rng.between(1, u64::from(self.nodes)) as u32).into()
    }

    fn random_shard(&self, rng: &mut ScheduleRng) -> GroupName {
        let index = rng.between(0, u64::from(self.user_shards) + u64::from(self.item_shards) - 1) as u16;
        if index < self.user_shards { GroupName::Users(index) } else { GroupName::Items(index - self.user_shards) }
    }

    /// Picks a target: usually a node, by name or by leadership, and sometimes a coordinator.
    fn random_target(&self, rng: &mut ScheduleRng) -> FaultTarget {
        match rng.between(0, 9) {
            0 | 1 => FaultTarget::MostLeaders,
            2 => FaultTarget::LeaderOf(self.random_shard(rng)),
            3 if self.coordinators > 0 => FaultTarget::CoordinatorLeader,
            4 if self.coordinators > 0 => {
                MemberName::coordinator(rng.between(1, u64::from(self.coordinators)) as u32).into()
            }
            5 => FaultTarget::Random(1),
            _ => self.random_node(rng),
        }
    }
}

/// The seeded source of random choices.
struct ScheduleRng(ChaCha8Rng);

impl ScheduleRng {
    /// Returns a number in `min..=max`. The modulo bias is negligible here.
    fn between(&mut self, min: u64, max: u64) -> u64 {
        min + self.0.next_u64() % (max - min + 1)
    }

    fn pick<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        if from.is_empty() { None } else { from.get(self.between(0, from.len() as u64 - 1) as usize) }
    }
}
