//! Tests how the gateway finds leaders and replicas, retries requests and passes on back pressure.

use crate::fake_cluster::*;
use docent_gateway::identity::principal::Principal;
use docent_proto::internal::shard::ShardRequest;
use docent_transport::HandlerGroups;
use docent_types::api_key::{Role, RoleSet};
use docent_types::item::Item;
use docent_types::query::Degradation;
use docent_types::user::Consent;
use docent_types::*;
use std::sync::Arc;
use tokio::sync::watch;

fn anns_shard() -> ShardId {
    shard_for_id(Keyspace::Users, "ann")
}

fn user_read_recipients(fake: &FakeCluster) -> Vec<NodeId> {
    fake.recipients(|request| matches!(request, ShardRequest::GetUser { .. }))
}

#[tokio::test]
async fn a_read_of_a_profile_counts_no_events_once_every_node_knows_its_request() {
    let format = docent_types::upgrade::Feature::UserProfileReads.format();
    for (format, counting_read_count) in [(format - 1, 1), (format, 0)] {
        let fake = FakeCluster::new();
        fake.state().metadata.upgrade.finalized_format = Some(format);
        assert_eq!(fake.gateway().users().get_profile(user_id("ann")).await.unwrap().consent, Consent::default());
        assert_eq!(user_read_recipients(&fake).len(), counting_read_count);
    }
}

fn user_write_count(fake: &FakeCluster) -> usize {
    fake.recipients(|request| matches!(request, ShardRequest::WriteUsers { .. })).len()
}

#[tokio::test]
async fn a_new_leader_is_found_by_the_old_ones_hint_and_remembered() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    gateway.users().get_user(user_id("ann")).await.unwrap();
    let replicas = fake.replica_nodes(anns_shard());
    fake.state().leaders.insert(anns_shard(), replicas[2]);
    gateway.users().get_user(user_id("ann")).await.unwrap();
    gateway.users().get_user(user_id("ann")).await.unwrap();
    assert_eq!(user_read_recipients(&fake), [replicas[0], replicas[0], replicas[2], replicas[2]]);
}

#[tokio::test]
async fn a_dead_leader_does_not_stop_reads_once_another_leads() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    gateway.users().get_user(user_id("ann")).await.unwrap();
    let replicas = fake.replica_nodes(anns_shard());
    fake.state().down.insert(replicas[0]);
    fake.state().leaders.insert(anns_shard(), replicas[1]);
    // The third replica still names the dead one as the leader.
    fake.state().false_hints.insert((anns_shard(), replicas[2]), replicas[0]);
    gateway.users().get_user(user_id("ann")).await.unwrap();
}

#[tokio::test]
async fn a_cycle_of_leader_hints_fails_as_unavailable_within_the_deadline() {
    let fake = FakeCluster::new();
    let replicas = fake.replica_nodes(anns_shard());
    fake.state().leaders.remove(&anns_shard());
    fake.state().false_hints.insert((anns_shard(), replicas[0]), replicas[1]);
    fake.state().false_hints.insert((anns_shard(), replicas[1]), replicas[0]);
    let gateway = fake.gateway();
    let error = gateway.users().set_consent(user_id("ann"), Consent::default()).await.unwrap_err();
    assert_eq!(
        error.kind,
        ErrorKind::Unavailable,
        "a write that was certainly not applied should be reported as unavailable: {error}"
    );
    let attempts = user_write_count(&fake);
    assert!(attempts < 40, "the search for a leader must back off, but made {attempts} attempts");
}

#[tokio::test]
async fn a_user_write_whose_response_is_lost_is_retried_and_applied_once() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    fake.state().lose_next_response.insert(anns_shard());
    gateway.users().set_consent(user_id("ann"), Consent::default()).await.unwrap();
    fake.state().lose_next_response.insert(anns_shard());
    let erasure = gateway.users().delete_user(user_id("ann")).await.unwrap();
    assert!(erasure.was_stored, "the retry should report that the first attempt found the user");
    assert_eq!(fake.state().user_write_outcomes.len(), 2, "a retry should reuse the idempotency key");
}

#[tokio::test]
async fn an_item_write_whose_response_is_lost_is_retried_and_applied_once() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    let id = item_id("i1");
    let shard = shard_for_id(Keyspace::Items, "i1");
    let lose_next_response = || fake.state().lose_next_response.insert(shard);
    lose_next_response();
    gateway.items().put_items(vec![Item::stub(id.clone())]).await.unwrap();
    lose_next_response();
    gateway.items().set_taken_down(id.clone(), true).await.unwrap();
    lose_next_response();
    gateway.items().delete_item(id).await.expect("the retry should report that the first attempt found the item");
    assert_eq!(fake.state().item_write_outcomes.len(), 3, "a retry should reuse the idempotency key");
}

#[tokio::test]
async fn a_write_to_a_hanging_leader_has_an_unknown_outcome() {
    let fake = FakeCluster::new();
    let leader = fake.state().leaders[&anns_shard()];
    fake.state().hanging.insert(leader);
    let error = fake.gateway().users().set_consent(user_id("ann"), Consent::default()).await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Unknown);
}

#[tokio::test]
async fn a_slow_leader_receives_a_write_only_once() {
    let fake = FakeCluster::new();
    let leader = fake.state().leaders[&anns_shard()];
    fake.state().hanging.insert(leader);
    fake.gateway().users().set_consent(user_id("ann"), Consent::default()).await.unwrap_err();
    let recipients = fake.recipients(|request| matches!(request, ShardRequest::WriteUsers { .. }));
    assert_eq!(recipients.iter().filter(|node| **node == leader).count(), 1, "{recipients:?}");
}

#[tokio::test]
async fn back_pressure_reaches_the_client_with_a_hint() {
    let fake = FakeCluster::new();
    fake.state().write_errors.insert(anns_shard(), Error::overloaded("the queue is full", 150));
    let error = fake.gateway().users().set_consent(user_id("ann"), Consent::default()).await.unwrap_err();
    assert_eq!((error.kind, error.retry_after_ms), (ErrorKind::Overloaded, Some(150)));
}

#[tokio::test]
async fn an_error_with_a_retry_hint_from_the_leader_ends_the_search() {
    let fake = FakeCluster::new();
    fake.state().write_errors.insert(anns_shard(), Error::unavailable_for("the shard is being restored", 700));
    let error = fake.gateway().users().set_consent(user_id("ann"), Consent::default()).await.unwrap_err();
    assert_eq!((error.kind, error.retry_after_ms), (ErrorKind::Unavailable, Some(700)));
    assert_eq!(user_write_count(&fake), 1);
}

#[tokio::test]
async fn the_error_for_an_unreachable_shard_lists_each_replicas_error() {
    let fake = FakeCluster::new();
    let shard = shard_for_id(Keyspace::Items, "i1");
    let replicas = fake.replica_nodes(shard);
    fake.state().down.insert(replicas[0]);
    fake.state().unavailable_shards.insert(shard);
    let similar = similar_to("i1", 3);
    let error = fake.gateway().recommendations().recommend(similar).await.unwrap_err();
    for node in replicas {
        assert!(error.message.contains(&format!("node {node}: ")), "{error}");
    }
    assert!(error.message.contains(&shard.to_string()) && error.message.contains("too stale"), "{error}");
}

#[tokio::test]
async fn with_one_node_down_every_query_has_full_coverage() {
    let fake = FakeCluster::new();
    fake.state().down.insert(NodeId(2));
    let shards: Vec<ShardId> = fake.state().metadata.collections.default_collection().shards.keys().copied().collect();
    for shard in shards {
        let survivor = fake.replica_nodes(shard).into_iter().find(|node| *node != NodeId(2)).unwrap();
        fake.state().leaders.insert(shard, survivor);
    }
    let gateway = fake.gateway();
    for _ in 0..20 {
        let response = gateway.recommendations().recommend(request_for_user("ann", 10)).await.unwrap();
        assert_eq!((response.items.len(), response.coverage.answered), (10, 4));
        assert!(response.coverage.degraded.is_empty(), "{:?}", response.coverage);
    }
}

#[tokio::test]
async fn a_query_bypasses_a_hanging_node_within_its_deadline() {
    let fake = FakeCluster::new();
    let leader = fake.state().leaders[&anns_shard()];
    let hanging = (1..=5).map(NodeId).find(|node| *node != leader).unwrap();
    fake.state().hanging.insert(hanging);
    let gateway = fake.gateway();
    for _ in 0..10 {
        let response = gateway.recommendations().recommend(request_for_user("ann", 10)).await.unwrap();
        assert_eq!(response.coverage.answered, 4);
        assert!(response.coverage.degraded.is_empty(), "{:?}", response.coverage);
    }
}

#[tokio::test]
async fn a_query_tries_other_replicas_if_one_lacks_the_version() {
    let fake = FakeCluster::new();
    let shard = shard_for_id(Keyspace::Items, "i0");
    let replicas = fake.replica_nodes(shard);
    fake.state().without_version.extend(replicas[..2].iter().map(|node| (shard, *node)));
    let gateway = fake.gateway();
    for _ in 0..5 {
        assert!(
            gateway.recommendations().recommend(request_for_user("ann", 5)).await.unwrap().coverage.degraded.is_empty()
        );
    }
    fake.state().without_version.insert((shard, replicas[2]));
    let coverage = gateway.recommendations().recommend(request_for_user("ann", 5)).await.unwrap().coverage;
    assert_eq!(coverage.degraded, [Degradation::MissingShard { shard }]);
    assert_eq!((coverage.asked, coverage.answered), (4, 3));
}

#[tokio::test]
async fn stuck_writes_overload_other_writes_but_not_queries() {
    let fake = FakeCluster::new();
    let one_request_at_a_time =
        docent_gateway::GatewaySettings { in_flight_max: 1, writes_in_flight_max: 1, ..settings() };
    let gateway = fake.gateway_with(one_request_at_a_time);
    let leader = fake.state().leaders[&anns_shard()];
    fake.state().hanging.insert(leader);
    let stuck = gateway.users().set_consent(user_id("ann"), Consent::default());
    tokio::pin!(stuck);
    assert!(futures::poll!(&mut stuck).is_pending());
    let error = gateway.users().set_consent(user_id("ann"), Consent::default()).await.unwrap_err();
    assert_eq!((error.kind, error.retry_after_ms), (ErrorKind::Overloaded, Some(100)));
    let response = gateway.recommendations().recommend(request_for_user("ann", 3)).await.unwrap();
    assert_eq!(response.items.len(), 3);
    assert_eq!(stuck.await.unwrap_err().kind, ErrorKind::Unknown);
}

#[tokio::test]
async fn a_request_uses_its_callers_permissions() {
    let fake = FakeCluster::new();
    let reader = Principal::new(RoleSet::of(&[Role::PersonalData]));
    let gateway = fake.gateway().with_principal(reader);
    let errors =
        [gateway.items().put_items(Vec::new()).await.err(), gateway.cluster().verify_shards(Vec::new(), 0).await.err()];
    assert_eq!(errors.map(|error| error.map(|error| error.kind)), [Some(ErrorKind::PermissionDenied); 2]);
    gateway.users().get_user(user_id("ann")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn similar_waits_for_a_replica_that_is_coming_back() {
    let fake = FakeCluster::new();
    fake.state().unavailable_shards.insert(shard_for_id(Keyspace::Items, "i1"));
    let comes_back = async {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await; // the outage, on a paused clock
        fake.state().unavailable_shards.clear();
    };
    let gateway = fake.gateway();
    let (response, ()) = tokio::join!(gateway.recommendations().recommend(similar_to("i1", 3)), comes_back);
    assert_eq!(response.unwrap().items.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_read_finds_a_shard_that_was_recovered_on_another_node() {
    let fake = FakeCluster::new();
    let shard = shard_for_id(Keyspace::Items, "i1");
    let lost_nodes = fake.replica_nodes(shard);
    let survivor = (1..=5).map(NodeId).find(|node| !lost_nodes.contains(node)).unwrap();
    fake.state().down.extend(lost_nodes);
    let (metadata_sender, metadata) = watch::channel(Arc::new(fake.state().metadata.clone()));
    let gateway = fake.gateway_watching(settings(), metadata);

    let recovery = async {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await; // the outage, on a paused clock
        let mut state = fake.state();
        let placement = state.metadata.collections.default_collection_mut().shards.get_mut(&shard).unwrap();
        placement.replicas.truncate(1);
        placement.replicas[0].node = survivor;
        metadata_sender.send_replace(Arc::new(state.metadata.clone()));
    };
    let (response, ()) = tokio::join!(gateway.recommendations().recommend(similar_to("i1", 3)), recovery);
    assert_eq!(response.unwrap().items.len(), 3);
}
