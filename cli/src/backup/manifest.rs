//! The manifest of a backup. Pure but for [`read`] and [`BackupManifest::verify`], which read the backup's directory.

use crate::backup::{decode_hex, encode_hex, shard_file};
use crate::error::{CliError, Result};
use docent_types::codec::{FORMAT_VERSION, unsupported_format_error};
use docent_types::command::BackupId;
use docent_types::import::ImportEntry;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The manifest's file.
pub const MANIFEST_FILE: &str = "manifest.json";
/// The file with its hash.
pub const HASH_FILE: &str = "manifest.blake3";
/// Of the manifest and of the records beside it.
pub const BACKUP_FORMAT_VERSION: u32 = FORMAT_VERSION as u32;
/// A manifest has a few hundred bytes a shard. The most scenarios of the largest size have 4 MB, and seven times as many
/// when every character is escaped.
const MAX_MANIFEST_BYTES: u64 = 64 << 20;

/// A backup's metadata and list of parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupManifest {
    /// The version of this layout.
    pub format: u32,
    /// The backup's name.
    pub name: String,
    /// The cluster that it is of.
    pub cluster_id: String,
    /// Start time in milliseconds since 1970.
    pub created_ms: i64,
    /// The key of the slot hash, hexadecimal: only a cluster with this key can take the records.
    pub placement_key: String,
    /// Lets two clusters check that they have the same placement key.
    pub placement_key_fingerprint: String,
    /// The model that was live. Its parts are not in the backup: train after a restore.
    pub live_model: Option<ManifestModel>,
    /// The schema at backup time, as `docent schema show` prints it.
    pub schema: String,
    /// The scenarios, as `docent scenario show` prints them.
    pub scenarios: String,
    /// The training schedules, as JSON.
    pub schedules: String,
    /// What the cluster had that the backup lacks, one sentence each.
    pub omissions: Vec<String>,
    /// The register of imports: events have their numbers.
    pub imports: Vec<ImportEntry>,
    /// One part per shard.
    pub shards: Vec<ShardFile>,
}

/// A model as the registry had it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ManifestModel {
    pub version: u64,
    pub algorithm: String,
    /// blake3 of each part, hexadecimal; the last one is of no slots.
    pub parts: Vec<String>,
    /// Bytes of all parts.
    pub bytes: u64,
}

/// The file of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShardFile {
    /// The shard id, such as `users/3`.
    pub shard: String,
    /// The shard's first slot.
    pub slot_first: u32,
    /// One past the last.
    pub slot_end: u32,
    /// The file's name.
    pub file: String,
    /// The log index that the state is of.
    pub log_index: u64,
    /// The newest stamp that a record can have.
    pub max_sequence: u64,
    /// Records of content.
    pub records: u64,
    /// Pages of the file.
    pub pages: u64,
    /// The file's length.
    pub bytes: u64,
    /// blake3 of the file, hexadecimal.
    pub blake3: String,
    /// The digest of the content, as `docent verify` tells it.
    pub content: String,
}

impl ShardFile {
    /// Whether it is of a user shard.
    pub fn is_user_shard(&self) -> bool {
        self.shard.starts_with("users/")
    }
}

impl BackupManifest {
    /// User and item shards.
    pub fn shard_counts(&self) -> (usize, usize) {
        let users = self.shards.iter().filter(|part| part.is_user_shard()).count();
        (users, self.shards.len() - users)
    }

    /// Bytes of all files.
    pub fn total_bytes(&self) -> u64 {
        self.shards.iter().map(|part| part.bytes).sum()
    }

    /// Records of content of all shards.
    pub fn total_records(&self) -> u64 {
        self.shards.iter().map(|part| part.records).sum()
    }

    /// The text of `manifest.json` and the backup's identity.
    pub fn encode(&self) -> Result<(String, BackupId)> {
        let text = serde_json::to_string_pretty(self).map_err(|error| CliError::failed(error.to_string()))?;
        let text = format!("{text}\n");
        if text.len() as u64 > MAX_MANIFEST_BYTES {
            let message =
                format!("the manifest has {} bytes, and a restore reads at most {MAX_MANIFEST_BYTES}", text.len());
            return Err(CliError::failed(message).with_hint("nothing was kept; remove large scenarios and try again"));
        }
        let id = compute_backup_id(text.as_bytes());
        Ok((text, id))
    }

    /// Checks what serde cannot; the failure names the field.
    fn validate(&self, path: &Path) -> Result<()> {
        let bad = |what: String| Err(corruption_error(path, &what));
        if decode_hex::<16>(&self.placement_key).is_none() {
            return bad("its placement_key is not 32 hexadecimal digits".to_owned());
        }
        let mut shards = BTreeSet::new();
        for part in &self.shards {
            let name = shard_file_name(&part.shard);
            if name.as_deref() != Some(part.file.as_str()) || !shards.insert(&part.shard) {
                return bad(format!("shard {:?} is named twice or has the wrong file", part.shard));
            }
            if decode_hex::<32>(&part.content).is_none() || decode_hex::<32>(&part.blake3).is_none() {
                return bad(format!("a hash of shard {} is not 64 hexadecimal digits", part.shard));
            }
        }
        match shards.is_empty() {
            true => bad("it names no shard".to_owned()),
            false => Ok(()),
        }
    }

    /// Reads every file and compares it with what is said here; the failure names the file. `progress` is told the bytes read.
    pub fn verify_files(&self, dir: &Path, progress: &mut dyn FnMut(u64)) -> Result<()> {
        self.shards.iter().try_for_each(|part| shard_file::verify(dir, part, progress))
    }
}

/// The file of a shard, by its name; `None` where that is no shard's.
pub fn shard_file_name(shard: &str) -> Option<String> {
    let shard = docent_proto::convert::parse_shard_id(shard).ok()?;
    Some(format!("{}.part", shard.to_string().replace('/', "-")))
}

fn compute_backup_id(manifest: &[u8]) -> BackupId {
    let mut id = BackupId::default();
    id.copy_from_slice(&blake3::hash(manifest).as_bytes()[..16]);
    id
}

fn corruption_error(path: &Path, what: &str) -> CliError {
    CliError::failed(format!("{} is damaged: {what}", path.display())).with_hint("use another backup; nothing was sent")
}

/// The one backup in `dir`: it is the backup, or a directory that holds exactly one.
pub fn locate_backup(dir: &Path) -> Result<PathBuf> {
    if dir.join(MANIFEST_FILE).is_file() {
        return Ok(dir.to_owned());
    }
    let found = list_backups(dir)?;
    match found.as_slice() {
        [one] => Ok(one.clone()),
        [] => Err(CliError::usage(format!("{} holds no backup (no {MANIFEST_FILE})", dir.display()))),
        several => {
            let names: Vec<String> = several.iter().map(|path| path.display().to_string()).collect();
            let message = format!("{} holds {} backups", dir.display(), several.len());
            Err(CliError::usage(message).with_hint(format!("name one: {}", names.join(", "))))
        }
    }
}

/// The backups in `dir`, by name; itself where it is one.
pub fn list_backups(dir: &Path) -> Result<Vec<PathBuf>> {
    if dir.join(MANIFEST_FILE).is_file() {
        return Ok(vec![dir.to_owned()]);
    }
    let entries = std::fs::read_dir(dir).map_err(|error| CliError::io("read", dir, &error))?;
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|error| CliError::io("read", dir, &error))?;
        // What is being written has a dot before its name.
        if !entry.file_name().to_string_lossy().starts_with('.') && entry.path().join(MANIFEST_FILE).is_file() {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}

/// The manifest of the backup in `dir`, as its hash says it has to be.
pub fn read(dir: &Path) -> Result<(BackupManifest, BackupId)> {
    let path = dir.join(MANIFEST_FILE);
    let bytes = read_bounded(&path)?;
    let hash_path = dir.join(HASH_FILE);
    let expected = read_bounded(&hash_path)?;
    let expected = String::from_utf8_lossy(&expected);
    let found = encode_hex(blake3::hash(&bytes).as_bytes());
    if expected.split_whitespace().next() != Some(found.as_str()) {
        return Err(corruption_error(&path, &format!("its hash is not the one in {HASH_FILE}")));
    }
    #[derive(Deserialize)]
    struct ManifestHeader {
        format: u32,
    }
    let head: ManifestHeader =
        serde_json::from_slice(&bytes).map_err(|error| corruption_error(&path, &error.to_string()))?;
    if head.format != BACKUP_FORMAT_VERSION {
        return Err(CliError::usage(unsupported_format_error(&path.display().to_string(), head.format).message));
    }
    let manifest: BackupManifest =
        serde_json::from_slice(&bytes).map_err(|error| corruption_error(&path, &error.to_string()))?;
    manifest.validate(&path)?;
    Ok((manifest, compute_backup_id(&bytes)))
}

fn read_bounded(path: &Path) -> Result<Vec<u8>> {
    let io =
        |error: std::io::Error| CliError::io("read", path, &error).with_hint("use another backup; nothing was sent");
    if std::fs::metadata(path).map_err(io)?.len() > MAX_MANIFEST_BYTES {
        return Err(corruption_error(path, "it is too large"));
    }
    std::fs::read(path).map_err(io)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A manifest of one empty shard.
    pub(crate) fn sample() -> BackupManifest {
        let shard = ShardFile {
            shard: "users/0".into(),
            slot_first: 0,
            slot_end: 4_096,
            file: "users-0.part".into(),
            log_index: 7,
            max_sequence: 7,
            records: 0,
            pages: 0,
            bytes: 0,
            blake3: "0".repeat(64),
            content: "0".repeat(64),
        };
        BackupManifest {
            format: BACKUP_FORMAT_VERSION,
            name: "monday".into(),
            cluster_id: "c".into(),
            created_ms: 1,
            placement_key: "00".repeat(16),
            placement_key_fingerprint: "p".into(),
            live_model: None,
            scenarios: String::new(),
            schedules: "[]".into(),
            omissions: Vec::new(),
            schema: "[types]\n".into(),
            imports: Vec::new(),
            shards: vec![shard],
        }
    }

    fn write(dir: &Path, manifest: &BackupManifest) -> BackupId {
        let (text, id) = manifest.encode().unwrap();
        std::fs::write(dir.join(HASH_FILE), encode_hex(blake3::hash(text.as_bytes()).as_bytes())).unwrap();
        std::fs::write(dir.join(MANIFEST_FILE), text).unwrap();
        id
    }

    #[test]
    fn a_manifest_is_read_back_and_an_altered_one_is_refused_by_name() {
        let dir = tempfile::tempdir().unwrap();
        let manifest = sample();
        let id = write(dir.path(), &manifest);
        assert_eq!(read(dir.path()).unwrap(), (manifest.clone(), id));
        assert_eq!(locate_backup(dir.path()).unwrap(), dir.path());
        let path = dir.path().join(MANIFEST_FILE);
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.replace("\"position\": 7", "\"position\": 8")).unwrap();
        let refused = read(dir.path()).unwrap_err().to_string();
        assert!(refused.contains("manifest.json is damaged") && refused.contains("manifest.blake3"), "{refused}");
        write(dir.path(), &BackupManifest { format: BACKUP_FORMAT_VERSION + 1, ..manifest.clone() });
        assert!(
            read(dir.path()).unwrap_err().to_string().contains(&format!("has format {}", BACKUP_FORMAT_VERSION + 1))
        );
        let mut escaping = manifest;
        escaping.shards[0].file = "../secret".into();
        write(dir.path(), &escaping);
        assert!(read(dir.path()).unwrap_err().to_string().contains("wrong file"));
    }

    #[test]
    fn a_manifest_with_the_largest_scenarios_is_read_back() {
        use docent_types::rules::{MAX_BOOSTS, MAX_FILTER_BYTES, MAX_PINS, MAX_SCENARIOS};
        let scenario_bytes = (1 + MAX_BOOSTS) * MAX_FILTER_BYTES + MAX_PINS * docent_types::limits::MAX_ID_BYTES;
        let manifest = BackupManifest { scenarios: r"\u0001".repeat(MAX_SCENARIOS * scenario_bytes), ..sample() };
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &manifest);
        assert!(read(dir.path()).unwrap().0 == manifest);
    }

    #[test]
    fn one_backup_of_several_has_to_be_named() {
        let dir = tempfile::tempdir().unwrap();
        assert!(locate_backup(dir.path()).unwrap_err().to_string().contains("holds no backup"));
        for name in ["b", "a", ".c.partial"] {
            let backup = dir.path().join(name);
            std::fs::create_dir(&backup).unwrap();
            write(&backup, &sample());
        }
        assert_eq!(list_backups(dir.path()).unwrap(), [dir.path().join("a"), dir.path().join("b")]);
        assert!(locate_backup(dir.path()).unwrap_err().to_string().contains("holds 2 backups"));
    }
}
