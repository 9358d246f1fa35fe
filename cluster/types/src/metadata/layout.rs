//! The two encoded layouts of [`ClusterMetadata`], the only type whose fields were rearranged after release 0.1.0.
//!
//! It is encoded as a message with one of two fields: [`PackedMetadata`] as field 1 until the upgrade from that release
//! is finalized, and its own fields as the added field 2 afterwards. Adding a field needs no change here.

use super::{
    ClusterConfig, ClusterMember, ClusterMetadata, ModelActivation, ProgressSample, RegisteredModel, ShardPlacement,
    TrainingJob,
};
use crate::admission::MemberAdmission;
use crate::api_key::{ApiKey, ApiKeyId};
use crate::backup::schedule::BackupActivity;
use crate::codec::{FieldSince34, NUMBERED_FIELDS_FORMAT};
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
use std::mem::swap;
use std::sync::Arc;

/// The metadata as release 0.1.0 encodes it, without a collection. This struct never changes.
#[derive(Default, Serialize, Deserialize)]
pub struct PackedMetadata {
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
    backups: PackedBackupState,
}

/// Release 0.1.0 encodes the state of backups and that of the restore together.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename = "BackupState")]
struct PackedBackupState {
    restored_lineage: Vec<ClusterId>,
    list_writers: BTreeMap<NodeId, Option<String>>,
    list_written_for_purge: u64,
    is_restoring: bool,
    activity: BackupActivity,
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
        swap(&mut self.pending_deletions, &mut metadata.pending_deletions);
        swap(&mut self.api_keys, &mut metadata.api_keys);
        swap(&mut self.purges, &mut metadata.purges);
        swap(&mut self.backups.list_writers, &mut metadata.backups.list_writers);
        swap(&mut self.backups.list_written_for_purge, &mut metadata.backups.list_written_for_purge);
        swap(&mut self.backups.activity, &mut metadata.backups.activity);

        let collection = metadata.collections.default_collection_mut();
        swap(&mut self.jobs, &mut collection.jobs);
        swap(&mut self.progress_history, &mut collection.progress_history);
        swap(&mut self.last_experiment_id, &mut collection.last_experiment_id);
        swap(&mut self.backups.restored_lineage, &mut collection.restore.lineage);
        swap(&mut self.backups.is_restoring, &mut collection.restore.is_restoring);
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
        if self.format() < NUMBERED_FIELDS_FORMAT {
            let mut packed = PackedMetadata::default();
            let mut remainder = self.clone();
            packed.swap_fields(&mut remainder);
            // What remains is in a field that the packed layout lacks, and must not be dropped.
            if remainder == ClusterMetadata::default() {
                return (packed,).serialize(serializer);
            }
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
        let mut packed: PackedMetadata = fields.next_element()?.ok_or_else(|| Error::invalid_length(1, &self))?;
        let mut metadata = ClusterMetadata::default();
        packed.swap_fields(&mut metadata);
        Ok(metadata)
    }
}
