//! Tests products with variants: lists show one variant of each, hiding covers all, and all share their evidence.

use crate::sharding::part_hashes;
use crate::support::{eventually, must};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const PRODUCT_COUNT: usize = 30;
/// Each user buys within one group of this many consecutive products.
const GROUP_SIZE: usize = 6;
const SIZES: [&str; 3] = ["S", "M", "L"];

/// Returns an item without content, so that only its product can tell a model anything about it.
fn variant(product: &str, size: &str) -> Value {
    json!({ "item_id": format!("{product}-{size}"), "attributes": { "product": product, "size": size } })
}

fn event(user: &str, item: &str, event_type: &str) -> Value {
    json!({ "user_id": user, "item_id": item, "type": event_type })
}

/// Loads 400 users, each of whom views size S and buys size M of three products. Nobody touches size L.
fn load_shop(client: &NodeClient) {
    let mut items = Vec::new();
    for product in 0..PRODUCT_COUNT {
        items.extend(SIZES.map(|size| variant(&format!("p{product}"), size)));
    }
    must(client.put("/v1/items", &json!({ "items": items })));

    let mut events = Vec::new();
    for user in 0..400_usize {
        let group = user % 5;
        let skipped = 1 + user / 30 % 3;
        for offset in [0, 1, 1 + skipped] {
            let product = group * GROUP_SIZE + (user / 5 + offset) % GROUP_SIZE;
            for (size, event_type) in [("S", "view"), ("M", "view"), ("M", "purchase")] {
                let mut event = event(&format!("u{user}"), &format!("p{product}-{size}"), event_type);
                event["timestamp"] = json!(1_760_000_000_000 + 600_000 * events.len() as u64);
                events.push(event);
            }
        }
    }
    for batch in events.chunks(1_000) {
        client.ingest(batch).unwrap();
    }
}

fn declare_products(cluster: &TestCluster) {
    let mut schema = must(cluster.client(0).get("/v1/schema"));
    schema["product_attribute"] = json!("product");
    must(cluster.client(0).put("/v1/schema", &schema));
    for node in 0..cluster.nodes.len() {
        eventually("every node lists products", || {
            item_ids(&cluster.client(node).get("/v1/popular?n=100").unwrap().1).len() == PRODUCT_COUNT
        });
    }
}

/// Returns the product of each item, and asserts that none occurs twice.
#[track_caller]
fn distinct_products(ids: &[String]) -> BTreeSet<String> {
    let products: BTreeSet<String> = ids.iter().map(|id| id.split('-').next().unwrap().to_owned()).collect();
    assert_eq!(products.len(), ids.len(), "a product is listed twice: {ids:?}");
    products
}

fn product_names(numbers: impl IntoIterator<Item = usize>) -> BTreeSet<String> {
    numbers.into_iter().map(|number| format!("p{number}")).collect()
}

fn recommend(client: &NodeClient, request: Value) -> Vec<String> {
    item_ids(&client.recommend_with(request).unwrap())
}

/// Returns the items of all pages of a user's list.
fn all_pages(client: &NodeClient, user: &str) -> Vec<String> {
    let mut request = json!({ "user_id": user, "n": 7 });
    let mut ids = Vec::new();
    loop {
        let page = client.recommend_with(request.clone()).unwrap();
        ids.extend(item_ids(&page));
        let Some(cursor) = page.get("cursor") else { return ids };
        request["cursor"] = cursor.clone();
    }
}

/// Checks every kind of list for Ada, who has bought p0, dislikes p1 and has blocked p2.
fn check_display_and_hiding(cluster: &TestCluster) {
    for node in 0..cluster.nodes.len() {
        let client = cluster.client(node);
        assert_eq!(distinct_products(&all_pages(&client, "ada")), product_names(3..PRODUCT_COUNT));
        let for_basket = recommend(&client, json!({ "item_ids": ["p0-M"], "n": 100 }));
        assert_eq!(distinct_products(&for_basket), product_names(1..PRODUCT_COUNT));
        let similar = distinct_products(&item_ids(&must(client.get("/v1/items/p0-M/similar"))));
        assert!(!similar.is_empty() && !similar.contains("p0"), "{similar:?}");
        let pinned =
            recommend(&client, json!({ "user_id": "ada", "n": 100, "pins": [{ "item_id": "p3-L", "position": 9 }] }));
        assert_eq!(distinct_products(&pinned), product_names(3..PRODUCT_COUNT));
        assert_eq!(pinned[8], "p3-L");
    }
    let explanation = must(cluster.client(0).get("/v1/explain/ada/p2-M"));
    assert_eq!(explanation["verdict"], "excluded", "{explanation}");
}

fn check_best_variant(client: &NodeClient) {
    for (rules, size) in [
        (json!({}), "-M"),
        (json!({ "filter": "size != \"M\"" }), "-S"),
        (json!({ "boost": [{ "filter": "size == \"L\"", "factor": 2 }] }), "-L"),
    ] {
        let mut request = rules;
        request["user_id"] = json!("ada");
        request["n"] = json!(100);
        eventually(&format!("{request} shows the variants {size}"), || {
            let ids = recommend(client, request.clone());
            ids.len() == PRODUCT_COUNT - 3 && ids.iter().all(|id| id.ends_with(size))
        });
    }
}

/// Adds a size after training, to the products of the second and the third group.
fn check_new_size(client: &NodeClient) {
    let new_items: Vec<Value> = (6..18).map(|product| variant(&format!("p{product}"), "XL")).collect();
    must(client.put("/v1/items", &json!({ "items": new_items })));
    for (group, item) in [(6..12, "p7-XL"), (12..18, "p14-XL")] {
        let request = json!({ "item_ids": [item], "n": 3, "filter": "size == \"XL\"", "backfill": false });
        eventually("a new size has its product's evidence", || {
            let products = distinct_products(&recommend(client, request.clone()));
            products.len() == 3 && products.is_subset(&product_names(group.clone()))
        });
    }
    eventually("a user who has only a new size gets the recommendations of its product", || {
        // Each event replaces a query that was cached before the user's node had heard of the new size.
        client.ingest(&[event("bob", "p14-XL", "purchase")]).unwrap();
        let products = distinct_products(&recommend(client, json!({ "user_id": "bob", "n": 3, "backfill": false })));
        products.len() == 3 && products.is_subset(&product_names([12, 13, 15, 16, 17]))
    });
}

fn check_popularity(client: &NodeClient) {
    let likes = [("cy", "p20-S"), ("cy", "p20-M"), ("di", "p20-S"), ("ed", "p20-M")];
    client.ingest(&likes.map(|(user, item)| event(user, item, "like"))).unwrap();
    eventually("a size without events is as popular as its product", || {
        // Three new users give a trend of 3 / sqrt(4). Unlike the popular list, it does not depend on sales.
        let popular = must(client.get("/v1/trending?window=2d&n=1&filter=size%3D%3D%22L%22"));
        popular["items"][0]["id"] == "p20-L" && popular["items"][0]["score"] == 1.5
    });
}

fn check_product_ids_in_lists(client: &NodeClient) {
    for list in ["similar", "bought_together"] {
        let for_product = recommend(client, json!({ "list": list, "item_id": "p7" }));
        let for_variant = recommend(client, json!({ "list": list, "item_ids": ["p7-M"] }));
        assert_eq!(distinct_products(&for_product), distinct_products(&for_variant));
    }
    must(client.put("/v1/users/flo/blocks", &json!({ "item_ids": ["p0"] })));
    let request = json!({
        "user_id": "flo", "item_id": "p1", "exclude_ids": ["p2"], "filter": "id != \"p3\" and size == \"S\"",
        "pins": [{ "item_id": "p9", "position": 2 }], "n": 100,
    });
    let ids = recommend(client, request);
    assert_eq!(distinct_products(&ids), product_names(4..PRODUCT_COUNT));
    assert_eq!(ids[1], "p9-S");
    let ranked = recommend(client, json!({ "user_id": "flo", "candidates": ["p4", "p5"] }));
    assert_eq!(distinct_products(&ranked), product_names([4, 5]));
}

fn check_product_ids_in_events(client: &NodeClient) {
    // An item shares its id with the product p26. It has expired, so that it stays out of all lists.
    let namesake = json!({ "item_id": "p26", "title": "Hat", "expires_at": "2020-01-01T00:00:00Z" });
    must(client.put("/v1/items", &json!({ "items": [namesake] })));
    for (user, named, stored) in [("gus", "p25", "p25-L"), ("hal", "p26", "p26")] {
        client.ingest(&[event(user, named, "view")]).unwrap();
        assert_eq!(must(client.get(&format!("/v1/users/{user}/events")))["events"][0]["item_id"], stored);
    }
}

fn train_on_products(cluster: &TestCluster) -> Vec<(u64, String)> {
    cluster.run_cli(&["train", "--algorithm", "hybrid", "--dim", "8", "--seed", "1", "--force", "--wait"]).unwrap();
    part_hashes(cluster).unwrap()
}

/// Each shard has one replica, so that every node depends on its copies of other nodes' products.
#[test]
fn variants_are_one_product_for_display_hiding_and_learning() {
    let options = TestClusterOptions {
        coordinators: 1,
        replication: 1,
        coordinator_settings: "auto_balance = false".to_owned(),
        ..TestClusterOptions::default()
    };
    let mut cluster = TestCluster::start(&options).unwrap();
    let single_node = cluster.start_another(&TestClusterOptions { nodes: 1, ..options }).unwrap();
    let client = cluster.client(0);
    for cluster in [&cluster, &single_node] {
        load_shop(&cluster.client(0));
        cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "8", "--seed", "1", "--force", "--wait"]).unwrap();
    }
    // Ada does not consent to training, so both clusters train on the same events.
    must(client.put("/v1/users/ada/consent", &json!({ "collect": true, "recommend": true, "train": false })));
    client.ingest(&[event("ada", "p0-M", "purchase"), event("ada", "p1-S", "dislike")]).unwrap();
    must(client.put("/v1/users/ada/blocks", &json!({ "item_ids": ["p2-L"] })));
    assert!(all_pages(&client, "ada").contains(&"p0-S".to_owned()), "without a declaration, sizes are separate items");

    // Display and hiding need no new model.
    declare_products(&cluster);
    check_display_and_hiding(&cluster);

    declare_products(&single_node);
    assert_eq!(train_on_products(&cluster), train_on_products(&single_node));
    drop(single_node);
    check_display_and_hiding(&cluster);
    check_best_variant(&client);
    check_new_size(&client);
    check_popularity(&client);
    check_product_ids_in_lists(&client);
    check_product_ids_in_events(&client);

    // The blocked item becomes a variant of another product.
    must(client.patch("/v1/items/p2-L", &json!({ "attributes": { "product": "p29" } })));
    eventually("the block follows the item", || {
        let products = distinct_products(&recommend(&client, json!({ "user_id": "ada", "n": 100 })));
        products == product_names(2..29)
    });

    // Some of these items are on a shard that is lost, and their siblings are not.
    cluster.nodes[2].kill().unwrap();
    let excluded: Vec<String> = (3..20).map(|product| format!("p{product}-S")).collect();
    let request = json!({ "item_ids": ["p3-S"], "exclude_ids": excluded, "n": 100, "deadline_ms": 5_000 });
    let response = client.recommend_with(request).unwrap();
    assert!(response["coverage"]["degraded"].to_string().contains("missing_shard"), "{response}");
    let ids = item_ids(&response);
    assert!(!ids.is_empty(), "{response}");
    for product in product_names(3..20) {
        assert!(!ids.iter().any(|id| id.starts_with(&format!("{product}-"))), "{product} is excluded: {ids:?}");
    }
}

/// Each shard has one replica, so that the gateway has to compare the fits of different nodes.
#[test]
fn the_variant_fits_the_page_the_cart_or_the_customer() {
    let options = TestClusterOptions { coordinators: 1, replication: 1, ..TestClusterOptions::default() };
    let cluster = TestCluster::start(&options).unwrap();
    let client = cluster.client(0);
    load_shop(&client);
    // These customers keep to size L, and buy only the first two products.
    let mut events = Vec::new();
    for user in 0..20 {
        events.extend(["p0-L", "p1-L"].map(|item| event(&format!("tall{user}"), item, "purchase")));
    }
    client.ingest(&events).unwrap();
    declare_products(&cluster);
    train_on_products(&cluster);

    for (mut request, size) in [
        (json!({ "item_ids": ["p0-L"] }), "-L"),
        (json!({ "list": "similar", "item_id": "p7-L" }), "-L"),
        (json!({ "user_id": "tall0" }), "-L"),
        (json!({ "user_id": "u0" }), "-M"),
        (json!({ "user_id": "u0", "item_id": "p7-L" }), "-L"),
        // The variant that stands for this product is p7-L, which the visitor has not chosen.
        (json!({ "list": "similar", "item_id": "p7" }), "-M"),
        (json!({ "user_id": "tall0", "filter": "size != \"L\"" }), "-M"),
    ] {
        request["n"] = json!(100);
        eventually(&format!("{request} shows the variants {size}"), || {
            let ids = recommend(&client, request.clone());
            !ids.is_empty() && ids.iter().all(|id| id.ends_with(size))
        });
    }

    client.ingest(&[event("ivy", "p9-S", "purchase")]).unwrap();
    let own_list = recommend(&client, json!({ "user_id": "ivy", "include_seen": true, "n": 100 }));
    assert!(own_list.contains(&"p9-S".to_owned()), "{own_list:?}");
}
