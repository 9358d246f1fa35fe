//! Keeps in the cluster metadata what a recovery needs, and rebuilds the coordinators' state from it.
//! See `coordinator/METHODS.md#recovering-the-coordinators`.

use super::bookkeeping::CollectionBookkeeping;
use super::collections::edit_affected_collections;
use super::{Bookkeeping, CommandEffect, CommandOutput, CoordinatorState};
use docent_types::collection::{CollectionState, DeletionStep};
use docent_types::metadata::{ClusterMetadata, GENERATION_SHIFT};
use docent_types::{Result, codec};
use std::sync::Arc;

/// A recovery skips this many node ids, job ids, model versions and import numbers, because the lost coordinators may
/// have handed out some that reached no surviving copy.
const SKIPPED_NUMBERS: u32 = 100;
/// The same for shard indexes. It exceeds what all possible splits of a keyspace take.
const SKIPPED_SHARD_INDEXES: u16 = 256;

impl CoordinatorState {
    pub(super) fn begin_timeline(&mut self, id: u64, now_ms: i64) -> CommandEffect {
        self.metadata_mut().begin_timeline(id, now_ms);
        CommandEffect::Changed(CommandOutput::Done)
    }

    /// Copies the bookkeeping into the metadata, so that every node stores it.
    pub(super) fn publish_bookkeeping(&mut self) {
        let encoded = codec::encode(&self.bookkeeping).to_vec();
        self.metadata_mut().bookkeeping = encoded;
    }

    /// Returns the first state of `generation`, which continues `metadata`.
    pub(crate) fn recovered(
        mut metadata: ClusterMetadata,
        generation: u64,
        timeline: u64,
        now_ms: i64,
    ) -> Result<CoordinatorState> {
        let mut bookkeeping: Bookkeeping = codec::decode("the coordinators' bookkeeping", &metadata.bookkeeping)?;
        bookkeeping.skip_numbers(&metadata);
        edit_affected_collections(&mut metadata, |collection| collection.dropped.is_some(), suspend_deletion);

        metadata.begin_timeline(timeline, now_ms);
        metadata.index = generation << GENERATION_SHIFT;
        let mut state = CoordinatorState { metadata: Arc::new(metadata), bookkeeping };
        state.publish_bookkeeping();
        Ok(state)
    }
}

/// Stops the timer of a dropped collection, because the lost coordinators may have taken the drop back.
fn suspend_deletion(collection: &mut CollectionState) {
    if let Some(dropped) = &mut collection.dropped {
        dropped.deletion = DeletionStep::Suspended;
    }
}

impl Bookkeeping {
    /// Moves each counter well beyond its own value and the numbers in `metadata`.
    fn skip_numbers(&mut self, metadata: &ClusterMetadata) {
        let skipped = u64::from(SKIPPED_NUMBERS);
        let node_ids = metadata.nodes.keys().chain(&metadata.admission.removed_nodes).map(|node| node.0);
        self.last_node_id = node_ids.fold(self.last_node_id, u64::max).saturating_add(skipped);
        let job_ids = metadata.jobs().map(|(_, job)| job.id);
        self.last_job_id = job_ids.fold(self.last_job_id, u64::max).saturating_add(skipped);
        self.last_collection_id = self.last_collection_id.saturating_add(SKIPPED_NUMBERS);
        for collection in metadata.collections.iter() {
            self.collection_mut(collection.id).skip_numbers(collection);
        }
    }
}

impl CollectionBookkeeping {
    fn skip_numbers(&mut self, collection: &CollectionState) {
        let last_version = collection.models.keys().copied().fold(self.last_version, u64::max);
        self.last_version = last_version.saturating_add(SKIPPED_NUMBERS.into());
        let last_import_number = collection.imports.keys().copied().fold(self.last_import_number, u32::max);
        self.last_import_number = last_import_number.saturating_add(SKIPPED_NUMBERS);

        let children = collection.shard_splits.values().flat_map(|split| &split.children);
        for shard in collection.shards.values().chain(children) {
            let last_index = self.last_shard_indexes.entry(shard.id.keyspace).or_default();
            *last_index = shard.id.index.max(*last_index);
        }
        for last_index in self.last_shard_indexes.values_mut() {
            *last_index = last_index.saturating_add(SKIPPED_SHARD_INDEXES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::CoordinatorCommand;
    use crate::metadata::property_tests::MetadataFixture;
    use docent_types::NodeId;
    use docent_types::import::ImportEntry;
    use docent_types::training::TrainSettings;

    #[test]
    fn a_recovered_state_keeps_its_format_and_its_nodes_and_reuses_no_number() {
        let import = ImportEntry { source: "csv f".to_owned(), ..ImportEntry::default() };
        let mut lost = MetadataFixture::with_nodes(2);
        lost.expect_ok(CoordinatorCommand::InitializeFormat(codec::FORMAT_VERSION));
        lost.expect_ok(CoordinatorCommand::RecordImport(import.clone()));
        let on_node = ClusterMetadata::clone(lost.state.metadata());
        let position = on_node.position();
        let lost_version = lost.train(TrainSettings::default());

        let state = CoordinatorState::recovered(on_node, 1, 7, 0).unwrap();

        assert_eq!(state.metadata().upgrade.finalized_format, Some(codec::FORMAT_VERSION));
        assert!(state.metadata().includes(position));
        assert!(state.authenticate_node(NodeId(101), 1).is_ok());
        assert!(state.authenticate_node(NodeId(102), 2).is_ok());
        let mut recovered = MetadataFixture { index: state.metadata().index, state };
        assert!(recovered.train(TrainSettings::default()) > lost_version);
        let next_import = recovered.expect_ok(CoordinatorCommand::RecordImport(import.clone()));
        assert_eq!(next_import, CommandOutput::Import(2 + SKIPPED_NUMBERS));
    }
}
