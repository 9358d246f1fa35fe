//! Runs the jobs that the catalog gives to this node.

use super::input_planner::InputPlanner;
use super::snapshot::TrainingSnapshots;
use super::transport::RpcWorkerTransport;
use crate::membership::RemoteCoordinators;
use crate::part_store::PartStore;
use docent_model::evaluation::EvaluationReport;
use docent_placement::initial::SLOTS_PER_VIRTUAL_WORKER;
use docent_proto::internal::coordinator::{CoordinatorRequest, JobReport, JobUpdate, TrainedModel};
use docent_rpc::PeerClient;
use docent_runtime::{Clock, Deadline, OnExit, Supervisor};
use docent_train::algorithm::TrainableAlgorithms;
use docent_train::driver::TrainingDriver;
use docent_train::plan::{DatasetCounts, TrainingPhase};
use docent_train::{
    CheckpointPlan, EvaluationSettings, HoldoutStrategy, JobPlan, JobResult, JobSettings, LiveBaseline, LiveComparison,
    PartRef, PopularityBaseline, PublishedPart, TrainingProgress, TrainingWorker, VIRTUAL_WORKERS,
};
use docent_types::metadata::{ClusterMetadata, JobProgress, JobState, ModelPart, ProgressSample, TrainingJob};
use docent_types::quality::{BASELINE_METRICS, LIVE_COMPARISON_METRICS};
use docent_types::schema::Schema;
use docent_types::training::{
    AlgorithmRegistry, AlgorithmSettings, DatasetSize, HoldoutSplit, TrainSettings, TrainingDataLimits,
};
use docent_types::{Error, ErrorKind, Keyspace, LogPosition, NodeId, Result, SLOTS, Slot, SlotRange};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// Timeout for reporting on a job to the coordinator.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for one phase on a host.
const PHASE_TIMEOUT: Duration = Duration::from_secs(3_000);
/// Users that a model is measured with, about: with as many the 95 % interval of its NDCG is some 3 % wide to either side, and in a large cluster measuring
/// all would take longer than training.
const MAX_EVALUATED_USERS: u32 = 12_288;
/// Interval at which the worker is told to drop expired state.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// Timeout for transferring one page between hosts.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Drives jobs from this node.
#[derive(Clone)]
pub struct JobRunner {
    /// The families that this node trains.
    pub algorithms: TrainableAlgorithms,
    /// This node.
    pub node: NodeId,
    /// Holds merges back while the input is pinned.
    pub gateway: docent_gateway::Gateway,
    pub peer_client: Arc<dyn PeerClient>,
    /// Receives the job reports.
    pub coordinators: RemoteCoordinators,
    /// Stores the global part.
    pub part_store: Arc<PartStore>,
    /// Pins of this node, dropped when their job is over.
    pub training_snapshots: Arc<TrainingSnapshots>,
    /// This node's share of the work; forgets the checkpoints of jobs that are over.
    pub worker: Arc<TrainingWorker>,
    /// Least time between two checkpoints.
    pub checkpoint_interval: Duration,
    /// For progress and checkpoints alone.
    pub clock: Arc<dyn Clock>,
}

impl JobRunner {
    /// Follows the catalog: starts attempts that are this node's, ends those that are not any more.
    pub async fn run(self, mut catalog: watch::Receiver<Arc<ClusterMetadata>>, supervisor: Supervisor) -> Result<()> {
        let mut attempts: BTreeMap<(u64, u64), CancellationToken> = BTreeMap::new();
        loop {
            let current = catalog.borrow_and_update().clone();
            let is_mine = |job: &&TrainingJob| job.state == JobState::Running && job.driver == Some(self.node);
            let mine: BTreeMap<(u64, u64), &TrainingJob> =
                current.jobs.values().filter(is_mine).map(|job| ((job.id, job.epoch), job)).collect();
            attempts.iter().filter(|(attempt, _)| !mine.contains_key(attempt)).for_each(|(_, cancel)| cancel.cancel());
            attempts.retain(|attempt, _| mine.contains_key(attempt));
            for (attempt, job) in mine {
                attempts
                    .entry(attempt)
                    .or_insert_with(|| self.start_attempt(job.clone(), catalog.clone(), &supervisor));
            }
            self.training_snapshots.retain(|job| !is_job_finished(&current, job));
            self.worker.evict_finished_jobs(|job| !is_job_finished(&current, job));
            tokio::select! {
                changed = catalog.changed() => if changed.is_err() { return Ok(()) },
                () = tokio::time::sleep(CLEANUP_INTERVAL) => {} // what is kept too long ends by time alone
                () = supervisor.cancelled() => {
                    attempts.values().for_each(CancellationToken::cancel);
                    return Ok(());
                }
            }
        }
    }

    fn start_attempt(
        &self,
        job: TrainingJob,
        catalog: watch::Receiver<Arc<ClusterMetadata>>,
        supervisor: &Supervisor,
    ) -> CancellationToken {
        let cancel = CancellationToken::new();
        let (drive, token, inner) = (self.clone(), cancel.clone(), supervisor.clone());
        supervisor.spawn_cancellable("training driver", OnExit::Log, async move {
            tracing::info!(job = job.id, attempt = job.epoch, "training starts");
            let (sender, receiver) = mpsc::channel(64);
            let reporter = drive.clone();
            let attempt = (job.id, job.epoch);
            inner.spawn_cancellable("training reports", OnExit::Log, async move {
                reporter.report_progress(attempt, receiver).await
            });
            let update = match drive.run_attempt(&job, &catalog, sender, token.clone()).await {
                Ok(model) => JobUpdate::Finished(model),
                Err(_) if token.is_cancelled() => return Ok(()),
                Err(error) => {
                    tracing::warn!(job = job.id, attempt = job.epoch, %error, "training attempt failed");
                    let is_retryable = !matches!(error.kind, ErrorKind::Invalid);
                    JobUpdate::Failed { error: error.message, is_retryable }
                }
            };
            drive.report_until_acknowledged(attempt, update).await
        });
        cancel
    }

    /// Reports what must not be lost: a finished model is not thrown away because no coordinator answers just now.
    async fn report_until_acknowledged(&self, attempt: (u64, u64), update: JobUpdate) -> Result<()> {
        loop {
            match self.report(attempt, update.clone()).await {
                Err(error) if error.kind == ErrorKind::Unavailable => {
                    tracing::warn!(job = attempt.0, %error, "a training job's report was not heard; telling it again");
                }
                heard => return heard,
            }
        }
    }

    async fn report(&self, (job, epoch): (u64, u64), update: JobUpdate) -> Result<()> {
        let report = CoordinatorRequest::ReportJob(JobReport { job, epoch, driver: self.node, update });
        self.coordinators.call(&report, Deadline::after(REPORT_TIMEOUT)).await.map(drop)
    }

    /// Reports the newest progress; older ones that wait are skipped.
    async fn report_progress(&self, attempt: (u64, u64), mut progress: mpsc::Receiver<ProgressSample>) -> Result<()> {
        while let Some(mut newest) = progress.recv().await {
            while let Ok(newer) = progress.try_recv() {
                newest = newer;
            }
            if let Err(error) = self.report(attempt, JobUpdate::Progress(newest)).await {
                tracing::debug!(%error, "progress was not heard");
            }
        }
        Ok(())
    }

    async fn run_attempt(
        &self,
        job: &TrainingJob,
        catalog: &watch::Receiver<Arc<ClusterMetadata>>,
        progress: mpsc::Sender<ProgressSample>,
        cancel: CancellationToken,
    ) -> Result<TrainedModel> {
        // A study's trial combines values that were only checked one by one.
        self.algorithm_registry().parse_settings((&job.settings).into())?;
        let schema = job_schema(&catalog.borrow(), job)?;
        let input = InputPlanner {
            peer_client: &*self.peer_client,
            gateway: &self.gateway,
            job,
            cluster_metadata: catalog,
            schema,
        }
        .plan_input()
        .await?;
        // Borrowed once: with a second borrow beside it, a change that comes in between waits for this thread, and this thread for the change.
        let current = catalog.borrow().clone();
        let mut plan = JobPlan {
            job: job.id,
            job_epoch: job.epoch,
            settings: job_settings(&job.settings),
            warm_start_parts: warm_start_parts(&current, &job.settings.algorithm)?,
            live_baseline: live_baseline(&current, &job.settings),
            assignment: input.assignment,
            checkpoints: Some(CheckpointPlan {
                input_hash: input.snapshot_hash,
                checkpoint_replicas: input.checkpoint_replicas,
                nodes: input.nodes,
                interval: self.checkpoint_interval,
            }),
            phase_timeout: PHASE_TIMEOUT,
            page_timeout: PAGE_TIMEOUT,
        };
        let clock = self.clock.clone();
        let driver = TrainingDriver::new(self.algorithms.clone(), Arc::new(move || clock.monotonic()));
        let peers = Arc::new(RpcWorkerTransport(self.peer_client.clone()));
        // A full queue means that newer progress is on its way.
        let tell = move |step: TrainingProgress| {
            record_progress_metrics(&step);
            drop(progress.try_send(to_progress_sample(&step)));
        };
        if job.settings.algorithm.is_unresolved() {
            let mut counts =
                driver.count_dataset(&plan, peers.clone(), tell.clone(), &cancel).await.map_err(train_error)?;
            let settings =
                self.algorithm_registry().resolve_algorithm(job.settings.clone(), !counts.has_side_information)?;
            if settings.algorithm.name != job.settings.algorithm.name {
                // Each family holds out in its own way, so the counts differ.
                plan.settings = job_settings(&settings);
                counts =
                    driver.count_dataset(&plan, peers.clone(), tell.clone(), &cancel).await.map_err(train_error)?;
            }
            plan.settings = job_settings(&self.resolve_settings(job, settings, counts).await?);
        }
        let outcome = driver.run(plan, peers, tell, cancel).await.map_err(train_error)?;
        let hash = self.part_store.put(&outcome.global)?;
        to_trained_model(self.node, input.snapshot_positions, &outcome, hash)
    }
}

/// The schema in force when the job was queued. All hosts and attempts use it.
fn job_schema(catalog: &ClusterMetadata, job: &TrainingJob) -> Result<Arc<Schema>> {
    let lacks = || {
        Error::new(
            ErrorKind::Internal,
            format!("the catalog has lost schema {} of job {}", job.schema_revision, job.id),
        )
    };
    catalog.schema_at_revision(job.schema_revision).cloned().ok_or_else(lacks)
}

impl JobRunner {
    fn algorithm_registry(&self) -> AlgorithmRegistry {
        self.algorithms.iter().map(|family| *family as _).collect()
    }

    /// Decides what a job's settings leave to the data. The catalog has it before anything is trained: a later attempt, maybe on newer data, trains
    /// the same model.
    async fn resolve_settings(
        &self,
        job: &TrainingJob,
        mut settings: TrainSettings,
        counts: DatasetCounts,
    ) -> Result<TrainSettings> {
        let DatasetCounts { users, items, positives, .. } = counts;
        self.algorithm_registry()
            .resolve_data_dependent(&mut settings.algorithm, DatasetSize { users, items, positives })?;
        self.report_until_acknowledged((job.id, job.epoch), JobUpdate::SettingsResolved(settings.algorithm.clone()))
            .await?;
        tracing::info!(job = job.id, users, items, positives, algorithm = ?settings.algorithm, "settings follow the data");
        Ok(settings)
    }
}

/// The parts of the version that a job goes on from. The job names it since it was queued, so that every attempt goes on from the same one.
fn warm_start_parts(catalog: &ClusterMetadata, algorithm: &AlgorithmSettings) -> Result<Option<Vec<PartRef>>> {
    let Some(version) = algorithm.warm_from() else { return Ok(None) };
    let model = catalog.models.get(&version).ok_or_else(|| {
        let message = format!("version {version}, which the job goes on from, is forgotten; start another job");
        Error::new(ErrorKind::Invalid, message)
    })?;
    Ok(Some(model.parts.iter().map(|part| to_part_ref(catalog, part)).collect()))
}

/// A part of an earlier version, and who may have it.
fn to_part_ref(catalog: &ClusterMetadata, part: &ModelPart) -> PartRef {
    let alive = catalog.nodes.values().filter(|member| member.is_alive).map(|member| member.id.0);
    let holders = part.holders.iter().map(|node| node.0).chain(alive).collect();
    PartRef { blake3: part.hash, bytes: part.bytes, holders }
}

/// The live version, to be measured beside the job's; none where nothing is held out, and for a study's trials, which never go live themselves.
fn live_baseline(catalog: &ClusterMetadata, settings: &TrainSettings) -> Option<LiveBaseline> {
    let is_trial = !settings.activate && !settings.refit;
    let live = catalog.live_model().filter(|_| settings.holdout > 0.0 && !is_trial)?;
    let cut = |vworker: u16| {
        let shard = catalog.shard_for_slot(Keyspace::Users, Slot(vworker * SLOTS_PER_VIRTUAL_WORKER))?.id;
        live.snapshot_positions.iter().find(|position| position.shard == shard).map(|position| position.index)
    };
    Some(LiveBaseline {
        version: live.version,
        algorithm: live.settings.algorithm.name.clone(),
        global: to_part_ref(catalog, &live.global),
        parts: live.parts.iter().map(|part| to_part_ref(catalog, part)).collect(),
        snapshot_positions: (0..VIRTUAL_WORKERS).map(cut).collect::<Option<_>>()?,
    })
}

/// Whether this catalog knows that nothing more comes of a job. An older catalog than the driver's has it queued, or does not know it: what
/// is pinned for it stays.
fn is_job_finished(catalog: &ClusterMetadata, job: u64) -> bool {
    catalog.jobs.get(&job).is_some_and(|job| job.state.is_finished())
}

fn job_settings(settings: &TrainSettings) -> JobSettings {
    let share = settings.holdout as f32;
    let hold_out = match settings.split {
        HoldoutSplit::Time => HoldoutStrategy::Newest(share),
        HoldoutSplit::Random => HoldoutStrategy::Random(share),
    };
    let evaluate = EvaluationSettings {
        hold_out,
        retrain: settings.refit,
        users_max: MAX_EVALUATED_USERS,
        ..EvaluationSettings::default()
    };
    let evaluate = (share > 0.0).then_some(evaluate);
    let TrainingDataLimits { min_positives, items_max, history_max } = settings.data_limits;
    let admission = docent_train::plan::ItemSelection { min_positives, items_max };
    JobSettings {
        algorithm: settings.algorithm.clone(),
        item_selection: admission,
        history_max,
        seed: settings.seed,
        evaluation: evaluate,
    }
}

fn record_progress_metrics(step: &TrainingProgress) {
    metrics::gauge!("docent_train_epoch").set(f64::from(step.epoch));
    metrics::gauge!("docent_train_seconds").set(step.seconds);
    metrics::gauge!("docent_train_waited_seconds").set(step.waited_seconds);
    metrics::gauge!("docent_train_bytes_exchanged").set(step.bytes_pulled as f64);
    if let Some(loss) = step.loss {
        metrics::gauge!("docent_train_loss").set(loss);
    }
}

fn to_progress_sample(step: &TrainingProgress) -> ProgressSample {
    let phase = match (step.phase, step.is_evaluation_run) {
        (TrainingPhase::Load, _) => "load",
        (TrainingPhase::Link, _) => "link",
        (TrainingPhase::Epoch, true) => "train to evaluate",
        (TrainingPhase::Epoch, false) => "train",
        (TrainingPhase::Count, true) => "count to evaluate",
        (TrainingPhase::Count, false) => "count",
        (TrainingPhase::Weigh, _) => "weigh",
        (TrainingPhase::Evaluate, _) => "evaluate",
        (TrainingPhase::Publish, _) => "publish",
    };
    let progress = JobProgress {
        phase: phase.to_owned(),
        epoch: u32::from(step.epoch),
        epochs: u32::from(step.epochs),
        loss: step.loss,
        seconds: step.seconds,
        bytes: step.bytes_pulled,
    };
    ProgressSample { progress, waited_seconds: step.waited_seconds, workers: step.worker_count }
}

fn to_trained_model(
    node: NodeId,
    cut: Vec<LogPosition>,
    outcome: &JobResult,
    global: [u8; 32],
) -> Result<TrainedModel> {
    let is_global = |part: &&PublishedPart| part.slots.is_none();
    let all = SlotRange { first: 0, end: SLOTS };
    let part = |info: &PublishedPart, slots: SlotRange, holder: u64| ModelPart {
        keyspace: Keyspace::Items,
        slots,
        hash: info.blake3,
        bytes: info.bytes,
        holders: vec![NodeId(holder)],
    };
    let info = outcome.parts.iter().find(is_global);
    let info = info.ok_or_else(|| Error::new(ErrorKind::Internal, "the trainer gave no global part"))?;
    if info.blake3 != global {
        return Err(Error::new(
            ErrorKind::Internal,
            "the global part does not have the hash that it was announced with",
        ));
    }
    let rows = outcome.parts.iter().filter_map(|info| {
        let (first, end) = info.slots?;
        Some(part(info, SlotRange { first, end }, info.node))
    });
    Ok(TrainedModel {
        snapshot_positions: cut,
        parts: rows.collect(),
        global: part(info, all, node.0),
        metrics: model_metrics(outcome),
    })
}

fn model_metrics(outcome: &JobResult) -> BTreeMap<String, f64> {
    let mut named = BTreeMap::from([
        ("users".to_owned(), outcome.counts.users as f64),
        ("items".to_owned(), outcome.counts.items as f64),
        ("positives".to_owned(), outcome.counts.positives as f64),
        ("bytes_exchanged".to_owned(), outcome.bytes_pulled as f64),
    ]);
    let DatasetCounts { truncated_users: shortened, truncated_positives: left_out, .. } = outcome.counts;
    if shortened > 0 {
        let told = [("shortened_users", shortened), ("left_out_positives", left_out)];
        named.extend(told.map(|(name, count)| (name.to_owned(), count as f64)));
    }
    if let Some(LiveComparison { version, users, candidate_ndcg: ours, baseline_ndcg: theirs, standard_error: error }) =
        outcome.comparison
    {
        let figures = [version as f64, users, ours, theirs, error];
        named.extend(LIVE_COMPARISON_METRICS.into_iter().map(str::to_owned).zip(figures));
    }
    if let Some(PopularityBaseline { users, ndcg: popularity, standard_error: error }) = outcome.baseline {
        named.extend(BASELINE_METRICS.into_iter().map(str::to_owned).zip([users, popularity, error]));
    }
    if let Some(loss) = outcome.losses.last() {
        named.insert("loss".to_owned(), *loss);
    }
    named.extend(outcome.reports.iter().flat_map(EvaluationReport::named_metrics));
    named.extend(outcome.metrics.clone());
    named
}

fn train_error(error: docent_train::TrainError) -> Error {
    let kind = match &error {
        docent_train::TrainError::Invalid(_) | docent_train::TrainError::Diverged(_) => ErrorKind::Invalid,
        docent_train::TrainError::Peer { .. } | docent_train::TrainError::Overloaded => ErrorKind::Unavailable,
        _ => ErrorKind::Internal,
    };
    Error::new(kind, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Found by the lab (take-down-race, seed 1): a host that heard of the job's start after it was asked for its input dropped that input,
    /// and the attempt failed.
    #[test]
    fn what_is_pinned_for_a_job_stays_until_the_job_is_known_to_be_over() {
        let with = |state| {
            let job = TrainingJob {
                id: 1,
                state,
                settings: TrainSettings::default(),
                epoch: 1,
                driver: None,
                progress: None,
                version: None,
                error: None,
                created_ms: 0,
                schema_revision: 1,
                low_cpu_shares: BTreeMap::new(),
            };
            ClusterMetadata { jobs: BTreeMap::from([(1, job)]), ..ClusterMetadata::default() }
        };
        for state in [JobState::Queued, JobState::Running] {
            assert!(!is_job_finished(&with(state), 1), "{state:?}");
        }
        for state in [JobState::Succeeded, JobState::Failed, JobState::Cancelled] {
            assert!(is_job_finished(&with(state), 1), "{state:?}");
        }
        assert!(!is_job_finished(&ClusterMetadata::default(), 1));
    }
}
