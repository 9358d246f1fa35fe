//! Estimates the memory of a vector model, which follows its numbers of rows.

use docent_train::memory::{MemoryEstimate, WorkerShare};

/// An item's id and counts in a model part.
const PART_BYTES_PER_ITEM: u64 = 32;
/// An item's id, fingerprint and links in an index.
const INDEX_BYTES_PER_ITEM: u64 = 192;
/// A value in an index: an `f32` and its 8-bit bound.
const INDEX_BYTES_PER_VALUE: u64 = 5;
/// The copies of all items' rows on each user worker that evaluates the model: as pulled, and packed for ranking.
const EVALUATION_COPIES: u64 = 2;

/// Estimates a model whose training holds the equivalent of `training_rows` rows of `dim` values on this worker.
pub(crate) fn estimate_vector_memory(dim: u16, share: &WorkerShare, training_rows: u64) -> MemoryEstimate {
    let dim = u64::from(dim);
    let row_bytes = dim * size_of::<f32>() as u64;
    MemoryEstimate {
        training_bytes: training_rows * row_bytes,
        evaluation_bytes: (share.users + share.owned_items() + share.total_items * EVALUATION_COPIES) * row_bytes,
        part_bytes: share.owned_items() * (row_bytes + PART_BYTES_PER_ITEM),
        index_bytes: share.owned_items() * (dim * INDEX_BYTES_PER_VALUE + INDEX_BYTES_PER_ITEM),
    }
}
