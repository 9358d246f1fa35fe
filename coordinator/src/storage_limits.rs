//! Decides from the sizes in heartbeats whether a collection has reached its limit on stored bytes.
//!
//! Only that verdict enters the metadata, where gateways read it. The sizes themselves change too often.

use crate::liveness::LivenessTracker;
use crate::metadata::CoordinatorCommand;
use docent_types::collection::{CollectionState, ReachedStorageLimit, StorageShare};
use docent_types::health::{HealthProblem, HealthProblemKind};

/// Returns the command that marks the collection as full, or as no longer full, if one is due.
pub(crate) fn due_command(collection: &CollectionState, liveness: &LivenessTracker) -> Option<CoordinatorCommand> {
    let mut reached = None;
    if let Some(limit) = collection.limits.stored_bytes {
        let sizes: Vec<_> = collection.shards.keys().filter_map(|shard| liveness.stored_bytes(*shard)).collect();
        let total_bytes = sizes.iter().map(|size| size.total).fold(0, u64::saturating_add);
        let browser_bytes = sizes.iter().map(|size| size.of_browsers).fold(0, u64::saturating_add);
        let is_reached_by_backend = total_bytes.saturating_sub(browser_bytes) >= limit;
        reached = (total_bytes >= limit).then_some(ReachedStorageLimit { limit, is_reached_by_backend });
        if !is_reached_by_backend && collection.reached_stored_bytes.is_some() && sizes.len() < collection.shards.len()
        {
            // After an election or a split, a full collection stays full until all its shards have reported.
            return None;
        }
    }
    let command = CoordinatorCommand::SetReachedStoredBytes { id: collection.id, reached };
    (reached != collection.reached_stored_bytes).then_some(command)
}

pub(crate) fn full_collection_problem(collection: &CollectionState) -> Option<HealthProblem> {
    let message = collection.ensure_not_full(StorageShare::Browsers).err()?.message;
    Some(HealthProblem { kind: HealthProblemKind::AtLimit, shard: None, member: None, message, collection: None })
}
