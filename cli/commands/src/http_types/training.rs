//! Conversions of training jobs, model versions, schedules and studies.

use super::fields::{convert_all, narrow, non_empty, non_zero, parse_variant};
use crate::error::{CliError, Result};
use crate::model_summary;
use docent_api::comparisons::{CandidateList, ComparedUser, Comparison, ComparisonFigure, ComparisonReport};
use docent_api::jobs::{Job, JobProgress};
use docent_api::model_uploads::ModelImport;
use docent_api::models::{ListQuality, Model, ModelChoices, ModelPart, ModelQuality};
use docent_api::schedules::Schedule;
use docent_api::studies::{SearchRangeSpec, Study, Trial};
use docent_proto::convert::metadata::settings_from_proto;
use docent_proto::v1;
use docent_types::comparison::CandidateInput;
use docent_types::job_choices::JobChoices;
use jiff::SignedDuration;

/// Converts a training job. Its progress history is omitted, because the console presents it.
pub fn job(job: &v1::Job) -> Result<Job> {
    Ok(Job {
        id: job.id,
        state: parse_variant(&job.state)?,
        settings: settings_from_proto(job.settings.as_ref()),
        attempt: job.attempt,
        driver: non_zero(job.driver),
        progress: job.progress.clone().map(job_progress),
        waiting_reason: non_empty(&job.waiting_reason),
        full_run_reason: non_empty(&job.full_run_reason),
        error: non_empty(&job.error),
        version: non_zero(job.version),
        comparison: job.comparison.as_ref().map(comparison).transpose()?,
        created_ms: job.created_ms,
        schema_revision: job.schema_revision,
        imported_vectors: job.imported_vectors.clone().map(model_import),
        imported_ranker: job.imported_ranker.clone().map(model_import),
        progress_history: Vec::new(),
    })
}

fn comparison(comparison: &v1::Comparison) -> Result<Comparison> {
    let candidates = comparison.candidates.iter().cloned().map(CandidateInput::from);
    Ok(Comparison {
        candidates: candidates.map(Into::into).collect(),
        current: comparison.current,
        report: comparison.report.as_ref().map(comparison_report).transpose()?,
    })
}

fn comparison_report(report: &v1::ComparisonReport) -> Result<ComparisonReport> {
    let verdicts = report.verdicts.iter().map(|(name, verdict)| Ok((name.clone(), parse_variant(verdict)?)));
    Ok(ComparisonReport {
        summary: report.summary.clone(),
        winner: report.winner.clone(),
        verdicts: verdicts.collect::<Result<_>>()?,
        cut_ms: report.cut_ms,
        figures: convert_all(&report.figures, comparison_figure)?,
        warnings: report.warnings.clone(),
    })
}

fn comparison_figure(figure: &v1::ComparisonFigure) -> Result<ComparisonFigure> {
    Ok(ComparisonFigure {
        list: parse_variant(&figure.list)?,
        likes: parse_variant(&figure.likes)?,
        candidate: figure.candidate.clone(),
        users: figure.users,
        ndcg: figure.ndcg,
        difference: figure.difference,
        margin: figure.margin,
    })
}

/// Converts one user of a comparison.
pub fn compared_user(user: v1::ComparedUser) -> ComparedUser {
    let lists = user.lists.into_iter().map(|v1::CandidateList { item_ids, ndcg }| CandidateList { item_ids, ndcg });
    ComparedUser { user_id: user.user_id, change: user.change, liked: user.liked, lists: lists.collect() }
}

fn job_progress(progress: v1::JobProgress) -> JobProgress {
    let v1::JobProgress { phase, step, steps, activity, share, remaining_seconds, epoch, epochs, loss, seconds, bytes } =
        progress;
    JobProgress { phase, step, steps, activity, share, remaining_seconds, epoch, epochs, loss, seconds, bytes }
}

/// Converts a model version.
pub fn model(model: &v1::Model) -> Result<Model> {
    let Some(global) = &model.global else {
        return Err(CliError::failed(format!("the cluster sent version {} without its global part", model.version)));
    };
    Ok(Model {
        version: model.version,
        state: parse_variant(&model.state)?,
        is_rollback_target: model.is_rollback_target,
        job: model.job,
        settings: settings_from_proto(model.settings.as_ref()),
        quality: ModelQuality::from_metrics(&model.metrics, model_summary::is_incremental(model)),
        lists: ListQuality::from_metrics(&model.metrics, model_summary::is_incremental(model)),
        choices: ModelChoices::new(&JobChoices::from_metrics(&model.metrics), model.goal_event_types.clone()),
        metrics: model.metrics.clone(),
        created_ms: model.created_ms,
        parts: convert_all(&model.parts, model_part)?,
        global: model_part(global)?,
        parent: non_zero(model.parent),
        held_back: non_empty(&model.held_back),
        comparison: non_empty(&model.comparison),
        error: non_empty(&model.error),
        imported_vectors: model.imported_vectors.clone().map(model_import),
        imported_ranker: model.imported_ranker.clone().map(model_import),
    })
}

fn model_import(import: v1::ModelImport) -> ModelImport {
    let v1::ModelImport { id, dim, rows, source, trained_until_ms, uploaded_ms } = import;
    ModelImport { id, dim, rows, source, trained_until_ms, uploaded_ms }
}

fn model_part(part: &v1::ModelPart) -> Result<ModelPart> {
    Ok(ModelPart {
        keyspace: parse_variant(&part.keyspace)?,
        slot_first: narrow(part.slot_first)?,
        slot_end: narrow(part.slot_end)?,
        hash: part.hash.clone(),
        bytes: part.bytes,
    })
}

/// Converts a training schedule.
pub fn schedule(schedule: &v1::Schedule) -> Schedule {
    let every_ms = schedule.every_ms.and_then(|ms| i64::try_from(ms).ok());
    Schedule {
        name: schedule.name.clone(),
        settings: settings_from_proto(schedule.settings.as_ref()),
        every: every_ms.map(|ms| format!("{:#}", SignedDuration::from_millis(ms))),
        after_events: schedule.after_events,
        runs: schedule.runs,
        last_job: non_zero(schedule.last_job),
        since_ms: schedule.since_ms,
    }
}

/// Converts a hyperparameter study.
pub fn study(study: &v1::Study) -> Study {
    Study {
        name: study.name.clone(),
        settings: settings_from_proto(study.settings.as_ref()),
        space: study.space.iter().map(|dimension| (dimension.setting.clone(), search_range(dimension))).collect(),
        trials: study.trials,
        metric: study.metric.clone(),
        trial_results: study.trial_results.iter().map(trial).collect(),
        best_job: non_zero(study.best_job),
        is_finished: study.is_finished,
        created_ms: study.created_ms,
    }
}

fn search_range(dimension: &v1::Dimension) -> SearchRangeSpec {
    if dimension.one_of.is_empty() {
        SearchRangeSpec { low: Some(dimension.low), high: Some(dimension.high), log: Some(dimension.log), one_of: None }
    } else {
        SearchRangeSpec { one_of: Some(dimension.one_of.clone()), ..SearchRangeSpec::default() }
    }
}

fn trial(trial: &v1::Trial) -> Trial {
    Trial { job: trial.job, values: trial.values.clone(), score: trial.score, is_finished: trial.is_finished }
}
