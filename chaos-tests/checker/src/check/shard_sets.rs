//! Tells which shards existed at which time. Splits replace shards during a run, and a replaced shard has no leader and
//! no replicas in the end.

use crate::history::{History, Observation};
use crate::names::GroupName;
use std::collections::BTreeSet;

/// The shards that existed at one moment, and those of them that were being split.
struct ObservedShardMap<'a> {
    at_us: u64,
    shards: &'a BTreeSet<GroupName>,
    splitting: &'a BTreeSet<GroupName>,
}

/// The observed sets of shards. If a backend has recorded none, every shard counts as having always existed.
pub(super) struct ObservedShardMaps<'a>(Vec<ObservedShardMap<'a>>);

impl<'a> ObservedShardMaps<'a> {
    pub(super) fn new(history: &'a History) -> ObservedShardMaps<'a> {
        let mut sets = Vec::new();
        for observation in &history.observations {
            if let Observation::Shards { shards, splitting } = &observation.fact {
                sets.push(ObservedShardMap { at_us: observation.at_us, shards, splitting });
            }
        }
        // The number of shards never falls, so a smaller set at a later time came from a node with stale metadata.
        sets.sort_by_key(|set| (set.shards.len(), set.at_us));
        ObservedShardMaps(sets)
    }

    /// Returns true if the group exists at the end of the run.
    pub(super) fn exists_at_end(&self, group: GroupName) -> bool {
        self.exists_at(group, u64::MAX)
    }

    pub(super) fn exists_at(&self, group: GroupName, at_us: u64) -> bool {
        let current = self.0.iter().rfind(|set| set.at_us <= at_us);
        group == GroupName::Metadata || current.is_none_or(|set| set.shards.contains(&group))
    }

    /// Returns the shards that are still being split at the end of the run.
    pub(super) fn unfinished_splits(&self) -> impl Iterator<Item = GroupName> {
        self.0.last().into_iter().flat_map(|set| set.splitting.iter().copied())
    }

    /// Returns the number of splits that completed. Each of them added one shard.
    pub(super) fn completed_split_count(&self) -> u64 {
        self.0.first().zip(self.0.last()).map_or(0, |(first, last)| (last.shards.len() - first.shards.len()) as u64)
    }
}
