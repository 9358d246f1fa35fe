//! `docent manpages`: writes a manual page for every command, from the same definitions as `--help`.

use crate::error::{CliError, Result};
use clap::{Arg, Command};
use std::path::PathBuf;

/// Flags of `docent manpages`.
#[derive(Debug, clap::Args)]
pub struct ManpagesArgs {
    /// Directory for the pages, such as ~/.local/share/man/man1; it is created if necessary
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// Writes `docent.1`, `docent-backup.1`, `docent-backup-create.1` and so on, replacing files of these names.
pub fn run(args: &ManpagesArgs, root: Command) -> Result<()> {
    std::fs::create_dir_all(&args.out).map_err(|error| CliError::io("create", &args.out, &error))?;
    let root = root.mut_args(list_global_flag_separately);
    clap_mangen::generate_to(root, &args.out).map_err(|error| CliError::io("write to", &args.out, &error))
}

/// Moves a flag that every command accepts to a section of its own, after the flags of the page's command.
fn list_global_flag_separately(argument: Arg) -> Arg {
    if argument.is_global_set() { argument.help_heading("Global options") } else { argument }
}
