//! Tests that shards receive only pseudonyms, and that only callers with the role for personal data get plain ids.

use crate::fake_cluster::*;
use crate::http::send;
use docent_gateway::Gateway;
use docent_gateway::data::events::EventInput;
use docent_gateway::identity::principal::Principal;
use docent_proto::internal::shard::ShardRequest;
use docent_transport::HandlerGroups;
use docent_types::api_key::Role;
use docent_types::import::{ItemUpdate, UpdateOptions, UserUpdate};
use docent_types::item::{ItemChange, ItemState};
use docent_types::listing::PageRequest;
use docent_types::schema::attribute::AttributeType;
use docent_types::user::User;
use docent_types::*;
use std::sync::Arc;

/// Every id in these requests contains `planted`.
const REQUESTS: &[(&str, &str, &str)] = &[
    (
        "POST",
        "/v1/events",
        r#"{"events":[{"user_id":"planted","event_id":"planted-1","session_id":"planted-2","item_id":"i1"}]}"#,
    ),
    ("PUT", "/v1/users", r#"{"users":[{"user_id":"planted"}]}"#),
    ("PUT", "/v1/users/planted", r#"{"blocks":["i1"]}"#),
    ("PATCH", "/v1/users/planted", r#"{"block":["i2"]}"#),
    ("PUT", "/v1/users/planted/consent", r#"{"collect":true,"recommend":true,"train":false}"#),
    ("GET", "/v1/users/planted", ""),
    ("GET", "/v1/users/planted/export", ""),
    ("GET", "/v1/users/planted/events?after=planted-1", ""),
    ("DELETE", "/v1/users/planted/events/planted-1", ""),
    ("POST", "/v1/users/planted/merge", r#"{"from":"planted-visitor"}"#),
    ("GET", "/v1/users/planted/recommendations?exclude_own=seller", ""),
    ("POST", "/v1/recommend", r#"{"user_id":"planted","item_ids":["i1"],"filter":"seller != 'planted-3'"}"#),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","boost":[{"filter":"seller in ['planted']","factor":2}]}"#),
    ("POST", "/v1/recommend:batch", r#"{"queries":[{"user_id":"planted"}]}"#),
    ("POST", "/v1/recommend:rows", r#"{"user_id":"planted","rows":[{"list":"popular"}]}"#),
    ("GET", "/v1/users/planted/buy-again", ""),
    ("GET", "/v1/onboarding?user_id=planted", ""),
    ("GET", "/v1/explain/planted/i1", ""),
    ("PUT", "/v1/items/i1", r#"{"attributes":{"seller":"planted"}}"#),
    ("PATCH", "/v1/items/i1", r#"{"attributes":{"seller":"planted"}}"#),
    ("DELETE", "/v1/users/planted", ""),
];

fn cluster_with_sellers() -> FakeCluster {
    let fake = FakeCluster::new();
    Arc::make_mut(&mut fake.state().metadata.collections.default_collection_mut().schema)
        .attributes
        .items
        .insert("seller".into(), AttributeType::User);
    fake
}

/// Checks the shard requests that the cluster has received since the previous check.
#[track_caller]
fn assert_sent_without_plain_id(fake: &FakeCluster, operation: &str) {
    let requests: Vec<(NodeId, ShardRequest)> = std::mem::take(&mut fake.state().request_log);
    assert!(!requests.is_empty(), "{operation} reached no shard");
    assert!(!format!("{requests:?}").contains("planted"), "{operation} sent {requests:?}");
}

async fn pseudonym_of_ann(gateway: &Gateway) -> UserId {
    gateway.with_pseudonyms(true).users().list_users(PageRequest::default()).await.unwrap().entries.remove(0).user_id
}

#[tokio::test]
async fn no_request_to_a_shard_holds_a_plain_id() {
    let fake = cluster_with_sellers();
    let gateway = fake.gateway();
    for (method, path, body) in REQUESTS {
        // The fake cluster cannot carry out all of these, so only what it receives matters.
        send(&gateway, method, path, *body).await;
        assert_sent_without_plain_id(&fake, &format!("{method} {path}"));
    }
}

#[tokio::test]
async fn no_import_or_conditional_write_sends_a_plain_id() {
    let fake = cluster_with_sellers();
    let gateway = fake.gateway();
    let user = User {
        user_id: user_id("planted"),
        merged_into: Some(user_id("planted-account")),
        merged: vec![user_id("planted-visitor")],
        ..gateway.users().get_user(user_id("ann")).await.unwrap()
    };
    let mut item: ItemState = gateway.items().get_item(item_id("i1")).await.unwrap();
    item.item.attributes.insert("seller".into(), "planted".into());
    let change = ItemChange { attributes: [("seller".into(), Some("planted".into()))].into(), ..Default::default() };
    fake.state().request_log.clear();

    // The fake cluster cannot carry out all of these, so their results are ignored.
    let _ = gateway.imports().import_users(vec![user.clone()], false).await;
    assert_sent_without_plain_id(&fake, "import_users");
    let update = UserUpdate {
        user,
        removed_attributes: Vec::new(),
        attribute_times_ms: Default::default(),
        max_valid_time_ms: None,
    };
    let _ = gateway.imports().import_user_updates(vec![update], UpdateOptions::default()).await;
    assert_sent_without_plain_id(&fake, "import_user_updates");
    let _ = gateway.imports().import_items(vec![item], Vec::new(), false).await;
    assert_sent_without_plain_id(&fake, "import_items");
    let update = ItemUpdate { item_id: item_id("i1"), change, take_down: false };
    let _ = gateway.imports().import_item_updates(vec![update], UpdateOptions::default(), None).await;
    assert_sent_without_plain_id(&fake, "import_item_updates");
    let event = EventInput { user_id: "planted".into(), item_id: "i1".into(), ..EventInput::default() };
    let _ = gateway.events().import_events(vec![event]).await;
    assert_sent_without_plain_id(&fake, "import_events");
    let _ = gateway.users().change_user_if_revision(user_id("planted"), Default::default(), 1).await;
    assert_sent_without_plain_id(&fake, "change_user_if_revision");
    let _ = gateway.users().delete_user_if_revision(user_id("planted"), 1).await;
    assert_sent_without_plain_id(&fake, "delete_user_if_revision");
}

#[tokio::test]
async fn a_pseudonym_names_its_user_but_no_echo_reveals_the_plain_id() {
    let fake = cluster_with_sellers();
    let personal = fake.gateway();
    let pseudonym = pseudonym_of_ann(&personal).await;
    assert!(pseudonym.as_str().starts_with(&format!("pseudonym:{}:", data_key().fingerprint())));
    let (alias, mut state) = user("alias", None);
    state.merged_into = Some(user_id("ann"));
    fake.state().users.insert(alias, state);

    let pseudonymous = personal.with_principal(Principal::with_roles(&[Role::Operate, Role::Catalog]));
    assert_eq!(personal.users().get_user(pseudonym.clone()).await.unwrap().user_id, pseudonym);
    let body = format!(r#"{{"attributes":{{"seller":"{pseudonym}"}}}}"#);
    assert_eq!(send(&personal, "PUT", "/v1/items/i1", body).await.0, 200);
    let item = pseudonymous.items().get_item(item_id("i1")).await.unwrap().item;
    assert_eq!(item.attributes["seller"], pseudonym.as_str());
    assert_eq!(personal.items().get_item(item_id("i1")).await.unwrap().item.attributes["seller"], "ann");

    let users = pseudonymous.users().list_users(PageRequest::default()).await.unwrap().entries;
    assert!(users.iter().any(|user| user.merged_into.as_ref() == Some(&pseudonym)), "{users:?}");
}

#[tokio::test]
async fn rules_that_would_need_or_store_a_plain_id_are_rejected() {
    let gateway = cluster_with_sellers().gateway();
    for (method, path, body, field) in [
        ("POST", "/v1/recommend", r#"{"user_id":"ann","filter":"seller starts_with 'a'"}"#, "filter"),
        ("PUT", "/v1/scenarios/home", r#"{"filter":"seller == 'ann'"}"#, "filter"),
        ("GET", "/v1/users/pseudonym:0000000000000000:AAAAAAAAAAAAAAAAAAAAAAAA", "", "user_id"),
    ] {
        let (status, response) = send(&gateway, method, path, body).await;
        assert_eq!(status, 400, "{path} {body}: {response}");
        assert!(response["error"]["field"].as_str().unwrap().ends_with(field), "{response}");
    }
}
