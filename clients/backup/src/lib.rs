//! Creates, restores and expires backups through the public gRPC API. `docent backup` and the scheduled backups of a
//! node both use this library, which reads no flags and prints nothing.
//!
//! A backup is a directory with one file per shard and a manifest that lists the files with their hashes.
//!
//! ```text
//! DIR/NAME/manifest.json     format, cluster, encrypted placement key; per shard: log index, size, hashes
//! DIR/NAME/manifest.blake3   the hashes of manifest.json and settings.part
//! DIR/NAME/settings.part     the encrypted schema, scenarios, schedules and imports
//! DIR/NAME/users-0.part ...  the encrypted records of one shard
//! DIR/NAME/serving.part      the encrypted records of the serving versions, the experiments and the API keys
//! DIR/NAME/model-HASH.part   one encrypted part of a model version
//! DIR/ID.erasures            the latest encrypted list of one cluster's erasures, opt-outs, blocks and take-downs
//! DIR/collections/SHOP/      the same as DIR, for a collection other than the default one
//! ```
//!
//! In a bucket, all files of a backup but its manifest lie in `DIR/NAME/upload-ID/`; [`pending`] explains why.
//!
//! Each file holds the exact state of a shard at one index of its log. User shards are read from one snapshot, and item
//! shards afterwards, so that the backup has every item that its events refer to. The nodes encrypt and decrypt, so the
//! CLI needs the data key only to read the placement key for a new cluster.
//!
//! | module | contents |
//! |---|---|
//! | [`manifest`] | the manifest, and the verification of the files against it |
//! | [`shard_file`] | the format of one shard's file |
//! | [`settings`] | the schema, scenarios, schedules and imports |
//! | [`serving_state`] | the models, experiments and API keys |
//! | [`erasure_list`] | writing the erasure list, and choosing the lists for a restore |
//! | [`related_lists`], [`succession`] | the lists of related collections, and which of them apply |
//! | [`pending`] | making a backup appear at once, and finding incomplete ones |
//! | [`collections`] | the collections that a command covers, and their folders |
//! | [`create`] | backing up a collection into a directory or a bucket |
//! | [`restore`] | restoring a backup into a new or empty collection |
//! | [`expire`] | removing old backups |
//! | [`scheduled`] | the backups that a node takes by itself |
//! | [`schema`], [`scenarios`], [`schedules`] | the text forms of these settings, which exports and the CLI share |
//! | [`snapshot`], [`omissions`] | the consistent snapshot behind a backup or an export, and what both omit |
//! | [`shard_splits`] | splitting shards, until a cluster has those of a backup |
//! | [`error`], [`observer`] | how failures, notes and progress reach the caller |

pub mod collections;
pub mod create;
pub mod erasure_list;
pub mod error;
pub mod expire;
pub mod manifest;
pub mod observer;
pub mod omissions;
pub mod pending;
pub mod related_lists;
pub mod restore;
pub mod scenarios;
pub mod scheduled;
pub mod schedules;
pub mod schema;
pub mod serving_state;
pub mod settings;
pub mod shard_file;
pub mod shard_splits;
pub mod snapshot;
pub mod succession;

use std::time::Duration;

/// The maximum number of attempts for one download. It restarts when a shard's leader fails.
const MAX_ATTEMPTS: u32 = 5;
/// The delay before a download restarts. An election takes about two seconds.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Encodes bytes as lower-case hexadecimal digits.
pub fn encode_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes exactly `N` bytes from hexadecimal digits. Returns `None` for any other text.
pub fn decode_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    decode_hex_bytes(text)?.try_into().ok()
}

/// Decodes pairs of hexadecimal digits. Returns `None` for any other text.
fn decode_hex_bytes(text: &str) -> Option<Vec<u8>> {
    let starts = (0..text.len()).step_by(2);
    starts.map(|start| u8::from_str_radix(text.get(start..start + 2)?, 16).ok()).collect()
}
