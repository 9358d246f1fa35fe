//! Tests what `docent data-quality` and the metrics say about the items that lists have shown.

use crate::browsers::now_ms;
use crate::support::{eventually, must};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};

const DAY_MS: i64 = 86_400_000;

/// Shows ten of the first `item_count` items to each of 200 users, who click on one.
fn show_lists(client: &NodeClient, day_start_ms: i64, item_count: i64) {
    let mut events = Vec::new();
    for user in 0..200 {
        let impressions = (0..10).map(|index| ("impression", index, 0));
        for (event_type, index, delay_ms) in impressions.chain([("click", user % 10, 5_000)]) {
            events.push(json!({
                "user_id": format!("u{user}"),
                "item_id": format!("i{}", (10 * user + index) % item_count),
                "type": event_type,
                "position": index + 1,
                "timestamp": day_start_ms + 60_000 * user + delay_ms,
            }));
        }
    }
    for batch in events.chunks(1_000) {
        client.ingest(batch).unwrap();
    }
}

fn has_kind(findings: &Value, kind: &str) -> bool {
    findings.as_array().unwrap().iter().any(|finding| finding["kind"] == kind)
}

#[test]
fn lists_are_reported_by_day_and_as_narrow_once_they_are_confined_to_a_few_items() {
    let options = TestClusterOptions { user_shards: 2, item_shards: 2, ..TestClusterOptions::default() };
    let cluster = TestCluster::start(&options).unwrap();
    let client = cluster.client(0);
    let read_report = || must(client.get("/v1/data-quality"));
    let wait_for_day = |index: usize| {
        eventually("the day is counted", || {
            let report = read_report();
            let day = &report["exposure_days"][index];
            day["showings"] == 2_000 && day["clicks"] == 200 && report["advice"] == json!([])
        });
    };

    let today_ms = now_ms() / DAY_MS * DAY_MS;
    let mut items = Vec::new();
    for item in 0..800 {
        let age_days = if item < 300 { 100 } else { 3 };
        items.push(json!({ "item_id": format!("i{item}"), "published": today_ms - age_days * DAY_MS }));
    }
    must(client.put("/v1/items", &json!({ "items": items })));
    eventually("the report says what to send", || has_kind(&read_report()["advice"], "no_exposure"));

    show_lists(&client, today_ms - 2 * DAY_MS, 400);
    wait_for_day(0);
    let report = read_report();
    let expected = [("click_rate", 0.1), ("catalog_coverage", 0.5), ("concentration", 0.025), ("new_item_share", 0.25)];
    for (figure, value) in expected {
        assert_eq!(report["exposure_days"][0][figure], json!(value), "{figure}");
    }
    assert!(!has_kind(&report["warnings"], "narrow_lists"), "{report}");

    show_lists(&client, today_ms - DAY_MS, 30);
    wait_for_day(1);
    assert!(has_kind(&read_report()["warnings"], "narrow_lists"));
    let printed = cluster.run_cli(&["data-quality"]).unwrap();
    assert!(printed.contains("30 of 800 items") && printed.contains("50.0 %"), "{printed}");
    eventually("the metrics report narrow lists", || {
        let page = client.metrics().unwrap();
        page.lines().any(|line| line.starts_with("docent_exposure_narrow{") && line.ends_with(" 1"))
    });
}
