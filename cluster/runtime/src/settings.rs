//! Loads a member's TOML settings file. Only the binary reads it; library crates receive the parsed settings.

use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};

/// A failure to load settings; the message names the file, line and key.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The file cannot be read.
    #[error("cannot read settings file {}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    /// The file is not valid TOML, or has an unknown key or an invalid value.
    #[error("settings file {}: {message}", path.display())]
    Parse {
        path: PathBuf,
        /// The location and cause, over several lines.
        message: String,
    },
}

/// Reads and parses the settings file at `path`.
///
/// # Errors
/// Fails if the file cannot be read or parsed. If `T` denies unknown fields, the error names the unknown key.
pub fn load<T: DeserializeOwned>(path: &Path) -> Result<T, SettingsError> {
    let text = std::fs::read_to_string(path).map_err(|source| SettingsError::Read { path: path.to_owned(), source })?;
    toml::from_str(&text).map_err(|error| SettingsError::Parse { path: path.to_owned(), message: error.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Settings {
        #[allow(dead_code, reason = "only parsed")]
        port: u16,
    }

    #[test]
    fn an_error_names_the_unknown_key_and_the_file() {
        let path = std::env::temp_dir().join(format!("docent-settings-{}.toml", std::process::id()));
        std::fs::write(&path, "port = 1\nprot = 2\n").unwrap();
        let message = load::<Settings>(&path).unwrap_err().to_string();
        std::fs::remove_file(&path).unwrap();
        assert!(message.contains("prot") && message.contains("docent-settings"), "{message}");
        assert!(load::<Settings>(&path).unwrap_err().to_string().contains("cannot read"));
    }
}
