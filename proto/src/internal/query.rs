//! A query against a model version, encoded by the version's algorithm.

use docent_types::{Result, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// An opaque query that only its algorithm can decode. A user shard or an item shard builds it and the version's
/// indexes serve it, so the nodes that pass it on need to know nothing about models.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EncodedQuery(#[serde(with = "in_one_piece")] Arc<[u8]>);

impl EncodedQuery {
    /// Encodes an algorithm's own query type.
    pub fn new<T: Serialize>(query: &T) -> EncodedQuery {
        EncodedQuery(codec::encode(query).as_ref().into())
    }

    /// Decodes the query as the type from which it was encoded.
    ///
    /// # Errors
    /// `Corrupt` or `Unsupported` if it was encoded by another algorithm.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T> {
        codec::decode("a query", &self.0)
    }

    /// Wraps a query that its algorithm has encoded in a layout of its own.
    pub fn from_bytes(bytes: &[u8]) -> EncodedQuery {
        EncodedQuery(bytes.into())
    }

    /// Returns the encoded query.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the encoded length.
    pub fn size_bytes(&self) -> usize {
        self.0.len()
    }
}

impl fmt::Debug for EncodedQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Query({} bytes)", self.size_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_round_trips_and_decodes_only_as_its_own_type() {
        let query = EncodedQuery::new(&vec![0.5f32, -1.0]);
        let received: EncodedQuery = codec::decode("a test", &codec::encode(&query)).unwrap();
        assert_eq!((&received, received.decode::<Vec<f32>>().unwrap()), (&query, vec![0.5, -1.0]));
        assert!(received.decode::<u8>().is_err());
    }
}

/// Copies the bytes at once, whereas serde's default visits each of them. The packed layout is the same.
mod in_one_piece {
    use serde::{Deserialize, Deserializer, Serializer};
    use std::sync::Arc;

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<[u8]>, D::Error> {
        if deserializer.is_human_readable() {
            return Arc::deserialize(deserializer);
        }
        <&[u8]>::deserialize(deserializer).map(Arc::from)
    }
}
