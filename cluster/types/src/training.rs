//! Settings of a training job: those of its family of models, and those that all families share.
//!
//! Clients give and read settings flat ([`RawSettings`]). Each family declares its own in a table ([`SettingSpec`]), from which validation,
//! defaults, flags and the OpenAPI document are made. The catalog keeps values by key and knows no family.

mod raw_settings;
mod registry;
mod table;

pub use raw_settings::{RawSettings, SettingValue};
pub use registry::{AlgorithmRegistry, AlgorithmSpec, COMMON_SETTINGS};
pub use table::{
    DatasetSize, FromValue, SettingDefault, SettingRange, SettingSpec, SettingsTable, choice, flag, integer, number,
    positive,
};

use crate::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Key of the family's name.
pub const ALGORITHM_KEY: &str = "algorithm";
/// Key of the passes from an earlier version. The catalog settles that version for any family that declares this key.
const WARM_EPOCHS: &str = "warm_epochs";
const WARM_FROM: &str = "warm_from";

/// Checked and complete settings of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrainSettings {
    /// The family of the model.
    pub algorithm: AlgorithmSettings,
    /// Seed of every random number.
    pub seed: u64,
    /// Share of each user's positives held out for the evaluation, 0 (none) to 0.5.
    pub holdout: f64,
    /// The strategy for holding out positives.
    pub split: HoldoutSplit,
    /// Limits on the items and history used in training.
    pub data_limits: TrainingDataLimits,
    /// After the evaluation, train again on everything.
    pub refit: bool,
    /// Activate the version as soon as it is staged.
    pub activate: bool,
}

/// Limits on a model's items and on the history length per user. An excluded item is treated as if nobody liked it:
/// users are trained on their remaining history. It is served as a new item until a later version admits it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrainingDataLimits {
    /// Least positives of an item, 1 (all items) to 1,000,000.
    pub min_positives: u32,
    /// Most items, the most liked ones: those with equally many as the first that is left out are left out, too. None: no bound.
    pub items_max: Option<u64>,
    /// Most items of a user that count, the newest ones, 1 to 1,000,000. Counting pairs of items grows with the square of the longest history: the
    /// default is above that of every data set in README's tables (ml-latest-small: 2,698), and keeps an account that is no person to what those take.
    pub history_max: u32,
}

/// A family of models with its settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AlgorithmSettings {
    /// The family's name.
    pub name: String,
    /// The model in a few words, for people.
    pub title: String,
    /// Settings by key, defaults included.
    pub values: BTreeMap<String, SettingValue>,
    /// Keys that follow the data unless they are given. They lack in `values` until the job has counted its input.
    pub data_dependent_keys: Vec<String>,
    /// Whether the family itself is a default that may still change with the data ([`AlgorithmRegistry::choose`]).
    pub is_provisional: bool,
}

/// The strategy for choosing a user's held-out positives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldoutSplit {
    /// The newest ones.
    #[default]
    Time,
    /// Ones drawn by the seed.
    Random,
}

impl Default for TrainSettings {
    /// The shared defaults, without a family: [`AlgorithmRegistry::settings`] chooses one.
    fn default() -> Self {
        registry::take_common_settings(&mut RawSettings::default()).expect("defaults lie within their ranges")
    }
}

impl TrainSettings {
    /// Checks the ranges of the shared settings. A family's own are checked by [`AlgorithmRegistry::settings`].
    ///
    /// # Errors
    /// `Invalid`, naming the setting.
    pub fn validate(&self) -> Result<()> {
        registry::take_common_settings(&mut self.into()).map(drop)
    }

    /// Refuses a version to go on from: a schedule must leave it to each of its jobs which version is live then.
    ///
    /// # Errors
    /// `Invalid`, naming the setting.
    pub fn reject_fixed_warm_start(&self) -> Result<()> {
        let why = "jobs that are queued later start from whichever version is live at the time: leave warm_from out";
        self.algorithm.warm_from().map_or(Ok(()), |_| Err(Error::invalid(WARM_FROM, why)))
    }

    /// Sets a number that a study may search; whole numbers are rounded. Its range is not checked.
    ///
    /// # Errors
    /// `Invalid` for a key that is no such number, and for a whole one below 0.
    pub fn set_number(&mut self, key: &str, number: f64) -> Result<()> {
        let AlgorithmSettings { name, values, data_dependent_keys: fitted, is_provisional, .. } = &mut self.algorithm;
        // Another family might not have this setting.
        *is_provisional = false;
        match (key, values.get_mut(key)) {
            // A cast would make them 0.
            ("min_positives" | "history_max", _) | (_, Some(SettingValue::Integer(_)))
                if number < 0.0 || number.is_nan() =>
            {
                return Err(Error::invalid(key, format!("{key} must be a whole number of 0 or more, not {number}")));
            }
            ("min_positives", _) => self.data_limits.min_positives = number.round() as u32,
            ("history_max", _) => self.data_limits.history_max = number.round() as u32,
            (_, Some(SettingValue::Integer(value))) => *value = number.round() as u64,
            (_, Some(SettingValue::Number(value))) => *value = number,
            _ if fitted.iter().any(|open| open == key) => {
                drop(values.insert(key.to_owned(), SettingValue::Number(number)))
            }
            _ => return Err(Error::invalid(key, format!("{key:?} is not a numeric setting of {name}"))),
        }
        Ok(())
    }
}

impl AlgorithmSettings {
    /// A setting as the type that its reader wants.
    ///
    /// # Errors
    /// `Invalid` if it is missing or of another type.
    pub fn get<T: FromValue>(&self, key: &str) -> Result<T> {
        let unfit =
            || Error::invalid(key, format!("{key} is missing from the settings of {}, or has another type", self.name));
        T::from_value(self.values.get(key)).ok_or_else(unfit)
    }

    /// Whether the family or a setting waits for the data to be counted.
    pub fn is_unresolved(&self) -> bool {
        self.is_provisional || self.data_dependent_keys.iter().any(|key| !self.values.contains_key(key))
    }

    /// Whether the job asks to go on from an earlier version.
    pub fn is_warm_start(&self) -> bool {
        self.values.contains_key(WARM_EPOCHS)
    }

    /// The version that the job goes on from.
    pub fn warm_from(&self) -> Option<u64> {
        self.get(WARM_FROM).ok()
    }

    /// Names the version to go on from.
    pub fn set_warm_from(&mut self, version: u64) {
        self.values.insert(WARM_FROM.to_owned(), SettingValue::Integer(version));
    }

    /// Whether a version of `earlier` can be gone on from: it has the same family and dimension.
    pub fn can_warm_start_from(&self, earlier: &AlgorithmSettings) -> bool {
        self.name == earlier.name && self.values.get("dim") == earlier.values.get("dim")
    }
}
