//! Transfer of model parts between their holders.

use serde::{Deserialize, Serialize};

/// Asks for a part from `offset` on; the reply is a stream of chunks of at most 1 MiB, raw bytes each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchPartRequest {
    /// blake3 of the whole part.
    pub hash: [u8; 32],
    /// The byte offset at which to resume after an interruption.
    pub offset: u64,
}
