//! Power cuts at any point of a recorded run, without privileges.
//!
//! A preloaded library (`shim/record.c`) writes every write, sync and change of a directory, of all processes, into one
//! trace. The start of that trace up to any position says what a power cut at that moment leaves on the disk. Only
//! POSIX is trusted: data is durable once its file has been synced, and a name once its directory has been. A real file
//! system ([`crate::test_cluster::disk`]) keeps far more than that, and so hides missing syncs.

mod disk_state;
mod trace;

pub use disk_state::{DiskState, Survivors};
pub use trace::{Trace, TraceRecorder};

/// Random numbers that a seed determines.
pub struct SeededChoices(blake3::OutputReader);

impl SeededChoices {
    pub fn new(seed: u64) -> SeededChoices {
        SeededChoices(blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof())
    }

    /// Returns a number below `bound`, which must not be zero.
    pub fn below(&mut self, bound: usize) -> usize {
        let mut bytes = [0; 8];
        self.0.fill(&mut bytes);
        (u64::from_le_bytes(bytes) % bound as u64) as usize
    }
}
