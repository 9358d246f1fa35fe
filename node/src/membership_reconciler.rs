//! The steward of one replica: while it leads, it makes the group what the catalog says, one step at a time.
//!
//! [`next`] is pure: (group's status, catalog) -> step. Each step can be taken again, by whoever leads then, so that nothing is lost
//! with a leader, and a leader with an old catalog does no harm: it swaps voters only from the set that its catalog names, and no set
//! ever comes back because replica ids are never reused.

use crate::local_replica::{LocalReplica, LocalReplicas};
use docent_gateway::Gateway;
use docent_meta::LocalMetaStore;
use docent_placement::leaders;
use docent_placement::moves::ShardAssignment;
use docent_raft::{GroupError, GroupStatus, RaftMember};
use docent_runtime::Supervisor;
use docent_types::metadata::{ClusterMetadata, ReplicaPlacement, ShardPlacement};
use docent_types::placement::{NodeState, ReplicaMove};
use docent_types::sabotage::{Bug, is_active};
use docent_types::{NodeId, Result, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A new replica is caught up when it lacks at most so many entries: it gets the rest while it already votes.
const MAX_CAUGHT_UP_LAG: u64 = 64;
/// Timeout for one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a step that failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A leader stays for so long before it hands over only to even the load: after a restart leaderships must not go to and fro.
const MIN_LEADER_TENURE: Duration = Duration::from_secs(10);

/// The leader's next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReconcileStep {
    /// Nothing, or something that has to become true first.
    Wait,
    /// Ask again for the voters to which a change that is half done leads.
    FinishJointConsensus(BTreeSet<u64>),
    /// Let a replica catch up without a vote.
    AddLearner(ReplicaPlacement),
    /// Forget a replica that has no vote and that the catalog does not want.
    RemoveLearner(u64),
    /// Change the voters in one joint step.
    ChangeVoters(BTreeSet<u64>),
    /// Give the leadership to a replica, because this one goes or its node drains.
    TransferLeadership(u64),
    /// The same, only to even the load.
    BalanceLeadership(u64),
}

/// The next step of a leader, by its group's `status`, its shard in the catalog, whether the replica that comes can answer with the live
/// model, which node should lead, and which nodes live: a group that is handed to one that hangs takes no writes until it elects another.
pub(crate) fn next_step(
    status: &GroupStatus,
    shard: &ShardPlacement,
    is_ready: bool,
    wished: Option<NodeId>,
    is_leaving: bool,
    is_alive: impl Fn(NodeId) -> bool,
) -> ReconcileStep {
    if !status.is_leader() || status.membership_index > status.commit_index {
        return ReconcileStep::Wait;
    }
    if status.is_joint {
        return ReconcileStep::FinishJointConsensus(status.voters.iter().copied().collect());
    }
    let voters: BTreeSet<u64> = status.voters.iter().copied().collect();
    let change = shard.active_move.filter(|change| !change.is_cancelled);
    let unwanted = status
        .members
        .iter()
        .find(|member| !member.is_voter && change.is_none_or(|change| change.new.id.0 != member.member.replica));
    if let Some(unwanted) = unwanted {
        return ReconcileStep::RemoveLearner(unwanted.member.replica);
    }
    let goes = |change: &ReplicaMove| change.old.is_some_and(|old| old.0 == status.replica);
    let known: BTreeSet<u64> = shard.replicas.iter().map(|replica| replica.id.0).collect();
    if let Some(change) = change.filter(|_| voters == known) {
        let is_member = status.members.iter().any(|member| member.member.replica == change.new.id.0);
        return match is_member {
            false => ReconcileStep::AddLearner(change.new),
            true if !is_caught_up(status, change.new.id.0) || !is_ready => ReconcileStep::Wait,
            // Nobody to hand over to: the new one votes first, then takes over.
            true if goes(&change) && voters.len() == 1 && !is_active(Bug::SoleReplicaNeverMoves) => {
                ReconcileStep::ChangeVoters(voters.into_iter().chain([change.new.id.0]).collect())
            }
            true if goes(&change) => choose_successor(status, |node| is_alive(NodeId(node))),
            true => ReconcileStep::ChangeVoters(shard.target_replicas().iter().map(|replica| replica.id.0).collect()),
        };
    }
    let is_wished = |node: u64| wished.is_some_and(|wished| wished.0 == node) && is_alive(NodeId(node));
    match status.leader.as_ref().is_some_and(|me| is_wished(me.node)) || wished.is_none() {
        true => ReconcileStep::Wait,
        false => match choose_successor(status, is_wished) {
            ReconcileStep::TransferLeadership(to) if !is_leaving => ReconcileStep::BalanceLeadership(to),
            step => step,
        },
    }
}

/// Hands over to the voter that has most of the log, of those on nodes that `may` lead.
fn choose_successor(status: &GroupStatus, may: impl Fn(u64) -> bool) -> ReconcileStep {
    let others = status.members.iter().filter(|member| {
        let replica = member.member.replica;
        member.is_voter && replica != status.replica && may(member.member.node) && is_caught_up(status, replica)
    });
    let best = others.max_by_key(|member| status.matched_indexes.get(&member.member.replica).copied().flatten());
    best.map_or(ReconcileStep::Wait, |member| ReconcileStep::TransferLeadership(member.member.replica))
}

fn is_caught_up(status: &GroupStatus, replica: u64) -> bool {
    if replica == status.replica {
        return true;
    }
    let matched = status.matched_indexes.get(&replica).copied().flatten();
    matched.is_some_and(|matched| status.last_index.unwrap_or(0).saturating_sub(matched) <= MAX_CAUGHT_UP_LAG)
}

/// The preferred leader of each shard under the newest catalog, computed once for all stewards of a node.
#[derive(Default)]
pub(crate) struct PreferredLeaders {
    cached: Mutex<(u64, Arc<BTreeMap<ShardId, NodeId>>)>,
}

impl PreferredLeaders {
    fn for_metadata(&self, catalog: &ClusterMetadata) -> Arc<BTreeMap<ShardId, NodeId>> {
        let mut known = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if known.0 != catalog.index {
            *known = (catalog.index, Arc::new(compute_preferred_leaders(catalog)));
        }
        known.1.clone()
    }
}

/// Only a replica that can answer with the live model is worth leading.
fn compute_preferred_leaders(catalog: &ClusterMetadata) -> BTreeMap<ShardId, NodeId> {
    let able = catalog.nodes.values().filter(|node| node.is_alive && node.state == NodeState::Active);
    let able: BTreeSet<NodeId> = able.map(|node| node.id).collect();
    let placed = |shard: &ShardPlacement| {
        let nodes = shard
            .replicas
            .iter()
            .map(|replica| replica.node)
            .filter(|node| has_staged_live_model(catalog, shard.id, *node));
        ShardAssignment { shard: shard.id, nodes: nodes.collect() }
    };
    let placed: Vec<ShardAssignment> = catalog.shards.values().map(placed).collect();
    leaders::preferred_leaders(&placed, &able)
}

fn has_staged_live_model(catalog: &ClusterMetadata, shard: ShardId, node: NodeId) -> bool {
    catalog
        .serving_versions()
        .filter_map(|version| catalog.models.get(&version))
        .all(|model| model.staged.contains(&(shard, node)))
}

pub(crate) struct MembershipReconciler {
    pub(crate) local_replica: Arc<LocalReplica>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) preferred_leaders: Arc<PreferredLeaders>,
    pub(crate) gateway: Gateway,
    pub(crate) meta_store: LocalMetaStore,
    pub(crate) node: NodeId,
}

impl MembershipReconciler {
    /// Follows the group and the catalog until the group is closed.
    pub(crate) async fn run(mut self, supervisor: Supervisor) -> Result<()> {
        let mut status = self.local_replica.group.watch_status();
        let mut told = None;
        let mut led_since = None;
        let mut is_kept = false;
        let mut members: BTreeSet<NodeId> = BTreeSet::new();
        loop {
            let now = status.borrow_and_update().clone();
            if now.is_closed {
                return Ok(());
            }
            if let Some(leader) = &now.leader {
                self.gateway.record_leader(self.local_replica.shard_id, NodeId(leader.node));
            }
            if !is_kept && now.last_index.is_some() {
                // From now on an empty log under this id is a lost one.
                let kept =
                    self.meta_store.put(&replica_key(self.local_replica.shard_id), &self.local_replica.replica_id);
                is_kept = kept.is_ok();
            }
            let news = (now.is_leader(), now.membership_index.filter(|_| now.membership_index <= now.commit_index));
            if told != Some(news) {
                told = Some(news);
                self.replicas.trigger_heartbeat();
                let next = now.members.iter().map(|member| NodeId(member.member.node)).collect();
                self.local_replica.removed_nodes.record_membership_change(&members, &next);
                members = next;
            }
            led_since = now.is_leader().then(|| led_since.unwrap_or_else(Instant::now));
            let pause = self.execute_next_step(&now, led_since).await;
            tokio::select! {
                () = supervisor.cancelled() => return Ok(()),
                changed = status.changed() => if changed.is_err() { return Ok(()) },
                changed = self.cluster_metadata.changed() => if changed.is_err() { return Ok(()) },
                () = sleep_or_wait_forever(pause) => {} // the next try, or the end of a tenure
            }
        }
    }

    /// Takes the next step; how long to wait for the one after, where nothing else may wake this steward.
    async fn execute_next_step(&mut self, status: &GroupStatus, led_since: Option<Instant>) -> Option<Duration> {
        let led_for = led_since?.elapsed();
        let catalog = self.cluster_metadata.borrow_and_update().clone();
        let shard = catalog.shards.get(&self.local_replica.shard_id)?;
        let is_ready =
            shard.active_move.is_none_or(|change| has_staged_live_model(&catalog, shard.id, change.new.node));
        let wished = self.preferred_leaders.for_metadata(&catalog).get(&shard.id).copied();
        let is_leaving = catalog.nodes.get(&self.node).is_none_or(|node| node.state != NodeState::Active);
        let group = &self.local_replica.group;
        let is_alive = |node: NodeId| catalog.nodes.get(&node).is_some_and(|node| node.is_alive);
        let step = next_step(status, shard, is_ready, wished, is_leaving, is_alive);
        let began = Instant::now();
        let done = match &step {
            ReconcileStep::Wait => return None,
            ReconcileStep::BalanceLeadership(_) if led_for < MIN_LEADER_TENURE => {
                return Some(MIN_LEADER_TENURE - led_for);
            }
            ReconcileStep::FinishJointConsensus(voters) | ReconcileStep::ChangeVoters(voters) => {
                group.change_voters(voters.clone(), STEP_TIMEOUT).await
            }
            ReconcileStep::AddLearner(replica) => {
                group.add_learner(to_raft_member(&catalog, replica), STEP_TIMEOUT).await
            }
            ReconcileStep::RemoveLearner(replica) => group.remove_learner(*replica, STEP_TIMEOUT).await,
            ReconcileStep::TransferLeadership(to) | ReconcileStep::BalanceLeadership(to) => {
                group.transfer_leadership(*to, STEP_TIMEOUT).await
            }
        };
        self.log_step_result(&step, done, began.elapsed())
    }

    fn log_step_result(
        &self,
        step: &ReconcileStep,
        done: std::result::Result<(), GroupError>,
        took: Duration,
    ) -> Option<Duration> {
        let shard = self.local_replica.shard_id;
        match done {
            Ok(()) => {
                tracing::info!(%shard, ?step, ?took, "the group was changed");
                Some(Duration::ZERO)
            }
            Err(error) => {
                tracing::debug!(%shard, ?step, %error, "the group was not changed yet");
                Some(RETRY_INTERVAL)
            }
        }
    }
}

async fn sleep_or_wait_forever(pause: Option<Duration>) {
    match pause {
        Some(pause) => tokio::time::sleep(pause).await,
        None => std::future::pending().await,
    }
}

/// The key under which the replica of a shard is kept once it has a log.
pub(crate) fn replica_key(shard: ShardId) -> String {
    format!("replica/{shard}")
}

/// A replica as raft wants it.
pub(crate) fn to_raft_member(catalog: &ClusterMetadata, replica: &ReplicaPlacement) -> RaftMember {
    let addr = catalog.nodes.get(&replica.node).map(|node| node.internal_addr.clone()).unwrap_or_default();
    RaftMember { replica: replica.id.0, node: replica.node.0, addr }
}

#[cfg(test)]
mod tests;
