//! Tests the parts of the API that exist for the console: the overview, the caller's roles, and previews.

use crate::support::{eventually, must, start_single_node};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};

fn overview(client: &NodeClient) -> Value {
    must(client.get("/v1/overview"))
}

fn like(user: u32, item: u32) -> Value {
    json!({ "user_id": format!("u{user}"), "item_id": format!("i{item}"), "type": "like" })
}

#[track_caller]
fn wait_for_counts(client: &NodeClient, users: u32, items: u32, events: u32) {
    eventually(&format!("{users} users, {items} items and {events} events are counted"), || {
        let counts = &overview(client)["counts"];
        let is_complete = counts["missing_shards"] == json!([]);
        is_complete && counts["users"] == users && counts["items"] == items && counts["events"] == events
    });
}

fn problem_kinds(overview: &Value) -> Vec<&str> {
    let problems = overview["cluster"]["problems"].as_array().unwrap();
    let mut kinds: Vec<&str> = problems.iter().map(|problem| problem["kind"].as_str().unwrap()).collect();
    kinds.dedup();
    kinds
}

#[test]
fn the_overview_adds_up_all_nodes_and_names_a_dead_one_without_coordinators() {
    let options = TestClusterOptions { coordinators: 1, user_shards: 2, item_shards: 1, ..Default::default() };
    let mut cluster = TestCluster::start(&options).unwrap();
    let client = cluster.client(0);
    wait_for_counts(&client, 0, 0, 0);
    eventually("the caller learns of the two other nodes", || {
        must(client.get("/v1/caller"))["other_nodes"].as_array().is_some_and(|nodes| nodes.len() == 2)
    });

    let events: Vec<Value> = (0..40).flat_map(|user| [like(user, 0), like(user, 1 + user % 4)]).collect();
    cluster.client(1).ingest(&events).unwrap();
    wait_for_counts(&client, 40, 5, 80);
    // So few changes are counted without another scan.
    cluster.client(2).ingest(&[like(40, 0), like(41, 0)]).unwrap();
    must(client.delete("/v1/users/u0"));
    wait_for_counts(&client, 41, 5, 80);

    for node in 0..3 {
        must(cluster.client(node).get("/v1/popular"));
    }
    assert_eq!(client.post("/v1/recommend", &json!({ "user_id": "u1", "filter": "(" })).unwrap().0, 400);
    // On a busy machine a node may be too slow for one overview.
    eventually("the traffic of all nodes is added up", || {
        let total = &overview(&client)["traffic"]["total"];
        total["queries"] == 4 && total["rejected"] == 1 && total["events"] == 82 && total["latency"].is_object()
    });
    eventually("freshness is measured", || {
        client.ingest(&[like(1, 0)]).unwrap();
        overview(&client)["traffic"]["total"]["freshness"].is_object()
    });

    let dead_node = must(cluster.client(2).get("/v1/cluster"))["node"].clone();
    cluster.coordinators[0].kill().unwrap();
    cluster.nodes[2].kill().unwrap();
    eventually("the overview reports both failures and old metadata", || {
        let state = overview(&client);
        problem_kinds(&state) == ["coordinators_unreachable", "under_replicated", "member_down"]
            && state["unreachable_nodes"] == json!([dead_node])
            && state["metadata_age_ms"].as_u64().unwrap() > 3_000
    });
    eventually("the new leaders have counted their shards", || {
        let counts = &overview(&client)["counts"];
        counts["users"] == 41 && counts["items"] == 5
    });
}

#[test]
fn a_preview_uses_the_chosen_version_needs_its_role_and_is_not_stored() {
    let options = TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 1,
        item_shards: 1,
        require_keys: true,
        ..TestClusterOptions::default()
    };
    let cluster = TestCluster::start(&options).unwrap();
    let admin = cluster.client(0);
    let (status, page) = admin.with_key(None).get("/").unwrap();
    assert!(status == 200 && page.as_str().unwrap().contains("<title>"), "{page}");
    assert_eq!(admin.with_key(None).get("/v1/caller").unwrap().0, 401);

    cluster.run_cli(&["import", "generated", "--users", "200", "--items", "100", "--events", "4000"]).unwrap();
    let event_types = &must(admin.get("/v1/schema"))["types"];
    must(admin.put("/v1/schema", &json!({ "types": event_types, "recommendations": { "keep_days": 1 } })));
    cluster.run_cli(&["train", "--algorithm", "graph", "--holdout", "0", "--wait"]).unwrap();
    cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "4", "--no-activate", "--wait"]).unwrap();
    assert!(cluster.run_cli(&["report", "2"]).unwrap().trim().ends_with("/#/models/jobs/2"));
    assert_eq!(overview(&admin)["live_model"]["version"], 1);
    let staged = &must(admin.get("/v1/models"))["models"][1];
    assert_eq!(staged["quality"]["value"], staged["metrics"]["ndcg@20"]);
    assert_eq!(staged["quality"]["baselines"][0]["value"], staged["metrics"]["popularity.ndcg@20"]);

    let client_with_role = |role: &str| {
        let created = must(admin.post("/v1/keys", &json!({ "name": role, "roles": [role] })));
        admin.with_key(created["secret"].as_str())
    };
    let trainer = client_with_role("train");
    let caller = must(trainer.get("/v1/caller"));
    assert_eq!((&caller["are_keys_required"], &caller["roles"]), (&json!(true), &json!(["train"])));
    let operations = caller["operations"].as_array().unwrap();
    assert!(operations.contains(&json!("preview_recommendations")) && !operations.contains(&json!("explain")));

    let created = must(admin.post("/v1/keys", &json!({ "roles": ["train", "query"] })));
    let previewer = admin.with_key(created["secret"].as_str());
    let preview = |body: Value| previewer.post("/v1/recommend:preview", &body);
    let request = json!({ "user_id": "u1", "n": 10 });
    let live_list = must(preview(json!({ "request": request })));
    let staged_list = must(preview(json!({ "request": request, "version": 2 })));
    assert_eq!([&live_list["model"]["version"], &staged_list["model"]["version"]], [1, 2]);
    assert_eq!(staged_list["items"][0]["source"], "model", "{staged_list}");
    assert_ne!(item_ids(&live_list), item_ids(&staged_list));
    assert_eq!(must(preview(json!({ "request": { "item_ids": ["i1"] }, "version": 2 })))["model"]["version"], 2);
    assert_eq!(preview(json!({ "request": request, "version": 3 })).unwrap().0, 404);
    assert_eq!(preview(json!({ "request": { "user_id": "u1", "explain": true } })).unwrap().0, 403);

    // An explanation follows the version and the rules of its request.
    let third_item = &item_ids(&staged_list)[2];
    let mut question = json!({ "item_id": third_item, "request": request, "version": 2 });
    assert_eq!(must(admin.post("/v1/explain", &question))["rank"], 3);
    question["request"]["pins"] = json!([{ "item_id": third_item, "position": 1 }]);
    assert_eq!(must(admin.post("/v1/explain", &question))["rank"], 1);
    assert_eq!(client_with_role("personal-data").post("/v1/explain", &question).unwrap().0, 403);

    // Lists are stored in order, so the previews would be there before this one.
    let shown_list = admin.recommend_with(request).unwrap();
    let stored_lists = || must(admin.get("/v1/users/u1/recommendations/history"))["recommendations"].clone();
    eventually("the list is stored", || {
        stored_lists().to_string().contains(shown_list["recommendation_id"].as_str().unwrap())
    });
    assert_eq!(stored_lists().as_array().unwrap().len(), 1);
}

#[test]
fn onboarding_that_is_not_shown_counts_in_no_results() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    client.ingest(&Vec::from_iter((0..20).map(|user| like(user, user % 4)))).unwrap();
    eventually("onboarding has items", || !item_ids(&must(client.get("/v1/onboarding?shown=false"))).is_empty());

    // Lists are counted in order, so the unseen ones would be there before this one.
    must(client.get("/v1/popular"));
    let count_lists = || must(client.get("/v1/results"))["total"]["lists"].as_u64().unwrap();
    eventually("the shown list is counted", || count_lists() > 0);
    assert_eq!(count_lists(), 1);
}

#[test]
fn a_preview_as_a_browser_lacks_what_only_one_user_did() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    client.ingest(&[like(1, 1), like(2, 1), like(3, 2)]).unwrap();
    let preview = |as_browser: bool| {
        let body = json!({ "request": { "list": "popular", "window": "1d" }, "as_browser": as_browser });
        item_ids(&must(client.post("/v1/recommend:preview", &body)))
    };
    eventually("the likes are counted", || preview(false) == ["i1", "i2"] && preview(true) == ["i1"]);
}
