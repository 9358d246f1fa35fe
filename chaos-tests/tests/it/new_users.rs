//! Tests that a profile, a town and a taste lead to items without likes, also after the liked items were deleted.

use crate::browsers::now_ms;
use crate::experiments::poll_until;
use crate::support::{must, start_single_node};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::corpus::seeded_random;
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};

const DAY_MS: i64 = 86_400_000;
const TRADES: [&str; 5] = ["nurse", "welder", "cook", "driver", "teacher"];
const KINDS: [&str; 4] = ["bicycle", "sofa", "pram", "guitar"];
const TOWNS: [(&str, [f64; 2]); 3] = [("north", [53.5, 10.0]), ("south", [48.1, 11.6]), ("west", [50.9, 6.9])];

/// Trains a version, and waits until it answers queries.
fn train(cluster: &TestCluster, flags: &[&str], version: u64) {
    cluster.run_cli(&[&["train", "--wait"], flags].concat()).unwrap();
    let client = cluster.client(0);
    poll_until(|| client.recommend("u0", 1).unwrap(), |response| response["model"]["version"] == version);
}

/// Returns a user's clicks on five of the twenty items with a prefix. Each item is clicked on one day only.
fn clicks(user: usize, prefix: &str) -> Vec<Value> {
    let first = i64::from(seeded_random("first", user) % 16);
    let mut events = Vec::new();
    for number in first..first + 5 {
        let time_ms = now_ms() - (22 - number) * DAY_MS + i64::from(seeded_random("time", (user, number))) % DAY_MS;
        let item_id = format!("{prefix}{number}");
        let user_id = format!("u{user}");
        events.push(json!({ "user_id": user_id, "item_id": item_id, "type": "click", "timestamp": time_ms }));
    }
    events
}

fn count_in_top_five(client: &NodeClient, user: &str, prefix: &str) -> usize {
    item_ids(&client.recommend(user, 5).unwrap()).iter().filter(|id| id.starts_with(prefix)).count()
}

/// Loads a job board whose seekers clicked only on offers of their trade, all of which have closed.
fn load_job_board(client: &NodeClient) {
    let mut items = Vec::new();
    for trade in TRADES {
        must(client.put(&format!("/v1/users/new-{trade}"), &json!({ "attributes": { "trade": trade } })));
        for (state, count, days_left) in [("closed", 20, -1), ("open", 8, 30)] {
            for number in 0..count {
                items.push(json!({
                    "item_id": format!("{trade}-{state}{number}"),
                    "title": format!("{trade} wanted"),
                    "attributes": { "profession": trade },
                    "expires_at": now_ms() + days_left * DAY_MS,
                }));
            }
        }
    }
    must(client.put("/v1/items", &json!({ "items": items })));

    let mut events = Vec::new();
    for user in 0..100 {
        let trade = TRADES[user % TRADES.len()];
        must(client.put(&format!("/v1/users/u{user}"), &json!({ "attributes": { "trade": trade } })));
        events.extend(clicks(user, &format!("{trade}-closed")));
    }
    client.ingest(&events).unwrap();
}

#[test]
fn a_profile_finds_offers_that_have_no_clicks() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    load_job_board(&client);
    train(&cluster, &[], 1);
    for trade in TRADES {
        assert_eq!(count_in_top_five(&client, &format!("new-{trade}"), &format!("{trade}-open")), 5, "{trade}");
    }
}

#[test]
fn a_taste_outlives_the_deletion_of_the_items_that_showed_it() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    load_job_board(&client);
    train(&cluster, &[], 1);

    // The model was not trained on this offer, so nothing but its labels says what the click was about.
    client.ingest(&[json!({ "user_id": "ada", "item_id": "welder-open0", "type": "click" })]).unwrap();
    must(client.delete("/v1/items/welder-open0"));
    assert_eq!(count_in_top_five(&client, "ada", "welder-open"), 5);

    for number in 0..20 {
        must(client.delete(&format!("/v1/items/welder-closed{number}")));
    }
    train(&cluster, &["--force"], 2);
    for user in ["ada", "u1", "new-welder"] {
        assert_eq!(count_in_top_five(&client, user, "welder-open"), 5, "{user}");
        assert_eq!(count_in_top_five(&client, user, "welder-open0"), 0, "{user}");
    }
}

/// Adds `count` advertisements of each kind in each town.
fn put_advertisements(client: &NodeClient, state: &str, count: usize, expires_ms: i64) {
    let mut items = Vec::new();
    for (town, [latitude, longitude]) in TOWNS {
        for kind in KINDS {
            for number in 0..count {
                let north = f64::from(seeded_random("north", items.len()) % 100) / 1_000.0;
                let east = f64::from(seeded_random("east", items.len()) % 100) / 1_000.0;
                items.push(json!({
                    "item_id": format!("{town}-{kind}-{state}{number}"),
                    "title": kind,
                    "categories": [kind],
                    "attributes": { "spot": format!("{:.3},{:.3}", latitude + north, longitude + east) },
                    "expires_at": expires_ms,
                }));
            }
        }
    }
    must(client.put("/v1/items", &json!({ "items": items })));
}

fn town_and_kind(user: usize) -> String {
    format!("{}-{}", TOWNS[user % TOWNS.len()].0, KINDS[user % KINDS.len()])
}

#[test]
fn new_advertisements_come_from_the_town_in_which_a_user_has_stayed() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let mut schema = must(client.get("/v1/schema"));
    schema["item_attributes"]["spot"] = json!("place");
    must(client.put("/v1/schema", &schema));
    put_advertisements(&client, "sold", 20, now_ms() - DAY_MS);
    let events: Vec<Value> = (0..360).flat_map(|user| clicks(user, &format!("{}-sold", town_and_kind(user)))).collect();
    client.ingest(&events).unwrap();
    train(&cluster, &[], 1);

    put_advertisements(&client, "new", 6, now_ms() + DAY_MS);
    poll_until(
        || (0..24).map(|user| count_in_top_five(&client, &format!("u{user}"), &town_and_kind(user))).sum::<usize>(),
        |hits| *hits >= 100,
    );
}
