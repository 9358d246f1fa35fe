//! Scenarios as a TOML file with a table for each, and their way from and to a cluster.

use crate::client::{self, Client, Cluster, Repeat};
use crate::failure::{Failure, Result};
use docent_api::steering::Scenario;
use docent_proto::v1;
use docent_types::steering;
use std::collections::BTreeMap;
use std::path::Path;

/// A restore sends this many at a time. All of a cluster's scenarios may be larger than one log entry of the coordinators.
const SCENARIOS_PER_REQUEST: usize = 20;

/// Scenarios by name.
pub type Scenarios = BTreeMap<String, Scenario>;

/// A cluster's scenarios.
pub async fn fetch(cluster: &Cluster) -> Result<Scenarios> {
    let call = |mut client: Client| async move { client.list_scenarios(v1::ListScenariosRequest {}).await };
    received(cluster.call(Repeat::Safe, call).await.map_err(client::failure)?)
}

/// Makes all changes or none, and gives the scenarios as they are then.
pub async fn change(cluster: &Cluster, request: &v1::ChangeScenariosRequest) -> Result<Scenarios> {
    let call = |mut client: Client| async move { client.change_scenarios(request.clone()).await };
    received(cluster.call(Repeat::Safe, call).await.map_err(client::failure)?)
}

fn received(all: v1::Scenarios) -> Result<Scenarios> {
    let one = |(name, scenario): (String, v1::Scenario)| {
        Ok((name, steering::Scenario { revision: scenario.revision, steering: scenario.try_into()? }.into()))
    };
    all.scenarios.into_iter().map(one).collect()
}

/// The request that sets the scenarios of a file.
///
/// # Errors
/// Bad TOML or an unknown key, with its line.
pub fn parse(file: &Path, text: &str) -> Result<v1::ChangeScenariosRequest> {
    let scenarios: Scenarios = toml::from_str(text).map_err(|error| {
        let line =
            1 + error.span().and_then(|span| text.get(..span.start)).map_or(0, |before| before.matches('\n').count());
        Failure::usage(format!("{}:{line}: {}", file.display(), error.message().trim()))
            .advise("write a table such as [home] for each scenario, as in docs/steering.md; nothing was changed")
    })?;
    let sent = |scenario: Scenario| steering::Scenario { revision: 0, steering: scenario.into() }.into();
    let set = scenarios.into_iter().map(|(name, scenario)| (name, sent(scenario))).collect();
    Ok(v1::ChangeScenariosRequest { set, ..Default::default() })
}

/// Scenarios in the form that [`parse`] reads.
pub fn text(scenarios: &Scenarios) -> Result<String> {
    toml::to_string(scenarios).map_err(|error| Failure::failed(format!("cannot write the scenarios: {error}")))
}

/// Sets the scenarios of an export or a backup.
pub async fn restore(cluster: &Cluster, file: &Path, text: &str) -> Result<()> {
    let scenarios: Vec<_> = parse(file, text)?.set.into_iter().collect();
    for chunk in scenarios.chunks(SCENARIOS_PER_REQUEST) {
        let set = chunk.iter().cloned().collect();
        change(cluster, &v1::ChangeScenariosRequest { set, is_restore: true, ..Default::default() }).await?;
    }
    Ok(())
}
