//! `docent-chaos completions` and `docent-chaos manpages`: describe the command line to shells and to `man`.

use crate::{ChaosArgs, CommandVerdict};
use anyhow::{Context, Result};
use clap::CommandFactory;
use clap_complete::Shell;
use std::io::Write;
use std::path::Path;

/// Writes a completion script to stdout.
pub(crate) fn print_completions(shell: Shell) -> Result<CommandVerdict> {
    // The generator panics when a write fails, so it writes to memory rather than to a pipe that may be closed.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut ChaosArgs::command(), "docent-chaos", &mut script);
    std::io::stdout().write_all(&script).context("cannot write to standard output")?;
    Ok(CommandVerdict::Passed)
}

/// Writes a manual page for every command into `dir`, which is created if necessary.
pub(crate) fn write_manpages(dir: &Path) -> Result<CommandVerdict> {
    std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    clap_mangen::generate_to(ChaosArgs::command(), dir)
        .with_context(|| format!("cannot write to {}", dir.display()))?;
    Ok(CommandVerdict::Passed)
}
