//! Model versions and their activation.

use crate::external_schemas;
use crate::model_uploads::ModelImport;
use docent_types::Keyspace;
use docent_types::job_choices::JobChoices;
use docent_types::list_kind::ListKind;
use docent_types::metadata::{self, ModelState};
use docent_types::quality::COMPARISON_METRIC;
use docent_types::quality::baselines::{BaselineComparison, BaselineScore};
use docent_types::quality::headline::{BaselineVerdict, QualityHeadline};
use docent_types::quality::lists::ListReport;
use docent_types::quality::sequence::SequenceStatus;
use docent_types::training::RawSettings;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The model versions that the cluster retains.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListModelsResponse {
    /// Models, ordered by version.
    pub models: Vec<Model>,
}

/// A model version that a training job produced.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Model {
    /// Version number, which increases by one with each model.
    pub version: u64,
    /// Lifecycle stage.
    #[schema(value_type = external_schemas::ModelState)]
    pub state: ModelState,
    /// True for the version that was live before, to which a rollback returns.
    #[serde(default)]
    pub is_rollback_target: bool,
    /// Id of the job that trained it.
    pub job: u64,
    /// Settings that it was trained with.
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// The imported item vectors that it uses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub imported_vectors: Option<ModelImport>,
    /// The imported ranker that it uses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub imported_ranker: Option<ModelImport>,
    /// Quality metrics, such as `ndcg@20`, and dataset counts.
    pub metrics: BTreeMap<String, f64>,
    #[serde(default)]
    pub choices: ModelChoices,
    /// The main quality figure beside its baselines. Absent if nothing was held out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quality: Option<ModelQuality>,
    /// The figure of each kind of list that jobs measure, or the reason why this version has none.
    #[serde(default)]
    pub lists: Vec<ListQuality>,
    /// Time at which it was registered, in milliseconds since 1970.
    pub created_ms: i64,
    /// Files with the user and item rows, by slot range.
    pub parts: Vec<ModelPart>,
    /// File with the parameters that all shards share.
    pub global: ModelPart,
    /// Version that was live when it was registered. The version that it continues from is `warm_from` in `settings`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<u64>,
    /// Reason that automatic activation was withheld, for example that this version is worse than the live one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_back: Option<String>,
    /// Summary of the comparison with baselines and the live version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comparison: Option<String>,
    /// Reason for the failure, if the version failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl From<metadata::RegisteredModel> for Model {
    fn from(model: metadata::RegisteredModel) -> Model {
        Model {
            version: model.version,
            state: model.state,
            is_rollback_target: false,
            job: model.job,
            parts: model.parts.iter().map(Into::into).collect(),
            global: (&model.global).into(),
            settings: (&model.settings).into(),
            quality: ModelQuality::from_metrics(&model.metrics, model.is_incremental()),
            lists: ListQuality::from_metrics(&model.metrics, model.is_incremental()),
            choices: ModelChoices::new(model.choices(), Vec::new()),
            metrics: model.metrics.into(),
            created_ms: model.created_ms,
            parent: model.parent,
            held_back: None,
            comparison: None,
            error: model.error,
            imported_vectors: model.settings.imports.vectors.map(Into::into),
            imported_ranker: model.settings.imports.ranker.map(Into::into),
        }
    }
}

/// What a version's job has decided from the data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ModelChoices {
    /// The event types at which its lists aim, among those that its job found recently.
    pub goal_event_types: Vec<String>,
    /// Postage, fees and the like, which lists leave out unless the schema's `ancillary_items` says otherwise.
    pub ancillary_items: Vec<ModelAncillaryItem>,
    /// Null if the algorithm has no optional sequence model.
    #[schema(value_type = Option<external_schemas::SequenceStatus>)]
    pub sequence_model: Option<SequenceStatus>,
    /// The short memory by which popular items are ranked. Null if they need none.
    pub popularity_half_life_hours: Option<u16>,
    /// The weight of the scoring term `ratings`. Null if too few dislikes were held out.
    pub rating_weight: Option<f32>,
    /// Number of categories, tags and words whose items are lowered after a purchase.
    pub ended_search_kinds: u64,
    /// The fitted weights of similar items. Empty if they keep their defaults.
    pub similarity_weights: BTreeMap<String, f32>,
}

/// An item or a product that accompanies orders or visits regardless of their contents.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ModelAncillaryItem {
    /// The item's id, or the product's value of the product attribute.
    pub id: String,
    pub is_product: bool,
    /// The share of the sampled orders or visits that have it.
    pub share: f64,
}

impl ModelChoices {
    /// `goal_event_types` also depend on the schema, so `choices` cannot tell them.
    pub fn new(choices: &JobChoices, goal_event_types: Vec<String>) -> ModelChoices {
        let ancillary_items = choices.orders.ancillary_items.iter().map(|item| ModelAncillaryItem {
            id: item.name().to_owned(),
            is_product: item.product_value().is_some(),
            share: item.share,
        });
        ModelChoices {
            goal_event_types,
            ancillary_items: ancillary_items.collect(),
            sequence_model: choices.sequence_model,
            popularity_half_life_hours: choices.popularity_half_life_hours,
            rating_weight: choices.ratings.map(|ratings| ratings.weight),
            ended_search_kinds: choices.ended_search_kinds,
            similarity_weights: choices.similarity_weights.clone(),
        }
    }
}

/// A model's quality on held-out data beside that of simpler rankings, all measured on the same users.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ModelQuality {
    /// What is measured: `ndcg@20`. If the job replayed requests, all values come from the replay.
    pub metric: String,
    /// The model's value, from 0 to 1. Higher is better.
    pub value: f64,
    /// Number of users on whom it was measured, if known.
    pub users: Option<u64>,
    pub baselines: Vec<QualityBaseline>,
    /// How `value` compares with the best simple baseline. Absent if none was measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headline: Option<ModelHeadline>,
}

impl ModelQuality {
    /// Reads the quality from a model's metrics, or returns `None` if nothing was held out.
    pub fn from_metrics(metrics: &BTreeMap<String, f64>, is_incremental: bool) -> Option<ModelQuality> {
        let BaselineComparison { value, users, baselines } = BaselineComparison::from_metrics(metrics)?;
        let baselines = baselines.into_iter().map(Into::into).collect();
        let headline = QualityHeadline::from_metrics(metrics, is_incremental).map(Into::into);
        Some(ModelQuality { metric: COMPARISON_METRIC.to_owned(), value, users, baselines, headline })
    }
}

/// The comparison by which a model is presented.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ModelHeadline {
    /// The comparison in one sentence.
    pub text: String,
    #[schema(value_type = external_schemas::BaselineVerdict)]
    pub verdict: BaselineVerdict,
    /// The model's value minus the baseline's.
    pub gain: f64,
    /// Half the width of the 95 % interval of `gain`. Null with fewer than 30 users.
    pub margin: Option<f64>,
    pub baseline: QualityBaseline,
    /// Whether the values come from replayed requests. They then differ from `ndcg@20` in the model's `metrics`, which
    /// ranks only the items that are new to a user.
    pub is_replayed: bool,
    /// Reasons why the gain may be smaller in production. Show them with the verdict.
    pub warnings: Vec<String>,
}

impl From<QualityHeadline> for ModelHeadline {
    fn from(headline: QualityHeadline) -> ModelHeadline {
        ModelHeadline {
            text: headline.to_string(),
            verdict: headline.verdict(),
            gain: headline.gain(),
            margin: headline.margin,
            baseline: headline.baseline.into(),
            is_replayed: headline.is_replayed,
            warnings: headline.warnings,
        }
    }
}

/// The quality of one kind of list on held-out events, without a scenario's rules. `popular` is a new visitor's list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListQuality {
    #[schema(value_type = external_schemas::ListKind)]
    pub list: ListKind,
    /// The comparison in one sentence, or the reason why there is none.
    pub text: String,
    /// From 0 to 1, or null if it was not measured. The values of different kinds cannot be compared.
    pub value: Option<f64>,
    pub baseline: Option<QualityBaseline>,
    #[schema(value_type = Option<external_schemas::BaselineVerdict>)]
    pub verdict: Option<BaselineVerdict>,
}

impl ListQuality {
    /// Reads the quality of each kind of list from a model's metrics.
    pub fn from_metrics(metrics: &BTreeMap<String, f64>, is_incremental: bool) -> Vec<ListQuality> {
        ListReport::from_metrics(metrics, is_incremental).into_iter().map(Into::into).collect()
    }
}

impl From<ListReport> for ListQuality {
    fn from(ListReport { kind, text, figure }: ListReport) -> ListQuality {
        ListQuality {
            list: kind,
            text,
            value: figure.as_ref().map(|figure| figure.value),
            verdict: figure.as_ref().map(QualityHeadline::verdict),
            baseline: figure.map(|figure| figure.baseline.into()),
        }
    }
}

/// The quality of a simpler ranking.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct QualityBaseline {
    /// Name of the value in the model's `metrics`.
    pub metric: String,
    /// The ranking in words, such as "the most popular items".
    pub description: String,
    pub value: f64,
}

impl From<BaselineScore> for QualityBaseline {
    fn from(BaselineScore { metric, description, value }: BaselineScore) -> QualityBaseline {
        QualityBaseline { metric, description, value }
    }
}

/// One file of a model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ModelPart {
    /// Keyspace of the part's rows.
    #[schema(value_type = external_schemas::Keyspace)]
    pub keyspace: Keyspace,
    /// First slot that the part covers.
    pub slot_first: u16,
    /// End of the part's slot range, exclusive.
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ActivateModelResponse {
    /// Live version.
    pub version: u64,
    /// Number of activations, rollbacks and changes of the split so far.
    pub epoch: u64,
    /// The previously live version, to which a rollback returns.
    pub previous: Option<u64>,
    /// Only versions above this one are activated automatically.
    pub auto_activate_above: u64,
    /// After a rollback: which automatic updates it pauses, and how to resume them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_reason: Option<String>,
}

impl From<metadata::ModelActivation> for ActivateModelResponse {
    fn from(activation: metadata::ModelActivation) -> ActivateModelResponse {
        let metadata::ModelActivation { version, epoch, previous, auto_activate_above } = activation;
        ActivateModelResponse { version, epoch, previous, auto_activate_above, pause_reason: None }
    }
}
