//! Reads and writes scenarios as TOML, with one table for each, and transfers them to and from a cluster.

use crate::error::{BackupError, Result};
use docent_api::rules::Scenario;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::rules;
use std::collections::BTreeMap;
use std::path::Path;

/// The batch size of a restore. All scenarios together may exceed the size limit of one coordinator log entry.
const SCENARIOS_PER_REQUEST: usize = 8;

/// Scenarios by name.
pub type ScenariosByName = BTreeMap<String, Scenario>;

/// Fetches all scenarios of a cluster.
pub async fn fetch(cluster: &ClusterClient) -> Result<ScenariosByName> {
    from_response(cluster.call_idempotent(GrpcClient::list_scenarios, v1::ListScenariosRequest {}).await?)
}

/// Applies the changes atomically and returns all scenarios as they are afterwards.
pub async fn change(cluster: &ClusterClient, request: &v1::ChangeScenariosRequest) -> Result<ScenariosByName> {
    from_response(cluster.call_idempotent(GrpcClient::change_scenarios, request.clone()).await?)
}

fn from_response(response: v1::Scenarios) -> Result<ScenariosByName> {
    let mut scenarios = ScenariosByName::new();
    for (name, scenario) in response.scenarios {
        let scenario = rules::Scenario { revision: scenario.revision, rules: scenario.try_into()? };
        scenarios.insert(name, scenario.into());
    }
    Ok(scenarios)
}

/// Parses a scenario file into the request that sets its scenarios. `file` is used only in error messages.
///
/// # Errors
/// Invalid TOML or an unknown key is reported with its line number.
pub fn parse(file: &Path, text: &str) -> Result<v1::ChangeScenariosRequest> {
    let scenarios: ScenariosByName = toml::from_str(text).map_err(|error| {
        let text_before_error = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = 1 + text_before_error.matches('\n').count();
        BackupError::invalid_input(format!("{}:{line}: {}", file.display(), error.message().trim())).with_hint(
            "write a table such as [home] for each scenario, as in docs/business-rules.md; nothing was changed",
        )
    })?;
    let mut request = v1::ChangeScenariosRequest::default();
    for (name, scenario) in scenarios {
        request.set.insert(name, rules::Scenario { revision: 0, rules: scenario.into() }.into());
    }
    Ok(request)
}

/// Formats scenarios as the TOML that [`parse`] reads.
pub fn to_toml(scenarios: &ScenariosByName) -> Result<String> {
    toml::to_string(scenarios).map_err(|error| BackupError::failed(format!("cannot write the scenarios: {error}")))
}

/// Sets the scenarios of an export or a backup.
pub async fn restore(cluster: &ClusterClient, file: &Path, text: &str) -> Result<()> {
    let scenarios: Vec<_> = parse(file, text)?.set.into_iter().collect();
    for chunk in scenarios.chunks(SCENARIOS_PER_REQUEST) {
        let set = chunk.iter().cloned().collect();
        change(cluster, &v1::ChangeScenariosRequest { set, is_restore: true, ..Default::default() }).await?;
    }
    Ok(())
}
