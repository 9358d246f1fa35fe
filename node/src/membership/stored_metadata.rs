//! Keeps the node's copy of the cluster metadata on disk, with one record for each collection.
//!
//! An update rewrites only the records that have changed, in one atomic write.

use crate::internal_error;
use bytes::Bytes;
use docent_meta::LocalMetaStore;
use docent_runtime::threads::block_in_place_if;
use docent_types::collection::CollectionState;
use docent_types::metadata::ClusterMetadata;
use docent_types::upgrade::Feature;
use docent_types::{CollectionId, Error, ErrorKind, Result, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The key of what concerns the whole cluster. All keys here are part of the on-disk format.
const CLUSTER_KEY: &str = "catalog";
const MANIFEST_KEY: &str = "catalog/manifest";

/// The record that every update rewrites.
#[derive(Serialize, Deserialize)]
struct MetadataManifest {
    index: u64,
    collections: Vec<CollectionId>,
}

fn collection_key(id: CollectionId) -> String {
    format!("catalog/collection/{id}")
}

/// Returns the cluster metadata that this node last stored, which is empty if the node is new.
///
/// # Errors
/// `Unsupported` if its format is too old or too new, and `Corrupt` if a record is missing.
pub fn read_stored_metadata(meta_store: &LocalMetaStore) -> Result<ClusterMetadata> {
    let Some(encoded) = meta_store.get_encoded(CLUSTER_KEY).map_err(internal_error)? else {
        return Ok(ClusterMetadata::default());
    };
    docent_types::legacy::check_data_format("this data directory", codec::format_of(&encoded).into())?;
    let mut metadata: ClusterMetadata = codec::decode("the stored cluster metadata", &encoded)?;
    let manifest: MetadataManifest = read_record(meta_store, MANIFEST_KEY)?;
    metadata.index = manifest.index;
    for id in manifest.collections {
        metadata.collections.insert(read_record(meta_store, &collection_key(id))?);
    }
    Ok(metadata)
}

fn read_record<T: DeserializeOwned>(meta_store: &LocalMetaStore, key: &str) -> Result<T> {
    let record = meta_store.get(key).map_err(internal_error)?;
    record.ok_or_else(|| Error::new(ErrorKind::Corrupt, format!("the stored cluster metadata lacks its record {key}")))
}

/// Replaces `current`, which must be the last state that was read or stored, with `next`.
pub fn store_metadata(meta_store: &LocalMetaStore, current: &ClusterMetadata, next: &ClusterMetadata) -> Result<()> {
    let records = changed_records(current, next);
    if records.is_empty() {
        return Ok(());
    }
    if next.supports(Feature::MetaStoreFiles) {
        meta_store.enable_value_files();
    }
    // Nothing is awaited here: if the watch were cancelled, its write could overtake a later one.
    block_in_place_if(true, || meta_store.write_encoded(&records)).map_err(internal_error)
}

/// Returns the records to write, of which an empty one is to be removed.
pub fn changed_records(current: &ClusterMetadata, next: &ClusterMetadata) -> Vec<(String, Bytes)> {
    let mut records = Vec::new();
    let is_rewrite = !current.is_format_initialized() || next.generation() != current.generation();
    if is_rewrite || next.differs_outside_collections(current) {
        records.push((CLUSTER_KEY.to_owned(), codec::encode(&next.without_collections())));
    }
    for collection in next.collections.iter() {
        let stored = current.collections.get(collection.id);
        if is_rewrite || stored.is_none_or(|stored| needs_write(stored, collection)) {
            records.push((collection_key(collection.id), codec::encode(collection)));
        }
    }
    records.extend(next.collections.removed_since(&current.collections).map(|id| (collection_key(id), Bytes::new())));
    if records.is_empty() {
        return records;
    }

    let collections = next.collections.iter().map(|collection| collection.id).collect();
    records.push((MANIFEST_KEY.to_owned(), codec::encode(&MetadataManifest { index: next.index, collections })));
    records
}

/// A job's progress changes often and is only displayed, so it causes no write.
fn needs_write(stored: &CollectionState, next: &CollectionState) -> bool {
    !std::ptr::eq(stored, next) && without_job_progress(stored) != without_job_progress(next)
}

fn without_job_progress(collection: &CollectionState) -> CollectionState {
    let mut stripped = collection.clone();
    stripped.progress_history.clear();
    for job in stripped.jobs.values_mut() {
        job.progress = None;
    }
    stripped
}
