//! Tests how long a node keeps a job's input.

use docent_node::replicas::local_replica::LocalReplicas;
use docent_node::training::snapshot::{AttemptSpec, TrainingSnapshots};
use docent_runtime::Deadline;
use docent_types::CollectionId;
use docent_types::metadata::{ClusterMetadata, JobState, TrainingJob};
use docent_types::training::TrainSettings;
use std::collections::BTreeMap;
use std::time::Duration;

/// Regression test: a worker that was asked to pin its input before it learned that the job had started dropped
/// that input again, and the attempt failed.
#[tokio::test]
async fn pins_are_retained_until_the_job_is_known_to_have_finished() {
    let snapshots = TrainingSnapshots::default();
    for (job_id, collection) in [(1, CollectionId::DEFAULT), (2, CollectionId(7))] {
        let attempt = AttemptSpec { collection, job_id, job_epoch: 1, schema: Default::default(), now_ms: 0 };
        snapshots.create(&LocalReplicas::default(), attempt, Deadline::after(Duration::from_secs(1))).await.unwrap();
    }
    assert!(!snapshots.may_be_running(&ClusterMetadata::default(), 2), "the job's collection has been deleted");

    let metadata_with_job = |state| {
        let job = TrainingJob {
            id: 1,
            state,
            settings: TrainSettings::default(),
            requested_algorithm: None,
            full_run_reason: None,
            epoch: 1,
            driver: None,
            progress: None,
            version: None,
            error: None,
            created_ms: 0,
            schema_revision: 1,
            low_cpu_shares: BTreeMap::new(),
            is_daily: false,
            comparison: None,
        };
        let mut metadata = ClusterMetadata::default();
        metadata.collections.default_collection_mut().jobs.insert(1, job);
        metadata
    };
    for state in [JobState::Queued, JobState::Running] {
        assert!(snapshots.may_be_running(&metadata_with_job(state), 1), "{state:?}");
    }
    for state in [JobState::Succeeded, JobState::Failed, JobState::Cancelled] {
        assert!(!snapshots.may_be_running(&metadata_with_job(state), 1), "{state:?}");
    }
    assert!(snapshots.may_be_running(&ClusterMetadata::default(), 1));
}
