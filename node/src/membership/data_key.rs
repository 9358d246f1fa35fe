//! Reads the node's data key, and checks that the data directory and the cluster belong to it.
//!
//! Under another key, the node would not find any stored user, and would store each of them a second time.

use crate::internal_error;
use crate::settings::NodeSettings;
use docent_runtime::disk::Disk;
use docent_security::data_key::DataKey;
use docent_types::pseudonym::DataKeyFingerprint;
use docent_types::{Error, Result};
use std::io;
use std::path::Path;

/// The data directory records its key as an empty file with this prefix and the fingerprint as its name. A name cannot
/// be written in part, and it can be read without opening a store, which would change the directory.
const MARKER_PREFIX: &str = "data-key-";

/// Reads the key of `data_key_file`, and compares it with the one that the data directory records. It writes nothing.
///
/// # Errors
/// `Invalid` if the key is missing, lies inside the data directory, or is not the directory's key.
pub(crate) fn load(settings: &NodeSettings, disk: &dyn Disk) -> Result<DataKey> {
    let Some(path) = &settings.data_key_file else {
        return Err(key_error(
            "data_key_file is not set; name a copy of the cluster's data key, or for a new cluster create one with \
             `docent data-key create FILE`"
                .to_owned(),
        ));
    };
    let key = DataKey::read(path)?;
    let dir = &settings.data_dir;
    if is_inside(path, dir) {
        return Err(key_error(format!(
            "data key file {} is inside the data directory {}, so a copy of the directory would reveal its users; move \
             the key elsewhere",
            path.display(),
            dir.display()
        )));
    }
    if let Some(recorded) = recorded_fingerprint(dir, disk)? {
        check_fingerprint(&key, recorded, &format!("the data directory {}", dir.display()))?;
    }
    Ok(key)
}

/// Records the key in the data directory of a node that has joined. `cluster_key` is from the cluster metadata.
///
/// # Errors
/// `Invalid` if the cluster has another key.
pub(crate) fn record(
    key: &DataKey,
    cluster_key: Option<DataKeyFingerprint>,
    dir: &Path,
    disk: &dyn Disk,
) -> Result<()> {
    if let Some(cluster_key) = cluster_key {
        check_fingerprint(key, cluster_key, "the cluster")?;
    }
    if recorded_fingerprint(dir, disk)?.is_none() {
        disk.create(&dir.join(format!("{MARKER_PREFIX}{}", key.fingerprint()))).map_err(internal_error)?;
        disk.sync_dir(dir).map_err(internal_error)?;
    }
    Ok(())
}

/// Returns the key that the data directory records, or `None` if its node has never joined a cluster.
pub(crate) fn recorded_fingerprint(dir: &Path, disk: &dyn Disk) -> Result<Option<DataKeyFingerprint>> {
    match disk.list(dir) {
        Ok(names) => Ok(names.iter().find_map(|name| name.strip_prefix(MARKER_PREFIX)?.parse().ok())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::invalid("data_dir", format!("cannot use data directory {}: {error}", dir.display()))),
    }
}

fn check_fingerprint(key: &DataKey, expected: DataKeyFingerprint, holder: &str) -> Result<()> {
    if key.fingerprint() == expected {
        return Ok(());
    }
    Err(key_error(format!(
        "data_key_file holds data key {}, but {holder} has data key {expected}; copy that key from another node",
        key.fingerprint()
    )))
}

/// Returns true if a file is in `dir` or below it, after following symbolic links. A missing directory holds nothing.
fn is_inside(file: &Path, dir: &Path) -> bool {
    match (file.canonicalize(), dir.canonicalize()) {
        (Ok(file), Ok(dir)) => file.starts_with(dir),
        _ => false,
    }
}

fn key_error(message: String) -> Error {
    Error::invalid("data_key_file", message)
}
