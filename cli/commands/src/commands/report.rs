//! `docent report`: prints the address at which the console shows a training job.

use crate::commands::jobs;
use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::output;
use docent_client::ClusterClient;

/// Flags of `docent report`.
#[derive(Debug, clap::Args)]
pub struct ReportArgs {
    /// The job's number, from `docent jobs`
    job: u64,
}

/// Prints the address of a job's view, after checking that the job exists.
pub async fn run(flags: &GlobalFlags, args: &ReportArgs) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let job = jobs::fetch_job(&cluster, args.job).await?;
    let url = job_view_url(&cluster, job.id);
    if flags.is_json() {
        output::print_json(&serde_json::json!({ "url": url }));
    } else {
        output::print_line(url);
    }
    Ok(())
}

/// Returns the address of a job's view in the console of the node that `cluster` last reached.
pub(crate) fn job_view_url(cluster: &ClusterClient, job: u64) -> String {
    let query = cluster.collection().map(|name| format!("?collection={name}")).unwrap_or_default();
    format!("{}/{query}#/models/jobs/{job}", cluster.preferred_address().url())
}
