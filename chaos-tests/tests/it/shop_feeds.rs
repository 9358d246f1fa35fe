//! Imports shop feeds, analytics exports and whole catalogs into a cluster, and runs `docs/shop-feeds.md`.
//!
//! The rows are invented, in the form of real exports.

mod readings;
mod stores;

use crate::importing::run;
use crate::support::eventually;
use docent_chaos::client::item_ids;
use docent_chaos::docs::code_block;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};

const SHOPIFY_WITH_STOCK: &str = r#"Handle,Title,Body (HTML),Vendor,Type,Tags,Published,Option1 Name,Option1 Value,Variant SKU,Variant Inventory Qty,Variant Price,Image Src,Image Position,Status
linen-shirt,Linen shirt,<p>A light shirt.</p>,Northloom,Shirts,"Linen, Summer",true,Size,S,LS-S,4,39.00,shirt-1.jpg,1,active
linen-shirt,,,,,,,,M,LS-M,0,39.00,shirt-2.jpg,2,
linen-shirt,,,,,,,,,,,,shirt-3.jpg,3,
wool-cap,Wool cap,<p>A warm cap.</p>,Northloom,Hats,"Wool, Winter",true,Title,Default Title,WC-1,9,19.00,cap-1.jpg,1,active
wool-cap,,,,,,,,,,,,cap-2.jpg,2,
"#;
const SHOPIFY_WITH_DRAFT: &str = r#"Handle,Title,Body (HTML),Vendor,Product Category,Type,Tags,Published,Option1 Name,Option1 Value,Variant SKU,Variant Price,Image Src,Image Position,Status
linen-shirt,Linen shirt,<p>Light and plain.</p>,Northwind,Apparel & Accessories > Clothing,Shirts,"linen, summer",true,Size,S,,39.00,https://shop.example/1.jpg,1,active
linen-shirt,,,,,,,,,M,,41.00,,,
linen-shirt,,,,,,,,,,,,https://shop.example/2.jpg,2,
wool-hat,Wool hat,<p>Not for sale yet.</p>,Northwind,,Hats,wool,false,Title,Default Title,'1002,19.00,,,draft
"#;
const WOOCOMMERCE: &str = r#"ID,Type,SKU,Name,Published,"Visibility in catalog","In stock?","Regular price",Categories,Parent
11,variable,mug,Mug,1,visible,1,,"Kitchen > Cups, Gifts",
12,variation,mug-red,"Mug - Red",1,visible,backorder,9,,mug
13,simple,pan,Pan,-1,hidden,0,30,"Kitchen > Pots\, pans",
"#;
const MERCHANT: &str = "id\ttitle\tprice\tavailability\titem_group_id\tproduct_type\texpiration_date\tbrand
tent\tTent\t149.00 EUR\tin_stock\t\tOutdoor > Tents\t\tPeak
stove\tStove\t39.90 EUR\tout_of_stock\t\tOutdoor > Cooking\t\tPeak
mug\tMug\t9.90 EUR\tin_stock\t\tOutdoor > Cooking\t2026-01-01T00:00+0100\tPeak
spork\tSpork\t2.50 EUR\tin_stock\t\tOutdoor > Cooking\t\tPeak
";
const GA4: &str = r#"{"event_date":"20251201","event_timestamp":"1764576000000000","event_name":"session_start","user_pseudo_id":"111.222","user_id":null,"items":[]}
{"event_date":"20251201","event_timestamp":"1764576005000000","event_name":"view_item","user_pseudo_id":"111.222","items":[{"item_id":"tent","item_name":"Tent"}]}
{"event_date":"20251201","event_timestamp":"1764576090000000","event_name":"purchase","user_pseudo_id":"111.222","items":[{"item_id":"tent","quantity":"1"},{"item_id":"stove","quantity":"1"}]}
"#;
const GA4_WITH_UNSET_ITEM: &str = r#"{"event_date":"20240501","event_timestamp":"1714564800123456","event_name":"purchase","user_pseudo_id":"1001.2002","items":[{"item_id":"sku-1","price":9.5,"quantity":"1"},{"item_id":"(not set)"}]}"#;
const SESSIONS: &str = r#"{"session":7,"events":[{"aid":11,"ts":1764576005000,"type":"clicks"},{"aid":12,"ts":1764576006000,"type":"carts"}]}"#;

/// A small cluster, and the folder in which commands run.
struct Shop {
    cluster: TestCluster,
    dir: tempfile::TempDir,
}

impl Shop {
    fn options() -> TestClusterOptions {
        TestClusterOptions {
            nodes: 1,
            coordinators: 1,
            replication: 1,
            user_shards: 2,
            item_shards: 2,
            ..TestClusterOptions::default()
        }
    }

    fn start() -> Shop {
        Shop { cluster: TestCluster::start(&Shop::options()).unwrap(), dir: tempfile::tempdir().unwrap() }
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.path().join(name), text).unwrap();
    }

    /// Runs shell commands that must succeed, and checks that they print each of `expected`.
    #[track_caller]
    fn run(&self, commands: &str, expected: &[&str]) -> String {
        let printed = run(&self.cluster, self.dir.path(), commands, commands);
        for text in expected {
            assert!(printed.contains(text), "`{commands}` did not print {text:?}: {printed}");
        }
        printed
    }

    /// Runs a command that must fail with `exit_code` and print `message`.
    #[track_caller]
    fn run_failing(&self, command: &str, exit_code: u8, message: &str) {
        self.run(&format!("{command} || echo exit code $?"), &[&format!("exit code {exit_code}"), message]);
    }

    fn get(&self, path: &str) -> Value {
        let (status, body) = self.cluster.client(0).get(&format!("/v1/{path}")).unwrap();
        assert_eq!(status, 200, "{path}: {body}");
        body
    }

    /// Waits until the popular items that pass `filter`, which is encoded for a URL, are `expected` in any order.
    #[track_caller]
    fn assert_shown_with(&self, filter: &str, expected: &[&str]) {
        eventually(&format!("the shown items are {expected:?}"), || {
            let mut shown = item_ids(&self.get(&format!("popular?n=100{filter}")));
            shown.sort();
            shown == expected
        });
    }

    #[track_caller]
    fn assert_shown(&self, expected: &[&str]) {
        self.assert_shown_with("", expected);
    }
}

#[test]
fn the_exports_of_three_shop_systems_become_the_products_that_they_describe() {
    let shop = Shop::start();
    shop.write("feed.tsv", MERCHANT);
    shop.run("docent import items feed.tsv", &["Google Merchant feed"]);
    shop.assert_shown(&["spork", "stove", "tent"]);
    shop.assert_shown_with("&filter=price%3C20", &["spork"]);
    shop.assert_shown_with("&filter=not%20(price%3E20)", &["spork"]);
    shop.assert_shown_with("&filter=in_stock", &["spork", "tent"]);

    shop.write("products_export.csv", SHOPIFY_WITH_STOCK);
    shop.run("docent imports undo 1; docent import items products_export.csv --map item_id=Handle", &["Shopify"]);
    let shirt = shop.get("items/linen-shirt");
    assert_eq!([&shirt["title"], &shirt["attributes"]["vendor"]], ["Linen shirt", "Northloom"]);
    assert_eq!(shirt["categories"], json!(["Linen", "Summer"]));

    shop.write("woocommerce.csv", WOOCOMMERCE);
    shop.write("shopify.csv", SHOPIFY_WITH_DRAFT);
    shop.run("docent imports undo 2; docent import items woocommerce.csv", &["WooCommerce", "product_attribute"]);
    shop.run("docent import items shopify.csv --map item_id=Handle", &["status is draft"]);
    shop.assert_shown(&["11", "12", "linen-shirt"]);
    let [mug, variation, pan] = ["11", "12", "13"].map(|id| shop.get(&format!("items/{id}")));
    assert_eq!(mug["categories"], json!(["Kitchen > Cups", "Gifts"]));
    assert_eq!(mug["published"], Value::Null);
    assert_eq!(pan["categories"], json!(["Kitchen > Pots, pans"]));
    assert_eq!([&mug["attributes"]["product"], &variation["attributes"]["product"]], ["mug", "mug"]);
    let shirt = shop.get("items/linen-shirt");
    assert_eq!([&shirt["description"], &shirt["attributes"]["price"]], ["Light and plain.", "39.00"]);
    assert_eq!(shirt["categories"], json!(["Apparel & Accessories > Clothing", "linen", "summer"]));

    // A file that does not give the status must not publish a draft, but a later export does.
    shop.write("titles.csv", "item_id,title\n13,Frying pan\n");
    shop.write("published.csv", &SHOPIFY_WITH_DRAFT.replace("false", "true").replace("draft", "active"));
    shop.run("docent import items titles.csv published.csv", &[]);
    shop.assert_shown(&["11", "12", "linen-shirt", "wool-hat"]);
}

#[test]
fn a_whole_catalog_hides_what_it_lacks_until_a_later_file_has_it() {
    let shop = Shop::start();
    shop.write("monday.csv", "item_id,title,available_from\nlamp,Lamp,\nbulb,Bulb,2020-01-01\n");
    shop.write("tuesday.csv", "item_id,title\nlamp,Lamp\n");
    shop.run("docent import items monday.csv; docent import items tuesday.csv", &[]);
    let events = ["(not set)", "bulb"].map(|item| json!({ "user_id": "ada", "item_id": item }));
    shop.cluster.client(0).ingest(&events).unwrap();
    let everything = ["(not set)", "bulb", "lamp"];
    shop.assert_shown(&everything);
    let bulb = shop.get("items/bulb");

    shop.run("docent import items tuesday.csv --whole-catalog --dry-run", &["hides 2 of 3 shown items"]);
    assert_eq!(shop.get("items/bulb")["expires_at"], Value::Null);
    shop.run("docent import items tuesday.csv --whole-catalog --replace", &["this was import 3"]);
    shop.assert_shown(&["lamp"]);
    shop.run("docent imports undo 3", &[]);
    shop.assert_shown(&everything);
    for field in ["title", "available_from", "expires_at"] {
        assert_eq!(shop.get("items/bulb")[field], bulb[field]);
    }

    shop.write("stock.csv", "item_id,in_stock\nbulb,false\n");
    shop.run("docent import items tuesday.csv --whole-catalog; docent import items stock.csv", &[]);
    assert_ne!(shop.get("items/bulb")["expires_at"], Value::Null, "a stock file must not bring an item back");
    shop.run("docent import items monday.csv", &[]);
    shop.assert_shown(&["bulb", "lamp"]);
    shop.run("docent users events ada", &["bulb"]);

    shop.write("ids.csv", "item_id\nlamp\nbulb\n");
    shop.run("docent import items tuesday.csv --whole-catalog", &[]);
    shop.assert_shown(&["lamp"]);
    shop.run("docent import items ids.csv --whole-catalog", &["brings back 1 item"]);
    shop.assert_shown(&["bulb", "lamp"]);

    // None of these files may change anything, so the lamp keeps its title.
    shop.write("other.csv", "item_id,title\nsofa,Sofa\n");
    shop.run_failing("docent import items other.csv --whole-catalog", 2, "most of the catalog: 2 of 2 items");
    shop.write("cut.csv", "item_id,title\nlamp,La");
    shop.run_failing("docent import items cut.csv --whole-catalog", 2, "cut short");
    shop.write("cut.xml", "<rss><item><id>lamp</id><title>La</title></item><item><id>bu");
    shop.run_failing("docent import items cut.xml --whole-catalog --confirm-hiding", 1, "cut short");
    shop.write("broken.csv", "item_id,title\nlamp,La\nbulb,Bulb,40 W\n");
    shop.run_failing("docent import items broken.csv --whole-catalog --max-errors 9", 4, "cannot tell");
    assert_eq!(shop.get("items/lamp")["title"], "Lamp");
    shop.assert_shown(&["bulb", "lamp"]);

    shop.write("bad-date.csv", "item_id,published\nlamp,\nbulb,soon\n");
    shop.run("docent import items bad-date.csv --whole-catalog --max-errors 1", &["hides 0 of 2"]);
    shop.run("docent import items other.csv --whole-catalog --confirm-hiding", &[]);
    shop.assert_shown(&["sofa"]);
}

#[test]
fn a_list_inside_a_record_gives_one_event_for_each_element_however_often_it_is_imported() {
    let shop = Shop::start();
    shop.write("ga4.jsonl", GA4);
    shop.write("sessions.jsonl", SESSIONS);
    shop.write("events.jsonl", GA4_WITH_UNSET_ITEM);
    let ga4_map = "--map user_id=user_pseudo_id,item_id=items.item_id,type=event_name";
    let session_map = "--map user_id=session,item_id=events.aid,type=events.type,timestamp=events.ts";
    shop.run(&format!("docent import jsonl ga4.jsonl {ga4_map} --max-errors 1"), &["1 line: the event has no items"]);
    shop.run(&format!("docent import jsonl sessions.jsonl {session_map}"), &[]);
    shop.run("docent import jsonl ga4.jsonl", &["events ┆ 0 ┆ 3 ┆"]);
    let counts =
        shop.run("docent users events 111.222 2>/dev/null | wc -l; docent users events 7 2>/dev/null | wc -l", &[]);
    assert_eq!(counts, "3 2");

    let expected = ["item sku-1, purchase 9.5", "events ┆ 1 ┆", "1 line: an item whose id is (not set) is left out"];
    shop.run(&format!("docent import jsonl events.jsonl --dry-run {ga4_map}"), &expected);
}

#[test]
fn the_guide_to_shop_feeds_works_as_written() {
    let shop = Shop::start();
    let run_block =
        |name: &str, expected: &[&str]| shop.run(&code_block("docs/shop-feeds.md", name).unwrap(), expected);
    run_block("catalog", &["read as a Shopify product export"]);
    shop.assert_shown_with("&filter=in_stock%20and%20price%3C50", &["shirt"]);
    run_block("variants", &["product_attribute"]);
    run_block("whole", &["hides 1 of 3 shown items"]);
    shop.assert_shown(&["scarf", "shirt"]);
    run_block("ga4", &["merges ┆ 1 ┆"]);
    shop.run("docent users events ada", &["scarf", "shirt", "82"]);

    // Importing the old export again must not bring back a person who was erased, nor the visitor's history.
    shop.run("docent users erase ada", &[]);
    shop.run("docent import jsonl events.jsonl --merge-visitors", &["the account was erased"]);
    assert_eq!(shop.cluster.client(0).get("/v1/users/ada").unwrap().0, 404);
}

const WOOCOMMERCE_WITH_SHORT_ROW: &str =
    "ID,Type,Name,Published,In stock?,Regular price,Categories,Attribute 1 name,Attribute 1 value(s)
1,simple,Rake,1,1,12,Garden
2,simple,Almanac,1,1,8,Gardening books,Cover,Soft
";
const MAGENTO: &str = r#"sku,store_view_code,categories,name,product_online,visibility,price,qty,is_in_stock
hose,,"Default Category/Garden/Watering/Hoses,Default Category/Offers/Spring",Hose,1,"Catalog, Search",25.0000,3,1
hose,fr,,Tuyau,,,,,
"#;

#[test]
fn short_rows_and_store_views_give_a_catalog_that_filters_by_department() {
    let shop = Shop::start();
    shop.write("woocommerce.csv", WOOCOMMERCE_WITH_SHORT_ROW);
    shop.write("magento.csv", MAGENTO);
    shop.run("docent import items woocommerce.csv magento.csv", &["shorter than the header", "further store view"]);
    shop.assert_shown_with("&filter=in_stock%20and%20price%3C30", &["1", "2", "hose"]);
    assert_eq!(shop.get("items/hose")["categories"], json!(["Garden > Watering > Hoses", "Offers > Spring"]));
    shop.assert_shown_with("&filter=category%20under%20%22Garden%22", &["1", "hose"]);
    shop.assert_shown_with("&filter=category%3D%3D%22Garden%22", &["1"]);
}

const CHANGE_RECORDS: &str = r#"{"op":"r","before":null,"after":{"id":1,"name":"Vase","size":{"height":20}}}
{"op":"c","before":null,"after":{"id":2,"name":"Bowl","available_from":"2020-01-01"}}
{"op":"u","before":null,"after":{"id":1,"name":"Vase","size":{"height":25}}}
{"op":"d","before":{"id":2},"after":null}
"#;

#[test]
fn a_deleted_row_is_hidden_until_it_is_inserted_again() {
    let shop = Shop::start();
    shop.write("changes.jsonl", CHANGE_RECORDS);
    shop.run("docent import items changes.jsonl", &["left the catalog"]);
    shop.assert_shown(&["1"]);
    shop.assert_shown_with("&filter=size.height%3D%3D25", &["1"]);

    shop.write("insert.jsonl", CHANGE_RECORDS.lines().nth(1).unwrap());
    shop.run("docent import items insert.jsonl", &[]);
    shop.assert_shown(&["1", "2"]);
}

#[test]
fn a_spreadsheet_keeps_the_names_of_its_collection_and_hides_its_drafts() {
    let shop = Shop::start();
    shop.write("earlier.jsonl", r#"{"item_id":"jug","title":"Jug","attributes":{"Price":3,"In Stock":true}}"#);
    shop.write(
        "sheet.csv",
        "SKU,Name,price,inStock,Image URL,Status\ncup,Cup,$5,yes,c.jpg,Active\npan,Pan,$7,no,,Draft\n",
    );
    shop.run("docent import items earlier.jsonl && docent import sheet.csv", &["Status is Draft"]);
    shop.assert_shown_with("&filter=Price%3C10", &["cup", "jug"]);

    crate::uploads::upload(&shop.cluster.client(0), "stock.csv", "sku,qty,status\ncup,0,active\npan,2,active\n");
    shop.assert_shown_with("&filter=Price%3C10", &["cup", "jug", "pan"]);
    let expected = json!({
        "In Stock": "false", "Price": "5", "Price_currency": "$", "image": "c.jpg", "status": "active", "stock": "0"
    });
    assert_eq!(shop.get("items/cup")["attributes"], expected);
}
