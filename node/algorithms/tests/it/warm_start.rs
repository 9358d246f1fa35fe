//! Jobs that warm-start from an earlier version.
use crate::{
    fixture::{
        TestDataset, TrainingFixture, as_parent, graph_plan, phase, plan, random_assignment, with_checkpoints,
        with_settings,
    },
    hashes, with_evaluation,
};
use docent_algorithms::channels::ials;
use docent_train::{JobPlan, JobResult, ParentVersion, TrainError, TrainRequest, WorkerAssignment};
use std::{collections::BTreeMap, sync::Arc};

#[derive(Clone)]
struct WarmStart {
    parent: ParentVersion,
    epochs: u16,
}

type PartFiles = BTreeMap<[u8; 32], Vec<u8>>;

/// Trains a version on an earlier state of `data`. Returns its files, and a warm start from it with `epochs` epochs.
async fn train_earlier_version(data: &TestDataset, epochs: u16) -> (PartFiles, WarmStart) {
    let cluster = TrainingFixture::healthy(2, &data.before(300, 100));
    let outcome = cluster.run(plan(random_assignment(2, 0))).await.unwrap();
    let files = cluster.parts.lock().unwrap().clone();
    (files, WarmStart { parent: as_parent(&outcome, 1), epochs })
}

fn with_files(files: &PartFiles, cluster: TrainingFixture) -> TrainingFixture {
    cluster.parts.lock().unwrap().extend(files.clone());
    cluster
}

fn warm_started(warm_start: &WarmStart, plan: JobPlan) -> JobPlan {
    JobPlan {
        parent: Some(warm_start.parent.clone()),
        ..with_settings(plan, &format!("warm_epochs={}", warm_start.epochs))
    }
}

#[tokio::test]
async fn two_warm_epochs_are_as_good_as_a_full_run_from_scratch() {
    let data = TestDataset::planted(400, 120);
    let (files, warm_start) = train_earlier_version(&data, 2).await;
    let run = async |nodes, plan| with_files(&files, TrainingFixture::healthy(nodes, &data)).run(plan).await.unwrap();
    let warm: JobResult = run(1, warm_started(&warm_start, plan(WorkerAssignment::single_node(1)))).await;
    for (nodes, seed) in [(2, 0), (3, 1), (4, 0)] {
        let many: JobResult = run(nodes, warm_started(&warm_start, plan(random_assignment(nodes, seed)))).await;
        assert_eq!(
            (hashes(&warm), &warm.global),
            (hashes(&many), &many.global),
            "{nodes} nodes, assignment seed {seed}"
        );
    }
    let cold = run(1, plan(WorkerAssignment::single_node(1))).await;
    assert_eq!((warm.losses.len(), cold.losses.len()), (2, 5));
    assert_ne!(hashes(&warm), hashes(&cold));
    // The objective is within 1 %, as the holdout metrics are on real datasets.
    assert!(warm.losses[1] < cold.losses[4] * 1.01, "{:?} {:?}", warm.losses, cold.losses);
    assert!(warm.losses[1] < cold.losses[1], "{:?} {:?}", warm.losses, cold.losses);
    assert_eq!(warm.counts, cold.counts, "items added since the earlier version are in the model");
}

#[tokio::test]
async fn the_evaluation_run_does_not_use_the_warm_start() {
    let data = TestDataset::planted(400, 120);
    let (files, warm_start) = train_earlier_version(&data, 1).await;
    let run = async |plan| with_files(&files, TrainingFixture::healthy(3, &data)).run(plan).await.unwrap();
    let warm: JobResult = run(with_evaluation(warm_started(&warm_start, plan(random_assignment(3, 0))), true)).await;
    let plain: JobResult = run(with_evaluation(plan(random_assignment(3, 0)), true)).await;
    assert_eq!(warm.reports, plain.reports);
    assert_eq!(hashes(&warm), hashes(&run(warm_started(&warm_start, plan(random_assignment(3, 0)))).await));
}

#[tokio::test(start_paused = true)]
async fn a_warm_start_resumes_to_the_same_bytes_after_losing_a_worker() {
    let data = TestDataset::planted(400, 120);
    let (files, warm_start) = train_earlier_version(&data, 3).await;
    let expected = with_files(&files, TrainingFixture::healthy(1, &data))
        .run(warm_started(&warm_start, plan(WorkerAssignment::single_node(1))))
        .await
        .unwrap();
    let is_mid_training =
        |request: &TrainRequest| matches!(phase(request), Some(ials::IalsRequest::Step { step: 2, .. }));
    let drops_response = move |node: u64, request: &TrainRequest| node == 3 && is_mid_training(request);
    let cluster = with_files(&files, TrainingFixture::new(3, &data, Box::new(drops_response)));
    let failed = cluster.run(with_checkpoints(warm_started(&warm_start, plan(random_assignment(3, 0))), 3)).await;
    assert!(matches!(failed, Err(TrainError::Peer { node: 3, .. })), "{failed:?}");
    let second_attempt =
        JobPlan { job_epoch: 2, ..with_checkpoints(warm_started(&warm_start, plan(random_assignment(2, 0))), 2) };
    assert_eq!(hashes(&expected), hashes(&cluster.run(second_attempt).await.unwrap()));
}

#[tokio::test]
async fn an_unusable_warm_start_is_rejected() {
    let data = TestDataset::planted(100, 60);
    let (files, warm_start) = train_earlier_version(&data, 1).await;
    let single = || plan(WorkerAssignment::single_node(1));
    let cluster = with_files(&files, TrainingFixture::healthy(1, &data));
    let mut missing_a_part = warm_start.clone();
    missing_a_part.parent.parts.pop();
    let without_epochs = WarmStart { epochs: 0, ..warm_start.clone() };
    let graph = JobPlan { parent: Some(warm_start.parent.clone()), ..graph_plan(WorkerAssignment::single_node(1)) };
    for plan in [
        warm_started(&missing_a_part, single()),
        warm_started(&without_epochs, single()),
        graph,
        with_evaluation(warm_started(&warm_start, single()), false),
    ] {
        let failed = cluster.run(plan).await;
        assert!(matches!(failed, Err(TrainError::Invalid(_))), "{failed:?}");
    }
    let with_other_dim = with_settings(warm_started(&warm_start, single()), "dim=16");
    let failed = cluster.run(with_other_dim).await;
    assert!(
        matches!(&failed, Err(TrainError::Input(reason)) if reason.contains("12 dimensions, not 16")),
        "{failed:?}"
    );
    let without_files = TrainingFixture::healthy(1, &data).run(warm_started(&warm_start, single())).await;
    assert!(
        matches!(&without_files, Err(TrainError::Input(reason)) if reason.contains("no node has the part")),
        "{without_files:?}"
    );
    let damaged: PartFiles = files.into_iter().map(|(hash, bytes)| (hash, bytes[..bytes.len() / 2].to_vec())).collect();
    let failed = with_files(&damaged, TrainingFixture::healthy(1, &Arc::clone(&data)))
        .run(warm_started(&warm_start, single()))
        .await;
    assert!(matches!(&failed, Err(TrainError::Input(reason)) if reason.contains("cannot be read")), "{failed:?}");
}
