//! Tests the recommendation store, and the guide to experiments.

use crate::python_client::InstalledClient;
use crate::support::{must, start_cluster};
use docent_chaos::client::NodeClient;
use docent_chaos::docs;
use docent_chaos::test_cluster::{self, TestCluster};
use serde_json::{Value, json};
use std::fmt::Debug;
use std::process::Command;
use std::time::{Duration, Instant};

const USERS: usize = 200;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls `read` until its result satisfies the condition, and returns that result.
#[track_caller]
pub(crate) fn poll_until<T: Debug>(read: impl Fn() -> T, condition: impl Fn(&T) -> bool) -> T {
    let start = Instant::now();
    loop {
        let found = read();
        if condition(&found) {
            return found;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out; the last value was {found:?}");
        std::thread::sleep(Duration::from_millis(100)); // between polls of other processes
    }
}

/// Waits until every node has caught up with the latest cluster metadata that any node has.
pub(crate) fn wait_for_metadata(cluster: &TestCluster) {
    let indexes =
        || [0, 1, 2].map(|node| must(cluster.client(node).get("/v1/cluster"))["metadata_index"].as_u64().unwrap());
    let newest = indexes().into_iter().max().unwrap();
    poll_until(indexes, |indexes| indexes.iter().all(|index| *index >= newest));
}

/// Sends eight likes for each of `user_count` users, whose ids start with `prefix`.
pub(crate) fn send_likes(client: &NodeClient, prefix: &str, user_count: usize) {
    let mut events = Vec::new();
    for user in 0..user_count {
        for number in 0..8 {
            let item = (user + number * number) % 53;
            events.push(json!({ "user_id": format!("{prefix}{user}"), "item_id": format!("i{item}"), "type": "like" }));
        }
    }
    client.ingest(&events).unwrap();
}

/// Starts a cluster with version 1 live and version 2 staged. Their dimensions differ, so a query vector of one version
/// cannot be used with the other.
fn start_shop() -> TestCluster {
    let cluster = start_cluster();
    send_likes(&cluster.client(0), "u", USERS);
    for flags in ["--dim 8", "--dim 16 --no-activate"] {
        let command = format!("train --wait --algorithm ials --holdout 0 {flags}");
        cluster.run_cli(&command.split(' ').collect::<Vec<_>>()).unwrap();
    }
    wait_for_metadata(&cluster);
    cluster
}

fn set_recommendation_store(cluster: &TestCluster, recommendations: Value) {
    let mut schema = must(cluster.client(0).get("/v1/schema"));
    schema["recommendations"] = recommendations;
    must(cluster.client(0).put("/v1/schema", &schema));
    wait_for_metadata(cluster);
}

/// Waits until a user has `count` stored recommendations, and returns them.
#[track_caller]
fn wait_for_history(client: &NodeClient, user: &str, count: usize) -> Value {
    let read = || client.get(&format!("/v1/users/{user}/recommendations/history")).unwrap().1;
    poll_until(read, |body| body["recommendations"].as_array().map(Vec::len) == Some(count))["recommendations"].take()
}

fn send_feedback(client: &NodeClient, user: &str, kind: &str, response: &Value, index: usize) {
    let item = &response["items"][index]["id"];
    let id = &response["recommendation_id"];
    let event = json!({ "user_id": user, "item_id": item, "type": kind, "recommendation_id": id });
    assert_eq!(client.ingest(&[event]).unwrap(), ["accepted"]);
}

/// Lists are fully randomized, and clicks depend only on position: position p is clicked in proportion to 1 / p.
#[test]
fn the_ranker_learns_the_position_bias_from_stored_recommendations() {
    let cluster = start_shop();
    let client = cluster.client(0);
    send_likes(&client, "v", 600);
    set_recommendation_store(&cluster, json!({ "keep_days": 1 }));
    let mut indexes = (0..6).flat_map(|index| std::iter::repeat_n(index, 60 / (index + 1))).cycle();
    for user in (0..600).map(|user| format!("v{user}")) {
        let response = client.recommend_with(json!({ "user_id": user, "n": 6, "exploration": 1 })).unwrap();
        send_feedback(&client, &user, "like", &response, indexes.next().unwrap());
    }
    for user in 0..600 {
        wait_for_history(&client, &format!("v{user}"), 1);
    }
    let opt_out = json!({ "collect": true, "recommend": true, "train": false });
    for user in 0..12 {
        must(client.put(&format!("/v1/users/v{user}/consent"), &opt_out));
    }

    let printed = cluster.run_cli(&["train", "--wait", "--force", "--dim", "8"]).unwrap();
    assert!(printed.contains("it read 588 shown lists"), "{printed}");
    let models = must(client.get("/v1/models"));
    let trained = models["models"].as_array().unwrap().iter().find(|model| model["version"] == 3).unwrap();
    let bias = trained["metrics"]["ranker.position_bias"].as_f64().unwrap();
    assert!((bias - 1.0).abs() < 0.2, "{bias}");
}

#[test]
fn recommendations_are_stored_with_their_user_until_erased_or_expired() {
    let mut cluster = start_shop();
    let client = cluster.client(0);
    client.recommend("u0", 3).unwrap();
    wait_for_history(&client, "u0", 0);
    set_recommendation_store(&cluster, json!({ "keep_days": 1 }));
    must(client.patch("/v1/users/u2", &json!({ "consent": { "collect": false } })));
    for user in ["u2", "stranger", "u3"] {
        client.recommend(user, 3).unwrap();
    }
    let first = client.recommend("u0", 3).unwrap();
    wait_for_history(&client, "u0", 1);
    let second = client.recommend_with(json!({ "user_id": "u0", "n": 3, "cursor": first["cursor"] })).unwrap();
    send_feedback(&client, "u0", "click", &second, 1);
    let stored = wait_for_history(&cluster.client(1), "u0", 2);
    let item = &stored[0]["items"][1];
    assert_eq!(
        json!([stored[0]["version"], item["item_id"], item["position"], item["events"][0]["type"]]),
        json!([1, second["items"][1]["id"], 5, "click"])
    );
    must(client.put("/v1/items/new", &json!({})));
    poll_until(|| client.metric(r#"docent_freshness_seconds_count{write="item"}"#).unwrap(), |count| *count > 0.0);

    wait_for_history(&client, "u3", 1);
    client.recommend("u3", 3).unwrap();
    must(client.delete("/v1/users/u3"));
    poll_until(|| client.metric("docent_recommendations_written_total").unwrap(), |written| *written == 4.0);
    for (user, status) in [("u2", 200), ("u3", 404), ("stranger", 404)] {
        wait_for_history(&client, user, 0);
        assert_eq!(client.get(&format!("/v1/users/{user}")).unwrap().0, status);
    }
    must(client.post("/v1/users/u4/merge", &json!({ "from": "u0" })));
    assert_eq!(wait_for_history(&client, "u4", 2)[0]["items"][1]["events"][0]["type"], "click");
    cluster.run_cli(&["verify"]).unwrap();

    set_recommendation_store(&cluster, Value::Null);
    let expired = |node| cluster.client(node).metric("docent_recommendations_expired_total").unwrap();
    poll_until(|| (0..3).map(expired).sum::<f64>(), |expired| *expired == 2.0);
    set_recommendation_store(&cluster, json!({ "keep_days": 1 }));
    wait_for_history(&client, "u4", 0);
    client.recommend("u4", 3).unwrap();
    let stored = wait_for_history(&client, "u4", 1);
    cluster.kill_all_and_restart().unwrap();
    assert_eq!(wait_for_history(&cluster.client(2), "u0", 1), stored);
}

/// The code blocks of `docs/experiments.md`: each one's name, whether it may be retried because it only reads data
/// written in the background, and its expected output.
const GUIDE_STEPS: &[(&str, bool, &[&str])] = &[
    ("shop", false, &["version 1 is live"]),
    ("start", false, &["experiment new-model is running", "version 2"]),
    ("traffic", false, &[]),
    ("results", true, &["Arm new is clearly higher than control", r#""winner":"new""#]),
    ("decide", false, &["arm new was rolled out", "experiment new-model ended", "new wins"]),
    ("scenarios", false, &["scenario home-diverse", "of experiment variety", "experiment variety is removed"]),
    ("proof", false, &["a difference in total revenue shows after about", "Which row sells more items"]),
    ("store", false, &["default -> keep_days 30, fatigue 10"]),
    ("click", false, &["accepted"]),
    ("history", true, &["┆ click", r#""type":"click""#]),
    ("ignore", false, &[]),
    ("fatigue", true, &["fatigued: it was shown in 10 visits"]),
    ("export", false, &[r#""user_id":"finn""#, "user_id,recommendation_id,", ",true,false,click"]),
    ("metrics", true, &["docent_experiment_enrollments_total{", r#"docent_freshness_seconds_count{write="event"}"#]),
];

#[test]
fn the_experiments_guide_works_as_written() {
    let blocks = docs::code_blocks("docs/experiments.md").unwrap();
    assert!(blocks.iter().map(|block| &block.name).eq(GUIDE_STEPS.iter().map(|(name, ..)| name)));
    let python_client = InstalledClient::install("test");
    let cluster = start_cluster();
    let path = format!(
        "{}:{}",
        test_cluster::docent_binary().unwrap().parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let node = &cluster.addresses()[0];
    for (block, (name, may_lag, expected)) in blocks.iter().zip(GUIDE_STEPS) {
        let run = || {
            let mut shell = Command::new("bash");
            shell.args(["-euo", "pipefail", "-c", &block.text.replace("127.0.0.1:7501", node)]);
            let output = docent_chaos::credentials::isolate_cli(&mut shell)
                .current_dir(cluster.dir())
                .env("PATH", &path)
                .env("PYTHONPATH", &python_client.python_path)
                .env("DOCENT_NODES", node)
                .output()
                .unwrap();
            let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(output.status.success(), "{name}: {printed}");
            printed
        };
        let is_expected = |printed: &String| expected.iter().all(|part| printed.contains(part));
        let printed = poll_until(run, |printed| is_expected(printed) || !may_lag);
        assert!(is_expected(&printed), "{name}: {expected:?}\n{printed}");
    }
}
