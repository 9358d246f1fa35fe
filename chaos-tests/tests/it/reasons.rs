//! Tests that every kind of list has reasons, and that a reason names the item that raised its row.

use crate::support::{eventually, must, start_single_node};
use docent_chaos::client::NodeClient;
use serde_json::{Value, json};

const PAIRS: [[&str; 2]; 4] = [["tent", "mat"], ["rod", "hook"], ["kettle", "mug"], ["pen", "ink"]];

/// Loads goods that are bought in pairs, a bag that everybody views, and books that nobody has read. Everything has the
/// same currency.
fn load_shop(client: &NodeClient) {
    let mut items = Vec::new();
    for id in PAIRS.as_flattened().iter().chain(&["bag"]) {
        items.push(json!({ "item_id": id, "title": id.to_uppercase(), "attributes": { "currency": "EUR" } }));
    }
    for (id, author) in [("solaris", "Lem"), ("fiasco", "Lem"), ("emma", "Austen")] {
        items.push(json!({ "item_id": id, "title": id, "attributes": { "author": author, "currency": "EUR" } }));
    }
    must(client.put("/v1/items", &json!({ "items": items })));

    let mut events = Vec::new();
    for user in 0..40 {
        for id in PAIRS[user % PAIRS.len()] {
            events.push(json!({ "user_id": format!("u{user}"), "item_id": id, "type": "purchase" }));
        }
    }
    for user in 0..40 {
        events.push(json!({ "user_id": format!("u{user}"), "item_id": "bag", "type": "view" }));
    }
    client.ingest(&events).unwrap();
}

/// Returns the row of an item in the explained list for `request`, or null.
fn row(client: &NodeClient, mut request: Value, id: &str) -> Value {
    request["explain"] = json!(true);
    request["n"] = json!(20);
    request["deadline_ms"] = json!(30_000);
    let response = client.recommend_with(request).unwrap();
    let rows = response["items"].as_array().unwrap();
    assert!(rows.iter().all(|row| row["main_reason"]["text"].is_string()), "{response}");
    rows.iter().find(|row| row["id"] == id).cloned().unwrap_or_default()
}

#[test]
fn every_kind_of_list_says_what_raised_each_row() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    load_shop(&client);
    cluster.run_cli(&["train", "--algorithm", "hybrid", "--dim", "4", "--wait"]).unwrap();
    let purchases = ["tent", "rod", "solaris"].map(|id| json!({ "user_id": "ada", "item_id": id, "type": "purchase" }));
    client.ingest(&purchases).unwrap();
    eventually("the likes are counted", || {
        row(&client, json!({ "list": "popular" }), "mug")["main_reason"]["kind"] == "popular"
    });

    let ada = json!({ "user_id": "ada" });
    let cart = json!({ "list": "bought_together", "item_ids": ["tent", "pen"] });
    for (request, id, expected) in [
        (&ada, "mat", "Bought together with TENT"),
        (&ada, "hook", "Bought together with ROD"),
        (&ada, "fiasco", "Same author as solaris"),
        (&ada, "bag", "Popular"),
        (&cart, "mat", "Bought together with TENT"),
        (&cart, "ink", "Bought together with PEN"),
        (&json!({ "user_id": "ada", "candidates": ["tent"] }), "tent", "Bought before"),
        (&json!({ "user_id": "ada", "list": "buy_again" }), "rod", "Bought before"),
        (&json!({ "user_id": "ada", "pins": [{ "item_id": "emma", "position": 1 }] }), "emma", "Featured"),
        (&json!({ "list": "similar", "item_ids": ["solaris"] }), "fiasco", "Same author as solaris"),
        (&json!({ "user_id": "stranger" }), "emma", "No specific reason"),
    ] {
        let row = row(&client, request.clone(), id);
        assert_eq!(row["main_reason"]["text"], expected, "{request}: {row}");
    }

    assert_eq!(row(&client, ada, "bag")["reasons"].as_array().map_or(0, Vec::len), 0, "everybody gets the bag");

    let full = row(&client, json!({ "item_ids": ["tent", "rod", "pen"] }), "mat");
    let reduced = row(&client, json!({ "item_ids": ["rod", "pen"] }), "mat");
    let [reason] = &full["reasons"].as_array().unwrap()[..] else { panic!("expected one reason: {full}") };
    let score_drop = full["score"].as_f64().unwrap() - reduced["score"].as_f64().unwrap();
    assert_eq!(reason["item_id"], "tent");
    assert!((reason["contribution"].as_f64().unwrap() - score_drop).abs() < 0.05, "{full} {reduced}");

    // A page gets the main reason, which names only the attributes of its key.
    for (attribute, expected) in [("author", "Same author as solaris"), ("price", "Similar to solaris")] {
        let key = json!({ "kind": "publishable", "attributes": ["docent.reason", attribute] });
        let (_, created) = client.post("/v1/keys", &key).unwrap();
        let browser = client.with_key(Some(created["secret"].as_str().unwrap()));
        eventually("a page gets the reason", || {
            let (_, list) = browser.get("/v1/items/solaris/similar?explain=true").unwrap();
            assert!(!list.to_string().contains("contribution"), "{list}");
            let mut rows = list["items"].as_array().into_iter().flatten();
            rows.any(|row| row["id"] == "fiasco" && row["main_reason"]["text"] == expected)
        });
        must(browser.post("/v1/recommend", &json!({ "user_id": "visitor", "explain": true })));
    }

    assert!(cluster.run_cli(&["bought-together", "pen", "--explain"]).unwrap().contains("Bought together with PEN"));
    let question = json!({ "item_id": "pen", "request": { "list": "bought_together", "item_ids": ["pen", "rod"] } });
    assert_eq!(must(client.post("/v1/explain", &question))["message"], "it is in the cart that the list is for");
    assert!(cluster.run_cli(&["popular", "--explain"]).unwrap().contains("Popular"));
    assert!(must(client.get("/v1/onboarding?explain=true"))["items"][0]["main_reason"].is_object());
    assert!(must(client.get("/v1/popular"))["items"][0].get("main_reason").is_none());
}
