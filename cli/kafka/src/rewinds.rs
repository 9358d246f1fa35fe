//! Tracks the partitions whose position has moved back, as after a topic was restored or created anew.
//!
//! librdkafka's periodic commit leaves out an offset below the committed one. The old offset would stay, and once the
//! partition had grown beyond it, the next reader would skip everything before it. So these are committed explicitly.

use super::offsets::{PartitionId, PartitionOffsets};
use parking_lot::Mutex;

/// librdkafka has found an offset to be out of range, and continues with the partition's oldest record.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct OffsetReset {
    pub(super) partition: PartitionId,
    pub(super) invalid_offset: i64,
}

impl OffsetReset {
    /// Reads librdkafka's log line, which starts like `clicks [0]: offset reset (at offset 1000 `.
    pub(super) fn parse(line: &str) -> Option<OffsetReset> {
        let (topic, rest) = line.split_once(" [")?;
        let (number, rest) = rest.split_once("]: offset reset (at offset ")?;
        let partition = PartitionId { topic: topic.to_owned(), partition: number.parse().ok()? };
        Some(OffsetReset { partition, invalid_offset: rest.split([' ', ',']).next()?.parse().ok()? })
    }
}

/// The rewinds of one assignment. The thread that polls and the one that delivers share it.
#[derive(Default)]
pub(super) struct PartitionRewinds(Mutex<RewindState>);

#[derive(Default)]
struct RewindState {
    /// The offset that each partition has released last.
    released: PartitionOffsets,
    /// The offsets that need an explicit commit. Once that has succeeded, the periodic one takes over.
    uncommitted: PartitionOffsets,
    /// The offsets that were out of range, for the partitions that have given no record since.
    invalid: PartitionOffsets,
}

impl PartitionRewinds {
    /// Notes a reset, and returns the offset to release for it. 0 leads to the oldest record, whichever that is.
    pub(super) fn record_reset(&self, reset: OffsetReset) -> PartitionOffsets {
        let mut state = self.0.lock();
        state.invalid.insert(reset.partition.clone(), reset.invalid_offset);
        state.uncommitted.insert(reset.partition.clone(), 0);
        PartitionOffsets::from([(reset.partition, 0)])
    }

    /// Notes that a partition has given a record.
    pub(super) fn record_read(&self, topic: &str, partition: i32) {
        self.0.lock().invalid.retain(|id, _| id.partition != partition || id.topic != topic);
    }

    /// Corrects the consumer's position, which stays at an invalid offset until the next record arrives.
    pub(super) fn correct_position(&self, position: &mut PartitionOffsets) {
        let state = self.0.lock();
        for (id, offset) in position {
            if state.invalid.get(id) == Some(&*offset) {
                *offset = 0;
            }
        }
    }

    /// Notes offsets that may be committed.
    pub(super) fn record_release(&self, offsets: &PartitionOffsets) {
        let mut state = self.0.lock();
        for (id, offset) in offsets {
            if state.released.insert(id.clone(), *offset).is_some_and(|previous| *offset < previous) {
                state.uncommitted.insert(id.clone(), *offset);
            }
        }
    }

    /// Returns the offsets that need an explicit commit.
    pub(super) fn uncommitted(&self) -> PartitionOffsets {
        self.0.lock().uncommitted.clone()
    }

    /// Notes that the brokers have confirmed a commit.
    pub(super) fn record_commit(&self, committed: &PartitionOffsets) {
        self.0.lock().uncommitted.retain(|id, offset| committed.get(id) != Some(&*offset));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: i64) -> PartitionOffsets {
        [(PartitionId { topic: "clicks".into(), partition: 3 }, offset)].into()
    }

    #[test]
    fn a_batch_from_before_a_reset_does_not_bring_the_invalid_offset_back_for_good() {
        let rewinds = PartitionRewinds::default();
        let line = "clicks [3]: offset reset (at offset 1000 (leader epoch -1), broker 1) to offset BEGINNING";
        rewinds.record_release(&rewinds.record_reset(OffsetReset::parse(line).unwrap()));
        assert_eq!(rewinds.uncommitted(), at(0));
        rewinds.record_commit(&at(0));

        rewinds.record_release(&at(1_000));
        assert!(rewinds.uncommitted().is_empty());
        let mut position = at(1_000);
        rewinds.correct_position(&mut position);
        rewinds.record_release(&position);
        assert_eq!(rewinds.uncommitted(), at(0));

        rewinds.record_read("clicks", 3);
        let mut position = at(1_000);
        rewinds.correct_position(&mut position);
        assert_eq!(position, at(1_000));
    }
}
