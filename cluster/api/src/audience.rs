//! The audience of an item: the users who should hear of it.

use crate::ids::{self, Id};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The parameters of a request for an audience.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AudienceParams {
    /// The size of the audience, or `None` for the default.
    pub n: Option<u32>,
    /// The time in milliseconds after which the request stops scanning, or `None` for the default.
    pub scan_ms: Option<u32>,
    /// The [`AudienceResponse::next_cursor`] of the previous response, or `None` to start a scan.
    pub cursor: Option<String>,
    /// Whether to return pseudonyms instead of user ids.
    #[serde(default)]
    pub pseudonymous: bool,
}

/// The best users for an item among those that one request has scanned.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AudienceResponse {
    /// The users, best first.
    pub users: Vec<AudienceMember>,
    /// The model version that scored them. It is the same in all responses of a scan.
    pub version: u64,
    /// The share of all users that the scan has read so far, from 0 to 1.
    pub progress: f32,
    /// Number of users and aliases that the scan has read so far.
    pub scanned_users: u64,
    /// Number of those who were eligible and for whom the model has a score.
    pub scored_users: u64,
    /// Value of `cursor` that continues the scan. It is absent once all users have been read, and only then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
    /// Why the result is incomplete or empty.
    pub warnings: Vec<String>,
}

/// A user in an item's audience.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AudienceMember {
    /// Id of the user.
    pub user_id: String,
    /// The item's score for this user, minus the score of the user's 50th best item. It can be compared between users
    /// under the same model version.
    pub score: f32,
}

/// Users whose eligibility for an item's audience is checked, or who have passed that check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"user_ids": ["ada", "ben"]})))]
pub struct EligibilityCheckUsers {
    /// Ids of the users, at most 10,000.
    #[serde(deserialize_with = "ids::list")]
    #[schema(value_type = Vec<Id>)]
    pub user_ids: Vec<String>,
}
