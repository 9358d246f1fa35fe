//! A node's settings: one TOML file, units in the keys, unknown keys refused.

use docent_runtime::threads::NICENESS_IDLE;
use docent_types::{Error, Result};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The settings of one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeSettings {
    /// Directory for all of this node's state; created with mode 0700.
    pub data_dir: PathBuf,
    /// Listen address for other members, `host:port`.
    pub internal_listen: String,
    /// Listen address for gRPC and HTTP clients, `host:port`.
    pub query_listen: String,
    /// Address advertised to other members instead of `internal_listen`.
    pub advertise_internal: Option<String>,
    /// Address advertised to clients instead of `query_listen`.
    pub advertise_query: Option<String>,
    /// The failure zone; replicas of a shard spread over zones.
    pub zone: String,
    /// Internal addresses of the coordinators.
    pub coordinators: Vec<String>,
    /// A join token (`docent token create`), mode 0600; needed for the first start only.
    pub token_file: Option<PathBuf>,
    /// Allows listening on other than loopback addresses although there is no access control yet.
    pub insecure: bool,
    /// Interval between heartbeats to the coordinator.
    pub heartbeat_interval_ms: u64,
    /// Timeout for a graceful shutdown.
    pub shutdown_timeout_ms: u64,
    /// Room kept back on the disk of `data_dir`, an eighth of the disk at most: with less this node takes no writes and goes on reading.
    pub disk_reserve_bytes: u64,
    /// Interval between digest comparisons of each shard's replicas, which read the whole shard; 0 disables them.
    pub verify_interval_s: u64,
    /// Raft's timers and limits.
    pub raft: docent_raft::RaftOptions,
    /// The journal; its directory is always `data_dir/journal`.
    pub journal: JournalSettings,
    /// Storage of the shards' materialised state.
    pub store: docent_store::StoreOptions,
    /// The query port.
    pub gateway: docent_gateway::GatewaySettings,
    /// Vector search engines.
    pub index: docent_index::IndexSettings,
    pub serving: ServingSettings,
    pub train: NodeTrainSettings,
    pub telemetry: docent_runtime::telemetry::TelemetrySettings,
}

/// Limits of the journal.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct JournalSettings {
    /// Bytes of one segment file.
    pub segment_bytes_max: u64,
    /// Records that wait for the writer; beyond, proposals wait.
    pub queue_records_max: usize,
    /// Recent entries kept in memory, all groups together.
    pub cache_bytes_max: u64,
}

impl Default for JournalSettings {
    fn default() -> Self {
        JournalSettings { segment_bytes_max: 64 << 20, queue_records_max: 16_384, cache_bytes_max: 64 << 20 }
    }
}

/// Settings for answering queries from shards.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ServingSettings {
    /// Newest positives of a user that make the user's vector.
    pub history_max: usize,
    /// Memory for users' histories and solved vectors, half for each, all user shards together.
    pub user_cache_bytes: u64,
    /// Memory for items as they are stored, all item shards together.
    pub item_cache_bytes: u64,
    /// A replica that heard of its leader longer ago flags its part of an answer as stale.
    pub stale_after_ms: u64,
    /// A replica that heard of its leader longer ago refuses to answer.
    pub refuse_after_ms: u64,
    /// `auto`, `exact` or `hnsw`: what scans the items.
    pub engine: docent_index::SearchEngineKind,
    /// Interval at which item shards refresh their popularity counts from the user shards.
    pub popularity_interval_ms: u64,
}

impl Default for ServingSettings {
    fn default() -> Self {
        ServingSettings {
            history_max: 2_000,
            user_cache_bytes: 256 << 20,
            item_cache_bytes: 64 << 20,
            stale_after_ms: 1_000,
            refuse_after_ms: 6_000,
            engine: docent_index::SearchEngineKind::Auto,
            popularity_interval_ms: 2_000,
        }
    }
}

/// Settings for training on this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeTrainSettings {
    /// Compute threads; 0 means one a core.
    pub threads: usize,
    /// The percentage of a contended processor that a training thread keeps, 0 to 100. Above it, training yields to
    /// whatever else wants to run. The scheduler grants no more than `niceness` allows.
    pub cpu_share_percent: u8,
    /// Niceness of the training threads, from 0 (same priority as serving) to 19; see nice(2). Beside one busy thread,
    /// 0 allows 50 %, 2 allows 39 %, 5 allows 25 % and 10 allows 10 %. At 20 they run only on an otherwise idle
    /// processor.
    pub niceness: u8,
    /// Least milliseconds between two checkpoints of a job; 0: one wherever there can be one.
    pub checkpoint_interval_ms: u64,
    /// Most bytes of users' histories that are kept for an hour after a job, so that the next one reads only who changed; 0: none.
    pub history_cache_bytes_max: u64,
}

impl Default for NodeTrainSettings {
    fn default() -> Self {
        NodeTrainSettings {
            threads: 0,
            cpu_share_percent: 30,
            niceness: 2,
            checkpoint_interval_ms: 15_000,
            history_cache_bytes_max: 256 << 20,
        }
    }
}

impl Default for NodeSettings {
    fn default() -> Self {
        NodeSettings {
            data_dir: PathBuf::from("docent-data"),
            internal_listen: "127.0.0.1:7601".to_owned(),
            query_listen: "127.0.0.1:7501".to_owned(),
            advertise_internal: None,
            advertise_query: None,
            zone: "default".to_owned(),
            coordinators: vec!["127.0.0.1:7401".to_owned()],
            token_file: None,
            insecure: false,
            heartbeat_interval_ms: 500,
            shutdown_timeout_ms: 10_000,
            disk_reserve_bytes: 256 << 20,
            verify_interval_s: 3_600,
            raft: docent_raft::RaftOptions::default(),
            journal: JournalSettings::default(),
            store: docent_store::StoreOptions::default(),
            gateway: docent_gateway::GatewaySettings::default(),
            index: docent_index::IndexSettings::default(),
            serving: ServingSettings::default(),
            train: NodeTrainSettings::default(),
            telemetry: docent_runtime::telemetry::TelemetrySettings::default(),
        }
    }
}

impl NodeSettings {
    /// Checks what serde cannot; the error names the key.
    pub fn validate(&self) -> Result<()> {
        if self.coordinators.is_empty() {
            return Err(Error::invalid("coordinators", "coordinators is empty: name at least one internal address"));
        }
        if self.zone.is_empty() || self.zone.len() > 64 {
            return Err(Error::invalid("zone", "zone must have 1 to 64 bytes"));
        }
        for (key, addr) in [("internal_listen", &self.internal_listen), ("query_listen", &self.query_listen)] {
            check_listen(key, addr, self.insecure)?;
        }
        if self.train.niceness > NICENESS_IDLE {
            return Err(Error::invalid("train.niceness", "train.niceness must be 0 to 20"));
        }
        if self.train.cpu_share_percent > 100 {
            return Err(Error::invalid("train.cpu_share_percent", "train.cpu_share_percent must be 0 to 100"));
        }
        self.gateway.validate(self.serving.refuse_after_ms)?;
        self.raft.validate().map_err(|error| Error::invalid("raft", error.to_string()))
    }
}

/// An address to listen on is loopback unless `insecure` says that the network is trusted.
fn check_listen(key: &str, addr: &str, insecure: bool) -> Result<()> {
    let parsed: std::net::SocketAddr =
        addr.parse().map_err(|_| Error::invalid(key, format!("{key} {addr:?} must be an IP address and a port")))?;
    if parsed.ip().is_loopback() || insecure {
        return Ok(());
    }
    Err(Error::invalid(
        key,
        format!(
            "{key} {addr} is not a loopback address and there is no access control yet: set `insecure = true` on a trusted network"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_port_needs_an_explicit_word() {
        let open = NodeSettings { query_listen: "0.0.0.0:7501".to_owned(), ..NodeSettings::default() };
        assert_eq!(open.validate().unwrap_err().field.as_deref(), Some("query_listen"));
        assert!(NodeSettings { insecure: true, ..open }.validate().is_ok());
        let eager = NodeSettings {
            train: NodeTrainSettings { niceness: 21, ..NodeTrainSettings::default() },
            ..NodeSettings::default()
        };
        assert_eq!(eager.validate().unwrap_err().field.as_deref(), Some("train.niceness"));
        let greedy = NodeSettings {
            train: NodeTrainSettings { cpu_share_percent: 101, ..NodeTrainSettings::default() },
            ..NodeSettings::default()
        };
        assert_eq!(greedy.validate().unwrap_err().field.as_deref(), Some("train.cpu_share_percent"));
        assert!(NodeSettings::default().validate().is_ok());
    }

    #[test]
    fn the_default_niceness_allows_the_default_share_beside_a_busy_thread() {
        let train = NodeTrainSettings::default();
        // Each step of niceness divides a thread's weight by 1.25; see sched(7).
        let weight = 1.25_f64.powi(-i32::from(train.niceness));
        assert!(100.0 * weight / (weight + 1.0) > f64::from(train.cpu_share_percent));
        assert!(train.cpu_share_percent > 20, "a job may take at most five times as long on a busy machine");
    }
}
