//! `docent keys create|list|revoke|sign|bootstrap`.

use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::output;
use clap::builder::PossibleValuesParser;
use docent_api::keys::parse_lifetime_ms;
use docent_client::GrpcClient;
use docent_proto::v1;
use docent_runtime::{Clock, SystemClock};
use docent_security::ClusterSecret;
use docent_security::api_key::ApiKeySecret;
use docent_security::user_token::{MAX_TOKEN_BYTES, MAX_TOKEN_LIFETIME_MS, SigningKey, UserToken};
use docent_types::api_key::{ApiKeyId, ApiKeyKind, Role};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// No more than this is read, so that a path to a large file or a device fails quickly.
const MAX_SIGNING_KEY_FILE_BYTES: u64 = 4 << 10;

/// Subcommands of `docent keys`.
#[derive(Debug, clap::Subcommand)]
pub enum KeysCommand {
    /// Create a key and print its secret, which is shown only once (`umask 077; docent keys create ... > key`)
    Create(CreateKeyArgs),
    /// List the keys with their roles, state and last use
    List,
    /// Revoke a key on all nodes
    Revoke {
        /// The key's id, as `docent keys list` shows it
        id: String,
    },
    /// Print a user token, as your backend would make it; needs no running cluster
    Sign(SignTokenArgs),
    /// Print the admin key that is derived from the cluster secret; needs no running cluster
    Bootstrap {
        /// File that holds the cluster secret
        #[arg(long, value_name = "FILE")]
        secret_file: PathBuf,
    },
}

/// Flags of `docent keys create`.
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("purpose").required(true).args(["roles", "publishable", "signing"])))]
pub struct CreateKeyArgs {
    /// What the key may do; several may be repeated, or separated by commas
    #[arg(
        long = "role",
        value_name = "ROLE",
        value_delimiter = ',',
        value_parser = PossibleValuesParser::new(Role::ALL.map(Role::name))
    )]
    roles: Vec<String>,
    /// Create a key for web pages, which sends events and requests lists for anonymous visitors only
    #[arg(long)]
    publishable: bool,
    /// Create a key with which your backend signs tokens for its users' browsers
    #[arg(long)]
    signing: bool,
    /// Origin whose pages may use the key or its tokens, as `https://shop.example`; may be repeated. Default: any
    #[arg(long = "origin", value_name = "ORIGIN", value_delimiter = ',', conflicts_with = "roles")]
    origins: Vec<String>,
    /// Scenario that browsers may request; may be repeated. Default: any scenario, or none
    #[arg(long = "scenario", value_name = "NAME", value_delimiter = ',', conflicts_with = "roles")]
    scenarios: Vec<String>,
    /// Item attribute that browsers may see; may be repeated. Default: none
    #[arg(long = "attribute", value_name = "NAME", value_delimiter = ',', conflicts_with = "roles")]
    attributes: Vec<String>,
    /// Event type that browsers may send; may be repeated. Default: all declared types but purchases and refunds
    #[arg(long = "event-type", value_name = "TYPE", value_delimiter = ',', conflicts_with = "roles")]
    event_types: Vec<String>,
    /// Label for listings and the audit log: 1 to 64 characters from a-z, 0-9, - and _. Default: the roles
    #[arg(long)]
    name: Option<String>,
    /// Lifetime of the key, such as 12h or 90d. Default: it never expires
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime_ms)]
    expires_in: Option<u64>,
    /// Requests per second that each node accepts with this key. Default: no limit
    #[arg(long, value_name = "PER_SECOND")]
    rate_limit: Option<u32>,
}

impl CreateKeyArgs {
    fn kind(&self) -> ApiKeyKind {
        if self.publishable {
            ApiKeyKind::Publishable
        } else if self.signing {
            ApiKeyKind::Signing
        } else {
            ApiKeyKind::Secret
        }
    }
}

/// Flags of `docent keys sign`.
#[derive(Debug, clap::Args)]
pub struct SignTokenArgs {
    /// The only user for whom the token acts
    user: String,
    /// File that holds what `docent keys create --signing` printed
    #[arg(long, value_name = "FILE")]
    signing_key_file: PathBuf,
    /// Scenario that the token may request; may be repeated. Default: those of the signing key
    #[arg(long = "scenario", value_name = "NAME", value_delimiter = ',')]
    scenarios: Vec<String>,
    /// Lifetime of the token, from 1s to 24h
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime_ms, default_value = "15m")]
    expires_in: u64,
}

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: &KeysCommand) -> Result<()> {
    match command {
        KeysCommand::Create(args) => create(flags, args).await,
        KeysCommand::List => list(flags).await,
        KeysCommand::Revoke { id } => revoke(flags, id).await,
        KeysCommand::Sign(args) => print_user_token(flags, args),
        KeysCommand::Bootstrap { secret_file } => print_bootstrap_key(flags, secret_file),
    }
}

async fn create(flags: &GlobalFlags, args: &CreateKeyArgs) -> Result<()> {
    let request = v1::CreateKeyRequest {
        roles: args.roles.clone(),
        name: args.name.clone().unwrap_or_default(),
        expires_in_ms: args.expires_in,
        rate_limit: args.rate_limit,
        kind: args.kind().name().to_owned(),
        origins: args.origins.clone(),
        scenarios: args.scenarios.clone(),
        attributes: args.attributes.clone(),
        event_types: args.event_types.clone(),
    };
    let created = flags.cluster_client()?.call_at_most_once(GrpcClient::create_key, request).await?;
    if flags.is_json() {
        output::print_json(&created);
        return Ok(());
    }
    output::print_line(created.secret);
    let key = created.key.unwrap_or_default();
    let purpose = match args.kind() {
        ApiKeyKind::Secret => key.roles.join(", "),
        ApiKeyKind::Publishable => "web pages".to_owned(),
        ApiKeyKind::Signing => "signing user tokens".to_owned(),
    };
    let place = if key.collection.is_empty() { String::new() } else { format!(" in collection {}", key.collection) };
    output::print_note(format!(
        "created key {} ({}) for {purpose}{place}; store its secret now, because it cannot be shown again",
        key.id, key.name
    ));
    Ok(())
}

async fn list(flags: &GlobalFlags) -> Result<()> {
    let response = flags.cluster_client()?.call_idempotent(GrpcClient::list_keys, v1::ListKeysRequest {}).await?;
    if flags.is_json() {
        output::print_json(&response);
        return Ok(());
    }
    let shows_collections = response.keys.iter().any(|key| !key.collection.is_empty());
    let rows = response.keys.into_iter().map(|key| {
        let access = describe_access(&key);
        let mut row = vec![
            key.id,
            key.name,
            access,
            key.state,
            format_time_or_never(key.expires_ms),
            format_time_or_never(key.last_used_ms),
            key.rate_limit.map_or_else(|| "none".to_owned(), |limit| format!("{limit}/s")),
        ];
        if shows_collections {
            row.push(if key.collection.is_empty() { "(cluster)".to_owned() } else { key.collection });
        }
        row
    });
    let mut columns = vec!["id", "name", "roles", "state", "expires", "last used", "limit"];
    if shows_collections {
        columns.push("collection");
    }
    output::print_table(&columns, &["limit"], rows);
    Ok(())
}

/// Returns a key's roles, or the kind and the limits of a key for browsers.
fn describe_access(key: &v1::ApiKey) -> String {
    if !key.roles.is_empty() {
        return key.roles.join(", ");
    }
    let mut description = key.kind.clone();
    for (label, names) in [
        ("origins", &key.origins),
        ("scenarios", &key.scenarios),
        ("attributes", &key.attributes),
        ("event types", &key.event_types),
    ] {
        if !names.is_empty() {
            description += &format!("; {label} {}", names.join(", "));
        }
    }
    description
}

async fn revoke(flags: &GlobalFlags, id_or_key: &str) -> Result<()> {
    // Whoever has found a leaked key may give all of it. Only its id is sent and printed.
    let id: ApiKeyId = if let Some(key) = ApiKeySecret::parse(id_or_key) {
        key.id()
    } else if let Some(key) = SigningKey::parse(id_or_key) {
        key.id()
    } else {
        id_or_key.parse()?
    };
    let request = v1::RevokeKeyRequest { key_id: id.to_string() };
    let response = flags.cluster_client()?.call_idempotent(GrpcClient::revoke_key, request).await?;
    if flags.is_json() {
        output::print_json(&response);
        return Ok(());
    }
    output::print_line(format!("key {id} is revoked"));
    for node in response.unreachable_nodes {
        output::print_note(format!(
            "node {node} is unreachable: if it is running, it accepts the key until it reconnects to the coordinators"
        ));
    }
    Ok(())
}

fn print_user_token(flags: &GlobalFlags, args: &SignTokenArgs) -> Result<()> {
    let lifetime_ms = i64::try_from(args.expires_in).unwrap_or(i64::MAX);
    if !(1_000..=MAX_TOKEN_LIFETIME_MS).contains(&lifetime_ms) {
        return Err(CliError::usage("--expires-in must be from 1s to 24h"));
    }
    let key = read_signing_key(&args.signing_key_file)?;
    let token = key.sign(&UserToken {
        user_id: docent_types::UserId::new(args.user.clone())?.to_string(),
        scenarios: (!args.scenarios.is_empty()).then(|| args.scenarios.clone()),
        expires_ms: SystemClock::default().now_ms() + lifetime_ms,
    });
    if token.len() > MAX_TOKEN_BYTES {
        return Err(CliError::usage(format!("the token would exceed {MAX_TOKEN_BYTES} bytes; name fewer scenarios")));
    }
    if flags.is_json() {
        output::print_json(&serde_json::json!({ "token": token }));
    } else {
        output::print_line(token);
    }
    Ok(())
}

/// Reads a signing key. No error quotes the path, which may be the key itself by mistake.
fn read_signing_key(path: &Path) -> Result<SigningKey> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_SIGNING_KEY_FILE_BYTES).read_to_end(&mut bytes));
    read.map_err(|error| CliError::usage(format!("cannot read the file of --signing-key-file: {error}")))?;
    SigningKey::parse(String::from_utf8_lossy(&bytes).trim()).ok_or_else(|| {
        CliError::usage("the file of --signing-key-file does not hold a signing key")
            .with_hint("it must hold the one line that `docent keys create --signing` prints")
    })
}

fn print_bootstrap_key(flags: &GlobalFlags, secret_file: &Path) -> Result<()> {
    let cluster_secret = ClusterSecret::read(secret_file)?;
    if cluster_secret.previous().is_some() {
        output::print_note("this key works once the rotation has ended; until then, use the previous secret file");
    }
    let secret = cluster_secret.bootstrap_key().reveal();
    if flags.is_json() {
        output::print_json(&serde_json::json!({ "secret": secret }));
    } else {
        output::print_line(secret);
    }
    Ok(())
}

fn format_time_or_never(time_ms: Option<i64>) -> String {
    time_ms.map_or_else(|| "never".to_owned(), output::format_time)
}
