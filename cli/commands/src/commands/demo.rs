//! `docent demo`: starts a local cluster, imports data, trains a model, requests recommendations from every node and
//! stops the cluster.

use crate::commands::generate::DatasetSizeFlags;
use crate::commands::up::{self, STOP_TIMEOUT};
use crate::commands::{import, recommend, train, users};
use crate::error::{CliError, Result};
use crate::import::pipeline::PipelineOptions;
use crate::import::report::ImportReport;
use crate::import::sender::ImportTarget;
use crate::local::children::MemberProcesses;
use crate::local::layout::{LocalClusterLayout, RequestedTopology};
use crate::local::{access, readiness};
use crate::model_summary;
use crate::output;
use crate::signals::ShutdownSignals;
use docent_client::ClusterClient;
use docent_proto::v1;
use docent_types::training::{RawSettings, SettingValue};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

const READY_TIMEOUT: Duration = Duration::from_secs(120);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of events that a user needs for the recommendations to be visibly personal.
const MIN_USER_EVENTS: u64 = 20;
/// The number of users to inspect when searching for one with enough events.
const MAX_CANDIDATE_USERS: u64 = 50;

/// Flags of `docent demo`.
#[derive(Debug, clap::Args)]
pub struct DemoArgs {
    /// MovieLens directory to import [default: a generated dataset]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Leave the cluster running (in the foreground) and its directory in place
    #[arg(long)]
    pub keep: bool,
    /// Directory for the cluster's data [default: a temporary directory, removed at the end]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Base port, as in `docent up`
    #[arg(long, value_name = "P")]
    pub base_port: Option<u16>,
    /// Number of embedding dimensions
    #[arg(long)]
    pub dim: Option<u32>,
    /// User to request recommendations for [default: the first user with enough events]
    #[arg(long)]
    pub user: Option<String>,
    #[command(flatten)]
    pub size: DatasetSizeFlags,
}

/// The cluster's data directory. A temporary one is removed on drop.
pub struct DemoDirectory {
    pub dir: PathBuf,
    is_temporary: bool,
}

impl DemoDirectory {
    pub fn new(args: &DemoArgs) -> DemoDirectory {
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
            // A failure only leaves files in the system's temporary directory.
            let _ = std::fs::remove_dir_all(&self.dir);
            let _ = std::fs::remove_file(crate::local::data_key::default_path(&self.dir));
        }
    }
}

/// Runs the demo. No process is left running when it returns, whether it succeeds or fails.
pub async fn run(args: &DemoArgs) -> Result<()> {
    let mut signals = ShutdownSignals::listen()?;
    let mut directory = DemoDirectory::new(args);
    let requested = RequestedTopology { base_port: args.base_port, ..RequestedTopology::default() };
    let layout = LocalClusterLayout::prepare(&directory.dir, &requested)?;
    let topology = &layout.topology;
    print_heading(&format!(
        "Starting a cluster of {} coordinators and {} nodes",
        topology.coordinators, topology.nodes
    ));
    let mut children = MemberProcesses::start(&layout)?;
    let outcome = tokio::select! {
        outcome = run_demo_steps(args, &layout, &mut children) => outcome,
        _ = signals.next() => Err(CliError::failed("interrupted")),
    };
    if args.keep && outcome.is_ok() {
        print_next_steps(&layout);
        let result = up::supervise_members(&layout, &mut children, &mut signals).await;
        children.stop(STOP_TIMEOUT).await;
        return result;
    }
    print_heading("Stopping the cluster");
    children.stop(STOP_TIMEOUT).await;
    if outcome.is_err() && directory.is_temporary {
        directory.is_temporary = false;
        output::print_note(format!("the logs are kept in {}", layout.dir.display()));
    }
    if outcome.is_ok() {
        print_indented("Done. Keep the cluster running with `make demo KEEP=1`, or start your own with `docent up`.");
    }
    outcome
}

fn print_next_steps(layout: &LocalClusterLayout) {
    print_heading("The cluster keeps running until you press Ctrl-C. Try these in another terminal:");
    let subcommands = ["status", "recommend USER --explain"];
    for command in access::example_commands(&layout.query_addr(1), layout.credentials.as_ref(), &subcommands) {
        print_indented(&command);
    }
    print_indented(&format!("Or open the console: {}", access::console_url(layout)));
    access::warn_about_current_profile(layout);
    print_indented(&format!("To restart it later: docent up --data-dir {}", layout.dir.display()));
}

async fn run_demo_steps(args: &DemoArgs, layout: &LocalClusterLayout, children: &mut MemberProcesses) -> Result<()> {
    let started = Instant::now();
    let state = readiness::wait_until_ready(layout, children, READY_TIMEOUT).await?;
    print_indented(&format!(
        "ready after {:.1} s: {} shards with {} replicas each",
        started.elapsed().as_secs_f64(),
        state.shards.len(),
        state.replication
    ));
    print_indented(&format!("the console is at {} while the cluster runs", access::console_url(layout)));

    let first_node = layout.client(1, CALL_TIMEOUT)?;
    import_data(args, &first_node, &layout.query_addr(1)).await?;
    train_model(args, &first_node).await?;
    let user = match &args.user {
        Some(user) => user.clone(),
        None => pick_user(&first_node, args.data.is_some()).await,
    };
    recommend_from_every_node(layout, &user).await
}

/// Imports the MovieLens directory, or else a generated dataset. `node` is the address that `cluster` connects to.
async fn import_data(args: &DemoArgs, cluster: &ClusterClient, node: &str) -> Result<()> {
    let target = &ImportTarget::new(cluster);
    let mut report = ImportReport::new(0, None, false)?;
    match &args.data {
        Some(dir) => {
            print_heading(&format!("Importing {} through {node}", dir.display()));
            import::import_movielens(target, &dir.as_path().into(), PipelineOptions::default(), &mut report).await?;
        }
        None => {
            let DatasetSizeFlags { users, items, events, .. } = args.size;
            let size = format!(
                "{} users, {} items, {} events",
                output::format_count(users),
                output::format_count(items),
                output::format_count(events)
            );
            print_heading(&format!("Importing a generated dataset through {node}: {size}"));
            import::import_generated(target, args.size.build_dataset()?, PipelineOptions::default(), &mut report)
                .await?;
        }
    }
    for source in report.sources() {
        let counts = &source.counts;
        let duplicates = if counts.duplicate > 0 {
            format!(", {} already existed", output::format_count(counts.duplicate))
        } else {
            String::new()
        };
        let seconds = source.elapsed.as_secs_f64();
        print_indented(&format!(
            "stored and replicated {} {} in {seconds:.1} s{duplicates}",
            output::format_count(counts.accepted),
            source.kind
        ));
    }
    Ok(())
}

async fn train_model(args: &DemoArgs, cluster: &ClusterClient) -> Result<()> {
    print_heading("Training a model across the nodes");
    // The ranker gets no trees and fewer examples. In the unoptimized build it would take longer than the rest of the job.
    let mut settings = RawSettings::default()
        .with("trees", SettingValue::Integer(0))
        .with("replay_points", SettingValue::Integer(2_048));
    if let Some(dim) = args.dim {
        settings = settings.with("dim", SettingValue::Integer(dim.into()));
    }
    let job = train::start_job(cluster, settings.into()).await?;
    let (job, model) = train::wait_for_model(cluster, job.id, true).await?;
    for line in model_summary::format_summary(&job, &model).lines() {
        print_indented(line);
    }
    Ok(())
}

/// Returns the first user with enough events. MovieLens user ids are 1, 2, ...; generated ones are u1, u2, ...
async fn pick_user(cluster: &ClusterClient, is_movielens: bool) -> String {
    let prefix = if is_movielens { "" } else { "u" };
    for number in 1..=MAX_CANDIDATE_USERS {
        let user = format!("{prefix}{number}");
        if users::fetch_user(cluster, &user).await.is_ok_and(|user| user.events >= MIN_USER_EVENTS) {
            return user;
        }
    }
    format!("{prefix}1")
}

/// Requests recommendations for the same user from every node. A list is printed only if it differs from the previous
/// node's.
async fn recommend_from_every_node(layout: &LocalClusterLayout, user: &str) -> Result<()> {
    print_heading(&format!("Requesting recommendations for user {user} from every node"));
    let mut previous_ids = Vec::new();
    for (number, node) in (1..).zip(layout.query_addrs()) {
        let cluster = layout.client(number, CALL_TIMEOUT)?;
        let request =
            v1::RecommendRequest { user_id: user.to_owned(), n: 5, explain: true, ..v1::RecommendRequest::default() };
        let response = recommend::request_recommendations(&cluster, request).await?;
        if response.items.is_empty() {
            return Err(CliError::failed(format!("node {number} returned no items for user {user}")));
        }

        let ids: Vec<String> = response.items.iter().map(|item| item.id.clone()).collect();
        let footer = recommend::format_footer(&response);
        if ids == previous_ids {
            print_indented(&format!("node {number} ({node}) returned the same list: {footer}"));
        } else {
            output::print_line(recommend::response_table(&response).to_string());
            print_indented(&format!("node {number} ({node}) returned this list: {footer}"));
        }
        previous_ids = ids;
    }
    Ok(())
}

fn print_heading(text: &str) {
    output::print_line(format!("\n== {text}"));
}

fn print_indented(text: &str) {
    output::print_line(format!("   {text}"));
}
