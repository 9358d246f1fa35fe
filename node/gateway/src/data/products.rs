//! Lets a product's id, which is its value of the schema's `product_attribute`, stand for its variants.
//!
//! Shops often number products and variants separately, so an item with the same id takes precedence, unless it is only
//! a stub. Nothing here fails, because lists and events must not depend on every item shard: an id whose shard does not
//! respond counts as the product's.

use crate::Gateway;
use crate::data::items::read_item_states;
use crate::routing::splits::retry_after_splits;
use docent_runtime::Deadline;
use docent_types::ItemId;
use docent_types::item::ItemState;
use docent_types::product::VariantsByProduct;
use std::collections::{BTreeMap, BTreeSet};

/// The number of a product's variants that are searched for one that browsers may know of.
const MAX_CHECKED_VARIANTS: usize = 32;
/// A lookup may take the request's remaining time divided by this.
const DEADLINE_DIVISOR: u32 = 5;

/// Returns those of `ids` that name a product. Calls no shard unless one of them is a product's value.
pub async fn find_products(gateway: &Gateway, ids: &BTreeSet<ItemId>, deadline: Deadline) -> VariantsByProduct {
    let mut products = match (&gateway.current_schema().product_attribute, gateway.local_products()) {
        (Some(attribute), Some(local)) => local.find_variants(gateway.collection_id(), attribute, ids),
        _ => VariantsByProduct::new(),
    };
    let product_ids: BTreeSet<ItemId> = products.keys().cloned().collect();
    let deadline = deadline.at_most(deadline.remaining() / DEADLINE_DIVISOR);
    for state in read_existing_items(gateway, &product_ids, deadline).await {
        if state.item.has_content() {
            products.remove(&state.item.item_id);
        }
    }
    products
}

/// Replaces each id of a product with that of its first variant that is not hidden from browsers, or else of its first.
/// Models and exclusions treat all variants alike, so one can stand for the others.
pub async fn replace_with_variants(gateway: &Gateway, ids: Vec<&mut ItemId>, deadline: Deadline) {
    let distinct_ids: BTreeSet<ItemId> = ids.iter().map(|id| ItemId::clone(id)).collect();
    let products = find_products(gateway, &distinct_ids, deadline).await;

    let deadline = deadline.at_most(deadline.remaining() / DEADLINE_DIVISOR);
    let mut public_variants: BTreeMap<ItemId, ItemId> = BTreeMap::new();
    for index in 0..MAX_CHECKED_VARIANTS {
        let mut products_by_variant: BTreeMap<ItemId, ItemId> = BTreeMap::new();
        for (product_id, variant_ids) in &products {
            if let Some(variant_id) = variant_ids.get(index)
                && !public_variants.contains_key(product_id)
            {
                products_by_variant.insert(variant_id.clone(), product_id.clone());
            }
        }
        if products_by_variant.is_empty() || deadline.has_passed() {
            break;
        }
        let variant_ids: BTreeSet<ItemId> = products_by_variant.keys().cloned().collect();
        for state in read_existing_items(gateway, &variant_ids, deadline).await {
            if !state.is_hidden_from_browsers(gateway.clock().now_ms())
                && let Some(product_id) = products_by_variant.remove(&state.item.item_id)
            {
                public_variants.insert(product_id, state.item.item_id);
            }
        }
    }

    for id in ids {
        let Some(variant_ids) = products.get(&*id) else { continue };
        if let Some(variant_id) = public_variants.get(&*id).or(variant_ids.first()) {
            id.clone_from(variant_id);
        }
    }
}

/// Returns the items that exist, and whose shard responds in time.
async fn read_existing_items(gateway: &Gateway, ids: &BTreeSet<ItemId>, deadline: Deadline) -> Vec<ItemState> {
    if ids.is_empty() {
        return Vec::new();
    }
    let states = retry_after_splits(|| read_item_states(gateway, ids, None, deadline)).await;
    states.unwrap_or_default().into_values().flatten().collect()
}
