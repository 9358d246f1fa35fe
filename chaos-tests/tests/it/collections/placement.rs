//! Tests that a collection's replicas follow the nodes, and that it outlives the coordinators.

use super::{create_collection, small_cluster_options};
use crate::support::{eventually, must};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::TestCluster;
use serde_json::json;

fn has_problem(client: &NodeClient, text: &str) -> bool {
    must(client.get("/v1/cluster"))["problems"].to_string().contains(text)
}

#[test]
fn a_collection_that_is_created_while_a_node_is_down_survives_the_coordinators_and_gets_all_its_replicas() {
    let mut cluster = TestCluster::start(&small_cluster_options(3)).unwrap();
    let operator = cluster.client(0);
    cluster.nodes[2].kill().unwrap();
    eventually("the node is marked as down", || has_problem(&operator, "member_down"));
    let shop = create_collection(&cluster, "shop");
    let events = [json!({ "event_id": "e1", "user_id": "ada", "item_id": "lamp" })];
    assert_eq!(shop.ingest(&events).unwrap(), ["accepted"]);
    must(shop.put("/v1/scenarios/home", &json!({ "n": 5 })));
    eventually("the missing replica is reported", || has_problem(&operator, "collection shop: shard users/0@1"));

    cluster.coordinators[0].kill().unwrap();
    cluster.coordinators[0].wipe_data().unwrap();
    cluster.nodes[2].start().unwrap();
    let returned = cluster.client(2).with_collection("shop");
    eventually("the node learns of the collection from the others", || {
        returned.get("/v1/scenarios/home").is_ok_and(|(status, _)| status == 200)
    });

    cluster.coordinators[0].run_coordinator_recovery().unwrap();
    cluster.coordinators[0].start().unwrap();
    eventually("both shards have three replicas", || {
        let status = must(shop.get("/v1/cluster"));
        status["shards"].as_array().unwrap().iter().all(|shard| shard["nodes"].as_array().unwrap().len() == 3)
    });
    assert_eq!(returned.ingest(&events).unwrap(), ["duplicate"]);
}
