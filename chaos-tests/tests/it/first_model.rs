//! Tests `docent train` with default settings, which every user tries first.

use docent_chaos::jobs;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};

fn lab() -> TestCluster {
    TestCluster::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap()
}

#[test]
fn with_nothing_set_the_settings_follow_the_data_and_the_version_says_what_it_was_compared_with() {
    let lab = lab();
    lab.run_cli(&["import", "generated", "--users", "600", "--items", "300", "--events", "12000", "--seed", "5"])
        .unwrap();
    let said = lab.run_cli(&["train", "--wait"]).unwrap();
    for part in
        ["version 1 is live", "hybrid (", "the learned ranker is", "; popularity 0.", "graph alone 0.", "ials alone 0."]
    {
        assert!(said.contains(part), "no {part:?}: {said}");
    }
    let listed = lab.client(0).get("/v1/models").unwrap().1;
    let settings = &listed["models"][0]["settings"];
    let decided = |settings: &Value| ["unobserved_weight", "regularization"].map(|name| settings[name].as_f64());
    assert!(decided(settings).iter().all(Option::is_some), "{settings}");
    // The job reports the same derived settings as its model version, also through another node.
    let job = jobs::fetch_job(&lab.client(2), 1).unwrap();
    assert_eq!(decided(&job["settings"]), decided(settings));

    // Explicit settings are respected, and the others are derived from the data.
    lab.run_cli(&["train", "--dim", "8", "--regularization", "0.5", "--wait", "--force"]).unwrap();
    let settings = jobs::fetch_job(&lab.client(1), 2).unwrap()["settings"].clone();
    assert_eq!((&settings["algorithm"], &settings["dim"]), (&json!("hybrid"), &json!(8)), "{settings}");
    assert_eq!(settings["regularization"], 0.5);
    assert!(settings["unobserved_weight"].as_f64().is_some_and(|weight| weight != 0.0), "{settings}");
}

#[test]
fn ids_alone_get_the_very_model_of_the_blend_and_one_title_brings_the_hybrid() {
    let lab = lab();
    let line = |user: usize| (0..12).fold(format!("u{user}"), |line, k| format!("{line} i{}", (user + k * k) % 151));
    let file = lab.dir().join("likes.txt");
    std::fs::write(&file, (0..600).map(line).collect::<Vec<_>>().join("\n")).unwrap();
    lab.run_cli(&["import", "adjacency", file.to_str().unwrap()]).unwrap();
    let train = |flags: &[&str]| lab.run_cli(&[&["train", "--wait", "--force", "--dim", "8"], flags].concat()).unwrap();
    let said = train(&[]);
    let client = lab.client(0);
    assert!(said.contains("blend of graph and ials, the default for data that has only ids"), "{said}");
    train(&["--algorithm", "blend"]);
    assert_eq!(jobs::part_hashes(&client, 1).unwrap(), jobs::part_hashes(&client, 2).unwrap());
    assert_eq!(client.put("/v1/items/i7", &json!({ "title": "Sencha" })).unwrap().0, 200);
    assert!(train(&[]).contains("hybrid ("));
}

#[test]
fn sixteen_events_are_enough_with_and_without_anything_to_hold_out() {
    let lab = lab();
    let event = |n: usize| {
        json!({ "event_id": format!("e{n}"), "user_id": format!("u{}", n / 3), "item_id": format!("i{}", n * n % 7),
            "type": "view" })
    };
    lab.client(0).ingest(&(0..16).map(event).collect::<Vec<_>>()).unwrap();
    for (version, flags) in [(1, &[][..]), (2, &["--holdout", "0"][..])] {
        let said = lab.run_cli(&[&["train", "--wait"], flags].concat()).unwrap();
        assert!(said.contains(&format!("version {version} is live")) && said.contains("not measured"), "{said}");
        let response = lab.client(1).recommend("u1", 3).unwrap();
        assert_eq!(
            (&response["model"]["version"], &response["items"][0]["source"]),
            (&json!(version), &json!("model"))
        );
    }
}

/// Likes depend only on an item's popularity and users have no individual taste, so no model can beat the popularity
/// baseline.
#[test]
fn a_version_that_does_not_beat_popularity_waits_until_somebody_activates_it() {
    let lab = lab();
    // Item i is liked by one in i + 1 users, chosen by a generator with a fixed seed.
    let mut state = 7u64;
    let mut draw = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize
    };
    let mut events = Vec::new();
    for user in 0..400 {
        for item in (0..200).filter(|item| draw() % (item + 1) == 0).collect::<Vec<usize>>() {
            events.push(json!({ "event_id": format!("{user}-{item}"), "user_id": format!("u{user}"),
                "item_id": format!("i{item}"), "type": "view", "timestamp": 1_700_000_000_000i64 + draw() as i64 % 1_000_000 }));
        }
    }
    lab.client(0).ingest(&events).unwrap();
    // A model with one dimension and one epoch is worse than counting likes.
    let poor = ["train", "--algorithm", "ials", "--dim", "1", "--epochs", "1", "--wait"];
    let refused = lab.run_cli(&poor).unwrap_err().to_string();
    assert!(refused.contains("not live") && refused.contains("does not beat that of the most popular"), "{refused}");
    assert_eq!(lab.client(1).recommend("u1", 3).unwrap()["model"]["version"], 0);
    for command in [&["status"][..], &["models", "list"]] {
        let told: String = lab.run_cli(command).unwrap().split_whitespace().collect();
        assert!(told.contains("popular"), "{command:?} does not say why: {told}");
    }
    lab.run_cli(&["models", "activate", "1"]).unwrap();
    assert_eq!(lab.client(0).recommend("u1", 3).unwrap()["model"]["version"], 1);
}
