//! `docent train` and `docent cancel`.

use crate::commands::training_flags::JobArgs;
use crate::commands::{jobs, report};
use crate::error::{CliError, Result, is_transient};
use crate::global_flags::GlobalFlags;
use crate::http_types;
use crate::job_progress::JobProgressPrinter;
use crate::model_summary;
use crate::model_versions;
use crate::output::{self, ProgressReporter};
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::Error;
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

impl TrainArgs {
    pub(crate) fn settings(&self) -> v1::TrainSettings {
        self.job.settings()
    }
}

/// Flags of `docent cancel`.
#[derive(Debug, clap::Args)]
pub struct CancelArgs {
    /// The job's number, from `docent jobs`
    job: u64,
}

/// Starts a training job. With `--wait`, follows it until its model is live or staged.
pub async fn run_train(flags: &GlobalFlags, args: &TrainArgs) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let job = start_job(&cluster, args.settings()).await?;
    follow_job(flags, &cluster, args, job).await
}

/// Prints a job that has just been queued or, with `--wait`, its progress and its model.
pub(crate) async fn follow_job(
    flags: &GlobalFlags,
    cluster: &ClusterClient,
    args: &TrainArgs,
    job: v1::Job,
) -> Result<()> {
    let should_activate = args.job.should_activate();
    if !args.wait {
        if flags.is_json() {
            output::print_json(&http_types::job(&job)?);
        } else {
            output::print_suggestion(format!("job {} is {}; follow it with `docent jobs`", job.id, job.state));
        }
        return Ok(());
    }
    let (job, mut model) = wait_for_model(cluster, job.id, should_activate).await?;
    if should_activate && !model.held_back.is_empty() {
        let version = model.version;
        if !args.force {
            return Err(CliError::failed(format!(
                "version {version} is {} and not live: {}; \
                 `docent models activate {version} --force` makes it live anyway",
                model.state, model.held_back
            )));
        }
        model_versions::activate(cluster, v1::ActivateModelRequest { version, force: true, if_live: None }).await?;
        model = v1::Model { state: "live".to_owned(), held_back: String::new(), ..model };
    }
    if flags.is_json() {
        output::print_json(&serde_json::json!({ "job": http_types::job(&job)?, "model": http_types::model(&model)? }));
    } else {
        output::print_line(model_summary::format_summary(&job, &model));
        output::print_note(format!("charts and all metrics: {}", report::job_view_url(cluster, job.id)));
    }
    Ok(())
}

/// Starts a training job.
pub async fn start_job(cluster: &ClusterClient, settings: v1::TrainSettings) -> Result<v1::Job> {
    let request = v1::StartTrainingRequest { settings: Some(settings) };
    Ok(cluster.call_at_most_once(GrpcClient::start_training, request).await?)
}

/// Follows a job until its model is staged or, with `until_live`, live. A model that is held back is returned while it
/// is staged, because it will not become live by itself.
pub async fn wait_for_model(cluster: &ClusterClient, id: u64, until_live: bool) -> Result<(v1::Job, v1::Model)> {
    let job = wait_for_job(cluster, id).await?;
    let mut progress = ProgressReporter::new("staging", 0);
    let mut last_response_at = Instant::now();
    loop {
        match model_versions::fetch_all(cluster).await {
            Ok(models) => {
                last_response_at = Instant::now();
                let model = models.into_iter().find(|model| model.version == job.version);
                match model {
                    Some(model) if model.state == "failed" => {
                        return Err(CliError::failed(format!("version {} failed: {}", model.version, model.error)));
                    }
                    Some(model) if is_wait_over(&model, until_live) => {
                        if model.state == "live" {
                            model_versions::wait_until_nodes_serve(cluster, model.version).await;
                        }
                        return Ok((job, model));
                    }
                    Some(model) => progress.update(0, format!("version {} is {}", job.version, model.state)),
                    None => progress.update(0, format!("version {} is unknown", job.version)),
                }
            }
            Err(error) => tolerate_transient_error(error, last_response_at)?,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns true if a model has reached the state that [`wait_for_model`] waits for.
fn is_wait_over(model: &v1::Model, until_live: bool) -> bool {
    match model.state.as_str() {
        // A retired version was live, and another one replaced it between two polls.
        "live" | "retired" => true,
        "staged" => !until_live || !model.held_back.is_empty(),
        _ => false,
    }
}

/// Shows a job's progress until it has succeeded.
pub(super) async fn wait_for_job(cluster: &ClusterClient, id: u64) -> Result<v1::Job> {
    let mut printer = JobProgressPrinter::new();
    let mut last_response_at = Instant::now();
    loop {
        match jobs::fetch_job(cluster, id).await {
            Ok(job) => {
                last_response_at = Instant::now();
                printer.update(&job);
                match job.state.as_str() {
                    "succeeded" => return Ok(job),
                    "failed" => return Err(CliError::failed(format!("job {id} failed: {}", job.error))),
                    "cancelled" => return Err(CliError::failed(format!("job {id} was cancelled"))),
                    _ => {}
                }
            }
            Err(error) => tolerate_transient_error(error, last_response_at)?,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Ignores a transient error of a polling command, unless the cluster has not responded for a minute.
///
/// A job continues through elections and restarts, so the command that waits for it should too.
pub fn tolerate_transient_error(error: Error, last_response_at: Instant) -> Result<()> {
    if is_transient(&error) && last_response_at.elapsed() < RETRY_TIMEOUT { Ok(()) } else { Err(error.into()) }
}

/// Cancels a job.
pub async fn run_cancel(flags: &GlobalFlags, args: &CancelArgs) -> Result<()> {
    let request = v1::CancelJobRequest { job: args.job };
    let job = flags.cluster_client()?.call_idempotent(GrpcClient::cancel_job, request).await?;
    if flags.is_json() {
        output::print_json(&http_types::job(&job)?);
    } else {
        output::print_line(format!("job {} is {}", job.id, job.state));
    }
    Ok(())
}
