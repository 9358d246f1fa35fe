//! The stored form of a ranker, whose weights and splits refer to the model's own list of features.
//!
//! It is converted from and to the order of this binary's feature vectors when a model is published and loaded.

use super::learned::ColdStartLines;
use super::{ImportedScorer, LearnedScorer, ModelFeatures, ModelRanker, RankerKind, blend};
use crate::part::PartFormatError;
use docent_model::blend::Blend;
use docent_model::ranker::{
    FEATURE_COUNT, FeatureVector, LinearRanker, Ranker, RegressionTree, VisitRankers, select_features,
};
use serde::{Deserialize, Serialize};

const OUT_OF_RANGE: PartFormatError = PartFormatError::Corrupt("a value in the ranker is out of range");
const OTHER_FEATURES: PartFormatError = PartFormatError::Corrupt("its ranker does not match its list of features");

/// A ranker in a model's global part. This layout is released.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StoredRanker {
    Learned(Box<StoredScorer>),
    /// The blend has one entry for each of the model's features.
    Blend(Blend),
    /// The imported trees name their features themselves. This variant needs format 34.
    Imported(Box<StoredScorer>, Box<ImportedScorer>),
}

/// The stored form of a [`LearnedScorer`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredScorer {
    within_visit: StoredWeights,
    visit_start: StoredWeights,
    cold_start_lines: ColdStartLines,
}

/// The stored form of a [`Ranker`], with one weight for each column, and trees that split on columns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct StoredWeights {
    base: Vec<f32>,
    early: Vec<f32>,
    trees: Vec<RegressionTree>,
}

impl StoredRanker {
    /// Validates a ranker, and keeps what concerns the model's `features`.
    pub(crate) fn new(ranker: &ModelRanker, features: &ModelFeatures) -> Result<StoredRanker, PartFormatError> {
        if !ranker.is_valid() {
            return Err(OUT_OF_RANGE);
        }
        let indexes = features.indexes();
        Ok(match ranker {
            ModelRanker::Learned(scorer) => StoredRanker::Learned(StoredScorer::new(scorer, indexes)?),
            ModelRanker::Imported(built_in, imported) => {
                StoredRanker::Imported(StoredScorer::new(built_in, indexes)?, imported.clone())
            }
            ModelRanker::Blend(blend, _) => {
                let channels =
                    indexes.iter().map(|index| blend.channels.get(*index).copied().unwrap_or(blend::UNUSED_CHANNEL));
                StoredRanker::Blend(Blend { channels: channels.collect() })
            }
        })
    }

    /// Returns the validated ranker for this binary's feature vectors. Features that the model lacks get the weight 0.
    pub(crate) fn load(&self, features: &ModelFeatures) -> Result<ModelRanker, PartFormatError> {
        let indexes = features.indexes();
        let ranker = match self {
            StoredRanker::Learned(stored) => ModelRanker::Learned(stored.load(indexes)?),
            StoredRanker::Imported(built_in, stored) => {
                if !stored.trees.is_valid() {
                    return Err(OUT_OF_RANGE);
                }
                let mut imported = stored.clone();
                imported.trees =
                    stored.trees.bind(&features.vector_names()).map_err(PartFormatError::UnknownFeature)?;
                ModelRanker::Imported(built_in.load(indexes)?, imported)
            }
            StoredRanker::Blend(stored) => {
                if stored.channels.len() != indexes.len() {
                    return Err(OTHER_FEATURES);
                }
                let mut blend = blend::without_weights();
                for (index, channel) in indexes.iter().zip(&stored.channels) {
                    blend.channels[*index] = *channel;
                }
                ModelRanker::from_blend(blend)
            }
        };
        if ranker.is_valid() { Ok(ranker) } else { Err(OUT_OF_RANGE) }
    }

    pub(crate) fn kind(&self) -> RankerKind {
        match self {
            StoredRanker::Learned(_) | StoredRanker::Imported(..) => RankerKind::Learned,
            StoredRanker::Blend(_) => RankerKind::Blend,
        }
    }
}

impl StoredScorer {
    fn new(scorer: &LearnedScorer, indexes: &[usize]) -> Result<Box<StoredScorer>, PartFormatError> {
        Ok(Box::new(StoredScorer {
            within_visit: StoredWeights::new(&scorer.rankers.within_visit, indexes)?,
            visit_start: StoredWeights::new(&scorer.rankers.visit_start, indexes)?,
            cold_start_lines: scorer.cold_start_lines,
        }))
    }

    fn load(&self, indexes: &[usize]) -> Result<Box<LearnedScorer>, PartFormatError> {
        let within_visit = self.within_visit.load(indexes)?;
        let visit_start = self.visit_start.load(indexes)?;
        let rankers = VisitRankers { within_visit, visit_start };
        Ok(Box::new(LearnedScorer { rankers, cold_start_lines: self.cold_start_lines, terms: Default::default() }))
    }
}

impl StoredWeights {
    fn new(ranker: &Ranker, indexes: &[usize]) -> Result<StoredWeights, PartFormatError> {
        Ok(StoredWeights {
            base: select_features(&ranker.linear.base, indexes).collect(),
            early: select_features(&ranker.linear.early, indexes).collect(),
            trees: renumber_splits(&ranker.trees, &|index| indexes.iter().position(|other| *other == index))?,
        })
    }

    fn load(&self, indexes: &[usize]) -> Result<Ranker, PartFormatError> {
        let base = to_feature_vector(&self.base, indexes)?;
        let early = to_feature_vector(&self.early, indexes)?;
        let trees = renumber_splits(&self.trees, &|column| indexes.get(column).copied())?;
        Ok(Ranker { linear: LinearRanker { base, early }, trees })
    }
}

/// Moves the weight of each column to its index.
fn to_feature_vector(weights: &[f32], indexes: &[usize]) -> Result<FeatureVector, PartFormatError> {
    if weights.len() != indexes.len() {
        return Err(OTHER_FEATURES);
    }
    let mut vector = [0.0; FEATURE_COUNT];
    for (index, weight) in indexes.iter().zip(weights) {
        if let Some(value) = vector.get_mut(*index) {
            *value = *weight;
        }
    }
    Ok(vector)
}

fn renumber_splits(
    trees: &[RegressionTree],
    new_number: &dyn Fn(usize) -> Option<usize>,
) -> Result<Vec<RegressionTree>, PartFormatError> {
    let mut trees = trees.to_vec();
    for (feature, _) in trees.iter_mut().flat_map(|tree| &mut tree.splits) {
        let number = new_number(usize::from(*feature)).ok_or(OTHER_FEATURES)?;
        *feature = u8::try_from(number).map_err(|_| OTHER_FEATURES)?;
    }
    Ok(trees)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::windows::FeatureWindows;
    use docent_model::arithmetic::dot;
    use docent_model::ranker::{BUILT_IN_FEATURE_COUNT, QueryFeatures};

    #[test]
    fn a_feature_that_is_inserted_anywhere_leaves_every_bit_of_a_score_unchanged() {
        let column_count = FEATURE_COUNT - 1;
        let old_values: Vec<f32> = (0..column_count).map(|column| 0.37 * column as f32).collect();
        // Each threshold is its column's own value, so reading an earlier column leads to another leaf.
        let splits = std::array::from_fn(|node| (3 * node as u8, old_values[3 * node]));
        let tree = RegressionTree { splits, values: std::array::from_fn(|node| node as f32) };
        let base: Vec<f32> = (0..column_count).map(|column| 1.0 / (3.0 + column as f32)).collect();
        let old_score = dot(&base, &old_values) + tree.values.last().unwrap();
        let stored = StoredWeights { base, early: vec![0.0; column_count], trees: vec![tree] };

        for inserted in 0..BUILT_IN_FEATURE_COUNT {
            let kind = RankerKind::Learned;
            let mut old_names: Vec<String> = kind.feature_names(&[]).into_iter().map(str::to_owned).collect();
            old_names.remove(inserted);
            let features = ModelFeatures::resolve(kind, &[], &old_names, &FeatureWindows::default()).unwrap();
            let ranker = stored.load(features.indexes()).unwrap();

            let mut values = old_values.clone();
            values.insert(inserted, -1_000.0);
            let candidate: FeatureVector = values.try_into().unwrap();
            assert_eq!(ranker.scores_in_order(QueryFeatures::default(), &[candidate], features.indexes()), [old_score]);
            assert_eq!(StoredWeights::new(&ranker, features.indexes()).unwrap(), stored);
        }
    }
}
