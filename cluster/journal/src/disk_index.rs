//! An index of the written log: the locations of every group's live records. Pure.
//!
//! Recovery builds it by applying the records in order, the writer keeps it by applying each record it writes: the same
//! code, so that both agree on what is live. Segments go from the oldest end only; hence a record that makes others dead
//! (truncate, remove) is not live itself: when it is in the oldest segment, what it killed is gone.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use bytes::Bytes;

use crate::GroupId;
use crate::record::{JournalRecordKind, RecordHeader, RecordOffset};

/// A record on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordLocation {
    pub(crate) start: RecordOffset,
    /// Bytes, padding included.
    pub(crate) size_bytes: usize,
}

/// A small value whose newest record counts; the value is kept, for it is wanted at start and when it is moved.
#[derive(Debug, Clone)]
pub(crate) struct LatestValue {
    pub(crate) value: Bytes,
    pub(crate) index: u64,
    pub(crate) location: RecordLocation,
}

/// An entry on disk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskEntry {
    pub(crate) term: u64,
    pub(crate) location: RecordLocation,
    pub(crate) is_corrupt: bool,
}

/// One group's live records.
#[derive(Debug, Default)]
pub(crate) struct GroupDiskIndex {
    /// Sequence of the newest record.
    pub(crate) last_sequence: u64,
    pub(crate) vote: Option<LatestValue>,
    pub(crate) committed: Option<LatestValue>,
    pub(crate) purge: Option<LatestValue>,
    pub(crate) entries: BTreeMap<u64, DiskEntry>,
}

impl GroupDiskIndex {
    fn latest_values(&self) -> impl Iterator<Item = &LatestValue> {
        [&self.vote, &self.committed, &self.purge].into_iter().flatten()
    }

    /// The first index at which the log is not one run from the purge mark on, if there is one.
    pub(crate) fn first_missing_index(&self) -> Option<u64> {
        let first = self.entries.keys().next().copied()?;
        let start = self.purge.as_ref().map_or(first, |purge| purge.index.saturating_add(1));
        // Indexes on disk are below the largest, so the bound cuts nothing off.
        self.entries.keys().zip(start..u64::MAX).find(|(index, wanted)| *index != wanted).map(|(_, wanted)| wanted)
    }
}

/// A live record that could be moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LiveRecord {
    pub(crate) group: GroupId,
    pub(crate) kind: JournalRecordKind,
    pub(crate) index: u64,
    pub(crate) location: RecordLocation,
}

/// All groups' live records, and how many bytes of them each segment holds.
#[derive(Debug, Default)]
pub(crate) struct DiskIndex {
    pub(crate) groups: BTreeMap<GroupId, GroupDiskIndex>,
    live_bytes: BTreeMap<u64, u64>,
}

impl DiskIndex {
    /// The sequence the group's next record must carry.
    pub(crate) fn next_sequence(&self, group: GroupId) -> u64 {
        self.groups.get(&group).map_or(0, |group| group.last_sequence) + 1
    }

    /// Takes in the next record of the log. `value` is its payload, `None` if that is damaged.
    pub(crate) fn apply(&mut self, head: &RecordHeader, loc: RecordLocation, value: Option<Bytes>) {
        if head.kind == JournalRecordKind::SyncFloor {
            return;
        }
        let group = self.groups.entry(head.group).or_default();
        group.last_sequence = head.sequence;
        let held = |value| LatestValue { value, index: head.index, location: loc };
        let mut dead: Vec<RecordLocation> = Vec::new();
        let is_live = match head.kind {
            JournalRecordKind::Entry | JournalRecordKind::RelocatedEntry => {
                let entry = DiskEntry { term: head.term, location: loc, is_corrupt: value.is_none() };
                dead.extend(group.entries.insert(head.index, entry).map(|old| old.location));
                true
            }
            JournalRecordKind::Vote => replace_latest_value(&mut group.vote, value.map(held), &mut dead),
            JournalRecordKind::Committed => replace_latest_value(&mut group.committed, value.map(held), &mut dead),
            JournalRecordKind::Purge => {
                dead.extend(remove_entries(&mut group.entries, ..=head.index));
                replace_latest_value(&mut group.purge, value.map(held), &mut dead)
            }
            JournalRecordKind::Truncate => {
                dead.extend(remove_entries(&mut group.entries, head.index..));
                false
            }
            JournalRecordKind::Remove => {
                dead.extend(group.latest_values().map(|held| held.location));
                dead.extend(group.entries.values().map(|entry| entry.location));
                self.groups.remove(&head.group);
                false
            }
            JournalRecordKind::SyncFloor => false,
        };
        for loc in dead {
            if let Some(bytes) = self.live_bytes.get_mut(&loc.start.segment) {
                *bytes = bytes.saturating_sub(loc.size_bytes as u64);
            }
        }
        if is_live {
            *self.live_bytes.entry(loc.start.segment).or_default() += loc.size_bytes as u64;
        }
    }

    /// Bytes of live records in a segment.
    pub(crate) fn live_bytes(&self, segment: u64) -> u64 {
        self.live_bytes.get(&segment).copied().unwrap_or(0)
    }

    /// Bytes of live records in all segments.
    pub(crate) fn total_live_bytes(&self) -> u64 {
        self.live_bytes.values().sum()
    }

    /// The segment's file is gone.
    pub(crate) fn remove_segment(&mut self, segment: u64) {
        self.live_bytes.remove(&segment);
    }

    /// The live records of a segment, by group; entries in index order.
    pub(crate) fn live_records(&self, segment: u64) -> impl Iterator<Item = LiveRecord> {
        self.groups.iter().flat_map(move |(&id, group)| {
            let held = [
                (JournalRecordKind::Vote, group.vote.as_ref()),
                (JournalRecordKind::Committed, group.committed.as_ref()),
                (JournalRecordKind::Purge, group.purge.as_ref()),
            ];
            let held = held.into_iter().filter_map(|(kind, held)| Some((kind, held?.index, held?.location)));
            let entries =
                group.entries.iter().map(|(&index, entry)| (JournalRecordKind::RelocatedEntry, index, entry.location));
            held.chain(entries)
                .filter(move |(_, _, loc)| loc.start.segment == segment)
                .map(move |(kind, index, loc)| LiveRecord { group: id, kind, index, location: loc })
        })
    }

    /// Whether the record is still what counts.
    pub(crate) fn is_live(&self, live: &LiveRecord) -> bool {
        let Some(group) = self.groups.get(&live.group) else { return false };
        let at = match live.kind {
            JournalRecordKind::Vote => group.vote.as_ref().map(|held| held.location),
            JournalRecordKind::Committed => group.committed.as_ref().map(|held| held.location),
            JournalRecordKind::Purge => group.purge.as_ref().map(|held| held.location),
            _ => group.entries.get(&live.index).map(|entry| entry.location),
        };
        at == Some(live.location)
    }
}

/// A damaged new value leaves the old one; the group is quarantined by whoever found the damage.
fn replace_latest_value(
    slot: &mut Option<LatestValue>,
    new: Option<LatestValue>,
    dead: &mut Vec<RecordLocation>,
) -> bool {
    let Some(new) = new else { return false };
    dead.extend(slot.replace(new).map(|old| old.location));
    true
}

fn remove_entries(entries: &mut BTreeMap<u64, DiskEntry>, range: impl RangeBounds<u64>) -> Vec<RecordLocation> {
    let gone: Vec<u64> = entries.range(range).map(|(&index, _)| index).collect();
    gone.iter().filter_map(|index| entries.remove(index)).map(|entry| entry.location).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(written: &mut DiskIndex, kind: JournalRecordKind, index: u64, segment: u64) {
        let seq = written.next_sequence(1);
        let loc = RecordLocation { start: RecordOffset { segment, offset: seq * 64 }, size_bytes: 64 };
        written.apply(&RecordHeader { kind, group: 1, sequence: seq, index, term: 1 }, loc, Some(Bytes::new()));
    }

    #[test]
    fn a_segment_is_dead_when_all_its_records_are_superseded_truncated_or_purged() {
        let mut written = DiskIndex::default();
        put(&mut written, JournalRecordKind::Vote, 0, 1);
        (1..=4).for_each(|index| put(&mut written, JournalRecordKind::Entry, index, 1));
        assert_eq!(written.live_bytes(1), 5 * 64);
        put(&mut written, JournalRecordKind::Vote, 0, 2);
        put(&mut written, JournalRecordKind::Truncate, 4, 2);
        put(&mut written, JournalRecordKind::Purge, 2, 2);
        assert_eq!(written.live_bytes(1), 64, "entry 3 alone");
        put(&mut written, JournalRecordKind::RelocatedEntry, 3, 2);
        assert_eq!((written.live_bytes(1), written.live_bytes(2)), (0, 3 * 64));
        put(&mut written, JournalRecordKind::Remove, 0, 3);
        assert_eq!(written.total_live_bytes(), 0);
        assert!(written.groups.is_empty());
    }

    #[test]
    fn a_moved_entry_may_come_after_its_successors_but_a_missing_one_is_a_hole() {
        let mut written = DiskIndex::default();
        put(&mut written, JournalRecordKind::Purge, 2, 1);
        put(&mut written, JournalRecordKind::Entry, 4, 1);
        assert_eq!(written.groups[&1].first_missing_index(), Some(3));
        put(&mut written, JournalRecordKind::RelocatedEntry, 3, 2);
        assert_eq!(written.groups[&1].first_missing_index(), None);
        put(&mut written, JournalRecordKind::Entry, 6, 2);
        assert_eq!(written.groups[&1].first_missing_index(), Some(5));
    }
}
