//! The simulated cluster: starts, crashes and observes its hosts. Faults are injected between ticks.

use crate::links::{Links, Machine};
use crate::log::Log;
use crate::member::{Body, Ended, Errand, run_coordinator, run_node};
use crate::moves::Moves;
use crate::operator::Order;
use crate::shape::{self, Papers, Shape};
use crate::trace::Trace;
use anyhow::{Result, anyhow};
use docent_runtime::Platform;
use docent_runtime::disk::{Crash, Files};
use docent_trial::history::{Observed, Sight};
use docent_trial::name::Role;
use docent_trial::target::{Actor, Scene};
use docent_trial::{Group, Member};
use docent_types::{Keyspace, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

/// The simulation's time step. Messages arrive and faults are injected at multiples of it.
pub const TICK: Duration = Duration::from_millis(2);
/// The minimum and maximum message latency without faults, as within one rack.
const LATENCY: (Duration, Duration) = (Duration::from_millis(0), Duration::from_millis(4));
/// The delay before a process is restarted after a fatal error, as a service manager would do.
const RESTART_AFTER: Duration = Duration::from_millis(1_000);

/// The state of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Life {
    Up,
    /// The process looks stopped to other members: it can neither send nor receive.
    Paused,
    /// No process is running.
    Down,
}

/// A member's simulated machine, together with the faults that currently affect it.
pub struct Host {
    /// The member's disk, clock and process.
    pub body: Body,
    pub life: Life,
    /// The disk damage to apply at the next unclean exit.
    pub next_crash: Option<Crash>,
    /// The simulated time at which the process is restarted automatically.
    pub restart_at: Option<Duration>,
    /// Whether a disk fault is active, in which case a fatal exit is expected and is not an error.
    pub is_disk_broken: bool,
    /// Whether the member was killed permanently. Healing does not restart it.
    pub is_gone: bool,
    /// The disk's contents at the time of the last copy.
    pub copy: Option<Files>,
}

impl Host {
    fn new(body: Body) -> Host {
        let (next_crash, restart_at, copy) = (None, None, None);
        Host { body, life: Life::Up, next_crash, restart_at, is_disk_broken: false, is_gone: false, copy }
    }
}

/// The simulated hosts, their network and the observations made of them.
pub struct Cluster {
    pub shape: Shape,
    pub links: Links,
    pub hosts: BTreeMap<Member, Host>,
    /// Observations, with their times, that have not been moved to the history yet.
    pub seen: Vec<(Duration, Observed)>,
    pub counts: BTreeMap<Sight, u64>,
    /// Requests that the operator client has yet to send to a gateway.
    pub orders: Vec<Order>,
    /// The replica moves in progress.
    pub moves: Moves,
    /// The log index of the last entry that each member was observed to apply in each group.
    applied: BTreeMap<(Member, Group), u64>,
    /// The latest term observed on each replica, as encoded by `encode_leader_term`.
    ballots: BTreeMap<(Member, Group, u64), u64>,
    sim: turmoil::Sim<'static>,
    /// The current or former host of each (group, replica).
    known: BTreeMap<(u64, u64), Member>,
    trace: Trace,
    log: Log,
    papers: Rc<Papers>,
}

/// Converts a Raft group id to the name used in histories.
pub fn group(number: u64) -> Group {
    match ShardId::from_group(number) {
        Some(ShardId { keyspace: Keyspace::Users, index }) => Group::Users(index),
        Some(ShardId { keyspace: Keyspace::Items, index }) => Group::Items(index),
        None => Group::Catalog,
    }
}

/// Encodes a term and its leader's replica id as the single term number that the checkers expect.
///
/// openraft allows a second leader in the same term if its replica id is higher, so only the pair is unique to a leader
/// and increases monotonically. Log entries do not name their leader, so they are encoded with the highest possible id.
fn ballot(term: u64, replica: u64) -> u64 {
    term << 32 | replica
}

fn failed(error: Box<dyn std::error::Error>) -> anyhow::Error {
    anyhow!("the simulation failed: {error}")
}

impl Cluster {
    /// Creates a cluster whose members start on the first tick.
    ///
    /// # Errors
    /// Fails if the cluster secret or the join tokens cannot be written, or if a member's settings are invalid.
    pub fn new(shape: Shape, seed: u64, trace: Trace, log: Log) -> Result<Cluster> {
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
        let papers = Rc::new(Papers::issue(&shape)?);
        let links = Links::new(seed, trace.clone());
        let members = shape.members();
        // Turmoil assigns addresses in lookup order, so this order must be deterministic.
        let addresses: BTreeMap<Member, IpAddr> =
            members.iter().map(|member| (*member, sim.lookup(member.to_string()))).collect();
        let coordinators: Vec<String> = (1..=shape.coordinators)
            .map(|number| shape::internal_addr(addresses[&Member::coordinator(number)]))
            .collect();
        let mut hosts = BTreeMap::new();
        for (member, host) in &addresses {
            let body = Body::new(*member, *host);
            match member.role {
                Role::Coordinator => {
                    let settings = shape::coordinator(&shape, member.number, &coordinators, &papers)?;
                    let start = move |body: Body, platform| run_coordinator(body, settings.clone(), platform);
                    add(&mut sim, &body, &links, seed, start);
                }
                Role::Node => {
                    let settings = shape::node(&shape, member.number, *host, &coordinators, &papers)?;
                    let start = move |body: Body, platform| run_node(body, settings.clone(), platform);
                    add(&mut sim, &body, &links, seed, start);
                }
            }
            hosts.insert(*member, Host::new(body));
        }
        if let Some((member, kbit)) = shape.slow_line {
            links.set_line(addresses[&member], kbit);
        }
        let (seen, counts, orders, known) = (Vec::new(), BTreeMap::new(), Vec::new(), BTreeMap::new());
        let (applied, ballots, moves) = (BTreeMap::new(), BTreeMap::new(), Moves::default());
        Ok(Cluster {
            shape,
            links,
            hosts,
            seen,
            counts,
            orders,
            moves,
            applied,
            ballots,
            sim,
            known,
            trace,
            log,
            papers,
        })
    }

    /// Adds a client host, which runs `software` from the next tick on.
    pub fn client(&mut self, name: &str, software: impl Future<Output = ()> + 'static) {
        self.sim.client(name, async {
            software.await;
            Ok(())
        });
    }

    /// Returns the address of a host, assigning one if the host does not exist yet.
    pub fn address(&self, name: &str) -> IpAddr {
        self.sim.lookup(name)
    }

    /// Returns the simulated time since the start of the run.
    pub fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Returns the client-facing address of each node.
    pub fn gateways(&self) -> Vec<(Member, String)> {
        let nodes = self.hosts.iter().filter(|(member, _)| member.role == Role::Node);
        nodes.map(|(member, host)| (*member, shape::query_addr(host.body.host))).collect()
    }

    /// Advances the simulation by one tick, handles process exits and restarts, and collects observations.
    ///
    /// # Errors
    /// Fails if turmoil reports an error.
    pub fn tick(&mut self) -> Result<()> {
        self.sim.step().map_err(failed)?;
        let now = self.now();
        self.look_after_processes(now);
        self.follow_moves();
        let said = self.log.take();
        self.count(Sight::Truncations, said.truncations);
        for entry in said.applied {
            let Ok(member) = entry.host.parse() else { continue };
            let (group, hash) = (group(entry.group), format!("{:016x}", entry.hash));
            // Entries are applied consecutively, so a gap means that a Raft snapshot was installed.
            let before = self.applied.insert((member, group), entry.index);
            if before.is_some_and(|before| entry.index > before + 1) {
                self.count(Sight::SnapshotInstalls, 1);
            }
            let term = ballot(entry.term, u64::from(u32::MAX));
            let applied = Observed::Applied { group, member, replica: 0, index: entry.index, term, hash };
            self.seen.push((entry.at, applied));
        }
        for line in said.lines {
            let Ok(member) = line.host.parse() else { continue };
            self.seen.push((line.at, Observed::Log { member, level: line.level, line: line.text }));
        }
        Ok(())
    }

    fn look_after_processes(&mut self, now: Duration) {
        let members: Vec<Member> = self.hosts.keys().copied().collect();
        for member in members {
            self.gather(member);
            let Some(host) = self.hosts.get_mut(&member) else { continue };
            let ended = host.body.take_ended();
            let is_due = host.restart_at.is_some_and(|at| at <= now);
            if let Some(how) = ended {
                self.process_ended(member, how, now);
            } else if is_due {
                self.start(member);
            }
        }
    }

    fn process_ended(&mut self, member: Member, how: Ended, now: Duration) {
        self.trace.note(now, "ended", format_args!("{member} {how:?}"));
        let broken = self.hosts.get(&member).is_some_and(|host| host.is_disk_broken);
        match how {
            Ended::InOrder(_) => {
                self.crash(member, Crash::KillProcess, Machine::Silent);
                self.start(member);
            }
            Ended::Fatal(why) => {
                let level =
                    if broken { docent_trial::history::Level::Info } else { docent_trial::history::Level::Error };
                let line = format!("the process ended by itself: {why}");
                self.seen.push((now, Observed::Log { member, level, line }));
                self.crash(member, Crash::KillProcess, Machine::Silent);
                if let Some(host) = self.hosts.get_mut(&member) {
                    host.restart_at = Some(now + RESTART_AFTER);
                }
            }
        }
    }

    /// Records status changes of a member's Raft groups as observations.
    fn gather(&mut self, member: Member) {
        let seen = self.hosts.get(&member).map(|host| host.body.take_seen()).unwrap_or_default();
        if seen.is_empty() {
            return;
        }
        self.known.extend(self.replicas());
        for (at, status) in seen {
            let group = group(status.group);
            let last = status.last_log.unwrap_or(0);
            let leader = status.leader.as_ref().map_or(0, |leader| leader.replica);
            let mine = if status.is_leader() { status.replica } else { leader };
            let known = self.ballots.entry((member, group, status.replica)).or_default();
            // Between two leaders of one term a replica knows no leader. Reuse the previous value, because the encoded
            // term would otherwise appear to decrease.
            let is_forgotten = mine == 0 && *known >> 32 == status.term;
            let term = if is_forgotten { *known } else { ballot(status.term, mine) };
            *known = term;
            if status.is_leader() {
                self.seen.push((at, Observed::Leader { group, term, member }));
            }
            self.seen.push((
                at,
                Observed::Replica {
                    group,
                    member,
                    replica: status.replica,
                    term,
                    last,
                    committed: status.committed.unwrap_or(0),
                    applied: status.applied.unwrap_or(0),
                    purged: status.purged,
                    snapshot: status.snapshot,
                },
            ));
            if let (Some(index), true) = (status.membership_index, status.is_leader()) {
                let is = |voter: bool| {
                    let members = status.members.iter().filter(move |one| one.is_voter == voter);
                    members.filter_map(|one| self.known.get(&(status.group, one.member.replica)).copied()).collect()
                };
                let is_joint = status.is_joint;
                self.seen
                    .push((at, Observed::Membership { group, index, voters: is(true), learners: is(false), is_joint }));
            }
        }
    }

    /// Returns the current host of each replica, keyed by (group id, replica id).
    pub fn replicas(&self) -> BTreeMap<(u64, u64), Member> {
        let hosts = self.hosts.iter();
        let groups = hosts.flat_map(|(member, host)| host.body.groups().into_iter().map(|status| (*member, status)));
        groups.map(|(member, status)| ((status.group, status.replica), member)).collect()
    }

    pub fn count(&mut self, what: Sight, by: u64) {
        *self.counts.entry(what).or_default() += by;
    }

    /// Kills a member's process, applies the crash to its disk, and puts the machine in the given state.
    pub fn crash(&mut self, member: Member, crash: Crash, machine: Machine) {
        let Some(host) = self.hosts.get_mut(&member) else { return };
        let crash = host.next_crash.take().unwrap_or(crash);
        if crash != Crash::KillProcess && host.body.disk.unsynced_bytes() > 0 {
            let what = if matches!(crash, Crash::Tear(_)) { Sight::TornWrites } else { Sight::LostUnsyncedWrites };
            *self.counts.entry(what).or_default() += 1;
            *self.counts.entry(Sight::LostUnsyncedWrites).or_default() += u64::from(what == Sight::TornWrites);
        }
        self.links.set_machine(host.body.host, machine);
        // Crash the disk first, so that destructors cannot write to it while the process is dropped.
        host.body.disk.crash(crash);
        host.body.forget_process();
        host.life = Life::Down;
        host.restart_at = None;
        self.sim.crash(member.to_string());
    }

    /// Starts a member that is down.
    pub fn start(&mut self, member: Member) {
        let is_back = |host: &&mut Host| host.life == Life::Down && !host.is_gone;
        let Some(host) = self.hosts.get_mut(&member).filter(is_back) else { return };
        host.life = Life::Up;
        host.restart_at = None;
        // Reset connections to the previous process, so that its peers notice that it is gone.
        self.links.reset(host.body.host);
        self.links.set_machine(host.body.host, Machine::Up);
        self.sim.bounce(member.to_string());
        self.count(Sight::Restarts, 1);
    }

    /// Issues a new join token for a wiped node, because a token can be used only once.
    pub(crate) fn renew_token(&self, node: Member) -> Result<()> {
        self.papers.renew(node)
    }

    /// Returns the nodes that have not been killed permanently.
    pub fn nodes(&self) -> Vec<Member> {
        let is_there = |(member, host): &(&Member, &Host)| member.role == Role::Node && !host.is_gone;
        self.hosts.iter().filter(is_there).map(|(member, _)| *member).collect()
    }

    /// Queues a task to run inside a node's process.
    pub fn send(&self, member: Member, errand: Errand) {
        if let Some(host) = self.hosts.get(&member) {
            host.body.send(errand);
        }
    }

    /// Returns the current role of each member, which is used to resolve fault targets.
    pub fn scene(&self) -> Scene {
        let actors = self.hosts.iter().map(|(member, host)| {
            let groups = host.body.groups();
            let leads: BTreeSet<Group> =
                groups.iter().filter(|status| status.is_leader()).map(|status| group(status.group)).collect();
            let holds = groups.iter().map(|status| group(status.group)).collect();
            Actor {
                member: *member,
                zone: self.shape.zone(*member).to_owned(),
                is_up: host.life == Life::Up,
                leads,
                holds,
            }
        });
        Scene { actors: actors.collect(), moving: self.moves.parties(), driver: None }
    }

    /// Appends a line to the trace at the current simulated time.
    pub fn note(&self, kind: &str, words: std::fmt::Arguments<'_>) {
        self.trace.note(self.now(), kind, words);
    }
}

/// Adds a host that calls `start` with a new platform every time it is started or restarted.
fn add<F: Future<Output = ()> + 'static>(
    sim: &mut turmoil::Sim<'static>,
    body: &Body,
    links: &Links,
    seed: u64,
    start: impl Fn(Body, Platform) -> F + 'static,
) {
    let (body, links) = (body.clone(), links.clone());
    sim.host(body.member.to_string(), move || stay(start(body.clone(), body.platform(&links, seed))));
}

/// Runs `software` and then waits until the host is crashed. If the future completed, turmoil would still treat the
/// host's sockets as open.
async fn stay(software: impl Future<Output = ()>) -> turmoil::Result {
    software.await;
    std::future::pending().await
}
