//! Request and response bodies for a collection's text encoder.

use docent_types::text_encoder::TextEncoder;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Names the upload that becomes the text encoder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"upload": 7, "chunks": 44})))]
pub struct SetEncoderRequest {
    /// Id of an upload of the kind `encoder`.
    pub upload: u64,
    /// Number of chunks that were sent.
    pub chunks: u32,
}

/// A sentence model that turns items' titles and descriptions into vectors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Encoder {
    /// Hash of its files, in hexadecimal.
    pub hash: String,
    /// The uploader's note on where it comes from. It may be empty.
    pub source: String,
    /// Number of values in each vector.
    pub dim: u32,
    /// Size of its files.
    pub bytes: u64,
}

impl From<&TextEncoder> for Encoder {
    fn from(encoder: &TextEncoder) -> Encoder {
        Encoder {
            hash: encoder.package.hash.iter().map(|byte| format!("{byte:02x}")).collect(),
            source: encoder.source.clone(),
            dim: encoder.dim.into(),
            bytes: encoder.package.chunks.iter().map(|chunk| chunk.bytes).sum(),
        }
    }
}

/// A collection's text encoder, and how far it has got.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EncoderStatus {
    /// The encoder that the next job will use, if there is one.
    pub encoder: Option<Encoder>,
    /// The encoder of the live version, if it has one.
    pub live_encoder: Option<Encoder>,
    /// Whether `encoder` has encoded every item.
    pub is_complete: bool,
    /// Number of items that are known to wait for it.
    pub waiting_items: u64,
    /// Why it cannot go on.
    pub error: Option<String>,
}
