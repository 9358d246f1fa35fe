//! Simulated links between hosts. A link delivers, holds or delays bytes, or breaks the connection.
//!
//! Connections use TCP, so packet loss appears as delay. Bytes sent over a partitioned link wait at the receiver until
//! the link heals, and a lost packet arrives after a retransmission timeout. As on a real network, members detect a
//! lasting partition only through their own timeouts.

use crate::rng::SimRng;
use crate::trace::RunTrace;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

/// The first retransmission timeout on Linux. It doubles with each further retransmission.
const INITIAL_RETRANSMIT_DELAY: Duration = Duration::from_millis(200);

/// One direction of a link, as (sender, receiver).
pub type LinkDirection = (IpAddr, IpAddr);

/// The faults active on a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkFaults {
    pub is_partitioned: bool,
    /// The percentage of packets that are lost and must be retransmitted.
    pub loss_percent: u8,
    /// The fixed delay added to every packet.
    pub delay_ms: u32,
    /// The maximum random delay added on top of `delay_ms`.
    pub jitter_ms: u32,
    /// The bandwidth limit in kbit/s, or 0 for no limit.
    pub kbit: u32,
    /// Whether new connections in this direction are refused.
    pub is_refused: bool,
}

/// The state of the machine at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MachineState {
    /// The process is running and listening.
    Up,
    /// The machine is running but the process is not, so connections are refused.
    NotListening,
    /// The machine has no power or its process is paused, so packets get no response.
    Unreachable,
}

/// The network's state. Clones share it.
#[derive(Clone)]
pub struct NetworkLinks {
    shared: Arc<Mutex<LinksState>>,
    trace: RunTrace,
}

struct LinksState {
    link_faults: BTreeMap<LinkDirection, LinkFaults>,
    machines: BTreeMap<IpAddr, MachineState>,
    /// The number of resets of each host. A connection breaks when the count changes for either of its ends.
    resets: BTreeMap<IpAddr, u64>,
    /// Like `resets`, but only for connections opened in one direction.
    link_resets: BTreeMap<LinkDirection, u64>,
    rng: SimRng,
    wakers: Vec<Waker>,
    /// The wakers of blocked readers by endpoint id, so that they notice a reset immediately.
    readers: BTreeMap<u64, Waker>,
    endpoint_count: u64,
    retransmitted: u64,
    /// Each host's bandwidth per direction, in kbit/s. Healing does not change it.
    bandwidth_kbit: BTreeMap<IpAddr, u32>,
    /// The time until which each rate-limited link is busy transmitting data that was already sent.
    busy_until: BTreeMap<LinkDirection, Duration>,
    queued: u64,
}

impl NetworkLinks {
    /// Creates a network without faults.
    pub fn new(seed: u64, trace: RunTrace) -> NetworkLinks {
        let state = LinksState {
            link_faults: BTreeMap::new(),
            machines: BTreeMap::new(),
            resets: BTreeMap::new(),
            link_resets: BTreeMap::new(),
            rng: SimRng::new(seed),
            wakers: Vec::new(),
            readers: BTreeMap::new(),
            endpoint_count: 0,
            retransmitted: 0,
            bandwidth_kbit: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            queued: 0,
        };
        NetworkLinks { shared: Arc::new(Mutex::new(state)), trace }
    }

    fn state(&self) -> MutexGuard<'_, LinksState> {
        self.shared.lock()
    }

    /// Updates the faults in one direction of a link, and wakes the tasks waiting for delivery.
    pub fn update_faults(&self, direction: LinkDirection, change: impl FnOnce(&mut LinkFaults)) {
        let mut state = self.state();
        change(state.link_faults.entry(direction).or_default());
        state.wake();
    }

    /// Removes the faults of all links from and to `host`.
    pub fn heal(&self, host: IpAddr) {
        let mut state = self.state();
        state.link_faults.retain(|(from, to), _| *from != host && *to != host);
        state.wake();
    }

    /// Sets the state of the machine at an address.
    pub fn set_machine(&self, host: IpAddr, machine: MachineState) {
        let mut state = self.state();
        state.machines.insert(host, machine);
        state.wake();
    }

    /// Resets all existing connections of `host`. New connections are not affected.
    pub fn reset(&self, host: IpAddr) {
        let mut state = self.state();
        *state.resets.entry(host).or_default() += 1;
        state.wake();
        state.wake_readers();
    }

    /// Resets the connections opened in this direction, and refuses new ones until the link is healed.
    pub fn refuse(&self, direction: LinkDirection) {
        let mut state = self.state();
        state.link_faults.entry(direction).or_default().is_refused = true;
        *state.link_resets.entry(direction).or_default() += 1;
        state.wake_readers();
    }

    /// Returns true if connections in this direction are refused.
    pub(crate) fn is_refused(&self, direction: LinkDirection) -> bool {
        self.state().link_faults.get(&direction).is_some_and(|faults| faults.is_refused)
    }

    /// Limits a host's bandwidth to `kbit` kbit/s in each direction.
    pub fn set_bandwidth(&self, host: IpAddr, kbit: u32) {
        self.state().bandwidth_kbit.insert(host, kbit);
    }

    /// Returns the number of transmissions that were delayed by a bandwidth limit.
    pub fn queued_count(&self) -> u64 {
        self.state().queued
    }

    /// Returns true if a bandwidth limit applies. Data is then delivered in small chunks, so that connections share the
    /// link.
    pub(crate) fn is_rate_limited(&self, direction: LinkDirection) -> bool {
        !self.state().rate_limits(direction).is_empty()
    }

    /// Reserves the link for `bytes`, and returns the time to transmit them, including the wait behind queued data.
    pub(crate) fn transmission_time(&self, direction: LinkDirection, bytes: usize, now: Duration) -> Duration {
        let mut state = self.state();
        let mut finished_at = now;
        for (link, kbit) in state.rate_limits(direction) {
            let busy = state.busy_until.entry(link).or_default();
            *busy = (*busy).max(now) + Duration::from_micros(bytes as u64 * 8_000 / u64::from(kbit));
            finished_at = finished_at.max(*busy);
        }
        state.queued += u64::from(finished_at > now);
        finished_at - now
    }

    /// Returns the number of packets that were lost and retransmitted.
    pub fn retransmitted_count(&self) -> u64 {
        self.state().retransmitted
    }

    /// Returns true if this direction is partitioned or either machine is unreachable.
    pub fn is_partitioned(&self, direction: LinkDirection) -> bool {
        self.state().is_partitioned(direction)
    }

    pub(crate) fn machine(&self, host: IpAddr) -> MachineState {
        self.state().machines.get(&host).copied().unwrap_or(MachineState::Up)
    }

    /// Returns a counter that increases whenever connections opened in this direction are reset. A connection is broken
    /// once the counter differs from its value at the time of opening.
    pub(crate) fn connection_generation(&self, direction: LinkDirection) -> u64 {
        let state = self.state();
        let resets = [direction.0, direction.1].iter().filter_map(|host| state.resets.get(host)).sum::<u64>();
        resets + state.link_resets.get(&direction).copied().unwrap_or(0)
    }

    /// Allocates a unique id for one end of a connection.
    pub(crate) fn new_endpoint_id(&self) -> u64 {
        let mut state = self.state();
        state.endpoint_count += 1;
        state.endpoint_count
    }

    /// Registers the waker of an endpoint's reader, to be woken when its connection may have been reset.
    pub(crate) fn wake_on_reset(&self, endpoint_id: u64, waker: &Waker) {
        self.state().readers.insert(endpoint_id, waker.clone());
    }

    /// Removes the waker of a closed endpoint.
    pub(crate) fn remove_endpoint(&self, endpoint_id: u64) {
        self.state().readers.remove(&endpoint_id);
    }

    /// Returns true if bytes can be delivered now. Otherwise registers `waker`, to be woken when that may have changed.
    pub(crate) fn can_deliver(&self, direction: LinkDirection, waker: &Waker) -> bool {
        let mut state = self.state();
        let is_partitioned = state.is_partitioned(direction);
        if is_partitioned && !state.wakers.iter().any(|registered| registered.will_wake(waker)) {
            // Data in flight counts as lost, and is retransmitted when the link heals.
            state.retransmitted += 1;
            state.wakers.push(waker.clone());
        }
        !is_partitioned
    }

    /// Draws the extra latency of the next bytes in one direction: delay, jitter and retransmissions.
    pub(crate) fn sample_delay(&self, direction: LinkDirection) -> Duration {
        let mut state = self.state();
        let Some(faults) = state.link_faults.get(&direction).copied() else { return Duration::ZERO };
        let mut delay = Duration::from_millis(u64::from(faults.delay_ms));
        if faults.jitter_ms > 0 {
            delay += Duration::from_millis(state.rng.below(u64::from(faults.jitter_ms) + 1));
        }
        let mut backoff = INITIAL_RETRANSMIT_DELAY;
        // Bound the backoff. TCP would abort the connection eventually, and keep-alives would do so sooner.
        while state.rng.with_probability_percent(faults.loss_percent) && backoff < INITIAL_RETRANSMIT_DELAY * 16 {
            state.retransmitted += 1;
            delay += backoff;
            backoff *= 2;
        }
        delay
    }

    pub(crate) fn trace(&self) -> &RunTrace {
        &self.trace
    }
}

impl LinksState {
    /// Returns the bandwidth limits that apply to a direction: the sender's uplink, the receiver's downlink, and any
    /// fault on the link itself.
    fn rate_limits(&self, direction: LinkDirection) -> Vec<(LinkDirection, u32)> {
        let (from, to) = direction;
        let any_host = IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED);
        let uplink = self.bandwidth_kbit.get(&from).map(|kbit| ((from, any_host), *kbit));
        let downlink = self.bandwidth_kbit.get(&to).map(|kbit| ((any_host, to), *kbit));
        let fault_limit = self.link_faults.get(&direction).map(|faults| (direction, faults.kbit));
        [uplink, downlink, fault_limit].into_iter().flatten().filter(|(_, kbit)| *kbit > 0).collect()
    }

    fn is_partitioned(&self, direction: LinkDirection) -> bool {
        let (sender, receiver) = direction;
        self.is_unreachable(sender)
            || self.is_unreachable(receiver)
            || self.link_faults.get(&direction).is_some_and(|faults| faults.is_partitioned)
    }

    fn is_unreachable(&self, host: IpAddr) -> bool {
        self.machines.get(&host) == Some(&MachineState::Unreachable)
    }

    fn wake(&mut self) {
        self.wakers.drain(..).for_each(Waker::wake);
    }

    fn wake_readers(&mut self) {
        std::mem::take(&mut self.readers).into_values().for_each(Waker::wake);
    }
}
