//! The leader's observations since its election: last contacts and waiting times. Pure: the time is always passed in.
//!
//! Never replicated: a new leader starts with nobody heard and gives everybody a whole time-out.

use docent_proto::internal::coordinator::{GroupMembership, ReplicaCondition, ReplicaReport};
use docent_types::metadata::{ClusterMetadata, JobProgress, JobState, ModelState, ReplicaPlacement, TrainingJob};
use docent_types::sabotage::{Bug, is_active};
use docent_types::{Keyspace, NodeId, ReplicaId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The leader's observations, timestamped with its monotonic clock.
#[derive(Clone, Debug, Default)]
pub struct LivenessTracker {
    leading_since: Duration,
    /// When this process was last known to be running.
    last_running: Duration,
    last_seen: BTreeMap<NodeId, Duration>,
    job_progress: BTreeMap<u64, (ObservedJobProgress, Duration)>,
    validated_since: BTreeMap<u64, Duration>,
    dead_since: BTreeMap<NodeId, Duration>,
    moving_since: BTreeMap<ReplicaId, Duration>,
    /// The log index up to which each replica once had what is committed.
    acknowledged_indexes: BTreeMap<ReplicaId, u64>,
    /// Replicas whose logs were shorter than that when their node came back.
    stale_replicas: BTreeSet<ReplicaId>,
    /// Coordinators that were without a vote when they last greeted.
    non_voters: BTreeMap<NodeId, Duration>,
    /// Replicas that lack a committed entry: which, and since when.
    lagging_replicas: BTreeMap<ReplicaId, (u64, Duration)>,
    replica_reports: BTreeMap<NodeId, Vec<ReplicaReport>>,
    event_counts: BTreeMap<ShardId, u64>,
    limits_reached: BTreeMap<NodeId, Vec<String>>,
    undeclared_types: BTreeMap<NodeId, Vec<String>>,
}

/// The job fields watched for progress; a job is stuck if none of them changes.
#[derive(Clone, Debug, PartialEq)]
struct ObservedJobProgress {
    state: JobState,
    epoch: u64,
    progress: Option<JobProgress>,
}

impl LivenessTracker {
    /// Nothing seen yet by a leader since `now`.
    pub fn new(now: Duration) -> LivenessTracker {
        LivenessTracker { leading_since: now, last_running: now, ..LivenessTracker::default() }
    }

    /// Notes that this process is running, as it does at least every `interval`. After a much longer gap the process was
    /// stopped and could hear nobody, so that time counts against no member, job, version or move. Returns such a pause.
    pub(crate) fn compensate_for_pause(&mut self, now: Duration, interval: Duration) -> Option<Duration> {
        let pause = now.saturating_sub(self.last_running + interval);
        self.last_running = now;
        if pause < interval {
            return None;
        }
        let timers = std::iter::once(&mut self.leading_since)
            .chain(self.last_seen.values_mut())
            .chain(self.job_progress.values_mut().map(|(_, since)| since))
            .chain(self.validated_since.values_mut())
            .chain(self.dead_since.values_mut())
            .chain(self.moving_since.values_mut())
            .chain(self.lagging_replicas.values_mut().map(|(_, since)| since));
        for since in timers {
            *since = now.min(*since + pause);
        }
        Some(pause)
    }

    /// A member spoke.
    pub fn record_heartbeat(&mut self, member: NodeId, now: Duration) {
        let heard = self.last_seen.entry(member).or_default();
        *heard = now.max(*heard);
    }

    /// A coordinator asked to be taken in.
    pub fn record_non_voter(&mut self, coordinator: NodeId, now: Duration) {
        self.non_voters.insert(coordinator, now);
    }

    /// Whether a coordinator has no vote yet: until it has one, it greets several times a second.
    pub(crate) fn is_non_voter(&self, coordinator: NodeId, now: Duration) -> bool {
        self.non_voters.get(&coordinator).is_some_and(|at| now.saturating_sub(*at) < Duration::from_secs(1))
    }

    /// Records a node's report on all its replicas.
    pub fn record_replica_reports(&mut self, node: NodeId, replicas: Vec<ReplicaReport>) {
        for (replica, index) in
            replicas.iter().filter_map(leader_membership).flat_map(|membership| &membership.acknowledged)
        {
            let known = self.acknowledged_indexes.entry(*replica).or_default();
            *known = (*index).max(*known);
        }
        self.replica_reports.insert(node, replicas);
    }

    /// Records the limits that a node reached recently, by setting name.
    pub fn record_limits_reached(&mut self, node: NodeId, limits: Vec<String>) {
        self.limits_reached.insert(node, limits);
    }

    /// See [`LivenessTracker::reach`].
    pub(crate) fn limits_reached(&self) -> impl Iterator<Item = (NodeId, &[String])> {
        self.limits_reached.iter().map(|(node, limits)| (*node, limits.as_slice()))
    }

    /// Records the undeclared event types that a node received.
    pub fn record_undeclared_types(&mut self, node: NodeId, types: Vec<String>) {
        self.undeclared_types.insert(node, types);
    }

    /// See [`LivenessTracker::miss_types`]; each type once, sorted.
    pub(crate) fn undeclared_types(&self) -> BTreeSet<&str> {
        self.undeclared_types.values().flatten().map(String::as_str).collect()
    }

    /// Records a user shard's event count, as reported by its leader.
    pub fn record_event_count(&mut self, shard: ShardId, events: u64) {
        self.event_counts.insert(shard, events);
    }

    /// Notes what is new in the catalog and forgets what is gone.
    pub fn observe_metadata(&mut self, catalog: &ClusterMetadata, now: Duration) {
        self.last_seen.retain(|member, _| catalog.member(*member).is_some());
        self.replica_reports.retain(|node, _| catalog.nodes.get(node).is_some_and(|node| node.is_alive));
        self.limits_reached.retain(|node, _| catalog.nodes.get(node).is_some_and(|node| node.is_alive));
        self.undeclared_types.retain(|node, _| catalog.nodes.get(node).is_some_and(|node| node.is_alive));
        self.dead_since.retain(|node, _| catalog.nodes.get(node).is_some_and(|node| !node.is_alive));
        for node in catalog.nodes.values().filter(|node| !node.is_alive) {
            self.dead_since.entry(node.id).or_insert(now);
        }
        let coming: BTreeSet<ReplicaId> =
            catalog.shards.values().filter_map(|shard| Some(shard.active_move?.new.id)).collect();
        self.moving_since.retain(|replica, _| coming.contains(replica));
        for replica in coming {
            self.moving_since.entry(replica).or_insert(now);
        }
        let known: BTreeSet<ReplicaId> =
            catalog.shards.values().flat_map(|shard| shard.all_replicas().map(|replica| replica.id)).collect();
        self.acknowledged_indexes.retain(|replica, _| known.contains(replica));
        self.stale_replicas.retain(|replica| known.contains(replica));
        self.lagging_replicas.retain(|replica, _| known.contains(replica));
        catalog.shards.keys().for_each(|shard| self.update_lagging_replicas(*shard, now));
        self.job_progress.retain(|id, _| catalog.jobs.contains_key(id));
        for job in catalog.jobs.values().filter(|job| matches!(job.state, JobState::Queued | JobState::Running)) {
            let stage = ObservedJobProgress { state: job.state, epoch: job.epoch, progress: job.progress.clone() };
            let (known, since) = self.job_progress.entry(job.id).or_insert_with(|| (stage.clone(), now));
            if *known != stage {
                (*known, *since) = (stage, now);
            }
        }
        let is_validated =
            |version: &u64| catalog.models.get(version).is_some_and(|model| model.state == ModelState::Validated);
        self.validated_since.retain(|version, _| is_validated(version));
        for version in catalog.models.keys().filter(|version| is_validated(version)) {
            self.validated_since.entry(*version).or_insert(now);
        }
    }

    /// Notes which replicas of a shard lack something that their leader has committed.
    fn update_lagging_replicas(&mut self, shard: ShardId, now: Duration) {
        let Some(membership) = self.reported_membership(shard).cloned() else { return };
        for voter in &membership.voters {
            let has = membership.acknowledged.iter().find(|(replica, _)| *replica == voter.id).map(|(_, index)| *index);
            if self.lagging_replicas.get(&voter.id).is_some_and(|(lacked, _)| has >= Some(*lacked)) {
                self.lagging_replicas.remove(&voter.id);
            }
            if has < Some(membership.commit_index) {
                self.lagging_replicas.entry(voter.id).or_insert((membership.commit_index, now));
            }
        }
    }

    /// The time for which a replica has lacked a committed entry; `None` if it is caught up or its progress is unknown.
    pub(crate) fn time_lagging(&self, replica: ReplicaId, now: Duration) -> Option<Duration> {
        self.lagging_replicas.get(&replica).map(|(_, since)| now.saturating_sub(*since))
    }

    /// The replicas of a node that comes back whose logs were longer once, by where its `logs` end, and how long they were. From then on they
    /// count as lost. One that its shard cannot do without is not among them: it is filled again as it is. The second value says whether
    /// there may be more as soon as their shards have another leader.
    pub(crate) fn detect_stale_replicas(
        &mut self,
        catalog: &ClusterMetadata,
        node: NodeId,
        logs: &[(ShardId, u64)],
    ) -> (Vec<(ShardId, ReplicaId, u64)>, bool) {
        let (mut found, mut is_open) = (Vec::new(), false);
        for shard in catalog.shards.values().filter(|_| !is_active(Bug::OldCopyTrusted)) {
            let Some(mine) = shard.replicas.iter().find(|replica| replica.node == node) else { continue };
            let Some(had) = self.acknowledged_indexes.get(&mine.id).copied() else { continue };
            let has = logs.iter().find(|(id, _)| *id == shard.id).map(|(_, last)| *last);
            let is_well = |other: &&ReplicaPlacement| {
                other.id != mine.id
                    && catalog.nodes.get(&other.node).is_some_and(|node| node.is_alive)
                    && !self.is_lost(other.id)
            };
            if has >= Some(had) || shard.replicas.iter().filter(is_well).count() * 2 <= shard.replicas.len() {
                continue;
            }
            match self.reported_membership(shard.id) {
                Some(_) => found.push((shard.id, mine.id, had)),
                None => is_open = true,
            }
        }
        self.stale_replicas.extend(found.iter().map(|(_, replica, _)| *replica));
        (found, is_open)
    }

    /// The time since this coordinator became leader.
    pub(crate) fn time_as_leader(&self, now: Duration) -> Duration {
        now.saturating_sub(self.leading_since)
    }

    /// The time since a member was last heard from or, if it never was, since this leader's election.
    pub(crate) fn time_since_last_seen(&self, member: NodeId, now: Duration) -> Duration {
        now.saturating_sub(self.last_seen.get(&member).copied().unwrap_or(self.leading_since))
    }

    /// Whether anything was ever heard of a member.
    pub(crate) fn has_seen(&self, member: NodeId) -> bool {
        self.last_seen.contains_key(&member)
    }

    /// The time since this leader first saw the node as dead.
    pub(crate) fn time_dead(&self, node: NodeId, now: Duration) -> Duration {
        self.dead_since.get(&node).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }

    /// The time since this leader first saw the replica's move.
    pub(crate) fn time_moving(&self, replica: ReplicaId, now: Duration) -> Duration {
        self.moving_since.get(&replica).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }

    /// The membership of a group by its leader: of two that claim to lead, by the one of the higher term.
    pub(crate) fn reported_membership(&self, shard: ShardId) -> Option<&GroupMembership> {
        let led = self
            .replica_reports
            .values()
            .flatten()
            .filter(|report| report.shard == shard)
            .filter_map(leader_membership);
        led.max_by_key(|membership| (membership.term, membership.index))
    }

    /// All events ever accepted, once the leader of every user shard has said its own.
    pub(crate) fn total_event_count(&self, catalog: &ClusterMetadata) -> Option<u64> {
        catalog.shards_in_keyspace(Keyspace::Users).map(|shard| self.event_counts.get(&shard.id)).sum()
    }

    /// Whether a replica was reported as lost, or has lost what it once had.
    pub(crate) fn is_lost(&self, replica: ReplicaId) -> bool {
        let is_lost =
            |report: &ReplicaReport| report.replica == replica && matches!(report.condition, ReplicaCondition::Lost(_));
        self.stale_replicas.contains(&replica) || self.replica_reports.values().flatten().any(is_lost)
    }

    /// The time since a job last made progress.
    pub(crate) fn time_without_progress(&self, job: &TrainingJob, now: Duration) -> Duration {
        self.job_progress.get(&job.id).map_or(Duration::ZERO, |(_, since)| now.saturating_sub(*since))
    }

    /// The time that a version has waited to be staged.
    pub(crate) fn time_since_validated(&self, version: u64, now: Duration) -> Duration {
        self.validated_since.get(&version).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }
}

fn leader_membership(report: &ReplicaReport) -> Option<&GroupMembership> {
    match &report.condition {
        ReplicaCondition::Leader(membership) => Some(membership),
        _ => None,
    }
}
