//! The opaque cursors of listings.
//!
//! A cursor holds a position and a message authentication code, in URL-safe Base64. The code covers the listing and the
//! collection, and its key is derived from the cluster's placement key. Any node of the cluster therefore accepts the
//! cursor, whereas a damaged one, or one from elsewhere, is rejected instead of silently skipping entries.
//!
//! A restored copy also encrypts the position, which may be a stored pseudonym and thus one of its origin.

use crate::gateway::Gateway;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use docent_api::operations::Operation;
use docent_security::cursor_key::CursorKey;
use docent_types::{Error, Result, codec};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The length of the authentication code.
const CODE_BYTES: usize = 12;
/// The maximum length of a cursor that is decoded. A cursor with the longest id has about 510 bytes.
const MAX_CURSOR_BYTES: usize = 640;

/// Encodes and decodes the cursors of one listing for one collection.
pub struct ListCursorCodec {
    key: [u8; 32],
    /// It is `None` unless the collection is a copy.
    position_key: Option<CursorKey>,
    max_cursor_bytes: usize,
}

impl ListCursorCodec {
    /// Creates the codec for the listing that `operation` performs for the gateway's caller.
    pub fn new(gateway: &Gateway, operation: Operation) -> ListCursorCodec {
        let placement_key =
            gateway.router().cluster_metadata.borrow().cluster.as_ref().map(|cluster| cluster.placement_key);
        let collection = gateway.collection_id();
        let namespace = if collection.is_default() { codec::NAMESPACE.to_owned() } else { collection.to_string() };
        let key_material = codec::encode(&(placement_key, operation.name(), namespace));
        let state = gateway.collection();
        ListCursorCodec {
            key: blake3::derive_key("docent list cursor", &key_material),
            position_key: state
                .is_copy()
                .then(|| CursorKey::new(&gateway.data_key().for_copy(&state.name), collection)),
            max_cursor_bytes: MAX_CURSOR_BYTES,
        }
    }

    /// Returns a codec whose cursors are valid only for the same `scope`, such as a filter of the listing.
    pub fn with_scope(self, scope: &str) -> ListCursorCodec {
        let key = blake3::derive_key("docent list cursor scope", &[&self.key, scope.as_bytes()].concat());
        ListCursorCodec { key, ..self }
    }

    /// Raises the limit on the length of a cursor, for one that holds more than a position.
    pub fn with_max_cursor_bytes(self, max_cursor_bytes: usize) -> ListCursorCodec {
        ListCursorCodec { max_cursor_bytes, ..self }
    }

    pub fn encode(&self, position: &impl Serialize) -> String {
        let mut payload = codec::encode(position);
        if let Some(key) = &self.position_key {
            payload = key.seal(&payload).into();
        }
        let code = blake3::keyed_hash(&self.key, &payload);
        URL_SAFE_NO_PAD.encode([&code.as_bytes()[..CODE_BYTES], &payload].concat())
    }

    /// Returns the position in a client's cursor.
    ///
    /// # Errors
    /// `Invalid` for any text that [`ListCursorCodec::encode`] did not produce for the same listing.
    pub fn decode<P: DeserializeOwned>(&self, cursor: &str) -> Result<P> {
        self.try_decode(cursor).ok_or_else(|| {
            let message = "cursor is damaged, or belongs to another listing or cluster; pass next_cursor of the \
                           previous page unchanged, or leave cursor out to get the first page";
            Error::invalid("cursor", message)
        })
    }

    /// Like [`ListCursorCodec::decode`], for a caller that has an error message of its own.
    pub fn try_decode<P: DeserializeOwned>(&self, cursor: &str) -> Option<P> {
        if cursor.len() > self.max_cursor_bytes {
            return None;
        }
        let bytes = URL_SAFE_NO_PAD.decode(cursor).ok()?;
        let (code, payload) = bytes.split_at_checked(CODE_BYTES)?;
        if code != &blake3::keyed_hash(&self.key, payload).as_bytes()[..CODE_BYTES] {
            return None;
        }
        match &self.position_key {
            Some(key) => codec::decode("a cursor", &key.open(payload)?).ok(),
            None => codec::decode("a cursor", payload).ok(),
        }
    }
}
