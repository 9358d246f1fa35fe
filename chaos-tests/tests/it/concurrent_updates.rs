//! Tests concurrent updates of the same user or item: every acknowledged change must be retained.

use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};

#[test]
fn blocks_consent_and_attributes_that_are_changed_at_once_are_all_kept() {
    let cluster = TestCluster::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap();
    let tool = |arguments: &[&str]| drop(cluster.run_cli(arguments).unwrap());
    let patch = |node: usize, change: Value| {
        let (status, body) = cluster.client(node).patch("/v1/users/pb", &change).unwrap();
        assert_eq!(status, 200, "{body}");
    };
    std::thread::scope(|scope| {
        for number in 0..6 {
            let item = format!("i{number}");
            let key = format!("k{number}");
            scope.spawn(move || tool(&["users", "block", "pb", &item]));
            scope.spawn(move || {
                patch(number % 3, json!({ "attributes": { key: "v" }, "block": [format!("j{number}")] }))
            });
        }
        scope.spawn(|| tool(&["users", "consent", "pb", "--train", "off"]));
        scope.spawn(|| tool(&["users", "consent", "pb", "--recommend", "off"]));
    });
    let user = cluster.client(0).get("/v1/users/pb").unwrap().1;
    assert_eq!(user["blocks"].as_array().unwrap().len(), 12, "{user}");
    assert_eq!(user["attributes"].as_object().unwrap().len(), 6, "{user}");
    assert_eq!(user["consent"], json!({ "collect": true, "recommend": false, "train": false }));
    patch(1, json!({ "attributes": { "k1": null }, "unblock": ["i1", "j1", "nothing"] }));
    let user = cluster.client(2).get("/v1/users/pb").unwrap().1;
    assert_eq!(
        (user["blocks"].as_array().unwrap().len(), user["attributes"].as_object().unwrap().len()),
        (10, 5),
        "{user}"
    );
    let many: Vec<String> = (0..9_999).map(|number| format!("m{number}")).collect();
    let (status, body) = cluster.client(0).patch("/v1/users/pb", &json!({ "block": many })).unwrap();
    assert_eq!((status, body["error"]["field"].as_str()), (400, Some("blocks")), "{body}");
}

#[test]
fn prices_and_stocks_that_are_changed_at_once_are_all_kept_and_what_get_says_put_takes() {
    let cluster = TestCluster::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap();
    let client = cluster.client(0);
    let item = json!({ "title": "Kettle", "categories": ["kitchen"], "published": "2020-05-01T00:00:00Z" });
    assert_eq!(client.put("/v1/items/kettle", &item).unwrap().0, 200);
    std::thread::scope(|scope| {
        for number in 0..12 {
            let client = cluster.client(number % 3);
            let key = format!("k{number}");
            let change =
                json!({ "items": [{ "item_id": "kettle", "attributes": { key: "v" } }, { "item_id": "gone" }] });
            scope.spawn(move || {
                assert_eq!(client.patch("/v1/items", &change).unwrap(), (200, json!({ "missing": ["gone"] })));
            });
        }
    });
    let change = json!({ "description": "1.7 l", "categories": null, "attributes": { "k1": null } });
    assert_eq!(client.patch("/v1/items/kettle", &change).unwrap().0, 200);
    let kept = client.get("/v1/items/kettle").unwrap().1;
    assert_eq!(
        (&kept["title"], &kept["description"], &kept["categories"]),
        (&json!("Kettle"), &json!("1.7 l"), &json!([]))
    );
    assert_eq!((kept["attributes"].as_object().unwrap().len(), &kept["published"]), (11, &item["published"]), "{kept}");
    assert_eq!(client.patch("/v1/items/gone", &change).unwrap().0, 404);
    let refused = client.patch("/v1/items/kettle", &json!({ "categories": [""] })).unwrap();
    assert_eq!((refused.0, refused.1["error"]["field"].as_str()), (400, Some("categories")), "{}", refused.1);
    assert_eq!(client.put("/v1/items/kettle", &kept).unwrap().0, 200);
    assert_eq!(client.get("/v1/items/kettle").unwrap().1, kept);

    let change = json!({ "attributes": { "city": "Bonn" }, "block": ["i7"], "consent": { "train": false } });
    assert_eq!(client.patch("/v1/users/u", &change).unwrap().0, 200);
    let kept = client.get("/v1/users/u").unwrap().1;
    assert_eq!(client.put("/v1/users/u", &kept).unwrap().0, 200);
    assert_eq!(client.get("/v1/users/u").unwrap().1, kept);
    let (status, body) = client.put("/v1/users/v", &kept).unwrap();
    assert_eq!((status, body["error"]["field"].as_str()), (400, Some("user_id")), "{body}");
}

/// Guards against the lost update described in braze-inc/braze-docs pull 7981 and pass-culture/pass-culture-main pull
/// 1656 on GitHub, where one of two concurrent changes to a record overwrites the other.
#[test]
fn whoever_changes_one_thing_leaves_what_another_changed() {
    let cluster = TestCluster::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap();
    let shirt = json!({ "title": "Shirt", "attributes": { "colour": "green", "size": "L", "stock": "3" } });
    assert_eq!(cluster.client(0).put("/v1/items/shirt", &shirt).unwrap().0, 200);
    let changes = [
        json!({ "attributes": { "colour": "red" } }),
        json!({ "attributes": { "size": "M" } }),
        json!({ "title": "T-shirt" }),
    ];
    std::thread::scope(|scope| {
        for (node, change) in changes.iter().enumerate() {
            let client = cluster.client(node);
            scope.spawn(move || assert_eq!(client.patch("/v1/items/shirt", change).unwrap().0, 200));
        }
    });
    let kept = cluster.client(0).get("/v1/items/shirt").unwrap().1;
    assert_eq!(kept["attributes"], json!({ "colour": "red", "size": "M", "stock": "3" }));
    assert_eq!(kept["title"], "T-shirt");
}

#[test]
fn of_two_who_save_the_same_page_the_second_is_told() {
    let cluster = TestCluster::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap();
    let anna = cluster.client(0);
    let berta = cluster.client(1);
    for path in ["/v1/items/lamp", "/v1/users/customer"] {
        assert_eq!(anna.put(path, &json!({ "attributes": { "colour": "red", "size": "L" } })).unwrap().0, 200);
        let mut page = anna.get(path).unwrap().1;
        let seen = anna.etag(path).unwrap();
        assert_eq!(berta.etag(path).unwrap(), seen);
        page["attributes"] = json!({ "colour": "blue" });
        assert_eq!(anna.put_if_match(path, &seen, &page).unwrap().0, 200, "{path}");
        let (status, refused) = berta.put_if_match(path, &seen, &json!({ "attributes": {} })).unwrap();
        assert_eq!((status, &refused["error"]["kind"]), (412, &json!("conflict")), "{path}: {refused}");
        assert_eq!(berta.get(path).unwrap().1["attributes"], json!({ "colour": "blue" }), "{path}");
        assert_eq!(berta.put_if_match(path, &berta.etag(path).unwrap(), &json!({ "attributes": {} })).unwrap().0, 200);
        assert_eq!(anna.get(path).unwrap().1["attributes"], json!({}));
    }
    let (status, refused) = anna.put_if_match("/v1/items", "\"0123456789abcdef\"", &json!({ "items": [] })).unwrap();
    assert_eq!((status, &refused["error"]["field"]), (400, &json!("if-match")), "where nobody heeds it: {refused}");
}
