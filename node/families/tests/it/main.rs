//! End-to-end training jobs on several workers in one process.
#![allow(clippy::unwrap_used, reason = "a test's helper fails by panicking")]
mod blend;
mod checkpoints;
mod dataset_size;
mod fixture;
mod history_cache;
mod hybrid;
mod item_selection;
mod live_comparison;
mod settings;
mod tower;
mod warm_start;

use docent_families::{
    gradient::{self, SamplingMassesResponse, StepPosition},
    graph as counting, ials,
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
    rounded_plan, slot, softmax_plan, stale_plan, with_settings,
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

#[tokio::test]
async fn the_parts_are_the_same_for_every_worker_assignment() {
    let data = TestDataset::planted(400, 120);
    for plan in PLANS {
        let one = TrainingFixture::healthy(1, &data).run(plan(WorkerAssignment::single_node(1))).await.unwrap();
        assert_eq!(one.parts.len(), 65);
        assert_eq!(one.bytes_pulled, 0, "a single host needs no network");
        assert_eq!(one.counts.users, 400);
        for (nodes, seed) in [(2, 0), (3, 1), (5, 1)] {
            let many = TrainingFixture::healthy(nodes, &data).run(plan(random_assignment(nodes, seed))).await.unwrap();
            assert_eq!(hashes(&one), hashes(&many), "{nodes} nodes, deal {seed}");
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
    let (whole, rounded): (JobResult, JobResult) = (run_with("f32").await, run_with("bf16").await);
    assert!(rounded.bytes_pulled * 10 < whole.bytes_pulled * 7, "{} {}", rounded.bytes_pulled, whole.bytes_pulled);
    assert_ne!(hashes(&whole), hashes(&rounded));
    assert!((rounded.losses[4] / whole.losses[4] - 1.0).abs() < 0.01, "{:?} {:?}", rounded.losses, whole.losses);
}

#[tokio::test]
async fn workers_drift_apart_up_to_the_staleness_and_the_model_is_the_same() {
    let data = TestDataset::planted(400, 120);
    let expected = TrainingFixture::healthy(1, &data).run(stale_plan(WorkerAssignment::single_node(1))).await.unwrap();
    // The second worker starts a step only once the first is as far ahead as the staleness allows. If the driver did
    // not allow that lead, the job would hang.
    let begun = Arc::new(watch::Sender::new(0));
    let gate = move |node: u64, request: &TrainRequest| -> BoxFuture<'static, ()> {
        let Some(gradient::GradientRequest::ComputeGradients { position }) = phase(request) else {
            return Box::pin(async {});
        };
        let ahead = position.version() + (position.steps - 1 - position.step).min(2);
        let begun = begun.clone();
        Box::pin(async move {
            if node == 1 {
                begun.send_modify(|begun| *begun = position.version());
            } else {
                begun.subscribe().wait_for(|begun| *begun >= ahead).await.unwrap();
            }
        })
    };
    let apart = TrainingFixture::healthy(2, &data)
        .gated(Box::new(gate))
        .run(stale_plan(random_assignment(2, 0)))
        .await
        .unwrap();
    assert_eq!(hashes(&apart), hashes(&expected));
    let together = TrainingFixture::healthy(2, &data).run(softmax_plan(random_assignment(2, 0))).await.unwrap();
    assert_ne!(hashes(&together), hashes(&expected), "older rows make another model");
    // On this dataset the stale model is just as good.
    let stale = expected.losses[5];
    let fresh = together.losses[5];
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
    let plain = TrainingFixture::healthy(1, &data).run(plan(WorkerAssignment::single_node(1))).await.unwrap();
    let one = TrainingFixture::healthy(1, &data)
        .run(with_evaluation(plan(WorkerAssignment::single_node(1)), true))
        .await
        .unwrap();
    let three =
        TrainingFixture::healthy(3, &data).run(with_evaluation(plan(random_assignment(3, 2)), true)).await.unwrap();
    assert_eq!(one.reports, three.reports);
    assert_eq!(hashes(&plain), hashes(&one), "measuring first must not change what is published");
    assert_eq!(hashes(&plain), hashes(&three));
    let report = &one.reports[1];
    assert_eq!(report.cutoff, 10);
    let metrics = report.means;
    // A cluster has 20 of the 120 items. Random lists have a recall of about 0.1, and the right cluster about 0.5.
    assert!(metrics.users > 300.0 && metrics.recall > 0.4, "{metrics:?}");
    assert!(report.low.recall < metrics.recall && metrics.recall < report.high.recall, "{report:?}");
    let bucketed_users: f64 = report.by_user.iter().map(|class| class.users).sum();
    assert_eq!(bucketed_users, metrics.users);
    // With 300 lists of ten over 120 equally popular items, nearly every item is in some list and none is in many.
    assert!(report.coverage > 0.9 && report.gini < 0.5, "{report:?}");
    assert!((3.0..9.0).contains(&report.novelty), "{report:?}");

    let measured_only =
        TrainingFixture::healthy(2, &data).run(with_evaluation(plan(random_assignment(2, 1)), false)).await.unwrap();
    assert_eq!(measured_only.reports, one.reports);
    assert!(measured_only.counts.held_out > 0);
    assert_ne!(hashes(&plain), hashes(&measured_only));
}

#[tokio::test]
async fn lost_responses_and_broken_streams_change_nothing() {
    let data = TestDataset::planted(150, 60);
    for plan in PLANS {
        let quiet = TrainingFixture::healthy(3, &data).run(plan(random_assignment(3, 0))).await.unwrap();
        let calls = Arc::new(AtomicU64::new(0));
        let counter = calls.clone();
        let lost = Mutex::new(BTreeMap::<_, u32>::new());
        // Every sixth response is dropped after the worker has handled the request, but at most twice per request, so
        // that the retries succeed.
        let is_lost = move |node: u64, request: &TrainRequest| {
            let is_sixth = counter.fetch_add(1, Ordering::Relaxed) % 6 == 5;
            let mut lost = lost.lock().unwrap();
            let times = lost.entry((node, postcard::to_stdvec(request).unwrap())).or_default();
            let loses = is_sixth && *times < 2;
            *times += u32::from(loses);
            loses
        };
        let streams = Arc::new(AtomicU64::new(0));
        let counter = streams.clone();
        let breaks = move || counter.fetch_add(1, Ordering::Relaxed) % 3 == 2;
        let cluster = TrainingFixture::new(3, &data, Box::new(is_lost)).breaking(Box::new(breaks));
        let outcome = cluster.run(plan(random_assignment(3, 0))).await.unwrap();
        assert_eq!(hashes(&quiet), hashes(&outcome));
        assert!(calls.load(Ordering::Relaxed) > 30 && streams.load(Ordering::Relaxed) > 30);
    }
}

#[tokio::test]
async fn an_unresponsive_worker_fails_the_job_and_a_new_attempt_gives_the_same_bytes() {
    let data = TestDataset::planted(150, 60);
    for plan in PLANS {
        let expected = TrainingFixture::healthy(1, &data).run(plan(WorkerAssignment::single_node(1))).await.unwrap();
        let is_late = |request: &TrainRequest| {
            matches!(phase(request), Some(ials::IalsRequest::Step { step: 2, .. }))
                || matches!(phase(request), Some(counting::GraphRequest::Count { round: 4, .. }))
                || matches!(phase(request), Some(gradient::GradientRequest::ApplyGradients { position }) if position.version() >= 7)
        };
        let is_dead = move |node: u64, request: &TrainRequest| {
            node == 3 && is_late(request) || matches!(request, TrainRequest::Close(_))
        };
        let cluster = TrainingFixture::new(3, &data, Box::new(is_dead));
        let failed = cluster.run(plan(random_assignment(3, 0))).await;
        assert!(matches!(failed, Err(TrainError::Peer { node: 3, .. })), "{failed:?}");
        let again = cluster.run(JobPlan { job_epoch: 2, ..plan(random_assignment(2, 0)) }).await.unwrap();
        assert_eq!(hashes(&expected), hashes(&again));
    }
}

#[tokio::test]
async fn a_driver_of_an_older_epoch_is_rejected() {
    let data = TestDataset::planted(50, 30);
    let cluster = TrainingFixture::healthy(1, &data);
    cluster.run(JobPlan { job_epoch: 3, ..plan(WorkerAssignment::single_node(1)) }).await.unwrap();
    let failed = cluster.run(JobPlan { job_epoch: 2, ..plan(WorkerAssignment::single_node(1)) }).await;
    assert_eq!(failed.unwrap_err(), TrainError::Stale { job: 5, epoch: 3, run: 1 });
    let old = SessionKey { job: 5, job_epoch: 2, run: 1 };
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
    let key = SessionKey { job: 1, job_epoch: 1, run: 1 };
    let plan = plan(WorkerAssignment::single_node(1));
    let open = open(key, &plan);
    let mut short = open.clone();
    short.assignment.users.pop();
    assert!(matches!(worker.handle(TrainRequest::Open(short)).await, Err(TrainError::Invalid(_))));
    assert_eq!(worker.handle(TrainRequest::Open(open)).await, Ok(TrainResponse::Done));

    let gramian = bytes::Bytes::from(vec![0; 78 * 8]);
    let step =
        ials::IalsRequest::Step { side: MatrixSide::Users, step: 0, gramian, fixed_side_weight: 30.0 }.to_request(key);
    assert!(matches!(worker.handle(step).await, Err(TrainError::OutOfOrder { .. })));
    assert!(matches!(worker.handle(TrainRequest::Publish(key)).await, Err(TrainError::OutOfOrder { .. })));
    worker.handle(TrainRequest::Load(key)).await.unwrap();
    worker.handle(TrainRequest::Shuffle(key)).await.unwrap();
    let step = |bytes: usize| {
        ials::IalsRequest::Step {
            side: MatrixSide::Users,
            step: 0,
            gramian: vec![0; bytes].into(),
            fixed_side_weight: 30.0,
        }
        .to_request(key)
    };
    assert!(worker.handle(step(8)).await.is_err(), "a Gramian of another dimension");
    worker.handle(step(78 * 8)).await.unwrap();
    for (blob, offset) in [
        (ials::IalsBlob::Table { version: 9 }.into(), 0),
        (ials::IalsBlob::Table { version: 0 }.into(), u64::MAX),
        (BlobId::ReferencedItems { virtual_worker: 64 }, 0),
        (BlobId::RowIndexes { reader: 77 }, 0),
        (ials::IalsBlob::Rows { side: MatrixSide::Items, version: 0, reader: 77 }.into(), 0),
        (BlobId::Summary, 0),
        (BlobId::PositiveCounts, u64::MAX),
        (BlobId::ExposureCounts, 0),
        (counting::GraphBlob::Fingerprints.into(), u64::MAX),
        // An iALS job has no neighbours.
        (counting::GraphBlob::Pairs { virtual_worker: 0 }.into(), 0),
        (counting::GraphBlob::Neighbours.into(), 0),
        (counting::GraphBlob::Weights { reader: 1 }.into(), 0),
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
    let key = SessionKey { job: 1, job_epoch: 1, run: 1 };
    let plan = graph_plan(WorkerAssignment::single_node(1));
    let open = open(key, &plan);
    worker.handle(TrainRequest::Open(open)).await.unwrap();
    worker.handle(TrainRequest::Load(key)).await.unwrap();
    let TrainResponse::Shuffled { items, .. } = worker.handle(TrainRequest::Shuffle(key)).await.unwrap() else {
        panic!()
    };
    let items: Vec<u32> = items.into_iter().map(|(_, count)| count).collect();
    let count = |items: &[u32]| counting::GraphRequest::Count { items: items.to_vec(), round: 0 }.to_request(key);
    assert!(matches!(worker.handle(count(&items)).await, Err(TrainError::OutOfOrder { .. })), "locate comes first");
    assert!(matches!(worker.handle(TrainRequest::Publish(key)).await, Err(TrainError::OutOfOrder { .. })));
    for wrong in [vec![1; 63], vec![u32::MAX; 64], vec![0; 64]] {
        let locate = TrainRequest::LocateItems { key, items: wrong.clone() };
        assert!(worker.handle(locate).await.is_err(), "{wrong:?}");
    }
    worker.handle(TrainRequest::LocateItems { key, items: items.clone() }).await.unwrap();
    worker.handle(count(&items)).await.unwrap();
    let weights = blob(key, counting::GraphBlob::Weights { reader: 77 }, 0);
    assert!(matches!(worker.read(weights).await, Err(TrainError::Invalid(_))));
}

#[tokio::test]
async fn gradient_steps_out_of_order_or_out_of_range_are_rejected() {
    let data = TestDataset::planted(50, 30);
    let cluster = TrainingFixture::healthy(1, &data);
    let worker = cluster.worker(1);
    let key = SessionKey { job: 1, job_epoch: 1, run: 1 };
    let plan = softmax_plan(WorkerAssignment::single_node(1));
    let open = open(key, &plan);
    worker.handle(TrainRequest::Open(open)).await.unwrap();
    worker.handle(TrainRequest::Load(key)).await.unwrap();
    let TrainResponse::Shuffled { items, .. } = worker.handle(TrainRequest::Shuffle(key)).await.unwrap() else {
        panic!()
    };
    let items: Vec<u32> = items.into_iter().map(|(_, count)| count).collect();
    let position = |step| StepPosition { epoch: 0, step, steps: 2 };
    let gradients = |position| gradient::GradientRequest::ComputeGradients { position }.to_request(key);
    assert!(
        matches!(worker.handle(gradients(position(0))).await, Err(TrainError::OutOfOrder { .. })),
        "locate comes first"
    );
    worker.handle(TrainRequest::LocateItems { key, items }).await.unwrap();
    assert!(
        matches!(worker.handle(gradients(position(0))).await, Err(TrainError::OutOfOrder { .. })),
        "prepare comes first"
    );
    let TrainResponse::Algorithm(response) =
        worker.handle(gradient::GradientRequest::ComputeSamplingMasses.to_request(key)).await.unwrap()
    else {
        panic!()
    };
    let SamplingMassesResponse(masses) = response.decode().unwrap();
    let masses: Vec<[f64; 2]> = masses.into_iter().map(|(_, mass)| mass).collect();
    for wrong in [vec![[1.0; 2]; 3], vec![[f64::NAN; 2]; 64], vec![[0.0; 2]; 64]] {
        assert!(
            worker.handle(gradient::GradientRequest::PrepareSampler { masses: wrong }.to_request(key)).await.is_err()
        );
    }
    worker.handle(gradient::GradientRequest::PrepareSampler { masses }.to_request(key)).await.unwrap();
    let apply = |position| gradient::GradientRequest::ApplyGradients { position }.to_request(key);
    assert!(worker.handle(apply(position(0))).await.is_err(), "its gradients come first");
    for wrong in [position(2), StepPosition { steps: u32::MAX, ..position(0) }, position(1)] {
        assert!(worker.handle(gradients(wrong)).await.is_err(), "{wrong:?}");
    }
    let computed = worker.handle(gradients(position(0))).await.unwrap();
    assert!(worker.handle(apply(position(1))).await.is_err(), "a step ahead");
    let applied = worker.handle(apply(position(0))).await.unwrap();
    assert_eq!(worker.handle(apply(position(0))).await, Ok(applied), "asked again, it is not applied again");
    assert_eq!(worker.handle(gradients(position(0))).await, Ok(computed), "nor computed again");
    worker.handle(gradients(position(1))).await.unwrap();
    assert!(worker.handle(gradients(position(0))).await.is_err(), "a step back");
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
    let cluster = TrainingFixture::healthy(2, &data);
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
    let key = SessionKey { job: 5, job_epoch: 1, run: 1 };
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
    for (at, info) in outcome.parts[..64].iter().enumerate() {
        let bytes = &stored[&info.blake3];
        assert_eq!(info.bytes, bytes.len() as u64);
        let part = part::VectorPart::decode(bytes).unwrap();
        assert_eq!(Some(part.slots), info.slots);
        assert_eq!(part.slots.0, at as u16 * 64);
        for (n, item) in part.items.iter().enumerate() {
            assert_eq!(item.slot, slot(&item.id));
            let number: u32 = item.id.trim_start_matches("item-").parse().unwrap();
            if number != 3 {
                sums.push([&Arc::from(format!("cluster-{}", number % CLUSTERS))], part.vector(n).unwrap());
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
    let fold =
        FoldInSolver::new(global.settings, TrainingKernel::detect(), &global.item_gramian, global.items).unwrap();
    assert!(fold.solve(&[(&rows[..12], 1.0)], &[]).unwrap().vector().iter().any(|value| *value != 0.0));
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
    let (stored, mut expected) = (cluster.parts.lock().unwrap(), vec![0.0; global.item_gramian.len()]);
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
    let mut counter = graph::CooccurrenceCounter::new(keys.len());
    let weights = graph::EdgeWeighting::new(&settings, &positives, &[]);
    let mut by_source = AdjacencyMatrix::new();
    for source in 0..keys.len() {
        let sums = counter.count(source as u32, by_item.row(source).0, &users, &user_weights);
        by_source.push_row(weights.neighbours(source as u32, &sums));
    }
    let balanced = graph::normalize_targets(&settings, &by_source, keys.len());
    assert_ne!(balanced, by_source);
    let mut expected = BTreeMap::new();
    for (source, (_, id)) in keys.iter().enumerate() {
        let (targets, weights) = balanced.row(source);
        let source_fingerprint = docent_placement::hash::fingerprint(id);
        expected.extend(
            targets.iter().zip(weights).map(|(target, w)| ((source_fingerprint, keys[*target as usize].clone()), *w)),
        );
    }

    let stored = cluster.parts.lock().unwrap();
    let mut found = BTreeMap::new();
    for info in &outcome.parts[..64] {
        let part = part::NeighbourPart::decode(&stored[&info.blake3]).unwrap();
        for item in &part.items {
            let at = keys.binary_search(&(item.slot, item.id.clone())).unwrap();
            assert_eq!(item.positives, positives[at]);
        }
        found.extend(part.neighbours.iter().map(|n| {
            let target = &part.items[n.target_index as usize];
            ((n.source, (target.slot, target.id.clone())), n.weight)
        }));
    }
    assert!(expected.len() > 500);
    assert_eq!(found, expected);
    let global = counting::GraphGlobal::decode(&outcome.global).unwrap();
    let sizes =
        counting::GraphGlobal { settings, users: 300, items: keys.len() as u64, positives: users.entry_count() as u64 };
    assert_eq!(global, sizes);
}

#[tokio::test]
async fn no_positives_is_an_error_not_an_empty_model() {
    let failed =
        TrainingFixture::healthy(1, &TestDataset::planted(0, 30)).run(plan(WorkerAssignment::single_node(1))).await;
    assert!(matches!(failed, Err(TrainError::Diverged(_))));
}
