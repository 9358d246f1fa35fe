//! Scatter-gather reads, in which any replica may respond for a shard.
//!
//! Each node gets one call that covers all shards assigned to it. A shard that fails is retried on another replica, and
//! a slow call is hedged. Shards without a result by the deadline are listed in [`ScatterResults::missing`], and the
//! caller decides how to report them.

use super::peer_health::InFlightGuard;
use super::{ShardRouter, plan};
use crate::routing::metadata_view::MetadataView;
use crate::routing::shard_map::ShardMap;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::{Error, ErrorKind, NodeId, Result, ShardId};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, TryFutureExt};
use std::collections::BTreeMap;
use std::time::Duration;

/// One shard's result, with the node that returned it.
#[derive(Clone, Debug)]
pub struct ShardResult<T> {
    pub node: NodeId,
    pub value: T,
}

/// The results and errors of a scatter-gather read, by shard.
#[derive(Clone, Debug)]
pub struct ScatterResults<T> {
    pub by_shard: ShardMap<ShardResult<T>>,
    pub missing: BTreeMap<ShardId, Error>,
}

impl<T> ScatterResults<T> {
    /// Returns the error of a shard that is missing because it has been split. A new view has its children instead.
    pub fn retired_error(&self) -> Option<&Error> {
        self.missing.values().find(|error| error.is_shard_retired())
    }
}

/// The results for several shards in one node's response.
pub type PerShardResults<T> = Vec<(ShardId, Result<T>)>;

/// A read that addresses many shards.
pub struct ScatterRequest<'a, T> {
    pub shards: Vec<ShardId>,
    /// Builds the request for the shards that are assigned to one node.
    pub build_request: &'a (dyn Fn(&[ShardId]) -> ShardRequest + Sync),
    /// Extracts the shards' results from a response, or returns `None` if the response has the wrong type.
    pub extract_results: fn(ShardResponse) -> Option<PerShardResults<T>>,
    /// Selects the replicas to try first, such as those that have loaded the model version.
    pub is_preferred: &'a (dyn Fn(ShardId, NodeId) -> bool + Sync),
}

/// An event during a scatter-gather read. `call` is an index into [`ScatterState::calls`].
enum ScatterEvent {
    Responded {
        call: usize,
        outcome: Result<Box<ShardResponse>>,
    },
    /// The call has taken `hedge_after_ms`, and is hedged if the budget allows.
    Slow {
        call: usize,
    },
    /// The call has taken `force_hedge_after_ms`, and is hedged regardless of the budget.
    Late {
        call: usize,
    },
    DeadlinePassed,
}

struct ScatterCall {
    node: NodeId,
    shards: Vec<ShardId>,
    is_in_flight: bool,
    /// Whether the call's shards have already been sent to other replicas.
    is_hedged: bool,
}

/// The part of a read that depends on the type of its results. Everything else is compiled once.
trait ScatterRead: Send {
    fn build_request(&self, shards: &[ShardId]) -> ShardRequest;

    fn is_preferred(&self, shard: ShardId, node: NodeId) -> bool;

    /// Keeps a response's results for the shards in `pending`, and removes them from it. Returns the shards' errors,
    /// or `None` if the response has the wrong type.
    fn keep_results(
        &mut self,
        node: NodeId,
        response: ShardResponse,
        pending: &mut Vec<ShardId>,
    ) -> Option<Vec<(ShardId, Error)>>;
}

struct TypedRead<'a, T> {
    request: &'a ScatterRequest<'a, T>,
    results: ShardMap<ShardResult<T>>,
}

impl<T: Send> ScatterRead for TypedRead<'_, T> {
    fn build_request(&self, shards: &[ShardId]) -> ShardRequest {
        (self.request.build_request)(shards)
    }

    fn is_preferred(&self, shard: ShardId, node: NodeId) -> bool {
        (self.request.is_preferred)(shard, node)
    }

    fn keep_results(
        &mut self,
        node: NodeId,
        response: ShardResponse,
        pending: &mut Vec<ShardId>,
    ) -> Option<Vec<(ShardId, Error)>> {
        let mut errors = Vec::new();
        for (shard, result) in (self.request.extract_results)(response)? {
            match result {
                Ok(value) => {
                    // A hedged call may already have provided this shard's result.
                    if remove_shard(pending, shard) {
                        self.results.get_or_insert(shard, ShardResult { node, value });
                    }
                }
                Err(error) => errors.push((shard, error)),
            }
        }
        Some(errors)
    }
}

/// Removes a shard from a list, and returns true if it was there. The search starts at the end.
fn remove_shard(shards: &mut Vec<ShardId>, shard: ShardId) -> bool {
    let Some(index) = shards.iter().rposition(|other| *other == shard) else { return false };
    shards.remove(index);
    true
}

/// The state of one scatter-gather read in progress.
struct ScatterState<'a> {
    router: &'a ShardRouter,
    view: &'a MetadataView,
    read: &'a mut dyn ScatterRead,
    deadline: Deadline,
    salt: u64,
    /// The nodes within which the read stays unless one of them fails.
    serving_group: Vec<NodeId>,
    calls: Vec<ScatterCall>,
    in_flight: Vec<Option<InFlightGuard<'a>>>,
    running: FuturesUnordered<BoxFuture<'static, ScatterEvent>>,
    attempted: Vec<(ShardId, NodeId)>,
    /// The shards without a result, in descending order. Results usually ascend, so each removes the last entry.
    pending: Vec<ShardId>,
    /// Errors returned by each shard's replicas, in order of arrival.
    errors: BTreeMap<ShardId, Vec<(NodeId, Error)>>,
    /// The shards that have been split. Their other replicas are not tried.
    retired: Vec<ShardId>,
    /// The shards of which a stale result was discarded. That happens once for each, and its leader is asked next.
    stale: Vec<ShardId>,
}

impl ShardRouter {
    /// Sends `request` to enough nodes to cover its shards, and gathers the results. `salt` breaks ties between equally
    /// good replicas.
    pub async fn scatter_gather<T: Send>(
        &self,
        view: &MetadataView,
        request: &ScatterRequest<'_, T>,
        salt: u64,
        deadline: Deadline,
    ) -> ScatterResults<T> {
        let mut read = TypedRead { request, results: ShardMap::with_capacity(request.shards.len()) };
        let missing = self.scatter(view, &request.shards, &mut read, salt, deadline).await;
        ScatterResults { by_shard: read.results, missing }
    }

    /// Runs a read, and returns the error of each shard that has no result.
    fn scatter<'a>(
        &'a self,
        view: &'a MetadataView,
        shards: &'a [ShardId],
        read: &'a mut dyn ScatterRead,
        salt: u64,
        deadline: Deadline,
    ) -> BoxFuture<'a, BTreeMap<ShardId, Error>> {
        Box::pin(async move {
            let mut pending = shards.to_vec();
            pending.sort_unstable();
            pending.dedup();
            pending.reverse();
            let mut scatter = ScatterState {
                router: self,
                view,
                read,
                deadline,
                salt,
                serving_group: view.collection.serving_group_for(&view.cluster_metadata, self.local_node_id, salt),
                calls: Vec::new(),
                in_flight: Vec::new(),
                running: FuturesUnordered::new(),
                attempted: Vec::new(),
                pending,
                errors: BTreeMap::new(),
                retired: Vec::new(),
                stale: Vec::new(),
            };
            // The calls are queued first, so no timer is ever registered if the local node responds immediately.
            scatter.send_calls(shards.to_vec());
            scatter.schedule_event(deadline.remaining(), ScatterEvent::DeadlinePassed);
            while !scatter.pending.is_empty()
                && scatter.calls.iter().any(|call| call.is_in_flight)
                && let Some(event) = scatter.running.next().await
            {
                if !scatter.handle_event(event) {
                    break;
                }
            }
            let retired = std::mem::take(&mut scatter.retired);
            let mut missing = scatter.finish();
            for shard in retired {
                let error = self.view_after_split(shard, deadline).await.err();
                missing.insert(shard, error.unwrap_or_else(|| Error::shard_retired(shard)));
            }
            missing
        })
    }
}

impl ScatterState<'_> {
    fn schedule_event(&self, wait: Duration, event: ScatterEvent) {
        self.running.push(tokio::time::sleep(wait).map(|()| event).boxed());
    }

    /// Returns the best replicas of a shard among those not tried yet. Healthy ones rank first, then preferred ones,
    /// and then those in the serving group.
    fn candidate_replicas(&self, shard: ShardId) -> Vec<NodeId> {
        if self.stale.contains(&shard)
            && let Some(leader) = self.untried_leader(shard)
        {
            return vec![leader];
        }
        let now = self.router.clock.monotonic();
        let rank = |node: NodeId| {
            let is_unhealthy = !self.view.is_alive(node) || self.router.peer_health.is_suspect(node, now);
            let is_outside_group = !self.serving_group.contains(&node);
            (is_unhealthy && node != self.router.local_node_id, !self.read.is_preferred(shard, node), is_outside_group)
        };
        let mut replicas = self.untried_replicas(self.view, shard);
        // The shard may have been moved or recovered onto other nodes since the request took its view.
        if replicas.is_empty()
            && let Ok(newest_view) = self.router.metadata_view()
        {
            replicas = self.untried_replicas(&newest_view, shard);
        }
        let best_rank = replicas.iter().map(|node| rank(*node)).min();
        replicas.retain(|node| Some(rank(*node)) == best_rank);
        replicas
    }

    fn untried_replicas(&self, view: &MetadataView, shard: ShardId) -> Vec<NodeId> {
        let Some(placement) = view.collection.hosted_shard(shard) else { return Vec::new() };
        let mut replicas = placement.nodes_to_read_from(&self.serving_group);
        replicas.retain(|node| !self.attempted.contains(&(shard, *node)));
        replicas
    }

    fn untried_leader(&self, shard: ShardId) -> Option<NodeId> {
        // Writes that time out on slow disks make a leader suspect, although it serves reads.
        let leader = self.router.leaders.last_confirmed(shard)?;
        let is_usable = self.view.is_alive(leader) && self.read.is_preferred(shard, leader);
        (is_usable && !self.attempted.contains(&(shard, leader))).then_some(leader)
    }

    /// Makes a shard's leader the next replica to ask, and returns true, if there is time to come back to `stale_node`.
    fn redirect_to_leader(&mut self, shard: ShardId, stale_node: NodeId) -> bool {
        let has_time = self.deadline.remaining() > 2 * Duration::from_millis(self.router.settings.force_hedge_after_ms);
        if !has_time || self.stale.contains(&shard) || self.untried_leader(shard).is_none() {
            return false;
        }
        self.stale.push(shard);
        self.attempted.retain(|attempt| *attempt != (shard, stale_node));
        true
    }

    /// Chooses a node for each of `shards` that still has an untried replica.
    fn plan_calls(&self, shards: Vec<ShardId>) -> BTreeMap<NodeId, Vec<ShardId>> {
        let local_node = self.router.local_node_id;
        let is_served_locally = |shard: &ShardId| {
            let placement = self.view.collection.hosted_shard(*shard);
            let mut replicas =
                placement.iter().flat_map(|placement| placement.replicas.iter().chain(&placement.serving_replicas));
            replicas.any(|replica| replica.node == local_node) && self.read.is_preferred(*shard, local_node)
        };
        // Most reads stay on this node, and ranking all replicas of many shards would cost more than some of them do.
        if self.calls.is_empty() && !shards.is_empty() && shards.iter().all(is_served_locally) {
            return BTreeMap::from([(local_node, shards)]);
        }
        let candidates = shards.into_iter().map(|shard| (shard, self.candidate_replicas(shard))).collect();
        plan::assign_shards_to_nodes(&candidates, local_node, &self.router.peer_health.in_flight_counts(), self.salt)
    }

    /// Sends calls for those of `shards` that still have an untried replica.
    fn send_calls(&mut self, shards: Vec<ShardId>) {
        for (node, shards) in self.plan_calls(shards) {
            let request = self.read.build_request(&shards);
            let body = request.encode();
            let call = self.calls.len();
            self.attempted.extend(shards.iter().map(|shard| (*shard, node)));
            self.in_flight.push(Some(self.router.peer_health.start_call(node)));
            let response = self.router.peer_client.call_shard(node, body, self.deadline).map_ok(Box::new);
            self.running.push(response.map(move |outcome| ScatterEvent::Responded { call, outcome }).boxed());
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

    /// Handles one event, and returns false if the deadline has passed.
    fn handle_event(&mut self, event: ScatterEvent) -> bool {
        match event {
            ScatterEvent::Responded { call, outcome } => self.handle_response(call, outcome),
            ScatterEvent::Slow { call } => {
                if self.can_hedge(call) && self.router.peer_health.try_take_hedge_token() {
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

    /// Returns whether a hedge could help a call: it is in flight, and one of its pending shards has an untried
    /// replica.
    fn can_hedge(&self, call: usize) -> bool {
        let call = &self.calls[call];
        call.is_in_flight
            && call
                .shards
                .iter()
                .any(|shard| self.pending.contains(shard) && !self.candidate_replicas(*shard).is_empty())
    }

    /// Sends a call's pending shards to other replicas, unless that was already done.
    fn hedge(&mut self, call: usize) {
        if self.calls[call].is_hedged {
            return;
        }
        self.calls[call].is_hedged = true;
        let shards = self.calls[call].shards.iter().copied().filter(|shard| self.pending.contains(shard)).collect();
        self.send_calls(shards);
    }

    fn handle_response(&mut self, call: usize, outcome: Result<Box<ShardResponse>>) {
        self.calls[call].is_in_flight = false;
        self.in_flight[call] = None;
        let node = self.calls[call].node;
        let shard_errors = outcome.and_then(|mut response| {
            if let ShardResponse::Hits(results) = &mut *response {
                results.retain(|(shard, hits)| {
                    let is_stale = hits.as_ref().is_ok_and(|hits| hits.is_stale);
                    !(is_stale && self.redirect_to_leader(*shard, node))
                });
            }
            self.read
                .keep_results(node, *response, &mut self.pending)
                .ok_or_else(|| Error::new(ErrorKind::Internal, "a shard sent an unexpected response"))
        });
        match shard_errors {
            Ok(shard_errors) => {
                self.router.peer_health.clear_suspicion(node);
                for (shard, error) in shard_errors {
                    self.record_error(shard, node, error);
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

        if self.pending.is_empty() {
            return;
        }
        // Retry the shards that this call left pending, except those that a hedge is already fetching.
        if self.calls[call].is_hedged {
            let shards = self.calls[call].shards.iter().copied();
            let unserved = shards.filter(|shard| self.pending.contains(shard) && !self.is_in_flight(*shard)).collect();
            self.send_calls(unserved);
        } else {
            self.hedge(call);
        }
    }

    fn is_in_flight(&self, shard: ShardId) -> bool {
        self.calls.iter().any(|call| call.is_in_flight && call.shards.contains(&shard))
    }

    fn record_error(&mut self, shard: ShardId, node: NodeId, error: Error) {
        if error.is_shard_retired() && remove_shard(&mut self.pending, shard) {
            self.retired.push(shard);
        }
        self.errors.entry(shard).or_default().push((node, error));
    }

    fn finish(mut self) -> BTreeMap<ShardId, Error> {
        let mut missing = BTreeMap::new();
        for shard in self.pending {
            let errors = self.errors.remove(&shard).unwrap_or_default();
            missing.insert(shard, combine_replica_errors(shard, errors));
        }
        missing
    }
}

/// Combines the errors of the replicas of `shard` into one, which takes the kind of the last.
fn combine_replica_errors(shard: ShardId, errors: Vec<(NodeId, Error)>) -> Error {
    let reasons: Vec<String> = errors.iter().map(|(node, error)| format!("node {node}: {}", error.message)).collect();
    match errors.into_iter().next_back() {
        None => Error::new(ErrorKind::DeadlineExceeded, format!("no replica of shard {shard} answered in time")),
        Some((_, last_error)) => {
            let message = format!("no replica of shard {shard} answered: {}", reasons.join("; "));
            Error { message, ..last_error }
        }
    }
}
