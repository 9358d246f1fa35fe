//! Tests the expiry of events, and the export of everything about one person.

use crate::support::{eventually, must, start_cluster, start_single_node};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A time in 2020.
const LONG_AGO_MS: u64 = 1_600_000_000_000;

fn old_event(user: &str, event_type: &str, item: &str) -> Value {
    let context = json!({ "place": format!("place-of-{item}") });
    json!({ "user_id": user, "type": event_type, "item_id": item, "timestamp": LONG_AGO_MS, "context": context })
}

#[test]
fn expired_events_need_confirmation_are_not_stored_and_leave_the_disks_with_a_purge() {
    let mut cluster = start_cluster();
    let client = cluster.client(0);
    let events = [
        old_event("ann", "view", "viewed"),
        old_event("ann", "undeclared", "other"),
        old_event("ann", "purchase", "bought"),
        json!({ "user_id": "ann", "type": "view", "item_id": "recent" }),
    ];
    assert_eq!(client.ingest(&events).unwrap(), ["accepted"; 4]);
    must(client.put("/v1/users/ann/blocks", &json!({ "item_ids": ["viewed"] })));
    let is_counted = || client.get("/v1/items/viewed").unwrap().1["events"] == 1;
    eventually("the old view counts for its item", is_counted);

    let file = cluster.dir().join("schema.toml");
    let schema = "default_keep_days = 30\n[types]\nview = { meaning = \"positive\" }\n\
                  purchase = { meaning = \"positive\", keep_days = 36500 }\n";
    std::fs::write(&file, schema).unwrap();
    let file = file.to_str().unwrap();
    assert!(cluster.run_cli(&["schema", "apply", file, "--dry-run"]).unwrap().contains("2 events would expire"));
    let refused = cluster.run_cli_unchecked(&["schema", "apply", file]).unwrap();
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("--accept-loss"));
    assert_eq!(must(client.get("/v1/schema"))["default_keep_days"], Value::Null);

    cluster.run_cli(&["schema", "apply", file, "--accept-loss"]).unwrap();
    cluster.run_cli(&["purge", "--wait", "--wait-timeout", "120"]).unwrap();
    let user = must(client.get("/v1/users/ann"));
    assert_eq!([&user["events"], &user["blocks"]], [&json!(2), &json!(["viewed"])]);
    eventually("the expired view no longer counts", || must(client.get("/v1/items/viewed"))["events"] == 0);

    assert_eq!(client.ingest(&events[..1]).unwrap(), ["expired"]);
    let late = cluster.dir().join("late.jsonl");
    std::fs::write(&late, format!("{}\n", events[0])).unwrap();
    let report = cluster.run_cli(&["import", "jsonl", late.to_str().unwrap()]).unwrap();
    assert!(report.contains("left out 1 line older than"), "{report}");
    cluster.run_cli(&["verify"]).unwrap();

    for node in &mut cluster.nodes {
        node.terminate().unwrap();
    }
    for node in &cluster.nodes {
        for (text, is_stored) in [("place-of-viewed", false), ("place-of-other", false), ("place-of-bought", true)] {
            let arguments = ["data-dir", "search", text, "--dir", node.data_dir.to_str().unwrap(), "--output", "json"];
            let report: Value = serde_json::from_slice(&cluster.run_cli_unchecked(&arguments).unwrap().stdout).unwrap();
            assert_eq!(!report["matches"].as_array().unwrap().is_empty(), is_stored, "{text}: {report}");
        }
    }
}

#[test]
fn a_new_collection_forgets_old_impressions_and_visitors_but_no_account_or_buyer() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let types = must(client.get("/v1/schema"))["types"].clone();
    must(client.put("/v1/schema", &json!({ "types": types, "daily_training": false })));
    assert_eq!(must(client.get("/v1/schema"))["automatic_expiry"], true);

    let events = [
        old_event("publishable:gone", "view", "lamp"),
        old_event("publishable:buyer", "view", "lamp"),
        old_event("publishable:buyer", "purchase", "lamp"),
        old_event("publishable:phone", "view", "sofa"),
        old_event("ann", "impression", "lamp"),
        old_event("ben", "view", "lamp"),
        old_event("session:gone", "view", "lamp"),
    ];
    assert_eq!(client.ingest(&events).unwrap(), ["accepted"; 7]);
    must(client.post("/v1/users/ann/merge", &json!({ "from": "publishable:phone" })));
    cluster.run_cli(&["purge", "--wait", "--wait-timeout", "120"]).unwrap();
    assert_eq!(client.get("/v1/users/publishable:gone").unwrap().0, 404);
    assert_eq!(client.get("/v1/users/session:gone").unwrap().0, 404);
    for (user, event_count) in [("publishable:buyer", 2), ("ann", 1), ("ben", 1)] {
        assert_eq!(must(client.get(&format!("/v1/users/{user}")))["events"], event_count, "{user}");
    }

    must(client.put("/v1/schema", &json!({ "types": types, "automatic_expiry": false })));
    client.ingest(&events[..1]).unwrap();
    cluster.run_cli(&["purge", "--wait", "--wait-timeout", "120"]).unwrap();
    assert_eq!(must(client.get("/v1/users/publishable:gone"))["events"], 1);
    assert!(must(client.get("/v1/data-quality"))["advice"].to_string().contains("no_expiry"));
}

#[test]
fn an_export_holds_everything_about_a_person_under_any_id_and_notices_a_merge() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let mut schema = must(client.get("/v1/schema"));
    schema["recommendations"] = json!({ "keep_days": 7 });
    must(client.put("/v1/schema", &schema));
    assert_eq!(client.get("/v1/users/ann/export").unwrap().0, 404);

    must(client.delete("/v1/users/phone"));
    must(client.put("/v1/users/phone", &json!({ "attributes": { "device": "phone" } })));
    must(client.put("/v1/users/ann", &json!({ "attributes": { "city": "Bonn" }, "blocks": ["i9"] })));
    // The long context spreads these over two pages.
    let context = json!({ "note": "x".repeat(1_000) });
    let mut events = vec![json!({ "user_id": "ann", "item_id": "i1", "session_id": "s1", "context": context }); 1_200];
    for (number, event) in events.iter_mut().enumerate() {
        event["event_id"] = json!(format!("e{number}"));
    }
    for batch in events.chunks(300) {
        client.ingest(batch).unwrap();
    }
    client.ingest(&[old_event("ben", "view", "i2")]).unwrap();
    eventually("a recommendation is stored", || {
        client.recommend("ann", 1).unwrap();
        must(client.get("/v1/users/ann/recommendations/history"))["recommendations"] != json!([])
    });

    let cursor = must(client.get("/v1/users/ann/export"))["next_cursor"].as_str().unwrap().to_owned();
    let second_page = format!("/v1/users/ann/export?cursor={cursor}");
    assert_eq!(must(client.get(&second_page))["next_cursor"], Value::Null);
    assert_eq!(client.get(&format!("/v1/users/ben/export?cursor={cursor}")).unwrap().0, 409);
    must(client.post("/v1/users/ann/merge", &json!({ "from": "phone" })));
    assert_eq!(client.get(&second_page).unwrap().0, 409);

    let export: Value = serde_json::from_str(&cluster.run_cli(&["users", "export", "phone"]).unwrap()).unwrap();
    assert_eq!(export["user"], must(client.get("/v1/users/ann")));
    assert_eq!([&export["merges"][0]["user_id"], &export["erasures"][0]["user_id"]], ["phone"; 2]);
    assert!(export["recommendations"][0]["items"][0]["item_id"].is_string(), "{}", export["recommendations"]);
    let exported = export["events"].as_array().unwrap();
    let event_ids =
        |events: &[Value]| events.iter().map(|event| event["event_id"].to_string()).collect::<BTreeSet<_>>();
    assert_eq!((exported.len(), event_ids(exported)), (events.len(), event_ids(&events)));
    assert_eq!([&exported[0]["session_id"], &exported[0]["context"]], [&json!("s1"), &context]);

    must(client.delete("/v1/users/ann"));
    let erased = must(client.get("/v1/users/phone/export"));
    assert_eq!([&erased["user"], &erased["events"]], [&Value::Null, &json!([])]);
    assert_eq!(erased["erasures"][0]["user_id"], "phone");
}
