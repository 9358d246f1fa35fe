//! The unit tests of `src/cli.rs`.

use clap::{CommandFactory, Parser};
use docent_commands::cli::Cli;

#[test]
fn the_command_line_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn nodes_may_be_repeated_or_separated_by_commas() {
    let cli = Cli::try_parse_from(["docent", "jobs", "--node", "a:1,b:2", "--node", "c:3"]).unwrap();
    assert_eq!(cli.flags.nodes, ["a:1", "b:2", "c:3"]);
    assert!(Cli::try_parse_from(["docent", "jobs", "--timeout", "x"]).is_err());
    // A global flag must not share its id with a command's flag. clap detects that only when both are parsed.
    assert!(Cli::try_parse_from(["docent", "up", "--nodes", "3", "--node", "a:1"]).is_ok());
}
