//! Helpers that the unit tests of several sources share.

use crate::catalog::CollectionAttributes;
use crate::entities::ReadableEntity;
use crate::events::EventDefaults;
use crate::file::InputFile;
use crate::json::JsonObject;
use crate::object_mapper::ObjectMapper;
use crate::row::{EntityUpdate, ImportSource, RejectReason, SourceRow};
use crate::time::TimestampParser;

/// The time that [`event_defaults`] gives to events without one.
pub(crate) const DEFAULT_TIMESTAMP_MS: i64 = 7;

/// Writes a temporary file and opens it. The file exists until the returned directory is dropped.
pub(crate) fn temp_input(content: impl AsRef<[u8]>) -> (tempfile::TempDir, InputFile) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("input");
    std::fs::write(&path, content).unwrap();
    let input = InputFile::open(&path).unwrap();
    (dir, input)
}

/// Returns defaults with a fixed clock and no event type.
pub(crate) fn event_defaults() -> EventDefaults {
    EventDefaults {
        event_type: String::new(),
        timestamp_ms: Some(DEFAULT_TIMESTAMP_MS),
        timestamp_parser: TimestampParser::default(),
        now_ms: 2_000_000_000_000,
        unrated: None,
    }
}

/// Reads a source to its end.
pub(crate) fn read_rows<S: ImportSource>(source: &mut S) -> Vec<SourceRow<S::Record>> {
    let mut rows = Vec::new();
    while let Some(row) = source.next_row().unwrap() {
        rows.push(row);
    }
    rows
}

/// Reads a source of items or users to its end, keeping the values that each row sets and dropping its removals.
pub(crate) fn read_entities<T>(mut source: impl ImportSource<Record = EntityUpdate<T>>) -> Vec<SourceRow<T>> {
    let mut rows = Vec::new();
    for SourceRow { line, record } in read_rows(&mut source) {
        rows.push(SourceRow { line, record: record.map(|update| update.record) });
    }
    rows
}

/// Converts an object to the update of an item or a user in an empty collection, without validating it.
pub(crate) fn read_update<T: ReadableEntity>(
    mapper: &ObjectMapper,
    object: JsonObject,
) -> Result<EntityUpdate<T>, RejectReason> {
    T::build(mapper.read_values::<T>(object, None)?, &mut mapper.entity_builder(CollectionAttributes::default()))
}

/// Returns the reason why a row was rejected, and panics if it was accepted.
pub(crate) fn rejection<T: std::fmt::Debug>(row: &SourceRow<T>) -> String {
    row.record.as_ref().expect_err("the row should have been rejected").to_string()
}

/// Copies pairs of texts, such as the `(field, column)` pairs of `--map`.
pub(crate) fn owned_pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(first, second)| ((*first).to_owned(), (*second).to_owned())).collect()
}
