//! Runs the training jobs for which the cluster metadata names this node as the driver, and reports their progress and
//! results to the coordinator.

use super::comparison::{ComparisonAttempt, ComparisonDependencies};
use super::embedding_wait::wait_for_embeddings;
use super::input_planner::InputPlanner;
use super::item_copies::copy_items_to_owners;
use super::snapshot::{TrainingSnapshots, snapshot_positions};
use super::transport::RpcWorkerTransport;
use super::variants::VariantDistributor;
use crate::membership::coordinators::RemoteCoordinators;
use crate::models::part_store::PartStore;
use docent_model::evaluation::EvaluationReport;
use docent_placement::SlotHasher;
use docent_proto::internal::coordinator::{CoordinatorRequest, JobReport, JobUpdate, TrainedModel};
use docent_rpc::PeerClient;
use docent_runtime::{Clock, Deadline, OnExit, Supervisor};
use docent_train::algorithm::TrainableAlgorithms;
use docent_train::driver::{MemoryBoundedJob, TrainingDriver};
use docent_train::plan::{DatasetCounts, TrainingPhase};
use docent_train::{
    CheckpointPlan, EvaluationSettings, HoldoutStrategy, ImportedFiles, ImportedInput, ImportedInputs, JobPlan,
    JobResult, JobSettings, LiveBaseline, LiveComparison, ParentVersion, PartRef, PopularityBaseline, PublishedPart,
    TrainingProgress, TrainingWorker, VIRTUAL_WORKERS,
};
use docent_types::codec::FORMAT_VERSION;
use docent_types::collection::{CollectionState, CollectionView};
use docent_types::comparison::{CandidateModel, Comparison};
use docent_types::job_choices::JobChoices;
use docent_types::metadata::{ClusterMetadata, JobProgress, JobState, ModelPart, ProgressSample, TrainingJob};
use docent_types::model_import::{ModelImportKind, SEEN_HOLDOUT_METRIC};
use docent_types::quality::{BASELINE_METRICS, HOLDOUT_START_METRIC, LIVE_COMPARISON_METRICS};
use docent_types::schedule::ACCEPTED_EVENTS_METRIC;
use docent_types::schema::Schema;
use docent_types::training::{
    AlgorithmRegistry, AlgorithmSettings, DatasetSize, HoldoutSplit, TrainSettings, TrainingDataLimits,
};
use docent_types::variant_fit::VariantAssociations;
use docent_types::{CollectionId, Error, ErrorKind, Keyspace, LogPosition, NodeId, Result, SLOTS, SlotRange};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// Timeout for reporting on a job to the coordinator.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for one phase on a worker.
const PHASE_TIMEOUT: Duration = Duration::from_secs(3_000);
/// The approximate number of users on which a model is evaluated. This gives a 95 % confidence interval of about ±5 %
/// of the NDCG. In a large cluster, evaluating all users would take longer than training.
const MAX_EVALUATED_USERS: u32 = 4_096;
/// The interval at which the worker's expired state is dropped.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// Timeout for transferring one page between workers.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which workers are asked for their progress in a long phase. Each report is a coordinator log entry.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies one attempt of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AttemptId {
    collection: CollectionId,
    job_id: u64,
    job_epoch: u64,
}

impl AttemptId {
    fn for_job(collection: CollectionId, job: &TrainingJob) -> AttemptId {
        AttemptId { collection, job_id: job.id, job_epoch: job.epoch }
    }
}

/// Drives jobs from this node.
#[derive(Clone)]
pub struct JobRunner {
    /// The algorithms that this node can train.
    pub algorithms: TrainableAlgorithms,
    pub node: NodeId,
    pub hasher: SlotHasher,
    /// Pauses merges while the training snapshot is taken.
    pub gateway: docent_gateway::Gateway,
    pub peer_client: Arc<dyn PeerClient>,
    /// Receives the job reports.
    pub coordinators: RemoteCoordinators,
    /// Stores the global part.
    pub part_store: Arc<PartStore>,
    /// This node's pins, which are released when their job has finished.
    pub training_snapshots: Arc<TrainingSnapshots>,
    /// This node's worker, whose state for finished jobs the runner evicts.
    pub worker: Arc<TrainingWorker>,
    /// The minimum time between two checkpoints.
    pub checkpoint_interval: Duration,
    /// Times progress reports and checkpoints, and tells a job that leaves out users which likes are in the future.
    pub clock: Arc<dyn Clock>,
    pub comparisons: Arc<ComparisonDependencies>,
}

impl JobRunner {
    /// Follows the cluster metadata: starts the attempts that are assigned to this node, and cancels those that no
    /// longer are.
    pub async fn run(
        self,
        mut metadata_watch: watch::Receiver<Arc<ClusterMetadata>>,
        supervisor: Supervisor,
    ) -> Result<()> {
        let mut running: BTreeMap<AttemptId, CancellationToken> = BTreeMap::new();
        loop {
            let cluster_metadata = metadata_watch.borrow_and_update().clone();
            let assigned: BTreeMap<AttemptId, &TrainingJob> = cluster_metadata
                .jobs()
                .filter(|(_, job)| job.state == JobState::Running && job.driver == Some(self.node))
                .map(|(collection, job)| (AttemptId::for_job(collection.id, job), job))
                .collect();
            for (attempt, cancel) in &running {
                if !assigned.contains_key(attempt) {
                    cancel.cancel();
                }
            }
            running.retain(|attempt, _| assigned.contains_key(attempt));
            for (attempt, job) in assigned {
                running.entry(attempt).or_insert_with(|| self.start_attempt(attempt, job.clone(), &supervisor));
            }

            self.training_snapshots.release_finished(&cluster_metadata);
            self.comparisons.store.release_unused(&cluster_metadata, self.clock.monotonic());
            self.worker.evict_finished_jobs(|job| self.training_snapshots.may_be_running(&cluster_metadata, job));
            tokio::select! {
                changed = metadata_watch.changed() => if changed.is_err() { return Ok(()) },
                // Some of the worker's state expires without any change of the metadata.
                () = tokio::time::sleep(CLEANUP_INTERVAL) => {}
                () = supervisor.cancelled() => {
                    running.values().for_each(CancellationToken::cancel);
                    return Ok(());
                }
            }
        }
    }

    /// Spawns an attempt, and returns the token that cancels it.
    fn start_attempt(&self, attempt: AttemptId, job: TrainingJob, supervisor: &Supervisor) -> CancellationToken {
        let cancel = CancellationToken::new();
        let task = self.clone().run_and_report(attempt, job, supervisor.clone(), cancel.clone());
        supervisor.spawn_cancellable("training driver", OnExit::Log, task);
        cancel
    }

    /// Runs an attempt, and reports its progress and its result to the coordinator. A cancelled attempt reports no
    /// result.
    async fn run_and_report(
        self,
        attempt: AttemptId,
        job: TrainingJob,
        supervisor: Supervisor,
        cancel: CancellationToken,
    ) -> Result<()> {
        tracing::info!(job = job.id, attempt = job.epoch, "training attempt started");

        let (progress_sender, progress_receiver) = mpsc::channel(64);
        let reporter = self.clone();
        supervisor.spawn_cancellable("training reports", OnExit::Log, async move {
            reporter.report_progress(attempt, progress_receiver).await
        });

        let result = match self.run_attempt(attempt, &job, progress_sender, cancel.clone()).await {
            // The upload is removed when the job succeeds, so unlike a trained model, this one cannot be made again.
            Ok(JobUpdate::Finished(model)) if job.settings.upload_id().is_some() => {
                self.store_second_copies(model).await.map(JobUpdate::Finished)
            }
            result => result,
        };
        let update = match result {
            Ok(update) => update,
            Err(_) if cancel.is_cancelled() => return Ok(()),
            Err(error) => {
                tracing::warn!(job = job.id, attempt = job.epoch, %error, "training attempt failed");
                let is_retryable = error.kind != ErrorKind::Invalid;
                JobUpdate::Failed { error: error.message, is_retryable }
            }
        };
        self.report_until_acknowledged(attempt, update).await
    }

    /// Stores each part on a second node, if one is up, so that the model survives a node's loss before it is staged.
    async fn store_second_copies(&self, mut model: TrainedModel) -> Result<TrainedModel> {
        let metadata = self.gateway.newest_metadata();
        let mut other_nodes: Vec<NodeId> =
            alive_nodes(&metadata).map(NodeId).filter(|node| *node != self.node).collect();
        for part in model.parts.iter_mut().chain([&mut model.global]) {
            if !part.holders.contains(&self.node) {
                self.part_store.download_if_missing(&part.hash, part.bytes, &part.holders, &*self.peer_client).await?;
                part.holders.push(self.node);
                continue;
            }
            while let Some(&node) = other_nodes.last() {
                match self.part_store.copy_to(part.hash, node, &*self.peer_client).await {
                    Ok(()) => {
                        part.holders.push(node);
                        break;
                    }
                    Err(error) if other_nodes.len() == 1 => return Err(error),
                    Err(_) => other_nodes.retain(|other| *other != node),
                }
            }
        }
        Ok(model)
    }

    /// Retries a report for as long as the coordinators are unavailable, so that a finished model is not discarded.
    async fn report_until_acknowledged(&self, attempt: AttemptId, update: JobUpdate) -> Result<()> {
        loop {
            match self.report(attempt, update.clone()).await {
                Err(error) if error.kind == ErrorKind::Unavailable => {
                    tracing::warn!(job = attempt.job_id, %error, "cannot report a job's result; retrying");
                }
                result => return result,
            }
        }
    }

    async fn report(&self, attempt: AttemptId, update: JobUpdate) -> Result<()> {
        let report = JobReport { job: attempt.job_id, epoch: attempt.job_epoch, driver: self.node, update };
        let request = CoordinatorRequest::ReportJob(report).in_collection(attempt.collection);
        self.coordinators.call(&request, Deadline::after(REPORT_TIMEOUT)).await?;
        Ok(())
    }

    /// Reports progress until the channel closes. Of the queued samples of one step, only the newest is sent.
    async fn report_progress(&self, attempt: AttemptId, mut progress: mpsc::Receiver<ProgressSample>) -> Result<()> {
        while let Some(first) = progress.recv().await {
            let mut newest_by_step = BTreeMap::from([(first.progress.step, first)]);
            while let Ok(newer) = progress.try_recv() {
                newest_by_step.insert(newer.progress.step, newer);
            }
            for sample in newest_by_step.into_values() {
                if let Err(error) = self.report(attempt, JobUpdate::Progress(sample)).await {
                    tracing::debug!(%error, "could not report training progress");
                }
            }
        }
        Ok(())
    }

    /// Pins the input, resolves the settings that depend on the data, and trains the model. A comparison judges
    /// that model instead of returning it.
    async fn run_attempt(
        &self,
        attempt: AttemptId,
        job: &TrainingJob,
        progress: mpsc::Sender<ProgressSample>,
        cancel: CancellationToken,
    ) -> Result<JobUpdate> {
        // Validate again, because a study's trial combines values that were only checked one by one.
        self.algorithm_registry().parse_settings((&job.settings).into())?;

        let clock = self.clock.clone();
        let driver = TrainingDriver::new(self.algorithms.clone(), Arc::new(move || clock.monotonic()))
            .with_progress_polling(PROGRESS_INTERVAL);
        let transport = Arc::new(RpcWorkerTransport(self.peer_client.clone()));
        let comparison_progress = progress.clone();
        // A sample is dropped if the queue is full, which is harmless because newer ones follow.
        let on_progress = move |step: TrainingProgress| {
            record_progress_metrics(&step);
            drop(progress.try_send(to_progress_sample(&step)));
        };
        let initial_progress = driver.initial_progress(&job_settings(&job.settings)).map_err(train_error)?;
        on_progress(initial_progress.clone());

        let gateway = self.gateway.in_collection(attempt.collection)?;
        let base_schema = job_schema(&gateway.collection(), job)?;
        let schema = attempt_schema(&base_schema, job)?;
        let algorithm_name = job.settings.algorithm.name.as_str();
        if let Some(encoder) = schema.text_encoder
            && self.algorithms.iter().any(|known| known.name() == algorithm_name && known.reads_item_texts())
        {
            let wait = wait_for_embeddings(&gateway, encoder, |item_count| {
                let activity = format!("waiting for the text encoder, items left: {item_count}");
                on_progress(TrainingProgress { activity, ..initial_progress.clone() });
            });
            let result = cancel.run_until_cancelled(wait).await;
            result.ok_or_else(|| Error::new(ErrorKind::Unavailable, "the job was cancelled"))??;
        }
        let has_ranker = self.algorithms.iter().any(|known| known.name() == algorithm_name && known.model_count() > 1);
        let planner = InputPlanner { peer_client: &*self.peer_client, gateway: &gateway, job, has_ranker, schema };
        let input = planner.plan_input().await?;
        copy_items_to_owners(&*self.peer_client, job, &input.missing_items).await?;
        let product_attribute = planner.schema.product_attribute.as_deref();
        let mut associations = VariantAssociations::default();
        if let Some(attribute) = product_attribute {
            let distributor = VariantDistributor {
                peer_client: &*self.peer_client,
                hasher: self.hasher,
                job,
                assignment: &input.assignment,
                item_sources: &input.item_sources,
                attribute,
            };
            let variants = distributor.run().await?;
            if !variants.is_empty() && job.comparison.is_none() {
                associations = distributor.find_associations(variants, planner.schema.anonymity_threshold).await?;
            }
        }

        let comparison = job.comparison.as_deref().map(|comparison| ComparisonAttempt {
            dependencies: &self.comparisons,
            gateway: &gateway,
            job,
            comparison,
            base_schema,
            input: &input,
            progress: comparison_progress,
            cancel: cancel.clone(),
        });
        if let Some(comparison) = &comparison
            && let Some(outcome) = comparison.prepare().await?
        {
            return Ok(JobUpdate::Compared(outcome));
        }

        let view = CollectionView::new(gateway.newest_metadata(), attempt.collection)?;
        let plan = JobPlan {
            job: job.id,
            job_epoch: job.epoch,
            settings: job_settings(&job.settings),
            activity_cutoff: None,
            cluster_format: view.cluster.format(),
            parent: parent_version(&view, &job.settings.algorithm)?,
            imports: ImportedInputs {
                vectors: imported_input(&view, &job.settings, ModelImportKind::Vectors)?,
                ranker: imported_input(&view, &job.settings, ModelImportKind::Ranker)?,
            },
            live_baseline: live_baseline(&view.collection, job, product_attribute),
            live_choices: live_choices(&view.collection, job),
            assignment: input.assignment.clone(),
            checkpoints: Some(CheckpointPlan {
                input_hash: self.checkpoint_input_hash(&input.snapshot_hash, job, view.cluster.format()),
                checkpoint_replicas: input.checkpoint_replicas.clone(),
                nodes: input.nodes.clone(),
                interval: self.checkpoint_interval,
            }),
            phase_timeout: PHASE_TIMEOUT,
            page_timeout: PAGE_TIMEOUT,
        };

        // One clock that is behind must not make the newest likes look like the future.
        let now_ms = self.clock.now_ms().max(job.created_ms);
        let mut training = MemoryBoundedJob::new(driver, plan, transport, Box::new(on_progress), cancel, now_ms);
        if job.settings.algorithm.is_unresolved() {
            let mut counts = training.count_dataset().await.map_err(train_error)?;
            let settings =
                self.algorithm_registry().resolve_algorithm(job.settings.clone(), !counts.has_side_information)?;
            if settings.algorithm.name != job.settings.algorithm.name {
                // Each algorithm holds out data in its own way, so the counts differ.
                training.plan.settings = job_settings(&settings);
                counts = training.count_dataset().await.map_err(train_error)?;
            }
            training.plan.settings = job_settings(&self.resolve_settings(attempt, settings, counts).await?);
        }

        let result = training.run().await.map_err(train_error)?;
        let global_hash = self.part_store.put(&result.global)?;
        let mut model = to_trained_model(self.node, input.snapshot_positions.clone(), &result, global_hash)?;
        if let Some(comparison) = &comparison {
            let algorithm = &training.plan.settings.algorithm.name;
            return comparison.judge_trained(algorithm, &model).await.map(JobUpdate::Compared);
        }
        let mut choices = result.choices;
        choices.variant_associations = associations.rules.values().map(|rules| rules.len() as u64).sum();
        if choices.variant_associations > 0 {
            let global = associations.prepend_to(&result.global);
            model.global.hash = self.part_store.put(&global)?;
            model.global.bytes = global.len() as u64;
        }
        if job.settings.algorithm.is_incremental()
            && let Some(version) = job.settings.algorithm.warm_from()
            && let Some(parent) = view.collection.models.get(&version)
        {
            choices.inherit_from(parent.choices());
        }
        model.metrics.extend(choices.to_metrics());
        if may_have_seen_holdout(&job.settings, &model.metrics) {
            model.metrics.insert(SEEN_HOLDOUT_METRIC.to_owned(), 1.0);
        }
        Ok(JobUpdate::Finished(model))
    }

    /// Identifies what a checkpoint depends on: the training snapshot, the candidate, the parent, which a later attempt
    /// may give up, and the reading of events, the channels and the features, which an upgrade or its finalization may
    /// change.
    fn checkpoint_input_hash(&self, snapshot_hash: &[u8; 32], job: &TrainingJob, cluster_format: u8) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_keyed(snapshot_hash);
        hasher.update(&job.settings.algorithm.warm_from().unwrap_or(0).to_le_bytes());
        hasher.update(&job.comparison.as_ref().map_or(0, |comparison| comparison.current).to_le_bytes());
        hasher.update(&[cluster_format, FORMAT_VERSION]);
        for algorithm in self.algorithms.iter() {
            hasher.update(algorithm.checkpoint_layout().join(",").as_bytes());
        }
        *hasher.finalize().as_bytes()
    }

    fn algorithm_registry(&self) -> AlgorithmRegistry {
        self.algorithms.iter().map(|algorithm| *algorithm as _).collect()
    }

    /// Fills in the settings that depend on the size of the dataset. They are recorded in the cluster metadata before
    /// training starts, so that a later attempt uses the same ones even on newer data.
    async fn resolve_settings(
        &self,
        attempt: AttemptId,
        mut settings: TrainSettings,
        counts: DatasetCounts,
    ) -> Result<TrainSettings> {
        let DatasetCounts { users, items, positives, .. } = counts;
        self.algorithm_registry()
            .resolve_data_dependent(&mut settings.algorithm, DatasetSize { users, items, positives })?;
        let update = JobUpdate::SettingsResolved(settings.algorithm.clone());
        self.report_until_acknowledged(attempt, update).await?;
        tracing::info!(
            job = attempt.job_id, users,
            items,
            positives,
            algorithm = ?settings.algorithm,
            "chose training settings from the size of the dataset"
        );
        Ok(settings)
    }
}

/// Returns the schema that was in force when the job was queued. All workers and attempts use it.
fn job_schema(collection: &CollectionState, job: &TrainingJob) -> Result<Arc<Schema>> {
    collection.schema_at_revision(job.schema_revision).cloned().ok_or_else(|| {
        let message = format!(
            "schema revision {}, which job {} uses, is missing from the cluster metadata",
            job.schema_revision, job.id
        );
        Error::new(ErrorKind::Internal, message)
    })
}

/// Returns the schema with which an attempt trains, which a comparison's candidate may change.
fn attempt_schema(job_schema: &Arc<Schema>, job: &TrainingJob) -> Result<Arc<Schema>> {
    let candidate = job.comparison.as_deref().and_then(Comparison::current_candidate);
    let Some(CandidateModel::Trained { schema_changes, .. }) = candidate.map(|candidate| &candidate.model) else {
        return Ok(job_schema.clone());
    };
    let changed = schema_changes.apply_to(job_schema).map_err(|error| Error::invalid("candidates", error.message))?;
    Ok(Arc::new(changed))
}

/// Returns the version from which a job continues. The coordinator has fixed it before the attempt started.
fn parent_version(view: &CollectionView, algorithm: &AlgorithmSettings) -> Result<Option<ParentVersion>> {
    let Some(version) = algorithm.warm_from() else { return Ok(None) };
    // The error is retryable, because the next attempt then trains from scratch.
    let model = view.collection.models.get(&version).ok_or_else(|| {
        Error::new(ErrorKind::NotFound, format!("version {version}, from which the job continues, no longer exists"))
    })?;
    // If it is not known which events the version has seen, none counts as new.
    let unknown_positions = || vec![u64::MAX; usize::from(VIRTUAL_WORKERS)];
    Ok(Some(ParentVersion {
        parts: model.parts.iter().map(|part| to_part_ref(&view.cluster, part)).collect(),
        global: to_part_ref(&view.cluster, &model.global),
        snapshot_positions: snapshot_positions(&view.collection, model).unwrap_or_else(unknown_positions),
    }))
}

/// Locates a job's import of one kind: in a version that carries it, or else in its upload.
fn imported_input(
    view: &CollectionView,
    settings: &TrainSettings,
    kind: ModelImportKind,
) -> Result<Option<ImportedInput>> {
    let Some(import) = settings.imports.get(kind).cloned() else { return Ok(None) };
    let files = if let Some(version) = settings.algorithm.import_source(kind) {
        let (_, carrier) = view.collection.import_carrier(kind, version)?;
        ImportedFiles::Version {
            algorithm: carrier.settings.algorithm.name.clone(),
            parts: carrier.parts.iter().map(|part| to_part_ref(&view.cluster, part)).collect(),
            global: to_part_ref(&view.cluster, &carrier.global),
        }
    } else {
        let holders: Vec<u64> = alive_nodes(&view.cluster).collect();
        let chunks = view.collection.model_upload(import.id)?.chunks.values();
        let chunks = chunks.map(|chunk| PartRef { blake3: chunk.hash, bytes: chunk.bytes, holders: holders.clone() });
        ImportedFiles::Upload(chunks.collect())
    };
    Ok(Some(ImportedInput { import, files }))
}

/// Returns true if a job has an import, and held out events that are not known to be later than its training data.
fn may_have_seen_holdout(settings: &TrainSettings, metrics: &BTreeMap<String, f64>) -> bool {
    let Some(trained_until_ms) = settings.imports.trained_until_ms() else { return false };
    // An incremental job holds out only what has arrived since its parent, which had the same imports.
    if settings.holdout <= 0.0 || job_settings(settings).is_incremental() {
        return false;
    }
    metrics.get(HOLDOUT_START_METRIC).is_none_or(|start_ms| *start_ms < trained_until_ms as f64)
}

/// Describes a part of an earlier version. Its recorded holders are listed first, followed by all alive nodes.
fn to_part_ref(cluster_metadata: &ClusterMetadata, part: &ModelPart) -> PartRef {
    let holders = part.holders.iter().map(|node| node.0).chain(alive_nodes(cluster_metadata)).collect();
    PartRef { blake3: part.hash, bytes: part.bytes, holders }
}

fn alive_nodes(cluster_metadata: &ClusterMetadata) -> impl Iterator<Item = u64> {
    cluster_metadata.nodes.values().filter(|member| member.is_alive).map(|member| member.id.0)
}

/// Returns the live version, for comparison with the new model. There is no comparison without a holdout, for a
/// study's trial or a candidate, which are compared with each other, or with a version whose products differ from those
/// of `product_attribute`.
fn live_baseline(
    collection: &CollectionState,
    job: &TrainingJob,
    product_attribute: Option<&str>,
) -> Option<LiveBaseline> {
    if job.comparison.is_some() || collection.is_study_trial(job) || job.settings.holdout <= 0.0 {
        return None;
    }
    let live = collection.live_model().filter(|live| live.product_attribute.as_deref() == product_attribute)?;
    let snapshot_positions = snapshot_positions(collection, live)?;
    Some(LiveBaseline {
        version: live.version,
        algorithm: live.settings.algorithm.name.clone(),
        snapshot_positions,
        trained_until_ms: live.settings.imports.trained_until_ms(),
        ratings: live.choices().ratings,
    })
}

/// Returns the live version's choices if they suit a job. Trials and candidates make their own, to be comparable.
fn live_choices(collection: &CollectionState, job: &TrainingJob) -> Option<JobChoices> {
    if job.comparison.is_some() || collection.is_study_trial(job) {
        return None;
    }
    let live = collection.live_model().filter(|live| live.has_choices_for(&job.settings, job.schema_revision))?;
    Some(live.choices().clone())
}

/// Converts the API's training settings to the trainer's.
fn job_settings(settings: &TrainSettings) -> JobSettings {
    let holdout_fraction = settings.holdout as f32;
    let is_incremental = settings.algorithm.is_incremental() && settings.algorithm.warm_from().is_some();
    let hold_out = match settings.split {
        _ if is_incremental => HoldoutStrategy::SinceParent,
        HoldoutSplit::Time => HoldoutStrategy::Time(holdout_fraction),
        HoldoutSplit::Newest => HoldoutStrategy::Newest(holdout_fraction),
        HoldoutSplit::Random => HoldoutStrategy::Random(holdout_fraction),
    };
    let evaluation = (holdout_fraction > 0.0).then(|| EvaluationSettings {
        hold_out,
        retrain: settings.refit && !is_incremental,
        users_max: MAX_EVALUATED_USERS,
        ..EvaluationSettings::default()
    });
    let TrainingDataLimits { min_positives, items_max, history_max } = settings.data_limits;
    JobSettings {
        algorithm: settings.algorithm.clone(),
        item_selection: docent_train::plan::ItemSelection { min_positives, items_max },
        history_max,
        seed: settings.seed,
        evaluation,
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

fn to_progress_sample(report: &TrainingProgress) -> ProgressSample {
    let phase = match (report.phase, report.is_evaluation_run) {
        (TrainingPhase::Load, _) => "load",
        (TrainingPhase::Shuffle, _) => "shuffle",
        (TrainingPhase::Epoch, true) => "train_for_evaluation",
        (TrainingPhase::Epoch, false) => "train",
        (TrainingPhase::CountPairs, true) => "count_pairs_for_evaluation",
        (TrainingPhase::CountPairs, false) => "count_pairs",
        (TrainingPhase::FitRanker, _) => "fit_ranker",
        (TrainingPhase::Evaluate, _) => "evaluate",
        (TrainingPhase::Publish, _) => "publish",
    };
    let progress = JobProgress {
        phase: phase.to_owned(),
        step: report.step,
        steps: report.steps,
        activity: report.activity.clone(),
        share: report.share,
        remaining_seconds: report.remaining_seconds,
        epoch: u32::from(report.epoch),
        epochs: u32::from(report.epochs),
        loss: report.loss,
        seconds: report.seconds,
        bytes: report.bytes_pulled,
    };
    ProgressSample { progress, waited_seconds: report.waited_seconds, workers: report.worker_count }
}

/// Describes a finished model for the coordinator. `global_hash` is the hash under which `driver` has stored its global
/// part.
fn to_trained_model(
    driver: NodeId,
    snapshot_positions: Vec<LogPosition>,
    result: &JobResult,
    global_hash: [u8; 32],
) -> Result<TrainedModel> {
    let Some(global_part) = result.parts.iter().find(|part| part.slots.is_none()) else {
        return Err(Error::new(ErrorKind::Internal, "training produced no global part"));
    };
    if global_part.blake3 != global_hash {
        return Err(Error::new(ErrorKind::Internal, "the global part does not match its published hash"));
    }

    let mut parts = Vec::new();
    for part in &result.parts {
        if let Some((first, end)) = part.slots {
            parts.push(to_model_part(part, SlotRange { first, end }, NodeId(part.node)));
        }
    }
    Ok(TrainedModel {
        snapshot_positions,
        parts,
        global: to_model_part(global_part, SlotRange { first: 0, end: SLOTS }, driver),
        metrics: model_metrics(result),
    })
}

fn to_model_part(part: &PublishedPart, slots: SlotRange, holder: NodeId) -> ModelPart {
    ModelPart { keyspace: Keyspace::Items, slots, hash: part.blake3, bytes: part.bytes, holders: vec![holder] }
}

/// Collects the metrics that are stored with a model version, by name.
fn model_metrics(result: &JobResult) -> BTreeMap<String, f64> {
    let counts = &result.counts;
    let mut metrics = BTreeMap::from([
        ("users".to_owned(), counts.users as f64),
        ("items".to_owned(), counts.items as f64),
        // Without a refit some remain held out, which must not look like a change of the data.
        ("positives".to_owned(), (counts.positives + counts.held_out) as f64),
        (ACCEPTED_EVENTS_METRIC.to_owned(), counts.accepted_events as f64),
        ("bytes_exchanged".to_owned(), result.bytes_pulled as f64),
    ]);
    if counts.truncated_users > 0 {
        metrics.insert("truncated_users".to_owned(), counts.truncated_users as f64);
        metrics.insert("truncated_positives".to_owned(), counts.truncated_positives as f64);
    }
    if let Some(LiveComparison { version, users, candidate_ndcg, baseline_ndcg, standard_error }) = result.comparison {
        let values = [version as f64, users, candidate_ndcg, baseline_ndcg, standard_error];
        metrics.extend(LIVE_COMPARISON_METRICS.into_iter().map(str::to_owned).zip(values));
    }
    if let Some(PopularityBaseline { users, ndcg, standard_error }) = result.baseline {
        metrics.extend(BASELINE_METRICS.into_iter().map(str::to_owned).zip([users, ndcg, standard_error]));
    }
    if let Some(loss) = result.losses.last() {
        metrics.insert("loss".to_owned(), *loss);
    }
    metrics.extend(result.reports.iter().flat_map(EvaluationReport::named_metrics));
    metrics.extend(result.metrics.clone());
    metrics
}

/// Converts a trainer's error. The kind decides about a retry: `Invalid` fails the job, and others start another
/// attempt.
fn train_error(error: docent_train::TrainError) -> Error {
    let kind = match &error {
        docent_train::TrainError::Invalid(_)
        | docent_train::TrainError::Diverged(_)
        | docent_train::TrainError::OutOfMemory { .. } => ErrorKind::Invalid,
        docent_train::TrainError::Peer { .. } | docent_train::TrainError::Overloaded => ErrorKind::Unavailable,
        _ => ErrorKind::Internal,
    };
    Error::new(kind, error.to_string())
}
