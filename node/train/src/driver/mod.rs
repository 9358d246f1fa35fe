//! Leads a job through the phases that all families share; holds no rows, only sums.
mod checkpoint;
mod dataset_size;
mod item_selection;

pub use checkpoint::{ResumePoint, SavedCheckpoint};

use crate::{
    JobPlan, JobResult, LiveComparison, PopularityBaseline, PublishedPart, TrainError, TrainRequest, TrainResponse,
    TrainingProgress, VIRTUAL_WORKERS,
    algorithm::{self, DriverTrainer, TrainableAlgorithm, TrainableAlgorithms},
    blob,
    message::{AlgorithmMessage, BlobId, OpenSessionRequest, ReadBlobRequest, ReadSource, SessionKey, WorkerTransport},
    plan::{DatasetCounts, EVALUATION_RUN, FINAL_RUN, TrainingPhase},
    wire,
};
use bytes::Bytes;
use docent_model::{
    evaluation::{EvaluationReport, MetricSums},
    reduction_tree::{self, ReductionNode},
};
use futures::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Time since some fixed moment; the node's clock.
pub type MonotonicClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Longest wait for a host to free a finished or cancelled session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Drives training jobs across their hosts.
#[derive(Clone)]
pub struct TrainingDriver {
    algorithms: TrainableAlgorithms,
    clock: MonotonicClock,
}

impl TrainingDriver {
    /// A driver that tells time by `clock` (for progress alone).
    #[must_use]
    pub fn new(families: TrainableAlgorithms, clock: MonotonicClock) -> Self {
        Self { algorithms: families, clock }
    }

    /// Runs a job to its end: parts are with their owners' sinks when this returns. Sessions on the hosts are closed
    /// in any case.
    ///
    /// # Errors
    /// Any [`TrainError`]; [`TrainError::Cancelled`] after `cancel`. A host that is lost fails the job: run it again with a raised
    /// epoch and other hosts, for the same bytes.
    pub async fn run(
        &self,
        plan: JobPlan,
        peers: Arc<dyn WorkerTransport>,
        progress: impl Fn(TrainingProgress) + Send + Sync,
        cancel: CancellationToken,
    ) -> Result<JobResult, TrainError> {
        plan.validate()?;
        let mut job = JobContext::new(self, &plan, &*peers, &progress, &cancel)?;
        let outcome = tokio::select! {
            biased;
            () = cancel.cancelled() => Err(TrainError::Cancelled),
            outcome = job.algorithm.run_job(&mut job) => outcome,
        };
        close_sessions(&plan, &*peers).await;
        outcome
    }
}

/// A job under way: the means by which a family leads its hosts.
pub struct JobContext<'a> {
    pub plan: &'a JobPlan,
    pub evaluation_results: EvaluationResults,
    algorithm: &'static dyn TrainableAlgorithm,
    transport: &'a dyn WorkerTransport,
    progress: &'a (dyn Fn(TrainingProgress) + Sync),
    clock: &'a MonotonicClock,
    started_at: Duration,
    /// The run that is under way, and its passes.
    run: u8,
    epochs: u16,
    bytes_pulled: u64,
    /// See [`TrainingProgress::waited_seconds`], in microseconds.
    waited_us: AtomicU64,
    /// The time of the last checkpoint.
    last_checkpoint_at: Duration,
    cancel: &'a CancellationToken,
}

/// Results of the measured runs. Every later checkpoint has them, so that nothing is measured twice.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct EvaluationResults {
    /// One for each cut-off.
    pub reports: Vec<EvaluationReport>,
    comparison: Option<LiveComparison>,
    baseline: Option<PopularityBaseline>,
    /// See [`JobResult::figures`].
    pub metrics: BTreeMap<String, f64>,
    /// Whatever the family learned for its later runs, in its own encoding.
    pub learned_parameters: Vec<u8>,
}

/// A model's input, read and linked on its hosts.
pub struct ShuffledInput {
    pub key: SessionKey,
    pub counts: DatasetCounts,
    /// Items of each virtual worker.
    pub item_counts: Vec<u32>,
}

/// A trained model, still on its hosts.
pub struct TrainedModel {
    pub input: ShuffledInput,
    pub trainer: Box<dyn DriverTrainer>,
    losses: Vec<f64>,
}

impl<'a> JobContext<'a> {
    fn new(
        driver: &'a TrainingDriver,
        plan: &'a JobPlan,
        peers: &'a dyn WorkerTransport,
        progress: &'a (dyn Fn(TrainingProgress) + Sync),
        cancel: &'a CancellationToken,
    ) -> Result<Self, TrainError> {
        let started = (driver.clock)();
        Ok(JobContext {
            plan,
            evaluation_results: EvaluationResults::default(),
            algorithm: algorithm::find_algorithm(&driver.algorithms, &plan.settings.algorithm.name)?,
            transport: peers,
            progress,
            clock: &driver.clock,
            started_at: started,
            run: EVALUATION_RUN,
            epochs: 0,
            bytes_pulled: 0,
            waited_us: AtomicU64::new(0),
            last_checkpoint_at: started,
            cancel,
        })
    }

    /// Trains, measures and publishes one model.
    pub(crate) async fn run_single_model(&mut self) -> Result<JobResult, TrainError> {
        let mut saved = self.find_latest_checkpoint().await;
        let is_measured = saved.as_ref().is_some_and(|saved| saved.run() == FINAL_RUN);
        let trained = match &self.plan.settings.evaluation {
            Some(evaluate) if !is_measured => {
                let measured = self.train(EVALUATION_RUN, saved.take()).await?;
                measured.trainer.prepare_ranking(self, &measured.input).await?;
                self.evaluate(&measured).await?;
                if evaluate.retrain { self.train(FINAL_RUN, None).await? } else { measured }
            }
            _ => self.train(FINAL_RUN, saved).await?,
        };
        let parts = self.publish(TrainRequest::Publish(trained.input.key)).await?;
        let global = self.build_global_part(&trained).await?;
        Ok(self.finish(parts, global, trained))
    }

    /// Ends the job; its last model is `trained`.
    pub fn finish(&mut self, mut parts: Vec<PublishedPart>, global: Vec<u8>, trained: TrainedModel) -> JobResult {
        let TrainedModel { input: ShuffledInput { counts, .. }, losses, .. } = trained;
        parts.push(PublishedPart::from_bytes(&global, None, counts.items, 0));
        self.report_progress(TrainingPhase::Publish, self.epochs, losses.last().copied());
        let EvaluationResults { reports, comparison, baseline: rivals, metrics: figures, .. } =
            std::mem::take(&mut self.evaluation_results);
        let (global, bytes_pulled) = (global.into(), self.bytes_pulled);
        JobResult {
            parts,
            global,
            reports,
            comparison,
            baseline: rivals,
            metrics: figures,
            counts,
            losses,
            bytes_pulled,
        }
    }

    /// Trains the model of a run ([`SessionKey::run`]) from the start, or from what an earlier attempt left.
    pub async fn train(&mut self, run: u8, saved: Option<SavedCheckpoint>) -> Result<TrainedModel, TrainError> {
        // Hosts that have their users already may answer before anybody looks whether the job is still wanted.
        if self.cancel.is_cancelled() {
            return Err(TrainError::Cancelled);
        }
        let open = self.open_session_request(run);
        let (key, mut fit) = (open.key, self.algorithm.driver_trainer(&open)?);
        (self.run, self.epochs) = (run, fit.epochs());
        let counts = self.load_users(open).await?;
        self.report_progress(TrainingPhase::Load, 0, None);
        let mut counts = self.select_items(key, counts).await?;
        let (items, sums) = self.shuffle(TrainRequest::Shuffle(key)).await?;
        counts.items = items.iter().map(|count| u64::from(*count)).sum();
        if counts.items == 0 {
            return Err(TrainError::Diverged("there is not a single positive at the cut".into()));
        }
        self.report_progress(TrainingPhase::Link, 0, None);
        let linked = ShuffledInput { key, counts, item_counts: items };
        let start = self.resume_or_start(&linked, sums, saved).await?;
        let losses = fit.train(self, &linked, start).await?;
        Ok(TrainedModel { input: linked, trainer: fit, losses })
    }

    /// Whether a run is trained without what is held out.
    pub fn is_evaluation_run(&self, run: u8) -> bool {
        self.plan.settings.evaluation.is_some() && run < self.algorithm.model_count()
    }

    fn open_session_request(&self, run: u8) -> OpenSessionRequest {
        let (plan, is_measuring) = (self.plan, self.is_evaluation_run(run));
        OpenSessionRequest {
            key: SessionKey { job: plan.job, job_epoch: plan.job_epoch, run },
            algorithm: plan.settings.algorithm.clone(),
            history_max: plan.settings.history_max,
            seed: plan.settings.seed,
            assignment: plan.assignment.clone(),
            live_baseline: plan.live_baseline.clone().filter(|_| is_measuring),
            hold_out: plan.settings.evaluation.as_ref().filter(|_| is_measuring).map(|evaluate| evaluate.hold_out),
            warm_start_parts: plan.warm_start_parts.clone().filter(|_| !is_measuring),
            is_count_only: false,
            page_timeout_ms: u64::try_from(plan.page_timeout.as_millis()).unwrap_or(u64::MAX),
        }
    }

    async fn load_users(&mut self, open: OpenSessionRequest) -> Result<DatasetCounts, TrainError> {
        let key = open.key;
        self.broadcast(&self.plan.nodes(), &TrainRequest::Open(Box::new(open))).await?;
        let mut counts = DatasetCounts::default();
        for (node, response) in self.broadcast(&self.plan.assignment.user_nodes(), &TrainRequest::Load(key)).await? {
            let TrainResponse::Loaded(host) = response else { return Err(unexpected_response(node)) };
            counts.add(host);
        }
        Ok(counts)
    }

    /// Has owners build their side: items of each virtual worker, and sums of the first rows.
    async fn shuffle(&mut self, request: TrainRequest) -> Result<(Vec<u32>, Vec<ReductionNode<Vec<f64>>>), TrainError> {
        let mut items = vec![0u32; usize::from(VIRTUAL_WORKERS)];
        let mut sums = Vec::new();
        for (node, response) in self.broadcast(&self.plan.assignment.item_nodes(), &request).await? {
            let TrainResponse::Shuffled { items: of_host, sums: partial, bytes_pulled } = response else {
                return Err(unexpected_response(node));
            };
            for (vworker, count) in of_host {
                *items.get_mut(usize::from(vworker)).ok_or_else(|| unexpected_response(node))? = count;
            }
            sums.extend(partial);
            self.bytes_pulled += bytes_pulled;
        }
        Ok((items, sums))
    }

    /// Measures by the hosts' ranking; the figures go to [`JobContext::findings`].
    pub async fn evaluate(&mut self, trained: &TrainedModel) -> Result<(), TrainError> {
        let Some(evaluate) = &self.plan.settings.evaluation else { return Ok(()) };
        let request = TrainRequest::Evaluate {
            key: trained.input.key,
            items: trained.input.item_counts.clone(),
            users: trained.input.counts.users,
            cutoffs: evaluate.cutoffs.clone(),
            users_max: evaluate.users_max,
        };
        self.evaluation_results.reports = self.collect_reports(trained, &request, &evaluate.cutoffs).await?;
        Ok(())
    }

    /// Sends a request to measure; one report a cut-off.
    async fn collect_reports(
        &mut self,
        trained: &TrainedModel,
        request: &TrainRequest,
        cutoffs: &[u16],
    ) -> Result<Vec<EvaluationReport>, TrainError> {
        let (mut sums, mut beside) = (Vec::new(), Vec::new());
        for (node, response) in self.broadcast(&self.plan.assignment.user_nodes(), request).await? {
            let TrainResponse::Evaluated { sums: partial, live_comparison: of_host, bytes_pulled } = response else {
                return Err(unexpected_response(node));
            };
            sums.extend(partial);
            beside.extend(of_host);
            self.bytes_pulled += bytes_pulled;
        }
        let sums = reduction_tree::reduce_to_root(VIRTUAL_WORKERS, sums)?;
        let another = || TrainError::Internal("a measurement of another length".into());
        let (sums, popular) = sums.split_last_chunk().ok_or_else(another)?;
        let sums: Option<Vec<MetricSums>> = sums.chunks(MetricSums::LEN).map(MetricSums::from_slice).collect();
        let sums = sums.filter(|sums| sums.len() == cutoffs.len());
        let sums = sums.ok_or_else(another)?;
        self.evaluation_results.baseline = PopularityBaseline::new(*popular);
        self.evaluation_results.comparison = self.compare_with_live(beside);
        let items = usize::try_from(trained.input.counts.items).unwrap_or(usize::MAX);
        let shown = self.fetch_exposure_counts(trained.input.key, items.saturating_mul(sums.len())).await?;
        self.report_progress(TrainingPhase::Evaluate, self.epochs, trained.losses.last().copied());
        if sums.iter().all(MetricSums::is_empty) {
            return Ok(Vec::new());
        }
        let each = cutoffs.iter().zip(&sums).zip(shown.chunks_exact(items));
        Ok(each.map(|((cutoff, sums), shown)| EvaluationReport::new(*cutoff, sums, shown)).collect())
    }

    /// The comparison with the live version, from the sums of all hosts; none where one of them could not read that version, and where nothing newer
    /// was held out.
    fn compare_with_live(&self, beside: Vec<ReductionNode<Vec<f64>>>) -> Option<LiveComparison> {
        let live = self.plan.live_baseline.as_ref()?;
        let sums = reduction_tree::reduce_to_root(VIRTUAL_WORKERS, beside).ok()?.try_into().ok()?;
        Some(LiveComparison::new(live.version, sums)).filter(|comparison| comparison.users > 0.0)
    }

    /// In how many lists each item is, over all hosts: `len` numbers.
    async fn fetch_exposure_counts(&self, key: SessionKey, len: usize) -> Result<Vec<u32>, TrainError> {
        let mut shown = vec![0u32; len];
        for node in self.plan.assignment.user_nodes() {
            let blob = self.fetch_blob(node, key, BlobId::ExposureCounts).await?;
            if blob.len() != len * 4 {
                return Err(TrainError::Malformed { node, reason: "lists over another number of items".into() });
            }
            shown.iter_mut().zip(wire::unpack_u32s(&blob)).for_each(|(sum, lists)| *sum = sum.saturating_add(lists));
        }
        Ok(shown)
    }

    /// A blob of a host.
    pub async fn fetch_blob(&self, node: u64, key: SessionKey, blob: BlobId) -> Result<Bytes, TrainError> {
        let request = |offset| ReadBlobRequest { source: ReadSource::Blob { key, blob: blob.clone() }, offset };
        blob::fetch(node, |offset| self.transport.read(node, request(offset), self.plan.page_timeout)).await
    }

    /// Has owners write their parts.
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
                "{} parts were stored instead of {VIRTUAL_WORKERS}",
                parts.len()
            )));
        }
        Ok(parts)
    }

    /// The global part of a model whose owners have published.
    pub async fn build_global_part(&self, trained: &TrainedModel) -> Result<Vec<u8>, TrainError> {
        trained
            .trainer
            .build_global_part(self, &trained.input, trained.losses.last().copied().unwrap_or_default())
            .await
    }

    /// Has user hosts number their items in the order of all.
    pub async fn locate_items(&mut self, linked: &ShuffledInput) -> Result<(), TrainError> {
        let locate = TrainRequest::LocateItems { key: linked.key, items: linked.item_counts.clone() };
        self.exchange(&self.plan.assignment.user_nodes(), &locate).await
    }

    /// The family's own answers of `nodes`, in their order.
    pub async fn broadcast_and_decode<M: AlgorithmMessage>(
        &self,
        nodes: &[u64],
        request: &TrainRequest,
    ) -> Result<Vec<(u64, M)>, TrainError> {
        let read = |(node, response)| match response {
            TrainResponse::Algorithm(answer) => Ok((node, answer.decode().map_err(|_| unexpected_response(node))?)),
            _ => Err(unexpected_response(node)),
        };
        self.broadcast(nodes, request).await?.into_iter().map(read).collect()
    }

    /// Sends a request to one node, and again if it is lost on the way.
    pub async fn call_worker(&self, node: u64, request: &TrainRequest) -> Result<TrainResponse, TrainError> {
        blob::retry(|| self.transport.call(node, request.clone(), self.plan.phase_timeout)).await
    }

    /// Time since some fixed moment, for progress alone.
    pub fn now(&self) -> Duration {
        (self.clock)()
    }

    /// Adds to the progress what hosts pulled and waited in requests that were sent by [`JobContext::ask`].
    pub fn record_transfer(&mut self, bytes_pulled: u64, waited: Duration) {
        self.bytes_pulled += bytes_pulled;
        self.add_waited(waited);
    }

    fn add_waited(&self, waited: Duration) {
        self.waited_us.fetch_add(u64::try_from(waited.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Sends `request` to `nodes` and sums the answers over all virtual workers.
    pub async fn broadcast_and_sum(&mut self, nodes: &[u64], request: &TrainRequest) -> Result<Vec<f64>, TrainError> {
        Ok(reduction_tree::reduce_to_root(VIRTUAL_WORKERS, self.collect_partial_sums(nodes, request).await?)?)
    }

    /// The same before they are added up.
    pub async fn collect_partial_sums(
        &mut self,
        nodes: &[u64],
        request: &TrainRequest,
    ) -> Result<Vec<ReductionNode<Vec<f64>>>, TrainError> {
        let mut sums = Vec::new();
        for (node, response) in self.broadcast(nodes, request).await? {
            let TrainResponse::Summed { sums: partial, bytes_pulled } = response else {
                return Err(unexpected_response(node));
            };
            sums.extend(partial);
            self.bytes_pulled += bytes_pulled;
        }
        Ok(sums)
    }

    /// Sends a request that only moves data.
    pub async fn exchange(&mut self, nodes: &[u64], request: &TrainRequest) -> Result<(), TrainError> {
        for (node, response) in self.broadcast(nodes, request).await? {
            let TrainResponse::Exchanged { bytes_pulled } = response else { return Err(unexpected_response(node)) };
            self.bytes_pulled += bytes_pulled;
        }
        Ok(())
    }

    /// Sends a request to all of `nodes` at once; answers in the order of the nodes.
    pub async fn broadcast(
        &self,
        nodes: &[u64],
        request: &TrainRequest,
    ) -> Result<Vec<(u64, TrainResponse)>, TrainError> {
        let one = |node: u64| async move {
            let response = self.call_worker(node, request).await?;
            Ok::<_, TrainError>(((node, response), (self.clock)()))
        };
        let answered = try_join_all(nodes.iter().map(|node| one(*node))).await?;
        let (answers, moments): (Vec<_>, Vec<Duration>) = answered.into_iter().unzip();
        let last = moments.iter().max().copied().unwrap_or_default();
        let waited: Duration = moments.iter().map(|moment| last.saturating_sub(*moment)).sum();
        self.add_waited(waited);
        Ok(answers)
    }

    /// Tells that a phase, or a pass of it, is done.
    pub fn report_progress(&self, phase: TrainingPhase, epoch: u16, loss: Option<f64>) {
        let seconds = (self.clock)().saturating_sub(self.started_at).as_secs_f64();
        tracing::info!(job = self.plan.job, ?phase, epoch, loss, seconds, bytes_pulled = self.bytes_pulled, "training");
        (self.progress)(TrainingProgress {
            phase,
            epoch,
            epochs: self.epochs,
            is_evaluation_run: self.is_evaluation_run(self.run),
            loss,
            seconds,
            bytes_pulled: self.bytes_pulled,
            waited_seconds: Duration::from_micros(self.waited_us.load(Ordering::Relaxed)).as_secs_f64(),
            worker_count: u32::try_from(self.plan.assignment.nodes().len()).unwrap_or(u32::MAX),
        });
    }
}

/// Has hosts end an attempt's sessions. One that does not answer drops them when it opens another, or when it restarts.
async fn close_sessions(plan: &JobPlan, peers: &dyn WorkerTransport) {
    let key = SessionKey { job: plan.job, job_epoch: plan.job_epoch, run: u8::MAX };
    join_all(plan.nodes().into_iter().map(|node| peers.call(node, TrainRequest::Close(key), CLOSE_TIMEOUT))).await;
}

/// The error for a node's answer of the wrong kind.
pub fn unexpected_response(node: u64) -> TrainError {
    TrainError::Malformed { node, reason: "an answer to another question".into() }
}
