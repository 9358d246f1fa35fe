//! Executes the phases of a run: injects the scheduled faults under load, heals them, and waits for the cluster to
//! recover.

use crate::run::gates::Gates;
use crate::run::stage::Stage;
use crate::run::tape::Tape;
use crate::run::topology::{self, Topology};
use crate::run::{Options, audit, described};
use crate::workload::Clients;
use anyhow::{Result, ensure};
use docent_trial::history::{FaultMark, Observed, Record};
use docent_trial::schedule::{Conductor, Done};
use docent_trial::{
    Applied, Fault, Group, Kind, Layer, Phase, Scenario, Scene, Schedule, Target, Trigger, World, WorldKind,
};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The pause between checks for a step that is due.
const TICK: Duration = Duration::from_millis(10);
/// The interval at which the backend's roles and logs are polled.
const LOOK: Duration = Duration::from_millis(250);
/// Time for which the cluster must stay healthy to count as recovered.
const MOMENT: Duration = Duration::from_secs(1);

/// The state of a run in progress.
pub(super) struct Run<'a> {
    hands: Hands<'a>,
    scenario: &'a Scenario,
    options: Options<'a>,
    clients: &'a Clients<'a>,
    looked: Instant,
    served: BTreeMap<Group, bool>,
    scene: Scene,
}

/// Wraps a backend to record when each injection started and finished, and to report it to the gateway tracker.
struct Hands<'a> {
    stage: &'a mut dyn Stage,
    tape: &'a Tape,
    gates: &'a Gates,
    done: VecDeque<(Fault, u64, u64)>,
}

impl World for Hands<'_> {
    fn kind(&self) -> WorldKind {
        self.stage.kind()
    }

    fn can(&self, kind: Kind) -> Result<(), String> {
        self.stage.can(kind)
    }

    fn scene(&mut self) -> Scene {
        self.stage.scene()
    }

    fn holds(&mut self, trigger: &Trigger) -> Result<bool, String> {
        self.stage.holds(trigger)
    }

    fn apply(&mut self, fault: &Fault, seed: u64) -> Applied {
        let scene = self.stage.scene();
        let from_us = self.tape.now_us();
        let applied = self.gates.disturb(from_us, &scene, || {
            let applied = self.stage.apply(fault, seed);
            (applied.clone(), vec![(fault.clone(), applied)])
        });
        self.done.push_back((fault.clone(), from_us, self.tape.now_us()));
        applied
    }
}

impl<'a> Run<'a> {
    pub(super) fn new(
        stage: &'a mut dyn Stage,
        scenario: &'a Scenario,
        options: Options<'a>,
        tape: &'a Tape,
        gates: &'a Gates,
        clients: &'a Clients<'a>,
    ) -> Run<'a> {
        let hands = Hands { stage, tape, gates, done: VecDeque::new() };
        let (served, scene) = (BTreeMap::new(), Scene::default());
        Run { hands, scenario, options, clients, looked: Instant::now(), served, scene }
    }

    /// Runs the phases that take place under load: baseline, chaos, heal and converge.
    pub(super) fn phases(&mut self, schedule: Schedule) -> Result<()> {
        self.begin(Phase::Baseline);
        self.look();
        self.wait(Duration::from_millis(self.scenario.phases.baseline_ms));
        self.begin(Phase::Chaos);
        self.chaos(schedule);
        self.begin(Phase::Heal);
        let everything = Fault::Heal { on: Target::All, layer: Layer::Everything };
        let applied = self.hands.apply(&everything, self.options.seed);
        self.mark(Done { step: usize::MAX, fault: everything, is_end: true, applied });
        let healed_us = self.hands.tape.now_us();
        self.begin(Phase::Converge);
        self.converge(healed_us);
        ensure!(!self.hands.tape.is_full(), "the run is too long to be kept");
        Ok(())
    }

    /// Records the cluster's final users, items, replica digests, events and logs. Does nothing if the run was
    /// cancelled.
    pub(super) fn audit(&mut self) -> Result<()> {
        if self.is_cancelled() {
            return Ok(());
        }
        self.begin(Phase::Audit);
        let view = self.view()?;
        audit::states(self.clients, &self.scenario.workload);
        audit::digests(self.hands.stage, self.hands.tape, &view)?;
        audit::events(self.hands.stage, self.hands.tape, self.options.prefix)?;
        audit::logs(self.hands.stage, self.hands.tape);
        Ok(())
    }

    fn is_cancelled(&self) -> bool {
        self.options.is_cancelled.load(Ordering::SeqCst)
    }

    fn begin(&mut self, phase: Phase) {
        self.say(&format!("{phase}: {}", described(phase)));
        self.hands.tape.phase(phase);
    }

    fn say(&self, what: &str) {
        if self.options.is_loud {
            eprintln!("{:>7.1} s  {what}", self.hands.tape.now_us() as f64 / 1e6);
        }
    }

    fn wait(&mut self, length: Duration) {
        let start = Instant::now();
        while start.elapsed() < length && !self.is_cancelled() {
            self.look_now_and_then();
            std::thread::sleep(TICK); // until the phase is over
        }
    }

    fn chaos(&mut self, schedule: Schedule) {
        let (start, length) = (Instant::now(), Duration::from_millis(self.scenario.phases.chaos_ms));
        self.clients.begin_chaos();
        let mut conductor = Conductor::new(schedule);
        while start.elapsed() < length && !self.is_cancelled() {
            let done = conductor.advance(&mut self.hands, start.elapsed().as_millis() as u64);
            let has_changed = !done.is_empty();
            done.into_iter().for_each(|done| self.mark(done));
            if has_changed {
                self.look();
            }
            // Polling takes time, so skip it while a step waits for its trigger or is due within 100 ms.
            if !conductor.is_waiting()
                && conductor.next_ms().is_none_or(|next| next > start.elapsed().as_millis() as u64 + 100)
            {
                self.look_now_and_then();
            }
            std::thread::sleep(TICK); // until the next step
        }
        conductor.finish().into_iter().for_each(|done| self.mark(done));
    }

    fn mark(&mut self, done: Done) {
        let Done { step, fault, is_end, applied } = done;
        let timed = self.hands.done.front().is_some_and(|(one, ..)| *one == fault);
        let now = self.hands.tape.now_us();
        let (from_us, at_us) = match self.hands.done.pop_front().filter(|_| timed) {
            Some((_, from_us, at_us)) => (from_us, at_us),
            None => (now, now), // it was never tried
        };
        self.say(&format!("{fault}: {applied}"));
        let step = Some(step).filter(|step| *step != usize::MAX);
        self.hands.tape.write(Record::Fault(FaultMark { from_us, at_us, step, fault, is_end, applied }));
    }

    fn look_now_and_then(&mut self) {
        if self.looked.elapsed() > LOOK {
            self.look();
        }
    }

    /// Polls the backend and records new log observations, role changes, and changes in whether a group has a running
    /// replica.
    fn look(&mut self) {
        let Hands { stage, tape, gates, .. } = &mut self.hands;
        gates.refresh(&stage.gateways(), tape.now_us());
        stage.observe().into_iter().for_each(|seen| tape.see(seen));
        let scene = stage.scene();
        let groups = scene.actors.iter().flat_map(|actor| &actor.holds).copied();
        for group in groups.collect::<std::collections::BTreeSet<_>>() {
            let is_served = scene.actors.iter().any(|actor| actor.is_up && actor.holds.contains(&group));
            if self.served.insert(group, is_served).unwrap_or(true) != is_served {
                tape.see(Observed::Served { group, is_served });
            }
        }
        if scene != self.scene {
            tape.see(Observed::Scene { scene: scene.clone() });
            self.scene = scene;
        }
        self.looked = Instant::now();
    }

    fn view(&self) -> Result<Topology> {
        let usable = self.hands.gates.usable();
        topology::look_through(usable.iter().map(|(_, gateway)| gateway.addr.as_str()))
    }

    /// Waits until the cluster has been continuously healthy for `MIN_HEALTHY_DURATION`. On timeout, records the reason
    /// as a note.
    fn converge(&mut self, healed_us: u64) {
        let length = Duration::from_millis(self.scenario.phases.converge_ms);
        let (start, mut back) = (Instant::now(), None);
        let mut missing = String::new();
        self.scene = Scene::default(); // told anew: who leads after healing is judged
        while start.elapsed() < length && !self.is_cancelled() {
            self.look_now_and_then();
            match self.missing(healed_us) {
                None if *back.get_or_insert_with(Instant::now) + MOMENT < Instant::now() => return,
                None => {}
                Some(what) => {
                    back = None;
                    missing = what;
                }
            }
            std::thread::sleep(TICK * 5); // between looks at other processes
        }
        self.say(&format!("not everything came back: {missing}"));
        self.hands.tape.see(Observed::Note { text: format!("not everything came back in time: {missing}") });
    }

    /// Returns the first reason why the cluster has not yet recovered, or `None` if it has.
    fn missing(&self, healed_us: u64) -> Option<String> {
        if !self.hands.gates.are_all_well() {
            return Some("a node that was down is not ready".to_owned());
        }
        let unready = self.hands.gates.usable().into_iter().find(|(_, gateway)| !gateway.client.is_ready());
        if let Some((member, _)) = unready {
            return Some(format!("{member} is not ready"));
        }
        let view = match self.view() {
            Ok(view) => view,
            Err(error) => return Some(format!("{error:#}")),
        };
        if let Some(shard) = view.shards.iter().find(|shard| shard.leader.is_none()) {
            return Some(format!("{} has no leader", shard.id));
        }
        if let Some(shard) = view.shards.iter().find(|shard| shard.under_way.is_some()) {
            return Some(format!("a replica of {} is on its way", shard.id));
        }
        if let Some(shard) = view.shards.iter().find(|shard| view.is_thin(shard)) {
            return Some(format!("{} has replicas on dead nodes", shard.id));
        }
        let is_missed = |node: &&topology::Node| {
            !node.is_alive && node.state != "removed" && !self.hands.gates.is_lost_at(&node.query_addr)
        };
        if let Some(node) = view.nodes.iter().find(is_missed) {
            return Some(format!("the coordinators have not heard of node {}", node.id));
        }
        let late = self.clients.acked().into_iter().find(|(_, at_us)| *at_us < healed_us);
        late.filter(|_| self.scenario.workload.writes_per_s > 0.0)
            .map(|(group, _)| format!("no event of {group} was acked since everything was healed"))
    }
}
