//! Requests about a node's text encoders.

use docent_types::text_encoder::{EncoderId, EncoderPackage};
use docent_types::{CollectionId, ShardId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EncoderRequest {
    /// Loads a package to see whether it works. The reply is the number of values in its vectors, as a `u16`.
    Check(EncoderPackage),
    /// The reply is a list with the [`EncodingProgress`] of each of the collection's item shards that the node leads.
    GetProgress { collection: CollectionId, encoder: EncoderId },
}

/// How far a shard's leader has got with one encoder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncodingProgress {
    pub shard: ShardId,
    /// The log index of the last change to an item.
    pub change_index: u64,
    /// Every text that was written up to this log index has its embedding. It is `None` until the leader knows one.
    pub encoded_index: Option<u64>,
    /// The number of items that the leader has found without an embedding, and has not encoded yet.
    pub waiting_items: u64,
    /// Why the leader cannot go on.
    pub error: Option<String>,
}

impl EncodingProgress {
    /// Returns true if every text that was written up to `log_index` has its embedding.
    pub fn has_reached(&self, log_index: u64) -> bool {
        self.encoded_index.is_some_and(|encoded_index| encoded_index >= log_index.min(self.change_index))
    }

    pub fn is_complete(&self) -> bool {
        self.has_reached(self.change_index)
    }
}
