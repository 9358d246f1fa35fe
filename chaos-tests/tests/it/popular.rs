//! Tests popularity: each user counts once per item, recent likes weigh more, windows roll, rising items trend, and
//! the counts stay correct after deletions and restarts.

use crate::support::{eventually, must, start_cluster, start_single_node};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const MINUTES_PER_DAY: u64 = 24 * 60;

fn event(user: &str, item: &str, kind: &str, days_ago: u64) -> Value {
    event_minutes_ago(user, item, kind, days_ago * MINUTES_PER_DAY)
}

fn event_minutes_ago(user: &str, item: &str, kind: &str, minutes_ago: u64) -> Value {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    json!({ "user_id": user, "item_id": item, "type": kind, "timestamp": now - minutes_ago * 60_000 })
}

/// Returns the likes of `count` users who have no other events.
fn likes_of_new_users(item: &str, count: usize, minutes_ago: u64) -> Vec<Value> {
    (0..count)
        .map(|user| event_minutes_ago(&format!("{item}-{minutes_ago}-{user}"), item, "like", minutes_ago))
        .collect()
}

fn popular(client: &NodeClient, query: &str) -> Vec<String> {
    item_ids(&client.get(&format!("/v1/popular?{query}")).unwrap().1)
}

/// Waits until the query returns the expected items. Popularity counts are recomputed only every few seconds.
fn wait_for_popular(client: &NodeClient, query: &str, expected: &[&str]) {
    let start = Instant::now();
    while popular(client, query) != expected {
        assert!(start.elapsed() < Duration::from_secs(60), "{query}: {:?}, not {expected:?}", popular(client, query));
        std::thread::sleep(Duration::from_millis(50)); // between polls of other processes
    }
}

#[test]
fn popularity_counts_users_and_not_events() {
    let mut cluster = start_cluster();
    let client = cluster.client(0);
    for (item, category) in [("liked", "tea"), ("loud", "tea"), ("old", "tools"), ("mud", "tools"), ("new", "tools")] {
        assert_eq!(client.put(&format!("/v1/items/{item}"), &json!({ "categories": [category] })).unwrap().0, 200);
    }
    let mut events: Vec<Value> = (0..500).map(|_| event("crawler", "loud", "like", 0)).collect();
    events.extend((0..3).map(|user| event(&format!("u{user}"), "liked", "like", 0)));
    events.extend((0..4).map(|user| event(&format!("o{user}"), "old", "like", 40)));
    events.extend((0..8).map(|user| event(&format!("d{user}"), "mud", "dislike", 0)));
    client.ingest(&events).unwrap();
    wait_for_popular(&client, "n=10", &["liked", "old", "loud", "new", "mud"]);
    for node in 0..3 {
        let client = cluster.client(node);
        wait_for_popular(&client, "window=7d", &["liked", "loud"]);
        wait_for_popular(&client, "window=6w&category=tools", &["old"]);
        wait_for_popular(&client, "category=tea", &["liked", "loud"]);
    }
    let cli_output = cluster.run_cli(&["popular", "--window", "7d", "--category", "tea"]).unwrap();
    assert!(cli_output.contains("liked") && !cli_output.contains("old"), "{cli_output}");
    for (query, field) in [("window=7", "window"), ("window=0d", "window"), ("category=", "category")] {
        let (status, body) = client.get(&format!("/v1/popular?{query}")).unwrap();
        assert_eq!((status, body["error"]["field"].as_str()), (400, Some(field)), "{body}");
    }

    // An item that is deleted and recreated regains its popularity.
    cluster.run_cli(&["items", "delete", "liked"]).unwrap();
    assert_eq!(client.put("/v1/items/liked", &json!({ "title": "Back" })).unwrap().0, 200);
    // A follower may serve the list, and applies the write a moment after it is acknowledged.
    wait_for_popular(&client, "n=1", &["liked"]);
    eventually("the item has its events", || client.get("/v1/items/liked").unwrap().1["events"] == 3);

    // Deleted events no longer count, and restarting the whole cluster does not change the ranking.
    cluster.run_cli(&["users", "delete-events", "u0", "--item", "liked"]).unwrap();
    cluster.run_cli(&["users", "erase", "u1"]).unwrap();
    cluster.run_cli(&["users", "erase", "crawler"]).unwrap();
    let after = ["old", "liked", "loud", "new", "mud"];
    wait_for_popular(&client, "n=10", &after);
    cluster.kill_all_and_restart().unwrap();
    assert_eq!(popular(&cluster.client(1), "n=10"), after);
}

/// Returns the ids and scores of a list, or none after an error.
fn scores(client: &NodeClient, path: &str) -> Vec<(String, f64)> {
    let (_, response) = client.get(path).unwrap();
    let items = response["items"].as_array().into_iter().flatten();
    items.map(|item| (item["id"].as_str().unwrap().to_owned(), item["score"].as_f64().unwrap())).collect()
}

fn wait_for_scores(client: &NodeClient, path: &str, expected: &[(&str, f64)]) {
    let expected: Vec<(String, f64)> = expected.iter().map(|(id, score)| ((*id).to_owned(), *score)).collect();
    eventually(&format!("{path} gives {expected:?}"), || scores(client, path) == expected);
}

#[test]
fn windows_roll_down_to_an_hour_and_trending_items_are_those_that_rise() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let mut events = likes_of_new_users("morning", 5, 3 * 60);
    events.extend(likes_of_new_users("just-in", 2, 5));
    events.extend(likes_of_new_users("last-night", 3, 23 * 60));
    events.extend(likes_of_new_users("yesterday", 4, 25 * 60));
    for day in 0..6 {
        // The steady item is the most popular of the day, but a little less so than before.
        events.extend(likes_of_new_users("steady", if day == 0 { 40 } else { 50 }, day * MINUTES_PER_DAY + 12 * 60));
        events.extend(
            (0..9).map(|user| event_minutes_ago(&format!("fan{user}"), "habit", "like", day * MINUTES_PER_DAY + 120)),
        );
    }
    client.ingest(&events).unwrap();
    let last_day = [("steady", 40.0), ("habit", 9.0), ("morning", 5.0), ("last-night", 3.0), ("just-in", 2.0)];
    for node in 0..3 {
        let client = cluster.client(node);
        wait_for_scores(&client, "/v1/popular?window=1h", &[("just-in", 2.0)]);
        wait_for_scores(&client, "/v1/popular?window=24h", &last_day);
        wait_for_scores(&client, "/v1/popular?window=1d", &last_day);
        wait_for_scores(&client, "/v1/trending", &[("morning", 2.5), ("last-night", 1.5), ("just-in", 1.0)]);
    }

    must(client.put("/v1/scenarios/now", &json!({ "window": "1h" })));
    wait_for_scores(&client, "/v1/popular?scenario=now", &[("just-in", 2.0)]);
    wait_for_scores(&client, "/v1/popular?scenario=now&window=1d", &last_day);
    assert_eq!(client.put("/v1/scenarios/never", &json!({ "window": "0h" })).unwrap().0, 400);
    for command in ["popular", "trending"] {
        let output = cluster.run_cli(&[command, "--window", "1h"]).unwrap();
        assert!(output.contains("just-in") && !output.contains("morning"), "{output}");
    }

    // So few users change that the leaders reread only these: a repeat, a dislike after a like, and an erasure.
    let changes = [event("morning-180-0", "morning", "like", 0), event("just-in-5-0", "just-in", "dislike", 0)];
    client.ingest(&changes).unwrap();
    cluster.run_cli(&["users", "erase", "last-night-1380-0"]).unwrap();
    for node in 0..3 {
        let client = cluster.client(node);
        wait_for_scores(&client, "/v1/popular?window=1h", &[("morning", 1.0)]);
        let last_day = [("steady", 40.0), ("habit", 9.0), ("morning", 5.0), ("last-night", 2.0)];
        wait_for_scores(&client, "/v1/popular?window=1d", &last_day);
    }
}

#[test]
fn an_item_is_recommended_only_between_its_availability_and_expiry_times() {
    let mut cluster = start_cluster();
    let file = cluster.dir().join("items.csv");
    let rows = "item_id,title,published,expires_at\nfilm,Next Year,2131-01-01,\nnews,Old News,2009-01-01,2009-02-01\nbook,Book,2009-01-01,\n";
    std::fs::write(&file, rows).unwrap();
    let output = cluster.run_cli_unchecked(&["import", "items", file.to_str().unwrap()]).unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(printed.contains("not available yet") && printed.contains("no longer available"), "{printed}");
    let client = cluster.client(0);
    let likes: Vec<Value> = ["film", "news", "book"].map(|item| event("u1", item, "like", 0)).to_vec();
    client.ingest(&likes).unwrap();
    cluster.run_cli(&["train", "--dim", "4", "--holdout", "0", "--wait"]).unwrap();
    let available_items = |cluster: &TestCluster, node: usize| {
        let client = cluster.client(node);
        let mut available_items = [popular(&client, "n=10"), item_ids(&client.recommend("somebody", 10).unwrap())];
        available_items.iter_mut().for_each(|ids| ids.sort());
        assert_eq!(available_items[0], available_items[1]);
        available_items[0].clone()
    };
    assert_eq!(available_items(&cluster, 1), ["book"]);
    let soon = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64 + 3_000;
    assert_eq!(client.patch("/v1/items/film", &json!({ "available_from": soon })).unwrap().0, 200);
    assert_eq!(client.patch("/v1/items/book", &json!({ "expires_at": soon })).unwrap().0, 200);
    wait_for_popular(&client, "n=10", &["film"]);
    cluster.kill_all_and_restart().unwrap();
    assert_eq!(available_items(&cluster, 2), ["film"]);
    let (status, body) = client.patch("/v1/items/film", &json!({ "expires_at": soon })).unwrap();
    assert_eq!((status, body["error"]["field"].as_str()), (400, Some("expires_at")), "{body}");
}

#[test]
fn the_live_version_gives_popular_items_the_memory_that_its_job_has_chosen() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    // Every day has its own story, which 20 new visitors read besides an article. The oldest story ran for two days.
    let mut events = Vec::new();
    for visitor in 0..220 {
        let user = format!("u{visitor}");
        let story = format!("story-{}", (visitor / 20).min(9));
        let minutes_ago = 10 + visitor * MINUTES_PER_DAY / 20;
        events.push(event_minutes_ago(&user, &story, "like", minutes_ago + 1));
        events.push(event_minutes_ago(&user, &format!("article-{}", visitor % 50), "like", minutes_ago));
    }
    client.ingest(&events).unwrap();
    wait_for_popular(&client, "n=1", &["story-9"]);
    let summary = cluster.run_cli(&["train", "--algorithm", "blend", "--dim", "4", "--wait", "--force"]).unwrap();
    assert!(summary.contains("half-life"), "{summary}");
    wait_for_popular(&client, "n=1", &["story-0"]);
}

#[test]
fn best_sellers_follow_the_imported_orders_of_each_store() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let mut orders = "order_id,customer_id,sku,quantity,price,created_at,store_code\n".to_owned();
    let mut views = Vec::new();
    for order in 0..400 {
        let (kind, store) = if order < 280 { ("coat", "north") } else { ("swimsuit", "south") };
        let item = if order % 4 == 0 { "sock" } else { kind };
        orders += &format!("{store}-{order},c{order},{item},1,20,2024-05-01 10:00:00,{store}\n");
        let mut view = event(&format!("c{order}"), "showpiece", "view", 0);
        view["timestamp"] = json!(1_714_000_000_000_u64);
        views.push(view);
    }
    client.ingest(&views).unwrap();
    let file = cluster.dir().join("orders.csv");
    std::fs::write(&file, orders).unwrap();
    cluster.run_cli(&["import", "csv", file.to_str().unwrap()]).unwrap();
    wait_for_popular(&client, "n=4", &["coat", "sock", "swimsuit", "showpiece"]);

    let request = json!({ "user_id": "stranger", "n": 1, "context": { "store_code": "south" } });
    eventually("a new visitor gets the market's best seller", || {
        item_ids(&must(client.post("/v1/recommend", &request))) == ["swimsuit"]
    });
    for item in ["coat", "swimsuit"] {
        must(
            client
                .patch(&format!("/v1/items/{item}"), &json!({ "store_code": "south", "attributes": { "price": 20 } })),
        );
    }
    wait_for_popular(&client, "store=south", &["swimsuit", "coat"]);
}
