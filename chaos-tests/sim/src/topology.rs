//! The topology of a simulated cluster and the settings of its members.

use crate::disaster_schedules::DisasterPlan;
use crate::rng::SimRng;
use crate::theme::{FaultTheme, has_collections, theme_for_seed};
use anyhow::{Context, Result};
use docent_checker::collections::{DEFAULT_COLLECTION, IDLE_COLLECTION, SECOND_COLLECTION};
use docent_checker::names::MemberKind;
use docent_checker::{ChaosScenario, FaultKind, MemberName};
use docent_security::{ClusterSecret, JoinTokenOptions};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;

/// The longest time that a replica waits for a leader before it starts an election, in milliseconds.
pub const MAX_ELECTION_TIMEOUT_MS: u64 = 1_500;
const INTERNAL_PORT: u16 = 7600;
const QUERY_PORT: u16 = 7500;
/// The time after which a replica without a leader stops serving, in runs with pauses. With the default, a client
/// would time out before its take-down is acknowledged.
const SHORT_REFUSE_AFTER_MS: u64 = 1_500;
/// A snapshot interval so long that a short run never takes a second Raft snapshot, which could hide missing log
/// entries.
pub const PRODUCTION_SNAPSHOT_ENTRIES: u64 = 20_000;
/// The bandwidth of the slow link: twice what a node receives under load, including profiles of 48 KB.
const SLOW_LINK_KBIT: u32 = 2_000;

/// The size of a simulated cluster, and the settings that vary between runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimTopology {
    /// The initial number of nodes.
    pub nodes: u32,
    pub coordinators: u32,
    /// The number of replicas per shard.
    pub replication: u32,
    pub user_shards: u32,
    pub item_shards: u32,
    /// The zones, assigned to nodes round-robin. If empty, all nodes are in one zone.
    pub zones: Vec<String>,
    /// The number of concurrent clients of each busy collection. Each makes about ten calls per second.
    pub clients: u32,
    /// The number of log entries between two Raft snapshots of a group.
    pub snapshot_entries: u64,
    /// The maximum number of concurrent replica moves.
    pub moves_in_flight_max: usize,
    /// The time after which the replicas of a failed node are recreated elsewhere, in milliseconds.
    pub repair_after_ms: u64,
    /// A node whose bandwidth is limited for the whole run, and that limit in kbit/s per direction.
    pub slow_link: Option<(MemberName, u32)>,
    /// The number of 2,000-byte attributes in each profile that a client writes.
    pub long_attribute_count: usize,
    /// Whether the run recovers the coordinators. It then has a client that changes the cluster metadata.
    pub has_disaster: bool,
    /// Whether the cluster begins in the previous format, and its upgrade is finalized during the faults.
    pub has_upgrade: bool,
    /// Whether the run has [several collections](docent_checker::collections).
    pub has_collections: bool,
    /// Whether a client takes an item down during each pause of a node.
    pub has_pause_client: bool,
    /// Whether the nodes have the memory for item replicas that do not vote.
    pub has_serving_replicas: bool,
    /// The nodes on which that memory is limited, with their `serving.catalog_bytes_max`.
    pub catalog_bytes_max: BTreeMap<MemberName, u64>,
}

impl Default for SimTopology {
    fn default() -> SimTopology {
        SimTopology {
            nodes: 3,
            coordinators: 3,
            replication: 3,
            user_shards: 2,
            item_shards: 1,
            zones: Vec::new(),
            clients: 4,
            // A short interval, so that Raft snapshots and log purges happen within a run of a few seconds.
            snapshot_entries: 40,
            moves_in_flight_max: 2,
            repair_after_ms: 300_000,
            slow_link: None,
            long_attribute_count: 0,
            has_disaster: false,
            has_upgrade: false,
            has_collections: false,
            has_pause_client: false,
            has_serving_replicas: true,
            catalog_bytes_max: BTreeMap::new(),
        }
    }
}

impl SimTopology {
    /// Derives a topology from a seed. It usually has three nodes, the most common deployment, unless the seed's theme
    /// needs another size.
    pub fn for_seed(seed: u64) -> SimTopology {
        let mut rng = SimRng::for_purpose(seed, "shape");
        let theme = theme_for_seed(seed);
        let sizes = if theme == FaultTheme::Moves { [4, 4, 4, 5, 5] } else { [3, 3, 3, 4, 5] };
        let nodes = *rng.pick(&sizes);
        let coordinators = *rng.pick(&[3, 3, 3, 1]);
        let has_serving_replicas = SimRng::for_purpose(seed, "serving replicas").below(3) > 0;
        let mut base = SimTopology { nodes, coordinators, has_serving_replicas, ..SimTopology::default() };
        // A recovery may replace the coordinators with copies from before the upgrade.
        base.has_upgrade = !matches!(theme, FaultTheme::Disasters | FaultTheme::EmptyCoordinators)
            && SimRng::for_purpose(seed, "upgrade").below(4) == 0;
        if has_collections(seed) {
            base.has_collections = true;
            // The cluster's load stays the same, so that the slow link still carries it.
            base.clients /= 2;
        }
        match theme {
            FaultTheme::LateSyncs => SimTopology { snapshot_entries: PRODUCTION_SNAPSHOT_ENTRIES, ..base },
            // Two of five nodes may have serving replicas.
            FaultTheme::Pauses => SimTopology {
                nodes: if seed.is_multiple_of(2) { 5 } else { 3 },
                clients: 2,
                has_pause_client: true,
                ..base
            },
            FaultTheme::EmptyCoordinators => SimTopology { coordinators: 3, ..base },
            FaultTheme::StaleDataDirs => SimTopology { nodes: 3, coordinators: 3, ..base },
            FaultTheme::DeadTargets => SimTopology {
                nodes: 5,
                user_shards: 3,
                item_shards: 2,
                moves_in_flight_max: *rng.pick(&[1, 2]),
                repair_after_ms: 4_000,
                ..base
            },
            FaultTheme::FewReplicas => {
                let (nodes, replication) = *rng.pick(&[(2, 1), (3, 1), (3, 2)]);
                SimTopology { nodes, replication, ..base }
            }
            FaultTheme::SlowLink => {
                let slow_node = MemberName::node(1 + rng.below(3) as u32);
                SimTopology {
                    nodes: 5,
                    user_shards: 3,
                    slow_link: Some((slow_node, SLOW_LINK_KBIT)),
                    snapshot_entries: PRODUCTION_SNAPSHOT_ENTRIES,
                    long_attribute_count: 24,
                    ..base
                }
            }
            FaultTheme::Disasters => {
                let plan = DisasterPlan::for_seed(seed);
                SimTopology {
                    nodes: plan.node_count(),
                    coordinators: plan.coordinator_count(),
                    user_shards: 1,
                    clients: 2,
                    has_disaster: true,
                    ..base
                }
            }
            _ => base,
        }
    }

    /// Returns a scenario's topology, with enough clients for its request rates. They use the simulation's own mix of
    /// calls.
    pub fn for_scenario(scenario: &ChaosScenario) -> SimTopology {
        let required = &scenario.cluster;
        let calls_per_s = scenario.workload.writes_per_s + scenario.workload.reads_per_s;
        SimTopology {
            nodes: required.nodes,
            coordinators: required.coordinators,
            replication: required.replication,
            user_shards: required.user_shards.into(),
            item_shards: required.item_shards.into(),
            zones: required.zones.clone(),
            clients: (calls_per_s / 10.0).clamp(4.0, 40.0) as u32,
            repair_after_ms: required.repair_after_ms,
            has_collections: required.has_collections,
            has_disaster: scenario.steps.iter().any(|step| step.fault.kind() == FaultKind::RecoverCoordinators),
            ..SimTopology::default()
        }
    }

    /// Returns the collections that have a history, beginning with the default one.
    pub fn collections(&self) -> &'static [&'static str] {
        if self.has_collections {
            &[DEFAULT_COLLECTION, SECOND_COLLECTION, IDLE_COLLECTION]
        } else {
            &[DEFAULT_COLLECTION]
        }
    }

    /// Returns the collections that get the whole workload.
    pub fn busy_collections(&self) -> &'static [&'static str] {
        if self.has_collections { &[DEFAULT_COLLECTION, SECOND_COLLECTION] } else { &[DEFAULT_COLLECTION] }
    }

    /// Returns a collection's initial numbers of user shards and of item shards.
    pub fn shard_counts(&self, collection: &str) -> (u32, u32) {
        if collection == IDLE_COLLECTION { (1, 1) } else { (self.user_shards, self.item_shards) }
    }

    /// Returns a member's zone, or an empty string for coordinators and in clusters without zones.
    pub fn zone(&self, member: MemberName) -> &str {
        match member.role {
            MemberKind::Node if !self.zones.is_empty() => &self.zones[(member.number as usize - 1) % self.zones.len()],
            _ => "",
        }
    }

    /// Returns all members, coordinators first.
    pub fn members(&self) -> Vec<MemberName> {
        let coordinators = (1..=self.coordinators).map(MemberName::coordinator);
        coordinators.chain((1..=self.nodes).map(MemberName::node)).collect()
    }
}

/// The cluster secret and the join tokens. They are stored in real temporary files, because members read them before
/// the cluster exists. The files are deleted on drop.
#[derive(Debug)]
pub struct ClusterCredentials {
    dir: PathBuf,
    /// The bootstrap key, which the clients present.
    pub admin_key: String,
}

impl ClusterCredentials {
    /// Writes a secret, the data key, and a join token for each node.
    ///
    /// # Errors
    /// Fails if the files cannot be written.
    pub fn issue(topology: &SimTopology) -> Result<ClusterCredentials> {
        // Pad the process id, so that the length of the path cannot make two runs differ.
        let dir = std::env::temp_dir().join(format!("docent-sim-{:010}", std::process::id()));
        std::fs::DirBuilder::new().mode(0o700).create(&dir).with_context(|| format!("create {}", dir.display()))?;
        let mut credentials = ClusterCredentials { dir, admin_key: String::new() };
        let secret = ClusterSecret::create(&credentials.secret_path())?;
        credentials.admin_key = secret.bootstrap_key().reveal();
        // The key is fixed, because the slots of users follow it.
        let mut data_key_file =
            std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(credentials.data_key_path())?;
        data_key_file.write_all("42".repeat(32).as_bytes())?;
        for number in 1..=topology.nodes {
            credentials.write_token(MemberName::node(number), &secret)?;
        }
        Ok(credentials)
    }

    /// Writes a new join token, with which a wiped node can join again.
    ///
    /// # Errors
    /// Fails if the secret cannot be read or the token cannot be written.
    pub fn renew_token(&self, node: MemberName) -> Result<()> {
        self.write_token(node, &ClusterSecret::read(&self.secret_path())?)
    }

    fn write_token(&self, node: MemberName, secret: &ClusterSecret) -> Result<()> {
        let path = self.token_path(node);
        let mut file = std::fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        let token = secret.create_token(JoinTokenOptions::SINGLE_USE_WITHOUT_EXPIRY)?.to_string();
        file.write_all(token.as_bytes())?;
        Ok(())
    }

    fn secret_path(&self) -> PathBuf {
        self.dir.join("secret")
    }

    fn data_key_path(&self) -> PathBuf {
        self.dir.join("data.key")
    }

    fn token_path(&self, node: MemberName) -> PathBuf {
        self.dir.join(format!("{node}.token"))
    }
}

impl Drop for ClusterCredentials {
    fn drop(&mut self) {
        // A failure only leaves a few bytes in the temporary directory.
        let _ignored = std::fs::remove_dir_all(&self.dir);
    }
}

/// Returns the listen address for traffic between members.
pub fn internal_addr(host: IpAddr) -> String {
    format!("{host}:{INTERNAL_PORT}")
}

/// Returns the listen address for clients.
pub fn query_addr(host: IpAddr) -> String {
    format!("{host}:{QUERY_PORT}")
}

/// Returns the Raft settings. They differ from production in snapshotting and compaction, and in a read lease so long
/// that clients would notice a new leader that does not wait for the previous lease to expire.
fn raft_settings(topology: &SimTopology) -> serde_json::Value {
    json!({
        "election_timeout_max_ms": MAX_ELECTION_TIMEOUT_MS,
        "read_lease_ms": 900,
        "snapshot_entries": topology.snapshot_entries,
        "purge_margin_entries": 10,
        "catch_up_bytes_max": 0,
        "compaction_interval_ms": 500,
        "chunk_bytes": 4096,
    })
}

/// Builds a coordinator's settings.
///
/// # Errors
/// Fails if the keys used here no longer match the coordinator's settings.
pub fn coordinator_settings(
    topology: &SimTopology,
    number: u32,
    coordinators: &[String],
    credentials: &ClusterCredentials,
) -> Result<docent_coordinator::CoordinatorSettings> {
    let settings = json!({
        "data_dir": format!("/sim/coordinator-{number}"),
        "listen": coordinators[number as usize - 1],
        "id": number,
        "coordinators": coordinators,
        "secret_file": credentials.secret_path(),
        "expect_nodes": topology.nodes,
        "replication": topology.replication,
        "user_shards": topology.user_shards,
        "item_shards": topology.item_shards,
        "moves_in_flight_max": topology.moves_in_flight_max,
        "repair_after_ms": topology.repair_after_ms,
        "placement_key": "000102030405060708090a0b0c0d0e0f",
        "journal": { "segment_bytes_max": 64 << 10, "cache_bytes_max": 1 << 20 },
        "raft": raft_settings(topology),
    });
    serde_json::from_value(settings).context("the settings of a coordinator")
}

/// Builds a node's settings.
///
/// # Errors
/// Fails if the keys used here no longer match the node's settings.
pub fn node_settings(
    topology: &SimTopology,
    number: u32,
    host: IpAddr,
    coordinators: &[String],
    credentials: &ClusterCredentials,
) -> Result<docent_node::NodeSettings> {
    let member = MemberName { role: MemberKind::Node, number };
    let zone = match topology.zone(member) {
        "" => "default",
        zone => zone,
    };
    let mut settings = json!({
        "name": member.to_string(),
        "data_dir": format!("/sim/{member}"),
        "data_key_file": credentials.data_key_path(),
        "zone": zone,
        "internal_listen": internal_addr(host),
        "query_listen": query_addr(host),
        "coordinators": coordinators,
        "token_file": credentials.token_path(member),
        "disk_reserve_bytes": 64 << 10,
        "verify_interval_s": 0,
        "fold_interval_s": 2,
        "gateway": { "tls": false },
        "journal": { "segment_bytes_max": 128 << 10, "cache_bytes_max": 1 << 20 },
        "serving": { "engine": "exact", "user_cache_bytes": 1 << 20, "item_cache_bytes": 1 << 20 },
        "train": { "threads": 1 },
        "raft": raft_settings(topology),
    });
    if !topology.has_serving_replicas {
        settings["serving"]["catalog_bytes_max"] = json!(1);
    } else if let Some(bytes) = topology.catalog_bytes_max.get(&member) {
        settings["serving"]["catalog_bytes_max"] = json!(bytes);
    }
    if topology.has_pause_client {
        settings["serving"]["refuse_after_ms"] = SHORT_REFUSE_AFTER_MS.into();
        settings["gateway"]["staleness_ms_max"] = SHORT_REFUSE_AFTER_MS.into();
    }
    serde_json::from_value(settings).context("the settings of a node")
}
