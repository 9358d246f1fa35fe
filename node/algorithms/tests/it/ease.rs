//! EASE, which a blend uses in a small catalog if its holdout gains by it.
use crate::fixture::{TestDataset, TrainingFixture, blend_plan, random_assignment, with_settings};
use crate::incremental::{continuing, train};
use crate::released_models::served_list;
use docent_algorithms::composite::CompositeGlobal;
use docent_algorithms::part::GlobalPart;
use docent_algorithms::presets::BLEND;
use docent_train::{JobPlan, WorkerAssignment};

/// A blend whose other models are too small to find the planted clusters.
fn weak_blend_plan(assignment: WorkerAssignment) -> JobPlan {
    with_settings(blend_plan(assignment), "neighbours=1 dim=1")
}

#[tokio::test]
async fn ease_is_served_where_it_wins_and_is_the_same_on_any_workers() {
    let data = TestDataset::planted(4_600, 120);
    let cluster = TrainingFixture::healthy(1, &data);
    let plan = weak_blend_plan(WorkerAssignment::single_node(1));
    let trained = train(&cluster, plan.clone()).await;
    assert_eq!(trained.metrics.get("ease.items"), Some(&120.0), "{:?}", trained.metrics);

    // The user likes one item in each of the first three of six clusters.
    let list = served_list(&BLEND, &cluster, &trained);
    assert_eq!(list.len(), 20);
    assert!(list.iter().all(|(id, _)| id["item-".len()..].parse::<u32>().unwrap() % 6 < 3), "{list:?}");

    let on_three = TrainingFixture::healthy(3, &data).run(weak_blend_plan(random_assignment(3, 1))).await.unwrap();
    assert_eq!(trained.global, on_three.global);

    cluster.states.push(&TestDataset::planted(4_650, 120));
    let updated = train(&cluster, continuing(plan, 6, &trained, 1)).await;
    assert_eq!(updated.metrics["ease.items"], 120.0);
    let [before, after] = [trained, updated].map(|job| CompositeGlobal::decode(&job.global).unwrap().channels);
    assert_ne!(before.get("ease"), after.get("ease"));
}
