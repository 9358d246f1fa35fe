//! Turns transparent huge pages on only for a node whose catalog gains from them.
//!
//! A search mostly waits for memory, and huge pages shorten those waits. They also make memory resident that the
//! allocator has only reserved, which is a large part of what a small node uses.

#[cfg(target_os = "linux")]
use nix::sys::prctl::{get_thp_disable, set_thp_disable};
use std::sync::atomic::{AtomicBool, Ordering};

/// The index of this many items is about twice as large as what a processor's TLB covers with ordinary pages.
pub const MIN_ITEMS: u64 = 8_192;

/// Arm kernels with pages of 16 or 64 KiB have huge pages of 32 or 512 MiB, which would waste too much memory.
const MAX_HUGE_PAGE_BYTES: u64 = 2 << 20;

/// True while this module, and not the operator, keeps huge pages off. The kernel's flag applies to the whole process.
static IS_DEFERRED: AtomicBool = AtomicBool::new(false);

/// Turns huge pages off for this process until its node holds many items. If they are off already, or too large,
/// they stay off.
pub fn defer() {
    if get_thp_disable() == Ok(false) && set_thp_disable(true).is_ok() && !are_too_large() {
        IS_DEFERRED.store(true, Ordering::Relaxed);
    }
}

/// Returns true if the kernel's huge pages are so large that a node never turns them on.
pub fn are_too_large() -> bool {
    let size = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size").unwrap_or_default();
    size.trim().parse().is_ok_and(|bytes: u64| bytes > MAX_HUGE_PAGE_BYTES)
}

/// Only Linux has transparent huge pages, so elsewhere they count as turned off.
#[cfg(not(target_os = "linux"))]
fn get_thp_disable() -> nix::Result<bool> {
    Ok(true)
}

#[cfg(not(target_os = "linux"))]
fn set_thp_disable(_is_disabled: bool) -> nix::Result<()> {
    Err(nix::Error::ENOTSUP)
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
