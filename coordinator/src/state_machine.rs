//! The coordinators' Raft state machine. Commands are applied in memory, and a flush writes the whole state to one
//! file.
//!
//! After a restart, entries newer than the file are replayed from the journal. [`StateMachine::flushed_index`] reports
//! how far the file reaches, so that Raft never purges entries that exist only in memory.

use crate::metadata::{CoordinatorCommand, CoordinatorState};
use crate::state_file;
use bytes::Bytes;
use docent_raft::{
    AppliedState, CommittedCommand as Entry, LogEntryId, SnapshotSource, StateMachine, StateMachineError,
};
use docent_runtime::disk::Disk;
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, codec};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

/// The maximum size of a Raft snapshot of the cluster metadata. A larger one is treated as corrupt.
const MAX_SNAPSHOT_BYTES: usize = 1 << 30;

/// The contents of the state file.
#[derive(Serialize, Deserialize)]
struct MetadataFileRecord {
    last_entry: Option<LogEntryId>,
    raft_state: Vec<u8>,
    state: CoordinatorState,
}

/// Applies commands to the [`CoordinatorState`], persists it, and publishes each new metadata version to watchers.
pub struct MetadataStateMachine {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    current: Mutex<AppliedMetadata>,
    /// The last log index in the file. The lock is held while the file is written, and is taken before `current`.
    flushed_index: Mutex<Option<u64>>,
    watch: watch::Sender<Arc<ClusterMetadata>>,
}

#[derive(Clone)]
struct AppliedMetadata {
    state: CoordinatorState,
    applied: AppliedState,
}

impl MetadataStateMachine {
    /// Loads the state from the file at `path`, or starts empty if the file does not exist.
    pub fn open(disk: Arc<dyn Disk>, path: PathBuf) -> Result<MetadataStateMachine, Error> {
        let (state, applied) = match state_file::read_encoded(disk.as_ref(), &path)? {
            Some(encoded) => {
                docent_types::legacy::check_data_format("this data directory", codec::format_of(&encoded).into())?;
                let stored: MetadataFileRecord = codec::decode("the cluster metadata file", &encoded)?;
                (stored.state, AppliedState { last_entry: stored.last_entry, raft_state: stored.raft_state.into() })
            }
            None => (CoordinatorState::default(), AppliedState::default()),
        };
        let flushed_index = Mutex::new(applied.last_entry.map(|last| last.index));
        let watch = watch::channel(state.metadata().clone()).0;
        Ok(MetadataStateMachine {
            disk,
            path,
            current: Mutex::new(AppliedMetadata { state, applied }),
            flushed_index,
            watch,
        })
    }

    /// Subscribes to the applied metadata. Its index never decreases.
    pub fn watch(&self) -> watch::Receiver<Arc<ClusterMetadata>> {
        self.watch.subscribe()
    }

    /// Runs `read` on the applied state. No command is applied in the meantime.
    pub fn read<T>(&self, read: impl FnOnce(&CoordinatorState) -> T) -> T {
        read(&self.lock_current().state)
    }

    fn lock_current(&self) -> MutexGuard<'_, AppliedMetadata> {
        self.current.lock()
    }

    fn publish(&self, metadata: &Arc<ClusterMetadata>) {
        self.watch.send_if_modified(|published| {
            let is_newer = metadata.index > published.index;
            if is_newer {
                published.clone_from(metadata);
            }
            is_newer
        });
        metrics::gauge!("docent_cluster_metadata_index").set(metadata.index as f64);
    }

    fn write_file(&self, flushed_index: &mut Option<u64>, current: AppliedMetadata) -> Result<(), StateMachineError> {
        let index = current.applied.last_entry.map(|last| last.index);
        let stored = MetadataFileRecord {
            last_entry: current.applied.last_entry,
            raft_state: current.applied.raft_state.to_vec(),
            state: current.state,
        };
        state_file::write(self.disk.as_ref(), &self.path, &stored).map_err(StateMachineError::storage)?;
        *flushed_index = index;
        Ok(())
    }

    fn lock_flushed_index(&self) -> MutexGuard<'_, Option<u64>> {
        self.flushed_index.lock()
    }
}

impl StateMachine for MetadataStateMachine {
    fn applied_state(&self) -> Result<AppliedState, StateMachineError> {
        Ok(self.lock_current().applied.clone())
    }

    fn apply(&self, batch: Vec<Entry>, applied: AppliedState) -> Result<Vec<Bytes>, StateMachineError> {
        let mut current = self.lock_current();
        let mut responses = Vec::with_capacity(batch.len());
        for entry in batch {
            let Some(payload) = entry.payload else {
                responses.push(Bytes::new());
                continue;
            };
            let command: CoordinatorCommand = codec::decode("a metadata command", &payload).map_err(decode_error)?;
            // A log that began in an unsupported format must not be replayed, because its commands had other effects.
            if let CoordinatorCommand::InitializeFormat(format) = &command {
                docent_types::legacy::check_data_format("the coordinators' log", u32::from(*format))
                    .map_err(decode_error)?;
            }
            responses.push(codec::encode(&current.state.apply(entry.index, command)));
        }
        current.applied = applied;
        self.publish(current.state.metadata());
        Ok(responses)
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, StateMachineError> {
        let current = self.lock_current().clone();
        Ok(Box::new(MetadataSnapshot { remaining: codec::encode(&current.state), applied: current.applied }))
    }

    fn install_snapshot(
        &self,
        applied: AppliedState,
        chunks: Box<dyn Iterator<Item = Result<Bytes, StateMachineError>> + Send>,
    ) -> Result<(), StateMachineError> {
        let mut bytes = Vec::new();
        for chunk in chunks {
            bytes.extend_from_slice(&chunk?);
            if bytes.len() > MAX_SNAPSHOT_BYTES {
                return Err(StateMachineError::corrupt("a metadata snapshot is over 1 GiB"));
            }
        }
        if let Some(&format) = bytes.first() {
            docent_types::legacy::check_data_format("a metadata snapshot", format.into()).map_err(decode_error)?;
        }
        let state: CoordinatorState = codec::decode("a metadata snapshot", &bytes).map_err(decode_error)?;
        let next = AppliedMetadata { state, applied };
        let mut flushed_index = self.lock_flushed_index();
        self.write_file(&mut flushed_index, next.clone())?;
        let mut current = self.lock_current();
        *current = next;
        self.publish(current.state.metadata());
        Ok(())
    }

    fn flushed_index(&self) -> Result<Option<u64>, StateMachineError> {
        Ok(*self.lock_flushed_index())
    }

    fn flush(&self) -> Result<(), StateMachineError> {
        let mut flushed_index = self.lock_flushed_index();
        // Read the state while holding the writer's lock, so that an older state never overwrites a newer one in the
        // file.
        let current = self.lock_current().clone();
        if current.applied.last_entry.map(|last| last.index) == *flushed_index {
            return Ok(());
        }
        self.write_file(&mut flushed_index, current)
    }
}

fn decode_error(error: Error) -> StateMachineError {
    match error.kind {
        ErrorKind::Unsupported => StateMachineError::Unsupported { message: error.message },
        _ => StateMachineError::corrupt(error),
    }
}

struct MetadataSnapshot {
    applied: AppliedState,
    remaining: Bytes,
}

impl SnapshotSource for MetadataSnapshot {
    fn applied_state(&self) -> &AppliedState {
        &self.applied
    }

    fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Bytes>, StateMachineError> {
        if self.remaining.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.remaining.split_to(bytes_max.clamp(1, self.remaining.len()))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::property_tests::{cluster_config, join_command};
    use docent_runtime::disk::MemDisk;
    use std::path::Path;

    fn disk() -> Arc<MemDisk> {
        let disk = Arc::new(MemDisk::default());
        disk.create_dir_all(Path::new("/d")).unwrap();
        disk
    }

    fn machine(disk: &Arc<MemDisk>) -> MetadataStateMachine {
        MetadataStateMachine::open(disk.clone(), "/d/catalog.bin".into()).unwrap()
    }

    fn applied_at(index: u64) -> AppliedState {
        AppliedState { last_entry: Some(LogEntryId { term: 1, index }), raft_state: Bytes::from_static(b"mark") }
    }

    fn entry(index: u64, command: Option<CoordinatorCommand>) -> Entry {
        Entry { index, term: 1, payload: command.as_ref().map(codec::encode) }
    }

    #[test]
    fn what_was_flushed_and_no_more_is_there_after_a_restart() {
        let disk = disk();
        let first = machine(&disk);
        first
            .apply(
                vec![entry(0, None), entry(1, Some(CoordinatorCommand::Bootstrap(cluster_config(1))))],
                applied_at(1),
            )
            .unwrap();
        assert_eq!(first.flushed_index().unwrap(), None);
        first.flush().unwrap();
        assert_eq!(first.flushed_index().unwrap(), Some(1));
        first.apply(vec![entry(2, Some(CoordinatorCommand::Join(join_command(1, 1))))], applied_at(2)).unwrap();
        assert_eq!(first.flushed_index().unwrap(), Some(1));
        let second = machine(&disk);
        assert_eq!(second.applied_state().unwrap(), applied_at(1));
        assert_eq!(second.watch().borrow().index, 1);
        // Reapply the entries that were not flushed, as replaying the journal would.
        second.apply(vec![entry(2, Some(CoordinatorCommand::Join(join_command(1, 1))))], applied_at(2)).unwrap();
        assert_eq!(second.read(CoordinatorState::clone), first.read(CoordinatorState::clone));
    }

    #[test]
    fn a_snapshot_restores_the_same_state_for_any_chunk_size() {
        let source = machine(&disk());
        source.apply(vec![entry(1, Some(CoordinatorCommand::Bootstrap(cluster_config(1))))], applied_at(1)).unwrap();
        let mut view = source.snapshot().unwrap();
        source.apply(vec![entry(2, Some(CoordinatorCommand::Join(join_command(1, 1))))], applied_at(2)).unwrap();
        let mut chunks = Vec::new();
        while let Some(chunk) = view.next_chunk(5).unwrap() {
            chunks.push(Ok(chunk));
        }
        assert!(chunks.len() > 3);
        let disk = disk();
        let target = machine(&disk);
        target.install_snapshot(view.applied_state().clone(), Box::new(chunks.into_iter())).unwrap();
        assert_eq!(target.flushed_index().unwrap(), Some(1), "an installed snapshot should be durable immediately");
        assert_eq!(machine(&disk).read(CoordinatorState::clone), target.read(CoordinatorState::clone));
        assert_eq!(target.watch().borrow().nodes.len(), 0, "the snapshot should not include later entries");
    }

    #[test]
    fn a_command_of_a_newer_binary_is_rejected_as_unsupported() {
        let machine = machine(&disk());
        let newer = Entry { index: 1, term: 1, payload: Some(Bytes::from_static(&[codec::FORMAT_VERSION + 1, 0])) };
        assert!(matches!(machine.apply(vec![newer], applied_at(1)), Err(StateMachineError::Unsupported { .. })));
        let unknown = Entry { index: 1, term: 1, payload: Some(Bytes::from_static(&[codec::BASE_FORMAT, 120])) };
        assert!(
            matches!(machine.apply(vec![unknown], applied_at(1)), Err(StateMachineError::Unsupported { .. })),
            "an unknown command should be reported as unsupported"
        );
        let garbage = Entry { index: 1, term: 1, payload: Some(Bytes::from_static(&[codec::BASE_FORMAT, 0xff])) };
        assert!(matches!(machine.apply(vec![garbage], applied_at(1)), Err(StateMachineError::Corrupt { .. })));
    }

    #[test]
    fn the_log_and_the_state_file_of_release_0_1_0_are_refused() {
        let disk = disk();
        let first_entry = entry(1, Some(CoordinatorCommand::InitializeFormat(codec::BASE_FORMAT)));
        let replayed = machine(&disk).apply(vec![first_entry], applied_at(1));
        assert!(matches!(replayed, Err(StateMachineError::Unsupported { .. })));

        let path = Path::new("/d/catalog.bin");
        state_file::write(&*disk, path, &"any packed value").unwrap();
        let error = MetadataStateMachine::open(disk, path.to_owned()).map(drop).unwrap_err();
        assert!(error.kind == ErrorKind::Unsupported && error.message.contains("docent 0.1.0"), "{error}");
    }

    #[test]
    fn a_rejected_command_returns_its_error_and_wakes_no_watcher() {
        let machine = machine(&disk());
        let mut watch = machine.watch();
        let answers = machine.apply(vec![entry(1, Some(CoordinatorCommand::Rollback))], applied_at(1)).unwrap();
        let outcome: crate::metadata::CoordinatorOutcome = codec::decode("an outcome", &answers[0]).unwrap();
        assert_eq!(outcome.unwrap_err().kind, ErrorKind::Conflict);
        assert!(!watch.has_changed().unwrap());
        machine.apply(vec![entry(2, Some(CoordinatorCommand::Bootstrap(cluster_config(1))))], applied_at(2)).unwrap();
        assert!(watch.has_changed().unwrap());
        assert_eq!(watch.borrow_and_update().index, 2);
    }
}
