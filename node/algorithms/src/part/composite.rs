//! The item part of a composite model, which holds the parts of its trained channels.
use super::{
    ChannelSections, KIND_ITEMS, LAYOUT_COMPOSITE, PartFormatError, PartItem, decode_exact, header, parse_header,
    truncated,
};
use bytes::Bytes;
use docent_model::content::TermFrequencies;
use docent_model::embedding::{PcaProjection, QuantizedEmbedding};
use docent_train::wire::{self, ByteReader};
use docent_types::schema::attribute::AttributeType;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// A job numbers its runs with one byte, and has two runs for each trained channel.
const MAX_TRAINED_CHANNELS: usize = 127;

/// The types of item attributes by name. An undeclared attribute is text.
pub(crate) type ItemAttributeTypes = BTreeMap<String, AttributeType>;

/// The features that the content channel extracts from an item's metadata.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ItemContent {
    pub terms: TermFrequencies,
    /// The item's attributes of type `vector` and then the embedding of its text, quantized.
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

/// A composite model's data for the items of a contiguous slot range.
#[derive(Debug, Clone, PartialEq)]
pub struct CompositePart {
    /// The encoded part of each trained channel. They list the same items in the same order, and each channel validates
    /// its own when it builds its index.
    pub channels: ChannelSections,
    /// One entry per item. Every entry is empty unless the schema declares a window feature over items.
    pub activity: Vec<ItemActivity>,
    /// For each item, the number of users who liked it at more than one time.
    pub repeaters: Vec<u32>,
}

impl CompositePart {
    /// Encodes the part with the names of its channels.
    pub fn encode(&self) -> Vec<u8> {
        let channel_count = self.channels.names().count();
        let mut fields: Vec<&[u8]> = Vec::new();
        for (name, section) in self.channels.iter() {
            fields.push(name.as_bytes());
            fields.push(section);
        }

        let statistics = wire::encode(&(&self.activity, &self.repeaters));
        let mut bytes = header(KIND_ITEMS, LAYOUT_COMPOSITE).to_vec();
        bytes.reserve_exact(4 + fields.iter().map(|field| 8 + field.len()).sum::<usize>() + statistics.len());
        bytes.extend((channel_count as u32).to_le_bytes());
        for field in fields {
            bytes.extend((field.len() as u64).to_le_bytes());
            bytes.extend_from_slice(field);
        }
        bytes.extend(statistics);
        bytes
    }

    /// Splits a part into those of its channels, without copying them.
    ///
    /// # Errors
    /// Any [`PartFormatError`]; never panics.
    pub fn decode(bytes: &Bytes) -> Result<Self, PartFormatError> {
        let (layout, body) = parse_header(bytes, KIND_ITEMS)?;
        if layout != LAYOUT_COMPOSITE {
            return Err(PartFormatError::Kind { kind: KIND_ITEMS, algorithm: layout });
        }
        let mut reader = ByteReader(body);
        let channel_count = reader.u32().ok_or_else(truncated)? as usize;
        if channel_count > MAX_TRAINED_CHANNELS {
            return Err(PartFormatError::Corrupt("it has too many channels"));
        }
        let mut channels = ChannelSections::default();
        for _ in 0..channel_count {
            let name = std::str::from_utf8(read_length_prefixed(&mut reader)?);
            let name = name.map_err(|_| PartFormatError::Corrupt("the name of a channel is not UTF-8"))?;
            channels.insert(name, bytes.slice_ref(read_length_prefixed(&mut reader)?));
        }
        let (activity, repeaters): (Vec<ItemActivity>, Vec<u32>) = decode_exact(reader.0)?;
        if activity.len() != repeaters.len() {
            return Err(PartFormatError::Corrupt("its statistics are of different numbers of items"));
        }
        if !activity.iter().all(|days| days.is_sorted()) {
            return Err(PartFormatError::Corrupt("an item's daily counts are not sorted by day"));
        }
        Ok(Self { channels, activity, repeaters })
    }
}

/// One channel's encoded part, with the range of its items that an index holds. A part can reach beyond a shard.
#[derive(Clone)]
pub struct PartRange<'a> {
    pub bytes: &'a [u8],
    /// The items that the part must list.
    pub(crate) items: &'a [PartItem],
    /// The indexes of those of them that lie in the shard.
    pub(crate) in_shard: Range<u32>,
    /// The index's number for the first item in the shard. The others follow consecutively.
    pub(crate) first_number: u32,
}

impl PartRange<'_> {
    /// Returns the index's number for the part's item at `index`, or `None` if that item is in another shard.
    pub fn item_number(&self, index: u32) -> Option<u32> {
        self.in_shard.contains(&index).then(|| self.first_number + (index - self.in_shard.start))
    }

    /// Checks that a channel's part lists the same items as the parts of the other channels.
    ///
    /// # Errors
    /// [`PartFormatError::Corrupt`] if it does not.
    pub fn check_items(&self, items: &[PartItem]) -> Result<(), PartFormatError> {
        if items == self.items { Ok(()) } else { Err(PartFormatError::Corrupt("its channels have different items")) }
    }
}

fn read_length_prefixed<'a>(reader: &mut ByteReader<'a>) -> Result<&'a [u8], PartFormatError> {
    let len = reader.u64().and_then(|len| usize::try_from(len).ok()).ok_or_else(truncated)?;
    reader.take(len).ok_or_else(truncated)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn part() -> CompositePart {
        let mut channels = ChannelSections::default();
        channels.insert("graph", Bytes::new());
        channels.insert("vectors", Bytes::from_static(b"rows"));
        CompositePart { channels, activity: vec![vec![(3, 1), (5, 4)], Vec::new()], repeaters: vec![2, 0] }
    }

    #[test]
    fn a_part_round_trips_and_a_truncated_one_is_rejected() {
        let bytes = Bytes::from(part().encode());
        assert_eq!(CompositePart::decode(&bytes).unwrap(), part());
        for end in 0..bytes.len() {
            assert!(CompositePart::decode(&bytes.slice(..end)).is_err(), "truncated to {end} bytes");
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_reader_panic(index in any::<prop::sample::Index>(), flipped_bits in any::<u8>()) {
            let mut bytes = part().encode();
            *index.get_mut(&mut bytes) ^= flipped_bits;
            let _ = CompositePart::decode(&bytes.into());
        }
    }
}
