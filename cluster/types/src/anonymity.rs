//! The anonymity threshold, which keeps what only a few people did out of the lists that others see.
//!
//! With a threshold of k, an item's likes count towards `popular` and `trending` only once k users like it. `similar`
//! and the reasons of a recommendation connect two items only if k users like both, or if their metadata is similar.
//! This is a minimum group size as in k-anonymity (Sweeney, 2002). It is not differential privacy.
//!
//! Browsers get a threshold of at least 2 whatever the schema says. Their searches apply it, because backends use the
//! same model and the same counts without it.

use crate::collection::CollectionState;
use serde::{Deserialize, Serialize};

/// The threshold that hides nothing, and the default.
pub const NO_ANONYMITY_THRESHOLD: u32 = 1;
/// The lowest threshold for publishable keys and user tokens.
pub const PUBLIC_ANONYMITY_THRESHOLD: u32 = 2;
/// The highest threshold.
pub const MAX_ANONYMITY_THRESHOLD: u32 = 10_000;

/// What a model may use when it shows that two items are related.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SimilarityEvidence {
    /// Everything that the model has learned.
    All,
    /// The items' metadata, and counted item pairs, each of which is shared by enough users. Learned vectors are not
    /// used, because a single user can make two of them alike.
    FrequentPairsAndContent,
    /// Only the items' metadata, because the version was trained with a lower threshold than the current one.
    ContentOnly,
    /// What a browser gets of a version without a threshold: the items' metadata, and the pairs that are not marked as
    /// those of a single user. Only a composite model can tell the two apart. Since format 36.
    SharedPairsAndContent,
}

impl SimilarityEvidence {
    /// Returns true if all of the model's counted item pairs may be used.
    pub fn includes_pairs(self) -> bool {
        matches!(self, SimilarityEvidence::All | SimilarityEvidence::FrequentPairsAndContent)
    }
}

impl CollectionState {
    /// Returns what model `version` may use for similar items and reasons under the current schema.
    pub fn similarity_evidence(&self, version: u64) -> SimilarityEvidence {
        let required = self.schema.anonymity_threshold;
        if required <= NO_ANONYMITY_THRESHOLD {
            return SimilarityEvidence::All;
        }
        match self.models.get(&version) {
            Some(model) if model.anonymity_threshold >= required => SimilarityEvidence::FrequentPairsAndContent,
            _ => SimilarityEvidence::ContentOnly,
        }
    }
}
