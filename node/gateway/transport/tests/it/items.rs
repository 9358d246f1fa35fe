//! Writes of items. A take-down is acknowledged only when no replica can serve the item any more.

use crate::fake_cluster::*;
use docent_gateway::data::events::EventInput;
use docent_proto::internal::shard::ShardRequest;
use docent_transport::HandlerGroups;
use docent_types::query::RecommendRequest;
use docent_types::*;
use std::collections::BTreeSet;

/// Returns the recipient of each request for applied indexes.
fn polled_nodes(fake: &FakeCluster) -> Vec<NodeId> {
    fake.recipients(|request| matches!(request, ShardRequest::GetAppliedIndexes { .. }))
}

#[tokio::test]
async fn a_take_down_asks_every_replica_whether_it_has_applied_it() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    gateway.items().set_taken_down(item_id("i1"), true).await.unwrap();
    let shard = shard_for_id(Keyspace::Items, "i1");
    assert_eq!(BTreeSet::from_iter(polled_nodes(&fake)), BTreeSet::from_iter(fake.replica_nodes(shard)));
    assert!(gateway.items().get_item(item_id("i1")).await.unwrap().is_taken_down);
}

#[tokio::test]
async fn a_take_down_waits_for_a_reachable_lagging_replica_beyond_the_staleness_limit() {
    let fake = FakeCluster::new();
    let lagging = fake.replica_nodes(shard_for_id(Keyspace::Items, "i1"))[1];
    fake.state().lagging.insert(lagging);
    let slow = docent_gateway::GatewaySettings { staleness_ms_max: 1, write_deadline_ms: 60_000, ..settings() };
    let gateway = fake.gateway_with(slow);
    let take_down = gateway.items().set_taken_down(item_id("i1"), true);
    tokio::pin!(take_down);
    while polled_nodes(&fake).len() < 6 {
        let waited = tokio::time::timeout(std::time::Duration::from_millis(5), &mut take_down).await;
        assert!(waited.is_err(), "the take-down should not be acknowledged while a replica lags");
    }
    fake.state().lagging.clear();
    take_down.await.unwrap();
}

#[tokio::test]
async fn a_take_down_waits_for_a_node_that_has_not_opened_its_replica_yet() {
    let fake = FakeCluster::new();
    let starting = fake.replica_nodes(shard_for_id(Keyspace::Items, "i1"))[1];
    fake.state().not_serving.insert(starting);
    let gateway = fake.gateway_with(docent_gateway::GatewaySettings { staleness_ms_max: 60_000, ..settings() });
    let take_down = gateway.items().set_taken_down(item_id("i1"), true);
    tokio::pin!(take_down);
    while polled_nodes(&fake).len() < 6 {
        let waited = tokio::time::timeout(std::time::Duration::from_millis(5), &mut take_down).await;
        assert!(waited.is_err(), "the take-down should not be acknowledged before the replica has applied it");
    }
    fake.state().not_serving.clear();
    take_down.await.unwrap();
}

#[tokio::test]
async fn a_take_down_is_not_acknowledged_while_a_replica_may_show_the_item() {
    let fake = FakeCluster::new();
    let lagging = fake.replica_nodes(shard_for_id(Keyspace::Items, "i1"))[1];
    fake.state().lagging.insert(lagging);
    let error = fake.gateway().items().set_taken_down(item_id("i1"), true).await.unwrap_err();
    assert_eq!(
        error.kind,
        ErrorKind::Unknown,
        "the take-down is committed, but a replica may still serve the item: {error}"
    );
}

#[tokio::test]
async fn a_take_down_stops_waiting_for_a_replica_that_is_down_or_not_serving() {
    let fake = FakeCluster::new();
    let replicas = fake.state().metadata.collections.default_collection().shards[&shard_for_id(Keyspace::Items, "i1")]
        .replicas
        .clone();
    fake.state().down.insert(replicas[1].node);
    fake.state().not_serving.insert(replicas[2].node);
    fake.gateway().items().set_taken_down(item_id("i1"), true).await.unwrap();
}

#[tokio::test]
async fn an_imported_take_down_is_not_acknowledged_while_a_replica_may_show_the_item() {
    let fake = FakeCluster::new();
    let lagging = fake.replica_nodes(shard_for_id(Keyspace::Items, "i1"))[1];
    fake.state().lagging.insert(lagging);
    let state = |is_taken_down| item::ItemState {
        events: 9,
        ..item::ItemState::new(item::Item::stub(item_id("i1")), is_taken_down)
    };
    fake.gateway().imports().import_items(vec![state(false)], Vec::new(), false).await.unwrap();
    let error = fake.gateway().imports().import_items(vec![state(true)], Vec::new(), false).await.unwrap_err();
    assert_eq!(
        error.kind,
        ErrorKind::Unknown,
        "the take-down is committed, but a replica may still serve the item: {error}"
    );
}

#[tokio::test]
async fn a_batch_too_large_for_one_proposal_is_split() {
    let fake = FakeCluster::new();
    let shard = shard_for_id(Keyspace::Items, "i1");
    let large = |i: u32| {
        let id = item_id(&format!("large{i}"));
        item::Item { description: Some("d".repeat(16_000)), ..item::Item::stub(id) }
    };
    let is_in_shard = |item: &item::Item| shard_for_id(Keyspace::Items, item.item_id.as_str()) == shard;
    let items: Vec<item::Item> = (0..).map(large).filter(is_in_shard).take(200).collect();
    fake.gateway().items().put_items(items.clone()).await.unwrap();
    let put = |request: &ShardRequest| match request {
        ShardRequest::WriteItems { command: command::ItemCommand::Idempotent { command, .. }, .. } => {
            assert!(codec::encode(request).len() <= MAX_PROPOSAL_BYTES);
            let command::ItemCommand::Put { items, .. } = &**command else { return None };
            Some(items.clone())
        }
        _ => None,
    };
    let puts: Vec<_> = fake.requests(put).into_iter().map(|(_, items)| items).collect();
    assert_eq!(puts.len(), 2);
    assert_eq!(puts.concat(), items, "the items should be written in the client's order");
}

#[tokio::test]
async fn taking_down_or_deleting_an_unknown_item_is_not_found() {
    let gateway = FakeCluster::new().gateway();
    assert_eq!(gateway.items().set_taken_down(item_id("nothing"), true).await.unwrap_err().kind, ErrorKind::NotFound);
    assert_eq!(gateway.items().delete_item(item_id("nothing")).await.unwrap_err().kind, ErrorKind::NotFound);
    gateway.items().delete_item(item_id("i1")).await.unwrap();
    assert_eq!(gateway.items().get_item(item_id("i1")).await.unwrap_err().kind, ErrorKind::NotFound);
}

#[tokio::test]
async fn a_late_event_does_not_bring_a_deleted_item_back() {
    let fake = FakeCluster::new();
    // The gateway that receives the event has not seen the deletion.
    let gateway = fake.gateway();
    let other = fake.gateway();
    gateway.items().delete_item(item_id("i6")).await.unwrap();
    let event = EventInput { user_id: "ann".to_owned(), item_id: "i6".to_owned(), ..EventInput::default() };
    assert_eq!(other.events().ingest_events(vec![event], false).await.unwrap().results[0].outcome.name(), "accepted");
    assert_eq!(other.items().get_item(item_id("i6")).await.unwrap_err().kind, ErrorKind::NotFound);
}

#[tokio::test]
async fn a_deleted_item_is_neither_shown_nor_named_as_a_reason_though_the_model_has_it() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    // In the fake cluster, i1 and i2 appear as reasons, and i6 is a popular item.
    for id in ["i1", "i6"] {
        gateway.items().delete_item(item_id(id)).await.unwrap();
    }
    fake.state().is_scan_behind = true;
    let response = gateway
        .recommendations()
        .recommend(RecommendRequest { explain: true, ..request_for_user("ann", 50) })
        .await
        .unwrap();
    let popular = gateway.recommendations().recommend(most_popular(50)).await.unwrap();
    let shown: BTreeSet<&str> = response.items.iter().chain(&popular.items).map(|item| item.item_id.as_str()).collect();
    assert!(shown.len() > 50 && !shown.contains("i1") && !shown.contains("i6"), "{shown:?}");
    let reasons: BTreeSet<&str> =
        response.items.iter().flat_map(|item| &item.reasons).map(|reason| reason.item_id.as_str()).collect();
    assert_eq!(reasons, BTreeSet::from(["i2"]));
}

#[tokio::test]
async fn an_import_leaves_deleted_items_out_and_names_them() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    gateway.items().delete_item(item_id("i1")).await.unwrap();
    let state = |id| item::ItemState::new(item::Item::stub(item_id(id)), false);
    let items = || ["i1", "i2", "i3"].map(state).to_vec();
    assert_eq!(gateway.imports().import_items(items(), Vec::new(), false).await.unwrap(), [item_id("i1")]);
    assert_eq!(gateway.items().get_item(item_id("i1")).await.unwrap_err().kind, ErrorKind::NotFound);
    assert_eq!(gateway.imports().import_items(items(), Vec::new(), true).await.unwrap(), []);
    gateway.items().get_item(item_id("i1")).await.unwrap();
}

#[tokio::test]
async fn an_imported_item_with_events_but_no_record_stays_deleted() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    let event = || EventInput {
        user_id: "ann".to_owned(),
        item_id: "deleted at the source".to_owned(),
        ..EventInput::default()
    };
    assert_eq!(gateway.events().import_events(vec![event()]).await.unwrap().results[0].outcome.name(), "accepted");
    assert_eq!(
        fake.gateway().events().ingest_events(vec![event()], false).await.unwrap().results[0].outcome.name(),
        "accepted"
    );
    assert_eq!(gateway.items().get_item(item_id("deleted at the source")).await.unwrap_err().kind, ErrorKind::NotFound);
}
