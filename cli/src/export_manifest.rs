//! The file in which a full export names its data key, so that an import can refuse it before sending anything.

use crate::error::{CliError, Result};
use crate::settings_file;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The manifest's name in an export directory.
pub const MANIFEST_FILE: &str = "export.json";

/// Describes how an export depends on the data key of its cluster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportManifest {
    /// Names the data key, on which the export's erasures and pseudonyms depend.
    pub data_key_fingerprint: String,
    /// True if the files hold pseudonyms instead of plain ids.
    pub is_pseudonymous: bool,
}

impl ExportManifest {
    /// Writes the manifest into an export directory.
    pub fn write(&self, dir: &Path) -> Result<()> {
        let path = dir.join(MANIFEST_FILE);
        let text = format!("{}\n", serde_json::json!(self));
        std::fs::write(&path, text).map_err(|error| CliError::io("write", &path, &error))
    }

    /// Reads the manifest of an export directory, if it has one.
    pub fn read(dir: &Path) -> Result<Option<ExportManifest>> {
        let path = dir.join(MANIFEST_FILE);
        if !path.exists() {
            return Ok(None);
        }
        serde_json::from_str(&settings_file::read(&path)?)
            .map_err(|error| CliError::failed(format!("{} is damaged: {error}", path.display())))
    }
}
