//! Users: attributes, consent, blocked items, and merges of visitors into accounts.

use crate::attributes::{self, AttributeChange, AttributeValue, Attributes};
use crate::path::check_matches_path;
use crate::{ids, list, read_only};
use docent_types::Result;
use docent_types::schema::AttributeTypes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A user. `GET` returns all fields. `PUT` replaces the attributes, and also the consent and blocks if they are given.
/// It ignores `events`, `merged_into`, `merged`, `last_erased_ms` and `opt_out_periods`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({
    "user_id": "ann",
    "attributes": {"country": "DE"},
    "consent": {"collect": true, "recommend": true, "train": false},
    "blocks": ["i3"]
})))]
pub struct User {
    /// Id of the user. In a request it is optional and must match the path.
    #[serde(default, deserialize_with = "ids::optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<ids::Id>)]
    pub user_id: Option<String>,
    /// Attributes, such as the country: at most 1,000 names of 1 to 64 bytes.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, AttributeValue>)]
    pub attributes: Attributes,
    /// Consent flags. A request that omits them leaves them unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consent: Option<Consent>,
    /// Ids of items that are never recommended to the user, at most 10,000. A request that omits them leaves them
    /// unchanged.
    #[serde(default, deserialize_with = "ids::optional_list", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<ids::Id>>)]
    pub blocks: Option<Vec<String>>,
    /// Number of stored events.
    #[serde(default, deserialize_with = "read_only::number", skip_serializing_if = "Option::is_none")]
    #[schema(read_only)]
    pub events: Option<u64>,
    /// If this id is an alias, the id of the account that it was merged into.
    #[serde(default, deserialize_with = "read_only::text")]
    #[schema(read_only)]
    pub merged_into: Option<String>,
    /// Ids of the visitors that were merged into this account.
    #[serde(default, deserialize_with = "read_only::texts")]
    pub merged: Vec<String>,
    /// For a user who came back after an erasure, the time of that erasure in milliseconds since 1970.
    #[serde(default, deserialize_with = "read_only::number", skip_serializing_if = "Option::is_none")]
    #[schema(read_only)]
    pub last_erased_ms: Option<u64>,
    /// When the user had opted out of collection, as ISO 8601 intervals. Events of these times are never stored. The
    /// opt-out that is in force ends with `..`.
    #[serde(default, deserialize_with = "read_only::texts", skip_serializing_if = "Vec::is_empty")]
    pub opt_out_periods: Vec<String>,
}

impl User {
    /// Checks that the body's `user_id`, if present, equals the `id` in the path.
    ///
    /// # Errors
    /// `Invalid` if the ids differ.
    pub fn check_matches_path(&self, id: &str) -> Result<()> {
        check_matches_path("user_id", self.user_id.as_deref(), id)
    }

    /// Converts a stored user for a response. `types` are the schema's user attributes.
    pub fn from_state(user: docent_types::user::User, types: &AttributeTypes) -> User {
        User {
            user_id: Some(user.user_id.into()),
            attributes: Attributes::new(user.attributes, types),
            consent: Some(user.consent.into()),
            blocks: Some(user.blocks.into_iter().map(Into::into).collect()),
            events: Some(user.events),
            merged_into: user.merged_into.map(Into::into),
            merged: user.merged.into_iter().map(Into::into).collect(),
            last_erased_ms: user.last_erased_ms.and_then(|erased_ms| u64::try_from(erased_ms).ok()),
            opt_out_periods: user.opt_out_periods.to_intervals(),
        }
    }
}

/// A page of users.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListUsersResponse {
    /// Users, in a fixed but arbitrary order.
    pub users: Vec<User>,
    /// Value of `cursor` for the next page. It is absent on the last page, and only there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// A user's consent flags. A new user allows everything. All three are required, so that none is set by omission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"collect": true, "recommend": true, "train": false})))]
pub struct Consent {
    /// Whether the user's events are stored.
    pub collect: bool,
    /// Whether they are used to personalize the user's recommendations.
    pub recommend: bool,
    /// Whether they are used for training.
    pub train: bool,
}

impl From<Consent> for docent_types::user::Consent {
    fn from(Consent { collect, recommend, train }: Consent) -> Self {
        docent_types::user::Consent { collect, recommend, train }
    }
}

impl From<docent_types::user::Consent> for Consent {
    fn from(consent: docent_types::user::Consent) -> Consent {
        let docent_types::user::Consent { collect, recommend, train } = consent;
        Consent { collect, recommend, train }
    }
}

/// Items that are never recommended to a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"item_ids": ["i3", "i7"]})))]
pub struct BlockList {
    /// Ids of the items, at most 10,000.
    #[serde(deserialize_with = "ids::list")]
    #[schema(value_type = Vec<ids::Id>)]
    pub item_ids: Vec<String>,
}

/// Body of `PUT /v1/users`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"users": [{"user_id": "ann", "attributes": {"country": "DE", "age": 36}}]})))]
pub struct PutUsersRequest {
    /// Profiles, at most 10,000.
    #[serde(deserialize_with = "list::bounded")]
    pub users: Vec<Profile>,
}

/// The attributes of one user in a batch. Consent, blocks and events stay unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Profile {
    /// Id of the user.
    #[serde(deserialize_with = "ids::required")]
    #[schema(value_type = ids::Id)]
    pub user_id: String,
    /// Attributes, which replace all previous ones: at most 1,000 names of 1 to 64 bytes.
    #[serde(default, deserialize_with = "attributes::texts")]
    #[schema(value_type = BTreeMap<String, AttributeValue>)]
    pub attributes: BTreeMap<String, String>,
}

/// Body of `PATCH /v1/users/{id}`. Omitted fields stay unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"attributes": {"city": "Bonn", "age": null}, "consent": {"train": false}, "block": ["i7"]})))]
pub struct UserChange {
    /// New values of attributes; `null` removes one.
    #[serde(default, deserialize_with = "attributes::changes", skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, AttributeChange>)]
    pub attributes: BTreeMap<String, Option<String>>,
    /// Changes of the consent.
    #[serde(default)]
    pub consent: ConsentChange,
    /// Ids of items to block, at most 10,000. An item that is in both lists is blocked.
    #[serde(default, deserialize_with = "ids::list", skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<ids::Id>)]
    pub block: Vec<String>,
    /// Ids of items to unblock, at most 10,000.
    #[serde(default, deserialize_with = "ids::list", skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<ids::Id>)]
    pub unblock: Vec<String>,
}

/// A partial update of a user's consent. Omitted flags stay unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConsentChange {
    /// Whether the user's events are stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub collect: Option<bool>,
    /// Whether they are used to personalize the user's recommendations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recommend: Option<bool>,
    /// Whether they are used for training.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub train: Option<bool>,
}

/// Body of `POST /v1/users/{id}/merge`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"from": "visitor-7"})))]
pub struct MergeUserRequest {
    /// Id of the visitor to merge into the user.
    #[serde(deserialize_with = "ids::required")]
    #[schema(value_type = ids::Id)]
    pub from: String,
}

/// The result of a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(examples(json!({"events": 12, "not_collected": 0})))]
pub struct MergeUserResponse {
    /// Number of events that were moved to the user.
    pub events: u64,
    /// Number of events that were dropped because the user has opted out of collection.
    pub not_collected: u64,
    /// Number of the visitor's attributes that were dropped because the user would have had more than 64. Absent if 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attributes_dropped: Option<u64>,
}

impl From<docent_types::merge::MergeCounts> for MergeUserResponse {
    fn from(counts: docent_types::merge::MergeCounts) -> MergeUserResponse {
        let attributes_dropped = Some(counts.attributes_dropped).filter(|count| *count > 0);
        MergeUserResponse { events: counts.events, not_collected: counts.not_collected, attributes_dropped }
    }
}
