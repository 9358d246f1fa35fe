//! The age of a write, by which a shard keeps one that has waited from replacing a newer one.
//! See `docs/design/replication.md#late-writes`.

use crate::error::{Error, ErrorKind};
use serde::{Deserialize, Serialize};

/// A write that has waited this long is *late*. All replicas must use the same value.
pub const MIN_LATE_DELAY_MS: i64 = 200;
/// A write that has waited this long is *very late*. A busy node can cause any shorter delay. All replicas must use the
/// same value.
pub const MIN_VERY_LATE_DELAY_MS: i64 = 1_000;
/// The longest time after a pause during which a node assumes that a request has waited through it.
pub const MAX_PAUSE_BACKLOG_MS: u32 = 1_000;

/// When a write was sent, as far as its gateway can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteTiming {
    /// The earliest time at which it may have reached the gateway, in milliseconds since 1970.
    pub sent_ms: i64,
    /// How long it has waited since, for a paused gateway or for a leader. This is measured on a monotonic clock.
    pub delay_ms: i64,
}

impl WriteTiming {
    /// Only a late write is compared with the times of others, so a wrong clock cannot block a timely one.
    pub fn is_late(self) -> bool {
        self.delay_ms >= MIN_LATE_DELAY_MS
    }

    /// A very late write yields to every newer write, and not only to restrictions.
    pub fn is_very_late(self) -> bool {
        self.delay_ms >= MIN_VERY_LATE_DELAY_MS
    }
}

/// Returns the error for a late write that was not applied.
pub fn late_write_error() -> Error {
    let message = "the write waited for a paused or unreachable node, and was not applied because it could replace a \
                   newer change; send it again if it is still wanted";
    Error { retry_after_ms: Some(MAX_PAUSE_BACKLOG_MS), ..Error::new(ErrorKind::Unavailable, message) }
}
