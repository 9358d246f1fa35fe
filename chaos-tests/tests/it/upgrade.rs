//! Tests a rolling restart, and a rolling upgrade to a newer format. Each member in turn is stopped with SIGTERM and
//! restarted under load. No query or event may fail, and no acknowledged write may be lost.

use crate::backup::digests;
use crate::collections::create_collection;
use crate::folding::{export_events, folded_count, wait_until_migrated};
use crate::support::{eventually, must};
use docent_chaos::client::item_ids;
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::grpc::BlockingClient;
use docent_chaos::leaders::{self, GaugesByGroup};
use docent_chaos::load::{LoadResult, open_loop_while};
use docent_chaos::test_cluster::{MemberProcess, TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficReport, TrafficSpec};
use docent_types::codec::FORMAT_VERSION;
use docent_types::upgrade::Feature;
use serde_json::{Value, json};
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const LOAD: TrafficSpec = TrafficSpec {
    events_per_s: 45.0,
    batch_size: 3,
    queries_per_s: 15.0,
    page_size: 10,
    user_count: 400,
    item_count: 400,
};
/// Queries per second from clients that are not notified of restarts.
const FAILOVER_QUERIES_PER_S: f64 = 30.0;
/// The number of events to acknowledge between two restarts, which ensures that there is load during all of them.
const EVENTS_BETWEEN_RESTARTS: usize = 45;
/// A timeout far longer than a restart takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// Sends queries until `is_stopped` is set. The client is not notified of restarts and relies on its own failover.
fn query_with_failover(addresses: &[String], is_stopped: &AtomicBool) -> anyhow::Result<LoadResult> {
    let client = BlockingClient::new(addresses, Duration::from_secs(30));
    open_loop_while(
        FAILOVER_QUERIES_PER_S,
        60,
        |_| !is_stopped.load(Ordering::SeqCst),
        |number| {
            let response = client.recommend(&format!("u{}", number % LOAD.user_count), LOAD.page_size as u32)?;
            anyhow::ensure!(response.items.len() == LOAD.page_size, "the page is incomplete: {response:?}");
            Ok(())
        },
    )
}

/// Runs `change` under load. Asserts that no query or event fails, and that every acknowledged event is stored.
fn under_load(
    cluster: &mut TestCluster,
    name: &str,
    change: impl FnOnce(&mut TestCluster, &TrafficGenerator<'_>, &GatewayPool),
) {
    let addresses = cluster.addresses();
    let gateways = GatewayPool::new(&addresses);
    let is_stopped = AtomicBool::new(false);
    let traffic = TrafficGenerator::new(name, &gateways, LOAD);
    let start = Instant::now();
    let (report, failover_result) = std::thread::scope(|scope| {
        let running = scope.spawn(|| traffic.run());
        let failover_result = scope.spawn(|| query_with_failover(&addresses, &is_stopped));
        let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| change(cluster, &traffic, &gateways)));
        traffic.stop();
        is_stopped.store(true, Ordering::SeqCst);
        let report = running.join().unwrap().unwrap();
        let failover_result = failover_result.join().unwrap().unwrap();
        outcome.unwrap();
        (report, failover_result)
    });
    let TrafficReport { queries, events, failed_attempts, non_personalized, .. } = &report;
    println!(
        "{name}: {:.0} s; {} queries ({non_personalized} not personalized, p99 {:.0} ms, max {:.0} ms), {} from failover clients, {} \
         events acked in batches (p99 {:.0} ms, max {:.0} ms), {} failed attempts",
        start.elapsed().as_secs_f64(),
        queries.latencies.len(),
        queries.percentile_ms(0.99),
        queries.percentile_ms(1.0),
        failover_result.latencies.len(),
        traffic.acked_events().acked_count(),
        events.percentile_ms(0.99),
        events.percentile_ms(1.0),
        failed_attempts.len(),
    );
    let failures: Vec<&String> =
        queries.failures.iter().chain(&events.failures).chain(&failover_result.failures).collect();
    assert!(
        failures.is_empty() && failed_attempts.is_empty(),
        "{failures:#?}\n{failed_attempts:#?}\n{}",
        cluster.log_tails(10)
    );
    assert!(
        queries.latencies.len() > 50 && events.latencies.len() > 50,
        "the workload sent too few requests: {report:#?}"
    );
    traffic.acked_events().audit_with_prefix(cluster, name).unwrap();
}

/// Waits until a further fixed number of events has been acknowledged.
fn wait_for_more_acks(traffic: &TrafficGenerator<'_>) {
    let wanted = traffic.acked_events().acked_count() + EVENTS_BETWEEN_RESTARTS;
    let start = Instant::now();
    while traffic.acked_events().acked_count() < wanted {
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting for more events to be acknowledged");
        std::thread::sleep(Duration::from_millis(20)); // between looks at what the clients have
    }
}

fn replica_gauges(cluster: &TestCluster, index: usize) -> GaugesByGroup {
    leaders::fetch_replica_gauges(&cluster.client(index)).unwrap()
}

/// Stops a node with SIGTERM, restarts it from `binary` if given, and waits until it is ready, as a deployment tool
/// would. Asserts that the ready node has applied everything that the others had applied when it started, and serves
/// the live model.
fn restart_node(cluster: &mut TestCluster, gateways: &GatewayPool, index: usize, binary: Option<&Path>) {
    let version = served_version(cluster, index);
    gateways.mark_down(index);
    let start = Instant::now();
    let status = cluster.nodes[index].terminate().unwrap();
    let shutdown_time = start.elapsed();
    let log = cluster.nodes[index].log_tail(40);
    assert!(status.code() == Some(0) && !log.contains("did not shut down cleanly"), "{status}\n{log}");
    if let Some(binary) = binary {
        cluster.nodes[index].binary = binary.to_owned();
    }
    let others: Vec<GaugesByGroup> =
        (0..cluster.nodes.len()).filter(|other| *other != index).map(|other| replica_gauges(cluster, other)).collect();
    cluster.nodes[index].start().unwrap();
    cluster.wait_ready(WAIT_TIMEOUT).unwrap();
    let own = replica_gauges(cluster, index);
    assert!(leaders::has_caught_up(&own, &others), "the node is ready but has not caught up: {own:?}\n{others:?}");
    let response = cluster.client(index).recommend("u5", 10).unwrap();
    assert!(
        response["model"]["version"] == version && response["coverage"]["asked"] == response["coverage"]["answered"],
        "{response}"
    );
    let startup_time = start.elapsed() - shutdown_time;
    println!("node {}: stopped in {shutdown_time:.1?}, ready {startup_time:.1?} later", index + 1);
    gateways.mark_up(index, &cluster.nodes[index].query_addr);
}

/// Restarts every node and then every coordinator, one at a time.
fn restart_all(
    cluster: &mut TestCluster,
    traffic: &TrafficGenerator<'_>,
    gateways: &GatewayPool,
    binary: Option<&Path>,
) {
    for index in 0..cluster.nodes.len() {
        wait_for_more_acks(traffic);
        restart_node(cluster, gateways, index, binary);
    }
    for index in 0..cluster.coordinators.len() {
        wait_for_more_acks(traffic);
        restart_coordinator(cluster, index, binary);
    }
    wait_for_more_acks(traffic);
}

fn restart_coordinator(cluster: &mut TestCluster, index: usize, binary: Option<&Path>) {
    let member = &mut cluster.coordinators[index];
    let count_starts = |log: String| log.matches("coordinator started").count();
    let status = member.terminate().unwrap();
    assert_eq!(status.code(), Some(0), "{}", member.log_tail(40));
    if let Some(binary) = binary {
        member.binary = binary.to_owned();
    }
    let before = count_starts(member.log_tail(usize::MAX));
    member.start().unwrap();
    let start = Instant::now();
    while count_starts(cluster.coordinators[index].log_tail(usize::MAX)) == before {
        assert!(start.elapsed() < WAIT_TIMEOUT, "{}", cluster.coordinators[index].log_tail(20));
        std::thread::sleep(Duration::from_millis(50)); // between looks at its log
    }
}

fn served_version(cluster: &TestCluster, node_index: usize) -> u64 {
    cluster.client(node_index).recommend("u5", 10).unwrap()["model"]["version"].as_u64().unwrap_or(0)
}

fn seed_histories(cluster: &TestCluster) {
    let gateways = GatewayPool::new(&[]);
    TrafficGenerator::new("seed", &gateways, LOAD).seed_histories(&cluster.client(0), 8).unwrap();
}

/// Gives the items metadata, without which the default model would be a blend.
fn seed_items(cluster: &TestCluster) {
    let items: Vec<Value> = (0..LOAD.item_count)
        .map(|number| json!({ "item_id": format!("i{number}"), "categories": [format!("c{}", number % 7)] }))
        .collect();
    must(cluster.client(0).put("/v1/items", &json!({ "items": items })));
}

/// Trains without naming an algorithm, waits until every node serves the version, and asserts that it is a hybrid.
fn train_default_model(cluster: &TestCluster, extra_flags: &[&str]) {
    let earlier_version = served_version(cluster, 0);
    let arguments = ["train", "--dim", "8", "--epochs", "2", "--replay-points", "512", "--force", "--wait"];
    cluster.run_cli(&[&arguments[..], extra_flags].concat()).unwrap();
    eventually("every node serves the new version", || {
        (0..cluster.nodes.len()).all(|index| served_version(cluster, index) > earlier_version)
    });
    for model in must(cluster.client(0).get("/v1/models"))["models"].as_array().unwrap() {
        assert_eq!(model["settings"]["algorithm"], "hybrid", "{model}");
    }
}

/// Returns the lists of some baskets, and asserts that every node gives the same ones from the model alone. The requests
/// date from before all events, so the live counts that the load changes have no effect.
fn basket_lists(cluster: &TestCluster) -> Vec<Value> {
    let mut lists = Vec::new();
    for first in 0..5 {
        let item_ids = [format!("i{first}"), format!("i{}", first + 20)];
        let request = json!({ "item_ids": item_ids, "n": 10, "at": "2020-01-01T00:00:00Z", "backfill": false });
        let mut by_node = Vec::new();
        for index in 0..cluster.nodes.len() {
            let response = cluster.client(index).recommend_with(request.clone()).unwrap();
            let items = response["items"].as_array().unwrap();
            assert_eq!(items.len(), 10, "{response}");
            by_node.push(items.iter().map(|item| json!([item["id"], item["score"]])).collect::<Value>());
        }
        by_node.dedup();
        assert_eq!(by_node.len(), 1, "the nodes give different lists: {by_node:?}");
        lists.extend(by_node);
    }
    lists
}

/// Asserts that each user gets the same list from the model through every node. The leader of the user's shard builds
/// the query, so in a mixed cluster each binary has to decode those of the other.
fn assert_nodes_exchange_queries(cluster: &TestCluster) {
    for user in 0..24 {
        let request = json!({ "user_id": format!("u{user}"), "at": "2020-01-01T00:00:00Z", "backfill": false });
        // The load may add to the user's history between two requests.
        eventually(&format!("all nodes give u{user} the same list"), || {
            let lists: Vec<Vec<String>> = (0..cluster.nodes.len())
                .map(|index| item_ids(&cluster.client(index).recommend_with(request.clone()).unwrap()))
                .collect();
            lists.iter().all(|list| !list.is_empty() && *list == lists[0])
        });
    }
}

#[test]
fn a_rolling_restart_under_load_fails_no_query_and_no_event() {
    let mut cluster = TestCluster::start(&TestClusterOptions::default()).unwrap();
    seed_histories(&cluster);
    cluster.run_cli(&["train", "--dim", "8", "--epochs", "2", "--holdout", "0", "--wait"]).unwrap();
    under_load(&mut cluster, "restart", |cluster, traffic, gateways| restart_all(cluster, traffic, gateways, None));
    cluster.run_cli(&["verify"]).unwrap();
    assert_members_report_this_binary(&cluster);
}

/// Asserts that `--version`, `status` and the metrics name the same binary, and that there is nothing to finalize.
fn assert_members_report_this_binary(cluster: &TestCluster) {
    wait_until_all_members_run(cluster, FORMAT_VERSION.into());
    let version_text = cluster.run_cli(&["--version"]).unwrap();
    let status = cluster_status(cluster);
    assert_eq!(status["format"], FORMAT_VERSION);
    for build in member_builds(&status) {
        let version = build["version"].as_str().unwrap();
        let commit = build["commit"].as_str().unwrap();
        assert!(
            version_text.contains(&format!("{version} (commit {commit}, format {FORMAT_VERSION})")),
            "{version_text}"
        );
        assert!(cluster.run_cli(&["status"]).unwrap().contains(commit));
        let labels = format!(r#"version="{version}",commit="{commit}",format="{FORMAT_VERSION}""#);
        assert!(cluster.client(0).metrics().unwrap().contains(&format!("docent_build_info{{{labels}}} 1")));
    }
    assert!(cluster.run_cli(&["upgrade", "finalize"]).unwrap().contains("nothing to finalize"));
}

fn cluster_status(cluster: &TestCluster) -> Value {
    must(cluster.client(0).get("/v1/cluster"))
}

fn member_builds(status: &Value) -> Vec<Value> {
    let members = ["coordinators", "nodes"].into_iter().flat_map(|role| status[role].as_array().unwrap());
    members.map(|member| member["build"].clone()).collect()
}

fn wait_until_all_members_run(cluster: &TestCluster, format: u64) {
    eventually(&format!("all members report format {format}"), || {
        member_builds(&cluster_status(cluster)).iter().all(|build| build["format"] == format)
    });
}

/// Returns the top 20 of some users, with their scores, at a time before all events, for which live counts have no effect.
fn sample_lists(cluster: &TestCluster) -> Vec<Value> {
    let list = |user: u32| {
        let request = json!({ "user_id": format!("u{user}"), "n": 20, "at": "2020-01-01T00:00:00Z" });
        cluster.client(0).recommend_with(request).unwrap()["items"].clone()
    };
    (0..10).map(list).collect()
}

/// Creates an item and takes it down through one node, and returns the item as that node then shows it.
fn take_down_new_item(cluster: &TestCluster, node_index: usize, item_id: &str) -> Value {
    let client = cluster.client(node_index);
    must(client.put(&format!("/v1/items/{item_id}"), &json!({ "title": "Recalled" })));
    must(client.post(&format!("/v1/items/{item_id}:take-down"), &json!({})));
    let item = must(client.get(&format!("/v1/items/{item_id}")));
    assert_eq!(item["is_taken_down"], true, "{item}");
    item
}

/// Writes through every node, and asserts that all replicas have the same bytes. Each new format adds here what it
/// stores differently.
fn assert_old_format_is_written(cluster: &TestCluster, stage: &str) {
    for index in 0..cluster.nodes.len() {
        take_down_new_item(cluster, index, &format!("{stage}-{index}"));
    }
    let shard_count = digests(cluster).unwrap().len();
    println!("{stage}: the replicas of all {shard_count} shards have equal digests");
}

/// Upgrades the first node alone, and asserts that the upgrade cannot be finalized and that a job waits for it.
fn upgrade_one_node(cluster: &mut TestCluster, gateways: &GatewayPool, new_binary: &Path) {
    restart_node(cluster, gateways, 0, Some(new_binary));
    eventually("the upgrade is reported", || cluster_status(cluster).to_string().contains("upgrade_not_finalized"));
    assert_old_format_is_written(cluster, "mixed");
    assert_nodes_exchange_queries(cluster);

    let refusal = cluster.run_cli(&["upgrade", "finalize"]).unwrap_err().to_string();
    assert!(refusal.contains("cannot be finalized") && refusal.contains("coordinator 1 runs"), "{refusal}");

    cluster.run_cli(&["train"]).unwrap();
    eventually("the job says why it waits", || {
        must(cluster.client(0).get("/v1/jobs/2")).to_string().contains("the nodes are being upgraded")
    });
    cluster.run_cli(&["cancel", "2"]).unwrap();
}

/// Asserts that a member does not start with `old_binary`, and starts it with its current binary again.
fn assert_cannot_go_back(member: &mut MemberProcess, old_binary: &Path) {
    member.terminate().unwrap();
    let new_binary = std::mem::replace(&mut member.binary, old_binary.to_owned());
    member.start().unwrap();
    let status = member.wait_for_exit(WAIT_TIMEOUT).unwrap();
    let log = member.log_tail(3);
    assert!(!status.success() && log.contains("a newer docent"), "{status}\n{log}");
    member.binary = new_binary;
    member.start().unwrap();
}

/// Upgrades a cluster of the old binary, takes it back, upgrades it again and finalizes, all under load.
fn upgrade_go_back_and_finalize(cluster: &mut TestCluster, old_binary: &Path, new_binary: &Path) {
    let old_format = cluster_status(cluster)["format"].as_u64().unwrap();
    // Each release raises the format by at most one.
    let new_format = old_format + 1;

    under_load(cluster, "upgrade", |cluster, traffic, gateways| {
        let mut lists = basket_lists(cluster);
        upgrade_one_node(cluster, gateways, new_binary);
        assert_eq!(basket_lists(cluster), lists, "mixed");
        let stages = [
            ("upgraded", new_binary, new_format),
            ("gone-back", old_binary, old_format),
            ("upgraded-again", new_binary, new_format),
        ];
        for (stage, binary, format) in stages {
            restart_all(cluster, traffic, gateways, Some(binary));
            wait_until_all_members_run(cluster, format);
            assert_eq!(cluster_status(cluster)["format"], old_format);
            assert_old_format_is_written(cluster, stage);
            assert_eq!(basket_lists(cluster), lists, "{stage}");
            if stage == "upgraded" {
                // The old binary has to serve this version in the next stage.
                train_default_model(cluster, &[]);
                lists = basket_lists(cluster);
            }
        }

        println!("{}", cluster.run_cli(&["upgrade", "status"]).unwrap());
        println!("{}", cluster.run_cli(&["upgrade", "finalize"]).unwrap());
        assert_eq!(cluster_status(cluster)["format"], new_format);
        if old_format < u64::from(Feature::EventBlocks.format()) {
            eventually("the migration has begun", || folded_count(cluster) > 0.0);
        }
        wait_for_more_acks(traffic);
        wait_until_migrated(cluster);
        assert_eq!(basket_lists(cluster), lists, "finalized");
        let item = take_down_new_item(cluster, 0, "finalized");
        assert!(item["taken_down_at"].is_string(), "{item}");
        assert_eq!(must(cluster.client(0).get("/v1/items?title=recalled"))["items"][0]["title"], "Recalled");
        must(create_collection(cluster, "outlet").put("/v1/items/before", &json!({ "title": "Reduced" })));
        wait_for_more_acks(traffic);
    });
    digests(cluster).unwrap();
}

/// Asserts that a key from before the upgrade still finds its data, and that the new collection has only its own.
fn assert_old_data_is_in_default_collection(cluster: &TestCluster, old_key: &str) {
    let client = cluster.client(1).with_key(Some(old_key));
    assert_eq!(must(client.get("/v1/items/before"))["title"], "Recalled");
    assert_eq!(must(client.with_collection("default").get("/v1/items/before"))["title"], "Recalled");

    let outlet = cluster.client(1).with_collection("outlet");
    assert_eq!(must(outlet.get("/v1/items/before"))["title"], "Reduced");
    assert_eq!(outlet.get("/v1/items/i0").unwrap().0, 404);
    assert_eq!(must(outlet.get("/v1/models"))["models"], json!([]));
}

/// Returns the exported events of the users in the imported file.
fn events_of_file_users(cluster: &TestCluster) -> Vec<String> {
    export_events(cluster).into_iter().filter(|line| line.contains("file-user-")).collect()
}

/// Returns the live events of a user who is erased and of one whose event is deleted.
fn removed_events() -> [Value; 2] {
    ["file-user-0", "file-user-1"].map(|user_id| {
        json!({ "event_id": "live", "user_id": user_id, "item_id": "i9", "type": "click",
            "timestamp": 1_700_000_000_000_i64 })
    })
}

/// Imports a file with the old command line, erases one of its users, and deletes events of another.
fn import_and_remove_some(cluster: &TestCluster, old_binary: &Path, file: &Path) {
    let rows = (0..60).map(|row| format!("file-user-{},i{},click,{}\n", row % 6, row / 6, 1_700_000_000 + row));
    std::fs::write(file, format!("user_id,item_id,type,timestamp\n{}", rows.collect::<String>())).unwrap();
    let mut import = std::process::Command::new(old_binary);
    import.args(["import", "csv", "--node", &cluster.addresses()[0]]).arg(file);
    assert!(import.status().unwrap().success());

    let client = cluster.client(0);
    assert_eq!(client.ingest(&removed_events()).unwrap(), ["accepted"; 2]);
    must(client.delete("/v1/users/file-user-0"));
    must(client.delete("/v1/users/file-user-1/events/live"));
    must(client.delete("/v1/users/file-user-1/events?item_id=i3"));
}

/// Asserts that nothing which was imported or removed before the upgrade is added again, and undoes the imports.
fn assert_old_import_is_recognized(cluster: &TestCluster, file: &Path, imported: &[String]) {
    assert_eq!(events_of_file_users(cluster), imported);
    assert_eq!(cluster.client(0).ingest(&removed_events()).unwrap(), ["erased"; 2]);
    cluster.run_cli(&["import", "csv", file.to_str().unwrap()]).unwrap();
    assert_eq!(events_of_file_users(cluster).len(), imported.len());

    // The second import has the same events, so they stay until both are undone.
    for import in ["2", "1"] {
        cluster.run_cli(&["imports", "undo", import]).unwrap();
        let expected_count = if import == "2" { imported.len() } else { 0 };
        assert_eq!(events_of_file_users(cluster).len(), expected_count, "after undoing import {import}");
    }
}

#[test]
#[ignore = "needs binaries of two formats in DOCENT_PREVIOUS and DOCENT_NEXT; run `make test-upgrade`"]
fn a_cluster_is_upgraded_to_the_next_format_under_load_and_its_backup_is_restored() {
    let old_binary = PathBuf::from(std::env::var_os("DOCENT_PREVIOUS").expect("DOCENT_PREVIOUS is not set"));
    let new_binary = PathBuf::from(std::env::var_os("DOCENT_NEXT").expect("DOCENT_NEXT is not set"));
    let options = TestClusterOptions { binary: Some(old_binary.clone()), ..TestClusterOptions::default() };
    let mut cluster = TestCluster::start(&options).unwrap();
    seed_items(&cluster);
    seed_histories(&cluster);
    let import_dir = tempfile::tempdir().unwrap();
    let file = import_dir.path().join("events.csv");
    import_and_remove_some(&cluster, &old_binary, &file);
    let imported = events_of_file_users(&cluster);
    assert_eq!(imported.len(), 49);
    train_default_model(&cluster, &[]);
    take_down_new_item(&cluster, 0, "before");
    let old_key = must(cluster.client(0).post("/v1/keys", &json!({ "roles": ["catalog"] })));

    let backups = tempfile::tempdir().unwrap();
    let mut backup_command = std::process::Command::new(&old_binary);
    backup_command.args(["backup", "create", "--name", "old", "--node", &cluster.addresses()[0]]).arg(backups.path());
    assert!(backup_command.status().unwrap().success());
    let lists_at_backup = sample_lists(&cluster);
    let digests_at_backup = digests(&cluster).unwrap();

    upgrade_go_back_and_finalize(&mut cluster, &old_binary, &new_binary);
    assert_old_import_is_recognized(&cluster, &file, &imported);

    assert_cannot_go_back(&mut cluster.nodes[0], &old_binary);
    assert_cannot_go_back(&mut cluster.coordinators[0], &old_binary);
    cluster.kill_all_and_restart().unwrap();
    assert_eq!(must(cluster.client(1).get("/v1/items/before"))["is_taken_down"], true);
    assert!(must(cluster.client(1).get("/v1/items/finalized"))["taken_down_at"].is_string());
    assert_old_data_is_in_default_collection(&cluster, old_key["secret"].as_str().unwrap());
    // The parent of the incremental version has the old format.
    train_default_model(&cluster, &["--incremental"]);
    assert_nodes_exchange_queries(&cluster);
    train_default_model(&cluster, &[]);
    assert_nodes_exchange_queries(&cluster);
    digests(&cluster).unwrap();
    drop(cluster);

    let restored = TestCluster::start(&TestClusterOptions {
        coordinators: 1,
        binary: Some(new_binary),
        ..TestClusterOptions::default()
    })
    .unwrap();
    restored.run_cli(&["backup", "restore", backups.path().join("old").to_str().unwrap()]).unwrap();
    assert_eq!(digests(&restored).unwrap(), digests_at_backup);
    assert_eq!(sample_lists(&restored), lists_at_backup);
}
