//! `docent demo`: the product in a minute. Starts a cluster of separate processes, imports, trains, recommends from every node, stops.

use crate::client::ClusterClient;
use crate::commands::generate::DatasetSizeFlags;
use crate::commands::member::ShutdownSignals;
use crate::commands::up::{self, STOP_TIMEOUT};
use crate::commands::{import, recommend, train, users};
use crate::error::{CliError, Result};
use crate::import::pipeline::PipelineOptions;
use crate::import::report::ImportReport;
use crate::import::sender::ImportTarget;
use crate::local::children::MemberProcesses;
use crate::local::layout::{LocalClusterLayout, RequestedTopology};
use crate::local::readiness;
use crate::output;
use docent_proto::v1;
use docent_types::training::{RawSettings, SettingValue};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

const READY_TIMEOUT: Duration = Duration::from_secs(120);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A user with this many events has a taste to show.
const MIN_USER_EVENTS: u64 = 20;
/// Users looked at for one with a taste.
const MAX_CANDIDATE_USERS: u64 = 50;

/// Flags of `docent demo`.
#[derive(Debug, clap::Args)]
pub struct DemoArgs {
    /// MovieLens directory to import [default: a generated data set]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Leave the cluster running (in the foreground) and its directory in place
    #[arg(long)]
    keep: bool,
    /// Directory for the cluster's data [default: a temporary directory, removed at the end]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Base port, as in `docent up`
    #[arg(long, value_name = "P")]
    base_port: Option<u16>,
    /// Number of embedding dimensions
    #[arg(long)]
    dim: Option<u32>,
    /// User to recommend for [default: a user with a history]
    #[arg(long)]
    user: Option<String>,
    #[command(flatten)]
    size: DatasetSizeFlags,
}

/// A temporary directory that goes away with its handle, if it is ours to remove.
struct DemoDirectory {
    dir: PathBuf,
    is_temporary: bool,
}

impl DemoDirectory {
    fn new(args: &DemoArgs) -> DemoDirectory {
        match &args.data_dir {
            Some(dir) => DemoDirectory { dir: dir.clone(), is_temporary: false },
            None => {
                let dir = std::env::temp_dir().join(format!("docent-demo-{}", std::process::id()));
                DemoDirectory { dir, is_temporary: !args.keep }
            }
        }
    }
}

impl Drop for DemoDirectory {
    fn drop(&mut self) {
        if self.is_temporary {
            // Best effort: it is in the temporary directory anyway.
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}

/// Runs the demo; whatever happens, nothing is left running.
pub async fn run(args: &DemoArgs) -> Result<()> {
    let mut signals = ShutdownSignals::listen()?;
    let mut place = DemoDirectory::new(args);
    let wanted = RequestedTopology { base_port: args.base_port, ..RequestedTopology::default() };
    let layout = LocalClusterLayout::prepare(&place.dir, &wanted)?;
    let shape = &layout.topology;
    print_heading(&format!(
        "starting {} coordinators and {} nodes, each a process of its own",
        shape.coordinators, shape.nodes
    ));
    let mut children = MemberProcesses::start(&layout)?;
    let outcome = tokio::select! {
        outcome = run_demo_steps(args, &layout, &mut children) => outcome,
        _ = signals.next() => Err(CliError::failed("interrupted")),
    };
    if args.keep && outcome.is_ok() {
        let node = layout.query_addr(1);
        print_heading("the cluster keeps running; Ctrl-C stops it");
        output::print_line(format!(
            "  docent status --node {node}\n  docent recommend USER --explain --node {node}\n  curl -s http://{node}/v1/popular"
        ));
        output::print_line(format!(
            "  its directory is {}; `docent up --data-dir` starts it again from there",
            layout.dir.display()
        ));
        let watched = up::supervise_members(&layout, &mut children, &mut signals).await;
        children.stop(STOP_TIMEOUT).await;
        return watched;
    }
    print_heading("stopping");
    children.stop(STOP_TIMEOUT).await;
    if outcome.is_err() && place.is_temporary {
        place.is_temporary = false;
        output::print_note(format!("the logs are kept in {}", layout.dir.display()));
    }
    if outcome.is_ok() {
        output::print_line(
            "  nothing is left running; keep a cluster with `make demo KEEP=1`, or start your own with `docent up`",
        );
    }
    outcome
}

async fn run_demo_steps(args: &DemoArgs, layout: &LocalClusterLayout, children: &mut MemberProcesses) -> Result<()> {
    let started = Instant::now();
    let state = readiness::wait_until_ready(layout, children, READY_TIMEOUT).await?;
    let shards = state.shards.len();
    let taken = started.elapsed().as_secs_f64();
    print_indented(&format!("ready after {taken:.1} s: {shards} shards, {} replicas of each", state.replication));
    let nodes = layout.query_addrs();
    let first = ClusterClient::new(&nodes[..1], CALL_TIMEOUT)?;
    import_data(args, &first, &nodes[0]).await?;
    train_model(args, &first).await?;
    let user = match &args.user {
        Some(user) => user.clone(),
        None => pick_user(&first, args.data.is_some()).await,
    };
    recommend_from_every_node(&nodes, &user).await
}

/// Imports through the first node.
async fn import_data(args: &DemoArgs, to: &ClusterClient, node: &str) -> Result<()> {
    let (to, mut report) = (&ImportTarget::new(to), ImportReport::new(0, None, false)?);
    match &args.data {
        Some(dir) => {
            print_heading(&format!("importing {} through {node}", dir.display()));
            import::import_movielens(to, dir, PipelineOptions::default(), &mut report).await?;
        }
        None => {
            let DatasetSizeFlags { users, items, events, .. } = args.size;
            let size = format!(
                "{} users, {} items, {} events",
                output::format_count(users),
                output::format_count(items),
                output::format_count(events)
            );
            print_heading(&format!("importing a generated data set through {node}: {size}"));
            import::import_generated(to, args.size.build_dataset()?, PipelineOptions::default(), &mut report).await?;
        }
    }
    for part in report.sources() {
        let counts = &part.counts;
        let again = if counts.duplicate > 0 {
            format!(", {} were there before", output::format_count(counts.duplicate))
        } else {
            String::new()
        };
        let seconds = part.elapsed.as_secs_f64();
        print_indented(&format!(
            "{} {} in {seconds:.1} s, each on a majority of disks{again}",
            output::format_count(counts.accepted),
            part.kind
        ));
    }
    Ok(())
}

async fn train_model(args: &DemoArgs, cluster: &ClusterClient) -> Result<()> {
    print_heading("training across the nodes, on each the users that it hosts");
    let dim = args.dim.map(|dim| ("dim".to_owned(), SettingValue::Integer(dim.into())));
    // In the unoptimised build, trees would take longer than all the rest of the job.
    let trees = ("trees".to_owned(), SettingValue::Integer(0));
    let job = train::start_job(cluster, RawSettings(dim.into_iter().chain([trees]).collect()).into()).await?;
    let (job, model) = train::wait_for_model(cluster, job.id, true).await?;
    for line in train::format_summary(&job, &model).lines() {
        print_indented(line);
    }
    Ok(())
}

/// The first user with a history, of those that a data set surely has.
async fn pick_user(cluster: &ClusterClient, is_movielens: bool) -> String {
    let prefix = if is_movielens { "" } else { "u" };
    for n in 1..=MAX_CANDIDATE_USERS {
        let user = format!("{prefix}{n}");
        if users::fetch_user(cluster, &user).await.is_ok_and(|user| user.events >= MIN_USER_EVENTS) {
            return user;
        }
    }
    format!("{prefix}1")
}

/// Asks every node for the same user.
async fn recommend_from_every_node(nodes: &[String], user: &str) -> Result<()> {
    let mut first: Option<Vec<String>> = None;
    let mut is_same = true;
    for (number, node) in (1..).zip(nodes) {
        print_heading(&format!("user {user} asks node {number} ({node})"));
        let cluster = ClusterClient::new(std::slice::from_ref(node), CALL_TIMEOUT)?;
        let request =
            v1::RecommendRequest { user_id: user.to_owned(), n: 5, explain: true, ..v1::RecommendRequest::default() };
        let answer = recommend::request_recommendations(&cluster, request).await?;
        if answer.items.is_empty() {
            return Err(CliError::failed(format!("node {number} returned no items for user {user}")));
        }
        output::print_line(recommend::response_table(&answer).to_string());
        print_indented(&recommend::format_footer(&answer));
        let ids: Vec<String> = answer.items.into_iter().map(|item| item.id).collect();
        is_same &= *first.get_or_insert_with(|| ids.clone()) == ids;
    }
    if is_same {
        output::print_line("");
        print_indented("any node answers, and each gave the same answer");
    }
    Ok(())
}

fn print_heading(text: &str) {
    output::print_line(format!("\n== {text}"));
}

fn print_indented(text: &str) {
    output::print_line(format!("   {text}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args() -> DemoArgs {
        let size = DatasetSizeFlags { users: 1, items: 1, events: 1, seed: 1 };
        DemoArgs { data: None, keep: false, data_dir: None, base_port: None, dim: None, user: None, size }
    }

    #[test]
    fn only_a_temporary_directory_is_removed() {
        let place = DemoDirectory::new(&args());
        assert!(place.dir.starts_with(std::env::temp_dir()));
        std::fs::create_dir_all(&place.dir).unwrap();
        let dir = place.dir.clone();
        drop(place);
        assert!(!dir.exists());
        let kept = tempfile::tempdir().unwrap();
        drop(DemoDirectory::new(&DemoArgs { data_dir: Some(kept.path().to_owned()), ..args() }));
        assert!(kept.path().exists());
    }
}
