//! A cache of each shard's leader, filled from responses and hints and invalidated on failures.

use docent_types::{CollectionId, NodeId, ShardId};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use tokio::sync::watch;

/// The presumed leader of each shard. Any entry may be stale.
#[derive(Debug)]
pub struct LeaderCache {
    entries: Mutex<BTreeMap<ShardId, LeaderCacheEntry>>,
    /// Wakes waiting searches when the leader of any shard is discovered.
    confirmed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct LeaderCacheEntry {
    leader: Option<NodeId>,
    /// The last leader that was confirmed rather than merely hinted at.
    confirmed: Option<NodeId>,
    /// The number of times that a leader was discovered. Waiting searches watch it for changes.
    discovery_count: u64,
    /// Whether a search holds the [`LeaderLookupPermit`] for this shard.
    is_lookup_in_progress: bool,
}

impl Default for LeaderCache {
    fn default() -> Self {
        LeaderCache { entries: Mutex::default(), confirmed: watch::channel(()).0 }
    }
}

/// The exclusive right to poll a shard's replicas for its leader, which keeps many waiting requests from flooding them
/// during an election.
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
    /// Returns the presumed leader.
    pub fn get(&self, shard: ShardId) -> Option<NodeId> {
        self.lock().get(&shard).and_then(|entry| entry.leader)
    }

    /// Returns the last leader that was confirmed, even if a call to it has failed since.
    pub(crate) fn last_confirmed(&self, shard: ShardId) -> Option<NodeId> {
        self.lock().get(&shard)?.confirmed
    }

    /// Records a leader that another replica has named.
    pub(crate) fn record_hint(&self, shard: ShardId, leader: NodeId) {
        self.lock().entry(shard).or_default().leader = Some(leader);
    }

    /// Records a leader that has responded or that a local replica follows, and wakes the waiting searches if it is
    /// new.
    ///
    /// `was_searched_for` also wakes them if the leader is unchanged, because it was unreachable in between.
    pub(crate) fn confirm(&self, shard: ShardId, leader: NodeId, was_searched_for: bool) {
        let mut entries = self.lock();
        let entry = entries.entry(shard).or_default();
        let is_discovery = was_searched_for || entry.confirmed != Some(leader);
        entry.leader = Some(leader);
        entry.confirmed = Some(leader);
        entry.discovery_count += u64::from(is_discovery);
        drop(entries);

        if is_discovery {
            self.confirmed.send_replace(());
        }
    }

    /// Returns the number of times that a leader of `shard` was discovered.
    pub(crate) fn leader_discovery_count(&self, shard: ShardId) -> u64 {
        self.lock().get(&shard).map_or(0, |entry| entry.discovery_count)
    }

    /// Waits until the shard's discovery count exceeds `previous_count`.
    pub(crate) async fn wait_for_discovery(&self, shard: ShardId, previous_count: u64) {
        let mut confirmed = self.confirmed.subscribe();
        while self.leader_discovery_count(shard) <= previous_count && confirmed.changed().await.is_ok() {}
    }

    /// Returns the permit to search for the leader of `shard`, unless another search holds it.
    pub(crate) fn try_acquire_lookup_permit(&self, shard: ShardId) -> Option<LeaderLookupPermit<'_>> {
        let mut entries = self.lock();
        let entry = entries.entry(shard).or_default();
        if entry.is_lookup_in_progress {
            return None;
        }
        entry.is_lookup_in_progress = true;
        Some(LeaderLookupPermit { leaders: self, shard })
    }

    /// Removes `node` as the shard's leader. A different leader that was recorded meanwhile is retained.
    pub(crate) fn invalidate(&self, shard: ShardId, node: NodeId) {
        if let Some(entry) = self.lock().get_mut(&shard) {
            entry.leader = entry.leader.filter(|leader| *leader != node);
        }
    }

    /// Forgets the shards of the collections that no longer exist.
    pub(crate) fn retain_collections(&self, exists: impl Fn(CollectionId) -> bool) {
        self.lock().retain(|shard, _| exists(shard.collection));
    }

    /// Returns all presumed leaders.
    pub fn all(&self) -> BTreeMap<ShardId, NodeId> {
        self.lock().iter().filter_map(|(shard, entry)| Some((*shard, entry.leader?))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ShardId, LeaderCacheEntry>> {
        self.entries.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::Keyspace;

    #[test]
    fn invalidating_a_deposed_leader_retains_its_successor() {
        let shard = ShardId::in_default_collection(Keyspace::Users, 0);
        let leaders = LeaderCache::default();
        leaders.record_hint(shard, NodeId(1));
        leaders.record_hint(shard, NodeId(2));
        leaders.invalidate(shard, NodeId(1));
        assert_eq!(leaders.get(shard), Some(NodeId(2)));
        leaders.invalidate(shard, NodeId(2));
        assert_eq!(leaders.get(shard), None);
    }

    #[tokio::test]
    async fn a_waiting_search_is_woken_by_a_confirmed_leader_but_not_by_a_hint() {
        let shard = ShardId::in_default_collection(Keyspace::Users, 0);
        let leaders = LeaderCache::default();
        leaders.confirm(shard, NodeId(1), false);
        let seen = leaders.leader_discovery_count(shard);
        leaders.record_hint(shard, NodeId(2));
        leaders.confirm(shard, NodeId(1), false);
        assert_eq!(
            leaders.leader_discovery_count(shard),
            seen,
            "confirming the known leader should not count as a discovery"
        );
        let ((), ()) =
            tokio::join!(leaders.wait_for_discovery(shard, seen), async { leaders.confirm(shard, NodeId(2), false) });
        let seen = leaders.leader_discovery_count(shard);
        let ((), ()) =
            tokio::join!(leaders.wait_for_discovery(shard, seen), async { leaders.confirm(shard, NodeId(2), true) });
    }

    #[test]
    fn only_one_search_holds_the_lookup_permit_of_a_shard() {
        let shard = ShardId::in_default_collection(Keyspace::Users, 0);
        let leaders = LeaderCache::default();
        let permit = leaders.try_acquire_lookup_permit(shard);
        assert!(permit.is_some() && leaders.try_acquire_lookup_permit(shard).is_none());
        drop(permit);
        assert!(leaders.try_acquire_lookup_permit(shard).is_some());
    }
}
