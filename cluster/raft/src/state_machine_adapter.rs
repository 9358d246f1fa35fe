//! Implements openraft's state machine trait on a [`StateMachine`]. It groups entries into large batches and runs all
//! blocking work off the async threads. openraft calls it from one task per group, in log order.
//!
//! **An entry is applied only once it is durable in this replica's own log.** openraft commits an entry as soon as any
//! majority has synced it, and applied state can survive `kill -9` without a sync. Without the wait, the state could be
//! ahead of the log after a crash. The log would then continue after a gap that no snapshot covers, and as leader this
//! replica could not bring others up to date. The wait adds latency only if this disk is slower than those of a
//! majority.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use docent_runtime::BlockingExecutor;
use futures::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};

use crate::log_store::{JournalLogStore, SyncedIndexWatch};
use crate::options::{MAX_APPLY_BYTES, MAX_APPLY_COMMANDS};
use crate::raft_metrics::RaftMetrics;
use crate::snapshot_store::{RaftSnapshotFile, RaftSnapshotStore};
use crate::type_config::{
    Entry, EntryPayload, LogId, OpaquePayload, RaftSnapshot, SnapshotMeta, StoredMembership, TypeConfig,
};
use crate::{CommittedCommand, GroupError, RaftOptions, SnapshotSource, StateMachine, StateMachineError, record};

/// Adapts a group's [`StateMachine`] to openraft, and tracks its applied position and membership.
pub(crate) struct StateMachineAdapter {
    group: u64,
    state_machine: Arc<dyn StateMachine>,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    synced_index: SyncedIndexWatch,
    snapshots: Arc<RaftSnapshotStore>,
    options: Arc<RaftOptions>,
    executor: BlockingExecutor,
    metrics: RaftMetrics,
    /// The payload bytes applied since the group was opened. Compaction uses it to decide when a snapshot is due.
    applied_bytes: Arc<AtomicU64>,
    /// See [`crate::RaftGroup::acknowledged_index`].
    pub(crate) acknowledged_index: Arc<AtomicU64>,
}

impl StateMachineAdapter {
    pub(crate) fn open(
        group: u64,
        state_machine: Arc<dyn StateMachine>,
        synced_index: SyncedIndexWatch,
        snapshots: Arc<RaftSnapshotStore>,
        options: Arc<RaftOptions>,
        executor: BlockingExecutor,
        metrics: RaftMetrics,
    ) -> Result<Self, GroupError> {
        let applied = state_machine.applied_state().map_err(|source| GroupError::StateMachine { group, source })?;
        let (last_applied, membership) = record::decode_applied(&applied)?;
        let applied_bytes = Arc::new(AtomicU64::new(0));
        Ok(Self {
            group,
            state_machine,
            last_applied,
            membership,
            synced_index,
            snapshots,
            options,
            executor,
            metrics,
            applied_bytes,
            acknowledged_index: Arc::default(),
        })
    }

    /// Returns the id of the last applied entry.
    pub(crate) fn last_applied(&self) -> Option<LogId> {
        self.last_applied
    }

    pub(crate) fn applied_bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.applied_bytes)
    }

    /// Returns a consistent view of the state between two batches.
    pub(crate) async fn snapshot_source(&self) -> Result<Box<dyn SnapshotSource>, StateMachineError> {
        let state_machine = Arc::clone(&self.state_machine);
        let view = self.executor.run_blocking(move || state_machine.snapshot()).await;
        view.map_err(StateMachineError::storage)?
    }

    async fn build_snapshot_now(&self) -> io::Result<RaftSnapshotFile> {
        let mut source = self.snapshot_source().await.map_err(io::Error::other)?;
        let snapshots = Arc::clone(&self.snapshots);
        let chunk_bytes = self.options.chunk_bytes;
        let build = self.executor.run_blocking(move || {
            let snapshot = snapshots.write(source.as_mut(), chunk_bytes)?;
            snapshots.publish(snapshot.clone()).map(|()| snapshot)
        });
        build.await?.map_err(io::Error::other)
    }

    /// Waits until the local log is durable up to `last`. The module documentation explains why.
    async fn wait_for_local_sync(&mut self, last: LogId) -> io::Result<()> {
        let needed_index = JournalLogStore::journal_index(last.index);
        let synced = self.synced_index.wait_for(|synced| synced.is_none_or(|index| index >= needed_index)).await;
        match synced.map(|synced| *synced) {
            Ok(Some(_)) => Ok(()),
            Ok(None) | Err(_) => Err(io::Error::other("the journal failed before the entries to apply were synced")),
        }
    }

    /// Applies a batch once it is durable locally, and sends each response to the proposal's caller, if it is on this
    /// node.
    async fn apply_batch(&mut self, batch: ApplyBatch) -> io::Result<()> {
        let Some(last) = batch.last_log_id else { return Ok(()) };
        self.wait_for_local_sync(last).await?;
        self.acknowledged_index.store(last.index, Ordering::Release);
        if let Some(membership) = batch.membership {
            self.membership = membership;
        }

        let command_count = batch.commands.len();
        let applied = record::encode_applied(Some(last), &self.membership);
        let state_machine = Arc::clone(&self.state_machine);
        let commands = batch.commands;
        self.trace_commands(&commands);
        let responses = self.executor.run_blocking(move || state_machine.apply(commands, applied)).await?;
        let responses = responses.map_err(io::Error::other)?;
        if responses.len() != command_count {
            let message =
                format!("the state machine returned {} responses for {command_count} commands", responses.len());
            return Err(io::Error::other(message));
        }

        self.last_applied = Some(last);
        self.applied_bytes.fetch_add(batch.payload_bytes as u64, Ordering::Relaxed);
        self.metrics.apply_batch_size.record(command_count as f64);
        for (responder, response) in batch.responders.into_iter().zip(responses) {
            if let Some(responder) = responder {
                responder.send(OpaquePayload(response));
            }
        }
        Ok(())
    }

    /// Emits a trace event with a hash of each command, which the simulation uses to check that all replicas apply the
    /// same log. In production the target is disabled, and this returns immediately.
    fn trace_commands(&self, commands: &[CommittedCommand]) {
        if !tracing::enabled!(target: "docent_raft::applied", tracing::Level::TRACE) {
            return;
        }
        for CommittedCommand { index, term, payload } in commands {
            let hash = fnv1a_hash(payload.as_deref().unwrap_or_default());
            tracing::trace!(target: "docent_raft::applied", group = self.group, index, term, hash);
        }
    }
}

/// Returns the 64-bit FNV-1a hash, which is enough to detect accidental differences.
fn fnv1a_hash(bytes: &[u8]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in bytes {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    hash
}

/// The entries for one call of [`StateMachine::apply`].
#[derive(Default)]
struct ApplyBatch {
    commands: Vec<CommittedCommand>,
    responders: Vec<Option<ApplyResponder<TypeConfig>>>,
    payload_bytes: usize,
    last_log_id: Option<LogId>,
    membership: Option<StoredMembership>,
}

impl ApplyBatch {
    fn push(&mut self, entry: Entry, responder: Option<ApplyResponder<TypeConfig>>) {
        let id = entry.log_id;
        let payload: Option<Bytes> = match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(payload) => Some(payload.0),
            EntryPayload::Membership(membership) => {
                self.membership = Some(StoredMembership::new(Some(id), membership));
                None
            }
        };
        self.payload_bytes += payload.as_ref().map_or(0, Bytes::len);
        self.commands.push(CommittedCommand { index: id.index, term: id.leader_id.term, payload });
        self.responders.push(responder);
        self.last_log_id = Some(id);
    }

    fn is_full(&self) -> bool {
        self.commands.len() >= MAX_APPLY_COMMANDS || self.payload_bytes >= MAX_APPLY_BYTES
    }
}

impl RaftStateMachine<TypeConfig> for StateMachineAdapter {
    type SnapshotData = RaftSnapshotFile;
    type SnapshotBuilder = PrebuiltSnapshot;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut batch = ApplyBatch::default();
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            batch.push(entry, responder);
            if batch.is_full() {
                self.apply_batch(std::mem::take(&mut batch)).await?;
            }
        }
        self.apply_batch(batch).await
    }

    /// Returns the latest finished snapshot instead of building one. The compactor builds snapshots, so that a full
    /// disk does not stop the group. openraft sets `force` only at startup, if the log is purged but there is no
    /// snapshot.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<PrebuiltSnapshot> {
        if force {
            Some(self.get_snapshot_builder().await)
        } else {
            self.snapshots.current().map(|last| PrebuiltSnapshot(Ok(last)))
        }
    }

    async fn get_snapshot_builder(&mut self) -> PrebuiltSnapshot {
        match self.snapshots.current().filter(|snapshot| snapshot.meta.last_log_id >= self.last_applied) {
            Some(snapshot) => PrebuiltSnapshot(Ok(snapshot)),
            None => PrebuiltSnapshot(self.build_snapshot_now().await.map_err(|error| error.to_string())),
        }
    }

    /// Publishes the snapshot file before installing it, so that after a crash in between, openraft installs it again
    /// at the next start.
    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: RaftSnapshotFile) -> io::Result<()> {
        let applied = record::encode_applied(meta.last_log_id, &meta.last_membership);
        let state_machine = Arc::clone(&self.state_machine);
        let snapshots = Arc::clone(&self.snapshots);
        let group = self.group;
        let install = self.executor.run_blocking(move || {
            snapshots.publish(snapshot.clone()).map_err(io::Error::other)?;
            let chunks = snapshot.chunks(group).map_err(io::Error::other)?;
            state_machine.install_snapshot(applied, chunks).map_err(io::Error::other)
        });
        install.await??;

        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.metrics.snapshots_installed.increment(1);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let current = self.snapshots.current();
        Ok(current.map(|snapshot| RaftSnapshot { meta: snapshot.meta.clone(), snapshot }))
    }
}

/// A snapshot builder that returns a snapshot that already exists, or the error from building it.
pub(crate) struct PrebuiltSnapshot(Result<RaftSnapshotFile, String>);

impl RaftSnapshotBuilder<TypeConfig> for PrebuiltSnapshot {
    type SnapshotData = RaftSnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let snapshot = self.0.clone().map_err(io::Error::other)?;
        Ok(RaftSnapshot { meta: snapshot.meta.clone(), snapshot })
    }
}
