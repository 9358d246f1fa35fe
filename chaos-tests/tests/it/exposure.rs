//! Tests on a cluster that lists learn from what was shown: click rates, ignored items and trials.
//!
//! Every test uses the same site. Each user was shown each ordinary item once, and has read a third of those in their
//! own category, one a day. So all users are established, and all ordinary items have a click rate of 1 in 12.

use crate::browsers::now_ms;
use crate::experiments::poll_until;
use crate::fatigue::recommend_and_store;
use crate::support::{eventually, must};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::leaders::{fetch_replica_gauges, led_groups, shard_name};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::LazyLock;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// The `at` of requests. Trials are a hash of the time, so they could otherwise change in the middle of a test.
static REQUEST_MS: LazyLock<i64> = LazyLock::new(|| now_ms() + HOUR_MS);

const USERS: Range<usize> = 0..72;
const CATEGORY_COUNT: usize = 4;
const BRAND_COUNT: usize = 6;
const ORDINARY_ITEMS: Range<usize> = 0..48;
/// Has the most reads, but only because it was shown far more often than any other item.
const MUCH_SHOWN_ITEM: usize = 48;
/// Was shown to eight users, of whom six have read it.
const WELL_CLICKED_ITEM: usize = 49;
/// These items exist only once a test adds them.
const NEW_ITEMS: Range<usize> = 56..88;

/// Returns the category of an item, or the one that a user reads.
fn category(number: usize) -> usize {
    number % CATEGORY_COUNT
}

fn brand(item: usize) -> usize {
    item / CATEGORY_COUNT % BRAND_COUNT
}

/// Each two consecutive items of a category are the variants of one product.
fn product(item: usize) -> String {
    format!("p{}-{}", category(item), item / CATEGORY_COUNT / 2)
}

fn add_items(client: &NodeClient, numbers: impl IntoIterator<Item = usize>) {
    let mut items = Vec::new();
    for item in numbers {
        items.push(json!({
            "item_id": item.to_string(),
            "categories": [format!("c{}", category(item))],
            "attributes": { "brand": format!("b{}", brand(item)), "product": product(item) },
        }));
    }
    must(client.put("/v1/items", &json!({ "items": items })));
}

/// Adds items that belong to no category, brand or product.
fn add_unrelated_items(client: &NodeClient, numbers: &[usize]) {
    let items = numbers.iter().map(|item| json!({ "item_id": item.to_string(), "title": item.to_string() }));
    must(client.put("/v1/items", &json!({ "items": Vec::from_iter(items) })));
}

fn event(user: usize, item: usize, event_type: &str, time_ms: i64) -> Value {
    json!({ "user_id": format!("u{user}"), "item_id": item.to_string(), "type": event_type, "timestamp": time_ms })
}

/// Sends events until all are stored, which may take several attempts during an election.
fn send(client: &NodeClient, events: &[Value]) {
    for batch in events.chunks(1_000) {
        poll_until(
            || client.ingest(batch),
            |result| result.as_ref().is_ok_and(|all| all.iter().all(|one| one == "accepted" || one == "duplicate")),
        )
        .unwrap();
    }
}

/// Impressions, and the reads that followed some of them.
#[derive(Default)]
struct EventLog {
    impressions: Vec<Value>,
    reads: Vec<Value>,
}

impl EventLog {
    fn of_ordinary_items() -> EventLog {
        let mut log = EventLog::default();
        for user in USERS {
            for item in ORDINARY_ITEMS {
                let index_in_category = item / CATEGORY_COUNT;
                let is_read = category(item) == category(user) && index_in_category % 3 == user / CATEGORY_COUNT % 3;
                log.show(user, item, (2 + index_in_category as i64 / 3) * DAY_MS, is_read);
            }
        }
        log
    }

    /// Also has the events of the much-shown and the well-clicked item, and adds those to the catalog.
    fn with_outliers(client: &NodeClient) -> EventLog {
        add_unrelated_items(client, &[MUCH_SHOWN_ITEM, WELL_CLICKED_ITEM]);
        let mut log = EventLog::of_ordinary_items();
        for user in USERS {
            log.show(user, MUCH_SHOWN_ITEM, DAY_MS, user < 10);
            log.ignore(user, MUCH_SHOWN_ITEM, 3);
        }
        for user in 10..18 {
            log.show(user, WELL_CLICKED_ITEM, DAY_MS, user < 16);
        }
        log
    }

    fn show(&mut self, user: usize, item: usize, age_ms: i64, is_read: bool) {
        let time_ms = now_ms() - age_ms;
        self.impressions.push(event(user, item, "impression", time_ms));
        if is_read {
            self.reads.push(event(user, item, "read", time_ms + 1_000));
        }
    }

    /// Shows an item in vain, once in each of the last hours.
    fn ignore(&mut self, user: usize, item: usize, hours: i64) {
        for hours_ago in 1..=hours {
            self.show(user, item, hours_ago * HOUR_MS, false);
        }
    }

    fn send(&self, client: &NodeClient) {
        send(client, &self.impressions);
        send(client, &self.reads);
    }
}

/// Starts a cluster that has the ordinary items, but no events.
fn start_site(nodes: usize) -> TestCluster {
    let options = TestClusterOptions {
        nodes,
        coordinators: 1,
        replication: nodes,
        user_shards: 2,
        item_shards: 2,
        ..TestClusterOptions::default()
    };
    let cluster = TestCluster::start(&options).unwrap();
    add_items(&cluster.client(0), ORDINARY_ITEMS);
    cluster
}

/// Returns the logarithm of an item's clicks over its expected clicks, or `None` if exposure is not known.
fn item_rate(client: &NodeClient, item: usize) -> Option<f64> {
    let (_, explanation) = client.get(&format!("/v1/explain/stranger/{item}")).ok()?;
    let features = explanation["features"].as_array()?;
    features.iter().find(|feature| feature["name"] == "clicks.item_rate")?["value"].as_f64()
}

fn wait_for_rate(client: &NodeClient, item: usize, condition: impl Fn(f64) -> bool) {
    poll_until(|| (item, item_rate(client, item)), |(_, rate)| rate.is_some_and(&condition));
}

/// Waits until the rates include all earlier events, by waiting for later ones on a temporary item. `marker` must be an
/// unused item number.
fn wait_for_counts(client: &NodeClient, marker: usize) {
    add_unrelated_items(client, &[marker]);
    let mut log = EventLog::default();
    // These are enough users to include some of each shard.
    for user in 60..72 {
        log.show(user, marker, HOUR_MS, true);
    }
    log.send(client);
    // Twelve clicks where one is expected, and the prior's two of each, give ln(14 / 3) = 1.54.
    wait_for_rate(client, marker, |rate| rate > 1.42);
    must(client.delete(&format!("/v1/items/{marker}")));
}

fn load_ordinary_items(client: &NodeClient) {
    EventLog::of_ordinary_items().send(client);
    wait_for_counts(client, 100);
}

fn item_numbers(response: &Value) -> Vec<usize> {
    item_ids(response).iter().map(|id| id.parse().unwrap()).collect()
}

/// A page of a user's list.
#[derive(Debug, PartialEq)]
struct ListPage {
    items: Vec<usize>,
    trials: Vec<usize>,
    cursor: Value,
}

/// Requests a page, of ten items unless `options` say otherwise.
fn recommend(client: &NodeClient, user: usize, options: &Value) -> ListPage {
    let mut request = json!({ "user_id": format!("u{user}"), "n": 10, "at": *REQUEST_MS, "deadline_ms": 20_000 });
    request.as_object_mut().unwrap().extend(options.as_object().unwrap().clone());
    let response = client.recommend_with(request).unwrap();
    let items = item_numbers(&response);
    let trial_indexes = (0..items.len()).filter(|index| response["items"][*index]["source"] == "trial");
    let trials = trial_indexes.map(|index| items[index]).collect();
    ListPage { items, trials, cursor: response["cursor"].clone() }
}

fn check_that_reads_alone_change_nothing(client: &NodeClient) {
    eventually("a stranger gets the most read items", || {
        let popular = item_numbers(&must(client.get("/v1/popular?n=10")));
        popular.first() == Some(&MUCH_SHOWN_ITEM) && item_numbers(&client.recommend("stranger", 10).unwrap()) == popular
    });
    assert_eq!(item_rate(client, MUCH_SHOWN_ITEM), None);
    for user in 0..10 {
        let page = recommend(client, user, &json!({ "trials": 1, "shown": false }));
        assert!(page.trials.is_empty(), "{page:?}");
    }
}

fn wait_until_the_well_clicked_item_is_ahead(client: &NodeClient) {
    let request = json!({ "user_id": "stranger", "n": 100, "trials": 0 });
    eventually("the well-clicked item is ahead of the much-shown one", || {
        let mut items = item_numbers(&client.recommend_with(request.clone()).unwrap());
        items.retain(|item| [WELL_CLICKED_ITEM, MUCH_SHOWN_ITEM].contains(item));
        items == [WELL_CLICKED_ITEM, MUCH_SHOWN_ITEM]
    });
}

fn check_that_a_formula_multiplies_the_click_rate(client: &NodeClient) {
    let score = |formula: &str| {
        let explanation = must(client.get(&format!("/v1/explain/stranger/2?boost_formula={formula}")));
        explanation["scored"]["score"].as_f64().unwrap()
    };
    poll_until(|| score("8") - score("1"), |gap| (gap - 8f64.ln()).abs() < 1e-3);
}

fn check_that_ignoring_is_personal(client: &NodeClient) {
    // The users 24 and 36 have the same history. Neither was shown the new item.
    let ignored_item = 4;
    let new_item = NEW_ITEMS.start + 1;
    add_items(client, [new_item]);
    let mut log = EventLog::default();
    log.ignore(24, ignored_item, 6);
    for item in ORDINARY_ITEMS.filter(|item| category(*item) == category(new_item)) {
        log.ignore(24, item, 3);
    }
    log.send(client);

    let score_gap = |item: usize| {
        let [ignoring, other] = [24, 36].map(|user| must(client.get(&format!("/v1/explain/u{user}/{item}"))));
        other["scored"]["score"].as_f64().unwrap() - ignoring["scored"]["score"].as_f64().unwrap()
    };
    let item_of_same_category = ignored_item + CATEGORY_COUNT;
    poll_until(|| score_gap(ignored_item) - score_gap(item_of_same_category), |gap| *gap > 0.3);
    poll_until(|| score_gap(new_item), |gap| *gap > 0.3);
    let unrelated_item = 2;
    assert!(score_gap(unrelated_item).abs() < 0.1);
}

fn check_that_opt_out_and_erasure_remove_counts(client: &NodeClient) {
    let items = [NEW_ITEMS.start + 2, NEW_ITEMS.start + 3];
    add_items(client, items);
    let mut log = EventLog::default();
    log.show(30, items[0], HOUR_MS, true);
    log.show(31, items[1], HOUR_MS, true);
    log.send(client);
    for item in items {
        wait_for_rate(client, item, |rate| rate > 0.2);
    }

    must(client.put("/v1/users/u30/consent", &json!({ "collect": true, "recommend": true, "train": false })));
    must(client.delete("/v1/users/u31"));
    for item in items {
        wait_for_rate(client, item, |rate| rate == 0.0);
    }
}

#[test]
fn lists_follow_click_rates_without_training_once_impressions_arrive() {
    let cluster = start_site(1);
    let client = cluster.client(0);
    let log = EventLog::with_outliers(&client);
    send(&client, &log.reads);
    check_that_reads_alone_change_nothing(&client);

    send(&client, &log.impressions);
    wait_until_the_well_clicked_item_is_ahead(&client);
    check_that_a_formula_multiplies_the_click_rate(&client);
    check_that_ignoring_is_personal(&client);
    check_that_opt_out_and_erasure_remove_counts(&client);
}

/// Returns a request for a list that consists of these items.
fn pinned_request(user: usize, items: &[usize]) -> Value {
    let pins: Vec<Value> = (1_u32..)
        .zip(items)
        .map(|(position, item)| json!({ "item_id": item.to_string(), "position": position }))
        .collect();
    json!({ "user_id": format!("u{user}"), "n": items.len(), "pins": pins, "include_seen": true })
}

/// Serves a list of these items, and reports a click on the last one.
fn serve_and_click(client: &NodeClient, user: usize, items: &[usize]) {
    let response = client.recommend_with(pinned_request(user, items)).unwrap();
    let mut click = event(user, items[items.len() - 1], "click", now_ms());
    click["recommendation_id"] = response["recommendation_id"].clone();
    send(client, &[click]);
}

#[test]
fn clicks_alone_give_rates_and_unclicked_lists_move_none() {
    let cluster = start_site(1);
    let client = cluster.client(0);
    let [unclicked_item, clicked_item] = [NEW_ITEMS.start, NEW_ITEMS.start + 1];
    add_items(&client, [unclicked_item, clicked_item]);
    send(&client, &EventLog::with_outliers(&client).reads);
    check_that_reads_alone_change_nothing(&client);
    for user in 20..72 {
        // With three more likes, the well-clicked item is still the less popular one.
        let last_item = if user >= 69 { WELL_CLICKED_ITEM } else { 3 + user % 40 };
        serve_and_click(&client, user, &[MUCH_SHOWN_ITEM, 0, 1, 2, last_item]);
    }
    wait_for_rate(&client, MUCH_SHOWN_ITEM, |rate| rate < -1.0);
    wait_until_the_well_clicked_item_is_ahead(&client);

    for user in 0..4 {
        recommend_and_store(&client, pinned_request(user, &[unclicked_item]));
        serve_and_click(&client, user, &[clicked_item]);
    }
    wait_for_rate(&client, clicked_item, |rate| rate > 0.1);
    assert_eq!(item_rate(&client, unclicked_item), Some(0.0));
}

/// Returns the share of the users' lists, over several days, that contain an item.
fn share_of_lists_with(client: &NodeClient, users: &[usize], item: usize, trial_share: f64) -> f64 {
    const DAYS: usize = 10;
    let mut count = 0_u32;
    for day in 0..DAYS {
        let options = json!({ "n": 5, "at": *REQUEST_MS + day as i64 * DAY_MS, "trials": trial_share });
        for user in users {
            count += u32::from(recommend(client, *user, &options).items.contains(&item));
        }
    }
    f64::from(count) / (DAYS * users.len()) as f64
}

#[test]
fn a_new_item_is_tried_on_likely_users_until_it_proves_poor() {
    let cluster = start_site(1);
    let client = cluster.client(0);
    load_ordinary_items(&client);
    let item = NEW_ITEMS.start;
    add_items(&client, [item]);
    let (likely_users, other_users): (Vec<usize>, Vec<usize>) =
        (0..36).partition(|user| category(*user) == category(item));

    let likely_share = poll_until(|| share_of_lists_with(&client, &likely_users, item, 0.2), |share| *share > 0.25);
    let other_share = share_of_lists_with(&client, &other_users, item, 0.2);
    assert!(other_share > 0.0 && other_share < likely_share / 2.0, "{other_share} against {likely_share}");
    assert_eq!(share_of_lists_with(&client, &likely_users, item, 0.0), 0.0, "only trials should show the item");

    // Those who ignore it are not those whose lists are checked, because nobody gets a trial of an item that they know.
    let mut log = EventLog::default();
    for user in 36..72 {
        log.ignore(user, item, 4);
    }
    log.send(&client);
    wait_for_rate(&client, item, |rate| rate < -1.5);
    assert_eq!(share_of_lists_with(&client, &likely_users, item, 1.0), 0.0);
}

/// Asserts that every user's page is full and satisfies `rule`, and that the pages have trials for which it matters.
#[track_caller]
fn check_pages(client: &NodeClient, options: Value, rule: impl Fn(&ListPage) -> bool) {
    let mut trial_count = 0;
    for user in USERS {
        let page = recommend(client, user, &options);
        assert_eq!(BTreeSet::from_iter(&page.items).len(), 10, "{options}: {page:?}");
        assert!(!page.trials.contains(&page.items[0]) && rule(&page), "{options}: {page:?}");
        trial_count += page.trials.len();
    }
    assert!(trial_count > 0, "{options}: no page has a trial");
}

fn check_that_trials_obey_the_rules(client: &NodeClient) {
    check_pages(client, json!({}), |page| page.trials.len() <= 2);
    check_pages(client, json!({ "trials": 0.1 }), |page| page.trials.len() <= 1);
    check_pages(client, json!({ "filter": "brand != 'b2'" }), |page| page.items.iter().all(|item| brand(*item) != 2));
    let pinned_item = NEW_ITEMS.start;
    for diversity in [0.0, 0.5] {
        let options = json!({
            "trials": 0.5,
            "diversity": diversity,
            "pins": [{ "item_id": pinned_item.to_string(), "position": 4 }],
            "caps": [{ "by": "brand", "max": 2 }],
        });
        check_pages(client, options, |page| {
            let mut brands: Vec<usize> = page.items.iter().copied().map(brand).collect();
            brands.sort_unstable();
            page.items[3] == pinned_item && brands.chunk_by(|a, b| a == b).all(|same| same.len() <= 2)
        });
    }

    must(client.put("/v1/scenarios/checkout", &json!({ "trials": 0 })));
    let users_with_trials = USERS.filter(|user| !recommend(client, *user, &json!({})).trials.is_empty());
    for user in users_with_trials.take(4) {
        assert!(recommend(client, user, &json!({ "scenario": "checkout" })).trials.is_empty());
        let blocked = recommend(client, user, &json!({})).trials[0];
        must(client.put(&format!("/v1/users/u{user}/blocks"), &json!({ "item_ids": [blocked.to_string()] })));
        assert!(!recommend(client, user, &json!({})).items.contains(&blocked));
    }
}

fn check_that_reloads_nodes_and_pages_agree(cluster: &TestCluster) {
    let clients: Vec<NodeClient> = (0..cluster.nodes.len()).map(|node| cluster.client(node)).collect();
    let first_pages =
        |client: &NodeClient| Vec::from_iter((0..24).map(|user| recommend(client, user, &json!({})).items));
    eventually("every node repeats the same lists", || {
        let expected = first_pages(&clients[0]);
        clients.iter().all(|client| first_pages(client) == expected)
    });

    for user in 0..4 {
        let mut options = json!({ "trials": 0.5, "include_seen": true });
        let mut items = Vec::new();
        for client in clients.iter().cycle().take(20) {
            let page = recommend(client, user, &options);
            items.extend(page.items);
            if page.cursor.is_null() {
                break;
            }
            options["cursor"] = page.cursor;
        }
        items.sort_unstable();
        assert_eq!(items, Vec::from_iter(ORDINARY_ITEMS.chain(NEW_ITEMS)), "the pages should hold every item once");
    }
}

fn check_that_trials_repeat_no_product(client: &NodeClient) {
    let mut schema = must(client.get("/v1/schema"));
    schema["product_attribute"] = json!("product");
    must(client.put("/v1/schema", &schema));
    let has_distinct_products =
        |page: &ListPage| BTreeSet::from_iter(page.items.iter().copied().map(product)).len() == page.items.len();
    poll_until(|| recommend(client, 0, &json!({ "n": 100, "trials": 0 })), has_distinct_products);
    check_pages(client, json!({ "trials": 1 }), has_distinct_products);
}

fn check_trials_of_many_new_items(cluster: &TestCluster) {
    let client = cluster.client(0);
    add_items(&client, NEW_ITEMS);
    check_that_reloads_nodes_and_pages_agree(cluster);
    check_that_trials_obey_the_rules(&client);
    check_that_trials_repeat_no_product(&client);
}

#[test]
fn trials_are_stable_and_obey_business_rules() {
    let cluster = start_site(1);
    load_ordinary_items(&cluster.client(0));
    check_trials_of_many_new_items(&cluster);
}

#[test]
fn trials_with_a_model_on_three_nodes_are_stable_and_obey_business_rules() {
    let cluster = start_site(3);
    load_ordinary_items(&cluster.client(0));
    cluster.run_cli(&["train", "--wait", "--force", "--algorithm", "hybrid", "--dim", "8"]).unwrap();
    for node in 0..3 {
        poll_until(|| cluster.client(node).recommend("u0", 2).unwrap(), |list| list["items"][0]["source"] == "model");
    }
    check_trials_of_many_new_items(&cluster);
}

#[test]
fn hundreds_of_new_ids_or_of_one_ids_events_barely_move_a_rate() {
    let cluster = start_site(1);
    let client = cluster.client(0);
    load_ordinary_items(&client);
    let rates_before = [0, 1, 2, 3].map(|item| item_rate(&client, item).unwrap());

    let mut log = EventLog::default();
    for number in 0..300_usize {
        let age_ms = HOUR_MS + number as i64 * 120_000;
        log.show(1_000 + number, 0, HOUR_MS, true);
        log.show(2_000 + number, 1, HOUR_MS, false);
        log.show(0, 2, age_ms, true);
        log.show(1, 3, age_ms, false);
    }
    log.send(&client);
    wait_for_counts(&client, 101);

    for (item, before) in rates_before.into_iter().enumerate() {
        let after = item_rate(&client, item).unwrap();
        assert!((after - before).abs() < 0.25, "the rate of item {item} went from {before} to {after}");
    }
}

#[test]
fn rates_survive_the_death_of_a_leader_and_splits() {
    let mut cluster = start_site(3);
    EventLog::with_outliers(&cluster.client(0)).send(&cluster.client(0));
    wait_for_counts(&cluster.client(0), 100);
    // This rate rests on so few showings that it changes by more than 0.1 if a shard's counts are lost or doubled.
    let expected = item_rate(&cluster.client(0), WELL_CLICKED_ITEM).unwrap();
    let check_rates = |client: &NodeClient, marker: usize| {
        wait_for_counts(client, marker);
        wait_for_rate(client, WELL_CLICKED_ITEM, |rate| (rate - expected).abs() < 0.07);
        wait_for_rate(client, MUCH_SHOWN_ITEM, |rate| rate < -0.3);
    };

    let leads_user_shard = |node: &usize| {
        let gauges = fetch_replica_gauges(&cluster.client(*node)).unwrap();
        led_groups(&gauges).into_iter().any(|group| shard_name(group) == "users/0")
    };
    let leader = poll_until(|| (0..3).find(leads_user_shard), Option::is_some).unwrap();
    cluster.nodes[leader].kill().unwrap();
    check_rates(&cluster.client((leader + 1) % 3), 101);

    cluster.nodes[leader].start().unwrap();
    eventually("the node is back", || cluster.client(leader).is_ready());
    for target in ["users/0", "items"] {
        cluster.run_cli(&["shards", "split", target, "--wait"]).unwrap();
    }
    check_rates(&cluster.client(leader), 102);
}
