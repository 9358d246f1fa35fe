//! `docent collections create|list|describe|set-limits|drop|undrop`.

use crate::byte_size::ByteSize;
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::output::{self, format_bytes, format_count, format_time};
use docent_api::collections::{CollectionLimitsChange, parse_keep_ms};
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::Error;
use docent_types::collection::CollectionPhase;
use std::io::IsTerminal;
use std::str::FromStr;

/// Subcommands of `docent collections`.
#[derive(Debug, clap::Subcommand)]
pub enum CollectionsCommand {
    /// Create an empty collection, and wait until it takes writes
    Create {
        /// 1 to 63 characters from a-z, 0-9, - and _
        name: String,
        #[command(flatten)]
        limits: LimitFlags,
        /// Number of user shards at first; `docent shards split` adds more. Default: 1
        #[arg(long, value_name = "COUNT")]
        user_shards: Option<u32>,
        /// Number of item shards at first. Default: 1
        #[arg(long, value_name = "COUNT")]
        item_shards: Option<u32>,
        /// Use the pseudonyms of this collection, to import its exports with their erasures. Default: its own
        #[arg(long, value_name = "NAME")]
        pseudonym_scope: Option<String>,
    },
    /// List the collections with their limits
    List,
    /// Show a collection's limits, usage and live model
    Describe {
        /// The collection's name. Default: the one that --collection or the API key selects
        name: Option<String>,
    },
    /// Change some limits of a collection; the others stay as they are
    SetLimits {
        /// The collection's name
        name: String,
        #[command(flatten)]
        limits: LimitFlags,
    },
    /// Stop serving a collection now, and delete it with its keys later
    Drop {
        /// The collection's name
        name: String,
        /// The name again. Without it, a terminal asks for the name
        #[arg(long, value_name = "NAME")]
        confirm: Option<String>,
        /// Time during which the drop can be taken back, 0s to 30d. Default: 7d
        #[arg(long, value_name = "DURATION", value_parser = parse_keep_ms)]
        keep: Option<u64>,
    },
    /// Take a drop back
    Undrop {
        /// The collection's name
        name: String,
    },
}

/// The flags that set limits.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct LimitFlags {
    /// Requests per second on each node, or `none`
    #[arg(long, value_name = "COUNT")]
    requests_per_second: Option<LimitValue<u32>>,
    /// Size of all users, items and events without their replicas, such as 10GiB, or `none`
    #[arg(long, value_name = "SIZE")]
    stored_bytes: Option<LimitValue<ByteSize>>,
    /// Size of one model version, such as 500MB, or `none`
    #[arg(long, value_name = "SIZE")]
    model_bytes: Option<LimitValue<ByteSize>>,
}

impl LimitFlags {
    fn to_change(self) -> CollectionLimitsChange {
        CollectionLimitsChange {
            requests_per_second: self.requests_per_second.map(|LimitValue(limit)| limit),
            stored_bytes: self.stored_bytes.map(|LimitValue(limit)| limit.map(|size| size.0)),
            model_bytes: self.model_bytes.map(|LimitValue(limit)| limit.map(|size| size.0)),
        }
    }
}

/// A limit, or the word `none`.
#[derive(Clone, Copy, Debug)]
struct LimitValue<T>(Option<T>);

impl<T: FromStr> FromStr for LimitValue<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        Ok(LimitValue(if text == "none" { None } else { Some(text.parse()?) }))
    }
}

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: CollectionsCommand) -> Result<()> {
    // The name is an argument of these calls. A dropped collection could not be selected.
    let cluster = flags.cluster_client()?.without_collection();
    let collection = match command {
        CollectionsCommand::List => return list(flags, &cluster).await,
        CollectionsCommand::Create { name, limits, user_shards, item_shards, pseudonym_scope } => {
            let existed = fetch(&cluster, &name).await.is_ok();
            let limits = Some(limits.to_change().apply_to(Default::default()).into());
            let request = v1::CreateCollectionRequest { name, limits, user_shards, item_shards, pseudonym_scope };
            let created = cluster.call_idempotent(GrpcClient::create_collection, request).await?;
            let outcome = if existed { "existed already" } else { "is ready" };
            output::print_note(format!("collection {0} {outcome}; select it with --collection {0}", created.name));
            created
        }
        CollectionsCommand::Describe { name } => {
            let name = name.or(flags.collection()?.map(String::from)).unwrap_or_default();
            let request = v1::GetCollectionRequest { name, without_usage: false };
            cluster.call_idempotent(GrpcClient::get_collection, request).await?
        }
        CollectionsCommand::SetLimits { name, limits } => {
            let change = limits.to_change();
            if change == CollectionLimitsChange::default() {
                return Err(CliError::usage("give --requests-per-second, --stored-bytes or --model-bytes"));
            }
            let current = fetch(&cluster, &name).await?.limits.unwrap_or_default();
            let request = v1::SetCollectionLimitsRequest { name, limits: Some(change.apply_to(current.into()).into()) };
            cluster.call_idempotent(GrpcClient::set_collection_limits, request).await?
        }
        CollectionsCommand::Drop { name, confirm, keep } => {
            let confirm = confirm.map_or_else(|| ask_for_name(&name), Ok)?;
            let request = v1::DropCollectionRequest { name, confirm, keep_ms: keep };
            let dropped = cluster.call_idempotent(GrpcClient::drop_collection, request).await?;
            if keep != Some(0) {
                output::print_note(format!("`docent collections undrop {}` takes the drop back", dropped.name));
            }
            dropped
        }
        CollectionsCommand::Undrop { name } => {
            cluster.call_idempotent(GrpcClient::undrop_collection, v1::UndropCollectionRequest { name }).await?
        }
    };
    if flags.is_json() {
        output::print_json(&collection);
    } else {
        print_collection(&collection);
    }
    Ok(())
}

async fn fetch(cluster: &ClusterClient, name: &str) -> Result<v1::Collection, Error> {
    let request = v1::GetCollectionRequest { name: name.to_owned(), without_usage: true };
    cluster.call_idempotent(GrpcClient::get_collection, request).await
}

fn ask_for_name(name: &str) -> Result<String> {
    let warning = format!("this drops collection {name} with its users, items, events, models and keys");
    if !std::io::stdin().is_terminal() {
        return Err(CliError::usage(warning).with_hint(format!("nothing was changed; add --confirm {name}")));
    }
    output::print_note(format!("{warning}; type its name to go on:"));
    let mut line = String::new();
    std::io::stdin()
        .read_line(&mut line)
        .map_err(|error| CliError::failed(format!("cannot read the name: {error}")))?;
    Ok(line.trim().to_owned())
}

async fn list(flags: &GlobalFlags, cluster: &ClusterClient) -> Result<()> {
    let response = cluster.call_idempotent(GrpcClient::list_collections, v1::ListCollectionsRequest {}).await?;
    if flags.is_json() {
        output::print_json(&response);
        return Ok(());
    }
    let rows = response.collections.iter().map(|collection| {
        vec![
            collection.name.clone(),
            collection.id.to_string(),
            describe_state(collection),
            (collection.user_shards + collection.item_shards).to_string(),
            describe_model(collection),
            describe_limits(collection),
        ]
    });
    output::print_table(&["collection", "id", "state", "shards", "model", "limits"], &["id", "shards"], rows);
    Ok(())
}

fn print_collection(collection: &v1::Collection) {
    output::print_line(format!("name     {} (id {})", collection.name, collection.id));
    output::print_line(format!("state    {}", describe_state(collection)));
    if collection.created_ms != 0 {
        output::print_line(format!("created  {}", format_time(collection.created_ms)));
    }
    output::print_line(format!("shards   {} for users, {} for items", collection.user_shards, collection.item_shards));
    output::print_line(format!("model    {}", describe_model(collection)));
    output::print_line(format!("limits   {}", describe_limits(collection)));

    let Some(usage) = &collection.usage else { return };
    let stored = format_bytes(usage.stored_bytes);
    output::print_line(format!("usage    {stored} stored, {} in the live model", format_bytes(usage.model_bytes)));
    let counts = [(usage.users, "user"), (usage.items, "item"), (usage.events, "event")];
    output::print_line(format!("data     {}", counts.map(|(count, noun)| output::pluralize(count, noun)).join(", ")));
    if !usage.missing_shards.is_empty() {
        output::print_line(format!("         not counted yet: {}", usage.missing_shards.join(", ")));
    }
}

pub(crate) fn is_dropped(collection: &v1::Collection) -> bool {
    collection.state == CollectionPhase::Dropped.name()
}

fn describe_state(collection: &v1::Collection) -> String {
    match collection.delete_at_ms {
        Some(time_ms) => format!("dropped, kept until {}", format_time(time_ms)),
        None if is_dropped(collection) => "dropped, kept until it is dropped again".to_owned(),
        None => collection.state.clone(),
    }
}

fn describe_model(collection: &v1::Collection) -> String {
    match collection.live_version {
        0 => "none yet".to_owned(),
        version => format!("version {version}"),
    }
}

fn describe_limits(collection: &v1::Collection) -> String {
    let limits = collection.limits.unwrap_or_default();
    let mut parts = Vec::new();
    parts.extend(limits.requests_per_second.map(|count| format!("{} requests/s", format_count(count.into()))));
    parts.extend(limits.stored_bytes.map(|bytes| format!("{} stored", format_bytes(bytes))));
    parts.extend(limits.model_bytes.map(|bytes| format!("{} per model", format_bytes(bytes))));
    if parts.is_empty() { "none".to_owned() } else { parts.join(", ") }
}
