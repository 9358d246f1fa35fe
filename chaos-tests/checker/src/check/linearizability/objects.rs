//! The sequential specifications of the checked objects, and the extraction of each object's calls from a history.

use super::search::{ObjectCall, SequentialSpec};
use crate::history::{
    CallOutcome, CallResponse, ClientCall, ClientOperation, History, RecordedConsent, RecordedEventOutcome,
};
use std::collections::{BTreeMap, BTreeSet};

/// A value that each write replaces entirely. An erasure is modelled as a write of the initial value, except for
/// consent, which it leaves unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RegisterSpec<V>(std::marker::PhantomData<V>);

/// An operation on a register.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum RegisterAccess<V> {
    Write(V),
    Read(V),
}

impl<V: Clone + Ord + Default> SequentialSpec for RegisterSpec<V> {
    type State = V;
    type Action = RegisterAccess<V>;

    fn initial_state(&self) -> V {
        V::default()
    }

    fn step(&self, state: &V, action: &RegisterAccess<V>) -> Option<V> {
        match action {
            RegisterAccess::Write(value) => Some(value.clone()),
            RegisterAccess::Read(value) => (value == state).then(|| state.clone()),
        }
    }

    fn is_read(&self, action: &RegisterAccess<V>) -> bool {
        matches!(action, RegisterAccess::Read(_))
    }
}

/// Models the number of distinct events stored for a user.
#[derive(Clone, Copy, Debug)]
pub(super) struct EventCounterSpec;

/// An operation on an [`EventCounterSpec`].
#[derive(Clone, Debug, PartialEq)]
pub(super) enum CounterAction {
    /// Sends an event that is neither resent nor deleted, or stands for all attempts to send one event.
    SendOnce,
    /// Sends an event that is also resent or deleted. `is_new` is true if the response reported it as new.
    SendAttempt { event: usize, is_new: bool },
    /// Deletes an event. `existed` is whether the response reported that it was stored, or `None` if there was no
    /// response.
    Delete { event: usize, existed: Option<bool> },
    /// A read that returned this count.
    Read(u64),
    /// The user was erased.
    Erase,
}

impl SequentialSpec for EventCounterSpec {
    /// The number of stored events, and which of the events that are resent or deleted are currently stored.
    type State = (u64, BTreeSet<usize>);
    type Action = CounterAction;

    fn initial_state(&self) -> Self::State {
        (0, BTreeSet::new())
    }

    fn step(&self, (count, stored): &Self::State, action: &CounterAction) -> Option<Self::State> {
        match action {
            CounterAction::SendOnce => Some((count + 1, stored.clone())),
            CounterAction::SendAttempt { event, is_new } if stored.contains(event) => {
                if *is_new {
                    None
                } else {
                    Some((*count, stored.clone()))
                }
            }
            CounterAction::SendAttempt { event, .. } => {
                let mut stored = stored.clone();
                stored.insert(*event);
                Some((count + 1, stored))
            }
            CounterAction::Delete { event, existed } => {
                let mut stored = stored.clone();
                let was_stored = stored.remove(event);
                if existed.is_some_and(|existed| existed != was_stored) {
                    return None;
                }
                Some((count - u64::from(was_stored), stored))
            }
            CounterAction::Read(reported_count) => (reported_count == count).then(|| (*count, stored.clone())),
            CounterAction::Erase => Some(self.initial_state()),
        }
    }

    fn is_read(&self, action: &CounterAction) -> bool {
        matches!(action, CounterAction::Read(_))
    }
}

/// All calls on one object.
pub(super) enum ObjectHistory {
    Consent(Vec<ObjectCall<RegisterAccess<RecordedConsent>>>),
    Blocks(Vec<ObjectCall<RegisterAccess<BTreeSet<String>>>>),
    Profile(Vec<ObjectCall<RegisterAccess<BTreeMap<String, String>>>>),
    Count(Vec<ObjectCall<CounterAction>>),
}

/// Converts an operation that may have taken effect into a call for the search.
fn to_object_call<A>(operation: &ClientOperation, action: A) -> ObjectCall<A> {
    ObjectCall { id: operation.id, called_us: operation.called_us, returned_us: operation.acked_us(), action }
}

/// Returns the name and the calls of each object that was read at least once. Rejected calls and reads without a
/// response are omitted.
pub(super) fn object_histories(history: &History) -> Vec<(String, ObjectHistory)> {
    let mut operations_by_user: BTreeMap<&str, Vec<&ClientOperation>> = BTreeMap::new();
    for operation in &history.operations {
        let is_rejected = matches!(operation.outcome, CallOutcome::Rejected(_));
        let is_unanswered_read = operation.call.is_read() && operation.acked_us().is_none();
        if is_rejected || is_unanswered_read {
            continue;
        }
        if let Some(user) = operation.call.user() {
            operations_by_user.entry(user).or_default().push(operation);
        }
    }

    let mut histories = Vec::new();
    for (user, operations) in operations_by_user {
        let is_erased = operations.iter().any(|operation| matches!(operation.call, ClientCall::EraseUser { .. }));
        let consent =
            prune_unread_writes(operations.iter().filter_map(|operation| consent_call(operation, is_erased)).collect());
        let blocks = prune_unread_writes(operations.iter().filter_map(|operation| blocks_call(operation)).collect());
        let profile = prune_unread_writes(operations.iter().filter_map(|operation| profile_call(operation)).collect());
        let objects = [
            consent.map(|calls| ("consent", ObjectHistory::Consent(calls))),
            blocks.map(|calls| ("blocks", ObjectHistory::Blocks(calls))),
            profile.map(|calls| ("profile", ObjectHistory::Profile(calls))),
            counter_calls(&operations).map(|calls| ("events", ObjectHistory::Count(calls))),
        ];
        for (object_name, object_history) in objects.into_iter().flatten() {
            histories.push((format!("{object_name} of {user}"), object_history));
        }
    }
    histories
}

/// Maps an operation to an access of the consent register. An opt-out survives an erasure but cannot be read until the
/// user has a record again, so "not found" reveals nothing about a user who is erased in the run.
fn consent_call(operation: &ClientOperation, is_erased: bool) -> Option<ObjectCall<RegisterAccess<RecordedConsent>>> {
    let access = match (&operation.call, operation.response()) {
        (ClientCall::SetConsent { consent, .. }, _) => RegisterAccess::Write(*consent),
        (_, Some(CallResponse::Consent(consent) | CallResponse::User { consent, .. })) => {
            RegisterAccess::Read(*consent)
        }
        (ClientCall::ReadConsent { .. } | ClientCall::ReadUser { .. }, Some(CallResponse::Absent {})) if !is_erased => {
            RegisterAccess::Read(RecordedConsent::default())
        }
        _ => return None,
    };
    Some(to_object_call(operation, access))
}

fn blocks_call(operation: &ClientOperation) -> Option<ObjectCall<RegisterAccess<BTreeSet<String>>>> {
    let access = match (&operation.call, operation.response()) {
        (ClientCall::SetBlocks { items, .. }, _) => RegisterAccess::Write(items.clone()),
        (ClientCall::EraseUser { .. }, _) => RegisterAccess::Write(BTreeSet::new()),
        (_, Some(CallResponse::Blocks(blocks) | CallResponse::User { blocks, .. })) => {
            RegisterAccess::Read(blocks.clone())
        }
        (ClientCall::ReadBlocks { .. } | ClientCall::ReadUser { .. }, Some(CallResponse::Absent {})) => {
            RegisterAccess::Read(BTreeSet::new())
        }
        _ => return None,
    };
    Some(to_object_call(operation, access))
}

fn profile_call(operation: &ClientOperation) -> Option<ObjectCall<RegisterAccess<BTreeMap<String, String>>>> {
    let access = match (&operation.call, operation.response()) {
        (ClientCall::PutUser { attributes, .. }, _) => RegisterAccess::Write(attributes.clone()),
        (ClientCall::EraseUser { .. }, _) => RegisterAccess::Write(BTreeMap::new()),
        (_, Some(CallResponse::User { attributes, .. })) => RegisterAccess::Read(attributes.clone()),
        (ClientCall::ReadUser { .. }, Some(CallResponse::Absent {})) => RegisterAccess::Read(BTreeMap::new()),
        _ => return None,
    };
    Some(to_object_call(operation, access))
}

/// Removes writes with an unknown outcome whose value no read returned, since no linearization needs them. Returns
/// `None` if there are no reads.
fn prune_unread_writes<V: Ord + Clone>(
    mut calls: Vec<ObjectCall<RegisterAccess<V>>>,
) -> Option<Vec<ObjectCall<RegisterAccess<V>>>> {
    let mut values_read = BTreeSet::new();
    for call in &calls {
        if let RegisterAccess::Read(value) = &call.action {
            values_read.insert(value.clone());
        }
    }
    if values_read.is_empty() {
        return None;
    }

    calls.retain(|call| match &call.action {
        RegisterAccess::Write(value) => call.returned_us.is_some() || values_read.contains(value),
        RegisterAccess::Read(_) => true,
    });
    Some(calls)
}

/// How one event id is used in a user's operations.
#[derive(Clone, Copy, Default)]
struct EventUsage {
    /// The number that identifies the event in a [`CounterAction`].
    number: usize,
    /// The number of calls that send or delete the event.
    call_count: usize,
}

/// Returns the calls on a user's event counter, or `None` if the count was never read.
fn counter_calls(operations: &[&ClientOperation]) -> Option<Vec<ObjectCall<CounterAction>>> {
    let mut usage_by_event: BTreeMap<&str, EventUsage> = BTreeMap::new();
    for operation in operations {
        if let ClientCall::Event { event_id, .. } | ClientCall::DeleteEvent { event_id, .. } = &operation.call {
            let next_number = usage_by_event.len();
            let usage = usage_by_event.entry(event_id).or_insert(EventUsage { number: next_number, call_count: 0 });
            usage.call_count += 1;
        }
    }

    let mut calls = Vec::new();
    for operation in operations {
        if let Some(action) = counter_action(operation, &usage_by_event) {
            calls.push(to_object_call(operation, action));
        }
    }
    let has_read = calls.iter().any(|call| matches!(call.action, CounterAction::Read(_)));
    has_read.then(|| merge_resent_events(calls))
}

/// Replaces the attempts to send an event with one equivalent call, unless the event may have been removed again.
///
/// The search then tracks how many of the events that were retried during an outage are stored, instead of which ones.
fn merge_resent_events(calls: Vec<ObjectCall<CounterAction>>) -> Vec<ObjectCall<CounterAction>> {
    if calls.iter().any(|call| call.action == CounterAction::Erase) {
        return calls;
    }
    let mut merged = Vec::new();
    let mut calls_by_event: BTreeMap<usize, Vec<ObjectCall<CounterAction>>> = BTreeMap::new();
    for call in calls {
        match call.action {
            CounterAction::SendAttempt { event, .. } | CounterAction::Delete { event, .. } => {
                calls_by_event.entry(event).or_default().push(call);
            }
            _ => merged.push(call),
        }
    }
    for event_calls in calls_by_event.into_values() {
        match as_single_send(&event_calls) {
            Some(send) => merged.push(send),
            None => merged.extend(event_calls),
        }
    }
    // The evidence for a violation takes the latest calls from the end of the list.
    merged.sort_by_key(|call| call.id);
    merged
}

/// Returns a call that spans the time in which one event can have been stored, which ends at its first acknowledgement.
/// Returns `None` if the event is deleted, or if its responses contradict each other, which the search must report.
fn as_single_send(calls: &[ObjectCall<CounterAction>]) -> Option<ObjectCall<CounterAction>> {
    if calls.iter().any(|call| matches!(call.action, CounterAction::Delete { .. })) {
        return None;
    }
    let reported_as_new: Vec<&ObjectCall<CounterAction>> =
        calls.iter().filter(|call| matches!(call.action, CounterAction::SendAttempt { is_new: true, .. })).collect();
    let first = match reported_as_new[..] {
        [] => calls.iter().min_by_key(|call| call.called_us)?,
        [only] => only,
        _ => return None,
    };
    let returned_us = calls.iter().filter_map(|call| call.returned_us).min();
    if returned_us.is_some_and(|returned_us| returned_us < first.called_us) {
        return None;
    }
    Some(ObjectCall { id: first.id, called_us: first.called_us, returned_us, action: CounterAction::SendOnce })
}

/// Maps an operation to an action on the event counter, or to `None` if it neither changes nor reads the count.
fn counter_action(operation: &ClientOperation, usage_by_event: &BTreeMap<&str, EventUsage>) -> Option<CounterAction> {
    match (&operation.call, operation.response()) {
        (_, Some(CallResponse::Event { outcome, .. })) if !outcome.is_stored() => None,
        (ClientCall::Event { event_id, .. }, response) => {
            let usage = usage_by_event.get(event_id.as_str()).copied().unwrap_or_default();
            if usage.call_count == 1 {
                return Some(CounterAction::SendOnce);
            }
            let is_new = matches!(response, Some(CallResponse::Event { outcome: RecordedEventOutcome::Accepted, .. }));
            Some(CounterAction::SendAttempt { event: usage.number, is_new })
        }
        (ClientCall::DeleteEvent { event_id, .. }, response) => {
            let usage = usage_by_event.get(event_id.as_str())?;
            let existed = response.map(|response| !matches!(response, CallResponse::Absent {}));
            Some(CounterAction::Delete { event: usage.number, existed })
        }
        (ClientCall::EraseUser { .. }, _) => Some(CounterAction::Erase),
        (_, Some(CallResponse::User { events, .. })) => Some(CounterAction::Read(*events)),
        (ClientCall::ReadUser { .. }, Some(CallResponse::Absent {})) => Some(CounterAction::Read(0)),
        _ => None,
    }
}
