//! The readers of `docent import` for CSV and JSON lines. The first line of an input names the reader.

use crate::choose_parser;
use docent::failure::Result;
use docent::import::events::{Adjacency, Defaults, Jsonl};
use docent::import::file::Input;
use docent::import::records::Quotes;
use docent::import::row::Source;
use docent::import::table::{Csv, Dialect};
use docent::import::things::{self, Reading};
use docent::import::time::Times;
use std::io::Write;

/// The first bytes of gzip, zstd and Parquet. Libraries unpack these, and their cost follows the unpacked size.
const PACKED: [&[u8]; 3] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"PAR1"];

pub(crate) fn run(input: &[u8]) {
    let Some((name, contents)) = choose_parser(input) else { return };
    if PACKED.iter().any(|magic| contents.starts_with(magic)) {
        return;
    }
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file can be created");
    file.write_all(contents).expect("a temporary file can be written");
    let Ok(input) = Input::open(file.path()) else { return };

    let defaults = Defaults {
        event_type: String::new(),
        timestamp_ms: Some(1),
        times: Times::default(),
        now_ms: 1_800_000_000_000,
        unrated: None,
    };
    let backslashes = Dialect { quotes: Quotes::Backslash, ..Dialect::default() };
    match name {
        "events.csv" => read_all(Csv::open(input, &Dialect::default(), defaults)),
        "backslash.csv" => read_all(Csv::open(input, &backslashes, defaults)),
        "items.csv" => read_all(things::items_csv(input, &Reading::default())),
        "users.csv" => read_all(things::users_csv(input, &Reading::default())),
        "movies.csv" => read_all(things::movies(input)),
        "events.jsonl" => read_all(Jsonl::open(input, &[], defaults)),
        "items.jsonl" => read_all(things::items_jsonl(input, &Reading::default())),
        "users.jsonl" => read_all(things::users_jsonl(input, &Reading::default())),
        "adjacency" => read_all(Adjacency::open(input, defaults)),
        _ => {}
    }
}

fn read_all(source: Result<impl Source>) {
    let Ok(mut source) = source else { return };
    let _plan = source.plan();
    while let Ok(Some(_row)) = source.next_row() {}
}
