//! A cache of each shard's leader, filled from answers and hints and invalidated on failures.

use docent_types::{NodeId, ShardId};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

/// A cache of leaders. Always a guess: the group itself is the truth.
#[derive(Debug)]
pub(crate) struct LeaderCache {
    entries: Mutex<BTreeMap<ShardId, LeaderCacheEntry>>,
    /// Wakes searches when a leader has answered, or a local replica has heard of one.
    confirmed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct LeaderCacheEntry {
    leader: Option<NodeId>,
    /// The last confirmed leader. `news` counts the times a leader was discovered.
    confirmed: Option<NodeId>,
    discovery_count: u64,
    /// Whether a search asks around for it; the others wait for what that one finds.
    is_lookup_in_progress: bool,
}

impl Default for LeaderCache {
    fn default() -> Self {
        LeaderCache { entries: Mutex::default(), confirmed: watch::channel(()).0 }
    }
}

/// The right to ask around for a shard's leader.
#[derive(Debug)]
pub(crate) struct LeaderLookupPermit<'a> {
    leaders: &'a LeaderCache,
    shard: ShardId,
}

impl Drop for LeaderLookupPermit<'_> {
    fn drop(&mut self) {
        self.leaders.lock().entry(self.shard).or_default().is_lookup_in_progress = false;
    }
}

impl LeaderCache {
    /// The presumed leader.
    pub(crate) fn get(&self, shard: ShardId) -> Option<NodeId> {
        self.lock().get(&shard).and_then(|known| known.leader)
    }

    /// Notes a leader by hearsay.
    pub(crate) fn record_hint(&self, shard: ShardId, leader: NodeId) {
        self.lock().entry(shard).or_default().leader = Some(leader);
    }

    /// Notes a leader for certain: it answered after a search (`is_found`), or a local replica follows it.
    pub(crate) fn confirm(&self, shard: ShardId, leader: NodeId, is_found: bool) {
        let is_news = {
            let mut known = self.lock();
            let known = known.entry(shard).or_default();
            let is_news = is_found || known.confirmed != Some(leader);
            (known.leader, known.confirmed) = (Some(leader), Some(leader));
            known.discovery_count += u64::from(is_news);
            is_news
        };
        if is_news {
            self.confirmed.send_replace(());
        }
    }

    /// Number of times a leader of `shard` was discovered.
    pub(crate) fn leader_discovery_count(&self, shard: ShardId) -> u64 {
        self.lock().get(&shard).map_or(0, |known| known.discovery_count)
    }

    /// Ends when there are more news than `seen`.
    pub(crate) async fn wait_for_discovery(&self, shard: ShardId, seen: u64) {
        let mut confirmed = self.confirmed.subscribe();
        while self.leader_discovery_count(shard) <= seen && confirmed.changed().await.is_ok() {}
    }

    /// The right to ask around for the leader of `shard`, if nobody has it.
    pub(crate) fn try_acquire_lookup_permit(&self, shard: ShardId) -> Option<LeaderLookupPermit<'_>> {
        let was_scouted = std::mem::replace(&mut self.lock().entry(shard).or_default().is_lookup_in_progress, true);
        // Made only where it is given: dropped, it says that nobody asks around any more.
        (!was_scouted).then(|| LeaderLookupPermit { leaders: self, shard })
    }

    /// Forgets `node` as the leader; another that was learnt meanwhile stays.
    pub(crate) fn invalidate(&self, shard: ShardId, node: NodeId) {
        if let Some(known) = self.lock().get_mut(&shard) {
            known.leader = known.leader.filter(|leader| *leader != node);
        }
    }

    /// All that is known.
    pub(crate) fn all(&self) -> BTreeMap<ShardId, NodeId> {
        self.lock().iter().filter_map(|(shard, known)| Some((*shard, known.leader?))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ShardId, LeaderCacheEntry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::Keyspace;

    #[test]
    fn forgetting_a_deposed_leader_keeps_its_successor() {
        let shard = ShardId { keyspace: Keyspace::Users, index: 0 };
        let leaders = LeaderCache::default();
        leaders.record_hint(shard, NodeId(1));
        leaders.record_hint(shard, NodeId(2));
        leaders.invalidate(shard, NodeId(1));
        assert_eq!(leaders.get(shard), Some(NodeId(2)));
        leaders.invalidate(shard, NodeId(2));
        assert_eq!(leaders.get(shard), None);
    }

    #[tokio::test]
    async fn a_search_wakes_when_a_leader_is_certain_and_not_by_hearsay() {
        let shard = ShardId { keyspace: Keyspace::Users, index: 0 };
        let leaders = LeaderCache::default();
        leaders.confirm(shard, NodeId(1), false);
        let seen = leaders.leader_discovery_count(shard);
        leaders.record_hint(shard, NodeId(2));
        leaders.confirm(shard, NodeId(1), false);
        assert_eq!(leaders.leader_discovery_count(shard), seen, "what was known is no news");
        let ((), ()) =
            tokio::join!(leaders.wait_for_discovery(shard, seen), async { leaders.confirm(shard, NodeId(2), false) });
        let seen = leaders.leader_discovery_count(shard);
        let ((), ()) =
            tokio::join!(leaders.wait_for_discovery(shard, seen), async { leaders.confirm(shard, NodeId(2), true) });
    }

    #[test]
    fn one_search_a_shard_asks_around() {
        let shard = ShardId { keyspace: Keyspace::Users, index: 0 };
        let leaders = LeaderCache::default();
        let scout = leaders.try_acquire_lookup_permit(shard);
        assert!(scout.is_some() && leaders.try_acquire_lookup_permit(shard).is_none());
        drop(scout);
        assert!(leaders.try_acquire_lookup_permit(shard).is_some());
    }
}
