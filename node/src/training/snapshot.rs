//! The cut of a job: for each shard the state at one log index, pinned on every replica that still knows it until the job is over.
//!
//! Leaders mark the moment by a `Digest` command in the shard's log, which changes nothing and at which every replica keeps its state for a
//! while (`docent_store::digest`). So replicas pin the same state without waiting for one another, and any of them can take a lost host's place.

use crate::local_replica::{LocalReplica, LocalReplicas};
use docent_runtime::Deadline;
use docent_serving::change_tracker::ChangeTracker;
use docent_shard::view::StateView;
use docent_types::command::{ItemCommand, UserCommand};
use docent_types::schema::Schema;
use docent_types::{Error, ErrorKind, Keyspace, LogPosition, Result, ShardId, SlotRange, codec};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A pinned shard.
#[derive(Clone)]
pub struct PinnedShard {
    pub slots: SlotRange,
    /// Its state at the cut.
    pub view: Arc<dyn StateView>,
    /// The log position of the cut.
    pub position: LogPosition,
    /// Tracks changes before and after the cut.
    pub changes: Arc<ChangeTracker>,
}

/// The pinned shards that one attempt reads on this node.
pub type PinnedShards = BTreeMap<ShardId, PinnedShard>;

/// A job, its attempt, and what events mean to it.
pub type AttemptSpec = (u64, u64, Arc<Schema>);

/// A job's pinned input.
struct JobSnapshot {
    /// The newest attempt.
    job_epoch: u64,
    schema: Arc<Schema>,
    pinned_shards: PinnedShards,
}

/// The pins of the jobs under way, by job: those of its newest attempt, which may have taken over an older one's.
#[derive(Default)]
pub struct TrainingSnapshots {
    jobs: Mutex<BTreeMap<u64, JobSnapshot>>,
}

/// Jobs that may hold pins at a time: pins hold back the store's clean-up.
const MAX_PINNED_JOBS: usize = 2;

impl TrainingSnapshots {
    /// Marks the state of every shard that this node leads, and pins it; gives the positions of the marks.
    ///
    /// # Errors
    /// `Conflict` when a newer attempt was here.
    pub async fn create(
        &self,
        shards: &LocalReplicas,
        attempt: AttemptSpec,
        deadline: Deadline,
    ) -> Result<Vec<LogPosition>> {
        let led = shards.all().into_iter().filter(|hosted| hosted.group.status().is_leader());
        let marked = futures::future::join_all(led.map(|hosted| async move {
            // A shard that is changing its leader is marked by the next one, or the driver asks again.
            let position = propose_snapshot_marker(&hosted, deadline).await.ok()?;
            pin_shard(&hosted, position)
        }));
        let marked: Vec<PinnedShard> = marked.await.into_iter().flatten().collect();
        let positions = marked.iter().map(|pin| pin.position).collect();
        self.update_pins(attempt, |pins| pins.extend(marked.into_iter().map(|pin| (pin.position.shard, pin))))?;
        Ok(positions)
    }

    /// Pins, or goes on holding, every replica of this node whose shard has a position here and that knows its state; drops what the job held
    /// at other positions. Gives what is held.
    ///
    /// # Errors
    /// As [`Self::mark`].
    pub async fn pin(
        &self,
        shards: &LocalReplicas,
        attempt: AttemptSpec,
        positions: &[LogPosition],
        deadline: Deadline,
    ) -> Result<Vec<LogPosition>> {
        let held = self.pinned_positions(attempt.0);
        let new = positions.iter().filter(|position| !held.contains(position));
        let found = futures::future::join_all(new.map(|position| async move {
            let hosted = shards.get(position.shard).ok()?;
            // One that lags behind is no host: the job need not wait for it.
            deadline.run_with_timeout("reaching a cut", hosted.wait_until_applied(position.index)).await.ok()?;
            pin_shard(&hosted, *position)
        }));
        let found = found.await;
        self.update_pins(attempt, |pins| {
            pins.retain(|_, pin| positions.contains(&pin.position));
            pins.extend(found.into_iter().flatten().map(|pin| (pin.position.shard, pin)));
            pins.values().map(|pin| pin.position).collect()
        })
    }

    /// Changes what a job holds, in the name of one of its attempts.
    fn update_pins<T>(
        &self,
        (job, epoch, schema): AttemptSpec,
        change: impl FnOnce(&mut PinnedShards) -> T,
    ) -> Result<T> {
        let mut jobs = self.lock();
        let held = jobs.entry(job).or_insert_with(|| JobSnapshot {
            job_epoch: epoch,
            schema: schema.clone(),
            pinned_shards: PinnedShards::new(),
        });
        if held.job_epoch > epoch {
            return Err(Error::new(ErrorKind::Conflict, format!("job {job} has a newer attempt than {epoch}")));
        }
        (held.job_epoch, held.schema) = (epoch, schema);
        let outcome = change(&mut held.pinned_shards);
        while jobs.len() > MAX_PINNED_JOBS {
            jobs.pop_first();
        }
        Ok(outcome)
    }

    /// The positions that are held for a job, whichever attempt made them.
    pub fn pinned_positions(&self, job: u64) -> Vec<LogPosition> {
        let jobs = self.lock();
        jobs.get(&job).map_or_else(Vec::new, |held| held.pinned_shards.values().map(|pin| pin.position).collect())
    }

    /// Returns an attempt's pinned shards and event schema.
    ///
    /// # Errors
    /// `NotFound` where nothing is pinned for it.
    pub fn get(&self, job: u64, epoch: u64) -> Result<(PinnedShards, Arc<Schema>)> {
        match self.lock().get(&job) {
            Some(held) if held.job_epoch == epoch => Ok((held.pinned_shards.clone(), held.schema.clone())),
            _ => Err(Error::new(
                ErrorKind::NotFound,
                format!("no input of job {job} is pinned here for attempt {epoch}"),
            )),
        }
    }

    /// Ends the pins of jobs that are over.
    pub fn retain(&self, is_running: impl Fn(u64) -> bool) {
        self.lock().retain(|job, _| is_running(*job));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, JobSnapshot>> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Marks the moment in the shard's log.
async fn propose_snapshot_marker(hosted: &LocalReplica, deadline: Deadline) -> Result<LogPosition> {
    let command = match hosted.shard_id.keyspace {
        Keyspace::Users => codec::encode(&UserCommand::Digest),
        Keyspace::Items => codec::encode(&ItemCommand::Digest),
    };
    hosted.propose(command, deadline).await.map(|(position, _)| position)
}

/// The state at a mark that was applied here, if it is still known.
fn pin_shard(hosted: &LocalReplica, position: LogPosition) -> Option<PinnedShard> {
    let view = hosted.store.digests().pinned_state(position.index)?;
    Some(PinnedShard { slots: hosted.slots, view, position, changes: hosted.state.changes().clone() })
}
