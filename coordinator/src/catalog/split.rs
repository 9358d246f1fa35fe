//! The split: a share of the users gets a second version, until it is ended or the live version changes.

use super::models::name;
use super::{Answer, Applied, State, Step, conflict};
use docent_types::Error;
use docent_types::catalog::{ModelState, TrafficSplit};

impl State {
    /// Repeating the current split changes nothing, so a retry does not restart the measurement.
    pub(super) fn set_split(&mut self, split: Option<TrafficSplit>) -> Applied {
        let terms = |split: TrafficSplit| (split.version, split.percent);
        if split.map(terms) == self.catalog.split.map(terms) {
            return Ok(Step::Same(Answer::Done));
        }
        if let Some(split) = split {
            self.check_split(split)?;
            // A version that loses its experiment must not go live by itself afterwards.
            self.model_mut(split.version)?.activate = false;
        }
        let catalog = self.catalog_mut();
        catalog.split = split;
        // Sessions carry the epoch, so a user is not sent back by a node that lags.
        catalog.live.iter_mut().for_each(|live| live.epoch += 1);
        Ok(Step::Changed(Answer::Done))
    }

    fn check_split(&self, TrafficSplit { version, percent, .. }: TrafficSplit) -> Result<(), Error> {
        if !(1..100).contains(&percent) {
            return Err(Error::invalid("percent", "percent must be 1 to 99"));
        }
        let state = self.model(version)?.state;
        let live = self.catalog.live.ok_or_else(|| conflict("no version is live; activate one to compare with"))?;
        if state != ModelState::Staged && live.previous != Some(version) {
            let needs = "a split needs a staged version or the previous live one";
            return Err(conflict(format!("version {version} is {}; {needs}", name(state))));
        }
        Ok(())
    }
}
