//! Reads and writes that several groups of handlers, or the node itself, need.
//!
//! Most of them check no permission, so a handler calls them within [`Gateway::admit`](crate::Gateway::admit).
//!
//! | module | responsibility |
//! |---|---|
//! | `events`, `warnings` | ingestion of events, and warnings about those that carry no signal |
//! | `users`, `items` | the records of users and items |
//! | `order_directory` | finds and records which users have had an order |
//! | `sale_reports` | tells the coordinators whether checkouts and purchases arrive |
//! | `products` | finds the variants for which a product's id stands |
//! | `merge` | merges of visitors into accounts, and writes under aliases |
//! | `export`, `snapshot` | streams of whole shards, and consistent snapshots of all user shards |
//! | `recommendation_store` | stored recommendations |
//! | `write_queue` | appends events, and writes queued events, served lists and their counts in rounds |
//! | `exposure` | what lists have shown by day, and whether they are narrow |
//! | `model_search` | searches of a model version, without the stages of a request |
//! | `text_encoders` | how far the shards' leaders have got with encoding texts |
//! | `purges`, `erasure_list` | receipts of erasures, and the list that a restore applies |
//! | `retention` | confirms the time and the schema before expired events are deleted |
//! | `verify` | comparison of a shard's replicas by digest |
//! | `attribute_check` | checks replaced attributes against their declared types |
//! | `repeated_ids` | combines the entries of a batch that name the same user |
//! | `list_cursor` | the cursors of listings |

pub mod attribute_check;
pub mod erasure_list;
pub mod events;
pub mod export;
pub mod exposure;
pub mod items;
pub mod list_cursor;
pub mod merge;
pub mod model_search;
pub mod order_directory;
pub mod products;
pub mod purges;
pub mod recommendation_store;
pub mod repeated_ids;
pub mod retention;
mod sale_reports;
pub mod snapshot;
pub mod text_encoders;
pub mod users;
pub mod verify;
pub mod warnings;
pub mod write_queue;
