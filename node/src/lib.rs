//! A node: hosts replicas, answers clients, trains its share.
//!
//! | module | owns |
//! |---|---|
//! | [`settings`] | the node's TOML tree |
//! | [`start`] | composition and shutdown |
//! | [`identity`] | who this node is, on disk |
//! | [`membership`] | join, catalog watch, heartbeat |
//! | `replicas` | opens and destroys the replicas that the catalog places here |
//! | `steward` | makes a led group what the catalog says |
//! | [`shards`] | the hosted replicas |
//! | [`machine`] | a shard as raft's state machine |
//! | [`service`] | requests of gateways to shards |
//! | [`personal`] | answers about users |
//! | `replica_blocks` | a user's blocks while the shard has no leader |
//! | [`histories`] | users' histories as queries need them |
//! | [`rows`] | item rows from anywhere |
//! | [`export`] | exports of a shard |
//! | [`backup`] | a shard's state out, and what it is while one goes in |
//! | [`snapshots`] | a user shard's pinned state for backups and exports |
//! | `merge_recovery` | finishes merges and erasures that were left half done |
//! | `copies` | whether the directory is an old copy |
//! | `disk` | what a node does about a disk that is full or damaged |
//! | [`digest`] | digests of replicas, compared once in a while |
//! | `ready` | whether this node should get requests, and the next one of a rolling restart may be stopped |
//! | [`tallies`], `popular` | likes counted on user shards, and fetched by item shards |
//! | [`parts`] | model parts on disk and between nodes |
//! | [`staging`] | model versions on their way to serving |
//! | `sabotage` | known bugs of the node that take more than a line |
//! | `served` | the leader's side of the recommendation store |
//! | `outcomes` | clicks and purchases of a shard, counted on request |
//! | [`training`] | cut, input, worker, driver |

pub mod backup;
pub mod digest;
mod disk_monitor;
pub mod export;
pub mod histories;
pub mod identity;
pub mod item_rows;
pub mod local_replica;
pub mod membership;
mod membership_reconciler;
mod merge_recovery;
mod outcomes;
pub mod part_store;
pub mod popularity_counter;
mod popularity_refresher;
mod readiness;
mod recommendation_store;
mod replica_blocks;
mod replica_manager;
mod sabotage;
pub mod settings;
pub mod shard_service;
pub mod staging;
mod stale_data_dir;
pub mod startup;
pub mod state_machine;
mod stubs;
pub mod training;
pub mod user_query;
pub mod user_snapshots;

pub use settings::NodeSettings;
pub use startup::Node;
