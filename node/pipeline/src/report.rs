//! What the stages observe while a request runs. It is the only mutable state that they share.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::coverage::CoverageTracker;
use crate::exposure::ExposureReport;
use docent_types::ItemId;
use std::collections::BTreeSet;
use std::time::Duration;

/// The warnings, shard coverage and timings of one request.
pub(crate) struct QueryReport {
    pub(crate) warnings: Vec<String>,
    pub(crate) coverage: CoverageTracker,
    pub(crate) exposure: ExposureReport,
    /// The candidates that the backfill channel has returned in any round.
    pub(crate) backfilled_items: BTreeSet<ItemId>,
    /// The number of items without likes from which the current round has drawn a sample for exploration.
    pub(crate) unliked_item_count: u64,
    /// True if the item for which similar items were requested was not found.
    pub(crate) is_item_unknown: bool,
    /// Milliseconds by stage name, in order of first use. Empty unless the request sets `profile`.
    pub(crate) stage_times_ms: Vec<(&'static str, f32)>,
    last_stage_ended_at: Duration,
}

impl QueryReport {
    /// Starts a report with the warnings that arose while the request was validated.
    pub(crate) fn new(context: &QueryContext<'_, impl PipelineBackend>) -> QueryReport {
        QueryReport {
            warnings: context.rules.warnings.clone(),
            coverage: CoverageTracker::default(),
            exposure: ExposureReport::default(),
            backfilled_items: BTreeSet::new(),
            unliked_item_count: 0,
            is_item_unknown: false,
            stage_times_ms: Vec::new(),
            last_stage_ended_at: context.started_at,
        }
    }

    pub(crate) fn warn(&mut self, warning: impl Into<String>) {
        self.warnings.push(warning.into());
    }

    /// Adds a warning unless an earlier fetch round has added it already.
    pub(crate) fn warn_once(&mut self, warning: &str) {
        if !self.warnings.iter().any(|existing| existing == warning) {
            self.warn(warning);
        }
    }

    /// Adds the time since the previous call to `stage`, if the request asks for a profile. The stage's name appears in
    /// the response.
    pub(crate) fn record_stage_time(&mut self, context: &QueryContext<'_, impl PipelineBackend>, stage: &'static str) {
        if !context.request.profile {
            return;
        }
        let now = context.backend.clock().monotonic();
        let elapsed_ms = now.saturating_sub(self.last_stage_ended_at).as_secs_f32() * 1_000.0;
        self.last_stage_ended_at = now;
        match self.stage_times_ms.iter_mut().find(|(name, _)| *name == stage) {
            Some((_, total_ms)) => *total_ms += elapsed_ms,
            None => self.stage_times_ms.push((stage, elapsed_ms)),
        }
    }
}
