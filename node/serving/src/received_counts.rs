//! The popularity counts that an item shard's replica has received from each user shard, in their encoded form. They
//! are kept so that they can be subtracted from the sums when a user shard replaces them.

use docent_feedback::popularity_counts::{PopularityCounts, decode_segments, sum_by_item};
use docent_proto::internal::shard::PopularityCountsChunk;
use docent_types::{ItemId, Result, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// The counts by user shard and virtual worker. No stored chunk is empty or extends another.
#[derive(Debug, Default)]
pub(crate) struct ReceivedCounts(BTreeMap<(ShardId, u16), PopularityCountsChunk>);

/// What must be added to the sums over all user shards.
#[derive(Default)]
pub(crate) struct CountChanges {
    pub(crate) items: Vec<(ItemId, PopularityCounts)>,
    pub(crate) catalog: PopularityCounts,
}

impl ReceivedCounts {
    /// Returns the digest of a user shard's counts for one virtual worker, or 0 if there are none.
    pub(crate) fn digest(&self, user_shard: ShardId, virtual_worker: u16) -> u64 {
        self.0.get(&(user_shard, virtual_worker)).map_or(0, |chunk| chunk.digest)
    }

    pub(crate) fn user_shards(&self) -> BTreeSet<ShardId> {
        self.0.keys().map(|(user_shard, _)| *user_shard).collect()
    }

    /// Returns true if a chunk differs from the stored counts, and either replaces or extends them.
    pub(crate) fn accepts(&self, user_shard: ShardId, chunk: &PopularityCountsChunk) -> bool {
        let digest = self.digest(user_shard, chunk.virtual_worker);
        chunk.digest != digest && chunk.extends.is_none_or(|extended| extended == digest)
    }

    /// Returns the changes that storing these accepted chunks makes.
    ///
    /// # Errors
    /// Fails if a chunk cannot be decoded.
    pub(crate) fn changes_by(&self, chunks: &[(ShardId, &PopularityCountsChunk)]) -> Result<CountChanges> {
        let mut entries = Vec::new();
        for (user_shard, chunk) in chunks {
            if chunk.extends.is_none()
                && let Some(replaced) = self.0.get(&(*user_shard, chunk.virtual_worker))
            {
                for (id, mut counts) in decode_segments(replaced.segments.iter().map(Vec::as_slice))? {
                    counts.negate();
                    entries.push((id, counts));
                }
            }
            entries.extend(decode_segments(chunk.segments.iter().map(Vec::as_slice))?);
        }

        let mut changes = CountChanges::default();
        for (id, change) in sum_by_item(entries) {
            if id.is_empty() {
                changes.catalog = change;
            } else {
                changes.items.push((ItemId::new(id)?, change));
            }
        }
        Ok(changes)
    }

    /// Stores an accepted chunk.
    pub(crate) fn store(&mut self, user_shard: ShardId, chunk: &PopularityCountsChunk) {
        let key = (user_shard, chunk.virtual_worker);
        let mut segments = match self.0.remove(&key) {
            Some(stored) if chunk.extends.is_some() => stored.segments,
            _ => Vec::new(),
        };
        segments.extend_from_slice(&chunk.segments);
        if !segments.is_empty() {
            self.0.insert(key, PopularityCountsChunk { extends: None, segments, ..*chunk });
        }
    }
}
