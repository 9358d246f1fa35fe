//! Compares a new model version with the live one and decides whether it may replace it.
//!
//! Figures of two jobs are of two states of the data: of a catalogue that has grown every figure is lower, however good the model. So each job measures the
//! version that is live beside its own model, on what users did since that was trained (`docent_train::ModelComparison`); only where next to nothing has
//! happened since do the figures of both jobs decide. Why: docs/decisions/0033-the-live-version-measured-anew.md.

use crate::metadata::{ClusterMetadata, ModelState, RegisteredModel};
use crate::training::AlgorithmSettings;

/// The figure that versions are compared by. Its 95 % interval is beside it, as `ndcg@20.low` and `ndcg@20.high`.
pub const COMPARISON_METRIC: &str = "ndcg@20";
/// Names of the figures of a [`ModelComparison`], in the order of its fields.
pub const LIVE_COMPARISON_METRICS: [&str; 5] =
    ["beside.version", "beside.users", "beside.ndcg@20", "beside.ndcg@20.live", "beside.ndcg@20.error"];

/// Names of the figures of the most liked items, for the users that a version was measured on: their number, [`COMPARISON_METRIC`], and the standard error of
/// the difference.
pub const BASELINE_METRICS: [&str; 3] = ["popularity.users", "popularity.ndcg@20", "popularity.ndcg@20.error"];
/// Follows a family's name in the figure that this model has by itself, where a version has several.
pub const STANDALONE_SUFFIX: &str = ".alone.ndcg@20";

/// Names of a learned ranker's figures: 1 if it is on, its trees, and its gain in [`COMPARISON_METRIC`] over fixed weights with the
/// standard error of that.
pub const RANKER_METRICS: [&str; 4] = ["ranker.on", "ranker.trees", "ranker.gain", "ranker.gain.error"];
/// Names of two more: the stored answers among its examples, and the position bias by which it weighed likes.
pub const LOGGED_EXAMPLE_METRICS: [&str; 2] = ["ranker.answers", "ranker.position_bias"];

/// Least users that prove anything.
const MIN_COMPARED_USERS: f64 = 30.0;
/// Standard errors by which a version must be behind to be held back.
const SIGNIFICANCE_STANDARD_ERRORS: f64 = 2.0;
/// Figures of two jobs are compared where their numbers of positives differ by no more than this share.
const MAX_POSITIVES_DRIFT: f64 = 0.05;

/// A version beside the one that was live when it was trained, on what users did since that was trained itself.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ModelComparison {
    /// The version that was live.
    pub version: u64,
    /// Users who did anything since, of those that were asked.
    pub users: f64,
    /// Mean of [`COMPARISON_METRIC`] over them.
    pub candidate_ndcg: f64,
    /// The same of the version that was live.
    pub baseline_ndcg: f64,
    /// Standard error of the difference.
    pub standard_error: f64,
}

/// The result of comparing a new version with the live one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QualityVerdict {
    /// It is worse, and is held back.
    Worse(String),
    /// It is no worse.
    NotWorse(String),
    /// The two cannot be compared. It may go live.
    Inconclusive(String),
}

impl QualityVerdict {
    /// The human-readable explanation.
    pub fn into_text(self) -> String {
        match self {
            QualityVerdict::Worse(why) | QualityVerdict::NotWorse(why) | QualityVerdict::Inconclusive(why) => why,
        }
    }
}

impl ModelComparison {
    fn is_worse(&self) -> bool {
        self.baseline_ndcg - self.candidate_ndcg > SIGNIFICANCE_STANDARD_ERRORS * self.standard_error
    }
}

impl RegisteredModel {
    /// The figure that versions are compared by and its 95 % interval; `None` where nothing was held out.
    pub fn ndcg_with_interval(&self) -> Option<(f64, [f64; 2])> {
        let figure = |suffix: &str| self.metrics.get(&format!("{COMPARISON_METRIC}{suffix}")).copied();
        Some((figure("")?, [figure(".low")?, figure(".high")?]))
    }

    /// The version beside the one that was live when it was trained; `None` where nothing was, or too few users did anything since.
    pub fn live_comparison(&self) -> Option<ModelComparison> {
        let figures = LIVE_COMPARISON_METRICS.map(|name| self.metrics.get(name).copied());
        let [Some(version), Some(users), Some(ours), Some(theirs), Some(error)] = figures else { return None };
        Some(ModelComparison {
            version: version as u64,
            users,
            candidate_ndcg: ours,
            baseline_ndcg: theirs,
            standard_error: error,
        })
        .filter(|of| of.users >= MIN_COMPARED_USERS)
    }

    /// Describes the version in one line, with its score against popularity and each component model; `None` if nothing
    /// was held out.
    pub fn describe_quality(&self) -> Option<String> {
        let figure = |name: &str| self.metrics.get(name).copied();
        let (ours, popularity) = (self.ndcg_with_interval()?.0, figure(BASELINE_METRICS[1])?);
        let AlgorithmSettings { title, values, data_dependent_keys: fitted, .. } = &self.settings.algorithm;
        let chosen: Vec<String> = fitted.iter().filter_map(|key| Some(format!("{key} {}", values.get(key)?))).collect();
        let chosen = if chosen.is_empty() { String::new() } else { format!(" ({})", chosen.join(", ")) };
        let alone = |(name, figure): (&String, &f64)| {
            Some(format!(", {} alone {figure:.4}", name.strip_suffix(STANDALONE_SUFFIX)?))
        };
        let alone: String = self.metrics.iter().filter_map(alone).collect();
        let ranker = self.describe_ranker().unwrap_or_default();
        Some(format!("{title}{chosen}: {COMPARISON_METRIC} {ours:.4}; popularity {popularity:.4}{alone}{ranker}"))
    }

    /// Tells whether the version's ranker was switched on, and why; `None` if its family has none.
    fn describe_ranker(&self) -> Option<String> {
        let [is_on, trees, gain, error] = RANKER_METRICS.map(|name| self.metrics.get(name).copied());
        let gain =
            format!("{:+.4} (+-{:.4}) over the best fixed weights", gain?, SIGNIFICANCE_STANDARD_ERRORS * error?);
        let logged = match LOGGED_EXAMPLE_METRICS.map(|name| self.metrics.get(name).copied()) {
            [Some(answers @ 1.0..), Some(bias)] => {
                format!("; it read {answers} stored answers, position bias {bias:.2}")
            }
            _ => String::new(),
        };
        Some(match is_on? > 0.0 {
            true => format!("; the learned ranker is on, with {} trees: {gain}{logged}", trees?),
            false => format!("; the learned ranker is off, because {gain} proves no gain{logged}"),
        })
    }

    /// A reason to reject the version if it does not beat popularity, which needs no model. `None` if it does, or if
    /// too few users were evaluated.
    fn below_popularity_reason(&self) -> Option<String> {
        let [users, popularity, ..] = BASELINE_METRICS.map(|name| self.metrics.get(name).copied());
        let (users, popularity, (ours, _)) = (users?, popularity?, self.ndcg_with_interval()?);
        (users >= MIN_COMPARED_USERS && ours <= popularity).then(|| {
            format!(
                "its {COMPARISON_METRIC} of {ours:.4} does not beat that of the most popular items, {popularity:.4}, for the {users} users with something held out"
            )
        })
    }

    fn positives(&self) -> f64 {
        self.metrics.get("positives").copied().unwrap_or(0.0)
    }
}

impl ClusterMetadata {
    /// The reason that automatic activation is withheld, if any. A newer version is live, another was activated
    /// manually since training, or this one fails against popularity or the live version.
    pub fn held_back_reason(&self, model: &RegisteredModel) -> Option<String> {
        if !model.activate || !has_never_been_live(model) {
            return None;
        }
        let Some(live) = self.live else { return model.below_popularity_reason() };
        if live.version > model.version {
            return Some(format!("version {}, which is newer, is live", live.version));
        }
        if live.auto_activate_above >= model.version {
            return Some(format!("version {} was made live by hand after this one was trained", live.version));
        }
        if let Some(split) = self.split {
            return Some(format!("versions {} and {} are being compared in a split", live.version, split.version));
        }
        model.below_popularity_reason().or_else(|| self.worse_than_live_reason(model))
    }

    /// The explanation if the version is worse than the live one; `None` if it is not, or if they cannot be compared.
    /// Previously live versions are exempt, so a rollback is always possible.
    pub fn worse_than_live_reason(&self, model: &RegisteredModel) -> Option<String> {
        match self.compare_with_live(model).filter(|_| has_never_been_live(model))? {
            QualityVerdict::Worse(why) => Some(why),
            QualityVerdict::NotWorse(_) | QualityVerdict::Inconclusive(_) => None,
        }
    }

    /// A human-readable comparison with popularity, each component model and the version that was live.
    pub fn describe_comparison(&self, model: &RegisteredModel) -> Option<String> {
        let both = [model.describe_quality(), self.compare_with_live(model).map(QualityVerdict::into_text)];
        both.into_iter().flatten().reduce(|told, found| format!("{told}; {found}"))
    }

    /// Compares a new version with the live one, or a once-live version with its parent; `None` if there is no such
    /// version.
    pub fn compare_with_live(&self, model: &RegisteredModel) -> Option<QualityVerdict> {
        let before = model.parent.and_then(|parent| self.models.get(&parent));
        let rival = if has_never_been_live(model) { self.live_model() } else { before };
        let rival = rival.filter(|rival| rival.version != model.version)?;
        // Who is worse than the version of the day stays so, whatever went live since.
        if let Some(of) = model.live_comparison().filter(|of| of.version == rival.version || of.is_worse()) {
            let ModelComparison { version, users, candidate_ndcg: ours, baseline_ndcg: theirs, standard_error: error } =
                of;
            let both = format!(
                "{ours:.4}, that of version {version} {theirs:.4} (difference +-{:.4})",
                SIGNIFICANCE_STANDARD_ERRORS * error
            );
            let told = format!("its {COMPARISON_METRIC} is {both}, on what {users} users did since that was trained");
            return Some(if of.is_worse() { QualityVerdict::Worse(told) } else { QualityVerdict::NotWorse(told) });
        }
        Some(compare_by_own_metrics(model, rival))
    }
}

/// By the figures that each version has of its own job.
fn compare_by_own_metrics(model: &RegisteredModel, rival: &RegisteredModel) -> QualityVerdict {
    let unknown =
        |why: String| QualityVerdict::Inconclusive(format!("not compared with version {}: {why}", rival.version));
    let split = |model: &RegisteredModel| (model.settings.holdout, model.settings.split);
    let (Some((ours, _)), Some((theirs, [low, high]))) = (model.ndcg_with_interval(), rival.ndcg_with_interval())
    else {
        let which = if model.ndcg_with_interval().is_none() { "this one" } else { "that one" };
        return unknown(format!("{which} was not measured, because nothing was held out"));
    };
    if split(model) != split(rival) {
        return unknown("another share or split was held out".to_owned());
    }
    let (now, then) = (model.positives(), rival.positives());
    if (now - then).abs() > MAX_POSITIVES_DRIFT * then {
        return unknown(format!(
            "there were {then} positives then and are {now} now, and fewer than {MIN_COMPARED_USERS} users have anything newer held out"
        ));
    }
    let told = |is: &str| {
        let version = rival.version;
        format!(
            "its {COMPARISON_METRIC} of {ours:.4} {is} that of live version {version}, {theirs:.4} ({low:.4} to {high:.4})"
        )
    };
    // A job that left out whole users measured a model of less data than it published.
    let users = |model: &RegisteredModel| model.metrics.get(BASELINE_METRICS[0]).copied();
    let share = users(model).zip(users(rival)).map_or(1.0, |(ours, theirs)| (ours / theirs).min(1.0));
    if (low * share..low).contains(&ours) {
        return unknown("this one was measured on fewer users, which may explain its lower figure".to_owned());
    }
    if ours < low {
        QualityVerdict::Worse(told("lies below"))
    } else {
        QualityVerdict::NotWorse(told("is no worse than"))
    }
}

fn has_never_been_live(model: &RegisteredModel) -> bool {
    matches!(model.state, ModelState::Validated | ModelState::Staged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::{ModelActivation, ModelPart};
    use crate::shard::{Keyspace, SLOTS, SlotRange};
    use crate::training::TrainSettings;
    use std::collections::BTreeMap;

    fn model(version: u64, state: ModelState, figures: &[(&str, f64)]) -> RegisteredModel {
        let slots = SlotRange { first: 0, end: SLOTS };
        let part = ModelPart { keyspace: Keyspace::Items, slots, hash: [0; 32], bytes: 0, holders: Vec::new() };
        RegisteredModel {
            version,
            state,
            job: version,
            settings: TrainSettings::default(),
            snapshot_positions: Vec::new(),
            parts: Vec::new(),
            global: part,
            metrics: figures.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect(),
            parent: None,
            created_ms: 0,
            staged: Default::default(),
            activate: true,
            error: None,
        }
    }

    fn measured(value: f64, positives: f64) -> [(&'static str, f64); 4] {
        [
            (COMPARISON_METRIC, value),
            ("ndcg@20.low", value - 0.01),
            ("ndcg@20.high", value + 0.01),
            ("positives", positives),
        ]
    }

    /// A version beside version 5, which has .2 there; the difference is known to .01.
    fn beside(value: f64, users: f64) -> Vec<(&'static str, f64)> {
        LIVE_COMPARISON_METRICS.into_iter().zip([5.0, users, value, 0.2, 0.01]).collect()
    }

    /// Version 5 is live with .2 on 1,000 positives; versions up to `settled` do not go live by themselves.
    fn catalog(settled: u64) -> ClusterMetadata {
        ClusterMetadata {
            models: BTreeMap::from([(5, model(5, ModelState::Live, &measured(0.2, 1_000.0)))]),
            live: Some(ModelActivation { version: 5, epoch: 1, previous: None, auto_activate_above: settled }),
            ..ClusterMetadata::default()
        }
    }

    fn staged(figures: &[(&str, f64)]) -> RegisteredModel {
        model(6, ModelState::Staged, figures)
    }

    /// F1: a pilot with 100 items stayed live for good, because every figure of later data was lower.
    #[test]
    fn a_version_of_a_grown_catalogue_goes_live_though_its_figure_is_lower_than_the_pilots() {
        let grown = |figures: Vec<(&'static str, f64)>| staged(&[&measured(0.07, 30_000.0)[..], &figures].concat());
        let better = grown(beside(0.21, 400.0));
        assert_eq!(catalog(0).held_back_reason(&better), None);
        assert!(
            matches!(catalog(0).compare_with_live(&better), Some(QualityVerdict::NotWorse(why)) if why.contains("400 users"))
        );
        let unknown = catalog(0).compare_with_live(&grown(beside(0.0, 3.0)));
        assert!(
            matches!(unknown, Some(QualityVerdict::Inconclusive(why)) if why.contains("1000 positives then and are 30000 now"))
        );
        assert!(
            catalog(0)
                .held_back_reason(&grown(beside(0.17, 400.0)))
                .is_some_and(|why| why.contains("version 5 0.2000"))
        );
    }

    #[test]
    fn on_the_same_data_a_version_is_worse_where_its_figure_lies_below_the_live_ones_interval() {
        let catalog = catalog(0);
        let worse = staged(&measured(0.18, 1_010.0));
        assert!(
            catalog
                .worse_than_live_reason(&worse)
                .is_some_and(|why| why.contains("0.1800") && why.contains("version 5"))
        );
        assert_eq!(catalog.held_back_reason(&worse), catalog.worse_than_live_reason(&worse));
        assert_eq!(catalog.held_back_reason(&staged(&measured(0.195, 990.0))), None, "within the interval");
        assert_eq!(catalog.held_back_reason(&catalog.models[&5]), None);
        let rolled_back_to = RegisteredModel { state: ModelState::Retired, ..worse.clone() };
        assert_eq!(catalog.worse_than_live_reason(&rolled_back_to), None, "a rollback goes anywhere");
        let only_tried = RegisteredModel { activate: false, ..worse.clone() };
        assert_eq!(catalog.held_back_reason(&only_tried), None, "nobody wants it live");
        assert!(catalog.worse_than_live_reason(&only_tried).is_some());
        assert_eq!(ClusterMetadata::default().held_back_reason(&worse), None, "nothing is live");
    }

    /// F4: versions went live without a word where there was nothing to compare.
    #[test]
    fn a_version_that_cannot_be_compared_goes_live_and_is_told_with_the_reason() {
        let settings = TrainSettings { holdout: 0.2, ..TrainSettings::default() };
        let other = RegisteredModel { settings, ..staged(&measured(0.1, 1_000.0)) };
        for (version, reason) in [(staged(&[]), "this one was not measured"), (other, "another share or split")] {
            assert_eq!(catalog(0).held_back_reason(&version), None);
            let told = catalog(0).compare_with_live(&version);
            assert!(matches!(&told, Some(QualityVerdict::Inconclusive(why)) if why.contains(reason)), "{told:?}");
        }
        // It says so still when it is live.
        let mut after = catalog(0);
        let live = RegisteredModel { state: ModelState::Live, parent: Some(5), ..staged(&[]) };
        after.live = Some(ModelActivation { version: 6, epoch: 2, previous: Some(5), auto_activate_above: 0 });
        assert!(matches!(after.compare_with_live(&live), Some(QualityVerdict::Inconclusive(_))));
    }

    #[test]
    fn a_version_that_does_not_beat_popular_items_waits_for_somebody_who_wants_it() {
        let beside = |ours: f64, users: f64| {
            let popularity = BASELINE_METRICS.into_iter().zip([users, 0.15, 0.01]);
            staged(&popularity.chain(measured(ours, 1_000.0)).collect::<Vec<_>>())
        };
        for catalog in [ClusterMetadata::default(), catalog(0)] {
            let why = catalog.held_back_reason(&beside(0.15, 400.0));
            assert!(why.is_some_and(|why| why.contains("0.1500") && why.contains("popular") && why.contains("400")));
        }
        assert_eq!(ClusterMetadata::default().held_back_reason(&beside(0.16, 400.0)), None);
        assert_eq!(ClusterMetadata::default().held_back_reason(&beside(0.1, 9.0)), None, "a few users prove nothing");
        assert_eq!(
            ClusterMetadata::default().worse_than_live_reason(&beside(0.1, 400.0)),
            None,
            "by hand it goes live"
        );
        let mut model = beside(0.16, 400.0);
        model.settings.algorithm.title = "a and b".into();
        model.metrics.insert(format!("a{STANDALONE_SUFFIX}"), 0.12);
        assert_eq!(
            model.describe_quality().as_deref(),
            Some("a and b: ndcg@20 0.1600; popularity 0.1500, a alone 0.1200")
        );
        assert_eq!(staged(&[]).describe_quality(), None);
    }

    #[test]
    fn a_version_never_replaces_a_newer_one_nor_what_was_chosen_by_hand_since() {
        let of = |version| model(version, ModelState::Staged, &[]);
        assert!(catalog(0).held_back_reason(&of(4)).is_some_and(|why| why.contains("version 5, which is newer")));
        assert!(catalog(8).held_back_reason(&of(8)).is_some_and(|why| why.contains("version 5 was made live by hand")));
        assert_eq!(catalog(8).held_back_reason(&of(9)), None, "trained since");
    }
}
