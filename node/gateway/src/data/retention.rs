//! Confirms the time and the schema before expired events are deleted, so that one member with a wrong clock or an
//! outdated schema cannot destroy data.

use crate::gateway::Gateway;
use crate::gateway::metadata::unexpected_coordinator_response;
use crate::routing::concurrent::join_all;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::event::Event;
use docent_types::retention::EventRetention;
use docent_types::{Error, ErrorKind, Result, ShardId};
use futures::future::BoxFuture;
use std::time::Duration;

/// The time that the coordinators and the replicas get to respond.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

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

    /// Returns a time, in milliseconds since 1970, that has been reached by the clock of the leading coordinator and by
    /// those of a majority of the shard's replicas. The coordinator alone would not do, because it may share its
    /// machine with this node.
    ///
    /// # Errors
    /// `Unavailable` if the coordinators or a majority of the replicas do not respond.
    pub fn agreed_time_ms(self, shard: ShardId) -> BoxFuture<'a, Result<i64>> {
        Box::pin(async move {
            let view = self.gateway.metadata_view()?;
            let replicas = view.collection.shards.get(&shard).map_or(&[][..], |placement| &placement.replicas);
            let deadline = Deadline::after(CONFIRMATION_TIMEOUT);
            let calls =
                replicas.iter().map(|replica| self.gateway.call_node(replica.node, &ShardRequest::GetTime, deadline));
            let (responses, coordinator) = futures::join!(join_all(calls), self.read_coordinator_status(deadline));

            let mut times_ms = Vec::new();
            for response in responses {
                if let Ok(ShardResponse::Time(time_ms)) = response {
                    times_ms.push(time_ms);
                }
            }
            let Some(majority_ms) = reached_by_majority(times_ms, replicas.len()) else {
                let message = format!("too few replicas of shard {shard} reported their time");
                return Err(Error::new(ErrorKind::Unavailable, message));
            };
            Ok(majority_ms.min(coordinator?.now_ms))
        })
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
            CoordinatorResponse::TimeAndSchemaRevision { now_ms, schema_revision } => {
                Ok(CoordinatorStatus { now_ms, schema_revision })
            }
            _ => Err(unexpected_coordinator_response()),
        }
    }

    /// Drops the expired events from a page that a merge is about to copy. They could otherwise move into a part of a
    /// shard that the current pass has already scanned. If their expiry cannot be confirmed, they stay for a later
    /// pass.
    pub(super) async fn drop_expired_events(self, shard: ShardId, events: &mut Vec<Event>) {
        let schema = self.gateway.current_schema();
        let retention = EventRetention::from_schema(&schema);
        let own_time_ms = self.gateway.clock().now_ms();
        if !events.iter().any(|event| retention.is_expired(&event.event_type, event.timestamp_ms, own_time_ms)) {
            return;
        }
        match futures::try_join!(self.agreed_time_ms(shard), self.ensure_newest_schema(schema.revision)) {
            Ok((now_ms, ())) => {
                events.retain(|event| !retention.is_expired(&event.event_type, event.timestamp_ms, now_ms));
            }
            Err(error) => tracing::debug!(%error, "a merge copies events whose expiry could not be confirmed"),
        }
    }
}

/// The clock and the schema of the leading coordinator.
struct CoordinatorStatus {
    now_ms: i64,
    schema_revision: u64,
}

/// Returns the latest time that a majority of `clock_count` clocks has reached, given the times of some of them.
fn reached_by_majority(mut times_ms: Vec<i64>, clock_count: usize) -> Option<i64> {
    times_ms.sort_unstable();
    times_ms.into_iter().rev().nth(clock_count / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_of_three_never_advances_the_time() {
        assert_eq!(reached_by_majority(vec![10, i64::MAX, 11], 3), Some(11));
        assert_eq!(reached_by_majority(vec![i64::MAX, 10], 3), Some(10));
        assert_eq!(reached_by_majority(vec![i64::MAX], 3), None);
        assert_eq!(reached_by_majority(vec![0, 10, 11], 3), Some(10));
        assert_eq!(reached_by_majority(vec![10], 1), Some(10));
    }
}
