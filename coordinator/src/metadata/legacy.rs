//! Clusters of format 34, which release 0.2.0 wrote: the effects of their log entries, and the step to format 35.
//!
//! No node serves in such a cluster, so its leading coordinator raises the format without waiting for an operator. The
//! entries before that one keep the effect that they had, or a coordinator that replays them would diverge.

use super::continuation::retraining_settings;
use super::{
    ApplyResult, CollectionEditor, CommandEffect, CommandOutput, CoordinatorCommand, CoordinatorState, conflict,
};
use docent_types::codec::{FORMAT_VERSION, MIN_PEER_FORMAT};
use docent_types::collection::CollectionState;
use docent_types::legacy::MIN_DATA_FORMAT;
use docent_types::metadata::ClusterMetadata;
use docent_types::schema::Schema;
use docent_types::training::TrainSettings;
use docent_types::{DAY_MS, NodeId};

/// Returns true if commands have the effects of format 34: every recorded time is trusted, and neither rollbacks nor
/// the schedules of former arms are recorded.
pub(super) fn has_old_effects(cluster: &ClusterMetadata) -> bool {
    cluster.upgrade.finalized_format.is_none_or(|format| format <= MIN_DATA_FORMAT)
}

/// Returns the schema with which a collection begins. In format 34, that has no automatic expiry.
pub(super) fn initial_schema(cluster: &ClusterMetadata) -> Schema {
    if has_old_effects(cluster) { Schema::default() } else { Schema::for_new_collection() }
}

/// Returns the command that lets the nodes of an old cluster serve.
///
/// An older coordinator would stop at that entry, so it waits until every other one runs this binary or is down.
pub(crate) fn due_format_raise(cluster: &ClusterMetadata, leader: NodeId) -> Option<CoordinatorCommand> {
    if !cluster.is_too_old_to_serve() {
        return None;
    }
    let mut followers = cluster.coordinators.values().filter(|member| member.is_alive && member.id != leader);
    let are_upgraded =
        followers.all(|member| cluster.member_build(member.id).is_some_and(|build| build.format >= FORMAT_VERSION));
    are_upgraded.then_some(CoordinatorCommand::RaiseFormat(MIN_PEER_FORMAT))
}

impl CoordinatorState {
    pub(super) fn raise_format(&mut self, format: u8) -> CommandEffect {
        if self.metadata.format() >= format {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        self.metadata_mut().upgrade.finalized_format = Some(format);
        CommandEffect::Changed(CommandOutput::Done)
    }
}

impl CollectionEditor<'_> {
    /// Applies [`CoordinatorCommand::QueueDailyJob`], which only logs of format 34 contain.
    pub(super) fn queue_daily_job(&mut self, now_ms: i64) -> ApplyResult {
        let Some(live) = self.collection.live_model().filter(|_| is_daily_job_due(&self.collection, now_ms)) else {
            return Err(conflict("no daily job is due"));
        };
        self.queue_job(TrainSettings { activate: live.settings.activate, ..retraining_settings(live) }, now_ms)?;
        let job = self.job_mut(self.last_job_id)?;
        job.is_daily = true;
        Ok(CommandEffect::Changed(CommandOutput::Job(Box::new(job.clone()))))
    }
}

fn is_daily_job_due(collection: &CollectionState, now_ms: i64) -> bool {
    let (Some(live), Some(model)) = (collection.live, collection.live_model()) else { return false };
    let last_job_ms = collection.jobs.values().next_back().map_or(model.created_ms, |job| job.created_ms);
    !collection.schema.is_daily_training_off
        && collection.schedules.is_empty()
        && model.settings.upload_id().is_none()
        && now_ms.saturating_sub(last_job_ms) >= DAY_MS
        && live.auto_activate_above <= live.version
        && collection.requested_rollback_target().is_none()
        && collection.running_experiments().next().is_none()
        && collection.jobs.values().all(|job| job.state.is_finished())
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::upgrade::BuildInfo;

    const LEADER: NodeId = NodeId(1);

    /// Returns a cluster with three coordinators that last reported a binary of `format`.
    fn cluster_with_format(format: u8) -> CoordinatorState {
        let mut state = CoordinatorState::default();
        let members = (1..=3).map(|id| (NodeId(id), format!("c{id}:1"))).collect();
        state.apply(1, CoordinatorCommand::InitializeFormat(format)).unwrap();
        state.apply(2, CoordinatorCommand::RegisterCoordinators(members)).unwrap();
        for id in 1..=3 {
            let build = BuildInfo { format, ..BuildInfo::with_commit("abc") };
            state.apply(3, CoordinatorCommand::RecordBuild { member: NodeId(id), build }).unwrap();
        }
        state
    }

    #[test]
    fn the_format_of_an_old_cluster_is_raised_once_no_old_coordinator_is_up() {
        let mut state = cluster_with_format(MIN_DATA_FORMAT);
        assert!(state.metadata.is_too_old_to_serve());
        assert_eq!(due_format_raise(&state.metadata, LEADER), None);
        let build = BuildInfo::with_commit("def");
        state.apply(4, CoordinatorCommand::RecordBuild { member: NodeId(2), build }).unwrap();
        assert_eq!(due_format_raise(&state.metadata, LEADER), None);

        state.apply(5, CoordinatorCommand::SetAlive(vec![(NodeId(3), false)])).unwrap();
        let raise = due_format_raise(&state.metadata, LEADER).unwrap();
        state.apply(6, raise).unwrap();
        assert_eq!(state.metadata.format(), MIN_PEER_FORMAT);
        assert_eq!(due_format_raise(&state.metadata, LEADER), None);
        assert!(!state.metadata.collections.default_collection().schema.has_automatic_expiry);
        assert!(initial_schema(&state.metadata).has_automatic_expiry);
    }

    #[test]
    fn a_late_raise_does_not_undo_a_finalization() {
        let mut state = cluster_with_format(FORMAT_VERSION);
        state.apply(4, CoordinatorCommand::RaiseFormat(MIN_PEER_FORMAT)).unwrap();
        assert_eq!(state.metadata.format(), FORMAT_VERSION);
    }
}
