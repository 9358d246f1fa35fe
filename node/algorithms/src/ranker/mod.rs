//! The rankers, which order the candidates of all channels.
//!
//! | module | contents |
//! |---|---|
//! | [`features`] | the features of the learned ranker, one file each |
//! | `learned` | a linear model plus boosted trees over those features |
//! | `blend` | a weighted sum of two channels and popularity |
//! | `best_sellers` | the baseline with which a job compares each kind of list |
//! | `travel_range` | how near users stay to the items that they liked before |
//! | `rating_weight` | how much predicted ratings count beside either ranker |
//! | `request_scorer` | a ranker and the terms of a scoring plan, for one request |
//! | `model_file` | reading and checking the file of an imported ranker |
//! | `examples`, `example_split` | what rankers are fitted on, and its split for rankers from elsewhere |
//! | `model_features`, `stored` | matching a stored model's features and weights with this binary's, by name |
//!
//! A ranker scores each candidate by itself, so the results of several shards can be merged by score.

pub(crate) mod best_sellers;
pub(crate) mod blend;
mod example_split;
mod examples;
pub mod features;
pub(crate) mod learned;
mod model_features;
pub(crate) mod model_file;
pub(crate) mod rating_weight;
mod request_scorer;
mod stored;
mod travel_range;

pub(crate) use example_split::SplitBoundaries;
pub use example_split::SplitKey;
pub use examples::{LoggedExample, ReplayedRequest, ReplayedUser};
pub use learned::{ImportedScorer, LearnedScorer};
pub(crate) use model_features::ModelFeatures;
pub(crate) use request_scorer::{ListKind, RequestScorer};
pub use stored::{StoredRanker, StoredScorer};
pub use travel_range::TravelSample;

use docent_model::blend::Blend;
use docent_scoring::{TermParameters, plan};
use docent_train::message::AlgorithmMessage;
use docent_types::job_choices::{RatingChoice, TreeSelection};
use docent_types::quality::scoring;
use features::ExtraFeature;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The relative change in held-out NDCG below which a job treats two sets of weights as equally good.
///
/// A holdout is never quite like later traffic. Weights that gain less than this on it can lose more than this
/// afterwards, and would come and go between retrainings.
const NEGLIGIBLE_NDCG_SHARE: f64 = 0.02;

/// The kind of ranker that a preset fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RankerKind {
    /// A linear model plus boosted trees, fitted on replayed timelines.
    Learned,
    /// A weighted sum of the graph filter, the vector model and popularity, fitted on each user's whole holdout.
    Blend,
}

impl RankerKind {
    /// Returns the names of the features that this binary computes for the ranker, in the order of a feature vector.
    pub(crate) fn feature_names(self, extra: &[ExtraFeature]) -> Vec<&'static str> {
        match self {
            RankerKind::Learned => features::built_in_names().chain(extra.iter().map(|feature| feature.name)).collect(),
            RankerKind::Blend => blend::SCORE_NAMES.to_vec(),
        }
    }
}

/// The ranker of a model version, for this binary's feature vectors. A global part holds it as a [`StoredRanker`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ModelRanker {
    Learned(Box<LearnedScorer>),
    Blend(Blend, TermParameters),
    /// Imported trees, after the built-in ranker for the queries that they do not score.
    Imported(Box<LearnedScorer>, Box<ImportedScorer>),
}

impl ModelRanker {
    /// Returns a blend whose terms have no weight.
    pub fn from_blend(blend: Blend) -> ModelRanker {
        ModelRanker::Blend(blend, TermParameters::default())
    }

    pub(crate) fn kind(&self) -> RankerKind {
        match self {
            ModelRanker::Learned(_) | ModelRanker::Imported(..) => RankerKind::Learned,
            ModelRanker::Blend(..) => RankerKind::Blend,
        }
    }

    /// Returns the parameters of the model terms.
    pub(crate) fn terms(&self) -> &TermParameters {
        match self {
            ModelRanker::Learned(scorer) | ModelRanker::Imported(scorer, _) => &scorer.terms,
            ModelRanker::Blend(_, terms) => terms,
        }
    }

    /// Replaces the parameters of the model terms.
    pub(crate) fn set_terms(&mut self, terms: TermParameters) {
        match self {
            ModelRanker::Learned(scorer) | ModelRanker::Imported(scorer, _) => scorer.terms = terms,
            ModelRanker::Blend(_, current) => *current = terms,
        }
    }

    /// Returns the metrics that say how the terms are calibrated, and which ones a job cannot replay.
    pub(crate) fn term_metrics(&self) -> BTreeMap<String, f64> {
        let mut metrics = BTreeMap::new();
        for term in plan::PERSONAL.live_terms {
            metrics.insert(format!("{}{}", scoring::NOT_REPLAYED_PREFIX, term.name), 1.0);
        }
        if self.kind() == RankerKind::Learned {
            let calibration = &self.terms().calibration;
            metrics.insert(scoring::UNLIKED_PENALTY.to_owned(), calibration.unliked_penalty.into());
            for (term, weight) in &calibration.weights {
                metrics.insert(format!("{}{term}", scoring::WEIGHT_PREFIX), f64::from(*weight));
            }
        }
        metrics
    }

    /// Returns true if the scores depend on the sequence model.
    pub(crate) fn uses_sequence_model(&self) -> bool {
        match self {
            ModelRanker::Learned(fitted) => fitted.uses_sequence_model(),
            ModelRanker::Blend(..) => false,
            ModelRanker::Imported(built_in, imported) => {
                let used = imported.trees.used_columns();
                built_in.uses_sequence_model() || features::SEQUENCE_FEATURES.iter().any(|index| used.contains(index))
            }
        }
    }

    /// Returns true if every weight is within its range.
    pub(crate) fn is_valid(&self) -> bool {
        match self {
            ModelRanker::Learned(fitted) => fitted.is_valid(),
            ModelRanker::Blend(weights, terms) => blend::is_valid(weights) && terms.is_valid(),
            ModelRanker::Imported(built_in, imported) => built_in.is_valid() && imported.is_valid(),
        }
    }
}

/// The result of fitting a ranker.
#[derive(Serialize, Deserialize)]
pub(crate) struct FittedRanker {
    /// The ranker to publish.
    pub(crate) ranker: ModelRanker,
    /// For each half of the users, a ranker that was fitted on the other half. The evaluation uses these, so that no
    /// user is scored by a ranker that was fitted on that user.
    pub(crate) cross_fitted: [ModelRanker; 2],
    pub(crate) metrics: BTreeMap<String, f64>,
    /// By how much the NDCG@20 of a channel alone exceeds that of the ranker, by the name of the channel's algorithm.
    pub(crate) standalone_gains: BTreeMap<String, f64>,
    pub(crate) ratings: Option<RatingChoice>,
    /// See [`docent_types::job_choices::JobChoices::popularity_half_life_hours`].
    pub(crate) popularity_half_life_hours: Option<u16>,
    /// `None` unless a learned ranker has beaten the fixed weights.
    pub(crate) selected_trees: Option<TreeSelection>,
}

impl FittedRanker {
    fn new(ranker: ModelRanker, cross_fitted: [ModelRanker; 2], metrics: BTreeMap<String, f64>) -> FittedRanker {
        let standalone_gains = BTreeMap::new();
        FittedRanker {
            ranker,
            cross_fitted,
            metrics,
            standalone_gains,
            ratings: None,
            popularity_half_life_hours: None,
            selected_trees: None,
        }
    }

    /// Gives the published and the cross-fitted rankers the same parameters of the model terms.
    fn set_terms(&mut self, terms: &TermParameters) {
        for ranker in self.cross_fitted.iter_mut().chain([&mut self.ranker]) {
            ranker.set_terms(terms.clone());
        }
    }
}

impl AlgorithmMessage for FittedRanker {
    const KIND: &'static str = "fitted ranker";
}
