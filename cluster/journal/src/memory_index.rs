//! Each group's log as callers see it, including writes that have not reached the disk, and the cache of recent
//! entries.
//!
//! An entry can be read as soon as it is appended. Its payload stays in memory at least until it has been written.
//! After that it is only cached, and the oldest payloads are evicted first.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::disk_index::{DiskEntry, GroupDiskIndex, RecordLocation};
use crate::record::record_size;
use crate::recovery::RecoveredJournal;
use crate::segment::SegmentFile;
use crate::{GroupId, GroupLogState, JournalEntry, JournalError, PurgePoint};

/// The memory that a cached entry uses in addition to its payload: the size of its structs, rounded up.
const ENTRY_OVERHEAD_BYTES: u64 = 128;
/// When a group's index is full, its capacity grows by 1/`GROWTH_DIVISOR` of its length. The default, doubling, would
/// leave up to half of it unused.
const GROWTH_DIVISOR: usize = 8;

/// A log entry's term, and where to find its payload.
struct IndexedEntry {
    term: u64,
    /// It is boxed because most entries of a long log are not cached.
    cached_payload: Option<Box<CachedPayload>>,
    /// The location on disk; `None` until written.
    location: Option<RecordLocation>,
}

/// The payload of an entry that has not been written yet, or is still in the cache.
struct CachedPayload {
    /// A unique number that distinguishes this entry from a truncated one with the same index.
    ticket: u64,
    bytes: Bytes,
}

impl IndexedEntry {
    fn from_disk(entry: &DiskEntry) -> Self {
        IndexedEntry { term: entry.term, cached_payload: None, location: Some(entry.location) }
    }

    fn has_ticket(&self, ticket: u64) -> bool {
        self.cached_payload.as_ref().is_some_and(|payload| payload.ticket == ticket)
    }

    /// Returns the entry's size on disk, whether or not it has been written yet.
    fn disk_bytes(&self) -> u64 {
        let size_bytes = match self.location {
            Some(location) => location.size_bytes,
            None => record_size(self.cached_payload.as_ref().map_or(0, |payload| payload.bytes.len())),
        };
        size_bytes as u64
    }
}

/// One group's log as callers see it.
#[derive(Default)]
pub(crate) struct GroupMemoryIndex {
    first_index: u64,
    entries: VecDeque<IndexedEntry>,
    pub(crate) vote: Option<Bytes>,
    pub(crate) committed: Option<Bytes>,
    pub(crate) purged: Option<PurgePoint>,
    quarantine_reason: Option<String>,
}

/// An appended entry that is queued for the writer, with the unique number (ticket) of its [`IndexedEntry`].
pub(crate) struct TicketedEntry {
    pub(crate) entry: JournalEntry,
    pub(crate) ticket: u64,
}

/// The writer's report of where it has written an entry.
pub(crate) struct WrittenEntry {
    pub(crate) group: GroupId,
    pub(crate) index: u64,
    pub(crate) location: RecordLocation,
    pub(crate) key: EntryKey,
}

/// Identifies the entry that was written. Its index is not enough, because the entry may have been truncated and
/// replaced in the meantime.
pub(crate) enum EntryKey {
    /// The entry appended with this ticket.
    Ticket(u64),
    /// The entry that was stored at this location before it was relocated.
    RelocatedFrom(RecordLocation),
}

/// An element of the cache's eviction queue.
struct CachedEntry {
    group: GroupId,
    index: u64,
    ticket: u64,
    cost_bytes: u64,
}

/// The state of the [`MemoryIndex`]. Its lock is never held during I/O or a callback.
#[derive(Default)]
pub(crate) struct MemoryIndexState {
    groups: BTreeMap<GroupId, GroupMemoryIndex>,
    segments: BTreeMap<u64, Arc<SegmentFile>>,
    cache_queue: VecDeque<CachedEntry>,
    pub(crate) cache_bytes: u64,
    cache_bytes_max: u64,
    next_ticket: u64,
    /// The error that all further writes fail with, once the journal has failed or been closed.
    pub(crate) stop_error: Option<JournalError>,
    pub(crate) is_full: bool,
}

/// The logs of all groups as callers see them, behind a single mutex.
pub(crate) struct MemoryIndex(Mutex<MemoryIndexState>);

impl MemoryIndex {
    pub(crate) fn new(recovered: &RecoveredJournal, cache_bytes_max: u64) -> Self {
        let mut state = MemoryIndexState { cache_bytes_max, next_ticket: 1, ..MemoryIndexState::default() };
        for (&id, disk_group) in &recovered.disk_index.groups {
            state.groups.insert(id, GroupMemoryIndex::from_disk(disk_group));
        }
        for (&id, reason) in &recovered.quarantined {
            state.groups.entry(id).or_default().quarantine_reason = Some(reason.clone());
        }
        state.segments = recovered.segments.iter().map(|(&id, segment)| (id, Arc::clone(&segment.file))).collect();
        Self(Mutex::new(state))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, MemoryIndexState> {
        self.0.lock()
    }

    /// Reads entries from the cache, or else from disk. The lock is released before any disk read.
    pub(crate) fn read(&self, id: GroupId, range: Range<u64>) -> Result<Vec<JournalEntry>, JournalError> {
        let located = self.lock().locate_entries(id, range)?;
        located.into_iter().map(|entry| self.load_entry(id, entry)).collect()
    }

    /// Fetches an entry's payload. If its record on disk is corrupt, quarantines the group.
    fn load_entry(&self, id: GroupId, entry: LocatedEntry) -> Result<JournalEntry, JournalError> {
        let LocatedEntry { index, term, source } = entry;
        let (segment, location) = match source {
            PayloadSource::Memory(payload) => return Ok(JournalEntry { index, term, payload }),
            PayloadSource::Disk(segment, location) => (segment, location),
        };

        match segment.read_record(location)? {
            Some((header, payload)) if header.group == id && header.index == index && header.term == term => {
                Ok(JournalEntry { index, term, payload })
            }
            _ => {
                let reason = format!("entry {index} in {} is damaged", segment.path.display());
                self.lock().quarantine(id, &reason);
                Err(JournalError::Quarantined { group: id, reason })
            }
        }
    }
}

/// An entry that has been looked up, with everything needed to read it without the lock.
struct LocatedEntry {
    index: u64,
    term: u64,
    source: PayloadSource,
}

enum PayloadSource {
    Memory(Bytes),
    /// The open file keeps the segment readable even if garbage collection deletes it during the read.
    Disk(Arc<SegmentFile>, RecordLocation),
}

impl GroupMemoryIndex {
    fn from_disk(group: &GroupDiskIndex) -> Self {
        // Entries are looked up by position, so they must be consecutive. A log with a gap is quarantined anyway.
        let entries = if group.first_missing_index().is_none() {
            group.entries.iter().map(|(_, entry)| IndexedEntry::from_disk(&entry)).collect()
        } else {
            VecDeque::new()
        };
        GroupMemoryIndex {
            first_index: group.entries.first_index().unwrap_or(0),
            entries,
            vote: group.vote.as_ref().map(|vote| vote.value.clone()),
            committed: group.committed.as_ref().map(|committed| committed.value.clone()),
            purged: group.purge.as_ref().map(|purge| PurgePoint { index: purge.index, marker: purge.value.clone() }),
            quarantine_reason: None,
        }
    }

    /// Returns the index after the last entry.
    fn end_index(&self) -> u64 {
        self.first_index + self.entries.len() as u64
    }

    fn entry(&self, index: u64) -> Option<&IndexedEntry> {
        self.entries.get(usize::try_from(index.checked_sub(self.first_index)?).ok()?)
    }

    fn entry_mut(&mut self, index: u64) -> Option<&mut IndexedEntry> {
        self.entries.get_mut(usize::try_from(index.checked_sub(self.first_index)?).ok()?)
    }

    /// Returns the index that the next appended entry must have, or `None` if any index is allowed.
    pub(crate) fn next_index(&self) -> Option<u64> {
        if self.entries.is_empty() {
            self.purged.as_ref().map(|purged| purged.index.saturating_add(1))
        } else {
            Some(self.end_index())
        }
    }

    /// See [`crate::GroupLog::first_index_within_bytes`].
    pub(crate) fn first_index_within_bytes(&self, through: u64, bytes: u64) -> u64 {
        let mut first = through.saturating_add(1).min(self.end_index());
        let mut remaining_bytes = bytes;
        while let Some(previous) = first.checked_sub(1).and_then(|index| self.entry(index)) {
            let entry_bytes = previous.disk_bytes();
            if entry_bytes > remaining_bytes {
                break;
            }
            remaining_bytes -= entry_bytes;
            first -= 1;
        }
        first
    }

    /// Makes room for `count` more entries. If they do not fit, the index reserves an eighth of its length, or `count`
    /// entries if that is more.
    fn reserve(&mut self, count: usize) {
        let length = self.entries.len();
        if length + count > self.entries.capacity() {
            self.entries.reserve_exact(count.max(length / GROWTH_DIVISOR));
        }
    }

    /// Removes entries from `index` on.
    pub(crate) fn truncate_from(&mut self, index: u64) {
        let retained_count = usize::try_from(index.saturating_sub(self.first_index)).unwrap_or(usize::MAX);
        self.entries.truncate(retained_count);
    }

    /// Removes entries up to and including `through`, and frees their memory.
    pub(crate) fn purge(&mut self, through: u64, marker: Bytes) {
        let purged_count = through.saturating_add(1).saturating_sub(self.first_index).min(self.entries.len() as u64);
        self.entries.drain(..usize::try_from(purged_count).unwrap_or(usize::MAX));
        self.entries.shrink_to_fit();
        self.first_index += purged_count;
        self.purged = Some(PurgePoint { index: through, marker });
    }

    fn log_state(&self) -> GroupLogState {
        GroupLogState {
            vote: self.vote.clone(),
            committed: self.committed.clone(),
            purged: self.purged.clone(),
            last_entry: self.entries.back().map(|entry| (self.end_index() - 1, entry.term)),
            first_index: (!self.entries.is_empty()).then_some(self.first_index),
            quarantine_reason: self.quarantine_reason.clone(),
        }
    }
}

impl MemoryIndexState {
    /// Estimates the memory of this index and of the writer's, which has the same entries.
    pub(crate) fn index_bytes(&self) -> u64 {
        let entry_count: usize = self.groups.values().map(|group| group.entries.len()).sum();
        let capacity: usize = self.groups.values().map(|group| group.entries.capacity()).sum();
        (capacity * size_of::<IndexedEntry>() + entry_count * size_of::<DiskEntry>()) as u64
    }

    /// Returns the group, creating it if necessary. Fails if the journal has stopped or the group is quarantined.
    pub(crate) fn writable_group(&mut self, id: GroupId) -> Result<&mut GroupMemoryIndex, JournalError> {
        if let Some(error) = &self.stop_error {
            return Err(error.clone());
        }
        let group = self.groups.entry(id).or_default();
        match &group.quarantine_reason {
            Some(reason) => Err(JournalError::Quarantined { group: id, reason: reason.clone() }),
            None => Ok(group),
        }
    }

    /// Appends entries, which must continue the log without a gap, and returns them with their tickets.
    pub(crate) fn append(
        &mut self,
        id: GroupId,
        entries: Vec<JournalEntry>,
    ) -> Result<Vec<TicketedEntry>, JournalError> {
        let group = self.writable_group(id)?;
        let Some(start) = entries.first().map(|entry| entry.index) else { return Ok(Vec::new()) };
        let next_index = group.next_index().unwrap_or(start);
        if next_index.checked_add(entries.len() as u64).is_none() {
            return Err(JournalError::Rejected { group: id, reason: "cannot append at index u64::MAX".to_owned() });
        }
        for (entry, expected) in entries.iter().zip(next_index..u64::MAX) {
            if entry.index != expected {
                let reason = format!("cannot append entry {}: the next index is {expected}", entry.index);
                return Err(JournalError::Rejected { group: id, reason });
            }
        }

        if group.entries.is_empty() {
            group.first_index = start;
        }
        group.reserve(entries.len());
        let mut ticketed = Vec::with_capacity(entries.len());
        for entry in entries {
            let ticket = self.next_ticket;
            self.next_ticket += 1;
            let cost_bytes = entry.payload.len() as u64 + ENTRY_OVERHEAD_BYTES;
            self.cache_queue.push_back(CachedEntry { group: id, index: entry.index, ticket, cost_bytes });
            self.cache_bytes += cost_bytes;
            if let Some(group) = self.groups.get_mut(&id) {
                let cached_payload = Some(Box::new(CachedPayload { ticket, bytes: entry.payload.clone() }));
                group.entries.push_back(IndexedEntry { term: entry.term, cached_payload, location: None });
            }
            ticketed.push(TicketedEntry { entry, ticket });
        }
        Ok(ticketed)
    }

    pub(crate) fn remove_group(&mut self, id: GroupId) -> Result<(), JournalError> {
        if let Some(error) = &self.stop_error {
            return Err(error.clone());
        }
        self.groups.remove(&id);
        Ok(())
    }

    pub(crate) fn log_state(&self, id: GroupId) -> GroupLogState {
        self.groups.get(&id).map(GroupMemoryIndex::log_state).unwrap_or_default()
    }

    pub(crate) fn first_index_within_bytes(&self, id: GroupId, through: u64, bytes: u64) -> u64 {
        self.groups.get(&id).map_or(0, |group| group.first_index_within_bytes(through, bytes))
    }

    /// Returns the ids of the groups that have any state.
    pub(crate) fn group_ids(&self) -> Vec<GroupId> {
        let used = self.groups.iter().filter(|(_, group)| group.log_state() != GroupLogState::default());
        used.map(|(&id, _)| id).collect()
    }

    pub(crate) fn quarantine(&mut self, id: GroupId, reason: &str) {
        if let Some(group) = self.groups.get_mut(&id) {
            tracing::error!(group = id, reason, "journal group quarantined: re-create its replica under a new id");
            group.quarantine_reason.get_or_insert_with(|| reason.to_owned());
        }
    }

    /// Records where the writer has stored entries, which allows their payloads to be evicted from the cache.
    pub(crate) fn record_locations(&mut self, written_entries: &[WrittenEntry]) {
        for written in written_entries {
            let entry = self.groups.get_mut(&written.group).and_then(|group| group.entry_mut(written.index));
            let Some(entry) = entry else { continue };
            let is_same_entry = match written.key {
                EntryKey::Ticket(ticket) => entry.has_ticket(ticket) && entry.location.is_none(),
                EntryKey::RelocatedFrom(old_location) => entry.location == Some(old_location),
            };
            if is_same_entry {
                entry.location = Some(written.location);
            }
        }
        self.evict();
        metrics::gauge!("docent_journal_cache_bytes").set(self.cache_bytes as f64);
    }

    /// Evicts the oldest payloads until the cache is within its limit. It stops at an entry that has not been written
    /// yet, because memory holds the only copy.
    fn evict(&mut self) {
        while self.cache_bytes > self.cache_bytes_max {
            let Some(oldest) = self.cache_queue.front() else { return };
            let entry = self.groups.get_mut(&oldest.group).and_then(|group| group.entry_mut(oldest.index));
            match entry.filter(|entry| entry.has_ticket(oldest.ticket)) {
                Some(entry) if entry.location.is_none() => return,
                Some(entry) => entry.cached_payload = None,
                None => {}
            }
            self.cache_bytes -= oldest.cost_bytes;
            self.cache_queue.pop_front();
        }
    }

    pub(crate) fn add_segment(&mut self, segment: &Arc<SegmentFile>) {
        self.segments.insert(segment.id, Arc::clone(segment));
    }

    pub(crate) fn remove_segment(&mut self, id: u64) {
        self.segments.remove(&id);
    }

    pub(crate) fn segment(&self, id: u64) -> Option<Arc<SegmentFile>> {
        self.segments.get(&id).cloned()
    }

    fn locate_entries(&self, id: GroupId, range: Range<u64>) -> Result<Vec<LocatedEntry>, JournalError> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let missing_entry_error = |index| JournalError::MissingEntry { group: id, index };
        let group = self.groups.get(&id).ok_or_else(|| missing_entry_error(range.start))?;
        if let Some(reason) = &group.quarantine_reason {
            return Err(JournalError::Quarantined { group: id, reason: reason.clone() });
        }

        // Check the bounds first, so that a huge range fails without allocating.
        if range.start < group.first_index {
            return Err(missing_entry_error(range.start));
        }
        if range.end > group.end_index() {
            return Err(missing_entry_error(group.end_index().max(range.start)));
        }

        let mut located = Vec::with_capacity((range.end - range.start) as usize);
        for index in range {
            let entry = group.entry(index).ok_or_else(|| missing_entry_error(index))?;
            let source = match (&entry.cached_payload, entry.location) {
                (Some(payload), _) => PayloadSource::Memory(payload.bytes.clone()),
                (None, Some(location)) => {
                    let segment = self.segment(location.start.segment).ok_or_else(|| missing_entry_error(index))?;
                    PayloadSource::Disk(segment, location)
                }
                (None, None) => return Err(missing_entry_error(index)),
            };
            located.push(LocatedEntry { index, term: entry.term, source });
        }
        Ok(located)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::RecordOffset;

    #[test]
    fn the_location_of_a_truncated_entry_is_not_assigned_to_its_replacement() {
        let entry = |term| vec![JournalEntry { index: 1, term, payload: Bytes::from_static(b"x") }];
        let written = |ticketed: &TicketedEntry, offset| WrittenEntry {
            group: 1,
            index: 1,
            location: RecordLocation { start: RecordOffset { segment: 1, offset }, size_bytes: 56 },
            key: EntryKey::Ticket(ticketed.ticket),
        };
        let mut state = MemoryIndexState { next_ticket: 1, ..MemoryIndexState::default() };
        let old = state.append(1, entry(1)).unwrap().remove(0);
        state.writable_group(1).unwrap().truncate_from(1);
        let new = state.append(1, entry(2)).unwrap().remove(0);
        // The cache limit is 0, so every payload is evicted as soon as its entry has a location.
        state.record_locations(&[written(&old, 64)]);
        assert!(matches!(
            state.locate_entries(1, 1..2).unwrap()[0],
            LocatedEntry { index: 1, term: 2, source: PayloadSource::Memory(_) }
        ));
        state.record_locations(&[written(&new, 128)]);
        assert!(state.groups[&1].entries[0].cached_payload.is_none());
        assert_eq!(state.groups[&1].entries[0].location.map(|location| location.start.offset), Some(128));
    }

    #[test]
    fn the_memory_of_an_index_follows_the_length_of_its_log() {
        let mut state = MemoryIndexState::default();
        for index in 1..=5_000 {
            state.append(1, vec![JournalEntry { index, term: 1, payload: Bytes::new() }]).unwrap();
        }
        let capacity = state.groups[&1].entries.capacity();
        assert!(capacity <= 5_625, "5,000 entries have a capacity of {capacity}");
        assert!(state.index_bytes() >= (capacity * size_of::<IndexedEntry>() + 5_000 * size_of::<DiskEntry>()) as u64);

        state.writable_group(1).unwrap().purge(4_900, Bytes::new());
        assert_eq!(state.groups[&1].entries.capacity(), 100);
    }
}
