//! Lists the entries of a folder, up to a limit.

use crate::error::{IngestError, Result};
use std::path::{Path, PathBuf};

/// The maximum number of files of one import, and the maximum number of entries of one folder.
pub(crate) const MAX_FILES: usize = 100_000;

/// Returns the error for an import or a folder that exceeds [`MAX_FILES`].
pub(crate) fn too_many_files() -> IngestError {
    IngestError::invalid_options(format!("there are more than {MAX_FILES} files"))
        .with_hint("compact them, or import them in parts")
}

/// Lists a folder, sorted by name.
pub(crate) fn list_entries(folder: &Path) -> Result<Vec<PathBuf>> {
    let unreadable = |error: std::io::Error| IngestError::io(folder, &error);
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(unreadable)? {
        if paths.len() == MAX_FILES {
            return Err(too_many_files());
        }
        paths.push(entry.map_err(unreadable)?.path());
    }
    paths.sort();
    Ok(paths)
}

/// Returns the last component of a path as text.
pub(crate) fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
