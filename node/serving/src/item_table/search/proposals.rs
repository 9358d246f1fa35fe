//! Proposes well-clicked and little-shown items, which the model scores beside its own candidates.

use super::TableSearch;
use crate::click_rates::{EXPOSURE_LEVELS, ItemGroup, ProposalIndex, UserExposure};
use crate::item_table::{ItemTable, loading_counts_error};
use crate::popularity::{PopularityIndex, RatedItem};
use docent_placement::hash::fingerprint;
use docent_proto::internal::clicks::ClickSearch;
use docent_types::click_model::{ClickFeature, ClickVector};
use docent_types::{ItemId, Result, SLOTS};

/// The number of well-clicked items that all shards together propose, and likewise of little-shown ones. It does not
/// follow the length of the list, so that a page has the same candidates as a longer one.
const PROPOSALS_PER_KIND: usize = 24;
const MIN_PROPOSALS_PER_SHARD: usize = 3;
/// A list is read this many times as far as items are wanted from it. Under a filter that rejects more, the model's own
/// candidates have to do.
const MAX_READS_PER_PROPOSAL: usize = 8;
/// In one of this many lists, untried items get the trials whatever their scores. So no model can lock an item out.
const UNTRIED_LIST_INTERVAL: u64 = 10;

/// A decoded [`ClickSearch`].
pub(super) struct ClickRequest {
    pub(super) search: ClickSearch,
    pub(super) user: UserExposure,
}

/// An item that the click rates propose.
pub(super) struct Proposal {
    pub(super) id: ItemId,
    pub(super) fingerprint: u64,
    /// True if the item is to get a trial whatever its score.
    pub(super) has_priority: bool,
}

impl ItemTable {
    /// Returns the current weights, and distinct eligible items that the click rates propose.
    pub(super) fn propose(&self, search: &TableSearch, request: &ClickRequest) -> Result<(ClickVector, Vec<Proposal>)> {
        let filtered_sample = self.sample_narrow_tiers(search, request);
        let popularity = self.popularity();
        let clicks = popularity.click_index().ok_or_else(loading_counts_error)?;
        let slot_count = search.slots.len();
        let proposer = Proposer {
            search,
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
    fn sample_narrow_tiers(&self, search: &TableSearch, request: &ClickRequest) -> Vec<(u64, ItemId)> {
        if request.search.trial_count == 0 {
            return Vec::new();
        }
        let ids = search.tiers().filter_map(|tier| self.ids_if_sparse(tier.items?, 1)).flatten();
        let mut sample: Vec<(u64, ItemId)> = ids.map(|id| (fingerprint(id.as_str()), id)).collect();
        sample.sort_unstable_by_key(|(fingerprint, _)| request.random(*fingerprint));
        sample.truncate(PROPOSALS_PER_KIND);
        sample
    }
}

impl ClickRequest {
    pub(super) fn rate(&self, popularity: &PopularityIndex, id: &str, fingerprint: u64) -> Option<RatedItem> {
        if self.search.model.is_some() {
            popularity.rate_item(id, fingerprint, &self.user, ClickFeature::Popularity)
        } else {
            popularity.rate_fallback_item(id, fingerprint, &self.user, self.search.store_code.as_deref())
        }
    }

    /// Returns a random number that depends only on the seed and on `key`. The mixing is that of SplitMix64.
    fn random(&self, key: u64) -> u64 {
        let mut bits = self.search.seed ^ key;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }

    /// Returns the bonus of a trial, or `None` if the item needs none or this user has already judged it.
    pub(super) fn trial_bonus(&self, rated: &RatedItem) -> Option<f32> {
        if is_known_to_user(rated) { None } else { rated.rate.trial_bonus(self.random(rated.fingerprint) as u32) }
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
    search: &'a TableSearch,
    request: &'a ClickRequest,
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
            .filter(|(fingerprint, id)| !self.search.popularity_filter().excludes(id, *fingerprint))
            .filter(|(_, id)| self.search.tiers().any(|tier| tier.contains(id)))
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
