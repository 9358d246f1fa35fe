//! TF-IDF vectors of items, and their projection into the space of a collaborative model.
//!
//! A term's weight is `frequency * ln((item count + 1) / items with the term)^1.5`. Vectors are only partly normalized,
//! because an item with few terms would otherwise match by accident (Singhal, Buckley and Mitra, *Pivoted document
//! length normalization*, 1996).
//!
//! Each frequent term also has a centroid: the mean direction of the trained rows of its items, minus the mean
//! direction of all items. An item without likes gets the weighted sum of its terms' centroids as its row. The
//! exponents were tuned on citeulike's `cold_item_val` split.
//!
//! # Term numbers
//!
//! *Whole terms* (words, labels and the axes of embeddings) come first, and then *fragments* of words. A term that is not
//! in the vocabulary is *unknown*, and gets a large number from its hash, so that words which first appear after the
//! training match each other. A model without the extension has only whole terms.
//!
//! # Champion lists
//!
//! In a large catalog a common term has very many items. Retrieval then reads only the term's *champions*: the items
//! with the highest *impact*, which is the term's weight in the item times a measure of the item's popularity (Manning,
//! Raghavan and Schütze, *Introduction to Information Retrieval*, 7.1.3 and 7.1.4). The vocabulary stores the minimum
//! impact of each term, so whether an item is a champion does not depend on the other items of its shard.

use crate::arithmetic::{add_scaled, dot, exp, inverse_norm, ln, power, with_norm};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::ops::Range;
use std::sync::OnceLock;

/// The vocabulary keeps this many terms, or as many as there are items if that is more.
const MIN_TERM_LIMIT: usize = 1 << 18;
/// The upper bound of that limit. Term numbers are sent as `f32` values, which represent numbers up to 2^24 exactly.
const MAX_TERM_LIMIT: usize = 1 << 24;
/// An item's vector keeps at most this many terms, those with the largest weights.
const MAX_ITEM_TERMS: usize = 128;
/// The limit on the values of all centroids together. It allows 16,384 centroids of 64 dimensions.
const MAX_CENTROID_VALUES: usize = 1 << 20;
/// The bit of a term's hash that marks a fragment of a word.
pub const FRAGMENT_BIT: u64 = 1 << 63;
/// The numbers of unknown terms. They are the bit patterns of negative, normal `f32` values; see [`term_to_float`].
const UNKNOWN_TERM_NUMBERS: Range<u32> = 0x8080_0000..0xff00_0000;
/// An item's vector has at most this many unknown terms in addition to the others.
const MAX_UNKNOWN_ITEM_TERMS: usize = 64;
/// The limit on the norm of an item's unknown terms, relative to that of its other terms or of an average item. A new
/// word can outweigh a known one, but unique values such as addresses and serial numbers cannot drown the rest.
const MAX_UNKNOWN_NORM_RATIO: f32 = 1.25;
/// Embeddings keep this share of their weight, so that they still decide where items have only a broad category.
const MIN_EMBEDDING_FACTOR: f32 = 0.25;
/// A lower bound on the logarithm of how many items there are for each one with a term, where it is a divisor.
const MIN_RARITY: f64 = 0.1;

/// Returns true if the term with this number is not in the vocabulary.
pub fn is_unknown_term(term: u32) -> bool {
    term >= UNKNOWN_TERM_NUMBERS.start
}

fn unknown_term_number(hash: u64) -> u32 {
    UNKNOWN_TERM_NUMBERS.start + (hash % UNKNOWN_TERM_NUMBERS.len() as u64) as u32
}

/// The larger exponent suits content that complements other channels. Alone, it does better with the usual one.
fn idf_exponent(has_trained_items: bool) -> f64 {
    if has_trained_items { 1.5 } else { 1.0 }
}

/// Represents a term's number exactly as a finite `f32`.
pub fn term_to_float(term: u32) -> f32 {
    if is_unknown_term(term) { f32::from_bits(term) } else { term as f32 }
}

/// Reverses [`term_to_float`].
pub fn term_from_float(value: f32) -> u32 {
    if value < 0.0 { value.to_bits() } else { value as u32 }
}

/// The hash and frequency of each distinct term of an item. Terms from an [embedding](crate::embedding) may have
/// negative frequencies.
pub type TermFrequencies = Vec<(u64, f32)>;
/// Pairs of a term's number in a [`Vocabulary`] and its weight, sorted by number.
pub type SparseVector = Vec<(u32, f32)>;

/// The number of items that have each term. Counts of disjoint sets of items can be merged in any order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TermCounts(Vec<(u64, u32)>);

impl TermCounts {
    /// Counts the terms of a sample of items. Each sampled item represents `items_per_entry` items of the catalog.
    pub fn from_items<'a>(items: impl Iterator<Item = &'a TermFrequencies>, items_per_entry: f64) -> TermCounts {
        // Every item has a value on every axis of an embedding. Counting only positive values keeps the axis's inverse
        // document frequency above 0.
        let present = items.flatten().filter(|(_, frequency)| *frequency > 0.0);
        let TermCounts(mut counts) = TermCounts::from_pairs(present.map(|(hash, _)| (*hash, 1)).collect());
        for (_, count) in &mut counts {
            *count = (f64::from(*count) * items_per_entry) as u32;
        }
        TermCounts(counts)
    }

    /// Sums the counts of disjoint sets of items.
    pub fn merge(parts: impl Iterator<Item = TermCounts>) -> TermCounts {
        TermCounts::from_pairs(parts.flat_map(|counts| counts.0).collect())
    }

    fn from_pairs(mut pairs: Vec<(u64, u32)>) -> TermCounts {
        pairs.sort_unstable();
        let by_term = pairs.chunk_by(|a, b| a.0 == b.0);
        TermCounts(by_term.map(|pairs| (pairs[0].0, pairs.iter().map(|(_, count)| count).sum())).collect())
    }
}

/// An item of the random sample on which a [`Vocabulary`] is fitted.
#[derive(Clone, Copy, Debug)]
pub struct SampledItem<'a> {
    pub terms: &'a TermFrequencies,
    /// The item's trained vector.
    pub row: &'a [f32],
    /// See [`popularity_factor`].
    pub popularity_factor: f32,
}

/// The items of a catalog that have no trained row.
#[derive(Clone, Copy, Debug, Default)]
pub struct UntrainedItems<'a> {
    pub count: usize,
    /// The terms of a random sample of them.
    pub sample: &'a [TermFrequencies],
}

/// What a [`Vocabulary`] needs for fragments and unknown terms.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct VocabularyExtension {
    whole_term_count: u32,
    /// The inverse document frequency that is assumed for an unknown term.
    unknown_idf: f32,
}

/// Returns the factor by which an item's term weights are multiplied to give their impacts. It grows with the logarithm
/// of the item's positives, and the fingerprint breaks ties.
pub fn popularity_factor(positives: u32, fingerprint: u64) -> f32 {
    let tie_break = (fingerprint % 1_024) as f64 / 1_024.0;
    ln(2.0 + f64::from(positives) + tie_break) as f32
}

/// The terms that occur in at least two items. Each kind is numbered in order of decreasing frequency.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Vocabulary {
    /// The hash, number and inverse document frequency of each term, sorted by hash.
    terms: Vec<(u64, u32, f32)>,
    /// The approximate length of each term's champion list (the items that retrieval reads for the term), by term
    /// number.
    champion_counts: Vec<u32>,
    /// The minimum impact (term weight times popularity factor) that puts an item on a term's champion list, by term
    /// number. Rarer terms have no entry, and all their items are on their lists.
    min_impacts: Vec<f32>,
    /// The number of terms that occur in at least two items, but exceeded the limit on the vocabulary's size.
    dropped_term_count: u64,
    /// The mean norm of the items' TF-IDF vectors before normalization.
    pivot: f32,
    /// The centroids, indexed by term number. Rare terms have higher numbers than the last entry, and no centroid.
    centroids: Vec<Vec<f32>>,
    /// The mean norm of the trained rows, to which cold-start vectors are scaled.
    row_norm: f32,
    /// `None` in a model of whole terms. The layout of this struct is released, so the caller stores the extension separately.
    #[serde(skip)]
    pub extension: Option<VocabularyExtension>,
    #[serde(skip)]
    buckets: TermBuckets,
}

/// The position in a vocabulary's terms at which each range of hashes starts, and then the end of the last. Every node
/// looks up every term of its items for each version, and a search of all terms would miss the cache many times.
#[derive(Clone, Debug, Default)]
struct TermBuckets(OnceLock<Vec<u32>>);

impl TermBuckets {
    /// Returns the few positions at which `hash` can be. The hashes of `terms` must not change after the first call.
    fn positions(&self, terms: &[(u64, u32, f32)], hash: u64) -> Range<usize> {
        let bits = terms.len().max(2).ilog2();
        let bucket_of = |hash: u64| (hash >> (u64::BITS - bits)) as usize;
        let starts = self.0.get_or_init(|| {
            let mut starts = vec![0u32; (1 << bits) + 1];
            for (hash, ..) in terms {
                starts[bucket_of(*hash) + 1] += 1;
            }
            for bucket in 1..starts.len() {
                starts[bucket] += starts[bucket - 1];
            }
            starts
        });
        let bucket = bucket_of(hash);
        starts[bucket] as usize..starts[bucket + 1] as usize
    }
}

/// The buckets follow from the terms, so vocabularies are equal whether or not they have computed theirs yet.
impl PartialEq for TermBuckets {
    fn eq(&self, _: &TermBuckets) -> bool {
        true
    }
}

/// An item's TF-IDF weights before normalization.
struct ItemWeights {
    known: SparseVector,
    unknown: SparseVector,
}

impl Vocabulary {
    /// Builds the vocabulary of a catalog from the `counts` of all its terms and from a random `sample` of its
    /// `trained_count` trained items. Each term gets about `max_champions` champions at most. The hashes below
    /// `axis_count` are the axes of embeddings.
    pub fn fit(
        counts: TermCounts,
        trained_count: usize,
        sample: &[SampledItem<'_>],
        untrained: UntrainedItems<'_>,
        axis_count: u64,
        max_champions: u32,
    ) -> Vocabulary {
        let item_count = trained_count + untrained.count;
        let idf = |count: f64| power(ln((item_count + 1) as f64 / count), idf_exponent(trained_count > 0)) as f32;

        let TermCounts(mut counts) = counts;
        counts.retain(|(_, count)| *count > 1);
        counts.sort_by_key(|(_, count)| Reverse(*count));
        let term_limit = item_count.clamp(MIN_TERM_LIMIT, MAX_TERM_LIMIT);
        let dropped_term_count = counts.len().saturating_sub(term_limit) as u64;
        counts.truncate(term_limit);
        counts.sort_by_key(|(hash, _)| hash & FRAGMENT_BIT);
        let extension = Some(VocabularyExtension {
            whole_term_count: counts.partition_point(|(hash, _)| hash & FRAGMENT_BIT == 0) as u32,
            unknown_idf: idf(power((item_count + 1) as f64, 1.0 / 3.0)),
        });

        let mut terms = Vec::with_capacity(counts.len());
        for (number, (hash, count)) in (0..).zip(&counts) {
            terms.push((*hash, number, idf(f64::from(*count))));
        }
        terms.sort_unstable_by_key(|(hash, ..)| *hash);

        let row_norm = mean_nonzero_norm(sample.iter().map(|item| dot(item.row, item.row).sqrt()));
        let champion_counts = counts.iter().map(|(_, count)| max_champions.min(*count)).collect();
        let mut vocabulary =
            Vocabulary { terms, champion_counts, dropped_term_count, row_norm, extension, ..Vocabulary::default() };
        let sampled_terms = sample.iter().map(|item| item.terms).chain(untrained.sample);
        vocabulary.limit_embedding_weight(sampled_terms.clone(), axis_count);
        vocabulary.pivot = mean_nonzero_norm(sampled_terms.map(|terms| norm(&vocabulary.tf_idf(terms).known)));
        vocabulary.centroids = vocabulary.centroids(sample);
        let common_term_count = counts.iter().rposition(|(_, count)| *count > max_champions).map_or(0, |last| last + 1);
        let sampled_champions = (max_champions as usize * sample.len()).div_ceil(trained_count.max(1));
        vocabulary.min_impacts = vocabulary.min_impacts(sample, common_term_count, sampled_champions);
        // The rare whole terms lie between the common ones and the common fragments.
        for (min_impact, (_, count)) in vocabulary.min_impacts.iter_mut().zip(&counts) {
            if *count <= max_champions {
                *min_impact = 0.0;
            }
        }
        vocabulary
    }

    /// Lowers the weight of the embeddings' axes to that of a typical item's other terms, if it is higher. Words and
    /// embeddings make different mistakes, which cancel only if neither outweighs the other.
    fn limit_embedding_weight<'a>(&mut self, sample: impl Iterator<Item = &'a TermFrequencies>, axis_count: u64) {
        let mut embedding_norms = Vec::new();
        let mut other_norms = Vec::new();
        for terms in sample.filter(|terms| terms.iter().any(|(hash, _)| *hash < axis_count)) {
            let (axes, others): (TermFrequencies, TermFrequencies) =
                terms.iter().copied().partition(|(hash, _)| *hash < axis_count);
            embedding_norms.push(norm(&self.tf_idf(&axes).known));
            other_norms.push(norm(&self.tf_idf(&others).known));
        }
        let ratio = mean_nonzero_norm(other_norms.into_iter()) / mean_nonzero_norm(embedding_norms.into_iter());
        for (_, _, idf) in self.terms.iter_mut().take_while(|(hash, ..)| *hash < axis_count) {
            *idf *= ratio.clamp(MIN_EMBEDDING_FACTOR, 1.0);
        }
    }

    /// Returns, for each of the first `term_count` terms, the impact that `champion_count` items of the sample
    /// reach.
    fn min_impacts(&self, sample: &[SampledItem<'_>], term_count: usize, champion_count: usize) -> Vec<f32> {
        if term_count == 0 {
            return Vec::new();
        }
        let mut impacts_by_term = vec![Vec::new(); term_count];
        for item in sample {
            for (term, weight) in self.vector(item.terms) {
                let Some(impacts) = impacts_by_term.get_mut(term as usize) else { break };
                impacts.push(weight.abs() * item.popularity_factor);
            }
        }
        let mut min_impacts = Vec::with_capacity(term_count);
        for mut impacts in impacts_by_term {
            impacts.sort_unstable_by(|a, b| b.total_cmp(a));
            min_impacts.push(impacts.get(champion_count.saturating_sub(1)).copied().unwrap_or(0.0));
        }
        min_impacts
    }

    /// Returns true if an item with this weight for a term, and with this [`popularity_factor`], is on the term's
    /// champion list, which holds the items that retrieval reads for the term.
    pub fn is_champion(&self, term: u32, weight: f32, popularity_factor: f32) -> bool {
        self.min_impacts.get(term as usize).is_none_or(|min_impact| weight.abs() * popularity_factor >= *min_impact)
    }

    /// Returns the approximate length of a term's champion list (the items that retrieval reads for the term) in the
    /// whole catalog.
    pub fn champion_count(&self, term: u32) -> usize {
        self.champion_counts.get(term as usize).map_or(0, |count| *count as usize)
    }

    /// Returns the number of terms.
    pub fn term_count(&self) -> usize {
        self.terms.len()
    }

    /// Returns the number of whole terms. Fragments and unknown terms have this number or a higher one.
    pub fn whole_term_count(&self) -> u32 {
        self.extension.map_or(self.terms.len() as u32, |extension| extension.whole_term_count)
    }

    /// Returns true if the term with this hash is in the vocabulary.
    pub fn contains(&self, hash: u64) -> bool {
        self.look_up(hash).is_some()
    }

    /// Returns the number that the term with this hash has in an item's vector.
    pub fn term_number(&self, hash: u64) -> u32 {
        self.look_up(hash).map_or_else(|| unknown_term_number(hash), |(number, _)| number)
    }

    /// Returns the natural logarithm of the number of items in the catalog at training time, if the model tells it.
    pub fn log_item_count(&self) -> Option<f64> {
        // An unknown term is weighted as if the cube root of all items had it.
        let unknown_idf = f64::from(self.extension?.unknown_idf);
        let root = 1.0 / idf_exponent(!self.centroids.is_empty());
        Some(if unknown_idf > 0.0 { 1.5 * power(unknown_idf, root) } else { 0.0 })
    }

    /// Returns the number of items that had each term, by term number. The stored layout lacks the counts, so they are
    /// recovered from the inverse document frequencies. The axes of embeddings get 0, since sharing one means nothing.
    pub fn item_counts(&self, axis_count: u64) -> Vec<u32> {
        let mut counts = vec![1; self.terms.len()];
        let Some(log_item_count) = self.log_item_count() else { return counts };
        let root = 1.0 / idf_exponent(!self.centroids.is_empty());
        let log_rarity = |idf: f32| if idf > 0.0 { power(f64::from(idf), root) } else { 0.0 };
        for (hash, number, idf) in &self.terms {
            if let Some(count) = counts.get_mut(*number as usize) {
                let recovered = exp(log_rarity(*idf) - log_item_count).recip().round() as u32;
                *count = if *hash < axis_count { 0 } else { recovered };
            }
        }
        counts
    }

    /// Takes back the share `strength`, from 0 to 1, of the extra weight that rare terms have beside other channels.
    /// `item_counts` are the [`Self::item_counts`]. Only `profile` changes, so it makes up for the items' side too. The
    /// axes of embeddings keep their weights, and the profile's own item keeps its score.
    pub fn reduce_weight_of_rarity(&self, profile: &mut SparseVector, item_counts: &[u32], strength: f32) {
        let exponent = idf_exponent(!self.centroids.is_empty());
        let correction = 2.0 * (exponent - idf_exponent(false)) * f64::from(strength);
        let Some(extension) = self.extension.filter(|_| correction > 0.0) else { return };
        let unknown_rarity = power(f64::from(extension.unknown_idf), 1.0 / exponent);
        let log_item_count = 1.5 * unknown_rarity;

        let mut factors = Vec::with_capacity(profile.len());
        let mut old_score = 0.0;
        let mut new_score = 0.0;
        for (index, (term, weight)) in profile.iter().enumerate() {
            let rarity = match item_counts.get(*term as usize) {
                Some(0) => continue,
                Some(count) => (log_item_count - ln(f64::from(*count))).max(MIN_RARITY),
                None => unknown_rarity,
            };
            let factor = power(rarity, correction).recip() as f32;
            old_score += weight * weight;
            new_score += weight * weight * factor;
            factors.push((index, factor));
        }
        for (index, factor) in factors {
            profile[index].1 *= factor * old_score / new_score;
        }
    }

    /// Returns a term's number and inverse document frequency.
    fn look_up(&self, hash: u64) -> Option<(u32, f32)> {
        let bucket = &self.terms[self.buckets.positions(&self.terms, hash)];
        let (_, number, idf) = bucket[bucket.binary_search_by_key(&hash, |(hash, ..)| *hash).ok()?];
        Some((number, idf))
    }

    /// Returns the number of terms that were left out because the vocabulary was full. They are the rarest ones.
    pub fn dropped_term_count(&self) -> u64 {
        self.dropped_term_count
    }

    fn centroids(&self, items: &[SampledItem<'_>]) -> Vec<Vec<f32>> {
        let Some(first) = items.first() else { return Vec::new() };
        let dim = first.row.len().max(1);
        let mut center = vec![0.0; dim];
        for SampledItem { row, .. } in items {
            add_scaled(&mut center, inverse_norm(row) / items.len() as f32, row);
        }

        // Each count starts at 2, as if two items lay at the center. This shrinks the centroids of rare terms.
        let mut sums =
            vec![(vec![0.0; dim], 2.0f32); (self.whole_term_count() as usize).min(MAX_CENTROID_VALUES / dim)];
        for SampledItem { terms, row, .. } in items {
            let mut direction = with_norm(row.to_vec(), 1.0);
            add_scaled(&mut direction, -1.0, &center);
            for (term, weight) in self.tf_idf(terms).known {
                let Some((sum, count)) = sums.get_mut(term as usize) else { break };
                add_scaled(sum, weight.signum(), &direction);
                *count += 1.0;
            }
        }
        sums.into_iter().map(|(sum, count)| sum.into_iter().map(|value| value / count).collect()).collect()
    }

    fn tf_idf(&self, terms: &TermFrequencies) -> ItemWeights {
        let mut known = SparseVector::with_capacity(terms.len());
        let mut unknown = SparseVector::new();
        for &(hash, frequency) in terms {
            if let Some((number, idf)) = self.look_up(hash) {
                known.push((number, frequency * idf));
            } else if let Some(extension) = self.extension {
                unknown.push((unknown_term_number(hash), frequency * extension.unknown_idf));
            }
        }
        ItemWeights { known: top_terms(known, MAX_ITEM_TERMS), unknown: top_terms(unknown, MAX_UNKNOWN_ITEM_TERMS) }
    }

    /// Returns an item's TF-IDF vector. Its norm is 1 if the item has an average amount of content, and grows with the
    /// fourth root of the amount.
    pub fn vector(&self, terms: &TermFrequencies) -> SparseVector {
        let ItemWeights { known, mut unknown } = self.tf_idf(terms);
        unknown.dedup_by_key(|(term, _)| *term);
        let max_unknown_norm = MAX_UNKNOWN_NORM_RATIO * norm(&known).max(self.pivot);
        let unknown_factor = max_unknown_norm / norm(&unknown).max(max_unknown_norm);
        let vector = [known, scaled(unknown, unknown_factor)].concat();
        let length = norm(&vector);
        scaled(vector, (length / self.pivot).sqrt().sqrt() / length)
    }

    /// Returns a row for an untrained item with this TF-IDF vector, or `None` if its terms give no direction.
    pub fn cold_start_vector(&self, vector: &SparseVector) -> Option<Vec<f32>> {
        if self.extension.is_some() && self.has_mostly_untrained_terms(vector) {
            return None;
        }
        let mut row = vec![0.0; self.centroids.first()?.len()];
        for (term, weight) in vector {
            if let Some(centroid) = self.centroids.get(*term as usize) {
                add_scaled(&mut row, *weight, centroid);
            }
        }
        (inverse_norm(&row) > 0.0).then(|| with_norm(row, self.row_norm))
    }

    /// Returns true if most of the weight of an item's frequent terms is on those that no trained item has. The rest would
    /// mislead: in a shop that has sold only lamps, a "small tent" would get the row of the small lamps.
    fn has_mostly_untrained_terms(&self, vector: &SparseVector) -> bool {
        let mut total = 0.0;
        let mut untrained = 0.0;
        for (term, weight) in vector {
            let Some(centroid) = self.centroids.get(*term as usize) else { break };
            total += weight * weight;
            if centroid.iter().all(|value| *value == 0.0) {
                untrained += weight * weight;
            }
        }
        untrained > total / 2.0
    }

    /// Returns true if every number is finite and every centroid has `dim` values.
    pub fn is_valid(&self, dim: usize) -> bool {
        let weights = self.terms.iter().map(|(.., idf)| idf).chain([&self.pivot, &self.row_norm]);
        self.centroids.iter().all(|centroid| centroid.len() == dim)
            && self.extension.is_none_or(|extension| extension.unknown_idf.is_finite())
            && weights.chain(&self.min_impacts).chain(self.centroids.iter().flatten()).all(|value| value.is_finite())
    }
}

/// Returns a user's content profile: the weighted sum of the items' unit vectors, truncated to the `max_terms` largest
/// terms and normalized to length 1.
pub fn content_profile(items: &[(&SparseVector, f32)], max_terms: usize) -> SparseVector {
    let mut entries: SparseVector = Vec::with_capacity(items.iter().map(|(item, _)| item.len()).sum());
    for (item, item_weight) in items {
        let factor = item_weight / norm(item);
        entries.extend(item.iter().map(|(term, weight)| (*term, weight * factor)));
    }
    entries.sort_by_key(|(term, _)| *term);
    let sums = entries
        .chunk_by(|a, b| a.0 == b.0)
        .map(|term_entries| (term_entries[0].0, term_entries.iter().map(|(_, weight)| weight).sum()));
    let profile = top_terms(sums.collect(), max_terms);
    let length = norm(&profile);
    scaled(profile, 1.0 / length)
}

/// Returns the dot product of two sparse vectors.
pub fn similarity(a: &SparseVector, b: &SparseVector) -> f32 {
    a.iter().filter_map(|(term, weight)| Some(weight * term_weight(b, *term)?)).sum()
}

fn term_weight(vector: &SparseVector, term: u32) -> Option<f32> {
    let index = vector.binary_search_by_key(&term, |(term, _)| *term).ok()?;
    Some(vector[index].1)
}

/// Keeps the `limit` terms of the largest absolute weight, sorted by term number.
fn top_terms(mut vector: SparseVector, limit: usize) -> SparseVector {
    // The square of a smaller weight could underflow, and callers would then divide by a norm of 0.
    vector.retain(|(_, weight)| weight.abs() > 1e-9);
    if vector.len() > limit {
        vector.select_nth_unstable_by(limit, |a, b| b.1.abs().total_cmp(&a.1.abs()).then(a.0.cmp(&b.0)));
        vector.truncate(limit);
    }
    vector.sort_unstable_by_key(|(term, _)| *term);
    vector
}

fn norm(vector: &SparseVector) -> f32 {
    vector.iter().map(|(_, weight)| weight * weight).sum::<f32>().sqrt()
}

fn scaled(vector: SparseVector, factor: f32) -> SparseVector {
    vector.into_iter().map(|(term, weight)| (term, weight * factor)).collect()
}

/// Returns the mean of the positive norms, or 1 if there are none.
fn mean_nonzero_norm(norms: impl Iterator<Item = f32>) -> f32 {
    let mut sum = 0.0;
    let mut count = 0.0;
    for norm in norms.filter(|norm| *norm > 0.0) {
        sum += f64::from(norm);
        count += 1.0;
    }
    if count > 0.0 { (sum / count) as f32 } else { 1.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fits a vocabulary on all items. Their rows alternate between two axes, and item i has i positives.
    fn fit(terms: &[TermFrequencies], max_champions: u32) -> Vocabulary {
        let rows = [&[2.0, 0.0][..], &[0.0, 2.0]];
        let mut sample = Vec::new();
        for (item, terms) in terms.iter().enumerate() {
            let popularity_factor = popularity_factor(item as u32, 0);
            sample.push(SampledItem { terms, row: rows[item % 2], popularity_factor });
        }
        Vocabulary::fit(
            TermCounts::from_items(terms.iter(), 1.0),
            terms.len(),
            &sample,
            UntrainedItems::default(),
            0,
            max_champions,
        )
    }

    #[test]
    fn an_embedding_weighs_no_more_than_a_short_title() {
        let terms: Vec<TermFrequencies> =
            (0..40).map(|item| vec![(0, if item < 20 { 10.0 } else { -10.0 }), (100 + item / 2, 1.0)]).collect();
        let untrained = UntrainedItems { count: terms.len(), sample: &terms };
        let vocabulary = Vocabulary::fit(TermCounts::from_items(terms.iter(), 1.0), 0, &[], untrained, 1, u32::MAX);
        let [(_, axis), (_, word)] = vocabulary.vector(&terms[0])[..] else { panic!("expected two terms") };
        assert!((axis - word).abs() < 1e-4, "{axis} and {word}");
    }

    #[test]
    fn unknown_terms_match_each_other_and_do_not_drown_the_known_ones() {
        let terms: Vec<TermFrequencies> = (0..20).map(|item| vec![(item % 4, 1.0), (FRAGMENT_BIT, 1.0)]).collect();
        let untrained = UntrainedItems { count: terms.len(), sample: &terms };
        let vocabulary = Vocabulary::fit(TermCounts::from_items(terms.iter(), 1.0), 0, &[], untrained, 0, u32::MAX);
        assert!(vocabulary.is_valid(64));
        assert_eq!((vocabulary.whole_term_count(), vocabulary.term_count()), (4, 5));

        let new = vocabulary.vector(&vec![(0, 1.0), (100, 1.0)]);
        let same_new_term = vocabulary.vector(&vec![(1, 1.0), (100, 1.0)]);
        let many_unique_terms = vocabulary.vector(&(200..240).chain([0]).map(|hash| (hash, 1.0)).collect());
        assert!((0.3..similarity(&new, &same_new_term)).contains(&similarity(&new, &many_unique_terms)));
        assert!(new.iter().all(|(term, _)| term_from_float(term_to_float(*term)) == *term));
    }

    #[test]
    fn a_common_term_has_its_most_popular_items_as_champions_and_a_rare_term_has_all() {
        let terms: Vec<TermFrequencies> = (0..40).map(|item| vec![(item % 2, 1.0), (10 + item / 2, 1.0)]).collect();
        let vocabulary = fit(&terms, 3);
        let mut champions_of_common_terms = Vec::new();
        for (item, terms) in (0..).zip(&terms) {
            let [(common, common_weight), (rare, rare_weight)] = vocabulary.vector(terms)[..] else { panic!() };
            assert!(vocabulary.is_champion(rare, rare_weight, popularity_factor(item, 0)));
            assert_eq!([common, rare].map(|term| vocabulary.champion_count(term)), [3, 2]);
            assert_eq!([common, rare].map(|term| vocabulary.item_counts(0)[term as usize]), [20, 2]);
            if vocabulary.is_champion(common, common_weight, popularity_factor(item, 0)) {
                champions_of_common_terms.push(item);
            }
        }
        assert_eq!(champions_of_common_terms, Vec::from_iter(34..40));
    }

    #[test]
    fn a_reweighted_profile_matches_as_it_would_in_a_catalog_without_likes() {
        let terms: Vec<TermFrequencies> = (0..40).map(|item| vec![(item % 4, 1.0), (10 + item / 2, 1.0)]).collect();
        let trained = fit(&terms, u32::MAX);
        let item = trained.vector(&terms[0]);
        let mut profile = item.clone();
        trained.reduce_weight_of_rarity(&mut profile, &trained.item_counts(0), 1.0);

        let [by_common_term, by_rare_term] = [4, 1].map(|other| similarity(&profile, &trained.vector(&terms[other])));
        let usual_ratio = power(ln(41.0 / 10.0) / ln(41.0 / 2.0), 2.0) as f32;
        assert!((by_common_term / by_rare_term - usual_ratio).abs() < 1e-3, "{by_common_term} {by_rare_term}");
        assert!((similarity(&profile, &item) - similarity(&item, &item)).abs() < 1e-5);
    }

    #[test]
    fn terms_beyond_the_limit_are_counted() {
        let counts = TermCounts((0..MIN_TERM_LIMIT as u64 + 5).map(|hash| (hash, 2)).collect());
        assert_eq!(
            Vocabulary::fit(counts.clone(), 10, &[], UntrainedItems::default(), 0, u32::MAX).dropped_term_count(),
            5
        );
        assert_eq!(
            Vocabulary::fit(counts, 2 * MIN_TERM_LIMIT, &[], UntrainedItems::default(), 0, u32::MAX)
                .dropped_term_count(),
            0
        );
    }

    #[test]
    fn a_signed_term_separates_items_and_points_to_the_rows_with_the_same_sign() {
        let terms: Vec<TermFrequencies> = [3.0, -3.0].repeat(10).into_iter().map(|value| vec![(0, value)]).collect();
        let vocabulary = fit(&terms, u32::MAX);
        let [left, right] = [0, 1].map(|item| vocabulary.vector(&terms[item]));
        assert!((similarity(&left, &content_profile(&[(&right, 1.0)], 9)) + 1.0).abs() < 1e-5);
        let row = vocabulary.cold_start_vector(&right).unwrap();
        assert!(row[0] < 0.0 && row[1] > 1.0, "{row:?}");
    }

    #[test]
    fn a_new_item_lands_among_the_items_that_share_its_rare_terms() {
        let terms: Vec<TermFrequencies> =
            (0..20).map(|item| vec![(item % 2, 1.0), (7, 1.0), (100 + item, 1.0)]).collect();
        // Without the extension, unknown terms match nothing.
        let vocabulary = Vocabulary { extension: None, ..fit(&terms, u32::MAX) };
        let new = vocabulary.vector(&vec![(1, 1.0), (7, 1.0), (100, 1.0)]);
        let [dissimilar, similar] =
            [0, 1].map(|item| similarity(&new, &content_profile(&[(&vocabulary.vector(&terms[item]), 3.0)], 9)));
        assert!(dissimilar < 0.01 && (similar - 1.0).abs() < 1e-5, "{dissimilar} {similar}");
        let row = vocabulary.cold_start_vector(&new).unwrap();
        assert!(row[0] < 0.0 && row[1] > 1.0, "{row:?}");
        assert_eq!(
            vocabulary.cold_start_vector(&vocabulary.vector(&vec![(100, 1.0)])),
            None,
            "a term that only one item has should not be in the vocabulary"
        );
        assert!(vocabulary.is_valid(2) && fit(&[], u32::MAX).is_valid(2));
    }

    #[test]
    fn terms_are_found_in_every_range_of_hashes() {
        for count in [0u64, 1, 2, 3, 100] {
            let terms: TermFrequencies = (0..count).map(|index| (u64::MAX - u64::MAX / count * index, 1.0)).collect();
            let vocabulary = fit(&[terms.clone(), terms.clone()], u32::MAX);
            assert!(!vocabulary.contains(0));
            for (hash, _) in terms {
                assert!(vocabulary.contains(hash));
                assert!(!vocabulary.contains(hash - 1));
            }
        }
    }
}
