//! A coordinator's counters at startup, its disk gauges, and the gauges that it computes for each scrape.
//!
//! Only a leader that a majority follows describes the cluster. Its series disappear as soon as that ends, so a former
//! or isolated leader never reports an outdated state.

use crate::cluster_gauges;
use crate::handler::{CoordinatorHandler, REQUEST_NAMES};
use crate::problems;
use docent_runtime::Platform;
use docent_runtime::telemetry::{GaugePage, outcome_labels, register_counter};
use docent_types::health::HealthProblemKind;
use docent_types::{ClusterId, Result};
use std::path::PathBuf;
use std::time::Duration;

/// The interval between two measurements of the disk.
const DISK_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Creates every counter of a coordinator at zero. Those of its Raft group, journal and port are created with them.
pub(crate) fn register_counters() {
    let outcomes = outcome_labels();
    register_counter("docent_coordinator_proposals_total", &[("outcome", &outcomes)]);
    register_counter("docent_coordinator_requests_total", &[("request", REQUEST_NAMES), ("outcome", &outcomes)]);
    register_counter("docent_coordinator_watches_total", &[]);
}

/// Returns this coordinator's gauges and, if it leads, those of the cluster, in the Prometheus text format.
pub(crate) fn render_gauges(cluster: ClusterId, handler: &CoordinatorHandler) -> String {
    let policy = &handler.policy;
    let mut page = GaugePage::new(cluster);
    page.set("docent_member_info", &[("member", &policy.local_id.to_string()), ("role", "coordinator")], 1.0);

    let report = handler.health_report().ok();
    page.set_flag("docent_coordinator_is_leader", &[], report.is_some());
    let Some(report) = report else {
        let is_cut_off = !handler.proposer.has_contact_with_majority(policy.node_timeout);
        let kind = HealthProblemKind::CoordinatorsUnreachable;
        page.set_flag("docent_health_problems", &[("kind", kind.name())], is_cut_off);
        return page.render();
    };

    let now = handler.clock.monotonic();
    handler.leader_view.with_state_and_liveness(|state, liveness| {
        let metadata = state.metadata();
        cluster_gauges::add_problems(&mut page, metadata, &report.problems);
        cluster_gauges::add_metadata(&mut page, policy, metadata, handler.clock.now_ms());
        for shard in metadata.shards() {
            let name = shard.id.to_string();
            let mut labels = vec![("shard", name.as_str())];
            labels.extend(cluster_gauges::collection_label(metadata, shard.id.collection));
            let healthy_count = problems::healthy_replica_count(policy, metadata, shard, liveness, now);
            page.set("docent_cluster_shard_replicas", &labels, shard.replicas.len() as f64);
            page.set("docent_cluster_shard_healthy_replicas", &labels, healthy_count as f64);
        }
    });
    page.render()
}

/// Keeps the gauges of the file system of `dir` current. It runs until it is cancelled.
pub(crate) async fn measure_disk(platform: Platform, dir: PathBuf) -> Result<()> {
    loop {
        let disk = platform.disk.clone();
        let dir = dir.clone();
        // A network file system may hang, so this takes a blocking thread.
        let measured = platform.threads.run_blocking(move || disk.space(&dir)).await;
        match measured.and_then(|space| space) {
            Ok(space) => {
                metrics::gauge!("docent_disk_free_bytes").set(space.free_bytes as f64);
                metrics::gauge!("docent_disk_size_bytes").set(space.total_bytes as f64);
            }
            Err(error) => tracing::warn!(%error, "cannot read the free disk space of data_dir"),
        }
        tokio::time::sleep(DISK_POLL_INTERVAL).await;
    }
}
