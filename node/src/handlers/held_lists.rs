//! Stores the lists that this node's gateway holds, when another gateway has stored events that refer to them.

use bytes::Bytes;
use docent_gateway::Gateway;
use docent_gateway::data::recommendation_store::RecommendationStore;
use docent_proto::internal::held_lists::StoreHeldListsRequest;
use docent_rpc::RpcHandler;
use docent_runtime::Deadline;
use docent_types::{Result, codec};
use futures::FutureExt;
use futures::future::BoxFuture;

/// The handler of `ServiceId::HeldLists`. It only queues the lists.
pub(crate) struct HeldListService(pub(crate) Gateway);

impl HeldListService {
    fn store(&self, body: &[u8]) -> Result<Bytes> {
        let request: StoreHeldListsRequest = codec::decode("references to held lists", body)?;
        RecommendationStore::new(&self.0).store_held_lists(request)?;
        Ok(Bytes::new())
    }
}

impl RpcHandler for HeldListService {
    fn call(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        std::future::ready(self.store(&body)).boxed()
    }
}
