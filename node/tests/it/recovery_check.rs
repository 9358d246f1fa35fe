//! When a replica may become the only one of its shard.

use docent_node::replicas::recovery_check::ReplicaEvidence::{self, Lost, Unconfirmed};
use docent_node::replicas::recovery_check::{ensure_log_is_newest, ensure_majority_is_lost};
use docent_proto::internal::shard::ReplicaLog;
use docent_types::metadata::ReplicaPlacement;
use docent_types::{Keyspace, NodeId, ReplicaId, ShardId};
use std::collections::BTreeMap;

const SHARD: ShardId = ShardId::in_default_collection(Keyspace::Users, 0);

fn responding(last_term: u64, last_index: u64) -> ReplicaEvidence {
    ReplicaEvidence::Responding { node: NodeId(102), last_term, last_index }
}

/// Checks a recovery from a log that ends at index 10 in term 2, and returns the reason for a refusal.
fn refusal(others: &[ReplicaEvidence]) -> Option<String> {
    let all = std::iter::once(responding(2, 10)).chain(others.iter().copied());
    let evidence: BTreeMap<ReplicaId, ReplicaEvidence> = (1..).map(ReplicaId).zip(all).collect();
    let voters = evidence.keys().map(|id| ReplicaPlacement { id: *id, node: NodeId(100 + id.0) }).collect();
    let log = ReplicaLog {
        replica: ReplicaId(1),
        term: 2,
        last_index: 10,
        last_term: 2,
        commit_index: 9,
        leader: None,
        voters,
    };
    let result = ensure_majority_is_lost(SHARD, &log.voters, &evidence)
        .and_then(|()| ensure_log_is_newest(SHARD, &log, &evidence));
    result.err().map(|error| error.message)
}

#[test]
fn only_a_responding_majority_is_said_to_recover_by_itself() {
    assert!(refusal(&[responding(2, 10), Lost]).unwrap().contains("recovers by itself"));
    assert!(refusal(&[Unconfirmed, Lost]).unwrap().contains("recover them first"));
    assert_eq!(refusal(&[Lost, Lost]), None);
}

#[test]
fn a_survivor_with_newer_writes_is_never_discarded() {
    assert!(refusal(&[responding(2, 11), Lost, Lost, Lost]).unwrap().contains("node 102 has newer writes"));
    assert_eq!(refusal(&[responding(1, 50), Lost, Lost, Lost]), None);
    assert!(refusal(&[Unconfirmed, Lost, Lost, Lost]).unwrap().contains("may have newer writes"));
}
