//! The items that a search must not return, given by id or, for long lists, by fingerprint.
//!
//! A user may have seen most of a catalog. Fingerprints take only 8 bytes each and compare as integers, and a long list
//! of them is matched against a segment in a single merge pass.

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
    /// Fingerprints, in ascending order.
    pub fingerprints: &'a [u64],
    /// If set, every item outside this subset is excluded as well.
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

/// [`Exclusions`] prepared for fast lookups.
pub struct ExclusionSet<'a> {
    ids: BTreeSet<&'a str>,
    fingerprints: &'a [u64],
    allowed_items: Option<&'a ItemSubset>,
}

impl<'a> ExclusionSet<'a> {
    pub fn new(exclusions: Exclusions<'a>) -> Self {
        Self {
            ids: exclusions.ids.iter().copied().collect(),
            fingerprints: exclusions.fingerprints,
            allowed_items: exclusions.allowed_items,
        }
    }

    /// Returns true if the item with this id and fingerprint is excluded.
    pub fn contains(&self, id: &str, fingerprint: u64) -> bool {
        self.ids.contains(id)
            || self.fingerprints.binary_search(&fingerprint).is_ok()
            || self.allowed_items.is_some_and(|subset| !subset.contains(id))
    }

    /// Returns `live_rows` without the excluded rows. The bitmap is copied only if something is excluded.
    pub(crate) fn allowed_rows<'l>(
        &self,
        ids: &SortedIds,
        fingerprints: &FingerprintIndex,
        live_rows: &'l Bitmap,
    ) -> Cow<'l, Bitmap> {
        let mut allowed = Cow::Borrowed(live_rows);
        if let Some(subset) = self.allowed_items {
            allowed.to_mut().intersect_with(&subset.segment_rows(ids));
        }
        for row_index in self.ids.iter().filter_map(|id| fingerprints.row_index(ids, id)) {
            allowed.to_mut().clear(row_index);
        }
        fingerprints.for_each_match(self.fingerprints, |row_index| allowed.to_mut().clear(row_index));
        allowed
    }
}

/// Maps the fingerprints of a segment's items to their rows.
#[derive(Clone, Debug)]
pub(crate) struct FingerprintIndex {
    hash_id: fn(&str) -> u64,
    /// Pairs of fingerprint and row index, sorted.
    sorted: Vec<(u64, u32)>,
    /// The start offset of each bucket, then the end of the last. Fingerprints are uniform, so a bucket holds one or
    /// two.
    buckets: Vec<u32>,
    /// A fingerprint's bucket is `fingerprint >> shift`.
    shift: u32,
}

/// A merge pass is used if there is more than one fingerprint for this many items. A step of the pass takes about 1 ns,
/// and a lookup about 30 ns.
const LINEAR_SCAN_RATIO: usize = 32;

impl FingerprintIndex {
    /// Creates an index in which no fingerprint matches any row.
    pub(crate) fn empty() -> Self {
        Self { hash_id: |_| 0, sorted: Vec::new(), buckets: vec![0; 3], shift: u64::BITS - 1 }
    }

    pub(crate) fn new(ids: &SortedIds, hash_id: fn(&str) -> u64) -> Self {
        let mut sorted: Vec<(u64, u32)> =
            (0..).take(ids.len()).map(|row_index| (hash_id(ids.get(row_index as usize)), row_index)).collect();
        sorted.sort_unstable();
        let bits = (sorted.len().max(2) as u64).ilog2();
        let shift = u64::BITS - bits;
        let bucket_start = |bucket| sorted.partition_point(|(fingerprint, _)| fingerprint >> shift < bucket) as u32;
        let buckets = (0..=1u64 << bits).map(bucket_start).collect();
        Self { hash_id, sorted, buckets, shift }
    }

    pub(crate) fn fingerprint(&self, id: &str) -> u64 {
        (self.hash_id)(id)
    }

    /// Returns the same as [`SortedIds::row_index`], with about three cache misses instead of one for each step of a
    /// binary search.
    pub(crate) fn row_index(&self, ids: &SortedIds, id: &str) -> Option<u32> {
        if self.sorted.is_empty() {
            return ids.row_index(id);
        }
        let mut found = None;
        self.for_each_match(&[self.fingerprint(id)], |row_index| {
            if found.is_none() && ids.get(row_index as usize) == id {
                found = Some(row_index);
            }
        });
        found
    }

    /// Visits the row of every item that has one of the sorted `fingerprints`.
    fn for_each_match(&self, fingerprints: &[u64], mut visit: impl FnMut(u32)) {
        let should_merge = fingerprints.len() > self.sorted.len() / LINEAR_SCAN_RATIO;
        let mut remaining = &self.sorted[..];
        for fingerprint in fingerprints {
            let is_before = |(other, _): &(u64, u32)| other < fingerprint;
            remaining = if should_merge {
                &remaining[remaining.iter().take_while(|entry| is_before(entry)).count()..]
            } else {
                let bucket = (fingerprint >> self.shift) as usize;
                let bucket = &self.sorted[self.buckets[bucket] as usize..self.buckets[bucket + 1] as usize];
                &bucket[bucket.partition_point(is_before)..]
            };
            // Several items may share a fingerprint.
            for (_, row_index) in remaining.iter().take_while(|(other, _)| other == fingerprint) {
                visit(*row_index);
            }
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

    /// A weak hash under which some ids collide.
    fn fingerprint(id: &str) -> u64 {
        id.parse::<u64>().unwrap_or(0) * 7 % 90
    }

    proptest! {
        #[test]
        fn exactly_the_excluded_ids_and_fingerprints_are_disallowed(
            items in prop::collection::btree_set(0u64..200, 0..150),
            seen in prop::collection::btree_set(0u64..100, 0..60),
            named in prop::collection::btree_set(0u64..200, 0..5),
        ) {
            let mut names: Vec<String> = items.iter().map(u64::to_string).collect();
            names.sort();
            let ids = SortedIds::new(names.iter().map(String::as_str)).unwrap();
            let fingerprints = FingerprintIndex::new(&ids, fingerprint);
            let seen: Vec<u64> = seen.into_iter().collect();
            let named: Vec<String> = named.iter().map(u64::to_string).collect();
            let named: Vec<&str> = named.iter().map(String::as_str).collect();
            let excluded = ExclusionSet::new(Exclusions { ids: &named, fingerprints: &seen, allowed_items: None });
            let live_rows = Bitmap::all(names.len());
            let allowed = excluded.allowed_rows(&ids, &fingerprints, &live_rows);
            for (row_index, name) in (0..).zip(&names) {
                let is_allowed = !named.contains(&name.as_str()) && !seen.contains(&fingerprint(name));
                prop_assert_eq!(allowed.contains(row_index), is_allowed);
                prop_assert_eq!(!excluded.contains(name, fingerprint(name)), is_allowed);
            }
        }
    }
}
