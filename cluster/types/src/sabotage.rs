//! The switch for planted bugs, which prove that the chaos checkers detect what they should. One special build contains
//! all of the bugs, and each process activates at most one when it starts.
//!
//! Without the cargo feature `sabotage`, which is never a default, [`is_active`] is constantly false and [`choose`]
//! fails. With the feature, the build must also set `DOCENT_SABOTAGE_BUILD=yes`.
//! See `chaos-tests/README.md#planted-bugs` and `make sabotage`.

use std::fmt;

#[cfg(feature = "sabotage")]
const _: () = assert!(
    matches!(option_env!("DOCENT_SABOTAGE_BUILD"), Some(value) if matches!(value.as_bytes(), b"yes")),
    "the feature `sabotage` compiles deliberate bugs into docent: enable it only through `make sabotage`, which sets DOCENT_SABOTAGE_BUILD=yes"
);

macro_rules! bugs {
    ($($bug:ident $name:literal $description:literal)*) => {
        /// A planted bug that a process can activate.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Bug {
            $(#[doc = $description] $bug,)*
        }

        impl Bug {
            /// All bugs, in declaration order.
            pub const ALL: &[Bug] = &[$(Bug::$bug,)*];

            /// The name that selects this bug.
            pub const fn name(self) -> &'static str {
                match self { $(Bug::$bug => $name,)* }
            }

            /// A description of the faulty behaviour.
            pub const fn description(self) -> &'static str {
                match self { $(Bug::$bug => $description,)* }
            }
        }
    };
}

bugs! {
    AckBeforeQuorum "ack-before-quorum" "the leader acknowledges events 200 ms before it proposes them"
    SkippedFsync "skipped-fsync" "the journal confirms writes without syncing them"
    VoteNotSaved "vote-not-saved" "a Raft vote is kept only in memory"
    TruncateForgotten "truncate-forgotten" "a log truncation is confirmed but not performed"
    AppliedBeforeSynced "applied-before-synced" "a replica applies committed entries before its own log is synced"
    PurgeBeforeDurable "purge-before-durable" "the log is purged before the snapshot and state that replace it are synced"
    DedupeLostInSnapshot "dedupe-lost-in-snapshot" "snapshots omit user records without attributes, which are needed to deduplicate events"
    SnapshotSkipsBlocks "snapshot-skips-blocks" "snapshots omit block lists"
    ApplySeesBatch "apply-sees-batch" "events get the index of the last entry in their apply batch, which differs between replicas"
    LeaseNotRechecked "lease-not-rechecked" "a leader serves reads under an expired lease"
    ReplicaIdReused "replica-id-reused" "a new replica reuses the id of the replica that it replaces"
    EraseKeepsHistory "erase-keeps-history" "erasing a user does not delete the user's events"
    OptOutOnlyInCache "opt-out-only-in-cache" "consent is acknowledged from the leader's memory and never proposed"
    MixedVersions "mixed-versions" "a user's query vector from one model version is reused for all other versions"
    StaleUserVector "stale-user-vector" "a user's cached query vector is not invalidated by new events"
    StaleItemsNotRefused "stale-items-not-refused" "a replica keeps serving items however long it has been out of contact with its leader"
    FreshOnArrival "fresh-on-arrival" "a follower counts as fresh when a message of its leader arrives, however long it was delayed"
    TakeDownAckedEarly "take-down-acked-early" "a take-down is acknowledged once it is committed, before it is applied"
    BlocksNotFiltered "blocks-not-filtered" "only the gateway on the node that leads the user's shard filters blocked items"
    MergeIgnoresMissingShard "merge-ignores-missing-shard" "coverage counts shards that did not respond as having responded"
    UnknownRetriedWithNewId "unknown-retried-with-new-id" "a gateway retries events with an unknown outcome under new ids"
    ActivationBeforeReady "activation-before-ready" "a model version is activated when it is registered, before any replica has loaded it"
    CatalogGoesBack "catalog-goes-back" "a node accepts older cluster metadata from a lagging coordinator"
    EmptyCoordinatorVotes "empty-coordinator-votes" "a coordinator with an empty data directory keeps its old identity and votes immediately"
    OldCopyTrusted "old-copy-trusted" "a node continues from a stale copy of its data directory, and no leader resends the missing entries"
    AppendsCutShort "appends-cut-short" "all entries that a follower is missing are sent in one message, which times out after 1.5 s"
    DeadTargetBlocksMoves "dead-target-blocks-moves" "a cancelled move counts towards the move limit until its dead target has deleted the replica"
    SoleReplicaNeverMoves "sole-replica-never-moves" "the only replica of a shard never moves, because it waits for another voter to transfer leadership to"
    MergeWithoutFreeze "merge-without-freeze" "a visitor accepts writes while it is being merged, and the merge discards them"
    SnapshotIgnoresMerges "snapshot-ignores-merges" "backups and exports read each shard at a different time while merges continue"
    ShardReturnsTooFew "shard-returns-too-few" "each item shard is queried for only a quarter of the requested items"
    SplitSkipsChanges "split-skips-changes" "a split does not copy the records that change after their first copy"
    RecoveryTrustsCopy "recovery-trusts-copy" "a recovery continues from the coordinator's own copy, and nodes delete the replicas that it does not list"
    RecoveryReusesNumbers "recovery-reuses-numbers" "a recovery takes the next import number from the coordinator's own copy"
    NodeForgetsMetadata "node-forgets-metadata" "a node does not store changes of keys, scenarios, imports and the schema"
    WriteToOtherCollection "write-to-other-collection" "some events of other collections are written to the default collection"
    CacheSharedByCollections "cache-shared-by-collections" "a gateway caches responses without regard to their collection"
    DailyJobNeverActivates "daily-job-never-activates" "daily jobs inherit --no-activate from a version that was rolled out"
    OneClockDeletes "one-clock-deletes" "the clock of the leading coordinator alone decides what is old enough to be deleted"
}

impl fmt::Display for Bug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Returns the bug with this name.
///
/// # Errors
/// Returns a message that lists all valid names.
pub fn find_by_name(name: &str) -> Result<Bug, String> {
    Bug::ALL.iter().copied().find(|bug| bug.name() == name).ok_or_else(|| {
        let names: Vec<&str> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        format!("there is no planted bug {name:?}; the valid names are: {}", names.join(", "))
    })
}

#[cfg(feature = "sabotage")]
mod planted {
    //! The implementation for builds with the `sabotage` feature.

    use super::{Bug, find_by_name};
    use std::collections::BTreeMap;
    use std::sync::{Mutex, OnceLock, PoisonError};

    static CHOSEN: OnceLock<Bug> = OnceLock::new();

    /// True if this build contains the planted bugs.
    pub const IS_BUILT_IN: bool = true;

    /// Activates a bug for the lifetime of this process.
    ///
    /// # Errors
    /// Fails if the name is unknown or another bug is already active.
    pub fn choose(name: &str) -> Result<Bug, String> {
        let bug = find_by_name(name)?;
        let chosen = *CHOSEN.get_or_init(|| bug);
        if chosen == bug { Ok(bug) } else { Err(format!("this process has already activated the bug {chosen}")) }
    }

    /// Returns true if this process has activated the bug.
    pub fn is_active(bug: Bug) -> bool {
        CHOSEN.get() == Some(&bug)
    }

    /// A map in which a planted bug keeps data that correct code would discard.
    #[derive(Debug)]
    pub struct PlantedBugState<K, V>(Mutex<BTreeMap<K, V>>);

    impl<K, V> Default for PlantedBugState<K, V> {
        fn default() -> Self {
            PlantedBugState(Mutex::new(BTreeMap::new()))
        }
    }

    impl<K: Ord, V: Clone> PlantedBugState<K, V> {
        pub fn put(&self, key: K, value: V) {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(key, value);
        }

        pub fn get(&self, key: &K) -> Option<V> {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).get(key).cloned()
        }
    }
}

#[cfg(not(feature = "sabotage"))]
mod planted {
    //! The no-op implementation for all other builds.

    use super::Bug;
    use std::marker::PhantomData;

    /// True if this build contains the planted bugs.
    pub const IS_BUILT_IN: bool = false;

    /// Always fails, because this build contains no planted bugs.
    pub fn choose(name: &str) -> Result<Bug, String> {
        super::find_by_name(name)?;
        Err("this build contains no planted bugs: build one with `make sabotage`".to_owned())
    }

    /// Always returns false, so that the compiler removes the planted branches.
    pub const fn is_active(_: Bug) -> bool {
        false
    }

    /// The no-op version of the map in which a planted bug keeps data. It stores nothing.
    #[derive(Debug)]
    pub struct PlantedBugState<K, V>(PhantomData<fn(K) -> V>);

    impl<K, V> Default for PlantedBugState<K, V> {
        fn default() -> Self {
            PlantedBugState(PhantomData)
        }
    }

    impl<K, V> PlantedBugState<K, V> {
        pub fn put(&self, _: K, _: V) {}

        pub fn get(&self, _: &K) -> Option<V> {
            None
        }
    }
}

pub use planted::{IS_BUILT_IN, PlantedBugState, choose, is_active};

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_bug_has_its_own_name_and_is_found_by_it() {
        let names: BTreeSet<&str> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        assert_eq!(names.len(), Bug::ALL.len());
        for bug in Bug::ALL {
            assert_eq!(find_by_name(bug.name()), Ok(*bug));
        }
        assert!(find_by_name("no-such-bug").unwrap_err().contains("skipped-fsync"));
    }

    #[cfg(not(feature = "sabotage"))]
    #[test]
    fn without_the_feature_no_bug_can_be_chosen() {
        const { assert!(!IS_BUILT_IN) };
        assert!(choose("skipped-fsync").unwrap_err().contains("make sabotage"));
        assert!(Bug::ALL.iter().all(|bug| !is_active(*bug)));
    }
}
