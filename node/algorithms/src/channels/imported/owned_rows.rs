//! An external sort of an owner's uploaded rows, whose memory follows the size of one virtual worker.

use crate::part::PartItem;
use bytes::Bytes;
use docent_model::arithmetic::add_scaled;
use docent_train::{ItemInput, SLOTS_PER_VIRTUAL_WORKER, TrainError, wire};
use docent_types::model_import::vector_rows;
use docent_types::scratch::{ScratchAccess, ScratchFile, ScratchSpace};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// A virtual worker's rows move to a scratch file once they have this size.
pub(super) const MAX_BUFFERED_BYTES: usize = 1 << 20;

/// An uploaded row. The order of the fields is the order of a model part.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct StoredRow<'a> {
    slot: u16,
    /// The id of the item's product, or its own if it is no variant.
    model_id: &'a str,
    item_id: &'a str,
}

/// One virtual worker's unsorted rows. Each is a [`StoredRow`], followed by its values.
#[derive(Default)]
struct RowBucket {
    /// Each file with its length.
    files: Vec<(Box<dyn ScratchFile>, usize)>,
    buffer: Vec<u8>,
    /// True once the scratch space has declined. The remaining rows then stay in memory.
    is_in_memory: bool,
}

impl RowBucket {
    fn spill_if_full(&mut self, scratch: &dyn ScratchSpace) {
        let len = self.buffer.len();
        if len < MAX_BUFFERED_BYTES || self.is_in_memory {
            return;
        }
        let bytes = Bytes::from(std::mem::take(&mut self.buffer));
        if let Some(file) = scratch.store(ScratchAccess::Job, len as u64, &mut std::iter::once(bytes.clone())) {
            self.files.push((file, len));
        } else {
            self.buffer = bytes.into();
            self.is_in_memory = true;
        }
    }

    fn read(&self) -> std::io::Result<Vec<u8>> {
        let mut bytes = self.buffer.clone();
        bytes.reserve_exact(self.files.iter().map(|(_, len)| len).sum());
        for (file, len) in &self.files {
            let start = bytes.len();
            bytes.resize(start + len, 0);
            file.read_exact_at(&mut bytes[start..], 0)?;
        }
        Ok(bytes)
    }
}

/// The uploaded rows of one owner's items.
pub(super) struct OwnedRows {
    dim: u16,
    catalog: Arc<dyn ItemInput>,
    /// The slots of the owned items and products. It is filled when the first variant arrives.
    slots: Option<HashMap<Arc<str>, u16>>,
    buckets: BTreeMap<u16, RowBucket>,
}

impl OwnedRows {
    pub(super) fn new(dim: u16, catalog: Arc<dyn ItemInput>, virtual_workers: &[u16]) -> OwnedRows {
        let buckets = virtual_workers.iter().map(|virtual_worker| (*virtual_worker, RowBucket::default())).collect();
        OwnedRows { dim, catalog, slots: None, buckets }
    }

    /// Keeps the rows of a chunk that belong to this owner.
    pub(super) fn add_chunk(&mut self, chunk: &[u8], scratch: &dyn ScratchSpace) -> Result<(), TrainError> {
        for row in vector_rows(chunk, self.dim) {
            let row = row?;
            let product_id = self.catalog.product_id(row.id);
            let mut stored = StoredRow { slot: row.slot.0, model_id: row.id, item_id: row.id };
            if let Some(product_id) = &product_id {
                let Some(slot) = self.owned_slot(product_id)? else { continue };
                stored.slot = slot;
                stored.model_id = product_id;
            }
            if let Some(bucket) = self.buckets.get_mut(&(stored.slot / SLOTS_PER_VIRTUAL_WORKER)) {
                bucket.buffer.extend(wire::encode(&stored));
                bucket.buffer.extend_from_slice(row.data);
                bucket.spill_if_full(scratch);
            }
        }
        Ok(())
    }

    fn owned_slot(&mut self, product_id: &str) -> Result<Option<u16>, TrainError> {
        if self.slots.is_none() {
            let slots = self.slots.insert(HashMap::new());
            for virtual_worker in self.buckets.keys() {
                slots.extend(self.catalog.items(*virtual_worker)?.into_iter().map(|item| (item.id, item.slot)));
            }
        }
        Ok(self.slots.as_ref().and_then(|slots| slots.get(product_id).copied()))
    }

    /// Returns the items and the vectors of a virtual worker's part. A product gets the mean of its variants' vectors.
    /// Fails if an id was uploaded twice.
    pub(super) fn load_sorted(&self, virtual_worker: u16) -> Result<(Vec<PartItem>, Vec<f32>), TrainError> {
        let bucket = self.buckets.get(&virtual_worker);
        let bucket = bucket.ok_or_else(|| TrainError::Invalid("another node owns these vectors".into()))?;
        let bytes = bucket.read().map_err(|error| TrainError::Sink(error.to_string()))?;
        let dim = usize::from(self.dim);
        let mut rows = split_rows(&bytes, dim).ok_or_else(|| TrainError::Sink("a scratch file is corrupt".into()))?;
        rows.sort_unstable();
        if let Some(pair) = rows.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            let id = pair[0].0.item_id;
            return Err(TrainError::Invalid(format!("the upload has several vectors for item {id:?}; send only one")));
        }

        let mut items = Vec::with_capacity(rows.len());
        let mut vectors = Vec::with_capacity(rows.len() * dim);
        for variants in rows.chunk_by(|a, b| a.0.model_id == b.0.model_id) {
            let (first, _) = &variants[0];
            items.push(PartItem { slot: first.slot, id: first.model_id.into(), positives: 0 });
            let mut mean = vec![0.0; dim];
            for (_, values) in variants {
                add_scaled(&mut mean, 1.0 / variants.len() as f32, &wire::unpack_floats(values));
            }
            vectors.extend(mean);
        }
        Ok((items, vectors))
    }
}

/// Returns the rows of a [`RowBucket`] with the bytes of their values.
fn split_rows(mut bytes: &[u8], dim: usize) -> Option<Vec<(StoredRow<'_>, &[u8])>> {
    let mut rows = Vec::new();
    while !bytes.is_empty() {
        let (row, rest) = postcard::take_from_bytes(bytes).ok()?;
        let (values, rest) = rest.split_at_checked(dim * size_of::<f32>())?;
        rows.push((row, values));
        bytes = rest;
    }
    Some(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_train::ItemInfo;
    use docent_types::model_import::encode_vector_chunk;
    use docent_types::{ItemId, Slot, item::Item, schema::Schema};

    /// A catalog in which `shirt-s` is a variant of `shirt`, and a scratch space that is full.
    struct ShirtShop;

    impl ItemInput for ShirtShop {
        fn items(&self, _: u16) -> Result<Vec<ItemInfo>, TrainError> {
            Ok(vec![ItemInfo { slot: 1, id: "shirt".into(), categories: Vec::new(), is_visible: true }])
        }

        fn item(&self, _: &[u16], _: &str) -> Result<Option<Item>, TrainError> {
            Ok(None)
        }

        fn visit_items(&self, _: u16, _: &mut dyn FnMut(&Item)) -> Result<(), TrainError> {
            Ok(())
        }

        fn product_id(&self, item_id: &str) -> Option<Arc<str>> {
            Some(item_id.split_once('-')?.0.into())
        }

        fn schema(&self) -> Arc<Schema> {
            Arc::default()
        }
    }

    impl ScratchSpace for ShirtShop {
        fn store(&self, _: ScratchAccess, _: u64, _: &mut dyn Iterator<Item = Bytes>) -> Option<Box<dyn ScratchFile>> {
            None
        }
    }

    #[test]
    fn a_product_gets_the_mean_of_its_variants_on_its_own_owner() {
        let ids = ["shirt-s", "cup", "hat-s", "shirt-m"].map(|id| ItemId::new(id).unwrap());
        let chunk = encode_vector_chunk(&ids, &wire::pack_floats(&[1.0, 5.0, 7.0, 2.0]), 1, |_| Slot(2)).unwrap();
        let mut rows = OwnedRows::new(1, Arc::new(ShirtShop), &[0]);
        rows.add_chunk(&chunk, &ShirtShop).unwrap();
        let (items, vectors) = rows.load_sorted(0).unwrap();
        assert_eq!(Vec::from_iter(items.iter().map(|item| &*item.id)), ["shirt", "cup"]);
        assert_eq!(vectors, [1.5, 5.0]);
    }
}
