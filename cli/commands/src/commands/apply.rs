//! `docent apply` and `docent config export`: make a cluster match a configuration file, and write such a file.
//!
//! `apply` keeps no state. It compares the file with the cluster each time, so it can be interrupted and repeated.

mod current;
pub mod file;
mod plan;

use crate::commands::collections::is_dropped;
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::output;
use current::VisibleCollections;
use docent_api::collections::DEFAULT_DROP_KEEP_DAYS;
use docent_backup::schema::describe_expiry;
use docent_client::{ClusterClient, CollectionName, GrpcClient, GrpcMethod};
use docent_proto::v1;
use docent_types::collection::MAX_COLLECTIONS;
use docent_types::schema::spec::SchemaSpec;
use docent_types::schema::{EventType, Schema};
use docent_types::{Error, ErrorKind};
use file::{ClusterConfig, CollectionConfig, ConfigContent, ConfigFile};
use plan::{ApplyAction, ApplyStep, CollectionPlan};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

/// The pause before a call is repeated that a limit has rejected.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Flags of `docent apply`.
#[derive(Debug, clap::Args)]
pub struct ApplyArgs {
    /// TOML file in the format of `docent config export`
    file: PathBuf,
    /// Only print the differences, and exit with code 5 if there are any
    #[arg(long)]
    dry_run: bool,
    /// Also remove what the file lacks
    #[arg(long)]
    prune: bool,
    /// Confirm the steps that delete data or change a privacy setting, such as a drop or another retention period
    #[arg(long)]
    accept_loss: bool,
}

/// Runs `docent config export`.
pub async fn run_export(flags: &GlobalFlags) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let visible = VisibleCollections::fetch(&cluster).await?;
    let content = if visible.selected.is_some() || visible.active().count() == 1 {
        let name = visible.selected.clone().unwrap_or_default();
        let config = for_export(visible.fetch_config(&cluster, &name).await?);
        // This form creates no collection.
        ConfigContent::Selected(Box::new(CollectionConfig { pseudonym_scope: None, ..config }))
    } else {
        let mut collections = BTreeMap::new();
        for name in visible.active() {
            collections.insert(name.clone(), for_export(visible.fetch_config(&cluster, name).await?));
        }
        ConfigContent::Named(ClusterConfig { collections })
    };
    if flags.is_json() {
        output::print_json(&content);
        return Ok(());
    }
    let text = content.into_toml().map_err(|error| CliError::failed(format!("cannot write TOML: {error}")))?;
    let mut stdout = std::io::stdout();
    if stdout.is_terminal() {
        output::print_line(text.trim_end());
        return Ok(());
    }
    // A file must be exact and complete, so nothing is escaped and a failed write is an error.
    stdout.write_all(text.as_bytes()).map_err(|error| CliError::failed(format!("cannot write the output: {error}")))
}

/// Removes the revision, and spells out the defaults of event types for which a new collection has other values.
fn for_export(mut config: CollectionConfig) -> CollectionConfig {
    if let Some(schema) = &mut config.schema {
        schema.revision = None;
        for (name, built_in) in SchemaSpec::from(&Schema::default()).types {
            let Some(spec) = schema.types.get_mut(&name) else { continue };
            let effective = EventType::from(spec.clone());
            spec.weight = spec.weight.or(built_in.weight.and(Some(effective.weight.into())));
            spec.counts_as_popular =
                spec.counts_as_popular.or(built_in.counts_as_popular.and(Some(effective.counts_as_popular)));
        }
    }
    config
}

/// Runs `docent apply`.
pub async fn run(flags: &GlobalFlags, args: &ApplyArgs) -> Result<()> {
    let file = ConfigFile::parse(&args.file, crate::settings_file::read(&args.file)?)?;
    let cluster = flags.cluster_client()?;
    let mut command = ApplyCommand { flags, args, file, cluster, plans: Vec::new(), applied_count: 0 };
    let mut result = command.run_round().await;
    // The settings of a dropped collection can be read only once it is back.
    if result.is_ok() && steps(&command.plans).any(|step| matches!(step.action, ApplyAction::Undrop)) {
        result = command.run_round().await;
    }

    if flags.is_json() {
        output::print_json(&json!({ "plans": command.plans, "applied": command.applied_count }));
    } else if command.applied_count > 0 {
        output::print_line(format!("applied {}", output::pluralize(command.applied_count, "change")));
    } else if result.is_ok() {
        output::print_line("no changes");
    }
    result
}

/// A running `docent apply`.
struct ApplyCommand<'a> {
    flags: &'a GlobalFlags,
    args: &'a ApplyArgs,
    file: ConfigFile,
    cluster: ClusterClient,
    /// The plans of all rounds so far.
    plans: Vec<CollectionPlan>,
    applied_count: u64,
}

impl ApplyCommand<'_> {
    /// Compares the cluster with the file, prints the differences, and applies them if the flags allow it.
    async fn run_round(&mut self) -> Result<()> {
        let visible = VisibleCollections::fetch(&self.cluster).await?;
        let mut plans = self.plan_all(&visible).await?;
        plans.retain(|plan| !plan.steps.is_empty() || !plan.unmanaged.is_empty());
        if !self.flags.is_json() {
            let is_only_catalog = visible.by_name.keys().eq([&CollectionName::default()])
                && matches!(self.file.content, ConfigContent::Selected(_));
            for plan in &plans {
                print_plan(plan, !is_only_catalog);
            }
        }
        let result = self.execute_all(&plans).await;
        self.plans.extend(plans);
        result
    }

    async fn plan_all(&self, visible: &VisibleCollections) -> Result<Vec<CollectionPlan>> {
        let desired = match &self.file.content {
            ConfigContent::Named(config) => &config.collections,
            // This form names no collection, so a typing error in the flag must not create one.
            ConfigContent::Selected(config) => {
                let name = visible.selected.clone().unwrap_or_default();
                return Ok(vec![self.plan_existing(visible, &name, config).await?]);
            }
        };
        if let Some(name) = &visible.selected {
            let Some(config) = desired.get(name) else {
                return Err(CliError::usage(format!("{} has no [collections.{name}]", self.args.file.display())));
            };
            return Ok(vec![self.plan_named(visible, name, config).await?]);
        }

        plan::check_count("collections", &visible.by_name, desired, MAX_COLLECTIONS)?;
        let mut plans = Vec::new();
        for (name, config) in desired {
            plans.push(self.plan_named(visible, name, config).await?);
        }
        for name in visible.active().filter(|name| !desired.contains_key(name)) {
            let mut plan = CollectionPlan::new(name.clone(), self.args.prune);
            if *name == CollectionName::default() {
                plan.unmanaged.push("the whole collection".to_owned());
            } else if !plan.keeps("the whole collection") {
                let loss = format!("its data, models and keys are deleted after {DEFAULT_DROP_KEEP_DAYS} days");
                plan.add_step(ApplyAction::Drop, "drop the collection").losses.push(loss);
            }
            plans.push(plan);
        }
        Ok(plans)
    }

    /// Plans for a collection that may be missing or dropped.
    async fn plan_named(
        &self,
        visible: &VisibleCollections,
        name: &CollectionName,
        desired: &CollectionConfig,
    ) -> Result<CollectionPlan> {
        let mut plan = CollectionPlan::new(name.clone(), self.args.prune);
        match visible.by_name.get(name) {
            None => {
                let step = plan.add_step(ApplyAction::Create(desired.pseudonym_scope.clone()), "create the collection");
                step.details.extend(desired.pseudonym_scope.iter().map(|scope| format!("pseudonym_scope: {scope}")));
                plan.is_unused = true;
                plan.compare(&CollectionConfig::default(), desired).map_err(|error| self.file.mistake(name, error))?;
            }
            Some(collection) if is_dropped(collection) => {
                let detail = "its data and keys come back, and its settings are compared afterwards";
                plan.add_step(ApplyAction::Undrop, "take back the drop").details.push(detail.to_owned());
            }
            Some(_) => return self.plan_existing(visible, name, desired).await,
        }
        Ok(plan)
    }

    async fn plan_existing(
        &self,
        visible: &VisibleCollections,
        name: &CollectionName,
        desired: &CollectionConfig,
    ) -> Result<CollectionPlan> {
        let current = visible.fetch_config(&self.cluster, name).await?;
        let mut plan = CollectionPlan::new(name.clone(), self.args.prune);
        let client = self.cluster.with_collection(name.clone());
        plan.may_set_limits = visible.has_cluster_key;
        let current_schema = current.schema.clone().map(SchemaSpec::into_schema).transpose()?;
        if desired.schema.is_some() && current_schema.is_some_and(|schema| schema.is_initial()) {
            let request = v1::ListUsersRequest { limit: 1, ..Default::default() };
            plan.is_unused =
                call(&client, GrpcClient::list_users, request).await.is_ok_and(|page| page.users.is_empty());
        }
        let scope = current.pseudonym_scope.as_ref().unwrap_or(name);
        if desired.pseudonym_scope.as_ref().is_some_and(|desired_scope| desired_scope != scope) {
            plan.unmanaged.push(format!("the pseudonym scope {scope}, which never changes"));
        }
        plan.compare(&current, desired).map_err(|error| self.file.mistake(name, error))?;
        check_removals(&client, &plan.steps).await?;
        for step in &mut plan.steps {
            if let ApplyAction::SetSchema { spec, shortens_retention: true } = &step.action {
                let effect = preview_schema(&client, spec).await?;
                if effect.expiring_events > 0 || !effect.is_complete {
                    step.losses.push(describe_expiry(&effect));
                }
            }
        }
        Ok(plan)
    }

    async fn execute_all(&mut self, plans: &[CollectionPlan]) -> Result<()> {
        let step_count = steps(plans).count() as u64;
        if self.args.dry_run && step_count > 0 {
            let changes = output::pluralize(step_count, "change");
            return Err(CliError::differs(format!("dry run: the cluster needs {changes} to match the file")));
        }
        if !self.args.accept_loss
            && steps(plans).any(|step| !step.losses.is_empty() || !step.privacy_changes.is_empty())
        {
            let error = CliError::usage("some of these changes delete data or affect privacy, so none was applied");
            return Err(error.with_hint("check them, and confirm with --accept-loss"));
        }
        for plan in plans {
            for step in &plan.steps {
                if let Err(error) = execute(&self.cluster, &plan.collection, &step.action).await {
                    let is_default = plan.collection == CollectionName::default();
                    let place = if is_default { String::new() } else { format!(" ({})", plan.collection) };
                    let message = format!("cannot {}{place}: {}", step.summary, error.message);
                    let hint = "the changes before this one were applied; run the command again for the rest";
                    return Err(CliError::from(Error { message, ..error }).with_hint(hint));
                }
                self.applied_count += 1;
            }
        }
        Ok(())
    }
}

fn steps(plans: &[CollectionPlan]) -> impl Iterator<Item = &ApplyStep> {
    plans.iter().flat_map(|plan| &plan.steps)
}

fn print_plan(plan: &CollectionPlan, has_heading: bool) {
    let indent = if has_heading { "  " } else { "" };
    if has_heading {
        output::print_line(format!("collection {}", plan.collection));
    }
    let mut lines = Vec::new();
    for step in &plan.steps {
        lines.push(step.summary.clone());
        lines.extend(step.details.iter().map(|detail| format!("  {detail}")));
        lines.extend(step.losses.iter().map(|loss| format!("  DELETES DATA: {loss}")));
        lines.extend(step.privacy_changes.iter().map(|setting| format!("  CHANGES PRIVACY: {setting}")));
    }
    lines.extend(plan.unmanaged.iter().map(|subject| format!("unmanaged: {subject}")));
    for line in lines {
        output::print_line(format!("{indent}{}", output::single_line(&line)));
    }
}

/// Counts the stored events that a schema would reinterpret or delete.
async fn preview_schema(client: &ClusterClient, spec: &SchemaSpec) -> Result<v1::SchemaEffect> {
    let request = v1::ApplySchemaRequest { schema: Some(spec.clone().into()), dry_run: true };
    Ok(call(client, GrpcClient::apply_schema, request).await?.effect.unwrap_or_default())
}

/// Fails if a step removes a scenario or a schedule that a running experiment uses, which the cluster would refuse.
async fn check_removals(client: &ClusterClient, steps: &[ApplyStep]) -> Result<()> {
    if !steps.iter().any(|step| matches!(step.action, ApplyAction::RemoveScenario(_) | ApplyAction::RemoveSchedule(_)))
    {
        return Ok(());
    }
    let experiments = call(client, GrpcClient::list_experiments, v1::ListExperimentsRequest {}).await?.experiments;
    for experiment in experiments.iter().filter(|experiment| experiment.ended_ms.is_none()) {
        if let Some(step) = steps.iter().find(|step| removes_part_of(&step.action, experiment)) {
            let message = format!("cannot {}: the running experiment {} uses it", step.summary, experiment.name);
            return Err(CliError::failed(message).with_hint("end the experiment, or add what it uses to the file"));
        }
    }
    Ok(())
}

fn removes_part_of(action: &ApplyAction, experiment: &v1::Experiment) -> bool {
    let mut arms = experiment.arms.iter();
    match action {
        ApplyAction::RemoveScenario(name) => {
            experiment.scenario.as_ref() == Some(name) || arms.any(|arm| arm.scenario.as_ref() == Some(name))
        }
        ApplyAction::RemoveSchedule(name) => arms.any(|arm| arm.schedule.as_ref() == Some(name)),
        _ => false,
    }
}

async fn execute(cluster: &ClusterClient, collection: &CollectionName, action: &ApplyAction) -> Result<(), Error> {
    let client = cluster.with_collection(collection.clone());
    let cluster = cluster.without_collection();
    let name = collection.to_string();
    match action {
        ApplyAction::Create(scope) => {
            let pseudonym_scope = scope.as_ref().map(ToString::to_string);
            let request = v1::CreateCollectionRequest { name, pseudonym_scope, ..Default::default() };
            call(&cluster, GrpcClient::create_collection, request).await?;
        }
        ApplyAction::Undrop => {
            call(&cluster, GrpcClient::undrop_collection, v1::UndropCollectionRequest { name }).await?;
        }
        ApplyAction::SetSchema { spec, .. } => {
            let request = v1::ApplySchemaRequest { schema: Some((**spec).clone().into()), dry_run: false };
            call(&client, GrpcClient::apply_schema, request).await?;
        }
        ApplyAction::SetScenario(name, scenario) => {
            let set = [(name.clone(), (**scenario).clone())].into();
            let request = v1::ChangeScenariosRequest { set, ..Default::default() };
            call(&client, GrpcClient::change_scenarios, request).await?;
        }
        ApplyAction::RemoveScenario(name) => {
            let request = v1::ChangeScenariosRequest { remove: vec![name.clone()], ..Default::default() };
            call(&client, GrpcClient::change_scenarios, request).await?;
        }
        ApplyAction::SetSchedule(schedule) => {
            call(&client, GrpcClient::set_schedule, v1::SetScheduleRequest { schedule: Some(schedule.clone()) })
                .await?;
        }
        ApplyAction::RemoveSchedule(name) => {
            call(&client, GrpcClient::remove_schedule, v1::RemoveScheduleRequest { name: name.clone() }).await?;
        }
        ApplyAction::SetLimits(limits) => {
            let request = v1::SetCollectionLimitsRequest { name, limits: Some((*limits).into()) };
            call(&cluster, GrpcClient::set_collection_limits, request).await?;
        }
        ApplyAction::Drop => {
            let request = v1::DropCollectionRequest { confirm: name.clone(), name, keep_ms: None };
            call(&cluster, GrpcClient::drop_collection, request).await?;
        }
    }
    Ok(())
}

/// Makes an idempotent call, and repeats it while it is rejected by a limit, such as the one that the file raises.
async fn call<R: Clone, T>(client: &ClusterClient, method: GrpcMethod<R, T>, request: R) -> Result<T, Error> {
    let started_at = Instant::now();
    loop {
        match client.call_idempotent(method, request.clone()).await {
            Err(error) if error.kind == ErrorKind::Overloaded && started_at.elapsed() < client.timeout() => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
