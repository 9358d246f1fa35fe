//! Tests concurrent updates of the same user or item: every acknowledged change must be retained.

use crate::support::start_cluster;
use serde_json::{Value, json};

#[test]
fn concurrent_changes_to_blocks_consent_and_attributes_are_all_kept() {
    let cluster = start_cluster();
    let run_cli = |arguments: &[&str]| drop(cluster.run_cli(arguments).unwrap());
    let patch = |node: usize, change: Value| {
        let (status, body) = cluster.client(node).patch("/v1/users/pb", &change).unwrap();
        assert_eq!(status, 200, "{body}");
    };
    std::thread::scope(|scope| {
        for number in 0..6 {
            let item = format!("i{number}");
            let key = format!("k{number}");
            scope.spawn(move || run_cli(&["users", "block", "pb", &item]));
            scope.spawn(move || {
                patch(number % 3, json!({ "attributes": { key: "v" }, "block": [format!("j{number}")] }))
            });
        }
        scope.spawn(|| run_cli(&["users", "consent", "pb", "--train", "off"]));
        scope.spawn(|| run_cli(&["users", "consent", "pb", "--recommend", "off"]));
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
fn concurrent_item_changes_are_all_kept_and_put_accepts_what_get_returns() {
    let cluster = start_cluster();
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
    let stored = client.get("/v1/items/kettle").unwrap().1;
    assert_eq!(
        (&stored["title"], &stored["description"], &stored["categories"]),
        (&json!("Kettle"), &json!("1.7 l"), &json!([]))
    );
    assert_eq!(
        (stored["attributes"].as_object().unwrap().len(), &stored["published"]),
        (11, &item["published"]),
        "{stored}"
    );
    assert_eq!(client.patch("/v1/items/gone", &change).unwrap().0, 404);
    let (status, body) = client.patch("/v1/items/kettle", &json!({ "categories": [""] })).unwrap();
    assert_eq!((status, body["error"]["field"].as_str()), (400, Some("categories")), "{body}");
    assert_eq!(client.put("/v1/items/kettle", &stored).unwrap().0, 200);
    assert_eq!(client.get("/v1/items/kettle").unwrap().1, stored);

    let change = json!({ "attributes": { "city": "Bonn" }, "block": ["i7"], "consent": { "train": false } });
    assert_eq!(client.patch("/v1/users/u", &change).unwrap().0, 200);
    let stored = client.get("/v1/users/u").unwrap().1;
    assert_eq!(client.put("/v1/users/u", &stored).unwrap().0, 200);
    assert_eq!(client.get("/v1/users/u").unwrap().1, stored);
    let (status, body) = client.put("/v1/users/v", &stored).unwrap();
    assert_eq!((status, body["error"]["field"].as_str()), (400, Some("user_id")), "{body}");
}

/// Guards against the lost update described in braze-inc/braze-docs pull 7981 and pass-culture/pass-culture-main pull
/// 1656 on GitHub, where one of two concurrent changes to a record overwrites the other.
#[test]
fn concurrent_patches_of_different_fields_do_not_overwrite_each_other() {
    let cluster = start_cluster();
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
    let stored = cluster.client(0).get("/v1/items/shirt").unwrap().1;
    assert_eq!(stored["attributes"], json!({ "colour": "red", "size": "M", "stock": "3" }));
    assert_eq!(stored["title"], "T-shirt");
}

#[test]
fn a_put_with_a_stale_etag_is_rejected() {
    let cluster = start_cluster();
    let anna = cluster.client(0);
    let berta = cluster.client(1);
    for path in ["/v1/items/lamp", "/v1/users/customer"] {
        assert_eq!(anna.put(path, &json!({ "attributes": { "colour": "red", "size": "L" } })).unwrap().0, 200);
        let mut record = anna.get(path).unwrap().1;
        let etag = anna.etag(path).unwrap();
        assert_eq!(berta.etag(path).unwrap(), etag);
        record["attributes"] = json!({ "colour": "blue" });
        assert_eq!(anna.put_if_match(path, &etag, &record).unwrap().0, 200, "{path}");
        let (status, body) = berta.put_if_match(path, &etag, &json!({ "attributes": {} })).unwrap();
        assert_eq!((status, &body["error"]["kind"]), (412, &json!("conflict")), "{path}: {body}");
        assert_eq!(berta.get(path).unwrap().1["attributes"], json!({ "colour": "blue" }), "{path}");
        assert_eq!(berta.put_if_match(path, &berta.etag(path).unwrap(), &json!({ "attributes": {} })).unwrap().0, 200);
        assert_eq!(anna.get(path).unwrap().1["attributes"], json!({}));
    }
    let (status, body) = anna.put_if_match("/v1/items", "\"0123456789abcdef\"", &json!({ "items": [] })).unwrap();
    assert_eq!(
        (status, &body["error"]["field"]),
        (400, &json!("if-match")),
        "a route without ETags must reject If-Match: {body}"
    );
}
