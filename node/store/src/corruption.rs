//! A store that is damaged is not repaired: it is derived, and begun anew. Only proven damage counts; what may be sound is read first. The note
//! that says so outlives the process.

use crate::error::{Result, StoreError};
use std::fs;
use std::path::{Path, PathBuf};

/// Bytes of a note that are read.
const MAX_REASON_BYTES: usize = 4_096;

/// The condition of a store's files implied by a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CorruptionKind {
    /// They are not as they were written.
    Confirmed,
    /// A write failed, and nobody knows why: they may be sound.
    Suspected,
}

/// Beside the store, not in it: the store goes first.
fn marker_path(dir: &Path, doubt: CorruptionKind) -> PathBuf {
    dir.with_extension(match doubt {
        CorruptionKind::Confirmed => "damaged",
        CorruptionKind::Suspected => "suspect",
    })
}

/// Notes a doubt about the store in `dir`.
pub(crate) fn write_marker(dir: &Path, doubt: CorruptionKind, reason: &str) {
    let path = marker_path(dir, doubt);
    let written = fs::write(&path, reason).and_then(|()| fs::File::open(&path)?.sync_all());
    if let Err(error) = written {
        tracing::warn!(dir = %dir.display(), %error, "cannot note that the store has failed; its next use may fail again");
    }
}

/// Reads the recorded reason for this doubt about the store in `dir`, if any.
pub(crate) fn read_marker(dir: &Path, doubt: CorruptionKind) -> Result<Option<String>> {
    let bytes = match fs::read(marker_path(dir, doubt)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error(dir, "read the note about", &error)),
    };
    let reason = bytes.get(..MAX_REASON_BYTES).unwrap_or(&bytes);
    Ok(Some(String::from_utf8_lossy(reason).into_owned()))
}

/// Removes the note of a doubt that is settled.
pub(crate) fn remove_marker(dir: &Path, doubt: CorruptionKind) -> Result<()> {
    match fs::remove_file(marker_path(dir, doubt)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(io_error(dir, "remove the note about", &error))
        }
        _ => Ok(()),
    }
}

fn io_error(dir: &Path, what: &str, error: &std::io::Error) -> StoreError {
    StoreError::Io { dir: dir.to_owned(), message: format!("cannot {what} the store: {error}") }
}

/// Removes the store; the note goes last, so that a crash in between changes nothing.
pub(crate) fn remove_corrupt_store(dir: &Path, reason: &str) -> Result<()> {
    tracing::error!(dir = %dir.display(), reason, "the state store was damaged: it is removed and rebuilt from snapshots and logs");
    metrics::counter!("docent_store_rebuilds_total").increment(1);
    let failed = |error: std::io::Error| io_error(dir, "remove the damaged files of", &error);
    if dir.exists() {
        fs::remove_dir_all(dir).map_err(failed)?;
    }
    if let Some(parent) = dir.parent() {
        fs::File::open(parent).and_then(|parent| parent.sync_all()).map_err(failed)?;
    }
    remove_marker(dir, CorruptionKind::Suspected)?;
    remove_marker(dir, CorruptionKind::Confirmed)
}

#[cfg(test)]
mod tests {
    use crate::{StateStore, StoreOptions};
    use docent_shard::WriteBatch;
    use docent_types::{Keyspace, ShardId};
    use std::fs;

    const SHARD: ShardId = ShardId { keyspace: Keyspace::Users, index: 1 };

    fn written(dir: &std::path::Path) {
        let store = StateStore::open(dir, &StoreOptions::default()).unwrap();
        let mut batch = WriteBatch::default();
        batch.put(b"key".to_vec(), b"value".to_vec().into());
        store.shard(SHARD).unwrap().commit(batch, b"mark").unwrap();
        store.flush().unwrap();
    }

    #[test]
    fn a_damaged_store_is_begun_anew() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        written(&state);
        let manifest = state.join("keyspaces").join("1").join("v0");
        fs::write(&manifest, b"noise").unwrap();
        let store = StateStore::open(&state, &StoreOptions::default()).unwrap();
        assert_eq!((store.shard(SHARD).unwrap().applied(), store.failure()), (None, None));
    }

    /// Ends a life of the store by an error of the engine.
    fn fail(state: &std::path::Path, error: fjall::Error) {
        let store = StateStore::open(state, &StoreOptions::default()).unwrap();
        store.inject_failure(error);
        assert!(store.failure().is_some());
    }

    fn mark(state: &std::path::Path) -> Option<bytes::Bytes> {
        StateStore::open(state, &StoreOptions::default()).unwrap().shard(SHARD).unwrap().applied()
    }

    #[test]
    fn a_store_that_was_found_damaged_is_begun_anew_once() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        written(&state);
        fail(&state, fjall::Error::InvalidTrailer);
        assert_eq!(mark(&state), None);
        written(&state);
        assert_eq!(mark(&state).as_deref(), Some(&b"mark"[..]));
    }

    #[test]
    fn a_sound_store_survives_a_life_that_ended_without_free_descriptors() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        written(&state);
        // A thread of fjall could not create a file; all that is left to see is that writes are refused.
        fail(&state, fjall::Error::Poisoned);
        assert_eq!(mark(&state).as_deref(), Some(&b"mark"[..]));
        assert!(!state.with_extension("suspect").exists(), "it is read as a whole once");
    }

    #[test]
    fn a_store_that_failed_and_is_damaged_is_begun_anew() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        written(&state);
        fail(&state, fjall::Error::Poisoned);
        fs::write(state.join("keyspaces").join("1").join("v0"), b"noise").unwrap();
        assert_eq!(mark(&state), None);
    }

    /// B4: the failed operation ended the store's life, and the next start deleted it.
    #[test]
    fn a_store_that_met_too_many_open_files_goes_on_and_keeps_its_data() {
        const EMFILE: i32 = 24;
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        written(&state);
        let store = StateStore::open(&state, &StoreOptions::default()).unwrap();
        store.inject_failure(fjall::Error::Io(std::io::Error::from_raw_os_error(EMFILE)));
        let has_failed = store.failure().is_some();
        drop(store);
        assert_eq!((has_failed, mark(&state).as_deref()), (false, Some(&b"mark"[..])));
    }
}
