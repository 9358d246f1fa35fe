//! Steering as clients state it, in a query or in a named scenario. `docent-steering` compiles and applies it.

use crate::error::{Error, Result};
use crate::event;
use crate::id::ItemId;
use crate::limits::MAX_RESPONSE_ITEMS;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;

/// Bytes of a filter's text.
pub const MAX_FILTER_BYTES: usize = 4_096;
/// Boosts of a query. A shard searches once for each combination of them that its items have.
pub const MAX_BOOSTS: usize = 6;
/// Pins of a query.
pub const MAX_PINS: usize = 50;
/// Caps of a query.
pub const MAX_CAPS: usize = 4;
/// Positions that a cap may span. Each page has to find out anew which values are used up, at worst with a scan for each.
pub const MAX_CAP_POSITIONS: u32 = 100;
/// Scenarios of a cluster: every member holds them all.
pub const MAX_SCENARIOS: usize = 100;

/// Settings of a list; `None` leaves one to the scenario, and then to its default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BusinessRules {
    /// Items of a page, 1 to 1,000.
    pub n: Option<u32>,
    /// An expression that every item must satisfy.
    pub filter: Option<String>,
    pub boost: Option<Vec<Boost>>,
    pub pins: Option<Vec<Pin>>,
    pub caps: Option<Vec<Cap>>,
    /// Prefers items unlike those above them in the page; 0 to 1.
    pub diversity: Option<f64>,
    /// Share of positions that are drawn at random from the best candidates; 0 to 1.
    pub exploration: Option<f64>,
    /// Prefers items that are unlike the history and less popular; 0 to 1.
    pub serendipity: Option<f64>,
    /// An item attribute that holds user ids: users do not get the items that name them.
    pub exclude_own: Option<String>,
    /// Allows items that the user's or the session's events would hide. Blocks hold regardless.
    pub include_seen: Option<bool>,
    /// Fills a short list with popular items that pass the same rules.
    pub backfill: Option<bool>,
}

/// Multiplies the scores of the items that a filter allows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Boost {
    pub filter: String,
    /// 0.001 to 1,000.
    pub factor: f64,
}

/// Puts an item in a position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    pub item_id: ItemId,
    /// 1 to 1,000, counted across pages.
    pub position: u32,
}

/// Limits the items that share a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cap {
    /// An attribute, or `category`.
    pub by: String,
    /// Items for each value, 1 to 1,000.
    pub max: u32,
    /// The first 1 to 100 positions, counted across pages; `None` for each page by itself.
    pub within: Option<u32>,
}

/// Steering stored under a name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Scenario {
    /// Rises by one with each change, from 1.
    pub revision: u64,
    pub rules: BusinessRules,
}

/// Scenarios to create or replace, by name; `None` removes one. All take effect together.
pub type ScenarioChanges = BTreeMap<String, Option<BusinessRules>>;

impl BusinessRules {
    /// Checks sizes and ranges, but not the syntax of filters.
    ///
    /// # Errors
    /// `Invalid`, naming the field: `pins[2].position`.
    pub fn validate(&self) -> Result<()> {
        let count = |field, value| check_range(field, value, 1..=MAX_RESPONSE_ITEMS);
        self.n.map_or(Ok(()), |n| count("n", n))?;
        self.filter.as_deref().map_or(Ok(()), check_filter_size)?;
        check_range("diversity", self.diversity.unwrap_or(0.0), 0.0..=1.0)?;
        check_range("exploration", self.exploration.unwrap_or(0.0), 0.0..=1.0)?;
        check_range("serendipity", self.serendipity.unwrap_or(0.0), 0.0..=1.0)?;
        self.exclude_own.as_ref().map_or(Ok(()), |name| event::validate_name("exclude_own", name))?;
        validate_list("boost", self.boost.as_deref(), MAX_BOOSTS, |boost, _| {
            check_filter_size(&boost.filter).and(check_range("factor", boost.factor, 0.001..=1_000.0))
        })?;
        validate_list("caps", self.caps.as_deref(), MAX_CAPS, |cap, _| {
            event::validate_name("by", &cap.by).and(count("max", cap.max)).and(check_range(
                "within",
                cap.within.unwrap_or(1),
                1..=MAX_CAP_POSITIONS,
            ))
        })?;
        validate_list("pins", self.pins.as_deref(), MAX_PINS, |pin, before| {
            if before.iter().any(|other| other.item_id == pin.item_id) {
                return Err(Error::invalid("item_id", format!("{} is pinned twice", pin.item_id)));
            }
            if before.iter().any(|other| other.position == pin.position) {
                return Err(Error::invalid("position", format!("two items are pinned to position {}", pin.position)));
            }
            count("position", pin.position)
        })
    }
}

fn check_filter_size(text: &str) -> Result<()> {
    match text.len() {
        ..=MAX_FILTER_BYTES => Ok(()),
        bytes => Err(Error::invalid("filter", format!("the filter has {bytes} bytes; at most {MAX_FILTER_BYTES}"))),
    }
}

fn check_range<T: PartialOrd + Display>(field: &str, value: T, range: RangeInclusive<T>) -> Result<()> {
    let message = || format!("{field} is {value}; it must be {} to {}", range.start(), range.end());
    range.contains(&value).then_some(()).ok_or_else(|| Error::invalid(field, message()))
}

/// Checks the length of a list, and each entry beside those before it.
pub(crate) fn validate_list<T>(
    field: &str,
    list: Option<&[T]>,
    max: usize,
    check: impl Fn(&T, &[T]) -> Result<()>,
) -> Result<()> {
    let list = list.unwrap_or_default();
    if list.len() > max {
        return Err(Error::invalid(field, format!("{field} has {} entries; at most {max}", list.len())));
    }
    (0..list.len()).try_for_each(|i| {
        check(&list[i], &list[..i]).map_err(|error| error.with_field_prefix(&format!("{field}[{i}]")))
    })
}
