//! A node's settings, read from a TOML file and the environment. Keys include their units, and unknown keys are rejected.

use docent_object_storage::Location;
use docent_runtime::net::parse_host;
use docent_runtime::threads::NICENESS_IDLE;
use docent_serving::algorithm::UserFeedback;
use docent_types::admission::check_node_name;
use docent_types::limits::MAX_NAME_BYTES;
use docent_types::machine::check_machine_name;
use docent_types::{Error, Result};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::PathBuf;

/// With a smaller budget, the share for requests would not fit the largest batch.
pub(crate) const MIN_MEMORY_BUDGET_BYTES: u64 = 512 << 20;
/// The value of `zone` that names no zone.
const DEFAULT_ZONE: &str = "default";

/// The settings of one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeSettings {
    /// A name that no other node has and that outlasts `data_dir`, such as that of a StatefulSet's pod. A node that
    /// starts with an empty `data_dir` and a valid token replaces the member that has its name, once that is down.
    pub name: Option<String>,
    /// Directory for all of this node's state; created with mode 0700.
    pub data_dir: PathBuf,
    /// A file with mode 0600 or 0440 outside `data_dir` that holds the data key from `docent data-key create`. It is
    /// required, and the same on every node.
    pub data_key_file: Option<PathBuf>,
    /// Listen address for other members and for probes: an IP address and a port.
    pub internal_listen: String,
    /// Listen address for gRPC and HTTP clients: an IP address and a port.
    pub query_listen: String,
    /// Address advertised to other members instead of `internal_listen`, `host:port`. The host may be a name. It is
    /// required if `internal_listen` is a wildcard address such as `0.0.0.0`.
    pub advertise_internal: Option<String>,
    /// Address advertised to clients instead of `query_listen`, `host:port`. If `query_listen` is a wildcard address,
    /// the default is its port on the host that is advertised to other members.
    pub advertise_query: Option<String>,
    /// The node's failure zone. The replicas of a shard are spread across zones. If this is `default` and `machine` is
    /// set, the machine is the zone.
    pub zone: String,
    /// The name of the machine, by which `docent check` counts. By default, members that share a running Linux kernel
    /// count as one machine.
    pub machine: Option<String>,
    /// Internal addresses of the coordinators, each `host:port`.
    pub coordinators: Vec<String>,
    /// A file with mode 0600 or 0440 that contains a join token from `docent token create`. It is read only when
    /// `data_dir` is new.
    pub token_file: Option<PathBuf>,
    /// Timeout for a graceful shutdown.
    pub shutdown_timeout_ms: u64,
    /// Memory for the whole node, at least 512 MiB. Each cache and buffer gets a share of it, up to its own setting,
    /// and a training job gets what is left. The default is the container's or the machine's memory, less a tenth of it
    /// or 2 GiB, whichever is smaller.
    pub memory_budget_bytes: Option<u64>,
    /// Free space to maintain on the disk of `data_dir`, capped at an eighth of the disk. Below it the node rejects
    /// writes but still serves reads.
    pub disk_reserve_bytes: u64,
    /// Interval between digest comparisons of each shard's replicas, which read the whole shard; 0 disables them.
    pub verify_interval_s: u64,
    /// Interval at which a busy shard's new events are folded into blocks, which take less space, if they are a
    /// sixteenth of the shard. A shard that gets no event for 1/120 of this time is folded then.
    pub fold_interval_s: u32,
    /// The longest time that a purge waits for the training jobs, backups and exports that began before it, at most a
    /// week. After that, the jobs are cancelled and the others fail.
    pub purge_wait_s: u64,
    /// How long the files of a replica stay on disk after a move or a split has deleted it. A purge, low disk space or
    /// a new replica of the same shard removes them sooner.
    pub deleted_replica_keep_s: u64,
    /// The existing directory that holds the cluster's backups, such as a mounted network volume, or their `s3://` URL.
    /// One of the nodes that have this setting writes each scheduled backup there, and at each purge the list of
    /// erasures and opt-outs.
    pub backup_dir: Option<PathBuf>,
    /// Raft's timers and limits.
    pub raft: docent_raft::RaftOptions,
    /// The journal; its directory is always `data_dir/journal`.
    pub journal: JournalSettings,
    /// The store that holds the shards' applied state.
    pub store: docent_store::StoreOptions,
    /// The query port.
    pub gateway: docent_gateway::GatewaySettings,
    /// The audit log. Administrative calls, accesses to personal data and refusals each have their own files.
    pub audit: docent_gateway::audit::AuditSettings,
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
    /// The size limit of one segment file.
    pub segment_bytes_max: u64,
    /// The number of records that may be queued for the writer. Further proposals wait.
    pub queue_records_max: usize,
    /// Memory for recent log entries, shared by all Raft groups.
    pub cache_bytes_max: u64,
}

impl Default for JournalSettings {
    fn default() -> Self {
        JournalSettings { segment_bytes_max: 64 << 20, queue_records_max: 16_384, cache_bytes_max: 16 << 20 }
    }
}

/// Settings for serving queries from shards.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ServingSettings {
    /// The number of a user's newest likes that are used to build their query.
    pub history_max: usize,
    /// Memory for the states of active users: their recent events, and the queries that are built from them.
    pub user_cache_bytes: u64,
    /// Memory for cached item records, shared by all item shards.
    pub item_cache_bytes: u64,
    /// Memory for the items and model versions of all item replicas. The node gets serving replicas, which do not vote,
    /// while they fit. 0 means half of `memory_budget_bytes`.
    pub catalog_bytes_max: u64,
    /// A replica whose last contact with its leader is older than this stops serving.
    pub refuse_after_ms: u64,
    /// The vector search engine: `auto`, `exact` or `hnsw`.
    pub engine: docent_index::SearchEngineKind,
    /// For measuring what a part of a score is worth: the names of terms, such as `clicks`, and of channels, such as
    /// `channel.fresh`, that this node serves without. Without `clicks` there are no trials either. Give all nodes the
    /// same value.
    pub disabled_scoring: Vec<String>,
}

impl Default for ServingSettings {
    fn default() -> Self {
        ServingSettings {
            history_max: UserFeedback::DEFAULT_HISTORY_MAX,
            user_cache_bytes: 256 << 20,
            item_cache_bytes: 64 << 20,
            catalog_bytes_max: 0,
            refuse_after_ms: 6_000,
            engine: docent_index::SearchEngineKind::Auto,
            disabled_scoring: Vec::new(),
        }
    }
}

impl ServingSettings {
    fn validate(&self) -> Result<()> {
        let known = docent_algorithms::presets::optional_scoring_names();
        let Some(unknown) = self.disabled_scoring.iter().find(|name| !known.contains(name)) else { return Ok(()) };
        let message = format!("serving.disabled_scoring has the unknown name {unknown:?}; use {}", known.join(", "));
        Err(Error::invalid("serving.disabled_scoring", message))
    }
}

/// Settings for training on this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeTrainSettings {
    /// The number of compute threads; 0 means one per core.
    pub threads: usize,
    /// The percentage of a contended processor that a training thread keeps, 0 to 100. Above it, training yields to
    /// whatever else wants to run. The scheduler grants no more than `niceness` allows.
    pub cpu_share_percent: u8,
    /// Niceness of the training threads, from 0 (same priority as serving) to 19; see nice(2). Beside one busy thread,
    /// 0 allows 50 %, 2 allows 39 %, 5 allows 25 % and 10 allows 10 %. At 20 they run only on an otherwise idle
    /// processor.
    pub niceness: u8,
    /// The minimum time between two checkpoints of a job; 0 saves one at every opportunity.
    pub checkpoint_interval_ms: u64,
    /// Memory for users' histories, which are cached for an hour after a job so that the next job reads only the users
    /// who changed; 0 disables the cache.
    pub history_cache_bytes_max: u64,
    /// Memory that a training job may add to this node, to train and then to index its model. A job that is estimated
    /// to need more leaves out the longest-inactive users. 0 means the memory that is available on the machine, in the
    /// cgroup and within `memory_budget_bytes`, less a reserve for serving.
    pub memory_bytes_max: u64,
}

impl Default for NodeTrainSettings {
    fn default() -> Self {
        NodeTrainSettings {
            threads: 0,
            cpu_share_percent: 30,
            niceness: 2,
            checkpoint_interval_ms: 15_000,
            history_cache_bytes_max: 256 << 20,
            memory_bytes_max: 0,
        }
    }
}

impl Default for NodeSettings {
    fn default() -> Self {
        NodeSettings {
            name: None,
            data_dir: PathBuf::from("docent-data"),
            data_key_file: None,
            internal_listen: "127.0.0.1:7601".to_owned(),
            query_listen: "127.0.0.1:7501".to_owned(),
            advertise_internal: None,
            advertise_query: None,
            zone: DEFAULT_ZONE.to_owned(),
            machine: None,
            coordinators: vec!["127.0.0.1:7401".to_owned()],
            token_file: None,
            shutdown_timeout_ms: 10_000,
            memory_budget_bytes: None,
            disk_reserve_bytes: 256 << 20,
            verify_interval_s: 3_600,
            fold_interval_s: 3_600,
            purge_wait_s: 14_400,
            deleted_replica_keep_s: 3_600,
            backup_dir: None,
            raft: docent_raft::RaftOptions::default(),
            journal: JournalSettings::default(),
            store: docent_store::StoreOptions::default(),
            gateway: docent_gateway::GatewaySettings::default(),
            audit: docent_gateway::audit::AuditSettings::default(),
            index: docent_index::IndexSettings::default(),
            serving: ServingSettings::default(),
            train: NodeTrainSettings::default(),
            telemetry: docent_runtime::telemetry::TelemetrySettings::default(),
        }
    }
}

impl NodeSettings {
    /// Returns true if only this machine can reach the query port.
    pub fn is_query_port_loopback(&self) -> bool {
        self.query_listen.parse::<SocketAddr>().is_ok_and(|addr| addr.ip().is_loopback())
    }

    /// Returns the address at which other members reach this node.
    pub fn internal_addr(&self) -> String {
        self.advertise_internal.clone().unwrap_or_else(|| self.internal_listen.clone())
    }

    /// Returns the address at which clients reach this node.
    pub fn query_addr(&self) -> String {
        if let Some(advertised) = &self.advertise_query {
            return advertised.clone();
        }
        match (wildcard_port(&self.query_listen), parse_host(&self.internal_addr())) {
            (Some(port), Some(host)) => format!("{host}:{port}"),
            _ => self.query_listen.clone(),
        }
    }

    /// Returns the zone that the node reports. Without zones, the replicas of a shard are still spread over machines.
    ///
    /// A machine that is only detected does not count, because its name changes with each boot, which would move replicas.
    pub fn failure_zone(&self) -> String {
        let Some(machine) = self.machine.as_ref().filter(|_| self.zone == DEFAULT_ZONE) else {
            return self.zone.clone();
        };
        if machine.len() <= MAX_NAME_BYTES {
            return machine.clone();
        }
        let suffix = format!("-{}", &blake3::hash(machine.as_bytes()).to_hex()[..8]);
        format!("{}{suffix}", &machine[..machine.floor_char_boundary(MAX_NAME_BYTES - suffix.len())])
    }

    /// Validates the values.
    ///
    /// # Errors
    /// Returns `Invalid` with the offending key as its field.
    pub fn validate(&self) -> Result<()> {
        if let Some(name) = &self.name {
            check_node_name(name)?;
        }
        if let Some(machine) = &self.machine {
            check_machine_name(machine)?;
        }
        self.validate_addresses()?;
        if self.zone.is_empty() || self.zone.len() > 64 {
            return Err(Error::invalid("zone", "zone must have 1 to 64 bytes"));
        }
        if self.memory_budget_bytes.is_some_and(|bytes| bytes < MIN_MEMORY_BUDGET_BYTES) {
            let message = format!("memory_budget_bytes must be at least {MIN_MEMORY_BUDGET_BYTES}, which is 512 MiB");
            return Err(Error::invalid("memory_budget_bytes", message));
        }
        if self.purge_wait_s > 604_800 {
            return Err(Error::invalid("purge_wait_s", "purge_wait_s must be at most 604800, which is a week"));
        }
        if self.train.niceness > NICENESS_IDLE {
            return Err(Error::invalid("train.niceness", "train.niceness must be 0 to 20"));
        }
        if self.train.cpu_share_percent > 100 {
            return Err(Error::invalid("train.cpu_share_percent", "train.cpu_share_percent must be 0 to 100"));
        }
        self.backup_location()?;
        self.serving.validate()?;
        self.gateway.validate(self.serving.refuse_after_ms)?;
        self.audit.validate()?;
        self.telemetry.validate().map_err(|message| Error::invalid("telemetry", message))?;
        self.store.validate().map_err(|error| Error::invalid("store", error.to_string()))?;
        self.journal_options().validate().map_err(|error| Error::invalid("journal", error.to_string()))?;
        self.raft.validate().map_err(|error| Error::invalid("raft", error.to_string()))
    }

    fn validate_addresses(&self) -> Result<()> {
        if self.coordinators.is_empty() {
            return Err(Error::invalid("coordinators", "coordinators is empty: name at least one internal address"));
        }
        for addr in &self.coordinators {
            check_reachable("coordinators", addr)?;
        }
        check_listen("internal_listen", &self.internal_listen)?;
        check_listen("query_listen", &self.query_listen)?;
        if let Some(addr) = &self.advertise_query {
            check_reachable("advertise_query", addr)?;
        }
        match &self.advertise_internal {
            Some(addr) => check_reachable("advertise_internal", addr),
            None if wildcard_port(&self.internal_listen).is_some() => {
                let message = format!(
                    "other members cannot connect to internal_listen {}; set advertise_internal to this node's host \
                     name or IP address and port",
                    self.internal_listen
                );
                Err(Error::invalid("advertise_internal", message))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn journal_options(&self) -> docent_journal::JournalOptions {
        docent_journal::JournalOptions {
            dir: self.data_dir.join("journal"),
            segment_bytes_max: self.journal.segment_bytes_max,
            queue_records_max: self.journal.queue_records_max,
            cache_bytes_max: self.journal.cache_bytes_max,
        }
    }

    /// Parses `backup_dir`.
    pub(crate) fn backup_location(&self) -> Result<Option<Location>> {
        let location = self.backup_dir.as_deref().map(Location::parse).transpose();
        location.map_err(|reason| Error::invalid("backup_dir", format!("backup_dir: {reason}")))
    }
}

/// Checks that a listen address is valid.
fn check_listen(key: &str, addr: &str) -> Result<()> {
    match addr.parse::<SocketAddr>() {
        Ok(_) => Ok(()),
        Err(_) => Err(Error::invalid(key, format!("{key} {addr:?} must be an IP address and a port"))),
    }
}

/// Checks that an address names a host and a port to which others can connect. Names are not resolved, because they may
/// not exist yet.
fn check_reachable(key: &str, addr: &str) -> Result<()> {
    if parse_host(addr).is_none() || wildcard_port(addr).is_some() {
        let message = format!("{key} {addr:?} must be host:port, with a host name or a specific IP address");
        return Err(Error::invalid(key, message));
    }
    Ok(())
}

/// Returns the port of an address that stands for all interfaces, such as `0.0.0.0:7501`.
fn wildcard_port(addr: &str) -> Option<u16> {
    let addr: SocketAddr = addr.parse().ok()?;
    addr.ip().is_unspecified().then_some(addr.port())
}
