//! `docent secret create|rotate|ca` and `docent token create|list|revoke`.

use crate::commands::schedule::parse_duration_ms;
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::output;
use docent_client::GrpcClient;
use docent_proto::v1;
use docent_runtime::{Clock, SystemClock};
use docent_security::{ClusterSecret, JoinTokenOptions};
use docent_types::admission::JoinTokenId;
use serde_json::json;
use std::path::PathBuf;

/// The longest lifetime of a token that expires, ten years.
const MAX_TOKEN_LIFETIME_MS: u64 = 3_653 * 86_400_000;

/// Subcommands of `docent secret`.
#[derive(Debug, clap::Subcommand)]
pub enum SecretCommand {
    /// Generate a secret for a new cluster and write it to a file with mode 0600; every coordinator needs a copy
    Create {
        /// File to create; must not exist
        file: PathBuf,
    },
    /// Write a file with a new secret for the same cluster; the rotation runs once every coordinator has restarted with
    /// it
    Rotate {
        /// File that holds the cluster's current secret; it is not changed
        current: PathBuf,
        /// File to create; must not exist
        new: PathBuf,
    },
    /// Print the cluster's CA certificate as PEM; the file of a rotation gives both the new and the previous one
    Ca {
        /// File that holds the cluster secret
        file: PathBuf,
    },
}

/// Subcommands of `docent token`.
#[derive(Debug, clap::Subcommand)]
pub enum TokenCommand {
    /// Print a token that admits one node; keep it in a file of mode 0600 (`umask 077; docent token create ... >
    /// token`)
    Create(CreateTokenArgs),
    /// List the tokens that have been used or revoked; the cluster knows no others
    List,
    /// Make a token admit no further node; the nodes that it has admitted stay members
    Revoke {
        /// The token's id: the 32 digits before its first dot
        id: String,
    },
}

/// Arguments of `docent token create`.
#[derive(Debug, clap::Args)]
pub struct CreateTokenArgs {
    /// File that holds the cluster secret
    #[arg(long, value_name = "FILE")]
    secret_file: PathBuf,
    /// Time until the token expires, such as 30m or 72h
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration_ms)]
    expires_in: u64,
    /// Admit any number of nodes, until the token expires or is revoked
    #[arg(long)]
    reusable: bool,
    /// Let a reusable token never expire
    #[arg(long, requires = "reusable", conflicts_with = "expires_in")]
    no_expiry: bool,
}

/// Runs `docent secret`.
pub fn run_secret(flags: &GlobalFlags, command: &SecretCommand) -> Result<()> {
    match command {
        SecretCommand::Create { file } => {
            ClusterSecret::create(file)?;
            output::print_note(format!("wrote {}; copy it to every coordinator and nowhere else", file.display()));
        }
        SecretCommand::Rotate { current, new } => {
            ClusterSecret::read(current)?.rotate(new)?;
            output::print_note(format!(
                "wrote {0}, which holds the new secret and the current one. Next:\n\
                 1. give clients that trust the cluster's CA the output of `docent secret ca {0}`\n\
                 2. replace secret_file with it on one coordinator after the other, restarting each\n\
                 3. wait until `docent status` no longer lists the rotation; the old secret is then refused",
                new.display()
            ));
        }
        SecretCommand::Ca { file } => {
            let pem = ClusterSecret::read(file)?.authorities_pem();
            if flags.is_json() {
                output::print_json(&json!({ "pem": pem }));
            } else {
                output::print_line(pem.trim_end());
            }
        }
    }
    Ok(())
}

/// Runs `docent token`.
pub async fn run_token(flags: &GlobalFlags, command: &TokenCommand) -> Result<()> {
    match command {
        TokenCommand::Create(args) => create_token(flags, args),
        TokenCommand::List => {
            let response = list_tokens(flags).await?;
            if flags.is_json() {
                output::print_json(&response);
            } else {
                output::print_table(
                    &["id", "state", "reusable", "expires", "nodes"],
                    &[],
                    response.tokens.iter().map(token_row),
                );
            }
            Ok(())
        }
        TokenCommand::Revoke { id } => revoke_token(flags, id.parse()?).await,
    }
}

fn create_token(flags: &GlobalFlags, args: &CreateTokenArgs) -> Result<()> {
    if !(1..=MAX_TOKEN_LIFETIME_MS).contains(&args.expires_in) {
        return Err(CliError::usage("--expires-in must be above 0 and at most ten years"));
    }
    let expires_ms = (!args.no_expiry).then(|| SystemClock::default().now_ms() + args.expires_in as i64);
    let options = JoinTokenOptions { is_reusable: args.reusable, expires_ms };
    let token = ClusterSecret::read(&args.secret_file)?.create_token(options)?;
    let id = token.claims().id.to_string();
    if flags.is_json() {
        let text = token.to_string();
        output::print_json(&json!({ "token": text, "id": id, "is_reusable": args.reusable, "expires_ms": expires_ms }));
        return Ok(());
    }
    output::print_line(token.to_string());
    let nodes = if args.reusable { "any number of nodes" } else { "one node" };
    let end = expires_ms.map_or_else(|| "it is revoked".to_owned(), output::format_time);
    output::print_note(format!("token {id} admits {nodes} until {end}"));
    Ok(())
}

async fn revoke_token(flags: &GlobalFlags, id: JoinTokenId) -> Result<()> {
    let id = id.to_string();
    let was_used = list_tokens(flags).await?.tokens.iter().any(|token| token.id == id && !token.nodes.is_empty());
    let request = v1::RevokeJoinTokenRequest { id: id.clone() };
    flags.cluster_client()?.call_idempotent(GrpcClient::revoke_join_token, request).await?;
    if flags.is_json() {
        output::print_json(&json!({ "id": id, "was_used": was_used }));
    } else if was_used {
        output::print_line(format!("token {id} is revoked; the nodes that it has admitted stay members"));
    } else {
        output::print_line(format!("token {id} is revoked; no node has used it, so check that the id is right"));
    }
    Ok(())
}

async fn list_tokens(flags: &GlobalFlags) -> Result<v1::ListJoinTokensResponse> {
    Ok(flags.cluster_client()?.call_idempotent(GrpcClient::list_join_tokens, v1::ListJoinTokensRequest {}).await?)
}

fn token_row(token: &v1::JoinToken) -> Vec<String> {
    let expiry = match token.expires_ms {
        Some(expires_ms) => output::format_time(expires_ms),
        None if token.is_reusable.is_some() => "never".to_owned(),
        None => String::new(),
    };
    let reusable = token.is_reusable.map(output::yes_no).unwrap_or_default();
    let nodes: Vec<String> = token.nodes.iter().map(u64::to_string).collect();
    vec![token.id.clone(), token.state.clone(), reusable, expiry, nodes.join(", ")]
}
