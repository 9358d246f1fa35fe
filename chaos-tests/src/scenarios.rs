//! Loads chaos scenarios, either the built-in ones from `chaos-tests/scenarios` or a file that the user supplies.

use anyhow::{Context, Result, bail};
use docent_checker::ChaosScenario;
use std::path::Path;

/// The contents of the built-in scenario files, embedded at build time.
const FILES: &[&str] = include!(concat!(env!("OUT_DIR"), "/scenarios.rs"));

/// Returns all built-in scenarios, sorted by name.
///
/// # Errors
/// Fails if a built-in scenario is invalid, which is a bug in this build.
pub fn all() -> Result<Vec<ChaosScenario>> {
    let files = FILES.iter().map(|text| (*text).to_owned());
    let mut all = Vec::new();
    for text in files.chain(move_kill_scenarios()) {
        let first_line = text.lines().next().unwrap_or_default();
        all.push(ChaosScenario::from_toml(&text).with_context(|| first_line.to_owned())?);
    }
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(all)
}

/// Returns the text of the scenarios that kill each member involved in a replica move during each phase of the move.
fn move_kill_scenarios() -> Vec<String> {
    const TEMPLATE: &str = include_str!("../scenarios/move-kill.toml.template");
    const PHASES: [&str; 4] = ["begun", "learner", "joint", "leaving"];
    const ROLES_AND_TARGETS: [(&str, &str); 3] =
        [("source", "move-source"), ("target", "move-target"), ("coordinator", "coordinator-leader")];

    let mut scenarios = Vec::new();
    for phase in PHASES {
        for (role, target) in ROLES_AND_TARGETS {
            scenarios.push(TEMPLATE.replace("{phase}", phase).replace("{role}", role).replace("{target}", target));
        }
    }
    scenarios
}

/// Returns the built-in scenario with the given name, or else reads the scenario from a file at that path.
///
/// # Errors
/// Fails if neither exists, or if the file is invalid. In that case the error names the offending field.
pub fn find(name_or_file: &str) -> Result<ChaosScenario> {
    if let Some(scenario) = all()?.into_iter().find(|scenario| scenario.name == name_or_file) {
        return Ok(scenario);
    }
    let path = Path::new(name_or_file);
    if path.is_file() {
        let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        return ChaosScenario::from_toml(&text).with_context(|| format!("the scenario file {}", path.display()));
    }
    bail!("there is no scenario `{name_or_file}`, and no file of that name; `docent-chaos list` shows all names")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_built_in_scenario_parses_and_has_a_unique_name() {
        let all = all().unwrap();
        assert!(all.windows(2).all(|pair| pair[0].name != pair[1].name));
        assert!(all.iter().any(|scenario| scenario.name == "leader-loss"));
        assert_eq!(all.iter().filter(|scenario| scenario.name.starts_with("move-kill-")).count(), 12);
    }

    /// A drill sees its clients' calls, the cluster's status and its own restarts, but counts nothing in the logs.
    #[test]
    fn a_scenario_for_drills_requires_only_what_a_drill_can_observe() {
        use docent_checker::BackendKind;
        use docent_checker::history::ObservationKind as Kind;
        let of_calls =
            [Kind::EventsAcked, Kind::Queries, Kind::Blocks, Kind::OptOuts, Kind::TakeDowns, Kind::Deletions];
        let of_cluster = [Kind::Elections, Kind::Digests, Kind::Moves, Kind::Restarts];
        for scenario in all().unwrap().iter().filter(|scenario| scenario.backends.contains(&BackendKind::Drill)) {
            for kind in scenario.expect.observations.keys() {
                assert!(of_calls.contains(kind) || of_cluster.contains(kind), "{} requires {kind}", scenario.name);
            }
        }
    }

    #[test]
    fn the_error_for_an_unknown_scenario_points_to_the_list_command() {
        let error = |name: &str| format!("{:#}", find(name).unwrap_err());
        assert!(error("no-such-thing").contains("docent-chaos list"));
    }
}
