//! Sizes replication messages to what a replica's link and disk can absorb in a short time.
//!
//! A message that is too large for its link blocks everything behind it, and all of it is lost if it times out. So a
//! slow response halves the next message and a fast one doubles it. If smaller messages take just as long, the
//! bottleneck is latency or the replica's disk rather than bandwidth, and the messages grow again.

use std::time::Duration;

/// The target size of the first message to a replica.
const INITIAL_MESSAGE_BYTES: u64 = 256 << 10;
/// The smallest target size. Below it, the overhead of a message is as large as its entries.
const MIN_MESSAGE_BYTES: u64 = 16 << 10;
/// A response within this time doubles the target size.
const FAST_RESPONSE_TIME: Duration = Duration::from_millis(100);
/// A response that takes this long halves the target size, unless smaller messages reduce the throughput.
const SLOW_RESPONSE_TIME: Duration = Duration::from_millis(500);
/// The slowest link that timeouts allow for.
const MIN_LINK_BYTES_PER_S: u64 = 64 << 10;
/// The time allowed for queueing on both sides. It can be generous, because a dead peer is detected earlier, when its
/// connection breaks.
const QUEUEING_ALLOWANCE: Duration = Duration::from_secs(30);

/// Sizes the messages to one replica.
#[derive(Debug)]
pub(crate) struct AppendSizer {
    target_bytes: u64,
    max_bytes: u64,
    /// The throughput of the last message if its response was slow, and otherwise 0.
    last_bytes_per_s: u64,
    /// True if the last response increased the target size.
    is_growing: bool,
}

impl AppendSizer {
    pub(crate) fn new(max_bytes: u64) -> AppendSizer {
        AppendSizer {
            target_bytes: INITIAL_MESSAGE_BYTES.min(max_bytes),
            max_bytes,
            last_bytes_per_s: 0,
            is_growing: false,
        }
    }

    /// Returns how many of the entries with these sizes fit into the next message, and their total size. The first
    /// entry always fits, however large it is.
    pub(crate) fn next_batch_size(&self, sizes: impl Iterator<Item = u64>) -> (usize, u64) {
        let mut count = 0;
        let mut bytes = 0;
        for size in sizes {
            if count > 0 && bytes + size > self.target_bytes {
                break;
            }
            count += 1;
            bytes += size;
        }
        (count, bytes)
    }

    /// Adjusts the target size after a message of `bytes` got its response in `elapsed`.
    pub(crate) fn record_response(&mut self, bytes: u64, elapsed: Duration) {
        // A message far below the target size does not show whether the link can handle the target size.
        if bytes * 2 < self.target_bytes {
            return;
        }

        if elapsed < SLOW_RESPONSE_TIME {
            self.last_bytes_per_s = 0;
            self.is_growing = elapsed <= FAST_RESPONSE_TIME;
        } else {
            let bytes_per_s = bytes * 1_000 / u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
            self.is_growing = if self.is_growing {
                // Keep growing while doubling the size raises the throughput by more than a quarter.
                bytes_per_s * 4 > self.last_bytes_per_s * 5
            } else {
                // If halving the size cost more than a quarter of the throughput, bandwidth is not the bottleneck.
                bytes_per_s * 4 < self.last_bytes_per_s * 3
            };
            self.last_bytes_per_s = bytes_per_s;
            if !self.is_growing {
                self.shrink();
            }
        }

        if self.is_growing {
            self.target_bytes = (self.target_bytes * 2).min(self.max_bytes);
        }
    }

    /// Halves the target size after a message failed or timed out.
    pub(crate) fn record_failure(&mut self) {
        self.last_bytes_per_s = 0;
        self.is_growing = false;
        self.shrink();
    }

    fn shrink(&mut self) {
        self.target_bytes = (self.target_bytes / 2).max(MIN_MESSAGE_BYTES.min(self.max_bytes));
    }
}

/// Returns the timeout for transferring `bytes` over the slowest supported link.
pub(crate) fn transfer_timeout(bytes: u64) -> Duration {
    QUEUEING_ALLOWANCE + Duration::from_millis(bytes * 1_000 / MIN_LINK_BYTES_PER_S)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Simulates a link with this bandwidth and latency, and returns the message sizes once they have converged.
    fn converged_sizes(bytes_per_s: u64, latency: Duration) -> Vec<u64> {
        let mut sizer = AppendSizer::new(2 * MIB);
        let sizes = (0..60).map(|_| {
            let (_, bytes) = sizer.next_batch_size(std::iter::repeat_n(1 << 10, 4_096));
            sizer.record_response(bytes, latency + Duration::from_millis(bytes * 1_000 / bytes_per_s));
            bytes
        });
        sizes.skip(40).collect()
    }

    #[test]
    fn messages_grow_to_what_the_link_transfers_quickly_and_no_further() {
        let converged_sizes = |bytes_per_s| converged_sizes(bytes_per_s, Duration::ZERO);
        assert!(converged_sizes(1 << 30).iter().all(|bytes| *bytes == 2 * MIB));
        for bytes_per_s in [4 * MIB, MIB, 256 << 10, 64 << 10] {
            for bytes in converged_sizes(bytes_per_s) {
                let elapsed = Duration::from_millis(bytes * 1_000 / bytes_per_s);
                assert!(
                    elapsed <= SLOW_RESPONSE_TIME && elapsed > FAST_RESPONSE_TIME,
                    "at {bytes_per_s} bytes/s, {bytes} bytes take {elapsed:?}, which is outside the target range"
                );
            }
        }
        assert!(converged_sizes(1 << 10).iter().all(|bytes| *bytes == MIN_MESSAGE_BYTES));
    }

    #[test]
    fn a_disk_that_takes_a_second_for_each_message_gets_large_ones() {
        let sizes = converged_sizes(1 << 30, Duration::from_secs(1));
        assert!(sizes.iter().sum::<u64>() / sizes.len() as u64 >= MIB, "{sizes:?}");
    }

    #[test]
    fn an_oversized_entry_is_sent_alone_with_a_sufficient_timeout() {
        let mut sizer = AppendSizer::new(2 * MIB);
        for _ in 0..9 {
            sizer.record_failure();
        }
        assert_eq!(sizer.next_batch_size([4 * MIB, 10].into_iter()), (1, 4 * MIB));
        assert_eq!(sizer.next_batch_size([10, 4 * MIB].into_iter()), (1, 10));
        assert_eq!(sizer.next_batch_size(std::iter::empty()), (0, 0));
        assert!(transfer_timeout(4 * MIB) >= Duration::from_secs(64));
    }
}
