//! iALS on a host: first rows, half passes, and the rows that peers read.

use super::{
    Run,
    panel::{self, Panel, Places, Share},
    precision::Precision,
};
use crate::part::Items;
use crate::vectors::{
    means,
    rank::{ByRows, UserRows},
};
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::{
    Adjacency, Kernel, gramian, init, parallel,
    rows::{HalfPass, Objective},
    settings::popularity_weight,
    tree,
};
use docent_train::blob;
use docent_train::blob::Content;
use docent_train::family::{Host, Ranking};
use docent_train::link::ItemSide;
use docent_train::load::ItemKey;
use docent_train::message::{Message, Opaque, Side, Sums};
use docent_train::worker::{Order, Published, Session, States, Users, Writer, joined};
use docent_train::{Error, TrainResponse, wire};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// Rows that a thread fills at a time: enough that taking them is cheap.
const ROWS_OF_TASK: usize = 256;

/// A phase of iALS.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Request {
    /// Solves all of a side's rows on this host. Answer: `Stepped`.
    Step {
        side: Side,
        /// Counted from 0.
        step: u32,
        /// The other side's packed Gramian, little-endian f64.
        #[serde(with = "docent_train::packed")]
        gramian: Bytes,
        /// The total weight of the other side's rows across the cluster; their count if each weighs 1.
        others: f64,
    },
}

impl Message for Request {
    const KIND: &'static str = "iALS phase";
}

/// Rows that hosts read of one another.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Blob {
    /// Rows of `side` at `version` that `reader` needs, in the order that both sides derive from the link phase.
    Rows {
        side: Side,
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

impl Message for Blob {
    const KIND: &'static str = "iALS blob";
}

/// A host's side of a run.
pub(super) struct Solver {
    pub(super) session: Arc<Session>,
    pub(super) run: Run,
    state: Mutex<Rows>,
}

/// Both sides' rows on this host, as far as they are solved.
#[derive(Default)]
struct Rows {
    users: Option<Solved>,
    items: Option<Solved>,
    /// Memory that the next panel may use.
    room: Vec<u32>,
}

/// A side's rows on this host after `version` half passes of that side.
struct Solved {
    version: u32,
    values: Arc<Vec<f32>>,
}

/// The starting point of a half pass.
enum Start {
    /// Each row's value after the pass before: it is moved towards its optimum.
    From(Arc<Vec<f32>>),
    /// Zero, and moved twice: items that are trained already would lose by users that are half-way.
    Twice,
    /// Nothing: each row is solved exactly.
    Nowhere,
}

/// The input of a half pass: one side's positives and each virtual worker's range of rows.
trait Half {
    fn adjacency(&self) -> &Adjacency;
    fn vworkers(&self) -> &[(u16, Range<usize>)];
}

impl Half for Users {
    fn adjacency(&self) -> &Adjacency {
        &self.side.adjacency
    }
    fn vworkers(&self) -> &[(u16, Range<usize>)] {
        &self.side.vworkers
    }
}

impl Half for ItemSide {
    fn adjacency(&self) -> &Adjacency {
        &self.adjacency
    }
    fn vworkers(&self) -> &[(u16, Range<usize>)] {
        &self.vworkers
    }
}

/// Rows of items before the first pass, and their sums: those of an earlier version's parts, if there are any, else drawn ones.
fn first_rows(
    Run { settings, popularity, precision }: Run,
    (kernel, threads): (Kernel, usize),
    side: &ItemSide,
    base: &[Vec<u8>],
) -> Result<(Rows, Sums), Error> {
    let dim = usize::from(settings.dim);
    let mut rows = vec![0.0; side.items.len() * dim];
    if base.is_empty() {
        let tasks = side.items.chunks(ROWS_OF_TASK).zip(rows.chunks_mut(ROWS_OF_TASK * dim)).collect();
        parallel::map(threads, tasks, |(items, rows): (&[ItemKey], &mut [f32])| {
            for ((_, id), row) in items.iter().zip(rows.chunks_exact_mut(dim)) {
                init::fill(settings.seed, id, settings.init_deviation, row);
            }
        });
    } else {
        let mut rest = &mut rows[..];
        let tasks = base.iter().zip(&side.vworkers).map(|(part, (_, range))| {
            let (own, after) = std::mem::take(&mut rest).split_at_mut(range.len() * dim);
            rest = after;
            (part, &side.items[range.clone()], own)
        });
        let taken =
            parallel::map(threads, tasks.collect(), |(part, items, rows): (&Vec<u8>, &[ItemKey], &mut [f32])| {
                take_over(part, items, dim, rows)
            });
        taken.into_iter().collect::<Result<(), Error>>()?;
    }
    precision.round(threads, &mut rows);
    let losses = vec![[0.0; 2]; side.vworkers.len()];
    let sums =
        partial_sums((kernel, threads), dim, (&rows, &factors(&side.adjacency, popularity)), &side.vworkers, &losses);
    Ok((Rows { items: Some(Solved { version: 0, values: Arc::new(rows) }), ..Rows::default() }, sums))
}

/// Copies the rows of an earlier version's part. `items` (sorted, as the part's are) that are not in it stay zero: users are solved as if they
/// had not met them, and their own first half pass gives them a row.
fn take_over(part: &[u8], items: &[ItemKey], dim: usize, rows: &mut [f32]) -> Result<(), Error> {
    let part =
        Items::decode(part).map_err(|error| Error::Input(format!("an earlier version cannot be read: {error}")))?;
    if usize::from(part.dim) != dim {
        return Err(Error::Input(format!("the earlier version has {} dimensions, not {dim}", part.dim)));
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
impl Host for Solver {
    async fn link(&self, items: Arc<ItemSide>) -> Result<Sums, Error> {
        let (run, base) = (self.run, self.session.base().await?);
        let machine = (self.session.kernel(), self.session.threads());
        let (rows, sums) = self.session.compute(move || first_rows(run, machine, &items, &base)).await??;
        *self.state.lock() = rows;
        Ok(sums)
    }

    async fn phase(&self, phase: &Opaque) -> Result<TrainResponse, Error> {
        let Request::Step { side, step, gramian, others } = phase.read()?;
        match side {
            Side::Users => self.solve_users(step, wire::doubles(&gramian), others).await,
            Side::Items => self.solve_items(step, wire::doubles(&gramian), others).await,
        }
    }

    async fn serve(&self, blob: &Opaque) -> Result<Content, Error> {
        match blob.read()? {
            Blob::Rows { side, version, reader } => self.serve_rows(side, version, reader),
            Blob::Table { version } => Ok(blob::shared(self.rows(Side::Items, version)?).into()),
        }
    }

    /// The rows of a virtual worker after `step` passes.
    fn checkpoint(&self, side: Side, vworker: u16, step: u32) -> Result<Bytes, Error> {
        let (dim, rows) = (self.dim(), self.rows(side, step)?);
        let find = |vworkers: &[(u16, Range<usize>)]| vworkers.iter().find(|(own, _)| *own == vworker).cloned();
        let range = match side {
            Side::Users => find(self.session.users()?.vworkers()),
            Side::Items => find(self.session.items()?.vworkers()),
        };
        let (_, range) = range.ok_or_else(|| Error::Invalid(format!("virtual worker {vworker} is not here")))?;
        Ok(wire::pack_floats(&rows[range.start * dim..range.end * dim]))
    }

    /// Takes up rows after `step` passes; gives the sums of the items'.
    async fn restore(&self, step: u32, users: States, items: States, _: Order) -> Result<Sums, Error> {
        let (dim, user_side, side) = (self.dim(), self.session.users()?, self.session.items()?);
        let (kernel, threads, popularity) = (self.session.kernel(), self.session.threads(), self.run.popularity);
        let work = move || {
            let users = joined(&users, user_side.vworkers(), dim)?;
            let items = joined(&items, side.vworkers(), dim)?;
            let losses = vec![[0.0; 2]; side.vworkers.len()];
            let factors = factors(&side.adjacency, popularity);
            let sums = partial_sums((kernel, threads), dim, (&items, &factors), &side.vworkers, &losses);
            Ok::<_, Error>((users, items, sums))
        };
        let (users, items, sums) = self.session.compute(work).await??;
        let solved = |values| Some(Solved { version: step, values: Arc::new(values) });
        *self.state.lock() = Rows { users: solved(users), items: solved(items), ..Rows::default() };
        Ok(sums)
    }

    /// Ranks by the rows of the trained model; users were solved once more after the items' last half pass.
    async fn ranking(&self, order: &Order) -> Result<Arc<dyn Ranking>, Error> {
        let (dim, version) = (self.dim(), u32::from(self.run.settings.epochs));
        let users = UserRows::All(self.rows(Side::Users, version + 1)?);
        let items = self.session.all_rows(dim, Blob::Table { version }, order).await?;
        Ok(Arc::new(ByRows { dim, users, items }))
    }

    async fn publish(&self, writer: Writer) -> Result<Published, Error> {
        let rows = self.rows(Side::Items, self.run.settings.epochs.into())?;
        means::publish(&self.session, writer, rows, self.run.settings.dim).await
    }
}

impl Solver {
    pub(super) fn new(run: Run, session: Arc<Session>) -> Self {
        Self { session, run, state: Mutex::default() }
    }

    pub(super) fn dim(&self) -> usize {
        usize::from(self.run.settings.dim)
    }

    /// The rows of a side when they are at `version`.
    pub(super) fn rows(&self, side: Side, version: u32) -> Result<Arc<Vec<f32>>, Error> {
        let state = self.state.lock();
        let rows = match side {
            Side::Users => &state.users,
            Side::Items => &state.items,
        };
        match rows {
            Some(rows) if rows.version == version => Ok(rows.values.clone()),
            Some(rows) => Err(Error::out_of_turn("for rows", &format!("they are at {}, not {version}", rows.version))),
            None => Err(Error::out_of_turn("for rows", "there are none yet")),
        }
    }

    /// Item rows at version `step` -> user rows at `step + 1`.
    async fn solve_users(&self, step: u32, gramian: Vec<f64>, others: f64) -> Result<TrainResponse, Error> {
        let users = self.session.users()?;
        let share =
            |(node, places): (&u64, &Arc<Vec<u32>>)| Share { node: *node, places: Places::Listed(places.clone()) };
        let shares = users.touched.iter().map(share).collect();
        let panel = self.panel(Side::Items, step, shares, users.side.touched.len(), self.room()).await?;
        // The first pass starts from zero, and what is measured with is what a reader solves from the items alone.
        let start = match step {
            step if step == u32::from(self.run.settings.epochs) => Start::Nowhere,
            0 if self.session.open.base.is_some() => Start::Twice,
            0 => Start::From(Arc::new(vec![0.0; users.side.adjacency.rows() * self.dim()])),
            step => Start::From(self.taken_rows(Side::Users, step)?),
        };
        let (rows, sums) = self.half_pass(users, panel, (gramian, others), Side::Users, start).await?;
        self.state.lock().users = Some(Solved { version: step + 1, values: Arc::new(rows) });
        Ok(self.session.stepped(sums))
    }

    /// User rows at version `step + 1` -> item rows at `step + 1`.
    async fn solve_items(&self, step: u32, gramian: Vec<f64>, others: f64) -> Result<TrainResponse, Error> {
        let items = self.session.items()?;
        let mut count = 0;
        let share = |(node, rows): (&u64, &usize)| {
            count += rows;
            Share { node: *node, places: Places::From(count - rows, *rows) }
        };
        let shares = items.panel.iter().map(share).collect();
        let panel = self.panel(Side::Users, step + 1, shares, count, self.room()).await?;
        let start = Start::From(self.taken_rows(Side::Items, step)?);
        let (rows, sums) = self.half_pass(items, panel, (gramian, others), Side::Items, start).await?;
        self.state.lock().items = Some(Solved { version: step + 1, values: Arc::new(rows) });
        Ok(self.session.stepped(sums))
    }

    /// Rows that nobody reads any more: they become those of the next version where they are.
    fn taken_rows(&self, side: Side, version: u32) -> Result<Arc<Vec<f32>>, Error> {
        self.rows(side, version)?;
        let mut state = self.state.lock();
        let rows = match side {
            Side::Users => state.users.take(),
            Side::Items => state.items.take(),
        };
        rows.map(|rows| rows.values).ok_or_else(|| Error::out_of_turn("for rows", "there are none yet"))
    }

    /// The memory of the last panel: a new one would be cleared page by page.
    fn room(&self) -> Vec<u32> {
        std::mem::take(&mut self.state.lock().room)
    }

    /// Puts the other side's rows together, solves a side's rows and sums up their Gramian and losses: on the compute thread, because tens of
    /// megabytes are too much for one that queries wait for.
    async fn half_pass<T: Half + Send + Sync + 'static>(
        &self,
        data: Arc<T>,
        mut panel: Panel,
        (gramian, others): (Vec<f64>, f64),
        side: Side,
        start: Start,
    ) -> Result<(Vec<f32>, Sums), Error> {
        let (kernel, threads) = (self.session.kernel(), self.session.threads());
        let (settings, stop) = (self.run.settings, self.session.stop.clone());
        let (precision, popularity) = (self.run.precision, if side == Side::Items { self.run.popularity } else { 0.0 });
        let work = move || {
            let dim = usize::from(settings.dim);
            let (adjacency, vworkers) = (data.adjacency(), data.vworkers());
            panel.finish(precision, dim)?;
            let table = panel.table(precision, dim);
            let pass = HalfPass::new(&settings, kernel, threads, &gramian, table, others, &stop)?;
            let pass = pass.weighing_items(popularity);
            let zeros = || vec![0.0; adjacency.rows() * dim];
            let (mut rows, times) = match start {
                Start::From(rows) => (Arc::unwrap_or_clone(rows), 1),
                Start::Twice => (zeros(), 2),
                Start::Nowhere => (zeros(), 0),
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
            let factors = factors(adjacency, popularity);
            let sums = partial_sums((kernel, threads), dim, (&rows, &factors), vworkers, &losses);
            Ok::<_, Error>((rows, sums, panel.into_room()))
        };
        let (rows, sums, room) = self.session.compute(work).await??;
        self.state.lock().room = room;
        Ok((rows, sums))
    }

    /// Serves [`Blob::Rows`].
    pub(super) fn serve_rows(&self, side: Side, version: u32, reader: u64) -> Result<Content, Error> {
        let (dim, rows, list) = (self.dim(), self.rows(side, version)?, self.sent_rows(side, reader)?);
        let (precision, count) = (self.run.precision, list.len());
        if precision == Precision::F32 {
            return Ok(Content::of_table(rows, dim, list));
        }
        let row_bytes = precision.words(dim) * size_of::<u32>();
        let push = move |n: usize, bytes: &mut Vec<u8>| {
            let start = bytes.len();
            bytes.resize(start + row_bytes, 0);
            precision.put(panel::row(&rows, list[n], dim), &mut bytes[start..]);
        };
        Ok(Content::of_rows(count, row_bytes, push))
    }
}

/// The roots of what items weigh by their numbers of positives; none where all weigh the same.
fn factors(adjacency: &Adjacency, popularity: f32) -> Vec<f32> {
    let items = if popularity == 0.0 { 0..0 } else { 0..adjacency.rows() };
    items.map(|item| popularity_weight(adjacency.row(item).0.len() as f64, popularity / 2.0) as f32).collect()
}

/// The rows' contribution to the objective, and the regularisation part of it.
fn losses(objectives: &[Objective], rows: &Range<usize>) -> [f64; 2] {
    let rows = objectives.get(rows.clone()).unwrap_or(&[]);
    rows.iter().fold([0.0; 2], |[whole, penalty], row| [whole + row.whole, penalty + row.penalty])
}

/// Per virtual worker the packed Gramian of its rows (each times its factor) and its losses, added up as far as this host has the tree.
fn partial_sums(
    (kernel, threads): (Kernel, usize),
    dim: usize,
    rows: (&[f32], &[f32]),
    vworkers: &[(u16, Range<usize>)],
    losses: &[[f64; 2]],
) -> Sums {
    let ranges: Vec<_> = vworkers.iter().map(|(_, range)| range.clone()).collect();
    let gramians = gramian::of_ranges(kernel, threads, dim, rows, &ranges);
    let mut leaves = Vec::with_capacity(ranges.len());
    for (((index, _), mut value), loss) in vworkers.iter().zip(gramians).zip(losses) {
        value.extend(loss);
        leaves.push(tree::Node { level: 0, index: *index, value });
    }
    tree::fold(leaves)
}
