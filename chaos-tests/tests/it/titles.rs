//! Checks the look-up of items by the words of their titles. No model is trained.

use crate::support::{eventually, must};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};

fn start_with_mugs(nodes: usize, replication: usize) -> TestCluster {
    let options = TestClusterOptions {
        nodes,
        replication,
        coordinators: 1,
        user_shards: 1,
        item_shards: 2,
        ..TestClusterOptions::default()
    };
    let cluster = TestCluster::start(&options).unwrap();
    let titles = ["Glue mug", "Blue mugs", "Large blue mug", "Blue mug"];
    let items: Vec<Value> =
        (0..20).map(|number| json!({ "item_id": format!("{number:02}"), "title": titles[number / 5] })).collect();
    must(cluster.client(0).put("/v1/items", &json!({ "items": items })));
    cluster
}

/// Returns the ids of all matches, which it reads in pages of three.
fn find(client: &NodeClient, title: &str) -> String {
    let path = format!("/v1/items?title={title}&limit=3");
    let mut page = must(client.get(&path));
    let mut ids = Vec::new();
    loop {
        ids.extend(page["items"].as_array().unwrap().iter().map(|item| item["item_id"].as_str().unwrap().to_owned()));
        let Some(cursor) = page["next_cursor"].as_str() else { return ids.join(" ") };
        page = must(client.get(&format!("{path}&cursor={cursor}")));
    }
}

#[test]
fn matches_follow_writes_and_keep_their_order_after_a_split_and_a_failover() {
    let mut cluster = start_with_mugs(3, 3);
    let client = cluster.client(0);
    assert_eq!(find(&client, "blue+mug"), "15 16 17 18 19 10 11 12 13 14 05 06 07 08 09 00 01 02 03 04");

    must(client.patch("/v1/items/15", &json!({ "title": "Toy Story (1995)" })));
    must(client.put("/v1/items/new", &json!({ "title": "Mug, blue" })));
    must(client.delete("/v1/items/16"));
    let expected = "17 18 19 new 10 11 12 13 14 05 06 07 08 09 00 01 02 03 04";
    assert_eq!(find(&client, "blue+mug"), expected);
    must(client.post("/v1/items/15:take-down", &json!({})));
    assert_eq!(must(client.get("/v1/items?title=toy+s"))["items"][0]["is_taken_down"], true);
    let table = cluster.run_cli(&["items", "list", "--title", "sotry to"]).unwrap();
    assert!(table.contains("Toy Story") && !table.contains("mug"), "{table}");

    cluster.run_cli(&["shards", "split", "items", "--wait"]).unwrap();
    assert_eq!(find(&client, "blue+mug"), expected);
    cluster.nodes[1].kill().unwrap();
    eventually("all shards have a leader", || client.get("/v1/items?title=mug").unwrap().0 == 200);
    assert_eq!(find(&client, "blue+mug"), expected);
}

#[test]
fn a_bad_request_or_a_missing_shard_is_an_error() {
    let mut cluster = start_with_mugs(2, 1);
    let client = cluster.client(0);
    let page = must(client.get("/v1/items?title=mug&limit=1"));
    let foreign_cursor = format!("blue&cursor={}", page["next_cursor"].as_str().unwrap());
    for query in ["", "mug&prefix=1", "mug&limit=0", &"a".repeat(257), &foreign_cursor] {
        assert_eq!(client.get(&format!("/v1/items?title={query}")).unwrap().0, 400, "{query}");
    }

    cluster.nodes[1].kill().unwrap();
    let (status, body) = client.get("/v1/items?title=mug").unwrap();
    assert!(matches!(status, 503 | 504) && body.to_string().contains("shard items/"), "{status}: {body}");
}
