//! The schema: what events mean, and what attributes hold.

use crate::endpoint::Endpoint;
use crate::experiments::RecommendationStoreSettings;
use crate::external_schemas;
use docent_types::ErrorKind;
use docent_types::schema::feature::FeatureSpec;
use docent_types::schema::spec::{AttributeTypeSpec, EventTypeSpec, SchemaSpec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The whole schema. `PUT` replaces it: a type that it leaves out is no longer declared.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Schema {
    /// Revision; each change raises it. A request that names another one than there is gets `conflict`. Default of a request:
    /// any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Event types by name, at most 200.
    #[schema(value_type = BTreeMap<String, external_schemas::EventType>)]
    pub types: BTreeMap<String, EventTypeSpec>,
    /// Types of item attributes, by name: `text`, `tags`, `number`, `time`, `flag`, `place` or `vector N`. An
    /// undeclared attribute accepts any text.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub item_attributes: BTreeMap<String, AttributeTypeSpec>,
    /// Types of user attributes, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub user_attributes: BTreeMap<String, AttributeTypeSpec>,
    /// Features for the ranker, by name; at most 8. They take effect with the next training.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub features: BTreeMap<String, DeclaredFeature>,
    /// The recommendation store; off when left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recommendations: Option<RecommendationStoreSettings>,
    /// Only tells what would come of a request. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// A statistic of the likes in the days before a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeclaredFeature {
    /// Likes to look at: `item`, `user`, `user x category`, or `user x NAME` for a declared item attribute.
    pub scope: String,
    /// Statistic: `count`, `rate` or `recency`.
    pub measure: String,
    /// Length of the window, 1 to 3,650.
    pub days: u32,
}

impl From<SchemaSpec> for Schema {
    fn from(form: SchemaSpec) -> Schema {
        let SchemaSpec { revision, types, item_attributes, user_attributes, features, recommendations } = form;
        let feature =
            |(name, FeatureSpec { scope: of, measure, days })| (name, DeclaredFeature { scope: of, measure, days });
        let features = features.into_iter().map(feature).collect();
        let recommendations = recommendations.map(Into::into);
        Schema { revision, types, item_attributes, user_attributes, features, recommendations, dry_run: false }
    }
}

impl From<Schema> for SchemaSpec {
    fn from(schema: Schema) -> SchemaSpec {
        let Schema { revision, types, item_attributes, user_attributes, features, recommendations, .. } = schema;
        let feature =
            |(name, DeclaredFeature { scope: of, measure, days })| (name, FeatureSpec { scope: of, measure, days });
        let features = features.into_iter().map(feature).collect();
        SchemaSpec {
            revision,
            types,
            item_attributes,
            user_attributes,
            features,
            recommendations: recommendations.map(Into::into),
        }
    }
}

/// Result of a schema update, or its preview in a dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SchemaChange {
    /// Revision that there is now.
    pub revision: u64,
    /// A line for each type that changes.
    pub changes: Vec<String>,
    /// Whether it was a dry run, and nothing was changed.
    pub dry_run: bool,
    /// Effect on the events that are there, of a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub effect: Option<SchemaEffect>,
}

/// Events that a new schema gives another meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SchemaEffect {
    /// Number of events.
    pub events: u64,
    /// Number of users who have any.
    pub users: u64,
    /// Whether all events were read in the time that there was.
    pub is_complete: bool,
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/schema", "get_schema", "Read the schema").json_response::<Schema>("The schema"),
        Endpoint::put("/v1/schema", "put_schema", "Replace the schema")
            .description(
                "Applies to all events, including older ones, starting with the next answer and the next training job.",
            )
            .body::<Schema>()
            .json_response::<SchemaChange>("What changes")
            .error_response(ErrorKind::Conflict, "The schema revision does not match"),
    ]
}
