//! Tests offline comparisons: what candidates are judged on, what they may not see, and who may see single users.

use crate::support::{eventually, must, start_cluster, start_single_node};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::corpus::seeded_random;
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ops::Range;

const USERS: u32 = 160;
const TOPICS: u32 = 8;
const ITEMS_PER_TOPIC: u32 = 16;
const DAY_MS: i64 = 86_400_000;
/// The start of 1 March 2025, on which every user has a visit. The others follow daily.
const FIRST_DAY_MS: i64 = 1_740_787_200_000;
const CUT: &str = "2025-03-04";
const EARLIER_DAYS: Range<u32> = 0..3;
const LATER_DAYS: Range<u32> = 3..4;

/// Returns the items of a user's visit, which are all of the user's topic.
fn visit(user: u32, day: u32) -> [String; 3] {
    [0, 1, 2].map(|step| format!("t{}-{}", user % TOPICS, seeded_random("visit", [user, day, step]) % ITEMS_PER_TOPIC))
}

/// Stores the visits of some days. Each has two views and a like.
fn ingest(client: &NodeClient, days: Range<u32>) {
    for day in days {
        let mut events = Vec::new();
        for user in 0..USERS {
            for (step, item_id) in (0..).zip(visit(user, day)) {
                let timestamp = FIRST_DAY_MS + i64::from(day) * DAY_MS + i64::from(user) * 1_000 + step * 60_000;
                let event_type = if step < 2 { "view" } else { "like" };
                events.push(json!({
                    "user_id": format!("u{user}"), "item_id": item_id, "type": event_type, "timestamp": timestamp,
                }));
            }
        }
        client.ingest(&events).unwrap();
    }
}

/// Runs `docent evaluate`, and returns the job.
fn compare(cluster: &TestCluster, flags: &str) -> Value {
    let command = format!("evaluate --output json {flags}");
    let output: Value = serde_json::from_str(&cluster.run_cli(&Vec::from_iter(command.split(' '))).unwrap()).unwrap();
    output["job"].clone()
}

fn failure(cluster: &TestCluster, flags: &str) -> String {
    let output = cluster.run_cli_unchecked(&Vec::from_iter(format!("evaluate {flags}").split(' '))).unwrap();
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Reads all pages, and returns their users and the number of omitted ones.
fn compared_users(client: &NodeClient, job: &Value) -> (Vec<Value>, u64) {
    let first_path = format!("/v1/jobs/{}/compared-users?limit=70", job["id"]);
    let mut page = must(client.get(&first_path));
    let mut users = Vec::new();
    let mut omitted_count = 0;
    loop {
        users.extend(page["users"].as_array().unwrap().iter().cloned());
        omitted_count += page["omitted_users"].as_u64().unwrap();
        let Some(cursor) = page["next_cursor"].as_str() else { return (users, omitted_count) };
        page = must(client.get(&format!("{first_path}&cursor={cursor}")));
    }
}

fn texts(list: &Value) -> Vec<String> {
    list.as_array().unwrap().iter().map(|text| text.as_str().unwrap().to_owned()).collect()
}

fn user_ids(users: &[Value]) -> BTreeSet<String> {
    users.iter().map(|user| user["user_id"].as_str().unwrap().to_owned()).collect()
}

fn items_of(user: u32, days: Range<u32>) -> BTreeSet<String> {
    days.flat_map(|day| visit(user, day)).collect()
}

/// Computes each candidate's first figure from its lists and from the events that the test has sent.
fn check_first_figures(report: &Value, users: &[Value]) {
    let has_discoveries = |user: &u32| !items_of(*user, LATER_DAYS).is_subset(&items_of(*user, EARLIER_DAYS));
    assert_eq!(user_ids(users), (0..USERS).filter(has_discoveries).map(|user| format!("u{user}")).collect());
    let gain = |rank: usize| 1.0 / (rank as f64 + 2.0).log2();
    for candidate in 0..users[0]["lists"].as_array().unwrap().len() {
        let mut sum = 0.0;
        for user in users {
            let number = user["user_id"].as_str().unwrap()[1..].parse().unwrap();
            let known = items_of(number, EARLIER_DAYS);
            let wanted = &items_of(number, LATER_DAYS) - &known;
            let list = texts(&user["lists"][candidate]["item_ids"]);
            assert!(list.iter().all(|id| !known.contains(id)), "{user}");
            let hits = (0..list.len()).filter(|rank| wanted.contains(&list[*rank]));
            sum += hits.map(gain).sum::<f64>() / (0..wanted.len()).map(gain).sum::<f64>();
        }
        let figure = &report["figures"][candidate];
        assert_eq!((&figure["list"], &figure["likes"]), (&json!("recommendations"), &json!("discoveries")));
        assert!((figure["ndcg"].as_f64().unwrap() - sum / users.len() as f64).abs() < 1e-9, "{figure}");
    }
}

fn check_privacy(cluster: &TestCluster, job: &Value, users: &[Value]) {
    let client = cluster.client(1);
    let key = must(client.post("/v1/keys", &json!({ "name": "scientist", "roles": ["train"] })));
    let scientist = client.with_key(key["secret"].as_str());
    let pseudonyms = user_ids(&compared_users(&scientist, job).0);
    assert!(pseudonyms.len() == users.len() && pseudonyms.is_disjoint(&user_ids(users)), "{pseudonyms:?}");

    let path = |index: usize| format!("/v1/users/{}", users[index]["user_id"].as_str().unwrap());
    must(client.patch(&path(0), &json!({ "consent": { "train": false } })));
    must(client.delete(&path(1)));
    assert_eq!(compared_users(&client, job), (users[2..].to_vec(), 2));

    cluster.run_cli(&["purge", "--wait", "--wait-timeout", "120"]).unwrap();
    let (status, body) = client.get(&format!("/v1/jobs/{}/compared-users", job["id"])).unwrap();
    assert!(status == 409 && body.to_string().contains("are gone"), "{body}");
}

#[test]
fn candidates_share_their_test_users_change_nothing_and_respect_consent() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    ingest(&client, EARLIER_DAYS.start..LATER_DAYS.end);
    let schema = must(client.get("/v1/schema"));

    let candidates = "--candidate default --candidate weights.view=0,dim=2 --candidate weights.purchase=9";
    let job = compare(&cluster, &format!("--algorithm ials --dim 8 --cut {CUT} {candidates}"));
    let report = &job["comparison"]["report"];
    assert_eq!(report["verdicts"], json!({ "B": "worse", "C": "undecided" }), "{report}");
    assert_eq!(report["warnings"], json!(["C has the same lists as A, so its changes had no effect"]));
    assert_eq!(must(client.get("/v1/schema")), schema);
    assert_eq!(must(client.get("/v1/models"))["models"], json!([]));

    eventually("every node knows the result", || {
        (0..3).all(|node| must(cluster.client(node).get("/v1/jobs/1"))["state"] == "succeeded")
    });
    let (users, _) = compared_users(&cluster.client(2), &job);
    assert!(users.is_sorted_by(|a, b| a["change"].as_f64() >= b["change"].as_f64()));
    check_first_figures(report, &users);
    check_privacy(&cluster, &job, &users);
}

#[test]
fn a_candidate_equals_the_version_that_was_trained_at_the_cut_which_is_judged_only_on_later_events() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    ingest(&client, EARLIER_DAYS);
    let settings = "--algorithm hybrid --dim 8 --trees 0 --replay-points 256";
    cluster.run_cli(&Vec::from_iter(format!("train --wait --force {settings}").split(' '))).unwrap();
    let against_live = format!("{settings} --candidate version=live --candidate default");
    assert!(failure(&cluster, &against_live).contains("version 1 was trained on the earlier ones"));

    // The merge stores events anew that the version has been trained on.
    must(client.post("/v1/users/ada/merge", &json!({ "from": "u0" })));
    assert!(failure(&cluster, &against_live).contains("no user has likes"));
    must(client.delete("/v1/users/ada"));
    cluster.run_cli(&Vec::from_iter(format!("train --wait --force {settings}").split(' '))).unwrap();

    ingest(&client, LATER_DAYS);
    assert!(failure(&cluster, &format!("{against_live} --cut 2025-03-03")).contains("cannot be judged on them"));
    let job = compare(&cluster, &against_live);
    let report = &job["comparison"]["report"];
    assert_eq!(report["warnings"], json!(["B has the same lists as A, so its changes had no effect"]), "{report}");
    let lists =
        BTreeSet::from_iter(report["figures"].as_array().unwrap().iter().map(|row| row["list"].as_str().unwrap()));
    assert_eq!(lists, ["recommendations", "similar", "within_visit"].into());
}

#[test]
fn a_candidates_lists_are_those_that_are_served_and_an_evaluation_sees_that_the_data_is_the_same() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    ingest(&client, EARLIER_DAYS);
    cluster.run_cli(&["train", "--wait", "--force", "--algorithm", "ials", "--dim", "8"]).unwrap();
    cluster.run_cli(&["evaluate", "--algorithm", "ials", "--dim", "8"]).unwrap();
    let comparison = must(client.get("/v1/models"))["models"][1]["comparison"].to_string();
    assert!(comparison.contains("no worse than that of live version 1"), "{comparison}");

    let serve = |user: u32| {
        let request = json!({
            "user_id": format!("u{user}"), "n": 20, "exclude_ids": items_of(user, EARLIER_DAYS), "deadline_ms": 10_000,
        });
        item_ids(&client.recommend_with(request).unwrap())
    };
    let served = Vec::from_iter((0..USERS).map(serve));
    ingest(&client, LATER_DAYS);
    let candidates = "--candidate algorithm=ials,dim=8 --candidate version=2 --candidate algorithm=graph";
    let job = compare(&cluster, &format!("--cut {CUT} {candidates}"));
    let (users, _) = compared_users(&client, &job);
    check_first_figures(&job["comparison"]["report"], &users);
    for user in &users {
        let number: usize = user["user_id"].as_str().unwrap()[1..].parse().unwrap();
        assert_eq!(texts(&user["lists"][0]["item_ids"]), served[number]);
    }
}
