//! Steering and scenarios. proto3 cannot tell an empty list from an absent one, so both leave a setting to the scenario.

use super::absent_if_empty;
use crate::v1;
use docent_types::steering::{Boost, Cap, Pin, Scenario, ScenarioChanges, Steering};
use docent_types::{Error, ItemId, Result};

pub(super) fn given<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

/// The steering of a request, where an `n` of 0 is none.
pub(super) fn steering(n: u32, filter: String, emphasis: Option<v1::Emphasis>) -> Result<Steering> {
    v1::Scenario { revision: 0, n: (n > 0).then_some(n), filter, emphasis }.try_into()
}

impl TryFrom<v1::Scenario> for Steering {
    type Error = Error;

    fn try_from(scenario: v1::Scenario) -> Result<Steering> {
        let v1::Emphasis {
            boost,
            pins,
            caps,
            diversity,
            exploration,
            serendipity,
            exclude_own,
            include_seen,
            backfill,
        } = scenario.emphasis.unwrap_or_default();
        let pin = |(i, v1::Pin { item_id, position })| {
            Ok(Pin { item_id: ItemId::new(item_id).map_err(|error| error.at(&format!("pins[{i}]")))?, position })
        };
        let steering = Steering {
            n: scenario.n,
            filter: absent_if_empty(scenario.filter),
            boost: given(boost.into_iter().map(|v1::Boost { filter, factor }| Boost { filter, factor }).collect()),
            pins: given(pins.into_iter().enumerate().map(pin).collect::<Result<_>>()?),
            caps: given(caps.into_iter().map(|v1::Cap { by, max, within }| Cap { by, max, within }).collect()),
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
    fn from(Scenario { revision, steering }: Scenario) -> v1::Scenario {
        let Steering {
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
        let emphasis = v1::Emphasis {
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
        v1::Scenario { revision, n, filter: filter.unwrap_or_default(), emphasis: Some(emphasis) }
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
            let steering = Steering::try_from(scenario).map_err(|error| error.at(&name))?;
            if changes.insert(name, Some(steering)).is_some() {
                return Err(Error::invalid("remove", "a scenario is both set and removed"));
            }
        }
        Ok(changes)
    }
}
