//! The timeouts and limits by which the leading coordinator plans jobs, model versions and replica moves.

use docent_types::NodeId;
use docent_types::backup::schedule::BackupSchedule;
use docent_types::metadata::ClusterConfig;
use docent_types::training::TrainSettings;
use std::time::Duration;

/// The settings that planning depends on.
#[derive(Clone, Debug, PartialEq)]
pub struct PlannerPolicy {
    /// This coordinator's id.
    pub local_id: NodeId,
    /// The identity with which this coordinator would bootstrap a new cluster.
    pub bootstrap_config: ClusterConfig,
    /// The coordinators' ids and addresses.
    pub coordinators: Vec<(NodeId, String)>,
    /// A member is marked as down after this long without a heartbeat.
    pub node_timeout: Duration,
    /// How long to wait for the slowest replicas to stage a version.
    pub stage_timeout: Duration,
    /// The settings with which a collection without a live version trains by itself.
    pub first_job_settings: TrainSettings,
    /// Pause before a failed job's next attempt.
    pub job_retry_delay: Duration,
    /// A running attempt fails after this long without progress.
    pub job_stall_timeout: Duration,
    /// The number of staged versions to retain in addition to the live one.
    pub staged_models_max: u32,
    /// The number of retired and failed versions whose records are retained.
    pub model_records_max: u32,
    /// The maximum number of shards that may move a replica concurrently, and of those that may be split concurrently
    /// in one collection.
    pub moves_in_flight_max: usize,
    /// The replicas of a node that has been down for this long are rebuilt on other nodes.
    pub repair_after: Duration,
    /// Whether replicas are moved to balance the load, and not just for drains and repairs.
    pub auto_balance: bool,
    /// The number of events in a user shard above which a split is advised.
    pub split_advice_events: u64,
    /// The number of items in an item shard above which a split is advised.
    pub split_advice_items: u64,
    /// The time from one purge to the next, or `None` if purges run only on demand.
    pub purge_interval: Option<Duration>,
    /// The schedule of backups, or `None` if they are taken only on demand.
    pub backup_schedule: Option<BackupSchedule>,
}
