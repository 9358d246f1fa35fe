//! Hyperparameter searches. A study runs training jobs (trials) one after another and compares them on held-out data.

use crate::collection::CollectionState;
use crate::error::{Error, Result};
use crate::metadata::TrainingJob;
use crate::schedule::check_name;
use crate::training::TrainSettings;
use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng, SeedableRng},
};
use serde::{Deserialize, Serialize};

/// The maximum number of studies in a cluster.
pub const MAX_STUDIES: usize = 20;
/// The maximum number of trials in a study.
pub const MAX_TRIALS: u32 = 100;
/// The maximum number of settings that a study searches.
pub const MAX_DIMENSIONS: usize = 16;
/// The maximum number of values in a [`SearchRange::OneOf`].
pub const MAX_CHOICES: usize = 32;
/// Metrics that a study can maximize.
pub const METRICS: [&str; 10] =
    ["ndcg@20", "ndcg@10", "recall@20", "recall@10", "hr@20", "hr@10", "mrr@20", "mrr@10", "map@20", "map@10"];
/// Once this many trials have a score, every second trial samples near the best one.
const MIN_TRIALS_FOR_LOCAL_SEARCH: usize = 4;
/// The radius of a local search step, as a fraction of the dimension's width.
const LOCAL_SEARCH_RADIUS: f64 = 0.15;

/// A hyperparameter search.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Study {
    /// The name, which follows the same rules as a schedule's.
    pub name: String,
    /// Base settings, also used as the first trial. `refit` and `activate` apply to the best settings once the search
    /// ends.
    pub settings: TrainSettings,
    /// The search space, one dimension per setting.
    pub space: Vec<SearchDimension>,
    /// Number of trials, 1 to [`MAX_TRIALS`].
    pub trials: u32,
    /// The metric to maximize on the held-out data, one of [`METRICS`].
    pub metric: String,
}

/// A setting that is searched.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SearchDimension {
    /// The key of a numeric setting.
    pub setting: String,
    pub values: SearchRange,
}

/// The candidate values of one setting.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SearchRange {
    /// A continuous range that is sampled uniformly or log-uniformly. Values of integer settings are rounded.
    Between {
        low: f64,
        /// The upper bound, which must be above `low`.
        high: f64,
        /// Whether to sample on a logarithmic scale, which requires `low` to be above 0.
        is_log: bool,
    },
    /// A discrete set of values.
    OneOf(Vec<f64>),
}

/// A study and its progress, as the cluster metadata stores it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StudyState {
    pub study: Study,
    /// Trials so far, oldest first.
    pub trials: Vec<StudyTrial>,
    /// The final job, which trains with the best settings and applies the study's `refit` and `activate`.
    pub best_job: Option<u64>,
    /// Submission time, by the proposer's clock.
    pub created_ms: i64,
}

/// One training job of a study.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StudyTrial {
    pub job: u64,
    /// The value of each searched setting, in the order of [`Study::space`]. It is empty for a trial with the base
    /// settings.
    pub values: Vec<f64>,
    /// Whether the trial's job has finished.
    pub is_finished: bool,
    /// The study's metric, if the job produced a model.
    pub score: Option<f64>,
}

impl Study {
    /// Checks the name, the search space and the metric. [`crate::training::AlgorithmRegistry::check_study`] also
    /// checks the ranges of the algorithm's settings.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn validate(&self) -> Result<()> {
        check_name(&self.name)?;
        self.settings.validate()?;
        if let Some(key) = self.settings.algorithm.continuation_key() {
            return Err(Error::invalid(
                key,
                format!("a study cannot use {key}, because its trials train from scratch"),
            ));
        }
        if self.settings.holdout == 0.0 {
            return Err(Error::invalid(
                "holdout",
                "holdout must be above 0, because trials are compared on held-out data",
            ));
        }
        if !(1..=MAX_TRIALS).contains(&self.trials) {
            return Err(Error::invalid("trials", format!("trials must be 1 to {MAX_TRIALS}")));
        }
        if !METRICS.contains(&self.metric.as_str()) {
            return Err(Error::invalid(
                "metric",
                format!("unknown metric {:?}; known: {}", self.metric, METRICS.join(", ")),
            ));
        }
        if !(1..=MAX_DIMENSIONS).contains(&self.space.len()) {
            return Err(Error::invalid("space", format!("a study must search 1 to {MAX_DIMENSIONS} settings")));
        }
        for (index, dimension) in self.space.iter().enumerate() {
            if self.space[..index].iter().any(|other| other.setting == dimension.setting) {
                return Err(Error::invalid("space", format!("the search space lists {} twice", dimension.setting)));
            }
            dimension.check(&self.settings)?;
        }
        Ok(())
    }

    /// Returns the base settings with one value applied for each dimension of the search space.
    ///
    /// # Errors
    /// Returns `Invalid`, naming the setting, if a value cannot be applied.
    pub fn trial_settings(&self, values: &[f64]) -> Result<TrainSettings> {
        let mut settings = self.settings.clone();
        for (dimension, value) in self.space.iter().zip(values) {
            settings.set_number(&dimension.setting, *value)?;
        }
        settings.validate().map(|()| settings)
    }
}

impl SearchDimension {
    fn check(&self, settings: &TrainSettings) -> Result<()> {
        let reject = |reason: &str| Err(Error::invalid("space", format!("{}: {reason}", self.setting)));
        match &self.values {
            SearchRange::Between { low, high, .. } if !(low.is_finite() && high.is_finite() && low < high) => {
                reject("low must be below high")
            }
            SearchRange::Between { low, is_log: true, .. } if *low <= 0.0 => {
                reject("a logarithmic range must start above 0")
            }
            SearchRange::OneOf(values) if !(1..=MAX_CHOICES).contains(&values.len()) => {
                reject(&format!("a choice must have 1 to {MAX_CHOICES} values"))
            }
            _ => self.boundary_values().into_iter().try_for_each(|end| settings.clone().set_number(&self.setting, end)),
        }
    }

    /// Returns both ends of a range, or every value of a choice.
    pub(crate) fn boundary_values(&self) -> Vec<f64> {
        match &self.values {
            SearchRange::Between { low, high, .. } => vec![*low, *high],
            SearchRange::OneOf(values) => values.clone(),
        }
    }

    /// Maps a relative position from 0 to 1 to a value of the dimension.
    fn value_at_fraction(&self, fraction: f64) -> f64 {
        match &self.values {
            SearchRange::Between { low, high, is_log: false } => low + (high - low) * fraction,
            SearchRange::Between { low, high, is_log: true } => {
                (low.ln() + (high / low).ln() * fraction).exp().clamp(*low, *high)
            }
            SearchRange::OneOf(values) => {
                let index = (fraction * values.len() as f64) as usize;
                values.get(index.min(values.len().saturating_sub(1))).copied().unwrap_or_default()
            }
        }
    }

    /// Maps a value to its relative position in the dimension: 0 is the low end, 1 the high end.
    fn fraction_for_value(&self, value: f64) -> f64 {
        match &self.values {
            SearchRange::Between { low, high, is_log: false } => (value - low) / (high - low),
            SearchRange::Between { low, high, is_log: true } => (value / low).ln() / (high / low).ln(),
            SearchRange::OneOf(values) => {
                let index = values.iter().position(|choice| *choice == value).unwrap_or(0);
                (index as f64 + 0.5) / values.len() as f64
            }
        }
    }
}

impl StudyState {
    /// Returns the trial with the highest score. Ties go to the earliest trial.
    pub fn best_trial(&self) -> Option<&StudyTrial> {
        let scored = self.trials.iter().filter(|trial| trial.score.is_some_and(f64::is_finite));
        scored.reduce(|best, trial| if trial.score > best.score { trial } else { best })
    }

    /// Returns true if all trials have finished and the final job, if one is needed, has been queued.
    pub fn is_finished(&self) -> bool {
        let all_trials_finished =
            self.trials.len() >= self.study.trials as usize && self.trials.iter().all(|trial| trial.is_finished);
        all_trials_finished && (self.best_job.is_some() || !self.should_train_best())
    }

    /// Returns true if a final job with the best settings should follow the trials.
    pub fn should_train_best(&self) -> bool {
        (self.study.settings.refit || self.study.settings.activate) && self.best_trial().is_some()
    }

    /// Chooses the values of the next trial.
    ///
    /// The first trial uses the base settings, which is an empty list. Later trials sample the search space at random,
    /// and once enough have a score, every second one samples near the best. The result depends only on the study, its
    /// scores and its seed. It may still differ between machines in the last bit, so the proposer must put the values
    /// into the log entry.
    pub fn sample_next_trial(&self) -> Vec<f64> {
        let trial_number = self.trials.len() as u64;
        if trial_number == 0 {
            return Vec::new();
        }
        let scored_count = self.trials.iter().filter(|trial| trial.score.is_some()).count();
        let is_local_search = trial_number % 2 == 1 && scored_count >= MIN_TRIALS_FOR_LOCAL_SEARCH;
        let center = if is_local_search { self.best_trial() } else { None };

        let mut values = Vec::with_capacity(self.study.space.len());
        for (index, dimension) in self.study.space.iter().enumerate() {
            let random = hash_to_unit_interval(self.study.settings.seed, trial_number, index as u64);
            let fraction = match center.and_then(|best| best.values.get(index)) {
                Some(best_value) => {
                    let offset = (2.0 * random - 1.0) * LOCAL_SEARCH_RADIUS;
                    (dimension.fraction_for_value(*best_value) + offset).clamp(0.0, 1.0)
                }
                None => random,
            };
            values.push(dimension.value_at_fraction(fraction));
        }
        values
    }
}

impl CollectionState {
    /// Returns true if the job is a trial of one of the studies.
    pub fn is_study_trial(&self, job: &TrainingJob) -> bool {
        let mut trials = self.studies.values().flat_map(|study| &study.trials);
        trials.any(|trial| trial.job == job.id)
    }
}

/// Returns a pseudorandom number in `[0, 1)` that depends only on the arguments.
fn hash_to_unit_interval(seed: u64, trial: u64, dimension: u64) -> f64 {
    let mut state = 0;
    for input in [seed, trial, dimension] {
        state = SplitMix64::seed_from_u64(input.wrapping_add(state)).next_u64();
    }
    (state >> 11) as f64 / (1u64 << 53) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::training::SettingDefault::{Fixed, FromData, Unset};
    use crate::training::{
        AlgorithmRegistry, AlgorithmSpec, RawSettings, SettingDefault, SettingRange, SettingSpec, SettingValue,
        SettingsTable, integer, positive,
    };

    struct FakeAlgorithm;

    const fn row(key: &'static str, range: SettingRange, unset: SettingDefault) -> SettingSpec {
        SettingSpec { key, range, default: unset, help: "" }
    }

    impl AlgorithmSpec for FakeAlgorithm {
        fn name(&self) -> &'static str {
            "plain"
        }
        fn description(&self) -> &'static str {
            ""
        }
        fn tables(&self) -> &'static [SettingsTable] {
            const TABLE: SettingsTable = &[
                row("dim", integer(1, 512), Fixed("64")),
                row("epochs", integer(1, 100), Fixed("10")),
                row("hidden", SettingRange::Integer { min: 0, max: 64, step: 16 }, Fixed("16")),
                row("regularization", positive(1.0), FromData("", |_| 0.5)),
                row("budget", integer(1, 100), FromData("", |_| 5.0)),
                row("warm_epochs", integer(1, 100), Unset("")),
            ];
            &[TABLE]
        }
    }

    fn registry() -> AlgorithmRegistry {
        AlgorithmRegistry::from_iter([&FakeAlgorithm as _])
    }

    #[test]
    fn a_study_can_vary_an_integer_whose_default_depends_on_the_data() {
        let values = SearchRange::Between { low: 1.0, high: 9.0, is_log: false };
        let mut study = Study { space: vec![SearchDimension { setting: "budget".into(), values }], ..study() };
        registry().complete_study(&mut study).unwrap();
        registry().check_study(&study).unwrap();
        assert_eq!(study.trial_settings(&[2.7]).unwrap().algorithm.get::<u32>("budget").unwrap(), 3);
    }

    fn study() -> Study {
        let between = |setting: &str, low, high, is_log| SearchDimension {
            setting: setting.into(),
            values: SearchRange::Between { low, high, is_log },
        };
        Study {
            name: "s".into(),
            settings: registry().parse_settings(RawSettings::default()).unwrap(),
            space: vec![
                between("regularization", 1e-4, 1e-1, true),
                between("epochs", 2.0, 9.0, false),
                SearchDimension { setting: "dim".into(), values: SearchRange::OneOf(vec![16.0, 32.0]) },
            ],
            trials: 60,
            metric: "ndcg@20".into(),
        }
    }

    #[test]
    fn a_validation_error_names_its_field() {
        let field = |study: Study| registry().check_study(&study).unwrap_err().field.unwrap();
        assert!(registry().check_study(&study()).is_ok());
        assert_eq!(field(Study { name: "S".into(), ..study() }), "name");
        assert_eq!(field(Study { trials: 0, ..study() }), "trials");
        assert_eq!(field(Study { trials: 101, ..study() }), "trials");
        assert_eq!(field(Study { metric: "loss".into(), ..study() }), "metric");
        assert_eq!(field(Study { space: Vec::new(), ..study() }), "space");
        let unmeasured = TrainSettings { holdout: 0.0, ..TrainSettings::default() };
        assert_eq!(field(Study { settings: unmeasured, ..study() }), "holdout");
        let warm =
            registry().parse_settings(RawSettings::default().with("warm_epochs", SettingValue::Integer(1))).unwrap();
        assert_eq!(field(Study { settings: warm, ..study() }), "warm_epochs");
        let with = |setting: &str, values: SearchRange| Study {
            space: vec![SearchDimension { setting: setting.into(), values }],
            ..study()
        };
        let between = |low, high, is_log| SearchRange::Between { low, high, is_log };
        assert_eq!(
            field(with("dim", between(0.0, 9.0, false))),
            "dim",
            "a bound outside the setting's range should be rejected"
        );
        assert_eq!(
            field(with("batch", between(100.0, 900.0, false))),
            "batch",
            "a setting of another algorithm should be rejected"
        );
        assert_eq!(field(with("algorithm", SearchRange::OneOf(vec![1.0]))), "algorithm");
        assert_eq!(field(with("warm_epochs", SearchRange::OneOf(vec![1.0]))), "warm_epochs");
        for values in [
            between(1.0, 1.0, false),
            between(0.0, 1.0, true),
            between(f64::NAN, 1.0, false),
            SearchRange::OneOf(vec![]),
        ] {
            assert_eq!(field(with("regularization", values.clone())), "space", "{values:?}");
        }
        assert_eq!(
            field(with("hidden", between(0.0, 32.0, false))),
            "space",
            "a range should be rejected for a setting that has a step"
        );
        let twice = Study { space: [study().space, study().space].concat(), ..study() };
        assert_eq!(field(twice), "space");
    }

    #[test]
    fn trials_begin_as_given_then_cover_the_space_and_come_close_to_the_best() {
        // This score is highest at a regularization of 0.01 and 6 epochs.
        let score = |values: &[f64]| match values {
            [regularization, epochs, _] => {
                1.0 - (regularization / 0.01).ln().abs() / 10.0 - (epochs - 6.0).abs() / 10.0
            }
            _ => 0.0,
        };
        let mut studied = StudyState { study: study(), trials: Vec::new(), best_job: None, created_ms: 0 };
        assert!(studied.sample_next_trial().is_empty());
        for job in 0..60 {
            assert!(!studied.is_finished());
            let values = studied.sample_next_trial();
            assert!(studied.study.trial_settings(&values).is_ok(), "{values:?}");
            studied.trials.push(StudyTrial { job, score: Some(score(&values)), values, is_finished: true });
        }
        let share = |at: usize, below: f64| {
            let random = studied.trials.iter().skip(2).step_by(2);
            random.clone().filter(|trial| trial.values[at] < below).count() as f64 / random.count() as f64
        };
        assert!(
            (0.3..0.7).contains(&share(0, 10f64.powf(-2.5))),
            "about half of the samples should be below the geometric mean of the bounds"
        );
        assert!((0.3..0.7).contains(&share(1, 5.5)) && (0.3..0.7).contains(&share(2, 20.0)));
        let best = studied.best_trial().unwrap();
        assert!(best.score.unwrap() > 0.9, "{best:?}");
        assert!(studied.should_train_best() && !studied.is_finished());
        studied.best_job = Some(60);
        assert!(studied.is_finished());
    }

    #[test]
    fn a_trial_that_failed_counts_as_tried_and_is_never_the_best() {
        let failed = StudyTrial { job: 1, values: Vec::new(), is_finished: true, score: None };
        let study = Study { trials: 1, ..study() };
        let studied = StudyState { study, trials: vec![failed], best_job: None, created_ms: 0 };
        assert!(studied.best_trial().is_none() && !studied.should_train_best() && studied.is_finished());
    }
}
