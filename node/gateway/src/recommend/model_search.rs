//! Searches a model version for the node's own use, without the stages of a client's request.

use crate::gateway::Gateway;
use crate::routing::router::scatter::ScatterRequest;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{RetrievalSource, SearchRequest, ShardExclusions, ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::query::{ScoredItem, compare_by_rank};
use docent_types::{Error, ErrorKind, Keyspace, Result, SlotRange};

impl Gateway {
    /// Returns the best `limit` items of all item shards for a query that model `version` built, best first. `excluded`
    /// holds, for ranges of slots, the items to leave out.
    ///
    /// The search needs no admission, applies no business rules, and is neither stored nor counted as a request.
    ///
    /// # Errors
    /// `Unavailable` unless every shard responds, because a partial list would misrepresent the version.
    pub async fn search_model_version(
        &self,
        version: u64,
        query: &EncodedQuery,
        excluded: &[(SlotRange, Fingerprints)],
        limit: u32,
        deadline: Deadline,
    ) -> Result<Vec<ScoredItem>> {
        let view = self.metadata_view()?;
        let request = ScatterRequest {
            shards: view.cluster_metadata.shards_in_keyspace(Keyspace::Items).map(|shard| shard.id).collect(),
            build_request: &|shards| {
                let shards = shards.iter().map(|&shard| ShardExclusions {
                    shard,
                    exclude: Vec::new(),
                    seen: Fingerprints::for_slots(excluded, view.cluster_metadata.shards[&shard].slots),
                });
                ShardRequest::Search(SearchRequest {
                    tenant: self.tenant(),
                    source: RetrievalSource::Model { version, query: query.clone() },
                    n: limit,
                    shards: shards.collect(),
                    scan_filter: None,
                })
            },
            extract_results: |response| match response {
                ShardResponse::Hits(results) => Some(results),
                _ => None,
            },
            is_preferred: &|shard, node| view.has_staged(version, shard, node),
        };
        let salt = self.inner.id_generator.next_u64();
        let results = self.inner.router.scatter_gather(&view, &request, salt, deadline).await;
        if let Some((shard, error)) = results.missing.first_key_value() {
            let message = format!("no replica of shard {shard} searched model version {version}: {}", error.message);
            return Err(Error::new(ErrorKind::Unavailable, message));
        }

        let mut hits: Vec<ScoredItem> = results.by_shard.into_values().flat_map(|result| result.value.hits).collect();
        hits.sort_by(compare_by_rank);
        hits.truncate(limit as usize);
        Ok(hits)
    }
}
