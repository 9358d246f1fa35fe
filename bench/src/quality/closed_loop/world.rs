//! The simulated users' tastes, which no policy but the oracle can see.

use super::random::SeededSampler;
use super::simulation::ITEM_COUNT;
use crate::quality::datasets::{self, GOWALLA, IdNumbering, MOVIELENS};
use crate::quality::scoring::ItemsByUser;
use anyhow::{Result, ensure};
use docent_chaos::corpus::CorpusMetadata;
use std::cmp::Reverse;
use std::collections::BTreeMap;

const MAX_USERS: usize = 1_500;

/// Where a world's tastes come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum WorldKind {
    Invented,
    MlLatestSmall,
    Gowalla,
}

impl WorldKind {
    pub(super) fn dataset(self) -> Option<&'static str> {
        match self {
            WorldKind::Invented => None,
            WorldKind::MlLatestSmall => Some(MOVIELENS),
            WorldKind::Gowalla => Some(GOWALLA),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        self.dataset().unwrap_or("invented")
    }
}

/// Users and items are numbered from 0, and items in the order of their arrival.
pub(super) struct SimulatedWorld {
    /// Each item's category, numbered from 0.
    pub(super) categories: Vec<usize>,
    /// By user and item, the probability of a click once the user looks at the item.
    pub(super) attraction: Vec<Vec<f64>>,
}

impl SimulatedWorld {
    pub(super) fn new(kind: WorldKind, seed: u64) -> Result<SimulatedWorld> {
        let mut sampler = SeededSampler::new("world", seed);
        match kind {
            WorldKind::Invented => Ok(SimulatedWorld::invent(&mut sampler)),
            WorldKind::MlLatestSmall => {
                SimulatedWorld::from_likes(&liked_movies()?, &datasets::movies()?, &mut sampler)
            }
            WorldKind::Gowalla => {
                let likes = datasets::items_by_user(&datasets::read_pairs(GOWALLA, "train.txt")?);
                SimulatedWorld::from_likes(&likes, &CorpusMetadata::default(), &mut sampler)
            }
        }
    }

    /// Gives each item a category and an appeal, and each user two favourite categories.
    fn invent(sampler: &mut SeededSampler) -> SimulatedWorld {
        const CATEGORY_COUNT: usize = 12;
        const OTHER_CATEGORY_FACTOR: f64 = 0.12;
        let categories: Vec<usize> = (0..ITEM_COUNT).map(|_| sampler.below(CATEGORY_COUNT)).collect();
        let appeals: Vec<f64> = (0..ITEM_COUNT).map(|_| sampler.beta(1.2, 3.0)).collect();
        let mut attraction = Vec::new();
        for _ in 0..MAX_USERS {
            let favourites = sampler.distinct_below(CATEGORY_COUNT, 2);
            let mut row = appeals.clone();
            for (probability, category) in row.iter_mut().zip(&categories) {
                if !favourites.contains(category) {
                    *probability *= OTHER_CATEGORY_FACTOR;
                }
            }
            attraction.push(row);
        }
        SimulatedWorld { categories, attraction }
    }

    /// Takes the most liked items in random order, and lets users click mostly on what real people liked. Only an
    /// item's first category counts.
    fn from_likes(
        likes: &ItemsByUser,
        metadata: &CorpusMetadata,
        sampler: &mut SeededSampler,
    ) -> Result<SimulatedWorld> {
        const MIN_LIKES_PER_USER: usize = 20;
        const LIKED_ATTRACTION: f64 = 0.6;
        const OTHER_ATTRACTION: f64 = 0.01;
        let mut like_counts = BTreeMap::<u32, usize>::new();
        for item in likes.values().flatten() {
            *like_counts.entry(*item).or_default() += 1;
        }
        let mut ranking: Vec<u32> = like_counts.keys().copied().collect();
        ranking.sort_by_cached_key(|item| Reverse(like_counts[item]));
        ensure!(ranking.len() >= ITEM_COUNT, "the data set has fewer than {ITEM_COUNT} liked items");
        let items: Vec<u32> =
            sampler.distinct_below(ITEM_COUNT, ITEM_COUNT).iter().map(|rank| ranking[*rank]).collect();

        let mut numbering = IdNumbering::default();
        let mut categories = Vec::new();
        for item in &items {
            let name = metadata.items.get(item).and_then(|body| body["categories"][0].as_str());
            categories.push(numbering.number_of(name.unwrap_or_default()) as usize);
        }

        let mut attraction: Vec<Vec<f64>> = Vec::new();
        let active_users = likes
            .values()
            .filter(|liked| items.iter().filter(|item| liked.contains(*item)).count() >= MIN_LIKES_PER_USER);
        for liked in active_users.take(MAX_USERS) {
            let row = items.iter().map(|item| if liked.contains(item) { LIKED_ATTRACTION } else { OTHER_ATTRACTION });
            attraction.push(row.collect());
        }
        Ok(SimulatedWorld { categories, attraction })
    }

    pub(super) fn user_count(&self) -> usize {
        self.attraction.len()
    }
}

/// Reads the movies that each user gave at least 3.5 stars.
fn liked_movies() -> Result<ItemsByUser> {
    let ratings = datasets::parse_lines(MOVIELENS, "ratings.csv", |line| {
        let mut fields = line.split(',');
        let event = datasets::untimed_event(fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let stars: f64 = fields.next()?.parse().ok()?;
        Some((stars >= 3.5).then_some(event))
    })?;
    let likes: Vec<_> = ratings.into_iter().flatten().collect();
    Ok(datasets::items_by_user(&likes))
}
