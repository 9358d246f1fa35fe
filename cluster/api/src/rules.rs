//! Business rules (boosts, pins and caps) and the scenarios that store them under a name.

use crate::list;
use docent_types::ItemId;
use docent_types::rules::{self, BusinessRules};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The business rules for one placement in a product, such as the home page. A request's filter applies in addition to
/// the scenario's, and its other rules override the scenario's.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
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
    pub revision: Option<u64>,
    /// Number of items, 1 to 1,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1000)]
    pub n: Option<u32>,
    /// Expression that every item must satisfy, such as `price < 20 and in_stock`; at most 4,096 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    /// Factors for the scores of some items; at most 6.
    #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 6)]
    pub boost: Option<Vec<Boost>>,
    /// Items in fixed positions; at most 50.
    #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 50)]
    pub pins: Option<Vec<Pin>>,
    /// Limits on items that share a value; at most 4.
    #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 4)]
    pub caps: Option<Vec<Cap>>,
    /// Prefers items that differ from those above them in the page; 0 to 1. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diversity: Option<f64>,
    /// Fraction of positions that are drawn at random from the best candidates; 0 to 1. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exploration: Option<f64>,
    /// Prefers items that differ from the history and are less popular; 0 to 1. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serendipity: Option<f64>,
    /// Name of an item attribute that holds user ids. Items whose attribute names the user are excluded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exclude_own: Option<String>,
    /// Allows items that earlier events would hide. Default: false, but true with `candidates`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub include_seen: Option<bool>,
    /// Fills a short list with popular items that pass the same rules. Default: true for recommendations only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backfill: Option<bool>,
}

/// Multiplies the scores of the items that match a filter. The factors of several boosts multiply.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Boost {
    /// Expression in the language of `filter`.
    pub filter: String,
    /// 0.001 to 1,000. A factor above 1 promotes items and one below 1 demotes them. A negative score is divided by it.
    pub factor: f64,
}

/// Places an item in a fixed position. An item that may not be recommended is omitted with a warning.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Pin {
    /// Id of the item.
    #[schema(value_type = String)]
    pub item_id: ItemId,
    /// Position from 1 to 1,000, counted across pages.
    pub position: u32,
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
}

/// All scenarios.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListScenariosResponse {
    /// Scenarios by name, at most 100.
    pub scenarios: BTreeMap<String, Scenario>,
}

fn map_optional_list<T, U>(list: Option<Vec<T>>, convert: impl Fn(T) -> U) -> Option<Vec<U>> {
    list.map(|list| list.into_iter().map(convert).collect())
}

impl From<Scenario> for BusinessRules {
    fn from(scenario: Scenario) -> BusinessRules {
        let Scenario {
            revision: _,
            n,
            filter,
            boost,
            pins,
            caps,
            diversity,
            exploration,
            serendipity,
            exclude_own,
            include_seen,
            backfill,
        } = scenario;
        let boost = map_optional_list(boost, |Boost { filter, factor }| rules::Boost { filter, factor });
        let pins = map_optional_list(pins, |Pin { item_id, position }| rules::Pin { item_id, position });
        let caps = map_optional_list(caps, |Cap { by, max, within }| rules::Cap { by, max, within });
        BusinessRules {
            n,
            filter,
            boost,
            pins,
            caps,
            diversity,
            exploration,
            serendipity,
            exclude_own,
            include_seen,
            backfill,
        }
    }
}

impl From<rules::Scenario> for Scenario {
    fn from(scenario: rules::Scenario) -> Scenario {
        let BusinessRules {
            n,
            filter,
            boost,
            pins,
            caps,
            diversity,
            exploration,
            serendipity,
            exclude_own,
            include_seen,
            backfill,
        } = scenario.rules;
        let boost = map_optional_list(boost, |rules::Boost { filter, factor }| Boost { filter, factor });
        let pins = map_optional_list(pins, |rules::Pin { item_id, position }| Pin { item_id, position });
        let caps = map_optional_list(caps, |rules::Cap { by, max, within }| Cap { by, max, within });
        Scenario {
            revision: Some(scenario.revision),
            n,
            filter,
            boost,
            pins,
            caps,
            diversity,
            exploration,
            serendipity,
            exclude_own,
            include_seen,
            backfill,
        }
    }
}
