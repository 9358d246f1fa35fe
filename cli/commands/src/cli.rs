//! The command line: its global flags, the dispatch to each command, and the final error message and exit code.

use crate::collection_flag;
use crate::commands::{
    apply, audience, backup, check, collections, completions, connect, data_key, data_quality, demo, encoder, evaluate,
    experiments, export, features, generate, import, imports, items, jobs, keys, manpages, models, placement, profile,
    purge, recommend, recover, report, results, rows, scenario, schedule, schema, secret, setup, status, train, tune,
    up, upgrade, users, verify,
};
use crate::database_flags::{ConnectDatabaseArgs, DatabaseFlags, DatabaseRows};
use crate::error::{CliError, ExitStatusCode, Result};
use crate::global_flags::GlobalFlags;
use crate::help;
use crate::member_flags::{CheckArgs, ConfigCommand, DataDirCommand, MemberArgs};
use crate::output;
use crate::path_arguments;
use clap::{ArgMatches, Command, CommandFactory, FromArgMatches, Parser, Subcommand};
use docent_types::text_encoder::runtime::EncoderRuntime;
use futures::future::LocalBoxFuture;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// A recommender you run like a database: one binary, several machines, no other servers.
#[derive(Debug, Parser)]
#[command(
    name = "docent",
    after_help = "Exit codes: 0 success, 1 failed, 2 wrong usage, 3 cluster unreachable or not ready, \
                  4 too many rejected lines, 5 apply --dry-run found differences."
)]
pub struct Cli {
    #[command(flatten)]
    pub flags: GlobalFlags,
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Run a local cluster of separate processes in the foreground
    Up(up::UpArgs),
    /// Run an end-to-end demo: start a cluster, import, train, recommend, kill a node, stop
    Demo(demo::DemoArgs),
    /// Generate the secrets, settings and keys of a production cluster on machines
    #[command(subcommand)]
    Setup(setup::SetupCommand),
    /// Run one coordinator
    Coordinator(MemberArgs),
    /// Run one node
    Node(MemberArgs),
    /// Validate the settings of a node or a coordinator, or export a cluster's configuration
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Create or rotate the cluster secret, or print its CA certificate
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    /// Create the data key, under which nodes store user ids as pseudonyms
    #[command(subcommand)]
    DataKey(data_key::DataKeyCommand),
    /// Create, list and revoke join tokens for nodes
    #[command(subcommand)]
    Token(secret::TokenCommand),
    /// Show members, shards, the live model and readiness
    Status(status::StatusArgs),
    /// Say what a cluster lacks for production, such as backups, monitoring or a proxy
    Check(check::ProductionCheckArgs),
    /// Create, list, limit or drop collections, which are independent catalogs
    #[command(subcommand)]
    Collections(collections::CollectionsCommand),
    /// Make the cluster match a configuration file
    Apply(apply::ApplyArgs),
    /// Create, list or revoke API keys
    #[command(subcommand)]
    Keys(keys::KeysCommand),
    /// List, drain, resume or remove nodes
    #[command(subcommand)]
    Nodes(placement::NodesCommand),
    /// List shards and move their replicas
    #[command(subcommand)]
    Shards(placement::ShardsCommand),
    /// Plan and carry out the recovery of coordinators and shards that lost their majority
    Recover(recover::RecoverArgs),
    /// Show the members' versions, or finalize an upgrade
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Compare the replicas of every shard by digest
    Verify(verify::VerifyArgs),
    /// Remove erased and deleted personal data from the files of all nodes
    Purge(purge::PurgeArgs),
    /// Search the files of a stopped member
    #[command(subcommand)]
    DataDir(DataDirCommand),
    /// Create, list, show, restore or expire backups
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Recommend items to a user
    Recommend(recommend::RecommendArgs),
    /// List the items that are bought in the same order as some items
    BoughtTogether(recommend::BoughtTogetherArgs),
    /// List the items that a user has bought and may want again
    BuyAgain(recommend::BuyAgainArgs),
    /// Fill the rows of a page without repeating an item
    Rows(rows::RowsArgs),
    /// List items similar to an item
    Similar(recommend::SimilarArgs),
    /// List the most popular items
    Popular(recommend::PopularArgs),
    /// List the items whose likes are rising most
    Trending(recommend::PopularArgs),
    /// List the items to ask a new user about
    Onboarding(recommend::OnboardingArgs),
    /// Explain why an item is or is not recommended to a user
    Explain(recommend::ExplainArgs),
    /// List the users who should hear of an item, best first
    Audience(audience::AudienceArgs),
    /// Inspect the inputs of the ranker
    #[command(subcommand)]
    Features(features::FeaturesCommand),
    /// Store filters, boosts, pins, reserves and caps under a name
    #[command(subcommand)]
    Scenario(scenario::ScenarioCommand),
    /// Train a model and make it live
    Train(train::TrainArgs),
    /// Evaluate a model version or trial settings on held-out data, or compare candidates
    Evaluate(evaluate::EvaluateArgs),
    /// List training jobs, or show one
    Jobs {
        #[command(subcommand)]
        command: Option<jobs::JobsCommand>,
    },
    /// Search for the best hyperparameters on held-out data
    #[command(subcommand)]
    Tune(tune::TuneCommand),
    /// Print the address at which the console shows a training job and the quality of its model
    Report(report::ReportArgs),
    /// Cancel a training job
    Cancel(train::CancelArgs),
    /// Schedule training at an interval or after a number of new events
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    /// Show or change the schema of event types and attributes
    #[command(subcommand)]
    Schema(schema::SchemaCommand),
    /// Show, set or remove the sentence model that encodes items' texts
    Encoder {
        #[command(subcommand)]
        command: Option<encoder::EncoderCommand>,
    },
    /// List, import, activate or roll back model versions
    Models {
        #[command(subcommand)]
        command: Option<models::ModelsCommand>,
    },
    /// Compare models and scenarios on real users
    Experiments {
        #[command(subcommand)]
        command: Option<experiments::ExperimentsCommand>,
    },
    /// Manage users: profile, events, consent, blocked items, erasure
    #[command(subcommand)]
    Users(users::UsersCommand),
    /// List, show, take down, restore or delete items
    #[command(subcommand)]
    Items(items::ItemsCommand),
    /// Export events, items, users, vectors or recommendations
    Export(export::ExportArgs),
    /// Import events, items or users
    Import(import::ImportArgs),
    /// List past imports or undo one
    #[command(subcommand)]
    Imports(imports::ImportsCommand),
    /// Store the events, items or users of a database or a stream continuously
    #[command(subcommand)]
    Connect(connect::ConnectCommand),
    /// Look for problems in the stored data and in what lists have shown, and show what the collector has not used
    DataQuality,
    /// Show what lists have earned, by scenario, item or day
    Results(results::ResultsArgs),
    /// Generate a synthetic dataset
    Generate(generate::GenerateArgs),
    /// Store the addresses, CA and API key of a cluster under a name
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Print a shell completion script
    Completions(completions::CompletionsArgs),
    /// Write a manual page for every command
    Manpages(manpages::ManpagesArgs),
}

/// What the binary supplies: its version, and the commands that need the code of a node, a coordinator or a
/// connector. This crate depends on none of those, so it compiles beside them and not again when they change.
pub trait BinaryCommands {
    /// Returns the text of `--version`.
    fn version_text(&self) -> String;
    /// Returns true for a build that is too slow for production, which servers then say when they start.
    fn is_unoptimised(&self) -> bool;
    /// Returns the library that runs text encoders, or `None` if the build has left it out.
    fn encoder_runtime(&self) -> Option<Arc<dyn EncoderRuntime>>;
    /// Runs `docent coordinator`.
    fn run_coordinator<'a>(&self, flags: &'a GlobalFlags, args: &'a MemberArgs) -> CommandFuture<'a>;
    /// Runs `docent node`.
    fn run_node<'a>(&self, flags: &'a GlobalFlags, args: &'a MemberArgs) -> CommandFuture<'a>;
    /// Runs `docent config check`.
    fn check_config(&self, flags: &GlobalFlags, args: &CheckArgs) -> Result<()>;
    /// Runs `docent data-dir`.
    fn search_data_dir(&self, flags: &GlobalFlags, command: &DataDirCommand) -> Result<()>;
    /// Runs `docent recover --coordinator` with a coordinator's settings file and the nodes of `--give-up`.
    fn recover_coordinators<'a>(
        &self,
        flags: &'a GlobalFlags,
        config: Option<PathBuf>,
        given_up: &'a [u64],
    ) -> CommandFuture<'a>;
    /// Runs `docent connect kafka`, whose flags have been validated.
    fn connect_kafka<'a>(&self, flags: &'a GlobalFlags, args: &'a connect::KafkaArgs) -> CommandFuture<'a>;
    /// Reads all rows of the queries of `docent import database`.
    fn read_database<'a>(&self, database: &'a DatabaseFlags) -> CommandFuture<'a, DatabaseRows>;
    /// Runs `docent connect database`.
    fn connect_database<'a>(&self, flags: &'a GlobalFlags, args: &'a ConnectDatabaseArgs) -> CommandFuture<'a>;
}

/// A running command.
pub type CommandFuture<'a, T = ()> = LocalBoxFuture<'a, Result<T>>;

fn root_command(binary: &dyn BinaryCommands) -> Command {
    help::hide_unused_connection_flags(Cli::command()).version(binary.version_text())
}

/// Parses the process's command line, runs the command and returns the exit code.
pub fn main(binary: &dyn BinaryCommands) -> ExitCode {
    docent_unpack::run_if_child();
    let command = help::with_grouped_commands(path_arguments::reject_urls(root_command(binary)));
    let matches = help::hide_rarely_used(command).get_matches();
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let output_format = cli.flags.output;
    match check_collection_flag(&mut cli.flags, &matches).and_then(|()| run_in_runtime(cli, binary)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            failure.print(output_format);
            ExitCode::from(failure.exit_code as u8)
        }
    }
}

/// Refuses `--collection` where it would have no effect. The variable is meant for a whole session, so such commands
/// only disregard it.
fn check_collection_flag(flags: &mut GlobalFlags, matches: &ArgMatches) -> Result<()> {
    let Some((command, arguments)) = matches.subcommand() else { return Ok(()) };
    flags.is_cluster_wide = !collection_flag::applies_to(command, arguments.subcommand_name().unwrap_or_default());
    let Some(name) = flags.collection.clone() else { return Ok(()) };
    if flags.is_cluster_wide {
        return Err(CliError::usage("this command does not act in one collection; leave out --collection"));
    }
    collection_flag::remember(name);
    Ok(())
}

fn run_in_runtime(cli: Cli, binary: &dyn BinaryCommands) -> Result<()> {
    if matches!(cli.command, CliCommand::Coordinator(_) | CliCommand::Node(_)) {
        // This must happen before other threads exist, because the kernel ties the request to the calling thread.
        crate::local::children::exit_with_parent()?;
    }
    let is_server = matches!(
        cli.command,
        CliCommand::Up(_) | CliCommand::Demo(_) | CliCommand::Coordinator(_) | CliCommand::Node(_)
    );
    if binary.is_unoptimised() && is_server {
        output::print_note(format!("docent {}", binary.version_text()));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CliError::failed(format!("cannot start threads: {error}")))?;
    let outcome = runtime.block_on(dispatch(cli, binary));
    // A reader thread may still be blocked on a disk. Its result is no longer needed, so do not wait for it.
    runtime.shutdown_timeout(Duration::from_secs(1));
    outcome
}

async fn dispatch(cli: Cli, binary: &dyn BinaryCommands) -> Result<()> {
    let flags = &cli.flags;
    match cli.command {
        CliCommand::Up(args) => up::run(flags, &args).await,
        CliCommand::Demo(args) => demo::run(&args).await,
        CliCommand::Coordinator(args) => binary.run_coordinator(flags, &args).await,
        CliCommand::Node(args) => binary.run_node(flags, &args).await,
        CliCommand::Config(ConfigCommand::Check(args)) => binary.check_config(flags, &args),
        CliCommand::Config(ConfigCommand::Export) => apply::run_export(flags).await,
        CliCommand::Apply(args) => apply::run(flags, &args).await,
        CliCommand::Collections(command) => collections::run(flags, command).await,
        CliCommand::DataKey(command) => data_key::run(flags, &command),
        CliCommand::Secret(command) => secret::run_secret(flags, &command),
        CliCommand::Token(command) => secret::run_token(flags, &command).await,
        CliCommand::Status(args) => status::run(flags, &args).await,
        CliCommand::Check(args) => check::run(flags, &args).await,
        CliCommand::Setup(command) => setup::run(flags, &command).await,
        CliCommand::Keys(command) => keys::run(flags, &command).await,
        CliCommand::Nodes(command) => placement::run_nodes(flags, &command).await,
        CliCommand::Shards(command) => placement::run_shards(flags, &command).await,
        CliCommand::Recover(args) => recover::run(flags, &args, binary).await,
        CliCommand::Upgrade(command) => upgrade::run(flags, &command).await,
        CliCommand::Verify(args) => verify::run(flags, &args).await,
        CliCommand::Purge(args) => purge::run(flags, &args).await,
        CliCommand::DataDir(command) => binary.search_data_dir(flags, &command),
        CliCommand::Backup(command) => backup::run(flags, &command).await,
        CliCommand::Recommend(args) => recommend::run_recommend(flags, &args).await,
        CliCommand::Explain(args) => recommend::run_explain(flags, &args).await,
        CliCommand::Audience(args) => audience::run(flags, &args).await,
        CliCommand::Features(command) => features::run(flags, &command).await,
        CliCommand::Scenario(command) => scenario::run(flags, &command).await,
        CliCommand::BoughtTogether(args) => recommend::run_bought_together(flags, &args).await,
        CliCommand::BuyAgain(args) => recommend::run_buy_again(flags, &args).await,
        CliCommand::Rows(args) => rows::run(flags, &args).await,
        CliCommand::Similar(args) => recommend::run_similar(flags, &args).await,
        CliCommand::Popular(args) => recommend::run_popular(flags, &args).await,
        CliCommand::Trending(args) => recommend::run_trending(flags, &args).await,
        CliCommand::Onboarding(args) => recommend::run_onboarding(flags, &args).await,
        CliCommand::Train(args) => train::run_train(flags, &args).await,
        CliCommand::Evaluate(args) => evaluate::run(flags, &args).await,
        CliCommand::Jobs { command } => jobs::run(flags, command).await,
        CliCommand::Tune(command) => tune::run(flags, &command).await,
        CliCommand::Report(args) => report::run(flags, &args).await,
        CliCommand::Cancel(args) => train::run_cancel(flags, &args).await,
        CliCommand::Schedule(command) => schedule::run(flags, &command).await,
        CliCommand::Schema(command) => schema::run(flags, &command).await,
        CliCommand::Encoder { command } => {
            encoder::run(flags, command.unwrap_or(encoder::EncoderCommand::Show), binary).await
        }
        CliCommand::Models { command } => models::run(flags, &command.unwrap_or(models::ModelsCommand::List)).await,
        CliCommand::Experiments { command } => {
            experiments::run(flags, command.unwrap_or(experiments::ExperimentsCommand::List)).await
        }
        CliCommand::Users(command) => users::run(flags, &command).await,
        CliCommand::Items(command) => items::run(flags, &command).await,
        CliCommand::Export(args) => export::run(flags, &args).await,
        CliCommand::Import(args) => import::run(flags, &args, binary).await,
        CliCommand::Imports(command) => imports::run(flags, &command).await,
        CliCommand::Connect(command) => connect::run(flags, &command, binary).await,
        CliCommand::DataQuality => data_quality::run(flags).await,
        CliCommand::Results(args) => results::run(flags, args).await,
        CliCommand::Generate(args) => generate::run(&args),
        CliCommand::Profile(command) => profile::run(flags, &command),
        CliCommand::Completions(args) => completions::run(&args, root_command(binary)),
        CliCommand::Manpages(args) => manpages::run(&args, root_command(binary)),
    }
}

// clap exits by itself on a usage error. Its exit code must be the documented one.
const _: () = assert!(ExitStatusCode::Usage as u8 == 2);
