//! End-to-end training jobs on several workers in one process.
#![allow(clippy::unwrap_used, reason = "a test's helper fails by panicking")]
mod blend;
mod checkpoints;
mod closed_loop;
mod dataset_size;
mod ease;
mod fixture;
mod history_cache;
mod hybrid;
mod imported_vectors;
mod incremental;
mod item_selection;
mod live_comparison;
mod memory_budget;
mod progress;
mod pruned_retrieval;
mod released_models;
mod sequence;
mod settings;
mod warm_start;

use docent_algorithms::{
    channels::gradient::{self, SamplingMassesResponse, StepPosition},
    channels::{graph as counting, ials},
    part::{self, GlobalPart},
};
use docent_model::{AdjacencyMatrix, FoldInSolver, TrainingKernel, category_means, gramian, graph, reduction_tree};
use docent_train::{
    EvaluationSettings, HoldoutStrategy, JobPlan, JobResult, JobSettings, TrainError, TrainRequest, TrainResponse,
    WorkerAssignment,
    message::{AlgorithmMessage, BlobId, MatrixSide, SessionKey},
    plan::TrainingPhase,
};
use fixture::{
    CLUSTERS, PLANS, TestDataset, TrainingFixture, blob, graph_plan, open, phase, plan, random_assignment,
    rounded_plan, slot, softmax_plan, stale_plan, train_on_one_node, with_settings,
};
use futures::future::BoxFuture;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

fn hashes(outcome: &JobResult) -> Vec<[u8; 32]> {
    outcome.parts.iter().map(|part| part.blake3).collect()
}

fn with_evaluation(plan: JobPlan, retrain: bool) -> JobPlan {
    let evaluation =
        EvaluationSettings { hold_out: HoldoutStrategy::Newest(0.25), cutoffs: vec![5, 10], users_max: 0, retrain };
    JobPlan { settings: JobSettings { evaluation: Some(evaluation), ..plan.settings }, ..plan }
}

/// The size of a packed Gramian of `f64` values for the plans' 12 dimensions: 12 * 13 / 2 values.
const GRAMIAN_BYTES: usize = 78 * 8;

/// Opens a session for `plan`, loads and shuffles its input, and returns the number of items in each virtual worker.
async fn open_and_shuffle(worker: &docent_train::TrainingWorker, key: SessionKey, plan: &JobPlan) -> Vec<u32> {
    worker.handle(TrainRequest::Open(open(key, plan))).await.unwrap();
    worker.handle(TrainRequest::Load(key)).await.unwrap();
    let response = worker.handle(TrainRequest::Shuffle(key)).await.unwrap();
    let TrainResponse::Shuffled { items, .. } = response else { panic!("unexpected response: {response:?}") };
    let mut item_counts = vec![0; 64];
    for (virtual_worker, count) in items {
        item_counts[usize::from(virtual_worker)] = count;
    }
    item_counts
}

#[tokio::test]
async fn the_parts_are_the_same_for_every_worker_assignment() {
    let data = TestDataset::planted(400, 120);
    for plan in PLANS {
        let one = train_on_one_node(&data, plan).await;
        assert_eq!(one.parts.len(), 65);
        assert_eq!(one.bytes_pulled, 0, "a single worker transfers no data");
        assert_eq!(one.counts.users, 400);
        for (nodes, seed) in [(2, 0), (3, 1), (5, 1)] {
            let many = TrainingFixture::healthy(nodes, &data).run(plan(random_assignment(nodes, seed))).await.unwrap();
            assert_eq!(hashes(&one), hashes(&many), "{nodes} nodes, assignment seed {seed}");
            assert_eq!(one.losses, many.losses);
            assert_eq!(one.global, many.global);
            assert!(many.bytes_pulled > 0);
        }
    }
}

#[tokio::test]
async fn rounded_rows_take_half_the_bytes_for_almost_the_same_objective() {
    let data = TestDataset::planted(400, 120);
    let run_with = async |rows| {
        let plan = with_settings(plan(random_assignment(3, 0)), &format!("dim=16 row_precision={rows}"));
        TrainingFixture::healthy(3, &data).run(plan).await.unwrap()
    };
    let exact: JobResult = run_with("f32").await;
    let rounded: JobResult = run_with("bf16").await;
    assert!(rounded.bytes_pulled * 10 < exact.bytes_pulled * 7, "{} {}", rounded.bytes_pulled, exact.bytes_pulled);
    assert_ne!(hashes(&exact), hashes(&rounded));
    assert!((rounded.losses[4] / exact.losses[4] - 1.0).abs() < 0.01, "{:?} {:?}", rounded.losses, exact.losses);
}

#[tokio::test]
async fn workers_drift_apart_up_to_the_staleness_and_the_model_is_the_same() {
    let data = TestDataset::planted(400, 120);
    let expected = train_on_one_node(&data, stale_plan).await;
    // The second worker starts a step only once the first is as far ahead as the staleness allows. If the driver did
    // not allow that lead, the job would hang.
    let leader_step = Arc::new(watch::Sender::new(0));
    let gate = move |node: u64, request: &TrainRequest| -> BoxFuture<'static, ()> {
        let Some(gradient::GradientRequest::ComputeGradients { position }) = phase(request) else {
            return Box::pin(async {});
        };
        let required_leader_step = position.version() + (position.steps - 1 - position.step).min(2);
        let leader_step = leader_step.clone();
        Box::pin(async move {
            if node == 1 {
                leader_step.send_modify(|leader_step| *leader_step = position.version());
            } else {
                leader_step.subscribe().wait_for(|leader_step| *leader_step >= required_leader_step).await.unwrap();
            }
        })
    };
    let drifted = TrainingFixture::healthy(2, &data)
        .with_gate(Box::new(gate))
        .run(stale_plan(random_assignment(2, 0)))
        .await
        .unwrap();
    assert_eq!(hashes(&drifted), hashes(&expected));
    let synchronous = TrainingFixture::healthy(2, &data).run(softmax_plan(random_assignment(2, 0))).await.unwrap();
    assert_ne!(hashes(&synchronous), hashes(&expected), "stale rows give a different model");
    // On this dataset the stale model is just as good.
    let stale = expected.losses[5];
    let fresh = synchronous.losses[5];
    assert!((stale / fresh - 1.0).abs() < 0.05, "{stale} {fresh}");
}

#[tokio::test]
async fn another_seed_gives_other_parts() {
    let data = TestDataset::planted(100, 60);
    let cluster = TrainingFixture::healthy(1, &data);
    let first = cluster.run(plan(WorkerAssignment::single_node(1))).await.unwrap();
    let mut other = plan(WorkerAssignment::single_node(1));
    other.job_epoch = 2;
    other.settings.seed = 8;
    assert_ne!(hashes(&first)[64], hashes(&cluster.run(other).await.unwrap())[64]);
}

#[tokio::test]
async fn the_loss_falls_with_every_epoch() {
    let data = TestDataset::planted(300, 90);
    let outcome = TrainingFixture::healthy(2, &data).run(plan(random_assignment(2, 3))).await.unwrap();
    assert_eq!(outcome.losses.len(), 5);
    assert!(outcome.losses.windows(2).all(|pair| pair[1] < pair[0]), "{:?}", outcome.losses);
}

#[tokio::test]
async fn evaluation_is_deterministic_and_does_not_change_the_published_model() {
    for plan in PLANS {
        check_evaluation(plan).await;
    }
}

async fn check_evaluation(plan: fn(WorkerAssignment) -> JobPlan) {
    let data = TestDataset::planted(400, 120);
    let unevaluated = train_on_one_node(&data, plan).await;
    let one = TrainingFixture::healthy(1, &data)
        .run(with_evaluation(plan(WorkerAssignment::single_node(1)), true))
        .await
        .unwrap();
    let three =
        TrainingFixture::healthy(3, &data).run(with_evaluation(plan(random_assignment(3, 2)), true)).await.unwrap();
    assert_eq!(one.reports, three.reports);
    assert_eq!(hashes(&unevaluated), hashes(&one), "an evaluation must not change the published model");
    assert_eq!(hashes(&unevaluated), hashes(&three));
    let report = &one.reports[1];
    assert_eq!(report.cutoff, 10);
    let metrics = report.means;
    // A cluster has 20 of the 120 items. Random lists have a recall of about 0.1, and the right cluster about 0.5.
    assert!(metrics.users > 300.0 && metrics.recall > 0.4, "{metrics:?}");
    assert!(report.low.recall < metrics.recall && metrics.recall < report.high.recall, "{report:?}");
    let bucketed_users: f64 = report.by_user.iter().map(|bucket| bucket.users).sum();
    assert_eq!(bucketed_users, metrics.users);
    // With 300 lists of ten over 120 equally popular items, nearly every item is in some list and none is in many.
    assert!(report.coverage > 0.9 && report.gini < 0.5, "{report:?}");
    assert!((3.0..9.0).contains(&report.novelty), "{report:?}");

    let without_refit =
        TrainingFixture::healthy(2, &data).run(with_evaluation(plan(random_assignment(2, 1)), false)).await.unwrap();
    assert_eq!(without_refit.reports, one.reports);
    assert!(without_refit.counts.held_out > 0);
    assert_ne!(hashes(&unevaluated), hashes(&without_refit));
}

#[tokio::test(start_paused = true)]
async fn lost_responses_and_broken_streams_change_nothing() {
    let data = TestDataset::planted(150, 60);
    for plan in PLANS {
        let expected = TrainingFixture::healthy(3, &data).run(plan(random_assignment(3, 0))).await.unwrap();
        let calls = Arc::new(AtomicU64::new(0));
        let counter = calls.clone();
        let drop_counts = Mutex::new(BTreeMap::<_, u32>::new());
        // Every sixth response is dropped after the worker has handled the request, but at most twice per request, so
        // that the retries succeed.
        let drops_response = move |node: u64, request: &TrainRequest| {
            let is_sixth = counter.fetch_add(1, Ordering::Relaxed) % 6 == 5;
            let mut drop_counts = drop_counts.lock().unwrap();
            let drop_count = drop_counts.entry((node, postcard::to_vec(request).unwrap())).or_default();
            let should_drop = is_sixth && *drop_count < 2;
            *drop_count += u32::from(should_drop);
            should_drop
        };
        let streams = Arc::new(AtomicU64::new(0));
        let counter = streams.clone();
        let breaks_stream = move || counter.fetch_add(1, Ordering::Relaxed) % 3 == 2;
        let cluster =
            TrainingFixture::new(3, &data, Box::new(drops_response)).with_broken_streams(Box::new(breaks_stream));
        let outcome = cluster.run(plan(random_assignment(3, 0))).await.unwrap();
        assert_eq!(hashes(&expected), hashes(&outcome));
        assert!(calls.load(Ordering::Relaxed) > 30 && streams.load(Ordering::Relaxed) > 30);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_worker_fails_the_job_and_a_new_attempt_gives_the_same_bytes() {
    let data = TestDataset::planted(150, 60);
    for plan in PLANS {
        let expected = train_on_one_node(&data, plan).await;
        let is_mid_training = |request: &TrainRequest| {
            matches!(phase(request), Some(ials::IalsRequest::Step { step: 2, .. }))
                || matches!(phase(request), Some(counting::GraphRequest::Count { round: 4, .. }))
                || matches!(
                    phase(request),
                    Some(gradient::GradientRequest::ApplyGradients { position }) if position.version() >= 7
                )
        };
        let drops_response = move |node: u64, request: &TrainRequest| {
            node == 3 && is_mid_training(request) || matches!(request, TrainRequest::Close(_))
        };
        let cluster = TrainingFixture::new(3, &data, Box::new(drops_response));
        let failed = cluster.run(plan(random_assignment(3, 0))).await;
        assert!(matches!(failed, Err(TrainError::Peer { node: 3, .. })), "{failed:?}");
        let second_attempt = cluster.run(JobPlan { job_epoch: 2, ..plan(random_assignment(2, 0)) }).await.unwrap();
        assert_eq!(hashes(&expected), hashes(&second_attempt));
    }
}

#[tokio::test]
async fn a_driver_of_an_older_epoch_is_rejected() {
    let data = TestDataset::planted(50, 30);
    let cluster = TrainingFixture::healthy(1, &data);
    cluster.run(JobPlan { job_epoch: 3, ..plan(WorkerAssignment::single_node(1)) }).await.unwrap();
    let failed = cluster.run(JobPlan { job_epoch: 2, ..plan(WorkerAssignment::single_node(1)) }).await;
    assert_eq!(failed.unwrap_err(), TrainError::Stale { job: 5, epoch: 3, run: 1 });
    let old = SessionKey { job: 5, job_epoch: 2, restart: 0, run: 1 };
    let table = blob(old, ials::IalsBlob::Table { version: 0 }, 0);
    assert!(matches!(cluster.worker(1).read(table).await, Err(TrainError::Stale { .. })));
    let closed = TrainRequest::Load(SessionKey { job_epoch: 3, ..old });
    assert!(matches!(cluster.worker(1).handle(closed).await, Err(TrainError::NotOpen { job: 5 })));
}

#[tokio::test]
async fn requests_out_of_order_or_out_of_range_are_rejected() {
    let data = TestDataset::planted(50, 30);
    let cluster = TrainingFixture::healthy(1, &data);
    let worker = cluster.worker(1);
    let key = SessionKey { job: 1, job_epoch: 1, restart: 0, run: 1 };
    let plan = plan(WorkerAssignment::single_node(1));
    let open = open(key, &plan);
    let mut short = open.clone();
    short.assignment.users.pop();
    assert!(matches!(worker.handle(TrainRequest::Open(short)).await, Err(TrainError::Invalid(_))));
    assert_eq!(worker.handle(TrainRequest::Open(open)).await, Ok(TrainResponse::Done));

    let step = |gramian_bytes: usize| {
        let gramian = vec![0; gramian_bytes].into();
        ials::IalsRequest::Step { side: MatrixSide::Users, step: 0, gramian, fixed_side_weight: 30.0 }.to_request(key)
    };
    assert!(matches!(worker.handle(step(GRAMIAN_BYTES)).await, Err(TrainError::OutOfOrder { .. })));
    assert!(matches!(worker.handle(TrainRequest::Publish(key)).await, Err(TrainError::OutOfOrder { .. })));
    worker.handle(TrainRequest::Load(key)).await.unwrap();
    worker.handle(TrainRequest::Shuffle(key)).await.unwrap();
    assert!(worker.handle(step(8)).await.is_err(), "a Gramian of the wrong dimension is rejected");
    worker.handle(step(GRAMIAN_BYTES)).await.unwrap();

    for (blob, offset) in [
        (ials::IalsBlob::Table { version: 9 }.into(), 0),
        (ials::IalsBlob::Table { version: 0 }.into(), u64::MAX),
        (BlobId::ReferencedItems { virtual_worker: 64 }, 0),
        (BlobId::RowIndexes { reader: 77 }, 0),
        (ials::IalsBlob::Rows { side: MatrixSide::Items, version: 0, reader: 77, selection: None }.into(), 0),
        (BlobId::Summary, 0),
        (BlobId::PositiveCounts, u64::MAX),
        (BlobId::ExposureCounts, 0),
        (counting::GraphBlob::Fingerprints.into(), u64::MAX),
        // An iALS job has no neighbours.
        (counting::GraphBlob::Pairs { virtual_worker: 0, first_item: 0, item_count: 1 }.into(), 0),
        (counting::GraphBlob::UserWeightSums.into(), 0),
        (counting::GraphBlob::Edges { virtual_worker: 0 }.into(), 0),
    ] {
        assert!(worker.read(self::blob(key, blob.clone(), offset)).await.is_err(), "{blob:?} {offset}");
    }
    let count = counting::GraphRequest::Count { items: vec![0; 64], round: 0 }.to_request(key);
    assert!(matches!(worker.handle(count).await, Err(TrainError::Invalid(_))));
}

#[tokio::test]
async fn counting_out_of_order_is_rejected() {
    let data = TestDataset::planted(50, 30);
    let cluster = TrainingFixture::healthy(1, &data);
    let worker = cluster.worker(1);
    let key = SessionKey { job: 1, job_epoch: 1, restart: 0, run: 1 };
    let items = open_and_shuffle(worker, key, &graph_plan(WorkerAssignment::single_node(1))).await;
    let count = |items: &[u32]| counting::GraphRequest::Count { items: items.to_vec(), round: 0 }.to_request(key);
    assert!(
        matches!(worker.handle(count(&items)).await, Err(TrainError::OutOfOrder { .. })),
        "the items must be located first"
    );
    assert!(matches!(worker.handle(TrainRequest::Publish(key)).await, Err(TrainError::OutOfOrder { .. })));
    for wrong in [vec![1; 63], vec![u32::MAX; 64], vec![0; 64]] {
        let locate = TrainRequest::LocateItems { key, items: wrong.clone() };
        assert!(worker.handle(locate).await.is_err(), "{wrong:?}");
    }
    worker.handle(TrainRequest::LocateItems { key, items: items.clone() }).await.unwrap();
    worker.handle(count(&items)).await.unwrap();
    for out_of_range in [
        counting::GraphBlob::Edges { virtual_worker: 64 },
        counting::GraphBlob::Pairs { virtual_worker: 64, first_item: 0, item_count: 1 },
        counting::GraphBlob::Pairs { virtual_worker: 0, first_item: 1, item_count: 30 },
    ] {
        let result = worker.read(blob(key, out_of_range, 0)).await;
        assert!(matches!(result, Err(TrainError::Invalid(_))), "{out_of_range:?}");
    }
}

#[tokio::test]
async fn gradient_steps_out_of_order_or_out_of_range_are_rejected() {
    let data = TestDataset::planted(50, 30);
    let cluster = TrainingFixture::healthy(1, &data);
    let worker = cluster.worker(1);
    let key = SessionKey { job: 1, job_epoch: 1, restart: 0, run: 1 };
    let items = open_and_shuffle(worker, key, &softmax_plan(WorkerAssignment::single_node(1))).await;
    let position = |step| StepPosition { epoch: 0, step, steps: 2 };
    let gradients = |position| gradient::GradientRequest::ComputeGradients { position }.to_request(key);
    assert!(
        matches!(worker.handle(gradients(position(0))).await, Err(TrainError::OutOfOrder { .. })),
        "the items must be located first"
    );
    worker.handle(TrainRequest::LocateItems { key, items }).await.unwrap();
    assert!(
        matches!(worker.handle(gradients(position(0))).await, Err(TrainError::OutOfOrder { .. })),
        "the sampler must be prepared first"
    );
    let response = worker.handle(gradient::GradientRequest::ComputeSamplingMasses.to_request(key)).await.unwrap();
    let TrainResponse::Algorithm(response) = response else { panic!("unexpected response: {response:?}") };
    let SamplingMassesResponse(masses) = response.decode().unwrap();
    let masses: Vec<[f64; 2]> = masses.into_iter().map(|(_, mass)| mass).collect();
    for wrong in [vec![[1.0; 2]; 3], vec![[f64::NAN; 2]; 64], vec![[0.0; 2]; 64]] {
        assert!(
            worker.handle(gradient::GradientRequest::PrepareSampler { masses: wrong }.to_request(key)).await.is_err()
        );
    }
    worker.handle(gradient::GradientRequest::PrepareSampler { masses }.to_request(key)).await.unwrap();
    let apply = |position| gradient::GradientRequest::ApplyGradients { position }.to_request(key);
    assert!(worker.handle(apply(position(0))).await.is_err(), "gradients must be computed before they are applied");
    for wrong in [position(2), StepPosition { steps: u32::MAX, ..position(0) }, position(1)] {
        assert!(worker.handle(gradients(wrong)).await.is_err(), "{wrong:?}");
    }
    let computed = worker.handle(gradients(position(0))).await.unwrap();
    assert!(worker.handle(apply(position(1))).await.is_err(), "a step cannot be skipped");
    let applied = worker.handle(apply(position(0))).await.unwrap();
    assert_eq!(worker.handle(apply(position(0))).await, Ok(applied), "a retry does not apply the gradients again");
    assert_eq!(
        worker.handle(gradients(position(0))).await,
        Ok(computed),
        "a retry does not compute the gradients again"
    );
    worker.handle(gradients(position(1))).await.unwrap();
    assert!(worker.handle(gradients(position(0))).await.is_err(), "an earlier step cannot be repeated");
    let rows = |row_indexes| blob(key, gradient::GradientBlob::Rows { position: position(1), row_indexes }, 0);
    assert!(worker.read(rows(vec![u32::MAX])).await.is_err());
    assert_eq!(worker.read(rows(vec![0, 1])).await.unwrap().size_bytes, 2 * 12 * 4);
    let later = StepPosition { epoch: 1, ..position(0) };
    for blob in [
        gradient::GradientBlob::Push { position: position(0), reader: 1 },
        gradient::GradientBlob::Push { position: position(1), reader: 7 },
        gradient::GradientBlob::Negatives { position: later },
    ] {
        assert!(worker.read(self::blob(key, blob.clone(), 0)).await.is_err(), "{blob:?}");
    }
}

#[tokio::test]
async fn a_cancelled_job_stops_and_frees_its_sessions() {
    let data = TestDataset::planted(100, 60);
    assert_job_stops_when_cancelled(&TrainingFixture::healthy(2, &data)).await;
}

/// Regression test. The driver noticed a cancellation only while it waited for a worker.
#[tokio::test]
async fn a_cancelled_job_stops_even_if_its_workers_always_respond_at_once() {
    let data = TestDataset::planted(100, 60);
    let cluster = TrainingFixture::new(2, &data, Box::new(|_, _| false));
    // Without this, tokio would make the driver yield after a number of operations.
    tokio::task::unconstrained(assert_job_stops_when_cancelled(&cluster)).await;
}

/// Cancels a job on the two workers of `cluster` after its second epoch, and asserts that it does nothing further.
async fn assert_job_stops_when_cancelled(cluster: &TrainingFixture) {
    let cancel = CancellationToken::new();
    let seen = Mutex::new(Vec::new());
    let progress = |progress: docent_train::TrainingProgress| {
        seen.lock().unwrap().push((progress.phase, progress.epoch));
        if progress.epoch == 2 {
            cancel.cancel();
        }
    };
    let failed = cluster.run_until(plan(random_assignment(2, 0)), progress, cancel.clone()).await;
    assert_eq!(failed.unwrap_err(), TrainError::Cancelled);
    assert_eq!(
        *seen.lock().unwrap(),
        [(TrainingPhase::Load, 0), (TrainingPhase::Shuffle, 0), (TrainingPhase::Epoch, 1), (TrainingPhase::Epoch, 2)]
    );
    let key = SessionKey { job: 5, job_epoch: 1, restart: 0, run: 1 };
    for node in [1, 2] {
        assert_eq!(cluster.worker(node).handle(TrainRequest::Load(key)).await, Err(TrainError::NotOpen { job: 5 }));
    }
    assert!(cluster.parts.lock().unwrap().is_empty());
}

#[tokio::test]
async fn published_parts_hold_the_model() {
    let data = TestDataset::planted(300, 90);
    let cluster = TrainingFixture::healthy(3, &data);
    let outcome = cluster.run(plan(random_assignment(3, 0))).await.unwrap();
    let global = ials::IalsGlobal::decode(&outcome.global).unwrap();
    let stored = cluster.parts.lock().unwrap();
    let mut rows = Vec::new();
    let mut gramians = Vec::new();
    let mut sums = category_means::CategorySums::default();
    for (virtual_worker, info) in outcome.parts[..64].iter().enumerate() {
        let bytes = &stored[&info.blake3];
        assert_eq!(info.bytes, bytes.len() as u64);
        let part = part::VectorPart::decode(bytes).unwrap();
        assert_eq!(Some(part.slots), info.slots);
        assert_eq!(part.slots.0, virtual_worker as u16 * 64);
        for (index, item) in part.items.iter().enumerate() {
            assert_eq!(item.slot, slot(&item.id));
            let number: u32 = item.id.trim_start_matches("item-").parse().unwrap();
            if number != 3 {
                sums.push([&Arc::from(format!("cluster-{}", number % CLUSTERS))], part.vector(index).unwrap());
            }
        }
        gramians.push(gramian::compute_packed(TrainingKernel::detect(), 12, &part.vectors));
        rows.extend(part.vectors);
    }
    assert_eq!(global.items, rows.len() as u64 / 12);
    assert_eq!(
        global.item_gramian,
        reduction_tree::reduce_to_root(64, reduction_tree::leaf_nodes(0, gramians)).unwrap()
    );
    assert_eq!(global.means.categories.len(), CLUSTERS as usize);
    for (category, (name, items, mean)) in global.means.categories.iter().zip(sums.means(99)) {
        assert_eq!((&category.name, category.items), (&name, items));
        assert!(category.mean.iter().zip(&mean).all(|(a, b)| (a - b).abs() < 1e-6));
    }
    // The published parts are enough to fold in a user.
    let solver =
        FoldInSolver::new(global.settings, TrainingKernel::detect(), &global.item_gramian, global.items).unwrap();
    assert!(solver.solve(&[(&rows[..12], 1.0)], &[]).unwrap().vector().iter().any(|value| *value != 0.0));
}

#[tokio::test]
async fn a_published_gramian_weighs_popular_items_more() {
    let data = TestDataset::planted(300, 90);
    let cluster = TrainingFixture::healthy(3, &data);
    let plan = rounded_plan(random_assignment(3, 0));
    let exponent = plan.settings.algorithm.get("popularity_exponent").unwrap();
    let outcome = cluster.run(plan).await.unwrap();
    let global = ials::IalsGlobal::decode(&outcome.global).unwrap();
    let mean = global.positives as f64 / global.items as f64;
    let stored = cluster.parts.lock().unwrap();
    let mut expected = vec![0.0; global.item_gramian.len()];
    for info in &outcome.parts[..64] {
        let part = part::VectorPart::decode(&stored[&info.blake3]).unwrap();
        for (item, row) in part.items.iter().zip(part.vectors.chunks(12)) {
            let liked = data.users.iter().flat_map(|user| &user.positives).filter(|(id, ..)| *id == item.id).count();
            let weight = (liked as f64 / mean).powf(exponent);
            let item_gramian = gramian::compute_packed(TrainingKernel::detect(), 12, row);
            expected.iter_mut().zip(item_gramian).for_each(|(sum, value)| *sum += weight * value);
        }
    }
    let close = |(a, b): (&f64, &f64)| (a - b).abs() < 1e-5;
    assert!(expected.iter().zip(&global.item_gramian).all(close), "{expected:?} {:?}", global.item_gramian);
}

#[tokio::test]
async fn published_neighbours_are_those_of_the_formula() {
    let data = TestDataset::planted(300, 90);
    let cluster = TrainingFixture::healthy(3, &data);
    let plan = graph_plan(random_assignment(3, 0));
    let settings = graph::GraphFilterSettings {
        neighbours: 15,
        source_mass_exponent: 0.5,
        target_mass_exponent: 0.25,
        ..Default::default()
    };
    let outcome = cluster.run(plan).await.unwrap();

    // Compute the edges directly from the dataset, with items numbered in the order of their slots and ids.
    let mut keys: Vec<_> =
        data.users.iter().flat_map(|user| &user.positives).map(|(item, ..)| (slot(item), item.clone())).collect();
    keys.sort();
    keys.dedup();
    let mut users = AdjacencyMatrix::new();
    for user in &data.users {
        let mut items: Vec<u32> = user
            .positives
            .iter()
            .map(|(item, ..)| keys.binary_search(&(slot(item), item.clone())).unwrap() as u32)
            .collect();
        items.sort_unstable();
        users.push_row(items.into_iter().map(|item| (item, 1.0)));
    }
    let by_item = users.transposed(keys.len());
    let positives: Vec<u32> = (0..keys.len()).map(|item| by_item.row(item).0.len() as u32).collect();
    let user_weights: Vec<u64> =
        (0..users.row_count()).map(|user| settings.user_pair_weight(users.row(user).0.len(), keys.len())).collect();
    let mut liked_items = (0..users.row_count()).map(|user| users.row(user).0.to_vec());
    let histories = graph::HistoryIndex::new(&mut liked_items, keys.len(), graph::PairWeights::PerUser(user_weights));
    let weighting = graph::EdgeWeighting::new(&settings, &positives, &[]).with_single_user_marks(true);
    let all_items = 0..keys.len();
    let edges = graph::select_neighbours(1, &weighting, &all_items, Some(&histories), &[]).unwrap();
    let mut normalized = edges.clone();
    graph::normalize_targets(&settings, &mut normalized, &all_items);
    assert_ne!(normalized, edges);
    let mut expected = BTreeMap::new();
    for edge in normalized {
        let source = docent_placement::hash::fingerprint(&keys[edge.source as usize].1);
        expected.insert((source, keys[edge.target as usize].clone()), edge.weight);
    }

    // Collect the edges from the published parts.
    let stored = cluster.parts.lock().unwrap();
    let mut found = BTreeMap::new();
    for info in &outcome.parts[..64] {
        let part = part::NeighbourPart::decode(&stored[&info.blake3]).unwrap();
        for item in &part.items {
            let item_number = keys.binary_search(&(item.slot, item.id.clone())).unwrap();
            assert_eq!(item.positives, positives[item_number]);
        }
        found.extend(part.neighbours.iter().map(|edge| {
            let target = &part.items[edge.target_index as usize];
            ((edge.source, (target.slot, target.id.clone())), edge.weight)
        }));
    }
    assert!(expected.len() > 500);
    assert_eq!(found, expected);
    let global = counting::GraphGlobal::decode(&outcome.global).unwrap();
    let expected_global =
        counting::GraphGlobal { settings, users: 300, items: keys.len() as u64, positives: users.entry_count() as u64 };
    assert_eq!(global, expected_global);
}

#[tokio::test]
async fn no_positives_is_an_error_not_an_empty_model() {
    let failed =
        TrainingFixture::healthy(1, &TestDataset::planted(0, 30)).run(plan(WorkerAssignment::single_node(1))).await;
    assert!(matches!(failed, Err(TrainError::Diverged(_))));
}
