//! `docent purge`: removes erased and deleted personal data from the files of all nodes.

use crate::error::{CliError, Result, is_transient};
use crate::global_flags::GlobalFlags;
use crate::http_types;
use crate::output::{self, ProgressReporter};
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::ErrorKind;
use std::time::Duration;
use tokio::time::Instant;

/// The polling interval of `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Flags of `docent purge`.
#[derive(Debug, clap::Args)]
pub struct PurgeArgs {
    /// Wait until every node that is up has purged; fail if a node is down
    #[arg(long)]
    wait: bool,
    /// Time limit for --wait
    #[arg(long, value_name = "SECONDS", default_value_t = 7_200, requires = "wait")]
    wait_timeout: u32,
}

/// Starts a purge. With `--wait`, it succeeds only once all nodes have finished it.
pub async fn run(flags: &GlobalFlags, args: &PurgeArgs) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let mut status = cluster.call_idempotent(GrpcClient::start_purge, v1::StartPurgeRequest {}).await?;
    let number = status.number;
    if args.wait {
        status = wait_for_purge(&cluster, status, Duration::from_secs(args.wait_timeout.into())).await?;
    }

    let is_complete = status.completed >= number;
    if flags.is_json() {
        output::print_json(&http_types::purge_status(&status));
    } else if is_complete {
        output::print_line(format!("purge {number} is complete on all nodes"));
    } else if !args.wait {
        output::print_line(format!("started purge {number}; `docent status` shows its progress"));
    }
    if args.wait && !is_complete {
        return Err(CliError::failed(format!("purge {number} is not complete: {}", describe_pending_nodes(&status)))
            .with_hint("it continues in the background; start the nodes that are down, and watch `docent status`"));
    }
    Ok(())
}

/// Polls until the purge is complete, only nodes that are down remain, or the time is up. Returns the last status.
async fn wait_for_purge(
    cluster: &ClusterClient,
    mut status: v1::PurgeStatus,
    timeout: Duration,
) -> Result<v1::PurgeStatus> {
    let number = status.number;
    let deadline = Instant::now() + timeout;
    let mut progress = ProgressReporter::new("purging", 0);
    while status.completed < number
        && status.pending_nodes.iter().any(|pending| pending.is_alive)
        && Instant::now() < deadline
    {
        progress.update(0, describe_pending_nodes(&status));
        tokio::time::sleep(POLL_INTERVAL).await;
        match cluster.call_idempotent(GrpcClient::get_purge, v1::GetPurgeRequest {}).await {
            Ok(latest) if latest.number >= number => status = latest,
            // Another node may respond, and it may not have learned of this purge yet.
            Ok(_) => {}
            Err(error) if error.kind == ErrorKind::NotFound || is_transient(&error) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(status)
}

/// Describes the latest purge in one line, for `docent status`.
pub fn describe_purge(status: &v1::PurgeStatus) -> String {
    let state = if status.pending_nodes.is_empty() { "complete".to_owned() } else { describe_pending_nodes(status) };
    format!("number {}, started {}: {state}", status.number, output::format_time(status.started_ms))
}

fn describe_pending_nodes(status: &v1::PurgeStatus) -> String {
    let nodes = status.pending_nodes.iter().map(|pending| format!("node {} ({})", pending.node, pending.message));
    format!("waiting for {}", nodes.collect::<Vec<_>>().join(", "))
}
