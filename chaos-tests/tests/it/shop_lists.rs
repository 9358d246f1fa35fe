//! Tests that a shop can show its lists unedited, despite exchanged sizes, postage and regular customers.

use crate::support::{eventually, must, start_single_node};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// 2020-01-01. Purchases of that year no longer hide their items.
const START_MS: u64 = 1_577_836_800_000;
const DAY_MS: u64 = 86_400_000;

fn event(customer: u64, item: &str, event_type: &str, day: u64) -> Value {
    let timestamp_ms = START_MS + day * DAY_MS + customer * 60_000;
    json!({ "user_id": format!("u{customer}"), "item_id": item, "type": event_type, "timestamp": timestamp_ms })
}

pub(crate) fn set_in_schema(client: &NodeClient, key: &str, value: Value) {
    let mut schema = must(client.get("/v1/schema"));
    schema[key] = value;
    must(client.put("/v1/schema", &schema));
}

/// Declares products, and stores items whose ids are a product and a size.
fn put_variants(client: &NodeClient, ids: &[&str]) {
    set_in_schema(client, "product_attribute", json!("product"));
    let items: Vec<Value> =
        ids.iter().map(|id| json!({ "item_id": id, "attributes": { "product": id.split('-').next() } })).collect();
    must(client.put("/v1/items", &json!({ "items": items })));
}

#[test]
fn returning_one_size_is_a_like_of_the_product_only_if_another_size_is_kept() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    put_variants(&client, &["shirt-M", "shirt-L", "coat-M", "coat-L", "hat-M"]);
    let mut events = vec![event(0, "hat-M", "purchase", 0)];
    for customer in 0..6 {
        events.push(event(customer, "coat-M", "view", 0));
        events.extend(["shirt-M", "shirt-L", "coat-L"].map(|item| event(customer, item, "purchase", 0)));
        events.extend(["shirt-L", "coat-L"].map(|item| event(customer, item, "return", 5)));
    }
    client.ingest(&events).unwrap();

    eventually("the shirt is the most popular product, and the coat the least", || {
        let ids = item_ids(&client.get("/v1/popular").unwrap().1);
        ids.iter().filter_map(|id| id.split('-').next()).eq(["shirt", "hat", "coat"])
    });
}

#[test]
fn only_a_return_of_everything_hides_a_product_and_the_explanation_names_the_event() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    put_variants(&client, &["shirt-M", "shirt-L", "coat-M", "coat-L", "tea-S", "hat-M"]);
    let import_orders = |status_of_hat: &str| {
        let orders = format!(
            "order_id,line_id,customer_id,date,item_id,price,status\n\
             1,1,kim,2024-05-01,tea-S,5,paid\n\
             1,2,kim,2024-05-01,shirt-M,30,paid\n\
             1,3,kim,2024-05-01,shirt-L,30,returned\n\
             1,4,kim,2024-05-01,coat-L,90,returned\n\
             2,5,kim,2024-06-01,tea-S,5,cancelled\n\
             2,6,kim,2024-06-01,hat-M,9,{status_of_hat}\n"
        );
        let path = cluster.dir().join("orders.csv");
        std::fs::write(&path, orders).unwrap();
        cluster.run_cli(&["import", path.to_str().unwrap()]).unwrap();
    };
    let offered_products = || {
        let ids = item_ids(&client.get("/v1/users/kim/recommendations").unwrap().1);
        BTreeSet::from_iter(ids.iter().filter_map(|id| id.split('-').next()).map(str::to_owned))
    };

    // Release 0.2.0 stored the cancelled hat as this import does.
    import_orders("returned");
    eventually("what was kept is offered", || offered_products().iter().eq(["shirt", "tea"]));
    import_orders("cancelled");
    assert_eq!(Vec::from_iter(offered_products()), ["hat", "shirt", "tea"]);
    assert_eq!(item_ids(&must(client.get("/v1/users/kim/buy-again"))), ["shirt-M", "tea-S"]);

    let now = jiff::Timestamp::now();
    let day_after = |days: i64| (now + jiff::SignedDuration::from_hours(24 * days)).strftime("%F").to_string();
    let purchase =
        json!({ "user_id": "kim", "item_id": "tea-S", "type": "purchase", "timestamp": now.as_millisecond() });
    client.ingest(&[purchase]).unwrap();
    for (item, expected) in [
        ("coat-L", "return event of 2024-05-01 hides it until the user buys it again"),
        ("coat-M", "return event of 2024-05-01 on its variant coat-L hides it"),
        ("tea-S", &format!("purchase event of {} hides it until {}", day_after(0), day_after(90))),
    ] {
        let explanation = cluster.run_cli(&["explain", "kim", item]).unwrap();
        assert!(explanation.contains(expected), "{explanation}");
    }
}

/// Trains on 120 customers with six orders each. Every order has the customer's four staples and one other of 41 goods.
/// The orders of the first 90 customers also have postage, which is a product with two variants.
fn start_trained_shop() -> TestCluster {
    let cluster = start_single_node();
    let client = cluster.client(0);
    put_variants(&client, &["postage-S", "postage-L"]);
    let mut events = Vec::new();
    for customer in 0..120 {
        for week in 0..6 {
            for offset in [0, 1, 2, 3, 4 + week] {
                events.push(event(customer, &format!("good-{}", (customer + offset) % 41), "purchase", 7 * week));
            }
            if customer < 90 {
                events.push(event(customer, if week < 3 { "postage-S" } else { "postage-L" }, "purchase", 7 * week));
            }
        }
    }
    for batch in events.chunks(1_000) {
        client.ingest(batch).unwrap();
    }
    cluster.run_cli(&["train", "--dim", "8", "--sequence-budget", "0", "--force", "--wait"]).unwrap();
    eventually("the model serves", || client.recommend("u0", 1).is_ok_and(|list| list["model"]["version"] == 1));
    cluster
}

#[test]
fn postage_is_reported_and_is_in_no_list_and_no_reason_unless_the_schema_allows_it() {
    let cluster = start_trained_shop();
    let client = cluster.client(0);
    for mut request in [
        json!({ "user_id": "u0", "include_seen": true }),
        json!({ "user_id": "stranger" }),
        json!({ "item_ids": ["good-0", "postage-S"] }),
        json!({ "list": "buy_again", "user_id": "u0" }),
        json!({ "list": "bought_together", "item_ids": ["good-0"] }),
        json!({ "list": "similar", "item_ids": ["good-0"], "backfill": true }),
        json!({ "list": "popular" }),
    ] {
        request["n"] = json!(100);
        request["explain"] = json!(true);
        let items = client.recommend_with(request.clone()).unwrap()["items"].to_string();
        assert!(items.contains("good-") && !items.contains("postage"), "{request}: {items}");
    }
    assert_eq!(item_ids(&must(client.get("/v1/popular?n=100"))).len(), 41, "every staple should stay");
    let advice = must(client.get("/v1/data-quality"))["advice"].to_string();
    assert!(advice.contains("postage") && advice.contains("75 %"), "{advice}");
    let explanation = must(client.get("/v1/explain/u0/postage-S")).to_string();
    assert!(explanation.contains("ancillary_items"), "{explanation}");

    set_in_schema(&client, "ancillary_items", json!({ "postage": false, "good-0": true }));
    eventually("the schema overrides the job", || {
        let ids = item_ids(&must(client.get("/v1/popular?n=100")));
        ids.iter().any(|id| id.starts_with("postage")) && ids.iter().all(|id| id != "good-0")
    });
}

#[test]
fn a_personal_list_is_not_a_copy_of_buy_again() {
    let cluster = start_trained_shop();
    let client = cluster.client(0);
    let bought = item_ids(&must(client.get("/v1/users/u0/buy-again?n=100")));
    for (request, length, expected_repeats) in [
        (json!({ "user_id": "u0", "n": 8 }), 8, 1..=2),
        (json!({ "user_id": "u0", "n": 4 }), 4, 1..=1),
        (json!({ "user_id": "u0", "n": 8, "include_seen": true }), 8, 4..=8),
        (json!({ "user_id": "u0", "n": 36 }), 36, 5..=9),
        (json!({ "user_id": "u0", "n": 4, "candidates": bought, "include_seen": false }), 4, 4..=4),
    ] {
        let ids = item_ids(&client.recommend_with(request.clone()).unwrap());
        let repeats = ids.iter().filter(|id| bought.contains(id)).count();
        assert!(ids.len() == length && expected_repeats.contains(&repeats), "{request}: {ids:?}");
    }
}

#[test]
fn the_history_of_a_regular_visitor_is_read_once_and_stays_fresh() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let views = Vec::from_iter((0..3_000).map(|number| event(0, &format!("i{}", number % 30), "view", number / 30)));
    client.ingest(&views).unwrap();
    let list = || item_ids(&must(client.post("/v1/recommend", &json!({ "user_id": "u0", "deadline_ms": 10_000 }))));
    eventually("the views are counted", || must(client.get("/v1/items/i0"))["events"] == 100 && !list().is_empty());

    for number in 0..10 {
        let first = list().remove(0);
        client.ingest(&[event(0, &first, "dislike", 200)]).unwrap();
        must(client.patch("/v1/users/u0", &json!({ "attributes": { "page": number.to_string() } })));
        assert!(!list().contains(&first));
    }
    // The first list, popularity and the results may have loaded the state at the same time.
    let read_count = client.metric("docent_user_state_events_read_total").unwrap();
    assert!((3_000.0..10_000.0).contains(&read_count), "{read_count} events were read");
}

#[test]
fn a_pending_event_counts_in_its_list_as_a_stored_one_would_and_leaves_no_trace() {
    let cluster = start_trained_shop();
    let client = cluster.client(0);
    let list = |user: &str, pending: &[Value]| {
        must(client.post(
            "/v1/recommend",
            &json!({ "user_id": user, "pending_events": pending, "explain": true, "deadline_ms": 10_000 }),
        ))
    };
    let like = [json!({ "item_id": "good-20", "type": "like" })];
    let personal = list("newcomer", &like);
    assert!(personal["items"][0]["reasons"].to_string().contains("good-20"), "{personal}");
    assert!(!item_ids(&personal).contains(&"good-20".to_owned()));
    assert_eq!(client.get("/v1/users/newcomer").unwrap().0, 404);

    assert!(list("u0", &like)["items"].to_string().contains("good-20"));
    assert!(!list("u0", &[])["items"].to_string().contains("good-20"));

    must(client.patch("/v1/users/newcomer", &json!({ "consent": { "collect": false } })));
    assert_eq!(list("newcomer", &like)["backfilled"], 10);
    must(client.delete("/v1/users/newcomer"));
    assert_eq!(list("newcomer", &like)["backfilled"], 10, "an erasure must not lift the opt-out");
}

#[test]
fn a_purchase_ends_the_search_for_a_mattress_until_it_is_reopened_but_not_for_coffee() {
    const KINDS: [&str; 3] = ["mattress", "coffee", "pillow"];
    let cluster = start_single_node();
    let client = cluster.client(0);
    let mut items = Vec::new();
    for kind in KINDS {
        items.extend((0..8).map(|model| json!({ "item_id": format!("{kind}-{model}"), "categories": [kind] })));
    }
    must(client.put("/v1/items", &json!({ "items": items })));
    let shop = |customer: u64, kind: &str, day: u64| {
        let model = |offset: u64| format!("{kind}-{}", (customer / 2 + day + offset) % 8);
        let views = (0..3).map(|offset| event(customer, &model(offset), "view", day));
        Vec::from_iter(views.chain([event(customer, &model(0), "purchase", day)]))
    };
    let mut events = Vec::new();
    for customer in 0..60 {
        let [first, later] = if customer % 2 == 0 { ["mattress", "pillow"] } else { ["coffee", "coffee"] };
        events.extend([shop(customer, first, 0), shop(customer, later, 4)].concat());
    }
    client.ingest(&events).unwrap();
    cluster.run_cli(&["train", "--algorithm", "hybrid", "--dim", "4", "--wait", "--force"]).unwrap();

    let lowered_kinds = |customer: u64| {
        let request = json!({ "user_id": format!("u{customer}"), "n": 24, "features": true, "deadline_ms": 30_000 });
        let response = client.recommend_with(request).unwrap();
        let rows = response["items"].as_array().unwrap().iter();
        let lowered = rows.filter(|row| row["features"].to_string().contains("ended_search"));
        BTreeSet::from_iter(lowered.map(|row| row["id"].as_str().unwrap().split('-').next().unwrap().to_owned()))
    };
    client.ingest(&[shop(100, "mattress", 5), shop(100, "coffee", 5)].concat()).unwrap();
    eventually("only mattresses are lowered", || lowered_kinds(100) == ["mattress".to_owned()].into());
    let first_rows = item_ids(&client.recommend_with(json!({ "user_id": "u100", "n": 5 })).unwrap());
    assert!(first_rows.iter().all(|id| !id.starts_with("mattress")), "{first_rows:?}");
    client.ingest(&[event(100, "mattress-3", "view", 6)]).unwrap();
    assert!(lowered_kinds(100).is_empty());
}

#[test]
fn a_job_measures_each_kind_of_list_beside_recent_best_sellers() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    // Ten new customers a day buy a lamp with its bulb, and a shade on the next day. They also compare two vases.
    let mut events = Vec::new();
    for customer in 0..600 {
        let style = customer * customer % 47;
        for (product, delay_days) in [("lamp", 0), ("bulb", 0), ("shade", 1)] {
            events.push(event(customer, &format!("{product}{style}"), "purchase", customer / 10 + delay_days));
        }
        for (product, delay_ms) in [("vase", 60_000), ("urn", 120_000)] {
            let mut view = event(customer, &format!("{product}{style}"), "view", customer / 10);
            view["timestamp"] = json!(view["timestamp"].as_i64().unwrap() + delay_ms);
            events.push(view);
        }
    }
    for batch in events.chunks(600) {
        client.ingest(batch).unwrap();
    }
    let printed = cluster.run_cli(&["train", "--dim", "8", "--wait", "--force"]).unwrap().replace('\n', " ");

    let model = &must(client.get("/v1/models"))["models"][0];
    assert!(model["metrics"]["replay.best_sellers.ndcg@20"].is_number(), "{model}");
    let [_, similar, orders, visitors] = &model["lists"].as_array().unwrap()[..] else { panic!("{model}") };
    assert_eq!((&orders["value"], &orders["verdict"]), (&json!(1.0), &json!("better")), "{orders}");
    assert!(visitors["value"].as_f64() > Some(0.0) && visitors["baseline"]["value"].as_f64() > Some(0.0), "{visitors}");
    assert_eq!(similar["verdict"], "better", "{similar}");
    for list in [similar, orders, visitors] {
        assert!(printed.contains(list["text"].as_str().unwrap()), "{list}: {printed}");
    }
}
