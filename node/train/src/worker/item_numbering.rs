//! The order of all items, (slot, id): virtual worker by virtual worker, and so the numbers that stand for items between hosts.
use crate::{TrainError, VIRTUAL_WORKERS, plan::WorkerAssignment};
use std::{collections::BTreeMap, ops::Range};

/// The global item numbering: one contiguous range per virtual worker.
#[derive(Debug, Clone, PartialEq)]
pub struct ItemNumbering {
    /// The first item number of each virtual worker, then the total.
    starts: Vec<usize>,
}

impl ItemNumbering {
    /// From the items of each virtual worker.
    pub fn new(items: &[u32]) -> Result<Self, TrainError> {
        if items.len() != usize::from(VIRTUAL_WORKERS) {
            return Err(TrainError::Invalid(format!(
                "the order of items needs those of {VIRTUAL_WORKERS} virtual workers"
            )));
        }
        let mut starts = vec![0usize];
        for count in items {
            starts.push(starts.last().copied().unwrap_or(0) + *count as usize);
        }
        match starts.last() {
            // The largest number stands for no item.
            Some(total) if *total < u32::MAX as usize => Ok(Self { starts }),
            _ => Err(TrainError::Invalid("a model has less than 2^32 items".into())),
        }
    }

    /// Number of all items.
    pub fn item_count(&self) -> usize {
        self.starts.last().copied().unwrap_or(0)
    }

    /// Numbers of a virtual worker's items.
    pub fn range_for_virtual_worker(&self, vworker: u16) -> Range<usize> {
        let at = usize::from(vworker);
        self.starts.get(at).zip(self.starts.get(at + 1)).map_or(0..0, |(start, end)| *start..*end)
    }

    /// Numbers of an owner's items, in the order in which it keeps them.
    pub fn numbers_for_owner(&self, hosts: &WorkerAssignment, node: u64) -> Vec<u32> {
        let own = WorkerAssignment::virtual_workers_on(&hosts.items, node);
        own.into_iter().flat_map(|vworker| self.range_for_virtual_worker(vworker)).map(|number| number as u32).collect()
    }
}

/// Neighbours among some items that have one owner.
pub struct OwnedItems {
    pub node: u64,
    pub range: Range<usize>,
    /// Each item's local index on the owner.
    pub row_indexes: Vec<u32>,
}

/// Maps each item to its owner and its local index there.
pub struct ItemOwners {
    numbering: ItemNumbering,
    assignment: WorkerAssignment,
    /// By virtual worker: its first item's place on its owner.
    first_row_indexes: Vec<u32>,
    /// By owner: the numbers of its items, ascending.
    numbers: BTreeMap<u64, Vec<u32>>,
}

impl ItemOwners {
    pub fn new(order: &ItemNumbering, hosts: &WorkerAssignment) -> Self {
        let numbers = hosts.item_nodes().into_iter().map(|node| (node, order.numbers_for_owner(hosts, node))).collect();
        let mut next: BTreeMap<u64, u32> = BTreeMap::new();
        let first = |(vworker, node): (u16, &u64)| {
            let next = next.entry(*node).or_default();
            std::mem::replace(next, *next + order.range_for_virtual_worker(vworker).len() as u32)
        };
        let firsts = (0..).zip(&hosts.items).map(first).collect();
        Self { numbering: order.clone(), assignment: hosts.clone(), first_row_indexes: firsts, numbers }
    }

    /// Number of all items.
    pub fn item_count(&self) -> usize {
        self.numbering.item_count()
    }

    /// Groups `items`, which must be ascending, by owner.
    pub fn group_by_owner(&self, items: &[u32]) -> Result<Vec<OwnedItems>, TrainError> {
        let (mut owned, mut start) = (Vec::<OwnedItems>::new(), 0);
        for (vworker, (node, first)) in (0..).zip(self.assignment.items.iter().zip(&self.first_row_indexes)) {
            let numbers = self.numbering.range_for_virtual_worker(vworker);
            let end = start + items[start..].partition_point(|item| (*item as usize) < numbers.end);
            if start == end {
                continue;
            }
            if owned.last().is_none_or(|last| last.node != *node) {
                owned.push(OwnedItems { node: *node, range: start..start, row_indexes: Vec::new() });
            }
            if let Some(last) = owned.last_mut() {
                last.range.end = end;
                last.row_indexes.extend(items[start..end].iter().map(|item| first + (item - numbers.start as u32)));
            }
            start = end;
        }
        match items.get(start) {
            Some(item) => Err(TrainError::Internal(format!("item {item} has no owner"))),
            None => Ok(owned),
        }
    }

    /// By place on it: the numbers of an owner's items.
    pub fn item_numbers(&self, node: u64) -> &[u32] {
        self.numbers.get(&node).map_or(&[], Vec::as_slice)
    }
}
