//! A model test with random writes and crashes. After each reopening, every group must have a prefix of its writes that
//! includes all acknowledged ones.

use std::collections::BTreeMap;

use bytes::Bytes;
use crossbeam::channel::Receiver;
use docent_journal::{Journal, JournalEntry, JournalError};
use docent_runtime::disk::{CrashKind, MemDisk};
use proptest::prelude::*;

use crate::{completion_channel, open};

const GROUPS: u64 = 4;

#[derive(Debug, Clone)]
enum ModelStep {
    Append { group: u64, entries: usize, payload_bytes: usize },
    Vote { group: u64 },
    Committed { group: u64, has_callback: bool },
    Truncate { group: u64, removed_entries: u64 },
    Purge { group: u64, kept_entries: u64 },
    Remove { group: u64 },
    WaitForAll,
    Crash(CrashKind),
    Close,
}

fn step() -> impl Strategy<Value = ModelStep> {
    let group = 0..GROUPS;
    prop_oneof![
        12 => (group.clone(), 1usize..12, 0usize..600)
            .prop_map(|(group, entries, payload_bytes)| ModelStep::Append { group, entries, payload_bytes }),
        4 => group.clone().prop_map(|group| ModelStep::Vote { group }),
        4 => (group.clone(), any::<bool>()).prop_map(|(group, has_callback)| ModelStep::Committed { group, has_callback }),
        3 => (group.clone(), 0u64..8).prop_map(|(group, removed_entries)| ModelStep::Truncate { group, removed_entries }),
        5 => (group.clone(), 0u64..8).prop_map(|(group, kept_entries)| ModelStep::Purge { group, kept_entries }),
        1 => group.prop_map(|group| ModelStep::Remove { group }),
        3 => Just(ModelStep::WaitForAll),
        1 => Just(ModelStep::Crash(CrashKind::KillProcess)),
        1 => Just(ModelStep::Crash(CrashKind::DropUnsynced)),
        2 => any::<u64>().prop_map(|seed| ModelStep::Crash(CrashKind::Tear(seed))),
        1 => Just(ModelStep::Close),
    ]
}

/// The expected state of a group.
#[derive(Debug, Clone, Default, PartialEq)]
struct GroupModel {
    vote: Option<Bytes>,
    committed: Option<Bytes>,
    purged: Option<(u64, Bytes)>,
    entries: BTreeMap<u64, JournalEntry>,
}

impl GroupModel {
    fn from_journal(journal: &Journal, id: u64) -> Self {
        let log = journal.group(id);
        let state = log.state();
        assert_eq!(state.quarantine_reason, None, "group {id}");
        let entries = match (state.first_index, state.last_entry) {
            (Some(first), Some((last, term))) => {
                let entries = log.read(first..last + 1).unwrap();
                assert_eq!(entries.last().unwrap().term, term);
                entries
            }
            _ => Vec::new(),
        };
        Self {
            vote: state.vote,
            committed: state.committed,
            purged: state.purged.map(|purged| (purged.index, purged.marker)),
            entries: entries.into_iter().map(|entry| (entry.index, entry)).collect(),
        }
    }

    /// Returns the index that the next appended entry gets.
    fn next_index(&self) -> u64 {
        let last_index = self.entries.keys().next_back().copied().unwrap_or(self.purged_index());
        last_index + 1
    }

    /// Returns the highest purged index, or 0 if nothing was purged.
    fn purged_index(&self) -> u64 {
        self.purged.as_ref().map_or(0, |(index, _)| *index)
    }
}

/// The state of a group after one write.
struct GroupVersion {
    state: GroupModel,
    /// Receives the write's acknowledgement. It is `None` if the write has no callback or is known to be durable.
    completion: Option<CompletionReceiver>,
}

/// The states that a group has gone through since the journal was opened, oldest first.
type GroupHistory = Vec<GroupVersion>;

type CompletionReceiver = Receiver<Result<(), JournalError>>;

/// Waits for a write's result and returns true if it succeeded.
fn is_acknowledged(completion: &CompletionReceiver) -> bool {
    matches!(completion.recv(), Ok(Ok(())))
}

struct ModelRun {
    disk: MemDisk,
    journal: Journal,
    groups: Vec<GroupHistory>,
    payload_counter: u64,
}

impl ModelRun {
    fn new() -> Self {
        let disk = MemDisk::new();
        let journal = open(&disk);
        let groups =
            (0..GROUPS).map(|_| vec![GroupVersion { state: GroupModel::default(), completion: None }]).collect();
        Self { disk, journal, groups, payload_counter: 0 }
    }

    fn unique_payload(&mut self, bytes: usize) -> Bytes {
        self.payload_counter += 1;
        let seed = self.payload_counter.to_le_bytes();
        seed.iter().copied().cycle().take(bytes.max(8)).collect()
    }

    fn current_state(&self, group: u64) -> GroupModel {
        self.groups[group as usize].last().unwrap().state.clone()
    }

    fn push_state(&mut self, group: u64, state: GroupModel, completion: Option<CompletionReceiver>) {
        self.groups[group as usize].push(GroupVersion { state, completion });
    }

    fn apply_step(&mut self, step: &ModelStep) {
        let (on_complete, completion) = completion_channel();
        match *step {
            ModelStep::Append { group, entries, payload_bytes } => {
                let mut state = self.current_state(group);
                let first_index = state.next_index();
                let mut batch = Vec::new();
                for index in first_index..first_index + entries as u64 {
                    let term = self.payload_counter + 1;
                    let entry = JournalEntry { index, term, payload: self.unique_payload(payload_bytes) };
                    // Until the append is acknowledged, a crash may keep any prefix of it.
                    state.entries.insert(index, entry.clone());
                    self.push_state(group, state.clone(), None);
                    batch.push(entry);
                }
                self.groups[group as usize].last_mut().unwrap().completion = Some(completion);
                self.journal.group(group).append(batch, on_complete);
            }
            ModelStep::Vote { group } => {
                let vote = self.unique_payload(20);
                self.journal.group(group).save_vote(vote.clone(), on_complete);
                self.push_state(group, GroupModel { vote: Some(vote), ..self.current_state(group) }, Some(completion));
            }
            ModelStep::Committed { group, has_callback } => {
                let committed = self.unique_payload(20);
                self.journal.group(group).save_committed(committed.clone(), has_callback.then_some(on_complete));
                let state = GroupModel { committed: Some(committed), ..self.current_state(group) };
                self.push_state(group, state, has_callback.then_some(completion));
            }
            ModelStep::Truncate { group, removed_entries } => {
                let mut state = self.current_state(group);
                let last_kept = state.next_index().saturating_sub(1 + removed_entries).max(state.purged_index());
                state.entries.retain(|index, _| *index <= last_kept);
                self.journal.group(group).truncate_after(last_kept, on_complete);
                self.push_state(group, state, Some(completion));
            }
            ModelStep::Purge { group, kept_entries } => {
                let mut state = self.current_state(group);
                let through = state.next_index().saturating_sub(1 + kept_entries).max(state.purged_index());
                let marker = self.unique_payload(10);
                state.entries = state.entries.split_off(&(through + 1));
                state.purged = Some((through, marker.clone()));
                self.journal.group(group).purge_to(through, marker, on_complete);
                self.push_state(group, state, Some(completion));
            }
            ModelStep::Remove { group } => {
                self.journal.remove_group(group, on_complete);
                self.push_state(group, GroupModel::default(), Some(completion));
            }
            ModelStep::WaitForAll => self.wait_for_all(),
            ModelStep::Crash(crash) => {
                self.disk.crash(crash);
                self.reopen();
            }
            ModelStep::Close => {
                self.journal.close();
                let before: Vec<GroupModel> = (0..GROUPS).map(|group| self.current_state(group)).collect();
                self.reopen();
                for (group, before) in (0..GROUPS).zip(before) {
                    assert_eq!(self.current_state(group), before, "a clean shutdown should lose no writes");
                }
            }
        }
    }

    fn wait_for_all(&mut self) {
        for history in &mut self.groups {
            for completion in history.iter().filter_map(|version| version.completion.as_ref()) {
                completion.recv().unwrap().unwrap();
            }
            // The last acknowledged state is durable, so recovery can no longer return to an earlier one.
            let last_acknowledged = history.iter().rposition(|version| version.completion.is_some()).unwrap_or(0);
            history.drain(..last_acknowledged);
            history[0].completion = None;
        }
    }

    /// Reopens the journal, and checks that each group is in its last acknowledged state or a later one.
    fn reopen(&mut self) {
        self.journal.close();
        self.journal = open(&self.disk);
        for (id, history) in (0..GROUPS).zip(&mut self.groups) {
            let last_acknowledged = history
                .iter()
                .rposition(|version| version.completion.as_ref().is_some_and(is_acknowledged))
                .unwrap_or(0);
            let found = GroupModel::from_journal(&self.journal, id);
            assert!(
                history[last_acknowledged..].iter().any(|version| version.state == found),
                "group {id} lost an acknowledged write or mixes two states:\nfound {found:?}\nwant at least {:?}",
                history[last_acknowledged].state
            );
            *history = vec![GroupVersion { state: found, completion: None }];
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn acknowledged_writes_survive_any_crash(steps in prop::collection::vec(step(), 1..80)) {
        let mut run = ModelRun::new();
        for step in &steps {
            run.apply_step(step);
            if let ModelStep::Append { group, .. } = step {
                let visible = GroupModel::from_journal(&run.journal, *group);
                prop_assert_eq!(visible, run.current_state(*group), "an append should be visible immediately");
            }
        }
        run.apply_step(&ModelStep::Crash(CrashKind::DropUnsynced));
    }
}
