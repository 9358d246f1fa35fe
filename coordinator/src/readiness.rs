//! Decides whether this coordinator is ready.
//!
//! A rolling restart stops the next coordinator as soon as this one is ready, so it is ready only while it counts
//! towards the majority. No coordinator is ready before the group has been bootstrapped, which takes all of them: they
//! must be started together, and must be reachable before they are ready.

use crate::coordinator_join::is_local_voter;
use docent_raft::RaftGroup;
use docent_rpc::ReadinessCheck;
use futures::{FutureExt, future};
use std::sync::Arc;

/// Builds the check behind `GET /readyz`. A coordinator counts as caught up if it had all of its leader's committed
/// entries within the last `max_lag_ms`.
pub(crate) fn readiness_check(group: RaftGroup, max_lag_ms: u64) -> ReadinessCheck {
    Arc::new(move || future::ready(not_ready_reason(&group, max_lag_ms)).boxed())
}

fn not_ready_reason(group: &RaftGroup, max_lag_ms: u64) -> Option<&'static str> {
    let status = group.status();
    if status.is_closed {
        return Some("shutting down");
    }
    if !is_local_voter(&status) {
        return Some("not a voter yet; waiting for the other coordinators");
    }
    if group.staleness_ms().is_none_or(|elapsed_ms| elapsed_ms > max_lag_ms) {
        return Some("the coordinators have no leader, or this one has not caught up with it");
    }
    // Until the change is complete, the majority of the previous voters is needed too, and one of them is gone.
    if status.is_joint || status.membership_index > status.commit_index {
        return Some("a coordinator is being replaced");
    }
    None
}
