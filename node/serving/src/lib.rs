//! The state that a node keeps in memory to answer from its replicas, and the searches over it. Knows neither raft, the network nor any family of models.
//!
//! | module | owns |
//! |---|---|
//! | [`family`] | the seam to the families: a user's side, and a shard's retriever |
//! | [`table`] | an item shard's items: standing, popularity, an index for each version |
//! | [`index`] | those items under one model version |
//! | [`popularity`] | those items by popularity |
//! | `facets`, [`select`] | those items by their metadata; filters and boosts over it |
//! | [`seasons`] | the times at which items are available |
//! | [`models`] | model versions that this node can answer with |
//! | [`cache`], [`changes`] | users and items kept within stated bytes, and when they changed |
//! | [`pool`] | threads for scans, with priorities |
//! | [`together`] | searches that read the rows together |

pub mod algorithm;
pub mod availability;
pub mod cache;
pub mod change_tracker;
mod facets;
pub mod filter_evaluator;
pub mod index;
pub mod item_table;
pub mod models;
pub mod popularity;
pub mod scan_pool;
pub mod search_batcher;
mod tag_index;
