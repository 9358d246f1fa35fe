//! Reads the products of an item shard's items, for a node that has no replica of that shard.

use super::ItemAccess;
use crate::routing::router::scatter::ScatterRequest;
use docent_proto::internal::products::ProductBucket;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_types::{Result, ShardId};
use futures::future::BoxFuture;

impl<'a> ItemAccess<'a> {
    /// Asks any replica of a shard for the buckets from `first_bucket` on whose digests differ from `known_digests`.
    /// The result is in ascending order, and is empty only if none of them differs.
    ///
    /// # Errors
    /// That of the last replica tried, if none responds in time.
    pub fn fetch_product_buckets(
        self,
        shard: ShardId,
        attribute: &'a str,
        known_digests: Vec<u64>,
        first_bucket: u16,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Vec<ProductBucket>>> {
        Box::pin(async move {
            let view = self.gateway.metadata_view()?;
            let read =
                ShardRequest::ReadProducts { shard, attribute: attribute.to_owned(), known_digests, first_bucket };
            let request = ScatterRequest {
                shards: vec![shard],
                build_request: &|_| read.clone(),
                extract_results: |response| match response {
                    ShardResponse::ProductBuckets(results) => Some(results),
                    _ => None,
                },
                is_preferred: &|_, _| true,
            };
            let salt = self.gateway.id_generator().next_u64();
            let mut results = self.gateway.router().scatter_gather(&view, &request, salt, deadline).await;
            match results.by_shard.into_values().next() {
                Some(result) => Ok(result.value),
                None => Err(results.missing.remove(&shard).unwrap_or_else(|| unexpected_shard_response(shard))),
            }
        })
    }
}
