//! Backups. Each is a directory with one file per shard and a manifest that lists the files with their hashes.
//!
//! ```text
//! DIR/NAME/manifest.json     format, cluster, placement key, schema; per shard: log index, size, hashes
//! DIR/NAME/manifest.blake3   the hash of manifest.json, which identifies the backup
//! DIR/NAME/users-0.part ...  the raw records of one shard
//! ```
//!
//! Each file holds the exact state of a shard at one index of its log. User shards are read from one snapshot, and item
//! shards afterwards, so that the backup has every item that its events refer to. Directories have mode 0700 and files
//! 0600, because they hold personal data and the placement key.
//!
//! | module | contents |
//! |---|---|
//! | [`manifest`] | the manifest, and the verification of the files against it |
//! | [`shard_file`] | the format of one shard's file |
//! | [`create`] | backing up a cluster into a directory |
//! | [`restore`] | restoring a backup into an empty cluster |

pub mod create;
pub mod manifest;
pub mod restore;
pub mod shard_file;

use crate::error::{CliError, Result};
use std::path::Path;

/// Syncs a directory, so that the files created or renamed in it survive a power loss.
fn sync_dir(dir: &Path) -> Result<()> {
    let synced = std::fs::File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(|error| CliError::io("sync", dir, &error))
}

/// Encodes bytes as lower-case hexadecimal digits.
pub fn encode_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes exactly `N` bytes from hexadecimal digits. Returns `None` for any other text.
pub fn decode_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    if text.len() != 2 * N || !text.is_ascii() {
        return None;
    }
    for (byte, digits) in bytes.iter_mut().zip(text.as_bytes().chunks(2)) {
        *byte = u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
    }
    Some(bytes)
}
