//! Keeps the click model and its proposals in step with a shard's counts, and computes the features of its items.

use super::{PopularityEntry, PopularityFilter, PopularityIndex, day_number, score_in_likes};
use crate::click_rates::{
    CategoryHash, ClickModel, ItemGroup, ItemRate, MAX_ITEM_CATEGORIES, ProposalIndex, ProposalKey, UserExposure,
    item_payload, proposal_keys,
};
use docent_types::ItemId;
use docent_types::burst::{BurstRule, HistoryDepth};
use docent_types::click_model::{ClickFeature, ClickVector};

/// An item counts as new for this many days after the day of its publication.
const NEW_ITEM_DAYS: i32 = 7;
/// The items without a category count as one category.
const NO_CATEGORY: CategoryHash = 0;
/// The click rate that is assumed until exposure is known.
const DEFAULT_CLICKS_PER_LOOK: f32 = 0.05;

/// The state that exists only while exposure is known.
#[derive(Debug)]
pub(crate) struct ClickIndex {
    pub(crate) model: ClickModel,
    pub(crate) proposals: ProposalIndex,
}

/// An item's features for one user, without the model's score.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RatedItem {
    pub(crate) fingerprint: u64,
    pub(crate) features: ClickVector,
    pub(crate) rate: ItemRate,
}

impl PopularityEntry {
    /// Returns at least one category. `hashes` has the hash of each category by its number.
    fn category_hashes(&self, hashes: &[CategoryHash]) -> impl Iterator<Item = CategoryHash> {
        let own = self.categories.iter().take(MAX_ITEM_CATEGORIES).map(|number| hashes[*number as usize]);
        own.chain(self.categories.is_empty().then_some(NO_CATEGORY))
    }

    /// Returns the item's places in the [`ProposalIndex`] at the period `now`.
    pub(super) fn proposal_keys(&self, id: &ItemId, hashes: &[CategoryHash], now: i32) -> Vec<ProposalKey> {
        if !self.is_visible() {
            return Vec::new();
        }
        let is_new = match self.published_day {
            Some(day) => day >= day_number(now) - NEW_ITEM_DAYS,
            None => self.counts.buckets.is_empty(),
        };
        let categories = self.category_hashes(hashes).filter(|hash| *hash != NO_CATEGORY).map(ItemGroup::Category);
        let groups = categories.chain([ItemGroup::All]).chain(is_new.then_some(ItemGroup::New));
        proposal_keys(id, self.counts.exposure.as_deref(), groups)
    }
}

impl PopularityIndex {
    /// Returns true if enough was shown and clicked for the click model to rank lists.
    pub fn is_exposure_known(&self) -> bool {
        self.clicks.is_some()
    }

    /// Returns true if the click model could learn from served lists, because it is in use or because likes name them.
    pub(crate) fn wants_served_lists(&self) -> bool {
        let catalog = self.catalog_counts.exposure.as_ref().and_then(|counts| counts.catalog.as_ref());
        self.is_exposure_known() || catalog.is_some_and(|catalog| catalog.attributed_likes > 0)
    }

    pub(crate) fn click_index(&self) -> Option<&ClickIndex> {
        self.clicks.as_ref()
    }

    /// Fits the click model to the catalog's counts. Returns `None` while exposure is unknown.
    pub(crate) fn fit_click_model(&self) -> Option<ClickModel> {
        let newcomer_rule = self.burst_rules.iter().find(|rule| rule.depth == HistoryDepth::OneVisit);
        ClickModel::fit(self.catalog_counts.exposure.as_ref()?, newcomer_rule.map(BurstRule::usual_odds))
    }

    /// Replaces the click model. The first one costs a pass over all items.
    pub(crate) fn set_click_model(&mut self, model: Option<ClickModel>) {
        let proposals = self.clicks.take().map(|clicks| clicks.proposals);
        if let Some(model) = model {
            self.clicks = Some(ClickIndex { model, proposals: proposals.unwrap_or_else(|| self.build_proposals()) });
        }
    }

    /// Rebuilds the proposals, after the day or all items have changed.
    pub(super) fn rebuild_proposals(&mut self) {
        let model = self.clicks.take().map(|clicks| clicks.model);
        self.set_click_model(model);
    }

    fn build_proposals(&self) -> ProposalIndex {
        let mut entries = Vec::new();
        for (item, entry) in &self.items {
            let keys = entry.proposal_keys(&item.id, &self.category_hashes, self.now);
            entries.extend(keys.into_iter().map(|key| (key, item.id.clone())));
        }
        ProposalIndex::new(entries)
    }

    fn item_rate(&self, entry: &PopularityEntry) -> ItemRate {
        match (&self.clicks, &entry.counts.exposure) {
            (Some(clicks), Some(counts)) => clicks.model.item_rate(counts).anonymized(self.anonymity_threshold),
            _ => ItemRate::default(),
        }
    }

    /// Returns an item's features for a user, with its likes in `popularity_feature`, or `None` for an unknown item.
    pub(crate) fn rate_item(
        &self,
        id: &ItemId,
        fingerprint: u64,
        user: &UserExposure,
        popularity_feature: ClickFeature,
    ) -> Option<RatedItem> {
        let entry = self.items.get(&id.into())?;
        let rate = self.item_rate(entry);
        let mut features = ClickVector::default();
        features[popularity_feature] = (1.0 + score_in_likes(entry.score.max(0))).ln();
        features[ClickFeature::ItemRate] = rate.mean().ln();
        features[ClickFeature::Uncertainty] = rate.uncertainty();
        user.set_features(fingerprint, entry.category_hashes(&self.category_hashes), &mut features);
        Some(RatedItem { fingerprint, features, rate })
    }

    /// Returns what [`UserExposure::new`] needs to know about an item, or `None` for an unknown item.
    pub(crate) fn click_payload(&self, id: &ItemId) -> Option<Vec<f32>> {
        let entry = self.items.get(&id.into())?;
        let average = self.clicks.as_ref().map_or(DEFAULT_CLICKS_PER_LOOK, |clicks| clicks.model.clicks_per_look);
        Some(item_payload(average * self.item_rate(entry).mean(), entry.category_hashes(&self.category_hashes)))
    }
}

impl PopularityFilter<'_> {
    /// Returns true if the filter names an item as excluded or seen.
    pub(crate) fn excludes(&self, id: &ItemId, fingerprint: u64) -> bool {
        self.seen_fingerprints.binary_search(&fingerprint).is_ok() || self.exclude.binary_search(id).is_ok()
    }
}
