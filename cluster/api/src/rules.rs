//! Steering: boosts, pins, caps, and scenarios that store them under a name.

use crate::endpoint::Endpoint;
use crate::{Empty, list};
use docent_types::rules::{self, BusinessRules};
use docent_types::{ErrorKind, ItemId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Steering for one place in a product. A query adds its own filter to this one, and may replace any other setting.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Revision; each change raises it. Ignored in requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Number of items, 1 to 1,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub n: Option<u32>,
    /// Expression that every item must satisfy, such as `price < 20 and in_stock`; at most 4,096 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    /// Factors for the scores of some items; at most 6.
    #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
    pub boost: Option<Vec<Boost>>,
    /// Items in fixed positions; at most 50.
    #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
    pub pins: Option<Vec<Pin>>,
    /// Limits on items that share a value; at most 4.
    #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
    pub caps: Option<Vec<Cap>>,
    /// Prefers items unlike those above them in the page; 0 to 1. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diversity: Option<f64>,
    /// Share of positions that are drawn at random from the best candidates; 0 to 1. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exploration: Option<f64>,
    /// Prefers items that are unlike the history and less popular; 0 to 1. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serendipity: Option<f64>,
    /// Item attribute that holds user ids: users do not get the items that name them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exclude_own: Option<String>,
    /// Allows items that earlier events would hide. Default: false, but true with `candidates`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub include_seen: Option<bool>,
    /// Fills a short list with popular items that pass the same rules. Default: true for recommendations only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backfill: Option<bool>,
}

/// Factor for the scores of the items that a filter allows. Factors of several boosts multiply.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Boost {
    /// Expression in the language of `filter`.
    pub filter: String,
    /// 0.001 to 1,000. Above 1 moves items up, below 1 down; a negative score is divided by it.
    pub factor: f64,
}

/// Item in a fixed position. It is left out, with a warning, wherever any other item would be.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Pin {
    /// Id of the item.
    #[schema(value_type = String)]
    pub item_id: ItemId,
    /// 1 to 1,000, counted across pages.
    pub position: u32,
}

/// Limit on the items that share a value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Cap {
    /// An attribute, or `category`. Items without a value are not limited.
    pub by: String,
    /// Items for each value, 1 to 1,000.
    pub max: u32,
    /// The first 1 to 100 positions, counted across pages. Default: each page by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within: Option<u32>,
}

/// All scenarios.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListScenariosResponse {
    /// By name, at most 100.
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

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let (path, unknown) = ("/v1/scenarios/{name}", "There is no such scenario");
    vec![
        Endpoint::get("/v1/scenarios", "list_scenarios", "List the scenarios")
            .json_response::<ListScenariosResponse>("All scenarios"),
        Endpoint::get(path, "get_scenario", "Read a scenario")
            .json_response::<Scenario>("The scenario")
            .error_response(ErrorKind::NotFound, unknown),
        Endpoint::put(path, "put_scenario", "Create or replace a scenario")
            .description("Each answer follows exactly one revision, and names it.")
            .body::<Scenario>()
            .json_response::<Scenario>("The scenario with its revision")
            .error_response(ErrorKind::Conflict, "There are 100 scenarios already"),
        Endpoint::delete(path, "delete_scenario", "Remove a scenario")
            .json_response::<Empty>("It is removed")
            .error_response(ErrorKind::NotFound, unknown),
    ]
}
