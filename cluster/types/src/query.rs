//! Recommendation requests and responses. The gateway converts them to and from their HTTP and gRPC forms.

use crate::context::RequestContext;
use crate::error::{Error, Result};
use crate::experiment::ExperimentRef;
use crate::history_list::HistorySubject;
use crate::id::{ItemId, NodeId, UserId};
use crate::item::Item;
use crate::list_kind::{ListKind, UsedFallback};
use crate::reason::MainReason;
use crate::rules::{BusinessRules, validate_list};
use crate::shard::ShardId;
use crate::user_vector::UserVector;
use crate::value_list::{RecommendedValue, ValuesRequest};
use crate::{event, limits};
use serde::{Deserialize, Serialize};

/// A request for a list of items.
#[derive(Clone, Debug, PartialEq)]
pub struct RecommendRequest {
    pub subject: QuerySubject,
    /// If set, the list has the values that the subject's items have.
    pub values: Option<ValuesRequest>,
    /// The user who sees a list whose subject is items or popularity. Their blocks, seen items and consent apply.
    pub viewer: Option<UserId>,
    /// The item on whose page the list is shown. Rules name it as `item`, and the list leaves it out.
    pub page_item_id: Option<ItemId>,
    /// The variants that the gateway has put in place of the ids of products. The caller has not chosen them.
    pub product_stand_ins: Vec<ItemId>,
    /// The [source items](RecommendResponse::source_item) of the page's earlier rows, so that this row gets another.
    pub used_source_ids: Vec<ItemId>,
    /// Events of the user that may not be stored yet, such as the view of this page. They count in this list only.
    pub pending_events: Vec<BasketEvent>,
    /// Takes the place of the user's vector in a version with imported vectors.
    pub user_vector: Option<UserVector>,
    /// The time for which the model ranks, in milliseconds since 1970. By default it is the cursor's, or else now.
    /// Availability, filters, hidden items and stored recommendations always follow the clock.
    pub at_ms: Option<i64>,
    /// The name of the scenario whose settings `rules` overrides.
    pub scenario: Option<String>,
    /// For a preview: the rules of a scenario that has not been saved.
    pub draft_scenario: Option<Box<BusinessRules>>,
    pub rules: BusinessRules,
    /// The request's context. It matters only to a model that has learned from the context of events.
    pub context: RequestContext,
    /// The only items to rank, at most 1,000.
    pub candidates: Option<Vec<ItemId>>,
    /// A search engine's score for each of the `candidates`. Higher is better.
    pub candidate_scores: Option<Vec<f64>>,
    /// Items not to return, at most 10,000.
    pub exclude_ids: Vec<ItemId>,
    /// The cursor from the previous page.
    pub cursor: Option<String>,
    /// Whether to give the reasons for each item.
    pub explain: bool,
    /// Whether to give the ranker's features of each item.
    pub features: bool,
    /// Whether to report the time of each stage.
    pub profile: bool,
    /// Milliseconds until the caller gives up; 0 for the default.
    pub deadline_ms: u32,
    /// The session token from an earlier response. This response will be at least as fresh as that one.
    pub session: Option<String>,
}

impl RecommendRequest {
    /// Creates a request with every setting at its default.
    pub fn new(subject: QuerySubject) -> RecommendRequest {
        RecommendRequest {
            subject,
            values: None,
            viewer: None,
            page_item_id: None,
            product_stand_ins: Vec::new(),
            used_source_ids: Vec::new(),
            pending_events: Vec::new(),
            user_vector: None,
            at_ms: None,
            scenario: None,
            draft_scenario: None,
            rules: BusinessRules::default(),
            context: RequestContext::new(),
            candidates: None,
            candidate_scores: None,
            exclude_ids: Vec::new(),
            cursor: None,
            explain: false,
            features: false,
            profile: false,
            deadline_ms: 0,
            session: None,
        }
    }

    /// Sets the number of items to return.
    #[must_use]
    pub fn with_page_size(mut self, n: u32) -> RecommendRequest {
        self.rules.n = Some(n);
        self
    }

    /// Checks the pending events.
    ///
    /// # Errors
    /// `Invalid` for too many, for an invalid one, and for any in a request without a user.
    pub fn validate_pending_events(&self) -> Result<()> {
        if !self.pending_events.is_empty() && self.user_id().is_none() {
            let message = "pending_events needs user_id or session_id; without a user, send events";
            return Err(Error::invalid("pending_events", message));
        }
        validate_list("pending_events", Some(&self.pending_events), limits::MAX_PENDING_EVENTS, |event, _| {
            event.validate()
        })
    }

    /// Returns the user whom the list is for, if there is one.
    pub fn user_id(&self) -> Option<&UserId> {
        match &self.subject {
            QuerySubject::User(user_id) | QuerySubject::BuyAgain(user_id, _) => Some(user_id),
            QuerySubject::History(history) => Some(&history.user_id),
            QuerySubject::Basket(_, user_id) | QuerySubject::Onboarding(user_id) => user_id.as_ref(),
            _ => self.viewer.as_ref(),
        }
    }

    /// Returns the ids of the items that the list is about: those of the subject, the page and the pending events.
    pub fn subject_item_ids_mut(&mut self) -> Vec<&mut ItemId> {
        let mut item_ids: Vec<&mut ItemId> = match &mut self.subject {
            QuerySubject::Similar(item_id) => vec![item_id],
            QuerySubject::BoughtTogether(cart) => cart.iter_mut().collect(),
            QuerySubject::Basket(events, _) => events.iter_mut().map(|event| &mut event.item_id).collect(),
            QuerySubject::User(_)
            | QuerySubject::BuyAgain(..)
            | QuerySubject::History(_)
            | QuerySubject::Text(_)
            | QuerySubject::Latest { .. }
            | QuerySubject::Popular(_)
            | QuerySubject::Onboarding(_) => Vec::new(),
        };
        item_ids.extend(self.page_item_id.as_mut());
        // A request with more is refused, but only later.
        let pending_events = self.pending_events.iter_mut().take(limits::MAX_PENDING_EVENTS);
        item_ids.extend(pending_events.map(|event| &mut event.item_id));
        item_ids
    }

    /// Returns the same id as [`Self::user_id`], so that it can be replaced.
    pub fn user_id_mut(&mut self) -> Option<&mut UserId> {
        match &mut self.subject {
            QuerySubject::User(user_id) | QuerySubject::BuyAgain(user_id, _) => Some(user_id),
            QuerySubject::History(history) => Some(&mut history.user_id),
            QuerySubject::Basket(_, user_id) | QuerySubject::Onboarding(user_id) => user_id.as_mut(),
            _ => self.viewer.as_mut(),
        }
    }
}

/// A request for the rows of one page. `at_ms`, `context` and `session` apply to each row that does not set them.
#[derive(Clone, Debug, PartialEq)]
pub struct RowsRequest {
    /// The user who sees the page. It must be the [user](RecommendRequest::user_id) of every row.
    pub user_id: Option<UserId>,
    /// The rows from top to bottom, 1 to 10. A row that the transport could not decode is its error.
    pub rows: Vec<Result<RecommendRequest>>,
    pub at_ms: Option<i64>,
    pub context: RequestContext,
    pub session: Option<String>,
    /// Milliseconds until the caller gives up on the whole page; 0 for the default.
    pub deadline_ms: u32,
}

/// What a list is about.
#[derive(Clone, Debug, PartialEq)]
pub enum QuerySubject {
    /// A user's history. Unknown users get popular items.
    User(UserId),
    /// A history that is sent with the query, oldest first, and not stored. If a user is given, their blocks, seen
    /// items and consent apply.
    Basket(Vec<BasketEvent>, Option<UserId>),
    /// The items that are bought in the same order as these.
    BoughtTogether(Vec<ItemId>),
    /// The items that a user has bought. If event types are given, they count as purchases instead of the schema's.
    BuyAgain(UserId, Option<Vec<String>>),
    /// A user's recent items, or those that are similar to one of them.
    History(HistorySubject),
    /// The items that match a text. The taste of the request's viewer re-orders the best matches.
    Text(String),
    /// The items that were published last.
    Latest { category: Option<String> },
    /// Similarity to an item. The taste of the request's viewer re-orders the most similar items.
    Similar(ItemId),
    /// The most popular or the trending items.
    Popular(PopularityScope),
    /// Items to ask a new user about, except those on which the user has given feedback.
    Onboarding(Option<UserId>),
}

impl QuerySubject {
    /// Builds the subject from a request's `user_id`, `item_ids` and `events` fields.
    ///
    /// # Errors
    /// Returns `Invalid` if all are absent, if both `item_ids` and `events` are given, or if the basket is invalid.
    pub fn from_request_fields(
        user_id: Option<UserId>,
        item_ids: Option<Vec<ItemId>>,
        events: Option<Vec<BasketEvent>>,
    ) -> Result<QuerySubject> {
        let (field, basket) = match (item_ids, events) {
            (None, None) => {
                return user_id.map(QuerySubject::User).ok_or_else(|| {
                    Error::invalid("user_id", "user_id is missing; without a user, send item_ids or events")
                });
            }
            (Some(_), Some(_)) => return Err(Error::invalid("events", "send either item_ids or events, not both")),
            (Some(ids), None) => ("item_ids", ids.into_iter().map(BasketEvent::like).collect()),
            (None, Some(events)) => ("events", events),
        };
        validate_list(field, Some(&basket), limits::MAX_BASKET_SIZE, |event, _| event.validate())?;
        Ok(QuerySubject::Basket(basket, user_id))
    }
}

/// An entry of a basket or an anonymous session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BasketEvent {
    pub item_id: ItemId,
    /// The type, which the schema interprets. `None` is a like of weight 1 that hides the item.
    pub event_type: Option<String>,
    pub value: Option<f32>,
    /// Milliseconds since 1970. By default the events end at the request's time, in the given order.
    pub timestamp_ms: Option<i64>,
}

/// A [`BasketEvent`] as the schema interprets it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EventSignal {
    pub item_id: ItemId,
    /// Positive for a like, negative for a dislike, otherwise 0.
    pub weight: f32,
    /// Milliseconds since 1970.
    pub timestamp_ms: i64,
    pub is_purchase: bool,
}

impl BasketEvent {
    /// Creates the event for an item that is given only by its id.
    pub fn like(item_id: ItemId) -> BasketEvent {
        BasketEvent { item_id, event_type: None, value: None, timestamp_ms: None }
    }

    fn validate(&self) -> Result<()> {
        if self.value.is_some_and(|value| !value.is_finite()) {
            return Err(Error::invalid("value", "value must be a finite number"));
        }
        if self.timestamp_ms.is_some_and(|timestamp_ms| timestamp_ms < 0) {
            return Err(Error::invalid("timestamp", "timestamp is before 1970"));
        }
        match &self.event_type {
            Some(name) => event::validate_name("type", name),
            None => Ok(()),
        }
    }
}

/// Selects a list of popular or trending items. Its window of time is a request option.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PopularityScope {
    /// Only items of this category.
    pub category: Option<String>,
    /// Whether items are ranked by the rise of their likes, and not by their number.
    pub is_trending: bool,
}

/// A way to rank items by their likes in the last `hours` hours, from 1 to [`limits::MAX_WINDOW_HOURS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WindowScore {
    /// The number of users who like the item minus those who dislike it.
    Popular { hours: u32 },
    /// The excess of likes over those that the item's earlier rate predicts.
    Trending { hours: u32 },
}

/// Parses a window of time such as `1h`, `7d` or `2w` into hours. A day is 24 hours.
///
/// # Errors
/// `Invalid` for the field `window`, if the text has another form or the window is empty or longer than ten years.
pub fn parse_window_hours(text: &str) -> Result<u32> {
    let (digits, unit) = text.split_at_checked(text.len().saturating_sub(1)).unwrap_or_default();
    // `parse` alone would accept a leading plus sign.
    let has_only_digits = digits.bytes().all(|byte| byte.is_ascii_digit());
    let hours = match (digits.parse::<u32>(), unit) {
        (Ok(hours), "h") if has_only_digits => hours,
        (Ok(days), "d") if has_only_digits => days.saturating_mul(24),
        (Ok(weeks), "w") if has_only_digits => weeks.saturating_mul(7 * 24),
        _ => return Err(Error::invalid("window", "window must be whole hours, days or weeks, as in 1h, 7d or 2w")),
    };
    if !(1..=limits::MAX_WINDOW_HOURS).contains(&hours) {
        let message = format!("window must be from 1h to {}d", limits::MAX_WINDOW_HOURS / 24);
        return Err(Error::invalid("window", message));
    }
    Ok(hours)
}

/// The retrieval source of a recommended item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ItemSource {
    /// The live model scored the item for this user.
    Model,
    /// The item comes from the list of popular items, which is used if the user is unknown, has no usable history or
    /// has opted out, or if no model is live.
    Popular,
    /// The item is similar to the item that the request names.
    Similar,
    /// The item is bought in the same orders as the items that the request names.
    BoughtTogether,
    /// The item is ranked by the user's own events on it.
    History,
    /// A pin placed the item in its position.
    Pinned,
    /// Exploration drew the item from those that have no likes yet.
    Explored,
    /// The item's click rate is still uncertain, and it is shown to learn that rate.
    Trial,
    /// The item matches the request's text, or is ranked by its entry of `candidate_scores` alone.
    Search,
    /// The item is ranked by the time of its publication.
    Latest,
}

/// The contribution of one history item to a recommendation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecommendationReason {
    /// The history item.
    pub item_id: ItemId,
    /// The item's title, if it has one.
    pub title: Option<String>,
    /// The item's contribution to the score, in the same unit as the score.
    pub contribution: f32,
}

/// An item's id and score, before its metadata is fetched.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScoredItem {
    pub item_id: ItemId,
    /// The score. The index sums its terms in a fixed order, so it is the same on every machine.
    pub score: f32,
}

/// Orders items as responses list them: by descending score, and then by ascending id bytes.
pub fn compare_by_rank(a: &ScoredItem, b: &ScoredItem) -> std::cmp::Ordering {
    b.score.total_cmp(&a.score).then_with(|| a.item_id.cmp(&b.item_id))
}

/// One item of a response.
#[derive(Clone, Debug, PartialEq)]
pub struct RecommendedItem {
    pub item_id: ItemId,
    pub score: f32,
    pub source: ItemSource,
    /// The item's metadata, if its shard responded.
    pub item: Option<Item>,
    /// Explanations, strongest first; empty unless requested.
    pub reasons: Vec<RecommendationReason>,
    /// `None` unless requested. It is boxed so that the candidates of other requests stay small.
    pub main_reason: Option<Box<MainReason>>,
    /// The ranker's features, if the request asked for them.
    pub features: Vec<FeatureContribution>,
    /// The factor by which the boost formula multiplies the item's odds; `None` unless reasons were requested.
    pub formula_factor: Option<f32>,
    /// The probability that exploration chose this item for this position, given the items above it. It is `None`
    /// without exploration.
    pub probability: Option<f32>,
    /// In a list of the user's own items: the share of the item that they have reached, if an event has said so.
    pub progress: Option<f32>,
}

/// A reason why a response is incomplete or stale.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum Degradation {
    /// An item shard did not respond in time.
    MissingShard { shard: ShardId },
    /// The response is not personalized, because the user's shard had no leader in time or could not compute the user's
    /// vector.
    UserState { shard: ShardId },
    /// An item shard was served by a replica that is more than a second behind.
    StaleItems {
        shard: ShardId,
        /// The node that hosts that replica.
        node: NodeId,
    },
    /// An item shard was ranked by a replica that has not received the counts of every user shard since it was opened.
    IncompleteCounts {
        shard: ShardId,
        /// The node that hosts that replica.
        node: NodeId,
    },
}

/// How much of the catalog was searched for a response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The number of item shards that were queried.
    pub asked: u32,
    /// The number of item shards that responded.
    pub answered: u32,
    /// The number of items that the responding shards hold for this query, before exclusions.
    pub items: u64,
    /// Missing or stale inputs. It is empty for a complete response.
    pub degraded: Vec<Degradation>,
}

/// The model that produced a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelRef {
    /// The version; 0 while no model is live.
    pub version: u64,
}

/// A ranked list of items, with the model and coverage behind it.
#[derive(Clone, Debug, PartialEq)]
pub struct RecommendResponse {
    /// The id by which later events refer to this response.
    pub recommendation_id: String,
    /// The recommended items, best first.
    pub items: Vec<RecommendedItem>,
    /// The values, best first, if the request asked for them. `items` then has the items of their rows.
    pub values: Vec<RecommendedValue>,
    /// For `because_you_viewed`: the item of the user's history to which the others are similar.
    pub source_item: Option<Box<RecommendedItem>>,
    pub model: ModelRef,
    pub coverage: Coverage,
    /// The session token to send with the next request.
    pub session: String,
    /// The time that the gateway took to respond.
    pub took_ms: f32,
    /// Milliseconds by stage, in order of first use; empty unless requested.
    pub profile: Vec<(&'static str, f32)>,
    /// The name and revision of the scenario that was applied.
    pub scenario: Option<(String, u64)>,
    /// The scenario's kind of list, if it sets one.
    pub list: Option<ListKind>,
    /// Set if the items come from the scenario's fallback.
    pub fallback: Option<UsedFallback>,
    /// The experiment in which the list takes part, with the user's arm.
    pub experiment: Option<ExperimentRef>,
    /// The number of popular items that were added because the ranking had too few.
    pub backfilled: u32,
    /// The token for the next page; `None` at the end.
    pub cursor: Option<String>,
    /// Parts of the request that had no effect, and the reason for a short list.
    pub warnings: Vec<String>,
    /// True if the user's id is an alias that the caller may not follow. No client receives this.
    pub is_for_alias: bool,
    /// True if the user has a record and consents to recommendations. No client receives this.
    pub is_for_consenting_user: bool,
    /// True if the page should replace its visitor's id.
    pub renew_visitor: bool,
}

impl RecommendResponse {
    /// Returns every item whose metadata the client receives.
    pub fn all_items_mut(&mut self) -> impl Iterator<Item = &mut RecommendedItem> {
        self.items.iter_mut().chain(self.source_item.as_deref_mut())
    }
}

/// Explains why one item is or is not in a user's list.
#[derive(Clone, Debug, PartialEq)]
pub struct ItemExplanation {
    /// The first of the verdicts that applies.
    pub verdict: ExplainVerdict,
    /// The verdict as a sentence.
    pub message: String,
    /// The part of the filter that the item fails, as it was written.
    pub clause: Option<String>,
    /// The item's position in the list, counted from 1. For an item that is not in the list, its rank by score, if that
    /// is at most 1,000.
    pub rank: Option<u32>,
    /// The item's score, source and reasons, unless it was excluded before scoring.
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
    /// The feature's contribution to the score before boosts. All contributions add up to that score.
    pub contribution: f32,
}

/// The reason that an item is or is not in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExplainVerdict {
    Recommended,
    TakenDown,
    /// The item is outside its period of availability: before its `available_from` or after its `expires_at`.
    Unavailable,
    Blocked,
    /// Excluded by `exclude_ids` or `candidates`, or shown on an earlier page.
    Excluded,
    Seen,
    /// The item belongs to the user, according to the attribute that `exclude_own` names.
    Own,
    Filtered,
    /// The item was shown to the user too often without a positive event.
    Fatigued,
    /// Higher-ranked items have already reached a cap that applies to the item.
    Capped,
    /// The item's score is too low for the list.
    Outranked,
    /// The model has no score for the item, and backfill is off.
    Unscored,
}

/// The event that keeps an item out of its user's lists for the longest time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HidingEvent {
    /// The item itself, or another variant of its product.
    pub item_id: ItemId,
    pub event_type: String,
    /// The time of the event, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    pub until: HidingEnd,
}

/// When an event stops hiding its item. A greater value is later, or harder to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HidingEnd {
    /// At this time, in milliseconds since the Unix epoch.
    Time(i64),
    /// When the user likes the item, which overrides a dislike.
    Like,
    /// When the user buys the product again, which overrides a return.
    Purchase,
    Never,
}

impl HidingEvent {
    /// Says for an explanation how this event hides `item_id`. Dates are in UTC.
    pub fn describe(&self, item_id: &ItemId) -> String {
        let variant =
            if self.item_id == *item_id { String::new() } else { format!(" on its variant {}", self.item_id) };
        let end = match self.until {
            HidingEnd::Time(until_ms) => format!("until {}", format_date(until_ms)),
            HidingEnd::Like => "until the user has a positive event on it".to_owned(),
            HidingEnd::Purchase => "until the user buys it again".to_owned(),
            HidingEnd::Never => "permanently".to_owned(),
        };
        format!("the user's {} event of {}{variant} hides it {end}", self.event_type, format_date(self.timestamp_ms))
    }
}

pub(crate) fn format_date(time_ms: i64) -> String {
    match jiff::Timestamp::from_millisecond(time_ms) {
        Ok(time) => time.strftime("%Y-%m-%d").to_string(),
        Err(_) => format!("{time_ms} ms"),
    }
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
