//! An inverted index from each tag of one attribute to the items that have it.
//!
//! Lists of tags are nearly all distinct, so testing each distinct value would mean splitting the list of every item.

use docent_rules::field::split_tags;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The item numbers for each tag, ascending and never empty.
#[derive(Debug, Default)]
pub(crate) struct TagIndex(BTreeMap<Box<str>, Vec<u32>>);

impl TagIndex {
    /// Records that an item's list changed from `old` to `new`. An empty string means that it has no list.
    pub(crate) fn update(&mut self, item: u32, old: &str, new: &str) {
        for tag in split_tags(new) {
            match self.0.get_mut(tag) {
                Some(items) => {
                    if let Err(position) = items.binary_search(&item) {
                        items.insert(position, item);
                    }
                }
                None => {
                    self.0.insert(tag.into(), vec![item]);
                }
            }
        }
        if old.is_empty() {
            return;
        }
        let new_tags: BTreeSet<&str> = split_tags(new).collect();
        for tag in split_tags(old).filter(|tag| !new_tags.contains(tag)) {
            let Some(items) = self.0.get_mut(tag) else { continue };
            if let Ok(position) = items.binary_search(&item) {
                items.remove(position);
            }
            if items.is_empty() {
                self.0.remove(tag);
            }
        }
    }

    /// Returns the items that have this tag.
    pub(crate) fn items_with(&self, tag: &str) -> &[u32] {
        self.0.get(tag).map_or(&[], Vec::as_slice)
    }

    /// Returns the items of each tag that starts with `prefix`.
    pub(crate) fn items_with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a [u32]> {
        let from_prefix = self.0.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from_prefix.take_while(move |(tag, _)| tag.starts_with(prefix)).map(|(_, items)| items.as_slice())
    }
}
