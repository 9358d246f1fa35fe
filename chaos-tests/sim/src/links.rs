//! Simulated links between hosts. A link delivers, holds or delays bytes, or breaks the connection.
//!
//! Connections are TCP, so what a network loses comes later: bytes of a cut link wait on the receiver's side until it is whole again, a lost
//! packet comes after the time of a retransmission. What never comes back is found by time-outs, as in life.

use crate::chance::Chance;
use crate::trace::Trace;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

/// The first retransmission of Linux; each further one waits twice as long.
const RETRANSMIT: Duration = Duration::from_millis(200);

/// A direction: from, to.
pub type Way = (IpAddr, IpAddr);

/// The faults active on a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trouble {
    pub is_cut: bool,
    /// So many packets of 100 are lost at first.
    pub loss_percent: u8,
    /// Everything comes so much later.
    pub delay_ms: u32,
    /// And by up to this more.
    pub jitter_ms: u32,
    /// So many thousand bits pass in a second; 0 for all.
    pub kbit: u32,
    /// Nobody can connect this way.
    pub is_refused: bool,
}

/// The state of the machine at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Machine {
    /// A process that listens.
    Up,
    /// The machine runs and nobody listens: connections are refused.
    Silent,
    /// No power: nothing answers.
    Dark,
}

/// The network's state. Clones share it.
#[derive(Clone)]
pub struct Links {
    shared: Arc<Mutex<State>>,
    trace: Trace,
}

struct State {
    ways: BTreeMap<Way, Trouble>,
    machines: BTreeMap<IpAddr, Machine>,
    /// Connections made before their ends were last reset are broken.
    resets: BTreeMap<IpAddr, u64>,
    /// As `resets`, for connections made this way.
    broken: BTreeMap<Way, u64>,
    chance: Chance,
    wakers: Vec<Waker>,
    /// Readers that wait for bytes, by connection's end: they learn at once that it broke.
    readers: BTreeMap<u64, Waker>,
    ends: u64,
    retransmitted: u64,
    /// Each host's bandwidth per direction, in kbit/s. Healing does not change it.
    lines: BTreeMap<IpAddr, u32>,
    /// Until when a line, or a way that was slowed, is busy with what was sent.
    busy: BTreeMap<Way, Duration>,
    queued: u64,
}

impl Links {
    /// A whole network.
    pub fn new(seed: u64, trace: Trace) -> Links {
        let state = State {
            ways: BTreeMap::new(),
            machines: BTreeMap::new(),
            resets: BTreeMap::new(),
            broken: BTreeMap::new(),
            chance: Chance::new(seed),
            wakers: Vec::new(),
            readers: BTreeMap::new(),
            ends: 0,
            retransmitted: 0,
            lines: BTreeMap::new(),
            busy: BTreeMap::new(),
            queued: 0,
        };
        Links { shared: Arc::new(Mutex::new(state)), trace }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes what happens on the way from one host to another.
    pub fn change(&self, way: Way, change: impl FnOnce(&mut Trouble)) {
        let mut state = self.state();
        change(state.ways.entry(way).or_default());
        state.wake();
    }

    /// Mends every way from and to `host`.
    pub fn mend(&self, host: IpAddr) {
        let mut state = self.state();
        state.ways.retain(|(from, to), _| *from != host && *to != host);
        state.wake();
    }

    /// Says what there is at an address from now on.
    pub fn set_machine(&self, host: IpAddr, machine: Machine) {
        let mut state = self.state();
        state.machines.insert(host, machine);
        state.wake();
    }

    /// Breaks every connection of `host`, once.
    pub fn reset(&self, host: IpAddr) {
        let mut state = self.state();
        *state.resets.entry(host).or_default() += 1;
        state.wake();
        state.wake_readers();
    }

    /// Breaks the connections that were made this way, and lets nobody connect until it is mended.
    pub fn refuse(&self, way: Way) {
        let mut state = self.state();
        state.ways.entry(way).or_default().is_refused = true;
        *state.broken.entry(way).or_default() += 1;
        state.wake_readers();
    }

    /// Whether connections this way are refused.
    pub(crate) fn is_refused(&self, way: Way) -> bool {
        self.state().ways.get(&way).is_some_and(|trouble| trouble.is_refused)
    }

    /// Says what the line of a host carries, in thousand bits a second.
    pub fn set_line(&self, host: IpAddr, kbit: u32) {
        self.state().lines.insert(host, kbit);
    }

    /// Times that something waited because a line carries no more.
    pub fn queued(&self) -> u64 {
        self.state().queued
    }

    /// Whether a way has a rate: then what is sent on it goes in small pieces, so that connections share it.
    pub(crate) fn has_rate(&self, way: Way) -> bool {
        !self.state().rates(way).is_empty()
    }

    /// The time to transmit `bytes`, including the wait behind data already queued on the same lines.
    pub(crate) fn transmission(&self, way: Way, bytes: usize, now: Duration) -> Duration {
        let mut state = self.state();
        let mut over = now;
        for (line, kbit) in state.rates(way) {
            let busy = state.busy.entry(line).or_default();
            *busy = (*busy).max(now) + Duration::from_micros(bytes as u64 * 8_000 / u64::from(kbit));
            over = over.max(*busy);
        }
        state.queued += u64::from(over > now);
        over - now
    }

    /// Packets that were lost and sent again.
    pub fn retransmitted(&self) -> u64 {
        self.state().retransmitted
    }

    /// Ways on which nothing passes.
    pub fn is_cut(&self, way: Way) -> bool {
        let state = self.state();
        state.is_dark(way.0) || state.is_dark(way.1) || state.ways.get(&way).is_some_and(|way| way.is_cut)
    }

    pub(crate) fn machine(&self, host: IpAddr) -> Machine {
        self.state().machines.get(&host).copied().unwrap_or(Machine::Up)
    }

    /// The age of a connection that was made this way: it is broken once this differs.
    pub(crate) fn age(&self, made: Way) -> u64 {
        let state = self.state();
        let resets = [made.0, made.1].iter().filter_map(|host| state.resets.get(host)).sum::<u64>();
        resets + state.broken.get(&made).copied().unwrap_or(0)
    }

    /// A number for one end of a connection.
    pub(crate) fn new_end(&self) -> u64 {
        let mut state = self.state();
        state.ends += 1;
        state.ends
    }

    /// Wakes an end's reader when its connection may have broken.
    pub(crate) fn wait_broken(&self, end: u64, waker: &Waker) {
        self.state().readers.insert(end, waker.clone());
    }

    /// Forgets an end that is gone.
    pub(crate) fn forget_end(&self, end: u64) {
        self.state().readers.remove(&end);
    }

    /// Whether bytes pass now; else `waker` is woken when that may have changed.
    pub(crate) fn passes(&self, way: Way, waker: &Waker) -> bool {
        let mut state = self.state();
        let is_cut = state.is_dark(way.0) || state.is_dark(way.1) || state.ways.get(&way).is_some_and(|way| way.is_cut);
        if is_cut && !state.wakers.iter().any(|known| known.will_wake(waker)) {
            // What is on its way now is lost, and comes again when the way is whole.
            state.retransmitted += 1;
            state.wakers.push(waker.clone());
        }
        !is_cut
    }

    /// Draws the extra latency of the next bytes in one direction: delay, jitter and retransmissions.
    pub(crate) fn lateness(&self, way: Way) -> Duration {
        let mut state = self.state();
        let Some(trouble) = state.ways.get(&way).copied() else { return Duration::ZERO };
        let mut late = Duration::from_millis(u64::from(trouble.delay_ms));
        if trouble.jitter_ms > 0 {
            late += Duration::from_millis(state.chance.below(u64::from(trouble.jitter_ms) + 1));
        }
        let mut wait = RETRANSMIT;
        // At some point a connection would be given up; keep-alives do that earlier.
        while state.chance.percent(trouble.loss_percent) && wait < RETRANSMIT * 16 {
            state.retransmitted += 1;
            late += wait;
            wait *= 2;
        }
        late
    }

    pub(crate) fn trace(&self) -> &Trace {
        &self.trace
    }
}

impl State {
    /// The lines between two hosts that have a rate: the sender's out, the receiver's in, and the way itself.
    fn rates(&self, way: Way) -> Vec<(Way, u32)> {
        let (from, to) = way;
        let nowhere = IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED);
        let out = self.lines.get(&from).map(|kbit| ((from, nowhere), *kbit));
        let into = self.lines.get(&to).map(|kbit| ((nowhere, to), *kbit));
        let slowed = self.ways.get(&way).map(|trouble| (way, trouble.kbit));
        [out, into, slowed].into_iter().flatten().filter(|(_, kbit)| *kbit > 0).collect()
    }

    fn is_dark(&self, host: IpAddr) -> bool {
        self.machines.get(&host) == Some(&Machine::Dark)
    }

    fn wake(&mut self) {
        self.wakers.drain(..).for_each(Waker::wake);
    }

    fn wake_readers(&mut self) {
        std::mem::take(&mut self.readers).into_values().for_each(Waker::wake);
    }
}
