//! Checks what `docs/reference/failures.md` says that clients and operators see while two of three nodes are down.

use crate::support::{eventually, must};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};

/// Shortens the wait of a write for a leader, which is ten seconds by default.
const NODE_SETTINGS: &str = "[gateway]\nwrite_deadline_ms = 2000\n";

fn like(event_id: &str) -> Value {
    json!({ "event_id": event_id, "user_id": "ann", "item_id": "dune", "type": "like" })
}

/// Returns true if the event was stored, now or by an earlier attempt.
fn is_acknowledged(client: &NodeClient, event_id: &str) -> bool {
    client.ingest(&[like(event_id)]).is_ok_and(|outcomes| outcomes == ["accepted"] || outcomes == ["duplicate"])
}

fn has_complete_list(client: &NodeClient) -> bool {
    client
        .recommend("ben", 1)
        .is_ok_and(|list| item_ids(&list) == ["dune"] && list["coverage"]["degraded"] == json!([]))
}

#[test]
fn the_last_of_three_nodes_serves_no_items_and_stores_nothing_until_a_second_returns() {
    let mut cluster = TestCluster::start(&TestClusterOptions {
        coordinators: 1,
        user_shards: 1,
        item_shards: 1,
        node_settings: NODE_SETTINGS.to_owned(),
        ..TestClusterOptions::default()
    })
    .unwrap();
    let survivor = cluster.client(0);
    eventually("the first event is stored", || is_acknowledged(&survivor, "before"));
    eventually("the item is recommended", || has_complete_list(&survivor));

    cluster.nodes[1].kill().unwrap();
    cluster.nodes[2].kill().unwrap();

    // A replica keeps serving items for `serving.refuse_after_ms`, and then stops for as long as it has no leader.
    eventually("popular items are refused", || survivor.get("/v1/popular").unwrap().0 == 503);
    for path in ["/v1/popular", "/v1/trending", "/v1/items/dune/similar", "/v1/items/dune"] {
        let (status, body) = survivor.get(path).unwrap();
        assert_eq!((status, &body["error"]["kind"]), (503, &json!("unavailable")), "{path}: {body}");
    }

    let list = must(survivor.get("/v1/users/ben/recommendations"));
    assert_eq!(list["items"], json!([]), "{list}");
    assert_eq!(list["coverage"]["degraded"][0]["kind"], "user_state", "{list}");
    assert!(list["warnings"][0].as_str().unwrap().contains("the list is empty"), "{list}");

    let (status, body) = survivor.post("/v1/events", &json!({ "events": [like("during")] })).unwrap();
    let is_refused = status == 503 && body["error"]["kind"] == "unavailable";
    let is_unknown = status == 200 && body["results"][0]["outcome"] == "unknown";
    assert!(is_refused || is_unknown, "{status}: {body}");

    assert_eq!(survivor.get("/healthz").unwrap().0, 200);
    assert!(!survivor.is_ready());
    eventually("the status names the problem", || {
        let output = cluster.run_cli_unchecked(&["status"]).unwrap();
        output.status.code() == Some(3) && String::from_utf8_lossy(&output.stdout).contains("cannot accept writes")
    });

    cluster.nodes[1].start().unwrap();
    eventually("the event is stored after all", || is_acknowledged(&survivor, "during"));
    eventually("the item is recommended again", || has_complete_list(&survivor));
    assert_eq!(survivor.ingest(&[like("before")]).unwrap(), ["duplicate"], "an acknowledged event was lost");
}
