//! Reads the small text files that commands take, such as a schema, without trusting them to be small.

use crate::error::{CliError, Result};
use docent_types::limits::MAX_REQUEST_BYTES;
use std::io::Read;
use std::path::Path;

/// Reads a whole file, unless it is larger than any request that could carry its content.
pub(crate) fn read(path: &Path) -> Result<String> {
    let unreadable = |error: std::io::Error| CliError::io("read", path, &error);
    let file = std::fs::File::open(path).map_err(unreadable)?;
    let mut bytes = Vec::new();
    file.take(MAX_REQUEST_BYTES as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() > MAX_REQUEST_BYTES {
        return Err(CliError::usage(format!("{} is larger than {} MiB", path.display(), MAX_REQUEST_BYTES >> 20)));
    }
    String::from_utf8(bytes).map_err(|_| CliError::failed(format!("cannot read {}: it is not UTF-8", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused() {
        assert!(read(Path::new("/dev/zero")).unwrap_err().to_string().contains("larger than 8 MiB"));
    }
}
