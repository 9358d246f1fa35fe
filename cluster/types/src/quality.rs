//! Compares a new model version with the live one and decides whether it may replace it.
//!
//! The metrics of two jobs are usually not comparable: when the catalog grows, every metric falls, however good the
//! model is. Each job therefore evaluates the live version next to its own model, on the events that arrived after the
//! live version was trained. The two jobs' own metrics decide only if there are too few such events.
//! See `docs/design/training.md#comparing-with-the-live-version`. [`promotion`] decides whether a measured loss counts.

pub mod baselines;
pub mod exposure;
pub mod headline;
pub mod imported_ranker;
pub mod imported_vectors;
pub mod left_out_users;
pub mod lists;
pub mod promotion;
pub mod replay;
pub mod scoring;
pub mod sequence;

use crate::collection::CollectionState;
use crate::metadata::{ModelState, RegisteredModel};
use crate::model_import::SEEN_HOLDOUT_METRIC;
use exposure::{ExposureBaseline, ExposureComparison};
use headline::QualityHeadline;

/// The metric by which versions are compared. Its 95 % interval is stored as `ndcg@20.low` and `ndcg@20.high`.
pub const COMPARISON_METRIC: &str = "ndcg@20";
/// The names of the metrics that make up a [`ModelComparison`], in the order of its first fields.
pub const LIVE_COMPARISON_METRICS: [&str; 5] = [
    "live_comparison.live_version",
    "live_comparison.users",
    "live_comparison.ndcg@20",
    "live_comparison.live_ndcg@20",
    "live_comparison.standard_error",
];

/// The names of the popularity baseline's metrics, on the same users as the model: their number, [`COMPARISON_METRIC`],
/// and the standard error of the difference.
pub const BASELINE_METRICS: [&str; 3] = ["popularity.users", "popularity.ndcg@20", "popularity.standard_error"];
/// The suffix of the metric that a component model reaches when it is used alone. It follows the name of the
/// component's algorithm.
pub const STANDALONE_SUFFIX: &str = ".standalone.ndcg@20";
/// The number of items whose similar items were measured, the agreement of those lists with the held-out likes, and that
/// of item-kNN.
pub const SIMILARITY_METRICS: [&str; 3] = ["similar.items", "similar.agreement", "similar.item_knn_agreement"];

/// The time from which a split by time held out all events, in Unix milliseconds.
pub const HOLDOUT_START_METRIC: &str = "holdout.start_ms";

/// The names of a learned ranker's metrics: 1 if it is enabled, its number of trees, its gain in [`COMPARISON_METRIC`]
/// over fixed weights, and that gain's standard error.
pub const RANKER_METRICS: [&str; 4] = ["ranker.enabled", "ranker.trees", "ranker.gain", "ranker.gain.standard_error"];
/// The names of two more ranker metrics: the number of shown lists among its training examples, and the
/// position bias with which it weighted likes.
pub const LOGGED_EXAMPLE_METRICS: [&str; 2] = ["ranker.stored_recommendations", "ranker.position_bias"];

/// The minimum number of users for a comparison to count.
pub const MIN_COMPARED_USERS: f64 = 30.0;
/// A version or an item has proved worse once it is behind by more than this many standard errors.
pub const SIGNIFICANCE_STANDARD_ERRORS: f64 = 2.0;
/// Two jobs' own metrics are comparable only if their numbers of positives differ by at most this fraction.
const MAX_POSITIVES_DRIFT: f64 = 0.05;

/// A paired comparison of a new version with the version that was live during its training, on events that the live
/// version had not seen.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ModelComparison {
    /// The version that was live.
    pub version: u64,
    /// The number of evaluated users who have such events.
    pub users: f64,
    /// The new version's mean [`COMPARISON_METRIC`] over those users.
    pub candidate_ndcg: f64,
    /// The live version's mean over the same users.
    pub baseline_ndcg: f64,
    /// Standard error of the difference.
    pub standard_error: f64,
    /// The correction for what those users were shown.
    pub exposure: ExposureComparison,
}

/// The result of comparing a new version with the live one. Each variant holds an explanation for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QualityVerdict {
    /// The new version is worse and is held back.
    Worse(String),
    /// The new version is at least as good, within the uncertainty.
    NotWorse(String),
    /// The versions cannot be compared. The new one may go live.
    Inconclusive(String),
}

impl QualityVerdict {
    /// Returns the explanation.
    pub fn into_text(self) -> String {
        match self {
            QualityVerdict::Worse(text) | QualityVerdict::NotWorse(text) | QualityVerdict::Inconclusive(text) => text,
        }
    }
}

impl ModelComparison {
    fn is_worse(&self) -> bool {
        let has_lower_ndcg =
            self.baseline_ndcg - self.candidate_ndcg > SIGNIFICANCE_STANDARD_ERRORS * self.standard_error;
        let is_explained =
            self.exposure.explains_loss(ExposureBaseline::LiveVersion, self.candidate_ndcg, self.baseline_ndcg)
                || self.exposure.is_tie_at_chance();
        (has_lower_ndcg && !is_explained) || self.exposure.is_worse()
    }

    fn verdict(&self) -> QualityVerdict {
        let ModelComparison { version, users, candidate_ndcg, baseline_ndcg, standard_error, exposure } = self;
        let margin = SIGNIFICANCE_STANDARD_ERRORS * standard_error;
        // Only the difference is stated. On these few events, both versions have other figures than in their reports.
        let difference = (candidate_ndcg - baseline_ndcg).abs();
        let direction = if candidate_ndcg < baseline_ndcg { "below" } else { "above" };
        let mut text = format!(
            "its {COMPARISON_METRIC} is {difference:.4} {direction} that of version {version} \
             (margin +-{margin:.4}), measured on the events of {users} users since version {version} was trained"
        );
        if exposure.recommended_share >= 0.01 {
            text += &format!(
                ", which favour that version because {:.0} % came from Docent's lists",
                100.0 * exposure.recommended_share
            );
        }
        if let Some(order) = exposure.describe_order(&format!("version {version}")) {
            text += &format!("; {order}");
        }
        if self.is_worse() { QualityVerdict::Worse(text) } else { QualityVerdict::NotWorse(text) }
    }
}

impl RegisteredModel {
    /// Returns true if the version was trained without any likes, from the items' metadata alone.
    pub fn is_content_only(&self) -> bool {
        self.metric("positives") == Some(0.0)
    }

    /// Returns [`COMPARISON_METRIC`] and its 95 % interval, or `None` if nothing was held out.
    pub fn ndcg_with_interval(&self) -> Option<(f64, [f64; 2])> {
        let low = self.metric(&format!("{COMPARISON_METRIC}.low"))?;
        let high = self.metric(&format!("{COMPARISON_METRIC}.high"))?;
        Some((self.metric(COMPARISON_METRIC)?, [low, high]))
    }

    /// Returns the paired comparison with the version that was live during training. It is `None` if no version was
    /// live or too few users had new events.
    pub fn live_comparison(&self) -> Option<ModelComparison> {
        let [version, users, candidate_ndcg, baseline_ndcg, standard_error] =
            LIVE_COMPARISON_METRICS.map(|name| self.metric(name));
        let comparison = ModelComparison {
            version: version? as u64,
            users: users?,
            candidate_ndcg: candidate_ndcg?,
            baseline_ndcg: baseline_ndcg?,
            standard_error: standard_error?,
            exposure: ExposureComparison::from_metrics(&self.metrics, ExposureBaseline::LiveVersion),
        };
        (comparison.users >= MIN_COMPARED_USERS).then_some(comparison)
    }

    /// Returns the figure by which the version is presented, or `None` if nothing was held out.
    pub fn headline(&self) -> Option<QualityHeadline> {
        QualityHeadline::from_metrics(&self.metrics, self.is_incremental())
    }

    /// Describes the version by its headline, the headline's warnings and what the model consists of, separated by
    /// semicolons. Returns `None` if nothing was held out.
    pub fn describe_quality(&self) -> Option<String> {
        let title = &self.settings.algorithm.title;
        if self.is_content_only() && self.settings.imports.vectors.is_none() {
            return Some(format!("{title}: there were no likes, so it ranks by content; train again once there are"));
        }
        let headline = self.headline()?;
        let mut notes = vec![headline.to_string()];
        notes.extend(headline.warnings);
        let parts: Vec<String> = replay::PARTS
            .iter()
            .filter_map(|part| Some(format!("{} {:.4}", part.description, self.metric(part.metric)?)))
            .collect();
        if !parts.is_empty() {
            notes.push(format!("by kind of request: {}", parts.join(", ")));
        }
        notes.push(format!("algorithm: {title}"));
        notes.extend(imported_ranker::describe(&self.metrics).or_else(|| self.describe_ranker()));
        notes.extend(self.choices().sequence_model.and_then(|status| sequence::describe(&self.metrics, status)));
        if self.choices().selection.is_some_and(|selection| selection.reuse_count > 0) {
            notes.push("an earlier job chose whether trees and a sequence model help".to_owned());
        }
        notes.extend(scoring::describe(&self.metrics, self.choices()));
        Some(notes.join("; "))
    }

    /// Names the parent of an incremental version, and says what its metrics cover.
    fn describe_increment(&self) -> Option<String> {
        let parent = self.settings.algorithm.warm_from().filter(|_| self.is_incremental())?;
        let mut text = format!("continued from version {parent}");
        if let Some(users) = self.evaluated_users() {
            text += &format!(
                "; its metrics cover only the likes since that version, of {users} of the users, and cannot be \
                 compared with those of a full run"
            );
        }
        Some(text)
    }

    /// Explains whether the version's learned ranker is enabled and why. Returns `None` if its algorithm has no
    /// ranker.
    fn describe_ranker(&self) -> Option<String> {
        let [is_on, trees, gain, error] = RANKER_METRICS.map(|name| self.metric(name));
        let gain = format!("{:+.4} ±{:.4} over the best fixed weights", gain?, SIGNIFICANCE_STANDARD_ERRORS * error?);
        let logged = match LOGGED_EXAMPLE_METRICS.map(|name| self.metric(name)) {
            [Some(count @ 1.0..), Some(bias)] => {
                format!("; it read {count} shown lists, position bias {bias:.2}")
            }
            _ => String::new(),
        };
        if is_on? > 0.0 {
            Some(format!("the learned ranker is on, with {} trees: {gain}{logged}", trees?))
        } else {
            Some(format!("the learned ranker is off, because it did not clearly help: {gain}{logged}"))
        }
    }

    /// Returns a reason to hold the version back if it does not beat the simple baselines, and `None` if it does
    /// or if too few users were evaluated.
    pub fn below_baseline_reason(&self) -> Option<String> {
        let exposure = self.holdout_exposure();
        if exposure.is_worse() {
            return exposure.describe_order("the most popular items");
        }
        if self.choices().do_ratings_outweigh_likes() {
            return None;
        }
        let headline = QualityHeadline::for_activation(&self.metrics, self.is_incremental());
        if let Some(headline) = headline.filter(|headline| headline.is_replayed) {
            return replay::held_back_reason(&headline, &exposure);
        }
        let users = self.evaluated_users()?;
        let popularity = self.metric(BASELINE_METRICS[1])?;
        let (ndcg, _) = self.ndcg_with_interval()?;
        // An incremental version is measured on so few likes that it must lose by a significant margin.
        let standard_error = if self.is_incremental() { self.metric(BASELINE_METRICS[2])? } else { 0.0 };
        let is_below = ndcg + SIGNIFICANCE_STANDARD_ERRORS * standard_error <= popularity
            && !exposure.explains_loss(ExposureBaseline::Popularity, ndcg, popularity);
        // If neither finds any of those few likes, nothing is known.
        let has_evidence = users >= MIN_COMPARED_USERS && (popularity > 0.0 || !self.is_incremental());
        (has_evidence && is_below).then(|| {
            format!(
                "its {COMPARISON_METRIC} of {ndcg:.4} does not beat that of the most popular items, {popularity:.4}, \
                measured on {users} users with held-out interactions"
            )
        })
    }

    fn holdout_exposure(&self) -> ExposureComparison {
        ExposureComparison::from_metrics(&self.metrics, ExposureBaseline::Popularity)
    }

    fn metric(&self, name: &str) -> Option<f64> {
        self.metrics.get(name).copied()
    }

    fn evaluated_users(&self) -> Option<f64> {
        self.metric(BASELINE_METRICS[0])
    }

    fn positives(&self) -> f64 {
        self.metric("positives").unwrap_or(0.0)
    }
}

impl CollectionState {
    /// Returns the reason why a version is not activated automatically, if there is one: it fails the gate, or it would
    /// undo a rollback.
    pub fn held_back_reason(&self, model: &RegisteredModel) -> Option<String> {
        self.failed_gate_reason(model).or_else(|| self.rollback_hold_reason(model))
    }

    /// Returns the reason why a version fails the gate, if it does: a newer version is live, an operator has chosen a
    /// version since, it would undo an import, or it loses to popularity or to the live version.
    pub fn failed_gate_reason(&self, model: &RegisteredModel) -> Option<String> {
        if !model.activate || !has_never_been_live(model) {
            return None;
        }
        let Some(live) = self.live else { return self.baseline_reason(model) };
        if live.version > model.version {
            return Some(format!("the newer version {} is already live", live.version));
        }
        if live.auto_activate_above >= model.version {
            if let Some(target) = self.requested_rollback_target() {
                return Some(format!("a rollback to version {target} was requested after this one was trained"));
            }
            return Some(format!("version {} was activated manually after this one was trained", live.version));
        }
        if let Some(reason) = self.undone_import_reason(model) {
            return Some(reason);
        }
        // An expired chain may hold the data of erased users, so even a worse model replaces it.
        if self.ends_expired_chain(model) {
            return self.baseline_reason(model);
        }
        self.baseline_reason(model).or_else(|| self.worse_than_live_reason(model))
    }

    fn baseline_reason(&self, model: &RegisteredModel) -> Option<String> {
        model.below_baseline_reason().filter(|_| !promotion::may_lose_to_baseline(model, self.live_model()))
    }

    /// Returns the explanation if the version is worse than the live one, and `None` if it is not or they cannot be
    /// compared.
    /// Previously live versions are exempt, so a rollback is always possible.
    pub fn worse_than_live_reason(&self, model: &RegisteredModel) -> Option<String> {
        if self.live.is_some_and(|live| live.previous == Some(model.version)) {
            return None;
        }
        match self.compare_with_live(model).filter(|_| has_never_been_live(model))? {
            QualityVerdict::Worse(text) => Some(text),
            QualityVerdict::NotWorse(_) | QualityVerdict::Inconclusive(_) => None,
        }
    }

    /// Describes how the version compares with its baseline and with the version that was live.
    pub fn describe_comparison(&self, model: &RegisteredModel) -> Option<String> {
        let descriptions = [
            model.describe_quality(),
            self.describe_goal(model),
            left_out_users::describe(&model.metrics),
            model.describe_increment(),
            imported_vectors::describe(&model.metrics),
            self.compare_with_live(model).map(QualityVerdict::into_text),
            self.describe_ancillary_items(model),
        ];
        descriptions.into_iter().flatten().reduce(|first, second| format!("{first}; {second}"))
    }

    /// Compares a version that has never been live with the live version, and any other version with its parent.
    /// Returns `None` if there is no version to compare with.
    pub fn compare_with_live(&self, model: &RegisteredModel) -> Option<QualityVerdict> {
        let parent = model.parent.and_then(|parent| self.models.get(&parent));
        let baseline = if has_never_been_live(model) { self.live_model() } else { parent };
        let baseline = baseline.filter(|baseline| baseline.version != model.version)?;

        // A version that lost its paired comparison remains worse, even if another version has gone live since.
        let measured = match model.live_comparison() {
            Some(paired) if paired.version == baseline.version || paired.is_worse() => paired.verdict(),
            _ => compare_by_own_metrics(model, baseline),
        };
        Some(promotion::review(model, baseline, measured))
    }
}

/// Compares two versions by the metrics from their own jobs, if those jobs had nearly the same data and
/// holdout.
fn compare_by_own_metrics(model: &RegisteredModel, baseline: &RegisteredModel) -> QualityVerdict {
    let version = baseline.version;
    let inconclusive =
        |reason: &str| QualityVerdict::Inconclusive(format!("not compared with version {version}: {reason}"));
    if model.is_content_only() && baseline.positives() > 0.0 {
        return QualityVerdict::Worse(format!("it was trained without any likes, unlike version {version}"));
    }
    if baseline.metrics.contains_key(SEEN_HOLDOUT_METRIC) {
        return inconclusive("that version was imported, and may have been trained on its held-out events");
    }
    if model.is_incremental() || baseline.is_incremental() {
        return inconclusive(&format!(
            "fewer than {MIN_COMPARED_USERS} users have held-out events that are newer than that version"
        ));
    }
    let Some((ndcg, _)) = model.ndcg_with_interval() else {
        return inconclusive("this version was not evaluated, because it had no held-out data");
    };
    let Some((baseline_ndcg, [low, high])) = baseline.ndcg_with_interval() else {
        return inconclusive("that version was not evaluated, because it had no held-out data");
    };
    if model.settings.holdout != baseline.settings.holdout || model.settings.split != baseline.settings.split {
        return inconclusive("the two versions have different holdout or split settings");
    }
    if model.product_attribute != baseline.product_attribute {
        return inconclusive("the two versions were trained with a different product_attribute");
    }

    let positives = model.positives();
    let baseline_positives = baseline.positives();
    if (positives - baseline_positives).abs() > MAX_POSITIVES_DRIFT * baseline_positives {
        return inconclusive(&format!(
            "the data changed from {baseline_positives} to {positives} positives, and fewer than \
             {MIN_COMPARED_USERS} users have held-out events that are newer than that version"
        ));
    }

    // A job that held out entire users evaluated a model that was trained on less data than the published one.
    let user_ratio = match (model.evaluated_users(), baseline.evaluated_users()) {
        (Some(users), Some(baseline_users)) => (users / baseline_users).min(1.0),
        _ => 1.0,
    };
    if (low * user_ratio..low).contains(&ndcg) {
        return inconclusive("this version was evaluated on fewer users, which may explain its lower score");
    }

    if ndcg < low && model.holdout_exposure().explains_loss(ExposureBaseline::LiveVersion, ndcg, baseline_ndcg) {
        return inconclusive("held-out likes came from shown lists, which may explain this version's lower score");
    }

    let baseline_text =
        format!("that of live version {version}, {baseline_ndcg:.4} ({low:.4} to {high:.4}), on items new to the user");
    if ndcg < low {
        QualityVerdict::Worse(format!("its {COMPARISON_METRIC} of {ndcg:.4} is below {baseline_text}"))
    } else {
        QualityVerdict::NotWorse(format!("its {COMPARISON_METRIC} of {ndcg:.4} is no worse than {baseline_text}"))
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
            requested_algorithm: None,
            schema_revision: 0,
            anonymity_threshold: 1,
            product_attribute: None,
            full_run_ms: 0,
            is_scheduled: false,
            text_encoder: None,
            snapshot_positions: Vec::new(),
            parts: Vec::new(),
            global: part,
            metrics: BTreeMap::from_iter(figures.iter().map(|(name, value)| ((*name).to_owned(), *value))).into(),
            parent: None,
            created_ms: 0,
            staged: Default::default(),
            activate: true,
            error: None,
        }
    }

    pub(super) fn measured(value: f64, positives: f64) -> [(&'static str, f64); 4] {
        [
            (COMPARISON_METRIC, value),
            ("ndcg@20.low", value - 0.01),
            ("ndcg@20.high", value + 0.01),
            ("positives", positives),
        ]
    }

    #[test]
    fn an_incremental_version_is_judged_only_by_significant_differences_on_new_likes() {
        let incremental = |popularity: f64| {
            let mut version = staged(&measured(0.1, 1_000.0));
            version.metrics.extend(BASELINE_METRICS.into_iter().map(str::to_owned).zip([40.0, popularity, 0.02]));
            version.settings.algorithm.values.insert("incremental".into(), crate::training::SettingValue::Flag(true));
            version.settings.algorithm.set_warm_from(5);
            version
        };
        assert_eq!(incremental(0.13).below_baseline_reason(), None);
        assert!(incremental(0.15).below_baseline_reason().is_some());

        let full = model(5, ModelState::Live, &measured(0.3, 1_000.0));
        assert!(matches!(compare_by_own_metrics(&incremental(0.0), &full), QualityVerdict::Inconclusive(_)));
        assert!(matches!(compare_by_own_metrics(&full, &incremental(0.0)), QualityVerdict::Inconclusive(_)));
        let description = incremental(0.0).describe_increment().unwrap();
        assert!(description.starts_with("continued from version 5; its metrics cover only"), "{description}");
    }

    /// Returns the metrics of a paired comparison in which version 5 reaches 0.2, with a standard error of 0.01.
    pub(super) fn beside(value: f64, users: f64) -> Vec<(&'static str, f64)> {
        LIVE_COMPARISON_METRICS.into_iter().zip([5.0, users, value, 0.2, 0.01]).collect()
    }

    /// Returns metadata in which version 5 is live, with an NDCG of 0.2 on 1,000 positives. Only versions above
    /// `settled` are activated automatically.
    pub(super) fn catalog(settled: u64) -> CollectionState {
        CollectionState {
            models: BTreeMap::from([(5, model(5, ModelState::Live, &measured(0.2, 1_000.0)))]),
            live: Some(ModelActivation { version: 5, epoch: 1, previous: None, auto_activate_above: settled }),
            ..CollectionState::default()
        }
    }

    pub(super) fn staged(figures: &[(&str, f64)]) -> RegisteredModel {
        model(6, ModelState::Staged, figures)
    }

    #[test]
    fn a_figure_that_may_have_leaked_holds_no_later_version_back() {
        let honest = staged(&measured(0.1, 1_000.0));
        let mut collection = catalog(0);
        assert!(collection.held_back_reason(&honest).is_some());
        collection.models.get_mut(&5).unwrap().metrics.extend([(SEEN_HOLDOUT_METRIC.to_owned(), 1.0)]);
        assert_eq!(collection.held_back_reason(&honest), None);
    }

    /// Metrics fall as a catalog grows. Without the paired comparison, a first model that was trained on 100 items
    /// would therefore stay live forever.
    #[test]
    fn a_model_of_a_grown_catalog_goes_live_although_its_own_metric_is_lower() {
        let grown = |figures: Vec<(&'static str, f64)>| staged(&[&measured(0.07, 30_000.0)[..], &figures].concat());
        let better = grown(beside(0.21, 400.0));
        assert_eq!(catalog(0).held_back_reason(&better), None);
        assert!(
            matches!(catalog(0).compare_with_live(&better), Some(QualityVerdict::NotWorse(reason)) if reason.contains("400 users"))
        );
        let unknown = catalog(0).compare_with_live(&grown(beside(0.0, 3.0)));
        assert!(
            matches!(unknown, Some(QualityVerdict::Inconclusive(reason)) if reason.contains("from 1000 to 30000 positives"))
        );
        assert!(
            catalog(0)
                .held_back_reason(&grown(beside(0.17, 400.0)))
                .is_some_and(|reason| reason.contains("is 0.0300 below that of version 5"))
        );
    }

    #[test]
    fn on_the_same_data_a_version_is_worse_where_its_figure_lies_below_the_live_ones_interval() {
        let catalog = catalog(0);
        let worse = staged(&measured(0.18, 1_010.0));
        assert!(
            catalog
                .worse_than_live_reason(&worse)
                .is_some_and(|reason| reason.contains("0.1800") && reason.contains("version 5"))
        );
        assert_eq!(catalog.held_back_reason(&worse), catalog.worse_than_live_reason(&worse));
        assert_eq!(
            catalog.held_back_reason(&staged(&measured(0.195, 990.0))),
            None,
            "a version within the live version's confidence interval should not be held back"
        );
        assert_eq!(catalog.held_back_reason(&catalog.models[&5]), None);
        let rolled_back_to = RegisteredModel { state: ModelState::Retired, ..worse.clone() };
        assert_eq!(
            catalog.worse_than_live_reason(&rolled_back_to),
            None,
            "a rollback should never be rejected for its quality"
        );
        let only_tried = RegisteredModel { activate: false, ..worse.clone() };
        assert_eq!(
            catalog.held_back_reason(&only_tried),
            None,
            "a version whose job did not request activation should not count as held back"
        );
        assert!(catalog.worse_than_live_reason(&only_tried).is_some());
        assert_eq!(
            CollectionState::default().held_back_reason(&worse),
            None,
            "a version should not be held back when no version is live"
        );
    }

    /// An operator must be able to see that a version went live without a comparison, and why.
    #[test]
    fn a_version_that_cannot_be_compared_goes_live_and_is_told_with_the_reason() {
        let settings = TrainSettings { holdout: 0.2, ..TrainSettings::default() };
        let other = RegisteredModel { settings, ..staged(&measured(0.1, 1_000.0)) };
        let regrouped = RegisteredModel { product_attribute: Some("style".into()), ..staged(&measured(0.1, 1_000.0)) };
        for (version, expected) in [
            (staged(&[]), "this version was not evaluated"),
            (other, "different holdout or split"),
            (regrouped, "different product_attribute"),
        ] {
            assert_eq!(catalog(0).held_back_reason(&version), None);
            let verdict = catalog(0).compare_with_live(&version);
            assert!(
                matches!(&verdict, Some(QualityVerdict::Inconclusive(reason)) if reason.contains(expected)),
                "{verdict:?}"
            );
        }
        // The verdict remains available after the version has gone live.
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
        for catalog in [CollectionState::default(), catalog(0)] {
            let reason = catalog.held_back_reason(&beside(0.15, 400.0));
            assert!(reason.is_some_and(|reason| reason.contains("0.1500")
                && reason.contains("popular")
                && reason.contains("400")));
        }
        assert_eq!(CollectionState::default().held_back_reason(&beside(0.16, 400.0)), None);
        assert_eq!(
            CollectionState::default().held_back_reason(&beside(0.1, 9.0)),
            None,
            "a version should not be held back when too few users were evaluated"
        );
        assert_eq!(
            CollectionState::default().worse_than_live_reason(&beside(0.1, 400.0)),
            None,
            "manual activation should still be allowed"
        );
        let mut model = beside(0.16, 400.0);
        model.settings.algorithm.title = "a and b".into();
        let description = model.describe_quality().unwrap();
        assert!(description.starts_with("NDCG@20 is 0.1600, not clearly different from the most popular items"));
        assert!(description.ends_with("; algorithm: a and b"), "{description}");
        assert_eq!(staged(&[]).describe_quality(), None);
    }

    #[test]
    fn a_version_never_replaces_a_newer_one_nor_what_was_chosen_by_hand_since() {
        let of = |version| model(version, ModelState::Staged, &[]);
        assert!(catalog(0).held_back_reason(&of(4)).is_some_and(|reason| reason.contains("the newer version 5")));
        assert!(
            catalog(8)
                .held_back_reason(&of(8))
                .is_some_and(|reason| reason.contains("version 5 was activated manually"))
        );
        assert_eq!(
            catalog(8).held_back_reason(&of(9)),
            None,
            "a version trained after the manual activation should not be held back"
        );
    }
}
