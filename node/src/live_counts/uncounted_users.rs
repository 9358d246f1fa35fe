//! Measures and limits the sets of changed users that popularity and results keep for each shard until their next count.

use crate::live_counts::results::LiveResults;
use crate::replicas::local_replica::{LocalReplicas, ReplicaState};
use docent_serving::shard_popularity::ShardPopularity;

/// Returns the estimated bytes of each set on this node.
pub(crate) fn sizes(replicas: &LocalReplicas) -> Vec<u64> {
    let mut sizes = Vec::new();
    for replica in replicas.all() {
        if let ReplicaState::Users(users) = &replica.state {
            sizes.push(users.services.get::<ShardPopularity>().uncounted_bytes());
            sizes.push(users.services.get::<LiveResults>().uncounted_bytes());
        }
    }
    sizes
}

/// Empties each set that takes more than `max_bytes`, at the price of a full count of its shard.
pub(crate) fn forget_above(replicas: &LocalReplicas, max_bytes: u64) {
    for replica in replicas.all() {
        if let ReplicaState::Users(users) = &replica.state {
            users.services.get::<ShardPopularity>().forget_uncounted_above(max_bytes);
            users.services.get::<LiveResults>().forget_uncounted_above(max_bytes);
        }
    }
}
