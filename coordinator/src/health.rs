//! The leader's observations since its election: last contacts and waiting times. Pure: the time is always passed in.
//!
//! Never replicated: a new leader starts with nobody heard and gives everybody a whole time-out.

use docent_proto::internal::coordinator::{Condition, Membership, ReplicaReport};
use docent_types::catalog::{Catalog, Job, JobProgress, JobState, ModelState, Replica};
use docent_types::sabotage::{Bug, is};
use docent_types::{Keyspace, NodeId, ReplicaId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The leader's observations, timestamped with its monotonic clock.
#[derive(Clone, Debug, Default)]
pub struct Health {
    leading_since: Duration,
    /// When this process was last known to be running.
    last_running: Duration,
    heard: BTreeMap<NodeId, Duration>,
    jobs: BTreeMap<u64, (Stage, Duration)>,
    validated: BTreeMap<u64, Duration>,
    dead: BTreeMap<NodeId, Duration>,
    moving: BTreeMap<ReplicaId, Duration>,
    /// The log index up to which each replica once had what is committed.
    acknowledged: BTreeMap<ReplicaId, u64>,
    /// Replicas whose logs were shorter than that when their node came back.
    outdated: BTreeSet<ReplicaId>,
    /// Coordinators that were without a vote when they last greeted.
    voteless: BTreeMap<NodeId, Duration>,
    /// Replicas that lack a committed entry: which, and since when.
    behind: BTreeMap<ReplicaId, (u64, Duration)>,
    replicas: BTreeMap<NodeId, Vec<ReplicaReport>>,
    events: BTreeMap<ShardId, u64>,
    limits: BTreeMap<NodeId, Vec<String>>,
    undeclared: BTreeMap<NodeId, Vec<String>>,
}

/// The job fields watched for progress; a job is stuck if none of them changes.
#[derive(Clone, Debug, PartialEq)]
struct Stage {
    state: JobState,
    epoch: u64,
    progress: Option<JobProgress>,
}

impl Health {
    /// Nothing seen yet by a leader since `now`.
    pub fn new(now: Duration) -> Health {
        Health { leading_since: now, last_running: now, ..Health::default() }
    }

    /// Notes that this process is running, as it does at least every `interval`. After a much longer gap the process was
    /// stopped and could hear nobody, so that time counts against no member, job, version or move. Returns such a pause.
    pub(crate) fn note_running(&mut self, now: Duration, interval: Duration) -> Option<Duration> {
        let pause = now.saturating_sub(self.last_running + interval);
        self.last_running = now;
        if pause < interval {
            return None;
        }
        let timers = std::iter::once(&mut self.leading_since)
            .chain(self.heard.values_mut())
            .chain(self.jobs.values_mut().map(|(_, since)| since))
            .chain(self.validated.values_mut())
            .chain(self.dead.values_mut())
            .chain(self.moving.values_mut())
            .chain(self.behind.values_mut().map(|(_, since)| since));
        for since in timers {
            *since = now.min(*since + pause);
        }
        Some(pause)
    }

    /// A member spoke.
    pub fn hear(&mut self, member: NodeId, now: Duration) {
        let heard = self.heard.entry(member).or_default();
        *heard = now.max(*heard);
    }

    /// A coordinator asked to be taken in.
    pub fn greet(&mut self, coordinator: NodeId, now: Duration) {
        self.voteless.insert(coordinator, now);
    }

    /// Whether a coordinator has no vote yet: until it has one, it greets several times a second.
    pub(crate) fn is_voteless(&self, coordinator: NodeId, now: Duration) -> bool {
        self.voteless.get(&coordinator).is_some_and(|at| now.saturating_sub(*at) < Duration::from_secs(1))
    }

    /// Records a node's report on all its replicas.
    pub fn report(&mut self, node: NodeId, replicas: Vec<ReplicaReport>) {
        for (replica, index) in replicas.iter().filter_map(led).flat_map(|membership| &membership.acknowledged) {
            let known = self.acknowledged.entry(*replica).or_default();
            *known = (*index).max(*known);
        }
        self.replicas.insert(node, replicas);
    }

    /// Records the limits that a node reached recently, by setting name.
    pub fn reach(&mut self, node: NodeId, limits: Vec<String>) {
        self.limits.insert(node, limits);
    }

    /// See [`Health::reach`].
    pub(crate) fn limits(&self) -> impl Iterator<Item = (NodeId, &[String])> {
        self.limits.iter().map(|(node, limits)| (*node, limits.as_slice()))
    }

    /// Records the undeclared event types that a node received.
    pub fn miss_types(&mut self, node: NodeId, types: Vec<String>) {
        self.undeclared.insert(node, types);
    }

    /// See [`Health::miss_types`]; each type once, sorted.
    pub(crate) fn undeclared(&self) -> BTreeSet<&str> {
        self.undeclared.values().flatten().map(String::as_str).collect()
    }

    /// Records a user shard's event count, as reported by its leader.
    pub fn count(&mut self, shard: ShardId, events: u64) {
        self.events.insert(shard, events);
    }

    /// Notes what is new in the catalog and forgets what is gone.
    pub fn observe(&mut self, catalog: &Catalog, now: Duration) {
        self.heard.retain(|member, _| catalog.member(*member).is_some());
        self.replicas.retain(|node, _| catalog.nodes.get(node).is_some_and(|node| node.is_alive));
        self.limits.retain(|node, _| catalog.nodes.get(node).is_some_and(|node| node.is_alive));
        self.undeclared.retain(|node, _| catalog.nodes.get(node).is_some_and(|node| node.is_alive));
        self.dead.retain(|node, _| catalog.nodes.get(node).is_some_and(|node| !node.is_alive));
        for node in catalog.nodes.values().filter(|node| !node.is_alive) {
            self.dead.entry(node.id).or_insert(now);
        }
        let coming: BTreeSet<ReplicaId> =
            catalog.shards.values().filter_map(|shard| Some(shard.change?.new.id)).collect();
        self.moving.retain(|replica, _| coming.contains(replica));
        for replica in coming {
            self.moving.entry(replica).or_insert(now);
        }
        let known: BTreeSet<ReplicaId> =
            catalog.shards.values().flat_map(|shard| shard.hosts().map(|replica| replica.id)).collect();
        self.acknowledged.retain(|replica, _| known.contains(replica));
        self.outdated.retain(|replica| known.contains(replica));
        self.behind.retain(|replica, _| known.contains(replica));
        catalog.shards.keys().for_each(|shard| self.compare(*shard, now));
        self.jobs.retain(|id, _| catalog.jobs.contains_key(id));
        for job in catalog.jobs.values().filter(|job| matches!(job.state, JobState::Queued | JobState::Running)) {
            let stage = Stage { state: job.state, epoch: job.epoch, progress: job.progress.clone() };
            let (known, since) = self.jobs.entry(job.id).or_insert_with(|| (stage.clone(), now));
            if *known != stage {
                (*known, *since) = (stage, now);
            }
        }
        let is_validated =
            |version: &u64| catalog.models.get(version).is_some_and(|model| model.state == ModelState::Validated);
        self.validated.retain(|version, _| is_validated(version));
        for version in catalog.models.keys().filter(|version| is_validated(version)) {
            self.validated.entry(*version).or_insert(now);
        }
    }

    /// Notes which replicas of a shard lack something that their leader has committed.
    fn compare(&mut self, shard: ShardId, now: Duration) {
        let Some(membership) = self.membership(shard).cloned() else { return };
        for voter in &membership.voters {
            let has = membership.acknowledged.iter().find(|(replica, _)| *replica == voter.id).map(|(_, index)| *index);
            if self.behind.get(&voter.id).is_some_and(|(lacked, _)| has >= Some(*lacked)) {
                self.behind.remove(&voter.id);
            }
            if has < Some(membership.committed) {
                self.behind.entry(voter.id).or_insert((membership.committed, now));
            }
        }
    }

    /// The time for which a replica has lacked a committed entry; `None` if it is caught up or its progress is unknown.
    pub(crate) fn behind_for(&self, replica: ReplicaId, now: Duration) -> Option<Duration> {
        self.behind.get(&replica).map(|(_, since)| now.saturating_sub(*since))
    }

    /// The replicas of a node that comes back whose logs were longer once, by where its `logs` end, and how long they were. From then on they
    /// count as lost. One that its shard cannot do without is not among them: it is filled again as it is. The second value says whether
    /// there may be more as soon as their shards have another leader.
    pub(crate) fn outdated(
        &mut self,
        catalog: &Catalog,
        node: NodeId,
        logs: &[(ShardId, u64)],
    ) -> (Vec<(ShardId, ReplicaId, u64)>, bool) {
        let (mut found, mut is_open) = (Vec::new(), false);
        for shard in catalog.shards.values().filter(|_| !is(Bug::OldCopyTrusted)) {
            let Some(mine) = shard.replicas.iter().find(|replica| replica.node == node) else { continue };
            let Some(had) = self.acknowledged.get(&mine.id).copied() else { continue };
            let has = logs.iter().find(|(id, _)| *id == shard.id).map(|(_, last)| *last);
            let is_well = |other: &&Replica| {
                other.id != mine.id
                    && catalog.nodes.get(&other.node).is_some_and(|node| node.is_alive)
                    && !self.is_lost(other.id)
            };
            if has >= Some(had) || shard.replicas.iter().filter(is_well).count() * 2 <= shard.replicas.len() {
                continue;
            }
            match self.membership(shard.id) {
                Some(_) => found.push((shard.id, mine.id, had)),
                None => is_open = true,
            }
        }
        self.outdated.extend(found.iter().map(|(_, replica, _)| *replica));
        (found, is_open)
    }

    /// The time since this coordinator became leader.
    pub(crate) fn led_for(&self, now: Duration) -> Duration {
        now.saturating_sub(self.leading_since)
    }

    /// The time since a member was last heard from or, if it never was, since this leader's election.
    pub(crate) fn silent_for(&self, member: NodeId, now: Duration) -> Duration {
        now.saturating_sub(self.heard.get(&member).copied().unwrap_or(self.leading_since))
    }

    /// Whether anything was ever heard of a member.
    pub(crate) fn has_heard(&self, member: NodeId) -> bool {
        self.heard.contains_key(&member)
    }

    /// The time since this leader first saw the node as dead.
    pub(crate) fn dead_for(&self, node: NodeId, now: Duration) -> Duration {
        self.dead.get(&node).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }

    /// The time since this leader first saw the replica's move.
    pub(crate) fn moving_for(&self, replica: ReplicaId, now: Duration) -> Duration {
        self.moving.get(&replica).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }

    /// The membership of a group by its leader: of two that claim to lead, by the one of the higher term.
    pub(crate) fn membership(&self, shard: ShardId) -> Option<&Membership> {
        let led = self.replicas.values().flatten().filter(|report| report.shard == shard).filter_map(led);
        led.max_by_key(|membership| (membership.term, membership.index))
    }

    /// All events ever accepted, once the leader of every user shard has said its own.
    pub(crate) fn events(&self, catalog: &Catalog) -> Option<u64> {
        catalog.shards_of(Keyspace::Users).map(|shard| self.events.get(&shard.id)).sum()
    }

    /// Whether a replica was reported as lost, or has lost what it once had.
    pub(crate) fn is_lost(&self, replica: ReplicaId) -> bool {
        let is_lost =
            |report: &ReplicaReport| report.replica == replica && matches!(report.condition, Condition::Lost(_));
        self.outdated.contains(&replica) || self.replicas.values().flatten().any(is_lost)
    }

    /// The time since a job last made progress.
    pub(crate) fn unchanged_for(&self, job: &Job, now: Duration) -> Duration {
        self.jobs.get(&job.id).map_or(Duration::ZERO, |(_, since)| now.saturating_sub(*since))
    }

    /// The time that a version has waited to be staged.
    pub(crate) fn validated_for(&self, version: u64, now: Duration) -> Duration {
        self.validated.get(&version).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }
}

fn led(report: &ReplicaReport) -> Option<&Membership> {
    match &report.condition {
        Condition::Leads(membership) => Some(membership),
        _ => None,
    }
}
