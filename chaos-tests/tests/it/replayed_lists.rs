//! Tests that a cluster serves the lists that its training job evaluated.
//!
//! Nothing here depends on the clock. Requests name their time, no item is hidden for a limited time, and every trained
//! event is at the start of one of the live counts' coarsest buckets, so merging buckets never moves it.

use crate::support::{eventually, must};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::corpus::seeded_random;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_placement::hash::fingerprint;
use serde_json::{Value, json};
use std::cell::Cell;
use std::ops::Range;

const USERS: u32 = 96;
const TRADES: [&str; 4] = ["baking", "fishing", "painting", "sewing"];
const TRADE_COUNT: u32 = TRADES.len() as u32;
/// The items of the training events. An item or a user belongs to the trade of its number modulo [`TRADE_COUNT`].
const SOLD_ITEMS: Range<u32> = 0..32;
/// These are first bought in the held-out orders.
const NEW_ITEMS: Range<u32> = 32..36;
const ITEMS_WITHOUT_EVENTS: Range<u32> = 36..44;
const RECENTLY_PUBLISHED_ITEMS: Range<u32> = 32..40;
const LIST_LENGTH: usize = 20;
const MAX_REPEATS: usize = 5;

const DAY_MS: i64 = 86_400_000;
const BUCKET_MS: i64 = 28 * DAY_MS;
const LAST_ORDER_MS: i64 = 700 * BUCKET_MS;
/// The time of every held-out order. It continues the visit of those who ordered last.
const REQUEST_MS: i64 = LAST_ORDER_MS + 600_000;

/// Returns the ages of a user's orders, in buckets.
fn order_ages(user: u32) -> Range<i64> {
    match user / TRADE_COUNT % 4 {
        // A first visit is still going on. A job would replay some later visits as anonymous ones.
        0 => 0..1,
        // The history is so short that the user's attribute counts.
        1 => 1..2,
        _ => 1..6,
    }
}

/// Returns the goods of an order. They are of the user's trade, except in the oldest orders.
fn order(user: u32, age: i64) -> Vec<u32> {
    let mut items: Vec<u32> = SOLD_ITEMS.filter(|item| age > 3 || item % TRADE_COUNT == user % TRADE_COUNT).collect();
    items.sort_by_cached_key(|item| seeded_random("order", (user, age, item)));
    // With fewer items, the users on their first visit would be a burst of newcomers, which only serving discounts.
    items.truncate(if age == 0 { 7 } else { 3 });
    items
}

fn purchases(user: u32) -> Vec<String> {
    order_ages(user).flat_map(|age| order(user, age)).map(|item| item.to_string()).collect()
}

/// Returns an earlier purchase, which is always a candidate and so a sure hit, and another item of the user's trade.
fn held_out_order(user: u32) -> [u32; 2] {
    let other = if user.is_multiple_of(3) { NEW_ITEMS.start + user % TRADE_COUNT } else { order(user, -1)[0] };
    [order(user, order_ages(user).start)[0], other]
}

fn event(user: u32, item: impl ToString, event_type: &str, time_ms: i64) -> Value {
    json!({ "user_id": format!("u{user}"), "item_id": item.to_string(), "type": event_type, "timestamp": time_ms })
}

fn put_items_and_users(client: &NodeClient) {
    let mut schema = must(client.get("/v1/schema"));
    schema["types"]["purchase"]["hides"] = json!("never");
    schema["user_attributes"] = json!({ "trade": "text" });
    must(client.put("/v1/schema", &schema));

    let mut items = Vec::new();
    for number in 0..ITEMS_WITHOUT_EVENTS.end {
        let colour = ["red", "green", "blue", "black", "white"][number as usize % 5];
        let noun = ["box", "knife", "apron", "lamp", "stool", "basket", "glove"][number as usize % 7];
        let trade = TRADES[(number % TRADE_COUNT) as usize];
        let age_days = if RECENTLY_PUBLISHED_ITEMS.contains(&number) {
            RECENTLY_PUBLISHED_ITEMS.end - number
        } else {
            200 + number
        };
        items.push(json!({
            "item_id": number.to_string(),
            "title": format!("{colour} {noun}"),
            "categories": [trade],
            "published": REQUEST_MS - i64::from(age_days) * DAY_MS,
        }));
    }
    must(client.put("/v1/items", &json!({ "items": items })));

    let mut users = Vec::new();
    for (user, trade) in (0..USERS).zip(TRADES.iter().cycle()) {
        users.push(json!({ "user_id": format!("u{user}"), "attributes": { "trade": trade } }));
    }
    must(client.put("/v1/users", &json!({ "users": users })));
}

fn send_events(client: &NodeClient) {
    let mut events = Vec::new();
    for user in 0..USERS {
        for age in order_ages(user) {
            let time_ms = LAST_ORDER_MS - age * BUCKET_MS;
            events.extend(order(user, age).into_iter().map(|item| event(user, item, "purchase", time_ms)));
            events.push(event(user, "postage", "purchase", time_ms));
            if age == 2 {
                // A like hides its item. It is of another trade, so it is not in the held-out order.
                events.push(event(user, (user + 1) % SOLD_ITEMS.end, "like", time_ms));
            }
        }
        for (line, item) in held_out_order(user).into_iter().enumerate() {
            let mut held_out = event(user, item, "purchase", REQUEST_MS);
            held_out["event_id"] = json!(format!("held-out-{line}"));
            events.push(held_out);
        }
    }
    for batch in events.chunks(1_000) {
        assert!(client.ingest(batch).unwrap().iter().all(|outcome| outcome == "accepted"));
    }
}

/// Returns each user's list, asking the nodes in turn.
fn served_lists(cluster: &TestCluster) -> Vec<Vec<String>> {
    let clients: Vec<NodeClient> = (0..cluster.nodes.len()).map(|node| cluster.client(node)).collect();
    let mut lists = Vec::new();
    for (user, client) in (0..USERS).zip(clients.iter().cycle()) {
        let request =
            json!({ "user_id": format!("u{user}"), "n": LIST_LENGTH, "at": REQUEST_MS, "deadline_ms": 10_000 });
        lists.push(item_ids(&client.recommend_with(request).unwrap()));
    }
    lists
}

/// Computes what a job reports as `replay.checksum`. It has 48 bits, so a float holds it exactly.
fn checksum(lists: &[Vec<String>]) -> f64 {
    let mut sum = 0_u64;
    for list in lists {
        for (position, item_id) in (1..).zip(list) {
            sum = sum.wrapping_add(fingerprint(item_id).wrapping_mul(position));
        }
    }
    (sum % (1 << 48)) as f64
}

/// Checks that the lists could not be the same if a job left out a page rule or a part of the catalog.
fn check_rules_and_whole_catalog_matter(lists: &[Vec<String>]) {
    assert!(lists.iter().all(|list| list.len() == LIST_LENGTH));
    assert!(lists.iter().flatten().all(|item| item != "postage"));
    assert!(lists.iter().flatten().any(|item| ITEMS_WITHOUT_EVENTS.contains(&item.parse().unwrap())));
    let repeat_counts =
        (0..USERS).map(purchases).zip(lists).map(|(own, list)| list.iter().filter(|item| own.contains(item)).count());
    assert_eq!(repeat_counts.max(), Some(MAX_REPEATS));
}

#[test]
fn a_cluster_serves_the_lists_that_its_job_replayed() {
    let options = TestClusterOptions {
        coordinators: 1,
        // Each item shard proposes its own candidates, and a job proposes those of a single one.
        item_shards: 1,
        // A job replays neither the click model nor boosts, of which these requests have none.
        node_settings: "[serving]\ndisabled_scoring = [\"clicks\"]".to_owned(),
        ..TestClusterOptions::default()
    };
    let cluster = TestCluster::start(&options).unwrap();
    let client = cluster.client(0);
    put_items_and_users(&client);
    send_events(&client);

    // Without a refit, the version that goes live is the one that was replayed.
    cluster.run_cli(&["train", "--wait", "--force", "--no-refit", "--dim", "8", "--holdout", "0.1"]).unwrap();
    eventually("the version is live", || must(client.get("/v1/models"))["models"][0]["state"] == "live");
    let metrics = must(client.get("/v1/models"))["models"][0]["metrics"].take();
    assert_eq!(metrics["replay.checksum_lists"].as_f64(), Some(f64::from(USERS)), "{metrics}");
    let replayed = metrics["replay.checksum"].as_f64().unwrap();

    for user in 0..USERS {
        for line in 0..held_out_order(user).len() {
            must(client.delete(&format!("/v1/users/u{user}/events/held-out-{line}")));
        }
    }
    // The deletions take a moment to reach the live counts.
    let lists = Cell::new(Vec::new());
    eventually("the served lists have the job's checksum", || {
        let served = served_lists(&cluster);
        let is_equal = checksum(&served) == replayed;
        lists.set(served);
        is_equal
    });
    check_rules_and_whole_catalog_matter(&lists.take());
}
