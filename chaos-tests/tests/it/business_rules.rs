//! Tests business rules on a cluster. Most tests compare a response with the result of applying the rules by brute
//! force to the complete ranking.

use crate::support::{eventually, must, start_cluster};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const ITEMS: usize = 300;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

fn item_number(id: &str) -> usize {
    id[1..].parse().unwrap()
}

fn price(id: &str) -> usize {
    item_number(id) * 37 % 100
}

/// Returns an item's brand. Each user likes items of one brand, so that brand fills the top of their ranking.
fn brand(id: &str) -> usize {
    item_number(id) % 5
}

fn likes(user: usize) -> Vec<String> {
    (0..12).map(|k| format!("i{}", (user / 5 * 7 + k * k) % 53 * 5 + user % 5)).collect()
}

fn start_shop() -> TestCluster {
    let cluster = start_cluster();
    let mut schema = must(cluster.client(0).get("/v1/schema"));
    schema["item_attributes"] = json!({ "seller": "user" });
    must(cluster.client(0).put("/v1/schema", &schema));
    let item = |at: usize| {
        let id = format!("i{at}");
        let attributes = json!({ "price": price(&id), "brand": brand(&id), "seller": format!("u{}", at % 3) });
        json!({ "item_id": id, "attributes": attributes })
    };
    must(cluster.client(0).put("/v1/items", &json!({ "items": (0..ITEMS).map(item).collect::<Vec<_>>() })));
    let mut events = Vec::new();
    for user in 0..200 {
        for (item, seconds) in likes(user).into_iter().zip(1_790_000_000_u64..) {
            let timestamp = seconds * 1_000;
            events.push(
                json!({ "user_id": format!("u{user}"), "item_id": item, "type": "like", "timestamp": timestamp }),
            );
        }
    }
    cluster.client(0).ingest(&events).unwrap();
    train(&cluster, "ials --dim 8 --holdout 0");
    cluster
}

/// Trains a model, and waits until every node serves it and has up-to-date popularity counts.
fn train(cluster: &TestCluster, flags: &str) {
    let version = |node| recommend(&cluster.client(node), json!({}))["model"]["version"].as_u64();
    let before = version(0);
    cluster.run_cli(&format!("train --wait --force --algorithm {flags}").split(' ').collect::<Vec<_>>()).unwrap();
    let has_popularity_counts = |node| {
        let popular = must(cluster.client(node).get("/v1/popular?n=1000&window=3660d"));
        scored(&popular).iter().map(|(_, user_count)| user_count).sum::<f32>() >= 2_400.0
    };
    eventually("every node has the new model and popularity counts", || {
        (0..3).all(|node| version(node) > before && has_popularity_counts(node))
    });
}

/// Requests recommendations for the user `u1`, unless the request sets `user_id`.
fn recommend(client: &NodeClient, mut request: Value) -> Value {
    request.as_object_mut().unwrap().entry("user_id").or_insert(json!("u1"));
    client.recommend_with(request).unwrap()
}

fn scored(response: &Value) -> Vec<(String, f32)> {
    let scores = response["items"].as_array().unwrap().iter().map(|item| item["score"].as_f64().unwrap() as f32);
    item_ids(response).into_iter().zip(scores).collect()
}

fn first_matching(ranking: &[String], n: usize, mut keep: impl FnMut(&str) -> bool) -> Vec<String> {
    ranking.iter().filter(|id| keep(id)).take(n).cloned().collect()
}

#[test]
fn business_rules_match_brute_force_with_every_algorithm() {
    let cluster = start_shop();
    for flags in [
        None,
        Some("graph --holdout 0"),
        Some("transitions --holdout 0"),
        Some("blend --blend-with ials --dim 8"),
        Some("hybrid --dim 8"),
    ] {
        if let Some(flags) = flags {
            train(&cluster, flags);
        }
        let ranking = item_ids(&recommend(&cluster.client(0), json!({ "n": 1_000 })));
        assert_eq!(ranking.len(), ITEMS - likes(1).len(), "{flags:?}");
        check_filters(&cluster.client(0), &ranking);
        let algorithm = flags.and_then(|flags| flags.split(' ').next()).unwrap_or("ials");
        check_boosts(&cluster.client(1), algorithm);
        check_formulas(&cluster.client(2), &ranking);
        check_caps_and_pins(&cluster.client(1), &ranking);
        check_reserves(&cluster.client(0), &ranking);
        check_baskets_candidates_and_batches(&cluster.client(2), algorithm, &ranking);
    }
}

fn check_filters(client: &NodeClient, ranking: &[String]) {
    let cheap = recommend(client, json!({ "filter": "price < 20 and not (brand in [0, 2])" }));
    assert_eq!(item_ids(&cheap), first_matching(ranking, 10, |id| price(id) < 20 && ![0, 2].contains(&brand(id))));
    assert_eq!(cheap["warnings"], json!([]));
    for path in ["/v1/popular", "/v1/items/i1/similar"] {
        let all = item_ids(&must(client.get(&format!("{path}?n=1000"))));
        for below in [3, 60] {
            let some = item_ids(&must(client.get(&format!("{path}?n=5&filter=price%3C{below}"))));
            assert_eq!(some, first_matching(&all, 5, |id| price(id) < below), "{path}");
        }
    }
    let few = recommend(client, json!({ "filter": "price == 3" }));
    assert_eq!((item_ids(&few), &few["cursor"]), (first_matching(ranking, 10, |id| price(id) == 3), &Value::Null));
    assert!(few["warnings"].to_string().contains("only 3 of 10"), "{few}");
    let misspelt = recommend(client, json!({ "filter": "prise != 3" }));
    assert!(misspelt["warnings"].to_string().contains("attribute prise"), "{misspelt}");
    let unliked = item_ids(&recommend(client, json!({ "filter": "popularity == 0", "n": 1_000 })));
    assert_eq!(unliked, first_matching(ranking, ITEMS, |id| item_number(id) >= 265));
}

/// Checks that a factor of 8 multiplies the odds of exactly the matching items, on the scale that the guide gives for
/// the algorithm.
fn check_boosts(client: &NodeClient, algorithm: &str) {
    let plain: BTreeMap<String, f32> =
        scored(&recommend(client, json!({ "n": 1_000, "backfill": false }))).into_iter().collect();
    let boost = json!([{ "filter": "price >= 70", "factor": 8 }]);
    let boosted = scored(&recommend(client, json!({ "n": 1_000, "backfill": false, "boost": boost })));
    assert_eq!(boosted.len(), plain.len());
    assert!(boosted.is_sorted_by(|a, b| a.1 >= b.1));
    assert_eq!(scored(&recommend(client, json!({ "boost": boost }))), boosted[..10]);

    let (some_id, some_score) = boosted.iter().find(|(id, _)| price(id) >= 70).unwrap();
    let common_increase = some_score - plain[some_id];
    for (id, score) in &boosted {
        let before = plain[id];
        assert!(if price(id) >= 70 { *score > before } else { *score == before }, "{algorithm}: {id}");
        let expected = match algorithm {
            _ if price(id) < 70 => continue,
            "hybrid" => before + 8f32.ln(),
            "blend" => before + common_increase,
            _ if before < 0.0 => continue,
            "ials" => 8.0 * (before + 0.001) - 0.001,
            _ => 8.0 * before,
        };
        assert!((score - expected).abs() < 1e-4 * expected.abs().max(1.0), "{algorithm}: {id}: {before}, {score}");
    }
}

/// Checks that a formula gives the scores of the equivalent constant boost, and lifts items from beyond the page.
fn check_formulas(client: &NodeClient, ranking: &[String]) {
    for mut constant in [
        json!({}),
        json!({ "list": "popular", "window": "3660d" }),
        json!({ "list": "similar", "item_ids": ["i1"] }),
        json!({ "list": "similar", "item_ids": ["i1"], "user_id": null }),
    ] {
        constant["n"] = json!(1_000);
        let mut computed = constant.clone();
        constant["boost"] = json!([{ "filter": "price >= 70", "factor": 8 }]);
        computed["boost_formula"] = json!("1 + 7 * min(1, max(0, price - 69))");
        assert_eq!(scored(&recommend(client, computed.clone())), scored(&recommend(client, constant)), "{computed}");
    }

    let favoured = &ranking[12];
    let lifted = recommend(client, json!({ "n": 1, "boost_formula": format!("if(id == '{favoured}', 1e9, 1e-9)") }));
    assert_eq!(&item_ids(&lifted)[0], favoured, "{lifted}");
}

fn check_caps_and_pins(client: &NodeClient, ranking: &[String]) {
    let mut counts = [0; 5];
    let mut capped = first_matching(ranking, 10, |id| {
        counts[brand(id)] += 1;
        counts[brand(id)] <= 2
    });
    assert_ne!(capped, ranking[..10]);
    capped.extend(first_matching(ranking, 5, |id| !capped.iter().any(|other| other == id)));
    let caps = json!([{ "by": "brand", "max": 2, "within": 10 }]);
    assert_eq!(item_ids(&recommend(client, json!({ "n": 1_000, "caps": caps })))[..15], capped[..]);

    // A short list needs several rounds, and a blend has only some of the items with equal scores as candidates.
    let served = item_ids(&recommend(client, json!({ "n": 15, "caps": caps })));
    assert!((0..5).all(|expected| served[..10].iter().filter(|id| brand(id) == expected).count() == 2), "{served:?}");
    let scores: BTreeMap<String, f32> = scored(&recommend(client, json!({ "n": 1_000 }))).into_iter().collect();
    let scores_of = |ids: &[String]| ids.iter().map(|id| scores[id]).collect::<Vec<f32>>();
    assert_eq!(scores_of(&served), scores_of(&capped), "{served:?} instead of {capped:?}");

    let pins = [(&ranking[200], 1), (&ranking[0], 3), (&likes(1)[0], 2)]
        .map(|(id, at)| json!({ "item_id": id, "position": at }));
    let pinned = recommend(client, json!({ "n": 4, "pins": pins }));
    assert_eq!(item_ids(&pinned), [200, 1, 0, 2].map(|at| ranking[at].clone()));
    assert_eq!(pinned["items"][0]["source"], "pinned");
    assert!(pinned["warnings"].to_string().contains("pinned item i1 "), "a seen item cannot be pinned: {pinned}");

    assert_eq!(
        item_ids(&recommend(client, json!({ "exclude_own": "seller" }))),
        first_matching(ranking, 10, |id| item_number(id) % 3 != 1)
    );
    let all = recommend(client, json!({ "n": ITEMS, "include_seen": true }));
    let popular = all["items"].as_array().unwrap().iter().filter(|item| item["source"] == "popular").count();
    assert_eq!((item_ids(&all).len(), &all["backfilled"]), (ITEMS, &json!(popular)));
    assert_eq!(recommend(client, json!({ "user_id": "stranger" }))["backfilled"], 10);
    assert_eq!(recommend(client, json!({ "user_id": "stranger", "backfill": false }))["items"], json!([]));
}

fn check_reserves(client: &NodeClient, ranking: &[String]) {
    let cheap = first_matching(ranking, 4, |id| price(id) < 20);
    let others = first_matching(ranking, 16, |id| price(id) >= 20);
    let mut request = json!({ "reserve": [{ "filter": "price < 20", "share": 0.2 }] });
    for (cheap, others) in cheap.chunks(2).zip(others.chunks(8)) {
        let mut expected = others.to_vec();
        expected.insert(2, cheap[0].clone());
        expected.insert(7, cheap[1].clone());
        let page = recommend(client, request.clone());
        assert_eq!((item_ids(&page), &page["warnings"]), (expected, &json!([])));
        request["cursor"] = page["cursor"].clone();
    }

    let steered = recommend(
        client,
        json!({
            "reserve": [{ "filter": "price < 20", "count": 3 }], "pins": [{ "item_id": cheap[3], "position": 1 }],
            "caps": [{ "by": "brand", "max": 2 }], "diversity": 0.5, "exploration": 0.5,
        }),
    );
    let ids = item_ids(&steered);
    assert_eq!(ids.iter().filter(|id| price(id) < 20).count(), 3, "{steered}");
    assert!((0..5).all(|expected| ids.iter().filter(|id| brand(id) == expected).count() == 2), "{steered}");

    for (filter, warning) in [("price < 0", "short by 2"), ("price >= 0", "exceeded by 8")] {
        let unmet = recommend(client, json!({ "reserve": [{ "filter": filter, "count": 2 }] }));
        assert!(item_ids(&unmet).len() == 10 && unmet["warnings"].to_string().contains(warning), "{unmet}");
    }
}

fn check_baskets_candidates_and_batches(client: &NodeClient, algorithm: &str, ranking: &[String]) {
    let own = recommend(client, json!({ "explain": true }));
    assert_ne!(own["items"][0]["reasons"], json!([]));
    let basket = recommend(client, json!({ "user_id": null, "item_ids": likes(1), "explain": true }));
    assert_ne!(basket["items"][0]["reasons"], json!([]));
    // The hybrid model takes a basket for an order in progress, and the user's old likes for a finished one.
    if algorithm != "hybrid" {
        assert_eq!(basket["items"], own["items"]);
    }
    let mut events: Vec<Value> = likes(1).iter().map(|id| json!({ "item_id": id, "type": "like" })).collect();
    events.push(json!({ "item_id": "i2", "type": "sniff" }));
    let session = recommend(client, json!({ "user_id": null, "events": events }));
    assert_eq!(item_ids(&session), item_ids(&basket));
    assert!(session["warnings"].to_string().contains("sniff"), "{session}");

    let again = recommend(client, json!({ "item_ids": ["i1"], "include_seen": true, "n": ITEMS }));
    assert_eq!(item_ids(&again).len(), ITEMS - 1, "only the item in the basket should be excluded");

    let ranked = recommend(client, json!({ "candidates": [ranking[250], ranking[3], ranking[280], ranking[20]] }));
    assert_eq!(item_ids(&ranked), [3, 20, 250, 280].map(|at| ranking[at].clone()));
    assert_eq!(ranked["cursor"], Value::Null);
    assert_eq!(
        item_ids(&recommend(client, json!({ "candidates": ["i1", "no such"] }))),
        ["i1"],
        "a seen item should be ranked when it is given as a candidate"
    );
    assert_eq!(recommend(client, json!({ "candidates": [] }))["items"], json!([]));

    let mut queries: Vec<Value> = (0..99).map(|user| json!({ "user_id": format!("u{user}") })).collect();
    queries.push(json!({ "user_id": "u1", "filter": "(" }));
    let results = &must(client.post("/v1/recommend:batch", &json!({ "queries": queries })))["results"];
    for index in 0..99 {
        assert_eq!(results[index]["answer"]["items"], recommend(client, queries[index].clone())["items"]);
    }
    assert_eq!(results[99]["error"]["field"], "filter");
}

#[test]
fn paging_returns_every_item_once_even_if_the_model_changes() {
    let cluster = start_shop();
    let scenario =
        json!({ "pins": [{ "item_id": "i7", "position": 9 }], "caps": [{ "by": "brand", "max": 3, "within": 12 }] });
    must(cluster.client(0).put("/v1/scenarios/feed", &scenario));
    let read_all_pages = |between_pages: &dyn Fn(usize)| {
        let mut all = Vec::new();
        let mut cursor = String::new();
        for page in 0..ITEMS {
            let response =
                must(cluster.client(page % 3).get(&format!("/v1/users/u1/recommendations?scenario=feed&n=7{cursor}")));
            all.extend(item_ids(&response));
            let Some(next) = response["cursor"].as_str() else { break };
            cursor = format!("&cursor={next}");
            between_pages(page);
        }
        all
    };
    let mut full_list = item_ids(&recommend(&cluster.client(0), json!({ "scenario": "feed", "n": 1_000 })));
    assert_eq!(read_all_pages(&|_| ()), full_list);
    let mut across_model_change = read_all_pages(&|page| {
        if page == 2 {
            let likes: Vec<Value> =
                full_list[..9].iter().map(|id| json!({ "user_id": "fan", "item_id": id })).collect();
            cluster.client(0).ingest(&likes).unwrap();
            train(&cluster, "graph --holdout 0");
        }
    });
    assert_ne!(across_model_change, full_list);
    across_model_change.sort();
    full_list.sort();
    assert_eq!(across_model_change, full_list, "paging across a model change should return each item exactly once");

    // With one item per brand a page has only five items, but paging must still reach every item.
    must(cluster.client(0).put("/v1/scenarios/feed", &json!({ "caps": [{ "by": "brand", "max": 1 }] })));
    assert_eq!(read_all_pages(&|_| ()).len(), full_list.len());
}

#[test]
fn every_item_has_an_explanation_that_agrees_with_the_list() {
    let cluster = start_shop();
    let client = cluster.client(0);
    must(client.put("/v1/users/u1/blocks", &json!({ "item_ids": ["i2"] })));
    must(client.patch("/v1/items/i3", &json!({ "expires_at": "2020-01-01T00:00:00Z" })));
    cluster.run_cli(&["items", "take-down", "i4"]).unwrap();
    let mut home = json!({ "filter": "price < 90 and brand != 3", "exclude_own": "seller", "n": 5 });
    must(client.put("/v1/scenarios/uncapped", &home));
    home["caps"] = json!([{ "by": "brand", "max": 2 }]);
    must(client.put("/v1/scenarios/home", &home));
    let ranking = item_ids(&recommend(&client, json!({ "scenario": "uncapped", "n": 1_000, "exclude_ids": ["i5"] })));
    let list = item_ids(&recommend(&client, json!({ "scenario": "home", "exclude_ids": ["i5"] })));
    let position_in = |ids: &[String], id: &String| ids.iter().position(|other| other == id).map(|at| at + 1);
    let mut verdicts = BTreeSet::new();
    for id in (0..ITEMS).map(|at| format!("i{at}")) {
        let (verdict, clause, rank) = match (item_number(&id), position_in(&ranking, &id)) {
            (at @ 2..=5, _) => (["blocked", "unavailable", "taken_down", "excluded"][at - 2], None, None),
            _ if likes(1).contains(&id) => ("seen", None, None),
            (at, _) if at % 3 == 1 => ("own", None, None),
            _ if price(&id) >= 90 => ("filtered", Some("price < 90"), None),
            _ if brand(&id) == 3 => ("filtered", Some("brand != 3"), None),
            _ if list.contains(&id) => ("recommended", None, position_in(&list, &id)),
            (_, rank) if rank < position_in(&ranking, &list[4]) => ("capped", None, rank),
            (_, rank) => ("outranked", None, rank),
        };
        let explanation = must(client.get(&format!("/v1/explain/u1/{id}?scenario=home&exclude_ids=i5")));
        assert_eq!(
            json!([explanation["verdict"], explanation["clause"], explanation["rank"]]),
            json!([verdict, clause, rank]),
            "{id}: {explanation}"
        );
        assert!(id != list[0] || explanation["scored"]["reasons"][0]["item_id"].is_string(), "{explanation}");
        verdicts.insert(verdict);
    }
    assert_eq!(verdicts.len(), 10, "{verdicts:?}");
    assert_eq!(must(client.get("/v1/explain/stranger/i9?backfill=false"))["verdict"], "unscored");
    assert_eq!(client.get("/v1/explain/u1/nothing").unwrap().0, 404);
}

/// Returns the scenario for a revision. Odd and even revisions differ in their filter, pin, boost, cap and size.
fn scenario_at_revision(revision: u64) -> Value {
    let is_odd = revision % 2 == 1;
    let filter = if is_odd { "price < 50" } else { "price >= 50" };
    let pin = if is_odd { "i0" } else { "i2" };
    let max = if is_odd { 2 } else { 3 };
    let n = if is_odd { 8 } else { 12 };
    json!({
        "n": n, "filter": filter, "exclude_own": "seller", "boost": [{ "filter": format!("brand == {max}"), "factor": 9 }],
        "pins": [{ "item_id": pin, "position": max }], "caps": [{ "by": "brand", "max": max }],
    })
}

#[test]
fn no_list_mixes_two_revisions_of_a_scenario_and_exclusions_hold_with_a_node_dead() {
    const LAST_REVISION: u64 = 40;
    let mut cluster = start_shop();
    let clients = [cluster.client(0), cluster.client(1)];
    let blocked = [0, 1].map(|revision| item_ids(&recommend(&clients[0], scenario_at_revision(revision)))[0].clone());
    must(clients[0].put("/v1/users/u1/blocks", &json!({ "item_ids": blocked })));
    let lists = [0, 1].map(|revision| item_ids(&recommend(&clients[0], scenario_at_revision(revision))));
    assert!(
        lists.concat().iter().all(|id| !blocked.contains(id) && !likes(1).contains(id) && item_number(id) % 3 != 1)
    );
    let check = |client: &NodeClient| {
        let response = recommend(client, json!({ "scenario": "home", "deadline_ms": 30_000 }));
        let revision = response["scenario"]["revision"].as_u64().unwrap();
        assert_eq!(item_ids(&response), lists[revision as usize % 2], "{response}");
        revision
    };
    must(clients[0].put("/v1/scenarios/home", &scenario_at_revision(1)));
    let start = Instant::now();
    std::thread::scope(|scope| {
        for client in &clients {
            scope.spawn(move || {
                while check(client) < LAST_REVISION {
                    assert!(start.elapsed() < WAIT_TIMEOUT)
                }
            });
        }
        for revision in 2..=LAST_REVISION {
            assert_eq!(
                must(clients[0].put("/v1/scenarios/home", &scenario_at_revision(revision)))["revision"],
                revision
            );
            if revision == LAST_REVISION / 2 {
                cluster.nodes[2].kill().unwrap();
            }
            assert_eq!(check(&clients[0]), revision);
        }
    });

    // A price change must invalidate cached filter results, and both the price and the scenario must survive a restart.
    let is_gone =
        |client: &NodeClient| !item_ids(&recommend(client, json!({ "scenario": "home" }))).contains(&lists[0][0]);
    must(clients[0].patch(&format!("/v1/items/{}", lists[0][0]), &json!({ "attributes": { "price": -1 } })));
    eventually("the price change applies", || clients.iter().all(is_gone));
    cluster.kill_all_and_restart().unwrap();
    eventually("a filter finds the item by its new price", || {
        item_ids(&recommend(&cluster.client(2), json!({ "filter": "price < 0" }))) == lists[0][..1]
    });
    assert!(is_gone(&cluster.client(2)));
    must(cluster.client(0).delete("/v1/scenarios/home"));
    assert_eq!(cluster.client(0).get("/v1/popular?scenario=home").unwrap().0, 404);
}

/// The number of items that arrive after the training, with a title and no events. A pool of candidates cannot hold all.
const FRESH_ITEMS: usize = 80;

#[test]
fn boosts_reserves_user_attributes_and_exploration_work_with_the_default_model() {
    let cluster = start_cluster();
    let client = &cluster.client(0);
    load_four_departments(client);
    cluster.run_cli(&["train", "--wait", "--force"]).unwrap();
    eventually("the model is live", || recommend(client, json!({}))["items"][0]["source"] == "model");

    let top_five = |boost: Value| item_ids(&recommend(client, json!({ "n": 5, "boost": boost })));
    let plain = top_five(json!([]));
    assert!(count_with_prefix(&plain, "tent-") == 0 && count_with_prefix(&plain, "printer-") > 0, "{plain:?}");
    let promoted = top_five(json!([{ "filter": "category == 'tent'", "factor": 1_000 }]));
    assert!(count_with_prefix(&promoted, "tent-") > 0, "{promoted:?}");
    let demoted = top_five(json!([{ "filter": "category == 'printer'", "factor": 0.001 }]));
    assert!(demoted.len() == 5 && count_with_prefix(&demoted, "printer-") == 0, "{demoted:?}");

    check_user_attributes(&cluster);
    check_fresh_items(client);
}

fn count_with_prefix(ids: &[String], prefix: &str) -> usize {
    ids.iter().filter(|id| id.starts_with(prefix)).count()
}

/// Loads a shop in which each user looks at five models of one department, and every third buys one with its accessory.
/// The user `u1` looks at printers.
fn load_four_departments(client: &NodeClient) {
    let departments = [("camera", "card"), ("printer", "ink"), ("tent", "pegs"), ("kettle", "descaler")];
    let mut items = Vec::new();
    for (product, accessory) in departments {
        items.push(json!({ "item_id": accessory, "title": accessory, "categories": [accessory] }));
        for model in 0..8 {
            let attributes = json!({ "channel": product, "language": if model < 4 { "de" } else { "en" } });
            items.push(json!({
                "item_id": format!("{product}-{model}"), "title": format!("{product} model {model}"),
                "categories": [product], "attributes": attributes,
            }));
        }
    }
    must(client.put("/v1/items", &json!({ "items": items })));

    let mut events = Vec::new();
    for user in 0..240 {
        let (product, accessory) = departments[user % 4];
        let stride = [1, 3, 5, 7][user / 32 % 4];
        let viewed: Vec<String> = (0..5).map(|step| format!("{product}-{}", (user / 4 + step * stride) % 8)).collect();
        let mut actions: Vec<(&str, &str)> = viewed.iter().map(|item| ("view", item.as_str())).collect();
        if user % 3 == 0 {
            actions.extend([("purchase", viewed[4].as_str()), ("purchase", accessory)]);
        }
        for (minute, (event_type, item)) in actions.into_iter().enumerate() {
            let timestamp = (1_790_000_000 + user % 19 * 86_400 + minute * 60) * 1_000;
            events.push(json!({
                "user_id": format!("u{user}"), "item_id": item, "type": event_type, "timestamp": timestamp,
                "session_id": format!("s{user}"),
            }));
        }
    }
    client.ingest(&events).unwrap();
}

fn check_user_attributes(cluster: &TestCluster) {
    let client = &cluster.client(0);
    let mut muted: Vec<String> = (0..1_000).map(|number| format!("{number:024}")).collect();
    muted.extend(["printer", "tent", "kettle"].map(str::to_owned));
    must(client.put("/v1/users/u1", &json!({ "attributes": { "language": "de", "muted": muted } })));
    let filter = "language == user.language and channel not in user.muted";
    must(client.put("/v1/scenarios/feed", &json!({ "filter": filter, "caps": [{ "by": "channel", "max": 4 }] })));
    let feed = || BTreeSet::from_iter(item_ids(&recommend(client, json!({ "scenario": "feed" }))));
    let german_cameras: BTreeSet<String> = (0..4).map(|model| format!("camera-{model}")).collect();
    assert_eq!(feed(), german_cameras);
    assert_eq!(must(client.get("/v1/explain/u1/tent-0?scenario=feed"))["clause"], "channel not in user.muted");

    let without_attributes = recommend(client, json!({ "user_id": "u2", "scenario": "feed" }));
    assert_eq!(without_attributes["items"], json!([]));
    assert!(
        without_attributes["warnings"].to_string().contains("user.language equals nothing"),
        "{without_attributes}"
    );

    let exported =
        cluster.run_cli(&["export", "recommendations", "--scenario", "feed", "--filter", "id != 'camera-0'"]);
    let exported = exported.unwrap();
    let lists: Vec<(&str, &str)> = exported.lines().filter_map(|line| line.split_once('\t')).collect();
    let [("u1", ids)] = lists[..] else { panic!("only u1 has a language: {exported}") };
    assert_eq!(BTreeSet::from_iter(ids.split(' ')), ["camera-1", "camera-2", "camera-3"].into());

    must(client.put("/v1/users/u1/consent", &json!({ "collect": true, "recommend": false, "train": true })));
    assert_eq!(feed(), german_cameras, "a mute must hold after an opt-out");
}

fn check_fresh_items(client: &NodeClient) {
    let items: Vec<Value> =
        (0..FRESH_ITEMS).map(|number| json!({ "item_id": format!("fresh{number}"), "title": "Novelty" })).collect();
    must(client.put("/v1/items", &json!({ "items": items })));

    // Of the 80 items, 50 are candidates and 30 are in the shards' samples. Each has the same chance.
    let is_fresh = "id starts_with 'fresh'";
    eventually("an item that only a sample holds is drawn with the probability 1/80", || {
        let request = json!({ "user_id": "u2", "n": 1, "exploration": 1, "filter": is_fresh });
        let drawn = &recommend(client, request)["items"][0];
        drawn["source"] == "explored" && (drawn["probability"].as_f64().unwrap() - 1.0 / 80.0).abs() < 1e-6
    });

    let mut shown = BTreeSet::new();
    for _ in 0..400 {
        let ids = item_ids(&recommend(client, json!({ "user_id": "u2", "exploration": 1 })));
        shown.extend(ids.into_iter().filter(|id| id.starts_with("fresh")));
        if shown.len() == FRESH_ITEMS {
            break;
        }
    }
    assert_eq!(shown.len(), FRESH_ITEMS, "exploration should reach every new item");

    for user in 0..20 {
        let reserve = json!([{ "filter": is_fresh, "count": 2 }]);
        let request = json!({ "user_id": format!("u{user}"), "reserve": reserve, "exploration": 0.3 });
        let ids = item_ids(&recommend(client, request));
        assert_eq!((ids.len(), count_with_prefix(&ids, "fresh")), (10, 2), "{ids:?}");
    }
}

/// The code blocks of `docs/business-rules.md`, each with the texts that it must print and those that it must not.
const GUIDE_STEPS: &[(&str, &[&str], &[&str])] = &[
    ("shop", &["version 1 is live"], &[]),
    ("filter", &["┆ oolong", "┆ similar", "┆ popular"], &["┆ matcha", "┆ kettle"]),
    ("mistake", &["column 21: expected"], &[]),
    ("place", &["1 ┆ chai", "only 1 of 10"], &[]),
    ("user", &["┆ mug", "┆ cosy", "only 2 of 10"], &["┆ espresso", "┆ kettle"]),
    ("viewed", &["┆ assam"], &["┆ oolong", "┆ kettle"]),
    ("history", &["┆ grinder", "only 2 of 10"], &["┆ mug"]),
    ("boost", &["1 ┆ kettle"], &[]),
    ("pin", &["1 ┆ mug", "┆ pinned"], &[]),
    ("reserve", &["2 ┆ espresso", "is short by 1"], &[]),
    ("cap", &["only 3 of 10"], &[]),
    ("formula", &["┆ kettle", "┆ factor", "multiplies its odds by 45"], &[]),
    ("own", &["┆ sencha"], &["┆ cosy"]),
    ("backfill", &["3 filled in by popularity", "only 0 of 3"], &[]),
    (
        "scenario",
        &["scenario home is at revision 1", "1 ┆ mug", r#""scenario":{"name":"home","revision":1}"#],
        &["matcha"],
    ),
    ("row", &["1 ┆ mug", "list similar", r#""fallback":{"list":"popular","reason":"unknown_item"}"#], &["┆ kettle"]),
    ("basket", &["1 ┆ grinder", r#""items":[{"id":"grinder""#], &["┆ espresso"]),
    ("rank", &["1 ┆ oolong", "│ 3 ┆"], &["│ 4 ┆"]),
    ("batch", &[r#"{"results":[{"answer":"#, r#"},{"answer":"#], &["error"]),
    ("pages", &["8 items, 8 different"], &[]),
    (
        "why",
        &[
            "recommended: it is in position",
            "reason: ",
            "filtered: it fails in_stock",
            "seen:",
            "capped:",
            r#""verdict":"own""#,
        ],
        &[],
    ),
    ("remove", &["[home]", "scenario home is removed"], &[]),
];

#[test]
fn the_business_rules_guide_works_as_written() {
    crate::guide::run("docs/business-rules.md", GUIDE_STEPS);
}
