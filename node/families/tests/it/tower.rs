//! What two towers add to sampled softmax: dense weights, item features, and parts from which serving computes user
//! vectors.
use crate::fixture::{CLUSTERS, TestDataset, TrainingFixture, biased_plan, blob, open, random_assignment, tower_plan};
use docent_families::{
    channels::gradient::{self, FeatureCountsResponse, GradientBlob, SoftmaxGlobal, StepPosition, TowerGlobal},
    part::{self, GlobalPart},
};
use docent_model::{
    TrainingKernel, softmax,
    tower::{DenseWeights, MAX_FEATURES, TowerHyperparameters, user},
};
use docent_train::{
    TrainError, TrainRequest, TrainResponse, WorkerAssignment,
    message::{AlgorithmMessage, SessionKey},
};
use std::sync::Arc;

/// The settings of [`tower_plan`].
fn towers() -> TowerHyperparameters {
    let base = softmax::SoftmaxHyperparameters {
        dim: 12,
        epochs: 6,
        batch: 300,
        negatives: 64,
        seed: 7,
        ..Default::default()
    };
    TowerHyperparameters { base, user_hidden: 16, item_hidden: 32, dense_learning_rate: 0.01 }
}

fn packed(weights: &[f32]) -> bytes::Bytes {
    weights.iter().flat_map(|weight| weight.to_le_bytes()).collect::<Vec<_>>().into()
}

#[tokio::test]
async fn dense_weights_and_features_out_of_order_or_out_of_range_are_rejected() {
    let data = TestDataset::planted(50, 30);
    let cluster = TrainingFixture::healthy(1, &data);
    let worker = cluster.worker(1);
    let key = SessionKey { job: 1, job_epoch: 1, run: 1 };
    let plan = tower_plan(WorkerAssignment::single_node(1));
    let tower = towers();
    let open = open(key, &plan);
    worker.handle(TrainRequest::Open(open)).await.unwrap();
    worker.handle(TrainRequest::Load(key)).await.unwrap();
    assert!(
        matches!(
            worker.handle(gradient::GradientRequest::CountFeatures.to_request(key)).await,
            Err(TrainError::OutOfOrder { .. })
        ),
        "the shuffle must run first"
    );
    worker.handle(TrainRequest::Shuffle(key)).await.unwrap();
    let set_features = |names: Vec<Arc<str>>| gradient::GradientRequest::SetFeatures { names }.to_request(key);
    assert!(
        matches!(worker.handle(set_features(vec![])).await, Err(TrainError::OutOfOrder { .. })),
        "the features must be counted first"
    );
    let response = worker.handle(gradient::GradientRequest::CountFeatures.to_request(key)).await.unwrap();
    let TrainResponse::Algorithm(response) = response else { panic!("unexpected response: {response:?}") };
    let FeatureCountsResponse(names) = response.decode().unwrap();
    assert_eq!(names.len(), CLUSTERS as usize);
    let names: Vec<Arc<str>> = names.into_iter().map(|(name, _)| name).collect();
    let unsorted = names.iter().rev().cloned().collect();
    let too_many = (0..=MAX_FEATURES).map(|index| format!("{index:05}").into()).collect();
    for wrong in [unsorted, too_many] {
        assert!(matches!(worker.handle(set_features(wrong)).await, Err(TrainError::Invalid(_))));
    }
    worker.handle(set_features(names.clone())).await.unwrap();
    let position = |step| StepPosition { epoch: 0, step, steps: 2 };
    assert!(
        matches!(worker.read(blob(key, GradientBlob::TrainedRows, 0)).await, Err(TrainError::OutOfOrder { .. })),
        "a two-tower model serves tower outputs, not raw rows"
    );
    let weights = DenseWeights::initial(&tower, names.len()).unwrap().to_vec();
    let set_dense_weights = |position, weights: &[f32]| {
        gradient::GradientRequest::SetDenseWeights { position, weights: packed(weights) }.to_request(key)
    };
    let missing_a_feature = DenseWeights::initial(&tower, names.len() - 1).unwrap().to_vec();
    let not_finite = vec![f32::NAN; weights.len()];
    for wrong in [&[][..], &weights[1..], &missing_a_feature, &not_finite] {
        assert!(worker.handle(set_dense_weights(position(0), wrong)).await.is_err(), "{} weights", wrong.len());
    }
    assert!(
        matches!(worker.handle(set_dense_weights(position(1), &weights)).await, Err(TrainError::OutOfOrder { .. })),
        "a step cannot be skipped"
    );
    worker.handle(set_dense_weights(position(0), &weights)).await.unwrap();
    worker.read(blob(key, GradientBlob::TrainedRows, 0)).await.unwrap();
    let apply = gradient::GradientRequest::ApplyGradients { position: position(0) }.to_request(key);
    assert!(worker.handle(apply).await.is_err(), "gradients must be computed before they are applied");
}

#[tokio::test]
async fn user_vectors_can_be_computed_from_the_published_parts() {
    let data = TestDataset::planted(300, 90);
    let cluster = TrainingFixture::healthy(3, &data);
    let plan = tower_plan(random_assignment(3, 0));
    let settings = towers();
    let outcome = cluster.run(plan).await.unwrap();
    let global = TowerGlobal::decode(&outcome.global).unwrap();
    let names: Vec<Arc<str>> = (0..CLUSTERS).map(|cluster| format!("cluster-{cluster}").into()).collect();
    assert_eq!(global.features, names);
    let dense = global.dense().unwrap();
    let initial = DenseWeights::initial(&settings, names.len()).unwrap();
    assert!(dense.users != initial.users && dense.items != initial.items && dense.features != initial.features);
    let stored = cluster.parts.lock().unwrap();
    let mut vectors_by_cluster = vec![Vec::new(); CLUSTERS as usize];
    for info in &outcome.parts[..64] {
        let part = part::VectorPart::decode(&stored[&info.blake3]).unwrap();
        for (index, item) in part.items.iter().enumerate() {
            let number: u32 = item.id.trim_start_matches("item-").parse().unwrap();
            vectors_by_cluster[(number % CLUSTERS) as usize].push(part.vector(index).unwrap().to_vec());
        }
    }
    let tower = dense.user_tower(&settings).unwrap();
    assert!(vectors_by_cluster.iter().flatten().all(|vector| (dot(vector, vector) - 1.0).abs() < 1e-5));
    // A user who likes some items of a cluster scores its other items highly.
    let history: Vec<(&[f32], f32)> = vectors_by_cluster[0][..3].iter().map(|vector| (&vector[..], 1.0)).collect();
    let user = user::vector(TrainingKernel::detect(), tower.as_ref(), 12, &history).unwrap();
    let mean = |items: &[Vec<f32>]| items.iter().map(|item| dot(&user, item)).sum::<f32>() / items.len() as f32;
    assert!(mean(&vectors_by_cluster[0][3..]) > mean(&vectors_by_cluster[1]) + 0.2);
}

/// `docent_model` tests the loss with priors. This tests the published rows.
#[tokio::test]
async fn published_rows_end_in_their_popularity_bias() {
    let data = TestDataset::planted(300, 90);
    let cluster = TrainingFixture::healthy(3, &data);
    let plan = biased_plan(random_assignment(3, 0));
    let settings = towers().base;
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
            let expected = settings.temperature * (item.positives as f32 + 1.0).powf(exponent).ln();
            assert!((bias - expected).abs() < 1e-5, "{bias}, {expected}");
        }
    }
}

fn dot(left: &[f32], right: &[f32]) -> f32 {
    left.iter().zip(right).map(|(left, right)| left * right).sum()
}
