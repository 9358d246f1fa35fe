//! The part of a backup that is not in a shard. The nodes encrypt it and bind it to the manifest, so reading it back
//! also proves that the manifest, and through its hashes every shard file, is authentic.

use crate::error::{BackupError, Result};
use crate::manifest::{ManifestHash, SETTINGS_FILE};
use crate::shard_file::{ShardFileReader, ShardFileSummary, ShardFileWriter};
use docent_client::{ClusterClient, GrpcClient};
use docent_object_storage::Location;
use docent_proto::v1;
use docent_types::ErrorKind;
use docent_types::import::ImportEntry;
use serde::{Deserialize, Serialize};

/// The size limit of the settings as JSON. Scenarios can take 4 MiB, or seven times that if every character must be
/// escaped.
const MAX_SETTINGS_BYTES: usize = 60 << 20;
const PAGE_BYTES: usize = 1 << 20;

/// The cluster metadata that a restore sets again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupSettings {
    /// The schema, as `docent schema show` prints it.
    pub schema: String,
    /// The scenarios, as `docent scenario show` prints them.
    pub scenarios: String,
    /// The training schedules, as JSON.
    pub schedules: String,
    /// The registry of imports. It is needed because events refer to their import by number.
    pub imports: Vec<ImportEntry>,
}

impl BackupSettings {
    /// Has the cluster encrypt the settings, and writes them into the backup in `dir`.
    pub async fn write(
        &self,
        cluster: &ClusterClient,
        dir: &Location,
        manifest: ManifestHash,
    ) -> Result<ShardFileSummary> {
        let json = serde_json::to_vec(self).map_err(|error| BackupError::failed(error.to_string()))?;
        if json.len() > MAX_SETTINGS_BYTES {
            let message =
                format!("the settings have {} bytes, and a restore reads at most {MAX_SETTINGS_BYTES}", json.len());
            return Err(
                BackupError::failed(message).with_hint("no backup was written; remove large scenarios and try again")
            );
        }
        let mut writer = ShardFileWriter::create(&dir.join(SETTINGS_FILE))?;
        for (number, content) in (0..).zip(json.chunks(PAGE_BYTES)) {
            let page = settings_page(manifest, number, content.to_vec());
            writer.write_page(&cluster.call_idempotent(GrpcClient::seal_backup_settings, page).await?.content)?;
        }
        writer.finish()
    }

    /// Reads the settings of the backup in `dir`, and has the cluster decrypt them.
    ///
    /// # Errors
    /// Fails if the settings or the manifest were altered, or were written under another data key.
    pub async fn read(cluster: &ClusterClient, dir: &Location, manifest: ManifestHash) -> Result<BackupSettings> {
        let mut reader = ShardFileReader::open(&dir.join(SETTINGS_FILE))?;
        let mut json = Vec::new();
        let mut number = 0;
        while let Some(sealed) = reader.next_page()? {
            let page = settings_page(manifest, number, sealed);
            match cluster.call_idempotent(GrpcClient::open_backup_settings, page).await {
                Ok(page) => json.extend_from_slice(&page.content),
                Err(error) if error.kind == ErrorKind::Corrupt => return Err(rejection(dir, &error.message)),
                Err(error) => return Err(error.into()),
            }
            if json.len() > MAX_SETTINGS_BYTES {
                return Err(rejection(dir, "its settings are too large"));
            }
            number += 1;
        }
        // JSON that lacks its last pages does not parse.
        serde_json::from_slice(&json).map_err(|_| rejection(dir, "its settings are incomplete"))
    }
}

fn settings_page(manifest: ManifestHash, number: u64, content: Vec<u8>) -> v1::BackupSettingsPage {
    v1::BackupSettingsPage { manifest_hash: manifest.to_vec().into(), number, content: content.into() }
}

fn rejection(dir: &Location, reason: &str) -> BackupError {
    BackupError::failed(format!("{dir}: {reason}")).with_hint("use another backup; nothing was sent")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_scenarios_are_within_the_limit() {
        // The coordinators allow a collection's whole configuration 4 MiB.
        let scenarios = r"\u0001".repeat(4 << 20);
        let settings =
            BackupSettings { schema: String::new(), scenarios, schedules: String::new(), imports: Vec::new() };
        assert!(serde_json::to_vec(&settings).unwrap().len() <= MAX_SETTINGS_BYTES);
    }
}
