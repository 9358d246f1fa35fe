//! The fresh channel, which proposes recently published items that have hardly any likes.
//!
//! Its section of the global part holds the weights of the term `freshness`, and the calibration of all terms.

use super::content::ProfileLookup;
use super::{
    Candidate, CandidateList, CandidateRequest, CatalogStatistics, Channel, ChannelIndex, ChannelInput, ChannelScores,
    ChannelSearch, CompositeQuery,
};
use crate::items::{IndexedItems, ItemEntry};
use docent_model::arithmetic::{dot, inverse_norm};
use docent_scoring::terms::cold_start::MAX_FEW_LIKES;
use docent_types::Result;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Older items are not proposed.
pub(crate) const MAX_AGE_DAYS: f32 = 90.0;
/// The number of the newest items that a query compares with the user's profile, across all shards.
const MAX_COMPARED_ITEMS: f64 = 512.0;
/// The number of items that a filter may reject for each one that is compared.
const MAX_TESTS_PER_COMPARED_ITEM: usize = 4;
/// Added to the content similarity, so that age alone orders the items that have none.
const BASE_SIMILARITY: f32 = 0.05;

/// Proposes the newest items that suit the user, and measures what else is known about an item with few likes.
pub struct FreshChannel;

impl Channel for FreshChannel {
    fn name(&self) -> &'static str {
        "fresh"
    }

    fn build_index(&self, input: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        let max_compared = (MAX_COMPARED_ITEMS * input.catalog_share).ceil() as usize;
        let replayed_items = input.items.replayed_fresh_items.clone();
        Ok(Box::new(FreshIndex {
            statistics: input.statistics.clone(),
            by_date: BTreeMap::new(),
            replayed_items,
            max_compared,
        }))
    }
}

#[derive(Debug)]
struct FreshIndex {
    statistics: Arc<CatalogStatistics>,
    /// The numbers of the dated items that have content and few likes, by the start of availability and fingerprint.
    by_date: BTreeMap<(i64, u64), u32>,
    /// See [`IndexedItems::replayed_fresh_items`].
    replayed_items: Option<BTreeSet<u64>>,
    /// This shard's share of [`MAX_COMPARED_ITEMS`].
    max_compared: usize,
}

impl ChannelIndex for FreshIndex {
    fn search<'a>(&'a self, query: &'a CompositeQuery, items: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        let max_profile_weight = query.profile.iter().map(|(_, weight)| *weight).fold(f32::MIN_POSITIVE, f32::max);
        Box::new(FreshSearch { index: self, query, items, profiles: query.profile_lookup(), max_profile_weight })
    }

    fn insert(&mut self, number: u32, entry: &ItemEntry) {
        if let Some(availability) = &entry.availability
            && entry.positives <= MAX_FEW_LIKES
            && self.replayed_items.as_ref().is_none_or(|items| items.contains(&entry.fingerprint))
            && !entry.terms.is_empty()
        {
            self.by_date.insert((availability.start, entry.fingerprint), number);
        }
    }

    fn remove(&mut self, _: u32, entry: &ItemEntry) {
        if let Some(availability) = &entry.availability {
            self.by_date.remove(&(availability.start, entry.fingerprint));
        }
    }
}

struct FreshSearch<'a> {
    index: &'a FreshIndex,
    query: &'a CompositeQuery,
    items: &'a IndexedItems,
    profiles: &'a ProfileLookup,
    max_profile_weight: f32,
}

impl FreshSearch<'_> {
    /// Returns the numbers of the items that are compared with the profile.
    fn newest_items(&self, request: &CandidateRequest<'_>, now_ms: i64) -> Vec<u32> {
        let newest = self.index.by_date.range(..=(now_ms, u64::MAX)).rev().map(|(_, number)| *number);
        let young = newest.take_while(|number| self.items.entry(*number).age_days(now_ms) <= Some(MAX_AGE_DAYS));
        if !self.items.is_in_training {
            let tested = young.take(MAX_TESTS_PER_COMPARED_ITEM * self.index.max_compared);
            return tested.filter(|number| request.is_allowed(*number)).take(self.index.max_compared).collect();
        }
        // A job lists a bounded number of items. Reading them all gives one result on any number of nodes.
        young.filter(|number| !request.is_excluded(*number)).collect()
    }
}

impl ChannelSearch for FreshSearch<'_> {
    fn propose(&self, request: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        let Some(now_ms) = self.query.counts_time_ms.filter(|_| self.query.is_personal()) else {
            return Ok(Vec::new());
        };
        let mut list = CandidateList::new(request.depth);
        for number in self.newest_items(request, now_ms) {
            let entry = self.items.entry(number);
            let Some(age_days) = entry.age_days(now_ms).filter(|_| !entry.is_unavailable(now_ms)) else { continue };
            let similarity = self.profiles.similarities(&entry.terms).history;
            let score = (BASE_SIMILARITY + similarity.max(0.0)) / (1.0 + age_days).sqrt();
            if score >= list.min_score() {
                list.offer(Candidate::new(self.items, number, score));
            }
        }
        Ok(vec![list])
    }

    fn score(&self, number: u32, scores: &mut ChannelScores) {
        let entry = self.items.entry(number);
        if entry.positives > MAX_FEW_LIKES {
            return;
        }
        if entry.availability.is_some() {
            let terms = entry.terms.iter().filter(|(_, weight)| *weight > 0.0);
            let strongest = terms.map(|(term, _)| self.profiles.weights(*term).history).fold(0.0, f32::max);
            scores.strongest_term = strongest / self.max_profile_weight;
        }
        if entry.is_trained()
            && let Some(row) = self.index.statistics.vocabulary.cold_start_vector(&entry.terms)
        {
            let user = &self.query.vector;
            scores.content_vector_cosine = dot(user, &row) * inverse_norm(user) * inverse_norm(&row);
        }
    }
}
