//! The registry of algorithms, which turns the settings that a client sent into the validated settings of a job.

use super::SettingDefault::{Fixed, FromData, Unset};
use super::{
    ALGORITHM_KEY, AlgorithmSettings, DatasetSize, HoldoutSplit, RawSettings, SettingRange, SettingSpec, SettingValue,
    SettingsTable, TrainSettings, TrainingDataLimits, choice, flag, integer, number,
};
use crate::error::{Error, ErrorKind, Result};
use crate::model_import::{ModelImportKind, RankerSamples};
use crate::schema::Schema;
use crate::study::{SearchRange, Study};
use std::sync::Arc;

crate::settings! {
    struct CommonOptions {
        /// Random seed: the same data, settings and seed give the same model
        seed: u64 = integer(0, u64::MAX), Fixed("42");
        /// Share of the positives held out for the evaluation. A split by time holds out at most about 65,000 events
        holdout: f64 = number(0.0, 0.5), Fixed("0.1");
        /// Positives to hold out: all after one time, each user's newest ones, or random ones. Data without times is
        /// split like newest
        split: String = choice(&["time", "newest", "random"]), Fixed("time");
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

/// The settings that every job has, whatever its algorithm.
pub const COMMON_SETTINGS: SettingsTable = CommonOptions::TABLE;

/// Describes an algorithm to clients: its name and its settings.
///
/// ```
/// use docent_types::training::SettingDefault::Fixed;
/// use docent_types::training::{AlgorithmRegistry, AlgorithmSpec, RawSettings, SettingsTable, integer};
///
/// docent_types::settings! {
///     struct KnnSettings {
///         /// Neighbours to keep for each item
///         neighbours: u32 = integer(1, 1_000), Fixed("50");
///     }
/// }
///
/// struct Knn;
///
/// impl AlgorithmSpec for Knn {
///     fn name(&self) -> &'static str {
///         "knn"
///     }
///     fn description(&self) -> &'static str {
///         "nearest neighbours"
///     }
///     fn tables(&self) -> &'static [SettingsTable] {
///         &[KnnSettings::TABLE]
///     }
/// }
///
/// let registry = AlgorithmRegistry::from_iter([&Knn as &dyn AlgorithmSpec]);
/// let settings = registry.parse_settings(RawSettings::default())?;
/// assert_eq!(KnnSettings::read(&settings.algorithm)?.neighbours, 50);
/// # Ok::<(), docent_types::Error>(())
/// ```
pub trait AlgorithmSpec: Send + Sync {
    /// Returns the value of the `algorithm` setting that selects this algorithm.
    fn name(&self) -> &'static str;

    /// Returns a short description of the algorithm for `--help`.
    fn description(&self) -> &'static str;

    /// Returns the algorithm's own settings.
    fn tables(&self) -> &'static [SettingsTable];

    /// Returns the settings of other algorithms that this one also accepts, given its own settings.
    fn inherited_tables(&self, _own: &AlgorithmSettings) -> Result<Vec<SettingsTable>> {
        Ok(Vec::new())
    }

    /// Returns true if the algorithm can be the default for these settings. A job that names none uses the first that
    /// can.
    fn can_be_default_for(&self, _given: &RawSettings) -> bool {
        true
    }

    /// Returns the algorithm that replaces this one as the default if the data contains only ids.
    fn id_only_replacement(&self) -> Option<&'static str> {
        None
    }

    /// Returns true if the algorithm reads the items' texts, so that its jobs must wait for their embeddings.
    fn reads_item_texts(&self) -> bool {
        false
    }

    /// Returns the name of a removed algorithm whose users should be told to train this one instead.
    fn replaces(&self) -> Option<&'static str> {
        None
    }

    /// Checks and fills in whatever depends on several settings. Each setting is already known to be within its range.
    fn complete(&self, _settings: &mut TrainSettings) -> Result<()> {
        Ok(())
    }

    /// Returns the kind of upload that this algorithm imports.
    fn import_kind(&self) -> Option<ModelImportKind> {
        None
    }

    /// Checks that a job with this schema can use a ranker's file, and that it scores the samples as
    /// the ranker's own library did. The shape of the samples is already checked.
    fn check_ranker_file(&self, _file: &[u8], _samples: &RankerSamples, _schema: &Schema) -> Result<()> {
        Err(Error::invalid(ALGORITHM_KEY, format!("{} cannot import a ranker", self.name())))
    }
}

/// All algorithms of a program, with the preferred default first.
#[derive(Clone)]
pub struct AlgorithmRegistry(Arc<[&'static dyn AlgorithmSpec]>);

impl FromIterator<&'static dyn AlgorithmSpec> for AlgorithmRegistry {
    fn from_iter<I: IntoIterator<Item = &'static dyn AlgorithmSpec>>(specs: I) -> AlgorithmRegistry {
        AlgorithmRegistry(specs.into_iter().collect())
    }
}

impl AlgorithmRegistry {
    /// Returns all algorithms, in the order in which they are considered as the default.
    pub fn algorithms(&self) -> &[&'static dyn AlgorithmSpec] {
        &self.0
    }

    /// Validates a client's settings and fills in the defaults, except those that depend on the data (see
    /// [`AlgorithmRegistry::resolve_data_dependent`]).
    ///
    /// # Errors
    /// Returns `Invalid`, naming a setting that is out of range, unknown, or belongs to another algorithm.
    pub fn parse_settings(&self, mut given: RawSettings) -> Result<TrainSettings> {
        let named = given.0.remove(ALGORITHM_KEY).map(|name| name.to_string());
        let default = self.0.iter().find(|spec| spec.can_be_default_for(&given)).map(|spec| spec.name());
        let spec = self.find(named.as_deref().or(default).unwrap_or_default())?;
        let name = spec.name().to_owned();
        let is_explicit = named.is_some() || given.0.keys().any(|key| self.is_exclusive_key(spec, key));
        let is_provisional = !is_explicit && spec.id_only_replacement().is_some();
        let mut algorithm =
            AlgorithmSettings { title: name.clone(), name, is_provisional, ..AlgorithmSettings::default() };
        take_settings(spec.tables(), &mut given, &mut algorithm)?;
        take_settings(&spec.inherited_tables(&algorithm)?, &mut given, &mut algorithm)?;
        let mut settings = TrainSettings { algorithm, ..take_common_settings(&mut given)? };
        if let Some(key) = given.0.keys().next() {
            return Err(self.unknown_key_error(key, spec.name(), named.is_none()));
        }
        spec.complete(&mut settings)?;
        settings.algorithm.check_continuation()?;
        Ok(settings)
    }

    /// Returns the algorithm that imports uploads of this kind, or `Unsupported` if there is none.
    pub fn importer(&self, kind: ModelImportKind) -> Result<&'static dyn AlgorithmSpec> {
        let importer = self.0.iter().copied().find(|spec| spec.import_kind() == Some(kind));
        importer.ok_or_else(|| Error::new(ErrorKind::Unsupported, format!("no algorithm can import the {kind}")))
    }

    /// Like [`AlgorithmRegistry::parse_settings`], for the job that imports an upload.
    ///
    /// # Errors
    /// Also `Invalid` for another algorithm, and for settings that take the uploaded part from an earlier version.
    pub fn parse_import_settings(&self, kind: ModelImportKind, mut given: RawSettings) -> Result<TrainSettings> {
        let name = SettingValue::Text(self.importer(kind)?.name().to_owned());
        if given.0.insert(ALGORITHM_KEY.to_owned(), name.clone()).is_some_and(|named| named != name) {
            return Err(Error::invalid(ALGORITHM_KEY, format!("only the algorithm {name} can import the {kind}")));
        }
        let settings = self.parse_settings(given)?;
        let source_key = settings.algorithm.import_source(kind).map(|_| kind.setting_key());
        match source_key.or(settings.algorithm.continuation_key()) {
            Some(key) => Err(Error::invalid(key, format!("{key} is for later jobs, and not for the import itself"))),
            None => Ok(settings),
        }
    }

    /// Makes the final choice for a provisional algorithm. `has_only_ids` means that the data has no times, contexts,
    /// attributes or metadata.
    ///
    /// # Errors
    /// Returns `Invalid` for an unknown algorithm.
    pub fn resolve_algorithm(&self, mut settings: TrainSettings, has_only_ids: bool) -> Result<TrainSettings> {
        let spec = self.find(&settings.algorithm.name)?;
        let was_provisional = std::mem::take(&mut settings.algorithm.is_provisional);
        let replacement = match spec.id_only_replacement() {
            Some(replacement) if was_provisional && has_only_ids => replacement,
            _ => return Ok(settings),
        };
        let mut given = RawSettings::from(&settings);
        given.0.retain(|key, _| !self.is_exclusive_key(spec, key));
        given.0.insert(ALGORITHM_KEY.to_owned(), SettingValue::Text(replacement.to_owned()));
        let mut settings = self.parse_settings(given)?;
        settings.algorithm.title += ", the default for data that has only ids";
        Ok(settings)
    }

    /// Fills in the settings whose defaults depend on the dataset's size. Explicit values are preserved.
    ///
    /// # Errors
    /// Returns `Invalid` for an unknown algorithm.
    pub fn resolve_data_dependent(&self, algorithm: &mut AlgorithmSettings, size: DatasetSize) -> Result<()> {
        for setting in self.setting_specs(algorithm)? {
            if let Some(value) = setting.default_for(size) {
                algorithm.values.entry(setting.key.to_owned()).or_insert(value);
            }
        }
        Ok(())
    }

    /// Gives a value to each integer setting that a study varies and whose default depends on the data. Every trial
    /// replaces that value, but [`TrainSettings::set_number`] needs it to know that it must round.
    ///
    /// # Errors
    /// Returns `Invalid` for an unknown algorithm.
    pub fn complete_study(&self, study: &mut Study) -> Result<()> {
        for setting in self.setting_specs(&study.settings.algorithm)? {
            if study.space.iter().any(|dimension| dimension.setting == setting.key)
                && let Some(value @ SettingValue::Integer(_)) = setting.default_for(DatasetSize::default())
            {
                study.settings.algorithm.values.entry(setting.key.to_owned()).or_insert(value);
            }
        }
        Ok(())
    }

    /// Validates a study, including its settings at both ends of every dimension.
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
                    format!("{key} allows only some numbers, so it has no range; list the values to try"),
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

    /// Returns the help text of the `algorithm` setting.
    pub fn help(&self) -> String {
        let descriptions: Vec<String> =
            self.0.iter().map(|spec| format!("{} ({})", spec.name(), spec.description())).collect();
        format!("Algorithm: {} [default: the first of these that suits the other settings]", descriptions.join(", "))
    }

    /// Lists each algorithm-specific setting once, with the names of the algorithms that have it and their combined
    /// help.
    pub fn keys(&self) -> Vec<(&'static SettingSpec, String, String)> {
        let mut keys: Vec<(&'static SettingSpec, String, String)> = Vec::new();
        for spec in self.0.iter() {
            for row in spec.tables().iter().copied().flatten() {
                let name = spec.name();
                let own_help = row.to_string();
                let Some((_, owners, help)) = keys.iter_mut().find(|(existing, ..)| existing.key == row.key) else {
                    keys.push((row, name.to_owned(), own_help));
                    continue;
                };
                *owners += &format!(", {name}");
                // Algorithms with the same help text share one entry. The first algorithm's text has no prefix.
                *help = match help.find(&own_help) {
                    Some(0) => continue,
                    Some(_) => help.replace(&format!(": {own_help}"), &format!(", {name}: {own_help}")),
                    None => format!("{help}. With {name}: {own_help}"),
                };
            }
        }
        keys
    }

    fn find(&self, name: &str) -> Result<&'static dyn AlgorithmSpec> {
        if let Some(replacement) = self.0.iter().find(|spec| spec.replaces() == Some(name)) {
            let message =
                format!("the algorithm \"{name}\" has been removed; train \"{}\" instead", replacement.name());
            return Err(Error::invalid(ALGORITHM_KEY, message));
        }
        self.0.iter().copied().find(|spec| spec.name() == name).ok_or_else(|| {
            let existing: Vec<&str> = self.0.iter().map(|spec| spec.name()).collect();
            Error::invalid(ALGORITHM_KEY, format!("unknown algorithm \"{name:.64}\"; known: {}", existing.join(", ")))
        })
    }

    /// Returns true if `spec` has a setting that its replacement for id-only data lacks.
    fn is_exclusive_key(&self, spec: &dyn AlgorithmSpec, key: &str) -> bool {
        let replacement = spec.id_only_replacement().and_then(|name| self.find(name).ok());
        declares_key(spec, key) && !replacement.is_some_and(|replacement| declares_key(replacement, key))
    }

    /// Returns an algorithm's own and inherited settings, or `Invalid` if it is unknown.
    pub fn setting_specs(
        &self,
        algorithm: &AlgorithmSettings,
    ) -> Result<impl Iterator<Item = &'static SettingSpec> + use<>> {
        let spec = self.find(&algorithm.name)?;
        Ok(spec.tables().iter().copied().chain(spec.inherited_tables(algorithm)?).flatten())
    }

    /// Returns the error for a key that the chosen algorithm does not accept.
    fn unknown_key_error(&self, key: &str, algorithm: &str, is_default: bool) -> Error {
        let key = format!("{key:.64}");
        let default_note = if is_default { ", the default when algorithm is not set" } else { "" };
        let message = match self.keys().into_iter().find(|(row, ..)| row.key == key) {
            Some((_, owners, _)) => {
                format!("{key} is not a setting of {algorithm}{default_note}; it belongs to {owners}")
            }
            None => format!("unknown setting `{key}`; see docs/reference/training-settings.md or /v1/openapi.json"),
        };
        Error::invalid(key, message)
    }
}

fn declares_key(spec: &dyn AlgorithmSpec, key: &str) -> bool {
    spec.tables().iter().copied().flatten().any(|setting| setting.key == key)
}

/// Validates the settings of `tables` and moves them from `given` into `algorithm`, filling in fixed defaults.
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

/// Validates the common settings and removes them from `given`.
pub(super) fn take_common_settings(given: &mut RawSettings) -> Result<TrainSettings> {
    let mut values = AlgorithmSettings::default();
    take_settings(&[COMMON_SETTINGS], given, &mut values)?;
    let CommonOptions { seed, holdout, split, min_positives, items_max, history_max, refit, activate } =
        CommonOptions::read(&values)?;
    let split = match split.as_str() {
        "time" => HoldoutSplit::Time,
        "newest" => HoldoutSplit::Newest,
        _ => HoldoutSplit::Random,
    };
    let data_limits = TrainingDataLimits { min_positives, items_max, history_max };
    Ok(TrainSettings {
        algorithm: AlgorithmSettings::default(),
        seed,
        holdout,
        split,
        data_limits,
        refit,
        activate,
        imports: Box::default(),
    })
}
