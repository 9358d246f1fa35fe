//! The parts of shard requests that concern products and their variants (see `docent_types::product`).

use super::fingerprints::Fingerprints;
use super::shard::ShardHits;
use docent_types::codec::{FieldSince35, FieldSince36};
use docent_types::collection::CollectionState;
use docent_types::item::ItemState;
use docent_types::product::{VariantHit, best_variants};
use docent_types::query::ScoredItem;
use docent_types::variant_fit::VariantContext;
use docent_types::{ItemId, Slot};
use serde::{Deserialize, Serialize};

/// Makes a search return at most one variant of each product.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProductGrouping {
    /// The item attribute whose value names the product.
    pub attribute: String,
    /// The excluded items of all shards. No variant of their products may be returned.
    pub excluded: Fingerprints,
    /// True if the searched model version was trained on these products, and so gives their variants one score.
    pub is_scored_by_product: bool,
    /// What the variants should fit.
    #[serde(with = "FieldSince35::<4>")]
    pub context: Option<Box<VariantContext>>,
}

impl ProductGrouping {
    /// Returns the grouping for a search of model `version` or, with `None`, of popularity. Returns `None` without
    /// calling `excluded` if no product attribute is in use.
    pub fn for_search(
        collection: &CollectionState,
        version: Option<u64>,
        excluded: impl FnOnce() -> Fingerprints,
    ) -> Option<ProductGrouping> {
        let attribute = collection.served_product_attribute(version)?;
        let trained_attribute = version.and_then(|version| collection.trained_product_attribute(version));
        let is_scored_by_product = trained_attribute == Some(attribute);
        Some(ProductGrouping {
            attribute: attribute.to_owned(),
            excluded: excluded(),
            is_scored_by_product,
            context: None,
        })
    }
}

/// Merges the shards' results of a search with a [`ProductGrouping`] into the best variants of the best `n` products.
pub fn merge_product_hits(results: impl IntoIterator<Item = ShardHits>, n: usize) -> Vec<ScoredItem> {
    let hits = results.into_iter().flat_map(|result| result.hits.into_iter().zip(result.variant_ranks));
    best_variants(hits.map(|(item, rank)| VariantHit { item, rank }), n).into_iter().map(|hit| hit.item).collect()
}

/// A fixed share of an item shard's variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProductBucket {
    pub index: u16,
    /// The id of each variant with that of its product, in no particular order.
    pub variants: Vec<(ItemId, ItemId)>,
    /// The same for the variants that are deleted.
    #[serde(with = "FieldSince36::<3>")]
    pub deleted_variants: Vec<(ItemId, ItemId)>,
}

/// A position among the items of a training snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrainingItemPosition {
    pub slot: Slot,
    /// The number of the slot's items that come before the position.
    pub offset: u32,
}

/// The variants that one worker is told about before training starts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TrainingVariants {
    /// The id of each variant with that of its product.
    pub assignments: Vec<(ItemId, ItemId)>,
    /// The variants whose products the worker owns, each with the slot of its product.
    pub owned: Vec<(Slot, ItemState)>,
}
