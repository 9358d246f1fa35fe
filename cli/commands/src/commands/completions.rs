//! `docent completions`: prints a script that makes a shell complete Docent's commands and flags.

use crate::cli::Cli;
use crate::error::Result;
use crate::output_file::OutputFile;
use clap::CommandFactory;
use clap_complete::Shell;

/// Flags of `docent completions`.
#[derive(Debug, clap::Args)]
pub struct CompletionsArgs {
    /// The shell. For bash, add `source <(docent completions bash)` to ~/.bashrc
    shell: Shell,
}

/// Writes the completion script to stdout.
pub fn run(args: &CompletionsArgs) -> Result<()> {
    // The generator panics when a write fails, so it writes to memory rather than to a pipe that may be closed.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "docent", &mut script);

    let mut stdout = OutputFile::open(None)?;
    stdout.write(|out| out.write_all(&script))?;
    stdout.finish()
}
