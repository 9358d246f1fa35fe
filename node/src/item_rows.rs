//! Fetches a model version's item data: from local indexes where possible, otherwise with one call per node.

use crate::local_replica::LocalReplicas;
use docent_placement::SlotHasher;
use docent_placement::hash::fingerprint;
use docent_proto::internal::ServiceId;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{ItemReadRequest, ReadKind, ShardRequest, ShardResponse};
use docent_rpc::PeerClient;
use docent_runtime::Deadline;
use docent_serving::algorithm::{ItemPayloadKind, RowsByItem};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, NodeId, Result, ShardId, TenantId, codec};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// Finds item rows anywhere in the cluster.
#[derive(Clone)]
pub struct ItemRowFetcher {
    replicas: Arc<LocalReplicas>,
    peer_client: Arc<dyn PeerClient>,
    cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    hasher: SlotHasher,
}

impl ItemRowFetcher {
    /// Rows from `shards` first and over `caller` else.
    pub fn new(
        shards: Arc<LocalReplicas>,
        caller: Arc<dyn PeerClient>,
        catalog: watch::Receiver<Arc<ClusterMetadata>>,
        hasher: SlotHasher,
    ) -> ItemRowFetcher {
        ItemRowFetcher { replicas: shards, peer_client: caller, cluster_metadata: catalog, hasher }
    }

    /// Fetches the data that `version` stores for `ids`. Fails unless every shard answers: a vector from half a history
    /// would describe a different user.
    pub async fn fetch(
        &self,
        tenant: &TenantId,
        version: u64,
        ids: &[ItemId],
        kept: &ItemPayloadKind,
        deadline: Deadline,
    ) -> Result<RowsByItem> {
        let mut rows = RowsByItem::new();
        let mut remote: BTreeMap<ShardId, Vec<ItemId>> = BTreeMap::new();
        for (shard, ids) in self.group_by_shard(tenant, ids)? {
            match self.replicas.item_replica(shard).and_then(|(_, items)| items.serving.index(version)) {
                Ok(index) => {
                    let found = index.item_payloads(&ids, kept)?;
                    rows.extend(ids.into_iter().zip(found).filter_map(|(id, row)| Some((id, row?))));
                }
                Err(_) => drop(remote.insert(shard, ids)),
            }
        }
        let mut attempt = 0;
        while !remote.is_empty() {
            if attempt == MAX_FETCH_ATTEMPTS || deadline.has_passed() {
                let shard = remote.keys().next().copied();
                let shard = shard.map(|shard| shard.to_string()).unwrap_or_default();
                return Err(Error::new(
                    ErrorKind::Unavailable,
                    format!("no replica of shard {shard} gave its rows of model {version}"),
                ));
            }
            let asked = self.group_by_node(&remote, attempt);
            // A replica that hangs must leave time for the others.
            let share =
                deadline.at_most(deadline.remaining() / u32::try_from(MAX_FETCH_ATTEMPTS - attempt).unwrap_or(1));
            let what = ReadKind::Payload { version, payload_kind: EncodedQuery::new(kept) };
            let request = |shards| {
                ShardRequest::ReadItems(ItemReadRequest { tenant: tenant.clone(), kind: what.clone(), shards })
            };
            let calls = asked.into_iter().map(|(node, shards)| self.fetch_from_node(node, request(shards), share));
            for (id, row) in futures::future::join_all(calls).await.into_iter().flatten() {
                let (shard, found) = (id, row);
                let Some(ids) = remote.remove(&shard) else { continue };
                rows.extend(ids.into_iter().zip(found).filter_map(|(id, row)| row.map(|row| (id, row))));
            }
            attempt += 1;
        }
        Ok(rows)
    }

    /// The fingerprints of items, by shard.
    pub fn fingerprints(&self, tenant: &TenantId, ids: &[ItemId]) -> Result<Vec<(ShardId, Fingerprints)>> {
        let catalog = self.cluster_metadata.borrow().clone();
        let mut by_shard: BTreeMap<ShardId, Vec<u64>> = BTreeMap::new();
        for id in ids {
            by_shard.entry(self.shard_for_item(&catalog, tenant, id)?).or_default().push(fingerprint(id.as_str()));
        }
        Ok(by_shard.into_iter().map(|(shard, prints)| (shard, Fingerprints::new(prints))).collect())
    }

    fn shard_for_item(&self, catalog: &ClusterMetadata, tenant: &TenantId, id: &ItemId) -> Result<ShardId> {
        let shard = catalog.shard_for_slot(Keyspace::Items, self.hasher.slot(tenant, id.as_str()));
        shard.map(|shard| shard.id).ok_or_else(|| Error::new(ErrorKind::Unavailable, "the cluster has no shards yet"))
    }

    fn group_by_shard(&self, tenant: &TenantId, ids: &[ItemId]) -> Result<BTreeMap<ShardId, Vec<ItemId>>> {
        let catalog = self.cluster_metadata.borrow().clone();
        let mut by_shard: BTreeMap<ShardId, Vec<ItemId>> = BTreeMap::new();
        for id in ids {
            by_shard.entry(self.shard_for_item(&catalog, tenant, id)?).or_default().push(id.clone());
        }
        Ok(by_shard)
    }

    /// One node a shard, another with each attempt, living ones first.
    fn group_by_node(
        &self,
        remote: &BTreeMap<ShardId, Vec<ItemId>>,
        attempt: usize,
    ) -> BTreeMap<NodeId, Vec<(ShardId, Vec<ItemId>)>> {
        let catalog = self.cluster_metadata.borrow().clone();
        let mut by_node: BTreeMap<NodeId, Vec<(ShardId, Vec<ItemId>)>> = BTreeMap::new();
        for (shard, ids) in remote {
            let Some(replicas) = catalog.shards.get(shard).map(|shard| &shard.replicas) else { continue };
            let is_alive = |node: NodeId| catalog.nodes.get(&node).is_some_and(|member| member.is_alive);
            let mut nodes: Vec<NodeId> = replicas.iter().map(|replica| replica.node).collect();
            nodes.sort_by_key(|node| !is_alive(*node));
            if let Some(node) = nodes.get(attempt % nodes.len().max(1)) {
                by_node.entry(*node).or_default().push((*shard, ids.clone()));
            }
        }
        by_node
    }

    async fn fetch_from_node(
        &self,
        node: NodeId,
        request: ShardRequest,
        deadline: Deadline,
    ) -> Vec<(ShardId, Vec<Option<Vec<f32>>>)> {
        let body = codec::encode(&request);
        let called = self.peer_client.call(node, ServiceId::Shard, body, deadline).await;
        match called.and_then(|bytes| codec::decode("item rows", &bytes)) {
            Ok(ShardResponse::Payloads(rows)) => {
                rows.into_iter().filter_map(|(shard, rows)| Some((shard, rows.ok()?))).collect()
            }
            Ok(_) => Vec::new(),
            Err(error) => {
                tracing::debug!(%node, %error, "item rows were not given");
                Vec::new()
            }
        }
    }
}

/// Rounds over a shard's replicas.
const MAX_FETCH_ATTEMPTS: usize = 3;
