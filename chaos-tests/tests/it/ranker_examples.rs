//! Tests the export of the ranker's examples, and that serving computes the same features.

use crate::support::{eventually, must, start_cluster};
use docent_chaos::client::NodeClient;
use docent_chaos::corpus::seeded_random;
use docent_chaos::test_cluster::TestCluster;
use parquet::file::reader::SerializedFileReader;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::SystemTime;

const USERS: u32 = 48;
const ITEMS: u32 = 30;
/// In each round every user likes one item. The last three rounds are held out.
const ROUNDS: u32 = 12;
const HOUR_MS: i64 = 3_600_000;
const COLUMNS: [&str; 8] = ["group", "user_id", "item_id", "timestamp", "split", "kind", "position", "label"];

fn liked_item(user: u32, round: u32) -> u32 {
    seeded_random("like", [user, round]) % (ITEMS / 2) * 2 + user % 2
}

/// Returns how long before the last round another one is. The ages reach every size of the live counts' buckets, and
/// are far from those at which buckets are merged, so that it does not matter when the test runs.
fn round_age_ms(round: u32) -> i64 {
    const AGES_IN_HOURS: [i64; ROUNDS as usize] = [2_500, 900, 500, 350, 200, 90, 45, 40, 35, 30, 5, 0];
    AGES_IN_HOURS[round as usize] * (HOUR_MS + 7_000)
}

/// Stores the items and events, and returns the time of the last round. Every user dislikes two items before that
/// round and one in it, when `u0` also chooses the second item of a shown list.
fn fill_shop(client: &NodeClient) -> i64 {
    let mut schema = must(client.get("/v1/schema"));
    schema["features"] = json!({ "same shelf": { "scope": "user x category", "measure": "count", "days": 1 } });
    must(client.put("/v1/schema", &schema));
    // Nobody likes the last item, so the model knows only its category.
    for item in 0..=ITEMS {
        must(client.put(&format!("/v1/items/i{item}"), &json!({ "categories": [format!("c{}", item % 4)] })));
    }

    let last_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 - HOUR_MS;
    let mut events = Vec::new();
    for user in 0..USERS {
        for round in 0..ROUNDS {
            events.push(json!({
                "event_id": format!("e{round}"),
                "user_id": format!("u{user}"),
                "item_id": format!("i{}", liked_item(user, round)),
                "type": "like",
                "timestamp": last_ms - round_age_ms(round),
            }));
        }
        // The user likes no item of the other parity.
        let dislikes = [
            ("untrained", ITEMS, last_ms - 3 * HOUR_MS),
            ("earlier", (user + 3) % ITEMS, last_ms - 2 * HOUR_MS),
            ("last", (user + 5) % ITEMS, last_ms),
        ];
        for (event_id, item, time_ms) in dislikes {
            events.push(json!({
                "event_id": event_id, "user_id": format!("u{user}"), "item_id": format!("i{item}"),
                "type": "dislike", "timestamp": time_ms,
            }));
        }
    }
    events[ROUNDS as usize - 1]["recommendation_id"] = json!("list");
    for (position, item) in [(1, 1), (2, liked_item(0, ROUNDS - 1))] {
        events.push(json!({
            "user_id": "u0", "item_id": format!("i{item}"), "type": "impression", "timestamp": last_ms,
            "recommendation_id": "list", "position": position,
        }));
    }
    client.ingest(&events).unwrap();
    last_ms
}

fn export_rows(cluster: &TestCluster) -> Vec<Value> {
    let path = cluster.dir().join("examples.parquet");
    cluster.run_cli(&["export", "examples", "--job", "1", "--out", path.to_str().unwrap()]).unwrap();
    let reader = SerializedFileReader::try_from(path.as_path()).unwrap();
    reader.into_iter().map(|row| row.unwrap().to_json_value()).collect()
}

/// Reads all pages, each through another node. Returns their users and the number of omitted groups.
fn exported_users(cluster: &TestCluster, is_pseudonymous: bool) -> (BTreeSet<String>, u64) {
    let mut users = BTreeSet::new();
    let mut omitted_groups = 0;
    let first_path = format!("/v1/jobs/1/examples?pseudonymous={is_pseudonymous}");
    let mut path = first_path.clone();
    for client in [0, 1, 2].map(|node| cluster.client(node)).iter().cycle() {
        let page = must(client.get(&path));
        users.extend(page["groups"].as_array().unwrap().iter().map(|group| text(&group["user_id"]).to_owned()));
        omitted_groups += page["omitted_groups"].as_u64().unwrap();
        let Some(cursor) = page["next_cursor"].as_str() else { break };
        path = format!("{first_path}&cursor={cursor}");
    }
    (users, omitted_groups)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// Requests the items of a group, and describes the first feature that is not served as it was exported.
fn first_difference(client: &NodeClient, group: &[Value], at_ms: i64) -> Option<String> {
    let candidates: Vec<&Value> = group.iter().map(|row| &row["item_id"]).collect();
    let request = json!({
        "user_id": group[0]["user_id"], "candidates": candidates, "n": ITEMS, "at": at_ms, "features": true,
        "deadline_ms": 10_000,
    });
    let response = client.recommend_with(request).unwrap();
    for row in group {
        let item = response["items"].as_array().unwrap().iter().find(|item| item["id"] == row["item_id"]).unwrap();
        for (name, exported) in row.as_object().unwrap().iter().filter(|(name, _)| !COLUMNS.contains(&name.as_str())) {
            let served = item["features"].as_array().unwrap().iter().find(|feature| feature["name"] == *name).unwrap();
            if (served["value"].as_f64().unwrap() - exported.as_f64().unwrap()).abs() > 1e-5 {
                return Some(format!("{served} was exported as {exported}"));
            }
        }
    }
    None
}

fn check_splits_follow_each_other(rows: &[Value]) {
    let [train, validation, test] = ["train", "validation", "test"].map(|split| {
        BTreeSet::from_iter(rows.iter().filter(|row| row["split"] == split).map(|row| text(&row["timestamp"])))
    });
    assert!(!train.is_empty() && train.last() <= validation.first() && validation.last() <= test.first());
}

/// Deletes the last round, which puts the cluster into the state in which that round's requests were replayed.
fn check_last_round_is_served_as_exported(cluster: &TestCluster, rows: &[Value], last_ms: i64) {
    let last_time = rows.iter().map(|row| text(&row["timestamp"])).max().unwrap();
    let groups = rows.chunk_by(|a, b| a["group"] == b["group"]);
    let groups: Vec<&[Value]> = groups.filter(|group| group[0]["timestamp"] == last_time).collect();
    assert_eq!(groups.len(), USERS as usize);
    assert!(first_difference(&cluster.client(0), groups[0], last_ms).is_some(), "examples have seen their labels");
    for user in 0..USERS {
        must(cluster.client(0).delete(&format!("/v1/users/u{user}/events/e{}", ROUNDS - 1)));
        must(cluster.client(0).delete(&format!("/v1/users/u{user}/events/last")));
    }
    for (group, node) in groups.into_iter().zip((0..3).cycle()) {
        let user = text(&group[0]["user_id"])[1..].parse().unwrap();
        let liked = group.iter().filter(|row| row["label"] != 0);
        let liked =
            Vec::from_iter(liked.map(|row| json!([row["item_id"], row["label"], row["kind"], row["position"]])));
        let (kind, position) = if user == 0 { ("shown", 2) } else { ("replayed", 0) };
        assert_eq!(liked, [json!([format!("i{}", liked_item(user, ROUNDS - 1)), 3, kind, position])]);

        // The deletions take a moment to reach the live counts.
        eventually("the served features equal the exported ones", || {
            first_difference(&cluster.client(node), group, last_ms).inspect(|found| println!("{found}")).is_none()
        });
    }
}

fn check_consent_applies_after_the_job(cluster: &TestCluster) {
    let client = cluster.client(0);
    must(client.patch("/v1/users/u1", &json!({ "consent": { "train": false } })));
    must(client.post("/v1/users/ada/merge", &json!({ "from": "u2" })));
    must(client.delete("/v1/users/u3"));
    must(client.delete("/v1/users/u4"));
    must(client.put("/v1/users/u4", &json!({})));
    let remaining: BTreeSet<String> = (5..USERS).chain([0]).map(|user| format!("u{user}")).collect();
    assert_eq!(exported_users(cluster, false), (remaining.clone(), 4 * 3));
    let (pseudonyms, _) = exported_users(cluster, true);
    assert!(pseudonyms.len() == remaining.len() && pseudonyms.is_disjoint(&remaining), "{pseudonyms:?}");
}

#[test]
fn exported_examples_have_the_served_features_obey_consent_and_end_with_a_purge() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let last_ms = fill_shop(&client);
    // Without a refit, the version that goes live is the one that was replayed.
    let train = "train --wait --force --dim 8 --trees 0 --holdout 0.25 --no-refit --keep-examples true";
    cluster.run_cli(&Vec::from_iter(train.split(' '))).unwrap();

    let rows = export_rows(&cluster);
    for name in ["graph", "embedding.dot", "content", "trend.day", "repeat.age", "window.same shelf"] {
        assert!(rows.iter().any(|row| row[name].as_f64().unwrap() != 0.0), "{name} is always 0");
    }
    check_splits_follow_each_other(&rows);
    check_last_round_is_served_as_exported(&cluster, &rows, last_ms);
    check_consent_applies_after_the_job(&cluster);

    let key = must(client.post("/v1/keys", &json!({ "name": "shop", "roles": ["query"] })));
    let backend = client.with_key(key["secret"].as_str());
    assert_eq!(backend.post("/v1/recommend", &json!({ "item_ids": ["i1"], "features": true })).unwrap().0, 403);

    cluster.run_cli(&["purge", "--wait", "--wait-timeout", "120"]).unwrap();
    let (status, body) = client.get("/v1/jobs/1/examples").unwrap();
    assert!(status == 409 && body.to_string().contains("are gone"), "{body}");
}
