//! The unit tests of `src/commands/verify.rs`.

use docent_commands::commands::verify::{check_consistency, verification_json};
use docent_proto::v1;

fn replica(node: u64, content: &str, is_divergent: bool) -> v1::ReplicaDigest {
    v1::ReplicaDigest { node, content: content.into(), is_divergent, ..v1::ReplicaDigest::default() }
}

#[test]
fn diverged_and_missing_replicas_are_reported_by_node_and_shard() {
    let unreachable = v1::ReplicaDigest {
        node: 3,
        error: Some(v1::ErrorDetail { message: "down".into(), ..v1::ErrorDetail::default() }),
        ..v1::ReplicaDigest::default()
    };
    let verdict = v1::ShardVerification {
        shard: "users/1".into(),
        replicas: vec![replica(1, "bad", true), replica(2, "good", false), unreachable],
        ..v1::ShardVerification::default()
    };
    let message = check_consistency(std::slice::from_ref(&verdict)).unwrap_err().to_string();
    assert!(message.contains("users/1: node 1 has diverged"), "{message}");
    assert!(message.contains("users/1: node 3 gave no digest: down"), "{message}");
    assert!(!message.contains("node 2"), "{message}");
    assert_eq!(verification_json(&verdict)["digest"], "good");
    assert!(check_consistency(&[v1::ShardVerification { is_consistent: true, ..verdict }]).is_ok());
}
