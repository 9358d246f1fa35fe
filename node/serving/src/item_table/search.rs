//! The search of one item shard. Every kind of list takes the same three steps, each of which is a module:
//!
//! 1. `retrieve` finds the best candidates of each boost tier. A model's results may come from the search cache.
//! 2. `score` adds the live terms of the [scoring plan](docent_scoring::plan).
//! 3. `select` chooses the hits, one variant of each product, and the candidates for trials.

mod proposals;
mod retrieve;
mod score;
mod select;

use super::ItemTable;
use crate::filter_evaluator::EvaluatedFilter;
use crate::popularity::RatedItem;
use docent_proto::internal::clicks::ClickResults;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{RetrievalSource, SearchRequest, ShardExclusions, ShardHits};
use docent_runtime::Deadline;
use docent_scoring::terms::boost::BoostFactors;
use docent_scoring::terms::clicks;
use docent_scoring::{LiveTerm, plan};
use docent_types::Result;
use docent_types::click_model::ClickVector;
use docent_types::limits::MAX_RESPONSE_ITEMS;
use proposals::{ClickRequest, Proposal};
use score::FormulaEvaluator;
use select::ProductSelection;
use std::sync::Arc;

/// The maximum number of hits that one shard returns, and that it retrieves from one boost tier.
const MAX_HITS_PER_SHARD: usize = MAX_RESPONSE_ITEMS as usize;

/// A decoded [`SearchRequest`], which the searches of a node's shards share.
pub struct PreparedSearch {
    /// Where the base scores come from. It is never [`RetrievalSource::Clicks`].
    pub source: RetrievalSource,
    pub scan_filter: Option<EncodedQuery>,
    /// The number of items or products that each shard returns.
    n: usize,
    live_terms: Vec<LiveTerm>,
    formula: Option<FormulaEvaluator>,
    /// Set if the click model ranks the list.
    clicks: Option<ClickRequest>,
    /// True if the click model could learn from the list.
    wants_served_list: bool,
    deadline: Deadline,
}

impl PreparedSearch {
    /// Decodes a request for `tables`. The click model ranks on all of them or on none, because their scores are merged.
    ///
    /// # Errors
    /// `Corrupt` if the formula or the user's exposure cannot be decoded.
    pub fn new(request: SearchRequest, tables: &[&ItemTable], deadline: Deadline) -> Result<PreparedSearch> {
        let (source, click_search, live_terms) = match request.source {
            RetrievalSource::Clicks(search) => (search.base_source(), Some(search), plan::PERSONAL_LIVE_TERMS),
            source => (source, None, plan::COMMON_LIVE_TERMS),
        };
        let mut live_terms = live_terms.to_vec();
        for name in tables.iter().flat_map(|table| &table.disabled_scoring) {
            live_terms.retain(|term| term.name != name);
        }
        let click_search = click_search.filter(|_| live_terms.iter().any(|term| term.name == clicks::TERM.name));
        let wants_served_list = click_search.is_some() && holds_for_all(tables, ItemTable::wants_served_lists);
        let mut clicks = None;
        if let Some(search) = click_search
            && holds_for_all(tables, ItemTable::is_exposure_known)
        {
            let user = search.user_exposure.as_ref().map(EncodedQuery::decode).transpose()?.unwrap_or_default();
            clicks = Some(ClickRequest { search, user });
        }
        let formula = request.formula.map(|formula| FormulaEvaluator::new(*formula)).transpose()?;
        let n = MAX_HITS_PER_SHARD.min(request.n as usize);
        let scan_filter = request.scan_filter;
        Ok(PreparedSearch { source, scan_filter, n, live_terms, formula, clicks, wants_served_list, deadline })
    }

    /// Returns the model version if all candidates come from a scan of its index. Only such searches can form a batch.
    pub fn scanned_version(&self) -> Option<u64> {
        self.source.model_version().filter(|_| self.clicks.is_none())
    }
}

/// Returns true if some of the tables have their counts, and `condition` holds for all of those.
fn holds_for_all(tables: &[&ItemTable], condition: fn(&ItemTable) -> bool) -> bool {
    let mut counted = tables.iter().copied().filter(|table| table.has_popularity_counts()).peekable();
    counted.peek().is_some() && counted.all(condition)
}

/// The progress of a search on one shard.
pub struct ShardSearch {
    pub request: Arc<PreparedSearch>,
    pub exclusions: ShardExclusions,
    /// `None` until the search has ended.
    pub result: Option<Result<ShardHits>>,
    /// The number of items that the next round selects.
    item_limit: usize,
    filter: Option<Arc<EvaluatedFilter>>,
    products: Option<ProductSelection>,
    /// The trials of the first round, and the features from all rounds.
    click_results: Option<ClickResults>,
}

impl ShardSearch {
    /// Starts a search for items. [`ShardSearch::group_by_product`] makes it one for products.
    pub fn new(request: Arc<PreparedSearch>, exclusions: ShardExclusions) -> ShardSearch {
        let item_limit = request.n;
        ShardSearch { request, exclusions, result: None, item_limit, filter: None, products: None, click_results: None }
    }

    /// Returns the number of items that the next round retrieves from each boost tier.
    pub fn retrieval_limit(&self) -> usize {
        let pool_size = self.request.formula.as_ref().map_or(0, |formula| formula.search.pool_size as usize);
        self.item_limit.max(pool_size).min(MAX_HITS_PER_SHARD)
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
    /// [`PreparedSearch::scanned_version`] and [`ShardSearch::retrieval_limit`]. The results take the state of the
    /// replica from `template`.
    pub fn search(&self, batch: &mut [&mut ShardSearch], template: &ShardHits) {
        let mut searches = Vec::with_capacity(batch.len());
        for search in batch {
            let PreparedSearch { scan_filter, deadline, .. } = &*search.request;
            let evaluated = scan_filter
                .as_ref()
                .map(|filter| self.filter_evaluator.get_or_evaluate(filter, &self.popularity, *deadline));
            match evaluated.transpose() {
                Ok(filter) => {
                    search.filter = filter;
                    searches.push(&mut **search);
                }
                Err(error) => search.result = Some(Err(error)),
            }
        }

        let retrieved = self.retrieve(&searches);
        for (search, candidates) in searches.into_iter().zip(retrieved) {
            let result = candidates.and_then(|set| self.score_and_select(search, set, template));
            search.result = result.transpose();
        }
    }

    fn score_and_select(
        &self,
        search: &mut ShardSearch,
        mut set: CandidateSet,
        template: &ShardHits,
    ) -> Result<Option<ShardHits>> {
        let mut result = ShardHits { items: set.item_count, ..template.clone() };
        if let Some(filter) = &search.filter {
            result.missing_attributes.clone_from(&filter.absent_attributes);
            result.value_kinds.clone_from(&filter.value_kinds);
        }
        self.add_variants_for_formula(search, &mut set)?;
        self.score(search, &mut set, &mut result)?;
        self.select(search, set, result)
    }
}
