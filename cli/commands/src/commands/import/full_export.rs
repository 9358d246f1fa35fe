//! `docent import all`: imports the directory that `docent export all` wrote.

use super::file_flags::event_defaults;
use crate::commands::export::{self, NestedFormat};
use crate::error::{CliError, Result};
use crate::export_manifest::{ExportManifest, MANIFEST_FILE};
use crate::import::bucket_files::input_path;
use crate::import::pipeline::{self, PipelineOptions};
use crate::import::report::ImportReport;
use crate::import::sender::ImportTarget;
use crate::{deleted_items, erasures, output, settings_file};
use docent_backup::{scenarios, schedules, schema};
use docent_ingest::entities::open_export;
use docent_ingest::events::{EventDefaults, JsonlEventSource};
use docent_ingest::file::InputFile;
use docent_ingest::time::{TimestampParser, TimestampUnit};
use docent_object_storage::Location;
use docent_types::ErrorKind;
use docent_types::schema::spec::SchemaSpec;

/// Each collection derives a key of its own from the data key.
const SCOPE_HINT: &str = "If the export is from another collection of this cluster, import it into one from `docent \
                          collections create NEW --pseudonym-scope ORIGINAL`";

/// Imports the output of `docent export all`.
///
/// Users and items come before events, so that opt-outs and take-downs are in force by the time events arrive.
pub(super) async fn import(
    target: &ImportTarget<'_>,
    dir: &Location,
    should_skip_erasures: bool,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    // Open the files first, so that an incomplete export fails before anything is sent.
    let is_parquet = exists(&dir.join(&NestedFormat::Parquet.file_name(export::USERS_TABLE)))?;
    let format = if is_parquet { NestedFormat::Parquet } else { NestedFormat::Jsonl };
    let users = open_data_file(dir, &format.file_name(export::USERS_TABLE))?;
    let items = open_data_file(dir, &format.file_name(export::ITEMS_TABLE))?;
    let events = open_data_file(dir, &format.file_name(export::EVENTS_TABLE))?;
    let stores = open_unless_empty(dir, export::STORES_FILE)?;
    let deleted_items = open_unless_empty(dir, export::DELETED_ITEMS_FILE)?;
    let erased_orders = open_unless_empty(dir, export::ERASED_ORDERS_FILE)?;
    let saved_schedules = read_schedules(&dir.join(export::SCHEDULES_FILE))?;
    let manifest = ExportManifest::read(dir)?;
    let erasures_file = dir.join(export::ERASURES_FILE);
    let erasures = exists(&erasures_file)?.then(|| open_data_file(dir, export::ERASURES_FILE)).transpose()?;
    let has_erasures = erasures.as_ref().is_some_and(|file| file.size_bytes() > 0);
    check_data_key(target, manifest.as_ref(), has_erasures && !should_skip_erasures).await?;

    import_schema(target, &dir.join(export::SCHEMA_FILE), report).await?;
    import_scenarios(target, &dir.join(export::SCENARIOS_FILE)).await?;
    if should_skip_erasures {
        report.add_plan_notes(vec![format!("{erasures_file} is skipped: repeat its erasures yourself")]);
    } else if let Some(erasures) = &erasures {
        let data_key = manifest.map(|manifest| manifest.data_key_fingerprint).unwrap_or_default();
        import_erasures(target, erasures, &data_key, report).await?;
        if let Some(erased_orders) = &erased_orders {
            erasures::import_orders(target.cluster, erased_orders, &data_key, target.is_dry_run).await?;
        }
    } else {
        let warning = "erasures and the opt-outs of erased users are not imported";
        report.add_plan_notes(vec![format!("{erasures_file} is missing: {warning}")]);
    }

    if let Some(deleted_items) = &deleted_items {
        deleted_items::import(target.cluster, deleted_items, target.is_dry_run).await?;
    }

    register_import(target).await?;
    let target = &ImportTarget { is_export: true, ..*target };
    report.plan_steps(if stores.is_some() { 4 } else { 3 });
    pipeline::run("users", open_export::<docent_proto::v1::User>(users)?, target, options, report).await?;
    pipeline::run("items", open_export::<docent_proto::v1::Item>(items)?, target, options, report).await?;
    if let Some(stores) = stores {
        // Only updates can name a store.
        let target = &ImportTarget { is_export: false, replace: true, ..*target };
        pipeline::run("items", open_export::<docent_proto::v1::Item>(stores)?, target, options, report).await?;
    }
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

/// Checks that the cluster has the export's data key, if the export's pseudonyms or erasures depend on it.
async fn check_data_key(
    target: &ImportTarget<'_>,
    manifest: Option<&ExportManifest>,
    has_erasures: bool,
) -> Result<()> {
    let Some(manifest) = manifest else {
        if has_erasures {
            return Err(CliError::failed(format!(
                "{MANIFEST_FILE} is missing, so the data key of the erasures is unknown"
            ))
            .with_hint("export again, or pass --skip-erasures; nothing was sent"));
        }
        return Ok(());
    };
    let hint = if manifest.is_pseudonymous {
        "the export holds pseudonyms: import it into a cluster with its data key, or export plain ids; nothing was sent"
    } else if has_erasures {
        "the export's erasures need its data key: start the new cluster with that key (`docent up --data-key-file \
         FILE`), or pass --skip-erasures and repeat them from your own records; nothing was sent"
    } else {
        return Ok(());
    };
    if target.is_dry_run {
        return Ok(());
    }
    match erasures::check_data_key(target.cluster, &manifest.data_key_fingerprint).await {
        Err(error) if error.kind == ErrorKind::Conflict => {
            Err(CliError::from(error).with_hint(format!("{hint}. {SCOPE_HINT}")))
        }
        // A caller that may not import erasures cannot ask. The cluster then refuses each foreign pseudonym instead.
        Err(error) if error.kind == ErrorKind::PermissionDenied && !has_erasures => Ok(()),
        result => Ok(result?),
    }
}

fn exists(file: &Location) -> Result<bool> {
    Ok(file.find_file().map_err(|error| CliError::storage("read", file, &error))?.is_some())
}

fn open_data_file(dir: &Location, name: &str) -> Result<InputFile> {
    let hint = "name a directory that `docent export all` has finished; nothing was sent";
    Ok(InputFile::open_or_empty(&input_path(&dir.join(name))).map_err(|error| error.with_hint(hint))?)
}

/// Opens a file that exports of earlier versions lack. Returns `None` if it is missing or empty.
fn open_unless_empty(dir: &Location, name: &str) -> Result<Option<InputFile>> {
    let file = exists(&dir.join(name))?.then(|| open_data_file(dir, name)).transpose()?;
    Ok(file.filter(|file| file.size_bytes() > 0))
}

async fn import_scenarios(target: &ImportTarget<'_>, file: &Location) -> Result<()> {
    if !target.is_dry_run
        && let Some(text) = settings_file::read_if_exists(file)?
    {
        scenarios::restore(target.cluster, &file.to_path_buf(), &text).await?;
    }
    Ok(())
}

/// Imports an export's erasures. They must arrive before the users and events that they exclude.
async fn import_erasures(
    target: &ImportTarget<'_>,
    file: &InputFile,
    data_key: &str,
    report: &mut ImportReport,
) -> Result<()> {
    let count = erasures::import(target.cluster, file, data_key, target.is_dry_run).await?;
    if count > 0 {
        report.add_plan_notes(vec![format!("{}: {}", file.name(), output::pluralize(count, "erasure"))]);
    }
    Ok(())
}

/// Applies an export's schema. It must arrive before the events that it describes.
async fn import_schema(target: &ImportTarget<'_>, file: &Location, report: &mut ImportReport) -> Result<()> {
    let Some(text) = settings_file::read_if_exists(file)? else {
        report.add_plan_notes(vec![format!("{file} is missing: the cluster's current schema applies to the events")]);
        return Ok(());
    };
    let spec = schema::parse(&file.to_path_buf(), &text)?;
    if !target.is_dry_run {
        let earlier_schema = schema::fetch(target.cluster).await?.into_schema()?;
        let change = schema::apply_without_loss(target.cluster, &file.to_path_buf(), spec.clone()).await?;
        let types = output::pluralize(change.changes.len() as u64, "type");
        report.add_plan_notes(vec![format!("{file}: applied the export's schema, which changed {types}")]);
        if spec.automatic_expiry.is_none() {
            turn_off_automatic_expiry(target, spec, report).await?;
        }
        if let Some(entry) = target.registry_entry {
            entry.record_declarations(&earlier_schema, &schema::fetch(target.cluster).await?.into_schema()?).await;
        }
    }
    Ok(())
}

/// Turns the automatic expiry off, if the caller may. The imported events do not depend on that.
async fn turn_off_automatic_expiry(
    target: &ImportTarget<'_>,
    spec: SchemaSpec,
    report: &mut ImportReport,
) -> Result<()> {
    if schema::fetch(target.cluster).await?.automatic_expiry != Some(true) {
        return Ok(());
    }
    let spec = SchemaSpec { automatic_expiry: Some(false), revision: None, ..spec };
    match schema::apply(target.cluster, spec, false).await {
        Ok(_) => Ok(()),
        Err(error) if error.kind == ErrorKind::PermissionDenied => {
            let note = "automatic_expiry stays on, because turning it off needs `operate`; it spares imported events";
            report.add_plan_notes(vec![note.to_owned()]);
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

/// Registers the import before its users are sent, so that the automatic expiry spares them and their events.
async fn register_import(target: &ImportTarget<'_>) -> Result<()> {
    let has_failed = target.registry_entry.is_some() && target.import_number().await == 0;
    if has_failed && schema::fetch(target.cluster).await?.automatic_expiry == Some(true) {
        return Err(CliError::failed("the import has no number, so automatic_expiry could delete its data")
            .with_hint("run it again; no users, items or events were sent"));
    }
    Ok(())
}

/// Reads the schedules of an export. Exports from earlier versions have no such file, which yields an empty list.
fn read_schedules(file: &Location) -> Result<Vec<schedules::SavedSchedule>> {
    let Some(text) = settings_file::read_if_exists(file)? else {
        output::print_note(format!("{file} does not exist, so no schedule is restored"));
        return Ok(Vec::new());
    };
    Ok(schedules::parse(&file.to_path_buf(), &text)?)
}
