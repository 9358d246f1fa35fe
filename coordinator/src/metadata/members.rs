//! Cluster membership: bootstrap, joins and restarts, liveness, and the initial shard placement.

use super::collections::edit_affected_collections;
use super::placement::{REPLICA_ID_SHIFT, clear_cancelled_moves_to_dead_nodes, is_staged_on, unstage_node};
use super::{ApplyResult, CommandEffect, CommandOutput, CoordinatorState, JoinCommand, conflict, not_bootstrapped};
use crate::replacement;
use docent_placement::initial::{CandidateNode, place_shards};
use docent_proto::internal::coordinator::UNKNOWN_MEMBER_FIELD;
use docent_types::admission::{JoinTokenClaims, MAX_COORDINATOR_ID};
use docent_types::metadata::{ClusterConfig, ClusterMember, ClusterMetadata, JobState};
use docent_types::placement::NodeState;
use docent_types::{Error, ErrorKind, NodeId};

/// The first node's id. Later ids count up and are never reused.
pub const FIRST_NODE_ID: u64 = 101;

impl CoordinatorState {
    pub(super) fn bootstrap(&mut self, cluster: ClusterConfig) -> ApplyResult {
        if let Some(existing) = &self.metadata.cluster {
            return Ok(CommandEffect::Unchanged(CommandOutput::Bootstrapped(existing.clone())));
        }
        self.metadata_mut().cluster = Some(cluster.clone());
        Ok(CommandEffect::Changed(CommandOutput::Bootstrapped(cluster)))
    }

    pub(super) fn register_coordinators(&mut self, members: &[(NodeId, String)]) -> ApplyResult {
        if let Some((id, _)) = members.iter().find(|(id, _)| !(1..=MAX_COORDINATOR_ID).contains(&id.0)) {
            return Err(Error::invalid("id", format!("coordinator id {id} must be 1 to {MAX_COORDINATOR_ID}")));
        }
        let registered = &self.metadata.coordinators;
        let coordinators = members.iter().map(|(id, addr)| {
            let old = registered.get(id);
            let member = ClusterMember {
                id: *id,
                name: None,
                internal_addr: addr.clone(),
                query_addr: String::new(),
                zone: String::new(),
                is_alive: old.is_none_or(|old| old.is_alive),
                state: NodeState::Active,
                machine: old.and_then(|old| old.machine.clone()),
            };
            (*id, member)
        });
        let coordinators = coordinators.collect();
        if *registered == coordinators {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        self.metadata_mut().coordinators = coordinators;
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn record_machine(&mut self, id: NodeId, machine: String) -> CommandEffect {
        if self.metadata.member(id).is_none_or(|member| member.machine.as_ref() == Some(&machine)) {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        let metadata = self.metadata_mut();
        let members = if id.is_coordinator() { &mut metadata.coordinators } else { &mut metadata.nodes };
        if let Some(member) = members.get_mut(&id) {
            member.machine = Some(machine);
        }
        CommandEffect::Changed(CommandOutput::Done)
    }

    pub(super) fn join(&mut self, join: JoinCommand) -> ApplyResult {
        let cluster = self.metadata.cluster.as_ref().ok_or_else(not_bootstrapped)?;
        let cluster_id = cluster.id;
        // A node whose first response was lost retries with a token that is used by now, so its nonce identifies it.
        let admitted_node =
            self.bookkeeping.node_nonces.iter().find(|(_, nonce)| **nonce == join.nonce).map(|(node, _)| *node);
        let id = match (join.previous_identity, admitted_node) {
            (Some((other_cluster, _)), _) if other_cluster != cluster_id => {
                return Err(conflict(format!(
                    "the data directory belongs to cluster {other_cluster}, this is cluster {cluster_id}: \
                     start the node with its own cluster's coordinators, or with an empty data directory"
                )));
            }
            _ if self.metadata.data_key_fingerprint.is_some_and(|key| key != join.data_key_fingerprint) => {
                return Err(conflict(format!(
                    "the node has data key {}, but the cluster has data key {}; copy another node's data_key_file to it",
                    join.data_key_fingerprint,
                    self.metadata.data_key_fingerprint.unwrap_or_default()
                )));
            }
            (Some((_, node)), _) => node,
            (None, Some(node)) => node,
            (None, None) => {
                let token = self.check_token(join.token, join.now_ms)?;
                return self.add_node(join, token, cluster_id);
            }
        };
        if self.metadata.admission.removed_nodes.contains(&id) {
            return Err(node_removed_error(id));
        }
        // The nonce distinguishes a restart or a retried join from another node that claims the id.
        match self.bookkeeping.node_nonces.get(&id) {
            None => {
                let error = conflict(format!(
                    "node {id} is not a member of cluster {cluster_id}. If it was removed, start it with an empty data \
                     directory; if the coordinators have lost the cluster metadata, keep its data (docs/disasters.md)"
                ));
                Err(Error { field: Some(UNKNOWN_MEMBER_FIELD.to_owned()), ..error })
            }
            Some(&nonce) if nonce == join.nonce => self.rejoin_node(id, join, cluster_id),
            Some(_) => Err(conflict(format!(
                "the data directory says node {id}, but it is not the one that joined as node {id}; \
                 start it with an empty data directory and a new token"
            ))),
        }
    }

    /// Admits a new node. If a member has its name, the same log entry removes that member.
    fn add_node(&mut self, join: JoinCommand, token: JoinTokenClaims, cluster: docent_types::ClusterId) -> ApplyResult {
        let mut state = NodeState::Active;
        if let Some(predecessor) = find_by_name(&self.metadata, join.name.as_deref()) {
            replacement::check_metadata(&self.metadata, predecessor)?;
            // The operator's decision to drain the node outlasts its volume.
            state = predecessor.state;
            let predecessor_id = predecessor.id;
            self.set_node_state(predecessor_id, NodeState::Removed)?;
        }

        self.bookkeeping.last_node_id = (self.bookkeeping.last_node_id + 1).max(FIRST_NODE_ID);
        let id = NodeId(self.bookkeeping.last_node_id);
        let record = self.metadata_mut().admission.join_tokens.entry(token.id).or_default();
        record.claims = Some(token);
        record.nodes.push(id);
        self.bookkeeping.node_nonces.insert(id, join.nonce);
        self.metadata_mut().data_key_fingerprint = Some(join.data_key_fingerprint);
        self.metadata_mut().nodes.insert(id, ClusterMember { state, ..member_from_join(id, join) });
        Ok(CommandEffect::Changed(CommandOutput::Joined { cluster, node: id }))
    }

    /// Handles the restart of a known node. Its addresses may have changed, and it has lost its staged versions and any
    /// job that it was driving.
    fn rejoin_node(&mut self, id: NodeId, join: JoinCommand, cluster: docent_types::ClusterId) -> ApplyResult {
        let output = CommandOutput::Joined { cluster, node: id };
        let node_state = self.metadata.nodes.get(&id).map(|node| node.state);
        if node_state.is_none_or(|state| state == NodeState::Removed) {
            return Err(node_removed_error(id));
        }
        // The node's first heartbeat tells whether it has moved.
        let machine = self.metadata.nodes.get(&id).and_then(|node| node.machine.clone());
        let member = ClusterMember { state: node_state.unwrap_or_default(), machine, ..member_from_join(id, join) };
        let is_driven_by_node =
            |job: &docent_types::metadata::TrainingJob| job.state == JobState::Running && job.driver == Some(id);
        let has_staged = self.metadata.collections.iter().any(|collection| is_staged_on(collection, id));
        let is_unchanged = self.metadata.nodes.get(&id) == Some(&member)
            && !has_staged
            && self.metadata.member_build(id).is_none()
            && !self.metadata.jobs().any(|(_, job)| is_driven_by_node(job));
        if is_unchanged {
            return Ok(CommandEffect::Unchanged(output));
        }
        // A name follows the data directory, so volumes can be exchanged between nodes.
        let previous_holder = find_by_name(&self.metadata, member.name.as_deref()).map(|holder| holder.id);
        let metadata = self.metadata_mut();
        if let Some(holder) = previous_holder.and_then(|holder| metadata.nodes.get_mut(&holder)) {
            holder.name = None;
        }
        metadata.nodes.insert(id, member);
        // It may have returned to an older binary, so an upgrade cannot be finalized before its next heartbeat.
        metadata.upgrade.builds.remove(&id);
        unstage_node(metadata, id);
        edit_affected_collections(
            metadata,
            |collection| collection.jobs.values().any(is_driven_by_node),
            |collection| {
                for job in collection.jobs.values_mut().filter(|job| is_driven_by_node(job)) {
                    job.state = JobState::Queued;
                    job.driver = None;
                    job.progress = None;
                    job.error = Some(format!("its driver, node {id}, restarted"));
                }
            },
        );
        Ok(CommandEffect::Changed(output))
    }

    pub(super) fn set_alive(&mut self, changes: &[(NodeId, bool)]) -> CommandEffect {
        let changes_liveness = |&(id, is_alive): &(NodeId, bool)| {
            self.metadata.member(id).is_some_and(|member| member.is_alive != is_alive)
        };
        if !changes.iter().any(changes_liveness) {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        let metadata = self.metadata_mut();
        for (id, is_alive) in changes {
            if let Some(member) = metadata.nodes.get_mut(id).or_else(|| metadata.coordinators.get_mut(id)) {
                member.is_alive = *is_alive;
            }
        }
        clear_cancelled_moves_to_dead_nodes(metadata);
        CommandEffect::Changed(CommandOutput::Done)
    }

    /// Places the shards on the nodes that are alive, provided there are at least `expect_nodes` of them.
    pub(super) fn place_shards(&mut self, index: u64) -> ApplyResult {
        let cluster = self.metadata.cluster.as_ref().ok_or_else(not_bootstrapped)?;
        if self.metadata.shards().next().is_some() {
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
        self.metadata_mut().collections.default_collection_mut().shards =
            shards.into_iter().map(|shard| (shard.id, shard)).collect();
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }
}

/// Builds the error for a removed node that tries to rejoin. Its replicas have been recreated elsewhere.
pub(super) fn node_removed_error(node: NodeId) -> Error {
    conflict(format!(
        "node {node} was removed from this cluster; start it with an empty data directory and a new token"
    ))
}

/// Returns the node that has this name and has not been removed.
fn find_by_name<'a>(metadata: &'a ClusterMetadata, name: Option<&str>) -> Option<&'a ClusterMember> {
    let name = name?;
    metadata.nodes.values().find(|node| node.name.as_deref() == Some(name) && node.state != NodeState::Removed)
}

fn member_from_join(id: NodeId, join: JoinCommand) -> ClusterMember {
    ClusterMember {
        id,
        name: join.name,
        internal_addr: join.internal_addr,
        query_addr: join.query_addr,
        zone: join.zone,
        is_alive: true,
        state: NodeState::Active,
        machine: None,
    }
}
