//! The counts behind the results: what lists have earned by day, origin and item. None names a user.

use crate::DAY_MS;
use crate::codec::FieldSince36;
use crate::currency::CurrencyCode;
use crate::id::{EventId, ItemId, UserId};
use crate::list_kind::ListKind;
use crate::query::QuerySubject;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The most rows in a report, and the most rows of items that one shard contributes to it.
pub const MAX_RESULT_ROWS: u32 = 20_000;
/// Revenue is summed in thousandths, because integers give the same sum in any order and can be subtracted again.
pub const REVENUE_SCALE: f64 = 1_000.0;

/// Every value of [`QuerySubject::result_name`].
const LIST_NAMES: [&str; 12] = [
    "recommendations",
    "bought_together",
    "buy_again",
    "similar",
    "popular",
    "trending",
    "onboarding",
    "recently_viewed",
    "continue",
    "because_you_viewed",
    "latest",
    "text",
];

/// Returns the day of a time, in days of UTC since 1970.
pub fn day_of(timestamp_ms: i64) -> u32 {
    (timestamp_ms / DAY_MS).clamp(0, i64::from(i32::MAX)) as u32
}

/// Returns the start of a day, in milliseconds since 1970.
pub fn day_start_ms(day: u32) -> i64 {
    i64::from(day) * DAY_MS
}

impl QuerySubject {
    /// Returns the kind of list under which the results count this subject. Stored ids depend on these names.
    pub fn result_name(&self) -> &'static str {
        match self {
            QuerySubject::Text(_) => "text",
            _ => self.kind().map_or("onboarding", ListKind::name),
        }
    }
}

/// The scenario and the kind of a list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListOrigin {
    pub scenario: Option<String>,
    pub list: String,
}

impl ListOrigin {
    /// Returns the origins of all kinds of list under one scenario, or under none.
    pub fn all_of(scenario: Option<&str>) -> [ListOrigin; LIST_NAMES.len()] {
        LIST_NAMES.map(|list| ListOrigin { scenario: scenario.map(str::to_owned), list: list.to_owned() })
    }

    /// Returns the 32-bit FNV-1a hash of `LIST/SCENARIO`. Stored events contain it, so it must never change.
    pub fn id(&self) -> OriginId {
        let mut hash: u32 = 0x811c_9dc5;
        for part in [self.list.as_str(), "/", self.scenario.as_deref().unwrap_or_default()] {
            for byte in part.bytes() {
                hash = (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
            }
        }
        OriginId(hash.max(OriginId::FIRST_LIST.0))
    }
}

/// The hash of a [`ListOrigin`], or one of the reserved numbers for counts that belong to no single origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OriginId(pub u32);

impl OriginId {
    /// All purchases and events of the goal, whether or not they are credited to a list.
    pub const SHOP: OriginId = OriginId(0);
    /// All lists together. It is not the sum of the origins, because one order can be credited to several.
    pub const ALL_LISTS: OriginId = OriginId(1);
    /// Impressions and clicks whose recommendation id proves nothing, and purchases that browsers reported.
    pub const UNCOUNTED: OriginId = OriginId(2);
    /// Purchases without a value.
    pub const UNPRICED: OriginId = OriginId(3);
    const FIRST_LIST: OriginId = OriginId(16);

    /// Returns false for the reserved numbers.
    pub fn is_list(self) -> bool {
        self >= OriginId::FIRST_LIST
    }
}

/// What one [`ResultCounts`] is about. Keys sort by day first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ResultKey {
    /// In days of UTC since 1970.
    pub day: u32,
    pub origin: OriginId,
    /// `None` for all items together.
    pub item_id: Option<ItemId>,
    /// The currency of the sales. It is `None` for those that state none, and for all other counts.
    #[serde(with = "FieldSince36::<4>")]
    pub currency: Option<CurrencyCode>,
}

impl ResultKey {
    /// Returns the key of the counts of all items that have no currency.
    pub fn total(day: u32, origin: OriginId) -> ResultKey {
        ResultKey { day, origin, item_id: None, currency: None }
    }
}

/// Counts, or a change of counts, which may be negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultCounts {
    pub lists: i64,
    pub impressions: i64,
    pub clicks: i64,
    pub orders: i64,
    pub purchases: i64,
    /// In units of 1 / [`REVENUE_SCALE`].
    pub revenue: i64,
    /// The events of the schema's goal, or their values, in the same units.
    #[serde(with = "FieldSince36::<7>")]
    pub goal: i64,
}

impl ResultCounts {
    /// Adds `other`. Sums wrap around, so that deleting an absurd event always restores them.
    pub fn accumulate(&mut self, other: ResultCounts) {
        self.lists = self.lists.wrapping_add(other.lists);
        self.impressions = self.impressions.wrapping_add(other.impressions);
        self.clicks = self.clicks.wrapping_add(other.clicks);
        self.orders = self.orders.wrapping_add(other.orders);
        self.purchases = self.purchases.wrapping_add(other.purchases);
        self.revenue = self.revenue.wrapping_add(other.revenue);
        self.goal = self.goal.wrapping_add(other.goal);
    }

    /// Returns the change that undoes these counts.
    #[must_use]
    pub fn negated(self) -> ResultCounts {
        ResultCounts {
            lists: self.lists.wrapping_neg(),
            impressions: self.impressions.wrapping_neg(),
            clicks: self.clicks.wrapping_neg(),
            orders: self.orders.wrapping_neg(),
            purchases: self.purchases.wrapping_neg(),
            revenue: self.revenue.wrapping_neg(),
            goal: self.goal.wrapping_neg(),
        }
    }

    /// Returns true if all counts are 0.
    pub fn is_zero(self) -> bool {
        self == ResultCounts::default()
    }

    /// Returns the key that sorts the most successful row first.
    pub fn rank(self) -> Reverse<[i64; 6]> {
        Reverse([self.revenue, self.purchases, self.goal, self.clicks, self.impressions, self.lists])
    }
}

/// The lists that one process has served in one collection since its previous batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedListBatch {
    /// A random number that the process drew at its start.
    pub writer: u64,
    /// Increases from batch to batch, starting at 1. A shard ignores a number that is not higher than the last one.
    pub number: u64,
    pub counts: Vec<ServedListCount>,
}

/// The number of lists of one origin on one day.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedListCount {
    pub day: u32,
    pub origin: ListOrigin,
    pub lists: i64,
}

/// What some of a user's events contribute to the results. Only `counts` is stored when those events are deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserContribution {
    pub user_id: UserId,
    /// The oldest of the events. The counts are stored only by the command that deletes it, and so at most once.
    pub event_id: EventId,
    pub counts: Vec<(ResultKey, ResultCounts)>,
}

/// The counts that a report needs from each user shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultsQuery {
    pub first_day: u32,
    /// The last day of the period, inclusive.
    pub last_day: u32,
    pub by_day: bool,
    pub by_origin: bool,
    pub by_item: bool,
    /// If set, only the lists of these origins count.
    pub origins: Option<Vec<OriginId>>,
    /// If set, only this item has rows.
    pub item_id: Option<ItemId>,
}

impl ResultsQuery {
    /// Returns true if the query covers the lists of `origin`.
    pub fn covers(&self, origin: OriginId) -> bool {
        origin.is_list() && self.origins.as_ref().is_none_or(|origins| origins.contains(&origin))
    }

    /// Returns the key of the row to which a count belongs, with the count's currency.
    pub fn row_key(&self, key: &ResultKey) -> ResultKey {
        ResultKey {
            day: if self.by_day { key.day } else { self.first_day },
            origin: if self.by_origin { key.origin } else { OriginId::ALL_LISTS },
            item_id: key.item_id.clone(),
            currency: key.currency,
        }
    }
}

/// One user shard's response to a [`ResultsQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardResults {
    /// The counts of all items together, for each day of the period and each origin.
    pub totals: BTreeMap<ResultKey, ResultCounts>,
    /// The counts of items by [`ResultsQuery::row_key`].
    pub items: BTreeMap<ResultKey, ResultCounts>,
    /// The origins under which lists were ever served.
    pub origins: Vec<ListOrigin>,
    /// The counts of items are incomplete before this day.
    pub first_item_day: u32,
    /// True if there were too many rows of items to return them all.
    pub are_items_truncated: bool,
    /// If the shard has writes that are not counted yet, the time of its count in milliseconds since 1970.
    pub outdated_since_ms: Option<i64>,
}
