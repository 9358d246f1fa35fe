//! Tracks how much of the catalog a response is based on, so that a missing or stale shard is always reported.

use crate::backend::ShardReply;
use docent_proto::internal::shard::ShardHits;
use docent_rules::value_kinds::ValueKinds;
use docent_types::query::{Coverage, Degradation};
use docent_types::{NodeId, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// Collects the outcome for each shard over all scans of a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct CoverageTracker {
    /// The shards that the query has asked, in ascending order and each once.
    queried_shards: Vec<ShardId>,
    missing_shards: BTreeSet<ShardId>,
    /// The item count of every response, so a shard occurs once for each scan.
    item_counts: Vec<(ShardId, u64)>,
    stale_replicas: BTreeMap<ShardId, NodeId>,
    replicas_with_incomplete_counts: BTreeMap<ShardId, NodeId>,
    failed_user_state_shard: Option<ShardId>,
    /// The attributes that a rule names and that no item of any shard has.
    pub(crate) absent_attributes: BTreeSet<String>,
    /// The kinds of values that any shard has for each attribute that a rule names.
    pub(crate) value_kinds: BTreeMap<String, ValueKinds>,
    /// True if the boost formula had no result for some candidate.
    pub(crate) has_missing_factors: bool,
}

impl CoverageTracker {
    /// Records that a scan was sent to these shards.
    pub(crate) fn record_queried(&mut self, shards: impl IntoIterator<Item = ShardId>) {
        self.queried_shards.extend(shards);
        self.queried_shards.sort_unstable();
        self.queried_shards.dedup();
    }

    /// Records a shard's response to a scan. Over several scans, the highest item count is kept.
    pub(crate) fn record_response(&mut self, shard: ShardId, node: NodeId, hits: &ShardHits) {
        self.item_counts.push((shard, hits.items));
        for (attribute, kinds) in &hits.value_kinds {
            self.value_kinds.entry(attribute.clone()).or_default().0 |= kinds;
        }
        self.has_missing_factors |= hits.has_missing_factors;
        if hits.has_incomplete_counts {
            self.replicas_with_incomplete_counts.insert(shard, node);
        }
        if hits.is_stale {
            self.stale_replicas.insert(shard, node);
        }
    }

    /// Records the attributes that are absent from every shard. `replies` must include all item shards.
    pub(crate) fn record_absent_attributes(&mut self, replies: &[ShardReply<ShardHits>]) {
        let Some((first, others)) = replies.split_first() else { return };
        for name in &first.value.missing_attributes {
            if others.iter().all(|reply| reply.value.missing_attributes.contains(name)) {
                self.absent_attributes.insert(name.clone());
            }
        }
    }

    /// Records that a shard did not respond in time.
    pub(crate) fn record_missing(&mut self, shard: ShardId) {
        self.missing_shards.insert(shard);
    }

    /// Records that `shard` could not read the user's state, or could not fold in the user or the basket in time.
    pub(crate) fn record_missing_user_state(&mut self, shard: ShardId) {
        self.failed_user_state_shard = Some(shard);
    }

    /// Returns true if the shard that failed to provide the user's state is a user shard. For a basket it is an item
    /// shard.
    pub(crate) fn is_user_shard_missing(&self) -> bool {
        self.failed_user_state_shard.is_some_and(|shard| shard.keyspace == docent_types::Keyspace::Users)
    }

    /// Returns true if shards were scanned and none of them ever responded.
    pub(crate) fn has_no_responses(&self) -> bool {
        !self.queried_shards.is_empty() && self.item_counts.is_empty()
    }

    /// Returns true if every shard responded to every call.
    pub(crate) fn is_complete(&self) -> bool {
        self.missing_shards.is_empty() && self.failed_user_state_shard.is_none()
    }

    /// Builds the response's coverage. A shard counts as answered only if it responded to every scan.
    pub(crate) fn finish(mut self) -> Coverage {
        self.item_counts.sort_unstable_by_key(|(shard, count)| (*shard, std::cmp::Reverse(*count)));
        self.item_counts.dedup_by_key(|(shard, _)| *shard);

        let missing = self.missing_shards.iter().map(|shard| Degradation::MissingShard { shard: *shard });
        let stale =
            self.stale_replicas.iter().map(|(shard, node)| Degradation::StaleItems { shard: *shard, node: *node });
        let incomplete = self
            .replicas_with_incomplete_counts
            .iter()
            .map(|(shard, node)| Degradation::IncompleteCounts { shard: *shard, node: *node });
        let user = self.failed_user_state_shard.iter().map(|shard| Degradation::UserState { shard: *shard });
        Coverage {
            asked: self.queried_shards.len() as u32,
            answered: (self.queried_shards.len() - self.missing_shards.len()) as u32,
            items: self.item_counts.iter().map(|(_, count)| count).sum(),
            degraded: user.chain(missing).chain(stale).chain(incomplete).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::Keyspace;

    fn shard(index: u16) -> ShardId {
        ShardId::in_default_collection(Keyspace::Items, index)
    }

    fn hits(items: u64, is_stale: bool) -> ShardHits {
        ShardHits {
            hits: Vec::new(),
            variant_ranks: Vec::new(),
            items,
            applied_index: 1,
            is_stale,
            has_incomplete_counts: false,
            missing_attributes: Vec::new(),
            value_kinds: Vec::new(),
            has_missing_factors: false,
            clicks: None,
        }
    }

    #[test]
    fn a_shard_that_missed_one_scan_is_missing() {
        let mut tracker = CoverageTracker::default();
        tracker.record_queried([shard(0), shard(1), shard(2)]);
        tracker.record_response(shard(0), NodeId(1), &hits(10, false));
        tracker.record_response(shard(1), NodeId(2), &hits(5, true));
        tracker.record_missing(shard(2));
        tracker.record_response(shard(2), NodeId(3), &hits(7, false));
        let coverage = tracker.finish();
        assert_eq!((coverage.asked, coverage.answered, coverage.items), (3, 2, 22));
        let stale = Degradation::StaleItems { shard: shard(1), node: NodeId(2) };
        assert_eq!(coverage.degraded, [Degradation::MissingShard { shard: shard(2) }, stale]);
    }

    #[test]
    fn a_shard_counts_once_with_its_highest_item_count() {
        let mut tracker = CoverageTracker::default();
        for items in [5, 9, 7] {
            tracker.record_queried([shard(0), shard(1)]);
            tracker.record_response(shard(0), NodeId(1), &hits(items, false));
            tracker.record_response(shard(1), NodeId(1), &hits(1, false));
        }
        let coverage = tracker.finish();
        assert_eq!((coverage.asked, coverage.answered, coverage.items), (2, 2, 10));
    }

    #[test]
    fn hits_that_were_ranked_by_incomplete_counts_degrade_the_response() {
        let mut tracker = CoverageTracker::default();
        tracker.record_queried([shard(0)]);
        tracker.record_response(shard(0), NodeId(1), &ShardHits { has_incomplete_counts: true, ..hits(10, false) });
        assert_eq!(tracker.finish().degraded, [Degradation::IncompleteCounts { shard: shard(0), node: NodeId(1) }]);
    }

    #[test]
    fn a_request_to_which_no_shard_responded_is_detected() {
        let mut tracker = CoverageTracker::default();
        tracker.record_queried([shard(0)]);
        tracker.record_missing(shard(0));
        assert!(tracker.has_no_responses());
    }
}
