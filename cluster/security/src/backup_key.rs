//! Compresses and encrypts the pages of backups and erasure lists under a key that derives from the data key.
//!
//! A sealed page is a random 96-bit nonce, followed by the AES-256-GCM encryption of the page's zstd frame. Its
//! [`PageContext`] is the associated data, so a page opens only at the place for which it was sealed.

use crate::data_key::DataKey;
use crate::secret_file::SecretBytes;
use docent_runtime::entropy;
use docent_types::collection::CollectionName;
use docent_types::{Error, ErrorKind, Keyspace, Result, SlotRange};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// The size limit of a page, both plain and sealed. Most pages have up to 1 MiB, but one block list can take 2.5 MiB.
pub const MAX_PAGE_BYTES: usize = 3 << 20;
/// The fastest level, because nodes compress while they serve.
const COMPRESSION_LEVEL: i32 = 1;

/// The place of a page. Pages are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageContext {
    /// Records of the shard with these slots. The shard's id is not used, because splits change it.
    Shard { backup_id: u64, keyspace: Keyspace, slots: SlotRange, page: u64 },
    /// A part of a backup's schema, scenarios, schedules and imports. Opening it also authenticates the manifest.
    Settings { manifest_hash: [u8; 32], page: u64 },
    /// A cluster's placement key.
    PlacementKey,
    /// Entries of an erasure list.
    ErasureList { list_id: u64, page: u64 },
    /// The empty page that authenticates the summary of an erasure list.
    ErasureListSummary { summary_hash: [u8; 32] },
    /// A record of a backup's models, experiments and API keys.
    ServingState { backup_id: u64, page: u64 },
    /// The bytes from `offset` on of the model part with this hash.
    ModelPart { hash: [u8; 32], offset: u64 },
    /// The hints of erased orders in an export, with the placement keys under which they were computed.
    ErasedOrders,
}

impl PageContext {
    /// Returns the associated data: one byte for the kind, which determines the lengths of the fields after it.
    fn associated_data(self) -> Vec<u8> {
        match self {
            PageContext::Shard { backup_id, keyspace, slots, page } => [
                &[if keyspace == Keyspace::Users { 1 } else { 2 }][..],
                &backup_id.to_be_bytes(),
                &slots.first.to_be_bytes(),
                &slots.end.to_be_bytes(),
                &page.to_be_bytes(),
            ]
            .concat(),
            PageContext::Settings { manifest_hash, page } => [&[3][..], &manifest_hash, &page.to_be_bytes()].concat(),
            PageContext::PlacementKey => vec![4],
            PageContext::ErasureList { list_id, page } => {
                [&[5][..], &list_id.to_be_bytes(), &page.to_be_bytes()].concat()
            }
            PageContext::ErasureListSummary { summary_hash } => [&[6][..], &summary_hash].concat(),
            PageContext::ServingState { backup_id, page } => {
                [&[7][..], &backup_id.to_be_bytes(), &page.to_be_bytes()].concat()
            }
            PageContext::ModelPart { hash, offset } => [&[8][..], &hash, &offset.to_be_bytes()].concat(),
            PageContext::ErasedOrders => vec![9],
        }
    }

    fn describe(self) -> String {
        match self {
            PageContext::Shard { page, .. } => format!("page {page} of a shard's backup"),
            PageContext::Settings { .. } => "the backup's manifest or its settings".to_owned(),
            PageContext::PlacementKey => "the backup's placement key".to_owned(),
            PageContext::ErasureList { page, .. } => format!("page {page} of the erasure list"),
            PageContext::ErasureListSummary { .. } => "the erasure list".to_owned(),
            PageContext::ServingState { page, .. } => format!("page {page} of the backup's serving state"),
            PageContext::ModelPart { offset, .. } => format!("the page at byte {offset} of a model part"),
            PageContext::ErasedOrders => "the export's erased orders".to_owned(),
        }
    }
}

/// The key of a collection's backups and erasure lists.
pub struct BackupKey {
    secret: SecretBytes,
}

impl BackupKey {
    /// Derives the key of the collections with this pseudonym scope. Their pages open in no other collection.
    pub fn new(data_key: &DataKey, scope: &CollectionName) -> BackupKey {
        BackupKey { secret: data_key.for_collection(scope).derive_key("docent 2026-12 backups") }
    }

    fn cipher(&self) -> Result<LessSafeKey> {
        let key = UnboundKey::new(&AES_256_GCM, &*self.secret).map_err(seal_error)?;
        Ok(LessSafeKey::new(key))
    }

    /// Compresses and encrypts a page.
    ///
    /// # Errors
    /// `Internal` if the page exceeds [`MAX_PAGE_BYTES`], or if the system provides no random numbers.
    pub fn seal(&self, context: PageContext, page: &[u8]) -> Result<Vec<u8>> {
        let nonce: [u8; NONCE_LEN] = entropy::bytes().map_err(seal_error)?;
        let mut body = zstd::bulk::compress(page, COMPRESSION_LEVEL).map_err(seal_error)?;
        let associated_data = Aad::from(context.associated_data());
        self.cipher()?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), associated_data, &mut body)
            .map_err(seal_error)?;
        let sealed = [&nonce[..], &body].concat();
        if page.len().max(sealed.len()) > MAX_PAGE_BYTES {
            return Err(seal_error(format!("it has more than {MAX_PAGE_BYTES} bytes")));
        }
        Ok(sealed)
    }

    /// Authenticates, decrypts and decompresses a page.
    ///
    /// # Errors
    /// `Corrupt` if the page was altered, or was sealed for another place or under another key.
    pub fn open(&self, context: PageContext, sealed: &[u8]) -> Result<Vec<u8>> {
        let rejection = || {
            let message = format!(
                "cannot authenticate {}: it was altered or moved, or was written under another data key",
                context.describe()
            );
            Error::new(ErrorKind::Corrupt, message)
        };
        let (nonce, body) = sealed.split_first_chunk().ok_or_else(rejection)?;
        let mut body = body.to_vec();
        let associated_data = Aad::from(context.associated_data());
        let compressed = self
            .cipher()?
            .open_in_place(Nonce::assume_unique_for_key(*nonce), associated_data, &mut body)
            .map_err(|_| rejection())?;
        zstd::bulk::decompress(compressed, MAX_PAGE_BYTES).map_err(|_| rejection())
    }
}

fn seal_error(cause: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Internal, format!("cannot encrypt a page of a backup: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> BackupKey {
        BackupKey::new(&DataKey::from_bytes([byte; 32]), &CollectionName::default())
    }

    #[test]
    fn a_page_opens_only_in_its_own_pseudonym_scope() {
        let scoped_key = |scope| BackupKey::new(&DataKey::from_bytes([1; 32]), &CollectionName::new(scope).unwrap());
        let sealed = scoped_key("shop").seal(PageContext::PlacementKey, b"page").unwrap();
        for (scope, opens) in [("shop", true), ("news", false), ("default", false)] {
            assert_eq!(scoped_key(scope).open(PageContext::PlacementKey, &sealed).is_ok(), opens, "{scope}");
        }
    }

    fn shard_page(backup_id: u64, keyspace: Keyspace, first: u16, page: u64) -> PageContext {
        PageContext::Shard { backup_id, keyspace, slots: SlotRange { first, end: 4_096 }, page }
    }

    #[test]
    fn a_page_is_compressed_and_opens_only_unaltered_at_its_place_under_its_key() {
        let page = b"some text ".repeat(1_000);
        let context = shard_page(1, Keyspace::Users, 0, 0);
        let sealed = key(1).seal(context, &page).unwrap();
        assert!(sealed.len() < page.len() / 10);
        assert!(!sealed.windows(9).any(|window| window == b"some text"));
        assert_ne!(key(1).seal(context, &page).unwrap(), sealed, "the nonce was reused");
        assert_eq!(key(1).open(context, &sealed).unwrap(), page);

        assert!(key(2).open(context, &sealed).is_err());
        for other in [
            shard_page(2, Keyspace::Users, 0, 0),
            shard_page(1, Keyspace::Items, 0, 0),
            shard_page(1, Keyspace::Users, 2_048, 0),
            shard_page(1, Keyspace::Users, 0, 1),
            PageContext::Settings { manifest_hash: [0; 32], page: 0 },
            PageContext::ErasureList { list_id: 1, page: 0 },
        ] {
            assert_eq!(key(1).open(other, &sealed).unwrap_err().kind, ErrorKind::Corrupt, "{other:?}");
        }
        for index in 0..sealed.len() {
            let mut altered = sealed.clone();
            altered[index] ^= 1;
            assert!(key(1).open(context, &altered).is_err());
            assert!(key(1).open(context, &sealed[..index]).is_err());
        }
    }
}
