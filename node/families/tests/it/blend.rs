//! Blends of two models and popularity, with weights that are fitted on the holdout.
use crate::{
    fixture::{TestDataset, TrainingFixture, blend_plan, open, random_assignment, with_settings},
    hashes, with_evaluation,
};
use docent_families::{
    blend::{self, BlendGlobal},
    part::{self, GlobalPart},
};
use docent_model::blend::ChannelWeights;
use docent_train::{
    JobPlan, TrainError, TrainRequest, TrainResponse, WorkerAssignment,
    message::{AlgorithmMessage, SessionKey},
    plan::{JobSettings, TrainingPhase},
};
use std::sync::Mutex;
use tokio_util::sync::CancellationToken;

fn global(outcome: &docent_train::JobResult) -> BlendGlobal {
    BlendGlobal::decode(&outcome.global).unwrap()
}

#[tokio::test]
async fn a_blend_is_the_same_for_every_worker_assignment() {
    let data = TestDataset::planted(400, 120);
    let one = TrainingFixture::healthy(1, &data).run(blend_plan(WorkerAssignment::single_node(1))).await.unwrap();
    assert_eq!(one.parts.len(), 65);
    for (nodes, seed) in [(2, 0), (3, 1), (4, 0), (5, 1)] {
        let many =
            TrainingFixture::healthy(nodes, &data).run(blend_plan(random_assignment(nodes, seed))).await.unwrap();
        assert_eq!(hashes(&one), hashes(&many), "{nodes} nodes, deal {seed}");
        assert_eq!((&one.global, &one.reports), (&many.global, &many.reports));
    }
}

#[tokio::test]
async fn a_blend_contains_the_parts_of_its_models_and_beats_the_graph_filter() {
    let data = TestDataset::planted(400, 120);
    let cluster = TrainingFixture::healthy(3, &data);
    // With so few neighbours, the graph filter leaves room for the other channels.
    let plan = with_settings(blend_plan(random_assignment(3, 0)), "neighbours=2");
    let blended = cluster.run(plan.clone()).await.unwrap();
    let JobPlan { settings, .. } = plan;
    let alone = |name: &str, epoch| {
        let mut settings = settings.clone();
        settings.algorithm.name = name.into();
        cluster.run(JobPlan { settings, job_epoch: epoch, job: 9, ..blend_plan(random_assignment(3, 0)) })
    };
    let graph = alone("graph", 1).await.unwrap();
    let other = alone("ials", 2).await.unwrap();
    let stored = cluster.parts.lock().unwrap();
    for ((blended, graph), other) in blended.parts.iter().zip(&graph.parts).zip(&other.parts).take(64) {
        let part = part::BlendPart::decode(&stored[&blended.blake3]).unwrap();
        assert_eq!(part.neighbours, part::NeighbourPart::decode(&stored[&graph.blake3]).unwrap());
        assert_eq!(part.rows, part::VectorPart::decode(&stored[&other.blake3]).unwrap());
    }
    let global = global(&blended);
    assert_eq!((&global.graph[..], &global.partner[..]), (&graph.global[..], &other.global[..]));
    let [first, ..] = &global.blend.channels[..] else { panic!("no channels") };
    assert_eq!(first.weights, ChannelWeights { base: 1.0, slope: 0.0 });
    assert!(first.unit > 0.0 && first.is_sum);
    // The reports must be those of the blend, not of the graph filter alone.
    assert_eq!(blended.reports.len(), graph.reports.len());
    let is_moved = global.blend.channels[1..].iter().any(|channel| channel.weights != ChannelWeights::default());
    let blend_ndcg = blended.reports[1].means.ndcg;
    let graph_ndcg = graph.reports[1].means.ndcg;
    assert!(is_moved && blend_ndcg > graph_ndcg, "{blend_ndcg} after {graph_ndcg}, {:?}", global.blend);
}

#[tokio::test]
async fn without_retraining_the_evaluated_models_are_published() {
    let data = TestDataset::planted(200, 60);
    let cluster = TrainingFixture::healthy(3, &data);
    let outcome = cluster.run(with_evaluation(blend_plan(random_assignment(3, 0)), false)).await.unwrap();
    assert!(outcome.counts.held_out > 0 && outcome.parts.len() == 65);
    let stored = cluster.parts.lock().unwrap();
    let part = part::BlendPart::decode(&stored[&outcome.parts[0].blake3]).unwrap();
    assert_eq!(part.rows.items, part.neighbours.items);
}

#[tokio::test]
async fn a_blend_without_a_holdout_or_of_two_graph_filters_is_rejected() {
    let data = TestDataset::planted(50, 30);
    let cluster = TrainingFixture::healthy(1, &data);
    let plan = blend_plan(WorkerAssignment::single_node(1));
    let nothing = JobSettings { evaluation: None, ..plan.settings.clone() };
    let graphs = with_settings(plan.clone(), "blend_with=graph").settings;
    for settings in [nothing, graphs] {
        let rejected = cluster.run(JobPlan { settings, ..plan.clone() }).await;
        assert!(matches!(rejected, Err(TrainError::Invalid(_))), "{rejected:?}");
    }
}

#[tokio::test]
async fn a_blend_reports_its_phases_and_stops_when_it_is_cancelled() {
    let data = TestDataset::planted(200, 60);
    let cluster = TrainingFixture::healthy(2, &data);
    let reports = Mutex::new(Vec::new());
    let cancel = CancellationToken::new();
    let progress = |progress: docent_train::TrainingProgress| {
        reports.lock().unwrap().push(progress.clone());
        if progress.phase == TrainingPhase::Evaluate {
            cancel.cancel();
        }
    };
    let outcome = cluster.run_until(blend_plan(random_assignment(2, 0)), progress, cancel.clone()).await;
    assert!(matches!(outcome, Err(TrainError::Cancelled)), "{outcome:?}");
    let reports = reports.lock().unwrap();
    let fit_index = reports.iter().position(|report| report.phase == TrainingPhase::FitRanker).unwrap();
    assert_eq!(reports[..fit_index].iter().filter(|report| report.phase == TrainingPhase::Load).count(), 2);
    assert!(reports.iter().all(|report| report.is_evaluation_run));

    let mut steps: Vec<(u32, &str)> = reports.iter().map(|report| (report.step, report.activity.as_str())).collect();
    steps.dedup();
    let expected = [
        (1, "loading interactions"),
        (2, "counting item pairs"),
        (3, "training embeddings"),
        (4, "training the ranker"),
        (5, "evaluating on held-out data"),
    ];
    assert_eq!(steps, expected);
}

#[tokio::test]
async fn blend_phases_out_of_order_are_rejected() {
    let data = TestDataset::planted(50, 30);
    let cluster = TrainingFixture::healthy(1, &data);
    let worker = cluster.worker(1);
    let key = SessionKey { job: 1, job_epoch: 1, run: 1 };
    let plan = blend_plan(WorkerAssignment::single_node(1));
    let open = open(key, &plan);
    worker.handle(TrainRequest::Open(open)).await.unwrap();
    worker.handle(TrainRequest::Load(key)).await.unwrap();
    let TrainResponse::Shuffled { items: counted, .. } = worker.handle(TrainRequest::Shuffle(key)).await.unwrap()
    else {
        panic!("unexpected response to the shuffle")
    };
    let mut items = vec![0; 64];
    counted.into_iter().for_each(|(virtual_worker, count)| items[usize::from(virtual_worker)] = count);
    let candidates = blend::BlendRequest::ScoreCandidates { items, users_max: 0 }.to_request(key);
    for early in [candidates, blend::BlendRequest::PublishParts.to_request(key)] {
        let rejected = worker.handle(early).await;
        assert!(matches!(rejected, Err(TrainError::OutOfOrder { .. })), "{rejected:?}");
    }
    let blend = docent_model::blend::Blend { channels: Vec::new() };
    assert!(
        worker
            .handle(blend::BlendRequest::EvaluateProposals { blend, proposals: Vec::new(), half: None }.to_request(key))
            .await
            .is_err()
    );
}

/// Regression test: weights that were validated on the users that they were fitted on once moved for half of such
/// datasets.
#[tokio::test]
async fn a_blend_of_random_data_keeps_its_initial_weights() {
    let mut spurious = 0;
    for seed in 0..24 {
        let cluster = TrainingFixture::healthy(1, &TestDataset::random(300, 300, seed));
        let blended = cluster.run(blend_plan(WorkerAssignment::single_node(1))).await.unwrap();
        let channels = global(&blended).blend.channels;
        let weights: Vec<ChannelWeights> = channels.iter().map(|channel| channel.weights).collect();
        let first = [1.0, 1.0, 0.0].map(|base| ChannelWeights { base, slope: 0.0 });
        spurious += usize::from(weights != first);
    }
    // About one in forty moves by chance. Without cross-validation, six of these did.
    assert!(spurious <= 2, "{spurious} of 24");
}
