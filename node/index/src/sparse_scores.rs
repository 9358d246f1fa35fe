//! [`SparseScores`]: sums of scores for the few items that a query reaches.

/// The key of an unused slot.
const EMPTY: u32 = u32::MAX;
/// The number of sums that [`SparseScores::largest`] tests before it raises its threshold.
const SELECTION_BLOCK_LEN: usize = 64;

/// Accumulates scores by item number, in memory that is proportional to the number of additions and not to the number
/// of items.
///
/// It is a hash table with linear probing in which a number is its own hash. Once the table has a slot for every number
/// it behaves like a plain array.
///
/// ```
/// use docent_index::SparseScores;
///
/// let mut scores = SparseScores::new(3, 1_000_000);
/// scores.add(7, 0.5);
/// scores.add(999_999, 1.0);
/// scores.add(7, 0.25);
/// assert_eq!([scores.get(7), scores.get(8)], [0.75, 0.0]);
/// ```
#[derive(Debug, Clone)]
pub struct SparseScores {
    /// Pairs of a number and its score. The length is a power of two, and at least one slot is always unused.
    slots: Vec<(u32, f32)>,
    /// Starts with the indexes of the used slots. It has a spare entry, so that it can be extended without a branch.
    used_slots: Vec<u32>,
    used_count: usize,
}

impl SparseScores {
    /// Creates a table for at most `max_additions` calls of [`Self::add`] with numbers below `number_count`. The caller
    /// must keep to both limits, or an addition may panic.
    #[must_use]
    pub fn new(max_additions: usize, number_count: usize) -> SparseScores {
        let slot_count = (max_additions.saturating_mul(2).min(number_count) + 1).next_power_of_two();
        let used_slots = vec![0; max_additions.min(number_count) + 1];
        SparseScores { slots: vec![(EMPTY, 0.0); slot_count], used_slots, used_count: 0 }
    }

    /// Returns the slot that holds `number`, or the unused slot in which it belongs.
    #[inline]
    fn slot_index(&self, number: u32) -> usize {
        let mask = self.slots.len() - 1;
        let mut index = number as usize & mask;
        // Each of the two tests is unpredictable. A product keeps the compiler from giving each a branch of its own.
        while u64::from(self.slots[index].0 ^ number) * u64::from(self.slots[index].0 ^ EMPTY) != 0 {
            index = (index + 1) & mask;
        }
        index
    }

    /// Adds `score` to the sum for `number`.
    #[inline]
    pub fn add(&mut self, number: u32, score: f32) {
        self.add_all(&[(number, score)], 1.0);
    }

    /// Adds `factor` times the weight of each (number, weight) pair.
    pub fn add_all(&mut self, postings: &[(u32, f32)], factor: f32) {
        let mut used_count = self.used_count;
        for &(number, weight) in postings {
            let index = self.slot_index(number);
            let (previous_number, sum) = self.slots[index];
            self.slots[index] = (number, sum + factor * weight);
            self.used_slots[used_count] = index as u32;
            used_count += usize::from(previous_number == EMPTY);
        }
        self.used_count = used_count;
    }

    /// Lowers the sum for `number` by `amount`, but not below 0.
    pub fn subtract_down_to_zero(&mut self, number: u32, amount: f32) {
        let index = self.slot_index(number);
        self.slots[index].1 = (self.slots[index].1 - amount).max(0.0);
    }

    /// Returns the sum for `number`, which is 0 if nothing was added.
    #[inline]
    #[must_use]
    pub fn get(&self, number: u32) -> f32 {
        self.slots[self.slot_index(number)].1
    }

    /// Iterates over the (number, sum) pairs in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (u32, f32)> {
        self.used_slots[..self.used_count].iter().map(|index| self.slots[*index as usize])
    }

    /// Returns the (number, sum) pairs with the `count` largest positive sums among the eligible numbers, largest
    /// first. Pairs that tie with the last of them are included, in no particular order.
    #[must_use]
    pub fn largest(&self, count: usize, is_eligible: impl Fn(u32) -> bool) -> Vec<(u32, f32)> {
        let mut trim_at_len = count.saturating_mul(3);
        let mut largest = Vec::with_capacity(self.used_count.min(trim_at_len.saturating_add(SELECTION_BLOCK_LEN)));
        let mut min_score = f32::MIN_POSITIVE;
        let mut block = [(EMPTY, 0.0); SELECTION_BLOCK_LEN];
        for indexes in self.used_slots[..self.used_count].chunks(SELECTION_BLOCK_LEN) {
            // Every pair is written, and the next one overwrites it if it fails. A branch would be mispredicted often.
            let mut block_len = 0;
            for index in indexes {
                let pair = self.slots[*index as usize];
                block[block_len] = pair;
                block_len += usize::from(pair.1 >= min_score);
            }
            largest.extend(block[..block_len].iter().copied().filter(|(number, _)| is_eligible(*number)));
            if largest.len() > trim_at_len {
                min_score = keep_largest(&mut largest, count);
                trim_at_len = trim_at_len.max(2 * largest.len());
            }
        }
        keep_largest(&mut largest, count);
        largest.sort_unstable_by_key(descending_score);
        largest
    }
}

/// Returns the sort key of a pair with a positive score. Positive floats have the order of their bits.
fn descending_score(pair: &(u32, f32)) -> u32 {
    !pair.1.to_bits()
}

/// Drops the pairs whose score is below the `count`-th largest, and returns the smallest score that would be kept.
fn keep_largest(pairs: &mut Vec<(u32, f32)>, count: usize) -> f32 {
    let min_score = match count.checked_sub(1) {
        None => f32::INFINITY,
        Some(last) if last < pairs.len() => pairs.select_nth_unstable_by_key(last, descending_score).1.1,
        Some(_) => f32::MIN_POSITIVE,
    };
    pairs.retain(|(_, score)| *score >= min_score);
    min_score
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn sums_equal_those_of_a_map_for_small_and_large_ranges_of_numbers(
            number_count in prop_oneof![1u32..40, Just(1 << 30)],
            additions in prop::collection::vec((any::<u32>(), -2i8..4), 0..200),
        ) {
            let mut scores = SparseScores::new(additions.len(), number_count as usize);
            let mut expected = BTreeMap::<u32, f32>::new();
            for (number, score) in additions {
                scores.add(number % number_count, f32::from(score));
                *expected.entry(number % number_count).or_default() += f32::from(score);
            }
            for number in expected.keys().copied().chain(0..100) {
                prop_assert_eq!(scores.get(number), expected.get(&number).copied().unwrap_or(0.0));
            }
            prop_assert_eq!(scores.iter().count(), expected.len());
            let is_eligible = |number: u32| number % 3 != 1;
            expected.retain(|number, score| *score > 0.0 && is_eligible(*number));
            prop_assert_eq!(&BTreeMap::from_iter(scores.largest(usize::MAX, is_eligible)), &expected);
            for count in 0..5 {
                let mut top = expected.clone();
                top.retain(|_, score| expected.values().filter(|other| *other > score).count() < count);
                prop_assert_eq!(BTreeMap::from_iter(scores.largest(count, is_eligible)), top);
            }
        }
    }

    #[test]
    fn memory_follows_the_additions_and_not_the_items() {
        assert!(SparseScores::new(100, 100_000_000).slots.len() <= 256);
    }
}
