//! Draining and removing nodes, moving voters, and placing serving replicas.
//!
//! Each shard's Raft membership is authoritative. The metadata records what it should become, and learns from the
//! shard's leader what it is.

use super::collections::edit_affected_collections;
use super::{ApplyResult, CommandEffect, CommandOutput, CoordinatorState, conflict, not_bootstrapped, not_found};
use docent_types::collection::CollectionState;
use docent_types::metadata::{ClusterMember, ClusterMetadata, ReplicaPlacement, ShardPlacement};
use docent_types::placement::{MoveCause, NodeState, PendingDeletion, ReplicaMove, ServingPlan};
use docent_types::{CollectionId, Error, Keyspace, NodeId, ReplicaId, ShardId};

pub(super) use docent_types::metadata::REPLICA_ID_SHIFT;

impl CoordinatorState {
    /// Changes a node's state. The safety checks are here, because the state may have changed since the command was
    /// proposed.
    pub(super) fn set_node_state(&mut self, id: NodeId, state: NodeState) -> ApplyResult {
        let node = find_node(&self.metadata, id)?;
        match (node.state, state) {
            (current, requested) if current == requested => return Ok(CommandEffect::Unchanged(CommandOutput::Done)),
            (NodeState::Removed, _) => {
                return Err(conflict(format!(
                    "node {id} is being removed; to rejoin, start it with an empty data directory and a new token"
                )));
            }
            (_, NodeState::Draining) => check_drainable(&self.metadata, id)?,
            (_, NodeState::Removed) => check_removable(&self.metadata, node)?,
            (_, NodeState::Active) => {}
        }
        if let Some(node) = self.metadata_mut().nodes.get_mut(&id) {
            node.state = state;
        }
        if state == NodeState::Removed {
            self.metadata_mut().admission.removed_nodes.insert(id);
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn begin_move(
        &mut self,
        index: u64,
        id: ShardId,
        old: Option<ReplicaId>,
        to: NodeId,
        cause: MoveCause,
    ) -> ApplyResult {
        let target = find_node(&self.metadata, to)?;
        let shard = find_shard(&self.metadata, id)?;
        if let Some(replica_move) = shard.active_move {
            return Err(conflict(format!(
                "a replica of shard {id} is already being moved to node {}; wait for the move or cancel it",
                replica_move.new.node
            )));
        }
        if cause != MoveCause::Repair && self.metadata.shard_split(id).is_some() {
            return Err(conflict(format!("shard {id} is being split; wait for the split or cancel it")));
        }
        let moved = match old {
            Some(old) => Some(shard.replicas.iter().find(|replica| replica.id == old).ok_or_else(|| {
                conflict(format!("shard {id} has no replica {old}; it may have been moved; see `docent shards list`"))
            })?),
            None => None,
        };
        // A repair may recreate a lost replica on the same node.
        if shard.replicas.iter().any(|replica| Some(replica.id) != old && replica.node == to) {
            return Err(conflict(format!("node {to} has a replica of shard {id} already")));
        }
        if moved.is_some_and(|moved| moved.node == to && cause != MoveCause::Repair) {
            return Err(conflict(format!("the replica of shard {id} is on node {to} already")));
        }
        if target.state != NodeState::Active || !target.is_alive {
            let state = if target.is_alive { target.state.name() } else { "dead" };
            return Err(conflict(format!("node {to} is {state} and takes no replicas")));
        }
        let empty_replica = ReplicaPlacement { id: ReplicaId(index << REPLICA_ID_SHIFT), node: to };
        let new = shard.serving_replica_on(to).unwrap_or(empty_replica);
        let replica_move = ReplicaMove { new, old, cause, is_cancelled: false };
        set_active_move(self.metadata_mut(), id, Some(replica_move));
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Cancels a shard's move. The group's leader will report any part that has already happened.
    pub(super) fn cancel_move(&mut self, id: ShardId) -> ApplyResult {
        let Some(replica_move) = find_shard(&self.metadata, id)?.active_move else {
            return Err(conflict(format!(
                "shard {id} has no replica move or split in progress; there is nothing to cancel"
            )));
        };
        if replica_move.is_cancelled {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        abort_move(self.metadata_mut(), id, replica_move);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Adopts the membership in a group's log, which overrides any plan. Committed memberships are ordered by index, so
    /// stale reports are ignored.
    pub(super) fn observe_membership(
        &mut self,
        id: ShardId,
        index: u64,
        replicas: Vec<ReplicaPlacement>,
    ) -> ApplyResult {
        let shard = find_shard(&self.metadata, id)?;
        if index <= shard.membership_index || replicas.is_empty() {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        let is_voter = |id: ReplicaId| replicas.iter().any(|replica| replica.id == id);
        let mut removed: Vec<ReplicaPlacement> =
            shard.replicas.iter().copied().filter(|replica| !is_voter(replica.id)).collect();
        let mut serving_replicas = shard.serving_replicas.clone();
        serving_replicas.retain(|replica| !is_voter(replica.id));
        // After a recovery from one replica, the others may have applied entries that the new log lacks.
        let may_be_recovered = replicas.len() == 1 && !removed.is_empty();
        if may_be_recovered {
            removed.append(&mut serving_replicas);
        }
        // A cancelled move also ends once its replica is a voter, even beside the one that it was meant to replace.
        // It would otherwise wait forever for a deletion that is revoked below.
        let has_ended = |replica_move: &ReplicaMove| {
            let is_old_replica_gone = replica_move.old.is_none_or(|old| !is_voter(old));
            is_voter(replica_move.new.id) && (is_old_replica_gone || replica_move.is_cancelled)
        };
        let replica_move = shard.active_move.filter(|replica_move| !has_ended(replica_move));

        // A leader that missed a cancellation may have promoted that move's replica after all. A move that has started
        // since then would add one replica too many.
        let superseded_move = replica_move.filter(|replica_move| {
            replicas.iter().any(|replica| !shard.has_replica(replica.id) && replica.id != replica_move.new.id)
        });
        let placement = ShardPlacement {
            active_move: replica_move,
            replicas: merge_replica_order(&shard.replicas, &replicas),
            membership_index: index,
            serving_replicas,
            ..shard.clone()
        };
        let metadata = self.metadata_mut();
        for replica in &placement.replicas {
            metadata.pending_deletions.remove(&replica.id);
        }
        for replica in removed {
            let deletion = PendingDeletion { shard: id, node: replica.node, may_vote: false };
            metadata.pending_deletions.insert(replica.id, deletion);
        }
        if let Some(collection) = metadata.collections.get_mut(id.collection) {
            for model in collection.models.values_mut() {
                model.staged.retain(|(shard, node)| *shard != id || placement.is_on_node(*node));
            }
            collection.shards.insert(id, placement);
        }
        if let Some(replica_move) = superseded_move {
            abort_move(metadata, id, replica_move);
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Creates and deletes serving replicas as a plan says. What the state has ruled out since it was made is skipped.
    pub(super) fn set_serving_plan(&mut self, index: u64, id: CollectionId, plan: ServingPlan) -> ApplyResult {
        let ClusterMetadata { collections, nodes, pending_deletions, .. } = self.metadata_mut();
        let collection = collections.get_mut(id).ok_or_else(|| not_found(format!("there is no collection {id}")))?;
        let mut replica_ids = (index << REPLICA_ID_SHIFT..(index + 1) << REPLICA_ID_SHIFT).map(ReplicaId);
        for shard in collection.shards.values_mut().filter(|shard| shard.id.keyspace == Keyspace::Items) {
            let is_planned = |node: NodeId| plan.replicas.contains(&(shard.id, node));
            for replica in shard.serving_replicas.extract_if(.., |replica| !is_planned(replica.node)) {
                let deletion = PendingDeletion { shard: shard.id, node: replica.node, may_vote: false };
                pending_deletions.insert(replica.id, deletion);
                for model in collection.models.values_mut() {
                    model.staged.remove(&(shard.id, replica.node));
                }
            }
            // A take-down in a child waits for the parent's replicas only on the child's own nodes.
            if collection.shard_splits.contains_key(&shard.id) {
                continue;
            }
            for &node in nodes.keys() {
                if is_planned(node)
                    && !shard.is_on_node(node)
                    && let Some(id) = replica_ids.next()
                {
                    shard.serving_replicas.push(ReplicaPlacement { id, node });
                }
            }
        }
        collection.serving_groups = plan.groups;
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn confirm_replicas_deleted(&mut self, node: NodeId, replicas: &[ReplicaId]) -> CommandEffect {
        let is_on_this_node =
            |id: &ReplicaId| self.metadata.pending_deletions.get(id).is_some_and(|deletion| deletion.node == node);
        let deleted: Vec<ReplicaId> = replicas.iter().copied().filter(is_on_this_node).collect();
        if deleted.is_empty() {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        let metadata = self.metadata_mut();
        metadata.pending_deletions.retain(|id, _| !deleted.contains(id));
        clear_cancelled_moves(metadata, |new| deleted.contains(&new.id));
        CommandEffect::Changed(CommandOutput::Done)
    }

    pub(super) fn remove_node(&mut self, id: NodeId) -> ApplyResult {
        let Some(node) = self.metadata.nodes.get(&id) else { return Ok(CommandEffect::Unchanged(CommandOutput::Done)) };
        if node.state != NodeState::Removed || shards_on_node(&self.metadata, id).next().is_some() {
            return Err(conflict(format!(
                "node {id} cannot be forgotten: it still has replicas, or has not been removed"
            )));
        }
        self.bookkeeping.node_nonces.remove(&id);
        let metadata = self.metadata_mut();
        metadata.nodes.remove(&id);
        metadata.pending_deletions.retain(|_, deletion| deletion.node != id);
        unstage_node(metadata, id);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }
}

fn set_active_move(metadata: &mut ClusterMetadata, id: ShardId, active_move: Option<ReplicaMove>) {
    if let Some(collection) = metadata.collections.get_mut(id.collection)
        && let Some(shard) = collection.shards.get_mut(&id)
    {
        shard.active_move = active_move;
        shard.serving_replicas.retain(|replica| active_move.is_none_or(|active_move| active_move.new != *replica));
    }
}

/// Marks all replicas of a shard that no longer exists for deletion.
pub(super) fn order_replica_deletions(metadata: &mut ClusterMetadata, shard: &ShardPlacement) {
    for replica in shard.all_replicas() {
        let deletion = PendingDeletion { shard: shard.id, node: replica.node, may_vote: false };
        metadata.pending_deletions.insert(replica.id, deletion);
    }
    let Some(collection) = metadata.collections.get_mut(shard.id.collection) else { return };
    for model in collection.models.values_mut() {
        model.staged.retain(|(staged_shard, _)| *staged_shard != shard.id);
    }
}

/// Returns true if a node has staged any version of the collection.
pub(super) fn is_staged_on(collection: &CollectionState, node: NodeId) -> bool {
    collection.models.values().any(|model| model.staged.iter().any(|(_, holder)| *holder == node))
}

/// Forgets all versions that a node has staged.
pub(super) fn unstage_node(metadata: &mut ClusterMetadata, node: NodeId) {
    edit_affected_collections(
        metadata,
        |collection| is_staged_on(collection, node),
        |collection| {
            for model in collection.models.values_mut() {
                model.staged.retain(|(_, holder)| *holder != node);
            }
        },
    );
}

/// Cancels a move and marks its new replica for deletion.
///
/// [`CoordinatorState::observe_membership`] revokes the deletion if the group promoted the replica first. A replica
/// that is already a voter stays, in addition to the one that it was meant to replace.
fn abort_move(metadata: &mut ClusterMetadata, id: ShardId, replica_move: ReplicaMove) {
    if metadata.shard(id).is_some_and(|shard| shard.has_replica(replica_move.new.id)) {
        set_active_move(metadata, id, None);
        return;
    }
    let deletion = PendingDeletion { shard: id, node: replica_move.new.node, may_vote: true };
    metadata.pending_deletions.insert(replica_move.new.id, deletion);
    set_active_move(metadata, id, Some(ReplicaMove { is_cancelled: true, ..replica_move }));
    clear_cancelled_moves_to_dead_nodes(metadata);
}

/// Clears cancelled moves whose target node is down. That node may never confirm the deletion, and the shard's later
/// moves must not wait for it. The pending deletion remains.
pub(super) fn clear_cancelled_moves_to_dead_nodes(metadata: &mut ClusterMetadata) {
    let alive: Vec<NodeId> = metadata.nodes.values().filter(|node| node.is_alive).map(|node| node.id).collect();
    clear_cancelled_moves(metadata, |new| !alive.contains(&new.node));
}

/// Clears the cancelled moves for whose new replica `is_gone` returns true.
fn clear_cancelled_moves(metadata: &mut ClusterMetadata, is_gone: impl Fn(ReplicaPlacement) -> bool) {
    let has_ended = |replica_move: ReplicaMove| replica_move.is_cancelled && is_gone(replica_move.new);
    let ended = metadata.shards().filter(|shard| shard.active_move.is_some_and(has_ended));
    let ended: Vec<ShardId> = ended.map(|shard| shard.id).collect();
    for shard in ended {
        set_active_move(metadata, shard, None);
    }
}

/// Orders the `current` replicas: existing ones keep their order, since the first is the preferred leader, and new ones
/// follow.
fn merge_replica_order(previous: &[ReplicaPlacement], current: &[ReplicaPlacement]) -> Vec<ReplicaPlacement> {
    let retained = previous.iter().filter(|old| current.iter().any(|replica| replica.id == old.id));
    let added = current.iter().filter(|replica| !previous.iter().any(|old| old.id == replica.id));
    retained.chain(added).copied().collect()
}

/// Returns the shards that have a replica on the node, including those of unfinished moves and splits.
pub(crate) fn shards_on_node(metadata: &ClusterMetadata, node: NodeId) -> impl Iterator<Item = &ShardPlacement> {
    metadata.hosted_shards().filter(move |shard| shard.is_on_node(node))
}

fn find_node(metadata: &ClusterMetadata, id: NodeId) -> Result<&ClusterMember, Error> {
    metadata.nodes.get(&id).ok_or_else(|| not_found(format!("there is no node {id}; see `docent nodes list`")))
}

fn find_shard(metadata: &ClusterMetadata, id: ShardId) -> Result<&ShardPlacement, Error> {
    metadata.shard(id).ok_or_else(|| not_found(format!("there is no shard {id}; see `docent shards list`")))
}

/// Checks that enough other active nodes remain to hold every replica.
fn check_drainable(metadata: &ClusterMetadata, id: NodeId) -> Result<(), Error> {
    let replication = usize::from(metadata.cluster.as_ref().ok_or_else(not_bootstrapped)?.replication);
    let max_replicas = metadata.shards().map(|shard| shard.replicas.len()).max().unwrap_or(0);
    let needed = max_replicas.min(replication).max(1);
    let others = metadata
        .nodes
        .values()
        .filter(|other| other.id != id && other.state == NodeState::Active && other.is_alive)
        .count();
    if others < needed {
        return Err(conflict(format!(
            "without node {id} there are {others} active nodes for {needed} replicas of each shard: add a node first"
        )));
    }
    Ok(())
}

/// Checks that a node is either empty, or down and not needed for any shard's majority.
fn check_removable(metadata: &ClusterMetadata, node: &ClusterMember) -> Result<(), Error> {
    let id = node.id;
    let shard_count = shards_on_node(metadata, id).count();
    if node.is_alive && shard_count > 0 {
        return Err(conflict(format!(
            "node {id} is alive and has replicas of {shard_count} shards: run `docent nodes drain {id}` and \
             remove it when it is empty"
        )));
    }
    let shard_without_majority = metadata.shards().find(|shard| {
        let survives_removal = |replica: &&ReplicaPlacement| {
            replica.node != id && metadata.nodes.get(&replica.node).is_some_and(|node| node.state != NodeState::Removed)
        };
        shard.replicas.iter().any(|replica| replica.node == id)
            && shard.replicas.iter().filter(survives_removal).count() * 2 <= shard.replicas.len()
    });
    match shard_without_majority {
        Some(shard) => Err(conflict(format!(
            "without node {id} shard {} has no majority left and could not continue: bring the node back, or \
             see `docent recover`",
            shard.id
        ))),
        None => Ok(()),
    }
}
