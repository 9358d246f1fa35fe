//! Reads, validates and changes scenarios, which are business rules stored under a name.

use crate::gateway::Gateway;
use docent_api::operations::Operation;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_rules::grammar::ParseContext;
use docent_rules::rules::CompiledRules;
use docent_types::metadata::ClusterMetadata;
use docent_types::pseudonym::parse_exported;
use docent_types::rules::{BusinessRules, MAX_SCENARIOS, Scenario, ScenarioChanges};
use docent_types::schedule::check_name;
use docent_types::schema::AttributeTypes;
use docent_types::{Error, ErrorKind, Result};
use std::collections::BTreeMap;

/// Returns the scenario called `name`, or a `NotFound` error for the field `scenario`.
pub(crate) fn find_scenario<'a>(metadata: &'a ClusterMetadata, name: &str) -> Result<&'a Scenario> {
    let Some(scenario) = metadata.collection.scenarios.get(name) else {
        let message = format!("there is no scenario {name:.64}; `docent scenario show` lists them");
        return Err(Error::new(ErrorKind::NotFound, message).with_field_prefix("scenario"));
    };
    Ok(scenario)
}

impl Gateway {
    /// Returns all scenarios by name.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub async fn list_scenarios(&self) -> Result<BTreeMap<String, Scenario>> {
        self.admit(Operation::ListScenarios, async { Ok(self.current_scenarios()) }).await
    }

    /// Returns the scenario called `name`.
    ///
    /// # Errors
    /// `NotFound` if there is no such scenario.
    pub async fn get_scenario(&self, name: &str) -> Result<Scenario> {
        let work = async { find_scenario(&self.metadata_view()?.cluster_metadata, name).cloned() };
        self.admit(Operation::GetScenario, work).await
    }

    fn current_scenarios(&self) -> BTreeMap<String, Scenario> {
        let metadata = self.inner.router.cluster_metadata.borrow().clone();
        metadata.collection.scenarios.iter().map(|(name, scenario)| (name.clone(), Scenario::clone(scenario))).collect()
    }

    /// Applies all `changes` atomically, and returns the resulting scenarios.
    ///
    /// With `is_restore`, filters are not checked against the schema, which may have changed since the scenario was
    /// written.
    ///
    /// # Errors
    /// `Invalid`, naming the scenario and field; `NotFound` when removing an unknown scenario; `Conflict` if there
    /// would be too many.
    pub async fn change_scenarios(
        &self,
        changes: ScenarioChanges,
        is_restore: bool,
    ) -> Result<BTreeMap<String, Scenario>> {
        let work = async {
            if changes.len() > MAX_SCENARIOS {
                return Err(Error::invalid("scenarios", format!("a cluster has at most {MAX_SCENARIOS} scenarios")));
            }
            let schema = self.current_schema();
            let no_types = AttributeTypes::new();
            let attribute_types = if is_restore { &no_types } else { &schema.attributes.items };
            let context = ParseContext { attribute_types, now_ms: 0 };
            for (name, rules) in &changes {
                check_name(name)?;
                if let Some(rules) = rules {
                    self.validate_scenario(rules, context, is_restore)
                        .map_err(|error| error.with_field_prefix(name))?;
                }
            }
            self.change_cluster_metadata(CoordinatorRequest::ChangeScenarios(changes)).await?;
            Ok(self.current_scenarios())
        };
        self.admit(Operation::ChangeScenarios, work).await
    }

    fn validate_scenario(&self, rules: &BusinessRules, context: ParseContext<'_>, is_restore: bool) -> Result<()> {
        let mut compiled = CompiledRules::new(rules, &BusinessRules::default(), context)?;
        if is_restore {
            return Ok(());
        }
        compiled.check_owner_attribute(context.attribute_types)?;
        compiled.replace_user_ids(context.attribute_types, |named| {
            if parse_exported(named).is_none() {
                let message = "a scenario is stored as it is written, so it can name a user only by pseudonym; take it \
                               from `docent export items --pseudonymous`, or send the filter with each request";
                return Err(Error::invalid("filter", message));
            }
            self.id_translator().pseudonymize_owner(named)
        })
    }
}
