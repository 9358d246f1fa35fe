//! The comparison of a job's model with the live version.
use crate::{
    fixture::{
        TestDataset, TrainingFixture, biased_plan, blend_plan, graph_plan, hybrid_plan, plan, random_assignment,
        sequence_plan, softmax_plan, train_on_one_node, transitions_plan, with_settings,
    },
    hashes, with_evaluation,
};
use docent_train::{
    JobPlan, JobResult, JobSettings, LiveBaseline, LiveComparison, WorkerAssignment, plan::ItemSelection,
};
use std::sync::Arc;

/// Trains a version on `earlier_data` and serves it with the items of `catalog`. Then changes the dataset to `data`.
async fn start_with_live_version(
    nodes: u64,
    [earlier_data, catalog, data]: [&Arc<TestDataset>; 3],
    live_plan: JobPlan,
) -> (TrainingFixture, LiveBaseline) {
    let cluster = TrainingFixture::healthy(nodes, earlier_data);
    let algorithm = live_plan.settings.algorithm.name.clone();
    let live = cluster.run(JobPlan { job_epoch: 1, ..live_plan }).await.unwrap();
    cluster.serve(3, &algorithm, &live, catalog);
    cluster.states.push(data);
    (
        cluster,
        LiveBaseline { version: 3, algorithm, snapshot_positions: vec![1; 64], trained_until_ms: None, ratings: None },
    )
}

/// Trains a version on `earlier_data` with `live_plan`, and then runs `new_plan` on `data` with that version live. The
/// live version serves only the items of `earlier_data`.
async fn train_with_live_version(
    nodes: u64,
    [earlier_data, data]: [&Arc<TestDataset>; 2],
    [live_plan, new_plan]: [JobPlan; 2],
) -> (TrainingFixture, JobResult) {
    let (cluster, live) = start_with_live_version(nodes, [earlier_data, earlier_data, data], live_plan).await;
    let outcome = cluster.run(JobPlan { job_epoch: 2, live_baseline: Some(live), ..new_plan }).await.unwrap();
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
    let data = TestDataset::planted(400, 120);
    let pilot = data.before(400, 12);
    // One plan for each way of computing a user's query.
    for plan in [plan, graph_plan, sequence_plan, biased_plan, transitions_plan, blend_plan, hybrid_plan] {
        let single = || WorkerAssignment::single_node(1);
        let (_, one) =
            train_with_live_version(1, [&pilot, &data], [plan(single()), evaluated_plan(plan, single())]).await;
        let comparison = one.comparison.unwrap();
        let LiveComparison { version, users, candidate_ndcg, baseline_ndcg, standard_error } = comparison;
        assert!(
            version == 3 && users > 100.0 && candidate_ndcg > baseline_ndcg + 5.0 * standard_error,
            "{comparison:?}"
        );
        let (_, many) = train_with_live_version(
            3,
            [&pilot, &data],
            [plan(random_assignment(3, 1)), evaluated_plan(plan, random_assignment(3, 1))],
        )
        .await;
        assert_eq!((hashes(&one), one.comparison), (hashes(&many), many.comparison));
    }
}

#[tokio::test]
async fn retraining_the_same_algorithm_is_not_worse_but_a_poor_model_is() {
    let data = TestDataset::planted(400, 120);
    let earlier_data = data.before(400, 120);
    for algorithm in [plan, graph_plan, softmax_plan] {
        let single = || WorkerAssignment::single_node(1);
        let (_, retrained) = train_with_live_version(
            1,
            [&earlier_data, &data],
            [algorithm(single()), evaluated_plan(algorithm, single())],
        )
        .await;
        let LiveComparison { candidate_ndcg, baseline_ndcg, standard_error, .. } = retrained.comparison.unwrap();
        assert!((candidate_ndcg - baseline_ndcg).abs() < 3.0 * standard_error + 0.02, "{:?}", retrained.comparison);
    }
    let poor = with_settings(with_evaluation(plan(WorkerAssignment::single_node(1)), true), "dim=1 epochs=1");
    let (_, outcome) =
        train_with_live_version(1, [&earlier_data, &data], [plan(WorkerAssignment::single_node(1)), poor]).await;
    let LiveComparison { candidate_ndcg, baseline_ndcg, standard_error, .. } = outcome.comparison.unwrap();
    assert!(baseline_ndcg - candidate_ndcg > 2.0 * standard_error, "{:?}", outcome.comparison);
}

#[tokio::test]
async fn no_comparison_is_made_without_new_data_or_with_an_unloaded_live_version() {
    let data = TestDataset::planted(200, 60);
    let single = || WorkerAssignment::single_node(1);
    let (cluster, unchanged) =
        train_with_live_version(1, [&data, &data], [plan(single()), with_evaluation(plan(single()), true)]).await;
    assert_eq!((unchanged.comparison, unchanged.reports.len()), (None, 2));
    let live_baseline = LiveBaseline {
        version: 4,
        algorithm: "ials".into(),
        snapshot_positions: vec![0; 64],
        trained_until_ms: None,
        ratings: None,
    };
    let plan = JobPlan { job_epoch: 3, live_baseline: Some(live_baseline), ..with_evaluation(plan(single()), true) };
    let outcome = cluster.run(plan).await.unwrap();
    assert_eq!((outcome.comparison, &outcome.reports), (None, &unchanged.reports));
}

#[tokio::test]
async fn no_comparison_is_made_if_a_single_query_of_one_worker_fails() {
    let data = TestDataset::planted(200, 60);
    let earlier_data = data.before(200, 60);
    let (cluster, live) =
        start_with_live_version(3, [&earlier_data, &data, &data], plan(random_assignment(3, 1))).await;
    let new_plan = JobPlan { live_baseline: Some(live), ..evaluated_plan(plan, random_assignment(3, 1)) };
    *cluster.served.queries_left.lock().unwrap() = Some(usize::MAX);
    assert!(cluster.run(JobPlan { job_epoch: 2, ..new_plan.clone() }).await.unwrap().comparison.is_some());

    let query_count = usize::MAX - cluster.served.queries_left.lock().unwrap().unwrap();
    *cluster.served.queries_left.lock().unwrap() = Some(query_count - 1);
    assert_eq!(cluster.run(JobPlan { job_epoch: 3, ..new_plan }).await.unwrap().comparison, None);
}

/// Compares iALS with an earlier iALS version that serves the current catalog of `data`.
async fn compare_on_current_catalog(data: &Arc<TestDataset>, item_selection: ItemSelection) -> LiveComparison {
    let earlier_data = data.before(400, usize::MAX);
    let (cluster, live) = start_with_live_version(2, [&earlier_data, data, data], plan(random_assignment(2, 1))).await;
    let mut new_plan = evaluated_plan(plan, random_assignment(2, 1));
    new_plan.settings.item_selection = item_selection;
    cluster.run(JobPlan { job_epoch: 2, live_baseline: Some(live), ..new_plan }).await.unwrap().comparison.unwrap()
}

/// Serving omits hidden items, and the evaluation of the new model ranks them.
#[tokio::test]
async fn items_that_are_taken_down_or_deleted_favour_neither_version() {
    let data = TestDataset::planted(400, 120).with_hidden_items(36);
    let comparison = compare_on_current_catalog(&data, ItemSelection::default()).await;
    let LiveComparison { users, candidate_ndcg, baseline_ndcg, standard_error, .. } = comparison;
    assert!(users > 30.0 && baseline_ndcg > 0.3, "{comparison:?}");
    assert!((candidate_ndcg - baseline_ndcg).abs() < 3.0 * standard_error + 0.02, "{comparison:?}");
}

/// Serving proposes items that nobody has liked, and the evaluation of the new model cannot.
#[tokio::test]
async fn items_without_likes_do_not_change_the_comparison() {
    let data = TestDataset::planted(400, 120);
    let without = compare_on_current_catalog(&data, ItemSelection::default()).await;
    assert_eq!(compare_on_current_catalog(&data.with_unliked_items(50), ItemSelection::default()).await, without);
}

#[tokio::test]
async fn items_that_item_selection_leaves_out_count_against_the_new_model() {
    let data = TestDataset::planted(400, 120);
    let all_items = compare_on_current_catalog(&data, ItemSelection::default()).await;
    let few_items = compare_on_current_catalog(&data, ItemSelection { min_positives: 1, items_max: Some(20) }).await;
    assert_eq!((few_items.users, few_items.baseline_ndcg), (all_items.users, all_items.baseline_ndcg));
    assert!(few_items.baseline_ndcg - few_items.candidate_ndcg > 2.0 * few_items.standard_error, "{few_items:?}");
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
    for algorithm in [plan, graph_plan, softmax_plan] {
        let truncating_plan = |assignment: WorkerAssignment| {
            let plan = algorithm(assignment);
            JobPlan { settings: JobSettings { history_max: 6, ..plan.settings }, ..plan }
        };
        let one = train_on_one_node(&data, truncating_plan).await;
        let many = TrainingFixture::healthy(3, &data).run(truncating_plan(random_assignment(3, 1))).await.unwrap();
        assert_eq!((hashes(&one), one.counts), (hashes(&many), many.counts));
        let untruncated = train_on_one_node(&data, algorithm).await;
        assert_eq!(one.counts.positives + one.counts.truncated_positives, untruncated.counts.positives);
        assert!(one.counts.truncated_users > 100 && untruncated.counts.truncated_users == 0);
    }
}

#[tokio::test]
async fn a_sequential_live_version_gets_timelines_even_if_the_job_needs_none() {
    let data = TestDataset::planted(400, 120);
    let single = || WorkerAssignment::single_node(1);
    let (_, outcome) = train_with_live_version(
        1,
        [&data.before(400, 120), &data],
        [transitions_plan(single()), evaluated_plan(plan, single())],
    )
    .await;
    assert!(outcome.comparison.unwrap().baseline_ndcg > 0.1, "{:?}", outcome.comparison);
}
