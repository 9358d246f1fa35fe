//! A session, which holds one run's data on one worker, executes its phases and serves its blobs.
use super::{
    WorkerContext,
    item_numbering::{ItemNumbering, ItemOwners},
    live_comparison,
    users::{self, PreviousRunUsers, UserSource, WorkerUsers},
};
use crate::{
    ItemInput, TrainError, TrainRequest, TrainResponse, UserInput, VIRTUAL_WORKERS,
    algorithm::{self, TrainableAlgorithm, WorkerTrainer},
    blob::{self, BlobContent},
    message::{BlobId, BlobStream, OpenSessionRequest, PartialSums, ReadBlobRequest, ReadSource},
    plan::{HoldoutStrategy, ParentVersion, PartRef, WorkerAssignment},
    shuffle::{self, ItemSide},
    time_split::{TimeCut, TimeSample},
    user_side::{ItemKey, LoadedBatch},
};
use bytes::Bytes;
use docent_model::{TrainingKernel, reduction_tree::ReductionNode};
use docent_runtime::Clock;
use docent_types::scratch::ScratchSpace;
use futures::future::{BoxFuture, try_join_all};
use parking_lot::{Mutex, MutexGuard};
use std::{
    any::Any,
    collections::VecDeque,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::OnceCell;

/// One run on one worker. An algorithm's [`WorkerTrainer`] uses it to read its input, run computations and pull data
/// from other workers.
pub struct TrainingSession {
    pub(super) context: Arc<WorkerContext>,
    pub request: Arc<OpenSessionRequest>,
    pub(super) algorithm: &'static dyn TrainableAlgorithm,
    /// A weak reference, because the trainer owns its session.
    trainer: OnceLock<Weak<dyn WorkerTrainer>>,
    /// Shared with the other runs of the attempt.
    pub(super) job_state: Arc<JobScratchState>,
    /// Set when the session is closed. Long computations poll it.
    pub stop: Arc<AtomicBool>,
    /// Runs ordinary phases one at a time.
    phases: PhaseLock,
    /// Runs concurrent phases, such as an owner's gradient steps, one at a time and alongside `phases`.
    steps: PhaseLock,
    state: Mutex<SessionState>,
    bytes_pulled: AtomicU64,
}

/// Owns a session and keeps its trainer alive.
pub(super) struct SessionHandle {
    pub(super) session: Arc<TrainingSession>,
    _trainer: Option<Arc<dyn WorkerTrainer>>,
}

/// State that the runs of an attempt share.
#[derive(Default)]
pub(super) struct JobScratchState {
    /// The users that were loaded most recently.
    users: Mutex<PreviousRunUsers>,
    /// The users that were read to sample their times, until they are split.
    unsplit_users: Mutex<Option<Vec<LoadedBatch>>>,
    time_samples: OnceLock<Vec<(u16, TimeSample)>>,
    time_cut: OnceLock<Option<TimeCut>>,
    algorithm_state: OnceLock<Arc<dyn Any + Send + Sync>>,
    /// The first run that this worker trains in the attempt.
    pub(super) first_run: OnceLock<u8>,
}

/// Serializes phases, and caches the last request with its response in case the driver retries.
type PhaseLock = tokio::sync::Mutex<Option<(TrainRequest, TrainResponse)>>;

/// Results of phases, kept for later phases and for peers.
#[derive(Default)]
pub(super) struct SessionState {
    pub(super) users: Option<Arc<WorkerUsers>>,
    pub(super) items: Option<Arc<ItemSide>>,
    /// An owner's items before item selection. Empty unless there is both a selection and a live version.
    pub(super) items_before_selection: Arc<[ItemKey]>,
    pub(super) summary: Option<Bytes>,
    pub(super) exposure_counts: Option<Bytes>,
    /// Set on a user worker by [`TrainRequest::LocateItems`]: the number of each referenced item, and the owners.
    item_locations: Option<(Arc<Vec<u32>>, Arc<ItemOwners>)>,
    /// Recently requested blobs, newest first. A cell is empty while its blob is being encoded.
    cached_blobs: VecDeque<(BlobId, Arc<OnceCell<Bytes>>)>,
}

impl SessionState {
    /// Returns the cache cell for `blob`. Creating a new cell evicts the oldest if the cache is full.
    fn blob_cell(&mut self, blob: BlobId) -> Arc<OnceCell<Bytes>> {
        if let Some((_, cell)) = self.cached_blobs.iter().find(|(id, _)| *id == blob) {
            return cell.clone();
        }
        let cell = Arc::<OnceCell<Bytes>>::default();
        self.cached_blobs.truncate(MAX_CACHED_BLOBS - 1);
        self.cached_blobs.push_front((blob, cell.clone()));
        cell
    }
}

/// The number of encoded blobs that are cached for further readers.
const MAX_CACHED_BLOBS: usize = 16;

impl TrainingSession {
    pub(super) fn open(
        context: Arc<WorkerContext>,
        request: OpenSessionRequest,
        job_state: Arc<JobScratchState>,
    ) -> Result<SessionHandle, TrainError> {
        let algorithm = algorithm::find_algorithm(&context.dependencies.algorithms, &request.algorithm.name)?;
        let session = Arc::new(Self {
            context,
            request: Arc::new(request),
            algorithm,
            trainer: OnceLock::new(),
            job_state,
            stop: Arc::default(),
            phases: PhaseLock::default(),
            steps: PhaseLock::default(),
            state: Mutex::default(),
            bytes_pulled: AtomicU64::new(0),
        });
        // A session that only counts has no trainer, because the settings may depend on the counts.
        if session.request.is_count_only {
            return Ok(SessionHandle { session, _trainer: None });
        }
        let trainer = algorithm.worker_trainer(session.clone())?;
        session.trainer.get_or_init(|| Arc::downgrade(&trainer));
        Ok(SessionHandle { session, _trainer: Some(trainer) })
    }

    pub(super) fn trainer(&self) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        let trainer = self.trainer.get().ok_or_else(|| {
            TrainError::out_of_order("train a model", "the session was opened only to measure the dataset")
        })?;
        trainer.upgrade().ok_or(TrainError::Cancelled)
    }

    /// Returns this node's id.
    pub fn node(&self) -> u64 {
        self.context.options.node
    }

    /// Returns the SIMD kernel for this processor.
    pub fn kernel(&self) -> TrainingKernel {
        self.context.kernel
    }

    /// Returns the number of threads that a computation may use.
    pub fn threads(&self) -> usize {
        self.context.options.threads
    }

    /// Returns the clock. It may be used for metrics, but must not affect the model.
    pub fn clock(&self) -> Arc<dyn Clock> {
        self.context.dependencies.clock.clone()
    }

    /// Returns the node's space for temporary files. Use it on the compute thread.
    pub fn scratch_space(&self) -> Arc<dyn ScratchSpace> {
        self.context.dependencies.scratch.clone()
    }

    /// Queues `work` on the compute thread and waits for its result.
    pub fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, TrainError>> + Send {
        self.context.compute.run(work)
    }

    /// Opens this worker's users in the training snapshot.
    pub fn user_input(&self) -> Result<Arc<dyn UserInput>, TrainError> {
        self.context.dependencies.inputs.users(self.request.key.job, self.request.key.job_epoch)
    }

    /// Opens the metadata of this owner's items in the training snapshot.
    pub fn item_input(&self) -> Result<Arc<dyn ItemInput>, TrainError> {
        self.context.dependencies.inputs.items(self.request.key.job, self.request.key.job_epoch)
    }

    /// Returns the algorithm's state that all runs of this attempt share, creating it on first use.
    pub fn shared_job_state<T: Any + Default + Send + Sync>(&self) -> Result<Arc<T>, TrainError> {
        let shared = self.job_state.algorithm_state.get_or_init(|| Arc::new(T::default())).clone();
        shared.downcast().map_err(|_| TrainError::Invalid("the runs of an attempt use different algorithms".into()))
    }

    /// Records, for the job's progress, that one more of the current phase's `unit_count` units of work is done.
    pub fn finish_unit_of_work(&self, unit_count: usize) {
        self.context.phase_progress.finish_unit(unit_count);
    }

    /// Builds the response to a phase that only moved data.
    pub fn exchanged_response(&self) -> TrainResponse {
        TrainResponse::Exchanged { bytes_pulled: self.take_bytes_pulled() }
    }

    /// Builds the response to a phase that computed a sum.
    pub fn summed_response(&self, sums: PartialSums) -> TrainResponse {
        TrainResponse::Summed { sums, bytes_pulled: self.take_bytes_pulled() }
    }

    /// Cancels the computations in progress.
    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Runs a phase. A retry of the previous request returns the cached response instead.
    pub(super) async fn run_phase(&self, request: TrainRequest) -> Result<TrainResponse, TrainError> {
        let is_concurrent = matches!(request, TrainRequest::Algorithm { is_concurrent: true, .. });
        let queue = if is_concurrent { &self.steps } else { &self.phases };
        let mut last = queue.lock().await;
        if let Some((last_request, response)) = &*last
            && *last_request == request
        {
            return Ok(response.clone());
        }
        self.context.phase_progress.reset();
        let response = match &request {
            TrainRequest::SampleTimes(_) => self.sample_times().await,
            TrainRequest::SetTimeCut { cut, .. } => {
                self.job_state.time_cut.get_or_init(|| *cut);
                Ok(TrainResponse::Done)
            }
            TrainRequest::Load(_) => self.load_users().await,
            TrainRequest::CountPositives(_) => self.count_positives().await,
            TrainRequest::SelectItems { items, min_positives, .. } => {
                self.select_items(&ItemNumbering::new(items)?, *min_positives).await
            }
            TrainRequest::Shuffle(_) => self.shuffle().await,
            TrainRequest::Algorithm { phase, .. } => {
                self.release_shuffle_data();
                self.trainer()?.run_phase(phase).await
            }
            TrainRequest::LocateItems { items, .. } => self.locate_items(&ItemNumbering::new(items)?).await,
            TrainRequest::Evaluate { items, users, cutoffs, users_max, position_bias, .. } => {
                self.evaluate(&ItemNumbering::new(items)?, *users, cutoffs, *users_max, *position_bias).await
            }
            TrainRequest::Publish(_) => self.publish(self.part_writer()?).await,
            TrainRequest::SaveCheckpoint { barrier, checkpoint_replicas, driver_state, .. } => {
                self.save_checkpoint(*barrier, checkpoint_replicas, driver_state).await
            }
            TrainRequest::RestoreCheckpoint { barrier, holders, items, .. } => {
                self.restore(*barrier, holders, ItemNumbering::new(items)?).await
            }
            TrainRequest::Open(_)
            | TrainRequest::Close(_)
            | TrainRequest::ListCheckpoints { .. }
            | TrainRequest::SampleActivity { .. }
            | TrainRequest::GetProgress => {
                Err(TrainError::Internal("a session received a request that is not a training phase".into()))
            }
        };
        self.check_timeline_reads()?;
        let response = response?;
        if self.stop.load(Ordering::Relaxed) {
            return Err(TrainError::Cancelled);
        }
        *last = Some((request, response.clone()));
        Ok(response)
    }

    /// Fails if a timeline could not be read from its file, which makes any result or other error unreliable.
    fn check_timeline_reads(&self) -> Result<(), TrainError> {
        match &self.state().users {
            Some(users) => users.side.timelines.users.check_reads(),
            None => Ok(()),
        }
    }

    /// Frees what only the shuffle reads. All owners have finished it before an algorithm's first phase.
    fn release_shuffle_data(&self) {
        let mut state = self.state();
        state.cached_blobs.retain(|(blob, _)| !matches!(blob, BlobId::ReferencedItems { .. }));
        if let Some(users) = &state.users {
            users.side.release_by_item();
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, SessionState> {
        self.state.lock()
    }

    /// Returns this worker's users. Fails before [`TrainRequest::Load`].
    pub fn users(&self) -> Result<Arc<WorkerUsers>, TrainError> {
        self.state()
            .users
            .clone()
            .ok_or_else(|| TrainError::out_of_order("read the users", "the users are not loaded yet"))
    }

    /// Returns this worker's users as they were loaded. They have the same rows as [`Self::users`].
    pub(super) fn users_before_item_selection(&self) -> Result<Arc<WorkerUsers>, TrainError> {
        let loaded = self.job_state.users.lock().as_ref().map(|(_, users)| users.clone());
        loaded.ok_or_else(|| TrainError::out_of_order("read the users", "the users are not loaded yet"))
    }

    /// Returns this owner's items. Fails before [`TrainRequest::Shuffle`].
    pub fn items(&self) -> Result<Arc<ItemSide>, TrainError> {
        self.state()
            .items
            .clone()
            .ok_or_else(|| TrainError::out_of_order("read the items", "the shuffle has not run yet"))
    }

    /// Frees the entries of [`ItemSide::adjacency`], which only training reads. Does nothing while a phase uses them.
    pub fn release_item_adjacency(&self) {
        let mut state = self.state();
        let Some(side) = state.items.as_mut().and_then(Arc::get_mut) else { return };
        // The rows remain, because a delayed copy of an earlier request may still index them.
        side.adjacency = docent_model::AdjacencyMatrix::with_capacity(side.items.len(), 0);
        for _ in &side.items {
            side.adjacency.push_row([]);
        }
    }

    /// Returns the bytes pulled since the last response, and resets the count.
    pub(super) fn take_bytes_pulled(&self) -> u64 {
        self.bytes_pulled.swap(0, Ordering::Relaxed)
    }

    /// Returns where this run's data is split, or `None` unless it is split by time.
    pub fn time_cut(&self) -> Option<TimeCut> {
        let is_split_by_time = matches!(self.request.hold_out, Some(HoldoutStrategy::Time(_)));
        self.job_state.time_cut.get().copied().flatten().filter(|_| is_split_by_time)
    }

    async fn sample_times(&self) -> Result<TrainResponse, TrainError> {
        let context = self.context.clone();
        let request = self.request.clone();
        let stop = self.stop.clone();
        let job_state = self.job_state.clone();
        let work = move || {
            if let Some(samples) = job_state.time_samples.get() {
                return Ok(samples.clone());
            }
            let batches = users::read_users(&context, &request, &stop)?;
            let samples = users::sample_times(context.options.threads, &batches);
            *job_state.unsplit_users.lock() = Some(batches);
            Ok(job_state.time_samples.get_or_init(|| samples).clone())
        };
        self.compute(work).await?.map(TrainResponse::TimesSampled)
    }

    async fn load_users(&self) -> Result<TrainResponse, TrainError> {
        let context = self.context.clone();
        let request = self.request.clone();
        let stop = self.stop.clone();
        let source = UserSource {
            previous: self.job_state.users.lock().clone(),
            unsplit: self.job_state.unsplit_users.lock().take(),
            time_cut: self.time_cut(),
        };
        let users = self.compute(move || WorkerUsers::load_or_reuse(source, &context, &request, &stop)).await??;

        let counts = self.dataset_counts(&users.side)?;
        *self.job_state.users.lock() = Some((self.request.clone(), users.clone()));
        *self.state() = SessionState { users: Some(users), ..SessionState::default() };
        Ok(TrainResponse::Loaded(counts))
    }

    /// Replaces the users after item selection. The items are retained, because slower workers may still be reading
    /// their positive counts.
    pub(super) fn replace_users(&self, users: Arc<WorkerUsers>) {
        let mut state = self.state();
        state.users = Some(users);
        state.cached_blobs.clear();
    }

    /// Pulls the shuffle data from every user worker and builds this owner's item-user matrix.
    pub(super) async fn build_item_side(&self) -> Result<ItemSide, TrainError> {
        let owned = WorkerAssignment::virtual_workers_on(&self.request.assignment.items, self.context.options.node);
        let nodes = self.request.assignment.user_nodes();
        let blobs = try_join_all(nodes.iter().map(|node| {
            let owned = &owned;
            async move {
                let mut blobs = Vec::with_capacity(owned.len());
                for virtual_worker in owned {
                    blobs.push(self.pull(*node, BlobId::ReferencedItems { virtual_worker: *virtual_worker }).await?);
                }
                Ok::<_, TrainError>((*node, blobs))
            }
        }))
        .await?;
        let request = self.request.clone();
        let threads = self.threads();
        self.compute(move || shuffle::build_item_side(threads, &request.assignment, &owned, &blobs)).await?
    }

    async fn shuffle(&self) -> Result<TrainResponse, TrainError> {
        let side = Arc::new(self.build_item_side().await?);
        let sums = if !self.request.is_count_only {
            self.check_model_memory(&side)?;
            self.trainer()?.initialize_items(side.clone()).await?
        } else if self.request.algorithm.is_provisional {
            self.count_items_with_content().await?
        } else {
            PartialSums::new()
        };
        let items =
            side.virtual_workers.iter().map(|(virtual_worker, rows)| (*virtual_worker, rows.len() as u32)).collect();
        self.state().items = Some(side);
        Ok(TrainResponse::Shuffled { items, sums, bytes_pulled: self.take_bytes_pulled() })
    }

    /// Counts this owner's items that have content. It stops after the first virtual worker with any, because the
    /// driver only needs to know whether the count is zero.
    async fn count_items_with_content(&self) -> Result<PartialSums, TrainError> {
        let input = self.item_input()?;
        let owned = WorkerAssignment::virtual_workers_on(&self.request.assignment.items, self.node());
        let work = move || {
            for index in owned {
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

    /// Fetches a part of another version or a chunk of an upload. Later calls read it from this node's disk.
    pub async fn fetch_file(&self, file: &PartRef) -> Result<Vec<u8>, TrainError> {
        self.context.dependencies.source.get(file).await
    }

    /// Fetches the part of a virtual worker from the version that the run continues from.
    pub async fn fetch_parent_part(&self, virtual_worker: u16) -> Result<Vec<u8>, TrainError> {
        let part = self.parent()?.parts.get(usize::from(virtual_worker));
        let part = part.ok_or_else(|| TrainError::Invalid(format!("there is no virtual worker {virtual_worker}")))?;
        self.fetch_file(part).await
    }

    /// Fetches the global part of the version that the run continues from.
    pub async fn fetch_parent_global(&self) -> Result<Vec<u8>, TrainError> {
        self.fetch_file(&self.parent()?.global).await
    }

    fn parent(&self) -> Result<&ParentVersion, TrainError> {
        let parent = self.request.parent.as_ref();
        parent.ok_or_else(|| TrainError::Invalid("the run does not continue from an earlier version".into()))
    }

    /// Looks up the number and the owner of each referenced item.
    async fn locate_items(&self, numbering: &ItemNumbering) -> Result<TrainResponse, TrainError> {
        let item_numbers = self.fetch_item_numbers(&*self.users()?, numbering).await?;
        let owners = ItemOwners::new(numbering, &self.request.assignment);
        self.state().item_locations = Some((Arc::new(item_numbers), Arc::new(owners)));
        Ok(self.exchanged_response())
    }

    /// Returns the item number of each referenced item, or `u32::MAX` if it is not in the model.
    pub fn item_numbers(&self) -> Result<Arc<Vec<u32>>, TrainError> {
        let located = self.state().item_locations.as_ref().map(|(item_numbers, _)| item_numbers.clone());
        located.ok_or_else(|| TrainError::out_of_order("read the item numbers", "the items are not located yet"))
    }

    /// Returns the mapping from items to their owners. Fails before [`TrainRequest::LocateItems`].
    pub fn item_owners(&self) -> Result<Arc<ItemOwners>, TrainError> {
        let located = self.state().item_locations.as_ref().map(|(_, owners)| owners.clone());
        located.ok_or_else(|| TrainError::out_of_order("read the item owners", "the items are not located yet"))
    }

    fn record_bytes_pulled(&self, bytes: usize) {
        self.bytes_pulled.fetch_add(bytes as u64, Ordering::Relaxed);
        metrics::counter!("docent_train_pulled_bytes_total").increment(bytes as u64);
    }

    /// Reads a whole blob from any worker. A local blob bypasses the network.
    pub async fn pull(&self, node: u64, blob: impl Into<BlobId>) -> Result<Bytes, TrainError> {
        let blob = blob.into();
        if node == self.context.options.node {
            return self.serve_blob(blob).await?.into_bytes();
        }
        self.fetch_remote(node, ReadSource::Blob { key: self.request.key, blob }).await
    }

    /// Reads a whole blob from another worker.
    pub(super) async fn fetch_remote(&self, node: u64, source: ReadSource) -> Result<Bytes, TrainError> {
        let bytes = blob::fetch(node, |offset| self.open_stream(node, &source, offset)).await?;
        self.record_bytes_pulled(bytes.len());
        Ok(bytes)
    }

    /// Streams a blob of fixed-size records from another worker and returns its length in bytes. `consume(offset,
    /// total_bytes, chunk)` receives whole records, in order.
    pub async fn fetch_chunks(
        &self,
        node: u64,
        record_bytes: usize,
        blob: impl Into<BlobId>,
        consume: impl FnMut(u64, u64, Bytes) -> Result<(), TrainError>,
    ) -> Result<u64, TrainError> {
        let source = ReadSource::Blob { key: self.request.key, blob: blob.into() };
        let total =
            blob::fetch_chunks(node, record_bytes, |offset| self.open_stream(node, &source, offset), consume).await?;
        self.record_bytes_pulled(total as usize);
        Ok(total)
    }

    fn open_stream(
        &self,
        node: u64,
        source: &ReadSource,
        offset: u64,
    ) -> BoxFuture<'_, Result<BlobStream, TrainError>> {
        let timeout = Duration::from_millis(self.request.page_timeout_ms);
        self.context.dependencies.transport.read(node, ReadBlobRequest { source: source.clone(), offset }, timeout)
    }

    /// Returns the content of one of this worker's blobs.
    pub(super) async fn serve_blob(&self, blob: BlobId) -> Result<BlobContent, TrainError> {
        match blob {
            BlobId::ReferencedItems { virtual_worker } | BlobId::State { virtual_worker, .. }
                if virtual_worker >= VIRTUAL_WORKERS =>
            {
                Err(TrainError::Invalid(format!("there is no virtual worker {virtual_worker}")))
            }
            BlobId::ReferencedItems { virtual_worker } => {
                let users = self.users()?;
                self.cached_blob(blob, move || Ok(shuffle::encode(&users.side, virtual_worker)))
                    .await
                    .map(BlobContent::from)
            }
            BlobId::RowIndexes { reader } => {
                let items = self.items()?;
                let list = items.row_indexes.get(&reader).ok_or_else(|| unknown_worker(reader))?.clone();
                Ok(BlobContent::from_rows(list.len(), 4, move |row, bytes| bytes.extend(list[row].to_le_bytes())))
            }
            BlobId::Summary => {
                let summary = self.state().summary.clone();
                summary.map(BlobContent::from).ok_or_else(|| {
                    TrainError::out_of_order("read the summary of the model parts", "the parts are not published yet")
                })
            }
            BlobId::PositiveCounts => {
                let items = self.items()?;
                let count = items.items.len();
                let positives = move |row: usize| items.positive_counts[row];
                Ok(BlobContent::from_rows(count, 4, move |row, bytes| bytes.extend(positives(row).to_le_bytes())))
            }
            BlobId::ExposureCounts => {
                let counts = self.state().exposure_counts.clone();
                counts.map(BlobContent::from).ok_or_else(|| {
                    TrainError::out_of_order("read the exposure counts", "the evaluation has not run yet")
                })
            }
            BlobId::ComparableItems => {
                let items = self.items()?;
                let liked_items = self.state().items_before_selection.clone();
                let input = self.item_input()?;
                let encode = move || live_comparison::encode_comparable_items(&items, &liked_items, &*input);
                self.cached_blob(blob, encode).await.map(BlobContent::from)
            }
            BlobId::Algorithm(blob) => {
                let content = self.trainer()?.serve_blob(&blob).await;
                self.check_timeline_reads()?;
                content
            }
            BlobId::State { side, virtual_worker, step } => {
                self.trainer()?.checkpoint(side, virtual_worker, step).map(BlobContent::from)
            }
        }
    }

    /// Encodes a blob on the compute thread and caches it, so that further readers and resumed streams share one copy.
    pub async fn cached_blob(
        &self,
        blob: impl Into<BlobId>,
        encode: impl FnOnce() -> Result<Vec<u8>, TrainError> + Send + 'static,
    ) -> Result<Bytes, TrainError> {
        let cell = self.state().blob_cell(blob.into());
        let bytes = cell.get_or_try_init(|| async { Ok(self.context.compute.run(encode).await??.into()) }).await;
        bytes.cloned()
    }
}

/// Returns the error for a request from a node that is not a worker of the job.
pub fn unknown_worker(reader: u64) -> TrainError {
    TrainError::Invalid(format!("node {reader} is not a worker of this job"))
}
