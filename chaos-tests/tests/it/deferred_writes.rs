//! Tests that events which share a log entry get the outcomes that they would get alone.

use crate::support::{must, start_single_node};
use docent_chaos::client::NodeClient;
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
