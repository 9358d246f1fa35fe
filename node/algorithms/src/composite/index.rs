//! Retrieval and ranking on one item shard. Each channel proposes candidates, every channel scores all of them, and the
//! ranker orders them.

mod public_lists;
mod reasons;
mod retrieval;

use super::parameters::ModelParameters;
use super::preset::CompositePreset;
use super::query::ContentPayload;
use super::query_encoding::{decode_shared_query, encode_query, find_query_time};
use super::serving_model::COSINE_UNIT;
use super::similarity::fitted::PairFeatures;
use super::similarity::{SimilarityScore, complement_discount};
use crate::channels::sequence::SequenceModel;
use crate::channels::vectors::retriever::{ColdStartVectors, VectorRetriever};
use crate::channels::vectors::{ItemVectors, VectorChannel};
use crate::channels::{
    AbsentChannel, CandidateList, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch, CompositeQuery,
};
use crate::items::like_counts::{CountHistory, LikeCounts, TimedLikeCounts, decay_buckets};
use crate::items::{IndexedItems, ItemEntry};
use crate::part::{CompositePart, ItemActivity, ItemContent, PartFormatError, PartRange, VectorPart};
use crate::ranker::features::{self, BuiltInFeature, FeatureInput};
use crate::ranker::{ListKind, ModelRanker, RankerKind, RequestScorer};
use docent_index::{ScoredItem, prefetch};
use docent_model::ranker::FeatureVector;
use docent_model::trend::DecayedLikes;
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_scoring::ItemEvidence;
use docent_serving::algorithm::{
    ItemPayloadKind, LikeBucket, QueryTime, RetrievalRequest, Retriever, ScoreScale, ShardItems, excluded_item_ids,
    to_index_exclusions,
};
use docent_serving::slot_set::SlotSet;
use docent_train::{SLOTS, wire};
use docent_types::anonymity::SimilarityEvidence;
use docent_types::item::Item;
use docent_types::query::FeatureContribution;
use docent_types::text_encoder::TextEmbedding;
use docent_types::{Result, Slot};
use parking_lot::{RwLock, RwLockReadGuard};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::Arc;

/// The number of deleted cold-start items below which an index is never rebuilt.
const MIN_DELETIONS_FOR_REBUILD: usize = 4_096;

/// The indexes of all channels for one model version on one shard.
#[derive(Debug)]
pub(super) struct CompositeIndex {
    preset: CompositePreset,
    model: Arc<ModelParameters>,
    slot_count: usize,
    vectors: Arc<ItemVectors>,
    imported: Option<Arc<VectorRetriever>>,
    state: RwLock<IndexState>,
    /// See [`ShardItems::disabled_scoring`].
    disabled_scoring: Vec<String>,
}

/// The part of an index that changes with the items' metadata.
#[derive(Debug)]
struct IndexState {
    items: IndexedItems,
    /// One index for each of the preset's channels.
    channels: Vec<Box<dyn ChannelIndex>>,
    /// The number of cold-start items that were deleted. Their numbers are not reused.
    deleted_count: usize,
}

/// What new metadata did to an item's entry.
struct ContentUpdate {
    number: u32,
    /// False if the model extracts the same content as before, as it usually does after a small change of a price.
    has_changed_content: bool,
}

impl IndexState {
    /// Replaces an item's content in the item table and in every channel. Returns false if it was the same.
    fn set_content(
        &mut self,
        model: &ModelParameters,
        number: u32,
        content: ItemContent,
        availability: Option<Range<i64>>,
        digest: u64,
    ) -> bool {
        let terms = model.statistics.tf_idf_vector(&content);
        let entry = self.items.entry_mut(number);
        if entry.has_deleted_labels() {
            // The channels have not indexed the labels, so they must not pass for unchanged content below.
            entry.terms.clear();
            entry.location = None;
        }
        let is_new_or_regrouped = entry.digest == 0 || *entry.groups != *content.groups;
        entry.digest = digest;
        if !entry.is_trained() {
            // A cold-start vector follows the content, so the one with which the index was built is out of date.
            entry.vector_position = None;
        }
        entry.groups = content.groups.into();
        if entry.terms == terms && entry.location == content.location && entry.availability == availability {
            return is_new_or_regrouped;
        }
        for channel in &mut self.channels {
            channel.remove(number, entry);
        }
        entry.terms = terms;
        entry.location = content.location;
        entry.availability = availability;
        for channel in &mut self.channels {
            channel.insert(number, entry);
        }
        true
    }
}

/// Returns the indexes of a part's items that lie in `slots`. A job's part has one virtual worker's items.
fn items_in_slots(part: &VectorPart, slots: SlotSet) -> Range<u32> {
    let start = part.items.iter().take_while(|item| !slots.contains(Slot(item.slot))).count();
    let count = part.items[start..].iter().take_while(|item| slots.contains(Slot(item.slot))).count();
    start as u32..(start + count) as u32
}

impl CompositeIndex {
    /// Builds the index of a shard from the parts that overlap it, in the order of their slots. A training job passes
    /// its [`IndexedItems::replayed_fresh_items`].
    pub(super) fn build(
        preset: CompositePreset,
        model: Arc<ModelParameters>,
        mut parts: Vec<CompositePart>,
        shard: &ShardItems<'_>,
        replayed_fresh_items: Option<BTreeSet<u64>>,
    ) -> Result<CompositeIndex> {
        let is_in_training = replayed_fresh_items.is_some();
        let mut vector_parts = Vec::with_capacity(parts.len());
        // The parts of a large model take much of a node's memory, so each piece is freed after its last use.
        for part in &mut parts {
            let vector_part = VectorPart::decode(part.channels.require(VectorChannel.name())?)?;
            if vector_part.items.len() != part.activity.len() {
                return Err(PartFormatError::Corrupt("its channels have different items").into());
            }
            vector_parts.push(vector_part);
            part.channels.release(VectorChannel.name());
        }

        // Without spare room, the first untrained item would double the table.
        let trained_count: usize = vector_parts.iter().map(|part| part.items.len()).sum();
        let mut items = IndexedItems::with_capacity(trained_count + trained_count / 8);
        items.is_in_training = is_in_training;
        items.replayed_fresh_items = replayed_fresh_items;
        let mut first_numbers = Vec::with_capacity(parts.len());
        for (part, vector_part) in parts.iter_mut().zip(&vector_parts) {
            first_numbers.push(items.len() as u32);
            for index in items_in_slots(vector_part, shard.slots) {
                let item = &vector_part.items[index as usize];
                let activity = std::mem::take(&mut part.activity[index as usize]);
                let number = items.push(item.id.clone(), item.positives, activity);
                items.entry_mut(number).repeaters = part.repeaters[index as usize];
            }
        }
        let head_size = model.search_limits.vector_head_size();
        // The vectors are indexed as late as possible, in the memory that the earlier channels' sections have left.
        let built_vectors: OnceCell<Result<Arc<ItemVectors>>> = OnceCell::new();
        let get_vectors = || {
            let built = built_vectors.get_or_init(|| {
                ItemVectors::build(&model.vectors, model.clone(), &vector_parts, shard, &items, head_size).map(Arc::new)
            });
            built.clone()
        };
        let imported = match &model.imported {
            Some(imported) => Some(imported.build_retriever(&parts, shard, is_in_training)?),
            None => None,
        };

        let slot_count = shard.slots.len();
        let catalog_share = slot_count as f64 / f64::from(SLOTS);
        let mut channels: Vec<Box<dyn ChannelIndex>> = Vec::with_capacity(preset.channels.len());
        for channel in preset.channels {
            let is_enabled = !shard.disabled_scoring.contains(&format!("channel.{}", channel.name()));
            let Some(global_section) = model.channel_section(channel.name()).filter(|_| is_enabled) else {
                channels.push(Box::new(AbsentChannel));
                continue;
            };
            let mut ranges = Vec::new();
            if channel.trainer().is_some() {
                for ((part, vector_part), &first_number) in parts.iter().zip(&vector_parts).zip(&first_numbers) {
                    let bytes = part.channels.require(channel.name())?;
                    let in_shard = items_in_slots(vector_part, shard.slots);
                    ranges.push(PartRange { bytes, items: &vector_part.items, in_shard, first_number });
                }
            }
            let input = ChannelInput {
                global_section,
                statistics: &model.statistics,
                search_limits: model.search_limits,
                sequence: model.sequence.as_ref(),
                items: &items,
                parts: &ranges,
                vectors: &get_vectors,
                imported: imported.as_ref(),
                catalog_share,
                scratch: shard.scratch,
            };
            channels.push(channel.build_index(&input)?);
            for part in &mut parts {
                part.channels.release(channel.name());
            }
        }
        drop(parts);
        let vectors = get_vectors()?;
        drop(vector_parts);

        let state = RwLock::new(IndexState { items, channels, deleted_count: 0 });
        let disabled_scoring = shard.disabled_scoring.to_vec();
        let index = CompositeIndex { preset, model, slot_count, vectors, imported, state, disabled_scoring };
        (shard.for_each_item)(&mut |state| {
            if let Some(ContentUpdate { number, .. }) = index.update_content(&state.item) {
                let mut indexed = index.state.write();
                let entry = indexed.items.entry_mut(number);
                entry.is_visible = !state.is_taken_down;
                entry.vector_position = index.vectors.position(&entry.id);
            }
        })?;
        Ok(index)
    }

    /// Brings an item's content up to date, adding the item if it is new. Returns `None` if its metadata is the same.
    fn update_content(&self, item: &Item) -> Option<ContentUpdate> {
        // Staging upserts every item a second time while the log is paused. Hashing an item is much faster than
        // tokenizing it, so unchanged items are skipped.
        let id = item.item_id.as_str();
        let digest = BuildHasherDefault::<DefaultHasher>::new().hash_one(wire::encode(item));
        if self.state.read().items.get(id).is_some_and(|entry| entry.digest == digest) {
            return None;
        }
        let content = self.model.statistics.extract_content(item);
        let scorer = self.model.similarity.as_ref();
        let field_terms = scorer.map(|scorer| scorer.field_terms(item, &self.model.statistics)).unwrap_or_default();
        let mut state = self.state.write();
        let number = state.items.number(id).unwrap_or_else(|| state.items.push(id.into(), 0, ItemActivity::new()));
        let availability =
            item.effective_available_from_ms().map(|from_ms| from_ms..item.expires_ms.unwrap_or(i64::MAX));
        let mut has_changed_content = state.set_content(&self.model, number, content, availability, digest);
        let entry = state.items.entry_mut(number);
        has_changed_content |= entry.field_terms != field_terms;
        entry.field_terms = field_terms;
        Some(ContentUpdate { number, has_changed_content })
    }

    /// Returns the payload that an untrained item would have in this index, or `None` if it would have none.
    pub(super) fn untrained_payload(&self, item: &Item) -> Option<Vec<f32>> {
        let row = self.model.cold_start_vector(item)?;
        let content = self.model.statistics.extract_content(item);
        let mut entry = ItemEntry::new(item.item_id.as_arc().clone(), 0, ItemActivity::new());
        entry.terms = self.model.statistics.tf_idf_vector(&content);
        entry.location = content.location;
        entry.groups = content.groups.into();
        Some(ContentPayload::pack(&row, &self.imported_row(&entry.id), &[], &entry))
    }

    /// Returns an item's imported vector. It is zero for an item without one, and empty in a version without any.
    fn imported_row(&self, id: &str) -> Vec<f32> {
        match (&self.imported, &self.model.imported) {
            (Some(retriever), Some(imported)) => retriever.row(id).unwrap_or_else(|| vec![0.0; imported.dim()]),
            _ => Vec::new(),
        }
    }

    fn set_entry_visible(&self, id: &str, is_visible: bool) {
        match &self.imported {
            Some(imported) if is_visible => imported.unhide_item(id),
            Some(imported) => imported.hide_item(id),
            None => {}
        }
        // The write lock waits for all searches in progress, so it is taken only for a change.
        if self.state.read().items.get(id).is_none_or(|entry| entry.is_visible == is_visible) {
            return;
        }
        let mut state = self.state.write();
        if let Some(number) = state.items.number(id) {
            state.items.entry_mut(number).is_visible = is_visible;
        }
    }

    /// Makes the index count likes as they were at the time of each query. `states` returns the chronological counts of
    /// the item with a fingerprint, and `catalog` holds those of all items together.
    pub(super) fn replay_likes(&self, states: impl Fn(u64) -> Vec<TimedLikeCounts>, catalog: Arc<[TimedLikeCounts]>) {
        let items = &mut self.state.write().items;
        let item_states = items.iter().map(|(_, entry)| states(entry.fingerprint)).collect();
        items.like_counts = LikeCounts::Replayed(CountHistory::new(item_states, catalog));
    }

    /// Keeps the items' metadata from changing until the result is dropped.
    pub(super) fn lock(&self) -> LockedIndex<'_> {
        LockedIndex { index: self, state: self.state.read() }
    }

    /// Returns the length of a list of candidates for a response of `limit` items.
    fn depth(&self, limit: usize) -> usize {
        self.preset.depth(self.slot_count, limit, self.model.search_limits.is_pruned)
    }

    fn scorer(&self, query: &CompositeQuery) -> RequestScorer<'_> {
        let mut scorer = RequestScorer::new(&self.model.ranker, ListKind::of(query), self.model.query_evidence(query));
        scorer.terms.disable(&self.disabled_scoring);
        scorer.with_feature_order(&self.model.features)
    }

    /// Scores candidates as additions to an order. An item that was never in one with the query's items gets `None`.
    fn bought_together_scores(&self, search: &IndexSearch<'_>, numbers: &[u32]) -> Vec<Option<f32>> {
        let candidates = search.describe(numbers);
        let plan_scores = self.scorer(search.query).scores(&candidates.features, &candidates.evidence);
        let mut scores = Vec::with_capacity(numbers.len());
        for (features, plan_score) in candidates.features.iter().zip(plan_scores) {
            scores.push(bought_together_score(&self.model, features, plan_score));
        }
        scores
    }

    /// Returns the edges from `sources` to an item in every channel that has edges, one channel after another.
    fn edge_weights(&self, id: &str, sources: &[u64]) -> Option<Vec<f32>> {
        let state = self.state.read();
        let number = state.items.number(id)?;
        Some(state.channels.iter().filter_map(|channel| channel.edge_weights(number, sources)).flatten().collect())
    }
}

/// Returns a candidate's score as an addition to an order, or `None` if it may not be in that list.
pub(super) fn bought_together_score(model: &ModelParameters, features: &FeatureVector, plan_score: f32) -> Option<f32> {
    let orders = features[BuiltInFeature::Orders as usize];
    // The ranker also reads vectors and counts, which a single user can change.
    let score = if model.statistics.has_anonymity_threshold { orders } else { plan_score };
    (orders > 0.0 && !features::is_repeat(features)).then_some(score)
}

/// An index that can be searched, because its items cannot change.
pub(super) struct LockedIndex<'a> {
    index: &'a CompositeIndex,
    state: RwLockReadGuard<'a, IndexState>,
}

impl LockedIndex<'_> {
    /// Starts a search in all channels.
    pub(super) fn search<'a>(&'a self, query: &'a CompositeQuery) -> IndexSearch<'a> {
        let items = &self.state.items;
        let channels = self.state.channels.iter().map(|channel| channel.search(query, items)).collect();
        IndexSearch { index: self.index, items, query, channels }
    }

    pub(super) fn items(&self) -> &IndexedItems {
        &self.state.items
    }

    /// Returns the id of the item with this number.
    pub(super) fn item_id(&self, number: u32) -> &str {
        &self.state.items.entry(number).id
    }

    /// Returns each item's number in this index and its [packed](ContentPayload::pack) payload, or `None` for an item
    /// without a vector.
    pub(super) fn look_up(&self, ids: &[&str]) -> Vec<Option<(u32, Vec<f32>)>> {
        let items = &self.state.items;
        let numbers = items.numbers(ids);
        for entry in numbers.iter().flatten().map(|number| items.entry(*number)) {
            self.index.vectors.prefetch_row(entry);
            prefetch(&entry.terms[..]);
        }
        numbers.into_iter().map(|number| Some((number?, self.payload(number?)?))).collect()
    }

    fn payload(&self, number: u32) -> Option<Vec<f32>> {
        let entry = self.state.items.entry(number);
        let imported_row = self.index.imported_row(&entry.id);
        if entry.has_deleted_labels() && !entry.is_trained() {
            let zero_row = vec![0.0; self.index.model.vectors.encoder.dim()];
            return Some(ContentPayload::pack(&zero_row, &imported_row, &[], entry));
        }
        let sequence_row = self.state.channels.iter().find_map(|channel| channel.sequence_row(number));
        let row = self.index.vectors.entry_row(entry)?;
        Some(ContentPayload::pack(&row, &imported_row, sequence_row.unwrap_or_default(), entry))
    }
}

/// The inputs of a [`RequestScorer`], with one entry for each candidate.
pub(super) struct DescribedCandidates {
    pub(super) features: Vec<FeatureVector>,
    pub(super) evidence: Vec<ItemEvidence>,
}

/// One query in all channels of an index.
pub(super) struct IndexSearch<'a> {
    index: &'a CompositeIndex,
    items: &'a IndexedItems,
    query: &'a CompositeQuery,
    channels: Vec<Box<dyn ChannelSearch + 'a>>,
}

impl IndexSearch<'_> {
    /// Scores the items with these numbers by their base score and the model terms.
    pub(super) fn scores(&self, numbers: &[u32]) -> Vec<f32> {
        if let Some(scores) = self.similarity_scores(numbers) {
            return scores.into_iter().map(SimilarityScore::total).collect();
        }
        let candidates = self.describe(numbers);
        self.index.scorer(self.query).scores(&candidates.features, &candidates.evidence)
    }

    /// Scores the items with these numbers as similar items. Returns `None` for any other query, and if the model
    /// leaves similar items to its ranker.
    fn similarity_scores(&self, numbers: &[u32]) -> Option<Vec<SimilarityScore>> {
        if self.query.similarity_evidence? != SimilarityEvidence::All {
            return Some(numbers.iter().map(|number| self.anonymous_similarity(*number)).collect());
        }
        let scorer = self.index.model.similarity.as_ref()?;
        let mut scores = Vec::with_capacity(numbers.len());
        for &number in numbers {
            let channel_scores = self.channel_scores(number);
            scores.push(scorer.score(self.query, self.items.entry(number), &channel_scores));
        }
        Some(scores)
    }

    /// Scores a similar item under an anonymity threshold, or by content alone. The ranker is not used, because it also
    /// reads the item's vector and its number of likes, which a single user can change.
    fn anonymous_similarity(&self, number: u32) -> SimilarityScore {
        let scores = self.channel_scores(number);
        let mut pairs = complement_discount(&scores) * features::log_scale(scores.graph, features::graph::UNIT);
        if let Some(scorer) = &self.index.model.similarity {
            pairs *= scorer.share_beyond_chance(self.query, self.items.entry(number));
        }
        SimilarityScore::from_log_odds(pairs, features::log_scale(scores.content, COSINE_UNIT))
    }

    /// Describes the item with this number as a similar item, unless the model leaves those to its ranker.
    pub(super) fn pair_features(&self, number: u32) -> Option<PairFeatures> {
        let scorer = self.index.model.similarity.as_ref()?;
        Some(scorer.features(self.query, self.items.entry(number), &self.channel_scores(number)))
    }

    /// Computes what the ranker and the model terms read about the items with these numbers.
    pub(super) fn describe(&self, numbers: &[u32]) -> DescribedCandidates {
        for number in numbers {
            self.items.prefetch(*number);
        }
        for channel in &self.channels {
            for number in numbers {
                channel.prefetch(*number);
            }
        }

        let model = &self.index.model;
        let mut features = Vec::with_capacity(numbers.len());
        let mut evidence = Vec::with_capacity(numbers.len());
        for &number in numbers {
            let scores = self.channel_scores(number);
            let input = FeatureInput { query: self.query, item: self.items.entry(number), scores };
            features.push(model.features.compute(&input, &model.statistics.windows));
            evidence.push(model.item_evidence(self.query, input.item, &input.scores));
        }
        DescribedCandidates { features, evidence }
    }

    fn channel_scores(&self, number: u32) -> ChannelScores {
        let mut scores = ChannelScores::default();
        for channel in &self.channels {
            channel.score(number, &mut scores);
        }
        if self.query.is_public {
            self.hide_single_users(number, &mut scores);
        }
        scores
    }

    /// Returns the fingerprint of the item with this number.
    pub(super) fn fingerprint(&self, number: u32) -> u64 {
        self.items.entry(number).fingerprint
    }
}

/// Adds the candidates of `lists` to `numbers`, which stays sorted and free of duplicates.
pub(super) fn add_candidates(numbers: &mut Vec<u32>, lists: &[CandidateList]) {
    numbers.reserve(lists.iter().map(|list| list.numbers().count()).sum());
    numbers.extend(lists.iter().flat_map(CandidateList::numbers));
    numbers.sort_unstable();
    numbers.dedup();
}

impl Retriever for CompositeIndex {
    fn search(&self, searches: &[RetrievalRequest<'_>], limit: usize) -> Vec<Result<Vec<ScoredItem>>> {
        self.search_batch(searches, limit)
    }

    /// Returns the candidates of all channels, because they have been scored anyway.
    fn candidate_log_odds(
        &self,
        request: &RetrievalRequest<'_>,
        limit: usize,
        proposed: &[&str],
    ) -> Result<Vec<ScoredItem>> {
        let requests = [*request];
        let excluded_ids = excluded_item_ids(&requests);
        let query = decode_shared_query(request.query)?;
        let locked = self.lock();
        let search = locked.search(&query);
        let mut numbers = search.candidates(to_index_exclusions(&requests, &excluded_ids)[0], limit, None, None)?;
        let proposed = proposed.iter().filter_map(|id| search.items.number_by_fingerprint(fingerprint(id)));
        numbers.extend(proposed.filter(|number| search.items.entry(*number).is_visible));
        numbers.sort_unstable();
        numbers.dedup();

        for number in &numbers {
            prefetch::<str>(&search.items.entry(*number).id);
        }
        let scale = self.scorer(&query).score_scale();
        let scores = search.scores(&numbers);
        let ids = numbers.iter().map(|number| search.items.entry(*number).id.clone());
        Ok(ids.zip(scores).map(|(id, score)| ScoredItem { id, score: scale.log_odds(score) }).collect())
    }

    fn score_scale(&self, encoded: &EncodedQuery) -> Result<ScoreScale> {
        Ok(self.scorer(&*decode_shared_query(encoded)?).score_scale())
    }

    fn query_time(&self, encoded: &EncodedQuery) -> Option<QueryTime> {
        find_query_time(encoded)
    }

    fn public_query(&self, encoded: &EncodedQuery) -> Option<EncodedQuery> {
        public_lists::public_query(encoded)
    }

    fn similar_items_query(&self, id: &str, evidence: SimilarityEvidence) -> Option<EncodedQuery> {
        let locked = self.lock();
        let (number, payload) = locked.look_up(&[id]).pop()??;
        let viewed = locked.items().entry(number);
        let query = CompositeQuery::for_similar_items(&self.model, id, payload, viewed.positives, evidence).ok()?;
        CompositeQuery { viewed_available_from_ms: viewed.available_from_ms(), ..query }.encode()
    }

    fn text_query(&self, text: &str, embedding: Option<&TextEmbedding>) -> Option<EncodedQuery> {
        CompositeQuery::for_text(&self.model, text, embedding)?.encode()
    }

    fn item_payloads(&self, ids: &[&str], kind: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>> {
        Ok(match kind {
            ItemPayloadKind::Row => ids.iter().map(|id| self.vectors.row(id)).collect(),
            ItemPayloadKind::Content => self.lock().look_up(ids).into_iter().map(|found| Some(found?.1)).collect(),
            ItemPayloadKind::Weights(sources) => ids.iter().map(|id| self.edge_weights(id, sources)).collect(),
            ItemPayloadKind::Score(encoded) => self.score_payloads(ids, &*decode_shared_query(encoded)?),
            ItemPayloadKind::OrderStrengths(sources) => self.order_strengths(ids, sources),
        })
    }

    fn feature_contributions(&self, encoded: &EncodedQuery, id: &str) -> Result<Vec<FeatureContribution>> {
        let query = decode_shared_query(encoded)?;
        let Some((number, _)) = self.lock().look_up(&[id]).pop().flatten() else { return Ok(Vec::new()) };
        let locked = self.lock();
        let search = locked.search(&query);
        if let Some(scores) = search.similarity_scores(&[number]) {
            return Ok(scores[0].contributions());
        }
        let candidate = search.describe(&[number]);
        Ok(self.scorer(&query).contributions(&self.model.features, &candidate.features[0], &candidate.evidence[0]))
    }

    fn len(&self) -> usize {
        self.vectors.len()
    }

    fn unfiltered_work(&self) -> Option<usize> {
        let sequence_row_len = self.model.sequence.as_ref().map_or(0, SequenceModel::row_len);
        // A scan reads one byte for each component. The rest of the search is counted as two more.
        let mut work = 3 * self.vectors.scanned_count() * (self.model.vectors.encoder.dim() + sequence_row_len);
        if let (Some(retriever), Some(imported)) = (&self.imported, &self.model.imported) {
            work += retriever.unfiltered_work().unwrap_or_else(|| retriever.len() * imported.dim());
        }
        Some(work)
    }

    fn ranking_work(&self) -> usize {
        /// One step down a tree takes about a nanosecond, which is this much work.
        const WORK_PER_SPLIT: usize = 64;
        let ModelRanker::Imported(_, imported) = &self.model.ranker else { return 0 };
        let candidate_count = self.preset.channels.len() * self.depth(0);
        WORK_PER_SPLIT * imported.trees.total_depth() * candidate_count
    }

    fn needs_rebuild(&self) -> bool {
        let state = self.state.read();
        self.vectors.needs_rebuild()
            || self.imported.as_ref().is_some_and(|imported| imported.needs_rebuild())
            || state.deleted_count > MIN_DELETIONS_FOR_REBUILD + state.items.len() / 10
    }

    fn probe_query(&self) -> EncodedQuery {
        let vector = self.model.vectors.means.all.clone();
        encode_query(&CompositeQuery { history_len: 1, has_trained_item: true, vector, ..CompositeQuery::default() })
    }

    fn item_ids(&self) -> Vec<String> {
        let state = self.state.read();
        let entries = state.items.iter().filter(|(_, entry)| !entry.has_deleted_labels());
        entries.map(|(_, entry)| entry.id.to_string()).collect()
    }

    fn upsert_item(&self, item: &Item) -> bool {
        let Some(update) = self.update_content(item) else { return false };
        let has_changed_vector = self.vectors.upsert(item);
        update.has_changed_content || has_changed_vector
    }

    fn uses_live_counts(&self) -> bool {
        self.preset.ranker == RankerKind::Learned
    }

    fn update_live_counts(&self, items: &[(&str, Vec<LikeBucket>)], catalog: &[LikeBucket]) {
        // The write lock stops all searches, so the counts are prepared without it.
        let numbers: Vec<Option<u32>> = {
            let state = self.state.read();
            items.iter().map(|(id, _)| state.items.number(id)).collect()
        };
        let known = numbers.into_iter().zip(items).filter_map(|(number, (_, buckets))| Some((number?, buckets)));
        let likes: Vec<(u32, DecayedLikes)> = known.map(|(number, buckets)| (number, decay_buckets(buckets))).collect();
        let catalog = decay_buckets(catalog);
        if let LikeCounts::Live(live) = &mut self.state.write().items.like_counts {
            live.update(likes, catalog);
        }
    }

    fn unhide_item(&self, id: &str) {
        // Staging unhides every item while the log is paused, and nearly all are visible already.
        if self.state.read().items.get(id).is_some_and(|entry| entry.is_visible) {
            return;
        }
        self.vectors.set_visible(id, true);
        self.set_entry_visible(id, true);
    }

    fn hide_item(&self, id: &str) {
        self.vectors.set_visible(id, false);
        self.set_entry_visible(id, false);
    }

    fn set_deleted_labels(&self, labels: &Item, is_recent: bool) {
        let id = labels.item_id.as_str();
        let lacks_content = |entry: &ItemEntry| entry.digest == 0 && !entry.has_deleted_labels();
        let is_needed = self.state.read().items.get(id).map_or(is_recent, lacks_content);
        // A model without term priors has no content.
        if !is_needed || self.model.term_priors.is_none() {
            return;
        }
        let content = self.model.statistics.extract_content(labels);
        let terms = self.model.statistics.tf_idf_vector(&content);
        let mut state = self.state.write();
        let number = state.items.number(id).unwrap_or_else(|| state.items.push(id.into(), 0, ItemActivity::new()));
        let entry = state.items.entry_mut(number);
        entry.terms = terms;
        entry.location = content.location;
        entry.groups = content.groups.into();
    }

    fn delete_item(&self, id: &str) {
        self.set_entry_visible(id, false);
        self.vectors.delete(id);
        let mut state = self.state.write();
        if let Some(number) = state.items.number(id) {
            state.deleted_count += usize::from(!state.items.entry(number).is_trained());
            state.set_content(&self.model, number, ItemContent::default(), None, 0);
            state.items.entry_mut(number).field_terms = Box::default();
        }
    }
}
