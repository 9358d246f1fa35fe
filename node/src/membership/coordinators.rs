//! The node's communication with the coordinators: calling their leader, watching the cluster metadata, and sending
//! heartbeats.

use crate::membership::stored_metadata::store_metadata;
use crate::replicas::local_replica::LocalReplicas;
use bytes::Bytes;
use docent_meta::LocalMetaStore;
use docent_proto::internal::ServiceId;
use docent_proto::internal::coordinator::{
    CollectionReport, CoordinatorRequest, CoordinatorResponse, Heartbeat, METADATA_WANTED_FIELD, ServingReport,
    UNKNOWN_MEMBER_FIELD, WatchRequest,
};
use docent_proto::internal::metadata_stream::{MetadataAssembler, encode_changes};
use docent_rpc::GrpcPeerClient;
use docent_runtime::{Deadline, RecentAlerts};
use docent_types::admission::CaFingerprint;
use docent_types::health::{HealthProblem, HealthProblemKind};
use docent_types::metadata::{ClusterMetadata, is_outdated_metadata_error, outdated_metadata_error};
use docent_types::placement::PlacementChange;
use docent_types::upgrade::{BuildInfo, Feature};
use docent_types::{CollectionId, Error, ErrorKind, NodeId, ReplicaId, Result, ShardId, codec};
use futures::StreamExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// Interval between heartbeats to the coordinators.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// Heartbeats are a millisecond apart for every so many replicas, because each change of one resends all of them.
const REPLICAS_PER_PAUSE_MS: u64 = 10;
/// Pause between rounds over the coordinators.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for one attempt at one coordinator.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a watch may lag behind the index that the leader reports before it switches to another coordinator.
const MAX_WATCH_LAG: Duration = Duration::from_secs(2);
/// The wait for a committed change to reach this node. It lets a lagging watch switch to another coordinator.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// A client for the coordinators. It tries them in turn and follows their hints to the leader.
#[derive(Clone, Debug)]
pub struct RemoteCoordinators {
    peers: GrpcPeerClient,
    addresses: Arc<Vec<String>>,
    last_good_address: Arc<Mutex<Option<String>>>,
    /// The highest metadata index that a coordinator leader has reported in response to a heartbeat.
    newest_metadata_index: Arc<watch::Sender<u64>>,
    /// The number of chunks that the metadata watch has received.
    watched_chunk_count: Arc<AtomicU64>,
    last_heartbeat_error: Arc<Mutex<Option<Error>>>,
    authentication: Authentication,
    /// This node's copy of the cluster metadata.
    local_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    /// The address at which a recovery of the coordinators has asked for that copy.
    recovery_address: Arc<Mutex<Option<String>>>,
}

/// How a node and the coordinators authenticate each other.
#[derive(Clone, Copy, Debug)]
enum Authentication {
    /// Both show their member certificates.
    Mutual,
    /// Only the coordinator shows one. A new node checks it against the authority that its join token names.
    CoordinatorOnly { token_authority: Option<CaFingerprint> },
}

impl RemoteCoordinators {
    /// Creates a client for the coordinators at these internal addresses.
    pub fn new(
        peers: GrpcPeerClient,
        addresses: Vec<String>,
        local_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    ) -> RemoteCoordinators {
        RemoteCoordinators {
            peers,
            addresses: Arc::new(addresses),
            last_good_address: Arc::default(),
            newest_metadata_index: Arc::new(watch::channel(0).0),
            watched_chunk_count: Arc::default(),
            last_heartbeat_error: Arc::default(),
            authentication: Authentication::Mutual,
            local_metadata,
            recovery_address: Arc::default(),
        }
    }

    /// Returns true if no leader of the coordinators accepted this node's latest heartbeat.
    pub(crate) fn has_last_heartbeat_failed(&self) -> bool {
        self.last_heartbeat_error.lock().is_some()
    }

    /// Returns a client that shows no certificate, and so can only join and renew certificates.
    pub(crate) fn without_certificate(&self, token_authority: Option<CaFingerprint>) -> RemoteCoordinators {
        RemoteCoordinators { authentication: Authentication::CoordinatorOnly { token_authority }, ..self.clone() }
    }

    /// Sends a request to the coordinator leader, retrying until it responds or the deadline passes.
    ///
    /// Most requests are safe to retry, because they carry a nonce or an epoch, or overwrite a value.
    ///
    /// # Errors
    /// Returns `Unknown` if a request that is not idempotent may have been applied, `Unavailable` if no leader
    /// responded, and otherwise the leader's own error.
    pub async fn call(&self, request: &CoordinatorRequest, deadline: Deadline) -> Result<CoordinatorResponse> {
        let body = self.encode_with_position(request);
        let mut last_error = Error::new(ErrorKind::Unavailable, "no coordinator responded");
        while !deadline.has_passed() {
            let candidates = self.candidate_addresses();
            let mut untrusted_count = 0;
            let mut has_met_outdated_leader = false;
            for (i, address) in candidates.iter().enumerate() {
                // Split the remaining time, so that a coordinator that hangs leaves time for the others.
                let timeout = deadline.remaining() / u32::try_from(candidates.len() - i).unwrap_or(1);
                match self.call_following_hint(address, body.clone(), deadline.at_most(timeout)).await {
                    Ok(response) => return Ok(response),
                    // One coordinator may have another secret than the rest, as during a rotation.
                    Err(error) if is_untrusted_coordinator(&error) => {
                        untrusted_count += 1;
                        if untrusted_count == candidates.len() {
                            return Err(error);
                        }
                        last_error = error;
                    }
                    // The others are still tried, because one of them may have been recovered.
                    Err(error) if is_outdated_metadata_error(&error) => has_met_outdated_leader = true,
                    Err(error) if is_permanent_error(error.kind) || is_queue_full(&error) => return Err(error),
                    Err(error) if is_outcome_unknown(error.kind) && !is_idempotent(request) => {
                        let message = format!(
                            "the coordinator may or may not have applied the request; check before retrying: {error}"
                        );
                        return Err(Error::new(ErrorKind::Unknown, message));
                    }
                    Err(error) => last_error = error,
                }
                if deadline.has_passed() {
                    break;
                }
            }
            if has_met_outdated_leader {
                return Err(outdated_metadata_error());
            }
            tokio::time::sleep(RETRY_INTERVAL.min(deadline.remaining())).await;
        }
        // Only a leader reports overload, so this error is a real response.
        if last_error.kind == ErrorKind::Overloaded {
            return Err(last_error);
        }
        Err(Error::new(ErrorKind::Unavailable, format!("the coordinators have no leader that responds: {last_error}")))
    }

    /// Encodes a request so that coordinators refuse it if they lack this node's metadata.
    fn encode_with_position(&self, request: &CoordinatorRequest) -> Bytes {
        let metadata = self.local_metadata.borrow().clone();
        CoordinatorRequest::AtPosition { position: metadata.position(), request: request.encode().to_vec() }.encode()
    }

    /// Waits until this node has stored the change that `response` confirms, so that a change which a client sees
    /// acknowledged survives the loss of all coordinators.
    async fn wait_until_stored(&self, collection: CollectionId, response: &CoordinatorResponse) -> Result<()> {
        let mut local_metadata = self.local_metadata.clone();
        let stored =
            async { local_metadata.wait_for(|metadata| reflects(metadata, collection, response)).await.is_ok() };
        if tokio::time::timeout(STORE_TIMEOUT, stored).await.unwrap_or(false) {
            return Ok(());
        }
        let message = "the coordinators applied the change, but it has not reached this node; check before retrying";
        Err(Error::new(ErrorKind::Unknown, message))
    }

    /// Sends this node's metadata to a recovery of the coordinators, if one has asked for it since the last call.
    async fn offer_metadata_if_wanted(&self, nonce: u128) {
        let address = self.recovery_address.lock().take();
        let Some(address) = address else { return };
        let chunks = encode_changes(None, &self.local_metadata.borrow());
        for chunk in chunks {
            let body = CoordinatorRequest::OfferMetadata { nonce, metadata: chunk.to_vec() }.encode();
            if let Err(error) = self.call_address(&address, body, Deadline::after(ATTEMPT_TIMEOUT)).await {
                tracing::info!(%address, %error, "a recovery did not take the cluster metadata");
                return;
            }
        }
        tracing::info!(%address, "sent the cluster metadata to a recovery of the coordinators");
    }

    /// Calls one coordinator, and then the leader if the response names one.
    async fn call_following_hint(&self, address: &str, body: Bytes, deadline: Deadline) -> Result<CoordinatorResponse> {
        let response = self.call_address(address, body.clone(), deadline).await;
        let leader_address = match &response {
            Err(error) if error.kind == ErrorKind::NotLeader => {
                error.hint.and_then(|node| self.peers.identity().address(node))
            }
            _ => None,
        };
        match leader_address {
            Some(leader) if leader != address => self.call_address(&leader, body, deadline).await,
            _ => response,
        }
    }

    async fn call_address(&self, address: &str, body: Bytes, deadline: Deadline) -> Result<CoordinatorResponse> {
        let deadline = deadline.at_most(ATTEMPT_TIMEOUT);
        let response = match self.authentication {
            Authentication::Mutual => self.peers.call_address(address, ServiceId::Coordinator, body, deadline).await,
            Authentication::CoordinatorOnly { token_authority } => {
                self.peers.call_to_join(address, token_authority, body, deadline).await
            }
        };
        self.update_last_good_address(address, response.is_ok());
        if response.as_ref().is_err_and(|error| error.field.as_deref() == Some(METADATA_WANTED_FIELD)) {
            *self.recovery_address.lock() = Some(address.to_owned());
        }
        CoordinatorResponse::decode(&response?)
    }

    fn update_last_good_address(&self, address: &str, has_succeeded: bool) {
        let mut last_good = self.last_good_address.lock();
        if has_succeeded {
            *last_good = Some(address.to_owned());
        } else if last_good.as_deref() == Some(address) {
            *last_good = None;
        }
    }

    /// Returns all addresses, starting with the one that last responded.
    fn candidate_addresses(&self) -> Vec<String> {
        let last_good = self.last_good_address.lock().clone();
        let others = self.addresses.iter().filter(|address| Some(*address) != last_good.as_ref());
        last_good.iter().chain(others).cloned().collect()
    }

    /// Opens a stream of cluster metadata newer than `after_index`. Each `attempt` starts with a different coordinator.
    async fn open_metadata_stream(
        &self,
        after_index: u64,
        attempt: usize,
    ) -> Result<docent_rpc::peer_client::ChunkStream> {
        let body = codec::encode(&WatchRequest { after_index });
        let mut last_error = Error::new(ErrorKind::Unavailable, "no coordinator responded");
        let mut candidates = self.candidate_addresses();
        let first = attempt % candidates.len().max(1);
        candidates.rotate_left(first);
        for address in candidates {
            let deadline = Deadline::after(ATTEMPT_TIMEOUT);
            match self.peers.fetch_address(&address, ServiceId::MetadataWatch, body.clone(), deadline).await {
                Ok(chunks) => return Ok(chunks),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }
}

/// Returns true if `metadata` has the change that `response` confirms, or if it confirms none.
fn reflects(metadata: &ClusterMetadata, collection: CollectionId, response: &CoordinatorResponse) -> bool {
    // This node knew the collection when it sent the request, so it has since stored its deletion.
    let Some(collection) = metadata.collections.get(collection) else { return true };
    match response {
        CoordinatorResponse::MetadataIndex(index) => metadata.index >= *index,
        CoordinatorResponse::Placement(plan) => metadata.index >= plan.metadata_index,
        CoordinatorResponse::SchemaRevision(revision) => collection.schema.revision >= *revision,
        CoordinatorResponse::ImportNumber(number) => collection.imports.range(*number..).next().is_some(),
        CoordinatorResponse::Job(job) => collection.jobs.range(job.id..).next().is_some(),
        CoordinatorResponse::Activated(activation) => {
            collection.live.is_some_and(|live| live.epoch >= activation.epoch)
        }
        CoordinatorResponse::ClusterFormat(format) => metadata.format() >= *format,
        _ => true,
    }
}

/// Returns true if the error says that this node did not trust the peer's certificate.
pub(super) fn is_untrusted_coordinator(error: &Error) -> bool {
    error.kind == ErrorKind::Unauthenticated && error.field.as_deref() == Some("coordinators")
}

/// Returns true if the error shows a member that the coordinators are empty, an old copy, or another cluster's.
pub(super) fn is_from_foreign_coordinators(error: &Error) -> bool {
    // If this node's position has no timeline, such coordinators may notice only that the node is unknown.
    let is_unknown_member = error.field.as_deref() == Some(UNKNOWN_MEMBER_FIELD);
    is_outdated_metadata_error(error) || is_untrusted_coordinator(error) || is_unknown_member
}

/// Returns true if a retry would fail in the same way.
pub(crate) fn is_permanent_error(kind: ErrorKind) -> bool {
    !kind.is_retryable() && !is_outcome_unknown(kind)
}

/// Returns true if the leader suggests a longer wait than this client would retry for, as it does when the job queue is
/// full. The original caller should then decide whether to retry.
fn is_queue_full(error: &Error) -> bool {
    error.kind == ErrorKind::Overloaded
        && error.retry_after_ms.is_some_and(|ms| u128::from(ms) > ATTEMPT_TIMEOUT.as_millis())
}

/// Returns true if the request may have been applied despite the error.
fn is_outcome_unknown(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::DeadlineExceeded | ErrorKind::Unknown)
}

/// Returns true if applying the request twice has the same effect as applying it once.
fn is_idempotent(request: &CoordinatorRequest) -> bool {
    match request {
        CoordinatorRequest::StartTraining(_)
        | CoordinatorRequest::StartComparison { .. }
        | CoordinatorRequest::Rollback
        | CoordinatorRequest::ActivateIfLive { .. }
        | CoordinatorRequest::ChangePlacement { change: PlacementChange::Split(_), is_dry_run: false }
        | CoordinatorRequest::RemoveSchedule(_)
        | CoordinatorRequest::RemoveStudy(_) => false,
        // An import without a number would be assigned a new one on each attempt.
        CoordinatorRequest::RecordImport(import) => import.number != 0,
        CoordinatorRequest::UpdateConnector(update) => !update.is_retired,
        CoordinatorRequest::InCollection { request, .. } => {
            CoordinatorRequest::decode(request).is_ok_and(|request| is_idempotent(&request))
        }
        _ => true,
    }
}

impl docent_gateway::CoordinatorClient for RemoteCoordinators {
    fn call(&self, request: CoordinatorRequest, deadline: Deadline) -> BoxFuture<'static, Result<CoordinatorResponse>> {
        let coordinators = self.clone();
        Box::pin(async move {
            let response = RemoteCoordinators::call(&coordinators, &request, deadline).await?;
            let collection = match request {
                CoordinatorRequest::InCollection { collection, .. } => collection,
                _ => CollectionId::DEFAULT,
            };
            coordinators.wait_until_stored(collection, &response).await?;
            Ok(response)
        })
    }

    fn foreign_coordinators_problem(&self) -> Option<HealthProblem> {
        let error = self.last_heartbeat_error.lock().clone().filter(is_from_foreign_coordinators)?;
        let message = format!("this node cannot follow the coordinators, so repairs and changes are paused: {error}");
        Some(HealthProblem {
            kind: HealthProblemKind::CoordinatorsForeign,
            shard: None,
            member: None,
            message,
            collection: None,
        })
    }

    fn certificate_problem(&self) -> Option<HealthProblem> {
        let identity = self.peers.identity();
        identity.tls().certificate_status()?.problem(identity.node()?)
    }
}

/// Watches the cluster metadata for the life of the process. Each update is applied to the address book, stored,
/// and only then published through `publisher`.
///
/// # Errors
/// `Unsupported` if the cluster has a newer format than this binary.
pub async fn watch_cluster_metadata(
    coordinators: RemoteCoordinators,
    meta_store: LocalMetaStore,
    publisher: watch::Sender<Arc<ClusterMetadata>>,
) -> Result<()> {
    let mut last_warning = None;
    for attempt in 0.. {
        let result = tokio::select! {
            result = follow_metadata_stream(&coordinators, &meta_store, &publisher, attempt) => result,
            () = wait_until_watch_lags(&coordinators, &publisher) => {
                Err(Error::new(ErrorKind::Unavailable, "the watched coordinator lags behind its leader"))
            }
        };
        match result {
            // The upgrade has been finalized without this node. It must not serve data that it may not understand.
            Err(error) if error.kind == ErrorKind::Unsupported => return Err(error),
            Err(error) if needs_operator(&error) => {
                if last_warning.as_ref() != Some(&error) {
                    warn_about_failed_update(&error);
                }
                last_warning = Some(error);
            }
            Err(error) => tracing::debug!(%error, "the metadata watch ended; trying another coordinator"),
            Ok(()) => {}
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

/// Returns true if a watch has failed because the metadata is foreign or outdated, or could not be stored.
fn needs_operator(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::Conflict | ErrorKind::Internal) || is_outdated_metadata_error(error)
}

fn warn_about_failed_update(error: &Error) {
    if error.kind == ErrorKind::Internal {
        tracing::warn!(%error, "could not store the cluster metadata; using the previous copy until it can be stored");
    } else {
        tracing::warn!(%error, "ignoring unusable cluster metadata");
    }
}

/// Applies the updates from one coordinator until its stream ends.
async fn follow_metadata_stream(
    coordinators: &RemoteCoordinators,
    meta_store: &LocalMetaStore,
    publisher: &watch::Sender<Arc<ClusterMetadata>>,
    attempt: usize,
) -> Result<()> {
    let after_index = publisher.borrow().index;
    let mut chunks = coordinators.open_metadata_stream(after_index, attempt).await?;
    let mut assembler = MetadataAssembler::default();
    while let Some(chunk) = chunks.next().await {
        coordinators.watched_chunk_count.fetch_add(1, Ordering::Relaxed);
        let current = publisher.borrow().clone();
        if let Some(received) = assembler.push(&chunk?, &current)? {
            apply_metadata_update(coordinators, meta_store, publisher, received)?;
        }
    }
    Ok(())
}

/// Returns once the leader has reported a metadata index that the watch has not delivered within [`MAX_WATCH_LAG`].
/// This happens when the watched coordinator is partitioned from its leader.
async fn wait_until_watch_lags(coordinators: &RemoteCoordinators, publisher: &watch::Sender<Arc<ClusterMetadata>>) {
    let mut reported_index = coordinators.newest_metadata_index.subscribe();
    let mut local_metadata = publisher.subscribe();
    loop {
        let newest_index = *reported_index.borrow_and_update();
        let catch_up = async {
            // This cannot fail, because the sender is borrowed for the whole call.
            let _caught_up = local_metadata.wait_for(|metadata| metadata.index >= newest_index).await;
        };
        let chunk_count = coordinators.watched_chunk_count.load(Ordering::Relaxed);
        if tokio::time::timeout(MAX_WATCH_LAG, catch_up).await.is_err() {
            // The first state of many collections may take longer, and another coordinator would start it over.
            if coordinators.watched_chunk_count.load(Ordering::Relaxed) > chunk_count {
                continue;
            }
            return;
        }
        if reported_index.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Stores and publishes metadata that continues this node's own. Calls must not overlap.
pub(super) fn apply_metadata_update(
    coordinators: &RemoteCoordinators,
    meta_store: &LocalMetaStore,
    publisher: &watch::Sender<Arc<ClusterMetadata>>,
    received: ClusterMetadata,
) -> Result<()> {
    let current = publisher.borrow().clone();
    if received.index <= current.index {
        return Ok(());
    }
    if is_from_another_cluster(&received, &current) {
        let message = "the coordinators have another cluster's metadata; were they all started on empty directories? \
                       This node keeps its data. See docs/disasters.md";
        return Err(Error::new(ErrorKind::Conflict, message));
    }
    if received.has_diverged_from(current.position()) {
        return Err(outdated_metadata_error());
    }
    received.check_format_is_supported()?;

    coordinators.peers.identity().apply_metadata(&received);
    store_metadata(meta_store, &current, &received)?;
    publisher.send_replace(Arc::new(received));
    Ok(())
}

/// Compares placement keys, which are fixed when a cluster is bootstrapped.
fn is_from_another_cluster(received: &ClusterMetadata, current: &ClusterMetadata) -> bool {
    let Some(current_cluster) = &current.cluster else { return false };
    received.cluster.as_ref().is_none_or(|cluster| cluster.placement_key != current_cluster.placement_key)
}

/// The models staged on this node, as reported in heartbeats.
pub type StagedModelsReceiver = watch::Receiver<BTreeMap<CollectionId, StagedModels>>;

/// The versions of one collection that this node has staged, and those that it has failed to stage.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StagedModels {
    /// For each version, the local shards that can serve it.
    pub ready_shards: BTreeMap<u64, BTreeSet<ShardId>>,
    /// For each version that cannot be loaded, the reason.
    pub failed_versions: BTreeMap<u64, String>,
}

/// Reports this node's liveness, replicas and staged models to the coordinators.
pub(crate) struct HeartbeatSender {
    pub(crate) node: NodeId,
    /// The nonce with which this node joined.
    pub(crate) nonce: u128,
    pub(crate) build: BuildInfo,
    /// The machine on which this node runs.
    pub(crate) machine: Option<String>,
    pub(crate) coordinators: RemoteCoordinators,
    pub(crate) replicas: Arc<LocalReplicas>,
    /// The memory for this node's item replicas.
    pub(crate) catalog_bytes_max: u64,
    pub(crate) recent_alerts: RecentAlerts,
    pub(crate) gateway: docent_gateway::Gateway,
}

impl HeartbeatSender {
    /// Sends a heartbeat at every interval, and immediately when replicas or staged models change.
    pub(crate) async fn send_heartbeats(
        self,
        mut staged: StagedModelsReceiver,
        deleted_replicas: watch::Receiver<BTreeSet<ReplicaId>>,
    ) -> Result<()> {
        let mut trigger = self.replicas.subscribe_to_heartbeat_trigger();
        loop {
            trigger.mark_unchanged();
            let heartbeat = self.build_heartbeat(&staged.borrow_and_update(), &deleted_replicas);
            let min_pause =
                Duration::from_millis(heartbeat.replicas.len() as u64 / REPLICAS_PER_PAUSE_MS).min(HEARTBEAT_INTERVAL);
            self.send_heartbeat(heartbeat).await;
            self.coordinators.offer_metadata_if_wanted(self.nonce).await;
            tokio::time::sleep(min_pause).await;
            tokio::select! {
                () = tokio::time::sleep(HEARTBEAT_INTERVAL - min_pause) => {}
                changed = staged.changed() => if changed.is_err() { return Ok(()) },
                changed = trigger.changed() => if changed.is_err() { return Ok(()) },
            }
        }
    }

    fn build_heartbeat(
        &self,
        staged_models: &BTreeMap<CollectionId, StagedModels>,
        deleted_replicas: &watch::Receiver<BTreeSet<ReplicaId>>,
    ) -> Heartbeat {
        let mut staged_versions = Vec::new();
        let mut reports: BTreeMap<CollectionId, CollectionReport> = BTreeMap::new();
        for (id, staged) in staged_models {
            for (version, shards) in &staged.ready_shards {
                staged_versions.push((*version, shards.iter().copied().collect()));
            }
            for (version, reason) in &staged.failed_versions {
                reports.entry(*id).or_default().failed_versions.push((*version, reason.clone()));
            }
        }
        for (id, types) in self.gateway.undeclared_types() {
            reports.entry(id).or_default().undeclared_types = types;
        }
        let has_blocks = self.gateway.newest_metadata().supports(Feature::EventBlocks);
        Heartbeat {
            node: self.node,
            now_ms: Some(self.gateway.clock().now_ms()),
            build: Some(self.build.clone()),
            machine: self.machine.clone().filter(|_| self.gateway.newest_metadata().supports(Feature::MachineNames)),
            certificate: self.coordinators.peers.identity().tls().certificate_status(),
            staged_versions,
            replicas: self.replicas.replica_reports(),
            deleted_replicas: deleted_replicas.borrow().iter().copied().collect(),
            reached_limits: self.recent_alerts.reached_limits().into_iter().map(str::to_owned).collect(),
            days_until_disk_full: self.recent_alerts.days_until_disk_full(),
            key_uses: self.gateway.unrecorded_key_uses(),
            problems: self.local_problems(),
            splits: self.replicas.split_reports(),
            shard_sizes: self.replicas.shard_sizes(),
            removed_events: crate::replicas::removed_events::report(&self.replicas),
            migration_progress: if has_blocks { self.replicas.migration_progress() } else { Vec::new() },
            stored_bytes: crate::replicas::stored_bytes::report(&self.replicas, &self.gateway.newest_metadata()),
            collection_reports: reports,
            serving: Some(ServingReport {
                catalog_bytes_max: self.catalog_bytes_max,
                queried_collections: self.gateway.queried_collections(),
            }),
        }
    }

    fn local_problems(&self) -> Vec<HealthProblem> {
        let leaders = self.replicas.owning_slots().into_iter().filter(|replica| replica.group.is_leader());
        let led_shards: BTreeSet<ShardId> = leaders.map(|replica| replica.shard_id).collect();
        self.recent_alerts.problems(self.gateway.clock().now_ms(), |shard| led_shards.contains(&shard))
    }

    /// Sends one heartbeat, and records the leader's metadata index so that a lagging watch is noticed.
    async fn send_heartbeat(&self, heartbeat: Heartbeat) {
        let request = CoordinatorRequest::Heartbeat(heartbeat);
        let response = self.coordinators.call(&request, Deadline::after(ATTEMPT_TIMEOUT)).await;
        *self.coordinators.last_heartbeat_error.lock() = response.as_ref().err().cloned();
        match response {
            Ok(CoordinatorResponse::MetadataIndex(index)) => {
                self.gateway.record_leader_metadata_index(index);
                self.coordinators.newest_metadata_index.send_if_modified(|newest_index| {
                    let is_newer = index > *newest_index;
                    *newest_index = index.max(*newest_index);
                    is_newer
                });
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "could not send a heartbeat"),
        }
    }
}
