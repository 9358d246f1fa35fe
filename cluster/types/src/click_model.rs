//! The inputs and weights of the click model, which corrects a ranking by what users did with the items that they were
//! shown.
//!
//! The logarithm of an item's click rate is a weighted sum of its [`ClickFeature`]s. Item shards compute that sum, stored
//! recommendations keep its terms, and the clicks on them fit the next weights.

use serde::{Deserialize, Serialize};
use std::ops::{Index, IndexMut};

/// The number of days, including today (UTC), for which an impression or a served list counts.
pub const EXPOSURE_DAYS: u32 = 28;

/// Users are assumed to look at position p with the probability `p^-bias`. No estimate of the bias exceeds this.
pub const MAX_POSITION_BIAS: f64 = 2.0;

/// An input of the click model. Stored recommendations hold them in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClickFeature {
    /// The model's score as log odds, or 0 in a list that no model ranked.
    ModelScore,
    /// `ln(1 + likes)` in a list that a model ranked. A negative weight takes out of the model's score what it owes to
    /// the item's past exposure.
    Popularity,
    /// `ln(1 + likes)` in a list that no model ranked.
    FallbackPopularity,
    /// The logarithm of how often the item has led to the goal, relative to what was expected.
    ItemRate,
    /// How little is known about that rate, from 0 to 1. Its weight is the prior's logarithmic mean.
    Uncertainty,
    /// The logarithm of the user's clicks over expected clicks in the item's categories.
    CategoryRate,
    /// `ln(1 + n)`, where the user has looked at the item about n times since last liking it.
    Ignored,
    /// 1 if the user has already clicked on the item in a list, and otherwise 0.
    Clicked,
    /// `-ln(position)`. It is 0 while items are being ranked.
    Position,
}

impl ClickFeature {
    pub const COUNT: usize = ClickFeature::Position as usize + 1;
}

/// A value or a weight for each [`ClickFeature`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClickVector(#[serde(with = "as_bytes")] pub [f32; ClickFeature::COUNT]);

impl ClickVector {
    /// Returns the inner product, summed in a fixed order.
    pub fn dot(&self, other: &ClickVector) -> f32 {
        self.0.iter().zip(&other.0).map(|(a, b)| a * b).sum()
    }
}

impl Index<ClickFeature> for ClickVector {
    type Output = f32;

    fn index(&self, feature: ClickFeature) -> &f32 {
        &self.0[feature as usize]
    }
}

impl IndexMut<ClickFeature> for ClickVector {
    fn index_mut(&mut self, feature: ClickFeature) -> &mut f32 {
        &mut self.0[feature as usize]
    }
}

/// What the click model knew when it ranked a stored recommendation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClickPrediction {
    pub weights: ClickVector,
    /// The features of the first items of the recommendation, with `None` for one that was pinned or backfilled.
    pub features: Vec<Option<ClickVector>>,
}

/// Encodes a vector as one field of little-endian floats. A field for each value would slow down every query.
mod as_bytes {
    use super::ClickFeature;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    type Values = [f32; ClickFeature::COUNT];

    pub(super) fn serialize<S: Serializer>(values: &Values, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(values.map(f32::to_le_bytes).as_flattened())
    }

    /// Reads missing values as 0, so that features can be appended.
    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Values, D::Error> {
        let (floats, rest) = <&[u8]>::deserialize(deserializer)?.as_chunks();
        if floats.len() > ClickFeature::COUNT || !rest.is_empty() {
            return Err(D::Error::custom("a vector of click features has an unknown length"));
        }
        Ok(std::array::from_fn(|index| floats.get(index).copied().map_or(0.0, f32::from_le_bytes)))
    }
}
