//! The driver's side of a hybrid. It trains a version on the holdout split, fits the ranker by replaying the holdout
//! against that version, and then retrains the channels on all data.

use super::TrainedChannel;
use super::features::HybridScorer;
use super::ranker_training::FittedRanker;
use super::worker::{HybridBlob, HybridRequest, chief_worker};
use docent_train::driver::{JobContext, SavedCheckpoint, TrainedModel, unexpected_response};
use docent_train::message::AlgorithmMessage;
use docent_train::plan::TrainingPhase;
use docent_train::{JobResult, TrainError, TrainRequest, wire};

/// Trains, fits, evaluates and publishes a hybrid.
pub(super) async fn run_hybrid_job(job: &mut JobContext<'_>) -> Result<JobResult, TrainError> {
    let Some(evaluation) = &job.plan.settings.evaluation else {
        return Err(TrainError::Invalid("a hybrid needs held-out data; set holdout above 0".into()));
    };
    let should_retrain = evaluation.retrain;
    let mut saved = job.find_latest_checkpoint().await;
    let mut evaluated = None;
    if let Some(results) = saved.as_ref().map(SavedCheckpoint::evaluation_results)
        && !results.learned_parameters.is_empty()
    {
        // An earlier attempt has already fitted the ranker.
        job.evaluation_results.clone_from(results);
    } else {
        let trained = train_channels(job, TrainedChannel::evaluation_run, &mut saved).await?;
        fit_and_evaluate(job, &trained).await?;
        evaluated = Some(trained);
    }

    let trained = match evaluated {
        Some(trained) if !should_retrain => trained,
        _ => train_channels(job, TrainedChannel::final_run, &mut saved).await?,
    };
    let key = trained.input.key;
    let scoring = crate::part::decode_exact(&job.evaluation_results.learned_parameters)?;
    build_global_part(job, &trained, scoring).await?;
    let global = job.fetch_blob(chief_worker(&job.plan.assignment), key, HybridBlob::Global.into()).await?;
    let parts = job.publish(HybridRequest::Publish.to_request(key)).await?;
    Ok(job.finish(parts, global.into(), trained))
}

/// Trains each retrieval channel as a separate run of the job (`run_for` maps a channel to its run number), and asks
/// the item owners to combine the channels' model parts. Returns the last channel's model, whose session is still open.
async fn train_channels(
    job: &mut JobContext<'_>,
    run_for: fn(TrainedChannel) -> u8,
    saved: &mut Option<SavedCheckpoint>,
) -> Result<TrainedModel, TrainError> {
    let [earlier_channels @ .., last_channel] = TrainedChannel::ALL;
    for channel in earlier_channels {
        train_channel(job, run_for(channel), saved).await?;
    }
    let trained = train_channel(job, run_for(last_channel), saved).await?;

    let key = trained.input.key;
    job.exchange(&job.plan.assignment.user_nodes(), &HybridRequest::CountDailyLikes.to_request(key)).await?;
    job.exchange(&job.plan.assignment.item_nodes(), &HybridRequest::AssembleParts.to_request(key)).await?;
    Ok(trained)
}

/// Trains one channel, resuming from `saved` if that belongs to this run. The owners retain its parts in memory.
async fn train_channel(
    job: &mut JobContext<'_>,
    run: u8,
    saved: &mut Option<SavedCheckpoint>,
) -> Result<TrainedModel, TrainError> {
    let checkpoint = saved.take_if(|saved| saved.run() == run);
    let trained = job.train(run, checkpoint).await?;
    job.publish(TrainRequest::Publish(trained.input.key)).await?;
    Ok(trained)
}

/// Asks the chief worker to build the model's global part (vocabulary, priors and Gramian).
async fn build_global_part(
    job: &mut JobContext<'_>,
    trained: &TrainedModel,
    scoring: HybridScorer,
) -> Result<(), TrainError> {
    for request in [HybridRequest::CountContextUsers, HybridRequest::ShareContextLikes] {
        job.exchange(&job.plan.assignment.user_nodes(), &request.to_request(trained.input.key)).await?;
    }
    let request =
        HybridRequest::BuildGlobalPart { factors: job.build_global_part(trained).await?, scoring: Box::new(scoring) };
    job.exchange(&[chief_worker(&job.plan.assignment)], &request.to_request(trained.input.key)).await
}

/// Fits the ranker and evaluates the version. The ranker and the metrics are stored in the job's evaluation results.
async fn fit_and_evaluate(job: &mut JobContext<'_>, trained: &TrainedModel) -> Result<(), TrainError> {
    let key = trained.input.key;
    let user_nodes = job.plan.assignment.user_nodes();
    let chief = chief_worker(&job.plan.assignment);
    build_global_part(job, trained, HybridScorer::default()).await?;
    job.exchange(&user_nodes, &HybridRequest::Replay { items: trained.input.item_counts.clone() }.to_request(key))
        .await?;
    job.report_progress(TrainingPhase::FitRanker, trained.trainer.epochs(), None);
    let response = job.broadcast_and_decode(&[chief], &HybridRequest::FitRanker.to_request(key)).await?.pop();
    let (_, FittedRanker { scoring, cross_fitted, metrics }) = response.ok_or_else(|| unexpected_response(chief))?;
    job.exchange(&user_nodes, &HybridRequest::SetRankers(Box::new(cross_fitted)).to_request(key)).await?;
    job.evaluate(trained).await?;
    job.evaluation_results.metrics.extend(metrics);
    job.evaluation_results.learned_parameters = wire::encode(&scoring);
    Ok(())
}
