//! Tests that a page learns nothing about one customer, and that neither its claims nor stray ids decide anything.

use crate::browsers::BrowserTestCluster;
use crate::support::{eventually, must};
use docent_chaos::client::{NodeClient, item_ids};
use serde_json::{Value, json};

fn event(user_id: &str, item_id: &str, event_type: &str) -> Value {
    json!({ "user_id": user_id, "item_id": item_id, "type": event_type })
}

fn order(user_id: &str, order_id: &str, item_ids: [&str; 2]) -> [Value; 2] {
    item_ids
        .map(|item_id| json!({ "user_id": user_id, "item_id": item_id, "type": "purchase", "session_id": order_id }))
}

fn list(client: &NodeClient, request: Value) -> Vec<String> {
    item_ids(&must(client.post("/v1/recommend", &request)))
}

fn has(list: &[String], item_id: &str) -> bool {
    list.iter().any(|id| id == item_id)
}

fn put_catalog(shop: &BrowserTestCluster, ids: impl Iterator<Item = String>) {
    let items = Vec::from_iter(ids.map(|id| json!({ "item_id": id, "title": id })));
    must(shop.admin.put("/v1/items", &json!({ "items": items })));
}

#[test]
fn a_page_sees_only_what_two_customers_did_and_a_backend_sees_all() {
    let shop = BrowserTestCluster::start();
    let mut events = Vec::new();
    for number in 0..300 {
        let pair = [0, 1].map(|part| format!("i{}", number % 10 * 2 + part));
        events.extend(order(&format!("c{}", number % 150), &format!("o{number}"), [&pair[0], &pair[1]]));
    }
    events.extend(order("ada", "rare", ["mug", "medicine"]));
    // Many buy each of these, but only one customer has bought them together, and has done so twice.
    events.extend(["first", "second"].into_iter().flat_map(|order_id| order("ben", order_id, ["i0", "i7"])));
    shop.admin.ingest(&events).unwrap();
    shop.cluster.run_cli(&["train", "--wait"]).unwrap();
    for kind in ["bought_together", "similar", "popular"] {
        let window = if kind == "popular" { json!("1d") } else { Value::Null };
        must(shop.admin.put(&format!("/v1/scenarios/{kind}"), &json!({ "list": kind, "n": 50, "window": window })));
    }
    let page = shop.browser(&shop.create_key(&["--publishable"]));

    for scenario in ["bought_together", "similar"] {
        let row = |client, item_id| list(client, json!({ "scenario": scenario, "item_id": item_id }));
        eventually("the page gets a common pair", || has(&row(&page, "i0"), "i1"));
        for (item_id, private_id) in [("mug", "medicine"), ("i0", "i7")] {
            assert!(has(&row(&shop.admin, item_id), private_id), "{scenario} {item_id}");
            assert!(!has(&row(&page, item_id), private_id), "{scenario} {item_id}");
        }
    }
    let popular = |client| list(client, json!({ "scenario": "popular" }));
    eventually("the likes are counted", || has(&popular(&shop.admin), "medicine") && has(&popular(&page), "i0"));
    assert!(!has(&popular(&page), "medicine"));
    let for_basket = list(&page, json!({ "item_ids": ["mug"], "n": 3 }));
    assert!(for_basket.len() == 3 && !has(&for_basket, "medicine"), "{for_basket:?}");
}

#[test]
fn the_claims_of_a_page_do_not_change_the_goal() {
    let shop = BrowserTestCluster::start();
    put_catalog(&shop, (0..20).map(|number| format!("i{number}")));
    let page = shop.browser(&shop.create_key(&["--publishable"]));
    let mut views = Vec::new();
    for user in 0..100 {
        views.extend((0..6).map(|step| event(&format!("u{user}"), &format!("i{}", (user + step) % 20), "view")));
    }
    // The backend has seen these visitors, so they are no newcomers.
    for visitor in 0..10 {
        views.push(event(&format!("publishable:v{visitor}"), "i0", "view"));
        let likes = (0..8).map(|step| event(&format!("v{visitor}"), &format!("i{}", visitor + step), "like"));
        must(page.post("/v1/events", &json!({ "events": Vec::from_iter(likes) })));
    }
    shop.admin.ingest(&views).unwrap();
    eventually("the claims are stored", || shop.events_of("publishable:v9").len() == 9);

    let output = shop.cluster.run_cli(&["train", "--wait"]).unwrap();
    let models = must(shop.admin.get("/v1/models")).to_string();
    let goal = models.split("goal: ").nth(1).and_then(|rest| rest.split(['"', ';']).next()).unwrap();
    assert!(goal.contains("view"), "{goal}: {output}");
}

#[test]
fn an_id_that_only_events_name_is_listed_only_without_a_whole_catalog() {
    let shop = BrowserTestCluster::start();
    let mut events = Vec::new();
    for user in 0..30 {
        let item_ids = ["undefined".to_owned(), format!("i{}", user % 10), format!("i{}", (user + 1) % 10)];
        events.extend(item_ids.iter().map(|item_id| event(&format!("u{user}"), item_id, "view")));
    }
    shop.admin.ingest(&events).unwrap();
    shop.cluster.run_cli(&["train", "--wait"]).unwrap();
    let paths =
        ["/v1/popular?n=50", "/v1/trending?n=50", "/v1/items/i1/similar?n=50", "/v1/users/new/recommendations?n=50"];
    let showing = || paths.iter().filter(|path| has(&item_ids(&must(shop.admin.get(path))), "undefined")).count();
    eventually("a partial catalog hides nothing", || showing() == paths.len());

    put_catalog(&shop, (0..10).map(|number| format!("i{number}")));
    eventually("a whole catalog hides the stray id", || showing() == 0);
    put_catalog(&shop, std::iter::once("undefined".to_owned()));
    eventually("the catalog has the id", || showing() == paths.len());
}
