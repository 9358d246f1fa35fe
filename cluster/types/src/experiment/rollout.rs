//! Checks that a roll-out gives all users what the experiment tested, and what the operator has looked at.

use super::ExperimentState;
use crate::collection::CollectionState;
use crate::error::{Error, ErrorKind, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What an operator demands of a roll-out, or waives.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutCondition {
    /// The [`CollectionState::arm_fingerprint`] that the arm must still have.
    pub if_fingerprint: Option<String>,
    /// Whether to accept scenarios that were edited after the experiment ended.
    pub is_forced: bool,
}

impl CollectionState {
    /// Returns a text that changes with everything that the roll-out of an arm would copy, activate or replace.
    /// Commands are applied with it, so it must stay the same within a format.
    pub fn arm_fingerprint(&self, experiment: &ExperimentState, arm: usize) -> String {
        let mut fingerprint = format!("{}-{arm}", experiment.id.0);
        for name in experiment.scenarios_of_arm(arm) {
            let revision = self.scenarios.get(name).map_or(0, |scenario| scenario.revision);
            fingerprint += &format!("-r{revision}");
        }
        if let Some(version) = experiment.arms.get(arm).and_then(|state| state.version) {
            fingerprint += &format!("-v{version}-v{}", self.live.map_or(0, |live| live.version));
        }
        fingerprint
    }

    /// Returns the scenarios of an arm that were edited after its experiment ended, until an arm is rolled out.
    pub fn untested_scenarios(&self, experiment: &ExperimentState, arm: usize) -> Vec<String> {
        let Some(end) = experiment.end.as_ref().filter(|end| end.rolled_out_arm.is_none()) else { return Vec::new() };
        let was_edited = |name: &&String| match &end.edited_scenarios {
            Some(edited) => edited.contains(*name),
            None => self.scenario_history.iter().any(|past| past.name == **name && past.replaced_ms > end.ended_ms),
        };
        experiment.scenarios_of_arm(arm).into_iter().filter(was_edited).cloned().collect()
    }

    /// Checks a roll-out against its condition. One that repeats an earlier roll-out changes nothing, so it passes.
    ///
    /// # Errors
    /// `Conflict` if the arm has changed since the operator read it, or if its rules were never tested.
    pub fn check_rollout(&self, experiment: &ExperimentState, arm: usize, condition: &RolloutCondition) -> Result<()> {
        if experiment.rolled_out_arm().is_some() {
            return Ok(());
        }
        let name = &experiment.definition.name;
        let fingerprint = self.arm_fingerprint(experiment, arm);
        if condition.if_fingerprint.as_ref().is_some_and(|expected| *expected != fingerprint) {
            let message = format!(
                "experiment {name}, one of the arm's scenarios or the live version has changed since you read the \
                 experiment, so nothing was rolled out; read it again"
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        match self.untested_scenarios(experiment, arm).first() {
            Some(scenario) if !condition.is_forced => {
                let message = format!(
                    "scenario {scenario} has changed since experiment {name} ended, so its rules were not tested; \
                     test them in a new experiment, or use force to roll the arm out anyway"
                );
                Err(Error::new(ErrorKind::Conflict, message))
            }
            _ => Ok(()),
        }
    }
}

impl ExperimentState {
    /// Returns the arm's scenario, and the experiment's, which a roll-out replaces with it.
    fn scenarios_of_arm(&self, arm: usize) -> BTreeSet<&String> {
        let own = self.definition.arms.get(arm).and_then(|arm| arm.scenario.as_ref());
        own.into_iter().chain(&self.definition.scenario).collect()
    }
}
