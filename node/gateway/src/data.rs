//! Reads and writes of events, users and items.
//!
//! | module | responsibility |
//! |---|---|
//! | [`events`], [`warnings`] | ingestion of events, and warnings about those that carry no signal |
//! | [`users`], [`items`] | profiles, consent and erasure; item metadata, take-down and deletion |
//! | [`listing`] | pages of items and users |
//! | [`conditional_write`] | writes that apply only to a given revision |
//! | [`merge`] | merges of visitors into accounts, and writes under aliases |
//! | [`imports`], [`export`], [`snapshot`] | bulk transfers, and consistent snapshots of all user shards |
//! | [`recommendation_store`] | stored recommendations |
//! | `uploads` | the import of a file that a client sends in chunks |
//! | `quality` | warnings about a sample of the stored data |
//! | `user_export` | everything that is stored about one person |
//! | `retention` | confirms the time and the schema before expired events are deleted |
//! | `attribute_check` | checks replaced attributes against their declared types |
//! | `known_items` | a cache of the items that need no stub |
//! | `repeated_ids` | combines the entries of a batch that name the same user |
//! | `freshness` | measures the time until a write affects recommendations |

pub(crate) mod attribute_check;
pub mod conditional_write;
pub mod events;
pub mod export;
pub(crate) mod freshness;
pub mod imports;
pub mod items;
pub(crate) mod known_items;
pub mod listing;
pub mod merge;
mod quality;
pub mod recommendation_store;
pub(crate) mod repeated_ids;
mod retention;
pub mod snapshot;
mod uploads;
mod user_export;
pub mod users;
pub mod warnings;
