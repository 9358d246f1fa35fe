//! Applies a boost formula to the hits of a search (decision 0129).
//!
//! The search itself knows nothing of the formula, so it can come from any source and from the search cache. The values
//! are read afresh each time, and only for the hits.

use super::{GIVEN_SCORES_SCALE, ItemTable, POPULARITY_SCALE};
use crate::algorithm::ScoreScale;
use crate::filter_evaluator::check_deadline;
use docent_placement::hash::fingerprint;
use docent_proto::internal::clicks::TrialCandidate;
use docent_proto::internal::shard::{FormulaSearch, RetrievalSource, ShardHits};
use docent_rules::field::ItemField;
use docent_rules::formula::{BatchValue, BoostFormula, FORMULA_BATCH_ITEMS};
use docent_runtime::Deadline;
use docent_types::query::compare_by_rank;
use docent_types::{ItemId, Result};
use std::collections::BTreeSet;

/// A formula with more clauses on lists of tags is not quick, because each reads the whole list of every hit.
const MAX_QUICK_TAG_CLAUSES: usize = 2;

/// A decoded [`FormulaSearch`], with what it needs to know of the search.
#[derive(Debug)]
pub struct FormulaRescorer {
    formula: BoostFormula,
    reads_popularity: bool,
    search: FormulaSearch,
    source: RetrievalSource,
    /// The number of hits to keep.
    n: usize,
}

impl FormulaRescorer {
    /// Prepares to choose the best `n` of the hits from `source`.
    ///
    /// # Errors
    /// `Corrupt` if the formula cannot be decoded.
    pub fn new(search: FormulaSearch, source: RetrievalSource, n: usize) -> Result<FormulaRescorer> {
        let formula: BoostFormula = search.formula.decode()?;
        let reads_popularity = formula.fields().contains(&ItemField::Popularity);
        Ok(FormulaRescorer { formula, reads_popularity, search, source, n })
    }

    /// Returns true if the formula can be evaluated among ordinary searches.
    pub fn is_quick(&self) -> bool {
        self.formula.clauses().filter(|clause| clause.operand.is_tags).count() <= MAX_QUICK_TAG_CLAUSES
    }

    /// Multiplies the odds of a shard's hits and candidates for trials by their factors, and keeps the best hits.
    ///
    /// # Errors
    /// `DeadlineExceeded` after the deadline; `Unavailable` if the model version has been unloaded since the search.
    pub fn rescore(&self, table: &ItemTable, mut result: ShardHits, deadline: Deadline) -> Result<ShardHits> {
        let scale = score_scale(table, &self.source, &result)?;
        let trials = result.clicks.iter().flat_map(|clicks| &clicks.trials).map(|trial| &trial.item);
        let ids: Vec<&ItemId> = result.hits.iter().chain(trials).map(|hit| &hit.item_id).collect();
        let mut factors = Vec::with_capacity(ids.len());
        for batch in ids.chunks(FORMULA_BATCH_ITEMS) {
            check_deadline(deadline)?;
            factors.extend(self.batch_factors(table, batch));
        }
        result.has_missing_factors = factors.contains(&None);

        let (hit_factors, trial_factors) = factors.split_at(result.hits.len());
        for (hit, factor) in result.hits.iter_mut().zip(hit_factors) {
            hit.score = scale.apply_boost(hit.score, factor.unwrap_or(1.0));
        }
        result.hits.sort_unstable_by(compare_by_rank);
        result.hits.truncate(self.n);

        if let Some(clicks) = &mut result.clicks {
            for (trial, factor) in clicks.trials.iter_mut().zip(trial_factors) {
                trial.item.score = scale.apply_boost(trial.item.score, factor.unwrap_or(1.0));
                trial.sampled_score = scale.apply_boost(trial.sampled_score, factor.unwrap_or(1.0));
            }
            clicks.trials.sort_by(TrialCandidate::best_first);
            let returned = result.hits.iter().chain(clicks.trials.iter().map(|trial| &trial.item));
            let returned: BTreeSet<u64> = returned.map(|hit| fingerprint(hit.item_id.as_str())).collect();
            clicks.features.retain(|(item, _)| returned.contains(item));
        }

        let facets = table.filter_evaluator.facets();
        let summary = facets.summarize_attributes(self.formula.fields(), self.search.store_code.as_deref());
        result.missing_attributes.extend(summary.absent_attributes);
        result.value_kinds.extend(summary.value_kinds);
        Ok(result)
    }

    /// Evaluates the formula for one batch. The locks are held for no longer, so that applying writes is not delayed.
    fn batch_factors(&self, table: &ItemTable, ids: &[&ItemId]) -> Vec<Option<f32>> {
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

/// Returns the scale of the scores in a shard's result for a search of `source`.
fn score_scale(table: &ItemTable, source: &RetrievalSource, result: &ShardHits) -> Result<ScoreScale> {
    let is_ranked_by_clicks = result.clicks.as_ref().is_some_and(|clicks| clicks.weights.is_some());
    match source {
        RetrievalSource::Clicks(_) if is_ranked_by_clicks => Ok(ScoreScale::LOGITS),
        RetrievalSource::Clicks(clicks) => score_scale(table, &clicks.base_source(), result),
        RetrievalSource::Model { version, query } => table.index(*version)?.retriever().score_scale(query),
        RetrievalSource::Popular(_) | RetrievalSource::Unliked { .. } => Ok(POPULARITY_SCALE),
        RetrievalSource::Scored(_) => Ok(GIVEN_SCORES_SCALE),
    }
}
