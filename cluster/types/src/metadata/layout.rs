//! The encoded layout of [`ClusterMetadata`].

use super::{
    ClusterConfig, ClusterMember, ClusterMetadata, ModelActivation, ProgressSample, RegisteredModel, ShardPlacement,
    TrainingJob,
};
use crate::admission::MemberAdmission;
use crate::api_key::{ApiKey, ApiKeyId};
use crate::backup::BackupState;
use crate::experiment::{ExperimentId, ExperimentState};
use crate::id::{NodeId, ReplicaId};
use crate::import::ImportEntry;
use crate::placement::PendingDeletion;
use crate::pseudonym::DataKeyFingerprint;
use crate::purge::PurgeState;
use crate::rules::Scenario;
use crate::schedule::ScheduleState;
use crate::schema::Schema;
use crate::shard::{ShardId, SlotRange};
use crate::split::ShardSplit;
use crate::study::StudyState;
use crate::upgrade::UpgradeState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::mem::swap;
use std::sync::Arc;

/// The metadata as release 0.1.0 encodes it, without a collection. This struct never changes.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename = "ClusterMetadata")]
pub(super) struct PackedMetadata {
    index: u64,
    cluster: Option<ClusterConfig>,
    data_key_fingerprint: Option<DataKeyFingerprint>,
    upgrade: UpgradeState,
    /// Always empty: no release has used it.
    extensions: BTreeMap<String, Vec<u8>>,
    coordinators: BTreeMap<NodeId, ClusterMember>,
    nodes: BTreeMap<NodeId, ClusterMember>,
    admission: MemberAdmission,
    shards: BTreeMap<ShardId, ShardPlacement>,
    models: BTreeMap<u64, RegisteredModel>,
    live: Option<ModelActivation>,
    jobs: BTreeMap<u64, TrainingJob>,
    pending_deletions: BTreeMap<ReplicaId, PendingDeletion>,
    schedules: BTreeMap<String, ScheduleState>,
    studies: BTreeMap<String, StudyState>,
    progress_history: BTreeMap<u64, Vec<ProgressSample>>,
    imports: BTreeMap<u32, ImportEntry>,
    schema: Arc<Schema>,
    earlier_schemas: BTreeMap<u64, Arc<Schema>>,
    scenarios: BTreeMap<String, Arc<Scenario>>,
    api_keys: BTreeMap<ApiKeyId, Arc<ApiKey>>,
    experiments: BTreeMap<String, Arc<ExperimentState>>,
    last_experiment_id: ExperimentId,
    shard_splits: BTreeMap<ShardId, ShardSplit>,
    retired_shards: BTreeMap<ShardId, SlotRange>,
    purges: PurgeState,
    backups: BackupState,
}

impl PackedMetadata {
    /// Exchanges all the fields that both types have, which converts in either direction.
    fn swap_fields(&mut self, metadata: &mut ClusterMetadata) {
        swap(&mut self.index, &mut metadata.index);
        swap(&mut self.cluster, &mut metadata.cluster);
        swap(&mut self.data_key_fingerprint, &mut metadata.data_key_fingerprint);
        swap(&mut self.upgrade, &mut metadata.upgrade);
        swap(&mut self.coordinators, &mut metadata.coordinators);
        swap(&mut self.nodes, &mut metadata.nodes);
        swap(&mut self.admission, &mut metadata.admission);
        swap(&mut self.jobs, &mut metadata.jobs);
        swap(&mut self.pending_deletions, &mut metadata.pending_deletions);
        swap(&mut self.progress_history, &mut metadata.progress_history);
        swap(&mut self.api_keys, &mut metadata.api_keys);
        swap(&mut self.last_experiment_id, &mut metadata.last_experiment_id);
        swap(&mut self.purges, &mut metadata.purges);
        swap(&mut self.backups, &mut metadata.backups);

        let collection = &mut metadata.collection;
        swap(&mut self.shards, &mut collection.shards);
        swap(&mut self.shard_splits, &mut collection.shard_splits);
        swap(&mut self.retired_shards, &mut collection.retired_shards);
        swap(&mut self.schema, &mut collection.schema);
        swap(&mut self.earlier_schemas, &mut collection.earlier_schemas);
        swap(&mut self.imports, &mut collection.imports);
        swap(&mut self.models, &mut collection.models);
        swap(&mut self.live, &mut collection.live);
        swap(&mut self.schedules, &mut collection.schedules);
        swap(&mut self.studies, &mut collection.studies);
        swap(&mut self.scenarios, &mut collection.scenarios);
        swap(&mut self.experiments, &mut collection.experiments);
    }
}

impl From<PackedMetadata> for ClusterMetadata {
    fn from(mut packed: PackedMetadata) -> ClusterMetadata {
        let mut metadata = ClusterMetadata::default();
        packed.swap_fields(&mut metadata);
        metadata
    }
}

impl From<ClusterMetadata> for PackedMetadata {
    fn from(mut metadata: ClusterMetadata) -> PackedMetadata {
        let mut packed = PackedMetadata::default();
        packed.swap_fields(&mut metadata);
        packed
    }
}
