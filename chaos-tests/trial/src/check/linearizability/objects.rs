//! The sequential specifications of the checked objects, and the extraction of each object's calls from a history.

use super::search::ObjectCall;
use crate::history::{
    CallOutcome, CallResponse, ClientCall, ClientOperation, History, RecordedConsent, RecordedEventOutcome,
};
use std::collections::{BTreeMap, BTreeSet};

/// The behaviour of an object when its operations run one at a time.
pub(super) trait SequentialSpec {
    type State: Clone + Ord;
    type Action: PartialEq;
    fn initial_state(&self) -> Self::State;
    /// Returns the state after `action`, or `None` if the action's result is impossible in `state`.
    fn step(&self, state: &Self::State, action: &Self::Action) -> Option<Self::State>;
    /// Returns true if the action never changes the state.
    fn is_read(&self, action: &Self::Action) -> bool;
}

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

/// An operation on a [`EventCounterSpec`].
#[derive(Clone, Debug, PartialEq)]
pub(super) enum CounterAction {
    /// Sends an event that is neither resent nor deleted.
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
    /// The count, and the stored events among those that are resent or deleted.
    type State = (u64, BTreeSet<usize>);
    type Action = CounterAction;

    fn initial_state(&self) -> Self::State {
        (0, BTreeSet::new())
    }

    fn step(&self, (count, kept): &Self::State, action: &CounterAction) -> Option<Self::State> {
        match action {
            CounterAction::SendOnce => Some((count + 1, kept.clone())),
            CounterAction::SendAttempt { event, is_new } => match (kept.contains(event), is_new) {
                (true, true) => None,
                (true, false) => Some((*count, kept.clone())),
                (false, _) => {
                    let mut kept = kept.clone();
                    kept.insert(*event);
                    Some((count + 1, kept))
                }
            },
            CounterAction::Delete { event, existed: is_there } => {
                let mut kept = kept.clone();
                let was_there = kept.remove(event);
                is_there.is_none_or(|said| said == was_there).then(|| (count - u64::from(was_there), kept))
            }
            CounterAction::Read(said) => (said == count).then(|| (*count, kept.clone())),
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
fn to_entry<A>(operation: &ClientOperation, action: A) -> ObjectCall<A> {
    ObjectCall { id: operation.id, called_us: operation.called_us, returned_us: operation.acked_us(), action }
}

/// Returns the name and the calls of each object that was read at least once. Rejected calls and reads without a
/// response are omitted.
pub(super) fn object_histories(history: &History) -> Vec<(String, ObjectHistory)> {
    let mut users: BTreeMap<&str, Vec<&ClientOperation>> = BTreeMap::new();
    for operation in &history.operations {
        let is_refused = matches!(operation.outcome, CallOutcome::Rejected(_));
        let is_unread = operation.call.is_read() && operation.acked_us().is_none();
        if let Some(user) = operation.call.user().filter(|_| !is_refused && !is_unread) {
            users.entry(user).or_default().push(operation);
        }
    }
    let mut questions = Vec::new();
    for (user, operations) in users {
        let is_erased = operations.iter().any(|operation| matches!(operation.call, ClientCall::EraseUser { .. }));
        let consent = prune_unread_writes(
            operations.iter().filter_map(|operation| consent_entry(operation, is_erased)).collect(),
        );
        let blocks = prune_unread_writes(operations.iter().filter_map(|operation| blocks_entry(operation)).collect());
        let profile = prune_unread_writes(operations.iter().filter_map(|operation| profile_entry(operation)).collect());
        let each = [
            consent.map(|entries| ("consent", ObjectHistory::Consent(entries))),
            blocks.map(|entries| ("blocks", ObjectHistory::Blocks(entries))),
            profile.map(|entries| ("profile", ObjectHistory::Profile(entries))),
            counter_entries(&operations).map(|entries| ("events", ObjectHistory::Count(entries))),
        ];
        questions.extend(each.into_iter().flatten().map(|(what, question)| (format!("{what} of {user}"), question)));
    }
    questions
}

/// Maps an operation to an access of the consent register. An opt-out survives an erasure but cannot be read until the
/// user has a record again, so "not found" reveals nothing about a user who is erased in the run.
fn consent_entry(operation: &ClientOperation, is_erased: bool) -> Option<ObjectCall<RegisterAccess<RecordedConsent>>> {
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
    Some(to_entry(operation, access))
}

fn blocks_entry(operation: &ClientOperation) -> Option<ObjectCall<RegisterAccess<BTreeSet<String>>>> {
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
    Some(to_entry(operation, access))
}

fn profile_entry(operation: &ClientOperation) -> Option<ObjectCall<RegisterAccess<BTreeMap<String, String>>>> {
    let access = match (&operation.call, operation.response()) {
        (ClientCall::PutUser { attributes, .. }, _) => RegisterAccess::Write(attributes.clone()),
        (ClientCall::EraseUser { .. }, _) => RegisterAccess::Write(BTreeMap::new()),
        (_, Some(CallResponse::User { attributes, .. })) => RegisterAccess::Read(attributes.clone()),
        (ClientCall::ReadUser { .. }, Some(CallResponse::Absent {})) => RegisterAccess::Read(BTreeMap::new()),
        _ => return None,
    };
    Some(to_entry(operation, access))
}

/// Removes writes with an unknown outcome whose value no read returned, since no linearization needs them. Returns
/// `None` if there are no reads.
fn prune_unread_writes<V: Ord + Clone>(
    entries: Vec<ObjectCall<RegisterAccess<V>>>,
) -> Option<Vec<ObjectCall<RegisterAccess<V>>>> {
    let read: BTreeSet<V> = entries
        .iter()
        .filter_map(|entry| match &entry.action {
            RegisterAccess::Read(value) => Some(value.clone()),
            RegisterAccess::Write(_) => None,
        })
        .collect();
    let is_wanted = |entry: &ObjectCall<RegisterAccess<V>>| match &entry.action {
        RegisterAccess::Write(value) => entry.returned_us.is_some() || read.contains(value),
        RegisterAccess::Read(_) => true,
    };
    (!read.is_empty()).then(|| entries.into_iter().filter(is_wanted).collect())
}

/// Returns the calls on a user's event counter, or `None` if the count was never read.
fn counter_entries(operations: &[&ClientOperation]) -> Option<Vec<ObjectCall<CounterAction>>> {
    let mut tries: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for operation in operations {
        if let ClientCall::Event { event_id, .. } | ClientCall::TakeBack { event_id, .. } = &operation.call {
            let fresh = tries.len();
            tries.entry(event_id).or_insert((fresh, 0)).1 += 1;
        }
    }
    let tally = |operation: &&ClientOperation| match (&operation.call, operation.response()) {
        (_, Some(CallResponse::Event { outcome, .. })) if !outcome.is_stored() => None,
        (ClientCall::Event { event_id, .. }, response) => {
            let (event, count) = tries.get(event_id.as_str()).copied().unwrap_or_default();
            let is_new = matches!(response, Some(CallResponse::Event { outcome: RecordedEventOutcome::Accepted, .. }));
            Some(if count == 1 { CounterAction::SendOnce } else { CounterAction::SendAttempt { event, is_new } })
        }
        (ClientCall::TakeBack { event_id, .. }, response) => {
            let exists = response.map(|response| !matches!(response, CallResponse::Absent {}));
            tries.get(event_id.as_str()).map(|(event, _)| CounterAction::Delete { event: *event, existed: exists })
        }
        (ClientCall::EraseUser { .. }, _) => Some(CounterAction::Erase),
        (_, Some(CallResponse::User { events, .. })) => Some(CounterAction::Read(*events)),
        (ClientCall::ReadUser { .. }, Some(CallResponse::Absent {})) => Some(CounterAction::Read(0)),
        _ => None,
    };
    let entries: Vec<ObjectCall<CounterAction>> =
        operations.iter().filter_map(|operation| Some(to_entry(operation, tally(operation)?))).collect();
    entries.iter().any(|entry| matches!(entry.action, CounterAction::Read(_))).then_some(entries)
}
