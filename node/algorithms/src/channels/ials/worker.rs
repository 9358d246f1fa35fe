//! The worker's side of iALS: initializes rows, runs half passes, and serves rows to other workers.

use super::{
    IalsRunSettings,
    item_block::ItemBlock,
    panel::{self, PanelIndexes, PanelSource, RowPanel},
    precision::RowPrecision,
};
use crate::channels::EarlierParts;
use crate::channels::vectors::{means, ranker::VectorRanker};
use crate::part::VectorPart;
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::{
    AdjacencyMatrix, TrainingKernel, gramian,
    half_pass::{HalfPass, RowObjective},
    init, parallel, reduction_tree,
    settings::popularity_weight,
};
use docent_train::algorithm::{EvaluationRanker, WorkerTrainer};
use docent_train::blob::BlobContent;
use docent_train::message::{AlgorithmMessage, EncodedMessage, MatrixSide, PartialSums};
use docent_train::shuffle::ItemSide;
use docent_train::user_side::ItemKey;
use docent_train::worker::{
    ItemNumbering, PartWriter, PublishedOutput, TrainingSession, VirtualWorkerStates, WorkerUsers, concat_states,
};
use docent_train::{TrainError, TrainResponse, blob, wire};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// The number of rows per parallel task, large enough to amortize the scheduling.
const ROWS_PER_TASK: usize = 256;

/// A request from the iALS driver.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum IalsRequest {
    /// Runs a half pass over this worker's rows of `side`. The response is `Summed`.
    Step {
        side: MatrixSide,
        /// The epoch, counted from 0.
        step: u32,
        /// The other side's packed Gramian, little-endian f64.
        #[serde(with = "docent_train::packed")]
        gramian: Bytes,
        /// The total weight of the other side's rows across the cluster; their count if each weighs 1.
        fixed_side_weight: f64,
    },
}

impl AlgorithmMessage for IalsRequest {
    const KIND: &'static str = "iALS phase";
}

/// The rows that workers pull from each other.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum IalsBlob {
    /// The rows of `side` at `version` that `reader` needs, in the order that both derived from the shuffle.
    Rows {
        side: MatrixSide,
        /// The number of half passes that `side` has completed.
        version: u32,
        /// The node id of the worker that pulls the rows.
        reader: u64,
        /// If set, only the rows at these positions of that order are sent.
        selection: Option<Vec<u32>>,
    },
    /// All item rows of an owner, in row order, for the evaluation.
    Table {
        /// The number of half passes that the items have completed.
        version: u32,
    },
}

impl AlgorithmMessage for IalsBlob {
    const KIND: &'static str = "iALS blob";
}

/// One worker's state during an iALS run.
pub(super) struct IalsWorker {
    pub(super) session: Arc<TrainingSession>,
    pub(super) run: IalsRunSettings,
    /// The item rows from which the run continues, or `None` if it starts from random rows.
    earlier: Option<Arc<dyn EarlierParts>>,
    state: Mutex<IalsWorkerState>,
}

/// This worker's current user and item rows.
#[derive(Default)]
struct IalsWorkerState {
    users: Option<SolvedRows>,
    items: Option<SolvedRows>,
    /// The previous panel's memory, for reuse.
    panel_buffer: Vec<u32>,
}

/// This worker's rows of one side after `version` half passes of that side.
struct SolvedRows {
    version: u32,
    values: Arc<Vec<f32>>,
}

/// The starting point of a half pass.
enum SolverStart {
    /// Refines the rows of the previous epoch by one iteration of the solver.
    From(Arc<Vec<f32>>),
    /// Refines zero rows twice. A warm start uses this, because half-converged users would degrade the trained items.
    RefineTwice,
    /// Solves each row exactly.
    Exact,
}

/// The rows that a half pass has solved.
struct HalfPassOutput {
    rows: Vec<f32>,
    /// Each row's term of the objective. It is empty if the rows were solved exactly.
    objectives: Vec<RowObjective>,
}

/// The input of a half pass: the positives of the rows to solve.
trait HalfPassInput {
    fn adjacency(&self) -> &AdjacencyMatrix;
}

/// The positives of all of a worker's users, or of all its items, with each virtual worker's range of rows.
trait PositivesByVirtualWorker: HalfPassInput {
    fn virtual_workers(&self) -> &[(u16, Range<usize>)];

    /// Returns the rows of a virtual worker, or `None` if it is not on this worker.
    fn row_range(&self, virtual_worker: u16) -> Option<Range<usize>> {
        self.virtual_workers().iter().find(|(id, _)| *id == virtual_worker).map(|(_, rows)| rows.clone())
    }
}

impl HalfPassInput for WorkerUsers {
    fn adjacency(&self) -> &AdjacencyMatrix {
        &self.side.adjacency
    }
}

impl PositivesByVirtualWorker for WorkerUsers {
    fn virtual_workers(&self) -> &[(u16, Range<usize>)] {
        &self.side.virtual_workers
    }
}

impl HalfPassInput for ItemSide {
    fn adjacency(&self) -> &AdjacencyMatrix {
        &self.adjacency
    }
}

impl PositivesByVirtualWorker for ItemSide {
    fn virtual_workers(&self) -> &[(u16, Range<usize>)] {
        &self.virtual_workers
    }
}

impl HalfPassInput for ItemBlock {
    fn adjacency(&self) -> &AdjacencyMatrix {
        &self.adjacency
    }
}

/// Creates an owner's initial item rows, and returns them with their partial sums. The rows are copied from
/// `warm_start_parts` if there are any, and are random otherwise.
fn initial_rows(
    run: IalsRunSettings,
    kernel: TrainingKernel,
    threads: usize,
    side: &ItemSide,
    warm_start_parts: &[Bytes],
) -> Result<(Vec<f32>, PartialSums), TrainError> {
    let IalsRunSettings { settings, popularity_exponent, precision } = run;
    let dim = usize::from(settings.dim);
    let mut rows = vec![0.0; side.items.len() * dim];
    if warm_start_parts.is_empty() {
        let tasks = side.items.chunks(ROWS_PER_TASK).zip(rows.chunks_mut(ROWS_PER_TASK * dim)).collect();
        parallel::map(threads, tasks, |(items, rows): (&[ItemKey], &mut [f32])| {
            for ((_, id), row) in items.iter().zip(rows.chunks_exact_mut(dim)) {
                init::fill_initial_row(settings.seed, id, settings.init_deviation, row);
            }
        });
    } else {
        let mut remaining = &mut rows[..];
        let mut tasks = Vec::with_capacity(warm_start_parts.len());
        for (part, (_, range)) in warm_start_parts.iter().zip(&side.virtual_workers) {
            let (part_rows, after) = remaining.split_at_mut(range.len() * dim);
            remaining = after;
            tasks.push((part, &side.items[range.clone()], part_rows));
        }
        let results = parallel::map(threads, tasks, |(part, items, rows): (&Bytes, &[ItemKey], &mut [f32])| {
            copy_warm_start_rows(part, items, dim, rows)
        });
        results.into_iter().collect::<Result<(), TrainError>>()?;
    }
    precision.round(threads, &mut rows);

    let sums = partial_sums(kernel, threads, dim, side, &rows, popularity_exponent, &[]);
    Ok((rows, sums))
}

/// Copies the rows of the sorted `items` from an earlier version's part. Items that the part lacks stay zero,
/// so they do not affect the first user half pass, and get their row from the first item half pass.
fn copy_warm_start_rows(part: &[u8], items: &[ItemKey], dim: usize, rows: &mut [f32]) -> Result<(), TrainError> {
    let part = VectorPart::decode(part)
        .map_err(|error| TrainError::Input(format!("the version for the warm start cannot be read: {error}")))?;
    if usize::from(part.dim) != dim {
        return Err(TrainError::Input(format!(
            "the version for the warm start has {} dimensions, not {dim}",
            part.dim
        )));
    }
    let earlier =
        part.items.iter().zip(part.vectors.chunks_exact(dim)).map(|(item, row)| ((item.slot, &*item.id), row));
    let mut earlier = earlier.peekable();
    for ((slot, id), row) in items.iter().zip(rows.chunks_exact_mut(dim)) {
        while earlier.next_if(|(key, _)| *key < (*slot, &**id)).is_some() {}
        if let Some((_, found)) = earlier.next_if(|(key, _)| *key == (*slot, &**id)) {
            row.copy_from_slice(found);
        }
    }
    Ok(())
}

#[async_trait]
impl WorkerTrainer for IalsWorker {
    async fn initialize_items(&self, items: Arc<ItemSide>) -> Result<PartialSums, TrainError> {
        let run = self.run;
        let kernel = self.session.kernel();
        let threads = self.session.threads();
        let warm_start_parts = match &self.earlier {
            Some(earlier) => earlier.fetch().await?,
            None => Vec::new(),
        };
        let (rows, sums) =
            self.session.compute(move || initial_rows(run, kernel, threads, &items, &warm_start_parts)).await??;

        let items = Some(SolvedRows { version: 0, values: Arc::new(rows) });
        *self.state.lock() = IalsWorkerState { items, ..IalsWorkerState::default() };
        Ok(sums)
    }

    async fn run_phase(&self, phase: &EncodedMessage) -> Result<TrainResponse, TrainError> {
        let IalsRequest::Step { side, step, gramian, fixed_side_weight } = phase.decode()?;
        match side {
            MatrixSide::Users => self.solve_users(step, wire::unpack_doubles(&gramian), fixed_side_weight).await,
            MatrixSide::Items => self.solve_items(step, wire::unpack_doubles(&gramian), fixed_side_weight).await,
        }
    }

    async fn serve_blob(&self, blob: &EncodedMessage) -> Result<BlobContent, TrainError> {
        match blob.decode()? {
            IalsBlob::Rows { side, version, reader, selection } => {
                self.serve_rows(side, version, reader, selection.as_deref())
            }
            IalsBlob::Table { version } => Ok(blob::rows_as_bytes(self.rows(MatrixSide::Items, version)?).into()),
        }
    }

    /// Serializes the rows of a virtual worker after `step` epochs.
    fn checkpoint(&self, side: MatrixSide, virtual_worker: u16, step: u32) -> Result<Bytes, TrainError> {
        let dim = self.dim();
        let rows = self.rows(side, step)?;
        let range = match side {
            MatrixSide::Users => self.session.users()?.row_range(virtual_worker),
            MatrixSide::Items => self.session.items()?.row_range(virtual_worker),
        };
        let range =
            range.ok_or_else(|| TrainError::Invalid(format!("virtual worker {virtual_worker} is not on this node")))?;
        Ok(wire::pack_floats(&rows[range.start * dim..range.end * dim]))
    }

    /// Restores the rows after `step` epochs, and returns the partial sums of the item Gramian.
    async fn restore(
        &self,
        step: u32,
        users: VirtualWorkerStates,
        items: VirtualWorkerStates,
        _: ItemNumbering,
    ) -> Result<PartialSums, TrainError> {
        let dim = self.dim();
        // A worker may have only users or only items.
        let user_side = if users.is_empty() { None } else { Some(self.session.users()?) };
        let item_side = if items.is_empty() { None } else { Some(self.session.items()?) };
        let kernel = self.session.kernel();
        let threads = self.session.threads();
        let popularity_exponent = self.run.popularity_exponent;
        let work = move || {
            let users = match user_side {
                Some(user_side) => concat_states(&users, user_side.virtual_workers(), dim)?,
                None => Vec::new(),
            };
            let Some(item_side) = item_side else { return Ok((users, Vec::new(), PartialSums::new())) };
            let items = concat_states(&items, item_side.virtual_workers(), dim)?;
            let sums = partial_sums(kernel, threads, dim, &*item_side, &items, popularity_exponent, &[]);
            Ok::<_, TrainError>((users, items, sums))
        };
        let (users, items, sums) = self.session.compute(work).await??;
        let solved = |values| Some(SolvedRows { version: step, values: Arc::new(values) });
        *self.state.lock() =
            IalsWorkerState { users: solved(users), items: solved(items), ..IalsWorkerState::default() };
        Ok(sums)
    }

    /// Pulls all item rows and ranks by inner product. The users are one version ahead of the items, because the driver
    /// solves them once more before the evaluation.
    async fn build_ranker(&self, numbering: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError> {
        let dim = self.dim();
        let version = u32::from(self.run.settings.epochs);
        let users = self.rows(MatrixSide::Users, version + 1)?;
        let items = self.session.fetch_all_item_rows(dim, IalsBlob::Table { version }, numbering).await?;
        Ok(Arc::new(VectorRanker { dim, users, items }))
    }

    async fn publish(&self, writer: PartWriter) -> Result<PublishedOutput, TrainError> {
        let rows = self.rows(MatrixSide::Items, self.run.settings.epochs.into())?;
        self.release_users();
        let output = means::publish(&self.session, writer, rows, self.run.settings.dim).await?;
        // A composite model keeps this session open through its evaluation, which reads the parts instead.
        self.state.lock().items = None;
        Ok(output)
    }
}

impl IalsWorker {
    pub(super) fn new(
        run: IalsRunSettings,
        session: Arc<TrainingSession>,
        earlier: Option<Arc<dyn EarlierParts>>,
    ) -> Self {
        Self { session, run, earlier, state: Mutex::default() }
    }

    /// Frees the user rows and the panel, which no phase reads once the items are published.
    fn release_users(&self) {
        let mut state = self.state.lock();
        state.users = None;
        state.panel_buffer = Vec::new();
    }

    pub(super) fn dim(&self) -> usize {
        usize::from(self.run.settings.dim)
    }

    /// Returns this worker's rows of `side`, or an error unless they are at `version`.
    pub(super) fn rows(&self, side: MatrixSide, version: u32) -> Result<Arc<Vec<f32>>, TrainError> {
        let state = self.state.lock();
        let rows = match side {
            MatrixSide::Users => &state.users,
            MatrixSide::Items => &state.items,
        };
        match rows {
            Some(rows) if rows.version == version => Ok(rows.values.clone()),
            Some(rows) => Err(TrainError::out_of_order(
                "read factor rows",
                &format!("they are at version {}, not {version}", rows.version),
            )),
            None => Err(TrainError::out_of_order("read factor rows", "they are not initialized yet")),
        }
    }

    /// Computes the user rows at version `step + 1` from the item rows at version `step`.
    async fn solve_users(
        &self,
        step: u32,
        gramian: Vec<f64>,
        fixed_side_weight: f64,
    ) -> Result<TrainResponse, TrainError> {
        let users = self.session.users()?;
        let sources = users
            .referenced_items_by_owner
            .iter()
            .map(|(node, items)| PanelSource {
                node: *node,
                row_indexes: PanelIndexes::Listed(items.clone()),
                selection: None,
            })
            .collect();
        let row_count = users.side.referenced_items.len();
        let panel = self.fetch_panel(MatrixSide::Items, step, sources, row_count, self.take_panel_buffer()).await?;

        // The extra half pass before the evaluation solves exactly, as fold-in does in serving.
        let start = match step {
            step if step == u32::from(self.run.settings.epochs) => SolverStart::Exact,
            0 if self.earlier.is_some() => SolverStart::RefineTwice,
            0 => SolverStart::From(Arc::new(vec![0.0; users.side.adjacency.row_count() * self.dim()])),
            step => SolverStart::From(self.take_rows(MatrixSide::Users, step)?),
        };
        let output = self.half_pass(users.clone(), panel, gramian, fixed_side_weight, MatrixSide::Users, start).await?;
        let (rows, sums) = self.sum_rows(users, MatrixSide::Users, output).await?;
        self.state.lock().users = Some(SolvedRows { version: step + 1, values: Arc::new(rows) });
        Ok(self.session.summed_response(sums))
    }

    /// Computes the item rows at version `step + 1` from the user rows at version `step + 1`.
    async fn solve_items(
        &self,
        step: u32,
        gramian: Vec<f64>,
        fixed_side_weight: f64,
    ) -> Result<TrainResponse, TrainError> {
        let items = self.session.items()?;
        let user_count: usize = items.panel_row_counts.values().sum();
        let row_bytes = self.run.precision.words(self.dim()) * size_of::<u32>();
        let max_users = self.session.max_block_bytes() as usize / row_bytes;
        let output = if user_count > max_users {
            self.solve_item_blocks(&items, step, &gramian, fixed_side_weight, max_users).await?
        } else {
            let sources = PanelSource::for_all_users(&items.panel_row_counts);
            let panel =
                self.fetch_panel(MatrixSide::Users, step + 1, sources, user_count, self.take_panel_buffer()).await?;
            let start = SolverStart::From(self.take_rows(MatrixSide::Items, step)?);
            self.half_pass(items.clone(), panel, gramian, fixed_side_weight, MatrixSide::Items, start).await?
        };
        let (rows, sums) = self.sum_rows(items, MatrixSide::Items, output).await?;
        self.state.lock().items = Some(SolvedRows { version: step + 1, values: Arc::new(rows) });
        Ok(self.session.summed_response(sums))
    }

    /// Solves the items in blocks of at most `max_users` users. The previous rows stay in the state, so that the driver
    /// can repeat the request if the pull for a later block fails.
    async fn solve_item_blocks(
        &self,
        items: &Arc<ItemSide>,
        step: u32,
        gramian: &[f64],
        fixed_side_weight: f64,
        max_users: usize,
    ) -> Result<HalfPassOutput, TrainError> {
        let dim = self.dim();
        let previous = self.rows(MatrixSide::Items, step)?;
        let mut output = HalfPassOutput { rows: Vec::with_capacity(previous.len()), objectives: Vec::new() };
        let mut first_row: usize = 0;
        while first_row < items.adjacency.row_count() {
            let side = items.clone();
            let block = self.session.compute(move || ItemBlock::new(&side.adjacency, first_row, max_users)).await?;
            let end_row = first_row + block.adjacency.row_count();
            let sources = PanelSource::for_some_users(&items.panel_row_counts, &block.columns);
            let buffer = self.take_panel_buffer();
            let panel = self.fetch_panel(MatrixSide::Users, step + 1, sources, block.columns.len(), buffer).await?;

            let start = SolverStart::From(Arc::new(previous[first_row * dim..end_row * dim].to_vec()));
            let solved = self
                .half_pass(Arc::new(block), panel, gramian.to_vec(), fixed_side_weight, MatrixSide::Items, start)
                .await?;
            output.rows.extend(solved.rows);
            output.objectives.extend(solved.objectives);
            first_row = end_row;
        }
        Ok(output)
    }

    /// Removes the rows from the state so that they can be updated in place. No peer reads them any more at this point.
    fn take_rows(&self, side: MatrixSide, version: u32) -> Result<Arc<Vec<f32>>, TrainError> {
        self.rows(side, version)?;
        let mut state = self.state.lock();
        let rows = match side {
            MatrixSide::Users => state.users.take(),
            MatrixSide::Items => state.items.take(),
        };
        rows.map(|rows| rows.values)
            .ok_or_else(|| TrainError::out_of_order("read factor rows", "they are not initialized yet"))
    }

    /// Takes the previous panel's memory. Reusing it avoids the page faults of a fresh allocation.
    fn take_panel_buffer(&self) -> Vec<u32> {
        std::mem::take(&mut self.state.lock().panel_buffer)
    }

    /// Completes the panel and solves the rows of `data`, which belong to `side`, on the compute thread.
    async fn half_pass<T: HalfPassInput + Send + Sync + 'static>(
        &self,
        data: Arc<T>,
        mut panel: RowPanel,
        gramian: Vec<f64>,
        fixed_side_weight: f64,
        side: MatrixSide,
        start: SolverStart,
    ) -> Result<HalfPassOutput, TrainError> {
        let kernel = self.session.kernel();
        let threads = self.session.threads();
        let stop = self.session.stop.clone();
        let IalsRunSettings { settings, precision, .. } = self.run;
        let popularity_exponent = self.popularity_exponent(side);
        let work = move || {
            let dim = usize::from(settings.dim);
            let adjacency = data.adjacency();
            panel.finish(precision, dim)?;
            let table = panel.table(precision, dim);
            let pass = HalfPass::new(&settings, kernel, threads, &gramian, table, fixed_side_weight, &stop)?
                .with_popularity_exponent(popularity_exponent);

            let (mut rows, refinements) = match start {
                SolverStart::From(rows) => (Arc::unwrap_or_clone(rows), 1),
                SolverStart::RefineTwice => (vec![0.0; adjacency.row_count() * dim], 2),
                SolverStart::Exact => (vec![0.0; adjacency.row_count() * dim], 0),
            };
            let mut objectives = Vec::new();
            if refinements == 0 {
                pass.solve(adjacency, &mut rows)?;
            } else {
                for _ in 0..refinements {
                    objectives = pass.refine(adjacency, &mut rows)?;
                }
                precision.round(threads, &mut rows);
            }

            Ok::<_, TrainError>((HalfPassOutput { rows, objectives }, panel.into_buffer()))
        };
        let (output, panel_buffer) = self.session.compute(work).await??;
        self.state.lock().panel_buffer = panel_buffer;
        Ok(output)
    }

    /// Returns this worker's new rows of `side` with the partial sums of their Gramian and loss.
    async fn sum_rows<T: PositivesByVirtualWorker + Send + Sync + 'static>(
        &self,
        data: Arc<T>,
        side: MatrixSide,
        output: HalfPassOutput,
    ) -> Result<(Vec<f32>, PartialSums), TrainError> {
        let kernel = self.session.kernel();
        let threads = self.session.threads();
        let dim = self.dim();
        let popularity_exponent = self.popularity_exponent(side);
        let HalfPassOutput { rows, objectives } = output;
        let work = move || {
            let sums = partial_sums(kernel, threads, dim, &*data, &rows, popularity_exponent, &objectives);
            (rows, sums)
        };
        self.session.compute(work).await
    }

    fn popularity_exponent(&self, side: MatrixSide) -> f32 {
        if side == MatrixSide::Items { self.run.popularity_exponent } else { 0.0 }
    }

    /// Serves [`IalsBlob::Rows`].
    pub(super) fn serve_rows(
        &self,
        side: MatrixSide,
        version: u32,
        reader: u64,
        selection: Option<&[u32]>,
    ) -> Result<BlobContent, TrainError> {
        let dim = self.dim();
        let rows = self.rows(side, version)?;
        let list = self.sent_rows(side, reader, selection)?;
        let precision = self.run.precision;
        let count = list.len();
        if precision == RowPrecision::F32 {
            return Ok(BlobContent::from_table(rows, dim, list));
        }
        let row_bytes = precision.words(dim) * size_of::<u32>();
        let push = move |index: usize, bytes: &mut Vec<u8>| {
            let start = bytes.len();
            bytes.resize(start + row_bytes, 0);
            precision.pack_row(panel::row(&rows, list[index], dim), &mut bytes[start..]);
        };
        Ok(BlobContent::from_rows(count, row_bytes, push))
    }
}

/// Returns the square root of each item's popularity weight, or nothing if all items have the same weight.
fn popularity_factors(adjacency: &AdjacencyMatrix, exponent: f32) -> Vec<f32> {
    if exponent == 0.0 {
        return Vec::new();
    }
    (0..adjacency.row_count())
        .map(|item| popularity_weight(adjacency.row(item).0.len() as f64, exponent / 2.0) as f32)
        .collect()
}

/// Returns this worker's share of the reduction tree. Each virtual worker contributes the packed, popularity-weighted
/// Gramian of its rows, followed by their objective and their penalty. These two are 0 if `objectives` is empty.
fn partial_sums(
    kernel: TrainingKernel,
    threads: usize,
    dim: usize,
    input: &impl PositivesByVirtualWorker,
    rows: &[f32],
    popularity_exponent: f32,
    objectives: &[RowObjective],
) -> PartialSums {
    let factors = popularity_factors(input.adjacency(), popularity_exponent);
    let ranges: Vec<_> = input.virtual_workers().iter().map(|(_, range)| range.clone()).collect();
    let gramians = gramian::compute_for_ranges(kernel, threads, dim, (rows, &factors), &ranges);

    let mut leaves = Vec::with_capacity(ranges.len());
    for ((virtual_worker, range), mut value) in input.virtual_workers().iter().zip(gramians) {
        let mut objective = 0.0;
        let mut penalty = 0.0;
        for row in objectives.get(range.clone()).unwrap_or(&[]) {
            objective += row.total;
            penalty += row.penalty;
        }
        value.extend([objective, penalty]);
        leaves.push(reduction_tree::ReductionNode { level: 0, index: *virtual_worker, value });
    }
    reduction_tree::merge_siblings(leaves)
}
