//! Counts the variants of a product together, so that a user counts once for the product and every variant gets the
//! product's likes. Only the number of events stays the variant's own.

use crate::products::ProductDirectory;
use docent_types::ItemId;
use std::collections::HashMap;
use std::sync::Arc;

/// The variants of a larger product are counted separately, because each like would be copied to all of them.
const MAX_VARIANTS: usize = 1_000;

/// A frozen copy of a product directory. Updates of counts are right only under the grouping of the counts themselves.
#[derive(Debug, Default)]
pub struct CountedProducts {
    /// The attribute that it was copied for; `None` if it is empty because there was no directory.
    pub attribute: Option<String>,
    /// The directory's [digest](ProductDirectory::digest) just before it was copied.
    pub directory_digest: u64,
    /// Increases with every copy.
    pub generation: u64,
    /// The variants of each variant's product. Products with only one are left out.
    siblings: HashMap<Arc<str>, Arc<[ItemId]>>,
}

impl CountedProducts {
    /// Returns the copy that replaces this one.
    pub fn next(&self, source: Option<(&str, &ProductDirectory)>) -> CountedProducts {
        let mut next = CountedProducts { generation: self.generation + 1, ..CountedProducts::default() };
        let Some((attribute, directory)) = source else { return next };
        next.attribute = Some(attribute.to_owned());
        next.directory_digest = directory.digest();

        let mut variants_by_product: HashMap<ItemId, Vec<ItemId>> = HashMap::new();
        for (item_id, product_id) in directory.variants() {
            variants_by_product.entry(product_id).or_default().push(item_id);
        }
        for mut variants in
            variants_by_product.into_values().filter(|variants| (2..=MAX_VARIANTS).contains(&variants.len()))
        {
            // Every node must give the daily exposure to the same variant.
            variants.sort_unstable();
            let variants: Arc<[ItemId]> = variants.into();
            for variant in variants.iter() {
                next.siblings.insert(variant.as_arc().clone(), variants.clone());
            }
        }
        next
    }

    /// Returns all variants of an item's product, or `None` if the item is counted by itself. They are in the same
    /// order for each of them.
    pub(super) fn siblings(&self, item_id: &str) -> Option<&[ItemId]> {
        self.siblings.get(item_id).map(|variants| &**variants)
    }
}
