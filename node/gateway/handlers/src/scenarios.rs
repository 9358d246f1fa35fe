//! Reads, validates and changes scenarios, which are business rules stored under a name.

use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::gateway::metadata::find_scenario;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_rules::grammar::ParseContext;
use docent_rules::rules::CompiledRules;
use docent_types::pseudonym::parse_exported;
use docent_types::rules::{BusinessRules, MAX_SCENARIOS, PastScenario, Scenario, ScenarioChanges, ScenarioEdit};
use docent_types::schedule::check_name;
use docent_types::schema::AttributeTypes;
use docent_types::{Error, Result};
use futures::future::BoxFuture;
use std::collections::BTreeMap;

/// The operations on scenarios.
#[derive(Clone, Copy)]
pub struct ScenarioHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> ScenarioHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Returns all scenarios by name.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub fn list_scenarios(self) -> BoxFuture<'a, Result<BTreeMap<String, Scenario>>> {
        self.gateway.admit(Operation::ListScenarios, async move { Ok(self.current_scenarios()) })
    }

    /// Returns the scenario called `name`.
    ///
    /// # Errors
    /// `NotFound` if there is no such scenario.
    pub fn get_scenario(self, name: &'a str) -> BoxFuture<'a, Result<Scenario>> {
        let work = async move { find_scenario(&self.gateway.metadata_view()?.collection, name).cloned() };
        self.gateway.admit(Operation::GetScenario, work)
    }

    /// Returns the earlier revisions of a scenario, newest first. It may have been removed.
    ///
    /// # Errors
    /// `NotFound` if there is neither such a scenario nor an earlier revision of it.
    pub fn get_scenario_history(self, name: &'a str) -> BoxFuture<'a, Result<Vec<PastScenario>>> {
        let work = async move {
            let collection = self.gateway.collection();
            let of_scenario = collection.scenario_history.iter().filter(|past| past.name == name);
            let history: Vec<PastScenario> = of_scenario.map(|past| PastScenario::clone(past)).collect();
            if history.is_empty() {
                find_scenario(&collection, name)?;
            }
            Ok(history)
        };
        self.gateway.admit(Operation::GetScenario, work)
    }

    fn current_scenarios(self) -> BTreeMap<String, Scenario> {
        let collection = self.gateway.collection();
        collection.scenarios.iter().map(|(name, scenario)| (name.clone(), Scenario::clone(scenario))).collect()
    }

    /// Applies all `changes` atomically, and returns the resulting scenarios.
    ///
    /// With `is_restore`, filters are not checked against the schema, which may have changed since the scenario was
    /// written.
    ///
    /// # Errors
    /// `Invalid`, naming the scenario and field; `NotFound` when removing an unknown scenario; `Conflict` if there
    /// would be too many, or if a scenario is not at `if_revision`.
    pub fn change_scenarios(
        self,
        changes: ScenarioChanges,
        if_revision: Option<u64>,
        is_restore: bool,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Scenario>>> {
        let work = async move {
            if changes.len() > MAX_SCENARIOS {
                return Err(Error::invalid("scenarios", format!("a cluster has at most {MAX_SCENARIOS} scenarios")));
            }
            let schema = self.gateway.current_schema();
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
            let edit = ScenarioEdit { changes, if_revision };
            self.gateway.change_cluster_metadata(CoordinatorRequest::EditScenarios(edit)).await?;
            Ok(self.current_scenarios())
        };
        self.gateway.admit(Operation::ChangeScenarios, work)
    }

    fn validate_scenario(self, rules: &BusinessRules, context: ParseContext<'_>, is_restore: bool) -> Result<()> {
        let mut compiled = CompiledRules::new(rules, &BusinessRules::default(), context)?;
        for kind in rules.list.iter().chain(&rules.fallback) {
            if let Some(feature) = kind.required_feature() {
                self.gateway
                    .newest_metadata()
                    .require_format(feature.format(), &format!("the list {}", kind.name()))?;
            }
        }
        self.check_origin_pseudonyms(rules)?;
        if is_restore {
            return Ok(());
        }
        if self.gateway.collection().is_copy() {
            compiled.reject_stored_pseudonyms()?;
        }
        compiled.check_owner_attribute(context.attribute_types)?;
        compiled.replace_user_ids(context.attribute_types, |named| {
            if parse_exported(named).is_none() {
                let message = "a scenario is stored as it is written, so it can name a user only by pseudonym; take it \
                               from `docent export items --pseudonymous`, or send the filter with each request";
                return Err(Error::invalid("filter", message));
            }
            let mut ids = self.gateway.id_translator();
            match ids.load_origin_pseudonym(named) {
                Some(stored) => Ok(stored),
                None => ids.pseudonymize_owner(named),
            }
        })
    }

    /// A copy accepts those pseudonyms of its origin that its scenarios name, so its own keys may add no others.
    fn check_origin_pseudonyms(self, rules: &BusinessRules) -> Result<()> {
        if self.gateway.principal().own_collection().is_none() {
            return Ok(());
        }
        let collection = self.gateway.collection();
        let mut ids = self.gateway.id_translator();
        for named in rules.named_pseudonyms() {
            if ids.load_origin_pseudonym(named).is_some() && !collection.has_scenario_naming(named) {
                let message = "the scenario names a pseudonym of another collection; take this collection's from \
                               `docent export items --pseudonymous`, or use a key of the cluster";
                return Err(Error::invalid("filter", message));
            }
        }
        Ok(())
    }
}
