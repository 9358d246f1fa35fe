//! Transfer of model parts between their holders.

use serde::{Deserialize, Serialize};

/// Requests a model part from `offset` on. The response is a stream of raw chunks of at most 1 MiB each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchPartRequest {
    /// The BLAKE3 hash of the whole part.
    pub hash: [u8; 32],
    /// The byte offset at which to resume after an interruption.
    pub offset: u64,
}

/// Stores a piece of a model part from a backup, or a whole chunk of an upload. The pieces must arrive in order, and
/// each may be repeated. The response is the number of the part's bytes that the node has, as a `u64`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorePartRequest {
    /// The BLAKE3 hash of the whole part, which is checked after its last piece.
    pub hash: [u8; 32],
    /// The size of the whole part.
    pub part_bytes: u64,
    /// The position of this piece in the part.
    pub offset: u64,
    /// At most 1 MiB of a backup, or one chunk.
    #[serde(with = "docent_types::codec::byte_string")]
    pub content: Vec<u8>,
}
