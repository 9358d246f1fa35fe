//! Ranks a shard's items with the click model (decision 0100).
//!
//! A search has three steps. The click rates propose items, the model scores those and its own candidates, and the click
//! model rescores all of them. The lock on popularity is not held in the second step, where a retriever may need it.

use super::ItemTable;
use crate::algorithm::RetrievalRequest;
use crate::click_rates::{EXPOSURE_LEVELS, ItemGroup, ProposalIndex, UserExposure};
use crate::filter_evaluator::{EvaluatedFilter, check_deadline};
use crate::popularity::{PopularityFilter, PopularityIndex, RatedItem};
use docent_index::ItemSubset;
use docent_placement::hash::fingerprint;
use docent_proto::internal::clicks::{ClickResults, ClickSearch, TrialCandidate};
use docent_runtime::Deadline;
use docent_types::click_model::{ClickFeature, ClickVector};
use docent_types::query::ScoredItem;
use docent_types::{ItemId, Result, SLOTS};
use std::sync::Arc;

/// The number of well-clicked items that all shards together propose, and likewise of little-shown ones. It does not
/// follow the length of the list, so that a page has the same candidates as a longer one.
const PROPOSALS_PER_KIND: usize = 24;
const MIN_PROPOSALS_PER_SHARD: usize = 3;
/// A list is read this many times as far as items are wanted from it. Under a filter that rejects more, the model's own
/// candidates have to do.
const MAX_READS_PER_PROPOSAL: usize = 8;
/// In one of this many lists, untried items get the trials whatever their scores. So no model can lock an item out.
const UNTRIED_LIST_INTERVAL: u64 = 10;
/// Added to the sampled scores of those items. It exceeds any difference between two scores.
const UNTRIED_PRIORITY: f32 = 1_000.0;

/// A [`ClickSearch`] on one shard.
pub struct ClickRequest<'a> {
    pub search: &'a ClickSearch,
    /// The decoded [`ClickSearch::user_exposure`].
    pub user: &'a UserExposure,
    /// The number of hits.
    pub n: usize,
    /// Only its exclusions apply.
    pub excluded: PopularityFilter<'a>,
    pub evaluated: Option<&'a EvaluatedFilter>,
    pub deadline: Deadline,
}

/// An item that the click rates propose.
struct Proposal {
    id: ItemId,
    fingerprint: u64,
    /// True if the item is to get a trial whatever its score.
    has_priority: bool,
}

/// An item with its final score.
struct Candidate {
    id: Arc<str>,
    score: f32,
    rated: RatedItem,
    boost: f32,
}

impl Candidate {
    fn to_hit(&self) -> Result<ScoredItem> {
        Ok(ScoredItem { item_id: ItemId::from_arc(self.id.clone())?, score: self.score })
    }
}

/// Returns the `count` candidates with the highest of the given scores, best first. Ties are broken by id.
fn best_candidates(mut scored: Vec<(f32, &Candidate)>, count: usize) -> Vec<(f32, &Candidate)> {
    let best_first =
        |a: &(f32, &Candidate), b: &(f32, &Candidate)| b.0.total_cmp(&a.0).then_with(|| a.1.id.cmp(&b.1.id));
    if count < scored.len() {
        scored.select_nth_unstable_by(count, best_first);
        scored.truncate(count);
    }
    scored.sort_unstable_by(best_first);
    scored
}

impl ItemTable {
    /// Returns true if enough was shown and clicked for [`ItemTable::search_by_clicks`].
    pub fn is_exposure_known(&self) -> bool {
        self.popularity().is_exposure_known()
    }

    /// Returns true if the click model could learn from served lists, so that they are worth storing.
    pub fn wants_served_lists(&self) -> bool {
        self.popularity().wants_served_lists()
    }

    /// Fits the click model to the counts that have been merged so far.
    pub fn refit_click_model(&self) {
        let model = self.popularity().fit_click_model();
        let is_first = model.is_some() && !self.is_exposure_known();
        docent_runtime::threads::block_in_place_if(is_first, || self.popularity.write().set_click_model(model));
    }

    /// Returns what [`UserExposure::new`] needs to know about each item, or `None` for an unknown one.
    pub fn click_payloads(&self, ids: &[ItemId]) -> Vec<Option<Vec<f32>>> {
        let popularity = self.popularity();
        ids.iter().map(|id| popularity.click_payload(id)).collect()
    }

    /// Returns the best items by the click model, whose scores are logarithms of click rates up to a constant, and the
    /// candidates for trials.
    ///
    /// # Errors
    /// `Unavailable` if the model version is not loaded or exposure is not known; `DeadlineExceeded` after the deadline.
    pub fn search_by_clicks(&self, request: &ClickRequest<'_>) -> Result<(Vec<ScoredItem>, ClickResults)> {
        let (weights, proposals) = self.propose(request)?;
        let mut candidates = Vec::new();
        for (subset, boost) in request.tiers() {
            check_deadline(request.deadline)?;
            let ids = proposals.iter().map(|proposal| &proposal.id);
            let proposed: Vec<&ItemId> =
                ids.filter(|id| subset.is_none_or(|tier| tier.contains(id.as_str()))).collect();
            let scored = self.base_scores(request, subset, &proposed)?;
            let popularity = self.popularity();
            candidates.reserve(scored.len());
            for docent_index::ScoredItem { id, score } in scored {
                let Some(mut rated) = request.rate(&popularity, &id, fingerprint(&id)) else { continue };
                rated.features[ClickFeature::ModelScore] = score;
                candidates.push(Candidate { id, score: weights.dot(&rated.features) + boost.ln(), rated, boost });
            }
        }

        let best =
            best_candidates(candidates.iter().map(|candidate| (candidate.score, candidate)).collect(), request.n);
        let best_trials = request.best_trials(&candidates, &proposals);
        let returned = best.iter().chain(&best_trials).map(|(_, candidate)| &candidate.rated);
        let features = returned.map(|rated| (rated.fingerprint, rated.features)).collect();
        let mut trials = Vec::with_capacity(best_trials.len());
        for (sampled_score, candidate) in best_trials {
            trials.push(TrialCandidate { item: candidate.to_hit()?, sampled_score, product: None });
        }
        let hits = best.iter().map(|(_, candidate)| candidate.to_hit()).collect::<Result<_>>()?;
        Ok((hits, ClickResults { weights: Some(weights), features, trials }))
    }

    /// Returns the current weights, and distinct eligible items that the click rates propose.
    fn propose(&self, request: &ClickRequest<'_>) -> Result<(ClickVector, Vec<Proposal>)> {
        self.check_popularity_counts()?;
        let filtered_sample = self.sample_narrow_tiers(request);
        let popularity = self.popularity();
        let clicks = popularity.click_index().ok_or_else(super::loading_counts_error)?;
        let slot_count = usize::from(self.slots.end - self.slots.first);
        let proposer = Proposer {
            request,
            popularity: &popularity,
            index: &clicks.proposals,
            filtered_sample: &filtered_sample,
            weights: &clicks.model.weights,
            quota: (PROPOSALS_PER_KIND * slot_count).div_ceil(SLOTS.into()).max(MIN_PROPOSALS_PER_SHARD),
        };
        let mut proposals = Vec::new();
        if request.search.trial_count > 0 {
            if request.search.seed.is_multiple_of(UNTRIED_LIST_INTERVAL) {
                proposer.add_best(proposer.untried(), true, &mut proposals);
            } else {
                proposer.add_best(proposer.little_shown(), false, &mut proposals);
            }
        }
        proposer.add_best(proposer.well_clicked(), false, &mut proposals);
        Ok((clicks.model.weights, proposals))
    }

    /// Returns the fingerprints and ids of some random items of the tiers that are too small to be met in the lists of
    /// the [`ProposalIndex`].
    fn sample_narrow_tiers(&self, request: &ClickRequest<'_>) -> Vec<(u64, ItemId)> {
        if request.search.trial_count == 0 {
            return Vec::new();
        }
        let ids = request.tiers().filter_map(|(subset, _)| self.ids_if_sparse(subset?, 1)).flatten();
        let mut sample: Vec<(u64, ItemId)> = ids.map(|id| (fingerprint(id.as_str()), id)).collect();
        sample.sort_unstable_by_key(|(fingerprint, _)| request.random(*fingerprint));
        sample.truncate(PROPOSALS_PER_KIND);
        sample
    }

    /// Returns the candidates of one boost tier, including the `proposed` ones, each with the model's log odds or with 0.
    fn base_scores(
        &self,
        request: &ClickRequest<'_>,
        subset: Option<&ItemSubset>,
        proposed: &[&ItemId],
    ) -> Result<Vec<docent_index::ScoredItem>> {
        let Some((version, query)) = &request.search.model else {
            let popular = self.popular_in_tier(request.n, &request.excluded, subset);
            let others = popular.into_iter().map(|item| item.item_id).filter(|id| !proposed.contains(&id));
            let ids = others.chain(proposed.iter().copied().cloned());
            return Ok(ids.map(|id| docent_index::ScoredItem { id: id.as_arc().clone(), score: 0.0 }).collect());
        };
        let PopularityFilter { exclude, seen_fingerprints, .. } = request.excluded;
        let search = RetrievalRequest { query, exclude, seen_fingerprints, allowed_items: subset };
        let proposed: Vec<&str> = proposed.iter().map(|id| id.as_str()).collect();
        self.caching_searcher(*version)?.candidate_log_odds(&search, request.n, &proposed)
    }
}

impl ClickRequest<'_> {
    /// Returns the sets of items that have the same boost, each with that factor. `None` means all items.
    fn tiers(&self) -> impl Iterator<Item = (Option<&ItemSubset>, f32)> {
        let tiers = self.evaluated.into_iter().flat_map(|evaluated| &evaluated.boost_tiers);
        tiers.map(|(subset, boost)| (Some(subset), *boost)).chain(self.evaluated.is_none().then_some((None, 1.0)))
    }

    fn allows(&self, id: &ItemId, fingerprint: u64) -> bool {
        !self.excluded.excludes(id, fingerprint)
            && self.tiers().any(|(subset, _)| subset.is_none_or(|subset| subset.contains(id.as_str())))
    }

    fn rate(&self, popularity: &PopularityIndex, id: &str, fingerprint: u64) -> Option<RatedItem> {
        let feature =
            if self.search.model.is_some() { ClickFeature::Popularity } else { ClickFeature::FallbackPopularity };
        popularity.rate_item(id, fingerprint, self.user, feature)
    }

    /// Returns a random number that depends only on the seed and on `key`. The mixing is that of SplitMix64.
    fn random(&self, key: u64) -> u64 {
        let mut bits = self.search.seed ^ key;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }

    /// Returns the bonus of a trial, or `None` if the item needs none or this user has already judged it.
    fn trial_bonus(&self, rated: &RatedItem) -> Option<f32> {
        if is_known_to_user(rated) { None } else { rated.rate.trial_bonus(self.random(rated.fingerprint) as u32) }
    }

    /// Returns the best candidates for trials with their sampled scores. An item that a boost lowers gets no trial.
    fn best_trials<'c>(&self, candidates: &'c [Candidate], proposals: &[Proposal]) -> Vec<(f32, &'c Candidate)> {
        let with_priority: Vec<u64> =
            proposals.iter().filter(|proposal| proposal.has_priority).map(|proposal| proposal.fingerprint).collect();
        let mut sampled = Vec::with_capacity(candidates.len());
        for candidate in candidates.iter().filter(|candidate| candidate.boost >= 1.0) {
            let Some(mut bonus) = self.trial_bonus(&candidate.rated) else { continue };
            if with_priority.contains(&candidate.rated.fingerprint) {
                bonus += UNTRIED_PRIORITY;
            }
            sampled.push((candidate.score + bonus, candidate));
        }
        best_candidates(sampled, self.search.trial_count as usize)
    }
}

/// Returns true if the user has ignored the item or clicked on it.
fn is_known_to_user(rated: &RatedItem) -> bool {
    rated.features[ClickFeature::Ignored] > 0.0 || rated.features[ClickFeature::Clicked] > 0.0
}

/// Items with their preliminary scores. An item may occur several times.
type Shortlist<'a> = Vec<(&'a ItemId, f32)>;

/// Reads the [`ProposalIndex`] for one request.
struct Proposer<'a> {
    request: &'a ClickRequest<'a>,
    popularity: &'a PopularityIndex,
    index: &'a ProposalIndex,
    /// See [`ItemTable::sample_narrow_tiers`].
    filtered_sample: &'a [(u64, ItemId)],
    weights: &'a ClickVector,
    /// The number of proposals of each kind.
    quota: usize,
}

impl<'a> Proposer<'a> {
    /// Returns the whole catalog and the user's favorite categories.
    fn groups(&self) -> impl Iterator<Item = ItemGroup> {
        self.request.user.favorite_categories.iter().copied().map(ItemGroup::Category).chain([ItemGroup::All])
    }

    /// Rates the eligible items at the start of a list, of which the caller needs `wanted`.
    fn read(
        &self,
        list: impl Iterator<Item = (u64, &'a ItemId)>,
        wanted: usize,
    ) -> impl Iterator<Item = (&'a ItemId, RatedItem)> {
        list.take(wanted * MAX_READS_PER_PROPOSAL)
            .filter(|(fingerprint, id)| self.request.allows(id, *fingerprint))
            .filter_map(|(fingerprint, id)| Some((id, self.request.rate(self.popularity, id.as_str(), fingerprint)?)))
    }

    /// Rates a random sample of a group's items of one level of exposure.
    fn sample(&self, group: ItemGroup, level: u8, wanted: usize) -> impl Iterator<Item = (&'a ItemId, RatedItem)> {
        self.read(self.index.little_shown(group, level, self.request.random(level.into())), wanted)
    }

    /// Scores an item without the model's score, and so without the weight of popularity that corrects it.
    fn preliminary_score(&self, rated: &RatedItem) -> f32 {
        let mut features = rated.features;
        features[ClickFeature::Popularity] = 0.0;
        self.weights.dot(&features)
    }

    fn well_clicked(&self) -> Shortlist<'a> {
        let mut shortlist = Vec::new();
        for group in self.groups() {
            let mut missing = if group == ItemGroup::All { self.quota } else { self.quota.div_ceil(2) };
            for (id, rated) in self.read(self.index.best_clicked(group), missing) {
                shortlist.push((id, self.preliminary_score(&rated)));
                // A regular user has seen the top of each list, and gets the items below it too.
                missing -= usize::from(!is_known_to_user(&rated));
                if missing == 0 {
                    break;
                }
            }
        }
        shortlist
    }

    /// Rates the sample from a narrow filter.
    fn filtered(&self) -> impl Iterator<Item = (&'a ItemId, RatedItem)> {
        self.read(self.filtered_sample.iter().map(|(fingerprint, id)| (*fingerprint, id)), self.quota)
    }

    fn with_sampled_score(&self, (id, rated): (&'a ItemId, RatedItem)) -> Option<(&'a ItemId, f32)> {
        Some((id, self.preliminary_score(&rated) + self.request.trial_bonus(&rated)?))
    }

    fn little_shown(&self) -> Shortlist<'a> {
        let mut shortlist: Shortlist<'a> = self.filtered().filter_map(|item| self.with_sampled_score(item)).collect();
        for group in self.groups().chain([ItemGroup::New]) {
            for level in 0..EXPOSURE_LEVELS.len() as u8 {
                // The items that were hardly shown at all are the most, and have the most to gain.
                let wanted = if level == 0 { self.quota.div_ceil(2) } else { 1 };
                let sampled = self.sample(group, level, wanted).filter_map(|item| self.with_sampled_score(item));
                shortlist.extend(sampled.take(wanted));
            }
        }
        shortlist
    }

    /// Samples untried items. Every other such list takes only new ones, if there are any.
    fn untried(&self) -> Shortlist<'a> {
        let prefers_new = self.request.search.seed.is_multiple_of(2 * UNTRIED_LIST_INTERVAL);
        let mut shortlist = Vec::new();
        for group in prefers_new.then_some(ItemGroup::New).into_iter().chain([ItemGroup::All]) {
            for level in 0..EXPOSURE_LEVELS.len() as u8 {
                let mut sampled = self.sample(group, level, 1).chain(self.filtered());
                let untried = sampled.find(|(_, rated)| rated.rate.is_untried());
                shortlist.extend(untried.map(|(id, rated)| (id, self.preliminary_score(&rated))));
            }
            if !shortlist.is_empty() {
                break;
            }
        }
        shortlist
    }

    /// Adds the best items of a shortlist that have not been proposed yet, up to the quota.
    fn add_best(&self, mut shortlist: Shortlist<'_>, has_priority: bool, proposals: &mut Vec<Proposal>) {
        shortlist.sort_by(|a, b| b.1.total_cmp(&a.1));
        let end = proposals.len() + self.quota;
        for (id, _) in shortlist {
            if proposals.len() == end {
                break;
            }
            let fingerprint = fingerprint(id.as_str());
            if proposals.iter().all(|proposal| proposal.fingerprint != fingerprint) {
                proposals.push(Proposal { id: id.clone(), fingerprint, has_priority });
            }
        }
    }
}
