//! Finding who answers: the leader of a shard ([`ShardRouter::leader`]), or any replica of many shards ([`scatter`]).
//!
//! | module | owns |
//! |---|---|
//! | [`leaders`] | which replica leads, as far as is known |
//! | [`health`] | load, suspicion, the hedging budget |
//! | [`scatter`] | reads of many shards with retries and hedges |

pub(crate) mod leader_cache;
pub(crate) mod peer_health;
pub(crate) mod scatter;

use crate::routing::metadata_view::MetadataView;
use crate::settings::GatewaySettings;
use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_rpc::PeerClient;
use docent_rpc::peer_client::ChunkStream;
use docent_runtime::{Clock, Deadline};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, NodeId, Result, ShardId, codec};
use futures::StreamExt;
use futures::future::BoxFuture;
use leader_cache::LeaderCache;
use peer_health::PeerHealth;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The retry policy for a request whose outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// A read: ask again anywhere.
    Read,
    /// A write that the state machine recognises when it comes twice: events by their id, others by their number.
    Deduplicated,
    /// A write without either, as a planted bug makes it: a late first copy could undo a newer write, so the client is told that the outcome is
    /// unknown.
    Never,
}

/// The first wait when every replica was asked in vain; doubles up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
/// An election takes about a second: five looks at it are enough.
const MAX_BACKOFF: Duration = Duration::from_millis(200);
/// A search that another one does the asking for looks again by itself after this.
const MAX_LEADER_LOOKUP_WAIT: Duration = Duration::from_millis(500);
/// A try is not cut shorter than this.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);

/// Routes requests to nodes.
pub(crate) struct ShardRouter {
    pub(crate) peer_client: Arc<dyn PeerClient>,
    pub(crate) local_node_id: NodeId,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: Arc<GatewaySettings>,
    pub(crate) leaders: LeaderCache,
    pub(crate) peer_health: PeerHealth,
}

/// The state of one search for a leader.
struct LeaderSearch {
    shard: ShardId,
    retry_policy: RetryPolicy,
    failure_count: usize,
    backoff: Duration,
    /// Some try may have been carried out.
    is_outcome_unknown: bool,
    last_error: Option<Error>,
    /// Hints followed in this round.
    followed_hints: BTreeSet<NodeId>,
}

impl ShardRouter {
    /// The catalog as this node knows it.
    pub(crate) fn metadata_view(&self) -> Result<MetadataView> {
        MetadataView::new(self.cluster_metadata.borrow().clone())
    }

    /// Asks the leader of `shard`, searching for it within the deadline and the settings' number of tries.
    ///
    /// # Errors
    /// The leader's own; `Unavailable` when no leader was found (nothing was done); `Unknown` when a write may have been carried out.
    pub(crate) async fn call_leader(
        &self,
        shard: ShardId,
        request: &ShardRequest,
        repeat: RetryPolicy,
        deadline: Deadline,
    ) -> Result<ShardResponse> {
        let body = codec::encode(request);
        let ask = |to: NodeId, within: Deadline| self.peer_client.call(to, ServiceId::Shard, body.clone(), within);
        let bytes = self.call_with_leader_search(shard, repeat, deadline, ask).await?;
        codec::decode("the shard's answer", &bytes)
    }

    /// Opens a stream at the leader of `shard`; failures before its first chunk are tried elsewhere.
    pub(crate) async fn stream_from_leader(
        &self,
        shard: ShardId,
        service: ServiceId,
        body: Bytes,
        deadline: Deadline,
    ) -> Result<ChunkStream> {
        let ask = |to: NodeId, within: Deadline| -> BoxFuture<'static, Result<ChunkStream>> {
            let opening = self.peer_client.fetch(to, service, body.clone(), within);
            Box::pin(async move {
                let mut chunks = opening.await?;
                match chunks.next().await {
                    None => Ok(futures::stream::empty().boxed()),
                    Some(Err(error)) => Err(error),
                    Some(Ok(first)) => Ok(futures::stream::iter([Ok(first)]).chain(chunks).boxed()),
                }
            })
        };
        self.call_with_leader_search(shard, RetryPolicy::Read, deadline, ask).await
    }

    async fn call_with_leader_search<T>(
        &self,
        shard: ShardId,
        repeat: RetryPolicy,
        deadline: Deadline,
        ask: impl Fn(NodeId, Deadline) -> BoxFuture<'static, Result<T>>,
    ) -> Result<T> {
        let mut search = LeaderSearch {
            shard,
            retry_policy: repeat,
            failure_count: 0,
            backoff: INITIAL_BACKOFF,
            is_outcome_unknown: false,
            last_error: None,
            followed_hints: BTreeSet::new(),
        };
        let mut scout = None;
        let mut seen = self.leaders.leader_discovery_count(shard);
        // An election takes as long as it takes: tries are only counted where nothing was waited for in between.
        let mut tries = 0;
        while tries < self.settings.leader_attempts_max && !deadline.has_passed() {
            tries += 1;
            let replicas = self.replicas_by_health(shard);
            let Some(target) = self.next_target(&search, &replicas) else {
                return Err(Error::new(
                    ErrorKind::Unavailable,
                    format!("shard {shard} is not placed in this node's catalog yet"),
                ));
            };
            let within = match repeat {
                RetryPolicy::Never => deadline,
                RetryPolicy::Read | RetryPolicy::Deduplicated => {
                    deadline.at_most((deadline.remaining() / 3).max(MIN_ATTEMPT_TIMEOUT))
                }
            };
            let call = self.peer_health.start_call(target);
            let outcome = within.run_with_timeout("the shard's answer", ask(target, within)).await;
            drop(call);
            match outcome {
                Ok(answer) => {
                    self.peer_health.clear_suspicion(target);
                    self.leaders.confirm(shard, target, search.failure_count > 0);
                    return Ok(answer);
                }
                Err(error) => {
                    let is_overload = error.kind == ErrorKind::Overloaded;
                    let mut wait = self.handle_failure(&mut search, target, replicas.len(), error)?;
                    if wait.is_zero() {
                        continue;
                    }
                    if !is_overload {
                        scout = scout.or_else(|| self.leaders.try_acquire_lookup_permit(shard));
                        wait = if scout.is_some() { wait } else { MAX_LEADER_LOOKUP_WAIT };
                    }
                    tokio::select! {
                        () = tokio::time::sleep(wait.min(deadline.remaining())) => {} // the next round
                        () = self.leaders.wait_for_discovery(shard, seen), if !is_overload => {}
                    }
                    seen = self.leaders.leader_discovery_count(shard);
                    tries = if is_overload { tries } else { 0 };
                }
            }
        }
        Err(search.final_error())
    }

    /// Replicas by the catalog, those presumed dead or late last.
    fn replicas_by_health(&self, shard: ShardId) -> Vec<NodeId> {
        let Ok(view) = self.metadata_view() else { return Vec::new() };
        let now = self.clock.monotonic();
        let mut replicas = view.replica_nodes(shard);
        replicas.sort_by_key(|node| (!view.is_alive(*node), self.peer_health.is_suspect(*node, now)));
        replicas
    }

    /// The presumed leader, else the replicas in turn. A replica that has just moved leads before this node's catalog shows it.
    fn next_target(&self, search: &LeaderSearch, replicas: &[NodeId]) -> Option<NodeId> {
        let known = self.leaders.get(search.shard);
        known.or_else(|| replicas.get(search.failure_count % replicas.len().max(1)).copied())
    }

    /// Digests a failed try: how long to wait before the next, or the error to give up with.
    fn handle_failure(
        &self,
        search: &mut LeaderSearch,
        target: NodeId,
        replicas: usize,
        error: Error,
    ) -> Result<Duration> {
        match error.kind {
            ErrorKind::NotLeader | ErrorKind::WrongShard => {
                self.leaders.invalidate(search.shard, target);
                // Two deposed replicas may each hint at the other: a hint is followed once a round.
                if let Some(hint) = error.hint.filter(|hint| *hint != target)
                    && search.followed_hints.insert(hint)
                {
                    self.leaders.record_hint(search.shard, hint);
                    search.last_error = Some(error);
                    return Ok(Duration::ZERO);
                }
            }
            ErrorKind::Overloaded => {
                let wait =
                    Duration::from_millis(u64::from(error.retry_after_ms.unwrap_or(self.settings.retry_after_ms)));
                search.last_error = Some(error);
                return Ok(wait);
            }
            // The leader speaks for the whole shard.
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
                if search.retry_policy == RetryPolicy::Never {
                    search.last_error = Some(error);
                    return Err(search.final_error());
                }
            }
            _ => return Err(error),
        }
        search.last_error = Some(error);
        Ok(search.next_wait(replicas))
    }

    /// Asks `node` last for a while.
    pub(crate) fn mark_suspect(&self, node: NodeId) {
        if node != self.local_node_id {
            self.peer_health
                .mark_suspect(node, self.clock.monotonic() + Duration::from_millis(self.settings.suspect_ms));
        }
    }
}

impl LeaderSearch {
    /// No wait while there are replicas not asked in this round.
    fn next_wait(&mut self, replicas: usize) -> Duration {
        self.failure_count += 1;
        if !self.failure_count.is_multiple_of(replicas.max(1)) {
            return Duration::ZERO;
        }
        self.followed_hints.clear();
        let wait = self.backoff;
        self.backoff = (wait * 2).min(MAX_BACKOFF);
        wait
    }

    /// The error once time or tries are used up.
    fn final_error(&mut self) -> Error {
        let shard = self.shard;
        let last = self.last_error.take();
        let detail = last.as_ref().map_or_else(|| "the deadline had passed".to_owned(), |error| error.message.clone());
        match (self.is_outcome_unknown, self.retry_policy) {
            (true, RetryPolicy::Read) => {
                Error::new(ErrorKind::DeadlineExceeded, format!("shard {shard} gave no answer in time: {detail}"))
            }
            (true, _) => {
                let message = format!("shard {shard} did not confirm the write in time and may have kept it: {detail}");
                Error::new(ErrorKind::Unknown, message)
            }
            (false, _) => match last {
                Some(error) if error.kind == ErrorKind::Overloaded => error,
                _ => Error::new(
                    ErrorKind::Unavailable,
                    format!("shard {shard} has no reachable leader, nothing was done: {detail}"),
                ),
            },
        }
    }
}
