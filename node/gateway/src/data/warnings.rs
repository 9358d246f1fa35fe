//! Warnings about events that were stored but carry no signal, or a different one than they appear to.

use crate::data::events::{EventResult, IngestOutcome};
use docent_types::event::Event;
use docent_types::schema::{EventType, Schema};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A warning about the events of one type in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventWarning {
    pub event_type: String,
    /// The number of affected events.
    pub event_count: u64,
    /// A human-readable description of the problem and its remedy.
    pub message: String,
}

/// Maximum number of warnings in one response. Without it, each event of a batch could cause its own warning.
pub const MAX_WARNINGS: usize = 50;

/// A reason why an event carries less signal than its client may expect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventWarningKind {
    UndeclaredType,
    MissingValue,
    OutsideScale,
    TimestampInSeconds,
    ShareTooLarge,
    UnusedValue,
}

/// Timestamps before this one, in March 1973, were probably given in seconds instead of milliseconds.
const MIN_PLAUSIBLE_TIMESTAMP_MS: i64 = 100_000_000_000;

struct FlaggedEvent {
    batch_index: usize,
    event_type: Arc<str>,
    kind: EventWarningKind,
}

/// The events of a batch that deserve a warning if they are stored.
pub(crate) struct FlaggedEvents(Vec<FlaggedEvent>);

impl FlaggedEvents {
    /// Checks the events, which are paired with their indexes in the batch, against the schema.
    pub(crate) fn from_events(schema: &Schema, events: &[(usize, Event)]) -> FlaggedEvents {
        let mut flagged = Vec::new();
        for run in events.chunk_by(|(_, a), (_, b)| a.event_type == b.event_type) {
            let checker = TypeChecker::new(schema, &run[0].1.event_type);
            for (batch_index, event) in run {
                if let Some(kind) = checker.check(event.value, event.timestamp_ms) {
                    flagged.push(FlaggedEvent {
                        batch_index: *batch_index,
                        event_type: event.event_type.clone(),
                        kind,
                    });
                }
            }
        }
        FlaggedEvents(flagged)
    }

    /// Returns the types that the schema does not declare.
    pub(crate) fn undeclared_types(&self) -> BTreeSet<&str> {
        let mut types = BTreeSet::new();
        types.extend(
            self.0
                .iter()
                .filter(|event| event.kind == EventWarningKind::UndeclaredType)
                .map(|event| &*event.event_type),
        );
        types
    }

    /// Returns one warning for each event type and kind of problem, counting only the events that are now stored.
    pub(crate) fn to_warnings(&self, schema: &Schema, results: &[EventResult]) -> Vec<EventWarning> {
        let mut counts: BTreeMap<(&str, EventWarningKind), u64> = BTreeMap::new();
        for event in &self.0 {
            let outcome = results.get(event.batch_index).map(|result| &result.outcome);
            if matches!(outcome, Some(IngestOutcome::Accepted | IngestOutcome::Duplicate)) {
                *counts.entry((&*event.event_type, event.kind)).or_default() += 1;
            }
        }

        let warnings = counts.into_iter().take(MAX_WARNINGS).map(|((event_type, kind), event_count)| EventWarning {
            event_type: event_type.to_owned(),
            event_count,
            message: warning_message(schema, event_type, kind),
        });
        warnings.collect()
    }
}

/// Returns the first problem of an event, if it has any.
pub fn check_event(
    schema: &Schema,
    type_name: &str,
    value: Option<f32>,
    timestamp_ms: i64,
) -> Option<EventWarningKind> {
    TypeChecker::new(schema, type_name).check(value, timestamp_ms)
}

/// Checks events of one type, which it looks up once.
struct TypeChecker<'a> {
    schema: &'a Schema,
    name: &'a str,
    declared: Option<&'a EventType>,
    ignores_values: OnceCell<bool>,
}

impl<'a> TypeChecker<'a> {
    fn new(schema: &'a Schema, name: &'a str) -> TypeChecker<'a> {
        TypeChecker { schema, name, declared: schema.types.get(name), ignores_values: OnceCell::new() }
    }

    fn ignores_values(&self) -> bool {
        *self.ignores_values.get_or_init(|| self.schema.ignores_consumed_amount(self.name))
    }

    fn check(&self, value: Option<f32>, timestamp_ms: i64) -> Option<EventWarningKind> {
        let Some(event_type) = self.declared else {
            return Some(EventWarningKind::UndeclaredType);
        };
        match value {
            None if event_type.is_conditional() => Some(EventWarningKind::MissingValue),
            Some(value) if event_type.scale.is_some_and(|scale| !scale.contains(value)) => {
                Some(EventWarningKind::OutsideScale)
            }
            _ if (1..MIN_PLAUSIBLE_TIMESTAMP_MS).contains(&timestamp_ms) => Some(EventWarningKind::TimestampInSeconds),
            Some(value) if event_type.measure.is_some() && self.schema.is_implausible_share(self.name, value) => {
                Some(EventWarningKind::ShareTooLarge)
            }
            Some(value) if value != 1.0 && self.ignores_values() => Some(EventWarningKind::UnusedValue),
            _ => None,
        }
    }
}

fn warning_message(schema: &Schema, name: &str, kind: EventWarningKind) -> String {
    let scale = schema.types.get(name).and_then(|declared| declared.scale);
    match (kind, scale) {
        (EventWarningKind::UndeclaredType, _) => format!(
            "the type {name:?} is not declared: its events are kept, but have no effect; declare it with `docent schema apply`"
        ),
        (EventWarningKind::MissingValue, _) => format!("events of type {name:?} carry no signal without a value"),
        (EventWarningKind::TimestampInSeconds, _) => format!(
            "events of type {name:?} are from before 1973: a numeric timestamp is in milliseconds since 1970, not seconds"
        ),
        (EventWarningKind::ShareTooLarge, _) => format!(
            "values of type {name:?} are shares, where 1 is the whole item, but these are far larger and count as 1; \
             send shares, or declare `measure = \"amount\"` for seconds or plays"
        ),
        (EventWarningKind::UnusedValue, _) => format!(
            "values of type {name:?} are stored, but each event counts as the same like; declare `measure = \"share\"` \
             or `measure = \"amount\"` with `docent schema apply`"
        ),
        (EventWarningKind::OutsideScale, scale) => format!(
            "values of type {name:?} lie outside its scale{}; declare another one with `scale = [MIN, MAX]` in the file passed to `docent schema apply`",
            scale.map(|scale| format!(", which is {scale}")).unwrap_or_default()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::schema::measure::ValueMeasure;

    #[test]
    fn a_value_that_is_not_read_as_it_was_meant_gets_a_warning() {
        let check = |schema: &Schema, name, value| check_event(schema, name, Some(value), MIN_PLAUSIBLE_TIMESTAMP_MS);
        let mut schema = Schema::default();
        assert_eq!(check(&schema, "watch", 600.0), Some(EventWarningKind::UnusedValue));
        for (name, value) in [("watch", 1.0), ("purchase", 600.0), ("add_to_cart", 600.0), ("rating", 4.0)] {
            assert_eq!(check(&schema, name, value), None, "{name}");
        }

        schema.types.get_mut("watch").unwrap().measure = Some(ValueMeasure::Share);
        assert_eq!(check(&schema, "watch", 600.0), Some(EventWarningKind::ShareTooLarge));
        assert_eq!(check(&schema, "watch", 1.3), None);
        schema.types.get_mut("watch").unwrap().measure = Some(ValueMeasure::Amount);
        assert_eq!(check(&schema, "watch", 600.0), None);
    }
}
