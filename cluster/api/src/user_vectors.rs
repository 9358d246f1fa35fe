//! User vectors that were computed elsewhere.

use crate::{ids, list};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Body of `POST /v1/user-vectors`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"vector_set": 7, "vectors": [{"user_id": "ann", "vector": [0.5, -0.25]}]})))]
pub struct PutUserVectorsRequest {
    /// The item vectors to which these belong: the `id` of their upload, or of a version's `imported_vectors`.
    pub vector_set: u64,
    /// Vectors, at most 10,000. Each replaces the user's earlier one in this set.
    #[serde(deserialize_with = "list::bounded")]
    pub vectors: Vec<UserVector>,
}

/// The vector of one user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserVector {
    /// Id of the user.
    #[serde(deserialize_with = "ids::required")]
    #[schema(value_type = ids::Id)]
    pub user_id: String,
    /// As many numbers as each item's vector has.
    #[serde(deserialize_with = "list::bounded")]
    pub vector: Vec<f32>,
}

/// The result of writing user vectors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PutUserVectorsResponse {
    /// Number of vectors that were stored.
    pub stored: u32,
    /// Users who were skipped because they have been erased.
    pub erased: Vec<String>,
    /// Users who were skipped because they have withdrawn any consent.
    pub opted_out: Vec<String>,
    /// Ids that were skipped because they have been merged into an account.
    pub merged: Vec<String>,
}
