//! iALS on a host: first rows, half passes, and the rows that peers read.

use super::{
    IalsRunSettings,
    panel::{self, PanelIndexes, PanelSource, RowPanel},
    precision::RowPrecision,
};
use crate::part::VectorPart;
use crate::vectors::{
    means,
    ranker::{UserRows, VectorRanker},
};
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::{
    AdjacencyMatrix, TrainingKernel, gramian,
    half_pass::{HalfPass, RowObjective},
    init, parallel, reduction_tree,
    settings::popularity_weight,
};
use docent_train::algorithm::{EvaluationRanker, WorkerTrainer};
use docent_train::blob;
use docent_train::blob::BlobContent;
use docent_train::message::{AlgorithmMessage, EncodedMessage, MatrixSide, PartialSums};
use docent_train::shuffle::ItemSide;
use docent_train::user_side::ItemKey;
use docent_train::worker::{
    ItemNumbering, PartWriter, PublishedOutput, TrainingSession, VirtualWorkerStates, WorkerUsers, concat_states,
};
use docent_train::{TrainError, TrainResponse, wire};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// Rows that a thread fills at a time: enough that taking them is cheap.
const ROWS_PER_TASK: usize = 256;

/// A phase of iALS.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum IalsRequest {
    /// Solves all of a side's rows on this host. Answer: `Summed`.
    Step {
        side: MatrixSide,
        /// Counted from 0.
        step: u32,
        /// The other side's packed Gramian, little-endian f64.
        #[serde(with = "docent_train::packed")]
        gramian: Bytes,
        /// The total weight of the other side's rows across the cluster; their count if each weighs 1.
        others: f64,
    },
}

impl AlgorithmMessage for IalsRequest {
    const KIND: &'static str = "iALS phase";
}

/// Rows that hosts read of one another.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum IalsBlob {
    /// Rows of `side` at `version` that `reader` needs, in the order that both sides derive from the link phase.
    Rows {
        side: MatrixSide,
        /// Half passes of that side done so far.
        version: u32,
        /// The host that asks.
        reader: u64,
    },
    /// From an owner: all its item rows, in order.
    Table {
        /// As in `Rows`.
        version: u32,
    },
}

impl AlgorithmMessage for IalsBlob {
    const KIND: &'static str = "iALS blob";
}

/// A host's side of a run.
pub(super) struct IalsWorker {
    pub(super) session: Arc<TrainingSession>,
    pub(super) run: IalsRunSettings,
    state: Mutex<IalsWorkerState>,
}

/// Both sides' rows on this host, as far as they are solved.
#[derive(Default)]
struct IalsWorkerState {
    users: Option<SolvedRows>,
    items: Option<SolvedRows>,
    /// Memory that the next panel may use.
    panel_buffer: Vec<u32>,
}

/// A side's rows on this host after `version` half passes of that side.
struct SolvedRows {
    version: u32,
    values: Arc<Vec<f32>>,
}

/// The starting point of a half pass.
enum SolverStart {
    /// Each row's value after the pass before: it is moved towards its optimum.
    From(Arc<Vec<f32>>),
    /// Zero, and moved twice: items that are trained already would lose by users that are half-way.
    RefineTwice,
    /// Nothing: each row is solved exactly.
    Exact,
}

/// The input of a half pass: one side's positives and each virtual worker's range of rows.
trait HalfPassInput {
    fn adjacency(&self) -> &AdjacencyMatrix;
    fn virtual_workers(&self) -> &[(u16, Range<usize>)];
}

impl HalfPassInput for WorkerUsers {
    fn adjacency(&self) -> &AdjacencyMatrix {
        &self.side.adjacency
    }
    fn virtual_workers(&self) -> &[(u16, Range<usize>)] {
        &self.side.virtual_workers
    }
}

impl HalfPassInput for ItemSide {
    fn adjacency(&self) -> &AdjacencyMatrix {
        &self.adjacency
    }
    fn virtual_workers(&self) -> &[(u16, Range<usize>)] {
        &self.virtual_workers
    }
}

/// Rows of items before the first pass, and their sums: those of an earlier version's parts, if there are any, else drawn ones.
fn initial_rows(
    IalsRunSettings { settings, popularity_exponent: popularity, precision }: IalsRunSettings,
    (kernel, threads): (TrainingKernel, usize),
    side: &ItemSide,
    base: &[Vec<u8>],
) -> Result<(IalsWorkerState, PartialSums), TrainError> {
    let dim = usize::from(settings.dim);
    let mut rows = vec![0.0; side.items.len() * dim];
    if base.is_empty() {
        let tasks = side.items.chunks(ROWS_PER_TASK).zip(rows.chunks_mut(ROWS_PER_TASK * dim)).collect();
        parallel::map(threads, tasks, |(items, rows): (&[ItemKey], &mut [f32])| {
            for ((_, id), row) in items.iter().zip(rows.chunks_exact_mut(dim)) {
                init::fill_initial_row(settings.seed, id, settings.init_deviation, row);
            }
        });
    } else {
        let mut rest = &mut rows[..];
        let tasks = base.iter().zip(&side.virtual_workers).map(|(part, (_, range))| {
            let (own, after) = std::mem::take(&mut rest).split_at_mut(range.len() * dim);
            rest = after;
            (part, &side.items[range.clone()], own)
        });
        let taken =
            parallel::map(threads, tasks.collect(), |(part, items, rows): (&Vec<u8>, &[ItemKey], &mut [f32])| {
                copy_warm_start_rows(part, items, dim, rows)
            });
        taken.into_iter().collect::<Result<(), TrainError>>()?;
    }
    precision.round(threads, &mut rows);
    let losses = vec![[0.0; 2]; side.virtual_workers.len()];
    let sums = partial_sums(
        (kernel, threads),
        dim,
        (&rows, &popularity_factors(&side.adjacency, popularity)),
        &side.virtual_workers,
        &losses,
    );
    Ok((
        IalsWorkerState {
            items: Some(SolvedRows { version: 0, values: Arc::new(rows) }),
            ..IalsWorkerState::default()
        },
        sums,
    ))
}

/// Copies the rows of an earlier version's part. `items` (sorted, as the part's are) that are not in it stay zero: users are solved as if they
/// had not met them, and their own first half pass gives them a row.
fn copy_warm_start_rows(part: &[u8], items: &[ItemKey], dim: usize, rows: &mut [f32]) -> Result<(), TrainError> {
    let part = VectorPart::decode(part)
        .map_err(|error| TrainError::Input(format!("an earlier version cannot be read: {error}")))?;
    if usize::from(part.dim) != dim {
        return Err(TrainError::Input(format!("the earlier version has {} dimensions, not {dim}", part.dim)));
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
        let (run, base) = (self.run, self.session.fetch_warm_start_parts().await?);
        let machine = (self.session.kernel(), self.session.threads());
        let (rows, sums) = self.session.compute(move || initial_rows(run, machine, &items, &base)).await??;
        *self.state.lock() = rows;
        Ok(sums)
    }

    async fn run_phase(&self, phase: &EncodedMessage) -> Result<TrainResponse, TrainError> {
        let IalsRequest::Step { side, step, gramian, others } = phase.decode()?;
        match side {
            MatrixSide::Users => self.solve_users(step, wire::unpack_doubles(&gramian), others).await,
            MatrixSide::Items => self.solve_items(step, wire::unpack_doubles(&gramian), others).await,
        }
    }

    async fn serve_blob(&self, blob: &EncodedMessage) -> Result<BlobContent, TrainError> {
        match blob.decode()? {
            IalsBlob::Rows { side, version, reader } => self.serve_rows(side, version, reader),
            IalsBlob::Table { version } => Ok(blob::rows_as_bytes(self.rows(MatrixSide::Items, version)?).into()),
        }
    }

    /// The rows of a virtual worker after `step` passes.
    fn checkpoint(&self, side: MatrixSide, vworker: u16, step: u32) -> Result<Bytes, TrainError> {
        let (dim, rows) = (self.dim(), self.rows(side, step)?);
        let find = |vworkers: &[(u16, Range<usize>)]| vworkers.iter().find(|(own, _)| *own == vworker).cloned();
        let range = match side {
            MatrixSide::Users => find(self.session.users()?.virtual_workers()),
            MatrixSide::Items => find(self.session.items()?.virtual_workers()),
        };
        let (_, range) = range.ok_or_else(|| TrainError::Invalid(format!("virtual worker {vworker} is not here")))?;
        Ok(wire::pack_floats(&rows[range.start * dim..range.end * dim]))
    }

    /// Takes up rows after `step` passes; gives the sums of the items'.
    async fn restore(
        &self,
        step: u32,
        users: VirtualWorkerStates,
        items: VirtualWorkerStates,
        _: ItemNumbering,
    ) -> Result<PartialSums, TrainError> {
        let (dim, user_side, side) = (self.dim(), self.session.users()?, self.session.items()?);
        let (kernel, threads, popularity) =
            (self.session.kernel(), self.session.threads(), self.run.popularity_exponent);
        let work = move || {
            let users = concat_states(&users, user_side.virtual_workers(), dim)?;
            let items = concat_states(&items, side.virtual_workers(), dim)?;
            let losses = vec![[0.0; 2]; side.virtual_workers.len()];
            let factors = popularity_factors(&side.adjacency, popularity);
            let sums = partial_sums((kernel, threads), dim, (&items, &factors), &side.virtual_workers, &losses);
            Ok::<_, TrainError>((users, items, sums))
        };
        let (users, items, sums) = self.session.compute(work).await??;
        let solved = |values| Some(SolvedRows { version: step, values: Arc::new(values) });
        *self.state.lock() =
            IalsWorkerState { users: solved(users), items: solved(items), ..IalsWorkerState::default() };
        Ok(sums)
    }

    /// Ranks by the rows of the trained model; users were solved once more after the items' last half pass.
    async fn build_ranker(&self, order: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError> {
        let (dim, version) = (self.dim(), u32::from(self.run.settings.epochs));
        let users = UserRows::All(self.rows(MatrixSide::Users, version + 1)?);
        let items = self.session.fetch_all_item_rows(dim, IalsBlob::Table { version }, order).await?;
        Ok(Arc::new(VectorRanker { dim, users, items }))
    }

    async fn publish(&self, writer: PartWriter) -> Result<PublishedOutput, TrainError> {
        let rows = self.rows(MatrixSide::Items, self.run.settings.epochs.into())?;
        means::publish(&self.session, writer, rows, self.run.settings.dim).await
    }
}

impl IalsWorker {
    pub(super) fn new(run: IalsRunSettings, session: Arc<TrainingSession>) -> Self {
        Self { session, run, state: Mutex::default() }
    }

    pub(super) fn dim(&self) -> usize {
        usize::from(self.run.settings.dim)
    }

    /// The rows of a side when they are at `version`.
    pub(super) fn rows(&self, side: MatrixSide, version: u32) -> Result<Arc<Vec<f32>>, TrainError> {
        let state = self.state.lock();
        let rows = match side {
            MatrixSide::Users => &state.users,
            MatrixSide::Items => &state.items,
        };
        match rows {
            Some(rows) if rows.version == version => Ok(rows.values.clone()),
            Some(rows) => {
                Err(TrainError::out_of_order("for rows", &format!("they are at {}, not {version}", rows.version)))
            }
            None => Err(TrainError::out_of_order("for rows", "there are none yet")),
        }
    }

    /// Item rows at version `step` -> user rows at `step + 1`.
    async fn solve_users(&self, step: u32, gramian: Vec<f64>, others: f64) -> Result<TrainResponse, TrainError> {
        let users = self.session.users()?;
        let share = |(node, places): (&u64, &Arc<Vec<u32>>)| PanelSource {
            node: *node,
            row_indexes: PanelIndexes::Listed(places.clone()),
        };
        let shares = users.referenced_items_by_owner.iter().map(share).collect();
        let panel = self
            .fetch_panel(MatrixSide::Items, step, shares, users.side.referenced_items.len(), self.take_panel_buffer())
            .await?;
        // The first pass starts from zero, and what is measured with is what a reader solves from the items alone.
        let start = match step {
            step if step == u32::from(self.run.settings.epochs) => SolverStart::Exact,
            0 if self.session.request.warm_start_parts.is_some() => SolverStart::RefineTwice,
            0 => SolverStart::From(Arc::new(vec![0.0; users.side.adjacency.row_count() * self.dim()])),
            step => SolverStart::From(self.take_rows(MatrixSide::Users, step)?),
        };
        let (rows, sums) = self.half_pass(users, panel, (gramian, others), MatrixSide::Users, start).await?;
        self.state.lock().users = Some(SolvedRows { version: step + 1, values: Arc::new(rows) });
        Ok(self.session.summed_response(sums))
    }

    /// User rows at version `step + 1` -> item rows at `step + 1`.
    async fn solve_items(&self, step: u32, gramian: Vec<f64>, others: f64) -> Result<TrainResponse, TrainError> {
        let items = self.session.items()?;
        let mut count = 0;
        let share = |(node, rows): (&u64, &usize)| {
            count += rows;
            PanelSource { node: *node, row_indexes: PanelIndexes::Contiguous(count - rows, *rows) }
        };
        let shares = items.panel_row_counts.iter().map(share).collect();
        let panel = self.fetch_panel(MatrixSide::Users, step + 1, shares, count, self.take_panel_buffer()).await?;
        let start = SolverStart::From(self.take_rows(MatrixSide::Items, step)?);
        let (rows, sums) = self.half_pass(items, panel, (gramian, others), MatrixSide::Items, start).await?;
        self.state.lock().items = Some(SolvedRows { version: step + 1, values: Arc::new(rows) });
        Ok(self.session.summed_response(sums))
    }

    /// Rows that nobody reads any more: they become those of the next version where they are.
    fn take_rows(&self, side: MatrixSide, version: u32) -> Result<Arc<Vec<f32>>, TrainError> {
        self.rows(side, version)?;
        let mut state = self.state.lock();
        let rows = match side {
            MatrixSide::Users => state.users.take(),
            MatrixSide::Items => state.items.take(),
        };
        rows.map(|rows| rows.values).ok_or_else(|| TrainError::out_of_order("for rows", "there are none yet"))
    }

    /// The memory of the last panel: a new one would be cleared page by page.
    fn take_panel_buffer(&self) -> Vec<u32> {
        std::mem::take(&mut self.state.lock().panel_buffer)
    }

    /// Puts the other side's rows together, solves a side's rows and sums up their Gramian and losses: on the compute thread, because tens of
    /// megabytes are too much for one that queries wait for.
    async fn half_pass<T: HalfPassInput + Send + Sync + 'static>(
        &self,
        data: Arc<T>,
        mut panel: RowPanel,
        (gramian, others): (Vec<f64>, f64),
        side: MatrixSide,
        start: SolverStart,
    ) -> Result<(Vec<f32>, PartialSums), TrainError> {
        let (kernel, threads) = (self.session.kernel(), self.session.threads());
        let (settings, stop) = (self.run.settings, self.session.stop.clone());
        let (precision, popularity) =
            (self.run.precision, if side == MatrixSide::Items { self.run.popularity_exponent } else { 0.0 });
        let work = move || {
            let dim = usize::from(settings.dim);
            let (adjacency, vworkers) = (data.adjacency(), data.virtual_workers());
            panel.finish(precision, dim)?;
            let table = panel.table(precision, dim);
            let pass = HalfPass::new(&settings, kernel, threads, &gramian, table, others, &stop)?;
            let pass = pass.with_popularity_exponent(popularity);
            let zeros = || vec![0.0; adjacency.row_count() * dim];
            let (mut rows, times) = match start {
                SolverStart::From(rows) => (Arc::unwrap_or_clone(rows), 1),
                SolverStart::RefineTwice => (zeros(), 2),
                SolverStart::Exact => (zeros(), 0),
            };
            let mut objectives = Vec::new();
            for _ in 0..times {
                objectives = pass.refine(adjacency, &mut rows)?;
            }
            if times == 0 {
                pass.solve(adjacency, &mut rows)?;
            } else {
                precision.round(threads, &mut rows);
            }
            let losses: Vec<_> = vworkers.iter().map(|(_, range)| losses(&objectives, range)).collect();
            let factors = popularity_factors(adjacency, popularity);
            let sums = partial_sums((kernel, threads), dim, (&rows, &factors), vworkers, &losses);
            Ok::<_, TrainError>((rows, sums, panel.into_buffer()))
        };
        let (rows, sums, room) = self.session.compute(work).await??;
        self.state.lock().panel_buffer = room;
        Ok((rows, sums))
    }

    /// Serves [`IalsBlob::Rows`].
    pub(super) fn serve_rows(&self, side: MatrixSide, version: u32, reader: u64) -> Result<BlobContent, TrainError> {
        let (dim, rows, list) = (self.dim(), self.rows(side, version)?, self.sent_rows(side, reader)?);
        let (precision, count) = (self.run.precision, list.len());
        if precision == RowPrecision::F32 {
            return Ok(BlobContent::from_table(rows, dim, list));
        }
        let row_bytes = precision.words(dim) * size_of::<u32>();
        let push = move |n: usize, bytes: &mut Vec<u8>| {
            let start = bytes.len();
            bytes.resize(start + row_bytes, 0);
            precision.pack_row(panel::row(&rows, list[n], dim), &mut bytes[start..]);
        };
        Ok(BlobContent::from_rows(count, row_bytes, push))
    }
}

/// The roots of what items weigh by their numbers of positives; none where all weigh the same.
fn popularity_factors(adjacency: &AdjacencyMatrix, popularity: f32) -> Vec<f32> {
    let items = if popularity == 0.0 { 0..0 } else { 0..adjacency.row_count() };
    items.map(|item| popularity_weight(adjacency.row(item).0.len() as f64, popularity / 2.0) as f32).collect()
}

/// The rows' contribution to the objective, and the regularisation part of it.
fn losses(objectives: &[RowObjective], rows: &Range<usize>) -> [f64; 2] {
    let rows = objectives.get(rows.clone()).unwrap_or(&[]);
    rows.iter().fold([0.0; 2], |[whole, penalty], row| [whole + row.total, penalty + row.penalty])
}

/// Per virtual worker the packed Gramian of its rows (each times its factor) and its losses, added up as far as this host has the tree.
fn partial_sums(
    (kernel, threads): (TrainingKernel, usize),
    dim: usize,
    rows: (&[f32], &[f32]),
    vworkers: &[(u16, Range<usize>)],
    losses: &[[f64; 2]],
) -> PartialSums {
    let ranges: Vec<_> = vworkers.iter().map(|(_, range)| range.clone()).collect();
    let gramians = gramian::compute_for_ranges(kernel, threads, dim, rows, &ranges);
    let mut leaves = Vec::with_capacity(ranges.len());
    for (((index, _), mut value), loss) in vworkers.iter().zip(gramians).zip(losses) {
        value.extend(loss);
        leaves.push(reduction_tree::ReductionNode { level: 0, index: *index, value });
    }
    reduction_tree::merge_siblings(leaves)
}
