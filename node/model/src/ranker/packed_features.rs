//! Stores the feature vectors of an example without their constant columns and zeros, which are most of their values.

use super::{FEATURE_COUNT, FeatureVector};

const WORD_BITS: usize = u64::BITS as usize;

/// The feature vectors of one query's candidates. Unpacking restores every bit.
#[derive(Clone, Debug, PartialEq)]
pub struct PackedFeatures {
    candidate_count: usize,
    /// The features that all candidates share, and 0 for the others.
    constants: FeatureVector,
    /// The ascending indexes of those other features.
    varying: Vec<usize>,
    /// For each varying feature, a bitmap of the candidates for which it is not 0.
    non_zero_masks: Vec<u64>,
    /// One value for each set bit of the masks.
    values: Vec<f32>,
}

impl Default for PackedFeatures {
    fn default() -> PackedFeatures {
        PackedFeatures::new(&[])
    }
}

impl PackedFeatures {
    pub fn new(candidates: &[FeatureVector]) -> PackedFeatures {
        let mut constants = candidates.first().copied().unwrap_or([0.0; FEATURE_COUNT]);
        let mut varying = Vec::new();
        let mut non_zero_masks = Vec::new();
        let mut values = Vec::new();
        for (feature, constant) in constants.iter_mut().enumerate() {
            if candidates.iter().all(|features| features[feature].to_bits() == constant.to_bits()) {
                continue;
            }
            *constant = 0.0;
            varying.push(feature);
            for group in candidates.chunks(WORD_BITS) {
                let mut mask = 0_u64;
                for (bit, features) in group.iter().enumerate() {
                    if features[feature].to_bits() != 0 {
                        mask |= 1 << bit;
                        values.push(features[feature]);
                    }
                }
                non_zero_masks.push(mask);
            }
        }
        // A copy has no spare capacity, whereas the allocator may ignore a request to shrink.
        let values = values.as_slice().to_vec();
        PackedFeatures { candidate_count: candidates.len(), constants, varying, non_zero_masks, values }
    }

    /// Returns the number of candidates.
    pub fn len(&self) -> usize {
        self.candidate_count
    }

    pub fn is_empty(&self) -> bool {
        self.candidate_count == 0
    }

    /// Returns the ascending indexes of the features whose bits are not the same for all candidates.
    pub(super) fn varying_features(&self) -> &[usize] {
        &self.varying
    }

    /// Returns the features of each candidate.
    pub fn unpack(&self) -> Vec<FeatureVector> {
        let mut candidates = vec![self.constants; self.candidate_count];
        let mut masks = self.non_zero_masks.iter().copied();
        let mut value_index = 0;
        for &feature in &self.varying {
            for (group, mut mask) in candidates.chunks_mut(WORD_BITS).zip(&mut masks) {
                while mask != 0 {
                    group[mask.trailing_zeros() as usize][feature] = self.values[value_index];
                    value_index += 1;
                    mask &= mask - 1;
                }
            }
        }
        candidates
    }

    /// Applies `change` to each candidate, in order.
    pub fn update(&mut self, change: impl FnMut(&mut FeatureVector)) {
        let mut candidates = self.unpack();
        candidates.iter_mut().for_each(change);
        *self = PackedFeatures::new(&candidates);
    }
}

impl FromIterator<FeatureVector> for PackedFeatures {
    fn from_iter<I: IntoIterator<Item = FeatureVector>>(candidates: I) -> PackedFeatures {
        PackedFeatures::new(&Vec::from_iter(candidates))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packing_keeps_every_value_and_stores_no_constants_or_zeros() {
        for count in [0_usize, 1, 64, 65, 200] {
            let mut candidates = vec![[0.5_f32; FEATURE_COUNT]; count];
            for (index, features) in candidates.iter_mut().enumerate() {
                features[3] = index as f32;
                features[FEATURE_COUNT - 1] = f32::from(index % 10 == 4);
            }
            let packed = PackedFeatures::new(&candidates);
            assert_eq!(packed.unpack(), candidates);
            assert!(packed.values.len() <= count + count / 10);
        }
    }
}
