//! Tests training schedules and studies, which must keep running when coordinators crash.

use docent_chaos::client::NodeClient;
use docent_chaos::jobs;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// A timeout far longer than any step of these tests takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

fn import_generated(cluster: &TestCluster, seed: &str) {
    cluster
        .run_cli(&["import", "generated", "--users", "500", "--items", "300", "--events", "10000", "--seed", seed])
        .unwrap();
}

fn schedule(client: &NodeClient, name: &str) -> Option<Value> {
    let (status, listed) = client.get("/v1/schedules").unwrap();
    assert_eq!(status, 200, "{listed}");
    listed["schedules"].as_array().unwrap().iter().find(|schedule| schedule["name"] == name).cloned()
}

/// Waits until a schedule has queued the given run, and returns the id of its latest job.
fn wait_for_run(cluster: &TestCluster, name: &str, run: u64) -> u64 {
    let start = Instant::now();
    loop {
        let seen = schedule(&cluster.client(0), name).unwrap();
        if seen["runs"].as_u64().unwrap() >= run {
            return seen["last_job"].as_u64().unwrap();
        }
        assert!(
            start.elapsed() < WAIT_TIMEOUT,
            "timed out waiting for run {run} of the schedule: {seen}\n{}",
            cluster.log_tails(20)
        );
        std::thread::sleep(Duration::from_millis(100)); // between polls of other processes
    }
}

#[test]
fn a_schedule_trains_after_new_events_and_survives_coordinator_restarts() {
    let mut cluster = TestCluster::start(&TestClusterOptions::default()).unwrap();
    import_generated(&cluster, "5");
    let graph = ["--algorithm", "graph", "--neighbours", "20", "--holdout", "0"];
    let set = [&["schedule", "set", "fresh", "--after-events", "8000"][..], &graph].concat();
    let printed = cluster.run_cli(&set).unwrap();
    assert!(printed.contains("schedule fresh trains graph after 8,000 new events"), "{printed}");
    let first = wait_for_run(&cluster, "fresh", 1);
    jobs::wait_for_success(&cluster.client(1), first, WAIT_TIMEOUT).unwrap();

    // The new leader must read the schedule, its last job and the event count at that time from the cluster metadata.
    for index in 0..cluster.coordinators.len() {
        cluster.coordinators[index].kill().unwrap();
        cluster.coordinators[index].start().unwrap();
    }
    import_generated(&cluster, "6");
    let second = wait_for_run(&cluster, "fresh", 2);
    let ended = jobs::wait_for_success(&cluster.client(2), second, WAIT_TIMEOUT).unwrap();
    assert_eq!(ended["settings"]["algorithm"], "graph", "{ended}");
    assert!(second > first);
    let phases: Vec<&str> =
        ended["progress_history"].as_array().unwrap().iter().filter_map(|step| step["phase"].as_str()).collect();
    assert!(phases.contains(&"count_pairs"), "{ended}");
    assert_eq!(
        schedule(&cluster.client(0), "fresh").unwrap()["runs"],
        2,
        "the schedule should queue no job without new events"
    );

    let body = json!({ "every": "1s", "settings": { "algorithm": "graph", "neighbours": 20, "holdout": 0.0 } });
    let (status, response) = cluster.client(1).put("/v1/schedules/often", &body).unwrap();
    assert_eq!((status, &response["every"], &response["runs"]), (200, &json!("1s"), &json!(0)), "{response}");
    let listed = cluster.run_cli(&["schedule", "list"]).unwrap();
    assert!(listed.contains("often") && listed.contains("every 1s") && listed.contains("fresh"), "{listed}");
    wait_for_run(&cluster, "often", 2);
    cluster.run_cli(&["schedule", "remove", "often"]).unwrap();
    assert_eq!(schedule(&cluster.client(2), "fresh").unwrap()["after_events"], 8_000);
    let (status, response) = cluster.client(0).delete("/v1/schedules/often").unwrap();
    assert_eq!((status, &response["error"]["kind"]), (404, &json!("not_found")), "{response}");
}

#[test]
fn a_study_survives_coordinator_restarts_and_activates_the_best_settings() {
    let mut cluster = TestCluster::start(&TestClusterOptions::default()).unwrap();
    import_generated(&cluster, "5");
    let client = cluster.client(1);
    let study = || {
        let (status, listed) = client.get("/v1/studies").unwrap();
        assert_eq!(status, 200, "{listed}");
        listed["studies"][0].clone()
    };
    let wait = |what: &str, condition: &dyn Fn(&Value) -> bool| {
        let start = Instant::now();
        while !condition(&study()) {
            assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}: {}", study());
            std::thread::sleep(Duration::from_millis(100)); // between polls of other processes
        }
    };
    let search = ["--search", "power=0.2..4", "--search", "neighbours=1,20,40"];
    cluster.run_cli(&[&["tune", "start", "s", "--trials", "5", "--algorithm", "graph"][..], &search].concat()).unwrap();
    wait("the first trial", &|study| study["trial_results"].as_array().is_some_and(|trials| !trials.is_empty()));
    for index in 0..cluster.coordinators.len() {
        cluster.coordinators[index].kill().unwrap();
        cluster.coordinators[index].start().unwrap();
    }
    wait("the end", &|study| study["is_finished"] == true);
    let study = study();
    let trials = study["trial_results"].as_array().unwrap();
    let score = |trial: &Value| trial["score"].as_f64().unwrap_or_else(|| panic!("{trial}"));
    assert_eq!(trials.len(), 5);
    assert_eq!(trials[0]["values"], json!({}), "the first trial should use the given settings unchanged");
    let best = trials.iter().reduce(|best, trial| if score(trial) > score(best) { trial } else { best }).unwrap();
    let job = jobs::wait_for_success(&client, study["best_job"].as_u64().unwrap(), WAIT_TIMEOUT).unwrap();
    for name in ["power", "neighbours"] {
        let value = best["values"][name].as_f64();
        assert!(value.is_none() || job["settings"][name].as_f64() == value, "{name}: {job}, {best}");
    }
    let start = Instant::now();
    while client.recommend("1", 3).unwrap()["model"]["version"] != job["version"] {
        assert!(start.elapsed() < WAIT_TIMEOUT, "the best model did not go live:\n{}", cluster.log_tails(20));
    }
    let shown = cluster.run_cli(&["tune", "show", "s"]).unwrap();
    assert!(shown.contains("ndcg@20") && shown.contains("as given") && shown.contains("neighbours"), "{shown}");
    cluster.run_cli(&["tune", "remove", "s"]).unwrap();
    assert_eq!(cluster.client(0).delete("/v1/studies/s").unwrap().0, 404);
}

#[test]
fn erased_events_do_not_cancel_out_new_ones() {
    let options = TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 1,
        item_shards: 1,
        ..TestClusterOptions::default()
    };
    let cluster = TestCluster::start(&options).unwrap();
    let client = cluster.client(0);
    let like_ten_items = |user: &str| {
        let events = (0..10).map(|item| json!({ "user_id": user, "item_id": format!("i{item}"), "type": "like" }));
        client.ingest(&events.collect::<Vec<_>>()).unwrap();
    };
    like_ten_items("ann");
    let body = json!({ "after_events": 10, "settings": { "algorithm": "graph", "holdout": 0 } });
    assert_eq!(client.put("/v1/schedules/fresh", &body).unwrap().0, 200);
    jobs::wait_for_success(&client, wait_for_run(&cluster, "fresh", 1), WAIT_TIMEOUT).unwrap();
    assert_eq!(client.delete("/v1/users/ann").unwrap().0, 200);
    like_ten_items("ben");
    wait_for_run(&cluster, "fresh", 2);
}
