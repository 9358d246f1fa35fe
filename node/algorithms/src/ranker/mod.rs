//! The rankers, which order the candidates of all channels.
//!
//! | module | contents |
//! |---|---|
//! | [`features`] | the features of the learned ranker, one file each |
//! | `learned` | a linear model plus boosted trees over those features |
//! | `blend` | a weighted sum of two channels and popularity |
//! | `travel_range` | how near users stay to the items that they liked before |
//! | `model_file` | reading and checking the file of an imported ranker |
//! | `examples`, `example_split` | what rankers are fitted on, and its split for rankers from elsewhere |
//! | `model_features`, `stored` | matching a stored model's features and weights with this binary's, by name |
//!
//! A ranker scores each candidate by itself, so the results of several shards can be merged by score.

pub(crate) mod blend;
mod example_split;
mod examples;
pub mod features;
pub(crate) mod learned;
mod model_features;
pub(crate) mod model_file;
mod stored;
mod travel_range;

pub(crate) use example_split::SplitBoundaries;
pub use example_split::SplitKey;
pub use examples::{LoggedExample, ReplayedRequest, ReplayedUser};
pub use learned::{ImportedScorer, LearnedScorer};
pub(crate) use model_features::ModelFeatures;
pub use stored::{StoredRanker, StoredScorer};
pub(crate) use travel_range::TravelRange;
pub use travel_range::TravelSample;

use crate::channels::CompositeQuery;
use docent_model::blend::Blend;
use docent_model::ranker::FeatureVector;
use docent_serving::algorithm::ScoreScale;
use docent_train::message::AlgorithmMessage;
use features::ExtraFeature;
use learned::FreshnessScorer;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;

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
    Blend(Blend),
    /// Imported trees, after the built-in ranker for the queries that they do not score.
    Imported(Box<LearnedScorer>, Box<ImportedScorer>),
}

impl ModelRanker {
    pub(crate) fn kind(&self) -> RankerKind {
        match self {
            ModelRanker::Learned(_) | ModelRanker::Imported(..) => RankerKind::Learned,
            ModelRanker::Blend(_) => RankerKind::Blend,
        }
    }

    /// Scores the candidates of a query by their [features](ModelFeatures::compute).
    pub(crate) fn scores(
        &self,
        model: &ModelFeatures,
        query: &CompositeQuery,
        candidates: &[FeatureVector],
    ) -> Vec<f32> {
        match self {
            ModelRanker::Imported(built_in, imported) if is_like_examples(query) => {
                imported.scores(built_in, query.features(), candidates)
            }
            ModelRanker::Learned(fitted) | ModelRanker::Imported(fitted, _) => {
                let mut scores = scorer_for(fitted, query).scores(model, query.features(), candidates);
                if let Some(freshness) = freshness_for(fitted, query) {
                    for (score, features) in scores.iter_mut().zip(candidates) {
                        *score = freshness.score(features, *score);
                    }
                }
                scores
            }
            ModelRanker::Blend(weights) => blend::scores(weights, query.history_len, candidates),
        }
    }

    /// Returns each feature's contribution to a candidate's score, or `None` if the ranker has no named features.
    pub(crate) fn contributions(&self, query: &CompositeQuery, features: &FeatureVector) -> Option<FeatureVector> {
        match self {
            ModelRanker::Imported(built_in, imported) if is_like_examples(query) => {
                Some(imported.contributions(built_in, query.features(), features))
            }
            ModelRanker::Learned(fitted) | ModelRanker::Imported(fitted, _) => {
                let parts = scorer_for(fitted, query).contributions(query.features(), features);
                Some(freshness_for(fitted, query).map_or(parts, |freshness| freshness.contributions(features, parts)))
            }
            ModelRanker::Blend(_) => None,
        }
    }

    /// Returns a feature's weight for a query, without the trees. A blend has none.
    pub(crate) fn linear_weight(&self, query: &CompositeQuery, feature: features::BuiltInFeature) -> f32 {
        let (ModelRanker::Learned(fitted) | ModelRanker::Imported(fitted, _)) = self else { return 0.0 };
        let scorer = scorer_for(fitted, query);
        scorer.rankers.get(query.is_visit_start()).linear.weights_for(query.features())[feature as usize]
    }

    /// Returns how the scores for a query relate to odds.
    pub(crate) fn score_scale(&self, query: &CompositeQuery) -> ScoreScale {
        match self {
            ModelRanker::Imported(_, imported) if is_like_examples(query) => {
                ScoreScale::LogOdds { unit: imported.unit }
            }
            ModelRanker::Learned(_) | ModelRanker::Imported(..) => ScoreScale::LOGITS,
            ModelRanker::Blend(weights) => blend::score_scale(weights, query.history_len),
        }
    }

    /// Returns true if the scores depend on the sequence model.
    pub(crate) fn uses_sequence_model(&self) -> bool {
        match self {
            ModelRanker::Learned(fitted) => fitted.uses_sequence_model(),
            ModelRanker::Blend(_) => false,
            ModelRanker::Imported(built_in, imported) => {
                let used = imported.trees.used_columns();
                built_in.uses_sequence_model() || features::SEQUENCE_FEATURES.iter().any(|index| used.contains(index))
            }
        }
    }

    /// Returns the imported trees if they score this query.
    pub(crate) fn imported_for(&self, query: &CompositeQuery) -> Option<&ImportedScorer> {
        match self {
            ModelRanker::Imported(_, imported) if is_like_examples(query) => Some(imported),
            _ => None,
        }
    }

    /// Returns true if every weight is within its range.
    pub(crate) fn is_valid(&self) -> bool {
        match self {
            ModelRanker::Learned(fitted) => fitted.is_valid(),
            ModelRanker::Blend(weights) => blend::is_valid(weights),
            ModelRanker::Imported(built_in, imported) => built_in.is_valid() && imported.is_valid(),
        }
    }
}

/// Returns true if a query asks what follows a history with trained items, which is what imported trees have learned.
fn is_like_examples(query: &CompositeQuery) -> bool {
    let is_personal = query.similarity_evidence.is_none() && !query.is_bought_together;
    is_personal && query.history_len > 0 && query.has_trained_item
}

/// Returns the scorer for a query. The fitted ranker predicts what follows a history, so similar-items queries and
/// users without a history get fixed weights. So does a history of cold-start items, to which only content applies.
fn scorer_for<'a>(fitted: &'a LearnedScorer, query: &CompositeQuery) -> Cow<'a, LearnedScorer> {
    if query.similarity_evidence.is_some() {
        Cow::Owned(LearnedScorer::similarity())
    } else if query.history_len == 0 && query.imported.is_none() {
        Cow::default()
    } else if !query.has_trained_item {
        Cow::Owned(LearnedScorer::by_content())
    } else {
        Cow::Borrowed(fitted)
    }
}

/// Returns what corrects a query's scores by the items' ages. Age says nothing about how two items are related.
fn freshness_for<'a>(fitted: &'a LearnedScorer, query: &CompositeQuery) -> Option<FreshnessScorer<'a>> {
    if query.similarity_evidence.is_some() || query.is_bought_together {
        return None;
    }
    FreshnessScorer::new(fitted, query.features(), query.has_trained_item)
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
}

impl AlgorithmMessage for FittedRanker {
    const KIND: &'static str = "fitted ranker";
}
