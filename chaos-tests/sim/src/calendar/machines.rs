//! Three simulated machines whose wall clocks a run moves, with blocking calls to their public API.

use crate::cluster::{SimCluster, TICK};
use crate::http::{HttpClient, HttpFailure, HttpResponse, send_request};
use crate::links::MachineState;
use crate::log_capture::LogCapture;
use crate::member::EPOCH_MS;
use crate::result_slot::ResultSlot;
use crate::topology::{SimTopology, query_addr};
use crate::trace::RunTrace;
use anyhow::{Context, Result, bail, ensure};
use docent_checker::collections::DEFAULT_COLLECTION;
use docent_checker::history::{LogLevel, Observation};
use docent_checker::{GroupName, MemberName};
use docent_runtime::disk::CrashKind;
use docent_types::{CollectionId, DAY_MS};
use serde_json::Value;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Each machine runs the node and the coordinator that have its number.
pub(super) const MACHINES: [u32; 3] = [1, 2, 3];
/// The simulated time within which the cluster must do what a run waits for.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CLIENT_HOST: &str = "operator";

type HttpResult = Result<HttpResponse, HttpFailure>;

#[derive(Clone)]
struct PendingRequest {
    addr: String,
    method: &'static str,
    path: String,
    body: Option<Value>,
}

/// The cluster of a calendar run. Its simulated time advances only within these methods.
pub(super) struct CalendarCluster {
    cluster: SimCluster,
    /// The true number of days since the start.
    day: i64,
    /// The machine that gets all requests.
    gateway: u32,
    request: ResultSlot<PendingRequest>,
    response: ResultSlot<HttpResult>,
}

impl CalendarCluster {
    pub(super) fn new(seed: u64, verbose: Option<tracing::Level>) -> Result<CalendarCluster> {
        let trace = RunTrace::new(None);
        let log = LogCapture::default();
        log.install(trace.clone(), verbose);
        let topology = SimTopology { user_shards: 1, snapshot_entries: 200, ..SimTopology::default() };
        let mut cluster = SimCluster::new(topology, seed, trace, log)?;
        let request = ResultSlot::default();
        let response = ResultSlot::default();
        let client = cluster.http_client(CLIENT_HOST, DEFAULT_COLLECTION);
        cluster.add_client(CLIENT_HOST, send_requests(client, request.clone(), response.clone()));
        Ok(CalendarCluster { cluster, day: 0, gateway: 1, request, response })
    }

    pub(super) fn day(&self) -> i64 {
        self.day
    }

    /// Returns the true time in milliseconds since 1970.
    pub(super) fn now_ms(&self) -> i64 {
        EPOCH_MS + self.day * DAY_MS + self.cluster.now().as_millis() as i64
    }

    pub(super) fn log(&self, text: &str) {
        eprintln!("day {:>3} ({:>5.1} s): {text}", self.day, self.cluster.now().as_secs_f64());
    }

    /// Moves the true time and all wall clocks. A wrong clock stays as wrong as it was.
    pub(super) fn pass_days(&mut self, days: i64) {
        self.day += days;
        for machine in MACHINES {
            self.move_clock(machine, days);
        }
    }

    pub(super) fn move_clock(&self, machine: u32, days: i64) {
        for member in members_on(machine) {
            self.cluster.hosts[&member].handle.clock_offset_ms.fetch_add(days * DAY_MS, Ordering::Relaxed);
        }
    }

    /// Sends further requests to another machine than this one.
    pub(super) fn route_around(&mut self, machine: u32) {
        self.gateway = machine % MACHINES.len() as u32 + 1;
    }

    pub(super) fn leading_machine(&self, group: GroupName) -> Result<u32> {
        let roles = self.cluster.roles_in(CollectionId::DEFAULT);
        let leader = roles.members.iter().find(|role| role.leads.contains(&group));
        Ok(leader.with_context(|| format!("{group} has no leader"))?.member.number)
    }

    pub(super) fn stop(&mut self, members: &[MemberName]) {
        for member in members {
            self.log(&format!("{member} stops"));
            self.cluster.crash(*member, CrashKind::DropUnsynced, MachineState::NotListening);
        }
    }

    /// Starts the members that are stopped, and waits until all are up.
    pub(super) fn start_all(&mut self) -> Result<()> {
        for member in self.cluster.topology.members() {
            self.cluster.start(member);
        }
        let gateway = self.gateway;
        for machine in MACHINES {
            self.gateway = machine;
            self.get("/readyz")?;
        }
        self.gateway = gateway;
        self.log("all nodes are ready");
        Ok(())
    }

    /// Lets simulated time pass. Fails if a member panics or exits.
    pub(super) fn run_for(&mut self, duration: Duration) -> Result<()> {
        let end = self.cluster.now() + duration;
        while self.cluster.now() < end {
            self.cluster.tick()?;
        }
        for (_, _, observation) in std::mem::take(&mut self.cluster.observations) {
            if let Observation::Log { member, level: level @ (LogLevel::Error | LogLevel::Panic), line } = observation {
                let has_exited = self.cluster.hosts[&member].restart_at.is_some();
                ensure!(level != LogLevel::Panic && !has_exited, "{member}: {line}");
                self.log(&format!("{member} logs an error: {line}"));
            }
        }
        Ok(())
    }

    pub(super) fn get(&mut self, path: &str) -> Result<Value> {
        self.call("GET", path, None)
    }

    pub(super) fn post(&mut self, path: &str, body: Value) -> Result<Value> {
        self.call("POST", path, Some(body))
    }

    /// Returns the body of the response. The request is repeated while the cluster is unavailable.
    pub(super) fn call(&mut self, method: &'static str, path: &str, body: Option<Value>) -> Result<Value> {
        let addr = query_addr(self.cluster.hosts[&MemberName::node(self.gateway)].handle.ip);
        let request = PendingRequest { addr, method, path: path.to_owned(), body };
        let deadline = self.cluster.now() + TIMEOUT;
        loop {
            match self.send_once(request.clone())? {
                Ok(HttpResponse { status: 200, body }) => return Ok(body),
                Ok(HttpResponse { status: 429 | 503 | 504, .. }) | Err(_) if self.cluster.now() < deadline => {}
                Ok(HttpResponse { status, body }) => bail!("{method} {path} got status {status}: {body}"),
                Err(failure) => bail!("{method} {path} got no response: {}", failure.kind),
            }
            self.run_for(POLL_INTERVAL)?;
        }
    }

    fn send_once(&mut self, request: PendingRequest) -> Result<HttpResult> {
        self.request.fill(request);
        loop {
            self.run_for(TICK)?;
            if let Some(response) = self.response.take() {
                return Ok(response);
            }
        }
    }

    /// Polls `path`, and returns the first response that is as awaited. `goal` completes "timed out waiting until".
    pub(super) fn wait_until(&mut self, goal: &str, path: &str, is_reached: impl Fn(&Value) -> bool) -> Result<Value> {
        let deadline = self.cluster.now() + TIMEOUT;
        while self.cluster.now() < deadline {
            let response = self.get(path)?;
            if is_reached(&response) {
                return Ok(response);
            }
            self.run_for(POLL_INTERVAL)?;
        }
        bail!("timed out waiting until {goal}")
    }
}

pub(super) fn members_on(machine: u32) -> [MemberName; 2] {
    [MemberName::node(machine), MemberName::coordinator(machine)]
}

/// Returns the elements of a JSON array, or none for any other value.
pub(super) fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Returns true if some object of a JSON array has this value in `field`.
pub(super) fn has_element(array: &Value, field: &str, value: &str) -> bool {
    elements(array).iter().any(|element| element[field] == value)
}

async fn send_requests(client: HttpClient, request: ResultSlot<PendingRequest>, response: ResultSlot<HttpResult>) {
    loop {
        if let Some(PendingRequest { addr, method, path, body }) = request.take() {
            response.fill(send_request(&client, &addr, method, &path, body.as_ref(), TIMEOUT).await);
        }
        tokio::time::sleep(TICK).await; // simulated: requests are made between ticks, where no task can wake this one
    }
}
