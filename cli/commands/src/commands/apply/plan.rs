//! Compares one collection's configuration with the file, and derives the steps without calling anything.
//!
//! The schema precedes the scenarios, whose filters use its types, and the schedules, which may train at once.

use super::file::{CollectionConfig, LimitsConfig, compile_scenario, parse_schedule, scenario_message};
use docent_api::rules::Scenario;
use docent_proto::v1;
use docent_types::collection::{CollectionLimits, CollectionName};
use docent_types::pseudonym::parse_exported;
use docent_types::rules::MAX_SCENARIOS;
use docent_types::schedule::MAX_SCHEDULES;
use docent_types::schema::spec::{EventTypeSpec, SchemaSpec};
use docent_types::schema::{AttributeTypes, HidePolicy, Schema};
use docent_types::{Error, Result};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// One call that changes the cluster.
pub(super) enum ApplyAction {
    /// Creates the collection with this pseudonym scope.
    Create(Option<CollectionName>),
    Undrop,
    SetSchema {
        spec: Box<SchemaSpec>,
        shortens_retention: bool,
    },
    SetScenario(String, Box<v1::Scenario>),
    RemoveScenario(String),
    SetSchedule(v1::Schedule),
    RemoveSchedule(String),
    SetLimits(CollectionLimits),
    Drop,
}

/// An action with its description.
#[derive(Serialize)]
pub(super) struct ApplyStep {
    #[serde(skip)]
    pub(super) action: ApplyAction,
    /// Such as `change scenario home`.
    pub(super) summary: String,
    /// One line for each value that changes.
    pub(super) details: Vec<String>,
    /// One line for each kind of data that the step deletes.
    pub(super) losses: Vec<String>,
    /// One line for each kind of privacy setting that the step changes.
    pub(super) privacy_changes: Vec<String>,
}

/// What `docent apply` does in one collection.
#[derive(Serialize)]
pub(super) struct CollectionPlan {
    pub(super) collection: CollectionName,
    /// In the order of their execution.
    pub(super) steps: Vec<ApplyStep>,
    /// What differs from the file, and stays as it is.
    pub(super) unmanaged: Vec<String>,
    #[serde(skip)]
    should_prune: bool,
    /// False for a collection's own key.
    #[serde(skip)]
    pub(super) may_set_limits: bool,
    /// Whether the schema is the built-in one, and there is no user whose privacy a first one could affect.
    #[serde(skip)]
    pub(super) is_unused: bool,
}

impl CollectionPlan {
    pub(super) fn new(collection: CollectionName, should_prune: bool) -> CollectionPlan {
        CollectionPlan {
            collection,
            steps: Vec::new(),
            unmanaged: Vec::new(),
            should_prune,
            may_set_limits: true,
            is_unused: false,
        }
    }

    pub(super) fn add_step(&mut self, action: ApplyAction, summary: impl Into<String>) -> &mut ApplyStep {
        let index = self.steps.len();
        self.steps.push(ApplyStep {
            action,
            summary: summary.into(),
            details: Vec::new(),
            losses: Vec::new(),
            privacy_changes: Vec::new(),
        });
        &mut self.steps[index]
    }

    /// Returns true if something that the file lacks is to stay, and then lists it as unmanaged.
    pub(super) fn keeps(&mut self, subject: &str) -> bool {
        if !self.should_prune {
            self.unmanaged.push(format!("{subject}, which --prune removes"));
        }
        !self.should_prune
    }

    /// Adds the steps that turn `current` into `desired`.
    ///
    /// # Errors
    /// Names the field of the file that the cluster would reject.
    pub(super) fn compare(&mut self, current: &CollectionConfig, desired: &CollectionConfig) -> Result<()> {
        let old_schema = match current.schema.clone() {
            Some(spec) => spec.into_schema()?,
            None => Schema::for_new_collection(),
        };
        let schema = self.compare_schemas(&old_schema, desired.schema.clone());
        let schema = schema.map_err(|error| error.with_field_prefix("schema"))?;
        self.compare_scenarios(current, desired, &old_schema.attributes.items, &schema.attributes.items)?;
        self.compare_schedules(current, desired)?;
        // This is last, so that a new limit on requests does not slow the other steps down.
        self.compare_limits(current.limits, desired.limits);
        Ok(())
    }

    /// Returns the schema that the collection will have.
    fn compare_schemas(&mut self, old: &Schema, desired: Option<SchemaSpec>) -> Result<Schema> {
        let Some(mut spec) = desired else {
            if !old.is_initial() {
                self.unmanaged.push("the schema".to_owned());
            }
            return Ok(old.clone());
        };
        self.keep_omitted_values(SchemaSpec::from(old), &mut spec);
        // If someone changes the schema after this comparison, the step fails instead of overwriting that.
        spec.revision = Some(old.revision);
        let new = spec.clone().into_replacement_of(old)?;
        if new == *old {
            return Ok(new);
        }

        let shortens_retention = new.expires_more_than(old);
        let is_unused = self.is_unused;
        let step =
            self.add_step(ApplyAction::SetSchema { spec: Box::new(spec), shortens_retention }, "change the schema");
        step.details = old.describe_changes(&new);
        if is_unused {
            return Ok(new);
        }
        if new.changes_retention_of(old) {
            step.privacy_changes.push("the retention of events".to_owned());
        }
        step.privacy_changes.extend(old.changed_privacy_setting(&new));
        let keep_days = old.recommendation_keep_days();
        if new.recommendation_keep_days() < keep_days {
            step.losses.push(format!("stored recommendations are no longer kept for {keep_days} days"));
        }
        Ok(new)
    }

    /// Adds what the file lacks and the collection keeps. Imports declare types and attributes too, so the file's author
    /// may not know of them.
    fn keep_omitted_values(&mut self, old: SchemaSpec, spec: &mut SchemaSpec) {
        let built_in_types = SchemaSpec::from(&Schema::default()).types;
        for (name, current) in &old.types {
            if let Some(desired) = spec.types.get_mut(name) {
                self.keep_type_fields(name, current, desired);
            } else if let Some(built_in) = built_in_types.get(name)
                && (self.should_prune || current == built_in)
            {
                // A file extends the built-in schema, so even --prune only resets such a type.
                spec.types.insert(name.clone(), built_in.clone());
            }
        }
        self.keep_entries("event type", old.types, &mut spec.types);
        self.keep_entries("item attribute", old.item_attributes, &mut spec.item_attributes);
        self.keep_entries("user attribute", old.user_attributes, &mut spec.user_attributes);
        self.keep_entries("feature", old.features, &mut spec.features);
        self.keep_entries("tracked event", old.collector, &mut spec.collector);
        self.keep_entries("ancillary item", old.ancillary_items, &mut spec.ancillary_items);
        self.keep_value("setting anonymity_threshold", old.anonymity_threshold, &mut spec.anonymity_threshold);
        self.keep_value("setting default_keep_days", old.default_keep_days, &mut spec.default_keep_days);
        self.keep_value("setting product_attribute", old.product_attribute, &mut spec.product_attribute);
        self.keep_entries("order status", old.order_statuses, &mut spec.order_statuses);
        self.keep_entries("order amount", old.order_amounts, &mut spec.order_amounts);
        self.keep_value("setting time_zone", old.time_zone, &mut spec.time_zone);
        self.keep_entries("exchange rate", old.exchange_rates, &mut spec.exchange_rates);
        self.keep_value("setting currency", old.currency, &mut spec.currency);
        spec.checkout_is_sale = spec.checkout_is_sale.or(old.checkout_is_sale);
        self.keep_value("setting goal", old.goal, &mut spec.goal);
        self.keep_value("setting users_are_items", old.users_are_items, &mut spec.users_are_items);
        self.keep_value("setting series", old.series, &mut spec.series);
        self.keep_value("setting daily_training", old.daily_training, &mut spec.daily_training);
        if spec.guest_ids.is_empty() && !old.guest_ids.is_empty() && self.keeps("setting guest_ids") {
            spec.guest_ids = old.guest_ids;
        }
        self.keep_value("setting recommendations", old.recommendations, &mut spec.recommendations);
    }

    fn keep_type_fields(&mut self, name: &str, current: &EventTypeSpec, desired: &mut EventTypeSpec) {
        let EventTypeSpec {
            meaning,
            weight,
            scale,
            likes_from,
            dislikes_below,
            hides,
            counts_as_popular,
            keep_days,
            measure,
            ref undoes,
        } = *current;
        let subject = |field: &str| format!("setting types.{name}.{field}");
        self.keep_value(&subject("keep_days"), keep_days, &mut desired.keep_days);
        // The other fields qualify the meaning, and the thresholds also the scale.
        if desired.meaning != meaning {
            return;
        }
        if desired.undoes.is_empty() && !undoes.is_empty() && self.keeps(&subject("undoes")) {
            desired.undoes.clone_from(undoes);
        }
        self.keep_value(&subject("weight"), weight, &mut desired.weight);
        self.keep_value(&subject("hides"), hides.filter(|hides| hides.0 != HidePolicy::Never), &mut desired.hides);
        self.keep_value(&subject("counts_as_popular"), counts_as_popular, &mut desired.counts_as_popular);
        if desired.scale.is_none() && desired.measure.is_none() {
            self.keep_value(&subject("measure"), measure, &mut desired.measure);
            self.keep_value(&subject("scale"), scale, &mut desired.scale);
            if desired.likes_from.is_none() && desired.dislikes_below.is_none() {
                self.keep_value(&subject("likes_from"), likes_from, &mut desired.likes_from);
                self.keep_value(&subject("dislikes_below"), dislikes_below, &mut desired.dislikes_below);
            }
        }
    }

    fn keep_entries<T>(&mut self, kind: &str, current: BTreeMap<String, T>, desired: &mut BTreeMap<String, T>) {
        for (name, entry) in current {
            if !desired.contains_key(&name) && self.keeps(&format!("{kind} {name}")) {
                desired.insert(name, entry);
            }
        }
    }

    fn compare_scenarios(
        &mut self,
        current: &CollectionConfig,
        desired: &CollectionConfig,
        old_types: &AttributeTypes,
        types: &AttributeTypes,
    ) -> Result<()> {
        check_count("scenarios", &current.scenarios, &desired.scenarios, MAX_SCENARIOS)?;
        for (name, scenario) in &desired.scenarios {
            let old = current.scenarios.get(name);
            let message = scenario_message(scenario);
            let is_changed = old.is_none_or(|old| scenario_message(old) != message);
            // A stored scenario may contradict a later schema. An export of that state must still apply.
            if is_changed || types != old_types {
                check_scenario(scenario, types)
                    .map_err(|error| error.with_field_prefix(&format!("scenarios.{name}")))?;
            }
            if is_changed {
                let verb = if old.is_some() { "change" } else { "add" };
                let action = ApplyAction::SetScenario(name.clone(), Box::new(message));
                let step = self.add_step(action, format!("{verb} scenario {name}"));
                step.details = describe_changes(&json!(old), &json!(scenario));
            }
        }
        for name in current.scenarios.keys() {
            if !desired.scenarios.contains_key(name) && !self.keeps(&format!("scenario {name}")) {
                self.add_step(ApplyAction::RemoveScenario(name.clone()), format!("remove scenario {name}"));
            }
        }
        Ok(())
    }

    fn compare_schedules(&mut self, current: &CollectionConfig, desired: &CollectionConfig) -> Result<()> {
        check_count("schedules", &current.schedules, &desired.schedules, MAX_SCHEDULES)?;
        for (name, request) in &desired.schedules {
            let old = current.schedules.get(name);
            let schedule = parse_schedule(name, request)?;
            if old.is_some_and(|old| parse_schedule(name, old).is_ok_and(|old| old == schedule)) {
                continue;
            }
            let message = v1::Schedule {
                name: schedule.name,
                settings: Some(request.settings.clone().into()),
                every_ms: schedule.every_ms,
                after_events: schedule.after_events,
                ..Default::default()
            };
            let verb = if old.is_some() { "change" } else { "add" };
            let step = self.add_step(ApplyAction::SetSchedule(message), format!("{verb} schedule {name}"));
            step.details = describe_changes(&json!(old), &json!(request));
        }
        for name in current.schedules.keys() {
            if !desired.schedules.contains_key(name) && !self.keeps(&format!("schedule {name}")) {
                self.add_step(ApplyAction::RemoveSchedule(name.clone()), format!("remove schedule {name}"));
            }
        }
        Ok(())
    }

    fn compare_limits(&mut self, old: LimitsConfig, mut new: LimitsConfig) {
        if !self.may_set_limits {
            for change in describe_changes(&json!(old), &json!(new)) {
                self.unmanaged.push(format!("limit {change}, which needs a key of the cluster"));
            }
            return;
        }
        self.keep_value("limit requests_per_second", old.requests_per_second, &mut new.requests_per_second);
        self.keep_value("limit stored_bytes", old.stored_bytes, &mut new.stored_bytes);
        self.keep_value("limit model_bytes", old.model_bytes, &mut new.model_bytes);
        if new != old {
            let step = self.add_step(ApplyAction::SetLimits(new.into()), "change the limits");
            step.details = describe_changes(&json!(old), &json!(new));
        }
    }

    fn keep_value<T>(&mut self, subject: &str, current: Option<T>, desired: &mut Option<T>) {
        if current.is_some() && desired.is_none() && self.keeps(subject) {
            *desired = current;
        }
    }
}

/// Checks that the old and the new entries fit together, because entries are added before others are removed.
pub(super) fn check_count<K: Ord, T, U>(
    field: &str,
    current: &BTreeMap<K, T>,
    desired: &BTreeMap<K, U>,
    max: usize,
) -> Result<()> {
    let count = current.len() + desired.keys().filter(|name| !current.contains_key(name)).count();
    if count > max {
        let message = format!("with the existing ones there would be {count}; at most {max} are allowed");
        return Err(Error::invalid(field, message));
    }
    Ok(())
}

/// Checks a scenario against the types of item attributes, as a node will.
fn check_scenario(scenario: &Scenario, types: &AttributeTypes) -> Result<()> {
    let mut compiled = compile_scenario(scenario, types)?;
    compiled.check_owner_attribute(types)?;
    compiled.replace_user_ids(types, |user| match parse_exported(user) {
        Some(_) => Ok(user.to_owned()),
        None => Err(Error::invalid("filter", "a scenario can name a user only by pseudonym")),
    })
}

/// Returns a line for each field in which two objects differ. `null` counts as an empty object.
fn describe_changes(old: &Value, new: &Value) -> Vec<String> {
    let objects = [old, new].into_iter().filter_map(Value::as_object);
    let keys: BTreeSet<&String> = objects.flat_map(|object| object.keys()).collect();
    let mut lines = Vec::new();
    for key in keys {
        match (&old[key], &new[key]) {
            (old, new) if old == new => {}
            (old, new) if new.is_object() => lines.extend(describe_changes(old, new)),
            (Value::Null, new) => lines.push(format!("{key}: {new}")),
            (old, Value::Null) => lines.push(format!("{key}: {old} -> not set")),
            (old, new) => lines.push(format!("{key}: {old} -> {new}")),
        }
    }
    lines
}
