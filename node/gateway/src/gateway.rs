//! The [`Gateway`] handle: the state that all requests share, and the admission control that every request passes.

use crate::admin::metadata_age::MetadataConfirmations;
use crate::audit::AuditLog;
use crate::authenticator::KeyAuthenticator;
use crate::collector::report::RecentUnusedInput;
use crate::data::freshness::FreshnessSamplers;
use crate::data::known_items::KnownItems;
use crate::data::recommendation_store::RecommendationOutbox;
use crate::id_generator::IdGenerator;
use crate::principal::{Principal, Role, RoleSet};
use crate::routing::metadata_view::MetadataView;
use crate::routing::router::ShardRouter;
use crate::routing::router::leader_cache::LeaderCache;
use crate::routing::router::peer_health::PeerHealth;
use crate::routing::splits::RetiredShards;
use crate::settings::GatewaySettings;
use crate::traffic::TrafficRecorder;
use crate::transport::console::ConsoleFiles;
use crate::transport::health::GatewayServingState;
use crate::transport::memory_budget::MemoryBudget;
use bytes::Bytes;
use docent_api::operations::{AccessKind, Operation};
use docent_proto::internal::coordinator;
use docent_runtime::{Clock, Deadline, RecentAlerts};
use docent_security::data_key::DataKey;
use docent_security::pseudonym::PseudonymKey;
use docent_types::metadata::ClusterMetadata;
use docent_types::training::AlgorithmRegistry;
use docent_types::{Error, ErrorKind, NodeId, Result, ShardId, TenantId};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, watch};

/// Initial estimate of an item's size in a response. It is deliberately high, because with a low estimate hundreds of
/// large responses could be started at once.
const INITIAL_ITEM_BYTES_ESTIMATE: usize = 64 << 10;

/// Lists of up to this many items are cheap enough to be computed without waiting for a permit.
const MAX_SHORT_LIST_ITEMS: u32 = 64;

/// Sends requests to the leader of the coordinators.
///
/// A node implements this over the network, and tests implement it in memory.
///
/// ```
/// use docent_gateway::CoordinatorClient;
/// use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
/// use docent_runtime::Deadline;
/// use docent_types::{Error, ErrorKind, Result};
/// use futures::future::BoxFuture;
///
/// struct NoCoordinators;
///
/// impl CoordinatorClient for NoCoordinators {
///     fn call(&self, _: CoordinatorRequest, _: Deadline) -> BoxFuture<'static, Result<CoordinatorResponse>> {
///         Box::pin(async { Err(Error::new(ErrorKind::Unavailable, "no coordinator is reachable")) })
///     }
/// }
/// ```
pub trait CoordinatorClient: Send + Sync + 'static {
    /// Finds the leader, sends it `request` and returns its response, all within `deadline`.
    fn call(
        &self,
        request: coordinator::CoordinatorRequest,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<coordinator::CoordinatorResponse>>;

    /// Returns a problem if this node's certificate is overdue for renewal. It is shown while no leader can report it.
    fn certificate_problem(&self) -> Option<docent_types::health::HealthProblem> {
        None
    }
}

/// The operations of a node's query port, independent of HTTP and gRPC. Clones are cheap and share all state.
#[derive(Clone)]
pub struct Gateway {
    pub(crate) inner: Arc<GatewayInner>,
    pub(crate) principal: Arc<Principal>,
    /// See [`Gateway::with_pseudonyms`].
    pub(crate) has_requested_pseudonyms: bool,
}

pub(crate) struct GatewayInner {
    pub(crate) settings: Arc<GatewaySettings>,
    pub(crate) algorithms: AlgorithmRegistry,
    /// The OpenAPI document as JSON, built on first use.
    pub(crate) openapi_document: OnceLock<Bytes>,
    pub(crate) console_files: OnceLock<ConsoleFiles>,
    pub(crate) router: ShardRouter,
    pub(crate) metadata_confirmations: Mutex<MetadataConfirmations>,
    pub(crate) coordinators: Arc<dyn CoordinatorClient>,
    pub(crate) authenticator: Arc<KeyAuthenticator>,
    pub(crate) audit_log: Arc<AuditLog>,
    pub(crate) id_generator: IdGenerator,
    pub(crate) data_key: DataKey,
    pub(crate) pseudonym_key: PseudonymKey,
    pub(crate) known_items: KnownItems,
    pub(crate) recommendation_outbox: RecommendationOutbox,
    pub(crate) freshness: FreshnessSamplers,
    pub(crate) traffic: TrafficRecorder,
    pub(crate) unused_collector_input: Mutex<RecentUnusedInput>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) memory_budget: MemoryBudget,
    pub(crate) recent_alerts: RecentAlerts,
    /// Average size of an item in recent responses, used to reserve memory for the next ones.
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
    /// Creates the gateway of node `local_node_id`. This handle acts for the node itself: it has all roles, and its
    /// calls are not audited. The query port derives a handle for each request.
    #[expect(clippy::too_many_arguments, reason = "each is a dependency of its own type that a node and a test supply")]
    pub fn new(
        (settings, algorithms): (GatewaySettings, AlgorithmRegistry),
        local_node_id: NodeId,
        data_key: DataKey,
        peer_client: Arc<dyn docent_rpc::PeerClient>,
        cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
        coordinators: Arc<dyn CoordinatorClient>,
        clock: Arc<dyn Clock>,
        recent_alerts: RecentAlerts,
    ) -> Gateway {
        let settings = Arc::new(settings);
        let inner = GatewayInner {
            authenticator: Arc::new(KeyAuthenticator::new(cluster_metadata.clone(), clock.clone(), &data_key)),
            audit_log: Arc::new(AuditLog::new(local_node_id, clock.clone())),
            router: ShardRouter {
                peer_client,
                local_node_id,
                cluster_metadata,
                clock: clock.clone(),
                settings: settings.clone(),
                leaders: LeaderCache::default(),
                peer_health: PeerHealth::default(),
                retired_shards: RetiredShards::default(),
            },
            coordinators,
            algorithms,
            openapi_document: OnceLock::new(),
            console_files: OnceLock::new(),
            metadata_confirmations: Mutex::default(),
            id_generator: IdGenerator::new(&*clock),
            pseudonym_key: PseudonymKey::new(&data_key),
            data_key,
            known_items: KnownItems::new(settings.known_items_max),
            recommendation_outbox: RecommendationOutbox::default(),
            freshness: FreshnessSamplers::default(),
            traffic: TrafficRecorder::new(clock.clone()),
            unused_collector_input: Mutex::default(),
            clock,
            memory_budget: MemoryBudget::new(
                settings.memory_bytes_max,
                Duration::from_millis(settings.stall_timeout_ms),
                settings.retry_after_ms,
                recent_alerts.clone(),
            ),
            recent_alerts,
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
        Gateway {
            inner: Arc::new(inner),
            principal: Arc::new(Principal::with_roles(&[Role::Admin])),
            has_requested_pseudonyms: false,
        }
    }

    /// Returns a handle to the same gateway that acts for `principal`.
    #[must_use]
    pub fn with_principal(&self, principal: Principal) -> Gateway {
        Gateway { principal: Arc::new(principal), ..self.clone() }
    }

    /// Returns a handle with only `role`, for a step of an authorized operation that reads more than its caller may. The
    /// caller must not get to see what the handle returns.
    pub(crate) fn for_internal_read(&self, role: Role) -> Gateway {
        self.with_principal(Principal::new(self.tenant(), RoleSet::of(&[role])))
    }

    /// Records a shard's leader that was learned outside of any request, from the Raft status of a local replica.
    pub fn record_leader(&self, shard: ShardId, leader: NodeId) {
        self.inner.router.leaders.confirm(shard, leader, false);
    }

    /// Makes the node report that it is not ready from now on. It continues to serve requests.
    pub fn drain(&self) {
        self.inner.is_draining.store(true, Ordering::Relaxed);
        self.refresh_health();
    }

    /// Records a human-readable reason why the node itself is not ready yet.
    pub fn set_local_not_ready_reason(&self, reason: Option<String>) {
        *self.inner.local_not_ready_reason.lock() = reason;
        self.refresh_health();
    }

    /// Returns the reason last passed to [`Gateway::set_local_not_ready_reason`].
    pub fn local_not_ready_reason(&self) -> Option<String> {
        self.inner.local_not_ready_reason.lock().clone()
    }

    /// Returns whether [`Gateway::drain`] was called.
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

    /// Rejects a client's `deadline_ms` if it is longer than this node allows.
    pub(crate) fn check_deadline_ms(&self, deadline_ms: u32) -> Result<()> {
        let max_ms = self.settings().deadline_ms_max;
        if u64::from(deadline_ms) > max_ms {
            let message =
                format!("deadline_ms is {deadline_ms}; it must be at most {max_ms} (gateway.deadline_ms_max)");
            return Err(Error::invalid("deadline_ms", message));
        }
        Ok(())
    }

    /// Returns the deadline of a query from its `deadline_ms`, where 0 selects the default. The node's own queries,
    /// such as those of an export, are held to the same maximum as a client's.
    pub(crate) fn query_deadline(&self, deadline_ms: u32) -> Deadline {
        let timeout_ms = if deadline_ms == 0 { self.settings().deadline_ms_default } else { u64::from(deadline_ms) };
        Deadline::after(Duration::from_millis(timeout_ms.min(self.settings().deadline_ms_max)))
    }

    pub(crate) fn write_deadline(&self) -> Deadline {
        Deadline::after(Duration::from_millis(self.settings().write_deadline_ms))
    }

    /// Runs `work` as `operation`, if the caller has the operation's permission and the node has capacity. Records the
    /// request metrics under the operation's name.
    ///
    /// Writes have their own concurrency limit. Otherwise writes that wait for a lost quorum until their deadline would
    /// shut out queries, which need no quorum.
    ///
    /// # Errors
    /// `PermissionDenied` without the permission, `Unauthenticated` if the caller's key is no longer active,
    /// `Overloaded` at the concurrency limit, or the error of `work`.
    pub(crate) fn admit<'a, T: 'a>(
        &'a self,
        operation: Operation,
        work: impl Future<Output = Result<T>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T>> {
        self.admit_boxed(operation, Box::pin(work))
    }

    fn admit_boxed<'a, T: 'a>(
        &'a self,
        operation: Operation,
        work: BoxFuture<'a, Result<T>>,
    ) -> BoxFuture<'a, Result<T>> {
        Box::pin(async move {
            let admitted = self.start_operation(operation)?;
            let result = work.await;
            drop(admitted.permit);
            self.record_request_metrics(operation, admitted.started_at, result.as_ref().err());
            result
        })
    }

    /// Checks the caller's permission, and takes one of the permits for this kind of operation.
    fn start_operation(&self, operation: Operation) -> Result<AdmittedOperation<'_>> {
        self.principal.authorize(operation)?;
        let (permits, limit_setting) = match operation.permission().kind {
            AccessKind::Write => (&self.inner.write_permits, "gateway.writes_in_flight_max"),
            _ => (&self.inner.query_permits, "gateway.in_flight_max"),
        };

        let started_at = self.inner.clock.monotonic();
        let Ok(permit) = permits.try_acquire() else {
            let error = self.overloaded_error(limit_setting);
            self.record_request_metrics(operation, started_at, Some(&error));
            return Err(error);
        };
        Ok(AdmittedOperation { permit, started_at })
    }

    /// Waits for a permit to compute a list of `n` items. Short lists need none.
    ///
    /// Without this limit, one client that requests long lists over many connections could occupy all processors.
    ///
    /// # Errors
    /// `DeadlineExceeded` if no permit becomes free in time.
    pub(crate) async fn acquire_long_list_permit(
        &self,
        n: u32,
        deadline: Deadline,
    ) -> Result<Option<SemaphorePermit<'_>>> {
        if n <= MAX_SHORT_LIST_ITEMS {
            return Ok(None);
        }
        let acquire = async {
            match self.inner.long_list_permits.acquire().await {
                Ok(permit) => Ok(Some(permit)),
                Err(_) => Err(Error::new(ErrorKind::Unavailable, "this node is stopping")),
            }
        };
        deadline.run_with_timeout("waiting for other lists of more than 64 items", acquire).await
    }

    /// Admits an operation that returns a stream or scans a keyspace, like [`Gateway::admit`]. The caller must keep the
    /// returned permit for as long as the stream lives.
    pub(crate) async fn admit_export<T>(
        &self,
        operation: Operation,
        open: impl Future<Output = Result<T>>,
    ) -> Result<(T, OwnedSemaphorePermit)> {
        self.principal.authorize(operation)?;
        let started_at = self.inner.clock.monotonic();
        let result = match self.inner.export_permits.clone().try_acquire_owned() {
            Ok(permit) => open.await.map(|opened| (opened, permit)),
            Err(_) => Err(self.overloaded_error("gateway.exports_max")),
        };
        self.record_request_metrics(operation, started_at, result.as_ref().err());
        result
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

    fn record_request_metrics(&self, operation: Operation, started_at: Duration, error: Option<&Error>) {
        let method = operation.name();
        let code = error.map_or("ok", |error| error.kind.name());
        let duration = self.inner.clock.monotonic().saturating_sub(started_at);
        crate::transport::request_count::count_request(method, code);
        metrics::histogram!("docent_request_seconds", "method" => method).record(duration);
        self.inner.traffic.record_request(operation, duration, error.map(|error| error.kind));
        if let Some(error) = error
            && matches!(error.kind, ErrorKind::Internal | ErrorKind::Corrupt)
        {
            // These messages never contain user data, so they are safe to log.
            tracing::warn!(method, %error, "request failed with an internal error");
        }
    }
}

/// An operation that is running.
struct AdmittedOperation<'a> {
    permit: SemaphorePermit<'a>,
    started_at: Duration,
}

fn new_semaphore(max: usize) -> Semaphore {
    Semaphore::new(max.clamp(1, Semaphore::MAX_PERMITS))
}
