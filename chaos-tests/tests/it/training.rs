//! Tests training jobs on a cluster: cancellation, retries after failures, warm starts, and cluster-wide activation of
//! versions.

use docent_chaos::client::NodeClient;
use docent_chaos::jobs;
use docent_chaos::test_cluster::duplicating_proxy::DuplicatingProxy;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

fn filled() -> TestCluster {
    let cluster = TestCluster::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap();
    fill(&cluster);
    cluster
}

fn fill(cluster: &TestCluster) {
    cluster
        .run_cli(&["import", "generated", "--users", "1000", "--items", "500", "--events", "30000", "--seed", "5"])
        .unwrap();
}

/// A timeout far longer than any of these jobs takes.
const GUARD: Duration = Duration::from_secs(90);

fn is_under_way(job: &Value) -> bool {
    job["state"] == "running" && job["progress"]["epoch"].as_u64().is_some_and(|epoch| epoch >= 1)
}

#[test]
fn a_cancelled_job_ends_and_versions_go_live_and_back_everywhere_at_once() {
    let cluster = filled();
    let clients: Vec<NodeClient> = (0..3).map(|i| cluster.client(i)).collect();
    let id = jobs::start(&clients[0], &json!({ "dim": 64, "epochs": 1000, "holdout": 0.0 })).unwrap();
    jobs::wait_until(&clients[0], id, "under way", GUARD, is_under_way).unwrap();
    let (status, body) = clients[1].post(&format!("/v1/jobs/{id}:cancel"), &json!({})).unwrap();
    assert_eq!(status, 200, "{body}");
    jobs::wait_until(&clients[2], id, "cancelled", GUARD, |job| job["state"] == "cancelled").unwrap();
    assert_eq!(clients[0].recommend("1", 3).unwrap()["model"]["version"], 0, "a cancelled job must not go live");

    // Both versions are evaluated. The second is so much better that it passes the quality check with any seed.
    for (version, dim, epochs) in [(1, "1", "1"), (2, "16", "6")] {
        cluster
            .run_cli(&["train", "--algorithm", "ials", "--dim", dim, "--epochs", epochs, "--force", "--wait"])
            .unwrap();
        assert_eq!(versions(&clients), [version; 3]);
    }
    let (status, body) = clients[1].post("/v1/models:rollback", &json!({})).unwrap();
    assert_eq!(status, 200, "{body}");
    let start = Instant::now();
    while versions(&clients) != [1; 3] {
        assert!(start.elapsed() < Duration::from_secs(30), "the rollback is not everywhere: {:?}", versions(&clients));
    }
}

/// A version that is much worse than the live one must not go live unless its activation is forced.
#[test]
fn a_worse_version_is_held_back_and_evaluation_says_why() {
    let cluster = filled();
    let client = cluster.client(0);
    cluster.run_cli(&["train", "--algorithm", "graph", "--wait"]).unwrap();
    // This model beats the popularity baseline, but is much worse than the live version.
    let refused = cluster
        .run_cli(&["train", "--algorithm", "ials", "--dim", "2", "--epochs", "2", "--wait"])
        .unwrap_err()
        .to_string();
    assert!(refused.contains("version 2 is staged and not live: its ndcg@20"), "{refused}");
    assert_eq!(versions(&[cluster.client(0), cluster.client(1), cluster.client(2)]), [1; 3]);
    let (_, listed) = client.get("/v1/models").unwrap();
    let held_back = |version: usize| listed["models"][version - 1]["held_back"].clone();
    assert_eq!(held_back(1), Value::Null);
    assert!(held_back(2).as_str().is_some_and(|why| why.contains("live version 1")), "{listed}");

    let shown = cluster.run_cli(&["--output", "json", "evaluate", "1"]).unwrap();
    let shown: Value = serde_json::from_str(&shown).unwrap();
    let figure = |name: &str| shown["metrics"][name].as_f64().unwrap_or_else(|| panic!("no {name}: {shown}"));
    assert!(figure("ndcg@20.low") < figure("ndcg@20") && figure("ndcg@20") < figure("ndcg@20.high"));
    assert!((0.0..=1.0).contains(&figure("coverage@20")) && figure("novelty@20") > 0.0);
    let tried = cluster.run_cli(&["evaluate", "--algorithm", "ials", "--dim", "4", "--epochs", "2"]).unwrap();
    assert!(tried.contains("version 3, algorithm ials") && tried.contains("users by their positives"), "{tried}");
    assert_eq!(client.recommend("1", 3).unwrap()["model"]["version"], 1, "what is only tried does not become live");

    let (status, body) = client.post("/v1/models/2:activate", &json!({})).unwrap();
    assert_eq!((status, body["error"]["kind"].as_str()), (409, Some("conflict")), "{body}");
    cluster.run_cli(&["models", "activate", "2", "--force"]).unwrap();
    assert_eq!(client.recommend("1", 3).unwrap()["model"]["version"], 2);
    cluster.run_cli(&["train", "--dim", "4", "--epochs", "1", "--holdout", "0", "--no-activate", "--wait"]).unwrap();
    let unmeasured = cluster.run_cli(&["evaluate", "4"]).unwrap_err();
    assert!(unmeasured.to_string().contains("version 4 was not measured"), "{unmeasured}");
}

/// Regression test: metrics are lower on a larger catalog, because there are more items to rank. Comparing them with
/// the live version's old metrics kept an early model live permanently.
#[test]
fn a_catalogue_that_grew_tenfold_gets_its_new_model() {
    let cluster = TestCluster::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap();
    let grow = |items: &str, events: &str, more: &[&str]| {
        cluster
            .run_cli(&["import", "generated", "--users", "1000", "--items", items, "--events", events, "--seed", "5"])
            .unwrap();
        cluster
            .run_cli(&[&["train", "--algorithm", "ials", "--dim", "16", "--epochs", "6", "--wait"], more].concat())
            .unwrap()
    };
    // With only 60 items, the 20 most popular are hard to beat, so force the activation.
    let first = grow("60", "12000", &["--force"]);
    assert!(first.contains("version 1 is live"), "{first}");
    let second = grow("900", "60000", &[]);
    assert!(second.contains("version 2 is live") && second.contains("users did since"), "{second}");
    assert_eq!(versions(&[cluster.client(0), cluster.client(1), cluster.client(2)]), [2; 3]);
    let figure = |version: usize| {
        let (_, listed) = cluster.client(0).get("/v1/models").unwrap();
        listed["models"][version - 1]["metrics"]["ndcg@20"].as_f64().unwrap()
    };
    assert!(figure(2) < figure(1) * 0.9, "the figures of their own days say otherwise: {} {}", figure(1), figure(2));
}

/// Regression test: versions that could not be evaluated were reported with the metric "0.0000 (0.0000 to 0.0000)".
#[test]
fn a_version_that_nobody_can_measure_says_so_and_why_it_goes_live() {
    let cluster = TestCluster::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap();
    let like = |n: usize| {
        json!({ "event_id": format!("e{n}"), "user_id": format!("u{}", n / 3), "item_id": format!("i{}", n % 7),
            "type": "view" })
    };
    cluster.client(0).ingest(&(0..300).map(like).collect::<Vec<_>>()).unwrap();
    for version in [1, 2] {
        let said = cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "4", "--epochs", "2", "--wait"]).unwrap();
        assert!(said.contains(&format!("version {version} is live")) && said.contains("not measured"), "{said}");
        assert!(!said.contains("0.0000"), "{said}");
        assert_eq!(said.contains("not compared with version 1"), version == 2, "{said}");
    }
}

fn versions(clients: &[NodeClient]) -> Vec<u64> {
    clients.iter().map(|client| client.recommend("1", 3).unwrap()["model"]["version"].as_u64().unwrap()).collect()
}

#[test]
fn a_job_goes_on_from_the_live_version_with_what_came_since() {
    let cluster = filled();
    let client = cluster.client(1);
    // Trains and activates the next version, and returns its job.
    let run = |version: u64, flags: &[&str]| {
        let always = ["train", "--wait", "--force", "--epochs", "8", "--warm-epochs", "2", "--regularization", "0.01"];
        cluster.run_cli(&[&always, flags].concat()).unwrap();
        let (_, listed) = client.get("/v1/jobs").unwrap();
        let made = listed["jobs"].as_array().unwrap().iter().find(|job| job["version"] == version).cloned();
        made.unwrap_or_else(|| panic!("nothing made version {version}: {listed}"))
    };
    let passes = |job: &Value, phase: &str| {
        let of_phase = |step: &&Value| step["phase"] == phase;
        let last = job["progress_history"].as_array().unwrap().iter().rfind(of_phase).cloned();
        last.map(|step| step["epoch"].as_u64().unwrap())
    };
    let first = run(1, &["--dim", "16"]);
    assert_eq!((&first["settings"]["warm_from"], passes(&first, "train")), (&Value::Null, Some(8)), "{first}");

    // Add users and items that the first version has not seen.
    cluster
        .run_cli(&["import", "generated", "--users", "1200", "--items", "550", "--events", "36000", "--seed", "5"])
        .unwrap();
    let second = run(2, &["--dim", "16"]);
    assert_eq!(second["settings"]["warm_from"], 1, "{second}");
    assert_eq!((passes(&second, "train to evaluate"), passes(&second, "train")), (Some(8), Some(2)), "{second}");
    // With the same data and the same starting version, skipping the evaluation must produce the same model parts.
    let again = run(3, &["--dim", "16", "--warm-from", "1", "--holdout", "0"]);
    assert_eq!(passes(&again, "train to evaluate"), None);
    let hashes = |version: u64| jobs::part_hashes(&client, version).unwrap();
    assert_eq!(hashes(3), hashes(2));
    let wider = run(4, &["--dim", "8", "--holdout", "0"]);
    assert_eq!(
        (&wider["settings"]["warm_from"], passes(&wider, "train")),
        (&Value::Null, Some(8)),
        "another dimension"
    );

    let refused = cluster.run_cli(&["train", "--warm-epochs", "1", "--warm-from", "99"]).unwrap_err().to_string();
    assert!(refused.contains("no model version 99"), "{refused}");
    let retired =
        cluster.run_cli(&["train", "--dim", "16", "--warm-epochs", "1", "--warm-from", "1"]).unwrap_err().to_string();
    assert!(retired.contains("version 1 is no longer stored"), "{retired}");
    let named = ["schedule", "set", "hourly", "--every", "1h", "--warm-epochs", "1", "--warm-from", "3"];
    assert!(cluster.run_cli(&named).unwrap_err().to_string().contains("warm_from"));
}

#[test]
fn a_job_that_follows_another_reads_only_who_changed_and_ends_with_the_same_bytes() {
    // Use one node, because a shard whose leader changes between two jobs is read in full by its new worker.
    let mut cluster = TestCluster::start(&TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        ..TestClusterOptions::default()
    })
    .unwrap();
    fill(&cluster);
    let train = |cluster: &TestCluster| {
        let read = || {
            let of = |what: &str| -> f64 {
                let name = format!("docent_train_{what}_read_total");
                (0..cluster.nodes.len()).map(|node| cluster.client(node).metric(&name).unwrap()).sum()
            };
            [of("users"), of("items")]
        };
        let client = cluster.client(0);
        let before = read();
        let job =
            jobs::start(&client, &json!({ "algorithm": "ials", "dim": 16, "epochs": 2, "holdout": 0.1 })).unwrap();
        let version = jobs::wait_for_success(&client, job, GUARD).unwrap()["version"].as_u64().unwrap();
        let after = read();
        (jobs::part_hashes(&client, version).unwrap(), [after[0] - before[0], after[1] - before[1]])
    };
    let (first, [everybody, items]) = train(&cluster);
    assert!(everybody > 900.0 && items > 400.0, "{everybody} users, {items} items");
    let (again, [few, items]) = train(&cluster);
    assert_eq!((again, few, items), (first.clone(), 0.0, 0.0), "nothing changed");
    let client = cluster.client(0);
    let error_response = json!({ "collect": true, "recommend": true, "train": false });
    assert_eq!(client.put("/v1/users/u1/consent", &error_response).unwrap().0, 200);
    assert_eq!(client.delete("/v1/users/u2").unwrap().0, 200);
    let like = |user: &str, item: &str| json!({ "event_id": "e", "user_id": user, "item_id": item, "type": "view" });
    client.ingest(&[like("u3", "a new item"), like("a new user", "i1")]).unwrap();
    let (second, [few, items]) = train(&cluster);
    assert!((1.0..200.0).contains(&few), "{few} of {everybody} users were read again");
    assert!(items > 0.0, "one is new");
    assert_ne!(second, first);
    cluster.kill_all_and_restart().unwrap();
    let (third, [everybody, _]) = train(&cluster);
    assert!(everybody > 900.0, "nothing is known after a restart: {everybody}");
    assert_eq!(third, second);
}

/// Settings of jobs that pass many barriers, so that they can be interrupted halfway.
const LONG: [&str; 3] = [
    r#"{ "dim": 32, "epochs": 40, "holdout": 0.0 }"#,
    r#"{ "algorithm": "softmax", "dim": 16, "epochs": 8, "batch": 4096, "negatives": 128, "holdout": 0.0 }"#,
    r#"{ "algorithm": "softmax", "dim": 16, "epochs": 16, "batch": 4096, "negatives": 128, "staleness": 2, "holdout": 0.0 }"#,
];

#[test]
fn a_job_whose_driver_is_killed_goes_on_with_another_to_the_same_bytes() {
    // Checkpoint at every barrier, so that progress survives the driver's crash however fast the machine is.
    let node_settings = "[train]\ncheckpoint_interval_ms = 0\n".to_owned();
    let mut cluster =
        TestCluster::start(&TestClusterOptions { coordinators: 1, node_settings, ..TestClusterOptions::default() })
            .unwrap();
    fill(&cluster);
    for settings in LONG {
        let settings: Value = serde_json::from_str(settings).unwrap();
        let clean = jobs::start(&cluster.client(0), &settings).unwrap();
        jobs::wait_for_success(&cluster.client(0), clean, GUARD).unwrap();

        let id = jobs::start(&cluster.client(0), &settings).unwrap();
        let running =
            jobs::wait_until(&cluster.client(0), id, "half done", GUARD, |job| jobs::has_reached_fraction(job, 0.5))
                .unwrap();
        let victim = jobs::node_index(&cluster, &cluster.client(0), running["driver"].as_u64().unwrap()).unwrap();
        cluster.nodes[victim].kill().unwrap();
        let survivor = cluster.client((victim + 1) % 3);
        let again = jobs::wait_until(&survivor, id, "with another", GUARD, |job| {
            job["attempt"] != running["attempt"] && jobs::has_reached_fraction(job, 0.0)
        });
        let again = again.unwrap();
        assert!(jobs::has_reached_fraction(&again, 0.25), "what was done is done again: {again}");
        let ended = jobs::wait_for_success(&survivor, id, GUARD).unwrap();
        assert_ne!(ended["driver"], running["driver"]);
        let version = |job: u64| jobs::fetch_job(&survivor, job).unwrap()["version"].as_u64().unwrap();
        let hashes = |job: u64| jobs::part_hashes(&survivor, version(job)).unwrap();
        assert_eq!(hashes(id), hashes(clean));
        let start = Instant::now();
        while survivor.recommend("1", 3).unwrap()["model"]["version"] != version(id) {
            assert!(start.elapsed() < GUARD, "the model does not go live on two nodes:\n{}", cluster.log_tails(20));
            std::thread::sleep(Duration::from_millis(20)); // between polls of another process
        }
        cluster.nodes[victim].start().unwrap();
        cluster.wait_ready(GUARD).unwrap();
    }
}

#[test]
fn a_job_whose_requests_all_come_twice_ends_with_the_same_bytes() {
    const FAMILIES: [&str; 7] = [
        r#"{ "algorithm": "ials", "dim": 16, "epochs": 4, "holdout": 0.1 }"#,
        "{}",
        r#"{ "algorithm": "graph", "neighbours": 50, "holdout": 0.1 }"#,
        r#"{ "algorithm": "softmax", "dim": 16, "epochs": 2, "batch": 4096, "negatives": 128, "holdout": 0.1 }"#,
        r#"{ "algorithm": "tower", "dim": 16, "epochs": 2, "batch": 4096, "negatives": 128, "holdout": 0.1 }"#,
        r#"{ "algorithm": "softmax", "dim": 16, "epochs": 2, "batch": 4096, "staleness": 2, "holdout": 0.1 }"#,
        r#"{ "dim": 16, "epochs": 4, "min_positives": 20, "items_max": 100, "holdout": 0.1 }"#,
    ];
    let parts = |repeats: bool| -> Vec<_> {
        let cluster = TestCluster::start(&TestClusterOptions {
            coordinators: 1,
            should_duplicate_requests: repeats,
            ..TestClusterOptions::default()
        })
        .unwrap();
        cluster
            .run_cli(&["import", "generated", "--users", "400", "--items", "200", "--events", "8000", "--seed", "5"])
            .unwrap();
        let client = cluster.client(0);
        let hashes = FAMILIES.map(|settings| {
            let repeated = || cluster.duplicating_proxy().map(DuplicatingProxy::duplicated_count);
            let before = repeated();
            let job = jobs::start(&client, &serde_json::from_str(settings).unwrap()).unwrap();
            let ended = jobs::wait_for_success(&client, job, GUARD).unwrap();
            assert_eq!(ended["attempt"], 1, "{ended}");
            // Each worker gets at least the requests to open, load, shuffle, train and publish.
            assert!(before.zip(repeated()).is_none_or(|(before, after)| after > before + 15), "{settings}");
            jobs::part_hashes(&client, ended["version"].as_u64().unwrap()).unwrap()
        });
        hashes.into()
    };
    assert_eq!(parts(false), parts(true));
}

/// An item with very few likes is excluded from the model, and is served like a new item.
#[test]
fn items_that_are_not_admitted_are_in_no_model_and_known_all_the_same() {
    let cluster = filled();
    let client = cluster.client(0);
    let train = |flags: &[&str]| -> Value {
        let all =
            [&["--output", "json", "train", "--wait", "--force", "--dim", "16", "--epochs", "4"][..], flags].concat();
        let said: Value = serde_json::from_str(&cluster.run_cli(&all).unwrap()).unwrap();
        said["model"].clone()
    };
    let figure = |model: &Value, name: &str| model["metrics"][name].as_f64().unwrap();
    let whole = train(&[]);
    let few = train(&["--items-max", "100"]);
    assert!(figure(&whole, "items") > 300.0, "{whole}");
    assert!((1.0..=100.0).contains(&figure(&few, "items")), "{few}");
    assert_eq!(few["settings"]["items_max"], 100);
    assert_eq!(figure(&few, "users"), figure(&whole, "users"), "a user of other items alone is a user");
    let listed = client.recommend("1", 200).unwrap();
    let items = listed["items"].as_array().unwrap();
    assert_eq!(listed["model"]["version"], few["version"]);
    assert!(items.len() > 100, "more than the model has: {listed}");
    let refused = cluster.run_cli(&["train", "--min-positives", "1000000", "--wait"]).unwrap_err().to_string();
    assert!(refused.contains("no item is in the model"), "{refused}");
}
