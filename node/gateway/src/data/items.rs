//! Reads and writes the records of items.
//!
//! Any replica of an item shard serves queries. A write that hides an item therefore returns only when every replica
//! has applied it or has stopped serving.

mod product_buckets;

use crate::gateway::Gateway;
use crate::routing::concurrent::join_all;
use crate::routing::metadata_view::MetadataView;
use crate::routing::router::RetryPolicy;
use crate::routing::router::scatter::{PerShardResults, ScatterRequest};
use crate::routing::splits::retry_after_splits;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{
    ItemReadRequest, PopularityCountsChunk, ReadKind, ShardRequest, ShardResponse, unexpected_shard_response,
};
use docent_runtime::Deadline;
use docent_types::command::{ItemCommand, ItemOutcome};
use docent_types::item::{Item, ItemState};
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, ItemId, LogPosition, NodeId, Result, ShardId, codec};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Interval between polls of a replica's applied index. A follower learns of a commit with the next heartbeat, within
/// 250 ms.
const APPLIED_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A committed write to an item shard.
pub struct WrittenItems {
    pub position: LogPosition,
    pub outcome: ItemOutcome,
    /// The nodes that, according to the shard's leader, may serve its items.
    pub holders: Vec<NodeId>,
}

/// Returns the read of metadata, with the attributes of a store if one is given.
fn metadata_read(store_code: Option<&str>) -> ReadKind {
    match store_code {
        Some(code) => ReadKind::StoreMetadata { store_code: code.to_owned() },
        None => ReadKind::Metadata,
    }
}

/// The items of one shard in the order in which they were requested, with `None` for one that does not exist. The list
/// ends early if the response is full.
pub(crate) type ShardItemStates = Vec<Option<ItemState>>;

/// Reads and writes the item shards.
#[derive(Clone, Copy)]
pub struct ItemAccess<'a> {
    gateway: &'a Gateway,
    store_code: Option<&'a str>,
}

impl<'a> ItemAccess<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway, store_code: None }
    }

    /// Returns the attribute whose value the tombstone of a deleted variant is to keep.
    pub fn product_attribute_for_tombstones(self) -> Option<String> {
        if !self.gateway.newest_metadata().supports(Feature::DeletedVariantProducts) {
            return None;
        }
        self.gateway.collection().served_product_attribute(None).map(str::to_owned)
    }

    /// Makes [`ItemAccess::find_item`] return the attributes that the item has in a store.
    pub fn in_store(self, store_code: Option<&'a str>) -> Self {
        Self { store_code, ..self }
    }

    /// Builds the request for one item's metadata.
    fn metadata_request(self, shard: ShardId, item_id: &ItemId) -> ShardRequest {
        ShardRequest::ReadItems(ItemReadRequest {
            kind: metadata_read(self.store_code),
            shards: vec![(shard, vec![item_id.clone()])],
        })
    }

    pub fn find_item(self, item_id: &'a ItemId, deadline: Deadline) -> BoxFuture<'a, Result<ItemState>> {
        Box::pin(async move { retry_after_splits(|| self.find_item_in_current_shard(item_id, deadline)).await })
    }

    async fn find_item_in_current_shard(self, item_id: &ItemId, deadline: Deadline) -> Result<ItemState> {
        let view = &self.gateway.metadata_view()?;
        let shard = view.item_shard(item_id)?;
        let leader = self.gateway.router().leaders.get(shard);
        let request = ScatterRequest {
            shards: vec![shard],
            build_request: &|_| self.metadata_request(shard, item_id),
            extract_results: extract_item_states,
            is_preferred: &|_, node| Some(node) == leader,
        };
        let results = self
            .gateway
            .router()
            .scatter_gather(view, &request, self.gateway.id_generator().next_u64(), deadline)
            .await;
        let found = match (results.by_shard.get(&shard), results.missing.get(&shard)) {
            (Some(result), _) => result.value.first().cloned().flatten(),
            (None, error) => {
                let no_response =
                    || Error::new(ErrorKind::Unavailable, format!("no replica of shard {shard} answered"));
                return Err(error.cloned().unwrap_or_else(no_response));
            }
        };
        match found {
            Some(state) => Ok(state),
            // The replica may be a lagging follower, so ask all replicas before reporting that the item is missing.
            None => self.find_item_on_any_replica(view, shard, item_id, deadline).await,
        }
    }

    async fn find_item_on_any_replica(
        self,
        view: &MetadataView,
        shard: ShardId,
        item_id: &ItemId,
        deadline: Deadline,
    ) -> Result<ItemState> {
        let request = self.metadata_request(shard, item_id);
        let body = request.encode();
        let call_deadline = deadline.at_most(Duration::from_millis(self.gateway.settings().force_hedge_after_ms));
        let calls = view.replica_nodes(shard).into_iter().map(|node| {
            let call = self.gateway.router().peer_client.call(node, ServiceId::Shard, body.clone(), call_deadline);
            async move {
                call_deadline.run_with_timeout("the item", call).await.and_then(|bytes| ShardResponse::decode(&bytes))
            }
        });
        for response in join_all(calls).await.into_iter().flatten() {
            for (_shard, states) in extract_item_states(response).unwrap_or_default() {
                if states.as_ref().is_err_and(Error::is_shard_retired) {
                    self.gateway.router().view_after_split(shard, deadline).await?;
                    return Err(Error::shard_retired(shard));
                }
                if let Some(state) = states.unwrap_or_default().into_iter().flatten().next() {
                    return Ok(state);
                }
            }
        }
        Err(no_such_item())
    }

    /// Waits until every replica has either applied `position` or been unreachable for so long that it has stopped
    /// serving.
    pub fn wait_for_all_replicas(
        self,
        view: &'a MetadataView,
        position: LogPosition,
        holders: Vec<NodeId>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let stale_at = self.staleness_deadline();
            // Even after a slow commit, there must be enough time for an unreachable replica to stop serving.
            let deadline = deadline.max(stale_at);
            // During a replica move, other gateways may route by an older or newer placement than `view`.
            let mut nodes = BTreeSet::from_iter(holders);
            if let Some(placement) = view.collection.hosted_shard(position.shard) {
                nodes.extend(placement.replicas.iter().chain(&placement.serving_replicas).map(|replica| replica.node));
            }

            // A replica of the shard's parent serves its copy of the item until it learns that it has retired. No index
            // is high enough for it, so the wait ends only when it has stopped serving.
            let parents = self
                .undeleted_ancestors(position.shard)
                .into_iter()
                .map(|shard| LogPosition { shard, index: u64::MAX });
            let mut waits = Vec::new();
            for position in parents.chain([position]) {
                waits.extend(nodes.iter().map(|node| self.wait_until_applied(*node, position, stale_at, deadline)));
            }
            join_all(waits).await.into_iter().collect()
        })
    }

    /// Returns the ancestors of a shard of which some node may still have a replica.
    fn undeleted_ancestors(self, shard: ShardId) -> Vec<ShardId> {
        let metadata = self.gateway.newest_metadata();
        let collection = self.gateway.collection_in(&metadata);
        let mut ancestors = collection.ancestors(shard);
        ancestors.retain(|ancestor| {
            collection.shards.contains_key(ancestor)
                || metadata.pending_deletions.values().any(|deletion| deletion.shard == *ancestor)
        });
        ancestors
    }

    /// Returns the time at which a replica that stays unreachable from now on will have stopped serving.
    fn staleness_deadline(self) -> Deadline {
        Deadline::after(Duration::from_millis(self.gateway.settings().staleness_ms_max))
    }

    /// Polls `node` until it has applied `position`.
    ///
    /// A node that is unreachable or returns errors is waited for until `stale_at`. A node that reports that it is
    /// lagging is still in contact with its leader and may still serve the item, so each such report moves `stale_at`
    /// forward.
    ///
    /// # Errors
    /// `Unknown` if `deadline` passes while the replica may still serve the item.
    async fn wait_until_applied(
        self,
        node: NodeId,
        position: LogPosition,
        mut stale_at: Deadline,
        deadline: Deadline,
    ) -> Result<()> {
        loop {
            let is_last_poll = deadline.has_passed();
            match self.fetch_applied_index(node, position.shard, deadline).await {
                Ok(index) if index >= position.index => return Ok(()),
                Ok(_) => stale_at = self.staleness_deadline(),
                Err(error) if self.is_replica_gone(node, position.shard, &error) => return Ok(()),
                Err(_) if stale_at.has_passed() => return Ok(()),
                Err(_) => {}
            }
            if is_last_poll {
                let shard = position.shard;
                let message =
                    format!("node {node} has not applied the write to shard {shard} yet and may show the item");
                return Err(Error::new(ErrorKind::Unknown, message));
            }
            tokio::time::sleep(APPLIED_POLL_INTERVAL.min(deadline.remaining())).await;
        }
    }

    /// Returns true if `error` shows that the node's replica has been retired or removed.
    ///
    /// A node that is starting also responds with `WrongShard`, until it has opened its replicas. It is not gone, so
    /// the caller goes on waiting for it.
    fn is_replica_gone(self, node: NodeId, shard: ShardId, error: &Error) -> bool {
        let metadata = self.gateway.newest_metadata();
        let placement = metadata.hosted_shard(shard);
        let is_assigned = placement.is_some_and(|shard| shard.is_on_node(node));
        error.is_shard_retired() || (error.kind == ErrorKind::WrongShard && !is_assigned)
    }

    /// Fetches the log index up to which `node` has applied `shard`.
    async fn fetch_applied_index(self, node: NodeId, shard: ShardId, deadline: Deadline) -> Result<u64> {
        let body = ShardRequest::GetAppliedIndexes { shards: vec![shard] }.encode();
        let call_deadline = deadline.at_most(Duration::from_millis(self.gateway.settings().force_hedge_after_ms));
        let call = self.gateway.router().peer_client.call(node, ServiceId::Shard, body, call_deadline);
        let response = call_deadline.run_with_timeout("the applied index", call).await?;
        if let ShardResponse::AppliedIndexes(shards) = ShardResponse::decode(&response)?
            && let Some((_, applied)) = shards.into_iter().find(|(reported_shard, _)| *reported_shard == shard)
        {
            return applied;
        }
        Err(Error::new(ErrorKind::Internal, format!("node {node} did not report the applied index of shard {shard}")))
    }

    /// Fetches a user shard's popularity counts. `known_digests` has a digest for each virtual worker of items, and
    /// only the chunks whose digest differs are returned.
    ///
    /// # Errors
    /// `Unavailable` if the shard has no leader; `DeadlineExceeded` while it is still counting.
    pub fn fetch_popularity_counts(
        self,
        shard: ShardId,
        known_digests: Vec<(u16, u64)>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Vec<PopularityCountsChunk>>> {
        Box::pin(async move {
            let request = ShardRequest::GetPopularityCounts { shard, known_digests };
            match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                ShardResponse::PopularityCounts(chunks) => Ok(chunks),
                _ => Err(unexpected_shard_response(shard)),
            }
        })
    }

    /// Commits a command under a new idempotency key, so that it can be retried on the next leader if this one does not
    /// respond.
    pub fn write_items_idempotently(
        self,
        shard: ShardId,
        command: ItemCommand,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<WrittenItems>> {
        Box::pin(async move {
            let idempotency_key = self.gateway.id_generator().next_u64();
            let command = ItemCommand::Idempotent {
                idempotency_key,
                command: Box::new(command),
                timing: Some(self.gateway.write_timing()),
            };
            let request = ShardRequest::WriteItems { shard, command };
            match self.gateway.router().call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await? {
                ShardResponse::WroteItems { position, outcome, holders } => {
                    Ok(WrittenItems { position, outcome, holders })
                }
                _ => Err(unexpected_shard_response(shard)),
            }
        })
    }
}

pub fn no_such_item() -> Error {
    Error { field: Some("item_id".to_owned()), ..Error::new(ErrorKind::NotFound, "there is no such item") }
}

/// Takes the result of each shard out of a response to [`ReadKind::Metadata`].
pub(crate) fn extract_item_states(response: ShardResponse) -> Option<PerShardResults<ShardItemStates>> {
    match response {
        ShardResponse::Items(results) => Some(results),
        _ => None,
    }
}

/// Reads items from any replica. The result has no entry for an item whose shard did not respond.
///
/// # Errors
/// `Invalid` if the items are too large for the gateway's memory; the error of a shard that has been split.
pub fn read_item_states<'a>(
    gateway: &'a Gateway,
    item_ids: &'a BTreeSet<ItemId>,
    store_code: Option<&'a str>,
    deadline: Deadline,
) -> BoxFuture<'a, Result<BTreeMap<ItemId, Option<ItemState>>>> {
    read_reduced_item_states(gateway, item_ids, store_code, |_| {}, deadline)
}

/// Like [`read_item_states`], but keeps only what `reduce` leaves of each item.
pub fn read_reduced_item_states<'a>(
    gateway: &'a Gateway,
    item_ids: &'a BTreeSet<ItemId>,
    store_code: Option<&'a str>,
    reduce: fn(&mut Item),
    deadline: Deadline,
) -> BoxFuture<'a, Result<BTreeMap<ItemId, Option<ItemState>>>> {
    Box::pin(async move {
        let view = gateway.metadata_view()?;
        let mut ids_by_shard = view.group_by_item_shard(item_ids.iter().cloned(), |item_id| item_id)?;
        let mut states = BTreeMap::new();
        // Large items take several rounds, because a node returns only as many as fit into one message.
        loop {
            let request = ScatterRequest {
                shards: ids_by_shard.keys().copied().collect(),
                build_request: &|shards| {
                    let ids_of = |shard: &ShardId| (*shard, ids_by_shard.get(shard).cloned().unwrap_or_default());
                    let shards = shards.iter().map(ids_of).collect();
                    ShardRequest::ReadItems(ItemReadRequest { kind: metadata_read(store_code), shards })
                },
                extract_results: extract_item_states,
                is_preferred: &|_, _| true,
            };
            let results =
                gateway.router().scatter_gather(&view, &request, gateway.id_generator().next_u64(), deadline).await;
            if let Some(error) = results.retired_error() {
                return Err(error.clone());
            }

            let mut requested_ids = std::mem::take(&mut ids_by_shard);
            for (shard, result) in results.by_shard {
                let mut ids = requested_ids.remove(&shard).unwrap_or_default().into_iter();
                for (mut state, item_id) in result.value.into_iter().zip(&mut ids) {
                    if let Some(state) = &mut state {
                        reduce(&mut state.item);
                    }
                    states.insert(item_id, state);
                }
                if ids.len() > 0 {
                    ids_by_shard.insert(shard, ids.collect());
                }
            }
            if ids_by_shard.is_empty() || deadline.has_passed() {
                return Ok(states);
            }
            if codec::encoded_len(&states) > gateway.settings().memory_bytes_max {
                let message = "the items are larger than this node's memory limit allows (gateway.memory_bytes_max); \
                               ask for fewer items";
                return Err(Error::invalid("n", message));
            }
        }
    })
}
