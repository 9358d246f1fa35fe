//! Steering as clients state it, in a query or in a named scenario. `docent-steering` compiles and applies it.

use crate::error::{Error, Result};
use crate::event;
use crate::id::ItemId;
use crate::limits::ANSWER_ITEMS_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;

/// Bytes of a filter's text.
pub const FILTER_BYTES_MAX: usize = 4_096;
/// Boosts of a query. A shard searches once for each combination of them that its items have.
pub const BOOSTS_MAX: usize = 6;
/// Pins of a query.
pub const PINS_MAX: usize = 50;
/// Caps of a query.
pub const CAPS_MAX: usize = 4;
/// Positions that a cap may span. Each page has to find out anew which values are used up, at worst with a scan for each.
pub const WITHIN_MAX: u32 = 100;
/// Scenarios of a cluster: every member holds them all.
pub const SCENARIOS_MAX: usize = 100;

/// Settings of a list; `None` leaves one to the scenario, and then to its default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Steering {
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
    pub steering: Steering,
}

/// Scenarios to create or replace, by name; `None` removes one. All take effect together.
pub type ScenarioChanges = BTreeMap<String, Option<Steering>>;

impl Steering {
    /// Checks sizes and ranges, but not the syntax of filters.
    ///
    /// # Errors
    /// `Invalid`, naming the field: `pins[2].position`.
    pub fn validate(&self) -> Result<()> {
        let count = |field, value| in_range(field, value, 1..=ANSWER_ITEMS_MAX);
        self.n.map_or(Ok(()), |n| count("n", n))?;
        self.filter.as_deref().map_or(Ok(()), filter_size)?;
        in_range("diversity", self.diversity.unwrap_or(0.0), 0.0..=1.0)?;
        in_range("exploration", self.exploration.unwrap_or(0.0), 0.0..=1.0)?;
        in_range("serendipity", self.serendipity.unwrap_or(0.0), 0.0..=1.0)?;
        self.exclude_own.as_ref().map_or(Ok(()), |name| event::name("exclude_own", name))?;
        each("boost", self.boost.as_deref(), BOOSTS_MAX, |boost, _| {
            filter_size(&boost.filter).and(in_range("factor", boost.factor, 0.001..=1_000.0))
        })?;
        each("caps", self.caps.as_deref(), CAPS_MAX, |cap, _| {
            event::name("by", &cap.by).and(count("max", cap.max)).and(in_range(
                "within",
                cap.within.unwrap_or(1),
                1..=WITHIN_MAX,
            ))
        })?;
        each("pins", self.pins.as_deref(), PINS_MAX, |pin, before| {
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

fn filter_size(text: &str) -> Result<()> {
    match text.len() {
        ..=FILTER_BYTES_MAX => Ok(()),
        bytes => Err(Error::invalid("filter", format!("the filter has {bytes} bytes; at most {FILTER_BYTES_MAX}"))),
    }
}

fn in_range<T: PartialOrd + Display>(field: &str, value: T, range: RangeInclusive<T>) -> Result<()> {
    let message = || format!("{field} is {value}; it must be {} to {}", range.start(), range.end());
    range.contains(&value).then_some(()).ok_or_else(|| Error::invalid(field, message()))
}

/// Checks the length of a list, and each entry beside those before it.
pub(crate) fn each<T>(
    field: &str,
    list: Option<&[T]>,
    max: usize,
    check: impl Fn(&T, &[T]) -> Result<()>,
) -> Result<()> {
    let list = list.unwrap_or_default();
    if list.len() > max {
        return Err(Error::invalid(field, format!("{field} has {} entries; at most {max}", list.len())));
    }
    (0..list.len()).try_for_each(|i| check(&list[i], &list[..i]).map_err(|error| error.at(&format!("{field}[{i}]"))))
}
