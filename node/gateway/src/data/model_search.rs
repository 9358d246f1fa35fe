//! Searches a model version for the node's own use, without the stages of a client's request.

use crate::gateway::Gateway;
use crate::routing::router::scatter::ScatterRequest;
use crate::routing::splits::retry_after_splits;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::products::{ProductGrouping, merge_product_hits};
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{
    BulkSearch, RetrievalSource, SearchRequest, ShardExclusions, ShardRequest, ShardResponse,
};
use docent_rules::filter::{ItemFilter, ScanFilter};
use docent_runtime::Deadline;
use docent_types::query::{ScoredItem, compare_by_rank};
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result, SLOTS, SlotRange};
use futures::future::BoxFuture;

/// A search of one model version.
#[derive(Clone, Copy)]
pub struct ModelSearch<'a> {
    pub version: u64,
    pub query: &'a EncodedQuery,
    /// For ranges of slots, the items to leave out.
    pub excluded: &'a [(SlotRange, Fingerprints)],
    pub limit: u32,
    /// If set, only these items are scored. For a single item, only its shard is called.
    pub candidates: Option<&'a [ItemId]>,
    /// Set if the caller runs many searches at the same time.
    pub bulk: Option<BulkSearch>,
}

/// Searches the item shards with the query of a model version.
#[derive(Clone, Copy)]
pub struct ModelSearcher<'a> {
    gateway: &'a Gateway,
}

impl<'a> ModelSearcher<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Returns the best items of all item shards for a query that a model version built, best first.
    ///
    /// The search needs no admission, applies no business rules, and is neither stored nor counted as a request.
    ///
    /// # Errors
    /// `Unavailable` unless every shard responds, because a partial list would misrepresent the version.
    pub fn search_model_version(
        self,
        search: ModelSearch<'a>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Vec<ScoredItem>>> {
        Box::pin(async move { retry_after_splits(|| self.run_model_search(search, deadline)).await })
    }

    /// Runs a search like [`ModelSearcher::search_model_version`]. Fails with [`Error::shard_retired`] if it meets a
    /// split.
    pub fn run_model_search(
        self,
        search: ModelSearch<'a>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Vec<ScoredItem>>> {
        Box::pin(async move {
            let ModelSearch { version, query, excluded, limit, candidates, bulk } = search;
            let single_item = candidates.filter(|ids| ids.len() == 1).map(|ids| &ids[0]);
            let view = self.gateway.metadata_view()?;
            let bulk = bulk.filter(|_| view.cluster_metadata.supports(Feature::BulkSearches));
            let shards = match single_item {
                Some(item_id) => vec![view.item_shard(item_id)?],
                None => view.shards(Keyspace::Items),
            };
            // A follower may not have applied the creation of an item that has just been acknowledged.
            let preferred_leader = single_item.and_then(|_| self.gateway.router().leaders.get(shards[0]));
            let scan_filter = candidates.map(|ids| {
                EncodedQuery::new(&ScanFilter::default().with_additional_filter(ItemFilter::from_item_ids(ids)))
            });
            let all_excluded = || Fingerprints::for_slots(excluded, SlotRange { first: 0, end: SLOTS });
            let products = ProductGrouping::for_search(&view.collection, Some(version), all_excluded);
            let request = ScatterRequest {
                shards,
                build_request: &|shards| {
                    let shards = shards.iter().map(|&shard| ShardExclusions {
                        shard,
                        exclude: Vec::new(),
                        seen: Fingerprints::for_slots(excluded, view.collection.shards[&shard].slots),
                    });
                    ShardRequest::Search(SearchRequest {
                        source: RetrievalSource::Model { version, query: query.clone() },
                        n: limit,
                        products: products.clone(),
                        shards: shards.collect(),
                        scan_filter: scan_filter.clone(),
                        formula: None,
                        is_public: false,
                        bulk,
                    })
                },
                extract_results: |response| match response {
                    ShardResponse::Hits(results) => Some(results),
                    _ => None,
                },
                is_preferred: &|shard, node| {
                    view.has_staged(version, shard, node) && preferred_leader.is_none_or(|leader| leader == node)
                },
            };
            let salt = self.gateway.id_generator().next_u64();
            let results = self.gateway.router().scatter_gather(&view, &request, salt, deadline).await;
            if let Some(error) = results.retired_error() {
                return Err(error.clone());
            }
            if let Some((shard, error)) = results.missing.first_key_value() {
                let message =
                    format!("no replica of shard {shard} searched model version {version}: {}", error.message);
                return Err(Error::new(ErrorKind::Unavailable, message));
            }

            if products.is_some() {
                return Ok(merge_product_hits(
                    results.by_shard.into_values().map(|result| result.value),
                    limit as usize,
                ));
            }
            let mut hits: Vec<ScoredItem> =
                results.by_shard.into_values().flat_map(|result| result.value.hits).collect();
            hits.sort_by(compare_by_rank);
            hits.truncate(limit as usize);
            Ok(hits)
        })
    }
}
