//! `docent-chaos list`: prints the scenario matrix, including the rows that are not implemented.

use crate::{CommandVerdict, OutputFormat};
use anyhow::Result;
use docent_chaos::scenarios;
use docent_checker::BackendKind;
use docent_checker::matrix::{ImplementationState, ScenarioStatus, scenario_statuses};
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

fn status_to_json(status: &ScenarioStatus) -> serde_json::Value {
    json!({
        "scenario": status.row.name,
        "description": status.row.description,
        "backend": status.backend,
        "state": status.state,
        "reason": status.missing_reason(),
    })
}

pub(crate) fn list(output: OutputFormat) -> Result<CommandVerdict> {
    let statuses = matrix_statuses()?;
    let missing_count = statuses.iter().filter(|status| status.state != ImplementationState::Implemented).count();
    if output == OutputFormat::Json {
        let rows: Vec<_> = statuses.iter().map(status_to_json).collect();
        println!("{:#}", json!({ "rows": rows, "missing": missing_count }));
        return Ok(CommandVerdict::Passed);
    }
    for status in &statuses {
        println!("{:<33} {:<6} {:<21} {}", status.row.name, status.backend, status.state, status.row.description);
    }
    let built_in = scenarios::all()?;
    for scenario in built_in.iter().filter(|scenario| docent_checker::matrix::find(&scenario.name).is_none()) {
        println!(
            "{:<33} {:<6} {:<21} {}",
            scenario.name, scenario.backends[0], "not in the matrix", scenario.description
        );
    }
    println!(
        "\n{} of {} rows are implemented; {missing_count} missing:",
        statuses.len() - missing_count,
        statuses.len()
    );
    for status in statuses.iter().filter(|status| status.state != ImplementationState::Implemented) {
        println!("  {} on the {} backend: {}", status.row.name, status.backend, status.missing_reason());
    }
    Ok(CommandVerdict::Passed)
}
