//! Keeps the meaning that event types had in another system.

use crate::error::{CliError, Result};
use crate::import::report::ImportReport;
use crate::import::sender::ImportTarget;
use crate::settings_file;
use docent_backup::schema;
use docent_ingest::gorse::{CONFIG_FILE, GorseTypes};
use docent_ingest::preview::PreviewedSource;
use docent_ingest::row::ImportSource;
use docent_ingest::type_mapping::{EventTypeMapper, TypeRule};
use docent_object_storage::Location;
use docent_proto::v1::Event;
use docent_types::Error;
use docent_types::schema::Schema;

type BoxedEventSource = Box<dyn ImportSource<Record = Event>>;

/// Wraps a source, so that its events get the types under which the schema knows them.
pub(super) async fn map_types(source: BoxedEventSource, target: &ImportTarget<'_>) -> Result<BoxedEventSource> {
    // If the schema cannot be read, types keep their spelling, and the summary lists those that are undeclared.
    let mapper = fetch_schema(target).await.map(|schema| EventTypeMapper::new(&schema)).unwrap_or_default();
    let mapper = mapper.with_rules(target.type_rules);
    let warnings = source.warnings();
    let mut source = PreviewedSource::read(source, 0)?;
    source.set_transform(Box::new(move |event: &mut Event| {
        mapper.map_event(event, &warnings);
        Ok(())
    }));
    Ok(Box::new(source))
}

/// Declares the feedback types of the export of Gorse in `dir`, except in a dry run, and returns their rules.
///
/// # Errors
/// The configuration is malformed, the schema cannot be changed, or a mere assumption would change stored events.
pub(super) async fn declare_gorse_types(
    dir: &Location,
    target: &ImportTarget<'_>,
    report: &mut ImportReport,
) -> Result<Vec<TypeRule>> {
    let config = settings_file::read_if_exists(&dir.join(CONFIG_FILE))?;
    let types = GorseTypes::from_config(config.as_deref())?;
    if types.is_assumed {
        report.add_plan_notes(vec![format!(
            "{dir} has no {CONFIG_FILE}, so Gorse's usual types are assumed: star and like are likes, and read means \
             shown, whatever its value; copy Gorse's file there if it says otherwise"
        )]);
    }
    let current = fetch_schema(target).await?;
    let wanted = types.declare_in(&current);
    wanted.validate()?;
    let changes = current.describe_changes(&wanted);
    if !changes.is_empty() && !target.is_dry_run {
        if types.is_assumed {
            let preview = schema::apply(target.cluster, (&wanted).into(), true).await?;
            if preview.effect.is_some_and(|effect| effect.events > 0 || !effect.is_complete) {
                let message = format!("Gorse's types may change the meaning of stored events: {}", changes.join("; "));
                return Err(CliError::usage(message).with_hint(format!(
                    "nothing was imported; to confirm, copy Gorse's {CONFIG_FILE} into {dir}, or use another collection"
                )));
            }
        }
        schema::apply(target.cluster, (&wanted).into(), false).await?;
        if let Some(entry) = target.registry_entry {
            entry.record_declarations(&current, &wanted).await;
        }
    }
    let verb = if target.is_dry_run { "would declare" } else { "now declares" };
    report.add_plan_notes(changes.iter().map(|change| format!("the schema {verb} {change}")).collect());
    Ok(types.rules)
}

/// Fetches the schema. A dry run works without a cluster, and then assumes a new one.
async fn fetch_schema(target: &ImportTarget<'_>) -> Result<Schema, Error> {
    match schema::fetch(target.cluster).await {
        Ok(spec) => spec.into_schema(),
        Err(_) if target.is_dry_run => Ok(Schema::default()),
        Err(error) => Err(error),
    }
}
