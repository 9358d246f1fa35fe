//! The catalog and the users of a generated dataset.

use crate::error::{CliError, Result};
use crate::generate::rng::{RandomStream, StreamPurpose};
use crate::generate::words;
use docent_proto::v1::{Item, Profile};

/// The size and seed of a generated dataset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GeneratorSettings {
    /// The number of users, 1 to 1,000,000,000.
    pub users: u64,
    /// The number of items, 1 to 20,000,000. Each takes 28 bytes of memory.
    pub items: u64,
    /// The number of events, 1 to 100,000,000,000.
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

/// The permutation `(multiplier * rank + offset) mod item_count` from popularity ranks to item numbers.
struct RankPermutation {
    /// It is coprime to `item_count`, so that no two ranks get the same number.
    multiplier: u64,
    offset: u64,
    item_count: u64,
}

impl RankPermutation {
    fn new(seed: u64, item_count: u64) -> RankPermutation {
        let mut rng = RandomStream::new(seed, StreamPurpose::Shuffle, 0);
        let mut multiplier = rng.next_below(item_count).max(1);
        while gcd(multiplier, item_count) != 1 {
            multiplier += 1;
        }
        RankPermutation { multiplier, offset: rng.next_below(item_count), item_count }
    }

    fn item_number(&self, rank: u32) -> u64 {
        (self.multiplier * u64::from(rank) + self.offset) % self.item_count
    }
}

/// The distributions from which items, users and events are drawn.
pub struct SyntheticDataset {
    settings: GeneratorSettings,
    catalog_sampler: RankSampler,
    cluster_samplers: Vec<RankSampler>,
    cluster_by_rank: Vec<u16>,
    permutation: RankPermutation,
    /// The sum of all users' activity levels. Each user's share of it is their share of the events.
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
        let items = u32::try_from(settings.items).expect("there are at most 20 million items");
        let mut ranks_by_cluster =
            vec![Vec::new(); usize::try_from(cluster_count).expect("there are at most 64 clusters")];
        let mut cluster_by_rank = Vec::new();
        for rank in 0..items {
            let cluster =
                RandomStream::new(settings.seed, StreamPurpose::Cluster, u64::from(rank)).next_below(cluster_count);
            ranks_by_cluster[usize::try_from(cluster).expect("there are at most 64 clusters")].push(rank);
            cluster_by_rank.push(u16::try_from(cluster).expect("there are at most 64 clusters"));
        }
        let total_activity = (0..settings.users).map(|user| u128::from(user_activity(settings.seed, user))).sum();
        Ok(SyntheticDataset {
            settings,
            catalog_sampler: RankSampler::new((0..items).collect()),
            cluster_samplers: ranks_by_cluster.into_iter().map(RankSampler::new).collect(),
            cluster_by_rank,
            permutation: RankPermutation::new(settings.seed, settings.items),
            total_activity,
        })
    }

    pub fn settings(&self) -> &GeneratorSettings {
        &self.settings
    }

    /// Returns a user's number of events and the cumulative activity up to and including that user.
    ///
    /// `activity_before` is the cumulative activity of all earlier users. Rounding cumulative shares, rather than each
    /// user's own, makes the counts add up to exactly the requested total.
    pub fn event_count_for_user(&self, user: u64, activity_before: u128) -> (u64, u128) {
        let activity_after = activity_before + u128::from(user_activity(self.settings.seed, user));
        let total_events = u128::from(self.settings.events);
        let events_before = total_events * activity_before / self.total_activity;
        let events_after = total_events * activity_after / self.total_activity;
        let event_count = u64::try_from(events_after - events_before).expect("a share is at most the total");
        (event_count, activity_after)
    }

    /// Returns a user's favorite clusters.
    pub fn preferences(&self, user: u64) -> UserPreferences {
        let mut rng = RandomStream::new(self.settings.seed, StreamPurpose::User, user);
        std::array::from_fn(|_| self.random_cluster(&mut rng))
    }

    fn random_cluster(&self, rng: &mut RandomStream) -> usize {
        let cluster = rng.next_below(self.cluster_samplers.len() as u64);
        usize::try_from(cluster).expect("there are at most 64 clusters")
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
        format!("i{}", self.permutation.item_number(rank) + 1)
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
            let second_category = words::category_name(self.random_cluster(&mut rng));
            if second_category != categories[0] {
                categories.push(second_category);
            }
        }
        let age_days = i64::try_from(rng.next_below(20 * 365)).expect("twenty years have a few thousand days");
        Item {
            item_id: self.item_id(rank),
            title: words::random_title(&mut rng),
            categories,
            published_ms: Some(FIRST_EVENT_MS - age_days * 86_400_000),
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
    // The top 53 bits fill the mantissa of a float. Adding 1 makes the result lie in (0, 1].
    let random_bits = RandomStream::new(seed, StreamPurpose::Activity, user).next_u64() >> 11;
    #[allow(clippy::cast_precision_loss, reason = "both numbers are at most 2^53, and so are exact")]
    let uniform = (random_bits + 1) as f64 / (1u64 << 53) as f64;
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "1,000 to about 1e11")]
    let thousandths = (1_000.0 / uniform.sqrt()) as u64;
    thousandths.min(1_000 * MAX_ACTIVITY)
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}
