//! The settings of a training job: those of its algorithm, and those that all algorithms share.
//!
//! Clients send and receive settings as one flat map ([`RawSettings`]). Each algorithm declares its settings in a table
//! of [`SettingSpec`]s, from which validation, defaults, CLI flags and the OpenAPI document are derived. The cluster
//! metadata stores values by key and knows nothing about specific algorithms.

mod continuation;
mod raw_settings;
mod registry;
mod table;

pub use continuation::CONTINUATION_SETTINGS;
pub use raw_settings::{RawSettings, SettingValue};
pub use registry::{AlgorithmRegistry, AlgorithmSpec, COMMON_SETTINGS};
pub use table::{
    DatasetSize, FromValue, SettingDefault, SettingRange, SettingSpec, SettingsTable, choice, flag, integer, number,
    positive,
};

use crate::codec::FieldSince34;
use crate::error::{Error, Result};
use crate::model_import::ModelImports;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The key of the algorithm's name.
pub const ALGORITHM_KEY: &str = "algorithm";

/// The validated settings of a job, with defaults filled in.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrainSettings {
    /// The algorithm and its own settings.
    pub algorithm: AlgorithmSettings,
    /// Seed of every random number.
    pub seed: u64,
    /// Share of the positives held out for the evaluation, 0 (none) to 0.5.
    pub holdout: f64,
    /// The strategy for holding out positives.
    pub split: HoldoutSplit,
    /// Limits on the items and history used in training.
    pub data_limits: TrainingDataLimits,
    /// Whether to train again on all data after the evaluation.
    pub refit: bool,
    /// Whether to activate the version as soon as it is staged.
    pub activate: bool,
    /// What the job takes from an upload or from other versions. The coordinator sets it when it queues the job.
    #[serde(with = "FieldSince34::<8>")]
    pub imports: Box<ModelImports>,
}

/// Limits on a model's items and on the history length per user. An excluded item is treated as if nobody liked it:
/// users are trained on their remaining history. It is served as a new item until a later version admits it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrainingDataLimits {
    /// The minimum number of positives that an item needs, 1 (all items) to 1,000,000.
    pub min_positives: u32,
    /// The maximum number of items, or `None` for no limit. The most liked items are kept, and items that tie with the
    /// first excluded one are excluded too.
    pub items_max: Option<u64>,
    /// The maximum number of items per user, 1 to 1,000,000; the newest are kept.
    ///
    /// The cost of counting item pairs grows with the square of the longest history. The default exceeds the longest
    /// history in the benchmark datasets (2,698 in ml-latest-small), and bounds the cost of a bot's account.
    pub history_max: u32,
}

/// An algorithm with its settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AlgorithmSettings {
    /// The algorithm's name.
    pub name: String,
    /// A short description of the model, for display.
    pub title: String,
    /// Settings by key, defaults included.
    pub values: BTreeMap<String, SettingValue>,
    /// The keys whose defaults depend on the data. Unless they were given, they are missing from `values` until the job
    /// has counted its input.
    pub data_dependent_keys: Vec<String>,
    /// Whether the algorithm was chosen by default and may still be replaced once the data has been counted
    /// ([`AlgorithmRegistry::resolve_algorithm`]).
    pub is_provisional: bool,
}

/// The strategy for choosing a user's held-out positives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldoutSplit {
    /// Everything after one time, the same for all users. Data without times is split like [`Self::Newest`].
    #[default]
    Time,
    /// A random sample, determined by the seed.
    Random,
    /// Each user's newest positives.
    Newest,
}

impl HoldoutSplit {
    /// Returns the value of the `split` setting.
    pub fn name(self) -> &'static str {
        match self {
            HoldoutSplit::Time => "time",
            HoldoutSplit::Random => "random",
            HoldoutSplit::Newest => "newest",
        }
    }
}

impl Default for TrainSettings {
    /// Returns the defaults of the common settings, without an algorithm. [`AlgorithmRegistry::parse_settings`] chooses
    /// one.
    fn default() -> Self {
        registry::take_common_settings(&mut RawSettings::default()).expect("defaults lie within their ranges")
    }
}

impl TrainSettings {
    /// Checks the ranges of the common settings. [`AlgorithmRegistry::parse_settings`] checks the algorithm's own.
    ///
    /// # Errors
    /// `Invalid`, naming the setting.
    pub fn validate(&self) -> Result<()> {
        registry::take_common_settings(&mut self.into()).map(drop)
    }

    /// Sets a numeric setting for a study's trial, rounding it if it is an integer. The range is not checked.
    ///
    /// # Errors
    /// Returns `Invalid` if the key is not a numeric setting, or if an integer would be negative.
    pub fn set_number(&mut self, key: &str, number: f64) -> Result<()> {
        let AlgorithmSettings { name, values, data_dependent_keys, is_provisional, .. } = &mut self.algorithm;
        // The algorithm must not change any more, because another one might not have this setting.
        *is_provisional = false;
        match (key, values.get_mut(key)) {
            // A cast to an integer would silently turn these values into 0.
            ("min_positives" | "history_max", _) | (_, Some(SettingValue::Integer(_)))
                if number < 0.0 || number.is_nan() =>
            {
                return Err(Error::invalid(key, format!("{key} must be a whole number of 0 or more, not {number}")));
            }
            ("min_positives", _) => self.data_limits.min_positives = number.round() as u32,
            ("history_max", _) => self.data_limits.history_max = number.round() as u32,
            (_, Some(SettingValue::Integer(value))) => *value = number.round() as u64,
            (_, Some(SettingValue::Number(value))) => *value = number,
            _ if data_dependent_keys.iter().any(|dependent_key| dependent_key == key) => {
                values.insert(key.to_owned(), SettingValue::Number(number));
            }
            _ => return Err(Error::invalid(key, format!("{key:?} is not a numeric setting of {name}"))),
        }
        Ok(())
    }
}

impl AlgorithmSettings {
    /// Returns a setting as type `T`.
    ///
    /// # Errors
    /// `Invalid` if it is missing or of another type.
    pub fn get<T: FromValue>(&self, key: &str) -> Result<T> {
        T::from_value(self.values.get(key)).ok_or_else(|| {
            Error::invalid(key, format!("{key} is missing from the settings of {}, or has another type", self.name))
        })
    }

    /// Returns true if the algorithm or a setting cannot be decided until the data has been counted.
    pub fn is_unresolved(&self) -> bool {
        self.is_provisional || self.data_dependent_keys.iter().any(|key| !self.values.contains_key(key))
    }
}
