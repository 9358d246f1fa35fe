//! The coordinator: replicates the cluster metadata and drives the cluster towards its desired state.
//!
//! The coordinators, usually three, keep the members, shard placement, model registry and training jobs in Raft
//! group 0. Joins, training and model activation need them; queries and events do not. A pure core makes the decisions,
//! and a thin shell executes them.
//!
//! | module | responsibility |
//! |---|---|
//! | [`metadata`] | the replicated state and its commands (pure) |
//! | [`liveness`] | the leader's observations of members, jobs and replicas (pure) |
//! | [`planner`] | deciding which commands are due (pure) |
//! | [`planner_policy`] | the timeouts and limits that planning uses |
//! | `moves` | deciding which replica moves to start or cancel (pure) |
//! | `replacement` | deciding whether a new node may replace the member that has its name (pure) |
//! | `backups` | deciding when and on which node a backup is taken (pure) |
//! | `model_updates` | queueing the daily job, and reporting an outdated model (pure) |
//! | `clock_tracker`, `cluster_clock` | deriving the time by which the cluster deletes (pure), and storing it |
//! | `serving_groups` | planning the item replicas that do not vote (pure) |
//! | `problems` | detecting health problems for operators (pure) |
//! | `arrivals` | noticing that events arrive, and that they or a connector have stopped (pure) |
//! | `cluster_gauges` | the gauges that describe the cluster's members, training and purges (pure) |
//! | `monitoring` | a coordinator's counters and its metrics page |
//! | [`state_machine`] | the Raft state machine and its file |
//! | [`proposer`] | proposing commands and decoding their outcomes |
//! | [`handler`] | requests from members: joins, heartbeats, jobs and activation |
//! | [`metadata_watch`] | streaming the cluster metadata to nodes |
//! | `leader_view` | locking the state and the observations in a fixed order |
//! | `reconciler` | the leader's planning loop and the followers' heartbeats |
//! | `coordinator_join` | bootstrapping the group and admitting empty coordinators |
//! | `recovery` | collecting the nodes' copies of the cluster metadata, and choosing the newest |
//! | `readiness` | the answer to `GET /readyz` |
//! | `certificates` | issuing certificates to nodes, and renewing the coordinator's own |
//! | `secret_rotation` | deciding the next step of a rotation of the cluster secret (pure) |
//! | `upgrades` | recording the members' binaries, and enforcing the cluster's format |
//! | `machines` | recording the machines on which the members run (pure) |
//! | [`settings`] | a coordinator's settings |
//! | `settings_check` | checking the settings and the files that they name, without starting |
//! | `data_dir`, `state_file` | the data directory and its checksummed files |
//! | [`coordinator`] | startup, shutdown and recovery |
//!
//! A coordinator's id is its position in the settings, from 1 to 99. Node ids count up from 101 and are never reused.

mod arrivals;
mod backups;
mod certificates;
mod clock_tracker;
mod cluster_clock;
mod cluster_gauges;
pub mod coordinator;
mod coordinator_join;
mod data_dir;
pub mod handler;
mod leader_view;
pub mod liveness;
mod machines;
pub mod metadata;
pub mod metadata_watch;
mod model_updates;
mod monitoring;
mod moves;
pub mod planner;
pub mod planner_policy;
mod problems;
pub mod proposer;
mod purges;
mod readiness;
mod reconciler;
mod recovery;
mod replacement;
mod secret_rotation;
mod serving_groups;
pub mod settings;
mod settings_check;
mod splits;
mod state_file;
pub mod state_machine;
mod storage_limits;
mod upgrades;

pub use coordinator::Coordinator;
pub use recovery::RecoveryReport;
pub use settings::CoordinatorSettings;
pub use settings_check::find_settings_problems;
