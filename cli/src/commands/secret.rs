//! `docent secret create`, `docent token create`.

use crate::cli::Shared;
use crate::failure::Result;
use crate::show;
use std::path::PathBuf;

/// The cluster's secret.
#[derive(Debug, clap::Subcommand)]
pub enum Secret {
    /// Generate a secret for a new cluster and write it to a file with mode 0600; every coordinator needs a copy
    Create {
        /// File to create; must not exist
        file: PathBuf,
    },
}

/// Subcommands of `docent token`.
#[derive(Debug, clap::Subcommand)]
pub enum Token {
    /// Print a token that admits one node; keep it in a file of mode 0600 (`umask 077; docent token create ... > token`)
    Create {
        /// File that holds the cluster secret
        #[arg(long, value_name = "FILE")]
        secret_file: PathBuf,
    },
}

/// Runs `docent secret`.
pub fn secret(command: &Secret) -> Result<()> {
    let Secret::Create { file } = command;
    docent_coordinator::secret::Secret::create(file)?;
    show::note(format!("wrote {}; copy it to every coordinator and nowhere else", file.display()));
    Ok(())
}

/// Runs `docent token`.
pub fn token(shared: &Shared, command: &Token) -> Result<()> {
    let Token::Create { secret_file } = command;
    let token = docent_coordinator::secret::Secret::read(secret_file)?.token()?.to_string();
    match shared.is_json() {
        true => show::json(&serde_json::json!({ "token": token })),
        false => show::say(token),
    }
    Ok(())
}
