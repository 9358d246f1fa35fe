//! Tests what is detected about files of each kind. The rows are invented.

use super::*;
use crate::attributes::describe_missing_content;
use crate::csv::{CsvDialect, CsvEventSource};
use crate::entities::{EntityReadOptions, open_items};
use crate::events::EventDefaults;
use crate::reversals::check_reversals;
use crate::row::SourceRow;
use crate::test_support::{event_defaults, owned_pairs, read_entities, read_rows, rejection, temp_input};
use crate::time::parse_date;
use docent_api::uploads::UploadFormat;
use docent_proto::v1::{Event, Item};
use docent_types::schema::{FeedbackKind, Schema};

fn format_of(text: &str) -> UploadFormat {
    if text.starts_with('{') { UploadFormat::Jsonl } else { UploadFormat::Csv }
}

fn dialect(map: &[(&str, &str)]) -> CsvDialect {
    CsvDialect { map: owned_pairs(map), ..CsvDialect::default() }
}

fn read_events(text: &str, map: &[(&str, &str)]) -> (Vec<SourceRow<Event>>, ReadingPlan) {
    let (_dir, input) = temp_input(text);
    let defaults = EventDefaults { timestamp_ms: None, ..event_defaults() };
    let plan = TableSample::read(&input, &dialect(map), UploadFormat::Csv).unwrap().plan_events(&defaults);
    let source = CsvEventSource::open(plan.input(input), &plan.dialect(&dialect(map)), plan.event_defaults(defaults));
    (read_rows(&mut source.unwrap()), plan)
}

fn read_items(text: &str, map: &[(&str, &str)]) -> Vec<Item> {
    let (_dir, input) = temp_input(text);
    let options = EntityReadOptions { dialect: dialect(map), ..EntityReadOptions::default() };
    let rows = read_entities(open_items(input, format_of(text), &options).unwrap());
    rows.into_iter().map(|row| row.record.unwrap()).collect()
}

#[test]
fn a_column_of_impressions_is_read_only_if_it_lists_items() {
    for (text, event_count) in [
        ("user,item,impressions\nu,a,a|b\n", 3),
        ("user,item,impressions\nu,a,12\n", 1),
        ("USER_ID,ITEM_ID,TIMESTAMP,IMPRESSION\nu,12,1700000000,12\n", 2),
    ] {
        assert_eq!(read_events(text, &[]).0.len(), event_count, "{text}");
    }
}

#[test]
fn the_items_of_amazon_personalize_have_categories_and_descriptions() {
    let items = read_items("ITEM_ID,PRICE,CATEGORY_L1,PRODUCT_DESCRIPTION\n1,9.5,Home|Light,A lamp\n", &[]);
    assert_eq!(items[0].categories, ["Home", "Light"]);
    assert_eq!(items[0].description, "A lamp");
}

#[test]
fn the_content_is_told_by_the_header_and_the_rows_or_else_left_to_the_user() {
    use FileContent::{Events, Items, Orders, Stock, Users};
    for (text, content) in [
        ("InvoiceNo,StockCode,Quantity,CustomerID\n1,a,2,7", Some(Orders)),
        ("order_id,product_id,add_to_cart_order,reordered\n1,2,1,0", Some(Orders)),
        ("Type,Order Id,Product Name\nDEBIT,1,Lamp", Some(Orders)),
        ("type,order_id,user_id,item_id\nview,,ann,lamp", Some(Events)),
        ("order_id,user_id,item_id,rating\n1,ann,lamp,5", Some(Events)),
        ("Customer No,Product Code\n1,a", Some(Events)),
        ("Product Code,Product Title,Quantity,Order\na,Lamp,3,1", Some(Items)),
        ("sku,title,quantity,email\na,Lamp,3,seller@example.com", Some(Items)),
        ("Art. No.,Article Name\n1,Lamp", Some(Items)),
        ("sku,qty\na,3", Some(Stock)),
        ("Email,City\nann@example.com,Ulm", Some(Users)),
        ("CustomerID,Thing\n7,a\n7,b\n7,c", None),
        ("Who,sku\nann,a\nbob,a\ncy,a", None),
        ("order_id,customer_id,order_status\n1,7,delivered", None),
    ] {
        let (_dir, input) = temp_input(text);
        let sample = TableSample::read(&input, &dialect(&[]), format_of(text)).unwrap();
        assert_eq!(sample.detect_content().ok(), content, "{text}");
    }
}

#[test]
fn a_library_export_is_read_by_its_filled_id_with_a_constant_user() {
    let text = "Book Id,ISBN,Date Added\n7,\"=\"\"0012\"\"\",2026/01/05\n8,\"=\"\"\"\"\",2026/02/07\n";
    let (rows, plan) = read_events(text, &[("user_id", "=kim")]);
    let event = rows[1].record.as_ref().unwrap();
    assert_eq!((event.user_id.as_str(), event.item_id.as_str()), ("kim", "8"));
    assert_eq!(event.timestamp_ms, parse_date("2026-02-07").ok());
    assert!(plan.notes.join("\n").contains("item_id is Book Id and not ISBN"), "{plan:?}");

    let (rows, _) = read_events(text, &[("user_id", "=kim"), ("item_id", "ISBN")]);
    assert_eq!(rows[0].record.as_ref().unwrap().item_id, "0012");
    assert!(rejection(&rows[1]).starts_with("item_id"));
}

#[test]
fn items_get_the_id_that_is_filled_and_distinct() {
    for text in
        ["product_id,sku\n1,a\n1,b\n", "{\"isbn\":\"\",\"book_id\":\"a\"}\n{\"isbn\":\"1\",\"book_id\":\"b\"}\n"]
    {
        assert_eq!(read_items(text, &[])[1].item_id, "b", "{text}");
    }
}

#[test]
fn a_column_or_a_constant_can_be_any_attribute() {
    let map = [("attributes.vintage", "year"), ("attributes.shop", "=Ulm"), ("categories", "=Wine")];
    for text in ["id,year\na,1999\n", "{\"id\":\"a\",\"year\":1999}\n"] {
        let items = read_items(text, &map);
        assert_eq!(Vec::from_iter(items[0].attributes.clone()), owned_pairs(&[("shop", "Ulm"), ("vintage", "1999")]));
        assert_eq!((items[0].published_ms, items[0].categories.join("|")), (None, "Wine".to_owned()));
        assert!(describe_missing_content(items.iter()).unwrap().contains("have no title in"));
    }
}

#[test]
fn a_later_date_decides_between_day_and_month_and_nothing_is_guessed() {
    let start = format!("user,item,seen\n{}", "ann,lamp,12/1/2010 8:26\n".repeat(300));
    for (later, first) in [("12/13/2010 9:00", "2010-12-01 08:26"), ("13/1/2010", "2010-01-12 08:26")] {
        let (rows, _) = read_events(&format!("{start}ann,mug,{later}\n"), &[]);
        assert_eq!(rows[0].record.as_ref().unwrap().timestamp_ms, parse_date(first).ok());
        assert!(rows[300].record.is_ok());
    }
    let (_dir, input) = temp_input(start);
    let error = CsvEventSource::open(input, &dialect(&[("timestamp", "seen")]), event_defaults()).err().unwrap();
    assert!(error.to_string().contains("with the day or with the month"), "{error}");
}

#[test]
fn dates_with_dots_or_names_of_months_need_no_format() {
    for date in ["02.05.2024", "2.5.24", "\"May 2, 2024\"", "02-May-24", "2-May-2024", "2 May 2024"] {
        let (rows, _) = read_events(&format!("user,item,date\nann,lamp,{date}\n"), &[]);
        assert_eq!(rows[0].record.as_ref().expect(date).timestamp_ms, parse_date("2024-05-02").ok(), "{date}");
    }
}

#[test]
fn orders_that_are_mapped_as_events_stay_events_and_keep_their_guests() {
    let (rows, plan) = read_events("InvoiceNo,StockCode,CustomerID\n5,a,\n", &[("session_id", "InvoiceNo")]);
    assert!(!plan.has_orders() && plan.notes[0].contains("look like orders"), "{plan:?}");
    assert_eq!(rows[0].record.as_ref().unwrap().user_id, "session:5");
}

#[test]
fn a_stock_table_with_its_own_names_keeps_its_stores_apart() {
    let (_dir, input) = temp_input("Branch,Art. No.,On Hand,Reserved\nLeeds,1,0,0\nYork,1,3,1\n");
    let mut source = open_items(input, UploadFormat::Csv, &EntityReadOptions::default()).unwrap();
    let update = read_rows(&mut source).remove(1).record.unwrap();
    assert_eq!(update.store_code.as_deref(), Some("York"));
    assert_eq!(update.record.attributes["in_stock"], "true");
}

#[test]
fn lists_of_categories_are_split_and_names_with_commas_stay_whole() {
    for (cells, expected) in [
        ("Home/Action,Horror/Home, Garden & Tools", "Home/Action|Horror/Home, Garden & Tools"),
        ("Drama/Drama, Crime/Crime, War & Politics", "Drama/Drama|Crime/Crime|War & Politics"),
        ("Toys,Home, Garden & Tools", "Toys|Home, Garden & Tools"),
        ("Jazz; Folk, World", "Jazz|Folk, World"),
        ("Home/Home, Garden & Tools/Pots, pans", "Home/Home, Garden & Tools/Pots, pans"),
        ("Food/Food, Drink > Tea/Cans 0,5 l/Tea &amp; cake", "Food/Food, Drink > Tea/Cans 0,5 l/Tea & cake"),
    ] {
        let rows: String = cells.split('/').map(|cell| format!("a,\"{cell}\"\n")).collect();
        let objects: String = cells.split('/').map(|cell| format!("{{\"id\":1,\"category\":\"{cell}\"}}\n")).collect();
        for text in [format!("id,category\n{rows}"), objects] {
            let categories: Vec<String> = read_items(&text, &[]).iter().map(|item| item.categories.join("|")).collect();
            assert_eq!(categories.join("/"), expected);
        }
    }
}

/// Returns a log of 7 users and 11 items, whose further columns take each of `cells` in turn.
fn log_with(columns: &str, cells: &[&str]) -> String {
    let rows: String =
        (0..400).map(|row| format!("u{},i{},{}\n", row % 7, row % 11, cells[row % cells.len()])).collect();
    format!("user_id,item_id,{columns}\n{rows}")
}

fn suggested_flags(text: &str) -> String {
    read_events(text, &[]).1.doubt.map(|doubt| doubt.correction.unwrap().to_flags()).unwrap_or_default()
}

#[test]
fn a_row_whose_user_did_not_act_is_an_impression() {
    for (column, map, expected) in [
        ("is_click", vec![], ["impression", "click"]),
        ("bought", vec![("outcome", "bought")], ["impression", "purchase"]),
        ("skipped", vec![("outcome", "skipped")], ["view", "impression"]),
        ("not_clicked", vec![("outcome", "not_clicked")], ["view", "impression"]),
        ("Not Interested", vec![("outcome", "Not Interested")], ["view", "impression"]),
    ] {
        let (rows, plan) = read_events(&log_with(column, &["0", "True"]), &map);
        assert_eq!([0, 1].map(|row| rows[row].record.as_ref().unwrap().r#type.as_str()), expected);
        assert_eq!(plan.doubt, None);
    }
}

#[test]
fn the_time_of_an_action_is_the_timestamp_and_its_gaps_are_doubted() {
    for (column, event_type) in [("clicked_at", "click"), ("watched_at", "watch")] {
        for time in ["1714564800", "2024-05-01T12:00:00Z"] {
            let (rows, plan) = read_events(&log_with(column, &[time]), &[]);
            assert_eq!(rows[0].record.as_ref().unwrap().timestamp_ms, Some(1_714_564_800_000));
            assert_eq!(plan.doubt, None);

            let with_gaps = log_with(column, &[time, ""]);
            assert_eq!(suggested_flags(&with_gaps), format!("--map outcome={column} --type {event_type}"));
            let (rows, plan) = read_events(&with_gaps, &[("outcome", column)]);
            assert_eq!(
                [0, 1].map(|row| rows[row].record.as_ref().unwrap().r#type.as_str()),
                [event_type, "impression"]
            );
            assert_eq!(rows[0].record.as_ref().unwrap().timestamp_ms, Some(1_714_564_800_000));
            assert_eq!(plan.doubt, None);
        }
    }
    let (_, positions) = read_events(&log_with("clicked_at", &["1", "3"]), &[]);
    assert_eq!(positions.column_of("timestamp"), None);
}

#[test]
fn an_unused_column_is_doubted_only_if_it_looks_like_the_outcome() {
    for (columns, cells, flags) in [
        ("label", ["1", "-1"], "--map outcome=label --type click"),
        ("y", ["0", "1"], "--map outcome=y --type click"),
        ("converted", ["TRUE", ""], "--map outcome=converted --type click"),
        ("thumbs", ["up", "down"], "--map outcome=thumbs --type click"),
        ("type,clicked", ["view,no", "view,yes"], "--map outcome=clicked --type click"),
        ("My Rating", ["1", "5"], "--map 'value=My Rating'"),
        ("reaction", ["like", "dislike"], "--map type=reaction"),
        ("label", ["1", "1"], ""),
        ("mobile,is_first,channel", ["0,0,1", "1,1,2"], ""),
        ("rating,liked", ["1,0", "5,1"], ""),
    ] {
        assert_eq!(suggested_flags(&log_with(columns, &cells)), flags, "{columns}");
    }
    let property_of_users = log_with("student", &["0", "1", "0", "0", "1", "0", "0"]);
    assert_eq!(suggested_flags(&property_of_users), "");
    let sorted = log_with("label", &["1"]) + "u1,i1,0\n";
    assert_eq!(suggested_flags(&sorted), "--map outcome=label --type click");
}

#[test]
fn loans_are_not_taken_for_returned_orders() {
    let columns = "transaction_id,issue_date,due_date,return_date,status";
    let (rows, plan) = read_events(&log_with(columns, &["1,2026-01-01,2026-01-22,2026-01-06,Returned"]), &[]);
    assert!(!plan.has_orders() && plan.doubt.is_none(), "{plan:?}");
    assert_eq!(rows[0].record.as_ref().unwrap().timestamp_ms, parse_date("2026-01-01").ok());

    for (status, is_doubted) in [("2,Returned", true), ("2,Paid", false), ("2,Cancelled", false)] {
        let (_dir, input) = temp_input(log_with("order_id,status", &["1,Returned", status, status]));
        let plan = TableSample::read(&input, &dialect(&[]), UploadFormat::Csv).unwrap().plan_events(&event_defaults());
        assert_eq!((plan.has_orders(), plan.doubt.is_some()), (true, is_doubted), "{status}");
    }
}

/// Returns the reviews of 30 users, of whom nine in ten dislike the first three of ten items and like the others.
fn reviews(column: &str, like: &str, dislike: &str) -> String {
    let mut text = format!("user_id,item_id,{column}\n");
    for user in 0..30 {
        for item in 0..10 {
            let is_liked = (item >= 3) != (user % 10 == item);
            text += &format!("u{user},i{item},{}\n", if is_liked { like } else { dislike });
        }
    }
    text
}

#[test]
fn two_values_on_which_users_agree_are_read_or_doubted_in_any_language() {
    let (rows, plan) = read_events(&reviews("is_recommended", "true", "false"), &[]);
    assert_eq!([0, 1].map(|row| rows[row].record.as_ref().unwrap().value), [Some(1.0), Some(0.0)]);
    assert_eq!(rows[0].record.as_ref().unwrap().r#type, "rating");
    assert_eq!(plan.doubt, None);

    assert_eq!(suggested_flags(&reviews("is_fresh", "true", "false")), "--map outcome=is_fresh --type click");
    for (like, dislike) in [("hyvä", "huono"), ("2", "1"), ("x", "")] {
        let flags = suggested_flags(&reviews("arvio", like, dislike));
        assert!(flags.contains(&format!("trim(arvio) IS '{like}'")), "{flags}");
        assert_eq!(suggested_flags(&log_with("arvio", &[like, dislike])), "");
    }
    let (_, unconfirmed) = read_events(&log_with("is_recommended", &["true", "false"]), &[]);
    assert!(unconfirmed.column_of("value").is_none() && unconfirmed.doubt.is_some());
}

#[test]
fn a_type_that_takes_back_nearly_every_like_is_doubted_until_it_is_neutral() {
    for (first, second, second_count, is_doubted) in [
        ("checkout", "return", 36, true),
        ("issue", "return", 36, true),
        ("subscribe", "unsubscribe", 36, true),
        ("purchase", "return", 20, false),
        ("purchase", "cancel", 36, false),
        ("impression", "skip", 36, false),
        ("skip", "play", 36, false),
    ] {
        let firsts: String = (0..40).map(|user| format!("u{user},a,{first}\n")).collect();
        let seconds: String = (0..second_count).map(|user| format!("u{user},a,{second}\n")).collect();
        let (rows, plan) = read_events(&format!("user,item,type\n{firsts}{seconds}"), &[]);
        let events: Vec<&Event> = rows.iter().map(|row| row.record.as_ref().unwrap()).collect();
        let mut schema = Schema::default();
        assert_eq!(check_reversals(&events, &schema, &plan).is_some(), is_doubted, "{first}, {second}");
        schema.types.get_mut(second).unwrap().meaning = FeedbackKind::Neutral;
        assert_eq!(check_reversals(&events, &schema, &plan), None);
    }
}

#[test]
fn items_with_a_row_for_each_store_leave_the_catalogs_titles_alone() {
    let rows = "sku,price,title\nus,a,3,Jug\nus,b,5,Cup\nde,a,4,Krug\nde,b,6,Tasse\n";
    for column in ["store_code", "Market"] {
        let (_dir, input) = temp_input(format!("{column},{rows}"));
        let mut source = open_items(input, UploadFormat::Csv, &EntityReadOptions::default()).unwrap();
        let update = read_rows(&mut source).remove(2).record.unwrap();
        assert_eq!(update.store_code.as_deref(), Some("de"));
        assert_eq!(update.record.attributes["local_title"], "Krug");
    }
    assert_eq!(read_items(&format!("store_code,{rows}"), &[("title", "title")])[2].title, "Krug");

    let (_dir, input) = temp_input(format!("maa,{rows}"));
    let plan = TableSample::read(&input, &dialect(&[]), UploadFormat::Csv).unwrap().plan_items();
    assert!(plan.map.is_empty() && plan.store_probe.is_some(), "{plan:?}");
}

#[test]
fn a_first_catalog_with_a_row_for_each_warehouse_is_doubted() {
    let (_dir, input) =
        temp_input("sku,name,price,warehouse\na,Jug,3,east\na,Jug,3,west\nb,Cup,5,east\nb,Cup,5,west\n");
    let plan = TableSample::read(&input, &dialect(&[]), UploadFormat::Csv).unwrap().plan_items();
    let correction = plan.store_probe.unwrap().check(&[], &[]).doubt.unwrap().correction.unwrap();
    assert_eq!(correction.to_flags(), "--map title=name");
    assert!(correction.is_for_items());
}

#[test]
fn context_consent_and_currency_are_no_verdicts() {
    assert_eq!(suggested_flags(&reviews("consent", "yes", "no")), "");
    assert_eq!(suggested_flags(&reviews("currency", "EUR", "JPY")), "");

    let mut export = String::new();
    for user in 0..100 {
        let item = user % 2;
        let weather = if item == 0 || user == 1 { "snow" } else { "sun" };
        export +=
            &serde_json::json!({ "user_id": user, "item_id": item, "context": { "weather": weather } }).to_string();
        export.push('\n');
    }
    let (_dir, input) = temp_input(export);
    let plan = TableSample::read(&input, &dialect(&[]), UploadFormat::Jsonl).unwrap().plan_events(&event_defaults());
    assert_eq!(plan.doubt, None);
}

#[test]
fn returns_of_earlier_loans_are_doubted_and_those_of_earlier_sales_are_not() {
    for (first, is_doubted) in [("checkout", true), ("purchase", false)] {
        let lines: String = (0..40).map(|user| format!("u{user},a,{first}\nu{user},b,return\n")).collect();
        let (rows, plan) = read_events(&format!("user,item,type\n{lines}"), &[]);
        let events: Vec<&Event> = rows.iter().map(|row| row.record.as_ref().unwrap()).collect();
        assert_eq!(check_reversals(&events, &Schema::default(), &plan).is_some(), is_doubted, "{first}");
    }
}

#[test]
fn a_json_document_gets_one_error_with_the_command_that_converts_it() {
    for (text, command) in [
        ("[\n  {\n    \"id\": 1\n  }\n]\n", "jq -c '.[]' <"),
        ("\u{feff}[{\"id\":1}]", "jq -c '.[]' <"),
        ("{\n  \"id\": 1\n}\n", "jq -c '.' <"),
    ] {
        let (_dir, input) = temp_input(text);
        let Err(error) = TableSample::read(&input, &dialect(&[]), UploadFormat::Jsonl) else { panic!("{text}") };
        assert!(error.to_string().contains(command), "{error}");
    }
}
