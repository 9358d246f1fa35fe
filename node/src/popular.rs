//! Keeps the popularity of the item shards that are here up to date: asks the leader of each user shard what its users said that is not known here yet.

use crate::shards::{Hosted, ItemsRole, Role, Shards};
use docent_gateway::Gateway;
use docent_runtime::{Clock, Deadline, Supervisor};
use docent_types::catalog::Catalog;
use docent_types::command::ItemCommand;
use docent_types::{Keyspace, Result, ShardId, TenantId, codec};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Timeout for a user shard's answer. A count that takes longer is picked up in the next round.
const WITHIN: Duration = Duration::from_secs(2);
/// Time between rounds while a replica here knows nothing yet: until then others answer for it.
const AT_FIRST: Duration = Duration::from_millis(100);
/// Records made in one round for items that have events and no record.
const STUBS_MAX: usize = 10_000;

type Items = (Arc<Hosted>, Arc<ItemsRole>);

/// The task that refreshes popularity.
pub(crate) struct Popular {
    /// This node's replicas.
    pub(crate) shards: Arc<Shards>,
    /// Finds the leaders of user shards.
    pub(crate) gateway: Gateway,
    /// Lists the user shards.
    pub(crate) catalog: watch::Receiver<Arc<Catalog>>,
    /// Says what time it is: old likes count less, and items may have a time of their own.
    pub(crate) clock: Arc<dyn Clock>,
    /// Time between rounds.
    pub(crate) every: Duration,
}

impl Popular {
    /// Goes round until the node ends.
    pub(crate) async fn follow(self, supervisor: Supervisor) -> Result<()> {
        while !supervisor.is_cancelled() {
            let items: Vec<Items> = self.shards.all().into_iter().filter_map(item_shard).collect();
            if !items.is_empty() {
                let now_ms = self.clock.now_ms();
                items.iter().for_each(|(_, role)| role.serving.turn(now_ms));
                let from: Vec<ShardId> =
                    self.catalog.borrow().shards_of(Keyspace::Users).map(|shard| shard.id).collect();
                let is_heard = join_all(from.into_iter().map(|shard| self.hear(shard, &items))).await;
                items.iter().for_each(|(_, role)| role.serving.note_round(!is_heard.contains(&false)));
                join_all(items.iter().map(make_stubs)).await;
            }
            tokio::select! {
                () = tokio::time::sleep(self.every) => {} // the interval
                () = self.uncounted() => {}
                () = supervisor.cancelled() => {}
            }
        }
        Ok(())
    }

    /// Waits until a replica here has no counts. One that was opened during a round or since must not wait an interval: in a new cluster nobody can answer for it.
    async fn uncounted(&self) {
        loop {
            tokio::time::sleep(AT_FIRST).await; // between looks at the replicas
            if self.shards.all().into_iter().filter_map(item_shard).any(|(_, role)| !role.serving.is_counted()) {
                return;
            }
        }
    }

    /// Hears what a user shard's users said; whether all of it was heard.
    async fn hear(&self, from: ShardId, items: &[Items]) -> bool {
        let deadline = Deadline::after(WITHIN);
        loop {
            let known = items.iter().flat_map(|(_, role)| role.serving.heard(from)).collect();
            let told = match self.gateway.tallies(from, known, deadline).await {
                Ok(parts) if parts.is_empty() => return true,
                Ok(parts) => parts.into_iter().try_for_each(|part| {
                    let whose = items.iter().find(|(_, role)| role.serving.has_worker(part.worker));
                    whose.map_or(Ok(()), |(_, role)| role.serving.hear(from, part))
                }),
                Err(error) => Err(error),
            };
            if let Err(error) = told {
                tracing::debug!(shard = %from, %error, "what its users like is not known; asking again");
                return false;
            }
        }
    }
}

fn item_shard(hosted: Arc<Hosted>) -> Option<Items> {
    let Role::Items(role) = &hosted.role else { return None };
    let role = role.clone();
    Some((hosted, role))
}

/// Makes records for items that have events and none: the gateway that took the first event may have died before it did.
async fn make_stubs((hosted, role): &Items) {
    let item_ids = role.serving.strangers(STUBS_MAX);
    if item_ids.is_empty() || !hosted.group.status().is_leader() {
        return;
    }
    let command = ItemCommand::Ensure { tenant: TenantId::default(), item_ids };
    if let Err(error) = hosted.propose(codec::encode(&command), Deadline::after(WITHIN)).await {
        tracing::debug!(shard = %hosted.id, %error, "items that have events still have no record; trying again");
    }
}
