//! Purges, which remove deleted personal data from the nodes' files, and the receipts of erasures.
//! See `docs/design/storage.md#purges`.
//!
//! Purges are numbered from 1. A replica that is *purged through* a number holds nothing in any file that was deleted
//! before the purge with that number started. Data that has merely expired may stay until a *full* purge.

use crate::codec::{FieldSince34, FieldSince35};
use crate::collection::DeletedCollection;
use crate::error::{Error, ErrorKind, Result};
use crate::id::{NodeId, ReplicaId};
use crate::metadata::ClusterMetadata;
use crate::shard::{Keyspace, ShardId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The most purges in a row that are not full. With daily purges, expired data leaves the files within a week.
pub const MAX_PARTIAL_PURGES: u64 = 6;

/// The random id of an erasure's receipt. Its text form has 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiptId(pub u128);

impl fmt::Display for ReceiptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for ReceiptId {
    type Err = Error;

    /// Parses an id. Any other text is `NotFound`, like an id that was never issued.
    fn from_str(text: &str) -> Result<ReceiptId> {
        if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(no_such_receipt());
        }
        u128::from_str_radix(text, 16).map(ReceiptId).map_err(|_| no_such_receipt())
    }
}

/// Returns the error for a receipt that this cluster did not issue. It omits the id, which may be a mistyped user id.
pub fn no_such_receipt() -> Error {
    let message = "this cluster has issued no such receipt; a receipt's id has 32 hexadecimal digits";
    Error { field: Some("receipt_id".to_owned()), ..Error::new(ErrorKind::NotFound, message) }
}

/// What a user shard stores about an erasure. Nothing in it refers to the person.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiptRecord {
    /// The time at which the erasure was complete, in milliseconds since the Unix epoch.
    pub erased_ms: i64,
    /// The number of the first purge that is certain to cover the erasure.
    pub purge: u64,
}

/// The purges of a cluster, as part of the cluster metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeState {
    /// The number of the latest purge, or 0 before the first.
    pub latest: u64,
    /// The start of the latest purge or, before the first, of the purge schedule. All times are in milliseconds since
    /// the Unix epoch, by the clock of the leading coordinator.
    pub started_ms: Option<i64>,
    /// The number through which every replica on a member is purged.
    pub completed: u64,
    /// The start of the oldest purge that is not complete. After a purge completes while a later one is running, it
    /// is the start of the latest.
    pub incomplete_since_ms: Option<i64>,
    /// Every replica of a user shard, including deleted ones until their node has purged what they left in its files.
    pub replicas: BTreeMap<ReplicaId, ReplicaPurgeState>,
    /// The nodes that were removed while their files held replicas, each with the number through which it was purged.
    pub removed_nodes: BTreeMap<NodeId, u64>,
    /// The last reported step of each node that is purging.
    pub progress: BTreeMap<NodeId, PurgeProgress>,
    /// The number of the purge that followed the latest deletion of a collection, or 0 if none was deleted.
    #[serde(with = "FieldSince34::<8>")]
    pub after_deleted_collection: u64,
    /// The most recently deleted collections, oldest first.
    #[serde(with = "FieldSince34::<9>")]
    pub deleted_collections: Vec<DeletedCollection>,
    /// The number of purges since the last full one.
    #[serde(with = "FieldSince35::<10>")]
    pub partial_count: u64,
}

/// How far one replica of a user shard is purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaPurgeState {
    pub shard: ShardId,
    pub node: NodeId,
    pub purged_through: u64,
}

/// What a node is doing for a purge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeProgress {
    /// The current step, or the error of the last attempt.
    pub message: String,
    /// Whether the node's attempts keep failing.
    pub is_failing: bool,
}

/// A node's report to the coordinators about its part of a purge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PurgeReport {
    Progress(PurgeProgress),
    /// The node has finished the purge with this number.
    Finished {
        number: u64,
        /// The replicas that the node hosts and has purged.
        hosted: Vec<ReplicaId>,
        /// The deleted replicas of which nothing is left in the node's files.
        deleted: Vec<ReplicaId>,
    },
}

impl ClusterMetadata {
    /// Returns true if the shard map or a running split places this replica on a node.
    pub fn is_replica_hosted(&self, shard: ShardId, replica: ReplicaId) -> bool {
        self.hosted_shard(shard).is_some_and(|shard| shard.all_replicas().any(|hosted| hosted.id == replica))
    }

    /// Brings [`ClusterMetadata::purges`] up to date with the replicas and nodes that exist now.
    pub fn update_purge_state(&mut self) {
        let mut purges = std::mem::take(&mut self.purges);

        // A new replica gets its data from existing ones, so it is as clean as all of them are.
        for shard in self.hosted_shards().filter(|shard| shard.id.keyspace == Keyspace::Users) {
            for replica in shard.all_replicas() {
                let new = ReplicaPurgeState { shard: shard.id, node: replica.node, purged_through: purges.completed };
                purges.replicas.entry(replica.id).or_insert(new);
            }
        }

        for replica in purges.replicas.values().filter(|replica| !self.nodes.contains_key(&replica.node)) {
            let purged_through = purges.removed_nodes.entry(replica.node).or_insert(replica.purged_through);
            *purged_through = replica.purged_through.min(*purged_through);
        }
        purges.replicas.retain(|_, replica| self.nodes.contains_key(&replica.node));
        purges.progress.retain(|node, _| self.nodes.contains_key(node));
        self.backups.list_writers.retain(|node, _| self.nodes.contains_key(node));

        let completed = purges.replicas.values().map(|replica| replica.purged_through).min().unwrap_or(0);
        if completed > purges.completed {
            purges.completed = completed;
            purges.incomplete_since_ms = if completed < purges.latest { purges.started_ms } else { None };
        }
        self.purges = purges;
    }

    /// Describes why a node has not finished the latest purge yet.
    pub fn describe_pending_purge(&self, node: NodeId) -> String {
        if !self.is_node_alive(node) {
            return "the node is down, and purges when it returns".to_owned();
        }
        match self.purges.progress.get(&node) {
            Some(progress) => progress.message.clone(),
            None => "starting".to_owned(),
        }
    }
}

impl PurgeState {
    /// Returns true if a replica that is purged through `purged_through` must now remove expired data, which the purge
    /// `needed` is the first to cover.
    pub fn must_remove_expired(&self, needed: u64, purged_through: u64) -> bool {
        let has_pending_full_purge = purged_through + self.partial_count < self.latest;
        // The replica's own last purges may all have been partial.
        has_pending_full_purge && needed + MAX_PARTIAL_PURGES > purged_through
    }

    /// Returns the nodes that have not finished the latest purge, in ascending order.
    pub fn pending_nodes(&self) -> Vec<NodeId> {
        let pending = self.replicas.values().filter(|replica| replica.purged_through < self.latest);
        let mut nodes: Vec<NodeId> = pending.map(|replica| replica.node).collect();
        nodes.sort();
        nodes.dedup();
        nodes
    }
}
