//! The rows of one shard's items under a model version with vectors: those that were trained, and first vectors of items that came later.
//!
//! A first vector is a function of the version and of the item as it is now. It follows every change of the item, so replicas that applied the same
//! log have the same rows, whenever they staged the version.

use super::VectorParameters;
use crate::part;
use docent_index::{Exclusions, ItemIndex, ScoredItem};
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    ItemPayloadKind, RetrievalRequest, Retriever, ShardItems, excluded_item_ids, index_build_error,
    to_index_exclusions, unsupported_payload_error,
};
use docent_types::item::Item;
use docent_types::{Error, ErrorKind, Result, SlotRange};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Changed items that an index always carries along.
const MIN_CHANGES_FOR_REBUILD: usize = 4_096;

/// Gives rows to items that were not trained.
pub(crate) trait ColdStartVectors: std::fmt::Debug + Send + Sync {
    /// `None` if the version can tell nothing from the item's metadata.
    fn cold_start_vector(&self, item: &Item) -> Option<Vec<f32>>;
}

impl ColdStartVectors for VectorParameters {
    fn cold_start_vector(&self, item: &Item) -> Option<Vec<f32>> {
        self.means.cold_start_vector(item)
    }
}

/// A version's rows in a shard.
#[derive(Debug)]
pub(crate) struct VectorRetriever {
    vectors: Arc<VectorParameters>,
    cold_start: Arc<dyn ColdStartVectors>,
    index: ItemIndex,
    /// Items that the index was built with and that were not trained.
    untrained_items: BTreeSet<String>,
}

impl VectorRetriever {
    /// Rows of the parts' items within the shard's slots, and of the other items that there are. No search reads those of items that are taken down or
    /// deleted, but histories do.
    pub(crate) fn build(
        vectors: &Arc<VectorParameters>,
        parts: &[part::VectorPart],
        items: &ShardItems<'_>,
    ) -> Result<VectorRetriever> {
        VectorRetriever::with_cold_start(vectors, vectors.clone(), parts, items)
    }

    /// The same with other first vectors than the means of categories.
    pub(crate) fn with_cold_start(
        vectors: &Arc<VectorParameters>,
        first: Arc<dyn ColdStartVectors>,
        parts: &[part::VectorPart],
        items: &ShardItems<'_>,
    ) -> Result<VectorRetriever> {
        let mut trained = trained_rows(parts, items.slots)?;
        let (mut shown, mut hidden, mut later) = (Vec::new(), Vec::new(), BTreeSet::new());
        (items.for_each_item)(&mut |state| {
            let id = state.item.item_id.as_str();
            let row = trained.remove(id).or_else(|| {
                let first = first.cold_start_vector(&state.item)?;
                later.insert(id.to_owned());
                Some(first)
            });
            let side = if state.is_taken_down { &mut hidden } else { &mut shown };
            side.extend(row.map(|row| (id.to_owned(), row)));
        })?;
        hidden.extend(trained);
        let index = ItemIndex::build(items.engine, items.settings, vectors.means.all.len(), shown)
            .map_err(index_build_error)?;
        if let Some(refused) = index.fallback_reason() {
            tracing::warn!(%refused, "faiss was not taken; the exact engine answers");
        }
        let index = index.with_fingerprints(fingerprint).with_hidden(hidden).map_err(index_build_error)?;
        Ok(VectorRetriever { vectors: vectors.clone(), cold_start: first, index, untrained_items: later })
    }

    /// The `k` items whose rows are nearest to each of some vectors; none for an empty one.
    pub(crate) fn nearest(
        &self,
        vectors: &[&[f32]],
        excluded: &[Exclusions<'_>],
        k: usize,
    ) -> Vec<Result<Vec<ScoredItem>>> {
        let asked = vectors.iter().zip(excluded).filter(|(vector, _)| !vector.is_empty());
        let asked = asked.map(|(&vector, &exclude)| docent_index::VectorQuery { vector, exclusions: exclude });
        let asked: Vec<docent_index::VectorQuery<'_>> = asked.collect();
        // A vector that is refused is its own asker's fault.
        let alone = |query: &docent_index::VectorQuery<'_>| {
            let found = self.index.search(query.vector, k, query.exclusions);
            found.map_err(|error| Error::invalid("vector", error.to_string()))
        };
        let found: Vec<Result<Vec<ScoredItem>>> = match self.index.search_batch(&asked, k) {
            Ok(found) => found.into_iter().map(Ok).collect(),
            Err(_) => asked.iter().map(alone).collect(),
        };
        let mut found = found.into_iter();
        let of =
            |vector: &&[f32]| if vector.is_empty() { None } else { found.next() }.unwrap_or_else(|| Ok(Vec::new()));
        vectors.iter().map(of).collect()
    }

    /// A row as a query; `bias` is how much the others' biases count, where the version has any.
    pub(crate) fn alike(&self, id: &str, bias: f32) -> Option<Vec<f32>> {
        let mut row = self.index.row(id)?;
        if let Some(last) = row.last_mut().filter(|_| self.vectors.encoder.has_bias()) {
            *last = bias;
        }
        Some(row)
    }

    /// The row of an item, taken down or not.
    pub(crate) fn row(&self, id: &str) -> Option<Vec<f32>> {
        self.index.row(id)
    }

    fn is_trained(&self, id: &str) -> bool {
        self.index.was_built_with(id) && !self.untrained_items.contains(id)
    }
}

impl Retriever for VectorRetriever {
    fn search(&self, searches: &[RetrievalRequest<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let ids = excluded_item_ids(searches);
        let vectors: Vec<Result<Vec<f32>>> = searches.iter().map(|search| search.query.decode()).collect();
        let readable: Vec<&[f32]> =
            vectors.iter().map(|vector| vector.as_ref().map_or(&[][..], |vector| &vector[..])).collect();
        let near = self.nearest(&readable, &to_index_exclusions(searches, &ids), n);
        vectors.into_iter().zip(near).map(|(vector, near)| vector.and(near)).collect()
    }

    /// Uses only the item's direction, so that popularity does not count as similarity.
    fn similar_items_query(&self, id: &str) -> Option<EncodedQuery> {
        self.alike(id, 0.0).map(|row| EncodedQuery::new(&row))
    }

    fn item_payloads(&self, ids: &[&str], kept: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>> {
        match kept {
            ItemPayloadKind::Row => Ok(ids.iter().map(|id| self.index.row(id)).collect()),
            ItemPayloadKind::Weights(_) | ItemPayloadKind::Content => Err(unsupported_payload_error()),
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
        self.index.overlay_len() > MIN_CHANGES_FOR_REBUILD + segment / 20
            || self.index.masked_row_count() > MIN_CHANGES_FOR_REBUILD + segment / 10
    }

    fn probe_query(&self) -> EncodedQuery {
        EncodedQuery::new(&self.vectors.means.all)
    }

    fn item_ids(&self) -> Vec<String> {
        self.index.iter().map(|(id, _)| id.to_string()).collect()
    }

    /// Brings the row of an item that was not trained in line with what the item is now.
    fn upsert_item(&self, item: &Item) {
        let id = item.item_id.as_str();
        if self.is_trained(id) {
            return;
        }
        let (row, first) = (self.index.row(id), self.cold_start.cold_start_vector(item));
        match first {
            Some(first) if row.as_ref() != Some(&first) => {
                if let Err(error) = self.index.upsert(id, &first) {
                    // The item is still found by popularity; the next version has a row for it.
                    tracing::warn!(%error, "a new item has no place in the index");
                }
            }
            None if row.is_some() => self.index.delete(id),
            _ => {}
        }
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

/// The rows of the parts' items within `slots`.
fn trained_rows(parts: &[part::VectorPart], slots: SlotRange) -> Result<BTreeMap<String, Vec<f32>>> {
    let mut rows: BTreeMap<String, Vec<f32>> = BTreeMap::new();
    for part in parts {
        for (at, row) in part.items.iter().enumerate() {
            let vector = part
                .vector(at)
                .ok_or_else(|| Error::new(ErrorKind::Corrupt, "a model part has a row without values"))?;
            if (slots.first..slots.end).contains(&row.slot) {
                rows.insert(row.id.to_string(), vector.to_vec());
            }
        }
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::part::PartItem;
    use crate::vectors::{
        fold_in::UserEncoder,
        means::{CategoryMean, MeanVectors},
    };
    use docent_index::{IndexSettings, SearchEngineKind};
    use docent_serving::algorithm::{PartBytes, ServingModel};
    use docent_serving::index::ModelIndex;
    use docent_types::item::ItemState;
    use docent_types::{ItemId, SLOTS};

    const ALL: SlotRange = SlotRange { first: 0, end: SLOTS };

    /// A version that knows the categories `film` and `song`.
    fn version() -> Box<dyn ServingModel> {
        let category = |name: &str, mean| CategoryMean { name: name.into(), items: 3, mean };
        let categories = vec![category("film", vec![1.0, 0.0]), category("song", vec![0.0, 1.0])];
        VectorParameters {
            means: MeanVectors { all: vec![0.5, 0.5], categories },
            encoder: UserEncoder::sum(None, 2, 2),
        }
        .into_model()
    }

    fn parts(trained: u32) -> Vec<PartBytes> {
        let row = |at| PartItem { slot: 5, id: format!("i{at:05}").into(), positives: 1 };
        let items = (0..trained).map(row).collect();
        let part = part::VectorPart { dim: 2, slots: (0, 64), items, vectors: vec![0.25; trained as usize * 2] };
        vec![PartBytes { name: "one".to_owned(), bytes: part.encode().unwrap() }]
    }

    fn state(id: &str, categories: &[&str], is_taken_down: bool) -> ItemState {
        let mut item = Item::stub(ItemId::new(id).unwrap());
        item.categories = categories.iter().map(|name| (*name).to_owned()).collect();
        ItemState { item, is_taken_down, events: 0 }
    }

    fn index(version: &dyn ServingModel, trained: u32, states: &[ItemState]) -> ModelIndex {
        let items = |visit: &mut dyn FnMut(&ItemState)| {
            states.iter().for_each(visit);
            Ok(())
        };
        let settings = IndexSettings::default();
        let items =
            ShardItems { slots: ALL, engine: SearchEngineKind::Exact, settings: &settings, for_each_item: &items };
        ModelIndex::build(version, parts(trained), &items).unwrap()
    }

    fn found(index: &ModelIndex) -> Vec<String> {
        let search = RetrievalRequest {
            query: &EncodedQuery::new(&vec![1.0f32, 0.1]),
            exclude: &[],
            seen_fingerprints: &[],
            allowed_items: None,
        };
        let hits = index.search(&[search], 50).remove(0).unwrap();
        hits.iter().map(|hit| format!("{} {}", hit.id, hit.score)).collect()
    }

    fn row(index: &ModelIndex, id: &str) -> Option<Vec<f32>> {
        index.item_payloads(&[ItemId::new(id).unwrap()], &ItemPayloadKind::Row).unwrap().remove(0)
    }

    /// F3: a replica that staged the version before an item's categories changed ranked it 50th, one that was restarted later 7th.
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
            assert_eq!(found(&replica), found(&restarted), "{categories:?}");
            let rows = [&replica, &restarted].map(|index| row(index, "new"));
            assert_eq!(rows[0], rows[1], "in histories, {categories:?}");
        }
        replica.upsert_item(&state("new", &["film"], false));
        let deleted =
            docent_shard::ApplyEffects { items_deleted: vec![ItemId::new("new").unwrap()], ..Default::default() };
        replica.apply_effects(&deleted);
        assert_eq!(row(&replica, "new"), None, "a replica that starts now never heard of it");
        assert_eq!(found(&replica), found(&index(&*version, 2, &trained())));
    }

    /// D4: the index was built again every two seconds for ever.
    #[test]
    fn an_index_is_rebuilt_once_after_most_of_its_items_were_taken_down_or_deleted() {
        const ITEMS: u32 = 12_000;
        let version = version();
        let id = |at: u32| format!("i{at:05}");
        let mut states: Vec<_> = (0..ITEMS).map(|at| state(&id(at), &[], false)).collect();
        let old = index(&*version, ITEMS, &states);
        assert!(!old.retriever().needs_rebuild() && old.retriever().len() == 12_000);
        for state in &mut states[..6_000] {
            state.is_taken_down = true;
            old.upsert_item(state);
        }
        assert!(old.retriever().needs_rebuild());
        // The last 3,000 are deleted.
        let rebuilt = index(&*version, ITEMS, &states[..9_000]);
        states.iter().take(9_000).for_each(|state| rebuilt.upsert_item(state));
        assert_eq!((rebuilt.retriever().needs_rebuild(), rebuilt.retriever().len()), (false, 3_000));
        assert!(row(&rebuilt, &id(1)).is_some(), "those who liked it are still described by it");
        rebuilt.upsert_item(&state(&id(1), &[], false));
        assert_eq!(rebuilt.retriever().len(), 3_001, "it is shown again");
    }

    #[test]
    fn searches_find_together_what_each_finds_alone_and_one_that_is_refused_refuses_no_other() {
        let states: Vec<ItemState> =
            (0..40).map(|at| state(&format!("n{at}"), &[["film", "song"][at % 2]], false)).collect();
        let index = index(&*version(), 20, &states);
        let exclude = [ItemId::new("n39").unwrap(), ItemId::new("n6").unwrap()];
        let vectors = [vec![1.0f32, 0.0], vec![-1.0, 2.0], vec![0.5, f32::NAN], vec![0.0, 1.0]]
            .map(|vector| EncodedQuery::new(&vector));
        let another = EncodedQuery::new(&"of another family");
        let searches: Vec<RetrievalRequest<'_>> = vectors
            .iter()
            .chain([&another])
            .map(|query| RetrievalRequest { query, exclude: &exclude, seen_fingerprints: &[], allowed_items: None })
            .collect();
        let alone: Vec<_> = searches.iter().flat_map(|search| index.search(&[*search], 5)).collect();
        assert_eq!(alone.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, true, false, true, false]);
        assert_eq!(*alone[0].as_ref().unwrap()[0].id, *"n0");
        assert_eq!(index.search(&searches, 5), alone);
        assert_eq!(index.search(&searches[..2], 5), alone[..2]);
    }
}
