//! Experiments: their definitions, their state in the cluster metadata, and the enrollment of users.
//! See `docs/design/feedback-and-orders.md#experiments`.
//!
//! [`results`] has the counts and what follows from them, and [`outliers`] limits the influence of single users.
//! [`traffic`] estimates how long an experiment will need, and [`rollout`] checks the roll-out of an arm.
//! [`currencies`] tells whether revenue is comparable.

pub mod currencies;
pub mod outliers;
pub mod results;
pub mod rollout;
pub mod traffic;

use crate::codec::{FieldSince34, FieldSince35, FieldSince36};
use crate::collection::CollectionState;
use crate::error::{Error, Result};
use crate::event;
use crate::goal::DeclaredGoal;
use crate::list_kind::ListKind;
use crate::metadata::{ClusterMetadata, ModelState};
use crate::order_line::{CANCELLATION_TYPE, RETURN_TYPE};
use crate::results::REVENUE_SCALE;
use crate::rules::{check_range, validate_list};
use crate::schedule::check_name;
use crate::schema::MAX_TYPES;
use results::{ArmCounts, ExperimentCounts, HistoryPoint};
use rollout::RolloutCondition;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum number of experiments, including ended ones. Every member keeps all of them in memory.
pub const MAX_EXPERIMENTS: usize = 50;
/// The maximum number of experiments that run at the same time. Each one is counted separately.
pub const MAX_RUNNING_EXPERIMENTS: usize = 10;
/// The maximum number of arms, including the control. Each may keep a model version loaded on every node.
pub const MAX_ARMS: usize = 6;
/// The largest weight of an arm.
pub const MAX_ARM_WEIGHT: u32 = 10_000;
/// The longest attribution window.
pub const MAX_ATTRIBUTION_WINDOW_HOURS: u32 = 90 * 24;
/// The attribution window of an experiment that declares none.
pub const DEFAULT_ATTRIBUTION_WINDOW_HOURS: u32 = 7 * 24;
/// The event types that take a purchase back, unless an experiment names others.
pub const DEFAULT_REFUND_TYPES: [&str; 3] = [CANCELLATION_TYPE, "refund", RETURN_TYPE];
/// The key under which the context of a purchase or a refund may name its order.
pub const ORDER_ID_KEY: &str = "order_id";
/// The entry in a refund's context which says that its session is an order. Unlike a context, a session id is stored as
/// a pseudonym.
pub const SESSION_IS_ORDER: (&str, &str) = ("session_is", "order");
/// The index of the control among an experiment's arms.
pub const CONTROL_ARM: usize = 0;
/// The length of the period that an [`EarlierOutcome`] covers.
pub const EARLIER_OUTCOME_DAYS: i64 = 90;

/// Identifies an experiment, even after its name has been used again. Later experiments have higher ids.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExperimentId(pub u64);

/// A quantity that is measured for each enrolled user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExperimentMetric {
    /// Recommended items that received a positive event.
    #[default]
    Clicks,
    /// Purchases of clicked items that were not refunded in full.
    Purchases,
    /// The value of the purchases of clicked items, less refunds.
    Revenue,
    /// The value of all purchases since the enrollment, less refunds. Only this shows whether a shop sells more.
    TotalRevenue,
    /// All events of the schema's goal since the enrollment, or their values.
    Goal,
}

impl ExperimentMetric {
    /// All metrics, in the order in which they are reported.
    pub const ALL: [ExperimentMetric; 5] = [
        ExperimentMetric::Clicks,
        ExperimentMetric::Goal,
        ExperimentMetric::Purchases,
        ExperimentMetric::Revenue,
        ExperimentMetric::TotalRevenue,
    ];

    /// Returns the metric's name in the API.
    pub fn name(self) -> &'static str {
        match self {
            ExperimentMetric::Clicks => "clicks",
            ExperimentMetric::Purchases => "purchases",
            ExperimentMetric::Revenue => "revenue",
            ExperimentMetric::TotalRevenue => "total_revenue",
            ExperimentMetric::Goal => "goal",
        }
    }

    /// Returns true if the metric is an amount of money.
    pub fn is_revenue(self) -> bool {
        matches!(self, ExperimentMetric::Revenue | ExperimentMetric::TotalRevenue)
    }

    /// Returns true if the metric counts what users do whether or not they have clicked on a list.
    pub fn needs_no_row(self) -> bool {
        matches!(self, ExperimentMetric::TotalRevenue | ExperimentMetric::Goal)
    }

    /// Returns the metric's name in a sentence. `goal` is the name of the experiment's goal.
    pub fn label(self, goal: Option<&str>) -> &str {
        match self {
            ExperimentMetric::Clicks | ExperimentMetric::Purchases => self.name(),
            ExperimentMetric::Goal => goal.unwrap_or(self.name()),
            ExperimentMetric::Revenue => "attributed revenue",
            ExperimentMetric::TotalRevenue => "total revenue",
        }
    }

    /// Returns a sentence that says which question a difference in the metric answers.
    pub fn interpretation(self) -> &'static str {
        match self {
            ExperimentMetric::Clicks => "Which row gets more clicks, but not which sells more.",
            ExperimentMetric::Purchases => "Which row sells more items, but not whether the shop does.",
            ExperimentMetric::Revenue => "Which row earns more, but not whether the shop does.",
            ExperimentMetric::TotalRevenue => "What a row adds to the revenue of the whole shop.",
            ExperimentMetric::Goal => "What a row adds to the goal of the whole site.",
        }
    }

    /// Parses a metric's name.
    ///
    /// # Errors
    /// `Invalid` for `field` if there is no such metric.
    pub fn parse(field: &str, name: &str) -> Result<ExperimentMetric> {
        let metric = ExperimentMetric::ALL.into_iter().find(|metric| metric.name() == name);
        metric.ok_or_else(|| {
            Error::invalid(field, format!("{field} must be clicks, goal, purchases, revenue or total_revenue"))
        })
    }
}

/// The model that serves an arm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArmModel {
    /// Whichever version is live.
    Live,
    /// This version, whichever is live.
    Version(u64),
    /// The newest version of this training schedule that passed the quality gate.
    Schedule(String),
}

/// What the users of one arm get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArmDefinition {
    pub name: String,
    /// The arm gets this part of the sum of all weights. It is 1 to [`MAX_ARM_WEIGHT`].
    pub weight: u32,
    /// The scenario that replaces the experiment's. If the experiment has none, it is added to the request's.
    pub scenario: Option<String>,
    pub model: ArmModel,
}

/// How a user's events are credited to an experiment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttributionRules {
    /// A purchase counts if it follows a click on the same item within this time.
    pub window_hours: u32,
    pub purchase_types: Vec<String>,
    pub refund_types: Vec<String>,
    /// Whether events from browsers count like those of the backend. Otherwise their clicks only credit purchases.
    #[serde(with = "FieldSince34::<4>")]
    pub trust_browsers: bool,
    /// The event type of the schema's [counted goal](crate::schema::Schema::counted_goal) at the start.
    #[serde(with = "FieldSince36::<5>")]
    pub goal_type: Option<String>,
    /// Whether the values of those events count, and not their number.
    #[serde(with = "FieldSince36::<6>")]
    pub is_goal_value: bool,
}

impl AttributionRules {
    /// Returns what [`ExperimentMetric::Goal`] counts, if the experiment has that metric.
    pub fn goal(&self) -> Option<DeclaredGoal<'_>> {
        Some(DeclaredGoal { event_type: self.goal_type.as_deref()?, is_value: self.is_goal_value })
    }
}

/// An experiment as its author declared it. It never changes, because results would otherwise mix two experiments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExperimentDefinition {
    pub name: String,
    /// If set, only requests that name this scenario take part.
    pub scenario: Option<String>,
    /// The control, followed by the arms that are compared with it.
    pub arms: Vec<ArmDefinition>,
    /// The metric that decides the verdict.
    pub metric: ExperimentMetric,
    /// An arm that is clearly below the control on this metric is stopped.
    pub guardrail: Option<ExperimentMetric>,
    pub attribution: AttributionRules,
}

impl ExperimentDefinition {
    /// Checks names, sizes and ranges, but not whether the scenarios and models exist.
    ///
    /// # Errors
    /// `Invalid`, naming the field, such as `arms[1].weight`.
    pub fn validate(&self) -> Result<()> {
        check_name(&self.name)?;
        if self.arms.len() < 2 {
            return Err(Error::invalid("arms", "an experiment needs a control and at least one more arm"));
        }
        validate_list("arms", Some(&self.arms), MAX_ARMS, |arm, earlier| {
            check_name(&arm.name)?;
            if earlier.iter().any(|other| other.name == arm.name) {
                return Err(Error::invalid("name", format!("two arms are named {}", arm.name)));
            }
            check_range("weight", arm.weight, 1..=MAX_ARM_WEIGHT)
        })?;

        let AttributionRules { window_hours, purchase_types, refund_types, .. } = &self.attribution;
        if !(1..=MAX_ATTRIBUTION_WINDOW_HOURS).contains(window_hours) {
            return Err(invalid_attribution_window());
        }
        validate_list("purchase_types", Some(purchase_types), MAX_TYPES, |name, _| event::validate_name("type", name))?;
        validate_list("refund_types", Some(refund_types), MAX_TYPES, |name, _| {
            if purchase_types.contains(name) {
                return Err(Error::invalid("type", format!("{name} cannot be both a purchase and a refund")));
            }
            event::validate_name("type", name)
        })
    }

    /// Returns the metrics that the experiment counts.
    pub fn metrics(&self) -> impl Iterator<Item = ExperimentMetric> {
        let has_goal = self.attribution.goal_type.is_some();
        ExperimentMetric::ALL.into_iter().filter(move |metric| has_goal || *metric != ExperimentMetric::Goal)
    }

    /// Returns a metric's name in a sentence. The goal has its own.
    pub fn metric_label(&self, metric: ExperimentMetric) -> String {
        metric.label(self.attribution.goal().map(DeclaredGoal::name).as_deref()).to_owned()
    }

    /// Returns true if some arm is not served by the live version.
    pub fn varies_model(&self) -> bool {
        self.arms.iter().any(|arm| arm.model != ArmModel::Live)
    }

    /// Returns true if the experiment is limited to this scenario, or if an arm applies it.
    pub fn uses_scenario(&self, name: &str) -> bool {
        self.scenario.as_deref() == Some(name) || self.arms.iter().any(|arm| arm.scenario.as_deref() == Some(name))
    }

    /// Returns the scenario of the arm with this index, unless it has none or that of the experiment.
    pub fn own_scenario(&self, arm: usize) -> Option<&str> {
        self.arms.get(arm)?.scenario.as_deref().filter(|name| Some(*name) != self.scenario.as_deref())
    }

    /// Returns the index of the arm for a uniformly distributed hash.
    pub fn arm_for_hash(&self, hash: u64) -> usize {
        let total_weight: u64 = self.arms.iter().map(|arm| u64::from(arm.weight)).sum();
        let mut ticket = hash % total_weight.max(1);
        for (index, arm) in self.arms.iter().enumerate() {
            match ticket.checked_sub(u64::from(arm.weight)) {
                Some(rest) => ticket = rest,
                None => return index,
            }
        }
        CONTROL_ARM
    }
}

/// Returns the error for an attribution window that is malformed or out of range.
pub fn invalid_attribution_window() -> Error {
    let max_days = MAX_ATTRIBUTION_WINDOW_HOURS / 24;
    let message = format!("attribution_window must be whole hours, days or weeks from 1h to {max_days}d, such as 7d");
    Error::invalid("attribution_window", message)
}

/// An experiment and its results so far, as the cluster metadata stores it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExperimentState {
    pub id: ExperimentId,
    pub definition: ExperimentDefinition,
    /// The start, by the proposer's clock.
    pub started_ms: i64,
    /// `None` while the experiment is running.
    pub end: Option<ExperimentEnd>,
    /// One entry for each arm of the definition.
    pub arms: Vec<ArmState>,
    /// The experiment's scenarios that were edited while it ran.
    pub changed_scenarios: BTreeSet<String>,
    /// The counts that were recorded last.
    pub counts: Option<ExperimentCounts>,
    /// True once `counts` were taken after the end. Nothing is counted from then on.
    pub is_final: bool,
    /// At most [`results::MAX_HISTORY_POINTS`] earlier results, oldest first.
    pub history: Vec<HistoryPoint>,
}

/// When and why an experiment ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExperimentEnd {
    pub ended_ms: i64,
    pub reason: String,
    /// The index of the arm that was given to all users, at the end or later.
    #[serde(default, with = "FieldSince34::<3>")]
    pub rolled_out_arm: Option<usize>,
    /// The experiment's scenarios that were edited between the end and a roll-out. If that was not recorded, it is
    /// `None`, and the history of the scenarios tells.
    #[serde(default, with = "FieldSince36::<4>")]
    pub edited_scenarios: Option<BTreeSet<String>>,
}

/// The part of an arm that changes while its experiment runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ArmState {
    /// The version that serves the arm, or `None` for the live one.
    pub version: Option<u64>,
    /// The version before it. It stays loaded for the nodes that have not learned of the change yet.
    pub previous_version: Option<u64>,
    /// Set once the guardrail has stopped the arm. Its users then get what the control gets.
    pub stop: Option<ArmStop>,
}

/// The counts that made the guardrail stop an arm. They remain the arm's result, because later events of its users
/// follow the control's lists.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ArmStop {
    pub counted_at_ms: i64,
    pub arm: ArmCounts,
    pub control: ArmCounts,
}

impl ExperimentState {
    /// Returns true until the experiment has ended.
    pub fn is_running(&self) -> bool {
        self.end.is_none()
    }

    /// Returns the index of the arm that was rolled out.
    pub fn rolled_out_arm(&self) -> Option<usize> {
        self.end.as_ref()?.rolled_out_arm
    }

    /// Returns what a shard must know to count the experiment.
    pub fn count_request(&self) -> CountRequest {
        CountRequest {
            id: self.id,
            arm_count: self.arms.len(),
            attribution: self.definition.attribution.clone(),
            has_ended: !self.is_running(),
        }
    }
}

/// Asks a user shard for its part of an experiment's counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountRequest {
    pub id: ExperimentId,
    pub arm_count: usize,
    pub attribution: AttributionRules,
    /// If true, a count that was cached while the experiment ran is too old.
    pub has_ended: bool,
}

impl CountRequest {
    /// Returns the request for a [`traffic::TrafficSample`], which has one arm and keeps the events of browsers apart.
    pub fn for_sample(rules: AttributionRules) -> CountRequest {
        let attribution = AttributionRules { trust_browsers: false, ..rules };
        CountRequest { id: ExperimentId::default(), arm_count: 1, attribution, has_ended: false }
    }
}

/// A change of the experiments in the cluster metadata. Times are by the proposer's clock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExperimentChange {
    /// Starts an experiment. Repeating it while that experiment runs changes nothing.
    Start { definition: ExperimentDefinition, now_ms: i64 },
    /// Ends an experiment, unless it has ended already.
    End { name: String, now_ms: i64 },
    /// Deletes an ended experiment with its results.
    Remove { name: String },
    /// Stores counts and adds their point to the history. `is_final` says that they were taken after the end.
    Record { id: ExperimentId, counts: ExperimentCounts, point: HistoryPoint, is_final: bool },
    /// Stops the arms that the guardrail found to be harmful in `counts`, and records those counts.
    StopArms { id: ExperimentId, arms: Vec<usize>, counts: ExperimentCounts, point: HistoryPoint, now_ms: i64 },
    /// Gives the scenario and the version of the arm with this index to all users, and ends the experiment. Repeating
    /// it changes nothing.
    RollOut {
        id: ExperimentId,
        arm: usize,
        now_ms: i64,
        #[serde(with = "FieldSince36::<4>")]
        condition: RolloutCondition,
    },
}

/// The record that a user was shown a list of an experiment. It is stored in the user's shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrollment {
    pub experiment: ExperimentId,
    /// The index of the user's arm.
    pub arm: usize,
    /// The time of the first list, in milliseconds since 1970.
    pub enrolled_ms: i64,
    #[serde(with = "FieldSince35::<4>")]
    pub earlier_outcome: EarlierOutcome,
    /// Set for the enrollment of a visitor who was merged into an account with one of its own. It follows that one in
    /// the account's record, chooses no arm, and keeps the outcomes of the visit.
    #[serde(with = "FieldSince36::<5>")]
    pub merge: Option<EnrollmentMerge>,
}

/// When a visitor was merged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrollmentMerge {
    /// By the clock of the gateway, in milliseconds since 1970.
    pub merged_ms: i64,
    /// The account's events up to this log index are not the visitor's. The account's shard fills it in.
    pub log_index: u64,
}

/// What a user did in the [`EARLIER_OUTCOME_DAYS`] before their enrollment. Comparisons adjust for it.
///
/// It is stored with the enrollment and never changes. An arm can make visitors log in more often, so the history that
/// a later merge brings along would bias the adjustment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierOutcome {
    /// Clicks on any list.
    pub click_count: u32,
    /// All purchases that were not refunded in full, clicked or not.
    pub purchase_count: u32,
    /// Their value less refunds, multiplied by [`REVENUE_SCALE`]. Of currencies without a rate, only one counts.
    pub scaled_revenue: u64,
}

impl EarlierOutcome {
    /// Returns the figure that predicts a metric. All purchases predict the attributed ones, because a row may be new.
    pub fn covariate(&self, metric: ExperimentMetric) -> f64 {
        match metric {
            ExperimentMetric::Clicks => f64::from(self.click_count),
            ExperimentMetric::Purchases => f64::from(self.purchase_count),
            ExperimentMetric::Revenue | ExperimentMetric::TotalRevenue => self.revenue(),
            ExperimentMetric::Goal => 0.0,
        }
    }

    /// Returns the revenue in the unit of the events' values.
    pub fn revenue(&self) -> f64 {
        self.scaled_revenue as f64 / REVENUE_SCALE
    }
}

/// A user's standing in one experiment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EnrollmentStatus {
    /// The user is in the arm with this index.
    Enrolled(usize),
    /// The user is enrolled with their next list.
    Eligible,
    /// An opt-out, an erasure or a merge keeps the id from being enrolled.
    #[default]
    Ineligible,
}

/// The experiment and the arm that served a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExperimentRef {
    pub name: String,
    pub arm: String,
}

impl CollectionState {
    /// Iterates over the experiments that have not ended.
    pub fn running_experiments(&self) -> impl Iterator<Item = &ExperimentState> {
        self.experiments.values().map(|experiment| &**experiment).filter(|experiment| experiment.is_running())
    }

    /// Returns the experiment with this id, unless it was removed.
    pub fn experiment_by_id(&self, id: ExperimentId) -> Option<&ExperimentState> {
        self.experiments.values().map(|experiment| &**experiment).find(|experiment| experiment.id == id)
    }

    /// Returns the experiment in which a request with this scenario takes part. Running experiments never overlap.
    pub fn experiment_for_scenario(&self, scenario: Option<&str>) -> Option<&ExperimentState> {
        self.running_experiments().find(|experiment| {
            let limited_to = experiment.definition.scenario.as_deref();
            limited_to.is_none() || limited_to == scenario
        })
    }

    /// Returns the kind of list that each arm's scenario chooses, or `None` where that is left to the request.
    pub fn arm_list_kinds(&self, definition: &ExperimentDefinition) -> Vec<Option<ListKind>> {
        let kind_of = |name: Option<&String>| self.scenarios.get(name?)?.rules.list;
        let kind_of_row = kind_of(definition.scenario.as_ref());
        definition.arms.iter().map(|arm| kind_of(arm.scenario.as_ref()).or(kind_of_row)).collect()
    }

    /// Returns true if some arm shows no row. Its users cannot click, so only total revenue can judge it.
    pub fn has_arm_without_row(&self, definition: &ExperimentDefinition) -> bool {
        self.arm_list_kinds(definition).contains(&Some(ListKind::None))
    }

    /// Iterates over the arms that are serving users.
    pub(crate) fn serving_arms(&self) -> impl Iterator<Item = &ArmState> {
        self.running_experiments().flat_map(|experiment| &experiment.arms).filter(|arm| arm.stop.is_none())
    }

    /// Returns the versions that experiments keep loaded, whatever their state is.
    pub fn experiment_versions(&self) -> BTreeSet<u64> {
        self.serving_arms().flat_map(|arm| [arm.version, arm.previous_version]).flatten().collect()
    }

    /// Returns true if the nodes have loaded a version, so that it can serve requests.
    pub fn is_version_loaded(&self, cluster: &ClusterMetadata, version: u64) -> bool {
        if self.is_unloaded_rollback_target(cluster, version) {
            return false;
        }
        match self.models.get(&version).map(|model| model.state) {
            Some(ModelState::Live | ModelState::Staged) => true,
            Some(ModelState::Retired) => {
                let is_rollback_target = self.live.is_some_and(|live| live.previous == Some(version));
                is_rollback_target || self.experiment_versions().contains(&version)
            }
            Some(ModelState::Validated | ModelState::Failed) | None => false,
        }
    }

    /// Returns true if the enrollments of an experiment will never be read again. It is false for an experiment that is
    /// newer than this copy of the metadata.
    pub fn is_experiment_settled(&self, id: ExperimentId) -> bool {
        id <= self.last_experiment_id && self.experiment_by_id(id).is_none_or(|experiment| experiment.is_final)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an experiment on clicks whose arms `a`, `b`, ... have these weights.
    pub(super) fn definition(weights: &[u32]) -> ExperimentDefinition {
        let arms = ('a'..).zip(weights).map(|(name, weight)| ArmDefinition {
            name: name.to_string(),
            weight: *weight,
            scenario: None,
            model: ArmModel::Live,
        });
        ExperimentDefinition {
            name: "test".into(),
            scenario: None,
            arms: arms.collect(),
            metric: ExperimentMetric::Clicks,
            guardrail: None,
            attribution: AttributionRules {
                goal_type: None,
                is_goal_value: false,
                window_hours: 1,
                purchase_types: Vec::new(),
                refund_types: Vec::new(),
                trust_browsers: false,
            },
        }
    }

    #[test]
    fn each_arm_gets_its_weight_of_the_hashes() {
        let definition = definition(&[1, 3, 2]);
        assert_eq!([0, 1, 2, 3, 4, 5, 6].map(|hash| definition.arm_for_hash(hash)), [0, 1, 1, 1, 2, 2, 0]);
    }

    #[test]
    fn a_validation_error_names_the_invalid_field() {
        let invalid_field = |definition: ExperimentDefinition| definition.validate().unwrap_err().field.unwrap();
        assert_eq!(definition(&[1, 1]).validate(), Ok(()));
        assert_eq!(invalid_field(definition(&[1])), "arms");
        assert_eq!(invalid_field(definition(&[1; MAX_ARMS + 1])), "arms");
        assert_eq!(invalid_field(definition(&[1, 0])), "arms[1].weight");
        let mut twins = definition(&[1, 1]);
        twins.arms[1].name = "a".into();
        assert_eq!(invalid_field(twins), "arms[1].name");
    }
}
