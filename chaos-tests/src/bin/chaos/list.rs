//! `docent-chaos list`: prints the built-in scenarios, and the backends on which each can run.

use crate::{CommandVerdict, OutputFormat};
use anyhow::Result;
use docent_chaos::scenarios;
use serde_json::json;

pub(crate) fn list(output: OutputFormat) -> Result<CommandVerdict> {
    let scenarios = scenarios::all()?;
    if output == OutputFormat::Json {
        let mut rows = Vec::new();
        for scenario in &scenarios {
            for backend in &scenario.backends {
                rows.push(
                    json!({ "scenario": scenario.name, "description": scenario.description, "backend": backend }),
                );
            }
        }
        println!("{:#}", json!({ "rows": rows }));
        return Ok(CommandVerdict::Passed);
    }
    for scenario in &scenarios {
        let backends: Vec<&str> = scenario.backends.iter().map(|backend| backend.name()).collect();
        println!("{:<33} {:<18} {}", scenario.name, backends.join(", "), scenario.description);
    }
    Ok(CommandVerdict::Passed)
}
