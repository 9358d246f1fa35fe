//! Records which shards an item table has, and which of them supplies the items of each slot.
//!
//! Shards overlap during a split, and while a replica is being replaced. At most one of them is the *source* of a slot,
//! and only a source may change the table or be searched.

use crate::slot_set::SlotSet;
use docent_placement::initial::{SLOTS_PER_VIRTUAL_WORKER, VIRTUAL_WORKERS};
use docent_shard::lifecycle::split::SplitRecord;
use docent_types::SlotRange;

/// Identifies a shard for as long as it is a source without interruption. The default identifies none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SlotSourceId(u64);

#[derive(Clone, Copy, Debug)]
struct SlotSource {
    id: SlotSourceId,
    /// The shard's split record, as of the last change that the table has from it.
    split: SplitRecord,
}

#[derive(Debug)]
pub(super) struct TableLayout {
    open_shards: Vec<SlotRange>,
    /// The shards that have been closed, but whose items have not been released yet. The oldest is first.
    closed_shards: Vec<SlotRange>,
    /// The source of each virtual worker's slots.
    sources: [Option<SlotSource>; VIRTUAL_WORKERS as usize],
    last_source_id: SlotSourceId,
}

impl Default for TableLayout {
    fn default() -> TableLayout {
        TableLayout {
            open_shards: Vec::new(),
            closed_shards: Vec::new(),
            sources: [None; VIRTUAL_WORKERS as usize],
            last_source_id: SlotSourceId::default(),
        }
    }
}

impl TableLayout {
    pub(super) fn open_shard(&mut self, slots: SlotRange) {
        self.open_shards.push(slots);
    }

    pub(super) fn close_shard(&mut self, slots: SlotRange) {
        if let Some(index) = self.open_shards.iter().position(|open| *open == slots) {
            self.open_shards.swap_remove(index);
        }
        self.closed_shards.push(slots);
    }

    /// Returns true if an open shard has exactly these slots.
    pub(super) fn is_open(&self, slots: SlotRange) -> bool {
        self.open_shards.contains(&slots)
    }

    pub(super) fn open_slots(&self) -> SlotSet {
        self.open_shards.iter().copied().map(SlotSet::from).collect()
    }

    /// Returns the slots of the open and of the closed shards.
    pub(super) fn occupied_slots(&self) -> SlotSet {
        self.open_shards.iter().chain(&self.closed_shards).copied().map(SlotSet::from).collect()
    }

    pub(super) fn first_closed_shard(&self) -> Option<SlotRange> {
        self.closed_shards.first().copied()
    }

    pub(super) fn forget_first_closed_shard(&mut self) {
        self.closed_shards.remove(0);
    }

    /// Returns the parts of `slots` that no open shard has.
    pub(super) fn unused_ranges(&self, slots: SlotRange) -> Vec<SlotRange> {
        let mut ranges: Vec<SlotRange> = Vec::new();
        for worker in SlotSet::from(slots).without(self.open_slots()).virtual_workers() {
            let first = worker * SLOTS_PER_VIRTUAL_WORKER;
            let end = first + SLOTS_PER_VIRTUAL_WORKER;
            match ranges.last_mut() {
                Some(last) if last.end == first => last.end = end,
                _ => ranges.push(SlotRange { first, end }),
            }
        }
        ranges
    }

    fn sources_of(&self, slots: SlotSet) -> impl Iterator<Item = Option<&SlotSource>> {
        slots.virtual_workers().map(|worker| self.sources[usize::from(worker)].as_ref())
    }

    /// Returns true if `id` is the source of all of `slots`.
    pub(super) fn is_source(&self, slots: SlotSet, id: SlotSourceId) -> bool {
        self.sources_of(slots).all(|source| source.is_some_and(|source| source.id == id))
    }

    /// Returns true if a descendant of the shard with this record is the source of some of its `slots`.
    pub(super) fn has_descendant(&self, slots: SlotSet, split: &SplitRecord) -> bool {
        self.sources_of(slots).flatten().any(|source| source.split.generation > split.generation)
    }

    /// Returns true if the table has exactly the items with which the shard with this record began.
    pub(super) fn has_final_state_of_parent(&self, slots: SlotSet, split: &SplitRecord) -> bool {
        self.sources_of(slots).all(|source| source.is_some_and(|source| split.continues_from(&source.split)))
    }

    /// Gives `slots` a new source, and returns its id.
    pub(super) fn replace_source(&mut self, slots: SlotSet, split: SplitRecord) -> SlotSourceId {
        self.last_source_id.0 += 1;
        for worker in slots.virtual_workers() {
            self.sources[usize::from(worker)] = Some(SlotSource { id: self.last_source_id, split });
        }
        self.last_source_id
    }

    pub(super) fn clear_source(&mut self, slots: SlotSet) {
        for worker in slots.virtual_workers() {
            self.sources[usize::from(worker)] = None;
        }
    }

    pub(super) fn update_split_record(&mut self, id: SlotSourceId, split: SplitRecord) {
        for source in self.sources.iter_mut().flatten().filter(|source| source.id == id) {
            source.split = split;
        }
    }
}
