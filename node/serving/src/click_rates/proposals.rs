//! Finds candidates that a model would not propose: the items with the best click rates, and those that were hardly shown.
//!
//! An item's place here depends only on its own counts, so a change of the fitted rates moves nothing. The places are
//! rough, and the click model scores what they yield.

use super::from_count;
use super::user_exposure::CategoryHash;
use docent_feedback::exposure::{ExposureCounts, POSITION_BUCKETS, assumed_examination};
use docent_placement::hash::fingerprint;
use docent_types::ItemId;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Little-shown items are listed by level, and these are the numbers of looks at which the levels end. Each is sampled
/// by itself, so a few new items are found among a million that were shown, and the other way round.
pub(crate) const EXPOSURE_LEVELS: [f32; 3] = [8.0, 64.0, 512.0];
/// Added to an item's looks, so that one lucky click does not put it first.
const SMOOTHING_LOOKS: f32 = 16.0;
/// The weight of the showings to users who are not established.
const NEWCOMER_WEIGHT: f32 = 0.25;

/// A set of items that has its own lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ItemGroup {
    All,
    /// The items that were published within the last days, or that have neither a date nor any feedback.
    New,
    Category(CategoryHash),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ProposalList {
    /// Holds an index into [`EXPOSURE_LEVELS`].
    LittleShown(u8),
    /// Holds the clicks for each look, as a fraction of `u16::MAX`.
    Clicked(Reverse<u16>),
}

/// An item's place in one list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProposalKey {
    group: ItemGroup,
    list: ProposalList,
    fingerprint: u64,
}

/// Returns the places of a visible item that belongs to `groups`.
pub(crate) fn proposal_keys(
    id: &ItemId,
    counts: Option<&ExposureCounts>,
    groups: impl Iterator<Item = ItemGroup>,
) -> Vec<ProposalKey> {
    let mut established_looks = 0.0;
    let mut newcomer_looks: f32 = 0.0;
    let mut clicks = 0.0;
    for (cell, sums) in counts.map_or(&[][..], |counts| counts.cells.entries()) {
        let weight = if cell.group.is_newcomer() { NEWCOMER_WEIGHT } else { 1.0 };
        let position = POSITION_BUCKETS.get(usize::from(cell.position_bucket)).copied().unwrap_or(0);
        let looks = if cell.group.is_newcomer() { &mut newcomer_looks } else { &mut established_looks };
        *looks += weight * from_count(sums.shown) * assumed_examination(position);
        clicks += weight * from_count(sums.clicks);
    }
    // Newcomers alone cannot take an item out of the last level, or fake impressions would end its trials.
    let trusted_looks = established_looks + newcomer_looks.min(EXPOSURE_LEVELS[1]);
    let level = EXPOSURE_LEVELS.iter().position(|end| trusted_looks < *end);
    let rate = (clicks / (established_looks + newcomer_looks + SMOOTHING_LOOKS) * f32::from(u16::MAX)) as u16;

    let fingerprint = fingerprint(id.as_str());
    let mut keys = Vec::new();
    for group in groups {
        if let Some(level) = level {
            keys.push(ProposalKey { group, list: ProposalList::LittleShown(level as u8), fingerprint });
        }
        if rate > 0 && group != ItemGroup::New {
            keys.push(ProposalKey { group, list: ProposalList::Clicked(Reverse(rate)), fingerprint });
        }
    }
    keys
}

/// The lists of all groups of a shard's visible items.
#[derive(Debug, Default)]
pub(crate) struct ProposalIndex(BTreeMap<ProposalKey, ItemId>);

impl ProposalIndex {
    pub(crate) fn new(entries: Vec<(ProposalKey, ItemId)>) -> ProposalIndex {
        ProposalIndex(entries.into_iter().collect())
    }

    /// Moves an item from its `old` places to its `new` ones.
    pub(crate) fn update(&mut self, id: &ItemId, old: &[ProposalKey], new: &[ProposalKey]) {
        for key in old.iter().filter(|key| !new.contains(key)) {
            self.0.remove(key);
        }
        for key in new.iter().filter(|key| !old.contains(key)) {
            self.0.insert(*key, id.clone());
        }
    }

    /// Iterates over the fingerprints and ids of a group's clicked items, best first.
    pub(crate) fn best_clicked(&self, group: ItemGroup) -> impl Iterator<Item = (u64, &ItemId)> {
        let first = ProposalKey { group, list: ProposalList::Clicked(Reverse(u16::MAX)), fingerprint: 0 };
        self.0.range(first..).take_while(move |(key, _)| key.group == group).map(|(key, id)| (key.fingerprint, id))
    }

    /// Iterates over a group's items of one level, in the cyclic order of their fingerprints from `start` on.
    pub(crate) fn little_shown(&self, group: ItemGroup, level: u8, start: u64) -> impl Iterator<Item = (u64, &ItemId)> {
        let key = move |fingerprint| ProposalKey { group, list: ProposalList::LittleShown(level), fingerprint };
        let wrapped = std::iter::once_with(move || self.0.range(key(0)..key(start))).flatten();
        self.0.range(key(start)..=key(u64::MAX)).chain(wrapped).map(|(key, id)| (key.fingerprint, id))
    }
}
