//! Peer health as seen from this node: requests in flight, slow peers, and the remaining hedge budget.

use docent_types::NodeId;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A hedge costs one token, a call earns a twentieth: hedges stay within 5 % of the calls.
const HEDGE_TOKENS_PER_CALL: f64 = 0.05;
/// Tokens that a quiet time can save up.
const MAX_HEDGE_TOKENS: f64 = 10.0;

/// Observations of the other nodes.
#[derive(Debug, Default)]
pub(crate) struct PeerHealth {
    state: Mutex<PeerHealthState>,
}

#[derive(Debug, Default)]
struct PeerHealthState {
    in_flight: BTreeMap<NodeId, u32>,
    suspect_until: BTreeMap<NodeId, Duration>,
    hedge_tokens: f64,
}

impl PeerHealth {
    /// Counts a call to `node` until the guard is dropped.
    pub(crate) fn start_call(&self, node: NodeId) -> InFlightGuard<'_> {
        let mut state = self.lock();
        *state.in_flight.entry(node).or_default() += 1;
        state.hedge_tokens = (state.hedge_tokens + HEDGE_TOKENS_PER_CALL).min(MAX_HEDGE_TOKENS);
        InFlightGuard { health: self, node }
    }

    /// Calls in flight to each node.
    pub(crate) fn in_flight_counts(&self) -> BTreeMap<NodeId, u32> {
        self.lock().in_flight.clone()
    }

    /// `node` was late or unreachable: it is asked last until `until` (monotonic).
    pub(crate) fn mark_suspect(&self, node: NodeId, until: Duration) {
        self.lock().suspect_until.insert(node, until);
    }

    /// Clears the suspicion of `node` after it has answered.
    pub(crate) fn clear_suspicion(&self, node: NodeId) {
        self.lock().suspect_until.remove(&node);
    }

    /// Whether `node` is under suspicion at `now`.
    pub(crate) fn is_suspect(&self, node: NodeId, now: Duration) -> bool {
        self.lock().suspect_until.get(&node).is_some_and(|until| *until > now)
    }

    /// Takes the token for a hedge, if there is one.
    pub(crate) fn try_take_hedge_token(&self) -> bool {
        let mut state = self.lock();
        let may = state.hedge_tokens >= 1.0;
        state.hedge_tokens -= if may { 1.0 } else { 0.0 };
        may
    }

    fn lock(&self) -> MutexGuard<'_, PeerHealthState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A counted call.
#[derive(Debug)]
pub(crate) struct InFlightGuard<'a> {
    health: &'a PeerHealth,
    node: NodeId,
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.health.lock();
        if let Some(count) = state.in_flight.get_mut(&self.node) {
            *count -= 1;
            if *count == 0 {
                state.in_flight.remove(&self.node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hedges_stay_within_a_twentieth_of_the_calls() {
        let health = PeerHealth::default();
        let hedges = (0..1_000).filter(|_| {
            drop(health.start_call(NodeId(1)));
            health.try_take_hedge_token()
        });
        assert!((45..=50).contains(&hedges.count()));
        assert!(health.in_flight_counts().is_empty());
    }

    #[test]
    fn suspicion_ends_with_time_or_with_an_answer() {
        let (health, node) = (PeerHealth::default(), NodeId(1));
        health.mark_suspect(node, Duration::from_secs(2));
        assert!(health.is_suspect(node, Duration::from_secs(1)));
        assert!(!health.is_suspect(node, Duration::from_secs(2)));
        health.clear_suspicion(node);
        assert!(!health.is_suspect(node, Duration::from_secs(1)));
    }
}
