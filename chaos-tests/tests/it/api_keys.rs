//! Tests the life of API keys on real processes: revocation, outages of the coordinators, rate limits, last use, the
//! roles that commands need, and the audit log. Who may call what is tested in `permissions.rs`.

use crate::support::{eventually, must};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_client::v1::ExportRequest;
use docent_client::{ClientOptions, ClusterClient, GrpcClient};
use serde_json::{Value, json};
use std::time::Duration;

fn start_cluster_with_keys(nodes: usize) -> TestCluster {
    let options = TestClusterOptions {
        nodes,
        coordinators: 1,
        replication: nodes,
        user_shards: 2,
        item_shards: 1,
        require_keys: true,
        ..TestClusterOptions::default()
    };
    TestCluster::start(&options).unwrap()
}

/// A key that `docent keys create` has returned.
struct CreatedKey {
    id: String,
    secret: String,
}

fn create_key(cluster: &TestCluster, flags: &[&str]) -> CreatedKey {
    let output = cluster.run_cli(&[&["keys", "create", "--output", "json"], flags].concat()).unwrap();
    let created: Value = serde_json::from_str(&output).unwrap();
    CreatedKey {
        id: created["key"]["id"].as_str().unwrap().to_owned(),
        secret: created["secret"].as_str().unwrap().to_owned(),
    }
}

fn audit_text(cluster: &TestCluster, file: &str) -> String {
    std::fs::read_to_string(cluster.nodes[0].data_dir.join(format!("audit/{file}.jsonl"))).unwrap()
}

#[test]
fn a_revocation_reaches_every_node_and_outlasts_the_coordinators_and_a_restart() {
    let mut cluster = start_cluster_with_keys(3);
    let kept = create_key(&cluster, &["--role", "query"]);
    let revoked = create_key(&cluster, &["--role", "query"]);
    // These clients keep their connections open across the revocation.
    let clients: Vec<_> = (0..3).map(|node| cluster.client(node).with_key(Some(&revoked.secret))).collect();
    must(clients[0].get("/v1/popular"));
    eventually("all nodes know the key", || clients.iter().all(|client| client.get("/v1/popular").unwrap().0 == 200));
    eventually("the last use is listed", || {
        let listing = must(cluster.client(0).get("/v1/keys"));
        let keys = listing["keys"].as_array().unwrap();
        let is_used = |id: &str| keys.iter().any(|key| key["id"] == id && key["last_used_ms"].is_i64());
        is_used(&revoked.id) && !is_used(&kept.id)
    });

    cluster.run_cli(&["keys", "revoke", &revoked.id]).unwrap();
    assert_eq!(clients[0].get("/v1/popular").unwrap().0, 401);
    eventually("all nodes refuse it", || clients.iter().all(|client| client.get("/v1/popular").unwrap().0 == 401));
    assert_eq!(cluster.client(0).delete("/v1/keys/0000000000000000").unwrap().0, 409);

    cluster.coordinators[0].kill().unwrap();
    cluster.nodes[2].kill().unwrap();
    cluster.nodes[2].start().unwrap();
    for node in 0..3 {
        let client = cluster.client(node);
        let status = |key: &str| client.with_key(Some(key)).get("/v1/popular").map(|(status, _)| status).ok();
        eventually("the key works without coordinators", || status(&kept.secret) == Some(200));
        assert_eq!(status(&revoked.secret), Some(401));
        must(client.get("/v1/keys"));
    }
}

#[test]
fn a_node_that_reaches_only_other_nodes_learns_of_a_revocation() {
    let mut cluster = start_cluster_with_keys(2);
    let key = create_key(&cluster, &["--role", "query"]);
    let client = cluster.client(1).with_key(Some(&key.secret));
    let status = || client.get("/v1/popular").map(|(status, _)| status).ok();
    eventually("the second node accepts the key", || status() == Some(200));

    let silent_listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent_address = silent_listener.local_addr().unwrap().to_string();
    cluster.nodes[1].kill().unwrap();
    cluster.nodes[1].environment.push(("DOCENT_NODE__COORDINATORS".to_owned(), silent_address));
    cluster.nodes[1].start().unwrap();
    eventually("it accepts the key without coordinators", || status() == Some(200));
    assert_eq!(cluster.client(1).post("/v1/keys", &json!({ "roles": ["query"] })).unwrap().0 / 100, 5);

    cluster.run_cli(&["keys", "revoke", &key.id]).unwrap();
    eventually("it refuses the key", || status() == Some(401));
}

#[test]
fn a_revocation_ends_a_running_export() {
    let cluster = start_cluster_with_keys(1);
    // The export must be larger than what HTTP/2 and the sockets buffer for a client that does not read.
    for batch in 0..8 {
        let item = |number| json!({ "item_id": format!("{batch}-{number}"), "description": "x".repeat(4_000) });
        must(cluster.client(0).put("/v1/items", &json!({ "items": (0..500).map(item).collect::<Vec<_>>() })));
    }
    let key = create_key(&cluster, &["--role", "catalog"]);
    let options = ClientOptions::new(Duration::from_secs(30)).with_key(Some(key.secret.parse().unwrap()));
    let client = ClusterClient::with_options(&cluster.addresses(), options).unwrap();

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let export = client.call_idempotent(GrpcClient::export_items, ExportRequest::default());
    let mut pages = runtime.block_on(export).unwrap();
    cluster.run_cli(&["keys", "revoke", &key.id]).unwrap();
    let status = loop {
        match runtime.block_on(pages.message()) {
            Ok(page) => assert!(page.is_some(), "the export was completed with a revoked key"),
            Err(status) => break status,
        }
    };
    assert_eq!(status.code(), tonic::Code::Unauthenticated, "{status}");
}

#[test]
fn each_command_works_with_the_role_that_its_user_has() {
    let cluster = start_cluster_with_keys(1);
    let path = |name: &str| cluster.dir().join(name).to_str().unwrap().to_owned();
    let events = (0..400).map(|number| format!("u{},i{}\n", number % 20, (number * 7 + number / 20) % 40));
    std::fs::write(path("events.csv"), format!("user_id,item_id\n{}", events.collect::<String>())).unwrap();
    std::fs::write(path("items.csv"), "item_id,title\ni1,One\n").unwrap();
    for role in ["ingest", "query", "catalog", "train", "operate", "personal-data"] {
        std::fs::write(path(role), cluster.run_cli(&["keys", "create", "--role", role]).unwrap()).unwrap();
    }

    let commands: &[(&str, &[&str])] = &[
        ("ingest", &["import", "csv", &path("events.csv")]),
        ("catalog", &["import", "items", &path("items.csv")]),
        ("catalog", &["items", "get", "i1"]),
        ("train", &["train", "--wait", "--algorithm", "ials"]),
        ("query", &["recommend", "u1", "--output", "json"]),
        ("personal-data", &["explain", "u1", "i1"]),
        ("personal-data", &["users", "get", "u1"]),
        ("personal-data", &["export", "all", "--out", &path("plain-export")]),
        ("operate", &["status"]),
        ("operate", &["export", "all", "--out", &path("export")]),
        ("operate", &["backup", "create", &path("backups")]),
        ("operate", &["imports", "undo", "1"]),
    ];
    for (role, arguments) in commands {
        cluster.run_cli(&[*arguments, &["--key-file", &path(role)]].concat()).unwrap();
    }
    assert_eq!(must(cluster.client(0).get("/v1/users/u1/events"))["events"], json!([]), "the import was not undone");

    let refused = cluster.run_cli_unchecked(&["status", "--key-file", &path("query")]).unwrap();
    let message = String::from_utf8(refused.stderr).unwrap();
    assert!(message.contains("needs the role operate") && !message.contains("docent_sk_"), "{message}");
}

#[test]
fn the_audit_log_has_administrative_calls_personal_reads_and_refusals_but_no_user_id_or_secret() {
    let mut cluster = start_cluster_with_keys(1);
    let admin = cluster.client(0);
    let key = create_key(&cluster, &["--role", "query", "--name", "front-page", "--rate-limit", "1"]);
    let limited = admin.with_key(Some(&key.secret));
    admin.ingest(&[json!({ "user_id": "planted-user", "item_id": "i" })]).unwrap();
    must(admin.get("/v1/users/planted-user"));
    must(admin.get("/v1/users/planted-user/recommendations?explain=true"));
    assert_eq!(limited.get("/v1/users/planted-user").unwrap().0, 403);
    assert_eq!(admin.with_key(Some("planted-secret")).get("/v1/planted-user?planted-user").unwrap().0, 401);
    eventually("the rate limit is reached", || {
        let (status, body) = limited.get("/v1/popular").unwrap();
        status == 429 && body["error"]["retry_after_ms"].as_u64().is_some_and(|ms| (1..=1_000).contains(&ms))
    });
    cluster.nodes[0].terminate().unwrap();

    let expected = [
        ("administration", vec![json!(["bootstrap", "create_key", "ok"])]),
        ("personal-data", vec![json!(["bootstrap", "get_user", "ok"]), json!(["bootstrap", "get_reasons", "ok"])]),
        (
            "refusals",
            vec![
                json!(["front-page", "get_user", "permission_denied"]),
                json!([null, null, "malformed_key"]),
                json!(["front-page", "popular", "rate_limited"]),
            ],
        ),
    ];
    for (file, expected_records) in expected {
        let text = audit_text(&cluster, file);
        assert!(!text.contains("planted") && !text.contains("docent_sk_"), "{text}");
        let mut records = Vec::new();
        for line in text.lines() {
            let record: Value = serde_json::from_str(line).unwrap();
            assert!(record["time"].is_string() && record["peer"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
            records.push(json!([record["key_name"], record["operation"], record["result"]]));
        }
        assert_eq!(records, expected_records, "{file}");
    }
    assert!(audit_text(&cluster, "administration").contains(&key.id), "the created key is not named");
}
