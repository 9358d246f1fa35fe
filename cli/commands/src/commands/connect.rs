//! `docent connect`. The flags are in every build, and each connector only in those with the feature of its name.

use crate::cli::BinaryCommands;
use crate::commands::import::{EventFlags, EventFormatFlag, MAX_CONCURRENT_BATCHES, TextFlags, check_range};
use crate::database_flags::ConnectDatabaseArgs;
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::import::registry;
use crate::output;
use docent_client::GrpcClient;
use docent_ingest::columns;
use docent_ingest::stream::StreamFormat;
use docent_proto::v1;
use docent_types::limits::MAX_BATCH_SIZE;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The longest name that Kafka allows for a topic.
const MAX_TOPIC_BYTES: usize = 249;

/// Subcommands of `docent connect`.
#[derive(Debug, clap::Subcommand)]
pub enum ConnectCommand {
    /// Poll queries on PostgreSQL or MySQL until stopped, and store what has changed
    Database(Box<ConnectDatabaseArgs>),
    /// Store the JSON records of Kafka topics until stopped; several copies with the same --group share the work
    Kafka(Box<KafkaArgs>),
    /// Stop reporting a connector or a regular import as missing; its data and its position are kept
    Retire {
        /// The name that `docent status` shows, or `events` for events that have stopped on purpose
        name: String,
    },
}

/// Flags of `docent connect kafka`.
#[derive(Debug, clap::Args)]
#[command(
    mut_arg("timestamp", |flag| flag.help("Timestamp for events without one [default: the Kafka record's timestamp]")),
    mut_arg("encoding", |flag| flag.help("Character encoding of the records, such as latin1 [default: utf-8]"))
)]
pub struct KafkaArgs {
    /// Topics to read
    #[arg(required = true, value_name = "TOPIC", value_parser = parse_topic)]
    pub topics: Vec<String>,
    /// Consumer group, under which Kafka keeps the position [default: group.id of --properties, or docent-TOPICS.ID,
    /// in a collection docent.COLLECTION.TOPICS.ID; the id differs for each cluster, restored copy and --kind]
    #[arg(long, value_name = "NAME")]
    pub group: Option<String>,
    /// Where a new group starts; one whose offsets Kafka has discarded continues with the oldest record
    #[arg(long, value_enum, default_value_t)]
    pub start: StartPosition,
    /// Exit once the group has stored everything that the topics held when this command began
    #[arg(long)]
    pub until_end: bool,
    /// Show how the first records would be read; store nothing and commit nothing
    #[arg(long, conflicts_with = "until_end")]
    pub dry_run: bool,
    /// What the records hold
    #[arg(long, value_enum, default_value_t)]
    pub kind: RecordKind,
    /// Map fields to JSON keys, with dots for nested keys: --map user_id=who.id,item_id=sku
    #[arg(long, value_parser = columns::parse_map_pairs, value_name = "FIELD=KEY,...")]
    pub map: Vec<columns::MapPairs>,
    /// Form of the records of events
    #[arg(long, value_enum, default_value_t)]
    format: EventFormatFlag,
    #[command(flatten)]
    text: TextFlags,
    #[command(flatten)]
    events: EventFlags,
    /// Remove the fields of an item or a user that its record does not have; by default they are kept
    #[arg(long)]
    pub replace: bool,
    /// Topic that receives each bad record, with its reason and origin in headers
    #[arg(long, value_name = "TOPIC", value_parser = parse_topic)]
    pub dead_letter_topic: Option<String>,
    /// File to which each bad record is appended as a line of JSON, with its reason and origin [default:
    /// docent-dead-letters.jsonl, with the reason and origin but without the record]
    #[arg(long, value_name = "FILE", conflicts_with = "dead_letter_topic")]
    pub dead_letter_file: Option<PathBuf>,
    /// Address on which to serve /metrics for Prometheus, without TLS or a key
    #[arg(long, value_name = "IP:PORT")]
    pub metrics_listen: Option<SocketAddr>,
    /// Largest number of records per batch, 1 to 10000
    #[arg(long, default_value_t = 10_000)]
    pub batch: usize,
    /// Number of batches that are sent concurrently, 1 to 64
    #[arg(long, default_value_t = 4)]
    pub parallel: usize,
    #[command(flatten)]
    pub connection: BrokerFlags,
}

/// Flags for connecting to Kafka's brokers.
#[derive(Debug, Default, clap::Args)]
pub struct BrokerFlags {
    /// Brokers to ask for the rest of the Kafka cluster [default: bootstrap.servers of --properties]
    #[arg(long, value_name = "HOST:PORT,...", required_unless_present = "properties")]
    pub brokers: Option<String>,
    /// Connect to the brokers with TLS; implied by the flags for certificates and for SASL
    #[arg(long)]
    pub broker_tls: bool,
    /// PEM file of the CA that issued the brokers' certificates [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    pub broker_ca_file: Option<PathBuf>,
    /// PEM file of the certificate to present to the brokers
    #[arg(long, value_name = "FILE", requires = "client_key_file")]
    pub client_cert_file: Option<PathBuf>,
    /// PEM file of the private key of that certificate
    #[arg(long, value_name = "FILE", requires = "client_cert_file")]
    pub client_key_file: Option<PathBuf>,
    /// Sign in to the brokers with this SASL mechanism
    #[arg(long, value_enum, value_name = "MECHANISM")]
    pub sasl: Option<SaslMechanism>,
    /// User name for SASL
    #[arg(long, value_name = "NAME")]
    pub sasl_username: Option<String>,
    /// File that holds the password for SASL [default: the value of DOCENT_KAFKA_PASSWORD]
    #[arg(long, value_name = "FILE")]
    pub sasl_password_file: Option<PathBuf>,
    /// File with further settings of librdkafka, one NAME=VALUE on each line
    #[arg(long, value_name = "FILE")]
    pub properties: Option<PathBuf>,
}

/// The values of `--start`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum StartPosition {
    /// At the oldest record that the topic still has
    #[default]
    Earliest,
    /// After the newest record
    Latest,
}

/// The values of `--kind`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum RecordKind {
    #[default]
    Events,
    Items,
    Users,
}

/// The values of `--sasl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum SaslMechanism {
    Plain,
    #[value(name = "scram-sha-256")]
    ScramSha256,
    #[value(name = "scram-sha-512")]
    ScramSha512,
}

/// Checks a topic's name by Kafka's rules. librdkafka would take a name that starts with `^` for a pattern.
fn parse_topic(name: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=MAX_TOPIC_BYTES).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(name.to_owned());
    }
    Err(format!("a topic's name has 1 to {MAX_TOPIC_BYTES} letters, digits, dots, underscores or hyphens"))
}

impl KafkaArgs {
    /// Rejects values that are out of range, and flags that do not fit together.
    fn validate(&self) -> Result<()> {
        check_range("--batch", self.batch, MAX_BATCH_SIZE)?;
        check_range("--parallel", self.parallel, MAX_CONCURRENT_BATCHES)?;
        if self.replace && self.kind == RecordKind::Events {
            return Err(CliError::usage("--replace applies to items and users, not to events"));
        }
        let defaults = self.stream_format()?.defaults;
        let has_event_flags =
            !defaults.event_type.is_empty() || defaults.timestamp_ms.is_some() || defaults.unrated.is_some();
        if has_event_flags && self.kind != RecordKind::Events {
            return Err(CliError::usage("--type, --timestamp and --unrated apply to events, not to items or users"));
        }
        // An invalid default type would turn every record into a dead letter.
        if !defaults.event_type.is_empty() {
            docent_types::event::validate_name("--type", &defaults.event_type)
                .map_err(|error| CliError::usage(error.message))?;
        }
        if self.dead_letter_topic.as_ref().is_some_and(|topic| self.topics.contains(topic)) {
            return Err(CliError::usage("--dead-letter-topic names a topic that is read, so bad records would loop"));
        }
        Ok(())
    }

    /// Returns how the records are to be read.
    ///
    /// # Errors
    /// `--timestamp` is not a time.
    pub fn stream_format(&self) -> Result<StreamFormat> {
        let defaults = self.events.defaults(&self.text)?;
        Ok(StreamFormat {
            map: self.map.concat(),
            event_format: self.format.into(),
            encoding: self.text.encoding,
            defaults,
        })
    }
}

/// Runs a connector until it is stopped.
pub async fn run(flags: &GlobalFlags, command: &ConnectCommand, binary: &dyn BinaryCommands) -> Result<()> {
    match command {
        ConnectCommand::Database(args) => binary.connect_database(flags, args).await,
        ConnectCommand::Kafka(args) => {
            args.validate()?;
            binary.connect_kafka(flags, args).await
        }
        ConnectCommand::Retire { name } => retire(flags, name).await,
    }
}

async fn retire(flags: &GlobalFlags, name: &str) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let request = v1::UpdateConnectorRequest { name: name.to_owned(), is_retired: true, ..Default::default() };
    cluster.call_at_most_once(GrpcClient::update_connector, request).await?;
    registry::retire_connector(&cluster, name).await?;
    if flags.is_json() {
        output::print_json(&serde_json::json!({ "retired": name }));
    } else {
        output::print_line(format!("retired '{name}'; it is watched again if it resumes"));
    }
    Ok(())
}
