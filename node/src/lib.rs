//! A Docent node. It hosts shard replicas, serves clients through its gateway, and takes part in training.
//!
//! [`Node::start`] builds and connects all components, and is the best place to start reading.
//!
//! | module | contents |
//! |---|---|
//! | [`settings`] | the node's configuration file |
//! | `settings_check` | checks the settings and the files that they name, without starting |
//! | [`startup`] | startup and graceful shutdown |
//! | [`identity`] | the node's id, stored in its data directory |
//! | `data_key` | reads the data key, and rejects one that the stored data does not have |
//! | [`membership`] | joining the cluster, watching the cluster metadata, and heartbeats |
//! | `registration` | waits for the coordinators at startup, and reports changed addresses |
//! | `certificates` | stores and renews the node's certificates |
//! | `query_tls` | reloads the query port's certificate files |
//! | `replica_manager` | opens and deletes replicas as the cluster metadata assigns them |
//! | `membership_reconciler` | changes the Raft membership of a led shard to match the cluster metadata |
//! | [`local_replica`] | the replicas on this node |
//! | [`state_machine`] | the adapter between a shard and Raft |
//! | [`shard_service`] | handles gateways' requests to shards |
//! | `stubs` | filters out requests to create items that already exist |
//! | [`user_query`] | the user shard's part of a recommendation request |
//! | `purchases` | reads a user's purchases for a list of items to buy again |
//! | `replica_blocks` | reads a user's blocks while the shard has no leader |
//! | [`histories`] | reads and caches users' histories |
//! | [`item_rows`] | fetches a model's item rows from local or remote replicas |
//! | `listing` | reads pages of items and users on the leader |
//! | `audience` | reads the users of an item's audience on the leader |
//! | [`export`] | exports of a shard |
//! | [`backup`] | streams a shard's state for a backup, and reports the status of a restore |
//! | [`user_snapshots`] | pins a user shard's state for backups and exports |
//! | `event_expiry` | deletes events at the end of their retention period |
//! | `merge_recovery` | finishes interrupted merges and erasures |
//! | `purge` | removes erased and deleted personal data from this node's files |
//! | `erasure_list` | writes the list of erasures and opt-outs to the backup location |
//! | `rejected_events` | keeps the events of erased and opted-out users out of the log |
//! | [`data_dir_search`] | searches all files of a stopped member for a text |
//! | [`split`] | splits the shards that this node leads |
//! | `stale_data_dir` | detects a data directory that was rolled back |
//! | `disk_monitor` | handles a full or corrupt disk |
//! | [`digest`] | computes digests and compares replicas periodically |
//! | `statistics` | reports this node's traffic and shard sizes for the overview, and its collector's counts |
//! | `monitoring` | creates the counters at zero, and reports this node's own view of its health |
//! | `readiness` | decides whether this node is ready for requests |
//! | [`popularity_counter`] | counts likes on user shards |
//! | `popularity_refresher` | fetches those counts for item shards |
//! | `product_refresher` | keeps this node's directory of the items' products current |
//! | [`part_store`] | stores model parts and transfers them between nodes |
//! | [`staging`] | loads model versions and builds their indexes |
//! | `recommendation_store` | reads and expires stored recommendations on the leader |
//! | `experiments` | counts experiments on a shard, and removes the enrollments of those that are over |
//! | [`training`] | training snapshots, the worker's input and transport, and the job runner |

mod audience;
pub mod backup;
mod certificates;
pub mod data_dir_search;
mod data_key;
pub mod digest;
mod disk_monitor;
mod erasure_list;
mod event_expiry;
mod experiments;
pub mod export;
pub mod histories;
pub mod identity;
pub mod item_rows;
mod listing;
pub mod local_replica;
pub mod membership;
mod membership_reconciler;
mod merge_recovery;
mod monitoring;
pub mod part_store;
pub mod popularity_counter;
mod popularity_refresher;
mod product_refresher;
mod purchases;
mod purge;
mod query_tls;
mod readiness;
mod recommendation_store;
mod registration;
mod rejected_events;
mod replica_blocks;
mod replica_manager;
pub mod scheduled_backup;
pub mod settings;
mod settings_check;
pub mod shard_service;
pub mod split;
pub mod staging;
mod stale_data_dir;
pub mod startup;
pub mod state_machine;
mod statistics;
mod stubs;
pub mod training;
pub mod user_query;
pub mod user_snapshots;

pub use docent_shard::left_catalog_expiry_ms;
pub use settings::NodeSettings;
pub use settings_check::find_settings_problems;
pub use startup::Node;

/// Wraps a failure of a local component as an `Internal` error.
pub(crate) fn internal_error(error: impl std::fmt::Display) -> docent_types::Error {
    docent_types::Error::new(docent_types::ErrorKind::Internal, error.to_string())
}
