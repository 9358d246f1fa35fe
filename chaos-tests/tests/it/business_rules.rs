//! Tests business rules on a cluster. Most tests compare a response with the result of applying the rules by brute
//! force to the complete ranking.

use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const ITEMS: usize = 300;
const PATIENCE: Duration = Duration::from_secs(60);

fn number(id: &str) -> usize {
    id[1..].parse().unwrap()
}

fn price(id: &str) -> usize {
    number(id) * 37 % 100
}

/// Returns an item's brand. Each user likes items of one brand, so that brand fills the top of their ranking.
fn brand(id: &str) -> usize {
    number(id) % 5
}

fn likes(user: usize) -> Vec<String> {
    (0..12).map(|k| format!("i{}", (user / 5 * 7 + k * k) % 53 * 5 + user % 5)).collect()
}

pub(crate) fn must(reply: anyhow::Result<(u16, Value)>) -> Value {
    let (status, body) = reply.unwrap();
    assert_eq!(status, 200, "{body}");
    body
}

pub(crate) fn eventually(what: &str, holds: impl Fn() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < PATIENCE, "never: {what}");
        std::thread::sleep(Duration::from_millis(20)); // between polls of other processes
    }
}

fn shop() -> TestCluster {
    let cluster = TestCluster::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap();
    let item = |at: usize| {
        let id = format!("i{at}");
        let attributes = json!({ "price": price(&id), "brand": brand(&id), "seller": format!("u{}", at % 3) });
        json!({ "item_id": id, "attributes": attributes })
    };
    must(cluster.client(0).put("/v1/items", &json!({ "items": (0..ITEMS).map(item).collect::<Vec<_>>() })));
    let events = (0..200).flat_map(|user| {
        let event = move |(item, at): (String, u64)| {
            json!({ "user_id": format!("u{user}"), "item_id": item, "type": "like", "timestamp": at * 1_000 })
        };
        likes(user).into_iter().zip(1_790_000_000..).map(event)
    });
    cluster.client(0).ingest(&events.collect::<Vec<_>>()).unwrap();
    train(&cluster, "ials --dim 8 --holdout 0");
    cluster
}

/// Trains a model, and waits until every node serves it and has up-to-date popularity counts.
fn train(cluster: &TestCluster, flags: &str) {
    let version = |node| ask(&cluster.client(node), json!({}))["model"]["version"].as_u64();
    let before = version(0);
    cluster.run_cli(&format!("train --wait --force --algorithm {flags}").split(' ').collect::<Vec<_>>()).unwrap();
    let counted = |node| {
        let popular = must(cluster.client(node).get("/v1/popular?n=1000&window=3660d"));
        scored(&popular).iter().map(|(_, people)| people).sum::<f32>() >= 2_400.0
    };
    eventually("trained and counted", || (0..3).all(|node| version(node) > before && counted(node)));
}

/// Requests recommendations for the user `u1`, unless the request sets `user_id`.
fn ask(client: &NodeClient, mut request: Value) -> Value {
    request.as_object_mut().unwrap().entry("user_id").or_insert(json!("u1"));
    client.recommend_with(request).unwrap()
}

fn scored(response: &Value) -> Vec<(String, f32)> {
    let scores = response["items"].as_array().unwrap().iter().map(|item| item["score"].as_f64().unwrap() as f32);
    item_ids(response).into_iter().zip(scores).collect()
}

fn first(ranking: &[String], n: usize, mut keep: impl FnMut(&str) -> bool) -> Vec<String> {
    ranking.iter().filter(|id| keep(id)).take(n).cloned().collect()
}

#[test]
fn every_form_of_steering_equals_brute_force_with_every_kind_of_model() {
    let cluster = shop();
    for flags in [
        None,
        Some("graph --holdout 0"),
        Some("transitions --holdout 0"),
        Some("blend --blend-with ials --dim 8"),
        Some("hybrid --dim 8"),
    ] {
        flags.into_iter().for_each(|flags| train(&cluster, flags));
        let ranking = item_ids(&ask(&cluster.client(0), json!({ "n": 1_000 })));
        assert_eq!(ranking.len(), ITEMS - likes(1).len(), "{flags:?}");
        filters(&cluster.client(0), &ranking);
        emphasis(&cluster.client(1), &ranking);
        other_questions(&cluster.client(2), &ranking);
    }
}

fn filters(client: &NodeClient, ranking: &[String]) {
    let cheap = ask(client, json!({ "filter": "price < 20 and not (brand in [0, 2])" }));
    assert_eq!(item_ids(&cheap), first(ranking, 10, |id| price(id) < 20 && ![0, 2].contains(&brand(id))));
    assert_eq!(cheap["warnings"], json!([]));
    for path in ["/v1/popular", "/v1/items/i1/similar"] {
        let all = item_ids(&must(client.get(&format!("{path}?n=1000"))));
        for below in [3, 60] {
            let some = item_ids(&must(client.get(&format!("{path}?n=5&filter=price%3C{below}"))));
            assert_eq!(some, first(&all, 5, |id| price(id) < below), "{path}");
        }
    }
    let few = ask(client, json!({ "filter": "price == 3" }));
    assert_eq!((item_ids(&few), &few["cursor"]), (first(ranking, 10, |id| price(id) == 3), &Value::Null));
    assert!(few["warnings"].to_string().contains("only 3 of 10"), "{few}");
    let misspelt = ask(client, json!({ "filter": "prise != 3" }));
    assert!(misspelt["warnings"].to_string().contains("attribute prise"), "{misspelt}");
    let unliked = item_ids(&ask(client, json!({ "filter": "popularity == 0", "n": 1_000 })));
    assert_eq!(unliked, first(ranking, ITEMS, |id| number(id) >= 265));
}

fn emphasis(client: &NodeClient, ranking: &[String]) {
    let mut boosted = scored(&ask(client, json!({ "n": 1_000, "backfill": false })));
    for (_, score) in boosted.iter_mut().filter(|(id, _)| price(id) >= 70) {
        *score *= if *score < 0.0 { 0.125 } else { 8.0 };
    }
    boosted.sort_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0)));
    assert_eq!(scored(&ask(client, json!({ "boost": [{ "filter": "price >= 70", "factor": 8 }] }))), boosted[..10]);

    let mut counts = [0; 5];
    let mut capped = first(ranking, 10, |id| {
        counts[brand(id)] += 1;
        counts[brand(id)] <= 2
    });
    assert_ne!(capped, ranking[..10]);
    capped.extend(first(ranking, 5, |id| !capped.iter().any(|other| other == id)));
    assert_eq!(item_ids(&ask(client, json!({ "n": 15, "caps": [{ "by": "brand", "max": 2, "within": 10 }] }))), capped);

    let pins = [(&ranking[200], 1), (&ranking[0], 3), (&likes(1)[0], 2)]
        .map(|(id, at)| json!({ "item_id": id, "position": at }));
    let pinned = ask(client, json!({ "n": 4, "pins": pins }));
    assert_eq!(item_ids(&pinned), [200, 1, 0, 2].map(|at| ranking[at].clone()));
    assert_eq!(pinned["items"][0]["source"], "pinned");
    assert!(pinned["warnings"].to_string().contains("pinned item i1 "), "it was seen: {pinned}");

    assert_eq!(
        item_ids(&ask(client, json!({ "exclude_own": "seller" }))),
        first(ranking, 10, |id| number(id) % 3 != 1)
    );
    let all = ask(client, json!({ "n": ITEMS, "include_seen": true }));
    let popular = all["items"].as_array().unwrap().iter().filter(|item| item["source"] == "popular").count();
    assert_eq!((item_ids(&all).len(), &all["backfilled"]), (ITEMS, &json!(popular)));
    assert_eq!(ask(client, json!({ "user_id": "stranger" }))["backfilled"], 10);
    assert_eq!(ask(client, json!({ "user_id": "stranger", "backfill": false }))["items"], json!([]));
}

fn other_questions(client: &NodeClient, ranking: &[String]) {
    let own = ask(client, json!({ "explain": true }));
    assert_ne!(own["items"][0]["reasons"], json!([]));
    assert_eq!(ask(client, json!({ "user_id": null, "item_ids": likes(1), "explain": true }))["items"], own["items"]);
    let mut events: Vec<Value> = likes(1).iter().map(|id| json!({ "item_id": id, "type": "like" })).collect();
    events.push(json!({ "item_id": "i2", "type": "sniff" }));
    let session = ask(client, json!({ "user_id": null, "events": events }));
    assert_eq!(item_ids(&session), ranking[..10]);
    assert!(session["warnings"].to_string().contains("sniff"), "{session}");

    let again = ask(client, json!({ "item_ids": ["i1"], "include_seen": true, "n": ITEMS }));
    assert_eq!(item_ids(&again).len(), ITEMS - 1, "all but the basket");

    let ranked = ask(client, json!({ "candidates": [ranking[250], ranking[3], ranking[280], ranking[20]] }));
    assert_eq!(item_ids(&ranked), [3, 20, 250, 280].map(|at| ranking[at].clone()));
    assert_eq!(ranked["cursor"], Value::Null);
    assert_eq!(item_ids(&ask(client, json!({ "candidates": ["i1", "no such"] }))), ["i1"], "seen items are ranked too");
    assert_eq!(ask(client, json!({ "candidates": [] }))["items"], json!([]));

    let mut queries: Vec<Value> = (0..99).map(|user| json!({ "user_id": format!("u{user}") })).collect();
    queries.push(json!({ "user_id": "u1", "filter": "(" }));
    let results = &must(client.post("/v1/recommend:batch", &json!({ "queries": queries })))["results"];
    (0..99).for_each(|at| assert_eq!(results[at]["answer"]["items"], ask(client, queries[at].clone())["items"]));
    assert_eq!(results[99]["error"]["field"], "filter");
}

#[test]
fn pages_make_up_the_long_list_and_repeat_nothing_when_the_model_changes() {
    let cluster = shop();
    let steered =
        json!({ "pins": [{ "item_id": "i7", "position": 9 }], "caps": [{ "by": "brand", "max": 3, "within": 12 }] });
    must(cluster.client(0).put("/v1/scenarios/feed", &steered));
    let pages = |between: &dyn Fn(usize)| {
        let mut all = Vec::new();
        let mut cursor = String::new();
        for page in 0..ITEMS {
            let response =
                must(cluster.client(page % 3).get(&format!("/v1/users/u1/recommendations?scenario=feed&n=7{cursor}")));
            all.extend(item_ids(&response));
            let Some(next) = response["cursor"].as_str() else { break };
            cursor = format!("&cursor={next}");
            between(page);
        }
        all
    };
    let mut whole = item_ids(&ask(&cluster.client(0), json!({ "scenario": "feed", "n": 1_000 })));
    assert_eq!(pages(&|_| ()), whole);
    let mut changed = pages(&|page| {
        if page == 2 {
            let likes: Vec<Value> = whole[..9].iter().map(|id| json!({ "user_id": "fan", "item_id": id })).collect();
            cluster.client(0).ingest(&likes).unwrap();
            train(&cluster, "graph --holdout 0");
        }
    });
    assert_ne!(changed, whole);
    changed.sort();
    whole.sort();
    assert_eq!(changed, whole, "each item exactly once");

    // With one item per brand a page has only five items, but paging must still reach every item.
    must(cluster.client(0).put("/v1/scenarios/feed", &json!({ "caps": [{ "by": "brand", "max": 1 }] })));
    assert_eq!(pages(&|_| ()).len(), whole.len());
}

#[test]
fn every_item_has_an_explanation_that_agrees_with_the_list() {
    let cluster = shop();
    let client = cluster.client(0);
    must(client.put("/v1/users/u1/blocks", &json!({ "item_ids": ["i2"] })));
    must(client.patch("/v1/items/i3", &json!({ "expires_at": "2020-01-01T00:00:00Z" })));
    cluster.run_cli(&["items", "take-down", "i4"]).unwrap();
    let mut home = json!({ "filter": "price < 90 and brand != 3", "exclude_own": "seller", "n": 5 });
    must(client.put("/v1/scenarios/uncapped", &home));
    home["caps"] = json!([{ "by": "brand", "max": 2 }]);
    must(client.put("/v1/scenarios/home", &home));
    let ranking = item_ids(&ask(&client, json!({ "scenario": "uncapped", "n": 1_000, "exclude_ids": ["i5"] })));
    let list = item_ids(&ask(&client, json!({ "scenario": "home", "exclude_ids": ["i5"] })));
    let place = |ids: &[String], id: &String| ids.iter().position(|other| other == id).map(|at| at + 1);
    let mut verdicts = BTreeSet::new();
    for id in (0..ITEMS).map(|at| format!("i{at}")) {
        let (verdict, clause, rank) = match (number(&id), place(&ranking, &id)) {
            (at @ 2..=5, _) => (["blocked", "unavailable", "taken_down", "excluded"][at - 2], None, None),
            _ if likes(1).contains(&id) => ("seen", None, None),
            (at, _) if at % 3 == 1 => ("own", None, None),
            _ if price(&id) >= 90 => ("filtered", Some("price < 90"), None),
            _ if brand(&id) == 3 => ("filtered", Some("brand != 3"), None),
            _ if list.contains(&id) => ("recommended", None, place(&list, &id)),
            (_, rank) if rank < place(&ranking, &list[4]) => ("capped", None, rank),
            (_, rank) => ("outranked", None, rank),
        };
        let reason = must(client.get(&format!("/v1/explain/u1/{id}?scenario=home&exclude_ids=i5")));
        assert_eq!(
            json!([reason["verdict"], reason["clause"], reason["rank"]]),
            json!([verdict, clause, rank]),
            "{id}: {reason}"
        );
        assert!(id != list[0] || reason["scored"]["reasons"][0]["item_id"].is_string(), "{reason}");
        verdicts.insert(verdict);
    }
    assert_eq!(verdicts.len(), 10, "{verdicts:?}");
    assert_eq!(must(client.get("/v1/explain/stranger/i9?backfill=false"))["verdict"], "unscored");
    assert_eq!(client.get("/v1/explain/u1/nothing").unwrap().0, 404);
}

/// Returns the scenario for a revision. Odd and even revisions differ in their filter, pin, boost, cap and size.
fn edition(revision: u64) -> Value {
    let (filter, pin, max, n) =
        if revision % 2 == 1 { ("price < 50", "i0", 2, 8) } else { ("price >= 50", "i2", 3, 12) };
    json!({
        "n": n, "filter": filter, "exclude_own": "seller", "boost": [{ "filter": format!("brand == {max}"), "factor": 9 }],
        "pins": [{ "item_id": pin, "position": max }], "caps": [{ "by": "brand", "max": max }],
    })
}

#[test]
fn no_list_mixes_two_revisions_of_a_scenario_and_exclusions_hold_with_a_node_dead() {
    const LAST: u64 = 40;
    let mut cluster = shop();
    let clients = [cluster.client(0), cluster.client(1)];
    let blocked = [0, 1].map(|revision| item_ids(&ask(&clients[0], edition(revision)))[0].clone());
    must(clients[0].put("/v1/users/u1/blocks", &json!({ "item_ids": blocked })));
    let lists = [0, 1].map(|revision| item_ids(&ask(&clients[0], edition(revision))));
    assert!(lists.concat().iter().all(|id| !blocked.contains(id) && !likes(1).contains(id) && number(id) % 3 != 1));
    let check = |client: &NodeClient| {
        let response = ask(client, json!({ "scenario": "home", "deadline_ms": 30_000 }));
        let revision = response["scenario"]["revision"].as_u64().unwrap();
        assert_eq!(item_ids(&response), lists[revision as usize % 2], "{response}");
        revision
    };
    must(clients[0].put("/v1/scenarios/home", &edition(1)));
    let start = Instant::now();
    std::thread::scope(|scope| {
        for client in &clients {
            scope.spawn(move || {
                while check(client) < LAST {
                    assert!(start.elapsed() < PATIENCE)
                }
            });
        }
        for revision in 2..=LAST {
            assert_eq!(must(clients[0].put("/v1/scenarios/home", &edition(revision)))["revision"], revision);
            if revision == LAST / 2 {
                cluster.nodes[2].kill().unwrap();
            }
            assert_eq!(check(&clients[0]), revision);
        }
    });

    // A price change must invalidate cached filter results, and both the price and the scenario must survive a restart.
    let is_gone = |client: &NodeClient| !item_ids(&ask(client, json!({ "scenario": "home" }))).contains(&lists[0][0]);
    must(clients[0].patch(&format!("/v1/items/{}", lists[0][0]), &json!({ "attributes": { "price": -1 } })));
    eventually("repriced", || clients.iter().all(is_gone));
    cluster.kill_all_and_restart().unwrap();
    eventually("found by its new price", || {
        item_ids(&ask(&cluster.client(2), json!({ "filter": "price < 0" }))) == lists[0][..1]
    });
    assert!(is_gone(&cluster.client(2)));
    must(cluster.client(0).delete("/v1/scenarios/home"));
    assert_eq!(cluster.client(0).get("/v1/popular?scenario=home").unwrap().0, 404);
}

/// The code blocks of `docs/steering.md`, each with the texts that it must print and those that it must not.
const FIRST_DAY: &[(&str, &[&str], &[&str])] = &[
    ("shop", &["version 1 is live"], &[]),
    ("filter", &["┆ oolong", "┆ similar", "┆ popular"], &["┆ matcha", "┆ kettle"]),
    ("mistake", &["column 21: expected"], &[]),
    ("place", &["1 ┆ chai", "only 1 of 10"], &[]),
    ("boost", &["1 ┆ kettle"], &[]),
    ("pin", &["1 ┆ mug", "┆ pinned"], &[]),
    ("cap", &["only 3 of 10"], &[]),
    ("own", &["┆ sencha"], &["┆ cosy"]),
    ("backfill", &["3 filled in by popularity", "only 0 of 3"], &[]),
    (
        "scenario",
        &["scenario home is at revision 1", "1 ┆ mug", r#""scenario":{"name":"home","revision":1}"#],
        &["matcha"],
    ),
    ("basket", &["1 ┆ grinder", r#""items":[{"id":"grinder""#], &["┆ espresso"]),
    ("rank", &["1 ┆ oolong", "3 ┆"], &["4 ┆"]),
    ("batch", &[r#"{"results":[{"answer":"#, r#"},{"answer":"#], &["error"]),
    ("pages", &["8 items, 8 different"], &[]),
    (
        "why",
        &[
            "recommended: it is in position",
            "because of",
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
fn a_shop_gets_through_its_first_day_by_the_guide() {
    crate::guide::run("docs/steering.md", FIRST_DAY);
}
