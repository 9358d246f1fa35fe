//! The commands to which `--collection` applies, and its repetition in the commands that messages suggest.

use crate::help::LOCAL_COMMANDS;
use docent_client::CollectionName;
use std::sync::OnceLock;

/// The commands that are about a whole cluster, or take a collection's name as an argument.
const CLUSTER_COMMANDS: &[&str] = &["collections", "nodes", "profile", "purge", "recover", "token", "upgrade"];
/// How a message begins to quote a command.
const QUOTED_COMMAND: &str = "`docent ";

/// The flag of this process, if it has one.
static GIVEN_FLAG: OnceLock<CollectionName> = OnceLock::new();

/// Returns true if a command acts in a collection. `subcommand` may be empty.
pub(crate) fn applies_to(command: &str, subcommand: &str) -> bool {
    match (command, subcommand) {
        ("config", "export") | ("collections", "describe") => true,
        ("keys", "bootstrap" | "sign") => false,
        _ => !LOCAL_COMMANDS.contains(&command) && !CLUSTER_COMMANDS.contains(&command),
    }
}

/// Records the flag for [`add_to_suggestions`].
pub(crate) fn remember(name: CollectionName) {
    GIVEN_FLAG.get_or_init(|| name);
}

/// Adds the flag to the commands that a message quotes. A copied `docent imports undo 1` would otherwise undo the
/// import of that number in another collection.
pub(crate) fn add_to_suggestions(message: &str) -> String {
    let Some(name) = GIVEN_FLAG.get() else { return message.to_owned() };
    let mut parts = message.split(QUOTED_COMMAND);
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (arguments, rest) = part.split_at(part.find('`').unwrap_or(part.len()));
        text += QUOTED_COMMAND;
        text += arguments;
        let mut words = arguments.split(' ');
        let takes_flag = applies_to(words.next().unwrap_or_default(), words.next().unwrap_or_default());
        if takes_flag && !rest.is_empty() && !arguments.contains("--collection") {
            text += &format!(" --collection {name}");
        }
        text += rest;
    }
    text
}
