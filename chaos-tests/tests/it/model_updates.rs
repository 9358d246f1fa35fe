//! Tests that a cluster trains without a command as its coordinator's clock moves on, and which retrainings go live.

use crate::support::{eventually, must, start_single_node};
use docent_chaos::test_cluster::TestClusterOptions;
use docent_chaos::test_cluster::backend::LocalBackend;
use docent_checker::{FaultBackend, FaultKind, InjectionResult};
use docent_types::DAY_MS;
use serde_json::{Value, json};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

#[test]
fn a_collection_trains_its_first_model_without_a_command() {
    let options = TestClusterOptions { nodes: 1, coordinators: 1, replication: 1, ..TestClusterOptions::default() };
    let mut backend = LocalBackend::start(&options).unwrap();
    if let Err(reason) = backend.check_support(FaultKind::ClockJump) {
        println!("SKIPPED: {reason}");
        return;
    }
    let client = backend.cluster().client(0);
    let events: Vec<Value> = (0..300)
        .map(|index| json!({ "user_id": format!("u{}", index / 5), "item_id": format!("i{}", index % 20), "type": "like" }))
        .collect();
    client.ingest(&events).unwrap();
    assert_eq!(must(client.get("/v1/cluster"))["model_updates"], "daily");

    // The coordinator may learn of the events only after a jump, and then waits for another day.
    for _ in 0..20 {
        let jump = backend.inject(&"clock-jump coordinator-1 +86400000ms".parse().unwrap(), 7);
        assert!(matches!(jump, InjectionResult::Injected { .. }), "{jump}");
        std::thread::sleep(Duration::from_secs(1));
        if must(client.get("/v1/jobs"))["jobs"][0].is_object() {
            break;
        }
    }
    eventually("the first job has succeeded", || must(client.get("/v1/jobs"))["jobs"][0]["state"] == "succeeded");
}

const TASTES: u64 = 5;

/// Returns a day's likes of 400 users. `choose_item` gets a user's taste and a random number.
fn likes_of_day(day: i64, count: i64, choose_item: impl Fn(u64, u64) -> u64) -> Vec<Value> {
    let mut events = Vec::new();
    for number in 0..count {
        let mut hasher = DefaultHasher::new();
        (day, number).hash(&mut hasher);
        let user = hasher.finish() % 400;
        let item = choose_item(user % TASTES, hasher.finish() >> 32);
        let timestamp = (20_000 + day) * DAY_MS + number * DAY_MS / count;
        events.push(json!({
            "user_id": format!("u{user}"), "item_id": format!("i{item}"), "type": "like", "timestamp": timestamp,
        }));
    }
    events
}

#[test]
fn a_retraining_goes_live_when_a_season_begins_but_not_after_a_day_of_shuffled_items() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let train = || cluster.run_cli(&["train", "--algorithm", "graph", "--wait"]);
    for day in 0..40 {
        let likes = likes_of_day(day, 100, |taste, random| taste + TASTES * (random % 30));
        client.ingest(&likes).unwrap();
    }
    // The seasonal items have sold before, but the evaluated model does not know that they now sell best.
    let seasonal_item = |taste: u64, random: u64| taste + TASTES * (30 + random % 2);
    client.ingest(&likes_of_day(-1, 40, seasonal_item)).unwrap();
    client.ingest(&likes_of_day(40, 300, seasonal_item)).unwrap();
    train().unwrap();
    client.ingest(&likes_of_day(41, 150, seasonal_item)).unwrap();
    let printed = train().unwrap();
    assert!(printed.contains("version 2 is live") && printed.contains("is not clearly broken"), "{printed}");

    for batch in likes_of_day(42, 8_000, |_, random| random % 160).chunks(1_000) {
        client.ingest(batch).unwrap();
    }
    let refusal = train().unwrap_err().to_string();
    assert!(refusal.contains("version 3 is staged and not live"), "{refusal}");
    let comparison = must(client.get("/v1/models"))["models"][2]["comparison"].to_string();
    assert!(comparison.contains("check the item ids"), "{comparison}");
    let status = must(client.get("/v1/cluster"));
    assert!(status["live_version"] == 2 && status["problems"].to_string().contains("held_back"), "{status}");
}
