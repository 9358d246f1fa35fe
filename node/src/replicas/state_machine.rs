//! Adapts a shard to Raft's [`StateMachine`] trait. Each batch of committed entries is applied in log order and written
//! to the store atomically, and the replica's caches are updated afterwards.

use crate::replicas::local_replica::{ReplicaState, UserReplicaState};
use crate::replicas::split_state::ReplicaSplitState;
use bytes::Bytes;
use docent_raft::{
    AppliedState, CommittedCommand, LogEntryId, SnapshotSource, StateChanges, StateMachine, StateMachineError,
};
use docent_shard::users::purge;
use docent_shard::writes::ingest_count;
use docent_shard::writes::listed_changes::{may_change_listed_items, may_change_listed_users};
use docent_shard::writes::shard_wide_cache::ShardWideCache;
use docent_shard::{ApplyEffects, ItemShard, Transaction, UserShard};
use docent_store::{ShardStore, ShardView, StoreSnapshot};
use docent_types::command::{ItemCommand, UserCommand};
use docent_types::limits::RecordLimits;
use docent_types::{ErrorKind, codec};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The state machine of one replica.
pub struct ShardStateMachine {
    store: ShardStore,
    replica_state: ReplicaState,
    split: Arc<ReplicaSplitState>,
    /// It is `None` before the first batch, after one that failed, and after a snapshot was installed. The lock is held
    /// while the store is written.
    shard_wide_cache: Mutex<Option<ShardWideCache>>,
    /// The log index of the last applied command that may have changed the erasure list, or 0.
    pub(crate) last_listed_change: Arc<AtomicU64>,
}

type StateMachineResult<T> = Result<T, StateMachineError>;

impl ShardStateMachine {
    /// Creates a state machine over `store` that keeps the caches in `replica_state` and `split` up to date.
    ///
    /// # Errors
    /// Returns `Corrupt` if the stored applied state cannot be decoded.
    pub fn new(
        store: ShardStore,
        replica_state: ReplicaState,
        split: Arc<ReplicaSplitState>,
    ) -> docent_types::Result<ShardStateMachine> {
        replica_state.changes().reset(applied_index(store.applied())?);
        Ok(ShardStateMachine {
            store,
            replica_state,
            split,
            shard_wide_cache: Mutex::new(None),
            last_listed_change: Arc::default(),
        })
    }

    /// Applies one command to the batch's transaction, and returns its encoded outcome.
    fn apply_one(
        &self,
        view: &ShardView,
        tx: &mut Transaction<'_>,
        command: &CommittedCommand,
        effects: &mut Vec<ApplyEffects>,
    ) -> StateMachineResult<Bytes> {
        let Some(payload) = &command.payload else { return Ok(Bytes::new()) };
        let log_index = command.index;
        let result = match &self.replica_state {
            ReplicaState::Users(users) => apply_user_command(&users.machine, tx, log_index, payload)?,
            ReplicaState::Items(items) => apply_item_command(&items.machine, tx, log_index, payload)?,
        };
        if result.is_digest {
            // Pin the state as of this entry, without the later entries of the batch.
            self.store.digests().pin(log_index, view, tx.batch().clone());
        }
        if result.may_change_list {
            // The entry is committed, so a read at the leader already waits for it.
            self.last_listed_change.store(log_index, Ordering::Relaxed);
        }
        effects.push(result.effects);
        Ok(result.response)
    }

    /// Updates the replica's in-memory state after a batch has been committed to the store.
    fn update_caches(&self, applied: &AppliedState, effects: &[ApplyEffects]) -> StateMachineResult<()> {
        if effects.iter().any(|effect| effect.is_restored) {
            return self.reload_caches(applied);
        }
        match &self.replica_state {
            ReplicaState::Users(users) => publish_user_changes(users, last_applied_index(applied), effects),
            ReplicaState::Items(items) => {
                let changed: Vec<Arc<str>> = effects.iter().flat_map(changed_items).collect();
                items.changes.record(last_applied_index(applied), changed.iter().cloned());
                items.record_cache.invalidate(&changed);
                if effects.iter().any(|effect| effect.is_split_step) {
                    let view = self.store.view().map_err(store_error)?;
                    let split = self.split.read_record(&view).map_err(machine_error)?;
                    items.serving.apply_split_step(effects, &view, split).map_err(machine_error)?;
                } else {
                    items.serving.apply_effects(effects);
                }
                items.released_stubs.watch(effects.iter().flat_map(|effect| &effect.stubs_released));
            }
        }
        Ok(())
    }

    fn reload_split_record(&self) -> StateMachineResult<()> {
        self.split.reload(&self.store.view().map_err(store_error)?).map_err(machine_error)
    }

    /// Discards the replica's in-memory state and rebuilds it from the store.
    fn reload_caches(&self, applied: &AppliedState) -> StateMachineResult<()> {
        self.replica_state.changes().reset(last_applied_index(applied));
        match &self.replica_state {
            ReplicaState::Users(users) => users.services.notify_state_replaced(last_applied_index(applied)),
            ReplicaState::Items(items) => {
                items.record_cache.clear();
                let view = self.store.view().map_err(store_error)?;
                let split = self.split.read_record(&view).map_err(machine_error)?;
                items.serving.reload(&view, split).map_err(machine_error)?;
            }
        }
        Ok(())
    }
}

/// The result of applying one command.
struct AppliedCommand {
    response: Bytes,
    effects: ApplyEffects,
    is_digest: bool,
    may_change_list: bool,
}

fn apply_user_command(
    machine: &UserShard,
    tx: &mut Transaction<'_>,
    log_index: u64,
    payload: &[u8],
) -> StateMachineResult<AppliedCommand> {
    let command: UserCommand = codec::decode("a command of a user shard", payload).map_err(machine_error)?;
    let is_digest = matches!(command, UserCommand::Digest);
    let restored_records = match &command {
        UserCommand::RestoreDone(end) => end.record_count,
        _ => 0,
    };
    let may_change_list = may_change_listed_users(&command);
    let may_remove_data = purge::may_remove_data(&command);
    let is_expiry = purge::only_expires_data(&command);
    let machine = machine.with_limits(RecordLimits::for_entry(payload));
    let (outcome, effects) = machine.apply(tx, log_index, command).map_err(machine_error)?;
    if is_expiry {
        purge::record_expiry(tx, &outcome).map_err(machine_error)?;
    } else {
        purge::record_removal(tx, may_remove_data, &outcome).map_err(machine_error)?;
    }
    ingest_count::record(tx, &outcome).map_err(machine_error)?;
    if effects.evicted_event_count > 0 {
        metrics::counter!("docent_events_evicted_total").increment(effects.evicted_event_count);
    }
    if effects.is_restored {
        // A restored cluster has no model, so schedules should count all of its events as new. The number of records
        // approximates the number of events.
        ingest_count::add(tx, restored_records).map_err(machine_error)?;
    }
    Ok(AppliedCommand { response: codec::encode(&outcome), effects, is_digest, may_change_list })
}

fn apply_item_command(
    machine: &ItemShard,
    tx: &mut Transaction<'_>,
    log_index: u64,
    payload: &[u8],
) -> StateMachineResult<AppliedCommand> {
    let command: ItemCommand = codec::decode("a command of an item shard", payload).map_err(machine_error)?;
    let is_digest = command == ItemCommand::Digest;
    let may_change_list = may_change_listed_items(&command);
    let machine = machine.with_limits(RecordLimits::for_entry(payload));
    let (outcome, effects) = machine.apply(tx, log_index, command).map_err(machine_error)?;
    Ok(AppliedCommand { response: codec::encode(&outcome), effects, is_digest, may_change_list })
}

/// Records the changes before it notifies the services. Otherwise a cache could accept an outdated value just after its
/// invalidation.
fn publish_user_changes(users: &UserReplicaState, log_index: u64, effects: &[ApplyEffects]) {
    let changed = effects.iter().flat_map(|effect| &effect.users_changed);
    users.changes.record(log_index, changed.map(|user| user.as_arc().clone()));
    for effect in effects.iter().filter(|effect| !effect.users_changed.is_empty()) {
        if effect.has_only_added_events {
            if !effect.users_with_evictions.is_empty() {
                users.services.notify_users_changed(log_index, &effect.users_with_evictions);
            }
            users.services.notify_events_added(log_index, effect);
        } else {
            users.services.notify_users_changed(log_index, &effect.users_changed);
        }
    }
    for effect in effects.iter().filter(|effect| !effect.users_with_changed_lists.is_empty()) {
        users.services.notify_lists_changed(log_index, &effect.users_with_changed_lists);
    }
}

/// Returns the ids of the items that a command created, changed or deleted.
fn changed_items(effect: &ApplyEffects) -> impl Iterator<Item = Arc<str>> {
    let upserted = effect.items_upserted.iter().map(|state| &state.item.item_id);
    let changed = upserted.chain(&effect.items_taken_down).chain(&effect.items_restored).chain(&effect.items_deleted);
    changed.map(|id| id.as_arc().clone())
}

fn machine_error(error: docent_types::Error) -> StateMachineError {
    match error.kind {
        ErrorKind::Unsupported => StateMachineError::Unsupported { message: error.message },
        ErrorKind::Corrupt => StateMachineError::Corrupt { message: error.message },
        _ => StateMachineError::Storage { message: error.message },
    }
}

fn store_error(error: docent_store::StoreError) -> StateMachineError {
    machine_error(error.into())
}

/// Encodes the applied state, which the store commits atomically with each batch.
fn encode_applied_state(applied: &AppliedState) -> Bytes {
    codec::encode(&(applied.last_entry.map(|entry| (entry.term, entry.index)), applied.raft_state.to_vec()))
}

fn decode_applied_state(bytes: Option<Bytes>) -> StateMachineResult<AppliedState> {
    let Some(bytes) = bytes else { return Ok(AppliedState::default()) };
    let (last_entry, raft_state): (Option<(u64, u64)>, Vec<u8>) =
        codec::decode("a shard's applied state", &bytes).map_err(machine_error)?;
    Ok(AppliedState {
        last_entry: last_entry.map(|(term, index)| LogEntryId { term, index }),
        raft_state: raft_state.into(),
    })
}

/// Returns the last applied log index from an encoded applied state, or 0 if nothing has been applied.
pub fn applied_index(encoded: Option<Bytes>) -> docent_types::Result<u64> {
    let applied = decode_applied_state(encoded)
        .map_err(|error| docent_types::Error::new(ErrorKind::Corrupt, error.to_string()))?;
    Ok(last_applied_index(&applied))
}

fn last_applied_index(applied: &AppliedState) -> u64 {
    applied.last_entry.map_or(0, |entry| entry.index)
}

impl StateMachine for ShardStateMachine {
    fn applied_state(&self) -> StateMachineResult<AppliedState> {
        decode_applied_state(self.store.applied())
    }

    fn apply(&self, batch: Vec<CommittedCommand>, applied: AppliedState) -> StateMachineResult<Vec<Bytes>> {
        let mut cache_slot = self.shard_wide_cache.lock();
        let view = self.store.view().map_err(store_error)?;
        let mut cache = match cache_slot.take() {
            Some(cache) => cache,
            None => ShardWideCache::load(&view, self.store.id().keyspace).map_err(machine_error)?,
        };
        let cached_view = cache.overlay(&view);
        let mut tx = Transaction::new(&cached_view);
        let mut effects = Vec::new();
        let mut responses = Vec::with_capacity(batch.len());
        for command in &batch {
            responses.push(self.apply_one(&view, &mut tx, command, &mut effects)?);
        }
        let writes = tx.into_batch();
        // Release the view before the commit, so that the store need not preserve the old state for it.
        drop(view);
        let changed_keys = self.split.keys_to_track(&writes);
        cache.record_writes(&writes);
        self.store.commit(writes, &encode_applied_state(&applied)).map_err(store_error)?;
        *cache_slot = Some(cache);
        self.split.record_changes(changed_keys);
        self.update_caches(&applied, &effects)?;
        if effects.iter().any(|effect| effect.is_split_step) {
            self.reload_split_record()?;
        }
        Ok(responses)
    }

    fn snapshot(&self) -> StateMachineResult<Box<dyn SnapshotSource>> {
        let snapshot = self.store.snapshot().map_err(store_error)?;
        let applied = decode_applied_state(snapshot.applied().cloned())?;
        Ok(Box::new(ShardSnapshotSource { snapshot, applied }))
    }

    fn install_snapshot(
        &self,
        applied: AppliedState,
        chunks: Box<dyn Iterator<Item = StateMachineResult<Bytes>> + Send>,
    ) -> StateMachineResult<()> {
        let chunks = chunks
            .map(|chunk| chunk.map_err(|error| docent_types::Error::new(ErrorKind::Unavailable, error.to_string())));
        self.split.stop_tracking_changes();
        let mut cache_slot = self.shard_wide_cache.lock();
        *cache_slot = None;
        self.store.install(&encode_applied_state(&applied), chunks).map_err(store_error)?;
        self.reload_caches(&applied)?;
        self.reload_split_record()
    }

    fn changes(&self) -> StateChanges {
        let volume = self.store.commit_volume();
        StateChanges { written_bytes: volume.written_bytes, replaced_bytes: volume.replaced_bytes }
    }

    fn can_sleep(&self) -> bool {
        true
    }

    /// The next entry of a sealed shard may be its retirement, on which any replica activates its children.
    fn takes_effect_only_at_leader(&self) -> bool {
        matches!(self.replica_state, ReplicaState::Users(_)) && self.split.record().phase.accepts_writes()
    }

    /// Users are read at the leader, or from the logs of a majority. Items are served by every replica.
    fn can_followers_lag(&self) -> bool {
        matches!(self.replica_state, ReplicaState::Users(_))
    }

    fn flushed_index(&self) -> StateMachineResult<Option<u64>> {
        Ok(decode_applied_state(self.store.flushed_mark())?.last_entry.map(|entry| entry.index))
    }

    fn flush(&self) -> StateMachineResult<()> {
        self.store.flush().map_err(store_error)
    }
}

/// Streams a store snapshot as a Raft snapshot.
struct ShardSnapshotSource {
    snapshot: StoreSnapshot,
    applied: AppliedState,
}

impl SnapshotSource for ShardSnapshotSource {
    fn applied_state(&self) -> &AppliedState {
        &self.applied
    }

    fn next_chunk(&mut self, max_bytes: usize) -> StateMachineResult<Option<Bytes>> {
        self.snapshot.next_chunk(max_bytes).map_err(store_error)
    }

    fn should_compress(&self) -> bool {
        true
    }
}
