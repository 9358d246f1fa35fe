//! Runs a node or coordinator as a simulated host, with its own disk and clock.

use crate::links::NetworkLinks;
use crate::net::SimNet;
use crate::recovery_tracker::RecoveryOutcome;
use crate::result_slot::ResultSlot;
use crate::rng::SimRng;
use docent_checker::MemberName;
use docent_coordinator::Coordinator;
use docent_gateway::Gateway;
use docent_node::Node;
use docent_raft::{GroupStatus, RaftGroup};
use docent_runtime::disk::MemDisk;
use docent_runtime::platform::{Platform, StorageEngineKind};
use docent_runtime::threads::BlockingExecutor;
use docent_runtime::{Clock, Supervisor};
use docent_transport::ApiServer;
use docent_types::NodeId;
use docent_types::codec::FORMAT_VERSION;
use docent_types::collection::CollectionId;
use docent_types::metadata::ClusterMetadata;
use docent_types::upgrade::BuildInfo;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

/// The start of the simulated wall clock, 2026-01-01T00:00:00Z. The shim's frozen clock shows the same time.
pub(crate) const EPOCH_MS: i64 = 1_767_225_600_000;
/// Sampling interval for the status of a member's Raft groups.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The range of a sync's latency without faults, in microseconds.
const SYNC_LATENCY_US: std::ops::Range<u64> = 300..2_500;
/// Factors for the sync latency. Each member gets one at random, because real disks differ in speed.
const DISK_SLOWDOWN_FACTORS: &[u64] = &[1, 1, 1, 2, 10];
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// A task that the simulation runs on a host, in that host's time.
pub type HostTask = Box<dyn FnOnce(Gateway) -> BoxFuture<'static, ()> + Send>;

/// Returns a task that runs in the named collection. It does nothing on a node that does not know the collection.
pub fn in_collection(name: &'static str, task: HostTask) -> HostTask {
    Box::new(move |gateway| {
        let id = collection_id(&gateway.newest_metadata(), name);
        match id.and_then(|id| gateway.in_collection(id).ok()) {
            Some(gateway) => task(gateway),
            None => Box::pin(async {}),
        }
    })
}

/// Returns the id of the collection with this name.
pub fn collection_id(metadata: &ClusterMetadata, name: &str) -> Option<CollectionId> {
    metadata.collections.iter().find(|collection| collection.name.as_str() == name).map(|collection| collection.id)
}

/// A member's state that outlives its process, and the handles into the running process. Clones share it.
#[derive(Clone)]
pub struct MemberHandle {
    pub member: MemberName,
    pub ip: IpAddr,
    pub disk: MemDisk,
    /// The offset of the wall clock, in milliseconds.
    pub clock_offset_ms: Arc<AtomicI64>,
    /// The extra latency of each sync, in milliseconds.
    pub slow_sync_ms: Arc<AtomicU64>,
    /// The format that the next process reports as its own. A new cluster gets that of its first coordinator.
    pub reported_format: Arc<AtomicU8>,
    shared: Arc<Mutex<MemberHandleState>>,
}

#[derive(Default)]
struct MemberHandleState {
    tasks: VecDeque<HostTask>,
    is_shutdown_requested: bool,
    exit: Option<ProcessExit>,
    status_changes: Vec<(Duration, GroupStatus)>,
    last_statuses: BTreeMap<u64, GroupStatus>,
    sleeping_count: u64,
    cluster_metadata: Option<Arc<ClusterMetadata>>,
    recovery_command: Option<RecoveryCommand>,
}

/// A run of `docent recover --coordinator`.
struct RecoveryCommand {
    given_up: BTreeSet<NodeId>,
    outcome: ResultSlot<RecoveryOutcome>,
}

/// The outcome of a process that exited by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessExit {
    /// The process shut down on request. The flag is false if some task did not stop in time.
    Graceful(bool),
    /// The process exited because of this fatal error.
    Fatal(String),
}

struct SimClock {
    offset_ms: Arc<AtomicI64>,
    /// The last simulated time that was read. It is returned when the clock is read outside any host.
    last: Mutex<Duration>,
}

impl Clock for SimClock {
    fn now_ms(&self) -> i64 {
        EPOCH_MS + self.monotonic().as_millis() as i64 + self.offset_ms.load(Ordering::Relaxed)
    }

    fn monotonic(&self) -> Duration {
        let mut last = self.last.lock();
        *last = turmoil::sim_elapsed().unwrap_or(*last).max(*last);
        *last
    }
}

impl MemberHandle {
    /// Creates the handle of a member with an empty disk.
    pub fn new(member: MemberName, ip: IpAddr) -> MemberHandle {
        MemberHandle {
            member,
            ip,
            disk: MemDisk::new(),
            clock_offset_ms: Arc::default(),
            slow_sync_ms: Arc::default(),
            reported_format: Arc::new(AtomicU8::new(FORMAT_VERSION)),
            shared: Arc::default(),
        }
    }

    fn shared(&self) -> MutexGuard<'_, MemberHandleState> {
        self.shared.lock()
    }

    /// Queues a task, which the process starts at its next status poll.
    pub fn send_task(&self, task: HostTask) {
        self.shared().tasks.push_back(task);
    }

    /// Requests a graceful shutdown, as SIGTERM does.
    pub fn request_shutdown(&self) {
        self.shared().is_shutdown_requested = true;
    }

    /// Makes the next start of a stopped coordinator's host run the recovery command instead of the coordinator.
    pub(crate) fn request_recovery(&self, given_up: BTreeSet<NodeId>, outcome: ResultSlot<RecoveryOutcome>) {
        self.shared().recovery_command = Some(RecoveryCommand { given_up, outcome });
    }

    /// Takes the process's outcome, if it exited by itself since the last call.
    pub fn take_exit(&self) -> Option<ProcessExit> {
        self.shared().exit.take()
    }

    /// Takes the status changes of the member's groups since the last call.
    pub fn take_status_changes(&self) -> Vec<(Duration, GroupStatus)> {
        std::mem::take(&mut self.shared().status_changes)
    }

    /// Returns the status of the member's Raft groups at the last poll. The list is empty while the process is down.
    pub fn groups(&self) -> Vec<GroupStatus> {
        self.shared().last_statuses.values().cloned().collect()
    }

    /// Returns the number of the member's replicas that were asleep at the last poll.
    pub fn sleeping_count(&self) -> u64 {
        self.shared().sleeping_count
    }

    /// Returns the cluster metadata that a coordinator had at the last poll, or `None` for a node.
    pub fn cluster_metadata(&self) -> Option<Arc<ClusterMetadata>> {
        self.shared().cluster_metadata.clone()
    }

    /// Clears the state of a process that has exited. Queued tasks and shutdown requests are discarded.
    pub fn clear_process_state(&self) {
        let mut shared = self.shared();
        *shared = MemberHandleState {
            status_changes: std::mem::take(&mut shared.status_changes),
            ..MemberHandleState::default()
        };
    }

    /// Builds the platform for a process on this host. It is valid until the disk's next crash.
    pub fn platform(&self, links: &NetworkLinks, seed: u64) -> Platform {
        let slow_sync_ms = self.slow_sync_ms.clone();
        let rng = Mutex::new(SimRng::for_purpose(seed, &format!("syncs of {}", self.member)));
        let slowdown_factor =
            *SimRng::for_purpose(seed, &format!("disk of {}", self.member)).pick(DISK_SLOWDOWN_FACTORS);
        Platform {
            build: BuildInfo {
                format: self.reported_format.load(Ordering::Relaxed),
                ..BuildInfo::with_commit("simulated")
            },
            machine: Some(self.ip.to_string()),
            clock: Arc::new(SimClock { offset_ms: self.clock_offset_ms.clone(), last: Mutex::default() }),
            disk: Arc::new(self.disk.process_handle()),
            net: Arc::new(SimNet::new(self.ip, links.clone())),
            threads: BlockingExecutor::Inline,
            engine: StorageEngineKind::InMemory,
            max_descriptors: 1_024,
            sync_latency: Arc::new(move || {
                let mut rng = rng.lock();
                let latency = Duration::from_micros(
                    slowdown_factor * (SYNC_LATENCY_US.start + rng.below(SYNC_LATENCY_US.end - SYNC_LATENCY_US.start)),
                );
                latency + Duration::from_millis(slow_sync_ms.load(Ordering::Relaxed))
            }),
        }
    }

    fn record_group_statuses(&self, groups: Vec<RaftGroup>) {
        let now = turmoil::sim_elapsed().unwrap_or_default();
        let mut shared = self.shared();
        let group_ids: Vec<u64> = groups.iter().map(RaftGroup::id).collect();
        shared.last_statuses.retain(|group, _| group_ids.contains(group));
        shared.sleeping_count = groups.iter().filter(|group| group.is_asleep()).count() as u64;
        for group in groups {
            let status = group.status();
            let has_changed =
                shared.last_statuses.get(&status.group).is_none_or(|previous| has_status_changed(previous, &status));
            if has_changed {
                shared.status_changes.push((now, status.clone()));
                shared.last_statuses.insert(status.group, status);
            }
        }
    }

    fn record_exit(&self, exit: ProcessExit) {
        self.shared().exit = Some(exit);
    }
}

/// Returns true if the two statuses differ in a field that the checkers examine.
fn has_status_changed(previous: &GroupStatus, current: &GroupStatus) -> bool {
    previous.term != current.term
        || previous.role != current.role
        || previous.purged_index != current.purged_index
        || previous.snapshot_index != current.snapshot_index
        || previous.last_index != current.last_index
        || previous.commit_index != current.commit_index
        || previous.applied_index != current.applied_index
        || previous.membership_index != current.membership_index
}

/// Runs a coordinator until its host crashes, or the recovery command if that was requested.
pub async fn run_coordinator(
    handle: MemberHandle,
    settings: docent_coordinator::CoordinatorSettings,
    platform: Platform,
) {
    let supervisor = Supervisor::new();
    let recovery_command = handle.shared().recovery_command.take();
    if let Some(RecoveryCommand { given_up, outcome }) = recovery_command {
        let report = Coordinator::recover(settings, platform, supervisor, given_up).await;
        return outcome.fill(report.map(|_| 1).map_err(|error| error.to_string()));
    }
    let first_job_settings = docent_node::startup::default_train_settings();
    let coordinator = match Coordinator::start(settings, first_job_settings, platform, supervisor.clone(), None).await {
        Ok(coordinator) => coordinator,
        Err(error) => return handle.record_exit(ProcessExit::Fatal(format!("failed to start: {error}"))),
    };
    let metadata = coordinator.watch_metadata();
    let groups = || {
        handle.shared().cluster_metadata = Some(metadata.borrow().clone());
        vec![coordinator.group().clone()]
    };
    if let Some(reason) = supervise(&handle, &supervisor, groups, None).await {
        return handle.record_exit(ProcessExit::Fatal(reason));
    }
    let is_clean = coordinator.shutdown(SHUTDOWN_TIMEOUT).await;
    handle.record_exit(ProcessExit::Graceful(is_clean));
}

/// Runs a node until its host crashes.
pub async fn run_node(handle: MemberHandle, settings: docent_node::NodeSettings, platform: Platform) {
    let supervisor = Supervisor::new();
    let started = tokio::select! {
        started = Node::start(settings, platform, supervisor.clone(), None, Arc::new(ApiServer::default()), None) => started,
        reason = supervisor.wait_fatal() => return handle.record_exit(ProcessExit::Fatal(reason)),
    };
    let node = match started {
        Ok(node) => node,
        Err(error) => return handle.record_exit(ProcessExit::Fatal(format!("failed to start: {error}"))),
    };
    if let Some(reason) = supervise(&handle, &supervisor, || node.groups(), Some(node.gateway())).await {
        return handle.record_exit(ProcessExit::Fatal(reason));
    }
    let is_clean = node.shutdown().await;
    handle.record_exit(ProcessExit::Graceful(is_clean));
}

/// Polls the Raft groups and runs host tasks. Returns the reason after a fatal error, or `None` when shutdown is
/// requested.
async fn supervise(
    handle: &MemberHandle,
    supervisor: &Supervisor,
    groups: impl Fn() -> Vec<RaftGroup>,
    gateway: Option<&Gateway>,
) -> Option<String> {
    // Tasks run concurrently with the polling, because a backup may wait for seconds while leaders change.
    let mut running = FuturesUnordered::new();
    let mut next_poll = tokio::time::Instant::now() + STATUS_POLL_INTERVAL;
    loop {
        tokio::select! {
            biased;
            reason = supervisor.wait_fatal() => return Some(reason),
            Some(()) = running.next() => continue,
            () = tokio::time::sleep_until(next_poll) => {} // simulated: how often the state of raft is sampled
        }
        next_poll = tokio::time::Instant::now() + STATUS_POLL_INTERVAL;
        handle.record_group_statuses(groups());
        let tasks: Vec<HostTask> = handle.shared().tasks.drain(..).collect();
        for task in tasks {
            if let Some(gateway) = gateway {
                running.push(task(gateway.clone()));
            }
        }
        if handle.shared().is_shutdown_requested {
            return None;
        }
    }
}
