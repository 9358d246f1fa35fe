//! The order of all items, (slot, id): virtual worker by virtual worker, and so the numbers that stand for items between hosts.
use crate::{Error, VWORKERS, plan::Hosts};
use std::{collections::BTreeMap, ops::Range};

/// The global item numbering: one contiguous range per virtual worker.
#[derive(Debug, Clone, PartialEq)]
pub struct Order {
    /// The first item number of each virtual worker, then the total.
    starts: Vec<usize>,
}

impl Order {
    /// From the items of each virtual worker.
    pub fn new(items: &[u32]) -> Result<Self, Error> {
        if items.len() != usize::from(VWORKERS) {
            return Err(Error::Invalid(format!("the order of items needs those of {VWORKERS} virtual workers")));
        }
        let mut starts = vec![0usize];
        for count in items {
            starts.push(starts.last().copied().unwrap_or(0) + *count as usize);
        }
        match starts.last() {
            // The largest number stands for no item.
            Some(total) if *total < u32::MAX as usize => Ok(Self { starts }),
            _ => Err(Error::Invalid("a model has less than 2^32 items".into())),
        }
    }

    /// Number of all items.
    pub fn total(&self) -> usize {
        self.starts.last().copied().unwrap_or(0)
    }

    /// Numbers of a virtual worker's items.
    pub fn of_vworker(&self, vworker: u16) -> Range<usize> {
        let at = usize::from(vworker);
        self.starts.get(at).zip(self.starts.get(at + 1)).map_or(0..0, |(start, end)| *start..*end)
    }

    /// Numbers of an owner's items, in the order in which it keeps them.
    pub fn of_owner(&self, hosts: &Hosts, node: u64) -> Vec<u32> {
        let own = Hosts::vworkers_of(&hosts.items, node);
        own.into_iter().flat_map(|vworker| self.of_vworker(vworker)).map(|number| number as u32).collect()
    }
}

/// Neighbours among some items that have one owner.
pub struct Owned {
    pub node: u64,
    pub range: Range<usize>,
    /// Each item's local index on the owner.
    pub places: Vec<u32>,
}

/// Maps each item to its owner and its local index there.
pub struct Owners {
    order: Order,
    hosts: Hosts,
    /// By virtual worker: its first item's place on its owner.
    firsts: Vec<u32>,
    /// By owner: the numbers of its items, ascending.
    numbers: BTreeMap<u64, Vec<u32>>,
}

impl Owners {
    pub fn new(order: &Order, hosts: &Hosts) -> Self {
        let numbers = hosts.item_nodes().into_iter().map(|node| (node, order.of_owner(hosts, node))).collect();
        let mut next: BTreeMap<u64, u32> = BTreeMap::new();
        let first = |(vworker, node): (u16, &u64)| {
            let next = next.entry(*node).or_default();
            std::mem::replace(next, *next + order.of_vworker(vworker).len() as u32)
        };
        let firsts = (0..).zip(&hosts.items).map(first).collect();
        Self { order: order.clone(), hosts: hosts.clone(), firsts, numbers }
    }

    /// Number of all items.
    pub fn items(&self) -> usize {
        self.order.total()
    }

    /// Groups `items`, which must be ascending, by owner.
    pub fn of(&self, items: &[u32]) -> Result<Vec<Owned>, Error> {
        let (mut owned, mut start) = (Vec::<Owned>::new(), 0);
        for (vworker, (node, first)) in (0..).zip(self.hosts.items.iter().zip(&self.firsts)) {
            let numbers = self.order.of_vworker(vworker);
            let end = start + items[start..].partition_point(|item| (*item as usize) < numbers.end);
            if start == end {
                continue;
            }
            if owned.last().is_none_or(|last| last.node != *node) {
                owned.push(Owned { node: *node, range: start..start, places: Vec::new() });
            }
            if let Some(last) = owned.last_mut() {
                last.range.end = end;
                last.places.extend(items[start..end].iter().map(|item| first + (item - numbers.start as u32)));
            }
            start = end;
        }
        match items.get(start) {
            Some(item) => Err(Error::Internal(format!("item {item} has no owner"))),
            None => Ok(owned),
        }
    }

    /// By place on it: the numbers of an owner's items.
    pub fn numbers(&self, node: u64) -> &[u32] {
        self.numbers.get(&node).map_or(&[], Vec::as_slice)
    }
}
