//! User vectors that were computed elsewhere. They are personal data, so only user shards store them.

use crate::collection::CollectionState;
use crate::error::{Error, Result};
use crate::id::UserId;
use crate::model_import::{MAX_IMPORTED_DIM, MAX_IMPORTED_VALUE, ModelImport};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A user's vector in the space of some imported item vectors.
pub type UserVector = Arc<[f32]>;

/// One entry of a batch of user vectors.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserVectorRow {
    pub user_id: UserId,
    pub vector: UserVector,
}

/// The entries of a batch that were not stored, as their indexes or as their users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedUserVectors<T> {
    pub erased: Vec<T>,
    pub opted_out: Vec<T>,
    /// The ids that are aliases or are being merged.
    pub merged: Vec<T>,
}

impl CollectionState {
    /// Returns the imported item vectors of a model version, if it has any.
    pub fn vector_set_of_version(&self, version: u64) -> Option<&ModelImport> {
        self.models.get(&version)?.settings.imports.vectors.as_ref()
    }
}

/// Checks a vector's length, and that its values are small enough for every dot product to be finite.
///
/// # Errors
/// `Invalid` for `field`.
pub fn validate_user_vector(field: &str, vector: &[f32]) -> Result<()> {
    if !(1..=usize::from(MAX_IMPORTED_DIM)).contains(&vector.len()) {
        let message = format!("{field} has {} numbers; it must have 1 to {MAX_IMPORTED_DIM}", vector.len());
        return Err(Error::invalid(field, message));
    }
    if !vector.iter().all(|value| value.abs() <= MAX_IMPORTED_VALUE) {
        let message = format!("the numbers of {field} must be from -{MAX_IMPORTED_VALUE:e} to {MAX_IMPORTED_VALUE:e}");
        return Err(Error::invalid(field, message));
    }
    Ok(())
}
