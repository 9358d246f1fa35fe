//! A blend: its models one after the other, weights on what was held out, then one version of all.
//!
//! While a run is under way hosts keep what earlier ones left for the blend (`host.rs`): what ranks, and parts.

use super::{BlendGlobal, BlendRequest, partner};
use crate::graph::GraphAlgorithm;
use crate::part::{self, GlobalPart};
use docent_model::{
    blend::{
        Blend, BlendChannel, ChannelWeights, ScoreTransform, TopScoreStats,
        search::{BlendWeightSearch, NdcgGain},
    },
    reduction_tree::TreeSum,
};
use docent_train::driver::{JobContext, SavedCheckpoint, TrainedModel};
use docent_train::message::{AlgorithmMessage, SessionKey};
use docent_train::plan::TrainingPhase;
use docent_train::{EvaluationSettings, JobResult, TrainError, wire};
use docent_types::quality::STANDALONE_SUFFIX;
use docent_types::training::AlgorithmSpec;

/// Users that weights are learned on, about. On gowalla weighing with all 24,000, and measuring, took four times as long as training both models.
const MAX_WEIGHT_FITTING_USERS: u32 = 8_192;

fn channel_weights(blend: &Blend) -> Vec<ChannelWeights> {
    blend.channels.iter().map(|channel| channel.weights).collect()
}

/// Trains, weighs, measures and publishes a blend of a graph filter and the job's model.
pub(super) async fn run_blend_job(job: &mut JobContext<'_>) -> Result<JobResult, TrainError> {
    let evaluate = job.plan.settings.evaluation.clone();
    let evaluate = evaluate.ok_or_else(|| TrainError::Invalid("a blend needs something held out".into()))?;
    let mut saved = job.find_latest_checkpoint().await;
    let mut measured = None;
    match saved
        .as_ref()
        .map(SavedCheckpoint::evaluation_results)
        .filter(|findings| !findings.learned_parameters.is_empty())
    {
        Some(findings) => job.evaluation_results.clone_from(findings),
        None => {
            let both = train_models(job, 0, &evaluate, &mut saved).await?;
            fit_and_evaluate(job, &both[1].0).await?;
            measured = Some(both);
        }
    }
    let last = match measured {
        Some(models) if !evaluate.retrain => models,
        _ => train_models(job, 2, &evaluate, &mut saved).await?,
    };
    let [(_, filter), (trained, with)] = last;
    let parts = job.publish(BlendRequest::PublishParts.to_request(trained.input.key)).await?;
    let (Ok(blend), Some(graph), Some(with)) =
        (postcard::from_bytes(&job.evaluation_results.learned_parameters), filter, with)
    else {
        return Err(TrainError::Internal("a blend without its models".into()));
    };
    let global = BlendGlobal { blend, graph, partner: with }.encode().map_err(part::PartFormatError::into_diverged)?;
    Ok(job.finish(parts, global, trained))
}

/// Weighs and measures the blend, and leaves its constants and figures in the job's findings.
async fn fit_and_evaluate(job: &mut JobContext<'_>, trained: &TrainedModel) -> Result<(), TrainError> {
    let key = trained.input.key;
    let (blend, blends) = fit_weights(job, trained).await?;
    let ahead = standalone_gains(job, key, &blends).await?;
    job.broadcast(&job.plan.assignment.user_nodes(), &BlendRequest::SetBlends { blends }.to_request(key)).await?;
    job.evaluate(trained).await?;
    let (findings, names) =
        (&mut job.evaluation_results, [GraphAlgorithm.name(), partner(&job.plan.settings.algorithm)?.name()]);
    if let Some(report) = findings.reports.iter().find(|report| report.cutoff == 20) {
        let alone = |(name, ahead)| (format!("{name}{STANDALONE_SUFFIX}"), report.means.ndcg + ahead);
        findings.metrics.extend(names.into_iter().zip(ahead).map(alone));
    }
    for (name, BlendChannel { unit, weights, .. }) in ["graph", "with", "popularity"].into_iter().zip(&blend.channels) {
        let figures = [("unit", *unit), ("weight", weights.base), ("slope", weights.slope)];
        findings.metrics.extend(figures.map(|(figure, value)| (format!("blend_{name}_{figure}"), f64::from(value))));
    }
    findings.learned_parameters = wire::encode(&blend);
    Ok(())
}

/// Trains both models, in runs `first` (0 to measure them, 2 to publish them) and the one after it. What an earlier attempt left of the second is of use
/// although the first begins anew: a graph filter is soon counted.
async fn train_models(
    job: &mut JobContext<'_>,
    first: u8,
    evaluate: &EvaluationSettings,
    saved: &mut Option<SavedCheckpoint>,
) -> Result<[(TrainedModel, Option<Vec<u8>>); 2], TrainError> {
    let mut of_run = |run| saved.take_if(|saved| saved.run() == run);
    let (of_filter, of_other) = (of_run(first), of_run(first + 1));
    Ok([train_model(job, first, evaluate, of_filter).await?, train_model(job, first + 1, evaluate, of_other).await?])
}

/// Trains one of the models and has hosts keep what the blend needs of it; with its global part if it is to be published.
async fn train_model(
    job: &mut JobContext<'_>,
    run: u8,
    evaluate: &EvaluationSettings,
    saved: Option<SavedCheckpoint>,
) -> Result<(TrainedModel, Option<Vec<u8>>), TrainError> {
    let is_measuring = job.is_evaluation_run(run);
    let trained = job.train(run, saved).await?;
    let (key, items) = (trained.input.key, trained.input.item_counts.clone());
    if is_measuring {
        trained.trainer.prepare_ranking(job, &trained.input).await?;
        job.exchange(&job.plan.assignment.user_nodes(), &BlendRequest::CacheRanker { items }.to_request(key)).await?;
    }
    if is_measuring && evaluate.retrain {
        return Ok((trained, None));
    }
    job.publish(BlendRequest::CacheParts.to_request(key)).await?;
    let global = job.build_global_part(&trained).await?;
    Ok((trained, Some(global)))
}

/// Finds the weights of the models that hosts rank by; `trained` is the last of them. Also what to judge the blend by: for each half of the users
/// the weights that the other half found. If a blend is not ahead of the first weights in this way, those it keeps.
async fn fit_weights(job: &mut JobContext<'_>, trained: &TrainedModel) -> Result<(Blend, [Blend; 2]), TrainError> {
    let first = initial_blend(job, trained).await?;
    let key = trained.input.key;
    let crosswise =
        [search_weights(job, key, &first, Some(1)).await?, search_weights(job, key, &first, Some(0)).await?];
    let mut ahead = NdcgGain::default();
    for (half, blend) in (0..).zip(&crosswise) {
        let proposals = vec![channel_weights(blend)];
        evaluate_proposals(job, key, &first, proposals, Some(half)).await?.into_iter().for_each(|gain| ahead.add(gain));
    }
    let found = match ahead.is_significant() {
        true => (search_weights(job, key, &first, None).await?, crosswise),
        false => (first.clone(), [first.clone(), first]),
    };
    job.report_progress(TrainingPhase::Weigh, trained.trainer.epochs(), None);
    Ok(found)
}

/// The gains of the graph filter alone and of the other model alone over a blend. Each half of the users is compared
/// with its own blend.
async fn standalone_gains(
    job: &mut JobContext<'_>,
    key: SessionKey,
    blends: &[Blend; 2],
) -> Result<[f64; 2], TrainError> {
    let (counts, not) = (ChannelWeights { base: 1.0, slope: 0.0 }, ChannelWeights::default());
    let proposals = vec![vec![counts, not, not], vec![not, counts, not]];
    let mut ahead = vec![NdcgGain::default(); 2];
    for (half, blend) in (0..).zip(blends) {
        ahead.add(evaluate_proposals(job, key, blend, proposals.clone(), Some(half)).await?);
    }
    Ok([ahead[0].mean(), ahead[1].mean()])
}

/// The blend that the search begins with: the graph filter, and the other model as its family wants it.
async fn initial_blend(job: &mut JobContext<'_>, trained: &TrainedModel) -> Result<Blend, TrainError> {
    let (key, items, hosts) = (trained.input.key, trained.input.item_counts.clone(), job.plan.assignment.user_nodes());
    let sums = job
        .broadcast_and_sum(
            &hosts,
            &BlendRequest::ScoreCandidates { items, users_max: MAX_WEIGHT_FITTING_USERS }.to_request(key),
        )
        .await?;
    let bests = sums.try_into().map_err(|_| TrainError::Internal("best scores of another length".into()))?;
    let channel = |scale, unit, is_sum| BlendChannel { scale, unit, is_sum, weights: ChannelWeights::default() };
    let popularity = channel(ScoreTransform::Logarithm, 1.0, false);
    let graph = channel(ScoreTransform::Logarithm, TopScoreStats::from_array(bests).unit(), true);
    let algorithm = &job.plan.settings.algorithm;
    let with = partner(algorithm)?.blend_channel(algorithm)?;
    let mut channels = vec![graph, with, popularity];
    channels[0].weights.base = 1.0;
    Ok(Blend { channels })
}

/// The weights that a half of the users wants, or all of them.
async fn search_weights(
    job: &mut JobContext<'_>,
    key: SessionKey,
    first: &Blend,
    half: Option<u8>,
) -> Result<Blend, TrainError> {
    let (mut blend, mut search) = (first.clone(), BlendWeightSearch::from_weights(channel_weights(first)));
    loop {
        let proposals = search.proposals();
        if proposals.is_empty() {
            return Ok(blend);
        }
        search.advance(&evaluate_proposals(job, key, &blend, proposals, half).await?)?;
        blend.channels.iter_mut().zip(search.weights()).for_each(|(channel, weights)| channel.weights = *weights);
    }
}

/// By how much each of `proposals` is ahead of a blend.
async fn evaluate_proposals(
    job: &mut JobContext<'_>,
    key: SessionKey,
    blend: &Blend,
    proposals: Vec<Vec<ChannelWeights>>,
    half: Option<u8>,
) -> Result<Vec<NdcgGain>, TrainError> {
    let request = BlendRequest::EvaluateProposals { blend: blend.clone(), proposals, half }.to_request(key);
    let sums = job.broadcast_and_sum(&job.plan.assignment.user_nodes(), &request).await?;
    let gain = |[users, sum, squares]: &[f64; 3]| NdcgGain { user_count: *users, sum: *sum, sum_of_squares: *squares };
    Ok(sums.as_chunks().0.iter().map(gain).collect())
}
