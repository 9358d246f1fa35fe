//! The encoded layout of [`ClusterMetadata`].
//!
//! It is a message whose added field 2 holds the metadata's own fields, so it is never packed. Field 1 held the metadata
//! of format 33, which is not read. Adding a field needs no change here.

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
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The retired field 1. Only the test of the released layouts uses it.
#[allow(dead_code, reason = "it only describes a layout")]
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

/// The released layout encodes the state of backups and that of the restore together.
#[derive(Deserialize)]
#[serde(rename = "BackupState")]
#[allow(dead_code, reason = "it only describes a layout")]
struct PackedBackupState {
    restored_lineage: Vec<ClusterId>,
    list_writers: BTreeMap<NodeId, Option<String>>,
    list_written_for_purge: u64,
    is_restoring: bool,
    activity: BackupActivity,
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
        let (DeclaredLayoutField(declared),) = <(DeclaredLayoutField<'_>,)>::deserialize(deserializer)?;
        match declared {
            Some(declared) => Ok(declared.0.into_owned()),
            None => Err(D::Error::missing_field("metadata")),
        }
    }
}
