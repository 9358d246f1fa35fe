//! The product of every item in the cluster. Each node has such a directory, because the variants of a product lie on
//! different shards, and a history or a list of blocks may name any of them.

use super::ShardProductAssignments;
use docent_placement::hash::fingerprint;
use docent_runtime::Deadline;
use docent_types::product::{VariantsByProduct, product_id_for_value};
use docent_types::{Error, ErrorKind, ItemId, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;

/// The products of all item shards under one attribute.
#[derive(Debug)]
pub struct ProductDirectory {
    /// One entry for each item shard: that of a local replica, which follows the log, or else a copy. A node with
    /// a current replica of every shard has a single entry for all of them.
    pub shards: Vec<Arc<ShardProductAssignments>>,
    /// True if some shard has been unreachable for a while, so that recent changes of its items may be missing.
    pub is_stale: bool,
}

impl ProductDirectory {
    /// Returns the id of an item's product, or the item's own id if it has none.
    pub fn product_id(&self, item_id: &ItemId) -> ItemId {
        let item = fingerprint(item_id.as_str());
        self.shards.iter().find_map(|shard| shard.product_id(item)).unwrap_or_else(|| item_id.clone())
    }

    /// Like [`Self::product_id`], but a deleted variant has its last product.
    pub fn last_product_id(&self, item_id: &ItemId) -> ItemId {
        let item = fingerprint(item_id.as_str());
        self.shards.iter().find_map(|shard| shard.last_product_id(item)).unwrap_or_else(|| item_id.clone())
    }

    /// Returns the fingerprint of [`Self::product_id`].
    pub fn product_fingerprint(&self, item_id: &str) -> u64 {
        let item = fingerprint(item_id);
        let product_id = self.shards.iter().find_map(|shard| shard.product_id(item));
        product_id.map_or(item, |id| fingerprint(id.as_str()))
    }

    /// Returns the ids of a product's variants. There are none if the id is not that of a product.
    pub fn variant_ids(&self, product_id: &ItemId) -> Vec<ItemId> {
        let product = fingerprint(product_id.as_str());
        self.shards.iter().flat_map(|shard| shard.variant_ids(product)).collect()
    }

    /// Like [`Self::variant_ids`], with the deleted variants too, which users may still block or dislike.
    pub fn all_variant_ids(&self, product_id: &ItemId) -> Vec<ItemId> {
        let product = fingerprint(product_id.as_str());
        self.shards.iter().flat_map(|shard| shard.all_variant_ids(product)).collect()
    }

    /// Returns those of `ids` that are a value of the attribute, and not the id of a variant.
    pub fn find_variants(&self, ids: &BTreeSet<ItemId>) -> VariantsByProduct {
        let mut products = VariantsByProduct::new();
        for id in ids {
            let is_variant = self.product_id(id) != *id;
            if is_variant {
                continue;
            }
            let Some(product_id) = product_id_for_value(id.as_str()) else { continue };
            let mut variant_ids = self.variant_ids(&product_id);
            if !variant_ids.is_empty() {
                variant_ids.sort_unstable();
                products.insert(id.clone(), variant_ids);
            }
        }
        products
    }

    /// Returns the distinct fingerprints of the products of the items with these fingerprints, also of deleted ones.
    pub fn products_of(&self, items: &[u64]) -> Vec<u64> {
        let mut products: Vec<u64> = self.shards.iter().flat_map(|shard| shard.products_of(items)).collect();
        products.sort_unstable();
        products.dedup();
        products
    }

    /// Iterates over the id of every variant with that of its product, in no particular order.
    pub fn variants(&self) -> impl Iterator<Item = (ItemId, ItemId)> {
        self.shards.iter().flat_map(|shard| shard.buckets()).flat_map(|bucket| bucket.variants)
    }

    /// Returns a hash that changes whenever the product of an item does.
    pub fn digest(&self) -> u64 {
        self.shards.iter().flat_map(|shard| shard.digests()).fold(0, u64::wrapping_add)
    }
}

/// A node's directories by attribute. There are several while a loaded model version was trained with another
/// attribute than the schema's. A directory appears once every item shard has been read.
#[derive(Debug, Default)]
pub struct ProductDirectories(watch::Sender<BTreeMap<String, Arc<ProductDirectory>>>);

impl ProductDirectories {
    /// Returns the directory of an attribute.
    ///
    /// # Errors
    /// `Unavailable` if it has not been loaded yet.
    pub fn get(&self, attribute: &str) -> Result<Arc<ProductDirectory>> {
        self.0.borrow().get(attribute).cloned().ok_or_else(|| {
            let message = format!(
                "this node has not read the product attribute {attribute} of every item shard yet; try again, or look \
                 for an unavailable shard in `docent status`"
            );
            Error::new(ErrorKind::Unavailable, message)
        })
    }

    /// Like [`Self::get`], but waits for the directory until the deadline.
    pub async fn wait_for(&self, attribute: &str, deadline: Deadline) -> Result<Arc<ProductDirectory>> {
        let mut directories = self.0.subscribe();
        let is_loaded = async { directories.wait_for(|directories| directories.contains_key(attribute)).await.is_ok() };
        // After a timeout, `get` reports that the directory is missing.
        let _ = tokio::time::timeout(deadline.remaining(), is_loaded).await;
        self.get(attribute)
    }

    /// Adds or replaces the directory of an attribute.
    pub fn insert(&self, attribute: &str, directory: ProductDirectory) {
        self.0.send_modify(|directories| {
            directories.insert(attribute.to_owned(), Arc::new(directory));
        });
    }

    /// Drops the directory of every attribute for which `should_keep` returns false.
    pub fn retain(&self, should_keep: impl Fn(&str) -> bool) {
        self.0.send_modify(|directories| directories.retain(|attribute, _| should_keep(attribute)));
    }
}
