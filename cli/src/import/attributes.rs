//! Item and user attributes in an import: converts their values, reports their types before sending, and validates each
//! line against the schema.

use crate::client::{self, Cluster};
use crate::failure::Result;
use crate::import::convert::AttributeConverter;
use crate::import::headed::Headed;
use crate::import::row::{Attributed, Source, Update};
use crate::import::time::Times;
use crate::schema;
use docent_types::schema::attribute::AttributeType;
use docent_types::schema::form::Form;
use docent_types::schema::{Declared, check_attributes};
use std::collections::BTreeMap;

/// Records whose attributes are looked at.
const HEAD: usize = 1_000;

/// Tells the types of a source's attributes, and refuses values that are not of the types that the schema declares.
///
/// # Errors
/// The source cannot be read; the cluster's, but in a dry run, which tells the rest without one.
pub async fn typed<T: Attributed, S: Source<Record = Update<T>>>(
    source: S,
    times: &Times,
    cluster: &Cluster,
    is_dry_run: bool,
) -> Result<Headed<S>> {
    let mut source = Headed::read(source, HEAD)?;
    let schema = schema::fetch(cluster).await.and_then(Form::schema);
    let declared = match schema {
        Ok(schema) => T::declared(schema.attributes),
        Err(error) if is_dry_run => {
            source.tell(&format!("attributes were not compared with the schema: {}", error.message));
            Declared::new()
        }
        Err(error) => return Err(client::failure(error)),
    };
    let samples = values_by_name(source.head().map(|update| &update.record));
    let mut converter = AttributeConverter::new(declared.clone(), &samples, times.clone(), source.remarks());
    let checked = declared.clone();
    source.adjust(Box::new(move |mut update| {
        converter.convert(&mut update);
        check_attributes(&checked, update.record.attributes())?;
        Ok(update)
    }));

    let first = source.head().next().map(|update| format!("the first {}: {}", T::NOUN, update.record.id()));
    first.iter().for_each(|text| source.tell(text));
    let held = held(source.head().map(|update| &update.record), &declared);
    if !held.is_empty() {
        source.tell(&format!("attributes: {}", held.join(", ")));
    }
    Ok(source)
}

fn values_by_name<'a, T: Attributed>(records: impl Iterator<Item = &'a T>) -> BTreeMap<&'a str, Vec<&'a str>> {
    let mut values: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, value) in records.flat_map(Attributed::attributes) {
        values.entry(name).or_default().push(value);
    }
    values
}

/// Each attribute with its type: what the schema declares, or what the values look like.
fn held<'a, T: Attributed>(head: impl Iterator<Item = &'a T>, declared: &Declared) -> Vec<String> {
    let values = values_by_name(head);
    let told = |(name, values): (&str, Vec<&str>)| match declared.get(name) {
        Some(declared) => Some(format!("{name} ({declared}, as declared)")),
        None => Some(format!("{name} ({})", AttributeType::of_values(values.into_iter())?)),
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
        let declared = Declared::from([("price".to_owned(), AttributeType::Text)]);
        assert_eq!(held(items.iter(), &Declared::new()), ["colour (text)", "price (number)"]);
        assert_eq!(held(items.iter(), &declared), ["colour (text)", "price (text, as declared)"]);
    }
}
