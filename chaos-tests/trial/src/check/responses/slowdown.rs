//! Checks that one client does not slow down the others. Chaos phase queries are compared with the same run's baseline,
//! so machine speed does not matter.

use super::super::ViolationCollector;
use crate::backend::RunPhase;
use crate::history::{ClientOperation, History};
use crate::workload::CRAWLER_USER_ID;

/// Latencies up to this are never a violation, because a machine with two CPUs causes such delays occasionally.
const NEGLIGIBLE_LATENCY_US: u64 = 40_000;
/// The minimum number of responses for a meaningful 90th percentile.
const MIN_RESPONSES: usize = 50;

pub(super) fn check(history: &History, slower_max: f64, violations: &mut ViolationCollector) {
    let [baseline, chaos, healed] = [RunPhase::Baseline, RunPhase::Chaos, RunPhase::Heal]
        .map(|phase| history.phase_start_us(phase).unwrap_or(u64::MAX));
    let (Some(calm), Some(then)) = (p90_latency_us(history, baseline, chaos), p90_latency_us(history, chaos, healed))
    else {
        let what = format!("fewer than {MIN_RESPONSES} queries were answered in the baseline, or in the chaos phase");
        return violations.add("vacuous", what, Vec::new(), None);
    };
    if then > NEGLIGIBLE_LATENCY_US && then as f64 > calm as f64 * slower_max {
        let what = format!(
            "one query of ten took more than {} ms, and more than {} ms in the baseline; {slower_max} times as long is allowed",
            then / 1_000,
            calm / 1_000
        );
        violations.add("others slowed down", what, Vec::new(), Some(chaos));
    }
}

/// Returns the p90 query latency in microseconds, excluding the crawler, or `None` if there are too few responses.
fn p90_latency_us(history: &History, from_us: u64, until_us: u64) -> Option<u64> {
    let is_ordinary = |operation: &&ClientOperation| {
        operation.call.is_query() && operation.call.user().is_none_or(|user| !user.ends_with(CRAWLER_USER_ID))
    };
    let of_phase = history.operations.iter().filter(|one| (from_us..until_us).contains(&one.called_us));
    let answered = of_phase.filter(is_ordinary).filter(|one| one.recommendation().is_some());
    let mut took: Vec<u64> = answered.filter_map(ClientOperation::latency_us).collect();
    took.sort_unstable();
    (took.len() >= MIN_RESPONSES).then(|| took[took.len() * 9 / 10])
}

#[cfg(test)]
mod tests {
    use super::super::super::history_builder::{HistoryBuilder, recorded_recommendation};
    use super::*;
    use crate::history::RecordedItemSource;

    fn found(user: &str, took_us: u64) -> Vec<String> {
        let mut builder = HistoryBuilder::new();
        builder.phase(0, RunPhase::Baseline).phase(1_000_000, RunPhase::Chaos).phase(9_000_000, RunPhase::Heal);
        for at in (0..2_000_000).step_by(10_000) {
            builder.recommendation((at, at + 8_000), "u1", recorded_recommendation(RecordedItemSource::Model, &["i1"]));
            if at >= 1_000_000 {
                builder.recommendation(
                    (at, at + took_us),
                    user,
                    recorded_recommendation(RecordedItemSource::Model, &["i1"]),
                );
            }
        }
        let mut violations = ViolationCollector::default();
        check(&builder.history, 5.0, &mut violations);
        violations.evidence.into_iter().map(|one| one.kind).collect()
    }

    #[test]
    fn queries_that_wait_for_somebody_elses_are_told() {
        assert_eq!(found("u2", 206_000), ["others slowed down"]);
        assert!(found("u2", 30_000).is_empty() && found(CRAWLER_USER_ID, 206_000).is_empty());
        let mut violations = ViolationCollector::default();
        check(&HistoryBuilder::new().history, 5.0, &mut violations);
        assert_eq!(violations.evidence[0].kind, "vacuous");
    }
}
