//! Tracks replica moves in the latest cluster metadata, so that a fault can be triggered in a given phase of a move.

use crate::cluster::{Cluster, Life, group};
use crate::shape;
use docent_raft::Status;
use docent_trial::history::Observed;
use docent_trial::schedule::MovePhase;
use docent_trial::{Group, Member};
use docent_types::NodeId;
use docent_types::catalog::{Catalog, ModelState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A replica move observed in the cluster metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Way {
    from: Option<Member>,
    to: Member,
    /// The id of the replica being added.
    new: u64,
}

/// Replica moves in progress, and the most recent one.
#[derive(Default)]
pub struct Moves {
    catalog: Arc<Catalog>,
    now: BTreeMap<Group, Way>,
    last: Option<(Group, Way)>,
}

impl Moves {
    /// Returns the source and target of the most recently started move, even if it has finished, because the old
    /// replica still exists for a while after the move disappears from the cluster metadata.
    pub fn parties(&self) -> Option<(Option<Member>, Option<Member>)> {
        self.last.map(|(_, way)| (way.from, Some(way.to)))
    }

    /// Returns the latest cluster metadata observed on any coordinator.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }
}

impl Cluster {
    /// Reads the latest cluster metadata of the running coordinators, and records the moves that started or finished.
    pub fn follow_moves(&mut self) {
        let known = self.hosts.values().filter_map(|host| host.body.catalog()).max_by_key(|catalog| catalog.index);
        let Some(catalog) = known.filter(|catalog| catalog.index > self.moves.catalog.index) else { return };
        let at = self.now();
        let before = std::mem::take(&mut self.moves.now);
        for shard in catalog.shards.values() {
            let (Some(change), group) = (shard.change, group(shard.id.group())) else { continue };
            let old = shard.replicas.iter().find(|replica| Some(replica.id) == change.old);
            let Some(to) = self.member_of(&catalog, change.new.node) else { continue };
            let from = old.and_then(|old| self.member_of(&catalog, old.node));
            // The metadata lists the new replicas before the move finishes, so reuse the source observed earlier.
            let way = before.get(&group).copied().filter(|way| way.new == change.new.id.0);
            let way = way.unwrap_or(Way { from, to, new: change.new.id.0 });
            if self.moves.now.insert(group, way).is_none() && before.get(&group) != Some(&way) {
                self.seen.push((at, Observed::Move { shard: group, from: way.from, to: way.to, is_over: false }));
                self.moves.last = Some((group, way));
            }
        }
        for (shard, way) in before.iter().filter(|(group, way)| self.moves.now.get(group) != Some(way)) {
            self.seen.push((at, Observed::Move { shard: *shard, from: way.from, to: way.to, is_over: true }));
        }
        self.moves.catalog = catalog;
    }

    fn member_of(&self, catalog: &Catalog, node: NodeId) -> Option<Member> {
        let addr = &catalog.nodes.get(&node)?.internal_addr;
        let found = self.hosts.iter().find(|(_, host)| shape::internal_addr(host.body.host) == *addr);
        found.map(|(member, _)| *member)
    }

    /// Returns true if the node is running or can be restarted, that is, if it was not killed permanently.
    pub fn is_there(&self, node: NodeId) -> bool {
        let member = self.member_of(&self.moves.catalog, node);
        member.and_then(|member| self.hosts.get(&member)).is_some_and(|host| !host.is_gone)
    }

    /// Returns true if the most recent move is in the given phase.
    pub fn is_moving(&self, phase: MovePhase) -> bool {
        let Some((group, way)) = self.moves.last else { return false };
        let is_begun = self.moves.now.contains_key(&group);
        let leader = self.leader_of(group);
        let learns = |leader: &Status| leader.members.iter().any(|one| one.member.replica == way.new && !one.is_voter);
        match phase {
            MovePhase::Begun => is_begun,
            MovePhase::Learner => is_begun && leader.is_some_and(|leader| learns(&leader)),
            // Joint consensus is too brief to be sampled reliably. As in the test cluster, a learner that has caught up
            // with the leader also counts as this phase.
            MovePhase::Joint => leader.is_some_and(|leader| {
                let has_all = leader.matched.get(&way.new).is_some_and(|matched| *matched == leader.last_log);
                leader.is_joint || (learns(&leader) && has_all)
            }),
            MovePhase::Leaving => leader.is_some_and(|leader| !leader.is_joint && leader.voters.contains(&way.new)),
        }
    }

    /// Returns the status of a group's leader. If several replicas claim to lead, the highest term wins.
    fn leader_of(&self, wanted: Group) -> Option<Status> {
        let up = self.hosts.values().filter(|host| host.life == Life::Up);
        let statuses = up.flat_map(|host| host.body.groups());
        statuses.filter(|status| group(status.group) == wanted && status.is_leader()).max_by_key(|status| status.term)
    }

    /// Chooses the source and target of a move. The source is the candidate with the newest replica, so that repeating
    /// a request moves the replica back. The target is the first running candidate without a replica of the shard.
    pub fn way_of(&self, shard: Group, from: &BTreeSet<Member>, to: &BTreeSet<Member>) -> Option<(Member, Member)> {
        let replica = |member: &Member| {
            let groups = self.hosts.get(member)?.body.groups();
            groups.into_iter().find(|status| group(status.group) == shard).map(|status| status.replica)
        };
        let is_up = |member: &&Member| self.hosts.get(*member).is_some_and(|host| host.life == Life::Up);
        let source = from.iter().filter(|member| replica(member).is_some()).max_by_key(|member| replica(member));
        let target = to.iter().filter(is_up).find(|member| replica(member).is_none());
        source.copied().zip(target.copied())
    }

    /// Returns the newest model version that is staged or retired, and can therefore be activated.
    pub fn waiting_version(&self) -> Option<u64> {
        let waits = |state: ModelState| matches!(state, ModelState::Staged | ModelState::Retired);
        self.moves.catalog.models.values().filter(|model| waits(model.state)).map(|model| model.version).max()
    }

    /// Returns true if a model version is staged and waiting for activation.
    pub fn is_staged(&self) -> bool {
        self.moves.catalog.models.values().any(|model| model.state == ModelState::Staged)
    }
}
