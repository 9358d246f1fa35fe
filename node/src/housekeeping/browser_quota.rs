//! The task that deletes the old events of users who approach the quota for browsers, and keeps their results.
//!
//! A state machine enforces the quota by itself, but it does not know the schema, so what it evicts stops counting in
//! the results. The leader therefore makes room earlier. Only a flood that outruns this task reaches the quota.

use crate::live_counts::results::ResultRules;
use crate::replicas::local_collection::LocalCollections;
use crate::replicas::local_replica::{LocalReplica, LocalReplicas, UserReplicaState};
use crate::replicas::long_reads::read_blocking_at_leader;
use crate::replicas::service_state::ServiceState;
use docent_runtime::{BlockingExecutor, Deadline};
use docent_shard::ApplyEffects;
use docent_types::command::{EventSelector, UserCommand, UserOutcome};
use docent_types::{Result, UserId, codec};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Timeout for reading one user's events and proposing their deletion.
const TRIM_TIMEOUT: Duration = Duration::from_secs(10);
/// The most users that wait on one replica. A user who is left out is reported again with further events.
const MAX_WAITING_USERS: usize = 1_000;

/// The users of one replica who approach their quota.
pub(crate) struct UsersNearQuota {
    user_ids: Mutex<BTreeSet<UserId>>,
    /// Wakes the node's [`BrowserEventTrimmer`].
    signal: Arc<Notify>,
}

impl UsersNearQuota {
    pub(crate) fn new(signal: Arc<Notify>) -> UsersNearQuota {
        UsersNearQuota { user_ids: Mutex::default(), signal }
    }
}

impl ServiceState for UsersNearQuota {
    fn on_events_added(&self, _log_index: u64, effects: &ApplyEffects) {
        if effects.users_near_quota.is_empty() {
            return;
        }
        let mut user_ids = self.user_ids.lock();
        let free_count = MAX_WAITING_USERS - user_ids.len();
        user_ids.extend(effects.users_near_quota.iter().take(free_count).cloned());
        self.signal.notify_one();
    }
}

/// The task that makes room in the quotas of the user shards that this node leads.
pub(crate) struct BrowserEventTrimmer {
    pub(crate) signal: Arc<Notify>,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) collections: Arc<LocalCollections>,
    pub(crate) threads: BlockingExecutor,
}

impl BrowserEventTrimmer {
    /// Runs for the life of the node.
    pub(crate) async fn run(self) -> Result<()> {
        loop {
            self.signal.notified().await;
            for replica in self.replicas.owning_slots() {
                let Ok((replica, users)) = self.replicas.user_replica(replica.shard_id) else { continue };
                let user_ids = std::mem::take(&mut *users.services.get::<UsersNearQuota>().user_ids.lock());
                if !replica.group.is_leader() {
                    continue;
                }
                for user_id in user_ids {
                    // The user is reported again before they reach the quota, so a failure needs no retry here.
                    if let Err(error) = self.trim(&replica, &users, user_id).await {
                        tracing::debug!(shard = %replica.shard_id, %error, "could not make room in a user's quota");
                    }
                }
            }
        }
    }

    async fn trim(&self, replica: &LocalReplica, users: &UserReplicaState, user_id: UserId) -> Result<()> {
        let deadline = Deadline::after(TRIM_TIMEOUT);
        let shard = users.machine;
        let scanned_user = user_id.clone();
        let scan = read_blocking_at_leader(replica, self.threads, deadline, move |view| {
            shard.browser_events_to_trim(view, &scanned_user)
        });
        let event_ids = scan.await?;
        if event_ids.is_empty() {
            return Ok(());
        }

        let deletion = UserCommand::DeleteEvents { user_id, events: EventSelector::Ids(event_ids), reason: None };
        let collection = self.collections.get(replica.shard_id.collection)?;
        let rules = ResultRules::current(&collection, users);
        let command = rules.keep_results(replica, deletion, self.threads, deadline).await?;
        let (_, outcome) = replica.propose(codec::encode(&command), deadline).await?;
        if let UserOutcome::Deleted(count) = codec::decode("a write's outcome", &outcome)? {
            metrics::counter!("docent_events_evicted_total").increment(count);
        }
        Ok(())
    }
}
