//! The gauges that describe the whole cluster, as a pure function of its problems and its metadata.
//!
//! Times are exported as timestamps and not as ages, so that alert rules can choose their own thresholds.

use crate::planner_policy::PlannerPolicy;
use docent_runtime::telemetry::GaugePage;
use docent_types::CollectionId;
use docent_types::collection::CollectionState;
use docent_types::health::{HealthProblem, HealthProblemKind};
use docent_types::metadata::{ClusterMetadata, JobState, ModelState, TrainingJob};
use docent_types::quality::{BASELINE_METRICS, COMPARISON_METRIC, replay};
use std::collections::BTreeMap;

/// Returns the label that names a collection. There is none while the default collection is the only one.
pub(crate) fn collection_label(metadata: &ClusterMetadata, id: CollectionId) -> Option<(&str, &str)> {
    if metadata.collections.has_only_default() {
        return None;
    }
    Some(("collection", metadata.collections.get(id)?.name.as_str()))
}

/// Adds the number of problems of every kind, including the kinds that have none, and that of each affected collection.
pub(crate) fn add_problems(page: &mut GaugePage, metadata: &ClusterMetadata, problems: &[HealthProblem]) {
    for kind in HealthProblemKind::all() {
        let count = problems.iter().filter(|problem| problem.kind == kind).count();
        page.set("docent_health_problems", &[("kind", kind.name())], count as f64);
    }

    // These have a gauge of their own, so that one failed node does not raise an alert for every collection.
    let mut counts = BTreeMap::<_, u32>::new();
    for problem in problems {
        if let Some(label) = problem.collection.and_then(|id| collection_label(metadata, id)) {
            *counts.entry([label, ("kind", problem.kind.name())]).or_default() += 1;
        }
    }
    for (labels, count) in counts {
        page.set("docent_collection_health_problems", &labels, count.into());
    }
}

/// Adds the gauges that follow from the cluster metadata.
pub(crate) fn add_metadata(page: &mut GaugePage, policy: &PlannerPolicy, metadata: &ClusterMetadata, now_ms: i64) {
    add_members(page, metadata);
    for collection in metadata.collections.active() {
        let labels = Vec::from_iter(collection_label(metadata, collection.id));
        page.set("docent_cluster_splits", &labels, collection.shard_splits.len() as f64);
        add_models(page, collection, &labels, now_ms);
        add_jobs(page, collection, &labels);
        add_schedules(page, collection, &labels);
    }
    add_purges(page, policy, metadata);
    add_backups(page, metadata);
}

fn add_backups(page: &mut GaugePage, metadata: &ClusterMetadata) {
    let activity = &metadata.backups.activity;
    let finished_ms = activity.last_success.as_ref().map_or(0, |backup| backup.finished_ms);
    let interval_s = activity.schedule.map_or(0, |schedule| schedule.interval_s);
    page.set_timestamp("docent_backup_last_success_timestamp_seconds", &[], finished_ms);
    page.set("docent_backup_interval_seconds", &[], interval_s as f64);
}

fn add_members(page: &mut GaugePage, metadata: &ClusterMetadata) {
    let alive_nodes = metadata.nodes.values().filter(|node| node.is_alive).count();
    let alive_coordinators = metadata.coordinators.values().filter(|coordinator| coordinator.is_alive).count();
    page.set("docent_cluster_nodes", &[], metadata.nodes.len() as f64);
    page.set("docent_cluster_nodes_alive", &[], alive_nodes as f64);
    page.set("docent_cluster_coordinators_alive", &[], alive_coordinators as f64);

    for (role, members) in [("coordinator", &metadata.coordinators), ("node", &metadata.nodes)] {
        for member in members.values() {
            let id = member.id.to_string();
            page.set_flag("docent_cluster_member_up", &[("member", &id), ("role", role)], member.is_alive);
        }
    }
}

fn add_models(page: &mut GaugePage, collection: &CollectionState, labels: &[(&str, &str)], now_ms: i64) {
    page.set("docent_cluster_models", labels, collection.models.len() as f64);
    page.set("docent_cluster_live_version", labels, collection.live.map_or(0, |live| live.version) as f64);

    let Some(model) = collection.live_model() else { return };
    if let Some(trained_ms) = collection.trained_ms(model, now_ms) {
        page.set_timestamp("docent_model_trained_timestamp_seconds", labels, trained_ms);
    }
    // These are the figures by which a version is compared with the baselines before it goes live.
    let (model_metric, baseline_metric) = if model.metrics.contains_key(replay::NDCG) {
        (replay::NDCG, replay::BASELINE_NDCG)
    } else {
        (COMPARISON_METRIC, BASELINE_METRICS[1])
    };
    if let Some(ndcg) = model.metrics.get(model_metric) {
        page.set("docent_model_ndcg", labels, *ndcg);
    }
    // A version that trails the baseline on purpose would raise an alert for as long as it is live.
    if !model.choices().do_ratings_outweigh_likes()
        && let Some(ndcg) = model.metrics.get(baseline_metric)
    {
        page.set("docent_model_baseline_ndcg", labels, *ndcg);
    }
}

fn add_jobs(page: &mut GaugePage, collection: &CollectionState, labels: &[(&str, &str)]) {
    for (name, state) in [("queued", JobState::Queued), ("running", JobState::Running)] {
        let count = collection.jobs.values().filter(|job| job.state == state).count();
        page.set("docent_training_jobs", &[labels, &[("state", name)]].concat(), count as f64);
    }
    if let Some(oldest) = collection.jobs.values().find(|job| !job.state.is_finished()) {
        page.set_timestamp("docent_training_oldest_job_timestamp_seconds", labels, oldest.created_ms);
    }

    // Studies and comparisons explore settings, some of which are expected to fail.
    let mut jobs = collection.jobs.values().filter(|job| job.comparison.is_none() && !collection.is_study_trial(job));
    let last_finished = jobs.rfind(|job| matches!(job.state, JobState::Succeeded | JobState::Failed));
    page.set_flag(
        "docent_training_last_job_failed",
        labels,
        last_finished.is_some_and(|job| has_failed(collection, job)),
    );
}

fn add_schedules(page: &mut GaugePage, collection: &CollectionState, labels: &[(&str, &str)]) {
    for (name, state) in &collection.schedules {
        let labels = [labels, &[("schedule", name.as_str())]].concat();
        let last_job = state.last_job.and_then(|id| collection.jobs.get(&id));
        let is_failing = last_job.is_some_and(|job| has_failed(collection, job));
        page.set_flag("docent_training_schedule_failed", &labels, is_failing);
        if let Some(every_ms) = state.schedule.every_ms {
            let due_ms = state.since_ms.saturating_add_unsigned(every_ms);
            page.set_timestamp("docent_training_schedule_due_timestamp_seconds", &labels, due_ms);
        }
    }
}

fn add_purges(page: &mut GaugePage, policy: &PlannerPolicy, metadata: &ClusterMetadata) {
    let purges = &metadata.purges;
    page.set("docent_cluster_purge_pending_nodes", &[], purges.pending_nodes().len() as f64);
    if let Some(interval) = policy.purge_interval {
        page.set("docent_cluster_purge_interval_seconds", &[], interval.as_secs_f64());
    }
    if let Some(started_ms) = purges.started_ms {
        page.set_timestamp("docent_cluster_purge_started_timestamp_seconds", &[], started_ms);
    }
    if let Some(since_ms) = purges.incomplete_since_ms {
        page.set_timestamp("docent_cluster_purge_incomplete_since_timestamp_seconds", &[], since_ms);
    }
}

/// Returns true if the job failed, or produced a version that the nodes could not load.
fn has_failed(collection: &CollectionState, job: &TrainingJob) -> bool {
    let model = job.version.and_then(|version| collection.models.get(&version));
    job.state == JobState::Failed || model.is_some_and(|model| model.state == ModelState::Failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::property_tests::MetadataFixture;
    use crate::planner::tests::policy;
    use docent_types::ClusterId;
    use docent_types::schedule::{ScheduleState, TrainingSchedule};
    use docent_types::training::TrainSettings;

    /// Returns the value of the first series of the gauge `name`.
    fn gauge(metadata: &ClusterMetadata, name: &str) -> Option<f64> {
        let mut page = GaugePage::new(ClusterId(1));
        add_metadata(&mut page, &policy(), metadata, 0);
        let text = page.render();
        let line = text.lines().find(|line| line.starts_with(&format!("{name}{{")))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    /// Returns the metadata of a cluster whose jobs, numbered from 1, are in these states.
    fn metadata_with_jobs(states: &[JobState]) -> ClusterMetadata {
        let mut log = MetadataFixture::with_nodes(1);
        log.train(TrainSettings::default());
        let mut metadata = ClusterMetadata::clone(log.state.metadata());
        let template = metadata.collections.default_collection().jobs[&1].clone();
        for (id, state) in (1..).zip(states) {
            metadata
                .collections
                .default_collection_mut()
                .jobs
                .insert(id, TrainingJob { id, state: *state, ..template.clone() });
        }
        metadata
    }

    #[test]
    fn a_failed_job_is_reported_until_a_later_one_succeeds() {
        use JobState::{Cancelled, Failed, Running, Succeeded};
        for (states, expected) in [([Failed, Cancelled, Running], 1.0), ([Failed, Succeeded, Running], 0.0)] {
            assert_eq!(gauge(&metadata_with_jobs(&states), "docent_training_last_job_failed"), Some(expected));
        }
    }

    #[test]
    fn a_version_that_cannot_be_loaded_counts_as_a_failed_job() {
        let mut metadata = metadata_with_jobs(&[JobState::Succeeded]);
        metadata.collections.default_collection_mut().models.get_mut(&1).unwrap().state = ModelState::Failed;
        assert_eq!(gauge(&metadata, "docent_training_last_job_failed"), Some(1.0));
    }

    #[test]
    fn the_success_of_another_job_does_not_hide_a_failing_schedule() {
        let mut metadata = metadata_with_jobs(&[JobState::Failed, JobState::Succeeded]);
        let name = "nightly".to_owned();
        let settings = TrainSettings::default();
        let schedule = TrainingSchedule { name: name.clone(), settings, every_ms: Some(60_000), after_events: None };
        let state = ScheduleState { schedule, runs: 1, since_ms: 5_000, since_events: 0, last_job: Some(1) };
        metadata.collections.default_collection_mut().schedules.insert(name, state);

        assert_eq!(gauge(&metadata, "docent_training_schedule_failed"), Some(1.0));
        assert_eq!(gauge(&metadata, "docent_training_schedule_due_timestamp_seconds"), Some(65.0));
    }
}
