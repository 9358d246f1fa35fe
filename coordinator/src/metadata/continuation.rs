//! Chooses the version from which a job continues, and queues a full run when a chain of versions has become too old.

use super::jobs::{MAX_FAILED_ATTEMPTS, can_queue_job};
use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput, conflict, not_found};
use docent_types::Error;
use docent_types::collection::CollectionState;
use docent_types::metadata::{ClusterMetadata, ModelState, RegisteredModel, TrainingJob};
use docent_types::model_updates::is_in_future;
use docent_types::training::TrainSettings;
use docent_types::upgrade::Feature;

/// The time after which another full run is queued if the last one did not replace the live version.
const FULL_RUN_RETRY_MS: i64 = 3_600_000;

impl CollectionEditor<'_> {
    /// Checks the parent that a new job names in `warm_from`, if it names one, and records it.
    pub(super) fn accept_named_parent(&self, job: &mut TrainingJob) -> Result<(), Error> {
        let Some(version) = job.settings.algorithm.warm_from() else { return Ok(()) };
        let parent = self.collection.models.get(&version);
        let parent = parent.ok_or_else(|| not_found(format!("there is no model version {version} to start from")))?;
        if !is_stored(&self.collection, version) {
            let message = format!(
                "version {version} is no longer stored; start from a staged, the live or the previously live version"
            );
            return Err(conflict(message));
        }
        if let Some(reason) = parent.reason_not_to_continue(&job.settings, job.schema_revision, job.created_ms) {
            return Err(Error::invalid("warm_from", reason));
        }
        set_parent(job, parent);
        Ok(())
    }

    /// Decides whether a job's next attempt continues from an earlier version. The first attempt fixes the parent, and
    /// later ones keep it for as long as that can succeed, so that they produce the same model.
    pub(super) fn settle_parent(&self, job: &mut TrainingJob) {
        if job.needs_parent() {
            match self.live_parent_for(job) {
                Ok(parent) => set_parent(job, parent),
                Err(reason) => job.full_run_reason = Some(reason),
            }
        }
        let Some(version) = job.settings.algorithm.warm_from() else { return };
        let failures = self.bookkeeping.job_failure_counts.get(&job.id).copied().unwrap_or(0);
        let reason = if !is_stored(&self.collection, version) {
            format!("version {version} is no longer stored")
        } else if failures + 1 >= MAX_FAILED_ATTEMPTS {
            // The parent's parts may be lost or damaged, which only the nodes can tell.
            let error = job.error.as_deref().unwrap_or_default();
            format!("{failures} attempts to continue from version {version} failed: {error}")
        } else {
            return;
        };
        job.full_run_reason = Some(reason);
        if let Some(requested) = job.requested_algorithm.take() {
            job.settings.algorithm = requested;
        }
    }

    /// Returns the live version, or the reason why the job cannot continue from it.
    fn live_parent_for(&self, job: &TrainingJob) -> Result<&RegisteredModel, String> {
        let live = self.collection.live_model().ok_or("no version is live")?;
        if is_misdated(self.cluster, live.full_run_ms, job.created_ms) {
            return Err(format!("version {} goes back to a full run that is dated in the future", live.version));
        }
        // There is no clock here, so the later of two recorded times stands in for it. If that lets a chain grow beyond
        // its limit, the leader queues a full run anyway.
        let now_ms = job.created_ms.max(live.created_ms);
        match live.reason_not_to_continue(&job.settings, job.schema_revision, now_ms) {
            Some(reason) => Err(reason),
            None => Ok(live),
        }
    }

    /// Returns the time of the full run to which a finished job's model goes back.
    pub(super) fn full_run_ms(&self, job: &TrainingJob) -> i64 {
        match job.settings.algorithm.warm_from() {
            // Without the parent's record the age is unknown, so the chain counts as expired.
            Some(version) => self.collection.models.get(&version).map_or(0, |parent| parent.full_run_ms),
            None => job.created_ms,
        }
    }

    /// Queues the full run that replaces an expired live version, with the settings that its job had asked for.
    pub(super) fn queue_full_run(&mut self, now_ms: i64) -> ApplyResult {
        let Some(live) = expired_live_version(&self.collection, self.cluster, now_ms) else {
            return Err(conflict("no full run is due"));
        };
        if self.cluster.supports(Feature::LastingRollbacks) && self.collection.is_rolled_back() {
            return Err(conflict("a full run would undo the rollback"));
        }
        let settings = retraining_settings(live);
        let reason = format!(
            "the cluster queued it because live version {} goes back to a full run that is older than \
             full_run_hours ({})",
            live.version,
            settings.algorithm.full_run_hours()
        );
        self.queue_job(settings, now_ms)?;
        let job = self.job_mut(self.last_job_id)?;
        job.full_run_reason = Some(reason);
        Ok(CommandEffect::Changed(CommandOutput::Job(Box::new(job.clone()))))
    }
}

/// Returns the settings that a version's job had asked for, for a job that is to replace that version.
pub(crate) fn retraining_settings(model: &RegisteredModel) -> TrainSettings {
    let algorithm = model.requested_algorithm.clone().unwrap_or_else(|| model.settings.algorithm.without_parent());
    TrainSettings { algorithm, activate: true, ..model.settings.clone() }
}

fn set_parent(job: &mut TrainingJob, parent: &RegisteredModel) {
    job.requested_algorithm = Some(job.settings.algorithm.without_parent());
    job.settings.algorithm = job.settings.algorithm.continued_from(parent);
}

/// Returns true if nodes keep the parts of a version.
fn is_stored(collection: &CollectionState, version: u64) -> bool {
    let state = collection.models.get(&version).map(|model| model.state);
    matches!(state, Some(ModelState::Staged | ModelState::Live))
        || collection.live.and_then(|live| live.previous) == Some(version)
}

/// Returns true if a recorded time lies in the future.
fn is_misdated(cluster: &ClusterMetadata, time_ms: i64, now_ms: i64) -> bool {
    !super::legacy::has_old_effects(cluster) && is_in_future(time_ms, now_ms)
}

/// Returns the live version if a full run should be queued to replace it: its chain is too old at `now_ms`, and no full
/// run is under way or was tried recently.
pub(crate) fn expired_live_version<'a>(
    collection: &'a CollectionState,
    cluster: &ClusterMetadata,
    now_ms: i64,
) -> Option<&'a RegisteredModel> {
    let live = collection.live_model()?;
    let mut due_ms = live.full_run_due_ms()?;
    if is_misdated(cluster, live.full_run_ms, now_ms) {
        due_ms = i64::MIN;
    }
    if now_ms < due_ms {
        return None;
    }
    let recent_ms = due_ms.max(now_ms.saturating_sub(FULL_RUN_RETRY_MS));
    let is_current_full_run = |job: &TrainingJob| {
        let is_full_run = !job.settings.algorithm.is_warm_start() || job.full_run_reason.is_some();
        let can_go_live = job.settings.activate && job.settings.imports == live.settings.imports;
        let is_recent = job.created_ms >= recent_ms && !is_misdated(cluster, job.created_ms, now_ms);
        is_full_run && can_go_live && (!job.state.is_finished() || is_recent)
    };
    let is_being_replaced =
        collection.versions_past_gate().next().is_some() || collection.jobs.values().any(is_current_full_run);
    (!is_being_replaced && can_queue_job(collection)).then_some(live)
}

#[cfg(test)]
mod tests;
