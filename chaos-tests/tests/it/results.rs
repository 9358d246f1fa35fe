//! Tests that the results equal a client's own count of what it was served and has sent.

use crate::browsers::{BrowserTestCluster, send_events};
use crate::experiment_results::{DEADLINE_MS, Visit, send, with};
use crate::experiments::{poll_until, send_likes, wait_for_metadata};
use crate::support::must;
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const READY_TIMEOUT: Duration = Duration::from_secs(90);
/// Every order has this item, and no list.
const UNLISTED_ITEM: &str = "bag";

/// Figures by the name of their row and their column. Those that are 0 are left out.
type Figures = BTreeMap<(String, &'static str), u64>;

/// What the client expects of the rows of the scenarios, of the items and of the shop.
#[derive(Default)]
struct OwnCount(Figures);

impl OwnCount {
    fn add(&mut self, row: &str, column: &'static str, amount: u64) {
        if amount > 0 {
            *self.0.entry((row.to_owned(), column)).or_default() += amount;
        }
    }

    /// Requests a list until it has an item. Empty lists do not count.
    fn serve(&mut self, client: &NodeClient, scenario: &str, request: Value) -> Value {
        let request = with(with(request, "scenario", scenario), "deadline_ms", DEADLINE_MS);
        let request = with(request, "exclude_ids", json!([UNLISTED_ITEM]));
        let read = || client.recommend_with(request.clone()).unwrap_or_default();
        self.add(scenario, "lists", 1);
        poll_until(read, |list| list["items"][0].is_object())
    }

    /// Lets visitors click in a row, log in, order that item and another one, and get a part of the price back.
    fn shop(&mut self, client: &NodeClient, round: &str) {
        for number in 0..6 {
            let visitor = format!("{round}-visitor{number}");
            let account = format!("{round}-account{number}");
            let (scenario, request) = match number % 2 {
                0 => ("home", json!({ "user_id": visitor })),
                _ => ("best", json!({ "list": "popular" })),
            };
            let visit = Visit { user: visitor.clone(), response: self.serve(client, scenario, request) };
            send(client, [visit.event("impression"), visit.event("click"), visit.event("click")]);
            if number == 0 {
                // The visitor's shard counts these events before the merge, and so has to subtract them again.
                must(client.get("/v1/results"));
            }
            must(client.post(&format!("/v1/users/{account}/merge"), &json!({ "from": visitor })));

            let item = visit.response["items"][0]["id"].as_str().unwrap();
            let lines = [("purchase", item, 40), ("purchase", UNLISTED_ITEM, 5), ("refund", item, 10)];
            let order = json!({ "user_id": account, "context": { "order_id": "1" } });
            let events = lines.map(|(kind, item, value)| {
                with(with(with(order.clone(), "type", kind), "item_id", item), "value", value)
            });
            send(client, events);
            for (column, amount) in [("impressions", 1), ("clicks", 1), ("orders", 1), ("revenue", 30)] {
                self.add(scenario, column, amount);
                self.add(item, column, amount);
            }
            self.add("shop", "shop_orders", 1);
            self.add("shop", "shop_revenue", 35);
        }
    }

    #[track_caller]
    fn wait_for_equal_results(&self, client: &NodeClient) {
        println!("expecting {:?}", self.0);
        poll_until(|| read_figures(client), |figures| *figures == self.0);
    }
}

fn read_figures(client: &NodeClient) -> Figures {
    let mut figures = OwnCount::default();
    let by_scenario = must(client.get("/v1/results?by=scenario,day"));
    let by_item = must(client.get("/v1/results?by=item"));
    for (report, label) in [(&by_scenario, "scenario"), (&by_item, "item_id")] {
        for row in report["rows"].as_array().unwrap() {
            let name = row[label].as_str().unwrap_or("unnamed");
            for column in ["lists", "impressions", "clicks", "orders", "revenue"] {
                figures.add(name, column, row[column].as_f64().unwrap_or_default() as u64);
            }
        }
    }
    for column in ["shop_orders", "shop_revenue"] {
        figures.add("shop", column, by_item["total"][column].as_f64().unwrap() as u64);
    }
    figures.0
}

fn kill_and_restart(cluster: &mut TestCluster, node: usize) {
    cluster.nodes[node].kill().unwrap();
    cluster.nodes[node].start().unwrap();
    cluster.wait_ready(READY_TIMEOUT).unwrap();
}

#[test]
fn results_equal_the_clients_count_after_merges_an_erasure_kills_a_split_and_a_restore() {
    let options = TestClusterOptions { coordinators: 1, user_shards: 1, item_shards: 1, ..Default::default() };
    let mut cluster = TestCluster::start(&options).unwrap();
    let client = cluster.client(0);
    send_likes(&client, "u", 20);
    for scenario in ["home", "best"] {
        must(client.put(&format!("/v1/scenarios/{scenario}"), &json!({ "n": 3 })));
    }
    wait_for_metadata(&cluster);
    let mut own = OwnCount::default();
    own.shop(&client, "first");
    must(client.delete("/v1/users/first-account0"));
    own.wait_for_equal_results(&client);

    cluster.run_cli(&["shards", "split", "users", "--wait"]).unwrap();
    own.shop(&client, "second");
    // Every node dies once, and so does every leader. A node that survives loses no count.
    kill_and_restart(&mut cluster, 1);
    kill_and_restart(&mut cluster, 2);
    own.wait_for_equal_results(&client);

    // A crash loses at most the lists that its node has served since its last write, and nothing else.
    for _ in 0..5 {
        own.serve(&client, "best", json!({ "list": "popular" }));
    }
    kill_and_restart(&mut cluster, 0);
    let client = cluster.client(1);
    let lists_key = ("best".to_owned(), "lists");
    let served = own.0[&lists_key];
    let is_within_bound = |figures: &Figures| {
        let counted = figures.get(&lists_key).copied().unwrap_or_default();
        let mut expected = own.0.clone();
        expected.insert(lists_key.clone(), counted.clamp(served - 5, served));
        *figures == expected
    };
    own = OwnCount(poll_until(|| read_figures(&client), is_within_bound));

    let dir = tempfile::tempdir().unwrap();
    cluster.run_cli(&["backup", "create", dir.path().to_str().unwrap(), "--name", "shop"]).unwrap();
    let restored = cluster.start_another(&options).unwrap();
    restored.run_cli(&["backup", "restore", dir.path().join("shop").to_str().unwrap()]).unwrap();
    own.shop(&restored.client(0), "third");
    own.wait_for_equal_results(&restored.client(1));
    let csv = restored.run_cli(&["results", "--csv"]).unwrap();
    assert!(csv.contains("\n,home,recommendations,,9,9,9,9,9,270,18,630,"), "{csv}");

    cluster.nodes[0].kill().unwrap();
    cluster.nodes[2].kill().unwrap();
    poll_until(|| must(client.get("/v1/results")), |report| report["warnings"][0]["kind"] == "missing_shard");
}

#[test]
fn a_click_on_a_page_earns_the_order_that_the_backend_sends_without_a_list() {
    let shop = BrowserTestCluster::start();
    let page = shop.browser(&shop.create_key(&["--publishable"]));
    let request = json!({ "list": "popular", "user_id": "visitor" });
    let response = poll_until(|| page.post("/v1/recommend", &request).unwrap().1, |list| list["items"][0].is_object());
    let visit = Visit { user: "visitor".to_owned(), response };
    assert_eq!(send_events(&page, json!([visit.event("click")])).0, 200);
    assert_eq!(send_events(&page, json!([with(visit.event("click"), "user_id", "stranger")])).0, 200);
    // The purchase names its order as an import does, and the refund as a backend does.
    let order = with(with(visit.event_without_list("purchase"), "value", 24.99), "session_id", "11");
    let refund = with(with(visit.event_without_list("refund"), "value", 5), "context", json!({ "order_id": "11" }));
    send(&shop.admin, [order, refund].map(|event| with(event, "user_id", "publishable:visitor")));

    let is_counted = |report: &Value| {
        report["rows"][0]["revenue"] == 19.99 && report["warnings"].to_string().contains("unproven_events")
    };
    let report = poll_until(|| must(shop.admin.get("/v1/results")), is_counted);
    assert_eq!(report["rows"][0]["list"], "popular");
    assert_eq!(report["total"]["clicks"], 1);
    assert_eq!(report["rows"][0]["is_fallback"], false);

    must(shop.admin.put("/v1/scenarios/alike", &json!({ "list": "similar", "fallback": "popular" })));
    OwnCount::default().serve(&shop.admin, "alike", json!({}));
    let read_report = || must(shop.admin.get("/v1/results?scenario=alike"));
    poll_until(read_report, |report| report["rows"][0]["is_fallback"] == true);
}

#[test]
fn checkouts_count_until_purchases_arrive_and_currencies_are_added_only_by_a_rate() {
    let shop = BrowserTestCluster::start();
    let client = &shop.admin;
    let sale = |user: &str, kind: &str, value: u32, currency: &str| json!({ "user_id": user, "item_id": "lamp", "type": kind, "value": value, "context": { "currency": currency } });
    let report_with = |revenue: f64| {
        poll_until(|| must(client.get("/v1/results")), |report| report["total"]["shop_revenue"] == revenue)
    };
    send(client, [sale("ann", "checkout", 50, "EUR")]);
    assert_eq!(report_with(50.0)["total"]["by_currency"], json!([]));

    send(
        client,
        [sale("bob", "purchase", 30, "EUR"), sale("cy", "purchase", 10, "EUR"), sale("dee", "purchase", 4_800, "JPY")],
    );
    must(client.delete("/v1/users/dee"));
    let report = report_with(40.0);
    assert_eq!((&report["currency"], &report["unconverted_currencies"]), (&json!("EUR"), &json!(["JPY"])));
    assert_eq!(report["warnings"][0]["kind"], "mixed_currencies");
    assert_eq!(
        report["total"]["by_currency"][1],
        json!({ "currency": "JPY", "revenue": 0.0, "shop_revenue": 4_800.0 })
    );

    let schema = with(must(client.get("/v1/schema")), "currency", "EUR");
    assert_eq!(schema["checkout_is_sale"], false);
    must(client.put("/v1/schema", &with(schema, "exchange_rates", json!({ "JPY": 0.00625 }))));
    assert_eq!(report_with(70.0)["converted_currencies"], json!(["JPY"]));
}

#[test]
fn a_seen_item_counts_once_through_retries_a_merge_and_a_deletion() {
    let shop = BrowserTestCluster::start();
    let page = shop.browser(&shop.create_key(&["--publishable"]));
    let request = json!({ "list": "popular", "user_id": "visitor", "exclude_ids": ["sofa"] });
    let list = poll_until(|| page.post("/v1/recommend", &request).unwrap().1, |list| list["items"][1].is_object());
    let report = |client: &NodeClient, user_id: &str, item_ids: &[&str]| {
        let seen = json!({ "user_id": user_id, "recommendation_id": list["recommendation_id"], "item_ids": item_ids });
        must(client.post("/v1/events", &json!({ "impressions": [seen] })))["results"][0]["outcome"].clone()
    };
    let wait_for_impressions = |count: u64| {
        poll_until(|| must(shop.admin.get("/v1/results")), |results| results["total"]["impressions"] == count);
    };
    // The list was not for the stranger, and the catalog has no ghost.
    report(&page, "stranger", &["desk"]);
    report(&page, "visitor", &["desk"]);
    report(&page, "visitor", &["desk", "lamp", "ghost"]);
    wait_for_impressions(2);

    must(shop.admin.post("/v1/users/bob/merge", &json!({ "from": "publishable:visitor" })));
    report(&page, "visitor", &["desk", "lamp"]);
    let events = shop.events_of("bob");
    assert_eq!(send_events(&shop.admin, json!(events)).0, 200);
    assert_eq!(must(shop.admin.get("/v1/users/bob"))["events"], 2);

    let lamp = events.iter().find(|event| event["item_id"] == "lamp").unwrap();
    assert_eq!(lamp["position"], 2);
    must(shop.admin.delete(&format!("/v1/users/bob/events/{}", lamp["event_id"].as_str().unwrap())));
    wait_for_impressions(1);

    // What a page has reported does not displace the backend's report.
    assert_eq!(report(&shop.admin, "bob", &["desk"]), "accepted");
    assert_eq!(report(&shop.admin, "publishable:visitor", &["desk"]), "duplicate");
    must(shop.admin.delete("/v1/users/bob"));
    assert_eq!(report(&shop.admin, "bob", &["desk"]), "erased");
}

#[test]
fn a_click_still_counts_after_it_has_made_room_in_its_visitors_quota() {
    let shop = BrowserTestCluster::start();
    let page = shop.browser(&shop.create_key(&["--publishable"]));
    let request = json!({ "list": "popular", "user_id": "loyal" });
    let response = poll_until(|| page.post("/v1/recommend", &request).unwrap().1, |list| list["items"][0].is_object());
    let click = with(Visit { user: "loyal".to_owned(), response }.event("click"), "event_id", "first");
    assert_eq!(send_events(&page, json!([click])).0, 200);
    let click_count = || must(shop.admin.get("/v1/results"))["total"]["clicks"].clone();
    poll_until(click_count, |count| *count == 1);

    // Each of these takes 4,121 of the quota's 2,000,000 bytes, so they pass nine tenths of it and then all of it.
    let context: Value = (0..16).map(|number| (format!("{number:x}"), "x".repeat(256))).collect();
    let large = json!({ "user_id": "loyal", "item_id": "sofa", "type": "click", "context": context });
    let send_large = |count: usize| assert_eq!(send_events(&page, json!(vec![&large; count])).0, 200);
    [100, 100, 100, 100, 50].into_iter().for_each(send_large);
    let stored_count = || must(shop.admin.get("/v1/users/publishable:loyal"))["events"].as_u64().unwrap();
    poll_until(stored_count, |count| *count < 400);
    send_large(40);

    assert_eq!(shop.admin.delete("/v1/users/publishable:loyal/events/browser:first").unwrap().0, 404);
    let counts_one = || click_count() == 1;
    crate::support::eventually("the results have the deleted click", counts_one);
    must(shop.admin.delete("/v1/users/publishable:loyal"));
    crate::support::eventually("the results outlive the visitor", counts_one);
}
