//! Tests that events which share a log entry get the outcomes that they would get alone.

use crate::experiments::poll_until;
use crate::support::{eventually, must, start_cluster, start_single_node};
use docent_chaos::client::NodeClient;
use docent_chaos::leaders::{fetch_replica_gauges, led_groups, shard_name};
use docent_runtime::{Clock, SystemClock};
use serde_json::{Value, json};

fn send_deferred(client: &NodeClient, events: &[&Value]) -> Vec<Value> {
    let response = must(client.post("/v1/events", &json!({ "events": events, "defer": true })));
    response["results"].as_array().unwrap().iter().map(|result| result["outcome"].clone()).collect()
}

#[test]
fn deferred_events_obey_opt_outs_and_deletions() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let [mut of_ann, of_bob] = ["ann", "bob"].map(|user| json!({ "event_id": "e", "user_id": user, "item_id": "i" }));
    must(client.put("/v1/users/bob/consent", &json!({ "collect": false, "recommend": true, "train": true })));
    assert_eq!(send_deferred(&client, &[&of_bob, &of_ann]), ["not_collected", "accepted"]);

    must(client.delete("/v1/users/ann/events/e"));
    assert_eq!(send_deferred(&client, &[&of_ann]), ["erased"], "a retry must not bring the event back");
    of_ann["timestamp"] = json!(SystemClock::default().now_ms() + 1_000);
    assert_eq!(send_deferred(&client, &[&of_ann]), ["accepted"], "with a later time of its own, it is a new event");
}

#[test]
fn deferred_impressions_count_once_although_their_leader_is_killed() {
    const VISITOR_COUNT: usize = 8;
    const ITEMS: [&str; 3] = ["desk", "lamp", "sofa"];

    let mut cluster = start_cluster();
    let leads_user_shard = |node: &usize| {
        let gauges = fetch_replica_gauges(&cluster.client(*node)).unwrap();
        led_groups(&gauges).into_iter().any(|group| shard_name(group) == "users/0")
    };
    let leader = poll_until(|| (0..3).find(leads_user_shard), Option::is_some).unwrap();
    let client = cluster.client((leader + 1) % 3);
    client.ingest(&ITEMS.map(|item| json!({ "user_id": "ann", "item_id": item }))).unwrap();
    let list = poll_until(
        || must(client.post("/v1/recommend", &json!({ "user_id": "ben" }))),
        |list| list["items"][0].is_object(),
    );

    let report_one_by_one = |visitor: usize| {
        for count in 1..=ITEMS.len() {
            let seen = json!({ "user_id": visitor, "recommendation_id": list["recommendation_id"], "item_ids": ITEMS[..count] });
            eventually("the report is acknowledged", || {
                let (_, body) = client.post("/v1/events", &json!({ "impressions": [seen], "defer": true })).unwrap();
                matches!(body["results"][0]["outcome"].as_str(), Some("accepted" | "duplicate"))
            });
        }
    };
    std::thread::scope(|scope| {
        for visitor in 0..VISITOR_COUNT {
            scope.spawn(move || report_one_by_one(visitor));
        }
        eventually("the first round is stored", || client.get("/v1/users/0").unwrap().0 == 200);
        cluster.nodes[leader].kill().unwrap();
    });
    poll_until(
        || client.get("/v1/results").unwrap().1,
        |results| results["total"]["impressions"] == VISITOR_COUNT * ITEMS.len(),
    );
}
