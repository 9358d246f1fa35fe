//! Queries and answers as the domain knows them; the wire forms are converted at the edge.

use crate::context::RequestContext;
use crate::error::{Error, Result};
use crate::id::{ItemId, NodeId, UserId};
use crate::item::Item;
use crate::rules::{BusinessRules, validate_list};
use crate::shard::ShardId;
use crate::{event, limits};
use serde::{Deserialize, Serialize};

/// A request for a list of items.
#[derive(Clone, Debug, PartialEq)]
pub struct RecommendRequest {
    pub subject: QuerySubject,
    /// The name of the scenario that `steering` builds on.
    pub scenario: Option<String>,
    pub rules: BusinessRules,
    /// The circumstances of the request, for a model that has learned from those of events.
    pub context: RequestContext,
    /// The only items to rank, at most 1,000.
    pub candidates: Option<Vec<ItemId>>,
    /// Items not to return, at most 10,000.
    pub exclude_ids: Vec<ItemId>,
    /// The cursor of the page before.
    pub cursor: Option<String>,
    /// Names the history items that contributed most.
    pub explain: bool,
    /// Reports the time of each stage.
    pub profile: bool,
    /// Milliseconds until the caller gives up; 0 for the default.
    pub deadline_ms: u32,
    /// A client's session token from an earlier answer: the answer is at least as fresh as that one.
    pub session: Option<String>,
}

impl RecommendRequest {
    /// A request with every setting at its default.
    pub fn new(subject: QuerySubject) -> RecommendRequest {
        RecommendRequest {
            subject,
            scenario: None,
            rules: BusinessRules::default(),
            context: RequestContext::new(),
            candidates: None,
            exclude_ids: Vec::new(),
            cursor: None,
            explain: false,
            profile: false,
            deadline_ms: 0,
            session: None,
        }
    }

    /// The same request for `n` items.
    #[must_use]
    pub fn with_page_size(mut self, n: u32) -> RecommendRequest {
        self.rules.n = Some(n);
        self
    }
}

/// The basis of a ranking.
#[derive(Clone, Debug, PartialEq)]
pub enum QuerySubject {
    /// A user's history. Unknown users get popular items.
    User(UserId),
    /// A history that comes with the query, oldest first, and is not stored. A user's blocks, seen items and consent hold.
    Basket(Vec<BasketEvent>, Option<UserId>),
    /// Nearness to an item.
    Similar(ItemId),
    Popular(PopularityScope),
    /// Items to ask a new user about, without those that the user has answered.
    Onboarding(Option<UserId>),
}

impl QuerySubject {
    /// The subject of a request for recommendations, from its fields of these names.
    ///
    /// # Errors
    /// `Invalid` if there is none, both kinds of basket, or a basket that is too long or has a bad event.
    pub fn from_request_fields(
        user_id: Option<UserId>,
        item_ids: Option<Vec<ItemId>>,
        events: Option<Vec<BasketEvent>>,
    ) -> Result<QuerySubject> {
        let liked = |item_id| BasketEvent { item_id, event_type: None, value: None, timestamp_ms: None };
        let (field, basket) = match (item_ids, events) {
            (None, None) => {
                let nobody =
                    || Error::invalid("user_id", "user_id is missing; without a user, send item_ids or events");
                return user_id.map(QuerySubject::User).ok_or_else(nobody);
            }
            (Some(_), Some(_)) => return Err(Error::invalid("events", "send either item_ids or events, not both")),
            (Some(ids), None) => ("item_ids", ids.into_iter().map(liked).collect()),
            (None, Some(events)) => ("events", events),
        };
        validate_list(field, Some(&basket), limits::MAX_BASKET_SIZE, |one, _| match (one.value, one.timestamp_ms) {
            (Some(value), _) if !value.is_finite() => Err(Error::invalid("value", "value must be a finite number")),
            (_, Some(..0)) => Err(Error::invalid("timestamp", "timestamp is before 1970")),
            _ => one.event_type.as_ref().map_or(Ok(()), |name| event::validate_name("type", name)),
        })?;
        Ok(QuerySubject::Basket(basket, user_id))
    }
}

/// An entry of a basket or an anonymous session.
#[derive(Clone, Debug, PartialEq)]
pub struct BasketEvent {
    pub item_id: ItemId,
    /// Read by the schema. `None` is a like of weight 1 that hides the item.
    pub event_type: Option<String>,
    pub value: Option<f32>,
    /// Milliseconds since 1970; by default just now, in the order given.
    pub timestamp_ms: Option<i64>,
}

/// Among what the most popular items are looked for. By default all that people like, newer likes counting more.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopularityScope {
    /// Only what people liked in so many last days, today included, 1 to 3,660. Beyond 63 days the window ends at a multiple of four weeks.
    pub window_days: Option<u32>,
    /// Only items of this category.
    pub category: Option<String>,
}

/// The retrieval source of a recommended item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ItemSource {
    /// Scored by the live model for this user.
    Model,
    /// The most popular items: the user is unknown, has no usable history, opted out, or no model is live.
    Popular,
    /// Nearest to another item.
    Similar,
    /// Put in its position by a pin.
    Pinned,
}

/// One history item's part in a recommendation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecommendationReason {
    /// The history item.
    pub item_id: ItemId,
    /// Its title, where known.
    pub title: Option<String>,
    /// Its share of the score, in the score's unit.
    pub contribution: f32,
}

/// A scored item before hydration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScoredItem {
    pub item_id: ItemId,
    /// The score; f32 sum in the index's documented lane order.
    pub score: f32,
}

/// The total order of answers: score descending, then id bytes ascending.
pub fn compare_by_rank(a: &ScoredItem, b: &ScoredItem) -> std::cmp::Ordering {
    b.score.total_cmp(&a.score).then_with(|| a.item_id.cmp(&b.item_id))
}

/// One item of an answer.
#[derive(Clone, Debug, PartialEq)]
pub struct RecommendedItem {
    pub item_id: ItemId,
    pub score: f32,
    pub source: ItemSource,
    /// Its metadata, where the shard answered.
    pub item: Option<Item>,
    /// Explanations, strongest first; empty unless requested.
    pub reasons: Vec<RecommendationReason>,
    /// With exploration: the probability of this item in this position, given the items above it.
    pub probability: Option<f32>,
}

/// A reason that an answer is incomplete or stale.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum Degradation {
    /// An item shard gave no answer in time.
    MissingShard { shard: ShardId },
    /// The user's shard had no leader in time, or could not solve the user's vector: the answer is not personal.
    UserState { shard: ShardId },
    /// A part was answered by a replica more than a second behind.
    StaleItems {
        shard: ShardId,
        /// The node that answered.
        node: NodeId,
    },
}

/// The part of the catalogue that was searched for an answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// Item shards asked.
    pub asked: u32,
    /// Item shards that answered.
    pub answered: u32,
    /// Items that the answering shards hold for this query (before exclusions).
    pub items: u64,
    /// Missing or stale inputs; empty for a complete answer.
    pub degraded: Vec<Degradation>,
}

/// The model an answer was made with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelRef {
    /// The version; 0 while no model is live.
    pub version: u64,
}

/// A ranked list of items, with the model and coverage behind it.
#[derive(Clone, Debug, PartialEq)]
pub struct RecommendResponse {
    /// Names this answer in later events.
    pub recommendation_id: String,
    /// Best first.
    pub items: Vec<RecommendedItem>,
    pub model: ModelRef,
    pub coverage: Coverage,
    /// The session token to send with the next request.
    pub session: String,
    /// Milliseconds this took on the gateway.
    pub took_ms: f32,
    /// Milliseconds by stage, in order of first use; empty unless requested.
    pub profile: Vec<(&'static str, f32)>,
    /// The name and revision of the scenario that steered it.
    pub scenario: Option<(String, u64)>,
    /// Popular items added because the ranking had too few.
    pub backfilled: u32,
    /// The token for the next page; `None` at the end.
    pub cursor: Option<String>,
    /// Parts of the request that had no effect, and the reason for a short list.
    pub warnings: Vec<String>,
}

/// The fate of one item in a user's list.
#[derive(Clone, Debug, PartialEq)]
pub struct ItemExplanation {
    /// The first of the verdicts that applies.
    pub verdict: ExplainVerdict,
    /// The same as a sentence.
    pub message: String,
    /// The part of the filter that the item fails, as it was written.
    pub clause: Option<String>,
    /// From 1: its position if it is in the list, else its place by score, if that is among the first 1,000.
    pub rank: Option<u32>,
    /// Its score, source and reasons, unless it was ruled out before scoring.
    pub scored: Option<RecommendedItem>,
    /// The inputs of the ranker, if the version has one.
    pub features: Vec<FeatureContribution>,
    pub model: ModelRef,
    pub coverage: Coverage,
}

/// An input of a ranker, for one query and one item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FeatureContribution {
    pub name: String,
    pub value: f32,
    /// Its part of the score before boosts; the parts add up to that score.
    pub contribution: f32,
}

/// The reason that an item is or is not in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExplainVerdict {
    Recommended,
    TakenDown,
    /// Before its `available_from` or after its `expires_at`.
    Unavailable,
    Blocked,
    /// By `exclude_ids`, `candidates` or an earlier page.
    Excluded,
    Seen,
    Own,
    Filtered,
    /// Shown too often without a positive event.
    Fatigued,
    Capped,
    Outranked,
    /// The model has no score for it, and back-fill is off.
    Unscored,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_scores_are_ranked_by_id_bytes() {
        let item = |id: &str, score| ScoredItem { item_id: ItemId::new(id).unwrap(), score };
        let mut items = [item("b", 1.0), item("c", 2.0), item("a", 1.0)];
        items.sort_by(compare_by_rank);
        let ids: Vec<&str> = items.iter().map(|i| i.item_id.as_str()).collect();
        assert_eq!(ids, ["c", "a", "b"]);
    }
}
