//! The help text of every metric. A test checks that every metric in the source code is listed here.

use metrics::{describe_counter, describe_gauge, describe_histogram};

/// The Prometheus metric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that only increases.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// A distribution of samples, counted in buckets.
    Histogram,
}

use MetricKind::{Counter, Gauge, Histogram};

/// The name, type and help text of every metric, sorted by name.
pub const METRICS: &[(&str, MetricKind, &str)] = &[
    ("docent_admission_wait_seconds", Histogram, "Wait of the queries and writes that got a slot, but not at once."),
    (
        "docent_audit_records_dropped_total",
        Counter,
        "Audit records that were only counted, by the file that lacks them.",
    ),
    ("docent_audit_write_errors_total", Counter, "Failed attempts to write the audit log."),
    ("docent_backup_interval_seconds", Gauge, "Time between scheduled backups; 0 without a schedule."),
    ("docent_backup_last_success_timestamp_seconds", Gauge, "End of the last backup of any kind; 0 before it."),
    ("docent_build_info", Gauge, "Always 1. The labels give this member's version, commit and newest format."),
    ("docent_certificate_expiry_timestamp_seconds", Gauge, "Unix time at which this member's certificates expire."),
    ("docent_certificate_renewals_total", Counter, "Attempts of this node to renew its certificates, by outcome."),
    ("docent_cluster_coordinators_alive", Gauge, "Number of coordinators that the leading coordinator can reach."),
    ("docent_cluster_format", Gauge, "Format in which the cluster writes, which `docent upgrade finalize` raises."),
    ("docent_cluster_live_version", Gauge, "Version of the live model, or 0 if there is none."),
    ("docent_cluster_member_up", Gauge, "1 if the leading coordinator gets this member's heartbeats, otherwise 0."),
    ("docent_cluster_metadata_index", Gauge, "Log index of this coordinator's latest cluster metadata."),
    ("docent_cluster_models", Gauge, "Number of model versions in the cluster."),
    ("docent_cluster_nodes", Gauge, "Number of nodes in the cluster."),
    ("docent_cluster_nodes_alive", Gauge, "Number of nodes that the leading coordinator considers alive."),
    (
        "docent_cluster_purge_incomplete_since_timestamp_seconds",
        Gauge,
        "Unix time at which the oldest unfinished purge started. Absent if all have finished.",
    ),
    ("docent_cluster_purge_interval_seconds", Gauge, "Time between scheduled purges. Absent if they are turned off."),
    ("docent_cluster_purge_pending_nodes", Gauge, "Number of nodes that have not finished the latest purge."),
    (
        "docent_cluster_purge_started_timestamp_seconds",
        Gauge,
        "Unix time at which the latest purge or, before the first, the purge schedule started.",
    ),
    ("docent_cluster_shard_healthy_replicas", Gauge, "Replicas of a shard that are up and have caught up."),
    ("docent_cluster_shard_replicas", Gauge, "Replicas that a shard has, healthy or not."),
    ("docent_cluster_splits", Gauge, "Shard splits that are queued or in progress."),
    ("docent_collection_health_problems", Gauge, "Number of problems of a kind in one collection. Absent if none."),
    ("docent_collection_query_seconds", Histogram, "Duration of requests for lists, in a cluster with collections."),
    ("docent_collection_requests_total", Counter, "Requests of clients, in a cluster with collections."),
    (
        "docent_collections_idle",
        Gauge,
        "Collections whose background tasks this node has suspended for lack of writes.",
    ),
    ("docent_collector_messages_total", Counter, "Messages of Segment's and RudderStack's SDKs in accepted requests."),
    ("docent_collector_unused_total", Counter, "Messages, events and traits not used by the collector, by reason."),
    ("docent_connections", Gauge, "Open client connections. On the internal port, connections from non-members."),
    (
        "docent_connections_evicted_total",
        Counter,
        "Connections closed because they timed out or the connection limit was reached.",
    ),
    (
        "docent_coordinator_is_leader",
        Gauge,
        "1 if this coordinator is the leader and a majority follows it, otherwise 0.",
    ),
    ("docent_coordinator_proposals_total", Counter, "Changes to the cluster metadata proposed by this coordinator."),
    ("docent_coordinator_requests_total", Counter, "Requests received by this coordinator."),
    ("docent_coordinator_watches_total", Counter, "Watches of the cluster metadata started on this coordinator."),
    ("docent_coverage_shards_asked_total", Counter, "Item shards that queries needed to search."),
    ("docent_coverage_shards_missing_total", Counter, "Item shards that queries needed but got no results from."),
    ("docent_digest_comparisons_total", Counter, "Comparisons of the digests of a shard's replicas, by outcome."),
    ("docent_disk_free_bytes", Gauge, "Free space on the file system of the data directory."),
    ("docent_disk_is_full", Gauge, "1 while this node rejects writes because its disk is nearly full, otherwise 0."),
    ("docent_disk_reserve_bytes", Gauge, "Space that this node keeps free on its disk by rejecting writes."),
    ("docent_disk_size_bytes", Gauge, "Size of the file system of the data directory."),
    ("docent_event_expiry_errors_total", Counter, "Failed attempts to delete expired events, which are retried."),
    ("docent_events_evicted_total", Counter, "Events from browsers that replicas deleted to keep a user in quota."),
    ("docent_events_expired_total", Counter, "Stored events deleted at the end of their retention period."),
    ("docent_events_folded_total", Counter, "Events, or lists of impressions, that this node has folded into blocks."),
    ("docent_events_total", Counter, "Events received, by outcome."),
    ("docent_experiment_enrollments_total", Counter, "Writes that enroll a user in an experiment, by outcome."),
    ("docent_experiment_per_user", Gauge, "Clicks, purchases or revenue per user of an arm, in the whole cluster."),
    (
        "docent_experiment_running",
        Gauge,
        "1 while an experiment runs. Its other gauges keep their last values after that.",
    ),
    (
        "docent_experiment_sample_ratio_mismatch",
        Gauge,
        "1 if an experiment's arms lack their planned shares of the users.",
    ),
    ("docent_experiment_users", Gauge, "Users who are enrolled in an arm, in the whole cluster."),
    ("docent_exposure_catalog_coverage", Gauge, "Share of the catalog that was shown on the latest day."),
    ("docent_exposure_click_rate", Gauge, "Clicks per shown item on the latest day."),
    ("docent_exposure_concentration", Gauge, "Share of the latest day's showings that its top ten items had."),
    ("docent_exposure_core_items", Gauge, "The fewest items that had 98 % of the latest day's showings."),
    ("docent_exposure_first_place_taken", Gauge, "1 if one item has come to be first in most lists, otherwise 0."),
    ("docent_exposure_goal_declined", Gauge, "1 if lists reach the goal less often since a new version, otherwise 0."),
    ("docent_exposure_missing_shards", Gauge, "Item shards that did not report what lists have shown."),
    ("docent_exposure_narrow", Gauge, "1 if lists showed too few different items on the latest day, otherwise 0."),
    ("docent_exposure_new_item_share", Gauge, "Share of the latest day's showings of items in their first week."),
    (
        "docent_freshness_seconds",
        Histogram,
        "Time from the acknowledgement of a sampled write until queries could see it.",
    ),
    ("docent_gateway_memory_bytes", Gauge, "Memory currently reserved for client requests and responses."),
    ("docent_health_problems", Gauge, "Number of problems of a kind that `docent status` lists."),
    ("docent_hedges_total", Counter, "Reads sent to a second replica because the first was slow."),
    ("docent_index_search_seconds", Histogram, "Duration of a search of one node's item index."),
    ("docent_journal_batch_records", Histogram, "Records per batch written to the journal."),
    ("docent_journal_bytes_total", Counter, "Bytes written to the journal."),
    ("docent_journal_cache_bytes", Gauge, "Memory used by cached journal entries."),
    ("docent_journal_full", Gauge, "1 while the journal has no disk space for new proposals, otherwise 0."),
    ("docent_journal_records_total", Counter, "Records written to the journal."),
    ("docent_journal_segments", Gauge, "Number of journal segment files."),
    ("docent_journal_sync_seconds", Histogram, "Duration of a journal sync (fdatasync)."),
    ("docent_lists_total", Counter, "Lists of items that were served, by method and by how much of them was backfill."),
    ("docent_member_info", Gauge, "Always 1. The labels give this member's cluster, id and role."),
    ("docent_memory_budget_bytes", Gauge, "This node's memory budget."),
    ("docent_memory_limit_bytes", Gauge, "Memory that a cache or buffer may use, by part of the budget."),
    ("docent_memory_used_bytes", Gauge, "Estimated memory that a cache or buffer uses, by part of the budget."),
    (
        "docent_merges_pending",
        Gauge,
        "User merges and erasures that this node is completing because their gateway stopped.",
    ),
    ("docent_model_baseline_ndcg", Gauge, "NDCG@20 of the best simple baseline in the live model's evaluation."),
    ("docent_model_ndcg", Gauge, "NDCG@20 of the live model on held-out events. Absent if it was not evaluated."),
    ("docent_model_trained_timestamp_seconds", Gauge, "Unix time at which the live model's training finished."),
    ("docent_models_staged", Gauge, "Number of model versions that this node has loaded and can serve."),
    ("docent_node_leaderless_replicas", Gauge, "Replicas on this node that have lost contact with a leader."),
    ("docent_oidc_provider_up", Gauge, "1 if the last fetch of the OpenID Connect provider's keys succeeded, else 0."),
    ("docent_popularity_counts_total", Counter, "Recomputations of a user shard's popularity counts from all events."),
    ("docent_popularity_updates_total", Counter, "Updates of a user shard's popularity counts from its changed users."),
    ("docent_purge_number", Gauge, "Number of the last purge that this node has finished, or 0."),
    ("docent_purge_seconds", Histogram, "Duration of this node's part of a purge."),
    ("docent_purges_total", Counter, "Purges on this node, by outcome: rewritten, nothing_to_remove or failed."),
    (
        "docent_query_certificate_expiry_timestamp_seconds",
        Gauge,
        "Unix time of the earliest expiry among the certificates in gateway.tls_certificate_file.",
    ),
    (
        "docent_query_certificate_reload_failing",
        Gauge,
        "1 while the query port's certificate files cannot be used, otherwise 0.",
    ),
    (
        "docent_query_tls_failures_total",
        Counter,
        "Connections to the query port that spoke plaintext or failed the TLS handshake, by reason.",
    ),
    ("docent_raft_applied_index", Gauge, "Index of the last log entry that this replica has applied."),
    ("docent_raft_apply_batch_commands", Histogram, "Commands per batch applied to the state machine."),
    ("docent_raft_is_leader", Gauge, "1 if this replica is the leader of its shard, otherwise 0."),
    ("docent_raft_leader_changes_total", Counter, "Leader changes observed by this replica."),
    ("docent_raft_proposals_total", Counter, "Proposals made at this replica, by outcome."),
    ("docent_raft_propose_seconds", Histogram, "Time from a proposal to its commit, measured at the leader."),
    ("docent_raft_sleeping_replicas", Gauge, "Replicas in this process that sleep because their shards are idle."),
    ("docent_raft_snapshots_total", Counter, "Raft snapshots that were built, sent or installed, or that failed."),
    ("docent_raft_term", Gauge, "Current Raft term of this replica."),
    (
        "docent_recommendations_dropped_total",
        Counter,
        "Recommendations that were served but may be missing from the recommendation store.",
    ),
    ("docent_recommendations_expired_total", Counter, "Stored recommendations deleted because of their age."),
    ("docent_recommendations_written_total", Counter, "Recommendations written to the recommendation store."),
    ("docent_replicas_lost_total", Counter, "Replicas on this node whose data became unusable."),
    ("docent_request_seconds", Histogram, "Time spent handling a client request, excluding network transfer."),
    ("docent_requests_total", Counter, "Client requests, by method and result."),
    (
        "docent_responses_degraded_total",
        Counter,
        "Responses computed without a shard, the newest items or the user's own data.",
    ),
    ("docent_rpc_handshake_failures_total", Counter, "Connections to the internal port whose TLS handshake failed."),
    ("docent_rpc_peer_exits_total", Counter, "Exits of other members' processes, detected by their closed ports."),
    ("docent_rpc_raft_stream_failures_total", Counter, "Raft streams to other members that failed."),
    ("docent_search_cache_lookups_total", Counter, "Model searches of one shard, by whether a result was reused."),
    ("docent_split_copied_bytes_total", Counter, "Bytes that this node has copied to the new shards of splits."),
    ("docent_split_write_pause_seconds", Histogram, "Time for which a completed split paused its shard's writes."),
    ("docent_store_cache_bytes", Gauge, "Memory used by the state store's block cache."),
    ("docent_store_disk_bytes", Gauge, "Disk space used by the state store, including its write-ahead logs."),
    ("docent_store_memtable_bytes", Gauge, "Memory used by the state store's write buffers."),
    ("docent_store_rebuilds_total", Counter, "Rebuilds of the state store after corruption."),
    ("docent_texts_encoded_total", Counter, "Items' texts that this node has encoded."),
    ("docent_trace_spans_total", Counter, "Spans of traces, by outcome: exported, failed, or dropped by a full queue."),
    ("docent_train_bytes_exchanged", Gauge, "Bytes transferred between nodes in the last training epoch."),
    ("docent_train_epoch", Gauge, "Current epoch of the training job."),
    (
        "docent_train_gradient_gflops",
        Histogram,
        "Throughput of the matrix products in a gradient step, in GFLOP/s over all threads.",
    ),
    ("docent_train_items_read_total", Counter, "Items read from the state store for training."),
    ("docent_train_loss", Gauge, "Training loss after the last epoch."),
    ("docent_train_pulled_bytes_total", Counter, "Bytes fetched from other nodes for training."),
    ("docent_train_seconds", Gauge, "Duration of the last training epoch."),
    ("docent_train_users_read_total", Counter, "User histories read from the state store for training."),
    ("docent_train_waited_seconds", Gauge, "Time that nodes waited for the slowest one in the last training epoch."),
    ("docent_training_jobs", Gauge, "Training jobs that are queued or running, by state."),
    ("docent_training_last_job_failed", Gauge, "1 if the last finished training job or its model failed, otherwise 0."),
    (
        "docent_training_oldest_job_timestamp_seconds",
        Gauge,
        "Unix time at which the oldest unfinished training job was queued. Absent if there is none.",
    ),
    (
        "docent_training_schedule_due_timestamp_seconds",
        Gauge,
        "Unix time at which a schedule with an interval should queue its next job.",
    ),
    ("docent_training_schedule_failed", Gauge, "1 if a schedule's latest job or its model failed, otherwise 0."),
    ("docent_user_state_events_read_total", Counter, "Events that were read from the store into users' states."),
];

/// Registers the help texts with the global metrics recorder.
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
    fn names_are_sorted_and_follow_prometheus_conventions() {
        assert!(METRICS.is_sorted_by_key(|(name, ..)| name), "keep the table sorted by name");
        for (name, kind, help) in METRICS {
            assert_eq!(name.ends_with("_total"), *kind == Counter, "{name}");
            assert!(help.ends_with('.') && name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'), "{name}");
        }
    }

    /// The beginnings of the calls whose first argument is the name of a metric.
    const EMITTING_CALLS: [&str; 7] =
        ["counter!(", "gauge!(", "histogram!(", "register_counter(", "page.set(", "set_flag(", "set_timestamp("];

    /// Collects the names of the metrics that source files under `dir` emit.
    fn collect_metric_names(dir: &Path, names: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() && !path.ends_with("target") {
                collect_metric_names(&path, names);
            } else if path.extension().is_some_and(|end| end == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                let calls = EMITTING_CALLS.iter().flat_map(|call| text.split(call).skip(1));
                let named = calls.filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next());
                names.extend(named.filter(|name| name.starts_with("docent_")).map(str::to_owned));
            }
        }
    }

    #[test]
    fn every_metric_has_a_help_text() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
        let mut names = BTreeSet::new();
        for dir in ["cluster", "coordinator", "node"] {
            collect_metric_names(&root.join(dir), &mut names);
        }
        let described: BTreeSet<String> = METRICS.iter().map(|(name, ..)| (*name).to_owned()).collect();
        assert!(names.len() > 40 && names.is_subset(&described), "{:?}", names.difference(&described));
    }
}
