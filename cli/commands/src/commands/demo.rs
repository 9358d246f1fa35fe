//! `docent demo`: starts a local cluster, imports a shop's files, trains a model, and shows lists before and after it
//! kills a node. With `--keep`, it then serves the shop's pages.

mod catalog;
mod shop;
mod shop_backend;
mod storefront;
mod visitors;

use crate::commands::up::{self, STOP_TIMEOUT};
use crate::commands::{import, recommend, train};
use crate::error::{CliError, Result};
use crate::import::inputs::InputLocation;
use crate::import::pipeline::PipelineOptions;
use crate::import::report::ImportReport;
use crate::import::sender::ImportTarget;
use crate::local::children::MemberProcesses;
use crate::local::layout::{LocalClusterLayout, LocalMember, LocalMemberKind, RequestedTopology};
use crate::local::{access, readiness};
use crate::model_summary;
use crate::output;
use crate::signals::ShutdownSignals;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_runtime::{Clock, SystemClock};
use docent_types::training::{RawSettings, SettingValue};
use std::path::PathBuf;
use std::time::Duration;
use storefront::Storefront;
use tokio::time::Instant;

const READY_TIMEOUT: Duration = Duration::from_secs(120);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Long enough for an unoptimized build on a busy machine, and for an election.
const QUERY_DEADLINE_MS: u32 = 10_000;
const LIST_LENGTH: u32 = 5;
/// The user who first appears while a node is down.
const VISITOR: &str = "visitor";

/// Flags of `docent demo`.
#[derive(Debug, clap::Args)]
pub struct DemoArgs {
    /// MovieLens directory to import [default: an invented shop]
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
    /// User to request recommendations for [default: ada, or 1 with --data]
    #[arg(long)]
    pub user: Option<String>,
}

impl DemoArgs {
    fn example_user(&self) -> &str {
        self.user.as_deref().unwrap_or(if self.data.is_some() { "1" } else { shop::EXAMPLE_CUSTOMER })
    }

    /// Returns the item whose page is shown and the one that a new visitor likes.
    fn example_items(&self) -> [ExampleItem; 2] {
        if self.data.is_some() {
            // A film has the same id in every edition of MovieLens that has a movies.csv.
            return [("1", "Toy Story"), ("5618", "Spirited Away")]
                .map(|(id, title)| ExampleItem { id: id.to_owned(), title });
        }
        [shop::EXAMPLE_PRODUCT, shop::VISITOR_PRODUCT].map(|title| ExampleItem { id: shop::product_id(title), title })
    }
}

struct ExampleItem {
    id: String,
    title: &'static str,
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
        let result = keep_running(args, &layout, &mut children, &mut signals).await;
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
        print_indented("To explore the shop and the console, run `make demo KEEP=1` (or `docent demo --keep`),");
        print_indented(&format!("and open {} in a browser.", access::console_url(&layout)));
        print_indented("For your own data, run `docent up` and then `docent import FILE...`.");
    }
    outcome
}

/// Supervises the members until Ctrl-C. If the data is that of the invented shop, it serves that shop meanwhile.
async fn keep_running(
    args: &DemoArgs,
    layout: &LocalClusterLayout,
    children: &mut MemberProcesses,
    signals: &mut ShutdownSignals,
) -> Result<()> {
    print_next_steps(layout, args.example_user());
    if args.data.is_some() {
        return up::supervise_members(layout, children, signals).await;
    }
    tokio::select! {
        result = up::supervise_members(layout, children, signals) => result,
        result = Box::pin(run_shop(layout)) => result,
    }
}

/// Serves the shop. It returns only if the shop cannot be opened.
async fn run_shop(layout: &LocalClusterLayout) -> Result<()> {
    let storefront = Storefront::open(layout).await?;
    print_heading(&format!("The shop is open at http://{}/", storefront.address));
    print_indented(
        "Its rows react to your clicks. Invented visitors shop too, and the console shows what the rows earn.",
    );
    storefront.run().await;
    Ok(())
}

fn print_next_steps(layout: &LocalClusterLayout, user: &str) {
    print_heading("The cluster keeps running until you press Ctrl-C. Try these in another terminal:");
    let subcommands = ["status", &format!("recommend {user} --explain")];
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
    import_data(args, &first_node, layout).await?;
    train_model(args, &first_node).await?;
    let [page_item, visitor_item] = args.example_items();
    let personal_list = show_personal_list(&first_node, args.example_user()).await?;
    if args.data.is_none() {
        print_heading(&format!("Bought together with {}", page_item.title));
        print_list(&request_item_list(&first_node, "bought_together", &page_item).await?);
    }
    print_heading(&format!("Similar to {}", page_item.title));
    print_list(&request_item_list(&first_node, "similar", &page_item).await?);

    // A cluster that already existed in --data-dir may be smaller than the demo's own.
    if state.replication < 3 {
        print_heading("No node is killed, because this cluster has fewer than 3 replicas");
        return Ok(());
    }
    let last_node = LocalMember { kind: LocalMemberKind::Node, number: layout.topology.nodes };
    print_heading(&format!("Killing {} with SIGKILL", last_node.name()));
    print_indented(&children.kill(last_node).await?.describe());
    compare_surviving_nodes(layout, args.example_user(), &personal_list).await?;
    show_new_visitor(&first_node, &visitor_item).await?;

    print_heading(&format!("Starting {} again", last_node.name()));
    children.spawn(layout, last_node)?;
    readiness::wait_until_ready(layout, children, READY_TIMEOUT).await?;
    print_indented(&format!("all {} nodes are ready", layout.topology.nodes));
    Ok(())
}

/// Imports the MovieLens directory, or else the files of the invented shop.
async fn import_data(args: &DemoArgs, cluster: &ClusterClient, layout: &LocalClusterLayout) -> Result<()> {
    let target = &ImportTarget::new(cluster);
    let mut report = ImportReport::new(0, None, false)?.without_printed_plan();
    match &args.data {
        Some(dir) => {
            print_heading(&format!("Importing {}", dir.display()));
            import::import_movielens(target, &dir.as_path().into(), PipelineOptions::default(), &mut report).await?;
        }
        None => {
            print_heading("Importing the products, orders and product views of an invented hobby shop");
            let files = shop::write_exports(&layout.dir, SystemClock::default().now_ms())?;
            let files: Vec<_> = files.into_iter().map(InputLocation::Stored).collect();
            let queries = import::SqlFlags::default();
            import::detected::import(&files, &queries, target, PipelineOptions::default(), &mut report).await?;
        }
    }
    for source in report.sources() {
        // Leaders still move in a new cluster. A node then repeats a write, and finds its own events to be duplicates.
        let stored_count = source.counts.accepted + source.counts.duplicate;
        let seconds = source.elapsed.as_secs_f64();
        print_indented(&format!(
            "stored and replicated {} {} in {seconds:.1} s",
            output::format_count(stored_count),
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
    let seconds = job.progress.map_or(0.0, |progress| progress.seconds);
    print_indented(&format!("version {} is {} after {seconds:.0} s", model.version, model.state));
    print_indented("How well does it predict choices that were hidden from it, on a scale from 0 to 1?");
    for line in model_summary::headline_lines(&model) {
        print_indented(&line);
    }
    Ok(())
}

async fn show_personal_list(cluster: &ClusterClient, user: &str) -> Result<v1::RecommendResponse> {
    if user == shop::EXAMPLE_CUSTOMER {
        print_heading(&format!("For {user}, who has bought the {}", shop::EXAMPLE_PURCHASES.join(" and the ")));
    } else {
        print_heading(&format!("For user {user}"));
    }
    let list = request_personal_list(cluster, user).await?;
    print_list(&list);
    Ok(list)
}

/// Asks every node but the last for the user's list, and prints it only if it differs from `earlier`.
async fn compare_surviving_nodes(
    layout: &LocalClusterLayout,
    user: &str,
    earlier: &v1::RecommendResponse,
) -> Result<()> {
    for number in 1..layout.topology.nodes {
        let list = request_personal_list(&layout.client(number, CALL_TIMEOUT)?, user).await?;
        if list.items.iter().map(|item| &item.id).eq(earlier.items.iter().map(|item| &item.id)) {
            print_indented(&format!(
                "node-{number} still gives user {user} the same list: {}",
                recommend::format_footer(&list)
            ));
        } else {
            print_indented(&format!("node-{number} now gives user {user} this list:"));
            print_list(&list);
        }
    }
    Ok(())
}

/// Shows that the cluster still takes writes, and that an event counts without retraining.
async fn show_new_visitor(cluster: &ClusterClient, item: &ExampleItem) -> Result<()> {
    print_heading(&format!("While that node is down, a new visitor likes {}, and gets this list", item.title));
    let event = v1::Event {
        event_id: "first-like".to_owned(),
        user_id: VISITOR.to_owned(),
        item_id: item.id.clone(),
        r#type: "like".to_owned(),
        ..v1::Event::default()
    };
    let request = v1::IngestEventsRequest { events: vec![event], ..Default::default() };
    let response = cluster.call_idempotent(GrpcClient::ingest_events, request).await?;
    if let Some(error) = response.results.into_iter().find_map(|result| result.error) {
        return Err(CliError::failed(format!("the visitor's event failed: {}", error.message)));
    }
    print_list(&request_personal_list(cluster, VISITOR).await?);
    Ok(())
}

async fn request_personal_list(cluster: &ClusterClient, user: &str) -> Result<v1::RecommendResponse> {
    request_list(cluster, v1::RecommendRequest { user_id: user.to_owned(), ..Default::default() }).await
}

async fn request_item_list(cluster: &ClusterClient, kind: &str, item: &ExampleItem) -> Result<v1::RecommendResponse> {
    let item_ids = vec![item.id.clone()];
    request_list(cluster, v1::RecommendRequest { list: kind.to_owned(), item_ids, ..Default::default() }).await
}

/// Requests a short list with reasons. An empty one fails the demo.
async fn request_list(cluster: &ClusterClient, request: v1::RecommendRequest) -> Result<v1::RecommendResponse> {
    let request = v1::RecommendRequest { n: LIST_LENGTH, explain: true, deadline_ms: QUERY_DEADLINE_MS, ..request };
    let response = recommend::request_recommendations(cluster, request).await?;
    if response.items.is_empty() {
        return Err(CliError::failed(format!("the list is empty: {}", recommend::format_footer(&response))));
    }
    Ok(response)
}

fn print_list(list: &v1::RecommendResponse) {
    let mut rows = Vec::new();
    for listed in &list.items {
        let item = listed.item.clone().unwrap_or_default();
        let reason = listed.main_reason.clone().unwrap_or_default();
        rows.push(vec![item.title, item.categories.join(", "), reason.text]);
    }
    output::print_table(&["title", "categories", "reason"], &[], rows);
    print_indented(&recommend::format_footer(list));
}

fn print_heading(text: &str) {
    output::print_line(format!("\n== {text}"));
}

fn print_indented(text: &str) {
    output::print_line(format!("   {text}"));
}
