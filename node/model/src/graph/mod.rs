//! The item-item graph filter: normalized co-occurrence counts, pruned to each item's strongest neighbours.
//!
//! The weight of a *source* item i (in a user's history) for a *target* item j (being scored) is
//!
//! `w_ij = (d_i^-b d_j^-c sum_{u has both} d_u^-a)^s`
//!
//! where d is the number of positives of a user or an item. A user's score for j is the sum of `w_ij` over the user's
//! history. This is one propagation step on the normalized user-item graph (Shen et al., *How powerful is graph
//! convolution for recommendation?*, CIKM 2021). Values of b and c other than 1/2 give the asymmetric cosine, and s is
//! the locality, both from Aiolli (*Efficient top-N recommendation for very large scale binary rated datasets*, RecSys
//! 2013). Cosine item-kNN is the case a = 0, b = c = 1/2, s = 1.
//!
//! # Inverse frequencies
//! In terms of information retrieval, an item is a document and its users are its terms, so users with few likes are
//! more informative (Robertson and Zaragoza, *The probabilistic relevance framework: BM25 and beyond*, 2009, section
//! 3). A user can therefore be weighted by `d_u^-a idf_u^g`, with `idf_u = 1 - ln(1 + d_u) / ln(items)`, and b and c
//! can apply to a quantity other than d ([`ItemNorm`]). With a = 0, g = 2 and s = 1, TF-IDF item-kNN is b = c = 1/2
//! with [`ItemNorm::Weights`], and BM25 is b = c = 1 with [`ItemNorm::Length`].
//!
//! # Mass normalization
//! Raising the weights to the power s undoes their normalization. After pruning, the weights can therefore be divided
//! by their sum (their mass), first over the targets of each source and then over the sources of each target:
//!
//! `w'_ij = w_ij (sum_k w_ik)^-e`, then `w''_ij = w'_ij (sum_k w'_kj)^-f`
//!
//! These are the anisotropic kernels of Coifman and Lafon (*Diffusion maps*, 2006), with one exponent for each side.
//! [`EdgeWeighting::neighbours`] applies the first step. The second needs all edges of a target, so the target's owner
//! applies it with [`normalize_part`].
//!
//! Sums over users are fixed-point integers in units of 2^-32, so they are identical in any order of addition and for
//! any assignment of users to workers.
mod counting;
mod edges;
mod single_user;
mod update;

pub use counting::{HistoryIndex, PairWeights, encode_counts, select_neighbours};
pub use edges::{
    NeighbourWeight, NumberedEdge, decode_blocks, edges_by_fingerprint, encode_blocks, matrix_by_source,
    normalize_targets,
};
pub use single_user::is_single_user;
pub use update::{SurvivingTarget, merge_edges, needs_recount, normalize_part};

use crate::{
    AdjacencyMatrix, ModelError,
    arithmetic::{ln, power, powers},
    blend::top_n,
};
use serde::{Deserialize, Serialize};

/// The maximum number of neighbours of an item, which bounds the memory that one item needs.
pub const MAX_NEIGHBOURS: u32 = 10_000;

/// The value 1.0 in the fixed-point format of co-occurrence sums.
pub const FIXED_POINT_ONE: f64 = (1u64 << 32) as f64;

/// The number of weights that are raised to their power at a time.
const POWER_LANES: usize = 8;

/// Encoded counts or edges cannot be decoded, or refer to items that they should not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it contains invalid item pairs")]
pub struct MalformedData {
    /// The id of the worker that sent the data.
    pub sender: u64,
}

/// The hyperparameters of a graph filter. The letters refer to the formulas in the [module documentation](self).
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct GraphFilterSettings {
    /// The exponent a of a user's number of positives, in [0, 2].
    pub user_exponent: f32,
    /// The exponent b of the source item's norm, in [0, 2].
    pub source_exponent: f32,
    /// The exponent c of the target item's norm, in [0, 2].
    pub target_exponent: f32,
    /// The power s to which each weight is raised, in (0, 4].
    pub power: f32,
    /// How many of its strongest targets each source keeps, from 1 to 10,000.
    pub neighbours: u32,
    /// The exponent e of the sum of a source's weights, in [0, 2]. With 0, this normalization is off.
    pub source_mass_exponent: f32,
    /// The exponent f of the sum of a target's weights, in [0, 2]. With 0, this normalization is off.
    pub target_mass_exponent: f32,
    /// The power g of a user's inverse frequency, in [0, 8]. With 0, inverse frequencies are not used.
    pub idf_power: f32,
    /// The base of the exponents b and c.
    pub item_norm: ItemNorm,
}

/// The measure of an item's popularity that its exponents damp.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ItemNorm {
    /// The item's number of positives.
    #[default]
    Positives,
    /// The summed pair weights of the item's users. With pairs as products of columns, this is the squared length of
    /// its column, so exponents of 1/2 give a cosine.
    Weights,
    /// BM25's length normalization, `1 - share + share * d / mean(d)`. Because likes are binary, BM25's two constants
    /// reduce to one: `share = k1 b / (k1 + 1)`.
    Length {
        /// The influence of the length, [0, 1].
        share: f32,
    },
}

impl Default for GraphFilterSettings {
    /// Returns the values that were tuned on a holdout of Gowalla's training data.
    fn default() -> Self {
        Self {
            user_exponent: 0.7,
            source_exponent: 0.6,
            target_exponent: 0.3,
            power: 1.2,
            neighbours: 200,
            source_mass_exponent: 0.0,
            target_mass_exponent: 0.0,
            idf_power: 0.0,
            item_norm: ItemNorm::Positives,
        }
    }
}

impl GraphFilterSettings {
    /// Checks that every setting is within its range.
    ///
    /// # Errors
    /// Returns [`ModelError::InvalidSetting`] for the first setting that is out of range.
    pub fn validate(&self) -> Result<(), ModelError> {
        let exponents = [
            ("user_exponent", self.user_exponent),
            ("source_exponent", self.source_exponent),
            ("target_exponent", self.target_exponent),
            ("source_mass_exponent", self.source_mass_exponent),
            ("target_mass_exponent", self.target_mass_exponent),
        ];
        if let Some((name, _)) = exponents.into_iter().find(|(_, value)| !(0.0..=2.0).contains(value)) {
            return Err(ModelError::InvalidSetting { name, reason: "0 to 2" });
        }
        if !(self.power > 0.0 && self.power <= 4.0) {
            return Err(ModelError::InvalidSetting { name: "power", reason: "above 0, at most 4" });
        }
        if !(1..=MAX_NEIGHBOURS).contains(&self.neighbours) {
            return Err(ModelError::InvalidSetting { name: "neighbours", reason: "1 to 10,000" });
        }
        if !(0.0..=8.0).contains(&self.idf_power) {
            return Err(ModelError::InvalidSetting { name: "idf_power", reason: "0 to 8" });
        }
        if matches!(self.item_norm, ItemNorm::Length { share } if !(0.0..=1.0).contains(&share)) {
            return Err(ModelError::InvalidSetting { name: "length_share", reason: "0 to 1" });
        }
        Ok(())
    }

    /// Returns the weight `d^-a idf^g` that a user with `positives` likes adds to each pair of liked items. It is in
    /// units of 2^-32 and at least 1.
    #[must_use]
    pub fn user_pair_weight(&self, positives: usize, item_count: usize) -> u64 {
        let mut weight = 1.0 / power(positives.max(1) as f64, f64::from(self.user_exponent));
        if self.idf_power > 0.0 {
            let idf = 1.0 - ln(1.0 + positives as f64) / ln(item_count.max(2) as f64);
            weight *= power(idf.max(0.0), f64::from(self.idf_power));
        }
        ((weight * FIXED_POINT_ONE).round() as u64).max(1)
    }
}

/// Returns `mass^-exponent`, or 1 if the mass is 0.
fn normalization_factor(mass: f64, exponent: f32) -> f64 {
    if mass > 0.0 { 1.0 / power(mass, f64::from(exponent)) } else { 1.0 }
}

/// A weight carries information only if it is positive and finite as an `f32`.
fn is_usable(weight: f32) -> bool {
    weight > 0.0 && weight.is_finite()
}

/// Turns co-occurrence sums into pruned edge weights.
#[derive(Debug)]
pub struct EdgeWeighting {
    settings: GraphFilterSettings,
    /// The norm of each item.
    norms: Vec<f64>,
    /// For each item, its norm to the power of minus the target exponent. It is empty if that exponent is 0, which saves
    /// a memory access for each pair.
    target_factors: Vec<f64>,
    /// See [`EdgeWeighting::with_min_users`].
    min_users: u32,
    /// See [`EdgeWeighting::with_single_user_marks`].
    marks_single_users: bool,
}

impl EdgeWeighting {
    /// Precomputes the norm of each item from its number of `positives`.
    ///
    /// `pair_weight_sums` holds, for each item, the sum of its users' pair weights. It is read only for
    /// [`ItemNorm::Weights`] and may otherwise be empty.
    #[must_use]
    pub fn new(settings: &GraphFilterSettings, positives: &[u32], pair_weight_sums: &[u64]) -> Self {
        let counts = positives.iter().map(|count| f64::from((*count).max(1)));
        let norms: Vec<f64> = match settings.item_norm {
            ItemNorm::Positives => counts.collect(),
            ItemNorm::Weights => pair_weight_sums.iter().map(|sum| (*sum).max(1) as f64 / FIXED_POINT_ONE).collect(),
            ItemNorm::Length { share } => {
                let total: u64 = positives.iter().map(|count| u64::from((*count).max(1))).sum();
                let mean = total as f64 / positives.len() as f64;
                let share = f64::from(share);
                counts.map(|count| 1.0 - share + share * count / mean).collect()
            }
        };
        let mut target_factors = Vec::new();
        if settings.target_exponent > 0.0 {
            target_factors.extend(norms.iter().map(|norm| normalization_factor(*norm, settings.target_exponent)));
        }
        Self { settings: *settings, norms, target_factors, min_users: 1, marks_single_users: false }
    }

    /// Makes [`select_neighbours`] drop the pairs that fewer than `min_users` users share. The default is 1.
    #[must_use]
    pub fn with_min_users(self, min_users: u32) -> Self {
        Self { min_users, ..self }
    }

    /// Makes [`select_neighbours`] mark the edges for which [`is_single_user`] is to return true.
    #[must_use]
    pub fn with_single_user_marks(self, marks_single_users: bool) -> Self {
        Self { marks_single_users, ..self }
    }

    /// Returns the number of items in the model.
    #[must_use]
    pub fn item_count(&self) -> usize {
        self.norms.len()
    }

    /// Returns a source's strongest targets with their weights, sorted by item. `sums` may be in any order. Ties favour
    /// the lower item number, and unknown items are skipped.
    ///
    /// The weights are normalized by the source's mass, but not yet by the targets' (see [`normalize_targets`]).
    #[must_use]
    pub fn neighbours(&self, source: u32, sums: &[(u32, u64)]) -> Vec<(u32, f32)> {
        let Some(source_norm) = self.norms.get(source as usize) else { return Vec::new() };
        let source_factor = normalization_factor(*source_norm, self.settings.source_exponent);

        let mut neighbours = self.strongest_targets(sums);
        for chunk in neighbours.chunks_mut(POWER_LANES) {
            let mut bases = [1.0; POWER_LANES];
            for (base, (_, strength)) in bases.iter_mut().zip(&*chunk) {
                *base = f64::from(*strength) * source_factor;
            }
            for ((_, weight), raised) in chunk.iter_mut().zip(powers(bases, f64::from(self.settings.power))) {
                *weight = raised as f32;
            }
        }
        neighbours.retain(|(_, weight)| is_usable(*weight));

        if self.settings.source_mass_exponent > 0.0 {
            let mass = neighbours.iter().map(|(_, weight)| f64::from(*weight)).sum();
            let factor = normalization_factor(mass, self.settings.source_mass_exponent);
            for (_, weight) in &mut neighbours {
                *weight = (f64::from(*weight) * factor) as f32;
            }
            neighbours.retain(|(_, weight)| is_usable(*weight));
        }
        neighbours
    }

    /// Returns the targets to keep with their strengths, sorted by item.
    ///
    /// A target's strength is its sum times its factor. The weight of an edge increases with the strength, so the
    /// expensive [`power`] is only needed for the targets that are kept.
    fn strongest_targets(&self, sums: &[(u32, u64)]) -> Vec<(u32, f32)> {
        // Positive floats are ordered like their bits. With the inverted bits of the strength in its upper half and the
        // target in its lower half, the smallest key is the best, and two keys are compared by one instruction.
        let limit = self.settings.neighbours as usize;
        let mut keys: Vec<u64> = Vec::with_capacity(sums.len().min(4 * limit));
        // A popular source has many times more targets than it keeps, and most fail this bound without being stored.
        let mut first_dropped_key = u64::MAX;
        for (target, sum) in sums {
            if (*target as usize) < self.item_count() {
                let factor = self.target_factors.get(*target as usize).copied().unwrap_or(1.0);
                let strength = (*sum as f64 / FIXED_POINT_ONE * factor) as f32;
                let key = u64::from(!strength.to_bits()) << 32 | u64::from(*target);
                if key < first_dropped_key {
                    keys.push(key);
                }
                if keys.len() == 4 * limit {
                    first_dropped_key = *keys.select_nth_unstable(limit).1;
                    keys.truncate(limit);
                }
            }
        }
        if keys.len() > limit {
            keys.select_nth_unstable(limit);
            keys.truncate(limit);
        }
        keys.sort_unstable_by_key(|key| *key as u32);
        keys.into_iter().map(|key| (key as u32, f32::from_bits(!(key >> 32) as u32))).collect()
    }
}

/// Scores users' histories against the whole graph, reusing its buffers between users.
#[derive(Debug)]
pub struct GraphScorer<'a> {
    /// One row for each source, holding its targets and their weights.
    by_source: &'a AdjacencyMatrix,
    scores: Vec<f32>,
    touched: Vec<u32>,
}

impl<'a> GraphScorer<'a> {
    /// Creates a scorer for a graph with one row for each source and `target_count` columns.
    #[must_use]
    pub fn new(by_source: &'a AdjacencyMatrix, target_count: usize) -> Self {
        Self { by_source, scores: vec![0.0; target_count], touched: Vec::new() }
    }

    /// Returns the `n` highest-scoring targets for a sorted `history`, best first, with ties broken by the lower item
    /// number. History items and items that are no neighbour of the history are excluded.
    pub fn top(&mut self, history: &[u32], n: usize) -> Vec<(u32, f32)> {
        self.accumulate(history);
        let mut scored: Vec<(u32, f32)> =
            self.touched.drain(..).map(|target| (target, std::mem::take(&mut self.scores[target as usize]))).collect();
        scored.retain(|(target, _)| history.binary_search(target).is_err());
        top_n(scored, n)
    }

    fn accumulate(&mut self, history: &[u32]) {
        for source in history.iter().filter(|source| (**source as usize) < self.by_source.row_count()) {
            let (targets, weights) = self.by_source.row(*source as usize);
            for (target, weight) in targets.iter().zip(weights) {
                let score = &mut self.scores[*target as usize];
                if *score == 0.0 {
                    self.touched.push(*target);
                }
                *score += weight;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    type Histories = Vec<BTreeSet<u32>>;

    const ITEMS: u32 = 12;

    fn index(settings: &GraphFilterSettings, histories: &[BTreeSet<u32>]) -> HistoryIndex {
        let weights = histories.iter().map(|items| settings.user_pair_weight(items.len(), ITEMS as usize)).collect();
        let mut lists = histories.iter().map(|items| items.iter().copied().collect());
        HistoryIndex::new(&mut lists, ITEMS as usize, PairWeights::PerUser(weights))
    }

    fn positives(histories: &[BTreeSet<u32>]) -> Vec<u32> {
        (0..ITEMS).map(|item| histories.iter().filter(|items| items.contains(&item)).count() as u32).collect()
    }

    fn histories() -> impl Strategy<Value = Histories> {
        prop::collection::vec(prop::collection::btree_set(0..ITEMS, 1..7), 1..15)
    }

    /// Generates the exponents 0, 0.5 and 1.
    fn exponent() -> impl Strategy<Value = f32> {
        prop::sample::select(vec![0.0, 0.5, 1.0])
    }

    /// Returns `base^-exponent`.
    fn discount(base: f64, exponent: f32) -> f64 {
        base.powf(-f64::from(exponent))
    }

    /// Returns the normalized edges from each item.
    fn edges_by_source(settings: &GraphFilterSettings, histories: &Histories) -> AdjacencyMatrix {
        let index = index(settings, histories);
        let weighting = EdgeWeighting::new(settings, &positives(histories), &index.user_weight_sums());
        let all_items = 0..ITEMS as usize;
        let mut edges = select_neighbours(1, &weighting, &all_items, Some(&index), &[]).unwrap();
        normalize_targets(settings, &mut edges, &all_items);
        matrix_by_source(&edges, ITEMS as usize)
    }

    /// Computes the score of `target` for `history` directly from the formula, with a power of 1.
    fn reference_score(
        settings: &GraphFilterSettings,
        histories: &Histories,
        history: &BTreeSet<u32>,
        target: u32,
    ) -> f64 {
        let degrees = positives(histories);
        let mut score = 0.0;
        for source in history.iter().filter(|source| **source != target) {
            let with_both = histories.iter().filter(|items| items.contains(source) && items.contains(&target));
            let pair_sum: f64 = with_both.map(|items| discount(items.len() as f64, settings.user_exponent)).sum();
            score += pair_sum
                * discount(f64::from(degrees[*source as usize]), settings.source_exponent)
                * discount(f64::from(degrees[target as usize]), settings.target_exponent);
        }
        score
    }

    proptest! {
        /// The sums have many ties, and some are so small that their weights are subnormal.
        #[test]
        fn neighbours_are_the_strongest_of_all(
            sums in prop::collection::btree_map(
                0u32..300,
                prop_oneof![1u64..4, Just(FIXED_POINT_ONE as u64), Just(FIXED_POINT_ONE as u64 + 1)],
                0..300,
            ),
            positives in prop::collection::vec(1u32..5, 290),
            neighbours in 1u32..40,
            power in prop_oneof![Just(0.001f32), Just(1.0), Just(1.8), Just(4.0)],
        ) {
            let settings = GraphFilterSettings { power, neighbours, ..GraphFilterSettings::default() };
            let unlimited = GraphFilterSettings { neighbours: MAX_NEIGHBOURS, ..settings };
            let sums: Vec<(u32, u64)> = sums.into_iter().collect();
            // The order is that of the weights before the power, whose rounding can make different weights equal.
            let linear = GraphFilterSettings { power: 1.0, source_exponent: 0.0, ..unlimited };
            let mut strongest = EdgeWeighting::new(&linear, &positives, &[]).neighbours(7, &sums);
            strongest.sort_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0)));
            strongest.truncate(neighbours as usize);
            let mut expected = EdgeWeighting::new(&unlimited, &positives, &[]).neighbours(7, &sums);
            expected.retain(|(target, _)| strongest.iter().any(|(strong, _)| strong == target));
            prop_assert_eq!(EdgeWeighting::new(&settings, &positives, &[]).neighbours(7, &sums), expected);
        }

        #[test]
        fn scores_are_those_of_the_formula(
            histories in histories(),
            user_exponent in exponent(),
            source_exponent in exponent(),
            target_exponent in exponent(),
        ) {
            let settings = GraphFilterSettings {
                user_exponent,
                source_exponent,
                target_exponent,
                power: 1.0,
                neighbours: ITEMS,
                ..GraphFilterSettings::default()
            };
            let by_source = edges_by_source(&settings, &histories);
            let mut scorer = GraphScorer::new(&by_source, ITEMS as usize);
            for history in &histories {
                let expected: Vec<f64> =
                    (0..ITEMS).map(|target| reference_score(&settings, &histories, history, target)).collect();
                let list: Vec<u32> = history.iter().copied().collect();
                let top = scorer.top(&list, ITEMS as usize);
                let reachable = (0..ITEMS).filter(|item| !history.contains(item) && expected[*item as usize] > 0.0);
                prop_assert_eq!(top.len(), reachable.count());
                for (item, score) in &top {
                    let expected = expected[*item as usize];
                    prop_assert!((f64::from(*score) - expected).abs() < 1e-5 * expected, "{} {}", score, expected);
                }

                // The list is sorted by descending score, and then by item.
                prop_assert!(top.is_sorted_by(|a, b| a.1 > b.1 || (a.1 == b.1 && a.0 < b.0)), "{:?}", top);
                prop_assert_eq!(&scorer.top(&list, 2)[..], &top[..top.len().min(2)]);
            }
        }
    }

    proptest! {
        #[test]
        fn mass_normalization_follows_the_formula(
            histories in histories(),
            source_mass_exponent in exponent(),
            target_mass_exponent in exponent(),
            neighbours in 2..ITEMS,
        ) {
            let plain = GraphFilterSettings { neighbours, ..GraphFilterSettings::default() };
            let settings = GraphFilterSettings { source_mass_exponent, target_mass_exponent, ..plain };
            let before = edges_by_source(&plain, &histories);
            let after = edges_by_source(&settings, &histories);

            // Each weight is discounted by the mass of its source, and then by the resulting mass of its target.
            let mut source_normalized = vec![[0.0; ITEMS as usize]; ITEMS as usize];
            for (source, row) in source_normalized.iter_mut().enumerate() {
                let (targets, weights) = before.row(source);
                let source_mass: f64 = weights.iter().map(|weight| f64::from(*weight)).sum();
                for (target, weight) in targets.iter().zip(weights) {
                    row[*target as usize] = f64::from(*weight) * discount(source_mass, source_mass_exponent);
                }
            }
            for (source, row) in source_normalized.iter().enumerate() {
                let (targets, weights) = after.row(source);
                prop_assert_eq!(targets, before.row(source).0, "normalization must not change the neighbours");
                for (target, weight) in targets.iter().zip(weights) {
                    let target_mass: f64 = source_normalized.iter().map(|row| row[*target as usize]).sum();
                    let expected = row[*target as usize] * discount(target_mass, target_mass_exponent);
                    prop_assert!((f64::from(*weight) - expected).abs() < 1e-4 * expected, "{} {}", weight, expected);
                }
            }
            if source_mass_exponent == 0.0 && target_mass_exponent == 0.0 {
                prop_assert_eq!(after, before, "exponents of 0 must leave the weights unchanged");
            }
        }
    }

    proptest! {
        /// With each item as a vector over users, TF-IDF is the cosine of two vectors and BM25 their normalized
        /// product.
        #[test]
        fn inverse_frequencies_make_tf_idf_and_bm25(histories in histories(), share in 0.0f32..=1.0) {
            let idf = |items: &BTreeSet<u32>| (1.0 - (1.0 + items.len() as f64).ln() / f64::from(ITEMS).ln()).max(0.0);
            let degrees = positives(&histories);
            let mean_degree = degrees.iter().map(|degree| f64::from((*degree).max(1))).sum::<f64>() / f64::from(ITEMS);
            let vector = |item: u32| -> Vec<f64> {
                histories.iter().map(|items| if items.contains(&item) { idf(items) } else { 0.0 }).collect()
            };
            let dot = |a: &[f64], b: &[f64]| -> f64 { a.iter().zip(b).map(|(x, y)| x * y).sum() };
            let knn = GraphFilterSettings {
                user_exponent: 0.0,
                idf_power: 2.0,
                power: 1.0,
                neighbours: ITEMS,
                ..GraphFilterSettings::default()
            };
            let tf_idf =
                GraphFilterSettings { source_exponent: 0.5, target_exponent: 0.5, item_norm: ItemNorm::Weights, ..knn };
            let item_norm = ItemNorm::Length { share };
            let bm25 = GraphFilterSettings { source_exponent: 1.0, target_exponent: 1.0, item_norm, ..knn };
            for settings in [tf_idf, bm25] {
                let by_source = edges_by_source(&settings, &histories);
                for source in 0..ITEMS {
                    let (targets, weights) = by_source.row(source as usize);
                    for (&target, &weight) in targets.iter().zip(weights) {
                        let norm = |item: u32| match settings.item_norm {
                            ItemNorm::Length { share } => {
                                1.0 + f64::from(share) * (f64::from(degrees[item as usize].max(1)) / mean_degree - 1.0)
                            }
                            _ => dot(&vector(item), &vector(item)).sqrt(),
                        };
                        let expected = dot(&vector(source), &vector(target)) / (norm(source) * norm(target));
                        // A user who has nearly all items adds the minimum weight of one unit instead of 0.
                        let is_measurable = dot(&vector(source), &vector(target)) > 1e-4;
                        let is_close = (f64::from(weight) - expected).abs() < 1e-4 * expected;
                        prop_assert!(!is_measurable || is_close, "{weight} {expected}");
                    }
                }
            }
        }
    }

    #[test]
    fn the_default_weights_keep_their_bits() {
        let settings = GraphFilterSettings::default();
        let sums = [(1, 5 << 30), (2, 77), (3, (9 << 32) + 12_345)];
        let weights = EdgeWeighting::new(&settings, &[7, 3, 100, 12], &[]);
        let bits: Vec<u32> = weights.neighbours(0, &sums).into_iter().map(|(_, weight)| weight.to_bits()).collect();
        assert_eq!(bits, [1_046_347_922, 768_668_932, 1_068_762_504]);
    }

    #[test]
    fn only_the_strongest_targets_stay() {
        let settings = GraphFilterSettings {
            source_exponent: 0.0,
            target_exponent: 0.0,
            power: 1.0,
            neighbours: 2,
            ..GraphFilterSettings::default()
        };
        let sums = [(1, 5 << 32), (4, 9 << 32), (5, 5 << 32), (7, 1 << 32)];
        let weights = EdgeWeighting::new(&settings, &[1; 8], &[]);
        assert_eq!(weights.neighbours(0, &sums), [(1, 5.0), (4, 9.0)]);
        assert_eq!(weights.neighbours(0, &[]), []);
        assert_eq!(weights.neighbours(8, &sums), [], "an unknown item has no neighbours");
    }

    #[test]
    fn settings_out_of_range_are_named() {
        let bad = GraphFilterSettings { target_exponent: f32::NAN, ..GraphFilterSettings::default() };
        assert!(matches!(bad.validate(), Err(ModelError::InvalidSetting { name: "target_exponent", .. })));
        let bad = GraphFilterSettings { power: 0.0, ..GraphFilterSettings::default() };
        assert!(matches!(bad.validate(), Err(ModelError::InvalidSetting { name: "power", .. })));
        let bad = GraphFilterSettings { target_mass_exponent: 2.5, ..GraphFilterSettings::default() };
        assert!(matches!(bad.validate(), Err(ModelError::InvalidSetting { name: "target_mass_exponent", .. })));
        let bad = GraphFilterSettings { neighbours: 0, ..GraphFilterSettings::default() };
        assert!(matches!(bad.validate(), Err(ModelError::InvalidSetting { name: "neighbours", .. })));
        let bad = GraphFilterSettings { idf_power: -1.0, ..GraphFilterSettings::default() };
        assert!(matches!(bad.validate(), Err(ModelError::InvalidSetting { name: "idf_power", .. })));
        let bad =
            GraphFilterSettings { item_norm: ItemNorm::Length { share: f32::NAN }, ..GraphFilterSettings::default() };
        assert!(matches!(bad.validate(), Err(ModelError::InvalidSetting { name: "length_share", .. })));
        assert_eq!(GraphFilterSettings::default().validate(), Ok(()));
    }
}
