//! The gateway's settings: the `[gateway]` table of a node.

use docent_types::limits::MAX_REQUEST_BYTES;
use docent_types::{Error, Result};
use serde::{Deserialize, Serialize};

/// A request of the largest size, its decoded form, and as much for others.
const MIN_MEMORY_BYTES: usize = 4 * MAX_REQUEST_BYTES;

/// Numbers of a gateway. Units are in the keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct GatewaySettings {
    /// A query's deadline when the client sets none.
    pub deadline_ms_default: u64,
    /// The longest deadline of a query, whatever the client sets: while a shard has no leader, each waits as long and holds a place.
    pub deadline_ms_max: u64,
    /// Maximum time a write waits for its commit; long enough to span an election.
    pub write_deadline_ms: u64,
    /// Maximum total duration of an export.
    pub export_deadline_ms: u64,
    /// Queries at work at once; one more is refused with a retry hint.
    pub in_flight_max: usize,
    /// Lists of more than 64 items that are made at once; more wait for their turn, so that short ones do not wait for them. 0: one for every two
    /// processors, and two at least.
    pub large_queries_in_flight_max: usize,
    /// Writes at work at once, counted apart from queries; one more is refused with a retry hint.
    pub writes_in_flight_max: usize,
    /// Exports at work at once.
    pub exports_max: usize,
    /// The retry hint of a refused request.
    pub retry_after_ms: u32,
    /// Calls that one request makes in a row, without a pause, to find a shard's leader; within its deadline it pauses and goes on.
    pub leader_attempts_max: u32,
    /// After this, a slow read is asked of another replica too, within a budget of 5 % of the calls.
    pub hedge_after_ms: u64,
    /// After this, it is asked of another replica whatever the budget, and the slow node is avoided for a while.
    pub force_hedge_after_ms: u64,
    /// Period during which a slow or unreachable node is tried last.
    pub suspect_ms: u64,
    /// After this much time a replica that cannot be reached refuses to show its items by itself: a take-down waits no longer for it.
    /// At least the nodes' `serving.refuse_after_ms`, or an acknowledged take-down could still be shown.
    pub staleness_ms_max: u64,
    /// Items remembered as existing or deleted, so that their events need no stub; each takes 9 to 18 bytes.
    pub known_items_max: usize,
    /// Reasons of each item of an explained answer.
    pub reasons_per_item: u32,
    /// Users answered at once by an export of recommendations.
    pub export_concurrency: usize,
    /// Connections of clients, fewer where the limit of open files is low; with one more, that which is idle for longest is closed.
    pub connections_max: usize,
    /// Bytes of all requests and answers that are being received, worked on and sent. Beyond, who keeps the server waiting is cut off, then requests are
    /// refused with a retry hint.
    pub memory_bytes_max: usize,
    /// Timeout for the first request on a new connection.
    pub first_request_timeout_ms: u64,
    /// Timeout for a connection without requests.
    pub idle_timeout_ms: u64,
    /// Maximum time a client may stall while sending a body or reading an answer.
    pub stall_timeout_ms: u64,
    /// Names by which clients call a loopback port, besides addresses and `localhost`: those that a proxy on this machine hands on.
    pub allowed_hosts: Vec<String>,
    /// Origins whose pages may ask for recommendations, such as `https://shop.example`.
    pub cors_origins: Vec<String>,
}

impl Default for GatewaySettings {
    fn default() -> Self {
        GatewaySettings {
            deadline_ms_default: 2_000,
            deadline_ms_max: 30_000,
            write_deadline_ms: 10_000,
            export_deadline_ms: 3_600_000,
            in_flight_max: 256,
            large_queries_in_flight_max: 0,
            writes_in_flight_max: 256,
            exports_max: 4,
            retry_after_ms: 100,
            leader_attempts_max: 64,
            hedge_after_ms: 50,
            force_hedge_after_ms: 300,
            suspect_ms: 2_000,
            staleness_ms_max: 6_000,
            known_items_max: 4_000_000,
            reasons_per_item: 3,
            export_concurrency: 16,
            connections_max: 4_096,
            memory_bytes_max: 256 << 20,
            first_request_timeout_ms: 10_000,
            idle_timeout_ms: 90_000,
            stall_timeout_ms: 60_000,
            allowed_hosts: Vec::new(),
            cors_origins: Vec::new(),
        }
    }
}

impl GatewaySettings {
    /// Checks what serde cannot. `refuse_after_ms` is the node's `serving.refuse_after_ms`, the same on every node.
    ///
    /// # Errors
    /// `Invalid` naming the key.
    pub fn validate(&self, refuse_after_ms: u64) -> Result<()> {
        if self.staleness_ms_max < refuse_after_ms {
            let message = format!(
                "gateway.staleness_ms_max is {}, less than serving.refuse_after_ms ({refuse_after_ms}): a replica could show an item \
                 after its take-down was acknowledged; raise it",
                self.staleness_ms_max
            );
            return Err(Error::invalid("gateway.staleness_ms_max", message));
        }
        if self.memory_bytes_max < MIN_MEMORY_BYTES {
            let message =
                format!("gateway.memory_bytes_max must be at least {MIN_MEMORY_BYTES}, or large batches never fit");
            return Err(Error::invalid("gateway.memory_bytes_max", message));
        }
        self.cors_origins.iter().try_for_each(|origin| crate::transport::cors::validate_origin(origin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_take_down_never_waits_less_than_a_replica_shows_its_items() {
        let settings = GatewaySettings { staleness_ms_max: 6_000, ..GatewaySettings::default() };
        assert!(settings.validate(6_000).is_ok());
        let error = settings.validate(6_001).unwrap_err();
        assert_eq!(error.field.as_deref(), Some("gateway.staleness_ms_max"));
    }
}
