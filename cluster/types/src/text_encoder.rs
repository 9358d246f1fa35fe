//! A collection's text encoders, and the embeddings that they give to items. See `node/encoder/README.md`.
//!
//! The schema names the current encoder, so a job keeps the one with which it was queued, and its version records it.
//! An item has an embedding of each encoder that is in use, which lets the live version go on while another is set.

pub mod runtime;

use crate::collection::CollectionState;
use crate::item::Item;
use crate::model_import::UploadedChunk;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The size limit of an encoder's package.
pub const MAX_ENCODER_BYTES: u64 = 2 << 30;

/// Identifies an encoder within its collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EncoderId {
    /// The start of [`EncoderPackage::hash`].
    pub hash_prefix: [u8; 8],
    /// The number of values in an embedding.
    pub dim: u16,
}

impl fmt::Display for EncoderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.hash_prefix))
    }
}

/// The files of a model, in the [format](runtime) that the command line uploads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncoderPackage {
    /// The BLAKE3 hash of the chunks' hashes.
    pub hash: [u8; 32],
    /// The pieces of the package, in order. Nodes store them like model parts.
    pub chunks: Vec<UploadedChunk>,
}

/// A sentence model that a node has loaded successfully.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TextEncoder {
    pub package: EncoderPackage,
    pub dim: u16,
    /// The uploader's note on where the model comes from.
    pub source: String,
    /// The upload that brought the package, by which a repeated request is recognized.
    pub upload: u64,
}

impl TextEncoder {
    pub fn id(&self) -> EncoderId {
        EncoderId { hash_prefix: std::array::from_fn(|index| self.package.hash[index]), dim: self.dim }
    }
}

/// The direction that an encoder gives to a text, with eight bits for each value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TextEmbedding {
    pub encoder: EncoderId,
    /// Signed bytes. There are none if the encoder found nothing to read, so that the text is not tried again.
    #[serde(with = "crate::codec::byte_string")]
    bytes: Vec<u8>,
}

impl TextEmbedding {
    /// Scales a vector so that its largest magnitude is 127, and rounds it.
    pub fn quantize(encoder: EncoderId, vector: &[f32]) -> TextEmbedding {
        let largest = vector.iter().fold(f32::MIN_POSITIVE, |largest, value| value.abs().max(largest));
        let bytes = vector.iter().map(|value| ((value / largest * 127.0).round() as i8).cast_unsigned()).collect();
        TextEmbedding { encoder, bytes }
    }

    pub fn values(&self) -> Vec<f64> {
        self.bytes.iter().map(|byte| f64::from(byte.cast_signed())).collect()
    }
}

/// An embedding on its way to an item's shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemEmbedding {
    pub item_id: crate::ItemId,
    /// The fingerprint of the [`Item::text_to_encode`] from which it was computed.
    pub text_fingerprint: u64,
    pub embedding: TextEmbedding,
}

impl Item {
    /// Returns the title and the description as one text, or `None` if the item has neither.
    pub fn text_to_encode(&self) -> Option<String> {
        let parts: Vec<&str> = self.title.iter().chain(&self.description).map(String::as_str).collect();
        (!parts.is_empty()).then(|| parts.join("\n"))
    }

    pub fn text_embedding(&self, encoder: EncoderId) -> Option<&TextEmbedding> {
        self.text_embeddings.iter().find(|embedding| embedding.encoder == encoder)
    }

    /// Returns true if the item has a text, and no embedding of this encoder.
    pub fn needs_embedding(&self, encoder: EncoderId) -> bool {
        (self.title.is_some() || self.description.is_some()) && self.text_embedding(encoder).is_none()
    }

    /// Gives a rewritten item the embeddings of its `previous` state if its text is the same, and otherwise none.
    pub fn inherit_embeddings(&mut self, previous: &Item) {
        let has_same_text = self.title == previous.title && self.description == previous.description;
        self.text_embeddings = if has_same_text { previous.text_embeddings.clone() } else { Vec::new() };
    }
}

impl CollectionState {
    pub fn text_encoder(&self, id: EncoderId) -> Option<&TextEncoder> {
        self.text_encoders.iter().flatten().find(|encoder| encoder.id() == id)
    }

    /// Returns the encoder that the next job will use.
    pub fn current_encoder(&self) -> Option<&TextEncoder> {
        self.text_encoder(self.schema.text_encoder?)
    }

    /// Returns the encoders of the live version, the schema, unfinished jobs and the other stored versions, each once
    /// and in that order. Nodes keep their files and their embeddings.
    pub fn encoders_in_use(&self) -> Vec<&TextEncoder> {
        let of_live_version = self.live_model().map(|model| model.text_encoder);
        let schemas = [&self.schema].into_iter().chain(self.earlier_schemas.values());
        let ids = of_live_version
            .into_iter()
            .chain(schemas.map(|schema| schema.text_encoder))
            .chain(self.stored_models().map(|model| model.text_encoder));
        self.distinct_encoders(ids.flatten())
    }

    pub(crate) fn distinct_encoders(&self, ids: impl Iterator<Item = EncoderId>) -> Vec<&TextEncoder> {
        let mut encoders = Vec::new();
        for encoder in ids.filter_map(|id| self.text_encoder(id)) {
            if !encoders.contains(&encoder) {
                encoders.push(encoder);
            }
        }
        encoders
    }
}
