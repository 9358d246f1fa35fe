//! Users: attributes, consent, blocked items, visitors who turned out to be users.

use crate::attributes::{self, AttributeChange, AttributeValue};
use crate::empty::Empty;
use crate::endpoint::Endpoint;
use crate::path::check_matches_path;
use crate::{list, read_only};
use docent_types::{ErrorKind, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A user. `GET` answers with all fields. `PUT` replaces the attributes, and consent and blocks where they are given; what it
/// says of `events`, `merged_into`, `merged` and `last_erased_ms` is passed over.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// Id of the user, 1 to 256 bytes. In a request it may be left out; else it must be that of the path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_id: Option<String>,
    /// Attributes, such as the country: at most 64 names of 1 to 64 bytes.
    #[serde(default, deserialize_with = "attributes::texts")]
    #[schema(value_type = BTreeMap<String, AttributeValue>)]
    pub attributes: BTreeMap<String, String>,
    /// Consent. Default of a request: as it was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consent: Option<Consent>,
    /// Ids of items that are never recommended to the user, at most 10,000. Default of a request: as they were.
    #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
    pub blocks: Option<Vec<String>>,
    /// Number of kept events.
    #[serde(default, deserialize_with = "read_only::number", skip_serializing_if = "Option::is_none")]
    pub events: Option<u64>,
    /// Id of the user who this visitor turned out to be.
    #[serde(default, deserialize_with = "read_only::text")]
    pub merged_into: Option<String>,
    /// Ids of visitors who turned out to be this user.
    #[serde(default, deserialize_with = "read_only::texts")]
    pub merged: Vec<String>,
    /// For a user who came back after an erasure, the time of that erasure in milliseconds since 1970.
    #[serde(default, deserialize_with = "read_only::number", skip_serializing_if = "Option::is_none")]
    pub last_erased_ms: Option<u64>,
}

impl User {
    /// Checks that it is the user of a path.
    ///
    /// # Errors
    /// `Invalid` for another `user_id`.
    pub fn check_matches_path(&self, id: &str) -> Result<()> {
        check_matches_path("user_id", self.user_id.as_deref(), id)
    }
}

impl From<docent_types::user::User> for User {
    fn from(user: docent_types::user::User) -> User {
        User {
            user_id: Some(user.user_id.into()),
            attributes: user.attributes,
            consent: Some(user.consent.into()),
            blocks: Some(user.blocks.into_iter().map(Into::into).collect()),
            events: Some(user.events),
            merged_into: user.merged_into.map(Into::into),
            merged: user.merged.into_iter().map(Into::into).collect(),
            last_erased_ms: user.last_erased_ms.and_then(|erased_ms| u64::try_from(erased_ms).ok()),
        }
    }
}

/// A user's consent flags. A new user allows everything. All three are required, so that none is set by omission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Consent {
    /// Keeps the user's events.
    pub collect: bool,
    /// Uses them for answers to the user.
    pub recommend: bool,
    /// Uses them for training.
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
pub struct BlockList {
    /// Ids of the items, at most 10,000.
    #[serde(deserialize_with = "list::bounded")]
    #[schema(max_items = 10000)]
    pub item_ids: Vec<String>,
}

/// Body of `PUT /v1/users`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PutUsersRequest {
    /// Profiles, at most 10,000.
    #[serde(deserialize_with = "list::bounded")]
    #[schema(max_items = 10000)]
    pub users: Vec<Profile>,
}

/// Attributes of a user in a batch. Consent, blocks and events stay as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Profile {
    /// Id of the user, 1 to 256 bytes.
    pub user_id: String,
    /// Attributes: at most 64 names of 1 to 64 bytes. They replace those that there are.
    #[serde(default, deserialize_with = "attributes::texts")]
    #[schema(value_type = BTreeMap<String, AttributeValue>)]
    pub attributes: BTreeMap<String, String>,
}

/// Body of `PATCH /v1/users/{id}`. What it does not name stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserChange {
    /// New values of attributes; `null` removes one.
    #[serde(default, deserialize_with = "attributes::changes", skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, AttributeChange>)]
    pub attributes: BTreeMap<String, Option<String>>,
    /// Changes of the consent.
    #[serde(default)]
    pub consent: ConsentChange,
    /// Ids of items to block, at most 10,000. An item that is in both lists is blocked.
    #[serde(default, deserialize_with = "list::bounded", skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 10000)]
    pub block: Vec<String>,
    /// Ids of items to block no longer, at most 10,000.
    #[serde(default, deserialize_with = "list::bounded", skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 10000)]
    pub unblock: Vec<String>,
}

/// Changes of a user's consent. What it does not name stays as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConsentChange {
    /// Keeps the user's events.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub collect: Option<bool>,
    /// Uses them for answers to the user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recommend: Option<bool>,
    /// Uses them for training.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub train: Option<bool>,
}

/// Body of `POST /v1/users/{id}/merge`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MergeUserRequest {
    /// Id of the visitor who turned out to be the user.
    pub from: String,
}

/// Events of a merged visitor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MergeUserResponse {
    /// Number of events that are the user's now.
    pub events: u64,
    /// Number of events that were dropped, because the user does not allow to keep them.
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

pub(crate) fn endpoints() -> Vec<Endpoint> {
    const UNKNOWN: &str = "There is no such user";
    let batch =
        |endpoint: Endpoint| endpoint.body::<PutUsersRequest>().json_response::<Empty>("All profiles are stored");
    vec![
        batch(Endpoint::put("/v1/users", "put_users", "Write the attributes of several users")),
        batch(Endpoint::post("/v1/users", "post_users", "The same as `PUT`")),
        Endpoint::get("/v1/users/{id}", "get_user", "Read a user")
            .json_response_with_etag::<User>("The user")
            .error_response(ErrorKind::NotFound, UNKNOWN),
        Endpoint::put("/v1/users/{id}", "put_user", "Write a user")
            .body::<User>()
            .json_response::<Empty>("The user is stored")
            .with_if_match(),
        Endpoint::patch("/v1/users/{id}", "patch_user", "Change parts of a user")
            .description("Concurrent changes are all applied.")
            .body::<UserChange>()
            .json_response::<Empty>("The change is stored")
            .with_if_match(),
        Endpoint::delete("/v1/users/{id}", "delete_user", "Erase a user")
            .description("Removes the attributes, blocks and events of the person under all of their ids, given any one of them. Events dated before the erasure are rejected.")
            .json_response::<Empty>("The user is erased")
            .with_if_match()
            .error_response(ErrorKind::NotFound, UNKNOWN),
        Endpoint::post("/v1/users/{id}/merge", "merge_user", "Merge a visitor into a user")
            .description(
                "Moves the visitor's events, blocks and opt-outs to the user, with any attributes that the user \
                 lacks. The visitor's id becomes an alias of the user. A merge cannot be undone. Retry after an \
                 error.",
            )
            .body::<MergeUserRequest>()
            .json_response::<MergeUserResponse>("Events that were moved")
            .error_response(ErrorKind::Conflict, "Nothing was changed: one of the two is an alias, the visitor has aliases, or the user would exceed a limit"),
        Endpoint::get("/v1/users/{id}/consent", "get_consent", "Read a user's consent")
            .json_response::<Consent>("The consent")
            .error_response(ErrorKind::NotFound, UNKNOWN),
        Endpoint::put("/v1/users/{id}/consent", "put_consent", "Write a user's consent")
            .description("Once this call returns, every node respects the user's opt-outs.")
            .body::<Consent>()
            .json_response::<Empty>("The consent is stored"),
        Endpoint::get("/v1/users/{id}/blocks", "get_blocks", "Read a user's blocked items")
            .json_response::<BlockList>("The blocked items")
            .error_response(ErrorKind::NotFound, UNKNOWN),
        Endpoint::put("/v1/users/{id}/blocks", "put_blocks", "Replace a user's blocked items")
            .body::<BlockList>()
            .json_response::<Empty>("The list is stored"),
    ]
}
