//! An item owner's share of the version that is being evaluated. It answers the calls of the user workers, as an item
//! shard answers those of a gateway.
//!
//! Items are identified by their numbers in the whole model. Every call has the same result however the items are
//! divided among owners, once the owners' responses are merged.

use super::like_log::LikeLogs;
use super::retained::AssembledPart;
use super::statistics::visit_trained_items;
use super::untrained_items::{MAX_UNTRAINED_PER_VIRTUAL_WORKER, ReplayedItems};
use crate::channels::{CandidateList, CompositeQuery};
use crate::composite::index::{CompositeIndex, IndexSearch, LockedIndex, add_candidates};
use crate::composite::similarity::fitted::PairFeatures;
use crate::composite::{CompositePreset, ModelParameters};
use crate::part::CompositePart;
use bytes::Bytes;
use docent_index::{Exclusions, IndexSettings, SearchEngineKind};
use docent_model::parallel;
use docent_model::ranker::FeatureVector;
use docent_placement::hash::fingerprint;
use docent_scoring::ItemEvidence;
use docent_serving::algorithm::ShardItems;
use docent_serving::slot_set::SlotSet;
use docent_train::blob::rows_as_bytes;
use docent_train::message::AlgorithmMessage;
use docent_train::shuffle::ItemSide;
use docent_train::worker::ItemNumbering;
use docent_train::{ItemInput, TrainError, wire};
use docent_types::item::ItemState;
use docent_types::scratch::ScratchSpace;
use docent_types::{Error, ErrorKind};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The approximate size of the parts that are indexed together. Parts and their index are both in memory until the
/// index is complete, so this bounds the memory that building needs beyond the index itself.
const MAX_SEGMENT_BYTES: usize = 384 << 20;
/// The last segments are smaller, down to this size, because most of the index is in memory by then.
const MIN_SEGMENT_BYTES: usize = 96 << 20;
/// A model of up to this size is not divided, because each segment makes the replay slower.
const MIN_FIRST_SEGMENT_BYTES: usize = 192 << 20;

/// A query, with the items that it excludes.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReplayQuery {
    pub(super) query: Arc<CompositeQuery>,
    /// The fingerprints of the items to leave out, in ascending order.
    pub(super) excluded: Vec<u64>,
}

impl ReplayQuery {
    /// Also leaves out the items with these fingerprints.
    pub(super) fn exclude(&mut self, fingerprints: &[u64]) {
        self.excluded.extend(fingerprints);
        self.excluded.sort_unstable();
        self.excluded.dedup();
    }

    /// Returns a query that allows the user's liked items. Disliked ones are left out: serving usually hides them, and
    /// a replay knows only the dislikes that no later like overrides, so they would give away their labels.
    pub(super) fn with_repeats(query: CompositeQuery) -> ReplayQuery {
        ReplayQuery { excluded: query.history.sources().disliked.to_vec(), query: Arc::new(query) }
    }

    /// Returns a query for items that are new to the user.
    pub(super) fn without_repeats(query: CompositeQuery) -> ReplayQuery {
        let liked = query.history.sources().liked.to_vec();
        let mut replayed = ReplayQuery::with_repeats(query);
        replayed.exclude(&liked);
        replayed
    }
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
    /// Combines the two calls above, for an owner that has all items. The response has an [`OwnedFeatures`] for each
    /// query.
    Retrieve { queries: Vec<ReplayQuery>, limit: usize },
    /// Asks for the scores of items by number. The response has their fingerprints and scores for each query.
    Score(Vec<(Arc<CompositeQuery>, Vec<u32>)>),
    /// Asks for items by number. The response has the number and the id of each one that the owner has.
    ListIds(Vec<u32>),
    /// Like [`Self::LookUp`], for the items that it did not find. They are described by their metadata, as in serving.
    LookUpUnindexed(Vec<Arc<str>>),
    /// Like [`Self::Score`] for similar items, but the response has their [`PairFeatures`].
    DescribePairs(Vec<(Arc<CompositeQuery>, Vec<u32>)>),
}

impl AlgorithmMessage for OwnerCall {
    const KIND: &'static str = "composite owner call";
}

/// An owner's response to the look-up of one item id.
#[derive(Serialize, Deserialize)]
pub(super) struct FoundItem {
    pub(super) id: Arc<str>,
    /// `None` for an item outside the owners' indexes, which can be in a history but is never a candidate.
    pub(super) number: Option<u32>,
    /// What a query needs to know about the item if it is in the history.
    pub(super) payload: Vec<f32>,
}

/// The features of those of a query's items that one owner has.
#[derive(Serialize, Deserialize)]
pub(super) struct OwnedFeatures {
    pub(super) numbers: Vec<u32>,
    pub(super) fingerprints: Vec<u64>,
    pub(super) evidence: Vec<ItemEvidence>,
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
    virtual_workers: Vec<u16>,
    /// The number in the whole model of each of the index's items.
    model_numbers: Vec<u32>,
    /// For each of the segment's virtual workers, the numbers of its items in the whole model and the number of its
    /// first item in the index.
    number_ranges: Vec<(Range<u32>, u32)>,
    /// The number in the index of each untrained item, by its number in the whole model.
    untrained_numbers: BTreeMap<u32, u32>,
}

/// What an owner needs to index its items.
pub(super) struct OwnerIndexInput<'a> {
    pub(super) preset: CompositePreset,
    pub(super) model: &'a Arc<ModelParameters>,
    pub(super) side: &'a ItemSide,
    pub(super) metadata: &'a dyn ItemInput,
    pub(super) scratch: &'a dyn ScratchSpace,
    pub(super) numbering: &'a ItemNumbering,
    /// `None` if the replay has no live counts.
    pub(super) likes: Option<&'a LikeLogs>,
    /// The ascending fingerprints of the items in the shown lists that are going to be replayed.
    pub(super) shown_items: &'a [u64],
}

/// The index of all items of one owner.
pub(super) struct OwnerIndex {
    segments: Vec<IndexSegment>,
}

impl OwnerIndex {
    /// Indexes the parts of the owner's virtual workers, with the metadata that their items had in the training
    /// snapshot.
    pub(super) fn build(input: &OwnerIndexInput<'_>, parts: BTreeMap<u16, AssembledPart>) -> Result<Self, TrainError> {
        let mut segments = Vec::new();
        let mut remaining_bytes: usize = parts.values().map(AssembledPart::channel_bytes).sum();
        let mut parts = parts.into_iter().peekable();
        while parts.peek().is_some() {
            let mut segment_parts = BTreeMap::new();
            let min_bytes = if segments.is_empty() { MIN_FIRST_SEGMENT_BYTES } else { MIN_SEGMENT_BYTES };
            let segment_bytes = (remaining_bytes / 2).clamp(min_bytes, MAX_SEGMENT_BYTES);
            let mut bytes = 0;
            while let Some((virtual_worker, part)) = parts.next_if(|_| bytes < segment_bytes) {
                bytes += part.channel_bytes();
                segment_parts.insert(virtual_worker, part.load()?);
            }
            remaining_bytes -= bytes;
            segments.push(IndexSegment::build(input, segment_parts)?);
        }
        Ok(OwnerIndex { segments })
    }

    /// Returns the encoded response to a call.
    pub(super) fn respond(
        &self,
        call: OwnerCall,
        metadata: &dyn ItemInput,
        threads: usize,
    ) -> Result<Vec<u8>, TrainError> {
        let segments: Vec<_> = self.segments.iter().map(|segment| (segment, segment.index.lock())).collect();
        match call {
            OwnerCall::LookUp(ids) => Ok(wire::encode(&self.look_up(&ids))),
            OwnerCall::LookUpUnindexed(ids) => Ok(wire::encode(&self.look_up_unindexed(&ids, metadata)?)),
            OwnerCall::ListIds(model_numbers) => {
                let mut ids = Vec::new();
                for (segment, index) in &segments {
                    for &model_number in &model_numbers {
                        let number = segment.number_in_index(model_number);
                        ids.extend(number.map(|number| (model_number, index.item_id(number))));
                    }
                }
                Ok(wire::encode(&ids))
            }
            OwnerCall::Propose { queries, limit, is_exhaustive } => {
                let lists = parallel::map(threads, queries, |query| {
                    OwnerSearch::new(&segments, &query.query).propose(&query.excluded, limit, is_exhaustive)
                });
                Ok(wire::encode(&lists.into_iter().collect::<Result<Vec<_>, _>>()?))
            }
            OwnerCall::ComputeFeatures(queries) => {
                let features = parallel::map(threads, queries, |(query, numbers)| {
                    OwnerSearch::new(&segments, &query).features(&numbers)
                });
                Ok(encode_features(&features))
            }
            OwnerCall::Score(queries) => {
                let scores = parallel::map(threads, queries, |(query, numbers)| {
                    OwnerSearch::new(&segments, &query).scores(&numbers)
                });
                Ok(wire::encode(&scores))
            }
            OwnerCall::DescribePairs(queries) => {
                let pairs = parallel::map(threads, queries, |(query, numbers)| {
                    OwnerSearch::new(&segments, &query).pair_features(&numbers)
                });
                Ok(wire::encode(&pairs))
            }
            OwnerCall::Retrieve { queries, limit } => {
                let retrieved = parallel::map(threads, queries, |query| {
                    let search = OwnerSearch::new(&segments, &query.query);
                    let lists = search.propose(&query.excluded, limit, false)?;
                    Ok(search.features(&candidate_numbers(&lists)))
                });
                Ok(encode_features(&retrieved.into_iter().collect::<Result<Vec<_>, TrainError>>()?))
            }
        }
    }

    fn look_up_unindexed(&self, ids: &[Arc<str>], metadata: &dyn ItemInput) -> Result<Vec<FoundItem>, TrainError> {
        let mut found = Vec::new();
        for segment in &self.segments {
            for id in ids {
                if let Some(item) = metadata.item(&segment.virtual_workers, id)?
                    && let Some(payload) = segment.index.untrained_payload(&item)
                {
                    found.push(FoundItem { id: id.clone(), number: None, payload });
                }
            }
        }
        Ok(found)
    }

    fn look_up(&self, ids: &[Arc<str>]) -> Vec<FoundItem> {
        let mut found = Vec::new();
        for segment in &self.segments {
            // Prefetching more items at a time would evict the first before they are read.
            for ids in ids.chunks(64) {
                let borrowed: Vec<&str> = ids.iter().map(|id| &**id).collect();
                for (id, item) in ids.iter().zip(segment.index.lock().look_up(&borrowed)) {
                    if let Some((number, payload)) = item {
                        found.push(FoundItem {
                            id: id.clone(),
                            number: Some(segment.model_numbers[number as usize]),
                            payload,
                        });
                    }
                }
            }
        }
        found
    }
}

/// One query in all segments of an owner's index.
struct OwnerSearch<'a> {
    segments: Vec<(&'a IndexSegment, IndexSearch<'a>)>,
}

impl<'a> OwnerSearch<'a> {
    fn new(segments: &'a [(&'a IndexSegment, LockedIndex<'a>)], query: &'a CompositeQuery) -> OwnerSearch<'a> {
        OwnerSearch { segments: segments.iter().map(|(segment, index)| (*segment, index.search(query))).collect() }
    }

    fn propose(&self, excluded: &[u64], limit: usize, is_exhaustive: bool) -> Result<ChannelLists, TrainError> {
        let exclusions = Exclusions { fingerprints: excluded, ..Exclusions::default() };
        let mut merged = ChannelLists::new();
        for (segment, search) in &self.segments {
            let mut lists = search.propose(exclusions, limit, is_exhaustive)?;
            for list in lists.iter_mut().flatten() {
                list.renumber(&segment.model_numbers);
            }
            merge_lists(&mut merged, lists);
        }
        Ok(merged)
    }

    fn features(&self, model_numbers: &[u32]) -> OwnedFeatures {
        let mut owned_numbers = Vec::new();
        let mut fingerprints = Vec::new();
        let mut evidence = Vec::new();
        let mut features: Vec<FeatureVector> = Vec::new();
        for (segment, search) in &self.segments {
            let mut numbers = Vec::new();
            for model_number in model_numbers {
                if let Some(number) = segment.number_in_index(*model_number) {
                    numbers.push(number);
                    owned_numbers.push(*model_number);
                    fingerprints.push(search.fingerprint(number));
                }
            }
            let described = search.describe(&numbers);
            if features.is_empty() {
                features = described.features;
            } else {
                features.extend(described.features);
            }
            evidence.extend(described.evidence);
        }
        let features = rows_as_bytes(Arc::new(features.into_flattened()));
        OwnedFeatures { numbers: owned_numbers, fingerprints, evidence, features }
    }

    fn pair_features(&self, model_numbers: &[u32]) -> Vec<PairFeatures> {
        let mut pairs = Vec::new();
        for (segment, search) in &self.segments {
            let numbers = model_numbers.iter().filter_map(|number| segment.number_in_index(*number));
            pairs.extend(numbers.filter_map(|number| search.pair_features(number)));
        }
        pairs
    }

    fn scores(&self, model_numbers: &[u32]) -> Vec<(u64, f32)> {
        let mut scored = Vec::new();
        for (segment, search) in &self.segments {
            let numbers: Vec<u32> =
                model_numbers.iter().filter_map(|number| segment.number_in_index(*number)).collect();
            scored.extend(numbers.iter().map(|number| search.fingerprint(*number)).zip(search.scores(&numbers)));
        }
        scored
    }
}

/// Returns the ascending numbers of the candidates of all channels.
pub(super) fn candidate_numbers(lists: &ChannelLists) -> Vec<u32> {
    let mut numbers = Vec::new();
    for channel_lists in lists {
        add_candidates(&mut numbers, channel_lists);
    }
    numbers
}

/// Encodes a response of several megabytes, which a growing buffer would copy again and again.
fn encode_features(features: &[OwnedFeatures]) -> Vec<u8> {
    let feature_bytes: usize = features.iter().map(|owned| owned.features.len()).sum();
    wire::encode_with_capacity(&features, feature_bytes + feature_bytes / 4)
}

fn unavailable(error: TrainError) -> Error {
    Error::new(ErrorKind::Unavailable, error.to_string())
}

impl IndexSegment {
    fn build(input: &OwnerIndexInput<'_>, parts: BTreeMap<u16, CompositePart>) -> Result<IndexSegment, TrainError> {
        let virtual_workers: Vec<_> = input
            .side
            .virtual_workers
            .iter()
            .filter(|(virtual_worker, _)| parts.contains_key(virtual_worker))
            .collect();
        let end_ms = input.likes.and_then(|likes| likes.last_ms).unwrap_or(i64::MAX);
        // The numbers of untrained items, by fingerprint. They follow those of the model's own items.
        let mut untrained: BTreeMap<u64, u32> = BTreeMap::new();
        let mut fresh = BTreeSet::new();
        for (virtual_worker, rows) in &virtual_workers {
            let positives =
                rows.clone().map(|row| (&*input.side.items[row].1, input.side.positive_counts[row])).collect();
            let items = ReplayedItems::read(input.metadata, *virtual_worker, &positives, input.shown_items, end_ms)?;
            let first_number =
                input.numbering.item_count() + usize::from(*virtual_worker) * MAX_UNTRAINED_PER_VIRTUAL_WORKER;
            untrained.extend(items.untrained.into_iter().zip(first_number as u32..));
            fresh.extend(items.fresh);
        }
        let for_each_item = &|visit: &mut dyn FnMut(&ItemState)| {
            for (virtual_worker, rows) in &virtual_workers {
                let ids: Vec<&str> = input.side.items[rows.clone()].iter().map(|(_, id)| &**id).collect();
                let visited = visit_trained_items(input.metadata, *virtual_worker, &ids, &mut |item| {
                    visit(&ItemState::new(item.clone(), false));
                });
                visited.map_err(unavailable)?;
                if untrained.is_empty() {
                    continue;
                }
                let visited = input.metadata.visit_items(*virtual_worker, &mut |item| {
                    if untrained.contains_key(&fingerprint(item.item_id.as_str())) {
                        visit(&ItemState::new(item.clone(), false));
                    }
                });
                visited.map_err(unavailable)?;
            }
            Ok(())
        };
        // With all slots, the index proposes as many candidates as the whole model would.
        let shard = ShardItems {
            slots: SlotSet::ALL,
            engine: SearchEngineKind::Auto,
            settings: &IndexSettings::default(),
            scratch: Some(input.scratch),
            disabled_scoring: &[],
            for_each_item,
        };
        let mut model_numbers = Vec::new();
        let mut number_ranges = Vec::new();
        for virtual_worker in parts.keys() {
            let range = input.numbering.range_for_virtual_worker(*virtual_worker);
            let range = range.start as u32..range.end as u32;
            number_ranges.push((range.clone(), model_numbers.len() as u32));
            model_numbers.extend(range);
        }
        let index = CompositeIndex::build(
            input.preset,
            input.model.clone(),
            parts.into_values().collect(),
            &shard,
            Some(fresh),
        );
        let index = index.map_err(|error| TrainError::Input(error.message))?;
        let mut untrained_numbers = BTreeMap::new();
        for (number, entry) in index.lock().items().iter().skip(model_numbers.len()) {
            let model_number = untrained[&entry.fingerprint];
            untrained_numbers.insert(model_number, number);
            model_numbers.push(model_number);
        }
        if let Some(likes) = input.likes {
            index.replay_likes(|fingerprint| likes.take_item_states(fingerprint), likes.catalog_states.clone());
        }
        let virtual_workers = virtual_workers.iter().map(|(virtual_worker, _)| *virtual_worker).collect();
        Ok(IndexSegment { index, virtual_workers, model_numbers, number_ranges, untrained_numbers })
    }

    /// Converts an item's number in the whole model, or returns `None` if the item is in another segment.
    fn number_in_index(&self, model_number: u32) -> Option<u32> {
        let position = self.number_ranges.partition_point(|(range, _)| range.end <= model_number);
        let Some((range, first_number)) = self.number_ranges.get(position) else {
            return self.untrained_numbers.get(&model_number).copied();
        };
        Some(first_number + model_number.checked_sub(range.start)?)
    }
}
