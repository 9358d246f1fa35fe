//! Tests what plain `docent train` makes of a shop's traffic: new items, weighted events, repeats and breaking news.

use crate::browsers::now_ms;
use crate::experiments::poll_until;
use crate::support::{must, start_single_node};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::corpus::seeded_random;
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 86_400_000;

pub(crate) fn event(user: &str, item: &str, event_type: &str, time_ms: i64) -> Value {
    json!({ "user_id": user, "item_id": item, "type": event_type, "timestamp": time_ms })
}

pub(crate) fn send_events(client: &NodeClient, events: &[Value]) {
    for batch in events.chunks(2_000) {
        let outcomes = client.ingest(batch).unwrap();
        assert_eq!(outcomes.iter().find(|outcome| *outcome != "accepted"), None);
    }
}

pub(crate) fn put_items(client: &NodeClient, items: &[Value]) {
    must(client.put("/v1/items", &json!({ "items": items })));
}

/// Trains a version with default settings, waits until it answers queries, and returns its entry in `/v1/models`.
pub(crate) fn train(cluster: &TestCluster, flags: &[&str]) -> Value {
    let printed = cluster.run_cli(&[&["train", "--wait"], flags].concat()).unwrap();
    let client = cluster.client(0);
    let models = must(client.get("/v1/models"));
    let newest = models["models"].as_array().unwrap().iter().max_by_key(|model| model["version"].as_u64()).unwrap();
    assert_eq!(newest["state"], "live", "{printed}");
    poll_until(|| client.recommend("u0", 1).unwrap(), |response| response["model"]["version"] == newest["version"]);
    newest.clone()
}

pub(crate) fn recommend(client: &NodeClient, request: Value) -> Vec<String> {
    item_ids(&client.recommend_with(request).unwrap())
}

/// Returns how many of the users have the item among their first ten recommendations.
fn count_lists_with(client: &NodeClient, users: &[String], item: &str) -> usize {
    let lists = users.iter().map(|user| recommend(client, json!({ "user_id": user, "n": 10 })));
    lists.filter(|list| list.iter().any(|id| id == item)).count()
}

pub(crate) fn count_with_prefix(list: &[String], prefixes: &[&str]) -> usize {
    list.iter().filter(|id| prefixes.iter().any(|prefix| id.starts_with(prefix))).count()
}

/// Returns the numbers below `count` in an order that depends on the user.
pub(crate) fn shuffled(count: usize, user: usize) -> Vec<usize> {
    let mut numbers: Vec<usize> = (0..count).collect();
    numbers.sort_by_cached_key(|number| seeded_random("order", (user, number)));
    numbers
}

/// Loads a shop with four kinds of products. Each user compares five models of one kind, and every third user buys the
/// last one together with its accessory.
fn load_product_comparisons(client: &NodeClient) {
    const KINDS: [(&str, &str); 4] = [("camera", "card"), ("printer", "ink"), ("tent", "pegs"), ("kettle", "descaler")];
    let mut items = Vec::new();
    for (kind, accessory) in KINDS {
        items.push(json!({ "item_id": accessory, "title": accessory, "categories": [accessory] }));
        for model in 0..8 {
            let title = format!("{kind} model {model}");
            items.push(json!({ "item_id": format!("{kind}-{model}"), "title": title, "categories": [kind] }));
        }
    }
    put_items(client, &items);

    let now_ms = now_ms();
    let mut events = Vec::new();
    for user in 0..240 {
        let user_id = format!("u{user}");
        let (kind, accessory) = KINDS[user % KINDS.len()];
        let start_ms = now_ms - i64::from(1 + seeded_random("day", user) % 19) * DAY_MS;
        let viewed: Vec<String> = shuffled(8, user)[..5].iter().map(|model| format!("{kind}-{model}")).collect();
        let mut visit = Vec::new();
        for (minute, item) in (1..).zip(&viewed) {
            visit.push(event(&user_id, item, "view", start_ms + minute * MINUTE_MS));
        }
        if user % 3 == 0 {
            for item in [viewed[4].as_str(), accessory] {
                visit.push(event(&user_id, item, "purchase", start_ms + 10 * MINUTE_MS));
            }
        }
        for event in &mut visit {
            event["session_id"] = json!(format!("s{user}"));
        }
        events.extend(visit);
    }
    send_events(client, &events);
}

#[test]
fn a_new_item_leads_to_its_kind_and_a_heavy_purchase_outweighs_a_later_view() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    load_product_comparisons(&client);
    train(&cluster, &[]);

    put_items(&client, &[json!({ "item_id": "camera-new", "title": "camera model new", "categories": ["camera"] })]);
    send_events(&client, &[event("nia", "camera-new", "view", now_ms())]);
    let as_user = json!({ "user_id": "nia", "n": 5, "exclude_ids": ["camera-new"] });
    let as_basket = json!({ "item_ids": ["camera-new"], "n": 5 });
    for request in [as_user, as_basket] {
        poll_until(|| recommend(&client, request.clone()), |list| count_with_prefix(list, &["camera-"]) >= 3);
    }

    let mut schema = must(client.get("/v1/schema"));
    schema["types"]["purchase"]["weight"] = json!(20);
    must(client.put("/v1/schema", &schema));
    train(&cluster, &["--force"]);
    let start_ms = now_ms() - 10 * MINUTE_MS;
    send_events(
        &client,
        &[
            event("ada", "tent-1", "purchase", start_ms),
            event("ada", "kettle-1", "view", start_ms + MINUTE_MS),
            event("ben", "tent-1", "view", start_ms),
            event("ben", "kettle-1", "purchase", start_ms + MINUTE_MS),
        ],
    );
    for (user, bought_kind) in [("ada", ["tent-", "pegs"]), ("ben", ["kettle-", "descaler"])] {
        let list = recommend(&client, json!({ "user_id": user, "n": 6, "exclude_ids": ["tent-1", "kettle-1"] }));
        assert!(count_with_prefix(&list, &bought_kind) >= 5, "{user} should get {bought_kind:?}, but got {list:?}");
    }
}

#[test]
fn a_story_that_most_readers_have_just_read_reaches_the_others_without_training() {
    check_breaking_story(0, 150);
}

#[test]
fn a_story_breaks_on_a_site_where_nine_readers_in_ten_are_new_ids() {
    check_breaking_story(1_800, 15);
}

/// Checks that a story with 150 readers, of whom `regular_readers` have a history, reaches the lists of other regulars.
/// The site has had 200 regulars and `one_time_readers`.
fn check_breaking_story(one_time_readers: usize, regular_readers: usize) {
    const TOPICS: [&str; 4] = ["football", "election", "weather", "cinema"];
    let cluster = start_single_node();
    let client = cluster.client(0);
    let start_ms = now_ms() - 20 * DAY_MS;
    let published_ms = |day: usize| start_ms + day as i64 * DAY_MS;
    let mut articles = Vec::new();
    for topic in TOPICS {
        for day in 0..20 {
            articles.push(json!({
                "item_id": format!("{topic}-{day}"), "title": format!("{topic} report"), "categories": [topic],
                "published": published_ms(day),
            }));
        }
    }
    put_items(&client, &articles);
    // On eight days each reader reads one of the day's articles, mostly that on their own topic.
    let readers: Vec<String> = (0..200).map(|user| format!("u{user}")).collect();
    let mut reads = Vec::new();
    for (user, reader) in readers.iter().enumerate() {
        for day in shuffled(20, user).into_iter().take(8) {
            let is_own_topic = seeded_random("own topic", (user, day)) % 100 < 85;
            let topic = if is_own_topic { user } else { seeded_random("topic", (user, day)) as usize };
            let time_ms = published_ms(day) + i64::from(1 + seeded_random("minute", (user, day)) % 1_300) * MINUTE_MS;
            reads.push(event(reader, &format!("{}-{day}", TOPICS[topic % TOPICS.len()]), "read", time_ms));
        }
    }
    for visitor in 0..one_time_readers {
        let day = visitor % 20;
        let article = format!("{}-{day}", TOPICS[visitor / 20 % TOPICS.len()]);
        let time_ms = published_ms(day) + i64::from(1 + seeded_random("visit", (visitor, day)) % 1_300) * MINUTE_MS;
        reads.push(event(&format!("visitor{visitor}"), &article, "read", time_ms));
    }
    send_events(&client, &reads);
    train(&cluster, &[]);

    // With a date, the story would be in most lists before anybody has read it.
    let storm = json!({ "item_id": "storm", "title": "weather report", "categories": ["weather"] });
    put_items(&client, &[storm]);
    let mut early_readers = readers[..regular_readers].to_vec();
    early_readers.extend((regular_readers..150).map(|visitor| format!("new{visitor}")));
    let others = &readers[150..];
    let lists_before = count_lists_with(&client, others, "storm");
    assert!(lists_before < 40, "a story that nobody has read is in {lists_before} of 50 lists");
    let reads: Vec<Value> = early_readers.iter().map(|reader| event(reader, "storm", "read", now_ms())).collect();
    send_events(&client, &reads);
    poll_until(|| count_lists_with(&client, others, "storm"), |count| *count >= 40);
}

#[test]
fn fake_accounts_steer_neither_trends_nor_lists_nor_the_next_version() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let users: Vec<String> = (0..1_000).map(|user| format!("u{user}")).collect();
    let mut views = vec![event("u999", "junk", "view", now_ms() - 20 * DAY_MS)];
    for (number, user) in users.iter().enumerate() {
        for article in shuffled(20, number).into_iter().take(6) {
            let age_ms = i64::from(120 + seeded_random("age", (number, article)) % 40_000) * MINUTE_MS;
            views.push(event(user, &format!("shelf{}-{article}", number % 10), "view", now_ms() - age_ms));
        }
    }
    send_events(&client, &views);
    train(&cluster, &[]);

    let burst_ms = now_ms();
    for bots in [0..5, 5..50, 50..2_000_u64] {
        let views: Vec<Value> = bots.clone().map(|bot| event(&format!("bot{bot}"), "junk", "view", burst_ms)).collect();
        send_events(&client, &views);
        poll_until(|| must(client.get("/v1/items/junk"))["events"].as_u64(), |count| *count == Some(bots.end + 1));
        for path in ["/v1/popular", "/v1/trending?window=1h"] {
            poll_until(|| item_ids(&must(client.get(path))), |list| list.iter().all(|id| id != "junk"));
        }
        assert!(count_lists_with(&client, &users[..100], "junk") <= 5, "after {} ids", bots.end);
    }
    train(&cluster, &[]);
    assert!(count_lists_with(&client, &users[..100], "junk") <= 5, "after training");
}

#[test]
fn goods_that_a_customer_buys_every_week_come_first_if_seen_items_are_included() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let goods: Vec<Value> =
        (0..40).map(|good| json!({ "item_id": format!("g{good}"), "title": format!("g{good}") })).collect();
    put_items(&client, &goods);
    let start_ms = now_ms() - 8 * 7 * DAY_MS;
    let mut purchases = Vec::new();
    let mut staples_by_user = Vec::new();
    for user in 0..120 {
        // A customer buys the first three goods every week, and one of the others each week.
        let goods: Vec<String> = shuffled(20, user).iter().map(|good| format!("g{}", user % 2 * 20 + good)).collect();
        let (staples, other_goods) = goods.split_at(3);
        for (week, other_good) in (0..8).zip(other_goods) {
            for good in staples.iter().chain([other_good]) {
                let delay_ms = i64::from(seeded_random("delay", (user, week, good))) % MINUTE_MS;
                purchases.push(event(&format!("u{user}"), good, "purchase", start_ms + week * 7 * DAY_MS + delay_ms));
            }
        }
        staples_by_user.push(staples.to_vec());
    }
    send_events(&client, &purchases);
    train(&cluster, &[]);

    let mut staple_count = 0;
    for (user, staples) in staples_by_user.iter().enumerate().take(40) {
        let list = recommend(&client, json!({ "user_id": format!("u{user}"), "n": 3, "include_seen": true }));
        staple_count += list.iter().filter(|good| staples.contains(good)).count();
    }
    assert!(staple_count >= 90, "weekly goods take only {staple_count} of the 120 first places");
}

/// The number of kinds in [`put_catalog_of_kinds`]. User `n` prefers kind `n % KIND_COUNT`.
const KIND_COUNT: usize = 8;
const ITEMS_PER_KIND: usize = 40;

fn put_catalog_of_kinds(client: &NodeClient) {
    let mut items = Vec::new();
    for kind in 0..KIND_COUNT {
        for number in 0..ITEMS_PER_KIND {
            items.push(json!({ "item_id": format!("k{kind}-{number}"), "categories": [format!("kind{kind}")] }));
        }
    }
    put_items(client, &items);
}

/// Returns the twelve items that a user takes, in order. Most are of the user's kind, and low numbers sell best.
fn choose_items(user: usize) -> Vec<String> {
    let mut items = Vec::new();
    let mut draw = 0;
    while items.len() < 12 {
        let is_own_kind = seeded_random("own kind", (user, draw)) % 100 < 85;
        let kind = if is_own_kind { user } else { seeded_random("kind", (user, draw)) as usize };
        let uniform = f64::from(seeded_random("item", (user, draw)) % 1_000) / 1_000.0;
        let item = format!("k{}-{}", kind % KIND_COUNT, (ITEMS_PER_KIND as f64 * uniform * uniform) as usize);
        if !items.contains(&item) {
            items.push(item);
        }
        draw += 1;
    }
    items
}

/// Returns one event a day with each of the items in turn, starting 20 to 60 days ago.
fn daily_events(user: usize, items: &[String], event_type: &str) -> Vec<Value> {
    let start_ms = now_ms() - 20 * DAY_MS - i64::from(seeded_random("start", user)) % (40 * DAY_MS);
    let days = (0..).zip(items);
    days.map(|(day, item)| event(&format!("u{user}"), item, event_type, start_ms + day * DAY_MS)).collect()
}

#[test]
fn likes_of_a_new_item_count_before_its_first_training_and_after_it() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    put_catalog_of_kinds(&client);
    let likes: Vec<Value> = (0..800).flat_map(|user| daily_events(user, &choose_items(user), "like")).collect();
    send_events(&client, &likes);
    train(&cluster, &[]);

    // The item `bare` gets the same likes as `hit`, but has only a title that no other item shares.
    put_items(&client, &[json!({ "item_id": "bare", "title": "Zzz" })]);
    put_items(&client, &["hit", "flop"].map(|item| json!({ "item_id": item, "categories": ["kind0"] })));
    let users_of_kind: Vec<String> = (0..800).step_by(KIND_COUNT).map(|user| format!("u{user}")).collect();
    let (fans, others) = users_of_kind.split_at(70);
    let mut likes = Vec::new();
    for user in fans.iter().cloned().chain((0..500).map(|visitor| format!("v{visitor}"))) {
        likes.extend(["hit", "bare"].map(|item| event(&user, item, "like", now_ms())));
    }
    send_events(&client, &likes);

    let pair_request = json!({ "user_id": others[0], "candidates": ["flop", "hit"] });
    poll_until(
        || client.recommend_with(pair_request.clone()).unwrap()["items"].take(),
        |items| items[0]["id"] == "hit" && items[0]["score"] != items[1]["score"],
    );
    for item in ["hit", "bare"] {
        poll_until(|| (item, count_lists_with(&client, others, item)), |(_, count)| *count >= 20);
    }
    train(&cluster, &["--force"]);
    let list_count = count_lists_with(&client, others, "hit");
    assert!(list_count >= 20, "after its first training, the best seller is in only {list_count} of 30 lists");
}

/// Users play only their own earlier items from the lists that they get. Stored recommendations must not teach the
/// ranker that those items were shown and ignored.
#[test]
fn replays_from_stored_recommendations_keep_own_items_in_the_lists() {
    const USER_COUNT: usize = 400;
    let cluster = start_single_node();
    let client = cluster.client(0);
    put_catalog_of_kinds(&client);
    let mut plays = Vec::new();
    let mut own_items = Vec::new();
    for user in 0..USER_COUNT {
        let mut history = Vec::new();
        for item in choose_items(user) {
            history.push(item);
            if history.len() % 3 == 2 {
                let replayed = seeded_random("replay", (user, history.len())) as usize % history.len();
                history.push(history[replayed].clone());
            }
        }
        plays.extend(daily_events(user, &history, "play"));
        own_items.push(history.into_iter().collect());
    }
    send_events(&client, &plays);
    let mut schema = must(client.get("/v1/schema"));
    schema["recommendations"] = json!({ "keep_days": 30, "fatigue": 0 });
    must(client.put("/v1/schema", &schema));
    train(&cluster, &["--force"]);

    let replays = request_lists_and_choose_replays(&client, &own_items);
    assert!(replays.len() >= USER_COUNT / 2, "only {} lists hold one of the user's own items", replays.len());
    send_events(&client, &replays);
    let model = train(&cluster, &["--force"]);
    assert!(model["metrics"]["ranker.stored_recommendations"].as_f64() > Some(0.0), "{}", model["metrics"]);
    let share_with_store = share_of_own_items(&client, &own_items);

    let mut schema = must(client.get("/v1/schema"));
    schema.as_object_mut().unwrap().remove("recommendations");
    must(client.put("/v1/schema", &schema));
    train(&cluster, &["--force"]);
    let share_without_store = share_of_own_items(&client, &own_items);
    assert!(share_without_store >= 0.1, "a third of the plays are repeats, but their share is {share_without_store}");
    assert!(
        share_with_store >= 0.8 * share_without_store,
        "stored recommendations lowered the share of own items from {share_without_store} to {share_with_store}"
    );
}

/// Requests a list for each user and waits until it is stored. Returns a play of one of the user's own items, wherever
/// it stands, for each list that has one.
fn request_lists_and_choose_replays(client: &NodeClient, own_items: &[BTreeSet<String>]) -> Vec<Value> {
    let mut replays = Vec::new();
    for (user, own) in own_items.iter().enumerate() {
        let user_id = format!("u{user}");
        let response = client.recommend_with(json!({ "user_id": user_id, "n": 20, "exploration": 0.3 })).unwrap();
        let own_in_list = item_ids(&response).into_iter().filter(|item| own.contains(item));
        if let Some(item) = own_in_list.min_by_key(|item| seeded_random("choice", (user, item))) {
            let id = &response["recommendation_id"];
            replays.push(json!({ "user_id": user_id, "item_id": item, "type": "play", "recommendation_id": id }));
        }
    }
    for replay in &replays {
        let path = format!("/v1/users/{}/recommendations/history", replay["user_id"].as_str().unwrap());
        let id = replay["recommendation_id"].to_string();
        poll_until(|| must(client.get(&path)).to_string(), |history| history.contains(&id));
    }
    replays
}

/// Returns the share of the first ten places that the own items of the first 200 users take.
fn share_of_own_items(client: &NodeClient, own_items: &[BTreeSet<String>]) -> f64 {
    let mut own_count = 0;
    for (user, own) in own_items.iter().enumerate().take(200) {
        let list = recommend(client, json!({ "user_id": format!("u{user}"), "n": 10 }));
        own_count += list.iter().filter(|item| own.contains(*item)).count();
    }
    own_count as f64 / 2_000.0
}
