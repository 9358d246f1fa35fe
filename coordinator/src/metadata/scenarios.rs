//! Scenarios: business rules stored under a name.
//!
//! Filters are parsed by the gateway and not here, because applying an entry must not depend on a build's grammar.

use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput, conflict, not_bootstrapped, not_found};
use docent_types::codec;
use docent_types::rules::{MAX_SCENARIOS, PastScenario, Scenario, ScenarioChanges, ScenarioEdit};
use docent_types::schedule::check_name;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of earlier revisions that are kept of each scenario.
const MAX_PAST_REVISIONS: usize = 10;
/// The encoded size of a collection's earlier revisions. Every member keeps those of all collections in memory.
const MAX_HISTORY_BYTES: usize = 160 << 10;

impl CollectionEditor<'_> {
    /// Checks the expected revision, applies the changes, and adds what they replace to the history.
    pub(super) fn edit_scenarios(&mut self, edit: ScenarioEdit, now_ms: i64) -> ApplyResult {
        let mut replaced = Vec::new();
        let mut created_names = Vec::new();
        for (name, rules) in &edit.changes {
            let current = self.collection.scenarios.get(name);
            // A request that is repeated after a timeout finds its own result, which is no conflict.
            if current.map(|scenario| &scenario.rules) == rules.as_ref() {
                continue;
            }
            let revision = current.map_or(0, |scenario| scenario.revision);
            if let Some(expected) = edit.if_revision
                && expected != revision
            {
                return Err(conflict(format!(
                    "scenario {name} has changed: its revision is {revision}, not {expected}; read it again"
                )));
            }
            match current {
                Some(scenario) => {
                    let scenario = Scenario::clone(scenario);
                    replaced.push(Arc::new(PastScenario { name: name.clone(), scenario, replaced_ms: now_ms }));
                }
                None => created_names.push(name.clone()),
            }
        }

        let effect = self.change_scenarios(edit.changes)?;
        if matches!(effect, CommandEffect::Unchanged(_)) {
            return Ok(effect);
        }
        let collection = self.collection_mut();
        // A scenario that comes back continues its revisions, or an editor who holds an old one could overwrite it.
        for name in created_names {
            if let Some(past) = collection.scenario_history.iter().find(|past| past.name == name)
                && let Some(scenario) = collection.scenarios.get_mut(&name)
            {
                Arc::make_mut(scenario).revision = past.scenario.revision + 1;
            }
        }
        replaced.append(&mut collection.scenario_history);
        collection.scenario_history = bounded_history(replaced);
        Ok(effect)
    }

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
                    self.cluster.check_filter_limits(&rules)?;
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

/// Returns the newest revisions that fit within the limits. Both lists have the newest first.
fn bounded_history(history: Vec<Arc<PastScenario>>) -> Vec<Arc<PastScenario>> {
    let mut kept = Vec::new();
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut total_bytes = 0;
    for past in history {
        let count = counts.entry(past.name.clone()).or_default();
        *count += 1;
        if *count > MAX_PAST_REVISIONS {
            continue;
        }
        total_bytes += codec::encode_numbered(&*past).len();
        if total_bytes > MAX_HISTORY_BYTES {
            break;
        }
        kept.push(past);
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::CoordinatorCommand;
    use crate::metadata::property_tests::MetadataFixture;
    use docent_types::ErrorKind;
    use docent_types::rules::BusinessRules;

    /// Sets the `n` of a scenario of about 4 kB, or removes it.
    fn edit(name: &str, n: Option<u32>, if_revision: Option<u64>) -> CoordinatorCommand {
        let rules =
            n.map(|n| BusinessRules { n: Some(n), filter: Some("a".repeat(4_000)), ..BusinessRules::default() });
        let edit = ScenarioEdit { changes: [(name.to_owned(), rules)].into(), if_revision };
        CoordinatorCommand::EditScenarios { edit, now_ms: 0 }
    }

    #[test]
    fn an_edit_of_an_old_revision_is_refused_unless_it_is_a_retry() {
        let mut log = MetadataFixture::with_nodes(1);
        log.expect_ok(edit("home", Some(1), Some(0)));
        log.expect_ok(edit("home", Some(1), Some(0)));
        log.expect_ok(edit("home", None, Some(1)));
        log.expect_ok(edit("home", Some(2), Some(0)));
        assert_eq!(log.apply(edit("home", Some(3), Some(1))).unwrap_err().kind, ErrorKind::Conflict);
    }

    #[test]
    fn the_history_keeps_the_newest_revisions_within_its_limits() {
        let mut log = MetadataFixture::with_nodes(1);
        for n in 1..=13 {
            log.expect_ok(edit("home", Some(n), None));
        }
        let revisions: Vec<u64> = log.collection().scenario_history.iter().map(|past| past.scenario.revision).collect();
        assert_eq!(revisions, [12, 11, 10, 9, 8, 7, 6, 5, 4, 3]);

        for n in 1..=60 {
            log.expect_ok(edit(&format!("row{}", n % 6), Some(n), None));
        }
        assert!(log.collection().scenario_history.len() <= MAX_HISTORY_BYTES / 4_000);
    }
}
