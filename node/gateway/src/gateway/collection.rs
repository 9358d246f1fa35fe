//! The collection in which a handle acts, and the state that a gateway keeps for each collection.

use super::pool::ShardWorkLimiter;
use super::{CoordinatorClient, Gateway, GatewayInner};
use crate::identity::authenticator::CREATION_PROPAGATION_TIMEOUT;
use crate::identity::browser::permission_denied;
use crate::identity::pseudonyms::CollectionPseudonymKeys;
use crate::rate_limiter::RequestRateLimiter;
use crate::routing::router::ShardRouter;
use crate::state::known_items::KnownItems;
use crate::state::traffic::TrafficRecorder;
use crate::state::unused_input::RecentUnusedInput;
use crate::state::write_queue::AppendLoad;
use bytes::Bytes;
use docent_api::operations::Operation;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_runtime::{Deadline, RecentAlerts};
use docent_types::collection::{CollectionPhase, CollectionState};
use docent_types::health::HealthProblem;
use docent_types::metadata::ClusterMetadata;
use docent_types::{CollectionId, CollectionName, Error, Result, ShardId, codec};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

/// Initial estimate of an item's size in a response. It is deliberately high, because with a low estimate hundreds of
/// large responses could be started at once.
const INITIAL_ITEM_BYTES_ESTIMATE: usize = 64 << 10;

/// What the handles of one collection share. It is created on first use, and has about a kilobyte while it is idle.
/// Large caches and queues belong to the whole gateway instead, so that their total is bounded.
pub(super) struct CollectionContext {
    pub(super) id: CollectionId,
    pub(super) name: CollectionName,
    pub(super) router: ShardRouter,
    pub(super) coordinators: CollectionCoordinators,
    pub(super) pseudonym_keys: CollectionPseudonymKeys,
    pub(super) known_items: KnownItems,
    pub(super) traffic: TrafficRecorder,
    /// The event types that have arrived although the collection's schema does not declare them.
    pub(super) recent_alerts: RecentAlerts,
    pub(super) recent_unused_input: Mutex<RecentUnusedInput>,
    pub(super) list_problems: Mutex<Vec<HealthProblem>>,
    pub(super) public_shard_work: ShardWorkLimiter,
    pub(super) append_load: AppendLoad,
    pub(super) backend_rate: Mutex<RequestRateLimiter>,
    pub(super) public_rate: Mutex<RequestRateLimiter>,
    /// Average size of an item in recent responses, used to reserve memory for the next ones.
    pub(super) item_bytes_estimate: AtomicUsize,
    /// The monotonic time at which this node last reported the collection's traffic for an overview.
    pub(super) overview_requested_at: Mutex<Option<Duration>>,
}

impl GatewayInner {
    /// Returns the context of a collection, and creates it on first use.
    pub(super) fn context_of(&self, collection: &CollectionState) -> Arc<CollectionContext> {
        let id = collection.id;
        let mut contexts = self.contexts.lock();
        let context = contexts.entry(id).or_insert_with(|| {
            Arc::new(CollectionContext {
                id,
                name: collection.name.clone(),
                router: self.router.for_collection(id),
                coordinators: CollectionCoordinators { client: self.coordinators.clone(), collection: id },
                pseudonym_keys: CollectionPseudonymKeys::new(&self.data_key, collection),
                known_items: self.known_items.for_collection(id),
                traffic: TrafficRecorder::new(self.clock.clone()),
                recent_alerts: RecentAlerts::default(),
                recent_unused_input: Mutex::default(),
                list_problems: Mutex::default(),
                public_shard_work: ShardWorkLimiter::new(&self.settings),
                append_load: AppendLoad::default(),
                backend_rate: Mutex::default(),
                public_rate: Mutex::default(),
                item_bytes_estimate: AtomicUsize::new(INITIAL_ITEM_BYTES_ESTIMATE),
                overview_requested_at: Mutex::default(),
            })
        });
        context.clone()
    }
}

/// Makes every request to the coordinators act in one collection.
pub(super) struct CollectionCoordinators {
    client: Arc<dyn CoordinatorClient>,
    collection: CollectionId,
}

impl CoordinatorClient for CollectionCoordinators {
    fn call(&self, request: CoordinatorRequest, deadline: Deadline) -> BoxFuture<'static, Result<CoordinatorResponse>> {
        self.client.call(request.in_collection(self.collection), deadline)
    }

    fn foreign_coordinators_problem(&self) -> Option<HealthProblem> {
        self.client.foreign_coordinators_problem()
    }

    fn certificate_problem(&self) -> Option<HealthProblem> {
        self.client.certificate_problem()
    }
}

impl Gateway {
    /// Returns a handle for the same caller that acts in a collection, which may be dropped.
    ///
    /// # Errors
    /// `PermissionDenied` if the caller's key belongs to another collection; `NotFound` if there is no such collection.
    pub fn in_collection(&self, id: CollectionId) -> Result<Gateway> {
        if self.principal.own_collection().is_some_and(|own| own != id) {
            return Err(foreign_collection_error());
        }
        let context = self.inner.context_of(self.newest_metadata().collections.require(id)?);
        Ok(Gateway { context, is_cluster_wide: false, ..self.clone() })
    }

    /// Moves a request's handle to the collection of its key, or else to the one that it has named, if any.
    ///
    /// # Errors
    /// `PermissionDenied` if the two differ, whether or not the named one exists; otherwise `NotFound` if it does not.
    pub async fn select_collection(self, named: Option<&CollectionName>) -> Result<Gateway> {
        if let Some(own) = self.principal.own_collection() {
            let gateway = self.in_collection(own)?;
            if named.is_some_and(|name| name != gateway.collection_name()) {
                return Err(foreign_collection_error());
            }
            return Ok(gateway);
        }
        let Some(name) = named else { return Ok(self) };
        let exists = |metadata: &ClusterMetadata| metadata.collections.require_named(name).is_ok();
        if !exists(&self.newest_metadata()) {
            self.wait_for_metadata(CREATION_PROPAGATION_TIMEOUT, exists).await;
        }
        self.in_collection(self.newest_metadata().collections.require_named(name)?.id)
    }

    /// Refuses a client's request in a dropped collection, unless it is a restriction or reads the erasures. A key of
    /// the cluster may also describe the collection. The node's own work, such as a purge, goes on.
    ///
    /// # Errors
    /// `NotFound` for the field `collection`.
    pub fn check_not_dropped(&self, operation: Operation) -> Result<()> {
        let is_exempt = self.received_at.is_none()
            || matches!(operation, Operation::ExportErasureList | Operation::GetErasureReceipt)
            || (operation == Operation::GetCollection && self.principal.own_collection().is_none());
        if self.collection_id().is_default() || is_exempt {
            return Ok(());
        }
        let metadata = self.newest_metadata();
        let collection = metadata.collections.require(self.collection_id())?;
        match collection.phase() {
            CollectionPhase::Active | CollectionPhase::Restoring => Ok(()),
            CollectionPhase::Dropped if operation.permission().is_restriction => Ok(()),
            CollectionPhase::Dropped | CollectionPhase::Deleting => Err(collection.dropped_error()),
        }
    }

    pub fn collection_id(&self) -> CollectionId {
        self.context.id
    }

    pub fn collection_name(&self) -> &CollectionName {
        &self.context.name
    }

    /// Returns the collection's name for metrics, traces and logs, which name none while `default` is the only one.
    pub fn collection_label(&self) -> Option<&CollectionName> {
        let is_alone =
            self.collection_id().is_default() && self.router().cluster_metadata.borrow().collections.has_only_default();
        (!is_alone).then_some(self.collection_name())
    }

    /// Returns the collection from this node's copy of the cluster metadata. It is empty once it has been deleted.
    pub fn collection(&self) -> Arc<CollectionState> {
        self.collection_in(&self.router().cluster_metadata.borrow())
    }

    /// Like [`Gateway::collection`], from a given state of the metadata.
    pub fn collection_in(&self, metadata: &ClusterMetadata) -> Arc<CollectionState> {
        let id = self.collection_id();
        match metadata.collections.get(id) {
            Some(collection) => collection.clone(),
            None => Arc::new(CollectionState { id, name: self.context.name.clone(), ..CollectionState::default() }),
        }
    }

    /// Returns true if neither a key nor a name has selected a collection. The handle then acts in `default`, but
    /// operations on shards and keys cover all collections.
    pub fn is_cluster_wide(&self) -> bool {
        self.is_cluster_wide
    }

    /// Returns true if the caller's operations on shards cover those of this collection.
    pub fn covers(&self, collection: CollectionId) -> bool {
        self.is_cluster_wide || collection == self.collection_id()
    }

    /// Returns the shard that a client means. A name without a collection, such as `users/0`, is one of this handle's.
    ///
    /// # Errors
    /// `Invalid` for a shard of a collection that the handle does not cover, whether or not that exists.
    pub fn resolve_shard(&self, named: ShardId) -> Result<ShardId> {
        if named.collection.is_default() {
            return Ok(ShardId { collection: self.collection_id(), ..named });
        }
        if !self.covers(named.collection) {
            return Err(Error::invalid("shard", format!("there is no shard {named} in this collection")));
        }
        Ok(named)
    }

    /// Returns the body of a request for another node's figures of this collection.
    pub fn statistics_request(&self) -> Bytes {
        codec::encode(&self.collection_id())
    }

    /// Returns the collections that have received undeclared event types through this node lately, with those types.
    pub fn undeclared_types(&self) -> Vec<(CollectionId, Vec<String>)> {
        let contexts = self.inner.contexts.lock();
        let types = contexts.iter().map(|(id, context)| (*id, context.recent_alerts.undeclared_types()));
        types.filter(|(_, types)| !types.is_empty()).collect()
    }

    /// Returns the collections for which clients have asked this node for lists lately.
    pub fn queried_collections(&self) -> Vec<CollectionId> {
        let contexts = self.inner.contexts.lock();
        contexts.iter().filter(|(_, context)| context.traffic.has_recent_queries()).map(|(id, _)| *id).collect()
    }

    pub(crate) fn record_undeclared_type(&self, event_type: &str) {
        self.context.recent_alerts.record_undeclared_type(event_type);
    }

    /// Frees what this gateway keeps for collections that have been deleted.
    pub(crate) fn forget_deleted_collections(&self) {
        // With the lock taken first, no context is newer than the metadata.
        let mut contexts = self.inner.contexts.lock();
        let metadata = self.newest_metadata();
        let exists = |id: CollectionId| metadata.collections.get(id).is_some();
        contexts.retain(|id, _| exists(*id));
        self.router().leaders.retain_collections(exists);
        for pool in self.pools() {
            pool.held_lists.retain_collections(exists);
        }
    }
}

fn foreign_collection_error() -> Error {
    permission_denied("collection", "the key belongs to another collection than the request names; leave the name out")
}
