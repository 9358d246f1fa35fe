//! Turns the status of a collection's model updates into the leader's commands and into the problem `model_outdated`.

use crate::liveness::LivenessTracker;
use crate::metadata::{CoordinatorCommand, retraining_settings};
use crate::planner_policy::PlannerPolicy;
use crate::problems::name_collection;
use docent_types::DAY_MS;
use docent_types::collection::CollectionState;
use docent_types::health::{HealthProblem, HealthProblemKind};
use docent_types::metadata::ClusterMetadata;
use docent_types::training::TrainSettings;

/// Returns the command that queues a collection's daily job or starts the wait for its first one, if either is due.
pub(crate) fn due_command(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    collection: &CollectionState,
    liveness: &LivenessTracker,
    now_ms: i64,
) -> Option<CoordinatorCommand> {
    let events = liveness.total_event_count(collection)?;
    let status = collection.model_update_status(metadata, Some(events), now_ms);
    if events > 0 && collection.live.is_none() && collection.model_updates.first_events_ms.is_none() {
        // The events arrived after the last heartbeat without any, which may be long ago if the machines were suspended.
        let now_ms = liveness.last_seen_empty_ms(collection).unwrap_or(now_ms);
        return Some(CoordinatorCommand::RecordFirstEvents { now_ms });
    }
    if !status.is_job_due {
        return None;
    }
    let settings = match collection.live_model() {
        // A trial or an evaluation skips the refit to save time. Repeating that would always omit the newest likes.
        Some(live) if !live.settings.activate => TrainSettings { refit: true, ..retraining_settings(live) },
        Some(live) => retraining_settings(live),
        None => policy.first_job_settings.clone(),
    };
    Some(CoordinatorCommand::QueueModelUpdate {
        settings,
        live_version: collection.live.map(|live| live.version),
        last_job: collection.jobs.keys().next_back().copied(),
        now_ms,
    })
}

/// Reports each collection whose model is not being replaced although no operator has chosen that.
pub(crate) fn problems(metadata: &ClusterMetadata, liveness: &LivenessTracker, now_ms: i64) -> Vec<HealthProblem> {
    let mut problems = Vec::new();
    for collection in metadata.collections.active() {
        let status = collection.model_update_status(metadata, liveness.total_event_count(collection), now_ms);
        let Some(reason) = status.reason.filter(|_| status.is_outdated) else {
            continue;
        };
        let problem = HealthProblem {
            kind: HealthProblemKind::ModelOutdated,
            shard: None,
            member: None,
            message: format!("{}: {reason}", describe_outdated_model(collection, now_ms)),
            collection: None,
        };
        problems.push(name_collection(problem, metadata, collection));
    }
    problems
}

fn describe_outdated_model(collection: &CollectionState, now_ms: i64) -> String {
    let Some(live) = collection.live_model() else {
        return "no model is live, although the first events arrived over three days ago".to_owned();
    };
    let age = match collection.trained_ms(live, now_ms) {
        Some(trained_ms) => format!("{} days old", now_ms.saturating_sub(trained_ms) / DAY_MS),
        None => "dated in the future".to_owned(),
    };
    format!("live model version {} is {age} and is not being replaced", live.version)
}

#[cfg(test)]
mod tests;
