//! Reads the events of an append, each with the rules that apply to it.

use crate::users::legacy;
use docent_types::append::{AppendPolicy, Comparison};
use docent_types::command::UserCommand;
use docent_types::event_record::EventRecord;
use docent_types::{Result, UserId};

/// Where an event's time comes from. That decides whether it can be told from a repetition of an older event.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimestampSource {
    /// The gateway dated it, and gives each retry a later time.
    Arrival,
    /// Its client did.
    Client,
    /// Either of those.
    Unknown,
    /// It is a row of a file or a table, which may have been read before.
    Row,
    /// It is the state of an order line or part of an export, and never a new event under an old id.
    Copy,
}

/// One event of an append.
pub(crate) struct AppendedEvent<'a> {
    pub(crate) user_id: &'a UserId,
    pub(crate) record: EventRecord<'a>,
    pub(crate) dating: TimestampSource,
    pub(crate) comparison: Comparison,
    /// The import that a stored event with this id is to list among its later ones.
    pub(crate) noted_import: Option<u32>,
}

/// Calls `read` with the events and the policy of a command. Returns `None` unless it is an append.
pub(crate) fn with_appended_events<T>(
    command: &UserCommand,
    read: impl FnOnce(Vec<AppendedEvent<'_>>, AppendPolicy) -> Result<T>,
) -> Result<Option<T>> {
    let UserCommand::AppendEvents { events: batch, policy } = command else {
        return legacy::appended_events(command).map(|(events, policy)| read(events, policy)).transpose();
    };
    let block = batch.decode()?;
    let mut events = Vec::with_capacity(block.event_count());
    for row in batch.records(&block) {
        let (user_id, record) = row?;
        let comparison =
            if *policy == AppendPolicy::Replace { Comparison::for_replacement(&record) } else { Comparison::Value };
        let dating = dating(&record, *policy);
        events.push(AppendedEvent { user_id, dating, comparison, noted_import: record.import, record });
    }
    read(events, *policy).map(Some)
}

fn dating(record: &EventRecord<'_>, policy: AppendPolicy) -> TimestampSource {
    match policy {
        AppendPolicy::FromExport => TimestampSource::Copy,
        AppendPolicy::Replace if record.order().is_some_and(|line| line.revision.is_some()) => TimestampSource::Copy,
        // Imports and connectors always ask to replace, and fill in missing times themselves.
        AppendPolicy::Replace if record.origin.is_undated || !record.origin.is_dated_on_arrival => TimestampSource::Row,
        _ if record.origin.is_dated_on_arrival => TimestampSource::Arrival,
        _ => TimestampSource::Client,
    }
}
