//! Items that an answer must not hold: by their ids, and by fingerprints where they are many.
//!
//! What a user has seen may be most of a catalogue. Fingerprints take 8 bytes each, are compared as numbers, and are found in a segment by one pass over
//! both lists where that is less work than a search for each.

use crate::bitmap::Bitmap;
use crate::ids::SortedIds;
use crate::subset::ItemSubset;
use std::borrow::Cow;
use std::collections::BTreeSet;

/// Items to leave out of the results; unknown ids and fingerprints are ignored.
#[derive(Clone, Copy, Debug, Default)]
pub struct Exclusions<'a> {
    /// Ids, in any order.
    pub ids: &'a [&'a str],
    /// Fingerprints, ascending.
    pub fingerprints: &'a [u64],
    /// All items outside this set.
    pub allowed_items: Option<&'a ItemSubset>,
}

impl<'a> From<&'a [&'a str]> for Exclusions<'a> {
    fn from(ids: &'a [&'a str]) -> Self {
        Self { ids, ..Self::default() }
    }
}

impl<'a, const N: usize> From<&'a [&'a str; N]> for Exclusions<'a> {
    fn from(ids: &'a [&'a str; N]) -> Self {
        Self { ids, ..Self::default() }
    }
}

/// [`Exclusions`] as searches ask it.
pub struct ExclusionSet<'a> {
    ids: BTreeSet<&'a str>,
    fingerprints: &'a [u64],
    allowed_items: Option<&'a ItemSubset>,
}

impl<'a> ExclusionSet<'a> {
    pub fn new(exclude: Exclusions<'a>) -> Self {
        Self {
            ids: exclude.ids.iter().copied().collect(),
            fingerprints: exclude.fingerprints,
            allowed_items: exclude.allowed_items,
        }
    }

    /// Whether the item of this id and fingerprint is left out.
    pub fn contains(&self, id: &str, print: u64) -> bool {
        self.ids.contains(id)
            || self.fingerprints.binary_search(&print).is_ok()
            || self.allowed_items.is_some_and(|subset| !subset.contains(id))
    }

    /// The positions of `live` that are not excluded.
    pub(crate) fn allowed_rows<'l>(
        &self,
        ids: &SortedIds,
        prints: &FingerprintIndex,
        live: &'l Bitmap,
    ) -> Cow<'l, Bitmap> {
        let mut allowed = Cow::Borrowed(live);
        if let Some(subset) = self.allowed_items {
            allowed.to_mut().intersect_with(&subset.segment_rows(ids));
        }
        let by_id = self.ids.iter().filter_map(|id| prints.row_index(ids, id));
        by_id.for_each(|position| allowed.to_mut().clear(position));
        prints.for_each_match(self.fingerprints, |position| allowed.to_mut().clear(position));
        allowed
    }
}

/// The fingerprints of a segment's items.
#[derive(Clone, Debug)]
pub(crate) struct FingerprintIndex {
    hash_id: fn(&str) -> u64,
    /// With their positions, ascending.
    sorted: Vec<(u64, u32)>,
    /// The start offset of each bucket, then the end of the last. Fingerprints are uniform, so a bucket holds one or
    /// two.
    buckets: Vec<u32>,
    /// Of a fingerprint, those above so many bits are its bucket.
    shift: u32,
}

/// From this share of the items on, all are passed by: a step takes a nanosecond, a search some thirty.
const LINEAR_SCAN_RATIO: usize = 32;

impl FingerprintIndex {
    /// None: nothing is found by a fingerprint.
    pub(crate) fn empty() -> Self {
        Self { hash_id: |_| 0, sorted: Vec::new(), buckets: vec![0; 3], shift: u64::BITS - 1 }
    }

    pub(crate) fn new(ids: &SortedIds, of: fn(&str) -> u64) -> Self {
        let mut sorted: Vec<(u64, u32)> = (0..).take(ids.len()).map(|at| (of(ids.get(at as usize)), at)).collect();
        sorted.sort_unstable();
        let bits = (sorted.len().max(2) as u64).ilog2();
        let shift = u64::BITS - bits;
        let first = |bucket| sorted.partition_point(|(print, _)| print >> shift < bucket) as u32;
        let buckets = (0..=1u64 << bits).map(first).collect();
        Self { hash_id: of, sorted, buckets, shift }
    }

    pub(crate) fn fingerprint(&self, id: &str) -> u64 {
        (self.hash_id)(id)
    }

    /// As [`SortedIds::position`], with three looks at memory in place of one for each halving.
    pub(crate) fn row_index(&self, ids: &SortedIds, id: &str) -> Option<u32> {
        if self.sorted.is_empty() {
            return ids.row_index(id);
        }
        let mut found = None;
        self.for_each_match(&[self.fingerprint(id)], |position| {
            found = found.or((ids.get(position as usize) == id).then_some(position))
        });
        found
    }

    /// Visits the positions of all items with one of `prints`, which ascend.
    fn for_each_match(&self, prints: &[u64], mut visit: impl FnMut(u32)) {
        let is_many = prints.len() > self.sorted.len() / LINEAR_SCAN_RATIO;
        let mut left = &self.sorted[..];
        for print in prints {
            let before = |(other, _): &(u64, u32)| other < print;
            left = if is_many {
                &left[left.iter().take_while(|entry| before(entry)).count()..]
            } else {
                let bucket = (print >> self.shift) as usize;
                let bucket = &self.sorted[self.buckets[bucket] as usize..self.buckets[bucket + 1] as usize];
                &bucket[bucket.partition_point(before)..]
            };
            // Two items may share one.
            left.iter().take_while(|(other, _)| other == print).for_each(|(_, position)| visit(*position));
        }
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        (size_of_val(&*self.sorted) + size_of_val(&*self.buckets)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Some ids share theirs.
    fn print(id: &str) -> u64 {
        id.parse::<u64>().unwrap_or(0) * 7 % 90
    }

    proptest! {
        #[test]
        fn what_is_excluded_by_fingerprint_is_not_allowed_and_all_else_is(
            items in prop::collection::btree_set(0u64..200, 0..150), seen in prop::collection::btree_set(0u64..100, 0..60),
            named in prop::collection::btree_set(0u64..200, 0..5),
        ) {
            let mut names: Vec<String> = items.iter().map(u64::to_string).collect();
            names.sort();
            let ids = SortedIds::new(names.iter().map(String::as_str)).unwrap();
            let prints = FingerprintIndex::new(&ids, print);
            let seen: Vec<u64> = seen.into_iter().collect();
            let named: Vec<String> = named.iter().map(u64::to_string).collect();
            let named: Vec<&str> = named.iter().map(String::as_str).collect();
            let excluded = ExclusionSet::new(Exclusions { ids: &named, fingerprints: &seen, allowed_items: None });
            let live = Bitmap::all(names.len());
            let allowed = excluded.allowed_rows(&ids, &prints, &live);
            for (at, name) in (0..).zip(&names) {
                let is_allowed = !named.contains(&name.as_str()) && !seen.contains(&print(name));
                prop_assert_eq!(allowed.contains(at), is_allowed);
                prop_assert_eq!(!excluded.contains(name, print(name)), is_allowed);
            }
        }
    }
}
