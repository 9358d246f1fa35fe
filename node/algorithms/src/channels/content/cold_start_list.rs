//! The cold-start items of one term, ordered by weight.

use super::ColdStartPosting;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::OnceLock;

/// The number of postings at each end of a list that are also kept in an array. With the default
/// `search_items_max`, it covers what a filtered search reads for a profile of at least 32 terms.
const COPIED_POSTINGS: usize = 256;

/// A tree makes changes cheap, but costs a search a cache miss for every few postings. Most searches read only one end
/// of the list, so the first one after a change copies both ends.
#[derive(Debug, Default)]
pub(super) struct ColdStartList {
    postings: BTreeSet<ColdStartPosting>,
    /// The (number, weight) pairs at both ends, by ascending weight.
    ends: OnceLock<Box<[(u32, f32)]>>,
}

impl ColdStartList {
    pub(super) fn insert(&mut self, posting: ColdStartPosting) {
        self.postings.insert(posting);
        self.ends = OnceLock::new();
    }

    pub(super) fn remove(&mut self, posting: &ColdStartPosting) {
        self.postings.remove(posting);
        self.ends = OnceLock::new();
    }

    /// Returns the `count` (number, weight) pairs with the largest product of weight and `factor`, in any order. The
    /// terms of an embedding are signed, so the most negative weights can be the best ones.
    pub(super) fn best(&self, factor: f32, count: usize) -> Cow<'_, [(u32, f32)]> {
        let count = count.min(self.postings.len());
        if count <= COPIED_POSTINGS {
            let ends = self.ends.get_or_init(|| self.copy_ends());
            Cow::Borrowed(if factor > 0.0 { &ends[ends.len() - count..] } else { &ends[..count] })
        } else if factor > 0.0 {
            self.pairs().rev().take(count).collect()
        } else {
            self.pairs().take(count).collect()
        }
    }

    fn pairs(&self) -> impl DoubleEndedIterator<Item = (u32, f32)> {
        self.postings.iter().map(|posting| (posting.number, posting.weight()))
    }

    fn copy_ends(&self) -> Box<[(u32, f32)]> {
        let mut pairs = self.pairs();
        let mut ends: Vec<_> = pairs.by_ref().take(COPIED_POSTINGS).collect();
        let lowest_count = ends.len();
        ends.extend(pairs.rev().take(COPIED_POSTINGS));
        ends[lowest_count..].reverse();
        ends.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn posting(number: u32) -> ColdStartPosting {
        ColdStartPosting { scaled_weight: number as i32 - 50, fingerprint: 0, number }
    }

    fn best(list: &ColdStartList, factor: f32, count: u32) -> BTreeSet<u32> {
        list.best(factor, count as usize).iter().map(|(number, _)| *number).collect()
    }

    #[test]
    fn both_ends_follow_every_change() {
        let mut list = ColdStartList::default();
        let copied = COPIED_POSTINGS as u32;
        let max_len = 2 * copied + 2;
        for len in 1..=max_len {
            list.insert(posting(len - 1));
            for count in [3, copied, copied + 1] {
                assert_eq!(best(&list, 1.0, count), BTreeSet::from_iter(len.saturating_sub(count)..len));
                assert_eq!(best(&list, -1.0, count), BTreeSet::from_iter(0..count.min(len)));
            }
        }
        list.remove(&posting(max_len - 1));
        assert_eq!(best(&list, 1.0, 1), BTreeSet::from([max_len - 2]));
    }
}
