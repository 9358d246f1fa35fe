//! The fault space of each seed. A seed has a theme, because a run with every fault at once exercises none of them in
//! depth.

use crate::directed_schedules;
use crate::run::CHAOS_MS;
use crate::topology::SimTopology;
use docent_trial::FaultSchedule;
use docent_trial::fault::FaultKind;
use docent_trial::schedule::{FaultSpace, FaultSpaceError};

/// The class of faults on which a seed concentrates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum FaultTheme {
    /// Processes crash and restart.
    Deaths,
    /// Machines lose power, and with it their unsynced writes.
    Power,
    /// All machines repeatedly lose power at the same instant.
    Blackout,
    /// The network is partitioned symmetrically, in one direction, or with one member bridging both sides.
    Cuts,
    /// Connections are refused, so that running leaders are suspected to have crashed.
    Lies,
    /// The network loses and delays packets, and resets connections.
    Weather,
    /// Disks are slow, full, or fail.
    Disks,
    /// Replicas move between nodes.
    Moves,
    /// A mix of fault classes.
    Mixture,
    /// Processes with slow syncs crash, so their applied state may be ahead of their log.
    LateSyncs,
    /// Coordinators restart with an empty data directory.
    EmptyCoordinators,
    /// Members restart from a stale copy of their data directory.
    OldCopies,
    /// A node fails permanently while replicas are moving to it.
    DeadTargets,
    /// Replicas move and nodes drain while shards have only one or two replicas.
    FewReplicas,
    /// A node has to catch up over a low-bandwidth link.
    SlowLine,
}

/// The order in which seeds cycle through the themes. The smoke test runs only a dozen seeds, so the themes that are
/// most likely to catch a regression come first.
const THEMES: &[FaultTheme] = &[
    FaultTheme::Blackout,
    FaultTheme::Deaths,
    FaultTheme::LateSyncs,
    FaultTheme::EmptyCoordinators,
    FaultTheme::OldCopies,
    FaultTheme::DeadTargets,
    FaultTheme::FewReplicas,
    FaultTheme::Power,
    FaultTheme::Cuts,
    FaultTheme::Disks,
    FaultTheme::Moves,
    FaultTheme::SlowLine,
    FaultTheme::Mixture,
    FaultTheme::Weather,
    FaultTheme::Lies,
];

/// Returns the theme of a seed. Themes rotate, so that a short range of consecutive seeds covers most of them.
pub fn theme_for_seed(seed: u64) -> FaultTheme {
    THEMES[(seed % THEMES.len() as u64) as usize]
}

/// Returns the `nth` seed of a theme, counted from 1.
pub fn nth_seed(of: FaultTheme, nth: u64) -> u64 {
    let index = THEMES.iter().position(|theme| *theme == of).map_or(0, |index| index as u64);
    let first = if index == 0 { THEMES.len() as u64 } else { index };
    first + nth.saturating_sub(1) * THEMES.len() as u64
}

/// Generates the fault schedule of a seed.
///
/// # Errors
/// Fails if the fault space is invalid, which would be a bug in this function.
pub fn schedule_for_seed(seed: u64, shape: &SimTopology) -> Result<FaultSchedule, FaultSpaceError> {
    let theme = theme_for_seed(seed);
    if let Some(steps) = directed_schedules::steps_for_theme(theme, seed, shape) {
        return Ok(FaultSchedule::new(seed, steps));
    }
    let kinds = match theme {
        FaultTheme::Deaths => vec![FaultKind::Kill, FaultKind::Kill, FaultKind::Restart, FaultKind::Pause],
        FaultTheme::Power => vec![
            FaultKind::PowerLoss,
            FaultKind::PowerLoss,
            FaultKind::LostWrites,
            FaultKind::TornWrite,
            FaultKind::Kill,
        ],
        FaultTheme::Cuts => {
            vec![FaultKind::Partition, FaultKind::OneWay, FaultKind::Bridge, FaultKind::Pause, FaultKind::Reset]
        }
        FaultTheme::Lies => {
            vec![FaultKind::Refuse, FaultKind::Refuse, FaultKind::Refuse, FaultKind::Reset, FaultKind::Kill]
        }
        FaultTheme::Weather => vec![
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
        nodes: shape.nodes,
        coordinators: shape.coordinators,
        may_lose_majority: seed.is_multiple_of(3),
        user_shards: shape.user_shards as u16,
        item_shards: shape.item_shards as u16,
    };
    space.generate(seed)
}
