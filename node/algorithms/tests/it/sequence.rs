//! What the sequence model adds to sampled softmax: the order of events, dense weights, and its place in a hybrid.
use crate::fixture::{
    TestDataset, TrainingFixture, algorithm_registry, biased_plan, hybrid_plan, open, parse_settings, phase,
    random_assignment, sequence_plan, softmax_plan, train_on_one_node, with_checkpoints, with_settings,
};
use crate::{hashes, incremental::continuing};
use bytes::Bytes;
use docent_algorithms::{
    channels::gradient::{GradientRequest, SequenceGlobal, SoftmaxGlobal, StepPosition},
    composite::CompositeGlobal,
    part::{self, GlobalPart},
};
use docent_train::{
    EvaluationSettings, HoldoutStrategy, JobPlan, JobResult, PublishedPart, TrainError, TrainRequest, WorkerAssignment,
    message::{AlgorithmMessage, SessionKey},
    wire,
};
use docent_types::quality::sequence::SequenceStatus;

#[tokio::test]
async fn the_next_item_is_learned_from_the_order_of_events() {
    let data = TestDataset::walks(300, 60, 1);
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

/// A hybrid whose budget allows five epochs of the sequence model, however small the data is.
fn sequence_hybrid_plan(assignment: WorkerAssignment) -> JobPlan {
    with_settings(hybrid_plan(assignment), "trees=0 replay_points=512 sequence_budget=4 sequence_min_events=1")
}

fn status(outcome: &JobResult) -> SequenceStatus {
    SequenceStatus::from_metrics(&outcome.metrics).unwrap()
}

/// Returns the sequence channel's parts of a hybrid.
fn sequence_parts(cluster: &TrainingFixture, outcome: &JobResult) -> Vec<Bytes> {
    let stored = cluster.parts.lock().unwrap();
    let decode = |part: &PublishedPart| part::CompositePart::decode(&stored[&part.blake3].clone().into()).unwrap();
    outcome.parts[..64].iter().map(|part| decode(part).channels.get("sequence").unwrap().clone()).collect()
}

/// The evaluation run of a hybrid's sequence channel.
const SEQUENCE_RUN: u8 = 3;

#[tokio::test(start_paused = true)]
async fn a_hybrid_keeps_a_sequence_model_that_gains_also_after_a_worker_died_and_in_an_incremental_job() {
    // Most pairs of items from consecutive groups never occur, so counting transitions is not enough.
    let data = TestDataset::walks(600, 12, 20);
    let cluster = TrainingFixture::healthy(1, &data);
    let kept = cluster.run(sequence_hybrid_plan(WorkerAssignment::single_node(1))).await.unwrap();
    assert_eq!(status(&kept), SequenceStatus::Kept, "{:?}", kept.metrics);
    let global = CompositeGlobal::decode(&kept.global).unwrap().channels.get("sequence").unwrap().clone();
    assert_eq!(SequenceGlobal::decode(&global).unwrap().settings.base.epochs, 5, "the budget limits the epochs");

    let is_mid_refit = |request: &TrainRequest| {
        let is_refit = matches!(request, TrainRequest::Algorithm { key, .. } if key.run > SEQUENCE_RUN);
        is_refit && matches!(phase(request), Some(GradientRequest::ApplyGradients { position }) if position.epoch == 4)
    };
    let three = TrainingFixture::new(3, &data, Box::new(move |node, request| node == 3 && is_mid_refit(request)));
    assert!(three.run(with_checkpoints(sequence_hybrid_plan(random_assignment(3, 0)), 3)).await.is_err());
    let second_attempt = JobPlan { job_epoch: 2, ..with_checkpoints(sequence_hybrid_plan(random_assignment(2, 0)), 3) };
    let resumed = three.run(second_attempt).await.unwrap();
    assert_eq!((hashes(&resumed), &resumed.metrics), (hashes(&kept), &kept.metrics));

    // The incremental job has items that the parent's sequence model lacks.
    let grown = TrainingFixture::healthy(2, &TestDataset::walks(600, 12, 22));
    grown.parts.lock().unwrap().clone_from(&cluster.parts.lock().unwrap());
    grown.parts.lock().unwrap().insert(*blake3::hash(&kept.global).as_bytes(), kept.global.to_vec());
    let child = grown.run(continuing(sequence_hybrid_plan(random_assignment(2, 0)), 6, &kept, 0)).await.unwrap();
    assert_eq!(CompositeGlobal::decode(&child.global).unwrap().channels.get("sequence"), Some(&global));
    assert_eq!(sequence_parts(&grown, &child), sequence_parts(&cluster, &kept));
}

#[tokio::test]
async fn a_sequence_model_that_is_skipped_or_dropped_leaves_nothing_in_the_version() {
    // With so few users, no gain counts.
    let data = TestDataset::walks(25, 60, 1);
    for (settings, expected) in [
        ("sequence_budget=0", SequenceStatus::Disabled),
        ("sequence_budget=1", SequenceStatus::OverBudget),
        ("sequence_min_events=1000", SequenceStatus::TooFewEvents),
        ("cold_start_holdout=false", SequenceStatus::Dropped),
    ] {
        let mut plan = with_settings(sequence_hybrid_plan(WorkerAssignment::single_node(1)), settings);
        plan.settings.evaluation.as_mut().unwrap().retrain = false;
        let cluster = TrainingFixture::healthy(1, &data);
        let outcome = cluster.run(plan).await.unwrap();
        assert_eq!(status(&outcome), expected);
        assert_eq!(CompositeGlobal::decode(&outcome.global).unwrap().channels.non_empty("sequence"), None);
        assert!(sequence_parts(&cluster, &outcome).iter().all(Bytes::is_empty), "{settings}");
    }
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
