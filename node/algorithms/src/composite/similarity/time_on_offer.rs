//! Judges the fans that two items share against what their time on offer would give by chance.
//!
//! Where people take what is on the front page, two items share their fans because of their dates. A job measures this
//! by replacing a user's next like with what somebody else liked at that moment. If the substitute shares as many fans
//! with the previous like as the real one does, behavior says nothing about what is similar.
//! See `docs/design/models.md#similar-items`.

use super::fitted::SimilarityParameters;
use docent_model::arithmetic::ln;
use docent_types::{DAY_MS, HOUR_MS};
use std::collections::HashMap;
use std::ops::Range;

/// The names under which a [`ChanceDiscount`] is stored.
const SHARE: &str = "chance.share";
const OFFER_DAYS: &str = "chance.offer_days";

/// About this many likes are compared with a substitute.
const MAX_PROBES: usize = 4_096;
/// A substitute is among this many next likes.
const MAX_SUBSTITUTE_DISTANCE: usize = 256;
/// Nothing is concluded unless this many likes share a fan with the one before.
const MIN_SHARING_PROBES: usize = 100;
/// Added to the denominator of a cosine, so that a single shared fan does not make two items alike.
const COSINE_SHRINKAGE: f64 = 5.0;
/// The median distance between two random points of the unit interval, `1 - sqrt(1 / 2)`.
const MEDIAN_RANDOM_DISTANCE: f64 = 0.293;
/// The turnover from which there is a discount, and that from which it applies in full. Shops and MovieLens have 1 to
/// 4, and a few weeks of an article site have 7.
const TURNOVER_RANGE: Range<f64> = 3.5..7.0;
/// A substitute is liked at the same time, but need not be on the same page, so it understates chance. This factor was
/// chosen on the earlier half of CI&T Deskdrop.
const CHANCE_MARGIN: f64 = 1.15;
/// Behavior keeps the rest, with which it orders the items that content does not tell apart.
const MAX_DISCOUNT: f64 = 0.9;
/// Weights that are fitted to visits would undo a discount, so there is no fit beyond this one.
const MAX_DISCOUNT_WITH_FIT: f32 = 0.25;

/// The fingerprints of the distinct items that a user likes, with the times in Unix milliseconds. Oldest first.
pub(crate) type TimedLikes = Vec<(u64, i64)>;

/// What a sample of users shows about the role of time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CatalogTurnover {
    /// How many times closer together an item's likes are than they would be if all items were always on offer.
    pub(crate) turnover: f64,
    /// The share of the fans of consecutive likes that any item of that moment has too, from 0 to 1.
    pub(crate) chance_share: f64,
    /// About half of the time for which a short-lived item is on offer.
    offer_days: f64,
}

/// One like in the sample of all users.
struct SampledLike {
    time_ms: i64,
    user: u32,
    item: u64,
    /// The item that the user liked before.
    previous_item: Option<u64>,
}

/// The likes of one item in the sample.
#[derive(Default)]
struct ItemLikes {
    /// In ascending order.
    fans: Vec<u32>,
    /// The positions among all likes by time, in ascending order.
    positions: Vec<usize>,
}

impl CatalogTurnover {
    /// Returns `None` if the users have too little in common. The result depends only on `users` and their order.
    pub(crate) fn measure(users: &[TimedLikes]) -> Option<CatalogTurnover> {
        let mut likes = Vec::new();
        let mut items: HashMap<u64, ItemLikes> = HashMap::new();
        for (user, history) in (0..).zip(users) {
            let mut previous_item = None;
            for &(item, time_ms) in history {
                likes.push(SampledLike { time_ms, user, item, previous_item });
                items.entry(item).or_default().fans.push(user);
                previous_item = Some(item);
            }
        }
        likes.sort_by_key(|like| like.time_ms);
        for (position, like) in likes.iter().enumerate() {
            items.entry(like.item).or_default().positions.push(position);
        }

        let mut actual_sum = 0.0;
        let mut chance_sum = 0.0;
        let mut sharing_count = 0;
        let mut distances = Vec::new();
        let mut gaps_ms = Vec::new();
        for (position, like) in likes.iter().enumerate() {
            let draw = scramble(position);
            if draw % likes.len() >= MAX_PROBES {
                continue;
            }
            let of_item = &items[&like.item];
            let other_position = of_item.positions[draw / likes.len() % of_item.positions.len()];
            if other_position != position {
                distances.push(position.abs_diff(other_position));
                gaps_ms.push(like.time_ms.abs_diff(likes[other_position].time_ms));
            }

            let Some(previous_item) = like.previous_item else { continue };
            let mut later = likes[position..].iter().take(MAX_SUBSTITUTE_DISTANCE);
            let Some(substitute) = later.find(|other| other.user != like.user && other.item != previous_item) else {
                continue;
            };
            let previous_fans = &items[&previous_item].fans;
            let left_out = [like.user, substitute.user];
            let actual = fan_cosine(previous_fans, &of_item.fans, left_out);
            actual_sum += actual;
            sharing_count += usize::from(actual > 0.0);
            chance_sum += fan_cosine(previous_fans, &items[&substitute.item].fans, left_out);
        }
        if sharing_count < MIN_SHARING_PROBES {
            return None;
        }

        distances.sort_unstable();
        gaps_ms.sort_unstable();
        let median_distance = *distances.get(distances.len() / 2)? as f64 / likes.len() as f64;
        // Likes that spread evenly over a period have a quarter of their gaps within an eighth of it. The longer gaps
        // would mostly be those of the items that stay.
        let offer_ms = gaps_ms[gaps_ms.len() / 4].saturating_mul(4).max(HOUR_MS as u64);
        Some(CatalogTurnover {
            turnover: MEDIAN_RANDOM_DISTANCE / median_distance,
            chance_share: (chance_sum / actual_sum).min(1.0),
            offer_days: offer_ms as f64 / DAY_MS as f64,
        })
    }

    /// Returns `None` for a catalog whose items stay on offer. There the substitute is merely a popular item, which the
    /// score of behavior allows for.
    pub(crate) fn discount(self) -> Option<ChanceDiscount> {
        let strength = ln(self.turnover / TURNOVER_RANGE.start) / ln(TURNOVER_RANGE.end / TURNOVER_RANGE.start);
        (strength > 0.0).then(|| ChanceDiscount {
            share: (strength.min(1.0) * CHANCE_MARGIN * self.chance_share).min(MAX_DISCOUNT) as f32,
            offer_days: self.offer_days as f32,
        })
    }
}

/// Returns a number that looks random, with the finalizer of SplitMix64 (Steele, Lea and Flood, 2014).
fn scramble(index: usize) -> usize {
    let mut bits = (index as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (bits ^ (bits >> 31)) as usize
}

/// Returns the shrunk cosine of two ascending lists of fans, without the users whose likes are being compared.
fn fan_cosine(first: &[u32], second: &[u32], left_out: [u32; 2]) -> f64 {
    let (shorter, longer) = if first.len() < second.len() { (first, second) } else { (second, first) };
    let shared_count =
        shorter.iter().filter(|fan| !left_out.contains(fan) && longer.binary_search(fan).is_ok()).count();
    let [first_count, second_count] =
        [first, second].map(|fans| fans.len() - left_out.iter().filter(|fan| fans.binary_search(fan).is_ok()).count());
    shared_count as f64 / ((first_count as f64 * second_count as f64).sqrt() + COSINE_SHRINKAGE)
}

/// How much of the score of behavior is put down to chance.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct ChanceDiscount {
    /// The share that every pair loses to content, from 0 to 1. Two items of the same date lose as much of the rest.
    pub(super) share: f32,
    /// The difference in dates at which that second loss is halved.
    offer_days: f32,
}

impl ChanceDiscount {
    /// A version without these parameters discounts nothing.
    pub(super) fn from_parameters(parameters: &SimilarityParameters) -> ChanceDiscount {
        let [share, offer_days] = [SHARE, OFFER_DAYS].map(|name| parameters.get(name).copied().unwrap_or(0.0));
        ChanceDiscount { share, offer_days }
    }

    pub(crate) fn to_parameters(self) -> SimilarityParameters {
        SimilarityParameters::from([(SHARE.to_owned(), self.share), (OFFER_DAYS.to_owned(), self.offer_days)])
    }

    /// Returns true if visits show too much of what was on offer for weights to be fitted to them.
    pub(crate) fn rules_out_fit(self) -> bool {
        self.share > MAX_DISCOUNT_WITH_FIT
    }

    /// Returns the factor on the behavior of two items with these dates. It is 1 if either has none.
    pub(super) fn pair_factor(self, viewed_ms: Option<i64>, candidate_ms: Option<i64>) -> f32 {
        let (Some(viewed_ms), Some(candidate_ms)) = (viewed_ms, candidate_ms) else { return 1.0 };
        if self.offer_days <= 0.0 {
            return 1.0;
        }
        let gap = viewed_ms.abs_diff(candidate_ms) as f32 / DAY_MS as f32 / self.offer_days;
        1.0 - self.share / (1.0 + gap * gap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In each of 40 weeks, 30 visitors like three items. `choose` gets the week, the visitor and a random number.
    fn measure(choose: fn(usize, usize, usize) -> usize) -> CatalogTurnover {
        let mut users = Vec::new();
        for user in 0..1_200 {
            let mut likes = TimedLikes::new();
            for step in 0..3 {
                let item = choose(user / 30, user, scramble(100_000 + 3 * user + step)) as u64;
                if likes.iter().all(|(liked, _)| *liked != item) {
                    likes.push((item, user as i64 * 7 * DAY_MS / 30 + step as i64));
                }
            }
            users.push(likes);
        }
        CatalogTurnover::measure(&users).unwrap()
    }

    #[test]
    fn behavior_counts_little_where_people_take_whatever_is_on_offer() {
        let discount = measure(|week, _, random| 12 * week + random % 12).discount().unwrap();
        assert!(discount.share > 0.8 && discount.rules_out_fit(), "{discount:?}");
        let [same_day, months_apart] = [0, 90].map(|days| discount.pair_factor(Some(0), Some(days * DAY_MS)));
        assert!(same_day < 0.2 && months_apart > 0.95, "{discount:?}");
        assert_eq!(discount.pair_factor(None, Some(0)), 1.0);
        assert_eq!(ChanceDiscount::from_parameters(&discount.to_parameters()), discount);
    }

    #[test]
    fn behavior_still_counts_where_people_choose_by_taste_among_the_items_of_the_week() {
        let discount =
            measure(|week, user, random| 40 * week + 4 * (scramble(user) % 10) + random % 4).discount().unwrap();
        assert!(discount.share < 0.25 && !discount.rules_out_fit(), "{discount:?}");
    }

    #[test]
    fn nothing_is_discounted_where_items_stay_on_offer_or_likes_are_few() {
        assert_eq!(measure(|_, _, random| random % 40).discount(), None);
        assert!(CatalogTurnover::measure(&[vec![(1, 0), (2, 1)], vec![(1, 2), (2, 3)]]).is_none());
        assert!(CatalogTurnover::measure(&[]).is_none());
        assert_eq!(ChanceDiscount::default().pair_factor(Some(0), Some(0)), 1.0);
    }
}
