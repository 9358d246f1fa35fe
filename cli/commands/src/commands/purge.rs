//! `docent purge`: removes erased and deleted personal data from the files of all nodes.

use crate::error::{CliError, Result, is_transient};
use crate::global_flags::GlobalFlags;
use crate::output::{self, ProgressReporter};
use crate::path_arguments::LocationParser;
use docent_backup::collections::{self, CollectionSelection};
use docent_backup::erasure_list;
use docent_client::{ClusterClient, GrpcClient};
use docent_object_storage::Location;
use docent_proto::v1;
use docent_types::ErrorKind;
use std::time::Duration;
use tokio::time::Instant;

/// The polling interval of `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Flags of `docent purge`.
#[derive(Debug, clap::Args)]
pub struct PurgeArgs {
    /// Directory or s3:// URL of the backups, to which this command writes the list of erasures and opt-outs. Nodes
    /// with the setting backup_dir write it there in any case
    #[arg(long, value_name = "DIR", value_parser = LocationParser)]
    backup_dir: Option<Location>,
    /// Wait until every node that is up has purged and the list is written; fail if a node is down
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
    if let Some(dir) = &args.backup_dir {
        let written = write_erasure_lists(&cluster.without_collection(), dir).await;
        written.map_err(|failure| failure.with_hint("the purge has started all the same; run the command again"))?;
    } else if status.erasure_list_writers.is_empty() {
        output::print_note(
            "no backup location is known, so the erasure list was not written, and a restore would undo the erasures and \
             opt-outs since the last backup; pass --backup-dir DIR, or set backup_dir on the nodes",
        );
    }
    if args.wait {
        status = wait_for_purge(&cluster, status, Duration::from_secs(args.wait_timeout.into())).await?;
    }

    let is_complete = status.completed >= number;
    if flags.is_json() {
        output::print_json(&status);
    } else if is_complete {
        output::print_line(format!("purge {number} is complete on all nodes"));
    } else if !args.wait {
        output::print_line(format!("started purge {number}; `docent status` shows its progress"));
    }
    if args.wait && !is_complete {
        return Err(CliError::failed(format!("purge {number} is not complete: {}", describe_pending_nodes(&status)))
            .with_hint("it continues in the background; start the nodes that are down, and watch `docent status`"));
    }
    if args.wait && lacks_erasure_list(&status, number) {
        return Err(CliError::failed(format!("purge {number}: {}", describe_missing_list(&status)))
            .with_hint("the nodes keep trying; check their backup_dir, and watch `docent status`"));
    }
    Ok(())
}

/// Writes the list of each collection into its folder of `dir`.
async fn write_erasure_lists(cluster: &ClusterClient, dir: &Location) -> Result<()> {
    let mut selection = CollectionSelection::fetch(cluster).await?;
    selection.included.append(&mut selection.dropped);
    let writes = selection.run_for_each(cluster, async |client, name| {
        let folder = collections::create_folder(dir, name)?;
        match erasure_list::write_list(client, &output::TerminalObserver, &folder).await {
            Ok(path) => output::print_note(format!("wrote the erasure list to {path}")),
            Err(failure) if failure.is_unfinished_restore() => {
                output::print_note(format!("left out collection {name}: {}", failure.error.message))
            }
            Err(failure) => return Err(failure),
        }
        Ok(())
    });
    writes.await?;
    Ok(())
}

/// Returns true if nodes should write an erasure list for purge `number` and have not done so yet.
fn lacks_erasure_list(status: &v1::PurgeStatus, number: u64) -> bool {
    !status.erasure_list_writers.is_empty() && status.erasure_list_purge < number
}

/// Returns true if a node that is up is working on purge `number` or, without having failed, on its erasure list.
fn is_in_progress(status: &v1::PurgeStatus, number: u64) -> bool {
    let is_purging = status.completed < number && status.pending_nodes.iter().any(|pending| pending.is_alive);
    let has_working_writer = status.erasure_list_writers.iter().any(|writer| writer.is_alive && writer.error.is_none());
    is_purging || (lacks_erasure_list(status, number) && has_working_writer)
}

fn describe_missing_list(status: &v1::PurgeStatus) -> String {
    let writers = status.erasure_list_writers.iter().map(|writer| {
        let state = if writer.is_alive { writer.error.as_deref().unwrap_or("not finished") } else { "down" };
        format!("node {} ({state})", writer.node)
    });
    format!("the erasure list is not written yet by {}", writers.collect::<Vec<_>>().join(" or "))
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
    while is_in_progress(&status, number) && Instant::now() < deadline {
        let is_purged = status.pending_nodes.is_empty();
        progress.update(0, if is_purged { describe_missing_list(&status) } else { describe_pending_nodes(&status) });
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
