//! The global item numbering. An item's number is its rank among all items of the model by (slot, id), and workers use
//! it in place of the id when they talk to each other.
use crate::{TrainError, VIRTUAL_WORKERS, plan::WorkerAssignment};
use std::{collections::BTreeMap, ops::Range};

/// The global item numbering: one contiguous range per virtual worker.
#[derive(Debug, Clone, PartialEq)]
pub struct ItemNumbering {
    /// The first item number of each virtual worker, then the total.
    starts: Vec<usize>,
}

impl ItemNumbering {
    /// Creates the numbering from the number of items in each virtual worker.
    pub fn new(item_counts: &[u32]) -> Result<Self, TrainError> {
        if item_counts.len() != usize::from(VIRTUAL_WORKERS) {
            return Err(TrainError::Invalid(format!(
                "the item numbering needs the item counts of {VIRTUAL_WORKERS} virtual workers"
            )));
        }
        let mut starts = vec![0usize];
        for count in item_counts {
            starts.push(starts.last().copied().unwrap_or(0) + *count as usize);
        }
        match starts.last() {
            // `u32::MAX` is reserved for "not in the model".
            Some(total) if *total < u32::MAX as usize => Ok(Self { starts }),
            _ => Err(TrainError::Invalid("a model must have fewer than 2^32 items".into())),
        }
    }

    /// Returns the number of items in the model.
    pub fn item_count(&self) -> usize {
        self.starts.last().copied().unwrap_or(0)
    }

    /// Returns the item numbers of a virtual worker.
    pub fn range_for_virtual_worker(&self, virtual_worker: u16) -> Range<usize> {
        let index = usize::from(virtual_worker);
        self.starts.get(index).zip(self.starts.get(index + 1)).map_or(0..0, |(start, end)| *start..*end)
    }

    /// Returns the item numbers of an owner, in the order of its rows.
    pub fn numbers_for_owner(&self, assignment: &WorkerAssignment, node: u64) -> Vec<u32> {
        let owned = WorkerAssignment::virtual_workers_on(&assignment.items, node);
        owned
            .into_iter()
            .flat_map(|virtual_worker| self.range_for_virtual_worker(virtual_worker))
            .map(|number| number as u32)
            .collect()
    }
}

/// A run of consecutive entries in an item list that have the same owner.
pub struct OwnedItems {
    pub node: u64,
    /// The position of the run in the list.
    pub range: Range<usize>,
    /// Each item's local index on the owner.
    pub row_indexes: Vec<u32>,
}

/// Maps each item to its owner and its local index there.
pub struct ItemOwners {
    numbering: ItemNumbering,
    assignment: WorkerAssignment,
    /// For each virtual worker, the owner's row index of its first item.
    first_row_indexes: Vec<u32>,
    /// For each owner, its item numbers in ascending order.
    numbers: BTreeMap<u64, Vec<u32>>,
}

impl ItemOwners {
    pub fn new(numbering: &ItemNumbering, assignment: &WorkerAssignment) -> Self {
        let numbers = assignment
            .item_nodes()
            .into_iter()
            .map(|node| (node, numbering.numbers_for_owner(assignment, node)))
            .collect();
        let mut row_counts: BTreeMap<u64, u32> = BTreeMap::new();
        let mut first_row_indexes = Vec::with_capacity(assignment.items.len());
        for (virtual_worker, node) in (0..).zip(&assignment.items) {
            let row_count = row_counts.entry(*node).or_default();
            first_row_indexes.push(*row_count);
            *row_count += numbering.range_for_virtual_worker(virtual_worker).len() as u32;
        }
        Self { numbering: numbering.clone(), assignment: assignment.clone(), first_row_indexes, numbers }
    }

    /// Returns the number of items in the model.
    pub fn item_count(&self) -> usize {
        self.numbering.item_count()
    }

    /// Groups `items`, which must be ascending, by owner.
    pub fn group_by_owner(&self, items: &[u32]) -> Result<Vec<OwnedItems>, TrainError> {
        let mut owned: Vec<OwnedItems> = Vec::new();
        let mut start = 0;
        for (virtual_worker, (node, first_row)) in (0..).zip(self.assignment.items.iter().zip(&self.first_row_indexes))
        {
            let numbers = self.numbering.range_for_virtual_worker(virtual_worker);
            let end = start + items[start..].partition_point(|item| (*item as usize) < numbers.end);
            if start == end {
                continue;
            }
            if owned.last().is_none_or(|last| last.node != *node) {
                owned.push(OwnedItems { node: *node, range: start..start, row_indexes: Vec::new() });
            }
            if let Some(last) = owned.last_mut() {
                last.range.end = end;
                last.row_indexes.extend(items[start..end].iter().map(|item| first_row + (item - numbers.start as u32)));
            }
            start = end;
        }
        match items.get(start) {
            Some(item) => Err(TrainError::Internal(format!("item {item} has no owner"))),
            None => Ok(owned),
        }
    }

    /// Returns the item number of each of an owner's rows.
    pub fn item_numbers(&self, node: u64) -> &[u32] {
        self.numbers.get(&node).map_or(&[], Vec::as_slice)
    }
}
