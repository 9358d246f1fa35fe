//! Business rules (boosts, pins, reserves and caps) and the scenarios that store them under a name.

use crate::external_schemas;
use crate::ids;
use crate::request_options::struct_with_rule_fields;
use crate::time::Timestamp;
use docent_types::ItemId;
use docent_types::list_kind::ListKind;
use docent_types::rules::{self, BusinessRules};
use docent_types::with_request_options;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use utoipa::ToSchema;

with_request_options! {
    struct_with_rule_fields,
    /// One row of a page: its kind of list, its business rules and its fallback. A request's filter applies in addition
    /// to the scenario's, and its other rules override the scenario's.
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
    #[serde(deny_unknown_fields)]
    #[schema(examples(json!({
        "n": 12,
        "filter": "in_stock",
        "boost": [{"filter": "price < 20", "factor": 1.5}],
        "pins": [{"item_id": "i7", "position": 1}]
    })))]
    pub struct Scenario {
        /// Revision, which increases with each change. Ignored in requests.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(read_only)]
        pub revision: Option<u64>,
        /// Kind of list, which replaces the request's. `none` gives no items, but enrolls the user in an experiment.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<external_schemas::ListKind>)]
        pub list: Option<ListKind>,
        /// Kind of list to serve, under the same rules, if the item or user is missing or unknown or the list is empty.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<external_schemas::ListKind>)]
        pub fallback: Option<ListKind>,
    }
}

/// Limits a rule to a period and to some requests. Every part that is set must hold.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RuleCondition {
    /// First time at which the rule applies.
    #[serde(serialize_with = "crate::time::text", skip_serializing_if = "Option::is_none")]
    pub from: Option<Timestamp>,
    /// First time at which the rule no longer applies.
    #[serde(serialize_with = "crate::time::text", skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// Filter expression about the viewed item, the user or the history, such as `item.id == 'i7'`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
}

/// A filter that every item must pass while the rule applies.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FilterRule {
    /// Expression in the language of `filter`.
    pub filter: String,
    /// Dates and a condition for the rule. Default: it always applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub when: Option<RuleCondition>,
}

/// Multiplies the odds that the items that match a filter are chosen. The factors of several boosts multiply.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Boost {
    /// Expression in the language of `filter`.
    pub filter: String,
    /// 0.001 to 1,000. A factor above 1 promotes items and one below 1 demotes them. To compute a factor for each item,
    /// use `boost_formula`.
    #[serde(deserialize_with = "read_factor")]
    pub factor: f64,
    /// Dates and a condition for the rule. Default: it always applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub when: Option<RuleCondition>,
}

/// Reads a number, and tells whoever sends a formula in its place where that belongs.
fn read_factor<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    deserializer.deserialize_f64(FactorVisitor)
}

struct FactorVisitor;

impl Visitor<'_> for FactorVisitor {
    type Value = f64;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a number (a formula belongs in `boost_formula`)")
    }

    fn visit_f64<E>(self, factor: f64) -> Result<f64, E> {
        Ok(factor)
    }

    fn visit_i64<E>(self, factor: i64) -> Result<f64, E> {
        Ok(factor as f64)
    }

    fn visit_u64<E>(self, factor: u64) -> Result<f64, E> {
        Ok(factor as f64)
    }
}

/// Places an item in a fixed position. An item that may not be recommended is omitted with a warning.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Pin {
    /// Id of the item.
    #[serde(deserialize_with = "ids::item_id")]
    #[schema(value_type = ids::Id)]
    pub item_id: ItemId,
    /// Position from 1 to 1,000, counted across pages.
    pub position: u32,
    /// Dates and a condition for the rule. Default: it always applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub when: Option<RuleCondition>,
}

/// Gives a fixed part of each page to the best items that match a filter, and the rest to other items. Set either
/// `count` or `share`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Reserve {
    /// Expression in the language of `filter`.
    pub filter: String,
    /// Number of positions on each page, 1 to 1,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
    /// Fraction of all positions, 0.001 to 1, counted across pages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<f64>,
    /// Dates and a condition for the rule. Default: it always applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub when: Option<RuleCondition>,
}

/// Limits the number of items that have the same value of an attribute.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Cap {
    /// An attribute, or `category`. Items without a value are not limited.
    pub by: String,
    /// Maximum number of items for each value, 1 to 1,000.
    pub max: u32,
    /// Applies the cap to this many first positions, 1 to 100, counted across pages. Default: to each page separately.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within: Option<u32>,
    /// Dates and a condition for the rule. Default: it always applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub when: Option<RuleCondition>,
}

/// All scenarios.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListScenariosResponse {
    /// Scenarios by name, at most 100.
    pub scenarios: BTreeMap<String, Scenario>,
}

/// The earlier revisions of a scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ScenarioHistory {
    /// At most 10 revisions, newest first. There are fewer if the collection's scenarios are large.
    pub revisions: Vec<PastScenario>,
}

/// A revision of a scenario that has been replaced or removed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PastScenario {
    /// The scenario as it was. Put it again to undo the later changes.
    pub scenario: Scenario,
    /// Time at which it ceased to apply, in milliseconds since 1970.
    pub replaced_ms: i64,
}

impl From<rules::PastScenario> for PastScenario {
    fn from(past: rules::PastScenario) -> PastScenario {
        PastScenario { scenario: past.scenario.into(), replaced_ms: past.replaced_ms }
    }
}

impl From<Scenario> for BusinessRules {
    fn from(mut scenario: Scenario) -> BusinessRules {
        let rules = scenario.take_rules();
        BusinessRules { list: scenario.list, fallback: scenario.fallback, ..rules }
    }
}

impl From<rules::Scenario> for Scenario {
    fn from(stored: rules::Scenario) -> Scenario {
        let mut scenario = Scenario {
            revision: Some(stored.revision),
            list: stored.rules.list,
            fallback: stored.rules.fallback,
            ..Scenario::default()
        };
        scenario.set_rules(stored.rules);
        scenario
    }
}

impl From<RuleCondition> for rules::RuleCondition {
    fn from(RuleCondition { from, until, condition }: RuleCondition) -> rules::RuleCondition {
        rules::RuleCondition { from_ms: from.map(|time| time.0), until_ms: until.map(|time| time.0), condition }
    }
}

impl From<rules::RuleCondition> for RuleCondition {
    fn from(rules::RuleCondition { from_ms, until_ms, condition }: rules::RuleCondition) -> RuleCondition {
        RuleCondition { from: from_ms.map(Timestamp), until: until_ms.map(Timestamp), condition }
    }
}

impl From<FilterRule> for rules::FilterRule {
    fn from(FilterRule { filter, when }: FilterRule) -> rules::FilterRule {
        rules::FilterRule { filter, when: when.map(Into::into) }
    }
}

impl From<rules::FilterRule> for FilterRule {
    fn from(rules::FilterRule { filter, when }: rules::FilterRule) -> FilterRule {
        FilterRule { filter, when: when.map(Into::into) }
    }
}

impl From<Boost> for rules::Boost {
    fn from(Boost { filter, factor, when }: Boost) -> rules::Boost {
        rules::Boost { filter, factor, when: when.map(Into::into) }
    }
}

impl From<rules::Boost> for Boost {
    fn from(rules::Boost { filter, factor, when }: rules::Boost) -> Boost {
        Boost { filter, factor, when: when.map(Into::into) }
    }
}

impl From<Pin> for rules::Pin {
    fn from(Pin { item_id, position, when }: Pin) -> rules::Pin {
        rules::Pin { item_id, position, when: when.map(Into::into) }
    }
}

impl From<rules::Pin> for Pin {
    fn from(rules::Pin { item_id, position, when }: rules::Pin) -> Pin {
        Pin { item_id, position, when: when.map(Into::into) }
    }
}

impl From<Reserve> for rules::Reserve {
    fn from(Reserve { filter, count, share, when }: Reserve) -> rules::Reserve {
        rules::Reserve { filter, count, share, when: when.map(Into::into) }
    }
}

impl From<rules::Reserve> for Reserve {
    fn from(rules::Reserve { filter, count, share, when }: rules::Reserve) -> Reserve {
        Reserve { filter, count, share, when: when.map(Into::into) }
    }
}

impl From<Cap> for rules::Cap {
    fn from(Cap { by, max, within, when }: Cap) -> rules::Cap {
        rules::Cap { by, max, within, when: when.map(Into::into) }
    }
}

impl From<rules::Cap> for Cap {
    fn from(rules::Cap { by, max, within, when }: rules::Cap) -> Cap {
        Cap { by, max, within, when: when.map(Into::into) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formula_in_place_of_a_factor_is_refused_with_the_name_of_its_option() {
        let error = serde_json::from_str::<Boost>(r#"{"filter": "on_sale", "factor": "price"}"#).unwrap_err();
        assert!(error.to_string().contains("boost_formula"), "{error}");
    }
}
