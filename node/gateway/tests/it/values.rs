//! The JSON form of values: positions, ids and attributes.

use crate::http::send;
use crate::world::*;
use serde_json::json;

#[tokio::test]
async fn the_position_of_an_event_counts_from_one() {
    let gateway = FakeCluster::new().gateway();
    let body = json!({"events": [
        {"user_id": "ann", "item_id": "i1", "position": 1},
        {"user_id": "ann", "item_id": "i1", "position": 0},
    ]});
    let (_, response) = send(&gateway, "POST", "/v1/events", body.to_string()).await;
    assert_eq!(response["results"][0]["outcome"], "accepted");
    let error = &response["results"][1]["error"];
    assert_eq!(error["field"], "events[1].position");
    assert!(error["message"].as_str().unwrap().contains("count from 1"), "{error}");
}
