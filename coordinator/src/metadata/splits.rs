//! The lifecycle of a shard split in the cluster metadata.
//!
//! The parent's log decides whether a split completes. The metadata creates the children's replicas, and learns the
//! decision from the parent's replicas.

use super::collections::check_room_for_shards;
use super::placement::{REPLICA_ID_SHIFT, order_replica_deletions};
use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput, CoordinatorState, conflict, not_found};
use docent_placement::initial::{SLOTS_PER_VIRTUAL_WORKER, VIRTUAL_WORKERS};
use docent_placement::split::halves;
use docent_types::collection::CollectionState;
use docent_types::metadata::{ClusterMetadata, JobState, ReplicaPlacement, ShardPlacement};
use docent_types::split::{ShardSplit, SplitId, SplitState, SplitTarget};
use docent_types::{Error, Keyspace, ReplicaId, ShardId, SlotRange};

impl CollectionEditor<'_> {
    /// Queues the splits of all shards of `target`, or of none.
    pub(super) fn queue_splits(&mut self, target: SplitTarget) -> ApplyResult {
        let (keyspace, parents) = match target {
            SplitTarget::Shard(shard) => (shard.keyspace, vec![(shard, splittable_halves(&self.collection, shard)?)]),
            SplitTarget::Keyspace(_) if self.collection.shards.is_empty() => {
                return Err(super::jobs::shards_not_placed(self.cluster));
            }
            SplitTarget::Keyspace(keyspace) => (keyspace, splittable_shards(&self.collection, keyspace)?),
        };
        check_room_for_shards(self.cluster, parents.len())?;
        let last_in_map = self.collection.shards_in_keyspace(keyspace).map(|shard| shard.id.index).max();
        let mut last_index = last_in_map.max(self.bookkeeping.last_shard_indexes.get(&keyspace).copied()).unwrap_or(0);
        if usize::from(u16::MAX - last_index) < 2 * parents.len() {
            return Err(conflict("cancelled splits have used up all shard ids; restore a backup into a new cluster"));
        }

        let mut statuses = Vec::new();
        for (parent, halves) in parents {
            let children = halves.map(|slots| {
                last_index += 1;
                let id = ShardId { collection: parent.collection, keyspace, index: last_index };
                ShardPlacement {
                    id,
                    slots,
                    replicas: Vec::new(),
                    membership_index: 0,
                    active_move: None,
                    serving_replicas: Vec::new(),
                }
            });
            let split = ShardSplit { children, state: SplitState::Queued };
            statuses.push(split.status(parent, None));
            self.collection_mut().shard_splits.insert(parent, split);
        }
        self.bookkeeping.last_shard_indexes.insert(keyspace, last_index);
        Ok(CommandEffect::Changed(CommandOutput::Splits(statuses)))
    }

    /// Places the children of a queued split on the parent's nodes. This is the only place that creates their initial
    /// replicas.
    pub(super) fn start_split(&mut self, index: u64, parent: ShardId) -> ApplyResult {
        if let Some(job) = self.collection.jobs.values().find(|job| job.state == JobState::Running) {
            return Err(conflict(format!("job {} is running; the split of shard {parent} has to wait", job.id)));
        }
        let is_queued = self.collection.shard_splits.get(&parent).is_some_and(|split| !split.has_started());
        let Some(placement) = self.collection.shards.get(&parent).filter(|_| is_queued).cloned() else {
            return Err(conflict(format!("shard {parent} has no queued split")));
        };

        let mut replica_ids = (index << REPLICA_ID_SHIFT..).map(ReplicaId);
        if let Some(split) = self.collection_mut().shard_splits.get_mut(&parent) {
            split.state = SplitState::Running;
            for child in &mut split.children {
                child.replicas = replicas_on_same_nodes(&placement.replicas, &mut replica_ids);
                child.serving_replicas = replicas_on_same_nodes(&placement.serving_replicas, &mut replica_ids);
            }
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Drops a queued split, or asks the parent to give up one that has started.
    pub(super) fn cancel_split(&mut self, parent: ShardId) -> ApplyResult {
        let Some(split) = self.collection.shard_splits.get(&parent) else {
            return Err(conflict(format!("shard {parent} is not being split; there is nothing to cancel")));
        };
        let has_started = split.has_started();
        let splits = &mut self.collection_mut().shard_splits;
        if !has_started {
            splits.remove(&parent);
        } else if let Some(split) = splits.get_mut(&parent) {
            split.state = SplitState::Cancelling;
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }
}

impl CoordinatorState {
    /// Replaces a parent that has retired with its children, and has its replicas deleted.
    pub(super) fn finish_split(&mut self, parent: ShardId, id: SplitId) -> CommandEffect {
        if !has_split(&self.metadata, parent, id) {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        let metadata = self.metadata_mut();
        if let Some(collection) = metadata.collections.get_mut(parent.collection)
            && let Some(placement) = collection.replace_with_children(parent)
        {
            order_replica_deletions(metadata, &placement);
        }
        CommandEffect::Changed(CommandOutput::Done)
    }

    /// Drops a split that its parent has given up, and has the children's replicas deleted.
    pub(super) fn abandon_split(&mut self, parent: ShardId, id: SplitId) -> CommandEffect {
        if !has_split(&self.metadata, parent, id) {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        let metadata = self.metadata_mut();
        let collection = metadata.collections.get_mut(parent.collection);
        let split = collection.and_then(|collection| collection.shard_splits.remove(&parent));
        for child in split.into_iter().flat_map(|split| split.children) {
            order_replica_deletions(metadata, &child);
        }
        CommandEffect::Changed(CommandOutput::Done)
    }
}

fn replicas_on_same_nodes(
    replicas: &[ReplicaPlacement],
    ids: impl Iterator<Item = ReplicaId>,
) -> Vec<ReplicaPlacement> {
    replicas.iter().zip(ids).map(|(replica, id)| ReplicaPlacement { id, node: replica.node }).collect()
}

/// Returns true if `id` is the unfinished split of `parent`.
pub(crate) fn has_split(metadata: &ClusterMetadata, parent: ShardId, id: SplitId) -> bool {
    metadata.shard_split(parent).is_some_and(|split| split.id() == id)
}

/// Returns the slots of a shard's future children, or the reason why it cannot be split.
fn splittable_halves(collection: &CollectionState, id: ShardId) -> Result<[SlotRange; 2], Error> {
    if collection.retired_shards.contains_key(&id) {
        let successors: Vec<String> = collection.successors(id).iter().map(ToString::to_string).collect();
        return Err(conflict(format!("shard {id} has been split already, into {}", successors.join(", "))));
    }
    let Some(shard) = collection.shards.get(&id) else {
        return Err(not_found(format!("there is no shard {id}; see `docent shards list`")));
    };
    if collection.shard_splits.contains_key(&id) {
        return Err(conflict(format!("shard {id} is being split already; see `docent shards list`")));
    }
    halves(shard.slots).ok_or_else(|| {
        conflict(format!("shard {id} cannot be split: it has {SLOTS_PER_VIRTUAL_WORKER} slots, which is the minimum"))
    })
}

/// Returns every shard of a keyspace that can be split, with the slots of its future children, in slot order.
fn splittable_shards(
    collection: &CollectionState,
    keyspace: Keyspace,
) -> Result<Vec<(ShardId, [SlotRange; 2])>, Error> {
    // Otherwise a command that is repeated by mistake would split the new shards again.
    if let Some(parent) = collection.shard_splits.keys().find(|parent| parent.keyspace == keyspace) {
        return Err(conflict(format!(
            "shard {parent} is being split already; wait until `docent shards list` shows no splits"
        )));
    }
    let mut parents: Vec<_> =
        collection.shards_in_keyspace(keyspace).filter_map(|shard| Some((shard.id, halves(shard.slots)?))).collect();
    if parents.is_empty() {
        return Err(conflict(format!("there are {VIRTUAL_WORKERS} shards of this kind, which is the maximum")));
    }
    parents.sort_by_key(|(_, halves)| *halves);
    Ok(parents)
}
