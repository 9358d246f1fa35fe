//! Stage: gives some positions of a personal list to items whose click rate is still uncertain.
//!
//! Each shard returns such items with a sampled score. At a trial position, the best of them takes the place if that score
//! beats the item that would otherwise be there. Trials come from the same scan as all candidates, so filters and
//! exclusions hold, and they wait for their positions as reserved items do, so pins and caps hold.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::report::QueryReport;
use crate::stages::build_query::PreparedQuery;
use crate::stages::hydrate::hydrate;
use crate::stages::retrieve::to_candidate;
use docent_proto::internal::clicks::TrialCandidate;
use docent_rules::page::PageBuilder;
use docent_types::query::{ItemSource, RecommendedItem};
use docent_types::{ItemId, Result};
use std::collections::BTreeSet;

/// The share of trial positions if neither the request nor its scenario sets `trials`.
const DEFAULT_SHARE: f64 = 0.2;
/// Candidates for trials to retrieve beyond the positions, because some are in the list by their ordinary scores.
const EXTRA_CANDIDATES: usize = 3;

/// The trials of one page.
#[derive(Default)]
pub(crate) struct TrialPlan {
    /// The ascending positions that trials may take.
    positions: Vec<usize>,
    /// The items that have won a position, each with that position.
    chosen: Vec<(usize, ItemId)>,
}

impl TrialPlan {
    /// Plans trials on the free positions of a page.
    pub(crate) fn new(
        context: &QueryContext<'_, impl PipelineBackend>,
        query: &PreparedQuery,
        page: &PageBuilder,
    ) -> TrialPlan {
        let Some(search) = &query.click_search else { return TrialPlan::default() };
        let share = trial_share(context, query);
        // The first position is left to the best item, unless it is the only one.
        let first_allowed = if context.page_size == 1 { 1 } else { 2 };
        let mut positions = page.free_positions();
        positions.retain(|position| *position >= first_allowed && is_trial_position(*position, share, search.seed));
        TrialPlan { positions, chosen: Vec::new() }
    }

    /// Returns the number of candidates for trials to ask each shard for.
    pub(crate) fn candidate_count(&self) -> u32 {
        if self.positions.is_empty() { 0 } else { (self.positions.len() + EXTRA_CANDIDATES) as u32 }
    }

    /// Decides which `trials` win a position against the ranked `candidates`, and appends the winners that are not among
    /// those. Both must be ordered best first.
    pub(crate) fn choose(
        &mut self,
        page: &PageBuilder,
        candidates: &mut Vec<RecommendedItem>,
        trials: &[TrialCandidate],
    ) {
        let mut winners = Vec::new();
        let mut used: BTreeSet<&ItemId> = BTreeSet::new();
        let mut ranked = candidates.iter().peekable();
        let mut trials = trials.iter().peekable();
        for position in page.free_positions() {
            while ranked.next_if(|item| used.contains(&item.item_id)).is_some() {}
            while trials.next_if(|trial| used.contains(&trial.item.item_id)).is_some() {}
            let (Some(&incumbent), Some(&trial)) = (ranked.peek(), trials.peek()) else { break };
            let is_better = trial.item.item_id != incumbent.item_id && trial.sampled_score > incumbent.score;
            if is_better && self.positions.binary_search(&position).is_ok() {
                used.insert(&trial.item.item_id);
                self.chosen.push((position, trial.item.item_id.clone()));
                winners.push(to_candidate(trial.item.clone(), ItemSource::Trial));
            } else {
                used.insert(&incumbent.item_id);
            }
        }
        winners.retain(|winner| candidates.iter().all(|candidate| candidate.item_id != winner.item_id));
        candidates.extend(winners);
    }

    /// Returns true if [`TrialPlan::choose`] has given a position to a trial.
    pub(crate) fn has_winners(&self) -> bool {
        !self.chosen.is_empty()
    }

    /// Moves the winners from the hydrated `candidates` to their positions, unless a cap excludes them. Returns the ids of
    /// those that it has placed.
    pub(crate) fn place(&self, page: &mut PageBuilder, candidates: &mut Vec<RecommendedItem>) -> Vec<ItemId> {
        let mut placed_ids = Vec::new();
        for (position, id) in &self.chosen {
            let Some(winner) = candidates.iter().find(|candidate| candidate.item_id == *id) else { continue };
            let mut section = page.section(vec![*position]);
            section.fill_from_ranked(vec![RecommendedItem { source: ItemSource::Trial, ..winner.clone() }]);
            if section.remaining_positions() == 0 && !displaces_better_item(page, &section, *position, candidates) {
                placed_ids.push(id.clone());
                page.add_section(section);
            }
        }
        remove_trials(candidates, &placed_ids);
        placed_ids
    }

    /// Like [`TrialPlan::place`] for candidates that are not hydrated yet. Also returns the ids that hydration dropped.
    pub(crate) async fn hydrate_and_place(
        &self,
        context: &QueryContext<'_, impl PipelineBackend>,
        query: &PreparedQuery,
        page: &mut PageBuilder,
        candidates: &mut Vec<RecommendedItem>,
        report: &mut QueryReport,
    ) -> Result<Vec<ItemId>> {
        if self.chosen.is_empty() {
            return Ok(Vec::new());
        }
        // Given the user and the time, a trial is as certain as a pin.
        let probability = context.is_randomized().then_some(1.0);
        let chosen = candidates.iter().filter(|item| self.chosen.iter().any(|(_, id)| *id == item.item_id));
        let mut winners =
            chosen.map(|item| RecommendedItem { source: ItemSource::Trial, probability, ..item.clone() }).collect();
        let mut hydration = hydrate(context, query, &mut winners, context.partial_deadline(40), report).await?;
        hydration.retain_memory_for(context, &winners);
        let mut ids = self.place(page, &mut winners);
        ids.extend(hydration.dropped_ids);
        remove_trials(candidates, &ids);
        Ok(ids)
    }
}

/// Returns true if the trial in `section` would use up a cap that a candidate above its `position` needs.
fn displaces_better_item(
    page: &PageBuilder,
    section: &PageBuilder,
    position: usize,
    candidates: &[RecommendedItem],
) -> bool {
    let better_count = page.free_positions().partition_point(|free| *free < position);
    let mut better = candidates
        .iter()
        .take(better_count)
        .filter(|candidate| candidate.source != ItemSource::Trial)
        .flat_map(|candidate| &candidate.item);
    better.any(|item| section.exhausted_cap(item).is_some() && page.exhausted_cap(item).is_none())
}

/// Removes the candidates with these ids, and those that were added only for a trial.
fn remove_trials(candidates: &mut Vec<RecommendedItem>, ids: &[ItemId]) {
    candidates.retain(|candidate| candidate.source != ItemSource::Trial && !ids.contains(&candidate.item_id));
}

/// Returns the share of positions that trials may take.
fn trial_share(context: &QueryContext<'_, impl PipelineBackend>, query: &PreparedQuery) -> f64 {
    let has_consent = match &query.user.resolved {
        Some(user) => user.consent.collect && user.consent.recommend && user.consent.train,
        None => context.request.user_id().is_none(),
    };
    // A trial teaches nothing if its clicks may not be counted, or in an export or a preview.
    if !has_consent || !context.is_recommendation() || context.is_preview {
        return 0.0;
    }
    let is_off_by_default = context.is_randomized() || context.request.candidates.is_some();
    context.rules.options.trials.unwrap_or(if is_off_by_default { 0.0 } else { DEFAULT_SHARE })
}

/// Returns true for evenly spaced positions that make up `share` of a list. They count across pages, and the seed shifts
/// them, so that short lists get their share too.
fn is_trial_position(position: usize, share: f64, seed: u64) -> bool {
    let shift = f64::from((seed >> 48) as u16) / 65_536.0;
    (position as f64 * share + shift).floor() > ((position - 1) as f64 * share + shift).floor()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_rules::cursor::PageCursor;
    use docent_types::query::ScoredItem;

    fn scored(id: &str, score: f32) -> ScoredItem {
        ScoredItem { item_id: ItemId::new(id).unwrap(), score }
    }

    #[test]
    fn trial_positions_have_their_share_of_every_page_and_of_short_lists() {
        let seeds = (0..100).map(|step| step * (u64::MAX / 100) + (1 << 50));
        for seed in seeds.clone() {
            assert_eq!((11..=20).filter(|position| is_trial_position(*position, 0.2, seed)).count(), 2);
            assert!(!(1..=20).any(|position| is_trial_position(position, 0.0, seed)));
        }
        assert_eq!(seeds.filter(|seed| is_trial_position(2, 0.2, *seed)).count(), 20);
    }

    #[test]
    fn a_trial_takes_its_position_only_with_a_better_sampled_score_and_appears_once() {
        let ranked = [("a", 5.0), ("b", 4.0), ("c", 3.0), ("d", 2.0), ("e", 1.0)];
        let mut ranked: Vec<_> = ranked.map(|(id, score)| to_candidate(scored(id, score), ItemSource::Model)).into();
        let trials = [("a", 9.0), ("d", 8.0), ("x", 2.5)].map(|(id, sampled_score)| TrialCandidate {
            item: scored(id, 0.0),
            sampled_score,
            product: None,
        });
        let mut page = PageBuilder::new(5, PageCursor::default(), &[], Default::default());
        let mut plan = TrialPlan { positions: vec![2, 4], chosen: Vec::new() };

        plan.choose(&page, &mut ranked, &trials);
        plan.place(&mut page, &mut ranked);
        page.fill_from_ranked(ranked);

        let ids: Vec<&str> = page.items().iter().map(|item| item.item_id.as_str()).collect();
        assert_eq!(ids, ["a", "d", "b", "c", "e"]);
        assert_eq!(page.items()[1].source, ItemSource::Trial);
    }
}
