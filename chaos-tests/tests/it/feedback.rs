//! Tests that models learn the feedback that users gave: the latest event on an item counts, a dislike is not a like,
//! and the schema defines both.

use crate::support::{eventually, start_cluster};
use docent_chaos::client::NodeClient;
use docent_chaos::jobs;
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;
use std::time::Duration;

/// A timeout far longer than any of these jobs takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

fn event(user: &str, item: &str, kind: &str, value: Option<f64>, day: u64) -> Value {
    let timestamp = 1_767_225_600_000 + day * 86_400_000;
    json!({ "user_id": user, "item_id": item, "type": kind, "value": value, "timestamp": timestamp })
}

fn ids(response: &Value) -> Vec<&str> {
    response["items"].as_array().unwrap().iter().filter_map(|item| item["id"].as_str()).collect()
}

#[test]
fn dislikes_rank_low_and_the_latest_rating_of_an_item_counts() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let mut events = Vec::new();
    for number in 0..8 {
        let user = format!("d{number}");
        events.push(event(&user, "tea", "like", None, 1));
        events.push(event(&user, "mud", "dislike", None, 1));
        events.extend((number < 2).then(|| event(&user, "cake", "like", None, 1)));
    }
    events.push(event("d9", "tea", "like", None, 1));
    for user in ["m2", "m3", "m4"] {
        events.push(event(user, "opera", "rating", Some(5.0), 1));
        events.push(event(user, "ballet", "rating", Some(5.0), 2));
    }
    events.push(event("m1", "opera", "rating", Some(5.0), 1));
    let count = events.len();
    assert_eq!(client.ingest(&events).unwrap(), vec!["accepted"; count]);
    let train = || drop(cluster.run_cli(&["train", "--dim", "4", "--holdout", "0", "--wait"]).unwrap());
    train();
    let response = client.recommend("d9", 10).unwrap();
    let rank = |id: &str| ids(&response).iter().position(|found| *found == id).unwrap_or(usize::MAX);
    assert!(rank("cake") < rank("mud"), "{response}");
    let reasons = |user: &str| {
        let response = client.recommend_with(json!({ "user_id": user, "n": 10, "explain": true })).unwrap();
        response["items"]
            .as_array()
            .unwrap()
            .iter()
            .find(|item| item["id"] == "ballet")
            .map(|item| item["reasons"].to_string())
    };
    assert!(reasons("m1").unwrap().contains("opera"));
    // A lower rating takes effect in the next response, without retraining.
    client.ingest(&[event("m1", "opera", "rating", Some(1.0), 30)]).unwrap();
    assert!(!reasons("m1").unwrap_or_default().contains("opera"));
    train();
    assert!(!reasons("m1").unwrap_or_default().contains("opera"));
    // After the later event is deleted, the earlier rating counts again.
    let (_, first_page) = client.get("/v1/users/m1/events?n=1").unwrap();
    let (_, second_page) =
        client.get(&format!("/v1/users/m1/events?after={}", first_page["next"].as_str().unwrap())).unwrap();
    let all: Vec<&Value> =
        first_page["events"].as_array().unwrap().iter().chain(second_page["events"].as_array().unwrap()).collect();
    assert_eq!((all.len(), second_page["next"].is_null()), (2, true), "{first_page} {second_page}");
    let low = all.iter().find(|event| event["value"] == 1.0).unwrap()["event_id"].as_str().unwrap();
    let path = format!("/v1/users/m1/events/{low}");
    assert_eq!(client.delete(&path).unwrap(), (200, json!({ "events": 1 })));
    assert_eq!(client.delete(&path).unwrap().0, 404);
    assert!(reasons("m1").unwrap().contains("opera"));
    cluster.run_cli(&["users", "delete-events", "m1", "--item", "opera"]).unwrap();
    assert_eq!(cluster.run_cli(&["users", "events", "m1"]).unwrap().trim(), "");
}

/// Replaces `from` with `to` in the schema and applies it. Returns the CLI's output for the dry run and the real one.
fn edit_schema(cluster: &TestCluster, dir: &Path, from: &str, to: &str) -> String {
    let shown = cluster.run_cli(&["schema", "show"]).unwrap();
    assert!(shown.contains(from), "{shown}");
    let file = dir.join("schema.toml");
    std::fs::write(&file, shown.replace(from, to)).unwrap();
    let file = file.to_str().unwrap();
    let dry_run = cluster.run_cli(&["schema", "apply", file, "--dry-run"]).unwrap();
    assert!(dry_run.contains("nothing was changed") && !dry_run.contains("at least"), "{dry_run}");
    dry_run + &cluster.run_cli(&["schema", "apply", file]).unwrap()
}

fn is_recommended(client: &NodeClient, user: &str, item: &str) -> bool {
    ids(&client.recommend(user, 1_000).unwrap()).contains(&item)
}

/// Waits until a node recommends the new items to an unknown user. Its item replicas may briefly lag behind an
/// acknowledged write, and a missing item would be mistaken for a hidden one.
fn wait_for_items(client: &NodeClient, items: &[&str]) {
    let start = std::time::Instant::now();
    while !items.iter().all(|item| is_recommended(client, "stranger", item)) {
        assert!(start.elapsed() < WAIT_TIMEOUT, "{items:?} were never recommended");
    }
}

#[test]
fn a_schema_change_applies_immediately_and_reverting_it_gives_the_same_model() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let dir = tempfile::tempdir().unwrap();
    // Ratings range from 3 to 5 in half stars, so a fifth of them are exactly 3.5.
    let rating = |n: u64| {
        event(
            &format!("u{}", n % 90),
            &format!("i{}", n * 7 % 60),
            "rating",
            Some(3.0 + (n / 7 % 5) as f64 / 2.0),
            n % 50,
        )
    };
    client.ingest(&(0..1_800).map(rating).collect::<Vec<_>>()).unwrap();
    client.ingest(&[event("r", "just so", "rating", Some(3.5), 1)]).unwrap();
    let train = || {
        let job = jobs::start(&client, &json!({ "dim": 8, "epochs": 3, "holdout": 0.1 })).unwrap();
        let ended = jobs::wait_for_success(&client, job, WAIT_TIMEOUT).unwrap();
        (
            ended["schema_revision"].as_u64().unwrap(),
            jobs::part_hashes(&client, ended["version"].as_u64().unwrap()).unwrap(),
        )
    };
    let is_liked = || {
        let query = json!({ "user_id": "r", "filter": "id in history", "include_seen": true });
        ids(&client.recommend_with(query).unwrap()).contains(&"just so")
    };
    let (revision, first) = train();
    assert!(is_liked());
    assert!(!is_recommended(&client, "r", "just so"));

    let printed = edit_schema(&cluster, dir.path(), "likes_from = 3.5", "likes_from = 4.0");
    assert!(printed.contains("positive from 3.5") && printed.contains("-> positive from 4"), "{printed}");
    assert!(!is_liked(), "the rating should be neutral at once");
    assert!(!is_recommended(&client, "r", "just so"), "a neutral rating should hide the item");
    let (next, stricter) = train();
    assert_eq!(next, revision + 1);
    assert_ne!(stricter, first, "a stricter threshold for likes should give a different model");

    edit_schema(&cluster, dir.path(), "likes_from = 4.0", "likes_from = 3.5");
    assert!(is_liked());
    assert!(!is_recommended(&client, "r", "just so"));
    assert_eq!(train(), (revision + 2, first), "the original schema must give the original model");
}

#[test]
fn a_view_hides_nothing_a_purchase_hides_temporarily_and_a_dislike_permanently() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let now = |item: &str, kind: &str| json!({ "user_id": "vo", "item_id": item, "type": kind });
    let long_ago =
        json!({ "user_id": "vo", "item_id": "coffee", "type": "purchase", "timestamp": 1_577_836_800_000u64 });
    client.ingest(&[now("shoes", "view"), now("lamp", "purchase"), now("mud", "dislike"), long_ago]).unwrap();
    for node in 0..3 {
        let client = cluster.client(node);
        let items = ["shoes", "lamp", "mud", "coffee"];
        wait_for_items(&client, &items);
        let shown = items.map(|item| is_recommended(&client, "vo", item));
        assert_eq!(
            shown,
            [true, false, false, true],
            "coffee should be recommended again, because it was bought years ago"
        );
    }
}

#[test]
fn an_undeclared_event_type_causes_warnings_and_does_not_count_as_a_like() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let dir = tempfile::tempdir().unwrap();
    let sniff = |n: u64| event(&format!("s{n}"), "truffle", "sniff", None, n);
    let (status, response) = client.post("/v1/events", &json!({ "events": [sniff(1), sniff(2)] })).unwrap();
    assert_eq!((status, &response["results"][1]["outcome"]), (200, &json!("accepted")), "{response}");
    let warnings = response["warnings"].as_array().unwrap();
    assert_eq!((warnings.len(), &warnings[0]["type"], &warnings[0]["events"]), (1, &json!("sniff"), &json!(2)));
    wait_for_items(&client, &["truffle"]);
    assert!(is_recommended(&client, "s1", "truffle"), "an undeclared type must not hide the item");

    let file = dir.path().join("events.csv");
    std::fs::write(&file, "user_id,item_id,type\ns3,truffle,sniff\ns4,truffle,sniff\ns5,truffle,view\n").unwrap();
    let imported = cluster.run_cli(&["--output", "json", "import", "csv", file.to_str().unwrap()]).unwrap();
    let warnings = serde_json::from_str::<Value>(&imported).unwrap()["sources"][0]["warnings"].to_string();
    assert!(
        warnings.contains("sniff") && warnings.contains("is not declared") && warnings.contains(":2"),
        "{imported}"
    );

    let start = std::time::Instant::now();
    let status = || cluster.run_cli(&["status"]).unwrap();
    while !(status().contains("\"sniff\"") && status().contains("docent schema apply")) {
        assert!(start.elapsed() < WAIT_TIMEOUT, "{}", status());
    }
    let job = jobs::start(&client, &json!({ "dim": 4, "holdout": 0.0 }))
        .and_then(|job| jobs::wait_for_success(&client, job, WAIT_TIMEOUT));
    let trained_users = |job: &Value| {
        let (_, listed) = client.get("/v1/models").unwrap();
        let models = listed["models"].as_array().unwrap().clone();
        models.into_iter().find(|model| model["version"] == job["version"]).unwrap()["metrics"]["users"].clone()
    };
    assert_eq!(trained_users(&job.unwrap()), json!(1.0), "training should use only the user who has a view");
    edit_schema(&cluster, dir.path(), "[types]\n", "[types]\nsniff = { meaning = \"positive\", hides = \"always\" }\n");
    assert!(!is_recommended(&client, "s1", "truffle"));
    while status().contains("sniff") {
        assert!(start.elapsed() < WAIT_TIMEOUT, "{}", status());
    }
}

/// There are two taste groups, and one user who likes items of both.
#[test]
fn items_similar_to_a_disliked_one_rank_lower() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let mut events = Vec::new();
    for (taste, fans) in [("jazz", 0..30), ("metal", 30..60)] {
        for fan in fans {
            // Each fan likes six of their group's eight items.
            let known = (0..8).filter(|item| item % 4 != fan % 4);
            events.extend(known.map(|item| event(&format!("f{fan}"), &format!("{taste}{item}"), "like", None, 1)));
        }
    }
    events.extend(["jazz0", "jazz1", "metal0", "metal1"].map(|item| event("both", item, "like", None, 1)));
    client.ingest(&events).unwrap();
    for algorithm in ["ials", "graph", "blend", "hybrid"] {
        cluster.run_cli(&["train", "--algorithm", algorithm, "--wait", "--force"]).unwrap();
        let rank_weight = |taste: &str| {
            let response = client.recommend("both", 6).unwrap();
            ids(&response)
                .iter()
                .enumerate()
                .filter(|(_, id)| id.starts_with(taste))
                .map(|(rank, _)| 6 - rank)
                .sum::<usize>()
        };
        let before = rank_weight("metal");
        let dislike = json!({ "user_id": "both", "item_id": "metal7", "type": "dislike" });
        client.ingest(&[dislike]).unwrap();
        let after = rank_weight("metal");
        assert!(
            after < before,
            "{algorithm}: a dislike should lower the rank weight, but it went from {before} to {after}"
        );
        assert_eq!(client.delete("/v1/users/both/events?item_id=metal7").unwrap().0, 200);
        assert_eq!(rank_weight("metal"), before, "{algorithm}: deleting the dislike must undo its effect");
    }
}

#[test]
fn items_that_please_outrank_promoted_ones_with_more_likes() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let mut events = vec![event("newcomer", "good0", "rating", Some(5.0), 1)];
    for user in 0..240_u32 {
        for (kind, item_count, shown_percent, liked_percent) in [("promoted", 6_u32, 100, 40), ("good", 24, 25, 90)] {
            for item in 0..item_count {
                let random = BuildHasherDefault::<DefaultHasher>::new().hash_one((user, kind, item));
                let stars = if random / 100 % 100 < liked_percent { 5.0 } else { 1.0 };
                if random % 100 < shown_percent {
                    events.push(event(&format!("u{user}"), &format!("{kind}{item}"), "rating", Some(stars), 1));
                }
            }
        }
    }
    for batch in events.chunks(1_000) {
        client.ingest(batch).unwrap();
    }
    for algorithm in ["blend", "hybrid"] {
        let summary = cluster.run_cli(&["train", "--algorithm", algorithm, "--holdout", "0.2", "--wait"]).unwrap();
        let response = client.recommend("newcomer", 5).unwrap();
        let good_count = ids(&response).iter().filter(|id| id.starts_with("good")).count();
        assert_eq!(good_count, 5, "{summary} {response}");
    }
}

#[test]
fn merging_a_visitor_into_an_account_moves_the_history_exactly_once() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let like =
        |id: &str, user: &str, item: &str| json!({ "event_id": id, "user_id": user, "item_id": item, "type": "like" });
    let events = [like("1", "visitor", "lamp"), like("2", "visitor", "desk"), like("3", "anna", "sofa")];
    client.ingest(&events).unwrap();
    cluster.run_cli(&["users", "block", "visitor", "mirror"]).unwrap();
    let merge =
        |from: &str, into: &str| client.post(&format!("/v1/users/{into}/merge"), &json!({ "from": from })).unwrap();
    assert_eq!(merge("visitor", "anna"), (200, json!({ "events": 2, "not_collected": 0 })));
    assert_eq!(
        merge("visitor", "anna"),
        (200, json!({ "events": 0, "not_collected": 0 })),
        "repeating a merge should move no events"
    );
    let user = |id: &str| client.get(&format!("/v1/users/{id}")).unwrap().1;
    assert_eq!((&user("anna")["events"], &user("anna")["blocks"]), (&json!(3), &json!(["mirror"])));
    assert_eq!((&user("visitor")["events"], &user("visitor")["merged_into"]), (&json!(0), &json!("anna")));
    assert_eq!(
        user("visitor/blocks"),
        json!({ "item_ids": ["mirror"] }),
        "reads under the alias must return the account's data"
    );
    assert_eq!(user("visitor/events"), user("anna/events"));

    // A browser tab still uses the visitor id, and resends an earlier event through another node.
    let other = cluster.client(1);
    assert_eq!(
        other.ingest(&[like("2", "visitor", "desk"), like("4", "visitor", "rug")]).unwrap(),
        ["duplicate", "accepted"]
    );
    assert_eq!(user("anna")["events"], 4);
    // Both ids get the same recommendations.
    client.ingest(&[like("5", "berta", "vase"), like("6", "berta", "mirror"), like("7", "berta", "rug")]).unwrap();
    let list = |user: &str| ids(&other.recommend(user, 9).unwrap()).into_iter().map(str::to_owned).collect::<Vec<_>>();
    eventually("the new item is recommended", || list("anna").contains(&"vase".to_owned()));
    assert_eq!((list("visitor"), list("anna")), (vec!["vase".to_owned()], vec!["vase".to_owned()]));

    for (from, into, status) in [("anna", "anna", 400), ("visitor", "berta", 409), ("berta", "visitor", 409)] {
        assert_eq!(merge(from, into).0, status, "{from} into {into}");
    }
    let opt_out = json!({ "collect": true, "recommend": true, "train": false });
    assert_eq!(client.put("/v1/users/visitor/consent", &opt_out).unwrap().0, 200);
    assert_eq!(user("anna")["consent"], opt_out);
    // Erasure covers all of a person's ids. Resent events must not restore anything, even though they have no
    // timestamps.
    cluster.run_cli(&["users", "erase", "anna"]).unwrap();
    let queue = [like("2", "visitor", "desk"), like("4", "visitor", "rug")];
    assert_eq!(other.ingest(&queue).unwrap(), ["erased", "erased"]);
    assert_eq!((client.get("/v1/users/visitor").unwrap().0, client.get("/v1/users/anna").unwrap().0), (404, 404));
    assert!(
        cluster
            .run_cli(&["users", "merge", "berta", "--into", "carla"])
            .unwrap()
            .contains("3 events of berta moved to carla")
    );
}

#[test]
fn attributes_hold_what_the_schema_declares_and_json_writes_them_as_it_likes() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let attributes = json!({ "price": 9.5, "new": true, "colours": ["red", "blue"], "where": [52.5, 13.4] });
    assert_eq!(client.put("/v1/items/lamp", &json!({ "attributes": attributes })).unwrap().0, 200);
    let kept = json!({ "price": "9.5", "new": "true", "colours": "red|blue", "where": "52.5,13.4" });
    let lamp = || cluster.client(1).get("/v1/items/lamp").unwrap().1;
    assert_eq!(lamp()["attributes"], kept);

    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let schema = cluster.run_cli(&["schema", "show"]).unwrap();
    std::fs::write(path("schema.toml"), schema.replace("[item_attributes]", "[item_attributes]\nprice = \"number\""))
        .unwrap();
    let printed = cluster.run_cli(&["schema", "apply", &path("schema.toml")]).unwrap();
    assert!(printed.contains("item attribute price: new, number"), "{printed}");
    let other = cluster.client(2);
    for (status, price) in [(200, json!(12)), (200, json!("13.5")), (400, json!("N/A")), (400, json!([1, 2]))] {
        let (answered, body) = other.patch("/v1/items/lamp", &json!({ "attributes": { "price": price } })).unwrap();
        assert_eq!(answered, status, "{price}: {body}");
        assert!(status == 200 || body["error"]["field"] == "attributes.price", "{body}");
    }
    assert_eq!(lamp()["attributes"]["price"], 13.5);
    assert_eq!(client.put("/v1/items/lamp", &lamp()).unwrap().0, 200, "PUT should accept the body that GET returns");
    std::fs::write(path("items.csv"), "item_id,price,colour\nrug,20,red\nvase,ask us,blue\n").unwrap();
    let refused = cluster.run_cli(&["import", "items", &path("items.csv")]).unwrap_err().to_string();
    for text in ["price (number, as declared)", "colour (text)", "items.csv:3: attributes.price", "must be a number"] {
        assert!(refused.contains(text), "{text}: {refused}");
    }
    assert_eq!(client.get("/v1/items/rug").unwrap().1["attributes"]["price"], 20);
    let printed = cluster.run_cli(&["--output", "json", "items", "get", "rug"]).unwrap();
    let rug: serde_json::Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(rug["attributes"], json!({ "price": 20, "colour": "red" }));

    // A user's value that predates its declaration is returned as text, and can be written back.
    assert_eq!(client.put("/v1/users/ann", &json!({ "attributes": { "age": "adult", "visits": 3 } })).unwrap().0, 200);
    let mut schema = client.get("/v1/schema").unwrap().1;
    schema["user_attributes"] = json!({ "age": "number", "visits": "number" });
    assert_eq!(client.put("/v1/schema", &schema).unwrap().0, 200);
    let ann = client.get("/v1/users/ann").unwrap().1;
    assert_eq!(ann["attributes"], json!({ "age": "adult", "visits": 3 }));
    assert_eq!(client.put("/v1/users/ann", &ann).unwrap().0, 200);
    assert_eq!(client.put("/v1/users/ann", &json!({ "attributes": { "age": "child" } })).unwrap().0, 400);
}
