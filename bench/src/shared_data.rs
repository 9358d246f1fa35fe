//! Locates the optional public datasets, which are stored outside the repository.

use std::path::{Path, PathBuf};

/// Returns the path of a dataset in the external data directory, or `None` if this machine does not have it.
pub(crate) fn find_path(name: &str) -> Option<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent()?;
    let path = root.join("../shared/data").join(name);
    path.exists().then_some(path)
}
