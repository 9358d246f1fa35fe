//! Sizes replication messages to what a replica's link and disk can absorb in a short time.
//!
//! A message too large for its line stands before everything else on it, and what was sent of it is lost when it is given up. So a message that
//! took long makes the next one smaller, and a quick one makes it larger: on a slow line messages are small and many, and each one counts.
//! Where smaller ones take as long, it is not the line that is slow but the disk or the way, and they grow again.

use std::time::Duration;

/// Bytes of the first message to a replica.
const INITIAL_MESSAGE_BYTES: u64 = 256 << 10;
/// Below this, what surrounds the entries weighs as much as they do.
const MIN_MESSAGE_BYTES: u64 = 16 << 10;
/// An answer within this time makes the next message twice as large, one beyond [`SLOW_RESPONSE_TIME`] half as large, unless that costs throughput.
const FAST_RESPONSE_TIME: Duration = Duration::from_millis(100);
const SLOW_RESPONSE_TIME: Duration = Duration::from_millis(500);
/// The slowest line on which a large message still arrives.
const MIN_LINK_BYTES_PER_S: u64 = 64 << 10;
/// Time for all that stands before a message, here and on the other side. Whoever is gone is found earlier: the connection breaks.
const QUEUEING_ALLOWANCE: Duration = Duration::from_secs(30);

/// Sizes the messages to one replica.
#[derive(Debug)]
pub(crate) struct AppendSizer {
    target_bytes: u64,
    max_bytes: u64,
    /// While answers are slow: bytes a second of the last one, and whether the message after it was made larger.
    last_bytes_per_s: u64,
    is_growing: bool,
}

impl AppendSizer {
    pub(crate) fn new(bytes_max: u64) -> AppendSizer {
        AppendSizer {
            target_bytes: INITIAL_MESSAGE_BYTES.min(bytes_max),
            max_bytes: bytes_max,
            last_bytes_per_s: 0,
            is_growing: false,
        }
    }

    /// The number and total bytes of the entries that fit in the next message. Takes at least one, however large.
    pub(crate) fn next_batch_size(&self, sizes: impl Iterator<Item = u64>) -> (usize, u64) {
        let (mut count, mut bytes) = (0, 0);
        for size in sizes {
            if count > 0 && bytes + size > self.target_bytes {
                break;
            }
            (count, bytes) = (count + 1, bytes + size);
        }
        (count, bytes)
    }

    /// A message of so many bytes was answered.
    pub(crate) fn record_response(&mut self, bytes: u64, took: Duration) {
        // One that did not fill its size says nothing about it.
        if bytes * 2 < self.target_bytes {
            return;
        }
        if took < SLOW_RESPONSE_TIME {
            (self.last_bytes_per_s, self.is_growing) = (0, took <= FAST_RESPONSE_TIME);
        } else {
            let rate = bytes * 1_000 / u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
            // Half the size at the same rate: the line is slow. Half the size at half the rate: everything takes as long.
            self.is_growing = if self.is_growing {
                rate * 4 > self.last_bytes_per_s * 5
            } else {
                rate * 4 < self.last_bytes_per_s * 3
            };
            self.last_bytes_per_s = rate;
            if !self.is_growing {
                self.shrink();
            }
        }
        if self.is_growing {
            self.target_bytes = (self.target_bytes * 2).min(self.max_bytes);
        }
    }

    /// A message was not answered in time.
    pub(crate) fn record_failure(&mut self) {
        (self.last_bytes_per_s, self.is_growing) = (0, false);
        self.shrink();
    }

    fn shrink(&mut self) {
        self.target_bytes = (self.target_bytes / 2).max(MIN_MESSAGE_BYTES.min(self.max_bytes));
    }
}

/// The time allowed for transferring `bytes`.
pub(crate) fn transfer_timeout(bytes: u64) -> Duration {
    QUEUEING_ALLOWANCE + Duration::from_millis(bytes * 1_000 / MIN_LINK_BYTES_PER_S)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Sizes of messages of entries of 1 KiB, once they have settled: `line` bytes a second, and each answer `late` by as much.
    fn settled(line: u64, late: Duration) -> Vec<u64> {
        let mut pace = AppendSizer::new(2 * MIB);
        let sizes = (0..60).map(|_| {
            let (_, bytes) = pace.next_batch_size(std::iter::repeat_n(1 << 10, 4_096));
            pace.record_response(bytes, late + Duration::from_millis(bytes * 1_000 / line));
            bytes
        });
        sizes.skip(40).collect()
    }

    #[test]
    fn messages_grow_to_what_the_line_takes_in_a_moment_and_no_further() {
        let settled = |line| settled(line, Duration::ZERO);
        assert!(settled(1 << 30).iter().all(|bytes| *bytes == 2 * MIB));
        for line in [4 * MIB, MIB, 256 << 10, 64 << 10] {
            for bytes in settled(line) {
                let took = Duration::from_millis(bytes * 1_000 / line);
                assert!(
                    took <= SLOW_RESPONSE_TIME && took > FAST_RESPONSE_TIME,
                    "{line} bytes a second: {bytes} take {took:?}"
                );
            }
        }
        assert!(settled(1 << 10).iter().all(|bytes| *bytes == MIN_MESSAGE_BYTES));
    }

    #[test]
    fn a_disk_that_takes_a_second_for_each_message_gets_large_ones() {
        let sizes = settled(1 << 30, Duration::from_secs(1));
        assert!(sizes.iter().sum::<u64>() / sizes.len() as u64 >= MIB, "{sizes:?}");
    }

    #[test]
    fn an_entry_larger_than_a_message_goes_alone_and_has_the_time_that_it_needs() {
        let mut pace = AppendSizer::new(2 * MIB);
        (0..9).for_each(|_| pace.record_failure());
        assert_eq!(pace.next_batch_size([4 * MIB, 10].into_iter()), (1, 4 * MIB));
        assert_eq!(pace.next_batch_size([10, 4 * MIB].into_iter()), (1, 10));
        assert_eq!(pace.next_batch_size(std::iter::empty()), (0, 0));
        assert!(transfer_timeout(4 * MIB) >= Duration::from_secs(64));
    }
}
