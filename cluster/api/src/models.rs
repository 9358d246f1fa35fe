//! Models: the registry of versions, and which one is live.

use crate::endpoint::Endpoint;
use crate::external_schemas;
use docent_types::metadata::{self, ModelState};
use docent_types::training::RawSettings;
use docent_types::{ErrorKind, Keyspace};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// All model versions that are kept.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListModelsResponse {
    /// Versions, in their order.
    pub models: Vec<Model>,
}

/// Model version produced by a training job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Model {
    /// Version; rises by one with each model.
    pub version: u64,
    /// Stage of its life.
    #[schema(value_type = external_schemas::ModelState)]
    pub state: ModelState,
    /// Id of the job that trained it.
    pub job: u64,
    /// Settings that it was trained with.
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// Measures, such as `ndcg@20`, and counts.
    pub metrics: BTreeMap<String, f64>,
    /// Milliseconds since 1970 when it was registered.
    pub created_ms: i64,
    /// Files with its rows, by slots.
    pub parts: Vec<ModelPart>,
    /// File with what belongs to no slot.
    pub global: ModelPart,
    /// Version that was live when it was registered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<u64>,
    /// Reason that automatic activation was withheld, for example that this version is worse than the live one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_back: Option<String>,
    /// Summary of the comparison with baselines and the live version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comparison: Option<String>,
    /// Share of the users that it gets during a split.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub split_percent: Option<u32>,
    /// Reason for the failure, if the version failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl From<metadata::RegisteredModel> for Model {
    fn from(model: metadata::RegisteredModel) -> Model {
        Model {
            version: model.version,
            state: model.state,
            job: model.job,
            parts: model.parts.iter().map(Into::into).collect(),
            global: (&model.global).into(),
            settings: (&model.settings).into(),
            metrics: model.metrics,
            created_ms: model.created_ms,
            parent: model.parent,
            held_back: None,
            comparison: None,
            split_percent: None,
            error: model.error,
        }
    }
}

/// File of a model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ModelPart {
    /// Keyspace of the part's rows.
    #[schema(value_type = external_schemas::Keyspace)]
    pub keyspace: Keyspace,
    /// First slot that the part covers.
    pub slot_first: u16,
    /// Slot after the last one.
    pub slot_end: u16,
    /// BLAKE3 hash of the file, 64 hexadecimal digits.
    pub hash: String,
    /// Length of the file in bytes.
    pub bytes: u64,
}

impl From<&metadata::ModelPart> for ModelPart {
    fn from(part: &metadata::ModelPart) -> ModelPart {
        ModelPart {
            keyspace: part.keyspace,
            slot_first: part.slots.first,
            slot_end: part.slots.end,
            hash: part.hash.iter().map(|byte| format!("{byte:02x}")).collect(),
            bytes: part.bytes,
        }
    }
}

/// The live version, after an activation or a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ActivateModelResponse {
    /// Live version.
    pub version: u64,
    /// Number of activations, rollbacks and changes of the split so far.
    pub epoch: u64,
    /// Version that was live before: the one that a rollback returns to.
    pub previous: Option<u64>,
    /// Versions up to this one do not become live by themselves any more.
    pub auto_activate_above: u64,
}

impl From<metadata::ModelActivation> for ActivateModelResponse {
    fn from(activation: metadata::ModelActivation) -> ActivateModelResponse {
        let metadata::ModelActivation { version, epoch, previous, auto_activate_above: settled } = activation;
        ActivateModelResponse { version, epoch, previous, auto_activate_above: settled }
    }
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/models", "get_models", "List the model versions")
            .json_response::<ListModelsResponse>("The versions"),
        Endpoint::post("/v1/models/{version}:activate", "activate_model", "Make a version live")
            .query::<bool>("force", "Activate even if it is worse than the live version. Default: false")
            .json_response::<ActivateModelResponse>("It is live, on all nodes at once")
            .error_response(ErrorKind::NotFound, "There is no such version")
            .error_response(ErrorKind::Conflict, "It is not staged yet, or worse than the live version"),
        Endpoint::post("/v1/models:rollback", "roll_back_model", "Roll back to the previous live version")
            .json_response::<ActivateModelResponse>("It is live, on all nodes at once")
            .error_response(ErrorKind::Conflict, "There is no previous version"),
    ]
}
