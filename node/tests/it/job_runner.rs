//! Tests how long a node keeps a job's input.

use docent_node::training::job_runner::is_job_finished;
use docent_types::metadata::{ClusterMetadata, JobState, TrainingJob};
use docent_types::training::TrainSettings;
use std::collections::BTreeMap;

/// Regression test: a worker that was asked to pin its input before it learned that the job had started dropped
/// that input again, and the attempt failed.
#[test]
fn pins_are_retained_until_the_job_is_known_to_have_finished() {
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
        };
        ClusterMetadata { jobs: BTreeMap::from([(1, job)]), ..ClusterMetadata::default() }
    };
    for state in [JobState::Queued, JobState::Running] {
        assert!(!is_job_finished(&metadata_with_job(state), 1), "{state:?}");
    }
    for state in [JobState::Succeeded, JobState::Failed, JobState::Cancelled] {
        assert!(is_job_finished(&metadata_with_job(state), 1), "{state:?}");
    }
    assert!(!is_job_finished(&ClusterMetadata::default(), 1));
}
