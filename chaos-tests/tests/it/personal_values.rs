//! Tests that values which identify people are not imported unless declared, and are in no pseudonymous export.

use crate::support::{must, start_single_node};
use serde_json::{Value, json};

const PEOPLE: usize = 30;

fn lines(header: &str, line: impl Fn(usize) -> String) -> String {
    Vec::from_iter(std::iter::once(header.to_owned()).chain((0..PEOPLE).map(line))).join("\n")
}

#[test]
fn an_import_leaves_out_what_identifies_people_unless_it_is_declared() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let mut schema = must(client.get("/v1/schema"));
    schema["user_attributes"] = json!({ "d": "text" });
    must(client.put("/v1/schema", &schema));

    let dir = tempfile::tempdir().unwrap();
    let users = dir.path().join("users.csv");
    let user = |k| format!("u{k},{},{k},p{k}@example.com,Miller{k},+49 30 5550{k:03},Street {k}", ["DE", "FR"][k % 2]);
    std::fs::write(&users, lines("user_id,country,age,a,b,c,d", user)).unwrap();
    let output = cluster.run_cli_unchecked(&["import", "users", users.to_str().unwrap()]).unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let attributes = must(client.get("/v1/users/u2"))["attributes"].clone();
    assert_eq!(Vec::from_iter(attributes.as_object().unwrap().keys()), ["age", "country", "d"]);
    assert!(said.contains("a is left out, because it holds e-mail addresses") && said.contains("[user_attributes]"));

    let events = dir.path().join("events.csv");
    let event = |k| format!("u{k},i1,view,mobile,203.0.113.{}", k + 1);
    std::fs::write(&events, lines("user_id,item_id,type,device,from", event)).unwrap();
    cluster.run_cli(&["import", "csv", events.to_str().unwrap(), "--context", "device,from"]).unwrap();
    let exported = cluster.run_cli(&["export", "events"]).unwrap();
    assert!(exported.contains("mobile") && !exported.contains("203.0.113"), "{exported}");
}

#[test]
fn a_pseudonymous_export_has_no_value_that_identifies_a_person() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let personal =
        |k: usize| json!({ "a": format!("planted{k}@example.com"), "b": format!("planted{k}"), "plan": "basic" });
    let users: Vec<Value> =
        (0..PEOPLE).map(|k| json!({ "user_id": format!("u{k}"), "attributes": personal(k) })).collect();
    must(client.put("/v1/users", &json!({ "users": users })));
    let mut events = Vec::new();
    for k in 0..PEOPLE {
        let mut context = personal(k);
        context["order_id"] = json!(format!("order-{k}"));
        events.push(json!({ "user_id": format!("u{k}"), "item_id": "i1", "type": "purchase", "context": context }));
    }
    client.ingest(&events).unwrap();

    for command in [["export", "users"], ["export", "events"]] {
        assert_eq!(cluster.run_cli(&command).unwrap().matches("planted").count(), 2 * PEOPLE);
        let exported = cluster.run_cli(&[command[0], command[1], "--pseudonymous"]).unwrap();
        assert!(!exported.contains("planted"), "{exported}");
        assert_eq!(exported.matches("basic").count(), PEOPLE);
        assert_eq!(exported.contains("order-7"), command[1] == "events");
    }
    let listed = cluster.run_cli(&["users", "list", "--pseudonymous", "--output", "json"]).unwrap();
    assert!(listed.contains("basic") && !listed.contains("planted"), "{listed}");
}
