//! Tests that results, experiments and exports serve a site whose goal is no purchase.

use crate::experiment_results::{Visit, read, send, users, visit};
use crate::experiments::{poll_until, send_likes};
use crate::support::{must, start_single_node};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};

fn start_site() -> (TestCluster, NodeClient) {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let mut schema = must(client.get("/v1/schema"));
    schema["goal"] = json!("subscribe");
    must(client.put("/v1/schema", &schema));
    send_likes(&client, "u", 20);
    poll_until(|| item_ids(&client.recommend("stranger", 3).unwrap()), |popular| popular.len() == 3);
    (cluster, client)
}

#[test]
fn results_and_experiments_count_the_goal_under_its_name_and_print_nothing_about_revenue() {
    let (cluster, client) = start_site();
    must(client.put("/v1/scenarios/varied", &json!({ "diversity": 0.2 })));
    let arms = json!([{ "name": "control" }, { "name": "varied", "scenario": "varied" }]);
    must(client.post("/v1/experiments", &json!({ "name": "trial", "arms": arms, "metric": "goal" })));

    // Three readers subscribe after a click, and the page reports it twice. A fourth subscribes without one.
    let visits = visit(&client, &users("reader", 6));
    send(&client, visits[..5].iter().map(|visit| visit.event("click")));
    for visit in visits[..3].iter().chain(&visits[..3]).chain(&visits[5..]) {
        send(&client, [visit.event_without_list("subscribe")]);
    }

    let has_counted = |report: &Value| report["total"]["goal"] == 3.0 && report["total"]["site_goal"] == 4.0;
    let report = poll_until(|| must(client.get("/v1/results")), has_counted);
    assert_eq!([&report["goal"], &report["total"]["revenue"]], [&json!("subscribe"), &json!(0.0)]);
    let goal_total = |experiment: &Value| -> f64 {
        experiment["arms"].as_array().unwrap().iter().map(|arm| arm["goal"]["total"].as_f64().unwrap()).sum()
    };
    poll_until(|| read(&client, "trial"), |experiment| goal_total(experiment) == 4.0);

    for command in [&["results"][..], &["experiments", "show", "trial"]] {
        let printed = cluster.run_cli(command).unwrap();
        assert!(printed.contains("subscribe") && !printed.contains("revenue"), "{printed}");
    }
}

#[test]
fn a_click_on_an_exported_list_is_credited_to_its_scenario() {
    let (cluster, client) = start_site();
    let popular = item_ids(&must(client.get("/v1/popular?n=1000")));
    let items = Vec::from_iter(popular.iter().map(|id| json!({ "item_id": id, "title": format!("Story {id}") })));
    must(client.put("/v1/items", &json!({ "items": items })));
    cluster.run_cli(&["train", "--wait"]).unwrap();
    must(client.put("/v1/scenarios/newsletter", &json!({ "n": 2, "include_seen": true })));

    let printed = cluster.run_cli(&["export", "recommendations", "--scenario", "newsletter", "--details"]).unwrap();
    let lists = Vec::from_iter(printed.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()));
    assert_eq!(lists.len(), 20, "{printed}");
    let first_item = &lists[0]["items"][0];
    assert_eq!(first_item["title"], format!("Story {}", first_item["id"].as_str().unwrap()));

    let reader = Visit { user: lists[0]["user_id"].as_str().unwrap().to_owned(), response: lists[0].clone() };
    send(&client, [reader.event("click"), reader.event_without_list("subscribe")]);
    poll_until(
        || must(client.get("/v1/results?scenario=newsletter"))["total"].clone(),
        |total| total["lists"] == 20 && total["clicks"] == 1 && total["goal"] == 1.0,
    );
}
