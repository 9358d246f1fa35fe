//! Keeps timelines delta-encoded, and in a scratch file if they are large. They are needed for a whole
//! job, but are read only in a few passes.

use super::UserTimeline;
use crate::{Positive, TrainError, wire};
use bytes::Bytes;
use crc32c::crc32c;
use docent_types::context::{EventDetails, UserSideFeatures};
use docent_types::scratch::{ScratchAccess, ScratchFile, ScratchSpace};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::ops::{Index, Range};
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

/// The size of the pieces in which timelines are written to a file.
const WRITE_CHUNK_BYTES: usize = 1 << 20;
/// The size of a read that continues the one before. Most passes read every row in turn.
const READ_AHEAD_BYTES: usize = 32 << 10;

/// The delta-encoded event timelines of some users, indexed by each user's row in the training matrix.
///
/// Indexing with `[row]` keeps the decoded timeline for as long as this table lives, so it is only for bounded samples
/// of users. A pass over all users calls [`Self::decode`] or [`Self::iter`].
#[derive(Debug, Default)]
pub struct PackedTimelines {
    /// The encoded timelines, unless they have moved to `spilled`.
    bytes: Vec<u8>,
    spilled: Option<SpilledTimelines>,
    rows: Vec<PackedRow>,
    has_side_information: bool,
}

/// Encoded timelines in a scratch file.
struct SpilledTimelines {
    file: Box<dyn ScratchFile>,
    size_bytes: usize,
    /// The CRC-32C of each row.
    checksums: Vec<u32>,
    first_read_error: OnceLock<io::Error>,
    /// The offset and the bytes of the last read.
    last_read: Mutex<(usize, Bytes)>,
}

impl SpilledTimelines {
    fn read(&self, row: usize, range: Range<usize>) -> io::Result<Bytes> {
        let (mut offset, mut buffer) = self.last_read.lock().clone();
        if range.start < offset || range.end > offset + buffer.len() {
            let is_sequential = (offset..=offset + buffer.len()).contains(&range.start);
            let ahead = if is_sequential { READ_AHEAD_BYTES.min(self.size_bytes - range.start) } else { 0 };
            let mut bytes = vec![0_u8; range.len().max(ahead)];
            self.file.read_exact_at(&mut bytes, range.start as u64)?;
            (offset, buffer) = (range.start, bytes.into());
            *self.last_read.lock() = (offset, buffer.clone());
        }
        let bytes = buffer.slice(range.start - offset..range.end - offset);
        if crc32c(&bytes) != self.checksums[row] {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "its checksum does not match"));
        }
        Ok(bytes)
    }
}

impl fmt::Debug for SpilledTimelines {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("SpilledTimelines").field("size_bytes", &self.size_bytes).finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct PackedRow {
    /// The offset of the encoded timeline in [`PackedTimelines::bytes`].
    start: usize,
    has_order: bool,
    has_held_out_events: bool,
    has_bad_ratings: bool,
    decoded: OnceLock<Box<UserTimeline>>,
}

/// A [`UserTimeline`] in a form whose numbers are small, because postcard stores integers with a variable length.
#[derive(Serialize, Deserialize)]
struct DeltaTimeline<'a> {
    id: &'a str,
    trained: Vec<DeltaPositive>,
    held_out: Vec<DeltaPositive>,
    held_out_repeats: Vec<DeltaPositive>,
    cut_ms: Option<i64>,
    side_features: Option<Arc<UserSideFeatures>>,
}

/// A [`Positive`], relative to the one before it.
#[derive(Serialize, Deserialize)]
struct DeltaPositive {
    item: u32,
    /// The bits in which the confidences differ. They are reversed, because the low bits of a round number are 0.
    confidence_change: u32,
    time_change_ms: i64,
    log_index_change: i64,
    details: EventDetails,
}

/// Returns the positive to which the first of a list is relative.
fn delta_origin() -> Positive {
    Positive { item: 0, confidence: 1.0, last_ts_ms: 0, first_log_index: 0, details: EventDetails::default() }
}

fn to_deltas(positives: &[Positive]) -> Vec<DeltaPositive> {
    let mut deltas = Vec::with_capacity(positives.len());
    let mut previous = delta_origin();
    for positive in positives {
        deltas.push(DeltaPositive {
            item: positive.item,
            confidence_change: (positive.confidence.to_bits() ^ previous.confidence.to_bits()).reverse_bits(),
            time_change_ms: positive.last_ts_ms.wrapping_sub(previous.last_ts_ms),
            log_index_change: positive.first_log_index.wrapping_sub(previous.first_log_index) as i64,
            details: positive.details,
        });
        previous = *positive;
    }
    deltas
}

fn from_deltas(deltas: &[DeltaPositive]) -> Vec<Positive> {
    let mut positives = Vec::with_capacity(deltas.len());
    let mut previous = delta_origin();
    for delta in deltas {
        let positive = Positive {
            item: delta.item,
            confidence: f32::from_bits(previous.confidence.to_bits() ^ delta.confidence_change.reverse_bits()),
            last_ts_ms: previous.last_ts_ms.wrapping_add(delta.time_change_ms),
            first_log_index: previous.first_log_index.wrapping_add_signed(delta.log_index_change),
            details: delta.details,
        };
        positives.push(positive);
        previous = positive;
    }
    positives
}

fn decode_timeline(bytes: &[u8]) -> UserTimeline {
    let deltas: DeltaTimeline<'_> = postcard::from_bytes(bytes).expect("`push` has encoded a timeline here");
    UserTimeline {
        id: deltas.id.into(),
        trained: from_deltas(&deltas.trained),
        held_out: from_deltas(&deltas.held_out),
        held_out_repeats: from_deltas(&deltas.held_out_repeats),
        cut_ms: deltas.cut_ms,
        side_features: deltas.side_features,
    }
}

impl PackedTimelines {
    /// Appends a user's timeline as the next row. Panics if the table has moved to a file.
    pub fn push(&mut self, timeline: &UserTimeline) {
        assert!(self.spilled.is_none(), "a table in a file cannot grow");
        self.has_side_information |= timeline.has_side_information();
        self.rows.push(PackedRow {
            start: self.bytes.len(),
            has_order: timeline.has_order(),
            has_held_out_events: timeline.has_held_out_events(),
            has_bad_ratings: !timeline.bad_ratings().is_empty(),
            decoded: OnceLock::new(),
        });
        self.bytes.extend_from_slice(&wire::encode(&DeltaTimeline {
            id: &timeline.id,
            trained: to_deltas(&timeline.trained),
            held_out: to_deltas(&timeline.held_out),
            held_out_repeats: to_deltas(&timeline.held_out_repeats),
            cut_ms: timeline.cut_ms,
            side_features: timeline.side_features.clone(),
        }));
    }

    /// Returns an empty table that can take as much as `tables` hold before it reallocates.
    pub(crate) fn with_capacity_of(tables: &[PackedTimelines]) -> PackedTimelines {
        PackedTimelines {
            bytes: Vec::with_capacity(tables.iter().map(PackedTimelines::size_bytes).sum()),
            spilled: None,
            rows: Vec::with_capacity(tables.iter().map(PackedTimelines::len).sum()),
            has_side_information: false,
        }
    }

    /// Joins the rows of all `tables`, in order. They must be in memory.
    pub(crate) fn concat(tables: Vec<PackedTimelines>) -> PackedTimelines {
        let mut joined = PackedTimelines::with_capacity_of(&tables);
        for table in tables {
            joined.has_side_information |= table.has_side_information;
            for mut row in table.rows {
                row.start += joined.bytes.len();
                joined.rows.push(row);
            }
            joined.bytes.extend_from_slice(&table.bytes);
        }
        joined
    }

    /// Moves the encoded timelines to a file. They stay in memory if `scratch` cannot write one. May block.
    pub(crate) fn spill(&mut self, scratch: &dyn ScratchSpace) {
        let size_bytes = self.bytes.len();
        let mut chunks = self.bytes.chunks(WRITE_CHUNK_BYTES).map(Bytes::copy_from_slice);
        let Some(file) = scratch.store(ScratchAccess::Job, size_bytes as u64, &mut chunks) else { return };
        let checksums = (0..self.len()).map(|row| crc32c(&self.bytes[self.byte_range(row)])).collect();
        self.spilled = Some(SpilledTimelines {
            file,
            size_bytes,
            checksums,
            first_read_error: OnceLock::new(),
            last_read: Mutex::default(),
        });
        self.bytes = Vec::new();
    }

    /// Fails if any timeline could not be read. Whatever was computed from the table must then be discarded.
    pub(crate) fn check_reads(&self) -> Result<(), TrainError> {
        let Some(error) = self.spilled.as_ref().and_then(|spilled| spilled.first_read_error.get()) else {
            return Ok(());
        };
        Err(TrainError::Sink(format!("cannot read a scratch file: {error}; check the disk and train again")))
    }

    /// Returns the size of the encoded timelines, wherever they are.
    pub(crate) fn size_bytes(&self) -> usize {
        self.spilled.as_ref().map_or(self.bytes.len(), |spilled| spilled.size_bytes)
    }

    fn byte_range(&self, row: usize) -> Range<usize> {
        let end = self.rows.get(row + 1).map_or(self.size_bytes(), |next| next.start);
        self.rows[row].start..end
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Decodes a user's timeline. Panics if the row does not exist. May block.
    ///
    /// If the scratch file cannot be read, this returns an empty timeline, and the current phase of training fails.
    pub fn decode(&self, row: usize) -> UserTimeline {
        let range = self.byte_range(row);
        let Some(spilled) = &self.spilled else { return decode_timeline(&self.bytes[range]) };
        match spilled.read(row, range) {
            Ok(bytes) => decode_timeline(&bytes),
            Err(error) => {
                spilled.first_read_error.get_or_init(|| error);
                UserTimeline::default()
            }
        }
    }

    /// Decodes a user's timeline, or returns `None` if the row does not exist.
    pub fn get(&self, row: usize) -> Option<UserTimeline> {
        (row < self.len()).then(|| self.decode(row))
    }

    /// Decodes all timelines, one at a time.
    pub fn iter(&self) -> impl Iterator<Item = UserTimeline> {
        self.range(0..self.len())
    }

    /// Decodes the timelines of some rows, which must exist, one at a time.
    pub fn range(&self, rows: Range<usize>) -> impl Iterator<Item = UserTimeline> {
        rows.map(move |row| self.decode(row))
    }

    /// Returns a row's [`UserTimeline::has_order`] without decoding it.
    pub fn has_order(&self, row: usize) -> bool {
        self.rows.get(row).is_some_and(|packed| packed.has_order)
    }

    /// Returns a row's [`UserTimeline::has_held_out_events`] without decoding it.
    pub fn has_held_out_events(&self, row: usize) -> bool {
        self.rows.get(row).is_some_and(|packed| packed.has_held_out_events)
    }

    /// Returns true if a row has any [`UserTimeline::bad_ratings`], without decoding it.
    pub fn has_bad_ratings(&self, row: usize) -> bool {
        self.rows.get(row).is_some_and(|packed| packed.has_bad_ratings)
    }

    /// Returns true if any user has attributes, contexts or distinct timestamps.
    pub(crate) fn has_side_information(&self) -> bool {
        self.has_side_information
    }
}

impl Index<usize> for PackedTimelines {
    type Output = UserTimeline;

    fn index(&self, row: usize) -> &UserTimeline {
        self.rows[row].decoded.get_or_init(|| Box::new(self.decode(row)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packed(timeline: &UserTimeline) -> PackedTimelines {
        let mut table = PackedTimelines::default();
        table.push(timeline);
        table
    }

    /// A scratch space with a single file, which a test can damage.
    #[derive(Clone, Default)]
    struct InMemoryScratchFile(Arc<parking_lot::Mutex<Vec<u8>>>);

    impl ScratchSpace for InMemoryScratchFile {
        fn store(
            &self,
            _: ScratchAccess,
            _: u64,
            chunks: &mut dyn Iterator<Item = Bytes>,
        ) -> Option<Box<dyn ScratchFile>> {
            self.0.lock().extend(chunks.flatten());
            Some(Box::new(self.clone()))
        }
    }

    impl ScratchFile for InMemoryScratchFile {
        fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
            buffer.copy_from_slice(&self.0.lock()[offset as usize..][..buffer.len()]);
            Ok(())
        }
    }

    #[test]
    fn spilled_timelines_leave_memory_and_damage_to_them_is_reported() {
        let timeline = |id: &str, item| UserTimeline {
            id: id.into(),
            trained: vec![Positive { item, ..delta_origin() }],
            ..UserTimeline::default()
        };
        let timelines = [timeline("ada", 1), timeline("cleo", 700)];
        let mut table = PackedTimelines::concat(timelines.iter().map(packed).collect());
        let file = InMemoryScratchFile::default();
        table.spill(&file);
        assert_eq!(table.bytes.capacity(), 0);
        assert_eq!(Vec::from_iter(table.iter()), timelines);
        table.check_reads().unwrap();

        *file.0.lock().last_mut().unwrap() ^= 1;
        *table.spilled.as_mut().unwrap().last_read.get_mut() = Default::default();
        assert_eq!(table.decode(0), timelines[0]);
        table.decode(1);
        assert!(table.check_reads().unwrap_err().to_string().contains("checksum"));
    }

    #[test]
    fn packing_loses_nothing_and_more_than_halves_an_ordinary_timeline() {
        let hourly_likes = (0..100_u32).map(|hour| Positive {
            item: 900_000 + hour,
            last_ts_ms: 1_700_000_000_000 + i64::from(hour) * 3_600_000,
            first_log_index: 5_000_000 + u64::from(hour) * 1_000,
            ..delta_origin()
        });
        let ordinary = UserTimeline { trained: hourly_likes.collect(), ..UserTimeline::default() };
        assert!(packed(&ordinary).bytes.len() < size_of_val(&ordinary.trained[..]) / 2);

        let earliest = Positive { confidence: 0.1, last_ts_ms: i64::MIN, first_log_index: u64::MAX, ..delta_origin() };
        let latest = Positive { item: u32::MAX, confidence: f32::MAX, last_ts_ms: i64::MAX, ..delta_origin() };
        let features = UserSideFeatures { attribute_features: vec![(1, 2)], ..UserSideFeatures::default() };
        let extreme = UserTimeline {
            id: "user".into(),
            trained: vec![earliest, latest],
            held_out: vec![latest, earliest],
            held_out_repeats: vec![latest],
            cut_ms: Some(-1),
            side_features: Some(Arc::new(features)),
        };
        let both = PackedTimelines::concat(vec![packed(&ordinary), packed(&extreme)]);
        assert_eq!(both[1], extreme);
        assert_eq!(Vec::from_iter(both.iter()), [ordinary, extreme]);
        assert!(both.rows[0].decoded.get().is_none(), "a pass over all users should keep nothing");
    }
}
