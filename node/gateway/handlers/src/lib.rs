//! The gateway's operations, independent of HTTP and gRPC. Those that compute lists are in `docent-recommend`, and the
//! ingestion of events is in `docent-gateway`.
//!
//! Each group is a type that borrows the caller's `Gateway`. No group uses another. Configuration is read from this
//! node's copy of the cluster metadata. Changes go to the coordinators, and then wait briefly until that copy reflects
//! them, so that a client reads its own writes.
//!
//! Public methods return boxed futures, because an `async fn` is compiled again in each crate that awaits it.
//!
//! | module | responsibility |
//! |---|---|
//! | `users` | profiles, consent, blocks, merges, erasures and purges |
//! | `items` | item metadata, take-down and deletion |
//! | `imports`, `exports` | bulk transfers and uploads |
//! | `collector` | the calls of Segment's and RudderStack's SDKs |
//! | `quality` | warnings about a sample of the stored data |
//! | `cluster` | status, placement, model versions, join tokens, verification and recovery |
//! | `collections` | creating, describing, limiting and dropping collections |
//! | `training` | jobs, schedules and studies |
//! | `experiments` | experiments, their results and their guardrails |
//! | `results` | what lists have earned |
//! | `schema`, `scenarios`, `keys` | the schema, stored business rules and API keys |
//! | `backups` | backup and restore of shards, models and the erasure list |
//! | `listing`, `schema_writer`, `statistics`, `event_deleter`, `event_mappings`, `purge_status` | shared code |
//! | `order_reader` | what a user has of one order |
//! | `local_times` | shared by exports and lists of events: applies the time zone to orders |
//! | `personal_data` | shared by exports and listings: removes the values that identify people |

pub mod backups;
pub mod cluster;
pub mod collections;
pub mod collector;
pub mod event_deleter;
pub mod event_mappings;
pub mod experiments;
pub mod exports;
pub mod imports;
pub mod items;
pub mod keys;
mod listing;
mod local_times;
pub mod order_reader;
mod personal_data;
mod purge_status;
pub mod quality;
pub mod results;
pub mod scenarios;
pub mod schema;
pub mod schema_writer;
mod statistics;
pub mod training;
pub mod users;
