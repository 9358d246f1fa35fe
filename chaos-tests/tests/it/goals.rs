//! Tests that feedback moves an established shop's lists towards its goal, and that Docent reports worse lists.

use crate::shop_lists::set_in_schema;
use crate::support::{eventually, must, start_single_node};
use crate::usable_lists::{days_ago_ms, import, pick, train};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};

const CUSTOMERS: u64 = 150;

/// Trains on customers who have bought eight of the items `i0` to `i29`. Forty others have bought `bait` and `seller`.
fn start_trained_shop() -> TestCluster {
    let cluster = start_single_node();
    let mut lines = Vec::new();
    for user in 0..CUSTOMERS + 40 {
        let mut items = Vec::from_iter(pick(user, 8, 30).iter().map(|item| format!("i{item}")));
        if user >= CUSTOMERS {
            items.extend(["bait", "seller"].map(str::to_owned));
        }
        for (item, age_days) in items.iter().zip(pick(!user, 10, 50)) {
            lines.push(format!("u{user},{item},purchase,{}", days_ago_ms(2 + age_days)));
        }
    }
    import(&cluster, "user_id,item_id,type,timestamp", &lines);
    let summary = train(&cluster, 1);
    assert!(summary.contains("goal: purchase"), "{summary}");
    cluster
}

fn event(user: u64, item: &str, event_type: &str, time_ms: u64) -> Value {
    json!({ "user_id": format!("u{user}"), "item_id": item, "type": event_type, "timestamp": time_ms })
}

fn from_list(mut event: Value, recommendation_id: &Value, position: u64) -> Value {
    event["recommendation_id"] = recommendation_id.clone();
    event["position"] = json!(position);
    event
}

/// Returns the value of a feature of an item, for a customer who has not been shown anything.
fn feature(client: &NodeClient, item: &str, name: &str) -> Option<f64> {
    let explanation = must(client.get(&format!("/v1/explain/u0/{item}")));
    explanation["features"].as_array()?.iter().find(|feature| feature["name"] == name)?["value"].as_f64()
}

fn has_problem(client: &NodeClient, kind: &str) -> bool {
    // The report also refreshes what the status shows.
    must(client.get("/v1/data-quality"));
    must(client.get("/v1/cluster"))["problems"].as_array().unwrap().iter().any(|problem| problem["kind"] == kind)
}

#[test]
fn late_purchases_raise_an_item_while_clicks_alone_neither_raise_one_nor_make_a_trend() {
    let cluster = start_trained_shop();
    let client = cluster.client(0);
    let shown_ms = days_ago_ms(1);
    let mut events = Vec::new();
    for user in 1..CUSTOMERS {
        let list_id = json!(format!("list-{user}"));
        for (item, position) in [("bait", 1), ("seller", 2)] {
            events.push(from_list(event(user, item, "impression", shown_ms), &list_id, position));
        }
        let clicked = if user % 4 == 0 { "seller" } else { "bait" };
        events.push(from_list(event(user, clicked, "click", shown_ms + 5_000), &list_id, 1));
        if clicked == "seller" {
            events.push(event(user, clicked, "purchase", shown_ms + 6 * 3_600_000));
        }
        // The model has never seen this type.
        events.push(event(user, "bait", "view", shown_ms - 3_600_000));
    }
    client.ingest(&events).unwrap();

    eventually("the rates follow the purchases", || {
        let [bait, seller] = ["bait", "seller"].map(|item| feature(&client, item, "clicks.item_rate").unwrap_or(0.0));
        bait < -0.5 && seller > 0.3
    });
    for item in ["bait", "seller"] {
        eventually("there is no surge", || feature(&client, item, "trend.surge") == Some(0.0));
    }
    eventually("the status names the first place", || has_problem(&client, "first_place_taken"));
}

#[test]
fn a_version_whose_lists_sell_less_is_reported_until_it_is_rolled_back() {
    let cluster = start_trained_shop();
    let client = cluster.client(0);
    set_in_schema(&client, "recommendations", json!({ "keep_days": 7 }));
    let serve_lists = |event_type: &str| {
        let mut events = Vec::new();
        for user in 0..CUSTOMERS {
            let list = client.recommend(&format!("u{user}"), 1).unwrap();
            let outcome = event(user, &item_ids(&list)[0], event_type, days_ago_ms(0));
            events.push(from_list(outcome, &list["recommendation_id"], 1));
        }
        client.ingest(&events).unwrap();
    };
    serve_lists("purchase");
    train(&cluster, 2);
    assert!(!has_problem(&client, "goal_declined"));
    serve_lists("click");
    eventually("the status reports the decline", || has_problem(&client, "goal_declined"));
    eventually("the metrics report it", || {
        let page = client.metrics().unwrap();
        page.lines().any(|line| line.starts_with("docent_exposure_goal_declined{") && line.ends_with(" 1"))
    });
    cluster.run_cli(&["models", "rollback"]).unwrap();
    eventually("the report ends", || !has_problem(&client, "goal_declined"));
}
