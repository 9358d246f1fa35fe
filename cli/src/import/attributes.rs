//! Item and user attributes in an import: converts their values, reports their types before sending, and validates each
//! line against the schema.

use crate::error::{CliError, Result};
use crate::schema;
use docent_client::ClusterClient;
use docent_ingest::convert::AttributeConverter;
use docent_ingest::preview::PreviewedSource;
use docent_ingest::row::{EntityUpdate, ImportEntity, ImportSource};
use docent_ingest::time::TimestampParser;
use docent_types::schema::attribute::AttributeType;
use docent_types::schema::spec::SchemaSpec;
use docent_types::schema::{AttributeTypes, check_attributes};
use std::collections::BTreeMap;

/// The number of records that are sampled to infer attribute types.
const PREVIEW_RECORDS: usize = 1_000;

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
    let samples = values_by_name(source.preview_records().map(|update| &update.record));
    let mut converter =
        AttributeConverter::new(declared.clone(), &samples, timestamp_parser.clone(), source.warnings());
    let schema_types = declared.clone();
    source.set_transform(Box::new(move |mut update| {
        converter.convert(&mut update);
        check_attributes(&schema_types, update.record.attributes())?;
        Ok(update)
    }));

    let first_id = source.preview_records().next().map(|update| update.record.id().to_owned());
    if let Some(id) = first_id {
        source.add_plan_note(&format!("the first {}: {id}", T::NOUN));
    }
    let descriptions = describe_attribute_types(source.preview_records().map(|update| &update.record), &declared);
    if !descriptions.is_empty() {
        source.add_plan_note(&format!("attributes: {}", descriptions.join(", ")));
    }
    Ok(source)
}

fn values_by_name<'a, T: ImportEntity>(records: impl Iterator<Item = &'a T>) -> BTreeMap<&'a str, Vec<&'a str>> {
    let mut values: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, value) in records.flat_map(ImportEntity::attributes) {
        values.entry(name).or_default().push(value);
    }
    values
}

/// Describes each attribute's type: the one that the schema declares, or else the one inferred from its values.
fn describe_attribute_types<'a, T: ImportEntity>(
    records: impl Iterator<Item = &'a T>,
    declared: &AttributeTypes,
) -> Vec<String> {
    let mut descriptions = Vec::new();
    for (name, values) in values_by_name(records) {
        if let Some(declared_type) = declared.get(name) {
            descriptions.push(format!("{name} ({declared_type}, as declared)"));
        } else if let Some(inferred_type) = AttributeType::infer_from_values(values.into_iter()) {
            descriptions.push(format!("{name} ({inferred_type})"));
        }
    }
    descriptions
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_proto::v1::Item;

    fn item(price: &str, colour: &str) -> Item {
        let attributes = [("price".to_owned(), price.to_owned()), ("colour".to_owned(), colour.to_owned())].into();
        Item { attributes, ..Item::default() }
    }

    #[test]
    fn attributes_are_described_by_their_declared_or_inferred_type() {
        let items = [item("9.5", "red"), item("3", "7")];
        let declared = AttributeTypes::from([("price".to_owned(), AttributeType::Text)]);
        assert_eq!(describe_attribute_types(items.iter(), &AttributeTypes::new()), ["colour (text)", "price (number)"]);
        assert_eq!(describe_attribute_types(items.iter(), &declared), ["colour (text)", "price (text, as declared)"]);
    }
}
