//! Keeps the popularity counts of this node's item shards current, by polling the leader of each user shard for the
//! chunks that have changed.

use crate::replicas::local_collection::{LocalCollection, RoundTimer};
use crate::replicas::local_replica::{ItemReplicaState, LocalReplica, LocalReplicas, ReplicaState};
use docent_gateway::Gateway;
use docent_gateway::data::items::ItemAccess;
use docent_proto::internal::shard::PopularityCountsChunk;
use docent_runtime::threads::block_in_place_if;
use docent_runtime::{Clock, Deadline};
use docent_serving::item_table::ItemTable;
use docent_serving::popularity::PopularityDecay;
use docent_serving::shard_popularity::{ShardPopularity, may_be_truncated};
use docent_types::collection::CollectionState;
use docent_types::command::ItemCommand;
use docent_types::{Keyspace, Result, ShardId, codec};
use futures::future::{join_all, try_join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Interval at which item shards refresh their popularity counts from the user shards.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for a user shard's response. A count that takes longer is picked up in the next round.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The time between rounds while a local replica has no counts yet, and so cannot serve popular items.
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of collections that may fetch their first counts or retry at the same time. After a restart or a failure,
/// the requests of hundreds would slow down the elections that they are waiting for.
pub(crate) const CONCURRENT_RETRIES: usize = 8;
/// The complete rounds after which the counts include a restore. A shard that has no CPU budget for counting does so
/// only at the second request that finds it unchanged.
const ROUNDS_AFTER_RESTORE: u32 = 2;
/// The maximum number of stubs that one round creates or removes for each shard.
const MAX_STUBS_PER_ROUND: usize = 10_000;
/// Larger chunks are merged off the async threads, because merging them would delay requests.
const MAX_INLINE_MERGE_BYTES: usize = 64 << 10;

struct LocalItemReplica {
    replica: Arc<LocalReplica>,
    items: Arc<ItemReplicaState>,
}

/// The retired user shards whose counts a local replica still has, and the shards that now own their slots.
struct RetiredCountSources {
    retired: BTreeSet<ShardId>,
    successors: BTreeSet<ShardId>,
}

impl RetiredCountSources {
    fn new(collection: &CollectionState, table: &ItemTable) -> RetiredCountSources {
        let counted = table.counted_user_shards().into_iter();
        let retired: BTreeSet<ShardId> =
            counted.filter(|shard| collection.retired_shards.contains_key(shard)).collect();
        let successors = retired.iter().flat_map(|shard| collection.successors(*shard)).collect();
        RetiredCountSources { retired, successors }
    }
}

/// The task that refreshes one collection's popularity.
pub(crate) struct PopularityRefresher {
    pub(crate) replicas: Arc<LocalReplicas>,
    /// The gateway, which knows the user shards and finds their leaders.
    pub(crate) gateway: Gateway,

    /// The clock for the decay of old likes and for the availability windows of items.
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) collection: Arc<LocalCollection>,
    /// Shared by all collections.
    pub(crate) retry_permits: Arc<Semaphore>,
}

impl PopularityRefresher {
    /// Refreshes the counts in rounds until it is cancelled.
    pub(crate) async fn run(self) -> Result<()> {
        let mut rounds_after_restore = 0;
        let mut is_complete = true;
        let mut timer = self.collection.round_timer();
        loop {
            self.release_unused_baselines();
            let is_after_restore = self.is_restored_version_waiting();
            let needs_permit = !is_complete || self.lacks_counts();
            let permit = if needs_permit { self.retry_permits.acquire().await.ok() } else { None };
            is_complete = Box::pin(self.refresh()).await;
            drop(permit);
            if is_complete && is_after_restore {
                rounds_after_restore += 1;
                self.collection
                    .has_restored_counts
                    .store(rounds_after_restore >= ROUNDS_AFTER_RESTORE, Ordering::Relaxed);
            }
            self.wait_for_next_round(&mut timer, is_complete && !self.has_pending_stubs()).await;
        }
    }

    /// Lets the user shards of this node drop the states of the store that they no longer need for counting.
    fn release_unused_baselines(&self) {
        for replica in self.replicas.in_collection(self.collection.id) {
            if let ReplicaState::Users(users) = &replica.state {
                let is_counting = replica.group.is_leader() && replica.split.owns_slots();
                users.services.get::<ShardPopularity>().release_unused_baseline(is_counting, self.clock.monotonic());
            }
        }
    }

    /// Returns true if the staging of a restored version is waiting for counts. All shards are restored by then.
    fn is_restored_version_waiting(&self) -> bool {
        !self.collection.has_restored_counts.load(Ordering::Relaxed)
            && self.gateway.routing_collection().loading_restored_model().is_some()
    }

    /// Runs one round, and returns true if every user shard has responded.
    async fn refresh(&self) -> bool {
        let item_replicas = self.item_replicas();
        let Some(table) = item_replicas.first().map(|local| local.items.serving.table()) else { return true };
        let now_ms = self.clock.now_ms();
        let collection = self.gateway.routing_collection();
        table.advance_to(now_ms);
        table.set_anonymity_threshold(collection.schema.anonymity_threshold);
        let live = collection.live_model();
        let half_life_hours = live.and_then(|model| model.choices().popularity_half_life_hours);
        table.set_short_memory(half_life_hours.and_then(PopularityDecay::from_half_life));
        let handover = RetiredCountSources::new(&collection, table);
        let user_shards = collection.shards_in_keyspace(Keyspace::Users).map(|shard| shard.id);
        let fetches = user_shards
            .filter(|shard| !handover.successors.contains(shard))
            .map(|shard| self.fetch_counts(shard, table));
        let (results, handover_result) = tokio::join!(join_all(fetches), self.hand_over_counts(&handover, table));
        if let Err(error) = &handover_result {
            tracing::debug!(%error, "could not fetch the popularity counts of the new shards of a split; retrying");
        }
        let is_complete = results.iter().all(Result::is_ok) && handover_result.is_ok();
        block_in_place_if(table.has_many_unpublished_counts(), || table.publish_changed_counts());
        table.refit_click_model(live.is_some_and(|model| model.choices().do_ratings_outweigh_likes()));
        for local in &item_replicas {
            local.items.serving.titles().clear_if_idle(now_ms);
            local.items.serving.record_count_fetch_round(is_complete);
        }
        join_all(item_replicas.iter().map(create_orphan_stubs)).await;
        if is_complete {
            join_all(item_replicas.iter().map(remove_released_stubs)).await;
        }
        is_complete
    }

    fn item_replicas(&self) -> Vec<LocalItemReplica> {
        let mut item_replicas = Vec::new();
        for replica in self.replicas.in_collection(self.collection.id) {
            if let ReplicaState::Items(items) = &replica.state {
                let items = items.clone();
                item_replicas.push(LocalItemReplica { replica, items });
            }
        }
        item_replicas
    }

    fn lacks_counts(&self) -> bool {
        self.item_replicas().iter().any(|local| !local.items.serving.has_popularity_counts())
    }

    /// Returns true if stubs may have to be created or removed although nothing else changes.
    fn has_pending_stubs(&self) -> bool {
        self.item_replicas().iter().any(|LocalItemReplica { items, .. }| {
            items.released_stubs.count() > 0 || !items.serving.orphan_items(1).is_empty()
        })
    }

    /// The wait ends early once a local replica has no counts, or lacks those of a restore. A newly opened replica must
    /// not wait a full interval, because in a new collection no other replica can serve in its place.
    async fn wait_for_next_round(&self, timer: &mut RoundTimer, is_complete: bool) {
        let next_round = Deadline::after(REFRESH_INTERVAL);
        loop {
            if self.lacks_counts() || self.is_restored_version_waiting() {
                return tokio::time::sleep(INITIAL_POLL_INTERVAL).await;
            }
            timer.wait(next_round.remaining(), is_complete).await;
            if next_round.has_passed() || timer.is_last_round() {
                return;
            }
        }
    }

    /// Replaces the counts of retired user shards with those of their successors. Nothing changes until all successors
    /// have responded, or the likes of some users would be counted twice or not at all.
    async fn hand_over_counts(&self, handover: &RetiredCountSources, table: &ItemTable) -> Result<()> {
        if handover.retired.is_empty() {
            return Ok(());
        }
        let virtual_workers: BTreeSet<u16> = table.counted_virtual_workers().collect();
        let fetches = handover.successors.iter().map(|shard| self.fetch_all_counts(*shard, &virtual_workers));
        let successor_counts = try_join_all(fetches).await?;

        for virtual_worker in virtual_workers {
            let no_counts = PopularityCountsChunk { virtual_worker, ..PopularityCountsChunk::default() };
            let mut chunks = Vec::new();
            for (shard, counts) in handover.successors.iter().zip(&successor_counts) {
                chunks.push((*shard, counts.get(&virtual_worker).unwrap_or(&no_counts)));
            }
            chunks.extend(handover.retired.iter().map(|shard| (*shard, &no_counts)));
            table.merge_counts(chunks)?;
        }
        Ok(())
    }

    /// Fetches a user shard's counts for the items of these virtual workers. Those without events are left out.
    async fn fetch_all_counts(
        &self,
        user_shard: ShardId,
        virtual_workers: &BTreeSet<u16>,
    ) -> Result<BTreeMap<u16, PopularityCountsChunk>> {
        let deadline = Deadline::after(REQUEST_TIMEOUT);
        let mut counts = BTreeMap::new();
        loop {
            let missing = virtual_workers.iter().filter(|virtual_worker| !counts.contains_key(*virtual_worker));
            let known_digests = missing.map(|virtual_worker| (*virtual_worker, 0)).collect();
            let chunks =
                ItemAccess::new(&self.gateway).fetch_popularity_counts(user_shard, known_digests, deadline).await?;
            if chunks.is_empty() {
                return Ok(counts);
            }
            counts.extend(chunks.into_iter().map(|chunk| (chunk.virtual_worker, chunk)));
        }
    }

    /// Fetches changed chunks from one user shard until the local replicas have all of its counts.
    async fn fetch_counts(&self, user_shard: ShardId, table: &ItemTable) -> Result<()> {
        let deadline = Deadline::after(REQUEST_TIMEOUT);
        loop {
            let known_digests = table.received_count_digests(user_shard);
            let has_more = ItemAccess::new(&self.gateway)
                .fetch_popularity_counts(user_shard, known_digests, deadline)
                .await
                .and_then(|chunks| merge_chunks(user_shard, &chunks, table).map(|()| may_be_truncated(&chunks)));
            match has_more {
                Ok(true) => {}
                // While events arrive, each further request would cause another count and find new changes.
                Ok(false) => return Ok(()),
                Err(error) => {
                    tracing::debug!(shard = %user_shard, %error, "could not fetch popularity counts; retrying");
                    return Err(error);
                }
            }
        }
    }
}

/// Merges a user shard's popularity counts one chunk at a time, so that queries wait for no more than one.
fn merge_chunks(user_shard: ShardId, chunks: &[PopularityCountsChunk], table: &ItemTable) -> Result<()> {
    let bytes: usize = chunks.iter().flat_map(|chunk| &chunk.segments).map(Vec::len).sum();
    block_in_place_if(bytes > MAX_INLINE_MERGE_BYTES, || {
        for chunk in chunks {
            table.merge_counts(vec![(user_shard, chunk)])?;
        }
        Ok(())
    })
}

/// Creates stubs for items that have events but no record. The gateway that accepted an item's first event normally
/// does this, but it may have crashed first.
async fn create_orphan_stubs(LocalItemReplica { replica, items }: &LocalItemReplica) {
    if !replica.split.owns_slots() || !replica.group.is_leader() {
        return;
    }
    let item_ids = items.serving.orphan_items(MAX_STUBS_PER_ROUND);
    if item_ids.is_empty() {
        return;
    }
    let command = ItemCommand::CreateStubs { item_ids };
    if let Err(error) = replica.propose(codec::encode(&command), Deadline::after(REQUEST_TIMEOUT)).await {
        tracing::debug!(shard = %replica.shard_id, %error, "could not create stubs for orphan items; retrying");
    }
}

/// Removes the stubs that the undo of an import has left without events.
async fn remove_released_stubs(LocalItemReplica { replica, items }: &LocalItemReplica) {
    let released = &items.released_stubs;
    let is_long = released.count() > MAX_STUBS_PER_ROUND;
    let mut item_ids = block_in_place_if(is_long, || released.find_unused(items.serving.table(), MAX_STUBS_PER_ROUND));
    if item_ids.is_empty() || !replica.split.record().phase.accepts_writes() || !replica.group.is_leader() {
        return;
    }
    let command = ItemCommand::RemoveStubs { item_ids: item_ids.clone() };
    if let Err(error) = replica.propose(codec::encode(&command), Deadline::after(REQUEST_TIMEOUT)).await {
        tracing::debug!(shard = %replica.shard_id, %error, "could not remove the stubs of an undone import; retrying");
        return;
    }
    // The items that remain have been written since they were released.
    item_ids.retain(|item_id| items.serving.table().is_known_without_events(item_id));
    released.forget(&item_ids);
}
