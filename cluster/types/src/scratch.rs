//! The interface to scratch files, which hold large, immutable, derived data outside of the process's memory.

use bytes::Bytes;
use std::io;

/// How the data of a scratch file is going to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScratchAccess {
    /// A training job reads it, at once or in large pieces.
    Job,
    /// Queries read small pieces of it. `catalog_bytes` is the size of the same data for all shards together.
    Random { catalog_bytes: u64 },
}

/// Decides which data leaves memory, and stores it. No result may depend on that decision.
///
/// ```
/// use bytes::Bytes;
/// use docent_types::scratch::{ScratchAccess, ScratchFile, ScratchSpace};
///
/// struct KeepInMemory;
///
/// impl ScratchSpace for KeepInMemory {
///     fn store(&self, _: ScratchAccess, _: u64, _: &mut dyn Iterator<Item = Bytes>) -> Option<Box<dyn ScratchFile>> {
///         None
///     }
/// }
/// ```
pub trait ScratchSpace: Send + Sync {
    /// Writes `chunks`, about `size_bytes` in all, to a new file. Returns `None` if the caller must keep the data
    /// in memory, because it is small or cannot be written. May block.
    fn store(
        &self,
        access: ScratchAccess,
        size_bytes: u64,
        chunks: &mut dyn Iterator<Item = Bytes>,
    ) -> Option<Box<dyn ScratchFile>>;
}

/// A file that is deleted when it is dropped.
pub trait ScratchFile: Send + Sync {
    /// Fills `buffer` with the bytes from `offset` on. May block.
    ///
    /// # Errors
    /// Fails if the disk does, or if the file ends too early.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
}
