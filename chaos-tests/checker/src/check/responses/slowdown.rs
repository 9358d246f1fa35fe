//! Checks that one client does not slow down the others. Chaos phase queries are compared with the same run's baseline,
//! so machine speed does not matter.

use super::super::ViolationCollector;
use crate::backend::RunPhase;
use crate::history::{ClientOperation, History};
use crate::workload::CRAWLER_USER_ID;

/// Latencies up to this limit are never a violation, because a machine with two CPUs causes such delays occasionally.
const NEGLIGIBLE_LATENCY_US: u64 = 40_000;
/// The minimum number of responses for a meaningful 90th percentile.
const MIN_RESPONSES: usize = 50;

pub(super) fn check(history: &History, slowdown_max: f64, violations: &mut ViolationCollector) {
    let phase_start_us = |phase| history.phase_start_us(phase).unwrap_or(u64::MAX);
    let chaos_start_us = phase_start_us(RunPhase::Chaos);
    let baseline_p90_us = p90_latency_us(history, phase_start_us(RunPhase::Baseline), chaos_start_us);
    let chaos_p90_us = p90_latency_us(history, chaos_start_us, phase_start_us(RunPhase::Heal));
    let (Some(baseline_p90_us), Some(chaos_p90_us)) = (baseline_p90_us, chaos_p90_us) else {
        let message = format!("fewer than {MIN_RESPONSES} queries succeeded in the baseline or the chaos phase");
        return violations.add("vacuous", message, Vec::new(), None);
    };

    if chaos_p90_us > NEGLIGIBLE_LATENCY_US && chaos_p90_us as f64 > baseline_p90_us as f64 * slowdown_max {
        let message = format!(
            "p90 query latency rose to {} ms from {} ms in the baseline; a factor of {slowdown_max} is allowed",
            chaos_p90_us / 1_000,
            baseline_p90_us / 1_000
        );
        violations.add("queries slowed down", message, Vec::new(), Some(chaos_start_us));
    }
}

/// Returns the p90 query latency in microseconds, excluding the crawler, or `None` if there are too few responses.
fn p90_latency_us(history: &History, from_us: u64, until_us: u64) -> Option<u64> {
    let is_ordinary = |operation: &&ClientOperation| {
        operation.call.is_query() && operation.call.user().is_none_or(|user| !user.ends_with(CRAWLER_USER_ID))
    };
    let in_phase = history.operations.iter().filter(|operation| (from_us..until_us).contains(&operation.called_us));
    let answered = in_phase.filter(is_ordinary).filter(|operation| operation.recommendation().is_some());
    let mut latencies_us: Vec<u64> = answered.filter_map(ClientOperation::latency_us).collect();
    latencies_us.sort_unstable();
    (latencies_us.len() >= MIN_RESPONSES).then(|| latencies_us[latencies_us.len() * 9 / 10])
}

#[cfg(test)]
mod tests {
    use super::super::super::history_builder::{HistoryBuilder, recorded_recommendation};
    use super::*;
    use crate::history::RecordedItemSource;

    fn violations_with(user: &str, latency_us: u64) -> Vec<String> {
        let mut builder = HistoryBuilder::new();
        builder.phase(0, RunPhase::Baseline).phase(1_000_000, RunPhase::Chaos).phase(9_000_000, RunPhase::Heal);
        for called_us in (0..2_000_000).step_by(10_000) {
            builder.recommendation(
                (called_us, called_us + 8_000),
                "u1",
                recorded_recommendation(RecordedItemSource::Model, &["i1"]),
            );
            if called_us >= 1_000_000 {
                builder.recommendation(
                    (called_us, called_us + latency_us),
                    user,
                    recorded_recommendation(RecordedItemSource::Model, &["i1"]),
                );
            }
        }
        let mut violations = ViolationCollector::default();
        check(&builder.history, 5.0, &mut violations);
        violations.evidence.into_iter().map(|violation| violation.kind).collect()
    }

    #[test]
    fn a_slowdown_of_ordinary_queries_is_reported() {
        assert_eq!(violations_with("u2", 206_000), ["queries slowed down"]);
        assert!(violations_with("u2", 30_000).is_empty() && violations_with(CRAWLER_USER_ID, 206_000).is_empty());
        let mut violations = ViolationCollector::default();
        check(&HistoryBuilder::new().history, 5.0, &mut violations);
        assert_eq!(violations.evidence[0].kind, "vacuous");
    }
}
