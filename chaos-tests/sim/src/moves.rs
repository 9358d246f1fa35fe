//! Tracks replica moves in the latest cluster metadata, so that a fault can be triggered in a given phase of a move.

use crate::cluster::{ProcessState, SimCluster, group_name};
use crate::move_tracker::TrackedMove;
use crate::topology;
use docent_checker::MemberName;
use docent_checker::history::Observation;
use docent_checker::schedule::MovePhase;
use docent_raft::GroupStatus;
use docent_types::collection::{CollectionId, CollectionState};
use docent_types::metadata::{ClusterMetadata, ModelState};
use docent_types::{NodeId, ShardId};
use std::collections::BTreeSet;

impl SimCluster {
    /// Reads the latest cluster metadata of the running coordinators, and records the moves and splits that started
    /// or finished.
    pub fn track_moves(&mut self) {
        let newest =
            self.hosts.values().filter_map(|host| host.handle.cluster_metadata()).max_by_key(|metadata| metadata.index);
        let Some(metadata) = newest.filter(|metadata| metadata.index > self.moves.cluster_metadata.index) else {
            return;
        };
        let now = self.now();
        for collection in metadata.collections.iter() {
            let shards = observe_shards(collection);
            let previous = self.moves.cluster_metadata.collections.get(collection.id);
            if previous.is_none_or(|previous| shards != observe_shards(previous)) {
                self.observations.push((now, collection.id, shards));
            }
        }
        let previous_moves = std::mem::take(&mut self.moves.in_progress);
        for shard in metadata.shards() {
            let Some(change) = shard.active_move else { continue };
            let group = group_name(shard.id.group());
            let old = shard.replicas.iter().find(|replica| Some(replica.id) == change.old);
            let Some(to) = self.member_for_node(&metadata, change.new.node) else { continue };
            let from = old.and_then(|old| self.member_for_node(&metadata, old.node));
            // The metadata lists the new replicas before the move finishes, so reuse the source observed earlier.
            let tracked =
                previous_moves.get(&shard.id).copied().filter(|tracked| tracked.new_replica == change.new.id.0);
            let tracked = tracked.unwrap_or(TrackedMove { from, to, new_replica: change.new.id.0 });
            self.moves.in_progress.insert(shard.id, tracked);
            let has_started = previous_moves.get(&shard.id) != Some(&tracked);
            if has_started {
                self.observations.push((now, shard.id.collection, tracked.to_observation(group, false)));
                self.moves.last = Some((shard.id, tracked));
            }
        }
        for (shard, tracked) in previous_moves {
            let has_finished = self.moves.in_progress.get(&shard) != Some(&tracked);
            if has_finished {
                self.observations.push((
                    now,
                    shard.collection,
                    tracked.to_observation(group_name(shard.group()), true),
                ));
            }
        }
        self.moves.cluster_metadata = metadata;
    }

    fn member_for_node(&self, metadata: &ClusterMetadata, node: NodeId) -> Option<MemberName> {
        let addr = &metadata.nodes.get(&node)?.internal_addr;
        let found = self.hosts.iter().find(|(_, host)| topology::internal_addr(host.handle.ip) == *addr);
        found.map(|(member, _)| *member)
    }

    /// Returns true if the node is running or can be restarted, that is, if it was not killed permanently.
    pub fn node_exists(&self, node: NodeId) -> bool {
        let member = self.member_for_node(&self.moves.cluster_metadata, node);
        member.and_then(|member| self.hosts.get(&member)).is_some_and(|host| !host.is_permanently_down)
    }

    /// Returns true if the most recent move is in the given phase.
    pub fn is_move_in_phase(&self, phase: MovePhase) -> bool {
        let Some((shard, tracked)) = self.moves.last else { return false };
        let is_begun = self.moves.in_progress.contains_key(&shard);
        let leader = self.leader_status(shard);
        let is_learner = |leader: &GroupStatus| {
            leader.members.iter().any(|entry| entry.member.replica == tracked.new_replica && !entry.is_voter)
        };
        match phase {
            MovePhase::Begun => is_begun,
            MovePhase::Learner => is_begun && leader.is_some_and(|leader| is_learner(&leader)),
            // Joint consensus is too brief to be sampled reliably. As in the test cluster, a learner that has caught up
            // with the leader also counts as this phase.
            MovePhase::Joint => leader.is_some_and(|leader| {
                let is_caught_up = leader
                    .matched_indexes
                    .get(&tracked.new_replica)
                    .is_some_and(|matched| *matched == leader.last_index);
                leader.is_joint || (is_learner(&leader) && is_caught_up)
            }),
            MovePhase::Leaving => {
                leader.is_some_and(|leader| !leader.is_joint && leader.voters.contains(&tracked.new_replica))
            }
        }
    }

    /// Returns the status of a group's leader. If several replicas claim to lead, the highest term wins.
    fn leader_status(&self, shard: ShardId) -> Option<GroupStatus> {
        let up = self.hosts.values().filter(|host| host.process_state == ProcessState::Up);
        let statuses = up.flat_map(|host| host.handle.groups());
        statuses.filter(|status| status.group == shard.group() && status.is_leader()).max_by_key(|status| status.term)
    }

    /// Returns true if the metadata lists a replica as one that only serves queries.
    pub(crate) fn is_serving_replica(&self, status: &GroupStatus) -> bool {
        let shard = ShardId::from_group(status.group).and_then(|id| self.moves.cluster_metadata.hosted_shard(id));
        shard.is_some_and(|shard| shard.serving_replicas.iter().any(|replica| replica.id.0 == status.replica))
    }

    /// Chooses the source and target of a move. The source is the candidate with the newest replica, so that repeating
    /// a request moves the replica back. The target is the first running candidate without a voter of the shard.
    pub fn choose_move_endpoints(
        &self,
        shard: ShardId,
        from: &BTreeSet<MemberName>,
        to: &BTreeSet<MemberName>,
    ) -> Option<(MemberName, MemberName)> {
        let replica = |member: &MemberName| {
            let groups = self.hosts.get(member)?.handle.groups();
            let status = groups.into_iter().find(|status| status.group == shard.group())?;
            (!self.is_serving_replica(&status)).then_some(status.replica)
        };
        let is_up =
            |member: &&MemberName| self.hosts.get(*member).is_some_and(|host| host.process_state == ProcessState::Up);
        let source = from.iter().filter(|member| replica(member).is_some()).max_by_key(|member| replica(member));
        let target = to.iter().filter(is_up).find(|member| replica(member).is_none());
        source.copied().zip(target.copied())
    }

    /// Returns the newest model version that is staged or retired, and can therefore be activated.
    pub fn activatable_version(&self, collection: CollectionId) -> Option<u64> {
        let is_activatable = |state: ModelState| matches!(state, ModelState::Staged | ModelState::Retired);
        let models = &self.moves.cluster_metadata.collections.get(collection)?.models;
        models.values().filter(|model| is_activatable(model.state)).map(|model| model.version).max()
    }

    /// Returns true if a model version is staged and waiting for activation.
    pub fn has_staged_model(&self) -> bool {
        let models = &self.moves.cluster_metadata.collections.default_collection().models;
        models.values().any(|model| model.state == ModelState::Staged)
    }
}

fn observe_shards(collection: &CollectionState) -> Observation {
    let name = |shard: &ShardId| group_name(shard.group());
    Observation::Shards {
        shards: collection.shards.keys().map(name).collect(),
        splitting: collection.shard_splits.keys().map(name).collect(),
    }
}
