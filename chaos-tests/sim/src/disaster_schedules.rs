//! Derives a disaster from a seed. The coordinators' directories are copied, shards are split and moved, the
//! coordinators are lost, and the operator recovers them. In most runs the nodes have a fault of their own.

use crate::rng::SimRng;
use docent_checker::fault::Fault;
use docent_checker::schedule::FaultStep;
use docent_checker::target::FaultTarget;
use docent_checker::{GroupName, MemberName};

/// What happens to the coordinators' directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CoordinatorLoss {
    All,
    OldCopies,
    Majority,
}

/// What makes the recovery harder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Complication {
    None,
    /// All nodes restart without coordinators, and have only the metadata that they had synced.
    PowerLoss,
    /// One node misses the changes before the disaster, and returns while the recovery waits for it.
    LaggingNode,
    /// The coordinators are lost again, during the recovery or after it.
    SecondDisaster,
    /// A replica is moving.
    Move,
    /// One node is lost too, and must be given up.
    LostNode,
    /// Two nodes are lost too, and with them the majority of at least one shard.
    LostShardMajority,
}

const LOSSES: [CoordinatorLoss; 3] = [CoordinatorLoss::OldCopies, CoordinatorLoss::All, CoordinatorLoss::Majority];
/// Their number has no factor in common with that of the losses, so any 21 consecutive seeds have every combination.
const COMPLICATIONS: [Complication; 7] = [
    Complication::LostShardMajority,
    Complication::None,
    Complication::PowerLoss,
    Complication::LaggingNode,
    Complication::SecondDisaster,
    Complication::Move,
    Complication::LostNode,
];

/// The disaster of one seed.
#[derive(Clone, Copy, Debug)]
pub struct DisasterPlan {
    seed: u64,
    loss: CoordinatorLoss,
    complication: Complication,
}

impl DisasterPlan {
    pub fn for_seed(seed: u64) -> DisasterPlan {
        let loss = LOSSES[(seed % LOSSES.len() as u64) as usize];
        let complication = COMPLICATIONS[(seed % COMPLICATIONS.len() as u64) as usize];
        DisasterPlan { seed, loss, complication }
    }

    /// Returns the fewest nodes with which every shard ends up with three replicas.
    pub fn node_count(&self) -> u32 {
        match self.complication {
            Complication::LostShardMajority => 5,
            Complication::Move | Complication::LostNode => 4,
            _ => 3,
        }
    }

    pub fn coordinator_count(&self) -> u32 {
        if self.loss == CoordinatorLoss::Majority || self.seed.is_multiple_of(2) { 3 } else { 1 }
    }

    /// Returns the steps for a cluster that starts with one user shard and one item shard.
    pub fn steps(&self) -> Vec<FaultStep> {
        let mut rng = SimRng::for_purpose(self.seed, "disaster");
        let loses_shard_majority = self.complication == Complication::LostShardMajority;
        let earliest_disaster_ms = if loses_shard_majority { 5_200 } else { 2_200 };
        let disaster_ms = earliest_disaster_ms + rng.below(600);
        // Often a service manager starts the coordinators on the wrong directories before the operator arrives.
        let unnoticed_ms = if rng.with_probability_percent(50) { 1_000 + rng.below(2_500) } else { 0 };
        let recovery_ms = disaster_ms + unnoticed_ms;

        let loss = match self.loss {
            CoordinatorLoss::All => Fault::Wipe(FaultTarget::AllCoordinators),
            CoordinatorLoss::OldCopies => Fault::RestoreDisk(FaultTarget::AllCoordinators),
            CoordinatorLoss::Majority => Fault::Wipe(FaultTarget::CoordinatorMajority),
        };
        let mut steps = vec![
            FaultStep::starting_at(rng.below(400), Fault::CopyDisk(FaultTarget::AllCoordinators)),
            FaultStep::starting_at(rng.below(400), Fault::SplitShard(GroupName::Users(0))),
            FaultStep::starting_at(disaster_ms, loss),
            self.recovery_step(&mut rng, recovery_ms),
        ];
        if !loses_shard_majority && rng.with_probability_percent(50) {
            // The disaster interrupts this split.
            let shard = *rng.pick(&[GroupName::Items(0), GroupName::Users(1)]);
            steps.push(FaultStep::starting_at(disaster_ms - 250 - rng.below(900), Fault::SplitShard(shard)));
        }
        if rng.with_probability_percent(30) {
            steps.push(FaultStep::starting_at(700, Fault::Train));
        }
        steps.extend(self.complication_steps(&mut rng, disaster_ms, recovery_ms));
        steps
    }

    fn recovery_step(&self, rng: &mut SimRng, at_ms: u64) -> FaultStep {
        let coordinator = MemberName::coordinator(1 + rng.below(u64::from(self.coordinator_count())) as u32);
        FaultStep::starting_at(at_ms, Fault::RecoverCoordinators(coordinator.into()))
    }

    /// Permanent losses are spaced so that whatever was acknowledged has reached a disk that survives. The checkers
    /// therefore excuse no loss at all.
    fn complication_steps(&self, rng: &mut SimRng, disaster_ms: u64, recovery_ms: u64) -> Vec<FaultStep> {
        match self.complication {
            Complication::None => Vec::new(),
            Complication::PowerLoss => {
                let fault = Fault::PowerLoss(FaultTarget::AllNodes);
                vec![FaultStep::with_duration(disaster_ms, 100 + rng.below(600), fault)]
            }
            Complication::LaggingNode => {
                let killed_ms = 500 + rng.below(1_000);
                let restarted_ms = recovery_ms + rng.below(3_500);
                vec![FaultStep::with_duration(killed_ms, restarted_ms - killed_ms, Fault::Kill(FaultTarget::Random(1)))]
            }
            Complication::SecondDisaster => {
                let at_ms = recovery_ms + *rng.pick(&[1_500_u64, 7_000]);
                let loss = FaultStep::starting_at(at_ms, Fault::Wipe(FaultTarget::AllCoordinators));
                vec![loss, self.recovery_step(rng, at_ms)]
            }
            Complication::Move => {
                let shard = *rng.pick(&[GroupName::Items(0), GroupName::Users(2)]);
                let fault = Fault::MoveShard { shard, from: FaultTarget::AllNodes, to: FaultTarget::AllNodes };
                vec![FaultStep::starting_at(disaster_ms - 250 - rng.below(500), fault)]
            }
            Complication::LostNode => {
                vec![FaultStep::starting_at(disaster_ms - 500, Fault::LosePermanently(FaultTarget::Random(1)))]
            }
            Complication::LostShardMajority => {
                let shard = *rng.pick(&[GroupName::Items(0), GroupName::Users(1), GroupName::Users(2)]);
                vec![
                    FaultStep::starting_at(disaster_ms - 2_500, Fault::KillPermanently(FaultTarget::FollowerOf(shard))),
                    FaultStep::starting_at(disaster_ms - 500, Fault::LosePermanently(FaultTarget::LeaderOf(shard))),
                ]
            }
        }
    }
}
