//! The sequential specifications of the checked objects, and the extraction of each object's calls from a history.

use super::search::Entry;
use crate::history::{Answer, Call, Consent, EventOutcome, History, Operation, Outcome};
use std::collections::{BTreeMap, BTreeSet};

/// The behaviour of an object when its operations run one at a time.
pub(super) trait Object {
    type State: Clone + Ord;
    type Action: PartialEq;
    fn start(&self) -> Self::State;
    /// Returns the state after `action`, or `None` if the action's result is impossible in `state`.
    fn step(&self, state: &Self::State, action: &Self::Action) -> Option<Self::State>;
    /// Returns true if the action never changes the state.
    fn is_read(&self, action: &Self::Action) -> bool;
}

/// A value that each write replaces entirely. An erasure is modelled as a write of the initial value, except for
/// consent, which it leaves unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Register<V>(std::marker::PhantomData<V>);

/// An operation on a register.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Access<V> {
    Write(V),
    Read(V),
}

impl<V: Clone + Ord + Default> Object for Register<V> {
    type State = V;
    type Action = Access<V>;

    fn start(&self) -> V {
        V::default()
    }

    fn step(&self, state: &V, action: &Access<V>) -> Option<V> {
        match action {
            Access::Write(value) => Some(value.clone()),
            Access::Read(value) => (value == state).then(|| state.clone()),
        }
    }

    fn is_read(&self, action: &Access<V>) -> bool {
        matches!(action, Access::Read(_))
    }
}

/// Models the number of distinct events stored for a user.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counter;

/// An operation on a [`Counter`].
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Tally {
    /// Sends an event that is neither resent nor deleted.
    Once,
    /// Sends an event that is also resent or deleted. `is_new` is true if the response reported it as new.
    Try { event: usize, is_new: bool },
    /// Deletes an event. `existed` is whether the response reported that it was stored, or `None` if there was no
    /// response.
    TakeBack { event: usize, is_there: Option<bool> },
    /// A read that returned this count.
    Read(u64),
    /// The user was erased.
    Erase,
}

impl Object for Counter {
    /// The count, and the stored events among those that are resent or deleted.
    type State = (u64, BTreeSet<usize>);
    type Action = Tally;

    fn start(&self) -> Self::State {
        (0, BTreeSet::new())
    }

    fn step(&self, (count, kept): &Self::State, action: &Tally) -> Option<Self::State> {
        match action {
            Tally::Once => Some((count + 1, kept.clone())),
            Tally::Try { event, is_new } => match (kept.contains(event), is_new) {
                (true, true) => None,
                (true, false) => Some((*count, kept.clone())),
                (false, _) => {
                    let mut kept = kept.clone();
                    kept.insert(*event);
                    Some((count + 1, kept))
                }
            },
            Tally::TakeBack { event, is_there } => {
                let mut kept = kept.clone();
                let was_there = kept.remove(event);
                is_there.is_none_or(|said| said == was_there).then(|| (count - u64::from(was_there), kept))
            }
            Tally::Read(said) => (said == count).then(|| (*count, kept.clone())),
            Tally::Erase => Some(self.start()),
        }
    }

    fn is_read(&self, action: &Tally) -> bool {
        matches!(action, Tally::Read(_))
    }
}

/// All calls on one object.
pub(super) enum Question {
    Consent(Vec<Entry<Access<Consent>>>),
    Blocks(Vec<Entry<Access<BTreeSet<String>>>>),
    Profile(Vec<Entry<Access<BTreeMap<String, String>>>>),
    Count(Vec<Entry<Tally>>),
}

/// Converts an operation that may have taken effect into a call for the search.
fn entry<A>(operation: &Operation, action: A) -> Entry<A> {
    Entry { id: operation.id, called_us: operation.called_us, returned_us: operation.acked_us(), action }
}

/// Returns the name and the calls of each object that was read at least once. Rejected calls and reads without a
/// response are omitted.
pub(super) fn questions(history: &History) -> Vec<(String, Question)> {
    let mut users: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in &history.operations {
        let is_refused = matches!(operation.outcome, Outcome::Rejected(_));
        let is_unread = operation.call.is_read() && operation.acked_us().is_none();
        if let Some(user) = operation.call.user().filter(|_| !is_refused && !is_unread) {
            users.entry(user).or_default().push(operation);
        }
    }
    let mut questions = Vec::new();
    for (user, operations) in users {
        let is_erased = operations.iter().any(|operation| matches!(operation.call, Call::EraseUser { .. }));
        let consent = pruned(operations.iter().filter_map(|operation| consent(operation, is_erased)).collect());
        let blocks = pruned(operations.iter().filter_map(|operation| blocks(operation)).collect());
        let profile = pruned(operations.iter().filter_map(|operation| profile(operation)).collect());
        let each = [
            consent.map(|entries| ("consent", Question::Consent(entries))),
            blocks.map(|entries| ("blocks", Question::Blocks(entries))),
            profile.map(|entries| ("profile", Question::Profile(entries))),
            counted(&operations).map(|entries| ("events", Question::Count(entries))),
        ];
        questions.extend(each.into_iter().flatten().map(|(what, question)| (format!("{what} of {user}"), question)));
    }
    questions
}

/// Maps an operation to an access of the consent register. An opt-out survives an erasure but cannot be read until the
/// user has a record again, so "not found" reveals nothing about a user who is erased in the run.
fn consent(operation: &Operation, is_erased: bool) -> Option<Entry<Access<Consent>>> {
    let access = match (&operation.call, operation.answer()) {
        (Call::SetConsent { consent, .. }, _) => Access::Write(*consent),
        (_, Some(Answer::Consent(consent) | Answer::User { consent, .. })) => Access::Read(*consent),
        (Call::ReadConsent { .. } | Call::ReadUser { .. }, Some(Answer::Absent {})) if !is_erased => {
            Access::Read(Consent::default())
        }
        _ => return None,
    };
    Some(entry(operation, access))
}

fn blocks(operation: &Operation) -> Option<Entry<Access<BTreeSet<String>>>> {
    let access = match (&operation.call, operation.answer()) {
        (Call::SetBlocks { items, .. }, _) => Access::Write(items.clone()),
        (Call::EraseUser { .. }, _) => Access::Write(BTreeSet::new()),
        (_, Some(Answer::Blocks(blocks) | Answer::User { blocks, .. })) => Access::Read(blocks.clone()),
        (Call::ReadBlocks { .. } | Call::ReadUser { .. }, Some(Answer::Absent {})) => Access::Read(BTreeSet::new()),
        _ => return None,
    };
    Some(entry(operation, access))
}

fn profile(operation: &Operation) -> Option<Entry<Access<BTreeMap<String, String>>>> {
    let access = match (&operation.call, operation.answer()) {
        (Call::PutUser { attributes, .. }, _) => Access::Write(attributes.clone()),
        (Call::EraseUser { .. }, _) => Access::Write(BTreeMap::new()),
        (_, Some(Answer::User { attributes, .. })) => Access::Read(attributes.clone()),
        (Call::ReadUser { .. }, Some(Answer::Absent {})) => Access::Read(BTreeMap::new()),
        _ => return None,
    };
    Some(entry(operation, access))
}

/// Removes writes with an unknown outcome whose value no read returned, since no linearization needs them. Returns
/// `None` if there are no reads.
fn pruned<V: Ord + Clone>(entries: Vec<Entry<Access<V>>>) -> Option<Vec<Entry<Access<V>>>> {
    let read: BTreeSet<V> = entries
        .iter()
        .filter_map(|entry| match &entry.action {
            Access::Read(value) => Some(value.clone()),
            Access::Write(_) => None,
        })
        .collect();
    let is_wanted = |entry: &Entry<Access<V>>| match &entry.action {
        Access::Write(value) => entry.returned_us.is_some() || read.contains(value),
        Access::Read(_) => true,
    };
    (!read.is_empty()).then(|| entries.into_iter().filter(is_wanted).collect())
}

/// Returns the calls on a user's event counter, or `None` if the count was never read.
fn counted(operations: &[&Operation]) -> Option<Vec<Entry<Tally>>> {
    let mut tries: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for operation in operations {
        if let Call::Event { event_id, .. } | Call::TakeBack { event_id, .. } = &operation.call {
            let fresh = tries.len();
            tries.entry(event_id).or_insert((fresh, 0)).1 += 1;
        }
    }
    let tally = |operation: &&Operation| match (&operation.call, operation.answer()) {
        (_, Some(Answer::Event { outcome, .. })) if !outcome.is_kept() => None,
        (Call::Event { event_id, .. }, answer) => {
            let (event, count) = tries.get(event_id.as_str()).copied().unwrap_or_default();
            let is_new = matches!(answer, Some(Answer::Event { outcome: EventOutcome::Accepted, .. }));
            Some(if count == 1 { Tally::Once } else { Tally::Try { event, is_new } })
        }
        (Call::TakeBack { event_id, .. }, answer) => {
            let is_there = answer.map(|answer| !matches!(answer, Answer::Absent {}));
            tries.get(event_id.as_str()).map(|(event, _)| Tally::TakeBack { event: *event, is_there })
        }
        (Call::EraseUser { .. }, _) => Some(Tally::Erase),
        (_, Some(Answer::User { events, .. })) => Some(Tally::Read(*events)),
        (Call::ReadUser { .. }, Some(Answer::Absent {})) => Some(Tally::Read(0)),
        _ => None,
    };
    let entries: Vec<Entry<Tally>> =
        operations.iter().filter_map(|operation| Some(entry(operation, tally(operation)?))).collect();
    entries.iter().any(|entry| matches!(entry.action, Tally::Read(_))).then_some(entries)
}
