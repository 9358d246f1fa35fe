//! The flags of `docent import database` and `docent connect database`, and the rows that the drivers return. The flags
//! are in every build, and the drivers only in those with the feature `database`.

use crate::import::order_answers::OrderAnswerFlags;
use docent_ingest::file::InputFile;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The upper limit of all durations, which is 30 days.
const MAX_SECONDS: u64 = 30 * 86_400;

/// A database and the queries to run on it.
#[derive(Clone, Debug, clap::Args)]
pub struct DatabaseFlags {
    /// postgres://USER@HOST:PORT/DATABASE or mysql://..., without the password; it may have the parameters sslmode,
    /// sslrootcert and socket [default: the value of DOCENT_DATABASE_URL, which may have the password]
    #[arg(value_name = "URL")]
    pub url: Option<String>,
    /// File that holds the password [default: the value of DOCENT_DATABASE_PASSWORD]
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Query that returns a row for each item, or @FILE that holds it
    #[arg(long, value_name = "SQL", allow_hyphen_values = true)]
    #[arg(required_unless_present_any = ["events_query", "users_query"])]
    pub items_query: Option<String>,
    /// Query that returns events or order lines, or @FILE; :since stands for the time from which changes are needed
    #[arg(long, value_name = "SQL", allow_hyphen_values = true)]
    pub events_query: Option<String>,
    /// Query that returns a row for each user, or @FILE; it may use :since too
    #[arg(long, value_name = "SQL", allow_hyphen_values = true)]
    pub users_query: Option<String>,
    /// Columns of --events-query to store as event context
    #[arg(long, value_delimiter = ',', value_name = "COLUMN,...", requires = "events_query")]
    pub context: Vec<String>,
    /// The zone of the times in columns that have none. Without it they are read as UTC, but `:since` allows for any.
    #[arg(skip)]
    pub time_zone: Option<String>,
    /// Time limit for reading the rows of one query
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub query_timeout: u64,
}

/// Flags of `docent import database`.
#[derive(Debug, clap::Args)]
pub struct ImportDatabaseArgs {
    #[command(flatten)]
    pub database: DatabaseFlags,
    /// Hide every item that --items-query does not return
    #[arg(long, requires = "items_query")]
    pub whole_catalog: bool,
    /// Confirm that --whole-catalog may hide most of the catalog
    #[arg(long, requires = "whole_catalog")]
    pub confirm_hiding: bool,
}

/// Flags of `docent connect database`.
#[derive(Debug, clap::Args)]
pub struct ConnectDatabaseArgs {
    #[command(flatten)]
    pub database: DatabaseFlags,
    #[command(flatten)]
    pub orders: OrderAnswerFlags,
    /// Pause between two polls
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_SECONDS))]
    pub interval: u64,
    /// How far :since lies before the last complete poll; it must exceed the longest transaction
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_SECONDS))]
    pub overlap: u64,
    /// Exit after one poll
    #[arg(long)]
    pub once: bool,
    /// Reconcile in the first poll, even if that is not due: read all rows, and remove the lines of deleted ones
    #[arg(long)]
    pub reconcile: bool,
    /// Time between two reconciliations [default: an hour, or 50 times what the last one took; 0 with --once]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(0..=MAX_SECONDS))]
    pub reconcile_interval: Option<u64>,
    /// Keep all lines that --events-query no longer returns, for a source that archives orders of any age
    #[arg(long, requires = "events_query")]
    pub keep_missing_lines: bool,
    /// Confirm that the poll of --once may remove any number of lines
    #[arg(long, requires = "once", conflicts_with = "keep_missing_lines")]
    pub confirm_removal: bool,
    /// Number of rejected rows with which --once still succeeds; the other rows are stored in any case
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub max_errors: u64,
    /// File that gets all rejected rows of the latest reconciliation, or of --once
    #[arg(long, value_name = "FILE")]
    pub rejects: Option<PathBuf>,
    /// Keep showing the items that --items-query does not return, for a catalog that has further sources
    #[arg(long, requires = "items_query")]
    pub keep_missing: bool,
    /// Confirm that the poll of --once may hide most of the catalog
    #[arg(long, requires = "once", conflicts_with = "keep_missing")]
    pub confirm_hiding: bool,
    /// Address on which to serve /metrics for Prometheus, without TLS or a key
    #[arg(long, value_name = "IP:PORT")]
    pub metrics_listen: Option<SocketAddr>,
}

/// The complete result of one query, as CSV.
#[derive(Clone)]
pub struct QueryRows {
    /// The header and all rows.
    pub table: InputFile,
    /// The header alone.
    pub header: InputFile,
    pub row_count: u64,
    /// The columns that hold times of day without a zone. If the collection has one, `table` has them in UTC.
    pub local_time_columns: Vec<String>,
}

/// The results of the queries that the flags have.
#[derive(Default)]
pub struct DatabaseRows {
    pub items: Option<QueryRows>,
    pub users: Option<QueryRows>,
    pub events: Option<QueryRows>,
}
