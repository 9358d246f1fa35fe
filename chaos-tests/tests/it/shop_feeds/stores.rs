//! Tests stock and prices that differ by store.

use super::Shop;
use crate::support::{eventually, must};
use crate::uploads::upload;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::json;

const INVENTORY: &str = "store_code\tid\tavailability\tprice
north\tlamp\tin_stock\t20.00 EUR
north\tbulb\tout_of_stock\t3.00 EUR
south\tlamp\tout_of_stock\t22.00 EUR
south\tbulb\tin_stock\t
";
const CATALOG: &str = "item_id,title,price,in_stock,family
lamp,Lamp,25,true,light
bulb,Bulb,4,true,light
rug,Rug,9,true,floor
";
const CHANGE_RECORDS: &str = r#"{"op":"u","after":{"id":"bulb","shop":"north","qty":2}}
{"op":"d","before":{"id":"lamp","shop":"north"},"after":null}
"#;

impl Shop {
    /// Waits until the popular items for a query string are `expected`, each written as its id and its price.
    #[track_caller]
    fn assert_offers(&self, query: &str, expected: &[&str]) {
        eventually(&format!("{query} offers {expected:?}"), || {
            let (status, list) = self.cluster.client(0).get(&format!("/v1/popular?{query}")).unwrap();
            let mut offers = Vec::new();
            for entry in list["items"].as_array().into_iter().flatten() {
                offers.push(format!("{} {}", entry["id"], entry["item"]["attributes"]["price"]).replace('"', ""));
            }
            offers.sort();
            status == 200 && offers == expected
        });
    }
}

#[test]
fn a_row_changes_only_its_store_and_a_request_sees_only_that_store() {
    let shop = Shop::start();
    let client = shop.cluster.client(0);
    shop.write("inventory.tsv", INVENTORY);
    shop.run("docent import items inventory.tsv", &["several stores"]);
    shop.assert_shown_with("&filter=in_stock%20and%20store_code%3D%3D%22north%22", &["lamp"]);
    shop.assert_shown_with("&filter=in_stock%20and%20store_code%3D%3D%22south%22", &["bulb"]);

    // The catalog leaves the stores alone, and supplies what a row lacks.
    shop.write("catalog.csv", CATALOG);
    shop.run("docent import items catalog.csv --replace --whole-catalog", &[]);
    shop.run_failing("docent import items inventory.tsv --whole-catalog", 2, "not a whole catalog");
    shop.assert_offers("filter=in_stock", &["bulb 4", "lamp 25", "rug 9"]);
    shop.assert_offers("store=north&filter=price%3C21", &["bulb 3.00", "lamp 20.00"]);
    shop.assert_offers("store=south&filter=price%3C21", &["bulb 4"]);
    shop.run("docent popular --store nroth", &["the store nroth lists no item"]);
    shop.run(r#"docent popular --filter 'store_code == "north" or price < 1'"#, &["no store is selected"]);
    must(client.put("/v1/users/ada", &json!({"attributes": {"store": "south"}})));
    shop.run("docent explain ada lamp --filter 'store_code == user.store and in_stock'", &["it fails in_stock"]);

    shop.assert_offers("store=north&filter=in_stock", &["lamp 20.00"]);
    shop.write("changes.jsonl", CHANGE_RECORDS);
    shop.run("docent import items changes.jsonl --map attributes.store_code=shop", &[]);
    shop.assert_offers("store=north&filter=in_stock", &["bulb 3.00"]);
    shop.assert_offers("store=south", &["bulb 4", "lamp 22.00"]);

    // An undo keeps what was written since.
    must(client.patch("/v1/items/bulb", &json!({"store_code": "north", "attributes": {"price": 2}})));
    shop.run("docent imports undo 3", &[]);
    shop.assert_offers("store=north", &["bulb 2", "lamp 20.00"]);
    shop.assert_offers("store=north&filter=in_stock", &["lamp 20.00"]);
    for invalid in [
        json!({"store_code": "north", "title": "Birne"}),
        json!({"store_code": "north", "attributes": {"note": "x".repeat(1_024)}}),
        json!({"store_code": ""}),
    ] {
        assert_eq!(client.patch("/v1/items/bulb", &invalid).unwrap().0, 400, "{invalid}");
    }

    // A store's line adds nothing to the catalog.
    shop.write("pallets.csv", "item_id,store_code,quantity\nrug,east,3\npallet,east,0\n");
    shop.run_failing("docent import items pallets.csv", 4, "the catalog has no such item");
    shop.assert_offers("store=east", &["rug 9"]);
    shop.assert_shown(&["bulb", "lamp", "rug"]);

    // A product is shown as the variant that the store has.
    shop.run(r#"(echo 'product_attribute = "family"'; docent schema show) > s.toml; docent schema apply s.toml"#, &[]);
    shop.assert_offers("store=north&filter=in_stock", &["lamp 20.00"]);
    shop.assert_offers("store=south&filter=in_stock", &["bulb 4"]);

    must(client.delete("/v1/items/lamp"));
    must(client.put("/v1/items/lamp", &json!({"attributes": {"in_stock": true}})));
    shop.assert_offers("store=north&filter=in_stock", &[]);
}

#[test]
fn thousands_of_uploaded_stores_survive_a_split_a_crash_a_backup_and_an_export() {
    let cluster = TestCluster::start(&TestClusterOptions { nodes: 3, replication: 3, ..Shop::options() }).unwrap();
    let mut shop = Shop { cluster, dir: tempfile::tempdir().unwrap() };
    let rows: String = (0..2_000).map(|store| format!("{store:04},lamp,1,{store}\n{store:04},bulb,0,3\n")).collect();
    upload(&shop.cluster.client(0), "stock.csv", &format!("store,sku,qty,price\n{rows}"));
    let assert_complete = |shop: &Shop| {
        shop.assert_offers("store=0007&filter=in_stock", &["lamp 7"]);
        shop.assert_offers("store=1999", &["bulb 3", "lamp 1999"]);
    };
    shop.run("docent shards split items --wait", &[]);
    assert_complete(&shop);
    shop.cluster.kill_all_and_restart().unwrap();
    assert_complete(&shop);

    shop.run("docent verify; docent backup create backups --name b; docent export all --out export", &[]);
    let source = shop.dir.path().display();
    for command in [format!("docent backup restore {source}/backups/b"), format!("docent import all {source}/export")] {
        let cluster = shop.cluster.start_another(&TestClusterOptions { item_shards: 4, ..Shop::options() }).unwrap();
        let copy = Shop { cluster, dir: tempfile::tempdir().unwrap() };
        copy.run(&command, &[]);
        assert_complete(&copy);
        copy.run(&format!("docent export stores | sort | cmp - <(sort {source}/export/stores.jsonl)"), &[]);
    }

    // An item stays for as long as any import has a row for it.
    shop.write("more.csv", "store_code,id,price,aisle\nwest,lamp,5,B\n");
    shop.run("docent import items more.csv; docent imports undo 1; docent export stores", &["wrote 1 line"]);
    shop.assert_offers("store=west", &["lamp 5"]);
    shop.run("docent imports undo 2; docent export stores", &["wrote 0 lines"]);
    shop.assert_shown(&[]);
}
