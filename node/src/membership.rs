//! Being a member: join or return, hear every catalog, be heard.

use crate::identity::{IdentityRecord, NodeIdentity};
use crate::local_replica::LocalReplicas;
use crate::settings::NodeSettings;
use bytes::Bytes;
use docent_meta::LocalMetaStore;
use docent_proto::internal::ServiceId;
use docent_proto::internal::coordinator::{
    CoordinatorRequest, CoordinatorResponse, Heartbeat, JoinRequest, WatchRequest,
};
use docent_rpc::GrpcPeerClient;
use docent_runtime::{Deadline, RecentAlerts};
use docent_types::metadata::ClusterMetadata;
use docent_types::sabotage::{Bug, is_active};
use docent_types::schedule::ScheduleState;
use docent_types::{Error, ErrorKind, NodeId, ReplicaId, Result, ShardId, codec};
use futures::StreamExt;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// Pause between rounds over the coordinators.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for one attempt at one coordinator.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The coordinator as a node sees it: asks any, follows the hint to its leader.
#[derive(Clone, Debug)]
pub struct RemoteCoordinators {
    peers: GrpcPeerClient,
    addresses: Arc<Vec<String>>,
    last_good_address: Arc<Mutex<Option<String>>>,
    /// The highest catalog index that a leader told.
    newest_metadata_index: Arc<watch::Sender<u64>>,
}

impl RemoteCoordinators {
    /// The coordinators at these internal addresses.
    pub fn new(peers: GrpcPeerClient, addresses: Vec<String>) -> RemoteCoordinators {
        RemoteCoordinators {
            peers,
            addresses: Arc::new(addresses),
            last_good_address: Arc::default(),
            newest_metadata_index: Arc::new(watch::channel(0).0),
        }
    }

    /// Asks until the leader answers or the deadline is over. Most requests may be repeated: each carries what makes a repeat harmless (a
    /// nonce, an epoch) or replaces one value by another. One that may not ends `Unknown` where its outcome is.
    pub async fn call(&self, request: &CoordinatorRequest, deadline: Deadline) -> Result<CoordinatorResponse> {
        let body = codec::encode(request);
        let mut last = Error::new(ErrorKind::Unavailable, "no coordinator answered");
        while !deadline.has_passed() {
            let candidates = self.candidate_addresses();
            for (i, addr) in candidates.iter().enumerate() {
                // One that hangs must leave time for the others.
                let share = deadline.remaining() / u32::try_from(candidates.len() - i).unwrap_or(1);
                match self.call_following_hint(addr, body.clone(), deadline.at_most(share)).await {
                    Ok(response) => return Ok(response),
                    Err(error) if is_permanent_error(error.kind) || is_queue_full(&error) => return Err(error),
                    Err(error) if is_outcome_unknown(error.kind) && !is_idempotent(request) => {
                        let message =
                            format!("whether the coordinator did it is unknown; look before you ask again: {error}");
                        return Err(Error::new(ErrorKind::Unknown, message));
                    }
                    Err(error) => last = error,
                }
                if deadline.has_passed() {
                    break;
                }
            }
            tokio::time::sleep(RETRY_INTERVAL.min(deadline.remaining())).await; // a pause between rounds
        }
        match last.kind {
            // The leader's own answer.
            ErrorKind::Overloaded => Err(last),
            _ => Err(Error::new(ErrorKind::Unavailable, format!("the coordinator has no leader that answers: {last}"))),
        }
    }

    /// One attempt, following at most one hint.
    async fn call_following_hint(&self, addr: &str, body: Bytes, deadline: Deadline) -> Result<CoordinatorResponse> {
        let first = self.call_address(addr, body.clone(), deadline).await;
        let hinted = match &first {
            Err(error) if error.kind == ErrorKind::NotLeader => {
                error.hint.and_then(|node| self.peers.identity().address(node))
            }
            _ => None,
        };
        match hinted {
            Some(leader) if leader != addr => self.call_address(&leader, body, deadline).await,
            _ => first,
        }
    }

    async fn call_address(&self, addr: &str, body: Bytes, deadline: Deadline) -> Result<CoordinatorResponse> {
        let reply =
            self.peers.call_address(addr, ServiceId::Coordinator, body, deadline.at_most(ATTEMPT_TIMEOUT)).await;
        let is_good = reply.is_ok();
        let mut last_good = self.last_good_address.lock().unwrap_or_else(PoisonError::into_inner);
        match is_good {
            true => *last_good = Some(addr.to_owned()),
            false if last_good.as_deref() == Some(addr) => *last_good = None,
            false => {}
        }
        drop(last_good);
        codec::decode("the coordinator's answer", &reply?)
    }

    /// All addresses, the one that answered last first.
    fn candidate_addresses(&self) -> Vec<String> {
        let good = self.last_good_address.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let rest = self.addresses.iter().filter(|addr| Some(*addr) != good.as_ref()).cloned();
        good.clone().into_iter().chain(rest).collect()
    }

    /// Streams catalogs newer than `after` from whichever coordinator answers; another one first with each `attempt`.
    async fn open_metadata_stream(&self, after: u64, attempt: usize) -> Result<docent_rpc::peer_client::ChunkStream> {
        let body = codec::encode(&WatchRequest { after_index: after });
        let mut last = Error::new(ErrorKind::Unavailable, "no coordinator answered");
        let mut candidates = self.candidate_addresses();
        let first = attempt % candidates.len().max(1);
        candidates.rotate_left(first);
        for addr in candidates {
            let deadline = Deadline::after(ATTEMPT_TIMEOUT);
            match self.peers.fetch_address(&addr, ServiceId::MetadataWatch, body.clone(), deadline).await {
                Ok(chunks) => return Ok(chunks),
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

/// Whether asking again would get the same answer.
fn is_permanent_error(kind: ErrorKind) -> bool {
    !kind.is_retryable() && !is_outcome_unknown(kind)
}

/// Whether the leader has no room for so long that asking again is for whoever asked first: a full queue of jobs.
fn is_queue_full(error: &Error) -> bool {
    error.kind == ErrorKind::Overloaded
        && error.retry_after_ms.is_some_and(|ms| u128::from(ms) > ATTEMPT_TIMEOUT.as_millis())
}

/// Whether the request may have been carried out.
fn is_outcome_unknown(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::DeadlineExceeded | ErrorKind::Unknown)
}

/// Whether carrying a request out twice is the same as once.
fn is_idempotent(request: &CoordinatorRequest) -> bool {
    match request {
        CoordinatorRequest::StartTraining(_)
        | CoordinatorRequest::Rollback
        | CoordinatorRequest::RemoveSchedule(_)
        | CoordinatorRequest::RemoveStudy(_) => false,
        // Each would have a number of its own.
        CoordinatorRequest::RecordImport(import) => import.number != 0,
        _ => true,
    }
}

impl docent_gateway::CoordinatorClient for RemoteCoordinators {
    fn call(&self, request: CoordinatorRequest, deadline: Deadline) -> BoxFuture<'static, Result<CoordinatorResponse>> {
        let coordinators = self.clone();
        Box::pin(async move { RemoteCoordinators::call(&coordinators, &request, deadline).await })
    }
}

/// Joins the cluster for the first time, or tells it the addresses of a known node. A known node goes on without an answer: it serves
/// with the catalog that it has kept. Also gives whether there was an answer.
pub async fn join(
    settings: &NodeSettings,
    coordinators: &RemoteCoordinators,
    identity: &mut NodeIdentity,
    wait: Duration,
) -> Result<(NodeId, bool)> {
    let request = CoordinatorRequest::Join(join_request(settings, &identity.record)?);
    match coordinators.call(&request, Deadline::after(wait)).await {
        Ok(CoordinatorResponse::Joined { cluster, node }) => {
            identity.record_join(cluster, node)?;
            Ok((node, true))
        }
        Ok(other) => Err(Error::new(ErrorKind::Internal, format!("the coordinator answered a join with {other:?}"))),
        Err(error) => match (identity.record.member, is_permanent_error(error.kind)) {
            (Some((_, node)), false) => {
                tracing::warn!(%error, "the coordinator does not answer; serving with the catalog of the last run");
                Ok((node, false))
            }
            _ => Err(error),
        },
    }
}

fn join_request(settings: &NodeSettings, record: &IdentityRecord) -> Result<JoinRequest> {
    let token = match (&settings.token_file, record.member) {
        (_, Some(_)) => String::new(),
        (Some(path), None) => read_token(path)?,
        (None, None) => {
            let message =
                "this data directory is new and no token_file is set: create a token with `docent token create`";
            return Err(Error::invalid("token_file", message));
        }
    };
    Ok(JoinRequest {
        token,
        nonce: record.nonce,
        previous: record.member,
        internal_addr: settings.advertise_internal.clone().unwrap_or_else(|| settings.internal_listen.clone()),
        query_addr: settings.advertise_query.clone().unwrap_or_else(|| settings.query_listen.clone()),
        zone: settings.zone.clone(),
    })
}

fn read_token(path: &std::path::Path) -> Result<String> {
    let failed = |error: std::io::Error| {
        Error::invalid("token_file", format!("cannot read token file {}: {error}", path.display()))
    };
    let mode = std::fs::metadata(path).map_err(failed)?.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        let message =
            format!("token file {} can be read by others (mode {mode:04o}); run `chmod 600` on it", path.display());
        return Err(Error::invalid("token_file", message));
    }
    Ok(std::fs::read_to_string(path).map_err(failed)?.trim().to_owned())
}

/// Follows the catalog for the life of the process: each newer one is kept on disk, entered into the address book, and given to
/// whoever watches.
pub async fn watch_cluster_metadata(
    coordinators: RemoteCoordinators,
    meta: LocalMetaStore,
    catalog: watch::Sender<Arc<ClusterMetadata>>,
) -> Result<()> {
    for attempt in 0.. {
        let followed = async {
            let after = if is_active(Bug::CatalogGoesBack) { 0 } else { catalog.borrow().index };
            let mut chunks = coordinators.open_metadata_stream(after, attempt).await?;
            while let Some(chunk) = chunks.next().await {
                apply_metadata_update(&coordinators, &meta, &catalog, &chunk?)?;
            }
            Ok(())
        };
        let ended: Result<()> = tokio::select! {
            ended = followed => ended,
            () = wait_until_watch_lags(&coordinators, &catalog) => Err(Error::new(ErrorKind::Unavailable, "that coordinator is cut off")),
        };
        match ended {
            Err(error) if matches!(error.kind, ErrorKind::Unsupported | ErrorKind::Conflict) => {
                tracing::warn!(%error, "the catalog cannot be used");
            }
            Err(error) => tracing::debug!(%error, "catalog watch ended; asking another coordinator"),
            Ok(()) => {}
        }
        tokio::time::sleep(RETRY_INTERVAL).await; // a pause between attempts
    }
    Ok(())
}

/// Maximum time a watch may lag behind the leader's reports before switching to another coordinator.
const MAX_WATCH_LAG: Duration = Duration::from_secs(2);

/// Ends when the leader has told of a newer catalog and the watch has not brought it within [`MAX_WATCH_LAG`].
async fn wait_until_watch_lags(coordinators: &RemoteCoordinators, catalog: &watch::Sender<Arc<ClusterMetadata>>) {
    let (mut told, mut here) = (coordinators.newest_metadata_index.subscribe(), catalog.subscribe());
    loop {
        let newest = *told.borrow_and_update();
        let caught_up = async {
            // The sender is borrowed by the caller: it cannot be gone.
            let _caught_up = here.wait_for(|catalog| catalog.index >= newest).await;
        };
        if tokio::time::timeout(MAX_WATCH_LAG, caught_up).await.is_err() {
            return;
        }
        if told.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

fn apply_metadata_update(
    coordinators: &RemoteCoordinators,
    meta: &LocalMetaStore,
    catalog: &watch::Sender<Arc<ClusterMetadata>>,
    bytes: &[u8],
) -> Result<()> {
    let newer: ClusterMetadata = codec::decode("the catalog", bytes)?;
    let current = catalog.borrow().clone();
    if newer.index <= current.index && !is_active(Bug::CatalogGoesBack) {
        return Ok(());
    }
    let birth = |catalog: &ClusterMetadata| catalog.cluster.as_ref().map(|cluster| cluster.placement_key);
    if birth(&current).is_some_and(|ours| birth(&newer) != Some(ours)) {
        let message = "the coordinators have another cluster's catalog: were all of them started on empty directories? This node keeps \
                       what it has; see docs/operations.md, Replace a coordinator";
        return Err(Error::new(ErrorKind::Conflict, message));
    }
    coordinators.peers.identity().update_addresses(&newer);
    if !has_same_placement(&newer, &current) {
        meta.put(CLUSTER_METADATA_KEY, &newer).map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
    }
    catalog.send_replace(Arc::new(newer));
    Ok(())
}

/// The key of the kept catalog.
pub const CLUSTER_METADATA_KEY: &str = "catalog";

/// Whether a restart could do with the older catalog: jobs change often and do not matter to it.
fn has_same_placement(a: &ClusterMetadata, b: &ClusterMetadata) -> bool {
    a.cluster == b.cluster
        && a.nodes == b.nodes
        && a.coordinators == b.coordinators
        && a.shards == b.shards
        && a.live == b.live
        && a.models == b.models
        && a.schema == b.schema
}

/// The models staged on this node, as reported in heartbeats.
pub type StagedModelsReceiver = watch::Receiver<StagedModels>;

/// Versions that this node's replicas hold, and versions that they cannot.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StagedModels {
    /// By version, the shards that are ready.
    pub ready_shards: std::collections::BTreeMap<u64, BTreeSet<ShardId>>,
    /// By version, why not.
    pub failed_versions: std::collections::BTreeMap<u64, String>,
}

/// Tells the coordinators how this node is.
pub(crate) struct HeartbeatSender {
    pub(crate) node: NodeId,
    pub(crate) interval: Duration,
    pub(crate) coordinators: RemoteCoordinators,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) recent_alerts: RecentAlerts,
}

impl HeartbeatSender {
    /// Says that this node lives and how its replicas are, at an interval and whenever there are news.
    pub(crate) async fn send_heartbeats(
        self,
        mut staged: StagedModelsReceiver,
        buried: watch::Receiver<BTreeSet<ReplicaId>>,
        catalog: watch::Receiver<Arc<ClusterMetadata>>,
    ) -> Result<()> {
        let HeartbeatSender { node, interval: every, coordinators, replicas: shards, recent_alerts: hits } = self;
        let mut pulse = shards.subscribe_to_heartbeat_trigger();
        loop {
            let models = staged.borrow_and_update().clone();
            pulse.mark_unchanged();
            let heartbeat = Heartbeat {
                node,
                staged_versions: models
                    .ready_shards
                    .into_iter()
                    .map(|(version, shards)| (version, shards.into_iter().collect()))
                    .collect(),
                failed_versions: models.failed_versions.into_iter().collect(),
                replicas: shards.replica_reports(),
                deleted_replicas: buried.borrow().iter().copied().collect(),
                reached_limits: hits.reached_limits().into_iter().map(str::to_owned).collect(),
                undeclared_types: hits.undeclared_types(),
            };
            match coordinators.call(&CoordinatorRequest::Heartbeat(heartbeat), Deadline::after(ATTEMPT_TIMEOUT)).await {
                Ok(CoordinatorResponse::MetadataIndex(index)) => {
                    coordinators.newest_metadata_index.send_if_modified(|newest| {
                        let is_news = index > *newest;
                        *newest = index.max(*newest);
                        is_news
                    })
                }
                Ok(_) => false,
                Err(error) => {
                    tracing::debug!(%error, "heartbeat was not heard");
                    false
                }
            };
            let waits = |scheduled: &ScheduleState| scheduled.schedule.after_events.is_some();
            let is_asked = catalog.borrow().schedules.values().any(waits);
            let events = if is_asked { shards.event_counts() } else { Vec::new() };
            if !events.is_empty() {
                let told = CoordinatorRequest::ReportEventCounts { node, events };
                if let Err(error) = coordinators.call(&told, Deadline::after(ATTEMPT_TIMEOUT)).await {
                    tracing::debug!(%error, "the number of events was not heard");
                }
            }
            tokio::select! {
                () = tokio::time::sleep(every) => {} // the interval
                changed = staged.changed() => if changed.is_err() { return Ok(()) },
                changed = pulse.changed() => if changed.is_err() { return Ok(()) },
            }
        }
    }
}
