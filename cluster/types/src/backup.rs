//! The contents of backups, and the *erasure list*, which has all erasures, opt-outs, blocks and take-downs, so that a
//! restore does not undo them. See `docs/design/security.md#backups-and-the-erasure-list`.
//!
//! [`serving`] has the models and experiments of a backup, and [`schedule`] the backups that a cluster takes by itself.

pub mod schedule;
pub mod serving;

use crate::codec::FieldSince36;
use crate::collection::CollectionState;
use crate::id::{ClusterId, ItemId, NodeId, UserId};
use crate::merge::ErasureMark;
use crate::opt_out_periods::OptOutPeriods;
use crate::shard::Slot;
use crate::user::Consent;
use schedule::{BackupActivity, BackupActivityChange};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum length of a lineage.
pub const MAX_LINEAGE_LENGTH: usize = 32;

/// The first 32 bits of an id from [`ClusterLineage::restored_id`]. Ids of format 35 and earlier are entirely random.
const RESTORED_ID_PREFIX: u128 = 0xd0ce_0036;
const MAX_48_BITS: u128 = (1 << 48) - 1;

/// The field of the error that refuses the erasure list of a collection whose users are not restored yet.
pub const UNFINISHED_RESTORE_FIELD: &str = "unfinished_restore";

/// Identifies a restore: 8 bytes for the backup, and 8 for the contents of the erasure lists that it applies.
pub type RestoreId = [u8; 16];

/// Returns the id of the restore that applies the erasure lists with this digest to a backup.
pub fn restore_id(backup_id: u64, erasure_lists_digest: u64) -> RestoreId {
    ((u128::from(backup_id) << 64) | u128::from(erasure_lists_digest)).to_be_bytes()
}

/// Returns the id of the backup that a restore reads.
pub fn restored_backup_id(restore: RestoreId) -> u64 {
    (u128::from_be_bytes(restore) >> 64) as u64
}

/// The plain contents of one page of a shard's backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecords {
    /// Records in key order, framed by `docent-shard`.
    #[serde(with = "crate::codec::byte_string")]
    pub records: Vec<u8>,
    /// For the users of these records who had been erased and had come back before the backup, the key of their erasure
    /// mark and its time. A restore drops a user only if the erasure list has a later time.
    pub erasure_times: BTreeMap<Vec<u8>, i64>,
}

/// One entry of the erasure list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErasureListEntry {
    /// An id that was erased in this cluster or in one from which it was restored.
    Erasure { slot: Slot, mark: ErasureMark },
    /// An erasure mark from an imported export. Every user shard stores it.
    ImportedErasure(ErasureMark),
    /// A user, or one of a user's aliases, with at least one opt-out, which may have ended.
    OptOut {
        user_id: UserId,
        consent: Consent,
        #[serde(with = "FieldSince36::<3>")]
        periods: OptOutPeriods,
    },
    /// Some of the items that a user, or the account of an alias, has blocked. Since format 36.
    Blocks {
        user_id: UserId,
        /// The time of the user's last erasure, which tells whether that of another list came after the blocks.
        erased_ms: Option<i64>,
        item_ids: Vec<ItemId>,
    },
    /// An item that is taken down. Since format 36.
    TakeDown(ItemId),
}

/// The clusters through whose backups a cluster's data has come, oldest first and ending with the cluster itself.
///
/// A cluster that was never restored appears under its cluster id. A restored one has a new id, because it may have
/// been given the same secret, and therefore the same cluster id, as its source. Here, each collection counts as a
/// cluster of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<String>", into = "Vec<String>")]
pub struct ClusterLineage(Vec<ClusterId>);

impl ClusterLineage {
    /// Returns the lineage of a cluster that was never restored.
    pub fn new(cluster: ClusterId) -> ClusterLineage {
        ClusterLineage(vec![cluster])
    }

    /// Returns the lineage of a cluster that is restored from this one. A full lineage loses its second entry.
    pub fn with_descendant(&self, descendant: ClusterId) -> ClusterLineage {
        let mut clusters = self.0.clone();
        if clusters.len() == MAX_LINEAGE_LENGTH {
            clusters.remove(1);
        }
        clusters.push(descendant);
        ClusterLineage(clusters)
    }

    /// Returns an id for a cluster that is restored at `now_ms`: a prefix, and 48 bits each of the time and of `random`.
    pub fn restored_id(now_ms: i64, random: u128) -> ClusterId {
        let time = u128::try_from(now_ms).unwrap_or(0).min(MAX_48_BITS);
        ClusterId((RESTORED_ID_PREFIX << 96) | (time << 48) | (random & MAX_48_BITS))
    }

    /// Returns the time at which the cluster was restored, in milliseconds since 1970, if its id has it.
    pub fn restored_ms(&self) -> Option<i64> {
        let id = self.latest().0;
        (id >> 96 == RESTORED_ID_PREFIX).then_some(((id >> 48) & MAX_48_BITS) as i64)
    }

    /// Returns the ids, oldest first.
    pub fn ids(&self) -> &[ClusterId] {
        &self.0
    }

    /// Returns the cluster in which the data originated.
    pub fn origin(&self) -> ClusterId {
        self.0[0]
    }

    /// Returns the id of the cluster itself.
    pub fn latest(&self) -> ClusterId {
        self.0[self.0.len() - 1]
    }

    /// Returns true if `other` is the lineage of this cluster or of one of its ancestors.
    pub fn includes(&self, other: &ClusterLineage) -> bool {
        self.0.contains(&other.latest())
    }
}

impl TryFrom<Vec<String>> for ClusterLineage {
    type Error = String;

    fn try_from(texts: Vec<String>) -> Result<ClusterLineage, String> {
        if !(1..=MAX_LINEAGE_LENGTH).contains(&texts.len()) {
            return Err(format!("a lineage has 1 to {MAX_LINEAGE_LENGTH} cluster ids"));
        }
        let clusters: Result<Vec<ClusterId>, _> = texts.iter().map(|text| text.parse()).collect();
        clusters.map(ClusterLineage).map_err(|_| "a lineage consists of hexadecimal cluster ids".to_owned())
    }
}

impl From<ClusterLineage> for Vec<String> {
    fn from(lineage: ClusterLineage) -> Vec<String> {
        lineage.0.iter().map(ToString::to_string).collect()
    }
}

/// What the cluster metadata records about the backups and erasure lists of all collections together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterBackupState {
    /// The nodes that have a `backup_dir`, each with the error of its last attempt to write the erasure list there. The
    /// errors are cleared when any node succeeds.
    pub list_writers: BTreeMap<NodeId, Option<String>>,
    /// The number of the latest purge for which a node has written the erasure list, or 0.
    pub list_written_for_purge: u64,
    /// The schedule of backups, and their latest outcomes.
    pub activity: BackupActivity,
}

/// What the cluster metadata records about the restore of one collection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreState {
    /// The collection's [`ClusterLineage`] if it was restored, and otherwise empty.
    pub(crate) lineage: Vec<ClusterId>,
    /// True from the start of a restore until its serving state has been applied.
    pub is_restoring: bool,
}

impl RestoreState {
    /// Returns true if the restore of a backup into this collection has ever begun.
    pub fn was_restored(&self) -> bool {
        !self.lineage.is_empty()
    }
}

impl CollectionState {
    /// Returns the lineage of this collection of `cluster`. It differs from that of a deleted one with the same name.
    pub fn lineage(&self, cluster: ClusterId) -> ClusterLineage {
        if self.restore.was_restored() {
            return ClusterLineage(self.restore.lineage.clone());
        }
        // This is 0 for the default collection, whose lineage is therefore that of the cluster.
        let distinction = u128::from(self.created_ms.unsigned_abs()) << 32 | u128::from(self.id.0);
        ClusterLineage::new(ClusterId(cluster.0 ^ distinction))
    }
}

/// A change of the [`ClusterBackupState`], or of a collection's [`RestoreState`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupReport {
    /// A restore has begun, and the collection has this lineage from now on.
    Restoring { lineage: Vec<ClusterId> },
    /// A node has started with or without a `backup_dir`.
    Configured { node: NodeId, has_backup_dir: bool },
    /// A node has written an erasure list that is newer than the start of this purge.
    ListWritten { purge: u64 },
    /// A node could not write the erasure list for this purge.
    ListFailed { node: NodeId, purge: u64, message: String },
    /// The schedule has changed, or a backup has begun or ended.
    Activity(BackupActivityChange),
}

impl BackupReport {
    /// Returns the report that gives a cluster this lineage.
    pub fn restoring(lineage: ClusterLineage) -> BackupReport {
        BackupReport::Restoring { lineage: lineage.0 }
    }

    /// Applies the report. One that is late or repeated has no effect.
    pub fn apply_to(self, state: &mut ClusterBackupState, restore: &mut RestoreState) {
        match self {
            BackupReport::Restoring { lineage } => *restore = RestoreState { lineage, is_restoring: true },
            BackupReport::Activity(change) => state.activity.apply(change),
            BackupReport::Configured { node, has_backup_dir: true } => {
                state.list_writers.entry(node).or_default();
            }
            BackupReport::Configured { node, has_backup_dir: false } => {
                state.list_writers.remove(&node);
            }
            BackupReport::ListWritten { purge } | BackupReport::ListFailed { purge, .. }
                if purge <= state.list_written_for_purge => {}
            BackupReport::ListWritten { purge } => {
                state.list_written_for_purge = purge;
                for error in state.list_writers.values_mut() {
                    *error = None;
                }
            }
            BackupReport::ListFailed { node, message, .. } => {
                if let Some(error) = state.list_writers.get_mut(&node) {
                    *error = Some(message);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_lineage_keeps_its_origin_and_its_latest_clusters() {
        let origin = ClusterLineage::new(ClusterId(0));
        let lineage = (1..100).fold(origin.clone(), |lineage, id| lineage.with_descendant(ClusterId(id)));
        assert_eq!((lineage.origin(), lineage.latest()), (ClusterId(0), ClusterId(99)));
        assert!(lineage.includes(&origin) && !origin.includes(&lineage));
        assert_eq!(ClusterLineage::try_from(Vec::<String>::from(lineage.clone())), Ok(lineage));
        assert!(ClusterLineage::try_from(Vec::new()).is_err());
    }
}
