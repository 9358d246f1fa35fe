//! Keyspaces, slots, shards and positions in their logs.

use crate::collection::CollectionId;
use crate::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The number of slots in each keyspace. It can never change: an id's slot is the top 12 bits of its hash.
pub const SLOTS: u16 = 4_096;

/// The two keyspaces. They are sharded separately, because a query reads one user shard but every item shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Keyspace {
    /// The keyspace of users: profiles, consent, block lists and events.
    Users,
    /// The keyspace of items: metadata and take-downs.
    Items,
}

/// One of [`SLOTS`] hash slots of a keyspace.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Slot(pub u16);

/// A contiguous range of slots, `first..end`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SlotRange {
    /// The first slot.
    pub first: u16,
    /// One past the last slot, at most [`SLOTS`].
    pub end: u16,
}

impl SlotRange {
    /// Returns true if `slot` is in the range.
    pub fn contains(self, slot: Slot) -> bool {
        (self.first..self.end).contains(&slot.0)
    }

    /// Returns true if the ranges have a slot in common.
    pub fn overlaps(self, other: SlotRange) -> bool {
        self.first < other.end && other.first < self.end
    }
}

/// Identifies a shard, which is one Raft group that owns a slot range of one keyspace of one collection.
///
/// Its text form is `users/2` in the default collection, and `users/2@7` in collection number 7.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(from = "EncodedShardId", into = "EncodedShardId")]
pub struct ShardId {
    pub collection: CollectionId,
    pub keyspace: Keyspace,
    /// The shard's number within its collection and keyspace, counted from 0 and never reused.
    pub index: u16,
}

/// Integers are encoded with a variable length, so a shard of the default collection has the bytes of a plain keyspace
/// and index, and messages about other shards stay in the packed layout.
#[derive(Serialize, Deserialize)]
#[serde(rename = "ShardId")]
struct EncodedShardId {
    keyspace: Keyspace,
    /// The shard's index in the low 16 bits, and its collection above them.
    index: u64,
}

impl From<ShardId> for EncodedShardId {
    fn from(shard: ShardId) -> EncodedShardId {
        EncodedShardId { keyspace: shard.keyspace, index: u64::from(shard.collection.0) << 16 | u64::from(shard.index) }
    }
}

impl From<EncodedShardId> for ShardId {
    fn from(encoded: EncodedShardId) -> ShardId {
        let collection = CollectionId((encoded.index >> 16) as u32);
        ShardId { collection, keyspace: encoded.keyspace, index: encoded.index as u16 }
    }
}

impl ShardId {
    /// Returns the id of a shard of the default collection.
    pub const fn in_default_collection(keyspace: Keyspace, index: u16) -> ShardId {
        ShardId { collection: CollectionId::DEFAULT, keyspace, index }
    }

    /// Returns the shard's Raft group id, whose upper half is the collection. In the lower half, user shards start at
    /// `1 << 16` and item shards at `2 << 16`. Group 0 is that of the coordinators.
    pub fn group(self) -> u64 {
        let space = match self.keyspace {
            Keyspace::Users => 1u64,
            Keyspace::Items => 2,
        };
        u64::from(self.collection.0) << 32 | space << 16 | u64::from(self.index)
    }

    /// Returns the shard with this Raft group id, or `None` if the id is not a shard's.
    pub fn from_group(group: u64) -> Option<ShardId> {
        let keyspace = match (group >> 16) & 0xffff {
            1 => Keyspace::Users,
            2 => Keyspace::Items,
            _ => return None,
        };
        Some(ShardId { collection: CollectionId((group >> 32) as u32), keyspace, index: group as u16 })
    }

    fn parse(text: &str) -> Option<ShardId> {
        let (space, numbers) = text.split_once('/')?;
        let keyspace = match space {
            "users" => Keyspace::Users,
            "items" => Keyspace::Items,
            _ => return None,
        };
        let (index, collection) = numbers.split_once('@').unwrap_or((numbers, "0"));
        Some(ShardId { collection: CollectionId(collection.parse().ok()?), keyspace, index: index.parse().ok()? })
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let space = match self.keyspace {
            Keyspace::Users => "users",
            Keyspace::Items => "items",
        };
        write!(f, "{space}/{}", self.index)?;
        if !self.collection.is_default() {
            write!(f, "@{}", self.collection)?;
        }
        Ok(())
    }
}

impl FromStr for ShardId {
    type Err = Error;

    fn from_str(text: &str) -> Result<ShardId> {
        ShardId::parse(text).ok_or_else(|| {
            Error::invalid("shard", "shard must be users/N or items/N, as `docent shards list` shows it")
        })
    }
}

/// A position in a shard's log. Derived data, such as a model, records the positions from which it was computed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct LogPosition {
    pub shard: ShardId,
    /// The log index.
    pub index: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_id_round_trips_through_its_group_number() {
        for keyspace in [Keyspace::Users, Keyspace::Items] {
            for (collection, index) in [(0, 0), (0, u16::MAX), (1, 7), (u32::MAX, u16::MAX)] {
                let shard = ShardId { collection: CollectionId(collection), keyspace, index };
                assert_eq!(crate::codec::decode("a shard id", &crate::codec::encode(&shard)), Ok(shard));
                assert_eq!(ShardId::from_group(shard.group()), Some(shard));
                assert_eq!(shard.to_string().parse(), Ok(shard));
            }
        }
        for text in ["", "users", "users/", "users/65536", "items/-1", "nodes/1", "users/1/2"] {
            assert_eq!(text.parse::<ShardId>().unwrap_err().field.as_deref(), Some("shard"));
        }
        assert_eq!(ShardId::from_group(0), None);
        assert_eq!(ShardId::from_group(3 << 16), None);
    }
}
