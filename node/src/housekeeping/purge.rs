//! This node's part of a purge, which removes erased and deleted personal data from all its files.
//!
//! 1. All user shards are marked with the purge's number, and the erasures that are half done are finished.
//! 2. Each local replica catches up, including the deletion of the events that have expired. If it has deleted anything
//!    since its last purge, it replaces its Raft snapshot and truncates its log. Expired data waits for a full purge.
//! 3. The journal is compacted and the store is rewritten.
//! 4. The old store is deleted once the jobs, backups and exports that read it have ended, or after `purge_wait_s`.
//! 5. If a collection was deleted, the model parts that no other one has are removed.
//! 6. The node reports to the coordinators.
//!
//! Every step can be repeated, and nothing is recorded before the last, so after a crash the purge simply starts again.
//! A collection that keeps failing at step 1 or 2 is left for a later run, so that it does not hold up the others.

use crate::housekeeping::event_expiry::has_expired_for_purge;
use crate::housekeeping::store_rewrite::StoreRewriter;
use crate::internal_error;
use crate::membership::coordinators::RemoteCoordinators;
use crate::models::part_cleanup::remove_unused_parts;
use crate::models::part_store::PartStore;
use crate::replicas::local_replica::{LocalReplica, LocalReplicas};
use crate::replicas::membership_reconciler::replica_key;
use crate::replicas::replica_manager::PURGED_THROUGH_KEY;
use crate::training::comparison::ComparisonStore;
use crate::training::snapshot::TrainingSnapshots;
use docent_gateway::Gateway;
use docent_gateway::data::purges::PurgeAccess;
use docent_journal::Journal;
use docent_meta::LocalMetaStore;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_runtime::{BlockingExecutor, Deadline};
use docent_shard::users::purge::read_purge_record;
use docent_train::TrainingWorker;
use docent_types::metadata::ClusterMetadata;
use docent_types::purge::{PurgeProgress, PurgeReport, ReplicaPurgeState};
use docent_types::retention::EventRetention;
use docent_types::{CollectionId, Error, ErrorKind, Keyspace, NodeId, ReplicaId, Result, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

/// The pause after an attempt that failed before it wrote anything, and between attempts to report.
const SHORT_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after an attempt that failed while it rewrote files, which is expensive to repeat.
const LONG_RETRY_PAUSE: Duration = Duration::from_secs(30);
/// A purge that has been blocked for this long is reported as failing, and no longer delays readiness.
const FAILING_AFTER: Duration = Duration::from_secs(10);
/// The time that a replica gets to catch up in one attempt.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time for which erased data waits for the automatic expiry of all local replicas together.
const MAX_AUTOMATIC_EXPIRY_WAIT: Duration = Duration::from_secs(600);
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between checks for readers of the old store, whose end no event signals.
const READER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time for which a state that was pinned for a digest or a training snapshot can still be claimed.
const UNCLAIMED_PIN_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The number of the last purge that need not delay this node's readiness, because it has finished here or is blocked.
#[derive(Clone, Default)]
pub(crate) struct PurgeReadiness(Arc<AtomicU64>);

impl PurgeReadiness {
    /// Returns the reason why a starting node is not ready, if it has yet to purge.
    pub(crate) fn not_ready_reason(&self, metadata: &ClusterMetadata) -> Option<String> {
        let number = metadata.purges.latest;
        (self.0.load(Ordering::Relaxed) < number).then(|| format!("this node has not finished purge {number} yet"))
    }

    fn stop_waiting_for(&self, number: u64) {
        self.0.fetch_max(number, Ordering::Relaxed);
    }

    /// Ends the wait for all purges. One that ran since the node started covers what the node missed, and waiting for
    /// newer ones could keep a slow node from ever becoming ready.
    fn stop_waiting(&self) {
        self.stop_waiting_for(u64::MAX);
    }
}

/// The task that runs this node's part of each purge.
pub(crate) struct Purger {
    pub(crate) node: NodeId,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) coordinators: RemoteCoordinators,
    pub(crate) gateway: Gateway,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) meta_store: LocalMetaStore,
    pub(crate) journal: Journal,
    pub(crate) store: StoreRewriter,
    pub(crate) part_store: Arc<PartStore>,
    pub(crate) training_snapshots: Arc<TrainingSnapshots>,
    pub(crate) worker: Arc<TrainingWorker>,
    pub(crate) comparisons: Arc<ComparisonStore>,
    pub(crate) threads: BlockingExecutor,
    pub(crate) readiness: PurgeReadiness,
    /// The longest wait for jobs, backups and exports that began before the purge.
    pub(crate) reader_timeout: Duration,
}

/// The work of one purge on this node.
#[derive(Default)]
struct PurgePlan {
    number: u64,
    /// The local replicas of user shards that have applied the purge's mark.
    hosted: Vec<ReplicaId>,
    /// Those among them that may have deleted something since they were last purged.
    to_truncate: Vec<Arc<LocalReplica>>,
    /// Replicas that were deleted here, and whose records may remain in the journal and the store.
    deleted: Vec<ReplicaId>,
    /// False if no file can hold anything that the purge would remove.
    must_rewrite: bool,
    /// Whether a collection was deleted since this node's last purge.
    has_deleted_collection: bool,
    /// The reason why some collection is left out, if one is.
    obstacle: Option<Error>,
    /// When the first wait for expired events began.
    waiting_since: Option<Instant>,
}

impl Purger {
    /// Purges whenever the cluster metadata asks for it, for the life of the node.
    pub(crate) async fn run(self) -> Result<()> {
        let mut metadata_watch = self.cluster_metadata.clone();
        let mut purged_through: u64 = self.meta_store.get(PURGED_THROUGH_KEY).map_err(internal_error)?.unwrap_or(0);
        self.readiness.stop_waiting_for(purged_through);
        let mut blocked_since = None;

        loop {
            metrics::gauge!("docent_purge_number").set(purged_through as f64);
            let metadata = metadata_watch.borrow_and_update().clone();
            let number = metadata.purges.latest;
            let is_due = purged_through < number || metadata.purges.pending_nodes().contains(&self.node);
            if !is_due {
                blocked_since = None;
                if metadata_watch.changed().await.is_err() {
                    return Ok(());
                }
                continue;
            }

            let started_at = Instant::now();
            let may_leave_out = blocked_since.is_some_and(|time: Instant| time.elapsed() >= FAILING_AFTER);
            let mut plan = match self.plan(&metadata, purged_through, may_leave_out).await {
                Ok(plan) => plan,
                Err(error) => {
                    let is_failing = blocked_since.get_or_insert(started_at).elapsed() >= FAILING_AFTER;
                    self.report_failure(number, &error, is_failing).await;
                    tokio::time::sleep(SHORT_RETRY_PAUSE).await;
                    continue;
                }
            };
            let obstacle = plan.obstacle.take();
            if obstacle.is_none() {
                blocked_since = None;
            }
            if plan.must_rewrite
                && let Err(error) = self.rewrite_files(&mut plan).await
            {
                // A replica that was deleted meanwhile is no failure, and needs only a new plan.
                let is_outdated = !self.are_all_open(&plan.hosted);
                drop(plan);
                self.report_failure(number, &error, !is_outdated).await;
                tokio::time::sleep(if is_outdated { SHORT_RETRY_PAUSE } else { LONG_RETRY_PAUSE }).await;
                continue;
            }

            self.meta_store.put(PURGED_THROUGH_KEY, &number).map_err(internal_error)?;
            purged_through = number;
            self.readiness.stop_waiting();
            let outcome = if plan.must_rewrite { "rewritten" } else { "nothing_to_remove" };
            metrics::counter!("docent_purges_total", "outcome" => outcome).increment(1);
            metrics::histogram!("docent_purge_seconds").record(started_at.elapsed().as_secs_f64());
            tracing::info!(number, outcome, elapsed = ?started_at.elapsed(), "finished a purge");
            self.report_finished(plan).await;
            if let Some(error) = obstacle {
                self.report_failure(number, &error, true).await;
            }
        }
    }

    fn are_all_open(&self, replica_ids: &[ReplicaId]) -> bool {
        let open_ids: BTreeSet<ReplicaId> = self.replicas.all().iter().map(|replica| replica.replica_id).collect();
        replica_ids.iter().all(|id| open_ids.contains(id))
    }

    /// Brings the local replicas up to the purge's mark, and finds out what must be rewritten. With `may_leave_out`, a
    /// collection's failure fails the plan only if nothing else is left to do.
    async fn plan(&self, metadata: &ClusterMetadata, purged_through: u64, may_leave_out: bool) -> Result<PurgePlan> {
        let number = metadata.purges.latest;
        let mut known_shards = BTreeSet::new();
        let mut pending: BTreeMap<CollectionId, Vec<(ReplicaId, ReplicaPurgeState)>> = BTreeMap::new();
        for (id, state) in metadata.purges.replicas.iter().filter(|(_, state)| state.node == self.node) {
            known_shards.insert(state.shard);
            if purged_through.min(state.purged_through) < number {
                pending.entry(state.shard.collection).or_default().push((*id, *state));
            }
        }

        // An old copy of the data directory can bring back replicas that the cluster metadata has forgotten.
        for shard in self.journal.group_ids().into_iter().filter_map(ShardId::from_group) {
            let must_be_purged =
                shard.keyspace == Keyspace::Users || metadata.collections.get(shard.collection).is_none();
            if must_be_purged && !known_shards.contains(&shard) {
                return Err(waiting_error(format!("the former replica of shard {shard} is deleted")));
            }
        }

        let has_deleted_collection = purged_through < metadata.purges.after_deleted_collection;
        let mut plan = PurgePlan { number, has_deleted_collection, ..PurgePlan::default() };
        for replicas in pending.values() {
            if let Err(error) = self.plan_collection(metadata, purged_through, replicas, &mut plan).await {
                // After a return to an old copy, only the data directory's own number shows what is left to purge.
                let is_old_copy = replicas.iter().any(|(_, state)| state.purged_through > purged_through);
                if !may_leave_out || is_old_copy {
                    return Err(error);
                }
                plan.obstacle = Some(error);
            }
        }
        if plan.hosted.is_empty()
            && plan.deleted.is_empty()
            && let Some(error) = plan.obstacle
        {
            return Err(error);
        }

        let has_missed_purges = purged_through < metadata.purges.completed;
        plan.must_rewrite =
            !plan.to_truncate.is_empty() || !plan.deleted.is_empty() || has_missed_purges || has_deleted_collection;
        if plan.must_rewrite {
            self.store.ensure_free_space().await?;
        }
        Ok(plan)
    }

    /// Adds the present and former local replicas of one collection to the plan.
    async fn plan_collection(
        &self,
        metadata: &ClusterMetadata,
        purged_through: u64,
        replicas: &[(ReplicaId, ReplicaPurgeState)],
        plan: &mut PurgePlan,
    ) -> Result<()> {
        let mut hosted = Vec::new();
        for (id, state) in replicas {
            if metadata.is_replica_hosted(state.shard, *id) {
                hosted.push((self.serving_replica(state.shard, *id)?, state.purged_through));
            } else {
                self.ensure_deleted(metadata, state.shard, *id)?;
                plan.deleted.push(*id);
            }
        }
        let Some((first, _)) = hosted.first() else { return Ok(()) };
        let collection = metadata.collections.require(first.shard_id.collection)?;
        PurgeAccess::new(&self.gateway.in_collection(collection.id)?).prepare_purge(plan.number).await?;

        for (replica, reported_through) in hosted {
            self.catch_up(&replica, plan).await?;
            let record = read_purge_record(&*replica.view()?)?;
            plan.hosted.push(replica.replica_id);
            // The data directory's own number is the lower one if it was restored from an old copy.
            let through = purged_through.min(reported_through);
            let has_removed_data = record.needed > 0 && collection.covering_purge(record.needed) > through;
            let has_expired_data = record
                .needed_for_expiry
                .is_some_and(|needed| needed > 0 && metadata.purges.must_remove_expired(needed, through));
            if has_removed_data || has_expired_data {
                plan.to_truncate.push(replica);
            }
        }
        Ok(())
    }

    /// Waits until a replica has applied the purge's mark, and the deletion of all events that had expired before it.
    /// Only a retention period promises that deletion, so without one the wait is bounded.
    async fn catch_up(&self, replica: &LocalReplica, plan: &mut PurgePlan) -> Result<()> {
        let number = plan.number;
        let gateway = self.gateway.in_collection(replica.shard_id.collection)?;
        let started_at = Instant::now();
        loop {
            // Repeating the mark ends the wait with an error if the shard loses its leader or this replica its contact.
            let index = PurgeAccess::new(&gateway).mark_purge(replica.shard_id, number).await?;
            let catching_up = format!("catching up with the leader of shard {}", replica.shard_id);
            Deadline::after(CATCH_UP_TIMEOUT).run_with_timeout(&catching_up, replica.wait_until_applied(index)).await?;
            let metadata = self.cluster_metadata.borrow().clone();
            if has_expired_for_purge(replica, &metadata, number)? {
                return Ok(());
            }
            let schema = &metadata.collections.require(replica.shard_id.collection)?.schema;
            let waited = plan.waiting_since.get_or_insert(started_at).elapsed();
            if waited >= MAX_AUTOMATIC_EXPIRY_WAIT && !EventRetention::from_schema(schema).is_enabled() {
                tracing::warn!(
                    shard = %replica.shard_id,
                    "purging before the automatic expiry has finished; check docent_event_expiry_errors_total"
                );
                return Ok(());
            }

            if started_at.elapsed() >= FAILING_AFTER {
                self.readiness.stop_waiting();
            }
            self.report_step("waiting until the expired events are deleted").await;
            tokio::time::sleep(SHORT_RETRY_PAUSE).await;
        }
    }

    /// Returns a replica that owns its slots. The child of an unfinished split may lack its parent's latest erasures.
    fn serving_replica(&self, shard: ShardId, id: ReplicaId) -> Result<Arc<LocalReplica>> {
        match self.replicas.get(shard) {
            Ok(replica) if replica.replica_id == id && replica.split.owns_slots() => Ok(replica),
            Ok(replica) if replica.replica_id == id => {
                Err(waiting_error(format!("the split that shard {shard} is part of has ended")))
            }
            _ => Err(waiting_error(format!("the replica of shard {shard} is open"))),
        }
    }

    fn ensure_deleted(&self, metadata: &ClusterMetadata, shard: ShardId, id: ReplicaId) -> Result<()> {
        let recorded_id: Option<ReplicaId> = self.meta_store.get(&replica_key(shard)).map_err(internal_error)?;
        let is_open = self.replicas.get(shard).is_ok_and(|replica| replica.replica_id == id);
        let is_lost = self.replicas.lost_replica(shard) == Some(id);
        let has_successor = metadata
            .hosted_shard(shard)
            .is_some_and(|shard| shard.all_replicas().any(|replica| replica.node == self.node));
        let has_log = !has_successor && self.journal.group_ids().contains(&shard.group());
        if is_open || is_lost || has_log || recorded_id == Some(id) || metadata.pending_deletions.contains_key(&id) {
            return Err(waiting_error(format!("the former replica of shard {shard} is deleted")));
        }
        Ok(())
    }

    async fn rewrite_files(&self, plan: &mut PurgePlan) -> Result<()> {
        let started_at = Instant::now();
        if plan.has_deleted_collection {
            // The metadata must show every job and restore that has written a part by now.
            let progress = PurgeProgress { message: "removing a deleted collection".to_owned(), is_failing: false };
            let index = self.send_report(PurgeReport::Progress(progress)).await?;
            self.cluster_metadata.clone().wait_for(|metadata| metadata.index >= index).await.map_err(internal_error)?;
        }
        // A job that has started may hold the state from before the mark, in its snapshot and in its checkpoints.
        let metadata = self.cluster_metadata.borrow().clone();
        let started_jobs = metadata.jobs().map(|(_, job)| job).filter(|job| !job.state.is_finished() && job.epoch > 0);
        let earlier_jobs: Vec<u64> = started_jobs.map(|job| job.id).collect();

        self.report_step("step 1 of 3: replacing Raft snapshots and compacting the journal").await;
        // A replica that is deleted during the purge pins the old store for as long as the plan holds it.
        for replica in plan.to_truncate.drain(..) {
            let truncated = replica.group.truncate_applied_log().await;
            truncated
                .map_err(|error| internal_error(format!("cannot truncate the log of {}: {error}", replica.shard_id)))?;
        }
        self.compact_journal().await?;

        self.report_step("step 2 of 3: rewriting the store").await;
        self.store.rewrite().await?;

        // Waiting for readers must not keep a node that has just started from serving.
        if !earlier_jobs.is_empty() {
            self.readiness.stop_waiting();
        }
        self.report_step("step 3 of 3: waiting for the jobs, backups and exports that began before the purge").await;
        let deadline = Deadline::after(self.reader_timeout);
        self.wait_for_jobs(&earlier_jobs, deadline).await?;
        self.remove_old_store(deadline).await?;
        if plan.has_deleted_collection {
            self.remove_unused_parts(started_at).await?;
        }
        self.clear_caches()
    }

    async fn remove_unused_parts(&self, arrived_before: Instant) -> Result<()> {
        let metadata = self.cluster_metadata.borrow().clone();
        let part_store = self.part_store.clone();
        let remove = move || remove_unused_parts(&part_store, &metadata, |arrived_at| arrived_at >= arrived_before);
        self.threads.run_blocking(remove).await.map_err(internal_error)?.map(drop)
    }

    async fn compact_journal(&self) -> Result<()> {
        let (sender, receiver) = oneshot::channel();
        self.journal.compact(Box::new(move |result| drop(sender.send(result))));
        receiver.await.map_err(internal_error)?.map_err(internal_error)
    }

    /// Waits until `jobs` have finished, and cancels those that have not by `deadline`.
    async fn wait_for_jobs(&self, jobs: &[u64], deadline: Deadline) -> Result<()> {
        let mut metadata_watch = self.cluster_metadata.clone();
        for &job in jobs {
            let finished = metadata_watch.wait_for(|metadata| !is_job_unfinished(metadata, job));
            if tokio::time::timeout(deadline.remaining(), finished).await.is_ok() {
                continue;
            }
            let Some(collection) = metadata_watch.borrow().job(job).map(|(collection, _)| collection.id) else {
                continue;
            };
            tracing::warn!(job, "cancelling a training job that has held up a purge for purge_wait_s; train again");
            let request = CoordinatorRequest::CancelJob(job).in_collection(collection);
            self.coordinators.call(&request, Deadline::after(COORDINATOR_TIMEOUT)).await?;
            metadata_watch.wait_for(|metadata| !is_job_unfinished(metadata, job)).await.map_err(internal_error)?;
        }
        Ok(())
    }

    /// Deletes the old store once nothing reads it. After `deadline`, the remaining readers fail instead.
    async fn remove_old_store(&self, deadline: Deadline) -> Result<()> {
        // Unclaimed pins would otherwise last for minutes. Each is dropped by the second call that sees it.
        self.expire_unclaimed_pins();
        let mut second_expiry = Some(Deadline::after(UNCLAIMED_PIN_GRACE_PERIOD));
        loop {
            if self.store.remove_replaced_files(deadline.has_passed()).await? {
                return Ok(());
            }
            tokio::time::sleep(READER_POLL_INTERVAL).await;
            if second_expiry.take_if(|expiry| expiry.has_passed()).is_some() {
                self.expire_unclaimed_pins();
            }
        }
    }

    fn expire_unclaimed_pins(&self) {
        for replica in self.replicas.all() {
            replica.store.digests().expire_pins();
        }
    }

    /// Drops the histories that training has cached, and deletes the checkpoints, examples and lists of finished jobs.
    fn clear_caches(&self) -> Result<()> {
        let metadata = self.cluster_metadata.borrow().clone();
        self.comparisons.purge(&metadata);
        self.worker.purge(|job| self.training_snapshots.may_be_running(&metadata, job)).map_err(internal_error)
    }

    async fn report_step(&self, message: &str) {
        self.report_progress(PurgeProgress { message: message.to_owned(), is_failing: false }).await;
    }

    async fn report_failure(&self, number: u64, error: &Error, is_failing: bool) {
        tracing::debug!(number, %error, "a purge cannot continue yet and will be tried again");
        if is_failing {
            metrics::counter!("docent_purges_total", "outcome" => "failed").increment(1);
            self.readiness.stop_waiting();
        }
        self.report_progress(PurgeProgress { message: error.message.clone(), is_failing }).await;
    }

    /// Reports progress if it is new. A purge does not depend on these reports, so a failure is ignored.
    async fn report_progress(&self, progress: PurgeProgress) {
        let is_new = self.cluster_metadata.borrow().purges.progress.get(&self.node) != Some(&progress);
        if is_new && let Err(error) = self.send_report(PurgeReport::Progress(progress)).await {
            tracing::debug!(%error, "could not report the progress of a purge");
        }
    }

    /// Reports a finished purge, and waits until the local cluster metadata shows it, so that it is not repeated.
    async fn report_finished(&self, plan: PurgePlan) {
        let report = PurgeReport::Finished { number: plan.number, hosted: plan.hosted, deleted: plan.deleted };
        loop {
            match self.send_report(report.clone()).await {
                Ok(index) => {
                    // This fails only if the node is stopping.
                    drop(self.cluster_metadata.clone().wait_for(|metadata| metadata.index >= index).await);
                    return;
                }
                Err(error) => tracing::debug!(%error, "could not report a finished purge; retrying"),
            }
            tokio::time::sleep(SHORT_RETRY_PAUSE).await;
        }
    }

    /// Sends a report, and returns the index of the cluster metadata that includes it.
    async fn send_report(&self, report: PurgeReport) -> Result<u64> {
        let request = CoordinatorRequest::ReportPurge { node: self.node, report };
        match self.coordinators.call(&request, Deadline::after(COORDINATOR_TIMEOUT)).await? {
            CoordinatorResponse::MetadataIndex(index) => Ok(index),
            _ => Err(internal_error("the coordinator sent an unexpected response")),
        }
    }
}

fn is_job_unfinished(metadata: &ClusterMetadata, job: u64) -> bool {
    metadata.job(job).is_some_and(|(_, job)| !job.state.is_finished())
}

fn waiting_error(condition: String) -> Error {
    Error::new(ErrorKind::Unavailable, format!("waiting until {condition}"))
}
