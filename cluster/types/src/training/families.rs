//! The families that a program has, as far as settings go: from what a client gave to the settings of a job.

use super::Unset::{Absent, Fitted, Is};
use super::{
    ALGORITHM, Admission, Algorithm, GivenSettings, Range, Setting, Size, Split, Table, TrainSettings, Value, choice,
    flag, number, whole,
};
use crate::error::{Error, Result};
use crate::study::{Study, Values};
use std::sync::Arc;

crate::settings! {
    struct Shared {
        /// Random seed: the same data, settings and seed give the same model
        seed: u64 = whole(0, u64::MAX), Is("42");
        /// Share of each user's positives held out for the evaluation
        holdout: f64 = number(0.0, 0.5), Is("0.1");
        /// Positives to hold out: the newest ones, or random ones
        split: String = choice(&["time", "random"]), Is("time");
        /// Minimum positives for an item to be in the model; other items are served like new items
        min_positives: u32 = whole(1, 1_000_000), Is("1");
        /// Maximum number of items in the model; the most liked are kept
        items_max: Option<u64> = whole(1, u64::MAX), Absent("no bound");
        /// Maximum number of items per user; the newest are kept
        history_max: u32 = whole(1, 1_000_000), Is("3000");
        /// Train again on everything after the evaluation
        refit: bool = flag(), Is("true");
        /// Make the version live, unless it is worse than the live one
        activate: bool = flag(), Is("true");
    }
}

/// Settings of every job, whatever its family.
pub const SHARED: Table = Shared::TABLE;

/// A family of models as clients know it.
pub trait Declared: Send + Sync {
    /// The value of `algorithm` that chooses it.
    fn name(&self) -> &'static str;

    /// A few words for `--help`.
    fn about(&self) -> &'static str;

    /// Its own settings.
    fn tables(&self) -> &'static [Table];

    /// Settings of other families that it takes as well, given its own.
    fn borrowed(&self, _own: &Algorithm) -> Result<Vec<Table>> {
        Ok(Vec::new())
    }

    /// Whether it can be the default for these settings. The first family that can is trained where none is named.
    fn suits(&self, _given: &GivenSettings) -> bool {
        true
    }

    /// The family that replaces it as the default if the data has nothing but ids.
    fn for_ids_alone(&self) -> Option<&'static str> {
        None
    }

    /// Checks and fills in what depends on several settings. Each of them is within its range.
    fn complete(&self, _settings: &mut TrainSettings) -> Result<()> {
        Ok(())
    }
}

/// All families of a program, the preferred default first.
#[derive(Clone)]
pub struct Families(Arc<[&'static dyn Declared]>);

impl FromIterator<&'static dyn Declared> for Families {
    fn from_iter<I: IntoIterator<Item = &'static dyn Declared>>(families: I) -> Families {
        Families(families.into_iter().collect())
    }
}

impl Families {
    /// The settings of a job, checked. Absent ones take their defaults, or wait for the data ([`Families::fit`]).
    ///
    /// # Errors
    /// `Invalid`, naming a setting that is out of range, unknown, or another family's.
    pub fn settings(&self, mut given: GivenSettings) -> Result<TrainSettings> {
        let named = given.0.remove(ALGORITHM).map(|name| name.to_string());
        let default = self.0.iter().find(|family| family.suits(&given)).map(|family| family.name());
        let family = self.named(named.as_deref().or(default).unwrap_or_default())?;
        let name = family.name().to_owned();
        let is_asked_for = named.is_some() || given.0.keys().any(|key| is_own(family, key));
        let is_provisional = !is_asked_for && family.for_ids_alone().is_some();
        let mut algorithm = Algorithm { title: name.clone(), name, is_provisional, ..Algorithm::default() };
        take(family.tables(), &mut given, &mut algorithm)?;
        take(&family.borrowed(&algorithm)?, &mut given, &mut algorithm)?;
        let mut settings = TrainSettings { algorithm, ..shared(&mut given)? };
        if let Some(key) = given.0.keys().next() {
            return Err(self.stray(key, family.name(), named.is_none()));
        }
        family.complete(&mut settings)?;
        Ok(settings)
    }

    /// Settles a provisional family. `is_ids_alone` says that the data has no times, contexts, attributes or metadata.
    ///
    /// # Errors
    /// `Invalid` for an unknown family.
    pub fn choose(&self, mut settings: TrainSettings, is_ids_alone: bool) -> Result<TrainSettings> {
        let family = self.named(&settings.algorithm.name)?;
        let is_replaced = std::mem::take(&mut settings.algorithm.is_provisional) && is_ids_alone;
        let Some(other) = family.for_ids_alone().filter(|_| is_replaced) else { return Ok(settings) };
        let mut given = GivenSettings::from(&settings);
        given.0.retain(|key, _| !is_own(family, key));
        given.0.insert(ALGORITHM.to_owned(), Value::Text(other.to_owned()));
        let mut settings = self.settings(given)?;
        settings.algorithm.title += ", the default for data that has only ids";
        Ok(settings)
    }

    /// Decides the settings that were left to the data; given ones stay.
    ///
    /// # Errors
    /// `Invalid` for an unknown family.
    pub fn fit(&self, algorithm: &mut Algorithm, size: Size) -> Result<()> {
        for setting in self.rows(algorithm)? {
            if let Fitted(_, rule) = setting.unset {
                algorithm.values.entry(setting.key.to_owned()).or_insert_with(|| Value::Number(rule(size)));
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
            let has_gaps = |row: &Setting| row.key == key && matches!(row.range, Range::Whole { step: 2.., .. });
            if matches!(dimension.values, Values::Between { .. }) && self.rows(&study.settings.algorithm)?.any(has_gaps)
            {
                return Err(Error::invalid(
                    "space",
                    format!("{key}: not every number is allowed: list the values to try"),
                ));
            }
            for end in dimension.ends() {
                let mut settings = study.settings.clone();
                settings.set_number(key, end)?;
                self.settings((&settings).into())?;
            }
        }
        Ok(())
    }

    /// Help for `algorithm`.
    pub fn help(&self) -> String {
        let each: Vec<String> = self.0.iter().map(|family| format!("{} ({})", family.name(), family.about())).collect();
        format!("Family of the model: {} [default: the first of these that suits the other settings]", each.join(", "))
    }

    /// Each key of any family once, with the names of the families that have it and its help.
    pub fn keys(&self) -> Vec<(&'static Setting, String, String)> {
        let mut keys: Vec<(&'static Setting, String, String)> = Vec::new();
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

    fn named(&self, name: &str) -> Result<&'static dyn Declared> {
        self.0.iter().copied().find(|family| family.name() == name).ok_or_else(|| {
            let known: Vec<&str> = self.0.iter().map(|family| family.name()).collect();
            Error::invalid(ALGORITHM, format!("unknown algorithm \"{name:.64}\"; known: {}", known.join(", ")))
        })
    }

    fn rows(&self, algorithm: &Algorithm) -> Result<impl Iterator<Item = &'static Setting> + use<>> {
        let family = self.named(&algorithm.name)?;
        Ok(family.tables().iter().copied().chain(family.borrowed(algorithm)?).flatten())
    }

    /// The refusal of a key that `family` did not take.
    fn stray(&self, key: &str, family: &str, is_default: bool) -> Error {
        let key = format!("{key:.64}");
        let why = if is_default { ", the default when algorithm is not set" } else { "" };
        let message = match self.keys().into_iter().find(|(row, ..)| row.key == key) {
            Some((_, owners, _)) => format!("{key} is not a setting of {family}{why}; it belongs to {owners}"),
            None => format!("unknown setting `{key}`; `docent train --help` and /v1/openapi.json list all of them"),
        };
        Error::invalid(key, message)
    }
}

fn is_own(family: &dyn Declared, key: &str) -> bool {
    family.tables().iter().copied().flatten().any(|setting| setting.key == key)
}

/// Moves the settings of `tables` from `given` into `algorithm`.
fn take(tables: &[Table], given: &mut GivenSettings, algorithm: &mut Algorithm) -> Result<()> {
    for setting in tables.iter().copied().flatten() {
        let value = setting.value(given.0.remove(setting.key))?;
        algorithm.values.extend(value.map(|value| (setting.key.to_owned(), value)));
        if matches!(setting.unset, Fitted(..)) {
            algorithm.fitted.push(setting.key.to_owned());
        }
    }
    Ok(())
}

/// Takes the shared settings out of `given`.
pub(super) fn shared(given: &mut GivenSettings) -> Result<TrainSettings> {
    let mut values = Algorithm::default();
    take(&[SHARED], given, &mut values)?;
    let Shared { seed, holdout, split, min_positives, items_max, history_max, refit, activate } =
        Shared::read(&values)?;
    let split = if split == "time" { Split::Time } else { Split::Random };
    let admission = Admission { min_positives, items_max, history_max };
    Ok(TrainSettings { algorithm: Algorithm::default(), seed, holdout, split, admission, refit, activate })
}
