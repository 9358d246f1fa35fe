//! The part of an [`ItemTable`] that knows which of its items are the variants of one product.

use super::ItemTable;
use crate::algorithm::{PartBytes, ServingModel, ShardItems};
use crate::index::ModelIndex;
use crate::popularity::PopularityIndex;
use crate::products::{ProductRetriever, ShardProductAssignments, VariantSource};
use docent_index::ItemNumbering;
use docent_rules::field::ItemField;
use docent_runtime::threads::block_in_place_if;
use docent_types::item::Item;
use docent_types::product::{product_id, product_id_for_value};
use docent_types::{ItemId, Result};
use parking_lot::RwLock;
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

impl ItemTable {
    /// Returns the products of this shard's items under an attribute. The first call passes over all items. From then on
    /// the result follows the log, until [`ItemTable::retain_products`] drops it.
    pub fn products(&self, attribute: &str) -> Arc<ShardProductAssignments> {
        if let Some(products) = self.products.read().get(attribute) {
            return products.clone();
        }
        block_in_place_if(true, || {
            let _paused = self.pause_effects();
            if let Some(products) = self.products.read().get(attribute) {
                return products.clone();
            }
            let products = Arc::new(self.collect_products(attribute));
            self.products.write().insert(attribute.to_owned(), products.clone());
            products
        })
    }

    /// Stops tracking the products of every attribute for which `should_keep` returns false.
    pub fn retain_products(&self, should_keep: impl Fn(&str) -> bool) {
        self.products.write().retain(|attribute, _| should_keep(attribute));
    }

    /// Returns the count by which a variant is preferred to its siblings.
    pub fn variant_events(&self, id: &ItemId) -> u64 {
        self.popularity().variant_events(id)
    }

    fn collect_products(&self, attribute: &str) -> ShardProductAssignments {
        let products = ShardProductAssignments::default();
        let facets = self.filter_evaluator.facets();
        for (item_id, value) in facets.items_with_values(&ItemField::Attribute(attribute.to_owned())) {
            products.set_product(item_id, product_id_for_value(value));
        }
        products
    }

    /// Rebuilds the products from the facets. Effects must be paused.
    pub(super) fn reload_products(&self) {
        for (attribute, products) in self.products.read().iter() {
            products.replace_with(self.collect_products(attribute));
        }
    }

    pub(super) fn update_products(&self, item: &Item) {
        for (attribute, products) in self.products.read().iter() {
            products.set_product(&item.item_id, product_id(item, attribute));
        }
    }

    pub(super) fn remove_from_products(&self, id: &ItemId) {
        for products in self.products.read().values() {
            products.set_product(id, None);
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
