//! Locates the public data sets, which are not part of the repository. `bench/README.md` says where to get them.

use anyhow::{Context, Result};
use std::path::PathBuf;

/// The environment variable that names the directory with one folder for each data set.
const VARIABLE: &str = "DOCENT_DATASETS";

/// Returns the path of a data set, or `None` if the variable is not set or the directory lacks the data set.
pub(crate) fn find_path(name: &str) -> Option<PathBuf> {
    let directory = PathBuf::from(std::env::var_os(VARIABLE)?);
    let path = directory.join(name);
    path.exists().then_some(path)
}

/// Returns the path of a data set, or an error that says how to provide it.
pub(crate) fn require_path(name: &str) -> Result<PathBuf> {
    find_path(name).with_context(|| missing_message(name))
}

/// Returns the message for a data set that was not found.
pub(crate) fn missing_message(name: &str) -> String {
    format!("data set {name} was not found; set {VARIABLE} to the directory that holds it (see bench/README.md)")
}
