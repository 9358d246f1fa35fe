//! The worker's side of gradient training. As a user worker it computes the gradients of its mini-batches. As an owner
//! it is a parameter server: it holds its items' rows and applies each step's gradients exactly once.
//!
//! In a synchronous step t, the user workers read the rows at version t, the driver waits for all of them, and the
//! owners pull the gradients and advance to version t + 1. With staleness k, step t reads version t - k (or the version
//! at the start of the epoch), even if the owner has advanced since. Every request and blob names its step. A worker at
//! another step either rejects it or repeats its earlier response, so duplicate and delayed requests have no effect.

use super::{
    GradientBlob, GradientRequest, GradientRunSettings, SamplingMassesResponse, StepPosition,
    item_rows::{SelectedRows, initial_rows},
    popularity_priors::PopularityPriors,
    pull::{MiniBatch, NegativesHeader, PulledRows, StepItemNumbers, StepRows},
    push::{OutgoingPush, PushDecoder},
    sequences::{EventWindows, SequenceState, encode_users},
    versioned_rows::VersionedRows,
};
use crate::channels::EarlierParts;
use crate::channels::vectors::{means, ranker::VectorRanker};
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::sequence::SequenceEncoder;
use docent_model::{
    AdjacencyMatrix, TrainingKernel,
    reduction_tree::ReductionNode,
    softmax::{
        SoftmaxHyperparameters, VIRTUAL_WORKERS,
        adagrad::AdagradTable,
        negative_sampling::{NegativeSampler, VirtualWorkerSampler, sampling_mass},
        negatives::{self, GradientPush},
        plan,
        step::{ScratchBuffers, SoftmaxStep, UserBatch},
        user,
    },
};
use docent_train::algorithm::{EvaluationRanker, WorkerTrainer};
use docent_train::blob::BlobContent;
use docent_train::message::{AlgorithmMessage, EncodedMessage, MatrixSide, PartialSums};
use docent_train::shuffle::ItemSide;
use docent_train::worker::{
    ItemNumbering, PartWriter, PublishedOutput, TrainingSession, VirtualWorkerStates, WorkerUsers, concat_states,
    unknown_worker,
};
use docent_train::{TrainError, TrainResponse, wire};
use futures::future::try_join_all;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// The maximum number of steps per epoch, which bounds the memory of the batch plan. It allows 67 million positives at
/// the smallest batch size.
const MAX_STEPS_PER_EPOCH: u32 = 1 << 20;

/// One worker's state during a run.
pub(super) struct GradientWorker {
    pub(super) session: Arc<TrainingSession>,
    pub(super) run: GradientRunSettings,
    /// The item rows from which the run continues, or `None` if it starts from random rows.
    earlier: Option<Arc<dyn EarlierParts>>,
    /// The parts with the edges over which the rows are smoothed.
    pub(super) neighbours: Option<Arc<dyn EarlierParts>>,
    pub(super) state: Mutex<GradientWorkerState>,
}

/// State carried between phases.
#[derive(Default)]
pub(super) struct GradientWorkerState {
    /// The items' popularity priors, if the model uses them.
    pub(super) priors: Option<Arc<PopularityPriors>>,
    pub(super) sequence: SequenceState,
    /// On a user worker: an epoch and its assignment of users to steps.
    batches: Option<(u32, Arc<EpochBatches>)>,
    /// On a user worker: the gradients of the steps that owners may still pull, oldest first.
    pushed: VecDeque<Arc<OutgoingPush>>,
    /// On a user worker: the reusable mapping to a step's local item numbers.
    numbers: Option<StepItemNumbers>,
    /// On a user worker: reusable buffers for computing a step.
    scratch: Arc<ScratchBuffers>,
    /// On an owner: its rows.
    pub(super) table: Option<Arc<RwLock<VersionedRows>>>,
    /// On an owner, until the first step: the [`GradientBlob::SmoothedRows`] of the last two rounds.
    pub(super) smoothed_rows: BTreeMap<u8, Bytes>,
    /// On an owner: the settings with the epochs and negatives that a budget has chosen.
    scheduled_settings: Option<SoftmaxHyperparameters>,
    /// On an owner: its negative sampler.
    sampler: Option<Arc<OwnerNegativeSampler>>,
}

/// The users in each mini-batch, indexed by virtual worker and then by step.
pub(super) type EpochBatches = Vec<Vec<Vec<u32>>>;

/// The rows from which mini-batches are drawn. Their columns are the worker's referenced items.
#[derive(Clone)]
pub(super) enum HistorySource {
    /// One row for each user.
    Users(Arc<WorkerUsers>),
    /// One row for each window of a user's events.
    Windows(Arc<EventWindows>),
}

impl HistorySource {
    pub(super) fn matrix(&self) -> &AdjacencyMatrix {
        match self {
            Self::Users(users) => &users.side.adjacency,
            Self::Windows(windows) => &windows.matrix,
        }
    }

    /// Returns the worker's user virtual workers, each with its range of rows.
    pub(super) fn virtual_workers(&self) -> &[(u16, Range<usize>)] {
        match self {
            Self::Users(users) => &users.side.virtual_workers,
            Self::Windows(windows) => &windows.virtual_workers,
        }
    }
}

/// Samples an owner's share of each step's negatives.
struct OwnerNegativeSampler {
    /// Decides how many negatives each virtual worker contributes.
    masses: VirtualWorkerSampler,
    /// For each non-empty virtual worker: its id, the owner's row indexes of its selected items, and its sampler.
    workers: Vec<(u16, Vec<usize>, NegativeSampler)>,
}

impl OwnerNegativeSampler {
    /// Returns a step's negatives as (row index, weight), ascending. The same step always gives the same sample.
    fn sample(&self, position: StepPosition) -> Vec<(u32, f32)> {
        let counts = self.masses.sample_counts(position.epoch, position.step);
        let mut negatives = Vec::new();
        for (virtual_worker, rows, sampler) in &self.workers {
            let count = counts.get(usize::from(*virtual_worker)).copied().unwrap_or(0);
            let sampled = sampler.sample(position.epoch, position.step, count);
            negatives.extend(sampled.into_iter().map(|(item, weight)| (rows[item as usize] as u32, weight)));
        }
        negatives
    }
}

/// Everything that the compute thread needs for the gradients of one step.
struct GradientTask {
    run: GradientRunSettings,
    position: StepPosition,
    session: Arc<TrainingSession>,
    batch: MiniBatch,
    pulled: PulledRows,
    numbers: StepItemNumbers,
    priors: Option<Arc<PopularityPriors>>,
    scratch: Arc<ScratchBuffers>,
}

impl GradientTask {
    /// Returns the gradients to push, the partial sums for the driver, and the cleared `numbers` for reuse.
    fn compute(
        self,
        encoder: Option<&SequenceEncoder>,
    ) -> Result<(OutgoingPush, PartialSums, StepItemNumbers), TrainError> {
        let Self { run, position, session, batch, pulled, numbers, priors, scratch } = self;
        let dim = usize::from(run.settings.dim);
        let users = session.users()?;
        let owners = session.item_owners()?;
        let (StepRows { items, rows, negatives }, numbers) = pulled.table(&owners, dim, numbers)?;
        let negatives = negatives::SampledNegatives::new(dim, &negatives, &rows)?;
        let histories = batch.renumbered_histories(&numbers);
        let priors = priors.map(|priors| priors.for_items(&items)).transpose()?;

        let clock = session.clock();
        let started_at = clock.monotonic();
        let mut step = SoftmaxStep::new(&run.settings, session.kernel(), &rows, &negatives)?
            .with_buffers(&scratch)
            .with_loss(run.loss);
        if let Some(encoder) = encoder {
            step = step.with_encoder(encoder)?;
        }
        if let Some(priors) = &priors {
            step = step.with_priors(priors)?;
        }
        // The histories contain only this step's users, so each batch selects all of its rows.
        let max_users = histories.iter().map(AdjacencyMatrix::row_count).max().unwrap_or(0);
        let all_rows: Vec<u32> = (0..).take(max_users).collect();
        let batches: Vec<UserBatch<'_>> = users
            .side
            .virtual_workers
            .iter()
            .zip(&histories)
            .map(|((virtual_worker, _), histories)| UserBatch {
                virtual_worker: *virtual_worker,
                histories,
                users: &all_rows[..histories.row_count()],
            })
            .collect();
        let roots = step.compute_gradients(session.threads(), (position.epoch, position.step), &batches)?;
        let seconds = clock.monotonic().saturating_sub(started_at).as_secs_f64();
        if seconds > 0.0 {
            metrics::histogram!("docent_train_gradient_gflops").record(step.flop_count(&batches) / seconds / 1e9);
        }

        // The driver receives the loss and the dense gradient. The item gradients go to the owners.
        let sums = roots
            .iter()
            .map(|root| ReductionNode {
                level: root.level,
                index: root.index,
                value: [&root.value.loss[..], &root.value.dense].concat(),
            })
            .collect();
        let numbers = numbers.cleared(&items);
        Ok((OutgoingPush::new(position, items, &negatives, roots), sums, numbers))
    }
}

/// Returns the concatenated vectors of all users under sampled softmax. `row_of` returns a referenced item's row.
fn pool_users<'r>(
    kernel: TrainingKernel,
    dim: usize,
    histories: &AdjacencyMatrix,
    row_of: impl Fn(u32) -> Result<&'r [f32], TrainError>,
) -> Result<Vec<f32>, TrainError> {
    let mut vectors = Vec::with_capacity(histories.row_count() * dim);
    for user in 0..histories.row_count() {
        let (items, confidences) = histories.row(user);
        let mut history = Vec::with_capacity(items.len());
        for (item, confidence) in items.iter().zip(confidences) {
            history.push((row_of(*item)?, *confidence));
        }
        vectors.extend(user::vector(kernel, dim, &history)?);
    }
    Ok(vectors)
}

#[async_trait]
impl WorkerTrainer for GradientWorker {
    async fn initialize_items(&self, items: Arc<ItemSide>) -> Result<PartialSums, TrainError> {
        let settings = self.run.settings;
        let kernel = self.session.kernel();
        let earlier_parts = match &self.earlier {
            Some(earlier) => earlier.fetch().await?,
            None => Vec::new(),
        };
        let table = self.session.compute(move || initial_rows(&settings, kernel, &items, &earlier_parts)).await??;
        let table = Arc::new(RwLock::new(VersionedRows::new(0, table)));
        *self.state.lock() = GradientWorkerState { table: Some(table), ..GradientWorkerState::default() };
        Ok(PartialSums::new())
    }

    async fn run_phase(&self, phase: &EncodedMessage) -> Result<TrainResponse, TrainError> {
        match phase.decode()? {
            GradientRequest::ComputePriors { items } => self.compute_priors(&ItemNumbering::new(&items)?).await,
            GradientRequest::ComputeSamplingMasses => self.compute_sampling_masses(),
            GradientRequest::PrepareSampler { masses } => self.prepare_sampler(&masses),
            GradientRequest::ComputeGradients { position } => self.compute_gradients(position).await,
            GradientRequest::ApplyGradients { position } => self.apply_gradients(position).await,
            GradientRequest::PrepareWindows { max_events } => self.prepare_windows(max_events).await,
            GradientRequest::SetSchedule { epochs, negatives } => self.set_schedule(epochs, negatives),
            GradientRequest::SmoothRows { round } => self.smooth_rows(round).await,
            GradientRequest::SetDenseWeights { position, weights } => self.set_dense_weights(position, weights).await,
        }
    }

    async fn serve_blob(&self, blob: &EncodedMessage) -> Result<BlobContent, TrainError> {
        self.blob_content(blob.decode()?).await
    }

    /// Serializes a virtual worker's rows after `step` steps, followed by their Adagrad accumulators.
    fn checkpoint(&self, _: MatrixSide, virtual_worker: u16, step: u32) -> Result<Bytes, TrainError> {
        let dim = self.dim();
        let items = self.session.items()?;
        let table = self.table()?;
        let versioned = table.read();
        versioned.check_version(step)?;
        let Some((_, range)) = items.virtual_workers.iter().find(|(id, _)| *id == virtual_worker).cloned() else {
            return Err(TrainError::Invalid(format!("virtual worker {virtual_worker} is not on this node")));
        };
        let rows = versioned.table.rows();
        let squares = versioned.table.squared_gradient_sums();
        let mut bytes = Vec::with_capacity(range.len() * (dim + 1) * 4);
        wire::push_floats(&rows[range.start * dim..range.end * dim], &mut bytes);
        wire::push_floats(&squares[range], &mut bytes);
        Ok(bytes.into())
    }

    /// Restores the rows and their Adagrad accumulators after `step` steps.
    async fn restore(
        &self,
        step: u32,
        _: VirtualWorkerStates,
        states: VirtualWorkerStates,
        _: ItemNumbering,
    ) -> Result<PartialSums, TrainError> {
        // A worker that has only users has no state.
        if states.is_empty() {
            return Ok(PartialSums::new());
        }
        let dim = self.dim();
        let items = self.session.items()?;
        let values = concat_states(&states, &items.virtual_workers, dim + 1)?;
        let mut rows = Vec::new();
        let mut squares = Vec::new();
        let mut remaining = &values[..];
        for (_, range) in &items.virtual_workers {
            let (state, after) = remaining.split_at(range.len() * (dim + 1));
            let (state_rows, state_squares) = state.split_at(range.len() * dim);
            rows.extend_from_slice(state_rows);
            squares.extend_from_slice(state_squares);
            remaining = after;
        }
        let table = VersionedRows::new(step, AdagradTable::from_parts(dim, rows, squares)?);
        self.state.lock().table = Some(Arc::new(RwLock::new(table)));
        Ok(PartialSums::new())
    }

    /// Pulls all item rows, and computes the user vectors from their histories as serving would.
    async fn build_ranker(&self, numbering: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError> {
        let run = self.run;
        let dim = self.dim();
        let kernel = self.session.kernel();
        let users = self.session.users()?;
        let item_numbers = self.session.item_numbers()?;
        let items = self.session.fetch_all_item_rows(dim, GradientBlob::TrainedRows, numbering).await?;
        let encoder = self.last_encoder();
        let priors = self.state.lock().priors.clone();
        let work = move || -> Result<VectorRanker, TrainError> {
            let row_of = |item: u32| {
                let row = items.chunks_exact(dim).nth(item_numbers[item as usize] as usize);
                row.ok_or_else(|| TrainError::Internal("a trained item has no row".into()))
            };
            let user_rows = match encoder.zip(run.sequence) {
                Some((encoder, sequence)) => encode_users(kernel, &encoder, sequence.length, &users.side, row_of)?,
                None => pool_users(kernel, dim, &users.side.adjacency, row_of)?,
            };
            Ok(match priors {
                Some(priors) => priors.build_ranker(&run.settings, &user_rows, &items),
                None => VectorRanker { dim, users: Arc::new(user_rows), items },
            })
        };
        Ok(Arc::new(self.session.compute(work).await??))
    }

    async fn publish(&self, writer: PartWriter) -> Result<PublishedOutput, TrainError> {
        let run = self.run;
        let table = self.table()?;
        let select = move |_, side: &ItemSide, range: &Range<usize>| {
            let versioned = table.read();
            Ok(SelectedRows::new(&run, side, range).to_part(&run, side, versioned.table.rows()))
        };
        means::publish_selected(&self.session, writer, run.published_dim(), select).await
    }
}

impl GradientWorker {
    pub(super) fn new(
        run: GradientRunSettings,
        session: Arc<TrainingSession>,
        earlier: Option<Arc<dyn EarlierParts>>,
        neighbours: Option<Arc<dyn EarlierParts>>,
    ) -> Self {
        Self { session, run, earlier, neighbours, state: Mutex::default() }
    }

    fn set_schedule(&self, epochs: u16, negatives: u32) -> Result<TrainResponse, TrainError> {
        let settings = SoftmaxHyperparameters { epochs, negatives, ..self.run.settings };
        settings.validate()?;
        self.state.lock().scheduled_settings = Some(settings);
        Ok(TrainResponse::Done)
    }

    fn scheduled_settings(&self) -> SoftmaxHyperparameters {
        self.state.lock().scheduled_settings.unwrap_or(self.run.settings)
    }

    fn dim(&self) -> usize {
        usize::from(self.run.settings.dim)
    }

    /// Computes the negative-sampling mass of each of this owner's virtual workers.
    fn compute_sampling_masses(&self) -> Result<TrainResponse, TrainError> {
        let items = self.session.items()?;
        let masses = items.virtual_workers.iter().map(|(virtual_worker, rows)| {
            (*virtual_worker, sampling_mass(&self.run.settings, &SelectedRows::new(&self.run, &items, rows).positives))
        });
        Ok(TrainResponse::Algorithm(SamplingMassesResponse(masses.collect()).to_encoded()))
    }

    /// Builds this owner's negative sampler from the masses of all item virtual workers.
    fn prepare_sampler(&self, masses: &[[f64; 2]]) -> Result<TrainResponse, TrainError> {
        let items = self.session.items()?;
        if masses.len() != usize::from(VIRTUAL_WORKERS) {
            return Err(TrainError::Invalid(format!(
                "negative sampling needs one sampling mass for each of the {VIRTUAL_WORKERS} virtual workers"
            )));
        }
        let masses = VirtualWorkerSampler::new(&self.scheduled_settings(), masses)?;
        let mut workers = Vec::new();
        for (virtual_worker, rows) in items.virtual_workers.iter().filter(|(_, rows)| !rows.is_empty()) {
            let selected = SelectedRows::new(&self.run, &items, rows);
            let sampler = NegativeSampler::new(&masses, *virtual_worker, &selected.positives)?;
            workers.push((*virtual_worker, selected.rows, sampler));
        }
        self.state.lock().sampler = Some(Arc::new(OwnerNegativeSampler { masses, workers }));
        Ok(TrainResponse::Done)
    }

    /// Computes and stores the gradients of this worker's mini-batch. The response holds the step's loss and weight.
    async fn compute_gradients(&self, position: StepPosition) -> Result<TrainResponse, TrainError> {
        if position.step >= position.steps || position.steps > MAX_STEPS_PER_EPOCH {
            return Err(TrainError::Invalid(format!(
                "there is no step {} of {} in an epoch",
                position.step, position.steps
            )));
        }
        let newest = self.state.lock().pushed.back().map(|pushed| pushed.position.version());
        if newest.is_some_and(|newest| newest >= position.version()) {
            return Err(TrainError::out_of_order("compute gradients", "this step or a later one is already computed"));
        }

        let source = self.history_source()?;
        let item_numbers = self.session.item_numbers()?;
        let owners = self.session.item_owners()?;
        let batches = self.batches(source.clone(), position).await?;
        let build_batch = move || MiniBatch::new(&source, &item_numbers, &batches, position.step, &owners);
        let batch = self.session.compute(build_batch).await??;
        let pulled = self.pull_step_rows(position, &batch, self.dim()).await?;

        let numbers = self.state.lock().numbers.take().unwrap_or_default();
        let encoder = self.encoder_at(position)?;
        let priors = self.state.lock().priors.clone();
        let scratch = self.state.lock().scratch.clone();
        let task = GradientTask {
            run: self.run,
            position,
            session: self.session.clone(),
            batch,
            pulled,
            numbers,
            priors,
            scratch,
        };
        let work = move || task.compute(encoder.as_deref());
        let (pushed, sums, numbers) = self.session.compute(work).await??;
        let mut state = self.state.lock();
        state.numbers = Some(numbers);
        state.pushed.push_back(Arc::new(pushed));
        while state.pushed.len() > self.run.staleness as usize + 1 {
            state.pushed.pop_front();
        }
        drop(state);
        Ok(self.session.summed_response(sums))
    }

    /// Returns the assignment of this worker's users to the steps of the epoch, computing it once per epoch.
    async fn batches(&self, source: HistorySource, position: StepPosition) -> Result<Arc<EpochBatches>, TrainError> {
        let cached = self.state.lock().batches.clone();
        if let Some((epoch, batches)) = cached
            && epoch == position.epoch
        {
            return Ok(batches);
        }
        let settings = self.run.settings;
        let work = move || -> EpochBatches {
            let assign = |(virtual_worker, range): &(u16, Range<usize>)| {
                let sizes: Vec<u32> = range.clone().map(|row| source.matrix().row(row).0.len() as u32).collect();
                plan::assign_batches(&settings, position.epoch, *virtual_worker, &sizes, position.steps)
            };
            source.virtual_workers().iter().map(assign).collect()
        };
        let batches = Arc::new(self.session.compute(work).await?);
        self.state.lock().batches = Some((position.epoch, batches.clone()));
        Ok(batches)
    }

    /// Serves this owner's rows at the version that a step reads.
    pub(super) fn rows_at(&self, position: StepPosition, row_indexes: Vec<u32>) -> Result<BlobContent, TrainError> {
        let dim = self.dim();
        let version = position.read_version(self.run.staleness);
        let count = row_indexes.len();
        let table = self.table()?;
        // Fail now if the version is unavailable, even if no rows are requested.
        table.read().view_at(dim, version)?;
        let pack = move |range: Range<usize>, bytes: &mut Vec<u8>| {
            let versioned = table.read();
            let rows = versioned.view_at(dim, version)?;
            for &index in &row_indexes[range] {
                let row = rows
                    .row(index)
                    .ok_or_else(|| TrainError::Invalid(format!("item row {index} does not exist on this node")))?;
                wire::push_floats(row, bytes);
            }
            Ok(())
        };
        Ok(BlobContent::Rows { count, row_bytes: dim * 4, pack: Box::new(pack) })
    }

    pub(super) fn table(&self) -> Result<Arc<RwLock<VersionedRows>>, TrainError> {
        self.state
            .lock()
            .table
            .clone()
            .ok_or_else(|| TrainError::out_of_order("read item rows", "the shuffle has not run yet"))
    }

    /// Pulls a step's gradients from all user workers, sums them and applies them to this owner's rows.
    async fn apply_gradients(&self, position: StepPosition) -> Result<TrainResponse, TrainError> {
        let settings = self.scheduled_settings();
        let table = self.table()?;
        table.read().check_version(position.version())?;
        let sampler = self.sampler()?;
        let dim = self.dim();
        let user_nodes = self.session.request.assignment.user_nodes();
        let pushes = try_join_all(user_nodes.into_iter().map(|node| self.fetch_push(node, position, dim))).await?;

        let kernel = self.session.kernel();
        let staleness = self.run.staleness;
        let work = move || -> Result<(), TrainError> {
            let mut versioned = table.write();
            versioned.check_version(position.version())?;
            // Sampling is deterministic, so these are the negatives that the user workers pulled.
            let negatives: Vec<u32> = sampler.sample(position).into_iter().map(|(item, _)| item).collect();
            let mut roots = Vec::new();
            for (node, mut decoder, local_chunks) in pushes {
                for chunk in &local_chunks {
                    decoder.feed(dim, chunk).ok_or_else(|| malformed(node))?;
                }
                roots.extend(decoder.into_roots(dim, negatives.len()).ok_or_else(|| malformed(node))?);
            }
            let gradients = GradientPush::reduce_roots(dim, roots)?.into_gradients(dim, &negatives)?;
            let rate = settings.learning_rate_at_step(position.steps, position.epoch, position.step);
            versioned.apply(kernel, dim, rate, &gradients, staleness)
        };
        self.session.compute(work).await??;
        self.state.lock().smoothed_rows.clear();
        Ok(self.session.exchanged_response())
    }

    /// Fetches one user worker's gradients for this owner. A remote push is decoded as it arrives. The local push
    /// is returned as raw chunks, to be decoded on the compute thread.
    async fn fetch_push(
        &self,
        node: u64,
        position: StepPosition,
        dim: usize,
    ) -> Result<(u64, PushDecoder, Vec<Bytes>), TrainError> {
        let mut decoder = PushDecoder::default();
        let blob = GradientBlob::Push { position, reader: self.session.node() };
        if node == self.session.node() {
            return Ok((node, decoder, self.blob_content(blob).await?.into_chunks()?));
        }
        let consume = |_: u64, _: u64, chunk: Bytes| decoder.feed(dim, &chunk).ok_or_else(|| malformed(node));
        self.session.fetch_chunks(node, size_of::<f32>(), blob, consume).await?;
        Ok((node, decoder, Vec::new()))
    }

    fn sampler(&self) -> Result<Arc<OwnerNegativeSampler>, TrainError> {
        self.state
            .lock()
            .sampler
            .clone()
            .ok_or_else(|| TrainError::out_of_order("sample negatives", "the sampler is not prepared yet"))
    }

    /// Returns the content of a [`GradientBlob`].
    async fn blob_content(&self, blob: GradientBlob) -> Result<BlobContent, TrainError> {
        let dim = self.dim();
        match blob {
            GradientBlob::Negatives { position } => {
                let sampler = self.sampler()?;
                let table = self.table()?;
                let staleness = self.run.staleness;
                let work = move || {
                    let versioned = table.read();
                    let rows = versioned.view_at(dim, position.read_version(staleness))?;
                    let items: NegativesHeader = sampler.sample(position);
                    let mut blob = wire::blob_with_header(&items, items.len() * dim * 4)?;
                    for row in items.iter().filter_map(|(row_index, _)| rows.row(*row_index)) {
                        wire::push_floats(row, &mut blob);
                    }
                    Ok(blob)
                };
                self.session.cached_blob(blob, work).await.map(BlobContent::from)
            }
            GradientBlob::Push { reader, .. } if !self.session.request.assignment.items.contains(&reader) => {
                Err(unknown_worker(reader))
            }
            GradientBlob::Push { position, reader } => {
                let pushed = self.state.lock().pushed.iter().find(|pushed| pushed.position == position).cloned();
                let pushed = pushed
                    .ok_or_else(|| TrainError::out_of_order("read gradients", "this step is not computed yet"))?;
                let owners = self.session.item_owners()?;
                self.session.compute(move || pushed.content_for_owner(&owners, reader)).await?
            }
            GradientBlob::Rows { position, row_indexes } => self.rows_at(position, row_indexes),
            GradientBlob::TrainedRows => self.serve_trained(),
            GradientBlob::SmoothedRows { round } => self.smoothed_rows(round).map(BlobContent::from),
        }
    }

    /// Serves [`GradientBlob::TrainedRows`].
    fn serve_trained(&self) -> Result<BlobContent, TrainError> {
        let dim = self.dim();
        let table = self.table()?;
        let count = table.read().table.rows().len() / dim;
        let pack = move |range: Range<usize>, bytes: &mut Vec<u8>| {
            let versioned = table.read();
            let rows = versioned.table.rows().get(range.start * dim..range.end * dim);
            wire::push_floats(
                rows.ok_or_else(|| TrainError::Internal("the item rows changed while they were being read".into()))?,
                bytes,
            );
            Ok(())
        };
        Ok(BlobContent::Rows { count, row_bytes: dim * 4, pack: Box::new(pack) })
    }
}

fn malformed(node: u64) -> TrainError {
    TrainError::Malformed { node, reason: "the gradients are truncated, unsorted or out of range".into() }
}
