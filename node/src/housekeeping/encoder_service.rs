//! Checks text encoders for this node's gateway, and reports how far they have got with the shards that it leads.

use crate::housekeeping::text_encoding::TextEncoding;
use crate::models::text_encoders::LocalEncoders;
use crate::replicas::local_replica::LocalReplicas;
use bytes::Bytes;
use docent_proto::internal::text_encoders::{EncoderRequest, EncodingProgress};
use docent_rpc::RpcHandler;
use docent_runtime::Deadline;
use docent_types::text_encoder::EncoderId;
use docent_types::{CollectionId, Keyspace, Result, codec};
use futures::future::{BoxFuture, join_all};
use std::sync::Arc;

/// The handler of `ServiceId::TextEncoders`.
#[derive(Clone)]
pub(crate) struct EncoderService {
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) encoders: Arc<LocalEncoders>,
    pub(crate) encoding: Arc<TextEncoding>,
}

impl EncoderService {
    /// The read barrier ensures that each report covers every acknowledged write. A shard without a majority must leave
    /// time to report the others.
    async fn progress(
        &self,
        collection: CollectionId,
        encoder: EncoderId,
        deadline: Deadline,
    ) -> Vec<EncodingProgress> {
        let deadline = deadline.at_most(deadline.remaining() / 2);
        let mut leaders = self.replicas.owning_slots_in(collection);
        leaders.retain(|replica| replica.shard_id.keyspace == Keyspace::Items && replica.group.is_leader());
        let mut reads = Vec::new();
        for replica in &leaders {
            reads.push(replica.read_at_leader(deadline, move |_| Ok(self.encoding.progress(replica, encoder))));
        }
        join_all(reads).await.into_iter().flatten().map(|(progress, _)| progress).collect()
    }
}

impl RpcHandler for EncoderService {
    fn call(&self, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        let service = self.clone();
        Box::pin(async move {
            match codec::decode("a request about text encoders", &body)? {
                EncoderRequest::Check(package) => Ok(codec::encode(&service.encoders.check(&package).await?)),
                EncoderRequest::GetProgress { collection, encoder } => {
                    Ok(codec::encode(&service.progress(collection, encoder, deadline).await))
                }
            }
        })
    }
}
