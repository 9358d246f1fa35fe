//! Searches item shards for products: returns the best variant of each, and no variant of an excluded product.
//!
//! It is built from ordinary searches, so it works for every retrieval source. If variants of the same products fill
//! a search, another one follows without those products.

use super::{MAX_HITS_PER_SHARD, ShardService};
use crate::replicas::local_collection::LocalCollection;
use crate::replicas::local_replica::ItemReplicaState;
use docent_proto::internal::clicks::ClickResults;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::products::{ProductBucket, ProductGrouping};
use docent_proto::internal::shard::{PerShard, SearchRequest, ShardExclusions, ShardHits};
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_serving::filter_evaluator::EvaluatedFilter;
use docent_serving::products::ShardProductAssignments;
use docent_types::product::{VariantHit, VariantRank, best_variants};
use docent_types::query::ScoredItem;
use docent_types::{Result, ShardId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of excluded items whose products may be looked up on the serving thread.
const MAX_INLINE_EXCLUSIONS: usize = 2_000;
/// The number of variants that are added to a user's earlier purchases.
const MAX_ADDED_VARIANTS: usize = 8_192;
/// The factor by which each further search asks for more items than the one before.
const LIMIT_GROWTH: u32 = 4;

/// The progress of a search for products on one shard.
struct ShardProductSearch {
    items: Arc<ItemReplicaState>,
    products: Arc<ShardProductAssignments>,
    exclusions: ShardExclusions,
    /// The best variant of each product so far, best first.
    found: Vec<VariantHit>,
    /// The trials of the first search, and the features from all searches.
    clicks: Option<ClickResults>,
}

impl ShardProductSearch {
    /// Keeps all variants of the products with these fingerprints out of further searches.
    fn exclude_products(&mut self, products: &[u64]) {
        let variants = self.products.variants_of(products);
        // An item without a product has the fingerprint that stands for its product.
        let mut excluded = [self.exclusions.seen.as_slice(), &variants, products].concat();
        excluded.sort_unstable();
        excluded.dedup();
        self.exclusions.seen = Fingerprints::new(excluded);
    }

    /// Adds the hits of one search, and keeps the best `n` products. If `boosts` is given, it decides between variants
    /// in place of their scores.
    fn add_hits(&mut self, hits: Vec<ScoredItem>, boosts: Option<VariantBoosts>, n: usize) {
        let mut found = std::mem::take(&mut self.found);
        for item in hits {
            let rank = VariantRank {
                product: self.products.product_fingerprint(&item.item_id),
                priority: boosts.as_ref().map_or(item.score, |boosts| boosts.factor(&item)),
                events: self.items.serving.variant_events(&item.item_id),
            };
            found.push(VariantHit { item, rank });
        }
        self.found = best_variants(found, n);
    }

    fn add_click_results(&mut self, mut results: ClickResults) {
        if let Some(first) = &mut self.clicks {
            first.features.extend(results.features);
            return;
        }
        for trial in &mut results.trials {
            trial.product = Some(self.products.product_fingerprint(&trial.item.item_id));
        }
        self.clicks = Some(results);
    }

    /// Puts the products that were found into the result of the last search.
    fn finish(self, last_result: ShardHits, is_directory_stale: bool) -> ShardHits {
        let (hits, variant_ranks) = self.found.into_iter().map(|hit| (hit.item, hit.rank)).unzip();
        ShardHits {
            hits,
            variant_ranks,
            is_stale: last_result.is_stale || is_directory_stale,
            clicks: self.clicks,
            ..last_result
        }
    }
}

/// The boosts of a search on one shard, if it has any.
struct VariantBoosts(Option<Arc<EvaluatedFilter>>);

impl VariantBoosts {
    fn factor(&self, item: &ScoredItem) -> f32 {
        self.0.as_ref().map_or(1.0, |filter| filter.boost_factor(&item.item_id))
    }
}

impl ShardService {
    /// Runs `search` so that each shard returns the best variants of its best `search.n` products.
    ///
    /// # Errors
    /// `Unavailable` if items are excluded and this node does not know their products, because any item might then be
    /// a variant of a blocked one.
    pub(super) async fn search_products(
        &self,
        mut search: SearchRequest,
        grouping: ProductGrouping,
        deadline: Deadline,
    ) -> Result<PerShard<ShardHits>> {
        let excluded_items = grouping.excluded.as_slice();
        let is_long = excluded_items.len() > MAX_INLINE_EXCLUSIONS;
        let mut excluded_products = Vec::new();
        let mut is_directory_stale = false;
        if !excluded_items.is_empty()
            && let Some(ShardExclusions { shard, .. }) = search.shards.first()
        {
            let collection = self.collections.get(shard.collection)?;

            let directory = collection.product_directories.wait_for(&grouping.attribute, deadline).await?;
            excluded_products = block_in_place_if(is_long, || directory.products_of(excluded_items));
            is_directory_stale = directory.is_stale;
        }

        let mut results = PerShard::new();
        let mut pending = BTreeMap::new();
        for exclusions in std::mem::take(&mut search.shards) {
            let shard = exclusions.shard;
            match self.start_product_search(exclusions, &grouping.attribute) {
                Ok(mut shard_search) => {
                    block_in_place_if(is_long, || shard_search.exclude_products(&excluded_products));
                    pending.insert(shard, shard_search);
                }
                Err(error) => results.push((shard, Err(error))),
            }
        }

        let product_limit = search.n.min(MAX_HITS_PER_SHARD) as usize;
        let mut item_limit = first_item_limit(product_limit, &grouping, &pending);
        while !pending.is_empty() {
            let shards = pending.values().map(|shard_search| shard_search.exclusions.clone()).collect();
            let round = SearchRequest { n: item_limit, shards, ..search.clone() };
            let round_results = self.search(round, deadline).await?;
            let mut searched = std::mem::take(&mut pending);
            for (shard, result) in round_results {
                let Some(mut shard_search) = searched.remove(&shard) else { continue };
                let mut result = match result {
                    Ok(result) => result,
                    Err(error) => {
                        results.push((shard, Err(error)));
                        continue;
                    }
                };
                let is_exhausted = result.hits.len() < item_limit as usize;
                let boosts = self.variant_boosts(shard, &search, &grouping, deadline)?;
                shard_search.add_hits(std::mem::take(&mut result.hits), boosts, product_limit);
                if let Some(clicks) = result.clicks.take() {
                    shard_search.add_click_results(clicks);
                }
                if is_exhausted || shard_search.found.len() == product_limit {
                    results.push((shard, Ok(shard_search.finish(result, is_directory_stale))));
                } else {
                    let found: Vec<u64> = shard_search.found.iter().map(|hit| hit.rank.product).collect();
                    shard_search.exclude_products(&found);
                    pending.insert(shard, shard_search);
                }
            }
            item_limit = (item_limit * LIMIT_GROWTH).min(MAX_HITS_PER_SHARD);
        }
        Ok(results)
    }

    /// Adds the other variants of the items' products, up to [`MAX_ADDED_VARIANTS`], if this node knows them.
    pub(super) fn with_other_variants(collection: &LocalCollection, items: Fingerprints) -> Fingerprints {
        let schema = collection.state().schema.clone();
        let Some(attribute) = &schema.product_attribute else { return items };
        let Ok(directory) = collection.product_directories.get(attribute) else { return items };
        let mut variants = Vec::new();
        for product in directory.products_of(items.as_slice()) {
            variants.extend(directory.shards.iter().flat_map(|shard| shard.variants_of(&[product])));
            if variants.len() >= MAX_ADDED_VARIANTS {
                variants.truncate(MAX_ADDED_VARIANTS);
                break;
            }
        }
        variants.extend(items.as_slice());
        Fingerprints::new(variants)
    }

    /// Returns the buckets of a shard's variants that differ from another node's copy.
    pub(super) fn read_products(
        &self,
        shard: ShardId,
        attribute: &str,
        known_digests: &[u64],
        first_bucket: u16,
    ) -> Result<Vec<ProductBucket>> {
        let (replica, items) = self.readable_item_replica(shard)?;
        replica.split.ensure_owns_slots()?;
        self.staleness.check(&replica)?;
        let products = items.serving.products(attribute);
        let has_changes = products.digests() != known_digests;
        Ok(block_in_place_if(has_changes, || products.changed_buckets(known_digests, first_bucket)))
    }

    fn start_product_search(&self, exclusions: ShardExclusions, attribute: &str) -> Result<ShardProductSearch> {
        let (_, items) = self.readable_item_replica(exclusions.shard)?;
        let products = items.serving.products(attribute);
        Ok(ShardProductSearch { items, products, exclusions, found: Vec::new(), clicks: None })
    }

    /// Returns the boosts of a search if the model scores whole products. Its scores for one product differ a little
    /// between shards, which describe the product by different variants, and that must not decide which is shown.
    fn variant_boosts(
        &self,
        shard: ShardId,
        search: &SearchRequest,
        grouping: &ProductGrouping,
        deadline: Deadline,
    ) -> Result<Option<VariantBoosts>> {
        if !grouping.is_scored_by_product {
            return Ok(None);
        }
        Ok(Some(VariantBoosts(self.evaluate_filter(shard, search.scan_filter.as_ref(), deadline)?)))
    }
}

/// Returns the number of items among which `product_limit` products are likely to be found.
fn first_item_limit(
    product_limit: usize,
    grouping: &ProductGrouping,
    searches: &BTreeMap<ShardId, ShardProductSearch>,
) -> u32 {
    if grouping.is_scored_by_product {
        return product_limit as u32;
    }
    let variant_counts = searches.values().map(|search| search.products.mean_variant_count());
    // One more product than needed makes it unlikely that the list ends among the variants of the last one.
    let item_limit = (product_limit + 1) * variant_counts.max().unwrap_or(1);
    item_limit.min(MAX_HITS_PER_SHARD as usize) as u32
}
