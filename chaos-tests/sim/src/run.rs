//! Executes one simulated run: bootstraps a cluster, applies load, injects faults, heals them, and audits the data.

use crate::audit::{self, Slot};
use crate::chance::Chance;
use crate::cluster::{Cluster, TICK};
use crate::identity::IdentityClient;
use crate::log::Log;
use crate::net::SimNet;
use crate::operator::{Desk, Done, Order};
use crate::recorder::{Recorder, us};
use crate::shape::{ELECTION_TIMEOUT_MAX_MS, Shape};
use crate::trace::Trace;
use crate::workload::{self, Client, ITEMS};
use anyhow::{Context, Result, bail};
use docent_trial::fault::{Fault, Layer};
use docent_trial::history::{Call, FORMAT, FaultMark, Header, Observed, Outcome, PhaseMark, Sight};
use docent_trial::schedule::Conductor;
use docent_trial::target::{Scene, Target};
use docent_trial::world::{Applied, Phase, World, WorldKind};
use docent_trial::{History, Schedule};
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The time within which all nodes must become ready. Otherwise the run is reported as stuck.
const BIRTH: Duration = Duration::from_secs(40);
const BASELINE: Duration = Duration::from_secs(2);
/// Length of the chaos phase, which the schedules of [`crate::fault_space`] fill.
pub const CHAOS_MS: u64 = 12_000;
/// The length of the converge phase. The liveness checker allows four maximum election timeouts plus one second, and
/// the load continues a little longer than that.
const CONVERGE: Duration = Duration::from_millis(4 * ELECTION_TIMEOUT_MAX_MS + 3_000);
/// The timeout for an audit step. A cluster that needs longer is unhealthy.
const AUDIT: Duration = Duration::from_secs(40);
/// The time allowed for repairs, moves and Raft snapshots to finish after the clients have stopped.
const REST_WITHIN: Duration = Duration::from_secs(60);
/// The time for which the cluster must have no pending work to count as quiescent.
const REST: Duration = Duration::from_millis(1_500);

/// The sampling interval for roles. Unchanged roles are still recorded every `ROLES_RECORD_INTERVAL`.
const LOOK: Duration = Duration::from_millis(50);
const LOOK_ANYWAY: Duration = Duration::from_millis(1_000);

/// The inputs of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Determines every random choice of the run.
    pub seed: u64,
    pub shape: Shape,
    pub schedule: Schedule,
    /// The file to write the trace to.
    pub trace: Option<std::path::PathBuf>,
    /// If set, the members' logs are printed at this level.
    pub verbose: Option<tracing::Level>,
}

/// The result of a run.
#[derive(Debug)]
pub struct Ran {
    /// Everything that happened, for the checkers.
    pub history: History,
    /// The number of trace lines, and the trace's digest.
    pub trace: (u64, String),
    /// Length of the run in simulated time.
    pub simulated: Duration,
    /// The reason the run could not finish, if any. This counts as a violation too.
    pub stuck: Option<String>,
}

struct Run {
    cluster: Cluster,
    recorder: Recorder,
    desk: Desk,
    begin: Rc<Cell<bool>>,
    is_over: Rc<Cell<bool>>,
    left: Rc<Cell<u32>>,
    /// Tells the identity client to begin its audit.
    begin_identity_audit: Rc<Cell<bool>>,
    identity_audit: Slot<Result<(), String>>,
    /// The time at which the cluster's roles were last recorded, and those roles.
    scene: (Duration, Scene),
}

/// Runs the plan in this process. The run is reproducible only if [`crate::determinism`] is active for its seed.
///
/// # Errors
/// Fails if the simulation itself breaks. Violations by Docent are reported in the [`SimResult`] instead.
pub fn run(plan: &Plan) -> Result<Ran> {
    let file = plan.trace.as_ref().map(std::fs::File::create).transpose().context("create the file of the trace")?;
    let (trace, log) = (Trace::new(file), Log::default());
    log.listen(trace.clone(), plan.verbose);
    let shape = plan.shape.clone();
    let cluster = Cluster::new(shape.clone(), plan.seed, trace.clone(), log)?;
    let mut run = Run {
        cluster,
        recorder: Recorder::new(header(plan, &shape)),
        desk: Desk::default(),
        begin: Rc::default(),
        is_over: Rc::default(),
        left: Rc::new(Cell::new(shape.clients)),
        begin_identity_audit: Rc::default(),
        identity_audit: Slot::default(),
        scene: Default::default(),
    };
    run.add_clients(plan.seed);
    run.add_identity_client(plan.seed);
    let stuck = run.live(&plan.schedule)?;
    run.pass_on();
    for (what, count) in std::mem::take(&mut run.cluster.counts) {
        run.recorder.see(run.cluster.now(), Observed::Seen { what, count });
    }
    run.close_logs();
    let simulated = run.cluster.now();
    Ok(Ran { history: run.recorder.finish(), trace: trace.digest(), simulated, stuck })
}

fn header(plan: &Plan, shape: &Shape) -> Header {
    Header {
        format: FORMAT,
        world: WorldKind::Sim,
        scenario: "sim".to_owned(),
        seed: plan.seed,
        schedule: plan.schedule.to_string(),
        nodes: shape.nodes,
        coordinators: shape.coordinators,
        replication: shape.replication,
        user_shards: shape.user_shards,
        item_shards: shape.item_shards,
        election_timeout_max_ms: ELECTION_TIMEOUT_MAX_MS,
    }
}

impl Run {
    fn add_clients(&mut self, seed: u64) {
        let gateways = self.cluster.gateways();
        let (desk, links) = (self.desk.clone(), self.cluster.links.clone());
        let here = self.cluster.address("operator");
        self.cluster.client("operator", desk.run(here, links, gateways.clone()));
        for number in 0..self.cluster.shape.clients {
            let name = format!("client-{number}");
            let mut client = self.new_client(&name, number, seed);
            let (begin, left) = (self.begin.clone(), self.left.clone());
            self.cluster.client(&name, async move {
                if number == 0 {
                    wait_for(&begin).await;
                    client.prepare().await;
                } else {
                    wait_for(&begin).await;
                }
                client.run().await;
                left.set(left.get() - 1);
            });
        }
    }

    fn add_identity_client(&mut self, seed: u64) {
        let name = "identity-client";
        let client = IdentityClient {
            net: SimNet::new(self.cluster.address(name), self.cluster.links.clone()),
            gateways: self.cluster.gateways(),
            nodes: self.cluster.nodes().iter().map(|node| self.cluster.hosts[node].body.clone()).collect(),
            recorder: self.recorder.clone(),
            chance: RefCell::new(Chance::of(seed, name)),
            // The slow link is sized for replication alone, which backups of whole shards would starve.
            takes_snapshots_under_load: self.cluster.shape.slow_line.is_none(),
            ids: RefCell::default(),
        };
        let begin = self.begin.clone();
        let is_over = self.is_over.clone();
        let left = self.left.clone();
        let begin_audit = self.begin_identity_audit.clone();
        let audit = self.identity_audit.clone();
        left.set(left.get() + 1);
        self.cluster.client(name, async move {
            wait_for(&begin).await;
            client.run(&is_over).await;
            left.set(left.get() - 1);
            wait_for(&begin_audit).await;
            audit.fill(client.audit().await);
        });
    }

    fn new_client(&self, name: &str, number: u32, seed: u64) -> Client {
        Client {
            number,
            here: self.cluster.address(name),
            gateways: self.cluster.gateways(),
            links: self.cluster.links.clone(),
            recorder: self.recorder.clone(),
            chance: Chance::of(seed, name),
            notes: self.cluster.shape.notes,
            is_over: self.is_over.clone(),
            acked: Default::default(),
        }
    }

    /// Runs all phases. Returns the reason if the run got stuck.
    fn live(&mut self, schedule: &Schedule) -> Result<Option<String>> {
        let nodes = self.cluster.shape.nodes as usize;
        let desk = self.desk.clone();
        if !self.until(BIRTH, |_| desk.ready() == nodes)? {
            return Ok(Some(format!("the cluster was not born: {} of {nodes} nodes are ready", desk.ready())));
        }
        self.phase(Phase::Baseline);
        self.begin.set(true);
        self.until(BASELINE, |_| false)?;
        // Train a first model as the faults start, because no response is personalized without one. There is no
        // holdout: the clients' likes are random, and a version that failed to beat popularity would need manual
        // activation.
        let settings = json!({ "dim": 8, "epochs": 3, "holdout": 0.0, "seed": schedule.seed });
        self.desk.order(Order { fault: None, path: "/v1/jobs".to_owned(), body: settings });
        self.phase(Phase::Chaos);
        self.chaos(schedule)?;
        self.phase(Phase::Heal);
        self.heal();
        self.until(Duration::from_millis(100), |_| false)?;
        self.phase(Phase::Converge);
        self.until(CONVERGE, |_| false)?;
        self.is_over.set(true);
        let left = self.left.clone();
        if !self.until(AUDIT, |_| left.get() == 0)? {
            bail!("clients did not end: {} are left", left.get());
        }
        self.come_to_rest()?;
        self.phase(Phase::Audit);
        self.audit()
    }

    /// Records each member's final log line count, which tells the checkers that the whole log was captured.
    fn close_logs(&mut self) {
        let now = self.cluster.now();
        for member in self.cluster.hosts.keys() {
            let lines = self.recorder.log_lines(*member);
            self.recorder.see(now, Observed::LogEnd { member: *member, lines });
        }
    }

    fn phase(&mut self, phase: Phase) {
        let at = self.cluster.now();
        self.cluster.note("phase", format_args!("{phase}"));
        self.recorder.phase(PhaseMark { at_us: us(at), phase });
    }

    /// Advances the simulation until the condition holds or the timeout expires. Returns true if the condition was met.
    fn until(&mut self, within: Duration, is_so: impl Fn(&Cluster) -> bool) -> Result<bool> {
        let end = self.cluster.now() + within;
        while self.cluster.now() < end {
            self.tick()?;
            if is_so(&self.cluster) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn tick(&mut self) -> Result<()> {
        self.cluster.tick()?;
        self.pass_on();
        let now = self.cluster.now();
        if now >= self.scene.0 + LOOK {
            let scene = self.cluster.scene();
            if scene != self.scene.1 || now >= self.scene.0 + LOOK_ANYWAY {
                self.recorder.see(now, Observed::Scene { scene: scene.clone() });
                self.scene = (now, scene);
            }
        }
        Ok(())
    }

    /// Forwards new requests to the operator, and records finished requests and new observations in the history.
    fn pass_on(&mut self) {
        for order in std::mem::take(&mut self.cluster.orders) {
            self.desk.order(order);
        }
        let now = self.cluster.now();
        for Done { order: Order { fault, path, body }, from, refusal } in self.desk.take_done() {
            let told = format!("POST {path} {body}: {}", refusal.as_deref().unwrap_or("done"));
            self.cluster.note("order", format_args!("{told}"));
            let Some(fault) = fault else {
                self.cluster.seen.push((now, Observed::Note { text: told }));
                continue;
            };
            let applied = match refusal {
                None => Applied::installed(told, []),
                Some(_) => Applied::indeterminate(told),
            };
            let (from_us, at_us) = (us(from), us(now));
            self.recorder.fault(FaultMark { from_us, at_us, step: None, fault, is_end: false, applied });
        }
        for (at, what) in std::mem::take(&mut self.cluster.seen) {
            self.recorder.see(at, what);
        }
    }

    fn chaos(&mut self, schedule: &Schedule) -> Result<()> {
        let begun = self.cluster.now();
        let mut conductor = Conductor::new(schedule.clone());
        let length = Duration::from_millis(CHAOS_MS.max(schedule.length_ms()));
        while self.cluster.now() < begun + length {
            self.tick()?;
            let now = self.cluster.now();
            let done = conductor.advance(&mut self.cluster, (now - begun).as_millis() as u64);
            self.mark(done);
        }
        let never = conductor.finish();
        self.mark(never);
        Ok(())
    }

    fn mark(&mut self, done: Vec<docent_trial::schedule::Done>) {
        let at_us = us(self.cluster.now());
        for docent_trial::schedule::Done { step, fault, is_end, applied } in done {
            self.recorder.fault(FaultMark { from_us: at_us, at_us, step: Some(step), fault, is_end, applied });
        }
    }

    fn heal(&mut self) {
        let at_us = us(self.cluster.now());
        for layer in [Layer::Disk, Layer::Clock, Layer::Network, Layer::Process] {
            let fault = Fault::Heal { on: Target::All, layer };
            let applied = self.cluster.apply(&fault, 0);
            self.recorder.fault(FaultMark { from_us: at_us, at_us, step: None, fault, is_end: true, applied });
        }
        let lost = self.cluster.links.retransmitted();
        self.cluster.count(Sight::MessagesLost, lost);
        let queued = self.cluster.links.queued();
        self.cluster.count(Sight::MessagesQueued, queued);
    }

    /// Waits until the cluster is quiescent. After a timeout the run continues, and the checkers examine the state as
    /// it is.
    fn come_to_rest(&mut self) -> Result<()> {
        let end = self.cluster.now() + REST_WITHIN;
        let mut busy = (self.cluster.now(), String::new());
        while self.cluster.now() < end && self.cluster.now() < busy.0 + REST {
            // Poll at the same interval at which roles are sampled.
            self.until(LOOK, |_| false)?;
            if let Some(why) = self.cluster.unrest() {
                busy = (self.cluster.now(), why);
            }
        }
        if self.cluster.now() >= end {
            let now = self.cluster.now();
            let text = format!("not at rest {} s after the last call: {}", REST_WITHIN.as_secs(), busy.1);
            self.cluster.note("unrest", format_args!("{text}"));
            self.recorder.see(now, Observed::Note { text });
        }
        Ok(())
    }

    fn audit(&mut self) -> Result<Option<String>> {
        let nodes = self.cluster.nodes().len();
        let (desk, asked) = (self.desk.clone(), self.desk.rounds());
        if !self.until(AUDIT, |_| desk.rounds() > asked + 1 && desk.ready() == nodes)? {
            return Ok(Some(format!("{} of {nodes} nodes are ready long after everything was healed", desk.ready())));
        }
        self.begin_identity_audit.set(true);
        self.read_everything()?;
        match self.wait_within(AUDIT, &self.identity_audit.clone())? {
            Some(Ok(())) => {}
            Some(Err(why)) => return Ok(Some(why)),
            None => return Ok(Some("the audit of merged users did not end".to_owned())),
        }
        if let Some(why) = self.export()? {
            return Ok(Some(format!("the events cannot be exported: {why}")));
        }
        Ok(self.compare()?.map(|why| format!("the replicas cannot be compared: {why}")))
    }

    /// Reads every user and item through random gateways, so that the history contains their final state.
    fn read_everything(&mut self) -> Result<()> {
        let is_done = Rc::new(Cell::new(false));
        let mut client = self.new_client("auditor", self.cluster.shape.clients, 0);
        let done = is_done.clone();
        self.cluster.client("auditor", async move {
            let users = workload::users().map(|user| Call::ReadUser { user });
            let items = (0..ITEMS).map(|number| Call::ReadItem { item: workload::item(number) });
            for call in users.chain(items) {
                for _ in 0..5 {
                    if matches!(client.call(call.clone()).await, Outcome::Ok(_)) {
                        break;
                    }
                }
            }
            done.set(true);
        });
        self.until(AUDIT, |_| is_done.get()).map(drop)
    }

    fn export(&mut self) -> Result<Option<String>> {
        let mut last = String::new();
        for node in self.cluster.nodes() {
            let slot = Slot::default();
            self.cluster.send(node, audit::export(slot.clone()));
            let found = self.wait(&slot)?;
            match found {
                Some(Ok(events)) => {
                    self.cluster.note_exported(&events);
                    return Ok(None);
                }
                Some(Err(why)) => last = why,
                None => last = format!("{node} did not answer"),
            }
        }
        Ok(Some(last))
    }

    fn compare(&mut self) -> Result<Option<String>> {
        let mut last = String::new();
        for node in self.cluster.nodes() {
            let slot = Slot::default();
            self.cluster.send(node, audit::compare(slot.clone()));
            match self.wait(&slot)? {
                Some(Ok(found)) => {
                    self.cluster.note_digests(&found);
                    return Ok(None);
                }
                Some(Err(why)) => last = why,
                None => last = format!("{node} did not answer"),
            }
        }
        Ok(Some(last))
    }

    fn wait<T>(&mut self, slot: &Slot<T>) -> Result<Option<T>> {
        self.wait_within(Duration::from_secs(12), slot)
    }

    fn wait_within<T>(&mut self, timeout: Duration, slot: &Slot<T>) -> Result<Option<T>> {
        let end = self.cluster.now() + timeout;
        while self.cluster.now() < end {
            self.tick()?;
            if let Some(found) = slot.take() {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }
}

async fn wait_for(flag: &Cell<bool>) {
    while !flag.get() {
        tokio::time::sleep(TICK).await; // simulated: the flag is set between ticks, by who has no task that could wake this one
    }
}
