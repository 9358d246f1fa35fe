//! Peer health as seen from this node: requests in flight, slow peers, and the remaining hedge budget.

use docent_types::NodeId;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::time::Duration;

/// Each call earns this many tokens and a hedge costs one, which limits hedges to 5 % of the calls.
const HEDGE_TOKENS_PER_CALL: f64 = 0.05;
/// Maximum number of saved tokens, which limits a burst of hedges.
const MAX_HEDGE_TOKENS: f64 = 10.0;

/// This node's observations of the other nodes.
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

    /// Returns the number of calls in flight to each node.
    pub(crate) fn in_flight_counts(&self) -> BTreeMap<NodeId, u32> {
        self.lock().in_flight.clone()
    }

    /// Marks a slow or unreachable node as suspect until the monotonic time `until`.
    pub(crate) fn mark_suspect(&self, node: NodeId, until: Duration) {
        self.lock().suspect_until.insert(node, until);
    }

    /// Clears the suspect mark of `node` after it has responded.
    pub(crate) fn clear_suspicion(&self, node: NodeId) {
        self.lock().suspect_until.remove(&node);
    }

    /// Returns whether `node` is suspect at the monotonic time `now`.
    pub(crate) fn is_suspect(&self, node: NodeId, now: Duration) -> bool {
        self.lock().suspect_until.get(&node).is_some_and(|until| *until > now)
    }

    /// Spends one token on a hedge, or returns false if the budget is exhausted.
    pub(crate) fn try_take_hedge_token(&self) -> bool {
        let mut state = self.lock();
        if state.hedge_tokens < 1.0 {
            return false;
        }
        state.hedge_tokens -= 1.0;
        true
    }

    fn lock(&self) -> MutexGuard<'_, PeerHealthState> {
        self.state.lock()
    }
}

/// Counts a call as in flight until it is dropped.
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
    fn suspicion_ends_after_its_timeout_or_with_a_response() {
        let health = PeerHealth::default();
        let node = NodeId(1);
        health.mark_suspect(node, Duration::from_secs(2));
        assert!(health.is_suspect(node, Duration::from_secs(1)));
        assert!(!health.is_suspect(node, Duration::from_secs(2)));
        health.clear_suspicion(node);
        assert!(!health.is_suspect(node, Duration::from_secs(1)));
    }
}
