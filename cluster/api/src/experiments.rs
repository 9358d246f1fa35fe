//! Experiments: their definitions, their results and their verdicts.

use crate::experiment_plans::{PLANNED_LIFTS, describe_durations, estimate_durations};
use crate::{external_schemas, list};
use docent_types::collection::CollectionState;
use docent_types::experiment::currencies::ExperimentCurrencies;
use docent_types::experiment::results::{
    self, ArmResult, DifferenceEstimate, ExperimentCounts, ExperimentResults, ExperimentVerdict,
};
use docent_types::experiment::{
    ArmDefinition, ArmModel, AttributionRules, CONTROL_ARM, DEFAULT_ATTRIBUTION_WINDOW_HOURS, DEFAULT_REFUND_TYPES,
    ExperimentDefinition, ExperimentMetric, ExperimentState, invalid_attribution_window,
};
use docent_types::goal::DeclaredGoal;
use docent_types::query::parse_window_hours;
use docent_types::results::REVENUE_SCALE;
use docent_types::statistics::{self, MeanComparison, Verdict};
use docent_types::{Error, Result};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Body of `POST /v1/experiments`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({
    "name": "new-model",
    "arms": [{"name": "control", "weight": 9}, {"name": "challenger", "version": 4}],
    "metric": "purchases",
    "guardrail": "revenue"
})))]
pub struct StartExperimentRequest {
    /// Name: 1 to 64 characters from `a-z`, `0-9`, `-` and `_`.
    pub name: String,
    /// If set, only requests that name this scenario take part. Default: all requests.
    pub scenario: Option<String>,
    /// The control, followed by the arms that are compared with it.
    #[serde(deserialize_with = "list::bounded")]
    pub arms: Vec<ArmRequest>,
    /// Metric that decides the verdict. Default: `clicks`. If the arms differ in `list`, it is `total_revenue`, or
    /// `goal` for a site that has one and no purchases.
    #[schema(value_type = Option<external_schemas::ExperimentMetric>)]
    pub metric: Option<ExperimentMetric>,
    /// Time after a click within which a purchase of that item counts: `1h` to `90d`. Default: `7d`.
    pub attribution_window: Option<String>,
    /// An arm that is clearly below the control on this metric is stopped. Default: none.
    #[schema(value_type = Option<external_schemas::ExperimentMetric>)]
    pub guardrail: Option<ExperimentMetric>,
    /// Event types that are purchases, with the price as their `value`. Default: those of the schema.
    #[serde(default, deserialize_with = "list::optional")]
    pub purchase_types: Option<Vec<String>>,
    /// Event types that take a purchase back. Default: `cancel`, `refund`, `return`.
    #[serde(default, deserialize_with = "list::optional")]
    pub refund_types: Option<Vec<String>>,
    /// Also count the events of publishable keys and user tokens, which anybody can forge. Default: false.
    pub trust_browsers: Option<bool>,
}

/// What the users of one arm get. With only a name, they get what they would get without the experiment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ArmRequest {
    /// Name: 1 to 64 characters from `a-z`, `0-9`, `-` and `_`.
    pub name: String,
    /// The arm gets this part of the sum of all weights. Default: 1.
    pub weight: Option<u32>,
    /// Scenario that replaces the experiment's. If the experiment has none, it is added to that of each request.
    pub scenario: Option<String>,
    /// Model version that serves the arm. Default: whichever is live.
    pub version: Option<u64>,
    /// Instead of `version`: a training schedule, whose newest good version serves the arm.
    pub schedule: Option<String>,
}

impl StartExperimentRequest {
    /// Fills in the defaults, some of which come from the schema and the scenarios, and validates the result.
    /// `can_count_goal` is false until an upgrade is finalized.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Conflict` for the metric `goal` without a goal.
    pub fn into_definition(self, collection: &CollectionState, can_count_goal: bool) -> Result<ExperimentDefinition> {
        let mut arms = Vec::with_capacity(self.arms.len());
        for (index, ArmRequest { name, weight, scenario, version, schedule }) in self.arms.into_iter().enumerate() {
            let model = match (version, schedule) {
                (None, None) => ArmModel::Live,
                (Some(version), None) => ArmModel::Version(version),
                (None, Some(schedule)) => ArmModel::Schedule(schedule),
                (Some(_), Some(_)) => {
                    let field = format!("arms[{index}].schedule");
                    return Err(Error::invalid(field, "an arm has either a version or a schedule, not both"));
                }
            };
            arms.push(ArmDefinition { name, weight: weight.unwrap_or(1), scenario, model });
        }
        let window_hours = match &self.attribution_window {
            Some(text) => parse_window_hours(text).map_err(|_| invalid_attribution_window())?,
            None => DEFAULT_ATTRIBUTION_WINDOW_HOURS,
        };
        let goal = collection.schema.counted_goal().filter(|_| can_count_goal);
        let mut definition = ExperimentDefinition {
            name: self.name,
            scenario: self.scenario,
            arms,
            metric: self.metric.unwrap_or_default(),
            guardrail: self.guardrail,
            attribution: AttributionRules {
                window_hours,
                purchase_types: self.purchase_types.unwrap_or_else(|| collection.schema.purchase_types()),
                refund_types: self.refund_types.unwrap_or_else(|| DEFAULT_REFUND_TYPES.map(str::to_owned).into()),
                trust_browsers: self.trust_browsers.unwrap_or_default(),
                goal_type: goal.map(|goal| goal.event_type.to_owned()),
                is_goal_value: goal.is_some_and(|goal| goal.is_value),
            },
        };
        definition.validate()?;

        let list_kinds = collection.arm_list_kinds(&definition);
        let varies_list = list_kinds.iter().any(|kind| *kind != list_kinds[CONTROL_ARM]);
        let has_arm_without_row = collection.has_arm_without_row(&definition);
        let aims_at_goal = goal.is_some() && !collection.has_recent_purchases();
        let site_metric = if aims_at_goal { ExperimentMetric::Goal } else { ExperimentMetric::TotalRevenue };
        if self.metric.is_none() && (varies_list || has_arm_without_row) {
            definition.metric = site_metric;
        }
        for (field, metric) in [("metric", self.metric), ("guardrail", self.guardrail)] {
            if metric == Some(ExperimentMetric::Goal) && goal.is_none() {
                let message = "the metric goal needs a goal in the schema that is no purchase, and a finalized upgrade";
                return Err(Error::new(docent_types::ErrorKind::Conflict, message).with_field_prefix(field));
            }
            if has_arm_without_row && metric.is_some_and(|metric| !metric.needs_no_row()) {
                let message =
                    format!("an arm without a row gets no clicks, so the {field} must be {}", site_metric.name());
                return Err(Error::invalid(field, message));
            }
        }
        Ok(definition)
    }
}

/// All experiments.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListExperimentsResponse {
    /// Experiments without their history, newest first.
    pub experiments: Vec<Experiment>,
}

/// An experiment with its results.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Experiment {
    /// Name of the experiment.
    pub name: String,
    /// The scenario to whose requests the experiment is limited.
    pub scenario: Option<String>,
    #[schema(value_type = external_schemas::ExperimentMetric)]
    pub metric: ExperimentMetric,
    /// Time after a click within which a purchase of that item counts, such as `7d`.
    pub attribution_window: String,
    /// An arm that is clearly below the control on this metric is stopped.
    #[schema(value_type = Option<external_schemas::ExperimentMetric>)]
    pub guardrail: Option<ExperimentMetric>,
    /// Event types that are purchases.
    pub purchase_types: Vec<String>,
    /// Event types that take a purchase back.
    pub refund_types: Vec<String>,
    /// Whether the events of publishable keys and user tokens count.
    #[serde(default)]
    pub trust_browsers: bool,
    pub state: ExperimentPhase,
    /// Start, in milliseconds since 1970.
    pub started_ms: i64,
    /// End, in milliseconds since 1970.
    pub ended_ms: Option<i64>,
    /// Why the experiment ended.
    pub end_reason: Option<String>,
    /// Name of the arm that was given to all users.
    pub rolled_out_arm: Option<String>,
    /// The figures include every event that was acknowledged before this time. Null if nothing was counted yet.
    pub counted_at_ms: Option<i64>,
    /// True if the figures were counted after the end. They never change again.
    pub is_final: bool,
    /// The currency of the revenue. It is null if the sales state none, or if it is not comparable.
    pub currency: Option<String>,
    /// False if the sales have several currencies that the schema's exchange rates do not convert. Revenue then decides
    /// nothing, and is 0 everywhere but in the arms' `by_currency`.
    pub is_revenue_comparable: bool,
    /// What the metric `goal` counts, such as `subscribe`. It is null unless the schema had a goal at the start.
    pub goal: Option<String>,
    /// The metrics that a report for people should show. They leave out purchases and revenue while there are none.
    #[serde(default)]
    #[schema(value_type = Vec<external_schemas::ExperimentMetric>)]
    pub shown_metrics: Vec<ExperimentMetric>,
    pub verdict: ExperimentConclusion,
    pub sample_ratio: SampleRatio,
    /// The control, followed by the other arms.
    pub arms: Vec<ExperimentArm>,
    /// Differences from the control over time, oldest first. The last entry has the current figures.
    pub history: Vec<ExperimentHistoryPoint>,
    /// What a reader of the figures should know.
    pub warnings: Vec<String>,
}

/// Whether an experiment is serving users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExperimentPhase {
    Running,
    Ended,
}

/// What can be said about an experiment on its `metric`. It may be read at any time and any number of times.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ExperimentConclusion {
    pub outcome: ExperimentOutcome,
    /// Name of the winning arm, which may be the control.
    pub winner: Option<String>,
    /// The verdict in words.
    pub message: String,
}

/// Kind of verdict. `invalid`: the arms do not have their planned shares of the users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExperimentOutcome {
    Undecided,
    Winner,
    Invalid,
}

/// Test of whether the arms have their planned shares of the users.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SampleRatio {
    /// True if `p_value` is below 0.001.
    pub is_mismatch: bool,
    /// A p-value that is valid at every look.
    pub p_value: f64,
}

/// An arm with its results.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ExperimentArm {
    /// Name of the arm.
    pub name: String,
    /// Weight of the arm.
    pub weight: u32,
    /// Planned share of the users, 0 to 1.
    pub share: f64,
    /// The arm's scenario.
    pub scenario: Option<String>,
    /// The arm's fixed model version.
    pub version: Option<u64>,
    /// The training schedule that the arm follows.
    pub schedule: Option<String>,
    /// The version that serves the arm now. Null if none does.
    pub serving_version: Option<u64>,
    /// Time of the counts on which the guardrail stopped the arm. Its figures are those of that time.
    pub stopped_ms: Option<i64>,
    /// Number of users for whom a list was requested, even if it was empty.
    pub users: u64,
    pub clicks: ArmMetric,
    pub purchases: ArmMetric,
    pub revenue: ArmMetric,
    pub total_revenue: ArmMetric,
    /// It is null in an experiment without a goal.
    pub goal: Option<ArmMetric>,
    /// Changes with everything that a roll-out of the arm would copy, activate or replace. Send it as `if_fingerprint`.
    #[serde(default)]
    pub fingerprint: String,
    /// Those of the arm's and the experiment's scenarios that were edited after the end. Empty after a roll-out.
    #[serde(default)]
    pub untested_scenarios: Vec<String>,
    /// The totals of revenue as they were paid. It is empty if all sales have the experiment's `currency`.
    #[serde(default)]
    pub by_currency: Vec<ArmRevenue>,
}

/// An arm's revenue in one currency.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ArmRevenue {
    /// It is null for the purchases that state none.
    pub currency: Option<String>,
    /// The value of the purchases of clicked items, less refunds.
    pub revenue: f64,
    /// The value of all purchases since the enrollment, less refunds.
    pub total_revenue: f64,
}

/// One metric of one arm.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ArmMetric {
    /// Sum over the arm's users.
    pub total: f64,
    /// Mean over the arm's users, including those who did nothing. Outliers are capped here and in `comparison`.
    pub per_user: f64,
    /// Null for the control.
    pub comparison: Option<ArmComparison>,
}

/// Comparison of an arm with the control. An interval is null while there are too few users or no variation.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ArmComparison {
    /// The arm's mean per user minus the control's, adjusted for what each user did in the 90 days before they joined.
    pub difference: f64,
    /// 95 % interval of `difference`, valid however often it is read, and for all arms together.
    pub interval: Option<ConfidenceInterval>,
    /// 95 % interval of `difference`, valid only for one arm at one time that was chosen in advance.
    pub fixed_interval: Option<ConfidenceInterval>,
    /// `difference` as a fraction of the control's mean. Null unless that is positive.
    pub lift: Option<f64>,
    /// Like `interval`, for `lift`.
    pub lift_interval: Option<ConfidenceInterval>,
    pub direction: DifferenceDirection,
}

/// The ends of a confidence interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ConfidenceInterval {
    /// Lower end.
    pub low: f64,
    /// Upper end.
    pub high: f64,
}

/// The side of 0 on which the whole `interval` lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DifferenceDirection {
    Higher,
    Lower,
    Undecided,
}

/// The differences from the control at one time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ExperimentHistoryPoint {
    /// Time of the count, in milliseconds since 1970.
    pub counted_at_ms: i64,
    /// Number of users in all arms.
    pub users: u64,
    /// Every arm but the control.
    pub arms: Vec<ArmDifferences>,
}

/// One arm's differences from the control at one time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ArmDifferences {
    /// Name of the arm.
    pub name: String,
    pub clicks: MetricDifference,
    pub purchases: MetricDifference,
    pub revenue: MetricDifference,
    pub total_revenue: MetricDifference,
    /// It is null in an experiment without a goal.
    pub goal: Option<MetricDifference>,
}

/// A difference per user.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct MetricDifference {
    /// The arm's mean per user minus the control's.
    pub difference: f64,
    /// 95 % interval, valid however often it is read.
    pub interval: Option<ConfidenceInterval>,
}

/// The experiment in which a list takes part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExperimentRef {
    /// Name of the experiment.
    pub name: String,
    /// Name of the user's arm.
    pub arm: String,
}

impl Experiment {
    /// Reports an experiment of `collection` with these counts.
    pub fn new(state: &ExperimentState, counts: Option<&ExperimentCounts>, collection: &CollectionState) -> Experiment {
        let definition = &state.definition;
        let results = ExperimentResults::new(state, counts);
        let currencies = counts.map(|counts| counts.currencies.clone()).unwrap_or_default();
        let arms: Vec<ExperimentArm> = (0..results.arms.len())
            .map(|index| ExperimentArm::new(state, index, &results.arms[index], &currencies, collection))
            .collect();

        let mut history = state.history.clone();
        if let Some(counts) = counts {
            history.retain(|point| point.counted_at_ms < counts.counted_at_ms);
            history.push(results.history_point(counts.counted_at_ms));
        }

        let AttributionRules { window_hours, purchase_types, refund_types, trust_browsers, .. } =
            definition.attribution.clone();
        let is_whole_days = window_hours.is_multiple_of(24);
        Experiment {
            name: definition.name.clone(),
            scenario: definition.scenario.clone(),
            metric: definition.metric,
            attribution_window: if is_whole_days {
                format!("{}d", window_hours / 24)
            } else {
                format!("{window_hours}h")
            },
            guardrail: definition.guardrail,
            purchase_types,
            refund_types,
            trust_browsers,
            state: if state.is_running() { ExperimentPhase::Running } else { ExperimentPhase::Ended },
            started_ms: state.started_ms,
            ended_ms: state.end.as_ref().map(|end| end.ended_ms),
            end_reason: state.end.as_ref().map(|end| end.reason.clone()),
            rolled_out_arm: state.rolled_out_arm().map(|index| arms[index].name.clone()),
            counted_at_ms: counts.map(|counts| counts.counted_at_ms),
            is_final: state.is_final,
            currency: currencies.counted().first().filter(|_| currencies.is_comparable()).map(ToString::to_string),
            is_revenue_comparable: currencies.is_comparable(),
            goal: definition.attribution.goal().map(DeclaredGoal::name),
            shown_metrics: shown_metrics(definition, &arms, collection),
            verdict: ExperimentConclusion::new(state, counts, &results.verdict, &arms),
            sample_ratio: SampleRatio {
                is_mismatch: results.sample_ratio.is_mismatch(),
                p_value: results.sample_ratio.p_value,
            },
            history: history.into_iter().map(|point| ExperimentHistoryPoint::new(definition, point)).collect(),
            warnings: [warnings(state, &arms), omission_warnings(definition, counts, &results)].concat(),
            arms,
        }
    }
}

/// Returns the metrics that say something. A site without orders gets none about purchases, unless it decides by one.
fn shown_metrics(
    definition: &ExperimentDefinition,
    arms: &[ExperimentArm],
    collection: &CollectionState,
) -> Vec<ExperimentMetric> {
    let is_about_orders =
        |metric: ExperimentMetric| !matches!(metric, ExperimentMetric::Clicks | ExperimentMetric::Goal);
    let has_sales = |arm: &ExperimentArm| {
        arm.purchases.total != 0.0 || arm.total_revenue.total != 0.0 || !arm.by_currency.is_empty()
    };
    let has_orders = collection.has_recent_purchases()
        || arms.iter().any(has_sales)
        || definition.guardrail.into_iter().chain([definition.metric]).any(is_about_orders);
    definition.metrics().filter(|metric| has_orders || !is_about_orders(*metric)).collect()
}

/// Returns the warnings that follow from an experiment's state.
fn warnings(state: &ExperimentState, arms: &[ExperimentArm]) -> Vec<String> {
    let mut warnings = Vec::new();
    for scenario in &state.changed_scenarios {
        warnings.push(format!("scenario {scenario} was edited during the experiment; the figures mix its revisions"));
    }
    let control = &arms[CONTROL_ARM];
    let effective_scenario = |arm: &ExperimentArm| arm.scenario.clone().or_else(|| state.definition.scenario.clone());
    for arm in &arms[CONTROL_ARM + 1..] {
        let is_like_control =
            arm.serving_version == control.serving_version && effective_scenario(arm) == effective_scenario(control);
        if arm.stopped_ms.is_some() {
            warnings.push(format!("the guardrail stopped arm {}; its figures are those of that time", arm.name));
        } else if state.is_running() && is_like_control {
            warnings.push(format!("arm {} has the same model version and scenario as the control", arm.name));
        }
    }
    warnings
}

/// Returns a warning for everything that the comparisons leave out.
fn omission_warnings(
    definition: &ExperimentDefinition,
    counts: Option<&ExperimentCounts>,
    results: &ExperimentResults,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(reason) = describe_incomparable_revenue(counts) {
        warnings.push(format!("revenue is not compared, and no guardrail acts on it: {reason}"));
    }
    let untrusted_count = counts.map_or(0, |counts| counts.untrusted_event_count);
    if untrusted_count > 0 {
        warnings.push(format!(
            "events from browsers are not counted ({untrusted_count} so far), although their clicks credit the \
             backend's purchases; to count them, start an experiment that counts events from pages (trust_browsers)"
        ));
    }
    if results.arms.iter().any(|arm| arm.counts.total_revenue.user_count() < arm.counts.user_count()) {
        warnings.push("total revenue is missing from the figures that an earlier release recorded".to_owned());
    }
    for (arm, result) in definition.arms.iter().zip(&results.arms) {
        for metric in ExperimentMetric::ALL {
            let excess = result.counts.get(metric).excess();
            if excess > 0.0 {
                warnings.push(format!(
                    "outliers in arm {} are capped: the figures per user leave out {excess} of its {}",
                    arm.name,
                    definition.metric_label(metric)
                ));
            }
        }
    }
    warnings
}

/// Says why the arms cannot be compared on revenue, if so.
fn describe_incomparable_revenue(counts: Option<&ExperimentCounts>) -> Option<String> {
    let currencies = Some(&counts?.currencies).filter(|currencies| !currencies.is_comparable())?;
    let codes = Vec::from_iter(currencies.counted().iter().map(ToString::to_string));
    Some(format!(
        "the sales have the currencies {}; declare currency and exchange_rates in the schema before the experiment ends",
        codes.join(", ")
    ))
}

/// Returns a sentence, after a space, that says how long an undecided experiment needs at its own pace.
fn advice_to_wait(state: &ExperimentState, counts: Option<&ExperimentCounts>) -> String {
    let durations =
        estimate_durations(PLANNED_LIFTS, |lift| counts?.required_days(&state.definition, state.started_ms, lift));
    if durations.is_empty() {
        return " More users may show one.".to_owned();
    }
    format!(" Counted from the start, a difference shows after about {}.", describe_durations(&durations))
}

impl ExperimentConclusion {
    fn new(
        state: &ExperimentState,
        counts: Option<&ExperimentCounts>,
        verdict: &ExperimentVerdict,
        arms: &[ExperimentArm],
    ) -> ExperimentConclusion {
        let metric = state.definition.metric;
        let metric_name = state.definition.metric_label(metric);
        let control = &arms[CONTROL_ARM];
        let incomparable = describe_incomparable_revenue(counts).filter(|_| metric.is_revenue());
        let (outcome, winner, message) = match verdict {
            ExperimentVerdict::SampleRatioMismatch => {
                let message = "The arms do not have their planned shares of the users, so the figures cannot be \
                               trusted. Look for opt-outs, erasures or merges that depend on the arm.";
                (ExperimentOutcome::Invalid, None, message.to_owned())
            }
            ExperimentVerdict::Undecided if arms.iter().all(|arm| arm.users == 0) => {
                let message = "No user has taken part. A request takes part if it has a user_id or a session_id.";
                (ExperimentOutcome::Undecided, None, message.to_owned())
            }
            ExperimentVerdict::Undecided if incomparable.is_some() => {
                let reason = incomparable.unwrap_or_default();
                let message = format!("The arms cannot be compared on {metric_name}: {reason}.");
                (ExperimentOutcome::Undecided, None, message)
            }
            ExperimentVerdict::Undecided => {
                let advice = if state.is_running() { advice_to_wait(state, counts) } else { String::new() };
                let message = format!("There is no clear winner on {metric_name} per user.{advice}");
                (ExperimentOutcome::Undecided, None, message)
            }
            ExperimentVerdict::ControlWins => {
                let message = format!(
                    "Keep {}: every other arm is clearly lower on {metric_name} per user, or was stopped.",
                    control.name
                );
                (ExperimentOutcome::Winner, Some(control), message)
            }
            ExperimentVerdict::Improved(indexes) => {
                let best = &arms[indexes[0]];
                let difference = best
                    .metric(metric)
                    .and_then(|figures| figures.comparison)
                    .map_or(0.0, |comparison| comparison.difference);
                let mut message = format!(
                    "Arm {} is clearly higher than {} on {metric_name} per user, by {difference:.3}.",
                    best.name, control.name
                );
                if indexes.len() > 1 {
                    message += " It leads several arms that beat the control, but they were not tested against it.";
                }
                (ExperimentOutcome::Winner, Some(best), message)
            }
        };
        ExperimentConclusion { outcome, winner: winner.map(|arm| arm.name.clone()), message }
    }
}

impl ExperimentArm {
    fn new(
        state: &ExperimentState,
        index: usize,
        result: &ArmResult,
        currencies: &ExperimentCurrencies,
        collection: &CollectionState,
    ) -> ExperimentArm {
        let by_currency = currencies.paid_in_arm(index).into_iter().map(|(currency, paid)| ArmRevenue {
            currency: currency.map(|currency| currency.to_string()),
            revenue: paid.attributed as f64 / REVENUE_SCALE,
            total_revenue: paid.total as f64 / REVENUE_SCALE,
        });
        let live_version = collection.live.map(|live| live.version);
        let ArmDefinition { name, weight, scenario, model } = state.definition.arms[index].clone();
        let (version, schedule) = match model {
            ArmModel::Live => (None, None),
            ArmModel::Version(version) => (Some(version), None),
            ArmModel::Schedule(schedule) => (None, Some(schedule)),
        };
        let total_weight: u32 = state.definition.arms.iter().map(|arm| arm.weight).sum();
        let stopped_ms = state.arms[index].stop.as_ref().map(|stop| stop.counted_at_ms);
        let is_serving = state.is_running() && stopped_ms.is_none();
        ExperimentArm {
            name,
            weight,
            share: f64::from(weight) / f64::from(total_weight),
            scenario,
            version,
            schedule,
            serving_version: state.arms[index].version.or(live_version).filter(|_| is_serving),
            stopped_ms,
            users: result.counts.user_count(),
            clicks: ArmMetric::new(result, ExperimentMetric::Clicks),
            purchases: ArmMetric::new(result, ExperimentMetric::Purchases),
            revenue: ArmMetric::new(result, ExperimentMetric::Revenue),
            total_revenue: ArmMetric::new(result, ExperimentMetric::TotalRevenue),
            goal: state.definition.attribution.goal().map(|_| ArmMetric::new(result, ExperimentMetric::Goal)),
            fingerprint: collection.arm_fingerprint(state, index),
            untested_scenarios: collection.untested_scenarios(state, index),
            by_currency: by_currency.collect(),
        }
    }

    /// Returns the arm's figures for one metric, if the experiment counts it.
    pub fn metric(&self, metric: ExperimentMetric) -> Option<&ArmMetric> {
        match metric {
            ExperimentMetric::Clicks => Some(&self.clicks),
            ExperimentMetric::Purchases => Some(&self.purchases),
            ExperimentMetric::Revenue => Some(&self.revenue),
            ExperimentMetric::TotalRevenue => Some(&self.total_revenue),
            ExperimentMetric::Goal => self.goal.as_ref(),
        }
    }
}

impl ArmMetric {
    fn new(result: &ArmResult, metric: ExperimentMetric) -> ArmMetric {
        let sums = result.counts.get(metric);
        let comparison = result.comparisons.map(|comparisons| ArmComparison::from(*comparisons.get(metric)));
        ArmMetric { total: sums.total(), per_user: sums.mean(), comparison }
    }
}

impl From<MeanComparison> for ArmComparison {
    fn from(comparison: MeanComparison) -> ArmComparison {
        ArmComparison {
            difference: comparison.difference,
            interval: comparison.sequential_interval.map(Into::into),
            fixed_interval: comparison.fixed_interval.map(Into::into),
            lift: comparison.relative_lift,
            lift_interval: comparison.relative_lift_interval.map(Into::into),
            direction: match comparison.verdict() {
                Verdict::Higher => DifferenceDirection::Higher,
                Verdict::Lower => DifferenceDirection::Lower,
                Verdict::Undecided => DifferenceDirection::Undecided,
            },
        }
    }
}

impl From<statistics::Interval> for ConfidenceInterval {
    fn from(statistics::Interval { low, high }: statistics::Interval) -> ConfidenceInterval {
        ConfidenceInterval { low, high }
    }
}

impl From<DifferenceEstimate> for MetricDifference {
    fn from(DifferenceEstimate { difference, interval }: DifferenceEstimate) -> MetricDifference {
        MetricDifference { difference, interval: interval.map(Into::into) }
    }
}

impl ExperimentHistoryPoint {
    fn new(definition: &ExperimentDefinition, point: results::HistoryPoint) -> ExperimentHistoryPoint {
        let arms = definition.arms[CONTROL_ARM + 1..].iter().zip(point.arms).map(|(arm, estimates)| ArmDifferences {
            name: arm.name.clone(),
            clicks: estimates.clicks.into(),
            purchases: estimates.purchases.into(),
            revenue: estimates.revenue.into(),
            total_revenue: estimates.total_revenue.into(),
            goal: definition.attribution.goal().map(|_| estimates.goal.into()),
        });
        ExperimentHistoryPoint { counted_at_ms: point.counted_at_ms, users: point.user_count, arms: arms.collect() }
    }
}
