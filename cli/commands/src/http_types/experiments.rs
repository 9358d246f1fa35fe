//! Conversions of experiments and their results.

use super::fields::{convert_all, parse_variant};
use crate::error::Result;
use docent_api::experiments::{
    ArmComparison, ArmDifferences, ArmMetric, ConfidenceInterval, Experiment, ExperimentArm, ExperimentConclusion,
    ExperimentHistoryPoint, MetricDifference, SampleRatio,
};
use docent_proto::v1;

/// Converts an experiment.
pub fn experiment(experiment: &v1::Experiment) -> Result<Experiment> {
    let experiment = experiment.clone();
    let v1::ExperimentConclusion { outcome, winner, message } = experiment.verdict.unwrap_or_default();
    let v1::SampleRatio { is_mismatch, p_value } = experiment.sample_ratio.unwrap_or_default();
    Ok(Experiment {
        name: experiment.name,
        scenario: experiment.scenario,
        metric: parse_variant(&experiment.metric)?,
        attribution_window: experiment.attribution_window,
        guardrail: experiment.guardrail.as_deref().map(parse_variant).transpose()?,
        purchase_types: experiment.purchase_types,
        refund_types: experiment.refund_types,
        state: parse_variant(&experiment.state)?,
        started_ms: experiment.started_ms,
        ended_ms: experiment.ended_ms,
        end_reason: experiment.end_reason,
        counted_at_ms: experiment.counted_at_ms,
        is_final: experiment.is_final,
        verdict: ExperimentConclusion { outcome: parse_variant(&outcome)?, winner, message },
        sample_ratio: SampleRatio { is_mismatch, p_value },
        arms: convert_all(&experiment.arms, arm)?,
        history: experiment.history.into_iter().map(history_point).collect(),
        warnings: experiment.warnings,
    })
}

fn arm(arm: &v1::ExperimentArm) -> Result<ExperimentArm> {
    let arm = arm.clone();
    Ok(ExperimentArm {
        name: arm.name,
        weight: arm.weight,
        share: arm.share,
        scenario: arm.scenario,
        version: arm.version,
        schedule: arm.schedule,
        serving_version: arm.serving_version,
        stopped_ms: arm.stopped_ms,
        users: arm.users,
        clicks: metric(arm.clicks)?,
        purchases: metric(arm.purchases)?,
        revenue: metric(arm.revenue)?,
    })
}

fn metric(metric: Option<v1::ArmMetric>) -> Result<ArmMetric> {
    let v1::ArmMetric { total, per_user, comparison: compared } = metric.unwrap_or_default();
    Ok(ArmMetric { total, per_user, comparison: compared.map(comparison).transpose()? })
}

fn comparison(comparison: v1::ArmComparison) -> Result<ArmComparison> {
    Ok(ArmComparison {
        difference: comparison.difference,
        interval: comparison.interval.map(interval),
        fixed_interval: comparison.fixed_interval.map(interval),
        lift: comparison.lift,
        lift_interval: comparison.lift_interval.map(interval),
        direction: parse_variant(&comparison.direction)?,
    })
}

fn interval(v1::ConfidenceInterval { low, high }: v1::ConfidenceInterval) -> ConfidenceInterval {
    ConfidenceInterval { low, high }
}

fn history_point(point: v1::ExperimentHistoryPoint) -> ExperimentHistoryPoint {
    let arms = point.arms.into_iter().map(|arm| ArmDifferences {
        name: arm.name,
        clicks: difference(arm.clicks),
        purchases: difference(arm.purchases),
        revenue: difference(arm.revenue),
    });
    ExperimentHistoryPoint { counted_at_ms: point.counted_at_ms, users: point.users, arms: arms.collect() }
}

fn difference(estimate: Option<v1::MetricDifference>) -> MetricDifference {
    let estimate = estimate.unwrap_or_default();
    MetricDifference { difference: estimate.difference, interval: estimate.interval.map(interval) }
}
