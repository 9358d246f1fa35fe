//! `docent secret create`, `docent token create`.

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::output;
use std::path::PathBuf;

/// Subcommands of `docent secret`.
#[derive(Debug, clap::Subcommand)]
pub enum SecretCommand {
    /// Generate a secret for a new cluster and write it to a file with mode 0600; every coordinator needs a copy
    Create {
        /// File to create; must not exist
        file: PathBuf,
    },
}

/// Subcommands of `docent token`.
#[derive(Debug, clap::Subcommand)]
pub enum TokenCommand {
    /// Print a token that admits one node; keep it in a file of mode 0600 (`umask 077; docent token create ... >
    /// token`)
    Create {
        /// File that holds the cluster secret
        #[arg(long, value_name = "FILE")]
        secret_file: PathBuf,
    },
}

/// Runs `docent secret`.
pub fn run_secret(command: &SecretCommand) -> Result<()> {
    let SecretCommand::Create { file } = command;
    docent_coordinator::secret::ClusterSecret::create(file)?;
    output::print_note(format!("wrote {}; copy it to every coordinator and nowhere else", file.display()));
    Ok(())
}

/// Runs `docent token`.
pub fn run_token(flags: &GlobalFlags, command: &TokenCommand) -> Result<()> {
    let TokenCommand::Create { secret_file } = command;
    let token = docent_coordinator::secret::ClusterSecret::read(secret_file)?.create_token()?.to_string();
    if flags.is_json() {
        output::print_json(&serde_json::json!({ "token": token }));
    } else {
        output::print_line(token);
    }
    Ok(())
}
