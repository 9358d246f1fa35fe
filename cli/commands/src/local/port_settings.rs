//! Writes into a local node's settings file whether its query port requires TLS and keys.
//!
//! The file has to say so itself, because an operator may start the node from it without `docent up`.

use crate::error::{CliError, Result};
use crate::profiles;
use std::path::Path;
use toml_edit::{DocumentMut, Item, Table};

/// Makes the settings file at `path` require TLS and keys if `is_secure`. Otherwise it turns keys off, unless the
/// operator has decided about them in the file. All other settings and comments stay as they are.
pub(super) fn write_port_settings(path: &Path, is_secure: bool) -> Result<()> {
    let text = std::fs::read_to_string(path).map_err(|error| CliError::io("read", path, &error))?;
    let mut document: DocumentMut =
        text.parse().map_err(|error| CliError::usage(format!("{} is damaged: {error}", path.display())))?;
    let Some(gateway) = document.entry("gateway").or_insert_with(dotted_table).as_table_like_mut() else {
        return Err(CliError::usage(format!("{}: gateway must be a table of settings", path.display())));
    };

    if is_secure {
        for key in ["tls", "require_keys"] {
            if gateway.get(key).and_then(Item::as_bool) != Some(true) {
                gateway.insert(key, toml_edit::value(true));
            }
        }
    } else {
        gateway.entry("require_keys").or_insert(toml_edit::value(false));
    }

    let edited_text = document.to_string();
    if edited_text == text {
        return Ok(());
    }
    profiles::replace(path, &edited_text).map_err(|error| CliError::io("write", path, &error))
}

/// Returns a table without a heading, which would otherwise claim the lines that are later appended to the file.
fn dotted_table() -> Item {
    let mut table = Table::new();
    table.set_dotted(true);
    Item::Table(table)
}
