//! Tests the lists of a content site on a cluster: rows from a reader's history, the latest items, texts and values.

use crate::browsers::{BrowserTestCluster, now_ms};
use crate::experiment_results::with;
use crate::support::{eventually, must, start_cluster};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::corpus::seeded_random;
use docent_types::DAY_MS;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Readers follow two sections: the first two, or the last two.
const SECTIONS: [(&str, &str); 4] =
    [("science", "telescope"), ("space", "rocket"), ("cooking", "noodles"), ("garden", "tulips")];
const ARTICLES_PER_SECTION: u32 = 40;

/// Stores the articles, of which a lower number is newer, and the reads of 200 readers.
fn publish(client: &NodeClient) {
    let mut items = Vec::new();
    for (hours, (section, subject)) in (0..).zip(SECTIONS) {
        for number in 0..ARTICLES_PER_SECTION {
            items.push(json!({
                "item_id": format!("{section}-{number}"),
                "title": format!("About {subject}, part {number}"),
                "categories": [section],
                "published": now_ms() - i64::from(30 + number) * DAY_MS - hours * 3_600_000,
                "attributes": { "author": format!("{section} desk {}", number % 2) },
            }));
        }
    }
    must(client.put("/v1/items", &json!({ "items": items })));

    let mut events = Vec::new();
    for reader in 0..200_u32 {
        for read in 0..6 {
            let (section, _) = SECTIONS[(reader % 2 * 2 + read % 2) as usize];
            let number = seeded_random("article", [reader, read]) % ARTICLES_PER_SECTION;
            events.push(json!({
                "user_id": format!("reader-{reader}"),
                "item_id": format!("{section}-{number}"),
                "type": "read",
                "timestamp": now_ms() - i64::from(1 + (reader + read) % 25) * DAY_MS,
            }));
        }
    }
    client.ingest(&events).unwrap();
}

/// Sends events of one user, a minute apart, as their item, type and value.
fn send_history(client: &NodeClient, user: &str, rows: &[(&str, &str, Option<f32>)]) {
    let start_ms = now_ms() - 3_600_000;
    let events = (0..).zip(rows).map(|(minute, (item, kind, value)): (i64, _)| {
        let timestamp_ms = start_ms + minute * 60_000;
        json!({ "user_id": user, "item_id": item, "type": kind, "value": value, "timestamp": timestamp_ms })
    });
    client.ingest(&Vec::from_iter(events)).unwrap();
}

fn recommend(client: &NodeClient, request: &Value) -> Value {
    must(client.post("/v1/recommend", request))
}

fn list(client: &NodeClient, kind: &str, user: &str) -> Vec<String> {
    item_ids(&recommend(client, &json!({ "list": kind, "user_id": user })))
}

fn values_of(response: &Value) -> Vec<&str> {
    response["values"].as_array().into_iter().flatten().map(|entry| entry["value"].as_str().unwrap()).collect()
}

fn are_all_in(section: &str, ids: &[String]) -> bool {
    !ids.is_empty() && ids.iter().all(|id| id.starts_with(section))
}

#[test]
fn the_lists_of_a_content_site_are_right_and_obey_consent_blocks_take_downs_and_merges() {
    let cluster = start_cluster();
    let client = &cluster.client(0);
    publish(client);
    cluster.run_cli(&["train", "--wait"]).unwrap();
    eventually("the model serves every item shard", || {
        let response = must(client.get("/v1/users/reader-0/recommendations"));
        response["model"]["version"] == 1 && response["coverage"]["degraded"] == json!([])
    });
    let history = [
        ("cooking-1", "read", None),
        ("space-1", "watch", Some(0.4)),
        ("space-2", "watch", Some(0.95)),
        ("science-1", "read", None),
    ];
    send_history(client, "ada", &history);

    check_own_items(client);
    check_because_you_viewed(client);
    check_latest(client);
    check_text(client);
    check_values(client);
    check_reasons(client);
    check_scenarios(client);
    check_restrictions(client);
}

fn check_own_items(client: &NodeClient) {
    assert_eq!(list(client, "recently_viewed", "ada"), ["science-1", "space-2", "space-1", "cooking-1"]);
    let unfinished = recommend(client, &json!({ "list": "continue", "user_id": "ada" }));
    assert_eq!(item_ids(&unfinished), ["space-1"]);
    assert_eq!(unfinished["items"][0]["progress"], 0.4);
    assert!(list(client, "recently_viewed", "nobody").is_empty());

    let mut request = json!({ "list": "recently_viewed", "user_id": "ada", "n": 2, "filter": "id != 'space-2'" });
    let first_page = recommend(client, &request);
    request["cursor"] = first_page["cursor"].clone();
    assert_eq!(item_ids(&first_page), ["science-1", "space-1"]);
    assert_eq!(item_ids(&recommend(client, &request)), ["cooking-1"]);
}

fn check_because_you_viewed(client: &NodeClient) {
    let row = json!({ "list": "because_you_viewed", "n": 2 });
    let page = must(client.post("/v1/recommend:rows", &json!({ "user_id": "ada", "rows": [row, row] })));
    let [first, second] = [0, 1].map(|row| &page["results"][row]["answer"]);
    assert_eq!(first["source_item"]["title"], "About telescope, part 1", "{page}");
    assert!(second["source_item"]["title"].as_str().unwrap().contains("rocket"), "{page}");
    let ids = [item_ids(first), item_ids(second)].concat();
    let is_related = |id: &String| id.starts_with("science") || id.starts_with("space");
    assert!(ids.len() == 4 && ids.iter().all(is_related), "{page}");
    assert!(!ids.iter().any(|id| ["science-1", "space-1", "space-2"].contains(&id.as_str())), "{page}");

    // The heading of a row must stay true while its reader scrolls and reads.
    send_history(client, "bea", &[("garden-1", "read", None)]);
    let mut request = json!({ "list": "because_you_viewed", "user_id": "bea", "n": 2 });
    request["cursor"] = recommend(client, &request)["cursor"].clone();
    send_history(client, "bea", &[("space-5", "read", None)]);
    assert_eq!(recommend(client, &request)["source_item"]["title"], "About tulips, part 1");
}

fn check_latest(client: &NodeClient) {
    let newest = recommend(client, &json!({ "list": "latest", "n": 5 }));
    assert_eq!(item_ids(&newest), ["science-0", "space-0", "cooking-0", "garden-0", "science-1"]);
    let unread = json!({ "list": "latest", "category": "science", "user_id": "ada", "n": 2 });
    assert_eq!(item_ids(&recommend(client, &unread)), ["science-0", "science-2"]);

    for (id, days) in [("news", -1), ("tomorrow", 1)] {
        must(client.put(&format!("/v1/items/{id}"), &json!({ "title": id, "published": now_ms() + days * DAY_MS })));
    }
    eventually("the new article leads", || list(client, "latest", "ada")[0] == "news");
}

fn check_text(client: &NodeClient) {
    let wish = json!({ "text": "I would like to cook better noodles", "n": 5 });
    assert!(are_all_in("cooking", &item_ids(&recommend(client, &wish))));
    for (reader, section) in [("reader-0", "space"), ("reader-1", "garden")] {
        let ids = item_ids(&recommend(client, &json!({ "text": "rocket tulips", "user_id": reader, "n": 3 })));
        assert!(are_all_in(section, &ids), "{reader}: {ids:?}");
    }
    let filtered = json!({ "text": "rocket tulips", "filter": "category == 'garden'", "n": 3 });
    assert!(are_all_in("garden", &item_ids(&recommend(client, &filtered))));
    assert!(item_ids(&recommend(client, &json!({ "text": "xylophone" }))).is_empty());
    assert_eq!(client.post("/v1/recommend", &json!({ "text": "rocket", "list": "popular" })).unwrap().0, 400);
}

fn check_values(client: &NodeClient) {
    let by_category = json!({ "by": "category", "items_per_value": 3 });
    let topics = recommend(client, &json!({ "user_id": "reader-1", "values": by_category, "n": 2 }));
    assert_eq!(BTreeSet::from_iter(values_of(&topics)), BTreeSet::from(["cooking", "garden"]));
    assert_eq!(item_ids(&topics).len(), 6);
    for entry in topics["values"].as_array().unwrap() {
        let row: Vec<String> = serde_json::from_value(entry["item_ids"].clone()).unwrap();
        assert!(row.len() == 3 && are_all_in(entry["value"].as_str().unwrap(), &row), "{entry}");
    }

    // The reader's best candidates have only their own two sections, so popular items supply the others.
    let narrow = json!({ "user_id": "reader-1", "values": { "by": "category" }, "filter": "category != 'space'" });
    assert_eq!(values_of(&recommend(client, &narrow))[2..], ["science"]);

    for (section, related) in [("science", "space"), ("garden", "cooking")] {
        let request = json!({ "values": { "by": "category", "related_to": section }, "n": 1 });
        assert_eq!(values_of(&recommend(client, &request)), [related]);
    }
    let for_item = json!({ "list": "similar", "item_ids": ["space-3"], "values": { "by": "author" }, "n": 1 });
    assert!(values_of(&recommend(client, &for_item))[0].starts_with("space desk"));
}

fn check_reasons(client: &NodeClient) {
    let expected = [
        (json!({ "list": "continue" }), "Seen before"),
        (json!({ "list": "because_you_viewed" }), "About telescope, part 1"),
        (json!({ "list": "latest" }), "New"),
        (json!({ "text": "tulips" }), "Matches your words"),
    ];
    for (request, text) in expected {
        let response = recommend(client, &with(with(request, "user_id", "ada"), "explain", true));
        assert!(response["items"][0]["main_reason"]["text"].as_str().unwrap().ends_with(text), "{response}");
    }
}

fn check_scenarios(client: &NodeClient) {
    must(client.put("/v1/scenarios/resume", &json!({ "list": "continue", "fallback": "latest", "n": 1 })));
    let resume = |user: &str| item_ids(&recommend(client, &json!({ "scenario": "resume", "user_id": user })));
    eventually("the scenario is served", || resume("ada") == ["space-1"]);
    assert_eq!(resume("nobody"), ["news"]);
}

fn check_restrictions(client: &NodeClient) {
    must(client.put("/v1/users/ada/blocks", &json!({ "item_ids": ["science-1", "science-0"] })));
    must(client.post("/v1/items/space-2:take-down", &json!({})));
    send_history(client, "guest", &[("garden-7", "read", None)]);
    must(client.post("/v1/users/ada/merge", &json!({ "from": "guest" })));
    let viewed = BTreeSet::from_iter(list(client, "recently_viewed", "guest"));
    assert_eq!(Vec::from_iter(viewed), ["cooking-1", "garden-7", "space-1"]);

    let requests = [
        json!({ "list": "because_you_viewed" }),
        json!({ "list": "latest" }),
        json!({ "text": "telescope rocket" }),
        json!({ "values": { "by": "category", "items_per_value": 10 } }),
    ];
    for request in requests {
        let request = with(with(request, "user_id", "ada"), "n", 50);
        let response = recommend(client, &request);
        assert!(!item_ids(&response).is_empty(), "{response}");
        for hidden in ["science-1", "science-0", "space-2"] {
            assert!(!response.to_string().contains(&format!("\"{hidden}\"")), "{request}: {response}");
        }
    }

    must(client.patch("/v1/users/reader-1", &json!({ "consent": { "recommend": false } })));
    for kind in ["recently_viewed", "continue", "because_you_viewed"] {
        let response = recommend(client, &json!({ "list": kind, "user_id": "reader-1" }));
        assert!(item_ids(&response).is_empty() && response["source_item"].is_null(), "{response}");
    }
    let topics = |user: &str| recommend(client, &json!({ "user_id": user, "values": { "by": "category" } }));
    assert_eq!(values_of(&topics("reader-1")), values_of(&topics("nobody")));
}

#[test]
fn a_page_gets_only_its_own_visitors_history_and_only_the_values_and_texts_that_its_key_allows() {
    let site = BrowserTestCluster::start();
    send_history(&site.admin, "ann", &[("sofa", "view", None)]);
    let browser = site.browser(&site.create_key(&["--publishable", "--attribute", "price"]));
    for kind in ["recently_viewed", "continue"] {
        assert!(list(&site.admin, kind, "ann").contains(&"sofa".to_owned()));
        assert!(list(&browser, kind, "ann").is_empty());
    }
    must(browser.post("/v1/events", &json!({ "events": [{ "user_id": "ann", "item_id": "lamp", "type": "view" }] })));
    assert_eq!(list(&browser, "recently_viewed", "ann"), ["lamp"]);

    // After a login on a shared computer, the visitor's id must not reach the account.
    must(site.admin.post("/v1/users/ann/merge", &json!({ "from": "publishable:ann" })));
    assert!(list(&browser, "recently_viewed", "ann").is_empty());

    let status = |client: &NodeClient, request: Value| client.post("/v1/recommend", &request).unwrap().0;
    assert_eq!(status(&browser, json!({ "list": "popular", "values": { "by": "price" } })), 200);
    assert_eq!(status(&browser, json!({ "list": "popular", "values": { "by": "margin" } })), 403);
    assert_eq!(status(&browser, json!({ "text": "sofa" })), 403);
    let with_text = site.browser(&site.create_key(&["--publishable", "--attribute", "docent.text"]));
    assert_eq!(status(&with_text, json!({ "text": "sofa" })), 200);
}
