//! Tests that a collection's limits hold, say what to do, and leave other collections alone.

use super::{create_collection, run_cli_in, small_cluster_options};
use crate::support::{eventually, must};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};

fn set_limits(cluster: &TestCluster, limits: &Value) {
    must(cluster.client(0).patch("/v1/collections/shop", &json!({ "limits": limits })));
}

/// Sends the same events on every call, and returns the status and the body of the response.
fn send_likes(client: &NodeClient, user: &str, count: usize) -> (u16, Value) {
    let like = |number| json!({ "event_id": format!("e{number}"), "user_id": user, "item_id": "cup", "type": "like" });
    client.post("/v1/events", &json!({ "events": (0..count).map(like).collect::<Vec<_>>() })).unwrap()
}

#[test]
fn a_full_collection_takes_only_restrictions_until_it_has_room_again() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    let shop = create_collection(&cluster, "shop");
    set_limits(&cluster, &json!({ "stored_bytes": 10_000 }));
    assert_eq!(send_likes(&shop, "hoarder", 500).0, 200);
    eventually("the collection is full", || send_likes(&shop, "ann", 1).0 == 429);

    let (_, refusal) = shop.put("/v1/items", &json!({ "items": [{ "item_id": "mug" }] })).unwrap();
    for report in [refusal, must(shop.get("/v1/cluster"))] {
        assert!(report.to_string().contains("set-limits shop --stored-bytes"), "{report}");
    }
    assert!(must(shop.get("/v1/collections/shop"))["usage"]["stored_bytes"].as_u64().unwrap() > 10_000);
    assert_eq!(send_likes(&cluster.client(0), "ann", 1).0, 200);
    must(shop.put("/v1/users/ben/consent", &json!({ "collect": false, "train": false, "recommend": false })));
    must(shop.put("/v1/users/ben/blocks", &json!({ "item_ids": ["cup"] })));
    must(shop.patch("/v1/items/cup", &json!({ "attributes": { "stock": "0" } })));
    must(shop.post("/v1/items/cup:take-down", &json!({})));
    let row = |store| json!({ "item_id": "cup", "store_code": format!("s{store}"), "attributes": { "shelf": "x".repeat(150) } });
    assert_eq!(shop.patch("/v1/items", &json!({ "items": Vec::from_iter((0..900).map(row)) })).unwrap().0, 429);
    let blocks = Vec::from_iter((0..9_000).map(|number| format!("item-{number}")));
    assert_eq!(shop.put("/v1/users/ben/blocks", &json!({ "item_ids": blocks })).unwrap().0, 429);

    set_limits(&cluster, &json!({ "stored_bytes": 1_000_000 }));
    eventually("the higher limit applies", || send_likes(&shop, "ann", 1).0 == 200);
    set_limits(&cluster, &json!({ "stored_bytes": 10_000 }));
    eventually("the lower limit applies", || send_likes(&shop, "ann", 1).0 == 429);
    must(shop.delete("/v1/users/hoarder"));
    eventually("the erasure has made room", || send_likes(&shop, "ann", 1).0 == 200);
}

#[test]
fn requests_and_models_beyond_a_collections_limits_are_refused() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    let shop = create_collection(&cluster, "shop");
    assert_eq!(send_likes(&shop, "ann", 1).0, 200);
    set_limits(&cluster, &json!({ "model_bytes": 1 }));
    run_cli_in(&cluster, "shop", &["train", "--algorithm", "graph", "--holdout", "0"]);
    eventually("the job names the limit", || must(shop.get("/v1/jobs")).to_string().contains("limit model_bytes"));
    assert_eq!(must(shop.get("/v1/models"))["models"], json!([]));

    set_limits(&cluster, &json!({ "requests_per_second": 1 }));
    eventually("a request is refused", || {
        let (status, body) = shop.get("/v1/items").unwrap();
        status == 429 && body.to_string().contains("set-limits shop --requests-per-second")
    });
    must(shop.delete("/v1/users/ann"));
    must(shop.post("/v1/items/cup:take-down", &json!({})));
    for _ in 0..3 {
        must(cluster.client(0).get("/v1/items"));
        must(shop.get("/v1/collections/shop"));
    }
}

#[test]
fn large_scenarios_of_one_collection_do_not_stop_a_revocation() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    let tenant = create_collection(&cluster, "tenant");
    let leaked = must(tenant.post("/v1/keys", &json!({ "roles": ["admin"] })));
    let scenario = json!({ "window": "0".repeat(500_000) + "1d" });
    for number in 1..=8 {
        must(tenant.put(&format!("/v1/scenarios/s{number}"), &scenario));
    }

    let (status, body) = tenant.put("/v1/scenarios/s9", &scenario).unwrap();
    assert_eq!(status, 409);
    assert!(body.to_string().contains("bytes of metadata"), "{body}");

    must(tenant.delete(&format!("/v1/keys/{}", leaked["key"]["id"].as_str().unwrap())));
    assert_eq!(tenant.with_key(leaked["secret"].as_str()).get("/v1/users").unwrap().0, 401);
}

#[test]
fn pages_cannot_use_up_the_stored_bytes_of_the_backend() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    let shop = create_collection(&cluster, "shop");
    set_limits(&cluster, &json!({ "stored_bytes": 10_000 }));
    must(shop.put("/v1/items/cup", &json!({})));
    let key = must(shop.post("/v1/keys", &json!({ "kind": "publishable" })));
    let page = shop.with_key(key["secret"].as_str());
    let views = json!({ "events": vec![json!({ "user_id": "visitor", "item_id": "cup" }); 100] });
    eventually("the page is refused", || page.post("/v1/events", &views).unwrap().0 == 429);
    assert_eq!(send_likes(&shop, "ann", 1).0, 200);
}
