//! The parts of the shard service that concern products and their variants.

use super::ShardService;
use crate::replicas::local_collection::LocalCollection;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::products::{ProductBucket, ProductGrouping};
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_serving::item_table::{ItemTable, TableSearch};
use docent_serving::slot_set::SlotSet;
use docent_types::variant_fit::VariantScorer;
use docent_types::{CollectionId, Result, ShardId};

/// The number of excluded items whose products may be looked up on the serving thread.
const MAX_INLINE_EXCLUSIONS: usize = 2_000;
/// The number of variants that are added to a user's earlier purchases.
const MAX_ADDED_VARIANTS: usize = 8_192;

impl ShardService {
    /// Makes `search` return one variant of each product that is not excluded. Returns true if the excluded products
    /// come from a stale directory.
    ///
    /// # Errors
    /// `Unavailable` if items are excluded and this node does not know their products, because any item might then be
    /// a variant of a blocked one.
    pub(super) async fn group_by_product(
        &self,
        collection: CollectionId,
        table: &ItemTable,
        search: &mut TableSearch,
        grouping: &ProductGrouping,
        deadline: Deadline,
    ) -> Result<bool> {
        let products = table.products(&grouping.attribute, SlotSet::ALL);
        let variant_count = if grouping.is_scored_by_product { 1 } else { products.mean_variant_count() };
        search.group_by_product(products, grouping.is_scored_by_product, variant_count);
        if let Some(context) = &grouping.context {
            let collection = self.collections.get(collection)?;
            // A node that lacks the version must still serve popular items. A search of the model reports the error.
            let loaded = context.version.and_then(|version| collection.models.get(version).ok());
            let associations = loaded.map(|loaded| loaded.variant_associations.clone()).unwrap_or_default();
            search.prefer_fitting_variants(VariantScorer::new(associations, context));
        }

        let excluded_items = grouping.excluded.as_slice();
        if excluded_items.is_empty() {
            return Ok(false);
        }
        let collection = self.collections.get(collection)?;
        let directory = collection.product_directories.wait_for(&grouping.attribute, deadline).await?;
        block_in_place_if(excluded_items.len() > MAX_INLINE_EXCLUSIONS, || {
            search.exclude_products(&directory.products_of(excluded_items));
        });
        Ok(directory.is_stale)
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
        let products = items.serving.products(attribute)?;
        let has_changes = products.digests() != known_digests;
        Ok(block_in_place_if(has_changes, || products.changed_buckets(known_digests, first_bucket)))
    }
}
