//! Collections, which are independent catalogs in one cluster.

use crate::items::given;
use crate::keys::parse_lifetime_ms;
use docent_types::collection::{self, CollectionState};
use docent_types::{Error, Keyspace, Result};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The days for which a drop can be taken back, unless its request names another time.
pub const DEFAULT_DROP_KEEP_DAYS: u64 = 7;

/// Body of `POST /v1/collections`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"name": "shop-de", "limits": {"requests_per_second": 500}})))]
pub struct CreateCollectionRequest {
    /// 1 to 63 characters from `a-z`, `0-9`, `-` and `_`, of which the first is a letter or a digit.
    pub name: String,
    #[serde(default)]
    pub limits: CollectionLimits,
    /// Number of user shards at first, 1 to 64. Splits add more. Default: 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_shards: Option<u32>,
    /// Number of item shards at first, 1 to 64. Default: 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub item_shards: Option<u32>,
    /// Only for a restore: the `pseudonym_scope` of the collection that was backed up. Default: an unused one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pseudonym_scope: Option<String>,
}

/// What a collection may use. An absent limit does not apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CollectionLimits {
    /// Requests per second on each node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u32>,
    /// Bytes of users, items and events, counted for one replica of each shard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored_bytes: Option<u64>,
    /// Bytes of one model version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model_bytes: Option<u64>,
}

impl From<CollectionLimits> for collection::CollectionLimits {
    fn from(CollectionLimits { requests_per_second, stored_bytes, model_bytes }: CollectionLimits) -> Self {
        Self { requests_per_second, stored_bytes, model_bytes }
    }
}

impl From<collection::CollectionLimits> for CollectionLimits {
    fn from(limits: collection::CollectionLimits) -> Self {
        let collection::CollectionLimits { requests_per_second, stored_bytes, model_bytes } = limits;
        Self { requests_per_second, stored_bytes, model_bytes }
    }
}

/// Body of `PATCH /v1/collections/{name}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"limits": {"stored_bytes": 1000000000, "model_bytes": null}})))]
pub struct ChangeCollectionRequest {
    pub limits: CollectionLimitsChange,
}

/// New limits. One that is omitted stays as it is, and `null` removes one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CollectionLimitsChange {
    /// Requests per second on each node.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u32>)]
    pub requests_per_second: Option<Option<u32>>,
    /// Bytes of users, items and events, counted for one replica of each shard.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub stored_bytes: Option<Option<u64>>,
    /// Bytes of one model version.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub model_bytes: Option<Option<u64>>,
}

impl CollectionLimitsChange {
    /// Returns the change that replaces all limits with `limits`.
    pub fn replacing_all(limits: collection::CollectionLimits) -> CollectionLimitsChange {
        CollectionLimitsChange {
            requests_per_second: Some(limits.requests_per_second),
            stored_bytes: Some(limits.stored_bytes),
            model_bytes: Some(limits.model_bytes),
        }
    }

    /// Returns the limits that follow `current`.
    pub fn apply_to(self, current: collection::CollectionLimits) -> collection::CollectionLimits {
        collection::CollectionLimits {
            requests_per_second: self.requests_per_second.unwrap_or(current.requests_per_second),
            stored_bytes: self.stored_bytes.unwrap_or(current.stored_bytes),
            model_bytes: self.model_bytes.unwrap_or(current.model_bytes),
        }
    }
}

/// A catalog with its own users, items, events, schema, models and keys. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Collection {
    pub name: String,
    /// A number that is never reused. The names of its shards end with it, as in `users/0@7`, unless it is 0.
    pub id: u32,
    /// `active`, `restoring` or `dropped`.
    pub state: String,
    /// Time of its creation, or 0 for `default`.
    pub created_ms: i64,
    /// If it is dropped, the time at which it is deleted for good. Absent after a recovery, which suspends that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delete_at_ms: Option<i64>,
    /// The name from which its pseudonyms are derived: its own, or for a restored copy that of its origin.
    pub pseudonym_scope: String,
    pub limits: CollectionLimits,
    pub user_shards: u32,
    pub item_shards: u32,
    /// Version of the live model, or 0 if no model is live.
    pub live_version: u64,
    /// Present when a caller with the role `operate` reads one active collection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<CollectionUsage>,
}

impl From<&CollectionState> for Collection {
    fn from(state: &CollectionState) -> Collection {
        Collection {
            name: state.name.to_string(),
            id: state.id.0,
            state: state.phase().name().to_owned(),
            created_ms: state.created_ms,
            delete_at_ms: state.deletion_time_ms(),
            pseudonym_scope: state.pseudonym_scope.to_string(),
            limits: state.limits.into(),
            user_shards: count_shards(state, Keyspace::Users),
            item_shards: count_shards(state, Keyspace::Items),
            live_version: state.live.map_or(0, |live| live.version),
            usage: None,
        }
    }
}

fn count_shards(state: &CollectionState, keyspace: Keyspace) -> u32 {
    state.shards.keys().filter(|shard| shard.keyspace == keyspace).count() as u32
}

/// What a collection holds. It follows writes within seconds, and more slowly during a large import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CollectionUsage {
    /// Number of users who have events.
    pub users: u64,
    /// Number of items that are neither deleted nor taken down.
    pub items: u64,
    /// Number of stored events.
    pub events: u64,
    /// Bytes that count towards the limit `stored_bytes`.
    pub stored_bytes: u64,
    /// Bytes of the live model version.
    pub model_bytes: u64,
    /// Shards that the counts leave out, because their leader did not respond or has not counted them yet.
    pub missing_shards: Vec<String>,
}

/// All collections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListCollectionsResponse {
    /// Collections by name, including dropped ones that are not deleted yet.
    pub collections: Vec<Collection>,
}

/// Parses the time for which a dropped collection is kept, such as `7d`, into milliseconds.
///
/// # Errors
/// `Invalid` for the field `keep`.
pub fn parse_keep_ms(text: &str) -> Result<u64> {
    parse_lifetime_ms(text).map_err(|_| Error::invalid("keep", "this is not a duration; write it as 0s, 12h or 7d"))
}
