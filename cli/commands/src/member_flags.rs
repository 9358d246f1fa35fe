//! The flags of the commands that run a member or read its files. The binary implements those commands.

use std::path::PathBuf;

/// Flags of a member.
#[derive(Debug, Default, clap::Args)]
pub struct MemberArgs {
    /// Path to the settings file; without it, the settings come from the environment and --set alone
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Override a setting, e.g. --set raft.heartbeat_interval_ms=100. Environment variables also work:
    /// DOCENT_NODE__RAFT__HEARTBEAT_INTERVAL_MS=100 (DOCENT_COORDINATOR__... for a coordinator). Separate the entries
    /// of a list with commas
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}

/// Subcommands of `docent config`.
#[derive(Debug, clap::Subcommand)]
pub enum ConfigCommand {
    /// Validate a member's settings and the files that they name, and show where each value comes from; run it as the
    /// member's user and with its environment
    Check(CheckArgs),
    /// Print the limits, schemas, scenarios and training schedules of a running cluster, for `docent apply`
    Export,
}

/// Arguments of `docent config check`.
#[derive(Debug, clap::Args)]
pub struct CheckArgs {
    /// The kind of member
    #[arg(value_enum)]
    pub role: MemberRole,
    #[command(flatten)]
    pub member: MemberArgs,
    /// Also show the settings that have their default values
    #[arg(long)]
    pub all: bool,
    /// Print only warnings and errors
    #[arg(long, conflicts_with = "all")]
    pub quiet: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum MemberRole {
    Node,
    Coordinator,
}

/// Subcommands of `docent data-dir`.
#[derive(Debug, clap::Subcommand)]
pub enum DataDirCommand {
    /// Decode every file and search it for a text; fails if the text is found or a file cannot be searched
    Search {
        /// The text to search for, such as an attribute of an erased user; case matters
        #[arg(allow_hyphen_values = true, value_parser = clap::builder::NonEmptyStringValueParser::new())]
        text: String,
        /// The data directory of a stopped node or coordinator, or a copy of one
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
    },
}
