//! `docent keys create|list|revoke|bootstrap`.

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::output;
use clap::builder::PossibleValuesParser;
use docent_api::keys::{ApiKey, CreateKeyResponse, ListKeysResponse, RevokeKeyResponse, parse_lifetime_ms};
use docent_client::GrpcClient;
use docent_proto::v1;
use docent_security::ClusterSecret;
use docent_security::api_key::ApiKeySecret;
use docent_types::api_key::{ApiKeyId, Role};
use std::path::{Path, PathBuf};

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
    /// Print the admin key that is derived from the cluster secret; needs no running cluster
    Bootstrap {
        /// File that holds the cluster secret
        #[arg(long, value_name = "FILE")]
        secret_file: PathBuf,
    },
}

/// Flags of `docent keys create`.
#[derive(Debug, clap::Args)]
pub struct CreateKeyArgs {
    /// What the key may do; several may be repeated, or separated by commas
    #[arg(
        long = "role",
        value_name = "ROLE",
        required = true,
        value_delimiter = ',',
        value_parser = PossibleValuesParser::new(Role::ALL.map(Role::name))
    )]
    roles: Vec<String>,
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

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: &KeysCommand) -> Result<()> {
    match command {
        KeysCommand::Create(args) => create(flags, args).await,
        KeysCommand::List => list(flags).await,
        KeysCommand::Revoke { id } => revoke(flags, id).await,
        KeysCommand::Bootstrap { secret_file } => print_bootstrap_key(flags, secret_file),
    }
}

async fn create(flags: &GlobalFlags, args: &CreateKeyArgs) -> Result<()> {
    let request = v1::CreateKeyRequest {
        roles: args.roles.clone(),
        name: args.name.clone().unwrap_or_default(),
        expires_in_ms: args.expires_in,
        rate_limit: args.rate_limit,
    };
    let created = flags.cluster_client()?.call_at_most_once(GrpcClient::create_key, request).await?;
    let key = to_http_key(created.key.unwrap_or_default());
    if flags.is_json() {
        output::print_json(&CreateKeyResponse { key, secret: created.secret });
        return Ok(());
    }
    output::print_line(created.secret);
    output::print_note(format!(
        "created key {} ({}) for {}; store its secret now, because it cannot be shown again",
        key.id,
        key.name,
        key.roles.join(", ")
    ));
    Ok(())
}

async fn list(flags: &GlobalFlags) -> Result<()> {
    let response = flags.cluster_client()?.call_idempotent(GrpcClient::list_keys, v1::ListKeysRequest {}).await?;
    if flags.is_json() {
        output::print_json(&ListKeysResponse { keys: response.keys.into_iter().map(to_http_key).collect() });
        return Ok(());
    }
    let rows = response.keys.into_iter().map(|key| {
        vec![
            key.id,
            key.name,
            key.roles.join(", "),
            key.state,
            format_time_or_never(key.expires_ms),
            format_time_or_never(key.last_used_ms),
            key.rate_limit.map_or_else(|| "none".to_owned(), |limit| format!("{limit}/s")),
        ]
    });
    output::print_table(&["id", "name", "roles", "state", "expires", "last used", "limit"], &["limit"], rows);
    Ok(())
}

async fn revoke(flags: &GlobalFlags, id_or_key: &str) -> Result<()> {
    // Whoever has found a leaked key may give all of it. Only its id is sent and printed.
    let id: ApiKeyId = match ApiKeySecret::parse(id_or_key) {
        Some(key) => key.id(),
        None => id_or_key.parse()?,
    };
    let request = v1::RevokeKeyRequest { key_id: id.to_string() };
    let response = flags.cluster_client()?.call_idempotent(GrpcClient::revoke_key, request).await?;
    if flags.is_json() {
        output::print_json(&RevokeKeyResponse { unreachable_nodes: response.unreachable_nodes });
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

fn to_http_key(key: v1::ApiKey) -> ApiKey {
    let v1::ApiKey { id, name, roles, state, created_ms, expires_ms, revoked_ms, last_used_ms, rate_limit } = key;
    ApiKey { id, name, roles, state, created_ms, expires_ms, revoked_ms, last_used_ms, rate_limit }
}
