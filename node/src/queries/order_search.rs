//! Keeps the index of a user shard's orders in memory, from the first search on (decision 0175).

use crate::internal_error;
use crate::replicas::local_replica::LocalReplica;
use crate::replicas::long_reads::leader_view;
use crate::replicas::service_state::ServiceState;
use docent_runtime::{BlockingExecutor, Deadline};
use docent_shard::users::order_owners::OrderIndex;
use docent_shard::{UserShard, WriteBatch};
use docent_types::order_owner::{OrderKey, OrderMatch};
use docent_types::{Error, ErrorKind, Result, SlotRange};
use parking_lot::Mutex;
use std::sync::Arc;

/// The number of slots that are scanned between two checks of the deadline.
const SLOTS_PER_STEP: u16 = 32;

/// A replica's index of orders. It is `None` until the replica is searched as the leader.
#[derive(Default)]
pub(crate) struct OrderSearch(Mutex<Option<Arc<SharedOrderIndex>>>);

#[derive(Default)]
struct SharedOrderIndex {
    index: Mutex<OrderIndex>,
    /// The end of the slots that have been scanned. A search that times out leaves the rest to the next one.
    scanned_until: Arc<tokio::sync::Mutex<u16>>,
}

impl ServiceState for OrderSearch {
    fn before_commit(&self, machine: &UserShard, writes: &WriteBatch) -> Result<()> {
        let Some(shared) = self.0.lock().clone() else { return Ok(()) };
        let mut index = shared.index.lock();
        index.add_writes(machine, writes)?;
        if index.needs_rebuild() {
            *self.0.lock() = None;
        }
        Ok(())
    }

    fn on_state_replaced(&self, _log_index: u64) {
        *self.0.lock() = None;
    }
}

impl OrderSearch {
    /// Returns the matches among all acknowledged writes.
    ///
    /// # Errors
    /// `NotLeader`, or `Unavailable` if the index is not complete by the deadline.
    pub(crate) async fn search(
        &self,
        replica: &LocalReplica,
        machine: UserShard,
        keys: Vec<OrderKey>,
        threads: BlockingExecutor,
        deadline: Deadline,
    ) -> Result<Vec<OrderMatch>> {
        // The index must observe writes from before the read barrier on, so that the view has all that it has missed.
        // A follower fails at its first barrier, and so creates no index.
        let (shared, view) = loop {
            let before_barrier = self.0.lock().clone();
            let view = leader_view(replica, deadline).await?;
            let shared = self.0.lock().get_or_insert_default().clone();
            if before_barrier.is_some_and(|earlier| Arc::ptr_eq(&earlier, &shared)) {
                break (shared, view);
            }
        };
        loop {
            let mut scanned_until = shared.scanned_until.clone().lock_owned().await;
            let first = replica.slots.first.max(*scanned_until);
            if first == replica.slots.end {
                break;
            }
            if deadline.has_passed() {
                let message = format!("shard {} is still indexing its orders; try again", replica.shard_id);
                return Err(Error::new(ErrorKind::Unavailable, message));
            }
            let slots = SlotRange { first, end: replica.slots.end.min(first + SLOTS_PER_STEP) };
            let shared = shared.clone();
            let view = view.clone();
            let scan = move || -> Result<()> {
                let locations = machine.scan_orders(&*view, slots)?;
                shared.index.lock().add_scanned(locations);
                *scanned_until = slots.end;
                Ok(())
            };
            threads.run_blocking(scan).await.map_err(internal_error)??;
        }
        threads.run_blocking(move || shared.index.lock().search(&keys)).await.map_err(internal_error)
    }
}
