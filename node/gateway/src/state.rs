//! The caches, queues and statistics that a gateway keeps between requests. None of them is durable.

pub mod freshness;
pub mod held_lists;
pub mod known_items;
pub(crate) mod list_references;
pub mod local_products;
pub(crate) mod majority_clock;
pub(crate) mod metadata_age;
pub(crate) mod pauses;
pub(crate) mod public_items;
pub mod served_lists;
pub mod traffic;
pub mod unused_input;
pub mod write_queue;
