//! The first step of a search: finds the best candidates of each boost tier, with their base scores and model terms.

use super::{Candidate, CandidateSet, TableSearch};
use crate::algorithm::RetrievalRequest;
use crate::filter_evaluator::{EvaluatedFilter, check_deadline};
use crate::item_table::ItemTable;
use crate::popularity::PopularityFilter;
use docent_index::ItemSubset;
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{PopularitySearch, RetrievalSource};
use docent_runtime::Deadline;
use docent_scoring::terms::boost::BoostFactors;
use docent_types::query::ScoredItem;
use docent_types::{DAY_MS, ItemId, Result};
use std::sync::Arc;

/// The number of boost tiers searched between two checks of the deadline. An index searches them in one pass over its
/// items.
const SEARCHES_PER_PASS: usize = 8;

/// The allowed items that have the same boost.
#[derive(Clone, Copy)]
pub(super) struct BoostTier<'a> {
    /// `None` means all items.
    pub(super) items: Option<&'a ItemSubset>,
    pub(super) factor: f32,
}

impl BoostTier<'_> {
    pub(super) fn contains(self, id: &ItemId) -> bool {
        self.items.is_none_or(|items| items.contains(id.as_str()))
    }

    fn candidate(self, id: Arc<str>, score: f32) -> Candidate {
        let boost = BoostFactors { tier: self.factor, formula: 1.0 };
        Candidate { id, retrieved_score: score, score, boost, rated: None }
    }
}

fn boost_tiers(filter: Option<&EvaluatedFilter>) -> impl Iterator<Item = BoostTier<'_>> {
    let tiers = filter.into_iter().flat_map(|filter| &filter.boost_tiers);
    let all_items = filter.is_none().then_some(BoostTier { items: None, factor: 1.0 });
    tiers.map(|(items, factor)| BoostTier { items: Some(items), factor: *factor }).chain(all_items)
}

impl TableSearch {
    pub(super) fn tiers(&self) -> impl Iterator<Item = BoostTier<'_>> {
        boost_tiers(self.filter.as_deref())
    }

    /// Returns a filter that has only the search's exclusions.
    pub(super) fn popularity_filter(&self) -> PopularityFilter<'_> {
        let seen_fingerprints = self.seen.as_slice();
        PopularityFilter {
            exclude: &self.excluded_ids,
            seen_fingerprints,
            is_public: self.request.is_public,
            ..Default::default()
        }
    }

    fn model_request<'a>(&'a self, query: &'a EncodedQuery, tier: BoostTier<'a>) -> RetrievalRequest<'a> {
        RetrievalRequest {
            query,
            exclude: &self.excluded_ids,
            seen_fingerprints: self.seen.as_slice(),
            allowed_items: tier.items,
            sufficient_score: self.request.bulk.and_then(|bulk| bulk.sufficient_score),
        }
    }
}

impl ItemTable {
    /// Returns true if the next round of a search would now scan no index, because all its results are cached.
    pub fn is_search_cached(&self, search: &TableSearch) -> bool {
        let RetrievalSource::Model { version, query } = &search.request.source else { return false };
        let Ok(index) = self.caching_searcher(*version) else { return false };
        let filter = search.request.scan_filter.as_ref().and_then(|filter| self.cached_filter(filter));
        if search.request.clicks.is_some() || (filter.is_none() && search.request.scan_filter.is_some()) {
            return false;
        }
        let limit = search.retrieval_limit();
        boost_tiers(filter.as_deref()).all(|tier| index.has_result(&search.model_request(query, tier), limit))
    }

    /// Returns the candidates of each search of a batch.
    pub(super) fn retrieve(&self, searches: &[&mut TableSearch]) -> Vec<Result<CandidateSet>> {
        let Some(version) = searches.first().and_then(|search| search.request.scanned_version()) else {
            return searches.iter().map(|search| self.retrieve_unbatched(search)).collect();
        };
        self.scan_index(version, searches).unwrap_or_else(|error| searches.iter().map(|_| Err(error.clone())).collect())
    }

    /// Searches a model's index for all tiers of all `searches` together.
    fn scan_index(&self, version: u64, searches: &[&mut TableSearch]) -> Result<Vec<Result<CandidateSet>>> {
        let index = self.caching_searcher(version)?;
        let mut requests = Vec::new();
        // The shared pass continues for as long as any of its callers is waiting.
        let mut deadline = searches[0].request.deadline;
        for search in searches {
            if let RetrievalSource::Model { query, .. } = &search.request.source {
                requests.extend(search.tiers().map(|tier| search.model_request(query, tier)));
            }
            deadline = Deadline::max(deadline, search.request.deadline);
        }
        let mut tier_results = Vec::new();
        for pass in requests.chunks(SEARCHES_PER_PASS) {
            check_deadline(deadline)?;
            let limit = searches[0].retrieval_limit();
            // Nobody repeats a bulk search, and its result would displace one that is used again.
            let is_bulk = searches[0].request.is_bulk();
            tier_results.extend(if is_bulk {
                index.retriever().search(pass, limit)
            } else {
                index.search(pass, limit)
            });
        }

        let searchable_count = index.retriever().len() as u64;
        let visible_count = self.visible_count(self.indexed_slots(version));
        let sets = searches.iter().map(|search| {
            // An index counts the items of all its shards together.
            let item_count =
                searchable_count.min(visible_count) * self.visible_count(search.slots) / visible_count.max(1);
            let mut set = CandidateSet { item_count, ..CandidateSet::default() };
            // Draining removes all tiers of a search even if one has failed, or the next search would receive the rest.
            for (tier, hits) in search.tiers().zip(tier_results.drain(..search.tiers().count())) {
                set.candidates.extend(hits?.into_iter().map(|hit| tier.candidate(hit.id, hit.score)));
            }
            Ok(set)
        });
        Ok(sets.collect())
    }

    /// A model of products retrieves one variant of a product from each tier. This adds the other eligible ones with the
    /// same score if there is a formula, which may prefer any of them.
    pub(super) fn add_variants_for_formula(&self, search: &TableSearch, set: &mut CandidateSet) -> Result<()> {
        let (Some(products), Some(_)) = (search.scored_products(), &search.request.formula) else { return Ok(()) };
        let mut added = Vec::new();
        for tier in search.tiers() {
            check_deadline(search.request.deadline)?;
            let filter = PopularityFilter { allowed_items: tier.items, ..search.popularity_filter() };
            for candidate in set.candidates.iter().filter(|candidate| candidate.boost.tier == tier.factor) {
                let variants = products.other_variants(fingerprint(&candidate.id));
                let eligible = variants.iter().filter(|id| self.popularity().is_eligible(id, &filter));
                added.extend(eligible.map(|id| tier.candidate(id.as_arc().clone(), candidate.retrieved_score)));
            }
        }
        set.candidates.extend(added);
        Ok(())
    }

    /// The lock on popularity is taken for each tier separately, so that applying writes is not delayed.
    fn retrieve_unbatched(&self, search: &TableSearch) -> Result<CandidateSet> {
        let mut set = CandidateSet { item_count: self.visible_count(search.slots), ..CandidateSet::default() };
        if let Some(clicks) = &search.request.clicks {
            let (weights, proposals) = self.propose(search, clicks)?;
            set.click_weights = Some(weights);
            set.proposals = proposals;
        }
        for tier in search.tiers() {
            match &search.request.source {
                RetrievalSource::Scored(items) => self.add_given_items(search, tier, items, &mut set),
                RetrievalSource::Unliked { seed } => self.add_unliked_sample(search, tier, *seed, &mut set)?,
                RetrievalSource::Latest { now_ms } => self.add_latest_items(search, tier, *now_ms, &mut set)?,
                RetrievalSource::Popular(scope) if search.request.clicks.is_none() => {
                    self.add_popular_items(search, tier, scope, &mut set)?;
                }
                _ => self.add_click_candidates(search, tier, &mut set)?,
            }
        }
        Ok(set)
    }

    /// Adds the source's candidates and the proposed items, each with the model's log odds or with 0.
    fn add_click_candidates(&self, search: &TableSearch, tier: BoostTier<'_>, set: &mut CandidateSet) -> Result<()> {
        check_deadline(search.request.deadline)?;
        let limit = search.retrieval_limit();
        let proposed = set.proposals.iter().map(|proposal| &proposal.id).filter(|id| tier.contains(id));
        if let RetrievalSource::Model { version, query } = &search.request.source {
            let proposed: Vec<&str> = proposed.map(ItemId::as_str).collect();
            let request = search.model_request(query, tier);
            let hits = self.caching_searcher(*version)?.candidate_log_odds(&request, limit, &proposed)?;
            set.candidates.extend(hits.into_iter().map(|hit| tier.candidate(hit.id, hit.score)));
        } else {
            let proposed: Vec<&ItemId> = proposed.collect();
            let store_code = search.request.clicks.as_ref().and_then(|clicks| clicks.search.store_code.as_deref());
            let filter = PopularityFilter { store_code, ..search.popularity_filter() };
            let popular = self.popular_in_tier(limit, &filter, tier.items);
            let others = popular.iter().map(|item| &item.item_id).filter(|id| !proposed.contains(id));
            let ids = others.chain(proposed.iter().copied());
            set.candidates.extend(ids.map(|id| tier.candidate(id.as_arc().clone(), 0.0)));
        }
        Ok(())
    }

    fn add_popular_items(
        &self,
        search: &TableSearch,
        tier: BoostTier<'_>,
        scope: &PopularitySearch,
        set: &mut CandidateSet,
    ) -> Result<()> {
        // The plain ranking costs next to nothing, and is the last resort of a query that has lost its time elsewhere.
        if search.request.scan_filter.is_some() || *scope != PopularitySearch::default() {
            check_deadline(search.request.deadline)?;
        }
        let category = scope.category.as_deref();
        let store_code = scope.store_code.as_deref();
        let filter = PopularityFilter { window: scope.window, category, store_code, ..search.popularity_filter() };
        let items = self.popular_in_tier(search.retrieval_limit(), &filter, tier.items);
        set.candidates.extend(items.iter().map(|item| tier.candidate(item.item_id.as_arc().clone(), item.score)));
        Ok(())
    }

    /// Returns the `n` most popular items of one boost tier that pass `filter`.
    fn popular_in_tier(&self, n: usize, filter: &PopularityFilter<'_>, subset: Option<&ItemSubset>) -> Vec<ScoredItem> {
        let sparse_ids = subset.and_then(|subset| self.ids_if_sparse(subset, n));
        let tier_filter = match &sparse_ids {
            Some(ids) => PopularityFilter { candidate_ids: Some(ids), ..*filter },
            None => PopularityFilter { allowed_items: subset, ..*filter },
        };
        self.popularity().top_items(n, &tier_filter)
    }

    /// Adds those of `items` that are in this shard and eligible.
    fn add_given_items(&self, search: &TableSearch, tier: BoostTier<'_>, items: &[ScoredItem], set: &mut CandidateSet) {
        let popularity = self.popularity();
        let filter = PopularityFilter { allowed_items: tier.items, ..search.popularity_filter() };
        let eligible = items.iter().filter(|item| popularity.is_eligible(&item.item_id, &filter));
        set.candidates.extend(eligible.map(|item| tier.candidate(item.item_id.as_arc().clone(), item.score)));
    }

    /// Adds the newest eligible items. An item's score is 1 at its publication, and a half a day later.
    fn add_latest_items(
        &self,
        search: &TableSearch,
        tier: BoostTier<'_>,
        now_ms: i64,
        set: &mut CandidateSet,
    ) -> Result<()> {
        check_deadline(search.request.deadline)?;
        let popularity = self.popularity();
        let facets = self.filter_evaluator.facets();
        let filter = search.popularity_filter();
        let newest = facets.newest_items(tier.items.map(ItemSubset::members));
        let eligible = newest.filter(|(id, _)| popularity.is_eligible(id, &filter));
        for (id, date_ms) in eligible.take(search.retrieval_limit()) {
            let age_days = now_ms.saturating_sub(date_ms).max(0) as f64 / DAY_MS as f64;
            set.candidates.push(tier.candidate(id.as_arc().clone(), (1.0 + age_days).recip() as f32));
        }
        Ok(())
    }

    /// Draws items whose popularity is 0, and counts those that it draws from. The search must have no boosts.
    fn add_unliked_sample(
        &self,
        search: &TableSearch,
        tier: BoostTier<'_>,
        seed: u64,
        set: &mut CandidateSet,
    ) -> Result<()> {
        self.update_unliked();

        let allowed = tier.items.map(ItemSubset::members);
        let excluded_ids = search.excluded_ids.iter().map(|id| fingerprint(id.as_str()));
        let excluded = excluded_ids.chain(search.seen.as_slice().iter().copied());
        let first_worker = search.slots.virtual_workers().next().unwrap_or(0);
        let shard_seed = seed.wrapping_add(first_worker.into());
        let sample = self.unliked.read().sample(search.retrieval_limit(), allowed, excluded, shard_seed);

        set.item_count = sample.population as u64;
        let facets = self.filter_evaluator.facets();
        for (number, score) in sample.items {
            set.candidates.push(tier.candidate(facets.item_id(number).as_arc().clone(), score));
        }
        Ok(())
    }
}
