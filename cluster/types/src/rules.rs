//! Business rules as clients specify them, in a query or in a named scenario. `docent-rules` compiles and applies
//! them. The rules that are a single number, boolean or string are declared in [`crate::request_options`].

use crate::codec::FieldSince34;
use crate::error::{Error, Result};
use crate::event;
use crate::id::ItemId;
use crate::limits::MAX_RESPONSE_ITEMS;
use crate::pseudonym::find_exported;
use crate::request_options::REQUEST_OPTIONS;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;

pub use crate::request_options::BusinessRules;

/// The maximum length of a filter expression.
pub const MAX_FILTER_BYTES: usize = 128 << 10;
/// The maximum length of a rule's condition. Every request parses those of all its rules.
pub const MAX_CONDITION_BYTES: usize = 1_024;
/// The maximum number of entries in `filters`.
pub const MAX_FILTER_RULES: usize = 4;
/// The maximum number of boosts in a query. A shard searches once for each combination of boosts that its items match.
pub const MAX_BOOSTS: usize = 6;
/// The factors that a boost may have.
pub const BOOST_FACTORS: RangeInclusive<f64> = 0.001..=1_000.0;
/// The maximum number of pins in a query.
pub const MAX_PINS: usize = 50;
/// The maximum number of reserves in a query. Each costs one more search.
pub const MAX_RESERVES: usize = 4;
/// The shares of a list that a reserve may have.
pub const RESERVE_SHARES: RangeInclusive<f64> = 0.001..=1.0;
/// The maximum number of caps in a query.
pub const MAX_CAPS: usize = 4;
/// The maximum number of positions that a cap may span. Each page must work out again which values have reached their
/// cap, which can take one scan per value.
pub const MAX_CAP_POSITIONS: u32 = 100;
/// The maximum number of scenarios in a cluster. Every member keeps all of them in memory.
pub const MAX_SCENARIOS: usize = 100;

/// Limits a rule to a period and to some requests. Every part that is set must hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleCondition {
    /// The first time at which the rule applies, in milliseconds since 1970.
    pub from_ms: Option<i64>,
    /// The first time at which it no longer applies.
    pub until_ms: Option<i64>,
    /// An expression in the filter language about the viewed item, the user or the history.
    pub condition: Option<String>,
}

impl RuleCondition {
    /// Returns true if a time, in milliseconds since 1970, is within the rule's period.
    pub fn covers(&self, time_ms: i64) -> bool {
        self.from_ms.is_none_or(|from_ms| from_ms <= time_ms) && self.until_ms.is_none_or(|until_ms| time_ms < until_ms)
    }
}

fn validate_condition(when: Option<&RuleCondition>) -> Result<()> {
    let Some(when) = when else { return Ok(()) };
    if when.from_ms.is_some_and(|from_ms| !when.covers(from_ms)) {
        return Err(Error::invalid("when.until", "until must be later than from"));
    }
    let bytes = when.condition.as_ref().map_or(0, String::len);
    if bytes > MAX_CONDITION_BYTES {
        let message = format!("the condition has {bytes} bytes; at most {MAX_CONDITION_BYTES}");
        return Err(Error::invalid("when.condition", message));
    }
    Ok(())
}

/// A filter that applies in addition to the option `filter`, and that can have a condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilterRule {
    pub filter: String,
    pub when: Option<RuleCondition>,
}

/// Multiplies the odds that the items that a filter allows are chosen.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Boost {
    pub filter: String,
    /// The factor on the odds, from 0.001 to 1,000.
    pub factor: f64,
    #[serde(default, with = "FieldSince34::<3>")]
    pub when: Option<RuleCondition>,
}

/// A rule that places an item at a fixed position of the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    pub item_id: ItemId,
    /// The position, from 1 to 1,000, counted across pages.
    pub position: u32,
    #[serde(default, with = "FieldSince34::<3>")]
    pub when: Option<RuleCondition>,
}

/// A rule that gives a fixed part of each page to the best items that a filter allows, and the rest to other items.
/// Exactly one of `count` and `share` must be set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Reserve {
    pub filter: String,
    /// The number of positions on each page, 1 to 1,000.
    pub count: Option<u32>,
    /// The fraction of all positions, 0.001 to 1, counted across pages.
    pub share: Option<f64>,
    #[serde(default, with = "FieldSince34::<4>")]
    pub when: Option<RuleCondition>,
}

impl Reserve {
    fn validate(&self, earlier: &[Reserve]) -> Result<()> {
        check_filter_size("filter", &self.filter)?;
        validate_condition(self.when.as_ref())?;
        match (self.count, self.share) {
            (Some(count), None) => check_range("count", count, 1..=MAX_RESPONSE_ITEMS),
            (None, Some(share)) => {
                check_range("share", share, RESERVE_SHARES)?;
                let total = share + earlier.iter().filter_map(|reserve| reserve.share).sum::<f64>();
                // The margin allows for rounding, as in 0.1 + 0.2 + 0.7.
                if total > 1.0 + 1e-9 {
                    return Err(Error::invalid("share", format!("the shares add up to {total:.3}; at most 1")));
                }
                Ok(())
            }
            _ => Err(Error::invalid("count", "a reserve needs either count or share, but not both")),
        }
    }
}

/// A rule that limits how many items in a list may share a category or an attribute value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cap {
    /// The field whose values are limited: the name of an attribute, or `category`.
    pub by: String,
    /// The maximum number of items for each value, 1 to 1,000.
    pub max: u32,
    /// Applies the cap to the first 1 to 100 positions, counted across pages. `None` applies it to each page
    /// separately.
    pub within: Option<u32>,
    #[serde(default, with = "FieldSince34::<4>")]
    pub when: Option<RuleCondition>,
}

/// Business rules stored under a name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Scenario {
    /// The revision, which starts at 1 and increases by one with each change.
    pub revision: u64,
    pub rules: BusinessRules,
}

/// Scenarios to create or replace, by name; `None` removes one. All take effect together.
pub type ScenarioChanges = BTreeMap<String, Option<BusinessRules>>;

/// Changes of scenarios that can be undone, and that can be guarded against concurrent ones.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScenarioEdit {
    pub changes: ScenarioChanges,
    /// The revision that each changed scenario must have, where 0 means that it must not exist.
    pub if_revision: Option<u64>,
}

/// A revision of a scenario that has been replaced or removed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PastScenario {
    pub name: String,
    pub scenario: Scenario,
    /// The time at which it ceased to apply, in milliseconds since 1970.
    pub replaced_ms: i64,
}

impl BusinessRules {
    /// Returns the exported pseudonyms in all expressions, whatever they are compared with.
    pub fn named_pseudonyms(&self) -> Vec<&str> {
        let mut expressions: Vec<&String> = self.filter.iter().chain(&self.boost_formula).collect();
        expressions.extend(self.filters.iter().flatten().map(|rule| &rule.filter));
        expressions.extend(self.boost.iter().flatten().map(|rule| &rule.filter));
        expressions.extend(self.reserve.iter().flatten().map(|rule| &rule.filter));

        let mut conditions: Vec<&RuleCondition> = Vec::new();
        conditions.extend(self.filters.iter().flatten().flat_map(|rule| &rule.when));
        conditions.extend(self.boost.iter().flatten().flat_map(|rule| &rule.when));
        conditions.extend(self.reserve.iter().flatten().flat_map(|rule| &rule.when));
        conditions.extend(self.pins.iter().flatten().flat_map(|rule| &rule.when));
        conditions.extend(self.caps.iter().flatten().flat_map(|rule| &rule.when));
        expressions.extend(conditions.into_iter().flat_map(|when| &when.condition));
        expressions.into_iter().map(String::as_str).flat_map(find_exported).collect()
    }

    /// Gives the rules of an arm the kind of list and the fallback of the `row` that it replaces, unless they have a
    /// kind. An arm that only changes the ranking would otherwise also change what the row is.
    pub fn inherit_list(&mut self, row: &BusinessRules) {
        if self.list.is_none() {
            self.list = row.list;
            self.fallback = self.fallback.or(row.fallback);
        }
    }

    /// Checks sizes and ranges, but not the syntax of filters.
    ///
    /// # Errors
    /// `Invalid`, naming the field: `pins[2].position`.
    pub fn validate(&self) -> Result<()> {
        for option in REQUEST_OPTIONS {
            option.validate(self)?;
        }

        validate_list("filters", self.filters.as_deref(), MAX_FILTER_RULES, |rule, _| {
            validate_condition(rule.when.as_ref())?;
            check_filter_size("filter", &rule.filter)
        })?;
        validate_list("boost", self.boost.as_deref(), MAX_BOOSTS, |boost, _| {
            validate_condition(boost.when.as_ref())?;
            check_filter_size("filter", &boost.filter)?;
            check_range("factor", boost.factor, BOOST_FACTORS)
        })?;
        validate_list("reserve", self.reserve.as_deref(), MAX_RESERVES, Reserve::validate)?;
        validate_list("caps", self.caps.as_deref(), MAX_CAPS, |cap, _| {
            validate_condition(cap.when.as_ref())?;
            event::validate_name("by", &cap.by)?;
            check_range("max", cap.max, 1..=MAX_RESPONSE_ITEMS)?;
            check_range("within", cap.within.unwrap_or(1), 1..=MAX_CAP_POSITIONS)
        })?;
        validate_list("pins", self.pins.as_deref(), MAX_PINS, |pin, before| {
            validate_condition(pin.when.as_ref())?;
            // Pins with different conditions may never meet. If they do, their precedence decides.
            if before.iter().any(|other| other.item_id == pin.item_id && other.when == pin.when) {
                return Err(Error::invalid("item_id", format!("{} is pinned twice", pin.item_id)));
            }
            if before.iter().any(|other| other.position == pin.position && other.when == pin.when) {
                return Err(Error::invalid("position", format!("two items are pinned to position {}", pin.position)));
            }
            check_range("position", pin.position, 1..=MAX_RESPONSE_ITEMS)
        })
    }
}

pub(crate) fn check_filter_size(field: &str, text: &str) -> Result<()> {
    match text.len() {
        ..=MAX_FILTER_BYTES => Ok(()),
        bytes => Err(Error::invalid(
            field,
            format!(
                "the {field} has {bytes} bytes; at most {MAX_FILTER_BYTES}. Send a long list of ids as `candidates`"
            ),
        )),
    }
}

pub(crate) fn check_range<T: PartialOrd + Display>(field: &str, value: T, range: RangeInclusive<T>) -> Result<()> {
    if range.contains(&value) {
        return Ok(());
    }
    Err(Error::invalid(field, format!("{field} is {value}; it must be {} to {}", range.start(), range.end())))
}

/// Checks the length of a list, and calls `check` with each entry and the entries before it.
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
    for (index, entry) in list.iter().enumerate() {
        check(entry, &list[..index]).map_err(|error| error.with_field_prefix(&format!("{field}[{index}]")))?;
    }
    Ok(())
}
