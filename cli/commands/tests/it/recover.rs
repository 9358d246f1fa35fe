//! The unit tests of `src/commands/recover.rs`.

use docent_commands::commands::recover::plan::{RecoveryPlan, RecoveryStep, most_up_to_date_replica};
use docent_proto::v1;
use std::collections::BTreeSet;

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

/// Plans for nodes 1 to 3, of which the last two are down, and a shard that is being split and is on `shard_nodes`.
fn plan_for(shard_nodes: &[u64], other_problem: &str) -> RecoveryPlan {
    let shard = "users/0".to_owned();
    let problems = [(other_problem, 0), ("member_down", 2), ("member_down", 3)]
        .map(|(kind, member)| v1::HealthProblem { kind: kind.to_owned(), member, ..Default::default() });
    let state = v1::Cluster {
        replication: 3,
        nodes: (1..=3).map(|id| v1::Member { id, ..Default::default() }).collect(),
        shards: vec![v1::Shard {
            id: shard.clone(),
            nodes: shard_nodes.to_vec(),
            split: Some(Default::default()),
            ..Default::default()
        }],
        problems: problems.to_vec(),
        ..Default::default()
    };
    let mut replicas = Vec::new();
    for &node in shard_nodes {
        let error = if node == 1 { "" } else { "unreachable" };
        replicas.push(v1::ReplicaLogStatus {
            shard: shard.clone(),
            error: error.to_owned(),
            has_lost_quorum: shard_nodes != [1],
            ..survivor(node, 1, 9, 9)
        });
    }
    RecoveryPlan::new(&state, &replicas, &BTreeSet::new())
}

#[test]
fn a_plan_begins_with_the_coordinators_and_removes_nodes_last() {
    let plan = plan_for(&[1, 2, 3], "coordinators_unreachable");
    let commands: Vec<String> = plan.steps.iter().map(RecoveryStep::command).collect();
    let expected = [
        "docent recover --coordinator /etc/docent/coordinator.toml --give-up 2,3 --accept-loss",
        "docent recover --shard users/0 --from 1 --last-index 9 --accept-loss",
        "docent shards cancel users/0",
        "docent nodes remove 2",
        "docent nodes remove 3",
    ];
    assert_eq!(commands, expected);
    assert_eq!(plan.apply_command().unwrap(), "docent recover --apply --give-up 2,3 --accept-loss");
}

#[test]
fn an_interrupted_recovery_still_has_its_removals() {
    assert_eq!(plan_for(&[1], "under_replicated").steps, [RecoveryStep::RemoveNode(2), RecoveryStep::RemoveNode(3)]);
}

#[test]
fn nodes_that_hold_the_only_copies_of_a_shard_are_never_removed() {
    let plan = plan_for(&[2, 3], "no_writes");
    assert!(plan.steps.is_empty(), "{plan:?}");
    assert_eq!(plan.shards_without_survivor, ["users/0"]);
}
