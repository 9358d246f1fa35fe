//! The search of a node's item shards. Every kind of list takes the same three steps, each of which is a module:
//!
//! 1. `retrieve` finds the best candidates of each boost tier. A model's results may come from the search cache.
//! 2. `score` adds the live terms of the [scoring plan](docent_scoring::plan).
//! 3. `select` chooses the hits, one variant of each product, and the candidates for trials.
//!
//! `shard_results` checks each shard beforehand, and gives each its own hits afterwards.

mod proposals;
mod retrieve;
mod score;
mod select;
mod shard_results;

pub use shard_results::SearchedShard;

use super::ItemTable;
use crate::filter_evaluator::EvaluatedFilter;
use crate::popularity::RatedItem;
use crate::slot_set::SlotSet;
use docent_proto::internal::clicks::ClickResults;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{BulkSearch, RetrievalSource, SearchRequest, ShardHits};
use docent_runtime::Deadline;
use docent_scoring::terms::boost::BoostFactors;
use docent_scoring::terms::clicks;
use docent_scoring::{LiveTerm, plan};
use docent_types::click_model::ClickVector;
use docent_types::limits::MAX_RESPONSE_ITEMS;
use docent_types::{ItemId, Result};
use proposals::{ClickRequest, Proposal};
use score::FormulaEvaluator;
use select::ProductSelection;
use std::sync::Arc;

/// The maximum number of hits that one search returns, and that it retrieves from one boost tier.
const MAX_HITS_PER_SHARD: usize = MAX_RESPONSE_ITEMS as usize;

/// A decoded [`SearchRequest`].
pub struct PreparedSearch {
    /// Where the base scores come from. It is never [`RetrievalSource::Clicks`].
    pub source: RetrievalSource,
    pub scan_filter: Option<EncodedQuery>,
    /// The number of items or products to return.
    n: usize,
    live_terms: Vec<LiveTerm>,
    formula: Option<FormulaEvaluator>,
    /// Set if the click model ranks the list.
    clicks: Option<ClickRequest>,
    /// True if the click model could learn from the list.
    wants_served_list: bool,
    /// See [`SearchRequest::is_public`].
    is_public: bool,
    /// Set only if the search can be part of a batch.
    bulk: Option<BulkSearch>,
    deadline: Deadline,
}

impl PreparedSearch {
    /// Decodes a request for `table`. The click model is used only if one of the requested shards `has_counts`.
    ///
    /// # Errors
    /// `Corrupt` if the formula or the user's exposure cannot be decoded, and `Unavailable` if a public search names a
    /// version that is not loaded.
    pub fn new(
        request: SearchRequest,
        table: &ItemTable,
        has_counts: bool,
        deadline: Deadline,
    ) -> Result<PreparedSearch> {
        let (mut source, click_search, live_terms) = match request.source {
            RetrievalSource::Clicks(search) => (search.base_source(), Some(search), plan::PERSONAL_LIVE_TERMS),
            source => (source, None, plan::COMMON_LIVE_TERMS),
        };
        let is_public = request.is_public;
        if is_public
            && let RetrievalSource::Model { version, query } = &mut source
            && let Some(public_query) = table.index(*version)?.retriever().public_query(query)
        {
            *query = public_query;
        }
        let mut live_terms = live_terms.to_vec();
        for name in &table.disabled_scoring {
            live_terms.retain(|term| term.name != name);
        }
        let click_search =
            click_search.filter(|_| has_counts && live_terms.iter().any(|term| term.name == clicks::TERM.name));
        let wants_served_list = click_search.is_some() && table.wants_served_lists();
        let mut clicks = None;
        if let Some(search) = click_search
            && table.is_exposure_known()
        {
            let user = search.user_exposure.as_ref().map(EncodedQuery::decode).transpose()?.unwrap_or_default();
            clicks = Some(ClickRequest { search, user });
        }
        let formula = request.formula.map(|formula| FormulaEvaluator::new(*formula)).transpose()?;
        let n = MAX_HITS_PER_SHARD.min(request.n as usize);
        let scan_filter = request.scan_filter;
        let bulk = request.bulk.filter(|_| source.model_version().is_some() && clicks.is_none());
        Ok(PreparedSearch {
            source,
            scan_filter,
            n,
            live_terms,
            formula,
            clicks,
            wants_served_list,
            is_public,
            bulk,
            deadline,
        })
    }

    /// Returns the model version if all candidates come from a scan of its index. Only such searches can form a batch.
    pub fn scanned_version(&self) -> Option<u64> {
        self.source.model_version().filter(|_| self.clicks.is_none())
    }

    /// Returns true for a [`BulkSearch`] that can be part of a batch.
    pub fn is_bulk(&self) -> bool {
        self.bulk.is_some()
    }
}

/// The progress of a search of some of a table's shards.
pub struct TableSearch {
    pub request: Arc<PreparedSearch>,
    /// The slots of the searched shards.
    slots: SlotSet,
    shard_count: usize,
    /// Sorted.
    excluded_ids: Vec<ItemId>,
    seen: Fingerprints,
    /// `None` until the search has ended.
    pub result: Option<Result<ShardHits>>,
    /// The number of items that the next round selects.
    item_limit: usize,
    filter: Option<Arc<EvaluatedFilter>>,
    products: Option<ProductSelection>,
    /// The trials of the first round, and the features from all rounds.
    click_results: Option<ClickResults>,
}

impl TableSearch {
    /// Starts a search for items. [`TableSearch::group_by_product`] makes it one for products.
    pub fn new(request: Arc<PreparedSearch>, shards: &[SearchedShard<'_>]) -> TableSearch {
        let mut excluded_ids = Vec::new();
        let mut seen = Vec::new();
        for searched in shards {
            excluded_ids.extend_from_slice(&searched.exclusions.exclude);
            seen.extend_from_slice(searched.exclusions.seen.as_slice());
        }
        excluded_ids.sort_unstable();
        // A fingerprint whose shard the gateway does not know is sent for each.
        seen.sort_unstable();
        seen.dedup();
        TableSearch {
            item_limit: request.n,
            request,
            slots: shards.iter().map(|searched| searched.shard.slots()).collect(),
            shard_count: shards.len(),
            excluded_ids,
            seen: Fingerprints::new(seen),
            result: None,
            filter: None,
            products: None,
            click_results: None,
        }
    }

    /// Returns the number of items that the search must not return.
    pub fn excluded_count(&self) -> usize {
        self.excluded_ids.len() + self.seen.as_slice().len()
    }

    /// Returns the number of items that the next round retrieves from each boost tier.
    pub fn retrieval_limit(&self) -> usize {
        let pool_size = self.request.formula.as_ref().map_or(0, |formula| formula.search.pool_size as usize);
        self.item_limit.max(pool_size * self.shard_count).min(MAX_HITS_PER_SHARD)
    }
}

/// An item that may become a hit or a trial.
struct Candidate {
    id: Arc<str>,
    /// The base score with the model terms.
    retrieved_score: f32,
    /// The score with the live terms, once they have been added.
    score: f32,
    boost: BoostFactors,
    /// Set if the click model ranks the list.
    rated: Option<RatedItem>,
}

/// What one round of a search has retrieved.
#[derive(Default)]
struct CandidateSet {
    candidates: Vec<Candidate>,
    /// See [`ShardHits::items`].
    item_count: u64,
    click_weights: Option<ClickVector>,
    proposals: Vec<Proposal>,
}

impl ItemTable {
    /// Runs one round of each search, which gives it a result unless it needs more products. All must have the same
    /// [`PreparedSearch::scanned_version`], [`PreparedSearch::is_bulk`] and [`TableSearch::retrieval_limit`].
    pub fn search(&self, batch: &mut [&mut TableSearch]) {
        let mut searches = Vec::with_capacity(batch.len());
        for search in batch {
            match self.evaluate_filter(search) {
                Ok(filter) => {
                    search.filter = filter;
                    searches.push(&mut **search);
                }
                Err(error) => search.result = Some(Err(error)),
            }
        }

        let retrieved = self.retrieve(&searches);
        for (search, candidates) in searches.into_iter().zip(retrieved) {
            let result = candidates.and_then(|set| self.score_and_select(search, set));
            search.result = result.transpose();
        }
    }

    /// Returns true if the search must leave out the items of some shards, which costs as much as a filter.
    pub fn is_partial_search(&self, search: &TableSearch) -> bool {
        let indexed_slots = search.request.source.model_version().map(|version| self.indexed_slots(version));
        let reachable_slots = match indexed_slots {
            Some(slots) if search.request.clicks.is_none() => slots,
            _ => self.slots().union(indexed_slots.unwrap_or_default()),
        };
        !search.slots.contains_all(reachable_slots)
    }

    /// Returns the allowed items by boost tier, or `None` if all are allowed and none is boosted.
    fn evaluate_filter(&self, search: &TableSearch) -> Result<Option<Arc<EvaluatedFilter>>> {
        let scan_filter = search.request.scan_filter.as_ref();
        let deadline = search.request.deadline;
        let evaluator = &self.filter_evaluator;
        if self.is_partial_search(search) {
            return evaluator
                .get_or_evaluate_in_slots(scan_filter, search.slots, self.hasher, &self.popularity, deadline)
                .map(Some);
        }
        scan_filter.map(|filter| evaluator.get_or_evaluate(filter, &self.popularity, deadline)).transpose()
    }

    fn score_and_select(&self, search: &mut TableSearch, mut set: CandidateSet) -> Result<Option<ShardHits>> {
        let mut result = ShardHits { items: set.item_count, ..ShardHits::default() };
        if let Some(filter) = &search.filter {
            result.missing_attributes.clone_from(&filter.absent_attributes);
            result.value_kinds.clone_from(&filter.value_kinds);
        }
        self.add_variants_for_formula(search, &mut set)?;
        self.replace_with_fitting_variants(search, &mut set)?;
        self.score(search, &mut set, &mut result)?;
        self.select(search, set, result)
    }
}
