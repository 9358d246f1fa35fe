//! The driver's side of a composite model. It trains a version on the holdout split, fits the ranker by replaying the
//! holdout against that version, and then refits the channels on all data. The vectors and the sequence model
//! continue from the evaluated ones.
//!
//! An incremental job instead trains each channel once, continuing from its parent version, and keeps that ranker.
//!
//! Without likes the trained channels are empty, the ranker keeps its default weights, and content decides alone.

use super::buyer_sample::OrderSampleReport;
use super::message::{CompositeBlob, CompositeRequest, SimilarityReport, StatisticsReport, chief_worker};
use super::reused_choices::{ReusedChoices, new_selection};
use super::statistics::VOCABULARY_ITEMS_METRIC;
use crate::channels::Channel;
use crate::channels::repeats::RepeatsChannel;
use crate::channels::sequence::{SequenceBudget, SequenceChannel};
use crate::channels::vectors::VectorChannel;
use crate::composite::CompositePreset;
use crate::composite::similarity::fitted::SIMILARITY_SECTION;
use crate::part::{ChannelSections, decode_exact};
use crate::ranker::{FittedRanker, ModelRanker};
use bytes::Bytes;
use docent_train::algorithm::TrainableAlgorithm;
use docent_train::driver::{
    JobContext, PhaseProgressRange, SavedCheckpoint, ShuffledInput, TrainedModel, unexpected_response,
};
use docent_train::message::{AlgorithmMessage, SessionKey};
use docent_train::plan::TrainingPhase;
use docent_train::{JobResult, TrainError, TrainRequest, wire};
use docent_types::quality::STANDALONE_SUFFIX;
use docent_types::quality::sequence::{self, SequenceStatus};

/// The cutoff of the NDCG that is reported for each channel alone.
const STANDALONE_CUTOFF: u16 = 20;

/// Trains, fits, evaluates and publishes a composite model.
pub(in crate::composite) async fn run_job(
    preset: &CompositePreset,
    job: &mut JobContext<'_>,
) -> Result<JobResult, TrainError> {
    let Some(evaluation) = &job.plan.settings.evaluation else {
        return Err(TrainError::Invalid(format!("a {} needs held-out data; set holdout above 0", preset.name)));
    };
    let should_retrain = evaluation.retrain;
    let channel_count = preset.model_count();
    let mut saved = job.find_latest_checkpoint().await;
    if job.plan.settings.is_incremental() {
        let trained = train_channels(preset, job, 0, None, &mut saved).await?;
        return finish_incremental_job(job, trained).await;
    }
    let keeps_examples = job.plan.settings.algorithm.keeps_examples();
    if keeps_examples {
        // A checkpoint does not hold the examples, so this attempt must not skip the replay.
        saved = saved.filter(|saved| saved.evaluation_results().learned_parameters.is_empty());
    }
    let mut evaluated = None;
    let mut evaluated_sequence: Option<Bytes> = None;
    if let Some(results) = saved.as_ref().map(SavedCheckpoint::evaluation_results)
        && !results.learned_parameters.is_empty()
    {
        // An earlier attempt has already fitted the ranker.
        job.evaluation_results.clone_from(results);
        // The models from which the refit continues were only in the memory of that attempt.
        for run in 0..channel_count {
            if preset.is_sequence_run(run) {
                if job.evaluation_results.choices.sequence_model == Some(SequenceStatus::Kept) {
                    let trained = train_channel(job, run, &mut saved).await?;
                    evaluated_sequence = Some(job.build_global_part(&trained).await?.into());
                }
            } else if preset.refits_by_continuing(run, &job.plan.settings.algorithm) {
                train_channel(job, run, &mut saved).await?;
            }
        }
    } else {
        let mut trained = train_channels(preset, job, 0, None, &mut saved).await?;
        if trained.last.input.counts.items == 0 {
            if keeps_examples {
                return Err(TrainError::Invalid("there are no examples without likes; import events first".into()));
            }
            if job.plan.imports.ranker.is_some() {
                return Err(TrainError::Invalid(
                    "an imported ranker needs likes to rank by; import events first".into(),
                ));
            }
            job.evaluation_results.learned_parameters = wire::encode(&ModelRanker::Learned(Box::default()));
        } else {
            fit_and_evaluate(job, &mut trained, should_retrain).await?;
        }
        evaluated_sequence = trained.sections.get(SequenceChannel.name()).cloned();
        evaluated = Some(trained);
    }

    let trained = match evaluated {
        Some(trained) if !should_retrain => trained,
        _ => {
            let mut refitted = train_channels(preset, job, channel_count, evaluated_sequence, &mut saved).await?;
            // In a small shop, nearly all visits that follow a purchase were held out until now.
            if job.evaluation_results.choices.orders.sampled_orders > 0 {
                let findings = read_orders(job, refitted.last.input.key).await?;
                set_one_time_kinds(job, &mut refitted, &findings);
            }
            refitted
        }
    };
    job.report_progress(TrainingPhase::Publish, trained.last.trainer.epochs(), None);
    let ranker = decode_exact(&job.evaluation_results.learned_parameters)?;
    let StatisticsReport(metrics) = build_global_part(job, &trained, Some(ranker)).await?;
    if metrics.get(VOCABULARY_ITEMS_METRIC) == Some(&0.0) {
        return Err(TrainError::no_training_data());
    }
    job.evaluation_results.metrics.extend(metrics);
    publish(job, trained.last).await
}

/// Combines the updated channels with the parent's ranker, evaluates the version on the new likes that were held out,
/// and publishes it.
async fn finish_incremental_job(job: &mut JobContext<'_>, channels: TrainedChannels) -> Result<JobResult, TrainError> {
    let TrainedChannels { last: trained, mut sections } = channels;
    let key = trained.input.key;
    let assignment = &job.plan.assignment;
    job.report_progress(TrainingPhase::Evaluate, trained.trainer.epochs(), None);
    job.exchange(&assignment.item_nodes(), &CompositeRequest::ListPositives.to_request(key)).await?;
    sections.insert(VectorChannel.name(), job.build_global_part(&trained).await?.into());
    let StatisticsReport(metrics) = call_chief(job, key, CompositeRequest::UpdateGlobalPart { sections }).await?;
    job.evaluation_results.metrics.extend(metrics);

    let findings = read_orders(job, key).await?;
    record_findings(job, findings);
    if trained.input.counts.held_out > 0 && trained.input.counts.items > 0 {
        let load = CompositeRequest::LoadVersion { item_counts: trained.input.item_counts.clone(), keeps_parts: true };
        job.exchange(&assignment.nodes(), &load.to_request(key)).await?;
        job.exchange(&assignment.user_nodes(), &CompositeRequest::UseParentRanker.to_request(key)).await?;
        job.evaluate(&trained).await?;
    }
    job.report_progress(TrainingPhase::Publish, trained.trainer.epochs(), None);
    publish(job, trained).await
}

/// Looks for ancillary items, so that the evaluation leaves them out as serving will, and for the purchases that
/// end a search.
async fn read_orders(job: &mut JobContext<'_>, key: SessionKey) -> Result<OrderSampleReport, TrainError> {
    job.exchange(&job.plan.assignment.user_nodes(), &CompositeRequest::SampleOrders.to_request(key)).await?;
    call_chief(job, key, CompositeRequest::FindAncillaryItems).await
}

fn record_findings(job: &mut JobContext<'_>, findings: OrderSampleReport) {
    let choices = &mut job.evaluation_results.choices;
    choices.goal = findings.goal;
    choices.orders = findings.orders;
}

/// Stores the kinds whose search ends with a purchase in the section of the repeats channel, and reports their number.
fn set_one_time_kinds(job: &mut JobContext<'_>, channels: &mut TrainedChannels, findings: &OrderSampleReport) {
    job.evaluation_results.choices.ended_search_kinds = findings.one_time_kinds.len() as u64;
    if !findings.one_time_kinds.is_empty() {
        channels.sections.insert(RepeatsChannel.name(), wire::encode(&findings.one_time_kinds).into());
    }
}

/// Fetches the global part from the chief worker, and has the owners store their parts.
async fn publish(job: &mut JobContext<'_>, trained: TrainedModel) -> Result<JobResult, TrainError> {
    let key = trained.input.key;
    let global = job.fetch_blob(chief_worker(&job.plan.assignment), key, CompositeBlob::Global.into()).await?;
    let parts = job.publish(CompositeRequest::Publish.to_request(key)).await?;
    Ok(job.finish(parts, global.into(), trained))
}

/// The channels of one version, whose parts the owners have combined.
struct TrainedChannels {
    /// The last channel's model, whose session is still open.
    last: TrainedModel,
    /// The global sections of the earlier channels that have one. That of a dropped sequence model is empty.
    sections: ChannelSections,
}

/// Trains each channel as a separate run, starting with `first_run`, and asks the owners to combine the channels'
/// parts. In a refit, `evaluated_sequence` is the global section of the evaluated sequence model.
async fn train_channels(
    preset: &CompositePreset,
    job: &mut JobContext<'_>,
    first_run: u8,
    evaluated_sequence: Option<Bytes>,
    saved: &mut Option<SavedCheckpoint>,
) -> Result<TrainedChannels, TrainError> {
    let mut last: Option<TrainedModel> = None;
    let mut sections = ChannelSections::default();
    for run in first_run..first_run + preset.model_count() {
        let trained = match &last {
            Some(previous) if preset.is_sequence_run(run) => {
                train_sequence(job, run, &previous.input, evaluated_sequence.clone(), saved).await?
            }
            _ => Some(train_channel(job, run, saved).await?),
        };
        let Some(trained) = trained else { continue };
        if preset.trainer_for_run(run).has_global_section() {
            sections.insert(preset.channel_for_run(run).name(), job.build_global_part(&trained).await?.into());
        }
        last = Some(trained);
    }
    let trained = last.ok_or_else(|| TrainError::Internal("the preset has no trained channel".into()))?;

    let key = trained.input.key;
    for request in [CompositeRequest::CountLikes, CompositeRequest::ShareContextLikes] {
        job.exchange(&job.plan.assignment.user_nodes(), &request.to_request(key)).await?;
    }
    job.exchange(&job.plan.assignment.item_nodes(), &CompositeRequest::AssembleParts.to_request(key)).await?;
    Ok(TrainedChannels { last: trained, sections })
}

/// Trains the sequence channel, or returns `None` if the version gets no sequence model. A refit continues from the
/// `evaluated` global section, and an incremental job from that of its parent. `previous` is the input of the run
/// before, whose session is still open.
async fn train_sequence(
    job: &mut JobContext<'_>,
    run: u8,
    previous: &ShuffledInput,
    evaluated: Option<Bytes>,
    saved: &mut Option<SavedCheckpoint>,
) -> Result<Option<TrainedModel>, TrainError> {
    let earlier_global = if job.plan.settings.is_incremental() {
        let chief = chief_worker(&job.plan.assignment);
        job.fetch_blob(chief, previous.key, CompositeBlob::ParentSequenceGlobal.into()).await?
    } else if !job.is_evaluation_run(run) {
        evaluated.unwrap_or_default()
    } else if should_train_sequence(job, previous).await? {
        return train_channel(job, run, saved).await.map(Some);
    } else {
        return Ok(None);
    };
    if earlier_global.is_empty() {
        return Ok(None);
    }
    if previous.counts.items == 0 {
        // This kind of error is retried, and the job's last attempt is a full run.
        let reason = "the sequence model cannot be updated, because no likes remain";
        return Err(TrainError::Input(reason.into()));
    }
    let trainer = SequenceChannel::driver_trainer_from(&job.open_session_request(run), &earlier_global)?;
    let checkpoint = saved.take_if(|saved| saved.run() == run);
    let trained = job.train_with(trainer, run, checkpoint).await?;
    job.publish(TrainRequest::Publish(trained.input.key)).await?;
    Ok(Some(trained))
}

/// Decides whether a full job trains a sequence model, and records why.
async fn should_train_sequence(job: &mut JobContext<'_>, open_session: &ShuffledInput) -> Result<bool, TrainError> {
    if reused_choices(job, open_session).is_some_and(ReusedChoices::drops_sequence_model) {
        job.evaluation_results.choices.sequence_model = Some(SequenceStatus::Dropped);
        return Ok(false);
    }
    let request = CompositeRequest::CountSequenceEvents.to_request(open_session.key);
    let [ordered_events] = job.broadcast_and_sum(&job.plan.assignment.user_nodes(), &request).await?[..] else {
        return Err(TrainError::Internal("the event counts have an unexpected length".into()));
    };
    let status = SequenceBudget::read(&job.plan.settings.algorithm)?.status(ordered_events as u64);
    job.evaluation_results.choices.sequence_model = Some(status);
    job.evaluation_results.metrics.insert(sequence::ORDERED_EVENTS.to_owned(), ordered_events);
    Ok(status == SequenceStatus::Kept)
}

/// Returns the live version's choices that hold for the `input` of an evaluation run.
fn reused_choices(job: &JobContext<'_>, input: &ShuffledInput) -> Option<ReusedChoices> {
    ReusedChoices::new(job.plan.live_choices.as_ref()?, &input.counts)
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
    channels: &TrainedChannels,
    ranker: Option<ModelRanker>,
) -> Result<StatisticsReport, TrainError> {
    let trained = &channels.last;
    let mut sections = channels.sections.clone();
    sections.insert(VectorChannel.name(), job.build_global_part(trained).await?.into());
    sections.insert(SIMILARITY_SECTION, wire::encode(&job.evaluation_results.choices.similarity_weights).into());
    let request = CompositeRequest::BuildGlobalPart { sections, ranker, item_count: trained.input.counts.items };
    call_chief(job, trained.input.key, request).await
}

async fn call_chief<M: AlgorithmMessage>(
    job: &JobContext<'_>,
    key: SessionKey,
    request: CompositeRequest,
) -> Result<M, TrainError> {
    call_worker(job, chief_worker(&job.plan.assignment), key, request).await
}

async fn call_worker<M: AlgorithmMessage>(
    job: &JobContext<'_>,
    node: u64,
    key: SessionKey,
    request: CompositeRequest,
) -> Result<M, TrainError> {
    let response = job.broadcast_and_decode(&[node], &request.to_request(key)).await?.pop();
    response.map(|(_, message)| message).ok_or_else(|| unexpected_response(node))
}

/// Fits the ranker and evaluates the version. The ranker and the metrics are stored in the job's evaluation results.
/// The sequence model is dropped if the ranker does not use it.
async fn fit_and_evaluate(
    job: &mut JobContext<'_>,
    channels: &mut TrainedChannels,
    will_retrain: bool,
) -> Result<(), TrainError> {
    let trained = &channels.last;
    let key = trained.input.key;
    let item_counts = trained.input.item_counts.clone();
    let user_nodes = job.plan.assignment.user_nodes();
    // The following steps take long, so their start is reported as well as their end.
    job.report_progress(TrainingPhase::FitRanker, trained.trainer.epochs(), None);
    let findings = read_orders(job, key).await?;
    set_one_time_kinds(job, channels, &findings);
    record_findings(job, findings);
    let trained = &channels.last;
    build_global_part(job, channels, None).await?;
    job.report_step_share(TrainingPhase::FitRanker, 0.1, None);
    let load = CompositeRequest::LoadVersion { item_counts: item_counts.clone(), keeps_parts: !will_retrain };
    job.exchange(&job.plan.assignment.nodes().into_iter().collect::<Vec<_>>(), &load.to_request(key)).await?;
    let span = PhaseProgressRange { phase: TrainingPhase::FitRanker, shares: 0.25..0.8 };
    let reused = reused_choices(job, &trained.input);
    let replay = CompositeRequest::Replay { item_counts, reuses_choices: reused.is_some() };
    job.exchange_with_progress(&user_nodes, &replay.to_request(key), span).await?;
    let ranker_worker = job.plan.assignment.ranker_worker();
    let fitted: FittedRanker = call_worker(job, ranker_worker, key, CompositeRequest::FitRanker(reused)).await?;
    job.report_step_share(TrainingPhase::FitRanker, 1.0, None);

    job.report_progress(TrainingPhase::Evaluate, trained.trainer.epochs(), None);
    // This reads the replay's samples, which the workers drop when they get the rankers.
    let SimilarityReport { metrics, weights } = call_chief(job, key, CompositeRequest::EvaluateSimilarItems).await?;
    job.evaluation_results.choices.similarity_weights = weights;
    job.evaluation_results.metrics.extend(metrics);
    job.exchange(&user_nodes, &CompositeRequest::SetRankers(fitted.cross_fitted).to_request(key)).await?;
    // The evaluation reads the position bias from these metrics.
    job.evaluation_results.metrics.extend(fitted.metrics);
    job.evaluation_results.choices.ratings = fitted.ratings;
    job.evaluation_results.choices.popularity_half_life_hours = fitted.popularity_half_life_hours;
    job.evaluation_results.choices.selection = fitted.selected_trees.and_then(|trees| match reused {
        Some(reused) => Some(reused.selection),
        None => new_selection(trees, &trained.input.counts),
    });
    job.evaluate(trained).await?;
    if channels.sections.get(SequenceChannel.name()).is_some() && !fitted.ranker.uses_sequence_model() {
        channels.sections.insert(SequenceChannel.name(), Bytes::new());
        job.evaluation_results.choices.sequence_model = Some(SequenceStatus::Dropped);
        job.exchange(&job.plan.assignment.item_nodes(), &CompositeRequest::DropSequenceParts.to_request(key)).await?;
    }
    if job.plan.settings.algorithm.keeps_examples() {
        let has_sequence_model = channels.sections.get(SequenceChannel.name()).is_some_and(|bytes| !bytes.is_empty());
        job.exchange(&user_nodes, &CompositeRequest::KeepExamples { has_sequence_model }.to_request(key)).await?;
    }

    let results = &mut job.evaluation_results;
    if let Some(report) = results.reports.iter().find(|report| report.cutoff == STANDALONE_CUTOFF) {
        for (name, gain) in fitted.standalone_gains {
            results.metrics.insert(format!("{name}{STANDALONE_SUFFIX}"), report.means.ndcg + gain);
        }
    }
    results.learned_parameters = wire::encode(&fitted.ranker);
    Ok(())
}
