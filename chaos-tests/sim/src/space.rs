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
    /// Processes die and come back.
    Deaths,
    /// Machines lose power, and what was not synced with it.
    Power,
    /// Everything loses power at once, again and again.
    Blackout,
    /// The network is cut in two, in one direction, around a bridge.
    Cuts,
    /// Living leaders are taken for dead.
    Lies,
    /// The network is bad.
    Weather,
    /// Disks are slow, full, or fail.
    Disks,
    /// Replicas move between nodes.
    Moves,
    /// A mix of fault classes.
    Mixture,
    /// Processes die on a disk whose syncs are late: their state may be ahead of their log.
    LateSyncs,
    /// Coordinators start anew on an empty directory.
    EmptyCoordinators,
    /// Members go on from an old copy of their directory.
    OldCopies,
    /// A node dies for good while replicas are on their way to it.
    DeadTargets,
    /// Replicas move, and nodes drain, where a shard has one replica or two.
    FewReplicas,
    /// A node has to catch up through a line that carries little.
    SlowLine,
}

/// The first dozen has one of each that a change breaks most: the smoke runs no more.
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

/// The theme of a seed: they take turns, so that any few seeds in a row see most of them.
pub fn theme(seed: u64) -> Theme {
    THEMES[(seed % THEMES.len() as u64) as usize]
}

/// The `nth` seed of a theme, counted from 1.
pub fn nth_seed(of: Theme, nth: u64) -> u64 {
    let index = THEMES.iter().position(|theme| *theme == of).map_or(0, |index| index as u64);
    let first = if index == 0 { THEMES.len() as u64 } else { index };
    first + nth.saturating_sub(1) * THEMES.len() as u64
}

/// The schedule of a seed.
///
/// # Errors
/// Where the space makes no sense, which is a mistake here.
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
