//! Turns variants into products for training, so that no algorithm has to know about them.
//!
//! Before a job starts, its driver reads the variants from the training snapshot and tells every worker their products.
//! The workers then read each event as one on the product. All of this derives from the snapshot, so the model does not
//! depend on the nodes that train it.

use docent_placement::hash::fingerprint;
use docent_proto::internal::products::TrainingVariants;
use docent_shard::layout::record::ItemRecord;
use docent_types::item::{Item, ItemState};
use docent_types::product::product_id;
use docent_types::{ItemId, Slot, SlotRange};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The products of a training snapshot, as one worker needs them. It is empty without a product attribute.
#[derive(Clone, Default)]
pub struct TrainingProducts {
    /// The product of every variant in the cluster.
    product_ids: HashMap<Arc<str>, ItemId>,
    /// The products that this worker owns, by slot and id.
    owned: BTreeMap<Slot, BTreeMap<ItemId, OwnedProduct>>,
    /// A hash of `product_ids` that does not depend on the order of insertion.
    digest: u64,
}

#[derive(Clone)]
struct OwnedProduct {
    /// The variant with the smallest id. Its metadata describes the product.
    first_variant: Item,
    /// True if every variant is taken down.
    is_taken_down: bool,
}

impl TrainingProducts {
    /// Adds a page of variants. Adding it twice changes nothing.
    pub(super) fn add(&mut self, variants: TrainingVariants, attribute: &str) {
        for (item_id, product_id) in variants.assignments {
            let digest = fingerprint(item_id.as_str()).wrapping_mul(fingerprint(product_id.as_str()) | 1);
            if self.product_ids.insert(item_id.as_arc().clone(), product_id).is_none() {
                self.digest = self.digest.wrapping_add(digest);
            }
        }
        for (slot, ItemState { item, is_taken_down, .. }) in variants.owned {
            let Some(product_id) = product_id(&item, attribute) else { continue };
            let products = self.owned.entry(slot).or_default();
            let Some(product) = products.get_mut(&product_id) else {
                products.insert(product_id, OwnedProduct { first_variant: item, is_taken_down });
                continue;
            };
            product.is_taken_down &= is_taken_down;
            if item.item_id < product.first_variant.item_id {
                product.first_variant = item;
            }
        }
    }

    /// Returns true if no item is a variant.
    pub(super) fn is_empty(&self) -> bool {
        self.product_ids.is_empty()
    }

    /// Returns a hash that changes whenever the product of an item does, and is 0 if no item has one.
    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the id of the item's product, or `None` if it is no variant.
    pub(super) fn product_id(&self, item_id: &str) -> Option<&ItemId> {
        self.product_ids.get(item_id)
    }

    /// Returns a product that this worker owns, as if it were an item.
    pub(super) fn item(&self, slot: Slot, product_id: &ItemId) -> Option<Item> {
        let product = self.owned.get(&slot)?.get(product_id)?;
        Some(Item { item_id: product_id.clone(), ..product.first_variant.clone() })
    }

    /// Returns a record for each product in `slots`, as if it were an item, ordered by slot and id.
    pub(super) fn records(&self, slots: SlotRange) -> Vec<(Slot, ItemRecord)> {
        let mut records = Vec::new();
        for (slot, products) in self.owned.range(Slot(slots.first)..Slot(slots.end)) {
            for (product_id, product) in products {
                let item = Item { item_id: product_id.clone(), ..product.first_variant.clone() };
                records.push((*slot, ItemRecord::new(item, product.is_taken_down)));
            }
        }
        records
    }
}
