//! Stores the feature vectors of an example without their constant columns and zeros, which are most of their values.

use super::{FEATURE_COUNT, FeatureVector};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::sync::Arc;

const WORD_BITS: usize = u64::BITS as usize;
/// The largest number of candidates that is decoded. Constant columns take no space, so the input's length does not
/// bound it.
const MAX_CANDIDATES: usize = 1 << 16;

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
        let mut differing_bits = [0; FEATURE_COUNT];
        for features in candidates {
            for feature in 0..FEATURE_COUNT {
                differing_bits[feature] |= features[feature].to_bits() ^ constants[feature].to_bits();
            }
        }
        let varying = Vec::from_iter((0..FEATURE_COUNT).filter(|feature| differing_bits[*feature] != 0));

        let mut non_zero_masks = Vec::with_capacity(varying.len() * candidates.len().div_ceil(WORD_BITS));
        let mut values = vec![0.0; varying.len() * candidates.len()];
        let mut value_count = 0;
        for &feature in &varying {
            constants[feature] = 0.0;
            for group in candidates.chunks(WORD_BITS) {
                let mut mask = 0_u64;
                for (bit, features) in group.iter().enumerate() {
                    // Zeros cannot be predicted, so each value is written, and the next one overwrites a zero.
                    let is_non_zero = features[feature].to_bits() != 0;
                    values[value_count] = features[feature];
                    value_count += usize::from(is_non_zero);
                    mask |= u64::from(is_non_zero) << bit;
                }
                non_zero_masks.push(mask);
            }
        }
        // A copy has no spare capacity, whereas the allocator may ignore a request to shrink.
        let values = ValueStorage::InMemory(values[..value_count].to_vec());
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

    /// Returns true if a feature is not 0 for every candidate, whether it is enabled or not.
    pub fn has_value(&self, feature: usize) -> bool {
        self.constants[feature] != 0.0 || self.varying.contains(&feature)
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

    /// Returns each enabled feature that varies, in ascending order, with its value for each candidate. It is several
    /// times faster than [`Self::unpack`].
    pub fn columns(&self) -> Vec<(usize, Vec<f32>)> {
        let mut columns = Vec::with_capacity(self.varying.len());
        let mut masks = self.non_zero_masks.iter().copied();
        let values = self.values();
        let mut remaining = &values[..];
        for &feature in &self.varying {
            let mut column = vec![0.0; self.candidate_count];
            for (group, mut mask) in column.chunks_mut(WORD_BITS).zip(&mut masks) {
                let non_zero;
                (non_zero, remaining) = remaining.split_at(mask.count_ones() as usize);
                if non_zero.len() == group.len() {
                    group.copy_from_slice(non_zero);
                    continue;
                }
                for value in non_zero {
                    group[mask.trailing_zeros() as usize] = *value;
                    mask &= mask.wrapping_sub(1);
                }
            }
            if !self.disabled_features.contains(&feature) {
                columns.push((feature, column));
            }
        }
        columns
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

/// The encoding of [`PackedFeatures`], without the choice of disabled features.
#[derive(Serialize, Deserialize)]
struct EncodedFeatures<'a> {
    candidate_count: usize,
    #[serde(with = "super::feature_array")]
    constants: FeatureVector,
    varying: Cow<'a, [usize]>,
    non_zero_masks: Cow<'a, [u64]>,
    /// Little-endian.
    #[serde(serialize_with = "serialize_bytes")]
    values: &'a [u8],
}

fn serialize_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

impl EncodedFeatures<'_> {
    /// Returns true if there is a value for each set bit, and a candidate and a feature for each value.
    fn is_consistent(&self) -> bool {
        let group_count = self.candidate_count.div_ceil(WORD_BITS);
        let spare_bits = (WORD_BITS - self.candidate_count % WORD_BITS) % WORD_BITS;
        let mut last_masks = self.non_zero_masks.chunks(group_count.max(1)).filter_map(<[u64]>::last);
        let value_count: usize = self.non_zero_masks.iter().map(|mask| mask.count_ones() as usize).sum();
        self.candidate_count <= MAX_CANDIDATES
            && self.varying.is_sorted_by(|a, b| a < b)
            && self.varying.iter().all(|feature| *feature < FEATURE_COUNT)
            && self.non_zero_masks.len() == self.varying.len() * group_count
            && last_masks.all(|mask| mask.leading_zeros() as usize >= spare_bits)
            && self.values.len() == value_count * size_of::<f32>()
    }
}

impl Serialize for PackedFeatures {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let values = Vec::from_iter(self.values().iter().map(|value| value.to_le_bytes()));
        let encoded = EncodedFeatures {
            candidate_count: self.candidate_count,
            constants: self.constants,
            varying: Cow::Borrowed(&self.varying),
            non_zero_masks: Cow::Borrowed(&self.non_zero_masks),
            values: values.as_flattened(),
        };
        encoded.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for PackedFeatures {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<PackedFeatures, D::Error> {
        let encoded = EncodedFeatures::deserialize(deserializer)?;
        if !encoded.is_consistent() {
            return Err(D::Error::custom("the values of features do not match their header"));
        }
        let values = encoded.values.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes));
        Ok(PackedFeatures {
            candidate_count: encoded.candidate_count,
            constants: encoded.constants,
            varying: encoded.varying.into_owned(),
            non_zero_masks: encoded.non_zero_masks.into_owned(),
            values: ValueStorage::InMemory(values.collect()),
            disabled_features: &[],
        })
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
            let mut bytes = postcard::to_vec(&packed).unwrap();
            assert_eq!(postcard::from_bytes::<PackedFeatures>(&bytes).unwrap(), packed);
            assert!(bytes.len() < 4 * (FEATURE_COUNT + count + count / 10) + 100, "{} bytes", bytes.len());
            if count == 65 {
                bytes[0] = 3;
                assert!(postcard::from_bytes::<PackedFeatures>(&bytes).is_err(), "there are more bits than candidates");
            }
            let columns = packed.columns();
            assert_eq!(columns.len(), if count > 1 { 2 } else { 0 });
            for (feature, column) in columns {
                assert_eq!(column, Vec::from_iter(candidates.iter().map(|features| features[feature])));
            }
        }
    }
}
