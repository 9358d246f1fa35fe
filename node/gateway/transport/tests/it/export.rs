//! Tests that an export is either complete or ends with an error.

use crate::fake_cluster::*;
use docent_gateway::data::events::EventInput;
use docent_transport::HandlerGroups;
use docent_types::rules::BusinessRules;
use docent_types::*;
use futures::TryStreamExt;

fn five_items() -> BusinessRules {
    BusinessRules { n: Some(5), ..BusinessRules::default() }
}

#[tokio::test]
async fn every_item_and_vector_is_exported_once() {
    let gateway = FakeCluster::new().gateway();
    let pages: Vec<_> = gateway.exports().export_items().await.unwrap().try_collect().await.unwrap();
    assert_eq!((pages.len(), pages.iter().map(Vec::len).sum::<usize>()), (4, 60));
    let pages: Vec<_> =
        gateway.exports().export_vectors(Keyspace::Items, 0).await.unwrap().try_collect().await.unwrap();
    assert!(pages.iter().all(|page| page.version == VERSION));
    assert_eq!(pages.iter().map(|page| page.vectors.len()).sum::<usize>(), 60);
}

#[tokio::test]
async fn exported_recommendations_equal_those_of_online_queries() {
    let fake = FakeCluster::new();
    fake.state().users.extend((0..700).map(|i| user(&format!("u{i}"), Some(vec![1.0, i as f32]))));
    let mut opted_out = user("opted-out", None);
    opted_out.1.consent.recommend = false;
    fake.state().users.extend([user("blank", None), user("publishable:passer-by", None), opted_out]);
    let gateway = fake.gateway();
    let pages: Vec<_> = gateway
        .recommendations()
        .export_recommendations(five_items(), None, false)
        .await
        .unwrap()
        .try_collect()
        .await
        .unwrap();
    let users: Vec<_> = pages.into_iter().flat_map(|page| page.users).collect();
    assert_eq!(users.len(), 702, "expected ann, 700 other users and the one without events");
    assert!(users.iter().all(|list| list.user_id.as_str() != "opted-out"));
    for list in users.iter().step_by(97) {
        let response = gateway.recommendations().recommend(request_for_user(list.user_id.as_str(), 5)).await.unwrap();
        assert_eq!(list.item_ids, response.items.into_iter().map(|item| item.item_id).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn an_export_of_recommendations_fails_if_a_shard_is_missing() {
    let fake = FakeCluster::new();
    fake.state().unavailable_shards.insert(shard_for_id(Keyspace::Items, "i0"));
    let pages = fake
        .gateway()
        .recommendations()
        .export_recommendations(five_items(), None, false)
        .await
        .unwrap()
        .try_collect::<Vec<_>>()
        .await;
    assert_eq!(pages.unwrap_err().kind, ErrorKind::Unavailable);
}

#[tokio::test]
async fn without_a_live_model_there_are_no_recommendations_to_export() {
    let fake = FakeCluster::new();
    fake.state().metadata.collections.default_collection_mut().live = None;
    let error = fake.gateway().recommendations().export_recommendations(five_items(), None, false).await.err().unwrap();
    assert_eq!(error.kind, ErrorKind::NotFound);
}

#[tokio::test]
async fn exports_beyond_the_limit_are_rejected_until_one_ends() {
    let gateway = FakeCluster::new().gateway_with(docent_gateway::GatewaySettings { exports_max: 1, ..settings() });
    let first = gateway.exports().export_items().await.unwrap();
    assert_eq!(gateway.exports().export_items().await.err().unwrap().kind, ErrorKind::Overloaded);
    drop(first);
    assert!(gateway.exports().export_items().await.is_ok());
}

#[tokio::test]
async fn events_of_an_export_bring_back_neither_a_deleted_item_nor_an_erased_user() {
    let fake = FakeCluster::new();
    let event = |user_id: &str, item_id: &str| EventInput {
        event_id: Some(item_id.into()),
        user_id: user_id.into(),
        item_id: item_id.into(),
        ..Default::default()
    };
    let events = vec![event("ann", "i1"), event("ann", "deleted"), event("erased", "i1")];
    let results = fake.gateway().events().import_events(events).await.unwrap().results;
    let outcomes: Vec<&str> = results.iter().map(|result| result.outcome.name()).collect();
    assert_eq!(outcomes, ["accepted", "accepted", "not_collected"]);
    assert!(
        !fake.state().items.contains_key(&item_id("deleted")) && !fake.state().users.contains_key(&user_id("erased"))
    );
}
