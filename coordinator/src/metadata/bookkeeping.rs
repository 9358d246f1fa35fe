//! What only the coordinators need: the counters that prevent the reuse of ids, and the reasons of failures.

use docent_types::codec::FieldSince34;
use docent_types::{CollectionId, Keyspace, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The bookkeeping of the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "EncodedBookkeeping", into = "EncodedBookkeeping")]
pub(super) struct Bookkeeping {
    pub(super) last_node_id: u64,
    pub(super) last_job_id: u64,
    pub(super) last_collection_id: u32,
    /// The hash of the nonce of each node's data directory.
    pub(super) node_nonces: BTreeMap<NodeId, u128>,
    /// The collection whose job was started last.
    pub(super) last_training_turn: CollectionId,
    default_collection: CollectionBookkeeping,
    other_collections: BTreeMap<CollectionId, CollectionBookkeeping>,
}

/// The bookkeeping of one collection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct CollectionBookkeeping {
    pub(super) last_version: u64,
    pub(super) last_import_number: u32,
    /// The highest shard index that a split has been given in each keyspace, even if the split was cancelled.
    pub(super) last_shard_indexes: BTreeMap<Keyspace, u16>,
    /// The number of attempts that reported a failure, by job id.
    pub(super) job_failure_counts: BTreeMap<u64, u32>,
    /// The nodes that cannot stage each version, with their errors.
    pub(super) version_rejections: BTreeMap<u64, BTreeMap<NodeId, String>>,
    /// The name of the schedule that trained each version, if one did.
    pub(super) version_schedules: BTreeMap<u64, String>,
}

impl Bookkeeping {
    pub(super) fn collection(&self, id: CollectionId) -> Option<&CollectionBookkeeping> {
        if id.is_default() { Some(&self.default_collection) } else { self.other_collections.get(&id) }
    }

    /// Returns the bookkeeping of a collection, after creating it if there is none.
    pub(super) fn collection_mut(&mut self, id: CollectionId) -> &mut CollectionBookkeeping {
        if id.is_default() { &mut self.default_collection } else { self.other_collections.entry(id).or_default() }
    }

    pub(super) fn remove_collection(&mut self, id: CollectionId) {
        self.other_collections.remove(&id);
    }
}

/// The released layout, which has the default collection's fields among the cluster's.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Bookkeeping")]
struct EncodedBookkeeping {
    last_node_id: u64,
    last_job_id: u64,
    last_version: u64,
    last_import_number: u32,
    last_shard_indexes: BTreeMap<Keyspace, u16>,
    node_nonces: BTreeMap<NodeId, u128>,
    job_failure_counts: BTreeMap<u64, u32>,
    version_rejections: BTreeMap<u64, BTreeMap<NodeId, String>>,
    version_schedules: BTreeMap<u64, String>,
    #[serde(with = "FieldSince34::<10>")]
    last_collection_id: u32,
    #[serde(with = "FieldSince34::<11>")]
    last_training_turn: CollectionId,
    #[serde(with = "FieldSince34::<12>")]
    other_collections: BTreeMap<CollectionId, CollectionBookkeeping>,
}

impl From<Bookkeeping> for EncodedBookkeeping {
    fn from(bookkeeping: Bookkeeping) -> EncodedBookkeeping {
        EncodedBookkeeping {
            last_node_id: bookkeeping.last_node_id,
            last_job_id: bookkeeping.last_job_id,
            last_collection_id: bookkeeping.last_collection_id,
            node_nonces: bookkeeping.node_nonces,
            last_training_turn: bookkeeping.last_training_turn,
            other_collections: bookkeeping.other_collections,
            last_version: bookkeeping.default_collection.last_version,
            last_import_number: bookkeeping.default_collection.last_import_number,
            last_shard_indexes: bookkeeping.default_collection.last_shard_indexes,
            job_failure_counts: bookkeeping.default_collection.job_failure_counts,
            version_rejections: bookkeeping.default_collection.version_rejections,
            version_schedules: bookkeeping.default_collection.version_schedules,
        }
    }
}

impl From<EncodedBookkeeping> for Bookkeeping {
    fn from(encoded: EncodedBookkeeping) -> Bookkeeping {
        Bookkeeping {
            last_node_id: encoded.last_node_id,
            last_job_id: encoded.last_job_id,
            last_collection_id: encoded.last_collection_id,
            node_nonces: encoded.node_nonces,
            last_training_turn: encoded.last_training_turn,
            other_collections: encoded.other_collections,
            default_collection: CollectionBookkeeping {
                last_version: encoded.last_version,
                last_import_number: encoded.last_import_number,
                last_shard_indexes: encoded.last_shard_indexes,
                job_failure_counts: encoded.job_failure_counts,
                version_rejections: encoded.version_rejections,
                version_schedules: encoded.version_schedules,
            },
        }
    }
}
