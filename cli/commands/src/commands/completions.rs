//! `docent completions`: prints a script that makes a shell complete Docent's commands and flags.

use crate::error::Result;
use crate::output_file::OutputFile;
use clap::Command;
use clap_complete::Shell;

/// Flags of `docent completions`.
#[derive(Debug, clap::Args)]
pub struct CompletionsArgs {
    /// The shell. For bash, add `source <(docent completions bash)` to ~/.bashrc
    shell: Shell,
}

/// Writes the completion script for the command line `root` to stdout.
pub fn run(args: &CompletionsArgs, mut root: Command) -> Result<()> {
    // The generator panics when a write fails, so it writes to memory rather than to a pipe that may be closed.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut root, "docent", &mut script);

    let mut stdout = OutputFile::open(None)?;
    stdout.write(|out| out.write_all(&script))?;
    stdout.finish()
}
