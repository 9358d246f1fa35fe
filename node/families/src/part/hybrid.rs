//! A part of a hybrid: those of its three models, and the content of their items.
use super::{
    KIND_ITEMS, LAYOUT_HYBRID, NeighbourPart, PartFormatError, VectorPart, decode_exact, expect_header, header,
};
use docent_model::content::TermFrequencies;
use docent_model::embedding::{PcaProjection, QuantizedEmbedding};
use docent_train::wire::{self, ByteReader};
use serde::{Deserialize, Serialize};

/// An item's metadata, as far as models read it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ItemContent {
    pub terms: TermFrequencies,
    /// Its attributes of the type `vector`.
    pub embedding: QuantizedEmbedding,
    /// Latitude and longitude in degrees.
    pub location: Option<[f32; 2]>,
    /// Hashes of the categories and values by which declared features group items, ascending.
    pub groups: Vec<u32>,
}

impl ItemContent {
    /// Its terms, and those of its embedding.
    pub fn all_terms(&self, projection: &PcaProjection) -> TermFrequencies {
        [&self.terms[..], &projection.terms(&self.embedding)].concat()
    }
}

/// The days since 1970 on which an item was liked, ascending, each with all its likes up to that day's end.
pub type ItemActivity = Vec<(u32, u32)>;

/// Items of a contiguous slot range. All fields have the same items in the same order.
#[derive(Debug, Clone, PartialEq)]
pub struct HybridPart {
    pub graph: NeighbourPart,
    pub transitions: NeighbourPart,
    pub rows: VectorPart,
    /// As at the cut, for jobs that measure this version. Serving reads the items as they are now.
    pub contents: Vec<ItemContent>,
    /// Each one is empty unless a declared feature counts items' likes.
    pub activity: Vec<ItemActivity>,
}

impl HybridPart {
    /// The part's bytes, from the encoded parts of its models in the order of the fields.
    pub(crate) fn encode_from_parts(
        models: &[Vec<u8>],
        descriptions: &[ItemContent],
        activity: &[ItemActivity],
    ) -> Vec<u8> {
        let mut bytes = header(KIND_ITEMS, LAYOUT_HYBRID).to_vec();
        for model in models {
            bytes.extend((model.len() as u64).to_le_bytes());
            bytes.extend(model);
        }
        bytes.extend(wire::encode(&(descriptions, activity)));
        bytes
    }

    /// Reads a part.
    ///
    /// # Errors
    /// Any [`PartFormatError`]; never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, PartFormatError> {
        let mut reader = ByteReader(expect_header(bytes, KIND_ITEMS, LAYOUT_HYBRID)?);
        let mut next = || {
            reader.u64().and_then(|len| reader.take(len.try_into().ok()?)).ok_or(PartFormatError::Corrupt("cut off"))
        };
        let (graph, transitions) = (NeighbourPart::decode(next()?)?, NeighbourPart::decode(next()?)?);
        let rows = VectorPart::decode(next()?)?;
        let (descriptions, activity): (Vec<ItemContent>, Vec<ItemActivity>) = decode_exact(reader.0)?;
        if graph.items != rows.items
            || transitions.items != rows.items
            || [descriptions.len(), activity.len()] != [rows.items.len(); 2]
        {
            return Err(PartFormatError::Corrupt("the models of a hybrid have different items"));
        }
        if !activity.iter().all(|days| days.is_sorted()) {
            return Err(PartFormatError::Corrupt("an item's days are out of order"));
        }
        Ok(Self { graph, transitions, rows, contents: descriptions, activity })
    }
}
