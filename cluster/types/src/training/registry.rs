//! The families that a program has, as far as settings go: from what a client gave to the settings of a job.

use super::SettingDefault::{Fixed, FromData, Unset};
use super::{
    ALGORITHM_KEY, AlgorithmSettings, DatasetSize, HoldoutSplit, RawSettings, SettingRange, SettingSpec, SettingValue,
    SettingsTable, TrainSettings, TrainingDataLimits, choice, flag, integer, number,
};
use crate::error::{Error, Result};
use crate::study::{SearchRange, Study};
use std::sync::Arc;

crate::settings! {
    struct CommonOptions {
        /// Random seed: the same data, settings and seed give the same model
        seed: u64 = integer(0, u64::MAX), Fixed("42");
        /// Share of each user's positives held out for the evaluation
        holdout: f64 = number(0.0, 0.5), Fixed("0.1");
        /// Positives to hold out: the newest ones, or random ones
        split: String = choice(&["time", "random"]), Fixed("time");
        /// Minimum positives for an item to be in the model; other items are served like new items
        min_positives: u32 = integer(1, 1_000_000), Fixed("1");
        /// Maximum number of items in the model; the most liked are kept
        items_max: Option<u64> = integer(1, u64::MAX), Unset("no bound");
        /// Maximum number of items per user; the newest are kept
        history_max: u32 = integer(1, 1_000_000), Fixed("3000");
        /// Train again on everything after the evaluation
        refit: bool = flag(), Fixed("true");
        /// Make the version live, unless it is worse than the live one
        activate: bool = flag(), Fixed("true");
    }
}

/// Settings of every job, whatever its family.
pub const COMMON_SETTINGS: SettingsTable = CommonOptions::TABLE;

/// A family of models as clients know it.
pub trait AlgorithmSpec: Send + Sync {
    /// The value of `algorithm` that chooses it.
    fn name(&self) -> &'static str;

    /// A few words for `--help`.
    fn description(&self) -> &'static str;

    /// Its own settings.
    fn tables(&self) -> &'static [SettingsTable];

    /// Settings of other families that it takes as well, given its own.
    fn inherited_tables(&self, _own: &AlgorithmSettings) -> Result<Vec<SettingsTable>> {
        Ok(Vec::new())
    }

    /// Whether it can be the default for these settings. The first family that can is trained where none is named.
    fn can_be_default_for(&self, _given: &RawSettings) -> bool {
        true
    }

    /// The family that replaces it as the default if the data has nothing but ids.
    fn id_only_replacement(&self) -> Option<&'static str> {
        None
    }

    /// Checks and fills in what depends on several settings. Each of them is within its range.
    fn complete(&self, _settings: &mut TrainSettings) -> Result<()> {
        Ok(())
    }
}

/// All families of a program, the preferred default first.
#[derive(Clone)]
pub struct AlgorithmRegistry(Arc<[&'static dyn AlgorithmSpec]>);

impl FromIterator<&'static dyn AlgorithmSpec> for AlgorithmRegistry {
    fn from_iter<I: IntoIterator<Item = &'static dyn AlgorithmSpec>>(families: I) -> AlgorithmRegistry {
        AlgorithmRegistry(families.into_iter().collect())
    }
}

impl AlgorithmRegistry {
    /// The settings of a job, checked. Absent ones take their defaults, or wait for the data ([`AlgorithmRegistry::fit`]).
    ///
    /// # Errors
    /// `Invalid`, naming a setting that is out of range, unknown, or another family's.
    pub fn parse_settings(&self, mut given: RawSettings) -> Result<TrainSettings> {
        let named = given.0.remove(ALGORITHM_KEY).map(|name| name.to_string());
        let default = self.0.iter().find(|family| family.can_be_default_for(&given)).map(|family| family.name());
        let family = self.find(named.as_deref().or(default).unwrap_or_default())?;
        let name = family.name().to_owned();
        let is_asked_for = named.is_some() || given.0.keys().any(|key| declares_key(family, key));
        let is_provisional = !is_asked_for && family.id_only_replacement().is_some();
        let mut algorithm =
            AlgorithmSettings { title: name.clone(), name, is_provisional, ..AlgorithmSettings::default() };
        take_settings(family.tables(), &mut given, &mut algorithm)?;
        take_settings(&family.inherited_tables(&algorithm)?, &mut given, &mut algorithm)?;
        let mut settings = TrainSettings { algorithm, ..take_common_settings(&mut given)? };
        if let Some(key) = given.0.keys().next() {
            return Err(self.unknown_key_error(key, family.name(), named.is_none()));
        }
        family.complete(&mut settings)?;
        Ok(settings)
    }

    /// Settles a provisional family. `is_ids_alone` says that the data has no times, contexts, attributes or metadata.
    ///
    /// # Errors
    /// `Invalid` for an unknown family.
    pub fn resolve_algorithm(&self, mut settings: TrainSettings, is_ids_alone: bool) -> Result<TrainSettings> {
        let family = self.find(&settings.algorithm.name)?;
        let is_replaced = std::mem::take(&mut settings.algorithm.is_provisional) && is_ids_alone;
        let Some(other) = family.id_only_replacement().filter(|_| is_replaced) else { return Ok(settings) };
        let mut given = RawSettings::from(&settings);
        given.0.retain(|key, _| !declares_key(family, key));
        given.0.insert(ALGORITHM_KEY.to_owned(), SettingValue::Text(other.to_owned()));
        let mut settings = self.parse_settings(given)?;
        settings.algorithm.title += ", the default for data that has only ids";
        Ok(settings)
    }

    /// Decides the settings that were left to the data; given ones stay.
    ///
    /// # Errors
    /// `Invalid` for an unknown family.
    pub fn resolve_data_dependent(&self, algorithm: &mut AlgorithmSettings, size: DatasetSize) -> Result<()> {
        for setting in self.setting_specs(algorithm)? {
            if let FromData(_, rule) = setting.default {
                algorithm.values.entry(setting.key.to_owned()).or_insert_with(|| SettingValue::Number(rule(size)));
            }
        }
        Ok(())
    }

    /// Checks a study, and its settings with every end of its space.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn check_study(&self, study: &Study) -> Result<()> {
        study.validate()?;
        for dimension in &study.space {
            let key = &dimension.setting;
            let has_gaps =
                |row: &SettingSpec| row.key == key && matches!(row.range, SettingRange::Integer { step: 2.., .. });
            if matches!(dimension.values, SearchRange::Between { .. })
                && self.setting_specs(&study.settings.algorithm)?.any(has_gaps)
            {
                return Err(Error::invalid(
                    "space",
                    format!("{key}: not every number is allowed: list the values to try"),
                ));
            }
            for end in dimension.boundary_values() {
                let mut settings = study.settings.clone();
                settings.set_number(key, end)?;
                self.parse_settings((&settings).into())?;
            }
        }
        Ok(())
    }

    /// Help for `algorithm`.
    pub fn help(&self) -> String {
        let each: Vec<String> =
            self.0.iter().map(|family| format!("{} ({})", family.name(), family.description())).collect();
        format!("Family of the model: {} [default: the first of these that suits the other settings]", each.join(", "))
    }

    /// Each key of any family once, with the names of the families that have it and its help.
    pub fn keys(&self) -> Vec<(&'static SettingSpec, String, String)> {
        let mut keys: Vec<(&'static SettingSpec, String, String)> = Vec::new();
        for family in self.0.iter() {
            for row in family.tables().iter().copied().flatten() {
                let (name, own) = (family.name(), row.to_string());
                let Some((_, owners, help)) = keys.iter_mut().find(|(known, ..)| known.key == row.key) else {
                    keys.push((row, name.to_owned(), own));
                    continue;
                };
                *owners += &format!(", {name}");
                *help = match help.find(&own) {
                    Some(0) => continue,
                    Some(_) => help.replace(&format!(": {own}"), &format!(", {name}: {own}")),
                    None => format!("{help}. With {name}: {own}"),
                };
            }
        }
        keys
    }

    fn find(&self, name: &str) -> Result<&'static dyn AlgorithmSpec> {
        self.0.iter().copied().find(|family| family.name() == name).ok_or_else(|| {
            let known: Vec<&str> = self.0.iter().map(|family| family.name()).collect();
            Error::invalid(ALGORITHM_KEY, format!("unknown algorithm \"{name:.64}\"; known: {}", known.join(", ")))
        })
    }

    fn setting_specs(
        &self,
        algorithm: &AlgorithmSettings,
    ) -> Result<impl Iterator<Item = &'static SettingSpec> + use<>> {
        let family = self.find(&algorithm.name)?;
        Ok(family.tables().iter().copied().chain(family.inherited_tables(algorithm)?).flatten())
    }

    /// The refusal of a key that `family` did not take.
    fn unknown_key_error(&self, key: &str, family: &str, is_default: bool) -> Error {
        let key = format!("{key:.64}");
        let why = if is_default { ", the default when algorithm is not set" } else { "" };
        let message = match self.keys().into_iter().find(|(row, ..)| row.key == key) {
            Some((_, owners, _)) => format!("{key} is not a setting of {family}{why}; it belongs to {owners}"),
            None => format!("unknown setting `{key}`; `docent train --help` and /v1/openapi.json list all of them"),
        };
        Error::invalid(key, message)
    }
}

fn declares_key(family: &dyn AlgorithmSpec, key: &str) -> bool {
    family.tables().iter().copied().flatten().any(|setting| setting.key == key)
}

/// Moves the settings of `tables` from `given` into `algorithm`.
fn take_settings(tables: &[SettingsTable], given: &mut RawSettings, algorithm: &mut AlgorithmSettings) -> Result<()> {
    for setting in tables.iter().copied().flatten() {
        let value = setting.value_or_default(given.0.remove(setting.key))?;
        algorithm.values.extend(value.map(|value| (setting.key.to_owned(), value)));
        if matches!(setting.default, FromData(..)) {
            algorithm.data_dependent_keys.push(setting.key.to_owned());
        }
    }
    Ok(())
}

/// Takes the shared settings out of `given`.
pub(super) fn take_common_settings(given: &mut RawSettings) -> Result<TrainSettings> {
    let mut values = AlgorithmSettings::default();
    take_settings(&[COMMON_SETTINGS], given, &mut values)?;
    let CommonOptions { seed, holdout, split, min_positives, items_max, history_max, refit, activate } =
        CommonOptions::read(&values)?;
    let split = if split == "time" { HoldoutSplit::Time } else { HoldoutSplit::Random };
    let admission = TrainingDataLimits { min_positives, items_max, history_max };
    Ok(TrainSettings {
        algorithm: AlgorithmSettings::default(),
        seed,
        holdout,
        split,
        data_limits: admission,
        refit,
        activate,
    })
}
