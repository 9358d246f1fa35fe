//! The file in which a full export names its data key, so that an import can refuse it before sending anything.

use crate::error::{CliError, Result};
use crate::output_file::OutputFile;
use crate::settings_file;
use docent_object_storage::Location;
use serde::{Deserialize, Serialize};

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
    pub fn write(&self, dir: &Location) -> Result<()> {
        OutputFile::write_text(&dir.join(MANIFEST_FILE), &format!("{}\n", serde_json::json!(self)))
    }

    /// Reads the manifest of an export directory, if it has one.
    pub fn read(dir: &Location) -> Result<Option<ExportManifest>> {
        let file = dir.join(MANIFEST_FILE);
        let Some(text) = settings_file::read_if_exists(&file)? else { return Ok(None) };
        serde_json::from_str(&text).map_err(|error| CliError::failed(format!("{file} is damaged: {error}")))
    }
}
