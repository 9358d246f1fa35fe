//! Item selection: models that include only sufficiently popular items.
use crate::{
    fixture::{PLANS, TestDataset, TrainingFixture, blend_plan, plan, random_assignment, with_checkpoints},
    hashes, with_evaluation,
};
use docent_train::{JobPlan, JobResult, JobSettings, TrainError, WorkerAssignment, plan::ItemSelection};
use std::sync::Arc;

fn with_item_selection(plan: JobPlan, min_positives: u32, items_max: Option<u64>) -> JobPlan {
    let item_selection = ItemSelection { min_positives, items_max };
    JobPlan { settings: JobSettings { item_selection, ..plan.settings }, ..plan }
}

async fn run(data: &Arc<TestDataset>, plan: JobPlan) -> JobResult {
    let nodes = plan.assignment.nodes().len() as u64;
    TrainingFixture::healthy(nodes, data).run(plan).await.unwrap()
}

#[tokio::test]
async fn selecting_items_equals_training_on_data_without_the_other_items() {
    let data = TestDataset::planted(400, 120);
    // Find the highest threshold that leaves every user at least one item.
    let mut threshold = 1;
    while data.with_min_positives(threshold + 1).users.len() == data.users.len() {
        threshold += 1;
    }
    let reduced = data.with_min_positives(threshold);
    for plan in PLANS {
        let unselected = run(&data, plan(WorkerAssignment::single_node(1))).await;
        let expected = run(&reduced, plan(WorkerAssignment::single_node(1))).await;
        assert!(expected.counts.items < unselected.counts.items, "{:?}", expected.counts);
        let outcome = run(&data, with_item_selection(plan(random_assignment(4, 1)), threshold, None)).await;
        assert_eq!(hashes(&outcome), hashes(&expected));
        assert_eq!((&outcome.global, outcome.counts), (&expected.global, expected.counts));
        // Selecting the same items by `items_max` gives the same model.
        let bounded = with_item_selection(plan(random_assignment(3, 0)), 1, Some(expected.counts.items));
        assert_eq!(hashes(&run(&data, bounded).await), hashes(&expected));
    }
}

#[tokio::test]
async fn excluded_items_count_as_misses_and_users_without_items_are_no_error() {
    let data = TestDataset::planted(200, 120);
    for plan in [PLANS.to_vec(), vec![blend_plan]].concat() {
        let plain = with_evaluation(plan(WorkerAssignment::single_node(1)), true);
        let unselected = run(&data, plain.clone()).await;
        // Excluded items are served by their categories. Only the evaluation of a composite model replays that.
        let is_composite = plain.settings.algorithm.name == "blend";
        let few = run(&data, with_item_selection(plain, 1, Some(12))).await;
        assert!((1..=12).contains(&few.counts.items), "{:?}", few.counts);
        assert_eq!(few.counts.users, unselected.counts.users);
        let [unselected, few] = [&unselected.reports[1].means, &few.reports[1].means];
        assert!(few.users <= unselected.users, "{unselected:?} {few:?}");
        assert_eq!(few.recall >= unselected.recall / 2.0, is_composite, "{unselected:?} {few:?}");
        // The metrics are the same with checkpoints, duplicate requests and other workers.
        let other =
            with_item_selection(with_evaluation(with_checkpoints(plan(random_assignment(3, 1)), 3), true), 1, Some(12));
        let again = TrainingFixture::healthy(3, &data).with_duplicate_requests().run(other).await.unwrap();
        assert_eq!(again.reports[1].means, *few);
    }
}

#[tokio::test]
async fn a_threshold_that_excludes_every_item_is_rejected_with_an_explanation() {
    let data = TestDataset::planted(60, 60);
    let failed =
        TrainingFixture::healthy(2, &data).run(with_item_selection(plan(random_assignment(2, 0)), 1_000, None)).await;
    let Err(TrainError::Invalid(reason)) = failed else { panic!("{failed:?}") };
    assert!(reason.contains("positives, and min_positives"), "{reason}");
}
