//! The features that the schema declares: counts, rates and recency of likes in the days before a moment.
//!
//! A user's windows end at the moment itself, and are counted from the history. An item's end with the day before, and
//! are counted from the likes by day that the version holds. So a replay never sees the like that it predicts.

use super::features::nats;
use super::term_extraction::ItemAttributeTypes;
use crate::part::ItemActivity;
use docent_placement::hash::fingerprint;
use docent_train::SLOTS_PER_VIRTUAL_WORKER;
use docent_train::timeline::UserTimelines;
use docent_types::item::Item;
use docent_types::schema::feature::{FeatureMeasure, FeatureScope, WindowFeature, WindowFeatures};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// The newest likes of a user that count. Every request reads them.
pub(super) const MAX_WINDOW_LIKES: usize = 1_024;
/// Categories or tags of an item that count in one feature.
const MAX_GROUPS_PER_FEATURE: usize = 16;

/// Bits of a [`GroupHash`] below its [`key`].
const KEY_SHIFT: u32 = 21;

/// A category or an attribute's value: a hash of 24 bits, which an `f32` holds exactly.
pub(super) type GroupHash = u32;
/// A like's time, and the groups of its item.
pub(super) type TimedLike = (i64, Vec<GroupHash>);
/// Likes by the item's fingerprint and the day.
pub(super) type DailyLikes = BTreeMap<(u64, u32), u32>;

/// The declared features of a version.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct FeatureWindows {
    pub(super) features: WindowFeatures,
    /// The day of the newest like, which may not have been over. Later requests get the windows that end here, and not empty ones.
    pub(super) end_day: u32,
}

/// The windows of one request.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct WindowValues {
    /// Days since 1970.
    today: u32,
    /// For each feature: its value by group, and under `None` for any other. Empty for an item's feature.
    values: Vec<BTreeMap<Option<GroupHash>, f32>>,
}

/// The likes in a window.
#[derive(Clone, Copy, Default)]
struct WindowCounts {
    likes: u32,
    /// The age of the newest.
    age_ms: Option<i64>,
}

impl WindowCounts {
    fn add(&mut self, age_ms: i64) {
        *self = WindowCounts {
            likes: self.likes + 1,
            age_ms: Some(self.age_ms.map_or(age_ms, |newest| newest.min(age_ms))),
        };
    }

    /// `all` is the denominator of a rate.
    fn value(self, feature: &WindowFeature, all: u32) -> f32 {
        match feature.measure {
            FeatureMeasure::Count => nats(self.likes as f32, 1.0),
            FeatureMeasure::Rate => self.likes as f32 / all.max(1) as f32,
            FeatureMeasure::Recency => nats(self.age_ms.unwrap_or(length_ms(feature)) as f32, HOUR_MS as f32),
        }
    }
}

fn length_ms(feature: &WindowFeature) -> i64 {
    i64::from(feature.days) * DAY_MS
}

fn day(time_ms: i64) -> u32 {
    u32::try_from(time_ms.max(0) / DAY_MS).unwrap_or(u32::MAX)
}

/// The upper three bits name the first feature that groups in this way, so that a brand cannot pass for a category.
fn scope_key(features: &WindowFeatures, scope: &FeatureScope) -> GroupHash {
    features.values().position(|feature| feature.scope == *scope).unwrap_or(0) as GroupHash
}

/// The groups of an item under all features, ascending.
pub(super) fn item_groups(item: &Item, features: &WindowFeatures, declared: &ItemAttributeTypes) -> Vec<GroupHash> {
    let of_feature = |WindowFeature { scope: of, .. }: &WindowFeature| {
        let labels = match of {
            FeatureScope::Item | FeatureScope::User => Vec::new(),
            FeatureScope::UserByCategory => item.categories.clone(),
            FeatureScope::UserByAttribute(name) => {
                declared.get(name).zip(item.attributes.get(name)).map_or(Vec::new(), |(kind, value)| kind.labels(value))
            }
        };
        let key = scope_key(features, of) << KEY_SHIFT;
        labels
            .into_iter()
            .take(MAX_GROUPS_PER_FEATURE)
            .map(move |label| key | (fingerprint(&label) % (1 << KEY_SHIFT)) as GroupHash)
    };
    let mut groups: Vec<GroupHash> = features.values().flat_map(of_feature).collect();
    groups.sort_unstable();
    groups.dedup();
    groups
}

/// Whether any feature needs items' likes by day.
pub(super) fn has_item_features(features: &WindowFeatures) -> bool {
    features.values().any(|feature| feature.scope == FeatureScope::Item)
}

/// Counts the trained likes of a host's users, by the item's virtual worker.
pub(super) fn count_daily_likes(timelines: &UserTimelines) -> BTreeMap<u16, DailyLikes> {
    let mut days = BTreeMap::<u16, DailyLikes>::new();
    for positive in timelines.users.iter().flat_map(|user| &user.trained) {
        let (slot, id) = &timelines.items[positive.item as usize];
        *days
            .entry(slot / SLOTS_PER_VIRTUAL_WORKER)
            .or_default()
            .entry((fingerprint(id), day(positive.last_ts_ms)))
            .or_default() += 1;
    }
    days
}

/// Adds another host's counts.
pub(super) fn merge_daily_likes(mut sum: DailyLikes, other: DailyLikes) -> DailyLikes {
    for (key, likes) in other {
        sum.entry(key).and_modify(|sum| *sum = sum.saturating_add(likes)).or_insert(likes);
    }
    sum
}

/// An item's activity from all hosts' counts. Unless it is for a replay, days that no window can reach are one entry.
pub(super) fn item_activity(days: &DailyLikes, id: &str, features: &WindowFeatures, is_replayed: bool) -> ItemActivity {
    let (print, mut sum) = (fingerprint(id), 0u32);
    let cumulated = |((_, day), likes): (&(u64, u32), &u32)| {
        sum = sum.saturating_add(*likes);
        (*day, sum)
    };
    let mut activity: ItemActivity = days.range((print, 0)..=(print, u32::MAX)).map(cumulated).collect();
    if let Some((last_day, _)) = activity.last().filter(|_| !is_replayed) {
        let longest =
            features.values().filter(|feature| feature.scope == FeatureScope::Item).map(|feature| feature.days).max();
        // A day more, for a last like from a clock that is ahead.
        let first_day = last_day.saturating_sub(longest.unwrap_or(0) + 1);
        activity.drain(..activity.partition_point(|(day, _)| *day < first_day).saturating_sub(1));
    }
    activity
}

impl WindowValues {
    /// An item's positives less those of later days, which only a replay has. Beside a window, they would tell the ranker
    /// how much the item is going to be liked.
    pub(super) fn positives(&self, all: u32, activity: &[(u32, u32)]) -> u32 {
        if self.values.is_empty() || activity.is_empty() {
            return all;
        }
        // 0 would mean a new item.
        activity_before(activity, self.today.saturating_add(1)).1.max(1)
    }
}

/// The last day with a like before `end_day`, and all likes until then.
fn activity_before(activity: &[(u32, u32)], end_day: u32) -> (u32, u32) {
    activity[..activity.partition_point(|(day, _)| *day < end_day)].last().copied().unwrap_or_default()
}

impl FeatureWindows {
    /// Counts a user's likes at a moment. A like from a clock that is ahead counts as just made.
    pub(super) fn values_at(&self, likes: &[TimedLike], now_ms: i64) -> WindowValues {
        let values = |feature: &WindowFeature| {
            let (mut all, mut by_group, key) = (
                WindowCounts::default(),
                BTreeMap::<GroupHash, WindowCounts>::new(),
                scope_key(&self.features, &feature.scope),
            );
            let ages = likes.iter().map(|(time_ms, groups)| (now_ms.saturating_sub(*time_ms).max(0), groups));
            for (age_ms, groups) in ages.filter(|(age_ms, _)| *age_ms < length_ms(feature)) {
                all.add(age_ms);
                let own = groups.iter().filter(|group| *group >> KEY_SHIFT == key);
                own.for_each(|group| by_group.entry(*group).or_default().add(age_ms));
            }
            match feature.scope {
                FeatureScope::Item => BTreeMap::new(),
                FeatureScope::User => [(None, all.value(feature, likes.len() as u32))].into(),
                FeatureScope::UserByCategory | FeatureScope::UserByAttribute(_) => {
                    let tallies = by_group.into_iter().map(|(group, tally)| (Some(group), tally));
                    tallies
                        .chain([(None, WindowCounts::default())])
                        .map(|(group, tally)| (group, tally.value(feature, all.likes)))
                        .collect()
                }
            }
        };
        WindowValues { today: day(now_ms), values: self.features.values().map(values).collect() }
    }

    /// The features of a candidate, by name. Of several groups, the one that the user likes most or last counts.
    pub(super) fn candidate_values(
        &self,
        moment: &WindowValues,
        groups: &[GroupHash],
        activity: &[(u32, u32)],
    ) -> impl Iterator<Item = f32> {
        self.features.values().zip(&moment.values).map(move |(feature, values)| {
            let Some(other) = values.get(&None) else {
                return item_feature_value(feature, activity, moment.today.min(self.end_day));
            };
            let best = if feature.measure == FeatureMeasure::Recency { f32::min } else { f32::max };
            groups.iter().filter_map(|group| values.get(&Some(*group))).copied().fold(*other, best)
        })
    }
}

fn item_feature_value(feature: &WindowFeature, activity: &[(u32, u32)], end_day: u32) -> f32 {
    let (last_day, all) = activity_before(activity, end_day);
    let likes = all.saturating_sub(activity_before(activity, end_day.saturating_sub(feature.days)).1);
    let age_ms = (likes > 0).then(|| i64::from(end_day - 1 - last_day) * DAY_MS);
    WindowCounts { likes, age_ms }.value(feature, all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;
    use docent_types::schema::attribute::AttributeType;

    /// Count, rate and hours since the newest like, in seven days. The user liked a tea of Acme 2 hours and 10 days
    /// before, and a coffee whose brand is `tea` 3 days before.
    fn measures(
        of: &FeatureScope,
        (categories, brand): (&[&str], &str),
        activity: &[(u32, u32)],
        today: i64,
    ) -> [f32; 3] {
        let feature = |measure| WindowFeature { scope: of.clone(), measure, days: 7 };
        let others = [FeatureScope::UserByCategory, FeatureScope::UserByAttribute("brand".into())];
        let features = [FeatureMeasure::Count, FeatureMeasure::Rate, FeatureMeasure::Recency].map(feature).into_iter();
        let features = features.chain(others.map(|of| WindowFeature { scope: of, ..feature(FeatureMeasure::Count) }));
        let windows = FeatureWindows { features: ('a'..).map(String::from).zip(features).collect(), end_day: 101 };
        let groups = |categories: &[&str], brand: &str| {
            let (categories, attributes) =
                (categories.iter().map(ToString::to_string).collect(), [("brand".into(), brand.into())].into());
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
        for (of, candidate, expected) in [
            (&FeatureScope::User, (&[][..], ""), [2.0, 0.67, 2.0]),
            (&FeatureScope::UserByCategory, (&["tea"], ""), [1.0, 0.5, 2.0]),
            (&FeatureScope::UserByCategory, (&["cocoa", "coffee"], "Acme"), [1.0, 0.5, 72.0]),
            (&FeatureScope::UserByCategory, (&["cocoa"], "Acme"), [0.0, 0.0, 168.0]),
            (&brand, (&["coffee"], "ACME"), [1.0, 0.5, 2.0]),
            (&brand, (&["tea"], "coffee"), [0.0, 0.0, 168.0]),
        ] {
            assert_eq!(measures(of, candidate, &[], 100), expected, "{of:?} {candidate:?}");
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
