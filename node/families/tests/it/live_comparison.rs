//! The comparison of a job's model with the live version.
use crate::{
    fixture::{PLANS, TestDataset, TrainingFixture, blend_plan, hybrid_plan, plan, random_assignment, with_settings},
    hashes, with_evaluation,
};
use docent_train::{
    JobPlan, JobResult, JobSettings, LiveBaseline, LiveComparison, PartRef, PublishedPart, WorkerAssignment,
};
use std::sync::Arc;

/// Trains a version on `then`, and then trains on `now` with that version live.
async fn train_with_live_version(
    nodes: u64,
    [then, now]: [&Arc<TestDataset>; 2],
    [first, second]: [JobPlan; 2],
) -> (TrainingFixture, JobResult) {
    let cluster = TrainingFixture::healthy(nodes, then);
    let algorithm = first.settings.algorithm.name.clone();
    let live = cluster.run(JobPlan { job_epoch: 1, ..first }).await.unwrap();
    cluster.parts.lock().unwrap().insert(live.parts[64].blake3, live.global.to_vec());
    cluster.states.push(now);
    let part = |part: &PublishedPart| PartRef { blake3: part.blake3, bytes: part.bytes, holders: vec![part.node] };
    let live_baseline = LiveBaseline {
        version: 3,
        algorithm,
        global: part(&live.parts[64]),
        parts: live.parts[..64].iter().map(part).collect(),
        snapshot_positions: vec![1; 64],
    };
    let outcome = cluster.run(JobPlan { job_epoch: 2, live_baseline: Some(live_baseline), ..second }).await.unwrap();
    (cluster, outcome)
}

fn evaluated_plan(plan: fn(WorkerAssignment) -> JobPlan, assignment: WorkerAssignment) -> JobPlan {
    let plan = plan(assignment);
    // A blend has its own split.
    if plan.settings.evaluation.is_some() { plan } else { with_evaluation(plan, true) }
}

/// Regression test: metrics on a tiny pilot catalog are higher than on a grown one, so versions must be compared on the
/// same data.
#[tokio::test]
async fn a_pilot_model_loses_to_the_model_of_a_catalog_that_grew_tenfold() {
    let now = TestDataset::planted(400, 120);
    let pilot = now.before(400, 12);
    // One plan for each way of computing a user's query.
    for plan in [PLANS[0], PLANS[2], PLANS[5], PLANS[6], PLANS[9], blend_plan, hybrid_plan] {
        let single = || WorkerAssignment::single_node(1);
        let (_, one) =
            train_with_live_version(1, [&pilot, &now], [plan(single()), evaluated_plan(plan, single())]).await;
        let comparison = one.comparison.unwrap();
        let LiveComparison { version, users, candidate_ndcg, baseline_ndcg, standard_error } = comparison;
        assert!(
            version == 3 && users > 100.0 && candidate_ndcg > baseline_ndcg + 5.0 * standard_error,
            "{comparison:?}"
        );
        let (_, many) = train_with_live_version(
            3,
            [&pilot, &now],
            [plan(random_assignment(3, 1)), evaluated_plan(plan, random_assignment(3, 1))],
        )
        .await;
        assert_eq!((hashes(&one), one.comparison), (hashes(&many), many.comparison));
    }
}

#[tokio::test]
async fn retraining_the_same_algorithm_is_not_worse_but_a_poor_model_is() {
    let now = TestDataset::planted(400, 120);
    let then = now.before(400, 120);
    for algorithm in [PLANS[0], PLANS[2], PLANS[4]] {
        let single = || WorkerAssignment::single_node(1);
        let (_, again) =
            train_with_live_version(1, [&then, &now], [algorithm(single()), evaluated_plan(algorithm, single())]).await;
        let LiveComparison { candidate_ndcg, baseline_ndcg, standard_error, .. } = again.comparison.unwrap();
        assert!((candidate_ndcg - baseline_ndcg).abs() < 3.0 * standard_error + 0.02, "{:?}", again.comparison);
    }
    let poor = with_settings(with_evaluation(plan(WorkerAssignment::single_node(1)), true), "dim=1 epochs=1");
    let (_, outcome) = train_with_live_version(1, [&then, &now], [plan(WorkerAssignment::single_node(1)), poor]).await;
    let LiveComparison { candidate_ndcg, baseline_ndcg, standard_error, .. } = outcome.comparison.unwrap();
    assert!(baseline_ndcg - candidate_ndcg > 2.0 * standard_error, "{:?}", outcome.comparison);
}

#[tokio::test]
async fn no_comparison_is_made_without_new_data_or_with_an_unreadable_live_version() {
    let now = TestDataset::planted(200, 60);
    let single = || WorkerAssignment::single_node(1);
    let (cluster, same) =
        train_with_live_version(1, [&now, &now], [plan(single()), with_evaluation(plan(single()), true)]).await;
    assert_eq!((same.comparison, same.reports.len()), (None, 2));
    let gone = PartRef { blake3: [9; 32], bytes: 1, holders: vec![1] };
    let live_baseline = LiveBaseline {
        version: 3,
        algorithm: "ials".into(),
        global: gone.clone(),
        parts: vec![gone; 64],
        snapshot_positions: vec![0; 64],
    };
    let plan = JobPlan { job_epoch: 3, live_baseline: Some(live_baseline), ..with_evaluation(plan(single()), true) };
    let outcome = cluster.run(plan).await.unwrap();
    assert_eq!((outcome.comparison, &outcome.reports), (None, &same.reports));
}

/// Regression test: metrics over zero users must not be reported.
#[tokio::test]
async fn a_job_with_an_empty_holdout_has_no_reports() {
    let data = TestDataset::planted(200, 60);
    let mut plan = with_evaluation(plan(WorkerAssignment::single_node(1)), true);
    plan.settings.evaluation.as_mut().unwrap().hold_out = docent_train::HoldoutStrategy::Newest(0.001);
    let outcome = TrainingFixture::healthy(1, &data).run(plan).await.unwrap();
    assert_eq!((outcome.reports, outcome.parts.len()), (Vec::new(), 65));
}

/// Regression test: the work of a graph filter grows with the square of the longest history.
#[tokio::test]
async fn long_histories_are_truncated_deterministically_and_counted() {
    let data = TestDataset::planted(400, 120);
    for algorithm in [PLANS[0], PLANS[2], PLANS[4]] {
        let short = |assignment: WorkerAssignment| {
            let plan = algorithm(assignment);
            JobPlan { settings: JobSettings { history_max: 6, ..plan.settings }, ..plan }
        };
        let one = TrainingFixture::healthy(1, &data).run(short(WorkerAssignment::single_node(1))).await.unwrap();
        let many = TrainingFixture::healthy(3, &data).run(short(random_assignment(3, 1))).await.unwrap();
        assert_eq!((hashes(&one), one.counts), (hashes(&many), many.counts));
        let whole = TrainingFixture::healthy(1, &data).run(algorithm(WorkerAssignment::single_node(1))).await.unwrap();
        assert_eq!(one.counts.positives + one.counts.truncated_positives, whole.counts.positives);
        assert!(one.counts.truncated_users > 100 && whole.counts.truncated_users == 0);
    }
}

#[tokio::test]
async fn a_sequential_live_version_gets_timelines_even_if_the_job_needs_none() {
    let now = TestDataset::planted(400, 120);
    let single = || WorkerAssignment::single_node(1);
    let (_, outcome) =
        train_with_live_version(1, [&now.before(400, 120), &now], [PLANS[9](single()), evaluated_plan(plan, single())])
            .await;
    assert!(outcome.comparison.unwrap().baseline_ndcg > 0.1, "{:?}", outcome.comparison);
}
