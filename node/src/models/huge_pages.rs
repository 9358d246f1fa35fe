//! Turns transparent huge pages on only for a node whose catalog gains from them (decision 0120).
//!
//! A search mostly waits for memory, and huge pages shorten those waits. They also make memory resident that the
//! allocator has only reserved, which is a large part of what a small node uses.

use nix::sys::prctl::{get_thp_disable, set_thp_disable};
use std::sync::atomic::{AtomicBool, Ordering};

/// The index of this many items is about twice as large as what a processor's TLB covers with ordinary pages.
pub const MIN_ITEMS: u64 = 8_192;

/// True while this module, and not the operator, keeps huge pages off. The kernel's flag applies to the whole process.
static IS_DEFERRED: AtomicBool = AtomicBool::new(false);

/// Turns huge pages off for this process until its node holds many items. If they are off already, they stay off.
pub fn defer() {
    if get_thp_disable() == Ok(false) && set_thp_disable(true).is_ok() {
        IS_DEFERRED.store(true, Ordering::Relaxed);
    }
}

/// Undoes [`defer`] if the node's replicas have enough items.
pub fn enable_if_useful(count_items: impl FnOnce() -> u64) {
    if !IS_DEFERRED.load(Ordering::Relaxed) || count_items() < MIN_ITEMS {
        return;
    }
    IS_DEFERRED.store(false, Ordering::Relaxed);
    if let Err(error) = set_thp_disable(false) {
        tracing::warn!(%error, "cannot turn transparent huge pages on; queries need more CPU time without them");
    }
}
