//! Executes one simulated run: bootstraps a cluster, applies load, injects faults, heals them, and audits the data.

use crate::cluster::{SimCluster, TICK};
use crate::identity::IdentityClient;
use crate::log_capture::LogCapture;
use crate::member::{collection_id, in_collection};
use crate::metadata_client::{self, MetadataClient};
use crate::operator::{OperatorQueue, OperatorRequest, OperatorResult};
use crate::recorder::{HistoryRecorder, to_micros};
use crate::result_slot::ResultSlot;
use crate::rng::SimRng;
use crate::theme::CHAOS_MS;
use crate::topology::{MAX_ELECTION_TIMEOUT_MS, SimTopology};
use crate::trace::{RunTrace, TraceDigest};
use crate::workload::{self, ITEM_COUNT, SimClient};
use crate::{audit, collections};
use anyhow::{Context, Result, bail};
use docent_checker::backend::{BackendKind, FaultBackend, InjectionResult, RunPhase};
use docent_checker::collections::{DEFAULT_COLLECTION, IDLE_COLLECTION, TEMPORARY_COLLECTIONS, own_item_events};
use docent_checker::fault::{Fault, FaultLayer};
use docent_checker::history::{
    CallOutcome, ClientCall, FaultRecord, HISTORY_FORMAT_VERSION, HistoryHeader, Observation, ObservationKind,
    PhaseRecord,
};
use docent_checker::schedule::Nemesis;
use docent_checker::target::{ClusterRoles, FaultTarget};
use docent_checker::{FaultSchedule, History, MemberName};
use docent_types::codec::FORMAT_VERSION;
use docent_types::collection::CollectionId;
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The time within which all nodes must become ready. Otherwise the run is reported as stuck.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(40);
const BASELINE_DURATION: Duration = Duration::from_secs(2);
/// The length of the converge phase. The liveness checker allows four maximum election timeouts plus one second, and
/// the load continues a little longer than that.
const CONVERGE_DURATION: Duration = Duration::from_millis(4 * MAX_ELECTION_TIMEOUT_MS + 3_000);
/// The length of the converge phase after a disaster, whose recovery has already ended by then.
const DISASTER_CONVERGE_DURATION: Duration = Duration::from_secs(4);
/// A fault starts and ends up to a tick late. After a disaster it must still end by itself, because nothing is healed
/// before the recovery, which waits for stopped nodes.
const LAST_FAULT_MARGIN_MS: u64 = 100;
/// The time allowed for recoveries to end after the last step of the schedule.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for an audit step. A cluster that needs longer is unhealthy.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(40);
/// The time allowed for repairs, moves and Raft snapshots to finish after the clients have stopped.
const QUIESCENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for which the cluster must have no pending work to count as quiescent.
const QUIET_PERIOD: Duration = Duration::from_millis(1_500);

/// The interval between attempts to finalize an upgrade, which fail while a member is down.
const FINALIZE_INTERVAL: Duration = Duration::from_secs(2);

/// The sampling interval for roles. Unchanged roles are still recorded every `ROLES_RECORD_INTERVAL`.
const ROLES_POLL_INTERVAL: Duration = Duration::from_millis(50);
const ROLES_RECORD_INTERVAL: Duration = Duration::from_millis(1_000);

/// The inputs of a run.
#[derive(Clone, Debug)]
pub struct SimPlan {
    /// Determines every random choice of the run.
    pub seed: u64,
    pub topology: SimTopology,
    pub schedule: FaultSchedule,
    /// The file to write the trace to.
    pub trace: Option<std::path::PathBuf>,
    /// If set, the members' logs are printed at this level.
    pub verbose: Option<tracing::Level>,
}

/// The result of a run.
#[derive(Debug)]
pub struct SimResult {
    /// Everything that happened, for the checkers.
    pub history: History,
    /// The number of trace lines, and the trace's digest.
    pub trace: TraceDigest,
    /// Length of the run in simulated time.
    pub simulated_time: Duration,
    /// The reason the run could not finish, if any. This counts as a violation too.
    pub stuck_reason: Option<String>,
}

struct SimRun {
    cluster: SimCluster,
    recorder: HistoryRecorder,
    operator: OperatorQueue,
    should_start: Rc<Cell<bool>>,
    is_healed: Rc<Cell<bool>>,
    should_stop: Rc<Cell<bool>>,
    /// The permanently lost nodes, which the clients of the workload stop calling once faults are healed.
    lost_nodes: Rc<RefCell<Vec<MemberName>>>,
    running_clients: Rc<Cell<u32>>,
    /// Tells the identity clients to begin their audits.
    begin_identity_audit: Rc<Cell<bool>>,
    identity_audits: Vec<ResultSlot<Result<(), String>>>,
    /// The time at which the cluster's roles were last recorded, and those roles in each collection.
    last_roles: (Duration, Vec<(CollectionId, ClusterRoles)>),
}

/// Runs the plan in this process. The run is reproducible only if [`crate::determinism`] is active for its seed.
///
/// # Errors
/// Fails if the simulation itself breaks. Violations by Docent are reported in the [`SimResult`] instead.
pub fn run(plan: &SimPlan) -> Result<SimResult> {
    let file = plan.trace.as_ref().map(std::fs::File::create).transpose().context("create the trace file")?;
    let trace = RunTrace::new(file);
    let log = LogCapture::default();
    log.install(trace.clone(), plan.verbose);
    let topology = plan.topology.clone();
    let cluster = SimCluster::new(topology.clone(), plan.seed, trace.clone(), log)?;
    let mut run = SimRun {
        cluster,
        recorder: HistoryRecorder::new(header(plan, DEFAULT_COLLECTION)),
        operator: OperatorQueue::default(),
        should_start: Rc::default(),
        is_healed: Rc::default(),
        should_stop: Rc::default(),
        lost_nodes: Rc::default(),
        running_clients: Rc::default(),
        begin_identity_audit: Rc::default(),
        identity_audits: Vec::new(),
        last_roles: Default::default(),
    };
    run.add_operator();
    for collection in topology.busy_collections() {
        run.add_clients(collection, plan.seed);
        run.add_identity_client(collection, plan.seed);
        if topology.has_disaster {
            run.add_metadata_client(collection, plan.seed);
        }
    }
    if topology.has_collections {
        run.recorder.in_collection(IDLE_COLLECTION).record_header(header(plan, IDLE_COLLECTION));
        run.add_idle_client(plan.seed);
        run.add_lifecycle_clients(plan.seed);
    }
    if topology.has_pause_client {
        let name = "pause-client";
        let client = run.new_client(name, DEFAULT_COLLECTION, topology.clients + 1, plan.seed);
        run.add_load(name, client.take_down_during_pauses());
    }
    let stuck_reason = run.run_phases(&plan.schedule)?;
    run.forward_pending();
    for (kind, count) in std::mem::take(&mut run.cluster.observation_counts) {
        run.recorder.observe(run.cluster.now(), Observation::Counter { counter: kind, count });
    }
    run.close_logs();
    let simulated_time = run.cluster.now();
    Ok(SimResult { history: run.recorder.finish(), trace: trace.digest(), simulated_time, stuck_reason })
}

fn header(plan: &SimPlan, collection: &str) -> HistoryHeader {
    let topology = &plan.topology;
    let (user_shards, item_shards) = topology.shard_counts(collection);
    HistoryHeader {
        format: HISTORY_FORMAT_VERSION,
        backend: BackendKind::Sim,
        scenario: "sim".to_owned(),
        seed: plan.seed,
        schedule: plan.schedule.to_string(),
        nodes: topology.nodes,
        coordinators: topology.coordinators,
        replication: topology.replication,
        user_shards,
        item_shards,
        election_timeout_max_ms: MAX_ELECTION_TIMEOUT_MS,
    }
}

/// Returns the name of a client's host, which also selects its random numbers.
fn host_name(collection: &str, role: &str) -> String {
    if collection == DEFAULT_COLLECTION { role.to_owned() } else { format!("{collection}-{role}") }
}

impl SimRun {
    fn add_operator(&mut self) {
        let http_client = self.cluster.http_client("operator", DEFAULT_COLLECTION);
        let operator = self.operator.clone().run(http_client, self.cluster.gateways());
        self.cluster.add_client("operator", operator);
    }

    /// Adds a host that begins `work` with the load. The audit waits for it to end.
    fn add_load(&mut self, name: &str, work: impl Future<Output = ()> + 'static) {
        let should_start = self.should_start.clone();
        let running_clients = self.running_clients.clone();
        running_clients.set(running_clients.get() + 1);
        self.cluster.add_client(name, async move {
            wait_for(&should_start).await;
            work.await;
            running_clients.set(running_clients.get() - 1);
        });
    }

    fn add_clients(&mut self, collection: &'static str, seed: u64) {
        let has_collections = self.cluster.topology.has_collections;
        for number in 0..self.cluster.topology.clients {
            let name = host_name(collection, &format!("client-{number}"));
            let mut client = self.new_client(&name, collection, number, seed);
            self.add_load(&name, async move {
                if number == 0 {
                    client.prepare().await;
                } else if number == 1 && has_collections {
                    client.send_events(own_item_events(collection)).await;
                }
                client.run().await;
            });
        }
    }

    fn add_idle_client(&mut self, seed: u64) {
        let name = "idle-client";
        let mut client = self.new_client(name, IDLE_COLLECTION, 0, seed);
        let is_healed = self.is_healed.clone();
        self.add_load(name, async move {
            client.prepare().await;
            client.send_events(own_item_events(IDLE_COLLECTION)).await;
            collections::run_idle_client(client, &is_healed).await;
        });
    }

    fn add_lifecycle_clients(&mut self, seed: u64) {
        // A disaster comes within a few seconds, and most steps should precede it.
        let max_pause_ms = if self.cluster.topology.has_disaster { 2_000 } else { CHAOS_MS / 2 };
        for (collection, steps) in TEMPORARY_COLLECTIONS {
            let name = host_name(collection, "client");
            let client = self.new_client(&name, DEFAULT_COLLECTION, 0, seed);
            self.add_load(&name, collections::run_lifecycle(client, collection, steps, max_pause_ms));
        }
    }

    fn add_identity_client(&mut self, collection: &'static str, seed: u64) {
        let name = &host_name(collection, "identity-client");
        let client = IdentityClient {
            http_client: self.cluster.http_client(name, collection),
            gateways: self.cluster.gateways(),
            nodes: self.cluster.nodes().iter().map(|node| self.cluster.hosts[node].handle.clone()).collect(),
            recorder: self.recorder.in_collection(collection),
            rng: RefCell::new(SimRng::for_purpose(seed, name)),
            // Take no backups under load if there is a slow link. Its bandwidth suffices only for replication, which
            // backups of whole shards would starve.
            takes_snapshots_under_load: self.cluster.topology.slow_link.is_none(),
            ids: RefCell::default(),
        };
        let should_start = self.should_start.clone();
        let should_stop = self.should_stop.clone();
        let running_clients = self.running_clients.clone();
        let begin_audit = self.begin_identity_audit.clone();
        let audit = ResultSlot::default();
        self.identity_audits.push(audit.clone());
        running_clients.set(running_clients.get() + 1);
        self.cluster.add_client(name, async move {
            wait_for(&should_start).await;
            client.run(&should_stop).await;
            running_clients.set(running_clients.get() - 1);
            wait_for(&begin_audit).await;
            audit.fill(client.audit().await);
        });
    }

    fn add_metadata_client(&mut self, collection: &'static str, seed: u64) {
        let name = host_name(collection, "metadata-client");
        let nodes = self.cluster.nodes().iter().map(|node| self.cluster.hosts[node].handle.clone()).collect();
        let client = self.new_client(&name, collection, self.cluster.topology.clients + 1, seed);
        self.add_load(&name, MetadataClient::new(client, nodes).run());
    }

    fn new_client(&self, name: &str, collection: &'static str, number: u32, seed: u64) -> SimClient {
        SimClient {
            number,
            http_client: self.cluster.http_client(name, collection),
            gateways: self.cluster.gateways(),
            links: self.cluster.links.clone(),
            recorder: self.recorder.in_collection(collection),
            rng: SimRng::for_purpose(seed, name),
            long_attribute_count: self.cluster.topology.long_attribute_count,
            should_stop: self.should_stop.clone(),
            lost_nodes: self.lost_nodes.clone(),
            acked: Default::default(),
        }
    }

    /// Runs all phases. Returns the reason if the run got stuck.
    fn run_phases(&mut self, schedule: &FaultSchedule) -> Result<Option<String>> {
        let nodes = self.cluster.topology.nodes as usize;
        let operator = self.operator.clone();
        if !self.tick_until(BOOTSTRAP_TIMEOUT, |_| operator.ready_count() == nodes)? {
            return Ok(Some(format!(
                "the cluster did not bootstrap: {} of {nodes} nodes are ready",
                operator.ready_count()
            )));
        }
        if self.cluster.topology.has_upgrade {
            self.cluster.upgrade_coordinators();
            let can_finalize = |cluster: &SimCluster| {
                cluster.moves.cluster_metadata().finalization_obstacles(FORMAT_VERSION).is_empty()
            };
            if !self.tick_until(BOOTSTRAP_TIMEOUT, can_finalize)? {
                return Ok(Some("not every member reports the new format".to_owned()));
            }
        }
        let has_collections = self.cluster.topology.has_collections;
        if has_collections && let Some(reason) = self.create_collections()? {
            return Ok(Some(format!("the collections cannot be created: {reason}")));
        }
        self.start_phase(RunPhase::Baseline);
        self.should_start.set(true);
        self.tick_until(BASELINE_DURATION, |_| false)?;
        // Train a first model as the faults start, because no response is personalized without one. There is no
        // holdout: the clients' likes are random, and a version that failed to beat popularity would need manual
        // activation. A disaster's schedule starts its own job, because this one would delay the splits before it.
        if !self.cluster.topology.has_disaster {
            let settings = json!({ "dim": 8, "epochs": 3, "holdout": 0.0, "seed": schedule.seed });
            let request = OperatorRequest::new("/v1/jobs", settings);
            for collection in self.cluster.topology.busy_collections() {
                self.operator.submit(OperatorRequest { collection, ..request.clone() });
            }
        }
        self.start_phase(RunPhase::Chaos);
        self.run_chaos_phase(schedule)?;
        if let Some(reason) = self.wait_for_recoveries()? {
            return Ok(Some(reason));
        }
        self.start_phase(RunPhase::Heal);
        self.heal();
        self.tell_clients_of_lost_nodes();
        self.tick_until(Duration::from_millis(100), |_| false)?;
        self.start_phase(RunPhase::Converge);
        self.is_healed.set(true);
        let has_disaster = self.cluster.topology.has_disaster;
        let converge_duration = if has_disaster { DISASTER_CONVERGE_DURATION } else { CONVERGE_DURATION };
        self.tick_until(converge_duration, |_| false)?;
        self.finalize_upgrade();
        self.should_stop.set(true);
        let running_clients = self.running_clients.clone();
        if !self.tick_until(AUDIT_TIMEOUT, |_| running_clients.get() == 0)? {
            bail!("{} client(s) did not stop in time", running_clients.get());
        }
        self.wait_until_quiescent()?;
        self.start_phase(RunPhase::Audit);
        if has_disaster || has_collections {
            for collection in self.cluster.topology.busy_collections() {
                if let Some(reason) = self.audit_metadata(collection)? {
                    return Ok(Some(reason));
                }
            }
        }
        Ok(self.audit()?.or_else(|| self.cluster.replica_of_deleted_collection()))
    }

    /// Creates the second and the idle collection. Returns the reason if that fails.
    fn create_collections(&mut self) -> Result<Option<String>> {
        let name = "collection-creator";
        let client = self.new_client(name, DEFAULT_COLLECTION, 0, 0);
        let creation = collections::create_collections(client, self.cluster.topology.clone());
        let slot = ResultSlot::default();
        let outcome = slot.clone();
        self.cluster.add_client(name, async move { outcome.fill(creation.await) });
        Ok(self.wait(&slot)?.map_or_else(|| Some("not every node knows them".to_owned()), Result::err))
    }

    /// Stops the clients from calling nodes that no longer exist, which could get all of a shard's few writes after
    /// healing.
    fn tell_clients_of_lost_nodes(&self) {
        let survivors = self.cluster.nodes();
        let all_nodes = self.cluster.gateways().into_iter().map(|(member, _)| member);
        *self.lost_nodes.borrow_mut() = all_nodes.filter(|member| !survivors.contains(member)).collect();
    }

    /// Waits for the recoveries that the schedule has started. Returns the reason if one fails or does not end.
    fn wait_for_recoveries(&mut self) -> Result<Option<String>> {
        if self.cluster.recoveries.running().is_some() {
            self.tick_until(RECOVERY_TIMEOUT, |cluster| {
                cluster.recoveries.running().is_none() || cluster.recoveries.failure.is_some()
            })?;
        }
        let unfinished = self.cluster.recoveries.running().map(|fault| format!("`{fault}` did not end"));
        Ok(self.cluster.recoveries.failure.take().or(unfinished))
    }

    /// Records each node's cluster metadata. Returns the reason if the recovered coordinators do not work.
    fn audit_metadata(&mut self, collection: &'static str) -> Result<Option<String>> {
        let name = &host_name(collection, "metadata-auditor");
        let nodes = self.cluster.nodes();
        let mut client = self.new_client(name, collection, self.cluster.topology.clients + 1, 0);
        client.gateways.retain(|(member, _)| nodes.contains(member));
        let slot: ResultSlot<Result<(), String>> = ResultSlot::default();
        let outcome = slot.clone();
        self.cluster.add_client(name, async move { outcome.fill(metadata_client::audit(client).await) });
        Ok(match self.wait(&slot)? {
            Some(Ok(())) => self.cluster.coordinator_yet_to_rejoin().map(|member| format!("{member} has not rejoined")),
            Some(Err(reason)) => Some(format!("the audit of the cluster metadata failed: {reason}")),
            None => Some("the audit of the cluster metadata timed out".to_owned()),
        })
    }

    /// Records each member's final log line count, which tells the checkers that the whole log was captured.
    fn close_logs(&mut self) {
        let now = self.cluster.now();
        for member in self.cluster.hosts.keys() {
            let lines = self.recorder.log_line_count(*member);
            self.recorder.observe(now, Observation::LogEnd { member: *member, lines });
        }
    }

    fn start_phase(&mut self, phase: RunPhase) {
        let now = self.cluster.now();
        self.cluster.record_trace("phase", format_args!("{phase}"));
        self.recorder.record_phase(PhaseRecord { at_us: to_micros(now), phase });
    }

    /// Advances the simulation until the condition holds or the timeout expires. Returns true if the condition was met.
    fn tick_until(&mut self, timeout: Duration, condition: impl Fn(&SimCluster) -> bool) -> Result<bool> {
        let end = self.cluster.now() + timeout;
        while self.cluster.now() < end {
            self.tick()?;
            if condition(&self.cluster) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn tick(&mut self) -> Result<()> {
        self.cluster.tick()?;
        for record in self.cluster.finish_recoveries() {
            self.recorder.record_fault(record);
        }
        self.forward_pending();
        let now = self.cluster.now();
        if now.as_millis().is_multiple_of(ROLES_POLL_INTERVAL.as_millis()) {
            let ids = self.cluster.moves.cluster_metadata().collections.iter().map(|collection| collection.id);
            let checked_ids = ids.filter(|id| self.recorder_of(*id).is_some());
            let roles: Vec<_> = checked_ids.map(|id| (id, self.cluster.roles_in(id))).collect();
            if roles != self.last_roles.1 || now >= self.last_roles.0 + ROLES_RECORD_INTERVAL {
                for (id, roles) in roles.clone() {
                    self.cluster.observations.push((now, id, Observation::Roles { roles }));
                }
                self.last_roles = (now, roles);
            }
        }
        Ok(())
    }

    /// Returns the recorder of a collection, or `None` for a temporary one, which has no history.
    fn recorder_of(&self, id: CollectionId) -> Option<HistoryRecorder> {
        let metadata = self.cluster.moves.cluster_metadata();
        let name = self.cluster.topology.collections().iter().find(|name| collection_id(metadata, name) == Some(id))?;
        Some(self.recorder.in_collection(name))
    }

    /// Forwards new requests to the operator, and records finished requests and new observations in the history.
    fn forward_pending(&mut self) {
        for request in std::mem::take(&mut self.cluster.operator_requests) {
            self.operator.submit(request);
        }
        let now = self.cluster.now();
        for result in self.operator.take_results() {
            let OperatorResult { request, sent_at, error } = result;
            let OperatorRequest { fault, collection, path, body } = request;
            let description = format!("POST {path} {body}: {}", error.as_deref().unwrap_or("done"));
            self.cluster.record_trace("order", format_args!("{description}"));
            let Some(fault) = fault else {
                self.recorder.in_collection(collection).observe(now, Observation::Note { text: description });
                continue;
            };
            let result = match error {
                None => InjectionResult::injected(description, []),
                Some(_) => InjectionResult::indeterminate(description),
            };
            let from_us = to_micros(sent_at);
            let at_us = to_micros(now);
            self.recorder.record_fault(FaultRecord { from_us, at_us, step: None, fault, is_end: false, result });
        }
        for (observed_at, collection, observation) in std::mem::take(&mut self.cluster.observations) {
            if let Some(recorder) = self.recorder_of(collection) {
                recorder.observe(observed_at, observation);
            }
        }
    }

    fn run_chaos_phase(&mut self, schedule: &FaultSchedule) -> Result<()> {
        let started = self.cluster.now();
        let mut nemesis = Nemesis::new(schedule.clone());
        let min_length_ms =
            if self.cluster.topology.has_disaster { schedule.length_ms() + LAST_FAULT_MARGIN_MS } else { CHAOS_MS };
        let length = Duration::from_millis(min_length_ms.max(schedule.length_ms()));
        // Every other seed starts a purge, at a point in the faults that varies with the seed.
        let purge_eighths = (schedule.seed / 2 % 6 + 1) as u32;
        let mut purge_at = schedule.seed.is_multiple_of(2).then_some(started + length * purge_eighths / 8);
        let mut finalize_at = started + length * (schedule.seed % 4) as u32 / 8;
        while self.cluster.now() < started + length {
            self.tick()?;
            let now = self.cluster.now();
            if purge_at.take_if(|purge_at| *purge_at <= now).is_some() {
                self.operator.submit(OperatorRequest::new("/v1/purges", json!({})));
            }
            if now >= finalize_at {
                self.finalize_upgrade();
                finalize_at = now + FINALIZE_INTERVAL;
            }
            let actions = nemesis.advance(&mut self.cluster, (now - started).as_millis() as u64);
            self.record_nemesis_actions(actions);
        }
        let unfired_actions = nemesis.finish();
        self.record_nemesis_actions(unfired_actions);
        Ok(())
    }

    /// Asks to finalize the upgrade, unless that has been done. The migration of the events follows it.
    fn finalize_upgrade(&self) {
        if self.cluster.topology.has_upgrade && self.cluster.moves.cluster_metadata().format() < FORMAT_VERSION {
            self.operator.submit(OperatorRequest::new("/v1/upgrade:finalize", json!({})));
        }
    }

    fn record_nemesis_actions(&mut self, actions: Vec<docent_checker::schedule::NemesisAction>) {
        let at_us = to_micros(self.cluster.now());
        for docent_checker::schedule::NemesisAction { step, fault, is_end, result } in actions {
            self.recorder.record_fault(FaultRecord { from_us: at_us, at_us, step: Some(step), fault, is_end, result });
        }
    }

    fn heal(&mut self) {
        let at_us = to_micros(self.cluster.now());
        for layer in [FaultLayer::Disk, FaultLayer::Clock, FaultLayer::Network, FaultLayer::Process] {
            let fault = Fault::Heal { on: FaultTarget::All, layer };
            let result = self.cluster.inject(&fault, 0);
            self.recorder.record_fault(FaultRecord { from_us: at_us, at_us, step: None, fault, is_end: true, result });
        }
        let lost = self.cluster.links.retransmitted_count();
        self.cluster.count(ObservationKind::MessagesLost, lost);
        let queued = self.cluster.links.queued_count();
        self.cluster.count(ObservationKind::MessagesQueued, queued);
    }

    /// Waits until the cluster is quiescent. After a timeout the run continues, and the checkers examine the state as
    /// it is.
    fn wait_until_quiescent(&mut self) -> Result<()> {
        let end = self.cluster.now() + QUIESCENCE_TIMEOUT;
        let mut last_busy_at = self.cluster.now();
        let mut last_reason = String::new();
        while self.cluster.now() < end && self.cluster.now() < last_busy_at + QUIET_PERIOD {
            // Poll at the same interval at which roles are sampled.
            self.tick_until(ROLES_POLL_INTERVAL, |_| false)?;
            if let Some(reason) = self.cluster.pending_work() {
                last_busy_at = self.cluster.now();
                last_reason = reason;
            }
        }
        if self.cluster.now() >= end {
            let now = self.cluster.now();
            let text = format!(
                "the cluster is not quiescent {} s after the last call: {last_reason}",
                QUIESCENCE_TIMEOUT.as_secs()
            );
            self.cluster.record_trace("unrest", format_args!("{text}"));
            self.recorder.observe(now, Observation::Note { text });
        }
        Ok(())
    }

    fn audit(&mut self) -> Result<Option<String>> {
        let nodes = self.cluster.nodes().len();
        let operator = self.operator.clone();
        let initial_poll_count = self.operator.poll_count();
        if !self.tick_until(AUDIT_TIMEOUT, |_| {
            operator.poll_count() > initial_poll_count + 1 && operator.ready_count() == nodes
        })? {
            return Ok(Some(format!(
                "only {} of {nodes} nodes became ready after all faults were healed",
                operator.ready_count()
            )));
        }
        self.begin_identity_audit.set(true);
        for collection in self.cluster.topology.collections() {
            self.read_everything(collection)?;
        }
        for identity_audit in self.identity_audits.clone() {
            match self.wait_with_timeout(AUDIT_TIMEOUT, &identity_audit)? {
                Some(Ok(())) => {}
                Some(Err(reason)) => return Ok(Some(reason)),
                None => return Ok(Some("the audit of merged users timed out".to_owned())),
            }
        }
        for collection in self.cluster.topology.collections() {
            if let Some(reason) = self.export(collection)? {
                return Ok(Some(format!("the events of collection {collection} cannot be exported: {reason}")));
            }
        }
        Ok(self.compare_replicas()?.map(|reason| format!("the replicas cannot be compared: {reason}")))
    }

    /// Reads every user and item through random gateways, so that the history contains their final state.
    fn read_everything(&mut self, collection: &'static str) -> Result<()> {
        let name = host_name(collection, "auditor");
        let is_done = Rc::new(Cell::new(false));
        let mut client = self.new_client(&name, collection, self.cluster.topology.clients, 0);
        let done = is_done.clone();
        self.cluster.add_client(&name, async move {
            let users = workload::users().map(|user| ClientCall::ReadUser { user });
            let items = (0..ITEM_COUNT).map(|number| ClientCall::ReadItem { item: workload::item(number) });
            for call in users.chain(items) {
                for _ in 0..5 {
                    if matches!(client.call(call.clone()).await, CallOutcome::Ok(_)) {
                        break;
                    }
                }
            }
            done.set(true);
        });
        self.tick_until(AUDIT_TIMEOUT, |_| is_done.get()).map(drop)
    }

    /// Exports all events through the first node that can, and records them. If none can, returns the last reason.
    fn export(&mut self, collection: &'static str) -> Result<Option<String>> {
        let mut last_error = String::new();
        for node in self.cluster.nodes() {
            let slot = ResultSlot::default();
            self.cluster.send_task(node, in_collection(collection, audit::export_task(slot.clone())));
            match self.wait(&slot)? {
                Some(Ok(events)) => {
                    self.cluster.record_exported_events(&self.recorder.in_collection(collection), &events);
                    return Ok(None);
                }
                Some(Err(reason)) => last_error = reason,
                None => last_error = format!("{node} did not respond"),
            }
        }
        Ok(Some(last_error))
    }

    /// Records the replicas' digests through the first node that can compare them. If none can, returns the last
    /// reason.
    fn compare_replicas(&mut self) -> Result<Option<String>> {
        let mut last_error = String::new();
        for node in self.cluster.nodes() {
            let slot = ResultSlot::default();
            self.cluster.send_task(node, audit::compare_replicas_task(slot.clone()));
            match self.wait(&slot)? {
                Some(Ok(digests)) => {
                    self.cluster.record_digests(&digests);
                    return Ok(None);
                }
                Some(Err(reason)) => last_error = reason,
                None => last_error = format!("{node} did not respond"),
            }
        }
        Ok(Some(last_error))
    }

    fn wait<T>(&mut self, slot: &ResultSlot<T>) -> Result<Option<T>> {
        self.wait_with_timeout(Duration::from_secs(12), slot)
    }

    fn wait_with_timeout<T>(&mut self, timeout: Duration, slot: &ResultSlot<T>) -> Result<Option<T>> {
        let end = self.cluster.now() + timeout;
        while self.cluster.now() < end {
            self.tick()?;
            if let Some(result) = slot.take() {
                return Ok(Some(result));
            }
        }
        Ok(None)
    }
}

async fn wait_for(flag: &Cell<bool>) {
    while !flag.get() {
        tokio::time::sleep(TICK).await; // simulated: the flag is set between ticks, where no task can wake this one
    }
}
