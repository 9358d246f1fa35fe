//! The gateway's access to its node's directories of products.

use docent_types::product::VariantsByProduct;
use docent_types::{CollectionId, ItemId};
use std::collections::BTreeSet;

/// The directories of products on the gateway's own node.
pub trait LocalProducts: Send + Sync {
    /// Returns those of `ids` that are a value of `attribute` and not the id of a variant. There are none until the node
    /// has read the attribute.
    fn find_variants(&self, collection: CollectionId, attribute: &str, ids: &BTreeSet<ItemId>) -> VariantsByProduct;
}
