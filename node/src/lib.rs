//! A Docent node. It hosts shard replicas, serves clients through its gateway, and takes part in training.
//!
//! [`Node::start`] builds and connects all components, and is the best place to start reading.
//!
//! Each module may use only those below it in this table. The layout test in `chaos-tests/tidy` checks that.
//!
//! | module | contents |
//! |---|---|
//! | [`startup`] | startup and graceful shutdown |
//! | `settings_check` | checks the settings and the files that they name, without starting |
//! | [`handlers`] | responds to other members' calls and to probes |
//! | [`housekeeping`] | expiry, purges, scheduled backups, splits and the care of the disk |
//! | [`training`] | training snapshots, the worker's input and transport, and the job runner |
//! | [`queries`] | the shards' reads for recommendations, audiences and listings |
//! | [`live_counts`] | popularity and the counts of experiments |
//! | [`models`] | stores, loads and indexes model versions |
//! | [`membership`] | identity, certificates, joining, the cluster metadata and heartbeats |
//! | [`replicas`] | the shard replicas and their logs |
//! | [`memory_budget`] | divides the node's memory among its caches and buffers |
//! | [`settings`] | the node's configuration file |

pub mod handlers;
pub mod housekeeping;
pub mod live_counts;
pub mod membership;
pub mod memory_budget;
pub mod models;
pub mod queries;
pub mod replicas;
pub mod settings;
mod settings_check;
pub mod startup;
pub mod training;

pub use docent_shard::left_catalog_expiry_ms;
pub use housekeeping::{data_dir_search, scheduled_backup};
pub use settings::NodeSettings;
pub use settings_check::find_settings_problems;
pub use startup::Node;

/// Wraps a failure of a local component as an `Internal` error.
pub(crate) fn internal_error(error: impl std::fmt::Display) -> docent_types::Error {
    docent_types::Error::new(docent_types::ErrorKind::Internal, error.to_string())
}
