//! `docent up`: a local cluster of separate processes in the foreground.

use crate::backup::manifest;
use crate::cli::GlobalFlags;
use crate::commands::member::ShutdownSignals;
use crate::error::{CliError, Result};
use crate::local::children::{MemberProcesses, log_tail};
use crate::local::layout::{LocalClusterLayout, RequestedTopology};
use crate::local::readiness;
use crate::output;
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
    #[arg(long = "nodes", id = "node_count")]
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
    /// Use a backup's placement key and shards, in preparation for `docent backup restore DIR`
    #[arg(long, value_name = "DIR", conflicts_with = "placement_key")]
    from_backup: Option<PathBuf>,
    /// Time limit for the cluster to become ready
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    wait_timeout: u64,
}

/// Runs a cluster until a signal; fails at the end if a member died.
pub async fn run(shared: &GlobalFlags, args: &UpArgs) -> Result<()> {
    let mut wanted = RequestedTopology {
        nodes: args.nodes,
        coordinators: args.coordinators,
        base_port: args.base_port,
        replication: args.replication,
        placement_key: args.placement_key.clone(),
        ..RequestedTopology::default()
    };
    if let Some(dir) = &args.from_backup {
        let (manifest, _) = manifest::read(&manifest::locate_backup(dir)?)?;
        let (users, items) = manifest.shard_counts();
        // At most 64 each, by the coordinator's settings.
        (wanted.user_shards, wanted.item_shards) = (u16::try_from(users).ok(), u16::try_from(items).ok());
        wanted.placement_key = Some(manifest.placement_key);
    }
    let mut signals = ShutdownSignals::listen()?;
    let layout = LocalClusterLayout::prepare(&args.data_dir, &wanted)?;
    let how = if layout.is_new { "a new cluster" } else { "the cluster" };
    output::print_note(format!("starting {how} in {}", layout.dir.display()));
    let mut children = MemberProcesses::start(&layout)?;
    let outcome = tokio::select! {
        state = readiness::wait_until_ready(&layout, &mut children, Duration::from_secs(args.wait_timeout)) => Some(state),
        _ = signals.next() => None,
    };
    let outcome = match outcome {
        None => Ok(()),
        Some(Err(failure)) => Err(failure),
        Some(Ok(state)) => {
            print_cluster_info(shared, &layout, &children, &state);
            supervise_members(&layout, &mut children, &mut signals).await
        }
    };
    output::print_note("stopping");
    children.stop(STOP_TIMEOUT).await;
    outcome
}

/// Reports members that die until a signal comes or none is left.
pub async fn supervise_members(
    layout: &LocalClusterLayout,
    children: &mut MemberProcesses,
    signals: &mut ShutdownSignals,
) -> Result<()> {
    let mut died = Vec::new();
    loop {
        tokio::select! {
            // A Ctrl-C reaches the members too: their end is then no death.
            biased;
            _ = signals.next() => break,
            ended = children.next_exit() => match ended {
                None => break,
                Some(ended) => {
                    // The same Ctrl-C may be seen here a moment later than by the member.
                    let is_signal = tokio::time::timeout(Duration::from_millis(200), signals.next()).await.is_ok();
                    if is_signal {
                        break;
                    }
                    output::print_note(format!("{}\n{}", ended.describe(), log_tail(layout, ended.member).trim_end()));
                    let left = children.alive().len();
                    output::print_note(format!("  {} still running; stop everything with Ctrl-C and start again to get it back", left));
                    died.push(ended.member.name());
                }
            }
        }
    }
    match died.as_slice() {
        [] => Ok(()),
        names => Err(CliError::failed(format!("{} died while the cluster ran", names.join(", ")))),
    }
}

fn print_cluster_info(
    shared: &GlobalFlags,
    layout: &LocalClusterLayout,
    children: &MemberProcesses,
    state: &v1::Cluster,
) {
    let members: Vec<_> = layout
        .members()
        .into_iter()
        .map(|member| {
            let (internal, query) = layout.addrs(member);
            let pid = children.alive().get(&member).map_or(0, |pid| pid.as_raw());
            (member.name(), query, internal, pid, layout.log_path(member).display().to_string())
        })
        .collect();
    if shared.is_json() {
        let member = |(name, query, internal, pid, log): &(String, String, String, i32, String)| json!({ "name": name, "query": query, "internal": internal, "pid": pid, "log": log });
        let members: Vec<_> = members.iter().map(member).collect();
        output::print_json(
            &json!({ "cluster_id": state.cluster_id, "dir": layout.dir.display().to_string(), "members": members }),
        );
        return;
    }
    let rows =
        members.into_iter().map(|(name, query, internal, pid, log)| vec![name, query, internal, pid.to_string(), log]);
    output::print_line(output::build_table(&["member", "query", "internal", "pid", "log"], &["pid"], rows).to_string());
    let node = layout.query_addr(1);
    output::print_line(
        "ready: gRPC and HTTP at every query address; Ctrl-C stops everything, `docent up` starts it again\n",
    );
    output::print_line(format!(
        "try    docent import generated --node {node}\n       docent train --wait --node {node}\n       \
         docent recommend u1 --explain --node {node}\n       curl -s http://{node}/v1/popular"
    ));
}
