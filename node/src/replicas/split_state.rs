//! What a replica keeps in memory about splits: its phase, which every request checks, and on a parent's leader the
//! keys that have changed since they were copied.

use docent_runtime::Deadline;
use docent_shard::lifecycle::split::{SplitPhase, SplitRecord, read_split_record};
use docent_shard::{StateView, WriteBatch};
use docent_types::split::{SplitProgress, SplitReport};
use docent_types::{Error, ErrorKind, Result, ShardId};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The most memory that the changed keys of one shard may use. It is reached only if clients write faster than the
/// changes can be copied, and the attempt then starts again.
const MAX_CHANGED_KEY_BYTES: usize = 64 << 20;
/// The memory that a key uses in a set, in addition to its bytes.
const KEY_OVERHEAD_BYTES: usize = 48;
/// The longest time that a request waits on one replica for the handover from a parent to its children, which normally
/// takes a few milliseconds. After that its gateway tries again.
const MAX_HANDOVER_WAIT: Duration = Duration::from_secs(2);

/// One replica's state in the splits of its shard.
pub struct ReplicaSplitState {
    shard: ShardId,
    /// Whether the shard was created by a split. Such a shard must not serve before its first log entry says so.
    is_child: bool,
    /// A copy of the stored record. It is updated before the applied index advances.
    record: watch::Sender<SplitRecord>,
    /// Follows the phase of `record`. A query reads it for each of its shards, and so avoids the channel's lock.
    owns_slots: AtomicBool,
    /// `None` unless this replica is running an attempt and has seen every change since it began.
    changed_keys: Mutex<Option<ChangedKeys>>,
    /// The progress of the attempt that this replica is running.
    progress: Mutex<Option<SplitProgress>>,
}

#[derive(Default)]
struct ChangedKeys {
    keys: BTreeSet<Vec<u8>>,
    bytes: usize,
}

impl ReplicaSplitState {
    /// Creates the state of a replica from its stored state.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn open(shard: ShardId, is_child: bool, view: &dyn StateView) -> Result<ReplicaSplitState> {
        let state = ReplicaSplitState {
            shard,
            is_child,
            record: watch::Sender::default(),
            owns_slots: AtomicBool::new(false),
            changed_keys: Mutex::default(),
            progress: Mutex::default(),
        };
        state.reload(view)?;
        Ok(state)
    }

    /// Reads the record again, after a split command was applied or a Raft snapshot was installed.
    pub(crate) fn reload(&self, view: &dyn StateView) -> Result<()> {
        let stored = self.read_record(view)?;
        // Both change under the lock, so whoever has seen the new value of one also sees that of the other.
        self.record.send_modify(|record| {
            *record = stored;
            self.owns_slots.store(stored.phase.owns_slots(), Ordering::SeqCst);
        });
        Ok(())
    }

    /// Returns the record in `view`, which may be newer than [`Self::record`].
    pub(super) fn read_record(&self, view: &dyn StateView) -> Result<SplitRecord> {
        let initial = if self.is_child { SplitRecord::empty_child() } else { SplitRecord::default() };
        Ok(read_split_record(view, self.shard.keyspace)?.unwrap_or(initial))
    }

    /// Returns the replica's applied split record.
    pub fn record(&self) -> SplitRecord {
        *self.record.borrow()
    }

    /// Returns true if the replica may serve reads. That is false for a new shard until its split is committed, and for
    /// the old shard afterwards.
    pub fn owns_slots(&self) -> bool {
        self.owns_slots.load(Ordering::SeqCst)
    }

    /// Fails with `WrongShard` unless the replica [owns its slots](Self::owns_slots).
    pub(crate) fn ensure_owns_slots(&self) -> Result<()> {
        if self.owns_slots() { Ok(()) } else { Err(self.not_serving_error()) }
    }

    /// Returns the error for a request that the replica cannot serve in its current phase.
    pub(crate) fn not_serving_error(&self) -> Error {
        match self.record().phase {
            SplitPhase::Retired(_) => Error::shard_retired(self.shard),
            _ => Error::new(ErrorKind::WrongShard, format!("shard {} is waiting for a split to finish", self.shard)),
        }
    }

    /// If this is a new shard that has all its records but does not serve yet, waits until it does, for at most
    /// [`MAX_HANDOVER_WAIT`]. A request that arrives just after a split then succeeds without a retry.
    pub(crate) async fn wait_for_activation(&self, deadline: Deadline) {
        if !self.owns_slots() {
            self.wait_while(|phase| phase == SplitPhase::Received, deadline).await;
        }
    }

    /// Waits briefly if the slots are being handed from a parent to its children, so that a write can be applied or
    /// redirected.
    pub(crate) async fn wait_for_handover(&self, deadline: Deadline) {
        self.wait_while(|phase| matches!(phase, SplitPhase::Sealed { .. } | SplitPhase::Received), deadline).await;
    }

    async fn wait_while(&self, should_wait: fn(SplitPhase) -> bool, deadline: Deadline) {
        if !should_wait(self.record().phase) {
            return;
        }
        // The response must arrive before the caller's deadline, or it could not know that nothing was done.
        let timeout = MAX_HANDOVER_WAIT.min(deadline.remaining() * 3 / 4);
        let mut records = self.record.subscribe();
        // After a timeout the caller finds the replica in the same phase, and rejects the request.
        let _ = tokio::time::timeout(timeout, records.wait_for(|record| !should_wait(record.phase))).await;
    }

    /// Starts collecting the keys that applied commands change.
    pub(crate) fn start_tracking_changes(&self) {
        *self.changed_keys.lock() = Some(ChangedKeys::default());
    }

    /// Stops collecting keys, which fails a running attempt.
    pub(crate) fn stop_tracking_changes(&self) {
        *self.changed_keys.lock() = None;
    }

    /// Returns the keys of a batch if changes are being tracked, and otherwise none.
    pub(crate) fn keys_to_track(&self, batch: &WriteBatch) -> Vec<Vec<u8>> {
        if self.changed_keys.lock().is_some() { batch.keys().map(<[u8]>::to_vec).collect() } else { Vec::new() }
    }

    /// Records the keys of a batch. The batch must be committed already, so that whoever takes a key reads its new
    /// value.
    pub(crate) fn record_changes(&self, keys: Vec<Vec<u8>>) {
        let mut tracked = self.changed_keys.lock();
        let Some(changed) = tracked.as_mut() else { return };
        for key in keys {
            let bytes = key.len() + KEY_OVERHEAD_BYTES;
            if changed.keys.insert(key) {
                changed.bytes += bytes;
            }
        }
        if changed.bytes > MAX_CHANGED_KEY_BYTES {
            *tracked = None;
        }
    }

    /// Takes the keys that have changed since the last call, in order.
    ///
    /// # Errors
    /// `Unavailable` if some changes were not recorded.
    pub(crate) fn take_changes(&self) -> Result<Vec<Vec<u8>>> {
        match self.changed_keys.lock().as_mut() {
            Some(changed) => Ok(std::mem::take(changed).keys.into_iter().collect()),
            None => {
                let message = format!("shard {} changed faster than its changes could be copied", self.shard);
                Err(Error::new(ErrorKind::Unavailable, message))
            }
        }
    }

    /// Sets the progress for the next heartbeats, and returns the previous one.
    pub(crate) fn set_progress(&self, progress: Option<SplitProgress>) -> Option<SplitProgress> {
        std::mem::replace(&mut self.progress.lock(), progress)
    }

    /// Returns what the coordinators need to know about the splits of this shard.
    pub(crate) fn report(&self) -> Option<SplitReport> {
        let record = self.record();
        match (record.phase, *self.progress.lock()) {
            (SplitPhase::Retired(split), _) => Some(SplitReport::Retired(split)),
            (_, Some(progress)) => Some(SplitReport::Running(progress)),
            (_, None) => record.cancelled.map(SplitReport::Cancelled),
        }
    }
}
