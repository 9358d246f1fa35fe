//! Reads of many shards, any replica each: one call a node, failed parts asked of other replicas, slow ones hedged.
//!
//! A part that nobody answers within the deadline is in [`ScatterResults::missing`]; it is the caller's to say so.

use super::ShardRouter;
use crate::recommend::plan;
use crate::routing::metadata_view::MetadataView;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_types::{Error, ErrorKind, NodeId, Result, ShardId, codec};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Decoding more than this takes long enough for others to notice.
const MAX_INLINE_DECODE_BYTES: usize = 256 << 10;

/// One shard's part of an answer, with who gave it.
#[derive(Clone, Debug)]
pub(crate) struct ShardResult<T> {
    pub(crate) node: NodeId,
    pub(crate) value: T,
}

/// The answers and errors of a scatter, by shard.
#[derive(Clone, Debug)]
pub(crate) struct ScatterResults<T> {
    pub(crate) by_shard: BTreeMap<ShardId, ShardResult<T>>,
    pub(crate) missing: BTreeMap<ShardId, Error>,
}

/// An answer by shard, as it is on the wire.
pub(crate) type PerShardResults<T> = Vec<(ShardId, Result<T>)>;

/// A question to many shards.
pub(crate) struct ScatterRequest<'a, T> {
    pub(crate) shards: Vec<ShardId>,
    /// The request that covers some of them.
    pub(crate) build_request: &'a (dyn Fn(&[ShardId]) -> ShardRequest + Sync),
    /// Takes the parts out of an answer; `None` if it is an answer to something else.
    pub(crate) extract_results: fn(ShardResponse) -> Option<PerShardResults<T>>,
    /// Replicas to ask before others (which hold the version).
    pub(crate) is_preferred: &'a (dyn Fn(ShardId, NodeId) -> bool + Sync),
}

enum ScatterEvent {
    Responded {
        call: usize,
        outcome: Result<bytes::Bytes>,
    },
    /// Worth a hedge, if the budget allows.
    Slow {
        call: usize,
    },
    /// Too late to wait any longer.
    Late {
        call: usize,
    },
    DeadlinePassed,
}

struct ScatterCall {
    node: NodeId,
    shards: Vec<ShardId>,
    is_in_flight: bool,
    /// Other replicas were asked already.
    is_hedged: bool,
}

/// One question under way.
struct ScatterState<'a, 'q, T> {
    router: &'a ShardRouter,
    view: &'a MetadataView,
    request: &'a ScatterRequest<'q, T>,
    deadline: Deadline,
    salt: u64,
    calls: Vec<ScatterCall>,
    in_flight: Vec<Option<super::peer_health::InFlightGuard<'a>>>,
    running: FuturesUnordered<BoxFuture<'static, ScatterEvent>>,
    attempted: BTreeSet<(ShardId, NodeId)>,
    pending: BTreeSet<ShardId>,
    /// Errors returned by each shard's replicas, in order of arrival.
    errors: BTreeMap<ShardId, Vec<(NodeId, Error)>>,
    results: BTreeMap<ShardId, ShardResult<T>>,
}

impl ShardRouter {
    /// Asks `question` of enough nodes to cover its shards.
    pub(crate) async fn scatter_gather<T>(
        &self,
        view: &MetadataView,
        question: &ScatterRequest<'_, T>,
        salt: u64,
        deadline: Deadline,
    ) -> ScatterResults<T> {
        let mut scatter = ScatterState {
            router: self,
            view,
            request: question,
            deadline,
            salt,
            calls: Vec::new(),
            in_flight: Vec::new(),
            running: FuturesUnordered::new(),
            attempted: BTreeSet::new(),
            pending: question.shards.iter().copied().collect(),
            errors: BTreeMap::new(),
            results: BTreeMap::new(),
        };
        // Calls first: where this node answers at once, no timer is ever set.
        scatter.send_calls(question.shards.clone());
        scatter.schedule_event(deadline.remaining(), ScatterEvent::DeadlinePassed);
        while !scatter.pending.is_empty()
            && scatter.calls.iter().any(|call| call.is_in_flight)
            && let Some(event) = scatter.running.next().await
        {
            if !scatter.handle_event(event) {
                break;
            }
        }
        scatter.finish()
    }
}

impl<T> ScatterState<'_, '_, T> {
    fn schedule_event(&self, wait: Duration, event: ScatterEvent) {
        self.running.push(tokio::time::sleep(wait).map(|()| event).boxed());
    }

    /// Replicas of the shard that were not asked, the most promising class of them.
    fn candidate_replicas(&self, shard: ShardId) -> Vec<NodeId> {
        let now = self.router.clock.monotonic();
        let class = |node: NodeId| {
            let is_doubtful = !self.view.is_alive(node) || self.router.peer_health.is_suspect(node, now);
            (is_doubtful && node != self.router.local_node_id, !(self.request.is_preferred)(shard, node))
        };
        let replicas = self.view.replica_nodes(shard);
        let untried = || replicas.iter().copied().filter(|node| !self.attempted.contains(&(shard, *node)));
        let best = untried().map(class).min();
        untried().filter(|node| Some(class(*node)) == best).collect()
    }

    /// Asks for `shards` wherever there is somebody left to ask.
    fn send_calls(&mut self, shards: Vec<ShardId>) {
        let wanted: BTreeMap<ShardId, Vec<NodeId>> =
            shards.into_iter().map(|shard| (shard, self.candidate_replicas(shard))).collect();
        for (node, shards) in plan::assign_shards_to_nodes(
            &wanted,
            self.router.local_node_id,
            &self.router.peer_health.in_flight_counts(),
            self.salt,
        ) {
            let request = (self.request.build_request)(&shards);
            let body = codec::encode(&request);
            let call = self.calls.len();
            self.attempted.extend(shards.iter().map(|shard| (*shard, node)));
            self.in_flight.push(Some(self.router.peer_health.start_call(node)));
            let answer = self.router.peer_client.call(node, ServiceId::Shard, body, self.deadline);
            self.running.push(answer.map(move |outcome| ScatterEvent::Responded { call, outcome }).boxed());
            self.schedule_event(
                Duration::from_millis(self.router.settings.hedge_after_ms),
                ScatterEvent::Slow { call },
            );
            self.schedule_event(
                Duration::from_millis(self.router.settings.force_hedge_after_ms),
                ScatterEvent::Late { call },
            );
            self.calls.push(ScatterCall { node, shards, is_in_flight: true, is_hedged: false });
        }
    }

    /// Returns whether to go on.
    fn handle_event(&mut self, event: ScatterEvent) -> bool {
        match event {
            ScatterEvent::Responded { call, outcome } => self.handle_response(call, outcome),
            ScatterEvent::Slow { call } => {
                // A hedge that nobody could answer would waste the budget.
                let is_worth = self.calls[call].is_in_flight
                    && self.calls[call]
                        .shards
                        .iter()
                        .any(|shard| self.pending.contains(shard) && !self.candidate_replicas(*shard).is_empty());
                if is_worth && self.router.peer_health.try_take_hedge_token() {
                    metrics::counter!("docent_hedges_total").increment(1);
                    self.hedge(call);
                }
            }
            ScatterEvent::Late { call } if self.calls[call].is_in_flight => {
                self.router.mark_suspect(self.calls[call].node);
                self.hedge(call);
            }
            ScatterEvent::Late { .. } => {}
            ScatterEvent::DeadlinePassed => return false,
        }
        true
    }

    fn hedge(&mut self, call: usize) {
        if !std::mem::replace(&mut self.calls[call].is_hedged, true) {
            let shards = self.calls[call].shards.iter().copied().filter(|shard| self.pending.contains(shard)).collect();
            self.send_calls(shards);
        }
    }

    fn handle_response(&mut self, call: usize, outcome: Result<bytes::Bytes>) {
        self.calls[call].is_in_flight = false;
        self.in_flight[call] = None;
        let node = self.calls[call].node;
        let parts = outcome.and_then(|bytes| {
            let response: ShardResponse = block_in_place_if(bytes.len() > MAX_INLINE_DECODE_BYTES, || {
                codec::decode("the shards' answer", &bytes)
            })?;
            (self.request.extract_results)(response)
                .ok_or_else(|| Error::new(ErrorKind::Internal, "a shard sent an unexpected response"))
        });
        match parts {
            Ok(parts) => {
                self.router.peer_health.clear_suspicion(node);
                for (shard, part) in parts {
                    match part {
                        Ok(value) if self.pending.remove(&shard) => {
                            drop(self.results.insert(shard, ShardResult { node, value }))
                        }
                        Ok(_) => {}
                        Err(error) => self.record_error(shard, node, error),
                    }
                }
            }
            Err(error) => {
                if matches!(error.kind, ErrorKind::Unavailable | ErrorKind::DeadlineExceeded | ErrorKind::Unknown) {
                    self.router.mark_suspect(node);
                }
                for shard in self.calls[call].shards.clone() {
                    self.record_error(shard, node, error.clone());
                }
            }
        }
        // What this call left open, and no hedge asks for already.
        if !self.calls[call].is_hedged {
            self.hedge(call);
        } else {
            let idle = |shard: &&ShardId| {
                let is_asked = self.calls.iter().any(|call| call.is_in_flight && call.shards.contains(shard));
                self.pending.contains(shard) && !is_asked
            };
            let left = self.calls[call].shards.iter().filter(idle).copied().collect();
            self.send_calls(left);
        }
    }

    fn record_error(&mut self, shard: ShardId, node: NodeId, error: Error) {
        self.errors.entry(shard).or_default().push((node, error));
    }

    fn finish(mut self) -> ScatterResults<T> {
        let mut error = |shard| combine_replica_errors(shard, self.errors.remove(&shard).unwrap_or_default());
        let missing = self.pending.iter().map(|shard| (*shard, error(*shard))).collect();
        ScatterResults { by_shard: self.results, missing }
    }
}

/// Combines the errors of the replicas of `shard` into one, which takes the kind of the last.
fn combine_replica_errors(shard: ShardId, said: Vec<(NodeId, Error)>) -> Error {
    let reasons: Vec<String> = said.iter().map(|(node, error)| format!("node {node}: {}", error.message)).collect();
    match said.into_iter().next_back() {
        None => Error::new(ErrorKind::DeadlineExceeded, format!("no replica of shard {shard} answered in time")),
        Some((_, last)) => {
            let message = format!("no replica of shard {shard} answered: {}", reasons.join("; "));
            Error { message, ..last }
        }
    }
}
