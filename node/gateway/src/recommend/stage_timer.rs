//! The time of each stage of a query, for requests that ask for it.

use super::query_context::QueryContext;
use crate::gateway::Gateway;
use std::time::Duration;

pub(super) struct StageTimer {
    /// Milliseconds by stage, in order of first use.
    pub(super) stages: Vec<(&'static str, f32)>,
    last_recorded_at: Duration,
}

impl StageTimer {
    pub(super) fn new(started: Duration) -> StageTimer {
        StageTimer { stages: Vec::new(), last_recorded_at: started }
    }
}

impl Gateway {
    /// Adds the time since the previous lap to a stage.
    pub(super) fn record_stage_time(&self, draft: &mut QueryContext<'_>, stage: &'static str) {
        if !draft.request.profile {
            return;
        }
        let (StageTimer { stages, last_recorded_at: last }, now) =
            (&mut draft.stage_timer, self.inner.clock.monotonic());
        let ms = now.saturating_sub(std::mem::replace(last, now)).as_secs_f32() * 1_000.0;
        match stages.iter_mut().find(|(name, _)| *name == stage) {
            Some((_, sum)) => *sum += ms,
            None => stages.push((stage, ms)),
        }
    }
}
