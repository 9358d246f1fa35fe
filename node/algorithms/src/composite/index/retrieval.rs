//! Finds the best items for a query: collects the channels' candidates, scores them, and keeps the highest.
//!
//! Three shortcuts save work without changing a result. The queries of a batch share one scan of the vectors. If a filter
//! allows only a few items, no channel proposes any. A search for which some score is sufficient ends as soon as it has
//! enough items above it.

use super::{CompositeIndex, IndexSearch, LockedIndex, add_candidates};
use crate::channels::vectors::VectorChannel;
use crate::channels::{CandidateList, CandidateRequest, CompositeQuery};
use crate::composite::query_encoding::decode_shared_query;
use docent_index::{Exclusions, ScoredItem, VectorQuery, prefetch};
use docent_serving::algorithm::{RetrievalRequest, excluded_item_ids, to_index_exclusions};
use docent_types::Result;
use std::cmp::Ordering;
use std::rc::Rc;
use std::sync::Arc;

/// Similar items are retrieved as if for at least this many, so that lists of up to 100 have the same candidates and
/// begin alike.
const MIN_SIMILAR_LIMIT: usize = 128;
/// Up to this many items are scored faster one by one than by reading all edges of a history.
const MAX_DIRECTLY_SCORED_ITEMS: usize = 16;

/// Is given the ascending numbers of the candidates so far, and returns true if no more are needed.
type EnoughTest<'a> = &'a mut dyn FnMut(&[u32]) -> bool;

/// One search of a batch.
struct DecodedSearch<'a> {
    query: Rc<CompositeQuery>,
    exclusions: Exclusions<'a>,
    /// See [`RetrievalRequest::sufficient_score`].
    sufficient_score: Option<f32>,
    /// See [`CandidateRequest::nearest_in_head`].
    nearest_in_head: Option<Vec<(u32, f32)>>,
}

impl CompositeIndex {
    /// Returns the best `limit` items for each request, best first.
    pub(super) fn search_batch(&self, requests: &[RetrievalRequest<'_>], limit: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let excluded_ids = excluded_item_ids(requests);
        let mut searches = Vec::with_capacity(requests.len());
        for (request, exclusions) in requests.iter().zip(to_index_exclusions(requests, &excluded_ids)) {
            searches.push(decode_shared_query(request.query).map(|query| DecodedSearch {
                query,
                exclusions,
                sufficient_score: request.sufficient_score,
                nearest_in_head: None,
            }));
        }
        if searches.len() > 1 {
            self.scan_head_together(searches.iter_mut().flatten().collect(), limit);
        }
        searches.into_iter().map(|search| self.top_items(&search?, limit)).collect()
    }

    /// Makes the vector channel's first scan for those of `searches` that are certain to need it.
    fn scan_head_together(&self, mut searches: Vec<&mut DecodedSearch<'_>>, limit: usize) {
        searches.retain(|search| {
            let scan = VectorQuery { vector: &search.query.vector, exclusions: search.exclusions };
            search.query.is_personal() && search.sufficient_score.is_none() && self.vectors.scans_head(&scan)
        });
        let excluded = Vec::from_iter(searches.iter().map(|search| excluded_or_own(&search.query, search.exclusions)));
        let mut scans = Vec::with_capacity(searches.len());
        for (search, fingerprints) in searches.iter().zip(&excluded) {
            let exclusions = Exclusions { fingerprints, ..search.exclusions };
            scans.push(VectorQuery { vector: &search.query.vector, exclusions });
        }
        let count = VectorChannel::first_scan_count(self.depth(limit));
        // If one query is invalid, each makes its own scan, and only that one fails.
        let results = self.vectors.nearest_in_head(&scans, count).unwrap_or_default();
        for (search, nearest) in searches.iter_mut().zip(results) {
            search.nearest_in_head = Some(nearest);
        }
    }

    fn top_items(&self, decoded: &DecodedSearch<'_>, limit: usize) -> Result<Vec<ScoredItem>> {
        let DecodedSearch { query, exclusions, sufficient_score, nearest_in_head } = decoded;
        let locked = self.lock();
        let scored = if let Some(numbers) = locked.few_allowed_items(query, *exclusions, limit)? {
            locked.search_among(query, &numbers).score_eligible(numbers)
        } else if let Some(sufficient_score) = sufficient_score {
            locked.search(query).score_until_sufficient(*exclusions, limit, *sufficient_score)?
        } else {
            let search = locked.search(query);
            search.score_eligible(search.candidates(*exclusions, limit, nearest_in_head.as_deref(), None)?)
        };

        let items = locked.items();
        let mut scored = Vec::from_iter(scored.into_iter().map(|(number, score)| (&items.entry(number).id, score)));
        if scored.len() > limit {
            scored.select_nth_unstable_by(limit, best_first);
            scored.truncate(limit);
        }
        scored.sort_unstable_by(best_first);
        for (id, _) in &scored {
            prefetch::<str>(id);
        }
        Ok(scored.into_iter().map(|(id, score)| ScoredItem { id: id.clone(), score }).collect())
    }
}

impl LockedIndex<'_> {
    /// Returns the numbers of all items that a filter allows, if they are few and all would be candidates. That is the
    /// case if the response has room for them and the vector channel, which makes up for a shortage, finds each.
    fn few_allowed_items(
        &self,
        query: &CompositeQuery,
        exclusions: Exclusions<'_>,
        limit: usize,
    ) -> Result<Option<Vec<u32>>> {
        let Some(count) = exclusions.allowed_items.map(|allowed| allowed.member_count()) else { return Ok(None) };
        if count > limit.min(MAX_DIRECTLY_SCORED_ITEMS) || query.is_bought_together {
            return Ok(None);
        }
        let found = self.index.vectors.nearest(self.items(), &query.vector, exclusions, count, true)?;
        Ok((found.len() == count).then(|| found.into_iter().map(|(number, _)| number).collect()))
    }

    /// Starts a search that can only score the items with these numbers.
    fn search_among<'a>(&'a self, query: &'a CompositeQuery, numbers: &[u32]) -> IndexSearch<'a> {
        let items = self.items();
        let channels = self.state.channels.iter().map(|channel| channel.search_among(query, items, numbers)).collect();
        IndexSearch { index: self.index, items, query, channels }
    }
}

impl IndexSearch<'_> {
    /// Returns each channel's lists of candidates for a response of `limit` items.
    pub(in crate::composite) fn propose(
        &self,
        exclusions: Exclusions<'_>,
        limit: usize,
        is_exhaustive: bool,
    ) -> Result<Vec<Vec<CandidateList>>> {
        let excluded_or_own = excluded_or_own(self.query, exclusions);
        let mut requests = self.channel_requests(exclusions, &excluded_or_own, limit);
        requests.new_to_user.is_exhaustive = is_exhaustive;
        self.proposals(&requests).collect()
    }

    fn channel_requests<'r>(
        &'r self,
        exclusions: Exclusions<'r>,
        excluded_or_own: &'r [u64],
        limit: usize,
    ) -> ChannelRequests<'r> {
        let depth = self.index.depth(limit);
        let without_own = Exclusions { fingerprints: excluded_or_own, ..exclusions };
        let mut new_to_user = CandidateRequest::new(self.items, without_own, depth, limit);
        new_to_user.replay_ms = self.query.counts_time_ms.filter(|_| self.items.is_in_training);
        ChannelRequests { new_to_user, with_own: CandidateRequest::new(self.items, exclusions, depth, limit) }
    }

    /// Asks one channel after another for its lists of candidates.
    fn proposals(&self, requests: &ChannelRequests<'_>) -> impl Iterator<Item = Result<Vec<CandidateList>>> {
        self.channels.iter().map(move |channel| {
            channel.propose(if channel.proposes_own_items() { &requests.with_own } else { &requests.new_to_user })
        })
    }

    /// Returns the ascending numbers of the candidates for a response of `limit` items, or those of the first channels
    /// if they pass `is_enough`.
    pub(super) fn candidates(
        &self,
        exclusions: Exclusions<'_>,
        limit: usize,
        nearest_in_head: Option<&[(u32, f32)]>,
        mut is_enough: Option<EnoughTest<'_>>,
    ) -> Result<Vec<u32>> {
        let limit = if self.query.similarity_evidence.is_some() { limit.max(MIN_SIMILAR_LIMIT) } else { limit };
        let excluded_or_own = excluded_or_own(self.query, exclusions);
        let mut requests = self.channel_requests(exclusions, &excluded_or_own, limit);
        requests.new_to_user.nearest_in_head = nearest_in_head;
        let mut numbers = Vec::new();
        let mut new_lists: Vec<CandidateList> = Vec::new();
        for lists in self.proposals(&requests) {
            new_lists.extend(lists?);
            // A test has a fixed cost, which a few more candidates are not worth.
            if let Some(is_enough) = &mut is_enough
                && new_lists.iter().flat_map(CandidateList::numbers).count() >= limit / 2
            {
                add_candidates(&mut numbers, &std::mem::take(&mut new_lists));
                if is_enough(&numbers) {
                    return Ok(numbers);
                }
            }
        }
        add_candidates(&mut numbers, &new_lists);
        if numbers.len() >= limit || self.query.is_bought_together {
            return Ok(numbers);
        }

        // Only the vector channel scores every item, so it makes up for a shortage: from its head, then from all items.
        let preset = &self.index.preset;
        let mut request = CandidateRequest::new(self.items, exclusions, limit.div_ceil(2), limit);
        for is_exhaustive in [false, true] {
            if numbers.len() < limit {
                request.is_exhaustive = is_exhaustive;
                add_candidates(&mut numbers, &self.channels[preset.vector_channel_index()].propose(&request)?);
            }
        }
        Ok(numbers)
    }

    /// Returns the numbers and scores of those candidates that may be in the query's kind of list.
    fn score_eligible(&self, mut numbers: Vec<u32>) -> Vec<(u32, f32)> {
        let query = self.query;
        if query.is_public && query.similarity_evidence.is_some() {
            numbers.retain(|number| self.is_publicly_similar(*number));
        }
        if query.is_bought_together {
            let scores = self.index.bought_together_scores(self, &numbers);
            return numbers.into_iter().zip(scores).filter_map(|(number, score)| Some((number, score?))).collect();
        }
        let scores = self.scores(&numbers);
        numbers.into_iter().zip(scores).filter(|(_, score)| *score > 0.0 || !query.is_anonymous_similarity()).collect()
    }

    /// Scores candidates until `limit` of them exceed `sufficient_score`, or there are no more.
    fn score_until_sufficient(
        &self,
        exclusions: Exclusions<'_>,
        limit: usize,
        sufficient_score: f32,
    ) -> Result<Vec<(u32, f32)>> {
        let mut scored: Vec<(u32, f32)> = Vec::new();
        let mut tried_numbers: Vec<u32> = Vec::new();
        let mut score_new_candidates = |numbers: &[u32]| {
            let new_numbers =
                Vec::from_iter(numbers.iter().copied().filter(|number| tried_numbers.binary_search(number).is_err()));
            if !new_numbers.is_empty() {
                scored.extend(self.score_eligible(new_numbers));
                numbers.clone_into(&mut tried_numbers);
            }
            scored.iter().filter(|(_, score)| *score > sufficient_score).count() >= limit
        };
        let numbers = self.candidates(exclusions, limit, None, Some(&mut score_new_candidates))?;
        score_new_candidates(&numbers);
        Ok(scored)
    }
}

/// What the channels are asked for in one search.
struct ChannelRequests<'a> {
    new_to_user: CandidateRequest<'a>,
    /// For a channel that proposes the user's own items.
    with_own: CandidateRequest<'a>,
}

/// Returns the ascending fingerprints of the excluded items and of the user's own.
fn excluded_or_own(query: &CompositeQuery, exclusions: Exclusions<'_>) -> Vec<u64> {
    let mut fingerprints = [exclusions.fingerprints, query.own_fingerprints()].concat();
    // The stable sort merges the two sorted runs in one pass.
    fingerprints.sort();
    fingerprints.dedup();
    fingerprints
}

/// Orders (id, score) pairs by descending score, and then by id.
fn best_first(a: &(&Arc<str>, f32), b: &(&Arc<str>, f32)) -> Ordering {
    b.1.total_cmp(&a.1).then_with(|| a.0.cmp(b.0))
}
