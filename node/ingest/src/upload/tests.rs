//! Tests that an upload gives the rows of the whole file however it is divided, and what its preview detects.

use super::*;
use crate::csv::{CsvDialect, CsvEventSource};
use crate::events::{EventDefaults, JsonlEventSource};
use crate::feeds::FeedOptions;
use crate::item_files::{ItemFormat, classify};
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
    inspect_upload(file, options, head.into(), &Schema::default(), Default::default(), now_ms)
}

fn preview(name: &str, content: &str, options: Value) -> ImportPreview {
    inspect(name, content.as_bytes(), options).unwrap().preview
}

/// Uploads `content` in chunks of `chunk_bytes`, or a multiple of that where a chunk holds no whole row.
pub(crate) fn upload(
    content: &[u8],
    options: Value,
    chunk_bytes: usize,
    warnings: &ImportWarnings,
) -> Result<Vec<UploadRows>> {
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

pub(crate) fn join_events(chunks: Vec<UploadRows>) -> Vec<SourceRow<Event>> {
    let mut joined = Vec::new();
    for chunk in chunks {
        let UploadRows::Events(rows) = chunk else { panic!("{chunk:?} has no events") };
        joined.extend(rows);
    }
    joined
}

/// Encodes a text as UTF-8 without or with a byte order mark, or as UTF-16 in either byte order.
pub(crate) fn encode(text: &str, variant: u8) -> Vec<u8> {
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
fn an_export_of_amazon_personalize_keeps_its_clicks_and_impressions_across_batches() {
    let lines = "ada,1,1700000000,Click,1|2|3|4|5|6\n".repeat(1_500);
    let content = format!("USER_ID,ITEM_ID,TIMESTAMP,EVENT_TYPE,IMPRESSION\n{lines}");
    let chunks = upload(content.as_bytes(), json!({}), content.len(), &ImportWarnings::default()).unwrap();
    assert_eq!(chunks.len(), 3);
    let types: Vec<String> = join_events(chunks).into_iter().map(|row| row.record.unwrap().r#type).collect();
    assert_eq!(types.iter().filter(|name| *name == "click").count(), 1_500);
    assert_eq!(types.iter().filter(|name| *name == "impression").count(), 9_000);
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
fn a_merchant_table_is_read_as_a_feed() {
    let table = b"id\tprice\tavailability\na\t1 EUR\tin stock\nb\t2 EUR\tout of stock\n";
    let chunks = upload(table, json!({}), 25, &ImportWarnings::default()).unwrap();
    let Some(UploadRows::Items(rows)) = chunks.last() else { panic!("{chunks:?} has no items") };
    assert_eq!(rows[0].record.as_ref().unwrap().record.attributes["in_stock"], "false");
}

/// Uploads `content` in the chunks that the reader asks for.
fn upload_as_asked(content: &[u8], warnings: &ImportWarnings) -> Result<Vec<UploadRows>> {
    let inspected = inspect("file", content, json!({}))?;
    assert_eq!(inspected.preview.problem, None);
    let mut reader = inspected.reader.unwrap();
    let mut chunks = Vec::new();
    while let Some(wanted) = reader.next_chunk() {
        assert!(reader.percent_done() < 100);
        let data = &content[wanted.start as usize..wanted.end as usize];
        chunks.push(reader.read_chunk(data, &Schema::default(), event_defaults().now_ms, warnings)?);
    }
    assert_eq!(reader.percent_done(), 100);
    Ok(chunks)
}

fn compress(text: impl AsRef<[u8]>) -> Vec<u8> {
    zstd::encode_all(text.as_ref(), 1).unwrap()
}

#[test]
fn files_whose_items_span_several_lines_give_the_rows_and_warnings_of_the_command() {
    // Each of these ends the first batch.
    let bad_rows = ",,,,,,,,,,,,\n".repeat(1_001);
    let many_items: String = (0..MAX_BATCH_SIZE).map(|number| format!("i{number},size,M\n")).collect();
    let files = [
        format!("Handle,Title,Variant Price\na,A,2\na,,1\nb,B,x\nc,C,1\n{bad_rows}d,D,x\n").into_bytes(),
        format!(
            "sku,store_view_code,attribute_set_code,product_type,name,price,configurable_variations\n\
             coat,,Default,configurable,Coat,,sku=s\ncoat,de,Default,configurable,Mantel,,\n\
             {bad_rows}s,,Default,simple,Coat S,5,\n"
        )
        .into_bytes(),
        format!("itemid,property,value\n1,colour,red\n,,\n{many_items}1,size,L\n").into_bytes(),
        b"<?xml version='1.0' encoding='latin1'?><feed><entry><id>a</id><title>\xe4</title></entry></feed>".to_vec(),
    ];
    for content in files {
        let (_dir, input) = temp_input(&content);
        let options = FeedOptions::default();
        let mut whole = classify(vec![input], ItemFormat::Auto, &options).unwrap()[0].open(&options).unwrap();
        let expected = read_rows(&mut whole);
        assert!(expected.last().unwrap().record.is_ok());
        for sent in [compress(&content), content] {
            let warnings = ImportWarnings::default();
            let mut uploaded = Vec::new();
            for chunk in upload_as_asked(&sent, &warnings).unwrap() {
                let UploadRows::Items(rows) = chunk else { panic!("{chunk:?} has no items") };
                uploaded.extend(rows);
            }
            assert_eq!(uploaded, expected);
            assert_eq!(warnings.counts(), whole.warnings().counts());
        }
    }
}

#[test]
fn a_compressed_file_gives_the_chunks_of_its_text() {
    let content = format!("user,item\nann,lamp\n{}bob,desk\n", "x\n".repeat(1_001));
    let chunks = upload_as_asked(&compress(&content), &ImportWarnings::default()).unwrap();
    assert_eq!(chunks.len(), 2);
    assert_eq!(chunks, upload_as_asked(content.as_bytes(), &ImportWarnings::default()).unwrap());
}

#[test]
fn a_whole_file_that_is_truncated_or_replaced_is_an_error() {
    let truncated = |item_count| format!("<rss><channel>{}<item>", "<item><id>a</id></item>".repeat(item_count));
    assert!(preview("a.xml", &truncated(1), json!({})).problem.is_some());
    assert!(upload_as_asked(truncated(1_001).as_bytes(), &ImportWarnings::default()).is_err());

    let mut reader = inspect("a", &compress("id\n1\n"), json!({})).unwrap().reader.unwrap();
    assert!(reader.read_chunk(&compress("id\n2\n"), &Schema::default(), 0, &ImportWarnings::default()).is_err());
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
fn files_that_a_node_cannot_afford_to_read_are_referred_to_the_command() {
    let bomb = compress(vec![b'a'; 1 << 20]).repeat(1_000);
    let large_feed = format!("<rss>{}", " ".repeat(MAX_CHUNK_BYTES));
    for (content, field) in [(&bomb[..], "file"), (&b"PAR1"[..], "file"), (large_feed.as_bytes(), "file.size_bytes")] {
        let error = inspect("a", content, json!({})).unwrap_err();
        assert!(error.message.contains("`docent import`") && error.field.as_deref() == Some(field), "{error}");
    }
}

#[test]
fn a_doubtful_reading_is_a_problem_until_it_is_corrected_or_confirmed() {
    let content = "{\"user\":1,\"item\":1,\"outcome\":true}\n{\"user\":1,\"item\":2,\"outcome\":false}\n";
    let stopped = inspect("a", content.as_bytes(), json!({})).unwrap();
    assert!(stopped.reader.is_none() && stopped.preview.is_doubtful);
    assert!(stopped.preview.problem.unwrap().contains("--map outcome=outcome"));
    for (options, meaning) in [
        (json!({"map": {"outcome": "outcome"}}), "1 like, 0 dislikes, 1 showing"),
        (json!({"confirm_reading": true}), "2 likes, 0 dislikes, 0 showings"),
    ] {
        let settled = preview("a", content, options);
        assert!(settled.problem.is_none() && settled.notes.join("\n").contains(meaning), "{settled:?}");
    }
}

#[test]
fn names_are_left_out_of_an_upload_up_to_its_last_short_chunk() {
    let rows = (0..41).map(|number| format!("u{number:02},DE,Miller{number:02}\n"));
    let content = format!("user_id,country,x\n{}", String::from_iter(rows));
    let warnings = ImportWarnings::default();
    let row_bytes = "u00,DE,Miller00\n".len();
    for chunk in upload(content.as_bytes(), json!({ "kind": "users" }), 20 * row_bytes, &warnings).unwrap() {
        let UploadRows::Users(rows) = chunk else { panic!("{chunk:?} has no users") };
        for row in rows {
            assert_eq!(Vec::from_iter(row.record.unwrap().record.attributes.into_keys()), ["country"]);
        }
    }
    assert!(warnings.counts().iter().any(|(warning, lines)| warning.starts_with("x is left out") && *lines == 41));
}

#[test]
fn each_file_of_an_archive_is_a_part_that_must_be_chosen() {
    let mut writer = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    for (name, content) in [("a.png", &b"\x89PNG\0\xff"[..]), ("views.csv", b"user_id,item_id\nann,a\nbob,b\n")] {
        writer.start_file(name, zip::write::SimpleFileOptions::default()).unwrap();
        std::io::Write::write_all(&mut writer, content).unwrap();
    }
    let archive = writer.finish().unwrap().into_inner();
    let inspected = inspect("shop.zip", &archive, json!({})).unwrap();
    assert_eq!(inspected.preview.parts, ["a.png", "views.csv"]);
    assert!(inspected.reader.is_none() && inspected.preview.problem.unwrap().contains("choose one"));
    assert!(inspect("shop.zip", &archive, json!({ "part": "b.csv" })).is_err());

    let chunks = upload(&archive, json!({ "part": "views.csv" }), archive.len(), &ImportWarnings::default()).unwrap();
    let users: Vec<String> = join_events(chunks).into_iter().map(|row| row.record.unwrap().user_id).collect();
    assert_eq!(users, ["ann", "bob"]);
}

#[test]
fn empty_rows_may_fill_a_whole_chunk() {
    let empty_row = format!("{}\n", ",".repeat(1_000));
    let content = format!("user,item\nann,lamp\n{}bob,mug\n", empty_row.repeat(MAX_CHUNK_BYTES / 1_000));
    let rows = join_events(upload(content.as_bytes(), json!({}), MAX_CHUNK_BYTES, &ImportWarnings::default()).unwrap());
    assert_eq!(rows.iter().map(|row| row.line).collect::<Vec<_>>(), [2, MAX_CHUNK_BYTES as u64 / 1_000 + 3]);
}
