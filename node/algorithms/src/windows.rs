//! The window features that the schema declares: the count, rate and recency of likes in the days before a request.
//!
//! A user's windows end at the time of the request and are computed from the history. An item's windows end with the
//! previous day and are computed from the daily counts in the model. A replay therefore never sees the like that it
//! predicts.

use crate::part::{ItemActivity, ItemAttributeTypes};
use docent_model::arithmetic::log_scale;
use docent_placement::hash::fingerprint;
use docent_train::SLOTS_PER_VIRTUAL_WORKER;
use docent_train::timeline::UserTimelines;
use docent_types::item::Item;
use docent_types::schema::feature::{FeatureMeasure, FeatureScope, WindowFeature, WindowFeatures};
use docent_types::{DAY_MS, HOUR_MS};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of a user's most recent likes that are used. It is bounded because every request reads them.
pub(crate) const MAX_WINDOW_LIKES: usize = 1_024;
/// The maximum number of an item's categories or tags that one feature uses.
const MAX_GROUPS_PER_FEATURE: usize = 16;

/// The number of bits of a [`GroupHash`] below its [`scope_key`].
const KEY_SHIFT: u32 = 21;

/// Identifies a category or an attribute value. It has 24 bits, so that an `f32` represents it exactly.
pub(crate) type GroupHash = u32;
/// A like's time in Unix milliseconds, and the groups of its item.
pub(crate) type TimedLike = (i64, Vec<GroupHash>);
/// Counts of likes by (item fingerprint, day since 1970).
pub(crate) type DailyLikes = BTreeMap<(u64, u32), u32>;

/// The window features of a version.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FeatureWindows {
    pub(crate) features: WindowFeatures,
    /// The day of the newest like, which may be incomplete. Item windows never end later than this, so that they do not
    /// become empty as the model ages.
    pub(crate) end_day: u32,
}

/// The user's feature values for one request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct WindowValues {
    /// Days since 1970.
    today: u32,
    /// For each feature, its value per group, with the value for all other groups under `None`. Empty for a feature
    /// over items.
    values: Vec<BTreeMap<Option<GroupHash>, f32>>,
}

/// The likes in a window.
#[derive(Clone, Copy, Default)]
struct WindowCounts {
    likes: u32,
    /// The age of the newest like.
    age_ms: Option<i64>,
}

impl WindowCounts {
    fn add(&mut self, age_ms: i64) {
        self.likes += 1;
        self.age_ms = Some(self.age_ms.map_or(age_ms, |newest| newest.min(age_ms)));
    }

    /// Returns the feature's value. `total_likes` is the denominator of a rate.
    fn value(self, feature: &WindowFeature, total_likes: u32) -> f32 {
        match feature.measure {
            FeatureMeasure::Count => log_scale(self.likes as f32, 1.0),
            FeatureMeasure::Rate => self.likes as f32 / total_likes.max(1) as f32,
            FeatureMeasure::Recency => log_scale(self.age_ms.unwrap_or(length_ms(feature)) as f32, HOUR_MS as f32),
        }
    }
}

fn length_ms(feature: &WindowFeature) -> i64 {
    i64::from(feature.days) * DAY_MS
}

fn day(time_ms: i64) -> u32 {
    u32::try_from(time_ms.max(0) / DAY_MS).unwrap_or(u32::MAX)
}

/// Returns the upper three bits of a [`GroupHash`]: the index of the first feature with this scope. They keep a brand
/// from colliding with a category of the same name.
fn scope_key(features: &WindowFeatures, scope: &FeatureScope) -> GroupHash {
    features.values().position(|feature| feature.scope == *scope).unwrap_or(0) as GroupHash
}

/// Returns an item's groups under all features, in ascending order.
pub(crate) fn item_groups(item: &Item, features: &WindowFeatures, declared: &ItemAttributeTypes) -> Vec<GroupHash> {
    let mut groups = Vec::new();
    for WindowFeature { scope, .. } in features.values() {
        let labels = match scope {
            FeatureScope::Item | FeatureScope::User => continue,
            FeatureScope::UserByCategory => item.categories.clone(),
            FeatureScope::UserByAttribute(name) => match (declared.get(name), item.attributes.get(name)) {
                (Some(kind), Some(value)) => kind.labels(value),
                _ => continue,
            },
        };
        let key = scope_key(features, scope) << KEY_SHIFT;
        for label in labels.iter().take(MAX_GROUPS_PER_FEATURE) {
            groups.push(key | (fingerprint(label) % (1 << KEY_SHIFT)) as GroupHash);
        }
    }
    groups.sort_unstable();
    groups.dedup();
    groups
}

/// Returns true if any feature needs the items' daily likes.
pub(crate) fn has_item_features(features: &WindowFeatures) -> bool {
    features.values().any(|feature| feature.scope == FeatureScope::Item)
}

/// Counts the daily training likes of a worker's users, grouped by item virtual worker.
pub(crate) fn count_daily_likes(timelines: &UserTimelines) -> BTreeMap<u16, DailyLikes> {
    let mut days = BTreeMap::<u16, DailyLikes>::new();
    for positive in timelines.users.iter().flat_map(|user| user.trained) {
        let (slot, id) = &timelines.items[positive.item as usize];
        let counts = days.entry(slot / SLOTS_PER_VIRTUAL_WORKER).or_default();
        *counts.entry((fingerprint(id), day(positive.last_ts_ms))).or_default() += 1;
    }
    days
}

/// Adds another worker's counts to `sum`.
pub(crate) fn merge_daily_likes(mut sum: DailyLikes, other: DailyLikes) -> DailyLikes {
    for (key, likes) in other {
        sum.entry(key).and_modify(|sum| *sum = sum.saturating_add(likes)).or_insert(likes);
    }
    sum
}

/// Returns an item's cumulative likes. Unless they are for a replay, the days that no window can reach are collapsed
/// into one entry.
pub(crate) fn item_activity(days: &DailyLikes, id: &str, features: &WindowFeatures, is_replayed: bool) -> ItemActivity {
    let item = fingerprint(id);
    let mut total = 0u32;
    let mut activity = ItemActivity::new();
    for ((_, day), likes) in days.range((item, 0)..=(item, u32::MAX)) {
        total = total.saturating_add(*likes);
        activity.push((*day, total));
    }
    if !is_replayed && let Some((last_day, _)) = activity.last() {
        let longest =
            features.values().filter(|feature| feature.scope == FeatureScope::Item).map(|feature| feature.days).max();
        // Keep one more day, in case the last like came from a clock that is ahead.
        let first_day = last_day.saturating_sub(longest.unwrap_or(0) + 1);
        activity.drain(..activity.partition_point(|(day, _)| *day < first_day).saturating_sub(1));
    }
    activity
}

impl WindowValues {
    /// Returns an item's positives up to today. Only a replay has later ones. Combined with a window feature, they
    /// would reveal how popular the item is going to be.
    pub(crate) fn positives(&self, total_likes: u32, activity: &[(u32, u32)]) -> u32 {
        if self.values.is_empty() || activity.is_empty() {
            return total_likes;
        }
        // The ranker would treat 0 as a cold-start item.
        activity_before(activity, self.today.saturating_add(1)).1.max(1)
    }
}

/// Returns the last day with a like before `end_day`, and the total likes up to that day.
fn activity_before(activity: &[(u32, u32)], end_day: u32) -> (u32, u32) {
    activity[..activity.partition_point(|(day, _)| *day < end_day)].last().copied().unwrap_or_default()
}

impl FeatureWindows {
    /// Computes the user's feature values at `now_ms`. A like with a future timestamp has age 0.
    pub(crate) fn values_at(&self, likes: &[TimedLike], now_ms: i64) -> WindowValues {
        let values = self.features.values().map(|feature| self.user_values(feature, likes, now_ms)).collect();
        WindowValues { today: day(now_ms), values }
    }

    /// Computes one entry of [`WindowValues::values`].
    fn user_values(
        &self,
        feature: &WindowFeature,
        likes: &[TimedLike],
        now_ms: i64,
    ) -> BTreeMap<Option<GroupHash>, f32> {
        let key = scope_key(&self.features, &feature.scope);
        let mut total = WindowCounts::default();
        let mut by_group = BTreeMap::<GroupHash, WindowCounts>::new();
        for (time_ms, groups) in likes {
            let age_ms = now_ms.saturating_sub(*time_ms).max(0);
            if age_ms >= length_ms(feature) {
                continue;
            }
            total.add(age_ms);
            for group in groups.iter().filter(|group| *group >> KEY_SHIFT == key) {
                by_group.entry(*group).or_default().add(age_ms);
            }
        }

        match feature.scope {
            FeatureScope::Item => BTreeMap::new(),
            FeatureScope::User => [(None, total.value(feature, likes.len() as u32))].into(),
            FeatureScope::UserByCategory | FeatureScope::UserByAttribute(_) => {
                let counts = by_group.into_iter().map(|(group, counts)| (Some(group), counts));
                let counts = counts.chain([(None, WindowCounts::default())]);
                counts.map(|(group, counts)| (group, counts.value(feature, total.likes))).collect()
            }
        }
    }

    /// Returns a candidate's feature values, ordered by feature name. If the candidate is in several groups, the one
    /// that the user liked most often or most recently is used.
    pub(crate) fn candidate_values(
        &self,
        request_values: &WindowValues,
        groups: &[GroupHash],
        activity: &[(u32, u32)],
    ) -> impl Iterator<Item = f32> {
        self.features.values().zip(&request_values.values).map(move |(feature, values)| {
            let Some(default_value) = values.get(&None) else {
                return item_feature_value(feature, activity, request_values.today.min(self.end_day));
            };
            let best = if feature.measure == FeatureMeasure::Recency { f32::min } else { f32::max };
            groups.iter().filter_map(|group| values.get(&Some(*group))).copied().fold(*default_value, best)
        })
    }
}

fn item_feature_value(feature: &WindowFeature, activity: &[(u32, u32)], end_day: u32) -> f32 {
    let (last_day, total_likes) = activity_before(activity, end_day);
    let likes = total_likes.saturating_sub(activity_before(activity, end_day.saturating_sub(feature.days)).1);
    let age_ms = (likes > 0).then(|| i64::from(end_day - 1 - last_day) * DAY_MS);
    WindowCounts { likes, age_ms }.value(feature, total_likes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;
    use docent_types::schema::attribute::AttributeType;

    /// Returns the count, the rate and the hours since the newest like, in a window of seven days. The user liked a tea
    /// of the brand Acme 2 hours and 10 days ago, and a coffee of the brand `tea` 3 days ago.
    fn measures(
        scope: &FeatureScope,
        (categories, brand): (&[&str], &str),
        activity: &[(u32, u32)],
        today: i64,
    ) -> [f32; 3] {
        let feature = |measure| WindowFeature { scope: scope.clone(), measure, days: 7 };
        let others = [FeatureScope::UserByCategory, FeatureScope::UserByAttribute("brand".into())];
        let features = [FeatureMeasure::Count, FeatureMeasure::Rate, FeatureMeasure::Recency].map(feature).into_iter();
        let features = features.chain(others.map(|scope| WindowFeature { scope, ..feature(FeatureMeasure::Count) }));
        let windows = FeatureWindows { features: ('a'..).map(String::from).zip(features).collect(), end_day: 101 };
        let groups = |categories: &[&str], brand: &str| {
            let categories = categories.iter().map(ToString::to_string).collect();
            let attributes = [("brand".into(), brand.into())].into();
            let item = Item { categories, attributes, ..Item::stub(ItemId::new("i").unwrap()) };
            item_groups(&item, &windows.features, &[("brand".into(), AttributeType::Text)].into())
        };
        let now_ms = today * DAY_MS + 12 * HOUR_MS;
        let likes = [(2, "tea", "Acme"), (72, "coffee", "tea"), (240, "tea", "Acme")];
        let likes = likes.map(|(hours, category, brand)| (now_ms - hours * HOUR_MS, groups(&[category], brand)));
        let values: Vec<f32> = windows
            .candidate_values(&windows.values_at(&likes, now_ms), &groups(categories, brand), activity)
            .collect();
        [values[0].exp_m1(), values[1], values[2].exp_m1()].map(|value| (value * 100.0).round() / 100.0)
    }

    #[test]
    fn a_users_windows_count_what_the_candidate_shares_with_the_likes_in_them() {
        let brand = FeatureScope::UserByAttribute("brand".into());
        for (scope, candidate, expected) in [
            (&FeatureScope::User, (&[][..], ""), [2.0, 0.67, 2.0]),
            (&FeatureScope::UserByCategory, (&["tea"], ""), [1.0, 0.5, 2.0]),
            (&FeatureScope::UserByCategory, (&["cocoa", "coffee"], "Acme"), [1.0, 0.5, 72.0]),
            (&FeatureScope::UserByCategory, (&["cocoa"], "Acme"), [0.0, 0.0, 168.0]),
            (&brand, (&["coffee"], "ACME"), [1.0, 0.5, 2.0]),
            (&brand, (&["tea"], "coffee"), [0.0, 0.0, 168.0]),
        ] {
            assert_eq!(measures(scope, candidate, &[], 100), expected, "{scope:?} {candidate:?}");
        }
    }

    #[test]
    fn an_items_windows_end_before_the_day_of_the_request_and_at_the_latest_with_the_data() {
        let days: DailyLikes =
            [(92, 1), (93, 2), (98, 1), (100, 4)].map(|(day, likes)| ((fingerprint("i"), day), likes)).into();
        for (today, expected) in [
            (92, [0.0, 0.0, 168.0]),
            (93, [1.0, 1.0, 0.0]),
            (100, [3.0, 0.75, 24.0]),
            (101, [5.0, 0.63, 0.0]),
            (500, [5.0, 0.63, 0.0]),
        ] {
            assert_eq!(
                measures(
                    &FeatureScope::Item,
                    (&[], ""),
                    &item_activity(&days, "i", &WindowFeatures::new(), true),
                    today
                ),
                expected,
                "day {today}"
            );
        }
        let features =
            [("f".into(), WindowFeature { scope: FeatureScope::Item, measure: FeatureMeasure::Count, days: 3 })].into();
        assert_eq!(item_activity(&days, "i", &features, false), [(93, 3), (98, 4), (100, 8)]);
        assert_eq!(item_activity(&days, "other", &features, false), []);
        let windows = FeatureWindows { features, end_day: 100 };
        let positives = |today| {
            windows.values_at(&[], today * DAY_MS).positives(8, &item_activity(&days, "i", &windows.features, true))
        };
        assert_eq!([50, 93, 99, 100, 500].map(positives), [1, 3, 4, 8, 8]);
    }
}
