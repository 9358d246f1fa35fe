//! The sums from which the weights of the click model are fitted.
//!
//! Given that a list got a click, the model says on which item: a conditional logit (McFadden 1974). Comparing only
//! within lists cancels whatever a list's items share, such as the user's appetite and the offset of the model's scores.
//! Each list contributes a quadratic approximation of its log-likelihood around the weights with which it was served, as
//! in the online Laplace approximation of Chapelle and Li (2011). Such terms can be added and subtracted like any count.

use super::counts::{Additive, to_count};
use super::showings::Showing;
use docent_types::click_model::{ClickFeature, ClickPrediction, ClickVector};
use serde::{Deserialize, Serialize};

const FEATURES: usize = ClickFeature::COUNT;
/// The curvature is computed as if this share of the clicks were random. Otherwise one click on an item that the model
/// had all but ruled out would move the weights without bound. It changes the step, but not where the steps end.
const DAMPING: f32 = 0.25;
/// A list with more clicks counts as if it had this many.
const MAX_CLICKS_PER_LIST: f32 = 4.0;
/// A feature counts as at most this far from that of the list's first item, which bounds the sums.
const MAX_FEATURE_DISTANCE: f32 = 20.0;

/// The normal equations `curvature · weights = target`, in units of [`COUNT_UNIT`](super::COUNT_UNIT).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegressionSums {
    pub curvature: [[i64; FEATURES]; FEATURES],
    pub target: [i64; FEATURES],
}

impl Additive for RegressionSums {
    fn add_times(&mut self, other: &RegressionSums, factor: i64) {
        let sums = self.curvature.as_flattened_mut().iter_mut().chain(&mut self.target);
        for (sum, term) in sums.zip(other.curvature.as_flattened().iter().chain(&other.target)) {
            *sum += factor * term;
        }
    }
}

/// One item of a list.
struct Observation {
    features: ClickVector,
    is_clicked: bool,
}

impl RegressionSums {
    /// Returns the terms of one list, times `weight`. Returns `None` if no item with features was clicked.
    pub(super) fn of_list(prediction: &ClickPrediction, showings: &[Showing], weight: f32) -> Option<RegressionSums> {
        let items = observations(prediction, showings);
        let clicks = items.iter().filter(|item| item.is_clicked).count() as f32;
        if clicks == 0.0 {
            return None;
        }
        let weight = weight * clicks.min(MAX_CLICKS_PER_LIST);
        let predicted = softmax(items.iter().map(|item| item.features.dot(&prediction.weights)).collect());
        let damped: Vec<f32> =
            predicted.iter().map(|share| (1.0 - DAMPING) * share + DAMPING / items.len() as f32).collect();
        let mean: [f32; FEATURES] = std::array::from_fn(|feature| {
            items.iter().zip(&damped).map(|(item, share)| share * item.features.0[feature]).sum()
        });

        let mut curvature = [ClickVector::default(); FEATURES];
        let mut gradient = [0.0; FEATURES];
        for (index, item) in items.iter().enumerate() {
            let centered: [f32; FEATURES] = std::array::from_fn(|feature| item.features.0[feature] - mean[feature]);
            let residual = f32::from(item.is_clicked) / clicks - predicted[index];
            for (row, value) in centered.iter().enumerate() {
                gradient[row] += residual * value;
                for (sum, other) in curvature[row].0.iter_mut().zip(centered) {
                    *sum += damped[index] * (value * other);
                }
            }
        }
        Some(RegressionSums {
            curvature: curvature.map(|row| row.0.map(|value| to_count(weight * value))),
            target: std::array::from_fn(|row| {
                to_count(weight * (curvature[row].dot(&prediction.weights) + gradient[row]))
            }),
        })
    }
}

/// Returns the shown items that have features, with their positions filled in and relative to the first of them.
fn observations(prediction: &ClickPrediction, showings: &[Showing]) -> Vec<Observation> {
    let mut items = Vec::with_capacity(showings.len());
    let mut first = None;
    for showing in showings {
        let Some(mut features) = stored_features(prediction, showing) else { continue };
        features[ClickFeature::Position] = -libm::logf(showing.position.max(1) as f32);
        let origin = *first.get_or_insert(features);
        for (value, origin) in features.0.iter_mut().zip(origin.0) {
            *value = (*value - origin).clamp(-MAX_FEATURE_DISTANCE, MAX_FEATURE_DISTANCE);
        }
        items.push(Observation { features, is_clicked: showing.is_clicked });
    }
    items
}

/// Returns the features with which an item of a stored recommendation was ranked.
pub(super) fn stored_features(prediction: &ClickPrediction, showing: &Showing) -> Option<ClickVector> {
    let (_, index) = showing.stored_at?;
    *prediction.features.get(index)?
}

fn softmax(scores: Vec<f32>) -> Vec<f32> {
    let max = scores.iter().copied().fold(f32::MIN, f32::max);
    let odds: Vec<f32> = scores.into_iter().map(|score| libm::expf(score - max)).collect();
    let total: f32 = odds.iter().sum();
    odds.into_iter().map(|odds| odds / total).collect()
}
