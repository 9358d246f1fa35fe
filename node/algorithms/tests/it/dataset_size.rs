//! Sizing of the training data before a job's settings are chosen, and the baselines that its model is compared with.
use crate::{
    fixture::{TestDataset, TrainingFixture, blend_plan, plan, random_assignment},
    hashes, with_evaluation,
};
use docent_train::{JobPlan, JobSettings, WorkerAssignment, plan::ItemSelection};
use docent_types::quality::promotion::RULES_METRIC;

#[tokio::test]
async fn dataset_counts_are_deterministic_and_counting_does_not_change_the_model() {
    let data = TestDataset::planted(400, 120);
    let with_item_selection = |assignment| {
        let plan = with_evaluation(plan(assignment), true);
        let item_selection = ItemSelection { min_positives: 20, items_max: None };
        JobPlan { settings: JobSettings { item_selection, ..plan.settings }, ..plan }
    };
    let plans: [&dyn Fn(WorkerAssignment) -> JobPlan; 4] =
        [&plan, &|assignment| with_evaluation(plan(assignment), true), &blend_plan, &with_item_selection];
    for plan in plans {
        let single_node = TrainingFixture::healthy(1, &data);
        let uncounted = single_node.run(plan(WorkerAssignment::single_node(1))).await.unwrap();
        let size =
            TrainingFixture::healthy(1, &data).count_dataset(&plan(WorkerAssignment::single_node(1))).await.unwrap();
        assert!(size.users == 400 && size.items > 0 && size.positives > size.users, "{size:?}");
        for nodes in 2..=4 {
            // A duplicate request must not reopen the counting session.
            let cluster = TrainingFixture::healthy(nodes, &data).with_duplicate_requests();
            assert_eq!(cluster.count_dataset(&plan(random_assignment(nodes, 1))).await.unwrap(), size, "{nodes} nodes");
            assert_eq!(hashes(&cluster.run(plan(random_assignment(nodes, 1))).await.unwrap()), hashes(&uncounted));
        }
    }
}

#[tokio::test]
async fn a_model_is_compared_with_popularity_and_a_blend_with_its_models() {
    let train = async |data, plan| TrainingFixture::healthy(2, &data).run(plan).await.unwrap();
    let planted = train(TestDataset::planted(400, 120), blend_plan(random_assignment(2, 0))).await;
    let baseline = planted.baseline.unwrap();
    let ndcg = planted.reports[1].means.ndcg;
    assert_eq!((baseline.users, planted.reports[1].cutoff), (planted.reports[1].means.users, 20));
    assert!(
        baseline.ndcg > 0.0 && ndcg > baseline.ndcg + 2.0 * baseline.standard_error,
        "NDCG {ndcg}, baseline {baseline:?}"
    );
    let [graph, ials] = ["graph", "ials"].map(|name| planted.metrics[&format!("{name}.standalone.ndcg@20")] - ndcg);
    assert!(
        graph < 0.05 && ials < 0.05 && ndcg + graph > 0.0 && ndcg + ials > 0.0,
        "NDCG {ndcg}, baseline {baseline:?}"
    );

    let random = train(TestDataset::random(400, 120, 1), with_evaluation(plan(random_assignment(2, 0)), false)).await;
    let baseline = random.baseline.unwrap();
    let ndcg = random.reports[1].means.ndcg;
    assert!(
        ndcg < baseline.ndcg + 4.0 * baseline.standard_error && random.metrics.keys().all(|name| name == RULES_METRIC),
        "NDCG {ndcg}, baseline {baseline:?}"
    );
    let unevaluated = train(TestDataset::planted(50, 30), plan(random_assignment(2, 0))).await;
    assert_eq!(unevaluated.baseline, None);
}
