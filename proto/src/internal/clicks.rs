//! The parts of a search that concern the click model (see `docent_types::click_model`).

use super::query::EncodedQuery;
use super::shard::{PopularitySearch, RetrievalSource};
use docent_types::click_model::ClickVector;
use docent_types::codec::FieldSince35;
use docent_types::query::ScoredItem;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// A ranking that the click model corrects. A shard that knows no exposure returns the ranking as it is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClickSearch {
    /// The model version and its query, or `None` to correct the ranking by popularity.
    pub model: Option<(u64, EncodedQuery)>,
    /// An encoded `docent_serving::click_rates::UserExposure`, if the user was shown anything.
    pub user_exposure: Option<EncodedQuery>,
    /// Decides all random choices.
    pub seed: u64,
    /// The number of candidates for trials that each shard returns at most.
    pub trial_count: u32,
    /// Without a model, the store whose popularity is corrected.
    #[serde(with = "FieldSince35::<5>")]
    pub store_code: Option<String>,
}

impl ClickSearch {
    /// Returns the ranking that is corrected.
    pub fn base_source(&self) -> RetrievalSource {
        match self.model.clone() {
            Some((version, query)) => RetrievalSource::Model { version, query },
            None => RetrievalSource::Popular(PopularitySearch {
                store_code: self.store_code.clone(),
                ..PopularitySearch::default()
            }),
        }
    }
}

/// What a shard adds to the hits of a [`ClickSearch`] once clients report impressions or clicks on lists.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClickResults {
    /// The weights of the click model, or `None` while there is too little exposure to rank by.
    pub weights: Option<ClickVector>,
    /// The fingerprint and the features of each hit and of each candidate for a trial.
    pub features: Vec<(u64, ClickVector)>,
    /// Best first. They may be among the hits too.
    pub trials: Vec<TrialCandidate>,
}

/// An item whose click rate is still uncertain.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrialCandidate {
    pub item: ScoredItem,
    /// The score with a random bonus for the uncertainty.
    pub sampled_score: f32,
    /// The fingerprint of the item's product, in a search for products.
    pub product: Option<u64>,
}

impl TrialCandidate {
    /// Orders by descending sampled score, and then by id.
    pub fn best_first(&self, other: &TrialCandidate) -> Ordering {
        other.sampled_score.total_cmp(&self.sampled_score).then_with(|| self.item.item_id.cmp(&other.item.item_id))
    }
}
