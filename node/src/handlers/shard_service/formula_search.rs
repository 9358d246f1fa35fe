//! Runs a search with a boost formula: a longer search without it, whose hits the formula then rescores.

use super::ShardService;
use docent_proto::internal::shard::{FormulaSearch, PerShard, SearchRequest, ShardHits};
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_serving::item_table::FormulaRescorer;
use docent_serving::scan_pool::ScanPriority;
use docent_types::{CollectionId, Result};

/// The size up to which a formula is decoded on the serving thread. A larger one contains a user's history or lists.
const MAX_INLINE_FORMULA_BYTES: usize = 16 << 10;
/// The number of hits that may be rescored on the serving thread.
const MAX_INLINE_HITS: usize = 400;

impl ShardService {
    /// Runs `search`, from which `formula` has been taken.
    pub(super) async fn search_with_formula(
        &self,
        collection: CollectionId,
        search: SearchRequest,
        formula: FormulaSearch,
        deadline: Deadline,
    ) -> Result<PerShard<ShardHits>> {
        let pool_size = formula.pool_size.max(search.n);
        let is_long = formula.formula.size_bytes() > MAX_INLINE_FORMULA_BYTES;
        let rescorer =
            block_in_place_if(is_long, || FormulaRescorer::new(formula, search.source.clone(), search.n as usize))?;
        let pools = self.search(SearchRequest { n: pool_size, ..search }, deadline).await?;

        let hit_count: usize = pools.iter().flat_map(|(_, pool)| pool).map(|pool| pool.hits.len()).sum();
        let priority = if !rescorer.is_quick() {
            ScanPriority::Low
        } else if is_long || hit_count > MAX_INLINE_HITS {
            ScanPriority::Normal
        } else {
            ScanPriority::Inline
        };
        let replicas = self.replicas.clone();
        let rescore = move || {
            let mut results = PerShard::new();
            for (shard, pool) in pools {
                let replica = replicas.item_replica(shard);
                let hits = replica.and_then(|(_, items)| rescorer.rescore(&items.serving, pool?, deadline));
                results.push((shard, hits));
            }
            results
        };
        self.scan_pool.run(collection, priority, rescore).await
    }
}
