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
