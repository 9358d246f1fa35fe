//! Tests, from the import of a file on, that lists follow how much users consume and leave out what they cannot use.

use crate::browsers::now_ms;
use crate::shop_lists::set_in_schema;
use crate::support::{eventually, must, start_single_node};
use docent_chaos::client::item_ids;
use docent_chaos::test_cluster::TestCluster;
use serde_json::json;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

const DAY_MS: u64 = 86_400_000;

/// Returns `count` different numbers below `end`, chosen by `seed`.
pub(crate) fn pick(seed: u64, count: usize, end: u64) -> Vec<u64> {
    let mut numbers = Vec::from_iter(0..end);
    numbers.sort_by_key(|number| BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, *number)));
    numbers.truncate(count);
    numbers
}

pub(crate) fn days_ago_ms(days: u64) -> u64 {
    now_ms() as u64 - days * DAY_MS
}

/// Imports a file with these lines, and returns all that the command has printed.
pub(crate) fn import(cluster: &TestCluster, header: &str, lines: &[String]) -> String {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data.csv");
    std::fs::write(&path, format!("{header}\n{}\n", lines.join("\n"))).unwrap();
    let output = cluster.run_cli_unchecked(&["import", path.to_str().unwrap()]).unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{printed}");
    printed
}

/// Trains a model, waits until it serves under the number `version`, and returns the job's summary.
pub(crate) fn train(cluster: &TestCluster, version: u64) -> String {
    let summary = cluster.run_cli(&["train", "--dim", "8", "--force", "--wait"]).unwrap();
    eventually("the model serves", || {
        cluster.client(0).recommend("u0", 1).is_ok_and(|list| list["model"]["version"] == version)
    });
    summary
}

/// Counts the places that satisfy a condition, among the first five for each of the first twenty users.
pub(crate) fn count_places(cluster: &TestCluster, is_counted: impl Fn(u64, &str) -> bool) -> usize {
    let mut count = 0;
    for user in 0..20 {
        let request = json!({ "user_id": format!("u{user}"), "n": 5, "shown": false, "trials": 0 });
        let ids = item_ids(&cluster.client(0).recommend_with(request).unwrap());
        assert_eq!(ids.len(), 5);
        count += ids.iter().filter(|id| is_counted(user, id)).count();
    }
    count
}

fn popular_ids(cluster: &TestCluster) -> Vec<String> {
    item_ids(&cluster.client(0).get("/v1/popular?n=5").unwrap().1)
}

#[test]
fn a_video_that_everybody_leaves_at_once_is_neither_popular_nor_recommended() {
    let cluster = start_single_node();
    let mut lines = Vec::new();
    for user in 0..60 {
        for video in pick(user, 6, 15) {
            lines.push(format!("u{user},topic{}-{video},{},40", user % 3, 30 + video));
        }
        // In seconds, these are watched for longer than the others.
        lines.extend(pick(user, 3, 5).iter().map(|video| format!("u{user},bait-{video},60,1800")));
    }
    let printed = import(&cluster, "user_id,video_id,play_duration,video_duration", &lines);
    assert!(printed.contains("stronger with the share"), "{printed}");
    train(&cluster, 1);
    eventually("no bait is popular", || popular_ids(&cluster).iter().filter(|id| id.starts_with("topic")).count() == 5);
    assert_eq!(count_places(&cluster, |_, id| id.starts_with("bait")), 0);
}

#[test]
fn a_few_artists_with_many_plays_outweigh_many_that_were_tried_once() {
    let cluster = start_single_node();
    let mut lines = Vec::new();
    for user in 0..120 {
        let (loved_count, tried_count) = if user < 20 { (3, 7) } else { (8, 0) };
        lines.extend(pick(user, loved_count, 20).iter().map(|artist| format!("u{user},g{}-{artist},500", user % 4)));
        lines
            .extend(pick(user, tried_count, 20).iter().map(|artist| format!("u{user},g{}-{artist},1", (user + 1) % 4)));
    }
    import(&cluster, "user_id,artist_id,play_count", &lines);
    train(&cluster, 1);
    let loved_places = count_places(&cluster, |user, id| id.starts_with(&format!("g{}", user % 4)));
    assert!(loved_places >= 70, "{loved_places}");
}

#[test]
fn listeners_who_never_repeat_get_new_artists_and_a_file_without_times_is_no_burst() {
    let cluster = start_single_node();
    let mut lines = Vec::new();
    for user in 0..90 {
        lines.extend(pick(user, 10, 30).iter().map(|artist| format!("u{user},g{}-{artist},listen", user % 3)));
        lines.push(format!("casual{user},summer-hit,listen"));
    }
    import(&cluster, "user_id,artist_id,type", &lines);
    train(&cluster, 1);
    assert_eq!(count_places(&cluster, |user, id| lines.contains(&format!("u{user},{id},listen"))), 0);
    eventually("the hit is first", || popular_ids(&cluster).first().is_some_and(|id| id == "summer-hit"));
    let report = must(cluster.client(0).get("/v1/data-quality")).to_string();
    assert!(!report.contains("burst"), "{report}");
}

#[test]
fn nobody_is_recommended_to_themselves_once_the_schema_has_the_suggested_line() {
    let cluster = start_single_node();
    let mut lines = Vec::new();
    for user in 0..48 {
        let friends = pick(user, 7, 12).into_iter().map(|index| 4 * index + user % 4).filter(|friend| *friend != user);
        lines.extend(friends.map(|friend| format!("u{user},u{friend},follow")));
    }
    let printed = import(&cluster, "user_id,item_id,type", &lines);
    assert!(printed.contains("users_are_items = true"), "{printed}");
    train(&cluster, 1);
    let own_places = || count_places(&cluster, |user, id| id == format!("u{user}"));
    assert!(own_places() > 0, "ids may be equal by chance");
    set_in_schema(&cluster.client(0), "users_are_items", json!(true));
    assert_eq!(own_places(), 0);
}

#[test]
fn a_reader_gets_the_next_part_of_a_series_and_no_later_one() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let mut books = vec!["single,A novel,,".to_owned()];
    for series in ["a", "b"] {
        books.extend((1..=4).map(|part| format!("{series}{part},Book {part},Saga {series},{part}")));
    }
    let printed = import(&cluster, "book_id,title,series,series_index", &books);
    assert!(printed.contains(r#"series = ["series", "series_index"]"#), "{printed}");
    set_in_schema(&client, "series", json!(["series", "series_index"]));
    let reads = ["u0,a1", "u0,a2", "u1,a1", "u1,a2", "u1,a3", "u1,a4"].map(str::to_owned);
    import(&cluster, "user_id,book_id", &reads);
    train(&cluster, 1);

    for (request, expected) in [
        (json!({ "user_id": "u0" }), ["a3", "b1", "single"]),
        (json!({ "user_id": "stranger" }), ["a1", "b1", "single"]),
        (json!({ "item_ids": ["b1"] }), ["a1", "b2", "single"]),
    ] {
        let mut ids = item_ids(&client.recommend_with(request).unwrap());
        ids.sort();
        assert_eq!(ids, expected);
    }
    let explanation = must(client.get("/v1/explain/u0/a4")).to_string();
    assert!(explanation.contains("has not reached this part"), "{explanation}");
}

#[test]
fn pages_that_everybody_passes_stay_out_of_lists_but_a_story_that_everybody_reads_does_not() {
    let cluster = start_single_node();
    let mut lines = Vec::new();
    for user in 0..60 {
        for visit in 0..3 {
            let mut pages = vec!["/".to_owned()];
            pages.extend((user % 2 == 0).then(|| "/login".to_owned()));
            pages.extend((visit == 1).then(|| "/post/scoop".to_owned()));
            pages.extend(pick(3 * user + visit, 2, 20).iter().map(|post| format!("/post/{}-{post}", user % 3)));
            for (step, page) in (0..).zip(pages) {
                lines.push(format!(
                    "u{user},{page},page_view,{}",
                    days_ago_ms(20 - 5 * visit - user % 5) + 40_000 * step
                ));
            }
        }
    }
    import(&cluster, "user_id,item_id,type,timestamp", &lines);
    train(&cluster, 1);
    assert_eq!(count_places(&cluster, |_, id| !id.starts_with("/post/")), 0);
    let advice = must(cluster.client(0).get("/v1/data-quality"))["advice"].to_string();
    assert!(advice.contains("/login") && !advice.contains("scoop"), "{advice}");
}

#[test]
fn with_orders_alone_similar_items_are_alternatives_and_a_longer_list_begins_alike() {
    let cluster = start_single_node();
    // Customers keep to one of 20 departments, and each of the 40 kinds of product is in every department.
    let mut products = Vec::new();
    for department in 0..20 {
        products
            .extend((0..40).map(|kind| format!("{kind}-{department},kind{kind} style{}", (kind + department) % 97)));
    }
    import(&cluster, "item_id,title", &products);
    let mut lines = Vec::new();
    for user in 0..400 {
        for (day, kind) in (1..).zip(pick(user, 8, 40)) {
            lines.push(format!("u{user},{kind}-{},purchase,{}", user % 20, days_ago_ms(day)));
        }
    }
    import(&cluster, "user_id,item_id,type,timestamp", &lines);
    train(&cluster, 1);

    for kind in 0..20 {
        let [short, long] = [10, 100].map(|n| {
            let request = json!({ "list": "similar", "item_ids": [format!("{kind}-3")], "n": n });
            item_ids(&cluster.client(0).recommend_with(request).unwrap())
        });
        assert_eq!(short, long[..10]);
        assert!(short.iter().all(|id| !id.ends_with("-3")), "{short:?} has what the same customers bought");
    }
}
