//! Blends of two models and popularity, with weights that are fitted on the holdout.
use crate::{
    fixture::{TestDataset, TrainingFixture, blend_plan, random_assignment, train_on_one_node, with_settings},
    hashes, open_and_shuffle, with_evaluation,
};
use docent_algorithms::composite::{CompositeGlobal, CompositeRequest};
use docent_algorithms::part::{self, CompositePart, GlobalPart};
use docent_algorithms::ranker::{ModelRanker, StoredRanker};
use docent_model::blend::{Blend, ChannelWeights};
use docent_train::{
    JobPlan, TrainError, WorkerAssignment,
    message::{AlgorithmMessage, SessionKey},
    plan::{JobSettings, TrainingPhase},
};
use std::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// Returns the weights of a trained blend.
fn fitted_blend(outcome: &docent_train::JobResult) -> Blend {
    let StoredRanker::Blend(blend) = CompositeGlobal::decode(&outcome.global).unwrap().ranker else {
        panic!("the model has another kind of ranker")
    };
    blend
}

#[tokio::test]
async fn a_blend_is_the_same_for_every_worker_assignment() {
    let data = TestDataset::planted(400, 120);
    let one = train_on_one_node(&data, blend_plan).await;
    assert_eq!(one.parts.len(), 65);
    for (nodes, seed) in [(2, 0), (3, 1), (4, 0), (5, 1)] {
        let many =
            TrainingFixture::healthy(nodes, &data).run(blend_plan(random_assignment(nodes, seed))).await.unwrap();
        assert_eq!(hashes(&one), hashes(&many), "{nodes} nodes, assignment seed {seed}");
        assert_eq!((&one.global, &one.reports), (&many.global, &many.reports));
    }
}

#[tokio::test]
async fn a_blend_contains_the_parts_of_its_models_and_beats_the_graph_filter() {
    let data = TestDataset::planted(400, 120);
    let cluster = TrainingFixture::healthy(3, &data);
    // With so few neighbours, the graph filter leaves room for the other channels.
    let plan = with_settings(blend_plan(random_assignment(3, 0)), "neighbours=2 refit_epochs=0");
    let blended = cluster.run(plan.clone()).await.unwrap();
    let JobPlan { settings, .. } = plan;
    let train_standalone = |name: &str, epoch| {
        let mut settings = settings.clone();
        settings.algorithm.name = name.into();
        cluster.run(JobPlan { settings, job_epoch: epoch, job: 9, ..blend_plan(random_assignment(3, 0)) })
    };
    let graph = train_standalone("graph", 1).await.unwrap();
    let ials = train_standalone("ials", 2).await.unwrap();
    let stored = cluster.parts.lock().unwrap();
    for ((blended, graph), ials) in blended.parts.iter().zip(&graph.parts).zip(&ials.parts).take(64) {
        let part = CompositePart::decode(&stored[&blended.blake3].clone().into()).unwrap();
        let sections: Vec<_> = part.channels.iter().map(|(name, bytes)| (name, &bytes[..])).collect();
        assert_eq!(sections, [("graph", &stored[&graph.blake3][..]), ("vectors", &stored[&ials.blake3][..])]);
    }
    assert_eq!(CompositeGlobal::decode(&blended.global).unwrap().channels.get("vectors"), Some(&ials.global));
    let blend = fitted_blend(&blended);
    let [graph_channel, ..] = &blend.channels[..] else { panic!("no channels") };
    assert_eq!(graph_channel.weights, ChannelWeights { base: 1.0, slope: 0.0 });
    assert!(graph_channel.unit > 0.0 && graph_channel.is_sum);
    // The reports must be those of the blend, not of the graph filter alone.
    assert_eq!(blended.reports.len(), graph.reports.len());
    let has_nonzero_weights = blend.channels[1..].iter().any(|channel| channel.weights != ChannelWeights::default());
    let blend_ndcg = blended.reports[1].means.ndcg;
    let graph_ndcg = graph.reports[1].means.ndcg;
    assert!(has_nonzero_weights && blend_ndcg > graph_ndcg, "blend {blend_ndcg}, graph {graph_ndcg}, {:?}", blend);
}

#[tokio::test]
async fn the_refit_continues_from_the_evaluated_vectors() {
    let data = TestDataset::planted(400, 120);
    let continued = train_on_one_node(&data, blend_plan).await;
    let from_scratch =
        train_on_one_node(&data, |assignment| with_settings(blend_plan(assignment), "refit_epochs=0")).await;
    assert_eq!((continued.losses.len(), from_scratch.losses.len()), (3, 5));
    assert!(continued.losses[2] < from_scratch.losses[4] * 1.01, "{:?} {:?}", continued.losses, from_scratch.losses);
    assert!(continued.losses[0] < from_scratch.losses[0] * 0.9, "{:?} {:?}", continued.losses, from_scratch.losses);
    assert_eq!((continued.counts, continued.reports), (from_scratch.counts, from_scratch.reports));
}

#[tokio::test]
async fn without_retraining_the_evaluated_models_are_published() {
    let data = TestDataset::planted(200, 60);
    let cluster = TrainingFixture::healthy(3, &data);
    let outcome = cluster.run(with_evaluation(blend_plan(random_assignment(3, 0)), false)).await.unwrap();
    assert!(outcome.counts.held_out > 0 && outcome.parts.len() == 65);
    let stored = cluster.parts.lock().unwrap();
    let part = CompositePart::decode(&stored[&outcome.parts[0].blake3].clone().into()).unwrap();
    let graph = part::NeighbourPart::decode(part.channels.get("graph").unwrap()).unwrap();
    assert_eq!(graph.items, part::VectorPart::decode(part.channels.get("vectors").unwrap()).unwrap().items);
}

#[tokio::test]
async fn a_blend_without_a_holdout_or_of_two_graph_filters_is_rejected() {
    let data = TestDataset::planted(50, 30);
    let cluster = TrainingFixture::healthy(1, &data);
    let plan = blend_plan(WorkerAssignment::single_node(1));
    let without_holdout = JobSettings { evaluation: None, ..plan.settings.clone() };
    let two_graph_filters = with_settings(plan.clone(), "blend_with=graph").settings;
    for settings in [without_holdout, two_graph_filters] {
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
    let key = SessionKey { job: 1, job_epoch: 1, restart: 0, run: 1 };
    let items = open_and_shuffle(worker, key, &blend_plan(WorkerAssignment::single_node(1))).await;
    let load = CompositeRequest::LoadVersion { item_counts: items.clone(), keeps_parts: false };
    let replay = CompositeRequest::Replay { item_counts: items, reuses_choices: false };
    for early in
        [CompositeRequest::AssembleParts, load, replay, CompositeRequest::FitRanker(None), CompositeRequest::Publish]
    {
        let rejected = worker.handle(early.to_request(key)).await;
        assert!(matches!(rejected, Err(TrainError::OutOfOrder { .. })), "{rejected:?}");
    }
    let blend = ModelRanker::from_blend(Blend { channels: Vec::new() });
    let without_channels = CompositeRequest::SetRankers([blend.clone(), blend]);
    assert!(worker.handle(without_channels.to_request(key)).await.is_err());
}

/// Regression test: weights that were validated on the users that they were fitted on once moved for half of such
/// datasets.
#[tokio::test]
async fn a_blend_of_random_data_keeps_its_initial_weights_or_falls_back_to_popularity() {
    let mut spurious = 0;
    for seed in 0..24 {
        let cluster = TrainingFixture::healthy(1, &TestDataset::random(300, 300, seed));
        let blended = cluster.run(blend_plan(WorkerAssignment::single_node(1))).await.unwrap();
        let channels = fitted_blend(&blended).channels;
        let weights: Vec<ChannelWeights> = channels.iter().map(|channel| channel.weights).collect();
        let initial_weights = [1.0, 1.0, 0.0].map(|base| ChannelWeights { base, slope: 0.0 });
        let is_popularity = weights[2].base > 100.0 * weights[0].base;
        spurious += usize::from(weights != initial_weights && !is_popularity);
    }
    // About one in forty moves by chance. Without cross-validation, six of these did.
    assert!(spurious <= 2, "{spurious} of 24 fits found a gain in noise");
}
