//! The second step of a search: reads what the live terms need to know about each candidate, and adds them.

use super::{Candidate, CandidateSet, PreparedSearch, TableSearch};
use crate::filter_evaluator::check_deadline;
use crate::item_table::ItemTable;
use crate::scan_pool::ScanPriority;
use docent_placement::hash::fingerprint;
use docent_proto::internal::shard::{FormulaSearch, RetrievalSource, ShardHits};
use docent_rules::field::ItemField;
use docent_rules::formula::{BatchValue, BoostFormula, FORMULA_BATCH_ITEMS};
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_scoring::terms::boost;
use docent_scoring::terms::clicks::ClickEvidence;
use docent_scoring::{LiveEvidence, LiveScorer, ScoreScale};
use docent_types::click_model::ClickFeature;
use docent_types::{ItemId, Result};

/// The odds of a popular item are its likes plus a tenth of a like, so that a boost also raises items without likes.
const POPULARITY_SCALE: ScoreScale = ScoreScale::Odds { smoothing: 0.1 };

/// Scores that come with a search are counts of purchases or similarities of about 1, which boosts multiply.
const GIVEN_SCORES_SCALE: ScoreScale = ScoreScale::Odds { smoothing: 0.01 };

/// A formula with more clauses on lists of tags runs at low priority, because each reads the whole list of every item.
const MAX_QUICK_TAG_CLAUSES: usize = 2;
/// The size up to which a formula is handled on the serving thread. A larger one contains a user's history or lists.
const MAX_INLINE_FORMULA_BYTES: usize = 16 << 10;
/// The number of candidates for which a formula may be evaluated on the serving thread.
const MAX_INLINE_FORMULA_ITEMS: usize = 400;

impl ItemTable {
    /// Gives each candidate its final score. What the gateway should warn about goes into `result`.
    pub(super) fn score(&self, search: &TableSearch, set: &mut CandidateSet, result: &mut ShardHits) -> Result<()> {
        let request = &search.request;
        if let Some(clicks) = &request.clicks {
            let fingerprints: Vec<u64> = set.candidates.iter().map(|candidate| fingerprint(&candidate.id)).collect();
            let popularity = self.popularity();
            popularity.prefetch_click_rows(&fingerprints);
            for (candidate, item) in set.candidates.iter_mut().zip(fingerprints) {
                candidate.rated = clicks.rate(&popularity, &candidate.id, item);
                if let Some(rated) = &mut candidate.rated {
                    rated.features[ClickFeature::ModelScore] = candidate.retrieved_score;
                }
            }
            set.candidates.retain(|candidate| candidate.rated.is_some());
        }
        if request.live_terms.iter().all(|term| term.name != boost::TERM.name) {
            // A disabled boost must not choose variants and trials either.
            for candidate in &mut set.candidates {
                candidate.boost.tier = 1.0;
            }
        } else if let Some(formula) = &request.formula {
            formula.set_factors(self, &mut set.candidates, request.deadline, result)?;
        }

        let scorer = LiveScorer { terms: &request.live_terms, scale: self.score_scale(request, &set.candidates)? };
        for candidate in &mut set.candidates {
            let clicks = set.click_weights.as_ref().zip(candidate.rated.as_ref());
            let clicks = clicks.map(|(weights, rated)| ClickEvidence { weights, features: &rated.features });
            let evidence = LiveEvidence { clicks, boost: candidate.boost };
            candidate.score = scorer.score(candidate.retrieved_score, &evidence);
        }
        Ok(())
    }

    fn score_scale(&self, request: &PreparedSearch, candidates: &[Candidate]) -> Result<ScoreScale> {
        // Finding a model's scale may decode the query, which a search without boosts should not pay for.
        if request.clicks.is_some() || candidates.iter().all(|candidate| candidate.boost.product() == 1.0) {
            return Ok(ScoreScale::LOGITS);
        }
        match &request.source {
            RetrievalSource::Model { version, query } => self.index(*version)?.retriever().score_scale(query),
            RetrievalSource::Scored(_) | RetrievalSource::Latest { .. } => Ok(GIVEN_SCORES_SCALE),
            _ => Ok(POPULARITY_SCALE),
        }
    }
}

impl TableSearch {
    /// Returns where this many candidates can be scored without delaying ordinary searches.
    pub fn scoring_priority(&self, candidate_count: usize) -> ScanPriority {
        let Some(FormulaEvaluator { formula, search, .. }) = &self.request.formula else { return ScanPriority::Inline };
        // Under a model of products, the formula is evaluated for every variant of each candidate.
        let item_count = candidate_count * self.scored_products().map_or(1, |products| products.mean_variant_count());
        if formula.clauses().filter(|clause| clause.operand.is_tags).count() > MAX_QUICK_TAG_CLAUSES {
            ScanPriority::Low
        } else if search.formula.size_bytes() > MAX_INLINE_FORMULA_BYTES || item_count > MAX_INLINE_FORMULA_ITEMS {
            ScanPriority::Normal
        } else {
            ScanPriority::Inline
        }
    }
}

/// A decoded [`FormulaSearch`]. It reads the values afresh for each search, and only for candidates.
pub(super) struct FormulaEvaluator {
    formula: BoostFormula,
    reads_popularity: bool,
    pub(super) search: FormulaSearch,
}

impl FormulaEvaluator {
    pub(super) fn new(search: FormulaSearch) -> Result<FormulaEvaluator> {
        let is_long = search.formula.size_bytes() > MAX_INLINE_FORMULA_BYTES;
        let formula: BoostFormula = block_in_place_if(is_long, || search.formula.decode())?;
        let reads_popularity = formula.fields().contains(&ItemField::Popularity);
        Ok(FormulaEvaluator { formula, reads_popularity, search })
    }

    fn set_factors(
        &self,
        table: &ItemTable,
        candidates: &mut [Candidate],
        deadline: Deadline,
        result: &mut ShardHits,
    ) -> Result<()> {
        for batch in candidates.chunks_mut(FORMULA_BATCH_ITEMS) {
            check_deadline(deadline)?;
            let ids: Vec<ItemId> = batch.iter().map(Candidate::item_id).collect::<Result<_>>()?;
            for (candidate, factor) in batch.iter_mut().zip(self.batch_factors(table, &ids)) {
                candidate.boost.formula = factor.unwrap_or(1.0);
                result.has_missing_factors |= factor.is_none();
            }
        }
        let facets = table.filter_evaluator.facets();
        let summary = facets.summarize_attributes(self.formula.fields(), self.search.store_code.as_deref());
        result.missing_attributes.extend(summary.absent_attributes);
        result.value_kinds.extend(summary.value_kinds);
        Ok(())
    }

    /// Evaluates the formula for one batch. The locks are held for no longer, so that applying writes is not delayed.
    fn batch_factors(&self, table: &ItemTable, ids: &[ItemId]) -> Vec<Option<f32>> {
        let mut popularities = Vec::new();
        if self.reads_popularity {
            let popularity = table.popularity();
            for (index, id) in ids.iter().enumerate() {
                popularities.push(BatchValue::from_popularity(index, popularity.score(id)));
            }
        }
        let facets = table.filter_evaluator.facets();
        let item_numbers = facets.look_up_batch(ids);
        self.formula.factors(ids.len(), self.search.request_ms, |field| match field {
            ItemField::Popularity => popularities.clone(),
            ItemField::Id => {
                ids.iter().enumerate().map(|(index, id)| BatchValue::from_text(index, id.as_str())).collect()
            }
            _ => facets.batch_values(&item_numbers, field, self.search.store_code.as_deref()),
        })
    }
}
