//! Sets of items as fingerprints (`docent_placement::hash::fingerprint`). An item takes only 8 bytes on the wire and in
//! memory, which matters because a user may have seen most of a catalog.

use docent_types::SlotRange;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::sync::Arc;

/// A set of fingerprints in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fingerprints(Arc<[u64]>);

impl Fingerprints {
    /// Creates a set from fingerprints in any order.
    pub fn new(mut fingerprints: Vec<u64>) -> Fingerprints {
        fingerprints.sort_unstable();
        Fingerprints(fingerprints.into())
    }

    /// Returns the fingerprints of all groups that may have items in `slots`. A group can be wider or narrower than
    /// `slots` if it was formed before or after a split.
    pub fn for_slots(groups: &[(SlotRange, Fingerprints)], slots: SlotRange) -> Fingerprints {
        let overlapping: Vec<&Fingerprints> =
            groups.iter().filter(|(group_slots, _)| group_slots.overlaps(slots)).map(|(_, group)| group).collect();
        match overlapping[..] {
            [group] => group.clone(),
            _ => Fingerprints::new(overlapping.iter().flat_map(|group| group.as_slice()).copied().collect()),
        }
    }

    pub fn as_slice(&self) -> &[u64] {
        &self.0
    }
}

impl Serialize for Fingerprints {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let bytes: Vec<u8> = self.0.iter().flat_map(|fingerprint| fingerprint.to_le_bytes()).collect();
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
        let (chunks, remainder) = bytes.as_chunks();
        let fingerprints: Arc<[u64]> = chunks.iter().map(|chunk| u64::from_le_bytes(*chunk)).collect();
        if !remainder.is_empty() || !fingerprints.is_sorted() {
            return Err(E::invalid_length(bytes.len(), &self));
        }
        Ok(Fingerprints(fingerprints))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::codec;

    #[test]
    fn fingerprints_round_trip_sorted_and_unsorted_or_truncated_bytes_are_rejected() {
        let fingerprints = Fingerprints::new(vec![9, u64::MAX, 3]);
        assert_eq!(fingerprints.as_slice(), [3, 9, u64::MAX]);
        let bytes = codec::encode(&fingerprints);
        assert_eq!(codec::decode("fingerprints", &bytes), Ok(fingerprints));
        let descending = codec::encode(&Fingerprints([9, 3].into()));
        assert!(codec::decode::<Fingerprints>("fingerprints", &descending).is_err());
        assert!(codec::decode::<Fingerprints>("fingerprints", &bytes[..bytes.len() - 1]).is_err());
    }
}
