//! Tests merges on a real cluster, together with opt-outs, erasure, backups, exports and crashes.

use crate::support::must;
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

fn one_node() -> TestClusterOptions {
    TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 4,
        item_shards: 1,
        ..TestClusterOptions::default()
    }
}

fn event(user: &str, item: &str) -> Value {
    json!({ "event_id": item, "user_id": user, "item_id": item })
}

fn merge(client: &NodeClient, visitor: &str, account: &str) -> u16 {
    client.post(&format!("/v1/users/{account}/merge"), &json!({ "from": visitor })).unwrap().0
}

fn user(client: &NodeClient, id: &str) -> Option<Value> {
    let (status, body) = client.get(&format!("/v1/users/{id}")).unwrap();
    assert!(status == 200 || status == 404, "{body}");
    (status == 200).then_some(body)
}

fn full_opt_out() -> Value {
    json!({ "collect": false, "recommend": false, "train": false })
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(5)); // between polls of another process or thread
    }
}

fn exported(cluster: &TestCluster, what: &str) -> Vec<Value> {
    cluster.run_cli(&["export", what]).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn merged_ids_behave_as_one_user_despite_concurrent_requests() {
    let cluster = TestCluster::start(&one_node()).unwrap();
    let client = cluster.client(0);
    racing_opt_outs_are_acknowledged_and_hold(&client);
    merges_in_a_cycle_leave_everybody_erasable(&client);
    opt_outs_outlive_an_erasure_under_every_id(&client);
    an_alias_can_add_restrictions_but_not_remove_them(&client);
    a_refused_merge_leaves_no_trace(&client);
    an_imported_line_under_an_alias_goes_to_the_account(&cluster);
}

fn racing_opt_outs_are_acknowledged_and_hold(client: &NodeClient) {
    for round in 0..20 {
        let visitor = format!("racing-visitor-{round}");
        let account = format!("racing-account-{round}");
        client.ingest(&[event(&visitor, "a"), event(&account, "b")]).unwrap();
        let opt_out = json!({ "consent": { "train": false }, "block": ["x"] });
        std::thread::scope(|scope| {
            scope.spawn(|| assert_eq!(merge(client, &visitor, &account), 200));
            scope.spawn(|| must(client.patch(&format!("/v1/users/{visitor}"), &opt_out)));
            scope.spawn(|| assert_eq!(client.ingest(&[event(&visitor, "c")]).unwrap(), ["accepted"]));
        });
        let record = user(client, &account).unwrap();
        assert_eq!(record["consent"]["train"], false, "{record}");
        assert_eq!(record["blocks"], json!(["x"]), "{record}");
        assert_eq!(record["events"], 3, "{record}");
    }
}

fn merges_in_a_cycle_leave_everybody_erasable(client: &NodeClient) {
    for round in 0..10 {
        let ids = ["a", "b", "c"].map(|letter| format!("cycle-{letter}-{round}"));
        client.ingest(&ids.each_ref().map(|id| event(id, "a"))).unwrap();
        let merge_next = |position: usize| merge(client, &ids[position], &ids[(position + 1) % 3]);
        std::thread::scope(|scope| {
            for position in 0..3 {
                scope.spawn(move || merge_next(position));
            }
        });
        let mut statuses = [0, 1, 2].map(merge_next);
        statuses.sort();
        assert_eq!(
            statuses,
            [200, 409, 409],
            "only one merge should succeed, because the others would form a chain of aliases"
        );
        for id in &ids {
            client.delete(&format!("/v1/users/{id}")).unwrap();
        }
        assert_eq!(ids.each_ref().map(|id| user(client, id)), [None, None, None]);
    }
}

fn opt_outs_outlive_an_erasure_under_every_id(client: &NodeClient) {
    let in_a_minute = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + 60_000;
    let new_event = |id: &str| json!({ "user_id": id, "item_id": "new", "timestamp": in_a_minute });

    client.ingest(&[event("phone", "a"), event("tablet", "a"), event("ada", "b")]).unwrap();
    assert_eq!([merge(client, "phone", "ada"), merge(client, "tablet", "ada")], [200, 200]);
    must(client.put("/v1/users/ada/consent", &full_opt_out()));
    must(client.delete("/v1/users/phone"));
    assert_eq!(["phone", "tablet", "ada"].map(|id| user(client, id)), [None, None, None]);
    assert_eq!(client.ingest(&["phone", "tablet", "ada"].map(new_event)).unwrap(), ["not_collected"; 3]);

    must(client.put("/v1/users/laptop/consent", &full_opt_out()));
    must(client.delete("/v1/users/laptop"));
    assert_eq!(merge(client, "laptop", "ben"), 200);
    assert_eq!(client.ingest(&["laptop", "ben"].map(new_event)).unwrap(), ["not_collected"; 2]);
}

fn an_alias_can_add_restrictions_but_not_remove_them(client: &NodeClient) {
    let consent = json!({ "collect": true, "recommend": true, "train": false });
    must(client.put("/v1/users/cleo", &json!({ "attributes": { "a": "1" }, "consent": consent, "blocks": ["x"] })));
    assert_eq!(merge(client, "cookie", "cleo"), 200);

    let consent = json!({ "collect": true, "recommend": false, "train": true });
    must(client.put("/v1/users/cookie", &json!({ "attributes": { "b": "2" }, "consent": consent, "blocks": ["y"] })));
    for relaxation in [json!({ "consent": { "train": true } }), json!({ "unblock": ["x"] })] {
        assert_eq!(client.patch("/v1/users/cookie", &relaxation).unwrap().0, 409, "{relaxation}");
    }
    for id in ["cleo", "cookie"] {
        let record = user(client, id).unwrap();
        assert_eq!(record["attributes"], json!({ "a": "1", "b": "2" }), "{id}");
        assert_eq!(record["consent"], json!({ "collect": true, "recommend": false, "train": false }), "{id}");
        assert_eq!(record["blocks"], json!(["x", "y"]), "{id}");
    }
}

fn an_imported_line_under_an_alias_goes_to_the_account(cluster: &TestCluster) {
    let client = cluster.client(0);
    must(client.put("/v1/users/eve", &json!({ "attributes": { "a": "1" } })));
    assert_eq!(merge(&client, "eves-cookie", "eve"), 200);
    let line = json!({ "user_id": "eves-cookie", "attributes": { "b": "2" }, "consent": { "train": false } });
    let file = cluster.dir().join("users.jsonl");
    std::fs::write(&file, line.to_string()).unwrap();
    cluster.run_cli(&["import", "users", file.to_str().unwrap()]).unwrap();
    let record = user(&client, "eve").unwrap();
    assert_eq!(record["attributes"], json!({ "a": "1", "b": "2" }));
    assert_eq!(record["consent"]["train"], false);
}

fn a_refused_merge_leaves_no_trace(client: &NodeClient) {
    assert_eq!(merge(client, "first-cookie", "dan"), 200);
    must(client.put("/v1/users/second-cookie", &json!({ "consent": full_opt_out(), "blocks": ["x"] })));
    let everybody = || ["first-cookie", "second-cookie", "dan", "unknown"].map(|id| user(client, id));
    let before = everybody();
    for (visitor, account) in [
        ("second-cookie", "first-cookie"),
        ("unknown", "first-cookie"),
        ("dan", "unknown"),
        ("first-cookie", "unknown"),
    ] {
        assert_eq!(merge(client, visitor, account), 409, "{visitor} into {account}");
        assert_eq!(everybody(), before, "{visitor} into {account}");
    }
}

const VISITORS: usize = 2_000;
const EVENTS_PER_VISITOR: usize = 2;

/// Asserts that every visitor's events are stored exactly once, under the account if the two were merged, and that the
/// visitor and the account agree about the merge.
fn assert_complete(cluster: &TestCluster, what: &str) {
    let users: BTreeMap<String, Value> = exported(cluster, "users")
        .into_iter()
        .map(|user| (user["user_id"].as_str().unwrap().to_owned(), user))
        .collect();
    for number in 0..VISITORS {
        let visitor = &users[&format!("v{number}")];
        match users.get(&format!("u{number}")) {
            None => {
                assert_eq!(
                    (&visitor["events"], &visitor["merged_into"]),
                    (&json!(EVENTS_PER_VISITOR), &Value::Null),
                    "{what}"
                )
            }
            Some(account) => {
                assert_eq!((&visitor["events"], &visitor["merged_into"]), (&json!(0), &account["user_id"]), "{what}");
                assert_eq!(account["events"], EVENTS_PER_VISITOR, "{what}: {account}");
                assert_eq!(account["merged"], json!([visitor["user_id"]]), "{what}");
            }
        }
    }
}

#[test]
fn backups_exports_and_crashes_during_merges_lose_no_event() {
    let mut cluster = TestCluster::start(&one_node()).unwrap();
    let client = cluster.client(0);
    let events = (0..VISITORS * EVENTS_PER_VISITOR)
        .map(|n| event(&format!("v{}", n / EVENTS_PER_VISITOR), &format!("i{}", n % EVENTS_PER_VISITOR)));
    client.ingest(&events.collect::<Vec<_>>()).unwrap();
    let backups = cluster.dir().join("backups");
    let export = cluster.dir().join("export");

    let next_visitor = AtomicUsize::new(0);
    let is_finished = AtomicBool::new(false);
    let merge_visitors = || {
        while !is_finished.load(Ordering::Relaxed) {
            let number = next_visitor.fetch_add(1, Ordering::Relaxed);
            let body = json!({ "from": format!("v{number}") });
            if number >= VISITORS || client.post(&format!("/v1/users/u{number}/merge"), &body).is_err() {
                return;
            }
        }
    };
    let commands = std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(merge_visitors);
        }
        wait_until("merges are under way", || next_visitor.load(Ordering::Relaxed) > 16);
        let backup = cluster.run_cli(&["backup", "create", backups.to_str().unwrap(), "--name", "b"]);
        let export = cluster.run_cli(&["export", "all", "--out", export.to_str().unwrap()]);
        // Killing the node interrupts the merges in progress.
        let killed = cluster.nodes[0].kill();
        is_finished.store(true, Ordering::Relaxed);
        backup.and(export).and(killed)
    });
    commands.unwrap();

    cluster.nodes[0].start().unwrap();
    cluster.wait_ready(Duration::from_secs(90)).unwrap();
    // Reading a user does not complete a merge, so this loop really waits for the shard leaders to do it.
    let client = cluster.client(0);
    for number in 0..next_visitor.into_inner().min(VISITORS) {
        wait_until("the leaders have finished the interrupted merges", || {
            let is_alias = user(&client, &format!("v{number}")).unwrap()["merged_into"].is_string();
            is_alias || user(&client, &format!("u{number}")).is_none()
        });
    }
    assert_complete(&cluster, "after kill -9");

    let restored = cluster.start_another(&one_node()).unwrap();
    restored.run_cli(&["backup", "restore", backups.join("b").to_str().unwrap()]).unwrap();
    assert_complete(&restored, "restored from the backup");
    drop(restored);

    let imported = cluster.start_another(&TestClusterOptions { placement_key: "ff".repeat(16), ..one_node() }).unwrap();
    imported.run_cli(&["import", "all", export.to_str().unwrap()]).unwrap();
    assert_complete(&imported, "imported from the export");
}

#[test]
fn erasures_apply_to_old_files_and_survive_export_and_import() {
    let first = TestCluster::start(&one_node()).unwrap();
    let client = first.client(0);
    let in_a_minute = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + 60_000;
    let new_event = |id: &str| json!({ "user_id": id, "item_id": "new", "timestamp": in_a_minute });
    let ids = ["gone", "opted-out", "came-back"];
    let customers = first.dir().join("customers.csv");
    std::fs::write(&customers, format!("user_id,mail\n{},old\n", ids.join(",old\n"))).unwrap();
    let import_customers =
        |cluster: &TestCluster| cluster.run_cli(&["import", "users", customers.to_str().unwrap()]).unwrap();

    import_customers(&first);
    client.ingest(&ids.map(|id| event(id, "old"))).unwrap();
    must(client.put("/v1/users/gone/consent", &full_opt_out()));
    for id in ids {
        must(client.delete(&format!("/v1/users/{id}")));
    }
    must(client.put("/v1/users/opted-out/consent", &full_opt_out()));
    client.ingest(&[new_event("came-back")]).unwrap();
    must(client.put("/v1/users/came-back", &json!({ "attributes": { "mail": "new" } })));

    let assert_erasures_hold = |cluster: &TestCluster| {
        let client = cluster.client(0);
        import_customers(cluster);
        let attributes = ids.map(|id| user(&client, id).map(|user| user["attributes"].clone()));
        assert_eq!(attributes, [None, Some(json!({})), Some(json!({ "mail": "new" }))]);
        assert_eq!(client.ingest(&ids.map(|id| event(id, "old"))).unwrap(), ["erased"; 3]);
        assert_eq!(client.ingest(&[new_event("gone"), new_event("opted-out")]).unwrap(), ["not_collected"; 2]);
        assert_eq!(user(&client, "came-back").unwrap()["events"], 1);
    };
    assert_erasures_hold(&first);

    // The second migration exports erasure records that were themselves imported.
    let mut source = first.dir().join("export");
    first.run_cli(&["export", "all", "--out", source.to_str().unwrap()]).unwrap();
    assert!(!std::fs::read_to_string(source.join("erasures.jsonl")).unwrap().contains("gone"));
    for placement_key in ["aa", "bb"] {
        let next =
            first.start_another(&TestClusterOptions { placement_key: placement_key.repeat(16), ..one_node() }).unwrap();
        next.run_cli(&["import", "all", source.to_str().unwrap()]).unwrap();
        assert_erasures_hold(&next);
        source = first.dir().join(placement_key);
        next.run_cli(&["export", "all", "--out", source.to_str().unwrap()]).unwrap();
    }
}
