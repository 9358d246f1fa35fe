//! The items that a scan must skip.

use crate::backend::{PipelineBackend, group_by_shard};
use docent_placement::hash::fingerprint;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::shard::ShardExclusions;
use docent_types::{ItemId, Keyspace, Result, ShardId, SlotRange};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The items that must not be in a response. They are grouped by shard, so that each shard is sent only its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExcludedItems {
    ids_by_shard: BTreeMap<ShardId, BTreeSet<ItemId>>,
    seen_by_shard: BTreeMap<ShardId, Fingerprints>,
    /// Fingerprints whose shard is unknown, such as those of a cursor. Every shard is sent all of them.
    broadcast_fingerprints: Vec<u64>,
}

impl ExcludedItems {
    pub(crate) fn add(
        &mut self,
        backend: &impl PipelineBackend,
        item_ids: impl IntoIterator<Item = ItemId>,
    ) -> Result<()> {
        for (shard, shard_item_ids) in group_by_shard(backend, item_ids)? {
            self.ids_by_shard.entry(shard).or_default().extend(shard_item_ids);
        }
        Ok(())
    }

    /// Sets the items that the user has seen, as reported by the user's shard.
    pub(crate) fn set_seen(&mut self, backend: &impl PipelineBackend, seen: &[(SlotRange, Fingerprints)]) {
        let shards = backend.collection().shards_in_keyspace(Keyspace::Items);
        self.seen_by_shard = shards.map(|shard| (shard.id, Fingerprints::for_slots(seen, shard.slots))).collect();
    }

    pub(crate) fn add_fingerprints(&mut self, fingerprints: impl Iterator<Item = u64>) {
        self.broadcast_fingerprints.extend(fingerprints);
    }

    /// Returns these exclusions plus `item_ids`, for one scan. Copies nothing if `item_ids` is empty.
    pub(crate) fn with_items<'a>(&self, item_ids: impl Iterator<Item = &'a ItemId>) -> Cow<'_, ExcludedItems> {
        let mut excluded = Cow::Borrowed(self);
        for item_id in item_ids {
            excluded.to_mut().broadcast_fingerprints.push(fingerprint(item_id.as_str()));
        }
        excluded
    }

    pub(crate) fn contains(&self, item_id: &ItemId) -> bool {
        let item_fingerprint = fingerprint(item_id.as_str());
        self.ids_by_shard.values().any(|item_ids| item_ids.contains(item_id))
            || self.seen_by_shard.values().any(|seen| seen.as_slice().contains(&item_fingerprint))
            || self.broadcast_fingerprints.contains(&item_fingerprint)
    }

    /// Returns the fingerprints of all excluded items, whichever shards they are on.
    pub(crate) fn all_fingerprints(&self) -> Fingerprints {
        let mut fingerprints = self.broadcast_fingerprints.clone();
        fingerprints.extend(self.ids_by_shard.values().flatten().map(|item_id| fingerprint(item_id.as_str())));
        fingerprints.extend(self.seen_by_shard.values().flat_map(Fingerprints::as_slice));
        Fingerprints::new(fingerprints)
    }

    /// Returns the exclusions to send to one shard.
    pub(crate) fn for_shard(&self, shard: ShardId) -> ShardExclusions {
        let exclude = self.ids_by_shard.get(&shard).into_iter().flatten().cloned().collect();
        let mut seen = self.seen_by_shard.get(&shard).cloned().unwrap_or_default();
        if !self.broadcast_fingerprints.is_empty() {
            seen = Fingerprints::new([seen.as_slice(), &self.broadcast_fingerprints].concat());
        }
        ShardExclusions { shard, exclude, seen }
    }
}
