//! The rules for jobs that continue from an earlier version, their *parent*, instead of training from scratch.
//!
//! A job asks for that with `warm_epochs` or with `incremental`, whichever its algorithm declares. The coordinator
//! records the parent in `warm_from`. A continued version still holds what its ancestors learned from users who have
//! since been erased or have opted out, so `full_run_hours` limits the age of every chain of versions.
//! See `docs/design/training.md#continuing-from-a-version`.

use super::SettingDefault::Unset;
use super::{AlgorithmSettings, SettingValue, SettingsTable, TrainSettings, integer, positive};
use crate::collection::CollectionState;
use crate::error::{Error, Result};
use crate::metadata::{ModelState, RegisteredModel, TrainingJob};
use crate::model_import::ModelImportKind;
use crate::ranker_examples::KEEP_EXAMPLES_KEY;

/// The key of the number of epochs for which the final run continues from the parent.
const WARM_EPOCHS: &str = "warm_epochs";
/// The key of the flag that asks a job to update its parent in one pass. The keys of the settings that affect only such
/// a job start with it.
const INCREMENTAL: &str = "incremental";
/// The key of the parent's version.
const WARM_FROM: &str = "warm_from";
/// The key of the age limit of a chain of versions.
const FULL_RUN_HOURS: &str = "full_run_hours";
const DEFAULT_FULL_RUN_HOURS: f64 = 24.0;
const MS_PER_HOUR: f64 = 3_600_000.0;

crate::settings! {
    struct ContinuationOptions {
        /// Version to continue from: staged, live or previously live
        warm_from: Option<u64> = integer(1, u64::MAX), Unset("the live one");
        /// Hours after a full run for which versions may continue from it. Then the cluster queues another full run,
        /// so that erasures and opt-outs reach the live model
        full_run_hours: Option<f64> = positive(8_784.0), Unset("24");
    }
}

/// The settings of every algorithm that can continue from an earlier version.
pub const CONTINUATION_SETTINGS: SettingsTable = ContinuationOptions::TABLE;

impl AlgorithmSettings {
    /// Returns the key with which the job asks to continue from an earlier version, if it does.
    pub fn continuation_key(&self) -> Option<&'static str> {
        if self.is_incremental() {
            return Some(INCREMENTAL);
        }
        self.values.contains_key(WARM_EPOCHS).then_some(WARM_EPOCHS)
    }

    /// Returns true if the job asks to continue from an earlier version.
    pub fn is_warm_start(&self) -> bool {
        self.continuation_key().is_some()
    }

    /// Returns true if the job asks to update an earlier version in one pass. It still runs in full if it gets no
    /// [parent](Self::warm_from).
    pub fn is_incremental(&self) -> bool {
        self.values.get(INCREMENTAL) == Some(&SettingValue::Flag(true))
    }

    /// Returns the version from which the job continues.
    pub fn warm_from(&self) -> Option<u64> {
        ContinuationOptions::read(self).ok()?.warm_from
    }

    /// Sets the version from which the job continues.
    pub fn set_warm_from(&mut self, version: u64) {
        self.values.insert(WARM_FROM.to_owned(), SettingValue::Integer(version));
    }

    /// Returns a copy that names no version to continue from.
    #[must_use]
    pub fn without_parent(&self) -> AlgorithmSettings {
        let mut settings = self.clone();
        settings.values.remove(WARM_FROM);
        settings
    }

    /// Returns for how many hours after a full run versions may continue from it.
    pub fn full_run_hours(&self) -> f64 {
        let options = ContinuationOptions::read(self).ok();
        options.and_then(|options| options.full_run_hours).unwrap_or(DEFAULT_FULL_RUN_HOURS)
    }

    /// Returns the settings of a job that continues from `parent`. An incremental job takes over the parent's choice of
    /// algorithm and the settings that were derived from its data, because it keeps most of that model.
    #[must_use]
    pub fn continued_from(&self, parent: &RegisteredModel) -> AlgorithmSettings {
        let mut settings = self.clone();
        if self.is_incremental() {
            settings = parent.settings.algorithm.clone();
            settings.values.retain(|key, _| !is_continuation_key(key));
            let own_values = self.values.iter().filter(|(key, _)| is_continuation_key(key));
            settings.values.extend(own_values.map(|(key, value)| (key.clone(), value.clone())));
        }
        settings.set_warm_from(parent.version);
        settings
    }

    /// Rejects the settings that say how to continue if the job does not ask to continue.
    pub(super) fn check_continuation(&self) -> Result<()> {
        match [WARM_FROM, FULL_RUN_HOURS].into_iter().find(|key| self.values.contains_key(*key)) {
            Some(key) if !self.is_warm_start() => {
                let required = if self.values.contains_key(INCREMENTAL) { INCREMENTAL } else { WARM_EPOCHS };
                Err(Error::invalid(key, format!("{key} requires {required}, which continues from an earlier version")))
            }
            _ => Ok(()),
        }
    }

    /// Returns the first key for which an incremental job and its parent have different values.
    fn key_differing_from(&self, parent: &AlgorithmSettings) -> Option<String> {
        let is_different = |key: &&String| match (self.values.get(*key), parent.values.get(*key)) {
            _ if is_continuation_key(key) => false,
            (Some(own), Some(other)) => own != other,
            (None, _) if self.data_dependent_keys.contains(key) => false,
            // The default algorithm may give way to the parent's, which has other keys.
            _ => self.name == parent.name,
        };
        self.values.keys().chain(parent.values.keys()).find(is_different).cloned()
    }
}

/// Returns true if a setting says how a job continues, what it keeps or where it finds an import, rather than which
/// model it trains.
fn is_continuation_key(key: &str) -> bool {
    let is_import_source = ModelImportKind::ALL.iter().any(|kind| kind.setting_key() == key);
    is_import_source
        || key.starts_with(INCREMENTAL)
        || key == WARM_FROM
        || key == FULL_RUN_HOURS
        || key == KEEP_EXAMPLES_KEY
}

impl TrainSettings {
    /// Rejects `warm_from`. Each job of a schedule must continue from the version that is live when it starts.
    ///
    /// # Errors
    /// `Invalid`, naming the setting.
    pub fn reject_fixed_warm_start(&self) -> Result<()> {
        if self.algorithm.warm_from().is_none() {
            return Ok(());
        }
        let message =
            "warm_from cannot be set for jobs that are queued later; they start from the version that is live by then";
        Err(Error::invalid(WARM_FROM, message))
    }
}

impl RegisteredModel {
    /// Returns true if the version is an incremental update of its parent. Its metrics then cover only the likes that
    /// arrived after the parent's training snapshot.
    pub fn is_incremental(&self) -> bool {
        self.settings.algorithm.is_incremental() && self.settings.algorithm.warm_from().is_some()
    }

    /// Returns the time at which this version's chain reaches an age of `hours`, in milliseconds since 1970.
    fn chain_expiry_ms(&self, hours: f64) -> i64 {
        self.full_run_ms.saturating_add((hours * MS_PER_HOUR) as i64)
    }

    /// Returns the time from which a full run must replace this version, in milliseconds since 1970. It is `None` for a
    /// version that was trained from scratch.
    pub fn full_run_due_ms(&self) -> Option<i64> {
        let algorithm = &self.settings.algorithm;
        algorithm.warm_from().map(|_| self.chain_expiry_ms(algorithm.full_run_hours()))
    }

    /// Explains why a job with these settings and this schema revision cannot continue from this version at `now_ms`.
    /// Returns `None` if it can.
    pub fn reason_not_to_continue(
        &self,
        settings: &TrainSettings,
        schema_revision: u64,
        now_ms: i64,
    ) -> Option<String> {
        let version = self.version;
        if self.is_content_only() {
            return Some(format!("version {version} was trained without any likes"));
        }
        let algorithm = &settings.algorithm;
        if algorithm.is_incremental() {
            if let Some(difference) = self.difference_from(settings, schema_revision) {
                return Some(format!("version {version} was trained with a different {difference}"));
            }
        } else if algorithm.name != self.settings.algorithm.name
            || algorithm.values.get("dim") != self.settings.algorithm.values.get("dim")
        {
            return Some(format!("version {version} has a different algorithm or dimension than the job"));
        }

        let hours = algorithm.full_run_hours();
        (now_ms >= self.chain_expiry_ms(hours))
            .then(|| format!("version {version} goes back to a full run that is older than {FULL_RUN_HOURS} ({hours})"))
    }

    /// Returns true if this version's choices were made for the same model and split as a job's, so that it may reuse
    /// them. A job that keeps its examples or compares an imported ranker needs the whole replay.
    pub fn has_choices_for(&self, settings: &TrainSettings, schema_revision: u64) -> bool {
        let needs_whole_replay = settings.algorithm.keeps_examples() || settings.imports.ranker.is_some();
        let has_same_split = settings.holdout == self.settings.holdout && settings.split == self.settings.split;
        !needs_whole_replay && has_same_split && self.difference_from(settings, schema_revision).is_none()
    }

    /// Names something in which a job differs from the job that trained this version.
    fn difference_from(&self, settings: &TrainSettings, schema_revision: u64) -> Option<String> {
        let own = &self.settings;
        let can_replace_default = settings.algorithm.is_provisional && own.algorithm.values.contains_key(INCREMENTAL);
        if settings.algorithm.name != own.algorithm.name && !can_replace_default {
            return Some("algorithm".to_owned());
        }
        if schema_revision != self.schema_revision {
            return Some("schema revision".to_owned());
        }
        if settings.imports != own.imports {
            return Some("import of vectors or of a ranker".to_owned());
        }
        if settings.seed != own.seed {
            return Some("seed".to_owned());
        }
        if settings.data_limits != own.data_limits {
            return Some("min_positives, items_max or history_max".to_owned());
        }
        settings.algorithm.key_differing_from(&own.algorithm).map(|key| format!("value of {key}"))
    }
}

impl TrainingJob {
    /// Returns true if the job asks to continue from the live version, and has not started yet.
    pub fn needs_parent(&self) -> bool {
        let algorithm = &self.settings.algorithm;
        algorithm.is_warm_start() && algorithm.warm_from().is_none() && self.full_run_reason.is_none()
    }
}

impl CollectionState {
    /// Returns a version that is on its way to becoming live, if there is one.
    pub fn version_going_live(&self) -> Option<u64> {
        let mut candidates = self.versions_past_gate();
        candidates.rfind(|model| self.rollback_hold_reason(model).is_none()).map(|model| model.version)
    }

    /// Returns the new versions that go live by themselves unless a rollback holds them, oldest first.
    pub fn versions_past_gate(&self) -> impl DoubleEndedIterator<Item = &RegisteredModel> {
        self.models.values().filter(|model| {
            let is_new = matches!(model.state, ModelState::Validated | ModelState::Staged);
            is_new && model.activate && self.failed_gate_reason(model).is_none()
        })
    }

    /// Returns the version for which a queued job waits in order to continue from it. If the job continued from the
    /// live version instead, it would undo that version when it goes live in turn.
    pub fn version_awaited_by(&self, job: &TrainingJob) -> Option<u64> {
        if job.needs_parent() { self.version_going_live() } else { None }
    }

    /// Returns true if `model` is the full run that ends the live version's chain because that has become too old.
    pub(crate) fn ends_expired_chain(&self, model: &RegisteredModel) -> bool {
        let algorithm = &model.settings.algorithm;
        let due_ms = self.live_model().and_then(RegisteredModel::full_run_due_ms);
        algorithm.is_warm_start()
            && algorithm.warm_from().is_none()
            && due_ms.is_some_and(|due_ms| model.full_run_ms >= due_ms)
    }
}
