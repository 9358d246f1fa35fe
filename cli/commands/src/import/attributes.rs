//! Item and user attributes in an import: converts their values, reports their types before sending, and validates each
//! line against the schema.

use crate::error::{CliError, Result};
use docent_backup::schema;
use docent_client::ClusterClient;
use docent_ingest::attributes::{PREVIEW_RECORDS, describe_attribute_types, describe_missing_content};
use docent_ingest::convert::AttributeConverter;
use docent_ingest::preview::PreviewedSource;
use docent_ingest::row::{EntityUpdate, ImportEntity, ImportSource};
use docent_ingest::schema_hints::suggest_series;
use docent_ingest::time::TimestampParser;
use docent_types::schema::AttributeTypes;
use docent_types::schema::spec::SchemaSpec;

/// Samples a source's attributes, notes their types in the plan, and wraps the source so that it converts every value
/// and rejects those that do not match the schema.
///
/// # Errors
/// The source cannot be read, or the schema cannot be fetched. A dry run continues without the schema.
pub async fn preview_attributes<T: ImportEntity, S: ImportSource<Record = EntityUpdate<T>>>(
    source: S,
    timestamp_parser: &TimestampParser,
    cluster: &ClusterClient,
    is_dry_run: bool,
) -> Result<PreviewedSource<S>> {
    let mut source = PreviewedSource::read(source, PREVIEW_RECORDS)?;
    let schema = schema::fetch(cluster).await.and_then(SchemaSpec::into_schema);
    let declared = match schema {
        Ok(schema) => T::attribute_types(schema.attributes),
        Err(error) if is_dry_run => {
            source.add_plan_note(&format!("attributes were not compared with the schema: {}", error.message));
            AttributeTypes::new()
        }
        Err(error) => return Err(CliError::from(error)),
    };
    let records = source.preview_records().map(|update| &update.record);
    let mut converter =
        AttributeConverter::for_records(declared.clone(), records, timestamp_parser.clone(), source.warnings());
    source.set_transform(Box::new(move |update| converter.convert_and_check(update)));
    source.leave_out_personal_data(declared.clone());

    let first_id = source.preview_records().next().map(|update| update.record.id().to_owned());
    if let Some(id) = first_id {
        source.add_plan_note(&format!("the first {}: {id}", T::NOUN));
    }
    let descriptions = describe_attribute_types(source.preview_records().map(|update| &update.record), &declared);
    if !descriptions.is_empty() {
        source.add_plan_note(&format!("attributes: {}", descriptions.join(", ")));
    }
    let names = source.preview_records().flat_map(|update| update.record.attributes()).map(|(name, _)| name.as_str());
    if let Some(note) = suggest_series(names) {
        source.add_plan_note(&note);
    }
    let catalog_updates = source.preview_records().filter(|update| update.store_code.is_none());
    if let Some(note) = describe_missing_content(catalog_updates.map(|update| &update.record)) {
        source.add_plan_note(&note);
    }
    Ok(source)
}
