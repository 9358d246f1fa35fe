//! What can be said about an experiment before it starts: how long it will need, and what it should count.

use crate::external_schemas;
use docent_types::collection::CollectionState;
use docent_types::experiment::traffic::{MetricChoice, SAMPLED_DAYS, TrafficSample};
use docent_types::experiment::{ExperimentDefinition, ExperimentMetric};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The relative differences for which a duration is estimated.
pub(crate) const PLANNED_LIFTS: &[f64] = &[0.2, 0.1, 0.05];
/// Those for which the metrics are compared. The sales of two rows often differ by more than a shop's revenue can.
const COMPARED_LIFTS: &[f64] = &[0.5, 0.2, 0.1, 0.05];
/// The metrics that are suggested, beginning with the one that is closest to what a shop earns.
const PREFERRED_METRICS: [ExperimentMetric; 4] =
    [ExperimentMetric::TotalRevenue, ExperimentMetric::Goal, ExperimentMetric::Purchases, ExperimentMetric::Clicks];

/// A forecast from the collection's last 28 days. `suggested_metric` is the best metric that has events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ExperimentPlan {
    /// Estimates for the request's metric and weights, if all users take part. Empty if there are too few events.
    pub durations: Vec<ExperimentDuration>,
    /// The estimates in words.
    pub message: String,
    #[schema(value_type = external_schemas::ExperimentMetric)]
    pub suggested_metric: ExperimentMetric,
    /// True if only browsers report anything that could decide the experiment.
    pub suggested_trust_browsers: bool,
    /// What to consider before the start.
    pub warnings: Vec<String>,
    /// The estimates for each metric.
    #[serde(default)]
    pub metrics: Vec<MetricForecast>,
}

/// How long an experiment would need if this metric decided it, and what it would prove.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct MetricForecast {
    #[schema(value_type = external_schemas::ExperimentMetric)]
    pub metric: ExperimentMetric,
    /// Empty if there are too few events.
    pub durations: Vec<ExperimentDuration>,
    /// The question that the metric answers, in words.
    pub interpretation: String,
}

impl MetricForecast {
    fn new(metric: ExperimentMetric, definition: &ExperimentDefinition, sample: &TrafficSample) -> MetricForecast {
        let definition = ExperimentDefinition { metric, ..definition.clone() };
        let durations = estimate_durations(COMPARED_LIFTS, |lift| sample.required_days(&definition, lift));
        MetricForecast { metric, durations, interpretation: metric.interpretation().to_owned() }
    }
}

/// The time after which four experiments in five have found a difference of a given size.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ExperimentDuration {
    /// The true difference as a fraction of the control's mean.
    pub lift: f64,
    /// Days from the start.
    pub days: u32,
}

impl ExperimentPlan {
    /// Plans an experiment from a sample of all user shards.
    pub fn new(
        collection: &CollectionState,
        definition: &ExperimentDefinition,
        sample: &TrafficSample,
    ) -> ExperimentPlan {
        let metric = definition.metric;
        let label = definition.metric_label(metric);
        let durations = estimate_durations(PLANNED_LIFTS, |lift| sample.required_days(definition, lift));
        let mut message = if durations.is_empty() {
            format!("The last {SAMPLED_DAYS} days have too little data on {label} to say how long this will take.")
        } else {
            let estimates = describe_durations(&durations);
            format!(
                "At the recent traffic, a difference in {label} shows after about {estimates}. It takes longer \
                 if only some users take part, or if the same ones keep returning."
            )
        };
        let metrics: &[ExperimentMetric] = if collection.has_arm_without_row(definition) {
            message += " The other metrics need a row in every arm, such as best sellers in the control.";
            &[ExperimentMetric::TotalRevenue, ExperimentMetric::Goal]
        } else {
            &PREFERRED_METRICS
        };
        let suggested = sample.suggest(metrics).unwrap_or(MetricChoice { metric, trust_browsers: false });
        ExperimentPlan {
            durations,
            message,
            suggested_metric: suggested.metric,
            suggested_trust_browsers: suggested.trust_browsers,
            warnings: warnings(definition, sample),
            metrics: definition.metrics().map(|metric| MetricForecast::new(metric, definition, sample)).collect(),
        }
    }
}

fn warnings(definition: &ExperimentDefinition, sample: &TrafficSample) -> Vec<String> {
    let metric = definition.metric;
    let mut warnings = Vec::new();
    let is_reported = sample.has_events(MetricChoice { metric, trust_browsers: true });
    let is_reported_by_backend = sample.has_events(MetricChoice { metric, trust_browsers: false });
    if definition.attribution.trust_browsers {
        let warning = "events from pages count, so a stranger can forge the verdict; for one that you can rely on, \
                       count only what your backend reports";
        warnings.push(warning.to_owned());
    } else if is_reported && !is_reported_by_backend {
        warnings.push(format!(
            "only pages report {}, so nothing would be counted; decide by another metric, or count events from pages \
             too (trust_browsers)",
            definition.metric_label(metric)
        ));
    }
    if definition.scenario.is_none() && definition.arms.iter().any(|arm| arm.scenario.is_some()) {
        let warning = "all requests take part, so an arm's scenario changes every row and cannot be rolled out; to \
                       test one row, limit the experiment to that row's scenario";
        warnings.push(warning.to_owned());
    }
    warnings
}

/// Returns the duration of each of the `lifts` for which `required_days` has one.
pub(crate) fn estimate_durations(lifts: &[f64], required_days: impl Fn(f64) -> Option<u32>) -> Vec<ExperimentDuration> {
    lifts.iter().filter_map(|&lift| Some(ExperimentDuration { lift, days: required_days(lift)? })).collect()
}

/// Returns a text such as "1 day if it is 20%, 4 days if it is 10%".
pub(crate) fn describe_durations(durations: &[ExperimentDuration]) -> String {
    let mut parts = Vec::new();
    for &ExperimentDuration { lift, days } in durations {
        let time = match days {
            0..=1 => "1 day".to_owned(),
            2..=729 => format!("{days} days"),
            _ => format!("{} years", days / 365),
        };
        parts.push(format!("{time} if it is {:.0}%", 100.0 * lift));
    }
    parts.join(", ")
}
