//! Converts experiments between their JSON types and the messages of `docent.v1`.

use docent_api::experiment_plans::{ExperimentDuration, ExperimentPlan, MetricForecast};
use docent_api::experiments::{
    ArmComparison, ArmMetric, ArmRequest, ArmRevenue, ConfidenceInterval, DifferenceDirection, Experiment,
    ExperimentArm, ExperimentHistoryPoint, ExperimentOutcome, ExperimentPhase, MetricDifference,
    StartExperimentRequest,
};
use docent_proto::v1;
use docent_types::Result;
use docent_types::experiment::ExperimentMetric;

pub(super) fn decode_start_request(request: v1::StartExperimentRequest) -> Result<StartExperimentRequest> {
    let arms = request.arms.into_iter().map(|v1::ArmRequest { name, weight, scenario, version, schedule }| {
        ArmRequest { name, weight, scenario, version, schedule }
    });
    Ok(StartExperimentRequest {
        name: request.name,
        scenario: request.scenario,
        arms: arms.collect(),
        metric: request.metric.map(|name| ExperimentMetric::parse("metric", &name)).transpose()?,
        attribution_window: request.attribution_window,
        guardrail: request.guardrail.map(|name| ExperimentMetric::parse("guardrail", &name)).transpose()?,
        purchase_types: Some(request.purchase_types).filter(|types| !types.is_empty()),
        refund_types: Some(request.refund_types).filter(|types| !types.is_empty()),
        trust_browsers: Some(request.trust_browsers),
    })
}

pub(super) fn encode_plan(plan: ExperimentPlan) -> v1::ExperimentPlan {
    v1::ExperimentPlan {
        durations: encode_durations(plan.durations),
        message: plan.message,
        suggested_metric: plan.suggested_metric.name().to_owned(),
        suggested_trust_browsers: plan.suggested_trust_browsers,
        warnings: plan.warnings,
        metrics: plan.metrics.into_iter().map(encode_forecast).collect(),
    }
}

fn encode_forecast(MetricForecast { metric, durations, interpretation }: MetricForecast) -> v1::MetricForecast {
    v1::MetricForecast { metric: metric.name().to_owned(), durations: encode_durations(durations), interpretation }
}

fn encode_durations(durations: Vec<ExperimentDuration>) -> Vec<v1::ExperimentDuration> {
    durations.into_iter().map(|ExperimentDuration { lift, days }| v1::ExperimentDuration { lift, days }).collect()
}

pub(super) fn encode_experiment(experiment: Experiment) -> v1::Experiment {
    let state = match experiment.state {
        ExperimentPhase::Running => "running",
        ExperimentPhase::Ended => "ended",
    };
    let outcome = match experiment.verdict.outcome {
        ExperimentOutcome::Undecided => "undecided",
        ExperimentOutcome::Winner => "winner",
        ExperimentOutcome::Invalid => "invalid",
    };
    v1::Experiment {
        name: experiment.name,
        scenario: experiment.scenario,
        metric: experiment.metric.name().to_owned(),
        attribution_window: experiment.attribution_window,
        guardrail: experiment.guardrail.map(|metric| metric.name().to_owned()),
        purchase_types: experiment.purchase_types,
        refund_types: experiment.refund_types,
        trust_browsers: experiment.trust_browsers,
        state: state.to_owned(),
        started_ms: experiment.started_ms,
        ended_ms: experiment.ended_ms,
        end_reason: experiment.end_reason,
        rolled_out_arm: experiment.rolled_out_arm,
        counted_at_ms: experiment.counted_at_ms,
        is_final: experiment.is_final,
        currency: experiment.currency,
        is_revenue_comparable: experiment.is_revenue_comparable,
        goal: experiment.goal,
        shown_metrics: experiment.shown_metrics.iter().map(|metric| metric.name().to_owned()).collect(),
        verdict: Some(v1::ExperimentConclusion {
            outcome: outcome.to_owned(),
            winner: experiment.verdict.winner,
            message: experiment.verdict.message,
        }),
        sample_ratio: Some(v1::SampleRatio {
            is_mismatch: experiment.sample_ratio.is_mismatch,
            p_value: experiment.sample_ratio.p_value,
        }),
        arms: experiment.arms.into_iter().map(encode_arm).collect(),
        history: experiment.history.into_iter().map(encode_history_point).collect(),
        warnings: experiment.warnings,
    }
}

fn encode_arm(arm: ExperimentArm) -> v1::ExperimentArm {
    v1::ExperimentArm {
        name: arm.name,
        weight: arm.weight,
        share: arm.share,
        scenario: arm.scenario,
        version: arm.version,
        schedule: arm.schedule,
        serving_version: arm.serving_version,
        stopped_ms: arm.stopped_ms,
        users: arm.users,
        clicks: Some(encode_metric(arm.clicks)),
        purchases: Some(encode_metric(arm.purchases)),
        revenue: Some(encode_metric(arm.revenue)),
        total_revenue: Some(encode_metric(arm.total_revenue)),
        goal: arm.goal.map(encode_metric),
        fingerprint: arm.fingerprint,
        untested_scenarios: arm.untested_scenarios,
        by_currency: arm.by_currency.into_iter().map(encode_revenue).collect(),
    }
}

fn encode_revenue(ArmRevenue { currency, revenue, total_revenue }: ArmRevenue) -> v1::ArmRevenue {
    v1::ArmRevenue { currency, revenue, total_revenue }
}

fn encode_metric(ArmMetric { total, per_user, comparison }: ArmMetric) -> v1::ArmMetric {
    v1::ArmMetric { total, per_user, comparison: comparison.map(encode_comparison) }
}

fn encode_comparison(comparison: ArmComparison) -> v1::ArmComparison {
    let direction = match comparison.direction {
        DifferenceDirection::Higher => "higher",
        DifferenceDirection::Lower => "lower",
        DifferenceDirection::Undecided => "undecided",
    };
    v1::ArmComparison {
        difference: comparison.difference,
        interval: comparison.interval.map(encode_interval),
        fixed_interval: comparison.fixed_interval.map(encode_interval),
        lift: comparison.lift,
        lift_interval: comparison.lift_interval.map(encode_interval),
        direction: direction.to_owned(),
    }
}

fn encode_interval(ConfidenceInterval { low, high }: ConfidenceInterval) -> v1::ConfidenceInterval {
    v1::ConfidenceInterval { low, high }
}

fn encode_history_point(point: ExperimentHistoryPoint) -> v1::ExperimentHistoryPoint {
    let arms = point.arms.into_iter().map(|arm| v1::ArmDifferences {
        name: arm.name,
        clicks: Some(encode_difference(arm.clicks)),
        purchases: Some(encode_difference(arm.purchases)),
        revenue: Some(encode_difference(arm.revenue)),
        total_revenue: Some(encode_difference(arm.total_revenue)),
        goal: arm.goal.map(encode_difference),
    });
    v1::ExperimentHistoryPoint { counted_at_ms: point.counted_at_ms, users: point.users, arms: arms.collect() }
}

fn encode_difference(MetricDifference { difference, interval }: MetricDifference) -> v1::MetricDifference {
    v1::MetricDifference { difference, interval: interval.map(encode_interval) }
}
