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

const SECTIONS: [&str; 4] = ["sport", "money", "science", "arts"];

fn story(id: &str, section: &str, published_ms: i64) -> serde_json::Value {
    let words: Vec<String> =
        (0..4).map(|word| format!("{section}{}", seeded_random("word", (id, word)) % 20)).collect();
    json!({ "item_id": id, "title": words.join(" "), "categories": [section], "published": published_ms })
}

#[test]
fn unread_stories_lead_their_section_if_they_are_new_and_not_if_they_are_old() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let now_ms = now_ms();
    let mut stories = Vec::new();
    let mut reads = Vec::new();
    for section in SECTIONS {
        for number in 0..60_i64 {
            let id = format!("{section}-{number}");
            let published_ms = now_ms - (1 + number / 3) * DAY_MS + number % 3 * HOUR_MS;
            stories.push(story(&id, section, published_ms));
            for user in 0..200_usize {
                let percent = if SECTIONS[user % 4] == section { 30 } else { 1 };
                let uniform = f64::from(1 + seeded_random("delay", (user, &id)) % 200) / 201.0;
                let time_ms = published_ms + (30.0 * HOUR_MS as f64 * uniform * uniform) as i64;
                if time_ms < now_ms - HOUR_MS && seeded_random("reads", (user, &id)) % 100 < percent {
                    reads.push(event(&format!("u{user}"), &id, "read", time_ms));
                }
            }
        }
    }
    put_items(&client, &stories);
    send_events(&client, &reads);
    train(&cluster, &[]);

    let mut unread = Vec::new();
    for section in SECTIONS {
        for number in 0..3 {
            unread.push(story(&format!("new-{section}-{number}"), section, now_ms - HOUR_MS / 6));
            unread.push(story(&format!("old-{section}-{number}"), section, now_ms - 200 * DAY_MS));
        }
    }
    put_items(&client, &unread);
    let count_in_own_sections = |kind: &str| {
        let mut count = 0_usize;
        for user in 0..40_usize {
            let list = recommend(&client, json!({ "user_id": format!("u{user}"), "n": 5 }));
            count += count_with_prefix(&list, &[format!("{kind}-{}", SECTIONS[user % 4]).as_str()]);
        }
        count
    };
    poll_until(|| count_in_own_sections("new"), |count| *count >= 80);
    assert_eq!(count_in_own_sections("old"), 0);
}
