//! The driver, which takes a job through the phases that all algorithms share.
//!
//! Each phase is a broadcast to the workers followed by a barrier. The driver never holds model rows, only aggregates.
mod checkpoint;
mod dataset_size;
mod item_selection;
mod memory_bounded_job;
mod progress;
mod steps;

pub use checkpoint::{ResumePoint, SavedCheckpoint};
pub use memory_bounded_job::MemoryBoundedJob;
pub use progress::PhaseProgressRange;

use crate::{
    JobPlan, JobResult, JobSettings, LiveComparison, PopularityBaseline, PublishedPart, TrainError, TrainRequest,
    TrainResponse, TrainingProgress, VIRTUAL_WORKERS,
    algorithm::{self, DriverTrainer, TrainableAlgorithm, TrainableAlgorithms},
    blob,
    message::{AlgorithmMessage, BlobId, OpenSessionRequest, ReadBlobRequest, ReadSource, SessionKey, WorkerTransport},
    plan::{DatasetCounts, EVALUATION_RUN, FINAL_RUN, HoldoutStrategy, TrainingPhase},
    time_split::TimeCut,
    wire,
    worker::reduce_exposure_sums,
};
use bytes::Bytes;
use docent_model::{
    evaluation::{EvaluationReport, MetricSums},
    reduction_tree::{self, ReductionNode},
};
use docent_types::job_choices::JobChoices;
use docent_types::quality::promotion::{NEW_LIKES_POPULARITY_METRICS, RULES_METRIC};
use docent_types::quality::{HOLDOUT_START_METRIC, LOGGED_EXAMPLE_METRICS, exposure::ExposureBaseline};
use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use steps::JobSteps;
use tokio_util::sync::CancellationToken;

/// The position bias by which a model without a learned ranker is evaluated on shown lists.
const ASSUMED_POSITION_BIAS: f64 = 0.5;

/// Returns the time elapsed since an arbitrary fixed point.
pub type MonotonicClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The timeout of the best-effort calls that close a session, list checkpoints or ask for progress.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs one attempt of a training job by coordinating its workers.
pub struct TrainingDriver {
    algorithms: TrainableAlgorithms,
    clock: MonotonicClock,
    started_at: Duration,
    /// The interval at which workers are asked how far they are with a long phase, or `None` if they are not asked.
    poll_interval: Option<Duration>,
    /// The highest [`TrainingProgress::share`] so far.
    reported_share: Mutex<f64>,
    /// The reading of `clock` at the last progress report.
    reported_at: Mutex<Duration>,
}

impl TrainingDriver {
    /// Creates a driver. `clock` times progress reports and checkpoints, and never affects the model.
    #[must_use]
    pub fn new(algorithms: TrainableAlgorithms, clock: MonotonicClock) -> Self {
        let started_at = clock();
        let reported_at = Mutex::new(started_at);
        Self { algorithms, started_at, clock, poll_interval: None, reported_share: Mutex::new(0.0), reported_at }
    }

    /// Also reports progress within long phases, for which it polls the workers at this interval.
    #[must_use]
    pub fn with_progress_polling(self, interval: Duration) -> Self {
        Self { poll_interval: Some(interval), ..self }
    }

    /// Returns the report for a job that is just starting.
    ///
    /// # Errors
    /// [`TrainError::Invalid`] if the algorithm is unknown.
    pub fn initial_progress(&self, settings: &JobSettings) -> Result<TrainingProgress, TrainError> {
        let algorithm = algorithm::find_algorithm(&self.algorithms, &settings.algorithm.name)?;
        let step = JobSteps::new(algorithm.model_count(), settings).first_step();
        Ok(TrainingProgress {
            phase: TrainingPhase::Load,
            step: step.number,
            steps: if settings.algorithm.is_provisional { 0 } else { step.step_count },
            activity: step.activity,
            share: 0.0,
            remaining_seconds: None,
            epoch: 0,
            epochs: 0,
            is_evaluation_run: settings.evaluation.is_some(),
            loss: None,
            seconds: 0.0,
            bytes_pulled: 0,
            waited_seconds: 0.0,
            worker_count: 0,
        })
    }

    /// Runs a job to completion. On success the owners have stored their parts. The workers' sessions are closed
    /// whether or not the job succeeds.
    ///
    /// # Errors
    /// Any [`TrainError`], including [`TrainError::Cancelled`] after `cancel`. Losing a worker fails the job. Running
    /// it again with a higher job epoch, on any workers, produces the same model.
    pub async fn run(
        &self,
        plan: JobPlan,
        transport: Arc<dyn WorkerTransport>,
        progress: impl Fn(TrainingProgress) + Send + Sync,
        cancel: CancellationToken,
    ) -> Result<JobResult, TrainError> {
        plan.validate()?;
        let mut job = JobContext::new(self, &plan, &*transport, &progress, &cancel)?;
        let outcome = tokio::select! {
            biased;
            () = cancel.cancelled() => Err(TrainError::Cancelled),
            outcome = job.algorithm.run_job(&mut job) => outcome,
        };
        close_sessions(&plan, &*transport).await;
        outcome
    }
}

/// A running job. An algorithm's [`DriverTrainer`] uses it to call workers, save checkpoints and report progress.
pub struct JobContext<'a> {
    pub plan: &'a JobPlan,
    pub evaluation_results: EvaluationResults,
    algorithm: &'static dyn TrainableAlgorithm,
    transport: &'a dyn WorkerTransport,
    progress: &'a (dyn Fn(TrainingProgress) + Sync),
    driver: &'a TrainingDriver,
    /// True if the job only measures its dataset.
    is_counting: bool,
    /// True once the workers know where a split by time cuts the data.
    has_chosen_time_cut: bool,
    /// The run in progress.
    run: u8,
    /// The number of epochs in that run.
    epochs: u16,
    /// The [`DriverTrainer::activity`] of that run.
    activity: &'static str,
    bytes_pulled: u64,
    /// See [`TrainingProgress::waited_seconds`], in microseconds.
    waited_us: AtomicU64,
    /// The time of the last checkpoint.
    last_checkpoint_at: Duration,
    cancel: &'a CancellationToken,
}

/// The results of the evaluation runs. They are stored in every later checkpoint, so no evaluation is repeated.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct EvaluationResults {
    /// One report per cutoff.
    pub reports: Vec<EvaluationReport>,
    comparison: Option<LiveComparison>,
    baseline: Option<PopularityBaseline>,
    /// See [`JobResult::metrics`].
    pub metrics: BTreeMap<String, f64>,
    pub choices: JobChoices,
    /// Parameters that the algorithm fitted on the holdout and needs for its final runs, in its own encoding.
    pub learned_parameters: Vec<u8>,
}

/// Describes a run's input after the workers have loaded and shuffled it.
pub struct ShuffledInput {
    pub key: SessionKey,
    pub counts: DatasetCounts,
    /// The number of items in each virtual worker.
    pub item_counts: Vec<u32>,
}

/// A trained model whose rows are still in the workers' memory.
pub struct TrainedModel {
    pub input: ShuffledInput,
    pub trainer: Box<dyn DriverTrainer>,
    losses: Vec<f64>,
}

impl<'a> JobContext<'a> {
    fn new(
        driver: &'a TrainingDriver,
        plan: &'a JobPlan,
        transport: &'a dyn WorkerTransport,
        progress: &'a (dyn Fn(TrainingProgress) + Sync),
        cancel: &'a CancellationToken,
    ) -> Result<Self, TrainError> {
        Ok(JobContext {
            plan,
            evaluation_results: EvaluationResults::default(),
            algorithm: algorithm::find_algorithm(&driver.algorithms, &plan.settings.algorithm.name)?,
            transport,
            progress,
            driver,
            is_counting: false,
            has_chosen_time_cut: false,
            run: EVALUATION_RUN,
            epochs: 0,
            activity: "",
            bytes_pulled: 0,
            waited_us: AtomicU64::new(0),
            last_checkpoint_at: (driver.clock)(),
            cancel,
        })
    }

    /// Trains, evaluates and publishes one model.
    pub(crate) async fn run_single_model(&mut self) -> Result<JobResult, TrainError> {
        let mut saved = self.find_latest_checkpoint().await;
        let is_evaluated = saved.as_ref().is_some_and(|saved| saved.run() == FINAL_RUN);
        let trained = match &self.plan.settings.evaluation {
            Some(evaluation) if !is_evaluated => {
                let evaluated = self.train(EVALUATION_RUN, saved.take()).await?;
                evaluated.trainer.prepare_ranking(self, &evaluated.input).await?;
                self.evaluate(&evaluated).await?;
                if evaluation.retrain { self.train(FINAL_RUN, None).await? } else { evaluated }
            }
            _ => self.train(FINAL_RUN, saved).await?,
        };
        let parts = self.publish(TrainRequest::Publish(trained.input.key)).await?;
        let global = self.build_global_part(&trained).await?;
        Ok(self.finish(parts, global, trained))
    }

    /// Reports the last phase and assembles the job's result. `trained` is the job's last model.
    pub fn finish(&mut self, mut parts: Vec<PublishedPart>, global: Vec<u8>, trained: TrainedModel) -> JobResult {
        let TrainedModel { input: ShuffledInput { counts, .. }, losses, .. } = trained;
        parts.push(PublishedPart::from_bytes(&global, None, counts.items, 0));
        self.report_step_share(TrainingPhase::Publish, 1.0, losses.last().copied());
        let EvaluationResults { reports, comparison, baseline, metrics, choices, .. } =
            std::mem::take(&mut self.evaluation_results);
        JobResult {
            parts,
            global: global.into(),
            reports,
            comparison,
            baseline,
            metrics,
            choices,
            counts,
            losses,
            bytes_pulled: self.bytes_pulled,
        }
    }

    /// Loads and shuffles the input of a run ([`SessionKey::run`]) and trains its model, resuming from `saved` if
    /// given.
    pub async fn train(&mut self, run: u8, saved: Option<SavedCheckpoint>) -> Result<TrainedModel, TrainError> {
        let trainer = self.algorithm.driver_trainer(&self.open_session_request(run))?;
        self.train_with(trainer, run, saved).await
    }

    /// Like [`JobContext::train`], but with a `trainer` that the caller has prepared for this run.
    pub async fn train_with(
        &mut self,
        mut trainer: Box<dyn DriverTrainer>,
        run: u8,
        saved: Option<SavedCheckpoint>,
    ) -> Result<TrainedModel, TrainError> {
        let request = self.open_session_request(run);
        let key = request.key;
        self.run = run;
        self.epochs = trainer.epochs();
        self.activity = trainer.activity();

        let counts = self.load_users(request).await?;
        self.report_progress(TrainingPhase::Load, 0, None);

        let mut counts = self.select_items(key, counts).await?;
        let (item_counts, sums) = self.shuffle(TrainRequest::Shuffle(key)).await?;
        counts.items = item_counts.iter().map(|count| u64::from(*count)).sum();
        if counts.items == 0 && !self.algorithm.can_train_without_likes() {
            return Err(TrainError::no_training_data());
        }
        self.report_progress(TrainingPhase::Shuffle, 0, None);

        let input = ShuffledInput { key, counts, item_counts };
        let start = self.resume_or_start(&input, sums, saved).await?;
        let losses = trainer.train(self, &input, start).await?;
        Ok(TrainedModel { input, trainer, losses })
    }

    /// Returns true if `run` trains on the holdout split instead of all data.
    pub fn is_evaluation_run(&self, run: u8) -> bool {
        self.plan.settings.evaluation.is_some() && run < self.algorithm.model_count()
    }

    /// Returns the request with which the workers open their sessions for `run`.
    pub fn open_session_request(&self, run: u8) -> OpenSessionRequest {
        let plan = self.plan;
        let is_evaluation = self.is_evaluation_run(run);
        OpenSessionRequest {
            key: plan.session_key(run),
            algorithm: plan.settings.algorithm.clone(),
            history_max: plan.settings.history_max,
            activity_cutoff: plan.activity_cutoff,
            cluster_format: plan.cluster_format,
            seed: plan.settings.seed,
            assignment: plan.assignment.clone(),
            live_baseline: plan.live_baseline.clone().filter(|_| is_evaluation),
            hold_out: plan.settings.evaluation.as_ref().filter(|_| is_evaluation).map(|evaluation| evaluation.hold_out),
            parent: plan.parent.clone().filter(|_| !is_evaluation || plan.settings.is_incremental()),
            imports: plan.imports.clone(),
            is_count_only: false,
            page_timeout_ms: u64::try_from(plan.page_timeout.as_millis()).unwrap_or(u64::MAX),
        }
    }

    async fn load_users(&mut self, request: OpenSessionRequest) -> Result<DatasetCounts, TrainError> {
        let key = request.key;
        let hold_out = request.hold_out;
        self.broadcast(&self.plan.nodes(), &TrainRequest::Open(Box::new(request))).await?;
        let mut span = self.load_span();
        if let Some(HoldoutStrategy::Time(fraction)) = hold_out
            && !self.has_chosen_time_cut
        {
            self.choose_time_cut(key, fraction).await?;
            span.shares.start = span.shares.end;
        }
        let mut counts = DatasetCounts::default();
        let user_nodes = self.plan.assignment.user_nodes();
        for (node, response) in self.broadcast_with_progress(&user_nodes, &TrainRequest::Load(key), span).await? {
            let TrainResponse::Loaded(worker_counts) = response else { return Err(unexpected_response(node)) };
            counts.add(worker_counts);
        }
        Ok(counts)
    }

    /// Has the workers read their users, and tells them the time from which to hold out `fraction` of the events.
    async fn choose_time_cut(&mut self, key: SessionKey, fraction: f32) -> Result<(), TrainError> {
        let user_nodes = self.plan.assignment.user_nodes();
        let mut samples = BTreeMap::new();
        let request = TrainRequest::SampleTimes(key);
        for (node, response) in self.broadcast_with_progress(&user_nodes, &request, self.load_span()).await? {
            let TrainResponse::TimesSampled(sampled) = response else { return Err(unexpected_response(node)) };
            samples.extend(sampled);
        }
        let imports = self.plan.imports.vectors.iter().chain(&self.plan.imports.ranker);
        let trained_until_ms: Vec<i64> = imports.map(|input| input.import.trained_until_ms).collect();
        let cut = TimeCut::choose(&samples.into_values().collect::<Vec<_>>(), fraction, &trained_until_ms);
        self.broadcast(&self.plan.nodes(), &TrainRequest::SetTimeCut { key, cut }).await?;
        self.has_chosen_time_cut = true;
        if let Some(cut) = cut {
            self.evaluation_results.metrics.insert(HOLDOUT_START_METRIC.to_owned(), cut.cut_ms as f64);
        }
        Ok(())
    }

    /// Asks the owners to build their item-user matrices. Returns the number of items in each virtual worker and the
    /// sums that the workers computed over their initial rows.
    async fn shuffle(&mut self, request: TrainRequest) -> Result<(Vec<u32>, Vec<ReductionNode<Vec<f64>>>), TrainError> {
        let mut items = vec![0u32; usize::from(VIRTUAL_WORKERS)];
        let mut sums = Vec::new();
        for (node, response) in self.broadcast(&self.plan.assignment.item_nodes(), &request).await? {
            let TrainResponse::Shuffled { items: worker_item_counts, sums: worker_sums, bytes_pulled } = response
            else {
                return Err(unexpected_response(node));
            };
            for (virtual_worker, count) in worker_item_counts {
                *items.get_mut(usize::from(virtual_worker)).ok_or_else(|| unexpected_response(node))? = count;
            }
            sums.extend(worker_sums);
            self.bytes_pulled += bytes_pulled;
        }
        Ok((items, sums))
    }

    /// Evaluates the model on the holdout and stores the reports in [`JobContext::evaluation_results`].
    pub async fn evaluate(&mut self, trained: &TrainedModel) -> Result<(), TrainError> {
        let Some(evaluation) = &self.plan.settings.evaluation else { return Ok(()) };
        let [_, position_bias_metric] = LOGGED_EXAMPLE_METRICS;
        let position_bias = self.evaluation_results.metrics.get(position_bias_metric).copied();
        let request = TrainRequest::Evaluate {
            key: trained.input.key,
            items: trained.input.item_counts.clone(),
            users: trained.input.counts.users,
            cutoffs: evaluation.cutoffs.clone(),
            users_max: evaluation.users_max,
            position_bias: position_bias.unwrap_or(ASSUMED_POSITION_BIAS),
        };
        self.evaluation_results.reports = self.collect_reports(trained, &request, &evaluation.cutoffs).await?;
        Ok(())
    }

    /// Sends an evaluation request to the user workers and aggregates their sums into one report per cutoff.
    async fn collect_reports(
        &mut self,
        trained: &TrainedModel,
        request: &TrainRequest,
        cutoffs: &[u16],
    ) -> Result<Vec<EvaluationReport>, TrainError> {
        let mut metric_sums = Vec::new();
        let mut live_sums = Vec::new();
        let mut exposure_sums = Vec::new();
        let mut live_exposure_sums = Vec::new();
        // The steps before the ranking, such as building an index, and the comparison after it report no progress.
        let span = PhaseProgressRange { phase: TrainingPhase::Evaluate, shares: 0.3..0.8 };
        for (node, response) in self.broadcast_with_progress(&self.plan.assignment.user_nodes(), request, span).await? {
            let TrainResponse::Evaluated { sums, live_comparison, exposure, live_exposure, bytes_pulled } = response
            else {
                return Err(unexpected_response(node));
            };
            metric_sums.extend(sums);
            live_sums.extend(live_comparison);
            exposure_sums.extend(exposure);
            live_exposure_sums.extend(live_exposure);
            self.bytes_pulled += bytes_pulled;
        }

        // The totals hold one `MetricSums` per cutoff, followed by the sums of the comparison with popularity.
        let totals = reduction_tree::reduce_to_root(VIRTUAL_WORKERS, metric_sums)?;
        let wrong_length = || TrainError::Internal("the evaluation sums have an unexpected length".into());
        let (totals, popularity_sums) = totals.split_last_chunk().ok_or_else(wrong_length)?;
        let sums_by_cutoff: Option<Vec<MetricSums>> =
            totals.chunks(MetricSums::LEN).map(MetricSums::from_slice).collect();
        let sums_by_cutoff = sums_by_cutoff.filter(|sums| sums.len() == cutoffs.len()).ok_or_else(wrong_length)?;
        self.evaluation_results.baseline = PopularityBaseline::new(*popularity_sums);
        self.record_live_comparison(live_sums);
        self.evaluation_results.metrics.insert(RULES_METRIC.to_owned(), 1.0);
        for (baseline, sums) in
            [(ExposureBaseline::Popularity, exposure_sums), (ExposureBaseline::LiveVersion, live_exposure_sums)]
        {
            if let Some(comparison) = reduce_exposure_sums(sums) {
                comparison.record(&mut self.evaluation_results.metrics, baseline);
            }
        }

        let item_count = usize::try_from(trained.input.counts.items).unwrap_or(usize::MAX);
        let exposure_counts =
            self.fetch_exposure_counts(trained.input.key, item_count.saturating_mul(cutoffs.len())).await?;
        self.report_step_share(TrainingPhase::Evaluate, 1.0, trained.losses.last().copied());
        if sums_by_cutoff.iter().all(MetricSums::is_empty) {
            return Ok(Vec::new());
        }
        let per_cutoff = cutoffs.iter().zip(&sums_by_cutoff).zip(exposure_counts.chunks_exact(item_count));
        Ok(per_cutoff.map(|((cutoff, sums), exposure)| EvaluationReport::new(*cutoff, sums, exposure)).collect())
    }

    /// Aggregates the workers' comparison with the live version. There is none if a worker could not query that
    /// version, or if no held-out positive is newer than it.
    fn record_live_comparison(&mut self, partial_sums: Vec<ReductionNode<Vec<f64>>>) {
        let Some(live) = &self.plan.live_baseline else { return };
        let sums = reduction_tree::reduce_to_root(VIRTUAL_WORKERS, partial_sums).unwrap_or_default();
        let Some((against_live, against_popularity)) = sums.split_first_chunk() else { return };
        let results = &mut self.evaluation_results;
        results.comparison =
            Some(LiveComparison::new(live.version, *against_live)).filter(|comparison| comparison.users > 0.0);
        if let Some(popularity) = against_popularity.first_chunk().copied().and_then(PopularityBaseline::new) {
            let names = NEW_LIKES_POPULARITY_METRICS.map(str::to_owned);
            results.metrics.extend(names.into_iter().zip([popularity.ndcg, popularity.standard_error]));
        }
    }

    /// Returns how many evaluated lists contain each item, summed over all workers. `len` is the number of items times
    /// the number of cutoffs.
    async fn fetch_exposure_counts(&self, key: SessionKey, len: usize) -> Result<Vec<u32>, TrainError> {
        let mut totals = vec![0u32; len];
        for node in self.plan.assignment.user_nodes() {
            let blob = self.fetch_blob(node, key, BlobId::ExposureCounts).await?;
            if blob.len() != len * 4 {
                return Err(TrainError::Malformed { node, reason: "wrong number of exposure counts".into() });
            }
            for (total, count) in totals.iter_mut().zip(wire::unpack_u32s(&blob)) {
                *total = total.saturating_add(count);
            }
        }
        Ok(totals)
    }

    /// Reads a whole blob from a worker.
    pub async fn fetch_blob(&self, node: u64, key: SessionKey, blob: BlobId) -> Result<Bytes, TrainError> {
        let request = |offset| ReadBlobRequest { source: ReadSource::Blob { key, blob: blob.clone() }, offset };
        blob::fetch(node, |offset| self.transport.read(node, request(offset), self.plan.page_timeout)).await
    }

    /// Asks the owners to write their model parts, and returns the parts sorted by slot.
    pub async fn publish(&mut self, request: TrainRequest) -> Result<Vec<PublishedPart>, TrainError> {
        let owners = self.plan.assignment.item_nodes();
        let mut parts = Vec::new();
        for (node, response) in self.broadcast(&owners, &request).await? {
            let TrainResponse::Published { parts: stored } = response else { return Err(unexpected_response(node)) };
            parts.extend(stored);
        }
        parts.sort_unstable_by_key(|part| part.slots);
        if parts.len() != usize::from(VIRTUAL_WORKERS) {
            return Err(TrainError::Internal(format!(
                "the workers stored {} model parts instead of {VIRTUAL_WORKERS}",
                parts.len()
            )));
        }
        Ok(parts)
    }

    /// Builds the global part of a model whose owners have published their parts.
    pub async fn build_global_part(&self, trained: &TrainedModel) -> Result<Vec<u8>, TrainError> {
        let last_loss = trained.losses.last().copied().unwrap_or_default();
        trained.trainer.build_global_part(self, &trained.input, last_loss).await
    }

    /// Asks the user workers to look up the global number and the owner of each item that their users interacted with.
    pub async fn locate_items(&mut self, input: &ShuffledInput) -> Result<(), TrainError> {
        let locate = TrainRequest::LocateItems { key: input.key, items: input.item_counts.clone() };
        self.exchange(&self.plan.assignment.user_nodes(), &locate).await
    }

    /// Broadcasts `request` and decodes the algorithm-specific responses, in the order of `nodes`.
    pub async fn broadcast_and_decode<M: AlgorithmMessage>(
        &self,
        nodes: &[u64],
        request: &TrainRequest,
    ) -> Result<Vec<(u64, M)>, TrainError> {
        let mut messages = Vec::with_capacity(nodes.len());
        for (node, response) in self.broadcast(nodes, request).await? {
            let TrainResponse::Algorithm(encoded) = response else { return Err(unexpected_response(node)) };
            messages.push((node, encoded.decode().map_err(|_| unexpected_response(node))?));
        }
        Ok(messages)
    }

    /// Sends a request to one worker, retrying after transport errors. A cancelled job sends nothing, and gets
    /// [`TrainError::Cancelled`].
    pub async fn call_worker(&self, node: u64, request: &TrainRequest) -> Result<TrainResponse, TrainError> {
        // `TrainingDriver::run` notices a cancellation only when the job waits, and a local worker may respond at once.
        if self.cancel.is_cancelled() {
            return Err(TrainError::Cancelled);
        }
        blob::retry(|| self.transport.call(node, request.clone(), self.plan.phase_timeout)).await
    }

    /// Returns the monotonic time. It may be used for progress reports, but must not affect the model.
    pub fn now(&self) -> Duration {
        (self.driver.clock)()
    }

    /// Adds bytes transferred and time spent waiting to the job's progress, for requests sent with
    /// [`JobContext::call_worker`].
    pub fn record_transfer(&mut self, bytes_pulled: u64, waited: Duration) {
        self.bytes_pulled += bytes_pulled;
        self.add_waited(waited);
    }

    fn add_waited(&self, waited: Duration) {
        self.waited_us.fetch_add(u64::try_from(waited.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Broadcasts `request` and reduces the workers' partial sums to the total over all virtual workers.
    pub async fn broadcast_and_sum(&mut self, nodes: &[u64], request: &TrainRequest) -> Result<Vec<f64>, TrainError> {
        Ok(reduction_tree::reduce_to_root(VIRTUAL_WORKERS, self.collect_partial_sums(nodes, request).await?)?)
    }

    /// Broadcasts `request` and returns the workers' partial sums without reducing them.
    pub async fn collect_partial_sums(
        &mut self,
        nodes: &[u64],
        request: &TrainRequest,
    ) -> Result<Vec<ReductionNode<Vec<f64>>>, TrainError> {
        let mut sums = Vec::new();
        for (node, response) in self.broadcast(nodes, request).await? {
            let TrainResponse::Summed { sums: worker_sums, bytes_pulled } = response else {
                return Err(unexpected_response(node));
            };
            sums.extend(worker_sums);
            self.bytes_pulled += bytes_pulled;
        }
        Ok(sums)
    }

    /// Broadcasts a request that only moves data between workers.
    pub async fn exchange(&mut self, nodes: &[u64], request: &TrainRequest) -> Result<(), TrainError> {
        let responses = self.broadcast(nodes, request).await?;
        self.record_exchange(responses)
    }

    /// Like [`JobContext::exchange`], but reports the progress of the workers while they run the phase.
    pub async fn exchange_with_progress(
        &mut self,
        nodes: &[u64],
        request: &TrainRequest,
        span: PhaseProgressRange,
    ) -> Result<(), TrainError> {
        let responses = self.broadcast_with_progress(nodes, request, span).await?;
        self.record_exchange(responses)
    }

    fn record_exchange(&mut self, responses: Vec<(u64, TrainResponse)>) -> Result<(), TrainError> {
        for (node, response) in responses {
            let TrainResponse::Exchanged { bytes_pulled } = response else { return Err(unexpected_response(node)) };
            self.bytes_pulled += bytes_pulled;
        }
        Ok(())
    }

    /// Sends a request to all `nodes` concurrently and returns their responses in the order of `nodes`.
    pub async fn broadcast(
        &self,
        nodes: &[u64],
        request: &TrainRequest,
    ) -> Result<Vec<(u64, TrainResponse)>, TrainError> {
        let calls = nodes.iter().map(|&node| async move {
            let response = self.call_worker(node, request).await?;
            Ok::<_, TrainError>(((node, response), self.now()))
        });
        let (responses, finish_times): (Vec<_>, Vec<Duration>) = try_join_all(calls).await?.into_iter().unzip();

        // Each worker is idle from the time of its own response until the slowest worker responds.
        let slowest = finish_times.iter().max().copied().unwrap_or_default();
        self.add_waited(finish_times.iter().map(|finished_at| slowest.saturating_sub(*finished_at)).sum());
        Ok(responses)
    }
}

/// Closes an attempt's sessions, best effort. An unreachable worker drops its session when it needs the memory or
/// restarts.
async fn close_sessions(plan: &JobPlan, transport: &dyn WorkerTransport) {
    let key = plan.session_key(u8::MAX);
    join_all(plan.nodes().into_iter().map(|node| transport.call(node, TrainRequest::Close(key), CLOSE_TIMEOUT))).await;
}

/// Returns the error for a response whose type does not match the request.
pub fn unexpected_response(node: u64) -> TrainError {
    TrainError::Malformed { node, reason: "unexpected response type".into() }
}
