//! Tests the operations on collections, `--collection`, `docent apply` and `docent config export`.

use super::{create_collection, create_key_in, run_cli_in, small_cluster_options};
use crate::guide;
use crate::support::{eventually, must};
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};
use std::process::Command;

const SHOP: &str = r#"
[collections.shop]
limits = { requests_per_second = 2000, stored_bytes = 123456789, model_bytes = "500MB" }
schema.types.view = { meaning = "positive", weight = 0.1 }
schema.item_attributes = { price = "number", seller = "user" }
schema.recommendations = { keep_days = 30 }
scenarios.home = { exclude_own = "seller", pins = [], boost = [{ filter = "price < 5", factor = 2 }] }
scenarios.escaped.filter = "title == \"\u202e\""
schedules.automatic = { every = "1440m", settings = { seed = 18446744073709551615 } }
schedules.blend = { after_events = 1000000, settings = { algorithm = "blend" } }
schedules.hybrid = { every = "24h", settings = { algorithm = "hybrid" } }
schedules.vectors = { every = "24h", settings = { algorithm = "ials", dim = 8, holdout = 0 } }
"#;

/// Asserts a command's exit code, and returns what it printed.
#[track_caller]
fn expect_exit(command: &mut Command, code: i32) -> String {
    let output = command.output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{printed}");
    printed
}

fn apply_command(cluster: &TestCluster, text: &str, flags: &[&str]) -> Command {
    let path = cluster.dir().join("docent.toml");
    std::fs::write(&path, text).unwrap();
    cluster.cli_command(&[&["apply", path.to_str().unwrap()], flags].concat()).unwrap()
}

#[track_caller]
fn apply(cluster: &TestCluster, text: &str, flags: &[&str], code: i32) -> String {
    expect_exit(&mut apply_command(cluster, text, flags), code)
}

fn export(cluster: &TestCluster) -> String {
    cluster.run_cli(&["config", "export"]).unwrap()
}

fn metadata_index(cluster: &TestCluster) -> Value {
    must(cluster.client(0).get("/v1/cluster"))["metadata_index"].clone()
}

#[test]
fn the_guide_works() {
    guide::run(
        "docs/collections.md",
        &[
            ("create", &["`docent imports undo 1 --collection tea-shop`", "oolong", "model version 1"], &[]),
            ("apart", &["tea-shop", "10.00 GiB stored"], &["oolong"]),
            ("grow", &["500 requests/s", "users/2@1 (tea-shop)", "users/0 (default)"], &["GiB"]),
            ("drop", &["dropped, kept until", "oolong"], &[]),
            ("export", &["no changes"], &["unmanaged"]),
            ("apply", &["exit code 5", "add scenario bargains", "applied 5 changes"], &[]),
            ("mistake", &["DELETES DATA", "--accept-loss"], &[]),
        ],
    );
}

#[test]
fn a_collection_is_created_limited_dropped_and_taken_back() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    let admin = cluster.client(0);
    let shop = admin.with_collection("shop");
    let request = json!({"name": "shop", "user_shards": 2, "limits": {"model_bytes": 7, "requests_per_second": 999}});
    let created = must(admin.post("/v1/collections", &request));
    assert_eq!(shop.ingest(&[json!({"user_id": "u", "item_id": "i"})]).unwrap(), ["accepted"]);
    assert_eq!(must(admin.post("/v1/collections", &request)), created);
    for (request, status) in [
        (json!({"name": "shop"}), 409),
        (json!({"name": "Shop"}), 400),
        (json!({"name": "a", "item_shards": 65_537}), 400),
        (json!({"name": "a", "limits": {"stored_bytes": 0}}), 400),
    ] {
        assert_eq!(admin.post("/v1/collections", &request).unwrap().0, status, "{request}");
    }
    must(admin.patch("/v1/collections/shop", &json!({"limits": {"requests_per_second": null}})));

    let owner = admin.with_key(Some(&create_key_in(&cluster, "shop", &["admin"])));
    eventually("the event is counted", || must(owner.get("/v1/collections/shop"))["usage"]["events"] == 1);
    assert_eq!(must(owner.get("/v1/collections/shop"))["limits"], json!({"model_bytes": 7}));
    assert_eq!(owner.get("/v1/collections/default").unwrap(), owner.get("/v1/collections/missing").unwrap());
    let reader = admin.with_key(Some(&create_key_in(&cluster, "shop", &["query"])));
    assert!(must(reader.get("/v1/collections/shop"))["usage"].is_null());

    for (target, status) in [
        ("shop", 400),
        ("shop?confirm=shoe", 409),
        ("shop?confirm=shop&keep=31d", 400),
        ("default?confirm=default", 409),
    ] {
        assert_eq!(admin.delete(&format!("/v1/collections/{target}")).unwrap().0, status, "{target}");
    }
    expect_exit(&mut cluster.cli_command(&["nodes", "list", "--collection", "shop"]).unwrap(), 2);
    expect_exit(cluster.cli_command(&["items", "list"]).unwrap().env("DOCENT_COLLECTION", ""), 2);

    let dropped = must(admin.delete("/v1/collections/shop?confirm=shop"));
    assert_eq!((dropped["delete_at_ms"].as_i64().unwrap() - created["created_ms"].as_i64().unwrap()) / 86_400_000, 7);
    expect_exit(cluster.cli_command(&["items", "list"]).unwrap().env("DOCENT_COLLECTION", "shop"), 1);
    must(admin.post("/v1/collections/shop:undrop", &json!({})));
    must(owner.get("/v1/users/u"));
    must(admin.delete("/v1/collections/shop?confirm=shop&keep=0s"));
    eventually("the collection is deleted", || admin.get("/v1/collections/shop").unwrap().0 == 404);
    assert_eq!(create_collection(&cluster, "shop").get("/v1/users/u").unwrap().0, 404);
}

#[test]
fn an_export_changes_nothing_and_makes_another_cluster_equal() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    let printed = apply(&cluster, "schema.types.play.meaning = 'positive'\nscenarios.home.n = 3", &[], 0);
    assert!(!(printed + &export(&cluster)).contains("collection"));

    // The first part stands for an interrupted run.
    apply(&cluster, SHOP.split("scenarios").next().unwrap(), &[], 0);
    assert!(apply(&cluster, SHOP, &[], 0).contains("applied 6 changes"));
    assert!(apply(&cluster, SHOP, &[], 0).contains("no changes"));
    let exported = export(&cluster);
    // Heartbeats change the metadata too, but not during every attempt.
    eventually("the metadata stays as it is", || {
        let index = metadata_index(&cluster);
        assert_eq!(apply(&cluster, &exported, &["--prune"], 0), "no changes\n");
        metadata_index(&cluster) == index
    });

    let other = cluster.start_another(&small_cluster_options(1)).unwrap();
    apply(&other, &exported, &[], 0);
    assert_eq!(export(&other), exported);
    apply(&other, SHOP, &["--dry-run"], 0);
}

#[test]
fn apply_removes_and_deletes_only_what_its_flags_allow() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    apply(&cluster, SHOP, &[], 0);
    let shop = cluster.client(0).with_collection("shop");
    shop.ingest(&[json!({"user_id": "u", "item_id": "i", "timestamp": "2020-01-01T00:00:00Z"})]).unwrap();
    let arms = json!([{"name": "a"}, {"name": "b", "scenario": "home"}]);
    must(shop.post("/v1/experiments", &json!({"name": "test", "arms": arms})));
    cluster.client(0).ingest(&[json!({"user_id": "u", "item_id": "i"})]).unwrap();
    assert!(apply(&cluster, "schema.types = {}", &[], 0).contains("no changes"));
    let before = export(&cluster);

    let smaller = "[collections.shop.schema]\ntypes = {}\nrecommendations.keep_days = 30\n";
    let printed = apply(&cluster, smaller, &[], 0);
    for subject in ["scenario home", "schedule blend", "event type view", "item attribute price", "limit model_bytes"] {
        assert!(printed.contains(&format!("unmanaged: {subject}")), "{printed}");
    }
    assert!(apply(&cluster, smaller, &["--prune"], 1).contains("experiment test"));
    must(shop.post("/v1/experiments/test/end", &json!({})));
    apply(&cluster, smaller, &["--prune", "--dry-run"], 5);
    let wrong_type = "[collections.a]\n[collections.shop.scenarios.x]\nexclude_own = 'price'";
    assert!(apply(&cluster, wrong_type, &[], 2).contains("docent.toml:3:"));
    assert!(apply(&cluster, &format!("{smaller}default_keep_days = 9"), &[], 2).contains("1 event would expire"));
    assert!(apply(&cluster, &smaller.replace("30", "9"), &[], 2).contains("--accept-loss"));
    apply(&cluster, "[collections.default]", &["--prune"], 2);
    apply(&cluster, "[scenarios.x]", &["--collection", "shoe"], 1);
    assert_eq!(export(&cluster), before);

    apply(&cluster, "[collections.default]", &["--prune", "--accept-loss"], 0);
    assert_eq!(shop.get("/v1/users/u").unwrap().0, 404);
    apply(&cluster, smaller, &["--prune", "--accept-loss"], 0);
    must(shop.get("/v1/users/u"));
    assert_eq!(apply(&cluster, smaller, &["--collection", "shop"], 0), "no changes\n");

    let key = create_key_in(&cluster, "shop", &["admin"]);
    let mut with_own_key = apply_command(&cluster, &format!("{SHOP}[collections.other]"), &["--prune"]);
    assert!(expect_exit(with_own_key.env("DOCENT_KEY", key), 0).contains("needs a key of the cluster"));
    assert!(run_cli_in(&cluster, "shop", &["config", "export"]).contains("[scenarios.home]"));
    assert!(!export(&cluster).contains("other"));
}

#[test]
fn a_file_extends_the_built_in_schema_and_changes_no_retention_without_its_flags() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    let types = || must(cluster.client(0).get("/v1/schema"))["types"].clone();
    let purchase = types()["purchase"].clone();
    apply(&cluster, "schema.types.view = { meaning = 'positive', keep_days = 30 }", &[], 0);

    let file = "schema.goal = 'purchase'\nschema.types.view = { meaning = 'positive', weight = 0.5 }";
    assert!(apply(&cluster, file, &[], 0).contains("unmanaged: setting types.view.keep_days"));
    assert!(apply(&cluster, file, &["--prune"], 2).contains("CHANGES PRIVACY"));
    assert!(apply(&cluster, "schema.anonymity_threshold = 5", &[], 2).contains("CHANGES PRIVACY"));
    assert_eq!(types()["view"]["keep_days"], 30);
    apply(&cluster, file, &["--prune", "--accept-loss"], 0);
    assert!(types()["view"]["keep_days"].is_null());
    assert_eq!(types()["purchase"], purchase);
}

#[test]
fn an_undo_keeps_an_event_until_every_import_that_had_it_is_undone() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    for likes in ["ada cup mug", "ada cup pot", "ada cup"] {
        std::fs::write(cluster.dir().join("likes.txt"), likes).unwrap();
        super::backups::run(&cluster, "import adjacency likes.txt");
    }
    for (import, remaining_count) in [("3", 3), ("1", 2), ("2", 0)] {
        cluster.run_cli(&["imports", "undo", import]).unwrap();
        let events = cluster.run_cli(&["export", "events"]).unwrap();
        assert_eq!(events.lines().count(), remaining_count, "after undoing import {import}: {events}");
        assert!(!events.contains("later_imports"));
    }
}
