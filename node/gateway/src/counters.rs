//! Creates the gateway's counters at zero, and counts the lists that it serves and each collection's requests.

use crate::admission::request_count::UNPARSED_METHOD;
use docent_api::collector::UnusedReason;
use docent_api::operations::{AuditCategory, Operation, OperationScope};
use docent_runtime::telemetry::{outcome_labels, register_counter};
use docent_types::CollectionName;
use docent_types::collection::MAX_COLLECTIONS;
use docent_types::list_kind::ListKind;
use docent_types::query::RecommendResponse;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The operations that serve lists of items.
const LIST_OPERATIONS: [Operation; 9] = [
    Operation::Recommend,
    Operation::RecommendBatch,
    Operation::RecommendRows,
    Operation::Similar,
    Operation::BoughtTogether,
    Operation::BuyAgain,
    Operation::Popular,
    Operation::Trending,
    Operation::Onboarding,
];

/// Creates every counter of the gateway at zero, with all the values of its labels.
pub fn register_counters() {
    for name in [
        "docent_audit_write_errors_total",
        "docent_collector_messages_total",
        "docent_coverage_shards_asked_total",
        "docent_coverage_shards_missing_total",
        "docent_hedges_total",
        "docent_recommendations_written_total",
        "docent_responses_degraded_total",
    ] {
        register_counter(name, &[]);
    }

    let outcomes = outcome_labels();
    let mut methods: Vec<&str> = Operation::ALL.iter().map(|operation| operation.name()).collect();
    methods.push(UNPARSED_METHOD);
    register_counter("docent_requests_total", &[("method", &methods), ("code", &outcomes)]);
    register_counter("docent_experiment_enrollments_total", &[("outcome", &outcomes)]);

    let list_methods = LIST_OPERATIONS.map(Operation::name);
    let contents = ["ranked", "partly_backfilled", "backfilled", "empty"];
    register_counter("docent_lists_total", &[("method", &list_methods), ("content", &contents)]);

    let event_outcomes =
        ["accepted", "duplicate", "not_collected", "erased", "expired", "rejected", "unknown", "unknown_item"];
    register_counter("docent_events_total", &[("outcome", &event_outcomes)]);

    let audit_files = AuditCategory::ALL.map(AuditCategory::name);
    register_counter("docent_audit_records_dropped_total", &[("file", &audit_files)]);

    let unused_reasons: Vec<&str> = UnusedReason::ALL.iter().map(|reason| reason.name()).collect();
    register_counter("docent_collector_unused_total", &[("reason", &unused_reasons)]);

    let drop_reasons = ["queue_full", "write_failed", "consent_unknown", "evicted", "expired"];
    register_counter("docent_recommendations_dropped_total", &[("reason", &drop_reasons)]);

    register_counter("docent_connections_evicted_total", &[("port", &["query"]), ("reason", &["slow", "memory"])]);
    register_counter("docent_digest_comparisons_total", &[("outcome", &["consistent", "divergent", "incomplete"])]);
    register_counter("docent_query_tls_failures_total", &[("reason", &["plaintext", "handshake"])]);
}

/// Counts a list that `operation` returns to a client, and its coverage.
pub fn count_list(operation: Operation, response: &RecommendResponse) {
    let content = if response.items.is_empty() {
        "empty"
    } else if response.backfilled == 0 {
        "ranked"
    } else if (response.backfilled as usize) < response.items.len() {
        "partly_backfilled"
    } else {
        "backfilled"
    };
    // An arm without a row is empty on purpose, and must not look like a fault.
    if response.list != Some(ListKind::None) {
        metrics::counter!("docent_lists_total", "method" => operation.name(), "content" => content).increment(1);
    }

    let coverage = &response.coverage;
    metrics::counter!("docent_coverage_shards_asked_total").increment(u64::from(coverage.asked));
    metrics::counter!("docent_coverage_shards_missing_total").increment(u64::from(coverage.asked - coverage.answered));
    if !coverage.degraded.is_empty() {
        metrics::counter!("docent_responses_degraded_total").increment(1);
    }
}

/// The most names that become the value of a label. A series lasts as long as the process, and collections come and go.
const MAX_LABELLED_COLLECTIONS: usize = 2 * MAX_COLLECTIONS;
/// The label of all further collections. It is not a valid name.
const OTHER_COLLECTIONS_LABEL: &str = "_other";

/// Counts requests by collection. These series lack the label `method`, which would multiply their number by a hundred.
#[derive(Default)]
pub(crate) struct CollectionMetrics {
    labels: Mutex<BTreeSet<Arc<str>>>,
}

impl CollectionMetrics {
    pub(crate) fn record(
        &self,
        collection: &CollectionName,
        operation: Operation,
        code: &'static str,
        duration: Duration,
    ) {
        if operation.permission().scope == OperationScope::Cluster {
            return;
        }
        let label = self.label_of(collection.as_str());
        if code == "ok" && LIST_OPERATIONS.contains(&operation) {
            metrics::histogram!("docent_collection_query_seconds", "collection" => label.clone()).record(duration);
        }
        metrics::counter!("docent_collection_requests_total", "collection" => label, "code" => code).increment(1);
    }

    fn label_of(&self, name: &str) -> Arc<str> {
        let mut labels = self.labels.lock();
        if !labels.contains(name) && labels.len() < MAX_LABELLED_COLLECTIONS {
            labels.insert(name.into());
        }
        labels.get(name).cloned().unwrap_or_else(|| OTHER_COLLECTIONS_LABEL.into())
    }
}
