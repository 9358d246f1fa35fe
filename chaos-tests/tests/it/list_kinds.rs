//! Tests the lists of a shop on a cluster: bought together, buy again, similar items for a user, rows, and `at`.

use crate::guide;
use crate::support::{eventually, must, start_cluster};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::corpus::seeded_random;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 86_400_000;

#[test]
fn the_guide_to_the_questions_of_a_shop_works_as_written() {
    guide::run(
        "docs/list-kinds.md",
        &[
            ("shop", &["version 1 is live"], &["rejected:"]),
            ("together", &["1 ┆ card", r#""id":"pegs""#], &[]),
            ("again", &["1 ┆ milk", "2 ┆ salt", "only 2 of 10 items"], &["│ 3 ┆"]),
            ("viewed", &["┆ tent-"], &["milk"]),
            ("history", &["1 ┆ tent-4", "because of"], &["failed"]),
            ("similar", &["┆ camera-", "┆ similar"], &["milk"]),
            ("rows", &["buy-again:", "1 ┆ milk", "1 ┆ pegs", r#""results":[{"answer""#], &["failed", r#""error""#]),
            ("ancillary", &[], &["warning"]),
            ("at", &["│ 3 ┆"], &["warning"]),
        ],
    );
}

fn event(user: &str, item: &str, event_type: &str, timestamp_ms: i64) -> Value {
    json!({ "user_id": user, "item_id": item, "type": event_type, "timestamp": timestamp_ms })
}

/// Each visitor compares five of eight models. Every third buys one, with its accessory in the same order.
fn comparison_events(now_ms: i64) -> Vec<Value> {
    let mut events = Vec::new();
    for number in 0..120 {
        let user = format!("visitor-{number}");
        let (kind, accessory) = [("camera", "card"), ("printer", "ink")][number as usize % 2];
        let start_ms = now_ms - (1 + number % 19) * DAY_MS;
        for view in 0..5 {
            let model = format!("{kind}-{}", (number / 2 + view) % 8);
            events.push(event(&user, &model, "view", start_ms + view * MINUTE_MS));
        }
        if number % 3 == 0 {
            for item in [&format!("{kind}-{}", number / 2 % 8), accessory] {
                events.push(event(&user, item, "purchase", start_ms + 10 * MINUTE_MS));
            }
        }
    }
    events
}

/// Returns the goods of a customer. The first three are bought every week, and each of the other eight once.
fn goods_of(customer: u32) -> Vec<String> {
    let mut goods: Vec<u32> = (0..20).map(|good| customer % 2 * 20 + good).collect();
    goods.sort_by_key(|good| seeded_random("goods", [customer, *good]));
    goods[..11].iter().map(|good| format!("good-{good}")).collect()
}

fn weekly_orders(now_ms: i64) -> Vec<Value> {
    let mut events = Vec::new();
    for customer in 0..120 {
        let goods = goods_of(customer);
        for week in 0..8 {
            let timestamp_ms = now_ms - (8 - week as i64) * 7 * DAY_MS;
            for good in goods[..3].iter().chain([&goods[3 + week]]) {
                events.push(event(&format!("customer-{customer}"), good, "purchase", timestamp_ms));
            }
        }
    }
    events
}

/// Everybody looks at the plain boot, and at four boots of their own colour.
fn boot_views(now_ms: i64) -> Vec<Value> {
    let mut events = Vec::new();
    for colour in ["red", "black"] {
        for number in 0..32 {
            let user = format!("{colour}-fan-{number}");
            let start_ms = now_ms - (1 + number % 19) * DAY_MS;
            events.push(event(&user, "boot", "view", start_ms));
            for view in 1..5 {
                let boot = format!("{colour}-boot-{}", (number + view) % 8);
                events.push(event(&user, &boot, "view", start_ms + view * MINUTE_MS));
            }
        }
    }
    events
}

fn list(client: &NodeClient, path: &str) -> Vec<String> {
    item_ids(&must(client.get(path)))
}

#[test]
fn the_lists_of_a_shop_are_right_and_obey_blocks_consent_and_merges() {
    let cluster = start_cluster();
    let client = &cluster.client(0);
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
    for events in [comparison_events(now_ms), weekly_orders(now_ms), boot_views(now_ms)] {
        client.ingest(&events).unwrap();
    }
    eventually("all items exist", || {
        client.get("/v1/popular?n=100").is_ok_and(|(status, body)| status == 200 && item_ids(&body).len() == 75)
    });
    check_weekly_goods_come_first(client);

    cluster.run_cli(&["train", "--wait"]).unwrap();
    eventually("the model serves every item shard", || {
        let response = must(client.get("/v1/users/customer-0/recommendations"));
        response["model"]["version"] == 1 && response["coverage"]["degraded"] == json!([])
    });
    check_weekly_goods_come_first(client);
    check_bought_together(client);
    check_similar_items_follow_the_taste(client);
    check_rows(client);
    check_the_stated_time_shows_no_unavailable_item(client, now_ms);
    check_buy_again_restrictions(client, now_ms);

    let mut schema = must(client.get("/v1/schema"));
    schema["anonymity_threshold"] = json!(3);
    must(client.put("/v1/schema", &schema));
    eventually("a version with a lower threshold shows no orders", || {
        let response = must(client.get("/v1/items/printer-1/bought-together"));
        item_ids(&response).is_empty() && response["warnings"].to_string().contains("train again")
    });
}

fn check_weekly_goods_come_first(client: &NodeClient) {
    let mut weekly_count = 0;
    for customer in 0..40 {
        let goods = goods_of(customer);
        let ids = list(client, &format!("/v1/users/customer-{customer}/buy-again?n=20&backfill=true"));
        assert_eq!(BTreeSet::from_iter(&ids), BTreeSet::from_iter(&goods));
        weekly_count += ids[..3].iter().filter(|id| goods[..3].contains(id)).count();
    }
    assert!(weekly_count >= 90, "{weekly_count} of the 120 first places have weekly goods");
}

fn check_bought_together(client: &NodeClient) {
    assert_eq!(list(client, "/v1/items/camera-1/bought-together"), ["card"]);
    assert!(list(client, "/v1/items/camera-1/similar?n=1")[0].starts_with("camera-"));
    assert!(list(client, "/v1/items/boot/bought-together").is_empty());

    let cart = json!({ "list": "bought_together", "item_ids": ["camera-1", "printer-1"], "user_id": "picky" });
    assert_eq!(item_ids(&must(client.post("/v1/recommend", &cart))).len(), 2);
    must(client.put("/v1/users/picky/blocks", &json!({ "item_ids": ["card"] })));
    assert_eq!(item_ids(&must(client.post("/v1/recommend", &cart))), ["ink"]);
}

fn check_similar_items_follow_the_taste(client: &NodeClient) {
    for colour in ["red", "black"] {
        let ids = list(client, &format!("/v1/items/boot/similar?n=2&user_id={colour}-fan-0"));
        assert!(ids.len() == 2 && ids.iter().all(|id| id.starts_with(colour)), "{colour}: {ids:?}");
    }

    let plain = list(client, "/v1/items/boot/similar?n=9");
    let restrictions = json!({ "consent": { "recommend": false }, "block": [plain[0]] });
    must(client.patch("/v1/users/red-fan-0", &restrictions));
    let restricted = list(client, "/v1/items/boot/similar?n=8&user_id=red-fan-0");
    assert_eq!(restricted, list(client, &format!("/v1/items/boot/similar?n=8&exclude_ids={}", plain[0])));
}

fn check_rows(client: &NodeClient) {
    let rows = json!([
        { "list": "buy_again", "n": 3 },
        { "list": "similar", "item_ids": ["no-such-item"] },
        { "n": 20, "include_seen": true },
        { "list": "popular", "n": 100, "include_seen": true },
    ]);
    must(client.put("/v1/users/customer-1/blocks", &json!({ "item_ids": ["boot"] })));
    let page = must(client.post("/v1/recommend:rows", &json!({ "user_id": "customer-1", "rows": rows })));
    let results = &page["results"];
    assert_eq!(results[1]["error"]["kind"], "not_found", "{page}");

    let lists = [0, 2, 3].map(|row| item_ids(&results[row]["answer"]));
    assert_eq!(lists.each_ref().map(Vec::len), [3, 20, 51], "{page}");
    let distinct = BTreeSet::from_iter(lists.concat());
    assert!(distinct.len() == 74 && !distinct.contains("boot"), "{page}");
}

fn check_the_stated_time_shows_no_unavailable_item(client: &NodeClient, now_ms: i64) {
    must(client.patch("/v1/items/camera-7", &json!({ "available_from": now_ms + DAY_MS })));
    let path = format!("/v1/users/visitor-2/recommendations?n=100&at={}", now_ms + 2 * DAY_MS);
    eventually("the unreleased item is left out", || {
        let ids = list(client, &path);
        ids.len() > 50 && !ids.contains(&"camera-7".to_owned())
    });
}

fn check_buy_again_restrictions(client: &NodeClient, now_ms: i64) {
    let goods = goods_of(2);
    client
        .ingest(&[event("customer-2", &goods[0], "dislike", now_ms), event("guest", "ink", "purchase", now_ms)])
        .unwrap();
    must(client.put("/v1/users/customer-2/blocks", &json!({ "item_ids": [goods[1]] })));
    must(client.post(&format!("/v1/items/{}:take-down", goods[2]), &json!({})));
    must(client.post("/v1/users/customer-2/merge", &json!({ "from": "guest" })));
    let expected: BTreeSet<String> = goods[3..].iter().cloned().chain(["ink".to_owned()]).collect();
    assert_eq!(BTreeSet::from_iter(list(client, "/v1/users/guest/buy-again?n=20")), expected);

    must(client.patch("/v1/users/customer-2", &json!({ "consent": { "recommend": false } })));
    assert!(list(client, "/v1/users/customer-2/buy-again").is_empty());
}
