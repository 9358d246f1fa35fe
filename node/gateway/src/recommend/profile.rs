//! The time of each stage of a query, for requests that ask for it.

use super::draft::Draft;
use crate::gateway::Gateway;
use std::time::Duration;

pub(super) struct Profile {
    /// Milliseconds by stage, in order of first use.
    pub(super) stages: Vec<(&'static str, f32)>,
    last: Duration,
}

impl Profile {
    pub(super) fn new(started: Duration) -> Profile {
        Profile { stages: Vec::new(), last: started }
    }
}

impl Gateway {
    /// Adds the time since the previous lap to a stage.
    pub(super) fn lap(&self, draft: &mut Draft<'_>, stage: &'static str) {
        if !draft.request.profile {
            return;
        }
        let (Profile { stages, last }, now) = (&mut draft.profile, self.shared.clock.monotonic());
        let ms = now.saturating_sub(std::mem::replace(last, now)).as_secs_f32() * 1_000.0;
        match stages.iter_mut().find(|(name, _)| *name == stage) {
            Some((_, sum)) => *sum += ms,
            None => stages.push((stage, ms)),
        }
    }
}
