//! Renders the page of commands and flags from their clap definitions.
//!
//! The page shows the names of environment variables but never their values, so that it is the same on every machine.

use super::markdown::{self, DescribedRows};
use clap::{Arg, Args, Command, CommandFactory};
use docent_commands::cli::Cli;
use docent_commands::commands::training_flags::{MODEL_FLAG_GROUP, ModelArgs};

const INTRODUCTION: &str = "\
# Commands

This page lists every command of `docent` with its arguments and flags, as `--help` does. A flag that several
commands share is described at the first. [Errors](errors.md) lists the exit codes.

The following flags apply to all commands.
";

const GLOBAL_MARK: &str = " [also for all subcommands]";

pub(super) fn page() -> String {
    let root = Cli::command();
    let mut page = format!("{INTRODUCTION}{}", markdown::definition_list(&argument_rows(&root)));
    // The introduction says this of all the flags above.
    page = page.replace(GLOBAL_MARK, "");
    let mut described_rows = DescribedRows::default();
    for command in root.get_subcommands() {
        page += &render_command(command, "docent", &mut described_rows);
    }
    page
}

/// Renders a command and its subcommands. `parent_path` is what a user types before the command's name.
fn render_command(command: &Command, parent_path: &str, described_rows: &mut DescribedRows) -> String {
    let path = format!("{parent_path} {}", command.get_name());
    let heading = "#".repeat(path.split(' ').count());
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
    let mut text = format!("\n{heading} `{path}`\n\n{}.\n", markdown::escape_tags(about.trim_end_matches('.')));
    if takes_training_settings(command) {
        text += "\nThe command also takes the [training settings](training-settings.md) as flags.\n";
    }
    let mut rows = argument_rows(command);
    let repeats = described_rows.take_repeats(&path, &mut rows);
    text += &markdown::definition_list(&rows);
    text += &repeats;
    for subcommand in command.get_subcommands() {
        text += &render_command(subcommand, &path, described_rows);
    }
    text
}

fn takes_training_settings(command: &Command) -> bool {
    command.get_groups().any(|group| group.get_id() == MODEL_FLAG_GROUP)
}

/// Returns the rows of a command's arguments and flags, without the training settings, which have their own page.
fn argument_rows(command: &Command) -> Vec<[String; 2]> {
    let mut training_flags = Command::new("training flags");
    if takes_training_settings(command) {
        training_flags = ModelArgs::augment_args(training_flags);
    }
    let mut rows = Vec::new();
    for argument in command.get_arguments() {
        let is_training_flag = training_flags.get_arguments().any(|flag| flag.get_id() == argument.get_id());
        if !is_training_flag && !argument.is_hide_set() {
            rows.push([format!("`{}`", format_syntax(argument)), describe_argument(argument)]);
        }
    }
    rows
}

/// Formats an argument as it is typed: `FILE`, `[FILE]`, `--wait`, `--out FILE` or `-n N`.
fn format_syntax(argument: &Arg) -> String {
    let value_name = match argument.get_value_names() {
        Some([name, ..]) => name.to_string(),
        _ => argument.get_id().as_str().to_uppercase(),
    };
    let flag = match (argument.get_long(), argument.get_short()) {
        (Some(long), _) => format!("--{long}"),
        (None, Some(short)) => format!("-{short}"),
        (None, None) if argument.is_required_set() => return value_name,
        (None, None) => return format!("[{value_name}]"),
    };
    if argument.get_action().takes_values() { format!("{flag} {value_name}") } else { flag }
}

/// Returns an argument's help text, followed by its possible values, default and environment variable.
fn describe_argument(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help()).map(ToString::to_string).unwrap_or_default();
    let mut text = markdown::escape_tags(&help);
    if argument.is_required_set() && !argument.is_positional() {
        text += " [required]";
    }
    if argument.get_action().takes_values() {
        let choices: Vec<String> =
            argument.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
        if !choices.is_empty() {
            text += &format!(" [values: {}]", choices.join(", "));
        }
        if let Some(default) = argument.get_default_values().first()
            && !argument.is_hide_default_value_set()
        {
            text += &format!(" [default: `{}`]", default.display());
        }
    }
    if let Some(variable) = argument.get_env() {
        text += &format!(" [environment: `{}`]", variable.display());
    }
    if argument.is_global_set() {
        text += GLOBAL_MARK;
    }
    text
}
