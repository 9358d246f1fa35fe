//! Tests that experiments report the truth about traffic whose truth is known. One node is enough for that.

use crate::experiments::{poll_until, send_likes};
use crate::support::{must, start_single_node};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};

/// A request's deadline, so long that a busy machine does not keep its user from being enrolled.
pub(crate) const DEADLINE_MS: u32 = 20_000;
const HOUR_MS: i64 = 3_600_000;

/// A list with the user who got it.
#[derive(Debug)]
pub(crate) struct Visit {
    pub(crate) user: String,
    pub(crate) response: Value,
}

impl Visit {
    pub(crate) fn arm(&self) -> &str {
        self.response["experiment"]["arm"].as_str().unwrap_or_else(|| panic!("no arm: {}", self.response))
    }

    /// Returns an event on the list's first item that names the list.
    pub(crate) fn event(&self, kind: &str) -> Value {
        let mut event = self.event_without_list(kind);
        event["recommendation_id"] = self.response["recommendation_id"].clone();
        event
    }

    pub(crate) fn event_without_list(&self, kind: &str) -> Value {
        json!({ "user_id": self.user, "item_id": self.response["items"][0]["id"], "type": kind })
    }
}

pub(crate) fn with(mut object: Value, key: &str, value: impl Into<Value>) -> Value {
    object[key] = value.into();
    object
}

pub(crate) fn users(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

/// Requests a list for each user, with the fields of `request`.
fn visit_with(client: &NodeClient, users: &[String], request: &Value) -> Vec<Visit> {
    let request = with(request.clone(), "deadline_ms", DEADLINE_MS);
    let mut visits = Vec::new();
    for users in users.chunks(50) {
        let queries: Vec<Value> = users.iter().map(|user| with(request.clone(), "user_id", user.as_str())).collect();
        let body = must(client.post("/v1/recommend:batch", &json!({ "queries": queries })));
        for (user, result) in users.iter().zip(body["results"].as_array().unwrap()) {
            assert!(result["error"].is_null(), "{result}");
            visits.push(Visit { user: user.clone(), response: result["answer"].clone() });
        }
    }
    visits
}

pub(crate) fn visit(client: &NodeClient, users: &[String]) -> Vec<Visit> {
    visit_with(client, users, &json!({ "n": 3 }))
}

pub(crate) fn in_arm<'a>(visits: &'a [Visit], arm: &'a str) -> impl Iterator<Item = &'a Visit> {
    visits.iter().filter(move |visit| visit.arm() == arm)
}

pub(crate) fn send(client: &NodeClient, events: impl IntoIterator<Item = Value>) {
    let outcomes = client.ingest(&events.into_iter().collect::<Vec<_>>()).unwrap();
    assert!(outcomes.iter().all(|outcome| outcome == "accepted"), "{outcomes:?}");
}

fn opt_out(client: &NodeClient, user: &str) {
    let consent = json!({ "collect": false, "recommend": true, "train": true });
    must(client.put(&format!("/v1/users/{user}/consent"), &consent));
}

/// Starts an experiment of the live version against version 1, with further `fields`.
fn start(client: &NodeClient, name: &str, fields: Value) {
    let mut request = json!({ "name": name, "arms": [{ "name": "control" }, { "name": "old", "version": 1 }] });
    request.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    assert_eq!(must(client.post("/v1/experiments", &request))["state"], "running");
}

pub(crate) fn read(client: &NodeClient, name: &str) -> Value {
    must(client.get(&format!("/v1/experiments/{name}")))
}

/// Ends an experiment, and returns it with its final results.
pub(crate) fn end(client: &NodeClient, name: &str) -> Value {
    must(client.post(&format!("/v1/experiments/{name}/end"), &json!({})));
    poll_until(|| read(client, name), |experiment| experiment["is_final"] == true)
}

/// Returns the users, clicks, purchases and revenue of all arms together.
pub(crate) fn totals(experiment: &Value) -> [u64; 4] {
    let arms = experiment["arms"].as_array().unwrap();
    ["/users", "/clicks/total", "/purchases/total", "/revenue/total"]
        .map(|field| arms.iter().map(|arm| arm.pointer(field).unwrap().as_f64().unwrap()).sum::<f64>() as u64)
}

#[track_caller]
pub(crate) fn wait_for_totals(client: &NodeClient, name: &str, expected: [u64; 4]) -> Value {
    poll_until(|| read(client, name), |experiment| totals(experiment) == expected)
}

/// Starts a node with version 2 live and version 1 as its rollback target.
fn start_shop() -> (TestCluster, NodeClient) {
    let cluster = start_single_node();
    let client = cluster.client(0);
    send_likes(&client, "u", 100);
    train(&cluster);
    train(&cluster);
    poll_until(|| item_ids(&client.recommend("stranger", 3).unwrap()), |popular| popular.len() == 3);
    (cluster, client)
}

fn train(cluster: &TestCluster) {
    cluster.run_cli(&["train", "--wait", "--algorithm", "graph", "--holdout", "0"]).unwrap();
}

#[test]
fn experiments_count_first_visits_purchases_and_refunds() {
    let (_cluster, client) = start_shop();
    check_first_visits_count(&client);
    check_purchases_and_refunds(&client);
    check_counts_survive_the_eviction_of_lists(&client);
    check_consent_and_erasure(&client);

    // Enrollments are removed some time after the end, and the results stay.
    poll_until(|| client.get("/v1/users/visitor1/export").unwrap().0, |status| *status == 404);
    assert_eq!(totals(&read(&client, "first-visit")), [400, 40, 40, 0]);
    must(client.delete("/v1/experiments/first-visit"));
    assert_eq!(must(client.get("/v1/experiments"))["experiments"].as_array().unwrap().len(), 3);
}

/// 400 new visitors, 40 of whom buy from their first list. Everybody then ignores a second list.
fn check_first_visits_count(client: &NodeClient) {
    start(client, "first-visit", json!({}));
    // A preview takes no part in experiments. Popularity may still change between the two requests.
    for user in users("u", 30) {
        let request = json!({ "user_id": user, "shown": false, "deadline_ms": DEADLINE_MS });
        let served = || client.recommend_with(request.clone()).unwrap();
        let previewed = || must(client.post("/v1/recommend:preview", &json!({ "request": request })));
        if served()["experiment"]["arm"] == "control" {
            poll_until(|| [item_ids(&served()), item_ids(&previewed())], |lists| lists[0] == lists[1]);
        }
    }

    let visitors = users("visitor", 400);
    send(client, visit(client, &visitors).iter().step_by(10).map(|visit| visit.event("purchase")));
    visit(client, &visitors);
    let experiment = wait_for_totals(client, "first-visit", [400, 40, 40, 0]);
    assert!(experiment["counted_at_ms"].as_i64() >= experiment["started_ms"].as_i64());
    assert_eq!(client.get("/v1/users/visitor1").unwrap().0, 404, "an enrollment must not create a user");
    assert_eq!(must(client.get("/v1/users/visitor1/export"))["enrollments"][0]["experiment"]["name"], "first-visit");
    assert_eq!(client.delete("/v1/experiments/first-visit").unwrap().0, 409);
    end(client, "first-visit");
}

/// 50 users click and buy without the list's id, and 50 buy with it and get a refund.
fn check_purchases_and_refunds(client: &NodeClient) {
    start(client, "purchases", json!({ "attribution_window": "2h" }));
    let visits = visit(client, &users("buyer", 102));
    let (kept, refunded, late, forged) = (&visits[..50], &visits[50..100], &visits[100], &visits[101]);
    send(client, kept.iter().map(|visit| visit.event("click")));
    send(client, refunded.iter().map(|visit| with(visit.event("purchase"), "value", 20)));
    wait_for_totals(client, "purchases", [102, 100, 50, 1_000]);

    send(client, kept.iter().map(|visit| with(visit.event_without_list("purchase"), "value", 90)));
    send(client, refunded.iter().map(|visit| visit.event("refund")));
    let long_ago_ms = read(client, "purchases")["started_ms"].as_i64().unwrap() - 3 * HOUR_MS;
    send(client, [late.event_without_list("purchase"), with(late.event("click"), "timestamp", long_ago_ms)]);
    send(client, [with(forged.event("purchase"), "recommendation_id", "0".repeat(32))]);
    assert_eq!(totals(&end(client, "purchases")), [102, 101, 50, 4_500]);
}

/// Users buy from their first list, and then see 100 more.
fn check_counts_survive_the_eviction_of_lists(client: &NodeClient) {
    let schema = with(must(client.get("/v1/schema")), "recommendations", json!({ "keep_days": 30 }));
    must(client.put("/v1/schema", &schema));
    start(client, "heavy-users", json!({}));
    let heavy = users("u", 3);
    let first = visit(client, &heavy);
    send(client, first.iter().map(|visit| visit.event("purchase")));
    visit(client, &vec![heavy; 110].concat());

    let history = || must(client.get("/v1/users/u0/recommendations/history?n=100"))["recommendations"].take();
    let is_evicted = |history: &Value| {
        let lists = history.as_array().unwrap();
        lists.len() == 100
            && lists.iter().all(|list| list["recommendation_id"] != first[0].response["recommendation_id"])
    };
    poll_until(history, is_evicted);
    assert_eq!(totals(&end(client, "heavy-users")), [3, 3, 3, 0]);
}

fn check_consent_and_erasure(client: &NodeClient) {
    start(client, "consent", json!({}));
    opt_out(client, "person0");
    let visits = visit(client, &users("person", 4));
    assert_eq!(must(client.get("/v1/users/person0/export"))["enrollments"], json!([]));
    send(client, visits[1..3].iter().map(|visit| visit.event("click")));
    wait_for_totals(client, "consent", [3, 2, 0, 0]);

    opt_out(client, "person1");
    must(client.delete("/v1/users/person3"));
    assert_eq!(must(client.get("/v1/users/person3/export"))["enrollments"], json!([]));
    assert_eq!(totals(&end(client, "consent")), [1, 1, 0, 0]);
}

#[test]
fn experiments_name_the_right_winner_and_keep_it() {
    let (_cluster, client) = start_shop();
    check_metrics_are_per_user(&client);
    check_the_end_changes_nothing(&client);
    check_the_guardrail(&client);
    check_a_wrong_ratio_is_flagged(&client);
    check_a_row_is_judged_by_all_revenue(&client);
    check_earlier_orders_reveal_a_small_gain(&client);
}

/// Everybody buys once. Under version 1, half of the users come back for three more lists and buy once more. That is
/// more purchases per user, but fewer per list.
fn check_metrics_are_per_user(client: &NodeClient) {
    start(client, "denominator", json!({ "metric": "purchases" }));
    let visits = visit(client, &users("shopper", 300));
    assert!(visits.iter().all(|visit| (visit.arm() == "old") == (visit.response["model"]["version"] == 1)));
    send(client, visits.iter().map(|visit| visit.event("purchase")));
    let returning: Vec<String> = in_arm(&visits, "old").step_by(2).map(|visit| visit.user.clone()).collect();
    visit(client, &[&returning[..], &returning[..]].concat());
    send(client, visit(client, &returning).iter().map(|visit| visit.event("purchase")));

    let experiment = end(client, "denominator");
    assert_eq!(experiment["verdict"]["winner"], "old", "{experiment}");
    let difference = experiment["arms"][1]["purchases"]["comparison"]["difference"].as_f64().unwrap();
    assert!((difference - 0.5).abs() < 0.01, "{difference}");
}

/// A quiet week, and then a sale in which 50 % of the control and 10 % of the other arm click.
fn check_the_end_changes_nothing(client: &NodeClient) {
    let customers = users("customer", 300);
    let quiet = visit(client, &customers);
    send(client, quiet.iter().step_by(20).map(|visit| visit.event("click")));
    start(client, "sale", json!({}));
    let visits = visit(client, &customers);
    let clickers: Vec<_> = in_arm(&visits, "control").step_by(2).chain(in_arm(&visits, "old").step_by(10)).collect();
    send(client, clickers.iter().map(|visit| visit.event("click")));
    let during = wait_for_totals(client, "sale", [300, clickers.len() as u64, 0, 0]);
    assert_eq!(during["verdict"]["winner"], "control", "{during}");

    let ended = end(client, "sale");
    send(client, in_arm(&visits, "old").map(|visit| visit.event("like")));
    assert!(visit(client, &customers[..20]).iter().all(|visit| visit.response["experiment"].is_null()));
    assert_eq!(read(client, "sale"), ended);
    for field in ["/verdict", "/arms/0/clicks", "/arms/1/clicks"] {
        assert_eq!(ended.pointer(field), during.pointer(field));
    }
    let last_point = ended["history"].as_array().unwrap().last().unwrap();
    assert_eq!(last_point["arms"][0]["clicks"]["interval"], ended["arms"][1]["clicks"]["comparison"]["interval"]);
}

fn check_the_guardrail(client: &NodeClient) {
    let arms = json!([{ "name": "control" }, { "name": "harmful", "version": 1 }, { "name": "good" }]);
    start(client, "guarded", json!({ "arms": arms, "guardrail": "clicks" }));
    let visits = visit(client, &users("reader", 360));
    let clickers = in_arm(&visits, "control").step_by(2).chain(in_arm(&visits, "good"));
    send(client, clickers.map(|visit| visit.event("click")));

    let experiment = poll_until(|| read(client, "guarded"), |read| !read["arms"][1]["stopped_ms"].is_null());
    assert_eq!(experiment["state"], "running");
    let harmed: Vec<String> = in_arm(&visits, "harmful").take(10).map(|visit| visit.user.clone()).collect();
    for Visit { response, .. } in visit(client, &harmed) {
        assert_eq!((&response["model"]["version"], &response["experiment"]), (&json!(2), &Value::Null));
    }
    assert_eq!(end(client, "guarded")["verdict"]["winner"], "good");
}

/// Every second new visitor buys, and the personal row only redirects those purchases. Best sellers then add some.
fn check_a_row_is_judged_by_all_revenue(client: &NodeClient) {
    for (name, list) in [("front", "recommendations"), ("hidden", "none"), ("best", "popular")] {
        must(client.put(&format!("/v1/scenarios/{name}"), &json!({ "list": list, "n": 3 })));
    }
    let arms = json!([
        { "name": "hidden", "scenario": "hidden" },
        { "name": "personal" },
        { "name": "best", "scenario": "best" },
    ]);
    let request = json!({ "name": "proof", "scenario": "front", "arms": arms });
    assert_eq!(client.post("/v1/experiments", &with(request.clone(), "metric", "revenue")).unwrap().0, 400);
    assert_eq!(must(client.post("/v1/experiments", &request))["metric"], "total_revenue");

    let visitors = users("session:new", 240);
    let visits = visit_with(client, &visitors, &json!({ "scenario": "front" }));
    assert!(visits.iter().all(|visit| item_ids(&visit.response).is_empty() == (visit.arm() == "hidden")));
    assert!(visit(client, &visitors[..20]).iter().all(|other_row| item_ids(&other_row.response).len() == 3));
    let order = |visit: &Visit| json!({ "user_id": visit.user, "item_id": "i1", "type": "purchase", "value": 10 });
    send(client, in_arm(&visits, "hidden").step_by(2).chain(in_arm(&visits, "best").step_by(2)).map(order));
    let redirected: Vec<&Visit> = in_arm(&visits, "personal").step_by(2).collect();
    send(client, redirected.iter().map(|visit| with(visit.event("purchase"), "value", 10)));
    let count = redirected.len() as u64;
    let experiment = wait_for_totals(client, "proof", [240, count, count, 10 * count]);
    assert_eq!(experiment["arms"][1]["revenue"]["comparison"]["direction"], "higher");
    assert_eq!(experiment["verdict"]["outcome"], "undecided", "{experiment}");
    let roll_out = |query: &str| client.post(&format!("/v1/experiments/proof/roll-out{query}"), &json!({}));
    assert_eq!(roll_out("").unwrap().0, 409);
    assert_eq!(client.post("/v1/experiments:plan", &with(request.clone(), "scenario", "frnt")).unwrap().0, 404);
    assert_eq!(must(client.post("/v1/experiments:plan", &request))["durations"][1]["lift"], 0.1);

    send(client, in_arm(&visits, "best").map(|visit| with(order(visit), "item_id", "i2")));
    poll_until(|| read(client, "proof"), |experiment| experiment["verdict"]["winner"] == "best");
    for _ in 0..2 {
        let ended = must(roll_out(""));
        assert_eq!([&ended["state"], &ended["rolled_out_arm"]], ["ended", "best"]);
        assert!(!ended["warnings"].to_string().contains("was edited"), "{ended}");
    }
    assert_eq!(must(client.get("/v1/scenarios/front"))["list"], "popular");
    assert_eq!(roll_out("?arm=hidden").unwrap().0, 409);
}

/// Regulars spend as much as they did before, and a tenth more in one arm. Without their history that would not show.
fn check_earlier_orders_reveal_a_small_gain(client: &NodeClient) {
    let regulars = users("regular", 200);
    let order = |user: &str, factor: f64| {
        let habit = 10.0 + user.trim_start_matches("regular").parse::<f64>().unwrap();
        json!({ "user_id": user, "item_id": "i1", "type": "purchase", "value": habit * factor })
    };
    let earlier_ms = read(client, "proof")["started_ms"].as_i64().unwrap() - 48 * HOUR_MS;
    send(client, regulars.iter().map(|user| with(order(user, 1.0), "timestamp", earlier_ms)));
    start(client, "regulars", json!({ "metric": "total_revenue" }));
    let visits = visit(client, &regulars);
    send(client, visits.iter().map(|visit| order(&visit.user, if visit.arm() == "old" { 1.1 } else { 1.0 })));

    // A visitor who logs in to an account without an arm is not credited with that account's history.
    let earlier_revenue = |user: &str| {
        let export = must(client.get(&format!("/v1/users/{user}/export")));
        export["enrollments"].as_array().unwrap().last().unwrap()["earlier_revenue"].as_f64()
    };
    send(client, [with(order("regular200", 1.0), "timestamp", earlier_ms)]);
    visit(client, &["session:returning".to_owned()]);
    must(client.post("/v1/users/regular200/merge", &json!({ "from": "session:returning" })));
    assert_eq!([earlier_revenue("regular5"), earlier_revenue("regular200")], [Some(15.0), Some(0.0)]);

    let experiment = end(client, "regulars");
    assert_eq!(experiment["verdict"]["winner"], "old", "{experiment}");
    let interval = &experiment["arms"][1]["total_revenue"]["comparison"]["lift_interval"];
    assert!(interval["low"].as_f64() > Some(0.05) && interval["high"].as_f64() < Some(0.15), "{interval}");
}

fn check_a_wrong_ratio_is_flagged(client: &NodeClient) {
    start(client, "ratio", json!({}));
    let visits = visit(client, &users("guest", 200));
    let leaving = in_arm(&visits, "old").skip(5);
    for visit in leaving {
        opt_out(client, &visit.user);
    }
    let experiment = end(client, "ratio");
    assert_eq!(experiment["sample_ratio"]["is_mismatch"], true, "{experiment}");
    assert_eq!(experiment["verdict"]["outcome"], "invalid");
}

#[test]
fn arms_follow_people_scenarios_and_new_versions() {
    let (cluster, client) = start_shop();
    start(&client, "visitors", json!({}));
    check_sessions_take_part_in_every_list(&client);
    check_merges(&client);
    end(&client, "visitors");
    check_scenarios_and_rows(&client);
    check_training_goes_on(&cluster, &client);
}

fn check_sessions_take_part_in_every_list(client: &NodeClient) {
    let mut versions = Vec::new();
    for session in users("s", 40) {
        let basket = json!({ "session_id": session, "events": [{ "item_id": "i1" }], "deadline_ms": DEADLINE_MS });
        let response = client.recommend_with(basket).unwrap();
        for path in ["items/i1/similar", "popular", "trending"] {
            let other = must(client.get(&format!("/v1/{path}?session_id={session}&deadline_ms={DEADLINE_MS}")));
            assert_eq!((&other["experiment"], &other["model"]), (&response["experiment"], &response["model"]));
        }
        let (item_id, list_id) = (&response["items"][0]["id"], &response["recommendation_id"]);
        send(client, [json!({ "session_id": session, "item_id": item_id, "recommendation_id": list_id })]);
        versions.push(response["model"]["version"].as_u64().unwrap());
    }
    assert!(versions.contains(&1) && versions.contains(&2), "{versions:?}");
    wait_for_totals(client, "visitors", [40, 40, 0, 0]);

    let anonymous = client.recommend_with(json!({ "item_ids": ["i1"] })).unwrap();
    assert!(anonymous["warnings"].to_string().contains("send user_id or session_id"), "{anonymous}");
}

/// Twenty visitors log in to accounts without an arm, and twenty to accounts that have one. Those stay users of
/// their own arms.
fn check_merges(client: &NodeClient) {
    let visitors = users("session:s", 40);
    let accounts = users("u", 40);
    let mut expected = visit(client, &visitors[..20]);
    expected.extend(visit(client, &accounts[20..]));
    for (visitor, account) in visitors.iter().zip(&accounts) {
        must(client.post(&format!("/v1/users/{account}/merge"), &json!({ "from": visitor })));
    }
    wait_for_totals(client, "visitors", [60, 40, 0, 0]);
    for ids in [&accounts, &visitors] {
        for (after, before) in visit(client, ids).iter().zip(&expected) {
            assert_eq!((after.arm(), &after.response["model"]), (before.arm(), &before.response["model"]));
        }
    }
}

fn check_scenarios_and_rows(client: &NodeClient) {
    must(client.put("/v1/scenarios/home", &json!({ "n": 4, "pins": [{ "item_id": "i7", "position": 1 }] })));
    must(client.put("/v1/scenarios/short", &json!({ "n": 2 })));
    let arms = json!([{ "name": "control" }, { "name": "short", "scenario": "short", "version": 1 }]);
    let is_pinned = |visit: &Visit| visit.response["items"][0]["source"] == "pinned";
    let browsers = users("browser", 40);

    // An arm's scenario replaces the experiment's, and is added to that of a request if the experiment has none.
    for (name, scenario) in [("everywhere", Value::Null), ("home", json!("home"))] {
        start(client, name, json!({ "scenario": scenario, "arms": arms }));
        for visit in visit_with(client, &browsers, &json!({ "scenario": "home" })) {
            let is_control = visit.arm() == "control";
            assert_eq!(item_ids(&visit.response).len(), if is_control { 4 } else { 2 });
            assert_eq!(is_pinned(&visit), is_control || scenario.is_null());
        }
        if scenario.is_null() {
            // The lists of both arms count for the row that was requested.
            let counted_lists = || must(client.get("/v1/results?scenario=home"))["total"]["lists"].as_u64();
            poll_until(counted_lists, |lists| *lists >= Some(40));
            // There is no scenario to replace, so the arm's version must not go live either.
            assert_eq!(client.post("/v1/experiments/everywhere/roll-out?arm=short", &json!({})).unwrap().0, 409);
            assert_eq!(read(client, name)["arms"][0]["serving_version"], 2);
            end(client, name);
        }
    }
    assert!(visit(client, &browsers).iter().all(|visit| visit.response["experiment"].is_null()));
    assert_eq!(client.post("/v1/experiments", &json!({ "name": "overlap", "arms": arms })).unwrap().0, 409);
    assert_eq!(client.delete("/v1/scenarios/short").unwrap().0, 409);

    for user in &browsers {
        let page = json!({ "user_id": user, "rows": [{}, { "scenario": "home" }], "deadline_ms": DEADLINE_MS });
        let page = must(client.post("/v1/recommend:rows", &page));
        let [plain, home] = [0, 1].map(|row| &page["results"][row]["answer"]);
        let version = if home["experiment"]["arm"] == "short" { 1 } else { 2 };
        assert_eq!([&plain["model"]["version"], &home["model"]["version"]], [version; 2], "{page}");
    }
    must(client.put("/v1/scenarios/short", &json!({ "n": 3 })));
    assert!(end(client, "home")["warnings"].to_string().contains("scenario short was edited"));
}

/// The control follows the live version, one arm keeps version 1, and one follows a schedule.
fn check_training_goes_on(cluster: &TestCluster, client: &NodeClient) {
    let settings = json!({ "algorithm": "graph", "holdout": 0, "activate": false });
    must(client.put("/v1/schedules/next", &json!({ "after_events": 150, "settings": settings })));
    let arms = json!([{ "name": "control" }, { "name": "old", "version": 1 }, { "name": "next", "schedule": "next" }]);
    let request = json!({ "name": "retraining", "arms": arms });
    poll_until(|| client.post("/v1/experiments", &request).unwrap(), |(status, _)| *status == 200);
    assert_eq!(client.delete("/v1/schedules/next").unwrap().0, 409);

    train(cluster);
    send_likes(client, "newcomer", 20);
    let serving_versions = || {
        let experiment = read(client, "retraining");
        [0, 1, 2].map(|arm| experiment["arms"][arm]["serving_version"].as_u64().unwrap())
    };
    poll_until(serving_versions, |versions| *versions == [4, 1, 5]);
    for visit in visit(client, &users("u", 100)[40..]) {
        let version = [("control", 4), ("old", 1), ("next", 5)].into_iter().find(|(arm, _)| *arm == visit.arm());
        assert_eq!(visit.response["model"]["version"], version.unwrap().1);
        assert_eq!(visit.response["items"][0]["source"], "model", "{}", visit.response);
    }
}
