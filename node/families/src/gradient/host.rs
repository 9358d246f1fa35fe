//! Sampled softmax on a host: as a worker it computes what its users push in a step, as a parameter server it keeps the rows of its items and applies
//! what all users pushed, once. `docent_model::softmax` has the contract.
//!
//! A step is synchronous: workers read rows at step t, the driver waits for all of them, owners pull the pushes and are at t + 1. With a staleness k hosts
//! need not wait for one another so long: step t reads rows as they were at step t - k (in the first steps of an epoch, at its beginning), whatever
//! its owner has applied meanwhile. Every blob names its step, and an owner or a worker that is not there refuses it (or says again what it
//! said then), so that a request that comes twice or late changes nothing.

use super::{
    At, Blob, Request, Run, Weighed,
    odds::Odds,
    pulled::{Cut, Drawn, Numbers, Table as StepTable},
    pushed::{Incoming, Pushed},
    towers::Towers,
    versioned::Versioned,
};
use crate::vectors::{
    means,
    rank::{ByRows, UserRows},
};
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::{
    Adjacency, Kernel,
    softmax::{
        Settings, VWORKERS,
        adagrad::Table,
        first_row,
        negatives::{Negatives, Push},
        plan,
        sample::{Draw, Masses, mass},
        step::{Batch, Room, Step},
    },
    tower::user,
    tree::Node,
};
use docent_train::blob::Content;
use docent_train::family::{Host, Ranking};
use docent_train::link::ItemSide;
use docent_train::message::{Message, Opaque, Side, Sums};
use docent_train::worker::{Order, Published, Session, States, Users, Writer, joined, no_host};
use docent_train::{Error, TrainResponse, wire};
use futures::future::try_join_all;
use parking_lot::{Mutex, RwLock};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Most steps of an epoch: what the smallest batches make of 67 million positives. Each costs a host memory.
const STEPS_MAX: u32 = 1 << 20;

/// A host's side of a run.
pub(super) struct Server {
    pub(super) session: Arc<Session>,
    pub(super) run: Run,
    pub(super) state: Mutex<State>,
}

/// State carried between phases.
#[derive(Default)]
pub(super) struct State {
    /// The items' popularity priors, if the model uses them.
    pub(super) odds: Option<Arc<Odds>>,
    pub(super) tower: Towers,
    /// On a user host: who is in which step of an epoch, by own virtual worker.
    batches: Option<(u32, Arc<Batches>)>,
    /// On a user host: what the latest steps push, the oldest first.
    pushed: VecDeque<Arc<Pushed>>,
    /// On a user host: room for how a step counts its items.
    numbers: Option<Numbers>,
    /// On a user host: what a step computes in.
    room: Arc<Room>,
    /// On an owner: its rows.
    pub(super) table: Option<Arc<RwLock<Versioned>>>,
    /// On an owner: how it draws negatives.
    draws: Option<Arc<Draws>>,
}

/// By own virtual worker and step: rows of users.
pub(super) type Batches = Vec<Vec<Vec<u32>>>;

struct Draws {
    masses: Masses,
    /// Virtual worker, its first item's place on the owner, and its draws.
    workers: Vec<(u16, u32, Draw)>,
}

impl Draws {
    /// Places on the owner with weights, ascending.
    fn of(&self, at: At) -> Vec<(u32, f32)> {
        let counts = self.masses.counts(at.epoch, at.step);
        let of = |(vworker, first, draw): &(u16, u32, Draw)| {
            let count = counts.get(usize::from(*vworker)).copied().unwrap_or(0);
            let drawn = draw.draw(at.epoch, at.step, count).into_iter();
            let first = *first;
            drawn.map(move |(item, weight)| (first + item, weight))
        };
        self.workers.iter().flat_map(of).collect()
    }
}

/// The rows of an owner before the first step.
fn first_rows(settings: &Settings, kernel: Kernel, side: &ItemSide) -> Result<Table, Error> {
    let dim = usize::from(settings.dim);
    let mut rows = vec![0.0; side.items.len() * dim];
    for ((_, id), row) in side.items.iter().zip(rows.chunks_exact_mut(dim)) {
        first_row(kernel, settings.seed, id, row);
    }
    Ok(Table::new(dim, rows)?)
}

#[async_trait]
impl Host for Server {
    async fn link(&self, items: Arc<ItemSide>) -> Result<Sums, Error> {
        let (settings, kernel) = (self.run.settings, self.session.kernel());
        let table = self.session.compute(move || first_rows(&settings, kernel, &items)).await??;
        let table = Arc::new(RwLock::new(Versioned::new(0, table, self.no_outputs())));
        *self.state.lock() = State { table: Some(table), ..State::default() };
        Ok(Sums::new())
    }

    async fn phase(&self, phase: &Opaque) -> Result<TrainResponse, Error> {
        match phase.read()? {
            Request::Odds { items } => self.odds(&Order::new(&items)?).await,
            Request::Weigh => self.weigh(),
            Request::Prepare { masses } => self.prepare(&masses),
            Request::Gradients { at } => self.gradients(at).await,
            Request::Apply { at } => self.apply(at).await,
            Request::Survey => self.survey().await,
            Request::Choose { names } => self.choose(&names),
            Request::Dense { at, weights } => self.dense(at, weights).await,
        }
    }

    async fn serve(&self, blob: &Opaque) -> Result<Content, Error> {
        self.content(blob.read()?).await
    }

    /// The rows and squares of a virtual worker after `step` steps.
    fn checkpoint(&self, _: Side, vworker: u16, step: u32) -> Result<Bytes, Error> {
        let (dim, items, versioned) = (usize::from(self.run.settings.dim), self.session.items()?, self.table()?);
        let versioned = versioned.read();
        versioned.check(step)?;
        let range = items.vworkers.iter().find(|(own, _)| *own == vworker).map(|(_, range)| range.clone());
        let range = range.ok_or_else(|| Error::Invalid(format!("virtual worker {vworker} is not here")))?;
        let (rows, squares) = (versioned.table.rows(), versioned.table.squares());
        let mut bytes = Vec::with_capacity(range.len() * (dim + 1) * 4);
        wire::push_floats(&rows[range.start * dim..range.end * dim], &mut bytes);
        wire::push_floats(&squares[range], &mut bytes);
        Ok(bytes.into())
    }

    /// Takes up rows and squares after `step` steps.
    async fn restore(&self, step: u32, _: States, states: States, _: Order) -> Result<Sums, Error> {
        let (dim, items) = (usize::from(self.run.settings.dim), self.session.items()?);
        let values = joined(&states, &items.vworkers, dim + 1)?;
        let (mut rows, mut squares, mut rest) = (Vec::new(), Vec::new(), &values[..]);
        for (_, state) in states {
            let (of_vworker, others) = rest.split_at(state.len() / 4);
            let (of_rows, of_squares) = of_vworker.split_at(of_vworker.len() / (dim + 1) * dim);
            rows.extend_from_slice(of_rows);
            squares.extend_from_slice(of_squares);
            rest = others;
        }
        let table = Versioned::new(step, Table::from_parts(dim, rows, squares)?, self.no_outputs());
        self.state.lock().table = Some(Arc::new(RwLock::new(table)));
        Ok(Sums::new())
    }

    /// Ranks by the rows of the trained model; users are what a reader makes of their histories.
    async fn ranking(&self, order: &Order) -> Result<Arc<dyn Ranking>, Error> {
        let settings = self.run.settings;
        let (dim, kernel) = (usize::from(settings.dim), self.session.kernel());
        let (users, places) = (self.session.users()?, self.session.located()?);
        let items = self.session.all_rows(dim, Blob::Trained, order).await?;
        let (tower, odds) = (self.last_user_tower(), self.state.lock().odds.clone());
        let work = move || -> Result<ByRows, Error> {
            let mut rows = Vec::with_capacity(users.side.adjacency.rows() * dim);
            for at in 0..users.side.adjacency.rows() {
                let (of_user, confidences) = users.side.adjacency.row(at);
                // Every item that is trained on is in the model.
                let row = |(item, confidence): (&u32, &f32)| {
                    let row = items.chunks_exact(dim).nth(places[*item as usize] as usize);
                    Ok((row.ok_or_else(|| Error::Internal("a trained item has no row".into()))?, *confidence))
                };
                let history: Vec<(&[f32], f32)> =
                    of_user.iter().zip(confidences).map(row).collect::<Result<_, Error>>()?;
                rows.extend(user::vector(kernel, tower.as_ref(), dim, &history)?);
            }
            Ok(match odds {
                Some(odds) => odds.ranking(&settings, &rows, &items),
                None => ByRows { dim, users: UserRows::All(Arc::new(rows)), items },
            })
        };
        Ok(Arc::new(self.session.compute(work).await??))
    }

    async fn publish(&self, writer: Writer) -> Result<Published, Error> {
        let (rows, dim) = self.published_rows()?;
        means::publish(&self.session, writer, Arc::new(rows), dim).await
    }
}

impl Server {
    pub(super) fn new(run: Run, session: Arc<Session>) -> Self {
        Self { session, run, state: Mutex::default() }
    }

    /// Computes the negative-sampling mass of each of this owner's virtual workers.
    fn weigh(&self) -> Result<TrainResponse, Error> {
        let (settings, items) = (&self.run.settings, self.session.items()?);
        let weighed =
            items.vworkers.iter().map(|(vworker, _)| (*vworker, mass(settings, &positives(&items, *vworker))));
        Ok(TrainResponse::Family(Weighed(weighed.collect()).opaque()))
    }

    /// Takes the masses of all virtual workers of items.
    fn prepare(&self, masses: &[[f64; 2]]) -> Result<TrainResponse, Error> {
        let (settings, items) = (&self.run.settings, self.session.items()?);
        if masses.len() != usize::from(VWORKERS) {
            return Err(Error::Invalid(format!("negatives need the masses of {VWORKERS} virtual workers")));
        }
        let masses = Masses::new(settings, masses)?;
        let own = items.vworkers.iter().filter(|(_, rows)| !rows.is_empty());
        let workers = own.map(|(vworker, rows)| {
            Ok((*vworker, rows.start as u32, Draw::new(&masses, *vworker, &positives(&items, *vworker))?))
        });
        let workers = workers.collect::<Result<_, Error>>()?;
        self.state.lock().draws = Some(Arc::new(Draws { masses, workers }));
        Ok(TrainResponse::Done)
    }

    /// Computes what this host's users push in a step. The answer has the step's loss and its weight.
    async fn gradients(&self, at: At) -> Result<TrainResponse, Error> {
        let settings = self.run.settings;
        if at.step >= at.steps || at.steps > STEPS_MAX {
            return Err(Error::Invalid(format!("there is no step {} of {} in an epoch", at.step, at.steps)));
        }
        let newest = self.state.lock().pushed.back().map(|pushed| pushed.at.version());
        if newest.is_some_and(|newest| newest >= at.version()) {
            return Err(Error::out_of_turn("for gradients", "those of a later step are there"));
        }
        let (users, places, owners) = (self.session.users()?, self.session.located()?, self.session.owners()?);
        let batches = self.batches(&users, at).await?;
        let dim = usize::from(settings.dim);
        let cut = {
            let (users, owners) = (users.clone(), owners.clone());
            move || Cut::new(&users, &places, &batches, at.step, &owners)
        };
        let cut = self.session.compute(cut).await??;
        let pulled = self.read(at, &cut, dim).await?;
        let numbers = self.state.lock().numbers.take().unwrap_or_default();
        let (kernel, threads, loss) = (self.session.kernel(), self.session.threads(), self.run.loss);
        let (towers, odds) = (self.towers(at)?, self.state.lock().odds.clone());
        let (room, clock) = (self.state.lock().room.clone(), self.session.clock());
        let work = move || -> Result<_, Error> {
            let tower = towers.as_ref().and_then(|towers| towers.users.as_ref());
            let (StepTable { items, rows: table, negatives }, numbers) = pulled.table(&owners, dim, numbers)?;
            let negatives = Negatives::new(dim, &negatives, &table)?;
            let histories = cut.numbered(&numbers);
            let odds = odds.map(|odds| odds.of(&items)).transpose()?;
            let begin = clock.monotonic();
            let step = Step::new(&settings, kernel, &table, &negatives)?.in_room(&room);
            let mut step = step.with_loss(loss).with_tower(tower)?;
            if let Some(odds) = &odds {
                step = step.with_odds(odds)?;
            }
            // Everybody who was cut out is in the step.
            let all: Vec<u32> = (0..).take(histories.iter().map(Adjacency::rows).max().unwrap_or(0)).collect();
            let vworkers = users.side.vworkers.iter().map(|(vworker, _)| *vworker);
            let batch = |(vworker, histories): (u16, _)| Batch {
                vworker,
                histories,
                users: &all[..Adjacency::rows(histories)],
            };
            let batches: Vec<Batch<'_>> = vworkers.zip(&histories).map(batch).collect();
            let roots = step.pushes(threads, (at.epoch, at.step), &batches)?;
            let seconds = clock.monotonic().saturating_sub(begin).as_secs_f64();
            if seconds > 0.0 {
                metrics::histogram!("docent_train_gradient_gflops").record(step.operations(&batches) / seconds / 1e9);
            }
            let sums = |root: &Node<Push>| {
                let Push { loss, dense, .. } = &root.value;
                Node { level: root.level, index: root.index, value: [&loss[..], dense].concat() }
            };
            let (sums, numbers) = (roots.iter().map(sums).collect(), numbers.cleared(&items));
            Ok((Pushed::new(at, items, &negatives, roots), sums, numbers))
        };
        let (pushed, sums, numbers) = self.session.compute(work).await??;
        let mut state = self.state.lock();
        state.numbers = Some(numbers);
        state.pushed.push_back(Arc::new(pushed));
        while state.pushed.len() > self.run.staleness as usize + 1 {
            state.pushed.pop_front();
        }
        drop(state);
        Ok(self.session.stepped(sums))
    }

    /// Assigns this host's users to the steps of the epoch.
    async fn batches(&self, users: &Arc<Users>, at: At) -> Result<Arc<Batches>, Error> {
        let known = self.state.lock().batches.clone().filter(|(epoch, _)| *epoch == at.epoch);
        if let Some((_, batches)) = known {
            return Ok(batches);
        }
        let (settings, users) = (self.run.settings, users.clone());
        let work = move || -> Batches {
            let of = |(vworker, range): &(u16, std::ops::Range<usize>)| {
                let sizes: Vec<u32> = range.clone().map(|user| users.side.adjacency.row(user).0.len() as u32).collect();
                plan::batches(&settings, at.epoch, *vworker, &sizes, at.steps)
            };
            users.side.vworkers.iter().map(of).collect()
        };
        let batches = Arc::new(self.session.compute(work).await?);
        self.state.lock().batches = Some((at.epoch, batches.clone()));
        Ok(batches)
    }

    /// Rows of this owner at a step.
    pub(super) fn rows_at(&self, at: At, places: Vec<u32>) -> Result<Content, Error> {
        let (dim, version) = (usize::from(self.run.settings.dim), at.reads(self.run.staleness));
        let (count, table) = (places.len(), self.table()?);
        table.read().at(dim, version)?;
        let pack = move |asked: Range<usize>, bytes: &mut Vec<u8>| {
            let versioned = table.read();
            let rows = versioned.at(dim, version)?;
            places[asked].iter().try_for_each(|place| {
                let row = rows.row(*place).ok_or_else(|| Error::Invalid(format!("there is no item {place} here")))?;
                wire::push_floats(row, bytes);
                Ok(())
            })
        };
        Ok(Content::Rows { count, row_bytes: dim * 4, pack: Box::new(pack) })
    }

    pub(super) fn table(&self) -> Result<Arc<RwLock<Versioned>>, Error> {
        self.state.lock().table.clone().ok_or_else(|| Error::out_of_turn("for rows", "link comes first"))
    }

    /// Applies what all users pushed in a step to this owner's rows.
    async fn apply(&self, at: At) -> Result<TrainResponse, Error> {
        let settings = self.run.settings;
        let table = self.table()?;
        table.read().check(at.version())?;
        let draws = self.draws()?;
        let (kernel, dim) = (self.session.kernel(), usize::from(settings.dim));
        let pushed =
            try_join_all(self.session.open.hosts.user_nodes().into_iter().map(|node| self.pushed_by(node, at, dim)));
        let pushed = pushed.await?;
        let (climb, staleness) = (self.climb(at)?, self.run.staleness);
        let work = move || -> Result<Option<Vec<Node<Vec<f64>>>>, Error> {
            let mut versioned = table.write();
            versioned.check(at.version())?;
            let negatives: Vec<u32> = draws.of(at).into_iter().map(|(item, _)| item).collect();
            let mut roots = Vec::new();
            for (node, mut push, parts) in pushed {
                let all = parts.iter().try_for_each(|part| push.take(dim, part));
                let of_node = all.and_then(|()| push.roots(dim, negatives.len()));
                roots.extend(of_node.ok_or_else(|| malformed(node))?);
            }
            let gradients = Push::finish(dim, roots)?.gradients(dim, &negatives)?;
            let rate = settings.rate(at.steps, at.epoch, at.step);
            let Some(climb) = climb else {
                return versioned.apply((kernel, dim), rate, &gradients, staleness).map(|()| None);
            };
            let sums = climb.apply(&mut versioned.table, rate, &gradients)?;
            versioned.end_step(staleness);
            Ok(Some(sums))
        };
        let sums = self.session.compute(work).await??;
        Ok(sums.map_or_else(|| self.session.exchanged(), |sums| self.session.stepped(sums)))
    }

    /// Fetches the gradients that a host pushes to this owner: decoded from a remote host, or as raw parts from the
    /// local one.
    async fn pushed_by(&self, node: u64, at: At, dim: usize) -> Result<(u64, Incoming, Vec<Bytes>), Error> {
        let (mut push, blob) = (Incoming::default(), Blob::Push { at, reader: self.session.node() });
        if node == self.session.node() {
            return Ok((node, push, self.content(blob).await?.parts()?));
        }
        let take = |_: u64, _: u64, piece: Bytes| push.take(dim, &piece).ok_or_else(|| malformed(node));
        self.session.read_each(node, size_of::<f32>(), blob, take).await?;
        Ok((node, push, Vec::new()))
    }

    fn draws(&self) -> Result<Arc<Draws>, Error> {
        self.state.lock().draws.clone().ok_or_else(|| Error::out_of_turn("for negatives", "prepare comes first"))
    }

    /// A blob of this family.
    async fn content(&self, blob: Blob) -> Result<Content, Error> {
        let dim = usize::from(self.run.settings.dim);
        match blob {
            Blob::Negatives { at } => {
                let (draws, table, staleness) = (self.draws()?, self.table()?, self.run.staleness);
                let work = move || {
                    let versioned = table.read();
                    let rows = versioned.at(dim, at.reads(staleness))?;
                    let items: Drawn = draws.of(at);
                    let mut blob = wire::headed(&items, items.len() * dim * 4)?;
                    for row in items.iter().filter_map(|(place, _)| rows.row(*place)) {
                        wire::push_floats(row, &mut blob);
                    }
                    Ok(blob)
                };
                self.session.written(blob, work).await.map(Content::from)
            }
            Blob::Push { reader, .. } if !self.session.open.hosts.items.contains(&reader) => Err(no_host(reader)),
            Blob::Push { at, reader } => {
                let pushed = self.state.lock().pushed.iter().find(|pushed| pushed.at == at).cloned();
                let pushed = pushed.ok_or_else(|| Error::out_of_turn("for a push", "its gradients come first"))?;
                let owners = self.session.owners()?;
                self.session.compute(move || pushed.of_owner(&owners, reader)).await?
            }
            Blob::Rows { at, places } => self.rows_at(at, places),
            Blob::Trained => self.serve_trained(),
        }
    }

    /// Serves [`Blob::Trained`].
    fn serve_trained(&self) -> Result<Content, Error> {
        let (dim, table) = (usize::from(self.run.settings.dim), self.table()?);
        let count = table.read().latest()?.len() / dim;
        let pack = move |asked: Range<usize>, bytes: &mut Vec<u8>| {
            let versioned = table.read();
            let rows = versioned.latest()?.get(asked.start * dim..asked.end * dim);
            wire::push_floats(rows.ok_or_else(|| Error::Internal("rows have gone".into()))?, bytes);
            Ok(())
        };
        Ok(Content::Rows { count, row_bytes: dim * 4, pack: Box::new(pack) })
    }

    /// This owner's rows as they are.
    pub(super) fn trained_rows(&self) -> Result<Vec<f32>, Error> {
        let versioned = self.table()?;
        let versioned = versioned.read();
        Ok(versioned.latest()?.to_vec())
    }
}

fn malformed(node: u64) -> Error {
    Error::Malformed { node, reason: "a push".into() }
}

/// Positives of a virtual worker's items.
fn positives(items: &ItemSide, vworker: u16) -> Vec<u32> {
    let rows = items.vworkers.iter().find(|(own, _)| *own == vworker).map_or(0..0, |(_, rows)| rows.clone());
    rows.map(|row| u32::try_from(items.adjacency.row(row).0.len()).unwrap_or(u32::MAX)).collect()
}
