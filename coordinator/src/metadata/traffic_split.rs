//! The traffic split: a fraction of users is served by a second version, until the split is ended or the live version
//! changes.

use super::models::model_state_name;
use super::{ApplyResult, CommandEffect, CommandOutput, CoordinatorState, conflict};
use docent_types::Error;
use docent_types::limits::MAX_SPLIT_PERCENT;
use docent_types::metadata::{ModelState, TrafficSplit};

impl CoordinatorState {
    /// Starts, changes or ends the traffic split. Repeating the current split changes nothing, so a retry does not
    /// restart the measurement.
    pub(super) fn set_traffic_split(&mut self, split: Option<TrafficSplit>) -> ApplyResult {
        let version_and_percent = |split: TrafficSplit| (split.version, split.percent);
        if split.map(version_and_percent) == self.metadata.split.map(version_and_percent) {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        if let Some(split) = split {
            self.check_traffic_split(split)?;
            // A version that loses its experiment must not go live automatically afterwards.
            self.model_mut(split.version)?.activate = false;
        }
        let metadata = self.metadata_mut();
        metadata.split = split;
        // Session tokens carry the activation epoch, so a lagging node does not move a user back to the previous
        // version.
        if let Some(live) = &mut metadata.live {
            live.epoch += 1;
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    fn check_traffic_split(&self, TrafficSplit { version, percent, .. }: TrafficSplit) -> Result<(), Error> {
        if !(1..=MAX_SPLIT_PERCENT).contains(&percent) {
            return Err(Error::invalid("percent", format!("percent must be 1 to {MAX_SPLIT_PERCENT}")));
        }
        let state = self.model(version)?.state;
        let live = self.metadata.live.ok_or_else(|| conflict("no version is live; activate one to compare with"))?;
        if state != ModelState::Staged && live.previous != Some(version) {
            let needs = "a split needs a staged version or the previous live one";
            return Err(conflict(format!("version {version} is {}; {needs}", model_state_name(state))));
        }
        Ok(())
    }
}
