//! Generates the fault schedule of a seed from the faults of its [theme](crate::theme).

use crate::directed_schedules;
use crate::rng::SimRng;
use crate::theme::{CHAOS_MS, FaultTheme, has_splits, theme_for_seed};
use crate::topology::SimTopology;
use docent_checker::fault::{Fault, FaultKind};
use docent_checker::schedule::{FaultSpace, FaultSpaceError, FaultStep};
use docent_checker::{FaultSchedule, GroupName};

/// The longest time by which a split precedes the fault that is meant to interrupt it. An undisturbed split takes about
/// this long.
const MAX_SPLIT_LEAD_MS: u64 = 1_200;

/// Generates the fault schedule of a seed.
///
/// # Errors
/// Fails if the fault space is invalid, which would be a bug in this function.
pub fn schedule_for_seed(seed: u64, topology: &SimTopology) -> Result<FaultSchedule, FaultSpaceError> {
    let mut steps = schedule_for_theme(seed, topology)?.steps;
    if has_splits(seed) {
        steps.extend(split_steps(seed, topology, &steps));
    }
    Ok(FaultSchedule::new(seed, steps))
}

/// Returns two to four splits, each shortly before one of `faults`. Some of them split the child of an earlier split,
/// and some are cancelled.
fn split_steps(seed: u64, topology: &SimTopology, faults: &[FaultStep]) -> Vec<FaultStep> {
    let mut rng = SimRng::for_purpose(seed, "splits");
    let split_count = 2 + rng.below(3);
    let mut times: Vec<u64> = (0..split_count)
        .map(|_| {
            let fault_ms = faults.get(rng.below(faults.len() as u64) as usize).map_or(0, |fault| fault.at_ms);
            fault_ms.saturating_sub(rng.below(MAX_SPLIT_LEAD_MS))
        })
        .collect();
    times.sort_unstable();

    let mut user_shards: Vec<u16> = (0..topology.user_shards as u16).collect();
    let mut item_shards: Vec<u16> = (0..topology.item_shards as u16).collect();
    let step = |at_ms: u64, fault: Fault| FaultStep { at_ms, duration_ms: None, trigger: None, fault };
    let mut steps = Vec::new();
    for (position, at_ms) in times.into_iter().enumerate() {
        let is_user_shard = rng.with_probability_percent(60);
        let indexes = if is_user_shard { &mut user_shards } else { &mut item_shards };
        let first_child = indexes.iter().max().map_or(0, |index| index + 1);
        let index = indexes.swap_remove(rng.below(indexes.len() as u64) as usize);
        indexes.extend([first_child, first_child + 1]);

        let shard = if is_user_shard { GroupName::Users(index) } else { GroupName::Items(index) };
        steps.push(step(at_ms, Fault::SplitShard(shard)));
        if position > 0 && rng.with_probability_percent(25) {
            steps.push(step(at_ms + rng.below(MAX_SPLIT_LEAD_MS), Fault::CancelSplit(shard)));
        }
    }
    steps
}

fn schedule_for_theme(seed: u64, topology: &SimTopology) -> Result<FaultSchedule, FaultSpaceError> {
    let theme = theme_for_seed(seed);
    if let Some(steps) = directed_schedules::steps_for_theme(theme, seed, topology) {
        return Ok(FaultSchedule::new(seed, steps));
    }
    let kinds = match theme {
        FaultTheme::Crashes => vec![FaultKind::Kill, FaultKind::Kill, FaultKind::Restart, FaultKind::Pause],
        FaultTheme::PowerLoss => vec![
            FaultKind::PowerLoss,
            FaultKind::PowerLoss,
            FaultKind::LostWrites,
            FaultKind::TornWrite,
            FaultKind::Kill,
        ],
        FaultTheme::Partitions => {
            vec![FaultKind::Partition, FaultKind::OneWay, FaultKind::Bridge, FaultKind::Pause, FaultKind::Reset]
        }
        FaultTheme::RefusedConnections => {
            vec![FaultKind::Refuse, FaultKind::Refuse, FaultKind::Refuse, FaultKind::Reset, FaultKind::Kill]
        }
        FaultTheme::UnreliableNetwork => vec![
            FaultKind::Loss,
            FaultKind::Delay,
            FaultKind::Jitter,
            FaultKind::Reset,
            FaultKind::ClockJump,
            FaultKind::Kill,
        ],
        FaultTheme::Disks => vec![FaultKind::SlowSync, FaultKind::DiskFull, FaultKind::SyncError, FaultKind::Kill],
        FaultTheme::Moves => {
            vec![FaultKind::MoveShard, FaultKind::MoveShard, FaultKind::Drain, FaultKind::Kill, FaultKind::Partition]
        }
        FaultTheme::FewReplicas => {
            vec![FaultKind::MoveShard, FaultKind::MoveShard, FaultKind::Drain, FaultKind::Restart]
        }
        _ => vec![
            FaultKind::Kill,
            FaultKind::Pause,
            FaultKind::Restart,
            FaultKind::PowerLoss,
            FaultKind::Partition,
            FaultKind::OneWay,
            FaultKind::Bridge,
            FaultKind::Loss,
            FaultKind::Delay,
            FaultKind::Reset,
            FaultKind::Refuse,
            FaultKind::SlowSync,
            FaultKind::SyncError,
            FaultKind::ClockJump,
            FaultKind::MoveShard,
            FaultKind::Train,
            FaultKind::RollBack,
        ],
    };
    let space = FaultSpace {
        kinds,
        steps_min: 3,
        steps_max: 7,
        concurrent_faults_max: 2,
        fault_ms_min: 400,
        fault_ms_max: 4_000,
        length_ms: CHAOS_MS,
        nodes: topology.nodes,
        coordinators: topology.coordinators,
        may_lose_majority: seed.is_multiple_of(3),
        user_shards: topology.user_shards as u16,
        item_shards: topology.item_shards as u16,
    };
    space.generate(seed)
}
