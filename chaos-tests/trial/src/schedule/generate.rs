//! Generates random schedules from a seed, limited to faults that the backend supports and the cluster should survive.

use super::{Schedule, Step};
use crate::fault::{Fault, Kind};
use crate::name::{Group, Member};
use crate::target::Target;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

/// The constraints within which random schedules are generated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Space {
    /// The fault kinds to draw from. A kind listed twice is drawn twice as often.
    pub kinds: Vec<Kind>,
    /// The minimum number of steps to aim for.
    pub steps_min: u32,
    /// The maximum number of steps.
    pub steps_max: u32,
    /// The maximum number of faults that are active at the same time.
    pub at_once: u32,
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

impl Default for Space {
    fn default() -> Space {
        Space {
            kinds: vec![Kind::Kill, Kind::Pause, Kind::Partition, Kind::OneWay, Kind::Restart],
            steps_min: 1,
            steps_max: 6,
            at_once: 2,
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
#[error("space.{field} {why}")]
pub struct SpaceError {
    pub field: &'static str,
    pub why: String,
}

impl Space {
    /// Checks that all limits are in range and consistent with each other.
    ///
    /// # Errors
    /// Returns the first invalid field and the reason.
    pub fn check(&self) -> Result<(), SpaceError> {
        let rules = [
            (self.kinds.is_empty(), "kinds", "is empty: name at least one fault"),
            (self.steps_min > self.steps_max, "steps_min", "is above steps_max"),
            (self.steps_max > 1_000, "steps_max", "is above 1000"),
            (self.at_once == 0, "at_once", "is 0: no fault could last"),
            (self.fault_ms_min == 0, "fault_ms_min", "is 0"),
            (self.fault_ms_min > self.fault_ms_max, "fault_ms_min", "is above fault_ms_max"),
            (self.fault_ms_max > self.length_ms, "fault_ms_max", "is above length_ms"),
            (self.nodes == 0, "nodes", "is 0"),
            (self.user_shards == 0, "user_shards", "is 0"),
            (self.item_shards == 0, "item_shards", "is 0"),
        ];
        match rules.into_iter().find(|(is_broken, ..)| *is_broken) {
            Some((_, field, why)) => Err(SpaceError { field, why: why.to_owned() }),
            None => Ok(()),
        }
    }

    /// Generates a schedule, deterministically for `seed`.
    ///
    /// The schedule can have fewer than `steps_min` steps if no more fit within the limits on concurrent faults.
    ///
    /// # Errors
    /// Fails if the space is invalid; see [`FaultSpace::validate`].
    pub fn generate(&self, seed: u64) -> Result<Schedule, SpaceError> {
        self.check()?;
        let mut dice = Dice(ChaCha8Rng::seed_from_u64(seed));
        let wanted = dice.between(u64::from(self.steps_min), u64::from(self.steps_max)) as usize;
        let mut schedule = Schedule { seed, steps: Vec::new() };
        // Rejection sampling: discard steps that break the limits, and bound the attempts in case no step fits.
        for _ in 0..wanted * 20 {
            if schedule.steps.len() == wanted {
                break;
            }
            let mut larger = schedule.clone();
            larger.steps.push(self.step(&mut dice));
            if self.allows(&larger) {
                schedule = larger;
            }
        }
        Ok(Schedule::new(seed, schedule.steps))
    }

    /// Returns true if a schedule respects the limit on concurrent faults and, unless `may_lose_majority` is set,
    /// always leaves a majority of nodes and of coordinators running.
    pub fn allows(&self, schedule: &Schedule) -> bool {
        let end = |step: &Step| step.until_ms().unwrap_or(u64::MAX);
        schedule.steps.iter().all(|step| {
            // The number of active faults only grows when a step starts, so checking the start times is enough.
            let lasting = || schedule.steps.iter().filter(|other| other.at_ms <= step.at_ms && step.at_ms < end(other));
            let is_down = |other: &&Step| other.fault.kind().takes_down();
            let (nodes, coordinators) = lasting().filter(is_down).fold((0, 0), |(nodes, coordinators), other| {
                let (more_nodes, more_coordinators) = self.hits(&other.fault);
                (nodes + more_nodes, coordinators + more_coordinators)
            });
            let keeps_majority =
                nodes <= (self.nodes.max(1) - 1) / 2 && coordinators <= (self.coordinators.max(1) - 1) / 2;
            lasting().count() <= self.at_once as usize && (self.may_lose_majority || keeps_majority)
        })
    }

    /// Returns the maximum numbers of nodes and coordinators that a fault takes down.
    fn hits(&self, fault: &Fault) -> (u32, u32) {
        fault.target().map_or((0, 0), |target| self.counted(target))
    }

    fn counted(&self, target: &Target) -> (u32, u32) {
        match target {
            Target::Member(member) if member.role == crate::name::Role::Node => (1, 0),
            Target::Member(_) | Target::CoordinatorLeader | Target::CoordinatorFollower => (0, 1),
            Target::LeaderOf(Group::Catalog) | Target::FollowerOf(Group::Catalog) => (0, 1),
            Target::CoordinatorMajority | Target::MajorityOf(Group::Catalog) => (0, self.coordinators / 2 + 1),
            Target::MajorityOf(_) => (self.nodes / 2 + 1, 0),
            Target::Random(count) => (*count, 0),
            Target::AllNodes => (self.nodes, 0),
            Target::AllCoordinators => (0, self.coordinators),
            // A zone may contain any members, so a scenario that targets one must set `may_lose_majority`.
            Target::All | Target::Rest | Target::Zone(_) => (self.nodes, self.coordinators),
            Target::Many(targets) => {
                targets.iter().map(|target| self.counted(target)).fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1))
            }
            _ => (1, 0),
        }
    }

    fn step(&self, dice: &mut Dice) -> Step {
        let fault = self.fault(dice);
        let length = dice.between(self.fault_ms_min, self.fault_ms_max);
        let at_ms = dice.between(0, self.length_ms - length);
        Step { at_ms, for_ms: Some(length), when: None, fault }
    }

    fn fault(&self, dice: &mut Dice) -> Fault {
        let on = self.victim(dice);
        match dice.pick(&self.kinds).copied().unwrap_or(Kind::Kill) {
            Kind::Kill => Fault::Kill(on),
            Kind::Pause => Fault::Pause(on),
            Kind::Continue => Fault::Continue(on),
            Kind::Restart => Fault::Restart(on),
            Kind::Wipe => Fault::Wipe(on),
            Kind::KillForGood => Fault::KillForGood(self.node(dice)),
            Kind::PowerLoss => Fault::PowerLoss(on),
            Kind::Partition => Fault::Partition { side: on, from: Target::Rest },
            Kind::OneWay if dice.between(0, 1) == 0 => Fault::OneWay { from: on, to: Target::Rest },
            Kind::OneWay => Fault::OneWay { from: Target::Rest, to: on },
            Kind::Bridge => self.bridge(dice),
            Kind::Loss => Fault::Loss { on, percent: dice.between(1, 40) as u8 },
            Kind::Delay => Fault::Delay { on, ms: dice.between(1, 300) as u32 },
            Kind::Jitter => Fault::Jitter { on, ms: dice.between(1, 200) as u32 },
            Kind::Reorder => Fault::Reorder { on, percent: dice.between(1, 50) as u8 },
            Kind::Duplicate => Fault::Duplicate { on, percent: dice.between(1, 50) as u8 },
            Kind::Reset => Fault::Reset(on),
            Kind::Refuse => Fault::Refuse(on),
            Kind::Bandwidth => Fault::Bandwidth { on, kbit: dice.between(100, 10_000) as u32 },
            Kind::DiskFull => Fault::DiskFull(on),
            Kind::DiskReadOnly => Fault::DiskReadOnly(on),
            Kind::SyncError => Fault::SyncError(on),
            Kind::SlowSync => Fault::SlowSync { on, ms: dice.between(5, 500) as u32 },
            Kind::TornWrite => Fault::TornWrite(on),
            Kind::LostWrites => Fault::LostWrites(on),
            Kind::BitRot => Fault::BitRot { on, bits: dice.between(1, 4) as u32 },
            Kind::CopyDisk => Fault::CopyDisk(on),
            Kind::RestoreDisk => Fault::RestoreDisk(on),
            Kind::ClockJump => Fault::ClockJump { on, ms: dice.between(0, 7_200_000) as i64 - 3_600_000 },
            Kind::ClockDrift => Fault::ClockDrift { on, ppm: dice.between(0, 100_000) as i32 - 50_000 },
            Kind::Cpu => Fault::Cpu { on, percent: dice.between(5, 50) as u8 },
            Kind::Memory => Fault::Memory { on, mib: dice.between(128, 512) as u32 },
            Kind::Join => Fault::Join { zone: None },
            Kind::Drain => Fault::Drain(self.node(dice)),
            Kind::Resume => Fault::Resume(self.node(dice)),
            Kind::Remove => Fault::Remove(self.node(dice)),
            Kind::Replace => Fault::Replace(self.node(dice)),
            Kind::LoseForGood => Fault::LoseForGood(self.node(dice)),
            Kind::MoveShard => Fault::MoveShard { shard: self.shard(dice), from: self.node(dice), to: self.node(dice) },
            Kind::TransferLeader => Fault::TransferLeader { group: self.shard(dice), to: self.node(dice) },
            Kind::Train => Fault::Train,
            Kind::Activate => Fault::Activate { version: None },
            Kind::RollBack => Fault::RollBack,
            Kind::RestartWith => Fault::RestartWith { on, version: "previous".to_owned() },
            Kind::Heal => Fault::Heal { on, layer: crate::fault::Layer::Everything },
        }
    }

    /// Partitions two nodes from each other, while all other members can reach both.
    fn bridge(&self, dice: &mut Dice) -> Fault {
        let first = dice.between(1, u64::from(self.nodes)) as u32;
        let second = first % self.nodes + 1;
        Fault::Bridge { side: Member::node(first).into(), from: Member::node(second).into(), through: Target::Rest }
    }

    fn node(&self, dice: &mut Dice) -> Target {
        Member::node(dice.between(1, u64::from(self.nodes)) as u32).into()
    }

    fn shard(&self, dice: &mut Dice) -> Group {
        let place = dice.between(0, u64::from(self.user_shards) + u64::from(self.item_shards) - 1) as u16;
        if place < self.user_shards { Group::Users(place) } else { Group::Items(place - self.user_shards) }
    }

    /// Picks a target: usually a node, by name or by leadership, and sometimes a coordinator.
    fn victim(&self, dice: &mut Dice) -> Target {
        match dice.between(0, 9) {
            0 | 1 => Target::MostLeaders,
            2 => Target::LeaderOf(self.shard(dice)),
            3 if self.coordinators > 0 => Target::CoordinatorLeader,
            4 if self.coordinators > 0 => {
                Member::coordinator(dice.between(1, u64::from(self.coordinators)) as u32).into()
            }
            5 => Target::Random(1),
            _ => self.node(dice),
        }
    }
}

/// The seeded source of random choices.
struct Dice(ChaCha8Rng);

impl Dice {
    /// Returns a number in `min..=max`. The modulo bias is negligible here.
    fn between(&mut self, min: u64, max: u64) -> u64 {
        min + self.0.next_u64() % (max - min + 1)
    }

    fn pick<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        if from.is_empty() { None } else { from.get(self.between(0, from.len() as u64 - 1) as usize) }
    }
}
