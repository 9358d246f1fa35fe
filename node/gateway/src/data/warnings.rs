//! Warnings about events that were stored but carry no signal, or a different one than they appear to.

use crate::data::events::{EventResult, IngestOutcome};
use docent_types::event::Event;
use docent_types::schema::Schema;
use std::collections::BTreeMap;
use std::sync::Arc;

/// One thing about the events of one type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventWarning {
    pub event_type: String,
    /// Events of the batch that it is about.
    pub event_count: u64,
    /// For a person: what it is, and what to do.
    pub message: String,
}

/// Warnings of one answer: each event of a batch may have a type of its own.
const MAX_WARNINGS: usize = 50;

/// A reason why an event carries less signal than its client may expect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum EventWarningKind {
    UndeclaredType,
    MissingValue,
    OutsideScale,
    TimestampInSeconds,
}

/// The first time, in ms since 1970, that is not taken for one in seconds: in March 1973.
const MIN_PLAUSIBLE_TIMESTAMP_MS: i64 = 100_000_000_000;

/// Events with a doubt, by their places in the batch.
#[derive(Debug, Default)]
pub(crate) struct FlaggedEvents(Vec<(usize, Arc<str>, EventWarningKind)>);

impl FlaggedEvents {
    /// Looks at the events of a batch.
    pub(crate) fn from_events(schema: &Schema, events: &[(usize, Event)]) -> FlaggedEvents {
        let doubt = |event: &Event| match (schema.types.get(&*event.event_type), event.value) {
            (None, _) => Some(EventWarningKind::UndeclaredType),
            (Some(declared), None) if declared.is_conditional() => Some(EventWarningKind::MissingValue),
            (Some(declared), Some(value)) if declared.scale.is_some_and(|scale| !scale.contains(value)) => {
                Some(EventWarningKind::OutsideScale)
            }
            _ if (1..MIN_PLAUSIBLE_TIMESTAMP_MS).contains(&event.timestamp_ms) => {
                Some(EventWarningKind::TimestampInSeconds)
            }
            _ => None,
        };
        let doubted =
            events.iter().filter_map(|(place, event)| Some((*place, event.event_type.clone(), doubt(event)?)));
        FlaggedEvents(doubted.collect())
    }

    /// Types that the schema does not declare.
    pub(crate) fn undeclared_types(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|(.., doubt)| *doubt == EventWarningKind::UndeclaredType).map(|(_, name, _)| &**name)
    }

    /// One warning for each type and doubt, about the events that are kept by now.
    pub(crate) fn to_warnings(&self, schema: &Schema, results: &[EventResult]) -> Vec<EventWarning> {
        let is_kept = |place: usize| {
            results
                .get(place)
                .is_some_and(|result| matches!(result.outcome, IngestOutcome::Accepted | IngestOutcome::Duplicate))
        };
        let mut events: BTreeMap<(&str, EventWarningKind), u64> = BTreeMap::new();
        for (_, name, doubt) in self.0.iter().filter(|(place, ..)| is_kept(*place)) {
            *events.entry((&**name, *doubt)).or_default() += 1;
        }
        let warning = |((name, doubt), events): ((&str, EventWarningKind), u64)| EventWarning {
            event_type: name.to_owned(),
            event_count: events,
            message: warning_message(schema, name, doubt),
        };
        events.into_iter().take(MAX_WARNINGS).map(warning).collect()
    }
}

fn warning_message(schema: &Schema, name: &str, doubt: EventWarningKind) -> String {
    let scale = schema.types.get(name).and_then(|declared| declared.scale);
    match (doubt, scale) {
        (EventWarningKind::UndeclaredType, _) => format!(
            "the type {name:?} is not declared: its events are kept, but have no effect; declare it with `docent schema apply`"
        ),
        (EventWarningKind::MissingValue, _) => format!("events of type {name:?} carry no signal without a value"),
        (EventWarningKind::TimestampInSeconds, _) => format!(
            "events of type {name:?} are from before 1973: a numeric timestamp is in milliseconds since 1970, not seconds"
        ),
        (EventWarningKind::OutsideScale, scale) => format!(
            "values of type {name:?} lie outside its scale{}; declare another one with `scale = [MIN, MAX]` in the file passed to `docent schema apply`",
            scale.map(|scale| format!(", which is {scale}")).unwrap_or_default()
        ),
    }
}
