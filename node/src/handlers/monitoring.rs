//! A node's counters at startup, and the gauges that it computes for each scrape.
//!
//! The coordinators' leader reports the health of the cluster. A node adds what it sees by itself, so that Prometheus
//! also learns of danger while there is no such leader.

use crate::handlers::exposure_gauges::ExposureGauges;
use crate::handlers::memory_gauges::MemoryGauges;
use crate::membership::coordinators::RemoteCoordinators;
use crate::replicas::local_replica::LocalReplicas;
use docent_gateway::CoordinatorClient;
use docent_runtime::telemetry::{GaugePage, outcome_labels, register_counter};
use docent_types::health::HealthProblemKind;
use docent_types::metadata::ClusterMetadata;
use docent_types::{ClusterId, NodeId};
use std::sync::Arc;
use tokio::sync::watch;

/// Creates every counter of a node at zero. Those of a Raft group, a journal and a port are created with their owner.
pub(crate) fn register_counters() {
    for name in [
        "docent_event_expiry_errors_total",
        "docent_events_evicted_total",
        "docent_events_expired_total",
        "docent_events_folded_total",
        "docent_popularity_counts_total",
        "docent_popularity_updates_total",
        "docent_recommendations_expired_total",
        "docent_replicas_lost_total",
        "docent_texts_encoded_total",
        "docent_user_state_events_read_total",
        "docent_split_copied_bytes_total",
        "docent_store_rebuilds_total",
        "docent_train_items_read_total",
        "docent_train_pulled_bytes_total",
        "docent_train_users_read_total",
    ] {
        register_counter(name, &[]);
    }
    register_counter("docent_certificate_renewals_total", &[("outcome", &outcome_labels())]);
    register_counter("docent_purges_total", &[("outcome", &["rewritten", "nothing_to_remove", "failed"])]);
    register_counter("docent_search_cache_lookups_total", &[("outcome", &["hit", "miss"])]);
    docent_gateway::counters::register_counters();
}

/// The sources of the gauges that a node computes for each scrape.
pub(crate) struct NodeGauges {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) coordinators: RemoteCoordinators,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) exposure: ExposureGauges,
    pub(crate) memory: MemoryGauges,
    /// A replica counts as leaderless after this long without contact to a leader.
    pub(crate) refuse_after_ms: u64,
}

impl NodeGauges {
    /// Returns the current values in the Prometheus text format. It calls no other member.
    pub(crate) fn render(&self) -> String {
        let mut page = GaugePage::new(self.cluster);
        page.set("docent_member_info", &[("member", &self.node.to_string()), ("role", "node")], 1.0);
        page.set("docent_node_leaderless_replicas", &[], self.leaderless_replica_count() as f64);

        let are_foreign = self.coordinators.foreign_coordinators_problem().is_some();
        let local_problems = [
            (HealthProblemKind::CoordinatorsUnreachable, self.coordinators.has_last_heartbeat_failed() && !are_foreign),
            (HealthProblemKind::CoordinatorsForeign, are_foreign),
            (HealthProblemKind::CertificateOverdue, self.coordinators.certificate_problem().is_some()),
        ];
        for (kind, is_present) in local_problems {
            page.set_flag("docent_health_problems", &[("kind", kind.name())], is_present);
        }
        let metadata = self.cluster_metadata.borrow().clone();
        self.exposure.add_to(&mut page, &metadata);
        self.memory.add_to(&mut page);
        page.render()
    }

    fn leaderless_replica_count(&self) -> usize {
        let replicas = self.replicas.owning_slots();
        let contact_ages = replicas.iter().map(|replica| replica.group.millis_since_leader_contact());
        contact_ages.filter(|age_ms| age_ms.is_none_or(|age_ms| age_ms > self.refuse_after_ms)).count()
    }
}
