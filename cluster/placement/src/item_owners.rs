//! Spreads the item virtual workers of a training job over the nodes, whichever shards those have.
//!
//! Work is measured in the stored bytes of the collection, which are known before a job has read anything. The costs
//! are rough estimates. They affect how long a job takes, but never its model.

use docent_types::NodeId;

/// A job on less data is not spread, because its costs for each owner outweigh those that owners share.
pub const MIN_SPREAD_BYTES: u64 = 32 << 20;
/// Every owner answers every replayed query, so a job gets at most one owner for this much data.
const MIN_BYTES_PER_OWNER: u64 = 8 << 20;
/// Fitting the ranker counts as much as owning the items of this much data.
const RANKER_COST_BYTES: u64 = 48 << 20;
/// The same for the tasks of the chief worker, which is the owner of the first virtual worker.
const CHIEF_COST_BYTES: u64 = 12 << 20;

/// What decides the owners of a job's items.
pub struct ItemWorkload<'a> {
    /// The size of the collection's records.
    pub stored_bytes: u64,
    /// The nodes that may become owners.
    pub nodes: &'a [NodeId],
    /// For each item virtual worker, the nodes that have its records. Any other owner must copy them.
    pub holders: &'a [Vec<NodeId>],
    /// The node that fits the ranker. It is `None` for an algorithm without one, which has no chief worker either.
    pub ranker_worker: Option<NodeId>,
}

/// One node's part of the work.
struct OwnerShare {
    node: NodeId,
    load_bytes: u64,
    virtual_worker_count: usize,
}

impl ItemWorkload<'_> {
    /// Returns the owner of each item virtual worker, or `None` if there are no nodes.
    pub fn assign_owners(&self) -> Option<Vec<NodeId>> {
        let mut shares = self.balanced_shares()?;
        let mut owners = Vec::with_capacity(self.holders.len());
        for holders in self.holders {
            let share = if owners.is_empty() {
                shares.first_mut()?
            } else {
                // Ties go to the first share, so a node gets consecutive virtual workers, whose rows travel together.
                let unfilled = shares.iter_mut().filter(|share| share.virtual_worker_count > 0);
                unfilled.min_by_key(|share| !holders.contains(&share.node))?
            };
            share.virtual_worker_count -= 1;
            owners.push(share.node);
        }
        Some(owners)
    }

    /// Chooses the owners and how much each gets. The first is the chief worker, whose share is never empty.
    fn balanced_shares(&self) -> Option<Vec<OwnerShare>> {
        let mut nodes = self.nodes.to_vec();
        nodes.sort_by_key(|node| {
            let first_held = self.holders.iter().position(|holders| holders.contains(node));
            (Some(*node) == self.ranker_worker, first_held.unwrap_or(usize::MAX), *node)
        });
        nodes.truncate((self.stored_bytes / MIN_BYTES_PER_OWNER).max(1) as usize);

        let mut shares = Vec::with_capacity(nodes.len());
        for node in nodes {
            let load_bytes = if Some(node) == self.ranker_worker { RANKER_COST_BYTES } else { 0 };
            shares.push(OwnerShare { node, load_bytes, virtual_worker_count: 0 });
        }
        if self.ranker_worker.is_some() {
            shares.first_mut()?.load_bytes += CHIEF_COST_BYTES;
        }
        for virtual_worker in 0..self.holders.len() {
            let share = if virtual_worker == 0 {
                shares.first_mut()?
            } else {
                shares.iter_mut().min_by_key(|share| share.load_bytes)?
            };
            share.load_bytes = share.load_bytes.saturating_add(self.stored_bytes / self.holders.len() as u64);
            share.virtual_worker_count += 1;
        }
        Some(shares)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of virtual workers on each of twelve nodes, of which the first three have the only shard.
    fn counts(stored_bytes: u64, ranker_worker: Option<NodeId>) -> Vec<usize> {
        let nodes: Vec<NodeId> = (1..=12).map(NodeId).collect();
        let holders = vec![nodes[..3].to_vec(); 64];
        let workload = ItemWorkload { stored_bytes, nodes: &nodes, holders: &holders, ranker_worker };
        let owners = workload.assign_owners().unwrap();
        assert_ne!(Some(owners[0]), ranker_worker, "the chief worker does not fit the ranker");
        nodes.iter().map(|node| owners.iter().filter(|owner| *owner == node).count()).collect()
    }

    #[test]
    fn a_large_job_is_spread_evenly_over_all_nodes() {
        for stored_bytes in [100 << 30, u64::MAX] {
            assert!(counts(stored_bytes, Some(NodeId(1))).iter().all(|count| (5..=6).contains(count)));
        }
    }

    #[test]
    fn workers_with_serial_tasks_get_fewer_items() {
        assert_eq!(counts(192 << 20, Some(NodeId(1))), [0, 3, 7, 6, 6, 6, 6, 6, 6, 6, 6, 6]);
    }

    #[test]
    fn a_smaller_job_has_fewer_owners() {
        assert_eq!(counts(MIN_SPREAD_BYTES, None), [16, 16, 16, 16, 0, 0, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn owners_get_the_items_that_they_have() {
        let nodes = [NodeId(1), NodeId(2)];
        let expected: Vec<NodeId> = (0..64usize).map(|virtual_worker| nodes[1 - virtual_worker / 16 % 2]).collect();
        let holders: Vec<Vec<NodeId>> = expected.iter().map(|node| vec![*node]).collect();
        let workload = ItemWorkload { stored_bytes: 1 << 30, nodes: &nodes, holders: &holders, ranker_worker: None };
        assert_eq!(workload.assign_owners(), Some(expected));
    }
}
