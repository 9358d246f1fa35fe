//! Tests that lists follow the life of an item, from its publication to the end of its season.

use crate::browsers::now_ms;
use crate::default_model::{count_with_prefix, event, put_items, recommend, send_events, shuffled, train};
use crate::experiments::poll_until;
use crate::support::start_single_node;
use docent_chaos::corpus::seeded_random;
use serde_json::json;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;

#[test]
fn goods_whose_season_is_over_leave_the_list_of_a_new_visitor() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let now_ms = now_ms();
    let mut purchases = Vec::new();
    for user in 0..300_usize {
        for article in shuffled(20, user).into_iter().take(6) {
            let random = i64::from(seeded_random("age", (user, article)));
            let festive = (format!("festive-{article}"), 21 + random % 29);
            let ordinary = (format!("shelf{}-{article}", user % 4), random % 150);
            for (item, age_days) in [festive, ordinary] {
                purchases.push(event(&format!("u{user}"), &item, "purchase", now_ms - HOUR_MS - age_days * DAY_MS));
            }
        }
    }
    put_items(&client, &[json!({ "item_id": "festive-0", "title": "Tinsel" })]);
    send_events(&client, &purchases);
    train(&cluster, &["--force"]);
    let request = json!({ "user_id": "stranger", "n": 10 });
    poll_until(|| recommend(&client, request.clone()), |list| count_with_prefix(list, &["shelf"]) >= 8);
}
