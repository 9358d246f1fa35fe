//! Cluster state that the coordinators replicate and all members watch: members, shard map, model registry and jobs.
//!
//! This is the data alone; the commands that change it and the rules they obey are `docent-coordinator`'s. A watcher gets whole
//! catalogs with a rising [`ClusterMetadata::index`] and never goes back to a lower one.

use crate::id::{ClusterId, NodeId, ReplicaId};
use crate::import::ImportEntry;
use crate::placement::{NodeState, PendingDeletion, ReplicaMove};
use crate::rules::Scenario;
use crate::schedule::ScheduleState;
use crate::schema::Schema;
use crate::shard::{Keyspace, LogPosition, ShardId, Slot, SlotRange};
use crate::study::StudyState;
use crate::training::TrainSettings;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The replicated catalog at one log index.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterMetadata {
    /// The coordinator log index that this catalog reflects.
    pub index: u64,
    /// The cluster's identity, once born.
    pub cluster: Option<ClusterConfig>,
    /// Coordinators, by id.
    pub coordinators: BTreeMap<NodeId, ClusterMember>,
    /// Nodes, by id.
    pub nodes: BTreeMap<NodeId, ClusterMember>,
    /// The shard map: a hint, the group's own membership is the truth. Empty until the initial placement.
    pub shards: BTreeMap<ShardId, ShardPlacement>,
    /// The model registry, by version.
    pub models: BTreeMap<u64, RegisteredModel>,
    /// The live version.
    pub live: Option<ModelActivation>,
    /// Jobs, by id.
    pub jobs: BTreeMap<u64, TrainingJob>,
    /// Replicas that belong to no group any more and must be destroyed where they lie.
    pub pending_deletions: BTreeMap<ReplicaId, PendingDeletion>,
    /// Training that begins by itself, by name.
    pub schedules: BTreeMap<String, ScheduleState>,
    /// Searches for settings, by name.
    pub studies: BTreeMap<String, StudyState>,
    /// Progress history of each recent job, oldest step first. Keeps the current attempt's last report for each phase
    /// and epoch.
    pub progress_history: BTreeMap<u64, Vec<ProgressSample>>,
    /// The newest imports, by number.
    pub imports: BTreeMap<u32, ImportEntry>,
    /// The current schema.
    pub schema: Arc<Schema>,
    /// Previous schemas by revision, kept while a job still needs them.
    pub earlier_schemas: BTreeMap<u64, Arc<Schema>>,
    /// Stored steering, by name.
    pub scenarios: BTreeMap<String, Arc<Scenario>>,
    /// The version that a share of the users gets instead of the live one.
    pub split: Option<TrafficSplit>,
}

/// Parameters fixed at cluster creation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterConfig {
    /// Sent in every frame.
    pub id: ClusterId,
    /// The key of the slot hash; never changes.
    pub placement_key: [u8; 16],
    /// User shards of the initial placement.
    pub user_shards: u16,
    /// Item shards of the initial placement.
    pub item_shards: u16,
    /// Replicas of each shard, at most the number of nodes.
    pub replication: u8,
    /// The initial placement happens when this many nodes have joined.
    pub expect_nodes: u16,
}

/// A coordinator or a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMember {
    /// Its id, never reused.
    pub id: NodeId,
    /// Its internal address, `host:port`.
    pub internal_addr: String,
    /// Its query address; empty for a coordinator.
    pub query_addr: String,
    /// Its failure zone; replicas of a shard spread over zones.
    pub zone: String,
    /// Whether the coordinator's leader heard of it lately.
    pub is_alive: bool,
    /// Determines whether the member may hold replicas; a coordinator is always active.
    pub state: NodeState,
}

/// A shard of the map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPlacement {
    pub id: ShardId,
    pub slots: SlotRange,
    pub replicas: Vec<ReplicaPlacement>,
    /// The index, in the shard's own log, of the membership that `replicas` shows; 0 for the first placement.
    pub membership_index: u64,
    /// The change of its replicas that is under way.
    pub active_move: Option<ReplicaMove>,
}

/// A replica of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaPlacement {
    /// Its id, never reused.
    pub id: ReplicaId,
    pub node: NodeId,
}

/// The one entry that makes a version live everywhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelActivation {
    /// The live version.
    pub version: u64,
    /// Rises with each activation, rollback and change of the split.
    pub epoch: u64,
    /// The version that was live before; nodes keep it for rollback.
    pub previous: Option<u64>,
    /// Versions up to this one do not become live by themselves any more: they were there when somebody last chose one.
    pub auto_activate_above: u64,
}

/// An experiment that compares a version with the live one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficSplit {
    /// A staged version, or the rollback target.
    pub version: u64,
    /// Its share of the users, 1 to 99.
    pub percent: u32,
    /// The time of the last change, by the proposer's clock.
    pub since_ms: i64,
}

/// The lifecycle state of a model version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ModelState {
    /// Trained, evaluated and registered; replicas fetch, verify and probe it.
    Validated,
    /// Enough replicas of every shard can answer with it.
    Staged,
    /// Answers use it.
    Live,
    /// Was live; parts are kept while it is the rollback target.
    Retired,
    /// Cannot be used.
    Failed,
}

/// A model version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RegisteredModel {
    /// Rises by one with each registered model.
    pub version: u64,
    pub state: ModelState,
    /// The job that made it.
    pub job: u64,
    pub settings: TrainSettings,
    /// The log positions at which the training data was cut.
    pub snapshot_positions: Vec<LogPosition>,
    /// The item rows, one part a virtual worker, sorted by slot range.
    pub parts: Vec<ModelPart>,
    /// Gramian, category means, settings: needed on every node.
    pub global: ModelPart,
    /// Held-out metrics (`recall@20`, ...) and counts.
    pub metrics: BTreeMap<String, f64>,
    /// The version that was live when it was registered.
    pub parent: Option<u64>,
    /// Registration time, by the proposer's clock.
    pub created_ms: i64,
    /// Replicas that have loaded, verified and probed this version.
    pub staged: BTreeSet<(ShardId, NodeId)>,
    /// Activate as soon as it is staged.
    pub activate: bool,
    /// The reason for [`ModelState::Failed`].
    pub error: Option<String>,
}

/// An immutable file, content-addressed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelPart {
    pub keyspace: Keyspace,
    pub slots: SlotRange,
    /// blake3 of the bytes.
    pub hash: [u8; 32],
    pub bytes: u64,
    /// Nodes that had it when it was registered.
    pub holders: Vec<NodeId>,
}

/// The lifecycle state of a training job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// Waits for the job before it, or for a driver.
    Queued,
    /// A node drives it.
    Running,
    /// Registered its model.
    Succeeded,
    /// Gave up; see `error`.
    Failed,
    /// Ended by command.
    Cancelled,
}

impl JobState {
    /// Nothing more will come of it. A job that failed once may be queued again, as another attempt.
    pub fn is_finished(self) -> bool {
        !matches!(self, JobState::Queued | JobState::Running)
    }
}

/// A training job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrainingJob {
    pub id: u64,
    pub state: JobState,
    pub settings: TrainSettings,
    /// Rises with each attempt; messages of an older epoch are dropped everywhere.
    pub epoch: u64,
    /// The node that drives the current attempt.
    pub driver: Option<NodeId>,
    /// Progress of the current attempt.
    pub progress: Option<JobProgress>,
    /// The error of the last failed attempt.
    pub error: Option<String>,
    /// The version it made.
    pub version: Option<u64>,
    /// Submission time, by the proposer's clock.
    pub created_ms: i64,
    /// The revision of the schema when it was queued: all of its attempts read events by that one.
    pub schema_revision: u64,
    /// The nodes on which the current attempt is short of processor time, with the percentage that it gets of what it wants.
    pub low_cpu_shares: BTreeMap<NodeId, u8>,
}

/// Progress of a running job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JobProgress {
    /// `load`, `train`, `evaluate`, `refit`, `publish`.
    pub phase: String,
    /// The epoch, from 1.
    pub epoch: u32,
    /// Total number of epochs.
    pub epochs: u32,
    /// The objective's value.
    pub loss: Option<f64>,
    /// Since the attempt began.
    pub seconds: f64,
    /// Bytes exchanged between nodes so far.
    pub bytes: u64,
}

/// A step of a job's course.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProgressSample {
    pub progress: JobProgress,
    /// Time spent waiting for the slowest host since the attempt began, summed over hosts.
    pub waited_seconds: f64,
    pub workers: u32,
}

impl ShardPlacement {
    /// Its replicas as they will be, and while a change is under way the one that comes too.
    pub fn all_replicas(&self) -> impl Iterator<Item = ReplicaPlacement> + '_ {
        self.replicas
            .iter()
            .copied()
            .chain(self.active_move.map(|change| change.new).filter(|new| !self.has_replica(new.id)))
    }

    /// Whether the node has one of these.
    pub fn is_on_node(&self, node: NodeId) -> bool {
        self.all_replicas().any(|replica| replica.node == node)
    }

    /// Whether the replica is one of those that the group counts, as far as is known.
    pub fn has_replica(&self, replica: ReplicaId) -> bool {
        self.replicas.iter().any(|known| known.id == replica)
    }

    /// The replicas once the change under way is done.
    pub fn target_replicas(&self) -> Vec<ReplicaPlacement> {
        let Some(change) = self.active_move.filter(|change| !change.is_cancelled) else { return self.replicas.clone() };
        let stay = self.replicas.iter().copied().filter(|replica| Some(replica.id) != change.old);
        stay.chain([change.new].into_iter().filter(|new| !self.has_replica(new.id))).collect()
    }
}

impl ClusterMetadata {
    /// The shard that owns `slot`.
    pub fn shard_for_slot(&self, keyspace: Keyspace, slot: Slot) -> Option<&ShardPlacement> {
        self.shards_in_keyspace(keyspace).find(|shard| shard.slots.contains(slot))
    }

    /// All shards of a keyspace, by index.
    pub fn shards_in_keyspace(&self, keyspace: Keyspace) -> impl Iterator<Item = &ShardPlacement> {
        let first = ShardId { keyspace, index: 0 };
        let last = ShardId { keyspace, index: u16::MAX };
        self.shards.range(first..=last).map(|(_, shard)| shard)
    }

    /// The schema of a revision, while it is the newest or a job needs it.
    pub fn schema_at_revision(&self, revision: u64) -> Option<&Arc<Schema>> {
        if self.schema.revision == revision { Some(&self.schema) } else { self.earlier_schemas.get(&revision) }
    }

    /// Explains what a job is waiting for. Returns `None` if it is over, runs unhindered or is about to start.
    pub fn waiting_reason(&self, job: &TrainingJob) -> Option<String> {
        if job.state.is_finished() {
            return None;
        }
        if !self.nodes.values().any(|node| node.is_alive) {
            return Some("the coordinators hear from no node; see `docent status`".to_owned());
        }
        if job.state == JobState::Running {
            let (node, percent) = job.low_cpu_shares.iter().min_by_key(|(_, percent)| **percent)?;
            return Some(format!(
                "the processors of node {node} are busy: training gets {percent} % of the time that it asks for \
                 (settings train.cpu_share_percent and train.niceness)"
            ));
        }
        let running = self.jobs.values().find(|other| other.state == JobState::Running);
        let earlier = self.jobs.range(..job.id).filter(|(_, other)| other.state == JobState::Queued).count();
        match (running, earlier, &job.error) {
            (Some(running), 0, _) => Some(format!("job {} is running, and one job runs at a time", running.id)),
            (Some(running), _, _) => {
                Some(format!("job {} is running, with {earlier} more ahead in the queue", running.id))
            }
            (None, _, Some(error)) => {
                Some(format!("attempt {} failed and the next starts shortly: {error}", job.epoch))
            }
            (None, 0, None) => None,
            (None, _, None) => Some(format!("{earlier} ahead in the queue, and one job runs at a time")),
        }
    }

    /// The live model.
    pub fn live_model(&self) -> Option<&RegisteredModel> {
        self.live.and_then(|live| self.models.get(&live.version))
    }

    /// The versions that answers use: the live one, and that of a split.
    pub fn serving_versions(&self) -> impl Iterator<Item = u64> + use<> {
        self.live.map(|live| live.version).into_iter().chain(self.split.map(|split| split.version))
    }

    /// A version's share of the users, if it takes part in a split.
    pub fn split_percent(&self, version: u64) -> Option<u32> {
        let (split, live) = (self.split?, self.live?);
        (version == split.version).then_some(split.percent).or((version == live.version).then_some(100 - split.percent))
    }

    /// A member of either kind.
    pub fn member(&self, id: NodeId) -> Option<&ClusterMember> {
        self.nodes.get(&id).or_else(|| self.coordinators.get(&id))
    }
}
