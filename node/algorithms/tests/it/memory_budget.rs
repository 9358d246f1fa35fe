//! A job that does not fit in a node's memory leaves out users or fails with a clear error, and the node goes on to
//! train other jobs.
use crate::fixture::{
    PLANS, TestDataset, TrainingFixture, graph_plan, hybrid_plan, plan, random_assignment, train_on_one_node,
    trainable_algorithms, with_checkpoints, with_settings,
};
use docent_train::driver::{MemoryBoundedJob, TrainingDriver};
use docent_train::{JobPlan, TrainError, TrainRequest, TrainingProgress, WorkerAssignment, plan::ItemSelection};
use docent_types::quality::left_out_users::{INACTIVE_SINCE_METRIC, LEFT_OUT_USERS_METRIC};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

fn bounded_job(
    cluster: &TrainingFixture,
    plan: JobPlan,
    progress: impl Fn(TrainingProgress) + Send + Sync + 'static,
) -> MemoryBoundedJob {
    let driver = TrainingDriver::new(trainable_algorithms(), Arc::new(|| Duration::ZERO));
    MemoryBoundedJob::new(driver, plan, cluster.network.clone(), Box::new(progress), CancellationToken::new(), 0)
}

/// Returns a dataset without its first `skipped` users, in which user n was last active at time n.
fn users_by_activity(count: u32, skipped: usize) -> Arc<TestDataset> {
    let mut data = Arc::unwrap_or_clone(TestDataset::planted(count, 120));
    for (number, user) in (0..).zip(&mut data.users) {
        for (_, _, time_ms) in &mut user.positives {
            *time_ms = number;
        }
    }
    data.users.drain(..skipped);
    Arc::new(data)
}

#[tokio::test]
async fn a_job_that_does_not_fit_trains_the_model_of_the_most_recently_active_users() {
    let cluster = TrainingFixture::healthy(2, &users_by_activity(2_000, 0));
    cluster.limit_memory(2, 200_000);
    let mut job = bounded_job(&cluster, plan(random_assignment(2, 1)), |_| ());
    assert!(job.count_dataset().await.unwrap().users < 2_000);
    let result = job.run().await.unwrap();
    let left_out = result.metrics[LEFT_OUT_USERS_METRIC] as usize;
    assert_eq!(result.metrics[INACTIVE_SINCE_METRIC] as usize, left_out);
    let expected = train_on_one_node(&users_by_activity(2_000, left_out), plan).await;
    assert_eq!(crate::hashes(&result), crate::hashes(&expected));
}

#[tokio::test]
async fn a_stopped_job_restarts_with_fewer_users_and_the_next_job_has_all_of_them() {
    let cluster = TrainingFixture::healthy(2, &users_by_activity(200, 0));
    let first = with_checkpoints(plan(random_assignment(2, 1)), 2);
    let job_id = first.job;
    let network = cluster.network.clone();
    let once = Once::new();
    let stop_in_second_epoch = move |progress: TrainingProgress| {
        if progress.epoch == 2 {
            let reason = TrainError::OutOfMemory { node: 2, reason: "the job was stopped".into() };
            once.call_once(|| network.worker(2).abort_job(job_id, reason));
        }
    };
    let result = bounded_job(&cluster, first.clone(), stop_in_second_epoch).run().await.unwrap();
    let expected = train_on_one_node(&users_by_activity(200, 40), plan).await;
    assert_eq!(crate::hashes(&result), crate::hashes(&expected));

    let next = bounded_job(&cluster, JobPlan { job: job_id + 1, ..first }, |_| ()).run().await.unwrap();
    assert_eq!(next.counts.users, 200);
    assert!(!next.metrics.contains_key(LEFT_OUT_USERS_METRIC));
}

#[tokio::test]
async fn a_job_fails_if_its_smallest_share_of_users_does_not_fit() {
    let cluster = TrainingFixture::healthy(1, &users_by_activity(1_000, 0));
    cluster.limit_memory(1, 1_000);
    let error = bounded_job(&cluster, plan(WorkerAssignment::single_node(1)), |_| ()).run().await.unwrap_err();
    assert!(error.to_string().contains("even with only 10 % of the users, the job needs"), "{error}");
}

#[tokio::test]
async fn a_job_whose_users_do_not_fit_fails_before_most_of_them_are_read() {
    let cluster = TrainingFixture::healthy(1, &TestDataset::planted(2_000, 120));
    cluster.limit_memory(1, 100_000);
    let error = cluster.run(plan(WorkerAssignment::single_node(1))).await.unwrap_err().to_string();
    assert!(error.starts_with("not enough memory on node 1: the job needs an estimated"), "{error}");
    assert!(error.contains("interactions, and train.memory_bytes_max allows 97.7 KiB. Add nodes"), "{error}");
    assert!(cluster.states.full_scans.load(Ordering::Relaxed) <= 16);
}

#[tokio::test]
async fn a_model_that_does_not_fit_on_one_node_fails_before_its_first_step() {
    // The users of this dataset fit in the budget, and no model of its items does.
    let data = TestDataset::planted(100, 600);
    for plan in PLANS.into_iter().chain([hybrid_plan as fn(WorkerAssignment) -> JobPlan]) {
        let step_count = Arc::new(AtomicUsize::new(0));
        let steps = step_count.clone();
        let count_steps = move |_, request: &TrainRequest| {
            steps.fetch_add(usize::from(matches!(request, TrainRequest::Algorithm { .. })), Ordering::Relaxed);
            false
        };
        let cluster = TrainingFixture::new(2, &data, Box::new(count_steps));
        cluster.limit_memory(2, 70_000);
        let error = cluster.run(plan(random_assignment(2, 1))).await.unwrap_err().to_string();
        assert!(error.contains("on node 2") && error.contains("--items-max"), "{error}");
        assert_eq!(step_count.load(Ordering::Relaxed), 0);
    }
}

#[tokio::test]
async fn each_remedy_that_the_error_names_makes_a_job_fit() {
    let data = TestDataset::planted(400, 600);
    let fits = async |nodes: u64, bytes: u64, plan: JobPlan| {
        let cluster = TrainingFixture::healthy(nodes, &data);
        cluster.limit_memory(1, bytes);
        match cluster.run(plan).await {
            Err(TrainError::OutOfMemory { .. }) => false,
            result => result.map(|_| true).unwrap(),
        }
    };
    let vectors = |nodes| with_settings(plan(random_assignment(nodes, 1)), "dim=128 epochs=1");
    let mut few_items = vectors(1);
    few_items.settings.item_selection = ItemSelection { min_positives: 1, items_max: Some(100) };
    assert!(!fits(1, 1_000_000, vectors(1)).await);
    assert!(fits(4, 1_000_000, vectors(4)).await);
    assert!(fits(1, 1_000_000, few_items).await);
    assert!(fits(1, 1_000_000, with_settings(vectors(1), "dim=16")).await);

    let graph = |neighbours| with_settings(graph_plan(WorkerAssignment::single_node(1)), neighbours);
    assert!(!fits(1, 600_000, graph("neighbours=200")).await);
    assert!(fits(1, 600_000, graph("neighbours=5")).await);
}

#[tokio::test]
async fn an_ials_owner_with_little_memory_solves_in_blocks_and_gets_the_same_bytes() {
    let data = TestDataset::planted(400, 120);
    for precision in ["dim=128 row_precision=f32", "dim=256 row_precision=bf16"] {
        let assignment = WorkerAssignment { users: [2, 1, 3, 2].repeat(16), items: vec![1; 64] };
        let plan = with_settings(plan(assignment), &format!("{precision} epochs=2 popularity_exponent=0.25"));
        let at_once = TrainingFixture::healthy(3, &data).run(plan.clone()).await.unwrap();

        // A block has room for 244 of the 400 users.
        let cluster = TrainingFixture::healthy(3, &data);
        cluster.limit_memory(1, 1_000_000);
        let in_blocks = cluster.run(plan).await.unwrap();
        assert!(in_blocks.bytes_pulled > at_once.bytes_pulled, "some users are in several blocks");
        assert_eq!(crate::hashes(&in_blocks), crate::hashes(&at_once));
    }
}

#[tokio::test]
async fn an_aborted_job_fails_with_the_reason_in_every_attempt_and_the_next_job_succeeds() {
    let cluster = TrainingFixture::healthy(2, &TestDataset::planted(200, 60));
    let plan = plan(random_assignment(2, 1));
    let reason = TrainError::OutOfMemory { node: 2, reason: "the job was stopped".into() };
    let abort_in_second_epoch = |progress: TrainingProgress| {
        if progress.epoch == 2 {
            cluster.worker(2).abort_job(plan.job, reason.clone());
        }
    };
    let outcome = cluster.run_until(plan.clone(), abort_in_second_epoch, CancellationToken::new()).await;
    assert_eq!(outcome.unwrap_err(), reason);
    assert_eq!(cluster.run(JobPlan { job_epoch: plan.job_epoch + 1, ..plan.clone() }).await.unwrap_err(), reason);
    cluster.run(JobPlan { job: plan.job + 1, ..plan }).await.unwrap();
}

#[tokio::test]
async fn a_purge_deletes_the_scratch_files_of_a_job_whose_driver_died() {
    let cluster = TrainingFixture::healthy(2, &TestDataset::planted(200, 60));
    let wait_until_has_files = async |expected: bool| {
        while cluster.scratch.has_files() != expected {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        _ = cluster.run(hybrid_plan(WorkerAssignment::single_node(2))) => panic!("the job wrote no scratch file"),
        () = wait_until_has_files(true) => {}
    }
    cluster.worker(2).purge(|_| false).unwrap();
    tokio::time::timeout(Duration::from_secs(30), wait_until_has_files(false)).await.unwrap();
}
