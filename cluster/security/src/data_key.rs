//! The data key, under which nodes replace ids by pseudonyms. Every node has a copy outside its data directory.

use crate::secret_file::{SECRET_BYTES, SecretBytes, SecretFileKind};
use docent_types::collection::DEFAULT_COLLECTION_NAME;
use docent_types::pseudonym::DataKeyFingerprint;
use docent_types::{CollectionName, Result};
use std::fmt;
use std::path::Path;
use zeroize::Zeroizing;

const DATA_KEY_FILE: SecretFileKind = SecretFileKind {
    name: "data key file",
    setting: "data_key_file",
    remedy_if_missing: "copy the cluster's data key there, or for a new cluster run `docent data-key create FILE`",
};

/// A cluster's data key. It is fixed for the life of the cluster.
#[derive(Clone)]
pub struct DataKey {
    secret: SecretBytes,
    fingerprint: DataKeyFingerprint,
}

impl DataKey {
    /// Generates a key and writes it durably to a new file with mode 0600.
    ///
    /// # Errors
    /// `Invalid` if the file cannot be written or exists already.
    pub fn create(path: &Path) -> Result<DataKey> {
        DATA_KEY_FILE.create(path).map(DataKey::from_secret)
    }

    /// Reads a key.
    ///
    /// # Errors
    /// `Invalid` if the file is missing, malformed or accessible to other users.
    pub fn read(path: &Path) -> Result<DataKey> {
        DATA_KEY_FILE.read(path).map(DataKey::from_secret)
    }

    /// Creates the key that has these bytes.
    pub fn from_bytes(bytes: [u8; SECRET_BYTES]) -> DataKey {
        DataKey::from_secret(Zeroizing::new(bytes))
    }

    fn from_secret(secret: SecretBytes) -> DataKey {
        let hash = blake3::derive_key("docent 2026-12 fingerprint of a data key", &*secret);
        let fingerprint = DataKeyFingerprint(u64::from_be_bytes(std::array::from_fn(|index| hash[index])));
        DataKey { secret, fingerprint }
    }

    /// Returns the public value by which data directories, backups and exports name this key.
    pub fn fingerprint(&self) -> DataKeyFingerprint {
        self.fingerprint
    }

    /// Derives the independent data key of a collection. That of `default` is this key itself.
    #[must_use]
    pub fn for_collection(&self, name: &CollectionName) -> DataKey {
        if name.as_str() == DEFAULT_COLLECTION_NAME {
            return self.clone();
        }
        let root = self.derive_key("docent 2026-12 data keys of collections");
        DataKey::from_bytes(blake3::keyed_hash(&root, name.as_str().as_bytes()).into())
    }

    /// Derives the key of the pseudonyms that collection `name` exports if it stores those of another scope, whose key
    /// this is. It differs from the key of a collection that has had that name in another scope.
    #[must_use]
    pub fn for_copy(&self, name: &CollectionName) -> DataKey {
        let root = self.derive_key("docent 2026-12 exported pseudonyms of copies");
        DataKey::from_bytes(blake3::keyed_hash(&root, name.as_str().as_bytes()).into())
    }

    /// Derives an independent key for one purpose with BLAKE3. `context` must be a constant that no other purpose
    /// uses, such as `docent 2026-12 pseudonyms`.
    pub fn derive_key(&self, context: &'static str) -> SecretBytes {
        Zeroizing::new(blake3::derive_key(context, &*self.secret))
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DataKey({})", self.fingerprint)
    }
}
