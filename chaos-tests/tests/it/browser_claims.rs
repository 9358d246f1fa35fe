//! Tests that what a page claims is marked, is bounded, and decides no experiment.

use crate::browsers::{BrowserTestCluster, now_ms, send_events, sign_token};
use crate::experiment_results::{Visit, end, in_arm, send, totals, users, visit, wait_for_totals, with};
use crate::experiments::poll_until;
use crate::support::must;
use docent_chaos::client::NodeClient;
use serde_json::{Value, json};

fn start_experiment(admin: &NodeClient, name: &str, trust_browsers: bool) {
    let arms = json!([{ "name": "control" }, { "name": "new" }]);
    let request = json!({ "name": name, "arms": arms, "metric": "revenue", "guardrail": "revenue" });
    must(admin.post("/v1/experiments", &with(request, "trust_browsers", trust_browsers)));
}

/// Requests a list as a stranger would who wants to learn an id's arm without being counted.
fn probe(page: &NodeClient, user: &str) -> Visit {
    let request = json!({ "user_id": user, "shown": false });
    // A browser cannot extend its deadline, so on a busy machine a list may lack its items or its arm.
    let is_complete = |list: &Value| list["experiment"].is_object() && list["items"][0].is_object();
    let response = poll_until(|| page.post("/v1/recommend", &request).unwrap().1, is_complete);
    Visit { user: user.to_owned(), response }
}

fn purchase(visit: &Visit, value: u32) -> Value {
    with(visit.event("purchase"), "value", value)
}

#[test]
fn neither_claimed_purchases_nor_one_huge_order_change_a_verdict() {
    let shop = BrowserTestCluster::start();
    let admin = &shop.admin;
    let page = shop.browser(&shop.create_key(&["--publishable", "--event-type", "click,purchase,refund"]));
    start_experiment(admin, "trial", false);
    let customers = visit(admin, &users("customer", 150));
    send(admin, in_arm(&customers, "new").map(|visit| purchase(visit, 40)));
    send(admin, in_arm(&customers, "control").take(1).map(|visit| purchase(visit, 1_000_000)));
    let orders = in_arm(&customers, "new").count() as u64 + 1;
    let revenue = 40 * (orders - 1) + 1_000_000;

    let visitors: Vec<Visit> = users("v", 60).iter().map(|user| probe(&page, user)).collect();
    let forgers: Vec<&Visit> = in_arm(&visitors, "control").collect();
    assert_eq!(send_events(&page, forgers.iter().map(|visit| purchase(visit, 5_000)).collect()).0, 200);
    assert_eq!(send_events(&page, forgers.iter().map(|visit| visit.event("click")).collect()).0, 200);
    wait_for_totals(admin, "trial", [210, orders, orders, revenue]);

    // The page's click credits the backend's purchase. The page cannot refund it, and a merge launders no claim.
    let buyer = format!("publishable:{}", forgers[0].user);
    let order = with(forgers[0].event_without_list("purchase"), "value", 7);
    send(admin, [with(order, "user_id", buyer.as_str())]);
    assert_eq!(send_events(&page, json!([forgers[0].event("refund")])).0, 200);
    must(admin.post("/v1/users/bob/merge", &json!({ "from": buyer })));
    let experiment = end(admin, "trial");
    assert_eq!(totals(&experiment), [210, orders, orders + 1, revenue + 7]);
    assert_eq!(experiment["arms"][0]["total_revenue"]["total"], 1_000_007.0);
    assert_eq!(experiment["verdict"]["winner"], "new", "{experiment}");
    let warnings = experiment["warnings"].to_string();
    assert!(warnings.contains("trust_browsers") && warnings.contains("arm control are capped"), "{warnings}");

    let request = json!({ "name": "next", "arms": [{ "name": "a" }, { "name": "b" }] });
    let plan = must(admin.post("/v1/experiments:plan", &request));
    assert_eq!(plan["suggested_metric"], "total_revenue");
    assert_eq!(plan["suggested_trust_browsers"], false);

    start_experiment(admin, "trusting", true);
    assert_eq!(send_events(&page, json!([purchase(&probe(&page, "w"), 9)])).0, 200);
    wait_for_totals(admin, "trusting", [1, 1, 1, 9]);
}

#[test]
fn a_page_stores_only_its_event_types_with_a_mark_and_within_a_quota() {
    let shop = BrowserTestCluster::start();
    let page = shop.browser(&shop.create_key(&["--publishable"]));
    let token = shop.browser(&sign_token(&shop.create_key(&["--signing"]), "bob", None));
    let narrow = shop.browser(&shop.create_key(&["--publishable", "--event-type", "click"]));
    let view = json!({ "user_id": "bob", "item_id": "sofa" });
    for (client, event_type) in [(&page, "purchase"), (&page, "refund"), (&token, "order"), (&narrow, "view")] {
        let (status, body) = send_events(client, json!([with(view.clone(), "type", event_type)]));
        assert_eq!((status, &body["error"]["field"]), (403, &json!("events[0].type")));
    }
    let order = json!({ "anonymousId": "bob", "event": "Order Completed", "properties": { "product_id": "sofa" } });
    assert_eq!(must(page.post("/v1/track", &order))["unused"][0]["name"], "type");

    let disguised = with(view.clone(), "context", json!({ "docent.source": "backend" }));
    assert_eq!(send_events(&token, json!([disguised])).0, 200);
    assert_eq!(shop.events_of("bob")[0]["context"], json!({ "docent.source": "browser" }));

    // Each event has 4,120 bytes of text, so the fifth batch exceeds the quota, and 388 events remain.
    let context: Value = (0..16).map(|number| (format!("{number:x}"), "x".repeat(256))).collect();
    let large = with(view, "context", context);
    for _ in 0..5 {
        assert_eq!(send_events(&page, json!(vec![&large; 100])).0, 200);
    }
    assert_eq!(must(shop.admin.get("/v1/users/publishable:bob"))["events"], 388);
}

#[test]
fn a_pages_impression_counts_only_with_the_id_of_a_list_that_showed_the_item_to_that_visitor() {
    let shop = BrowserTestCluster::start();
    let page = shop.browser(&shop.create_key(&["--publishable"]));
    let [own, foreign] = ["visitor", "other"].map(|user| {
        let request = json!({ "user_id": user, "shown": false });
        poll_until(|| page.post("/v1/recommend", &request).unwrap().1, |list| list["items"][2].is_object())
    });
    let impression = |item: &str| json!({ "user_id": "visitor", "item_id": item, "type": "impression" });
    let listed = with(impression("sofa"), "recommendation_id", own["recommendation_id"].clone());
    let events = json!([
        impression("desk"),
        with(impression("desk"), "type", "click"),
        with(impression("lamp"), "recommendation_id", foreign["recommendation_id"].clone()),
        with(listed.clone(), "type", "click"),
        listed,
    ]);
    assert_eq!(send_events(&page, events).0, 200);

    // One user's batch is counted at once, so the other events cannot follow later.
    let day = poll_until(|| must(shop.admin.get("/v1/data-quality"))["exposure_days"][0].clone(), Value::is_object);
    assert!(day["showings"] == 1 && day["clicks"] == 1, "{day}");
}

#[test]
fn a_signed_list_counts_once_and_a_list_of_the_pages_candidates_never() {
    let shop = BrowserTestCluster::start();
    let page = shop.browser(&shop.create_key(&["--publishable"]));
    let [chosen, signed] = [("candidates", "desk"), ("exclude_ids", "lamp")].map(|(field, item)| {
        let request = with(json!({ "user_id": "visitor", "shown": false }), field, json!([item]));
        let list = poll_until(|| page.post("/v1/recommend", &request).unwrap().1, |list| list["items"][0].is_object());
        list["recommendation_id"].as_str().unwrap().to_owned()
    });
    // The signature does not cover the first eight digits.
    let altered = |number: u32| format!("{number:08x}{}", &signed[8..]);
    let seen = |id: String, item: &str| json!({ "user_id": "visitor", "recommendation_id": id, "item_ids": [item] });
    let impressions = [seen(chosen, "desk"), seen(altered(1), "sofa"), seen(altered(2), "sofa")];
    must(page.post("/v1/events", &json!({ "impressions": impressions })));
    let event = json!({ "user_id": "visitor", "item_id": "sofa", "recommendation_id": altered(3) });
    let click = with(with(event.clone(), "type", "click"), "recommendation_id", altered(1));
    let other_click = with(click.clone(), "recommendation_id", altered(2));
    assert_eq!(send_events(&page, json!([with(event, "type", "impression"), click, other_click])).0, 200);

    let read_day = || must(shop.admin.get("/v1/data-quality"))["exposure_days"][0].clone();
    let day = poll_until(read_day, |day| day["clicks"].as_u64() > Some(0));
    assert!(day["showings"] == 1 && day["clicks"] == 1, "{day}");
}

#[test]
fn visitors_lead_the_popular_items_only_until_a_job_finds_reported_orders() {
    let shop = BrowserTestCluster::start();
    let page = shop.browser(&shop.create_key(&["--publishable"]));
    for item in ["desk", "lamp"] {
        let order = |user: &String| json!({ "user_id": user, "item_id": item, "type": "purchase" });
        send(&shop.admin, users("customer", 30).iter().map(order));
    }
    let click = |user: &String| json!({ "user_id": user, "item_id": "sofa", "type": "click" });
    assert_eq!(send_events(&page, users("v", 100).iter().map(click).collect()).0, 200);
    let popular = || must(shop.admin.get("/v1/popular"));
    poll_until(popular, |list| list["items"][0]["id"] == "sofa");

    shop.cluster.run_cli(&["train", "--wait", "--force", "--dim", "8"]).unwrap();
    poll_until(popular, |list| list["items"][2]["id"] == "sofa");
}

#[test]
fn neither_dates_nor_decoys_make_a_pages_visitors_established() {
    const DAY_MS: i64 = 86_400_000;
    let shop = BrowserTestCluster::start();
    let page = shop.browser(&shop.create_key(&["--publishable"]));
    let history = |user: &str| -> Vec<Value> {
        let view = |item: i64| json!({ "user_id": user, "item_id": item.to_string(), "timestamp": now_ms() - item % 5 * DAY_MS });
        (0..10).map(view).collect()
    };
    send(&shop.admin, users("customer", 100).iter().flat_map(|user| history(user)));
    for user in users("v", 12) {
        let mut events = history(&user);
        events.push(json!({ "user_id": user, "item_id": "sofa" }));
        assert_eq!(send_events(&page, json!(events)).0, 200);
    }
    let warnings = || must(shop.admin.get("/v1/data-quality"))["warnings"].to_string();
    poll_until(warnings, |warnings| warnings.contains("suspected_burst") && warnings.contains("sofa"));
}

#[test]
fn a_list_does_not_enroll_an_erased_user_until_they_return() {
    let shop = BrowserTestCluster::start();
    let admin = &shop.admin;
    start_experiment(admin, "trial", false);
    let enrollments_after_list = || {
        visit(admin, &["ann".to_owned()]);
        must(admin.get("/v1/users/ann/export"))["enrollments"].as_array().unwrap().len()
    };
    assert_eq!(enrollments_after_list(), 1);
    must(admin.delete("/v1/users/ann"));
    wait_for_totals(admin, "trial", [0, 0, 0, 0]);
    assert_eq!(enrollments_after_list(), 0);

    send(admin, [json!({ "user_id": "ann", "item_id": "sofa" })]);
    assert_eq!(enrollments_after_list(), 1);
}
