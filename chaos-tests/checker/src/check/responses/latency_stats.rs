//! Query availability and latency, broken down by the kind of fault that was active.

use super::super::{FaultSpan, fault_spans};
use super::is_unexcused_failure;
use crate::fault::FaultKind;
use crate::history::{ClientOperation, History};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Statistics of the queries that overlapped one kind of fault. A query that overlapped several kinds counts for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FaultQueryStats {
    /// The kind of fault; `None` for queries during which no fault was active.
    pub kind: Option<FaultKind>,
    /// The number of queries, excluding failures that a fault of the gateway excuses.
    pub queries: u64,
    /// The number of those queries that failed.
    pub failed: u64,
    /// The number of responses without full coverage.
    pub degraded: u64,
    /// The median latency of successful queries, in microseconds.
    pub p50_us: u64,
    /// The 99th percentile of that latency.
    pub p99_us: u64,
    pub max_us: u64,
}

#[derive(Default)]
struct QuerySamples {
    failed: u64,
    degraded: u64,
    latencies_us: Vec<u64>,
}

/// Returns query statistics for each kind of fault in a history. The entry for fault-free queries comes first.
pub fn query_stats_by_fault(history: &History) -> Vec<FaultQueryStats> {
    let spans = fault_spans(history);
    let mut samples_by_kind: BTreeMap<Option<FaultKind>, QuerySamples> = BTreeMap::new();
    for operation in history.operations.iter().filter(|operation| operation.call.is_query()) {
        for kind in active_fault_kinds(operation, &spans) {
            let samples = samples_by_kind.entry(kind).or_default();
            match (operation.recommendation(), operation.latency_us()) {
                (Some(recommendation), Some(latency_us)) => {
                    samples.latencies_us.push(latency_us);
                    samples.degraded += u64::from(!recommendation.has_full_coverage());
                }
                _ => samples.failed += u64::from(is_unexcused_failure(operation, &spans)),
            }
        }
    }
    samples_by_kind.into_iter().map(|(kind, samples)| summarize_samples(kind, samples)).collect()
}

fn active_fault_kinds(operation: &ClientOperation, spans: &[FaultSpan]) -> Vec<Option<FaultKind>> {
    let until_us = operation.returned_us.unwrap_or(operation.called_us);
    let mut kinds: Vec<Option<FaultKind>> = spans
        .iter()
        .filter(|span| span.overlaps(operation.called_us, until_us))
        .map(|span| Some(span.fault.kind()))
        .collect();
    kinds.sort_unstable();
    kinds.dedup();
    if kinds.is_empty() { vec![None] } else { kinds }
}

fn summarize_samples(kind: Option<FaultKind>, mut samples: QuerySamples) -> FaultQueryStats {
    samples.latencies_us.sort_unstable();
    FaultQueryStats {
        kind,
        queries: samples.latencies_us.len() as u64 + samples.failed,
        failed: samples.failed,
        degraded: samples.degraded,
        p50_us: percentile(&samples.latencies_us, 50),
        p99_us: percentile(&samples.latencies_us, 99),
        max_us: percentile(&samples.latencies_us, 100),
    }
}

/// Returns the smallest sample that is at least as large as `percent` percent of the samples (the nearest-rank
/// method), or 0 if there are none.
fn percentile(sorted_samples: &[u64], percent: usize) -> u64 {
    let rank = (sorted_samples.len() * percent).div_ceil(100).max(1);
    sorted_samples.get(rank - 1).copied().unwrap_or(0)
}
