//! Reads the small text files that commands take, such as a schema, without trusting them to be small.

use crate::error::{CliError, Result};
use docent_object_storage::Location;
use docent_types::limits::MAX_REQUEST_BYTES;
use std::path::Path;

/// Reads a whole local file, unless it is larger than any request that could carry its content.
pub fn read(path: &Path) -> Result<String> {
    read_location(&Location::from(path))
}

/// Like [`read`], for a file that may be missing or lie in a bucket.
pub(crate) fn read_if_exists(file: &Location) -> Result<Option<String>> {
    let found = file.find_file().map_err(|error| CliError::storage("read", file, &error))?;
    found.map(|_| read_location(file)).transpose()
}

fn read_location(file: &Location) -> Result<String> {
    let bytes =
        file.read_up_to(MAX_REQUEST_BYTES as u64 + 1).map_err(|error| CliError::storage("read", file, &error))?;
    if bytes.len() > MAX_REQUEST_BYTES {
        return Err(CliError::usage(format!("{file} is larger than {} MiB", MAX_REQUEST_BYTES >> 20)));
    }
    String::from_utf8(bytes).map_err(|_| CliError::failed(format!("cannot read {file}: it is not UTF-8")))
}
