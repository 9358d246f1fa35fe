//! An index of the records on disk, which tracks where each group's live records are. It does no I/O.
//!
//! Recovery builds the index by applying all records in order, and the writer maintains it by applying each record that
//! it writes. Both use the same code, so they agree on which records are live.
//!
//! Truncate and remove records are never live themselves. Segments are deleted oldest first, so by the time such a
//! record is deleted, the records that it cancelled are gone too.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::GroupId;
use crate::chunked_map::ChunkedMap;
use crate::record::{JournalRecordKind, RecordHeader, RecordOffset};

/// The position and size of a record on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordLocation {
    pub(crate) start: RecordOffset,
    /// The size, including the header and padding.
    pub(crate) size_bytes: usize,
}

/// A group's latest vote, committed log id or purge marker. The value is kept in memory because it is small and needed
/// at startup.
#[derive(Debug, Clone)]
pub(crate) struct LatestValue {
    pub(crate) value: Bytes,
    pub(crate) index: u64,
    pub(crate) location: RecordLocation,
}

/// The term and location of a log entry on disk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskEntry {
    pub(crate) term: u64,
    pub(crate) location: RecordLocation,
    pub(crate) is_corrupt: bool,
}

/// One group's live records.
#[derive(Debug, Default)]
pub(crate) struct GroupDiskIndex {
    /// The sequence number of the group's latest record.
    pub(crate) last_sequence: u64,
    pub(crate) vote: Option<LatestValue>,
    pub(crate) committed: Option<LatestValue>,
    pub(crate) purge: Option<LatestValue>,
    pub(crate) entries: ChunkedMap<DiskEntry>,
}

impl GroupDiskIndex {
    fn latest_values(&self) -> impl Iterator<Item = &LatestValue> {
        [&self.vote, &self.committed, &self.purge].into_iter().flatten()
    }

    /// Returns the group's live records, each with the kind that its relocated copy will have.
    fn live_records(&self, group: GroupId) -> impl Iterator<Item = LiveRecord> {
        let latest_values = [
            (JournalRecordKind::Vote, self.vote.as_ref()),
            (JournalRecordKind::Committed, self.committed.as_ref()),
            (JournalRecordKind::Purge, self.purge.as_ref()),
        ];
        let values = latest_values.into_iter().filter_map(move |(kind, latest)| {
            latest.map(|latest| LiveRecord { group, kind, index: latest.index, location: latest.location })
        });
        let entries = self.entries.iter().map(move |(index, entry)| LiveRecord {
            group,
            kind: JournalRecordKind::RelocatedEntry,
            index,
            location: entry.location,
        });
        values.chain(entries)
    }

    /// Returns the index of the first gap in the log, which must be contiguous from the purge point onwards.
    pub(crate) fn first_missing_index(&self) -> Option<u64> {
        let first = self.entries.first_index()?;
        let start = self.purge.as_ref().map_or(first, |purge| purge.index.saturating_add(1));
        // No entry on disk has the index `u64::MAX`, so the upper bound excludes nothing.
        for ((index, _), expected) in self.entries.iter().zip(start..u64::MAX) {
            if index != expected {
                return Some(expected);
            }
        }
        None
    }
}

/// A live record, as garbage collection needs it for relocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LiveRecord {
    pub(crate) group: GroupId,
    pub(crate) kind: JournalRecordKind,
    pub(crate) index: u64,
    pub(crate) location: RecordLocation,
}

/// The live records of all groups, and the number of live bytes in each segment.
#[derive(Debug, Default)]
pub(crate) struct DiskIndex {
    pub(crate) groups: BTreeMap<GroupId, GroupDiskIndex>,
    live_bytes: BTreeMap<u64, u64>,
}

impl DiskIndex {
    /// Returns the sequence number that the group's next record must have.
    pub(crate) fn next_sequence(&self, group: GroupId) -> u64 {
        self.groups.get(&group).map_or(0, |group| group.last_sequence) + 1
    }

    /// Applies the next record of the journal. `payload` is `None` if the record's payload is corrupt.
    pub(crate) fn apply(&mut self, header: &RecordHeader, location: RecordLocation, payload: Option<Bytes>) {
        if header.kind == JournalRecordKind::SyncFloor {
            return;
        }
        let group = self.groups.entry(header.group).or_default();
        group.last_sequence = header.sequence;

        let is_corrupt = payload.is_none();
        let new_value = payload.map(|value| LatestValue { value, index: header.index, location });
        let mut dead_records: Vec<RecordLocation> = Vec::new();
        let is_live = match header.kind {
            JournalRecordKind::Entry | JournalRecordKind::RelocatedEntry => {
                let entry = DiskEntry { term: header.term, location, is_corrupt };
                if let Some(replaced) = group.entries.insert(header.index, entry) {
                    dead_records.push(replaced.location);
                }
                true
            }
            JournalRecordKind::Vote => replace_latest_value(&mut group.vote, new_value, &mut dead_records),
            JournalRecordKind::Committed => replace_latest_value(&mut group.committed, new_value, &mut dead_records),
            JournalRecordKind::Purge => {
                let purged = group.entries.remove_range(0..=header.index);
                dead_records.extend(purged.iter().map(|entry| entry.location));
                replace_latest_value(&mut group.purge, new_value, &mut dead_records)
            }
            JournalRecordKind::Truncate => {
                let truncated = group.entries.remove_range(header.index..=u64::MAX);
                dead_records.extend(truncated.iter().map(|entry| entry.location));
                false
            }
            JournalRecordKind::Remove => {
                dead_records.extend(group.latest_values().map(|latest| latest.location));
                dead_records.extend(group.entries.iter().map(|(_, entry)| entry.location));
                self.groups.remove(&header.group);
                false
            }
            JournalRecordKind::SyncFloor => false,
        };

        for dead in dead_records {
            if let Some(bytes) = self.live_bytes.get_mut(&dead.start.segment) {
                *bytes = bytes.saturating_sub(dead.size_bytes as u64);
            }
        }
        if is_live {
            *self.live_bytes.entry(location.start.segment).or_default() += location.size_bytes as u64;
        }
    }

    /// Returns the total size of the live records in a segment.
    pub(crate) fn live_bytes(&self, segment: u64) -> u64 {
        self.live_bytes.get(&segment).copied().unwrap_or(0)
    }

    /// Returns the total size of the live records in all segments.
    pub(crate) fn total_live_bytes(&self) -> u64 {
        self.live_bytes.values().sum()
    }

    /// Forgets a segment whose file has been deleted.
    pub(crate) fn remove_segment(&mut self, segment: u64) {
        self.live_bytes.remove(&segment);
    }

    /// Returns the live records in a segment, ordered by group, with each group's entries in index order.
    pub(crate) fn live_records(&self, segment: u64) -> impl Iterator<Item = LiveRecord> {
        self.groups
            .iter()
            .flat_map(|(&id, group)| group.live_records(id))
            .filter(move |record| record.location.start.segment == segment)
    }

    /// Returns true if the record has not been superseded, truncated or purged since it was listed.
    pub(crate) fn is_live(&self, record: &LiveRecord) -> bool {
        let Some(group) = self.groups.get(&record.group) else { return false };
        let current_location = match record.kind {
            JournalRecordKind::Vote => group.vote.as_ref().map(|latest| latest.location),
            JournalRecordKind::Committed => group.committed.as_ref().map(|latest| latest.location),
            JournalRecordKind::Purge => group.purge.as_ref().map(|latest| latest.location),
            _ => group.entries.get(record.index).map(|entry| entry.location),
        };
        current_location == Some(record.location)
    }
}

/// Stores `new` in `slot`, adds the replaced record to `dead_records`, and returns true. If the new value is corrupt
/// (`None`), it keeps the old one and returns false; recovery then quarantines the group.
fn replace_latest_value(
    slot: &mut Option<LatestValue>,
    new: Option<LatestValue>,
    dead_records: &mut Vec<RecordLocation>,
) -> bool {
    let Some(new) = new else { return false };
    dead_records.extend(slot.replace(new).map(|old| old.location));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(disk_index: &mut DiskIndex, kind: JournalRecordKind, index: u64, segment: u64) {
        let sequence = disk_index.next_sequence(1);
        let location = RecordLocation { start: RecordOffset { segment, offset: sequence * 64 }, size_bytes: 64 };
        disk_index.apply(&RecordHeader { kind, group: 1, sequence, index, term: 1 }, location, Some(Bytes::new()));
    }

    #[test]
    fn a_segment_is_dead_when_all_its_records_are_superseded_truncated_or_purged() {
        let mut disk_index = DiskIndex::default();
        put(&mut disk_index, JournalRecordKind::Vote, 0, 1);
        for index in 1..=4 {
            put(&mut disk_index, JournalRecordKind::Entry, index, 1);
        }
        assert_eq!(disk_index.live_bytes(1), 5 * 64);
        put(&mut disk_index, JournalRecordKind::Vote, 0, 2);
        put(&mut disk_index, JournalRecordKind::Truncate, 4, 2);
        put(&mut disk_index, JournalRecordKind::Purge, 2, 2);
        assert_eq!(disk_index.live_bytes(1), 64, "only entry 3 should still be live");
        put(&mut disk_index, JournalRecordKind::RelocatedEntry, 3, 2);
        assert_eq!((disk_index.live_bytes(1), disk_index.live_bytes(2)), (0, 3 * 64));
        put(&mut disk_index, JournalRecordKind::Remove, 0, 3);
        assert_eq!(disk_index.total_live_bytes(), 0);
        assert!(disk_index.groups.is_empty());
    }

    #[test]
    fn a_relocated_entry_may_follow_its_successors_but_a_missing_entry_is_a_gap() {
        let mut disk_index = DiskIndex::default();
        put(&mut disk_index, JournalRecordKind::Purge, 2, 1);
        put(&mut disk_index, JournalRecordKind::Entry, 4, 1);
        assert_eq!(disk_index.groups[&1].first_missing_index(), Some(3));
        put(&mut disk_index, JournalRecordKind::RelocatedEntry, 3, 2);
        assert_eq!(disk_index.groups[&1].first_missing_index(), None);
        put(&mut disk_index, JournalRecordKind::Entry, 6, 2);
        assert_eq!(disk_index.groups[&1].first_missing_index(), Some(5));
    }
}
