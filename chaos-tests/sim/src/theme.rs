//! The theme of each seed. A run concentrates on one class of faults, because a run with every fault at once exercises
//! none of them in depth.

/// The length of the chaos phase in milliseconds, which the schedule of every theme fills.
pub const CHAOS_MS: u64 = 12_000;

/// The class of faults on which a seed concentrates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum FaultTheme {
    /// Processes crash and restart.
    Crashes,
    /// Machines lose power, and with it their unsynced writes.
    PowerLoss,
    /// All machines repeatedly lose power at the same instant.
    Blackout,
    /// The network is partitioned symmetrically, in one direction, or with one member bridging both sides.
    Partitions,
    /// Connections are refused, so that running leaders are suspected to have crashed.
    RefusedConnections,
    /// The network loses and delays packets, and resets connections.
    UnreliableNetwork,
    /// Disks are slow, full, or fail.
    Disks,
    /// Replicas move between nodes.
    Moves,
    /// A mix of fault classes.
    Mixed,
    /// Processes with slow syncs crash, so their applied state may be ahead of their log.
    LateSyncs,
    /// Coordinators restart with an empty data directory.
    EmptyCoordinators,
    /// Members restart from a stale copy of their data directory.
    StaleDataDirs,
    /// A node fails permanently while replicas are moving to it.
    DeadTargets,
    /// Replicas move and nodes drain while shards have only one or two replicas.
    FewReplicas,
    /// A node has to catch up over a low-bandwidth link.
    SlowLink,
    /// The coordinators lose their data or go back to old copies, and an operator recovers them.
    Disasters,
    /// Nodes are paused while items are taken down, and then receive the delayed messages.
    Pauses,
}

/// The seeds with disasters. They stay out of the rotation, which would otherwise change the theme of every other seed.
const DISASTER_SEEDS: std::ops::Range<u64> = 1_000_001..2_000_000;
/// The seeds whose clusters have several collections. They have every theme.
const COLLECTION_SEEDS: std::ops::Range<u64> = 2_000_001..3_000_000;

/// The seeds with pauses across take-downs, which stay out of the rotation too.
const PAUSE_SEEDS: std::ops::Range<u64> = 3_000_001..4_000_000;

/// The order in which seeds cycle through the themes. The smoke test runs only a dozen seeds, so the themes that are
/// most likely to catch a regression come first.
const THEMES: &[FaultTheme] = &[
    FaultTheme::Blackout,
    FaultTheme::Crashes,
    FaultTheme::LateSyncs,
    FaultTheme::EmptyCoordinators,
    FaultTheme::StaleDataDirs,
    FaultTheme::DeadTargets,
    FaultTheme::FewReplicas,
    FaultTheme::PowerLoss,
    FaultTheme::Partitions,
    FaultTheme::Disks,
    FaultTheme::Moves,
    FaultTheme::SlowLink,
    FaultTheme::Mixed,
    FaultTheme::UnreliableNetwork,
    FaultTheme::RefusedConnections,
];

/// Returns the theme of a seed. Themes rotate, so that a short range of consecutive seeds covers most of them.
pub fn theme_for_seed(seed: u64) -> FaultTheme {
    if PAUSE_SEEDS.contains(&seed) {
        return FaultTheme::Pauses;
    }
    // Eleven has no factor in common with the lengths of the other cycles, so no combination is left out.
    if DISASTER_SEEDS.contains(&seed) || (has_collections(seed) && seed % 11 < 2) {
        return FaultTheme::Disasters;
    }
    THEMES[(seed % THEMES.len() as u64) as usize]
}

/// Returns the `nth` seed of a theme, counted from 1.
pub fn nth_seed(theme: FaultTheme, nth: u64) -> u64 {
    if theme == FaultTheme::Pauses {
        return PAUSE_SEEDS.start + nth.saturating_sub(1);
    }
    if theme == FaultTheme::Disasters {
        return DISASTER_SEEDS.start + nth.saturating_sub(1);
    }
    let index = THEMES.iter().position(|candidate| *candidate == theme).map_or(0, |index| index as u64);
    let first = if index == 0 { THEMES.len() as u64 } else { index };
    first + nth.saturating_sub(1) * THEMES.len() as u64
}

/// Returns true if the seed splits shards in addition to its theme's faults. Every second cycle through the themes
/// does.
pub fn has_splits(seed: u64) -> bool {
    // The schedules of disasters have their own splits.
    theme_for_seed(seed) != FaultTheme::Disasters && (seed / THEMES.len() as u64) % 2 == 1
}

/// Returns the `nth` seed that splits shards, counted from 1.
pub fn nth_seed_with_splits(nth: u64) -> u64 {
    let theme_count = THEMES.len() as u64;
    let index = nth.saturating_sub(1);
    (2 * (index / theme_count) + 1) * theme_count + index % theme_count
}

/// Returns true if the seed's cluster has [several collections](docent_checker::collections).
pub fn has_collections(seed: u64) -> bool {
    COLLECTION_SEEDS.contains(&seed)
}

/// Returns the `nth` seed with several collections, counted from 1.
pub fn nth_seed_with_collections(nth: u64) -> u64 {
    COLLECTION_SEEDS.start + nth.saturating_sub(1)
}
