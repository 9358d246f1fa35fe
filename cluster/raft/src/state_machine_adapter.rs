//! openraft's state machine over a [`StateMachine`]: big batches in, one response each out, all blocking work off the
//! runtime's threads. openraft drives it from one task a group, so calls are in log order.
//!
//! **Nothing is applied before this replica's own log has it for good.** openraft commits what a majority has synced, whatever this disk is
//! doing, and a state outlives `kill -9` without a sync. Applied at once, it could be ahead of its log after a crash: the log would begin
//! after a hole that no snapshot covers, and such a replica, leading, could bring nobody up to date. Waiting holds in every case, also while
//! a new follower asks, and costs something only where this disk is slower than those of a majority.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use docent_runtime::BlockingExecutor;
use docent_runtime::sabotage::{self, Bug};
use futures::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};

use crate::log_store::{JournalLogStore, SyncedIndexWatch};
use crate::raft_metrics::RaftMetrics;
use crate::snapshot_store::{RaftSnapshotFile, RaftSnapshotStore};
use crate::type_config::{Entry, EntryPayload, LogId, OpaquePayload, SnapshotMeta, StoredMembership, TypeConfig};
use crate::{CommittedCommand, GroupError, RaftOptions, SnapshotSource, StateMachine, StateMachineError, record};

type RaftSnapshot =
    openraft::Snapshot<crate::type_config::LeaderId, u64, crate::type_config::ReplicaAddress, RaftSnapshotFile>;

pub(crate) struct StateMachineAdapter {
    group: u64,
    state_machine: Arc<dyn StateMachine>,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    synced_index: SyncedIndexWatch,
    snapshots: Arc<RaftSnapshotStore>,
    options: Arc<RaftOptions>,
    threads: BlockingExecutor,
    metrics: RaftMetrics,
    /// Payload bytes applied since the process started; compaction reads it.
    applied_bytes: Arc<AtomicU64>,
}

impl StateMachineAdapter {
    pub(crate) fn open(
        group: u64,
        machine: Arc<dyn StateMachine>,
        synced: SyncedIndexWatch,
        snapshots: Arc<RaftSnapshotStore>,
        options: Arc<RaftOptions>,
        threads: BlockingExecutor,
        meters: RaftMetrics,
    ) -> Result<Self, GroupError> {
        let applied = machine.applied_state().map_err(|source| GroupError::StateMachine { group, source })?;
        let (last, membership) = record::decode_applied(&applied)?;
        let applied_bytes = Arc::new(AtomicU64::new(0));
        Ok(Self {
            group,
            state_machine: machine,
            last_applied: last,
            membership,
            synced_index: synced,
            snapshots,
            options,
            threads,
            metrics: meters,
            applied_bytes,
        })
    }

    /// The last entry that the machine has applied.
    pub(crate) fn last_applied(&self) -> Option<LogId> {
        self.last_applied
    }

    pub(crate) fn applied_bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.applied_bytes)
    }

    /// The machine's read view between two batches.
    pub(crate) async fn snapshot_source(&self) -> Result<Box<dyn SnapshotSource>, StateMachineError> {
        let machine = Arc::clone(&self.state_machine);
        let view = self.threads.run_blocking(move || machine.snapshot()).await;
        view.map_err(StateMachineError::storage)?
    }

    async fn build_snapshot_now(&self) -> io::Result<RaftSnapshotFile> {
        let mut source = self.snapshot_source().await.map_err(io::Error::other)?;
        let (snapshots, chunk_bytes) = (Arc::clone(&self.snapshots), self.options.chunk_bytes);
        let build = move || {
            let written = snapshots.write(source.as_mut(), chunk_bytes)?;
            snapshots.publish(written.clone()).map(|()| written)
        };
        self.threads.run_blocking(build).await?.map_err(io::Error::other)
    }

    /// Waits until the disk has the log up to `last`; see the module.
    async fn wait_for_local_sync(&mut self, last: LogId) -> io::Result<()> {
        if sabotage::is_active(Bug::AppliedBeforeSynced) {
            return Ok(());
        }
        let last = JournalLogStore::journal_index(last.index);
        let synced = self.synced_index.wait_for(|synced| synced.is_none_or(|synced| synced >= last)).await;
        match synced.map(|synced| *synced) {
            Ok(Some(_)) => Ok(()),
            Ok(None) | Err(_) => Err(io::Error::other("the journal failed before it had the entries to apply")),
        }
    }

    async fn apply_batch(&mut self, batch: ApplyBatch) -> io::Result<()> {
        let Some(last) = batch.last_log_id else { return Ok(()) };
        self.wait_for_local_sync(last).await?;
        if let Some(membership) = batch.membership {
            self.membership = membership;
        }
        let expected = batch.commands.len();
        let applied = record::encode_applied(Some(last), &self.membership);
        let machine = Arc::clone(&self.state_machine);
        let commands = batch.commands;
        self.trace_commands(&commands);
        let answers = self.threads.run_blocking(move || machine.apply(commands, applied)).await?;
        let answers = answers.map_err(io::Error::other)?;
        if answers.len() != expected {
            let message = format!("the state machine gave {} responses to {expected} commands", answers.len());
            return Err(io::Error::other(message));
        }
        self.last_applied = Some(last);
        self.applied_bytes.fetch_add(batch.payload_bytes as u64, Ordering::Relaxed);
        self.metrics.apply_batch_size.record(expected as f64);
        for (responder, answer) in batch.responders.into_iter().zip(answers) {
            if let Some(responder) = responder {
                responder.send(OpaquePayload(answer));
            }
        }
        Ok(())
    }
}

impl StateMachineAdapter {
    /// For simulations, which compare what replicas apply: nobody else listens to this target, and then it costs a load.
    fn trace_commands(&self, commands: &[CommittedCommand]) {
        if !tracing::enabled!(target: "docent_raft::applied", tracing::Level::TRACE) {
            return;
        }
        for CommittedCommand { index, term, payload } in commands {
            // FNV-1a: it tells logs apart, nobody attacks it.
            let bytes = payload.iter().flatten();
            let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
                (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
            });
            tracing::trace!(target: "docent_raft::applied", group = self.group, index, term, hash);
        }
    }
}

/// Entries gathered for one call of the machine.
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

    fn is_full(&self, options: &RaftOptions) -> bool {
        self.commands.len() >= options.apply_batch_max || self.payload_bytes >= options.apply_bytes_max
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
            if batch.is_full(&self.options) {
                self.apply_batch(std::mem::take(&mut batch)).await?;
            }
        }
        self.apply_batch(batch).await
    }

    /// Snapshots are made by `compaction`, where a full disk is no reason to stop the group; openraft is given the last
    /// finished one. Only a start without the file that the purged log calls for makes one here (`force`).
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

    /// The file first, then the machine: a crash between the two installs again at the next start.
    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: RaftSnapshotFile) -> io::Result<()> {
        let applied = record::encode_applied(meta.last_log_id, &meta.last_membership);
        let machine = Arc::clone(&self.state_machine);
        let snapshots = Arc::clone(&self.snapshots);
        let group = self.group;
        let install = move || -> io::Result<()> {
            snapshots.publish(snapshot.clone()).map_err(io::Error::other)?;
            let chunks = snapshot.chunks(group).map_err(io::Error::other)?;
            machine.install_snapshot(applied, chunks).map_err(io::Error::other)
        };
        self.threads.run_blocking(install).await??;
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

/// Gives openraft the snapshot that was made before it asked.
pub(crate) struct PrebuiltSnapshot(Result<RaftSnapshotFile, String>);

impl RaftSnapshotBuilder<TypeConfig> for PrebuiltSnapshot {
    type SnapshotData = RaftSnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let snapshot = self.0.clone().map_err(io::Error::other)?;
        Ok(RaftSnapshot { meta: snapshot.meta.clone(), snapshot })
    }
}
