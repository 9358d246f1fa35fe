//! A candidate's model in the driver's memory. It makes lists with the code that serves a version, but no client can
//! reach it, and its live counts are those of the cut.

use super::snapshot_reads::{LikesInPeriod, RequestHistory};
use crate::training::products::TrainingProducts;
use docent_feedback::Interaction;
use docent_feedback::test_requests::{RequestSubject, TestRequest};
use docent_index::{Bitmap, ItemNumbering, ItemSubset};
use docent_model::metrics::RankingMetrics;
use docent_placement::SlotHasher;
use docent_placement::hash::fingerprint;
use docent_proto::internal::products::TrainingVariants;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    LikeBucket, PartBytes, RetrievalRequest, RowsByItem, ServingModel, ShardItems, UserFeedback,
};
use docent_serving::index::ModelIndex;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::comparison::{COMPARED_LIST_LENGTH, CandidateList, ComparedList, FigureKey, LikeKind};
use docent_types::context::RequestContext;
use docent_types::item::ItemState;
use docent_types::product::product_id;
use docent_types::{DAY_MS, ErrorKind, ItemId, Result, SLOTS, SlotRange};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

/// The lengths that are searched for, until enough of the results were available at the time of the request.
const SEARCH_LENGTHS: [usize; 3] = [COMPARED_LIST_LENGTH, 100, 1_000];

/// Popular items are ordered by their likes in this period before the cut, and then by all their likes.
const POPULAR_PERIOD_MS: i64 = 7 * DAY_MS;

/// Replaces the variants among `items` by their products, as training does.
pub(super) fn group_into_products(items: Vec<ItemState>, attribute: &str, hasher: SlotHasher) -> Vec<ItemState> {
    let mut grouped = Vec::new();
    let mut variants = TrainingVariants::default();
    for state in items {
        match product_id(&state.item, attribute) {
            Some(product) => variants.owned.push((hasher.slot(product.as_str()), state)),
            None => grouped.push(state),
        }
    }
    let mut products = TrainingProducts::default();
    products.add(variants, attribute);
    for (_, record) in products.records(SlotRange { first: 0, end: SLOTS }) {
        grouped.push(ItemState::new(record.item, record.is_taken_down));
    }
    grouped
}

/// The ids of the snapshot's items, and when each was on offer.
#[derive(Debug, Default)]
struct CatalogIndex {
    ids: Vec<ItemId>,
    /// In Unix milliseconds. It is empty for an item that is taken down.
    availability: Vec<Range<i64>>,
    numbers_by_fingerprint: HashMap<u64, u32>,
}

impl ItemNumbering for CatalogIndex {
    fn number(&self, id: &str) -> Option<u32> {
        self.numbers_by_fingerprint.get(&fingerprint(id)).copied()
    }
}

/// A model with its index over the whole catalog.
pub(super) struct LoadedCandidate {
    model: Box<dyn ServingModel>,
    index: ModelIndex,
    catalog: Arc<CatalogIndex>,
    similarity_evidence: SimilarityEvidence,
    /// The items that no list has.
    ignored_items: Vec<ItemId>,
    /// The numbers of the liked items, most popular first.
    popular_items: Vec<u32>,
}

/// The items among which a list is chosen.
#[derive(Default)]
struct ListFilter<'a> {
    excluded_ids: Vec<ItemId>,
    excluded_fingerprints: &'a [u64],
    allowed: Option<ItemSubset>,
}

impl LoadedCandidate {
    pub(super) fn build(
        model: Box<dyn ServingModel>,
        parts: Vec<PartBytes>,
        items: &ShardItems<'_>,
        similarity_evidence: SimilarityEvidence,
        ignored_items: Vec<ItemId>,
    ) -> Result<LoadedCandidate> {
        let index = ModelIndex::build(&*model, parts, items)?;
        let mut catalog = CatalogIndex::default();
        (items.for_each_item)(&mut |state| {
            index.upsert_item(state);
            let item = &state.item;
            let from_ms = item.effective_available_from_ms().unwrap_or(i64::MIN);
            catalog.numbers_by_fingerprint.insert(fingerprint(item.item_id.as_str()), catalog.ids.len() as u32);
            let until_ms = if state.is_taken_down { i64::MIN } else { item.expires_ms.unwrap_or(i64::MAX) };
            catalog.availability.push(from_ms..until_ms);
            catalog.ids.push(item.item_id.clone());
        })?;
        for id in index.retriever().item_ids() {
            if catalog.number(&id).is_none() {
                index.retriever().delete_item(&id);
            }
        }
        Ok(LoadedCandidate {
            model,
            index,
            catalog: Arc::new(catalog),
            similarity_evidence,
            ignored_items,
            popular_items: Vec::new(),
        })
    }

    /// Sums the virtual workers' counts, for the popular items and, if the data has times, for the model.
    pub(super) fn set_live_counts(&mut self, counts: impl Iterator<Item = LikesInPeriod>, cut_ms: Option<i64>) {
        let mut by_item: BTreeMap<u32, BTreeMap<i64, u64>> = BTreeMap::new();
        let mut totals: BTreeMap<i64, u64> = BTreeMap::new();
        for count in counts {
            if let Some(number) = self.catalog.numbers_by_fingerprint.get(&count.item_fingerprint) {
                *by_item.entry(*number).or_default().entry(count.period_start_ms).or_default() += count.likes;
                *totals.entry(count.period_start_ms).or_default() += count.likes;
            }
        }

        let recent_from_ms = cut_ms.map_or(0, |cut_ms| cut_ms.saturating_sub(POPULAR_PERIOD_MS));
        let mut popular = Vec::from_iter(by_item.keys().copied());
        popular.sort_by_cached_key(|item| {
            let recent: u64 = by_item[item].range(recent_from_ms..).map(|(_, likes)| likes).sum();
            let total: u64 = by_item[item].values().sum();
            (Reverse(recent), Reverse(total), &self.catalog.ids[*item as usize])
        });
        self.popular_items = popular;

        if cut_ms.is_some() && self.index.retriever().uses_live_counts() {
            let ids = &self.catalog.ids;
            let items = by_item.into_iter().map(|(item, likes)| (ids[item as usize].as_str(), to_buckets(likes)));
            self.index.retriever().update_live_counts(&Vec::from_iter(items), &to_buckets(totals));
        }
    }

    /// Returns the list for each kind of likes that a request wants, or none if the model cannot make such lists. Only
    /// a request about a user needs a `history`.
    pub(super) fn judge(
        &self,
        request: &TestRequest,
        history: RequestHistory,
    ) -> Result<Vec<(FigureKey, CandidateList)>> {
        let RequestHistory { liked, disliked, attribute_features } = history;
        let feedback = UserFeedback { liked, disliked, attribute_features, user_vector: None };
        let query = match self.build_query(request, &feedback) {
            Err(error) if error.kind == ErrorKind::Unsupported => return Ok(Vec::new()),
            result => result?,
        };
        let mut lists = Vec::new();
        for likes in [LikeKind::Discoveries, LikeKind::Repeats] {
            let wanted = request.wanted(likes);
            if wanted.is_empty() {
                continue;
            }
            let filter = self.filter(request, &feedback, likes);
            let mut item_ids = Vec::new();
            if let Some(query) = &query {
                item_ids = self.search(query, &filter, request.time_ms)?;
            }
            if matches!(request.subject, RequestSubject::User { .. }) && likes == LikeKind::Discoveries {
                self.backfill(&mut item_ids, &filter, request.time_ms);
            }
            let hits = item_ids.iter().map(|id| wanted.binary_search(id).is_ok());
            let ndcg = RankingMetrics::from_hits(hits, wanted.len(), COMPARED_LIST_LENGTH).ndcg;
            lists.push((FigureKey { list: request.list, likes }, CandidateList { item_ids, ndcg }));
        }
        Ok(lists)
    }

    /// Returns `None` if the model can infer nothing from the request.
    fn build_query(&self, request: &TestRequest, feedback: &UserFeedback) -> Result<Option<EncodedQuery>> {
        let mut query = match &request.subject {
            RequestSubject::User { .. } => self.model.build_query(feedback, &self.rows(feedback)?)?,
            RequestSubject::Item(item_id) if request.list == ComparedList::Similar => {
                return Ok(self.index.retriever().similar_items_query(item_id.as_str(), self.similarity_evidence));
            }
            RequestSubject::Item(item_id) => {
                let liked = vec![Interaction::new(item_id.clone(), 1.0, request.time_ms)];
                let cart = UserFeedback { liked, ..UserFeedback::default() };
                let Some(query) = self.model.bought_together_query(&cart, &self.rows(&cart)?)? else { return Ok(None) };
                Some(query)
            }
        };
        self.model.apply_context(&mut query, &RequestContext::new(), request.time_ms)?;
        Ok(query)
    }

    fn rows(&self, feedback: &UserFeedback) -> Result<RowsByItem> {
        let ids = self.model.required_rows(feedback);
        // An algorithm without rows refuses even an empty request for them.
        if ids.is_empty() {
            return Ok(RowsByItem::default());
        }
        let payloads = self.index.item_payloads(&ids, &self.model.row_payload_kind())?;
        Ok(ids.into_iter().zip(payloads).filter_map(|(id, row)| Some((id, row?))).collect())
    }

    /// A personal list has either only new items or only the user's own. An item's list is the same for every user.
    fn filter<'a>(&self, request: &'a TestRequest, feedback: &UserFeedback, likes: LikeKind) -> ListFilter<'a> {
        let mut filter = ListFilter { excluded_ids: self.ignored_items.clone(), ..ListFilter::default() };
        filter.excluded_ids.extend(feedback.disliked.iter().map(|dislike| dislike.item_id.clone()));
        match (&request.subject, likes) {
            (RequestSubject::Item(item_id), _) => filter.excluded_ids.push(item_id.clone()),
            (RequestSubject::User { own_items, .. }, LikeKind::Discoveries) => filter.excluded_fingerprints = own_items,
            (RequestSubject::User { own_items, .. }, LikeKind::Repeats) => {
                let numbers = own_items.iter().filter_map(|item| self.catalog.numbers_by_fingerprint.get(item));
                let members = Bitmap::from_positions(self.catalog.ids.len(), numbers.copied());
                filter.allowed = Some(ItemSubset::new(self.catalog.clone(), members));
            }
        }
        filter
    }

    /// Fills a short list with popular items, because a user whom a model does not know is not served an empty one.
    fn backfill(&self, list: &mut Vec<ItemId>, filter: &ListFilter<'_>, time_ms: i64) {
        for number in &self.popular_items {
            if list.len() == COMPARED_LIST_LENGTH {
                return;
            }
            let id = &self.catalog.ids[*number as usize];
            let is_excluded = filter.excluded_ids.contains(id)
                || filter.excluded_fingerprints.binary_search(&fingerprint(id.as_str())).is_ok();
            if self.catalog.availability[*number as usize].contains(&time_ms) && !is_excluded && !list.contains(id) {
                list.push(id.clone());
            }
        }
    }

    /// Returns the best of the items that were on offer at `time_ms`.
    fn search(&self, query: &EncodedQuery, filter: &ListFilter<'_>, time_ms: i64) -> Result<Vec<ItemId>> {
        let search = RetrievalRequest {
            query,
            exclude: &filter.excluded_ids,
            seen_fingerprints: filter.excluded_fingerprints,
            allowed_items: filter.allowed.as_ref(),
            sufficient_score: None,
        };
        let mut list = Vec::new();
        for length in SEARCH_LENGTHS {
            let hits = self.index.search(&[search], length).swap_remove(0)?;
            let numbers = hits.iter().filter_map(|hit| self.catalog.number(&hit.id));
            let available = numbers.filter(|number| self.catalog.availability[*number as usize].contains(&time_ms));
            list =
                available.take(COMPARED_LIST_LENGTH).map(|number| self.catalog.ids[number as usize].clone()).collect();
            if list.len() == COMPARED_LIST_LENGTH || hits.len() < length {
                break;
            }
        }
        Ok(list)
    }
}

fn to_buckets(likes_by_period: BTreeMap<i64, u64>) -> Vec<LikeBucket> {
    likes_by_period.into_iter().map(|(time_ms, likes)| LikeBucket { time_ms, likes }).collect()
}
