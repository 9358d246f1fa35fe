//! Encrypts the cursors of paginated lists with AES-SIV (RFC 5297), under a key that derives from the data key. Every
//! node can therefore open the cursors of the others, and no random numbers are needed.

use crate::data_key::DataKey;
use crate::secret_file::SecretBytes;
use aes_siv::KeyInit;
use aes_siv::siv::Aes128Siv;
use docent_types::CollectionId;

const ASSOCIATED_DATA: [&str; 1] = ["cursor"];

/// The key of a collection's cursors.
pub struct CursorKey {
    key: SecretBytes,
}

impl CursorKey {
    pub fn new(data_key: &DataKey, collection: CollectionId) -> CursorKey {
        let mut key = data_key.derive_key("docent 2026-12 page cursors");
        *key = blake3::keyed_hash(&key, &collection.0.to_be_bytes()).into();
        CursorKey { key }
    }

    /// Encrypts a cursor, which adds 16 bytes.
    pub fn seal(&self, plain: &[u8]) -> Vec<u8> {
        self.cipher().encrypt(ASSOCIATED_DATA, plain).expect("AES-SIV fails only for too many headers")
    }

    /// Decrypts a cursor. Returns `None` if it was altered, or was not sealed under this key.
    pub fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        self.cipher().decrypt(ASSOCIATED_DATA, sealed).ok()
    }

    fn cipher(&self) -> Aes128Siv {
        Aes128Siv::new((&*self.key).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_opens_only_whole_and_under_its_own_key() {
        let [key, other_key] =
            [1, 2].map(|byte| CursorKey::new(&DataKey::from_bytes([byte; 32]), CollectionId::DEFAULT));
        let sealed = key.seal(b"counts");
        assert_eq!(key.open(&sealed).unwrap(), b"counts");
        assert!(other_key.open(&sealed).is_none());
        assert!((0..sealed.len()).all(|end| key.open(&sealed[..end]).is_none()));
    }
}
