//! Removes the users' vectors of the sets to which no upload, job or version refers any more.

use crate::internal_error;
use crate::replicas::local_replica::{LocalReplica, LocalReplicas};
use docent_gateway::Gateway;
use docent_runtime::{BlockingExecutor, Deadline};
use docent_shard::users::vectors::find_unused_vectors;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::{Error, ErrorKind, Keyspace, Result, ShardId, codec};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The interval between checks whether a set has gone. A check reads only the cluster metadata.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between scans for the vectors of sets that went while this node did not watch the shard.
const FULL_SCAN_INTERVAL: Duration = Duration::from_secs(6 * 3_600);
/// The pause between finding vectors and removing them. The coordinators must confirm this node's metadata in its
/// second half, or the vectors could belong to a set that is too new for this node to know.
const CONFIRMATION_DELAY_MS: u64 = 3_000;
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// This many of the longest ids fit into one proposal.
const MAX_VECTORS_PER_PROPOSAL: usize = 4_096;

/// The task that removes unused vectors from the shards that this node leads.
pub(crate) struct UserVectorCleanup {
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) gateway: Gateway,
    pub(crate) threads: BlockingExecutor,
}

/// The vector sets that the task knows of for one shard.
#[derive(Default)]
struct SeenVectorSets {
    /// Those that have existed since the shard was last cleaned.
    since_cleanup: BTreeSet<u64>,
    /// Those of all versions at the last check.
    recorded: BTreeSet<u64>,
}

impl UserVectorCleanup {
    /// Runs for the life of the node.
    pub(crate) async fn run(self) -> Result<()> {
        let mut seen_by_shard: BTreeMap<ShardId, SeenVectorSets> = BTreeMap::new();
        let mut full_scan = Deadline::after(FULL_SCAN_INTERVAL);
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await; // No notification tells this task of a new leadership.
            let is_full_scan = full_scan.has_passed();
            if is_full_scan {
                full_scan = Deadline::after(FULL_SCAN_INTERVAL);
            }
            let mut previous = std::mem::take(&mut seen_by_shard);
            for replica in self.replicas.owning_slots() {
                let shard = replica.shard_id;
                let Some(used_sets) = self.used_sets(shard) else { continue };
                let mut seen = previous.remove(&shard).unwrap_or_default();
                // A set may come and go between two checks, or while this node is down. Its version's record lasts.
                let recorded = self.recorded_sets(shard);
                seen.since_cleanup.extend(recorded.difference(&seen.recorded));
                seen.recorded = recorded;
                if (is_full_scan || !seen.since_cleanup.is_subset(&used_sets)) && replica.group.is_leader() {
                    match self.clean_shard(&replica, &used_sets).await {
                        Ok(()) => seen.since_cleanup.clear(),
                        Err(error) => tracing::debug!(%shard, %error, "could not remove unused user vectors"),
                    }
                }
                seen.since_cleanup.extend(used_sets);
                seen_by_shard.insert(shard, seen);
            }
        }
    }

    /// Returns `None` for an item shard, and during a restore, in which the vectors arrive before their versions.
    fn used_sets(&self, shard: ShardId) -> Option<BTreeSet<u64>> {
        let metadata = self.gateway.newest_metadata();
        let collection = metadata.collections.get(shard.collection)?;
        if shard.keyspace != Keyspace::Users || collection.is_restore_pending() {
            return None;
        }
        Some(collection.vector_sets().map(|set| set.id).collect())
    }

    /// Returns the sets of all versions that the metadata lists, including retired ones.
    fn recorded_sets(&self, shard: ShardId) -> BTreeSet<u64> {
        let metadata = self.gateway.newest_metadata();
        let Some(collection) = metadata.collections.get(shard.collection) else { return BTreeSet::new() };
        let sets = collection.models.values().filter_map(|model| model.settings.imports.vectors.as_ref());
        sets.map(|set| set.id).collect()
    }

    async fn clean_shard(&self, replica: &LocalReplica, used_sets: &BTreeSet<u64>) -> Result<()> {
        let mut slots = replica.slots;
        loop {
            let view = replica.view()?;
            let sets = used_sets.clone();
            let find = move || find_unused_vectors(&*view, slots, &sets, MAX_VECTORS_PER_PROPOSAL);
            let (vectors, remaining_slots) = self.threads.run_blocking(find).await.map_err(internal_error)??;
            if vectors.is_empty() {
                return Ok(());
            }

            tokio::time::sleep(Duration::from_millis(CONFIRMATION_DELAY_MS)).await; // Waits for heartbeats.
            let is_confirmed = self.gateway.metadata_age_ms().is_some_and(|age_ms| age_ms < CONFIRMATION_DELAY_MS / 2);
            if !is_confirmed || self.used_sets(replica.shard_id).as_ref() != Some(used_sets) {
                return Err(Error::new(ErrorKind::Unavailable, "the vector sets may have changed"));
            }
            let command = codec::encode(&UserCommand::RemoveVectors { vectors });
            let (_, outcome) = replica.propose(command, Deadline::after(PROPOSAL_TIMEOUT)).await?;
            if codec::decode::<UserOutcome>("a write's outcome", &outcome)? != UserOutcome::Done {
                return Err(Error::new(ErrorKind::Unavailable, "the shard accepts no writes"));
            }
            slots = remaining_slots;
        }
    }
}
