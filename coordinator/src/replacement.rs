//! Decides whether a node with an empty data directory may replace the member that has its name.
//!
//! The predecessor is removed for good, so it must be down, and each of its shards must have a working majority without
//! it. Otherwise the new node waits: the directory may be empty only because the wrong volume was mounted, and the
//! right one may hold the only other copy of acknowledged writes.

use crate::liveness::LivenessTracker;
use crate::planner_policy::PlannerPolicy;
use docent_types::metadata::{ClusterMember, ClusterMetadata, ReplicaPlacement};
use docent_types::{Error, ErrorKind, Result};
use std::time::Duration;

/// Checks the conditions against the cluster metadata. The state machine does this when it applies the join.
///
/// # Errors
/// `Conflict` with the field `name`, which tells the new node to try again.
pub(crate) fn check_metadata(metadata: &ClusterMetadata, predecessor: &ClusterMember) -> Result<()> {
    if predecessor.is_alive {
        return Err(still_alive_error(predecessor));
    }
    check_majorities(metadata, predecessor, |_| false)
}

/// Checks the conditions against what only the leader knows: heartbeats that the metadata does not show yet, and
/// replicas that are lost although their nodes are alive. The leader does this before it proposes the join.
///
/// # Errors
/// As [`check_metadata`].
pub(crate) fn check_observations(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    liveness: &LivenessTracker,
    predecessor: &ClusterMember,
    now: Duration,
) -> Result<()> {
    // For a member that it has never heard from, a new leader counts the time since its election.
    if liveness.time_since_last_seen(predecessor.id, now) <= policy.node_timeout {
        return Err(still_alive_error(predecessor));
    }
    check_majorities(metadata, predecessor, |replica| liveness.is_lost(replica.id))
}

/// Returns the node of `before` that is removed in `after` but not in `before`.
pub(crate) fn removed_node<'a>(before: &'a ClusterMetadata, after: &ClusterMetadata) -> Option<&'a ClusterMember> {
    let id = after.admission.removed_nodes.difference(&before.admission.removed_nodes).next()?;
    before.nodes.get(id)
}

fn check_majorities(
    metadata: &ClusterMetadata,
    predecessor: &ClusterMember,
    is_lost: impl Fn(&ReplicaPlacement) -> bool,
) -> Result<()> {
    for shard in metadata.shards() {
        if !shard.replicas.iter().any(|replica| replica.node == predecessor.id) {
            continue;
        }
        let is_working = |replica: &&ReplicaPlacement| {
            let is_removed = metadata.admission.removed_nodes.contains(&replica.node);
            metadata.is_node_alive(replica.node) && !is_removed && !is_lost(replica)
        };
        let working_count = shard.replicas.iter().filter(is_working).count();
        if working_count * 2 <= shard.replicas.len() {
            let reason = format!(
                "shard {} has only {working_count} of {} replicas without it; start the other nodes, mount its data \
                 directory again, or see `docent recover`",
                shard.id,
                shard.replicas.len()
            );
            return Err(not_replaceable_error(predecessor, &reason));
        }
    }
    Ok(())
}

fn still_alive_error(predecessor: &ClusterMember) -> Error {
    not_replaceable_error(predecessor, "it was alive a moment ago; if it is still running, give this node another name")
}

fn not_replaceable_error(predecessor: &ClusterMember, reason: &str) -> Error {
    let name = predecessor.name.as_deref().unwrap_or_default();
    let message = format!("node {} has the name {name} and cannot be replaced yet: {reason}", predecessor.id);
    Error { field: Some("name".to_owned()), ..Error::new(ErrorKind::Conflict, message) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::property_tests::{MetadataFixture, join_command};
    use crate::metadata::{CoordinatorCommand, JoinCommand};
    use crate::settings::CoordinatorSettings;
    use docent_proto::internal::coordinator::{ReplicaCondition, ReplicaReport};
    use docent_types::placement::NodeState;
    use docent_types::{ClusterId, NodeId};

    const PREDECESSOR: NodeId = NodeId(103);

    /// Builds the join of the data directory `nonce` under the name `c`. The nodes of a fixture have the nonces 1, 2...
    fn join_as_c(nonce: u128) -> CoordinatorCommand {
        CoordinatorCommand::Join(JoinCommand { name: Some("c".to_owned()), ..join_command(nonce, nonce) })
    }

    /// Creates a cluster whose third node has the name `c`.
    fn cluster_with_named_node(nodes: u64) -> MetadataFixture {
        let mut log = MetadataFixture::with_nodes(nodes);
        log.expect_ok(join_as_c(3));
        log
    }

    fn set_alive(log: &mut MetadataFixture, node: NodeId, is_alive: bool) {
        log.expect_ok(CoordinatorCommand::SetAlive(vec![(node, is_alive)]));
    }

    fn expect_wait(log: &mut MetadataFixture, reason: &str) {
        let before = log.state.clone();
        let error = log.apply(join_as_c(9)).unwrap_err();
        assert_eq!(error.field.as_deref(), Some("name"));
        assert!(error.message.contains(reason), "{error}");
        assert_eq!(log.state, before);
    }

    #[test]
    fn a_node_is_replaced_only_once_it_is_down_and_its_shards_have_a_majority_without_it() {
        let mut log = cluster_with_named_node(3);
        expect_wait(&mut log, "alive");
        set_alive(&mut log, PREDECESSOR, false);
        set_alive(&mut log, NodeId(102), false);
        expect_wait(&mut log, "only 1 of 3 replicas");

        set_alive(&mut log, NodeId(102), true);
        let joined = log.expect_ok(join_as_c(9));
        let metadata = log.state.metadata().clone();
        assert_eq!(metadata.nodes[&PREDECESSOR].state, NodeState::Removed);
        assert_eq!(metadata.nodes[&NodeId(104)].state, NodeState::Active);
        assert_eq!(log.expect_ok(join_as_c(9)), joined, "a repeated join must not replace the new node");
        assert!(log.apply(join_as_c(3)).unwrap_err().message.contains("node 103 was removed"));
    }

    #[test]
    fn a_join_without_a_valid_token_removes_nobody() {
        let mut log = cluster_with_named_node(3);
        set_alive(&mut log, PREDECESSOR, false);
        let with_used_token = JoinCommand { name: Some("c".to_owned()), ..join_command(1, 9) };
        log.apply(CoordinatorCommand::Join(with_used_token)).unwrap_err();
        assert!(log.state.metadata().admission.removed_nodes.is_empty());
    }

    #[test]
    fn the_successor_of_a_draining_node_takes_no_replicas() {
        let mut log = cluster_with_named_node(4);
        log.expect_ok(CoordinatorCommand::SetNodeState { node: PREDECESSOR, state: NodeState::Draining });
        set_alive(&mut log, PREDECESSOR, false);
        log.expect_ok(join_as_c(9));
        assert_eq!(log.state.metadata().nodes[&NodeId(105)].state, NodeState::Draining);
    }

    #[test]
    fn a_member_that_restarts_with_the_name_of_another_takes_it_over_and_removes_nobody() {
        let mut log = cluster_with_named_node(3);
        set_alive(&mut log, PREDECESSOR, false);
        log.expect_ok(join_as_c(1));
        let metadata = log.state.metadata();
        assert_eq!(metadata.nodes[&NodeId(101)].name.as_deref(), Some("c"));
        assert_eq!(metadata.nodes[&PREDECESSOR].name, None);
        assert!(metadata.admission.removed_nodes.is_empty());
    }

    #[test]
    fn the_leader_waits_after_a_recent_heartbeat_and_while_another_replica_is_lost() {
        let mut log = cluster_with_named_node(3);
        set_alive(&mut log, PREDECESSOR, false);
        let metadata = log.state.metadata();
        let policy = CoordinatorSettings::default().planner_policy(ClusterId(1), [0; 16], Default::default()).unwrap();
        let check = |liveness: &LivenessTracker, seconds: u64| {
            let predecessor = &metadata.nodes[&PREDECESSOR];
            check_observations(&policy, metadata, liveness, predecessor, Duration::from_secs(seconds))
        };

        let mut liveness = LivenessTracker::new(Duration::ZERO);
        liveness.record_heartbeat(PREDECESSOR, Duration::from_secs(100));
        assert!(check(&liveness, 101).unwrap_err().message.contains("alive"));
        assert!(check(&liveness, 110).is_ok());

        let shard = metadata.collections.default_collection().shards.values().next().unwrap();
        let other = shard.replicas.iter().find(|replica| replica.node != PREDECESSOR).unwrap();
        let condition = ReplicaCondition::Lost("corrupt".to_owned());
        liveness
            .record_replica_reports(other.node, vec![ReplicaReport { shard: shard.id, replica: other.id, condition }]);
        assert!(check(&liveness, 110).unwrap_err().message.contains("only 1 of 3 replicas"));
    }
}
