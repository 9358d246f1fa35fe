//! From the segments back to what the log holds.
//!
//! Three things can be wrong with bytes that do not parse, and they must not be mistaken for each other:
//! - **A torn tail**: in the last segment, behind everything that was ever synced. Nobody was told that these records
//!   are kept; they are cut off, overwritten with zeros.
//! - **A newer format**: refused by the name of the file; nothing is changed.
//! - **Damage**: anywhere else. A sync-floor record further on that says "all before offset F was synced", with F above
//!   the bad bytes, proves it in the last segment; in the others the next segment's header says where they end. The
//!   groups that may have lost a record are quarantined; a group whose next record carries the next sequence has proved
//!   that it lost none.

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
    /// All segments with their ends, the last one included.
    pub(crate) segments: BTreeMap<u64, (Arc<SegmentFile>, u64)>,
    /// `None` in an empty directory.
    pub(crate) tail: Option<ActiveSegment>,
    pub(crate) quarantined: BTreeMap<GroupId, String>,
}

/// Reads all segments in `dir`. Afterwards everything that is reported is durable.
pub(crate) fn recover(disk: &dyn Disk, dir: &Path) -> Result<RecoveredJournal, JournalError> {
    let mut files = open_segments(disk, dir)?;
    if let Some((last, SegmentHeader::Corrupt)) = files.last() {
        let bytes = last.read_all()?;
        // The header is synced before the first record: without a record this is a creation that was cut short.
        if find_next_record(&bytes, last.id, SEGMENT_HEADER_BYTES).is_none() {
            tracing::info!(file = %last.path.display(), "removing a journal segment whose creation was cut short");
            disk.remove(&last.path).map_err(|error| JournalError::io("remove", &last.path, error))?;
            disk.sync_dir(dir).map_err(|error| JournalError::io("sync", dir, error))?;
            files.pop();
        }
    }
    let mut scan = RecoveryScan::default();
    let mut segments = BTreeMap::new();
    let mut tail = None;
    for at in 0..files.len() {
        let (segment, header) = &files[at];
        if *header == SegmentHeader::Corrupt {
            scan.suspect_all_groups(&format!("{} has a damaged header", segment.path.display()));
        }
        if at > 0 && files[at - 1].0.id + 1 != segment.id {
            scan.suspect_all_groups(&format!("a segment before {} is missing", segment.path.display()));
        }
        let sealed = files.get(at + 1).map(|(next, header)| match header {
            SegmentHeader::Valid { previous_end } if next.id == segment.id + 1 => Some(*previous_end),
            _ => None,
        });
        let bytes = segment.read_all()?;
        let end = scan.scan_segment(segment, &bytes, sealed)?;
        if sealed.is_none() {
            tail = Some(truncate_torn_tail(segment, &bytes, end)?);
        }
        segments.insert(segment.id, (Arc::clone(segment), end));
    }
    // A segment may have been created, and its name not synced, just before a kill: what is appended to it now must not
    // vanish with the name.
    disk.sync_dir(dir).map_err(|error| JournalError::io("sync", dir, error))?;
    let (written, quarantined) = scan.finish();
    Ok(RecoveredJournal { disk_index: written, segments, tail, quarantined })
}

fn open_segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<(Arc<SegmentFile>, SegmentHeader)>, JournalError> {
    let names = disk.list(dir).map_err(|error| JournalError::io("list", dir, error))?;
    let ids = names.iter().filter_map(|name| segment::parse_segment_id(name));
    ids.map(|id| {
        let segment = SegmentFile::open(disk, dir, id)?;
        let mut start = [0; SEGMENT_HEADER_BYTES as usize];
        let got =
            segment.file.read_at(&mut start, 0).map_err(|error| JournalError::io("read", &segment.path, error))?;
        let header = segment::decode_header(&start[..got], id);
        match header {
            SegmentHeader::UnsupportedFormat(found) => {
                Err(JournalError::UnsupportedFormat { file: segment.path, found, supported: FORMAT_VERSION })
            }
            header => Ok((Arc::new(segment), header)),
        }
    })
    .collect()
}

/// Zeroes what lies behind the last whole record, so that it can never be taken for a record later, and syncs: what was
/// only in the page cache before a `kill -9` is durable before anybody is told of it.
fn truncate_torn_tail(segment: &Arc<SegmentFile>, bytes: &[u8], end: u64) -> Result<ActiveSegment, JournalError> {
    let size = (bytes.len() as u64).max(end);
    let rest = usize::try_from(end).ok().and_then(|end| bytes.get(end..)).unwrap_or_default();
    if rest.iter().any(|byte| *byte != 0) {
        tracing::info!(file = %segment.path.display(), end, "cutting a torn, never synced tail off the journal");
        segment.write_zeros(end, size)?;
    }
    segment.sync()?;
    Ok(ActiveSegment { segment: Arc::clone(segment), end, preallocated_end: size })
}

fn decode_record_at(bytes: &[u8], segment: u64, at: u64) -> DecodedRecord<'_> {
    let rest = usize::try_from(at).ok().and_then(|at| bytes.get(at..)).unwrap_or_default();
    record::decode(rest, RecordOffset { segment, offset: at })
}

/// The first place at or after `from` where a sound head lies.
fn find_next_record(bytes: &[u8], segment: u64, from: u64) -> Option<u64> {
    candidate_record_offsets(bytes, from)
        .find(|at| !matches!(decode_record_at(bytes, segment, *at), DecodedRecord::Invalid))
}

/// Whether a sync-floor behind `at` proves that the byte at `at` had been synced.
fn was_synced(bytes: &[u8], segment: u64, at: u64) -> bool {
    candidate_record_offsets(bytes, at + ALIGN_BYTES as u64).any(|place| {
        match decode_record_at(bytes, segment, place) {
            DecodedRecord::Record { header: head, .. } => head.kind == JournalRecordKind::SyncFloor && head.index > at,
            _ => false,
        }
    })
}

fn candidate_record_offsets(bytes: &[u8], from: u64) -> impl Iterator<Item = u64> {
    let start = usize::try_from(from).unwrap_or(usize::MAX).min(bytes.len());
    (start..bytes.len()).step_by(ALIGN_BYTES).filter(|at| record::has_record_magic(&bytes[*at..])).map(|at| at as u64)
}

/// Entries stay on disk; only the small values are kept.
fn cached_value(kind: JournalRecordKind, payload: &[u8]) -> Bytes {
    match kind {
        JournalRecordKind::Entry | JournalRecordKind::RelocatedEntry => Bytes::new(),
        _ => Bytes::copy_from_slice(payload),
    }
}

/// The state of a pass over the log.
#[derive(Default)]
struct RecoveryScan {
    disk_index: DiskIndex,
    quarantined: BTreeMap<GroupId, String>,
    /// Groups that may have lost a record, and where.
    suspect_groups: BTreeMap<GroupId, String>,
    /// The newest damage: a group that is first seen after it, but not with its first record, may have lost some.
    last_corruption: Option<String>,
}

impl RecoveryScan {
    /// Takes in a segment; returns where its records end. `sealed` is `None` for the last segment, else the end that the
    /// next segment knows, if that is readable.
    fn scan_segment(
        &mut self,
        segment: &SegmentFile,
        bytes: &[u8],
        sealed: Option<Option<u64>>,
    ) -> Result<u64, JournalError> {
        let known_end = sealed.flatten();
        let limit = known_end.unwrap_or(bytes.len() as u64).min(bytes.len() as u64);
        let bytes = &bytes[..usize::try_from(limit).unwrap_or(bytes.len())];
        let mut at = SEGMENT_HEADER_BYTES.min(limit);
        while at < limit {
            match decode_record_at(bytes, segment.id, at) {
                DecodedRecord::UnsupportedFormat(found) => {
                    return Err(JournalError::UnsupportedFormat {
                        file: segment.path.clone(),
                        found,
                        supported: FORMAT_VERSION,
                    });
                }
                DecodedRecord::Record { header: head, payload: Some(payload), size } => {
                    at = self.apply_record(segment, &head, at, size, Some(payload));
                }
                DecodedRecord::Record { header: head, payload: None, size }
                    if sealed.is_some() || was_synced(bytes, segment.id, at) =>
                {
                    at = self.apply_record(segment, &head, at, size, None);
                }
                DecodedRecord::Record { .. } | DecodedRecord::Invalid => {
                    let next = find_next_record(bytes, segment.id, at + ALIGN_BYTES as u64);
                    let is_damage = match sealed {
                        None => was_synced(bytes, segment.id, at),
                        Some(Some(_)) => true,
                        Some(None) => next.is_some(),
                    };
                    if !is_damage {
                        return Ok(at);
                    }
                    self.suspect_all_groups(&format!("{} is damaged at byte {at}", segment.path.display()));
                    at = next.unwrap_or(limit);
                }
            }
        }
        if known_end.is_some_and(|end| end > limit) {
            self.suspect_all_groups(&format!("{} is cut short", segment.path.display()));
        }
        Ok(at)
    }

    fn apply_record(
        &mut self,
        segment: &SegmentFile,
        head: &RecordHeader,
        at: u64,
        size: usize,
        payload: Option<&[u8]>,
    ) -> u64 {
        let end = at + size as u64;
        if head.kind == JournalRecordKind::SyncFloor {
            return end;
        }
        let group = head.group;
        let is_next = head.sequence == self.disk_index.next_sequence(group);
        // A group may begin in the middle: the segments before were collected.
        let begins = !self.disk_index.groups.contains_key(&group) && self.last_corruption.is_none();
        match self.suspect_groups.remove(&group).or_else(|| self.last_corruption.clone()) {
            _ if is_next || begins => {}
            Some(reason) => self.quarantine(group, reason),
            None => {
                self.quarantine(group, format!("{} has a record out of sequence at byte {at}", segment.path.display()))
            }
        }
        if payload.is_none() && !matches!(head.kind, JournalRecordKind::Entry | JournalRecordKind::RelocatedEntry) {
            self.quarantine(group, format!("{} has a damaged record at byte {at}", segment.path.display()));
        }
        let loc = RecordLocation { start: RecordOffset { segment: segment.id, offset: at }, size_bytes: size };
        self.disk_index.apply(head, loc, payload.map(|payload| cached_value(head.kind, payload)));
        if head.kind == JournalRecordKind::Remove {
            self.quarantined.remove(&group);
        }
        end
    }

    fn quarantine(&mut self, group: GroupId, reason: String) {
        self.quarantined.entry(group).or_insert(reason);
    }

    /// Bytes are gone, nobody knows whose: every group has to prove that it lost nothing.
    fn suspect_all_groups(&mut self, reason: &str) {
        self.last_corruption = Some(reason.to_owned());
        for group in self.disk_index.groups.keys() {
            self.suspect_groups.entry(*group).or_insert_with(|| reason.to_owned());
        }
    }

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
