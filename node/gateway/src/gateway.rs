//! The handle: what every request shares, and the one gate that each passes.

use crate::data::freshness::FreshnessSamplers;
use crate::data::known_items::KnownItems;
use crate::data::recommendation_store::RecommendationOutbox;
use crate::id_generator::IdGenerator;
use crate::principal::{Permission, Principal};
use crate::routing::metadata_view::MetadataView;
use crate::routing::router::ShardRouter;
use crate::routing::router::leader_cache::LeaderCache;
use crate::routing::router::peer_health::PeerHealth;
use crate::settings::GatewaySettings;
use crate::transport::health::GatewayServingState;
use crate::transport::memory_budget::MemoryBudget;
use bytes::Bytes;
use docent_proto::internal::coordinator;
use docent_runtime::{Clock, Deadline, RecentAlerts};
use docent_types::metadata::ClusterMetadata;
use docent_types::training::AlgorithmRegistry;
use docent_types::{Error, ErrorKind, NodeId, Result, ShardId, TenantId};
use futures::future::BoxFuture;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, watch};

/// Initial estimate of an item's size. It is deliberately high, or hundreds of large answers could start at once.
const INITIAL_ITEM_BYTES_ESTIMATE: usize = 64 << 10;

/// Items of a list that is made at once, whatever others ask for.
const MAX_SHORT_LIST_ITEMS: u32 = 64;

/// The seam to the coordinator's leader. The implementation finds the leader within the deadline.
pub trait CoordinatorClient: Send + Sync + 'static {
    /// One request, one answer.
    fn call(
        &self,
        request: coordinator::CoordinatorRequest,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<coordinator::CoordinatorResponse>>;
}

/// Any node's query port, below its protocols. Clones share everything.
#[derive(Clone)]
pub struct Gateway {
    pub(crate) inner: Arc<GatewayInner>,
    pub(crate) principal: Arc<Principal>,
}

pub(crate) struct GatewayInner {
    pub(crate) settings: Arc<GatewaySettings>,
    pub(crate) algorithms: AlgorithmRegistry,
    /// The OpenAPI document as JSON, made when it is first asked for.
    pub(crate) openapi_document: OnceLock<Bytes>,
    pub(crate) router: ShardRouter,
    pub(crate) coordinators: Arc<dyn CoordinatorClient>,
    pub(crate) id_generator: IdGenerator,
    pub(crate) known_items: KnownItems,
    pub(crate) recommendation_outbox: RecommendationOutbox,
    pub(crate) freshness: FreshnessSamplers,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) memory_budget: MemoryBudget,
    pub(crate) recent_alerts: RecentAlerts,
    /// Average size of an item in an answer, used to estimate the next answers.
    pub(crate) item_bytes_estimate: AtomicUsize,
    pub(crate) serving_state: watch::Sender<GatewayServingState>,
    query_permits: Semaphore,
    long_list_permits: Semaphore,
    write_permits: Semaphore,
    export_permits: Arc<Semaphore>,
    is_draining: AtomicBool,
    local_not_ready_reason: Mutex<Option<String>>,
}

impl std::fmt::Debug for Gateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gateway").field("node", &self.inner.router.local_node_id).finish_non_exhaustive()
    }
}

impl Gateway {
    /// The gateway of node `me`.
    pub fn new(
        (settings, families): (GatewaySettings, AlgorithmRegistry),
        me: NodeId,
        caller: Arc<dyn docent_rpc::PeerClient>,
        catalog: watch::Receiver<Arc<ClusterMetadata>>,
        coordinators: Arc<dyn CoordinatorClient>,
        clock: Arc<dyn Clock>,
        hits: RecentAlerts,
    ) -> Gateway {
        let settings = Arc::new(settings);
        let (leaders, health) = (LeaderCache::default(), PeerHealth::default());
        let shared = GatewayInner {
            router: ShardRouter {
                peer_client: caller,
                local_node_id: me,
                cluster_metadata: catalog,
                clock: clock.clone(),
                settings: settings.clone(),
                leaders,
                peer_health: health,
            },
            coordinators,
            algorithms: families,
            openapi_document: OnceLock::new(),
            id_generator: IdGenerator::new(&*clock),
            known_items: KnownItems::new(settings.known_items_max),
            recommendation_outbox: RecommendationOutbox::default(),
            freshness: FreshnessSamplers::default(),
            clock,
            memory_budget: MemoryBudget::new(
                settings.memory_bytes_max,
                Duration::from_millis(settings.stall_timeout_ms),
                settings.retry_after_ms,
                hits.clone(),
            ),
            recent_alerts: hits,
            item_bytes_estimate: AtomicUsize::new(INITIAL_ITEM_BYTES_ESTIMATE),
            serving_state: watch::Sender::default(),
            query_permits: new_semaphore(settings.in_flight_max),
            long_list_permits: new_semaphore(settings.large_queries_in_flight_max),
            write_permits: new_semaphore(settings.writes_in_flight_max),
            export_permits: Arc::new(new_semaphore(settings.exports_max)),
            is_draining: AtomicBool::new(false),
            local_not_ready_reason: Mutex::default(),
            settings,
        };
        Gateway { inner: Arc::new(shared), principal: Arc::new(Principal::anonymous()) }
    }

    /// The same gateway, acting for another caller.
    #[must_use]
    pub fn with_principal(&self, caller: Principal) -> Gateway {
        Gateway { inner: self.inner.clone(), principal: Arc::new(caller) }
    }

    /// Notes the leader of a shard, learnt outside of requests (a hosted replica's raft status).
    pub fn record_leader(&self, shard: ShardId, leader: NodeId) {
        self.inner.router.leaders.confirm(shard, leader, false);
    }

    /// From now on the node says that it is not ready; requests are still answered.
    pub fn drain(&self) {
        self.inner.is_draining.store(true, Ordering::Relaxed);
        self.refresh_health();
    }

    /// Records a human-readable reason why the node itself is not ready yet.
    pub fn set_local_not_ready_reason(&self, lack: Option<String>) {
        *self.inner.local_not_ready_reason.lock().unwrap_or_else(PoisonError::into_inner) = lack;
        self.refresh_health();
    }

    /// The reason last passed to [`Gateway::note_lack`].
    pub fn local_not_ready_reason(&self) -> Option<String> {
        self.inner.local_not_ready_reason.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether [`Gateway::drain`] was called.
    pub fn is_draining(&self) -> bool {
        self.inner.is_draining.load(Ordering::Relaxed)
    }

    pub(crate) fn tenant(&self) -> TenantId {
        self.principal.tenant.clone()
    }

    pub(crate) fn metadata_view(&self) -> Result<MetadataView> {
        self.inner.router.metadata_view()
    }

    pub(crate) fn settings(&self) -> &GatewaySettings {
        &self.inner.settings
    }

    /// A client's deadline, 0 for the default.
    pub(crate) fn query_deadline(&self, deadline_ms: u32) -> Deadline {
        let ms = if deadline_ms == 0 { self.settings().deadline_ms_default } else { u64::from(deadline_ms) };
        Deadline::after(Duration::from_millis(ms.min(self.settings().deadline_ms_max)))
    }

    pub(crate) fn write_deadline(&self) -> Deadline {
        Deadline::after(Duration::from_millis(self.settings().write_deadline_ms))
    }

    /// Every query passes here: refused at once when too many are at work, counted and timed under `method`.
    pub(crate) async fn admit_query<T>(
        &self,
        method: &'static str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.principal.require_permission(Permission::Read)?;
        self.admit_with_permits(&self.inner.query_permits, "gateway.in_flight_max", method, work).await
    }

    /// The turn to make a list of `n` items; a short one needs none. Whoever asks for long lists over many connections would have all processors else.
    ///
    /// # Errors
    /// `DeadlineExceeded` where too many others are asked for.
    pub(crate) async fn acquire_long_list_permit(
        &self,
        n: u32,
        deadline: Deadline,
    ) -> Result<Option<SemaphorePermit<'_>>> {
        if n <= MAX_SHORT_LIST_ITEMS {
            return Ok(None);
        }
        let closed = |_| Error::new(ErrorKind::Unavailable, "this node is stopping");
        let turn = async { self.inner.long_list_permits.acquire().await.map(Some).map_err(closed) };
        deadline.run_with_timeout("waiting for other lists of more than 64 items", turn).await
    }

    /// Like [`Gateway::admit`] for a write. Writes have permits of their own: those that wait for a lost quorum until their deadline
    /// must not shut out the queries, which go on without one.
    pub(crate) async fn admit_write<T>(
        &self,
        method: &'static str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.principal.require_permission(Permission::Write)?;
        self.admit_with_permits(&self.inner.write_permits, "gateway.writes_in_flight_max", method, work).await
    }

    async fn admit_with_permits<T>(
        &self,
        permits: &Semaphore,
        setting: &'static str,
        method: &'static str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let started = self.inner.clock.monotonic();
        let outcome = match permits.try_acquire() {
            Ok(_permit) => work.await,
            Err(_) => Err(self.overloaded_error(setting)),
        };
        self.record_request_metrics(method, started, outcome.as_ref().err());
        outcome
    }

    /// Like [`Gateway::admit`] for a stream: the permit is held as long as the stream lives.
    pub(crate) async fn admit_export<T>(
        &self,
        method: &'static str,
        open: impl Future<Output = Result<T>>,
    ) -> Result<(T, OwnedSemaphorePermit)> {
        self.principal.require_permission(Permission::Export)?;
        let started = self.inner.clock.monotonic();
        let outcome = match self.inner.export_permits.clone().try_acquire_owned() {
            Ok(permit) => open.await.map(|opened| (opened, permit)),
            Err(_) => Err(self.overloaded_error("gateway.exports_max")),
        };
        self.record_request_metrics(method, started, outcome.as_ref().err());
        outcome
    }

    fn overloaded_error(&self, setting: &'static str) -> Error {
        self.inner.recent_alerts.record_limit_reached(setting);
        Error::overloaded(
            format!(
                "this node has reached its limit of concurrent requests ({setting}); try again or ask another node"
            ),
            self.settings().retry_after_ms,
        )
    }

    fn record_request_metrics(&self, method: &'static str, started: Duration, error: Option<&Error>) {
        let code = error.map_or("ok", |error| error.kind.name());
        let seconds = self.inner.clock.monotonic().saturating_sub(started).as_secs_f64();
        crate::transport::request_count::count_request(method, code);
        metrics::histogram!("docent_request_seconds", "method" => method).record(seconds);
        if let Some(error) = error
            && matches!(error.kind, ErrorKind::Internal | ErrorKind::Corrupt)
        {
            // Messages of these kinds are ours and name no user.
            tracing::warn!(method, %error, "a request failed by a defect");
        }
    }
}

fn new_semaphore(max: usize) -> Semaphore {
    Semaphore::new(max.clamp(1, Semaphore::MAX_PERMITS))
}
