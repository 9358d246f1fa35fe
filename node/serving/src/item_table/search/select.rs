//! The last step of a search: chooses the hits, the variants of products and the candidates for trials.

use super::proposals::ClickRequest;
use super::{Candidate, CandidateSet, MAX_HITS_PER_SHARD, TableSearch};
use crate::item_table::ItemTable;
use crate::popularity::PopularityFilter;
use crate::products::ShardProductAssignments;
use docent_placement::hash::fingerprint;
use docent_proto::internal::clicks::{ClickResults, TrialCandidate};
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::shard::{RetrievalSource, ShardHits};
use docent_types::product::{VariantHit, VariantRank, best_variants};
use docent_types::query::ScoredItem;
use docent_types::variant_fit::{VariantFit, VariantScorer};
use docent_types::{ItemId, Result};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Added to the sampled score of an item that is to get a trial anyway. It exceeds any difference between two scores.
const UNTRIED_PRIORITY: f32 = 1_000.0;
/// The factor by which each further round of a search for products asks for more items than the one before.
const LIMIT_GROWTH: usize = 4;

/// The progress of a search for products.
pub(super) struct ProductSelection {
    assignments: Arc<ShardProductAssignments>,
    /// True if the model scores whole products. Its scores for one product differ a little between shards, which describe
    /// the product by different variants, so boosts decide between variants in place of scores.
    is_scored_by_product: bool,
    /// The best variant of each product so far, best first.
    found: Vec<VariantHit>,
    /// Set if the variants should fit a page or a customer.
    scorer: Option<VariantScorer>,
}

impl TableSearch {
    /// Makes the search return the best variants of its best products, which have about `variant_count` each.
    pub fn group_by_product(
        &mut self,
        assignments: Arc<ShardProductAssignments>,
        is_scored_by_product: bool,
        variant_count: usize,
    ) {
        if !is_scored_by_product {
            // One more product than needed makes it unlikely that the list ends among the variants of the last one.
            self.item_limit = ((self.request.n + 1) * variant_count).min(MAX_HITS_PER_SHARD);
        }
        self.products = Some(ProductSelection { assignments, is_scored_by_product, found: Vec::new(), scorer: None });
    }

    /// Makes a search for products prefer the variants that fit best.
    pub fn prefer_fitting_variants(&mut self, scorer: VariantScorer) {
        if let Some(products) = &mut self.products {
            products.scorer = Some(scorer);
        }
    }

    /// Returns the products of the shard's items if the searched model scores whole products.
    pub(super) fn scored_products(&self) -> Option<&ShardProductAssignments> {
        self.products.as_ref().filter(|products| products.is_scored_by_product).map(|products| &*products.assignments)
    }

    /// Keeps all variants of the products with these fingerprints out of a search for products.
    pub fn exclude_products(&mut self, products: &[u64]) {
        let Some(selection) = &self.products else { return };
        let variants = selection.assignments.variants_of(products);
        // An item without a product has the fingerprint that stands for its product.
        let mut excluded = [self.seen.as_slice(), &variants, products].concat();
        excluded.sort_unstable();
        excluded.dedup();
        self.seen = Fingerprints::new(excluded);
    }

    /// Records the click features of a round's `hits`. The first round also chooses the candidates for trials.
    fn select_trials(&mut self, set: &CandidateSet, hits: &[RankedCandidate<'_>]) -> Result<()> {
        let Some(clicks) = &self.request.clicks else {
            self.click_results = self.request.wants_served_list.then(ClickResults::default);
            return Ok(());
        };
        let trials = if self.click_results.is_none() { set.best_trials(clicks) } else { Vec::new() };
        let results = self.click_results.get_or_insert_default();
        results.weights = results.weights.or(set.click_weights);
        let returned = hits.iter().chain(&trials).filter_map(|(_, candidate)| candidate.rated.as_ref());
        results.features.extend(returned.map(|rated| (rated.fingerprint, rated.features)));
        for (sampled_score, candidate) in trials {
            let item = candidate.to_hit()?;
            let product =
                self.products.as_ref().map(|products| products.assignments.product_fingerprint(&item.item_id));
            results.trials.push(TrialCandidate { item, sampled_score, product });
        }
        Ok(())
    }
}

impl ItemTable {
    /// Replaces each candidate with the variant of its boost tier that fits best, if the retrieved score is that of the
    /// whole product. Under a formula, the other variants are candidates already.
    pub(super) fn replace_with_fitting_variants(&self, search: &TableSearch, set: &mut CandidateSet) -> Result<()> {
        let Some(products) = &search.products else { return Ok(()) };
        let Some(scorer) = &products.scorer else { return Ok(()) };
        let are_variants_interchangeable = match &search.request.source {
            // Another variant may be in another category.
            RetrievalSource::Popular(scope) => scope.category.is_none(),
            RetrievalSource::Unliked { .. } => true,
            _ => products.is_scored_by_product,
        };
        if !are_variants_interchangeable || search.request.formula.is_some() {
            return Ok(());
        }
        for tier in search.tiers() {
            let filter = PopularityFilter { allowed_items: tier.items, ..search.popularity_filter() };
            let mut best_by_product: BTreeMap<u64, Option<ItemId>> = BTreeMap::new();
            for candidate in set.candidates.iter_mut().filter(|candidate| candidate.boost.tier == tier.factor) {
                let product = products.assignments.product_fingerprint(&candidate.item_id()?);
                let best = best_by_product.entry(product).or_insert_with(|| {
                    self.best_eligible_variant(products.assignments.fitting_variants(product, scorer), &filter)
                });
                if let Some(id) = best {
                    candidate.id = id.as_arc().clone();
                }
            }
        }
        Ok(())
    }

    fn best_eligible_variant(
        &self,
        mut variants: Vec<(VariantFit, ItemId)>,
        filter: &PopularityFilter<'_>,
    ) -> Option<ItemId> {
        variants.retain(|(_, id)| self.popularity().is_eligible(id, filter));
        let best = variants.into_iter().max_by_key(|(fit, id)| (*fit, self.variant_events(id), Reverse(id.clone())));
        best.map(|(_, id)| id)
    }

    /// Completes `result`. Returns `None` if the variants of too few products have filled the round, so that another one
    /// must follow without those products.
    pub(super) fn select(
        &self,
        search: &mut TableSearch,
        mut set: CandidateSet,
        result: ShardHits,
    ) -> Result<Option<ShardHits>> {
        if let Some(products) = &search.products
            && products.is_scored_by_product
            && (search.request.formula.is_some() || search.tiers().count() > 1)
        {
            set.candidates = self.most_boosted_variants(products, set.candidates)?;
        }
        let ranked = set.candidates.iter().map(|candidate| (candidate.score, candidate)).collect();
        let best = best_candidates(ranked, search.item_limit);
        search.select_trials(&set, &best)?;
        let Some(products) = &mut search.products else {
            let hits = best.iter().map(|(_, candidate)| candidate.to_hit()).collect::<Result<_>>()?;
            return Ok(Some(ShardHits { hits, clicks: search.click_results.take(), ..result }));
        };

        for (_, candidate) in &best {
            products.found.push(products.variant_hit(self, candidate)?);
        }
        products.found = best_variants(products.found.drain(..), search.request.n);
        let is_exhausted = best.len() < search.item_limit;
        if is_exhausted || products.found.len() == search.request.n {
            let (hits, variant_ranks) = products.found.drain(..).map(|hit| (hit.item, hit.rank)).unzip();
            return Ok(Some(ShardHits { hits, variant_ranks, clicks: search.click_results.take(), ..result }));
        }
        let found: Vec<u64> = products.found.iter().map(|hit| hit.rank.product).collect();
        search.exclude_products(&found);
        search.item_limit = (search.item_limit * LIMIT_GROWTH).min(MAX_HITS_PER_SHARD);
        Ok(None)
    }

    /// Keeps one candidate of each product: that with the highest boost, then the best fit, then the most events.
    fn most_boosted_variants(&self, products: &ProductSelection, candidates: Vec<Candidate>) -> Result<Vec<Candidate>> {
        let tie_break = |id: &ItemId| (products.fit(id), self.variant_events(id), Reverse(id.clone()));
        let mut best: BTreeMap<u64, (ItemId, Candidate)> = BTreeMap::new();
        for candidate in candidates {
            let id = candidate.item_id()?;
            let product = products.assignments.product_fingerprint(&id);
            let is_best = best.get(&product).is_none_or(|(other_id, other)| {
                let by_boost = candidate.boost.product().total_cmp(&other.boost.product());
                by_boost.then_with(|| tie_break(&id).cmp(&tie_break(other_id))).is_gt()
            });
            if is_best {
                best.insert(product, (id, candidate));
            }
        }
        Ok(best.into_values().map(|(_, candidate)| candidate).collect())
    }
}

impl ProductSelection {
    fn fit(&self, id: &ItemId) -> Option<VariantFit> {
        self.scorer.as_ref()?.fit(fingerprint(id.as_str()))
    }

    fn variant_hit(&self, table: &ItemTable, candidate: &Candidate) -> Result<VariantHit> {
        let item = candidate.to_hit()?;
        let rank = VariantRank {
            product: self.assignments.product_fingerprint(&item.item_id),
            priority: if self.is_scored_by_product { candidate.boost.product() as f32 } else { item.score },
            events: table.variant_events(&item.item_id),
            fit: self.fit(&item.item_id),
        };
        Ok(VariantHit { item, rank })
    }
}

impl Candidate {
    pub(super) fn item_id(&self) -> Result<ItemId> {
        ItemId::from_arc(self.id.clone())
    }

    fn to_hit(&self) -> Result<ScoredItem> {
        Ok(ScoredItem { item_id: self.item_id()?, score: self.score })
    }
}

/// A candidate with the score by which it competes.
type RankedCandidate<'a> = (f32, &'a Candidate);

impl CandidateSet {
    /// Returns the best candidates for trials with their sampled scores. An item that a boost lowers gets no trial.
    fn best_trials(&self, clicks: &ClickRequest) -> Vec<RankedCandidate<'_>> {
        let with_priority = self.proposals.iter().filter(|proposal| proposal.has_priority);
        let with_priority: Vec<u64> = with_priority.map(|proposal| proposal.fingerprint).collect();
        let mut sampled = Vec::with_capacity(self.candidates.len());
        for candidate in self.candidates.iter().filter(|candidate| candidate.boost.product() >= 1.0) {
            let Some(rated) = &candidate.rated else { continue };
            let Some(mut bonus) = clicks.trial_bonus(rated) else { continue };
            if with_priority.contains(&rated.fingerprint) {
                bonus += UNTRIED_PRIORITY;
            }
            sampled.push((candidate.score + bonus, candidate));
        }
        best_candidates(sampled, clicks.search.trial_count as usize)
    }
}

/// Returns the best `count` candidates, best first. Ties are broken by id.
fn best_candidates(mut ranked: Vec<RankedCandidate<'_>>, count: usize) -> Vec<RankedCandidate<'_>> {
    let best_first =
        |a: &RankedCandidate<'_>, b: &RankedCandidate<'_>| b.0.total_cmp(&a.0).then_with(|| a.1.id.cmp(&b.1.id));
    if count < ranked.len() {
        ranked.select_nth_unstable_by(count, best_first);
        ranked.truncate(count);
    }
    ranked.sort_unstable_by(best_first);
    ranked
}
