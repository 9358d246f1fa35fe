//! A job on one host: its input, tables and phases.
use super::{
    Context,
    order::{Order, Owners},
    users::{Known, Users},
};
use crate::{
    Error, ItemInput, TrainRequest, TrainResponse, UserInput, VWORKERS,
    blob::{self, Content},
    family::{self, Host, Trainable},
    link::{self, ItemSide},
    message::{Blob, Open, ReadRequest, Reading, Source, Sums},
    plan::Hosts,
};
use bytes::Bytes;
use docent_model::{Kernel, tree::Node};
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
pub struct Session {
    pub(super) context: Arc<Context>,
    pub open: Arc<Open>,
    pub(super) family: &'static dyn Trainable,
    /// Weak, because the host holds its session.
    host: OnceLock<Weak<dyn Host>>,
    /// Shared with the other runs of the attempt.
    pub(super) shelf: Arc<Shelf>,
    /// Set when the session ends; long computations look at it.
    pub stop: Arc<AtomicBool>,
    /// Runs phases one at a time. An owner's steps run alongside them, in `steps`.
    phases: Lane,
    steps: Lane,
    state: Mutex<State>,
    bytes_pulled: AtomicU64,
}

/// A session with its family's state, which lives as long as this does.
pub(super) struct Opened {
    pub(super) session: Arc<Session>,
    _host: Option<Arc<dyn Host>>,
}

/// State that the runs of an attempt share.
#[derive(Default)]
pub(super) struct Shelf {
    /// As they were loaded last.
    users: Mutex<Known>,
    of_family: OnceLock<Arc<dyn Any + Send + Sync>>,
}

impl Shelf {
    fn users(&self) -> MutexGuard<'_, Known> {
        // Replaced whole, so a panic elsewhere leaves them usable.
        self.users.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Serialises phases and remembers the last one's answer, for a driver that asks again.
type Lane = tokio::sync::Mutex<Option<(TrainRequest, TrainResponse)>>;

/// Results of phases, kept for later phases and for peers.
#[derive(Default)]
pub(super) struct State {
    pub(super) users: Option<Arc<Users>>,
    pub(super) items: Option<Arc<ItemSide>>,
    pub(super) summary: Option<Bytes>,
    pub(super) shown: Option<Bytes>,
    /// On a user host: the number of each touched item, and who owns which.
    located: Option<(Arc<Vec<u32>>, Arc<Owners>)>,
    /// Blobs as they were written last, or are being written.
    written: VecDeque<(Blob, Arc<OnceCell<Bytes>>)>,
}

/// Blobs that are kept for others that ask for them.
const WRITTEN_MAX: usize = 16;

impl Session {
    pub(super) fn open(context: Arc<Context>, open: Open, shelf: Arc<Shelf>) -> Result<Opened, Error> {
        let family = family::named(&context.parts.families, &open.algorithm.name)?;
        let session = Arc::new(Self {
            context,
            open: Arc::new(open),
            family,
            host: OnceLock::new(),
            shelf,
            stop: Arc::default(),
            phases: Lane::default(),
            steps: Lane::default(),
            state: Mutex::default(),
            bytes_pulled: AtomicU64::new(0),
        });
        // Settings may still be open while the input is counted.
        let host = (!session.open.is_count).then(|| family.host(session.clone())).transpose()?;
        if let Some(host) = &host {
            session.host.get_or_init(|| Arc::downgrade(host));
        }
        Ok(Opened { session, _host: host })
    }

    pub(super) fn host(&self) -> Result<Arc<dyn Host>, Error> {
        let host = self.host.get().ok_or_else(|| Error::out_of_turn("for a model", "this session only counts"))?;
        host.upgrade().ok_or(Error::Cancelled)
    }

    /// This node's id.
    pub fn node(&self) -> u64 {
        self.context.options.node
    }

    /// The arithmetic of this processor.
    pub fn kernel(&self) -> Kernel {
        self.context.kernel
    }

    /// Threads that a computation may use.
    pub fn threads(&self) -> usize {
        self.context.options.threads
    }

    /// For metrics alone.
    pub fn clock(&self) -> Arc<dyn Clock> {
        self.context.parts.clock.clone()
    }

    /// Runs `work` on the compute thread, after what is queued there.
    pub async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        self.context.compute.run(work).await
    }

    /// This host's users at the cut.
    pub fn user_input(&self) -> Result<Arc<dyn UserInput>, Error> {
        self.context.parts.inputs.users(self.open.key.job, self.open.key.epoch)
    }

    /// Metadata of this owner's items at the cut.
    pub fn item_input(&self) -> Result<Arc<dyn ItemInput>, Error> {
        self.context.parts.inputs.items(self.open.key.job, self.open.key.epoch)
    }

    /// The family's state that all runs of this attempt share.
    pub fn shared<T: Any + Default + Send + Sync>(&self) -> Result<Arc<T>, Error> {
        let shared = self.shelf.of_family.get_or_init(|| Arc::new(T::default())).clone();
        shared.downcast().map_err(|_| Error::Invalid("the runs of an attempt are of different families".into()))
    }

    /// The answer to a phase that only moved data.
    pub fn exchanged(&self) -> TrainResponse {
        TrainResponse::Exchanged { bytes_pulled: self.bytes_pulled() }
    }

    /// The answer to a phase that added something up.
    pub fn stepped(&self, sums: Sums) -> TrainResponse {
        TrainResponse::Stepped { sums, bytes_pulled: self.bytes_pulled() }
    }

    /// Ends whatever is computing.
    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Runs a phase, once however often it is asked for.
    pub(super) async fn phase(&self, request: TrainRequest) -> Result<TrainResponse, Error> {
        let is_step = matches!(request, TrainRequest::Family { is_concurrent: true, .. });
        let mut last = if is_step { &self.steps } else { &self.phases }.lock().await;
        if let Some((asked, answer)) = &*last
            && *asked == request
        {
            return Ok(answer.clone());
        }
        let answer = match &request {
            TrainRequest::Load(_) => self.load().await,
            TrainRequest::Tally(_) => self.tally().await,
            TrainRequest::Admit { items, least, .. } => self.admit(&Order::new(items)?, *least).await,
            TrainRequest::Link(_) => self.link().await,
            TrainRequest::Family { phase, .. } => self.host()?.phase(phase).await,
            TrainRequest::Locate { items, .. } => self.locate(&Order::new(items)?).await,
            TrainRequest::Evaluate { items, users, cutoffs, users_max, .. } => {
                self.evaluate(&Order::new(items)?, *users, cutoffs, *users_max).await
            }
            TrainRequest::Publish(_) => self.publish(self.writer()?).await,
            TrainRequest::Keep { barrier, keepers, memo, .. } => self.keep(*barrier, keepers, memo).await,
            TrainRequest::Restore { barrier, holders, items, .. } => {
                self.restore(*barrier, holders, Order::new(items)?).await
            }
            TrainRequest::Open(_) | TrainRequest::Close(_) | TrainRequest::Kept { .. } => {
                Err(Error::Internal("not a phase".into()))
            }
        }?;
        if self.stop.load(Ordering::Relaxed) {
            return Err(Error::Cancelled);
        }
        *last = Some((request, answer.clone()));
        Ok(answer)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        // Fields are replaced whole, so a panic elsewhere leaves the state usable.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This host's users.
    pub fn users(&self) -> Result<Arc<Users>, Error> {
        self.state().users.clone().ok_or_else(|| Error::out_of_turn("of users", "load comes first"))
    }

    /// This owner's items.
    pub fn items(&self) -> Result<Arc<ItemSide>, Error> {
        self.state().items.clone().ok_or_else(|| Error::out_of_turn("of items", "link comes first"))
    }

    /// Bytes pulled that no answer has told yet.
    pub(super) fn bytes_pulled(&self) -> u64 {
        self.bytes_pulled.swap(0, Ordering::Relaxed)
    }

    async fn load(&self) -> Result<TrainResponse, Error> {
        let (context, open, stop) = (self.context.clone(), self.open.clone(), self.stop.clone());
        let known = self.shelf.users().clone();
        let users = self.context.compute.run(move || Users::of(known, &context, &open, &stop)).await??;
        let counts = users.side.counts();
        *self.shelf.users() = Some((self.open.clone(), users.clone()));
        *self.state() = State { users: Some(users), ..State::default() };
        Ok(TrainResponse::Loaded(counts))
    }

    /// Goes on with these users. The items stay: other hosts ask for what is liked of them until theirs are admitted.
    pub(super) fn replace_users(&self, users: Arc<Users>) {
        let mut state = self.state();
        state.users = Some(users);
        state.written.clear();
    }

    /// This owner's items, from what each user host touched.
    pub(super) async fn item_side(&self) -> Result<ItemSide, Error> {
        let own = Hosts::vworkers_of(&self.open.hosts.items, self.context.options.node);
        let nodes = self.open.hosts.user_nodes();
        let blobs = try_join_all(nodes.iter().map(|node| {
            let own = &own;
            async move {
                let mut blobs = Vec::with_capacity(own.len());
                for vworker in own {
                    blobs.push(self.pull(*node, Blob::Touched { vworker: *vworker }).await?);
                }
                Ok::<_, Error>((*node, blobs))
            }
        }))
        .await?;
        let (open, threads) = (self.open.clone(), self.context.options.threads);
        self.context.compute.run(move || link::build(threads, &open.hosts, &own, &blobs)).await?
    }

    async fn link(&self) -> Result<TrainResponse, Error> {
        let side = Arc::new(self.item_side().await?);
        let sums = match self.open.is_count {
            true if self.open.algorithm.is_provisional => self.with_content().await?,
            true => Sums::new(),
            false => self.host()?.link(side.clone()).await?,
        };
        let items = side.vworkers.iter().map(|(vworker, rows)| (*vworker, rows.len() as u32)).collect();
        self.state().items = Some(side);
        Ok(TrainResponse::Linked { items, sums, bytes_pulled: self.bytes_pulled() })
    }

    /// Counts this owner's items that have content, up to the first virtual worker with any.
    async fn with_content(&self) -> Result<Sums, Error> {
        let (input, own) = (self.item_input()?, Hosts::vworkers_of(&self.open.hosts.items, self.node()));
        let work = move || {
            for index in own {
                let mut items = 0.0;
                input.visit(index, &mut |item| items += f64::from(item.has_content()))?;
                if items > 0.0 {
                    return Ok(vec![Node { level: 0, index, value: vec![items] }]);
                }
            }
            Ok(Sums::new())
        };
        self.compute(work).await?
    }

    /// The parts of the version that the job goes on from, of the virtual workers that this host owns; none where it trains from nothing.
    pub async fn base(&self) -> Result<Vec<Vec<u8>>, Error> {
        let Some(parts) = &self.open.base else { return Ok(Vec::new()) };
        let own = Hosts::vworkers_of(&self.open.hosts.items, self.context.options.node);
        let of_own = own.iter().filter_map(|vworker| parts.get(usize::from(*vworker)));
        try_join_all(of_own.map(|part| self.context.parts.source.get(part))).await
    }

    /// Numbers this host's touched items in the order of all.
    async fn locate(&self, order: &Order) -> Result<TrainResponse, Error> {
        let places = self.places(&*self.users()?, order).await?;
        let owners = Owners::new(order, &self.open.hosts);
        self.state().located = Some((Arc::new(places), Arc::new(owners)));
        Ok(self.exchanged())
    }

    /// The number of each touched item, `u32::MAX` for one that is not in the model.
    pub fn located(&self) -> Result<Arc<Vec<u32>>, Error> {
        let located = self.state().located.as_ref().map(|(places, _)| places.clone());
        located.ok_or_else(|| Error::out_of_turn("for numbers of items", "locate comes first"))
    }

    /// The owner of every item, on a user host.
    pub fn owners(&self) -> Result<Arc<Owners>, Error> {
        let located = self.state().located.as_ref().map(|(_, owners)| owners.clone());
        located.ok_or_else(|| Error::out_of_turn("for owners of items", "locate comes first"))
    }

    fn count_pulled(&self, bytes: usize) {
        self.bytes_pulled.fetch_add(bytes as u64, Ordering::Relaxed);
        metrics::counter!("docent_train_pulled_bytes_total").increment(bytes as u64);
    }

    /// A blob of any host; of this one without the network.
    pub async fn pull(&self, node: u64, blob: impl Into<Blob>) -> Result<Bytes, Error> {
        let blob = blob.into();
        if node == self.context.options.node {
            return self.serve(blob).await?.whole();
        }
        self.read_whole(node, Source::Blob { key: self.open.key, blob }).await
    }

    /// All bytes of another host's blob.
    pub(super) async fn read_whole(&self, node: u64, source: Source) -> Result<Bytes, Error> {
        let bytes = blob::fetch(node, |offset| self.open_stream(node, &source, offset)).await?;
        self.count_pulled(bytes.len());
        Ok(bytes)
    }

    /// Another host's blob of units of `unit` bytes, as it comes (`blob::fetch_each`); gives its length.
    pub async fn read_each(
        &self,
        node: u64,
        unit: usize,
        blob: impl Into<Blob>,
        take: impl FnMut(u64, u64, Bytes) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        let source = Source::Blob { key: self.open.key, blob: blob.into() };
        let total = blob::fetch_each(node, unit, |offset| self.open_stream(node, &source, offset), take).await?;
        self.count_pulled(total as usize);
        Ok(total)
    }

    fn open_stream(&self, node: u64, source: &Source, offset: u64) -> BoxFuture<'_, Result<Reading, Error>> {
        let deadline = Duration::from_millis(self.open.page_timeout_ms);
        self.context.parts.peers.read(node, ReadRequest { source: source.clone(), offset }, deadline)
    }

    /// Returns the content of one of this host's blobs.
    pub(super) async fn serve(&self, blob: Blob) -> Result<Content, Error> {
        match blob {
            Blob::Touched { vworker } | Blob::State { vworker, .. } if vworker >= VWORKERS => {
                Err(Error::Invalid(format!("there is no virtual worker {vworker}")))
            }
            Blob::Touched { vworker } => {
                let users = self.users()?;
                self.written(blob, move || Ok(link::encode(&users.side, vworker))).await.map(Content::from)
            }
            Blob::Places { reader } => {
                let items = self.items()?;
                let list = items.places.get(&reader).ok_or_else(|| no_host(reader))?.clone();
                Ok(Content::of_rows(list.len(), 4, move |n, bytes| bytes.extend(list[n].to_le_bytes())))
            }
            Blob::Summary => {
                let summary = self.state().summary.clone();
                summary.map(Content::from).ok_or_else(|| Error::out_of_turn("for summary", "publish comes first"))
            }
            Blob::Positives => {
                let items = self.items()?;
                let count = items.items.len();
                let positives = move |n| u32::try_from(items.adjacency.row(n).0.len()).unwrap_or(u32::MAX);
                Ok(Content::of_rows(count, 4, move |n, bytes| bytes.extend(positives(n).to_le_bytes())))
            }
            Blob::Shown => {
                let shown = self.state().shown.clone();
                shown.map(Content::from).ok_or_else(|| Error::out_of_turn("for lists", "evaluation comes first"))
            }
            Blob::Family(blob) => self.host()?.serve(&blob).await,
            Blob::State { side, vworker, step } => self.host()?.checkpoint(side, vworker, step).map(Content::from),
        }
    }

    /// A blob that is written whole, once for all that ask for it in this phase (and for who asks again where a stream broke).
    pub async fn written(
        &self,
        blob: impl Into<Blob>,
        write: impl FnOnce() -> Result<Vec<u8>, Error> + Send + 'static,
    ) -> Result<Bytes, Error> {
        let cell = {
            let blob = blob.into();
            let mut state = self.state();
            let known = state.written.iter().find(|(known, _)| *known == blob).map(|(_, cell)| cell.clone());
            known.unwrap_or_else(|| {
                let cell = Arc::<OnceCell<Bytes>>::default();
                state.written.truncate(WRITTEN_MAX - 1);
                state.written.push_front((blob, cell.clone()));
                cell
            })
        };
        let bytes = cell.get_or_try_init(|| async { Ok(self.context.compute.run(write).await??.into()) }).await;
        bytes.cloned()
    }
}

/// The refusal of a reader that has no part in the job.
pub fn no_host(reader: u64) -> Error {
    Error::Invalid(format!("node {reader} is no host of this job"))
}
