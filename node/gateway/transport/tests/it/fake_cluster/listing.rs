//! The listings of the fake cluster's shards.

use super::{FakeClusterState, PLACEMENT_KEY};
use docent_placement::SlotHasher;
use docent_proto::internal::shard::ListRequest;
use docent_types::listing::{ListPosition, ShardPage};
use serde::Serialize;
use std::collections::BTreeMap;

impl FakeClusterState {
    /// Returns a shard's part of a page, given all entries of the keyspace with their ids.
    pub(super) fn shard_page<'a, T: Serialize>(
        &self,
        request: &ListRequest,
        all_entries: impl Iterator<Item = (&'a str, T)>,
    ) -> ShardPage<T> {
        let slots = self.metadata.collections.default_collection().shards[&request.shard].slots;
        assert!(slots.contains(request.from.slot), "the request starts at a slot of another shard");
        let hasher = SlotHasher::new(&PLACEMENT_KEY);
        let mut ordered = BTreeMap::new();
        for (id, entry) in all_entries {
            let slot = hasher.slot(id);
            if slots.contains(slot) && (slot, id) >= (request.from.slot, request.from.first_id.as_str()) {
                ordered.insert((slot, id), entry);
            }
        }

        let mut budget = request.budget;
        let mut entries = Vec::new();
        for ((slot, id), entry) in ordered {
            if budget.is_exhausted() {
                return ShardPage { entries, next: ListPosition { slot, first_id: id.to_owned() }, is_full: true };
            }
            budget.charge(&entry);
            entries.push(entry);
        }
        ShardPage { entries, next: ListPosition::start_of_slot(slots.end), is_full: false }
    }
}
