//! Decides whether an operator may make a local replica the only one of its shard.
//!
//! That discards the other replicas, so each of them is asked first. One that does not respond counts as lost only if
//! the coordinators have marked its node as down too, because this node may be the one that is cut off.

use crate::internal_error;
use crate::replicas::local_replica::{LocalReplica, RecoveryRequest};
use docent_gateway::Gateway;
use docent_proto::internal::shard::{ReplicaLog, ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::health::UNCONFIRMED_LOSS_FIELD;
use docent_types::metadata::{ClusterMetadata, ReplicaPlacement, ShardPlacement};
use docent_types::{Error, ErrorKind, NodeId, ReplicaId, Result, ShardId};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time within which another replica must describe its log.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);

/// What is known about one replica of the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaEvidence {
    Responding {
        node: NodeId,
        last_term: u64,
        last_index: u64,
    },
    /// It does not respond, although the cluster metadata lists its node as alive.
    Unconfirmed,
    Lost,
}

/// Checks that the shard cannot elect a leader, and that `local` has the newest log that is left.
///
/// # Errors
/// `Conflict`, with the reason and the next step.
pub(crate) async fn ensure_recoverable(
    gateway: &Gateway,
    metadata: &ClusterMetadata,
    placement: &ShardPlacement,
    local: &LocalReplica,
    request: &RecoveryRequest,
) -> Result<()> {
    let shard = request.shard;
    let log = local.log_status();
    if log.replica != request.replica {
        let replica = request.replica;
        return Err(conflict(format!("replica {replica} of shard {shard} is not on this node; run `docent recover`")));
    }

    let replicas: BTreeMap<ReplicaId, ReplicaPlacement> =
        placement.all_replicas().chain(log.voters.iter().copied()).map(|replica| (replica.id, replica)).collect();
    let mut inspections = Vec::new();
    for replica in replicas.values() {
        let is_placed = placement.all_replicas().any(|placed| placed.id == replica.id);
        inspections.push(inspect(gateway, shard, *replica, is_placed && metadata.is_node_alive(replica.node)));
    }
    let results = join_all(inspections).await;
    let evidence: BTreeMap<ReplicaId, ReplicaEvidence> = replicas.into_keys().zip(results).collect();

    let mut majority_loss = ensure_majority_is_lost(shard, &log.voters, &evidence);
    // In the middle of a move, an election also needs a majority of the previous voters. If this replica has missed a
    // change, it needs a majority of the later ones.
    let status = local.group.status();
    let may_have_missed_change = status.membership_index <= Some(placement.membership_index);
    if majority_loss.is_err() && (status.is_joint || may_have_missed_change) {
        majority_loss = ensure_majority_is_lost(shard, &placement.replicas, &evidence);
    }
    majority_loss?;

    if log.last_index != request.last_index {
        return Err(conflict(format!(
            "the log of shard {shard} ends at index {} on this node, not at {}; run `docent recover` again",
            log.last_index, request.last_index
        )));
    }
    ensure_log_is_newest(shard, &log, &evidence)
}

async fn inspect(
    gateway: &Gateway,
    shard: ShardId,
    replica: ReplicaPlacement,
    is_listed_as_alive: bool,
) -> ReplicaEvidence {
    match fetch_log(gateway, shard, replica.node).await {
        Ok(log) if log.replica == replica.id => {
            ReplicaEvidence::Responding { node: replica.node, last_term: log.last_term, last_index: log.last_index }
        }
        // A node that has lost its replica says so, or has opened a successor with another id.
        Err(error) if error.kind != ErrorKind::Corrupt && is_listed_as_alive => ReplicaEvidence::Unconfirmed,
        _ => ReplicaEvidence::Lost,
    }
}

async fn fetch_log(gateway: &Gateway, shard: ShardId, node: NodeId) -> Result<ReplicaLog> {
    match gateway.call_node(node, &ShardRequest::ReplicaLog { shard }, Deadline::after(INSPECT_TIMEOUT)).await? {
        ShardResponse::ReplicaLog(log) => Ok(log),
        _ => Err(internal_error("the node sent an unexpected response")),
    }
}

/// Checks that too few of `voters` are left to elect a leader.
///
/// # Errors
/// `Conflict` if a majority responds, or may still be alive.
pub fn ensure_majority_is_lost(
    shard: ShardId,
    voters: &[ReplicaPlacement],
    evidence: &BTreeMap<ReplicaId, ReplicaEvidence>,
) -> Result<()> {
    let mut responding = Vec::new();
    let mut unconfirmed = Vec::new();
    for voter in voters {
        match evidence.get(&voter.id) {
            Some(ReplicaEvidence::Responding { .. }) => responding.push(format!("node {}", voter.node)),
            Some(ReplicaEvidence::Unconfirmed) => unconfirmed.push(format!("node {}", voter.node)),
            Some(ReplicaEvidence::Lost) | None => {}
        }
    }
    if responding.len() * 2 > voters.len() {
        let nodes = responding.join(", ");
        return Err(conflict(format!("a majority of shard {shard} responds ({nodes}): it recovers by itself")));
    }
    if (responding.len() + unconfirmed.len()) * 2 > voters.len() {
        let error = conflict(format!(
            "shard {shard} does not respond on {}, but the coordinators have not confirmed that failure. If they \
             are lost too, recover them first: `docent recover` prints the steps",
            unconfirmed.join(" and ")
        ));
        return Err(Error { field: Some(UNCONFIRMED_LOSS_FIELD.to_owned()), ..error });
    }
    Ok(())
}

/// Checks that no surviving replica has a newer log than `log`.
///
/// # Errors
/// `Conflict`, with the node to recover from instead, or the replica that did not respond.
pub fn ensure_log_is_newest(
    shard: ShardId,
    log: &ReplicaLog,
    evidence: &BTreeMap<ReplicaId, ReplicaEvidence>,
) -> Result<()> {
    for replica in evidence.values() {
        if let ReplicaEvidence::Responding { node, last_term, last_index } = *replica
            && (last_term, last_index) > (log.last_term, log.last_index)
        {
            return Err(conflict(format!("node {node} has newer writes to shard {shard}; recover from that node")));
        }
    }
    if let Some((replica, _)) = evidence.iter().find(|(_, evidence)| **evidence == ReplicaEvidence::Unconfirmed) {
        let error = conflict(format!(
            "replica {replica} of shard {shard} may have newer writes. It does not respond, but the coordinators \
             have not confirmed that failure; run `docent recover` again"
        ));
        return Err(Error { field: Some(UNCONFIRMED_LOSS_FIELD.to_owned()), ..error });
    }
    Ok(())
}

fn conflict(message: String) -> Error {
    Error::new(ErrorKind::Conflict, message)
}
