//! `docent import all`: imports the directory that `docent export all` wrote.

use super::file_flags::event_defaults;
use crate::commands::export;
use crate::error::Result;
use crate::import::pipeline::{self, PipelineOptions};
use crate::import::report::ImportReport;
use crate::import::sender::ImportTarget;
use crate::{erasures, output, scenarios, schedules, schema, settings_file};
use docent_ingest::entities::{self, EntityReadOptions};
use docent_ingest::events::{EventDefaults, JsonlEventSource};
use docent_ingest::file::InputFile;
use docent_ingest::time::{TimestampParser, TimestampUnit};
use std::path::Path;

/// Imports the output of `docent export all`.
///
/// Users and items come before events, so that opt-outs and take-downs are in force by the time events arrive.
pub(super) async fn import(
    target: &ImportTarget<'_>,
    dir: &Path,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    // Open the files first, so that an incomplete export fails before anything is sent.
    let users = open_data_file(dir, export::USERS_FILE)?;
    let items = open_data_file(dir, export::ITEMS_FILE)?;
    let events = open_data_file(dir, export::EVENTS_FILE)?;
    let saved_schedules = schedules::read_file(&dir.join(export::SCHEDULES_FILE))?;

    import_schema(target, &dir.join(export::SCHEMA_FILE), report).await?;
    import_scenarios(target, &dir.join(export::SCENARIOS_FILE)).await?;
    import_erasures(target, &dir.join(export::ERASURES_FILE), report).await?;

    let read_options = EntityReadOptions::default();
    let target = &ImportTarget { is_export: true, ..*target };
    report.plan_steps(3);
    pipeline::run("users", entities::open_users_jsonl(users, &read_options)?, target, options, report).await?;
    pipeline::run("items", entities::open_items_jsonl(items, &read_options)?, target, options, report).await?;
    // An export writes milliseconds, so the unit must not be guessed.
    let timestamp_parser = TimestampParser { unit: TimestampUnit::Ms, ..TimestampParser::default() };
    let events = JsonlEventSource::open(events, &[], EventDefaults { timestamp_parser, ..event_defaults("") })?;
    // The export's schema already describes its events, so no rating scale is inferred.
    pipeline::run("events", events, target, options, report).await?;

    // Schedules come last, so that none starts a job on a part of the data.
    if !target.is_dry_run {
        report.add_plan_notes(schedules::restore(target.cluster, saved_schedules).await?);
    }
    Ok(())
}

fn open_data_file(dir: &Path, name: &str) -> Result<InputFile> {
    let hint = "name a directory that `docent export all` has finished; nothing was sent";
    Ok(InputFile::open_or_empty(&dir.join(name)).map_err(|error| error.with_hint(hint))?)
}

async fn import_scenarios(target: &ImportTarget<'_>, file: &Path) -> Result<()> {
    if file.exists() && !target.is_dry_run {
        let text = settings_file::read(file)?;
        scenarios::restore(target.cluster, file, &text).await?;
    }
    Ok(())
}

/// Imports an export's erasures. They must arrive before the users and events that they exclude.
async fn import_erasures(target: &ImportTarget<'_>, file: &Path, report: &mut ImportReport) -> Result<()> {
    if !file.exists() {
        let warning = "erasures and the opt-outs of erased users are not imported";
        report.add_plan_notes(vec![format!("{} is missing: {warning}", file.display())]);
        return Ok(());
    }
    let count = erasures::import(target.cluster, file, target.is_dry_run).await?;
    if count > 0 {
        report.add_plan_notes(vec![format!("{}: {}", file.display(), output::pluralize(count, "erasure"))]);
    }
    Ok(())
}

/// Applies an export's schema. It must arrive before the events that it describes.
async fn import_schema(target: &ImportTarget<'_>, file: &Path, report: &mut ImportReport) -> Result<()> {
    if !file.exists() {
        let note = format!("{} is missing: the cluster's current schema applies to the events", file.display());
        report.add_plan_notes(vec![note]);
        return Ok(());
    }
    let text = settings_file::read(file)?;
    let spec = schema::parse(file, &text)?;
    if !target.is_dry_run {
        let change = schema::apply(target.cluster, spec, false).await?;
        let types = output::pluralize(change.changes.len() as u64, "type");
        report.add_plan_notes(vec![format!("{}: applied the export's schema, which changed {types}", file.display())]);
    }
    Ok(())
}
