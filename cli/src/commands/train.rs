//! `docent train`, `jobs`, `cancel`.

use crate::cli::GlobalFlags;
use crate::client::{self, CallRetryPolicy, ClusterClient, GrpcClient};
use crate::commands::models;
use crate::commands::training_flags::JobArgs;
use crate::error::{CliError, Result};
use crate::json;
use crate::output::{self, ProgressReporter};
use docent_proto::v1;
use docent_types::{Error, ErrorKind};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The polling interval while waiting for a job.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Time limit for retrying an unresponsive cluster; long enough to outlast elections and restarts.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Flags of `docent train`.
#[derive(Debug, Default, clap::Args)]
pub struct TrainArgs {
    #[command(flatten)]
    job: JobArgs,
    /// Show progress and wait until the version is live (or staged, with --no-activate)
    #[arg(long)]
    wait: bool,
    /// Activate the version even if it is worse than the live one
    #[arg(long, requires = "wait", conflicts_with = "no_activate")]
    force: bool,
}

/// Flags of `docent cancel`.
#[derive(Debug, clap::Args)]
pub struct CancelArgs {
    /// The job's number, from `docent jobs`
    job: u64,
}

/// Starts a job; waits for its version where asked to.
pub async fn run_train(shared: &GlobalFlags, args: &TrainArgs) -> Result<()> {
    let cluster = shared.cluster_client()?;
    let no_activate = !args.job.should_activate();
    let job = start_job(&cluster, args.job.settings()).await?;
    if !args.wait {
        match shared.is_json() {
            true => output::print_json(&json::write::job(&job)),
            false => output::print_line(format!("job {} is {}; follow it with `docent jobs`", job.id, job.state)),
        }
        return Ok(());
    }
    let (job, mut model) = wait_for_model(&cluster, job.id, !no_activate).await?;
    if !no_activate && !model.held_back.is_empty() {
        let version = model.version;
        if !args.force {
            return Err(CliError::failed(format!(
                "version {version} is {} and not live: {}; `docent models activate {version} --force` makes it live anyway",
                model.state, model.held_back
            )));
        }
        models::activate_model(&cluster, version, true).await.map_err(client::to_cli_error)?;
        model = v1::Model { state: "live".to_owned(), held_back: String::new(), ..model };
    }
    match shared.is_json() {
        true => output::print_json(
            &serde_json::json!({ "job": json::write::job(&job), "model": json::write::model(&model) }),
        ),
        false => output::print_line(format_summary(&job, &model)),
    }
    Ok(())
}

/// Starts a training job.
pub async fn start_job(cluster: &ClusterClient, settings: v1::TrainSettings) -> Result<v1::Job> {
    let request = v1::StartTrainingRequest { settings: Some(settings) };
    let call = |mut client: GrpcClient| {
        let request = request.clone();
        async move { client.start_training(request).await }
    };
    cluster.call(CallRetryPolicy::Never, call).await.map_err(client::to_cli_error)
}

/// The message shown for a version without metrics.
pub const NOT_EVALUATED_MESSAGE: &str =
    "not measured: nothing was held out (--holdout 0, or no user has enough positives: a share of 0.1 needs five)";

/// Summarizes a finished job and its model in a few lines.
pub fn format_summary(job: &v1::Job, model: &v1::Model) -> String {
    let progress = job.progress.clone().unwrap_or_default();
    let metrics = format_main_metrics(model);
    let trained = format!("trained in {:.1} s, {} exchanged", progress.seconds, output::format_bytes(progress.bytes));
    let metrics = if metrics.is_empty() { NOT_EVALUATED_MESSAGE.to_owned() } else { metrics.join("  ") };
    let compared = if model.comparison.is_empty() { String::new() } else { format!("\n{}", model.comparison) };
    format!("version {} is {}: {trained}\n{metrics}{compared}", model.version, model.state)
}

/// Recall and NDCG at each cut-off with their 95 % intervals, for people; `docent evaluate` shows the rest.
pub fn format_main_metrics(model: &v1::Model) -> Vec<String> {
    let is_shown = |name: &str| ["recall@", "ndcg@"].iter().any(|start| name.starts_with(start)) && !name.contains('.');
    let shown = model.metrics.iter().filter(|(name, _)| is_shown(name));
    shown.map(|(name, value)| format!("{name} {value:.4}{}", format_confidence_interval(model, name))).collect()
}

/// The 95 % interval of a figure in brackets, where it has one.
pub fn format_confidence_interval(model: &v1::Model, name: &str) -> String {
    let end = |suffix: &str| model.metrics.get(&format!("{name}.{suffix}"));
    end("low").zip(end("high")).map(|(low, high)| format!(" ({low:.4} to {high:.4})")).unwrap_or_default()
}

/// Follows a job until its version is live (`to_live`) or staged. One that is held back stays staged.
pub async fn wait_for_model(cluster: &ClusterClient, id: u64, to_live: bool) -> Result<(v1::Job, v1::Model)> {
    let job = wait_for_job(cluster, id).await?;
    let mut progress = ProgressReporter::new("staging", 0);
    let mut heard = Instant::now();
    loop {
        match fetch_models(cluster).await {
            Ok(models) => {
                heard = Instant::now();
                let model = models.into_iter().find(|model| model.version == job.version);
                let state = model.as_ref().map_or("unknown", |model| model.state.as_str()).to_owned();
                match (state.as_str(), model) {
                    ("live", Some(model)) => return Ok((job, model)),
                    ("staged", Some(model)) if !to_live || !model.held_back.is_empty() => return Ok((job, model)),
                    // Superseded between two looks: it was live.
                    ("retired", Some(model)) => return Ok((job, model)),
                    ("failed", Some(model)) => {
                        return Err(CliError::failed(format!("version {} failed: {}", model.version, model.error)));
                    }
                    _ => progress.update(0, format!("version {} is {state}", job.version)),
                }
            }
            Err(error) => tolerate_transient_error(error, heard)?,
        }
        tokio::time::sleep(POLL_INTERVAL).await; // between polls of another process
    }
}

/// Shows a job's progress until it has succeeded.
async fn wait_for_job(cluster: &ClusterClient, id: u64) -> Result<v1::Job> {
    let mut lines = JobProgressPrinter {
        progress: ProgressReporter::new("training", 0),
        last_printed_step: String::new(),
        waiting_reasons: BTreeSet::new(),
    };
    let mut heard = Instant::now();
    loop {
        match fetch_jobs(cluster).await {
            Ok(jobs) => {
                heard = Instant::now();
                let job = jobs.into_iter().find(|job| job.id == id);
                let job = job.ok_or_else(|| CliError::failed(format!("the cluster does not know job {id}")))?;
                lines.update(&job);
                match job.state.as_str() {
                    "succeeded" => return Ok(job),
                    "failed" => return Err(CliError::failed(format!("job {id} failed: {}", job.error))),
                    "cancelled" => return Err(CliError::failed(format!("job {id} was cancelled"))),
                    _ => {}
                }
            }
            Err(error) => tolerate_transient_error(error, heard)?,
        }
        tokio::time::sleep(POLL_INTERVAL).await; // between polls of another process
    }
}

/// A job goes on while nobody answers, so a waiting command bears with that for a while.
pub fn tolerate_transient_error(error: Error, heard: Instant) -> Result<()> {
    let passes = error.kind.is_retryable() || matches!(error.kind, ErrorKind::DeadlineExceeded | ErrorKind::Unknown);
    match passes && heard.elapsed() < RETRY_TIMEOUT {
        true => Ok(()),
        false => Err(client::to_cli_error(error)),
    }
}

/// A line whenever an epoch or a phase ends; between them the bar moves.
struct JobProgressPrinter {
    progress: ProgressReporter,
    last_printed_step: String,
    /// The reasons for waiting that were printed, without their numbers, so that a changing figure adds no line.
    waiting_reasons: BTreeSet<String>,
}

impl JobProgressPrinter {
    fn update(&mut self, job: &v1::Job) {
        let reason = job.waiting_reason.replace(|character: char| character.is_ascii_digit(), "");
        if !reason.is_empty() && self.waiting_reasons.insert(reason) {
            self.progress.print_note(format!("  job {} is waiting: {}", job.id, job.waiting_reason));
        }
        let Some(p) = &job.progress else {
            self.progress.update(0, format!("job {} is {}", job.id, job.state));
            return;
        };
        let loss = p.loss.map(|loss| format!("  loss {loss:.5}")).unwrap_or_default();
        let epoch = if p.epochs > 0 { format!(" {}/{}", p.epoch, p.epochs) } else { String::new() };
        let attempt = if job.attempt > 1 { format!("  attempt {}", job.attempt) } else { String::new() };
        let step = format!("{}{epoch}{loss}{attempt}", p.phase);
        let line = format!("{step}  {:.1} s  {}", p.seconds, output::format_bytes(p.bytes));
        if self.last_printed_step != step {
            self.progress.print_note(format!("  {line}"));
            self.last_printed_step = step;
        }
        self.progress.update(0, line);
    }
}

pub async fn fetch_jobs(cluster: &ClusterClient) -> Result<Vec<v1::Job>, Error> {
    let call = |mut client: GrpcClient| async move { client.list_jobs(v1::ListJobsRequest {}).await };
    Ok(cluster.call(CallRetryPolicy::Idempotent, call).await?.jobs)
}

/// Every model version.
pub async fn fetch_models(cluster: &ClusterClient) -> Result<Vec<v1::Model>, Error> {
    let call = |mut client: GrpcClient| async move { client.list_models(v1::ListModelsRequest {}).await };
    Ok(cluster.call(CallRetryPolicy::Idempotent, call).await?.models)
}

/// Lists the jobs.
pub async fn run_jobs(shared: &GlobalFlags) -> Result<()> {
    let jobs = fetch_jobs(&shared.cluster_client()?).await.map_err(client::to_cli_error)?;
    if shared.is_json() {
        output::print_json(&serde_json::json!({ "jobs": jobs.iter().map(json::write::job).collect::<Vec<_>>() }));
        return Ok(());
    }
    let rows = jobs.iter().map(|job| {
        let p = job.progress.clone().unwrap_or_default();
        let at = if p.epochs > 0 { format!("{} {}/{}", p.phase, p.epoch, p.epochs) } else { p.phase };
        vec![
            job.id.to_string(),
            job.state.clone(),
            at,
            p.loss.map(|loss| format!("{loss:.5}")).unwrap_or_default(),
            format!("{:.1}", p.seconds),
            output::format_bytes(p.bytes),
            if job.version == 0 { String::new() } else { job.version.to_string() },
            output::format_time(job.created_ms),
            job.error.clone(),
        ]
    });
    let header = ["job", "state", "phase", "loss", "seconds", "bytes", "version", "created", "error"];
    output::print_line(output::build_table(&header, &["job", "loss", "seconds", "version"], rows).to_string());
    for job in jobs.iter().filter(|job| !job.waiting_reason.is_empty()) {
        output::print_line(format!("job {} is waiting: {}", job.id, job.waiting_reason));
    }
    Ok(())
}

/// Cancels a job.
pub async fn run_cancel(shared: &GlobalFlags, args: &CancelArgs) -> Result<()> {
    let job = args.job;
    let call = |mut client: GrpcClient| async move { client.cancel_job(v1::CancelJobRequest { job }).await };
    let job = shared.cluster_client()?.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
    match shared.is_json() {
        true => output::print_json(&json::write::job(&job)),
        false => output::print_line(format!("job {} is {}", job.id, job.state)),
    }
    Ok(())
}
