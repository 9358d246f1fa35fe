//! Stores the feature vectors of an example without their constant columns and zeros, which are most of their values.

use super::{FEATURE_COUNT, FeatureVector};
use std::borrow::Cow;
use std::sync::Arc;

const WORD_BITS: usize = u64::BITS as usize;

/// Holds the [values](PackedFeatures::values) of one example outside of memory.
pub trait ExternalValues: Send + Sync {
    /// Returns the values, or as many zeros if they cannot be read. The implementation must report that failure to the
    /// caller of the fit, who discards the result.
    fn load(&self) -> Vec<f32>;
}

#[derive(Clone)]
enum ValueStorage {
    InMemory(Vec<f32>),
    External(Arc<dyn ExternalValues>),
}

/// The feature vectors of one query's candidates. Unpacking restores every bit.
#[derive(Clone)]
pub struct PackedFeatures {
    candidate_count: usize,
    /// The features that all candidates share, and 0 for the others.
    constants: FeatureVector,
    /// The ascending indexes of those other features.
    varying: Vec<usize>,
    /// For each varying feature, a bitmap of the candidates for which it is not 0.
    non_zero_masks: Vec<u64>,
    /// One value for each set bit of the masks.
    values: ValueStorage,
    /// The indexes of the features that are unpacked as 0.
    disabled_features: &'static [usize],
}

impl PartialEq for PackedFeatures {
    fn eq(&self, other: &PackedFeatures) -> bool {
        self.unpack() == other.unpack()
    }
}

impl std::fmt::Debug for PackedFeatures {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_list().entries(self.unpack()).finish()
    }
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
        let values = ValueStorage::InMemory(values.as_slice().to_vec());
        PackedFeatures {
            candidate_count: candidates.len(),
            constants,
            varying,
            non_zero_masks,
            values,
            disabled_features: &[],
        }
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
        let values = self.values();
        let mut value_index = 0;
        for &feature in &self.varying {
            for (group, mut mask) in candidates.chunks_mut(WORD_BITS).zip(&mut masks) {
                while mask != 0 {
                    group[mask.trailing_zeros() as usize][feature] = values[value_index];
                    value_index += 1;
                    mask &= mask - 1;
                }
            }
        }
        for &feature in self.disabled_features {
            for features in &mut candidates {
                features[feature] = 0.0;
            }
        }
        candidates
    }

    /// Makes [`Self::unpack`] return 0 for these features. Their values are kept, so a later call can enable them.
    pub fn set_disabled_features(&mut self, features: &'static [usize]) {
        self.disabled_features = features;
    }

    /// Returns the values that are neither constant nor 0, which take nearly all of the memory.
    pub fn values(&self) -> Cow<'_, [f32]> {
        match &self.values {
            ValueStorage::InMemory(values) => Cow::Borrowed(values),
            ValueStorage::External(external) => Cow::Owned(external.load()),
        }
    }

    /// Frees the [values](Self::values), and from now on loads them from `copy` whenever they are needed.
    pub fn use_external_values(&mut self, copy: Arc<dyn ExternalValues>) {
        self.values = ValueStorage::External(copy);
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
            assert!(packed.values().len() <= count + count / 10);
        }
    }
}
