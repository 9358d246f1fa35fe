//! The driver's side of a blend. It trains both models on the holdout split, fits the weights on the holdout, retrains
//! both models on all data, and publishes them as one version.
//!
//! Each model is trained in a run of its own. Between runs, the workers retain the earlier model's ranker or parts.

use super::{BlendGlobal, BlendModelKind, BlendRequest, partner};
use crate::channels::graph::GraphAlgorithm;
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

/// The approximate number of users that the weights are fitted on. On Gowalla, fitting and evaluating with all 24,000
/// users took four times as long as training both models.
const MAX_WEIGHT_FITTING_USERS: u32 = 8_192;

fn channel_weights(blend: &Blend) -> Vec<ChannelWeights> {
    blend.channels.iter().map(|channel| channel.weights).collect()
}

/// A blend's two models after their runs.
struct TrainedModels {
    /// The model of the last run, whose session is still open.
    last: TrainedModel,
    /// The global parts of the graph filter and the vector model. They are built only if the models will be published.
    global_parts: Option<(Vec<u8>, Vec<u8>)>,
}

/// Trains, fits, evaluates and publishes a blend.
pub(super) async fn run_blend_job(job: &mut JobContext<'_>) -> Result<JobResult, TrainError> {
    let Some(evaluation) = job.plan.settings.evaluation.clone() else {
        return Err(TrainError::Invalid("a blend needs held-out data; set holdout above 0".into()));
    };
    let mut saved = job.find_latest_checkpoint().await;
    let mut evaluated = None;
    if let Some(results) = saved.as_ref().map(SavedCheckpoint::evaluation_results)
        && !results.learned_parameters.is_empty()
    {
        // An earlier attempt has already fitted the weights.
        job.evaluation_results.clone_from(results);
    } else {
        let models = train_models(job, BlendModelKind::evaluation_run, &evaluation, &mut saved).await?;
        fit_and_evaluate(job, &models.last).await?;
        evaluated = Some(models);
    }

    let TrainedModels { last, global_parts } = match evaluated {
        Some(models) if !evaluation.retrain => models,
        _ => train_models(job, BlendModelKind::final_run, &evaluation, &mut saved).await?,
    };
    let parts = job.publish(BlendRequest::PublishParts.to_request(last.input.key)).await?;
    let blend = postcard::from_bytes(&job.evaluation_results.learned_parameters);
    let (Ok(blend), Some((graph, partner))) = (blend, global_parts) else {
        return Err(TrainError::Internal("the blend's weights or models are missing".into()));
    };
    let global = BlendGlobal { blend, graph, partner }.encode().map_err(part::PartFormatError::into_diverged)?;
    Ok(job.finish(parts, global, last))
}

/// Fits the weights and evaluates the blend. The weights and metrics are stored in the job's evaluation results.
async fn fit_and_evaluate(job: &mut JobContext<'_>, trained: &TrainedModel) -> Result<(), TrainError> {
    let key = trained.input.key;
    let FittedWeights { blend, cross_fitted } = fit_weights(job, trained).await?;
    let gains = standalone_gains(job, key, &cross_fitted).await?;
    let request = BlendRequest::SetBlends { blends: cross_fitted }.to_request(key);
    job.broadcast(&job.plan.assignment.user_nodes(), &request).await?;
    job.evaluate(trained).await?;

    let model_names = [GraphAlgorithm.name(), partner(&job.plan.settings.algorithm)?.name()];
    let results = &mut job.evaluation_results;
    if let Some(report) = results.reports.iter().find(|report| report.cutoff == 20) {
        for (name, gain) in model_names.into_iter().zip(gains) {
            results.metrics.insert(format!("{name}{STANDALONE_SUFFIX}"), report.means.ndcg + gain);
        }
    }
    for (name, BlendChannel { unit, weights, .. }) in
        ["graph", "embeddings", "popularity"].into_iter().zip(&blend.channels)
    {
        for (metric, value) in [("unit", *unit), ("weight", weights.base), ("slope", weights.slope)] {
            results.metrics.insert(format!("blend.{name}.{metric}"), f64::from(value));
        }
    }
    results.learned_parameters = wire::encode(&blend);
    Ok(())
}

/// Trains the graph filter and the vector model, each as a separate run of the job; `run_for` maps a model to its run
/// number. A checkpoint of the vector model is used even though the graph filter must then be retrained, because that
/// is fast.
async fn train_models(
    job: &mut JobContext<'_>,
    run_for: fn(BlendModelKind) -> u8,
    evaluation: &EvaluationSettings,
    saved: &mut Option<SavedCheckpoint>,
) -> Result<TrainedModels, TrainError> {
    let (_, graph_global) = train_model(job, run_for(BlendModelKind::Graph), evaluation, saved).await?;
    let (last, partner_global) = train_model(job, run_for(BlendModelKind::Partner), evaluation, saved).await?;
    Ok(TrainedModels { last, global_parts: graph_global.zip(partner_global) })
}

/// Trains one model, and asks the workers to retain its ranker or its parts. Also returns its global part if the
/// model will be published.
async fn train_model(
    job: &mut JobContext<'_>,
    run: u8,
    evaluation: &EvaluationSettings,
    saved: &mut Option<SavedCheckpoint>,
) -> Result<(TrainedModel, Option<Vec<u8>>), TrainError> {
    let is_evaluation = job.is_evaluation_run(run);
    let checkpoint = saved.take_if(|saved| saved.run() == run);
    let trained = job.train(run, checkpoint).await?;
    let key = trained.input.key;
    if is_evaluation {
        trained.trainer.prepare_ranking(job, &trained.input).await?;
        let request = BlendRequest::CacheRanker { items: trained.input.item_counts.clone() }.to_request(key);
        job.exchange(&job.plan.assignment.user_nodes(), &request).await?;
    }
    if is_evaluation && evaluation.retrain {
        return Ok((trained, None));
    }
    job.publish(BlendRequest::CacheParts.to_request(key)).await?;
    let global = job.build_global_part(&trained).await?;
    Ok((trained, Some(global)))
}

/// The result of the weight search.
struct FittedWeights {
    /// The blend to publish.
    blend: Blend,
    /// For each half of the users, the blend that was fitted on the other half. The evaluation uses these, so that no
    /// user is scored with weights that were fitted on that user.
    cross_fitted: [Blend; 2],
}

/// Fits the channel weights by two-fold cross-validation. The initial weights are kept unless the fitted ones are
/// significantly better. `trained` is the model of the last run.
async fn fit_weights(job: &mut JobContext<'_>, trained: &TrainedModel) -> Result<FittedWeights, TrainError> {
    let initial = initial_blend(job, trained).await?;
    let key = trained.input.key;
    let cross_fitted =
        [search_weights(job, key, &initial, Some(1)).await?, search_weights(job, key, &initial, Some(0)).await?];
    let mut total_gain = NdcgGain::default();
    for (half, blend) in (0..).zip(&cross_fitted) {
        for gain in evaluate_proposals(job, key, &initial, vec![channel_weights(blend)], Some(half)).await? {
            total_gain.add(gain);
        }
    }

    let fitted = if total_gain.is_significant() {
        FittedWeights { blend: search_weights(job, key, &initial, None).await?, cross_fitted }
    } else {
        FittedWeights { blend: initial.clone(), cross_fitted: [initial.clone(), initial] }
    };
    job.report_progress(TrainingPhase::FitRanker, trained.trainer.epochs(), None);
    Ok(fitted)
}

/// Returns by how much the mean NDCG of the graph filter alone, and of the vector model alone, exceeds that of the
/// blend. Each half of the users is compared with its own blend.
async fn standalone_gains(
    job: &mut JobContext<'_>,
    key: SessionKey,
    blends: &[Blend; 2],
) -> Result<[f64; 2], TrainError> {
    let on = ChannelWeights { base: 1.0, slope: 0.0 };
    let off = ChannelWeights::default();
    let proposals = vec![vec![on, off, off], vec![off, on, off]];
    let mut gains = vec![NdcgGain::default(); 2];
    for (half, blend) in (0..).zip(blends) {
        gains.add(evaluate_proposals(job, key, blend, proposals.clone(), Some(half)).await?);
    }
    Ok([gains[0].mean(), gains[1].mean()])
}

/// Asks the workers to score their candidates, and returns the blend from which the search starts: the graph filter
/// with weight 1, the vector model with the weight that its algorithm suggests, and popularity with weight 0.
async fn initial_blend(job: &mut JobContext<'_>, trained: &TrainedModel) -> Result<Blend, TrainError> {
    let request =
        BlendRequest::ScoreCandidates { items: trained.input.item_counts.clone(), users_max: MAX_WEIGHT_FITTING_USERS };
    let sums = job.broadcast_and_sum(&job.plan.assignment.user_nodes(), &request.to_request(trained.input.key)).await?;
    let top_scores =
        sums.try_into().map_err(|_| TrainError::Internal("the score sums have an unexpected length".into()))?;

    let graph = BlendChannel {
        scale: ScoreTransform::Logarithm,
        unit: TopScoreStats::from_array(top_scores).unit(),
        is_sum: true,
        weights: ChannelWeights { base: 1.0, slope: 0.0 },
    };
    let algorithm = &job.plan.settings.algorithm;
    let partner = partner(algorithm)?.blend_channel(algorithm)?;
    let popularity =
        BlendChannel { scale: ScoreTransform::Logarithm, unit: 1.0, is_sum: false, weights: ChannelWeights::default() };
    Ok(Blend { channels: vec![graph, partner, popularity] })
}

/// Searches for the weights that maximize NDCG on one half of the users, or on all users if `half` is `None`.
async fn search_weights(
    job: &mut JobContext<'_>,
    key: SessionKey,
    initial: &Blend,
    half: Option<u8>,
) -> Result<Blend, TrainError> {
    let mut blend = initial.clone();
    let mut search = BlendWeightSearch::from_weights(channel_weights(initial));
    loop {
        let proposals = search.proposals();
        if proposals.is_empty() {
            return Ok(blend);
        }
        search.advance(&evaluate_proposals(job, key, &blend, proposals, half).await?)?;
        for (channel, weights) in blend.channels.iter_mut().zip(search.weights()) {
            channel.weights = *weights;
        }
    }
}

/// Returns the NDCG gain of each of `proposals` over `blend`.
async fn evaluate_proposals(
    job: &mut JobContext<'_>,
    key: SessionKey,
    blend: &Blend,
    proposals: Vec<Vec<ChannelWeights>>,
    half: Option<u8>,
) -> Result<Vec<NdcgGain>, TrainError> {
    let request = BlendRequest::EvaluateProposals { blend: blend.clone(), proposals, half }.to_request(key);
    let sums = job.broadcast_and_sum(&job.plan.assignment.user_nodes(), &request).await?;
    Ok(sums
        .as_chunks()
        .0
        .iter()
        .map(|&[user_count, sum, sum_of_squares]| NdcgGain { user_count, sum, sum_of_squares })
        .collect())
}
