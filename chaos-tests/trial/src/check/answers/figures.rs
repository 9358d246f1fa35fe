//! Query availability and latency, broken down by the kind of fault that was active.

use super::super::{Span, spans};
use super::is_failure;
use crate::fault::Kind;
use crate::history::{History, Operation};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Statistics of the queries that overlapped one kind of fault. A query that overlapped several kinds counts for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClassFigures {
    /// The kind of fault; `None` for queries during which no fault was active.
    pub kind: Option<Kind>,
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
struct Class {
    failed: u64,
    degraded: u64,
    took_us: Vec<u64>,
}

/// Returns query statistics for each kind of fault in a history. The entry for fault-free queries comes first.
pub fn classes(history: &History) -> Vec<ClassFigures> {
    let spans = spans(history);
    let mut classes: BTreeMap<Option<Kind>, Class> = BTreeMap::new();
    for operation in history.operations.iter().filter(|operation| operation.call.is_query()) {
        for kind in kinds(operation, &spans) {
            let class = classes.entry(kind).or_default();
            match (operation.listing(), operation.took_us()) {
                (Some(listing), Some(took_us)) => {
                    class.took_us.push(took_us);
                    class.degraded += u64::from(!listing.is_full());
                }
                _ => class.failed += u64::from(is_failure(operation, &spans)),
            }
        }
    }
    classes.into_iter().map(|(kind, class)| figures(kind, class)).collect()
}

fn kinds(operation: &Operation, spans: &[Span]) -> Vec<Option<Kind>> {
    let until = operation.returned_us.unwrap_or(operation.called_us);
    let mut kinds: Vec<Option<Kind>> = spans
        .iter()
        .filter(|span| span.touches(operation.called_us, until))
        .map(|span| Some(span.fault.kind()))
        .collect();
    kinds.sort_unstable();
    kinds.dedup();
    if kinds.is_empty() { vec![None] } else { kinds }
}

fn figures(kind: Option<Kind>, mut class: Class) -> ClassFigures {
    class.took_us.sort_unstable();
    let count = class.took_us.len();
    // Nearest-rank method: the smallest sample that is at least as large as `percent` percent of the samples.
    let percentile =
        |percent: usize| class.took_us.get((count * percent).div_ceil(100).max(1) - 1).copied().unwrap_or(0);
    ClassFigures {
        kind,
        queries: count as u64 + class.failed,
        failed: class.failed,
        degraded: class.degraded,
        p50_us: percentile(50),
        p99_us: percentile(99),
        max_us: percentile(100),
    }
}
