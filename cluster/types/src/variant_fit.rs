//! How well a variant fits a page, a cart or a customer's purchases. See `docs/design/models.md#products-and-variants`.
//!
//! Items and products are named by the fingerprints of their ids. An *option* is the hash of an attribute value that
//! tells variants apart, such as size M. A *feature* of an item is the item itself, its product or one of its options.

use crate::codec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of a page's items, and of a customer's purchases, whose associations a search reads.
pub const MAX_CONTEXT_ITEMS: usize = 32;
/// The start of a global part in which associations precede the algorithm's own bytes.
const MAGIC: &[u8] = b"DOCVFIT1";

/// What a training job has learned about the variants that are bought with other items.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VariantAssociations {
    /// The variants whose product or options occur in `rules`.
    pub variants: BTreeMap<u64, VariantFeatures>,
    /// For a feature, the variants and options that its buyers prefer, each with the percentage who chose it.
    pub rules: BTreeMap<u64, BTreeMap<u64, u8>>,
}

/// The features of a variant other than itself.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VariantFeatures {
    pub product: u64,
    pub options: Vec<u64>,
}

impl VariantAssociations {
    /// Returns the global part to store. The associations thus go wherever their version goes, whatever its algorithm.
    pub fn prepend_to(&self, algorithm_part: &[u8]) -> Vec<u8> {
        let encoded = codec::encode(self);
        let length = (encoded.len() as u64).to_le_bytes();
        [MAGIC, &length[..], &encoded[..], algorithm_part].concat()
    }

    /// Returns the encoded associations and the algorithm's bytes, or `None` if a part has no associations.
    pub fn split_part(part: &[u8]) -> Option<(&[u8], &[u8])> {
        let (length, rest) = part.strip_prefix(MAGIC)?.split_first_chunk::<8>()?;
        rest.split_at_checked(usize::try_from(u64::from_le_bytes(*length)).ok()?)
    }

    fn product(&self, item: u64) -> Option<u64> {
        self.variants.get(&item).map(|variant| variant.product)
    }

    fn options(&self, item: u64) -> &[u64] {
        self.variants.get(&item).map(|variant| variant.options.as_slice()).unwrap_or_default()
    }

    fn features(&self, item: u64) -> impl Iterator<Item = u64> {
        self.options(item).iter().copied().chain(self.product(item)).chain([item])
    }

    /// Sums the rules of some features, each of which has a weight.
    fn votes(&self, weights: &BTreeMap<u64, u64>) -> BTreeMap<u64, u64> {
        let mut votes: BTreeMap<u64, u64> = BTreeMap::new();
        for (feature, weight) in weights {
            for (preferred, percentage) in self.rules.get(feature).into_iter().flatten() {
                *votes.entry(*preferred).or_default() += weight * u64::from(*percentage);
            }
        }
        votes
    }
}

/// An item that a customer has bought and kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WeightedPurchase {
    pub item: u64,
    /// The sum of 100 for each purchase that is as recent as the customer's newest, and of less for older ones.
    pub weight: u16,
}

/// What the variants in a list should fit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VariantContext {
    /// The model version whose associations apply, if any.
    pub version: Option<u64>,
    /// The items of the page and the cart.
    pub page_items: Vec<u64>,
    /// Any variant of each product that the page or the cart names as a whole. Its options say nothing.
    pub product_stand_ins: Vec<u64>,
    /// The customer's purchases, by descending weight.
    pub purchases: Vec<WeightedPurchase>,
}

/// The evidence for a variant. The greater fit wins, and the fields are compared in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VariantFit {
    page_votes: u64,
    own_purchase_weight: u16,
    purchase_votes: u64,
}

/// Computes the fits of one search.
#[derive(Debug)]
pub struct VariantScorer {
    associations: Arc<VariantAssociations>,
    page_votes: BTreeMap<u64, u64>,
    own_purchase_weights: BTreeMap<u64, u16>,
    purchase_votes: BTreeMap<u64, u64>,
}

impl VariantScorer {
    pub fn new(associations: Arc<VariantAssociations>, context: &VariantContext) -> VariantScorer {
        let of_items = context.page_items.iter().flat_map(|item| associations.features(*item));
        let of_products = context.product_stand_ins.iter().filter_map(|item| associations.product(*item));
        let mut page_weights: BTreeMap<u64, u64> = BTreeMap::new();
        for feature in of_items.chain(of_products) {
            *page_weights.entry(feature).or_default() += 1;
        }

        let mut purchase_weights: BTreeMap<u64, u64> = BTreeMap::new();
        for purchase in context.purchases.iter().take(MAX_CONTEXT_ITEMS) {
            for feature in associations.features(purchase.item) {
                *purchase_weights.entry(feature).or_default() += u64::from(purchase.weight);
            }
        }
        VariantScorer {
            page_votes: associations.votes(&page_weights),
            own_purchase_weights: context.purchases.iter().map(|purchase| (purchase.item, purchase.weight)).collect(),
            purchase_votes: associations.votes(&purchase_weights),
            associations,
        }
    }

    /// Returns `None`, which is less than any fit, if nothing speaks for the variant.
    pub fn fit(&self, item: u64) -> Option<VariantFit> {
        let own_purchase_weight = self.own_purchase_weights.get(&item).copied().unwrap_or(0);
        let mut fit = VariantFit { own_purchase_weight, ..VariantFit::default() };
        for feature in self.associations.options(item).iter().copied().chain([item]) {
            fit.page_votes += self.page_votes.get(&feature).copied().unwrap_or(0);
            fit.purchase_votes += self.purchase_votes.get(&feature).copied().unwrap_or(0);
        }
        (fit != VariantFit::default()).then_some(fit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Item 11 goes with item 1, and item 12 with item 2.
    fn associations() -> VariantAssociations {
        let rules = BTreeMap::from([(1, BTreeMap::from([(11, 60)])), (2, BTreeMap::from([(12, 100)]))]);
        VariantAssociations { rules, variants: BTreeMap::new() }
    }

    #[test]
    fn the_page_comes_before_own_purchases_and_those_before_their_associations() {
        let purchases = [(2, 900), (13, 300), (14, 100)].map(|(item, weight)| WeightedPurchase { item, weight });
        let context = VariantContext { page_items: vec![1], purchases: purchases.to_vec(), ..Default::default() };
        let scorer = VariantScorer::new(Arc::new(associations()), &context);
        assert!([11, 13, 14, 12, 15].map(|item| scorer.fit(item)).is_sorted_by(|a, b| a > b));
    }

    #[test]
    fn a_part_is_split_only_if_it_has_complete_associations() {
        let part = associations().prepend_to(b"DOCM");
        let (encoded, algorithm_part) = VariantAssociations::split_part(&part).unwrap();
        assert_eq!(codec::decode::<VariantAssociations>("associations", encoded).unwrap(), associations());
        assert_eq!(algorithm_part, b"DOCM");
        assert!(VariantAssociations::split_part(algorithm_part).is_none());
        assert!(VariantAssociations::split_part(&part[..18]).is_none());
    }
}
