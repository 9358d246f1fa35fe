//! `docent up`: a local cluster of separate processes in the foreground.

use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::local::children::{MemberProcesses, log_tail};
use crate::local::data_key;
use crate::local::layout::{LocalClusterLayout, RequestedTopology};
use crate::local::{access, readiness};
use crate::output;
use crate::path_arguments::LocationParser;
use crate::signals::ShutdownSignals;
use docent_backup::manifest;
use docent_object_storage::Location;
use docent_proto::v1;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// Time allowed for members to shut down gracefully; a node needs at most 10 s.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Flags of `docent up`.
#[derive(Debug, clap::Args)]
pub struct UpArgs {
    /// Number of nodes, 1 to 99 [default: 3, or that of the existing cluster]
    #[arg(long = "nodes", id = "node_count", value_name = "NODES")]
    nodes: Option<u16>,
    /// Number of coordinators, 1 to 9, preferably odd [default: 3, or that of the existing cluster]
    #[arg(long)]
    coordinators: Option<u16>,
    /// Directory for the cluster's data; an existing cluster in it is restarted
    #[arg(long, value_name = "DIR", default_value = "docent-data")]
    data_dir: PathBuf,
    /// Base port on 127.0.0.1: nodes serve clients on P+1, P+2, ...; internal ports start at P+101 and P-99 [default:
    /// 7500]
    #[arg(long, value_name = "P")]
    base_port: Option<u16>,
    /// Replicas of each shard [default: 3, at most the number of nodes]
    #[arg(long)]
    replication: Option<u16>,
    /// Key of the slot hash, 32 hexadecimal digits; the same key maps ids to the same slots [default: random]
    #[arg(long, value_name = "HEX")]
    placement_key: Option<String>,
    /// File that holds an existing data key [default: the data directory's name with .key added; created for a new
    /// cluster]
    #[arg(long, value_name = "FILE")]
    data_key_file: Option<PathBuf>,
    /// Use a backup's placement key and shards and require its data key, in preparation for `docent backup restore DIR`
    #[arg(long, value_name = "DIR", value_parser = LocationParser, conflicts_with = "placement_key")]
    from_backup: Option<Location>,
    /// Require TLS and API keys, as a cluster on several machines does, and print how to connect. The cluster keeps
    /// this flag for later starts
    #[arg(long)]
    secure: bool,
    /// Time limit for the cluster to become ready
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    wait_timeout: u64,
}

/// Runs a local cluster until a signal arrives. It then fails if any member exited in the meantime.
pub async fn run(flags: &GlobalFlags, args: &UpArgs) -> Result<()> {
    let mut requested = RequestedTopology {
        nodes: args.nodes,
        coordinators: args.coordinators,
        base_port: args.base_port,
        replication: args.replication,
        placement_key: args.placement_key.clone(),
        data_key_file: args.data_key_file.clone(),
        is_secure: args.secure,
        ..RequestedTopology::default()
    };
    if let Some(dir) = &args.from_backup {
        let manifest = manifest::read(&manifest::locate_backup(dir)?)?.manifest;
        let data_dir: PathBuf = args.data_dir.components().collect();
        let key_file = args.data_key_file.clone().unwrap_or_else(|| data_key::default_path(&data_dir));
        requested.match_backup(&manifest, &key_file)?;
    }
    let mut signals = ShutdownSignals::listen()?;
    let layout = LocalClusterLayout::prepare(&args.data_dir, &requested)?;
    let description = if layout.is_new { "a new cluster" } else { "the cluster" };
    output::print_note(format!("starting {description} in {}", layout.dir.display()));
    output::print_note(format!(
        "its data key is {}; the data cannot be read without it",
        layout.data_key_file.display()
    ));
    let mut children = MemberProcesses::start(&layout)?;
    let timeout = Duration::from_secs(args.wait_timeout);
    // The result is `None` if a signal arrives before the cluster is ready.
    let startup = tokio::select! {
        state = readiness::wait_until_ready(&layout, &mut children, timeout) => Some(state),
        _ = signals.next() => None,
    };
    let outcome = match startup {
        None => Ok(()),
        Some(Err(failure)) => Err(failure),
        Some(Ok(state)) => {
            print_cluster_info(flags, &layout, &children, &state);
            supervise_members(&layout, &mut children, &mut signals).await
        }
    };
    output::print_note("stopping");
    children.stop(STOP_TIMEOUT).await;
    outcome
}

/// Reports members that exit, until a signal arrives or no member is left. It fails if any member exited.
pub async fn supervise_members(
    layout: &LocalClusterLayout,
    children: &mut MemberProcesses,
    signals: &mut ShutdownSignals,
) -> Result<()> {
    let mut exited_members = Vec::new();
    loop {
        let exit = tokio::select! {
            // Ctrl-C also reaches the members, and their exits must then not be reported as failures.
            biased;
            _ = signals.next() => None,
            exit = children.next_exit() => exit,
        };
        let Some(exit) = exit else { break };

        // A member may react to Ctrl-C slightly before this process sees it.
        if tokio::time::timeout(Duration::from_millis(200), signals.next()).await.is_ok() {
            break;
        }
        output::print_note(format!("{}\n{}", exit.describe(), log_tail(layout, exit.member).trim_end()));
        let running_count = children.alive().len();
        output::print_note(format!(
            "  {running_count} still running; to restart it, press Ctrl-C and start the cluster again"
        ));
        exited_members.push(exit.member.name());
    }
    match exited_members.as_slice() {
        [] => Ok(()),
        names => Err(CliError::failed(format!("{} exited unexpectedly", names.join(", ")))),
    }
}

/// One member, as `docent up` lists it.
#[derive(serde::Serialize)]
struct MemberInfo {
    name: String,
    query: String,
    internal: String,
    pid: i32,
    log: String,
}

fn print_cluster_info(
    flags: &GlobalFlags,
    layout: &LocalClusterLayout,
    children: &MemberProcesses,
    state: &v1::Cluster,
) {
    let mut members = Vec::new();
    for member in layout.members() {
        let internal = layout.internal_addr(member);
        let query = layout.member_query_addr(member).unwrap_or_default();
        let pid = children.alive().get(&member).map_or(0, |pid| pid.as_raw());
        let log = layout.log_path(member).display().to_string();
        members.push(MemberInfo { name: member.name(), query, internal, pid, log });
    }
    if flags.is_json() {
        let mut info =
            json!({ "cluster_id": state.cluster_id, "dir": layout.dir.display().to_string(), "members": members });
        info["console"] = json!(access::console_url(layout));
        if let Some(credentials) = &layout.credentials {
            info["ca_file"] = json!(credentials.ca_file.display().to_string());
            info["key_file"] = json!(credentials.key_file.display().to_string());
        }
        output::print_json(&info);
        return;
    }
    let rows = members
        .into_iter()
        .map(|member| vec![member.name, member.query, member.internal, member.pid.to_string(), member.log]);
    output::print_table(&["member", "query", "internal", "pid", "log"], &["pid"], rows);
    let requirements = if layout.credentials.is_some() { ", with TLS and API keys" } else { "" };
    output::print_line(format!(
        "ready: gRPC and HTTP at every query address{requirements}; Ctrl-C stops everything, `docent up` starts \
         it again\n"
    ));
    output::print_line(format!("open   {} for the console", access::console_url(layout)));
    let subcommands = ["import generated", "train --wait", "recommend u1 --explain"];
    let commands = access::example_commands(&layout.query_addr(1), layout.credentials.as_ref(), &subcommands);
    output::print_line(format!("try    {}", commands.join("\n       ")));
    access::warn_about_current_profile(layout);
}
