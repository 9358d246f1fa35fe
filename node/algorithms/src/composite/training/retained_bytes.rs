//! Encoded results that wait for a later phase of a job, in a scratch file if they are large.

use bytes::Bytes;
use docent_train::TrainError;
use docent_types::scratch::{ScratchAccess, ScratchFile, ScratchSpace};
use std::sync::Arc;

/// Immutable bytes. Clones share them.
#[derive(Clone)]
pub(super) enum RetainedBytes {
    InMemory(Bytes),
    InFile { file: Arc<dyn ScratchFile>, size_bytes: usize, hash: blake3::Hash },
}

impl From<Vec<u8>> for RetainedBytes {
    fn from(bytes: Vec<u8>) -> RetainedBytes {
        RetainedBytes::InMemory(bytes.into())
    }
}

impl RetainedBytes {
    /// Moves `bytes` to a scratch file, unless the space declines them. May block.
    pub(super) fn spill(scratch: &dyn ScratchSpace, bytes: Bytes) -> RetainedBytes {
        match scratch.store(ScratchAccess::Job, bytes.len() as u64, &mut std::iter::once(bytes.clone())) {
            Some(file) => {
                RetainedBytes::InFile { file: Arc::from(file), size_bytes: bytes.len(), hash: blake3::hash(&bytes) }
            }
            // A copy keeps neither spare capacity nor the rest of a larger buffer alive.
            None => RetainedBytes::InMemory(Bytes::copy_from_slice(&bytes)),
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        match self {
            RetainedBytes::InMemory(bytes) => bytes.len(),
            RetainedBytes::InFile { size_bytes, .. } => *size_bytes,
        }
    }

    /// Returns the bytes. May block.
    pub(super) fn load(&self) -> Result<Bytes, TrainError> {
        match self {
            RetainedBytes::InMemory(bytes) => Ok(bytes.clone()),
            RetainedBytes::InFile { file, size_bytes, hash } => {
                let mut bytes = vec![0_u8; *size_bytes];
                let read = file.read_exact_at(&mut bytes, 0);
                read.map_err(|error| TrainError::Sink(format!("cannot read a scratch file: {error}")))?;
                // A part gets its own hash only when it is published, so nothing later would notice the damage.
                if blake3::hash(&bytes) != *hash {
                    return Err(TrainError::Sink("a scratch file is corrupt; check the disk and train again".into()));
                }
                Ok(bytes.into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file whose writes never reached the disk.
    struct ZeroedFile;

    impl ScratchFile for ZeroedFile {
        fn read_exact_at(&self, buffer: &mut [u8], _: u64) -> std::io::Result<()> {
            buffer.fill(0);
            Ok(())
        }
    }

    #[test]
    fn a_damaged_file_is_not_loaded() {
        let retained = RetainedBytes::InFile { file: Arc::new(ZeroedFile), size_bytes: 4, hash: blake3::hash(b"part") };
        assert!(retained.load().is_err());
    }
}
