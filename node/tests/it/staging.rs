//! Tests when a node unloads a rollback target, and when it loads it again.

use crate::part_store::in_memory_store;
use docent_node::models::part_cleanup::remove_unused_parts;
use docent_node::models::staging::EvictionTimer;
use docent_types::collection::CollectionState;
use docent_types::collection::CollectionView;
use docent_types::metadata::{ClusterMetadata, ModelActivation, ModelPart, ModelState, RegisteredModel};
use docent_types::model_import::{ModelImportKind, ModelUpload, UploadedChunk};
use docent_types::training::TrainSettings;
use docent_types::{CollectionId, Keyspace, SLOTS, SlotRange};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

fn model(version: u64, state: ModelState, bytes: u64) -> RegisteredModel {
    let slots = SlotRange { first: 0, end: SLOTS };
    let part = ModelPart { keyspace: Keyspace::Items, slots, hash: [0; 32], bytes, holders: Vec::new() };
    RegisteredModel {
        version,
        state,
        job: version,
        settings: TrainSettings::default(),
        requested_algorithm: None,
        schema_revision: 0,
        anonymity_threshold: 1,
        product_attribute: None,
        full_run_ms: 0,
        is_scheduled: false,
        text_encoder: None,
        snapshot_positions: Vec::new(),
        parts: vec![part.clone()],
        global: part,
        metrics: BTreeMap::new().into(),
        parent: None,
        created_ms: 0,
        staged: BTreeSet::new(),
        activate: true,
        error: None,
    }
}

/// Returns metadata in which version 1 is the rollback target, 2 is live, and 3 waits to go live.
fn three_versions(target_state: ModelState, bytes: u64) -> CollectionView {
    let mut metadata = ClusterMetadata::default();
    for (version, state) in [(1, target_state), (2, ModelState::Live), (3, ModelState::Validated)] {
        metadata.collections.default_collection_mut().models.insert(version, model(version, state, bytes));
    }
    metadata.collections.default_collection_mut().live =
        Some(ModelActivation { version: 2, epoch: 2, previous: Some(1), auto_activate_above: 0 });
    CollectionView::new(Arc::new(metadata), CollectionId::DEFAULT).unwrap()
}

#[test]
fn an_evicted_target_is_unloaded_after_a_delay_keeps_its_parts_and_is_reloaded_on_request() {
    let evicted = three_versions(ModelState::Retired, 1 << 30);
    let mut timer = EvictionTimer::default();
    let start = Instant::now();
    let later = start + Duration::from_secs(60);
    assert_eq!(timer.versions_to_keep_loaded(&evicted, start), BTreeSet::from([1, 2, 3]));
    assert_eq!(timer.versions_to_keep_loaded(&evicted, later), BTreeSet::from([2, 3]));
    assert_eq!(Vec::from_iter(evicted.collection.stored_models().map(|model| model.version)), [1, 2, 3]);

    let requested = three_versions(ModelState::Staged, 1 << 30);
    assert_eq!(timer.versions_to_keep_loaded(&requested, later), BTreeSet::from([1, 2, 3]));
}

#[test]
fn a_small_target_is_not_evicted() {
    let view = three_versions(ModelState::Retired, 1 << 20);
    assert_eq!(view.collection.evicted_rollback_target(), None);
}

#[test]
fn a_part_stays_until_the_last_collection_that_has_it_is_deleted() {
    let parts = in_memory_store();
    let mut live = model(1, ModelState::Live, 4);
    live.global.hash = parts.put(b"rows").unwrap();
    let mut metadata = ClusterMetadata::default();
    for (id, name) in [(1, "origin"), (2, "copy")] {
        let models = BTreeMap::from([(1, live.clone())]);
        let name = docent_types::collection::CollectionName::new(name).unwrap();
        metadata.collections.insert(Arc::new(CollectionState {
            id: CollectionId(id),
            name,
            models,
            ..Default::default()
        }));
    }
    for (deleted, should_remain) in [(1, true), (2, false)] {
        metadata.collections.remove(CollectionId(deleted));
        remove_unused_parts(&parts, &Arc::new(metadata.clone()), |_| false).unwrap();
        assert_eq!(parts.contains(&live.global.hash), should_remain);
    }
}

#[test]
fn a_chunk_stays_for_as_long_as_its_upload() {
    let parts = in_memory_store();
    let chunk = UploadedChunk { hash: parts.put(b"tree").unwrap(), bytes: 4, rows: 0 };
    let upload = ModelUpload {
        kind: ModelImportKind::Ranker,
        import: Default::default(),
        chunks: [(0, chunk)].into(),
        used_ms: 0,
    };
    let mut with_upload = ClusterMetadata::default();
    with_upload.collections.default_collection_mut().model_uploads.insert(1, upload);
    for (metadata, should_remain) in [(with_upload, true), (ClusterMetadata::default(), false)] {
        remove_unused_parts(&parts, &Arc::new(metadata), |_| false).unwrap();
        assert_eq!(parts.contains(&chunk.hash), should_remain);
    }
}
