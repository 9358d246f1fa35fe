//! OpenAPI schemas for JSON types that `docent-types` defines: enumerations, training settings and event types.
//!
//! That crate does not depend on utoipa. The names of variants are read from its serde implementations, so a new
//! variant appears here automatically. Only the descriptions are written by hand.

use crate::serde_names;
use docent_types::schema::measure::ValueMeasure;
use docent_types::training::{ALGORITHM_KEY, AlgorithmRegistry, COMMON_SETTINGS, SettingRange};
use docent_types::{experiment, health, list_kind, metadata, placement, quality, query, reason, schema, shard, split};
use utoipa::openapi::schema::{AdditionalProperties, AnyOfBuilder, ArrayBuilder, ObjectBuilder, SchemaType, Type};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

macro_rules! enumerations {
    ($($(#[doc = $line:literal])+ $name:ident: $type:ty;)+) => {$(
        $(#[doc = $line])+
        pub(crate) enum $name {}

        impl PartialSchema for $name {
            fn schema() -> RefOr<Schema> {
                let description = concat!($($line),+).trim_start();
                let names = serde_names::for_type::<$type>().iter().copied();
                ObjectBuilder::new()
                    .schema_type(Type::String)
                    .enum_values(Some(names))
                    .description(Some(description))
                    .into()
            }
        }

        impl ToSchema for $name {}
    )+};
}

enumerations! {
    /// Kind of list. `bought_together` takes a cart in `item_ids`, and `similar` takes one id there. `buy_again`,
    /// `recently_viewed`, `continue` and `because_you_viewed` need a user, who is optional for the others. Only a
    /// scenario can have `none`.
    ListKind: list_kind::ListKind;
    /// Why a fallback was served: the request lacks the item or user that the list needs, the catalog lacks the item,
    /// the model has no usable history of the user, or the list had only pins and backfill.
    FallbackReason: list_kind::FallbackReason;
    /// Origin of an item: the live model, popularity, similarity to another item, shared orders, the user's own
    /// events, its date, a match with a text or a search, a pin, or exploration.
    ItemSource: query::ItemSource;
    /// Kind of an item's main reason. More kinds may be added, so show `text` for an unknown one.
    ReasonKind: reason::ReasonKind;
    /// Why an item is or is not in a list. The first reason that applies is given.
    ExplainVerdict: query::ExplainVerdict;
    /// A quantity that is measured for each user. `clicks`: recommended items that received a positive event.
    /// `purchases`: purchases of clicked items. `revenue`: their value. `total_revenue`: the value of all purchases
    /// since the user's first list, clicked or not. Refunds are subtracted from all three. `goal`: all events of the
    /// schema's goal since the user's first list.
    ExperimentMetric: experiment::ExperimentMetric;
    /// How a model compares with its baseline. It is `undecided` unless the 95 % interval of the gain excludes zero.
    BaselineVerdict: quality::headline::BaselineVerdict;
    /// A kind of request on which candidates are compared: a personal list at the cut, one in the middle of a visit,
    /// the similar items of a visit's first item, or the list for an order's first item.
    ComparedList: docent_types::comparison::ComparedList;
    /// Whether a figure counts the items that were new to the user, or those that the user had liked before.
    LikeKind: docent_types::comparison::LikeKind;
    /// How a candidate compares with the first. It is `better` if some interval lies above zero and none below, and
    /// `mixed` if there are both.
    CandidateVerdict: docent_types::comparison::CandidateVerdict;
    /// What became of a version's sequence model. A `dropped` one was trained, and did not improve the ranking.
    SequenceStatus: quality::sequence::SequenceStatus;
    /// Whether rows are of users or of items.
    Keyspace: shard::Keyspace;
    /// Lifecycle stage of a model. Replicas fetch a `validated` model, a `staged` one can be activated, the `live`
    /// one serves recommendations, and a `retired` one was live earlier.
    ModelState: metadata::ModelState;
    /// What an upload holds: item vectors, the model file of a ranker from LightGBM or XGBoost, or a text encoder.
    ModelImportKind: docent_types::model_import::ModelImportKind;
    /// State of a job. A `queued` job waits for the job before it.
    JobState: metadata::JobState;
    /// State of a node. Replicas are being moved off a `draining` node, and a `removed` one will not return.
    NodeState: placement::NodeState;
    /// Cause of a move: an operator's command, a lost replica, a draining node, or the balance between nodes.
    MoveCause: placement::MoveCause;
    /// Step of a split. A `queued` split waits for a training job, a replica move or other splits. While it is
    /// `loading`, the new shards catch up and load models. Writes pause briefly while it is `switching`.
    SplitProgressStep: split::SplitProgressStep;
    /// Kind of a problem.
    HealthProblemKind: health::HealthProblemKind;
    /// Severity of a problem: something has failed, something needs attention, or it is advice.
    ProblemSeverity: health::ProblemSeverity;
    /// Feedback that an event gives on its item. `positive`: the user likes it. `negative`: the user dislikes it, which
    /// overrides earlier feedback. `neutral` and `impression` (the item was only shown): no feedback.
    Meaning: schema::FeedbackKind;
}

/// Returns the types of an optional field, for which `null` is the same as leaving it out.
pub(crate) fn nullable(own_type: Type) -> SchemaType {
    SchemaType::from_iter([own_type, Type::Null])
}

/// The value type of a field.
#[derive(Clone, Copy)]
enum FieldKind {
    Number,
    Flag,
}

type FieldSpec = (&'static str, FieldKind, &'static str);

/// Builds the schema of an object whose fields are all optional and which allows no other fields.
fn object(fields: &[FieldSpec]) -> ObjectBuilder {
    let no_other_fields = AdditionalProperties::FreeForm(false);
    let mut object = ObjectBuilder::new().schema_type(Type::Object).additional_properties(Some(no_other_fields));
    for (name, kind, description) in fields {
        let schema_type = match kind {
            FieldKind::Number => Type::Number,
            FieldKind::Flag => Type::Boolean,
        };
        object = object
            .property(*name, ObjectBuilder::new().schema_type(nullable(schema_type)).description(Some(*description)));
    }
    object
}

/// Schema of `docent_types::training::RawSettings`.
pub(crate) enum TrainSettings {}

impl TrainSettings {
    /// Builds the schema with the common settings and those of every algorithm in `algorithms`.
    /// [`crate::training_combinations`] adds their ranges, and which of them each algorithm takes.
    pub(crate) fn schema_for_algorithms(algorithms: &AlgorithmRegistry) -> RefOr<Schema> {
        let mut schema = ObjectBuilder::new()
            .schema_type(Type::Object)
            .property(ALGORITHM_KEY, setting_schema(SettingRange::Choice(&[]), algorithms.help()));
        for setting in COMMON_SETTINGS.iter() {
            schema = schema.property(setting.key, setting_schema(setting.range, setting.to_string()));
        }
        for (setting, owners, help) in algorithms.keys() {
            schema = schema.property(setting.key, setting_schema(setting.range, format!("{owners}: {help}")));
        }
        let description = "Training settings. All are optional, and `null` is the same as leaving one out. An unknown \
                           setting, or one of a different algorithm, is rejected.";
        schema.description(Some(description)).examples([serde_json::json!({"dim": 64, "epochs": 10})]).into()
    }
}

fn setting_schema(range: SettingRange, help: String) -> ObjectBuilder {
    let schema_type = match range {
        SettingRange::Flag => Type::Boolean,
        SettingRange::Integer { .. } => Type::Integer,
        SettingRange::Number { .. } | SettingRange::Positive { .. } => Type::Number,
        SettingRange::Choice(_) => Type::String,
    };
    ObjectBuilder::new().schema_type(nullable(schema_type)).description(Some(help))
}

/// Has only the common settings. The document replaces it with [`TrainSettings::schema_for_algorithms`].
impl PartialSchema for TrainSettings {
    fn schema() -> RefOr<Schema> {
        TrainSettings::schema_for_algorithms(&AlgorithmRegistry::from_iter([]))
    }
}

impl ToSchema for TrainSettings {}

/// Schema of `docent_types::schema::spec::EventTypeSpec`.
pub(crate) enum EventType {}

const EVENT_TYPE: [FieldSpec; 4] = [
    ("weight", FieldKind::Number, "Weight in training, above 0. Default: 1"),
    (
        "likes_from",
        FieldKind::Number,
        "positive types: lowest value that counts as a like. Default: derived from the scale",
    ),
    ("dislikes_below", FieldKind::Number, "positive types: lower values are dislikes. Default: derived from the scale"),
    ("counts_as_popular", FieldKind::Flag, "Counts towards popularity. Default: true for positive types"),
];

fn scale() -> RefOr<Schema> {
    let description = "Minimum and maximum value. Default: unbounded";
    let numbers = ArrayBuilder::new().schema_type(nullable(Type::Array)).items(f64::schema());
    numbers.min_items(Some(2)).max_items(Some(2)).description(Some(description)).into()
}

fn hides() -> RefOr<Schema> {
    let description = "How long an event hides its item from the user: `never`, `always`, or a number of days, as in \
                       `90 days` or 90. Default: `never`";
    let null = ObjectBuilder::new().schema_type(Type::Null);
    AnyOfBuilder::new().item(String::schema()).item(u32::schema()).item(null).description(Some(description)).into()
}

fn measure() -> RefOr<Schema> {
    let description = "positive types: what the values measure, if they are to set the strength of a like";
    let names =
        ObjectBuilder::new().schema_type(Type::String).enum_values(Some(ValueMeasure::ALL.map(ValueMeasure::name)));
    let null = ObjectBuilder::new().schema_type(Type::Null);
    AnyOfBuilder::new().item(names).item(null).description(Some(description)).into()
}

fn keep_days() -> RefOr<Schema> {
    let description = "Days after which events of this type are deleted. Default: `default_keep_days`";
    ObjectBuilder::new().schema_type(nullable(Type::Integer)).description(Some(description)).into()
}

fn undoes() -> RefOr<Schema> {
    let description = "negative types: the positive types that a removal undoes. Default: the names tell";
    ArrayBuilder::new().items(String::schema()).description(Some(description)).into()
}

impl PartialSchema for EventType {
    fn schema() -> RefOr<Schema> {
        object(&EVENT_TYPE)
            .property("meaning", Meaning::schema())
            .property("scale", scale())
            .property("hides", hides())
            .property("keep_days", keep_days())
            .property("measure", measure())
            .property("undoes", undoes())
            .required("meaning")
            .description(Some("Meaning of the events of a type."))
            .into()
    }
}

impl ToSchema for EventType {}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::schema::spec::EventTypeSpec;

    /// Checks that a schema has the fields of `T`.
    fn compare<T: for<'de> serde::Deserialize<'de>>(schema: RefOr<Schema>) {
        let schema = serde_json::to_value(schema).unwrap();
        let mut read = serde_names::for_type::<T>().to_vec();
        read.sort_unstable();
        assert_eq!(schema["properties"].as_object().unwrap().keys().collect::<Vec<_>>(), read);
    }

    #[test]
    fn the_event_type_schema_has_the_fields_that_are_parsed() {
        compare::<EventTypeSpec>(EventType::schema());
    }

    #[test]
    fn an_enumeration_has_the_names_of_its_type() {
        let schema = serde_json::to_value(JobState::schema()).unwrap();
        assert_eq!(schema["enum"], serde_json::json!(["queued", "running", "succeeded", "failed", "cancelled"]));
    }
}
