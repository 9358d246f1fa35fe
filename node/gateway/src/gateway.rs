//! The handle: what every request shares, and the one gate that each passes.

use crate::caller::{Caller, Right};
use crate::catalog::CatalogView;
use crate::freshness::Freshness;
use crate::health::Phase;
use crate::ids::Ids;
use crate::known::KnownItems;
use crate::memory::Memory;
use crate::route::Route;
use crate::route::health::Health;
use crate::route::leaders::Leaders;
use crate::served::Outbox;
use crate::settings::GatewaySettings;
use bytes::Bytes;
use docent_proto::internal::coordinator;
use docent_runtime::{Clock, Deadline, Hits};
use docent_types::catalog::Catalog;
use docent_types::training::Families;
use docent_types::{Error, Kind, NodeId, Result, ShardId, TenantId};
use futures::future::BoxFuture;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, watch};

/// Initial estimate of an item's size. It is deliberately high, or hundreds of large answers could start at once.
const ITEM_BYTES_FIRST: usize = 64 << 10;

/// Items of a list that is made at once, whatever others ask for.
const SHORT: u32 = 64;

/// The seam to the coordinator's leader. The implementation finds the leader within the deadline.
pub trait Coordinator: Send + Sync + 'static {
    /// One request, one answer.
    fn call(
        &self,
        request: coordinator::Request,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<coordinator::Response>>;
}

/// Any node's query port, below its protocols. Clones share everything.
#[derive(Clone)]
pub struct Gateway {
    pub(crate) shared: Arc<Shared>,
    pub(crate) caller: Arc<Caller>,
}

pub(crate) struct Shared {
    pub(crate) settings: Arc<GatewaySettings>,
    pub(crate) families: Families,
    /// The OpenAPI document as JSON, made when it is first asked for.
    pub(crate) document: OnceLock<Bytes>,
    pub(crate) route: Route,
    pub(crate) coordinators: Arc<dyn Coordinator>,
    pub(crate) ids: Ids,
    pub(crate) known: KnownItems,
    pub(crate) outbox: Outbox,
    pub(crate) freshness: Freshness,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) memory: Memory,
    pub(crate) hits: Hits,
    /// Average size of an item in an answer, used to estimate the next answers.
    pub(crate) item_bytes: AtomicUsize,
    pub(crate) phase: watch::Sender<Phase>,
    queries: Semaphore,
    long_lists: Semaphore,
    writes: Semaphore,
    exports: Arc<Semaphore>,
    is_draining: AtomicBool,
    lack: Mutex<Option<String>>,
}

impl std::fmt::Debug for Gateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gateway").field("node", &self.shared.route.me).finish_non_exhaustive()
    }
}

impl Gateway {
    /// The gateway of node `me`.
    pub fn new(
        (settings, families): (GatewaySettings, Families),
        me: NodeId,
        caller: Arc<dyn docent_rpc::Caller>,
        catalog: watch::Receiver<Arc<Catalog>>,
        coordinators: Arc<dyn Coordinator>,
        clock: Arc<dyn Clock>,
        hits: Hits,
    ) -> Gateway {
        let settings = Arc::new(settings);
        let (leaders, health) = (Leaders::default(), Health::default());
        let shared = Shared {
            route: Route { caller, me, catalog, clock: clock.clone(), settings: settings.clone(), leaders, health },
            coordinators,
            families,
            document: OnceLock::new(),
            ids: Ids::new(&*clock),
            known: KnownItems::new(settings.known_items_max),
            outbox: Outbox::default(),
            freshness: Freshness::default(),
            clock,
            memory: Memory::new(
                settings.memory_bytes_max,
                Duration::from_millis(settings.patience_ms),
                settings.retry_after_ms,
                hits.clone(),
            ),
            hits,
            item_bytes: AtomicUsize::new(ITEM_BYTES_FIRST),
            phase: watch::Sender::default(),
            queries: permits(settings.in_flight_max),
            long_lists: permits(settings.long_lists_max),
            writes: permits(settings.writes_in_flight_max),
            exports: Arc::new(permits(settings.exports_max)),
            is_draining: AtomicBool::new(false),
            lack: Mutex::default(),
            settings,
        };
        Gateway { shared: Arc::new(shared), caller: Arc::new(Caller::anonymous()) }
    }

    /// The same gateway, acting for another caller.
    #[must_use]
    pub fn acting_for(&self, caller: Caller) -> Gateway {
        Gateway { shared: self.shared.clone(), caller: Arc::new(caller) }
    }

    /// Notes the leader of a shard, learnt outside of requests (a hosted replica's raft status).
    pub fn note_leader(&self, shard: ShardId, leader: NodeId) {
        self.shared.route.leaders.confirm(shard, leader, false);
    }

    /// From now on the node says that it is not ready; requests are still answered.
    pub fn drain(&self) {
        self.shared.is_draining.store(true, Ordering::Relaxed);
        self.refresh_health();
    }

    /// Records a human-readable reason why the node itself is not ready yet.
    pub fn note_lack(&self, lack: Option<String>) {
        *self.shared.lack.lock().unwrap_or_else(PoisonError::into_inner) = lack;
        self.refresh_health();
    }

    /// The reason last passed to [`Gateway::note_lack`].
    pub fn lack(&self) -> Option<String> {
        self.shared.lack.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether [`Gateway::drain`] was called.
    pub fn is_draining(&self) -> bool {
        self.shared.is_draining.load(Ordering::Relaxed)
    }

    pub(crate) fn tenant(&self) -> TenantId {
        self.caller.tenant.clone()
    }

    pub(crate) fn view(&self) -> Result<CatalogView> {
        self.shared.route.view()
    }

    pub(crate) fn settings(&self) -> &GatewaySettings {
        &self.shared.settings
    }

    /// A client's deadline, 0 for the default.
    pub(crate) fn deadline(&self, deadline_ms: u32) -> Deadline {
        let ms = if deadline_ms == 0 { self.settings().deadline_ms_default } else { u64::from(deadline_ms) };
        Deadline::after(Duration::from_millis(ms.min(self.settings().deadline_ms_max)))
    }

    pub(crate) fn write_deadline(&self) -> Deadline {
        Deadline::after(Duration::from_millis(self.settings().write_deadline_ms))
    }

    /// Every query passes here: refused at once when too many are at work, counted and timed under `method`.
    pub(crate) async fn admit<T>(&self, method: &'static str, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.caller.check(Right::Read)?;
        self.admit_by(&self.shared.queries, "gateway.in_flight_max", method, work).await
    }

    /// The turn to make a list of `n` items; a short one needs none. Whoever asks for long lists over many connections would have all processors else.
    ///
    /// # Errors
    /// `DeadlineExceeded` where too many others are asked for.
    pub(crate) async fn turn(&self, n: u32, deadline: Deadline) -> Result<Option<SemaphorePermit<'_>>> {
        if n <= SHORT {
            return Ok(None);
        }
        let closed = |_| Error::new(Kind::Unavailable, "this node is stopping");
        let turn = async { self.shared.long_lists.acquire().await.map(Some).map_err(closed) };
        deadline.bound("waiting for other lists of more than 64 items", turn).await
    }

    /// Like [`Gateway::admit`] for a write. Writes have permits of their own: those that wait for a lost quorum until their deadline
    /// must not shut out the queries, which go on without one.
    pub(crate) async fn admit_write<T>(
        &self,
        method: &'static str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.caller.check(Right::Write)?;
        self.admit_by(&self.shared.writes, "gateway.writes_in_flight_max", method, work).await
    }

    async fn admit_by<T>(
        &self,
        permits: &Semaphore,
        setting: &'static str,
        method: &'static str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let started = self.shared.clock.monotonic();
        let outcome = match permits.try_acquire() {
            Ok(_permit) => work.await,
            Err(_) => Err(self.overloaded(setting)),
        };
        self.count(method, started, outcome.as_ref().err());
        outcome
    }

    /// Like [`Gateway::admit`] for a stream: the permit is held as long as the stream lives.
    pub(crate) async fn admit_export<T>(
        &self,
        method: &'static str,
        open: impl Future<Output = Result<T>>,
    ) -> Result<(T, OwnedSemaphorePermit)> {
        self.caller.check(Right::Export)?;
        let started = self.shared.clock.monotonic();
        let outcome = match self.shared.exports.clone().try_acquire_owned() {
            Ok(permit) => open.await.map(|opened| (opened, permit)),
            Err(_) => Err(self.overloaded("gateway.exports_max")),
        };
        self.count(method, started, outcome.as_ref().err());
        outcome
    }

    fn overloaded(&self, setting: &'static str) -> Error {
        self.shared.hits.note(setting);
        Error::overloaded(
            format!(
                "this node has reached its limit of concurrent requests ({setting}); try again or ask another node"
            ),
            self.settings().retry_after_ms,
        )
    }

    fn count(&self, method: &'static str, started: Duration, error: Option<&Error>) {
        let code = error.map_or("ok", |error| error.kind.name());
        let seconds = self.shared.clock.monotonic().saturating_sub(started).as_secs_f64();
        crate::request_count::count(method, code);
        metrics::histogram!("docent_request_seconds", "method" => method).record(seconds);
        if let Some(error) = error
            && matches!(error.kind, Kind::Internal | Kind::Corrupt)
        {
            // Messages of these kinds are ours and name no user.
            tracing::warn!(method, %error, "a request failed by a defect");
        }
    }
}

fn permits(max: usize) -> Semaphore {
    Semaphore::new(max.clamp(1, Semaphore::MAX_PERMITS))
}
