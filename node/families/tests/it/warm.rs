//! Jobs that go on from an earlier version.
use crate::{
    fixture::{TestDataset, TrainingFixture, changed, graph_plan, hosts, kept, phase, plan},
    hashes, measured,
};
use docent_families::ials;
use docent_train::{JobPlan, JobResult, PartRef, TrainError, TrainRequest, WorkerAssignment};
use std::{collections::BTreeMap, sync::Arc};

#[derive(Clone)]
struct Base {
    parts: Vec<PartRef>,
    epochs: u16,
}

type Files = BTreeMap<[u8; 32], Vec<u8>>;

/// A version of what was there before some users, positives and items came: its files, and what goes on from it for `epochs` passes.
async fn earlier(data: &TestDataset, epochs: u16) -> (Files, Base) {
    let cluster = TrainingFixture::healthy(2, &data.before(300, 100));
    let outcome = cluster.run(plan(hosts(2, 0))).await.unwrap();
    let part = |part: &docent_train::PublishedPart| PartRef {
        blake3: part.blake3,
        bytes: part.bytes,
        holders: vec![part.node],
    };
    let files = cluster.parts.lock().unwrap().clone();
    (files, Base { parts: outcome.parts[..64].iter().map(part).collect(), epochs })
}

fn with(files: &Files, cluster: TrainingFixture) -> TrainingFixture {
    cluster.parts.lock().unwrap().extend(files.clone());
    cluster
}

fn from(base: &Base, plan: JobPlan) -> JobPlan {
    JobPlan { warm_start_parts: Some(base.parts.clone()), ..changed(plan, &format!("warm_epochs={}", base.epochs)) }
}

#[tokio::test]
async fn two_passes_from_an_earlier_version_are_as_good_as_all_of_them_from_nothing() {
    let data = TestDataset::planted(400, 120);
    let (files, base) = earlier(&data, 2).await;
    let run = async |nodes, plan| with(&files, TrainingFixture::healthy(nodes, &data)).run(plan).await.unwrap();
    let warm: JobResult = run(1, from(&base, plan(WorkerAssignment::single_node(1)))).await;
    for (nodes, deal) in [(2, 0), (3, 1), (4, 0)] {
        let many: JobResult = run(nodes, from(&base, plan(hosts(nodes, deal)))).await;
        assert_eq!((hashes(&warm), &warm.global), (hashes(&many), &many.global), "{nodes} nodes, deal {deal}");
    }
    let cold = run(1, plan(WorkerAssignment::single_node(1))).await;
    assert_eq!((warm.losses.len(), cold.losses.len()), (2, 5));
    assert_ne!(hashes(&warm), hashes(&cold));
    // Of the objective, and of what is held out in other data sets (decision 0025): within a hundredth.
    assert!(warm.losses[1] < cold.losses[4] * 1.01, "{:?} {:?}", warm.losses, cold.losses);
    assert!(warm.losses[1] < cold.losses[1], "{:?} {:?}", warm.losses, cold.losses);
    assert_eq!(warm.counts, cold.counts, "items that came since are in the model");
}

#[tokio::test]
async fn what_is_measured_has_not_seen_the_earlier_version() {
    let data = TestDataset::planted(400, 120);
    let (files, base) = earlier(&data, 1).await;
    let run = async |plan| with(&files, TrainingFixture::healthy(3, &data)).run(plan).await.unwrap();
    let (warm, plain): (JobResult, JobResult) =
        (run(measured(from(&base, plan(hosts(3, 0))), true)).await, run(measured(plan(hosts(3, 0)), true)).await);
    assert_eq!(warm.reports, plain.reports);
    assert_eq!(hashes(&warm), hashes(&run(from(&base, plan(hosts(3, 0)))).await));
}

#[tokio::test]
async fn an_attempt_after_a_lost_host_goes_on_to_the_same_bytes() {
    let data = TestDataset::planted(400, 120);
    let (files, base) = earlier(&data, 3).await;
    let expected = with(&files, TrainingFixture::healthy(1, &data))
        .run(from(&base, plan(WorkerAssignment::single_node(1))))
        .await
        .unwrap();
    let is_late = |request: &TrainRequest| matches!(phase(request), Some(ials::IalsRequest::Step { step: 2, .. }));
    let lost = move |node: u64, request: &TrainRequest| node == 3 && is_late(request);
    let cluster = with(&files, TrainingFixture::new(3, &data, Box::new(lost)));
    let failed = cluster.run(kept(from(&base, plan(hosts(3, 0))), 3)).await;
    assert!(matches!(failed, Err(TrainError::Peer { node: 3, .. })), "{failed:?}");
    let again = JobPlan { job_epoch: 2, ..kept(from(&base, plan(hosts(2, 0))), 2) };
    assert_eq!(hashes(&expected), hashes(&cluster.run(again).await.unwrap()));
}

#[tokio::test]
async fn a_version_that_cannot_be_gone_on_from_is_refused() {
    let data = TestDataset::planted(100, 60);
    let (files, base) = earlier(&data, 1).await;
    let single = || plan(WorkerAssignment::single_node(1));
    let cluster = with(&files, TrainingFixture::healthy(1, &data));
    let short = Base { parts: base.parts[..63].to_vec(), ..base.clone() };
    let none = Base { epochs: 0, ..base.clone() };
    let graph = JobPlan { warm_start_parts: Some(base.parts.clone()), ..graph_plan(WorkerAssignment::single_node(1)) };
    for plan in [from(&short, single()), from(&none, single()), graph, measured(from(&base, single()), false)] {
        let failed = cluster.run(plan).await;
        assert!(matches!(failed, Err(TrainError::Invalid(_))), "{failed:?}");
    }
    let wide = changed(from(&base, single()), "dim=16");
    let failed = cluster.run(wide).await;
    assert!(
        matches!(&failed, Err(TrainError::Input(reason)) if reason.contains("12 dimensions, not 16")),
        "{failed:?}"
    );
    let nobody = TrainingFixture::healthy(1, &data).run(from(&base, single())).await;
    assert!(matches!(&nobody, Err(TrainError::Input(reason)) if reason.contains("nobody")), "{nobody:?}");
    let damaged: Files = files.into_iter().map(|(hash, bytes)| (hash, bytes[..bytes.len() / 2].to_vec())).collect();
    let failed = with(&damaged, TrainingFixture::healthy(1, &Arc::clone(&data))).run(from(&base, single())).await;
    assert!(matches!(&failed, Err(TrainError::Input(reason)) if reason.contains("cannot be read")), "{failed:?}");
}
