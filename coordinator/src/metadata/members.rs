//! Birth, coordinators, nodes that join and return, liveness, the initial placement.

use super::placement::clear_cancelled_moves_to_dead_nodes;
use super::{ApplyResult, CommandEffect, CommandOutput, CoordinatorState, JoinCommand, conflict, not_bootstrapped};
use docent_placement::initial::{CandidateNode, place_shards};
use docent_types::metadata::{ClusterConfig, ClusterMember, JobState};
use docent_types::placement::NodeState;
use docent_types::{Error, ErrorKind, NodeId};

/// Coordinators have ids from 1 to this, their position in the settings; nodes have higher ones.
pub const MAX_COORDINATOR_ID: u64 = 99;
/// The first node's id; later ones count up and none is ever given twice.
pub const FIRST_NODE_ID: u64 = 101;
/// Replica ids of the placement at log index `i` are `i << REPLICA_BITS ..`: two keyspaces of at most 64 shards with at most
/// 255 replicas each stay below 65,536.
pub(super) const REPLICA_ID_SHIFT: u32 = 16;

impl CoordinatorState {
    pub(super) fn bootstrap(&mut self, cluster: ClusterConfig) -> ApplyResult {
        if let Some(born) = &self.metadata.cluster {
            return Ok(CommandEffect::Unchanged(CommandOutput::Bootstrapped(born.clone())));
        }
        self.metadata_mut().cluster = Some(cluster.clone());
        Ok(CommandEffect::Changed(CommandOutput::Bootstrapped(cluster)))
    }

    pub(super) fn register_coordinators(&mut self, members: &[(NodeId, String)]) -> ApplyResult {
        if let Some((id, _)) = members.iter().find(|(id, _)| !(1..=MAX_COORDINATOR_ID).contains(&id.0)) {
            return Err(Error::invalid("id", format!("coordinator id {id} must be 1 to {MAX_COORDINATOR_ID}")));
        }
        let known = &self.metadata.coordinators;
        let next = members.iter().map(|(id, addr)| {
            let old = known.get(id);
            let member = ClusterMember {
                id: *id,
                internal_addr: addr.clone(),
                query_addr: String::new(),
                zone: String::new(),
                is_alive: old.is_none_or(|old| old.is_alive),
                state: NodeState::Active,
            };
            (*id, member)
        });
        let next = next.collect();
        if *known == next {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        self.metadata_mut().coordinators = next;
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn join(&mut self, join: JoinCommand) -> ApplyResult {
        let cluster = self.metadata.cluster.as_ref().ok_or_else(not_bootstrapped)?;
        let ours = cluster.id;
        // A node whose first answer was lost may ask again with another token: its nonce says that it is in already.
        let same = |(&node, &nonce): (&NodeId, &u128)| (nonce == join.nonce).then_some(node);
        let holder = self
            .bookkeeping
            .used_tokens
            .get(&join.token_id)
            .copied()
            .or_else(|| self.bookkeeping.node_nonces.iter().find_map(same));
        let id = match (join.previous_identity, holder) {
            (Some((theirs, _)), _) if theirs != ours => {
                return Err(conflict(format!(
                    "the data directory belongs to cluster {theirs}, this is cluster {ours}: \
                     start the node with its own cluster's coordinators, or with an empty data directory"
                )));
            }
            (Some((_, node)), _) => node,
            (None, Some(node)) => node,
            (None, None) => return Ok(self.add_node(join, ours)),
        };
        // Returning, or repeating a join whose answer was lost: the nonce tells it from a copy of the token.
        match self.bookkeeping.node_nonces.get(&id) {
            None => Err(conflict(format!(
                "node {id} is not a member of cluster {ours}. If it was removed, start it with an empty data directory; if the \
                 coordinators have lost their catalog, keep what it has (docs/operations.md, Replace a coordinator)"
            ))),
            Some(&nonce) if nonce == join.nonce => self.rejoin_node(id, join, ours),
            Some(_) if join.previous_identity.is_some() => Err(conflict(format!(
                "the data directory says node {id}, but it is not the one that joined as node {id}; \
                 start it with an empty data directory and a new token"
            ))),
            Some(_) => Err(conflict(format!(
                "the join token was used by node {id}; create another with `docent token create`"
            ))),
        }
    }

    fn add_node(&mut self, join: JoinCommand, cluster: docent_types::ClusterId) -> CommandEffect {
        self.bookkeeping.last_node_id = (self.bookkeeping.last_node_id + 1).max(FIRST_NODE_ID);
        let id = NodeId(self.bookkeeping.last_node_id);
        self.bookkeeping.used_tokens.insert(join.token_id, id);
        self.bookkeeping.node_nonces.insert(id, join.nonce);
        self.metadata_mut().nodes.insert(id, member_from_join(id, join));
        CommandEffect::Changed(CommandOutput::Joined { cluster, node: id })
    }

    /// A process started on a known data directory: its addresses may be new, and what it drove and had staged before is lost.
    fn rejoin_node(&mut self, id: NodeId, join: JoinCommand, cluster: docent_types::ClusterId) -> ApplyResult {
        let answer = CommandOutput::Joined { cluster, node: id };
        let known = self.metadata.nodes.get(&id).map(|node| node.state);
        if known.is_none_or(|state| state == NodeState::Removed) {
            return Err(node_removed_error(id));
        }
        let next = ClusterMember { state: known.unwrap_or_default(), ..member_from_join(id, join) };
        let drives =
            |job: &docent_types::metadata::TrainingJob| job.state == JobState::Running && job.driver == Some(id);
        let staged = self.metadata.models.values().any(|model| model.staged.iter().any(|(_, holder)| *holder == id));
        let is_same =
            self.metadata.nodes.get(&id) == Some(&next) && !staged && !self.metadata.jobs.values().any(drives);
        if is_same {
            return Ok(CommandEffect::Unchanged(answer));
        }
        let catalog = self.metadata_mut();
        catalog.nodes.insert(id, next);
        for model in catalog.models.values_mut() {
            model.staged.retain(|(_, holder)| *holder != id);
        }
        for job in catalog.jobs.values_mut().filter(|job| drives(job)) {
            job.state = JobState::Queued;
            job.driver = None;
            job.progress = None;
            job.error = Some(format!("its driver, node {id}, restarted"));
        }
        Ok(CommandEffect::Changed(answer))
    }

    pub(super) fn set_alive(&mut self, changes: &[(NodeId, bool)]) -> CommandEffect {
        let differs =
            |&(id, is_alive): &(NodeId, bool)| self.metadata.member(id).is_some_and(|m| m.is_alive != is_alive);
        if !changes.iter().any(differs) {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        let catalog = self.metadata_mut();
        for (id, is_alive) in changes {
            if let Some(member) = catalog.nodes.get_mut(id).or_else(|| catalog.coordinators.get_mut(id)) {
                member.is_alive = *is_alive;
            }
        }
        clear_cancelled_moves_to_dead_nodes(catalog);
        CommandEffect::Changed(CommandOutput::Done)
    }

    /// Placed over the nodes that are alive, when there are as many as the cluster waits for.
    pub(super) fn place_shards(&mut self, index: u64) -> ApplyResult {
        let cluster = self.metadata.cluster.as_ref().ok_or_else(not_bootstrapped)?;
        if !self.metadata.shards.is_empty() {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        let alive = self.metadata.nodes.values().filter(|node| node.is_alive);
        let candidates: Vec<_> = alive.map(|node| CandidateNode { node: node.id, zone: node.zone.clone() }).collect();
        if candidates.len() < usize::from(cluster.expect_nodes.max(1)) {
            return Err(super::jobs::shards_not_placed(&self.metadata));
        }
        let replication = cluster.replication.min(u8::try_from(candidates.len()).unwrap_or(u8::MAX));
        let first_replica = index << REPLICA_ID_SHIFT;
        let shards = place_shards(cluster.user_shards, cluster.item_shards, replication, &candidates, first_replica)
            .map_err(|error| Error::new(ErrorKind::Conflict, format!("no initial placement: {error}")))?;
        self.metadata_mut().shards = shards.into_iter().map(|shard| (shard.id, shard)).collect();
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }
}

/// A removed node's replicas live elsewhere by now: what it has is of no use to anybody.
fn node_removed_error(node: NodeId) -> Error {
    conflict(format!(
        "node {node} was removed from this cluster; start it with an empty data directory and a new token"
    ))
}

fn member_from_join(id: NodeId, join: JoinCommand) -> ClusterMember {
    ClusterMember {
        id,
        internal_addr: join.internal_addr,
        query_addr: join.query_addr,
        zone: join.zone,
        is_alive: true,
        state: NodeState::Active,
    }
}
