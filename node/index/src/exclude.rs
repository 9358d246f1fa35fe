//! Items that an answer must not hold: by their ids, and by fingerprints where they are many.
//!
//! What a user has seen may be most of a catalogue. Fingerprints take 8 bytes each, are compared as numbers, and are found in a segment by one pass over
//! both lists where that is less work than a search for each.

use crate::bitmap::Bitmap;
use crate::ids::Ids;
use crate::subset::Subset;
use std::borrow::Cow;
use std::collections::BTreeSet;

/// Items to leave out of the results; unknown ids and fingerprints are ignored.
#[derive(Clone, Copy, Debug, Default)]
pub struct Exclude<'a> {
    /// Ids, in any order.
    pub ids: &'a [&'a str],
    /// Fingerprints, ascending.
    pub prints: &'a [u64],
    /// All items outside this set.
    pub among: Option<&'a Subset>,
}

impl<'a> From<&'a [&'a str]> for Exclude<'a> {
    fn from(ids: &'a [&'a str]) -> Self {
        Self { ids, ..Self::default() }
    }
}

impl<'a, const N: usize> From<&'a [&'a str; N]> for Exclude<'a> {
    fn from(ids: &'a [&'a str; N]) -> Self {
        Self { ids, ..Self::default() }
    }
}

/// [`Exclude`] as searches ask it.
pub struct Excluded<'a> {
    ids: BTreeSet<&'a str>,
    prints: &'a [u64],
    among: Option<&'a Subset>,
}

impl<'a> Excluded<'a> {
    pub fn new(exclude: Exclude<'a>) -> Self {
        Self { ids: exclude.ids.iter().copied().collect(), prints: exclude.prints, among: exclude.among }
    }

    /// Whether the item of this id and fingerprint is left out.
    pub fn has(&self, id: &str, print: u64) -> bool {
        self.ids.contains(id)
            || self.prints.binary_search(&print).is_ok()
            || self.among.is_some_and(|subset| !subset.contains(id))
    }

    /// The positions of `live` that are not excluded.
    pub(crate) fn allowed<'l>(&self, ids: &Ids, prints: &Prints, live: &'l Bitmap) -> Cow<'l, Bitmap> {
        let mut allowed = Cow::Borrowed(live);
        if let Some(subset) = self.among {
            allowed.to_mut().and(&subset.positions(ids));
        }
        let by_id = self.ids.iter().filter_map(|id| prints.position(ids, id));
        by_id.for_each(|position| allowed.to_mut().clear(position));
        prints.each(self.prints, |position| allowed.to_mut().clear(position));
        allowed
    }
}

/// The fingerprints of a segment's items.
#[derive(Clone, Debug)]
pub(crate) struct Prints {
    of: fn(&str) -> u64,
    /// With their positions, ascending.
    sorted: Vec<(u64, u32)>,
    /// The start offset of each bucket, then the end of the last. Fingerprints are uniform, so a bucket holds one or
    /// two.
    buckets: Vec<u32>,
    /// Of a fingerprint, those above so many bits are its bucket.
    shift: u32,
}

/// From this share of the items on, all are passed by: a step takes a nanosecond, a search some thirty.
const PASS_FROM: usize = 32;

impl Prints {
    /// None: nothing is found by a fingerprint.
    pub(crate) fn none() -> Self {
        Self { of: |_| 0, sorted: Vec::new(), buckets: vec![0; 3], shift: u64::BITS - 1 }
    }

    pub(crate) fn new(ids: &Ids, of: fn(&str) -> u64) -> Self {
        let mut sorted: Vec<(u64, u32)> = (0..).take(ids.len()).map(|at| (of(ids.get(at as usize)), at)).collect();
        sorted.sort_unstable();
        let bits = (sorted.len().max(2) as u64).ilog2();
        let shift = u64::BITS - bits;
        let first = |bucket| sorted.partition_point(|(print, _)| print >> shift < bucket) as u32;
        let buckets = (0..=1u64 << bits).map(first).collect();
        Self { of, sorted, buckets, shift }
    }

    pub(crate) fn of(&self, id: &str) -> u64 {
        (self.of)(id)
    }

    /// As [`Ids::position`], with three looks at memory in place of one for each halving.
    pub(crate) fn position(&self, ids: &Ids, id: &str) -> Option<u32> {
        if self.sorted.is_empty() {
            return ids.position(id);
        }
        let mut found = None;
        self.each(&[self.of(id)], |position| found = found.or((ids.get(position as usize) == id).then_some(position)));
        found
    }

    /// Visits the positions of all items with one of `prints`, which ascend.
    fn each(&self, prints: &[u64], mut visit: impl FnMut(u32)) {
        let is_many = prints.len() > self.sorted.len() / PASS_FROM;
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
            let ids = Ids::new(names.iter().map(String::as_str)).unwrap();
            let prints = Prints::new(&ids, print);
            let seen: Vec<u64> = seen.into_iter().collect();
            let named: Vec<String> = named.iter().map(u64::to_string).collect();
            let named: Vec<&str> = named.iter().map(String::as_str).collect();
            let excluded = Excluded::new(Exclude { ids: &named, prints: &seen, among: None });
            let live = Bitmap::all(names.len());
            let allowed = excluded.allowed(&ids, &prints, &live);
            for (at, name) in (0..).zip(&names) {
                let is_allowed = !named.contains(&name.as_str()) && !seen.contains(&print(name));
                prop_assert_eq!(allowed.contains(at), is_allowed);
                prop_assert_eq!(!excluded.has(name, print(name)), is_allowed);
            }
        }
    }
}
