//! Confirms the time and the schema before expired data is deleted, so that one member with a wrong clock or an
//! outdated schema cannot destroy data.

use crate::gateway::Gateway;
use crate::gateway::metadata::unexpected_coordinator_response;
use crate::routing::concurrent::join_all;
use crate::state::majority_clock::ClockComparison;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::cluster_time::{ClusterTime, MAX_CLOCK_SKEW_MS, erasure_time_ms, reached_by_majority};
use docent_types::event::Event;
use docent_types::retention::EventRetention;
use docent_types::{Error, ErrorKind, Result};
use futures::future::BoxFuture;
use std::time::Duration;

/// The time that the coordinators and the nodes get to respond.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// An erasure does not need the coordinators, so it waits for their time only briefly.
const ERASURE_CHECK_TIMEOUT: Duration = Duration::from_millis(100);
/// The interval at which the node looks for a jump of its clock.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before the time is requested again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Confirms that events have expired.
#[derive(Clone, Copy)]
pub struct RetentionCheck<'a> {
    gateway: &'a Gateway,
}

impl<'a> RetentionCheck<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Asks the leading coordinator for the time by which data is deleted.
    ///
    /// # Errors
    /// `Unavailable` if the coordinators do not respond.
    pub fn cluster_time(self) -> BoxFuture<'a, Result<ClusterTime>> {
        Box::pin(async move {
            let status = self.read_coordinator_status(Deadline::after(CONFIRMATION_TIMEOUT)).await?;
            Ok(ClusterTime { confirmed_ms: status.now_ms.min(status.latest_ms), latest_ms: status.latest_ms })
        })
    }

    /// Like [`Self::cluster_time`], but tries until it succeeds.
    pub fn wait_for_cluster_time(self) -> BoxFuture<'a, ClusterTime> {
        Box::pin(async move {
            loop {
                match self.cluster_time().await {
                    Ok(time) => return time,
                    Err(error) => tracing::debug!(%error, "could not confirm the time; retrying"),
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        })
    }

    /// Returns the time for an erasure mark or an opt-out, which can never be corrected. It is this node's, unless the
    /// leading coordinator and the other nodes contradict it.
    pub fn time_for_erasure(self) -> BoxFuture<'a, i64> {
        Box::pin(async move {
            let status = self.read_coordinator_status(Deadline::after(ERASURE_CHECK_TIMEOUT)).await;
            let own_ms = self.gateway.clock().now_ms();
            let cluster_ms = status.map_or(own_ms, |status| status.latest_ms);
            if cluster_ms.abs_diff(own_ms) <= MAX_CLOCK_SKEW_MS {
                return own_ms;
            }
            let (times_ms, node_count) = self.read_node_clocks().await;
            erasure_time_ms(own_ms, times_ms, node_count)
        })
    }

    /// Keeps comparing this node's clock with those of the others, for [`Gateway::event_time_ms`]. It never returns.
    pub fn follow_majority_clock(self) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            loop {
                if let Some(own) = self.gateway.clock_reading_to_compare() {
                    match self.majority_time_ms(own.wall_ms).await {
                        Ok(majority_ms) => self.gateway.record_clock_comparison(ClockComparison { own, majority_ms }),
                        Err(error) => tracing::debug!(%error, "could not compare this node's clock with the others"),
                    }
                }
                tokio::time::sleep(CLOCK_CHECK_INTERVAL).await; // A jump of the clock causes no event.
            }
        })
    }

    /// Returns `own_ms` if the leading coordinator agrees with it, and otherwise the time of a majority of the nodes.
    async fn majority_time_ms(self, own_ms: i64) -> Result<i64> {
        let status = self.read_coordinator_status(Deadline::after(CONFIRMATION_TIMEOUT)).await?;
        if status.latest_ms.abs_diff(own_ms) <= MAX_CLOCK_SKEW_MS {
            return Ok(own_ms);
        }
        let (times_ms, node_count) = self.read_node_clocks().await;
        reached_by_majority(times_ms, node_count)
            .ok_or_else(|| Error::new(ErrorKind::Unavailable, "too few nodes reported their time"))
    }

    /// Returns the times of the nodes that respond, and the number of those that are up.
    async fn read_node_clocks(self) -> (Vec<i64>, usize) {
        let metadata = self.gateway.newest_metadata();
        let deadline = Deadline::after(CONFIRMATION_TIMEOUT);
        let mut calls = Vec::new();
        for node in metadata.nodes.values().filter(|node| node.is_alive) {
            calls.push(self.gateway.call_node(node.id, &ShardRequest::GetTime, deadline));
        }
        let node_count = calls.len();
        let mut times_ms = Vec::new();
        for response in join_all(calls).await {
            if let Ok(ShardResponse::Time(time_ms)) = response {
                times_ms.push(time_ms);
            }
        }
        (times_ms, node_count)
    }

    /// Checks with the coordinators that `revision` is still the newest schema.
    ///
    /// # Errors
    /// `Conflict` if it is not; `Unavailable` if they do not respond.
    pub fn ensure_newest_schema(self, revision: u64) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let newest = self.read_coordinator_status(Deadline::after(CONFIRMATION_TIMEOUT)).await?.schema_revision;
            if newest != revision {
                let message = format!("this node has schema revision {revision}, but the coordinators have {newest}");
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            Ok(())
        })
    }

    async fn read_coordinator_status(self, deadline: Deadline) -> Result<CoordinatorStatus> {
        match self.gateway.coordinators().call(CoordinatorRequest::GetTimeAndSchemaRevision, deadline).await? {
            CoordinatorResponse::TimeAndSchemaRevision { now_ms, schema_revision, latest_ms: Some(latest_ms) } => {
                Ok(CoordinatorStatus { now_ms, schema_revision, latest_ms })
            }
            _ => Err(unexpected_coordinator_response()),
        }
    }

    /// Drops the expired events from a page that a merge is about to copy. They could otherwise move into a part of a
    /// shard that the current pass has already scanned. If their expiry cannot be confirmed, they stay for a later
    /// pass.
    pub(super) async fn drop_expired_events(self, events: &mut Vec<Event>) {
        let schema = self.gateway.current_schema();
        let retention = EventRetention::from_schema(&schema);
        let own_time_ms = self.gateway.clock().now_ms();
        if !events.iter().any(|event| retention.is_expired(&event.event_type, event.timestamp_ms, own_time_ms)) {
            return;
        }
        match futures::try_join!(self.cluster_time(), self.ensure_newest_schema(schema.revision)) {
            Ok((time, ())) => {
                events.retain(|event| !retention.is_expired(&event.event_type, event.timestamp_ms, time.confirmed_ms));
            }
            Err(error) => tracing::debug!(%error, "a merge copies events whose expiry could not be confirmed"),
        }
    }
}

/// The clock and the schema of the leading coordinator.
struct CoordinatorStatus {
    now_ms: i64,
    latest_ms: i64,
    schema_revision: u64,
}
