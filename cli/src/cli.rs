//! Flags, dispatch, and the last step of every command: its message and exit code.

use crate::client::Cluster;
use crate::commands::{
    backup, demo, evaluate, export, features, generate, import, imports, items, member, models, placement, recommend,
    recover, report, scenario, schedule, schema, secret, status, train, tune, up, users, verify,
};
use crate::failure::{Exit, Failure, Result};
use crate::json;
use crate::local_path;
use crate::show::{self, Output};
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use std::process::ExitCode;
use std::time::Duration;

/// The text of `--version`: nobody must take a demo build, or one with planted bugs, for a real one.
const VERSION: &str = match docent_types::sabotage::IS_BUILT_IN {
    false if cfg!(unoptimised) => {
        concat!(env!("CARGO_PKG_VERSION"), " (unoptimised build: not for production or measuring; use `make build`)")
    }
    false => env!("CARGO_PKG_VERSION"),
    true => {
        concat!(env!("CARGO_PKG_VERSION"), " SABOTAGE (breaks its promises on purpose; used to test the checkers)")
    }
};

/// A recommender you run like a database: one binary, several machines, no other servers.
#[derive(Debug, Parser)]
#[command(
    name = "docent",
    version = VERSION,
    after_help = "Exit codes: 0 success, 1 failed, 2 wrong usage, 3 cluster unreachable or not ready, 4 too many rejected lines."
)]
pub struct Cli {
    #[command(flatten)]
    shared: Shared,
    #[command(subcommand)]
    command: Command,
}

/// Flags of every command that talks to a cluster.
#[derive(Clone, Debug, Args)]
pub struct Shared {
    /// Query address of a node; several (repeated, or separated by commas) are tried in turn
    #[arg(
        id = "node",
        long = "node",
        global = true,
        env = "DOCENT_NODES",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        default_value = "127.0.0.1:7501"
    )]
    pub nodes: Vec<String>,
    /// Output format
    #[arg(long, global = true, env = "DOCENT_OUTPUT", value_enum, default_value_t)]
    pub output: Output,
    /// Timeout for each request
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 30.0)]
    pub timeout: f64,
}

impl Shared {
    /// The cluster that the flags name.
    pub fn cluster(&self) -> Result<Cluster> {
        let timeout = Duration::try_from_secs_f64(self.timeout).ok().filter(|timeout| !timeout.is_zero());
        let timeout = timeout
            .ok_or_else(|| Failure::usage(format!("--timeout {}: must be more than 0 seconds", self.timeout)))?;
        Cluster::new(&self.nodes, timeout)
    }

    /// Whether a script reads the output.
    pub fn is_json(&self) -> bool {
        self.output == Output::Json
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a local cluster of separate processes in the foreground
    Up(up::Args),
    /// Run an end-to-end demo: start a cluster, import, train, recommend, stop
    Demo(demo::Args),
    /// Run one coordinator
    Coordinator(member::Args),
    /// Run one node
    Node(member::Args),
    /// Create the cluster secret
    #[command(subcommand)]
    Secret(secret::Secret),
    /// Create join tokens for nodes
    #[command(subcommand)]
    Token(secret::Token),
    /// Show members, shards, the live model and readiness
    Status(status::Args),
    /// List, drain, resume or remove nodes
    #[command(subcommand)]
    Nodes(placement::Nodes),
    /// List shards and move their replicas
    #[command(subcommand)]
    Shards(placement::Shards),
    /// Inspect shards that permanently lost quorum, and recover them from a surviving replica
    Recover(recover::Args),
    /// Compare the replicas of every shard by digest
    Verify(verify::Args),
    /// Create, list, show or restore backups
    #[command(subcommand)]
    Backup(backup::Backup),
    /// Recommend items to a user
    Recommend(recommend::RecommendArgs),
    /// List items similar to an item
    Similar(recommend::SimilarArgs),
    /// List the most popular items
    Popular(recommend::PopularArgs),
    /// List the items to ask a new user about
    Onboarding(recommend::OnboardingArgs),
    /// Tell why an item is in a user's list, or why it is not
    Explain(recommend::ExplainArgs),
    /// Inspect the inputs of the ranker
    #[command(subcommand)]
    Features(features::Command),
    /// Store filters, boosts, pins and caps under a name
    #[command(subcommand)]
    Scenario(scenario::Scenario),
    /// Train a model and make it live
    Train(train::TrainArgs),
    /// Evaluate a model version, or trial settings, on held-out data
    Evaluate(evaluate::EvaluateArgs),
    /// List training jobs
    Jobs,
    /// Search for the best hyperparameters on held-out data
    #[command(subcommand)]
    Tune(tune::Tune),
    /// Write an HTML report on a training job and the quality of its model
    Report(report::ReportArgs),
    /// Cancel a training job
    Cancel(train::CancelArgs),
    /// Schedule training at an interval or after a number of new events
    #[command(subcommand)]
    Schedule(schedule::Schedule),
    /// Show or change the schema of event types and attributes
    #[command(subcommand)]
    Schema(schema::Schema),
    /// List, activate or roll back model versions, or split the users between two
    Models {
        #[command(subcommand)]
        command: Option<models::Models>,
    },
    /// Manage users: profile, events, consent, blocked items, erasure
    #[command(subcommand)]
    Users(users::Users),
    /// Show, take down, restore or delete items
    #[command(subcommand)]
    Items(items::Items),
    /// Export events, items, users, vectors or recommendations
    Export(export::Args),
    /// Import events, items or users
    Import(import::Args),
    /// List past imports or undo one
    #[command(subcommand)]
    Imports(imports::Imports),
    /// Generate a synthetic data set
    Generate(generate::Args),
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let matches = local_path::refuse_urls(Cli::command()).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let is_json = cli.shared.is_json();
    match start(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            match is_json {
                true => show::note(json::write::error(&failure.error).to_string()),
                false => show::note(format!("error: {failure}")),
            }
            ExitCode::from(failure.exit as u8)
        }
    }
}

fn start(cli: Cli) -> Result<()> {
    if matches!(cli.command, Command::Coordinator(_) | Command::Node(_)) {
        // Before there are other threads: the kernel ties the request to the thread that makes it.
        crate::local::children::follow_parent()?;
    }
    let is_server =
        matches!(cli.command, Command::Up(_) | Command::Demo(_) | Command::Coordinator(_) | Command::Node(_));
    if cfg!(unoptimised) && is_server {
        show::note(format!("docent {VERSION}"));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::failed(format!("cannot start threads: {error}")))?;
    let outcome = runtime.block_on(run(cli));
    // A reader thread may wait for a disk; nothing that it would still do matters.
    runtime.shutdown_timeout(Duration::from_secs(1));
    outcome
}

async fn run(cli: Cli) -> Result<()> {
    let shared = &cli.shared;
    match cli.command {
        Command::Up(args) => up::run(shared, &args).await,
        Command::Demo(args) => demo::run(&args).await,
        Command::Coordinator(args) => member::coordinator(&args).await,
        Command::Node(args) => member::node(&args).await,
        Command::Secret(command) => secret::secret(&command),
        Command::Token(command) => secret::token(shared, &command),
        Command::Status(args) => status::run(shared, &args).await,
        Command::Nodes(command) => placement::nodes(shared, &command).await,
        Command::Shards(command) => placement::shards(shared, &command).await,
        Command::Recover(args) => recover::run(shared, &args).await,
        Command::Verify(args) => verify::run(shared, &args).await,
        Command::Backup(command) => backup::run(shared, &command).await,
        Command::Recommend(args) => recommend::recommend(shared, &args).await,
        Command::Explain(args) => recommend::explain(shared, &args).await,
        Command::Features(command) => features::run(shared, &command).await,
        Command::Scenario(command) => scenario::run(shared, &command).await,
        Command::Similar(args) => recommend::similar(shared, &args).await,
        Command::Popular(args) => recommend::popular(shared, &args).await,
        Command::Onboarding(args) => recommend::onboarding(shared, &args).await,
        Command::Train(args) => train::train(shared, &args).await,
        Command::Evaluate(args) => evaluate::run(shared, &args).await,
        Command::Jobs => train::jobs(shared).await,
        Command::Tune(command) => tune::run(shared, &command).await,
        Command::Report(args) => report::run(shared, &args).await,
        Command::Cancel(args) => train::cancel(shared, &args).await,
        Command::Schedule(command) => schedule::run(shared, &command).await,
        Command::Schema(command) => schema::run(shared, &command).await,
        Command::Models { command } => models::run(shared, &command.unwrap_or(models::Models::List)).await,
        Command::Users(command) => users::run(shared, &command).await,
        Command::Items(command) => items::run(shared, &command).await,
        Command::Export(args) => export::run(shared, &args).await,
        Command::Import(args) => import::run(shared, &args).await,
        Command::Imports(command) => imports::run(shared, &command).await,
        Command::Generate(args) => generate::run(&args),
    }
}

// clap ends a process of wrong usage by itself, with the code that we promise.
const _: () = assert!(Exit::Usage as u8 == 2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn nodes_may_be_repeated_or_separated_by_commas() {
        let cli = Cli::try_parse_from(["docent", "jobs", "--node", "a:1,b:2", "--node", "c:3"]).unwrap();
        assert_eq!(cli.shared.nodes, ["a:1", "b:2", "c:3"]);
        assert!(Cli::try_parse_from(["docent", "jobs", "--timeout", "x"]).is_err());
        // A global flag must not share its id with a command's own: clap notices only when both are read.
        assert!(Cli::try_parse_from(["docent", "up", "--nodes", "3", "--node", "a:1"]).is_ok());
    }
}
