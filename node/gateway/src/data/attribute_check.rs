//! Checks the attributes of a replaced item or user against the types that the schema declares.

use docent_types::schema::{AttributeTypes, check_attributes};
use docent_types::{ErrorKind, Result};
use std::collections::BTreeMap;

/// Checks `attributes`, except those that are already stored with the same value.
///
/// A value that was stored before its type was declared may not match that type. It is exempt, or a client could not
/// write back what it has read. `read_stored` is awaited only if a value does not match, and may fail with `NotFound`.
///
/// # Errors
/// `Invalid`, naming the attribute, or the error of `read_stored`.
pub async fn check_changed_attributes(
    types: &AttributeTypes,
    attributes: &BTreeMap<String, String>,
    read_stored: impl Future<Output = Result<BTreeMap<String, String>>>,
) -> Result<()> {
    let Err(mismatch) = check_attributes(types, attributes) else { return Ok(()) };
    match read_stored.await {
        Ok(stored) => {
            check_attributes(types, attributes.iter().filter(|(name, value)| stored.get(*name) != Some(value)))
        }
        Err(error) if error.kind == ErrorKind::NotFound => Err(mismatch),
        Err(error) => Err(error),
    }
}

/// Returns the attributes that a partial update sets, skipping those that it removes.
pub fn assigned_attributes(changes: &BTreeMap<String, Option<String>>) -> impl Iterator<Item = (&String, &String)> {
    changes.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)))
}
