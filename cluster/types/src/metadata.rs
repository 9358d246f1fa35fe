//! Cluster state that the coordinators replicate and all members watch: members, shard map, model registry and jobs.
//!
//! This module holds only the data; `docent-coordinator` has the commands that change it. A watcher sees complete
//! states with an increasing [`ClusterMetadata::index`], and never goes back to a lower one.

mod layout;
mod lineage;
mod rollback_target;

pub use layout::PackedMetadata;
pub use lineage::{
    GENERATION_SHIFT, MAX_GENERATION, MetadataPosition, MetadataTimeline, REPLICA_ID_SHIFT, is_outdated_metadata_error,
    outdated_metadata_error,
};
pub use rollback_target::{reloading_error, reloading_version};

use crate::admission::MemberAdmission;
use crate::api_key::{ApiKey, ApiKeyId};
use crate::backup::ClusterBackupState;
use crate::codec::{FieldSince34, FieldSince36};
use crate::collection::{CollectionMap, CollectionState};
use crate::comparison::Comparison;
use crate::id::{ClusterId, NodeId, ReplicaId};
use crate::placement::{NodeState, PendingDeletion, ReplicaMove};
use crate::pseudonym::DataKeyFingerprint;
use crate::purge::PurgeState;
use crate::schema::Schema;
use crate::shard::{Keyspace, LogPosition, ShardId, Slot, SlotRange};
use crate::training::{AlgorithmSettings, TrainSettings};
use crate::upgrade::UpgradeState;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of jobs that may wait in one collection's queue.
pub const MAX_QUEUED_JOBS: usize = 100;

/// The coordinators' replicated state at one log index.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
// `layout` implements the traits, because the encoding wraps these fields in another message.
#[serde(remote = "Self")]
pub struct ClusterMetadata {
    /// The index of the last coordinator log entry that was applied to this state.
    pub index: u64,
    /// The cluster's fixed parameters, or `None` until it is bootstrapped.
    pub cluster: Option<ClusterConfig>,
    /// Names the data key that every node must have. The first node that joins sets it.
    pub data_key_fingerprint: Option<DataKeyFingerprint>,
    /// The cluster's format and the members' binaries.
    pub upgrade: UpgradeState,
    /// Coordinators, by id.
    pub coordinators: BTreeMap<NodeId, ClusterMember>,
    /// Nodes, by id.
    pub nodes: BTreeMap<NodeId, ClusterMember>,
    /// Who may join, and who may no longer connect.
    pub admission: MemberAdmission,
    /// The collections, each with its shards, schema, models and jobs.
    pub collections: CollectionMap,
    /// Replicas that have left their Raft group and that their nodes must still delete.
    pub pending_deletions: BTreeMap<ReplicaId, PendingDeletion>,
    /// The keys with which clients authenticate, including revoked and expired ones.
    pub api_keys: BTreeMap<ApiKeyId, Arc<ApiKey>>,
    /// The latest purge, and how far each replica is purged.
    pub purges: PurgeState,
    /// The schedule of backups, their outcomes, and the nodes that write the erasure lists.
    pub backups: ClusterBackupState,
    /// The latest timelines, oldest first.
    pub timelines: Vec<MetadataTimeline>,
    /// The rest of the coordinators' state, encoded. Nodes only store it, so that lost coordinators can be rebuilt.
    pub bookkeeping: Vec<u8>,
}

/// Parameters fixed at cluster creation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterConfig {
    /// The cluster's id, which every internal frame carries.
    pub id: ClusterId,
    /// The key of the slot hash; never changes.
    pub placement_key: [u8; 16],
    /// The number of user shards in the initial placement.
    pub user_shards: u16,
    /// The number of item shards in the initial placement.
    pub item_shards: u16,
    /// The number of replicas of each shard. A cluster with fewer nodes has one replica on each node.
    pub replication: u8,
    /// The initial placement happens when this many nodes have joined.
    pub expect_nodes: u16,
}

/// A coordinator or a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMember {
    /// The member's id, which is never reused.
    pub id: NodeId,
    /// The node's setting `name`. Apart from removed nodes, no two have the same. It is `None` for a coordinator.
    pub name: Option<String>,
    /// The address for traffic between members, as `host:port`.
    pub internal_addr: String,
    /// The address for clients. It is empty for a coordinator.
    pub query_addr: String,
    /// The failure zone. A shard's replicas are spread over zones.
    pub zone: String,
    /// Whether the coordinators' leader has recently received a heartbeat from the member.
    pub is_alive: bool,
    /// Determines whether the member may hold replicas; a coordinator is always active.
    pub state: NodeState,
    /// The machine that the member last reported. Members with the same one fail together.
    #[serde(default, with = "FieldSince36::<8>")]
    pub machine: Option<String>,
}

/// A shard's entry in the shard map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPlacement {
    pub id: ShardId,
    pub slots: SlotRange,
    /// The voters of the shard's Raft group.
    pub replicas: Vec<ReplicaPlacement>,
    /// The index, in the shard's own log, of the membership that `replicas` shows; 0 for the first placement.
    pub membership_index: u64,
    /// The replica move in progress, if any.
    pub active_move: Option<ReplicaMove>,
    /// Further replicas of an item shard, which serve queries and do not vote.
    #[serde(with = "FieldSince34::<6>")]
    pub serving_replicas: Vec<ReplicaPlacement>,
}

/// A replica of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaPlacement {
    /// The replica's id, which is never reused.
    pub id: ReplicaId,
    pub node: NodeId,
}

/// The record of which model version is live. Changing it takes one log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelActivation {
    /// The live version.
    pub version: u64,
    /// Increases with each activation and rollback, and when an experiment starts, stops an arm or ends.
    pub epoch: u64,
    /// The version that was live before; nodes keep it for rollback.
    pub previous: Option<u64>,
    /// Only versions above this one are activated automatically. The others already existed when an operator last chose
    /// a version.
    pub auto_activate_above: u64,
}

/// The lifecycle state of a model version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ModelState {
    /// The version is trained, evaluated and registered. Replicas are downloading, verifying and testing it.
    Validated,
    /// Enough replicas of every shard have loaded it, so it can be activated. An unloaded rollback target also has this
    /// state from the moment at which an operator asks for it.
    Staged,
    /// The version serves queries.
    Live,
    /// The version was live earlier. Its parts are kept while it is the rollback target.
    Retired,
    /// The version could not be staged and can never become live.
    Failed,
}

/// A model version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RegisteredModel {
    /// Increases by one with each registered model.
    pub version: u64,
    pub state: ModelState,
    /// The job that trained the model, or 0 if it was restored from a backup.
    pub job: u64,
    pub settings: TrainSettings,
    /// See [`TrainingJob::requested_algorithm`]. The full run that replaces this version uses it.
    pub requested_algorithm: Option<AlgorithmSettings>,
    /// The schema revision with which its job interpreted events.
    pub schema_revision: u64,
    /// The anonymity threshold of that revision. At least this many users share each item pair that the version counts.
    pub anonymity_threshold: u32,
    /// The product attribute of that revision. If there is one, the version knows products and not their variants.
    pub product_attribute: Option<String>,
    /// The time at which the last job that trained from scratch was queued, among this version's and those of its
    /// ancestors. The version holds nothing of the data that was erased before then.
    pub full_run_ms: i64,
    /// The log positions of the training snapshot.
    pub snapshot_positions: Vec<LogPosition>,
    /// The item rows, in one part per virtual worker, sorted by slot range.
    pub parts: Vec<ModelPart>,
    /// The part that every node needs: the Gramian, category means and settings.
    pub global: ModelPart,
    /// Held-out metrics (`recall@20`, ...), counts, and the job's [choices](Self::choices).
    pub metrics: crate::job_choices::VersionMetrics,
    /// The version that was live when it was registered. The one that it continues from is its setting `warm_from`.
    pub parent: Option<u64>,
    /// Registration time, by the proposer's clock.
    pub created_ms: i64,
    /// Replicas that have loaded, verified and probed this version.
    pub staged: BTreeSet<(ShardId, NodeId)>,
    /// Whether to activate the version as soon as it is staged.
    pub activate: bool,
    /// The reason for [`ModelState::Failed`].
    pub error: Option<String>,
    /// Whether a schedule queued its job.
    #[serde(with = "FieldSince34::<19>")]
    pub is_scheduled: bool,
    /// The text encoder of its job's schema.
    #[serde(with = "FieldSince36::<20>")]
    pub text_encoder: Option<crate::text_encoder::EncoderId>,
}

/// An immutable, content-addressed file that holds a part of a model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelPart {
    pub keyspace: Keyspace,
    pub slots: SlotRange,
    /// The BLAKE3 hash of the file.
    pub hash: [u8; 32],
    pub bytes: u64,
    /// The nodes that had the file when the model was registered.
    pub holders: Vec<NodeId>,
}

/// The lifecycle state of a training job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// The job is waiting for an earlier job to finish, or for a node to run it.
    Queued,
    /// A node is driving the job.
    Running,
    /// The job has registered its model.
    Succeeded,
    /// The job failed and will not be retried. [`TrainingJob::error`] has the reason.
    Failed,
    /// An operator cancelled the job.
    Cancelled,
}

impl JobState {
    /// Returns true if the state is final. A job that is retried after a failed attempt is queued, not finished.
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
    /// The algorithm as requested, if the job has since derived settings from the data or taken over its parent's.
    pub requested_algorithm: Option<AlgorithmSettings>,
    /// Why the job trains from scratch although its settings ask to continue from an earlier version.
    pub full_run_reason: Option<String>,
    /// The number of the current attempt. All members drop messages from earlier attempts.
    pub epoch: u64,
    /// The node that drives the current attempt.
    pub driver: Option<NodeId>,
    /// Progress of the current attempt.
    pub progress: Option<JobProgress>,
    /// The error of the last failed attempt.
    pub error: Option<String>,
    /// The model version that the job produced.
    pub version: Option<u64>,
    /// Submission time, by the proposer's clock.
    pub created_ms: i64,
    /// The schema revision when the job was queued. All its attempts interpret events with that revision.
    pub schema_revision: u64,
    /// The nodes on which the current attempt is short of CPU time, each with the CPU time that training gets there, as
    /// a percentage of what it could use.
    pub low_cpu_shares: BTreeMap<NodeId, u8>,
    /// Whether the cluster has queued the job because the collection has no schedule.
    #[serde(with = "FieldSince34::<14>")]
    pub is_daily: bool,
    /// What the job compares, if it produces no version. `settings` are then those of the candidate that it trains.
    #[serde(with = "FieldSince36::<15>")]
    pub comparison: Option<Box<Comparison>>,
}

impl TrainingJob {
    /// Returns true if the job only measures something, and so gives way to all others.
    pub fn is_trial(&self) -> bool {
        self.comparison.is_some() || !(self.settings.activate || self.settings.refit)
    }

    /// Returns the key by which a collection's queued jobs are started.
    pub fn queue_position(&self) -> (bool, u64) {
        (self.is_trial(), self.id)
    }
}

/// Progress of a running job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JobProgress {
    /// The phase, such as `load`, `train`, `evaluate` or `publish`.
    pub phase: String,
    /// The number of the current step, counted from 1. It never decreases within an attempt.
    pub step: u32,
    /// The number of steps in the job.
    pub steps: u32,
    /// The step in words, such as "counting item pairs". The wording may change between releases.
    pub activity: String,
    /// The estimated share of the job's work that is done, from 0 to 1. It never decreases within an attempt.
    pub share: f64,
    /// The estimated time until the job has finished, without the staging of its version. `None` while `share` is 0.
    pub remaining_seconds: Option<f64>,
    /// The current epoch, counted from 1.
    pub epoch: u32,
    /// Total number of epochs.
    pub epochs: u32,
    /// The value of the training loss, if the algorithm reports one.
    pub loss: Option<f64>,
    /// The time since the attempt started.
    pub seconds: f64,
    /// Bytes exchanged between nodes so far.
    pub bytes: u64,
}

/// One entry of a job's progress history.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProgressSample {
    pub progress: JobProgress,
    /// The time spent waiting for the slowest worker since the attempt started, summed over all workers.
    pub waited_seconds: f64,
    pub workers: u32,
}

impl ShardPlacement {
    /// Returns the voters, the replica that a move in progress is adding, and the serving replicas.
    pub fn all_replicas(&self) -> impl Iterator<Item = ReplicaPlacement> + '_ {
        self.voters_and_move_target().chain(self.serving_replicas.iter().copied())
    }

    /// Returns the voters, and the replica that a move in progress is adding.
    pub fn voters_and_move_target(&self) -> impl Iterator<Item = ReplicaPlacement> + '_ {
        let incoming = self.active_move.map(|active_move| active_move.new).filter(|new| !self.has_replica(new.id));
        self.replicas.iter().copied().chain(incoming)
    }

    /// Returns true if the node hosts one of [`ShardPlacement::all_replicas`].
    pub fn is_on_node(&self, node: NodeId) -> bool {
        self.all_replicas().any(|replica| replica.node == node)
    }

    /// Returns the serving replica on a node, if it has one.
    pub fn serving_replica_on(&self, node: NodeId) -> Option<ReplicaPlacement> {
        self.serving_replicas.iter().copied().find(|replica| replica.node == node)
    }

    /// Returns the nodes that a read within a serving group may ask: those with a replica in `group`, and then the other
    /// voters. Their number does not grow with the cluster.
    pub fn nodes_to_read_from(&self, group: &[NodeId]) -> Vec<NodeId> {
        let serving = self.serving_replicas.iter().filter(|replica| group.contains(&replica.node));
        let mut nodes: Vec<NodeId> = serving.chain(&self.replicas).map(|replica| replica.node).collect();
        nodes.sort_by_key(|node| !group.contains(node));
        nodes
    }

    /// Returns true if the replica is a voter in the last reported membership of the shard's Raft group.
    pub fn has_replica(&self, replica: ReplicaId) -> bool {
        self.replicas.iter().any(|member| member.id == replica)
    }

    /// Returns the replicas that the shard will have when the move in progress, if any, has finished.
    pub fn target_replicas(&self) -> Vec<ReplicaPlacement> {
        let mut replicas = self.replicas.clone();
        if let Some(active_move) = self.active_move
            && !active_move.is_cancelled
        {
            replicas.retain(|replica| Some(replica.id) != active_move.old);
            if !self.has_replica(active_move.new.id) {
                replicas.push(active_move.new);
            }
        }
        replicas
    }
}

impl CollectionState {
    /// Returns the shard that owns `slot`, or `None` before the initial placement.
    pub fn shard_for_slot(&self, keyspace: Keyspace, slot: Slot) -> Option<&ShardPlacement> {
        self.shards_in_keyspace(keyspace).find(|shard| shard.slots.contains(slot))
    }

    /// Returns all shards of a keyspace in order of their index.
    pub fn shards_in_keyspace(&self, keyspace: Keyspace) -> impl Iterator<Item = &ShardPlacement> {
        let first = ShardId { collection: self.id, keyspace, index: 0 };
        let last = ShardId { collection: self.id, keyspace, index: u16::MAX };
        self.shards.range(first..=last).map(|(_, shard)| shard)
    }

    /// Returns the nodes among which `node` reads items: itself and its serving group.
    ///
    /// A node that belongs to no group uses one whose nodes are all alive, in its own zone if possible. `salt` chooses
    /// among equally good ones.
    pub fn serving_group_for(&self, cluster: &ClusterMetadata, node: NodeId, salt: u64) -> Vec<NodeId> {
        if let Some(own_group) = self.serving_groups.iter().find(|group| group.contains(&node)) {
            return own_group.clone();
        }
        let zone_of = |node: NodeId| cluster.nodes.get(&node).map(|member| &member.zone);
        let rank = |group: &[NodeId]| {
            let has_dead_node = group.iter().any(|member| !cluster.is_node_alive(*member));
            let leaves_zone = group.iter().any(|member| zone_of(*member) != zone_of(node));
            (has_dead_node, leaves_zone)
        };
        let mut nodes = vec![node];
        if let Some(best_rank) = self.serving_groups.iter().map(|group| rank(group)).min() {
            let best_groups: Vec<_> = self.serving_groups.iter().filter(|group| rank(group) == best_rank).collect();
            nodes.extend(best_groups[salt as usize % best_groups.len()]);
        }
        nodes
    }

    /// Returns the schema with this revision, if it is the current one or a job still needs it.
    pub fn schema_at_revision(&self, revision: u64) -> Option<&Arc<Schema>> {
        if self.schema.revision == revision { Some(&self.schema) } else { self.earlier_schemas.get(&revision) }
    }

    /// Explains what a job is waiting for. Returns `None` if it is finished, running normally or about to start. The
    /// text names no other collection, and none of their jobs.
    pub fn waiting_reason(&self, cluster: &ClusterMetadata, job: &TrainingJob) -> Option<String> {
        if job.state.is_finished() {
            return None;
        }
        if !cluster.nodes.values().any(|node| node.is_alive) {
            return Some("no node is up; see `docent status`".to_owned());
        }
        if let Some(version) = self.version_awaited_by(job) {
            return Some(format!("it continues from version {version}, which is not live yet"));
        }
        if job.state == JobState::Running {
            let (node, percent) = job.low_cpu_shares.iter().min_by_key(|(_, percent)| **percent)?;
            let name = cluster.nodes.get(node).and_then(|member| member.name.clone());
            let name = name.unwrap_or_else(|| format!("node {node}"));
            return Some(format!(
                "the processors of {name} are busy: training gets {percent} % of the CPU time that it needs \
                 (settings train.cpu_share_percent and train.niceness)"
            ));
        }
        let running = self.jobs.values().find(|other| other.state == JobState::Running);
        if running.is_none()
            && let Some(shard) = self.shard_splits.keys().next()
        {
            return Some(format!("shard {shard} is being split, and jobs wait for splits; see `docent shards list`"));
        }
        if running.is_none() && cluster.has_nodes_of_different_formats() {
            return Some(
                "the nodes are being upgraded, and jobs wait for that; see `docent upgrade status`".to_owned(),
            );
        }
        if running.is_none() && cluster.jobs().any(|(_, other)| other.state == JobState::Running) {
            return Some("it is waiting for its turn, because the cluster runs one job at a time".to_owned());
        }
        let queued = self.jobs.values().filter(|other| other.state == JobState::Queued);
        let earlier = queued.filter(|other| other.queue_position() < job.queue_position()).count();
        match (running, earlier, &job.error) {
            (Some(running), 0, _) => Some(format!("job {} is running, and one job runs at a time", running.id)),
            (Some(running), _, _) => {
                Some(format!("job {} is running, with {earlier} more ahead of this one in the queue", running.id))
            }
            (None, _, Some(error)) => {
                Some(format!("attempt {} failed and the next starts shortly: {error}", job.epoch))
            }
            (None, 0, None) => None,
            (None, _, None) => {
                Some(format!("the queue has {earlier} more ahead of this job, and one job runs at a time"))
            }
        }
    }

    /// Returns true if [`MAX_QUEUED_JOBS`] jobs are waiting.
    pub fn is_job_queue_full(&self) -> bool {
        self.jobs.values().filter(|job| job.state == JobState::Queued).count() >= MAX_QUEUED_JOBS
    }

    /// Returns the live model.
    pub fn live_model(&self) -> Option<&RegisteredModel> {
        self.live.and_then(|live| self.models.get(&live.version))
    }

    /// Returns the versions that serve queries: the live one, and those of the experiments' arms.
    pub fn serving_versions(&self) -> impl Iterator<Item = u64> + use<> {
        let mut versions: BTreeSet<u64> = self.serving_arms().filter_map(|arm| arm.version).collect();
        versions.extend(self.live.map(|live| live.version));
        versions.into_iter()
    }
}

impl ClusterMetadata {
    /// Returns the shards in the shard maps of all collections, including dropped ones, in order of their ids.
    pub fn shards(&self) -> impl Iterator<Item = &ShardPlacement> + Clone {
        self.collections.iter().flat_map(|collection| collection.shards.values())
    }

    /// Returns a shard's entry in the shard map of its collection.
    pub fn shard(&self, id: ShardId) -> Option<&ShardPlacement> {
        self.collections.get(id.collection)?.shards.get(&id)
    }

    /// Returns the jobs of all collections, ordered by collection and then by id.
    pub fn jobs(&self) -> impl Iterator<Item = (&Arc<CollectionState>, &TrainingJob)> + Clone {
        self.collections.iter().flat_map(|collection| collection.jobs.values().map(move |job| (collection, job)))
    }

    /// Finds a job in any collection.
    pub fn job(&self, id: u64) -> Option<(&Arc<CollectionState>, &TrainingJob)> {
        self.collections.iter().find_map(|collection| Some((collection, collection.jobs.get(&id)?)))
    }

    /// Returns a copy of what concerns the whole cluster, whose only collection is an empty default one.
    pub fn without_collections(&self) -> ClusterMetadata {
        ClusterMetadata { collections: CollectionMap::default(), ..self.clone() }
    }

    /// Returns true if two states differ in more than their indexes and their collections.
    pub fn differs_outside_collections(&self, other: &ClusterMetadata) -> bool {
        ClusterMetadata { index: other.index, ..self.without_collections() } != other.without_collections()
    }

    /// Returns true if the node exists and the coordinators have not marked it as down.
    pub fn is_node_alive(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|member| member.is_alive)
    }

    /// Returns the node or coordinator with this id.
    pub fn member(&self, id: NodeId) -> Option<&ClusterMember> {
        self.nodes.get(&id).or_else(|| self.coordinators.get(&id))
    }
}
