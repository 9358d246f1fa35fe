//! Generates the fault schedule of a seed from the faults of its [theme](crate::theme).

use crate::directed_schedules;
use crate::theme::{CHAOS_MS, FaultTheme, theme_for_seed};
use crate::topology::SimTopology;
use docent_trial::FaultSchedule;
use docent_trial::fault::FaultKind;
use docent_trial::schedule::{FaultSpace, FaultSpaceError};

/// Generates the fault schedule of a seed.
///
/// # Errors
/// Fails if the fault space is invalid, which would be a bug in this function.
pub fn schedule_for_seed(seed: u64, topology: &SimTopology) -> Result<FaultSchedule, FaultSpaceError> {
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
