//! Marker files that record a store's corruption for the next start.
//!
//! A corrupt store is not repaired. It is derived data, so it is deleted and rebuilt. Only confirmed corruption leads
//! to deletion: a store that is merely suspect is verified first.

use crate::error::{Result, StoreError};
use docent_runtime::disk::durable;
use std::fs;
use std::path::{Path, PathBuf};

/// The maximum number of bytes of a marker's reason that are reported.
const MAX_REASON_BYTES: usize = 4_096;

/// The condition of a store's files implied by a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CorruptionKind {
    /// The files are known to be corrupt.
    Confirmed,
    /// A write failed for an unknown reason, and the files may be intact.
    Suspected,
}

/// Returns the path of a marker. It lies next to the store's directory, so that it survives the store's deletion.
fn marker_path(dir: &Path, kind: CorruptionKind) -> PathBuf {
    dir.with_extension(match kind {
        CorruptionKind::Confirmed => "damaged",
        CorruptionKind::Suspected => "suspect",
    })
}

/// Durably records that the store in `dir` is, or may be, corrupt.
pub(crate) fn write_marker(dir: &Path, kind: CorruptionKind, reason: &str) {
    let path = marker_path(dir, kind);
    let written = fs::write(&path, reason).and_then(|()| fs::File::open(&path)?.sync_all());
    if let Err(error) = written.and_then(|()| durable::sync_name(&path)) {
        tracing::warn!(dir = %dir.display(), %error, "cannot write the corruption marker of the state store; its next use may fail again");
    }
}

/// Returns the reason in the marker of this kind, or `None` if there is no such marker.
pub(crate) fn read_marker(dir: &Path, kind: CorruptionKind) -> Result<Option<String>> {
    let bytes = match fs::read(marker_path(dir, kind)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error(dir, "read the corruption marker of", &error)),
    };
    let reason = bytes.get(..MAX_REASON_BYTES).unwrap_or(&bytes);
    Ok(Some(String::from_utf8_lossy(reason).into_owned()))
}

/// Removes the marker of this kind durably, if it exists. If it came back, a start would delete the rebuilt store.
pub(crate) fn remove_marker(dir: &Path, kind: CorruptionKind) -> Result<()> {
    let path = marker_path(dir, kind);
    match fs::remove_file(&path).and_then(|()| durable::sync_name(&path)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(io_error(dir, "remove the corruption marker of", &error))
        }
        _ => Ok(()),
    }
}

fn io_error(dir: &Path, action: &str, error: &std::io::Error) -> StoreError {
    StoreError::Io { dir: dir.to_owned(), message: format!("cannot {action} the store: {error}") }
}

/// Deletes a corrupt store. The markers are removed last, so that after a crash the next start repeats the deletion.
pub(crate) fn remove_corrupt_store(dir: &Path, reason: &str) -> Result<()> {
    tracing::error!(dir = %dir.display(), reason, "the state store was corrupt: it is removed and rebuilt from snapshots and logs");
    metrics::counter!("docent_store_rebuilds_total").increment(1);
    crate::engine::remove_all_generations(dir).map_err(|error| io_error(dir, "remove the corrupt files of", &error))?;
    remove_marker(dir, CorruptionKind::Suspected)?;
    remove_marker(dir, CorruptionKind::Confirmed)
}

#[cfg(test)]
mod tests {
    use crate::{StateStore, StoreOptions};
    use docent_shard::WriteBatch;
    use docent_types::{Keyspace, ShardId};
    use std::fs;

    const SHARD: ShardId = ShardId::in_default_collection(Keyspace::Users, 1);

    fn write_store(dir: &std::path::Path) {
        let store = StateStore::open(dir, &StoreOptions::default()).unwrap();
        let mut batch = WriteBatch::default();
        batch.put(b"key".to_vec(), b"value".to_vec().into());
        store.shard(SHARD).unwrap().commit(batch, b"mark").unwrap();
        store.flush().unwrap();
    }

    #[test]
    fn a_corrupt_store_is_recreated_empty() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        write_store(&state);
        let manifest = state.join("keyspaces").join("1").join("v0");
        fs::write(&manifest, b"noise").unwrap();
        let store = StateStore::open(&state, &StoreOptions::default()).unwrap();
        assert_eq!((store.shard(SHARD).unwrap().applied(), store.failure()), (None, None));
    }

    /// Opens the store, makes it fail with an engine error, and closes it.
    fn fail(state: &std::path::Path, error: fjall::Error) {
        let store = StateStore::open(state, &StoreOptions::default()).unwrap();
        store.inject_failure(error);
        assert!(store.failure().is_some());
    }

    fn mark(state: &std::path::Path) -> Option<bytes::Bytes> {
        StateStore::open(state, &StoreOptions::default()).unwrap().shard(SHARD).unwrap().applied()
    }

    #[test]
    fn a_store_that_was_marked_corrupt_is_recreated_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        write_store(&state);
        fail(&state, fjall::Error::InvalidTrailer);
        assert_eq!(mark(&state), None);
        write_store(&state);
        assert_eq!(mark(&state).as_deref(), Some(&b"mark"[..]));
    }

    #[test]
    fn an_intact_store_survives_a_failure_caused_by_running_out_of_file_descriptors() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        write_store(&state);
        // If a fjall thread cannot create a file, the only symptom is that later writes fail.
        fail(&state, fjall::Error::Poisoned);
        assert_eq!(mark(&state).as_deref(), Some(&b"mark"[..]));
        assert!(
            !state.with_extension("suspect").exists(),
            "the marker should be removed, so that the store is verified only once"
        );
    }

    #[test]
    fn a_suspect_store_that_turns_out_corrupt_is_recreated_empty() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        write_store(&state);
        fail(&state, fjall::Error::Poisoned);
        fs::write(state.join("keyspaces").join("1").join("v0"), b"noise").unwrap();
        assert_eq!(mark(&state), None);
    }

    /// Regression test: this error once marked the store as failed, and the next start deleted it.
    #[test]
    fn a_store_keeps_working_after_running_out_of_file_descriptors() {
        const EMFILE: i32 = 24;
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        write_store(&state);
        let store = StateStore::open(&state, &StoreOptions::default()).unwrap();
        store.inject_failure(fjall::Error::Io(std::io::Error::from_raw_os_error(EMFILE)));
        let has_failed = store.failure().is_some();
        drop(store);
        assert_eq!((has_failed, mark(&state).as_deref()), (false, Some(&b"mark"[..])));
    }

    #[test]
    fn a_store_whose_creation_was_interrupted_is_created_again() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        fs::create_dir_all(state.join("keyspaces")).unwrap();
        for name in ["lock", "0.jnl"] {
            fs::write(state.join(name), b"").unwrap();
        }
        StateStore::open(&state, &StoreOptions::default()).unwrap();
    }
}
