//! The two encoded layouts of [`ClusterMetadata`], the only type whose fields were rearranged after release 0.1.0.
//!
//! It is encoded as a message with one of two fields: that release wrote [`PackedMetadata`] as field 1, and later ones
//! write its own fields as the added field 2. Adding a field needs no change here.

use super::{
    ClusterConfig, ClusterMember, ClusterMetadata, ModelActivation, ProgressSample, RegisteredModel, ShardPlacement,
    TrainingJob,
};
use crate::admission::MemberAdmission;
use crate::api_key::{ApiKey, ApiKeyId};
use crate::backup::schedule::BackupActivity;
use crate::codec::FieldSince34;
use crate::experiment::{ExperimentId, ExperimentState};
use crate::id::{ClusterId, NodeId, ReplicaId};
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
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The metadata as release 0.1.0 encodes it, without a collection. This struct never changes.
#[derive(Deserialize)]
pub struct PackedMetadata {
    index: u64,
    cluster: Option<ClusterConfig>,
    data_key_fingerprint: Option<DataKeyFingerprint>,
    upgrade: UpgradeState,
    /// Always empty: no release has used it.
    #[serde(rename = "extensions")]
    _extensions: BTreeMap<String, Vec<u8>>,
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
    backups: PackedBackupState,
}

/// Release 0.1.0 encodes the state of backups and that of the restore together.
#[derive(Deserialize)]
#[serde(rename = "BackupState")]
struct PackedBackupState {
    restored_lineage: Vec<ClusterId>,
    list_writers: BTreeMap<NodeId, Option<String>>,
    list_written_for_purge: u64,
    is_restoring: bool,
    activity: BackupActivity,
}

impl PackedMetadata {
    fn into_metadata(self) -> ClusterMetadata {
        let mut metadata = ClusterMetadata {
            index: self.index,
            cluster: self.cluster,
            data_key_fingerprint: self.data_key_fingerprint,
            upgrade: self.upgrade,
            coordinators: self.coordinators,
            nodes: self.nodes,
            admission: self.admission,
            pending_deletions: self.pending_deletions,
            api_keys: self.api_keys,
            purges: self.purges,
            ..ClusterMetadata::default()
        };
        metadata.backups.list_writers = self.backups.list_writers;
        metadata.backups.list_written_for_purge = self.backups.list_written_for_purge;
        metadata.backups.activity = self.backups.activity;

        let collection = metadata.collections.default_collection_mut();
        collection.jobs = self.jobs;
        collection.progress_history = self.progress_history;
        collection.last_experiment_id = self.last_experiment_id;
        collection.restore.lineage = self.backups.restored_lineage;
        collection.restore.is_restoring = self.backups.is_restoring;
        collection.shards = self.shards;
        collection.shard_splits = self.shard_splits;
        collection.retired_shards = self.retired_shards;
        collection.schema = self.schema;
        collection.earlier_schemas = self.earlier_schemas;
        collection.imports = self.imports;
        collection.models = self.models;
        collection.live = self.live;
        collection.schedules = self.schedules;
        collection.studies = self.studies;
        collection.scenarios = self.scenarios;
        collection.experiments = self.experiments;
        metadata
    }
}

/// The metadata with its fields as they are declared.
#[derive(PartialEq)]
struct DeclaredLayout<'a>(Cow<'a, ClusterMetadata>);

// These two call the inherent functions that `#[serde(remote = "Self")]` derives, and not those of the traits.
impl Serialize for DeclaredLayout<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        ClusterMetadata::serialize(&self.0, serializer)
    }
}

impl<'de> Deserialize<'de> for DeclaredLayout<'_> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(DeclaredLayout(Cow::Owned(ClusterMetadata::deserialize(deserializer)?)))
    }
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct DeclaredLayoutField<'a>(#[serde(with = "FieldSince34::<2>")] Option<DeclaredLayout<'a>>);

impl Serialize for ClusterMetadata {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let declared = DeclaredLayout(Cow::Borrowed(self));
        if serializer.is_human_readable() {
            return declared.serialize(serializer);
        }
        (DeclaredLayoutField(Some(declared)),).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ClusterMetadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ClusterMetadata, D::Error> {
        if deserializer.is_human_readable() {
            return Ok(DeclaredLayout::deserialize(deserializer)?.0.into_owned());
        }
        deserializer.deserialize_tuple(2, EitherLayoutVisitor)
    }
}

struct EitherLayoutVisitor;

impl<'de> Visitor<'de> for EitherLayoutVisitor {
    type Value = ClusterMetadata;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("cluster metadata")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<ClusterMetadata, A::Error> {
        if let Some(DeclaredLayoutField(Some(declared))) = fields.next_element()? {
            return Ok(declared.0.into_owned());
        }
        let packed: PackedMetadata = fields.next_element()?.ok_or_else(|| Error::invalid_length(1, &self))?;
        Ok(packed.into_metadata())
    }
}
