//! The simulated cluster: starts, crashes and observes its hosts. Faults are injected between ticks.

use crate::http::HttpClient;
use crate::links::{MachineState, NetworkLinks};
use crate::log_capture::LogCapture;
use crate::member::{HostTask, MemberHandle, ProcessExit, run_coordinator, run_node};
use crate::move_tracker::MoveTracker;
use crate::net::SimNet;
use crate::operator::OperatorRequest;
use crate::recovery_tracker::RecoveryTracker;
use crate::topology::{self, ClusterCredentials, SimTopology};
use crate::trace::RunTrace;
use anyhow::{Result, anyhow};
use docent_checker::history::{Observation, ObservationKind};
use docent_checker::names::MemberKind;
use docent_checker::target::{ClusterRoles, MemberRole};
use docent_checker::{GroupName, MemberName};
use docent_runtime::Platform;
use docent_runtime::disk::{CrashKind, DiskSnapshot};
use docent_types::codec::{FORMAT_VERSION, MIN_PEER_FORMAT};
use docent_types::collection::CollectionId;
use docent_types::{Keyspace, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The simulation's time step. Messages arrive and faults are injected at multiples of it.
pub const TICK: Duration = Duration::from_millis(2);
/// The minimum and maximum message latency without faults, as within one rack.
const LATENCY: (Duration, Duration) = (Duration::from_millis(0), Duration::from_millis(4));
/// The delay before a process is restarted after a fatal error, as a service manager would do.
const RESTART_DELAY: Duration = Duration::from_millis(1_000);
/// The bits of an encoded term that hold the replica id. They suffice for the ids of 15 recoveries.
const REPLICA_ID_BITS: u32 = 52;
/// More terms than the coordinators go through between two recoveries.
const TERMS_PER_GENERATION: u64 = 256;

/// The state of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessState {
    Up,
    /// The process looks stopped to other members: it can neither send nor receive.
    Paused,
    /// No process is running.
    Down,
}

/// A member's simulated machine, together with the faults that currently affect it.
pub struct SimHost {
    /// The member's disk, clock and process.
    pub handle: MemberHandle,
    pub process_state: ProcessState,
    /// The disk damage to apply at the next unclean exit.
    pub next_crash: Option<CrashKind>,
    /// The simulated time at which the process is restarted automatically.
    pub restart_at: Option<Duration>,
    /// Whether a disk fault is active, in which case a fatal exit is expected and is not an error.
    pub is_disk_broken: bool,
    /// Whether the member was killed permanently. Healing does not restart it.
    pub is_permanently_down: bool,
    /// The disk's contents at the time of the last copy.
    pub disk_copy: Option<DiskSnapshot>,
}

impl SimHost {
    fn new(handle: MemberHandle) -> SimHost {
        SimHost {
            handle,
            process_state: ProcessState::Up,
            next_crash: None,
            restart_at: None,
            is_disk_broken: false,
            is_permanently_down: false,
            disk_copy: None,
        }
    }
}

/// The simulated hosts, their network and the observations made of them.
pub struct SimCluster {
    pub topology: SimTopology,
    pub links: NetworkLinks,
    pub hosts: BTreeMap<MemberName, SimHost>,
    /// Observations, with their times and collections, that have not been moved to a history yet.
    pub observations: Vec<(Duration, CollectionId, Observation)>,
    pub observation_counts: BTreeMap<ObservationKind, u64>,
    /// Requests that the operator client has yet to send to a gateway.
    pub operator_requests: Vec<OperatorRequest>,
    /// The replica moves in progress.
    pub moves: MoveTracker,
    pub recoveries: RecoveryTracker,
    /// The log index of the last entry that each member was observed to apply in each group.
    applied: BTreeMap<(MemberName, u64), u64>,
    /// The latest term observed on each replica, as encoded by `encode_leader_term`.
    highest_leader_terms: BTreeMap<(MemberName, u64, u64), u64>,
    sim: turmoil::Sim<'static>,
    /// The current or former host of each (group, replica).
    replica_hosts: BTreeMap<(u64, u64), MemberName>,
    trace: RunTrace,
    log: LogCapture,
    credentials: Rc<ClusterCredentials>,
}

/// Converts a Raft group id to the name used in histories.
pub fn group_name(number: u64) -> GroupName {
    match ShardId::from_group(number) {
        Some(ShardId { keyspace: Keyspace::Users, index, .. }) => GroupName::Users(index),
        Some(ShardId { keyspace: Keyspace::Items, index, .. }) => GroupName::Items(index),
        None => GroupName::Metadata,
    }
}

/// Returns the collection in whose history a Raft group is recorded. For the coordinators, that is the default one.
pub fn collection_of(group: u64) -> CollectionId {
    ShardId::from_group(group).map_or(CollectionId::DEFAULT, |shard| shard.collection)
}

/// Encodes a term and its leader's replica id as the single term number that the checkers expect.
///
/// openraft allows a second leader in the same term if its replica id is higher, so only the pair is unique to a leader
/// and increases monotonically. Log entries do not name their leader, so they are encoded with the highest possible id.
fn encode_leader_term(term: u64, replica: u64) -> u64 {
    term << REPLICA_ID_BITS | replica
}

fn simulation_error(error: Box<dyn std::error::Error>) -> anyhow::Error {
    anyhow!("the simulation failed: {error}")
}

impl SimCluster {
    /// Creates a cluster whose members start on the first tick.
    ///
    /// # Errors
    /// Fails if the cluster secret or the join tokens cannot be written, or if a member's settings are invalid.
    pub fn new(topology: SimTopology, seed: u64, trace: RunTrace, log: LogCapture) -> Result<SimCluster> {
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(seed)
            .tick_duration(TICK)
            .simulation_duration(Duration::from_secs(3_600))
            .min_message_latency(LATENCY.0)
            .max_message_latency(LATENCY.1)
            .tcp_capacity(4_096)
            .enable_random_order();
        let mut sim = builder.build();
        let credentials = Rc::new(ClusterCredentials::issue(&topology)?);
        let links = NetworkLinks::new(seed, trace.clone());
        let members = topology.members();
        // Turmoil assigns addresses in lookup order, so this order must be deterministic.
        let addresses: BTreeMap<MemberName, IpAddr> =
            members.iter().map(|member| (*member, sim.lookup(member.to_string()))).collect();
        let coordinators: Vec<String> = (1..=topology.coordinators)
            .map(|number| topology::internal_addr(addresses[&MemberName::coordinator(number)]))
            .collect();
        let mut hosts = BTreeMap::new();
        for (member, ip) in &addresses {
            let handle = MemberHandle::new(*member, *ip);
            if topology.has_upgrade && member.role == MemberKind::Coordinator {
                handle.reported_format.store(MIN_PEER_FORMAT, Ordering::Relaxed);
            }
            match member.role {
                MemberKind::Coordinator => {
                    let settings =
                        topology::coordinator_settings(&topology, member.number, &coordinators, &credentials)?;
                    let start =
                        move |handle: MemberHandle, platform| run_coordinator(handle, settings.clone(), platform);
                    add_host(&mut sim, &handle, &links, seed, start);
                }
                MemberKind::Node => {
                    let settings = topology::node_settings(&topology, member.number, *ip, &coordinators, &credentials)?;
                    let start = move |handle: MemberHandle, platform| run_node(handle, settings.clone(), platform);
                    add_host(&mut sim, &handle, &links, seed, start);
                }
            }
            hosts.insert(*member, SimHost::new(handle));
        }
        if let Some((member, kbit)) = topology.slow_link {
            links.set_bandwidth(addresses[&member], kbit);
        }
        Ok(SimCluster {
            topology,
            links,
            hosts,
            observations: Vec::new(),
            observation_counts: BTreeMap::new(),
            operator_requests: Vec::new(),
            moves: MoveTracker::default(),
            recoveries: RecoveryTracker::default(),
            applied: BTreeMap::new(),
            highest_leader_terms: BTreeMap::new(),
            sim,
            replica_hosts: BTreeMap::new(),
            trace,
            log,
            credentials,
        })
    }

    /// Adds a client host, which runs `software` from the next tick on.
    pub fn add_client(&mut self, name: &str, software: impl Future<Output = ()> + 'static) {
        self.sim.client(name, async {
            software.await;
            Ok(())
        });
    }

    /// Returns the address of a host, assigning one if the host does not exist yet.
    pub fn address(&self, name: &str) -> IpAddr {
        self.sim.lookup(name)
    }

    /// Returns an HTTP client on the host with this name. It presents the bootstrap key.
    pub fn http_client(&self, name: &str, collection: &'static str) -> HttpClient {
        let net = SimNet::new(self.address(name), self.links.clone());
        HttpClient { net, key: self.credentials.admin_key.clone(), collection }
    }

    /// Returns the simulated time since the start of the run.
    pub fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Returns the client-facing address of each node.
    pub fn gateways(&self) -> Vec<(MemberName, String)> {
        let nodes = self.hosts.iter().filter(|(member, _)| member.role == MemberKind::Node);
        nodes.map(|(member, host)| (*member, topology::query_addr(host.handle.ip))).collect()
    }

    /// Advances the simulation by one tick, handles process exits and restarts, and collects observations.
    ///
    /// # Errors
    /// Fails if turmoil reports an error.
    pub fn tick(&mut self) -> Result<()> {
        self.sim.step().map_err(simulation_error)?;
        let now = self.now();
        self.supervise_processes(now);
        if !self.recoveries.is_metadata_log_lost {
            self.track_moves();
        }
        let captured = self.log.take();
        self.count(ObservationKind::Truncations, captured.truncations);
        self.count(ObservationKind::Folds, captured.folds);
        if self.topology.has_upgrade {
            self.count(ObservationKind::Migrations, captured.first_folds);
        }
        for entry in captured.applied {
            let Ok(member) = entry.host.parse() else { continue };
            let group = group_name(entry.group);
            let Some(term) = self.observed_term(group, entry.term) else { continue };
            let hash = format!("{:016x}", entry.hash);
            // Entries are applied consecutively, so a gap means that a Raft snapshot was installed.
            let previous_index = self.applied.insert((member, entry.group), entry.index);
            if previous_index.is_some_and(|previous_index| entry.index > previous_index + 1) {
                self.count(ObservationKind::SnapshotInstalls, 1);
            }
            let term = encode_leader_term(term, (1 << REPLICA_ID_BITS) - 1);
            let applied = Observation::Applied { group, member, replica: 0, index: entry.index, term, hash };
            self.observations.push((entry.at, collection_of(entry.group), applied));
        }
        for line in captured.lines {
            let Ok(member) = line.host.parse() else { continue };
            let logged = Observation::Log { member, level: line.level, line: line.text };
            self.observations.push((line.at, CollectionId::DEFAULT, logged));
        }
        Ok(())
    }

    /// Returns a group's term as the checkers see it, or `None` while the group is not observed. Each recovery restarts
    /// the coordinators' terms, so those of later generations are shifted upwards.
    fn observed_term(&self, group: GroupName, term: u64) -> Option<u64> {
        match group {
            GroupName::Metadata if self.recoveries.is_metadata_log_lost => None,
            GroupName::Metadata => Some(self.recoveries.generation * TERMS_PER_GENERATION + term),
            _ => Some(term),
        }
    }

    fn supervise_processes(&mut self, now: Duration) {
        let members: Vec<MemberName> = self.hosts.keys().copied().collect();
        for member in members {
            self.collect_status_changes(member);
            let Some(host) = self.hosts.get_mut(&member) else { continue };
            let pending_exit = host.handle.take_exit();
            let is_due = host.restart_at.is_some_and(|at| at <= now);
            if let Some(exit) = pending_exit {
                self.handle_process_exit(member, exit, now);
            } else if is_due {
                self.start(member);
            }
        }
    }

    fn handle_process_exit(&mut self, member: MemberName, exit: ProcessExit, now: Duration) {
        self.trace.record(now, "exit", format_args!("{member} {exit:?}"));
        let is_disk_broken = self.hosts.get(&member).is_some_and(|host| host.is_disk_broken);
        match exit {
            ProcessExit::Graceful(_) => {
                self.crash(member, CrashKind::KillProcess, MachineState::NotListening);
                self.start(member);
            }
            ProcessExit::Fatal(reason) => {
                let level = if is_disk_broken {
                    docent_checker::history::LogLevel::Info
                } else {
                    docent_checker::history::LogLevel::Error
                };
                let line = format!("the process exited unexpectedly: {reason}");
                self.observations.push((now, CollectionId::DEFAULT, Observation::Log { member, level, line }));
                self.crash(member, CrashKind::KillProcess, MachineState::NotListening);
                if let Some(host) = self.hosts.get_mut(&member) {
                    host.restart_at = Some(now + RESTART_DELAY);
                }
            }
        }
    }

    /// Records status changes of a member's Raft groups as observations.
    fn collect_status_changes(&mut self, member: MemberName) {
        let changes = self.hosts.get(&member).map(|host| host.handle.take_status_changes()).unwrap_or_default();
        if changes.is_empty() {
            return;
        }
        self.replica_hosts.extend(self.replicas());
        for (changed_at, status) in changes {
            let group = group_name(status.group);
            let collection = collection_of(status.group);
            let Some(term) = self.observed_term(group, status.term) else { continue };
            let last = status.last_index.unwrap_or(0);
            let leader = status.leader.as_ref().map_or(0, |leader| leader.replica);
            let leader_replica = if status.is_leader() { status.replica } else { leader };
            let highest_term = self.highest_leader_terms.entry((member, status.group, status.replica)).or_default();
            // Between two leaders of one term a replica knows no leader. Reuse the previous value, because the encoded
            // term would otherwise appear to decrease.
            let is_between_leaders = leader_replica == 0 && *highest_term >> REPLICA_ID_BITS == term;
            let term = if is_between_leaders { *highest_term } else { encode_leader_term(term, leader_replica) };
            *highest_term = term;
            if status.is_leader() {
                self.observations.push((changed_at, collection, Observation::Leader { group, term, member }));
            }
            self.observations.push((
                changed_at,
                collection,
                Observation::Replica {
                    group,
                    member,
                    replica: status.replica,
                    term,
                    last,
                    committed: status.commit_index.unwrap_or(0),
                    applied: status.applied_index.unwrap_or(0),
                    purged: status.purged_index,
                    snapshot: status.snapshot_index,
                },
            ));
            if let Some(index) = status.membership_index
                && status.is_leader()
            {
                let voters = self.member_hosts(&status, true);
                let learners = self.member_hosts(&status, false);
                let membership = Observation::Membership { group, index, voters, learners, is_joint: status.is_joint };
                self.observations.push((changed_at, collection, membership));
            }
        }
    }

    /// Returns the hosts of a group's voters, or of its learners if `is_voter` is false.
    fn member_hosts(&self, status: &docent_raft::GroupStatus, is_voter: bool) -> BTreeSet<MemberName> {
        status
            .members
            .iter()
            .filter(|entry| entry.is_voter == is_voter)
            .filter_map(|entry| self.replica_hosts.get(&(status.group, entry.member.replica)).copied())
            .collect()
    }

    /// Returns the current host of each replica, keyed by (group id, replica id).
    pub fn replicas(&self) -> BTreeMap<(u64, u64), MemberName> {
        let hosts = self.hosts.iter();
        let groups = hosts.flat_map(|(member, host)| host.handle.groups().into_iter().map(|status| (*member, status)));
        groups.map(|(member, status)| ((status.group, status.replica), member)).collect()
    }

    pub fn count(&mut self, kind: ObservationKind, amount: u64) {
        *self.observation_counts.entry(kind).or_default() += amount;
    }

    /// Kills a member's process, applies the crash to its disk, and puts the machine in the given state.
    pub fn crash(&mut self, member: MemberName, crash: CrashKind, machine: MachineState) {
        let Some(host) = self.hosts.get_mut(&member) else { return };
        let crash = host.next_crash.take().unwrap_or(crash);
        if crash != CrashKind::KillProcess && host.handle.disk.unsynced_bytes() > 0 {
            if matches!(crash, CrashKind::Tear(_)) {
                *self.observation_counts.entry(ObservationKind::TornWrites).or_default() += 1;
            }
            *self.observation_counts.entry(ObservationKind::LostUnsyncedWrites).or_default() += 1;
        }
        self.links.set_machine(host.handle.ip, machine);
        // Crash the disk first, so that destructors cannot write to it while the process is dropped.
        host.handle.disk.crash(crash);
        host.handle.clear_process_state();
        host.process_state = ProcessState::Down;
        host.restart_at = None;
        self.sim.crash(member.to_string());
    }

    /// Restarts the coordinators, which then report the current format, so that an upgrade can be finalized.
    pub(crate) fn upgrade_coordinators(&mut self) {
        for member in (1..=self.topology.coordinators).map(MemberName::coordinator) {
            self.hosts[&member].handle.reported_format.store(FORMAT_VERSION, Ordering::Relaxed);
            self.kill_if_running(member);
            self.start(member);
        }
    }

    /// Starts a member that is down.
    pub fn start(&mut self, member: MemberName) {
        let Some(host) = self.hosts.get_mut(&member) else { return };
        if host.process_state != ProcessState::Down || host.is_permanently_down {
            return;
        }
        host.process_state = ProcessState::Up;
        host.restart_at = None;
        // Reset connections to the previous process, so that its peers notice that it is gone.
        self.links.reset(host.handle.ip);
        self.links.set_machine(host.handle.ip, MachineState::Up);
        self.sim.bounce(member.to_string());
        self.count(ObservationKind::Restarts, 1);
    }

    /// Issues a new join token for a wiped node, because a token can be used only once.
    pub(crate) fn renew_token(&self, node: MemberName) -> Result<()> {
        self.credentials.renew_token(node)
    }

    /// Returns the nodes that have not been killed permanently.
    pub fn nodes(&self) -> Vec<MemberName> {
        let exists =
            |(member, host): &(&MemberName, &SimHost)| member.role == MemberKind::Node && !host.is_permanently_down;
        self.hosts.iter().filter(exists).map(|(member, _)| *member).collect()
    }

    /// Queues a task to run inside a node's process.
    pub fn send_task(&self, member: MemberName, task: HostTask) {
        if let Some(host) = self.hosts.get(&member) {
            host.handle.send_task(task);
        }
    }

    /// Returns the current role of each member in a collection. Faults target the roles in the default one.
    pub fn roles_in(&self, collection: CollectionId) -> ClusterRoles {
        let members = self.hosts.iter().map(|(member, host)| {
            let mut groups = host.handle.groups();
            groups.retain(|status| collection_of(status.group) == collection && !self.is_serving_replica(status));
            let leads: BTreeSet<GroupName> =
                groups.iter().filter(|status| status.is_leader()).map(|status| group_name(status.group)).collect();
            let holds = groups.iter().map(|status| group_name(status.group)).collect();
            MemberRole {
                member: *member,
                zone: self.topology.zone(*member).to_owned(),
                is_up: host.process_state == ProcessState::Up,
                leads,
                holds,
            }
        });
        ClusterRoles { members: members.collect(), moving: self.moves.source_and_target(), driver: None }
    }

    /// Appends a line to the trace at the current simulated time.
    pub fn record_trace(&self, kind: &str, details: std::fmt::Arguments<'_>) {
        self.trace.record(self.now(), kind, details);
    }
}

/// Adds a host that calls `start` with a new platform every time it is started or restarted.
fn add_host<F: Future<Output = ()> + 'static>(
    sim: &mut turmoil::Sim<'static>,
    handle: &MemberHandle,
    links: &NetworkLinks,
    seed: u64,
    start: impl Fn(MemberHandle, Platform) -> F + 'static,
) {
    let handle = handle.clone();
    let links = links.clone();
    sim.host(handle.member.to_string(), move || run_until_crash(start(handle.clone(), handle.platform(&links, seed))));
}

/// Runs `software` and then waits until the host is crashed. If the future completed, turmoil would still treat the
/// host's sockets as open.
async fn run_until_crash(software: impl Future<Output = ()>) -> turmoil::Result {
    software.await;
    std::future::pending().await
}
