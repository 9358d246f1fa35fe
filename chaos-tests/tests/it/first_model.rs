//! Tests `docent train` with default settings, which every user tries first.

use crate::support::start_cluster;
use docent_chaos::jobs;
use serde_json::{Value, json};

#[test]
fn default_settings_are_derived_from_the_data_and_the_model_is_compared_with_baselines() {
    let cluster = start_cluster();
    cluster
        .run_cli(&["import", "generated", "--users", "600", "--items", "300", "--events", "12000", "--seed", "5"])
        .unwrap();
    // The summary wraps its long lines, possibly in the middle of an expected text.
    let printed = cluster.run_cli(&["train", "--wait"]).unwrap().replace('\n', " ");
    for part in ["version 1 is live", "algorithm: hybrid", "the learned ranker is", "discoveries 0."] {
        assert!(printed.contains(part), "no {part:?}: {printed}");
    }
    let listed = cluster.client(0).get("/v1/models").unwrap().1;
    let headline = listed["models"][0]["quality"]["headline"]["text"].as_str().unwrap();
    assert!(printed.contains(headline), "{headline}: {printed}");
    assert_eq!(printed.to_lowercase().matches("ndcg@20").count(), 1, "{printed}");
    assert!(!printed.contains('_'), "the summary names a setting: {printed}");
    assert!(cluster.run_cli(&["evaluate", "1"]).unwrap().replace('\n', " ").contains(headline));
    let unknown = cluster.run_cli(&["export", "vectors", "--version", "9"]).unwrap_err().to_string();
    assert!(unknown.contains("the cluster does not know version 9"), "{unknown}");

    let settings = &listed["models"][0]["settings"];
    let derived_settings =
        |settings: &Value| ["unobserved_weight", "regularization"].map(|name| settings[name].as_f64());
    assert!(derived_settings(settings).iter().all(Option::is_some), "{settings}");
    // The job reports the same derived settings as its model version, also through another node.
    let job = jobs::fetch_job(&cluster.client(2), 1).unwrap();
    assert_eq!(derived_settings(&job["settings"]), derived_settings(settings));

    // Explicit settings are respected, and the others are derived from the data.
    cluster.run_cli(&["train", "--dim", "8", "--regularization", "0.5", "--wait", "--force"]).unwrap();
    let settings = jobs::fetch_job(&cluster.client(1), 2).unwrap()["settings"].clone();
    assert_eq!((&settings["algorithm"], &settings["dim"]), (&json!("hybrid"), &json!(8)), "{settings}");
    assert_eq!(settings["regularization"], 0.5);
    assert!(settings["unobserved_weight"].as_f64().is_some_and(|weight| weight != 0.0), "{settings}");
}

#[test]
fn the_default_algorithm_is_the_blend_for_ids_only_and_the_hybrid_once_an_item_has_a_title() {
    let cluster = start_cluster();
    let line = |user: usize| (0..12).fold(format!("u{user}"), |line, k| format!("{line} i{}", (user + k * k) % 151));
    let file = cluster.dir().join("likes.txt");
    std::fs::write(&file, (0..600).map(line).collect::<Vec<_>>().join("\n")).unwrap();
    cluster.run_cli(&["import", "adjacency", file.to_str().unwrap()]).unwrap();
    let train =
        |flags: &[&str]| cluster.run_cli(&[&["train", "--wait", "--force", "--dim", "8"], flags].concat()).unwrap();
    let printed = train(&[]);
    let client = cluster.client(0);
    assert!(printed.contains("blend of graph and ials, the default for data that has only ids"), "{printed}");
    train(&["--algorithm", "blend"]);
    assert_eq!(jobs::part_hashes(&client, 1).unwrap(), jobs::part_hashes(&client, 2).unwrap());
    assert_eq!(client.put("/v1/items/i7", &json!({ "title": "Sencha" })).unwrap().0, 200);
    assert!(train(&[]).contains("algorithm: hybrid"));
}

#[test]
fn sixteen_events_are_enough_to_train_with_and_without_a_holdout() {
    let cluster = start_cluster();
    let event = |n: usize| {
        json!({ "event_id": format!("e{n}"), "user_id": format!("u{}", n / 3), "item_id": format!("i{}", n * n % 7),
            "type": "view" })
    };
    cluster.client(0).ingest(&(0..16).map(event).collect::<Vec<_>>()).unwrap();
    for (version, flags) in [(1, &[][..]), (2, &["--holdout", "0"][..])] {
        let printed = cluster.run_cli(&[&["train", "--wait"], flags].concat()).unwrap();
        assert!(
            printed.contains(&format!("version {version} is live")) && printed.contains("not measured"),
            "{printed}"
        );
        let response = cluster.client(1).recommend("u1", 3).unwrap();
        assert_eq!(
            (&response["model"]["version"], &response["items"][0]["source"]),
            (&json!(version), &json!("model"))
        );
    }
}

/// Likes depend only on an item's popularity and users have no individual taste, so no model can beat the popularity
/// baseline.
#[test]
fn a_version_that_does_not_beat_popularity_stays_staged_until_it_is_activated() {
    let cluster = start_cluster();
    // Item i is liked by one in i + 1 users, chosen by a generator with a fixed seed.
    let mut state = 7u64;
    let mut next_random = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize
    };
    let mut events = Vec::new();
    for user in 0..400 {
        for item in (0..200).filter(|item| next_random() % (item + 1) == 0).collect::<Vec<usize>>() {
            events.push(json!({ "event_id": format!("{user}-{item}"), "user_id": format!("u{user}"),
                "item_id": format!("i{item}"), "type": "view", "timestamp": 1_700_000_000_000i64 + next_random() as i64 % 1_000_000 }));
        }
    }
    cluster.client(0).ingest(&events).unwrap();
    // A model with one dimension and one epoch is worse than counting likes.
    let poor_model = ["train", "--algorithm", "ials", "--dim", "1", "--epochs", "1", "--wait"];
    let refused = cluster.run_cli(&poor_model).unwrap_err().to_string();
    assert!(refused.contains("not live") && refused.contains("does not beat that of the most popular"), "{refused}");
    assert_eq!(cluster.client(1).recommend("u1", 3).unwrap()["model"]["version"], 0);
    for command in [&["status"][..], &["models", "list"]] {
        let printed: String = cluster.run_cli(command).unwrap().split_whitespace().collect();
        assert!(printed.contains("popular"), "{command:?} does not explain that it returns popular items: {printed}");
    }
    cluster.run_cli(&["models", "activate", "1"]).unwrap();
    assert_eq!(cluster.client(0).recommend("u1", 3).unwrap()["model"]["version"], 1);
}
