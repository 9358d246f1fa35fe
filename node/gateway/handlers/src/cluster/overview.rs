//! Assembles the overview of the cluster: its health, sizes, recent traffic and live model.
//!
//! The gateway asks every node directly, so the overview is available while the coordinators are down. Each node
//! responds from memory, at a cost that does not depend on the amount of data.

use super::health::unreachable_node_problem;
use super::{ClusterHandlers, ClusterStatus, ModelListing};
use bytes::Bytes;
use docent_api::operations::Operation;
use docent_api::overview::{DataCounts, Overview, Traffic};
use docent_gateway::routing::concurrent::join_all;
use docent_proto::internal::ServiceId;
use docent_proto::internal::statistics::{NodeStatistics, ShardStatistics};
use docent_runtime::Deadline;
use docent_types::health::HealthProblemKind;
use docent_types::metadata::ClusterMetadata;
use docent_types::placement::NodeState;
use docent_types::traffic::TrafficHistory;
use docent_types::{NodeId, Result, ShardId, codec};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time within which a node must respond, or it is reported as unreachable.
const STATISTICS_TIMEOUT: Duration = Duration::from_secs(1);

/// The statistics of all nodes that responded.
#[derive(Default)]
struct ClusterStatistics {
    traffic: TrafficHistory,
    shards: BTreeMap<ShardId, ShardStatistics>,
    unreachable_nodes: Vec<NodeId>,
}

impl ClusterStatistics {
    fn add(&mut self, node: NodeStatistics) {
        for (start_ms, counts) in &node.traffic {
            self.traffic.entry(*start_ms).or_default().add(counts);
        }
        // During a change of leader two nodes may report a shard. The newer counts are used.
        for (shard, counts) in node.shards {
            if self.shards.get(&shard).is_none_or(|other| counts.age_ms < other.age_ms) {
                self.shards.insert(shard, counts);
            }
        }
    }

    /// Adds up the shards that `metadata` lists, so that a split counts either the old shard or the new ones.
    fn data_counts(&self, metadata: &ClusterMetadata, now_ms: i64) -> DataCounts {
        let mut total = DataCounts::default();
        for shard in metadata.collection.shards.keys() {
            let Some(counts) = self.shards.get(shard) else {
                total.missing_shards.push(shard.to_string());
                continue;
            };
            total.users += counts.users;
            total.items += counts.items;
            total.events += counts.events;
            let counted_at_ms = now_ms.saturating_sub_unsigned(counts.age_ms);
            total.counted_at_ms = Some(counted_at_ms.min(total.counted_at_ms.unwrap_or(now_ms)));
        }
        total
    }
}

impl<'a> ClusterHandlers<'a> {
    /// Returns the overview of the cluster. Nodes and shards that are missing from its figures are named in it.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub fn overview(self) -> BoxFuture<'a, Result<Overview>> {
        let work = async move {
            let (mut status, statistics) = tokio::join!(self.read_cluster_status(), self.collect_statistics());
            report_unreachable_nodes(&mut status, &statistics.unreachable_nodes);
            let metadata = status.cluster_metadata.clone();
            let live_model = metadata.collection.live.and_then(|live| metadata.collection.models.get(&live.version));
            let now_ms = self.gateway.clock().now_ms();
            Ok(Overview {
                measured_at_ms: now_ms,
                metadata_age_ms: self.gateway.metadata_age_ms(),
                cluster: status.into(),
                unreachable_nodes: statistics.unreachable_nodes.iter().map(|node| node.0).collect(),
                live_model: live_model.map(|model| ModelListing::new(&metadata, model).into()),
                counts: statistics.data_counts(&metadata, now_ms),
                traffic: Traffic::new(&statistics.traffic, now_ms),
            })
        };
        self.gateway.admit(Operation::GetOverview, work)
    }

    async fn collect_statistics(self) -> ClusterStatistics {
        let metadata = self.gateway.newest_metadata();
        let members = metadata.nodes.values().filter(|node| node.state != NodeState::Removed);
        let nodes: Vec<NodeId> = members.map(|node| node.id).collect();
        let responses = join_all(nodes.iter().map(|node| self.fetch_node_statistics(*node))).await;

        let mut statistics = ClusterStatistics::default();
        for (node, response) in nodes.into_iter().zip(responses) {
            match response {
                Ok(node_statistics) => statistics.add(node_statistics),
                Err(error) => {
                    tracing::debug!(%node, %error, "a node did not report its statistics");
                    statistics.unreachable_nodes.push(node);
                }
            }
        }
        statistics
    }

    async fn fetch_node_statistics(self, node: NodeId) -> Result<NodeStatistics> {
        let deadline = Deadline::after(STATISTICS_TIMEOUT);
        let call = self.gateway.router().peer_client.call(node, ServiceId::Statistics, Bytes::new(), deadline);
        codec::decode("a node's statistics", &deadline.run_with_timeout("the node", call).await?)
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
