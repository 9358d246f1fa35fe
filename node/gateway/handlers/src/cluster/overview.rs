//! Assembles the overview of the cluster: its health, sizes, recent traffic and live model.
//!
//! The gateway asks every node directly, so the overview is available while the coordinators are down. Each node
//! responds from memory, at a cost that does not depend on the amount of data.

use super::health::unreachable_node_problem;
use super::{ClusterHandlers, ClusterStatus, ModelListing};
use crate::statistics::ClusterStatistics;
use docent_api::operations::Operation;
use docent_api::overview::{Overview, Traffic};
use docent_types::health::HealthProblemKind;
use docent_types::{NodeId, Result};
use futures::future::BoxFuture;

impl<'a> ClusterHandlers<'a> {
    /// Returns the overview of the cluster. Nodes and shards that are missing from its figures are named in it.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub fn overview(self) -> BoxFuture<'a, Result<Overview>> {
        let work = async move {
            let (mut status, statistics) =
                tokio::join!(self.read_cluster_status(), ClusterStatistics::collect(self.gateway));
            report_unreachable_nodes(&mut status, &statistics.unreachable_nodes);
            let collection = status.collection.clone();
            let now_ms = self.gateway.clock().now_ms();
            Ok(Overview {
                measured_at_ms: now_ms,
                metadata_age_ms: self.gateway.metadata_age_ms(),
                cluster: status.into(),
                unreachable_nodes: statistics.unreachable_nodes.iter().map(|node| node.0).collect(),
                live_model: collection.live_model().map(|model| ModelListing::new(&collection, model).into()),
                counts: statistics.data_counts(&collection, now_ms),
                traffic: Traffic::new(&statistics.traffic, now_ms),
            })
        };
        self.gateway.admit(Operation::GetOverview, work)
    }
}

/// Adds a problem for each unreachable node that the coordinators have not reported yet.
fn report_unreachable_nodes(status: &mut ClusterStatus, unreachable_nodes: &[NodeId]) {
    let kind = HealthProblemKind::MemberDown;
    for &node in unreachable_nodes {
        if !status.problems.iter().any(|problem| problem.kind == kind && problem.member == Some(node)) {
            status.problems.push(unreachable_node_problem(node, status.node_id));
        }
    }
    status.problems.sort();
}
