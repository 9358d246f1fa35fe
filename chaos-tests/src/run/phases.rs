//! Executes the phases of a run: injects the scheduled faults under load, heals them, and waits for the cluster to
//! recover.

use crate::run::gateway_tracker::GatewayTracker;
use crate::run::history_writer::{CheckedCollection, HistoryWriter};
use crate::run::process_backend::ProcessBackend;
use crate::run::topology::{self, ClusterTopology};
use crate::run::{RunOptions, audit, collections, describe_phase};
use crate::test_cluster::shim::MAX_SYNC_HOLD_MS;
use crate::workload::WorkloadRunner;
use anyhow::{Result, ensure};
use docent_checker::collections::IDLE_COLLECTION;
use docent_checker::history::{ClientCall, FaultRecord, HistoryRecord, Observation, ObservationKind};
use docent_checker::schedule::{Nemesis, NemesisAction};
use docent_checker::{
    BackendKind, ChaosScenario, ClusterRoles, Fault, FaultBackend, FaultKind, FaultLayer, FaultSchedule, FaultTarget,
    FaultTrigger, GroupName, InjectionResult, MemberName, RunPhase,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The pause between checks for a step that is due.
const TICK: Duration = Duration::from_millis(10);
/// The interval at which the backend's roles and logs are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time for which the cluster must stay healthy to count as recovered.
const MIN_HEALTHY_DURATION: Duration = Duration::from_secs(1);

/// The stall of a node's disk is recorded as this step plus the node's number, which no schedule reaches.
const FIRST_STALL_STEP: usize = 1_000_000;

/// The state of a run in progress.
pub(super) struct PhaseRunner<'a> {
    injector: FaultInjector<'a>,
    scenario: &'a ChaosScenario,
    options: RunOptions<'a>,
    /// The clients of each collection, beginning with the default one.
    clients: &'a [WorkloadRunner<'a>],
    last_polled: Instant,
    served: BTreeMap<GroupName, bool>,
    roles: ClusterRoles,
    /// The Raft groups, by collection name, whose leader has answered a poll since the faults were healed.
    led_groups: BTreeSet<(&'static str, GroupName)>,
}

/// Wraps a backend to record when each injection started and finished, and to report it to the gateway tracker.
struct FaultInjector<'a> {
    backend: &'a mut dyn ProcessBackend,
    history_writer: &'a HistoryWriter,
    gateway_tracker: &'a GatewayTracker,
    injection_times: VecDeque<InjectionTime>,
    /// The members whose stalled disks have been recorded as a fault that has not ended.
    stalled_members: BTreeSet<MemberName>,
}

/// When the injection of a fault started and finished, in microseconds since the start of the run.
struct InjectionTime {
    fault: Fault,
    started_us: u64,
    finished_us: u64,
}

impl FaultInjector<'_> {
    /// Records the start and the end of the stalls that triggers cause, so that the checkers know of them.
    fn record_stalls(&mut self) {
        let stalled = self.backend.stalled_members();
        let now_us = self.history_writer.now_us();
        for member in stalled.symmetric_difference(&self.stalled_members) {
            self.history_writer.write(HistoryRecord::Fault(FaultRecord {
                from_us: now_us,
                at_us: now_us,
                step: Some(FIRST_STALL_STEP + member.number as usize),
                fault: Fault::SlowSync { on: (*member).into(), ms: MAX_SYNC_HOLD_MS },
                is_end: !stalled.contains(member),
                result: InjectionResult::injected(format!("held the syncs of {member} in joint consensus"), [*member]),
            }));
        }
        self.stalled_members = stalled;
    }
}

impl FaultBackend for FaultInjector<'_> {
    fn kind(&self) -> BackendKind {
        self.backend.kind()
    }

    fn check_support(&self, kind: FaultKind) -> Result<(), String> {
        self.backend.check_support(kind)
    }

    fn cluster_roles(&mut self) -> ClusterRoles {
        self.backend.cluster_roles()
    }

    fn is_triggered(&mut self, trigger: &FaultTrigger) -> Result<bool, String> {
        let result = self.backend.is_triggered(trigger);
        self.record_stalls();
        result
    }

    fn inject(&mut self, fault: &Fault, seed: u64) -> InjectionResult {
        let roles = self.backend.cluster_roles();
        let from_us = self.history_writer.now_us();
        let result = self.gateway_tracker.track_injection(from_us, &roles, || {
            let result = self.backend.inject(fault, seed);
            (result.clone(), vec![(fault.clone(), result)])
        });
        let finished_us = self.history_writer.now_us();
        self.injection_times.push_back(InjectionTime { fault: fault.clone(), started_us: from_us, finished_us });
        self.record_stalls();
        result
    }
}

impl<'a> PhaseRunner<'a> {
    pub(super) fn new(
        backend: &'a mut dyn ProcessBackend,
        scenario: &'a ChaosScenario,
        options: RunOptions<'a>,
        history_writer: &'a HistoryWriter,
        gateway_tracker: &'a GatewayTracker,
        clients: &'a [WorkloadRunner<'a>],
    ) -> PhaseRunner<'a> {
        let injector = FaultInjector {
            backend,
            history_writer,
            gateway_tracker,
            injection_times: VecDeque::new(),
            stalled_members: BTreeSet::new(),
        };
        PhaseRunner {
            injector,
            scenario,
            options,
            clients,
            last_polled: Instant::now(),
            served: BTreeMap::new(),
            roles: ClusterRoles::default(),
            led_groups: BTreeSet::new(),
        }
    }

    /// Runs the phases that take place under load: baseline, chaos, heal and converge.
    pub(super) fn run_phases(&mut self, schedule: FaultSchedule) -> Result<()> {
        self.start_phase(RunPhase::Baseline);
        self.poll();
        self.wait_while(Duration::from_millis(self.scenario.phases.baseline_ms), |_| true);
        self.start_phase(RunPhase::Chaos);
        self.run_chaos(schedule);
        self.start_phase(RunPhase::Heal);
        let heal_everything = Fault::Heal { on: FaultTarget::All, layer: FaultLayer::Everything };
        let result = self.injector.inject(&heal_everything, self.options.seed);
        self.record_fault(NemesisAction { step: usize::MAX, fault: heal_everything, is_end: true, result });
        let healed_us = self.injector.history_writer.now_us();
        self.start_phase(RunPhase::Converge);
        self.write_to_idle_collection()?;
        self.converge(healed_us);
        ensure!(
            !self.injector.history_writer.is_full(),
            "the history is full: lower the request rates or shorten the run"
        );
        Ok(())
    }

    /// Records the cluster's final users, items, replica digests, events and logs. Does nothing if the run was
    /// cancelled.
    pub(super) fn audit(&mut self) -> Result<()> {
        if self.is_cancelled() {
            return Ok(());
        }
        self.start_phase(RunPhase::Audit);
        for clients in self.clients {
            let cluster = self.topology(clients.history_writer.collection)?;
            audit::read_users_and_items(clients);
            self.print_progress("audit: comparing the replicas");
            audit::record_digests(self.injector.backend, clients.history_writer, &cluster)?;
            self.print_progress("audit: exporting the events");
            audit::record_exported_events(self.injector.backend, clients.history_writer, self.options.prefix)?;
        }
        if self.scenario.cluster.has_collections {
            collections::record_temporary_collections(self.injector.gateway_tracker, self.injector.history_writer)?;
        }
        audit::record_logs(self.injector.backend, self.injector.history_writer);
        if self.scenario.workload.sends_feedback {
            self.clients[0].wait_for_equal_click_rates()?;
        }
        Ok(())
    }

    fn is_cancelled(&self) -> bool {
        self.options.is_cancelled.load(Ordering::SeqCst)
    }

    fn start_phase(&mut self, phase: RunPhase) {
        self.print_progress(&format!("{phase}: {}", describe_phase(phase)));
        self.injector.history_writer.record_phase(phase);
    }

    pub(super) fn print_progress(&self, message: &str) {
        if self.options.is_verbose {
            eprintln!("{:>7.1} s  {message}", self.injector.history_writer.now_us() as f64 / 1e6);
        }
    }

    /// Keeps polling the backend for as long as `condition` holds, but no longer than `limit`.
    fn wait_while(&mut self, limit: Duration, condition: impl Fn(&mut Self) -> bool) {
        let start = Instant::now();
        while start.elapsed() < limit && !self.is_cancelled() && condition(self) {
            self.poll_if_due();
            std::thread::sleep(TICK);
        }
    }

    /// Returns how much longer than planned the run may wait for a state, which a slow machine reaches later. A drill
    /// never keeps its faults for longer than it has announced.
    fn max_extension(&self) -> Duration {
        if self.injector.kind() == BackendKind::Drill {
            return Duration::ZERO;
        }
        Duration::from_millis(self.scenario.phases.converge_ms)
    }

    fn is_training(&mut self) -> bool {
        self.injector.is_triggered(&FaultTrigger::Training { percent: 0 }).unwrap_or(false)
    }

    /// Returns true if the clients have seen fewer model versions than the scenario expects.
    fn lacks_versions(&self) -> bool {
        let expected = self.scenario.expect.observations.get(&ObservationKind::Versions);
        let mut busy_clients = self.clients.iter().filter(|clients| !is_idle(clients));
        expected.is_some_and(|expected| busy_clients.any(|clients| clients.seen_version_count() < *expected))
    }

    fn run_chaos(&mut self, schedule: FaultSchedule) {
        let duration = Duration::from_millis(self.scenario.phases.chaos_ms);
        let max_extension = self.max_extension();
        self.clients.iter().for_each(WorkloadRunner::start_chaos);
        self.wait_while(max_extension, |runner| runner.clients.iter().any(WorkloadRunner::is_adding_items));

        let first_rollback = schedule.steps.iter().find(|step| step.fault == Fault::RollBack);
        let mut first_rollback_ms = first_rollback.map(|step| step.at_ms);
        let mut nemesis = Nemesis::new(schedule);
        let mut start = Instant::now();
        while start.elapsed() < duration + max_extension && !self.is_cancelled() {
            if start.elapsed() >= duration && !nemesis.is_waiting() && !self.lacks_versions() {
                break;
            }
            let now_ms = start.elapsed().as_millis() as u64;
            if first_rollback_ms.is_some_and(|at_ms| at_ms <= now_ms) {
                // There is nothing to roll back until the job has ended, so the schedule's clock stops.
                first_rollback_ms = None;
                let stopped_at = Instant::now();
                self.wait_while(max_extension, |runner| runner.is_training());
                start += stopped_at.elapsed();
            }
            let actions = nemesis.advance(&mut self.injector, now_ms);
            let has_changed = !actions.is_empty();
            for action in actions {
                self.record_fault(action);
            }
            if has_changed && !nemesis.is_waiting() {
                self.poll();
            }
            // Polling takes time, so skip it while a step waits for its trigger or is due within 100 ms.
            if !nemesis.is_waiting()
                && nemesis.next_due_ms().is_none_or(|next| next > start.elapsed().as_millis() as u64 + 100)
            {
                self.poll_if_due();
            }
            std::thread::sleep(TICK);
        }
        for action in nemesis.finish() {
            self.record_fault(action);
        }
    }

    fn record_fault(&mut self, action: NemesisAction) {
        let NemesisAction { step, fault, is_end, result } = action;
        let now_us = self.injector.history_writer.now_us();
        let (from_us, at_us) = match self.injector.injection_times.pop_front() {
            Some(time) if time.fault == fault => (time.started_us, time.finished_us),
            // The fault was never passed to the backend, so it has no duration.
            _ => (now_us, now_us),
        };
        self.print_progress(&format!("{fault}: {result}"));
        let step = Some(step).filter(|step| *step != usize::MAX);
        self.injector.history_writer.write(HistoryRecord::Fault(FaultRecord {
            from_us,
            at_us,
            step,
            fault,
            is_end,
            result,
        }));
    }

    fn poll_if_due(&mut self) {
        if self.last_polled.elapsed() > POLL_INTERVAL {
            self.poll();
        }
    }

    /// Polls the backend and records new log observations, role changes, and changes in whether a group has a running
    /// replica.
    fn poll(&mut self) {
        let FaultInjector { backend, history_writer, gateway_tracker, .. } = &mut self.injector;
        gateway_tracker.refresh(&backend.gateways(), history_writer.now_us());
        for observation in backend.observe() {
            history_writer.record_observation(observation);
        }
        let roles = backend.cluster_roles();
        let groups = roles.members.iter().flat_map(|role| &role.holds).copied();
        for group in groups.collect::<std::collections::BTreeSet<_>>() {
            let is_served = roles.members.iter().any(|role| role.is_up && role.holds.contains(&group));
            if self.served.insert(group, is_served).unwrap_or(true) != is_served {
                history_writer.record_observation(Observation::Served { group, is_served });
            }
        }
        self.led_groups.extend(led_groups(history_writer.collection, &roles));
        if roles != self.roles {
            history_writer.record_observation(Observation::Roles { roles: roles.clone() });
            self.roles = roles;
        }
        self.last_polled = Instant::now();
    }

    /// Sends the event after the faults that the liveness checker needs, and that rare writes might not include.
    fn write_to_idle_collection(&self) -> Result<()> {
        let Some(clients) = self.clients.iter().find(|clients| is_idle(clients)) else { return Ok(()) };
        let [event_id, user, item, event_type] = ["healed", "healed", "i0", "like"].map(str::to_owned);
        clients.send_until_acked(&[ClientCall::Event { event_id, user, item, event_type }])
    }

    /// Records the nodes' roles in the collections other than the default one, which the backend does not poll.
    fn record_roles_in_other_collections(&mut self) {
        for history_writer in self.clients[1..].iter().map(|clients| clients.history_writer) {
            let collection = history_writer.collection;
            let Ok(cluster) = self.topology(collection) else { continue };
            let mut roles = ClusterRoles::default();
            for (member, gateway) in self.injector.gateway_tracker.usable() {
                roles.members.push(cluster.node_role(collection, member, &gateway.addr, true));
            }
            self.led_groups.extend(led_groups(collection, &roles));
            history_writer.record_observation(Observation::Roles { roles });
        }
    }

    fn topology(&self, collection: CheckedCollection) -> Result<ClusterTopology> {
        let usable = self.injector.gateway_tracker.usable();
        topology::fetch_from_any(usable.iter().map(|(_, gateway)| gateway.addr.as_str()), collection)
    }

    /// Waits until the cluster has been continuously healthy for `MIN_HEALTHY_DURATION`. On timeout, records the reason
    /// as a note.
    fn converge(&mut self, healed_us: u64) {
        let duration = Duration::from_millis(self.scenario.phases.converge_ms);
        let start = Instant::now();
        let mut healthy_since = None;
        let mut last_reason = String::new();
        // Forget the roles, so that the next poll records them again. The checkers need the leaders after healing.
        self.roles = ClusterRoles::default();
        self.led_groups.clear();
        while start.elapsed() < duration && !self.is_cancelled() {
            self.poll_if_due();
            self.record_roles_in_other_collections();
            if let Some(reason) = self.clients.iter().find_map(|clients| self.not_converged_reason(clients, healed_us))
            {
                healthy_since = None;
                last_reason = reason;
            } else if healthy_since.get_or_insert_with(Instant::now).elapsed() > MIN_HEALTHY_DURATION {
                return;
            }
            std::thread::sleep(TICK * 5);
        }
        let text = format!("the cluster did not recover in time: {last_reason}");
        self.print_progress(&text);
        self.injector.history_writer.record_observation(Observation::Note { text });
    }

    /// Returns the first reason why the collection of these clients has not yet recovered, or `None` if it has.
    fn not_converged_reason(&self, clients: &WorkloadRunner<'_>, healed_us: u64) -> Option<String> {
        if !self.injector.gateway_tracker.are_all_healthy() {
            return Some("a node that was down is not ready".to_owned());
        }
        let unready =
            self.injector.gateway_tracker.usable().into_iter().find(|(_, gateway)| !gateway.client.is_ready());
        if let Some((member, _)) = unready {
            return Some(format!("{member} is not ready"));
        }
        let cluster = match self.topology(clients.history_writer.collection) {
            Ok(cluster) => cluster,
            Err(error) => return Some(format!("{error:#}")),
        };
        if let Some(shard) = cluster.shards.iter().find(|shard| shard.leader.is_none()) {
            return Some(format!("{} has no leader", shard.id));
        }
        // The checker needs the leader's own report, and a busy node can miss a poll.
        let collection = clients.history_writer.collection.name;
        if let Some(shard) = cluster.shards.iter().find(|shard| !self.led_groups.contains(&(collection, shard.id))) {
            return Some(format!("no node has reported that it leads {}", shard.id));
        }
        if let Some(shard) = cluster.shards.iter().find(|shard| shard.active_move.is_some()) {
            return Some(format!("a replica of {} is still moving", shard.id));
        }
        if let Some(shard) = cluster.shards.iter().find(|shard| shard.split.is_some()) {
            return Some(format!("{} is still being split", shard.id));
        }
        if let Some(shard) = cluster.shards.iter().find(|shard| cluster.is_under_replicated(shard)) {
            return Some(format!("{} has replicas on dead nodes", shard.id));
        }
        let is_unexpectedly_down = |node: &&topology::TopologyNode| {
            !node.is_alive && node.state != "removed" && !self.injector.gateway_tracker.is_lost_at(&node.query_addr)
        };
        if let Some(node) = cluster.nodes.iter().find(is_unexpectedly_down) {
            return Some(format!("the coordinators still report node {} as down", node.id));
        }
        // A shard that was split acknowledges nothing any more.
        let mut last_ack_us = clients.last_ack_us();
        last_ack_us.retain(|group, _| cluster.shards.iter().any(|shard| shard.id == *group));
        if self.scenario.workload.writes_per_s > 0.0
            && !is_idle(clients)
            && let Some((group, _)) = last_ack_us.into_iter().find(|(_, at_us)| *at_us < healed_us)
        {
            return Some(format!("{group} has not acknowledged an event since the faults were healed"));
        }
        None
    }
}

/// Returns a pair of the collection's name and the Raft group for each group that has a running leader in `roles`.
fn led_groups(collection: CheckedCollection, roles: &ClusterRoles) -> impl Iterator<Item = (&'static str, GroupName)> {
    let running_members = roles.members.iter().filter(|role| role.is_up);
    running_members.flat_map(|role| &role.leads).map(move |group| (collection.name, *group))
}

fn is_idle(clients: &WorkloadRunner<'_>) -> bool {
    clients.history_writer.collection.name == IDLE_COLLECTION
}
