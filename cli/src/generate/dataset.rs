//! The catalog and the users of a generated dataset.

use crate::error::{CliError, Result};
use crate::generate::rng::{RandomStream, StreamPurpose};
use crate::generate::words;
use docent_proto::v1::{Item, Profile};

/// The size and seed of a generated dataset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GeneratorSettings {
    /// Users, 1 to 1,000,000,000.
    pub users: u64,
    /// Items, 1 to 20,000,000 (28 bytes of memory each).
    pub items: u64,
    /// Events, 1 to 100,000,000,000.
    pub events: u64,
    /// The random seed. Each seed gives a different dataset.
    pub seed: u64,
}

/// The generator's version, which is hashed into each event id. Increase it whenever the output for the same settings
/// changes.
pub const GENERATOR_VERSION: u8 = 1;

/// The shift of the Zipf-Mandelbrot law. It flattens the popularity of the top items, as in real catalogs.
const HEAD_SHIFT: u64 = 5;
/// The scale of the integer weights. Even at rank 20 million a weight keeps about 16 bits of precision.
const WEIGHT_SCALE: u64 = 1 << 40;
/// The most active user has at most this many times the activity of the least active one.
const MAX_ACTIVITY: u64 = 100;

/// 1 January 2024, the first possible event, in milliseconds since 1970.
pub const FIRST_EVENT_MS: i64 = 1_704_067_200_000;
/// The time span that the events cover: 18 months.
pub const SPAN_MS: i64 = 547 * 86_400_000;

/// Samples items by popularity. An item is identified by its popularity rank, where 0 is the most popular.
pub struct RankSampler {
    ranks: Vec<u32>,
    cumulative_weights: Vec<u64>,
}

impl RankSampler {
    fn new(ranks: Vec<u32>) -> RankSampler {
        let mut cumulative_weights = Vec::with_capacity(ranks.len());
        let mut total_weight = 0;
        for rank in &ranks {
            total_weight += WEIGHT_SCALE / (u64::from(*rank) + 1 + HEAD_SHIFT);
            cumulative_weights.push(total_weight);
        }
        RankSampler { ranks, cumulative_weights }
    }

    /// Draws a rank with a probability proportional to its weight. Returns `None` if there are no ranks.
    fn sample(&self, rng: &mut RandomStream) -> Option<u32> {
        let target = rng.next_below(*self.cumulative_weights.last()?);
        Some(self.ranks[self.cumulative_weights.partition_point(|&sum| sum <= target)])
    }
}

/// A user's three favorite item clusters, in descending order of preference.
pub type UserPreferences = [usize; 3];

/// The distributions from which items, users and events are drawn.
pub struct SyntheticDataset {
    settings: GeneratorSettings,
    catalog_sampler: RankSampler,
    cluster_samplers: Vec<RankSampler>,
    cluster_by_rank: Vec<u16>,
    /// The pair `(a, b)` of the permutation `(a * rank + b) mod items` from ranks to item numbers. `a` is coprime to
    /// `items`.
    shuffle: (u64, u64),
    total_activity: u128,
}

impl SyntheticDataset {
    /// Builds the dataset, with memory proportional to the items and one pass over the users.
    ///
    /// # Errors
    /// Returns a usage error if a size is out of range.
    pub fn new(settings: GeneratorSettings) -> Result<SyntheticDataset> {
        let ranges = [
            ("--users", settings.users, 1_000_000_000),
            ("--items", settings.items, 20_000_000),
            ("--events", settings.events, 100_000_000_000),
        ];
        for (flag, value, max) in ranges {
            if !(1..=max).contains(&value) {
                return Err(CliError::usage(format!("{flag} {value}: must be 1 to {max}")));
            }
        }
        let cluster_count = (settings.items / 120).clamp(2, 64);
        let items = u32::try_from(settings.items).expect("at most 20 million");
        let mut ranks_by_cluster = vec![Vec::new(); usize::try_from(cluster_count).expect("at most 64")];
        let mut cluster_by_rank = Vec::new();
        for rank in 0..items {
            let cluster =
                RandomStream::new(settings.seed, StreamPurpose::Cluster, u64::from(rank)).next_below(cluster_count);
            ranks_by_cluster[usize::try_from(cluster).expect("at most 64")].push(rank);
            cluster_by_rank.push(u16::try_from(cluster).expect("at most 64"));
        }
        let mut rng = RandomStream::new(settings.seed, StreamPurpose::Shuffle, 0);
        let mut a = rng.next_below(settings.items).max(1);
        while gcd(a, settings.items) != 1 {
            a += 1;
        }
        let shuffle = (a, rng.next_below(settings.items));
        let total_activity = (0..settings.users).map(|user| u128::from(user_activity(settings.seed, user))).sum();
        Ok(SyntheticDataset {
            settings,
            catalog_sampler: RankSampler::new((0..items).collect()),
            cluster_samplers: ranks_by_cluster.into_iter().map(RankSampler::new).collect(),
            cluster_by_rank,
            shuffle,
            total_activity,
        })
    }

    pub fn settings(&self) -> &GeneratorSettings {
        &self.settings
    }

    /// Returns a user's number of events and the cumulative activity up to and including that user.
    ///
    /// `before` is the cumulative activity of all earlier users. Rounding cumulative shares, rather than each user's
    /// own, makes the counts add up to exactly the requested total.
    pub fn event_count_for_user(&self, user: u64, before: u128) -> (u64, u128) {
        let after = before + u128::from(user_activity(self.settings.seed, user));
        let share = |upto: u128| u128::from(self.settings.events) * upto / self.total_activity;
        (u64::try_from(share(after) - share(before)).expect("at most all events"), after)
    }

    /// Returns a user's favorite clusters.
    pub fn preferences(&self, user: u64) -> UserPreferences {
        let mut rng = RandomStream::new(self.settings.seed, StreamPurpose::User, user);
        [(); 3].map(|()| usize::try_from(rng.next_below(self.cluster_samplers.len() as u64)).expect("at most 64"))
    }

    /// Draws an item's rank from `cluster`, or from the whole catalog if no cluster is given or it is empty.
    pub fn sample_rank(&self, rng: &mut RandomStream, cluster: Option<usize>) -> u32 {
        let from_cluster = cluster.and_then(|cluster| self.cluster_samplers[cluster].sample(rng));
        from_cluster.or_else(|| self.catalog_sampler.sample(rng)).expect("a catalog has at least one item")
    }

    /// Returns the cluster of the item with this rank.
    pub fn cluster_for_rank(&self, rank: u32) -> usize {
        usize::from(self.cluster_by_rank[rank as usize])
    }

    /// Returns the id of the item with this rank. Ids are permuted, so that they do not reveal popularity.
    pub fn item_id(&self, rank: u32) -> String {
        format!("i{}", self.item_number(rank) + 1)
    }

    fn item_number(&self, rank: u32) -> u64 {
        let (a, b) = self.shuffle;
        (a * u64::from(rank) + b) % self.settings.items
    }

    /// Returns the id of a user, counted from 0: `u1`, `u2` and so on.
    pub fn user_id(user: u64) -> String {
        format!("u{}", user + 1)
    }

    /// Returns the item with this rank, including its metadata.
    pub fn item(&self, rank: u32) -> Item {
        let mut rng = RandomStream::new(self.settings.seed, StreamPurpose::Item, u64::from(rank));
        let mut categories = vec![words::category_name(self.cluster_for_rank(rank))];
        if rng.next_bool_percent(30) {
            let other = words::category_name(
                usize::try_from(rng.next_below(self.cluster_samplers.len() as u64)).expect("at most 64"),
            );
            if other != categories[0] {
                categories.push(other);
            }
        }
        let days = i64::try_from(rng.next_below(20 * 365)).expect("a few thousand");
        Item {
            item_id: self.item_id(rank),
            title: words::random_title(&mut rng),
            categories,
            published_ms: Some(FIRST_EVENT_MS - days * 86_400_000),
            ..Item::default()
        }
    }

    /// Returns a user's profile.
    pub fn profile(&self, user: u64) -> Profile {
        let mut rng = RandomStream::new(self.settings.seed, StreamPurpose::User, user);
        // Skip the first three numbers of the stream, which `preferences` uses.
        for _ in 0..3 {
            rng.next_u64();
        }
        let pairs = [("country", *rng.choose(&words::COUNTRIES)), ("age", *rng.choose(&words::AGES))];
        let attributes = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        Profile { user_id: SyntheticDataset::user_id(user), attributes }
    }
}

/// Returns a user's activity in thousandths. It follows a Pareto distribution with exponent 2 (`1 / sqrt(u)`), capped
/// at [`MAX_ACTIVITY`].
fn user_activity(seed: u64, user: u64) -> u64 {
    #[allow(clippy::cast_precision_loss, reason = "53 bits of the draw are meant")]
    let uniform =
        ((RandomStream::new(seed, StreamPurpose::Activity, user).next_u64() >> 11) + 1) as f64 / (1u64 << 53) as f64;
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "1,000 to about 1e11")]
    let thousandths = (1_000.0 / uniform.sqrt()) as u64;
    thousandths.min(1_000 * MAX_ACTIVITY)
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn dataset(users: u64, items: u64, events: u64) -> SyntheticDataset {
        SyntheticDataset::new(GeneratorSettings { users, items, events, seed: 1 }).unwrap()
    }

    #[test]
    fn every_item_has_its_own_number() {
        for items in [1, 2, 97, 100, 1_024] {
            let dataset = dataset(1, items, 1);
            let ids: BTreeSet<String> = (0..items as u32).map(|rank| dataset.item_id(rank)).collect();
            assert_eq!(ids.len() as u64, items);
        }
    }

    #[test]
    fn the_event_counts_of_all_users_add_up_to_the_requested_total() {
        for (users, events) in [(1, 1), (7, 3), (100, 12_345)] {
            let dataset = dataset(users, 10, events);
            let mut before = 0;
            let mut sum = 0;
            for user in 0..users {
                let (n, after) = dataset.event_count_for_user(user, before);
                (sum, before) = (sum + n, after);
            }
            assert_eq!(sum, events);
        }
    }

    #[test]
    fn a_size_outside_its_range_is_a_usage_error() {
        let failure =
            SyntheticDataset::new(GeneratorSettings { users: 0, items: 1, events: 1, seed: 0 }).err().unwrap();
        assert!(failure.to_string().contains("--users 0"), "{failure}");
    }
}
