//! Keeps the click model and its proposals in step with a shard's counts, and computes the features of its items.

use super::{PopularityEntry, PopularityFilter, PopularityIndex, PrefixedItemId, day_number};
use crate::click_rates::{
    CategoryHash, ClickModel, ItemGroup, ItemOutcomes, ItemRate, ItemRow, ItemRows, MAX_ITEM_CATEGORIES, ModelBasis,
    ProposalIndex, ProposalKey, UserExposure, item_payload, proposal_keys,
};
use docent_feedback::popularity_counts::PopularityCounts;
use docent_index::prefetch;
use docent_placement::hash::fingerprint;
use docent_scoring::terms::cold_start::MAX_FEW_LIKES;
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
    pub(super) rows: ItemRows,
    /// Increases whenever the model's expected rates change.
    revision: u32,
}

/// An item's features for one user, without the model's score.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RatedItem {
    pub(crate) fingerprint: u64,
    pub(crate) features: ClickVector,
    pub(crate) rate: ItemRate,
}

/// Estimates the established users' likes that came from no list, be it Docent's or another with impressions.
fn unlisted_likes(counts: &PopularityCounts) -> i64 {
    let likes: i64 = counts.buckets.iter().map(|bucket| i64::from(bucket.likes)).sum();
    let established = counts.buckets.iter().filter(|bucket| bucket.depth == HistoryDepth::Established);
    let organic_likes: i64 = established.map(|bucket| i64::from(bucket.organic_likes)).sum();
    let days = counts.exposure.iter().flat_map(|exposure| exposure.days.entries());
    let clicks: i64 = days.map(|(_, day)| day.clicks).sum();
    organic_likes.min(likes - clicks).max(0)
}

impl PopularityEntry {
    /// Returns at least one category. `hashes` has the hash of each category by its number.
    fn category_hashes(&self, hashes: &[CategoryHash]) -> impl Iterator<Item = CategoryHash> {
        let own = self.categories.iter().take(MAX_ITEM_CATEGORIES).map(|number| hashes[*number as usize]);
        own.chain(self.categories.is_empty().then_some(NO_CATEGORY))
    }

    fn is_new(&self, now: i32) -> bool {
        match self.published_day {
            Some(day) => day >= day_number(now) - NEW_ITEM_DAYS,
            None => self.counts.buckets.is_empty(),
        }
    }

    pub(super) fn click_row(&self, hashes: &[CategoryHash], now: i32) -> ItemRow {
        let mut row = ItemRow::new(self.score.likes, self.category_hashes(hashes), self.counts.exposure.is_some());
        // The score is 0 below the anonymity threshold.
        row.is_known_to_model =
            self.score.value != 0 && !self.is_new(now) && unlisted_likes(&self.counts) > i64::from(MAX_FEW_LIKES);
        row
    }

    /// Returns the item's places in the [`ProposalIndex`] at the period `now`.
    pub(super) fn proposal_keys(&self, id: &ItemId, hashes: &[CategoryHash], now: i32) -> Vec<ProposalKey> {
        if !self.is_visible() {
            return Vec::new();
        }
        let categories = self.category_hashes(hashes).filter(|hash| *hash != NO_CATEGORY).map(ItemGroup::Category);
        let groups = categories.chain([ItemGroup::All]).chain(self.is_new(now).then_some(ItemGroup::New));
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
    pub(crate) fn fit_click_model(&self, follows_ratings: bool) -> Option<ClickModel> {
        let organic_count = unlisted_likes(&self.catalog_counts) as f32;
        let basis = if follows_ratings { ModelBasis::Ratings } else { ModelBasis::Likes { organic_count } };
        let newcomer_rule = self.burst_rules.iter().find(|rule| rule.depth == HistoryDepth::OneVisit);
        ClickModel::fit(self.catalog_counts.exposure.as_ref()?, basis, newcomer_rule.map(BurstRule::usual_odds))
    }

    /// Replaces the click model. The first one costs a pass over all items.
    pub(crate) fn set_click_model(&mut self, model: Option<ClickModel>) {
        let (Some(clicks), Some(model)) = (&mut self.clicks, &model) else {
            self.clicks = model.map(|model| self.build_click_index(model));
            return;
        };
        clicks.revision += u32::from(clicks.model.expected != model.expected);
        clicks.model = model.clone();
    }

    /// Rebuilds the click index, after the day or all items have changed.
    pub(super) fn rebuild_click_index(&mut self) {
        let model = self.clicks.take().map(|clicks| clicks.model);
        self.set_click_model(model);
    }

    fn build_click_index(&self, model: ClickModel) -> ClickIndex {
        let mut proposals = Vec::new();
        let mut rows = ItemRows::default();
        rows.reserve(self.items.len());
        for (item, entry) in &self.items {
            let keys = entry.proposal_keys(&item.id, &self.category_hashes, self.now);
            proposals.extend(keys.into_iter().map(|key| (key, item.id.clone())));
            rows.insert(fingerprint(item.id.as_str()), entry.click_row(&self.category_hashes, self.now));
        }
        ClickIndex { model, proposals: ProposalIndex::new(proposals), rows, revision: 1 }
    }

    fn sum_outcomes(&self, model: &ClickModel, id: &str) -> Option<ItemOutcomes> {
        let entry = self.items.get(&PrefixedItemId::from(&ItemId::new(id).ok()?))?;
        Some(model.expected.item_outcomes(entry.counts.exposure.as_ref()?).anonymized(self.rules.anonymity_threshold))
    }

    /// Hints that the items with these fingerprints will be rated soon. In a loop that does nothing else, the cache
    /// misses of the look-ups overlap.
    pub(crate) fn prefetch_click_rows(&self, fingerprints: &[u64]) {
        let Some(clicks) = &self.clicks else { return };
        let rows: Vec<Option<&ItemRow>> = fingerprints.iter().map(|item| clicks.rows.get(item)).collect();
        for row in rows.into_iter().flatten() {
            prefetch(row);
        }
    }

    fn row_and_rate(&self, id: &str, fingerprint: u64) -> Option<(&ItemRow, ItemRate)> {
        let clicks = self.clicks.as_ref()?;
        let row = clicks.rows.get(&fingerprint)?;
        let outcomes = row.outcomes(clicks.revision, || self.sum_outcomes(&clicks.model, id).unwrap_or_default());
        Some((row, ItemRate { outcomes, prior: clicks.model.prior(row.is_known_to_model) }))
    }

    /// Returns an item's features for a user, with its likes in `popularity_feature`, or `None` for an unknown item.
    pub(crate) fn rate_item(
        &self,
        id: &str,
        fingerprint: u64,
        user: &UserExposure,
        popularity_feature: ClickFeature,
    ) -> Option<RatedItem> {
        let (row, rate) = self.row_and_rate(id, fingerprint)?;
        let mut features = ClickVector::default();
        features[popularity_feature] = row.log_likes;
        features[ClickFeature::ItemRate] = rate.log_mean();
        features[ClickFeature::Uncertainty] = rate.uncertainty();
        user.set_features(fingerprint, row.categories(), &mut features);
        Some(RatedItem { fingerprint, features, rate })
    }

    /// Like [`Self::rate_item`] for a user whom no model knows, with the item's score in a list of popular items.
    pub(crate) fn rate_fallback_item(
        &self,
        id: &str,
        fingerprint: u64,
        user: &UserExposure,
        store_code: Option<&str>,
    ) -> Option<RatedItem> {
        let mut rated = self.rate_item(id, fingerprint, user, ClickFeature::FallbackPopularity)?;
        if self.rules.conversion.is_some() || self.rules.short_memory.is_some() || store_code.is_some() {
            let score = self.score_in_store(&ItemId::new(id).ok()?, store_code);
            rated.features[ClickFeature::FallbackPopularity] = score.max(0.0).ln_1p();
        }
        Some(rated)
    }

    /// Returns what [`UserExposure::new`] needs to know about an item, or `None` for an unknown item.
    pub(crate) fn click_payload(&self, id: &ItemId) -> Option<Vec<f32>> {
        let Some(clicks) = &self.clicks else {
            let categories = self.items.get(&PrefixedItemId::from(id))?.category_hashes(&self.category_hashes);
            return Some(item_payload(DEFAULT_CLICKS_PER_LOOK, categories));
        };
        let (row, rate) = self.row_and_rate(id.as_str(), fingerprint(id.as_str()))?;
        Some(item_payload(clicks.model.clicks_per_look * rate.click_mean(), row.categories()))
    }
}

impl PopularityFilter<'_> {
    /// Returns true if the filter names an item as excluded or seen.
    pub(crate) fn excludes(&self, id: &ItemId, fingerprint: u64) -> bool {
        self.seen_fingerprints.binary_search(&fingerprint).is_ok() || self.exclude.binary_search(id).is_ok()
    }
}
