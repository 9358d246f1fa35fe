//! Checks a backup or an export. Its user records must pass the same checks as ordinary reads, it must contain both
//! sides of every merge, and it must contain every acknowledged event once, under the right user id.

use super::person::{PersonHistories, PersonHistory};
use super::records::{self, RecordRead};
use crate::check::{ViolationCollector, format_seconds};
use crate::history::{ConsentFlag, IdentityCall, IdentityOperation, RecordedUserSnapshot, RecordedUserState};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(
    people: &PersonHistories<'_>,
    snapshot: &RecordedUserSnapshot,
    violations: &mut ViolationCollector,
) {
    violations.checked_count += 1;
    let read = RecordRead {
        name: format!(
            "the {} from {} to {}",
            snapshot.source,
            format_seconds(snapshot.started_us),
            format_seconds(snapshot.finished_us)
        ),
        from_us: snapshot.started_us,
        until_us: snapshot.finished_us,
    };
    records::check_links_agree(&snapshot.users, &read, violations);
    let mut owners: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for event in &snapshot.events {
        owners.entry(&event.sent_as).or_default().push(&event.user);
    }
    for person in people.all() {
        for user in &person.ids {
            records::check(person, user, resolve_alias(snapshot, user).as_ref(), &read, violations);
        }
        for event_id in sent_events(person) {
            match owners.remove(event_id) {
                Some(owners) => check_stored_event(person, event_id, &owners, snapshot, &read, violations),
                None => check_missing_event(person, event_id, &read, violations),
            }
        }
    }
    for (event_id, owners) in owners {
        let message = format!("event {event_id} is stored under {owners:?}, but was rejected or never sent");
        read.report(violations, "phantom event", message);
    }
}

/// Returns a user's record as a read would see it: an alias has the consent and the blocks of its account.
fn resolve_alias(snapshot: &RecordedUserSnapshot, user: &str) -> Option<RecordedUserState> {
    let mut state = snapshot.users.get(user)?.clone();
    if let Some(account) = state.merged_into.as_ref().and_then(|account| snapshot.users.get(account)) {
        state.consent = account.consent;
        state.blocks = account.blocks.clone();
    }
    Some(state)
}

fn sent_events<'a>(person: &PersonHistory<'a>) -> BTreeSet<&'a str> {
    let sends = person.operations.iter().copied().filter(|operation| operation.may_apply());
    let event_ids = sends.filter_map(|operation| match &operation.call {
        IdentityCall::Event { event_id } => Some(event_id.as_str()),
        _ => None,
    });
    event_ids.collect()
}

fn check_stored_event(
    person: &PersonHistory<'_>,
    event_id: &str,
    owners: &[&str],
    snapshot: &RecordedUserSnapshot,
    read: &RecordRead,
    violations: &mut ViolationCollector,
) {
    let Some(last_send) = person.sends(event_id).max_by_key(|send| send.effect_complete_us()) else { return };
    let sender = last_send.user.as_str();
    let account = snapshot.users.get(sender).and_then(|state| state.merged_into.as_deref());
    let expected_owner = account.unwrap_or(sender);
    if owners.len() > 1 {
        read.report(violations, "event duplicated", format!("event {event_id} is stored under {owners:?}"));
    } else if owners != [expected_owner] {
        let message = format!("event {event_id} of {sender} is stored under {owners:?} instead of {expected_owner}");
        read.report(violations, "event misplaced", message);
    }
    if let Some(erasure) = person.erasure_covering(last_send, read.from_us) {
        read.report(violations, "erased event kept", format!("event {event_id} is stored after {erasure}"));
    }
    for deletion in person.calls(IdentityCall::DeleteEvent { event_id: event_id.to_owned() }) {
        if last_send.is_acked_before(deletion.called_us) && deletion.is_acked_before(read.from_us) {
            read.report(violations, "deleted event kept", format!("event {event_id} is stored after {deletion}"));
        }
    }
}

fn check_missing_event(
    person: &PersonHistory<'_>,
    event_id: &str,
    read: &RecordRead,
    violations: &mut ViolationCollector,
) {
    let Some(send) = person.sends(event_id).find(|send| send.is_acked_before(read.from_us)) else { return };
    // The event has the timestamp of the first call that stored it.
    let first_sent_us = person.sends(event_id).map(|send| send.called_us).min().unwrap_or_default();
    let may_be_deleted = person
        .calls(IdentityCall::DeleteEvent { event_id: event_id.to_owned() })
        .any(|deletion| deletion.may_apply_within(first_sent_us, read.until_us));
    let may_be_erased = person.may_be_erased_by_timestamp(first_sent_us, read.until_us);
    if !may_be_deleted && !may_be_erased && !may_be_refused_by_account(person, send) {
        read.report(violations, "event lost", format!("{send} was acknowledged and is missing"));
    }
}

/// Returns true if the sender may have been merged into an account that had `collect` off. The sender's own opt-out
/// does not count, because it does not remove earlier events.
fn may_be_refused_by_account(person: &PersonHistory<'_>, send: &IdentityOperation) -> bool {
    person.merges().filter(|merge| merge.user == send.user).any(|merge| {
        let mut opt_outs = person.calls(IdentityCall::OptOut { flag: ConsentFlag::Collect });
        opt_outs.any(|opt_out| opt_out.user != send.user && opt_out.called_us <= merge.effect_complete_us())
    })
}
