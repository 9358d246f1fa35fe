//! Decides where the searches of this node's item shards run: inline, on the scan pool, or there in a batch.
//! `docent_serving::item_table` has the search itself.

use super::{LONG_QUERY_BYTES, ShardService};
use docent_proto::internal::shard::{
    PerShard, PopularitySearch, RetrievalSource, SearchRequest, ShardExclusions, ShardHits,
};
use docent_runtime::Deadline;
use docent_serving::filter_evaluator::is_quick_to_evaluate;
use docent_serving::item_table::{ItemTable, PreparedSearch, ShardSearch};
use docent_serving::scan_pool::ScanPriority;
use docent_types::{CollectionId, Result, ShardId};
use std::sync::Arc;

/// The most work that a search may do on the serving thread, measured as passes × items × query bytes. The query's size
/// stands in for its dimensions. This allows 65,000 items of 64 dimensions, or about 0.3 ms (decision 0044).
const MAX_INLINE_WORK: usize = 1 << 24;
/// The work per item that is assumed for even the shortest query, because it may still scan all items.
const MIN_WORK_PER_ITEM: usize = 128;
/// A search for more hits than this scores so many candidates that its cost is no longer that of an ordinary one.
const MAX_SHORT_LIST_HITS: usize = 64;
/// A search that needs more passes over the items than this, one for each tier of boosts, runs at low priority.
const MAX_SCAN_PASSES: usize = 8;
/// The number of a shard's excluded items up to which the serving thread looks for a cached result, which hashes them.
const MAX_INLINE_DIGESTED_ITEMS: usize = 256;

impl ShardService {
    /// Searches some of this node's shards. Each succeeds or fails separately.
    pub(super) async fn search(&self, mut request: SearchRequest, deadline: Deadline) -> Result<PerShard<ShardHits>> {
        let shards = std::mem::take(&mut request.shards);
        let Some(collection) = shards.first().map(|first| first.shard.collection) else { return Ok(Vec::new()) };
        self.flood_throttle.record_shard_query(collection);
        let grouping = request.products.take();
        let mut pending = self.start_searches(request, shards, deadline)?;
        let mut is_directory_stale = false;
        if let Some(grouping) = &grouping {
            // The future is boxed so that those of other requests stay small.
            is_directory_stale = Box::pin(self.group_by_product(collection, &mut pending, grouping, deadline)).await?;
        }

        // Only a search for products can need more than one round.
        let mut results = PerShard::new();
        loop {
            for search in pending.extract_if(.., |search| search.result.is_some()) {
                results.extend(search.result.map(|result| (search.exclusions.shard, result)));
            }
            if pending.is_empty() {
                break;
            }
            pending = self.schedule_round(collection, pending).await?;
        }
        for hits in results.iter_mut().flat_map(|(_, result)| result) {
            hits.is_stale |= is_directory_stale;
        }
        Ok(results)
    }

    fn start_searches(
        &self,
        request: SearchRequest,
        shards: Vec<ShardExclusions>,
        deadline: Deadline,
    ) -> Result<Vec<ShardSearch>> {
        let replicas: Vec<_> =
            shards.iter().flat_map(|exclusions| self.replicas.item_replica(exclusions.shard)).collect();
        let tables: Vec<&ItemTable> = replicas.iter().map(|(_, items)| &items.serving).collect();
        let request = Arc::new(PreparedSearch::new(request, &tables, deadline)?);
        Ok(shards.into_iter().map(|exclusions| ShardSearch::new(request.clone(), exclusions)).collect())
    }

    /// Runs the next round of one request's searches, of which there must be at least one.
    async fn schedule_round(&self, collection: CollectionId, round: Vec<ShardSearch>) -> Result<Vec<ShardSearch>> {
        let service = self.clone();
        let priority = self.round_priority(&round);
        // Only medium searches are batched. A long one would delay the rest of its batch, and a short one finishes
        // sooner than a batch would form.
        if priority == ScanPriority::Normal && round[0].request.scanned_version().is_some() {
            let run_batch = move |rounds| service.run_rounds(rounds, priority);
            return self.search_batcher.submit(collection, round, &self.scan_pool, run_batch).await;
        }
        self.scan_pool.run(collection, priority, move || service.run_rounds(vec![round], priority).swap_remove(0)).await
    }

    /// Runs one round of each of several requests.
    fn run_rounds(&self, mut rounds: Vec<Vec<ShardSearch>>, priority: ScanPriority) -> Vec<Vec<ShardSearch>> {
        let mut searches: Vec<&mut ShardSearch> = rounds.iter_mut().flatten().collect();
        searches.sort_by_key(|search| batch_key(search));
        for batch in searches.chunk_by_mut(|a, b| batch_key(a) == batch_key(b)) {
            if priority == ScanPriority::Low && batch[0].request.scanned_version().is_some() {
                // A thread that waits for this processor would otherwise wait for the rest of a time slice.
                std::thread::yield_now();
            }
            if let Err(error) = self.search_shard(batch[0].exclusions.shard, batch) {
                for search in batch {
                    search.result = Some(Err(error.clone()));
                }
            }
        }
        rounds
    }

    /// Chooses where a round runs from its estimated cost, so that expensive searches do not delay ordinary ones.
    fn round_priority(&self, round: &[ShardSearch]) -> ScanPriority {
        let Some(pass_count) = self.estimate_passes(round).filter(|count| *count <= MAX_SCAN_PASSES) else {
            return ScanPriority::Low;
        };
        let request = &round[0].request;
        let limit = round[0].retrieval_limit();
        let retrieval_priority = match &request.source {
            RetrievalSource::Popular(PopularitySearch { window: None, category: None })
                if request.scan_filter.is_none() =>
            {
                ScanPriority::Inline
            }
            // The first search in a window builds its ranking, for which all items are examined.
            RetrievalSource::Popular(PopularitySearch { window: Some(_), .. }) => ScanPriority::Low,
            RetrievalSource::Model { query, .. } if query.size_bytes() > LONG_QUERY_BYTES => ScanPriority::Low,
            RetrievalSource::Model { version, query } => {
                let is_plain = request.scan_filter.is_none() && limit <= MAX_SHORT_LIST_HITS;
                let mut work = 0;
                for index in round.iter().flat_map(|search| self.model_index(*version, search.exclusions.shard)) {
                    let retriever = index.retriever();
                    let full_scan = pass_count * retriever.len() * query.size_bytes().max(MIN_WORK_PER_ITEM);
                    work += retriever.unfiltered_work().filter(|_| is_plain).unwrap_or(full_scan);
                    work += retriever.ranking_work();
                }
                let is_cheap = work <= MAX_INLINE_WORK || round.iter().all(|search| self.is_short_and_cached(search));
                if is_cheap { ScanPriority::Inline } else { ScanPriority::Normal }
            }
            _ => ScanPriority::Normal,
        };
        retrieval_priority.max(round[0].scoring_priority(round.len() * pass_count * limit))
    }

    fn is_short_and_cached(&self, search: &ShardSearch) -> bool {
        let ShardExclusions { shard, exclude, seen } = &search.exclusions;
        search.retrieval_limit() <= MAX_SHORT_LIST_HITS
            && exclude.len() + seen.as_slice().len() <= MAX_INLINE_DIGESTED_ITEMS
            && self.replicas.item_replica(*shard).is_ok_and(|(_, items)| items.serving.is_search_cached(search))
    }

    /// Estimates the number of passes over a shard's items that the search's filter and boosts need.
    ///
    /// Returns `None` if there is no bound: a filter with many clauses that has not been evaluated yet may take one
    /// pass for each clause.
    fn estimate_passes(&self, round: &[ShardSearch]) -> Option<usize> {
        let Some(scan_filter) = &round[0].request.scan_filter else { return Some(1) };
        let passes_if_uncached = is_quick_to_evaluate(scan_filter).then_some(MAX_SCAN_PASSES);
        let mut max_passes = 1;
        for search in round {
            let (_, items) = self.replicas.item_replica(search.exclusions.shard).ok()?;
            let passes = match items.serving.cached_filter(scan_filter) {
                Some(filter) => filter.search_count(),
                None => passes_if_uncached?,
            };
            max_passes = max_passes.max(passes);
        }
        Some(max_passes)
    }
}

/// Searches with equal keys can share one pass over a shard's rows.
fn batch_key(search: &ShardSearch) -> (ShardId, Option<u64>, usize) {
    (search.exclusions.shard, search.request.scanned_version(), search.retrieval_limit())
}
