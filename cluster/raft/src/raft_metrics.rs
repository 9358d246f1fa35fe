//! The metrics of one group. Their names begin with `docent_raft_`, and they are labelled with the shard.

use std::time::Duration;

use docent_types::ShardId;
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};

/// Metric handles, which are created once per group so that the write path allocates no labels.
#[derive(Clone)]
pub(crate) struct RaftMetrics {
    pub(crate) proposals_committed: Counter,
    pub(crate) proposals_rejected: Counter,
    pub(crate) proposals_unknown: Counter,
    propose_seconds: Histogram,
    pub(crate) apply_batch_size: Histogram,
    pub(crate) leader_changes: Counter,
    pub(crate) is_leader: Gauge,
    pub(crate) term: Gauge,
    pub(crate) applied_index: Gauge,
    pub(crate) snapshots_built: Counter,
    pub(crate) snapshots_failed: Counter,
    pub(crate) snapshots_installed: Counter,
    pub(crate) snapshots_sent: Counter,
}

impl RaftMetrics {
    pub(crate) fn for_group(group: u64) -> Self {
        // Use the shard's name as the CLI prints it. The only group that is not a shard holds the cluster metadata.
        let shard_id = ShardId::from_group(group);
        let shard = shard_id.map_or_else(|| "metadata".to_owned(), |shard| shard.to_string());
        // A histogram has many series and needs periodic upkeep, so the shards of further collections share theirs.
        let has_own_histograms = shard_id.is_none_or(|shard| shard.collection.is_default());
        let histogram_label = if has_own_histograms { shard.clone() } else { "other_collections".to_owned() };
        Self {
            proposals_committed: proposal_counter(&shard, "committed"),
            proposals_rejected: proposal_counter(&shard, "rejected"),
            proposals_unknown: proposal_counter(&shard, "unknown"),
            propose_seconds: histogram!("docent_raft_propose_seconds", "shard" => histogram_label.clone()),
            apply_batch_size: histogram!("docent_raft_apply_batch_commands", "shard" => histogram_label),
            leader_changes: counter!("docent_raft_leader_changes_total", "shard" => shard.clone()),
            is_leader: gauge!("docent_raft_is_leader", "shard" => shard.clone()),
            term: gauge!("docent_raft_term", "shard" => shard.clone()),
            applied_index: gauge!("docent_raft_applied_index", "shard" => shard.clone()),
            snapshots_built: snapshot_counter(&shard, "built"),
            snapshots_failed: snapshot_counter(&shard, "failed"),
            snapshots_installed: snapshot_counter(&shard, "installed"),
            snapshots_sent: snapshot_counter(&shard, "sent"),
        }
    }

    pub(crate) fn record_proposal(&self, outcome: &Counter, elapsed: Duration) {
        outcome.increment(1);
        self.propose_seconds.record(elapsed);
    }
}

fn proposal_counter(shard: &str, outcome: &'static str) -> Counter {
    counter!("docent_raft_proposals_total", "shard" => shard.to_owned(), "outcome" => outcome)
}

fn snapshot_counter(shard: &str, event: &'static str) -> Counter {
    counter!("docent_raft_snapshots_total", "shard" => shard.to_owned(), "event" => event)
}
