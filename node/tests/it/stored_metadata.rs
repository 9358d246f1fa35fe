//! Tests the node's copy of the cluster metadata on disk.

use docent_meta::LocalMetaStore;
use docent_node::membership::stored_metadata::{changed_records, read_stored_metadata, store_metadata};
use docent_runtime::disk::MemDisk;
use docent_types::codec::{BASE_FORMAT, FORMAT_VERSION};
use docent_types::collection::CollectionState;
use docent_types::metadata::ClusterMetadata;
use docent_types::{CollectionId, CollectionName, ErrorKind};
use std::path::Path;
use std::sync::Arc;

#[test]
fn only_changed_records_are_written_and_every_state_is_read_back() {
    let meta_store = LocalMetaStore::open_in_memory(Arc::new(MemDisk::default()), Path::new("/meta")).unwrap();
    let mut current = ClusterMetadata::default();
    let mut assert_written = |next: &mut ClusterMetadata, keys: &[&str]| {
        next.index += 1;
        let written: Vec<String> = changed_records(&current, next).into_iter().map(|(key, _)| key).collect();
        assert_eq!(written, keys);
        store_metadata(&meta_store, &current, next).unwrap();
        current = read_stored_metadata(&meta_store).unwrap();
        assert!(keys.is_empty() || current == *next);
    };

    let mut next = ClusterMetadata::default();
    next.collections.default_collection_mut().last_experiment_id.0 = 7;
    assert_written(&mut next, &["catalog", "catalog/collection/0", "catalog/manifest"]);
    next.upgrade.finalized_format = Some(FORMAT_VERSION);
    assert_written(&mut next, &["catalog", "catalog/collection/0", "catalog/manifest"]);

    let id = CollectionId(1);
    let name = CollectionName::new("shop").unwrap();
    next.collections.insert(Arc::new(CollectionState { id, name, ..CollectionState::default() }));
    assert_written(&mut next, &["catalog/collection/1", "catalog/manifest"]);
    next.collections.get_mut(id).unwrap().progress_history.insert(1, Vec::new());
    assert_written(&mut next, &[]);
    next.collections.remove(id);
    assert_written(&mut next, &["catalog/collection/1", "catalog/manifest"]);
    assert!(meta_store.get::<CollectionState>("catalog/collection/1").unwrap().is_none());
}

#[test]
fn the_metadata_of_release_0_1_0_is_refused() {
    let meta_store = LocalMetaStore::open_in_memory(Arc::new(MemDisk::default()), Path::new("/meta")).unwrap();
    meta_store.put("catalog", &"any packed value").unwrap();
    let error = read_stored_metadata(&meta_store).unwrap_err();
    assert!(error.kind == ErrorKind::Unsupported && error.message.contains("docent 0.1.0"), "{error}");
}

#[test]
fn metadata_whose_upgrade_from_0_1_0_was_interrupted_is_refused() {
    let mut metadata = ClusterMetadata::default();
    metadata.upgrade.finalized_format = Some(BASE_FORMAT);
    let error = metadata.check_format_is_supported().unwrap_err();
    assert!(error.message.contains("docent 0.1.0"), "{error}");
}
