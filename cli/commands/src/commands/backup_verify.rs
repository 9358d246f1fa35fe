//! Proves that a backup is restorable: restores it into a temporary cluster on this machine, and queries that.

use crate::commands::backup::ErasureListArgs;
use crate::commands::up::STOP_TIMEOUT;
use crate::error::{CliError, ExitStatusCode, Result, is_transient};
use crate::local::children::MemberProcesses;
use crate::local::layout::{LocalClusterLayout, RequestedTopology};
use crate::local::readiness;
use crate::output::{self, TerminalObserver};
use crate::signals::ShutdownSignals;
use docent_backup::erasure_list::ErasureListOptions;
use docent_backup::manifest::{BackupManifest, StoredBackup};
use docent_backup::{collections, restore};
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_runtime::{Deadline, entropy};
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

/// The time limit for starting the temporary cluster, and for each call to it.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The number of users for whom lists are requested, and the length of each list.
const SAMPLE_SIZE: u32 = 20;
/// The timeout of each of those requests. The first ones find every cache empty.
const QUERY_DEADLINE_MS: u32 = 10_000;
const QUERY_RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Base ports are drawn from below the range that Linux uses for outgoing connections.
const BASE_PORTS: Range<u16> = 10_000..20_000;
const MAX_PORT_ATTEMPTS: u32 = 100;
/// The field of the error of a verification that a signal has ended.
const SIGNAL_FIELD: &str = "signal";

/// Flags of `docent backup verify`.
#[derive(Debug, clap::Args)]
pub struct VerifyArgs {
    /// File with the backup's data key
    #[arg(long, value_name = "FILE", default_value = "docent-data.key")]
    data_key_file: PathBuf,
    /// Existing directory in which the temporary cluster keeps one copy of the data until the command ends [default:
    /// the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    scratch_dir: Option<PathBuf>,
    /// Base port of the temporary cluster on 127.0.0.1, as for `docent up` [default: any that is free]
    #[arg(long, value_name = "P")]
    base_port: Option<u16>,
    #[command(flatten)]
    lists: ErasureListArgs,
}

/// The responses of the restored cluster to a sample of queries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuerySample {
    /// The number of users for whom a list was requested.
    pub users: u64,
    /// The total number of items in their lists.
    pub items: u64,
}

/// Restores a backup into a cluster of one coordinator and one node, queries it, and removes it.
///
/// # Errors
/// The exit code is 1 if the backup cannot be restored, 2 without its data key, and 3 if nothing is known about the
/// backup because the temporary cluster or the bucket has failed.
pub async fn verify_backup(backup: &StoredBackup, args: &VerifyArgs) -> Result<QuerySample> {
    let requested = request_topology(&backup.manifest, args)?;
    let mut signals = ShutdownSignals::listen()?;
    let parent_dir = args.scratch_dir.clone().unwrap_or_else(std::env::temp_dir);
    let scratch_dir = tempfile::Builder::new().prefix("docent-verify-").tempdir_in(&parent_dir);
    let scratch_dir = scratch_dir.map_err(|error| inconclusive(CliError::io("use", &parent_dir, &error)))?;
    let mut layout =
        LocalClusterLayout::prepare(&scratch_dir.path().join("cluster"), &requested).map_err(inconclusive)?;
    layout.ignores_settings_in_environment = true;

    output::print_note(format!("restoring {} into a temporary cluster in {}", backup.location, layout.dir.display()));
    let mut members = MemberProcesses::start(&layout).map_err(inconclusive)?;
    let result = tokio::select! {
        result = restore_and_query(&layout, &mut members, backup, &args.lists) => result,
        signal = signals.next() => Err(interruption(signal)),
    };
    members.stop(STOP_TIMEOUT).await;
    result
}

fn request_topology(manifest: &BackupManifest, args: &VerifyArgs) -> Result<RequestedTopology> {
    let base_port = match args.base_port {
        Some(port) => port,
        None => find_base_port().map_err(inconclusive)?,
    };
    let mut requested = RequestedTopology {
        nodes: Some(1),
        coordinators: Some(1),
        base_port: Some(base_port),
        data_key_file: Some(args.data_key_file.clone()),
        // The cluster holds the backup's personal data, which other users of this machine must not read.
        is_secure: true,
        ..RequestedTopology::default()
    };
    requested.match_backup(manifest, &args.data_key_file)?;
    Ok(requested)
}

/// Returns a base port at which the ports of one coordinator and one node are free.
fn find_base_port() -> Result<u16> {
    for _ in 0..MAX_PORT_ATTEMPTS {
        let random = u16::from_be_bytes(entropy::bytes().map_err(|error| CliError::failed(error.to_string()))?);
        let base = BASE_PORTS.start + random % (BASE_PORTS.end - BASE_PORTS.start);
        let ports = LocalClusterLayout::first_member_ports(base);
        if ports.into_iter().all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()) {
            return Ok(base);
        }
    }
    Err(CliError::failed("no free ports were found").with_hint("choose them with --base-port"))
}

async fn restore_and_query(
    layout: &LocalClusterLayout,
    members: &mut MemberProcesses,
    backup: &StoredBackup,
    lists: &ErasureListArgs,
) -> Result<QuerySample> {
    readiness::wait_until_ready(layout, members, TIMEOUT).await.map_err(inconclusive)?;
    let cluster = layout.client(1, TIMEOUT)?;
    let options = ErasureListOptions { applies_undecided_lists: true, ..lists.options() };
    let work = async {
        restore::restore_backup(&cluster, &TerminalObserver, backup, &options, true).await?;
        let collection = collections::client_for(&cluster, &backup.manifest.collection.name);
        // A collection that the restore has just created may not serve yet.
        let deadline = Deadline::after(TIMEOUT);
        loop {
            match query_sample(&collection, &backup.manifest).await {
                Err(failure) if is_transient(&failure.error) && !deadline.has_passed() => {
                    tokio::time::sleep(QUERY_RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    };
    work.await.map_err(|failure| classify_failure(&backup.location.to_string(), failure))
}

/// Checks that the backup's live version is live, and requests lists for the first users.
async fn query_sample(cluster: &ClusterClient, manifest: &BackupManifest) -> Result<QuerySample> {
    let live_version = readiness::fetch_cluster_status(cluster).await?.live_version;
    if let Some(expected) = manifest.serving_state.live_version
        && live_version < expected
    {
        return Err(CliError::failed(format!("model version {expected} did not go live")));
    }

    let request = v1::ListUsersRequest { limit: SAMPLE_SIZE, ..v1::ListUsersRequest::default() };
    let mut sample = QuerySample::default();
    for user in cluster.call_idempotent(GrpcClient::list_users, request).await?.users {
        let request = v1::RecommendRequest {
            user_id: user.user_id,
            n: SAMPLE_SIZE,
            deadline_ms: QUERY_DEADLINE_MS,
            ..v1::RecommendRequest::default()
        };
        sample.items += cluster.call_idempotent(GrpcClient::recommend, request).await?.items.len() as u64;
        sample.users += 1;
    }
    Ok(sample)
}

/// Says whether a failure to read or restore the backup `name` is the backup's fault.
pub fn classify_failure(name: &str, mut failure: CliError) -> CliError {
    if failure.exit_code == ExitStatusCode::Usage {
        return failure;
    }
    if failure.exit_code == ExitStatusCode::Unreachable || is_transient(&failure.error) {
        return inconclusive(failure);
    }
    failure.error.message = format!("{name} is not restorable: {}", failure.error.message);
    failure
}

/// Marks a failure that says nothing about the backup.
fn inconclusive(failure: CliError) -> CliError {
    if failure.exit_code == ExitStatusCode::Usage {
        return failure;
    }
    CliError::unreachable(format!("the verification did not finish: {}", failure.error.message))
        .with_hint("the backup may be intact; check this machine's memory, disk and network, and try again")
}

fn interruption(signal: impl std::fmt::Display) -> CliError {
    let mut failure = inconclusive(CliError::failed(format!("it was interrupted by {signal}")));
    failure.error.field = Some(SIGNAL_FIELD.to_owned());
    failure
}

/// Returns true if the operator has ended the verification, so that no further backup is to be verified.
pub(super) fn is_interruption(failure: &CliError) -> bool {
    failure.error.field.as_deref() == Some(SIGNAL_FIELD)
}
