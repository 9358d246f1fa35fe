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
    Committed { group: u64, is_waited: bool },
    Truncate { group: u64, back: u64 },
    Purge { group: u64, keep: u64 },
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
        4 => (group.clone(), any::<bool>()).prop_map(|(group, is_waited)| ModelStep::Committed { group, is_waited }),
        3 => (group.clone(), 0u64..8).prop_map(|(group, back)| ModelStep::Truncate { group, back }),
        5 => (group.clone(), 0u64..8).prop_map(|(group, keep)| ModelStep::Purge { group, keep }),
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

    fn end(&self) -> u64 {
        let purged = self.purged.as_ref().map_or(1, |(index, _)| index + 1);
        self.entries.keys().next_back().map_or(purged, |last| last + 1)
    }
}

/// The states that a group has gone through since the journal was opened, each with the completion that acknowledges
/// it.
struct GroupHistory(Vec<(GroupModel, Option<CompletionReceiver>)>);

type CompletionReceiver = Receiver<Result<(), JournalError>>;

/// Waits for a write's result and returns true if it succeeded.
fn is_acknowledged(completion: &CompletionReceiver) -> bool {
    matches!(completion.recv(), Ok(Ok(())))
}

struct ModelRun {
    disk: MemDisk,
    journal: Journal,
    groups: Vec<GroupHistory>,
    unique: u64,
}

impl ModelRun {
    fn new() -> Self {
        let disk = MemDisk::new();
        let journal = open(&disk);
        let groups = (0..GROUPS).map(|_| GroupHistory(vec![(GroupModel::default(), None)])).collect();
        Self { disk, journal, groups, unique: 0 }
    }

    fn unique_payload(&mut self, bytes: usize) -> Bytes {
        self.unique += 1;
        let seed = self.unique.to_le_bytes();
        seed.iter().copied().cycle().take(bytes.max(8)).collect()
    }

    fn current_state(&self, group: u64) -> GroupModel {
        self.groups[group as usize].0.last().unwrap().0.clone()
    }

    fn push_state(&mut self, group: u64, state: GroupModel, completion: Option<CompletionReceiver>) {
        self.groups[group as usize].0.push((state, completion));
    }

    fn apply_step(&mut self, step: &ModelStep) {
        let (done, completion) = completion_channel();
        match *step {
            ModelStep::Append { group, entries, payload_bytes } => {
                let mut state = self.current_state(group);
                let from = state.end();
                let run: Vec<JournalEntry> = (from..from + entries as u64)
                    .map(|index| JournalEntry {
                        index,
                        term: self.unique + 1,
                        payload: self.unique_payload(payload_bytes),
                    })
                    .collect();
                let mut completion = Some(completion);
                for (left, entry) in (0..run.len()).rev().zip(&run) {
                    // Until the append is acknowledged, a crash may keep any prefix of it.
                    state.entries.insert(entry.index, entry.clone());
                    let completion = if left == 0 { completion.take() } else { None };
                    self.push_state(group, state.clone(), completion);
                }
                self.journal.group(group).append(run, done);
            }
            ModelStep::Vote { group } => {
                let vote = self.unique_payload(20);
                self.journal.group(group).save_vote(vote.clone(), done);
                self.push_state(group, GroupModel { vote: Some(vote), ..self.current_state(group) }, Some(completion));
            }
            ModelStep::Committed { group, is_waited } => {
                let committed = self.unique_payload(20);
                self.journal.group(group).save_committed(committed.clone(), is_waited.then_some(done));
                let state = GroupModel { committed: Some(committed), ..self.current_state(group) };
                self.push_state(group, state, is_waited.then_some(completion));
            }
            ModelStep::Truncate { group, back } => {
                let mut state = self.current_state(group);
                let purged = state.purged.as_ref().map_or(0, |(index, _)| *index);
                let keep = state.end().saturating_sub(1 + back).max(purged);
                state.entries.split_off(&(keep + 1));
                self.journal.group(group).truncate_after(keep, done);
                self.push_state(group, state, Some(completion));
            }
            ModelStep::Purge { group, keep } => {
                let mut state = self.current_state(group);
                let purged = state.purged.as_ref().map_or(0, |(index, _)| *index);
                let through = state.end().saturating_sub(1 + keep).max(purged);
                let marker = self.unique_payload(10);
                state.entries = state.entries.split_off(&(through + 1));
                state.purged = Some((through, marker.clone()));
                self.journal.group(group).purge_to(through, marker, done);
                self.push_state(group, state, Some(completion));
            }
            ModelStep::Remove { group } => {
                self.journal.remove_group(group, done);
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
                    assert_eq!(self.current_state(group), before, "a clean shutdown loses nothing");
                }
            }
        }
    }

    fn wait_for_all(&mut self) {
        for GroupHistory(states) in &mut self.groups {
            for completion in states.iter().filter_map(|(_, completion)| completion.as_ref()) {
                completion.recv().unwrap().unwrap();
            }
            // The last acknowledged state is durable, so recovery can no longer return to an earlier one.
            let last_acknowledged = states.iter().rposition(|(_, completion)| completion.is_some()).unwrap_or(0);
            states.drain(..last_acknowledged);
            states[0].1 = None;
        }
    }

    /// Reopens the journal, and checks that each group is in its last acknowledged state or a later one.
    fn reopen(&mut self) {
        self.journal.close();
        self.journal = open(&self.disk);
        for (id, GroupHistory(states)) in (0..GROUPS).zip(&mut self.groups) {
            let last_acknowledged = states
                .iter()
                .rposition(|(_, completion)| completion.as_ref().is_some_and(is_acknowledged))
                .unwrap_or(0);
            let found = GroupModel::from_journal(&self.journal, id);
            assert!(
                states[last_acknowledged..].iter().any(|(state, _)| *state == found),
                "group {id} lost an acknowledged write or mixes two states:\nfound {found:?}\nwant at least {:?}",
                states[last_acknowledged].0
            );
            *states = vec![(found, None)];
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn acknowledged_writes_survive_any_crash(writer in prop::collection::vec(step(), 1..80)) {
        let mut run = ModelRun::new();
        for step in &writer {
            run.apply_step(step);
            if let ModelStep::Append { group, .. } = step {
                let visible = GroupModel::from_journal(&run.journal, *group);
                prop_assert_eq!(visible, run.current_state(*group), "an append is visible immediately");
            }
        }
        run.apply_step(&ModelStep::Crash(CrashKind::DropUnsynced));
    }
}
