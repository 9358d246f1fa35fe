//! An item owner's share of the version that is being evaluated. It answers the calls of the user workers, as an item
//! shard answers those of a gateway.
//!
//! Items are identified by their numbers in the whole model. Every call has the same result however the items are
//! divided among owners, once the owners' responses are merged.

use super::statistics::visit_trained_items;
use crate::channels::CandidateList;
use crate::composite::index::CompositeIndex;
use crate::composite::{CompositePreset, CompositeQuery, ModelParameters};
use crate::part::CompositePart;
use bytes::Bytes;
use docent_index::{Exclusions, IndexSettings, SearchEngineKind};
use docent_model::parallel;
use docent_model::ranker::FeatureVector;
use docent_serving::algorithm::ShardItems;
use docent_train::message::AlgorithmMessage;
use docent_train::shuffle::ItemSide;
use docent_train::worker::ItemNumbering;
use docent_train::{ItemInput, SLOTS, TrainError, wire};
use docent_types::item::ItemState;
use docent_types::{Error, ErrorKind, SlotRange};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The approximate size of the parts that are indexed together. Parts and their index are both in memory until the
/// index is complete, so this bounds the memory that building needs beyond the index itself.
const SEGMENT_BYTES: usize = 384 << 20;

/// A query, with the items that its user has seen.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReplayQuery {
    pub(super) query: Arc<CompositeQuery>,
    /// The fingerprints of the items to leave out, in ascending order.
    pub(super) seen: Vec<u64>,
}

/// A call from a user worker. It is sent as the name of a blob, whose content is the response. It contains no user id.
#[derive(Serialize, Deserialize)]
pub(super) enum OwnerCall {
    /// Asks for items by id. The response is a [`FoundItem`] for each one that the owner has.
    LookUp(Vec<Arc<str>>),
    /// Asks for candidates for responses of `limit` items. The response has [`ChannelLists`] for each query.
    Propose { queries: Vec<ReplayQuery>, limit: usize, is_exhaustive: bool },
    /// Asks for the features of items, whose numbers must be ascending. The response has an [`OwnedFeatures`] for
    /// each query.
    ComputeFeatures(Vec<(Arc<CompositeQuery>, Vec<u32>)>),
}

impl AlgorithmMessage for OwnerCall {
    const KIND: &'static str = "composite owner call";
}

/// An item of the model.
#[derive(Serialize, Deserialize)]
pub(super) struct FoundItem {
    pub(super) id: Arc<str>,
    pub(super) number: u32,
    /// What a query needs to know about the item if it is in the history.
    pub(super) payload: Vec<f32>,
}

/// The features of those of a query's items that one owner has.
#[derive(Serialize, Deserialize)]
pub(super) struct OwnedFeatures {
    pub(super) numbers: Vec<u32>,
    /// The feature vectors as [packed](wire::pack_floats) numbers, which are much faster to encode than a list.
    #[serde(with = "docent_train::packed")]
    pub(super) features: Bytes,
}

/// The lists of candidates of each channel for one query.
pub(super) type ChannelLists = Vec<Vec<CandidateList>>;

/// Merges lists from an index of other items into `merged`, which may still be empty.
pub(super) fn merge_lists(merged: &mut ChannelLists, other: ChannelLists) {
    if merged.is_empty() {
        *merged = other;
        return;
    }
    for (list, other) in merged.iter_mut().flatten().zip(other.into_iter().flatten()) {
        list.merge(other);
    }
}

/// The serving index of some of the owner's virtual workers.
struct IndexSegment {
    index: CompositeIndex,
    /// The number in the whole model of each of the index's items, in ascending order.
    model_numbers: Vec<u32>,
}

/// What an owner needs to index its items.
pub(super) struct OwnerIndexInput<'a> {
    pub(super) preset: CompositePreset,
    pub(super) model: &'a Arc<ModelParameters>,
    pub(super) side: &'a ItemSide,
    pub(super) metadata: &'a dyn ItemInput,
    pub(super) numbering: &'a ItemNumbering,
}

/// The index of all items of one owner.
pub(super) struct OwnerIndex {
    segments: Vec<IndexSegment>,
}

impl OwnerIndex {
    /// Indexes the parts of the owner's virtual workers, with the metadata that their items had in the training
    /// snapshot.
    pub(super) fn build(input: &OwnerIndexInput<'_>, parts: BTreeMap<u16, CompositePart>) -> Result<Self, TrainError> {
        let mut segments = Vec::new();
        let mut parts = parts.into_iter().peekable();
        while parts.peek().is_some() {
            let mut segment_parts = BTreeMap::new();
            let mut bytes = 0;
            while let Some((virtual_worker, part)) = parts.next_if(|_| bytes < SEGMENT_BYTES) {
                bytes += part.channel_bytes();
                segment_parts.insert(virtual_worker, part);
            }
            segments.push(IndexSegment::build(input, segment_parts)?);
        }
        Ok(OwnerIndex { segments })
    }

    /// Returns the encoded response to a call.
    pub(super) fn respond(&self, call: OwnerCall, threads: usize) -> Result<Vec<u8>, TrainError> {
        match call {
            OwnerCall::LookUp(ids) => {
                let found: Vec<FoundItem> = ids.into_iter().filter_map(|id| self.look_up(id)).collect();
                Ok(wire::encode(&found))
            }
            OwnerCall::Propose { queries, limit, is_exhaustive } => {
                let lists = parallel::map(threads, queries, |query| self.propose(&query, limit, is_exhaustive));
                Ok(wire::encode(&lists.into_iter().collect::<Result<Vec<_>, _>>()?))
            }
            OwnerCall::ComputeFeatures(queries) => {
                Ok(wire::encode(&parallel::map(threads, queries, |(query, numbers)| self.features(&query, &numbers))))
            }
        }
    }

    fn look_up(&self, id: Arc<str>) -> Option<FoundItem> {
        self.segments.iter().find_map(|segment| {
            let (number, payload) = segment.index.look_up(&id)?;
            Some(FoundItem { id: id.clone(), number: segment.model_numbers[number as usize], payload })
        })
    }

    fn propose(&self, query: &ReplayQuery, limit: usize, is_exhaustive: bool) -> Result<ChannelLists, TrainError> {
        let exclusions = Exclusions { fingerprints: &query.seen, ..Exclusions::default() };
        let mut merged = ChannelLists::new();
        for segment in &self.segments {
            let mut lists = segment.index.propose(&query.query, exclusions, limit, is_exhaustive)?;
            for list in lists.iter_mut().flatten() {
                list.renumber(&segment.model_numbers);
            }
            merge_lists(&mut merged, lists);
        }
        Ok(merged)
    }

    fn features(&self, query: &CompositeQuery, model_numbers: &[u32]) -> OwnedFeatures {
        let mut owned_numbers = Vec::new();
        let mut features: Vec<FeatureVector> = Vec::new();
        for segment in &self.segments {
            let indexes = model_numbers.iter().filter_map(|number| segment.model_numbers.binary_search(number).ok());
            let numbers: Vec<u32> = indexes.map(|index| index as u32).collect();
            if !numbers.is_empty() {
                owned_numbers.extend(numbers.iter().map(|number| segment.model_numbers[*number as usize]));
                features.extend(segment.index.compute_features(query, &numbers));
            }
        }
        OwnedFeatures { numbers: owned_numbers, features: wire::pack_floats(features.as_flattened()) }
    }
}

impl IndexSegment {
    fn build(input: &OwnerIndexInput<'_>, parts: BTreeMap<u16, CompositePart>) -> Result<IndexSegment, TrainError> {
        let virtual_workers: Vec<_> = input
            .side
            .virtual_workers
            .iter()
            .filter(|(virtual_worker, _)| parts.contains_key(virtual_worker))
            .collect();
        let for_each_item = &|visit: &mut dyn FnMut(&ItemState)| {
            for (virtual_worker, rows) in &virtual_workers {
                let ids: Vec<&str> = input.side.items[rows.clone()].iter().map(|(_, id)| &**id).collect();
                let visited = visit_trained_items(input.metadata, *virtual_worker, &ids, &mut |item| {
                    visit(&ItemState { item: item.clone(), is_taken_down: false, events: 0 });
                });
                visited.map_err(|error| Error::new(ErrorKind::Unavailable, error.to_string()))?;
            }
            Ok(())
        };
        // With all slots, the index proposes as many candidates as the whole model would.
        let shard = ShardItems {
            slots: SlotRange { first: 0, end: SLOTS },
            engine: SearchEngineKind::Auto,
            settings: &IndexSettings::default(),
            for_each_item,
        };
        let numbers = parts.keys().flat_map(|virtual_worker| input.numbering.range_for_virtual_worker(*virtual_worker));
        let model_numbers = numbers.map(|number| number as u32).collect();
        let index = CompositeIndex::build(input.preset, input.model.clone(), parts.into_values().collect(), &shard);
        Ok(IndexSegment { index: index.map_err(|error| TrainError::Input(error.message))?, model_numbers })
    }
}
