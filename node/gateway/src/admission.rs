//! Bounds the memory and the threads that the requests of clients take, and counts the requests.

pub mod decoded_size;
pub mod decoding_queue;
pub mod flood_throttle;
pub mod large_body_queue;
pub mod long_list_queue;
pub mod memory_budget;
mod minimum_rate;
pub mod request_count;
pub mod shares;
pub(crate) mod slot_queue;

/// The callers who share one pool of slots and memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallerClass {
    /// Callers with a secret key, the node itself, and callers without a key on a port that needs none.
    Backend,
    /// Publishable keys, user tokens, and callers who have not proved who they are.
    Public,
}
