//! Tests training jobs on a cluster: cancellation, retries after failures, warm starts, and cluster-wide activation of
//! versions.

use crate::support::{start_cluster, start_single_node};
use docent_chaos::client::NodeClient;
use docent_chaos::jobs;
use docent_chaos::test_cluster::duplicating_proxy::DuplicatingProxy;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

fn start_with_data() -> TestCluster {
    let cluster = start_cluster();
    import_generated(&cluster);
    cluster
}

fn import_generated(cluster: &TestCluster) {
    cluster
        .run_cli(&["import", "generated", "--users", "1000", "--items", "500", "--events", "30000", "--seed", "5"])
        .unwrap();
}

/// A timeout far longer than any of these jobs takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

fn is_under_way(job: &Value) -> bool {
    job["state"] == "running" && job["progress"]["epoch"].as_u64().is_some_and(|epoch| epoch >= 1)
}

#[test]
fn a_job_can_be_cancelled_and_activation_and_rollback_reach_every_node() {
    let cluster = start_with_data();
    let clients: Vec<NodeClient> = (0..3).map(|i| cluster.client(i)).collect();
    let id = jobs::start(&clients[0], &json!({ "dim": 64, "epochs": 1000, "holdout": 0.0 })).unwrap();
    jobs::wait_until(&clients[0], id, "under way", WAIT_TIMEOUT, is_under_way).unwrap();
    let (status, body) = clients[1].post(&format!("/v1/jobs/{id}:cancel"), &json!({})).unwrap();
    assert_eq!(status, 200, "{body}");
    jobs::wait_until(&clients[2], id, "cancelled", WAIT_TIMEOUT, |job| job["state"] == "cancelled").unwrap();
    assert_eq!(clients[0].recommend("1", 3).unwrap()["model"]["version"], 0, "a cancelled job must not go live");

    // Both versions are evaluated. The second is so much better that it passes the quality check with any seed.
    for (version, dim, epochs) in [(1, "1", "1"), (2, "16", "6")] {
        cluster
            .run_cli(&["train", "--algorithm", "ials", "--dim", dim, "--epochs", epochs, "--force", "--wait"])
            .unwrap();
        assert_eq!(served_versions(&clients), [version; 3]);
    }
    let (status, body) = clients[1].post("/v1/models:rollback", &json!({})).unwrap();
    assert_eq!(status, 200, "{body}");
    let start = Instant::now();
    while served_versions(&clients) != [1; 3] {
        assert!(
            start.elapsed() < Duration::from_secs(30),
            "timed out waiting for all nodes to serve the rolled-back version: {:?}",
            served_versions(&clients)
        );
    }
}

/// A version that is much worse than the live one must not go live unless its activation is forced.
#[test]
fn a_worse_version_is_held_back_and_evaluation_says_why() {
    let cluster = start_with_data();
    let client = cluster.client(0);
    cluster.run_cli(&["train", "--algorithm", "graph", "--wait"]).unwrap();
    // This model beats the popularity baseline, but is much worse than the live version.
    let refused = cluster
        .run_cli(&["train", "--algorithm", "ials", "--dim", "2", "--epochs", "2", "--wait"])
        .unwrap_err()
        .to_string();
    assert!(refused.contains("version 2 is staged and not live: its ndcg@20"), "{refused}");
    assert_eq!(served_versions(&[cluster.client(0), cluster.client(1), cluster.client(2)]), [1; 3]);
    let (_, listed) = client.get("/v1/models").unwrap();
    let held_back = |version: usize| listed["models"][version - 1]["held_back"].clone();
    assert_eq!(held_back(1), Value::Null);
    assert!(held_back(2).as_str().is_some_and(|why| why.contains("live version 1")), "{listed}");

    let model = cluster.run_cli(&["--output", "json", "evaluate", "1"]).unwrap();
    let model: Value = serde_json::from_str(&model).unwrap();
    let metric = |name: &str| model["metrics"][name].as_f64().unwrap_or_else(|| panic!("no {name}: {model}"));
    assert!(metric("ndcg@20.low") < metric("ndcg@20") && metric("ndcg@20") < metric("ndcg@20.high"));
    assert!((0.0..=1.0).contains(&metric("coverage@20")) && metric("novelty@20") > 0.0);
    let tried = cluster.run_cli(&["evaluate", "--algorithm", "ials", "--dim", "4", "--epochs", "2"]).unwrap();
    assert!(tried.contains("version 3, algorithm ials") && tried.contains("users by number of positives"), "{tried}");
    assert_eq!(client.recommend("1", 3).unwrap()["model"]["version"], 1, "an evaluation must not activate its model");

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
fn a_new_model_goes_live_after_the_catalog_has_grown_tenfold() {
    let cluster = start_cluster();
    let import_and_train = |items: &str, events: &str, more: &[&str]| {
        cluster
            .run_cli(&["import", "generated", "--users", "1000", "--items", items, "--events", events, "--seed", "5"])
            .unwrap();
        cluster
            .run_cli(&[&["train", "--algorithm", "ials", "--dim", "16", "--epochs", "6", "--wait"], more].concat())
            .unwrap()
    };
    // With only 60 items, the 20 most popular are hard to beat, so force the activation.
    let first = import_and_train("60", "12000", &["--force"]);
    assert!(first.contains("version 1 is live"), "{first}");
    let second = import_and_train("900", "60000", &[]);
    assert!(second.contains("version 2 is live") && second.contains("users since version 1 was trained"), "{second}");
    assert_eq!(served_versions(&[cluster.client(0), cluster.client(1), cluster.client(2)]), [2; 3]);
    let metric = |version: usize| {
        let (_, listed) = cluster.client(0).get("/v1/models").unwrap();
        listed["models"][version - 1]["metrics"]["ndcg@20"].as_f64().unwrap()
    };
    assert!(metric(2) < metric(1) * 0.9, "the stored metrics must favor the old version: {} {}", metric(1), metric(2));
}

/// Regression test: versions that could not be evaluated were reported with the metric "0.0000 (0.0000 to 0.0000)".
#[test]
fn a_version_that_cannot_be_evaluated_goes_live_and_is_reported_as_not_measured() {
    let cluster = start_cluster();
    let like = |n: usize| {
        json!({ "event_id": format!("e{n}"), "user_id": format!("u{}", n / 3), "item_id": format!("i{}", n % 7),
            "type": "view" })
    };
    cluster.client(0).ingest(&(0..300).map(like).collect::<Vec<_>>()).unwrap();
    for version in [1, 2] {
        let printed =
            cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "4", "--epochs", "2", "--wait"]).unwrap();
        assert!(
            printed.contains(&format!("version {version} is live")) && printed.contains("not measured"),
            "{printed}"
        );
        assert!(!printed.contains("0.0000"), "{printed}");
        assert_eq!(printed.contains("not compared with version 1"), version == 2, "{printed}");
    }
}

fn served_versions(clients: &[NodeClient]) -> Vec<u64> {
    clients.iter().map(|client| client.recommend("1", 3).unwrap()["model"]["version"].as_u64().unwrap()).collect()
}

#[test]
fn a_warm_start_continues_from_the_live_version() {
    let cluster = start_with_data();
    let client = cluster.client(1);
    // Trains and activates the next version, and returns its job.
    let run = |version: u64, flags: &[&str]| {
        let always = ["train", "--wait", "--force", "--epochs", "8", "--warm-epochs", "2", "--regularization", "0.01"];
        cluster.run_cli(&[&always, flags].concat()).unwrap();
        let (_, listed) = client.get("/v1/jobs").unwrap();
        let made = listed["jobs"].as_array().unwrap().iter().find(|job| job["version"] == version).cloned();
        made.unwrap_or_else(|| panic!("no job produced version {version}: {listed}"))
    };
    let last_epoch = |job: &Value, phase: &str| {
        let of_phase = |step: &&Value| step["phase"] == phase;
        let last = job["progress_history"].as_array().unwrap().iter().rfind(of_phase).cloned();
        last.map(|step| step["epoch"].as_u64().unwrap())
    };
    let first = run(1, &["--dim", "16"]);
    assert_eq!((&first["settings"]["warm_from"], last_epoch(&first, "train")), (&Value::Null, Some(8)), "{first}");

    // Add users and items that the first version has not seen.
    cluster
        .run_cli(&["import", "generated", "--users", "1200", "--items", "550", "--events", "36000", "--seed", "5"])
        .unwrap();
    let second = run(2, &["--dim", "16"]);
    assert_eq!(second["settings"]["warm_from"], 1, "{second}");
    assert_eq!(
        (last_epoch(&second, "train_for_evaluation"), last_epoch(&second, "train")),
        (Some(8), Some(2)),
        "{second}"
    );
    // With the same data and the same starting version, skipping the evaluation must produce the same model parts.
    let again = run(3, &["--dim", "16", "--warm-from", "1", "--holdout", "0"]);
    assert_eq!(last_epoch(&again, "train_for_evaluation"), None);
    let hashes = |version: u64| jobs::part_hashes(&client, version).unwrap();
    assert_eq!(hashes(3), hashes(2));
    let wider = run(4, &["--dim", "8", "--holdout", "0"]);
    assert_eq!(
        (&wider["settings"]["warm_from"], last_epoch(&wider, "train")),
        (&Value::Null, Some(8)),
        "a job with a different dimension should not be warm-started"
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
fn an_incremental_version_continues_from_the_live_one_until_the_cluster_queues_a_full_run() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let import = |users: &str, events: &str| {
        cluster.run_cli(&["import", "generated", "--users", users, "--items", "200", "--events", events]).unwrap();
    };
    let train = || -> Value {
        let command = ["--output", "json", "train", "--incremental", "--wait", "--force", "--dim", "8"];
        serde_json::from_str(&cluster.run_cli(&command).unwrap()).unwrap()
    };
    import("200", "3000");
    let first = train();
    assert_eq!(first["job"]["full_run_reason"], "no version is live", "{first}");

    import("260", "4200");
    let second = train();
    let model = &second["model"];
    assert_eq!((&model["settings"]["warm_from"], &second["job"]["full_run_reason"]), (&json!(1), &Value::Null));
    assert!(model["metrics"]["graph.recounted_items"].as_f64().unwrap() > 0.0, "{second}");
    assert!(model["comparison"].as_str().unwrap().contains("cover only the likes since that version"), "{second}");
    assert!(second["job"]["progress"]["share"].as_f64().unwrap() > 0.0, "{second}");
    assert!(cluster.run_cli(&["models", "list"]).unwrap().contains("continued from version 1"));

    // The chain of this job expires shortly after it is queued.
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as f64;
    let hours = (now_ms + 8_000.0 - first["job"]["created_ms"].as_f64().unwrap()) / 3_600_000.0;
    let id = jobs::start(&client, &json!({ "incremental": true, "dim": 8, "full_run_hours": hours })).unwrap();
    let third = jobs::wait_for_success(&client, id, WAIT_TIMEOUT).unwrap();
    assert_eq!(third["settings"]["warm_from"], 2, "{third}");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while jobs::fetch_job(&client, id + 1).is_err() {
        assert!(Instant::now() < deadline, "the cluster did not queue a full run");
        std::thread::sleep(Duration::from_millis(200));
    }
    let forced = jobs::wait_for_success(&client, id + 1, WAIT_TIMEOUT).unwrap();
    assert!(forced["settings"]["warm_from"].is_null(), "{forced}");
    assert!(forced["full_run_reason"].as_str().unwrap().contains("older than full_run_hours"), "{forced}");
}

#[test]
fn an_incremental_job_reads_only_changed_users_and_gives_the_same_model() {
    // Use one node, because a shard whose leader changes between two jobs is read in full by its new worker.
    let mut cluster = start_single_node();
    import_generated(&cluster);
    let first = train_and_count_reads(&cluster);
    assert!(first.users_read > 900.0 && first.items_read > 400.0, "{first:?}");
    let unchanged = train_and_count_reads(&cluster);
    assert_eq!(unchanged.part_hashes, first.part_hashes);
    assert_eq!((unchanged.users_read, unchanged.items_read), (0.0, 0.0), "unchanged data must not be read again");

    let client = cluster.client(0);
    let opt_out = json!({ "collect": true, "recommend": true, "train": false });
    assert_eq!(client.put("/v1/users/u1/consent", &opt_out).unwrap().0, 200);
    assert_eq!(client.delete("/v1/users/u2").unwrap().0, 200);
    let view = |user: &str, item: &str| json!({ "event_id": "e", "user_id": user, "item_id": item, "type": "view" });
    client.ingest(&[view("u3", "a new item"), view("a new user", "i1")]).unwrap();
    let incremental = train_and_count_reads(&cluster);
    assert!((1.0..200.0).contains(&incremental.users_read), "only a few users may be read again: {incremental:?}");
    assert!(incremental.items_read > 0.0, "the new item must be read");
    assert_ne!(incremental.part_hashes, first.part_hashes);

    cluster.kill_all_and_restart().unwrap();
    let after_restart = train_and_count_reads(&cluster);
    assert!(after_restart.users_read > 900.0, "all users must be read after a restart: {after_restart:?}");
    assert_eq!(after_restart.part_hashes, incremental.part_hashes);
}

/// The model that a job produced, and how much data it read.
#[derive(Debug)]
struct CountedJob {
    part_hashes: Vec<(u64, String)>,
    users_read: f64,
    items_read: f64,
}

/// Trains a model on a cluster of one node.
fn train_and_count_reads(cluster: &TestCluster) -> CountedJob {
    const USERS_READ: &str = "docent_train_users_read_total";
    const ITEMS_READ: &str = "docent_train_items_read_total";
    let client = cluster.client(0);
    let users_before = client.metric(USERS_READ).unwrap();
    let items_before = client.metric(ITEMS_READ).unwrap();
    let job = jobs::start(&client, &json!({ "algorithm": "ials", "dim": 16, "epochs": 2, "holdout": 0.1 })).unwrap();
    let version = jobs::wait_for_success(&client, job, WAIT_TIMEOUT).unwrap()["version"].as_u64().unwrap();
    CountedJob {
        users_read: client.metric(USERS_READ).unwrap() - users_before,
        items_read: client.metric(ITEMS_READ).unwrap() - items_before,
        part_hashes: jobs::part_hashes(&client, version).unwrap(),
    }
}

/// Settings of jobs with many training steps, so that they can be interrupted halfway.
const LONG_JOB_SETTINGS: [&str; 3] = [
    r#"{ "dim": 32, "epochs": 40, "holdout": 0.0 }"#,
    r#"{ "algorithm": "softmax", "dim": 16, "epochs": 8, "batch": 4096, "negatives": 128, "holdout": 0.0 }"#,
    r#"{ "algorithm": "softmax", "dim": 16, "epochs": 16, "batch": 4096, "negatives": 128, "staleness": 2, "holdout": 0.0 }"#,
];

#[test]
fn a_job_whose_driver_is_killed_resumes_and_gives_the_same_model() {
    // Save a checkpoint after every step, so that progress survives the driver's crash however fast the machine is.
    let node_settings = "[train]\ncheckpoint_interval_ms = 0\n".to_owned();
    let mut cluster =
        TestCluster::start(&TestClusterOptions { coordinators: 1, node_settings, ..TestClusterOptions::default() })
            .unwrap();
    import_generated(&cluster);
    for settings in LONG_JOB_SETTINGS {
        let settings: Value = serde_json::from_str(settings).unwrap();
        let clean = jobs::start(&cluster.client(0), &settings).unwrap();
        jobs::wait_for_success(&cluster.client(0), clean, WAIT_TIMEOUT).unwrap();

        let id = jobs::start(&cluster.client(0), &settings).unwrap();
        let running = jobs::wait_until(&cluster.client(0), id, "half done", WAIT_TIMEOUT, |job| {
            jobs::has_reached_fraction(job, 0.5)
        })
        .unwrap();
        let victim = jobs::node_index(&cluster, &cluster.client(0), running["driver"].as_u64().unwrap()).unwrap();
        cluster.nodes[victim].kill().unwrap();
        let survivor = cluster.client((victim + 1) % 3);
        let again = jobs::wait_until(&survivor, id, "running on another driver", WAIT_TIMEOUT, |job| {
            job["attempt"] != running["attempt"] && jobs::has_reached_fraction(job, 0.0)
        });
        let again = again.unwrap();
        assert!(jobs::has_reached_fraction(&again, 0.25), "the job did not resume from its checkpoint: {again}");
        let ended = jobs::wait_for_success(&survivor, id, WAIT_TIMEOUT).unwrap();
        assert_ne!(ended["driver"], running["driver"]);
        let version = |job: u64| jobs::fetch_job(&survivor, job).unwrap()["version"].as_u64().unwrap();
        let hashes = |job: u64| jobs::part_hashes(&survivor, version(job)).unwrap();
        assert_eq!(hashes(id), hashes(clean));
        let start = Instant::now();
        while survivor.recommend("1", 3).unwrap()["model"]["version"] != version(id) {
            assert!(
                start.elapsed() < WAIT_TIMEOUT,
                "timed out waiting for the model to go live on two nodes:\n{}",
                cluster.log_tails(20)
            );
            std::thread::sleep(Duration::from_millis(20)); // between polls of another process
        }
        cluster.nodes[victim].start().unwrap();
        cluster.wait_ready(WAIT_TIMEOUT).unwrap();
    }
}

#[test]
fn duplicating_every_training_request_does_not_change_the_model() {
    const JOB_SETTINGS: [&str; 7] = [
        r#"{ "algorithm": "ials", "dim": 16, "epochs": 4, "holdout": 0.1 }"#,
        "{}",
        r#"{ "algorithm": "graph", "neighbours": 50, "holdout": 0.1 }"#,
        r#"{ "algorithm": "softmax", "dim": 16, "epochs": 2, "batch": 4096, "negatives": 128, "holdout": 0.1 }"#,
        r#"{ "algorithm": "sequence", "dim": 16, "epochs": 2, "batch": 4096, "negatives": 128, "holdout": 0.1 }"#,
        r#"{ "algorithm": "softmax", "dim": 16, "epochs": 2, "batch": 4096, "staleness": 2, "holdout": 0.1 }"#,
        r#"{ "algorithm": "ials", "dim": 16, "epochs": 4, "min_positives": 20, "items_max": 100, "holdout": 0.1 }"#,
    ];
    let parts = |duplicates_requests: bool| -> Vec<_> {
        let cluster = TestCluster::start(&TestClusterOptions {
            coordinators: 1,
            should_duplicate_requests: duplicates_requests,
            ..TestClusterOptions::default()
        })
        .unwrap();
        cluster
            .run_cli(&["import", "generated", "--users", "400", "--items", "200", "--events", "8000", "--seed", "5"])
            .unwrap();
        let client = cluster.client(0);
        let hashes = JOB_SETTINGS.map(|settings| {
            let repeated = || cluster.duplicating_proxy().map(DuplicatingProxy::duplicated_count);
            let before = repeated();
            let job = jobs::start(&client, &serde_json::from_str(settings).unwrap()).unwrap();
            let ended = jobs::wait_for_success(&client, job, WAIT_TIMEOUT).unwrap();
            assert_eq!(ended["attempt"], 1, "{ended}");
            // Each worker gets at least the requests to open, load, shuffle, train and publish.
            assert!(before.zip(repeated()).is_none_or(|(before, after)| after > before + 15), "{settings}");
            jobs::part_hashes(&client, ended["version"].as_u64().unwrap()).unwrap()
        });
        hashes.into()
    };
    assert_eq!(parts(false), parts(true));
}

#[test]
fn a_job_that_exceeds_the_memory_budget_leaves_out_users_and_fails_only_if_that_does_not_help() {
    let node_settings = format!("[train]\nmemory_bytes_max = {}\n", 1 << 20);
    let options = TestClusterOptions { nodes: 1, coordinators: 1, replication: 1, ..TestClusterOptions::default() };
    let cluster = TestCluster::start(&TestClusterOptions { node_settings, ..options }).unwrap();
    import_generated(&cluster);
    let client = cluster.client(0);

    let large = jobs::start(&client, &json!({ "algorithm": "ials", "dim": 512, "epochs": 1 })).unwrap();
    let failed = jobs::wait_until(&client, large, "failed", WAIT_TIMEOUT, |job| job["state"] == "failed").unwrap();
    assert_eq!(failed["attempt"], 1, "another attempt would fail too: {failed}");
    let error = failed["error"].as_str().unwrap();
    assert!(error.contains("train.memory_bytes_max allows 1.0 MiB") && error.contains("--dim"), "{error}");

    let old_like = json!({ "user_id": "inactive", "item_id": "i374", "timestamp": 1_000_000_000_000_i64 });
    assert_eq!(client.ingest(&[old_like]).unwrap(), ["accepted"]);
    let printed = cluster.run_cli(&["train", "--dim", "8", "--epochs", "1", "--holdout", "0", "--wait"]).unwrap();
    assert!(printed.contains("version 1 is live") && printed.contains("training left out"), "{printed}");
    assert_eq!(client.recommend("inactive", 3).unwrap()["items"][0]["source"], "model");
    let advice = client.get("/v1/data-quality").unwrap().1["advice"].to_string();
    for part in ["users_left_out", "outgrown_settings", "--holdout 0", "--dim 8"] {
        assert!(advice.contains(part), "no {part:?}: {advice}");
    }
}

/// An item with very few likes is excluded from the model, and is served like a new item.
#[test]
fn items_excluded_from_the_model_are_still_recommended() {
    let cluster = start_cluster();
    cluster
        .run_cli(&["import", "generated", "--users", "300", "--items", "500", "--events", "6000", "--seed", "5"])
        .unwrap();
    let client = cluster.client(0);
    let train = |flags: &[&str]| -> Value {
        let all =
            [&["--output", "json", "train", "--wait", "--force", "--dim", "16", "--epochs", "4"][..], flags].concat();
        let printed: Value = serde_json::from_str(&cluster.run_cli(&all).unwrap()).unwrap();
        printed["model"].clone()
    };
    let metric = |model: &Value, name: &str| model["metrics"][name].as_f64().unwrap();
    let unlimited = train(&[]);
    let limited = train(&["--items-max", "100"]);
    assert!(metric(&unlimited, "items") > 300.0, "{unlimited}");
    assert!((1.0..=100.0).contains(&metric(&limited, "items")), "{limited}");
    assert_eq!(limited["settings"]["items_max"], 100);
    assert_eq!(
        metric(&limited, "users"),
        metric(&unlimited, "users"),
        "users whose items are all excluded should still be counted"
    );
    let listed = client.recommend("1", 200).unwrap();
    let items = listed["items"].as_array().unwrap();
    assert_eq!(listed["model"]["version"], limited["version"]);
    assert!(items.len() > 100, "items outside the model must be recommended too: {listed}");
    let refused = cluster.run_cli(&["train", "--min-positives", "1000000", "--wait"]).unwrap_err().to_string();
    assert!(refused.contains("no item is in the model"), "{refused}");
}

/// Regression test: restored events keep sequence numbers that exceed the new cluster's log indexes, so they counted as
/// newer than every version.
#[test]
fn restored_likes_are_not_new_to_a_version_that_was_trained_on_them() {
    let dir = tempfile::tempdir().unwrap();
    let source = start_single_node();
    for number in 0..400 {
        let user = format!("u{}", number % 40);
        let item = format!("i{}", number % 23);
        let like = json!({ "event_id": format!("e{number}"), "user_id": user, "item_id": item, "type": "like" });
        source.client(0).ingest(&[like]).unwrap();
    }
    source.run_cli(&["backup", "create", dir.path().to_str().unwrap(), "--name", "b"]).unwrap();

    let restored = start_single_node();
    restored.run_cli(&["backup", "restore", dir.path().join("b").to_str().unwrap()]).unwrap();
    let train = ["--output", "json", "train", "--algorithm", "graph", "--wait", "--force"];
    restored.run_cli(&train).unwrap();
    let second: Value = serde_json::from_str(&restored.run_cli(&train).unwrap()).unwrap();
    let metrics = &second["model"]["metrics"];
    assert!(metrics["ndcg@20"].is_number() && metrics["live_comparison.users"].is_null(), "{metrics}");
}
