//! The product of each item of one shard, under one attribute.
//!
//! Items are spread over buckets, each with a digest of its contents. A node without a replica of the shard keeps a
//! copy current by fetching the buckets whose digests differ from its own.

use docent_placement::hash::fingerprint;
use docent_proto::internal::products::ProductBucket;
use docent_types::ItemId;
use docent_types::variant_fit::{VariantFit, VariantScorer};
use foldhash::fast::RandomState;
use parking_lot::RwLock;
use std::collections::{BTreeSet, HashMap, HashSet};

const BUCKET_COUNT: usize = 256;
/// The approximate size of the buckets in one response. The caller requests the remaining ones separately.
const TARGET_RESPONSE_BYTES: usize = 1 << 20;

/// The variants of one shard by product. Items without a product are left out. Reads and updates may run concurrently.
#[derive(Debug, Default)]
pub struct ShardProductAssignments {
    /// Whoever needs both locks takes this one first.
    live: RwLock<Assignments>,
    /// The deleted variants. They are never shown or counted, but excluding one still excludes its product.
    deleted: RwLock<Assignments>,
}

impl Clone for ShardProductAssignments {
    fn clone(&self) -> ShardProductAssignments {
        let live = self.live.read();
        let deleted = self.deleted.read();
        ShardProductAssignments { live: RwLock::new(live.clone()), deleted: RwLock::new(deleted.clone()) }
    }
}

#[derive(Clone, Debug)]
struct Assignments {
    buckets: Vec<Bucket>,
    /// The products that have a variant here, by fingerprint.
    products: HashMap<u64, Product, RandomState>,
}

#[derive(Clone, Debug, Default)]
struct Bucket {
    /// The wrapping sum of the variants' [`assignment_digest`]s.
    digest: u64,
    /// The variants by fingerprint.
    variants: HashMap<u64, Variant, RandomState>,
}

#[derive(Clone, Debug)]
struct Variant {
    id: ItemId,
    /// The fingerprint of its product.
    product: u64,
}

#[derive(Clone, Debug)]
struct Product {
    id: ItemId,
    /// The fingerprints of its variants. Never empty.
    variants: BTreeSet<u64>,
}

fn bucket_index(item: u64) -> usize {
    (item % BUCKET_COUNT as u64) as usize
}

/// Combines the fingerprints of an item and its product. They are multiplied, because a sum would miss a swap.
fn assignment_digest(item: u64, product: u64) -> u64 {
    item.wrapping_mul(product | 1)
}

impl Default for Assignments {
    fn default() -> Assignments {
        Assignments { buckets: vec![Bucket::default(); BUCKET_COUNT], products: HashMap::default() }
    }
}

impl Assignments {
    fn variant(&self, item: u64) -> Option<&Variant> {
        self.buckets[bucket_index(item)].variants.get(&item)
    }

    fn assign(&mut self, item_id: &ItemId, product_id: ItemId) {
        let item = fingerprint(item_id.as_str());
        let product = fingerprint(product_id.as_str());
        if self.variant(item).is_some_and(|variant| variant.product == product) {
            return;
        }
        self.remove(item);
        let bucket = &mut self.buckets[bucket_index(item)];
        bucket.digest = bucket.digest.wrapping_add(assignment_digest(item, product));
        bucket.variants.insert(item, Variant { id: item_id.clone(), product });
        let entry = self.products.entry(product).or_insert(Product { id: product_id, variants: BTreeSet::new() });
        entry.variants.insert(item);
    }

    fn remove(&mut self, item: u64) {
        let bucket = &mut self.buckets[bucket_index(item)];
        let Some(Variant { product, .. }) = bucket.variants.remove(&item) else { return };
        bucket.digest = bucket.digest.wrapping_sub(assignment_digest(item, product));
        let Some(entry) = self.products.get_mut(&product) else { return };
        entry.variants.remove(&item);
        if entry.variants.is_empty() {
            self.products.remove(&product);
        }
    }

    fn set(&mut self, item_id: &ItemId, product_id: Option<ItemId>) {
        match product_id {
            Some(product_id) => self.assign(item_id, product_id),
            None => self.remove(fingerprint(item_id.as_str())),
        }
    }

    fn product_id(&self, item: u64) -> Option<ItemId> {
        Some(self.products.get(&self.variant(item)?.product)?.id.clone())
    }

    fn variant_ids(&self, product: u64) -> Vec<ItemId> {
        let items = self.products.get(&product).into_iter().flat_map(|product| &product.variants);
        items.filter_map(|item| Some(self.variant(*item)?.id.clone())).collect()
    }

    /// Returns the id of each variant of a bucket with that of its product.
    fn bucket_entries(&self, index: usize) -> Vec<(ItemId, ItemId)> {
        let variants = self.buckets[index].variants.values();
        variants.map(|variant| (variant.id.clone(), self.products[&variant.product].id.clone())).collect()
    }

    fn replace_bucket(&mut self, index: usize, entries: Vec<(ItemId, ItemId)>) {
        let Some(old) = self.buckets.get(index) else { return };
        let current: HashSet<u64> = entries.iter().map(|(item_id, _)| fingerprint(item_id.as_str())).collect();
        let removed: Vec<u64> = old.variants.keys().copied().filter(|item| !current.contains(item)).collect();
        for item in removed {
            self.remove(item);
        }
        for (item_id, product_id) in entries {
            self.assign(&item_id, product_id);
        }
    }
}

impl ShardProductAssignments {
    /// Records the product of an item, or with `None` that it has none.
    pub fn set_product(&self, item_id: &ItemId, product_id: Option<ItemId>) {
        let mut live = self.live.write();
        live.set(item_id, product_id);
        self.deleted.write().set(item_id, None);
    }

    /// Records that an item is deleted, and the product of which it was a variant.
    pub(crate) fn set_deleted(&self, item_id: &ItemId, product_id: Option<ItemId>) {
        let mut live = self.live.write();
        live.set(item_id, None);
        self.deleted.write().set(item_id, product_id);
    }

    /// Returns the id of the product of the item with this fingerprint.
    pub(super) fn product_id(&self, item: u64) -> Option<ItemId> {
        self.live.read().product_id(item)
    }

    /// Like [`Self::product_id`], but a deleted variant has its last product.
    pub(super) fn last_product_id(&self, item: u64) -> Option<ItemId> {
        let live = self.live.read();
        live.product_id(item).or_else(|| self.deleted.read().product_id(item))
    }

    /// Returns the fingerprint of an item's product, or the item's own if it has no product here.
    pub fn product_fingerprint(&self, item_id: &ItemId) -> u64 {
        let item = fingerprint(item_id.as_str());
        self.live.read().variant(item).map_or(item, |variant| variant.product)
    }

    /// Returns this shard's other variants of the product of the item with this fingerprint.
    pub(crate) fn other_variants(&self, item: u64) -> Vec<ItemId> {
        let assignments = self.live.read();
        let product = assignments.variant(item).and_then(|variant| assignments.products.get(&variant.product));
        let others = product.into_iter().flat_map(|product| &product.variants).filter(|other| **other != item);
        others.filter_map(|other| Some(assignments.variant(*other)?.id.clone())).collect()
    }

    /// Returns the fingerprints of the products of those of `items` that are variants here, also deleted ones.
    pub(super) fn products_of(&self, items: &[u64]) -> Vec<u64> {
        let assignments = self.live.read();
        let deleted = self.deleted.read();
        let variants = items.iter().filter_map(|item| assignments.variant(*item).or_else(|| deleted.variant(*item)));
        let of_variants = variants.map(|variant| variant.product);
        // An ancillary product is excluded under its own id.
        let named_directly = items.iter().copied().filter(|item| assignments.products.contains_key(item));
        of_variants.chain(named_directly).collect()
    }

    /// Returns the fingerprints of this shard's variants of the products with these fingerprints.
    pub fn variants_of(&self, products: &[u64]) -> Vec<u64> {
        let assignments = self.live.read();
        let known = products.iter().filter_map(|product| assignments.products.get(product));
        known.flat_map(|product| &product.variants).copied().collect()
    }

    /// Returns the ids of this shard's variants of the product with this fingerprint.
    pub(super) fn variant_ids(&self, product: u64) -> Vec<ItemId> {
        self.live.read().variant_ids(product)
    }

    /// Like [`Self::variant_ids`], with the deleted variants too.
    pub(super) fn all_variant_ids(&self, product: u64) -> Vec<ItemId> {
        let live = self.live.read();
        [live.variant_ids(product), self.deleted.read().variant_ids(product)].concat()
    }

    /// Returns those of this shard's variants of a product that have a fit.
    pub(crate) fn fitting_variants(&self, product: u64, scorer: &VariantScorer) -> Vec<(VariantFit, ItemId)> {
        let assignments = self.live.read();
        let items = assignments.products.get(&product).into_iter().flat_map(|product| &product.variants);
        items.filter_map(|item| Some((scorer.fit(*item)?, assignments.variant(*item)?.id.clone()))).collect()
    }

    /// Returns the mean number of this shard's variants for each product, rounded up and at least 1.
    pub fn mean_variant_count(&self) -> usize {
        let assignments = self.live.read();
        let variant_count: usize = assignments.buckets.iter().map(|bucket| bucket.variants.len()).sum();
        variant_count.div_ceil(assignments.products.len().max(1)).max(1)
    }

    /// Returns the digest of each bucket.
    pub fn digests(&self) -> Vec<u64> {
        let live = self.live.read();
        let deleted = self.deleted.read();
        // The rotation makes the digest change when a variant is deleted.
        let buckets = live.buckets.iter().zip(&deleted.buckets);
        buckets.map(|(live, deleted)| live.digest.wrapping_add(deleted.digest.rotate_left(32))).collect()
    }

    /// Returns every bucket. The lock is taken for each one separately, so that updates are not delayed.
    pub(super) fn buckets(&self) -> impl Iterator<Item = ProductBucket> {
        (0..BUCKET_COUNT).map(|index| self.bucket(index))
    }

    fn bucket(&self, index: usize) -> ProductBucket {
        let live = self.live.read();
        let deleted_variants = self.deleted.read().bucket_entries(index);
        ProductBucket { index: index as u16, variants: live.bucket_entries(index), deleted_variants }
    }

    /// Returns the buckets from `first_bucket` on whose digests differ from `known_digests`, up to about 1 MiB.
    pub fn changed_buckets(&self, known_digests: &[u64], first_bucket: u16) -> Vec<ProductBucket> {
        let mut changed = Vec::new();
        let mut response_bytes = 0;
        for (index, digest) in self.digests().iter().enumerate().skip(first_bucket.into()) {
            if known_digests.get(index) == Some(digest) {
                continue;
            }
            let bucket = self.bucket(index);
            for (item_id, product_id) in bucket.variants.iter().chain(&bucket.deleted_variants) {
                response_bytes += item_id.as_str().len() + product_id.as_str().len();
            }
            changed.push(bucket);
            if response_bytes >= TARGET_RESPONSE_BYTES {
                break;
            }
        }
        changed
    }

    /// Replaces one bucket of a copy with the original's.
    pub fn replace_bucket(&self, bucket: ProductBucket) {
        let mut live = self.live.write();
        live.replace_bucket(bucket.index.into(), bucket.variants);
        self.deleted.write().replace_bucket(bucket.index.into(), bucket.deleted_variants);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::product::product_id_for_value;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn item_id(number: u16) -> ItemId {
        ItemId::new(number.to_string()).unwrap()
    }

    proptest! {
        #[test]
        fn a_copy_that_fetches_changed_buckets_equals_the_original(
            rounds in prop::collection::vec(prop::collection::vec((0u16..30, "[ab]?", any::<bool>()), 0..20), 1..5),
        ) {
            let original = ShardProductAssignments::default();
            let copy = ShardProductAssignments::default();
            let mut expected = BTreeMap::new();
            let mut expected_last = BTreeMap::new();
            for writes in rounds {
                for (number, value, is_deleted) in writes {
                    let product_id = product_id_for_value(&value);
                    if is_deleted {
                        original.set_deleted(&item_id(number), product_id.clone());
                    } else {
                        original.set_product(&item_id(number), product_id.clone());
                    }
                    let item = fingerprint(item_id(number).as_str());
                    expected_last.insert(item, product_id.clone());
                    expected.insert(item, product_id.filter(|_| !is_deleted));
                }
                for bucket in original.changed_buckets(&copy.digests(), 0) {
                    copy.replace_bucket(bucket);
                }
                prop_assert!(original.changed_buckets(&copy.digests(), 0).is_empty());
                for (item, product_id) in &expected {
                    prop_assert_eq!(&copy.product_id(*item), product_id);
                    prop_assert_eq!(&copy.last_product_id(*item), &expected_last[item]);
                }
                let first = product_id_for_value("a").unwrap();
                let variants = expected.iter().filter(|(_, product_id)| product_id.as_ref() == Some(&first));
                let variants: Vec<u64> = variants.map(|(item, _)| *item).collect();
                prop_assert_eq!(copy.variants_of(&[fingerprint(first.as_str())]), variants);
            }
        }
    }
}
