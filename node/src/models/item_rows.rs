//! Fetches a model version's item data: from local indexes where possible, otherwise with one call per node.

use crate::replicas::local_collection::LocalCollection;
use crate::replicas::local_replica::LocalReplicas;
use docent_placement::SlotHasher;
use docent_placement::hash::fingerprint;
use docent_proto::internal::ServiceId;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{ItemReadRequest, ReadKind, ShardRequest, ShardResponse};
use docent_rpc::PeerClient;
use docent_runtime::Deadline;
use docent_serving::algorithm::{ItemPayloadKind, RowsByItem};
use docent_serving::item_table::ItemShardHandle;
use docent_types::collection::CollectionState;
use docent_types::metadata::ShardPlacement;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, NodeId, Result, ShardId, SlotRange};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of replicas of a shard that are tried before a fetch fails.
const MAX_FETCH_ATTEMPTS: usize = 3;

/// Reads the payloads of some items from a local replica, or returns `None` if another replica must be asked.
type LocalRead<'a> = dyn Fn(&ItemShardHandle, &[ItemId]) -> Option<Result<Vec<Option<Vec<f32>>>>> + Sync + 'a;

/// Finds one collection's item rows anywhere in the cluster.
#[derive(Clone)]
pub struct ItemRowFetcher {
    node: NodeId,
    replicas: Arc<LocalReplicas>,
    peer_client: Arc<dyn PeerClient>,
    collection: Arc<LocalCollection>,
    hasher: SlotHasher,
}

impl ItemRowFetcher {
    /// Creates a fetcher that reads from `replicas` where it can, and calls other nodes otherwise.
    pub fn new(
        node: NodeId,
        replicas: Arc<LocalReplicas>,
        peer_client: Arc<dyn PeerClient>,
        collection: Arc<LocalCollection>,
        hasher: SlotHasher,
    ) -> ItemRowFetcher {
        ItemRowFetcher { node, replicas, peer_client, collection, hasher }
    }

    /// Fetches the data that model `version` stores for `ids`. Items that the model does not know are omitted.
    ///
    /// # Errors
    /// Returns `Unavailable` unless every shard responds: a vector computed from half a history would describe a
    /// different user.
    pub async fn fetch(
        &self,
        version: u64,
        ids: &[ItemId],
        payload_kind: &ItemPayloadKind,
        deadline: Deadline,
    ) -> Result<RowsByItem> {
        let kind = ReadKind::Payload { version, payload_kind: EncodedQuery::new(payload_kind) };
        let read_locally =
            |shard: &ItemShardHandle, ids: &[ItemId]| Some(shard.index(version).ok()?.item_payloads(ids, payload_kind));
        self.fetch_payloads(ids, kind, &read_locally, deadline).await
    }

    /// Fetches the click rates and categories of `ids`. Unknown items are omitted.
    ///
    /// # Errors
    /// Returns `Unavailable` unless every shard responds.
    pub async fn fetch_click_payloads(&self, ids: &[ItemId], deadline: Deadline) -> Result<RowsByItem> {
        let read_locally = |shard: &ItemShardHandle, ids: &[ItemId]| Some(Ok(shard.table().click_payloads(ids)));
        self.fetch_payloads(ids, ReadKind::ClickPayload, &read_locally, deadline).await
    }

    async fn fetch_payloads(
        &self,
        ids: &[ItemId],
        kind: ReadKind,
        read_locally: &LocalRead<'_>,
        deadline: Deadline,
    ) -> Result<RowsByItem> {
        // The map is built at the end, which is faster than inserting into it, because each shard's ids are sorted.
        let mut rows = Vec::with_capacity(ids.len());
        let mut remote: BTreeMap<ShardId, Vec<ItemId>> = BTreeMap::new();
        for (shard, ids) in self.group_by_shard(ids)? {
            let local = self.replicas.item_replica(shard).ok().filter(|(replica, _)| !replica.is_being_filled());
            match local.and_then(|(_, items)| read_locally(&items.serving, &ids)) {
                Some(payloads) => insert_rows(&mut rows, ids, payloads?),
                None => {
                    remote.insert(shard, ids);
                }
            }
        }

        let mut attempt = 0;
        while let Some(missing_shard) = remote.keys().next() {
            if attempt == MAX_FETCH_ATTEMPTS || deadline.has_passed() {
                let message = format!("no replica of shard {missing_shard} returned the data of its items");
                return Err(Error::new(ErrorKind::Unavailable, message));
            }
            // An item shard may have been split since the ids were grouped.
            let remaining_ids: Vec<ItemId> = remote.into_values().flatten().collect();
            remote = self.group_by_shard(&remaining_ids)?;
            let shards_by_node = self.group_by_node(&remote, attempt);
            // Split the remaining time, so that a replica that hangs leaves time for the others.
            let attempts_left = u32::try_from(MAX_FETCH_ATTEMPTS - attempt).unwrap_or(1);
            let attempt_deadline = deadline.at_most(deadline.remaining() / attempts_left);
            let calls = shards_by_node.into_iter().map(|(node, shards)| {
                let request = ItemReadRequest { kind: kind.clone(), shards };
                self.fetch_from_node(node, ShardRequest::ReadItems(request), attempt_deadline)
            });
            for (shard, payloads) in futures::future::join_all(calls).await.into_iter().flatten() {
                if let Some(ids) = remote.remove(&shard) {
                    insert_rows(&mut rows, ids, payloads);
                }
            }
            attempt += 1;
        }
        Ok(rows.into_iter().collect())
    }

    /// Returns the fingerprints of `ids`, grouped by the slots of each item shard.
    pub fn fingerprints(&self, ids: &[ItemId]) -> Result<Vec<(SlotRange, Fingerprints)>> {
        let collection = self.collection.state();
        let mut by_shard: BTreeMap<SlotRange, Vec<u64>> = BTreeMap::new();
        for id in ids {
            by_shard.entry(self.shard_for_item(&collection, id)?.slots).or_default().push(fingerprint(id.as_str()));
        }
        Ok(by_shard.into_iter().map(|(slots, fingerprints)| (slots, Fingerprints::new(fingerprints))).collect())
    }

    fn shard_for_item<'a>(&self, collection: &'a CollectionState, id: &ItemId) -> Result<&'a ShardPlacement> {
        let shard = collection.shard_for_slot(Keyspace::Items, self.hasher.slot(id.as_str()));
        shard.ok_or_else(|| Error::new(ErrorKind::Unavailable, "the cluster has no shards yet"))
    }

    fn group_by_shard(&self, ids: &[ItemId]) -> Result<BTreeMap<ShardId, Vec<ItemId>>> {
        let collection = self.collection.state();
        let mut by_shard: BTreeMap<ShardId, Vec<ItemId>> = BTreeMap::new();
        for id in ids {
            by_shard.entry(self.shard_for_item(&collection, id)?.id).or_default().push(id.clone());
        }
        Ok(by_shard)
    }

    /// Picks one replica of each shard and groups the shards by node. Each attempt picks the next replica, starting
    /// with those on alive nodes of this node's serving group.
    fn group_by_node(
        &self,
        remote: &BTreeMap<ShardId, Vec<ItemId>>,
        attempt: usize,
    ) -> BTreeMap<NodeId, Vec<(ShardId, Vec<ItemId>)>> {
        let view = self.collection.view();
        let group = view.collection.serving_group_for(&view.cluster, self.node, self.node.0);
        let mut by_node: BTreeMap<NodeId, Vec<(ShardId, Vec<ItemId>)>> = BTreeMap::new();
        for (shard, ids) in remote {
            let Some(placement) = view.collection.shards.get(shard) else { continue };
            let mut nodes = placement.nodes_to_read_from(&group);
            // A local replica has been tried already.
            nodes.sort_by_key(|node| (!view.cluster.is_node_alive(*node), *node == self.node));
            if let Some(node) = nodes.get(attempt % nodes.len().max(1)) {
                by_node.entry(*node).or_default().push((*shard, ids.clone()));
            }
        }
        by_node
    }

    /// Returns the rows of the shards that the node could serve. The caller retries the others elsewhere.
    async fn fetch_from_node(
        &self,
        node: NodeId,
        request: ShardRequest,
        deadline: Deadline,
    ) -> Vec<(ShardId, Vec<Option<Vec<f32>>>)> {
        let body = request.encode();
        let response = self.peer_client.call(node, ServiceId::Shard, body, deadline).await;
        match response.and_then(|bytes| ShardResponse::decode(&bytes)) {
            Ok(ShardResponse::Payloads(rows)) => {
                rows.into_iter().filter_map(|(shard, rows)| Some((shard, rows.ok()?))).collect()
            }
            Ok(_) => Vec::new(),
            Err(error) => {
                tracing::debug!(%node, %error, "could not fetch item rows");
                Vec::new()
            }
        }
    }
}

/// Adds the rows that exist. `payloads` has one entry for each of `ids`.
fn insert_rows(rows: &mut Vec<(ItemId, Vec<f32>)>, ids: Vec<ItemId>, payloads: Vec<Option<Vec<f32>>>) {
    rows.extend(ids.into_iter().zip(payloads).filter_map(|(id, row)| Some((id, row?))));
}
