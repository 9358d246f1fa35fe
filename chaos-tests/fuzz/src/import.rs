//! Fuzzes the readers of `docent import` for CSV and JSON lines. The first line of an input names the reader.

use crate::choose_parser;
use docent_ingest::Result;
use docent_ingest::csv::{CsvDialect, CsvEventSource};
use docent_ingest::entities::{self, EntityReadOptions};
use docent_ingest::events::{AdjacencyEventSource, EventDefaults, JsonlEventSource};
use docent_ingest::file::InputFile;
use docent_ingest::records::QuoteStyle;
use docent_ingest::row::ImportSource;
use docent_ingest::time::TimestampParser;
use std::io::Write;

/// The magic bytes of gzip, zstd and Parquet. Libraries decompress such input, at a cost that depends on the
/// decompressed size and not on the input's length.
const COMPRESSED_MAGICS: [&[u8]; 3] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"PAR1"];

pub(crate) fn run(input: &[u8]) {
    let Some((name, contents)) = choose_parser(input) else { return };
    if COMPRESSED_MAGICS.iter().any(|magic| contents.starts_with(magic)) {
        return;
    }
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file can be created");
    file.write_all(contents).expect("a temporary file can be written");
    let Ok(input) = InputFile::open(file.path()) else { return };

    let defaults = EventDefaults {
        event_type: String::new(),
        timestamp_ms: Some(1),
        timestamp_parser: TimestampParser::default(),
        now_ms: 1_800_000_000_000,
        unrated: None,
    };
    let backslashes = CsvDialect { quotes: QuoteStyle::Backslash, ..CsvDialect::default() };
    match name {
        "events.csv" => read_all(CsvEventSource::open(input, &CsvDialect::default(), defaults)),
        "backslash.csv" => read_all(CsvEventSource::open(input, &backslashes, defaults)),
        "items.csv" => read_all(entities::open_items_csv(input, &EntityReadOptions::default())),
        "users.csv" => read_all(entities::open_users_csv(input, &EntityReadOptions::default())),
        "movies.csv" => read_all(entities::open_movielens_movies(input)),
        "events.jsonl" => read_all(JsonlEventSource::open(input, &[], defaults)),
        "items.jsonl" => read_all(entities::open_items_jsonl(input, &EntityReadOptions::default())),
        "users.jsonl" => read_all(entities::open_users_jsonl(input, &EntityReadOptions::default())),
        "adjacency" => read_all(AdjacencyEventSource::open(input, defaults)),
        _ => {}
    }
}

fn read_all(source: Result<impl ImportSource>) {
    let Ok(mut source) = source else { return };
    let _plan = source.plan_notes();
    while let Ok(Some(_row)) = source.next_row() {}
}
