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
use docent_types::job_choices::{JobChoices, ModelSelection, TreeSelection};
use docent_types::quality::sequence::{SequenceStatus, TRAINED_EVENTS};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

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
    let key = SessionKey { job: 1, job_epoch: 1, restart: 0, run: 1 };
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

/// A hybrid that trains a sequence model, however small the data is.
fn sequence_hybrid_plan(assignment: WorkerAssignment) -> JobPlan {
    with_settings(hybrid_plan(assignment), "trees=0 replay_points=512 sequence_min_events=1")
}

fn status(outcome: &JobResult) -> SequenceStatus {
    outcome.choices.sequence_model.unwrap()
}

/// Returns the sequence channel's parts of a hybrid.
fn sequence_parts(cluster: &TrainingFixture, outcome: &JobResult) -> Vec<Bytes> {
    let stored = cluster.parts.lock().unwrap();
    let decode = |part: &PublishedPart| part::CompositePart::decode(&stored[&part.blake3].clone().into()).unwrap();
    outcome.parts[..64].iter().map(|part| decode(part).channels.get("sequence").unwrap().clone()).collect()
}

/// Returns each item's vector in a hybrid's sequence model, scaled to length 1.
fn sequence_rows(cluster: &TrainingFixture, outcome: &JobResult) -> BTreeMap<Arc<str>, Vec<f32>> {
    let mut rows = BTreeMap::new();
    for bytes in sequence_parts(cluster, outcome) {
        let part = part::VectorPart::decode(&bytes).unwrap();
        for (index, item) in part.items.iter().enumerate() {
            let (_bias, row) = part.vector(index).unwrap().split_last().unwrap();
            rows.insert(item.id.clone(), row.to_vec());
        }
    }
    rows
}

fn sequence_global(outcome: &JobResult) -> SequenceGlobal {
    let global = CompositeGlobal::decode(&outcome.global).unwrap();
    SequenceGlobal::decode(global.channels.get("sequence").unwrap()).unwrap()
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
    let refitted = sequence_global(&kept);
    let refitted_rows = sequence_rows(&cluster, &kept);

    // The refit continues from the evaluated model, with fewer epochs.
    let mut without_refit = sequence_hybrid_plan(WorkerAssignment::single_node(1));
    without_refit.settings.evaluation.as_mut().unwrap().retrain = false;
    let other_cluster = TrainingFixture::healthy(1, &data);
    let evaluated = other_cluster.run(without_refit).await.unwrap();
    assert_eq!(refitted.dense, sequence_global(&evaluated).dense);
    assert!(refitted.settings.base.epochs < sequence_global(&evaluated).settings.base.epochs);
    let evaluated_rows = sequence_rows(&other_cluster, &evaluated);
    let similarity_sum: f32 = evaluated_rows.iter().map(|(id, row)| dot(row, &refitted_rows[id])).sum();
    assert!(evaluated_rows != refitted_rows && similarity_sum > 0.7 * evaluated_rows.len() as f32, "{similarity_sum}");

    let is_mid_refit = |request: &TrainRequest| {
        let is_refit = matches!(request, TrainRequest::Algorithm { key, .. } if key.run > SEQUENCE_RUN);
        is_refit && matches!(phase(request), Some(GradientRequest::ApplyGradients { position }) if position.step == 8)
    };
    let three = TrainingFixture::new(3, &data, Box::new(move |node, request| node == 3 && is_mid_refit(request)));
    assert!(three.run(with_checkpoints(sequence_hybrid_plan(random_assignment(3, 0)), 3)).await.is_err());
    let second_attempt = JobPlan { job_epoch: 2, ..with_checkpoints(sequence_hybrid_plan(random_assignment(2, 0)), 3) };
    let resumed = three.run(second_attempt).await.unwrap();
    assert_eq!((hashes(&resumed), &resumed.metrics), (hashes(&kept), &kept.metrics));

    cluster.parts.lock().unwrap().insert(*blake3::hash(&kept.global).as_bytes(), kept.global.to_vec());
    let incremental_plan = |job| continuing(sequence_hybrid_plan(WorkerAssignment::single_node(1)), job, &kept, 1);
    let unchanged = cluster.run(incremental_plan(6)).await.unwrap();
    assert_eq!(unchanged.metrics[TRAINED_EVENTS], 0.0);
    assert_eq!(sequence_parts(&cluster, &unchanged), sequence_parts(&cluster, &kept));

    // A new item joins the group of item 0, which follows the group of item 11.
    let mut grown = TestDataset::clone(&data);
    for user in &mut grown.users {
        let (last_item, _, time_ms) = user.positives.last().unwrap().clone();
        if last_item.strip_prefix("item-").unwrap().parse::<u32>().unwrap() % 12 == 11 {
            user.positives.push(("item-240".into(), 1.0, time_ms + 60_000));
        }
    }
    cluster.states.push(&Arc::new(grown));
    let child = cluster.run(incremental_plan(7)).await.unwrap();
    assert!(child.metrics[TRAINED_EVENTS] < kept.metrics[TRAINED_EVENTS] / 3.0, "{:?}", child.metrics);
    assert_eq!(sequence_global(&child).dense, refitted.dense);
    let rows = sequence_rows(&cluster, &child);
    let similarity = |item: &str| dot(&rows["item-240"], &rows[item]);
    assert!(similarity("item-0") > similarity("item-8") + 0.1, "{}", similarity("item-0"));
    assert!(dot(&rows["item-6"], &refitted_rows["item-6"]) > 0.9);
}

#[tokio::test(start_paused = true)]
async fn a_job_on_slightly_grown_data_reuses_the_live_choices_and_fits_every_weight_again() {
    let data = TestDataset::walks(600, 12, 20);
    let plan = |assignment| with_settings(sequence_hybrid_plan(assignment), "trees=4");
    let first = TrainingFixture::healthy(1, &data).run(plan(WorkerAssignment::single_node(1))).await.unwrap();
    assert_eq!((status(&first), first.choices.selection), (SequenceStatus::Kept, None), "the data is small");

    let trees = TreeSelection { within_visit: false, visit_start: false };
    let selection = ModelSelection { trees, positives: first.counts.positives - 50, reuse_count: 2 };
    let reuse = async |node_count, sequence_model| {
        let live_choices = Some(JobChoices { selection: Some(selection), sequence_model, ..JobChoices::default() });
        let plan = JobPlan { live_choices, ..plan(random_assignment(node_count, 0)) };
        TrainingFixture::healthy(node_count, &data).run(plan).await.unwrap()
    };
    // The job is given nothing of the live model, so its weights can only come from its own data.
    let kept = reuse(1, Some(SequenceStatus::Kept)).await;
    assert_eq!(kept.choices.selection, Some(ModelSelection { reuse_count: 3, ..selection }));
    assert_eq!((status(&kept), kept.metrics.get("sequence.gain")), (SequenceStatus::Kept, None));
    assert_eq!((kept.metrics["ranker.enabled"], kept.metrics["ranker.trees"]), (1.0, 0.0));
    assert_eq!(hashes(&reuse(3, Some(SequenceStatus::Kept)).await), hashes(&kept));

    let dropped = reuse(1, Some(SequenceStatus::Dropped)).await;
    assert_eq!((status(&dropped), dropped.metrics.get(TRAINED_EVENTS)), (SequenceStatus::Dropped, None));
}

#[tokio::test(start_paused = true)]
async fn a_short_run_from_smoothed_rows_gains_and_gives_the_same_bytes_on_any_nodes() {
    // The budget allows fewer than four epochs on these events.
    let data = TestDataset::walks(5_000, 12, 100);
    let plan = |assignment| {
        let mut plan = with_settings(sequence_hybrid_plan(assignment), "sequence_budget=1 epochs=1");
        let evaluation = plan.settings.evaluation.as_mut().unwrap();
        evaluation.retrain = false;
        evaluation.users_max = 64;
        plan
    };
    let alone = TrainingFixture::healthy(1, &data).run(plan(WorkerAssignment::single_node(1))).await.unwrap();
    assert_eq!(status(&alone), SequenceStatus::Kept, "{:?}", alone.metrics);

    let smoothing_requests = Arc::new(AtomicUsize::new(0));
    let counter = smoothing_requests.clone();
    let count_smoothing = move |_, request: &TrainRequest| {
        counter.fetch_add(usize::from(matches!(phase(request), Some(GradientRequest::SmoothRows { .. }))), Relaxed);
        false
    };
    let three = TrainingFixture::new(3, &data, Box::new(count_smoothing));
    assert_eq!(hashes(&three.run(plan(random_assignment(3, 0))).await.unwrap()), hashes(&alone));
    assert!(smoothing_requests.load(Relaxed) > 3);
}

#[tokio::test]
async fn a_sequence_model_that_is_skipped_or_dropped_leaves_nothing_in_the_version() {
    // With so few users, no gain counts.
    let data = TestDataset::walks(25, 60, 1);
    for (settings, expected) in [
        ("sequence_budget=0", SequenceStatus::Disabled),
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
