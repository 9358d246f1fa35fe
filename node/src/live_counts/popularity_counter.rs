//! Counts how many users like each item, on the user shards that this node leads, when an item shard requests it.
//!
//! The counting itself is in [`docent_serving::shard_popularity`]. This module runs it within a budget of CPU time.

use crate::replicas::backup::max_sequence;
use crate::replicas::local_collection::LocalCollection;
use crate::replicas::local_replica::{LocalReplica, UserReplicaState};
use crate::replicas::service_state::ServiceState;
use crate::replicas::state_machine::applied_index;
use docent_feedback::popularity_counts::BucketLayout;
use docent_placement::SlotHasher;
use docent_proto::internal::shard::PopularityCountsChunk;
use docent_runtime::threads::block_in_place_if;
use docent_runtime::{BlockingExecutor, Clock, Deadline};
use docent_serving::shard_popularity::{
    CountBaseline, CountInput, CountReason, CountRules, CountedProducts, ShardPopularity, hash_counted_schema,
};
use docent_shard::ApplyEffects;
use docent_types::{Error, ErrorKind, Result, UserId};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// While events keep arriving, counting at every request may use at most `1 / CPU_BUDGET_DIVISOR` of one core.
const CPU_BUDGET_DIVISOR: u32 = 50;
/// The CPU time that counting may use in a burst beyond that share, so that quick counts do not have to wait.
const CPU_BURST_ALLOWANCE: Duration = Duration::from_secs(10);

impl ServiceState for ShardPopularity {
    fn on_users_changed(&self, log_index: u64, user_ids: &[UserId]) {
        self.record_changes(log_index, user_ids);
    }

    fn on_events_added(&self, log_index: u64, effects: &ApplyEffects) {
        self.record_added_events(log_index, &effects.users_changed);
    }

    fn on_lists_changed(&self, log_index: u64, user_ids: &[UserId]) {
        self.record_changed_lists(log_index, user_ids);
    }

    fn on_state_replaced(&self, log_index: u64) {
        self.forget_changes(log_index);
    }
}

/// The number of collections that may count at the same time.
const CONCURRENT_COUNTS: usize = 2;

/// Counts the shards of this node, one at a time in each collection.
#[derive(Clone)]
pub struct PopularityCounter {
    hasher: SlotHasher,

    threads: BlockingExecutor,
    clock: Arc<dyn Clock>,
    permits: Arc<Semaphore>,
}

impl PopularityCounter {
    pub fn new(hasher: SlotHasher, threads: BlockingExecutor, clock: Arc<dyn Clock>) -> PopularityCounter {
        PopularityCounter { hasher, threads, clock, permits: Arc::new(Semaphore::new(CONCURRENT_COUNTS)) }
    }

    /// Counts the shard if that is due, and returns the counts that the caller lacks. `led_shard_count` is the number of
    /// user shards that this node leads.
    ///
    /// `known_digests` holds a virtual worker and the digest of the caller's chunk for it. A large result is truncated,
    /// so the caller repeats the request until it gets a small one.
    ///
    /// # Errors
    /// Returns `NotLeader` on a follower, and `DeadlineExceeded` if this or another shard's count takes too long. Also
    /// fails if the store cannot be read.
    pub async fn changed_counts(
        &self,
        collection: &LocalCollection,
        replica: &LocalReplica,
        users: &Arc<UserReplicaState>,
        led_shard_count: usize,
        known_digests: &[(u16, u64)],
        deadline: Deadline,
    ) -> Result<Vec<PopularityCountsChunk>> {
        let (change_index, _) = replica.read_at_leader(deadline, |_| Ok(users.changes.last_change_index())).await?;
        let polled_at = self.clock.monotonic();
        let lock = async { Ok(collection.count_budget_used_until.clone().lock_owned().await) };
        let mut budget_used_until = deadline.run_with_timeout("waiting for earlier popularity counts", lock).await?;

        let schema = collection.state().schema.clone();
        let roles = collection.state().event_roles();
        let layout = BucketLayout::at(self.clock.now_ms());
        let products = self.current_products(collection, &mut budget_used_until);
        let input = CountInput {
            change_index,
            schema_hash: hash_counted_schema(&schema),
            roles_hash: hash_of(&roles),
            products_generation: products.generation,
            layout,
        };
        let has_budget = *budget_used_until < self.clock.monotonic() + CPU_BURST_ALLOWANCE;
        let popularity = users.services.get::<ShardPopularity>();
        popularity.adopt_equivalent_roles(input, &roles, &schema);
        if let Some(reason) = popularity.reason_to_count(input, polled_at, has_budget) {
            let acquire = async { self.permits.clone().acquire_owned().await.map_err(|_| node_stopping_error()) };
            let permit = deadline.run_with_timeout("waiting for earlier popularity counts", acquire).await?;
            let current = self.pin_current_state(replica, popularity, deadline).await?;
            let counter = self.clone();
            let users = users.clone();
            let slots = replica.slots;
            // The count finishes even if the caller times out, so that the next request finds its result.
            let count = async move {
                let result = self
                    .threads
                    .run_blocking(move || {
                        let _permit = permit;
                        let started_at = counter.clock.monotonic();
                        let rules = CountRules {
                            hasher: counter.hasher,
                            schema: &schema,
                            roles: &roles,
                            layout,
                            products: &products,
                        };
                        let popularity = users.services.get::<ShardPopularity>();
                        let method = popularity.count(current, input, &rules, users.services.get(), slots)?;
                        let now = counter.clock.monotonic();
                        let elapsed = now.saturating_sub(started_at);
                        if reason == CountReason::Changed {
                            *budget_used_until = started_at.max(*budget_used_until) + elapsed * CPU_BUDGET_DIVISOR;
                        }
                        popularity.record_count_duration(method, now, elapsed, led_shard_count as u32);
                        Ok(())
                    })
                    .await;
                result.map_err(|_| node_stopping_error())?
            };
            deadline.run_with_timeout("counting popularity", count).await?;
        }
        Ok(popularity.changed_chunks(known_digests))
    }

    /// Returns a number that changes whenever a shard's log or its counts do, or `None` if it has to be counted again.
    pub(crate) fn revision(
        &self,
        collection: &LocalCollection,
        replica: &LocalReplica,
        users: &UserReplicaState,
    ) -> Option<u64> {
        let recorded_index = replica.group.applied_index();
        let state = collection.state();
        let products = collection.counted_products.lock().clone();
        let attribute = state.served_product_attribute(None);
        if products.attribute.as_deref() != attribute {
            return None;
        }
        if let Some(attribute) = attribute
            && collection.product_directories.get(attribute).ok()?.digest() != products.directory_digest
        {
            return None;
        }
        let input = CountInput {
            change_index: users.changes.last_change_index(),
            schema_hash: hash_counted_schema(&state.schema),
            roles_hash: hash_of(&collection.state().event_roles()),
            products_generation: products.generation,
            layout: BucketLayout::at(self.clock.now_ms()),
        };
        let pin_state = || self.pin_state(replica).ok().filter(|pinned| pinned.applied_index == recorded_index);
        if !users.services.get::<ShardPopularity>().confirm_current(input, self.clock.monotonic(), pin_state) {
            return None;
        }
        Some(hash_of(&(recorded_index, input)))
    }

    /// Returns the products to count by. New ones cost a full scan of every shard, so changes to single items are taken
    /// up only while half of the burst allowance is unused, which leaves the rest for counting new events.
    fn current_products(&self, collection: &LocalCollection, budget_used_until: &mut Duration) -> Arc<CountedProducts> {
        let state = collection.state();
        let attribute = state.served_product_attribute(None);
        let directory = attribute.and_then(|attribute| collection.product_directories.get(attribute).ok());
        let source = attribute.zip(directory.as_deref());

        let current = collection.counted_products.lock().clone();
        let started_at = self.clock.monotonic();
        let has_budget = *budget_used_until < started_at + CPU_BURST_ALLOWANCE / 2;
        let has_other_attribute = current.attribute.as_deref() != source.map(|(attribute, _)| attribute);
        let has_changed_items = source.is_some_and(|(_, directory)| directory.digest() != current.directory_digest);
        let should_replace = has_other_attribute || (has_changed_items && has_budget);
        if !should_replace {
            return current;
        }

        let next = Arc::new(block_in_place_if(true, || current.next(source)));
        let elapsed = self.clock.monotonic().saturating_sub(started_at);
        *budget_used_until = started_at.max(*budget_used_until) + elapsed * CPU_BUDGET_DIVISOR;
        *collection.counted_products.lock() = next.clone();
        next
    }

    fn pin_state(&self, replica: &LocalReplica) -> Result<CountBaseline> {
        let view = replica.store.view()?;
        let applied_index = applied_index(view.applied()?)?;
        let max_sequence = max_sequence(&view, replica.shard_id)?;
        Ok(CountBaseline { view: Box::new(view.pin()), applied_index, max_sequence, taken_at: self.clock.monotonic() })
    }

    /// Pins the replica's state, and waits until the changes that led to it have been recorded.
    async fn pin_current_state(
        &self,
        replica: &LocalReplica,
        popularity: &ShardPopularity,
        deadline: Deadline,
    ) -> Result<CountBaseline> {
        popularity.start_tracking_changes();
        let current = self.pin_state(replica)?;
        deadline
            .run_with_timeout("waiting for the log to be applied", replica.wait_until_applied(current.applied_index))
            .await?;
        Ok(current)
    }
}

fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn node_stopping_error() -> Error {
    Error::new(ErrorKind::Unavailable, "this node is stopping")
}
