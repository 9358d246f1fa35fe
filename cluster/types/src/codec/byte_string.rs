//! Copies a struct's field of type `Vec<u8>` at once, whereas serde's default visits each byte. The encoding is the
//! same, so a released type may gain `#[serde(with = "byte_string")]`.

use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serializer};
use std::fmt;

/// The name by which the decoder recognizes such a field.
pub(super) const MARKER: &str = "docent::byte_string";

/// Serializes the field.
pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    // The numbered layout omits an empty list, but not an empty string.
    if bytes.is_empty() { serializer.collect_seq(bytes) } else { serializer.serialize_bytes(bytes) }
}

/// Deserializes the field.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    deserializer.deserialize_newtype_struct(MARKER, ByteStringVisitor)
}

struct ByteStringVisitor;

impl<'de> Visitor<'de> for ByteStringVisitor {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
        Ok(bytes.to_vec())
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<Vec<u8>, D::Error> {
        Vec::deserialize(deserializer)
    }
}

#[cfg(test)]
mod tests {
    use crate::codec::{decode, encode, encode_numbered};
    use serde::{Deserialize, Serialize};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Page(#[serde(with = "super")] Vec<u8>, u32);

    #[test]
    fn a_byte_string_is_encoded_like_a_list_of_bytes_in_both_layouts() {
        for length in [0, 1, 127, 128, 20_000] {
            let list = (vec![200_u8; length], 7_u32);
            let page = Page(list.0.clone(), 7);
            assert_eq!(encode(&page), encode(&list));
            assert_eq!(encode_numbered(&page), encode_numbered(&list));
            for bytes in [encode(&list), encode_numbered(&list)] {
                assert_eq!(decode::<Page>("a page", &bytes).unwrap(), page);
            }
        }
    }
}
