//! Nodes that drain or go, and replicas that move: what the catalog allows and remembers. The groups' own memberships are the truth;
//! the catalog says what they should become, and learns from their leaders what they are.

use super::members::REPLICA_ID_SHIFT;
use super::{ApplyResult, CommandEffect, CommandOutput, CoordinatorState, conflict, not_bootstrapped, not_found};
use docent_types::metadata::{ClusterMember, ClusterMetadata, ReplicaPlacement, ShardPlacement};
use docent_types::placement::{MoveCause, NodeState, PendingDeletion, ReplicaMove};
use docent_types::sabotage::{Bug, is_active};
use docent_types::{Error, NodeId, ReplicaId, ShardId};

impl CoordinatorState {
    /// Whether a node may hold replicas. What must not happen is refused here, whoever asks and however late.
    pub(super) fn set_node_state(&mut self, id: NodeId, state: NodeState) -> ApplyResult {
        let node = find_node(&self.metadata, id)?;
        match (node.state, state) {
            (now, wanted) if now == wanted => return Ok(CommandEffect::Unchanged(CommandOutput::Done)),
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
        if let Some(change) = shard.active_move {
            return Err(conflict(format!(
                "a replica of shard {id} is on its way to node {} already; wait for it or cancel it",
                change.new.node
            )));
        }
        let moved = match old {
            Some(old) => Some(shard.replicas.iter().find(|replica| replica.id == old).ok_or_else(|| {
                conflict(format!("shard {id} has no replica {old}; it may have moved since you looked"))
            })?),
            None => None,
        };
        // A lost replica may be made anew where it lay.
        let stay = shard.replicas.iter().filter(|replica| Some(replica.id) != old);
        if stay.clone().any(|replica| replica.node == to) {
            return Err(conflict(format!("node {to} has a replica of shard {id} already")));
        }
        if moved.is_some_and(|moved| moved.node == to && cause != MoveCause::Repair) {
            return Err(conflict(format!("the replica of shard {id} is on node {to} already")));
        }
        if target.state != NodeState::Active || !target.is_alive {
            let state = if target.is_alive { target.state.name() } else { "dead" };
            return Err(conflict(format!("node {to} is {state} and takes no replicas")));
        }
        let fresh = ReplicaId(index << REPLICA_ID_SHIFT);
        let new = ReplicaPlacement { id: old.filter(|_| is_active(Bug::ReplicaIdReused)).unwrap_or(fresh), node: to };
        let change = ReplicaMove { new, old, cause, is_cancelled: false };
        self.shard_mut(id)?.active_move = Some(change);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Cancels a shard's move. The group's leader will report any part that has already happened.
    pub(super) fn cancel_move(&mut self, id: ShardId) -> ApplyResult {
        let Some(change) = find_shard(&self.metadata, id)?.active_move else {
            return Err(conflict(format!("no replica of shard {id} is on its way; there is nothing to cancel")));
        };
        if change.is_cancelled {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        abort_move(self.metadata_mut(), id, change);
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
        let gone: Vec<ReplicaPlacement> =
            shard.replicas.iter().copied().filter(|known| !replicas.iter().any(|now| now.id == known.id)).collect();
        let is_in = |replica: ReplicaId| replicas.iter().any(|now| now.id == replica);
        let is_done = |change: &ReplicaMove| is_in(change.new.id) && change.old.is_none_or(|old| !is_in(old));
        let change = shard.active_move.filter(|change| !is_done(change));
        // A leader that had not heard of it let one in whose move was given up: a move that began since is one too many.
        let is_stranger =
            |now: &ReplicaPlacement, change: &ReplicaMove| !shard.has_replica(now.id) && now.id != change.new.id;
        let needless = change.filter(|change| replicas.iter().any(|now| is_stranger(now, change)));
        let next = ShardPlacement {
            active_move: change,
            replicas: merge_replica_order(&shard.replicas, &replicas),
            membership_index: index,
            ..shard.clone()
        };
        let catalog = self.metadata_mut();
        for replica in &next.replicas {
            catalog.pending_deletions.remove(&replica.id);
        }
        let grave = |gone: ReplicaPlacement| (gone.id, PendingDeletion { shard: id, node: gone.node, may_vote: false });
        catalog.pending_deletions.extend(gone.into_iter().map(grave));
        for model in catalog.models.values_mut() {
            model.staged.retain(|(shard, node)| *shard != id || next.is_on_node(*node));
        }
        catalog.shards.insert(id, next);
        if let Some(change) = needless {
            abort_move(catalog, id, change);
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn confirm_replicas_deleted(&mut self, node: NodeId, replicas: &[ReplicaId]) -> CommandEffect {
        let is_here = |id: &ReplicaId| self.metadata.pending_deletions.get(id).is_some_and(|grave| grave.node == node);
        let buried: Vec<ReplicaId> = replicas.iter().copied().filter(is_here).collect();
        if buried.is_empty() {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        let catalog = self.metadata_mut();
        catalog.pending_deletions.retain(|id, _| !buried.contains(id));
        for shard in catalog.shards.values_mut() {
            shard.active_move =
                shard.active_move.filter(|change| !(change.is_cancelled && buried.contains(&change.new.id)));
        }
        CommandEffect::Changed(CommandOutput::Done)
    }

    pub(super) fn remove_node(&mut self, id: NodeId) -> ApplyResult {
        let Some(node) = self.metadata.nodes.get(&id) else { return Ok(CommandEffect::Unchanged(CommandOutput::Done)) };
        if node.state != NodeState::Removed || shards_on_node(&self.metadata, id).next().is_some() {
            return Err(conflict(format!("node {id} still has replicas, or is not removed")));
        }
        self.bookkeeping.node_nonces.remove(&id);
        let catalog = self.metadata_mut();
        catalog.nodes.remove(&id);
        catalog.pending_deletions.retain(|_, grave| grave.node != id);
        for model in catalog.models.values_mut() {
            model.staged.retain(|(_, holder)| *holder != id);
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    fn shard_mut(&mut self, id: ShardId) -> Result<&mut ShardPlacement, Error> {
        self.metadata_mut().shards.get_mut(&id).ok_or_else(|| not_found(format!("there is no shard {id}")))
    }
}

/// The new replica goes into its grave, from which the group may still save it: see [`CoordinatorState::observe_membership`]. One that votes already
/// stays, beside the one that it should have replaced.
fn abort_move(catalog: &mut ClusterMetadata, id: ShardId, change: ReplicaMove) {
    if let Some(shard) = catalog.shards.get_mut(&id).filter(|shard| shard.has_replica(change.new.id)) {
        shard.active_move = None;
        return;
    }
    let grave = PendingDeletion { shard: id, node: change.new.node, may_vote: true };
    catalog.pending_deletions.insert(change.new.id, grave);
    if let Some(shard) = catalog.shards.get_mut(&id) {
        shard.active_move = Some(ReplicaMove { is_cancelled: true, ..change });
    }
    clear_cancelled_moves_to_dead_nodes(catalog);
}

/// Ends the changes that were given up and whose target is dead: it may never say that the replica is gone, and shards must not wait for
/// that. The grave stays.
pub(super) fn clear_cancelled_moves_to_dead_nodes(catalog: &mut ClusterMetadata) {
    let is_dead = |node: NodeId| catalog.nodes.get(&node).is_none_or(|node| !node.is_alive);
    let is_over = |change: &ReplicaMove| {
        change.is_cancelled && is_dead(change.new.node) && !is_active(Bug::DeadTargetBlocksMoves)
    };
    for shard in catalog.shards.values_mut() {
        shard.active_move = shard.active_move.filter(|change| !is_over(change));
    }
}

/// Known replicas keep their order, whose first is the wished leader; new ones follow.
fn merge_replica_order(known: &[ReplicaPlacement], now: &[ReplicaPlacement]) -> Vec<ReplicaPlacement> {
    let stay = known.iter().copied().filter(|known| now.iter().any(|replica| replica.id == known.id));
    let new = now.iter().copied().filter(|replica| !known.iter().any(|known| known.id == replica.id));
    stay.chain(new).collect()
}

/// The shards of which the node has a replica, or is to get one, or gives one back by a change that is not done.
pub(crate) fn shards_on_node(catalog: &ClusterMetadata, node: NodeId) -> impl Iterator<Item = &ShardPlacement> {
    catalog.shards.values().filter(move |shard| shard.is_on_node(node))
}

fn find_node(catalog: &ClusterMetadata, id: NodeId) -> Result<&ClusterMember, Error> {
    catalog.nodes.get(&id).ok_or_else(|| not_found(format!("there is no node {id}; see `docent nodes list`")))
}

fn find_shard(catalog: &ClusterMetadata, id: ShardId) -> Result<&ShardPlacement, Error> {
    catalog.shards.get(&id).ok_or_else(|| not_found(format!("there is no shard {id}; see `docent shards list`")))
}

/// The others must be able to hold every replica.
fn check_drainable(catalog: &ClusterMetadata, id: NodeId) -> Result<(), Error> {
    let wanted = usize::from(catalog.cluster.as_ref().ok_or_else(not_bootstrapped)?.replication);
    let widest = catalog.shards.values().map(|shard| shard.replicas.len()).max().unwrap_or(0);
    let others =
        catalog.nodes.values().filter(|other| other.id != id && other.state == NodeState::Active && other.is_alive);
    let (others, needed) = (others.count(), widest.min(wanted).max(1));
    if others < needed {
        return Err(conflict(format!(
            "without node {id} there are {others} active nodes for {needed} replicas of each shard: add a node first"
        )));
    }
    Ok(())
}

/// A node may go when it has nothing left, or when it is dead and every shard lives on without it.
fn check_removable(catalog: &ClusterMetadata, node: &ClusterMember) -> Result<(), Error> {
    let id = node.id;
    let held = shards_on_node(catalog, id).count();
    if node.is_alive && held > 0 {
        return Err(conflict(format!(
            "node {id} is alive and has replicas of {held} shards: run `docent nodes drain {id}` and remove it when it is empty"
        )));
    }
    let lost = catalog.shards.values().find(|shard| {
        let is_left = |replica: &&ReplicaPlacement| {
            replica.node != id && catalog.nodes.get(&replica.node).is_some_and(|node| node.state != NodeState::Removed)
        };
        shard.replicas.iter().any(|replica| replica.node == id)
            && shard.replicas.iter().filter(is_left).count() * 2 <= shard.replicas.len()
    });
    match lost {
        Some(shard) => Err(conflict(format!(
            "without node {id} shard {} has no majority left and could not continue: bring the node back, or see `docent recover`",
            shard.id
        ))),
        None => Ok(()),
    }
}
