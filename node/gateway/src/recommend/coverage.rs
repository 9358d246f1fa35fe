//! Pure: how much of the catalogue an answer saw. What did not answer is told, never hidden.

use docent_proto::internal::shard::ShardHits;
use docent_steering::value_kinds::ValueKinds;
use docent_types::query::{Coverage, Degradation};
use docent_types::sabotage::{Bug, is_active};
use docent_types::{NodeId, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// Collects what each asked shard said in each phase of a query.
#[derive(Clone, Debug, Default)]
pub(crate) struct CoverageTracker {
    queried_shards: BTreeSet<ShardId>,
    missing_shards: BTreeSet<ShardId>,
    item_counts: BTreeMap<ShardId, u64>,
    stale_replicas: BTreeMap<ShardId, NodeId>,
    failed_user_state_shard: Option<ShardId>,
    /// Attributes that a rule names and no item of any shard has.
    pub(crate) absent_attributes: BTreeSet<String>,
    /// The kinds of values that any shard has for each attribute that a rule names.
    pub(crate) value_kinds: BTreeMap<String, ValueKinds>,
}

impl CoverageTracker {
    /// A phase asks these shards.
    pub(crate) fn record_queried(&mut self, shards: impl IntoIterator<Item = ShardId>) {
        self.queried_shards.extend(shards);
    }

    /// A shard answered. Where two phases did, the one that saw more items counts.
    pub(crate) fn record_response(&mut self, shard: ShardId, node: NodeId, hits: &ShardHits) {
        let items = self.item_counts.entry(shard).or_default();
        *items = hits.items.max(*items);
        for (attribute, kinds) in &hits.value_kinds {
            self.value_kinds.entry(attribute.clone()).or_default().0 |= kinds;
        }
        if hits.is_stale {
            self.stale_replicas.insert(shard, node);
        }
    }

    /// A shard did not answer a phase.
    pub(crate) fn record_missing(&mut self, shard: ShardId) {
        if !is_active(Bug::MergeIgnoresMissingShard) {
            self.missing_shards.insert(shard);
        }
    }

    /// The user's shard had no leader in time, or its leader could not solve the vector in time.
    pub(crate) fn record_missing_user_state(&mut self, shard: ShardId) {
        self.failed_user_state_shard = Some(shard);
    }

    /// Whether the user's shard failed to do its part.
    pub(crate) fn is_user_shard_missing(&self) -> bool {
        self.failed_user_state_shard.is_some_and(|shard| shard.keyspace == docent_types::Keyspace::Users)
    }

    /// Whether no asked shard answered any phase.
    pub(crate) fn has_no_responses(&self) -> bool {
        !self.queried_shards.is_empty() && self.item_counts.is_empty()
    }

    /// Whether every shard answered every phase.
    pub(crate) fn is_complete(&self) -> bool {
        self.missing_shards.is_empty() && self.failed_user_state_shard.is_none()
    }

    /// Builds the answer's coverage. A shard counts as answered only if it answered every phase that asked it.
    pub(crate) fn finish(self) -> Coverage {
        let missing = self.missing_shards.iter().map(|shard| Degradation::MissingShard { shard: *shard });
        let stale =
            self.stale_replicas.iter().map(|(shard, node)| Degradation::StaleItems { shard: *shard, node: *node });
        let user = self.failed_user_state_shard.iter().map(|shard| Degradation::UserState { shard: *shard });
        Coverage {
            asked: self.queried_shards.len() as u32,
            answered: (self.queried_shards.len() - self.missing_shards.len()) as u32,
            items: self.item_counts.values().sum(),
            degraded: user.chain(missing).chain(stale).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::Keyspace;

    fn shard(index: u16) -> ShardId {
        ShardId { keyspace: Keyspace::Items, index }
    }

    fn hits(items: u64, is_stale: bool) -> ShardHits {
        ShardHits {
            hits: Vec::new(),
            items,
            applied_index: 1,
            is_stale,
            missing_attributes: Vec::new(),
            value_kinds: Vec::new(),
        }
    }

    #[test]
    fn a_shard_that_missed_one_phase_is_missing() {
        let mut tally = CoverageTracker::default();
        tally.record_queried([shard(0), shard(1), shard(2)]);
        tally.record_response(shard(0), NodeId(1), &hits(10, false));
        tally.record_response(shard(1), NodeId(2), &hits(5, true));
        tally.record_missing(shard(2));
        tally.record_response(shard(2), NodeId(3), &hits(7, false));
        let coverage = tally.finish();
        assert_eq!((coverage.asked, coverage.answered, coverage.items), (3, 2, 22));
        let stale = Degradation::StaleItems { shard: shard(1), node: NodeId(2) };
        assert_eq!(coverage.degraded, [Degradation::MissingShard { shard: shard(2) }, stale]);
    }

    #[test]
    fn no_answer_at_all_is_no_answer() {
        let mut tally = CoverageTracker::default();
        tally.record_queried([shard(0)]);
        tally.record_missing(shard(0));
        assert!(tally.has_no_responses());
    }
}
