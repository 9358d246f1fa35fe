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
