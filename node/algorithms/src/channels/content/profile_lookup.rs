//! A query's content profiles in the forms that searches need. They are computed once for all shards of a node.

use docent_model::content::SparseVector;

/// The table is kept this sparse, so that nearly every lookup ends at its first slot and the branch is predictable.
const SLOTS_PER_TERM: usize = 16;

/// The weights of a term in a query's two profiles, or an item's similarities to them.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct ProfileWeights {
    pub(crate) history: f32,
    pub(crate) recent: f32,
}

/// The profiles of the whole history and of the last likes, by term and by strength.
#[derive(Clone, Debug)]
pub(crate) struct ProfileLookup {
    /// A hash table with linear probing that holds indexes into `entries`. An unused slot holds 0.
    slots: Vec<u32>,
    /// The terms with their weights. The first entry stands for every term that the profiles lack.
    entries: Vec<(u32, ProfileWeights)>,
    /// The profile of the whole history, strongest term first.
    pub(super) strongest_of_history: SparseVector,
    /// The sum of the two profiles, strongest term first.
    pub(super) strongest_of_sum: SparseVector,
}

/// Sorts a profile's terms by descending strength, and then by number.
pub(super) fn strongest_first(mut profile: SparseVector) -> SparseVector {
    // Non-negative floats have the order of their bits, and a single integer is compared without a branch.
    profile.sort_unstable_by_key(|(term, weight)| (u64::from(!weight.abs().to_bits()) << 32) | u64::from(*term));
    profile
}

impl ProfileLookup {
    pub(crate) fn new(history: &SparseVector, recent: &SparseVector) -> ProfileLookup {
        let max_terms = history.len() + recent.len();
        let mut lookup = ProfileLookup {
            slots: vec![0; (SLOTS_PER_TERM * max_terms).next_power_of_two()],
            entries: Vec::with_capacity(max_terms + 1),
            strongest_of_history: strongest_first(history.clone()),
            strongest_of_sum: SparseVector::new(),
        };
        lookup.entries.push((0, ProfileWeights::default()));
        for (term, weight) in history {
            lookup.weights_mut(*term).history += weight;
        }
        for (term, weight) in recent {
            lookup.weights_mut(*term).recent += weight;
        }
        let sums = lookup.entries[1..].iter().map(|(term, weights)| (*term, weights.history + weights.recent));
        lookup.strongest_of_sum = strongest_first(sums.collect());
        lookup
    }

    /// Returns the slot that holds `term`, or the unused slot in which it belongs.
    #[inline]
    fn slot_index(&self, term: u32) -> usize {
        let mask = self.slots.len() - 1;
        let mut index = term as usize & mask;
        loop {
            let entry_index = self.slots[index];
            // Either condition alone is unpredictable, so one comparison tests both.
            if u64::from(entry_index) * u64::from(self.entries[entry_index as usize].0 ^ term) == 0 {
                return index;
            }
            index = (index + 1) & mask;
        }
    }

    fn weights_mut(&mut self, term: u32) -> &mut ProfileWeights {
        let index = self.slot_index(term);
        if self.slots[index] == 0 {
            self.slots[index] = self.entries.len() as u32;
            self.entries.push((term, ProfileWeights::default()));
        }
        &mut self.entries[self.slots[index] as usize].1
    }

    /// Returns a term's weights, which are 0 in a profile that lacks it.
    #[inline]
    pub(crate) fn weights(&self, term: u32) -> ProfileWeights {
        self.entries[self.slots[self.slot_index(term)] as usize].1
    }

    /// Returns the dot products of an item's terms with the two profiles.
    pub(crate) fn similarities(&self, terms: &[(u32, f32)]) -> ProfileWeights {
        let mut sums = ProfileWeights::default();
        for (term, item_weight) in terms {
            let weights = self.weights(*term);
            sums.history += item_weight * weights.history;
            sums.recent += item_weight * weights.recent;
        }
        sums
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_that_share_a_slot_keep_their_own_weights() {
        let lookup = ProfileLookup::new(&vec![(0, 1.0), (1 << 20, 2.0)], &vec![(0, 4.0), (2 << 20, -8.0)]);
        let item = [(0, 1.0), (1 << 20, 10.0), (2 << 20, 100.0), (3 << 20, 1_000.0)];
        assert_eq!(lookup.similarities(&item), ProfileWeights { history: 21.0, recent: -796.0 });
        assert_eq!(lookup.strongest_of_sum, [(2 << 20, -8.0), (0, 5.0), (1 << 20, 2.0)]);
        assert_eq!(ProfileLookup::new(&Vec::new(), &Vec::new()).similarities(&item), ProfileWeights::default());
    }
}
