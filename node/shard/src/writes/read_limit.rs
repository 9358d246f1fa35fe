//! Bounds the stored bytes that one command of an import reads.

use docent_types::Error;
use docent_types::import::RejectedUpdate;

/// An update of a few bytes rewrites a whole record. So that it does not block the shard for long, a command stops once
/// it has read this many stored bytes; an undo finishes its slot first. All replicas must use the same value.
pub(crate) const MAX_COMMAND_READ_BYTES: usize = 4 << 20;

/// Returns the rejection that marks the update at which a command stopped. The gateway resends that update and all that
/// follow it.
pub(crate) fn overload_rejection(index: u32) -> RejectedUpdate {
    RejectedUpdate { index, error: Error::overloaded("the records are too large to be updated in one write", 0) }
}
