//! Routes requests to the leader of one shard ([`ShardRouter::call_leader`]), or to any replica of each of many shards
//! ([`ShardRouter::scatter_gather`]).
//!
//! | module | responsibility |
//! |---|---|
//! | `late_writes` | the delay of a write that has waited for a leader |
//! | [`leader_cache`] | the presumed leader of each shard |
//! | [`peer_health`] | the load of other nodes, suspect nodes, and the hedging budget |
//! | `plan` | the choice of a node for each shard of a scatter |
//! | [`scatter`] | reads of many shards, with retries and hedging |

mod late_writes;
pub mod leader_cache;
pub(crate) mod peer_health;
mod plan;
pub mod scatter;

use crate::routing::metadata_view::MetadataView;
use crate::routing::splits::{self, RetiredShards};
use crate::settings::GatewaySettings;
use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_rpc::PeerClient;
use docent_rpc::peer_client::ChunkStream;
use docent_runtime::{Clock, Deadline};
use docent_types::collection::{STORED_BYTES_FIELD, StorageShare};
use docent_types::metadata::ClusterMetadata;
use docent_types::{CollectionId, Error, ErrorKind, NodeId, Result, ShardId};
use futures::future::{BoxFuture, FusedFuture};
use futures::{FutureExt, StreamExt};
use leader_cache::LeaderCache;
use peer_health::PeerHealth;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The retry policy for a request whose outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryPolicy {
    /// A read, which can always be retried.
    Read,
    /// A write that the state machine deduplicates: events by their id, and other commands by their idempotency key.
    Deduplicated,
}

/// The first backoff after all replicas have been tried without success. It doubles up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
/// The most calls that a request makes to find a shard's leader between two backoffs.
const MAX_LEADER_ATTEMPTS: u32 = 64;
/// The longest backoff. An election takes about a second, so this polls about five times during one.
const MAX_BACKOFF: Duration = Duration::from_millis(200);
/// While another request is searching for the leader, a request waits this long for that result before trying again
/// itself.
const MAX_LEADER_LOOKUP_WAIT: Duration = Duration::from_millis(500);
/// Minimum timeout of one attempt, unless the request's deadline is earlier.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);

/// Routes requests to the shards of one collection. A node's routers share what they learn about leaders and peers.
pub struct ShardRouter {
    pub(crate) collection: CollectionId,
    pub peer_client: Arc<dyn PeerClient>,
    pub local_node_id: NodeId,
    pub cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub settings: Arc<GatewaySettings>,
    pub leaders: Arc<LeaderCache>,
    pub(crate) peer_health: Arc<PeerHealth>,
    pub(crate) retired_shards: RetiredShards,
}

/// The state of one search for a leader.
struct LeaderSearch {
    shard: ShardId,
    retry_policy: RetryPolicy,
    failure_count: usize,
    backoff: Duration,
    /// Whether an earlier attempt may have been applied.
    is_outcome_unknown: bool,
    last_error: Option<Error>,
    /// The leader hints that were followed in this round. A round tries each replica once.
    followed_hints: BTreeSet<NodeId>,
}

impl ShardRouter {
    /// Returns a router for the shards of `collection`.
    pub(crate) fn for_collection(&self, collection: CollectionId) -> ShardRouter {
        ShardRouter {
            collection,
            peer_client: self.peer_client.clone(),
            local_node_id: self.local_node_id,
            cluster_metadata: self.cluster_metadata.clone(),
            clock: self.clock.clone(),
            settings: self.settings.clone(),
            leaders: self.leaders.clone(),
            peer_health: self.peer_health.clone(),
            retired_shards: RetiredShards::default(),
        }
    }

    /// Returns a view of this node's copy of the cluster metadata, with the splits applied that have completed since.
    pub fn metadata_view(&self) -> Result<MetadataView> {
        let metadata = self.cluster_metadata.borrow().clone();
        let collection = self.retired_shards.apply_to(metadata.collections.require(self.collection)?.clone());
        MetadataView::new(metadata, collection)
    }

    /// Sends `request` to the leader of `shard`, searching for the leader until the deadline if necessary. If the shard
    /// has been split, the request goes to the child that owns its ids.
    ///
    /// # Errors
    /// The leader's own error; `Unavailable` if no leader was found, in which case nothing was applied; `Unknown` if a
    /// write may have been applied; `DeadlineExceeded` if a read timed out. [`Error::shard_retired`] if the shard
    /// has been split and no single child can take the request, in which case nothing was applied.
    pub fn call_leader<'a>(
        &'a self,
        shard: ShardId,
        request: &'a ShardRequest,
        retry_policy: RetryPolicy,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<ShardResponse>> {
        Box::pin(async move {
            if let ShardRequest::WriteUsers { command, .. } = request
                && let Some(share) = command.charged_share()
            {
                self.ensure_accepts_data(share)?;
            }
            match request {
                ShardRequest::WriteUsers { command, .. } => {
                    self.cluster_metadata.borrow().check_user_limits(command)?
                }
                ShardRequest::WriteItems { command, .. } => {
                    self.cluster_metadata.borrow().check_item_limits(command)?
                }
                _ => {}
            }
            let mut search = LeaderSearch::new(shard, retry_policy);
            let mut body = request.encode();
            self.cluster_metadata.borrow().require_format_of(&body)?;
            let started_at = self.clock.monotonic();
            loop {
                let call = |node: NodeId, attempt_deadline: Deadline| {
                    let body = late_writes::add_delay(&body, self.clock.monotonic().saturating_sub(started_at));
                    let call_deadline = if retry_policy == RetryPolicy::Read { attempt_deadline } else { deadline };
                    self.peer_client.call_shard(node, body, call_deadline)
                };
                let error = match self.call_with_leader_search(&mut search, deadline, call).await {
                    Err(error) if error.is_shard_retired() => error,
                    result => return result.and_then(late_writes::fail_if_superseded),
                };

                // The parent may have applied the write in an earlier attempt. Only the same request is recognized as a
                // duplicate, so the caller must not divide it among the children.
                let may_be_applied = search.is_outcome_unknown && retry_policy != RetryPolicy::Read;
                let view = self.view_after_split(search.shard, deadline).await;
                match view.map(|view| splits::reroute(&view, request)) {
                    Ok(Some((child, rerouted))) => {
                        body = rerouted.encode();
                        search = LeaderSearch {
                            is_outcome_unknown: may_be_applied,
                            ..LeaderSearch::new(child, retry_policy)
                        };
                    }
                    _ if may_be_applied => {
                        search.last_error = Some(error);
                        return Err(search.final_error());
                    }
                    Ok(None) => return Err(error),
                    Err(unavailable) => return Err(unavailable),
                }
            }
        })
    }

    fn ensure_accepts_data(&self, share: StorageShare) -> Result<()> {
        let metadata = self.cluster_metadata.borrow();
        let collection = metadata.collections.require(self.collection)?;
        // A dropped collection admits the change of a user, which may opt out, but it stores no attribute.
        if collection.dropped.is_some() {
            return Err(collection.dropped_error());
        }
        collection.ensure_not_full(share)
    }

    /// Opens a stream from the leader of `shard`. A failure before the first chunk is retried like a read.
    pub(crate) async fn stream_from_leader(
        &self,
        shard: ShardId,
        service: ServiceId,
        body: Bytes,
        deadline: Deadline,
    ) -> Result<ChunkStream> {
        let call = |node: NodeId, attempt_deadline: Deadline| -> BoxFuture<'static, Result<ChunkStream>> {
            let opening = self.peer_client.fetch(node, service, body.clone(), attempt_deadline);
            Box::pin(async move {
                let mut chunks = opening.await?;
                match chunks.next().await {
                    None => Ok(futures::stream::empty().boxed()),
                    Some(Err(error)) => Err(error),
                    Some(Ok(first)) => Ok(futures::stream::iter([Ok(first)]).chain(chunks).boxed()),
                }
            })
        };
        let result =
            self.call_with_leader_search(&mut LeaderSearch::new(shard, RetryPolicy::Read), deadline, call).await;
        if result.as_ref().is_err_and(Error::is_shard_retired) {
            self.view_after_split(shard, deadline).await?;
        }
        result
    }

    /// Runs `call` against the presumed leader, and then against other replicas, until one of them is the leader.
    ///
    /// A write that outlasts its attempt stays open, and a later attempt at the same node waits for it again. Sending it
    /// again would add a log entry each time, so that a slow shard fell further behind and never confirmed any write.
    async fn call_with_leader_search<T>(
        &self,
        search: &mut LeaderSearch,
        deadline: Deadline,
        call: impl Fn(NodeId, Deadline) -> BoxFuture<'static, Result<T>>,
    ) -> Result<T> {
        let shard = search.shard;
        if shard.collection != self.collection {
            return Err(Error::new(ErrorKind::Internal, format!("shard {shard} is not in the request's collection")));
        }
        let mut lookup_permit = None;
        let mut discovery_count = self.leaders.leader_discovery_count(shard);
        let mut open_writes = BTreeMap::new();
        let mut attempts = 0;
        while attempts < MAX_LEADER_ATTEMPTS && !deadline.has_passed() {
            attempts += 1;
            if self.cluster_metadata.borrow().collections.require(self.collection)?.retired_shards.contains_key(&shard)
            {
                return Err(Error::shard_retired(shard));
            }
            let replicas = self.replicas_by_health(shard);
            let Some(target) = self.next_target(search, &replicas) else {
                return Err(Error::new(
                    ErrorKind::Unavailable,
                    format!("shard {shard} is not in this node's copy of the cluster metadata yet"),
                ));
            };

            // One attempt gets a third of the remaining time, so that a hanging node leaves time to try the others.
            let attempt_deadline = deadline.at_most((deadline.remaining() / 3).max(MIN_ATTEMPT_TIMEOUT));
            let in_flight = self.peer_health.start_call(target);
            let mut response = open_writes.remove(&target).unwrap_or_else(|| call(target, attempt_deadline).fuse());
            let result = attempt_deadline.run_with_timeout("the call to the shard", &mut response).await;
            drop(in_flight);
            if search.retry_policy == RetryPolicy::Read || response.is_terminated() {
                drop(response);
            } else {
                open_writes.insert(target, response);
            }
            let error = match result {
                Ok(response) => {
                    self.peer_health.clear_suspicion(target);
                    self.leaders.confirm(shard, target, search.failure_count > 0);
                    return Ok(response);
                }
                Err(error) => error,
            };

            let is_overloaded = error.kind == ErrorKind::Overloaded;
            let mut wait = self.handle_failure(search, target, replicas.len(), error)?;
            if wait.is_zero() {
                continue;
            }
            if !is_overloaded {
                // Only one request for each shard polls the replicas. The others wait for it to find the leader.
                lookup_permit = lookup_permit.or_else(|| self.leaders.try_acquire_lookup_permit(shard));
                if lookup_permit.is_none() {
                    wait = MAX_LEADER_LOOKUP_WAIT;
                }
                // An election can take any time, so only the deadline limits attempts that have a backoff between them.
                attempts = 0;
            }
            tokio::select! {
                () = tokio::time::sleep(wait.min(deadline.remaining())) => {} // The backoff has elapsed.
                () = self.leaders.wait_for_discovery(shard, discovery_count), if !is_overloaded => {}
            }
            discovery_count = self.leaders.leader_discovery_count(shard);
        }
        Err(search.final_error())
    }

    /// Returns the shard's replicas, with suspect nodes and nodes that are down last.
    fn replicas_by_health(&self, shard: ShardId) -> Vec<NodeId> {
        let Ok(view) = self.metadata_view() else { return Vec::new() };
        let now = self.clock.monotonic();
        let mut replicas = view.replica_nodes(shard);
        replicas.sort_by_key(|node| (!view.is_alive(*node), self.peer_health.is_suspect(*node, now)));
        replicas
    }

    /// Returns the presumed leader, or else the next replica in turn. The presumed leader need not be among `replicas`,
    /// because a replica that has just moved can lead before this node's metadata lists it.
    fn next_target(&self, search: &LeaderSearch, replicas: &[NodeId]) -> Option<NodeId> {
        let presumed_leader = self.leaders.get(search.shard);
        presumed_leader.or_else(|| replicas.get(search.failure_count % replicas.len().max(1)).copied())
    }

    /// Records a failed attempt. Returns how long to wait before the next attempt, or the error with which to give up.
    fn handle_failure(
        &self,
        search: &mut LeaderSearch,
        target: NodeId,
        replica_count: usize,
        error: Error,
    ) -> Result<Duration> {
        match error.kind {
            ErrorKind::WrongShard if error.is_shard_retired() => return Err(error),
            ErrorKind::NotLeader | ErrorKind::WrongShard => {
                self.leaders.invalidate(search.shard, target);
                // Two former leaders may each name the other as leader, so a hint is followed only once in a round.
                if let Some(hint) = error.hint.filter(|hint| *hint != target)
                    && search.followed_hints.insert(hint)
                {
                    self.leaders.record_hint(search.shard, hint);
                    search.last_error = Some(error);
                    return Ok(Duration::ZERO);
                }
            }
            ErrorKind::Overloaded
                if error.field.as_deref() == Some(STORED_BYTES_FIELD) && !search.is_outcome_unknown =>
            {
                return Err(error);
            }
            ErrorKind::Overloaded => {
                let wait =
                    Duration::from_millis(u64::from(error.retry_after_ms.unwrap_or(self.settings.retry_after_ms)));
                search.last_error = Some(error);
                return Ok(wait);
            }
            // A retry hint comes from the leader and applies to the whole shard, so other replicas would not help.
            ErrorKind::Unavailable if error.retry_after_ms.is_some() => return Err(error),
            ErrorKind::Unavailable => {
                self.leaders.invalidate(search.shard, target);
                self.mark_suspect(target);
            }
            ErrorKind::DeadlineExceeded | ErrorKind::Unknown => {
                self.leaders.invalidate(search.shard, target);
                if error.kind == ErrorKind::DeadlineExceeded {
                    self.mark_suspect(target);
                }
                search.is_outcome_unknown = true;
            }
            _ => return Err(error),
        }
        search.last_error = Some(error);
        Ok(search.next_wait(replica_count))
    }

    /// Makes `node` the last choice for `gateway.suspect_ms`.
    pub(crate) fn mark_suspect(&self, node: NodeId) {
        if node != self.local_node_id {
            self.peer_health
                .mark_suspect(node, self.clock.monotonic() + Duration::from_millis(self.settings.suspect_ms));
        }
    }
}

impl LeaderSearch {
    fn new(shard: ShardId, retry_policy: RetryPolicy) -> LeaderSearch {
        LeaderSearch {
            shard,
            retry_policy,
            failure_count: 0,
            backoff: INITIAL_BACKOFF,
            is_outcome_unknown: false,
            last_error: None,
            followed_hints: BTreeSet::new(),
        }
    }

    /// Counts a failure and returns the wait before the next attempt, which is zero until every replica has been tried
    /// in this round.
    fn next_wait(&mut self, replica_count: usize) -> Duration {
        self.failure_count += 1;
        if !self.failure_count.is_multiple_of(replica_count.max(1)) {
            return Duration::ZERO;
        }
        self.followed_hints.clear();
        let wait = self.backoff;
        self.backoff = (wait * 2).min(MAX_BACKOFF);
        wait
    }

    /// Returns the error for a search that has run out of time or attempts.
    fn final_error(&mut self) -> Error {
        let shard = self.shard;
        let last_error = self.last_error.take();
        let detail =
            last_error.as_ref().map_or_else(|| "the deadline had passed".to_owned(), |error| error.message.clone());
        match (self.is_outcome_unknown, self.retry_policy) {
            (true, RetryPolicy::Read) => {
                Error::new(ErrorKind::DeadlineExceeded, format!("read from shard {shard} timed out: {detail}"))
            }
            (true, _) => {
                let message = format!("write to shard {shard} timed out; it may have been applied: {detail}");
                Error::new(ErrorKind::Unknown, message)
            }
            (false, _) => match last_error {
                Some(error) if error.kind == ErrorKind::Overloaded => error,
                _ => Error::new(
                    ErrorKind::Unavailable,
                    format!("shard {shard} has no reachable leader, nothing was done: {detail}"),
                ),
            },
        }
    }
}
