//! Item and user attributes in an import: reports their types before sending, and validates each line against the
//! schema.

use crate::client::{self, Cluster};
use crate::failure::Result;
use crate::import::headed::Headed;
use crate::import::row::Source;
use crate::schema;
use docent_proto::v1::{Item, User};
use docent_types::schema::attribute::AttributeType;
use docent_types::schema::form::Form;
use docent_types::schema::{Attributes, Declared, check_attributes};
use std::collections::BTreeMap;

/// Records whose attributes are looked at.
const HEAD: usize = 1_000;

/// A record with attributes: an item or a user.
pub trait Attributed {
    fn attributes(&self) -> &BTreeMap<String, String>;
    /// Selects the schema's declarations for this kind of record.
    fn declared(attributes: Attributes) -> Declared;
}

impl Attributed for Item {
    fn attributes(&self) -> &BTreeMap<String, String> {
        &self.attributes
    }

    fn declared(attributes: Attributes) -> Declared {
        attributes.items
    }
}

impl Attributed for User {
    fn attributes(&self) -> &BTreeMap<String, String> {
        &self.attributes
    }

    fn declared(attributes: Attributes) -> Declared {
        attributes.users
    }
}

/// Tells the types of a source's attributes, and refuses values that are not of the types that the schema declares.
///
/// # Errors
/// The source cannot be read; the cluster's, but in a dry run, which tells the rest without one.
pub async fn typed<S: Source<Record: Attributed>>(source: S, cluster: &Cluster, is_dry_run: bool) -> Result<Headed<S>> {
    let mut source = Headed::read(source, HEAD)?;
    let schema = schema::fetch(cluster).await.and_then(Form::schema);
    let declared = match schema {
        Ok(schema) => S::Record::declared(schema.attributes),
        Err(error) if is_dry_run => {
            source.tell(&format!("attributes were not compared with the schema: {}", error.message));
            Declared::new()
        }
        Err(error) => return Err(client::failure(error)),
    };
    let held = held(source.head(), &declared);
    if !held.is_empty() {
        source.tell(&format!("attributes: {}", held.join(", ")));
    }
    source.refuse(Box::new(move |record| Ok(check_attributes(&declared, record.attributes())?)));
    Ok(source)
}

/// Each attribute with its type: what the schema declares, or what the values look like.
fn held<'a, T: Attributed + 'a>(head: impl Iterator<Item = &'a T>, declared: &Declared) -> Vec<String> {
    let mut values: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, value) in head.flat_map(Attributed::attributes) {
        values.entry(name).or_default().push(value);
    }
    let told = |(name, values): (&str, Vec<&str>)| match declared.get(name) {
        Some(declared) => Some(format!("{name} ({declared}, as declared)")),
        None => Some(format!("{name} ({})", AttributeType::of_values(values.into_iter())?)),
    };
    values.into_iter().filter_map(told).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
