//! Reports this node's traffic and shard sizes to the gateway that assembles an overview, and what its collector
//! has not used to the gateway that checks the data's quality. It reads only memory.

use crate::replicas::local_replica::{LocalReplica, LocalReplicas, ReplicaState};
use bytes::Bytes;
use docent_gateway::Gateway;
use docent_proto::internal::statistics::{NodeStatistics, ShardStatistics};
use docent_rpc::RpcHandler;
use docent_runtime::{Clock, Deadline};
use docent_serving::shard_popularity::ShardPopularity;
use docent_types::{CollectionId, Result, codec};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;

/// The handler of `ServiceId::Statistics`.
pub(crate) struct StatisticsService {
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) gateway: Gateway,
    pub(crate) clock: Arc<dyn Clock>,
}

impl StatisticsService {
    fn collect(&self, body: &[u8]) -> Result<NodeStatistics> {
        let gateway = requested_collection(&self.gateway, body)?;
        let mut shards = Vec::new();
        for replica in self.replicas.owning_slots_in(gateway.collection_id()) {
            if replica.group.is_leader()
                && let Some(counts) = self.shard_statistics(&replica)?
            {
                shards.push((replica.shard_id, counts));
            }
        }
        Ok(NodeStatistics { traffic: gateway.traffic_history(), shards })
    }

    fn shard_statistics(&self, replica: &LocalReplica) -> Result<Option<ShardStatistics>> {
        match &replica.state {
            ReplicaState::Users(users) => {
                users.services.get::<ShardPopularity>().shard_statistics(self.clock.monotonic())
            }
            ReplicaState::Items(items) => {
                Ok(Some(ShardStatistics { items: items.serving.visible_count(), ..ShardStatistics::default() }))
            }
        }
    }
}

impl RpcHandler for StatisticsService {
    fn call(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        let response = self.collect(&body).map(|statistics| codec::encode(&statistics));
        std::future::ready(response).boxed()
    }
}

/// The handler of `ServiceId::Collector`.
pub(crate) struct CollectorService(pub(crate) Gateway);

impl RpcHandler for CollectorService {
    fn call(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        let gateway = requested_collection(&self.0, &body);
        std::future::ready(gateway.map(|gateway| codec::encode(&gateway.unused_collector_input()))).boxed()
    }
}

/// Returns the gateway of the collection that a request names. An empty request means the default collection.
fn requested_collection(gateway: &Gateway, body: &[u8]) -> Result<Gateway> {
    let id = if body.is_empty() { CollectionId::DEFAULT } else { codec::decode("a collection's id", body)? };
    gateway.in_collection(id)
}
