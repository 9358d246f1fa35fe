//! Queries and their answers: recommendations, similar items, popular items.

use crate::endpoint::Endpoint;
use crate::foreign;
use crate::items::Item;
use crate::list;
use docent_types::Kind;
use docent_types::query::{self, Source};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Body of `POST /v1/recommend`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Recommend {
    /// Id of the user. A user without usable history gets popular items.
    pub user_id: String,
    /// Number of items, 1 to 1,000. Default: 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub n: Option<u32>,
    /// Ids of items to leave out, at most 10,000.
    #[serde(default, deserialize_with = "list::bounded", skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 10000)]
    pub exclude_ids: Vec<String>,
    /// Adds the reasons of each item: the items of the user's history that contributed most.
    #[serde(default)]
    pub explain: bool,
    /// Milliseconds until the client gives up, at most 60,000. Default: that of the node's settings, 2,000.
    #[serde(default)]
    pub deadline_ms: u32,
    /// The `session` of an earlier answer: this one is at least as fresh.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// Reserved: refused as `unsupported` until it works, and so are the fields below.
    #[serde(skip_serializing)]
    #[schema(ignore)]
    pub cursor: Option<IgnoredAny>,
    #[serde(skip_serializing)]
    #[schema(ignore)]
    pub scenario: Option<IgnoredAny>,
    #[serde(skip_serializing)]
    #[schema(ignore)]
    pub filter: Option<IgnoredAny>,
    #[serde(skip_serializing)]
    #[schema(ignore)]
    pub context: Option<IgnoredAny>,
    #[serde(skip_serializing)]
    #[schema(ignore)]
    pub diversity: Option<IgnoredAny>,
    #[serde(skip_serializing)]
    #[schema(ignore)]
    pub exploration: Option<IgnoredAny>,
    #[serde(skip_serializing)]
    #[schema(ignore)]
    pub min_coverage: Option<IgnoredAny>,
}

impl Recommend {
    /// The reserved field that is set, if any.
    pub fn reserved(&self) -> Option<&'static str> {
        let fields = [
            ("cursor", &self.cursor),
            ("scenario", &self.scenario),
            ("filter", &self.filter),
            ("context", &self.context),
            ("diversity", &self.diversity),
            ("exploration", &self.exploration),
            ("min_coverage", &self.min_coverage),
        ];
        fields.into_iter().find(|(_, value)| value.is_some()).map(|(name, _)| name)
    }
}

/// Answer to a query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Answer {
    /// Name of the answer. Events that follow from it carry it as their `recommendation_id`.
    pub recommendation_id: String,
    /// Items, the best first.
    pub items: Vec<RecommendedItem>,
    /// Model of the answer.
    pub model: ModelVersion,
    /// Part of the catalogue that was searched.
    pub coverage: Coverage,
    /// Token for the next query's `session`.
    pub session: String,
    /// Milliseconds on the node.
    pub took_ms: f32,
}

/// Item of an answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RecommendedItem {
    /// Id of the item.
    pub id: String,
    /// Score; comparable within the answer.
    pub score: f32,
    /// Origin of the item.
    #[schema(value_type = foreign::Source)]
    pub source: Source,
    /// Reasons, the strongest first; empty unless asked for.
    pub reasons: Vec<Reason>,
    /// Metadata, where its shard answered in time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub item: Option<Item>,
}

/// Part of an item of the user's history in a recommendation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Reason {
    /// Id of the history's item.
    pub item_id: String,
    /// Title of it, where known.
    pub title: Option<String>,
    /// Share of the score, in the score's unit.
    pub contribution: f32,
}

/// Model version of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ModelVersion {
    /// Version; 0 while no model is live.
    pub version: u64,
}

/// Part of the catalogue that was searched for an answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Coverage {
    /// Number of item shards that were asked.
    pub asked: u32,
    /// Number of item shards that answered.
    pub answered: u32,
    /// Number of items that these hold for the query.
    pub items: u64,
    /// Missing or stale inputs; empty for a complete answer.
    pub degraded: Vec<Degraded>,
}

/// Something that an answer lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Degraded {
    /// Kind of degradation.
    pub what: Lack,
    /// Shard, such as `items/3`.
    pub shard: String,
    /// Node that answered with old data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
}

/// Kind of degradation. `missing_shard`: a shard did not answer in time, so its items are missing. `user_state`: the
/// user's history was unavailable, so the answer is not personalized. `stale_items`: a shard's items may lack the last
/// few seconds of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Lack {
    MissingShard,
    UserState,
    StaleItems,
}

impl From<query::Degraded> for Degraded {
    fn from(degraded: query::Degraded) -> Degraded {
        let (what, shard, node) = match degraded {
            query::Degraded::MissingShard { shard } => (Lack::MissingShard, shard, None),
            query::Degraded::UserState { shard } => (Lack::UserState, shard, None),
            query::Degraded::StaleItems { shard, node } => (Lack::StaleItems, shard, Some(node.0)),
        };
        Degraded { what, shard: shard.to_string(), node }
    }
}

impl From<query::RecommendedItem> for RecommendedItem {
    fn from(item: query::RecommendedItem) -> RecommendedItem {
        let reason = |reason: query::Reason| Reason {
            item_id: reason.item_id.into(),
            title: reason.title,
            contribution: reason.contribution,
        };
        RecommendedItem {
            id: item.item_id.into(),
            score: item.score,
            source: item.source,
            reasons: item.reasons.into_iter().map(reason).collect(),
            item: item.item.map(Into::into),
        }
    }
}

impl From<query::Answer> for Answer {
    fn from(answer: query::Answer) -> Answer {
        let query::Coverage { asked, answered, items, degraded } = answer.coverage;
        Answer {
            recommendation_id: answer.recommendation_id,
            items: answer.items.into_iter().map(Into::into).collect(),
            model: ModelVersion { version: answer.model.version },
            coverage: Coverage { asked, answered, items, degraded: degraded.into_iter().map(Into::into).collect() },
            session: answer.session,
            took_ms: answer.took_ms,
        }
    }
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let query = |endpoint: Endpoint| {
        endpoint
            .query::<u32>("n", "Number of items, 1 to 1,000. Default: 10")
            .query::<Vec<String>>("exclude_ids", "Id of an item to leave out; repeated for several, at most 10,000")
            .query::<u32>("deadline_ms", "Milliseconds until the client gives up, at most 60,000. Default: 2,000")
            .answers::<Answer>("As many items as asked for, unless fewer are allowed")
    };
    vec![
        Endpoint::post("/v1/recommend", "recommend", "Recommend items to a user")
            .body::<Recommend>()
            .answers::<Answer>("As many items as asked for, unless fewer are allowed")
            .refuses(Kind::Unsupported, "A reserved field is set"),
        query(Endpoint::get("/v1/users/{id}/recommendations", "get_recommendations", "Recommend items to a user"))
            .query::<bool>("explain", "Adds the reasons of each item. Default: false")
            .query::<String>("session", "`session` of an earlier answer: this one is at least as fresh")
            .refuses(Kind::Unsupported, "A reserved parameter is set"),
        query(Endpoint::get("/v1/items/{id}/similar", "get_similar_items", "List the items most similar to an item"))
            .refuses(Kind::NotFound, "There is no such item"),
        query(Endpoint::get("/v1/popular", "get_popular_items", "List the most popular items"))
            .query::<String>("window", "Days or weeks whose events count: `7d`, `2w`. Default: all, newer ones more")
            .query::<String>("category", "Category of the items. Default: any"),
    ]
}
