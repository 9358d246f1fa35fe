//! Matches the features that a model names with those that this binary computes.
//!
//! A *column* is a position in a model's stored weights, and an *index* is a position in this binary's
//! [`FeatureVector`]. Both have the named features first, and then the schema's window features.

use super::features::{self, ExtraFeature, FeatureInput};
use super::{RankerKind, blend};
use crate::part::PartFormatError;
use crate::windows::FeatureWindows;
use docent_model::ranker::{BUILT_IN_FEATURE_COUNT, FEATURE_COUNT, FeatureVector};

/// The number of columns that a learned ranker stores for window features, whether or not the schema uses them.
const WINDOW_COLUMNS: usize = 8;
const _: () = assert!(docent_types::schema::feature::MAX_FEATURES <= WINDOW_COLUMNS);

/// The features of one model version, resolved when it is loaded.
#[derive(Debug)]
pub(crate) struct ModelFeatures {
    kind: RankerKind,
    extra: &'static [ExtraFeature],
    /// The name of each column that is in use.
    names: Vec<String>,
    /// The index of each column. That of an unused window column may lie beyond the vector.
    indexes: Vec<usize>,
    /// The indexes of the features that the model lacks.
    absent: Vec<usize>,
    /// True if the columns are exactly the feature vector, as in a model that this binary has trained.
    is_in_vector_order: bool,
}

impl ModelFeatures {
    /// Finds the features that a model has stored under `stored_names`, and fails if this binary lacks one.
    pub(crate) fn resolve(
        kind: RankerKind,
        extra: &'static [ExtraFeature],
        stored_names: &[String],
        windows: &FeatureWindows,
    ) -> Result<ModelFeatures, PartFormatError> {
        let known_names = kind.feature_names(extra);
        if known_names.len() + windows.features.len() > FEATURE_COUNT {
            return Err(PartFormatError::TooManyFeatures);
        }
        let mut indexes = Vec::new();
        for name in stored_names {
            let index = known_names.iter().position(|known| known == name);
            let index = index.ok_or_else(|| PartFormatError::UnknownFeature(name.clone()))?;
            if indexes.contains(&index) {
                return Err(PartFormatError::Corrupt("two of its features have the same name"));
            }
            indexes.push(index);
        }
        let absent = (0..known_names.len()).filter(|index| !indexes.contains(index)).collect();

        let mut names = stored_names.to_vec();
        if kind == RankerKind::Learned {
            names.extend(windows.features.keys().map(|name| format!("window.{name}")));
            indexes.extend(known_names.len()..known_names.len() + WINDOW_COLUMNS);
        }
        let is_in_vector_order = indexes.iter().copied().eq(0..FEATURE_COUNT);
        Ok(ModelFeatures { kind, extra, names, indexes, absent, is_in_vector_order })
    }

    /// Computes what the model's ranker needs to know about a candidate.
    pub(crate) fn compute(&self, input: &FeatureInput<'_>, windows: &FeatureWindows) -> FeatureVector {
        let mut values = match self.kind {
            RankerKind::Learned => self.compute_learned(input, windows),
            RankerKind::Blend => blend::features(input),
        };
        // A stored weight of 0 would not be enough, because some queries are ranked with the default weights.
        for index in &self.absent {
            values[*index] = 0.0;
        }
        values
    }

    fn compute_learned(&self, input: &FeatureInput<'_>, windows: &FeatureWindows) -> FeatureVector {
        let mut values = features::compute_built_in(input);
        let (extra_values, window_values) = values[BUILT_IN_FEATURE_COUNT..].split_at_mut(self.extra.len());
        for (value, feature) in extra_values.iter_mut().zip(self.extra) {
            *value = (feature.value)(input);
        }
        let computed = windows.candidate_values(&input.query.window_values, &input.item.groups, &input.item.activity);
        for (value, computed_value) in window_values.iter_mut().zip(computed) {
            *value = computed_value;
        }
        values
    }

    /// Iterates over the names and indexes of the model's features.
    pub(crate) fn named_indexes(&self) -> impl Iterator<Item = (&str, usize)> {
        self.names.iter().map(String::as_str).zip(self.indexes.iter().copied())
    }

    /// Returns the name at each index of a feature vector. It is empty where the model has no feature.
    pub(crate) fn vector_names(&self) -> Vec<String> {
        let mut names = vec![String::new(); FEATURE_COUNT];
        for (name, index) in self.named_indexes() {
            names[index] = name.to_owned();
        }
        names
    }

    /// Returns the index of each column.
    pub(super) fn indexes(&self) -> &[usize] {
        &self.indexes
    }

    pub(super) fn is_in_vector_order(&self) -> bool {
        self.is_in_vector_order
    }
}
