//! Checks the durability of events by comparing the audit's export with all calls. No acknowledged event may be lost,
//! none may be stored twice, and every stored event must have been sent.

use super::recoveries::ShardRecoveries;
use super::{CheckVerdict, ViolationCollector, format_seconds};
use crate::history::{
    CallOutcome, CallResponse, ClientCall, ClientOperation, History, Observation, RecordedEventOutcome,
};
use crate::names::RecordedLogPosition;
use std::collections::BTreeMap;

/// All calls that sent one event id.
#[derive(Default)]
struct EventSends<'a> {
    operations: Vec<&'a ClientOperation>,
}

impl<'a> EventSends<'a> {
    fn operation_ids(&self) -> Vec<u64> {
        self.operations.iter().map(|operation| operation.id).collect()
    }

    /// Returns the last call that was acknowledged as stored.
    fn last_acked(&self) -> Option<&'a ClientOperation> {
        let acked_sends = self.operations.iter().filter(|operation| is_acked_as_stored(operation));
        acked_sends.max_by_key(|operation| operation.called_us).copied()
    }

    fn user(&self) -> Option<&'a str> {
        self.operations.first().and_then(|operation| operation.call.user())
    }
}

fn event_result(operation: &ClientOperation) -> Option<(RecordedEventOutcome, Option<RecordedLogPosition>)> {
    match operation.response() {
        Some(CallResponse::Event { outcome, position }) => Some((*outcome, *position)),
        _ => None,
    }
}

fn is_acked_as_stored(operation: &ClientOperation) -> bool {
    event_result(operation).is_some_and(|(outcome, _)| outcome.is_stored())
}

/// Returns false if an erasure or deletion was rejected or found nothing to remove.
fn may_have_removed_data(operation: &ClientOperation) -> bool {
    !matches!(operation.outcome, CallOutcome::Rejected(_) | CallOutcome::Ok(CallResponse::Absent {}))
}

pub(super) fn check(history: &History) -> CheckVerdict {
    let mut sent: BTreeMap<&str, EventSends<'_>> = BTreeMap::new();
    let mut erasures: BTreeMap<&str, Vec<&ClientOperation>> = BTreeMap::new();
    let mut deletions: BTreeMap<&str, Vec<&ClientOperation>> = BTreeMap::new();
    for operation in &history.operations {
        match &operation.call {
            ClientCall::Event { event_id, .. } => sent.entry(event_id).or_default().operations.push(operation),
            ClientCall::EraseUser { user } if may_have_removed_data(operation) => {
                erasures.entry(user).or_default().push(operation);
            }
            ClientCall::DeleteEvent { event_id, .. } if may_have_removed_data(operation) => {
                deletions.entry(event_id).or_default().push(operation);
            }
            _ => {}
        }
    }
    let removals = |event_id: &str, sent: Option<&EventSends<'_>>| -> Vec<&ClientOperation> {
        let of_user = sent.and_then(EventSends::user).and_then(|user| erasures.get(user));
        of_user.into_iter().chain(deletions.get(event_id)).flatten().copied().collect()
    };
    let exported = exported_events(history);
    let mut violations = ViolationCollector { checked_count: sent.len() as u64, ..ViolationCollector::default() };
    let reported_count = history.observations.iter().rev().find_map(|observation| match &observation.fact {
        Observation::ExportEnd { events } => Some(*events),
        _ => None,
    });
    let exported_count: u64 = exported.values().map(|copies| copies.len() as u64).sum();
    for (event_id, copies) in &exported {
        let sent = sent.get(event_id);
        check_exported_copies(&mut violations, event_id, copies, sent, &removals(event_id, sent));
    }
    let recoveries = ShardRecoveries::from_history(history);
    let no_erasures = Vec::new();
    for (event_id, sent) in &sent {
        let erased = sent.user().and_then(|user| erasures.get(user)).unwrap_or(&no_erasures);
        let removed = removals(event_id, Some(sent));
        if reported_count == Some(exported_count) && !exported.contains_key(event_id) {
            check_missing_event(&mut violations, event_id, sent, &removed, &recoveries);
        }
        check_acks(&mut violations, event_id, sent, &removed);
        check_resend_after_erasure(&mut violations, event_id, sent, erased, &recoveries);
    }
    match (violations.violation_count, reported_count) {
        (0, None) if violations.checked_count > 0 => CheckVerdict::Unknown {
            reason: "the history has no complete export (`export_end`) to compare the acks with".to_owned(),
        },
        (0, Some(reported_count)) if reported_count != exported_count => CheckVerdict::Unknown {
            reason: format!(
                "the export ended with {reported_count} events, but the history has {exported_count} of them"
            ),
        },
        _ => violations.into_verdict("no event was sent"),
    }
}

/// Returns the user and item of each exported copy, by event id.
fn exported_events(history: &History) -> BTreeMap<&str, Vec<(&str, &str)>> {
    let mut exported: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
    for observation in &history.observations {
        if let Observation::Exported { event_id, user, item } = &observation.fact {
            exported.entry(event_id).or_default().push((user, item));
        }
    }
    exported
}

/// Checks that an exported event was sent, is stored once and unchanged, and was neither rejected nor removed.
fn check_exported_copies(
    violations: &mut ViolationCollector,
    event_id: &str,
    copies: &[(&str, &str)],
    sent: Option<&EventSends<'_>>,
    removed: &[&ClientOperation],
) {
    let Some(sent) = sent else {
        violations.add("phantom", format!("event {event_id} is stored but was never sent"), Vec::new(), None);
        return;
    };
    if copies.len() > 1 {
        violations.add(
            "duplicated",
            format!("event {event_id} is stored {} times", copies.len()),
            sent.operation_ids(),
            None,
        );
    }
    let is_as_sent = |user: &str, item: &str| {
        sent.operations.iter().any(|operation| {
            matches!(&operation.call, ClientCall::Event { user: sent_user, item: sent_item, .. } if sent_user == user && sent_item == item)
        })
    };
    if let Some((user, item)) = copies.iter().find(|(user, item)| !is_as_sent(user, item)) {
        violations.add(
            "altered",
            format!("event {event_id} is stored with user {user} and item {item}, which no call sent"),
            sent.operation_ids(),
            None,
        );
    }
    let may_be_stored = |operation: &&&ClientOperation| {
        is_acked_as_stored(operation) || matches!(operation.outcome, CallOutcome::Unknown(_))
    };
    let Some(last) = sent.operations.iter().filter(may_be_stored).max_by_key(|operation| operation.called_us) else {
        violations.add(
            "rejected but kept",
            format!("event {event_id} is stored although every attempt was rejected"),
            sent.operation_ids(),
            None,
        );
        return;
    };
    let may_be_later = sent.operations.iter().filter(may_be_stored).any(|operation| operation.acked_us().is_none());
    let latest = sent.operations.iter().filter_map(|operation| operation.acked_us()).max().unwrap_or(u64::MAX);
    let removal =
        removed.iter().find(|removal| removal.acked_us().is_some() && removal.called_us > latest && !may_be_later);
    if let Some(removal) = removal {
        let (kind, cause) = match removal.call {
            ClientCall::DeleteEvent { .. } => ("deleted but kept", "it was deleted"),
            _ => ("erased but kept", "its user was erased"),
        };
        let message = format!(
            "event {event_id}, acked at {}, is still stored after {cause} at {}",
            format_seconds(latest),
            format_seconds(removal.called_us)
        );
        violations.add(kind, message, vec![last.id, removal.id], Some(removal.called_us));
    }
}

/// Reports an acknowledged event that is missing from the export, unless a removal or a shard recovery explains it.
fn check_missing_event(
    violations: &mut ViolationCollector,
    event_id: &str,
    sent: &EventSends<'_>,
    removed: &[&ClientOperation],
    recoveries: &ShardRecoveries,
) {
    let Some(last_acked) = sent.last_acked() else { return };
    // An erasure or deletion that may have taken effect after the event explains its absence.
    if removed.iter().any(|removal| removal.acked_us().is_none_or(|acked| acked >= last_acked.called_us)) {
        return;
    }
    let position = event_result(last_acked).and_then(|(_, position)| position);
    if position.is_some_and(|position| recoveries.has_lost(last_acked, position)) {
        return;
    }
    let position_text = position.map_or_else(String::new, |position| format!(" at {position}"));
    let acked = last_acked.returned_us.map(format_seconds).unwrap_or_default();
    let message =
        format!("event {event_id} was acked{position_text} by {} at {acked} but is missing", last_acked.gateway);
    violations.add("lost", message, sent.operation_ids(), last_acked.returned_us);
}

/// Checks that the acknowledgements for one event id are consistent: it is accepted as new only once.
fn check_acks(
    violations: &mut ViolationCollector,
    event_id: &str,
    sent: &EventSends<'_>,
    removed: &[&ClientOperation],
) {
    let accepted =
        |operation: &&&ClientOperation| matches!(event_result(operation), Some((RecordedEventOutcome::Accepted, _)));
    let mut accepted: Vec<&&ClientOperation> = sent.operations.iter().filter(accepted).collect();
    accepted.sort_by_key(|operation| operation.called_us);
    let conflicting_pair = accepted.windows(2).find(|pair| event_result(pair[0]) != event_result(pair[1]));
    if removed.is_empty()
        && let Some([first, second]) = conflicting_pair
    {
        let message =
            format!("event {event_id} was accepted as new twice, by {} and by {}", first.gateway, second.gateway);
        violations.add("accepted twice", message, vec![first.id, second.id], second.returned_us);
    }
    // Duplicates are not checked. A gateway retries writes internally, so even a first call can be reported as a
    // duplicate.
}

/// Checks that an event erased with its user is rejected when resent.
fn check_resend_after_erasure(
    violations: &mut ViolationCollector,
    event_id: &str,
    sent: &EventSends<'_>,
    erased: &[&ClientOperation],
    recoveries: &ShardRecoveries,
) {
    let acked_sends: Vec<&&ClientOperation> =
        sent.operations.iter().filter(|operation| is_acked_as_stored(operation)).collect();
    let is_before = |first: &ClientOperation, second: &ClientOperation| {
        first.acked_us().is_some_and(|acked| acked < second.called_us)
    };
    for erase in erased {
        let before = acked_sends.iter().find(|send| is_before(send, erase));
        let after = acked_sends.iter().find(|send| is_before(erase, send));
        let (Some(before), Some(after)) = (before, after) else { continue };
        let position = event_result(before).and_then(|(_, position)| position);
        if position.is_some_and(|position| recoveries.has_lost(before, position)) {
            continue;
        }
        let message = format!("event {event_id} was erased with its user, but {} accepted a resend", after.gateway);
        violations.add("erased event resurrected", message, vec![before.id, erase.id, after.id], after.returned_us);
        return;
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, discard, event, first_violation, violation_kinds};
    use super::*;
    use RecordedEventOutcome::{Accepted, Duplicate, Erased, NotCollected};

    fn check_history(build: impl FnOnce(&mut HistoryBuilder)) -> CheckVerdict {
        let mut builder = HistoryBuilder::new();
        build(&mut builder);
        check(&builder.history)
    }

    #[test]
    fn acked_events_are_stored_once_and_unknown_outcomes_may_go_either_way() {
        for exported in [&["a", "b", "c"][..], &["a", "b"]] {
            let verdict = check_history(|builder| {
                builder
                    .event((0, 5), "a", Accepted, "users/0@1")
                    .event((6, 9), "a", Duplicate, "")
                    .unknown((0, 9), event("b"));
                builder
                    .event((10, 12), "b", Duplicate, "")
                    .unknown((20, 30), event("c"))
                    .rejected((20, 30), event("d"));
                builder.export(exported);
            });
            assert!(verdict.is_pass(), "{verdict}");
        }
    }

    #[test]
    fn every_kind_of_violation_is_found() {
        let lost =
            |builder: &mut HistoryBuilder| discard(builder.event((0, 5), "a", Accepted, "users/0@1").export(&[]));
        assert_eq!(violation_kinds(&check_history(lost)), ["lost"]);
        assert!(first_violation(&check_history(lost)).message.contains("users/0@1"));
        let duplicated = |builder: &mut HistoryBuilder| {
            builder.event((0, 5), "a", Accepted, "users/0@1").export(&["a", "a"]);
        };
        assert_eq!(violation_kinds(&check_history(duplicated)), ["duplicated"]);
        let phantom = |builder: &mut HistoryBuilder| discard(builder.unknown((0, 5), event("a")).export(&["x"]));
        assert_eq!(violation_kinds(&check_history(phantom)), ["phantom"]);
        let rejected = |builder: &mut HistoryBuilder| discard(builder.rejected((0, 5), event("a")).export(&["a"]));
        assert_eq!(violation_kinds(&check_history(rejected)), ["rejected but kept"]);
        let not_collected =
            |builder: &mut HistoryBuilder| discard(builder.event((0, 5), "a", NotCollected, "").export(&["a"]));
        assert_eq!(violation_kinds(&check_history(not_collected)), ["rejected but kept"]);
        let accepted_twice = |builder: &mut HistoryBuilder| {
            builder.event((0, 5), "a", Accepted, "users/0@1").event((6, 9), "a", Accepted, "users/0@4").export(&["a"]);
        };
        assert_eq!(violation_kinds(&check_history(accepted_twice)), ["accepted twice"]);
        let altered = |builder: &mut HistoryBuilder| {
            let exported =
                Observation::Exported { event_id: "a".to_owned(), user: "u2".to_owned(), item: "i".to_owned() };
            builder
                .event((0, 5), "a", Accepted, "")
                .observe(9, exported)
                .observe(9, Observation::ExportEnd { events: 1 });
        };
        assert_eq!(violation_kinds(&check_history(altered)), ["altered"]);
    }

    #[test]
    fn an_erasure_excuses_only_the_loss_of_earlier_events() {
        let erase = || ClientCall::EraseUser { user: "u1".to_owned() };
        let erased = check_history(|builder| {
            builder.event((0, 5), "a", Accepted, "").done((6, 9), erase()).export(&[]);
        });
        assert!(erased.is_pass(), "{erased}");
        let still_stored = check_history(|builder| {
            builder.event((0, 5), "a", Accepted, "").done((6, 9), erase()).export(&["a"]);
        });
        assert_eq!(violation_kinds(&still_stored), ["erased but kept"]);
        let sent_after_erasure = check_history(|builder| {
            builder
                .event((0, 5), "a", Accepted, "")
                .done((6, 9), erase())
                .event((10, 12), "b", Accepted, "")
                .export(&[]);
        });
        assert_eq!(violation_kinds(&sent_after_erasure), ["lost"]);
        let resent_with = |outcome| {
            check_history(|builder| {
                let exported: &[&str] = if outcome == Erased { &[] } else { &["a"] };
                builder
                    .event((0, 5), "a", Accepted, "")
                    .done((6, 9), erase())
                    .event((10, 12), "a", outcome, "")
                    .export(exported);
            })
        };
        assert!(resent_with(Erased).is_pass());
        assert_eq!(violation_kinds(&resent_with(Accepted)), ["erased event resurrected"]);
        let user_not_found = check_history(|builder| {
            builder
                .event((0, 5), "a", Accepted, "")
                .call((6, 9), erase(), CallOutcome::Ok(CallResponse::Absent {}))
                .export(&[]);
        });
        assert_eq!(violation_kinds(&user_not_found), ["lost"]);
        let possibly_erased = check_history(|builder| {
            builder.unknown((0, 3), erase()).event((5, 9), "a", Accepted, "").export(&[]);
        });
        assert!(
            possibly_erased.is_pass(),
            "an erasure with an unknown outcome may be applied later: {possibly_erased}"
        );
    }

    #[test]
    fn a_deleted_event_stays_deleted_until_it_is_resent() {
        let delete_event = || ClientCall::DeleteEvent { event_id: "a".to_owned(), user: "u1".to_owned() };
        let deleted = check_history(|builder| {
            builder.event((0, 5), "a", Accepted, "").done((6, 9), delete_event()).export(&[]);
        });
        assert!(deleted.is_pass(), "{deleted}");
        let still_stored = check_history(|builder| {
            builder.event((0, 5), "a", Accepted, "").done((6, 9), delete_event()).export(&["a"]);
        });
        assert_eq!(violation_kinds(&still_stored), ["deleted but kept"]);
        let resent = |exported: &[&str]| {
            check_history(|builder| {
                builder.event((0, 5), "a", Accepted, "").done((6, 9), delete_event());
                builder.event((10, 12), "a", Accepted, "");
                builder.export(exported);
            })
        };
        assert!(resent(&["a"]).is_pass());
        assert_eq!(violation_kinds(&resent(&[])), ["lost"]);
        let event_not_found = check_history(|builder| {
            builder.event((0, 5), "a", Accepted, "");
            builder.call((6, 9), delete_event(), CallOutcome::Ok(CallResponse::Absent {}));
            builder.export(&[]);
        });
        assert_eq!(violation_kinds(&event_not_found), ["lost"]);
        let other_event_missing = check_history(|builder| {
            builder.event((0, 5), "a", Accepted, "").event((0, 5), "b", Accepted, "").done((6, 9), delete_event());
            builder.export(&[]);
        });
        assert_eq!(violation_kinds(&other_event_missing), ["lost"], "the missing event b should be reported as lost");
    }

    #[test]
    fn a_shard_recovery_excuses_only_earlier_acks_beyond_its_last_index() {
        let recovered = || Observation::Recovered { shard: crate::names::GroupName::Users(0), last: 1 };
        for (times, position, expected) in [
            ((6, 9), "users/0@2", "pass (2 checked)"),
            ((6, 9), "users/0@1", "lost"),
            ((6, 9), "users/1@2", "lost"),
            ((11, 12), "users/0@2", "lost"),
        ] {
            let verdict = check_history(|builder| {
                builder.event((0, 5), "a", Accepted, "users/0@1").event(times, "b", Accepted, position);
                builder.observe(10, recovered()).export(&["a"]);
            });
            assert_eq!(violation_kinds(&verdict), [expected], "{position} {times:?}");
        }
    }

    #[test]
    fn the_verdict_is_unknown_without_a_complete_export() {
        let no_export = check_history(|builder| discard(builder.event((0, 5), "a", Accepted, "")));
        let partial_export = check_history(|builder| {
            builder.event((0, 5), "a", Accepted, "").observe(9, Observation::ExportEnd { events: 1 });
        });
        assert!(matches!((no_export, partial_export), (CheckVerdict::Unknown { .. }, CheckVerdict::Unknown { .. })));
        assert!(matches!(check_history(|_| {}), CheckVerdict::NotApplicable { .. }));
    }
}
