//! The unit tests of `src/help.rs`.

use clap::{Command, CommandFactory};
use docent_commands::cli::Cli;
use docent_commands::help::{COMMAND_GROUPS, hide_rarely_used, hide_unused_connection_flags, with_grouped_commands};

#[test]
fn every_command_is_in_exactly_one_group() {
    let root = Cli::command();
    let mut commands: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
    let mut grouped: Vec<&str> = COMMAND_GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    commands.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(commands, grouped, "add a new command to COMMAND_GROUPS, or `docent --help` will not list it");
}

#[test]
fn the_help_page_shows_headings_commands_and_flags() {
    let page = with_grouped_commands(Cli::command()).render_help().to_string();
    for expected in ["Train models:", "List training jobs", "--node", "Exit codes"] {
        assert!(page.contains(expected), "{expected:?} is not in\n{page}");
    }
}

#[test]
fn connection_flags_have_their_own_heading_and_only_where_they_apply() {
    let root = hide_unused_connection_flags(Cli::command());
    root.clone().debug_assert();
    let help = |name| root.clone().try_get_matches_from(["docent", name, "-h"]).unwrap_err().to_string();
    assert!(help("up").contains("--nodes") && !help("up").contains("--ca-file"), "{}", help("up"));
    let page = help("status");
    let (own, connection) = page.split_once("Connection options:").unwrap();
    assert!(own.contains("--wait") && connection.contains("--ca-file"), "{page}");
}

fn parse_with_short_help(command_line: &str) -> Result<clap::ArgMatches, String> {
    hide_rarely_used(Cli::command()).try_get_matches_from(command_line.split(' ')).map_err(|page| page.to_string())
}

#[test]
fn the_help_of_train_shows_ten_settings_and_the_others_are_still_accepted() {
    let page = parse_with_short_help("docent train --help").unwrap_err();
    let (_, rest) = page.split_once("Main settings:").unwrap();
    let (settings, _) = rest.split_once("Connection options:").unwrap();
    assert_eq!(settings.lines().filter(|line| line.starts_with("      --")).count(), 10, "{page}");
    assert!(page.contains("training-settings.md") && !page.contains("--staleness"), "{page}");
    parse_with_short_help("docent train --staleness 1").unwrap();
}

#[test]
fn only_the_long_help_of_import_names_the_commands_for_research_data() {
    let short_page = parse_with_short_help("docent import -h").unwrap_err();
    let long_page = parse_with_short_help("docent import --help").unwrap_err();
    for name in ["movielens", "adjacency", "generated"] {
        assert!(!short_page.contains(name) && long_page.contains(name), "{name} in\n{short_page}");
    }
    parse_with_short_help("docent import movielens folder").unwrap();
}
