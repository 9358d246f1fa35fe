//! Runs openraft's storage test suite against the log store, on a real journal, and the state machine adapter.

use std::sync::Arc;

use bytes::Bytes;
use docent_journal::Journal;
use docent_runtime::BlockingExecutor;
use docent_runtime::disk::RealDisk;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::watch;

use crate::log_store::JournalLogStore;
use crate::options::MAX_APPEND_BYTES;
use crate::raft_metrics::RaftMetrics;
use crate::snapshot_store::{self, RaftSnapshotStore};
use crate::state_machine_adapter::StateMachineAdapter;
use crate::type_config::TypeConfig;
use crate::{AppliedState, CommittedCommand, RaftOptions, SnapshotSource, StateMachine, StateMachineError};

/// A state machine whose only state is its applied position.
#[derive(Default)]
struct PositionOnlyStateMachine(Mutex<AppliedState>);

struct PositionOnlySnapshot {
    applied: AppliedState,
    chunk: Option<Bytes>,
}

impl SnapshotSource for PositionOnlySnapshot {
    fn applied_state(&self) -> &AppliedState {
        &self.applied
    }

    fn next_chunk(&mut self, _max_bytes: usize) -> Result<Option<Bytes>, StateMachineError> {
        Ok(self.chunk.take())
    }
}

impl StateMachine for PositionOnlyStateMachine {
    fn applied_state(&self) -> Result<AppliedState, StateMachineError> {
        Ok(self.0.lock().clone())
    }

    fn apply(&self, batch: Vec<CommittedCommand>, applied: AppliedState) -> Result<Vec<Bytes>, StateMachineError> {
        *self.0.lock() = applied;
        Ok(vec![Bytes::new(); batch.len()])
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, StateMachineError> {
        Ok(Box::new(PositionOnlySnapshot { applied: self.applied_state()?, chunk: Some(Bytes::from_static(b"chunk")) }))
    }

    fn install_snapshot(
        &self,
        applied: AppliedState,
        chunks: Box<dyn Iterator<Item = Result<Bytes, StateMachineError>> + Send>,
    ) -> Result<(), StateMachineError> {
        let chunks = chunks.collect::<Result<Vec<_>, _>>()?;
        assert_eq!(chunks, [Bytes::from_static(b"chunk")]);
        *self.0.lock() = applied;
        Ok(())
    }

    fn flushed_index(&self) -> Result<Option<u64>, StateMachineError> {
        Ok(self.0.lock().last_entry.map(|entry| entry.index))
    }

    fn flush(&self) -> Result<(), StateMachineError> {
        Ok(())
    }
}

struct SuiteStoreBuilder;

impl StoreBuilder<TypeConfig, JournalLogStore, StateMachineAdapter, (TempDir, Journal)> for SuiteStoreBuilder {
    async fn build(
        &self,
    ) -> Result<((TempDir, Journal), JournalLogStore, StateMachineAdapter), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(RealDisk);
        let journal = docent_journal::JournalOptions::new(dir.path().join("journal"));
        let journal = Journal::open(journal, disk.clone()).unwrap();
        let options = Arc::new(RaftOptions::fast());
        let log = JournalLogStore::open(1, 1, journal.group(1), MAX_APPEND_BYTES).unwrap();
        let snapshot_dir = dir.path().join("snapshots");
        snapshot_store::prepare_directory(disk.as_ref(), &snapshot_dir).unwrap();
        let snapshots = Arc::new(RaftSnapshotStore::open(1, 1, disk, snapshot_dir).unwrap());
        let machine = Arc::new(PositionOnlyStateMachine::default());
        // The suite applies entries that it never appended, so report the whole log as synced.
        let synced = watch::channel(Some(u64::MAX)).1;
        let state = StateMachineAdapter::open(
            1,
            machine,
            synced,
            snapshots,
            options,
            BlockingExecutor::Os,
            RaftMetrics::for_group(1),
        )
        .unwrap();
        Ok(((dir, journal), log, state))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn our_stores_pass_the_suite_of_openraft() {
    Suite::test_all(SuiteStoreBuilder).await.unwrap();
}
