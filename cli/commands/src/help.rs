//! The `--help` pages: the top-level one lists the commands under headings, and others omit flags that do not apply.
//!
//! clap can group flags under headings but not subcommands, so the list is rendered here.

use crate::commands::training_flags::ModelArgs;
use crate::global_flags::CONNECTION_HEADING;
use clap::{Arg, Args, Command};

/// The headings of the help page, each with its commands in the order in which they are listed.
pub const COMMAND_GROUPS: &[(&str, &[&str])] = &[
    ("Run a cluster", &["demo", "up", "setup", "coordinator", "node", "config", "secret", "data-key", "token"]),
    (
        "Manage data",
        &["import", "imports", "connect", "data-quality", "export", "schema", "users", "items", "generate"],
    ),
    (
        "Train models",
        &["train", "jobs", "cancel", "models", "encoder", "evaluate", "report", "tune", "schedule", "experiments"],
    ),
    (
        "Recommend",
        &[
            "recommend",
            "bought-together",
            "buy-again",
            "similar",
            "popular",
            "trending",
            "rows",
            "onboarding",
            "audience",
            "results",
            "explain",
            "features",
            "scenario",
        ],
    ),
    (
        "Operate a cluster",
        &[
            "status",
            "check",
            "collections",
            "apply",
            "keys",
            "nodes",
            "shards",
            "upgrade",
            "verify",
            "purge",
            "data-dir",
            "backup",
            "recover",
        ],
    ),
    ("Set up your shell", &["profile", "completions", "manpages"]),
];

/// The commands that are not clients of a running cluster, except for `config export`, and for `setup connect`, which
/// finds its cluster in a directory.
pub(crate) const LOCAL_COMMANDS: &[&str] = &[
    "demo",
    "up",
    "setup",
    "coordinator",
    "node",
    "config",
    "secret",
    "data-key",
    "data-dir",
    "generate",
    "completions",
    "manpages",
];

/// The training settings that `docent train --help` shows.
const MAIN_TRAINING_SETTINGS: [&str; 10] = [
    "algorithm",
    "holdout",
    "split",
    "min_positives",
    "incremental",
    "horizon",
    "sequence_budget",
    "vectors_from",
    "dim",
    "epochs",
];

/// The subcommands that `docent import -h` leaves out, because they read research data and not an application's own.
const RESEARCH_IMPORTS: [&str; 3] = ["movielens", "adjacency", "generated"];

/// Shortens the help of `train` and `import`. What it hides is still accepted, and stays in the manual pages, the
/// completions and the reference.
pub fn hide_rarely_used(root: Command) -> Command {
    root.mut_subcommand("train", show_main_training_settings).mut_subcommand("import", hide_research_imports)
}

fn show_main_training_settings(mut train: Command) -> Command {
    for setting in ModelArgs::augment_args(Command::new("settings")).get_arguments() {
        let key = setting.get_id().as_str();
        let is_main = MAIN_TRAINING_SETTINGS.contains(&key);
        train = train.mut_arg(key, |flag| flag.help_heading("Main settings").hide(!is_main));
    }
    train.after_help(
        "All other settings are flags too. See docs/reference/training-settings.md, or the manual page docent-train, \
         which `docent manpages` writes.",
    )
}

fn hide_research_imports(mut import: Command) -> Command {
    for name in RESEARCH_IMPORTS {
        import = import.mut_subcommand(name, |command| command.hide(true));
    }
    let names = RESEARCH_IMPORTS.join(", ");
    import.after_long_help(format!("Further commands for research data, each with its own --help: {names}"))
}

/// Hides the connection flags from the help of the commands that ignore them. They are still accepted, so that a
/// wrapper script can pass them to every command.
pub fn hide_unused_connection_flags(mut root: Command) -> Command {
    let connection_flags = root.get_arguments().filter(|flag| flag.get_help_heading() == Some(CONNECTION_HEADING));
    let hidden_flags: Vec<Arg> = connection_flags.map(|flag| flag.clone().hide(true)).collect();
    for name in LOCAL_COMMANDS {
        // A command's own flag takes the place of the global one with the same id.
        root = root.mut_subcommand(name, |command| match *name {
            "config" => command.mut_subcommand("check", |check| check.args(&hidden_flags)),
            _ => command.args(&hidden_flags),
        });
    }
    root
}

/// Replaces the flat list of subcommands on the help page of `root` with the grouped one.
pub fn with_grouped_commands(root: Command) -> Command {
    let header_style = *root.get_styles().get_header();
    let name_style = *root.get_styles().get_literal();
    let name_width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);

    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in COMMAND_GROUPS {
        template += &format!("\n{header_style}{heading}:{header_style:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            template += &format!("  {name_style}{name:name_width$}{name_style:#}  {about}\n");
        }
    }
    template += &format!("\n{header_style}Options:{header_style:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}
