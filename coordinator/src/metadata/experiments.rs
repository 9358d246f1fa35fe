//! The lifecycle of an experiment: running, ended, final and removed.
//!
//! A node computes the counts, the points of the history and the guardrail's decisions. This module only stores them.

use super::models::model_state_name;
use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput, conflict, not_bootstrapped, not_found};
use docent_types::experiment::results::{ExperimentCounts, HistoryPoint, push_history_point};
use docent_types::experiment::rollout::RolloutCondition;
use docent_types::experiment::{
    ArmDefinition, ArmModel, ArmState, ArmStop, CONTROL_ARM, ExperimentChange, ExperimentDefinition, ExperimentEnd,
    ExperimentId, ExperimentState, MAX_EXPERIMENTS, MAX_RUNNING_EXPERIMENTS,
};
use docent_types::rules::ScenarioEdit;
use docent_types::schedule::TrainingSchedule;
use docent_types::upgrade::Feature;
use docent_types::{Error, Result};
use std::collections::BTreeSet;
use std::sync::Arc;

const CHANGED: ApplyResult = Ok(CommandEffect::Changed(CommandOutput::Done));
const UNCHANGED: ApplyResult = Ok(CommandEffect::Unchanged(CommandOutput::Done));

impl CollectionEditor<'_> {
    pub(super) fn change_experiment(&mut self, change: ExperimentChange) -> ApplyResult {
        match change {
            ExperimentChange::Start { definition, now_ms } => self.start_experiment(definition, now_ms),
            ExperimentChange::End { name, now_ms } => {
                let experiment = self.experiment(&name)?;
                if !experiment.is_running() {
                    return UNCHANGED;
                }
                self.end_experiment(experiment.id, now_ms, "it was ended on request".to_owned());
                CHANGED
            }
            ExperimentChange::RollOut { id, arm, now_ms, condition } => self.roll_out_arm(id, arm, &condition, now_ms),
            ExperimentChange::Remove { name } => {
                if self.experiment(&name)?.is_running() {
                    return Err(conflict(format!("experiment {name} is running; end it first")));
                }
                if let Some(removed) = self.collection_mut().experiments.remove(&name) {
                    self.record_former_arm_schedules(&removed.definition);
                }
                CHANGED
            }
            ExperimentChange::Record { id, counts, point, is_final } => self.record_counts(id, counts, point, is_final),
            ExperimentChange::StopArms { id, arms, counts, point, now_ms } => {
                self.stop_arms(id, &arms, counts, point, now_ms)
            }
        }
    }

    fn start_experiment(&mut self, definition: ExperimentDefinition, now_ms: i64) -> ApplyResult {
        definition.validate()?;
        self.cluster.cluster.as_ref().ok_or_else(not_bootstrapped)?;
        if let Some(existing) = self.collection.experiments.get(&definition.name) {
            if existing.is_running() && existing.definition == definition {
                return UNCHANGED;
            }
            let message = format!("experiment {} exists already; choose another name", definition.name);
            return Err(conflict(message).with_field_prefix("name"));
        }
        self.check_room_for(&definition)?;
        self.check_scenario_exists(definition.scenario.as_deref())?;
        let mut arms = Vec::with_capacity(definition.arms.len());
        for (index, arm) in definition.arms.iter().enumerate() {
            let state = self.initial_arm_state(&definition, arm);
            arms.push(state.map_err(|error| error.with_field_prefix(&format!("arms[{index}]")))?);
        }

        for arm in &definition.arms {
            // A version that loses its experiment must not go live automatically, now or afterwards.
            if let ArmModel::Version(version) = arm.model {
                self.model_mut(version)?.activate = false;
            }
        }
        // The id follows the clock, so that it is new even if the coordinators were recovered from an older state.
        let id = ExperimentId((self.collection.last_experiment_id.0 + 1).max(u64::try_from(now_ms).unwrap_or(0)));
        let experiment = ExperimentState {
            id,
            definition,
            started_ms: now_ms,
            end: None,
            arms,
            changed_scenarios: BTreeSet::new(),
            counts: None,
            is_final: false,
            history: Vec::new(),
        };
        let collection = self.collection_mut();
        collection.last_experiment_id = id;
        collection.experiments.insert(experiment.definition.name.clone(), Arc::new(experiment));
        self.advance_activation_epoch();
        CHANGED
    }

    /// Gives all users what an arm got. If a step fails, the editor discards the earlier ones.
    fn roll_out_arm(&mut self, id: ExperimentId, arm: usize, condition: &RolloutCondition, now_ms: i64) -> ApplyResult {
        let collection = self.collection.clone();
        let experiment =
            collection.experiment_by_id(id).ok_or_else(|| not_found("the experiment was removed".to_owned()))?;
        let definition = &experiment.definition;
        let name = &definition.name;
        let chosen = definition.arms.get(arm).ok_or_else(|| not_found(format!("experiment {name} has no such arm")))?;
        match experiment.rolled_out_arm() {
            Some(earlier) if earlier == arm => return UNCHANGED,
            Some(_) => return Err(conflict(format!("another arm of experiment {name} was rolled out already"))),
            None => {}
        }
        if self.cluster.supports(Feature::ActionPreconditions) {
            collection.check_rollout(experiment, arm, condition)?;
        }

        // The version goes live before the end, after which it may no longer count as loaded.
        if let Some(version) = experiment.arms[arm].version {
            self.check_version_is_loaded(version)?;
            let was_live = self.collection.live.is_some_and(|live| live.version == version);
            self.activate_manually(version)?;
            // The winner may be older than the live version, but its settings are to be trained from now on.
            if !was_live {
                self.set_rolled_back(false);
            }
        }
        if experiment.is_running() {
            self.end_experiment(id, now_ms, format!("arm {} was rolled out", chosen.name));
        }
        // The scenario changes after the end, so that the results do not warn of an edit.
        if let Some(source) = definition.own_scenario(arm) {
            let Some(target) = definition.scenario.clone() else {
                return Err(conflict(format!(
                    "experiment {name} is not limited to a scenario that {source} could replace; end it, and add the \
                     rules of {source} to the scenarios that should have them"
                )));
            };
            self.check_scenario_exists(Some(source))?;
            let mut rules = collection.scenarios[source].rules.clone();
            if let Some(row) = collection.scenarios.get(&target) {
                rules.inherit_list(&row.rules);
            }
            let edit = ScenarioEdit { changes: [(target, Some(rules))].into(), if_revision: None };
            self.edit_scenarios(edit, now_ms)?;
        }
        if let Some(end) = self.experiment_mut(id).and_then(|experiment| experiment.end.as_mut()) {
            end.rolled_out_arm = Some(arm);
        }
        CHANGED
    }

    /// Checks that a running experiment of a backup has its scenarios and versions here, and overlaps no other.
    pub(super) fn check_experiment_can_continue(&self, experiment: &ExperimentState) -> Result<()> {
        self.check_room_for(&experiment.definition)?;
        self.check_scenario_exists(experiment.definition.scenario.as_deref())?;
        for (arm, state) in experiment.definition.arms.iter().zip(&experiment.arms) {
            self.check_scenario_exists(arm.scenario.as_deref())?;
            if let Some(version) = state.version.filter(|_| state.stop.is_none()) {
                self.check_version_is_loaded(version)?;
            }
        }
        Ok(())
    }

    /// Checks the limits, and that no request would take part in two experiments.
    fn check_room_for(&self, definition: &ExperimentDefinition) -> Result<()> {
        if self.collection.experiments.len() >= MAX_EXPERIMENTS {
            return Err(conflict(format!("there are {MAX_EXPERIMENTS} experiments already; remove an ended one")));
        }
        if self.collection.running_experiments().count() >= MAX_RUNNING_EXPERIMENTS {
            return Err(conflict(format!("{MAX_RUNNING_EXPERIMENTS} experiments are running already; end one first")));
        }
        for other in self.collection.running_experiments().map(|other| &other.definition) {
            if definition.scenario.is_none() || other.scenario.is_none() || definition.scenario == other.scenario {
                return Err(conflict(format!(
                    "experiment {} is running on some of the same requests; end it first. Experiments can run side \
                     by side if each is limited to a scenario of its own",
                    other.name
                )));
            }
        }
        Ok(())
    }

    fn check_scenario_exists(&self, name: Option<&str>) -> Result<()> {
        match name {
            Some(name) if !self.collection.scenarios.contains_key(name) => {
                Err(not_found(format!("there is no scenario {name:?}")).with_field_prefix("scenario"))
            }
            _ => Ok(()),
        }
    }

    fn initial_arm_state(&self, definition: &ExperimentDefinition, arm: &ArmDefinition) -> Result<ArmState> {
        self.check_scenario_exists(arm.scenario.as_deref())?;
        let version = match &arm.model {
            ArmModel::Live => None,
            ArmModel::Version(version) => {
                self.check_version_is_loaded(*version).map_err(|error| error.with_field_prefix("version"))?;
                Some(*version)
            }
            ArmModel::Schedule(name) => {
                let version = self.first_scheduled_version(definition, name);
                Some(version.map_err(|error| error.with_field_prefix("schedule"))?)
            }
        };
        Ok(ArmState { version, ..ArmState::default() })
    }

    fn check_version_is_loaded(&self, version: u64) -> Result<()> {
        let state = model_state_name(self.model(version)?.state);
        if self.collection.is_unloaded_rollback_target(self.cluster, version) {
            return Err(conflict(format!(
                "version {version} is unloaded while a newer version is in training or waits to go live; choose \
                 another one"
            )));
        }
        if !self.collection.is_version_loaded(self.cluster, version) {
            let needs = "an arm needs a staged version, the live one or the previous live one";
            return Err(conflict(format!("version {version} is {state}; {needs}")));
        }
        Ok(())
    }

    /// Returns the version with which an arm that follows the schedule `name` starts.
    fn first_scheduled_version(&self, definition: &ExperimentDefinition, name: &str) -> Result<u64> {
        let scheduled = self.collection.schedules.get(name);
        let scheduled = scheduled.ok_or_else(|| not_found(format!("there is no schedule {name:?}")))?;
        check_schedule_stays_apart(definition, &scheduled.schedule)?;
        let newest_first = self.bookkeeping.version_schedules.iter().rev();
        let mut versions = newest_first.filter(|(_, schedule)| *schedule == name).map(|(version, _)| *version);
        versions.find(|version| self.can_serve_arm(*version)).ok_or_else(|| {
            conflict(format!(
                "schedule {name} has no loaded version that passed the quality gate; wait for its next job, and see \
                 `docent models list`"
            ))
        })
    }

    fn can_serve_arm(&self, version: u64) -> bool {
        let Some(model) = self.collection.models.get(&version) else { return false };
        let is_held_back =
            model.below_baseline_reason().is_some() || self.collection.failed_gate_reason(model).is_some();
        self.collection.is_version_loaded(self.cluster, version) && !is_held_back
    }

    /// Gives a version that has just been staged to the arms that follow its schedule.
    pub(super) fn advance_scheduled_arms(&mut self, version: u64) {
        let Some(schedule) = self.bookkeeping.version_schedules.get(&version) else { return };
        let followed = ArmModel::Schedule(schedule.clone());
        if !self.can_serve_arm(version) {
            return;
        }
        for experiment in self.running_experiments_mut() {
            for (state, arm) in experiment.arms.iter_mut().zip(&experiment.definition.arms) {
                if arm.model == followed && state.version < Some(version) {
                    state.previous_version = state.version.replace(version);
                }
            }
        }
    }

    /// Ends the experiments that have an arm with a version that can no longer serve.
    pub(super) fn end_experiments_with_version(&mut self, version: u64) {
        let collection = self.collection.clone();
        for experiment in collection.running_experiments() {
            if experiment.arms.iter().any(|arm| arm.stop.is_none() && arm.version == Some(version)) {
                // The command has no time of its own, so the latest one that the experiment knows stands in.
                let ended_ms = experiment.counts.as_ref().map_or(experiment.started_ms, |counts| counts.counted_at_ms);
                self.end_experiment(experiment.id, ended_ms, format!("version {version} failed"));
            }
        }
    }

    /// Checks that no running experiment depends on a schedule that is to be removed.
    pub(super) fn check_schedule_is_unused(&self, name: &str) -> Result<()> {
        match self.collection.running_experiments().find(|experiment| experiment.definition.follows_schedule(name)) {
            Some(experiment) => Err(in_use_error("schedule", name, experiment)),
            None => Ok(()),
        }
    }

    /// Checks that no running experiment depends on a scenario that is to be removed.
    pub(super) fn check_scenario_is_unused(&self, name: &str) -> Result<()> {
        match self.collection.running_experiments().find(|experiment| experiment.definition.uses_scenario(name)) {
            Some(experiment) => Err(in_use_error("scenario", name, experiment)),
            None => Ok(()),
        }
    }

    /// Notes the edit of a scenario in the experiments that use it, so that results and roll-outs can say so.
    pub(super) fn record_scenario_edit(&mut self, name: &str) {
        for experiment in self.running_experiments_mut() {
            if experiment.definition.uses_scenario(name) {
                experiment.changed_scenarios.insert(name.to_owned());
            }
        }
        for experiment in self.collection_mut().experiments.values_mut() {
            if experiment.definition.uses_scenario(name)
                && experiment.rolled_out_arm().is_none()
                && let Some(end) = &mut Arc::make_mut(experiment).end
                && let Some(edited) = &mut end.edited_scenarios
            {
                edited.insert(name.to_owned());
            }
        }
    }

    fn end_experiment(&mut self, id: ExperimentId, ended_ms: i64, reason: String) {
        let edited_scenarios = self.cluster.supports(Feature::ActionPreconditions).then(BTreeSet::new);
        if let Some(experiment) = self.experiment_mut(id) {
            experiment.end = Some(ExperimentEnd { ended_ms, reason, rolled_out_arm: None, edited_scenarios });
        }
        self.advance_activation_epoch();
    }

    /// Stores counts, unless newer or final ones are stored already.
    fn record_counts(
        &mut self,
        id: ExperimentId,
        counts: ExperimentCounts,
        point: HistoryPoint,
        is_final: bool,
    ) -> ApplyResult {
        let Some(experiment) = self.collection.experiment_by_id(id) else { return UNCHANGED };
        let is_newer = experiment.counts.as_ref().is_none_or(|stored| stored.counted_at_ms < counts.counted_at_ms);
        let corrects_date = !super::legacy::has_old_effects(self.cluster)
            && experiment.counts.as_ref().is_some_and(|stored| counts.corrects_date_of(stored, experiment.started_ms));
        let is_wanted = if is_final { !experiment.is_running() } else { is_newer || corrects_date };
        if experiment.is_final || !is_wanted {
            return UNCHANGED;
        }
        if corrects_date && let Some(experiment) = self.experiment_mut(id) {
            for earlier in &mut experiment.history {
                earlier.counted_at_ms = earlier.counted_at_ms.min(counts.counted_at_ms);
            }
        }
        self.store_counts(id, counts, point, is_final);
        CHANGED
    }

    fn store_counts(&mut self, id: ExperimentId, counts: ExperimentCounts, point: HistoryPoint, is_final: bool) {
        if let Some(experiment) = self.experiment_mut(id) {
            experiment.counts = Some(counts);
            experiment.is_final = is_final;
            push_history_point(&mut experiment.history, point);
        }
    }

    /// Stops arms, and ends the experiment if only the control is left.
    fn stop_arms(
        &mut self,
        id: ExperimentId,
        arms: &[usize],
        counts: ExperimentCounts,
        point: HistoryPoint,
        now_ms: i64,
    ) -> ApplyResult {
        let Some(experiment) = self.collection.experiment_by_id(id) else { return UNCHANGED };
        let is_active = |index: &usize| *index != CONTROL_ARM && experiment.arms[*index].stop.is_none();
        let active_arms = (0..experiment.arms.len()).filter(is_active);
        let (stopped, remaining): (Vec<usize>, Vec<usize>) = active_arms.partition(|index| arms.contains(index));
        if !experiment.is_running() || stopped.is_empty() || counts.arms.len() != experiment.arms.len() {
            return UNCHANGED;
        }

        if let Some(experiment) = self.experiment_mut(id) {
            for index in stopped {
                experiment.arms[index].stop = Some(ArmStop {
                    counted_at_ms: counts.counted_at_ms,
                    arm: counts.arms[index],
                    control: counts.arms[CONTROL_ARM],
                });
            }
        }
        self.store_counts(id, counts, point, remaining.is_empty());
        if remaining.is_empty() {
            self.end_experiment(id, now_ms, "the guardrail stopped every arm but the control".to_owned());
        } else {
            self.advance_activation_epoch();
        }
        CHANGED
    }

    /// Session tokens carry the activation epoch, so a lagging node waits for the change before it serves their users.
    pub(super) fn advance_activation_epoch(&mut self) {
        if let Some(live) = &mut self.collection_mut().live {
            live.epoch += 1;
        }
    }

    fn experiment(&self, name: &str) -> Result<&ExperimentState> {
        let experiment = self.collection.experiments.get(name).map(Arc::as_ref);
        experiment.ok_or_else(|| not_found(format!("there is no experiment {name:?}")))
    }

    fn experiment_mut(&mut self, id: ExperimentId) -> Option<&mut ExperimentState> {
        self.collection_mut().experiments.values_mut().find(|experiment| experiment.id == id).map(Arc::make_mut)
    }

    fn running_experiments_mut(&mut self) -> impl Iterator<Item = &mut ExperimentState> {
        self.collection_mut().experiments.values_mut().filter(|experiment| experiment.is_running()).map(Arc::make_mut)
    }
}

/// Checks that the versions of an arm's schedule do not go live while another arm is served by the live version.
pub(super) fn check_schedule_stays_apart(definition: &ExperimentDefinition, schedule: &TrainingSchedule) -> Result<()> {
    let has_live_arm = definition.arms.iter().any(|arm| arm.model == ArmModel::Live);
    if schedule.settings.activate && has_live_arm && definition.follows_schedule(&schedule.name) {
        return Err(conflict(format!(
            "schedule {} activates its versions, so two arms of experiment {} would get the same model; set the \
             schedule with --no-activate",
            schedule.name, definition.name
        )));
    }
    Ok(())
}

fn in_use_error(kind: &str, name: &str, experiment: &ExperimentState) -> Error {
    conflict(format!("experiment {} uses {kind} {name}; end the experiment first", experiment.definition.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::CoordinatorCommand;
    use crate::metadata::property_tests::MetadataFixture;
    use crate::planner::tests::start_experiment;
    use docent_types::ErrorKind;
    use docent_types::rules::BusinessRules;

    fn set_length(log: &mut MetadataFixture, scenario: &str, n: u32, now_ms: i64) {
        let rules = BusinessRules { n: Some(n), ..BusinessRules::default() };
        let edit = ScenarioEdit { changes: [(scenario.to_owned(), Some(rules))].into(), if_revision: None };
        log.expect_ok(CoordinatorCommand::EditScenarios { edit, now_ms });
    }

    /// Starts an experiment on the scenario `row`, whose second arm has the scenario `short`.
    fn running_experiment(format: u8) -> MetadataFixture {
        let mut log = MetadataFixture::with_nodes(1);
        log.expect_ok(CoordinatorCommand::InitializeFormat(format));
        set_length(&mut log, "row", 10, 0);
        set_length(&mut log, "short", 3, 0);
        let mut start = start_experiment(ArmModel::Live);
        if let CoordinatorCommand::ChangeExperiment(ExperimentChange::Start { definition, .. }) = &mut start {
            definition.scenario = Some("row".to_owned());
            definition.arms[1].scenario = Some("short".to_owned());
        }
        log.expect_ok(start);
        log
    }

    fn end(log: &mut MetadataFixture) {
        log.expect_ok(CoordinatorCommand::ChangeExperiment(ExperimentChange::End { name: "test".into(), now_ms: 5 }));
    }

    fn roll_out(log: &mut MetadataFixture, condition: RolloutCondition) -> Option<ErrorKind> {
        let change =
            ExperimentChange::RollOut { id: log.collection().last_experiment_id, arm: 1, now_ms: 9, condition };
        log.apply(CoordinatorCommand::ChangeExperiment(change)).err().map(|error| error.kind)
    }

    fn as_read_now(log: &MetadataFixture) -> RolloutCondition {
        let fingerprint = log.collection().arm_fingerprint(&log.collection().experiments["test"], 1);
        RolloutCondition { if_fingerprint: Some(fingerprint), is_forced: false }
    }

    #[test]
    fn rules_that_were_edited_after_the_end_are_rolled_out_only_by_force() {
        for scenario in ["short", "row"] {
            let mut log = running_experiment(Feature::ActionPreconditions.format());
            end(&mut log);
            set_length(&mut log, scenario, 7, 0);
            assert_eq!(roll_out(&mut log, RolloutCondition::default()), Some(ErrorKind::Conflict));
            assert_eq!(roll_out(&mut log, RolloutCondition { if_fingerprint: None, is_forced: true }), None);
            assert_eq!(roll_out(&mut log, RolloutCondition::default()), None, "a repetition changes nothing");
        }
    }

    #[test]
    fn a_roll_out_is_refused_if_a_scenario_has_changed_since_the_arm_was_read() {
        let mut log = running_experiment(Feature::ActionPreconditions.format());
        for scenario in ["short", "row"] {
            let condition = as_read_now(&log);
            set_length(&mut log, scenario, 7, 0);
            assert_eq!(roll_out(&mut log, condition), Some(ErrorKind::Conflict));
        }
        let condition = as_read_now(&log);
        end(&mut log);
        assert_eq!(roll_out(&mut log, condition), None);
    }

    #[test]
    fn before_the_upgrade_is_finalized_the_history_names_untested_scenarios() {
        let mut log = running_experiment(Feature::ActionPreconditions.format() - 1);
        set_length(&mut log, "row", 8, 4);
        end(&mut log);
        set_length(&mut log, "short", 7, 6);
        let experiment = log.collection().experiments["test"].clone();
        assert_eq!(experiment.end.as_ref().unwrap().edited_scenarios, None);
        assert_eq!(log.collection().untested_scenarios(&experiment, 1), ["short"]);
        assert_eq!(roll_out(&mut log, RolloutCondition::default()), None, "older binaries apply the same entry");
    }
}
