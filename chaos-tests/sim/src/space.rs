//! The fault space of each seed. A seed has a theme, because a run with every fault at once exercises none of them in
//! depth.

use crate::plots;
use crate::run::CHAOS_MS;
use crate::shape::Shape;
use docent_trial::Schedule;
use docent_trial::fault::Kind;
use docent_trial::schedule::{Space, SpaceError};

/// The class of faults on which a seed concentrates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Theme {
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
const THEMES: &[Theme] = &[
    Theme::Blackout,
    Theme::Deaths,
    Theme::LateSyncs,
    Theme::EmptyCoordinators,
    Theme::OldCopies,
    Theme::DeadTargets,
    Theme::FewReplicas,
    Theme::Power,
    Theme::Cuts,
    Theme::Disks,
    Theme::Moves,
    Theme::SlowLine,
    Theme::Mixture,
    Theme::Weather,
    Theme::Lies,
];

/// Returns the theme of a seed. Themes rotate, so that a short range of consecutive seeds covers most of them.
pub fn theme(seed: u64) -> Theme {
    THEMES[(seed % THEMES.len() as u64) as usize]
}

/// Returns the `nth` seed of a theme, counted from 1.
pub fn nth_seed(of: Theme, nth: u64) -> u64 {
    let index = THEMES.iter().position(|theme| *theme == of).map_or(0, |index| index as u64);
    let first = if index == 0 { THEMES.len() as u64 } else { index };
    first + nth.saturating_sub(1) * THEMES.len() as u64
}

/// Generates the fault schedule of a seed.
///
/// # Errors
/// Fails if the fault space is invalid, which would be a bug in this function.
pub fn schedule(seed: u64, shape: &Shape) -> Result<Schedule, SpaceError> {
    let theme = theme(seed);
    if let Some(steps) = plots::of(theme, seed, shape) {
        return Ok(Schedule::new(seed, steps));
    }
    let kinds = match theme {
        Theme::Deaths => vec![Kind::Kill, Kind::Kill, Kind::Restart, Kind::Pause],
        Theme::Power => vec![Kind::PowerLoss, Kind::PowerLoss, Kind::LostWrites, Kind::TornWrite, Kind::Kill],
        Theme::Cuts => vec![Kind::Partition, Kind::OneWay, Kind::Bridge, Kind::Pause, Kind::Reset],
        Theme::Lies => vec![Kind::Refuse, Kind::Refuse, Kind::Refuse, Kind::Reset, Kind::Kill],
        Theme::Weather => vec![Kind::Loss, Kind::Delay, Kind::Jitter, Kind::Reset, Kind::ClockJump, Kind::Kill],
        Theme::Disks => vec![Kind::SlowSync, Kind::DiskFull, Kind::SyncError, Kind::Kill],
        Theme::Moves => vec![Kind::MoveShard, Kind::MoveShard, Kind::Drain, Kind::Kill, Kind::Partition],
        Theme::FewReplicas => vec![Kind::MoveShard, Kind::MoveShard, Kind::Drain, Kind::Restart],
        _ => vec![
            Kind::Kill,
            Kind::Pause,
            Kind::Restart,
            Kind::PowerLoss,
            Kind::Partition,
            Kind::OneWay,
            Kind::Bridge,
            Kind::Loss,
            Kind::Delay,
            Kind::Reset,
            Kind::Refuse,
            Kind::SlowSync,
            Kind::SyncError,
            Kind::ClockJump,
            Kind::MoveShard,
            Kind::Train,
            Kind::RollBack,
        ],
    };
    let space = Space {
        kinds,
        steps_min: 3,
        steps_max: 7,
        at_once: 2,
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
