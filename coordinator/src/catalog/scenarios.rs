//! Scenarios: steering stored under a name. Gateways have parsed the filters; `apply` must not depend on a build's grammar.

use super::{Answer, Applied, State, Step, conflict, not_found, unborn};
use docent_types::schedule::check_name;
use docent_types::steering::{SCENARIOS_MAX, Scenario, ScenarioChanges};
use std::sync::Arc;

impl State {
    /// Makes all changes or none. A scenario that stays the same keeps its revision.
    pub(super) fn change_scenarios(&mut self, changes: ScenarioChanges) -> Applied {
        self.catalog.cluster.as_ref().ok_or_else(unborn)?;
        let mut scenarios = self.catalog.scenarios.clone();
        for (name, steering) in changes {
            check_name(&name)?;
            match (scenarios.remove(&name), steering) {
                (None, None) => return Err(not_found(format!("there is no scenario {name}"))),
                (Some(_), None) => {}
                (old, Some(steering)) => {
                    steering.validate()?;
                    let revision = old.map_or(1, |old| old.revision + u64::from(old.steering != steering));
                    scenarios.insert(name, Arc::new(Scenario { revision, steering }));
                }
            }
        }
        if scenarios.len() > SCENARIOS_MAX {
            return Err(conflict(format!("a cluster has at most {SCENARIOS_MAX} scenarios; remove some first")));
        }
        if scenarios == self.catalog.scenarios {
            return Ok(Step::Same(Answer::Done));
        }
        self.catalog_mut().scenarios = scenarios;
        Ok(Step::Changed(Answer::Done))
    }
}
