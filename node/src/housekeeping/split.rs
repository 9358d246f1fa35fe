//! Carries out the shard splits that the cluster metadata asks for. See `docs/design/replication.md#shard-splits`.
//!
//! A parent's leader fills the two children through their own Raft logs and then retires the parent. A child is an
//! ordinary Raft group from the start, so a replica that is down or lags catches up like any other.

mod attempt;

use crate::replicas::local_replica::{LocalReplica, LocalReplicas, ReplicaState};
use docent_gateway::Gateway;
use docent_placement::SlotHasher;
use docent_runtime::{BlockingExecutor, Deadline};
use docent_shard::lifecycle::split::{SplitPhase, SplitRecord};
use docent_types::collection::CollectionState;
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome};
use docent_types::metadata::ClusterMetadata;
use docent_types::split::{ShardSplit, SplitCommand, SplitCommandOutcome, SplitId, SplitState};
use docent_types::{Error, ErrorKind, Keyspace, Result, ShardId, codec};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The interval at which leaderships are checked while a split is unfinished.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval at which the phases of the replicas are checked otherwise. A phase can change before this node's
/// metadata lists the split.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout for committing one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A replica of a child counts as caught up if it had all of its leader's committed entries this recently.
const MAX_READY_LAG_MS: u64 = 1_000;

/// What a shard's leader has to do for a split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SplitAction {
    /// Fill the children and retire this shard.
    Attempt(Box<ShardSplit>),
    /// Commit one step.
    Propose(SplitCommand),
}

/// Returns the next action of the leader of `shard`. `retired_split` tells for which split, if any, a replica on this
/// node has applied the retirement of a given parent.
pub fn next_action(
    collection: &CollectionState,
    shard: ShardId,
    record: &SplitRecord,
    retired_split: impl Fn(ShardId) -> Option<SplitId>,
) -> Option<SplitAction> {
    if matches!(record.phase, SplitPhase::Receiving | SplitPhase::Received) {
        // The parent's leader normally activates the children, but it may have failed just after the retirement. The
        // ids are compared, because this may be the child of a cancelled split that has not been deleted yet.
        let has_local_parent_retired = collection.shard_splits.iter().any(|(parent, split)| {
            split.children.iter().any(|child| child.id == shard) && retired_split(*parent) == Some(split.id())
        });
        let owns_slots = has_local_parent_retired || collection.shards.contains_key(&shard);
        return owns_slots.then_some(SplitAction::Propose(SplitCommand::Activate));
    }
    if !record.phase.owns_slots() {
        return None;
    }

    match collection.shard_splits.get(&shard).filter(|split| record.cancelled < Some(split.id())) {
        Some(split) if split.state == SplitState::Running => Some(SplitAction::Attempt(Box::new(split.clone()))),
        Some(split) if split.state == SplitState::Cancelling => {
            Some(SplitAction::Propose(SplitCommand::Stop { cancelled: Some(split.id()) }))
        }
        // An earlier leader has left the shard sealed, and this node's metadata does not show the split yet.
        _ if !record.phase.accepts_writes() => Some(SplitAction::Propose(SplitCommand::Stop { cancelled: None })),
        _ => None,
    }
}

/// The task that drives the splits of the shards that this node leads.
pub(crate) struct SplitDriver {
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    /// Finds the leaders and replicas of the children.
    pub(crate) gateway: Gateway,
    pub(crate) hasher: SlotHasher,
    /// Threads for reading the parent's records.
    pub(crate) threads: BlockingExecutor,
}

impl SplitDriver {
    /// Runs for the life of the node, with at most one action in progress for each shard.
    pub(crate) async fn run(self) -> Result<()> {
        let mut metadata_watch = self.cluster_metadata.clone();
        let mut actions = FuturesUnordered::new();
        let mut busy_shards = BTreeSet::new();
        loop {
            let metadata = metadata_watch.borrow_and_update().clone();
            let mut is_idle = metadata.collections.iter().all(|collection| collection.shard_splits.is_empty());
            for replica in self.replicas.all() {
                let record = replica.split.record();
                is_idle &= record.phase == SplitPhase::Serving;
                if !is_idle
                    && let Some(collection) = metadata.collections.get(replica.shard_id.collection)
                    && let Some(action) =
                        next_action(collection, replica.shard_id, &record, |id| self.retired_split(id))
                    && replica.group.is_leader()
                    && busy_shards.insert(replica.shard_id)
                {
                    actions.push(self.execute(replica, action));
                }
            }
            tokio::select! {
                Some(shard) = actions.next() => drop(busy_shards.take(&shard)),
                changed = metadata_watch.changed() => if changed.is_err() { return Ok(()) },
                () = tokio::time::sleep(if is_idle { IDLE_POLL_INTERVAL } else { POLL_INTERVAL }) => {}
            }
        }
    }

    fn retired_split(&self, parent: ShardId) -> Option<SplitId> {
        match self.replicas.get(parent).ok()?.split.record().phase {
            SplitPhase::Retired(split) => Some(split),
            _ => None,
        }
    }

    /// Executes an action and returns the id of its shard. After a failure the action is planned again.
    async fn execute(&self, replica: Arc<LocalReplica>, action: SplitAction) -> ShardId {
        let shard = replica.shard_id;
        let result = match action {
            SplitAction::Attempt(split) => attempt::run(self, &replica, &split).await,
            SplitAction::Propose(command) => propose_command(&replica, command).await.map(drop),
        };
        self.replicas.trigger_heartbeat();
        if let Err(error) = result {
            tracing::info!(%shard, %error, "a shard split was interrupted; the shard's leader will continue it");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        shard
    }
}

/// Commits a step in the log of a replica that leads its shard, and returns the step's log index.
///
/// # Errors
/// `Conflict` if the shard has rejected the step; otherwise those of [`LocalReplica::propose`].
async fn propose_command(replica: &LocalReplica, command: SplitCommand) -> Result<u64> {
    let shard = replica.shard_id;
    let payload = match shard.keyspace {
        Keyspace::Users => codec::encode(&UserCommand::Split(command)),
        Keyspace::Items => codec::encode(&ItemCommand::Split(command)),
    };
    let (position, bytes) = replica.propose(payload, Deadline::after(STEP_TIMEOUT)).await?;
    let outcome = match shard.keyspace {
        Keyspace::Users => match codec::decode("the outcome of a split command", &bytes)? {
            UserOutcome::Split(outcome) => outcome,
            _ => SplitCommandOutcome::Superseded,
        },
        Keyspace::Items => match codec::decode("the outcome of a split command", &bytes)? {
            ItemOutcome::Split(outcome) => outcome,
            _ => SplitCommandOutcome::Superseded,
        },
    };
    check_outcome(shard, outcome).map(|()| position.index)
}

fn check_outcome(shard: ShardId, outcome: SplitCommandOutcome) -> Result<()> {
    let reason = match outcome {
        SplitCommandOutcome::Done => return Ok(()),
        SplitCommandOutcome::Superseded => "the split was cancelled, or another leader has taken it over",
        SplitCommandOutcome::Restoring => "it is being restored from a backup",
    };
    Err(Error::new(ErrorKind::Conflict, format!("shard {shard} rejected a split command, because {reason}")))
}

/// Returns true if a child's replica could serve as well as its parent does, including these model versions.
pub(crate) fn is_ready_to_serve(replica: &LocalReplica, versions: &[u64]) -> bool {
    let is_caught_up = replica.group.staleness_ms().is_some_and(|lag_ms| lag_ms <= MAX_READY_LAG_MS);
    let has_serving_state = match &replica.state {
        ReplicaState::Users(_) => true,
        ReplicaState::Items(items) => {
            items.serving.has_popularity_counts()
                && versions.iter().all(|version| items.serving.index(*version).is_ok())
        }
    };
    is_caught_up && has_serving_state && !replica.split.record().is_partial
}
