//! Scenarios: read from the catalog, checked here, changed through the coordinator.

use crate::gateway::Gateway;
use docent_proto::internal::coordinator::Request as Ask;
use docent_steering::grammar::Context;
use docent_steering::rules::Rules;
use docent_types::catalog::Catalog;
use docent_types::schedule::check_name;
use docent_types::schema::Declared;
use docent_types::steering::{SCENARIOS_MAX, Scenario, ScenarioChanges, Steering};
use docent_types::{Error, Kind, Result};
use std::collections::BTreeMap;

/// A scenario by name.
pub(crate) fn find<'a>(catalog: &'a Catalog, name: &str) -> Result<&'a Scenario> {
    let unknown =
        || Error::new(Kind::NotFound, format!("there is no scenario {name:.64}; `docent scenario show` lists them"));
    catalog.scenarios.get(name).map(|scenario| &**scenario).ok_or_else(|| unknown().at("scenario"))
}

impl Gateway {
    /// All scenarios, by name.
    ///
    /// # Errors
    /// `Overloaded` when too many requests are at work.
    pub async fn scenarios(&self) -> Result<BTreeMap<String, Scenario>> {
        self.admit("list_scenarios", async { Ok(self.known_scenarios()) }).await
    }

    /// One scenario.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn scenario(&self, name: &str) -> Result<Scenario> {
        self.admit("get_scenario", async { find(&self.view()?.catalog, name).cloned() }).await
    }

    fn known_scenarios(&self) -> BTreeMap<String, Scenario> {
        let catalog = self.shared.route.catalog.borrow().clone();
        catalog.scenarios.iter().map(|(name, scenario)| (name.clone(), Scenario::clone(scenario))).collect()
    }

    /// Makes all changes or none, and gives the scenarios as they are then. A restore skips the check against the schema,
    /// which may have changed after the scenario was written.
    ///
    /// # Errors
    /// `Invalid` naming scenario and field; `NotFound` for the removal of an unknown one; `Conflict` for too many.
    pub async fn change_scenarios(
        &self,
        changes: ScenarioChanges,
        is_restore: bool,
    ) -> Result<BTreeMap<String, Scenario>> {
        let work = async {
            if changes.len() > SCENARIOS_MAX {
                return Err(Error::invalid("scenarios", format!("a cluster has at most {SCENARIOS_MAX} scenarios")));
            }
            let (schema, none) = (self.known_schema(), Declared::new());
            let context = Context { declared: if is_restore { &none } else { &schema.attributes.items }, now_ms: 0 };
            for (name, steering) in &changes {
                check_name(name)?;
                if let Some(steering) = steering {
                    Rules::new(steering, &Steering::default(), context).map_err(|error| error.at(name))?;
                }
            }
            self.change(Ask::ChangeScenarios(changes)).await?;
            Ok(self.known_scenarios())
        };
        self.admit_write("change_scenarios", work).await
    }
}
