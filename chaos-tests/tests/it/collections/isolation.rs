//! Makes every call of the table of operations with the credentials of one collection and the name, cursors and ids of
//! another, and checks that nothing of the other is read or changed. The calls are in `isolation/calls.txt`.

mod raw_client;

use super::{create_collection, create_key_in, run_cli_in, small_cluster_options};
use crate::browsers::sign_token;
use crate::support::{eventually, must};
use crate::uploads::upload;
use docent_api::operations::{Operation, Route};
use docent_chaos::client::NodeClient;
use docent_chaos::credentials::KEY_VARIABLE;
use docent_chaos::jobs;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_proto::v1;
use raw_client::{Caller, RawClient};
use serde_json::{Value, json};
use std::time::Duration;

const CALLS_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/collections/isolation/calls.txt");
/// Marks the victim's data and names a third collection. A response to the intruder that contains it is a leak.
const SECRET: &str = "classified";
/// The file that the rows about imports hold in Base64.
const UPLOADED_FILE: &str = "user_id,item_id\nup,i1\n";

/// Commands that also ask about the cluster, and must work with the key of a collection.
const TEAM_COMMANDS: &str = "status, shards list, verify, collections describe, config export, backup create backups";

struct TestCall {
    call: String,
    outcome: String,
    body: String,
    has_victims_values: bool,
}

/// Parses the calls, and fills in their `$VALUE`s.
fn parse_calls(values: &[(&str, String)]) -> Vec<TestCall> {
    let mut calls = Vec::new();
    let table = std::fs::read_to_string(CALLS_FILE).unwrap();
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let row = values.iter().fold(line.to_owned(), |row, (name, value)| row.replace(name, value));
        let columns: Vec<&str> = row.split(" | ").collect();
        for call in columns[0].split(", ") {
            calls.push(TestCall {
                call: call.to_owned(),
                outcome: columns[1].to_owned(),
                body: columns.get(2).copied().unwrap_or_default().to_owned(),
                has_victims_values: line.contains('$') || line.contains("only"),
            });
        }
    }
    calls
}

fn is_call_of(call: &str, route: Route) -> bool {
    let spec = route.spec();
    let template = format!("{} {}", spec.method.as_str(), spec.path);
    let expected: Vec<&str> = template.split(['/', ':']).collect();
    let actual: Vec<&str> = call.split('?').next().unwrap().split(['/', ':']).collect();
    expected.len() == actual.len()
        && expected.iter().zip(actual).all(|(part, text)| part.starts_with('{') || *part == text)
}

#[test]
fn every_route_and_method_is_tried() {
    let calls = parse_calls(&[]);
    let routes = Route::ALL.iter().filter(|route| !calls.iter().any(|row| is_call_of(&row.call, **route)));
    let methods = Operation::ALL.iter().flat_map(|operation| operation.rpcs().iter().copied());
    let methods = methods.filter(|method| !calls.iter().any(|row| row.call == *method));
    let missing: Vec<&str> = routes.map(|route| route.spec().id).chain(methods).collect();
    assert!(missing.is_empty(), "add these calls to isolation/calls.txt: {missing:#?}");
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

fn start_cluster(nodes: usize) -> TestCluster {
    TestCluster::start(&TestClusterOptions { require_keys: true, ..small_cluster_options(nodes) }).unwrap()
}

/// Fills a collection with ids that do not depend on `word`, and with contents that do.
fn populate(client: &NodeClient, word: &str) {
    let types = json!({ "view": { "meaning": "positive" }, "purchase": { "meaning": "positive" } });
    let schema =
        json!({ "types": types, "item_attributes": { word: "number" }, "recommendations": { "keep_days": 7 } });
    must(client.put("/v1/schema", &schema));
    let item_ids = (0..12).map(|item| format!("i{item}")).chain([word.to_owned()]);
    let items: Vec<Value> = item_ids.map(|id| json!({ "item_id": id, "title": format!("lamp {word}") })).collect();
    must(client.put("/v1/items", &json!({ "items": items })));
    let mut events = vec![json!({ "user_id": word, "item_id": word, "type": word })];
    for user in 0..40 {
        for step in 0..4 {
            events.push(json!({
                "event_id": format!("e{step}"), "user_id": format!("u{user}"), "type": "purchase",
                "item_id": format!("i{}", (user + step) % 12), "context": { "page": word },
            }));
        }
    }
    client.ingest(&events).unwrap();
    must(client.put("/v1/users/u1", &json!({ "attributes": { "plan": word } })));
    must(client.post("/v1/track", &json!({ "userId": "u1", "event": word })));
    must(client.put("/v1/scenarios/home", &json!({ "filter": format!("{word} > 0") })));
    for version in 1..=2 {
        let job =
            jobs::start(client, &json!({ "algorithm": "ials", "dim": word.len(), "epochs": 1, "holdout": 0 })).unwrap();
        jobs::wait_for_success(client, job, Duration::from_secs(300)).unwrap();
        eventually("the version is live", || must(client.get("/v1/cluster"))["live_version"] == version);
    }
    for name in ["nightly", word] {
        must(client.put(&format!("/v1/schedules/{name}"), &json!({ "after_events": 1_000_000 })));
    }
    must(client.post("/v1/experiments", &json!({ "name": "test", "arms": [{ "name": "a" }, { "name": word }] })));
}

/// Returns what the victim's requests were given. A name that starts with another comes before that one.
fn collect_values(victim: &NodeClient) -> Vec<(&'static str, String)> {
    victim.ingest(&[json!({ "user_id": "only", "item_id": "only", "type": "view" })]).unwrap();
    let next_cursor = |listing: &str| text(&must(victim.get(&format!("/v1/{listing}?limit=1")))["next_cursor"]);
    let key = must(victim.post("/v1/keys", &json!({ "roles": ["query"], "name": SECRET })));
    vec![
        ("$RECEIPT", text(&must(victim.delete("/v1/users/u39"))["receipt_id"])),
        ("$PSEUDONYM", any_pseudonym(victim)),
        ("$USERS_CURSOR", next_cursor("users")),
        ("$ITEMS_CURSOR", next_cursor("items")),
        ("$JOBS_CURSOR", next_cursor("jobs")),
        ("$JOB", must(victim.get("/v1/jobs"))["jobs"][0]["id"].to_string()),
        ("$PAGE_CURSOR", text(&must(victim.get("/v1/popular?n=1"))["cursor"])),
        ("$UPLOAD_CURSOR", text(&upload(victim, &format!("{SECRET}.csv"), UPLOADED_FILE)[0]["next"]["cursor"])),
        ("$UNDO_CURSOR", text(&must(victim.post("/v1/imports:undo", &json!({ "number": 1 })))["next_cursor"])),
        ("$PART_HASH", text(&must(victim.get("/v1/models"))["models"][1]["global"]["hash"])),
        (
            "$MODEL_UPLOAD",
            must(victim.post("/v1/model-uploads", &json!({ "kind": "vectors", "dim": 1 })))["id"].to_string(),
        ),
        ("$KEY_ID", text(&key["key"]["id"])),
    ]
}

/// Reads all of a collection that does not change by itself.
fn read_state(raw: &RawClient, caller: Caller<'_>) -> Vec<String> {
    let reads = "ExportEvents ExportUsers ExportErasures ExportStoredRecommendations GetSchema \
                 ListScenarios ListSchedules ListStudies ListJobs ListModels ListImports";
    let mut state = Vec::new();
    for call in reads.split(' ') {
        let response = raw.call(caller, call, "");
        assert_eq!(response.outcome, "ok", "{call}");
        state.push(response.text());
    }
    // The numbers of events reach the items some time after the writes.
    let items: v1::ItemPage =
        docent_proto::from_bytes("items", raw.call(caller, "ExportItems", "").content.into()).unwrap();
    state.extend(items.items.into_iter().map(|item| format!("{:?}", v1::Item { events: 0, ..item })));
    for listing in ["keys", "experiments"] {
        let body: Value = serde_json::from_slice(&raw.call(caller, &format!("GET /v1/{listing}"), "").content).unwrap();
        state.extend(
            body[listing].as_array().unwrap().iter().map(|entry| format!("{} {}", entry["name"], entry["state"])),
        );
    }
    state
}

/// Makes all calls as the intruder. One of the two collections is `default`, and the other shares its pseudonyms, as a
/// restored copy does.
fn check_isolation(victim_name: &str, intruder_name: &str) {
    let cluster = start_cluster(1);
    let operator = cluster.client(0);
    let raw = RawClient::new(&cluster.nodes[0].query_addr);
    create_collection(&cluster, SECRET);
    must(operator.post("/v1/collections", &json!({ "name": "copy", "pseudonym_scope": "default" })));
    let victim = operator.with_collection(victim_name);
    let admin_key = create_key_in(&cluster, intruder_name, &["admin"]);
    let intruder = operator.with_key(Some(&admin_key));
    populate(&victim, SECRET);
    populate(&intruder, "ordinary");
    upload(&intruder, "a.csv", UPLOADED_FILE);
    for command in TEAM_COMMANDS.split(", ") {
        let mut cli = cluster.cli_command(&command.split(' ').collect::<Vec<_>>()).unwrap();
        let output = cli.env(KEY_VARIABLE, &admin_key).current_dir(cluster.dir()).output().unwrap();
        assert!(output.status.success() && !format!("{output:?}").contains(SECRET), "{command}: {output:?}");
    }
    must(operator.post_raw("/v1/purges", b""));

    let create_key = |kind: &str| text(&must(intruder.post("/v1/keys", &json!({ "kind": kind })))["secret"]);
    let credentials = [admin_key.clone(), create_key("publishable"), sign_token(&create_key("signing"), "u1", None)];
    let owner = Caller { key: cluster.admin_key().unwrap(), collection: Some(victim_name) };
    let mut values = collect_values(&victim);
    let snapshot: v1::Snapshot =
        docent_proto::from_bytes("a snapshot", raw.call(owner, "CreateSnapshot", "").content.into()).unwrap();
    values.push(("$SNAPSHOT", json!({ "id": snapshot.id, "merge_versions": snapshot.merge_versions }).to_string()));
    values.push(("VICTIMS_SNAPSHOT_ID", snapshot.id.to_string()));
    values.push(("$NAME", victim_name.to_owned()));
    values.push(("OWN_SHARD", text(&must(intruder.get("/v1/cluster"))["shards"][1]["id"])));
    let calls = parse_calls(&values);
    for key in &credentials {
        assert_eq!(raw.call(Caller { key, collection: None }, "GET /v1/popular", "").outcome, "ok");
    }
    let state_before = read_state(&raw, owner);

    let mut failures = Vec::new();
    for TestCall { call, outcome, body, .. } in &calls {
        for key in &credentials {
            let send = |collection| raw.call(Caller { key, collection }, call, body);
            let named = send(Some(victim_name));
            if (outcome != "public" && !named.outcome.starts_with("permission_denied")) || named != send(Some("absent"))
            {
                failures.push(format!("{call} in the victim's collection: {}", named.text()));
            }
            let own = send(None);
            let is_expected = match outcome.as_str() {
                "cluster" => own.text().contains("needs a key of the cluster"),
                "public" => own.outcome == "ok",
                expected => own.outcome.starts_with(expected),
            };
            if (*key == admin_key && !is_expected) || own.text().contains(SECRET) {
                failures.push(format!("{call}: {} for {outcome}: {:.300}", own.outcome, own.text()));
            }
        }
    }
    for (before, after) in state_before.iter().zip(read_state(&raw, owner)).filter(|(before, after)| *before != after) {
        failures.push(format!("the victim has changed from {before} to {after}"));
    }
    assert_eq!(state_before.len(), read_state(&raw, owner).len());
    for TestCall { call, outcome, body, has_victims_values } in &calls {
        if *has_victims_values && outcome != "cluster" && raw.call(owner, call, body).outcome.starts_with(outcome) {
            failures.push(format!("{call} proves nothing, because it fails for the victim too"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_restored_copy_and_its_origin_accept_only_their_own_sessions_recommendation_ids_and_pseudonyms() {
    let cluster = start_cluster(1);
    let origin = cluster.client(0);
    populate(&origin, "ordinary");
    let backups = cluster.dir().join("backups");
    cluster.run_cli(&["backup", "create", backups.to_str().unwrap()]).unwrap();
    run_cli_in(&cluster, "copy", &["backup", "restore", backups.to_str().unwrap()]);
    let copy = origin.with_collection("copy");

    for (victim, intruder) in [(&origin, &copy), (&copy, &origin)] {
        check_sessions_and_recommendation_ids(victim, intruder);
        let path = format!("/v1/users/{}", any_pseudonym(victim));
        assert_eq!([victim, intruder].map(|client| client.get(&path).unwrap().0), [200, 400]);
    }
    let stored_form = format!("~{}", any_pseudonym(&origin).rsplit(':').next().unwrap());
    assert_eq!(copy.put("/v1/items/i1", &json!({ "attributes": { "seller": stored_form } })).unwrap().0, 400);
}

fn any_pseudonym(client: &NodeClient) -> String {
    text(&must(client.get("/v1/items/i1/users?pseudonymous=true"))["users"][0]["user_id"])
}

fn check_sessions_and_recommendation_ids(victim: &NodeClient, intruder: &NodeClient) {
    let foreign = victim.recommend("u1", 1).unwrap();
    let own = intruder.recommend_with(json!({ "user_id": "u1", "session": foreign["session"] })).unwrap();
    assert!(own["warnings"].to_string().contains("another collection"), "{own}");

    let ids = [&foreign, &own].map(|list| text(&list["recommendation_id"]));
    let clicks =
        ids.each_ref().map(|id| json!({ "user_id": "u1", "item_id": "i9", "type": "view", "recommendation_id": id }));
    intruder.ingest(&clicks).unwrap();
    let events = must(intruder.get("/v1/users/u1/events")).to_string();
    assert_eq!(ids.each_ref().map(|id| events.contains(id)), [false, true]);
    for (client, id) in [victim, intruder].into_iter().zip(ids) {
        eventually("each list is stored in its own collection", || {
            must(client.get("/v1/users/u1/recommendations/history")).to_string().contains(&id)
        });
    }
}

#[test]
fn no_call_in_a_copy_reads_or_changes_the_default_collection() {
    check_isolation("default", "copy");
}

#[test]
fn no_call_in_the_default_collection_reads_or_changes_another() {
    check_isolation("copy", "default");
}

/// Returns true for a restriction, and for a call that reports on erasures.
fn is_allowed_after_drop(call: &str) -> bool {
    let by_route = Route::ALL.iter().filter(|route| is_call_of(call, **route)).map(|route| route.operation());
    let by_method = Operation::ALL.iter().copied().filter(|operation| operation.rpcs().contains(&call));
    by_route.chain(by_method).any(|operation| {
        operation.permission().is_restriction
            || matches!(operation, Operation::ExportErasureList | Operation::GetErasureReceipt)
    })
}

#[test]
fn a_dropped_collection_refuses_all_but_restrictions_and_ends_its_streams() {
    let cluster = start_cluster(1);
    let raw = RawClient::new(&cluster.nodes[0].query_addr);
    create_collection(&cluster, "shop");
    let key = create_key_in(&cluster, "shop", &["admin"]);
    let callers = [
        Caller { key: &key, collection: None },
        Caller { key: cluster.admin_key().unwrap(), collection: Some("shop") },
    ];
    let endless_method = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
    let streams = callers.map(|caller| raw.open_stream(caller, endless_method, tokio_stream::pending()).unwrap());

    must(cluster.client(0).delete("/v1/collections/shop?confirm=shop"));
    for stream in streams {
        assert_eq!(raw.read_to_end(Ok(stream)).outcome, "not_found collection");
    }
    for row in parse_calls(&[]).iter().filter(|row| !matches!(row.outcome.as_str(), "public" | "cluster")) {
        if !is_allowed_after_drop(&row.call) {
            assert_eq!(raw.call(callers[0], &row.call, "").outcome, "not_found collection", "{}", row.call);
        }
    }
    must(cluster.client(0).post_raw("/v1/collections/shop:undrop", b""));
    assert_eq!(raw.call(callers[0], "ListItems", "").outcome, "ok");
}

#[test]
fn a_key_a_header_or_a_parameter_selects_a_new_collection_on_any_node() {
    let cluster = start_cluster(2);
    let operator = cluster.client(1);
    must(cluster.client(0).post("/v1/collections", &json!({ "name": "shop" })));
    must(operator.put("/v1/items/lamp?collection=shop", &json!({ "title": "Lamp" })));
    let key = create_key_in(&cluster, "shop", &["admin"]);
    let team = operator.with_key(Some(&key));
    must(team.get("/v1/items/lamp"));
    assert_eq!(must(team.get("/v1/items?limit=1&collection=shop&prefix=l"))["items"][0]["item_id"], "lamp");

    let page_key = must(operator.post("/v1/keys", &json!({ "kind": "publishable" })));
    for (client, path, status) in [
        (&operator, "/v1/items/lamp", 404),
        (&operator, "/v1/items?collection=absent", 404),
        (&operator, "/v1/items?collection=", 400),
        (&operator.with_collection("default"), "/v1/items?collection=shop", 400),
        (&team, "/v1/items?collection=default", 403),
        (&operator.with_key(page_key["secret"].as_str()), "/v1/popular?collection=shop", 403),
    ] {
        assert_eq!(client.get(path).unwrap().0, status, "{path}");
    }

    assert_eq!(must(team.post("/v1/keys", &json!({ "roles": ["admin"] })))["key"]["collection"], "shop");
    let default_team = cluster.client(0).with_key(Some(&create_key_in(&cluster, "default", &["admin"])));
    assert_eq!(default_team.delete(&format!("/v1/keys/{}", text(&page_key["key"]["id"]))).unwrap().0, 404);
    assert!(cluster.run_cli(&["keys", "list"]).unwrap().contains("shop"));
    let shard_count = |client: &NodeClient| must(client.get("/v1/cluster"))["shards"].as_array().unwrap().len();
    assert_eq!([&operator, &team, &default_team].map(shard_count), [4, 2, 2]);

    let raw = RawClient::new(&cluster.nodes[1].query_addr);

    let in_default = Caller { key: cluster.admin_key().unwrap(), collection: None };
    let in_shop = Caller { collection: Some("shop"), ..in_default };
    let page = json!({ "manifest_hash": "0".repeat(32), "content": SECRET });
    let sealed = raw.call(in_shop, "SealBackupSettings", &page.to_string()).content;
    let opened = [in_shop, in_default].map(|caller| raw.call_grpc(caller, "OpenBackupSettings", sealed.clone()));
    assert_eq!(opened.map(|result| result.text().contains(SECRET)), [true, false]);

    assert!(operator.metrics().unwrap().contains(r#"docent_collection_requests_total{collection="shop",code="ok"}"#));
    for file in ["administration", "refusals"] {
        let path = cluster.nodes[1].data_dir.join(format!("audit/{file}.jsonl"));
        eventually("the audit log names the collection", || {
            std::fs::read_to_string(&path).unwrap().contains(r#""collection":"shop""#)
        });
    }
}
