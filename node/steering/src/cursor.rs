//! The state that a client carries from page to page.
//!
//! It lists the items delivered so far. An offset or a last score would repeat items once the model changes, and state on
//! a node would die with it.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use docent_types::{Error, Result, codec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Characters of a cursor: over 5,000 items, and short enough for a query string.
const MAX_TOKEN_BYTES: usize = 56 << 10;

/// A fingerprint as bytes: as a variable-length number it would take ten.
pub(crate) type FingerprintBytes = [u8; 8];

/// The default is the start of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageCursor {
    pub(crate) delivered: Vec<FingerprintBytes>,
    /// Items so far by cap and value, for caps that reach into the next page.
    pub(crate) cap_counts: BTreeMap<FingerprintBytes, u16>,
    /// The scenario's revision on the page before; 0 for none.
    pub scenario_revision: u64,
}

impl PageCursor {
    /// Reads a client's token.
    ///
    /// # Errors
    /// `Invalid` for anything but a token of this format.
    pub fn parse(token: &str) -> Result<PageCursor> {
        let bytes = (token.len() <= MAX_TOKEN_BYTES).then(|| URL_SAFE_NO_PAD.decode(token).ok()).flatten();
        bytes.and_then(|bytes| codec::decode("cursor", &bytes).ok()).ok_or_else(|| {
            Error::invalid("cursor", "cursor is not from an earlier answer; leave it out to get the first page")
        })
    }

    /// The token; `None` once the list is too long to go on.
    pub fn to_token(&self) -> Option<String> {
        Some(URL_SAFE_NO_PAD.encode(codec::encode(self))).filter(|token| token.len() <= MAX_TOKEN_BYTES)
    }

    /// Fingerprints of the items of earlier pages.
    pub fn delivered(&self) -> impl ExactSizeIterator<Item = u64> {
        self.delivered.iter().copied().map(u64::from_le_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_accepted_whole_or_not_at_all() {
        let of = |items| PageCursor { delivered: vec![[7; 8]; items], ..PageCursor::default() };
        let token = of(3).to_token().unwrap();
        assert!((0..token.len()).all(|end| PageCursor::parse(&token[..end]).is_err()));
        assert_eq!(PageCursor::parse(&of(5_000).to_token().unwrap()), Ok(of(5_000)));
        assert_eq!(of(5_400).to_token(), None);
    }
}
