//! Every metric with its help text, in one place: Prometheus wants one for each, and a test holds this list against the sources.

use metrics::{describe_counter, describe_gauge, describe_histogram};

/// The Prometheus metric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// Increases monotonically.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Counted in buckets.
    Histogram,
}

use MetricKind::{Counter, Gauge, Histogram};

/// Name, kind and help text.
pub const METRICS: &[(&str, MetricKind, &str)] = &[
    ("docent_responses_degraded_total", Counter, "Answers that lacked a shard, fresh items or the user's own data."),
    ("docent_cluster_coordinators_alive", Gauge, "Coordinators that the leader of the coordinators hears."),
    ("docent_cluster_metadata_index", Gauge, "Log index of the newest catalog here."),
    ("docent_cluster_live_version", Gauge, "Version of the model that is live; 0 for none."),
    ("docent_cluster_models", Gauge, "Model versions in the catalog."),
    ("docent_cluster_nodes", Gauge, "Nodes in the catalog."),
    ("docent_cluster_nodes_alive", Gauge, "Nodes that the leader of the coordinators hears."),
    ("docent_connections", Gauge, "Connections of clients; on an internal port those of callers that are no members."),
    (
        "docent_connections_evicted_total",
        Counter,
        "Connections that were closed to make room or because their client kept the server waiting.",
    ),
    ("docent_coordinator_is_leader", Gauge, "1 where this coordinator leads the others."),
    ("docent_coordinator_proposals_total", Counter, "Changes proposed to the catalog."),
    ("docent_coordinator_requests_total", Counter, "Requests to this coordinator."),
    ("docent_coordinator_watches_total", Counter, "Watches of the catalog that were begun."),
    ("docent_coverage_shards_asked_total", Counter, "Item shards that answers needed."),
    ("docent_coverage_shards_missing_total", Counter, "Item shards that answers needed and lacked."),
    ("docent_digest_comparisons_total", Counter, "Comparisons of a shard's replicas by digest."),
    ("docent_disk_free_bytes", Gauge, "Free bytes on the disk of the data directory."),
    ("docent_disk_is_full", Gauge, "1 while this node takes no writes because its disk is nearly full."),
    ("docent_events_total", Counter, "Events received, by outcome."),
    (
        "docent_freshness_seconds",
        Histogram,
        "Time from a sampled write's acknowledgement until an answer could show it.",
    ),
    ("docent_gateway_memory_bytes", Gauge, "Bytes of requests and answers of clients that are held now."),
    ("docent_hedges_total", Counter, "Reads that were asked of a second replica because the first was slow."),
    ("docent_index_search_seconds", Histogram, "Time of a search through the items of one node."),
    ("docent_journal_batch_records", Histogram, "Records that one sync of the journal made durable."),
    ("docent_journal_bytes_total", Counter, "Bytes written to the journal."),
    ("docent_journal_cache_bytes", Gauge, "Bytes of the journal's entries that are held in memory."),
    ("docent_journal_full", Gauge, "1 while the journal takes no writes because the disk is full."),
    ("docent_journal_records_total", Counter, "Records written to the journal."),
    ("docent_journal_segments", Gauge, "Files of the journal."),
    ("docent_journal_sync_seconds", Histogram, "Time of a sync of the journal."),
    ("docent_merges_pending", Gauge, "Merges and erasures that this node is finishing after their gateway stopped."),
    ("docent_models_staged", Gauge, "Model versions that this node can answer with."),
    ("docent_outcome_ratio", Gauge, "Clicks or purchases per shown item in the whole cluster, with the 95 % interval."),
    ("docent_outcome_impressions", Gauge, "Shown items in the whole cluster that the outcomes are counted over."),
    ("docent_popularity_counts_total", Counter, "Counts of what a user shard's users like."),
    ("docent_raft_applied_index", Gauge, "Log index up to which this replica has applied."),
    ("docent_raft_apply_batch_commands", Histogram, "Commands that were applied at once."),
    ("docent_raft_is_leader", Gauge, "1 where this replica leads its shard."),
    ("docent_raft_leader_changes_total", Counter, "Changes of the leader that this replica saw."),
    ("docent_raft_proposals_total", Counter, "Proposals at this replica, by outcome."),
    ("docent_raft_propose_seconds", Histogram, "Time from a proposal to its commit, at the leader."),
    ("docent_raft_snapshots_total", Counter, "Snapshots that were built, sent, installed or failed."),
    ("docent_raft_term", Gauge, "Term of this replica."),
    ("docent_recommendations_dropped_total", Counter, "Answers that may be missing from the recommendation store."),
    (
        "docent_recommendations_expired_total",
        Counter,
        "Answers that were removed from the recommendation store by age.",
    ),
    ("docent_recommendations_written_total", Counter, "Answers that were delivered to the recommendation store."),
    ("docent_replicas_lost_total", Counter, "Replicas whose state here could not be used any more."),
    ("docent_request_seconds", Histogram, "Time of a client's request, without its transfer."),
    ("docent_requests_total", Counter, "Requests of clients, by method and result."),
    ("docent_rpc_peer_exits_total", Counter, "Processes of members that were found dead by their closed ports."),
    ("docent_rpc_raft_stream_failures_total", Counter, "Streams to other members that broke."),
    ("docent_store_cache_bytes", Gauge, "Bytes of the state's blocks that are held in memory."),
    ("docent_store_disk_bytes", Gauge, "Bytes of the state on disk, its journals included."),
    ("docent_store_memtable_bytes", Gauge, "Bytes of the state's write buffers in memory."),
    ("docent_store_rebuilds_total", Counter, "Stores that were damaged and built anew."),
    ("docent_train_bytes_exchanged", Gauge, "Bytes that the last pass of a training job moved between nodes."),
    ("docent_train_epoch", Gauge, "Pass that a training job is in."),
    (
        "docent_train_gradient_gflops",
        Histogram,
        "Speed of the matrix products of a gradient step, all threads together, GFLOP/s.",
    ),
    ("docent_train_items_read_total", Counter, "Items that training read from the store."),
    ("docent_train_loss", Gauge, "What a training job minimises, after its last pass."),
    ("docent_train_pulled_bytes_total", Counter, "Bytes that training took from other nodes."),
    ("docent_train_seconds", Gauge, "Time of the last pass of a training job."),
    ("docent_train_users_read_total", Counter, "Users whose histories training read from the store."),
    (
        "docent_train_waited_seconds",
        Gauge,
        "Time that nodes waited for the slowest in the last pass of a training job.",
    ),
];

/// Gives every metric its help text.
pub(super) fn describe() {
    for (name, kind, help) in METRICS {
        match kind {
            Counter => describe_counter!(*name, *help),
            Gauge => describe_gauge!(*name, *help),
            Histogram => describe_histogram!(*name, *help),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::path::Path;

    #[test]
    fn names_are_as_prometheus_has_them() {
        assert!(METRICS.is_sorted_by_key(|(name, ..)| name), "in order, so that two do not meet");
        for (name, kind, help) in METRICS {
            assert_eq!(name.ends_with("_total"), *kind == Counter, "{name}");
            assert!(help.ends_with('.') && name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'), "{name}");
        }
    }

    /// Names that the sources of the workspace give to macros of `metrics`.
    fn collect_metric_names(dir: &Path, names: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() && !path.ends_with("target") {
                collect_metric_names(&path, names);
            } else if path.extension().is_some_and(|end| end == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                let calls = ["counter!(", "gauge!(", "histogram!("].iter().flat_map(|call| text.split(call).skip(1));
                let named = calls.filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next());
                names.extend(named.filter(|name| name.starts_with("docent_")).map(str::to_owned));
            }
        }
    }

    #[test]
    fn every_metric_has_a_help_text() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
        let mut names = BTreeSet::new();
        ["cluster", "coordinator", "node"].iter().for_each(|dir| collect_metric_names(&root.join(dir), &mut names));
        let described: BTreeSet<String> = METRICS.iter().map(|(name, ..)| (*name).to_owned()).collect();
        assert!(names.len() > 40 && names.is_subset(&described), "{:?}", names.difference(&described));
    }
}
