//! Fuzzes the readers of `docent import` for CSV, JSON lines and shop feeds, and those of uploads and streams. The
//! first line of an input names the reader, or holds the options of an upload.

use crate::choose_parser;
use docent_api::uploads::{UploadFormat, UploadOptions, UploadedFile};
use docent_ingest::Result;
use docent_ingest::csv::{CsvDialect, CsvEventSource};
use docent_ingest::entities::{self, EntityReadOptions};
use docent_ingest::events::{AdjacencyEventSource, EventDefaults, JsonlEventSource};
use docent_ingest::feeds::{self, FeedOptions};
use docent_ingest::file::InputFile;
use docent_ingest::records::QuoteStyle;
use docent_ingest::row::ImportSource;
use docent_ingest::stream::{EntityStreamReader, EventOrOrderReader, StreamFormat, StreamMessage, StreamReader};
use docent_ingest::time::TimestampParser;
use docent_ingest::upload::inspect_upload;
use docent_ingest::warnings::ImportWarnings;
use docent_proto::v1::{Item, User};
use docent_types::schema::Schema;
use std::io::Write;

const NOW_MS: i64 = 1_800_000_000_000;
/// The magic bytes of gzip, zstd, Parquet, zip and `.xls`. Libraries decompress such input, at a cost that depends on the
/// decompressed size and not on the input's length.
const COMPRESSED_MAGICS: [&[u8]; 5] = [b"PK\x03\x04", b"\xd0\xcf\x11\xe0", b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"PAR1"];

pub(crate) fn run(input: &[u8]) {
    let Some((name, contents)) = choose_parser(input) else { return };
    if COMPRESSED_MAGICS.iter().any(|magic| contents.starts_with(magic)) {
        return;
    }
    if let Ok(options) = docent_transport::parse_json_body(name.as_bytes()) {
        return upload(contents, options);
    }
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file can be created");
    file.write_all(contents).expect("a temporary file can be written");
    let Ok(input) = InputFile::open(file.path()) else { return };

    let defaults = EventDefaults {
        event_type: String::new(),
        timestamp_ms: Some(1),
        timestamp_parser: TimestampParser::default(),
        now_ms: NOW_MS,
        unrated: None,
    };
    let backslashes = CsvDialect { quotes: QuoteStyle::Backslash, ..CsvDialect::default() };
    let format =
        StreamFormat { map: Vec::new(), event_format: Default::default(), encoding: None, defaults: defaults.clone() };
    match name {
        "events.message" => read_message(EventOrOrderReader::new(format), contents),
        "items.message" => read_message(EntityStreamReader::<Item>::new(format), contents),
        "users.message" => read_message(EntityStreamReader::<User>::new(format), contents),
        "events.csv" => read_all(CsvEventSource::open(input, &CsvDialect::default(), defaults)),
        "backslash.csv" => read_all(CsvEventSource::open(input, &backslashes, defaults)),
        "items.csv" => read_all(entities::open_items(input, UploadFormat::Csv, &EntityReadOptions::default())),
        "users.csv" => read_all(entities::open_users(input, UploadFormat::Csv, &EntityReadOptions::default())),
        "movies.csv" => read_all(entities::open_movielens_movies(input)),
        "events.jsonl" => read_all(JsonlEventSource::open(input, &[], defaults)),
        "items.jsonl" => read_all(entities::open_items(input, UploadFormat::Jsonl, &EntityReadOptions::default())),
        "users.jsonl" => read_all(entities::open_users(input, UploadFormat::Jsonl, &EntityReadOptions::default())),
        "lists.jsonl" => {
            let map = [("item_id", "a.b.id"), ("type", "a.type"), ("value", "a.0.b.1")];
            let map = map.map(|(field, path)| (field.to_owned(), path.to_owned()));
            read_all(JsonlEventSource::open(input, &map, defaults));
        }
        "feed" => {
            let Ok(Some(feed)) = feeds::detect(&input, &CsvDialect::default()) else { return };
            read_all(feeds::open(input, feed.format, &FeedOptions { now_ms: NOW_MS, ..FeedOptions::default() }));
        }
        "adjacency" => read_all(AdjacencyEventSource::open(input, defaults)),
        _ => {}
    }
}

/// Previews a file, and reads it in a chunk that ends in its middle and in as many further ones as it needs.
fn upload(contents: &[u8], options: UploadOptions) {
    let schema = Schema::default();
    let file = UploadedFile { name: "upload".to_owned(), size_bytes: contents.len() as u64, modified_ms: 1 };
    let Ok(inspected) = inspect_upload(file, options, contents.to_vec().into(), &schema, Default::default(), NOW_MS)
    else {
        return;
    };
    let Some(mut reader) = inspected.reader else { return };
    if reader.needs_whole_file() {
        // Such a file may turn out to be malformed after the rows of its preview.
        let warnings = ImportWarnings::default();
        while reader.next_chunk().is_some() && reader.read_chunk(contents, &schema, NOW_MS, &warnings).is_ok() {}
        return;
    }
    let mut is_first_chunk = true;
    while let Some(wanted) = reader.next_chunk() {
        let rest = &contents[wanted.start as usize..];
        let data = if is_first_chunk { &rest[..rest.len().div_ceil(2)] } else { rest };
        reader.read_chunk(data, &schema, NOW_MS, &ImportWarnings::default()).expect("a previewed file can be read");
        let has_advanced = reader.next_chunk().is_none_or(|next| next.start > wanted.start);
        assert!(is_first_chunk || has_advanced, "the rest of the file was not read");
        is_first_chunk = false;
    }
}

fn read_message(reader: Result<impl StreamReader>, value: &[u8]) {
    let message = StreamMessage { topic: "fuzz", partition: 0, offset: 0, timestamp_ms: Some(1), value };
    let mut reader = reader.expect("an empty map is valid");
    reader.read(&message, NOW_MS);
    reader.read_tombstone(value);
}

fn read_all(source: Result<impl ImportSource>) {
    let Ok(mut source) = source else { return };
    let _plan = source.plan_notes();
    while let Ok(Some(_row)) = source.next_row() {}
}
