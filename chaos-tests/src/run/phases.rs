//! Executes the phases of a run: injects the scheduled faults under load, heals them, and waits for the cluster to
//! recover.

use crate::run::gateway_tracker::GatewayTracker;
use crate::run::history_writer::HistoryWriter;
use crate::run::process_backend::ProcessBackend;
use crate::run::topology::{self, ClusterTopology};
use crate::run::{RunOptions, audit, describe_phase};
use crate::workload::WorkloadRunner;
use anyhow::{Result, ensure};
use docent_trial::history::{FaultRecord, HistoryRecord, Observation};
use docent_trial::schedule::{Nemesis, NemesisAction};
use docent_trial::{
    BackendKind, ChaosScenario, ClusterRoles, Fault, FaultBackend, FaultKind, FaultLayer, FaultSchedule, FaultTarget,
    FaultTrigger, GroupName, InjectionResult, RunPhase,
};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The pause between checks for a step that is due.
const TICK: Duration = Duration::from_millis(10);
/// The interval at which the backend's roles and logs are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time for which the cluster must stay healthy to count as recovered.
const MIN_HEALTHY_DURATION: Duration = Duration::from_secs(1);

/// The state of a run in progress.
pub(super) struct PhaseRunner<'a> {
    injector: FaultInjector<'a>,
    scenario: &'a ChaosScenario,
    options: RunOptions<'a>,
    clients: &'a WorkloadRunner<'a>,
    last_polled: Instant,
    served: BTreeMap<GroupName, bool>,
    roles: ClusterRoles,
}

/// Wraps a backend to record when each injection started and finished, and to report it to the gateway tracker.
struct FaultInjector<'a> {
    backend: &'a mut dyn ProcessBackend,
    history_writer: &'a HistoryWriter,
    gateway_tracker: &'a GatewayTracker,
    injection_times: VecDeque<(Fault, u64, u64)>,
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
        self.backend.is_triggered(trigger)
    }

    fn inject(&mut self, fault: &Fault, seed: u64) -> InjectionResult {
        let roles = self.backend.cluster_roles();
        let from_us = self.history_writer.now_us();
        let applied = self.gateway_tracker.track_injection(from_us, &roles, || {
            let applied = self.backend.inject(fault, seed);
            (applied.clone(), vec![(fault.clone(), applied)])
        });
        self.injection_times.push_back((fault.clone(), from_us, self.history_writer.now_us()));
        applied
    }
}

impl<'a> PhaseRunner<'a> {
    pub(super) fn new(
        stage: &'a mut dyn ProcessBackend,
        scenario: &'a ChaosScenario,
        options: RunOptions<'a>,
        tape: &'a HistoryWriter,
        gates: &'a GatewayTracker,
        clients: &'a WorkloadRunner<'a>,
    ) -> PhaseRunner<'a> {
        let hands = FaultInjector {
            backend: stage,
            history_writer: tape,
            gateway_tracker: gates,
            injection_times: VecDeque::new(),
        };
        let served = BTreeMap::new();
        let scene = ClusterRoles::default();
        PhaseRunner { injector: hands, scenario, options, clients, last_polled: Instant::now(), served, roles: scene }
    }

    /// Runs the phases that take place under load: baseline, chaos, heal and converge.
    pub(super) fn run_phases(&mut self, schedule: FaultSchedule) -> Result<()> {
        self.start_phase(RunPhase::Baseline);
        self.poll();
        self.wait(Duration::from_millis(self.scenario.phases.baseline_ms));
        self.start_phase(RunPhase::Chaos);
        self.run_chaos(schedule);
        self.start_phase(RunPhase::Heal);
        let everything = Fault::Heal { on: FaultTarget::All, layer: FaultLayer::Everything };
        let applied = self.injector.inject(&everything, self.options.seed);
        self.record_fault(NemesisAction { step: usize::MAX, fault: everything, is_end: true, result: applied });
        let healed_us = self.injector.history_writer.now_us();
        self.start_phase(RunPhase::Converge);
        self.converge(healed_us);
        ensure!(!self.injector.history_writer.is_full(), "the run is too long to be kept");
        Ok(())
    }

    /// Records the cluster's final users, items, replica digests, events and logs. Does nothing if the run was
    /// cancelled.
    pub(super) fn audit(&mut self) -> Result<()> {
        if self.is_cancelled() {
            return Ok(());
        }
        self.start_phase(RunPhase::Audit);
        let view = self.topology()?;
        audit::read_users_and_items(self.clients, &self.scenario.workload);
        audit::record_digests(self.injector.backend, self.injector.history_writer, &view)?;
        audit::record_exported_events(self.injector.backend, self.injector.history_writer, self.options.prefix)?;
        audit::record_logs(self.injector.backend, self.injector.history_writer);
        Ok(())
    }

    fn is_cancelled(&self) -> bool {
        self.options.is_cancelled.load(Ordering::SeqCst)
    }

    fn start_phase(&mut self, phase: RunPhase) {
        self.print_progress(&format!("{phase}: {}", describe_phase(phase)));
        self.injector.history_writer.record_phase(phase);
    }

    fn print_progress(&self, what: &str) {
        if self.options.is_verbose {
            eprintln!("{:>7.1} s  {what}", self.injector.history_writer.now_us() as f64 / 1e6);
        }
    }

    fn wait(&mut self, length: Duration) {
        let start = Instant::now();
        while start.elapsed() < length && !self.is_cancelled() {
            self.poll_if_due();
            std::thread::sleep(TICK); // until the phase is over
        }
    }

    fn run_chaos(&mut self, schedule: FaultSchedule) {
        let start = Instant::now();
        let length = Duration::from_millis(self.scenario.phases.chaos_ms);
        self.clients.start_chaos();
        let mut conductor = Nemesis::new(schedule);
        while start.elapsed() < length && !self.is_cancelled() {
            let done = conductor.advance(&mut self.injector, start.elapsed().as_millis() as u64);
            let has_changed = !done.is_empty();
            done.into_iter().for_each(|done| self.record_fault(done));
            if has_changed {
                self.poll();
            }
            // Polling takes time, so skip it while a step waits for its trigger or is due within 100 ms.
            if !conductor.is_waiting()
                && conductor.next_due_ms().is_none_or(|next| next > start.elapsed().as_millis() as u64 + 100)
            {
                self.poll_if_due();
            }
            std::thread::sleep(TICK); // until the next step
        }
        conductor.finish().into_iter().for_each(|done| self.record_fault(done));
    }

    fn record_fault(&mut self, done: NemesisAction) {
        let NemesisAction { step, fault, is_end, result: applied } = done;
        let timed = self.injector.injection_times.front().is_some_and(|(one, ..)| *one == fault);
        let now = self.injector.history_writer.now_us();
        let (from_us, at_us) = match self.injector.injection_times.pop_front().filter(|_| timed) {
            Some((_, from_us, at_us)) => (from_us, at_us),
            None => (now, now), // it was never tried
        };
        self.print_progress(&format!("{fault}: {applied}"));
        let step = Some(step).filter(|step| *step != usize::MAX);
        self.injector.history_writer.write(HistoryRecord::Fault(FaultRecord {
            from_us,
            at_us,
            step,
            fault,
            is_end,
            applied,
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
        let FaultInjector { backend: stage, history_writer: tape, gateway_tracker: gates, .. } = &mut self.injector;
        gates.refresh(&stage.gateways(), tape.now_us());
        stage.observe().into_iter().for_each(|seen| tape.record_observation(seen));
        let roles = stage.cluster_roles();
        let groups = roles.actors.iter().flat_map(|actor| &actor.holds).copied();
        for group in groups.collect::<std::collections::BTreeSet<_>>() {
            let is_served = roles.actors.iter().any(|actor| actor.is_up && actor.holds.contains(&group));
            if self.served.insert(group, is_served).unwrap_or(true) != is_served {
                tape.record_observation(Observation::Served { group, is_served });
            }
        }
        if roles != self.roles {
            tape.record_observation(Observation::Scene { scene: roles.clone() });
            self.roles = roles;
        }
        self.last_polled = Instant::now();
    }

    fn topology(&self) -> Result<ClusterTopology> {
        let usable = self.injector.gateway_tracker.usable();
        topology::fetch_from_any(usable.iter().map(|(_, gateway)| gateway.addr.as_str()))
    }

    /// Waits until the cluster has been continuously healthy for `MIN_HEALTHY_DURATION`. On timeout, records the reason
    /// as a note.
    fn converge(&mut self, healed_us: u64) {
        let length = Duration::from_millis(self.scenario.phases.converge_ms);
        let start = Instant::now();
        let mut back = None;
        let mut missing = String::new();
        self.roles = ClusterRoles::default(); // told anew: who leads after healing is judged
        while start.elapsed() < length && !self.is_cancelled() {
            self.poll_if_due();
            match self.not_converged_reason(healed_us) {
                None if *back.get_or_insert_with(Instant::now) + MIN_HEALTHY_DURATION < Instant::now() => return,
                None => {}
                Some(what) => {
                    back = None;
                    missing = what;
                }
            }
            std::thread::sleep(TICK * 5); // between looks at other processes
        }
        self.print_progress(&format!("not everything came back: {missing}"));
        self.injector
            .history_writer
            .record_observation(Observation::Note { text: format!("not everything came back in time: {missing}") });
    }

    /// Returns the first reason why the cluster has not yet recovered, or `None` if it has.
    fn not_converged_reason(&self, healed_us: u64) -> Option<String> {
        if !self.injector.gateway_tracker.are_all_healthy() {
            return Some("a node that was down is not ready".to_owned());
        }
        let unready =
            self.injector.gateway_tracker.usable().into_iter().find(|(_, gateway)| !gateway.client.is_ready());
        if let Some((member, _)) = unready {
            return Some(format!("{member} is not ready"));
        }
        let view = match self.topology() {
            Ok(view) => view,
            Err(error) => return Some(format!("{error:#}")),
        };
        if let Some(shard) = view.shards.iter().find(|shard| shard.leader.is_none()) {
            return Some(format!("{} has no leader", shard.id));
        }
        if let Some(shard) = view.shards.iter().find(|shard| shard.active_move.is_some()) {
            return Some(format!("a replica of {} is on its way", shard.id));
        }
        if let Some(shard) = view.shards.iter().find(|shard| view.is_under_replicated(shard)) {
            return Some(format!("{} has replicas on dead nodes", shard.id));
        }
        let is_missed = |node: &&topology::TopologyNode| {
            !node.is_alive && node.state != "removed" && !self.injector.gateway_tracker.is_lost_at(&node.query_addr)
        };
        if let Some(node) = view.nodes.iter().find(is_missed) {
            return Some(format!("the coordinators have not heard of node {}", node.id));
        }
        let late = self.clients.last_ack_us().into_iter().find(|(_, at_us)| *at_us < healed_us);
        late.filter(|_| self.scenario.workload.writes_per_s > 0.0)
            .map(|(group, _)| format!("no event of {group} was acked since everything was healed"))
    }
}
