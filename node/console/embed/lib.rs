//! The web console's built bundle, embedded so that `cargo build` needs no Node.js.
//!
//! Only the `docent` binary depends on this crate, and passes the files to the node that it starts. A new bundle
//! therefore recompiles no server crate.

use include_dir::{Dir, include_dir};
use std::collections::BTreeMap;

static BUNDLE: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/dist");

/// The file of the bundle that lists the SHA-256 hash of each source from which it was built. It is not served.
const SOURCE_HASHES_FILE: &str = "sources.sha256";

/// Returns the contents of the console's files by relative path, such as `index.html`.
pub fn files() -> BTreeMap<&'static str, &'static [u8]> {
    let mut files = BTreeMap::new();
    let mut pending_dirs = vec![&BUNDLE];
    while let Some(dir) = pending_dirs.pop() {
        pending_dirs.extend(dir.dirs());
        for file in dir.files() {
            let path = file.path().to_str().expect("include_dir stores paths as text");
            files.insert(path, file.contents());
        }
    }
    files.remove(SOURCE_HASHES_FILE);
    files
}

#[cfg(test)]
mod tests;
