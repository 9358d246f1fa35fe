//! Tests on a cluster that content finds items without events, whatever the form of their words.

use crate::browsers::now_ms;
use crate::experiments::poll_until;
use crate::support::must;
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};

const HOUR_MS: i64 = 3_600_000;
/// The id prefix and the title of each kind of item that has events.
const ESTABLISHED_KINDS: [(&str, &str); 3] =
    [("camera", "Kamera"), ("printer", "Drucker"), ("lamp", "Schreibtischlampe")];

fn start_cluster() -> TestCluster {
    let options = TestClusterOptions { nodes: 1, coordinators: 1, replication: 1, ..TestClusterOptions::default() };
    TestCluster::start(&options).unwrap()
}

/// Adds four items of each kind. Each shares its adjective with items of the other kinds.
fn add_department(client: &NodeClient, kinds: &[&str]) {
    let mut items = Vec::new();
    for kind in kinds {
        for (number, adjective) in ["small", "large", "light", "classic"].iter().enumerate() {
            let title = format!("{adjective} {kind}");
            items.push(json!({ "item_id": format!("{kind}-{number}"), "title": title, "categories": [kind] }));
        }
    }
    must(client.put("/v1/items", &json!({ "items": items })));
}

/// Adds eight items of each established kind, and users who view items of one kind.
fn add_established_items(client: &NodeClient) {
    let mut items = Vec::new();
    let mut events = Vec::new();
    for (kind, title) in ESTABLISHED_KINDS {
        items.extend((0..8).map(|number| json!({ "item_id": format!("{kind}-{number}"), "title": title })));
        for user in 0..30 {
            for step in 0..4 {
                let item = format!("{kind}-{}", (user + step) % 8);
                events.push(view(&format!("{kind}-fan-{user}"), &item, user + 100 * step));
            }
        }
    }
    must(client.put("/v1/items", &json!({ "items": items })));
    client.ingest(&events).unwrap();
}

fn view(user: &str, item: &str, hours_ago: i64) -> Value {
    json!({ "user_id": user, "item_id": item, "type": "view", "timestamp": now_ms() - hours_ago * HOUR_MS })
}

/// Waits until a response consists of three items of one kind.
fn expect_three_of_kind(kind: &str, request: impl Fn() -> Value) {
    poll_until(|| item_ids(&request()), |ids| ids.len() == 3 && ids.iter().all(|id| id.starts_with(kind)));
}

fn expect_similar_items(client: &NodeClient, item: &str, kind: &str) {
    expect_three_of_kind(kind, || must(client.get(&format!("/v1/items/{item}/similar?n=3"))));
}

#[test]
fn a_catalog_without_events_serves_similar_items_baskets_and_first_clicks() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    add_department(&client, &["kettle", "tent", "violin"]);
    cluster.run_cli(&["train", "--wait"]).unwrap();

    expect_similar_items(&client, "tent-0", "tent");
    expect_three_of_kind("violin", || client.recommend_with(json!({ "item_ids": ["violin-1"], "n": 3 })).unwrap());
    client.ingest(&[view("first", "violin-0", 0)]).unwrap();
    expect_three_of_kind("violin", || client.recommend("first", 3).unwrap());

    cluster.run_cli(&["train", "--wait"]).unwrap();
    expect_similar_items(&client, "tent-0", "tent");
}

#[test]
fn the_items_of_a_new_department_match_each_other_whether_they_arrive_before_or_after_the_training() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    add_established_items(&client);
    add_department(&client, &["kettle", "tent", "violin"]);
    cluster.run_cli(&["train", "--wait", "--force"]).unwrap();
    expect_similar_items(&client, "tent-0", "tent");

    add_department(&client, &["canoe", "sofa"]);
    expect_similar_items(&client, "sofa-0", "sofa");
}

#[test]
fn compound_inflected_and_accented_words_find_items_of_their_kind() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    add_established_items(&client);
    cluster.run_cli(&["train", "--wait", "--force"]).unwrap();

    for (title, kind) in
        [("Digitalkamera", "camera"), ("Laserdrucker", "printer"), ("Schreibtischlampen", "lamp"), ("KÁMÉRA", "camera")]
    {
        must(client.put("/v1/items/new", &json!({ "title": title })));
        expect_similar_items(&client, "new", kind);
    }
}
