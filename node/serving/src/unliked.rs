//! The visible items of a shard whose popularity is 0, and uniform samples of them for exploration.
//!
//! The set is a bitmap over the item numbers of the facet index, so that it can be intersected with an evaluated
//! filter. A sample reads one bit for each item, and otherwise costs only as much as its size and its exclusions.

use docent_index::Bitmap;
use docent_placement::hash::fingerprint;
use docent_types::ItemId;
use std::collections::{BTreeMap, HashMap};

/// A set of items, by their numbers.
#[derive(Debug, Default)]
pub(crate) struct UnlikedItems {
    members: Bitmap,
    /// The number of each member by the fingerprint of its id, which is how requests exclude items.
    numbers: HashMap<u64, u32>,
}

/// A sample without replacement.
#[derive(Debug)]
pub(crate) struct ItemSample {
    /// The number and the random score of each item, by descending score.
    pub(crate) items: Vec<(u32, f32)>,
    /// The number of items that the sample was drawn from.
    pub(crate) population: usize,
}

impl UnlikedItems {
    /// Adds an item to the set or removes it.
    pub(crate) fn set(&mut self, id: &ItemId, number: u32, is_member: bool) {
        if is_member {
            self.members.grow(number as usize + 1);
            self.members.set(number);
            self.numbers.insert(fingerprint(id.as_str()), number);
        } else {
            self.members.clear(number);
            self.numbers.remove(&fingerprint(id.as_str()));
            // All items are members until their counts have arrived, and few remain.
            if self.numbers.len() < self.numbers.capacity() / 8 {
                self.numbers.shrink_to_fit();
            }
        }
    }

    /// Draws up to `n` of the members that are in `allowed`, if that is given, and whose fingerprints are not among
    /// `excluded`.
    ///
    /// The scores are distributed as if each of those members had drawn the logarithm of a uniform number and the best
    /// had been kept (Rényi, *On the theory of order statistics*, 1953). Merging the samples of several shards by score
    /// therefore gives a uniform sample of all their items, provided that their seeds differ.
    pub(crate) fn sample(
        &self,
        n: usize,
        allowed: Option<&Bitmap>,
        excluded: impl Iterator<Item = u64>,
        seed: u64,
    ) -> ItemSample {
        let mut eligible = self.members.clone();
        if let Some(allowed) = allowed {
            eligible.intersect_with(allowed);
        }
        for number in excluded.filter_map(|item_fingerprint| self.numbers.get(&item_fingerprint)) {
            eligible.clear(*number);
        }

        let words = eligible.words();
        let mut population = 0;
        let mut members_before_word = Vec::with_capacity(words.len());
        for word in words {
            members_before_word.push(population);
            population += word.count_ones() as usize;
        }

        // This is the start of a Fisher-Yates shuffle of the members' ranks. Only the moved ranks are stored.
        let mut moved_ranks: BTreeMap<usize, usize> = BTreeMap::new();
        let mut items = Vec::with_capacity(n.min(population));
        let mut score = 0.0;
        for draw in 0..n.min(population) {
            let remaining = population - draw;
            // The high 32 bits pick the member, and the low 32 bits its score.
            let random_bits = fingerprint(&format!("{seed} {draw}"));
            let slot = draw + (random_bits >> 32) as usize % remaining;
            let displaced_rank = moved_ranks.get(&draw).copied().unwrap_or(draw);
            let rank = moved_ranks.insert(slot, displaced_rank).unwrap_or(slot);

            let word_index = members_before_word.partition_point(|count| *count <= rank) - 1;
            let bit = nth_set_bit(words[word_index], rank - members_before_word[word_index]);
            let uniform = (f64::from(random_bits as u32) + 0.5) / 2f64.powi(32);
            score += uniform.ln() / remaining as f64;
            items.push((word_index as u32 * usize::BITS + bit, score as f32));
        }
        ItemSample { items, population }
    }
}

/// Returns the position of the set bit that has `n` set bits below it.
fn nth_set_bit(mut word: usize, n: usize) -> u32 {
    for _ in 0..n {
        word &= word - 1;
    }
    word.trailing_zeros()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u32) -> ItemId {
        ItemId::new(format!("i{number}")).unwrap()
    }

    fn set_of(numbers: impl Iterator<Item = u32>) -> UnlikedItems {
        let mut set = UnlikedItems::default();
        for number in numbers {
            set.set(&id(number), number, true);
        }
        set
    }

    #[test]
    fn a_large_enough_sample_has_each_allowed_member_once() {
        let mut set = set_of([1, 2, 63, 64, 300, 301, 900].into_iter());
        set.set(&id(2), 2, false);
        let allowed = Bitmap::from_positions(400, [0, 1, 2, 63, 64, 301]);
        let sample = set.sample(10, Some(&allowed), [fingerprint("i64"), fingerprint("i900")].into_iter(), 7);
        let mut numbers: Vec<u32> = sample.items.iter().map(|(number, _)| *number).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, [1, 63, 301]);
        assert_eq!(sample.population, 3);
    }

    #[test]
    fn merging_the_samples_of_unequal_shards_gives_every_item_the_same_chance() {
        let shards = [set_of(0..2), set_of((1..19).map(|number| 50 * number))];
        let mut counts: BTreeMap<u32, f64> = BTreeMap::new();
        for round in 0..4_000 {
            let mut merged = shards[0].sample(5, None, std::iter::empty(), 2 * round).items;
            merged.extend(shards[1].sample(5, None, std::iter::empty(), 2 * round + 1).items);
            merged.sort_by(|a, b| b.1.total_cmp(&a.1));
            for (number, _) in &merged[..5] {
                *counts.entry(*number).or_default() += 1.0;
            }
        }
        assert_eq!(counts.len(), 20);
        assert!(counts.values().all(|count| (count - 1_000.0).abs() < 140.0), "{counts:?}");
    }
}
