//! The state that a client carries from page to page.
//!
//! A cursor lists the items delivered so far. An offset or a last score would repeat items when the model changes, and
//! state kept on a node would be lost with that node.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use docent_types::codec::{FieldSince34, FieldSince36};
use docent_types::list_kind::FallbackReason;
use docent_types::{Error, Result, codec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The longest token. It holds over 5,000 items, and still fits in a query string.
const MAX_TOKEN_BYTES: usize = 56 << 10;

/// A fingerprint as a byte array. Encoded as a variable-length integer, it would take up to ten bytes.
pub(crate) type FingerprintBytes = [u8; 8];

/// A client's place in a paginated list. The default is the start of the list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageCursor {
    /// The fingerprints of the items of earlier pages.
    pub(crate) delivered: Vec<FingerprintBytes>,
    /// The number of items so far for each cap and value, for the caps that extend into the next page.
    pub(crate) cap_counts: BTreeMap<FingerprintBytes, u16>,
    /// The scenario's revision when the previous page was served, or 0 without a scenario.
    pub scenario_revision: u64,
    /// The time that the request for the previous page stated, in milliseconds since 1970.
    pub at_ms: Option<i64>,
    /// Set if the first page came from the scenario's fallback, which the later ones then continue.
    #[serde(with = "FieldSince34::<5>")]
    pub fallback_reason: Option<FallbackReason>,
    /// The fingerprint of the item that the first page of `because_you_viewed` has named, which the later ones keep.
    #[serde(with = "FieldSince36::<6>")]
    pub source_item: Option<u64>,
}

impl PageCursor {
    /// Parses a client's token.
    ///
    /// # Errors
    /// `Invalid` for anything but a token of this format.
    pub fn parse(token: &str) -> Result<PageCursor> {
        Self::parse_sealed(token, Some).ok_or_else(|| {
            Error::invalid("cursor", "cursor is not from an earlier response; leave it out to get the first page")
        })
    }

    /// Parses a token whose bytes `open` decrypts. Returns `None` for any other.
    pub fn parse_sealed(token: &str, open: impl FnOnce(Vec<u8>) -> Option<Vec<u8>>) -> Option<PageCursor> {
        if token.len() > MAX_TOKEN_BYTES {
            return None;
        }
        let bytes = open(URL_SAFE_NO_PAD.decode(token).ok()?)?;
        codec::decode("cursor", &bytes).ok()
    }

    /// Encodes the cursor as a URL-safe token. Returns `None` if the token would be too long, which ends the list.
    pub fn to_token(&self) -> Option<String> {
        self.to_sealed_token(<[u8]>::to_vec)
    }

    /// Like [`PageCursor::to_token`], but `seal` encrypts the token's bytes.
    pub fn to_sealed_token(&self, seal: impl FnOnce(&[u8]) -> Vec<u8>) -> Option<String> {
        let token = URL_SAFE_NO_PAD.encode(seal(&codec::encode(self)[..]));
        (token.len() <= MAX_TOKEN_BYTES).then_some(token)
    }

    /// Returns true if a cap extends into the next page, so that the cursor holds fingerprints of attribute values.
    pub fn has_cap_counts(&self) -> bool {
        !self.cap_counts.is_empty()
    }

    /// Makes every cap count from zero on the next page.
    pub fn clear_cap_counts(&mut self) {
        self.cap_counts.clear();
    }

    /// Returns the fingerprints of the items of earlier pages.
    pub fn delivered(&self) -> impl ExactSizeIterator<Item = u64> {
        self.delivered.iter().copied().map(u64::from_le_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_token_is_rejected_and_an_overlong_one_is_not_issued() {
        let cursor_after = |items| PageCursor { delivered: vec![[7; 8]; items], ..PageCursor::default() };
        let token = cursor_after(3).to_token().unwrap();
        assert!((0..token.len()).all(|end| PageCursor::parse(&token[..end]).is_err()));
        assert_eq!(PageCursor::parse(&cursor_after(5_000).to_token().unwrap()), Ok(cursor_after(5_000)));
        assert_eq!(cursor_after(5_400).to_token(), None);
    }
}
