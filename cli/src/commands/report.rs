//! `docent report`: writes an HTML report on a training job.

use crate::commands::jobs;
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::model_versions;
use crate::output;
use crate::output_file::OutputFile;
use crate::report;
use std::path::PathBuf;

/// Flags of `docent report`.
#[derive(Debug, clap::Args)]
pub struct ReportArgs {
    /// The job's number, from `docent jobs`
    job: u64,
    /// Output HTML file [default: stdout]
    #[arg(long)]
    out: Option<PathBuf>,
}

/// Writes the report on a job to a file or to stdout.
pub async fn run(flags: &GlobalFlags, args: &ReportArgs) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let job = jobs::fetch_job(&cluster, args.job).await?;
    let models = model_versions::fetch_all(&cluster).await?;
    // A job without a model has version 0, which matches no model.
    let model = models.into_iter().find(|model| model.version == job.version);
    let page = report::render_page(&job, model.as_ref()).map_err(CliError::failed)?;
    let mut target = OutputFile::open(args.out.as_deref())?;
    target.write(|out| out.write_all(page.as_bytes()))?;
    target.finish()?;
    if let Some(path) = &args.out {
        output::print_note(format!("job {}: {}", job.id, path.display()));
    }
    Ok(())
}
