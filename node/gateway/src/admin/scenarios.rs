//! Scenarios: read from the catalog, checked here, changed through the coordinator.

use crate::gateway::Gateway;
use docent_proto::internal::coordinator::CoordinatorRequest as Ask;
use docent_steering::grammar::ParseContext;
use docent_steering::rules::CompiledRules;
use docent_types::metadata::ClusterMetadata;
use docent_types::rules::{BusinessRules, MAX_SCENARIOS, Scenario, ScenarioChanges};
use docent_types::schedule::check_name;
use docent_types::schema::AttributeTypes;
use docent_types::{Error, ErrorKind, Result};
use std::collections::BTreeMap;

/// A scenario by name.
pub(crate) fn find_scenario<'a>(catalog: &'a ClusterMetadata, name: &str) -> Result<&'a Scenario> {
    let unknown = || {
        Error::new(ErrorKind::NotFound, format!("there is no scenario {name:.64}; `docent scenario show` lists them"))
    };
    catalog.scenarios.get(name).map(|scenario| &**scenario).ok_or_else(|| unknown().with_field_prefix("scenario"))
}

impl Gateway {
    /// All scenarios, by name.
    ///
    /// # Errors
    /// `Overloaded` when too many requests are at work.
    pub async fn list_scenarios(&self) -> Result<BTreeMap<String, Scenario>> {
        self.admit_query("list_scenarios", async { Ok(self.current_scenarios()) }).await
    }

    /// One scenario.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn get_scenario(&self, name: &str) -> Result<Scenario> {
        self.admit_query("get_scenario", async {
            find_scenario(&self.metadata_view()?.cluster_metadata, name).cloned()
        })
        .await
    }

    fn current_scenarios(&self) -> BTreeMap<String, Scenario> {
        let catalog = self.inner.router.cluster_metadata.borrow().clone();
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
            if changes.len() > MAX_SCENARIOS {
                return Err(Error::invalid("scenarios", format!("a cluster has at most {MAX_SCENARIOS} scenarios")));
            }
            let (schema, none) = (self.current_schema(), AttributeTypes::new());
            let context =
                ParseContext { attribute_types: if is_restore { &none } else { &schema.attributes.items }, now_ms: 0 };
            for (name, steering) in &changes {
                check_name(name)?;
                if let Some(steering) = steering {
                    CompiledRules::new(steering, &BusinessRules::default(), context)
                        .map_err(|error| error.with_field_prefix(name))?;
                }
            }
            self.change_cluster_metadata(Ask::ChangeScenarios(changes)).await?;
            Ok(self.current_scenarios())
        };
        self.admit_write("change_scenarios", work).await
    }
}
