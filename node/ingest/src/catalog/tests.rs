//! Tests of what every catalog gets, each as a table and as JSON Lines.

use super::*;
use crate::entities::{EntityReadOptions, open_items};
use crate::feeds::{self, FeedFormat, FeedOptions};
use crate::stream::{EntityStreamReader, StreamFormat, StreamMessage, StreamReader};
use crate::test_support::{event_defaults, owned_pairs, read_rows, temp_input};
use crate::upload::UploadRows;
use crate::upload::tests::upload;
use docent_api::uploads::UploadFormat;
use docent_types::schema::attribute::AttributeType;
use serde_json::{Value, json};
use std::collections::BTreeMap;

fn collection(attributes: &[(&str, &str)]) -> EntityReadOptions {
    let mut options = EntityReadOptions::default();
    options.collection.add_sample([&BTreeMap::from_iter(owned_pairs(attributes))].into_iter());
    options
}

fn read_text(text: &str, format: UploadFormat, options: &EntityReadOptions) -> Vec<EntityUpdate<Item>> {
    let (_dir, input) = temp_input(text);
    read_rows(&mut open_items(input, format, options).unwrap()).into_iter().map(|row| row.record.unwrap()).collect()
}

/// Reads rows whose cells `^` separates, with ids added, and checks that both formats give the same updates.
fn read_with(header: &str, rows: &[&str], options: &EntityReadOptions) -> Vec<EntityUpdate<Item>> {
    let names: Vec<&str> = ["id"].into_iter().chain(header.split('^')).collect();
    let mut table = csv::Writer::from_writer(Vec::new());
    let mut objects = String::new();
    table.write_record(&names).unwrap();
    for (number, row) in rows.iter().enumerate() {
        let row = format!("i{number}^{row}");
        table.write_record(row.split('^')).unwrap();
        objects += &format!("{}\n", serde_json::json!(BTreeMap::from_iter(names.iter().zip(row.split('^')))));
    }
    let updates = read_text(&String::from_utf8(table.into_inner().unwrap()).unwrap(), UploadFormat::Csv, options);
    assert_eq!(updates, read_text(&objects, UploadFormat::Jsonl, options));
    updates
}

fn read(header: &str, rows: &[&str]) -> Vec<EntityUpdate<Item>> {
    read_with(header, rows, &EntityReadOptions::default())
}

fn attributes(update: &EntityUpdate<Item>) -> String {
    let pairs = update.record.attributes.iter().map(|(name, value)| format!("{name}={value}"));
    pairs.collect::<Vec<_>>().join(" ")
}

#[test]
fn usual_columns_get_the_usual_names_and_values_in_any_spelling() {
    for (header, row, expected) in [
        ("Price^In Stock^Image URL^URL^Fit", "5^yes^a.jpg^/a^S", "Fit=S image=a.jpg in_stock=true link=/a price=5"),
        ("unitPrice^inStock^imageUrl^BRAND", "5^Out of stock^a.jpg^N", "brand=N image=a.jpg in_stock=false price=5"),
        ("Price (EUR)^Price Per Kilo^Qty", "5^50^0", "Price Per Kilo=50 in_stock=false price=5 stock=0"),
        ("Availability", "https://schema.org/PreOrder", "availability=preorder in_stock=true"),
        ("In Stock", "12", "in_stock=true stock=12"),
        ("Stock", "no", "in_stock=false"),
        ("Sold Out", "yes", "Sold Out=yes in_stock=false"),
        ("Quantity^Available", "500 g^2026-01-01", "Available=2026-01-01 Quantity=500 g"),
        ("Genre^Tags^Images", "Jazz^a, b^1.jpg, 2.jpg", "image=1.jpg images=1.jpg, 2.jpg tags=a|b"),
        ("Name^Regular Price^Sale Price", "Jug^9^7", "price=7 regular_price=9 sale_price=7"),
    ] {
        assert_eq!(attributes(&read(header, &[row])[0]), expected);
    }
    assert_eq!(read("Price^In Stock", &["^"])[0].removed_attributes, ["in_stock", "price"]);
}

#[test]
fn columns_that_would_get_one_name_keep_their_values() {
    let update = &read("Price^price^Unit Price^URL^Link", &["1^2^3^/a^/b"])[0];
    assert_eq!(attributes(update), "Price=1 URL=/a Unit Price=3 link=/b price=2");
    let update = &read_text("id,size,size\na,S,M\n", UploadFormat::Csv, &EntityReadOptions::default())[0];
    assert_eq!(attributes(update), "size=S size_2=M");
}

#[test]
fn the_names_of_a_collection_keep_their_spelling_and_form() {
    for (known, header, row, expected) in [
        (&[("Price", "1"), ("In Stock", "true")][..], "Price^In Stock", "5^no", "In Stock=false Price=5"),
        (&[("Price", "1"), ("Shoe Size", "38")], "price^shoe_size", "5^39", "Price=5 Shoe Size=39"),
        (&[("url", "/a"), ("Qty", "1")], "Link^Stock", "/b^0", "Qty=0 in_stock=false url=/b"),
        (&[("In Stock", "true"), ("in_stock", "false")], "In Stock", "no", "In Stock=false in_stock=false"),
        (&[("In Stock", "12")], "qty", "0", "In Stock=0 in_stock=false"),
        (&[("Stock", "true")], "stock", "0", "Stock=false stock=0"),
        (&[("in_stock", "1")], "qty", "0", "in_stock=0 stock=0"),
        (&[("Availability", "Sold out")], "Availability", "In stock", "Availability=In stock in_stock=true"),
        (&[("quantity", "6"), ("stock", "1")], "quantity", "0", "quantity=0"),
    ] {
        assert_eq!(attributes(&read_with(header, &[row], &collection(known))[0]), expected);
    }

    let (_dir, input) = temp_input("sku,qty\ntent,0\n");
    let options = FeedOptions { entity: collection(&[("In Stock", "true")]), ..FeedOptions::default() };
    let rows = read_rows(&mut feeds::open(input, FeedFormat::named("stock").unwrap(), &options).unwrap());
    assert_eq!(attributes(rows[0].record.as_ref().unwrap()), "In Stock=false availability=out_of_stock stock=0");
}

#[test]
fn markup_is_removed_unless_it_is_exported_or_declared_as_text() {
    let body = format!("<div class=\"a\">{}</div>", "Long text. ".repeat(10));
    let header = "post_title^content^category^teaser^embed^badge";
    let row = format!("A &amp; B^{body}^Tea &amp; cake^<b>New</b>^<iframe src=\"a\"></iframe>^<b>!</b>");
    let mut options = EntityReadOptions::default();
    options.collection = options.collection.with_declared(&[("badge".to_owned(), AttributeType::Text)].into());
    let update = &read_with(header, &[&row], &options)[0];
    assert_eq!([&update.record.title, &update.record.categories[0]], ["A & B", "Tea & cake"]);
    assert_eq!(update.record.description, "Long text. ".repeat(10).trim());
    assert_eq!(attributes(update), "badge=<b>!</b> embed=<iframe src=\"a\"></iframe> teaser=New");

    let export = r#"{"item_id":"a","title":"<b>A</b>","attributes":{"Price":"1","status":"draft"}}"#;
    let update = &read_text(export, UploadFormat::Jsonl, &options)[0];
    assert_eq!((&*update.record.title, update.record.expires_ms), ("<b>A</b>", None));
    assert_eq!(attributes(update), "Price=1 status=draft");
}

#[test]
fn drafts_are_hidden_and_a_status_that_means_something_else_does_no_harm() {
    // `h` is hidden, `s` is shown again, and `-` keeps its expiry.
    for (column, values, expected) in [
        ("Status", "Active^Draft^Archived^ready", "shhs"),
        ("post_status", "publish^pending^private^trash", "shhh"),
        ("status", "active^inactive^", "sh-"),
        ("Published", "TRUE^FALSE", "sh"),
        ("is_active", "1^0", "sh"),
        ("isDraft", "false^true", "sh"),
        ("deleted_at", "^2026-01-01 10:00:00^0000-00-00", "shs"),
        ("status", "new^used^refurbished", "---"),
        ("status", "Draft^Proposed Standard^Historic", "---"),
        ("status", "active^pending^sold", "---"),
        ("status", "0^1^2", "---"),
        ("state", "NY^CA", "--"),
        ("draft", "1.8^2.1", "--"),
    ] {
        let updates = read(column, &values.split('^').collect::<Vec<_>>());
        let outcomes = updates.iter().map(|update| match update.record.expires_ms {
            Some(_) => 'h',
            None if update.removed_fields.contains(&"expires_at") => 's',
            None => '-',
        });
        assert_eq!(outcomes.collect::<String>(), expected, "{column}: {values}");
    }
    let update = &read("status^expires_at", &["active^2099-01-01"])[0];
    assert!(update.record.expires_ms.is_some() && update.removed_fields.is_empty());
}

#[test]
fn prices_and_dates_are_read_by_their_columns() {
    let text = "sku;name;price;weight;published\na;A;1.299;1,5;27.11.2026\nb;B;12,50 €;2;01.02.2026\n";
    let updates = read_text(text, UploadFormat::Csv, &EntityReadOptions::default());
    assert_eq!([0, 1].map(|row| attributes(&updates[row])), ["price=1299 weight=1.5", "price=12.50 EUR weight=2"]);
    let grouped = read_text("sku,price\na,\"1,299\"\nb,80\n", UploadFormat::Csv, &EntityReadOptions::default());
    assert_eq!(attributes(&grouped[0]), "price=1299");
    assert_eq!(updates[1].record.published_ms, crate::time::parse_date("2026-02-01").ok());
}

const PRODUCT_COLUMNS: [&str; 7] =
    ["SKU", "Product Title", "Category Name", "Description", "Price", "In Stock", "Active"];

fn assert_products_are_clean(updates: &[EntityUpdate<Item>]) {
    let [jug, mug] = updates else { panic!("expected two items in {updates:?}") };
    assert_eq!([&jug.record.title, &jug.record.description], ["Tea & jug", "Holds a litre."]);
    assert_eq!(jug.record.categories, ["Pots & pans"]);
    assert_eq!([&jug.record.attributes["price"], &jug.record.attributes["in_stock"]], ["12.5", "true"]);
    assert_eq!(mug.record.attributes["in_stock"], "false");
    assert!(jug.record.expires_ms.is_none() && jug.removed_fields.contains(&"expires_at"));
    assert_eq!(mug.record.expires_ms, Some(status::NOT_ON_OFFER_EXPIRY_MS));
}

fn product_rows() -> [[Value; 7]; 2] {
    let jug = json!(["jug", "Tea &amp; jug", "Pots &amp; pans", "<p>Holds a <b>litre</b>.</p>", 12.5, true, true]);
    let mug = json!(["mug", "Mug", "Cups", "Small", 3, false, false]);
    [jug, mug].map(|row| serde_json::from_value(row).unwrap())
}

fn read_message(value: &Value, collection: CollectionAttributes) -> EntityUpdate<Item> {
    let format =
        StreamFormat { map: Vec::new(), event_format: Default::default(), encoding: None, defaults: event_defaults() };
    let mut reader = EntityStreamReader::<Item>::new(format).unwrap();
    reader.set_collection(collection);
    let value = value.to_string();
    let message =
        StreamMessage { topic: "items", partition: 0, offset: 0, timestamp_ms: None, value: value.as_bytes() };
    reader.read(&message, 0).remove(0).unwrap()
}

#[test]
fn the_messages_and_change_records_of_a_stream_are_cleaned() {
    let rows = product_rows().map(|row| Value::from_iter(PRODUCT_COLUMNS.into_iter().zip(row)));
    assert_products_are_clean(&rows.each_ref().map(|row| read_message(row, Default::default())));
    let changes = rows.map(|row| json!({ "op": "u", "before": null, "after": row }));
    assert_products_are_clean(&changes.map(|change| read_message(&change, Default::default())));

    for (key, value, is_hidden) in [
        ("status", json!("DRAFT"), true),
        ("post_status", json!("pending"), true),
        ("published", json!(false), true),
        ("deletedAt", json!(1_767_225_600_000_000_u64), true),
        ("deletedAt", json!(null), false),
        ("status", json!("used"), false),
    ] {
        let update = read_message(&json!({ "id": "a", key: value }), Default::default());
        assert_eq!(update.record.expires_ms.is_some(), is_hidden, "{key}: {value}");
    }
    let update = read_message(&json!({ "id": "a", "Stock": "yes" }), Default::default());
    assert_eq!(update.record.attributes["in_stock"], "true");
}

#[test]
fn a_stream_keeps_the_names_that_its_collection_has() {
    let known = collection(&[("Price", "1"), ("category_name", "Cups")]).collection;
    let update = read_message(&json!({ "id": "a", "price": 5, "category_name": "Pots" }), known);
    assert_eq!(attributes(&update), "Price=5 category_name=Pots");
}

/// The result of a query is CSV with the database's own flags, in which a null is an empty cell.
#[test]
fn the_rows_of_a_database_are_cleaned_also_if_a_poll_returns_only_one() {
    let header = "sku,product_title,category_name,description,price,in_stock,is_active,deleted_at\n";
    let jug = "jug,Tea &amp; jug,Pots &amp; pans,<p>Holds a <b>litre</b>.</p>,12.5";
    for (yes, no) in [("true", "false"), ("1", "0"), ("Y", "N"), ("ja", "nein")] {
        for withdrawal in [format!("{no},"), format!("{yes},2026-01-01 10:00:00+00")] {
            let rows = [format!("{jug},{yes},{yes},\n"), format!("mug,Mug,Cups,Small,3,{no},{withdrawal}\n")];
            let read = |rows: &str| read_text(&format!("{header}{rows}"), UploadFormat::Csv, &Default::default());
            assert_products_are_clean(&read(&rows.concat()));
            assert_products_are_clean(&rows.map(|row| read(&row)).concat());
        }
    }
}

#[test]
fn the_sheet_of_a_workbook_is_cleaned() {
    let mut sheet = String::new();
    for row in [PRODUCT_COLUMNS.map(Value::from)].into_iter().chain(product_rows()) {
        let cells = row.map(|cell| match cell {
            Value::String(text) => {
                format!("<c t=\"inlineStr\"><is><t>{}</t></is></c>", html_escape::encode_text(&text))
            }
            Value::Bool(flag) => format!("<c t=\"b\"><v>{}</v></c>", u8::from(flag)),
            number => format!("<c><v>{number}</v></c>"),
        });
        sheet += &format!("<row>{}</row>", cells.concat());
    }
    let link = |kind: &str, target: &str| {
        let kind = format!("http://schemas.openxmlformats.org/officeDocument/2006/relationships/{kind}");
        format!(r#"<Relationships><Relationship Id="r" Type="{kind}" Target="{target}"/></Relationships>"#)
    };
    let mut writer = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    for (name, content) in [
        ("[Content_Types].xml", "<Types/>".to_owned()),
        ("_rels/.rels", link("officeDocument", "xl/workbook.xml")),
        ("xl/workbook.xml", r#"<workbook><sheets><sheet name="Products" r:id="r"/></sheets></workbook>"#.to_owned()),
        ("xl/_rels/workbook.xml.rels", link("worksheet", "worksheets/1.xml")),
        ("xl/worksheets/1.xml", format!("<worksheet><sheetData>{sheet}</sheetData></worksheet>")),
    ] {
        writer.start_file(name, zip::write::SimpleFileOptions::default()).unwrap();
        std::io::Write::write_all(&mut writer, content.as_bytes()).unwrap();
    }
    let workbook = writer.finish().unwrap().into_inner();
    let chunks = upload(&workbook, json!({}), workbook.len(), &ImportWarnings::default()).unwrap();
    let [UploadRows::Items(rows)] = &chunks[..] else { panic!("expected items in {chunks:?}") };
    assert_products_are_clean(&rows.iter().map(|row| row.record.clone().unwrap()).collect_vec());
}
