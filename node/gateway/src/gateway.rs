//! The [`Gateway`] handle: the state that all requests share, and the caller and collection for which it acts.

mod admission;
pub mod collection;
pub mod health;
mod identity;
mod limits;
pub mod metadata;
pub mod pool;
mod shard_calls;
mod timing;

use crate::admission::flood_throttle::FloodThrottle;
use crate::admission::memory_budget::MemoryBudget;
use crate::admission::shares::CollectionPermitPool;
use crate::audit::AuditLog;
use crate::counters::CollectionMetrics;
use crate::id_generator::IdGenerator;
use crate::identity::authenticator::KeyAuthenticator;
use crate::identity::principal::Principal;
use crate::routing::router::ShardRouter;
use crate::routing::splits::RetiredShards;
use crate::settings::GatewaySettings;
use crate::state::freshness::{FreshnessSampler, OVERVIEW_PROBING_PERIOD, SampledWrite};
use crate::state::held_lists::HeldLists;
use crate::state::known_items::{KnownItems, LocalItems};
use crate::state::list_references::ListReferenceQueue;
use crate::state::local_products::LocalProducts;
use crate::state::majority_clock::ClockComparison;
use crate::state::metadata_age::MetadataConfirmations;
use crate::state::pauses::PauseDetector;
use crate::state::public_items::PublicItems;
use crate::state::served_lists::ServedLists;
use crate::state::traffic::TrafficRecorder;
use crate::state::unused_input::RecentUnusedInput;
use crate::state::write_queue::{AppendLoad, WriteQueue};
use bytes::Bytes;
use collection::CollectionContext;
use docent_api::NodeLimits;
use docent_proto::internal::collector::UnusedTotal;
use docent_proto::internal::coordinator;
use docent_runtime::{Clock, Deadline, RecentAlerts};
use docent_security::data_key::DataKey;
use docent_types::api_key::Role;
use docent_types::collection::CollectionState;
use docent_types::health::HealthProblem;
use docent_types::metadata::ClusterMetadata;
use docent_types::traffic::TrafficHistory;
use docent_types::training::AlgorithmRegistry;
use docent_types::{CollectionId, NodeId, Result};
use futures::future::BoxFuture;
use health::GatewayServingState;
use parking_lot::Mutex;
use pool::{AdmissionPool, CallerClass};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::watch;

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

    /// Returns a problem if the coordinators that last responded to this node's heartbeat lack its cluster metadata.
    fn foreign_coordinators_problem(&self) -> Option<HealthProblem> {
        None
    }

    /// Returns a problem if this node's certificate is overdue for renewal. It is shown while no leader can report it.
    fn certificate_problem(&self) -> Option<HealthProblem> {
        None
    }
}

/// The operations of a node's query port, independent of HTTP and gRPC. Clones are cheap and share all state.
#[derive(Clone)]
pub struct Gateway {
    inner: Arc<GatewayInner>,
    principal: Arc<Principal>,
    context: Arc<CollectionContext>,
    /// See [`Gateway::is_cluster_wide`].
    is_cluster_wide: bool,
    /// See [`Gateway::with_pseudonyms`].
    has_requested_pseudonyms: bool,
    /// The monotonic time at which the handle's request was read, if it has one.
    received_at: Option<Duration>,
}

struct GatewayInner {
    settings: Arc<GatewaySettings>,
    algorithms: AlgorithmRegistry,
    /// The OpenAPI document as JSON, built on first use.
    openapi_document: OnceLock<Bytes>,

    contexts: Mutex<BTreeMap<CollectionId, Arc<CollectionContext>>>,
    /// The router from which those of the collections are derived.
    router: ShardRouter,
    metadata_confirmations: Mutex<MetadataConfirmations>,
    pause_detector: Mutex<PauseDetector>,
    clock_comparison: Mutex<Option<ClockComparison>>,
    coordinators: Arc<dyn CoordinatorClient>,
    authenticator: Arc<KeyAuthenticator>,
    audit_log: Arc<AuditLog>,
    id_generator: IdGenerator,
    data_key: DataKey,
    /// The cache that the collections share.
    known_items: KnownItems,
    /// It is weak, so that a handle which outlives its node does not keep the node's store open.
    local_items: OnceLock<Weak<dyn LocalItems>>,
    local_products: OnceLock<Weak<dyn LocalProducts>>,
    public_items: Mutex<PublicItems>,
    write_queue: WriteQueue,
    list_references: ListReferenceQueue,
    served_lists: ServedLists,
    freshness: FreshnessSampler,
    clock: Arc<dyn Clock>,
    backend_pool: AdmissionPool,
    public_pool: AdmissionPool,
    recent_alerts: RecentAlerts,
    collection_metrics: CollectionMetrics,
    serving_state: watch::Sender<GatewayServingState>,
    export_permits: CollectionPermitPool,
    flood_throttle: Arc<FloodThrottle>,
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
    /// calls are not audited. It acts in the default collection. The query port derives a handle for each request.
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
        let id_generator = IdGenerator::new(&*clock);
        let inner = GatewayInner {
            authenticator: Arc::new(KeyAuthenticator::new(
                cluster_metadata.clone(),
                clock.clone(),
                &data_key,
                &settings.oidc,
            )),
            audit_log: Arc::new(AuditLog::new(local_node_id, clock.clone())),
            contexts: Mutex::default(),
            router: ShardRouter {
                collection: CollectionId::DEFAULT,
                peer_client,
                local_node_id,
                cluster_metadata,
                clock: clock.clone(),
                settings: settings.clone(),
                leaders: Arc::default(),
                peer_health: Arc::default(),
                retired_shards: RetiredShards::default(),
            },
            coordinators,
            algorithms,
            openapi_document: OnceLock::new(),

            metadata_confirmations: Mutex::default(),
            pause_detector: Mutex::default(),
            clock_comparison: Mutex::default(),
            served_lists: ServedLists::new(id_generator.next_u64()),
            id_generator,
            data_key,
            known_items: KnownItems::new(settings.known_items_max),
            local_items: OnceLock::new(),
            local_products: OnceLock::new(),
            public_items: Mutex::default(),
            write_queue: WriteQueue::default(),
            list_references: ListReferenceQueue::default(),
            freshness: FreshnessSampler::default(),
            clock,
            backend_pool: AdmissionPool::new(CallerClass::Backend, &settings, recent_alerts.clone()),
            public_pool: AdmissionPool::new(CallerClass::Public, &settings, recent_alerts.clone()),
            recent_alerts,
            collection_metrics: CollectionMetrics::default(),
            serving_state: watch::Sender::default(),
            export_permits: CollectionPermitPool::new(settings.exports_max),
            flood_throttle: Arc::new(FloodThrottle::new(settings.active_queries_max)),
            is_draining: AtomicBool::new(false),
            local_not_ready_reason: Mutex::default(),
            settings,
        };
        Gateway {
            context: inner.context_of(&CollectionState::default()),
            is_cluster_wide: true,
            inner: Arc::new(inner),
            principal: Arc::new(Principal::with_roles(&[Role::Admin])),
            has_requested_pseudonyms: false,
            received_at: None,
        }
    }

    /// Returns the OpenAPI document as JSON. The first call builds it, which takes long.
    pub fn openapi_document(&self, are_keys_required: bool) -> Bytes {
        let limits = NodeLimits { are_keys_required, ..self.settings().node_limits() };
        let build = || docent_api::document(self.algorithms(), limits).to_string().into();
        self.inner.openapi_document.get_or_init(build).clone()
    }

    /// Returns the caller for whom this handle acts.
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    pub fn router(&self) -> &ShardRouter {
        &self.context.router
    }

    pub fn coordinators(&self) -> &dyn CoordinatorClient {
        &self.context.coordinators
    }

    pub fn clock(&self) -> &dyn Clock {
        &*self.inner.clock
    }

    pub fn algorithms(&self) -> &AlgorithmRegistry {
        &self.inner.algorithms
    }

    pub fn authenticator(&self) -> &Arc<KeyAuthenticator> {
        &self.inner.authenticator
    }

    pub fn audit_log(&self) -> &Arc<AuditLog> {
        &self.inner.audit_log
    }

    pub fn id_generator(&self) -> &IdGenerator {
        &self.inner.id_generator
    }

    /// Returns the budget of the caller's class, for reservations in its collection.
    pub fn memory_budget(&self) -> MemoryBudget {
        self.caller_pool().memory_budget.for_collection(self.collection_id())
    }

    pub fn flood_throttle(&self) -> &Arc<FloodThrottle> {
        &self.inner.flood_throttle
    }

    pub fn known_items(&self) -> &KnownItems {
        &self.context.known_items
    }

    /// Connects the gateway to its node's item replicas. Only the first call has an effect.
    pub fn set_local_items(&self, items: &Arc<impl LocalItems + 'static>) {
        let items: Arc<dyn LocalItems> = items.clone();
        self.inner.local_items.get_or_init(|| Arc::downgrade(&items));
    }

    pub(crate) fn local_items(&self) -> Option<Arc<dyn LocalItems>> {
        self.inner.local_items.get()?.upgrade()
    }

    /// Connects the gateway to its node's directories of products. Only the first call has an effect.
    pub fn set_local_products(&self, products: &Arc<impl LocalProducts + 'static>) {
        let products: Arc<dyn LocalProducts> = products.clone();
        self.inner.local_products.get_or_init(|| Arc::downgrade(&products));
    }

    pub(crate) fn local_products(&self) -> Option<Arc<dyn LocalProducts>> {
        self.inner.local_products.get()?.upgrade()
    }

    pub(crate) fn public_items(&self) -> &Mutex<PublicItems> {
        &self.inner.public_items
    }

    pub fn write_queue(&self) -> &WriteQueue {
        &self.inner.write_queue
    }

    pub(crate) fn append_load(&self) -> &AppendLoad {
        &self.context.append_load
    }

    pub fn served_lists(&self) -> &ServedLists {
        &self.inner.served_lists
    }

    pub(crate) fn list_references(&self) -> &ListReferenceQueue {
        &self.inner.list_references
    }

    /// Returns the lists that were served to the caller's class.
    pub fn held_lists(&self) -> &HeldLists {
        &self.caller_pool().held_lists
    }

    pub fn freshness(&self) -> &FreshnessSampler {
        &self.inner.freshness
    }

    /// Offers a write to the freshness probes, if the recommendation store is on or an overview was requested lately.
    pub fn sample_freshness(&self, write: SampledWrite) {
        let requested_at = *self.context.overview_requested_at.lock();
        let is_watched = requested_at.is_some_and(|time| self.clock().monotonic() < time + OVERVIEW_PROBING_PERIOD);
        if is_watched || self.collection().schema.recommendations.is_some() {
            self.inner.freshness.offer(self.collection_id(), write);
        }
    }

    pub fn traffic(&self) -> &TrafficRecorder {
        &self.context.traffic
    }

    pub fn recent_unused_input(&self) -> &Mutex<RecentUnusedInput> {
        &self.context.recent_unused_input
    }

    /// Returns the problems in this node's latest complete report on what the collection's lists have shown.
    pub fn list_problems(&self) -> &Mutex<Vec<HealthProblem>> {
        &self.context.list_problems
    }

    pub fn item_bytes_estimate(&self) -> &AtomicUsize {
        &self.context.item_bytes_estimate
    }

    pub fn serving_state(&self) -> &watch::Sender<GatewayServingState> {
        &self.inner.serving_state
    }

    pub fn settings(&self) -> &GatewaySettings {
        &self.inner.settings
    }

    /// Returns this node's recent traffic for an overview, and measures freshness for the next ones.
    pub fn traffic_history(&self) -> TrafficHistory {
        *self.context.overview_requested_at.lock() = Some(self.clock().monotonic());
        self.context.traffic.history()
    }

    /// Returns what this node's collector has recently not used.
    pub fn unused_collector_input(&self) -> Vec<UnusedTotal> {
        self.context.recent_unused_input.lock().totals(self.inner.clock.now_ms())
    }
}
