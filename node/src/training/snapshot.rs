//! Training snapshots. A job's input is the state of each shard at one log index, pinned on the shard's replicas until
//! the job has finished.
//!
//! A leader chooses the index by proposing a `Digest` command. That command changes nothing, but every replica retains
//! its state at that entry for a while (see `docent_store::digest`). Replicas can therefore pin identical states
//! without coordinating, and any of them can take over from a failed worker.

use super::products::TrainingProducts;
use crate::replicas::local_replica::{LocalReplica, LocalReplicas};
use docent_placement::initial::SLOTS_PER_VIRTUAL_WORKER;
use docent_proto::internal::products::TrainingVariants;
use docent_runtime::Deadline;
use docent_serving::change_tracker::ChangeTracker;
use docent_shard::{InMemoryView, StateView};
use docent_train::VIRTUAL_WORKERS;
use docent_types::collection::CollectionState;
use docent_types::command::{ItemCommand, UserCommand};
use docent_types::comparison::EventSplit;
use docent_types::limits::MAX_FUTURE_MS;
use docent_types::metadata::{ClusterMetadata, RegisteredModel};
use docent_types::schema::Schema;
use docent_types::{
    CollectionId, DAY_MS, Error, ErrorKind, Keyspace, LogPosition, Result, ShardId, Slot, SlotRange, codec,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// One shard of a training snapshot.
#[derive(Clone)]
pub struct PinnedShard {
    pub slots: SlotRange,
    /// The shard's state at `position`.
    pub view: Arc<dyn StateView>,
    pub position: LogPosition,
    /// The offset from this shard's log indexes to positions that also increase across splits.
    pub sequence_base: u64,
    /// Tracks the shard's changes, both before and after `position`.
    pub changes: Arc<ChangeTracker>,
}

impl PinnedShard {
    /// Returns the pinned position as a number that exceeds every position of the shard's ancestors.
    pub fn sequence(&self) -> u64 {
        self.sequence_base + self.position.index
    }

    /// Returns the ids that changed between an earlier [`PinnedShard::sequence`] and this one. Returns `None` if that
    /// range is no longer tracked, or began before the shard was created by a split.
    pub fn changed_since(&self, sequence: u64) -> Option<Vec<Arc<str>>> {
        self.changes.changed_between(sequence.checked_sub(self.sequence_base)?, self.position.index)
    }

    /// Returns true if nothing is known to have changed between an earlier [`PinnedShard::sequence`] and this one.
    pub fn is_unchanged_since(&self, sequence: u64) -> bool {
        sequence <= self.sequence() && self.changed_since(sequence).is_some_and(|changed| changed.is_empty())
    }
}

/// The pinned shards that one attempt reads on this node.
pub type PinnedShards = BTreeMap<ShardId, PinnedShard>;

/// The items that one attempt has copied to this node, by virtual worker.
pub(super) type CopiedItems = BTreeMap<u16, Arc<dyn StateView>>;

pub(super) fn virtual_worker_slots(virtual_worker: u16) -> SlotRange {
    let first = virtual_worker * SLOTS_PER_VIRTUAL_WORKER;
    SlotRange { first, end: first + SLOTS_PER_VIRTUAL_WORKER }
}

/// Returns the pinned shard that contains a virtual worker's slots, or `NotFound`.
pub(super) fn pinned_shard_for(shards: &PinnedShards, keyspace: Keyspace, slots: SlotRange) -> Result<&PinnedShard> {
    for (shard_id, shard) in shards {
        if shard_id.keyspace == keyspace && shard.slots.overlaps(slots) {
            return Ok(shard);
        }
    }
    let message = format!("this node has no training snapshot of the {keyspace:?} slots from {} on", slots.first);
    Err(Error::new(ErrorKind::NotFound, message))
}

/// Returns the log index of a version's training snapshot for each virtual worker, or `None` if one is not known.
pub(super) fn snapshot_positions(collection: &CollectionState, model: &RegisteredModel) -> Option<Vec<u64>> {
    let mut snapshot_positions = Vec::new();
    for virtual_worker in 0..VIRTUAL_WORKERS {
        let first_slot = Slot(virtual_worker * SLOTS_PER_VIRTUAL_WORKER);
        snapshot_positions.push(collection.snapshot_sequence(&model.snapshot_positions, first_slot)?);
    }
    Some(snapshot_positions)
}

/// The attempt on whose behalf shards are pinned.
pub struct AttemptSpec {
    pub collection: CollectionId,
    pub job_id: u64,
    /// The attempt's number. It fences off requests from older attempts.
    pub job_epoch: u64,
    /// The schema under which the job interprets events.
    pub schema: Arc<Schema>,
    /// The present, in Unix milliseconds. A job keeps that of its first request.
    pub now_ms: i64,
}

/// A job's pinned input.
struct JobSnapshot {
    collection: CollectionId,
    /// The newest attempt.
    job_epoch: u64,
    schema: Arc<Schema>,
    now_ms: i64,
    pinned_shards: PinnedShards,
    /// What the newest attempt's driver has sent about products.
    products: Arc<TrainingProducts>,
    /// A later attempt may have another snapshot, so it starts without these.
    copied_items: CopiedItems,
    /// The split whose held-out events the newest attempt must not see, if the job is a comparison.
    split: Option<Arc<EventSplit>>,
}

/// The pins of running jobs, by job id. They belong to a job's newest attempt, which may have taken them over from an
/// older one.
#[derive(Default)]
pub struct TrainingSnapshots {
    jobs: Mutex<BTreeMap<u64, JobSnapshot>>,
}

/// The number of jobs that may hold pins at a time. Pins prevent the store from reclaiming disk space.
const MAX_PINNED_JOBS: usize = 2;

impl TrainingSnapshots {
    /// Takes and pins a snapshot of every shard of the collection that this node leads, and returns their positions.
    ///
    /// # Errors
    /// Returns `Conflict` if a newer attempt of the job has already pinned shards here.
    pub async fn create(
        &self,
        replicas: &LocalReplicas,
        attempt: AttemptSpec,
        deadline: Deadline,
    ) -> Result<Vec<LogPosition>> {
        let leaders =
            replicas.owning_slots_in(attempt.collection).into_iter().filter(|replica| replica.group.is_leader());
        let snapshots = futures::future::join_all(leaders.map(|replica| async move {
            // A failure is not an error here: the driver asks again until it has every shard.
            let position = propose_snapshot_marker(&replica, deadline).await.ok()?;
            pin_shard(&replica, position)
        }));
        let new_pins: Vec<PinnedShard> = snapshots.await.into_iter().flatten().collect();
        let positions = new_pins.iter().map(|pin| pin.position).collect();
        self.update_pins(attempt, |pins| {
            for pin in new_pins {
                // An earlier attempt may have pinned the same slots in a shard that has been split since.
                let keyspace = pin.position.shard.keyspace;
                pins.retain(|shard, old| shard.keyspace != keyspace || !old.slots.overlaps(pin.slots));
                pins.insert(pin.position.shard, pin);
            }
        })?;
        Ok(positions)
    }

    /// Pins the local replicas at `positions`, where their state is still available, and releases the job's pins at
    /// other positions. Returns the positions that are now pinned.
    ///
    /// # Errors
    /// Returns `Conflict` if a newer attempt of the job has already pinned shards here.
    pub async fn pin(
        &self,
        replicas: &LocalReplicas,
        attempt: AttemptSpec,
        positions: &[LogPosition],
        deadline: Deadline,
    ) -> Result<Vec<LogPosition>> {
        let already_pinned = self.pinned_positions(attempt.job_id);
        let missing = positions.iter().filter(|position| !already_pinned.contains(position));
        let new_pins = futures::future::join_all(missing.map(|position| async move {
            let replica = replicas.get(position.shard).ok()?;
            // A lagging replica is skipped, so that the job need not wait for it.
            let catch_up = replica.wait_until_applied(position.index);
            deadline.run_with_timeout("catching up to the training snapshot", catch_up).await.ok()?;
            pin_shard(&replica, *position)
        }))
        .await;
        self.update_pins(attempt, |pins| {
            pins.retain(|_, pin| positions.contains(&pin.position));
            pins.extend(new_pins.into_iter().flatten().map(|pin| (pin.position.shard, pin)));
            pins.values().map(|pin| pin.position).collect()
        })
    }

    /// Applies `update` to a job's pins, unless a newer attempt owns them. Evicts the oldest jobs beyond
    /// [`MAX_PINNED_JOBS`].
    fn update_pins<T>(&self, attempt: AttemptSpec, update: impl FnOnce(&mut PinnedShards) -> T) -> Result<T> {
        let AttemptSpec { collection, job_id, job_epoch, schema, now_ms } = attempt;
        let mut jobs = self.jobs.lock();
        // Collections take turns, so the job that starts may have the lowest id.
        if jobs.len() >= MAX_PINNED_JOBS && !jobs.contains_key(&job_id) {
            jobs.pop_first();
        }
        let snapshot = jobs.entry(job_id).or_insert_with(|| JobSnapshot {
            collection,
            job_epoch,
            schema: schema.clone(),
            now_ms,
            pinned_shards: PinnedShards::new(),
            products: Arc::default(),
            copied_items: CopiedItems::new(),
            split: None,
        });
        if snapshot.job_epoch > job_epoch {
            return Err(Error::new(
                ErrorKind::Conflict,
                format!("attempt {job_epoch} of job {job_id} was superseded by a newer attempt"),
            ));
        }
        if snapshot.job_epoch < job_epoch {
            snapshot.products = Arc::default();
            snapshot.copied_items.clear();
            snapshot.split = None;
        }
        snapshot.job_epoch = job_epoch;
        snapshot.schema = schema;
        let result = update(&mut snapshot.pinned_shards);

        Ok(result)
    }

    /// Returns the positions that are pinned for a job by any of its attempts.
    pub fn pinned_positions(&self, job_id: u64) -> Vec<LogPosition> {
        match self.jobs.lock().get(&job_id) {
            Some(snapshot) => snapshot.pinned_shards.values().map(|pin| pin.position).collect(),
            None => Vec::new(),
        }
    }

    /// Returns an attempt's pinned shards and event schema.
    ///
    /// # Errors
    /// Returns `NotFound` if nothing is pinned for this attempt.
    pub fn get(&self, job_id: u64, job_epoch: u64) -> Result<(PinnedShards, Arc<Schema>)> {
        self.with_attempt(job_id, job_epoch, |snapshot| (snapshot.pinned_shards.clone(), snapshot.schema.clone()))
    }

    /// Returns the time after which a job leaves events out, because only a wrong clock can have stored them. It is the
    /// end of a UTC day, so that workers and consecutive jobs agree on it. Fails like [`Self::get`].
    pub(super) fn latest_event_ms(&self, job_id: u64, job_epoch: u64) -> Result<i64> {
        let now_ms = self.with_attempt(job_id, job_epoch, |snapshot| snapshot.now_ms)?;
        Ok((now_ms / DAY_MS + 1) * DAY_MS + MAX_FUTURE_MS)
    }

    /// Hides the events that `split` holds out from an attempt's training. Fails like [`Self::get`].
    pub(super) fn set_split(&self, job_id: u64, job_epoch: u64, split: EventSplit) -> Result<()> {
        self.with_attempt(job_id, job_epoch, |snapshot| snapshot.split = Some(Arc::new(split)))
    }

    /// Returns what [`Self::set_split`] has set for an attempt. Fails like [`Self::get`].
    pub(super) fn split(&self, job_id: u64, job_epoch: u64) -> Result<Option<Arc<EventSplit>>> {
        self.with_attempt(job_id, job_epoch, |snapshot| snapshot.split.clone())
    }

    /// Returns the products of an attempt's snapshot. Fails like [`Self::get`].
    pub fn products(&self, job_id: u64, job_epoch: u64) -> Result<Arc<TrainingProducts>> {
        self.with_attempt(job_id, job_epoch, |snapshot| snapshot.products.clone())
    }

    /// Adds a page of variants to the products of an attempt's snapshot. Fails like [`Self::get`].
    pub fn add_variants(&self, job_id: u64, job_epoch: u64, variants: TrainingVariants) -> Result<()> {
        self.with_attempt(job_id, job_epoch, |snapshot| {
            if let Some(attribute) = &snapshot.schema.product_attribute {
                Arc::make_mut(&mut snapshot.products).add(variants, attribute);
            }
        })
    }

    /// Returns the items that an attempt has copied to this node. Fails like [`Self::get`].
    pub(super) fn copied_items(&self, job_id: u64, job_epoch: u64) -> Result<CopiedItems> {
        self.with_attempt(job_id, job_epoch, |snapshot| snapshot.copied_items.clone())
    }

    /// Adds a complete copy of a virtual worker's items to an attempt's snapshot. Fails like [`Self::get`].
    pub fn add_copied_items(&self, job_id: u64, job_epoch: u64, virtual_worker: u16, copy: InMemoryView) -> Result<()> {
        self.with_attempt(job_id, job_epoch, |snapshot| {
            snapshot.copied_items.insert(virtual_worker, Arc::new(copy));
        })
    }

    fn with_attempt<T>(&self, job_id: u64, job_epoch: u64, access: impl FnOnce(&mut JobSnapshot) -> T) -> Result<T> {
        match self.jobs.lock().get_mut(&job_id) {
            Some(snapshot) if snapshot.job_epoch == job_epoch => Ok(access(snapshot)),
            _ => {
                let message = format!("this node has no training snapshot for attempt {job_epoch} of job {job_id}");
                Err(Error::new(ErrorKind::NotFound, message))
            }
        }
    }

    /// Returns the collection of a job that has pinned its input here, or `NotFound`.
    pub fn collection(&self, job_id: u64) -> Result<CollectionId> {
        let collection = self.jobs.lock().get(&job_id).map(|snapshot| snapshot.collection);
        collection.ok_or_else(|| {
            Error::new(ErrorKind::NotFound, format!("this node has no training snapshot for job {job_id}"))
        })
    }

    /// Returns false if a job has finished or its collection was deleted. This node's metadata may lag behind the
    /// driver's and show the job as queued, or not at all; its pins must survive that.
    pub fn may_be_running(&self, metadata: &ClusterMetadata, job_id: u64) -> bool {
        match metadata.job(job_id) {
            Some((_, job)) => !job.state.is_finished(),
            None => self.collection(job_id).is_ok_and(|id| metadata.collections.get(id).is_some()),
        }
    }

    /// Releases the pins of the jobs that are known to have ended.
    pub fn release_finished(&self, metadata: &ClusterMetadata) {
        let job_ids: Vec<u64> = self.jobs.lock().keys().copied().collect();
        for job_id in job_ids {
            if !self.may_be_running(metadata, job_id) {
                self.jobs.lock().remove(&job_id);
            }
        }
    }
}

/// Proposes the command at which all replicas retain their state, and returns its position.
async fn propose_snapshot_marker(replica: &LocalReplica, deadline: Deadline) -> Result<LogPosition> {
    let command = match replica.shard_id.keyspace {
        Keyspace::Users => codec::encode(&UserCommand::Digest),
        Keyspace::Items => codec::encode(&ItemCommand::Digest),
    };
    replica.propose(command, deadline).await.map(|(position, _)| position)
}

/// Pins the state at a marker that this replica has applied. Returns `None` if the store no longer retains that
/// state.
fn pin_shard(replica: &LocalReplica, position: LogPosition) -> Option<PinnedShard> {
    let view = replica.store.digests().pinned_state(position.index)?;
    let sequence_base = replica.split.record().sequence_base();
    Some(PinnedShard { slots: replica.slots, view, position, sequence_base, changes: replica.state.changes().clone() })
}
