//! Encodes the feature vectors of an example by column, for use with `#[serde(with)]`.
//!
//! About half of the features are the same for all candidates of a query, and such a column is stored as one value.

use super::{FEATURE_COUNT, FeatureVector, PackedFeatures};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The largest number of candidates that is decoded. Constant columns take no space, so the input's length does not
/// bound it.
const MAX_CANDIDATES: usize = 1 << 16;

#[derive(Serialize, Deserialize)]
struct FeatureColumns<'a> {
    candidate_count: usize,
    /// The features of the first candidate.
    #[serde(with = "super::feature_array")]
    first: FeatureVector,
    /// The features in which some candidate differs from the first.
    varying: Vec<u8>,
    /// For each candidate, the little-endian values of the varying features.
    #[serde(serialize_with = "serialize_bytes")]
    values: &'a [u8],
}

fn serialize_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

pub(super) fn serialize<S: Serializer>(packed: &PackedFeatures, serializer: S) -> Result<S::Ok, S::Error> {
    let candidates = packed.unpack();
    let first = candidates.first().copied().unwrap_or([0.0; FEATURE_COUNT]);
    let varying: Vec<u8> = packed.varying_features().iter().map(|feature| *feature as u8).collect();
    let mut values = Vec::with_capacity(candidates.len() * varying.len() * size_of::<f32>());
    for features in &candidates {
        for feature in &varying {
            values.extend_from_slice(&features[usize::from(*feature)].to_le_bytes());
        }
    }
    FeatureColumns { candidate_count: candidates.len(), first, varying, values: &values }.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PackedFeatures, D::Error> {
    let FeatureColumns { candidate_count, first, varying, values } = FeatureColumns::deserialize(deserializer)?;
    let is_valid = candidate_count <= MAX_CANDIDATES
        && varying.iter().all(|feature| usize::from(*feature) < FEATURE_COUNT)
        && values.len() == candidate_count * varying.len() * size_of::<f32>();
    if !is_valid {
        return Err(D::Error::custom("the columns of features do not match their header"));
    }
    let mut values = values.as_chunks().0.iter();
    let mut candidates = vec![first; candidate_count];
    for features in &mut candidates {
        for (feature, bytes) in varying.iter().zip(&mut values) {
            features[usize::from(*feature)] = f32::from_le_bytes(*bytes);
        }
    }
    Ok(PackedFeatures::new(&candidates))
}

#[cfg(test)]
mod tests {
    use crate::ranker::{FEATURE_COUNT, RankingExample};

    #[test]
    fn candidates_survive_encoding_and_constant_features_take_no_space() {
        for count in [0, 1, 100] {
            let candidates = (0..count).map(|candidate| {
                std::array::from_fn(|feature| if feature % 9 == 2 { (candidate * feature) as f32 } else { 0.5 })
            });
            let example = RankingExample { candidates: candidates.collect(), ..RankingExample::default() };
            let bytes = postcard::to_vec(&example).unwrap();
            assert_eq!(postcard::from_bytes::<RankingExample>(&bytes).unwrap().candidates, example.candidates);
            assert!(
                bytes.len() < 4 * (FEATURE_COUNT + FEATURE_COUNT.div_ceil(9) * count) + 24,
                "{} bytes",
                bytes.len()
            );
        }
    }
}
