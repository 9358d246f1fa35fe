//! Finds or creates the data key of a local cluster. It lies beside the cluster's directory and never inside it.

use crate::error::{CliError, Result};
use docent_security::data_key::DataKey;
use std::path::{Path, PathBuf};

/// A local cluster's data key file.
pub struct LocalDataKey {
    /// The absolute path.
    pub path: PathBuf,
    pub fingerprint: String,
}

/// Returns where the cluster in `dir` keeps its key by default: `docent-data.key` for `docent-data`.
pub fn default_path(dir: &Path) -> PathBuf {
    let mut path = dir.as_os_str().to_owned();
    path.push(".key");
    path.into()
}

impl LocalDataKey {
    /// Reads the key at `given_path`, or else at the default path of the cluster in `dir`, which must be canonical.
    ///
    /// `required_fingerprint` names the key of existing data or of a backup. Only without it, and without a given
    /// path, is a missing key created.
    pub fn open(dir: &Path, given_path: Option<&Path>, required_fingerprint: Option<&str>) -> Result<LocalDataKey> {
        let path = given_path.map_or_else(|| default_path(dir), Path::to_owned);
        let hint = "name the file of that key with --data-key-file; a new key cannot read the data";
        let key = match required_fingerprint {
            Some(required) if !path.exists() => {
                let message = format!("the data needs data key {required}, but {} does not exist", path.display());
                return Err(CliError::usage(message).with_hint(hint));
            }
            None if given_path.is_none() && !path.exists() => DataKey::create(&path).map_err(|error| {
                CliError::from(error).with_hint("run `docent data-key create FILE`, and pass --data-key-file FILE")
            })?,
            _ => DataKey::read(&path)?,
        };

        let fingerprint = key.fingerprint().to_string();
        if let Some(required) = required_fingerprint
            && required != fingerprint
        {
            let message =
                format!("the data needs data key {required}, but {} holds data key {fingerprint}", path.display());
            return Err(CliError::usage(message).with_hint(hint));
        }
        let path = path.canonicalize().map_err(|error| CliError::io("use", &path, &error))?;
        if path.starts_with(dir) {
            let message = format!("data key file {} is inside the cluster's directory", path.display());
            return Err(CliError::usage(message).with_hint("move it, or a copy of the directory reveals its users"));
        }
        Ok(LocalDataKey { path, fingerprint })
    }
}
