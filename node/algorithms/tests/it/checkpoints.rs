//! Attempts that fail midway, and later attempts that resume from their checkpoints.
use crate::{
    fixture::{
        PLANS, TestDataset, TrainingFixture, blend_plan, hybrid_plan, phase, random_assignment, rounded_plan,
        softmax_plan, train_on_one_node, with_checkpoints,
    },
    hashes, with_evaluation,
};
use docent_algorithms::channels::{gradient, graph, ials};
use docent_train::{JobPlan, JobResult, TrainError, TrainRequest, WorkerAssignment, message::SessionKey};
use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering},
};

/// The run numbers of a job that trains a single model.
const EVALUATION_RUN: u8 = 0;
const FINAL_RUN: u8 = 1;
/// The number of gradient steps per epoch in these plans.
const STEPS_PER_EPOCH: u32 = 12;

/// Returns the session and step number of a request that runs a training step.
fn training_step(request: &TrainRequest) -> Option<(SessionKey, u32)> {
    let TrainRequest::Algorithm { key, .. } = request else { return None };
    if let Some(ials::IalsRequest::Step { step, .. }) = phase(request) {
        return Some((*key, step));
    }
    if let Some(graph::GraphRequest::Count { round, .. }) = phase(request) {
        return Some((*key, u32::from(round)));
    }
    match phase(request)? {
        gradient::GradientRequest::ComputeGradients { position }
        | gradient::GradientRequest::ApplyGradients { position } => Some((*key, position.version())),
        _ => None,
    }
}

/// The training steps that were requested, in order.
type StepLog = Arc<Mutex<Vec<(SessionKey, u32)>>>;

/// A cluster of three nodes on which the first attempt of a job has failed, because node 3 stopped responding.
struct InterruptedJob {
    cluster: TrainingFixture,
    steps: StepLog,
}

impl InterruptedJob {
    /// Runs the first attempt. Node 3 stops responding at the first step for which `should_fail` is true.
    async fn run(
        data: &Arc<TestDataset>,
        plan: impl Fn(WorkerAssignment) -> JobPlan,
        should_fail: impl Fn(SessionKey, u32) -> bool + Send + Sync + 'static,
    ) -> Self {
        let has_failed = AtomicBool::new(false);
        let steps = StepLog::default();
        let logged_steps = steps.clone();
        let drops_response = move |node: u64, request: &TrainRequest| {
            if let Some((key, step)) = training_step(request) {
                logged_steps.lock().unwrap().push((key, step));
                has_failed.fetch_or(should_fail(key, step), Ordering::Relaxed);
            }
            node == 3 && has_failed.load(Ordering::Relaxed)
        };
        let cluster = TrainingFixture::new(3, data, Box::new(drops_response));
        let failed = cluster.run(with_checkpoints(plan(random_assignment(3, 0)), 3)).await;
        assert!(matches!(failed, Err(TrainError::Peer { node: 3, .. })), "{failed:?}");
        Self { cluster, steps }
    }

    /// Runs the second attempt on the two remaining nodes.
    async fn resume(&self, plan: impl Fn(WorkerAssignment) -> JobPlan) -> JobResult {
        self.cluster.run(second_attempt(plan)).await.unwrap()
    }

    /// Returns the step at which the second attempt started `run`, or `None` if it skipped that run.
    fn resumed_at(&self, run: u8) -> Option<u32> {
        let steps = self.steps.lock().unwrap();
        steps.iter().find(|(key, _)| key.job_epoch == 2 && key.run == run).map(|(_, step)| *step)
    }
}

fn second_attempt(plan: impl Fn(WorkerAssignment) -> JobPlan) -> JobPlan {
    JobPlan { job_epoch: 2, ..with_checkpoints(plan(random_assignment(2, 0)), 2) }
}

/// A step at which an attempt fails, and the step of the last checkpoint before it.
#[derive(Clone, Copy)]
struct FailurePoint {
    step: u32,
    checkpoint_step: u32,
}

/// Returns a failure point after `checkpoint_count` opportunities for a checkpoint. With staleness, checkpoints are
/// saved only between epochs, so the failure is placed within the epoch that follows.
fn failure_point(plan: fn(WorkerAssignment) -> JobPlan, checkpoint_count: u32) -> FailurePoint {
    let staleness = plan(WorkerAssignment::single_node(1)).settings.algorithm.get("staleness").unwrap_or(0u32);
    if staleness == 0 {
        return FailurePoint { step: checkpoint_count, checkpoint_step: checkpoint_count };
    }
    let checkpoint_step = checkpoint_count * STEPS_PER_EPOCH;
    FailurePoint { step: checkpoint_step + checkpoint_count, checkpoint_step }
}

fn assert_same_result(expected: &JobResult, outcome: &JobResult) {
    assert_eq!(hashes(expected), hashes(outcome));
    assert_eq!(expected.global, outcome.global);
    assert_eq!(expected.losses, outcome.losses);
    assert_eq!(expected.reports, outcome.reports);
    assert_eq!(expected.metrics, outcome.metrics);
    assert_eq!(expected.counts, outcome.counts);
}

#[tokio::test(start_paused = true)]
async fn a_new_attempt_resumes_at_the_step_where_a_worker_died() {
    let data = TestDataset::planted(150, 60);
    for plan in PLANS {
        let expected = train_on_one_node(&data, plan).await;
        for checkpoint_count in [1, 4] {
            let failure = failure_point(plan, checkpoint_count);
            let job = InterruptedJob::run(&data, plan, move |_, step| step == failure.step).await;
            assert_same_result(&expected, &job.resume(plan).await);
            assert_eq!(job.resumed_at(FINAL_RUN), Some(failure.checkpoint_step));

            for node in 1..=3 {
                let checkpoints = &job.cluster.checkpoint_stores[&node];
                job.cluster.worker(node).evict_finished_jobs(|_| true);
                assert!(checkpoints.len() > 0 || node == 3, "an unfinished job keeps its checkpoints");
                job.cluster.worker(node).evict_finished_jobs(|job_id| job_id != 5);
                assert_eq!(checkpoints.len(), 0, "a finished job's checkpoints are deleted");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn workers_that_have_only_users_or_only_items_resume_from_a_checkpoint() {
    let data = TestDataset::planted(150, 60);
    let plans: [fn(WorkerAssignment) -> JobPlan; 2] = [rounded_plan, softmax_plan];
    for plan in plans {
        let expected = train_on_one_node(&data, plan).await;
        let job = InterruptedJob::run(&data, plan, |_, step| step == 4).await;
        let outcome = job.resume(|_| plan(WorkerAssignment { users: vec![1; 64], items: vec![2; 64] })).await;
        assert_same_result(&expected, &outcome);
        assert_eq!(job.resumed_at(FINAL_RUN), Some(4));
    }
}

#[tokio::test(start_paused = true)]
async fn a_finished_evaluation_is_not_repeated() {
    let data = TestDataset::planted(200, 60);
    for plan in PLANS {
        let evaluated_plan = |assignment| with_evaluation(plan(assignment), true);
        let expected = train_on_one_node(&data, evaluated_plan).await;
        for (failing_run, checkpoint_count) in [(EVALUATION_RUN, 3), (FINAL_RUN, 0), (FINAL_RUN, 3)] {
            let failure = failure_point(plan, checkpoint_count);
            let should_fail = move |key: SessionKey, step: u32| key.run == failing_run && step == failure.step;
            let job = InterruptedJob::run(&data, evaluated_plan, should_fail).await;
            assert_same_result(&expected, &job.resume(evaluated_plan).await);
            if failing_run == EVALUATION_RUN {
                assert_eq!(job.resumed_at(EVALUATION_RUN), Some(failure.checkpoint_step));
                assert_eq!(job.resumed_at(FINAL_RUN), Some(0));
            } else {
                assert_eq!(job.resumed_at(EVALUATION_RUN), None);
                assert_eq!(job.resumed_at(FINAL_RUN), Some(failure.checkpoint_step));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_hybrid_has_the_same_bytes_whether_a_worker_dies_before_or_after_the_ranker() {
    let data = TestDataset::planted(600, 120).cyclic();
    let expected = train_on_one_node(&data, hybrid_plan).await;
    assert_eq!(expected.metrics["ranker.enabled"], 1.0);
    // Runs 0 to 4 come before the ranker is fitted, and runs 5 to 9 after it. The sequence runs 3 and 8 are skipped.
    for failing_run in [0, 4, 6, 9] {
        let job = InterruptedJob::run(&data, hybrid_plan, move |key, step| key.run == failing_run && step == 2).await;
        assert_same_result(&expected, &job.resume(hybrid_plan).await);
        assert_eq!(job.resumed_at(failing_run), Some(2));
        let was_ranker_fitted = failing_run >= 5;
        assert_eq!(job.resumed_at(0).is_none(), was_ranker_fitted, "a fitted ranker is not fitted again");
    }
}

#[tokio::test(start_paused = true)]
async fn a_blend_resumes_the_model_that_was_in_progress() {
    let data = TestDataset::planted(200, 60);
    let expected = train_on_one_node(&data, blend_plan).await;
    for (failing_run, failing_step) in [(0, 3), (1, 2), (2, 0), (2, 3), (3, 0), (3, 2)] {
        let should_fail = move |key: SessionKey, step: u32| key.run == failing_run && step == failing_step;
        let job = InterruptedJob::run(&data, blend_plan, should_fail).await;
        assert_same_result(&expected, &job.resume(blend_plan).await);

        // Runs 0 and 1 are the evaluation runs. Once the weights have been fitted, only the vectors of run 1 are trained
        // again, because the refit continues from them.
        let were_weights_fitted = failing_run >= 2;
        for run in 0..4 {
            let expected_step = if run == 0 && were_weights_fitted {
                None
            } else if run == failing_run {
                Some(failing_step)
            } else {
                Some(0)
            };
            assert_eq!(job.resumed_at(run), expected_step, "run {run}, after a failure in run {failing_run}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn checkpoints_of_another_input_and_lost_checkpoints_are_not_resumed() {
    let data = TestDataset::planted(150, 60);
    for plan in PLANS {
        let expected = train_on_one_node(&data, plan).await;

        let job = InterruptedJob::run(&data, plan, |_, step| step == 3).await;
        let mut with_other_input = second_attempt(plan);
        with_other_input.checkpoints.as_mut().unwrap().input_hash = [8; 32];
        assert_same_result(&expected, &job.cluster.run(with_other_input).await.unwrap());
        assert_eq!(job.resumed_at(FINAL_RUN), Some(0), "a checkpoint of different input is not used");

        let job = InterruptedJob::run(&data, plan, |_, step| step == 3).await;
        job.cluster.worker(1).evict_finished_jobs(|_| false);
        assert_same_result(&expected, &job.resume(plan).await);
        assert_eq!(job.resumed_at(FINAL_RUN), Some(0), "a checkpoint that a node no longer lists is not used");

        // The checkpoint is listed but its bytes are gone, which only the restore notices.
        let job = InterruptedJob::run(&data, plan, |_, step| step == 3).await;
        job.cluster.checkpoint_stores[&1].clear();
        assert_same_result(&expected, &job.resume(plan).await);
        assert_eq!(job.resumed_at(FINAL_RUN), Some(0), "a checkpoint whose files are lost is not used");
    }
}

#[tokio::test(start_paused = true)]
async fn evaluation_results_survive_the_loss_of_checkpoint_states() {
    let data = TestDataset::planted(150, 60);
    for plan in PLANS {
        let evaluated_plan = |assignment| with_evaluation(plan(assignment), true);
        let expected = train_on_one_node(&data, evaluated_plan).await;
        let job = InterruptedJob::run(&data, evaluated_plan, |key, step| key.run == FINAL_RUN && step == 3).await;
        job.cluster.checkpoint_stores[&1].clear();
        assert_same_result(&expected, &job.resume(evaluated_plan).await);
        assert_eq!(job.resumed_at(EVALUATION_RUN), None);
        assert_eq!(job.resumed_at(FINAL_RUN), Some(0));
    }
}

#[tokio::test]
async fn duplicate_requests_change_nothing() {
    let data = TestDataset::planted(150, 60);
    for plan in PLANS {
        let expected = train_on_one_node(&data, plan).await;
        let cluster = TrainingFixture::healthy(3, &data).with_duplicate_requests();
        let outcome = cluster.run(with_checkpoints(plan(random_assignment(3, 0)), 3)).await.unwrap();
        assert_same_result(&expected, &outcome);
    }
}
