//! Imports the exports of other recommenders by their guides, and checks that the events keep their meaning. The rows
//! are invented.

use crate::importing::run;
use crate::support::{eventually, start_cluster};
use docent_chaos::client::item_ids;
use docent_chaos::docs::code_block;
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};

/// Runs commands in a new directory that has the files and a folder `gorse`, and returns their output.
fn run_with_files(cluster: &TestCluster, files: &[(&str, &str)], commands: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("gorse")).unwrap();
    for (name, text) in files {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    run(cluster, dir.path(), commands, commands)
}

/// Returns the sorted items of a user's events of one type.
fn event_items(cluster: &TestCluster, user: &str, event_type: &str) -> Vec<String> {
    let exported = cluster.run_cli(&["export", "events"]).unwrap();
    let mut items = Vec::new();
    for line in exported.lines() {
        let event: Value = serde_json::from_str(line).unwrap();
        if event["user_id"] == user && event["type"] == event_type {
            items.push(event["item_id"].as_str().unwrap().to_owned());
        }
    }
    items.sort_unstable();
    items
}

fn listed_items(cluster: &TestCluster, request: Value) -> Vec<String> {
    item_ids(&cluster.client(0).recommend_with(request).unwrap())
}

#[test]
fn the_exports_of_peers_keep_their_meaning() {
    let cluster = start_cluster();
    check_gorse_with_usual_types(&cluster);
    check_gorse_with_configuration(&cluster);
    check_personalize(&cluster);
    check_mind(&cluster);
}

fn check_gorse_with_usual_types(cluster: &TestCluster) {
    let mut feedback = String::new();
    for user in 0..20 {
        let starred = format!("starred-{}", user % 2);
        for (name, item) in [("read", "passed"), ("read", starred.as_str()), ("star", starred.as_str())] {
            // Feedback whose time was never set gets that of its file, and so counts towards today's popularity.
            let line = json!({
                "FeedbackType": name, "UserId": user, "ItemId": item, "Value": 0, "Timestamp": "0001-01-01T00:00:00Z",
            });
            feedback += &format!("{line}\n");
        }
    }
    let files = [("gorse/feedback.jsonl", feedback.as_str()), ("books.csv", "user_id,item_id,type\nann,book,read\n")];
    let refusal = run_with_files(cluster, &files, "! docent import gorse");
    assert!(refusal.contains("docent import dataset gorse"), "{refusal}");

    let import = code_block("docs/migrating.md", "gorse").unwrap();
    let refusal = run_with_files(cluster, &files, &format!("docent import csv books.csv; ! {import}"));
    assert!(refusal.contains("may change the meaning of stored events"), "{refusal}");

    run_with_files(cluster, &files, &format!("docent import csv books.csv --undo; {import}"));
    eventually("the starred items are the most popular", || {
        let mut popular = listed_items(cluster, json!({ "list": "popular", "n": 2 }));
        popular.sort_unstable();
        popular == ["starred-0", "starred-1"]
    });
    eventually("a user gets only the item that they have not read", || {
        let mut personal = listed_items(cluster, json!({ "user_id": "0" }));
        personal.retain(|item| item != "book");
        personal == ["starred-1"]
    });
}

fn check_gorse_with_configuration(cluster: &TestCluster) {
    let config =
        "[recommend.data_source]\npositive_feedback_types = ['fork', 'seen>=3']\nread_feedback_types = ['seen']";
    let feedback = "feedback_type,user_id,item_id,time_stamp\r\n\
        fork,gil,a,2024-01-01 08:00:00 +0800 CST\r\nseen,gil,b,2024-01-01 09:00:00 +0800 CST\r\n";
    let files = [("gorse/config.toml", config), ("gorse/feedback.csv", feedback)];
    let printed = run_with_files(cluster, &files, "docent import dataset gorse gorse");
    assert!(printed.contains("the schema now declares fork: new, positive"), "{printed}");
    assert_eq!(event_items(cluster, "gil", "seen_impression"), ["b"]);
}

fn check_personalize(cluster: &TestCluster) {
    let interactions = "USER_ID,ITEM_ID,TIMESTAMP,EVENT_TYPE,IMPRESSION\n\
        ada,1,1700000000,Click,3|1|4\nada,1,1700000060,Watch,\nada,2,1700090000,Watch,\n";
    let files = [
        ("items.csv", "ITEM_ID,GENRES\n1,Drama\n2,Drama|War\n3,Comedy\n4,War\n"),
        ("users.csv", "USER_ID,SUBSCRIPTION_MODEL\nada,monthly\n"),
        ("interactions.csv", interactions),
    ];
    run_with_files(cluster, &files, &code_block("docs/migrating.md", "personalize").unwrap());
    assert_eq!(event_items(cluster, "ada", "watch"), ["1", "2"]);
    assert_eq!(event_items(cluster, "ada", "impression"), ["1", "3", "4"]);
}

fn check_mind(cluster: &TestCluster) {
    let news: String = (1..=6).map(|number| format!("N{number}\tsports\tlocal\tTitle\tText\n")).collect();
    let behaviors = "1\tU1\t11/13/2019 8:10:00 AM\tN1 N2 N3\tN4-1 N5-0\n\
        2\tU1\t11/14/2019 6:20:00 PM\tN1 N2 N3\tN5-0 N6-1\n3\tU2\t11/14/2019 7:00:00 PM\t\tN5-1 N4-0\n";
    let files = [("news.tsv", news.as_str()), ("behaviors.tsv", behaviors)];
    run_with_files(cluster, &files, "docent import dataset mind .");
    assert_eq!(event_items(cluster, "U1", "click"), ["N1", "N2", "N3", "N4", "N6"]);
}
