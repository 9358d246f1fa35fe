//! What the sequence model adds to sampled softmax: the order of events, and dense weights.
use crate::fixture::{
    TestDataset, TrainingFixture, algorithm_registry, biased_plan, open, parse_settings, random_assignment,
    sequence_plan, softmax_plan, train_on_one_node, with_settings,
};
use docent_families::{
    channels::gradient::{GradientRequest, SequenceGlobal, SoftmaxGlobal, StepPosition},
    part::{self, GlobalPart},
};
use docent_train::{
    EvaluationSettings, HoldoutStrategy, JobPlan, TrainError, TrainRequest, WorkerAssignment,
    message::{AlgorithmMessage, SessionKey},
    wire,
};

#[tokio::test]
async fn the_next_item_is_learned_from_the_order_of_events() {
    let data = TestDataset::walks(300, 60);
    let next_item_hit_rate = async |mut plan: JobPlan| {
        let hold_out = HoldoutStrategy::LastOne;
        plan.settings.evaluation =
            Some(EvaluationSettings { hold_out, cutoffs: vec![1], users_max: 0, retrain: false });
        TrainingFixture::healthy(1, &data).run(plan).await.unwrap().reports[0].means.recall
    };
    // The histories are longer than the windows.
    let plan = with_settings(sequence_plan(WorkerAssignment::single_node(1)), "sequence_length=4 epochs=15");
    let with_order = next_item_hit_rate(plan).await;
    let without_order = next_item_hit_rate(softmax_plan(WorkerAssignment::single_node(1))).await;
    assert!(with_order > 0.9 && without_order < 0.6, "{with_order} {without_order}");
}

#[test]
fn the_removed_algorithm_names_its_replacement() {
    let error = algorithm_registry().parse_settings(parse_settings("algorithm=tower")).unwrap_err();
    assert_eq!(error.message, r#"the algorithm "tower" has been removed; train "sequence" instead"#);
}

#[tokio::test]
async fn dense_weights_that_are_invalid_or_of_an_earlier_step_are_rejected() {
    let data = TestDataset::planted(50, 30);
    let weights = SequenceGlobal::decode(&train_on_one_node(&data, sequence_plan).await.global).unwrap().dense;
    let cluster = TrainingFixture::healthy(1, &data);
    let worker = cluster.worker(1);
    let key = SessionKey { job: 1, job_epoch: 1, run: 1 };
    worker.handle(TrainRequest::Open(open(key, &sequence_plan(WorkerAssignment::single_node(1))))).await.unwrap();
    let set_weights = async |step, weights: &[f32]| {
        let position = StepPosition { epoch: 0, step, steps: 2 };
        let request = GradientRequest::SetDenseWeights { position, weights: wire::pack_floats(weights) };
        worker.handle(request.to_request(key)).await
    };
    for wrong in [&[][..], &weights[1..], &vec![f32::NAN; weights.len()]] {
        assert!(set_weights(0, wrong).await.is_err(), "{} weights", wrong.len());
    }
    set_weights(1, &weights).await.unwrap();
    assert!(matches!(set_weights(0, &weights).await, Err(TrainError::OutOfOrder { .. })));
}

/// `docent_model` tests the loss with priors. This tests the published rows.
#[tokio::test]
async fn published_rows_end_in_their_popularity_bias() {
    let data = TestDataset::planted(300, 90);
    let cluster = TrainingFixture::healthy(3, &data);
    let plan = biased_plan(random_assignment(3, 0));
    let exponent = 0.5;
    let outcome = cluster.run(plan).await.unwrap();
    let global = SoftmaxGlobal::decode(&outcome.global).unwrap();
    assert_eq!(global.means.all.len(), 13);
    let stored = cluster.parts.lock().unwrap();
    for info in &outcome.parts[..64] {
        let part = part::VectorPart::decode(&stored[&info.blake3]).unwrap();
        assert_eq!(part.dim, 13);
        for (index, item) in part.items.iter().enumerate() {
            let (bias, vector) = part.vector(index).unwrap().split_last().unwrap();
            assert!((dot(vector, vector) - 1.0).abs() < 1e-5);
            let expected = global.settings.temperature * (item.positives as f32 + 1.0).powf(exponent).ln();
            assert!((bias - expected).abs() < 1e-5, "{bias}, {expected}");
        }
    }
}

fn dot(left: &[f32], right: &[f32]) -> f32 {
    left.iter().zip(right).map(|(left, right)| left * right).sum()
}
