//! The manifest of a backup, and the functions that find, read and verify backups.

use crate::collections::{self, CollectionManifest};
use crate::error::{BackupError, Result};
use crate::expire::replaces;
use crate::shard_file::ShardFileSummary;
use crate::{decode_hex, decode_hex_bytes, encode_hex, pending, shard_file};
use docent_object_storage::Location;
use docent_object_storage::collection_folders::deletion_marker;
use docent_placement::split::initial_shard_count;
use docent_runtime::{Clock, SystemClock};
use docent_security::backup_key::{BackupKey, PageContext};
use docent_security::data_key::DataKey;
use docent_types::backup::ClusterLineage;
use docent_types::codec::{is_readable_format, unsupported_format_error};
use docent_types::collection::CollectionName;
use docent_types::{Keyspace, ShardId, SlotRange};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;

/// The name of the manifest's file.
pub const MANIFEST_FILE: &str = "manifest.json";
/// The name of the file that holds the encrypted settings.
pub const SETTINGS_FILE: &str = "settings.part";
/// The name of the file that holds the encrypted records of the serving state.
pub const SERVING_STATE_FILE: &str = "serving.part";
/// The name of the file that holds the hashes of the manifest and of the settings, as `b3sum` prints them.
pub const HASH_FILE: &str = "manifest.blake3";
/// The size limit of the manifest and of the settings, which are read into memory.
const MAX_FILE_BYTES: u64 = 64 << 20;

/// The BLAKE3 hash of `manifest.json`.
pub type ManifestHash = [u8; 32];

/// A backup's metadata and the list of its shard files. It can be read without the data key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupManifest {
    /// The format that the cluster was writing. A restore needs a cluster with at least this format.
    pub format: u32,
    /// The random number to which the encrypted pages are bound.
    pub id: u64,
    /// The backup's name.
    pub name: String,
    /// The id of the cluster that was backed up.
    pub cluster_id: String,
    /// The collection that was backed up. The default value is left out.
    #[serde(default, skip_serializing_if = "CollectionManifest::is_default")]
    pub collection: CollectionManifest,
    /// The cluster's other collections that were not dropped. It is absent in a backup with a collection's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_collections: Option<Vec<String>>,
    /// The collections that the same run was to back up, so that a lost one can be told from one that was empty or left
    /// out. It is empty unless the run was for the whole cluster, and before format 35.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub covered_collections: Vec<CollectionName>,
    /// Decides which erasure lists belong to the backup.
    pub lineage: ClusterLineage,
    /// Start time in milliseconds since 1970.
    pub created_ms: i64,
    /// The encrypted key of the slot hash, in hexadecimal. The backup can be restored only into a cluster with that key.
    pub sealed_placement_key: String,
    /// Lets two clusters check that they have the same placement key.
    pub placement_key_fingerprint: String,
    /// Names the data key under which the backup is encrypted. The key itself is in no backup.
    pub data_key_fingerprint: String,
    /// The models, experiments and API keys.
    pub serving_state: ServingStateManifest,
    /// The state that the backup does not include, as one sentence for each omission.
    pub omissions: Vec<String>,
    /// One file per shard.
    pub shards: Vec<ShardFile>,
}

/// Describes the models, experiments and API keys of a backup, and lists their files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServingStateManifest {
    pub live_version: Option<u64>,
    /// The live version, and those of the arms of running experiments.
    pub versions: Vec<u64>,
    /// The number of running and ended experiments.
    pub experiments: u64,
    /// The number of active API keys.
    pub api_keys: u64,
    /// The checksum of [`SERVING_STATE_FILE`].
    pub records: FileChecksum,
    /// The parts of `versions`, each once.
    pub model_parts: Vec<ModelPartFile>,
}

/// The file of one model part. [`model_part_file_name`] gives its name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ModelPartFile {
    /// The BLAKE3 hash of the part before encryption, in hexadecimal.
    pub hash: String,
    /// The size of the part before encryption.
    pub part_bytes: u64,
    pub file: FileChecksum,
}

/// The length and the hash of a file as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileChecksum {
    pub bytes: u64,
    /// The BLAKE3 hash, in hexadecimal.
    pub blake3: String,
}

impl From<ShardFileSummary> for FileChecksum {
    fn from(summary: ShardFileSummary) -> FileChecksum {
        FileChecksum { bytes: summary.bytes, blake3: encode_hex(&summary.blake3) }
    }
}

/// The file of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShardFile {
    /// The shard id, such as `users/3`.
    pub shard: String,
    /// The shard's first slot.
    pub slot_first: u32,
    /// The end of the shard's slot range, exclusive.
    pub slot_end: u32,
    /// The file's name.
    pub file: String,
    /// The log index at which the shard's state was read.
    pub log_index: u64,
    /// An upper bound on the sequence numbers in the records.
    pub max_sequence: u64,
    /// The number of records.
    pub records: u64,
    /// The number of pages in the file.
    pub pages: u64,
    /// The file's length.
    pub bytes: u64,
    /// The BLAKE3 hash of the file, in hexadecimal.
    pub blake3: String,
    /// The digest of the shard's content, as `docent verify` reports it.
    pub content: String,
}

impl ShardFile {
    /// Returns true for a user shard and false for an item shard.
    pub fn is_user_shard(&self) -> bool {
        self.shard.starts_with("users/")
    }
}

impl BackupManifest {
    /// Returns the slots of the backup's user shards or item shards.
    pub fn slot_ranges(&self, keyspace: Keyspace) -> Vec<SlotRange> {
        let files = self.shards.iter().filter(|file| file.is_user_shard() == (keyspace == Keyspace::Users));
        files.map(|file| slot_range(file.slot_first, file.slot_end)).collect()
    }

    /// Returns the numbers of user shards and of item shards with which a cluster must be created to restore this
    /// backup. They are lower than the backup's own if only some of its shards had been split; the restore repeats
    /// those splits.
    pub fn shard_counts(&self) -> (usize, usize) {
        let initial_count = |keyspace| {
            let ranges = self.slot_ranges(keyspace);
            initial_shard_count(&ranges).map_or(ranges.len(), usize::from)
        };
        (initial_count(Keyspace::Users), initial_count(Keyspace::Items))
    }

    /// Returns the name and the checksum of each file with records or a model part.
    fn data_files(&self) -> Vec<(String, FileChecksum)> {
        let mut files = vec![(SERVING_STATE_FILE.to_owned(), self.serving_state.records.clone())];
        for shard in &self.shards {
            files.push((shard.file.clone(), FileChecksum { bytes: shard.bytes, blake3: shard.blake3.clone() }));
        }
        for part in &self.serving_state.model_parts {
            files.push((model_part_file_name(&part.hash), part.file.clone()));
        }
        files
    }

    /// Returns the total size of the files of the shards and the models.
    pub fn total_bytes(&self) -> u64 {
        self.data_files().iter().map(|(_, checksum)| checksum.bytes).fold(0, u64::saturating_add)
    }

    /// Returns the total number of records.
    pub fn total_records(&self) -> u64 {
        self.shards.iter().map(|file| file.records).sum()
    }

    /// Returns the position of the user shards' logs, as in an erasure list's summary.
    pub fn log_position(&self) -> u64 {
        let files = self.shards.iter().filter(|file| file.is_user_shard());
        let positions =
            files.map(|file| file.max_sequence.saturating_mul(file.slot_end.saturating_sub(file.slot_first).into()));
        positions.fold(0, u64::saturating_add)
    }

    /// Decrypts the placement key with the data key in `key_file`, and returns it in hexadecimal.
    ///
    /// # Errors
    /// Fails if the file is missing or holds another key.
    pub fn placement_key(&self, key_file: &Path) -> Result<String> {
        let hint = "name the file with the data key of the cluster that was backed up with --data-key-file";
        let needed = format!("the backup needs data key {}", self.data_key_fingerprint);
        if !key_file.exists() {
            return Err(BackupError::invalid_input(format!("{needed}, but {} does not exist", key_file.display()))
                .with_hint(hint));
        }
        let data_key = DataKey::read(key_file)?;
        if data_key.fingerprint().to_string() != self.data_key_fingerprint {
            let message = format!("{needed}, but {} holds data key {}", key_file.display(), data_key.fingerprint());
            return Err(BackupError::invalid_input(message).with_hint(hint));
        }
        let sealed = decode_hex_bytes(&self.sealed_placement_key).unwrap_or_default();
        let key = BackupKey::new(&data_key, &self.collection.pseudonym_scope);
        Ok(encode_hex(&key.open(PageContext::PlacementKey, &sealed)?))
    }

    /// Returns the text of `manifest.json` and its hash.
    pub fn encode(&self) -> Result<(String, ManifestHash)> {
        let text = serde_json::to_string_pretty(self).map_err(|error| BackupError::failed(error.to_string()))?;
        let text = format!("{text}\n");
        let hash = blake3::hash(text.as_bytes()).into();
        Ok((text, hash))
    }

    /// Checks the constraints that deserialization does not. In particular, no file name can point outside the backup.
    fn validate(&self, path: &Location) -> Result<()> {
        if self.shards.is_empty() {
            return Err(corruption_error(path, "it lists no shards"));
        }

        if self.serving_state.model_parts.iter().any(|part| blake3::Hash::from_hex(&part.hash).is_err()) {
            return Err(corruption_error(path, "the hash of a model part is not 64 hexadecimal digits"));
        }

        let mut shard_ids = BTreeSet::new();
        for file in &self.shards {
            let expected_name = shard_file_name(&file.shard);
            if expected_name.as_deref() != Some(file.file.as_str()) || !shard_ids.insert(&file.shard) {
                let reason = format!("shard {:?} is named twice or has the wrong file", file.shard);
                return Err(corruption_error(path, &reason));
            }
            if decode_hex::<32>(&file.content).is_none() || decode_hex::<32>(&file.blake3).is_none() {
                let reason = format!("a hash of shard {} is not 64 hexadecimal digits", file.shard);
                return Err(corruption_error(path, &reason));
            }
        }
        Ok(())
    }

    /// Returns the names of the backup's files, apart from the manifest itself.
    pub fn file_names(&self) -> impl Iterator<Item = String> {
        let data_files = self.data_files().into_iter().map(|(name, _)| name);
        data_files.chain([SETTINGS_FILE.to_owned(), HASH_FILE.to_owned()])
    }
}

/// A backup whose manifest has been read and validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBackup {
    /// The folder that holds the manifest.
    pub location: Location,
    /// The folder that holds the other files. It is `location` unless the backup was written to a bucket.
    pub files: Location,
    pub manifest: BackupManifest,
    pub manifest_hash: ManifestHash,
}

impl StoredBackup {
    /// Returns true if a node has marked the backup's collection as deleted. If that cannot be read, it has not.
    pub fn is_of_deleted_collection(&self) -> bool {
        let marker = self.location.parent().map(|folder| deletion_marker(&folder, &self.manifest.lineage));
        marker.and_then(|marker| marker.find_file()).is_ok_and(|file| file.is_some())
    }

    /// Checks the size and hash of every file, calling `progress` with the bytes of each read.
    ///
    /// # Errors
    /// Names the first file that is missing or differs from the manifest.
    pub fn verify_files(&self, progress: &mut dyn FnMut(u64)) -> Result<()> {
        for (name, checksum) in self.manifest.data_files() {
            shard_file::verify(&self.files.join(&name), checksum.bytes, &checksum.blake3, progress)?;
        }
        let settings = self.files.join(SETTINGS_FILE);
        check_hash(&self.files, &settings, &read_bounded(&settings)?)
    }
}

/// Converts the bounds of a shard's slots. A bound that is out of range gives a range that no shard has.
pub fn slot_range(first: u32, end: u32) -> SlotRange {
    SlotRange { first: u16::try_from(first).unwrap_or(u16::MAX), end: u16::try_from(end).unwrap_or(u16::MAX) }
}

/// Returns a shard's file name, such as `users-3.part` for `users/3`, or `None` if `shard` is not a valid shard id.
pub fn shard_file_name(shard: &str) -> Option<String> {
    let shard = docent_proto::convert::parse_shard_id(shard).ok()?;
    let shard = ShardId::in_default_collection(shard.keyspace, shard.index);
    Some(format!("{}.part", shard.to_string().replace('/', "-")))
}

/// Returns the name of the file that holds the model part with this hexadecimal hash.
pub fn model_part_file_name(hash: &str) -> String {
    format!("model-{hash}.part")
}

fn corruption_error(file: &Location, reason: &str) -> BackupError {
    BackupError::failed(format!("{file} is damaged: {reason}")).with_hint("use another backup; nothing was sent")
}

/// Returns true if the folder has a manifest, which only a complete backup has.
pub fn is_backup(folder: &Location) -> Result<bool> {
    match folder.join(MANIFEST_FILE).find_file() {
        Ok(manifest) => Ok(manifest.is_some()),
        // A volume's root has folders of other owners, such as lost+found.
        Err(_) if matches!(folder, Location::Local(_)) => Ok(false),
        Err(error) => Err(BackupError::storage("read", folder, &error)),
    }
}

/// Returns `dir` if it is a backup, or else the only backup in it. It fails if there is none or more than one.
pub fn locate_backup(dir: &Location) -> Result<Location> {
    match list_all_backups(dir)?.as_slice() {
        [backup] => Ok(backup.clone()),
        [] => Err(BackupError::invalid_input(format!("{dir} holds no backup (no {MANIFEST_FILE})"))),
        several => {
            let names: Vec<String> = several.iter().map(Location::to_string).collect();
            let message = format!("{dir} holds {} backups", several.len());
            Err(BackupError::invalid_input(message).with_hint(format!("name one: {}", names.join(", "))))
        }
    }
}

/// Returns `dir` if it is a backup, or else the newest backup of each collection in it.
///
/// # Errors
/// Fails if there is none. A folder with a manifest that cannot be read gives an error in place of its backup, because
/// the unreadable one might be the newest.
pub fn read_newest(dir: &Location) -> Result<Vec<Result<StoredBackup>>> {
    let mut newest = Vec::new();
    for folder in collections::list_folders(dir)? {
        let backups: Result<Vec<_>> = list_backups(&folder).and_then(|paths| paths.iter().map(read).collect());
        newest.extend(backups.map(choose_newest).transpose());
    }
    if newest.is_empty() {
        return Err(BackupError::invalid_input(format!("{dir} holds no backup (no {MANIFEST_FILE})")));
    }
    Ok(newest)
}

/// Returns the backup with the latest date, except for one from the future whose cluster has a backup of newer data.
fn choose_newest(mut backups: Vec<StoredBackup>) -> Option<StoredBackup> {
    let now_ms = SystemClock::default().now_ms();
    backups.sort_by_key(|backup| backup.manifest.created_ms);
    loop {
        let latest = backups.pop()?;
        let is_outdated = backups.iter().any(|other| {
            replaces(&other.manifest, &latest.manifest)
                && other.manifest.log_position() > latest.manifest.log_position()
        });
        if latest.manifest.created_ms <= now_ms || !is_outdated {
            return Some(latest);
        }
    }
}

/// Like [`list_backups`], but adds the backups of all collections in `dir`.
pub fn list_all_backups(dir: &Location) -> Result<Vec<Location>> {
    let backups: Result<Vec<_>> = collections::list_folders(dir)?.iter().map(list_backups).collect();
    Ok(backups?.concat())
}

/// Lists the backups in `dir`, sorted by name. If `dir` is itself a backup, it is the only result.
pub fn list_backups(dir: &Location) -> Result<Vec<Location>> {
    if is_backup(dir)? {
        return Ok(vec![dir.clone()]);
    }
    let mut found = Vec::new();
    for folder in dir.list_folders().map_err(|error| BackupError::storage("read", dir, &error))? {
        // Skip hidden directories, which hold backups that are still being written.
        if !folder.name().starts_with('.') && is_backup(&folder)? {
            found.push(folder);
        }
    }
    Ok(found)
}

/// Reads and validates the manifest of the backup in `location`. The shard files are not read.
pub fn read(location: &Location) -> Result<StoredBackup> {
    let path = location.join(MANIFEST_FILE);
    let bytes = read_bounded(&path)?;

    // Read these fields first, so that a backup in another format is not reported as corrupt.
    #[derive(Deserialize)]
    struct ManifestHeader {
        format: u32,
        #[serde(default)]
        id: u64,
    }
    let header: ManifestHeader =
        serde_json::from_slice(&bytes).map_err(|error| corruption_error(&path, &error.to_string()))?;
    // Either layout is read anywhere, so that backups can be copied between directories and buckets.
    let upload = pending::upload_folder(location, header.id);
    let has_upload_folder = upload.is_folder().map_err(|error| read_error(&upload, &error))?;
    let files = if has_upload_folder { upload } else { location.clone() };

    check_hash(&files, &path, &bytes)?;
    if !is_readable_format(header.format) {
        return Err(BackupError::invalid_input(unsupported_format_error(&path.to_string(), header.format).message));
    }
    docent_types::legacy::check_data_format(&format!("the backup {location}"), header.format)
        .map_err(|error| BackupError::invalid_input(error.message))?;
    let manifest: BackupManifest =
        serde_json::from_slice(&bytes).map_err(|error| corruption_error(&path, &error.to_string()))?;
    manifest.validate(&path)?;
    Ok(StoredBackup { location: location.clone(), files, manifest, manifest_hash: blake3::hash(&bytes).into() })
}

/// Writes the line of [`HASH_FILE`] for one file.
pub fn hash_line(name: &str, hash: &[u8; 32]) -> String {
    format!("{}  {name}\n", encode_hex(hash))
}

/// Checks the content of `file` against its line in the [`HASH_FILE`] of the folder `files`.
fn check_hash(files: &Location, file: &Location, content: &[u8]) -> Result<()> {
    let hashes = read_bounded(&files.join(HASH_FILE))?;
    if !String::from_utf8_lossy(&hashes).contains(&hash_line(&file.name(), blake3::hash(content).as_bytes())) {
        return Err(corruption_error(file, &format!("its hash differs from the one in {HASH_FILE}")));
    }
    Ok(())
}

fn read_bounded(file: &Location) -> Result<Vec<u8>> {
    let bytes = file.read_up_to(MAX_FILE_BYTES + 1).map_err(|error| read_error(file, &error))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(corruption_error(file, "it is too large"));
    }
    Ok(bytes)
}

fn read_error(file: &Location, error: &std::io::Error) -> BackupError {
    BackupError::storage("read", file, error).with_hint("use another backup; nothing was sent")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use docent_types::codec::{BASE_FORMAT, FORMAT_VERSION};

    /// Returns the manifest of a backup with one empty shard.
    pub(crate) fn sample_manifest() -> BackupManifest {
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
            blake3: blake3::hash(b"").to_string(),
            content: "0".repeat(64),
        };
        BackupManifest {
            format: FORMAT_VERSION.into(),
            id: 1,
            name: "monday".into(),
            cluster_id: "c".into(),
            collection: CollectionManifest::default(),
            other_collections: None,
            covered_collections: Vec::new(),
            lineage: ClusterLineage::new(docent_types::ClusterId(1)),
            created_ms: 1,
            sealed_placement_key: "00".into(),
            placement_key_fingerprint: "p".into(),
            data_key_fingerprint: "0".repeat(16),
            serving_state: ServingStateManifest {
                live_version: None,
                versions: Vec::new(),
                experiments: 0,
                api_keys: 0,
                records: FileChecksum { bytes: 0, blake3: blake3::hash(b"").to_string() },
                model_parts: Vec::new(),
            },
            omissions: Vec::new(),
            shards: vec![shard],
        }
    }

    /// Writes a backup whose files, other than the manifest, are empty.
    pub(crate) fn write_backup(dir: &Path, manifest: &BackupManifest) -> ManifestHash {
        let (text, hash) = manifest.encode().unwrap();
        let hashes = hash_line(MANIFEST_FILE, &hash) + &hash_line(SETTINGS_FILE, blake3::hash(b"").as_bytes());
        std::fs::write(dir.join(HASH_FILE), hashes).unwrap();
        std::fs::write(dir.join(MANIFEST_FILE), text).unwrap();
        std::fs::write(dir.join(SETTINGS_FILE), "").unwrap();
        std::fs::write(dir.join(SERVING_STATE_FILE), "").unwrap();
        std::fs::write(dir.join("users-0.part"), "").unwrap();
        hash
    }

    #[test]
    fn a_manifest_is_found_and_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let id = write_backup(dir.path(), &sample_manifest());
        let location = Location::from(dir.path());
        let backup = read(&location).unwrap();
        assert_eq!((backup.manifest, backup.manifest_hash), (sample_manifest(), id));
        assert_eq!(locate_backup(&location).unwrap(), location);
    }

    #[test]
    fn an_altered_manifest_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        write_backup(dir.path(), &sample_manifest());
        let path = dir.path().join(MANIFEST_FILE);
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.replace("\"log_index\": 7", "\"log_index\": 8")).unwrap();
        let error = read(&dir.path().into()).unwrap_err().to_string();
        assert!(error.contains("manifest.json is damaged"), "{error}");
        assert!(error.contains("manifest.blake3"), "{error}");
    }

    #[test]
    fn a_manifest_in_another_format_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let format = u32::from(FORMAT_VERSION) + 1;
        write_backup(dir.path(), &BackupManifest { format, ..sample_manifest() });
        let error = read(&dir.path().into()).unwrap_err().to_string();
        assert!(error.contains(&format!("has format {format}")), "{error}");
    }

    #[test]
    fn a_backup_of_release_0_1_0_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        write_backup(dir.path(), &BackupManifest { format: BASE_FORMAT.into(), ..sample_manifest() });
        let error = read(&dir.path().into()).unwrap_err().to_string();
        assert!(error.contains("is from docent 0.1.0") && error.contains("use docent 0.2.0"), "{error}");
    }

    #[test]
    fn a_manifest_that_names_a_file_outside_the_backup_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let mut manifest = sample_manifest();
        manifest.shards[0].file = "../secret".into();
        write_backup(dir.path(), &manifest);
        assert!(read(&dir.path().into()).unwrap_err().to_string().contains("wrong file"));
    }

    #[test]
    fn one_backup_of_several_has_to_be_named() {
        let dir = tempfile::tempdir().unwrap();
        assert!(locate_backup(&dir.path().into()).unwrap_err().to_string().contains("holds no backup"));
        for name in ["b", "a", ".c.partial"] {
            let backup = dir.path().join(name);
            std::fs::create_dir(&backup).unwrap();
            write_backup(&backup, &sample_manifest());
        }
        let location = Location::from(dir.path());
        assert_eq!(list_backups(&location).unwrap(), [location.join("a"), location.join("b")]);
        assert!(locate_backup(&dir.path().into()).unwrap_err().to_string().contains("holds 2 backups"));
    }
}
