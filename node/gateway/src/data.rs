//! Reads and writes of events, users and items.

pub mod conditional_write;
pub mod events;
pub mod export;
pub(crate) mod freshness;
pub mod imports;
pub mod items;
pub(crate) mod known_items;
pub mod merge;
pub mod outcomes;
pub mod recommendation_store;
pub(crate) mod repeated_ids;
pub mod snapshot;
pub mod users;
pub mod warnings;
