//! A job on one host: its input, tables and phases.
use super::{
    WorkerContext,
    item_numbering::{ItemNumbering, ItemOwners},
    users::{PreviousRunUsers, WorkerUsers},
};
use crate::{
    ItemInput, TrainError, TrainRequest, TrainResponse, UserInput, VIRTUAL_WORKERS,
    algorithm::{self, TrainableAlgorithm, WorkerTrainer},
    blob::{self, BlobContent},
    message::{BlobId, BlobStream, OpenSessionRequest, PartialSums, ReadBlobRequest, ReadSource},
    plan::WorkerAssignment,
    shuffle::{self, ItemSide},
};
use bytes::Bytes;
use docent_model::{TrainingKernel, reduction_tree::ReductionNode};
use docent_runtime::Clock;
use futures::future::{BoxFuture, try_join_all};
use std::{
    any::Any,
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::OnceCell;

/// A run on one host: the summary by which a family reads its input, computes and reaches other hosts.
pub struct TrainingSession {
    pub(super) context: Arc<WorkerContext>,
    pub request: Arc<OpenSessionRequest>,
    pub(super) algorithm: &'static dyn TrainableAlgorithm,
    /// Weak, because the host holds its session.
    trainer: OnceLock<Weak<dyn WorkerTrainer>>,
    /// Shared with the other runs of the attempt.
    pub(super) job_state: Arc<JobScratchState>,
    /// Set when the session ends; long computations look at it.
    pub stop: Arc<AtomicBool>,
    /// Runs phases one at a time. An owner's steps run alongside them, in `steps`.
    phases: PhaseLock,
    steps: PhaseLock,
    state: Mutex<SessionState>,
    bytes_pulled: AtomicU64,
}

/// A session with its family's state, which lives as long as this does.
pub(super) struct SessionHandle {
    pub(super) session: Arc<TrainingSession>,
    _trainer: Option<Arc<dyn WorkerTrainer>>,
}

/// State that the runs of an attempt share.
#[derive(Default)]
pub(super) struct JobScratchState {
    /// As they were loaded last.
    users: Mutex<PreviousRunUsers>,
    algorithm_state: OnceLock<Arc<dyn Any + Send + Sync>>,
}

impl JobScratchState {
    fn users(&self) -> MutexGuard<'_, PreviousRunUsers> {
        // Replaced whole, so a panic elsewhere leaves them usable.
        self.users.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Serialises phases and remembers the last one's answer, for a driver that asks again.
type PhaseLock = tokio::sync::Mutex<Option<(TrainRequest, TrainResponse)>>;

/// Results of phases, kept for later phases and for peers.
#[derive(Default)]
pub(super) struct SessionState {
    pub(super) users: Option<Arc<WorkerUsers>>,
    pub(super) items: Option<Arc<ItemSide>>,
    pub(super) summary: Option<Bytes>,
    pub(super) exposure_counts: Option<Bytes>,
    /// On a user host: the number of each touched item, and who owns which.
    item_locations: Option<(Arc<Vec<u32>>, Arc<ItemOwners>)>,
    /// Blobs as they were written last, or are being written.
    cached_blobs: VecDeque<(BlobId, Arc<OnceCell<Bytes>>)>,
}

/// Blobs that are kept for others that ask for them.
const MAX_CACHED_BLOBS: usize = 16;

impl TrainingSession {
    pub(super) fn open(
        context: Arc<WorkerContext>,
        open: OpenSessionRequest,
        shelf: Arc<JobScratchState>,
    ) -> Result<SessionHandle, TrainError> {
        let family = algorithm::find_algorithm(&context.dependencies.algorithms, &open.algorithm.name)?;
        let session = Arc::new(Self {
            context,
            request: Arc::new(open),
            algorithm: family,
            trainer: OnceLock::new(),
            job_state: shelf,
            stop: Arc::default(),
            phases: PhaseLock::default(),
            steps: PhaseLock::default(),
            state: Mutex::default(),
            bytes_pulled: AtomicU64::new(0),
        });
        // Settings may still be open while the input is counted.
        let host = (!session.request.is_count_only).then(|| family.worker_trainer(session.clone())).transpose()?;
        if let Some(host) = &host {
            session.trainer.get_or_init(|| Arc::downgrade(host));
        }
        Ok(SessionHandle { session, _trainer: host })
    }

    pub(super) fn trainer(&self) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        let host =
            self.trainer.get().ok_or_else(|| TrainError::out_of_order("for a model", "this session only counts"))?;
        host.upgrade().ok_or(TrainError::Cancelled)
    }

    /// This node's id.
    pub fn node(&self) -> u64 {
        self.context.options.node
    }

    /// The arithmetic of this processor.
    pub fn kernel(&self) -> TrainingKernel {
        self.context.kernel
    }

    /// Threads that a computation may use.
    pub fn threads(&self) -> usize {
        self.context.options.threads
    }

    /// For metrics alone.
    pub fn clock(&self) -> Arc<dyn Clock> {
        self.context.dependencies.clock.clone()
    }

    /// Runs `work` on the compute thread, after what is queued there.
    pub async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, TrainError> {
        self.context.compute.run(work).await
    }

    /// This host's users at the cut.
    pub fn user_input(&self) -> Result<Arc<dyn UserInput>, TrainError> {
        self.context.dependencies.inputs.users(self.request.key.job, self.request.key.job_epoch)
    }

    /// Metadata of this owner's items at the cut.
    pub fn item_input(&self) -> Result<Arc<dyn ItemInput>, TrainError> {
        self.context.dependencies.inputs.items(self.request.key.job, self.request.key.job_epoch)
    }

    /// The family's state that all runs of this attempt share.
    pub fn shared_job_state<T: Any + Default + Send + Sync>(&self) -> Result<Arc<T>, TrainError> {
        let shared = self.job_state.algorithm_state.get_or_init(|| Arc::new(T::default())).clone();
        shared.downcast().map_err(|_| TrainError::Invalid("the runs of an attempt are of different families".into()))
    }

    /// The answer to a phase that only moved data.
    pub fn exchanged_response(&self) -> TrainResponse {
        TrainResponse::Exchanged { bytes_pulled: self.take_bytes_pulled() }
    }

    /// The answer to a phase that added something up.
    pub fn summed_response(&self, sums: PartialSums) -> TrainResponse {
        TrainResponse::Summed { sums, bytes_pulled: self.take_bytes_pulled() }
    }

    /// Ends whatever is computing.
    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Runs a phase, once however often it is asked for.
    pub(super) async fn run_phase(&self, request: TrainRequest) -> Result<TrainResponse, TrainError> {
        let is_step = matches!(request, TrainRequest::Algorithm { is_concurrent: true, .. });
        let mut last = if is_step { &self.steps } else { &self.phases }.lock().await;
        if let Some((asked, answer)) = &*last
            && *asked == request
        {
            return Ok(answer.clone());
        }
        let answer = match &request {
            TrainRequest::Load(_) => self.load_users().await,
            TrainRequest::CountPositives(_) => self.count_positives().await,
            TrainRequest::SelectItems { items, min_positives: least, .. } => {
                self.select_items(&ItemNumbering::new(items)?, *least).await
            }
            TrainRequest::Shuffle(_) => self.shuffle().await,
            TrainRequest::Algorithm { phase, .. } => self.trainer()?.run_phase(phase).await,
            TrainRequest::LocateItems { items, .. } => self.locate_items(&ItemNumbering::new(items)?).await,
            TrainRequest::Evaluate { items, users, cutoffs, users_max, .. } => {
                self.evaluate(&ItemNumbering::new(items)?, *users, cutoffs, *users_max).await
            }
            TrainRequest::Publish(_) => self.publish(self.part_writer()?).await,
            TrainRequest::SaveCheckpoint { barrier, checkpoint_replicas: keepers, driver_state: memo, .. } => {
                self.save_checkpoint(*barrier, keepers, memo).await
            }
            TrainRequest::RestoreCheckpoint { barrier, holders, items, .. } => {
                self.restore(*barrier, holders, ItemNumbering::new(items)?).await
            }
            TrainRequest::Open(_) | TrainRequest::Close(_) | TrainRequest::ListCheckpoints { .. } => {
                Err(TrainError::Internal("not a phase".into()))
            }
        }?;
        if self.stop.load(Ordering::Relaxed) {
            return Err(TrainError::Cancelled);
        }
        *last = Some((request, answer.clone()));
        Ok(answer)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, SessionState> {
        // Fields are replaced whole, so a panic elsewhere leaves the state usable.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This host's users.
    pub fn users(&self) -> Result<Arc<WorkerUsers>, TrainError> {
        self.state().users.clone().ok_or_else(|| TrainError::out_of_order("of users", "load comes first"))
    }

    /// This owner's items.
    pub fn items(&self) -> Result<Arc<ItemSide>, TrainError> {
        self.state().items.clone().ok_or_else(|| TrainError::out_of_order("of items", "link comes first"))
    }

    /// Bytes pulled that no answer has told yet.
    pub(super) fn take_bytes_pulled(&self) -> u64 {
        self.bytes_pulled.swap(0, Ordering::Relaxed)
    }

    async fn load_users(&self) -> Result<TrainResponse, TrainError> {
        let (context, open, stop) = (self.context.clone(), self.request.clone(), self.stop.clone());
        let known = self.job_state.users().clone();
        let users =
            self.context.compute.run(move || WorkerUsers::load_or_reuse(known, &context, &open, &stop)).await??;
        let counts = users.side.counts();
        *self.job_state.users() = Some((self.request.clone(), users.clone()));
        *self.state() = SessionState { users: Some(users), ..SessionState::default() };
        Ok(TrainResponse::Loaded(counts))
    }

    /// Goes on with these users. The items stay: other hosts ask for what is liked of them until theirs are admitted.
    pub(super) fn replace_users(&self, users: Arc<WorkerUsers>) {
        let mut state = self.state();
        state.users = Some(users);
        state.cached_blobs.clear();
    }

    /// This owner's items, from what each user host touched.
    pub(super) async fn build_item_side(&self) -> Result<ItemSide, TrainError> {
        let own = WorkerAssignment::virtual_workers_on(&self.request.assignment.items, self.context.options.node);
        let nodes = self.request.assignment.user_nodes();
        let blobs = try_join_all(nodes.iter().map(|node| {
            let own = &own;
            async move {
                let mut blobs = Vec::with_capacity(own.len());
                for vworker in own {
                    blobs.push(self.pull(*node, BlobId::ReferencedItems { virtual_worker: *vworker }).await?);
                }
                Ok::<_, TrainError>((*node, blobs))
            }
        }))
        .await?;
        let (open, threads) = (self.request.clone(), self.context.options.threads);
        self.context.compute.run(move || shuffle::build_item_side(threads, &open.assignment, &own, &blobs)).await?
    }

    async fn shuffle(&self) -> Result<TrainResponse, TrainError> {
        let side = Arc::new(self.build_item_side().await?);
        let sums = match self.request.is_count_only {
            true if self.request.algorithm.is_provisional => self.count_items_with_content().await?,
            true => PartialSums::new(),
            false => self.trainer()?.initialize_items(side.clone()).await?,
        };
        let items = side.virtual_workers.iter().map(|(vworker, rows)| (*vworker, rows.len() as u32)).collect();
        self.state().items = Some(side);
        Ok(TrainResponse::Shuffled { items, sums, bytes_pulled: self.take_bytes_pulled() })
    }

    /// Counts this owner's items that have content, up to the first virtual worker with any.
    async fn count_items_with_content(&self) -> Result<PartialSums, TrainError> {
        let (input, own) =
            (self.item_input()?, WorkerAssignment::virtual_workers_on(&self.request.assignment.items, self.node()));
        let work = move || {
            for index in own {
                let mut items = 0.0;
                input.visit_items(index, &mut |item| items += f64::from(item.has_content()))?;
                if items > 0.0 {
                    return Ok(vec![ReductionNode { level: 0, index, value: vec![items] }]);
                }
            }
            Ok(PartialSums::new())
        };
        self.compute(work).await?
    }

    /// The parts of the version that the job goes on from, of the virtual workers that this host owns; none where it trains from nothing.
    pub async fn fetch_warm_start_parts(&self) -> Result<Vec<Vec<u8>>, TrainError> {
        let Some(parts) = &self.request.warm_start_parts else { return Ok(Vec::new()) };
        let own = WorkerAssignment::virtual_workers_on(&self.request.assignment.items, self.context.options.node);
        let of_own = own.iter().filter_map(|vworker| parts.get(usize::from(*vworker)));
        try_join_all(of_own.map(|part| self.context.dependencies.source.get(part))).await
    }

    /// Numbers this host's touched items in the order of all.
    async fn locate_items(&self, order: &ItemNumbering) -> Result<TrainResponse, TrainError> {
        let places = self.fetch_item_numbers(&*self.users()?, order).await?;
        let owners = ItemOwners::new(order, &self.request.assignment);
        self.state().item_locations = Some((Arc::new(places), Arc::new(owners)));
        Ok(self.exchanged_response())
    }

    /// The number of each touched item, `u32::MAX` for one that is not in the model.
    pub fn item_numbers(&self) -> Result<Arc<Vec<u32>>, TrainError> {
        let located = self.state().item_locations.as_ref().map(|(places, _)| places.clone());
        located.ok_or_else(|| TrainError::out_of_order("for numbers of items", "locate comes first"))
    }

    /// The owner of every item, on a user host.
    pub fn item_owners(&self) -> Result<Arc<ItemOwners>, TrainError> {
        let located = self.state().item_locations.as_ref().map(|(_, owners)| owners.clone());
        located.ok_or_else(|| TrainError::out_of_order("for owners of items", "locate comes first"))
    }

    fn record_bytes_pulled(&self, bytes: usize) {
        self.bytes_pulled.fetch_add(bytes as u64, Ordering::Relaxed);
        metrics::counter!("docent_train_pulled_bytes_total").increment(bytes as u64);
    }

    /// A blob of any host; of this one without the network.
    pub async fn pull(&self, node: u64, blob: impl Into<BlobId>) -> Result<Bytes, TrainError> {
        let blob = blob.into();
        if node == self.context.options.node {
            return self.serve_blob(blob).await?.into_bytes();
        }
        self.fetch_remote(node, ReadSource::Blob { key: self.request.key, blob }).await
    }

    /// All bytes of another host's blob.
    pub(super) async fn fetch_remote(&self, node: u64, source: ReadSource) -> Result<Bytes, TrainError> {
        let bytes = blob::fetch(node, |offset| self.open_stream(node, &source, offset)).await?;
        self.record_bytes_pulled(bytes.len());
        Ok(bytes)
    }

    /// Another host's blob of units of `unit` bytes, as it comes (`blob::fetch_each`); gives its length.
    pub async fn fetch_chunks(
        &self,
        node: u64,
        unit: usize,
        blob: impl Into<BlobId>,
        take: impl FnMut(u64, u64, Bytes) -> Result<(), TrainError>,
    ) -> Result<u64, TrainError> {
        let source = ReadSource::Blob { key: self.request.key, blob: blob.into() };
        let total = blob::fetch_chunks(node, unit, |offset| self.open_stream(node, &source, offset), take).await?;
        self.record_bytes_pulled(total as usize);
        Ok(total)
    }

    fn open_stream(
        &self,
        node: u64,
        source: &ReadSource,
        offset: u64,
    ) -> BoxFuture<'_, Result<BlobStream, TrainError>> {
        let deadline = Duration::from_millis(self.request.page_timeout_ms);
        self.context.dependencies.transport.read(node, ReadBlobRequest { source: source.clone(), offset }, deadline)
    }

    /// Returns the content of one of this host's blobs.
    pub(super) async fn serve_blob(&self, blob: BlobId) -> Result<BlobContent, TrainError> {
        match blob {
            BlobId::ReferencedItems { virtual_worker: vworker } | BlobId::State { virtual_worker: vworker, .. }
                if vworker >= VIRTUAL_WORKERS =>
            {
                Err(TrainError::Invalid(format!("there is no virtual worker {vworker}")))
            }
            BlobId::ReferencedItems { virtual_worker: vworker } => {
                let users = self.users()?;
                self.cached_blob(blob, move || Ok(shuffle::encode(&users.side, vworker))).await.map(BlobContent::from)
            }
            BlobId::RowIndexes { reader } => {
                let items = self.items()?;
                let list = items.row_indexes.get(&reader).ok_or_else(|| unknown_worker(reader))?.clone();
                Ok(BlobContent::from_rows(list.len(), 4, move |n, bytes| bytes.extend(list[n].to_le_bytes())))
            }
            BlobId::Summary => {
                let summary = self.state().summary.clone();
                summary
                    .map(BlobContent::from)
                    .ok_or_else(|| TrainError::out_of_order("for summary", "publish comes first"))
            }
            BlobId::PositiveCounts => {
                let items = self.items()?;
                let count = items.items.len();
                let positives = move |n| u32::try_from(items.adjacency.row(n).0.len()).unwrap_or(u32::MAX);
                Ok(BlobContent::from_rows(count, 4, move |n, bytes| bytes.extend(positives(n).to_le_bytes())))
            }
            BlobId::ExposureCounts => {
                let shown = self.state().exposure_counts.clone();
                shown
                    .map(BlobContent::from)
                    .ok_or_else(|| TrainError::out_of_order("for lists", "evaluation comes first"))
            }
            BlobId::Algorithm(blob) => self.trainer()?.serve_blob(&blob).await,
            BlobId::State { side, virtual_worker: vworker, step } => {
                self.trainer()?.checkpoint(side, vworker, step).map(BlobContent::from)
            }
        }
    }

    /// A blob that is written whole, once for all that ask for it in this phase (and for who asks again where a stream broke).
    pub async fn cached_blob(
        &self,
        blob: impl Into<BlobId>,
        write: impl FnOnce() -> Result<Vec<u8>, TrainError> + Send + 'static,
    ) -> Result<Bytes, TrainError> {
        let cell = {
            let blob = blob.into();
            let mut state = self.state();
            let known = state.cached_blobs.iter().find(|(known, _)| *known == blob).map(|(_, cell)| cell.clone());
            known.unwrap_or_else(|| {
                let cell = Arc::<OnceCell<Bytes>>::default();
                state.cached_blobs.truncate(MAX_CACHED_BLOBS - 1);
                state.cached_blobs.push_front((blob, cell.clone()));
                cell
            })
        };
        let bytes = cell.get_or_try_init(|| async { Ok(self.context.compute.run(write).await??.into()) }).await;
        bytes.cloned()
    }
}

/// The refusal of a reader that has no part in the job.
pub fn unknown_worker(reader: u64) -> TrainError {
    TrainError::Invalid(format!("node {reader} is no host of this job"))
}
