//! Models: the registry of versions, and which one is live.

use crate::endpoint::Endpoint;
use crate::foreign;
use docent_types::catalog::{self, ModelState};
use docent_types::training::GivenSettings;
use docent_types::{Keyspace, Kind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// All model versions that are kept.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Models {
    /// Versions, in their order.
    pub models: Vec<Model>,
}

/// Model version produced by a training job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Model {
    /// Version; rises by one with each model.
    pub version: u64,
    /// Stage of its life.
    #[schema(value_type = foreign::ModelState)]
    pub state: ModelState,
    /// Id of the job that trained it.
    pub job: u64,
    /// Settings that it was trained with.
    #[schema(value_type = foreign::Settings)]
    pub settings: GivenSettings,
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
    pub compared: Option<String>,
    /// Share of the users that it gets during a split.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub split_percent: Option<u32>,
    /// Reason for the failure, if the version failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl From<catalog::Model> for Model {
    fn from(model: catalog::Model) -> Model {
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
            compared: None,
            split_percent: None,
            error: model.error,
        }
    }
}

/// File of a model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ModelPart {
    /// Keyspace of the part's rows.
    #[schema(value_type = foreign::Keyspace)]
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

impl From<&catalog::ModelPart> for ModelPart {
    fn from(part: &catalog::ModelPart) -> ModelPart {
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
pub struct Activation {
    /// Live version.
    pub version: u64,
    /// Number of activations, rollbacks and changes of the split so far.
    pub epoch: u64,
    /// Version that was live before: the one that a rollback returns to.
    pub previous: Option<u64>,
    /// Versions up to this one do not become live by themselves any more.
    pub settled: u64,
}

impl From<catalog::Activation> for Activation {
    fn from(activation: catalog::Activation) -> Activation {
        let catalog::Activation { version, epoch, previous, settled } = activation;
        Activation { version, epoch, previous, settled }
    }
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/models", "get_models", "List the model versions").answers::<Models>("The versions"),
        Endpoint::post("/v1/models/{version}:activate", "activate_model", "Make a version live")
            .query::<bool>("force", "Activate even if it is worse than the live version. Default: false")
            .answers::<Activation>("It is live, on all nodes at once")
            .refuses(Kind::NotFound, "There is no such version")
            .refuses(Kind::Conflict, "It is not staged yet, or worse than the live version"),
        Endpoint::post("/v1/models:rollback", "roll_back_model", "Roll back to the previous live version")
            .answers::<Activation>("It is live, on all nodes at once")
            .refuses(Kind::Conflict, "There is no previous version"),
    ]
}
