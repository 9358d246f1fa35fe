//! The *serving state* of a backup: the models, experiments and API keys with which a restored cluster responds as the
//! original did. See `docs/design/storage.md#backups`.

use crate::api_key::{ApiKey, ApiKeyId, ApiKeyState};
use crate::codec::FieldSince35;
use crate::collection::CollectionState;
use crate::experiment::{ExperimentId, ExperimentState};
use crate::metadata::{ClusterMetadata, ModelState, RegisteredModel};
use crate::schema::Schema;
use crate::text_encoder::{EncoderId, TextEncoder};
use serde::{Deserialize, Serialize};

/// The [`RegisteredModel::job`] of a version that was restored from a backup. The ids of jobs start at 1.
pub const RESTORED_MODEL_JOB: u64 = 0;

/// One record of the serving state. A restore applies the text encoders and then the other records in the order of
/// these variants, one log entry each.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ServingRecord {
    /// The live version, or that of an experiment's arm.
    Model {
        model: Box<RegisteredModel>,
        /// The schema with which it was trained, if the cluster still had that revision.
        schema: Option<Box<Schema>>,
    },
    /// A running or ended experiment, with its results.
    Experiment(Box<ExperimentState>),
    /// Makes the live version live again, which completes the restore.
    Activation {
        live_version: Option<u64>,
        /// The highest version so far. The restored cluster continues after it.
        last_version: u64,
        last_experiment_id: ExperimentId,
        /// Whether a rollback chose the live version, so that the daily job must not replace it.
        #[serde(with = "FieldSince35::<4>")]
        is_rolled_back: bool,
    },
    /// A key that was active.
    ApiKey(Box<ApiKey>),
    /// The encoders of the schema and of the versions in the backup. Since format 36.
    TextEncoders { current: Option<EncoderId>, encoders: Vec<TextEncoder> },
}

impl RegisteredModel {
    /// Returns true if the version came from a backup, and not from a job of this cluster.
    pub fn is_restored(&self) -> bool {
        self.job == RESTORED_MODEL_JOB
    }
}

impl CollectionState {
    /// Returns the serving state at `now_ms`, in the order in which it must be restored.
    pub fn serving_records(&self, cluster: &ClusterMetadata, now_ms: i64) -> Vec<ServingRecord> {
        let mut records = Vec::new();
        if self.text_encoders.is_some() {
            let current = self.schema.text_encoder;
            let of_versions = self.serving_versions().filter_map(|version| self.models.get(&version)?.text_encoder);
            let encoders = self.distinct_encoders(current.into_iter().chain(of_versions));
            records.push(ServingRecord::TextEncoders { current, encoders: encoders.into_iter().cloned().collect() });
        }
        for model in self.serving_versions().filter_map(|version| self.models.get(&version)) {
            let schema = self.schema_at_revision(model.schema_revision).map(|schema| Box::new(Schema::clone(schema)));
            records.push(ServingRecord::Model { model: Box::new(model.clone()), schema });
        }
        for experiment in self.experiments.values() {
            records.push(ServingRecord::Experiment(Box::new(ExperimentState::clone(experiment))));
        }
        records.push(ServingRecord::Activation {
            live_version: self.live.map(|live| live.version),
            last_version: self.models.keys().next_back().copied().unwrap_or(0),
            last_experiment_id: self.last_experiment_id,
            is_rolled_back: self.is_rolled_back(),
        });
        // The cluster's keys are backed up with the default collection.
        for key in cluster.api_keys.values().filter(|key| key.collection.unwrap_or_default() == self.id) {
            // Each cluster derives the bootstrap key from its own secret.
            if key.id != ApiKeyId::BOOTSTRAP && key.state(now_ms) == ApiKeyState::Active {
                records.push(ServingRecord::ApiKey(Box::new(ApiKey::clone(key))));
            }
        }
        records
    }

    /// Returns true from the start of a restore until its last step, unless a version has gone live by other means.
    /// Meanwhile, nodes keep all model parts, and no restored version is retired.
    pub fn is_restore_pending(&self) -> bool {
        self.restore.is_restoring && self.live.is_none()
    }

    /// Returns a restored version that the nodes are still loading, if there is one.
    pub fn loading_restored_model(&self) -> Option<&RegisteredModel> {
        self.models.values().find(|model| model.is_restored() && model.state == ModelState::Validated)
    }
}
