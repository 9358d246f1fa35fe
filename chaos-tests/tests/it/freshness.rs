//! Checks that a like, block, take-down, opt-out or erasure acknowledged by one node applies to the next response of
//! every other node.

use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::json;
use std::time::{Duration, Instant};

/// Uses five nodes, so that the node that takes a write and the node that is queried rarely host the same replicas.
#[test]
fn a_write_acknowledged_by_one_node_applies_to_the_next_response_of_every_other() {
    let cluster = TestCluster::start(&TestClusterOptions {
        nodes: 5,
        coordinators: 1,
        coordinator_settings: "auto_balance = false".to_owned(),
        ..TestClusterOptions::default()
    })
    .unwrap();
    cluster
        .run_cli(&["import", "generated", "--users", "400", "--items", "300", "--events", "12000", "--seed", "11"])
        .unwrap();
    cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "16", "--epochs", "3", "--force", "--wait"]).unwrap();
    let clients: Vec<NodeClient> = (0..5).map(|i| cluster.client(i)).collect();
    make_every_event_hide(&clients[0]);
    let users = exported_users(&cluster, &clients[0]);
    for (i, user) in users.iter().take(10).enumerate() {
        let writer = &clients[i % 5];
        let reader = &clients[(i + 1 + i % 3) % 5];
        check_like(writer, reader, user, i);
        check_block(writer, &clients, user);
    }
    check_new_item(&clients, &users[20]);
    check_take_down(&clients, &users[21]);
    check_opt_out(&clients, &users[22]);
    check_erasure(&clients, &users[23]);
    check_concurrent_events(&clients, &users[30..54]);
}

/// Sends single events from so many clients that the gateway batches them. Each client must get its own outcomes, and
/// see its event in the next response.
fn check_concurrent_events(clients: &[NodeClient], users: &[String]) {
    std::thread::scope(|scope| {
        for user in users {
            scope.spawn(move || {
                let top_items = item_ids(&clients[1].recommend(user, 4).unwrap());
                for item in &top_items {
                    let event = json!({ "event_id": format!("busy-{item}"), "user_id": user, "item_id": item });
                    let events = [event];
                    // A write that the gateway had to repeat is a duplicate too.
                    let outcomes = clients[0].ingest(&events).unwrap();
                    assert!(outcomes == ["accepted"] || outcomes == ["duplicate"], "{outcomes:?}");
                    assert_eq!(clients[0].ingest(&events).unwrap(), ["duplicate"]);
                }
                let request = json!({ "user_id": user, "n": 4, "deadline_ms": 10_000 });
                let next_items = item_ids(&clients[1].recommend_with(request).unwrap());
                assert!(next_items.iter().all(|item| !top_items.contains(item)), "{next_items:?} after {top_items:?}");
            });
        }
    });
}

/// Makes every event type hide its item, even a view. Any recommended item is then new to its user, so liking it moves
/// the vector.
fn make_every_event_hide(client: &NodeClient) {
    let (_, mut schema) = client.get("/v1/schema").unwrap();
    for declared in schema["types"].as_object_mut().unwrap().values_mut() {
        declared["hides"] = json!("always");
    }
    let (status, body) = client.put("/v1/schema", &schema).unwrap();
    assert_eq!(status, 200, "{body}");
}

/// Returns all users that the model knows. It also checks that the export, which searches for many users in one batch,
/// gives each user the same items as a single query.
fn exported_users(cluster: &TestCluster, client: &NodeClient) -> Vec<String> {
    let exported = cluster.run_cli(&["export", "recommendations", "-n", "3"]).unwrap();
    let lists: Vec<Vec<&str>> = exported.lines().map(|line| line.split(['\t', ' ']).collect()).collect();
    let mut users = Vec::new();
    for list in &lists {
        let response = client.recommend(list[0], 3).unwrap();
        if response["items"][0]["source"] == "model" {
            assert_eq!(item_ids(&response), list[1..], "user {}", list[0]);
            users.push(list[0].to_owned());
        }
    }
    users
}

fn check_like(writer: &NodeClient, reader: &NodeClient, user: &str, i: usize) {
    let before = reader.recommend(user, 10).unwrap();
    let liked = item_ids(&before)[0].clone();
    let event = json!({ "event_id": format!("click-{i}"), "user_id": user, "item_id": liked, "type": "like" });
    assert_eq!(writer.ingest(&[event]).unwrap(), ["accepted"]);
    let after = reader.recommend(user, 10).unwrap();
    assert!(!item_ids(&after).contains(&liked), "{liked} is still recommended after the user liked it");
    assert_ne!(
        before["items"][1]["score"], after["items"][0]["score"],
        "the new event did not change the user's scores"
    );
}

fn check_block(writer: &NodeClient, readers: &[NodeClient], user: &str) {
    let blocked = item_ids(&readers[0].recommend(user, 5).unwrap())[0].clone();
    let (status, body) = writer.put(&format!("/v1/users/{user}/blocks"), &json!({ "item_ids": [blocked] })).unwrap();
    assert_eq!(status, 200, "{body}");
    for reader in readers {
        assert!(
            !item_ids(&reader.recommend(user, 50).unwrap()).contains(&blocked),
            "{blocked} is recommended although it is blocked"
        );
    }
}

/// Asserts that a new item of a known category is soon recommended by the model, and not only as a popular item.
fn check_new_item(clients: &[NodeClient], user: &str) {
    let top = clients[0].recommend(user, 1).unwrap();
    let categories = top["items"][0]["item"]["categories"].clone();
    let (status, body) =
        clients[0].put("/v1/items/brand-new", &json!({ "title": "Brand new", "categories": categories })).unwrap();
    assert_eq!(status, 200, "{body}");
    let start = Instant::now();
    for client in clients {
        // A follower learns of a commit within one heartbeat, and the documented bound is one second.
        loop {
            let response = client.recommend(user, 1_000).unwrap();
            let found = response["items"].as_array().unwrap().iter().find(|item| item["id"] == "brand-new").cloned();
            if found.is_some_and(|item| item["source"] == "model") {
                break;
            }
            assert!(
                start.elapsed() < Duration::from_secs(10),
                "timed out waiting for the new item to be recommended: {response}"
            );
        }
    }
    println!("the new item was found through all five nodes {} ms after its ack", start.elapsed().as_millis());
}

fn check_take_down(clients: &[NodeClient], user: &str) {
    let item_id = item_ids(&clients[1].recommend(user, 5).unwrap())[0].clone();
    let (status, body) = clients[2].post(&format!("/v1/items/{item_id}:take-down"), &json!({})).unwrap();
    assert_eq!(status, 200, "{body}");
    for client in clients {
        assert!(
            !item_ids(&client.recommend(user, 100).unwrap()).contains(&item_id),
            "{item_id} is recommended although it is taken down"
        );
        assert!(
            !item_ids(&client.get("/v1/popular?n=1000").unwrap().1).contains(&item_id),
            "{item_id} is listed as popular although it is taken down"
        );
    }
}

fn check_opt_out(clients: &[NodeClient], user: &str) {
    let consent = json!({ "collect": false, "recommend": false, "train": false });
    let (status, body) = clients[3].put(&format!("/v1/users/{user}/consent"), &consent).unwrap();
    assert_eq!(status, 200, "{body}");
    for client in clients {
        let response = client.recommend(user, 20).unwrap();
        let is_popular = |item: &serde_json::Value| {
            item["source"] == "popular" && item["reasons"].as_array().is_none_or(Vec::is_empty)
        };
        assert!(
            response["items"].as_array().unwrap().iter().all(is_popular),
            "the response is still personalized after the opt-out: {response}"
        );
    }
    let event = json!({ "event_id": "late", "user_id": user, "item_id": "brand-new", "type": "click" });
    assert_eq!(clients[4].ingest(&[event]).unwrap(), ["not_collected"]);
}

fn check_erasure(clients: &[NodeClient], user: &str) {
    assert_eq!(clients[0].delete(&format!("/v1/users/{user}")).unwrap().0, 200);
    for client in clients {
        assert_eq!(client.get(&format!("/v1/users/{user}")).unwrap().0, 404);
        let response = client.recommend(user, 5).unwrap();
        assert!(response["items"].as_array().unwrap().iter().all(|item| item["source"] == "popular"), "{response}");
    }
}
