//! `docent-chaos list`: prints the scenario matrix, including the rows that are not implemented.

use crate::{CommandVerdict, OutputFormat};
use anyhow::Result;
use docent_chaos::scenarios;
use docent_trial::BackendKind;
use docent_trial::matrix::{ImplementationState, ScenarioStatus, scenario_statuses};
use serde_json::json;

/// Returns the status of every matrix row on every backend. Simulation rows count as built only if `docent-sim` exists.
pub(crate) fn matrix_statuses() -> Result<Vec<ScenarioStatus>> {
    let mut built = scenarios::available()?;
    if crate::sim::sim_binary().is_err() {
        built.retain(|(_, backend)| *backend != BackendKind::Sim);
    }
    let built: Vec<(&str, BackendKind)> = built.iter().map(|(name, backend)| (name.as_str(), *backend)).collect();
    Ok(scenario_statuses(&built))
}

pub(crate) fn list(output: OutputFormat) -> Result<CommandVerdict> {
    let all = matrix_statuses()?;
    let missing = all.iter().filter(|one| one.state != ImplementationState::Implemented).count();
    if output == OutputFormat::Json {
        let row = |one: &ScenarioStatus| json!({ "scenario": one.row.name, "what": one.row.description, "world": one.backend, "state": one.state, "why": one.missing_reason() });
        let rows: Vec<_> = all.iter().map(row).collect();
        println!("{:#}", json!({ "rows": rows, "missing": missing }));
        return Ok(CommandVerdict::Passed);
    }
    for one in &all {
        println!("{:<33} {:<6} {:<21} {}", one.row.name, one.backend, one.state, one.row.description);
    }
    let ours = scenarios::all()?;
    for scenario in ours.iter().filter(|scenario| docent_trial::matrix::find(&scenario.name).is_none()) {
        println!("{:<33} {:<6} {:<21} {}", scenario.name, scenario.worlds[0], "beside the matrix", scenario.shows);
    }
    println!("\n{} of {} rows are there, {missing} are missing:", all.len() - missing, all.len());
    for one in all.iter().filter(|one| one.state != ImplementationState::Implemented) {
        println!("  {} in the {}: {}", one.row.name, one.backend, one.missing_reason());
    }
    Ok(CommandVerdict::Passed)
}
