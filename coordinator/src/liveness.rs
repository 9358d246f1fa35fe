//! The observations that the coordinators' leader has made since its election, such as the last contact with each
//! member. This module reads no clock: the time is always passed in.
//!
//! Nothing here is replicated. A new leader starts with no observations and gives every member a full timeout.

use crate::arrivals::ObservedEventCount;
use crate::moves::MovePlanCache;
use docent_proto::internal::coordinator::{GroupMembership, ReplicaCondition, ReplicaReport, ServingReport};
use docent_types::admission::CertificateStatus;
use docent_types::collection::{CollectionState, StoredBytes};
use docent_types::health::HealthProblem;
use docent_types::metadata::{ClusterMetadata, JobProgress, JobState, ModelState, ReplicaPlacement, TrainingJob};
use docent_types::split::{SplitProgress, SplitReport};
use docent_types::{CollectionId, Keyspace, NodeId, ReplicaId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time constant with which events stop counting as recent.
const RECENT_EVENT_LIFETIME: Duration = Duration::from_secs(15 * 60);
/// At most this many events a second count as recent for each user shard. An import then ends before it looks like
/// lasting load, unless it is so large that its size calls for a split.
const MAX_COUNTED_EVENTS_PER_SECOND: f64 = 2_000.0;
/// Events above that rate count later for up to this long, so that a load that arrives in batches counts in full.
const MAX_COUNTING_DELAY: Duration = Duration::from_secs(60);

/// The leader's observations, timestamped with its monotonic clock.
#[derive(Clone, Debug, Default)]
pub struct LivenessTracker {
    leading_since: Duration,
    /// When this process was last known to be running.
    last_running: Duration,
    last_seen: BTreeMap<NodeId, Duration>,
    job_progress: BTreeMap<u64, (ObservedJobProgress, Duration)>,
    validated_since: BTreeMap<(CollectionId, u64), Duration>,
    dead_since: BTreeMap<NodeId, Duration>,
    moving_since: BTreeMap<ReplicaId, Duration>,
    /// The highest committed log index that each replica has acknowledged.
    acknowledged_indexes: BTreeMap<ReplicaId, u64>,
    /// Replicas whose logs were shorter than their acknowledged index when their node restarted.
    stale_replicas: BTreeSet<ReplicaId>,
    /// When each coordinator last asked to be admitted as a voter.
    non_voters: BTreeMap<NodeId, Duration>,
    /// For each lagging replica, the committed index that it is missing and since when.
    lagging_replicas: BTreeMap<ReplicaId, (u64, Duration)>,
    replica_reports: BTreeMap<NodeId, NodeReplicas>,
    certificates: BTreeMap<NodeId, CertificateStatus>,
    limits_reached: BTreeMap<NodeId, Vec<String>>,
    days_until_disk_full: BTreeMap<NodeId, Option<u64>>,
    node_problems: BTreeMap<NodeId, Vec<HealthProblem>>,
    undeclared_types: BTreeMap<NodeId, BTreeMap<CollectionId, Vec<String>>>,
    split_reports: BTreeMap<NodeId, Vec<(ShardId, SplitReport)>>,
    /// The approximate number of events or items in each shard.
    shard_sizes: BTreeMap<ShardId, u64>,
    /// The wall time of the last heartbeat in which each shard was empty.
    seen_empty_ms: BTreeMap<ShardId, i64>,
    /// About how many of the events in `shard_sizes` are no longer stored.
    removed_events: BTreeMap<ShardId, u64>,
    /// The shards whose events are being migrated to blocks, each with the percentage that is done.
    pub(crate) migration_progress: BTreeMap<ShardId, u8>,
    event_loads: BTreeMap<CollectionId, RecentEventCounter>,
    pub(crate) observed_event_counts: BTreeMap<CollectionId, ObservedEventCount>,
    /// The bytes of each shard whose collection has a limit on them.
    stored_bytes: BTreeMap<ShardId, StoredBytes>,
    /// The collections of which any shard has reported events or items to this leader.
    collections_with_data: BTreeSet<CollectionId>,
    catalog_empty_since: BTreeMap<CollectionId, Duration>,
    /// When this leader first saw each collection other than the default one.
    known_since: BTreeMap<CollectionId, Duration>,
    /// The memory that each node has for item replicas.
    catalog_budgets: BTreeMap<NodeId, u64>,
    /// When a node last reported queries for each collection.
    last_queried: BTreeMap<CollectionId, Duration>,
    pub(crate) move_plan_cache: MovePlanCache,
}

/// The events that a collection's user shards have accepted. A split does not change their sum.
#[derive(Clone, Copy, Debug)]
struct RecentEventCounter {
    total_count: u64,
    /// The growth of the total, with exponential decay.
    recent_count: f64,
    /// The growth that waits to be counted, because of [`MAX_COUNTED_EVENTS_PER_SECOND`].
    delayed_count: f64,
    observed_at: Duration,
}

/// A node's last report on its replicas, arranged so that a lookup does not scan thousands of them.
#[derive(Clone, Debug)]
struct NodeReplicas {
    /// Sorted by shard.
    reports: Vec<ReplicaReport>,
    lost: BTreeSet<ReplicaId>,
}

impl NodeReplicas {
    fn new(mut reports: Vec<ReplicaReport>) -> NodeReplicas {
        reports.sort_by_key(|report| report.shard);
        let lost = reports.iter().filter(|report| matches!(report.condition, ReplicaCondition::Lost(_)));
        NodeReplicas { lost: lost.map(|report| report.replica).collect(), reports }
    }

    fn of_shard(&self, shard: ShardId) -> impl Iterator<Item = &ReplicaReport> {
        let first = self.reports.partition_point(|report| report.shard < shard);
        self.reports[first..].iter().take_while(move |report| report.shard == shard)
    }
}

/// The job fields watched for progress; a job is stuck if none of them changes.
#[derive(Clone, Debug, PartialEq)]
struct ObservedJobProgress {
    state: JobState,
    epoch: u64,
    progress: Option<JobProgress>,
}

impl LivenessTracker {
    /// Creates an empty tracker for a leader that was elected at `now`.
    pub fn new(now: Duration) -> LivenessTracker {
        LivenessTracker { leading_since: now, last_running: now, ..LivenessTracker::default() }
    }

    /// Records that this process is running, and returns the length of a pause if it detects one.
    ///
    /// Must be called at least every `interval`. After a much longer gap the process was suspended and could not
    /// receive heartbeats, so all timers are shifted by the pause.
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

    /// Records that a member was heard from at `now`.
    pub fn record_heartbeat(&mut self, member: NodeId, now: Duration) {
        let last_seen = self.last_seen.entry(member).or_default();
        *last_seen = now.max(*last_seen);
    }

    /// Records a member's report on its newest certificate.
    pub(crate) fn record_certificate(&mut self, member: NodeId, status: CertificateStatus) {
        self.certificates.insert(member, status);
    }

    /// Returns a member's last report on its newest certificate.
    pub(crate) fn certificate(&self, member: NodeId) -> Option<CertificateStatus> {
        self.certificates.get(&member).copied()
    }

    /// Records that a coordinator asked to be admitted as a voter.
    pub fn record_non_voter(&mut self, coordinator: NodeId, now: Duration) {
        self.non_voters.insert(coordinator, now);
    }

    /// Returns true if a coordinator is still joining. Until it is a voter, it sends several handshakes per second.
    pub(crate) fn is_non_voter(&self, coordinator: NodeId, now: Duration) -> bool {
        self.non_voters.get(&coordinator).is_some_and(|asked_at| now.saturating_sub(*asked_at) < Duration::from_secs(1))
    }

    /// Records a node's report on all its replicas.
    pub fn record_replica_reports(&mut self, node: NodeId, replicas: Vec<ReplicaReport>) {
        for (replica, index) in
            replicas.iter().filter_map(leader_membership).flat_map(|membership| &membership.acknowledged)
        {
            let highest = self.acknowledged_indexes.entry(*replica).or_default();
            *highest = (*index).max(*highest);
        }
        self.replica_reports.insert(node, NodeReplicas::new(replicas));
    }

    /// Returns a node's last report on its replicas.
    pub(crate) fn reported_replicas(&self, node: NodeId) -> &[ReplicaReport] {
        self.replica_reports.get(&node).map(|replicas| replicas.reports.as_slice()).unwrap_or_default()
    }

    /// Records the limits that a node reached recently, by setting name.
    pub fn record_limits_reached(&mut self, node: NodeId, limits: Vec<String>) {
        self.limits_reached.insert(node, limits);
    }

    /// Returns the limits that each node reached recently, by setting name.
    pub(crate) fn limits_reached(&self) -> impl Iterator<Item = (NodeId, &[String])> {
        self.limits_reached.iter().map(|(node, limits)| (*node, limits.as_slice()))
    }

    /// Records in how many days a node expects its disk to be full, if it does.
    pub fn record_disk_forecast(&mut self, node: NodeId, days: Option<u64>) {
        self.days_until_disk_full.insert(node, days);
    }

    pub(crate) fn days_until_disk_full(&self, node: NodeId) -> Option<u64> {
        *self.days_until_disk_full.get(&node)?
    }

    /// Returns true if the node's disk was full within the last minute.
    pub(crate) fn has_full_disk(&self, node: NodeId) -> bool {
        self.limits_reached.get(&node).is_some_and(|limits| limits.iter().any(|limit| limit == "disk_reserve_bytes"))
    }

    /// Records the problems that a node has detected by itself.
    pub(crate) fn record_node_problems(&mut self, node: NodeId, problems: Vec<HealthProblem>) {
        self.node_problems.insert(node, problems);
    }

    /// Returns the problems that the nodes have detected by themselves, each with its node named.
    pub(crate) fn node_problems(&self) -> Vec<HealthProblem> {
        let mut problems = Vec::new();
        for (node, reported) in &self.node_problems {
            for problem in reported {
                let message = format!("node {node}: {}", problem.message);
                problems.push(HealthProblem { member: Some(*node), ..HealthProblem::new(problem.kind, message) });
            }
        }
        problems
    }

    /// Records the undeclared event types that a node received.
    pub fn record_undeclared_types(&mut self, node: NodeId, types: BTreeMap<CollectionId, Vec<String>>) {
        self.undeclared_types.insert(node, types);
    }

    /// Returns the undeclared event types that any node received.
    pub(crate) fn undeclared_types(&self, collection: CollectionId) -> BTreeSet<&str> {
        self.undeclared_types
            .values()
            .filter_map(|types| types.get(&collection))
            .flatten()
            .map(String::as_str)
            .collect()
    }

    /// Records a node's reports on splits, and the sizes of the shards that it leads.
    pub fn record_split_reports(
        &mut self,
        node: NodeId,
        splits: Vec<(ShardId, SplitReport)>,
        sizes: &[(ShardId, u64)],
    ) {
        self.split_reports.insert(node, splits);
        self.shard_sizes.extend(sizes.iter().copied());
    }

    /// Returns the progress of each split that a leader is working on, by parent.
    pub(crate) fn split_progress(&self) -> BTreeMap<ShardId, SplitProgress> {
        let mut progress_by_parent = BTreeMap::new();
        for (parent, report) in self.split_reports.values().flatten() {
            if let SplitReport::Running(progress) = report {
                progress_by_parent.insert(*parent, *progress);
            }
        }
        progress_by_parent
    }

    /// Returns the approximate number of events or items in a shard, if its leader has reported it.
    pub(crate) fn shard_size(&self, shard: ShardId) -> Option<u64> {
        self.shard_sizes.get(&shard).copied()
    }

    pub(crate) fn record_empty_shards(&mut self, sizes: &[(ShardId, u64)], now_ms: i64) {
        self.seen_empty_ms.extend(sizes.iter().filter(|(_, size)| *size == 0).map(|(shard, _)| (*shard, now_ms)));
    }

    /// Returns the last time at which this leader knew a collection to have no events.
    pub(crate) fn last_seen_empty_ms(&self, collection: &CollectionState) -> Option<i64> {
        collection
            .shards_in_keyspace(Keyspace::Users)
            .filter_map(|shard| self.seen_empty_ms.get(&shard.id))
            .min()
            .copied()
    }

    /// Records the migrations among the shards that a node leads. A shard without a leader keeps its last progress.
    pub(crate) fn record_migration_progress(&mut self, led_shards: &[(ShardId, u64)], progress: Vec<(ShardId, u8)>) {
        for (shard, _) in led_shards {
            self.migration_progress.remove(shard);
        }
        self.migration_progress.extend(progress);
    }

    pub(crate) fn record_removed_events(&mut self, counts: Vec<(ShardId, u64)>) {
        self.removed_events.extend(counts);
    }

    /// Like [`LivenessTracker::shard_size`], but without the events that have expired or were deleted. For a user
    /// shard, that is unknown until its leader has taken a sample.
    pub(crate) fn stored_size(&self, shard: ShardId) -> Option<u64> {
        let size = self.shard_size(shard)?;
        match shard.keyspace {
            Keyspace::Users => Some(size.saturating_sub(*self.removed_events.get(&shard)?)),
            Keyspace::Items => Some(size),
        }
    }

    /// Returns about how many events a collection has accepted within [`RECENT_EVENT_LIFETIME`], under this leader.
    pub(crate) fn recent_event_count(&self, collection: CollectionId) -> u64 {
        self.event_loads.get(&collection).map_or(0, |load| load.recent_count as u64)
    }

    pub(crate) fn record_stored_bytes(&mut self, sizes: Vec<(ShardId, StoredBytes)>) {
        self.stored_bytes.extend(sizes);
    }

    /// Returns the bytes of a shard, if its leader has reported them.
    pub(crate) fn stored_bytes(&self, shard: ShardId) -> Option<StoredBytes> {
        self.stored_bytes.get(&shard).copied()
    }

    /// Records a node's memory for item replicas, and the collections for which it has had queries lately.
    pub(crate) fn record_serving_report(&mut self, node: NodeId, report: &ServingReport, now: Duration) {
        self.catalog_budgets.insert(node, report.catalog_bytes_max);
        self.last_queried.extend(report.queried_collections.iter().map(|collection| (*collection, now)));
    }

    /// Returns the bytes that a node has for item replicas, if it has reported them.
    pub(crate) fn catalog_budget(&self, node: NodeId) -> Option<u64> {
        self.catalog_budgets.get(&node).copied()
    }

    /// Returns the time since a node last reported queries for a collection, or `None` if none has to this leader.
    pub(crate) fn time_since_queried(&self, collection: CollectionId, now: Duration) -> Option<Duration> {
        self.last_queried.get(&collection).map(|time| now.saturating_sub(*time))
    }

    /// Records a user shard's event count, as if a heartbeat had reported it.
    #[cfg(test)]
    pub(crate) fn record_event_count(&mut self, shard: ShardId, events: u64) {
        self.shard_sizes.insert(shard, events);
    }

    /// Starts timers for whatever is new in the metadata, and drops observations that no longer apply.
    pub fn observe_metadata(&mut self, metadata: &ClusterMetadata, now: Duration) {
        self.observe_members(metadata, now);
        self.observe_collections(metadata, now);
        self.observe_replicas(metadata, now);
        self.observe_jobs(metadata, now);
        self.observe_models(metadata, now);
        self.observe_catalogs(metadata, now);
        self.observe_event_loads(metadata, now);
    }

    fn observe_members(&mut self, metadata: &ClusterMetadata, now: Duration) {
        self.last_seen.retain(|member, _| metadata.member(*member).is_some());
        self.catalog_budgets.retain(|node, _| metadata.is_node_alive(*node));
        self.replica_reports.retain(|node, _| metadata.is_node_alive(*node));
        self.days_until_disk_full.retain(|node, _| metadata.is_node_alive(*node));
        self.limits_reached.retain(|node, _| metadata.is_node_alive(*node));
        self.node_problems.retain(|node, _| metadata.is_node_alive(*node));
        self.undeclared_types.retain(|node, _| metadata.is_node_alive(*node));
        self.split_reports.retain(|node, _| metadata.is_node_alive(*node));

        self.dead_since.retain(|node, _| metadata.nodes.get(node).is_some_and(|node| !node.is_alive));
        for node in metadata.nodes.values().filter(|node| !node.is_alive) {
            self.dead_since.entry(node.id).or_insert(now);
        }
    }

    fn observe_collections(&mut self, metadata: &ClusterMetadata, now: Duration) {
        self.last_queried.retain(|id, _| metadata.collections.get(*id).is_some());
        self.known_since.retain(|id, _| metadata.collections.get(*id).is_some());
        for collection in metadata.collections.iter().filter(|collection| !collection.id.is_default()) {
            self.known_since.entry(collection.id).or_insert(now);
        }
    }

    fn observe_replicas(&mut self, metadata: &ClusterMetadata, now: Duration) {
        let incoming: BTreeSet<ReplicaId> =
            metadata.shards().filter_map(|shard| Some(shard.active_move?.new.id)).collect();
        self.moving_since.retain(|replica, _| incoming.contains(replica));
        for replica in incoming {
            self.moving_since.entry(replica).or_insert(now);
        }

        let existing: BTreeSet<ReplicaId> =
            metadata.hosted_shards().flat_map(|shard| shard.all_replicas().map(|replica| replica.id)).collect();
        self.acknowledged_indexes.retain(|replica, _| existing.contains(replica));
        self.stale_replicas.retain(|replica| existing.contains(replica));
        self.lagging_replicas.retain(|replica, _| existing.contains(replica));
        self.stored_bytes.retain(|shard, _| metadata.shard(*shard).is_some());
        self.seen_empty_ms.retain(|shard, _| metadata.shard(*shard).is_some());
        self.removed_events.retain(|shard, _| metadata.shard(*shard).is_some());
        self.migration_progress.retain(|shard, _| metadata.shard(*shard).is_some());
        self.shard_sizes.retain(|shard, _| metadata.shard(*shard).is_some());
        for shard in metadata.shards() {
            self.update_lagging_replicas(shard.id, &shard.serving_replicas, now);
        }
    }

    fn observe_jobs(&mut self, metadata: &ClusterMetadata, now: Duration) {
        let mut earlier = std::mem::take(&mut self.job_progress);
        for (_, job) in metadata.jobs().filter(|(_, job)| !job.state.is_finished()) {
            let current = ObservedJobProgress { state: job.state, epoch: job.epoch, progress: job.progress.clone() };
            let unchanged = earlier.remove(&job.id).filter(|(previous, _)| *previous == current);
            self.job_progress.insert(job.id, unchanged.unwrap_or((current, now)));
        }
    }

    fn observe_models(&mut self, metadata: &ClusterMetadata, now: Duration) {
        let earlier = std::mem::take(&mut self.validated_since);
        for collection in metadata.collections.active() {
            for model in collection.models.values().filter(|model| model.state == ModelState::Validated) {
                let key = (collection.id, model.version);
                self.validated_since.insert(key, earlier.get(&key).copied().unwrap_or(now));
            }
        }
    }

    fn observe_event_loads(&mut self, metadata: &ClusterMetadata, now: Duration) {
        self.event_loads.retain(|id, _| metadata.collections.get(*id).is_some());
        for collection in metadata.collections.active() {
            let Some(total_count) = self.total_event_count(collection) else { continue };
            let first_load =
                RecentEventCounter { total_count, recent_count: 0.0, delayed_count: 0.0, observed_at: now };
            let load = self.event_loads.entry(collection.id).or_insert(first_load);
            let elapsed = now.saturating_sub(load.observed_at);
            load.recent_count *= (-elapsed.div_duration_f64(RECENT_EVENT_LIFETIME)).exp();
            let max_rate =
                MAX_COUNTED_EVENTS_PER_SECOND * collection.shards_in_keyspace(Keyspace::Users).count() as f64;
            let new_count = load.delayed_count + total_count.saturating_sub(load.total_count) as f64;
            let counted = new_count.min(max_rate * elapsed.as_secs_f64());
            load.recent_count += counted;
            load.delayed_count = (new_count - counted).min(max_rate * MAX_COUNTING_DELAY.as_secs_f64());
            // A shard's new leader may briefly report less than the old one did.
            load.total_count = load.total_count.max(total_count);
            load.observed_at = now;
        }
    }

    fn observe_catalogs(&mut self, metadata: &ClusterMetadata, now: Duration) {
        let filled_shards = self.shard_sizes.iter().filter(|(_, size)| **size > 0);
        self.collections_with_data.extend(filled_shards.map(|(shard, _)| shard.collection));
        self.collections_with_data.retain(|id| metadata.collections.get(*id).is_some());

        let earlier = std::mem::take(&mut self.catalog_empty_since);
        for collection in metadata.collections.active() {
            let id = collection.id;
            let is_in_use =
                collection.live.is_some() || !collection.imports.is_empty() || self.collections_with_data.contains(&id);
            let mut item_shards = collection.shards_in_keyspace(Keyspace::Items);
            if is_in_use && item_shards.all(|shard| self.shard_size(shard.id) == Some(0)) {
                self.catalog_empty_since.insert(id, earlier.get(&id).copied().unwrap_or(now));
            }
        }
    }

    /// Returns how long every item shard has reported no visible item. It is zero for a catalog that was never used.
    pub(crate) fn time_with_empty_catalog(&self, collection: CollectionId, now: Duration) -> Duration {
        self.catalog_empty_since.get(&collection).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }

    /// Records which voters and serving replicas of a shard are missing committed entries. A replica's timer restarts
    /// whenever it reaches the index that it was missing.
    fn update_lagging_replicas(&mut self, shard: ShardId, serving_replicas: &[ReplicaPlacement], now: Duration) {
        let Some(membership) = self.reported_membership(shard).cloned() else { return };
        for member in membership.voters.iter().chain(serving_replicas) {
            let acknowledged =
                membership.acknowledged.iter().find(|(replica, _)| *replica == member.id).map(|(_, index)| *index);
            if self
                .lagging_replicas
                .get(&member.id)
                .is_some_and(|(missing_index, _)| acknowledged >= Some(*missing_index))
            {
                self.lagging_replicas.remove(&member.id);
            }
            if acknowledged < Some(membership.commit_index) {
                self.lagging_replicas.entry(member.id).or_insert((membership.commit_index, now));
            }
        }
    }

    /// Returns true if a shard's leader has reported that the replica has any of its log.
    pub(crate) fn has_acknowledged_entries(&self, replica: ReplicaId) -> bool {
        self.acknowledged_indexes.contains_key(&replica)
    }

    /// Returns how long a replica has been missing a committed entry, or `None` if it is not known to lag.
    pub(crate) fn time_lagging(&self, replica: ReplicaId, now: Duration) -> Option<Duration> {
        self.lagging_replicas.get(&replica).map(|(_, since)| now.saturating_sub(*since))
    }

    /// Finds the replicas of a restarted node that have lost acknowledged entries, and marks them as lost.
    ///
    /// `logs` holds the last log index of each of the node's shards. Returns each stale replica with the index that it
    /// had acknowledged, and whether more may be found once their shards have a leader. A replica is left out if its
    /// shard has no healthy majority without it; the leader then refills it in place.
    pub(crate) fn detect_stale_replicas(
        &mut self,
        metadata: &ClusterMetadata,
        node: NodeId,
        logs: &[(ShardId, u64)],
    ) -> (Vec<(ShardId, ReplicaId, u64)>, bool) {
        let last_indexes: BTreeMap<ShardId, u64> = logs.iter().copied().collect();
        let mut stale = Vec::new();
        let mut may_have_more = false;
        for shard in metadata.hosted_shards() {
            let mut members = shard.replicas.iter().chain(&shard.serving_replicas);
            let Some(replica) = members.find(|replica| replica.node == node) else { continue };
            let Some(acknowledged_index) = self.acknowledged_indexes.get(&replica.id).copied() else { continue };
            let last_index = last_indexes.get(&shard.id).copied();
            let is_healthy_peer = |other: &&ReplicaPlacement| {
                other.id != replica.id && metadata.is_node_alive(other.node) && !self.is_lost(other.id)
            };
            let healthy_peers = shard.replicas.iter().filter(is_healthy_peer).count();
            let has_majority_without_it = healthy_peers * 2 > shard.replicas.len();
            if last_index >= Some(acknowledged_index) || !has_majority_without_it {
                continue;
            }
            match self.reported_membership(shard.id) {
                Some(_) => stale.push((shard.id, replica.id, acknowledged_index)),
                None => may_have_more = true,
            }
        }
        self.stale_replicas.extend(stale.iter().map(|(_, replica, _)| *replica));
        (stale, may_have_more)
    }

    /// Returns for how long this coordinator has known a collection as the leader.
    pub(crate) fn time_observed(&self, collection: CollectionId, now: Duration) -> Duration {
        let since = if collection.is_default() { Some(&self.leading_since) } else { self.known_since.get(&collection) };
        since.map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }

    /// Returns the time since a member was last heard from or, if it never was, since this leader's election.
    pub(crate) fn time_since_last_seen(&self, member: NodeId, now: Duration) -> Duration {
        now.saturating_sub(self.last_seen.get(&member).copied().unwrap_or(self.leading_since))
    }

    /// Returns true if this leader has heard from the member.
    pub(crate) fn has_seen(&self, member: NodeId) -> bool {
        self.last_seen.contains_key(&member)
    }

    /// Returns the time since this leader first saw the node marked as down.
    pub(crate) fn time_dead(&self, node: NodeId, now: Duration) -> Duration {
        self.dead_since.get(&node).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }

    /// Returns the time since this leader first saw the move that creates the replica.
    pub(crate) fn time_moving(&self, replica: ReplicaId, now: Duration) -> Duration {
        self.moving_since.get(&replica).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }

    /// Returns a shard's membership as its leader reported it. If two replicas claim to lead, the higher term wins.
    pub(crate) fn reported_membership(&self, shard: ShardId) -> Option<&GroupMembership> {
        let memberships =
            self.replica_reports.values().flat_map(|replicas| replicas.of_shard(shard)).filter_map(leader_membership);
        memberships.max_by_key(|membership| (membership.term, membership.index))
    }

    /// Returns the number of events ever accepted, or `None` until every user shard has reported its count.
    pub(crate) fn total_event_count(&self, collection: &CollectionState) -> Option<u64> {
        let mut shards = collection.shards_in_keyspace(Keyspace::Users);
        shards.try_fold(0_u64, |sum, shard| sum.checked_add(self.shard_size(shard.id)?))
    }

    /// Returns true if a replica was reported as lost, or has lost acknowledged entries.
    pub(crate) fn is_lost(&self, replica: ReplicaId) -> bool {
        self.stale_replicas.contains(&replica)
            || self.replica_reports.values().any(|replicas| replicas.lost.contains(&replica))
    }

    /// Returns the time since a job last made progress.
    pub(crate) fn time_without_progress(&self, job: &TrainingJob, now: Duration) -> Duration {
        self.job_progress.get(&job.id).map_or(Duration::ZERO, |(_, since)| now.saturating_sub(*since))
    }

    /// Returns how long a version has been waiting to be staged.
    pub(crate) fn time_since_validated(&self, collection: CollectionId, version: u64, now: Duration) -> Duration {
        self.validated_since.get(&(collection, version)).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }
}

fn leader_membership(report: &ReplicaReport) -> Option<&GroupMembership> {
    match &report.condition {
        ReplicaCondition::Leader(membership) => Some(membership),
        _ => None,
    }
}
