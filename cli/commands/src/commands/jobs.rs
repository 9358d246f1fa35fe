//! `docent jobs list|get`.

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::http_types;
use crate::job_progress;
use crate::output;
use crate::paging::{self, PageFlags};
use docent_api::jobs::ListJobsResponse;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::Error;

/// Subcommands of `docent jobs`.
#[derive(Debug, clap::Subcommand)]
pub enum JobsCommand {
    /// List the training jobs, oldest first (the default)
    List(PageFlags),
    /// Show one training job
    Get {
        /// The job's number
        job: u64,
    },
}

/// Runs the subcommand, or lists the jobs if there is none.
pub async fn run(flags: &GlobalFlags, command: Option<JobsCommand>) -> Result<()> {
    let cluster = flags.cluster_client()?;
    match command.unwrap_or(JobsCommand::List(PageFlags::default())) {
        JobsCommand::List(page_flags) => list_jobs(flags, &cluster, &page_flags).await?,
        JobsCommand::Get { job } => {
            let job = fetch_job(&cluster, job).await?;
            if flags.is_json() {
                output::print_json(&http_types::job(&job)?);
            } else {
                print_jobs(&[job]);
            }
        }
    }
    Ok(())
}

/// Fetches one training job.
pub async fn fetch_job(cluster: &ClusterClient, id: u64) -> Result<v1::Job, Error> {
    cluster.call_idempotent(GrpcClient::get_job, v1::GetJobRequest { job: id }).await
}

async fn list_jobs(flags: &GlobalFlags, cluster: &ClusterClient, page_flags: &PageFlags) -> Result<()> {
    let page = page_flags
        .fetch(async |limit, cursor| {
            let response =
                cluster.call_idempotent(GrpcClient::list_jobs, v1::ListJobsRequest { limit, cursor }).await?;
            Ok((response.jobs, response.next_cursor))
        })
        .await?;
    if flags.is_json() {
        let jobs = http_types::convert_all(&page.entries, http_types::job)?;
        output::print_json(&ListJobsResponse { jobs, next_cursor: page.next_cursor });
    } else {
        print_jobs(&page.entries);
        paging::print_next_page_hint(&page);
    }
    Ok(())
}

fn print_jobs(jobs: &[v1::Job]) {
    let header = ["job", "state", "progress", "loss", "seconds", "bytes", "version", "created"];
    output::print_multiline_table(&header, &["job", "loss", "seconds", "version"], jobs.iter().map(job_row));
    // These sentences are too long for a column.
    for job in jobs {
        if !job.error.is_empty() {
            output::print_line(format!("job {}: {}", job.id, job.error));
        }
        if !job.full_run_reason.is_empty() {
            output::print_line(job_progress::describe_full_run(job));
        }
        if let Some(comparison) = &job.comparison {
            let state = match &comparison.report {
                Some(report) => report.summary.clone(),
                None => job_progress::describe_candidate(comparison),
            };
            output::print_line(format!("job {} is a comparison: {state}", job.id));
        }
        if !job.waiting_reason.is_empty() {
            output::print_line(format!("job {} is waiting: {}", job.id, job.waiting_reason));
        }
    }
}

fn job_row(job: &v1::Job) -> Vec<String> {
    let progress = job.progress.clone().unwrap_or_default();
    let description = match job.state.as_str() {
        "succeeded" => "done".to_owned(),
        "running" if job.progress.is_some() => {
            format!("{}\n{}", job_progress::describe_activity(&progress), job_progress::describe_share(&progress))
        }
        _ => job_progress::describe_activity(&progress),
    };
    vec![
        job.id.to_string(),
        job.state.clone(),
        description,
        progress.loss.map(|loss| format!("{loss:.5}")).unwrap_or_default(),
        format!("{:.1}", progress.seconds),
        output::format_bytes(progress.bytes),
        if job.version == 0 { String::new() } else { job.version.to_string() },
        output::format_time(job.created_ms),
    ]
}
