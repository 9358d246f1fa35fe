//! Scenarios: business rules stored under a name.
//!
//! Filters are parsed by the gateway and not here, because applying an entry must not depend on a build's grammar.

use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput, conflict, not_bootstrapped, not_found};
use docent_types::rules::{MAX_SCENARIOS, Scenario, ScenarioChanges};
use docent_types::schedule::check_name;
use std::sync::Arc;

impl CollectionEditor<'_> {
    /// Applies all changes atomically. A scenario that stays the same keeps its revision.
    pub(super) fn change_scenarios(&mut self, changes: ScenarioChanges) -> ApplyResult {
        self.cluster.cluster.as_ref().ok_or_else(not_bootstrapped)?;
        let mut scenarios = self.collection.scenarios.clone();
        for (name, rules) in changes {
            check_name(&name)?;
            match (scenarios.remove(&name), rules) {
                (None, None) => return Err(not_found(format!("there is no scenario {name}"))),
                (Some(_), None) => self.check_scenario_is_unused(&name)?,
                (old, Some(rules)) => {
                    rules.validate()?;
                    let revision = old.map_or(1, |old| old.revision + u64::from(old.rules != rules));
                    scenarios.insert(name, Arc::new(Scenario { revision, rules }));
                }
            }
        }
        if scenarios.len() > MAX_SCENARIOS {
            return Err(conflict(format!("there can be at most {MAX_SCENARIOS} scenarios; remove some first")));
        }
        if scenarios == self.collection.scenarios {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        for (name, scenario) in &scenarios {
            if self.collection.scenarios.get(name) != Some(scenario) {
                self.record_scenario_edit(name);
            }
        }
        self.collection_mut().scenarios = scenarios;
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }
}
