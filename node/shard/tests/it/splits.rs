//! Tests the phases of a split, and that the children end up with exactly their parent's records.

use crate::support::{ALL_SLOTS, any_event, apply_users, event, hasher, user_id};
use docent_placement::split::halves;
use docent_shard::layout::key;
use docent_shard::lifecycle::split::{ChildRecordReader, SplitPhase, read_split_record};
use docent_shard::{InMemoryView, StateView};
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::Event;
use docent_types::split::{CopiedRecords, SplitChunk, SplitCommand, SplitCommandOutcome, SplitCopyMilestone, SplitId};
use docent_types::{Keyspace, SlotRange};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

const SPLIT: SplitId = SplitId(1);

/// The state of a user shard, and the index of its last entry.
#[derive(Default)]
struct TestShard {
    state: InMemoryView,
    index: u64,
}

impl TestShard {
    fn apply(&mut self, command: UserCommand) -> UserOutcome {
        self.index += 1;
        apply_users(&mut self.state, self.index, &[command], 1).remove(0).outcome
    }

    fn step(&mut self, command: SplitCommand) -> SplitCommandOutcome {
        match self.apply(UserCommand::Split(command)) {
            UserOutcome::Split(outcome) => outcome,
            other => panic!("a step of a split returned {other:?}"),
        }
    }

    fn copy(
        &mut self,
        attempt: u64,
        records: CopiedRecords,
        milestone: Option<SplitCopyMilestone>,
    ) -> SplitCommandOutcome {
        self.step(SplitCommand::Copy(SplitChunk { attempt, number: self.index + 1, records, milestone }))
    }

    fn phase(&self) -> SplitPhase {
        read_split_record(&self.state, Keyspace::Users).unwrap().unwrap_or_default().phase
    }

    fn records(&self, from: &[u8], to: Option<&[u8]>) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut records = BTreeMap::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            records.insert(key.to_vec(), value.to_vec());
            Ok(ControlFlow::Continue(()))
        };
        self.state.scan(from, to, &mut visit).unwrap();
        records
    }

    fn records_of(&self, slots: SlotRange) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let (from, to) = key::slot_bounds(Keyspace::Users, slots);
        self.records(&from, Some(&to))
    }

    /// Applies a command, and returns the keys that it changed.
    fn write(&mut self, command: UserCommand) -> Vec<Vec<u8>> {
        let before = self.records(&[], None);
        self.apply(command);
        let after = self.records(&[], None);
        let keys: BTreeSet<&Vec<u8>> = before.keys().chain(after.keys()).collect();
        keys.into_iter().filter(|key| before.get(*key) != after.get(*key)).cloned().collect()
    }
}

fn append(events: Vec<Event>) -> UserCommand {
    UserCommand::Append { events, received_ms: 10 }
}

fn any_write() -> impl Strategy<Value = UserCommand> {
    let erase = |user: u8| UserCommand::DeleteUser { user_id: user_id(user), erased_ms: 0, max_valid_time_ms: None };
    prop_oneof![4 => proptest::collection::vec(any_event(), 1..5).prop_map(append), 1 => any::<u8>().prop_map(erase)]
}

/// Copies small pages to the child, and applies one of `writes` to the parent after each page. Stops early after
/// `max_pages`, as a leader that fails would.
fn run_attempt(
    parent: &mut TestShard,
    child: &mut TestShard,
    slots: SlotRange,
    writes: &mut impl Iterator<Item = UserCommand>,
    max_pages: usize,
) {
    assert_eq!(parent.step(SplitCommand::Begin(SPLIT)), SplitCommandOutcome::Done);
    let attempt = parent.index;
    let mut reader = ChildRecordReader::new(Keyspace::Users, hasher(), ALL_SLOTS, slots);
    for _ in 0..max_pages {
        if reader.is_finished() {
            return;
        }
        assert_eq!(child.copy(attempt, reader.read_page(&parent.state, 60).unwrap(), None), SplitCommandOutcome::Done);
        let changed_keys = writes.next().map(|write| parent.write(write)).unwrap_or_default();
        let (changes, _) = reader.read_changes(&parent.state, &changed_keys, usize::MAX).unwrap();
        assert_eq!(child.copy(attempt, changes, None), SplitCommandOutcome::Done);
    }
}

proptest! {
    #[test]
    fn a_child_gets_exactly_its_records_despite_concurrent_writes_and_an_interrupted_attempt(
        writes in proptest::collection::vec(any_write(), 10..50),
        half in 0usize..2,
        interrupted_after in 0usize..12,
    ) {
        let slots = halves(ALL_SLOTS).unwrap()[half];
        let (mut parent, mut child) = (TestShard::default(), TestShard::default());
        let mut writes = writes.into_iter();
        writes.by_ref().take(8).for_each(|write| drop(parent.apply(write)));
        run_attempt(&mut parent, &mut child, slots, &mut writes, interrupted_after);
        // Nobody tracks these changes.
        writes.by_ref().take(5).for_each(|write| drop(parent.apply(write)));
        run_attempt(&mut parent, &mut child, slots, &mut writes, usize::MAX);
        prop_assert_eq!(child.records_of(ALL_SLOTS), parent.records_of(slots));
    }
}

#[test]
fn a_parent_rejects_writes_once_it_is_sealed_and_only_the_newest_attempt_retires_it() {
    let mut parent = TestShard::default();
    let write = || append(vec![event(0, 1, 1, 0, None, 1)]);
    parent.step(SplitCommand::Begin(SPLIT));
    assert_ne!(parent.apply(write()), UserOutcome::NotServing);
    assert_eq!(parent.step(SplitCommand::Retire { attempt: 1, split: SPLIT }), SplitCommandOutcome::Superseded);
    assert_eq!(parent.step(SplitCommand::Seal { attempt: 1 }), SplitCommandOutcome::Done);
    assert_eq!(parent.apply(write()), UserOutcome::NotServing);

    parent.step(SplitCommand::Begin(SPLIT));
    let attempt = parent.index;
    assert_ne!(parent.apply(write()), UserOutcome::NotServing);
    assert_eq!(parent.step(SplitCommand::Seal { attempt }), SplitCommandOutcome::Done);
    assert_eq!(parent.step(SplitCommand::Retire { attempt: 1, split: SPLIT }), SplitCommandOutcome::Superseded);
    assert_eq!(parent.step(SplitCommand::Retire { attempt, split: SPLIT }), SplitCommandOutcome::Done);

    assert_eq!(parent.step(SplitCommand::Stop { cancelled: Some(SPLIT) }), SplitCommandOutcome::Superseded);
    assert_eq!(parent.step(SplitCommand::Begin(SplitId(3))), SplitCommandOutcome::Superseded);
    assert_eq!(parent.apply(write()), UserOutcome::NotServing);
    assert_eq!(parent.phase(), SplitPhase::Retired(SPLIT));
}

#[test]
fn a_cancelled_split_cannot_begin_again_but_a_later_one_can() {
    let mut parent = TestShard::default();
    parent.step(SplitCommand::Stop { cancelled: Some(SPLIT) });
    assert_eq!(parent.step(SplitCommand::Begin(SPLIT)), SplitCommandOutcome::Superseded);
    assert_eq!(parent.step(SplitCommand::Begin(SplitId(3))), SplitCommandOutcome::Done);
}

#[test]
fn a_child_ignores_older_attempts_and_serves_only_once_it_is_activated() {
    let mut child = TestShard::default();
    let write = || append(vec![event(0, 1, 1, 0, None, 1)]);
    let complete = SplitCopyMilestone::Complete { generation: 1, ring_position: 70 };
    assert_eq!(child.copy(9, CopiedRecords::default(), Some(complete)), SplitCommandOutcome::Done);
    assert_eq!(child.copy(5, CopiedRecords::default(), None), SplitCommandOutcome::Superseded);
    assert_eq!(child.phase(), SplitPhase::Received);
    assert_eq!(child.apply(write()), UserOutcome::NotServing);

    assert_eq!(child.step(SplitCommand::Activate), SplitCommandOutcome::Done);
    assert_ne!(child.apply(write()), UserOutcome::NotServing);
    assert_eq!(child.copy(9, CopiedRecords::default(), None), SplitCommandOutcome::Superseded);
    assert_eq!(read_split_record(&child.state, Keyspace::Users).unwrap().unwrap().ring_position(2), 71);
}
