//! [`SlotSet`]: the slots of any number of shards.

use docent_placement::initial::SLOTS_PER_VIRTUAL_WORKER;
use docent_types::{Slot, SlotRange};
use serde::Serialize;

/// A set of slots with one bit for each virtual worker. Every shard consists of whole virtual workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct SlotSet(u64);

/// Returns the virtual worker that contains a slot.
pub(crate) fn virtual_worker(slot: Slot) -> u16 {
    slot.0 / SLOTS_PER_VIRTUAL_WORKER
}

impl SlotSet {
    pub const ALL: SlotSet = SlotSet(u64::MAX);

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the number of slots.
    pub fn len(self) -> usize {
        self.0.count_ones() as usize * usize::from(SLOTS_PER_VIRTUAL_WORKER)
    }

    pub fn contains(self, slot: Slot) -> bool {
        self.0.unbounded_shr(virtual_worker(slot).into()) & 1 == 1
    }

    pub fn contains_all(self, other: SlotSet) -> bool {
        other.without(self).is_empty()
    }

    pub fn overlaps(self, other: SlotSet) -> bool {
        self.0 & other.0 != 0
    }

    #[must_use]
    pub fn union(self, other: SlotSet) -> SlotSet {
        SlotSet(self.0 | other.0)
    }

    #[must_use]
    pub fn without(self, other: SlotSet) -> SlotSet {
        SlotSet(self.0 & !other.0)
    }

    /// Iterates over the virtual workers in ascending order.
    pub(crate) fn virtual_workers(self) -> impl Iterator<Item = u16> {
        let first = self.0.trailing_zeros() as u16;
        let end = (u64::BITS - self.0.leading_zeros()) as u16;
        (first..end).filter(move |worker| (self.0 >> worker) & 1 == 1)
    }
}

impl From<SlotRange> for SlotSet {
    fn from(range: SlotRange) -> SlotSet {
        let from_first = u64::MAX.unbounded_shl(virtual_worker(Slot(range.first)).into());
        let from_end = u64::MAX.unbounded_shl(virtual_worker(Slot(range.end)).into());
        SlotSet(from_first & !from_end)
    }
}

impl FromIterator<SlotSet> for SlotSet {
    fn from_iter<I: IntoIterator<Item = SlotSet>>(sets: I) -> SlotSet {
        sets.into_iter().fold(SlotSet::default(), SlotSet::union)
    }
}
