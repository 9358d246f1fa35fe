//! Keeps the features of the ranker's examples in scratch files while the ranker is fitted.
//!
//! The ranker worker holds the examples of all workers, and they would be the largest allocation of a small job. The
//! fit reads one example at a time.

use crate::ranker::ReplayedUser;
use crc32c::crc32c;
use docent_model::ranker::{ExternalValues, PackedFeatures};
use docent_train::{TrainError, wire};
use docent_types::scratch::{ScratchAccess, ScratchFile, ScratchSpace};
use std::io;
use std::sync::{Arc, OnceLock};

/// Smaller batches stay in memory, because the fit reads each example dozens of times. That is 48 MiB for a whole job.
const MIN_SPILLED_BATCH_BYTES: usize = 768 << 10;

/// Moves examples to scratch files, and remembers whether all of them could be read again. Clones share that state.
#[derive(Clone, Default)]
pub(super) struct ExampleSpiller {
    first_read_error: Arc<OnceLock<io::Error>>,
}

impl ExampleSpiller {
    /// Moves the features of one virtual worker's examples to a file, unless they are small or the space declines them.
    /// Shown lists have few candidates and dated examples are only a sample, so both stay in memory. May block.
    pub(super) fn spill(&self, scratch: &dyn ScratchSpace, users: &mut [ReplayedUser]) {
        let mut features: Vec<&mut PackedFeatures> = Vec::new();
        for user in users {
            features.extend(user.examples.iter_mut().map(|example| &mut example.candidates));
            let requests = user.requests.iter_mut().chain(&mut user.samples);
            features.extend(requests.map(|request| &mut request.example.candidates));
        }
        let total_bytes: usize = features.iter().map(|packed| size_of_val(&*packed.values())).sum();
        if total_bytes < MIN_SPILLED_BATCH_BYTES {
            return;
        }
        let chunks: Vec<_> = features.iter().map(|packed| wire::pack_floats(&packed.values())).collect();
        let Some(file) = scratch.store(ScratchAccess::Job, total_bytes as u64, &mut chunks.iter().cloned()) else {
            return;
        };

        let file: Arc<dyn ScratchFile> = Arc::from(file);
        let mut offset = 0;
        for (packed, chunk) in features.into_iter().zip(chunks) {
            packed.use_external_values(Arc::new(SpilledValues {
                file: file.clone(),
                offset,
                size_bytes: chunk.len(),
                checksum: crc32c(&chunk),
                first_read_error: self.first_read_error.clone(),
            }));
            offset += chunk.len() as u64;
        }
    }

    /// Fails if any example could not be read. Whatever was computed from the examples must then be discarded.
    pub(super) fn check_reads(&self) -> Result<(), TrainError> {
        let Some(error) = self.first_read_error.get() else { return Ok(()) };
        Err(TrainError::Sink(format!("cannot read a scratch file: {error}; check the disk and train again")))
    }
}

/// The place of one example's values in a scratch file.
struct SpilledValues {
    file: Arc<dyn ScratchFile>,
    offset: u64,
    size_bytes: usize,
    checksum: u32,
    first_read_error: Arc<OnceLock<io::Error>>,
}

impl SpilledValues {
    fn read(&self) -> io::Result<Vec<f32>> {
        let mut bytes = vec![0_u8; self.size_bytes];
        self.file.read_exact_at(&mut bytes, self.offset)?;
        if crc32c(&bytes) != self.checksum {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "its checksum does not match"));
        }
        Ok(wire::unpack_floats(&bytes))
    }
}

impl ExternalValues for SpilledValues {
    fn load(&self) -> Vec<f32> {
        self.read().unwrap_or_else(|error| {
            self.first_read_error.get_or_init(|| error);
            vec![0.0; self.size_bytes / size_of::<f32>()]
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use docent_model::ranker::{FEATURE_COUNT, RankingExample};
    use parking_lot::Mutex;

    /// A scratch space with a single file, which a test can damage.
    #[derive(Clone, Default)]
    struct SharedFile(Arc<Mutex<Vec<u8>>>);

    impl ScratchSpace for SharedFile {
        fn store(
            &self,
            _: ScratchAccess,
            _: u64,
            chunks: &mut dyn Iterator<Item = Bytes>,
        ) -> Option<Box<dyn ScratchFile>> {
            self.0.lock().extend(chunks.flatten());
            Some(Box::new(self.clone()))
        }
    }

    impl ScratchFile for SharedFile {
        fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
            buffer.copy_from_slice(&self.0.lock()[offset as usize..][..buffer.len()]);
            Ok(())
        }
    }

    fn features_of(user: usize) -> PackedFeatures {
        (0..200 + user).map(|candidate| [(user + candidate) as f32; FEATURE_COUNT]).collect()
    }

    fn users(count: usize) -> Vec<ReplayedUser> {
        let examples = (0..count).map(|user| RankingExample { candidates: features_of(user), ..Default::default() });
        examples.map(|example| ReplayedUser { examples: vec![example], ..Default::default() }).collect()
    }

    #[test]
    fn large_batches_are_read_from_their_file_and_damage_is_reported() {
        let file = SharedFile::default();
        let spiller = ExampleSpiller::default();
        let mut users = users(40);
        spiller.spill(&file, &mut users);
        for (index, user) in users.iter().enumerate() {
            assert_eq!(user.examples[0].candidates, features_of(index));
        }
        assert!(spiller.check_reads().is_ok());

        file.0.lock()[0] ^= 1;
        users[0].examples[0].candidates.unpack();
        assert!(spiller.check_reads().is_err());
    }

    #[test]
    fn small_batches_stay_in_memory() {
        let file = SharedFile::default();
        ExampleSpiller::default().spill(&file, &mut users(2));
        assert!(file.0.lock().is_empty());
    }
}
