//! Decides where the searches of this node's item shards run: inline, on the scan pool, or there in a batch.
//! `docent_serving::item_table` has the search itself.

use super::{LONG_QUERY_BYTES, ShardService};
use crate::replicas::local_replica::ItemReplicaState;
use docent_proto::internal::shard::{PerShard, PopularitySearch, RetrievalSource, SearchRequest, ShardHits};
use docent_runtime::Deadline;
use docent_serving::filter_evaluator::is_quick_to_evaluate;
use docent_serving::item_table::{ItemTable, PreparedSearch, SearchedShard, TableSearch};
use docent_serving::scan_pool::ScanPriority;
use docent_types::{CollectionId, Result, ShardId};
use std::sync::Arc;

/// The most work that a search may do on the serving thread, measured as passes × items × query bytes. The query's size
/// stands in for its dimensions. This allows 65,000 items of 64 dimensions, or about 0.3 ms.
const MAX_INLINE_WORK: usize = 1 << 24;
/// The work per item that is assumed for even the shortest query, because it may still scan all items.
const MIN_WORK_PER_ITEM: usize = 128;
/// A search for more hits than this scores so many candidates that its cost is no longer that of an ordinary one.
const MAX_SHORT_LIST_HITS: usize = 64;
/// A search that needs more passes over the items than this, one for each tier of boosts, runs at low priority.
const MAX_SCAN_PASSES: usize = 8;
/// The number of excluded items up to which the serving thread looks for a cached result, which hashes them.
const MAX_INLINE_DIGESTED_ITEMS: usize = 1_024;

/// A search that waits for a batch.
pub(super) struct QueuedSearch {
    table: Arc<ItemTable>,
    search: TableSearch,
}

/// A replica that may serve a search.
struct FreshReplica {
    items: Arc<ItemReplicaState>,
    is_stale: bool,
}

impl ShardService {
    /// Searches some of this node's shards as one. Those that cannot serve are left out, and get an error of their own.
    pub(super) async fn search(&self, request: SearchRequest, deadline: Deadline) -> Result<PerShard<ShardHits>> {
        let mut results = self.search_table(request, deadline).await?;
        for (shard, result) in results.iter_mut().filter(|(_, result)| result.is_err()) {
            // If the shard was split during the search, its error must send the gateway to the children.
            if let Err(error) = self.replicas.get(*shard).and_then(|replica| replica.split.ensure_owns_slots()) {
                *result = Err(error);
            }
        }
        Ok(results)
    }

    async fn search_table(&self, mut request: SearchRequest, deadline: Deadline) -> Result<PerShard<ShardHits>> {
        let Some(collection) = request.shards.first().map(|first| first.shard.collection) else {
            return Ok(Vec::new());
        };
        self.flood_throttle.record_shard_query(collection);

        let mut failures = PerShard::new();
        let mut replicas = Vec::with_capacity(request.shards.len());
        let mut all_exclusions = Vec::with_capacity(request.shards.len());
        for exclusions in std::mem::take(&mut request.shards) {
            let mut checked = self.fresh_replica(exclusions.shard);
            if checked.is_err() {
                self.wait_for_activation(exclusions.shard, deadline).await;
                checked = self.fresh_replica(exclusions.shard);
            }
            match checked {
                Ok(replica) => {
                    replicas.push(replica);
                    all_exclusions.push(exclusions);
                }
                Err(error) => failures.push((exclusions.shard, Err(error))),
            }
        }
        let Some(table) = replicas.first().map(|replica| replica.items.serving.table()) else { return Ok(failures) };

        let grouping = request.products.take();
        let has_counts = replicas.iter().any(|replica| replica.items.serving.has_popularity_counts());
        let request = Arc::new(PreparedSearch::new(request, table, has_counts, deadline)?);
        let mut shards = Vec::with_capacity(replicas.len());
        for (replica, exclusions) in replicas.iter().zip(all_exclusions) {
            let shard = exclusions.shard;
            let template = ShardHits { is_stale: replica.is_stale, ..ShardHits::default() };
            match SearchedShard::new(&replica.items.serving, &request, exclusions, template) {
                Ok(searched) => shards.push(searched),
                Err(error) => failures.push((shard, Err(error))),
            }
        }
        if shards.is_empty() {
            return Ok(failures);
        }

        let mut search = TableSearch::new(request, &shards);
        let mut is_directory_stale = false;
        if let Some(grouping) = &grouping {
            // The future is boxed so that those of other requests stay small.
            is_directory_stale =
                Box::pin(self.group_by_product(collection, table, &mut search, grouping, deadline)).await?;
        }
        // Only a search for products can need more than one round.
        let result = loop {
            search = self.schedule_round(collection, QueuedSearch { table: table.clone(), search }).await?;
            if let Some(result) = search.result.take() {
                break result;
            }
        };
        let mut results =
            table.divide_result(result.map(|hits| ShardHits { is_stale: is_directory_stale, ..hits }), shards);
        results.extend(failures);
        Ok(results)
    }

    /// Checks that a shard's replica is fresh enough to serve.
    fn fresh_replica(&self, shard: ShardId) -> Result<FreshReplica> {
        let (replica, items) = self.readable_item_replica(shard)?;
        replica.split.ensure_owns_slots()?;
        let is_stale = self.staleness.check(&replica)?;
        Ok(FreshReplica { items, is_stale })
    }

    /// Runs the next round of a search.
    async fn schedule_round(&self, collection: CollectionId, queued: QueuedSearch) -> Result<TableSearch> {
        let priority = round_priority(&queued.table, &queued.search);
        // Only medium searches are batched. A long one would delay the rest of its batch, and a short one finishes
        // sooner than a batch would form. A bulk search is never short, because a batch takes less CPU time.
        if priority == ScanPriority::Normal && queued.search.request.scanned_version().is_some() {
            return self.search_batcher.submit(collection, queued, &self.scan_pool, run_rounds).await;
        }
        self.scan_pool.run(collection, priority, move || run_rounds(vec![queued]).swap_remove(0)).await
    }
}

/// Runs one round of each of several searches, and returns them in the same order.
fn run_rounds(mut queue: Vec<QueuedSearch>) -> Vec<TableSearch> {
    let mut sorted: Vec<&mut QueuedSearch> = queue.iter_mut().collect();
    sorted.sort_by_key(|queued| batch_key(&queued.search));
    for batch in
        sorted.chunk_by_mut(|a, b| Arc::ptr_eq(&a.table, &b.table) && batch_key(&a.search) == batch_key(&b.search))
    {
        let started_at = tokio::time::Instant::now();
        let table = batch[0].table.clone();
        let mut searches: Vec<&mut TableSearch> = batch.iter_mut().map(|queued| &mut queued.search).collect();
        table.search(&mut searches);
        metrics::histogram!("docent_index_search_seconds").record(started_at.elapsed().as_secs_f64());
    }
    queue.into_iter().map(|queued| queued.search).collect()
}

/// Searches with equal keys can share one pass over a table's rows.
fn batch_key(search: &TableSearch) -> (Option<u64>, bool, usize) {
    (search.request.scanned_version(), search.request.is_bulk(), search.retrieval_limit())
}

/// Chooses where a round runs from its estimated cost, so that expensive searches do not delay ordinary ones.
fn round_priority(table: &ItemTable, search: &TableSearch) -> ScanPriority {
    let Some(pass_count) = estimate_passes(table, search).filter(|count| *count <= MAX_SCAN_PASSES) else {
        return ScanPriority::Low;
    };
    let request = &search.request;
    let limit = search.retrieval_limit();
    let retrieval_priority = match &request.source {
        // The first search in a window builds its ranking, for which all items are examined.
        RetrievalSource::Popular(PopularitySearch { window: Some(_), .. }) => ScanPriority::Low,
        RetrievalSource::Model { query, .. } if query.size_bytes() > LONG_QUERY_BYTES => ScanPriority::Low,
        _ if request.is_bulk() || table.is_partial_search(search) => ScanPriority::Normal,
        RetrievalSource::Popular(PopularitySearch { window: None, category: None, store_code: None })
            if request.scan_filter.is_none() =>
        {
            ScanPriority::Inline
        }
        RetrievalSource::Model { version, query } => {
            let Ok(index) = table.index(*version) else { return ScanPriority::Normal };
            let retriever = index.retriever();
            let is_plain = request.scan_filter.is_none() && limit <= MAX_SHORT_LIST_HITS;
            let full_scan = pass_count * retriever.len() * query.size_bytes().max(MIN_WORK_PER_ITEM);
            let work = retriever.unfiltered_work().filter(|_| is_plain).unwrap_or(full_scan) + retriever.ranking_work();
            let is_cheap = work <= MAX_INLINE_WORK || is_short_and_cached(table, search);
            if is_cheap { ScanPriority::Inline } else { ScanPriority::Normal }
        }
        _ => ScanPriority::Normal,
    };
    retrieval_priority.max(search.scoring_priority(pass_count * limit))
}

fn is_short_and_cached(table: &ItemTable, search: &TableSearch) -> bool {
    search.retrieval_limit() <= MAX_SHORT_LIST_HITS
        && search.excluded_count() <= MAX_INLINE_DIGESTED_ITEMS
        && table.is_search_cached(search)
}

/// Estimates the number of passes over the items that the search's filter and boosts need.
///
/// Returns `None` if there is no bound: a filter with many clauses that has not been evaluated yet may take one pass for
/// each clause.
fn estimate_passes(table: &ItemTable, search: &TableSearch) -> Option<usize> {
    let Some(scan_filter) = &search.request.scan_filter else { return Some(1) };
    match table.cached_filter(scan_filter) {
        Some(filter) => Some(filter.search_count().max(1)),
        None => is_quick_to_evaluate(scan_filter).then_some(MAX_SCAN_PASSES),
    }
}
