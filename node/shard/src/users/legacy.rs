//! Reads the appends of format 35, so that they keep their exact effect, and converts its order lines.

use crate::users::append_command::{AppendedEvent, TimestampSource};
use docent_types::append::AppendPolicy;
use docent_types::command::UserCommand;
use docent_types::event_record::EventRecord;
use docent_types::legacy::{SHARED_APPEND_RECEIVED_MS, SOURCE_APPEND_RECEIVED_MS, take_comparison};
use docent_types::order_line::OrderSource;

/// Returns `None` for any other command.
pub(crate) fn appended_events(command: &UserCommand) -> Option<(Vec<AppendedEvent<'_>>, AppendPolicy)> {
    let (events, policy, received_ms) = match command {
        UserCommand::Append { events, received_ms } => (events, AppendPolicy::Keep, Some(*received_ms)),
        UserCommand::ReplaceEvents { events } => (events, AppendPolicy::Replace, None),
        UserCommand::ImportEvents { events } => (events, AppendPolicy::FromExport, None),
        _ => return None,
    };
    let appended = events.iter().map(|event| {
        let mut record = EventRecord::from(event);
        let dating = match received_ms {
            None => TimestampSource::Copy,
            Some(SOURCE_APPEND_RECEIVED_MS) => TimestampSource::Row,
            Some(SHARED_APPEND_RECEIVED_MS) => TimestampSource::Unknown,
            Some(received_ms) if received_ms == event.timestamp_ms => TimestampSource::Arrival,
            Some(_) => TimestampSource::Client,
        };
        let comparison = take_comparison(&mut record);
        let noted_import = event.origin.later_imports.as_slice().first().copied();
        AppendedEvent { user_id: &event.user_id, record, dating, comparison, noted_import }
    });
    Some((appended.collect(), policy))
}

/// Makes a stored line of format 35 one of a typed order, for which `stated` is the first reading. The line is taken to
/// be of the same feed if its id was derived in the same way.
pub(crate) fn adopt_line(line: &mut EventRecord<'_>, stated: &EventRecord<'_>) {
    let feed = stated.order().and_then(|stated| stated.marks.feed).unwrap_or(0);
    let source = line.order_source();
    let feed = match source {
        // No reading has the id of such a line, and only in another feed is it found by its item.
        OrderSource::Collector if stated.order_source() == source => 0,
        _ if stated.order_source() == source => feed,
        _ => feed.wrapping_add(1 + source as u16),
    };
    line.kind.change_order(|line| line.marks.feed = Some(feed));
}
