//! The unit tests of `src/commands/recover.rs`.

use docent_commands::commands::recover::most_up_to_date_replica;
use docent_proto::v1;

fn survivor(node: u64, last_term: u64, last_index: u64, commit_index: u64) -> v1::ReplicaLogStatus {
    v1::ReplicaLogStatus { node, last_term, last_index, commit_index, ..Default::default() }
}

fn recommended_node(replicas: &[v1::ReplicaLogStatus]) -> Option<u64> {
    let replicas: Vec<&v1::ReplicaLogStatus> = replicas.iter().collect();
    most_up_to_date_replica(&replicas).map(|replica| replica.node)
}

#[test]
fn the_recommended_survivor_has_every_acknowledged_write() {
    // Two of five replicas are left. Node 2 has the last acknowledged entries; node 1 only knows a later commit
    // index.
    assert_eq!(recommended_node(&[survivor(1, 3, 90, 90), survivor(2, 3, 95, 80)]), Some(2));
    // Entries of an older term beyond the start of the newer term were never acknowledged.
    assert_eq!(recommended_node(&[survivor(1, 2, 120, 90), survivor(2, 3, 95, 80)]), Some(2));
}

#[test]
fn an_unreachable_replica_is_never_recommended() {
    let unreachable = v1::ReplicaLogStatus { error: "unreachable".to_owned(), ..survivor(3, 9, 999, 999) };
    assert_eq!(recommended_node(&[unreachable.clone(), survivor(1, 1, 1, 1)]), Some(1));
    assert_eq!(recommended_node(&[unreachable]), None);
}
