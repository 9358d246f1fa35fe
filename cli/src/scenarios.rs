//! Scenarios as a TOML file with a table for each, and their way from and to a cluster.

use crate::client::{self, CallRetryPolicy, ClusterClient, GrpcClient};
use crate::error::{CliError, Result};
use docent_api::rules::Scenario;
use docent_proto::v1;
use docent_types::rules;
use std::collections::BTreeMap;
use std::path::Path;

/// A restore sends this many at a time. All of a cluster's scenarios may be larger than one log entry of the coordinators.
const SCENARIOS_PER_REQUEST: usize = 20;

/// Scenarios by name.
pub type ScenariosByName = BTreeMap<String, Scenario>;

/// A cluster's scenarios.
pub async fn fetch(cluster: &ClusterClient) -> Result<ScenariosByName> {
    let call = |mut client: GrpcClient| async move { client.list_scenarios(v1::ListScenariosRequest {}).await };
    from_response(cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?)
}

/// Makes all changes or none, and gives the scenarios as they are then.
pub async fn change(cluster: &ClusterClient, request: &v1::ChangeScenariosRequest) -> Result<ScenariosByName> {
    let call = |mut client: GrpcClient| async move { client.change_scenarios(request.clone()).await };
    from_response(cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?)
}

fn from_response(all: v1::Scenarios) -> Result<ScenariosByName> {
    let one = |(name, scenario): (String, v1::Scenario)| {
        Ok((name, rules::Scenario { revision: scenario.revision, rules: scenario.try_into()? }.into()))
    };
    all.scenarios.into_iter().map(one).collect()
}

/// The request that sets the scenarios of a file.
///
/// # Errors
/// Bad TOML or an unknown key, with its line.
pub fn parse(file: &Path, text: &str) -> Result<v1::ChangeScenariosRequest> {
    let scenarios: ScenariosByName = toml::from_str(text).map_err(|error| {
        let line =
            1 + error.span().and_then(|span| text.get(..span.start)).map_or(0, |before| before.matches('\n').count());
        CliError::usage(format!("{}:{line}: {}", file.display(), error.message().trim()))
            .with_hint("write a table such as [home] for each scenario, as in docs/steering.md; nothing was changed")
    })?;
    let sent = |scenario: Scenario| rules::Scenario { revision: 0, rules: scenario.into() }.into();
    let set = scenarios.into_iter().map(|(name, scenario)| (name, sent(scenario))).collect();
    Ok(v1::ChangeScenariosRequest { set, ..Default::default() })
}

/// Scenarios in the form that [`parse`] reads.
pub fn to_toml(scenarios: &ScenariosByName) -> Result<String> {
    toml::to_string(scenarios).map_err(|error| CliError::failed(format!("cannot write the scenarios: {error}")))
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
