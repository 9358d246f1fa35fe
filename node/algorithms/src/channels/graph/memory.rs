//! Estimates the memory of a neighbourhood model, which follows its number of edges.

use docent_train::memory::{MemoryEstimate, WorkerShare};

/// An edge on its owners while the parts are written: in a block on its source's owner and on its target's.
const TRAINING_BYTES_PER_EDGE: u64 = 16;
/// An edge of the whole model on each user worker that evaluates it: in transit, decoded, and normalized.
const EVALUATION_BYTES_PER_EDGE: u64 = 24;
/// An edge in a model part: an item, a weight, and about half of its source's fingerprint.
const PART_BYTES_PER_EDGE: u64 = 10;
/// An edge in an index: an item and a weight.
const INDEX_BYTES_PER_EDGE: u64 = 8;
/// An item's id and the head of its list, in a model part or in an index.
const STORED_BYTES_PER_ITEM: u64 = 48;

/// Estimates a model that keeps up to `neighbours` edges per item. One like adds at most `pairs_per_like` neighbours to
/// its item, and no more than its history has items.
pub(crate) fn estimate_neighbour_memory(share: &WorkerShare, neighbours: u32, pairs_per_like: f64) -> MemoryEstimate {
    let max_edges_per_item = u64::from(neighbours).min(share.total_items);
    let pairs_per_like = pairs_per_like.min(share.history_length_per_positive);
    let pair_counts =
        share.owned_item_positives.iter().map(|positives| (f64::from(*positives) * pairs_per_like) as u64);
    let owned_edges: u64 = pair_counts.map(|pairs| pairs.min(max_edges_per_item)).sum();
    let total_edges = (owned_edges as f64 * share.total_items as f64 / share.owned_items().max(1) as f64) as u64;

    let item_bytes = share.owned_items() * STORED_BYTES_PER_ITEM;
    let index_bytes = item_bytes + owned_edges * INDEX_BYTES_PER_EDGE;
    MemoryEstimate {
        training_bytes: owned_edges * TRAINING_BYTES_PER_EDGE,
        evaluation_bytes: index_bytes + total_edges * EVALUATION_BYTES_PER_EDGE,
        part_bytes: item_bytes + owned_edges * PART_BYTES_PER_EDGE,
        index_bytes,
    }
}
