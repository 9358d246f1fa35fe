//! Collects the cluster's problems: from the coordinators' leader or, without one, from what this node can observe.
//!
//! The metadata keeps each node's last known liveness while the coordinators are down, so the nodes are then asked.

use super::ClusterHandlers;
use bytes::Bytes;
use docent_gateway::routing::concurrent::join_all;
use docent_proto::internal::ServiceId;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_runtime::Deadline;
use docent_types::NodeId;
use docent_types::health::{HealthProblem, HealthProblemKind, HealthReport};
use docent_types::metadata::{ClusterMetadata, ShardPlacement};
use docent_types::placement::NodeState;
use std::time::Duration;

/// Timeout for fetching the list of problems from the coordinators.
const PROBLEMS_FETCH_TIMEOUT: Duration = Duration::from_millis(1_000);
/// The time within which another node must respond. It adds to the above, and callers allow two seconds for a status.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

impl ClusterHandlers<'_> {
    /// Returns the current problems, the most severe first.
    pub(super) async fn fetch_health_report(self) -> HealthReport {
        let coordinators = self.gateway.coordinators();
        let response =
            coordinators.call(CoordinatorRequest::ListProblems, Deadline::after(PROBLEMS_FETCH_TIMEOUT)).await;
        // Foreign coordinators may respond, but their report is about another cluster.
        let coordinator_problem = match (coordinators.foreign_coordinators_problem(), response) {
            (Some(problem), _) => problem,
            (None, Ok(CoordinatorResponse::Problems(report))) => return report,
            (None, _) => coordinators_unreachable_problem(),
        };

        let mut problems = self.observe_problems().await;
        problems.push(coordinator_problem);
        problems.extend(coordinators.certificate_problem());
        problems.sort();
        HealthReport { problems, ..HealthReport::default() }
    }

    /// Reports the nodes that do not respond, and the shards that they endanger.
    async fn observe_problems(self) -> Vec<HealthProblem> {
        let metadata = self.gateway.newest_metadata();
        let mut probes = Vec::new();
        for node in metadata.nodes.values() {
            if node.state != NodeState::Removed {
                probes.push(self.probe_node(node.id));
            }
        }
        let results = join_all(probes).await;

        let mut problems = Vec::new();
        let mut reachable = Vec::new();
        for (node, is_reachable) in results {
            if is_reachable {
                reachable.push(node);
            } else {
                problems.push(unreachable_node_problem(node, self.gateway.router().local_node_id));
            }
        }
        for shard in metadata.shards() {
            problems.extend(shard_problem(&metadata, shard, &reachable));
        }
        problems
    }

    /// Returns the node and whether it responds.
    async fn probe_node(self, node: NodeId) -> (NodeId, bool) {
        if node == self.gateway.router().local_node_id {
            return (node, true);
        }
        let deadline = Deadline::after(PROBE_TIMEOUT);
        let call = self.gateway.router().peer_client.call(node, ServiceId::Statistics, Bytes::new(), deadline);
        (node, deadline.run_with_timeout("the node", call).await.is_ok())
    }
}

fn coordinators_unreachable_problem() -> HealthProblem {
    let message = "the coordinators have no reachable leader: repairs, training and model activation are paused";
    HealthProblem {
        kind: HealthProblemKind::CoordinatorsUnreachable,
        collection: None,
        shard: None,
        member: None,
        message: message.to_owned(),
    }
}

pub(super) fn unreachable_node_problem(node: NodeId, observer: NodeId) -> HealthProblem {
    let message = format!("node {node} is unreachable from node {observer}");
    HealthProblem { kind: HealthProblemKind::MemberDown, collection: None, shard: None, member: Some(node), message }
}

fn shard_problem(metadata: &ClusterMetadata, shard: &ShardPlacement, reachable: &[NodeId]) -> Option<HealthProblem> {
    let configured = usize::from(metadata.cluster.as_ref()?.replication);
    let count = shard.replicas.iter().filter(|replica| reachable.contains(&replica.node)).count();
    let (kind, condition, total) = if count * 2 <= shard.replicas.len() {
        (HealthProblemKind::NoWrites, "cannot accept writes", shard.replicas.len())
    } else if count < configured {
        (HealthProblemKind::UnderReplicated, "is under-replicated", configured)
    } else {
        return None;
    };
    let message = format!("shard {} {condition}: this node reaches {count} of {total} replicas", shard.id);
    Some(HealthProblem { kind, collection: Some(shard.id.collection), shard: Some(shard.id), member: None, message })
}
