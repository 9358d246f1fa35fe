//! Converts between the generated [`crate::v1`] messages and the domain types, so that no domain code sees a prost
//! type.
//!
//! Conversions from the wire validate their input. They implement `TryFrom`, or are functions where they need a
//! default. Conversions to the wire cannot fail.
//!
//! | module | converts |
//! |---|---|
//! | [`event`] | events, losslessly in both directions |
//! | [`order`] | orders |
//! | [`user`] | profiles, consent and users |
//! | [`item`] | items |
//! | [`query`] | recommendation requests, responses and coverage |
//! | [`rules`] | business rules and scenarios |
//! | [`metadata`] | the cluster, shards, models, jobs and training settings |
//! | [`import`] | import records and updates |
//! | [`schema`] | the schema |
//! | [`study`] | hyperparameter studies |
//! | `comparison` | offline comparisons |
//! | [`recommendation_store`] | stored recommendations |
//! | [`error`] | errors, as details and as gRPC statuses |

mod collection;
mod comparison;
pub mod error;
pub mod event;
pub mod import;
pub mod item;
pub mod metadata;
pub mod order;
pub mod query;
pub mod recommendation_store;
pub mod rules;
pub mod schema;
pub mod study;
pub mod user;

use docent_types::{Error, ItemId, Keyspace, LogPosition, Result, ShardId};

/// Maps the empty string to `None`, because a plain proto3 string cannot be absent.
pub fn absent_if_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

/// Parses the item ids of a list field. An error names the field and the index, such as `exclude_ids[1]`.
pub fn parse_item_ids(field: &str, ids: impl IntoIterator<Item = String>) -> Result<Vec<ItemId>> {
    ids.into_iter()
        .enumerate()
        .map(|(i, id)| ItemId::new(id).map_err(|error| Error { field: Some(format!("{field}[{i}]")), ..error }))
        .collect()
}

/// Parses the text form of a [`ShardId`], such as `users/3`.
pub fn parse_shard_id(text: &str) -> Result<ShardId> {
    text.parse()
}

/// Formats a log position, such as `users/3@42`.
pub fn format_log_position(position: LogPosition) -> String {
    format!("{}@{}", position.shard, position.index)
}

/// Parses the output of [`format_log_position`].
pub fn parse_log_position(text: &str) -> Result<LogPosition> {
    let malformed_error = || Error::invalid("position", "a position is a shard and a log index: users/3@42");
    let (shard, index) = text.rsplit_once('@').ok_or_else(malformed_error)?;
    let shard = parse_shard_id(shard)?;
    let index = index.parse().map_err(|_| malformed_error())?;
    Ok(LogPosition { shard, index })
}

/// Returns the name of a keyspace in the API.
pub fn keyspace_name(keyspace: Keyspace) -> &'static str {
    match keyspace {
        Keyspace::Users => "users",
        Keyspace::Items => "items",
    }
}

/// Parses the output of [`keyspace_name`].
pub fn parse_keyspace(name: &str) -> Result<Keyspace> {
    match name {
        "users" => Ok(Keyspace::Users),
        "items" => Ok(Keyspace::Items),
        _ => Err(Error::invalid("keyspace", "keyspace must be users or items")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_ids_and_log_positions_round_trip_through_text() {
        for keyspace in [Keyspace::Users, Keyspace::Items] {
            let shard = ShardId::in_default_collection(keyspace, 65_535);
            assert_eq!(parse_shard_id(&shard.to_string()).unwrap(), shard);
            let position = LogPosition { shard, index: u64::MAX };
            assert_eq!(parse_log_position(&format_log_position(position)).unwrap(), position);
        }
        for bad in ["", "users", "users/", "users/65536", "things/1", "users/-1"] {
            assert!(parse_shard_id(bad).is_err(), "{bad:?}");
        }
        assert!(parse_log_position("users/1").is_err());
    }

    #[test]
    fn the_error_for_an_invalid_id_names_its_index_in_the_list() {
        let error = parse_item_ids("exclude_ids", ["a".to_owned(), String::new()]).unwrap_err();
        assert_eq!(error.field.as_deref(), Some("exclude_ids[1]"));
    }
}
