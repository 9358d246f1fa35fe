//! Replaces ids by pseudonyms with AES-SIV (RFC 5297), a deterministic authenticated encryption.
//!
//! Equal ids of one kind have equal pseudonyms, and a pseudonym shows the approximate length of its id. Stored data
//! depends on every detail here, so none may change. [`docent_types::pseudonym`] defines the text forms.

use crate::data_key::DataKey;
use crate::secret_file::SecretBytes;
use aes_siv::KeyInit;
use aes_siv::siv::Aes128Siv;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use docent_types::limits::{MAX_EVENT_ID_BYTES, MAX_ID_BYTES};
use docent_types::pseudonym::{DataKeyFingerprint, STORED_PREFIX, parse_exported, parse_stored};
use docent_types::{Error, ErrorKind, Result};

/// The first byte of a plaintext that holds hexadecimal digits, two in each byte. No UTF-8 text contains it.
const PACKED_HEX_MARKER: u8 = 0xff;
const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";

/// The kind of an id. The same text has unrelated pseudonyms as ids of different kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdKind {
    User,
    Session,
    Event,
    /// A user as browsers see them in an item's attribute. Such a pseudonym is public, so it is valid only as the value
    /// of an attribute, and gives no access to the user. It is never stored in an item.
    Owner,
}

impl IdKind {
    /// Returns the field that holds such an id. It is also the associated data of the encryption.
    fn field(self) -> &'static str {
        match self {
            IdKind::User => "user_id",
            IdKind::Session => "session_id",
            IdKind::Event => "event_id",
            IdKind::Owner => "owner_id",
        }
    }

    fn max_plain_bytes(self) -> usize {
        match self {
            IdKind::User | IdKind::Session | IdKind::Owner => MAX_ID_BYTES,
            IdKind::Event => MAX_EVENT_ID_BYTES,
        }
    }

    fn invalid(self, problem: &str) -> Error {
        Error::invalid(self.field(), format!("{} {problem}", self.field().replace('_', " ")))
    }
}

/// The key of the pseudonyms, derived from the data key.
pub struct PseudonymKey {
    key: SecretBytes,
    fingerprint: DataKeyFingerprint,
}

impl PseudonymKey {
    pub fn new(data_key: &DataKey) -> PseudonymKey {
        PseudonymKey { key: data_key.derive_key("docent 2026-12 pseudonyms"), fingerprint: data_key.fingerprint() }
    }

    /// Returns the fingerprint that exported pseudonyms name.
    pub fn fingerprint(&self) -> DataKeyFingerprint {
        self.fingerprint
    }

    /// Expands the key. A batch should use one cipher for all of its ids.
    pub fn cipher(&self) -> IdCipher {
        let siv = Aes128Siv::new((&*self.key).into());
        IdCipher { siv, fingerprint: self.fingerprint, bytes: Vec::new(), text: String::new() }
    }
}

/// Encrypts and decrypts ids. It reuses its buffers, so each result is valid until the next call.
pub struct IdCipher {
    siv: Aes128Siv,
    fingerprint: DataKeyFingerprint,
    bytes: Vec<u8>,
    text: String,
}

impl IdCipher {
    /// Returns the stored pseudonym for a plain id, or for an exported pseudonym, which is never encrypted again.
    ///
    /// # Errors
    /// `Invalid` for a plain id that is empty or too long, and for a pseudonym that is damaged, of another kind of id
    /// or of another data key. The message does not contain the id.
    pub fn pseudonymize(&mut self, kind: IdKind, id: &str) -> Result<&str> {
        match parse_exported(id) {
            Some((fingerprint, ciphertext)) => self.load_exported(kind, fingerprint, ciphertext)?,
            None => self.encrypt(kind, id)?,
        }
        Ok(&self.text)
    }

    /// Returns the fingerprint that exported pseudonyms name.
    pub fn fingerprint(&self) -> DataKeyFingerprint {
        self.fingerprint
    }

    /// Returns the plain id of a stored pseudonym, or `None` if `stored` is not one of this kind and key.
    pub fn reveal(&mut self, kind: IdKind, stored: &str) -> Option<&str> {
        self.decrypt(kind, parse_stored(stored)?)?;
        let Some(packed) = self.bytes.strip_prefix(&[PACKED_HEX_MARKER]) else {
            return std::str::from_utf8(&self.bytes).ok();
        };
        self.text.clear();
        for byte in packed {
            self.text.push(char::from(HEX_DIGITS[usize::from(byte >> 4)]));
            self.text.push(char::from(HEX_DIGITS[usize::from(byte & 0x0f)]));
        }
        Some(&self.text)
    }

    fn encrypt(&mut self, kind: IdKind, plain: &str) -> Result<()> {
        let max_bytes = kind.max_plain_bytes();
        if plain.is_empty() {
            return Err(kind.invalid(&format!("is empty; it must have 1 to {max_bytes} bytes")));
        }
        if plain.len() > max_bytes {
            return Err(kind.invalid(&format!("has {} bytes; at most {max_bytes} are allowed", plain.len())));
        }

        self.load_plaintext(plain);
        self.siv
            .encrypt_in_place([kind.field()], &mut self.bytes)
            .map_err(|_| Error::new(ErrorKind::Internal, "an id could not be encrypted"))?;
        self.text.clear();
        self.text.push(STORED_PREFIX);
        URL_SAFE_NO_PAD.encode_string(&self.bytes, &mut self.text);
        Ok(())
    }

    /// Puts an id into the buffer. Generated event ids and many ids of clients are hexadecimal, and are packed into
    /// half of their length, because the cost of an event follows its size.
    fn load_plaintext(&mut self, plain: &str) {
        self.bytes.clear();
        let (pairs, rest) = plain.as_bytes().as_chunks::<2>();
        // A branch on each digit of a random id would be mispredicted half of the time.
        let is_hex_digit = |byte: u8| byte.is_ascii_digit() | (byte.wrapping_sub(b'a') < 6);
        if rest.is_empty() && plain.bytes().fold(true, |is_hex, byte| is_hex & is_hex_digit(byte)) {
            self.bytes.push(PACKED_HEX_MARKER);
            self.bytes.extend(pairs.iter().map(|[high, low]| hex_value(*high) << 4 | hex_value(*low)));
        } else {
            self.bytes.extend_from_slice(plain.as_bytes());
        }
    }

    /// Authenticates an exported pseudonym, and puts its stored form into the text buffer.
    fn load_exported(&mut self, kind: IdKind, fingerprint: DataKeyFingerprint, ciphertext: &str) -> Result<()> {
        if fingerprint != self.fingerprint {
            return Err(kind.invalid(&format!(
                "is a pseudonym of data key {fingerprint}, but this cluster has data key {}; use the cluster and \
                 the collection that exported it, or export plain ids",
                self.fingerprint
            )));
        }
        if self.decrypt(kind, ciphertext).is_none() {
            return Err(
                kind.invalid("is a damaged pseudonym, or that of another kind of id; send it as it was exported")
            );
        }
        self.text.clear();
        self.text.push(STORED_PREFIX);
        self.text.push_str(ciphertext);
        Ok(())
    }

    /// Puts the plaintext into the buffer, or returns `None` if the ciphertext is not authentic.
    fn decrypt(&mut self, kind: IdKind, ciphertext: &str) -> Option<()> {
        self.bytes.clear();
        URL_SAFE_NO_PAD.decode_vec(ciphertext, &mut self.bytes).ok()?;
        self.siv.decrypt_in_place([kind.field()], &mut self.bytes).ok()
    }
}

/// Returns the value of a lowercase hexadecimal digit. Only the letters have bit 6, and their low bits count from 1.
fn hex_value(digit: u8) -> u8 {
    (digit & 0x0f) + 9 * (digit >> 6)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::pseudonym::format_exported;
    use docent_types::{EventId, UserId};

    fn cipher(key_byte: u8) -> IdCipher {
        PseudonymKey::new(&DataKey::from_bytes([key_byte; 32])).cipher()
    }

    fn stored(kind: IdKind, id: &str) -> String {
        cipher(1).pseudonymize(kind, id).unwrap().to_owned()
    }

    fn exported(kind: IdKind, id: &str) -> String {
        format_exported(cipher(1).fingerprint, parse_stored(&stored(kind, id)).unwrap())
    }

    #[test]
    fn every_id_is_recovered_from_its_pseudonym_and_is_not_encrypted_twice() {
        let looks_stored = stored(IdKind::User, "ann");
        for id in ["a", "00", "0a1B", "abc", "\u{e9}\0", "pseudonym:ann", &looks_stored, &"f".repeat(256)] {
            let pseudonym = stored(IdKind::User, id);
            assert_eq!(cipher(1).reveal(IdKind::User, &pseudonym), Some(id));
            assert_eq!(stored(IdKind::User, &exported(IdKind::User, id)), pseudonym);
        }
    }

    #[test]
    fn a_pseudonym_is_valid_only_for_its_key_and_its_kind_of_id() {
        assert_eq!(cipher(2).reveal(IdKind::User, &stored(IdKind::User, "ann")), None);
        assert_eq!(cipher(1).reveal(IdKind::Session, &stored(IdKind::User, "ann")), None);

        let pseudonym = exported(IdKind::User, "ann");
        let error = cipher(2).pseudonymize(IdKind::User, &pseudonym).unwrap_err();
        assert!(error.message.contains(&format!("of data key {}", cipher(1).fingerprint)), "{error}");
        assert!(cipher(1).pseudonymize(IdKind::Event, &pseudonym).is_err());
        assert!(cipher(1).pseudonymize(IdKind::User, &format!("{pseudonym}AAAA")).is_err());
    }

    #[test]
    fn the_limits_apply_to_plain_ids_and_the_longest_pseudonyms_are_valid_ids() {
        for form in [stored, exported] {
            UserId::new(form(IdKind::User, &"x".repeat(256))).unwrap();
            EventId::new(form(IdKind::Event, &"x".repeat(64))).unwrap();
        }
        for (kind, id) in
            [(IdKind::User, "~".repeat(257)), (IdKind::Event, "~".repeat(257)), (IdKind::Session, "".into())]
        {
            assert_eq!(cipher(1).pseudonymize(kind, &id).unwrap_err().field.as_deref(), Some(kind.field()));
        }
    }

    /// A change of these values would make the users of every existing cluster unreachable. An independent
    /// implementation in Python computed them.
    #[test]
    fn pseudonyms_never_change() {
        let actual = [exported(IdKind::User, "ann"), stored(IdKind::Event, "0123456789abcdef")];
        assert_eq!(
            actual,
            ["pseudonym:40dc40444a0de20f:YEnbu36jlJ1HzBk1tgc3nVtIUQ", "~tlFwE0RsX10BCl3zkd3YBSQbUREz-6JAOA"]
        );
    }
}
