//! Sizing of the training data before a job's settings are chosen, and the baselines that its model is compared with.
use crate::{
    fixture::{TestDataset, TrainingFixture, blend_plan, hosts, plan},
    hashes, measured,
};
use docent_train::{JobPlan, JobSettings, WorkerAssignment, plan::ItemSelection};

#[tokio::test]
async fn a_size_is_the_same_on_any_hosts_and_the_job_that_is_counted_first_gives_the_same_bytes() {
    let data = TestDataset::planted(400, 120);
    let few = |hosts| {
        let plan = measured(plan(hosts), true);
        let admission = ItemSelection { min_positives: 20, items_max: None };
        JobPlan { settings: JobSettings { item_selection: admission, ..plan.settings }, ..plan }
    };
    let plans: [&dyn Fn(WorkerAssignment) -> JobPlan; 4] =
        [&plan, &|hosts| measured(plan(hosts), true), &blend_plan, &few];
    for plan in plans {
        let alone = TrainingFixture::healthy(1, &data);
        let uncounted = alone.run(plan(WorkerAssignment::single_node(1))).await.unwrap();
        let size = TrainingFixture::healthy(1, &data).size(&plan(WorkerAssignment::single_node(1))).await.unwrap();
        assert!(size.users == 400 && size.items > 0 && size.positives > size.users, "{size:?}");
        for nodes in 2..=4 {
            // Requests that arrive twice must not bring the counting back.
            let cluster = TrainingFixture::healthy(nodes, &data).doubling();
            assert_eq!(cluster.size(&plan(hosts(nodes, 1))).await.unwrap(), size, "{nodes} nodes");
            assert_eq!(hashes(&cluster.run(plan(hosts(nodes, 1))).await.unwrap()), hashes(&uncounted));
        }
    }
}

#[tokio::test]
async fn a_model_is_measured_beside_popular_items_and_a_blend_beside_its_models() {
    let rivals = async |data, plan| TrainingFixture::healthy(2, &data).run(plan).await.unwrap();
    let planted = rivals(TestDataset::planted(400, 120), blend_plan(hosts(2, 0))).await;
    let (of, ndcg) = (planted.baseline.unwrap(), planted.reports[1].means.ndcg);
    assert_eq!((of.users, planted.reports[1].cutoff), (planted.reports[1].means.users, 20));
    assert!(of.ndcg > 0.0 && ndcg > of.ndcg + 2.0 * of.standard_error, "{ndcg} beside {of:?}");
    let [graph, ials] = ["graph", "ials"].map(|name| planted.metrics[&format!("{name}.alone.ndcg@20")] - ndcg);
    assert!(graph < 0.05 && ials < 0.05 && ndcg + graph > 0.0 && ndcg + ials > 0.0, "{ndcg} beside {of:?}");

    let random = rivals(TestDataset::random(400, 120, 1), measured(plan(hosts(2, 0)), false)).await;
    let (of, ndcg) = (random.baseline.unwrap(), random.reports[1].means.ndcg);
    assert!(ndcg < of.ndcg + 4.0 * of.standard_error && random.metrics.is_empty(), "{ndcg} beside {of:?}");
    let unmeasured = rivals(TestDataset::planted(50, 30), plan(hosts(2, 0))).await;
    assert_eq!(unmeasured.baseline, None);
}
