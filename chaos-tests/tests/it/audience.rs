//! Tests the audience of an item: its order, who is left out, and a scan during which users change and a node dies.

use crate::support::{eventually, must, start_cluster};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::TestCluster;
use docent_client::{ClusterClient, v1};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The shop has this many tea drinkers, and as many coffee drinkers.
const USERS_PER_KIND: usize = 150;
const ITEMS_PER_KIND: usize = 40;

fn user_ids(audience: &Value) -> Vec<String> {
    audience["users"].as_array().unwrap().iter().map(|user| user["user_id"].as_str().unwrap().to_owned()).collect()
}

/// Waits until every node serves a version, because the one that `docent train` asked may be the first to know it.
fn wait_for_version(cluster: &TestCluster, version: u64) {
    for node in 0..cluster.nodes.len() {
        let client = cluster.client(node);
        eventually("the version is live", || client.recommend("ada", 1).unwrap()["model"]["version"] == version);
    }
}

#[test]
fn an_audience_has_the_likeliest_users_who_are_eligible_when_its_scan_ends() {
    let mut cluster = start_cluster();
    check_one_plain_request(&cluster);
    train_on_shop(&cluster);
    check_new_item(&cluster.client(1));
    check_changes_during_scan(&mut cluster);
}

fn check_one_plain_request(cluster: &TestCluster) {
    let client = cluster.client(1);
    let likes = cluster.dir().join("likes.txt");
    let lines = "ada sencha assam\nben sencha assam oolong\ncleo assam oolong\neve espresso grinder\nfinn espresso\n";
    std::fs::write(&likes, lines).unwrap();
    cluster.run_cli(&["import", "adjacency", likes.to_str().unwrap()]).unwrap();
    assert_eq!(client.get("/v1/items/oolong/users").unwrap().0, 404, "no model is live");
    cluster.run_cli(&["train", "--algorithm", "graph", "--holdout", "0", "--wait"]).unwrap();
    wait_for_version(cluster, 1);

    let audience = must(client.get("/v1/items/oolong/users"));
    assert_eq!(user_ids(&audience), ["ada"]);
    assert_eq!(audience["scanned_users"], 5);
    assert!(audience.get("next_cursor").is_none() && audience["warnings"] == json!([]), "{audience}");
    let printed = cluster.run_cli(&["audience", "oolong", "--output", "json"]).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), audience);

    let pseudonyms = user_ids(&must(client.get("/v1/items/oolong/users?pseudonymous=true")));
    assert!(pseudonyms[0].starts_with("pseudonym:"), "{pseudonyms:?}");
    let check = json!({ "user_ids": ["ben", pseudonyms[0], "nobody", "ada"] });
    assert_eq!(must(client.post("/v1/items/oolong/users:check", &check))["user_ids"], json!([pseudonyms[0], "ada"]));

    for (query, field) in [("n=0", "n"), ("n=1000001", "n"), ("scan_ms=20001", "scan_ms"), ("cursor=x", "cursor")] {
        let (status, body) = client.get(&format!("/v1/items/oolong/users?{query}")).unwrap();
        assert_eq!((status, body["error"]["field"].as_str()), (400, Some(field)), "{body}");
    }
    assert_eq!(client.get("/v1/items/nothing/users").unwrap().0, 404);
    cluster.run_cli(&["items", "take-down", "grinder"]).unwrap();
    assert_eq!(client.get("/v1/items/grinder/users").unwrap().0, 409);

    must(client.put("/v1/items/puer", &json!({ "title": "Aged" })));
    let unscored = must(client.get("/v1/items/puer/users"));
    assert!(user_ids(&unscored).is_empty() && unscored["warnings"].to_string().contains("no score"), "{unscored}");
}

/// Trains the default model on users who like either tea or coffee, with histories of different lengths.
fn train_on_shop(cluster: &TestCluster) {
    let client = cluster.client(0);
    let mut items = Vec::new();
    let mut events = Vec::new();
    for kind in ["tea", "coffee"] {
        for item in 0..ITEMS_PER_KIND {
            items.push(json!({ "item_id": format!("{kind}-{item}"), "title": kind, "categories": [kind] }));
        }
        for user in 0..USERS_PER_KIND {
            for step in 0..3 + user % 6 {
                let item_id = format!("{kind}-{}", (user + 7 * step) % ITEMS_PER_KIND);
                events.push(json!({ "user_id": format!("{kind}-fan-{user}"), "item_id": item_id, "type": "like" }));
            }
        }
    }
    must(client.put("/v1/items", &json!({ "items": items })));
    client.ingest(&events).unwrap();
    cluster.run_cli(&["train", "--algorithm", "hybrid", "--dim", "8", "--no-activate", "--wait"]).unwrap();
    cluster.run_cli(&["models", "activate", "2", "--force"]).unwrap();
    wait_for_version(cluster, 2);
}

fn check_new_item(client: &NodeClient) {
    must(client.put("/v1/items/gyokuro", &json!({ "title": "tea", "categories": ["tea"] })));
    let audience = must(client.get("/v1/items/gyokuro/users?n=50"));
    let users = user_ids(&audience);
    assert!(users.len() == 50 && users.iter().all(|user| user.starts_with("tea-fan-")), "{audience}");

    let everybody = must(client.get("/v1/items/gyokuro/users?n=1000"));
    let first_of_everybody = &everybody["users"].as_array().unwrap()[..50];
    assert_eq!(audience["users"].as_array().unwrap(), first_of_everybody, "searches that end early change no score");

    let first_part = must(client.get("/v1/items/gyokuro/users?scan_ms=1"));
    let cursor = first_part["next_cursor"].as_str().unwrap();
    assert!(first_part["progress"].as_f64().unwrap() < 1.0, "{first_part}");
    assert_eq!(client.get(&format!("/v1/items/tea-0/users?cursor={cursor}")).unwrap().0, 400);

    let mut part = must(client.get("/v1/items/gyokuro/users?n=10&scan_ms=1"));
    let mut merged = part["users"].as_array().unwrap().clone();
    while let Some(cursor) = part["next_cursor"].as_str() {
        part = must(client.get(&format!("/v1/items/gyokuro/users?n=10&scan_ms=1&cursor={cursor}")));
        merged.extend_from_slice(part["users"].as_array().unwrap());
    }
    let scores = |users: &[Value]| Vec::from_iter(users.iter().map(|user| user["score"].as_f64().unwrap()));
    let mut merged_scores = scores(&merged);
    merged_scores.sort_by(|a, b| b.total_cmp(a));
    assert_eq!(merged_scores[..10], scores(&first_of_everybody[..10]), "the cursor's scores drop none of the best");
}

/// After the first response of a scan, six of its users become ineligible, another version goes live, and the node that
/// served the response dies.
fn check_changes_during_scan(cluster: &mut TestCluster) {
    let client = cluster.client(1);
    let mut expected = BTreeSet::from_iter(user_ids(&must(client.get("/v1/items/gyokuro/users?n=20000"))));
    assert!(expected.len() >= 2 * USERS_PER_KIND);

    let grpc = ClusterClient::new(&cluster.addresses(), Duration::from_secs(30)).unwrap();
    let request = v1::GetAudienceRequest { item_id: "gyokuro".to_owned(), n: 1_000, scan_ms: 1, ..Default::default() };
    let mut has_changed = false;
    let scan = grpc.scan_audience(request, |response| {
        if has_changed {
            return;
        }
        has_changed = true;
        assert!(!response.next_cursor.is_empty());
        let users: Vec<&str> = response.users[..6].iter().map(|user| user.user_id.as_str()).collect();
        make_ineligible(&client, &users);
        expected.retain(|user| !users.contains(&user.as_str()));
        cluster.run_cli(&["models", "rollback"]).unwrap();
        cluster.nodes[0].kill().unwrap();
    });
    let audience = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(scan).unwrap();

    assert_eq!(audience.version, 2);
    assert!(audience.users.is_sorted_by(|a, b| a.score >= b.score));
    let mut users: Vec<String> = audience.users.into_iter().map(|user| user.user_id).collect();
    users.sort();
    assert_eq!(users, Vec::from_iter(expected));
}

/// Makes each of six users ineligible for the audience of `gyokuro` in another way.
fn make_ineligible(client: &NodeClient, users: &[&str]) {
    must(client.patch(&format!("/v1/users/{}", users[0]), &json!({ "consent": { "recommend": false } })));
    must(client.patch(&format!("/v1/users/{}", users[1]), &json!({ "block": ["gyokuro"] })));
    must(client.delete(&format!("/v1/users/{}", users[2])));
    let view = json!({ "user_id": users[3], "item_id": "gyokuro", "type": "view" });
    let dislike = json!({ "user_id": users[4], "item_id": "gyokuro", "type": "dislike" });
    client.ingest(&[view, dislike]).unwrap();
    must(client.post(&format!("/v1/users/{}/merge", users[3]), &json!({ "from": users[5] })));
}
