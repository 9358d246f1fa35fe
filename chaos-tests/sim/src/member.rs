//! Runs a node or coordinator as a simulated host, with its own disk and clock.

use crate::chance::Chance;
use crate::links::Links;
use crate::net::SimNet;
use docent_coordinator::Coordinator;
use docent_gateway::Gateway;
use docent_node::Node;
use docent_raft::{Group, Status};
use docent_runtime::disk::MemDisk;
use docent_runtime::platform::{Engine, Platform};
use docent_runtime::threads::Threads;
use docent_runtime::{Clock, Supervisor};
use docent_trial::Member;
use docent_types::catalog::Catalog;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The start of the simulated wall clock, 2026-01-01T00:00:00Z. The shim's frozen clock shows the same time.
const EPOCH_MS: i64 = 1_767_225_600_000;
/// Sampling interval for the status of a member's Raft groups.
const LOOK: Duration = Duration::from_millis(20);
/// The range of a sync's latency without faults, in microseconds.
const SYNC_US: std::ops::Range<u64> = 300..2_500;
/// Factors for the sync latency. Each member gets one at random, because real disks differ in speed.
const SLOWNESS: &[u64] = &[1, 1, 1, 2, 10];
const SHUTDOWN: Duration = Duration::from_secs(10);

/// A task that the simulation runs on a host, in that host's time.
pub type Errand = Box<dyn FnOnce(Gateway) -> BoxFuture<'static, ()> + Send>;

/// A member's state that outlives its process, and the handles into the running process. Clones share it.
#[derive(Clone)]
pub struct Body {
    pub member: Member,
    pub host: IpAddr,
    pub disk: MemDisk,
    /// The offset of the wall clock, in milliseconds.
    pub clock_off_ms: Arc<AtomicI64>,
    /// The extra latency of each sync, in milliseconds.
    pub slow_sync_ms: Arc<AtomicU64>,
    shared: Arc<Mutex<Shared>>,
}

#[derive(Default)]
struct Shared {
    errands: VecDeque<Errand>,
    is_asked_to_end: bool,
    ended: Option<Ended>,
    seen: Vec<(Duration, Status)>,
    last: BTreeMap<u64, Status>,
    catalog: Option<Arc<Catalog>>,
}

/// The outcome of a process that exited by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The process shut down on request. The flag is false if some task did not stop in time.
    InOrder(bool),
    /// The process exited because of this fatal error.
    Fatal(String),
}

struct SimClock {
    off_ms: Arc<AtomicI64>,
    /// The last simulated time that was read. It is returned when the clock is read outside any host.
    last: Mutex<Duration>,
}

impl Clock for SimClock {
    fn now_ms(&self) -> i64 {
        EPOCH_MS + self.monotonic().as_millis() as i64 + self.off_ms.load(Ordering::Relaxed)
    }

    fn monotonic(&self) -> Duration {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        *last = turmoil::sim_elapsed().unwrap_or(*last).max(*last);
        *last
    }
}

impl Body {
    /// Creates the handle of a member with an empty disk.
    pub fn new(member: Member, host: IpAddr) -> Body {
        Body {
            member,
            host,
            disk: MemDisk::new(),
            clock_off_ms: Arc::default(),
            slow_sync_ms: Arc::default(),
            shared: Arc::default(),
        }
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a task, which the process starts at its next status poll.
    pub fn send(&self, errand: Errand) {
        self.shared().errands.push_back(errand);
    }

    /// Requests a graceful shutdown, as SIGTERM does.
    pub fn ask_to_end(&self) {
        self.shared().is_asked_to_end = true;
    }

    /// Takes the process's outcome, if it exited by itself since the last call.
    pub fn take_ended(&self) -> Option<Ended> {
        self.shared().ended.take()
    }

    /// Takes the status changes of the member's groups since the last call.
    pub fn take_seen(&self) -> Vec<(Duration, Status)> {
        std::mem::take(&mut self.shared().seen)
    }

    /// Returns the status of the member's Raft groups at the last poll. The list is empty while the process is down.
    pub fn groups(&self) -> Vec<Status> {
        self.shared().last.values().cloned().collect()
    }

    /// Returns the cluster metadata that a coordinator had at the last poll, or `None` for a node.
    pub fn catalog(&self) -> Option<Arc<Catalog>> {
        self.shared().catalog.clone()
    }

    /// Clears the state of a process that has exited. Queued tasks and shutdown requests are discarded.
    pub fn forget_process(&self) {
        let mut shared = self.shared();
        *shared = Shared { seen: std::mem::take(&mut shared.seen), ..Shared::default() };
    }

    /// Builds the platform for a process on this host. It is valid until the disk's next crash.
    pub fn platform(&self, links: &Links, seed: u64) -> Platform {
        let slow = self.slow_sync_ms.clone();
        let chance = Mutex::new(Chance::of(seed, &format!("syncs of {}", self.member)));
        let slowness = *Chance::of(seed, &format!("disk of {}", self.member)).pick(SLOWNESS);
        Platform {
            clock: Arc::new(SimClock { off_ms: self.clock_off_ms.clone(), last: Mutex::default() }),
            disk: Arc::new(self.disk.process()),
            net: Arc::new(SimNet::new(self.host, links.clone())),
            threads: Threads::Inline,
            engine: Engine::Twin,
            descriptors: 1_024,
            sync_latency: Arc::new(move || {
                let mut chance = chance.lock().unwrap_or_else(PoisonError::into_inner);
                let took =
                    Duration::from_micros(slowness * (SYNC_US.start + chance.below(SYNC_US.end - SYNC_US.start)));
                took + Duration::from_millis(slow.load(Ordering::Relaxed))
            }),
        }
    }

    fn note(&self, groups: Vec<Group>) {
        let at = turmoil::sim_elapsed().unwrap_or_default();
        let mut shared = self.shared();
        let open: Vec<u64> = groups.iter().map(Group::id).collect();
        shared.last.retain(|group, _| open.contains(group));
        for group in groups {
            let status = group.status();
            let key = |status: &Status| {
                let log = (status.purged, status.snapshot, status.last_log, status.committed, status.applied);
                (status.term, status.role, log, status.membership_index)
            };
            let is_news = shared.last.get(&status.group).is_none_or(|before| key(before) != key(&status));
            if is_news {
                shared.seen.push((at, status.clone()));
                shared.last.insert(status.group, status);
            }
        }
    }

    fn end(&self, how: Ended) {
        self.shared().ended = Some(how);
    }
}

/// Runs a coordinator until its host crashes.
pub async fn run_coordinator(body: Body, settings: docent_coordinator::Settings, platform: Platform) {
    let supervisor = Supervisor::new();
    let coordinator = match Coordinator::start(settings, platform, supervisor.clone(), None).await {
        Ok(coordinator) => coordinator,
        Err(error) => return body.end(Ended::Fatal(format!("it does not start: {error}"))),
    };
    let catalog = coordinator.catalog();
    let groups = || {
        body.shared().catalog = Some(catalog.borrow().clone());
        vec![coordinator.group().clone()]
    };
    if let Some(why) = attend(&body, &supervisor, groups, None).await {
        return body.end(Ended::Fatal(why));
    }
    let is_orderly = coordinator.shutdown(SHUTDOWN).await;
    body.end(Ended::InOrder(is_orderly));
}

/// Runs a node until its host crashes.
pub async fn run_node(body: Body, settings: docent_node::Settings, platform: Platform) {
    let supervisor = Supervisor::new();
    let started = tokio::select! {
        started = Node::start(settings, platform, supervisor.clone(), None) => started,
        why = supervisor.wait_fatal() => return body.end(Ended::Fatal(why)),
    };
    let node = match started {
        Ok(node) => node,
        Err(error) => return body.end(Ended::Fatal(format!("it does not start: {error}"))),
    };
    if let Some(why) = attend(&body, &supervisor, || node.groups(), Some(node.gateway())).await {
        return body.end(Ended::Fatal(why));
    }
    let is_orderly = node.shutdown().await;
    body.end(Ended::InOrder(is_orderly));
}

/// Polls the Raft groups and runs host tasks. Returns the reason after a fatal error, or `None` when shutdown is
/// requested.
async fn attend(
    body: &Body,
    supervisor: &Supervisor,
    groups: impl Fn() -> Vec<Group>,
    gateway: Option<&Gateway>,
) -> Option<String> {
    // Tasks run concurrently with the polling, because a backup may wait for seconds while leaders change.
    let mut running = FuturesUnordered::new();
    let mut next_look = tokio::time::Instant::now() + LOOK;
    loop {
        tokio::select! {
            biased;
            why = supervisor.wait_fatal() => return Some(why),
            Some(()) = running.next() => continue,
            () = tokio::time::sleep_until(next_look) => {} // simulated: how often the state of raft is sampled
        }
        next_look = tokio::time::Instant::now() + LOOK;
        body.note(groups());
        let errands: Vec<Errand> = body.shared().errands.drain(..).collect();
        for errand in errands {
            if let Some(gateway) = gateway {
                running.push(errand(gateway.clone()));
            }
        }
        if body.shared().is_asked_to_end {
            return None;
        }
    }
}
