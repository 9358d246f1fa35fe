//! Estimates the memory that a job needs on one node, and compares it with the node's budget. It does no I/O.
//!
//! The trainer estimates its own input, and [`TrainableAlgorithm::estimate_memory`] estimates the model. A node needs
//! the larger of two amounts: the peak of training, and the index that it builds afterwards to serve the version.
//!
//! [`TrainableAlgorithm::estimate_memory`]: crate::algorithm::TrainableAlgorithm::estimate_memory
use crate::TrainError;

/// A user's pseudonym, hash and offsets in the matrices, with the history's allocation while it is loaded.
const BYTES_PER_USER: u64 = 192;
/// A positive on its user's worker: in the matrix, in its transpose, and in the copy of both for the final run.
const BYTES_PER_USER_POSITIVE: u64 = 32;
/// A positive in its user's packed timeline, and in the copy for the final run.
const BYTES_PER_TIMELINE_POSITIVE: u64 = 32;
/// A positive on its item's owner: in the blobs of the shuffle on both ends, and in the item-user matrix.
const BYTES_PER_OWNED_POSITIVE: u64 = 24;
/// An item's key, id and row indexes, on each worker that references it and again on its owner.
const BYTES_PER_ITEM_KEY: u64 = 80;
/// A block takes at most one part in this many of a job's budget.
const BLOCKS_PER_BUDGET: u64 = 8;
/// The size of a block under a large budget, or under none.
const MAX_BLOCK_BYTES: u64 = 1 << 30;

/// Returns the memory for one block of a computation that can be divided without changing its result.
pub(crate) fn max_block_bytes(budget: Option<MemoryBudget>) -> u64 {
    budget.map_or(MAX_BLOCK_BYTES, |budget| (budget.bytes / BLOCKS_PER_BUDGET).min(MAX_BLOCK_BYTES))
}

/// The memory that one job may add to a node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct MemoryBudget {
    pub bytes: u64,
    /// True if an operator set `bytes`, and false if it was derived from the available memory.
    pub is_configured: bool,
    /// The fraction of all items, from 0 to 1, that are in this node's replicas. It must index them to serve a version.
    pub served_item_share: f64,
}

/// One worker's share of a job's data.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WorkerShare {
    /// The number of this worker's users.
    pub users: u64,
    /// The positives of those users, including the held-out ones.
    pub user_positives: u64,
    /// The number of distinct items among those positives.
    pub referenced_items: u64,
    /// The length of the history that a random positive of this worker belongs to, on average. It is infinite if the
    /// worker has no users.
    pub history_length_per_positive: f64,
    /// The number of positives of each item that this worker owns.
    pub owned_item_positives: Vec<u32>,
    /// The number of users on all workers who like one of the owned items.
    pub referencing_users: u64,
    /// The number of items on all workers, extrapolated from this one.
    pub total_items: u64,
    /// See [`crate::worker::TrainingSession::max_block_bytes`].
    pub max_block_bytes: u64,
}

impl WorkerShare {
    /// Returns the number of items that this worker owns.
    pub fn owned_items(&self) -> u64 {
        self.owned_item_positives.len() as u64
    }

    /// Estimates the bytes of the trainer's own data structures, which every algorithm needs.
    fn input_bytes(&self, has_timelines: bool) -> u64 {
        let timeline_bytes = if has_timelines { BYTES_PER_TIMELINE_POSITIVE } else { 0 };
        let owned_positives: u64 = self.owned_item_positives.iter().copied().map(u64::from).sum();
        self.users * BYTES_PER_USER
            + self.user_positives * (BYTES_PER_USER_POSITIVE + timeline_bytes)
            + owned_positives * BYTES_PER_OWNED_POSITIVE
            + (self.referenced_items + self.owned_items()) * BYTES_PER_ITEM_KEY
    }
}

/// The memory that an algorithm needs on one worker, beyond the trainer's input.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryEstimate {
    /// The peak while the model is trained and its parts are written.
    pub training_bytes: u64,
    /// The peak while the model is evaluated, including the state that remains from training.
    pub evaluation_bytes: u64,
    /// The size of the model parts of the items that the worker owns.
    pub part_bytes: u64,
    /// The size of the index that serves those same items.
    pub index_bytes: u64,
}

/// Decides whether a job fits on one node.
pub(crate) struct MemoryCheck {
    pub(crate) node: u64,
    pub(crate) budget: MemoryBudget,
    pub(crate) has_timelines: bool,
}

impl MemoryCheck {
    /// Checks that the users alone fit. Their counts may be extrapolated from those that are loaded so far.
    pub(crate) fn check_users(&self, users: u64, user_positives: u64) -> Result<(), TrainError> {
        let needed = WorkerShare { users, user_positives, ..WorkerShare::default() }.input_bytes(self.has_timelines);
        let purpose = format!("to load about {user_positives} interactions");
        self.check(needed, &purpose, "Add nodes, or train with a smaller --history-max")
    }

    /// Checks that training fits, and so does the index of the version that it produces.
    pub(crate) fn check_model(
        &self,
        share: &WorkerShare,
        model: MemoryEstimate,
        is_evaluated: bool,
    ) -> Result<(), TrainError> {
        let advice = "Add nodes, or train with --items-max or with a smaller --dim or --neighbours";
        let evaluation_bytes = if is_evaluated { model.evaluation_bytes } else { 0 };
        let peak_bytes = share.input_bytes(self.has_timelines) + model.training_bytes.max(evaluation_bytes);
        let served_items = share.total_items as f64 * self.budget.served_item_share;
        let index_bytes = (model.index_bytes as f64 * served_items / share.owned_items().max(1) as f64) as u64;
        tracing::info!(peak_bytes, index_bytes, budget_bytes = self.budget.bytes, "estimated a training job's memory");

        if peak_bytes >= index_bytes {
            self.check(peak_bytes, "to train its share of the model", advice)
        } else {
            self.check(index_bytes, "to serve its share of the model", advice)
        }
    }

    pub(crate) fn check(&self, needed: u64, purpose: &str, advice: &str) -> Result<(), TrainError> {
        if needed <= self.budget.bytes {
            return Ok(());
        }
        let budget = format_bytes(self.budget.bytes);
        let limit = if self.budget.is_configured {
            format!("train.memory_bytes_max allows {budget}")
        } else {
            format!("{budget} is available (see the settings memory_budget_bytes and train.memory_bytes_max)")
        };
        let reason = format!("the job needs an estimated {} {purpose}, and {limit}. {advice}", format_bytes(needed));
        Err(TrainError::OutOfMemory { node: self.node, reason })
    }
}

/// Formats a size for a message, such as "1.5 GiB".
pub fn format_bytes(bytes: u64) -> String {
    let (unit_bytes, unit) = match bytes {
        ..0x10_0000 => (1 << 10, "KiB"),
        0x10_0000..0x4000_0000 => (1 << 20, "MiB"),
        _ => (1 << 30, "GiB"),
    };
    format!("{:.1} {unit}", bytes as f64 / f64::from(unit_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_needs_the_larger_of_the_peak_of_training_and_the_index_of_the_items_that_it_serves() {
        let share = WorkerShare { owned_item_positives: vec![1; 10], total_items: 40, ..WorkerShare::default() };
        let model =
            MemoryEstimate { training_bytes: 1 << 30, evaluation_bytes: 3 << 30, part_bytes: 0, index_bytes: 1 << 30 };
        let check = |served_item_share, is_evaluated| {
            let budget = MemoryBudget { bytes: 2 << 30, is_configured: true, served_item_share };
            MemoryCheck { node: 7, budget, has_timelines: false }.check_model(&share, model, is_evaluated)
        };
        assert_eq!(check(0.5, false), Ok(()));
        assert!(check(0.5, true).unwrap_err().to_string().contains("3.0 GiB to train"));
        assert_eq!(
            check(1.0, false).unwrap_err().to_string(),
            "not enough memory on node 7: the job needs an estimated 4.0 GiB to serve its share of the model, and \
             train.memory_bytes_max allows 2.0 GiB. Add nodes, or train with --items-max or with a smaller --dim or \
             --neighbours"
        );
    }
}
