//! The request that measures which items of a history raised the rows of a list.

use docent_types::codec::FieldSince35;
use docent_types::context::RequestContext;
use docent_types::query::EventSignal;
use docent_types::{ItemId, ShardId, UserId};
use serde::{Deserialize, Serialize};

/// The most likes that are tested for one list. Each costs a fold-in and the scoring of all rows.
pub const MAX_TESTED_LIKES: usize = 32;

/// A request to score the rows of a list again, each time without one like.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MeasureReasonsRequest {
    pub shard: ShardId,
    pub history: ExplainedHistory,
    pub version: u64,
    pub context: RequestContext,
    /// The time for which the list was ranked, in milliseconds since 1970.
    pub at_ms: i64,
    /// The items of the list.
    pub candidates: Vec<ItemId>,
    /// The likes to test in addition to the newest ones, most promising first.
    pub shortlist: Vec<ItemId>,
    /// The events that count as if they were in the history.
    #[serde(with = "FieldSince35::<8>")]
    pub pending_events: Vec<EventSignal>,
}

/// The history from which a list was computed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExplainedHistory {
    /// A stored history. The request goes to the leader of the user's shard.
    User(UserId),
    /// A basket or a session. The request goes to any replica of an item shard.
    Basket(Vec<EventSignal>),
    /// The cart of a bought-together list, sent like a basket. Only shared orders are measured.
    Cart(Vec<EventSignal>),
}

/// The response to a [`MeasureReasonsRequest`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MeasuredReasons {
    /// One entry for each candidate, or none if the user is unknown or has opted out.
    pub rows: Vec<MeasuredRow>,
    /// True if time ran out before all likes had been tested.
    pub is_partial: bool,
}

/// How one item of a list relates to the history. With variants, everything refers to products.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MeasuredRow {
    /// Whether the history has a like of the item itself, and whether one of those is a purchase.
    pub is_liked: bool,
    pub is_purchased: bool,
    /// The few tested likes with the largest drops, or else with the strongest orders, in descending order. Empty for
    /// a model without a learned ranker.
    pub effects: Vec<LikeEffect>,
    /// The median drop of all tested likes. `None` if no like was left out, as for a cart or a history of one item.
    pub median_drop: Option<f32>,
}

/// What one like does for one item of a list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LikeEffect {
    pub item_id: ItemId,
    /// By how much the model's score falls without the like. It may be negative, and is 0 if it was not measured.
    pub score_drop: f32,
    /// The ranking feature `orders` for this like alone. It is 0 unless the two items were in one order.
    pub order_strength: f32,
}
