//! Vector retrieval on one item shard, over trained vectors and the cold-start vectors of newer items.
//!
//! A cold-start vector depends only on the model version and the item's current metadata, and is recomputed whenever
//! the item changes. Replicas that applied the same log therefore hold the same vectors, no matter when they loaded the
//! version.

use super::{VectorParameters, VectorSearch};
use crate::part;
use docent_index::items::SegmentEngine;
use docent_index::ivf::IvfCalibration;
use docent_index::{Exclusions, ItemIndex, ScoredItem, SearchEngineKind, VectorQuery};
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    ItemPayloadKind, RetrievalRequest, Retriever, ScoreScale, ShardItems, excluded_item_ids, index_build_error,
    to_index_exclusions, unsupported_payload_error,
};
use docent_serving::slot_set::SlotSet;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::item::Item;
use docent_types::{Error, ErrorKind, Result, Slot};
use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The number of changed items below which an index is never rebuilt.
const MIN_CHANGES_FOR_REBUILD: usize = 4_096;

/// Derives vectors for items that the model was not trained on.
pub(crate) trait ColdStartVectors: std::fmt::Debug + Send + Sync {
    /// Returns `None` if the item's metadata is not enough to derive a vector.
    fn cold_start_vector(&self, item: &Item) -> Option<Vec<f32>>;
}

impl ColdStartVectors for VectorParameters {
    fn cold_start_vector(&self, item: &Item) -> Option<Vec<f32>> {
        self.means.cold_start_vector(item)
    }
}

/// The vector index of one model version on one shard.
#[derive(Debug)]
pub(crate) struct VectorRetriever {
    vectors: Arc<VectorParameters>,
    cold_start: Arc<dyn ColdStartVectors>,
    index: ItemIndex,
    /// The items that had a cold-start vector when the index was built.
    untrained_items: BTreeSet<String>,
    /// The setting `index.overlay_items_max`.
    overlay_capacity: usize,
}

impl VectorRetriever {
    /// Builds an index of the trained items in the shard's slots, and of newer items with a known category.
    ///
    /// Items that are taken down or deleted keep their rows. Searches skip them, but fold-in still reads them.
    pub(crate) fn build(
        vectors: &Arc<VectorParameters>,
        parts: &[part::VectorPart],
        items: &ShardItems<'_>,
    ) -> Result<VectorRetriever> {
        VectorRetriever::with_cold_start(vectors, vectors.clone(), parts, items)
    }

    /// Builds an index like [`Self::build`], with another source of cold-start vectors than the category means.
    pub(crate) fn with_cold_start(
        vectors: &Arc<VectorParameters>,
        cold_start: Arc<dyn ColdStartVectors>,
        parts: &[part::VectorPart],
        items: &ShardItems<'_>,
    ) -> Result<VectorRetriever> {
        let mut trained = trained_rows(parts, items.slots)?;
        let mut visible = Vec::with_capacity(trained.len());
        let mut hidden = Vec::new();
        let mut untrained_items = BTreeSet::new();
        (items.for_each_item)(&mut |state| {
            let id = state.item.item_id.as_str();
            let row = if let Some(row) = trained.remove(id) {
                Cow::Borrowed(row)
            } else if let Some(row) = cold_start.cold_start_vector(&state.item) {
                untrained_items.insert(id.to_owned());
                Cow::Owned(row)
            } else {
                return;
            };
            if state.is_taken_down {
                hidden.push((id.to_owned(), row.into_owned()));
            } else {
                visible.push((id.to_owned(), row));
            }
        })?;
        // The remaining trained items have been deleted from the shard.
        hidden.extend(trained.into_iter().map(|(id, row)| (id.to_owned(), row.to_vec())));

        let index = build_index(vectors, items, visible)?;
        let index = index.with_fingerprints(fingerprint).with_hidden(hidden).map_err(index_build_error)?;
        Ok(VectorRetriever {
            vectors: vectors.clone(),
            cold_start,
            index,
            untrained_items,
            overlay_capacity: items.settings.overlay_items_max,
        })
    }

    /// Returns the top `k` items by inner product for each of `vectors`. An empty vector gets an empty list.
    pub(crate) fn nearest(
        &self,
        vectors: &[&[f32]],
        excluded: &[Exclusions<'_>],
        k: usize,
    ) -> Vec<Result<Vec<ScoredItem>>> {
        let queries: Vec<VectorQuery<'_>> = vectors
            .iter()
            .zip(excluded)
            .filter(|(vector, _)| !vector.is_empty())
            .map(|(&vector, &exclusions)| VectorQuery { vector, exclusions })
            .collect();
        let results: Vec<Result<Vec<ScoredItem>>> = match self.index.search_batch(&queries, k) {
            Ok(lists) => lists.into_iter().map(Ok).collect(),
            // Retry one by one, so that an invalid vector fails only its own query.
            Err(_) => queries.iter().map(|query| self.search_one(query, k)).collect(),
        };

        let mut results = results.into_iter();
        vectors
            .iter()
            .map(|vector| {
                let result = if vector.is_empty() { None } else { results.next() };
                result.unwrap_or_else(|| Ok(Vec::new()))
            })
            .collect()
    }

    fn search_one(&self, query: &VectorQuery<'_>, k: usize) -> Result<Vec<ScoredItem>> {
        self.index
            .search(query.vector, k, query.exclusions)
            .map_err(|error| Error::invalid("vector", error.to_string()))
    }

    /// Returns an item's row for use as a query. If rows end in a popularity bias, the query weights the other
    /// items' biases by `bias_weight`.
    pub(crate) fn row_as_query(&self, id: &str, bias_weight: f32) -> Option<Vec<f32>> {
        let mut row = self.index.row(id)?;
        if self.vectors.encoder.has_bias()
            && let Some(last) = row.last_mut()
        {
            *last = bias_weight;
        }
        Some(row)
    }

    /// Returns an item's row, even if the item is hidden.
    pub(crate) fn row(&self, id: &str) -> Option<Vec<f32>> {
        self.index.row(id)
    }

    /// Returns the index itself, to read the rows of trained items by their position.
    pub(crate) fn index(&self) -> &ItemIndex {
        &self.index
    }

    /// Returns true if searches can return the item.
    pub(crate) fn is_visible(&self, id: &str) -> bool {
        self.index.vector(id).is_some()
    }

    fn is_trained(&self, id: &str) -> bool {
        self.index.was_built_with(id) && !self.untrained_items.contains(id)
    }
}

impl Retriever for VectorRetriever {
    fn search(&self, searches: &[RetrievalRequest<'_>], limit: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let ids = excluded_item_ids(searches);
        let vectors: Vec<Result<Vec<f32>>> = searches.iter().map(|search| search.query.decode()).collect();
        let query_vectors: Vec<&[f32]> =
            vectors.iter().map(|vector| vector.as_ref().map_or(&[][..], |vector| &vector[..])).collect();
        let results = self.nearest(&query_vectors, &to_index_exclusions(searches, &ids), limit);
        vectors.into_iter().zip(results).map(|(decoded, result)| decoded.and(result)).collect()
    }

    fn score_scale(&self, query: &EncodedQuery) -> Result<ScoreScale> {
        Ok(self.vectors.encoder.score_scale(query)?.unwrap_or(self.vectors.score_scale))
    }

    /// Uses only the item's direction, so that popularity does not count as similarity.
    fn similar_items_query(&self, id: &str, evidence: SimilarityEvidence) -> Option<EncodedQuery> {
        if evidence != SimilarityEvidence::All {
            return None;
        }
        self.row_as_query(id, 0.0).map(|row| EncodedQuery::new(&row))
    }

    fn item_payloads(&self, ids: &[&str], kind: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>> {
        match kind {
            ItemPayloadKind::Row => Ok(ids.iter().map(|id| self.index.row(id)).collect()),
            _ => Err(unsupported_payload_error()),
        }
    }

    fn item_vectors(&self) -> Result<docent_index::items::ItemIndexIter> {
        Ok(self.index.iter())
    }

    fn len(&self) -> usize {
        self.index.len()
    }

    fn needs_rebuild(&self) -> bool {
        let segment = self.index.segment_len();
        // A full overlay refuses new items, so half of it is left for those that arrive during the build.
        let max_overlay_len = (MIN_CHANGES_FOR_REBUILD + segment / 20).min(self.overlay_capacity / 2);
        self.index.overlay_len() > max_overlay_len
            || self.index.masked_row_count() > MIN_CHANGES_FOR_REBUILD + segment / 10
    }

    fn probe_query(&self) -> EncodedQuery {
        EncodedQuery::new(&self.vectors.means.all)
    }

    fn item_ids(&self) -> Vec<String> {
        self.index.iter().map(|(id, _)| id.to_string()).collect()
    }

    /// Recomputes the cold-start vector of an untrained item from its current metadata.
    fn upsert_item(&self, item: &Item) -> bool {
        let id = item.item_id.as_str();
        if self.is_trained(id) {
            return false;
        }
        let current = self.index.row(id);
        match self.cold_start.cold_start_vector(item) {
            Some(vector) if current.as_ref() != Some(&vector) => {
                if let Err(error) = self.index.upsert(id, &vector) {
                    // The item can still be retrieved by popularity, and the next version will train a row for it.
                    tracing::warn!(%error, "cannot add a new item to the vector index");
                }
            }
            None if current.is_some() => self.index.delete(id),
            _ => return false,
        }
        true
    }

    fn unhide_item(&self, id: &str) {
        self.index.unhide(id);
    }

    fn hide_item(&self, id: &str) {
        self.index.hide(id);
    }

    fn delete_item(&self, id: &str) {
        self.index.hide(id);
        if !self.is_trained(id) {
            self.index.delete(id);
        }
    }
}

/// Indexes the visible rows with the engine that the model and the node choose.
fn build_index(
    vectors: &VectorParameters,
    items: &ShardItems<'_>,
    rows: Vec<(String, Cow<'_, [f32]>)>,
) -> Result<ItemIndex> {
    let history_query = |rows: &[&[f32]]| {
        let history: Vec<_> = rows.iter().map(|row| (*row, 1.0)).collect();
        // An empty query fails the build.
        vectors.encoder.solve(&history, &[]).map(|user| user.vector().to_vec()).unwrap_or_default()
    };
    let engine = match (vectors.search, items.engine) {
        (VectorSearch::Exact, _) => SegmentEngine::Configured(SearchEngineKind::Exact),
        (VectorSearch::InvertedLists, SearchEngineKind::Auto) => SegmentEngine::InvertedLists(&history_query),
        (_, engine) => SegmentEngine::Configured(engine),
    };
    let index =
        ItemIndex::build_with(engine, items.settings, vectors.means.all.len(), rows).map_err(index_build_error)?;
    if let Some(error) = index.fallback_reason() {
        tracing::warn!(%error, "cannot use faiss; falling back to the exact search engine");
    } else if let Some(IvfCalibration { scanned_rows, recall }) = index.calibration() {
        tracing::info!(rows = index.len(), scanned_rows, recall, "vector search uses an IVF index");
    } else if matches!(engine, SegmentEngine::InvertedLists(_)) && !index.is_empty() {
        tracing::warn!("the recall of an IVF index is too low; falling back to the exact search engine");
    }
    Ok(index)
}

/// Returns the rows of the parts' items that lie in `slots`.
fn trained_rows(parts: &[part::VectorPart], slots: SlotSet) -> Result<HashMap<&str, &[f32]>> {
    let mut rows = HashMap::with_capacity(parts.iter().map(|part| part.items.len()).sum());
    for part in parts {
        for (index, item) in part.items.iter().enumerate() {
            let vector = part
                .vector(index)
                .ok_or_else(|| Error::new(ErrorKind::Corrupt, "a model part has a row without values"))?;
            if slots.contains(Slot(item.slot)) {
                rows.insert(&*item.id, vector);
            }
        }
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channels::vectors::{
        fold_in::UserEncoder,
        means::{CategoryMean, MeanVectors},
    };
    use crate::part::PartItem;
    use bytes::Bytes;
    use docent_index::{IndexSettings, SearchEngineKind};
    use docent_placement::hash::SlotHasher;
    use docent_serving::algorithm::{PartBytes, ServingModel};
    use docent_serving::index::ModelIndex;
    use docent_serving::item_table::{IndexedShard, ItemShardHandle, ItemTable};
    use docent_serving::models::LoadedModel;
    use docent_shard::lifecycle::split::SplitRecord;
    use docent_shard::{InMemoryView, ItemShard, Transaction};
    use docent_types::SlotRange;
    use docent_types::command::ItemCommand;
    use docent_types::item::ItemState;
    use docent_types::scratch::{ScratchAccess, ScratchFile, ScratchSpace};
    use docent_types::{ItemId, SLOTS};

    const ALL: SlotRange = SlotRange { first: 0, end: SLOTS };

    /// A version that knows the categories `film` and `song`.
    fn version() -> Box<dyn ServingModel> {
        let category = |name: &str, mean| CategoryMean { name: name.into(), items: 3, mean };
        let categories = vec![category("film", vec![1.0, 0.0]), category("song", vec![0.0, 1.0])];
        VectorParameters {
            score_scale: ScoreScale::LOGITS,
            means: MeanVectors { all: vec![0.5, 0.5], categories },
            encoder: UserEncoder::sum(2, 2),
            search: Default::default(),
        }
        .into_model()
    }

    fn parts(trained: u32) -> Vec<PartBytes> {
        let row = |number| PartItem { slot: 5, id: format!("i{number:05}").into(), positives: 1 };
        let items = (0..trained).map(row).collect();
        let part = part::VectorPart { dim: 2, slots: (0, 64), items, vectors: vec![0.25; trained as usize * 2] };
        vec![PartBytes { name: "one".to_owned(), bytes: part.encode().unwrap() }]
    }

    fn state(id: &str, categories: &[&str], is_taken_down: bool) -> ItemState {
        let mut item = Item::stub(ItemId::new(id).unwrap());
        item.categories = categories.iter().map(|name| (*name).to_owned()).collect();
        ItemState::new(item, is_taken_down)
    }

    fn index(version: &dyn ServingModel, trained: u32, states: &[ItemState]) -> ModelIndex {
        let items = |visit: &mut dyn FnMut(&ItemState)| {
            states.iter().for_each(visit);
            Ok(())
        };
        let settings = IndexSettings::default();
        let items = ShardItems {
            slots: ALL.into(),
            engine: SearchEngineKind::Exact,
            settings: &settings,
            scratch: None,
            disabled_scoring: &[],
            for_each_item: &items,
        };
        ModelIndex::build(version, parts(trained), &items).unwrap()
    }

    fn top_items(index: &ModelIndex) -> Vec<String> {
        let search = RetrievalRequest {
            query: &EncodedQuery::new(&vec![1.0f32, 0.1]),
            exclude: &[],
            seen_fingerprints: &[],
            allowed_items: None,
            sufficient_score: None,
        };
        let hits = index.search(&[search], 50).remove(0).unwrap();
        hits.iter().map(|hit| format!("{} {}", hit.id, hit.score)).collect()
    }

    fn row(index: &ModelIndex, id: &str) -> Option<Vec<f32>> {
        index.item_payloads(&[ItemId::new(id).unwrap()], &ItemPayloadKind::Row).unwrap().remove(0)
    }

    /// Regression test: a replica that loaded the version before an item's categories changed once ranked the item
    /// differently from a replica that restarted later.
    #[test]
    fn replicas_rank_a_new_item_alike_whenever_they_were_started() {
        let version = version();
        let trained = || vec![state("i00000", &["film"], false), state("i00001", &[], false)];
        let replica = index(&*version, 2, &trained());
        for (categories, is_taken_down) in
            [(&["song"][..], false), (&["film"], false), (&["film", "song"], true), (&["unknown"], false), (&[], false)]
        {
            let now = state("new", categories, is_taken_down);
            replica.upsert_item(&now);
            let restarted = index(&*version, 2, &[trained(), vec![now]].concat());
            assert_eq!(top_items(&replica), top_items(&restarted), "{categories:?}");
            let rows = [&replica, &restarted].map(|index| row(index, "new"));
            assert_eq!(rows[0], rows[1], "both replicas use the same vector in histories, categories {categories:?}");
        }
        replica.upsert_item(&state("new", &["film"], false));
        let deleted =
            docent_shard::ApplyEffects { items_deleted: vec![ItemId::new("new").unwrap()], ..Default::default() };
        replica.apply_effects(&deleted);
        assert_eq!(row(&replica, "new"), None, "a newly started replica has no vector for the item");
        assert_eq!(top_items(&replica), top_items(&index(&*version, 2, &trained())));
    }

    /// Regression test: such an index was once rebuilt every two seconds, indefinitely.
    #[test]
    fn an_index_is_rebuilt_once_after_most_of_its_items_were_taken_down_or_deleted() {
        const ITEMS: u32 = 12_000;
        let version = version();
        let id = |number: u32| format!("i{number:05}");
        let mut states: Vec<_> = (0..ITEMS).map(|number| state(&id(number), &[], false)).collect();
        let old = index(&*version, ITEMS, &states);
        assert!(!old.retriever().needs_rebuild() && old.retriever().len() == 12_000);
        for state in &mut states[..6_000] {
            state.is_taken_down = true;
            old.upsert_item(state);
        }
        assert!(old.retriever().needs_rebuild());
        // The last 3,000 are deleted.
        let rebuilt = index(&*version, ITEMS, &states[..9_000]);
        for state in states.iter().take(9_000) {
            rebuilt.upsert_item(state);
        }
        assert_eq!((rebuilt.retriever().needs_rebuild(), rebuilt.retriever().len()), (false, 3_000));
        assert!(row(&rebuilt, &id(1)).is_some(), "a hidden item's vector is still used in histories");
        rebuilt.upsert_item(&state(&id(1), &[], false));
        assert_eq!(rebuilt.retriever().len(), 3_001, "the restored item can be retrieved again");
    }

    struct KeepInMemory;

    impl ScratchSpace for KeepInMemory {
        fn store(&self, _: ScratchAccess, _: u64, _: &mut dyn Iterator<Item = Bytes>) -> Option<Box<dyn ScratchFile>> {
            None
        }
    }

    /// An item table with one shard.
    struct TestTable {
        shard: ItemShardHandle,
        view: InMemoryView,
    }

    impl TestTable {
        const NOW_MS: i64 = 1_800_000_000_000;

        fn new(settings: IndexSettings) -> TestTable {
            let hasher = SlotHasher::new(&[7; 16]);
            let table = ItemTable::new(hasher, SearchEngineKind::Exact, settings, Vec::new(), Self::NOW_MS);
            let view = InMemoryView::default();
            let shard = ItemShardHandle::open(Arc::new(table), ALL, &view, SplitRecord::default()).unwrap();
            TestTable { shard, view }
        }

        fn put_films(&mut self, count: usize, expires_ms: Option<i64>) {
            let films = (0..count).map(|number| state(&format!("n{number}"), &["film"], false).item);
            let command = ItemCommand::Put { items: films.map(|film| Item { expires_ms, ..film }).collect() };
            let mut tx = Transaction::new(&self.view);
            let (_, effects) = ItemShard::new(SlotHasher::new(&[7; 16])).apply(&mut tx, 1, command).unwrap();
            let batch = tx.into_batch();
            self.view.commit(batch);
            self.shard.apply_effects(&[effects]);
        }

        fn stage(&self) -> Arc<ModelIndex> {
            let loaded = LoadedModel {
                version: 1,
                model: version(),
                product_attribute: None,
                variant_associations: Arc::default(),
            };
            let indexed = IndexedShard::new(&self.shard, || Ok(Arc::new(self.view.clone()))).unwrap();
            self.shard.table().stage_version(&loaded, parts(1), &KeepInMemory, &[indexed]).unwrap();
            self.shard.index(1).unwrap()
        }

        fn needs_index_build(&self) -> bool {
            self.shard.table().needs_index_build(1, SlotSet::ALL)
        }
    }

    #[test]
    fn an_index_that_is_staged_with_many_expired_items_needs_no_rebuild() {
        let mut table = TestTable::new(IndexSettings::default());
        table.put_films(MIN_CHANGES_FOR_REBUILD * 5 / 4, Some(TestTable::NOW_MS - 1));
        let index = table.stage();
        assert!(row(&index, "n0").is_some());
        assert_eq!(index.retriever().len(), 0);
        assert!(!table.needs_index_build());
    }

    #[test]
    fn a_full_overlay_starts_a_rebuild_that_adds_the_refused_items() {
        let mut table = TestTable::new(IndexSettings { overlay_items_max: 4, ..IndexSettings::default() });
        let index = table.stage();
        table.put_films(6, None);
        assert_eq!(index.retriever().len(), 4);
        assert!(table.needs_index_build());
        assert_eq!(table.stage().retriever().len(), 6);
        assert!(!table.needs_index_build());
    }

    #[test]
    fn batched_searches_match_single_searches_and_an_invalid_query_fails_alone() {
        let states: Vec<ItemState> =
            (0..40).map(|number| state(&format!("n{number}"), &[["film", "song"][number % 2]], false)).collect();
        let index = index(&*version(), 20, &states);
        let exclude = [ItemId::new("n39").unwrap(), ItemId::new("n6").unwrap()];
        let vectors = [vec![1.0f32, 0.0], vec![-1.0, 2.0], vec![0.5, f32::NAN], vec![0.0, 1.0]]
            .map(|vector| EncodedQuery::new(&vector));
        let another = EncodedQuery::new(&"of another family");
        let searches: Vec<RetrievalRequest<'_>> = vectors
            .iter()
            .chain([&another])
            .map(|query| RetrievalRequest {
                query,
                exclude: &exclude,
                seen_fingerprints: &[],
                allowed_items: None,
                sufficient_score: None,
            })
            .collect();
        let alone: Vec<_> = searches.iter().flat_map(|search| index.search(&[*search], 5)).collect();
        assert_eq!(alone.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, true, false, true, false]);
        assert_eq!(*alone[0].as_ref().unwrap()[0].id, *"n0");
        assert_eq!(index.search(&searches, 5), alone);
        assert_eq!(index.search(&searches[..2], 5), alone[..2]);
    }
}
