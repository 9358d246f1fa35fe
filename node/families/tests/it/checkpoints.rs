//! Attempts that fail midway, and later attempts that resume from their checkpoints.
use crate::{
    fixture::{
        PLANS, TestDataset, TrainingFixture, blend_plan, hybrid_plan, phase, random_assignment, with_checkpoints,
    },
    hashes, with_evaluation,
};
use docent_families::{gradient, graph, ials};
use docent_train::{JobPlan, JobResult, TrainError, TrainRequest, WorkerAssignment, message::SessionKey};
use std::sync::{
    Arc, Mutex,
    atomic::{AtomicU64, Ordering},
};

/// Returns the session and step number of a request that runs a training step.
fn step(request: &TrainRequest) -> Option<(SessionKey, u32)> {
    let TrainRequest::Algorithm { key, .. } = request else { return None };
    match (phase(request), phase(request), phase(request)) {
        (Some(ials::IalsRequest::Step { step, .. }), ..) => Some((*key, step)),
        (_, Some(graph::GraphRequest::Count { round, .. }), _) => Some((*key, u32::from(round))),
        (
            ..,
            Some(
                gradient::GradientRequest::ComputeGradients { position }
                | gradient::GradientRequest::ApplyGradients { position },
            ),
        ) => Some((*key, position.version())),
        _ => None,
    }
}

/// The training steps that were requested, in order.
type Steps = Arc<Mutex<Vec<(SessionKey, u32)>>>;

/// Returns a cluster of three nodes, whose third dies at the first step for which `dies` is true, and its request log.
fn cluster_with_failing_node(
    data: &Arc<TestDataset>,
    dies: impl Fn(SessionKey, u32) -> bool + Send + Sync + 'static,
) -> (TrainingFixture, Steps) {
    let dead = AtomicU64::new(0);
    let steps = Steps::default();
    let seen = steps.clone();
    let lost = move |node: u64, request: &TrainRequest| {
        if let Some((key, at)) = step(request) {
            seen.lock().unwrap().push((key, at));
            dead.fetch_max(dies(key, at).into(), Ordering::Relaxed);
        }
        node == 3 && dead.load(Ordering::Relaxed) > 0
    };
    (TrainingFixture::new(3, data, Box::new(lost)), steps)
}

fn first_step(steps: &Steps, epoch: u64, run: u8) -> Option<u32> {
    let is_in_run = |(key, _): &&(SessionKey, u32)| (key.job_epoch, key.run) == (epoch, run);
    steps.lock().unwrap().iter().find(is_in_run).map(|(_, at)| *at)
}

/// The number of steps per epoch in these plans.
const STEPS: u32 = 12;

/// Returns a step in the middle of a job, and the step from which a later attempt resumes. With staleness, checkpoints
/// are saved only between epochs.
fn middle(plan: &JobPlan, at: u32) -> (u32, u32) {
    if plan.settings.algorithm.get("staleness").unwrap_or(0u32) == 0 { (at, at) } else { (at * STEPS + at, at * STEPS) }
}

#[tokio::test]
async fn a_new_attempt_resumes_at_the_step_where_a_worker_died() {
    let data = TestDataset::planted(150, 60);
    for plan in PLANS {
        let expected = TrainingFixture::healthy(1, &data).run(plan(WorkerAssignment::single_node(1))).await.unwrap();
        for at in [1, 4] {
            let (at, resumed_step) = middle(&plan(WorkerAssignment::single_node(1)), at);
            let (cluster, steps) = cluster_with_failing_node(&data, move |_, step| step == at);
            let failed = cluster.run(with_checkpoints(plan(random_assignment(3, 0)), 3)).await;
            assert!(matches!(failed, Err(TrainError::Peer { node: 3, .. })), "{failed:?}");
            let outcome = cluster
                .run(JobPlan { job_epoch: 2, ..with_checkpoints(plan(random_assignment(2, 0)), 2) })
                .await
                .unwrap();
            assert_same_result(&expected, &outcome);
            assert_eq!(first_step(&steps, 2, 1), Some(resumed_step), "what was done is done");
            for node in 1..=3 {
                cluster.worker(node).evict_finished_jobs(|_| true);
                assert!(cluster.checkpoint_stores[&node].len() > 0 || node == 3);
                cluster.worker(node).evict_finished_jobs(|job| job != 5);
                assert_eq!(cluster.checkpoint_stores[&node].len(), 0, "a job that is over leaves nothing");
            }
        }
    }
}

fn assert_same_result(expected: &JobResult, outcome: &JobResult) {
    assert_eq!(hashes(expected), hashes(outcome));
    assert_eq!(expected.global, outcome.global);
    assert_eq!(expected.losses, outcome.losses);
    assert_eq!(expected.reports, outcome.reports);
    assert_eq!(expected.metrics, outcome.metrics);
    assert_eq!(expected.counts, outcome.counts);
}

#[tokio::test]
async fn a_finished_evaluation_is_not_repeated() {
    let data = TestDataset::planted(200, 60);
    for plan in PLANS {
        let evaluated_plan = |assignment| with_evaluation(plan(assignment), true);
        let expected =
            TrainingFixture::healthy(1, &data).run(evaluated_plan(WorkerAssignment::single_node(1))).await.unwrap();
        for (run, at) in [(0, 3), (1, 0), (1, 3)] {
            let (at, resumed_step) = middle(&plan(WorkerAssignment::single_node(1)), at);
            let (cluster, steps) = cluster_with_failing_node(&data, move |key, step| key.run == run && step == at);
            assert!(cluster.run(with_checkpoints(evaluated_plan(random_assignment(3, 0)), 3)).await.is_err());
            let outcome = cluster
                .run(JobPlan { job_epoch: 2, ..with_checkpoints(evaluated_plan(random_assignment(2, 0)), 2) })
                .await
                .unwrap();
            assert_same_result(&expected, &outcome);
            assert_eq!(first_step(&steps, 2, 0), (run == 0).then_some(resumed_step));
            assert_eq!(first_step(&steps, 2, 1), Some(if run == 0 { 0 } else { resumed_step }));
        }
    }
}

#[tokio::test]
async fn a_hybrid_has_the_same_bytes_whether_a_worker_dies_before_or_after_the_ranker() {
    let data = TestDataset::planted(600, 120).cyclic();
    let expected = TrainingFixture::healthy(1, &data).run(hybrid_plan(WorkerAssignment::single_node(1))).await.unwrap();
    assert_eq!(expected.metrics["ranker.enabled"], 1.0);
    // Runs 0 to 2 come before the ranker is learned, and runs 3 to 5 after it.
    for dies_in in [0, 2, 4] {
        let (cluster, steps) = cluster_with_failing_node(&data, move |key, step| (key.run, step) == (dies_in, 2));
        assert!(cluster.run(with_checkpoints(hybrid_plan(random_assignment(3, 0)), 3)).await.is_err());
        let outcome = cluster
            .run(JobPlan { job_epoch: 2, ..with_checkpoints(hybrid_plan(random_assignment(2, 0)), 2) })
            .await
            .unwrap();
        assert_same_result(&expected, &outcome);
        assert_eq!(first_step(&steps, 2, dies_in), Some(2));
        assert_eq!(first_step(&steps, 2, 0).is_some(), dies_in < 3, "the ranker is learned once");
    }
}

#[tokio::test]
async fn a_blend_resumes_the_model_that_was_in_progress() {
    let data = TestDataset::planted(200, 60);
    let expected = TrainingFixture::healthy(1, &data).run(blend_plan(WorkerAssignment::single_node(1))).await.unwrap();
    for (dies_in, at) in [(0, 3), (1, 2), (2, 0), (2, 3), (3, 0), (3, 2)] {
        let (cluster, steps) = cluster_with_failing_node(&data, move |key, step| (key.run, step) == (dies_in, at));
        assert!(cluster.run(with_checkpoints(blend_plan(random_assignment(3, 0)), 3)).await.is_err());
        let outcome = cluster
            .run(JobPlan { job_epoch: 2, ..with_checkpoints(blend_plan(random_assignment(2, 0)), 2) })
            .await
            .unwrap();
        assert_same_result(&expected, &outcome);
        for run in 0..4 {
            // The interrupted run resumes. Other runs start from scratch, except evaluation runs whose weights were
            // already fitted.
            let is_done = run < 2 && dies_in >= 2;
            let first = if run == dies_in { at } else { 0 };
            assert_eq!(first_step(&steps, 2, run), (!is_done).then_some(first), "run {run}, dead in {dies_in}");
        }
    }
}

#[tokio::test]
async fn checkpoints_of_another_input_and_lost_checkpoints_are_not_resumed() {
    let data = TestDataset::planted(150, 60);
    for plan in PLANS {
        let expected = TrainingFixture::healthy(1, &data).run(plan(WorkerAssignment::single_node(1))).await.unwrap();
        let (cluster, steps) = cluster_with_failing_node(&data, |_, step| step == 3);
        assert!(cluster.run(with_checkpoints(plan(random_assignment(3, 0)), 3)).await.is_err());
        let mut other = JobPlan { job_epoch: 2, ..with_checkpoints(plan(random_assignment(2, 0)), 2) };
        if let Some(checkpoints) = &mut other.checkpoints {
            checkpoints.input_hash = [8; 32];
        }
        assert_same_result(&expected, &cluster.run(other).await.unwrap());
        assert_eq!(first_step(&steps, 2, 1), Some(0), "another input");

        let (cluster, steps) = cluster_with_failing_node(&data, |_, step| step == 3);
        assert!(cluster.run(with_checkpoints(plan(random_assignment(3, 0)), 3)).await.is_err());
        cluster.worker(1).evict_finished_jobs(|_| false);
        assert_same_result(
            &expected,
            &cluster.run(JobPlan { job_epoch: 2, ..with_checkpoints(plan(random_assignment(2, 0)), 2) }).await.unwrap(),
        );
        assert_eq!(first_step(&steps, 2, 1), Some(0), "a node that forgot");

        // The checkpoint is listed but its bytes are gone, which only the restore notices.
        let (cluster, steps) = cluster_with_failing_node(&data, |_, step| step == 3);
        assert!(cluster.run(with_checkpoints(plan(random_assignment(3, 0)), 3)).await.is_err());
        cluster.checkpoint_stores[&1].forget();
        assert_same_result(
            &expected,
            &cluster.run(JobPlan { job_epoch: 2, ..with_checkpoints(plan(random_assignment(2, 0)), 2) }).await.unwrap(),
        );
        assert_eq!(first_step(&steps, 2, 1), Some(0), "a disk that lost it");
    }
}

#[tokio::test]
async fn evaluation_results_survive_the_loss_of_checkpoint_states() {
    let data = TestDataset::planted(150, 60);
    for plan in PLANS {
        let evaluated_plan = |assignment| with_evaluation(plan(assignment), true);
        let expected =
            TrainingFixture::healthy(1, &data).run(evaluated_plan(WorkerAssignment::single_node(1))).await.unwrap();
        let (cluster, steps) = cluster_with_failing_node(&data, |key, step| key.run == 1 && step == 3);
        assert!(cluster.run(with_checkpoints(evaluated_plan(random_assignment(3, 0)), 3)).await.is_err());
        cluster.checkpoint_stores[&1].forget();
        assert_same_result(
            &expected,
            &cluster
                .run(JobPlan { job_epoch: 2, ..with_checkpoints(evaluated_plan(random_assignment(2, 0)), 2) })
                .await
                .unwrap(),
        );
        assert_eq!((first_step(&steps, 2, 0), first_step(&steps, 2, 1)), (None, Some(0)));
    }
}

#[tokio::test]
async fn duplicate_requests_change_nothing() {
    let data = TestDataset::planted(150, 60);
    for plan in PLANS {
        let expected = TrainingFixture::healthy(1, &data).run(plan(WorkerAssignment::single_node(1))).await.unwrap();
        let cluster = TrainingFixture::healthy(3, &data).doubling();
        assert_same_result(&expected, &cluster.run(with_checkpoints(plan(random_assignment(3, 0)), 3)).await.unwrap());
    }
}
