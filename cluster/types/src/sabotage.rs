//! The switch for planted bugs, which prove that the chaos checkers detect what they should. One special build contains
//! all of the bugs, and each process activates at most one when it starts.
//!
//! Without the cargo feature `sabotage`, which is never a default, [`is_active`] is constantly false and [`choose`]
//! fails. With the feature, the build must also set `DOCENT_SABOTAGE_BUILD=yes`. See `docs/decisions/0014-planted-bugs.md`
//! and `make sabotage`.

use std::fmt;

#[cfg(feature = "sabotage")]
const _: () = assert!(
    matches!(option_env!("DOCENT_SABOTAGE_BUILD"), Some(word) if matches!(word.as_bytes(), b"yes")),
    "the feature `sabotage` builds a docent that breaks its promises on purpose: it is for `make sabotage` alone, which sets DOCENT_SABOTAGE_BUILD=yes"
);

macro_rules! bugs {
    ($($bug:ident $name:literal $what:literal)*) => {
        /// A bug that can be chosen.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Bug {
            $(#[doc = $what] $bug,)*
        }

        impl Bug {
            /// All of them.
            pub const ALL: &[Bug] = &[$(Bug::$bug,)*];

            /// The name that selects this bug.
            pub const fn name(self) -> &'static str {
                match self { $(Bug::$bug => $name,)* }
            }

            /// A description of the faulty behaviour.
            pub const fn what(self) -> &'static str {
                match self { $(Bug::$bug => $what,)* }
            }
        }
    };
}

bugs! {
    AckBeforeQuorum "ack-before-quorum" "events are acknowledged by the leader 200 ms before it proposes them"
    SkippedFsync "skipped-fsync" "the journal answers without a sync"
    VoteNotSaved "vote-not-saved" "a vote is kept in memory alone"
    TruncateForgotten "truncate-forgotten" "a truncation of the log is answered and not done"
    AppliedBeforeSynced "applied-before-synced" "a replica applies what is committed before its own log is synced"
    PurgeBeforeDurable "purge-before-durable" "the log is purged before the snapshot and the state that stand for it are synced"
    DedupeLostInSnapshot "dedupe-lost-in-snapshot" "snapshots leave out user records without attributes, by which events are deduplicated"
    SnapshotSkipsBlocks "snapshot-skips-blocks" "snapshots leave out block lists"
    ApplySeesBatch "apply-sees-batch" "events are stamped with the last entry of the batch that applied them, which differs from replica to replica"
    LeaseNotRechecked "lease-not-rechecked" "a leader reads by a lease that is long over"
    ReplicaIdReused "replica-id-reused" "a replica that takes another's place takes its id too"
    EraseKeepsHistory "erase-keeps-history" "erasing a user leaves the events"
    OptOutOnlyInCache "opt-out-only-in-cache" "consent is acknowledged from the leader's memory and never proposed"
    MixedVersions "mixed-versions" "what one model version looks for by a user is used for every other"
    StaleUserVector "stale-user-vector" "what is looked for by a user outlives new events"
    StaleItemsNotRefused "stale-items-not-refused" "a replica shows items however long it has not heard from its leader"
    TakeDownAckedEarly "take-down-acked-early" "a take-down is acknowledged when it is committed, applied or not"
    BlocksNotFiltered "blocks-not-filtered" "a gateway beside the user's leader filters blocks, others do not"
    MergeIgnoresMissingShard "merge-ignores-missing-shard" "coverage counts shards that did not answer as answered"
    UnknownRetriedWithNewId "unknown-retried-with-new-id" "a gateway repeats events of unknown outcome under new ids"
    ActivationBeforeReady "activation-before-ready" "a version goes live with its registration, before any replica has it"
    CatalogGoesBack "catalog-goes-back" "a node takes an older catalog from a coordinator that lags"
    EmptyCoordinatorVotes "empty-coordinator-votes" "a coordinator on an empty directory is the member that it was before, and votes at once"
    OldCopyTrusted "old-copy-trusted" "a node goes on from an old copy of its directory, and no leader fills what the copy lacks"
    AppendsCutShort "appends-cut-short" "whatever a follower lacks goes in one message, which is given up after 1.5 s"
    DeadTargetBlocksMoves "dead-target-blocks-moves" "a move that is given up stands, and counts, until its dead target has buried the replica"
    SoleReplicaNeverMoves "sole-replica-never-moves" "the only replica of a shard waits for another voter to hand over to before it goes"
    MergeWithoutFreeze "merge-without-freeze" "a visitor accepts writes while it is being merged, and the merge discards them"
    SnapshotIgnoresMerges "snapshot-ignores-merges" "backups and exports read each shard at another time while merges go on"
    ShardReturnsTooFew "shard-returns-too-few" "each item shard is asked for a quarter of what the answer is to have"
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
        format!("there is no planted bug {name:?}; there are: {}", names.join(", "))
    })
}

#[cfg(feature = "sabotage")]
mod planted {
    //! The implementation for builds with the `sabotage` feature.

    use super::{Bug, find_by_name};
    use std::collections::BTreeMap;
    use std::sync::{Mutex, OnceLock, PoisonError};

    static CHOSEN: OnceLock<Bug> = OnceLock::new();

    /// Whether this build carries the bugs.
    pub const IS_BUILT_IN: bool = true;

    /// Activates a bug for the lifetime of this process.
    ///
    /// # Errors
    /// Fails if the name is unknown or another bug is already active.
    pub fn choose(name: &str) -> Result<Bug, String> {
        let bug = find_by_name(name)?;
        let chosen = *CHOSEN.get_or_init(|| bug);
        if chosen == bug { Ok(bug) } else { Err(format!("this process has the bug {chosen} already")) }
    }

    /// Returns true if this process has activated the bug.
    pub fn is_active(bug: Bug) -> bool {
        CHOSEN.get() == Some(&bug)
    }

    /// State that an injected bug wrongly retains.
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

    /// Whether this build carries the bugs.
    pub const IS_BUILT_IN: bool = false;

    /// Always fails, because this build contains no planted bugs.
    pub fn choose(name: &str) -> Result<Bug, String> {
        super::find_by_name(name)?;
        Err("this docent has no bugs planted: build it with `make sabotage`".to_owned())
    }

    /// Always returns false, so that the compiler removes the planted branches.
    pub const fn is_active(_: Bug) -> bool {
        false
    }

    /// A stand-in for an injected bug's state; stores nothing.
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
