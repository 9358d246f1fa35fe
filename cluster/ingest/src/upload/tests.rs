//! Tests that an upload gives the rows of the whole file however it is divided, and what its preview detects.

use super::*;
use crate::csv::{CsvDialect, CsvEventSource};
use crate::events::{EventDefaults, JsonlEventSource};
use crate::row::SourceRow;
use crate::test_support::{event_defaults, owned_pairs, read_rows, temp_input};
use crate::warnings::ImportWarnings;
use docent_api::uploads::{ColumnUsage, ImportKind, ImportPreview, MAX_CHUNK_BYTES, UploadOptions, UploadedFile};
use docent_proto::v1::Event;
use docent_types::Result;
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::schema::Schema;
use proptest::prelude::*;
use serde_json::{Value, json};

fn inspect(name: &str, content: &[u8], options: Value) -> Result<InspectedUpload> {
    let EventDefaults { timestamp_ms, now_ms, .. } = event_defaults();
    let file =
        UploadedFile { name: name.to_owned(), size_bytes: content.len() as u64, modified_ms: timestamp_ms.unwrap() };
    let options: UploadOptions = serde_json::from_value(options).unwrap();
    let head = content[..content.len().min(MAX_CHUNK_BYTES)].to_vec();
    inspect_upload(file, options, head.into(), &Schema::default(), now_ms)
}

fn preview(name: &str, content: &str, options: Value) -> ImportPreview {
    inspect(name, content.as_bytes(), options).unwrap().preview
}

/// Uploads `content` in chunks of `chunk_bytes`, or a multiple of that where a chunk holds no whole row.
fn upload(content: &[u8], options: Value, chunk_bytes: usize, warnings: &ImportWarnings) -> Result<Vec<UploadRows>> {
    let mut reader = inspect("file", content, options)?.reader.unwrap();
    let mut chunks = Vec::new();
    let mut length = chunk_bytes;
    while let Some(wanted) = reader.next_chunk() {
        let start = wanted.start as usize;
        let data = &content[start..content.len().min(start + length)];
        chunks.push(reader.read_chunk(data, &Schema::default(), event_defaults().now_ms, warnings)?);
        let has_advanced = reader.next_chunk().is_none_or(|next| next.start > wanted.start);
        length = if has_advanced { chunk_bytes } else { length + chunk_bytes };
    }
    Ok(chunks)
}

fn join_events(chunks: Vec<UploadRows>) -> Vec<SourceRow<Event>> {
    let mut joined = Vec::new();
    for chunk in chunks {
        let UploadRows::Events(rows) = chunk else { panic!("{chunk:?} has no events") };
        joined.extend(rows);
    }
    joined
}

/// Encodes a text as UTF-8 without or with a byte order mark, or as UTF-16 in either byte order.
fn encode(text: &str, variant: u8) -> Vec<u8> {
    let marked = format!("\u{feff}{text}");
    match variant {
        0 => text.as_bytes().to_vec(),
        1 => marked.into_bytes(),
        2 => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        _ => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    // In UTF-16, one byte of `Ċ` is that of a line feed.
    #[test]
    fn a_csv_file_gives_the_same_rows_however_it_is_divided(
        body in "(u,i\n|Ċ,1\\.0\r\n|u,\"a\nb\"\n|\u{feff}|\"|,|\n|x){0,30}",
        has_header: bool,
        variant in 0..4_u8,
        chunk_bytes in 1..40_usize,
    ) {
        let content = encode(&format!("user,item\nann,lamp\n{body}"), variant);
        let map = owned_pairs(&[("item_id", "2"), ("user_id", "1")]);
        let (_dir, input) = temp_input(&content);
        let dialect = CsvDialect { has_header, map, ..CsvDialect::default() };
        let mut whole = CsvEventSource::open(input, &dialect, event_defaults()).unwrap();

        let options = json!({"kind": "events", "has_header": has_header, "map": {"user_id": "1", "item_id": "2"}});
        let warnings = ImportWarnings::default();
        let uploaded = join_events(upload(&content, options, chunk_bytes, &warnings).unwrap());
        prop_assert_eq!(uploaded, read_rows(&mut whole));
        prop_assert_eq!(warnings.counts(), crate::row::ImportSource::warnings(&whole).counts());
    }
}

#[test]
fn json_lines_give_the_same_rows_however_they_are_divided() {
    let content = "{\"user\":\"ä\",\"sku\":1}\n\n{\"user\":\n{\"user\":\"b\",\"sku\":2,\"stars\":4}".as_bytes();
    let (_dir, input) = temp_input(content);
    let whole = read_rows(&mut JsonlEventSource::open(input, &[], event_defaults()).unwrap());
    for chunk_bytes in 1..=content.len() {
        assert_eq!(join_events(upload(content, json!({}), chunk_bytes, &ImportWarnings::default()).unwrap()), whole);
    }
}

#[test]
fn a_ga4_export_gives_the_same_rows_and_counts_however_it_is_divided() {
    let line = |name: &str, item_count: usize| {
        let items: Vec<Value> = (0..item_count).map(|number| json!({"item_id": number})).collect();
        let row = json!({
            "event_name": name, "event_timestamp": "1714564800123456", "user_pseudo_id": "1.2", "user_id": null,
            "items": items,
        });
        format!("{row}\n")
    };
    // The purchases are more than a batch, whose limit falls inside a line.
    let content = line("view_item", 1) + &line("page_view", 0).repeat(20) + &line("purchase", 700).repeat(15);
    let (_dir, input) = temp_input(&content);
    let mut whole = JsonlEventSource::open(input, &[], event_defaults()).unwrap();
    let whole_rows = read_rows(&mut whole);
    for chunk_bytes in [500, content.len()] {
        let warnings = ImportWarnings::default();
        let chunks = upload(content.as_bytes(), json!({}), chunk_bytes, &warnings).unwrap();
        assert!(chunks.iter().all(|chunk| matches!(chunk, UploadRows::Events(rows) if rows.len() <= MAX_BATCH_SIZE)));
        assert_eq!(join_events(chunks), whole_rows);
        assert_eq!(warnings.counts(), crate::row::ImportSource::warnings(&whole).counts());
    }
}

#[test]
fn a_merchant_table_is_read_as_a_feed_and_other_feeds_name_the_command() {
    let table = b"id\tprice\tavailability\na\t1 EUR\tin stock\nb\t2 EUR\tout of stock\n";
    let chunks = upload(table, json!({}), 25, &ImportWarnings::default()).unwrap();
    let Some(UploadRows::Items(rows)) = chunks.last() else { panic!("{chunks:?} has no items") };
    assert_eq!(rows[0].record.as_ref().unwrap().record.attributes["in_stock"], "false");

    for content in ["Handle,Title,Variant Price\na,A,1\n", "ID,Visibility in catalog\n1,hidden\n", "<rss></rss>"] {
        let error = inspect("feed", content.as_bytes(), json!({"kind": "items"})).unwrap_err();
        assert!(error.message.contains("`docent import items FILE`"), "{error}");
    }
}

#[test]
fn the_first_rows_decide_the_format_of_an_attribute_for_all_chunks() {
    // By itself, `no` could be a country.
    let chunks = upload(b"id,gift\na,yes\nb,no\n", json!({}), 6, &ImportWarnings::default()).unwrap();
    let Some(UploadRows::Items(rows)) = chunks.last() else { panic!("{chunks:?} has no items") };
    assert_eq!(rows.len(), 1);
    assert_eq!(rows[0].record.as_ref().unwrap().record.attributes["gift"], "false");
}

#[test]
fn a_row_that_fits_no_chunk_ends_the_upload_and_names_the_command() {
    let content = format!("user,item\nann,lamp\nbob,{}\n", "x".repeat(MAX_CHUNK_BYTES));
    let error = upload(content.as_bytes(), json!({}), MAX_CHUNK_BYTES, &ImportWarnings::default()).unwrap_err();
    assert!(error.message.contains("after line 2") && error.message.contains("`docent import`"), "{error}");
}

#[test]
fn the_kind_of_a_file_is_detected_from_its_columns() {
    for (name, header, kind) in [
        ("a.csv", "customer_id;sku", Some(ImportKind::Events)),
        ("a.csv", "buyer,sku,rating,time", Some(ImportKind::Events)),
        ("a.csv", "sku,name,type,date", Some(ImportKind::Items)),
        ("a.csv", "id,title", Some(ImportKind::Items)),
        ("Customers.csv", "id,city", Some(ImportKind::Users)),
        ("a.txt", "{\"uid\": 1, \"city\": \"Ulm\"}", Some(ImportKind::Users)),
        ("README.txt", "Summary", None),
    ] {
        let preview = preview(name, &format!("{header}\n"), json!({}));
        assert_eq!((preview.kind, preview.skip_reason.is_some()), (kind, kind.is_none()), "{header}");
    }
}

#[test]
fn a_missing_column_is_a_problem_that_a_mapping_solves() {
    let content = "who,sku,price,shop\nann,lamp,20,Ulm\nbob\n";
    let unmapped = preview("a.csv", content, json!({"kind": "events"}));
    assert!(unmapped.problem.unwrap().contains("user_id"));
    assert_eq!(unmapped.columns[0].examples, ["ann", "bob"]);

    let mapped = preview("a.csv", content, json!({"map": {"user_id": "who"}, "context": ["price"], "event_type": "x"}));
    let usages: Vec<ColumnUsage> = mapped.columns.iter().map(|column| column.usage).collect();
    assert_eq!(usages, [ColumnUsage::Field, ColumnUsage::Field, ColumnUsage::Context, ColumnUsage::Ignored]);
    assert_eq!((mapped.problem, mapped.events[0].context["price"].as_str()), (None, "20"));
    assert_eq!((mapped.estimated_rows, mapped.rejected[0].line), (2, 3));
    assert!(!mapped.event_types[0].is_declared);
}

#[test]
fn files_that_cannot_be_read_in_chunks_are_referred_to_the_command() {
    for content in [&b"\x1f\x8b\x08\x00"[..], b"\x28\xb5\x2f\xfd", b"PAR1"] {
        let error = inspect("a", content, json!({})).unwrap_err();
        assert!(error.message.contains("`docent import"), "{error}");
    }
    let properties = preview("a.csv", "itemid,property,value\n1,colour,red\n", json!({}));
    assert!(properties.problem.unwrap().contains("`docent import items`"));
}
