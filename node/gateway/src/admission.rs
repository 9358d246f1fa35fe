//! Bounds the memory that the requests of clients take, and counts the requests.

pub mod decoded_size;
pub mod large_body_queue;
pub mod memory_budget;
pub mod request_count;
