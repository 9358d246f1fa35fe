//! Collects the recent traffic and the sizes of one collection from all nodes.

use docent_api::overview::DataCounts;
use docent_gateway::Gateway;
use docent_gateway::routing::concurrent::join_all;
use docent_proto::internal::ServiceId;
use docent_proto::internal::statistics::{NodeStatistics, ShardStatistics};
use docent_runtime::Deadline;
use docent_types::collection::CollectionState;
use docent_types::placement::NodeState;
use docent_types::traffic::TrafficHistory;
use docent_types::{NodeId, Result, ShardId, codec};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time within which a node must respond, or it is reported as unreachable.
const STATISTICS_TIMEOUT: Duration = Duration::from_secs(1);

/// The statistics of all nodes that responded.
#[derive(Default)]
pub(crate) struct ClusterStatistics {
    pub(crate) traffic: TrafficHistory,
    shards: BTreeMap<ShardId, ShardStatistics>,
    pub(crate) unreachable_nodes: Vec<NodeId>,
}

impl ClusterStatistics {
    /// Asks all nodes about the collection of `gateway`.
    pub(crate) async fn collect(gateway: &Gateway) -> ClusterStatistics {
        let metadata = gateway.newest_metadata();
        let members = metadata.nodes.values().filter(|node| node.state != NodeState::Removed);
        let nodes: Vec<NodeId> = members.map(|node| node.id).collect();
        let responses = join_all(nodes.iter().map(|node| fetch_node_statistics(gateway, *node))).await;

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

    /// Adds up the shards that `collection` lists, so that a split counts either the old shard or the new ones.
    pub(crate) fn data_counts(&self, collection: &CollectionState, now_ms: i64) -> DataCounts {
        let mut total = DataCounts::default();
        for shard in collection.shards.keys() {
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

async fn fetch_node_statistics(gateway: &Gateway, node: NodeId) -> Result<NodeStatistics> {
    let deadline = Deadline::after(STATISTICS_TIMEOUT);
    let call = gateway.router().peer_client.call(node, ServiceId::Statistics, gateway.statistics_request(), deadline);
    codec::decode("a node's statistics", &deadline.run_with_timeout("the node", call).await?)
}
