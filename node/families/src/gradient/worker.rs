//! Sampled softmax on a host: as a worker it computes what its users push in a step, as a parameter server it keeps the rows of its items and applies
//! what all users pushed, once. `docent_model::softmax` has the contract.
//!
//! A step is synchronous: workers read rows at step t, the driver waits for all of them, owners pull the pushes and are at t + 1. With a staleness k hosts
//! need not wait for one another so long: step t reads rows as they were at step t - k (in the first steps of an epoch, at its beginning), whatever
//! its owner has applied meanwhile. Every blob names its step, and an owner or a worker that is not there refuses it (or says again what it
//! said then), so that a request that comes twice or late changes nothing.

use super::{
    GradientBlob, GradientRequest, GradientRunSettings, SamplingMassesResponse, StepPosition,
    popularity_priors::PopularityPriors,
    pull::{MiniBatch, SampledNegatives, StepItemNumbers, StepRows as StepTable},
    push::{OutgoingPush, PushDecoder},
    towers::TowerState,
    versioned_rows::VersionedRows,
};
use crate::vectors::{
    means,
    ranker::{UserRows, VectorRanker},
};
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::{
    AdjacencyMatrix, TrainingKernel,
    reduction_tree::ReductionNode,
    softmax::{
        SoftmaxHyperparameters, VIRTUAL_WORKERS,
        adagrad::AdagradTable,
        initial_row,
        negative_sampling::{NegativeSampler, VirtualWorkerSampler, sampling_mass},
        negatives::{self, GradientPush},
        plan,
        step::{ScratchBuffers, SoftmaxStep, UserBatch},
    },
    tower::user,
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
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Most steps of an epoch: what the smallest batches make of 67 million positives. Each costs a host memory.
const MAX_STEPS_PER_EPOCH: u32 = 1 << 20;

/// A host's side of a run.
pub(super) struct GradientWorker {
    pub(super) session: Arc<TrainingSession>,
    pub(super) run: GradientRunSettings,
    pub(super) state: Mutex<GradientWorkerState>,
}

/// State carried between phases.
#[derive(Default)]
pub(super) struct GradientWorkerState {
    /// The items' popularity priors, if the model uses them.
    pub(super) priors: Option<Arc<PopularityPriors>>,
    pub(super) tower: TowerState,
    /// On a user host: who is in which step of an epoch, by own virtual worker.
    batches: Option<(u32, Arc<EpochBatches>)>,
    /// On a user host: what the latest steps push, the oldest first.
    pushed: VecDeque<Arc<OutgoingPush>>,
    /// On a user host: room for how a step counts its items.
    numbers: Option<StepItemNumbers>,
    /// On a user host: what a step computes in.
    scratch: Arc<ScratchBuffers>,
    /// On an owner: its rows.
    pub(super) table: Option<Arc<RwLock<VersionedRows>>>,
    /// On an owner: how it draws negatives.
    sampler: Option<Arc<OwnerNegativeSampler>>,
}

/// By own virtual worker and step: rows of users.
pub(super) type EpochBatches = Vec<Vec<Vec<u32>>>;

struct OwnerNegativeSampler {
    masses: VirtualWorkerSampler,
    /// Virtual worker, its first item's place on the owner, and its draws.
    workers: Vec<(u16, u32, NegativeSampler)>,
}

impl OwnerNegativeSampler {
    /// Places on the owner with weights, ascending.
    fn sample(&self, at: StepPosition) -> Vec<(u32, f32)> {
        let counts = self.masses.sample_counts(at.epoch, at.step);
        let of = |(vworker, first, draw): &(u16, u32, NegativeSampler)| {
            let count = counts.get(usize::from(*vworker)).copied().unwrap_or(0);
            let drawn = draw.sample(at.epoch, at.step, count).into_iter();
            let first = *first;
            drawn.map(move |(item, weight)| (first + item, weight))
        };
        self.workers.iter().flat_map(of).collect()
    }
}

/// The rows of an owner before the first step.
fn initial_rows(
    settings: &SoftmaxHyperparameters,
    kernel: TrainingKernel,
    side: &ItemSide,
) -> Result<AdagradTable, TrainError> {
    let dim = usize::from(settings.dim);
    let mut rows = vec![0.0; side.items.len() * dim];
    for ((_, id), row) in side.items.iter().zip(rows.chunks_exact_mut(dim)) {
        initial_row(kernel, settings.seed, id, row);
    }
    Ok(AdagradTable::new(dim, rows)?)
}

#[async_trait]
impl WorkerTrainer for GradientWorker {
    async fn initialize_items(&self, items: Arc<ItemSide>) -> Result<PartialSums, TrainError> {
        let (settings, kernel) = (self.run.settings, self.session.kernel());
        let table = self.session.compute(move || initial_rows(&settings, kernel, &items)).await??;
        let table = Arc::new(RwLock::new(VersionedRows::new(0, table, self.no_outputs())));
        *self.state.lock() = GradientWorkerState { table: Some(table), ..GradientWorkerState::default() };
        Ok(PartialSums::new())
    }

    async fn run_phase(&self, phase: &EncodedMessage) -> Result<TrainResponse, TrainError> {
        match phase.decode()? {
            GradientRequest::ComputePriors { items } => self.compute_priors(&ItemNumbering::new(&items)?).await,
            GradientRequest::ComputeSamplingMasses => self.compute_sampling_masses(),
            GradientRequest::PrepareSampler { masses } => self.prepare_sampler(&masses),
            GradientRequest::ComputeGradients { at } => self.compute_gradients(at).await,
            GradientRequest::ApplyGradients { at } => self.apply_gradients(at).await,
            GradientRequest::CountFeatures => self.count_features().await,
            GradientRequest::SetFeatures { names } => self.set_features(&names),
            GradientRequest::SetDenseWeights { at, weights } => self.set_dense_weights(at, weights).await,
        }
    }

    async fn serve_blob(&self, blob: &EncodedMessage) -> Result<BlobContent, TrainError> {
        self.blob_content(blob.decode()?).await
    }

    /// The rows and squares of a virtual worker after `step` steps.
    fn checkpoint(&self, _: MatrixSide, vworker: u16, step: u32) -> Result<Bytes, TrainError> {
        let (dim, items, versioned) = (usize::from(self.run.settings.dim), self.session.items()?, self.table()?);
        let versioned = versioned.read();
        versioned.check_version(step)?;
        let range = items.virtual_workers.iter().find(|(own, _)| *own == vworker).map(|(_, range)| range.clone());
        let range = range.ok_or_else(|| TrainError::Invalid(format!("virtual worker {vworker} is not here")))?;
        let (rows, squares) = (versioned.table.rows(), versioned.table.squared_gradient_sums());
        let mut bytes = Vec::with_capacity(range.len() * (dim + 1) * 4);
        wire::push_floats(&rows[range.start * dim..range.end * dim], &mut bytes);
        wire::push_floats(&squares[range], &mut bytes);
        Ok(bytes.into())
    }

    /// Takes up rows and squares after `step` steps.
    async fn restore(
        &self,
        step: u32,
        _: VirtualWorkerStates,
        states: VirtualWorkerStates,
        _: ItemNumbering,
    ) -> Result<PartialSums, TrainError> {
        let (dim, items) = (usize::from(self.run.settings.dim), self.session.items()?);
        let values = concat_states(&states, &items.virtual_workers, dim + 1)?;
        let (mut rows, mut squares, mut rest) = (Vec::new(), Vec::new(), &values[..]);
        for (_, state) in states {
            let (of_vworker, others) = rest.split_at(state.len() / 4);
            let (of_rows, of_squares) = of_vworker.split_at(of_vworker.len() / (dim + 1) * dim);
            rows.extend_from_slice(of_rows);
            squares.extend_from_slice(of_squares);
            rest = others;
        }
        let table = VersionedRows::new(step, AdagradTable::from_parts(dim, rows, squares)?, self.no_outputs());
        self.state.lock().table = Some(Arc::new(RwLock::new(table)));
        Ok(PartialSums::new())
    }

    /// Ranks by the rows of the trained model; users are what a reader makes of their histories.
    async fn build_ranker(&self, order: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError> {
        let settings = self.run.settings;
        let (dim, kernel) = (usize::from(settings.dim), self.session.kernel());
        let (users, places) = (self.session.users()?, self.session.item_numbers()?);
        let items = self.session.fetch_all_item_rows(dim, GradientBlob::TrainedRows, order).await?;
        let (tower, odds) = (self.last_user_tower(), self.state.lock().priors.clone());
        let work = move || -> Result<VectorRanker, TrainError> {
            let mut rows = Vec::with_capacity(users.side.adjacency.row_count() * dim);
            for at in 0..users.side.adjacency.row_count() {
                let (of_user, confidences) = users.side.adjacency.row(at);
                // Every item that is trained on is in the model.
                let row = |(item, confidence): (&u32, &f32)| {
                    let row = items.chunks_exact(dim).nth(places[*item as usize] as usize);
                    Ok((row.ok_or_else(|| TrainError::Internal("a trained item has no row".into()))?, *confidence))
                };
                let history: Vec<(&[f32], f32)> =
                    of_user.iter().zip(confidences).map(row).collect::<Result<_, TrainError>>()?;
                rows.extend(user::vector(kernel, tower.as_ref(), dim, &history)?);
            }
            Ok(match odds {
                Some(odds) => odds.build_ranker(&settings, &rows, &items),
                None => VectorRanker { dim, users: UserRows::All(Arc::new(rows)), items },
            })
        };
        Ok(Arc::new(self.session.compute(work).await??))
    }

    async fn publish(&self, writer: PartWriter) -> Result<PublishedOutput, TrainError> {
        let (rows, dim) = self.published_rows()?;
        means::publish(&self.session, writer, Arc::new(rows), dim).await
    }
}

impl GradientWorker {
    pub(super) fn new(run: GradientRunSettings, session: Arc<TrainingSession>) -> Self {
        Self { session, run, state: Mutex::default() }
    }

    /// Computes the negative-sampling mass of each of this owner's virtual workers.
    fn compute_sampling_masses(&self) -> Result<TrainResponse, TrainError> {
        let (settings, items) = (&self.run.settings, self.session.items()?);
        let weighed = items
            .virtual_workers
            .iter()
            .map(|(vworker, _)| (*vworker, sampling_mass(settings, &positives(&items, *vworker))));
        Ok(TrainResponse::Algorithm(SamplingMassesResponse(weighed.collect()).to_encoded()))
    }

    /// Takes the masses of all virtual workers of items.
    fn prepare_sampler(&self, masses: &[[f64; 2]]) -> Result<TrainResponse, TrainError> {
        let (settings, items) = (&self.run.settings, self.session.items()?);
        if masses.len() != usize::from(VIRTUAL_WORKERS) {
            return Err(TrainError::Invalid(format!("negatives need the masses of {VIRTUAL_WORKERS} virtual workers")));
        }
        let masses = VirtualWorkerSampler::new(settings, masses)?;
        let own = items.virtual_workers.iter().filter(|(_, rows)| !rows.is_empty());
        let workers = own.map(|(vworker, rows)| {
            Ok((*vworker, rows.start as u32, NegativeSampler::new(&masses, *vworker, &positives(&items, *vworker))?))
        });
        let workers = workers.collect::<Result<_, TrainError>>()?;
        self.state.lock().sampler = Some(Arc::new(OwnerNegativeSampler { masses, workers }));
        Ok(TrainResponse::Done)
    }

    /// Computes what this host's users push in a step. The answer has the step's loss and its weight.
    async fn compute_gradients(&self, at: StepPosition) -> Result<TrainResponse, TrainError> {
        let settings = self.run.settings;
        if at.step >= at.steps || at.steps > MAX_STEPS_PER_EPOCH {
            return Err(TrainError::Invalid(format!("there is no step {} of {} in an epoch", at.step, at.steps)));
        }
        let newest = self.state.lock().pushed.back().map(|pushed| pushed.at.version());
        if newest.is_some_and(|newest| newest >= at.version()) {
            return Err(TrainError::out_of_order("for gradients", "those of a later step are there"));
        }
        let (users, places, owners) =
            (self.session.users()?, self.session.item_numbers()?, self.session.item_owners()?);
        let batches = self.batches(&users, at).await?;
        let dim = usize::from(settings.dim);
        let cut = {
            let (users, owners) = (users.clone(), owners.clone());
            move || MiniBatch::new(&users, &places, &batches, at.step, &owners)
        };
        let cut = self.session.compute(cut).await??;
        let pulled = self.pull_step_rows(at, &cut, dim).await?;
        let numbers = self.state.lock().numbers.take().unwrap_or_default();
        let (kernel, threads, loss) = (self.session.kernel(), self.session.threads(), self.run.loss);
        let (towers, odds) = (self.towers(at)?, self.state.lock().priors.clone());
        let (room, clock) = (self.state.lock().scratch.clone(), self.session.clock());
        let work = move || -> Result<_, TrainError> {
            let tower = towers.as_ref().and_then(|towers| towers.users.as_ref());
            let (StepTable { items, rows: table, negatives }, numbers) = pulled.table(&owners, dim, numbers)?;
            let negatives = negatives::SampledNegatives::new(dim, &negatives, &table)?;
            let histories = cut.renumbered_histories(&numbers);
            let odds = odds.map(|odds| odds.for_items(&items)).transpose()?;
            let begin = clock.monotonic();
            let step = SoftmaxStep::new(&settings, kernel, &table, &negatives)?.with_buffers(&room);
            let mut step = step.with_loss(loss).with_tower(tower)?;
            if let Some(odds) = &odds {
                step = step.with_priors(odds)?;
            }
            // Everybody who was cut out is in the step.
            let all: Vec<u32> =
                (0..).take(histories.iter().map(AdjacencyMatrix::row_count).max().unwrap_or(0)).collect();
            let vworkers = users.side.virtual_workers.iter().map(|(vworker, _)| *vworker);
            let batch = |(vworker, histories): (u16, _)| UserBatch {
                virtual_worker: vworker,
                histories,
                users: &all[..AdjacencyMatrix::row_count(histories)],
            };
            let batches: Vec<UserBatch<'_>> = vworkers.zip(&histories).map(batch).collect();
            let roots = step.compute_gradients(threads, (at.epoch, at.step), &batches)?;
            let seconds = clock.monotonic().saturating_sub(begin).as_secs_f64();
            if seconds > 0.0 {
                metrics::histogram!("docent_train_gradient_gflops").record(step.flop_count(&batches) / seconds / 1e9);
            }
            let sums = |root: &ReductionNode<GradientPush>| {
                let GradientPush { loss, dense, .. } = &root.value;
                ReductionNode { level: root.level, index: root.index, value: [&loss[..], dense].concat() }
            };
            let (sums, numbers) = (roots.iter().map(sums).collect(), numbers.cleared(&items));
            Ok((OutgoingPush::new(at, items, &negatives, roots), sums, numbers))
        };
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

    /// Assigns this host's users to the steps of the epoch.
    async fn batches(&self, users: &Arc<WorkerUsers>, at: StepPosition) -> Result<Arc<EpochBatches>, TrainError> {
        let known = self.state.lock().batches.clone().filter(|(epoch, _)| *epoch == at.epoch);
        if let Some((_, batches)) = known {
            return Ok(batches);
        }
        let (settings, users) = (self.run.settings, users.clone());
        let work = move || -> EpochBatches {
            let of = |(vworker, range): &(u16, std::ops::Range<usize>)| {
                let sizes: Vec<u32> = range.clone().map(|user| users.side.adjacency.row(user).0.len() as u32).collect();
                plan::assign_batches(&settings, at.epoch, *vworker, &sizes, at.steps)
            };
            users.side.virtual_workers.iter().map(of).collect()
        };
        let batches = Arc::new(self.session.compute(work).await?);
        self.state.lock().batches = Some((at.epoch, batches.clone()));
        Ok(batches)
    }

    /// Rows of this owner at a step.
    pub(super) fn rows_at(&self, at: StepPosition, places: Vec<u32>) -> Result<BlobContent, TrainError> {
        let (dim, version) = (usize::from(self.run.settings.dim), at.read_version(self.run.staleness));
        let (count, table) = (places.len(), self.table()?);
        table.read().view_at(dim, version)?;
        let pack = move |asked: Range<usize>, bytes: &mut Vec<u8>| {
            let versioned = table.read();
            let rows = versioned.view_at(dim, version)?;
            places[asked].iter().try_for_each(|place| {
                let row =
                    rows.row(*place).ok_or_else(|| TrainError::Invalid(format!("there is no item {place} here")))?;
                wire::push_floats(row, bytes);
                Ok(())
            })
        };
        Ok(BlobContent::Rows { count, row_bytes: dim * 4, pack: Box::new(pack) })
    }

    pub(super) fn table(&self) -> Result<Arc<RwLock<VersionedRows>>, TrainError> {
        self.state.lock().table.clone().ok_or_else(|| TrainError::out_of_order("for rows", "link comes first"))
    }

    /// Applies what all users pushed in a step to this owner's rows.
    async fn apply_gradients(&self, at: StepPosition) -> Result<TrainResponse, TrainError> {
        let settings = self.run.settings;
        let table = self.table()?;
        table.read().check_version(at.version())?;
        let draws = self.sampler()?;
        let (kernel, dim) = (self.session.kernel(), usize::from(settings.dim));
        let pushed = try_join_all(
            self.session.request.assignment.user_nodes().into_iter().map(|node| self.fetch_push(node, at, dim)),
        );
        let pushed = pushed.await?;
        let (climb, staleness) = (self.backward_pass(at)?, self.run.staleness);
        let work = move || -> Result<Option<Vec<ReductionNode<Vec<f64>>>>, TrainError> {
            let mut versioned = table.write();
            versioned.check_version(at.version())?;
            let negatives: Vec<u32> = draws.sample(at).into_iter().map(|(item, _)| item).collect();
            let mut roots = Vec::new();
            for (node, mut push, parts) in pushed {
                let all = parts.iter().try_for_each(|part| push.feed(dim, part));
                let of_node = all.and_then(|()| push.into_roots(dim, negatives.len()));
                roots.extend(of_node.ok_or_else(|| malformed(node))?);
            }
            let gradients = GradientPush::reduce_roots(dim, roots)?.into_gradients(dim, &negatives)?;
            let rate = settings.learning_rate_at_step(at.steps, at.epoch, at.step);
            let Some(climb) = climb else {
                return versioned.apply((kernel, dim), rate, &gradients, staleness).map(|()| None);
            };
            let sums = climb.apply(&mut versioned.table, rate, &gradients)?;
            versioned.end_step(staleness);
            Ok(Some(sums))
        };
        let sums = self.session.compute(work).await??;
        Ok(sums.map_or_else(|| self.session.exchanged_response(), |sums| self.session.summed_response(sums)))
    }

    /// Fetches the gradients that a host pushes to this owner: decoded from a remote host, or as raw parts from the
    /// local one.
    async fn fetch_push(
        &self,
        node: u64,
        at: StepPosition,
        dim: usize,
    ) -> Result<(u64, PushDecoder, Vec<Bytes>), TrainError> {
        let (mut push, blob) = (PushDecoder::default(), GradientBlob::Push { at, reader: self.session.node() });
        if node == self.session.node() {
            return Ok((node, push, self.blob_content(blob).await?.into_chunks()?));
        }
        let take = |_: u64, _: u64, piece: Bytes| push.feed(dim, &piece).ok_or_else(|| malformed(node));
        self.session.fetch_chunks(node, size_of::<f32>(), blob, take).await?;
        Ok((node, push, Vec::new()))
    }

    fn sampler(&self) -> Result<Arc<OwnerNegativeSampler>, TrainError> {
        self.state
            .lock()
            .sampler
            .clone()
            .ok_or_else(|| TrainError::out_of_order("for negatives", "prepare comes first"))
    }

    /// A blob of this family.
    async fn blob_content(&self, blob: GradientBlob) -> Result<BlobContent, TrainError> {
        let dim = usize::from(self.run.settings.dim);
        match blob {
            GradientBlob::Negatives { at } => {
                let (draws, table, staleness) = (self.sampler()?, self.table()?, self.run.staleness);
                let work = move || {
                    let versioned = table.read();
                    let rows = versioned.view_at(dim, at.read_version(staleness))?;
                    let items: SampledNegatives = draws.sample(at);
                    let mut blob = wire::blob_with_header(&items, items.len() * dim * 4)?;
                    for row in items.iter().filter_map(|(place, _)| rows.row(*place)) {
                        wire::push_floats(row, &mut blob);
                    }
                    Ok(blob)
                };
                self.session.cached_blob(blob, work).await.map(BlobContent::from)
            }
            GradientBlob::Push { reader, .. } if !self.session.request.assignment.items.contains(&reader) => {
                Err(unknown_worker(reader))
            }
            GradientBlob::Push { at, reader } => {
                let pushed = self.state.lock().pushed.iter().find(|pushed| pushed.at == at).cloned();
                let pushed =
                    pushed.ok_or_else(|| TrainError::out_of_order("for a push", "its gradients come first"))?;
                let owners = self.session.item_owners()?;
                self.session.compute(move || pushed.content_for_owner(&owners, reader)).await?
            }
            GradientBlob::Rows { at, row_indexes: places } => self.rows_at(at, places),
            GradientBlob::TrainedRows => self.serve_trained(),
        }
    }

    /// Serves [`GradientBlob::TrainedRows`].
    fn serve_trained(&self) -> Result<BlobContent, TrainError> {
        let (dim, table) = (usize::from(self.run.settings.dim), self.table()?);
        let count = table.read().latest()?.len() / dim;
        let pack = move |asked: Range<usize>, bytes: &mut Vec<u8>| {
            let versioned = table.read();
            let rows = versioned.latest()?.get(asked.start * dim..asked.end * dim);
            wire::push_floats(rows.ok_or_else(|| TrainError::Internal("rows have gone".into()))?, bytes);
            Ok(())
        };
        Ok(BlobContent::Rows { count, row_bytes: dim * 4, pack: Box::new(pack) })
    }

    /// This owner's rows as they are.
    pub(super) fn trained_rows(&self) -> Result<Vec<f32>, TrainError> {
        let versioned = self.table()?;
        let versioned = versioned.read();
        Ok(versioned.latest()?.to_vec())
    }
}

fn malformed(node: u64) -> TrainError {
    TrainError::Malformed { node, reason: "a push".into() }
}

/// Positives of a virtual worker's items.
fn positives(items: &ItemSide, vworker: u16) -> Vec<u32> {
    let rows = items.virtual_workers.iter().find(|(own, _)| *own == vworker).map_or(0..0, |(_, rows)| rows.clone());
    rows.map(|row| u32::try_from(items.adjacency.row(row).0.len()).unwrap_or(u32::MAX)).collect()
}
