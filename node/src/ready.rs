//! Readiness: every replica that the catalog places here is open, has caught up, and can serve the live model.
//!
//! A rolling restart stops the next node as soon as this one is ready: a group of three would be without a quorum if its replica here
//! were still behind. Later a node is not ready while one of its shards has had no leader for as long as its replica refuses to answer:
//! that shard takes no writes.

use crate::membership::Staged;
use crate::shards::{Role, Shards};
use docent_gateway::Gateway;
use docent_types::catalog::Catalog;
use docent_types::{NodeId, Result, ShardId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Between two looks, until the node is ready for the first time, and after.
const LOOKS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(500)];

/// Looks at one node.
pub(crate) struct Readiness {
    pub(crate) node: NodeId,
    pub(crate) catalog: watch::Receiver<Arc<Catalog>>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) staged: Staged,
    pub(crate) gateway: Gateway,
    /// A replica is caught up if it had everything of its leader so lately.
    pub(crate) behind_ms_max: u64,
    /// After that a replica without a leader refuses to answer.
    pub(crate) refuse_after_ms: u64,
}

impl Readiness {
    /// Tells the gateway what is lacking, for the life of the node.
    pub(crate) async fn run(self) -> Result<()> {
        let (mut was_ready, mut is_ready) = (false, false);
        loop {
            let catalog = self.catalog.borrow().clone();
            let lack = if was_ready { self.leaderless() } else { self.lack(&catalog) };
            match (&lack, is_ready) {
                (None, false) => tracing::info!("everything placed on this node is caught up"),
                (Some(lack), true) => tracing::info!(lack, "this node is not ready any more"),
                _ => {}
            }
            is_ready = lack.is_none();
            was_ready |= is_ready;
            self.gateway.note_lack(lack);
            tokio::time::sleep(LOOKS[usize::from(was_ready)]).await; // until the next look
        }
    }

    /// A shard of this node that takes no writes, or whose replica here is cut off from those that do.
    fn leaderless(&self) -> Option<String> {
        self.shards.all().into_iter().find_map(|hosted| {
            let ms = hosted.group.millis_since_leader_contact().filter(|ms| *ms > self.refuse_after_ms)?;
            let shard = hosted.id;
            Some(format!(
                "shard {shard} has had no leader here for {} s: through this node it takes no writes",
                ms / 1_000
            ))
        })
    }

    fn lack(&self, catalog: &Catalog) -> Option<String> {
        let placed: Vec<ShardId> =
            catalog.shards.values().filter(|shard| shard.is_on(self.node)).map(|shard| shard.id).collect();
        placed.iter().find_map(|shard| self.lack_of(*shard)).or_else(|| self.lack_of_model(catalog, &placed))
    }

    fn lack_of(&self, shard: ShardId) -> Option<String> {
        let Ok(hosted) = self.shards.get(shard) else {
            return Some(match self.shards.lost(shard) {
                Some(replica) => format!("replica {replica} of shard {shard} is lost and is being made anew"),
                None => format!("the replica of shard {shard} is not open yet"),
            });
        };
        match hosted.group.millis_since_leader_contact() {
            Some(ms) if ms <= self.behind_ms_max => match &hosted.role {
                Role::Items(items) if !items.serving.is_counted() => {
                    Some(format!("what is popular in shard {shard} is still being counted"))
                }
                _ => None,
            },
            _ => Some(format!("the replica of shard {shard} has not caught up with its leader yet")),
        }
    }

    /// A version that this node has refused will never be here; the coordinator knows.
    fn lack_of_model(&self, catalog: &Catalog, placed: &[ShardId]) -> Option<String> {
        let staged = self.staged.borrow();
        catalog.serving().filter(|version| !staged.refused.contains_key(version)).find_map(|version| {
            let ready = staged.ready.get(&version);
            let lacking = placed.iter().find(|shard| ready.is_none_or(|ready| !ready.contains(shard)));
            lacking.map(|shard| format!("shard {shard} cannot answer with model version {version} yet"))
        })
    }
}
