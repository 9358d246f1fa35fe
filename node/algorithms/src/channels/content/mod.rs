//! The content channel, which proposes items whose metadata resembles that of the history.
//!
//! Items are TF-IDF vectors of their terms (`docent_model::content`), and an inverted index lists the items of each
//! term. Retrieval reads a bounded number of postings: those of the profile's strongest terms, and of a common term
//! only its champions. Embeddings are scanned, unless the catalog is too large for that, where their axes have postings
//! too. The scores that the ranker sees are always exact.

mod cold_start_list;
mod embedding_rows;
mod profile_lookup;
mod term_extraction;
mod text;
mod text_embedding;
mod unknown_terms;

pub(crate) use profile_lookup::ProfileLookup;
pub(crate) use term_extraction::{
    CATEGORIES_FIELD, MAX_LABEL_BYTES, exact_number_terms, extract_terms, field_terms, named_label_terms, own_id_term,
    text_terms,
};
pub(crate) use text::TextAnalysis;
pub(crate) use text_embedding::{text_width, with_text_embedding};

use super::{
    CandidateList, CandidateRequest, CatalogStatistics, Channel, ChannelIndex, ChannelInput, ChannelScores,
    ChannelSearch, CompositeQuery,
};
use crate::items::{IndexedItems, ItemEntry};
use cold_start_list::ColdStartList;
use docent_index::{SparseScores, prefetch};
use docent_model::arithmetic::exp;
use docent_model::content::{SparseVector, is_unknown_term, popularity_factor};
use docent_types::Result;
use embedding_rows::{AxisTerms, EmbeddingRows};
use foldhash::fast::RandomState;
use profile_lookup::strongest_first;
use std::collections::HashMap;
use std::sync::Arc;
use unknown_terms::UnknownTermPostings;

/// The number of postings that a query reads across all shards if the catalog is small enough to be searched
/// exhaustively. It only limits the cost of a flood of new items.
const MAX_POSTINGS_OF_SMALL_CATALOG: usize = 1 << 22;
/// The number of cold-start items that a query reads per term and shard, however many terms it has.
const MIN_COLD_START_POSTINGS: usize = 16;
/// The number of a profile's strongest terms by which cold-start items are retrieved in a large catalog.
const MAX_COLD_START_TERMS: usize = 64;

/// Proposes items with similar words, tags, categories and embeddings. It is the only channel that finds new items.
pub struct ContentChannel;

impl Channel for ContentChannel {
    fn name(&self) -> &'static str {
        "content"
    }

    fn build_index(&self, input: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        let limits = input.search_limits;
        let max_postings = if limits.is_pruned { limits.max_postings() } else { MAX_POSTINGS_OF_SMALL_CATALOG };
        let CatalogStatistics { vocabulary, projection, .. } = &**input.statistics;
        let max_scanned = limits.max_scanned_embeddings() as f64;
        let is_scanned = !limits.is_pruned || vocabulary.log_item_count().is_some_and(|log| exp(log) <= max_scanned);
        Ok(Box::new(ContentIndex {
            scanned_axes: AxisTerms::new(vocabulary, if is_scanned { projection.axis_count() } else { 0 }),
            trained_embeddings: EmbeddingRows::default(),
            cold_start_embeddings: EmbeddingRows::default(),
            statistics: input.statistics.clone(),
            is_pruned: limits.is_pruned,
            champions: HashMap::default(),
            cold_start_postings: HashMap::default(),
            trained_unknown_terms: UnknownTermPostings::default(),
            cold_start_unknown_terms: UnknownTermPostings::default(),
            max_postings,
            max_cold_start_postings: (max_postings as f64 * input.catalog_share) as usize,
            catalog_share: input.catalog_share,
            is_in_training: input.items.is_in_training,
        }))
    }
}

/// A cold-start item in the list of one term. Postings are ordered by weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ColdStartPosting {
    /// The weight as a multiple of 2^-24, which makes it an integer that can be ordered.
    scaled_weight: i32,
    /// Orders equal weights in the same way on every replica.
    fingerprint: u64,
    number: u32,
}

impl ColdStartPosting {
    const WEIGHT_SCALE: f32 = (1 << 24) as f32;

    fn new(number: u32, entry: &ItemEntry, weight: f32) -> ColdStartPosting {
        let scaled_weight = (weight * Self::WEIGHT_SCALE) as i32;
        ColdStartPosting { scaled_weight, fingerprint: entry.fingerprint, number }
    }

    fn weight(&self) -> f32 {
        self.scaled_weight as f32 / Self::WEIGHT_SCALE
    }
}

#[derive(Debug)]
struct ContentIndex {
    statistics: Arc<CatalogStatistics>,
    /// True if the catalog is so large that retrieval is approximate.
    is_pruned: bool,
    /// The terms that have no postings, because the two matrices of embeddings hold them.
    scanned_axes: AxisTerms,
    trained_embeddings: EmbeddingRows,
    cold_start_embeddings: EmbeddingRows,
    /// The trained champions of each term, as (number, weight) pairs in any order.
    champions: HashMap<u32, Vec<(u32, f32)>, RandomState>,
    /// The cold-start items of each term.
    cold_start_postings: HashMap<u32, ColdStartList, RandomState>,
    trained_unknown_terms: UnknownTermPostings,
    cold_start_unknown_terms: UnknownTermPostings,
    /// The number of champions that a query reads across all shards.
    max_postings: usize,
    /// The number of cold-start postings that a query reads on this shard.
    max_cold_start_postings: usize,
    /// The shard's fraction of the catalog, from 0 to 1.
    catalog_share: f64,
    /// A job indexes a bounded number of cold-start items. It reads all postings of a term, which gives one result on any
    /// number of nodes.
    is_in_training: bool,
}

/// Iterates over those of an item's terms that are in the vocabulary and have postings, with their weights.
fn posted_terms<'a>(entry: &'a ItemEntry, scanned_axes: &'a AxisTerms) -> impl Iterator<Item = (u32, f32)> {
    entry.terms.iter().copied().filter(|(term, _)| !is_unknown_term(*term) && !scanned_axes.contains(*term))
}

impl ContentIndex {
    /// Returns a table with room for `posting_count` additions, in which the items of `rows` have their similarity to
    /// the axes of `profile`.
    fn score_embeddings(
        &self,
        rows: &EmbeddingRows,
        profile: &[(u32, f32)],
        posting_count: usize,
        item_count: usize,
    ) -> SparseScores {
        let Some(query) = self.scanned_axes.quantize(profile) else {
            return SparseScores::new(posting_count, item_count);
        };
        let mut scores = SparseScores::new(posting_count + rows.len(), item_count);
        rows.add_products(&query, &mut scores);
        scores
    }

    /// Scores the champions of the first terms of `profile`. The choice of terms uses the vocabulary's counts and
    /// not this shard's, so that every shard uses the same terms.
    fn score_champions(&self, profile: &[(u32, f32)], item_count: usize) -> SparseScores {
        let unknown_products = self.trained_unknown_terms.products(profile, false);
        let mut lists = Vec::with_capacity(profile.len());
        let mut catalog_postings = 0;
        for &(term, factor) in profile.iter().filter(|(term, _)| !self.scanned_axes.contains(*term)) {
            if catalog_postings >= self.max_postings {
                break;
            }
            catalog_postings += self.statistics.vocabulary.champion_count(term);
            if let Some(postings) = self.champions.get(&term) {
                prefetch(&postings[..]);
                lists.push((postings, factor));
            }
        }

        let posting_count: usize = lists.iter().map(|(postings, _)| postings.len()).sum();
        let posting_count = posting_count + unknown_products.len();
        let mut scores = self.score_embeddings(&self.trained_embeddings, profile, posting_count, item_count);
        scores.add_all(&unknown_products, 1.0);
        for (postings, factor) in lists {
            scores.add_all(postings, factor);
        }
        scores
    }

    /// Scores the cold-start items that contribute most to each of the first terms of `profile`.
    fn score_cold_start_items(
        &self,
        whole_profile: &[(u32, f32)],
        request: &CandidateRequest<'_>,
        item_count: usize,
    ) -> SparseScores {
        let max_terms = if self.is_pruned { MAX_COLD_START_TERMS } else { usize::MAX };
        let posted = whole_profile.iter().copied().filter(|(term, _)| !self.scanned_axes.contains(*term));
        let profile = &Vec::from_iter(posted.take(max_terms));
        let mut per_term = self.max_cold_start_postings / profile.len().max(1);
        // Without a filter, a term's postings beyond twice the length of the list hardly ever enter it.
        if self.is_pruned && request.exclusions.allowed_items.is_none() {
            per_term = per_term.min(2 * self.cold_start_depth(request));
        }
        let per_term = if self.is_in_training { usize::MAX } else { per_term.max(MIN_COLD_START_POSTINGS) };
        let mut lists = Vec::with_capacity(profile.len());
        for &(term, factor) in profile {
            let Some(list) = self.cold_start_postings.get(&term) else { continue };
            let postings = list.best(factor, per_term);
            prefetch(&postings[..]);
            lists.push((postings, factor));
        }

        let unknown_products = self.cold_start_unknown_terms.products(profile, self.is_in_training);
        let posting_count: usize = lists.iter().map(|(postings, _)| postings.len()).sum();
        let posting_count = posting_count + unknown_products.len();
        let mut scores = self.score_embeddings(&self.cold_start_embeddings, whole_profile, posting_count, item_count);
        scores.add_all(&unknown_products, 1.0);
        for (postings, factor) in lists {
            scores.add_all(&postings, factor);
        }
        scores
    }

    /// Returns the length of this shard's list of cold-start candidates. A response may consist of them alone, so the
    /// list has twice the shard's share of it. A filter may select the items of any one shard.
    fn cold_start_depth(&self, request: &CandidateRequest<'_>) -> usize {
        let share = if request.exclusions.allowed_items.is_some() { 1.0 } else { (2.0 * self.catalog_share).min(1.0) };
        request.depth.max((request.limit as f64 * share).ceil() as usize)
    }

    /// Iterates over the terms of which a trained item is a champion, with their weights.
    fn champion_terms<'a>(
        statistics: &'a CatalogStatistics,
        scanned_axes: &'a AxisTerms,
        entry: &'a ItemEntry,
    ) -> impl Iterator<Item = (u32, f32)> {
        let factor = popularity_factor(entry.positives, entry.fingerprint);
        let vocabulary = &statistics.vocabulary;
        posted_terms(entry, scanned_axes).filter(move |(term, weight)| vocabulary.is_champion(*term, *weight, factor))
    }
}

impl ChannelIndex for ContentIndex {
    fn search<'a>(&'a self, query: &'a CompositeQuery, items: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        Box::new(ContentSearch { index: self, query, items, profiles: query.profile_lookup() })
    }

    fn insert(&mut self, number: u32, entry: &ItemEntry) {
        if let Some(weights) = self.scanned_axes.quantize(&entry.terms) {
            let rows = if entry.is_trained() { &mut self.trained_embeddings } else { &mut self.cold_start_embeddings };
            rows.insert(number, weights);
        }
        if entry.is_trained() {
            self.trained_unknown_terms.insert(number, entry);
            for (term, weight) in Self::champion_terms(&self.statistics, &self.scanned_axes, entry) {
                self.champions.entry(term).or_default().push((number, weight));
            }
        } else {
            self.cold_start_unknown_terms.insert(number, entry);
            for (term, weight) in posted_terms(entry, &self.scanned_axes) {
                self.cold_start_postings.entry(term).or_default().insert(ColdStartPosting::new(number, entry, weight));
            }
        }
    }

    fn remove(&mut self, number: u32, entry: &ItemEntry) {
        if entry.is_trained() {
            self.trained_embeddings.remove(number);
            self.trained_unknown_terms.remove(number, entry);
            for (term, _) in Self::champion_terms(&self.statistics, &self.scanned_axes, entry) {
                if let Some(postings) = self.champions.get_mut(&term) {
                    postings.retain(|(other, _)| *other != number);
                }
            }
        } else {
            self.cold_start_embeddings.remove(number);
            self.cold_start_unknown_terms.remove(number, entry);
            for (term, weight) in posted_terms(entry, &self.scanned_axes) {
                if let Some(postings) = self.cold_start_postings.get_mut(&term) {
                    postings.remove(&ColdStartPosting::new(number, entry, weight));
                }
            }
        }
    }
}

struct ContentSearch<'a> {
    index: &'a ContentIndex,
    query: &'a CompositeQuery,
    items: &'a IndexedItems,
    profiles: &'a ProfileLookup,
}

impl ContentSearch<'_> {
    /// Returns the sum of the two profiles, by which trained items are retrieved, strongest term first.
    fn combined_profile(&self) -> SparseVector {
        let mut terms = self.profiles.strongest_of_sum.clone();
        // Fragments have long lists, and other channels find the trained items that go with a user's trained items.
        if self.query.has_trained_item && self.query.similarity_evidence.is_none() {
            let whole_term_count = self.index.statistics.vocabulary.whole_term_count();
            terms.retain(|(term, _)| *term < whole_term_count || is_unknown_term(*term));
        }
        terms
    }
}

impl ChannelSearch for ContentSearch<'_> {
    fn propose(&self, request: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        let trained = self.index.score_champions(&self.combined_profile(), self.items.len());
        // Cold-start items get a list of their own, because few other channels can find them.
        let cold_start =
            self.index.score_cold_start_items(&self.profiles.strongest_of_history, request, self.items.len());
        let mut lists = vec![
            request.top_candidates(request.depth, &trained),
            request.top_candidates(self.index.cold_start_depth(request), &cold_start),
        ];
        let attribute_profile = strongest_first(self.query.preferred_terms.attribute_profile());
        if self.query.is_personal() && !attribute_profile.is_empty() {
            let cold_start = self.index.score_cold_start_items(&attribute_profile, request, self.items.len());
            lists.push(request.top_candidates(self.index.cold_start_depth(request), &cold_start));
            let trained = self.index.score_champions(&attribute_profile, self.items.len());
            lists.push(request.top_candidates(request.depth, &trained));
        }
        Ok(lists)
    }

    fn prefetch(&self, number: u32) {
        prefetch(&self.items.entry(number).terms[..]);
    }

    fn score(&self, number: u32, scores: &mut ChannelScores) {
        let similarities = self.profiles.similarities(&self.items.entry(number).terms);
        scores.content = similarities.history;
        scores.recent_content = similarities.recent;
    }
}
