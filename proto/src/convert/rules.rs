//! Converts business rules and scenarios. proto3 cannot tell an empty list from an absent one, so both leave a setting
//! to the scenario.

use super::absent_if_empty;
use crate::v1;
use docent_types::rules::{Boost, BusinessRules, Cap, Pin, Scenario, ScenarioChanges};
use docent_types::{Error, ItemId, Result};

pub(super) fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

/// Builds the business rules of a request. An `n` of 0 means that it is not set.
pub(super) fn rules_from_proto(n: u32, filter: String, emphasis: Option<v1::RankingOptions>) -> Result<BusinessRules> {
    v1::Scenario { revision: 0, n: (n > 0).then_some(n), filter, ranking_options: emphasis }.try_into()
}

impl TryFrom<v1::Scenario> for BusinessRules {
    type Error = Error;

    fn try_from(scenario: v1::Scenario) -> Result<BusinessRules> {
        let v1::RankingOptions {
            boost,
            pins,
            caps,
            diversity,
            exploration,
            serendipity,
            exclude_own,
            include_seen,
            backfill,
        } = scenario.ranking_options.unwrap_or_default();
        let pin = |(i, v1::Pin { item_id, position })| {
            Ok(Pin {
                item_id: ItemId::new(item_id).map_err(|error| error.with_field_prefix(&format!("pins[{i}]")))?,
                position,
            })
        };
        let steering = BusinessRules {
            n: scenario.n,
            filter: absent_if_empty(scenario.filter),
            boost: non_empty(boost.into_iter().map(|v1::Boost { filter, factor }| Boost { filter, factor }).collect()),
            pins: non_empty(pins.into_iter().enumerate().map(pin).collect::<Result<_>>()?),
            caps: non_empty(caps.into_iter().map(|v1::Cap { by, max, within }| Cap { by, max, within }).collect()),
            diversity,
            exploration,
            serendipity,
            exclude_own: absent_if_empty(exclude_own),
            include_seen,
            backfill,
        };
        steering.validate().map(|()| steering)
    }
}

impl From<Scenario> for v1::Scenario {
    fn from(Scenario { revision, rules: steering }: Scenario) -> v1::Scenario {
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
        } = steering;
        let pin = |Pin { item_id, position }| v1::Pin { item_id: item_id.into(), position };
        let emphasis = v1::RankingOptions {
            boost: boost.into_iter().flatten().map(|Boost { filter, factor }| v1::Boost { filter, factor }).collect(),
            pins: pins.into_iter().flatten().map(pin).collect(),
            caps: caps.into_iter().flatten().map(|Cap { by, max, within }| v1::Cap { by, max, within }).collect(),
            diversity,
            exploration,
            serendipity,
            exclude_own: exclude_own.unwrap_or_default(),
            include_seen,
            backfill,
        };
        v1::Scenario { revision, n, filter: filter.unwrap_or_default(), ranking_options: Some(emphasis) }
    }
}

impl FromIterator<(String, Scenario)> for v1::Scenarios {
    fn from_iter<I: IntoIterator<Item = (String, Scenario)>>(all: I) -> v1::Scenarios {
        v1::Scenarios { scenarios: all.into_iter().map(|(name, scenario)| (name, scenario.into())).collect() }
    }
}

impl TryFrom<v1::ChangeScenariosRequest> for ScenarioChanges {
    type Error = Error;

    fn try_from(request: v1::ChangeScenariosRequest) -> Result<ScenarioChanges> {
        let mut changes: ScenarioChanges = request.remove.into_iter().map(|name| (name, None)).collect();
        for (name, scenario) in request.set {
            let steering = BusinessRules::try_from(scenario).map_err(|error| error.with_field_prefix(&name))?;
            if changes.insert(name, Some(steering)).is_some() {
                return Err(Error::invalid("remove", "a scenario is both set and removed"));
            }
        }
        Ok(changes)
    }
}
