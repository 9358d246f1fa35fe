//! Tests that replica verification asks every replica, and names those that diverge or are unreachable.

use crate::fake_cluster::*;
use docent_gateway::data::verify::ShardVerifier;
use docent_runtime::Deadline;
use docent_transport::HandlerGroups;
use docent_types::*;
use futures::StreamExt;
use std::time::Duration;

fn deadline_in_a_minute() -> Deadline {
    Deadline::after(Duration::from_secs(60))
}

#[tokio::test]
async fn a_healthy_cluster_agrees_on_every_shard() {
    let verdicts: Vec<_> =
        FakeCluster::new().gateway().cluster().verify_shards(Vec::new(), 0).await.unwrap().collect().await;
    assert_eq!(verdicts.len(), 12);
    for (shard, verdict) in verdicts {
        let verdict = verdict.unwrap();
        assert!(verdict.is_consistent() && verdict.replicas.len() == 3, "{shard}: {verdict:?}");
    }
}

#[tokio::test]
async fn a_divergent_replica_is_distinguished_from_an_unreachable_one() {
    let fake = FakeCluster::new();
    let shard = shard_for_id(Keyspace::Users, "ann");
    let replicas = fake.state().metadata.collections.default_collection().shards[&shard].replicas.clone();
    // The leader must stay up, because it proposes the digest command.
    fake.state().diverged.insert(replicas[1].node);
    let verdict = ShardVerifier::new(&fake.gateway()).verify_shard(shard, deadline_in_a_minute()).await.unwrap();
    let found = verdict.divergence().unwrap();
    assert_eq!(
        (found.replicas, found.log_index, found.majority.is_some()),
        (vec![replicas[1]], verdict.log_index, true)
    );

    fake.state().diverged.clear();
    fake.state().down.insert(replicas[2].node);
    let verdict = ShardVerifier::new(&fake.gateway()).verify_shard(shard, deadline_in_a_minute()).await.unwrap();
    assert!(verdict.divergence().is_none() && verdict.has_missing_digests() && !verdict.is_consistent());
    assert_eq!(verdict.replicas[2].1.as_ref().unwrap_err().kind, ErrorKind::Unavailable);
}

#[tokio::test]
async fn an_unknown_shard_is_rejected_by_name() {
    let unknown = ShardId::in_default_collection(Keyspace::Users, 99);
    let error = FakeCluster::new().gateway().cluster().verify_shards(vec![unknown], 0).await.err().unwrap();
    assert!(error.message.contains("users/99"), "{error}");
}

#[tokio::test]
async fn an_unreachable_serving_replica_is_named_but_does_not_fail_the_shard() {
    let fake = FakeCluster::new();
    let shard = shard_for_id(Keyspace::Items, "lamp");
    let mut placement = fake.state().metadata.collections.default_collection().shards[&shard].clone();
    let node = (1..=5).map(NodeId).find(|node| !placement.is_on_node(*node)).unwrap();
    let replica = docent_types::metadata::ReplicaPlacement { id: ReplicaId(1_000), node };
    placement.serving_replicas.push(replica);
    fake.state().metadata.collections.default_collection_mut().shards.insert(shard, placement);
    fake.state().down.insert(node);

    for is_believed_alive in [true, false] {
        fake.state().metadata.nodes.get_mut(&node).unwrap().is_alive = is_believed_alive;
        let verdict = ShardVerifier::new(&fake.gateway()).verify_shard(shard, deadline_in_a_minute()).await.unwrap();
        assert!(verdict.is_consistent(), "{verdict:?}");
        assert_eq!(verdict.unverified_serving_replicas[0].0, replica);
    }
}
