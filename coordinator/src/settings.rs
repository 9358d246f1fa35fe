//! A coordinator's settings. Keys end in their unit.

use crate::planner_policy::PlannerPolicy;
use crate::splits::SPREAD_USER_SHARDS;
use docent_placement::initial::VIRTUAL_WORKERS;
use docent_runtime::net::parse_host;
use docent_runtime::telemetry;
use docent_types::admission::MAX_COORDINATOR_ID;
use docent_types::backup::schedule::BackupSchedule;
use docent_types::metadata::ClusterConfig;
use docent_types::training::TrainSettings;
use docent_types::{ClusterId, Error, NodeId, Result};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// More coordinators would only slow down every metadata change.
const MAX_COORDINATORS: usize = 9;
const SECONDS_PER_DAY: u64 = 86_400;

/// One coordinator's settings.
///
/// `coordinators`, the secret and the bootstrap settings (`expect_nodes` to `placement_key`) must be the same on all
/// coordinators. The bootstrap settings have no effect once the cluster exists.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CoordinatorSettings {
    /// The directory for the journal and cluster metadata, created with mode 0700. Each coordinator needs its own.
    pub data_dir: PathBuf,
    /// The address on which this coordinator listens for members, `host:port`.
    pub listen: String,
    /// The position of this coordinator in `coordinators`, from 1.
    pub id: u64,
    /// The name of a StatefulSet's pod, which can be given instead of `id`. The id is then the ordinal at its end plus
    /// one, so `docent-coordinator-0` is coordinator 1.
    pub pod_name: Option<String>,
    /// The name of the machine, by which `docent check` counts. By default, members that share a running Linux kernel
    /// count as one machine.
    pub machine: Option<String>,
    /// The internal addresses of all coordinators, in the order of their ids; the same on each of them.
    pub coordinators: Vec<String>,
    /// The cluster's secret, mode 0600 or 0440; the same on each coordinator.
    pub secret_file: PathBuf,
    /// The lifetime of the members' certificates, from 5 seconds to a year. They are renewed after a third of it, so
    /// the rest is the longest outage of the coordinators that nodes survive. It must far exceed any clock skew.
    pub certificate_lifetime_s: u64,
    /// Shards are placed once this many nodes have joined.
    pub expect_nodes: u16,
    /// The number of replicas per shard, limited by the number of nodes.
    pub replication: u8,
    /// The initial number of user shards, 1 to 64. They are split as the load, the data and the cluster grow. 0 means
    /// one, or eight if `expect_nodes` exceeds `replication`.
    pub user_shards: u16,
    /// The initial number of item shards, 1 to 64. `docent shards split` adds more.
    pub item_shards: u16,
    /// The key of the slot hash, as 32 hexadecimal digits. By default it is generated at bootstrap.
    pub placement_key: Option<String>,
    /// A member is marked as down after this long without a heartbeat.
    pub node_timeout_ms: u64,
    /// How long to wait for the slowest replicas before a version is staged without them.
    pub stage_timeout_ms: u64,
    /// Pause before a failed job's next attempt.
    pub job_retry_ms: u64,
    /// An attempt without progress for this long has failed.
    pub job_stall_timeout_ms: u64,
    /// The interval between the leader's checks for pending work.
    pub reconcile_interval_ms: u64,
    /// The number of staged versions to retain in addition to the live one; nodes load all of them. A version is
    /// retired once there are this many newer ones of the same or a later kind in this list: trials of a study,
    /// evaluations, versions that were held back, versions that await manual activation. One that was held back is also
    /// retired once a newer one is live.
    pub staged_models_max: u32,
    /// The number of retired and failed versions whose records a collection retains. Over 50 collections keep fewer.
    pub model_records_max: u32,
    /// The most shards that may move a replica concurrently, for drains, repairs and balancing together, and the
    /// most shards that may be split concurrently in one collection. At least 1.
    pub moves_in_flight_max: usize,
    /// The replicas of a node that has been down for this long are rebuilt on other nodes.
    pub repair_after_ms: u64,
    /// Whether replicas are moved to balance the load, for example after a join, and not just for drains and repairs.
    /// Without it, no serving replicas are added, and user shards are not split by themselves.
    pub auto_balance: bool,
    /// User shards are split once they store more events than this on average. `docent status` names a larger one.
    pub split_advice_events: u64,
    /// `docent status` advises splitting an item shard that has more items than this.
    pub split_advice_items: u64,
    /// The time from the start of one purge to the next; 0 purges only on demand. A purge removes erased and deleted
    /// personal data from the nodes' files.
    pub purge_interval_s: u64,
    /// The time from the start of one scheduled backup to the next; 0 takes none. One of the nodes that have a
    /// `backup_dir` writes each backup there.
    pub backup_interval_s: u64,
    /// The age at which a scheduled backup is removed. The newest three are always kept, and so are manual ones.
    pub backup_retention_s: u64,
    /// How long a cluster with a single node waits after a jump of the clock, or after being off, before it deletes by
    /// the new time; 0 does not wait. Several nodes confirm each other's time instead.
    pub clock_jump_wait_s: u64,
    /// The coordinators' raft group.
    pub raft: docent_raft::RaftOptions,
    /// The coordinator's journal.
    pub journal: CoordinatorJournalSettings,
    /// Logs and metrics.
    pub telemetry: telemetry::TelemetrySettings,
}

/// The coordinator's part of `docent_journal::JournalOptions`. The defaults are small because it writes little.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CoordinatorJournalSettings {
    /// Length of a segment, 4 KiB to 512 MiB.
    pub segment_bytes_max: u64,
    /// Recent entries kept in memory.
    pub cache_bytes_max: u64,
}

impl Default for CoordinatorJournalSettings {
    fn default() -> Self {
        CoordinatorJournalSettings { segment_bytes_max: 8 << 20, cache_bytes_max: 8 << 20 }
    }
}

impl Default for CoordinatorSettings {
    fn default() -> Self {
        CoordinatorSettings {
            data_dir: PathBuf::new(),
            listen: String::new(),
            id: 0,
            pod_name: None,
            machine: None,
            coordinators: Vec::new(),
            secret_file: PathBuf::new(),
            certificate_lifetime_s: 90 * SECONDS_PER_DAY,
            expect_nodes: 3,
            replication: 3,
            user_shards: 0,
            item_shards: 4,
            placement_key: None,
            node_timeout_ms: 3_000,
            stage_timeout_ms: 60_000,
            job_retry_ms: 2_000,
            job_stall_timeout_ms: 600_000,
            reconcile_interval_ms: 500,
            staged_models_max: 2,
            model_records_max: 50,
            moves_in_flight_max: 2,
            repair_after_ms: 300_000,
            auto_balance: true,
            split_advice_events: 80_000_000,
            split_advice_items: 500_000,
            purge_interval_s: 86_400,
            backup_interval_s: 0,
            backup_retention_s: 604_800,
            clock_jump_wait_s: 3_600,
            raft: docent_raft::RaftOptions::default(),
            journal: CoordinatorJournalSettings::default(),
            telemetry: telemetry::TelemetrySettings::default(),
        }
    }
}

impl CoordinatorSettings {
    /// Sets `id` from `pod_name`, if that is given.
    ///
    /// # Errors
    /// `Invalid` if the name does not end in an ordinal, or if `id` is given too and differs.
    pub fn derive_id_from_pod_name(&mut self) -> Result<()> {
        let Some(pod_name) = &self.pod_name else { return Ok(()) };
        let ordinal = pod_name.rsplit_once('-').and_then(|(_, ordinal)| ordinal.parse::<u32>().ok());
        let Some(ordinal) = ordinal else {
            return reject_setting("pod_name", &format!("{pod_name:?} must end in an ordinal, as coordinator-0 does"));
        };
        let id = u64::from(ordinal) + 1;
        if self.id != 0 && self.id != id {
            return reject_setting("id", &format!("is {}, but pod_name {pod_name} gives {id}; set only one", self.id));
        }
        self.id = id;
        Ok(())
    }

    /// Checks everything that can be checked without touching the disk; the error names the key.
    pub fn validate(&self) -> Result<()> {
        for (key, path) in [("data_dir", &self.data_dir), ("secret_file", &self.secret_file)] {
            if path.as_os_str().is_empty() {
                return reject_setting(key, "must be given");
            }
        }
        if let Some(machine) = &self.machine {
            docent_types::machine::check_machine_name(machine)?;
        }
        self.validate_members()?;
        self.validate_bootstrap()?;
        let times = [
            ("node_timeout_ms", self.node_timeout_ms),
            ("stage_timeout_ms", self.stage_timeout_ms),
            ("job_stall_timeout_ms", self.job_stall_timeout_ms),
            ("reconcile_interval_ms", self.reconcile_interval_ms),
        ];
        if let Some((key, _)) = times.iter().find(|(_, ms)| *ms == 0) {
            return reject_setting(key, "must be above 0");
        }
        if !(5..=366 * SECONDS_PER_DAY).contains(&self.certificate_lifetime_s) {
            return reject_setting("certificate_lifetime_s", "must be from 5 seconds to 366 days");
        }
        if self.moves_in_flight_max == 0 {
            return reject_setting("moves_in_flight_max", "must be above 0");
        }
        if self.repair_after_ms < self.node_timeout_ms {
            return reject_setting("repair_after_ms", "must be at least node_timeout_ms");
        }
        if self.node_timeout_ms < 2 * self.reconcile_interval_ms {
            return reject_setting("node_timeout_ms", "must be at least twice reconcile_interval_ms");
        }
        if !(4 << 10..=512 << 20).contains(&self.journal.segment_bytes_max) {
            return reject_setting("journal.segment_bytes_max", "must be 4 KiB to 512 MiB");
        }
        self.telemetry.validate().map_err(|message| Error::invalid("telemetry", message))?;
        self.raft.validate().map_err(|error| Error::invalid("raft", error.to_string()))
    }

    fn validate_members(&self) -> Result<()> {
        if !(1..=MAX_COORDINATORS).contains(&self.coordinators.len()) {
            return reject_setting("coordinators", &format!("must list 1 to {MAX_COORDINATORS} addresses"));
        }
        for (index, addr) in self.coordinators.iter().enumerate() {
            parse_host(addr).ok_or_else(|| {
                invalid_setting(&format!("coordinators[{index}]"), "must be host:port with a port above 0")
            })?;
            if self.coordinators[..index].contains(addr) {
                return reject_setting(&format!("coordinators[{index}]"), "is listed twice");
            }
        }
        let last = self.coordinators.len() as u64;
        if !(1..=last.min(MAX_COORDINATOR_ID)).contains(&self.id) {
            let problem = format!("must be 1 to {last}, the position in coordinators (or pod_name's ordinal plus one)");
            return reject_setting("id", &problem);
        }
        parse_host(&self.listen).ok_or_else(|| invalid_setting("listen", "must be host:port with a port above 0"))?;
        Ok(())
    }

    fn validate_bootstrap(&self) -> Result<()> {
        for (key, shards) in [("user_shards", self.initial_user_shards()), ("item_shards", self.item_shards)] {
            if !(1..=VIRTUAL_WORKERS).contains(&shards) {
                return reject_setting(key, &format!("must be 1 to {VIRTUAL_WORKERS}"));
            }
        }
        if self.expect_nodes == 0 || self.replication == 0 {
            return reject_setting(
                if self.expect_nodes == 0 { "expect_nodes" } else { "replication" },
                "must be at least 1",
            );
        }
        self.parse_placement_key().map(drop)
    }

    /// Few shards let more writes share a log entry, but a single one would leave nodes without a replica of it idle.
    fn initial_user_shards(&self) -> u16 {
        match self.user_shards {
            0 if self.expect_nodes > u16::from(self.replication) => SPREAD_USER_SHARDS,
            0 => 1,
            count => count,
        }
    }

    fn parse_placement_key(&self) -> Result<Option<[u8; 16]>> {
        let key = self.placement_key.as_deref().map(|text| decode_key(text).ok_or(text));
        key.transpose().map_err(|_| invalid_setting("placement_key", "must be 32 hexadecimal digits"))
    }

    /// Returns this coordinator's member id.
    pub fn node_id(&self) -> NodeId {
        NodeId(self.id)
    }

    /// Returns the id and address of every coordinator.
    pub fn members(&self) -> Vec<(NodeId, String)> {
        (1..).map(NodeId).zip(self.coordinators.iter().cloned()).collect()
    }

    /// Builds the planner's policy. `drawn_key` is a new cluster's placement key if the settings have none.
    pub(crate) fn planner_policy(
        &self,
        cluster: ClusterId,
        drawn_key: [u8; 16],
        first_job_settings: TrainSettings,
    ) -> Result<PlannerPolicy> {
        Ok(PlannerPolicy {
            local_id: self.node_id(),
            bootstrap_config: ClusterConfig {
                id: cluster,
                placement_key: self.parse_placement_key()?.unwrap_or(drawn_key),
                user_shards: self.initial_user_shards(),
                item_shards: self.item_shards,
                replication: self.replication,
                expect_nodes: self.expect_nodes,
            },
            coordinators: self.members(),
            node_timeout: Duration::from_millis(self.node_timeout_ms),
            stage_timeout: Duration::from_millis(self.stage_timeout_ms),
            first_job_settings,
            job_retry_delay: Duration::from_millis(self.job_retry_ms),
            job_stall_timeout: Duration::from_millis(self.job_stall_timeout_ms),
            staged_models_max: self.staged_models_max,
            model_records_max: self.model_records_max,
            moves_in_flight_max: self.moves_in_flight_max,
            repair_after: Duration::from_millis(self.repair_after_ms),
            auto_balance: self.auto_balance,
            split_advice_events: self.split_advice_events,
            split_advice_items: self.split_advice_items,
            purge_interval: (self.purge_interval_s > 0).then_some(Duration::from_secs(self.purge_interval_s)),
            backup_schedule: (self.backup_interval_s > 0)
                .then_some(BackupSchedule { interval_s: self.backup_interval_s, retention_s: self.backup_retention_s }),
        })
    }
}

fn invalid_setting(key: &str, message: &str) -> Error {
    Error::invalid(key, format!("setting {key} {message}"))
}

fn reject_setting(key: &str, message: &str) -> Result<()> {
    Err(invalid_setting(key, message))
}

/// Decodes exactly 32 hexadecimal digits.
fn decode_key(text: &str) -> Option<[u8; 16]> {
    let is_well_formed = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    u128::from_str_radix(text, 16).ok().filter(|_| is_well_formed).map(u128::to_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> CoordinatorSettings {
        CoordinatorSettings {
            data_dir: "/d".into(),
            secret_file: "/s".into(),
            listen: "127.0.0.1:7000".into(),
            id: 1,
            coordinators: vec!["127.0.0.1:7000".into(), "127.0.0.1:7001".into()],
            ..CoordinatorSettings::default()
        }
    }

    #[test]
    fn a_cluster_starts_with_one_user_shard_unless_it_has_more_nodes_than_replicas() {
        for (user_shards, expect_nodes, expected) in [(0, 1, 1), (0, 3, 1), (0, 12, 8), (5, 3, 5)] {
            assert_eq!(CoordinatorSettings { user_shards, expect_nodes, ..settings() }.initial_user_shards(), expected);
        }
    }

    #[test]
    fn an_invalid_setting_is_rejected_with_its_key() {
        assert!(settings().validate().is_ok());
        type Change = fn(&mut CoordinatorSettings);
        let bad: [(&str, Change); 15] = [
            ("data_dir", |s| s.data_dir = PathBuf::new()),
            ("secret_file", |s| s.secret_file = PathBuf::new()),
            ("listen", |s| s.listen = "7000".into()),
            ("certificate_lifetime_s", |s| s.certificate_lifetime_s = 4),
            ("id", |s| s.id = 3),
            ("id", |s| s.id = 0),
            ("coordinators", |s| s.coordinators.clear()),
            ("coordinators[1]", |s| s.coordinators[1] = "127.0.0.1:7000".into()),
            ("coordinators[0]", |s| s.coordinators[0] = "host:0".into()),
            ("user_shards", |s| s.user_shards = 65),
            ("expect_nodes", |s| s.expect_nodes = 0),
            ("replication", |s| s.replication = 0),
            ("placement_key", |s| s.placement_key = Some("00".into())),
            ("node_timeout_ms", |s| s.node_timeout_ms = 900),
            ("raft", |s| s.raft.heartbeat_interval_ms = 0),
        ];
        for (key, change) in bad {
            let mut changed = settings();
            change(&mut changed);
            let error = changed.validate().unwrap_err();
            assert_eq!(error.field.as_deref(), Some(key), "{error}");
            assert!(error.message.contains(key), "{error}");
        }
    }

    #[test]
    fn the_id_is_the_ordinal_of_the_pod_plus_one() {
        let derive_id = |id: u64, pod_name: &str| {
            let mut settings = CoordinatorSettings { id, pod_name: Some(pod_name.to_owned()), ..settings() };
            settings.derive_id_from_pod_name().ok().map(|()| settings.id)
        };
        assert_eq!(derive_id(0, "shop-2-coordinator-0"), Some(1));
        assert_eq!(derive_id(2, "coordinator-1"), Some(2));
        assert_eq!(derive_id(1, "coordinator-1"), None);
        assert_eq!(derive_id(0, "coordinator-7d9f8-x2k4q"), None);
    }

    #[test]
    fn a_given_key_is_the_clusters_key() {
        let key = CoordinatorSettings { placement_key: Some("0102030405060708090a0b0c0d0e0f10".into()), ..settings() };
        let policy = key.planner_policy(ClusterId(1), [9; 16], TrainSettings::default()).unwrap();
        assert_eq!(policy.bootstrap_config.placement_key[..3], [1, 2, 3]);
        assert_eq!(
            settings()
                .planner_policy(ClusterId(1), [9; 16], TrainSettings::default())
                .unwrap()
                .bootstrap_config
                .placement_key,
            [9; 16]
        );
    }
}
