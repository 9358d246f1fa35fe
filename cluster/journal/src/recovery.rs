//! Recovery: rebuilds the disk index from the segments at startup.
//!
//! Bytes that cannot be decoded have one of three causes, which must not be confused:
//! - **A torn tail** is in the last segment, after everything that was ever synced. Those writes were never
//!   acknowledged, so they are overwritten with zeros.
//! - **A newer format** makes recovery fail with an error that names the file. Nothing is changed.
//! - **Corruption** is anything else. In the last segment, it is proved by a later sync-floor record that covers the
//!   bad bytes. For other segments, the next segment's header records where they end. Groups that may have lost a
//!   record are quarantined. A group whose next record has the expected sequence number has lost nothing.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use docent_runtime::disk::Disk;

use crate::disk_index::{DiskIndex, RecordLocation};
use crate::record::{self, ALIGN_BYTES, DecodedRecord, FORMAT_VERSION, JournalRecordKind, RecordHeader, RecordOffset};
use crate::segment::{self, ActiveSegment, SEGMENT_HEADER_BYTES, SegmentFile, SegmentHeader};
use crate::{GroupId, JournalError};

/// The journal state rebuilt by recovery.
pub(crate) struct RecoveredJournal {
    pub(crate) disk_index: DiskIndex,
    /// Every segment by id, including the last.
    pub(crate) segments: BTreeMap<u64, RecoveredSegment>,
    /// The last segment, or `None` if the directory has no segments.
    pub(crate) tail: Option<ActiveSegment>,
    /// The reason for each quarantined group.
    pub(crate) quarantined: BTreeMap<GroupId, String>,
}

/// A segment that recovery has scanned.
pub(crate) struct RecoveredSegment {
    pub(crate) file: Arc<SegmentFile>,
    /// The offset at which its records end.
    pub(crate) end: u64,
}

/// What is known about where a segment's records end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SegmentEnd {
    /// This is the last segment, so it may end in a torn tail.
    Active,
    /// The next segment's header records this end offset.
    Sealed(u64),
    /// The segment was sealed, but the next segment is missing or has a corrupt header.
    SealedAtUnknownOffset,
}

/// Scans all segments in `dir`. Everything that was recovered is durable when this returns.
pub(crate) fn recover(disk: &dyn Disk, dir: &Path) -> Result<RecoveredJournal, JournalError> {
    let mut files = open_segments(disk, dir)?;
    if let Some((last, SegmentHeader::Corrupt)) = files.last() {
        let bytes = last.read_all()?;
        // The header is synced before the first record is written. A bad header without any record therefore means that
        // a crash interrupted the segment's creation.
        if find_next_record(&bytes, last.id, SEGMENT_HEADER_BYTES).is_none() {
            tracing::info!(file = %last.path.display(), "removing a journal segment whose creation was interrupted");
            disk.remove(&last.path).map_err(|error| JournalError::io("remove", &last.path, error))?;
            disk.sync_dir(dir).map_err(|error| JournalError::io("sync", dir, error))?;
            files.pop();
        }
    }

    let mut scan = RecoveryScan::default();
    let mut segments = BTreeMap::new();
    let mut tail = None;
    for (position, (segment, header)) in files.iter().enumerate() {
        if *header == SegmentHeader::Corrupt {
            scan.suspect_all_groups(&format!("{} has a damaged header", segment.path.display()));
        }
        if position > 0 && files[position - 1].0.id + 1 != segment.id {
            scan.suspect_all_groups(&format!("a segment before {} is missing", segment.path.display()));
        }

        let expected_end = match files.get(position + 1) {
            None => SegmentEnd::Active,
            Some((next, SegmentHeader::Valid { previous_end })) if next.id == segment.id + 1 => {
                SegmentEnd::Sealed(*previous_end)
            }
            Some(_) => SegmentEnd::SealedAtUnknownOffset,
        };
        let bytes = segment.read_all()?;
        let end = scan.scan_segment(segment, &bytes, expected_end)?;
        if expected_end == SegmentEnd::Active {
            tail = Some(truncate_torn_tail(segment, &bytes, end)?);
        }
        segments.insert(segment.id, RecoveredSegment { file: Arc::clone(segment), end });
    }

    // The process may have been killed between creating a segment and syncing the directory. Without this sync, a later
    // power loss could remove that segment along with new, acknowledged writes.
    disk.sync_dir(dir).map_err(|error| JournalError::io("sync", dir, error))?;
    let (disk_index, quarantined) = scan.finish();
    Ok(RecoveredJournal { disk_index, segments, tail, quarantined })
}

/// Opens all segments in `dir` and decodes their headers, in order of their ids.
fn open_segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<(Arc<SegmentFile>, SegmentHeader)>, JournalError> {
    let names = disk.list(dir).map_err(|error| JournalError::io("list", dir, error))?;
    let mut segments = Vec::new();
    for id in names.iter().filter_map(|name| segment::parse_segment_id(name)) {
        let segment = SegmentFile::open(disk, dir, id)?;
        let mut header_bytes = [0; SEGMENT_HEADER_BYTES as usize];
        let bytes_read = segment.read_at(&mut header_bytes, 0)?;
        let header = segment::decode_header(&header_bytes[..bytes_read], id);
        if let SegmentHeader::UnsupportedFormat(found) = header {
            return Err(JournalError::UnsupportedFormat { file: segment.path, found, supported: FORMAT_VERSION });
        }
        segments.push((Arc::new(segment), header));
    }
    Ok(segments)
}

/// Zeroes everything after the last complete record, so that it cannot be mistaken for a record later. It then syncs
/// the segment, because after `kill -9` the recovered records may exist only in the page cache.
fn truncate_torn_tail(segment: &Arc<SegmentFile>, bytes: &[u8], end: u64) -> Result<ActiveSegment, JournalError> {
    let size = (bytes.len() as u64).max(end);
    let rest = usize::try_from(end).ok().and_then(|end| bytes.get(end..)).unwrap_or_default();
    if rest.iter().any(|byte| *byte != 0) {
        tracing::info!(file = %segment.path.display(), end, "truncating an incomplete write at the end of the journal; it was never acknowledged");
        segment.write_zeros(end, size)?;
    }
    segment.sync()?;
    Ok(ActiveSegment { segment: Arc::clone(segment), end, preallocated_end: size })
}

fn decode_record_at(bytes: &[u8], segment: u64, offset: u64) -> DecodedRecord<'_> {
    let rest = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..)).unwrap_or_default();
    record::decode(rest, RecordOffset { segment, offset })
}

/// Returns the first offset at or after `from` that holds a valid record header.
fn find_next_record(bytes: &[u8], segment: u64, from: u64) -> Option<u64> {
    candidate_record_offsets(bytes, from)
        .find(|offset| !matches!(decode_record_at(bytes, segment, *offset), DecodedRecord::Invalid))
}

/// Returns true if a later sync-floor record proves that the byte at `offset` had been synced.
fn was_synced(bytes: &[u8], segment: u64, offset: u64) -> bool {
    candidate_record_offsets(bytes, offset + ALIGN_BYTES as u64).any(|candidate| {
        match decode_record_at(bytes, segment, candidate) {
            DecodedRecord::Record { header, .. } => {
                header.kind == JournalRecordKind::SyncFloor && header.index > offset
            }
            _ => false,
        }
    })
}

/// Returns the aligned offsets at or after `from` that hold the record magic.
fn candidate_record_offsets(bytes: &[u8], from: u64) -> impl Iterator<Item = u64> {
    let start = usize::try_from(from).unwrap_or(usize::MAX).min(bytes.len());
    (start..bytes.len())
        .step_by(ALIGN_BYTES)
        .filter(|offset| record::has_record_magic(&bytes[*offset..]))
        .map(|offset| offset as u64)
}

/// Returns the part of a payload that the disk index keeps in memory: nothing for entries, and all of it otherwise.
fn cached_value(kind: JournalRecordKind, payload: &[u8]) -> Bytes {
    match kind {
        JournalRecordKind::Entry | JournalRecordKind::RelocatedEntry => Bytes::new(),
        _ => Bytes::copy_from_slice(payload),
    }
}

/// The state of recovery's single pass over the segments.
#[derive(Default)]
struct RecoveryScan {
    disk_index: DiskIndex,
    quarantined: BTreeMap<GroupId, String>,
    /// The groups that may have lost a record, each with a description of the corruption.
    suspect_groups: BTreeMap<GroupId, String>,
    /// The latest corruption found. A group that first appears after it, with a sequence number above 1, may have lost
    /// records to it.
    last_corruption: Option<String>,
}

impl RecoveryScan {
    /// Applies all records of a segment and returns the offset at which they end.
    fn scan_segment(
        &mut self,
        segment: &SegmentFile,
        bytes: &[u8],
        expected_end: SegmentEnd,
    ) -> Result<u64, JournalError> {
        let file_bytes = bytes.len() as u64;
        let limit = match expected_end {
            SegmentEnd::Sealed(end) => end.min(file_bytes),
            SegmentEnd::Active | SegmentEnd::SealedAtUnknownOffset => file_bytes,
        };
        let bytes = &bytes[..usize::try_from(limit).unwrap_or(bytes.len())];

        let mut offset = SEGMENT_HEADER_BYTES.min(limit);
        while offset < limit {
            match decode_record_at(bytes, segment.id, offset) {
                DecodedRecord::UnsupportedFormat(found) => {
                    return Err(JournalError::UnsupportedFormat {
                        file: segment.path.clone(),
                        found,
                        supported: FORMAT_VERSION,
                    });
                }
                DecodedRecord::Record { header, payload: Some(payload), size } => {
                    offset = self.apply_record(segment, &header, offset, size, Some(payload));
                }
                // A synced record has a corrupt payload. Its header is intact, so only its own group is affected.
                DecodedRecord::Record { header, payload: None, size }
                    if expected_end != SegmentEnd::Active || was_synced(bytes, segment.id, offset) =>
                {
                    offset = self.apply_record(segment, &header, offset, size, None);
                }
                DecodedRecord::Record { .. } | DecodedRecord::Invalid => {
                    let next_record = find_next_record(bytes, segment.id, offset + ALIGN_BYTES as u64);
                    let is_corruption = match expected_end {
                        SegmentEnd::Active => was_synced(bytes, segment.id, offset),
                        SegmentEnd::Sealed(_) => true,
                        SegmentEnd::SealedAtUnknownOffset => next_record.is_some(),
                    };
                    if !is_corruption {
                        return Ok(offset);
                    }
                    self.suspect_all_groups(&format!("{} is damaged at byte {offset}", segment.path.display()));
                    offset = next_record.unwrap_or(limit);
                }
            }
        }

        if let SegmentEnd::Sealed(end) = expected_end
            && end > limit
        {
            self.suspect_all_groups(&format!("{} is truncated", segment.path.display()));
        }
        Ok(offset)
    }

    /// Checks a record's sequence number, adds the record to the index, and returns the offset after it. `payload` is
    /// `None` if it is corrupt.
    fn apply_record(
        &mut self,
        segment: &SegmentFile,
        header: &RecordHeader,
        offset: u64,
        size_bytes: usize,
        payload: Option<&[u8]>,
    ) -> u64 {
        let end = offset + size_bytes as u64;
        if header.kind == JournalRecordKind::SyncFloor {
            return end;
        }

        let group = header.group;
        let is_in_sequence = header.sequence == self.disk_index.next_sequence(group);
        // A group's first record can have any sequence number, because garbage collection deletes earlier ones.
        let can_start_anywhere = !self.disk_index.groups.contains_key(&group) && self.last_corruption.is_none();
        // This record shows whether the group lost anything to earlier corruption: either it has the expected sequence
        // number, or the group is quarantined.
        let suspicion = self.suspect_groups.remove(&group);
        if !is_in_sequence && !can_start_anywhere {
            let reason = suspicion
                .or_else(|| self.last_corruption.clone())
                .unwrap_or_else(|| format!("{} has a record out of sequence at byte {offset}", segment.path.display()));
            self.quarantine(group, reason);
        }

        // A corrupt entry matters only if it is still live at the end of the scan, so `finish` checks those.
        let is_entry = matches!(header.kind, JournalRecordKind::Entry | JournalRecordKind::RelocatedEntry);
        if payload.is_none() && !is_entry {
            self.quarantine(group, format!("{} has a damaged record at byte {offset}", segment.path.display()));
        }

        let location = RecordLocation { start: RecordOffset { segment: segment.id, offset }, size_bytes };
        self.disk_index.apply(header, location, payload.map(|payload| cached_value(header.kind, payload)));
        if header.kind == JournalRecordKind::Remove {
            self.quarantined.remove(&group);
        }
        end
    }

    fn quarantine(&mut self, group: GroupId, reason: String) {
        self.quarantined.entry(group).or_insert(reason);
    }

    /// Records a loss of bytes that could have belonged to any group. Each group stays suspect until its next record
    /// shows that it lost nothing.
    fn suspect_all_groups(&mut self, reason: &str) {
        self.last_corruption = Some(reason.to_owned());
        for group in self.disk_index.groups.keys() {
            self.suspect_groups.entry(*group).or_insert_with(|| reason.to_owned());
        }
    }

    /// Quarantines the groups that are still suspect or have a corrupt or missing entry. Returns the index and the
    /// quarantined groups.
    fn finish(mut self) -> (DiskIndex, BTreeMap<GroupId, String>) {
        for (group, reason) in std::mem::take(&mut self.suspect_groups) {
            self.quarantine(group, reason);
        }

        let mut broken: Vec<(GroupId, String)> = Vec::new();
        for (id, group) in &self.disk_index.groups {
            if let Some((index, _)) = group.entries.iter().find(|(_, entry)| entry.is_corrupt) {
                broken.push((*id, format!("entry {index} is damaged")));
            } else if let Some(index) = group.first_missing_index() {
                broken.push((*id, format!("entry {index} is missing")));
            }
        }
        for (group, reason) in broken {
            self.quarantine(group, reason);
        }

        for (group, reason) in &self.quarantined {
            tracing::error!(group, reason, "journal group quarantined: re-create its replica under a new id");
        }
        (self.disk_index, self.quarantined)
    }
}
