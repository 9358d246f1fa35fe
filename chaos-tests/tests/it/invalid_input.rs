//! Tests that invalid input gets the documented status and a clear error that names the field, and is never partially
//! applied.

use crate::support::start_single_node;
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions, docent_binary};
use serde_json::{Value, json};
use std::process::Command;

/// A response, its expected status, and a text that must appear in the error's field or message.
struct BadRequestCase {
    what: &'static str,
    response: anyhow::Result<(u16, Value)>,
    status: u16,
    expected_text: &'static str,
}

fn case(
    what: &'static str,
    response: anyhow::Result<(u16, Value)>,
    status: u16,
    expected_text: &'static str,
) -> BadRequestCase {
    BadRequestCase { what, response, status, expected_text }
}

fn assert_errors(cases: Vec<BadRequestCase>) {
    for case in cases {
        let (status, body) = case.response.unwrap();
        assert_eq!(status, case.status, "{}: {body}", case.what);
        let error = &body["error"];
        let error_text = format!(
            "{} {}",
            error["field"].as_str().unwrap_or_default(),
            error["message"].as_str().unwrap_or_default()
        );
        assert!(
            error_text.contains(case.expected_text),
            "{}: {body} does not name {:?}",
            case.what,
            case.expected_text
        );
        assert!(error["kind"].is_string(), "{}: {body}", case.what);
    }
}

fn event(change: impl FnOnce(&mut Value)) -> Value {
    let mut event = json!({ "event_id": "bad", "user_id": "u", "item_id": "i", "type": "click", "timestamp": 1_700_000_000_000u64 });
    change(&mut event);
    json!({ "events": [event] })
}

/// Asserts that an event is rejected individually: the request succeeds, and the event's result names the invalid
/// field.
fn assert_event_rejected(client: &NodeClient, what: &str, body: &Value, field: &str) {
    let (status, body) = client.post("/v1/events", body).unwrap();
    assert_eq!(status, 200, "{what}: {body}");
    let result = &body["results"][0];
    assert_eq!(result["outcome"], "rejected", "{what}: {body}");
    assert!(
        result["error"]["field"].as_str().unwrap_or_default().contains(field),
        "{what}: {body} does not name {field}"
    );
}

fn check_invalid_events(client: &NodeClient) {
    let long = "x".repeat(257);
    assert_event_rejected(client, "empty user", &event(|e| e["user_id"] = json!("")), "user_id");
    assert_event_rejected(client, "long user", &event(|e| e["user_id"] = json!(long)), "user_id");
    assert_event_rejected(client, "empty item", &event(|e| e["item_id"] = json!("")), "item_id");
    assert_event_rejected(client, "long event id", &event(|e| e["event_id"] = json!("e".repeat(257))), "event_id");
    assert_event_rejected(client, "infinite value", &event(|e| e["value"] = json!(1e300)), "value");
    assert_event_rejected(
        client,
        "far future",
        &event(|e| e["timestamp"] = json!("2200-01-01T00:00:00Z")),
        "timestamp",
    );
    assert_event_rejected(client, "before 1970", &event(|e| e["timestamp"] = json!(-5)), "timestamp");
    assert_errors(vec![
        case("unknown field", client.post("/v1/events", &event(|e| e["colour"] = json!("red"))), 400, "colour"),
        case("wrong type", client.post("/v1/events", &event(|e| e["user_id"] = json!(7.5))), 400, "user_id"),
        case("not JSON", client.post_raw("/v1/events", b"{\"events\": ["), 400, ""),
        case("invalid UTF-8", client.post_raw("/v1/events", b"{\"events\": [{\"user_id\": \"\xff\"}]}"), 400, ""),
        case(
            "NaN",
            client.post_raw("/v1/events", b"{\"events\": [{\"user_id\": \"u\", \"item_id\": \"i\", \"value\": NaN}]}"),
            400,
            "",
        ),
    ]);
    let many: Vec<Value> =
        (0..10_001).map(|i| json!({ "event_id": format!("m{i}"), "user_id": "u", "item_id": "i" })).collect();
    let huge = json!({ "events": [{ "user_id": "u", "item_id": "i", "context": { "k": "x".repeat(9 << 20) } }] });
    assert_errors(vec![
        case("10,001 events", client.post("/v1/events", &json!({ "events": many })), 400, "events"),
        case("9 MiB", client.post("/v1/events", &huge), 413, ""),
    ]);
}

fn check_invalid_requests(client: &NodeClient) {
    let recommend = |body: Value| client.post("/v1/recommend", &body);
    assert_errors(vec![
        case("n of 0", recommend(json!({ "user_id": "u", "n": 0 })), 400, "n"),
        case("n of 1001", recommend(json!({ "user_id": "u", "n": 1001 })), 400, "n"),
        case("reserved", recommend(json!({ "user_id": "u", "min_coverage": 0.5 })), 501, "min_coverage"),
        case(
            "misspelt dry run",
            client.post("/v1/placement", &json!({ "action": "drain", "node": 102, "dryrun": true })),
            400,
            "dryrun",
        ),
        case("unknown field", recommend(json!({ "user_id": "u", "mood": 1 })), 400, "mood"),
        case("bad session", recommend(json!({ "user_id": "u", "session": "garbage" })), 400, "session"),
        case("no user", recommend(json!({ "n": 5 })), 400, "user_id"),
        case("unknown user", client.get("/v1/users/nobody"), 404, ""),
        case("unknown item", client.get("/v1/items/nothing"), 404, ""),
        case("like an unknown item", client.get("/v1/items/nothing/similar"), 404, ""),
        case("take-down of an unknown item", client.post("/v1/items/nothing:take-down", &json!({})), 404, ""),
        case("unknown path", client.get("/v1/nowhere"), 404, ""),
        case("unknown version", client.post("/v1/models/99:activate", &json!({})), 404, "99"),
        case("unknown job", client.post("/v1/jobs/99:cancel", &json!({})), 404, "99"),
        case("unknown schedule", client.delete("/v1/schedules/none"), 404, "none"),
        case("never due", client.put("/v1/schedules/s", &json!({})), 400, "every"),
        case("no time", client.put("/v1/schedules/s", &json!({ "every": "soon" })), 400, "every"),
        case("no name", client.put("/v1/schedules/A%20b", &json!({ "every": "6h" })), 400, "name"),
        case("unknown study", client.delete("/v1/studies/none"), 404, "none"),
        case("nothing to search", client.put("/v1/studies/s", &json!({ "space": {} })), 400, "space"),
        case("half a range", client.put("/v1/studies/s", &json!({ "space": { "dim": { "low": 1 } } })), 400, "space"),
        case(
            "a range beyond the setting's",
            client.put("/v1/studies/s", &json!({ "space": { "dim": { "low": 0, "high": 9 } } })),
            400,
            "dim",
        ),
        case("bad setting", client.post("/v1/jobs", &json!({ "dim": 0 })), 400, "dim"),
        case("consent that is not a flag", client.put("/v1/users/u/consent", &json!({ "train": "no" })), 400, "train"),
        case(
            "a category too long",
            client.put("/v1/items/i", &json!({ "categories": ["c".repeat(257)] })),
            400,
            "categories",
        ),
    ]);
}

/// Asserts that the rejected requests stored nothing.
fn assert_nothing_stored(cluster: &TestCluster) {
    assert_eq!(cluster.run_cli(&["export", "events"]).unwrap().trim(), "");
    assert_eq!(cluster.client(0).get("/v1/users/u").unwrap().0, 404);
}

fn start_expecting_failure(cluster: &TestCluster, change: impl FnOnce(String) -> String) -> String {
    let config = std::fs::read_to_string(cluster.dir().join("node-1.toml")).unwrap();
    let path = cluster.dir().join("broken.toml");
    std::fs::write(&path, change(config)).unwrap();
    let output = Command::new(docent_binary().unwrap()).args(["node", "--config"]).arg(&path).output().unwrap();
    assert!(!output.status.success());
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Returns the settings text with the data directory replaced.
fn replace_data_dir(config: &str, from: &str, to: &str) -> String {
    config.replace(&format!("data_dir = {from:?}"), &format!("data_dir = {to:?}"))
}

fn address_setting(config: &str, key: &str) -> String {
    let line = config.lines().find(|line| line.starts_with(key)).unwrap();
    line.split('"').nth(1).unwrap().to_owned()
}

/// Asserts that a node refuses to start with invalid settings, a used port or a locked directory, and says why.
fn check_invalid_node_settings(cluster: &TestCluster) {
    let with_new_data_dir = |config: String, name: &str| {
        let dir = cluster.dir().join(name).display().to_string();
        replace_data_dir(&config, &cluster.dir().join("node-1").display().to_string(), &dir)
    };
    let with_free_ports = |config: String| {
        let internal = address_setting(&config, "internal_listen");
        let query = address_setting(&config, "query_listen");
        config
            .replace(&format!("internal_listen = \"{internal}\""), "internal_listen = \"127.0.0.1:0\"")
            .replace(&format!("query_listen = \"{query}\""), "query_listen = \"127.0.0.1:0\"")
    };
    let in_use = start_expecting_failure(cluster, |config| with_new_data_dir(config, "other"));
    assert!(in_use.contains("in use"), "{in_use}");
    let locked = start_expecting_failure(cluster, with_free_ports);
    assert!(locked.contains("another docent"), "{locked}");
    let unknown = start_expecting_failure(cluster, |config| format!("colour = 1\n{config}"));
    assert!(unknown.contains("colour"), "{unknown}");
}

#[test]
fn invalid_input_gets_a_clear_error_and_stores_nothing() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    check_invalid_events(&client);
    check_invalid_requests(&client);
    assert_nothing_stored(&cluster);
    check_invalid_node_settings(&cluster);
    assert!(client.is_ready(), "{}", cluster.log_tails(20));
}

/// The client must get the coordinator's own error, and not a "no leader" error caused by the gateway's retries.
#[test]
fn a_full_job_queue_is_reported_as_overloaded() {
    let mut cluster = TestCluster::start(&TestClusterOptions {
        nodes: 2,
        coordinators: 1,
        replication: 1,
        ..TestClusterOptions::default()
    })
    .unwrap();
    let client = cluster.client(0);
    // Jobs stay queued while half of the shards are unavailable. Otherwise they would fail for lack of events,
    // sometimes as fast as they are submitted.
    cluster.nodes[1].kill().unwrap();
    let mut responses = (0..1_000).map(|_| client.post("/v1/jobs", &json!({ "dim": 8 })).unwrap());
    let (status, body) =
        responses.find(|(status, _)| *status != 200).expect("the queue accepted 1,000 jobs without rejecting one");
    assert_eq!((status, &body["error"]["kind"]), (429, &json!("overloaded")), "{body}");
    assert!(body["error"]["retry_after_ms"].is_u64(), "{body}");
}

/// A join token admits only one node, and a data directory belongs to only one cluster.
#[test]
fn a_used_token_and_a_foreign_directory_are_refused() {
    let mut cluster = start_single_node();
    let config = std::fs::read_to_string(cluster.dir().join("node-1.toml")).unwrap();
    let data_dir = cluster.dir().join("node-1").display().to_string();
    let with_other_ports = |config: String| {
        let internal = address_setting(&config, "internal_listen");
        let query = address_setting(&config, "query_listen");
        config.replace(&internal, "127.0.0.1:17871").replace(&query, "127.0.0.1:17872")
    };
    let used = start_expecting_failure(&cluster, |config| {
        with_other_ports(replace_data_dir(&config, &data_dir, &format!("{data_dir}-second")))
    });
    assert!(used.contains("token") && used.contains("docent token create"), "{used}");

    cluster.members().try_for_each(|member| member.kill()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let saved_dir = directory.path().join("node");
    std::fs::rename(&data_dir, &saved_dir).unwrap();
    drop(cluster);
    let other = start_single_node();
    let other_config = std::fs::read_to_string(other.dir().join("node-1.toml")).unwrap();
    let coordinators = |config: &str| config.lines().find(|line| line.starts_with("coordinators")).unwrap().to_owned();
    let foreign = start_expecting_failure(&other, |_| {
        with_other_ports(
            replace_data_dir(&config, &data_dir, &saved_dir.display().to_string())
                .replace(&coordinators(&config), &coordinators(&other_config)),
        )
    });
    assert!(foreign.contains("cluster"), "{foreign}");
}
