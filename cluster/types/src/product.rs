//! Products and their variants. Items that share a value of the schema's `product_attribute`, such as the sizes of one
//! shirt, are the variants of one product. An item without a value is a product by itself.
//! See `docs/design/models.md#products-and-variants`.

use crate::ItemId;
use crate::codec::FieldSince35;
use crate::collection::CollectionState;
use crate::item::Item;
use crate::limits::MAX_ID_BYTES;
use crate::query::{ScoredItem, compare_by_rank};
use crate::variant_fit::VariantFit;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// The start of every product id. It keeps a product from being mistaken for an item whose id equals its value.
pub(crate) const PRODUCT_ID_PREFIX: &str = "\u{1}p:";

/// The sorted ids of each product's variants, by the attribute's value, with which clients name the product.
pub type VariantsByProduct = BTreeMap<ItemId, Vec<ItemId>>;

/// Returns the id under which models know the product with this attribute value, or `None` for an empty value. Only the
/// first 253 bytes of a value count. Clients never see the id.
pub fn product_id_for_value(value: &str) -> Option<ItemId> {
    if value.is_empty() {
        return None;
    }
    let length = value.floor_char_boundary(MAX_ID_BYTES - PRODUCT_ID_PREFIX.len());
    ItemId::new([PRODUCT_ID_PREFIX, &value[..length]].concat()).ok()
}

/// Returns the id of the product of which `item` is a variant, or `None` if it has no value for `attribute`.
pub fn product_id(item: &Item, attribute: &str) -> Option<ItemId> {
    product_id_for_value(item.attributes.get(attribute)?)
}

/// The product of a deleted variant. Its tombstone keeps this, so that a block or a dislike of the variant goes on
/// hiding the other variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProductName {
    /// The attribute that named products when the variant was deleted.
    pub attribute: String,
    /// The variant's value of that attribute, as far as it counts for a product's id.
    pub value: String,
}

impl ProductName {
    /// Returns `None` for an empty value, which names no product.
    pub fn new(attribute: &str, value: &str) -> Option<ProductName> {
        let value = &value[..value.floor_char_boundary(MAX_ID_BYTES)];
        (!value.is_empty()).then(|| ProductName { attribute: attribute.to_owned(), value: value.to_owned() })
    }

    /// Returns the product of `item` under `attribute`, if there is such an attribute and the item has a value for it.
    pub fn of_item(item: &Item, attribute: Option<&str>) -> Option<ProductName> {
        let attribute = attribute?;
        ProductName::new(attribute, item.attributes.get(attribute)?)
    }

    /// Returns the product's id, or `None` if products are named by another attribute.
    pub fn product_id(&self, attribute: &str) -> Option<ItemId> {
        product_id_for_value(&self.value).filter(|_| self.attribute == attribute)
    }
}

impl CollectionState {
    /// Returns the attribute by which model `version` grouped items into products when it was trained.
    pub fn trained_product_attribute(&self, version: u64) -> Option<&str> {
        self.models.get(&version)?.product_attribute.as_deref()
    }

    /// Returns the attribute by which a search groups items: the schema's, or else that with which the searched or the
    /// live version was trained, because such a version cannot tell variants apart.
    pub fn served_product_attribute(&self, searched_version: Option<u64>) -> Option<&str> {
        if let Some(attribute) = &self.schema.product_attribute {
            return Some(attribute);
        }
        let live_version = self.live.map(|live| live.version);
        [searched_version, live_version]
            .into_iter()
            .flatten()
            .find_map(|version| self.trained_product_attribute(version))
    }
}

/// The product of a search's hit, and what decides between the hit and the other variants of that product.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct VariantRank {
    /// The fingerprint of the product's id, or of the item's own id if it has no product.
    pub product: u64,
    /// The higher priority wins. It is the variant's score, or its boost if the model scores whole products.
    pub priority: f32,
    /// The variant's own number of events, which breaks the remaining ties.
    pub events: u64,
    /// Decides between variants of equal priority.
    #[serde(with = "FieldSince35::<4>")]
    pub fit: Option<VariantFit>,
}

/// An item that a search found, with its rank among the variants of its product.
#[derive(Clone, Debug, PartialEq)]
pub struct VariantHit {
    pub item: ScoredItem,
    pub rank: VariantRank,
}

impl VariantHit {
    fn is_better_variant_than(&self, other: &VariantHit) -> bool {
        let by_priority = self.rank.priority.total_cmp(&other.rank.priority);
        let by_fit = self.rank.fit.cmp(&other.rank.fit);
        let by_events = self.rank.events.cmp(&other.rank.events);
        let by_smaller_id = other.item.item_id.cmp(&self.item.item_id);
        by_priority.then(by_fit).then(by_events).then(by_smaller_id) == Ordering::Greater
    }
}

/// Returns the best variant of each of the best `n` products, best first. It carries the highest score of any variant
/// of its product. The order of `hits` does not matter.
pub fn best_variants(hits: impl IntoIterator<Item = VariantHit>, n: usize) -> Vec<VariantHit> {
    let mut best_by_product: BTreeMap<u64, VariantHit> = BTreeMap::new();
    for hit in hits {
        let Some(best) = best_by_product.get_mut(&hit.rank.product) else {
            best_by_product.insert(hit.rank.product, hit);
            continue;
        };
        let product_score = best.item.score.max(hit.item.score);
        if hit.is_better_variant_than(best) {
            *best = hit;
        }
        best.item.score = product_score;
    }
    let mut ranking: Vec<VariantHit> = best_by_product.into_values().collect();
    ranking.sort_by(|a, b| compare_by_rank(&a.item, &b.item));
    ranking.truncate(n);
    ranking
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hit(id: &str, score: f32, product: u64, priority: f32, events: u64) -> VariantHit {
        let item = ScoredItem { item_id: ItemId::new(id).unwrap(), score };
        VariantHit { item, rank: VariantRank { product, priority, events, fit: None } }
    }

    #[test]
    fn a_product_is_shown_by_its_boosted_or_else_its_most_used_variant() {
        let mut hits = vec![
            hit("shirt-s", 3.0, 1, 1.0, 2),
            hit("shirt-m", 1.0, 1, 1.0, 9),
            hit("coat-red", 2.0, 2, 1.5, 0),
            hit("coat-blue", 1.5, 2, 1.0, 50),
            hit("hat", 0.5, 3, 1.0, 0),
        ];
        let expected = [hit("shirt-m", 3.0, 1, 1.0, 9), hit("coat-red", 2.0, 2, 1.5, 0)];
        assert_eq!(best_variants(hits.clone(), 2), expected);
        hits.reverse();
        assert_eq!(best_variants(hits, 2), expected);
    }

    #[test]
    fn every_value_but_the_empty_one_names_a_product() {
        assert_eq!(product_id_for_value(""), None);
        assert_ne!(product_id_for_value("17").unwrap().as_str(), "17");
        assert!(product_id_for_value(&"é".repeat(500)).is_some());
    }
}
