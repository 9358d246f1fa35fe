//! Tests that hidden values stay hidden from a later tenant and from a page.

use super::{create_collection, delete_collection, run_cli_in, small_cluster_options};
use crate::support::must;
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};

#[test]
fn a_later_collection_with_the_same_name_refuses_the_pseudonyms_of_the_earlier_one() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    create_collection(&cluster, "shop").ingest(&[json!({ "user_id": "ada", "item_id": "lamp" })]).unwrap();
    let event: Value =
        serde_json::from_str(&run_cli_in(&cluster, "shop", &["export", "events", "--pseudonymous"])).unwrap();
    let path = format!("/v1/users/{}", event["user_id"].as_str().unwrap());
    let client = cluster.client(0).with_collection("shop");
    must(client.put(&path, &json!({})));

    for request in [json!({ "name": "shop" }), json!({ "name": "shop", "pseudonym_scope": "default" })] {
        delete_collection(&cluster, "shop");
        must(cluster.client(0).post("/v1/collections", &request));
        assert_eq!(client.put(&path, &json!({})).unwrap().0, 400, "{request}");
    }
}

#[test]
fn a_page_cannot_weigh_its_own_scores_against_a_formula() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    let backend = cluster.client(0);
    must(backend.put("/v1/items/lamp", &json!({ "attributes": { "margin": 3 } })));
    must(backend.put("/v1/scenarios/search", &json!({ "boost_formula": "margin" })));
    let key = must(backend.post("/v1/keys", &json!({ "kind": "publishable" })));
    let page = backend.with_key(key["secret"].as_str());

    let mut request = json!({ "user_id": "visitor", "candidates": ["lamp"], "candidate_scores": [1] });
    must(page.post("/v1/recommend", &request));
    request["scenario"] = json!("search");
    must(backend.post("/v1/recommend", &request));
    assert_eq!(page.post("/v1/recommend", &request).unwrap().0, 403);
}
