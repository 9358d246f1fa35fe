//! Converts business rules and scenarios. proto3 cannot tell an empty list from an absent one, so both leave a setting
//! to the scenario.

use super::absent_if_empty;
use crate::v1;
use docent_types::rules::{Boost, BusinessRules, Cap, Pin, Scenario, ScenarioChanges};
use docent_types::{Error, ItemId, Result};

/// Maps the empty list to `None`.
pub(super) fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

/// Builds the business rules of a request. An `n` of 0 means that it is not set.
pub(super) fn rules_from_proto(
    n: u32,
    filter: String,
    ranking_options: Option<v1::RankingOptions>,
) -> Result<BusinessRules> {
    let scenario = v1::Scenario { revision: 0, n: (n > 0).then_some(n), filter, ranking_options };
    BusinessRules::try_from(scenario)
}

/// Converts pins. An error names the index of the pin.
fn pins_from_proto(messages: Vec<v1::Pin>) -> Result<Vec<Pin>> {
    let mut pins = Vec::with_capacity(messages.len());
    for (i, pin) in messages.into_iter().enumerate() {
        let item_id = ItemId::new(pin.item_id).map_err(|error| error.with_field_prefix(&format!("pins[{i}]")))?;
        pins.push(Pin { item_id, position: pin.position });
    }
    Ok(pins)
}

fn pin_to_proto(pin: Pin) -> v1::Pin {
    v1::Pin { item_id: pin.item_id.into(), position: pin.position }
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
        let rules = BusinessRules {
            n: scenario.n,
            filter: absent_if_empty(scenario.filter),
            boost: non_empty(boost.into_iter().map(|v1::Boost { filter, factor }| Boost { filter, factor }).collect()),
            pins: non_empty(pins_from_proto(pins)?),
            caps: non_empty(caps.into_iter().map(|v1::Cap { by, max, within }| Cap { by, max, within }).collect()),
            diversity,
            exploration,
            serendipity,
            exclude_own: absent_if_empty(exclude_own),
            include_seen,
            backfill,
        };
        rules.validate()?;
        Ok(rules)
    }
}

impl From<Scenario> for v1::Scenario {
    fn from(scenario: Scenario) -> v1::Scenario {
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
        let ranking_options = v1::RankingOptions {
            boost: boost.into_iter().flatten().map(|Boost { filter, factor }| v1::Boost { filter, factor }).collect(),
            pins: pins.into_iter().flatten().map(pin_to_proto).collect(),
            caps: caps.into_iter().flatten().map(|Cap { by, max, within }| v1::Cap { by, max, within }).collect(),
            diversity,
            exploration,
            serendipity,
            exclude_own: exclude_own.unwrap_or_default(),
            include_seen,
            backfill,
        };
        v1::Scenario {
            revision: scenario.revision,
            n,
            filter: filter.unwrap_or_default(),
            ranking_options: Some(ranking_options),
        }
    }
}

impl FromIterator<(String, Scenario)> for v1::Scenarios {
    fn from_iter<I: IntoIterator<Item = (String, Scenario)>>(scenarios: I) -> v1::Scenarios {
        v1::Scenarios { scenarios: scenarios.into_iter().map(|(name, scenario)| (name, scenario.into())).collect() }
    }
}

impl TryFrom<v1::ChangeScenariosRequest> for ScenarioChanges {
    type Error = Error;

    fn try_from(request: v1::ChangeScenariosRequest) -> Result<ScenarioChanges> {
        let mut changes: ScenarioChanges = request.remove.into_iter().map(|name| (name, None)).collect();
        for (name, scenario) in request.set {
            let rules = BusinessRules::try_from(scenario).map_err(|error| error.with_field_prefix(&name))?;
            if changes.insert(name, Some(rules)).is_some() {
                return Err(Error::invalid("remove", "a scenario is both set and removed"));
            }
        }
        Ok(changes)
    }
}
