//! Keeps the candidates from a blend's replay for its evaluation, which would retrieve the same ones again.

use super::owners::ScoredCandidates;
use docent_model::ranker::PackedFeatures;
use docent_scoring::QueryEvidence;
use std::collections::BTreeMap;

/// The length of the longest list for which a query retrieves no more candidates than the replay does.
pub(super) const MAX_KEPT_LIST_LEN: usize = 50;

/// The candidates of some users, by their rows.
pub(super) type CandidatesByUser = BTreeMap<usize, KeptCandidates>;

/// The candidates for a user's training history, in a fraction of their usual size.
pub(super) struct KeptCandidates {
    query: QueryEvidence,
    features: PackedFeatures,
    without_features: ScoredCandidates,
}

impl KeptCandidates {
    pub(super) fn new(query: QueryEvidence, candidates: &ScoredCandidates) -> KeptCandidates {
        let without_features = ScoredCandidates {
            numbers: candidates.numbers.clone(),
            features: Vec::new(),
            evidence: candidates.evidence.clone(),
            fingerprints: candidates.fingerprints.clone(),
        };
        KeptCandidates { query, features: PackedFeatures::new(&candidates.features), without_features }
    }

    pub(super) fn unpack(&self) -> (QueryEvidence, ScoredCandidates) {
        (self.query, ScoredCandidates { features: self.features.unpack(), ..self.without_features.clone() })
    }
}
