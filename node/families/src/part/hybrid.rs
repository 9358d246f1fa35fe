//! The item part of a hybrid, which holds the parts of its three models and the content of their items.
use super::{
    KIND_ITEMS, LAYOUT_HYBRID, NeighbourPart, PartFormatError, VectorPart, decode_exact, expect_header, header,
    truncated,
};
use docent_model::content::TermFrequencies;
use docent_model::embedding::{PcaProjection, QuantizedEmbedding};
use docent_train::wire::{self, ByteReader};
use serde::{Deserialize, Serialize};

/// The features that a hybrid extracts from an item's metadata.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ItemContent {
    pub terms: TermFrequencies,
    /// The item's attributes of type `vector`, quantized.
    pub embedding: QuantizedEmbedding,
    /// Latitude and longitude in degrees.
    pub location: Option<[f32; 2]>,
    /// The ascending hashes of the categories and attribute values by which window features group items.
    pub groups: Vec<u32>,
}

impl ItemContent {
    /// Returns the item's terms followed by the pseudo-terms that represent its embedding.
    pub fn all_terms(&self, projection: &PcaProjection) -> TermFrequencies {
        [&self.terms[..], &projection.terms(&self.embedding)].concat()
    }
}

/// An item's cumulative likes, as ascending pairs of (day since 1970, total likes at the end of that day). Days without
/// likes are omitted.
pub type ItemActivity = Vec<(u32, u32)>;

/// A hybrid's data for the items of a contiguous slot range. All fields list the same items in the same order.
#[derive(Debug, Clone, PartialEq)]
pub struct HybridPart {
    pub graph: NeighbourPart,
    pub transitions: NeighbourPart,
    pub rows: VectorPart,
    /// The content in the training snapshot, used only to evaluate this version. Serving uses the current metadata.
    pub contents: Vec<ItemContent>,
    /// Every entry is empty unless the schema declares a window feature over items.
    pub activity: Vec<ItemActivity>,
}

impl HybridPart {
    /// Encodes a part from the encoded graph, transitions and vector parts, in that order.
    pub(crate) fn encode_from_parts(
        models: &[Vec<u8>],
        contents: &[ItemContent],
        activity: &[ItemActivity],
    ) -> Vec<u8> {
        let mut bytes = header(KIND_ITEMS, LAYOUT_HYBRID).to_vec();
        for model in models {
            bytes.extend((model.len() as u64).to_le_bytes());
            bytes.extend(model);
        }
        bytes.extend(wire::encode(&(contents, activity)));
        bytes
    }

    /// Decodes and validates a part.
    ///
    /// # Errors
    /// Any [`PartFormatError`]; never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, PartFormatError> {
        let mut reader = ByteReader(expect_header(bytes, KIND_ITEMS, LAYOUT_HYBRID)?);
        let graph = NeighbourPart::decode(read_nested_part(&mut reader)?)?;
        let transitions = NeighbourPart::decode(read_nested_part(&mut reader)?)?;
        let rows = VectorPart::decode(read_nested_part(&mut reader)?)?;
        let (contents, activity): (Vec<ItemContent>, Vec<ItemActivity>) = decode_exact(reader.0)?;
        if graph.items != rows.items
            || transitions.items != rows.items
            || [contents.len(), activity.len()] != [rows.items.len(); 2]
        {
            return Err(PartFormatError::Corrupt("the models of a hybrid have different items"));
        }
        if !activity.iter().all(|days| days.is_sorted()) {
            return Err(PartFormatError::Corrupt("an item's daily counts are not sorted by day"));
        }
        Ok(Self { graph, transitions, rows, contents, activity })
    }
}

/// Reads one length-prefixed part.
fn read_nested_part<'a>(reader: &mut ByteReader<'a>) -> Result<&'a [u8], PartFormatError> {
    let len = reader.u64().and_then(|len| usize::try_from(len).ok()).ok_or_else(truncated)?;
    reader.take(len).ok_or_else(truncated)
}
