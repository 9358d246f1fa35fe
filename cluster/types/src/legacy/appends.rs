//! The commands with which format 35 stores events. They state their rules in a time and in entries of the context.

use crate::append::{AppendPolicy, Comparison};
use crate::command::UserCommand;
use crate::event::Event;
use crate::event_record::EventRecord;
use std::collections::BTreeSet;

/// The `received_ms` of a [`UserCommand::Append`] whose events are the rows of a file or a table, which may have been
/// read before. None of them has got its timestamp from the gateway.
pub const SOURCE_APPEND_RECEIVED_MS: i64 = i64::MIN + 1;

/// The `received_ms` of a [`UserCommand::Append`] that combines several requests. Any of its events may have got its
/// timestamp from the gateway.
pub const SHARED_APPEND_RECEIVED_MS: i64 = i64::MIN;

/// Holds a [`Comparison`] other than that of values. It is not stored, and is longer than any key of a client.
pub const REPLACEMENT_RULES_KEY: &str = "docent.replace_an_event_that_differs_in_its_item_or_type_or_value";
const _: () = assert!(REPLACEMENT_RULES_KEY.len() > crate::limits::MAX_NAME_BYTES);
const COMPARE_TIMES: &str = "time";

/// No event has this timestamp.
const NO_RECEIVED_MS: i64 = -1;

/// Returns the command of format 35 that comes closest to [`UserCommand::append`].
///
/// It rejects an event that was deleted and comes again with a later time of its own, if it replaces or if its events
/// have been dated at different times.
pub fn append_command(events: &[Event], policy: AppendPolicy) -> UserCommand {
    let received_ms = received_ms(events);
    let mut events = events.to_vec();
    for event in &mut events {
        let is_replaced_line = policy == AppendPolicy::Replace && event.is_line_state();
        if let Some(import) = event.import.filter(|_| !is_replaced_line && !EventRecord::from(&*event).is_list()) {
            event.origin.later_imports.add(import);
        }
        if policy == AppendPolicy::Replace {
            let rules = match Comparison::for_replacement(&EventRecord::from(&*event)) {
                Comparison::Value => continue,
                Comparison::Content => "",
                Comparison::ContentAndTime => COMPARE_TIMES,
            };
            event.context.insert(REPLACEMENT_RULES_KEY.to_owned(), rules.to_owned());
        }
    }
    match policy {
        AppendPolicy::Keep => UserCommand::Append { events, received_ms },
        AppendPolicy::Replace => UserCommand::ReplaceEvents { events },
        AppendPolicy::FromExport => UserCommand::ImportEvents { events },
    }
}

fn received_ms(events: &[Event]) -> i64 {
    let dated = events.iter().filter(|event| event.origin.is_dated_on_arrival);
    let mut times = BTreeSet::from_iter(dated.map(|event| event.timestamp_ms));
    match times.pop_first() {
        None => NO_RECEIVED_MS,
        Some(time_ms) if times.is_empty() => time_ms,
        Some(_) => SHARED_APPEND_RECEIVED_MS,
    }
}

/// Removes the comparison from an event of such a command.
pub fn take_comparison(event: &mut EventRecord<'_>) -> Comparison {
    let Some(rules) = event.context_value(REPLACEMENT_RULES_KEY) else { return Comparison::Value };
    event.context.retain(|(key, _)| *key != REPLACEMENT_RULES_KEY);
    if rules == COMPARE_TIMES { Comparison::ContentAndTime } else { Comparison::Content }
}
