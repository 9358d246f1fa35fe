//! Items by their fingerprints (`docent_placement::hash::fingerprint`): 8 bytes each on the wire and in memory, because a user may have seen most of a
//! catalogue.

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::sync::Arc;

/// A set of fingerprints in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fingerprints(Arc<[u64]>);

impl Fingerprints {
    /// Of items in any order.
    pub fn new(mut prints: Vec<u64>) -> Fingerprints {
        prints.sort_unstable();
        Fingerprints(prints.into())
    }

    pub fn as_slice(&self) -> &[u64] {
        &self.0
    }
}

impl Serialize for Fingerprints {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let bytes: Vec<u8> = self.0.iter().flat_map(|print| print.to_le_bytes()).collect();
        serializer.serialize_bytes(&bytes)
    }
}

impl<'de> Deserialize<'de> for Fingerprints {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(FingerprintsVisitor)
    }
}

struct FingerprintsVisitor;

impl Visitor<'_> for FingerprintsVisitor {
    type Value = Fingerprints;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("ascending fingerprints of 8 bytes each")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Fingerprints, E> {
        let (prints, rest) = bytes.as_chunks();
        let prints: Arc<[u64]> = prints.iter().map(|eight| u64::from_le_bytes(*eight)).collect();
        match rest.is_empty() && prints.is_sorted() {
            true => Ok(Fingerprints(prints)),
            false => Err(E::invalid_length(bytes.len(), &self)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::codec;

    #[test]
    fn fingerprints_come_back_in_order_and_others_are_refused() {
        let prints = Fingerprints::new(vec![9, u64::MAX, 3]);
        assert_eq!(prints.as_slice(), [3, 9, u64::MAX]);
        let bytes = codec::encode(&prints);
        assert_eq!(codec::decode("fingerprints", &bytes), Ok(prints));
        let falling = codec::encode(&Fingerprints([9, 3].into()));
        assert!(codec::decode::<Fingerprints>("fingerprints", &falling).is_err());
        assert!(codec::decode::<Fingerprints>("fingerprints", &bytes[..bytes.len() - 1]).is_err());
    }
}
