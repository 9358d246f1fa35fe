//! `docent data-key create|fingerprint`.

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::output;
use docent_security::data_key::DataKey;
use std::path::PathBuf;

/// Subcommands of `docent data-key`.
#[derive(Debug, clap::Subcommand)]
pub enum DataKeyCommand {
    /// Generate the data key of a new cluster and write it to a file with mode 0600; every node needs a copy
    Create {
        /// File to create, outside any data directory; must not exist
        file: PathBuf,
    },
    /// Print the fingerprint by which errors, backups and exports name a data key
    Fingerprint {
        /// File that holds the data key
        file: PathBuf,
    },
}

/// Runs `docent data-key`.
pub fn run(flags: &GlobalFlags, command: &DataKeyCommand) -> Result<()> {
    let key = match command {
        DataKeyCommand::Create { file } => {
            let key = DataKey::create(file)?;
            output::print_note(format!(
                "wrote {}; copy it to every node, and keep a copy apart from your backups, which are useless without it",
                file.display()
            ));
            key
        }
        DataKeyCommand::Fingerprint { file } => DataKey::read(file)?,
    };
    let fingerprint = key.fingerprint().to_string();
    if flags.is_json() {
        output::print_json(&serde_json::json!({ "fingerprint": fingerprint }));
    } else {
        output::print_line(fingerprint);
    }
    Ok(())
}
