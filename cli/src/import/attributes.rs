//! Item and user attributes in an import: converts their values, reports their types before sending, and validates each
//! line against the schema.

use crate::client::{self, ClusterClient};
use crate::error::Result;
use crate::schema;
use docent_ingest::convert::AttributeConverter;
use docent_ingest::preview::PreviewedSource;
use docent_ingest::row::{EntityUpdate, ImportEntity, ImportSource};
use docent_ingest::time::TimestampParser;
use docent_types::schema::attribute::AttributeType;
use docent_types::schema::spec::SchemaSpec;
use docent_types::schema::{AttributeTypes, check_attributes};
use std::collections::BTreeMap;

/// Records whose attributes are looked at.
const PREVIEW_RECORDS: usize = 1_000;

/// Tells the types of a source's attributes, and refuses values that are not of the types that the schema declares.
///
/// # Errors
/// The source cannot be read; the cluster's, but in a dry run, which tells the rest without one.
pub async fn preview_attributes<T: ImportEntity, S: ImportSource<Record = EntityUpdate<T>>>(
    source: S,
    times: &TimestampParser,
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
        Err(error) => return Err(client::to_cli_error(error)),
    };
    let samples = values_by_name(source.preview_records().map(|update| &update.record));
    let mut converter = AttributeConverter::new(declared.clone(), &samples, times.clone(), source.warnings());
    let checked = declared.clone();
    source.set_transform(Box::new(move |mut update| {
        converter.convert(&mut update);
        check_attributes(&checked, update.record.attributes())?;
        Ok(update)
    }));

    let first = source.preview_records().next().map(|update| format!("the first {}: {}", T::NOUN, update.record.id()));
    first.iter().for_each(|text| source.add_plan_note(text));
    let held = describe_attribute_types(source.preview_records().map(|update| &update.record), &declared);
    if !held.is_empty() {
        source.add_plan_note(&format!("attributes: {}", held.join(", ")));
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

/// Each attribute with its type: what the schema declares, or what the values look like.
fn describe_attribute_types<'a, T: ImportEntity>(
    head: impl Iterator<Item = &'a T>,
    declared: &AttributeTypes,
) -> Vec<String> {
    let values = values_by_name(head);
    let told = |(name, values): (&str, Vec<&str>)| match declared.get(name) {
        Some(declared) => Some(format!("{name} ({declared}, as declared)")),
        None => Some(format!("{name} ({})", AttributeType::infer_from_values(values.into_iter())?)),
    };
    values.into_iter().filter_map(told).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_proto::v1::Item;

    #[test]
    fn attributes_are_told_with_what_is_declared_or_looks_so() {
        let item = |price: &str, colour: &str| Item {
            attributes: [("price", price), ("colour", colour)].map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
            ..Item::default()
        };
        let items = [item("9.5", "red"), item("3", "7")];
        let declared = AttributeTypes::from([("price".to_owned(), AttributeType::Text)]);
        assert_eq!(describe_attribute_types(items.iter(), &AttributeTypes::new()), ["colour (text)", "price (number)"]);
        assert_eq!(describe_attribute_types(items.iter(), &declared), ["colour (text)", "price (text, as declared)"]);
    }
}
