//! Tells the Raft groups of a process when its disk is nearly full.

use std::sync::{Arc, OnceLock};

use docent_runtime::disk::{DiskReserve, DiskSpaceLevel};

/// The process's disk reserve. It is empty until [`crate::MultiRaft::set_disk_reserve`] is called.
pub(crate) type SharedDiskReserve = Arc<OnceLock<DiskReserve>>;

/// Returns true if free disk space is below the reserve, so that this process should accept no more entries or
/// snapshots.
pub(crate) fn is_disk_low(disk_reserve: &SharedDiskReserve) -> bool {
    disk_reserve.get().is_some_and(|reserve| reserve.space_level() <= DiskSpaceLevel::Low)
}
