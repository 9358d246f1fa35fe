//! Tests that imports of items and users change only what their files mention, keep the meaning of values, and can be
//! undone.

use crate::importing::run;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::json;

const FILES: [(&str, &str); 6] = [
    ("products.csv", "item_id,title,categories,price,in_stock\nlamp,Lamp,light,20,true\nbulb,Bulb,light,3,false\n"),
    ("stock.csv", "item_id,in_stock\nlamp,False\nbulb,True\nnew,True\n"),
    (
        "feed.tsv",
        "id\tprice\tproduct_type\texpiration_date\n\
         tent\t149.00 EUR\tTents\t\nmug\t9.90 EUR\tCooking\t2020-01-01T00:00+0100\nspork\t2.50 EUR\tCooking\t\n",
    ),
    ("users.csv", "user_id,city,tier\nada,Bonn,gold\n"),
    ("ages.jsonl", r#"{"user_id":"ada","age":36,"tier":null}"#),
    ("raw.jsonl", r#"{"item_id":"raw","attributes":{"price":"2.50 EUR","sale":"True","empty":""}}"#),
];

#[test]
fn an_import_changes_only_its_columns_and_can_be_undone() {
    let options = TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 2,
        ..TestClusterOptions::default()
    };
    let cluster = TestCluster::start(&options).unwrap();
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in FILES {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let docent = |commands: &str| run(&cluster, dir.path(), commands, commands);
    let get = |path: &str| cluster.client(0).get(&format!("/v1/{path}")).unwrap();

    docent("docent import items products.csv");
    let original = get("items/bulb").1;
    docent("docent import items stock.csv");
    let updated = get("items/bulb").1;
    assert_eq!(updated["title"], "Bulb");
    assert_eq!(updated["attributes"], json!({ "price": "3", "in_stock": "true" }));

    docent("docent imports undo 2");
    assert_eq!(get("items/bulb").1, original);
    assert_eq!(get("items/new").0, 404);

    let printed = docent("docent import items stock.csv --replace");
    assert!(printed.contains("2 lines: replacing records removed stored values"), "{printed}");
    assert_eq!(get("items/bulb").1["attributes"], json!({ "in_stock": "true" }));
    assert_eq!(get("items/new").0, 200);
    docent("docent import items stock.csv --undo");
    assert_eq!(get("items/bulb").1, original);

    let cheap = docent("docent import items feed.tsv >&2; docent popular --filter 'price < 10'");
    assert!(cheap.contains("spork") && !cheap.contains("mug"), "{cheap}");
    assert_eq!(get("items/tent").1["attributes"], json!({ "price": "149.00", "price_currency": "EUR" }));

    docent("docent import users users.csv ages.jsonl");
    assert_eq!(get("users/ada").1["attributes"], json!({ "city": "Bonn", "age": "36" }));

    // A shard splits an update of large items into several commands. No line may be lost, and a rejected line must be
    // reported with its original number.
    let description = "x".repeat(16_000);
    let large: String = (0..700).map(|number| format!("large{number},{description},2020-01-01\n")).collect();
    let expiry: String = (0..700).map(|number| format!("large{number},{}-01-01\n", 2719 - number)).collect();
    std::fs::write(dir.path().join("large.csv"), format!("id,description,available_from\n{large}")).unwrap();
    std::fs::write(dir.path().join("expiry.csv"), format!("id,expires_at\n{expiry}")).unwrap();
    let printed = docent("docent import items large.csv; docent import items expiry.csv --max-errors 1");
    assert!(printed.contains("expiry.csv:701: expires_at"), "{printed}");
    let printed = docent("docent import items expiry.csv --undo; docent import items large.csv --undo");
    assert!(printed.contains("items ┆ 699 ┆") && printed.contains("700 lines: the import had created"), "{printed}");

    // This export has an empty events file. Importing an export converts no values, and replaces whole records.
    docent("docent import items raw.jsonl; docent export all --out before; docent import items stock.csv");
    docent("docent items delete new; docent import all before; docent export all --out after");
    // The tombstone of `new` was that of an undo, and is now that of a deletion.
    docent(r#"diff -r --ignore-matching-lines='"new".*"is_undone_import"' before after"#);
    assert_eq!(get("items/raw").1["attributes"], json!({ "price": "2.50 EUR", "sale": "True", "empty": "" }));
}
