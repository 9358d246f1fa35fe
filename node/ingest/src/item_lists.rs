//! Makes events of the lists that a row of a delimited file has beside its own item.
//!
//! The field `impressions` has the items that were shown with the event, as in Amazon Personalize. The field `history`
//! has the user's earlier items, the oldest first and without times, as in MIND, which repeats it in every row.

use crate::cells;
use crate::columns::{ColumnMapping, EVENT_FIELDS, FieldSynonyms};
use crate::csv::{CsvDialect, CsvEventSource};
use crate::error::{IngestError, Result};
use crate::events::{EventDefaults, EventFileContext};
use crate::file::InputFile;
use crate::nested::{MAX_EXPANDED_BYTES, MAX_LIST_ELEMENTS};
use crate::row::{ImportRecord, ImportSource, RejectReason};
use crate::table::is_missing;
use docent_proto::v1::Event;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

pub(crate) const IMPRESSIONS_FIELD: &str = "impressions";
pub(crate) const HISTORY_FIELD: &str = "history";
/// These fields have no synonyms, because a column with such a name often holds a count or a text.
const LIST_FIELDS: [FieldSynonyms; 2] = [(IMPRESSIONS_FIELD, &[]), (HISTORY_FIELD, &[])];
/// The fields of a delimited file of events.
pub(crate) static CSV_EVENT_FIELDS: LazyLock<Vec<FieldSynonyms>> =
    LazyLock::new(|| EVENT_FIELDS.into_iter().chain(LIST_FIELDS).collect());

pub(crate) const IMPRESSION_TYPE: &str = "impression";
/// A history ends this long before the file's first event, so that it is no part of that visit.
const HISTORY_GAP_MS: i64 = 3_600_000;
/// The time between two items of a history, which keeps their order.
const HISTORY_STEP_MS: i64 = 1_000;
/// The maximum number of histories, and of pairs of a user and an item, that are remembered.
const MAX_TRACKED_HASHES: usize = 1_500_000;

/// Reads the lists in the rows of one file.
#[derive(Default)]
pub(crate) struct ItemListReader {
    separator: String,
    /// The time of the file's earliest event, if it has histories.
    start_ms: Option<i64>,
    /// The time of the earliest event other than an impression, by the hash of its user and item.
    first_event_ms: HashMap<u64, i64>,
    /// The hashes of the histories that have been read. The cluster drops the repetitions of any others by their ids.
    seen_histories: HashSet<u64>,
    hasher: RandomState,
}

impl ItemListReader {
    /// Creates the reader. A file with histories is read once here, because its rows may be in any order.
    ///
    /// # Errors
    /// The file has histories, and is an upload or cannot be read.
    pub(crate) fn open(input: &InputFile, dialect: &CsvDialect, defaults: &EventDefaults) -> Result<ItemListReader> {
        let given_separator = dialect.multi_item.separator.as_str();
        let separator = if given_separator.is_empty() { "|" } else { given_separator };
        let mut reader = ItemListReader { separator: separator.to_owned(), ..ItemListReader::default() };
        if dialect.map.iter().all(|(field, _)| field != HISTORY_FIELD) {
            return Ok(reader);
        }
        if input.is_uploaded() {
            return Err(IngestError::invalid_options("an upload cannot read histories")
                .with_hint("import the file with `docent import csv`"));
        }

        let mut without_lists = dialect.clone();
        without_lists.map.retain(|(field, _)| field != HISTORY_FIELD && field != IMPRESSIONS_FIELD);
        let mut source = CsvEventSource::open(input.clone(), &without_lists, defaults.clone())?;
        while let Some(row) = source.next_row()? {
            if let Ok(event) = row.record {
                reader.record_time(&event);
            }
        }
        Ok(reader)
    }

    fn record_time(&mut self, event: &Event) {
        // One row with 0 for an unknown time must not move all histories to 1970.
        let Some(time_ms) = event.timestamp_ms.filter(|time_ms| *time_ms > 0) else { return };
        self.start_ms = Some(self.start_ms.unwrap_or(time_ms).min(time_ms));
        if event.r#type != IMPRESSION_TYPE && self.first_event_ms.len() < MAX_TRACKED_HASHES {
            let hash = self.hasher.hash_one((&event.user_id, &event.item_id));
            let first_ms = self.first_event_ms.entry(hash).or_insert(time_ms);
            *first_ms = time_ms.min(*first_ms);
        }
    }

    /// Returns the completed events of a row's lists. `row_event` is the row's own event, before it is completed.
    ///
    /// # Errors
    /// A list is too long, or one of its events is invalid.
    pub(crate) fn read_events(
        &mut self,
        row_event: &Event,
        columns: &ColumnMapping,
        fields: &[String],
        file: &EventFileContext,
    ) -> Result<Vec<Event>, RejectReason> {
        let mut events = Vec::new();
        if let Some(cell) = columns.cell(fields, IMPRESSIONS_FIELD).filter(|cell| !is_missing(cell)) {
            // The row's own item gets an impression too, or its click would not count towards its click rate.
            let impression = Event {
                event_id: String::new(),
                item_id: String::new(),
                r#type: IMPRESSION_TYPE.to_owned(),
                value: None,
                position: None,
                ..row_event.clone()
            };
            events = complete_events(IMPRESSIONS_FIELD, &impression, self.split(cell), file)?;
        }
        if let Some(cell) = columns.cell(fields, HISTORY_FIELD).filter(|cell| !is_missing(cell)) {
            events.extend(self.read_history(row_event, cell, file)?);
        }
        Ok(events)
    }

    fn read_history(
        &mut self,
        row_event: &Event,
        cell: &str,
        file: &EventFileContext,
    ) -> Result<Vec<Event>, RejectReason> {
        // Without the row's time and session, an item gets the same event id in every row and in every file.
        let mut template = Event { user_id: row_event.user_id.clone(), ..Event::default() };
        if template.user_id.is_empty() {
            template.session_id = row_event.session_id.clone();
        }
        let mut events = complete_events(HISTORY_FIELD, &template, self.split(cell), file)?;
        events.retain(|event| !self.has_earlier_row(event, row_event.timestamp_ms));

        let ids: Vec<_> = events.iter().map(|event| (&event.user_id, &event.item_id)).collect();
        let hash = self.hasher.hash_one(ids);
        if self.seen_histories.contains(&hash) {
            return Ok(Vec::new());
        }
        if self.seen_histories.len() < MAX_TRACKED_HASHES {
            self.seen_histories.insert(hash);
        }

        for (later_count, event) in events.iter_mut().rev().enumerate() {
            let lead_ms = HISTORY_GAP_MS + later_count as i64 * HISTORY_STEP_MS;
            event.timestamp_ms = self.start_ms.or(event.timestamp_ms).map(|start_ms| (start_ms - lead_ms).max(0));
        }
        Ok(events)
    }

    /// Returns true if a history has an item because of an earlier row, which is imported with its real time.
    fn has_earlier_row(&self, event: &Event, row_time_ms: Option<i64>) -> bool {
        let first_ms = self.first_event_ms.get(&self.hasher.hash_one((&event.user_id, &event.item_id)));
        first_ms.zip(row_time_ms).is_some_and(|(first_ms, row_time_ms)| *first_ms < row_time_ms)
    }

    /// Splits a printed list or separated ids. Of too many ids, it returns enough to show that.
    fn split(&self, cell: &str) -> Vec<String> {
        if let Some(ids) = cells::parse_list(cell).and_then(|elements| cells::element_names(&elements)) {
            return ids;
        }
        let ids = cell.split(self.separator.as_str()).map(str::trim).filter(|id| !id.is_empty());
        ids.take(MAX_LIST_ELEMENTS + 1).map(str::to_owned).collect()
    }
}

/// Completes a copy of `template` for each item of the list in `field`.
fn complete_events(
    field: &str,
    template: &Event,
    item_ids: Vec<String>,
    file: &EventFileContext,
) -> Result<Vec<Event>, RejectReason> {
    let id_bytes: usize = item_ids.iter().map(String::len).sum();
    let total_bytes = id_bytes + item_ids.len() * template.size_bytes();
    if item_ids.len() > MAX_LIST_ELEMENTS || total_bytes > MAX_EXPANDED_BYTES {
        let message =
            format!("the list has more than {MAX_LIST_ELEMENTS} items or {MAX_EXPANDED_BYTES} bytes of events");
        return Err(RejectReason::for_field(field, message));
    }
    let events = item_ids.into_iter().map(|item_id| Event { item_id, ..template.clone() });
    events.map(|mut event| file.complete_event(&mut event, false).map(|()| event)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::SourceRow;
    use crate::test_support::{event_defaults, owned_pairs, read_rows, rejection, temp_input};

    fn read(field: &str, rows: &str) -> Vec<SourceRow<Event>> {
        let (_dir, input) = temp_input(format!("user,item,time,list\n{rows}"));
        let dialect = CsvDialect { map: owned_pairs(&[(field, "list")]), ..CsvDialect::default() };
        read_rows(&mut CsvEventSource::open(input, &dialect, event_defaults()).unwrap())
    }

    #[test]
    fn a_history_counts_once_and_precedes_all_rows_in_its_order() {
        // The rows are not sorted, and the history of the later one has grown by the item of the earlier one.
        let rows = read(HISTORY_FIELD, "u,d,1700090000,b|a|c\nu,c,1700000000,\"['b', 'a']\"\n");
        let mut events: Vec<Event> = rows.into_iter().map(|row| row.record.unwrap()).collect();
        events.sort_by_key(|event| (event.timestamp_ms, event.item_id.clone()));
        let items: Vec<&str> = events.iter().map(|event| event.item_id.as_str()).collect();
        assert_eq!(items, ["b", "a", "c", "d"]);

        let in_other_file = read(HISTORY_FIELD, "u,e,1800000000,b\n").remove(1).record.unwrap();
        assert_eq!(in_other_file.event_id, events[0].event_id);
    }

    #[test]
    fn a_list_that_is_too_long_rejects_its_line_once() {
        let rows = read(IMPRESSIONS_FIELD, &format!("u,a,5,{}\n", "a|".repeat(MAX_LIST_ELEMENTS + 1)));
        assert_eq!(rows.len(), 1);
        assert!(rejection(&rows[0]).starts_with("impressions: the list has more than"));
    }
}
