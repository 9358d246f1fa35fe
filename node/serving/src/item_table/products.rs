//! The part of an [`ItemTable`] that knows which of its items are the variants of one product.

use super::ItemTable;
use crate::algorithm::{PartBytes, ServingModel, ShardItems};
use crate::index::ModelIndex;
use crate::popularity::PopularityIndex;
use crate::products::{ProductRetriever, ShardProductAssignments, VariantSource};
use crate::slot_set::SlotSet;
use docent_index::ItemNumbering;
use docent_rules::field::ItemField;
use docent_runtime::threads::block_in_place_if;
use docent_types::item::Item;
use docent_types::product::{ProductName, product_id, product_id_for_value};
use docent_types::{ItemId, Result};
use parking_lot::{RwLock, RwLockUpgradableReadGuard};
use std::sync::Arc;

#[derive(Debug)]
struct TableVariants {
    numbering: Arc<dyn ItemNumbering>,
    popularity: Arc<RwLock<PopularityIndex>>,
}

impl VariantSource for TableVariants {
    fn item_number(&self, id: &ItemId) -> Option<u32> {
        self.numbering.number(id.as_str())
    }

    fn variant_events(&self, id: &ItemId) -> u64 {
        self.popularity.read().variant_events(id)
    }
}

/// The products of the items in some slots, under one attribute.
#[derive(Debug)]
pub(super) struct TrackedProducts {
    attribute: String,
    slots: SlotSet,
    assignments: Arc<ShardProductAssignments>,
}

impl ItemTable {
    /// Returns the products of the items in `slots` under an attribute. The first call passes over all items. From then
    /// on the result follows the logs, until [`ItemTable::retain_products`] drops it or some of its slots are released.
    pub fn products(&self, attribute: &str, slots: SlotSet) -> Arc<ShardProductAssignments> {
        if let Some(assignments) = self.tracked_products(attribute, slots) {
            return assignments;
        }
        block_in_place_if(true, || {
            let _changes_paused = self.availability.lock();
            if let Some(assignments) = self.tracked_products(attribute, slots) {
                return assignments;
            }
            let assignments = Arc::new(self.collect_products(attribute, slots));
            let tracked = TrackedProducts { attribute: attribute.to_owned(), slots, assignments: assignments.clone() };
            self.products.write().push(tracked);
            assignments
        })
    }

    fn tracked_products(&self, attribute: &str, slots: SlotSet) -> Option<Arc<ShardProductAssignments>> {
        let products = self.products.read();
        let tracked = products.iter().find(|tracked| tracked.slots == slots && tracked.attribute == attribute)?;
        Some(tracked.assignments.clone())
    }

    /// Stops tracking the products of every attribute for which `should_keep` returns false.
    pub fn retain_products(&self, should_keep: impl Fn(&str) -> bool) {
        self.products.write().retain(|tracked| should_keep(&tracked.attribute));
    }

    /// Returns the count by which a variant is preferred to its siblings.
    pub fn variant_events(&self, id: &ItemId) -> u64 {
        self.popularity().variant_events(id)
    }

    fn collect_products(&self, attribute: &str, slots: SlotSet) -> ShardProductAssignments {
        let products = ShardProductAssignments::default();
        let facets = self.filter_evaluator.facets();
        for (item_id, value) in facets.items_with_values(&ItemField::Attribute(attribute.to_owned())) {
            if slots.contains(self.slot(item_id)) {
                products.set_product(item_id, product_id_for_value(value));
            }
        }
        for (item_id, product) in self.deleted_products.lock().iter() {
            if slots.contains(self.slot(item_id)) {
                products.set_deleted(item_id, product.product_id(attribute));
            }
        }
        products
    }

    /// Stops tracking the products of a closed shard. Those of all slots stay, because searches use them.
    pub(super) fn stop_tracking_products(&self, slots: SlotSet) {
        self.products.write().retain(|tracked| tracked.slots != slots || tracked.slots == SlotSet::ALL);
    }

    /// Continues with a copy of the products of all slots. A directory that shares them thus keeps the items that are
    /// about to be released, whose blocks must still hold for their other variants.
    pub(super) fn unshare_products(&self) {
        let _changes_paused = self.availability.lock();
        // Searches continue while the copies are made.
        let products = self.products.upgradable_read();
        let mut copies = Vec::new();
        for (index, tracked) in products.iter().enumerate() {
            if tracked.slots == SlotSet::ALL && Arc::strong_count(&tracked.assignments) > 1 {
                copies.push((index, ShardProductAssignments::clone(&tracked.assignments)));
            }
        }
        let mut products = RwLockUpgradableReadGuard::upgrade(products);
        for (index, copy) in copies {
            products[index].assignments = Arc::new(copy);
        }
    }

    pub(super) fn update_products(&self, item: &Item) {
        self.deleted_products.lock().remove(&item.item_id);
        let slot = self.slot(&item.item_id);
        for tracked in self.products.read().iter().filter(|tracked| tracked.slots.contains(slot)) {
            tracked.assignments.set_product(&item.item_id, product_id(item, &tracked.attribute));
        }
    }

    /// Removes a variant. `product` is the one that its tombstone names, if any.
    pub(super) fn remove_from_products(&self, id: &ItemId, product: Option<&ProductName>) {
        match product {
            Some(product) => self.deleted_products.lock().insert(id.clone(), product.clone()),
            None => self.deleted_products.lock().remove(id),
        };
        let slot = self.slot(id);
        for tracked in self.products.read().iter().filter(|tracked| tracked.slots.contains(slot)) {
            tracked.assignments.set_deleted(id, product.and_then(|product| product.product_id(&tracked.attribute)));
        }
    }

    /// Builds the index of a version that was trained on products. `parts` must be all of the version's parts.
    pub(super) fn build_product_index(
        &self,
        model: &dyn ServingModel,
        attribute: &str,
        parts: Vec<PartBytes>,
        items: &ShardItems<'_>,
    ) -> Result<ModelIndex> {
        let numbering = self.filter_evaluator.item_numbering();
        let source = Arc::new(TableVariants { numbering, popularity: self.popularity.clone() });
        Ok(ProductRetriever::build(model, attribute, parts, items, source)?.into())
    }
}
