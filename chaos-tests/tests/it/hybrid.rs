//! The hybrid through a cluster: new items, new people, order and context.

use crate::guide;
use docent_chaos::client::ids;
use docent_chaos::jobs;
use docent_chaos::lab::{Lab, Options};
use serde_json::{Value, json};
use std::time::Duration;

#[test]
fn a_shop_learns_to_recommend_by_the_guide() {
    guide::run(
        "docs/recommending.md",
        &[
            ("shop", &[], &["rejected:"]),
            ("train", &["version 1 is live", "the learned ranker is on"], &[]),
            ("item", &["┆ gyokuro", "┆ model"], &[]),
            ("match", &["1 ┆ gyokuro"], &["┆ popular"]),
            ("person", &["1 ┆ coffee-", "┆ model"], &["┆ tea-"]),
            ("onboarding", &["┆ tea-", "┆ coffee-"], &[]),
            ("order", &["1 ┆ tea-8", "1 ┆ tea-21"], &[]),
            ("context", &["1 ┆ cocoa-", "context.mood had no effect"], &["context.weather"]),
            ("place", &["1 ┆ tea-12"], &[]),
            ("features", &["lift.context", "next.last"], &[]),
            ("dials", &["3 ┆"], &["warning"]),
        ],
    );
}

#[test]
fn a_hybrid_has_the_same_bytes_after_a_kill_and_obeys_consent_and_take_downs() {
    let mut lab = Lab::start(&Options { coordinators: 1, ..Options::default() }).unwrap();
    lab.docent(&["import", "generated", "--users", "1500", "--items", "500", "--events", "40000", "--seed", "5"])
        .unwrap();
    lab.docent(&["train", "--wait", "--force", "--dim", "16", "--clock", "true"]).unwrap();
    let (client, guard) = (lab.client(0), Duration::from_secs(300));
    let job = jobs::start(&client, &json!({ "dim": 16, "clock": true, "activate": false })).unwrap();
    jobs::wait(&client, job, "the job to be under way", guard, |job| job["progress"]["phase"].is_string()).unwrap();
    lab.nodes[2].kill().unwrap();
    let job = jobs::finished(&client, job, guard).unwrap();
    assert_eq!(jobs::part_hashes(&client, 1).unwrap(), jobs::part_hashes(&client, 2).unwrap(), "{job}");

    let liked = ids(&client.get("/v1/popular?n=1").unwrap().1).remove(0);
    client.ingest(&[json!({ "user_id": "zoe", "item_id": liked, "type": "like" })]).unwrap();
    let ask = || {
        client
            .recommend_with(json!({ "user_id": "zoe", "explain": true, "context": { "hour": 9, "weekday": "" } }))
            .unwrap()
    };
    let first = ask()["items"][0].take();
    assert_eq!(first["reasons"][0]["item_id"], json!(liked), "{first}");
    let id = first["id"].as_str().unwrap();
    let explain = || client.get(&format!("/v1/explain/zoe/{id}?context.hour=9&context.weekday=")).unwrap().1;
    let sum: f64 =
        explain()["features"].as_array().unwrap().iter().map(|one| one["contribution"].as_f64().unwrap()).sum();
    assert!((sum - first["score"].as_f64().unwrap()).abs() < 1e-3, "{sum} of {first}");

    assert_eq!(client.post(&format!("/v1/items/{id}:take-down"), &json!({})).unwrap().0, 200);
    let exported = lab.docent(&["export", "recommendations", "-n", "50"]).unwrap();
    assert!(
        exported.lines().count() > 1_000
            && !exported.lines().any(|line| line.split_whitespace().skip(1).any(|item| item == id))
    );

    assert_eq!(
        client.put("/v1/users/zoe/consent", &json!({ "collect": true, "recommend": false, "train": true })).unwrap().0,
        200
    );
    assert_eq!((&ask()["items"][0]["source"], &explain()["features"]), (&json!("popular"), &Value::Null));
    let (status, refusal) = client.get("/v1/users/zoe/recommendations?context.place=home").unwrap();
    assert_eq!((status, &refusal["error"]["field"]), (400, &json!("context.place")));
}
