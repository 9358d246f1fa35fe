//! The text forms of pseudonyms, which replace user, session and event ids inside a cluster.
//! See `docs/design/security.md#pseudonyms`.
//!
//! | form | example | used by |
//! |---|---|---|
//! | stored | `~Zm9v...` | shards, logs, snapshots, backups and training |
//! | exported | `pseudonym:0123456789abcdef:Zm9v...` | clients; it names the fingerprint of its data key |
//!
//! Both end with the same ciphertext in URL-safe Base64. The encryption itself is in `docent-security`.

use crate::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The first character of a stored pseudonym.
pub const STORED_PREFIX: char = '~';
/// The start of an exported pseudonym.
const EXPORTED_PREFIX: &str = "pseudonym:";
/// The length of a fingerprint in hexadecimal digits.
const FINGERPRINT_DIGITS: usize = 16;
/// The number of bytes that encryption adds to an id.
pub const TAG_BYTES: usize = 16;

/// Identifies a data key without revealing it. It is written as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataKeyFingerprint(pub u64);

impl fmt::Display for DataKeyFingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl std::str::FromStr for DataKeyFingerprint {
    type Err = Error;

    fn from_str(text: &str) -> Result<DataKeyFingerprint> {
        match u64::from_str_radix(text, 16) {
            Ok(number) if text.len() == FINGERPRINT_DIGITS && !text.starts_with('+') => Ok(DataKeyFingerprint(number)),
            _ => Err(Error::invalid("data_key_fingerprint", "a data key's fingerprint has 16 hexadecimal digits")),
        }
    }
}

/// Returns the ciphertext of a text that has the form of a stored pseudonym. Only the data key can tell whether it is
/// one.
pub fn parse_stored(text: &str) -> Option<&str> {
    text.strip_prefix(STORED_PREFIX).filter(|ciphertext| ciphertext.len() >= ciphertext_bytes(1))
}

/// Returns the fingerprint and the ciphertext of a text that starts like an exported pseudonym. No plain id may do so.
pub fn parse_exported(text: &str) -> Option<(DataKeyFingerprint, &str)> {
    let (fingerprint, ciphertext) = text.strip_prefix(EXPORTED_PREFIX)?.split_once(':')?;
    Some((fingerprint.parse().ok()?, ciphertext))
}

/// Returns the words of `text` that start like an exported pseudonym.
pub fn find_exported(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, ':' | '-' | '_'));
    words.filter(|word| parse_exported(word).is_some())
}

/// Returns the exported form of a pseudonym.
pub fn format_exported(fingerprint: DataKeyFingerprint, ciphertext: &str) -> String {
    format!("{EXPORTED_PREFIX}{fingerprint}:{ciphertext}")
}

/// Returns true if `text` has the form of a pseudonym, stored or exported, of an id of at most `max_plain_bytes`.
pub fn has_pseudonym_form(text: &str, max_plain_bytes: usize) -> bool {
    let ciphertext = parse_stored(text).or_else(|| Some(parse_exported(text)?.1));
    ciphertext.is_some_and(|ciphertext| ciphertext.len() <= ciphertext_bytes(max_plain_bytes))
}

/// Returns true if `text` has 1 to `max_plain_bytes` bytes, or could be the pseudonym of such an id.
pub fn has_valid_id_length(text: &str, max_plain_bytes: usize) -> bool {
    (1..=max_plain_bytes).contains(&text.len()) || has_pseudonym_form(text, max_plain_bytes)
}

/// Returns the length in Base64 of the ciphertext of an id.
const fn ciphertext_bytes(plain_bytes: usize) -> usize {
    ((TAG_BYTES + plain_bytes) * 4).div_ceil(3)
}
