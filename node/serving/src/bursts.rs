//! Takes bursts of newcomers out of an item's counts, and bounds the weight of unnamed visitors; see
//! [`docent_types::burst`].

use crate::window_score::at_least_threshold;
use docent_feedback::popularity_counts::{BucketCounts, PERIOD_MS, PERIODS_PER_DAY, PERIODS_PER_HOUR};
use docent_types::ItemId;
use docent_types::burst::{BurstRule, CountsByDepth, HistoryDepth, SuspectedBurst};

/// This many newcomers in a span of time are never a burst.
const NEWCOMER_ALLOWANCE: i64 = 4;
/// With fewer likes from users with a history, nothing is known about what is usual.
const MIN_OTHER_LIKES: i64 = 200;
/// The spans of time that are examined, in periods. Days find slow bursts, and hours find those on busy items.
const SPAN_LENGTHS: [i32; 2] = [PERIODS_PER_DAY, PERIODS_PER_HOUR];
/// A burst is reported for this many periods. It stays discounted afterwards.
const REPORTED_PERIODS: i32 = 7 * PERIODS_PER_DAY;

/// One of the counts of a bucket. Each is discounted by itself.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CountKind {
    Likes,
    Dislikes,
    FirstLikes,
    OrganicLikes,
    Goals,
}

impl CountKind {
    const ALL: [CountKind; 5] =
        [CountKind::Likes, CountKind::Dislikes, CountKind::FirstLikes, CountKind::OrganicLikes, CountKind::Goals];

    fn get_mut(self, bucket: &mut BucketCounts) -> &mut i32 {
        match self {
            CountKind::Likes => &mut bucket.likes,
            CountKind::Dislikes => &mut bucket.dislikes,
            CountKind::FirstLikes => &mut bucket.first_likes,
            CountKind::OrganicLikes => &mut bucket.organic_likes,
            CountKind::Goals => &mut bucket.goals,
        }
    }

    fn get(self, mut bucket: BucketCounts) -> i32 {
        *self.get_mut(&mut bucket)
    }

    fn sum(self, buckets: &[BucketCounts]) -> CountsByDepth {
        let mut counts = CountsByDepth::default();
        for bucket in buckets {
            counts.add(bucket.depth, self.get(*bucket).into());
        }
        counts
    }
}

fn is_same_span(a: &BucketCounts, b: &BucketCounts, length: i32) -> bool {
    a.start.div_euclid(length) == b.start.div_euclid(length)
}

fn is_of_newcomers(bucket: &BucketCounts) -> bool {
    bucket.depth != HistoryDepth::Established
}

/// Returns the rules that follow from the buckets of the whole catalog.
pub(crate) fn fit_rules(catalog: &[BucketCounts]) -> Vec<BurstRule> {
    let days = catalog.chunk_by(|a, b| is_same_span(a, b, PERIODS_PER_DAY));
    let mut daily_likes: Vec<CountsByDepth> = days.map(|day| CountKind::Likes.sum(day)).collect();
    daily_likes.retain(|likes| *likes != CountsByDepth::default());
    BurstRule::fit(&daily_likes, MIN_OTHER_LIKES)
}

/// Returns false if the buckets have too few newcomers for a burst under any rule.
pub(crate) fn may_have_burst(buckets: &[BucketCounts]) -> bool {
    let newcomers = buckets.iter().copied().filter(is_of_newcomers);
    newcomers.map(|bucket| i64::from(bucket.likes) + i64::from(bucket.dislikes)).sum::<i64>() > NEWCOMER_ALLOWANCE
}

/// Returns the same buckets without bursts, and with the unnamed visitors bounded on each day and over all time.
/// Returns `None` if that changes nothing.
pub(crate) fn discount(buckets: &[BucketCounts], rules: &[BurstRule]) -> Option<Box<[BucketCounts]>> {
    let discounted = discount_bursts(buckets, rules);
    if buckets.iter().all(|bucket| bucket.depth != HistoryDepth::Unnamed) {
        return discounted;
    }
    let mut bounded = discounted.unwrap_or_else(|| buckets.into());
    for day in bounded.chunk_by_mut(|a, b| is_same_span(a, b, PERIODS_PER_DAY)) {
        bound_unnamed(day);
    }
    bound_unnamed(&mut bounded);
    (*bounded != *buckets).then_some(bounded)
}

/// Scales the counts of unnamed visitors down to those of all other users plus the allowance. Unlike a
/// burst rule, this does not depend on what is usual, which a patient attacker can change.
fn bound_unnamed(span: &mut [BucketCounts]) {
    for kind in CountKind::ALL {
        let counts = kind.sum(span);
        let total = counts.at_most(HistoryDepth::Unnamed);
        let limit = NEWCOMER_ALLOWANCE + counts.deeper_than(HistoryDepth::Unnamed).max(0);
        if total <= limit {
            continue;
        }
        // Most buckets have a count of 1, so each passes its remainder on to the next.
        let mut remainder = 0;
        for bucket in span.iter_mut().filter(|bucket| bucket.depth == HistoryDepth::Unnamed) {
            let count = kind.get_mut(bucket);
            let scaled = i64::from(*count) * limit + remainder;
            *count = (scaled / total) as i32;
            remainder = scaled % total;
        }
    }
}

/// Returns the same buckets with each burst cut down to the usual number of newcomers, or `None` if there is no burst.
fn discount_bursts(buckets: &[BucketCounts], rules: &[BurstRule]) -> Option<Box<[BucketCounts]>> {
    if rules.is_empty() || !may_have_burst(buckets) {
        return None;
    }
    let mut discounted = buckets.to_vec();
    for length in SPAN_LENGTHS {
        for span in discounted.chunk_by_mut(|a, b| is_same_span(a, b, length)) {
            for rule in rules {
                discount_span(span, rule);
            }
        }
    }
    (discounted != buckets).then(|| discounted.into_boxed_slice())
}

fn discount_span(span: &mut [BucketCounts], rule: &BurstRule) {
    for kind in CountKind::ALL {
        let counts = kind.sum(span);
        if !rule.is_burst(&counts, NEWCOMER_ALLOWANCE) {
            continue;
        }
        let mut remaining = i32::try_from(rule.usual_suspects(&counts)).unwrap_or(i32::MAX);
        for bucket in span.iter_mut().filter(|bucket| rule.applies_to(bucket.depth)) {
            let count = kind.get_mut(bucket);
            *count = remaining.min(*count);
            remaining -= *count;
        }
    }
}

/// Describes the bursts in an item's buckets in the week before the period `now`.
pub(crate) fn describe(
    item_id: &ItemId,
    buckets: &[BucketCounts],
    rules: &[BurstRule],
    now: i32,
    anonymity_threshold: u32,
) -> Vec<SuspectedBurst> {
    let Some(discounted) = discount_bursts(buckets, rules) else { return Vec::new() };
    let mut bursts = Vec::new();
    for kind in [CountKind::Likes, CountKind::Dislikes] {
        let mut recent =
            buckets.iter().zip(discounted.iter()).filter(|(bucket, _)| bucket.start >= now - REPORTED_PERIODS);
        let Some((first, _)) = recent.find(|(bucket, kept)| kind.get(**bucket) != kind.get(**kept)) else { continue };
        let since_first = buckets.iter().copied().filter(|bucket| bucket.start >= first.start);
        let newcomers = since_first.clone().filter(is_of_newcomers).map(|bucket| kind.get(bucket));
        let established = since_first.filter(|bucket| !is_of_newcomers(bucket)).map(|bucket| kind.get(bucket));
        bursts.push(SuspectedBurst {
            item_id: item_id.clone(),
            newcomers: at_least_threshold(newcomers, anonymity_threshold) as u64,
            established: at_least_threshold(established, anonymity_threshold) as u64,
            since_ms: i64::from(first.start) * PERIOD_MS,
            is_dislike: kind == CountKind::Dislikes,
        });
    }
    bursts.retain(|burst| burst.newcomers > 0);
    bursts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket(day: i32, depth: HistoryDepth, likes: i32) -> BucketCounts {
        BucketCounts { start: day * PERIODS_PER_DAY, likes, depth, ..BucketCounts::default() }
    }

    fn counted_likes(buckets: &[BucketCounts]) -> i32 {
        let discounted = discount(buckets, &[]);
        discounted.as_deref().unwrap_or(buckets).iter().map(|bucket| bucket.likes).sum()
    }

    #[test]
    fn unnamed_visitors_add_at_most_as_many_likes_as_customers_however_long_they_wait() {
        let month = |depth| Vec::from_iter((0..30).map(|day| bucket(day, depth, 3)));
        assert_eq!(counted_likes(&month(HistoryDepth::Unnamed)), 4);
        assert_eq!(counted_likes(&month(HistoryDepth::OneItem)), 90);

        let customers = bucket(0, HistoryDepth::OneItem, 50);
        assert_eq!(counted_likes(&[customers, bucket(0, HistoryDepth::Unnamed, 30)]), 80);
        assert_eq!(counted_likes(&[customers, bucket(0, HistoryDepth::Unnamed, 9_000)]), 104);
        assert_eq!(counted_likes(&[customers, bucket(9, HistoryDepth::Unnamed, 9_000)]), 54);
    }
}
