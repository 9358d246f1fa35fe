//! The job: a version without what is held out, a ranker from replaying that, then the version of everything.

use super::MODEL_COUNT;
use super::features::HybridScorer;
use super::ranker_training::FittedRanker;
use super::worker::{HybridBlob, HybridRequest, chief_worker};
use docent_train::driver::{JobContext, SavedCheckpoint, TrainedModel, unexpected_response};
use docent_train::message::AlgorithmMessage;
use docent_train::plan::TrainingPhase;
use docent_train::{JobResult, TrainError, TrainRequest, wire};

pub(super) async fn run_hybrid_job(job: &mut JobContext<'_>) -> Result<JobResult, TrainError> {
    let retrain = job.plan.settings.evaluation.as_ref().map(|evaluate| evaluate.retrain);
    let retrain = retrain.ok_or_else(|| TrainError::Invalid("a hybrid needs something held out".into()))?;
    let (mut saved, mut measured) = (job.find_latest_checkpoint().await, None);
    match saved
        .as_ref()
        .map(SavedCheckpoint::evaluation_results)
        .filter(|findings| !findings.learned_parameters.is_empty())
    {
        Some(findings) => job.evaluation_results.clone_from(findings),
        None => {
            let trained = train_models(job, 0, &mut saved).await?;
            fit_and_evaluate(job, &trained).await?;
            measured = Some(trained).filter(|_| !retrain);
        }
    }
    let trained = match measured {
        Some(trained) => trained,
        None => train_models(job, MODEL_COUNT, &mut saved).await?,
    };
    let (key, scoring) = (trained.input.key, crate::part::decode_exact(&job.evaluation_results.learned_parameters)?);
    build_global_part(job, &trained, scoring).await?;
    let global = job.fetch_blob(chief_worker(&job.plan.assignment), key, HybridBlob::Global.into()).await?;
    let parts = job.publish(HybridRequest::Publish.to_request(key)).await?;
    Ok(job.finish(parts, global.into(), trained))
}

/// Trains the models in the runs from `first` on, and has owners put their parts together. Returns the last.
async fn train_models(
    job: &mut JobContext<'_>,
    first: u8,
    saved: &mut Option<SavedCheckpoint>,
) -> Result<TrainedModel, TrainError> {
    let mut run = first;
    loop {
        let trained = job.train(run, saved.take_if(|saved| saved.run() == run)).await?;
        job.publish(TrainRequest::Publish(trained.input.key)).await?;
        run += 1;
        if run == first + MODEL_COUNT {
            job.exchange(
                &job.plan.assignment.user_nodes(),
                &HybridRequest::CountDailyLikes.to_request(trained.input.key),
            )
            .await?;
            job.exchange(
                &job.plan.assignment.item_nodes(),
                &HybridRequest::AssembleParts.to_request(trained.input.key),
            )
            .await?;
            return Ok(trained);
        }
    }
}

/// Has the lead make the global part.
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

/// Learns the ranker and measures the version; both go to the job's findings.
async fn fit_and_evaluate(job: &mut JobContext<'_>, trained: &TrainedModel) -> Result<(), TrainError> {
    let (key, hosts, lead) = (trained.input.key, job.plan.assignment.user_nodes(), chief_worker(&job.plan.assignment));
    build_global_part(job, trained, HybridScorer::default()).await?;
    job.exchange(&hosts, &HybridRequest::Replay { items: trained.input.item_counts.clone() }.to_request(key)).await?;
    job.report_progress(TrainingPhase::Weigh, trained.trainer.epochs(), None);
    let answer = job.broadcast_and_decode(&[lead], &HybridRequest::FitRanker.to_request(key)).await?.pop();
    let (_, FittedRanker { scoring, cross_fitted: crosswise, metrics: figures }) =
        answer.ok_or_else(|| unexpected_response(lead))?;
    job.exchange(&hosts, &HybridRequest::SetRankers(Box::new(crosswise)).to_request(key)).await?;
    job.evaluate(trained).await?;
    job.evaluation_results.metrics.extend(figures);
    job.evaluation_results.learned_parameters = wire::encode(&scoring);
    Ok(())
}
