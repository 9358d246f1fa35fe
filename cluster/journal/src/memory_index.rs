//! The callers' view: each group's log as of its latest call, ahead of the disk, and the cache of recent entries.
//!
//! An entry can be read from the moment it is appended. Until it is written its bytes are held here; afterwards they
//! are a cache, dropped oldest first.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::disk_index::{LatestValue, RecordLocation};
use crate::record::record_size;
use crate::recovery::RecoveredJournal;
use crate::segment::SegmentFile;
use crate::{GroupId, GroupLogState, JournalEntry, JournalError, PurgePoint};

/// Memory an entry costs here besides its payload (measured by `size_of`, rounded up).
const ENTRY_OVERHEAD_BYTES: u64 = 128;

/// One entry of a group's visible log.
struct IndexedEntry {
    term: u64,
    /// Tells this entry from an earlier one at the same index that was truncated.
    ticket: u64,
    cached_payload: Option<Bytes>,
    /// The location on disk; `None` until written.
    location: Option<RecordLocation>,
}

impl IndexedEntry {
    /// The entry's size on disk, whether or not it has been written yet.
    fn disk_bytes(&self) -> u64 {
        let waiting = || record_size(self.cached_payload.as_ref().map_or(0, Bytes::len));
        self.location.map_or_else(waiting, |loc| loc.size_bytes) as u64
    }
}

/// One group as its owner sees it.
#[derive(Default)]
pub(crate) struct GroupMemoryIndex {
    first_index: u64,
    entries: VecDeque<IndexedEntry>,
    pub(crate) vote: Option<Bytes>,
    pub(crate) committed: Option<Bytes>,
    pub(crate) purged: Option<PurgePoint>,
    quarantine_reason: Option<String>,
}

/// An entry on its way to the disk.
pub(crate) struct TicketedEntry {
    pub(crate) entry: JournalEntry,
    pub(crate) ticket: u64,
}

/// An entry that reached its place: what the writer reports back.
pub(crate) struct WrittenEntry {
    pub(crate) group: GroupId,
    pub(crate) index: u64,
    pub(crate) location: RecordLocation,
    pub(crate) key: EntryKey,
}

/// Identifies the slot that a disk location belongs to.
pub(crate) enum EntryKey {
    /// The entry appended with this ticket.
    Ticket(u64),
    /// The entry that was there.
    RelocatedFrom(RecordLocation),
}

struct CachedEntry {
    group: GroupId,
    index: u64,
    ticket: u64,
    cost_bytes: u64,
}

/// Everything behind the lock. Held for memory operations only, never over I/O or a callback.
#[derive(Default)]
pub(crate) struct MemoryIndexState {
    groups: BTreeMap<GroupId, GroupMemoryIndex>,
    segments: BTreeMap<u64, Arc<SegmentFile>>,
    cache_queue: VecDeque<CachedEntry>,
    cache_bytes: u64,
    cache_bytes_max: u64,
    next_ticket: u64,
    pub(crate) stop_error: Option<JournalError>,
    pub(crate) is_full: bool,
}

/// The callers' view, behind a single mutex.
pub(crate) struct MemoryIndex(Mutex<MemoryIndexState>);

impl MemoryIndex {
    pub(crate) fn new(recovered: &RecoveredJournal, cache_bytes_max: u64) -> Self {
        let mut state = MemoryIndexState { cache_bytes_max, next_ticket: 1, ..MemoryIndexState::default() };
        for (&id, written) in &recovered.disk_index.groups {
            let value = |held: &Option<LatestValue>| held.as_ref().map(|held| held.value.clone());
            let slot = |entry: &crate::disk_index::DiskEntry| IndexedEntry {
                term: entry.term,
                ticket: 0,
                cached_payload: None,
                location: Some(entry.location),
            };
            // Slots are consecutive by position; a log with a hole is quarantined and shows none.
            let is_whole = written.first_missing_index().is_none();
            let group = GroupMemoryIndex {
                first_index: written.entries.keys().next().copied().unwrap_or(0),
                entries: written.entries.values().filter(|_| is_whole).map(slot).collect(),
                vote: value(&written.vote),
                committed: value(&written.committed),
                purged: written.purge.as_ref().map(|held| PurgePoint { index: held.index, marker: held.value.clone() }),
                quarantine_reason: None,
            };
            state.groups.insert(id, group);
        }
        for (&id, reason) in &recovered.quarantined {
            state.groups.entry(id).or_default().quarantine_reason = Some(reason.clone());
        }
        state.segments = recovered.segments.iter().map(|(&id, (segment, _))| (id, Arc::clone(segment))).collect();
        Self(Mutex::new(state))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, MemoryIndexState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads entries, from memory where they are, else from disk without holding the lock.
    pub(crate) fn read(&self, id: GroupId, range: Range<u64>) -> Result<Vec<JournalEntry>, JournalError> {
        let sources = self.lock().locate_entries(id, range)?;
        sources
            .into_iter()
            .map(|(index, term, source)| match source {
                PayloadSource::Memory(payload) => Ok(JournalEntry { index, term, payload }),
                PayloadSource::Disk(segment, loc) => match segment.read_record(loc)? {
                    Some((head, payload)) if head.group == id && head.index == index && head.term == term => {
                        Ok(JournalEntry { index, term, payload })
                    }
                    _ => {
                        let reason = format!("entry {index} in {} is damaged", segment.path.display());
                        self.lock().quarantine(id, &reason);
                        Err(JournalError::Quarantined { group: id, reason })
                    }
                },
            })
            .collect()
    }
}

enum PayloadSource {
    Memory(Bytes),
    /// The handle keeps a collected segment readable until the read is over.
    Disk(Arc<SegmentFile>, RecordLocation),
}

impl GroupMemoryIndex {
    fn end_index(&self) -> u64 {
        self.first_index + self.entries.len() as u64
    }

    fn entry(&self, index: u64) -> Option<&IndexedEntry> {
        self.entries.get(usize::try_from(index.checked_sub(self.first_index)?).ok()?)
    }

    fn entry_mut(&mut self, index: u64) -> Option<&mut IndexedEntry> {
        self.entries.get_mut(usize::try_from(index.checked_sub(self.first_index)?).ok()?)
    }

    /// The index the next entry must have; `None` if any will do.
    pub(crate) fn next_index(&self) -> Option<u64> {
        if self.entries.is_empty() {
            self.purged.as_ref().map(|purged| purged.index.saturating_add(1))
        } else {
            Some(self.end_index())
        }
    }

    /// See [`crate::GroupLog::first_within`].
    pub(crate) fn first_index_within_bytes(&self, through: u64, bytes: u64) -> u64 {
        let mut first = through.saturating_add(1).min(self.end_index());
        let mut left = bytes;
        while let Some(slot) = first.checked_sub(1).and_then(|before| self.entry(before)) {
            let Some(rest) = left.checked_sub(slot.disk_bytes()) else { break };
            (first, left) = (first - 1, rest);
        }
        first
    }

    /// Removes entries from `index` on.
    pub(crate) fn truncate_from(&mut self, index: u64) {
        let keep = usize::try_from(index.saturating_sub(self.first_index)).unwrap_or(usize::MAX);
        self.entries.truncate(keep);
    }

    /// Removes entries up to and including `through`.
    pub(crate) fn purge(&mut self, through: u64, marker: Bytes) {
        let gone = through.saturating_add(1).saturating_sub(self.first_index).min(self.entries.len() as u64);
        self.entries.drain(..usize::try_from(gone).unwrap_or(usize::MAX));
        self.first_index += gone;
        self.purged = Some(PurgePoint { index: through, marker });
    }

    fn log_state(&self) -> GroupLogState {
        GroupLogState {
            vote: self.vote.clone(),
            committed: self.committed.clone(),
            purged: self.purged.clone(),
            last_entry: self.entries.back().map(|slot| (self.end_index() - 1, slot.term)),
            first_index: (!self.entries.is_empty()).then_some(self.first_index),
            quarantine_reason: self.quarantine_reason.clone(),
        }
    }
}

impl MemoryIndexState {
    /// The group, created if new, if the journal still takes calls for it.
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

    /// Adds entries behind the last one. They must be consecutive.
    pub(crate) fn append(
        &mut self,
        id: GroupId,
        entries: Vec<JournalEntry>,
    ) -> Result<Vec<TicketedEntry>, JournalError> {
        let group = self.writable_group(id)?;
        let Some(start) = entries.first().map(|entry| entry.index) else { return Ok(Vec::new()) };
        let wanted = group.next_index().unwrap_or(start);
        if wanted.checked_add(entries.len() as u64).is_none() {
            return Err(JournalError::Rejected { group: id, reason: "entry at the largest index".to_owned() });
        }
        if let Some((entry, wanted)) =
            entries.iter().zip(wanted..u64::MAX).find(|(entry, wanted)| entry.index != *wanted)
        {
            let reason = format!("append of entry {}, where {wanted} is next", entry.index);
            return Err(JournalError::Rejected { group: id, reason });
        }
        if group.entries.is_empty() {
            group.first_index = start;
        }
        let mut ticketed = Vec::with_capacity(entries.len());
        for entry in entries {
            let ticket = self.next_ticket;
            self.next_ticket += 1;
            let cost_bytes = entry.payload.len() as u64 + ENTRY_OVERHEAD_BYTES;
            self.cache_queue.push_back(CachedEntry { group: id, index: entry.index, ticket, cost_bytes });
            self.cache_bytes += cost_bytes;
            if let Some(group) = self.groups.get_mut(&id) {
                let cached = Some(entry.payload.clone());
                group.entries.push_back(IndexedEntry {
                    term: entry.term,
                    ticket,
                    cached_payload: cached,
                    location: None,
                });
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

    /// Groups with any state.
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

    /// Entries were written: they have a place now and may leave memory.
    pub(crate) fn record_locations(&mut self, placed: &[WrittenEntry]) {
        for placed in placed {
            let slot = self.groups.get_mut(&placed.group).and_then(|group| group.entry_mut(placed.index));
            let Some(slot) = slot else { continue };
            let is_it = match placed.key {
                EntryKey::Ticket(ticket) => slot.ticket == ticket && slot.location.is_none(),
                EntryKey::RelocatedFrom(old) => slot.location == Some(old),
            };
            if is_it {
                slot.location = Some(placed.location);
            }
        }
        self.evict();
        metrics::gauge!("docent_journal_cache_bytes").set(self.cache_bytes as f64);
    }

    fn evict(&mut self) {
        while self.cache_bytes > self.cache_bytes_max {
            let Some(oldest) = self.cache_queue.front() else { return };
            let slot = self.groups.get_mut(&oldest.group).and_then(|group| group.entry_mut(oldest.index));
            match slot.filter(|slot| slot.ticket == oldest.ticket) {
                Some(slot) if slot.location.is_none() => return,
                Some(slot) => slot.cached_payload = None,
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

    fn locate_entries(&self, id: GroupId, range: Range<u64>) -> Result<Vec<(u64, u64, PayloadSource)>, JournalError> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let missing = |index| JournalError::MissingEntry { group: id, index };
        let group = self.groups.get(&id).ok_or_else(|| missing(range.start))?;
        if let Some(reason) = &group.quarantine_reason {
            return Err(JournalError::Quarantined { group: id, reason: reason.clone() });
        }
        // The bound first, so that an absurd range costs nothing.
        if range.start < group.first_index || range.end > group.end_index() {
            return Err(missing(if range.start < group.first_index {
                range.start
            } else {
                group.end_index().max(range.start)
            }));
        }
        range
            .map(|index| {
                let slot = group.entry(index).ok_or_else(|| missing(index))?;
                let source = match (&slot.cached_payload, slot.location) {
                    (Some(payload), _) => PayloadSource::Memory(payload.clone()),
                    (None, Some(loc)) => {
                        PayloadSource::Disk(self.segment(loc.start.segment).ok_or_else(|| missing(index))?, loc)
                    }
                    (None, None) => return Err(missing(index)),
                };
                Ok((index, slot.term, source))
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::RecordOffset;

    #[test]
    fn the_place_of_a_truncated_entry_is_not_given_to_its_successor() {
        let entry = |term| vec![JournalEntry { index: 1, term, payload: Bytes::from_static(b"x") }];
        let placed = |ticketed: &TicketedEntry, offset| WrittenEntry {
            group: 1,
            index: 1,
            location: RecordLocation { start: RecordOffset { segment: 1, offset }, size_bytes: 56 },
            key: EntryKey::Ticket(ticketed.ticket),
        };
        let mut state = MemoryIndexState { next_ticket: 1, ..MemoryIndexState::default() };
        let old = state.append(1, entry(1)).unwrap().remove(0);
        state.writable_group(1).unwrap().truncate_from(1);
        let new = state.append(1, entry(2)).unwrap().remove(0);
        // The cache has no room: whatever has a place leaves memory.
        state.record_locations(&[placed(&old, 64)]);
        assert!(matches!(state.locate_entries(1, 1..2).unwrap()[0], (1, 2, PayloadSource::Memory(_))));
        state.record_locations(&[placed(&new, 128)]);
        assert!(state.groups[&1].entries[0].cached_payload.is_none());
        assert_eq!(state.groups[&1].entries[0].location.map(|loc| loc.start.offset), Some(128));
    }
}
